// What the commands say to somebody who has typed something else than he meant, or who asks a server that cannot help. An answer to a mistake is the line that
// was meant, as far as one can tell. cli_meant.go has the words of other programs.

package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// advise adds to an error what to do about it. words are those of the command.
func (c *cli) advise(err error, words []string) error {
	text, notFound := fmt.Sprint(err), hasStatus(err, http.StatusNotFound)
	switch {
	case notFound && c.verb == "keep" && len(words) > 0:
		err = fmt.Errorf("change %s does not take itself back; confman keep lists those that do", strings.TrimPrefix(words[0], "@"))
	case strings.HasPrefix(text, "key.") && c.verb == "key": // the API names members of a document
		err = errors.New(strings.NewReplacer("key.Role", "-role", "key.Namespaces[0]", "-namespaces").Replace(text))
	case notFound && c.verb == "copy" && len(words) == 3 && words[1] == "to":
		err = fmt.Errorf("%w; leave out to: %s", err, commandLine("copy", []string{words[0], words[2]}))
	case notFound && c.verb == "diff" && isRevision(words[1]):
		err = fmt.Errorf("%w; a revision stands behind its namespace: confman diff %s@%s %s", err, words[0], words[1], words[0])
	case notFound && c.verb == "key":
		err = fmt.Errorf("%w; confman key lists those that there are", err)
	case strings.HasPrefix(text, "there is no namespace") && c.verb == "run":
		if isProgram(words[0]) {
			err = fmt.Errorf("%w; the program %s stands behind a namespace: confman run NS -- %s", err, words[0], quoteAll(words))
		}
	case notFound && missingNamespace.MatchString(text):
		missing := missingNamespace.FindStringSubmatch(text)[1]
		err = fmt.Errorf("%w; %s", err, cmp.Or(c.otherNamespace(words, missing), "confman ls lists those that there are"))
	case notFound && c.verb == "copy" && len(words) == 3 && !slices.Contains(slices.Collect(c.namespacesThere()), words[1]):
		err = fmt.Errorf("%w; keys stand last: %s", err, commandLine("copy", []string{words[0], words[2], words[1]}))
	case notFound && strings.HasPrefix(text, "there is no key") && len(words) > 0:
		err = fmt.Errorf("%w; %s", err, cmp.Or(c.otherKey(words), "confman get "+words[0]+" lists those that there are"))
	case notFound && c.verb == "undo" && strings.Contains(text, "never had a key"):
		err = fmt.Errorf("%w; confman get %s lists those that there are", err, presentOf(words[0]))
	case hasStatus(err, http.StatusUnauthorized) && c.keyFrom != "":
		err = fmt.Errorf("%w; it comes from %s", err, c.keyFrom)
	}
	isUsual := os.Getenv("CONFMAN_URL") == "" && c.which != ""
	if isUsual && (errors.Is(err, errUnreached) || c.isUnsure && (notFound || hasStatus(err, http.StatusUnauthorized))) {
		err = fmt.Errorf("%w; this is the server %s, and CONFMAN_URL names another one", err, c.which)
	}
	_, isStatus := errors.AsType[exitStatus](err)
	saysWhatDiffers := c.verb == "diff" || c.compares
	if saysWhatDiffers && err != nil && !isStatus {
		return mistaken("%v", err) // 1 says that something differs
	}
	return err
}

// otherNamespace returns the line that was meant by words that name a namespace which is not there, or "".
func (c *cli) otherNamespace(words []string, missing string) string {
	at := slices.IndexFunc(words, func(word string) bool { return presentOf(word) == missing })
	if at < 0 {
		return ""
	}
	if isFileName(missing) && c.verb == "diff" {
		return fmt.Sprintf("%s is a file; %s compares it", missing, diffWithFile(words, missing))
	}
	if isFileName(missing) && c.verb == "copy" && at == 0 {
		return fmt.Sprintf("%s is a file; confman set %s <%s reads it", missing, quote(words[1]), missing)
	}
	for there := range c.namespacesThere() {
		if strings.EqualFold(there, missing) || isNear(missing, there) || there+".env" == missing {
			meant := slices.Clone(words)
			meant[at] = there + strings.TrimPrefix(words[at], missing)
			return "did you mean " + commandLine(c.verb, meant) + "?"
		}
	}
	_, _, err := c.ask(http.MethodGet, "/api/v1/audit/"+missing, url.Values{"limit": {"1"}}, nil)
	wasDeleted := err == nil
	dot := strings.LastIndexByte(missing, '.')
	switch {
	case wasDeleted:
		return fmt.Sprintf("confman log %s shows who has deleted it, and confman undo %s@-1d brings back what it had a day ago", missing, missing)
	case len(words) > 1:
		return ""
	case dot > 0 && isPrintedName(missing[dot+1:]): // shop.PORT
		return "a key stands behind its namespace: " + commandLine(c.verb, []string{missing[:dot], missing[dot+1:]})
	case isVariable(missing) && isPrintedName(missing):
		return "confman ls lists those that there are, and a key stands behind its own: " + commandLine(c.verb, []string{"NS", missing})
	case c.verb == "get": // get namespaces
		return lineFor(missing, nil)
	}
	return ""
}

// diffWithFile is the line that compares a namespace with a file.
func diffWithFile(words []string, file string) string {
	if words[0] == file {
		return fmt.Sprintf("confman get %s | diff %s -", quote(words[len(words)-1]), quote(file))
	}
	return fmt.Sprintf("confman get %s | diff - %s", quote(words[0]), quote(file))
}

// otherKey returns the line that was meant by words with a key that is not there, or "".
func (c *cli) otherKey(words []string) string {
	if len(words) != 2 {
		return ""
	}
	keys, err := c.keysOf(words[0])
	if err != nil {
		return ""
	}
	if key, err := keys.find(words[1]); err != nil || keys.there[key] {
		return ""
	}
	for there := range c.namespacesThere() {
		if there == words[1] && c.verb == "get" {
			return "did you mean " + commandLine(c.verb, []string{words[0] + "," + there}) + "?"
		}
	}
	for _, key := range slices.Sorted(maps.Keys(keys.there)) {
		name := nameOf(key)
		if strings.EqualFold(name, words[1]) || isNear(words[1], key) || isNear(words[1], name) {
			return "did you mean " + commandLine(c.verb, []string{words[0], name}) + "?"
		}
	}
	return ""
}

// presentOf returns the namespace of a reference without its moment.
func presentOf(ref string) string {
	ns, _, _ := strings.Cut(ref, "@")
	return ns
}

// missingNamespace matches what nodes say of a namespace that is not there.
var missingNamespace = regexp.MustCompile(`^there is (?:and was )?no namespace ([^ ;,]+)`)

// misread finds mistakes in the words of a command that no server needs to see, and names the line that was meant.
func (c *cli) misread(words []string) error {
	if len(words) == 0 {
		return nil
	}
	if words[0] == "" {
		return mistaken("the first word is empty; is a variable not set?")
	}
	for i, word := range words {
		name := strings.TrimLeft(word, "–—") // as some programs make of - and -- while they are copied
		isForCommand := c.verb == "run" && i > 1
		if name != word && !isForCommand && c.flags.Lookup(name) != nil {
			return mistaken("%s begins with a long dash; type -%s", word, name)
		}
		if name == "" && word != "" && c.verb == "run" && i == 1 {
			return mistaken("%s is a long dash; type two short ones: confman run %s -- %s", word, quote(words[0]), quoteAll(words[2:]))
		}
	}
	ns, others := words[0], words[1:]
	if first, _, isList := strings.Cut(ns, ","); isList && slices.Contains([]string{"log", "copy", "rm", "edit", "undo"}, c.verb) {
		return mistaken("%s takes one namespace at a time: %s", c.verb, commandLine(c.verb, slices.Concat([]string{first}, others)))
	}
	isOtherName := c.verb == "set" && len(others) > 0 && strings.Contains(others[0], "=") // shop/production A=1, for which the API has advice
	if name, key, hasKey := keyInWord(words); hasKey && !isOtherName {
		switch c.verb {
		case "set", "get", "rm", "log":
			return mistaken("a key stands behind its namespace: %s", commandLine(c.verb, words))
		case "edit":
			return mistaken("confman edit %s opens all settings; confman set %s %s=VALUE changes one", name, name, quote(key))
		case "copy":
			to := "OTHER"
			if len(others) > 0 {
				to, _, _ = strings.Cut(others[0], "/")
			}
			return mistaken("keys stand last: confman copy %s %s %s", name, to, quote(key))
		}
	}
	changed := ""
	if slices.Contains([]string{"set", "edit", "rm"}, c.verb) {
		changed = ns
	}
	if c.verb == "copy" && len(others) > 0 {
		changed = others[0]
	}
	if strings.Contains(changed, "@") && !strings.Contains(changed, "=") {
		return mistaken("%s is in the past, which cannot be changed; confman undo %s brings it back", changed, changed)
	}

	switch c.verb {
	case "set":
		return c.misreadSet(ns, others)
	case "get":
		return c.misreadGet(ns, others)
	case "log":
		isForCommand := c.follow && c.stateFile == "" && len(c.command) > 0 && (isProgram(c.command[0]) || !validNamespace(c.command[0]))
		if isForCommand {
			return mistaken("a command needs a file that keeps how far it is: confman log -f -state FILE -- %s", quoteAll(c.command))
		}
		return misreadLog(ns, others)
	case "diff":
		return misreadDiff(words)
	case "undo":
		return misreadUndo(ns, others)
	case "copy":
		return misreadCopy(ns, others)
	case "key":
		return c.misreadKey(ns, others)
	case "run":
		return misreadRun(ns, others)
	case "apply":
		return misreadApply(words)
	case "share", "unshare":
		return misreadShare(c.verb, ns, others)
	}

	setting := slices.IndexFunc(others, func(word string) bool { return strings.Contains(word, "=") })
	switch {
	case c.verb == "ls" && len(others) > 0:
		return mistaken("confman ls lists namespaces; %s prints a setting", commandLine("get", words))
	case c.verb == "rm" && setting >= 0:
		key, _, _ := strings.Cut(others[setting], "=")
		return mistaken("rm takes keys without their values: confman rm %s %s", quote(ns), quote(key))
	case c.verb == "edit" && len(others) > 0:
		return mistaken("confman edit %s opens all settings; confman set %s %s=VALUE changes one", quote(ns), quote(ns), quote(others[0]))
	case c.verb == "keep" && (len(others) > 0 || !isRevision(strings.TrimPrefix(ns, "@"))):
		return misreadKeep(words)
	case c.verb == "programs" && (len(others) > 0 || strings.Contains(ns, "@")):
		return mistaken("programs shows one namespace as it is now: confman programs %s", quote(presentOf(ns)))
	}
	return nil
}

func misreadKeep(words []string) error {
	for _, word := range words {
		if change := strings.TrimPrefix(word, "@"); isRevision(change) {
			return mistaken("keep takes the number of one change: confman keep %s", change)
		}
	}
	return mistaken("keep takes the number of one change, and confman keep lists those that will take themselves back")
}

func misreadApply(files []string) error {
	for _, file := range files {
		switch {
		case file == "-":
			return mistaken("apply takes files, because their names are those of the namespaces; confman set NS <FILE reads standard input")
		case !fileExists(file):
			ns, isEnv := strings.CutSuffix(filepath.Base(file), ".env")
			written := file
			if !validNamespace(ns) {
				ns, written = "NS", "NS.env"
			} else if !isEnv {
				written = file + ".env"
			}
			return mistaken("there is no such file %s; confman get %s -hide -o %s writes one, and apply takes it", quote(file), ns, quote(written))
		}
	}
	return nil
}

func misreadShare(verb, ns string, others []string) error {
	isFiller := len(others) > 1 && slices.Contains([]string{"add", "with", "to", "from"}, others[0])
	switch {
	case isFiller:
		return mistaken("leave out %s: %s", others[0], commandLine(verb, slices.Concat([]string{ns}, others[1:])))
	case verb == "unshare" && len(others) == 0:
		return mistaken("say who, and where: confman unshare NS NAME; confman share lists who can open secrets")
	}
	return nil
}

func (c *cli) misreadGet(ns string, others []string) error {
	formats := map[string]string{"json": "-map prints JSON", "yaml": "-map prints JSON, which YAML readers take", "env": "lines NAME=VALUE need no flag"}
	formats["dotenv"], formats["yml"] = formats["env"], formats["yaml"]
	switch {
	case strings.HasSuffix(ns, ",") && len(others) > 0: // get common, web
		return mistaken("write several namespaces as one word: confman get %s%s", ns, quoteAll(others))
	case formats[c.outFile] != "":
		return mistaken("-o writes into a file, and %s; a file with this name is -o ./%s", formats[c.outFile], c.outFile)
	case len(others) > 1:
		return mistaken("confman get %s prints all settings, and confman get %s %s one", quote(ns), quote(ns), quote(others[0]))
	case strings.Contains(ns, "*"):
		return mistaken("get takes whole names, such as common,web; confman ls %s lists the namespaces", strings.Trim(ns, "*"))
	}
	return nil
}

func misreadLog(ns string, others []string) error {
	if len(others) == 1 && strings.HasPrefix(others[0], "@") && !strings.Contains(ns, "@") {
		ns, others = ns+others[0], nil
	}
	ns, when, hasMoment := strings.Cut(ns, "@")
	revision, err := strconv.Atoi(when)
	switch {
	case len(others) > 1 && slices.Contains([]string{"since", "until", "by"}, others[0]):
		return mistaken("%s begins with a dash: confman log %s -%s %s", others[0], quote(ns), others[0], quote(strings.Join(others[1:], " ")))
	case len(others) > 1:
		return mistaken("log shows the changes of a namespace or of one key: confman log %s %s", quote(ns), quote(others[0]))
	case hasMoment && err == nil:
		return mistaken("%s shows change %d, and -since %d what came later", joinWords("confman log", ns, fmt.Sprintf("-since %d -until %d", revision-1, revision)), revision, revision)
	case hasMoment:
		return mistaken("%s shows what came later, and -until %s what came before", joinWords("confman log", ns, "-since "+quote(when)), quote(when))
	}
	return nil
}

func joinWords(words ...string) string {
	return strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}

func misreadDiff(words []string) error {
	if len(words) == 1 && strings.Contains(words[0], "..") {
		from, to, _ := strings.Cut(words[0], "..")
		return mistaken("write two words: confman diff %s %s", from, strings.TrimLeft(to, "."))
	}
	if name, when, hasMoment := strings.Cut(words[0], "@"); len(words) == 1 && hasMoment {
		name = cmp.Or(name, "NS")
		return mistaken("with what? confman diff %s@%s %s shows what has changed since", name, when, name)
	}
	if len(words) == 1 {
		return mistaken("with what? confman diff %s@-1d %s shows what has changed in a day, and confman diff %s OTHER compares two namespaces", words[0], words[0], words[0])
	}
	ns, last := words[0], words[len(words)-1]
	revision := func(word string) string { return strings.TrimPrefix(word, "@") }
	switch {
	case isFileName(last) && !validNamespace(last):
		return mistaken("%s is a file; %s compares it", quote(last), diffWithFile(words, last))
	case isFileName(ns) && !validNamespace(ns):
		return mistaken("%s is a file; %s compares it", quote(ns), diffWithFile(words, ns))
	case len(words) == 3 && isRevision(revision(words[1])) && isRevision(revision(last)):
		return mistaken("a revision stands behind the namespace: confman diff %s@%s %s@%s", ns, revision(words[1]), ns, revision(last))
	case strings.HasPrefix(last, "@"):
		name, _, _ := strings.Cut(ns, "@")
		return mistaken("a moment stands behind a namespace: confman diff %s %s%s", ns, name, last)
	case len(words) > 2:
		return mistaken("diff compares whole namespaces: confman diff %s %s", ns, words[1])
	}
	return nil
}

func misreadUndo(ns string, others []string) error {
	if len(others) == 0 && isRevision(strings.TrimPrefix(ns, "@")) {
		return mistaken("the namespace is missing, which stands first: confman undo NS %s", strings.TrimPrefix(ns, "@"))
	}
	if isRevision(strings.TrimPrefix(ns, "@")) && len(others) == 1 && validNamespace(others[0]) && !isRevision(others[0]) {
		return mistaken("the namespace stands first: confman undo %s %s", others[0], strings.TrimPrefix(ns, "@"))
	}
	isRef := strings.Contains(ns, "@")
	areAll := func(is func(string) bool) bool {
		return !slices.ContainsFunc(others, func(word string) bool { return !is(strings.TrimPrefix(word, "@")) })
	}
	if isRef || len(others) == 1 && isRevision(strings.TrimPrefix(others[0], "@")) {
		return nil
	}
	if len(others) == 1 {
		if _, _, err := parsePast(others[0], time.Now()); err == nil {
			return mistaken("a moment stands behind the namespace: confman undo %s", quote(ns+"@"+strings.TrimPrefix(others[0], "@")))
		}
	}
	switch {
	case len(others) > 1 && areAll(isRevision):
		newest := slices.MaxFunc(others, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) })
		return mistaken("undo takes back one change at a time, and best the newest first: confman undo %s %s", ns, strings.TrimPrefix(newest, "@"))
	case len(others) > 1 && isRevision(strings.TrimPrefix(others[0], "@")) && !slices.ContainsFunc(others[1:], isRevision):
		change, _ := strconv.Atoi(strings.TrimPrefix(others[0], "@"))
		return mistaken("confman undo %s %d takes back a whole change, and confman undo %s@%d %s brings back what these keys were before it",
			ns, change, ns, change-1, quoteAll(others[1:]))
	case len(others) > 1 && strings.HasPrefix(others[0], "@"):
		return mistaken("a moment stands behind the namespace: confman undo %s %s", quote(ns+others[0]), quoteAll(others[1:]))
	case len(others) > 0 && areAll(isPrintedName):
		return mistaken("since when? confman undo %s@-10m %s brings back what was there ten minutes ago", ns, quoteAll(others))
	}
	return mistaken("say what to undo: confman undo %s 32 takes back change 32 of confman log, and confman undo %s@-10m brings back what was there ten minutes ago", ns, ns)
}

func misreadCopy(from string, others []string) error {
	switch {
	case isFileName(from) && !validNamespace(from):
		return mistaken("copy takes namespaces; confman set %s <%s reads a file", quote(append(others, "NS")[0]), quote(from))
	case len(others) == 0:
		return mistaken("to which namespace? confman copy %s OTHER", quote(from))
	case strings.ContainsAny(others[0], "/"):
		return mistaken("copy takes namespaces; confman get %s -o %s writes a file", quote(from), quote(others[0]))
	}
	return nil
}

func misreadRun(ns string, others []string) error {
	if len(others) == 0 {
		return mistaken("the command is missing: confman run %s -- COMMAND", quote(ns))
	}
	isLayer := len(others) > 2 && others[1] == "--" && validNamespace(others[0]) && !isProgram(others[0])
	if isLayer {
		return mistaken("write several namespaces as one word: confman run %s,%s -- %s", ns, others[0], quoteAll(others[2:]))
	}
	return nil
}

func isProgram(name string) bool {
	_, err := exec.LookPath(name)
	return err == nil
}

func (c *cli) misreadKey(verb string, others []string) error {
	line := map[string]string{
		"list": "confman key lists them", "ls": "confman key lists them", "show": "confman key lists them", "get": "confman key lists them",
		"create": "confman key add NAME", "new": "confman key add NAME", "make": "confman key add NAME",
		"delete": "confman key rm NAME", "remove": "confman key rm NAME", "revoke": "confman key rm NAME", "del": "confman key rm NAME",
		"update": "confman key set NAME", "change": "confman key set NAME", "edit": "confman key set NAME", "renew": "confman key rotate NAME",
	}[verb]
	name := "NAME"
	if len(others) > 0 {
		name = quote(others[0])
	}
	verbs := []string{"add", "set", "rotate", "rm"}
	isVerb := slices.Contains(verbs, verb)
	switch {
	case c.forNamespace != "":
		return mistaken("rights are for whole namespaces: confman key -for %s", quote(c.forNamespace))
	case line != "":
		return mistaken("there is no confman key %s; %s", verb, strings.Replace(line, "NAME", name, 1))
	case !isVerb && len(others) == 1 && slices.Contains(verbs, others[0]): // key ci rm
		return mistaken("the name stands last: confman key %s %s", others[0], quote(verb))
	case !isVerb && len(others) == 0:
		return mistaken("confman key add %s makes a key with this name, and confman key lists those that there are", quote(verb))
	case isVerb && len(others) == 0:
		return mistaken("which key? confman key %s NAME", verb)
	case c.from != "" && (verb == "add" || verb == "set"): // claims follow
		return nil
	case len(others) > 1 && strings.Contains(others[1], "="):
		return mistaken("what a token must say has an issuer: confman key %s %s -from ISSUER %s", verb, name, quoteAll(others[1:]))
	case len(others) > 1 && (verb == "add" || verb == "set"):
		return mistaken("roles and namespaces have flags: confman key %s %s %s", verb, name, c.keyFlagsOf(others[1:]))
	case isVerb && len(others) > 1:
		return mistaken("one key at a time: confman key %s %s", verb, name)
	}
	return nil
}

// keyFlagsOf writes words that are a role or namespaces with their flags, beside those that were given.
func (c *cli) keyFlagsOf(words []string) string {
	role := ""
	var namespaces []string
	if c.namespaces != "" {
		namespaces = strings.Split(c.namespaces, ",")
	}
	for _, word := range words {
		if word == "reader" || word == "admin" {
			role = "-role " + word
		} else {
			namespaces = append(namespaces, word)
		}
	}
	if namespaces == nil {
		return role
	}
	return joinWords(role, "-namespaces", quote(strings.Join(namespaces, ",")))
}

// What other programs call the things that the commands do: their verbs, their flags, and how they write a setting. Who types these reads the line that does it
// here. testdata/mistakes.txt has examples.

// otherVerbs are the names that other programs have for something. It is done here by a verb with the same words, or by a line. In the line, "..." stands for the
// words that followed, NS for the one that may be a namespace, and FILE for the one that may be a file.
var otherVerbs = []struct{ names, verb, line string }{
	{"put add write update patch", "set", ""},
	{"show cat view read print describe env printenv config settings vars variables", "get", ""},
	{"remove del destroy drop erase", "rm", ""},
	{"compare", "diff", ""},
	{"clone fork duplicate branch", "copy", ""},
	{"exec with", "run", ""},
	{"ps top pods", "programs", ""},
	{"import load push upload", "", "confman set NS <FILE reads a file"},
	{"export dump pull download", "", "confman get NS -o FILE writes a file"},
	{"mv move rename", "", "confman copy ..., and then confman rm NS; a setting gets another name on the page of the server"},
	{"history audit logs blame events changes", "", "confman log ... shows who changed what"},
	{"watch tail follow subscribe", "", "confman log NS -f shows changes as they come, and confman run NS -- COMMAND starts a program again"},
	{"revert rollback reset checkout undelete", "undo", "confman log NS lists the changes, and confman undo NS 32 takes back change 32"}, // the line is for who does not say which one
	{"commit tag", "", "each change counts at once, and has a number; confman log ... shows it"},
	{"restart reload", "", "confman run NS -- COMMAND starts a program, and again at each change"},
	{"use switch select context", "", "each command names its namespace, as in confman get NS, and confman login says which server is used"},
	{"namespaces namespace ns environments envs projects all", "", "confman ls lists the namespaces"},
	{"create new mkdir", "", "confman set NS KEY=VALUE makes a namespace with its first setting"},
	{"search grep find", "", "confman get common,web | grep ... searches these namespaces, and the page of the server all"},
	{"keys token tokens user users", "", "confman key lists the API keys, and confman key add NAME makes one"},
	{"snapshot save", "", "confman backup FILE writes a backup"},
	{"seal encrypt secret secrets", "", "confman set NS -secret KEY asks for a secret, and confman get NS -show opens all"},
	{"unseal decrypt reveal", "", "confman get NS -show opens the secrets"},
	{"signin auth", "", "confman login URL signs in"},
	{"status info", "programs", "confman login says which server is used here, and who you are there"},
	{"whoami", "", "confman login says which server is used here, and who you are there"},
	{"nodes members health ping", "", "confman login says which server is used here, and its page shows the nodes"},
	{"server serve start up agent daemon", "", "confman without a word starts a server"},
	{"restore", "undo", "write confman -VERB ..."},
	{"rules rule schema validate", "", "confman set NS.rules RULES_FOR=NS KEY=1..100 makes a rule for a setting"},
	{"keygen check join", "", "write confman -VERB ..."},
}

// groups are words that other programs have before the verb, as in kv put.
var groups = []string{"kv", "rollout", "config", "secret", "secrets", "settings", "env", "vars", "variables"}

// meantBy names the command that somebody looks for who knows other programs. args are the words behind the verb.
func meantBy(verb string, args []string) string {
	group, inGroup, hasColon := strings.Cut(verb, ":") // config:set
	if hasColon && slices.Contains(groups, group) {
		verb = inGroup
	}
	if slices.Contains(groups, verb) && len(args) > 0 && lineFor(args[0], args[1:]) != "" {
		return lineFor(args[0], args[1:])
	}
	if line := lineFor(verb, args); line != "" {
		return line
	}
	if words := strings.Fields(verb); len(words) > 1 && lineFor(words[0], words[1:]) != "" {
		return "leave out the quotes: confman " + verb
	}
	for _, name := range slices.Sorted(maps.Keys(verbs)) {
		if isNear(verb, name) {
			return fmt.Sprintf("did you mean %s? confman -h lists them", commandLine(name, args))
		}
	}
	switch {
	case len(args) > 0 && isVerb(args[0]): // shop get
		return meantLine(args[0], slices.Concat([]string{verb}, args[1:]))
	case len(args) > 0 && strings.Contains(args[0], "="): // shop A=1
		return meantLine("set", slices.Concat([]string{verb}, args))
	case len(args) == 0 && validNamespace(verb): // shop
		return fmt.Sprintf("confman -h lists them, and confman get %s prints a namespace", verb)
	}
	return ""
}

func isVerb(word string) bool { return verbs[word].run != nil }

// lineFor returns what does here what a verb does elsewhere, or "".
func lineFor(verb string, args []string) string {
	verb = strings.ToLower(verb)
	own := cmp.Or(otherNames[verb], verb)
	if isVerb(own) { // behind a group, or in capitals
		return meantLine(own, args)
	}
	if verb == "show" && len(args) == 1 && isRevision(strings.TrimPrefix(args[0], "@")) { // as git shows a commit
		return misreadLog("@"+strings.TrimPrefix(args[0], "@"), nil).Error()
	}
	if isRename := verb == "rename" || verb == "mv" || verb == "move"; isRename && len(args) == 3 {
		return fmt.Sprintf("a setting gets another name on the page of the server, or by confman set %s %s=VALUE and then confman rm %s %s", args[0], args[2], args[0], args[1])
	}
	for _, other := range otherVerbs {
		if !slices.Contains(strings.Fields(other.names), verb) {
			continue
		}
		saysWhat := len(args) > 0
		if other.verb == "undo" {
			saysWhat = len(args) > 1 || saysWhat && (strings.Contains(args[0], "@") || isRevision(args[0]))
		}
		if other.verb != "" && (other.line == "" || saysWhat) {
			return meantLine(other.verb, args)
		}
		return fill(other.line, args, "VERB", verb)
	}
	return ""
}

// meantLine is a command as it was meant. If this is a mistake as well, as where somebody types both a verb and a flag of another program, the answer to that
// follows instead.
func meantLine(verb string, args []string) string {
	if len(args) == 0 && !strings.HasPrefix(verbs[verb].args, "[") {
		return "for example: " + verbs[verb].example
	}
	line := commandLine(verb, args)
	_, _, err := understand(slices.Concat([]string{verb}, args), time.Now())
	if !errors.Is(err, errUsage) || strings.HasSuffix(err.Error(), line) {
		return line
	}
	unknown, meant, _ := strings.Cut(err.Error(), "; ")
	if strings.HasPrefix(unknown, "confman "+verb+" has no -") {
		return meant
	}
	return err.Error()
}

// fill puts the words that somebody has typed into a line, and what else it names.
func fill(line string, words []string, others ...string) string {
	ns, file := "NS", "FILE"
	for _, word := range words {
		if isFileName(word) {
			file = quote(word)
		} else if !strings.HasPrefix(word, "-") && ns == "NS" && word != "namespace" {
			ns = quote(word)
		}
	}
	if len(words) == 0 {
		line = strings.ReplaceAll(line, " ...", "")
	}
	all := slices.Concat([]string{"...", quoteAll(words), "NS", ns, "FILE", file}, others)
	return strings.TrimSpace(strings.NewReplacer(all...).Replace(line))
}

// commandLine is a command as it was meant.
func commandLine(verb string, args []string) string {
	ns, key, hasKey := keyInWord(args)
	if hasKey {
		args = slices.Concat([]string{ns, key}, args[1:])
	}
	args = slices.DeleteFunc(args, func(word string) bool { return word == "" })
	line := quoteAll(args)
	flags := len(args)
	if at := slices.IndexFunc(args, func(word string) bool { return strings.HasPrefix(word, "-") }); at >= 0 {
		flags = at
	}
	if verb == "set" && flags > 1 {
		line = joinWords(quote(args[0]), cmp.Or(meantSettings(args[1:flags]), quoteAll(args[1:flags])), quoteAll(args[flags:]))
	}
	return strings.TrimSpace("confman " + verb + " " + line)
}

// keyInWord splits a first word such as shop/PORT into a namespace and a key.
func keyInWord(words []string) (ns, key string, ok bool) {
	if len(words) == 0 || strings.ContainsAny(words[0], "=,") {
		return "", "", false
	}
	at := strings.IndexAny(words[0], "/:")
	if at < 1 || !validNamespace(words[0][:at]) {
		return "", "", false
	}
	ns, key = words[0][:at], strings.Trim(words[0][at+1:], "*")
	key, when, isPast := strings.Cut(key, "@")
	if isPast {
		ns += "@" + when
	}
	return ns, key, true
}

// quoteAll writes words as a shell reads them. What may be a password is left out, because errors get into the logs of others.
func quoteAll(words []string) string {
	var quoted []string
	for _, word := range words {
		key, value, isSetting := strings.Cut(word, "=")
		switch {
		case isSetting && looksLikePassword(key, value):
			quoted = append(quoted, key+"=...")
		case isSetting && plainValue.MatchString(key):
			quoted = append(quoted, key+"="+quote(value))
		default:
			quoted = append(quoted, quote(word))
		}
	}
	return clip(strings.Join(quoted, " "), 200)
}

// isNear reports whether a word is another one with a single mistake: a letter too many, too few or wrong, or two in the wrong order.
func isNear(typed, word string) bool {
	if len(typed) < 3 {
		return false
	}
	a, b := typed, word
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	areSwapped := len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0]
	return len(a) <= 1 && len(b) <= 1 || areSwapped
}

// isFileName reports whether a word is the name of a file, and no namespace.
func isFileName(word string) bool {
	return fileExists(word) && !validNamespace(word) || strings.HasPrefix(word, ".") || strings.HasPrefix(word, "/") || fileName.MatchString(word)
}

var fileName = regexp.MustCompile(`^[^=]*\.(env|json|ya?ml|toml|properties|txt)$`)

// otherFlags are what other programs have for something. It is done here by other words in their place, or by a line. Flags with = have a value, which is VALUE.
var otherFlags = []struct{ verbs, flags, words, line string }{
	{"log", "n= limit= lines= tail= max-count=", "", "confman log ... | head -n VALUE prints the newest"},
	{"log", "author= user= actor=", "-by VALUE", ""},
	{"log", "follow w watch", "-f", ""},
	{"log", "after= from=", "-since VALUE", ""},
	{"log", "before= to=", "-until VALUE", ""},
	{"log", "oneline p patch stat", "", "confman log ... prints each change on a line, with both values"},
	{"get", "format= output=", "", "confman get ... -map prints JSON, and -plain lines without quotes"},
	{"get", "all a r recurse recursive", "", "confman get ... prints all settings"},
	{"get", "raw q quiet silent", "", "confman get ... prints nothing else"},
	{"get", "decrypt reveal unseal plaintext", "-show", ""},
	{"get", "out= file=", "-o VALUE", ""},
	{"get", "version= revision= rev= at=", "", "confman get NS@VALUE"},
	{"get log rm", "key= k= field=", "VALUE", ""},
	{"set", "from-env-file= env-file= file= from-file=", "", "confman set ... <VALUE reads a file"},
	{"set", "from-literal= e= env=", "VALUE", ""},
	{"set", "encrypt sensitive seal", "-secret", ""},
	{"set", "unset delete remove d", "", "confman rm ..."},
	{"set undo copy rm", "ttl= expires= for=", "-revert VALUE", ""},
	{"set undo copy rm", "timeout= wait-for= wait-timeout=", "-wait VALUE", ""},
	{"set undo copy apply edit rm reseal", "comment= reason= why=", "-m VALUE", ""},
	{"undo", "hard soft mixed", "", ""},
	{"undo", "to= to-revision= revision=", "", "confman undo NS VALUE takes back change VALUE"},
	{"diff", "u unified color brief side-by-side stat", "", ""},
	{"rm", "r R recursive all a", "", "confman rm NS deletes all its settings"},
	{"apply", "f= filename= k= kustomize=", "VALUE", ""},
	{"apply", "dry-run diff check plan", "-n", ""},
	{"apply", "prune", "-delete", ""},
	{"apply", "R r recursive", "", "confman apply ... takes all files NS.env of a directory"},
	{"apply", "namespace= ns= env= environment=", "", "a file is for the namespace in its name, and confman set VALUE <FILE sets what any file says"},
	{"rm undo copy apply share unshare reseal", "f force rf fr yes assume-yes auto-approve", "", "confman VERB ... -y does not ask"},
	{"get ls log diff keep programs key backup login logout init", "y yes force", "", ""}, // they do not ask
	{"rm undo copy", "n dry-run", "", "confman VERB ... shows first what it would change, and asks"},
	{"run", "e= env=", "", "confman run ... gets it from confman set NS VALUE"},
	{"run", "i t it d detach w watch reload", "", ""},
	{"key", "n= ns= namespace= scope=", "-namespaces VALUE", ""},
	{"key", "ttl= expire= expiry= expires-in= duration=", "-expires VALUE", ""},
	{"key", "permission= policy= access=", "", "confman key ... -role reader, or -role admin"},
	{"login", "token= key= password= p= u= user= username=", "", "confman login URL asks for the API key, which then stands in no history"},
	{"login", "url= host= server= address= addr=", "VALUE", ""},
	{"share unshare", "with= to= name= user=", "VALUE", ""},
	{"backup", "o= out= output= file=", "VALUE", ""},
	{"ls", "l a la al R r", "", ""},
	{"programs", "w watch f follow", "", "watch confman programs ... shows them again and again"},
	{"programs", "json o= output= format=", "", `curl -H "X-API-Key: $CONFMAN_KEY" "$CONFMAN_URL/api/v1/namespaces/NS/programs" prints JSON`},
	{"ls", "json o= output= format=", "", `curl -H "X-API-Key: $CONFMAN_KEY" "$CONFMAN_URL/api/v1/namespaces" prints JSON`},
	{"key", "json o= output= format=", "", `curl -H "X-API-Key: $CONFMAN_KEY" "$CONFMAN_URL/api/v1/keys" prints JSON`},
}

// namespaceFlags are what other programs have for the namespace, which stands first here.
var namespaceFlags = []string{"n", "ns", "namespace", "e", "env", "environment", "p", "project", "a", "app"}

// flagMistake says what was meant by flags that could not be read. args are all words behind the verb.
func (c *cli) flagMistake(err error, args []string) error {
	if errors.Is(err, errUsage) {
		return err
	}
	text := err.Error()
	if name, isUnknown := strings.CutPrefix(text, "flag provided but not defined: -"); isUnknown {
		return mistaken("confman %s has no -%s; %s", c.verb, name, cmp.Or(c.meantByFlag(name, args), fmt.Sprintf("confman %s -h shows an example", c.verb)))
	}
	wrong := wrongValue.FindStringSubmatch(text)
	if wrong == nil {
		return mistaken("%v; confman %s -h shows an example", err, c.verb)
	}
	value, name, why := wrong[1], wrong[2], wrong[3]
	if f := c.flags.Lookup(name); f != nil && why == "parse error" {
		why = value + " is neither true nor false"
		if _, isSpan := f.Value.(flag.Getter).Get().(time.Duration); isSpan {
			why = value + " is no time; write one with its unit, such as 5s or 2m"
		}
	}
	return mistaken("-%s: %s", name, why)
}

// wrongValue matches what the package flag says of a value that a flag does not take.
var wrongValue = regexp.MustCompile(`(?s)^invalid (?:boolean )?value (".*") for (?:flag )?-([^:]+): (.*)$`)

// meantByFlag returns the line that somebody has meant who has typed a flag of another program, or "".
func (c *cli) meantByFlag(name string, args []string) string {
	at := slices.IndexFunc(args, func(arg string) bool {
		typed, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		return strings.HasPrefix(arg, "-") && typed == name
	})
	_, value, hasValue := strings.Cut(args[at], "=")
	without := slices.Delete(slices.Clone(args), at, at+1)
	withoutValue := without
	if !hasValue && at < len(without) && !strings.HasPrefix(without[at], "-") {
		value, withoutValue = without[at], slices.Delete(slices.Clone(without), at, at+1)
	}

	isNamespace := slices.Contains(namespaceFlags, name) && value != "" && validNamespace(value) && !isRevision(value)
	if isNamespace && slices.Contains([]string{"set", "get", "log", "undo", "edit", "rm", "run", "reseal"}, c.verb) {
		first := append(withoutValue, "-")[0]
		isApp := validNamespace(first) && strings.ToUpper(first) != first // shop --env=production
		if isApp {
			return "each environment is a namespace: " + meantLine(c.verb, slices.Concat([]string{first + "-" + value}, withoutValue[1:]))
		}
		return "the namespace needs no flag: " + meantLine(c.verb, slices.Concat([]string{value}, withoutValue))
	}
	for _, other := range otherFlags {
		if !slices.Contains(strings.Fields(other.verbs), c.verb) {
			continue
		}
		names, rest := strings.Fields(other.flags), without
		if slices.Contains(names, name+"=") {
			rest = withoutValue
		} else if !slices.Contains(names, name) {
			continue
		}
		if other.line != "" {
			return fill(other.line, rest, "VERB", c.verb, "VALUE", cmp.Or(quoteAll([]string{value}), "VALUE"))
		}
		words := strings.Fields(other.words)
		if last := len(words) - 1; last >= 0 && words[last] == "VALUE" {
			words = words[:last]
			if value != "" {
				words = append(words, value)
			}
		}
		return meantLine(c.verb, slices.Concat(rest, words))
	}
	if own := c.flagNear(name); own != "" {
		return meantLine(c.verb, slices.Concat(args[:at], []string{strings.Replace(args[at], name, own, 1)}, args[at+1:]))
	}

	ns := fill("NS", without)
	switch {
	case c.verb == "run" && at == 1 && isProgram(args[0]): // bash -c
		return "a namespace stands first: confman run NS -- " + quoteAll(args)
	case c.verb == "undo" && isRevision(name): // -1
		return fill("confman log NS lists the changes, and confman undo NS 32 takes back change 32", without)
	case c.verb == "log" && isRevision(strings.TrimPrefix(name, "n")): // -5 or -n5
		return fill("confman log ... | head -n "+strings.TrimPrefix(name, "n")+" prints the newest", without)
	case parseSpan(name) >= 0 && ns != "NS": // -1h
		return fmt.Sprintf("confman %s %s@-%s", c.verb, ns, name)
	case c.verb == "set" && hasValue: // --A=1
		return "a setting needs no dash: " + meantLine("set", slices.Concat(without, []string{name + "=" + value}))
	}
	return ""
}

// flagNear returns the flag of this command that has nearly this name, or begins with it, or "".
func (c *cli) flagNear(name string) (own string) {
	c.flags.VisitAll(func(f *flag.Flag) {
		isBegin := len(name) > 2 && strings.HasPrefix(f.Name, name)
		if isBegin || isNear(name, f.Name) {
			own = f.Name
		}
	})
	return own
}
