// The commands: what people, scripts and programs call, as in confman set web GREETING=hello. Each one is in the file with its name: confman ls in
// cli_ls.go. They reach the nodes over HTTP alone, through ask in cli_ask.go, so whatever a command does, curl can do as well.
//
// What the commands promise:
//   - Standard output has the result and nothing else. What is worth knowing beside it is a line on standard error that begins with "confman: ".
//   - Status 0 means that it is done, 1 that it is not, and 2 that something was typed wrongly. diff and run end as the programs diff and COMMAND.
//   - A change is made once, as a whole or not at all. If its answer is lost, the command finds out by the audit trail, or says that it does not know.
//   - What an argument does not name stays, and whoever can be asked sees what a larger change does before it is made.
//   - A secret is sealed before it leaves this machine, and an API key goes to no other server than its own.

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"
	"golang.org/x/term"
)

// A verb is one command of the client.
type verb struct {
	args    string
	example string // works when pasted beside a single node
	run     func(c *cli, args []string) error
	flags   func(c *cli, f *flag.FlagSet) // those of this command alone, or nil
}

var verbs map[string]verb

func init() { // the commands' functions read the map
	verbs = map[string]verb{
		"set":        {"NS KEY=VALUE... [-f KEY=FILE] [-secret KEY] [-revert WHEN] [-wait TIME] [-m WHY]", `confman set web GREETING=hello -m "the first setting"`, (*cli).set, (*cli).setFlags},
		"get":        {"NS[@WHEN][,NS...] [KEY] [-o FILE] [-where] [-show | -hide] [-own] [-plain] [-map] [-json]", "confman get web", (*cli).get, (*cli).getFlags},
		"ls":         {"[PREFIX]", "confman ls", (*cli).list, nil},
		"log":        {"[NS] [KEY] [-since WHEN] [-until WHEN] [-by NAME] [-json] [-f [-state FILE -- COMMAND]]", "confman log web -since -1d", (*cli).history, (*cli).logFlags},
		"diff":       {"OLD NEW", "confman diff web@-10m web", (*cli).diff, nil},
		"undo":       {"NS REVISION | NS@WHEN [KEY...] [-revert WHEN] [-wait TIME] [-m WHY] [-y]", "confman undo web 1", (*cli).undo, nil},
		"apply":      {"FILE|DIR... [-n] [-delete] [-m WHY] [-y]", "confman apply -n web.env", (*cli).apply, (*cli).applyFlags},
		"copy":       {"FROM[@WHEN] TO [KEY...] [-revert WHEN] [-wait TIME] [-m WHY] [-y]", "confman copy web web-copy -y", (*cli).copySettings, nil},
		"edit":       {"NS [-m WHY]", "EDITOR=true confman edit web", (*cli).edit, nil},
		"rm":         {"NS [KEY...] [-revert WHEN] [-wait TIME] [-m WHY] [-y]", `confman rm web GREETING -m "nobody reads it"`, (*cli).remove, nil},
		"keep":       {"[REVISION]", "confman keep", (*cli).keep, nil},
		"share":      {"[NS [NAME [age1...]]] [-y]", "confman share", (*cli).share, nil},
		"unshare":    {"NS NAME [-y]", "confman unshare 'shop-*' ana", (*cli).unshare, nil},
		"reseal":     {"NS [-m WHY] [-y]", "confman reseal web", (*cli).reseal, nil},
		"run":        {"[-once | -splay TIME] [-kill TIME] [-signal NAME] NS[,NS...] -- COMMAND", `confman run web -- sh -c 'echo "$GREETING"; sleep 600'`, (*cli).run, (*cli).runFlags},
		"programs":   {"NS", "confman programs web", (*cli).programs, nil},
		"key":        {"[-for NS] [add | set NAME [-role ROLE] [-namespaces NS,...] [-reads NS,...] [-expires WHEN] [-from ISSUER CLAIM=VALUE...] | rotate NAME | rm NAME]", "confman key add ci -role reader -namespaces web", (*cli).keyVerb, (*cli).keyFlags},
		"backup":     {"FILE [-stale]", "confman backup confman.backup", (*cli).backup, (*cli).backupFlags},
		"init":       {"[ADDRESS... [-also NAME,... | -http]]", "confman init 10.0.1.10", (*cli).init, (*cli).initFlags},
		"login":      {"[URL [-ca FILE] | LINK]", "confman login https://confman.example.com", (*cli).login, (*cli).loginFlags},
		"logout":     {"[URL]", "confman logout", (*cli).logout, nil},
		"completion": {"bash | zsh | fish", "confman completion bash", (*cli).completion, nil},
	}
}

// otherNames are what people call the commands, too.
var otherNames = map[string]string{"list": "ls", "delete": "rm", "unset": "rm", "cp": "copy"}

// callVerb runs a verb of the client.
func callVerb(args []string) error {
	hideMemory() // secrets are opened in it
	c, words, err := understand(args, time.Now())
	if errors.Is(err, flag.ErrHelp) {
		c.help()
		return nil
	}
	if err != nil {
		return err
	}
	if c.isCommentCut {
		fmt.Fprintf(safeStderr, "confman: the -m comment is truncated to %d characters\n", maxComment)
	}
	findsServer := !slices.Contains([]string{"init", "login", "logout", "completion"}, c.verb) // these say themselves which server they mean
	if findsServer {
		if err := c.find(); err != nil {
			return c.advise(err, words)
		}
	}
	return c.advise(verbs[c.verb].run(c, words), words)
}

// understand reads a command line. The error is a mistake that no server needs to see.
func understand(args []string, now time.Time) (c *cli, words []string, err error) {
	verb := cmp.Or(otherNames[args[0]], args[0])
	if _, ok := verbs[verb]; !ok {
		return nil, nil, mistaken("there is no command %q; %s", clip(verb, 100), cmp.Or(meantBy(verb, args[1:]), "confman -h lists them"))
	}
	c = newCLI(verb)
	words, err = c.parse(args[1:])
	if errors.Is(err, flag.ErrHelp) {
		return c, nil, err
	}
	if err != nil {
		return c, nil, c.flagMistake(err, args[1:])
	}
	if err := c.misread(words); err != nil {
		return c, nil, err
	}
	if err := c.checkIgnoredFlags(words); err != nil {
		return c, nil, err
	}

	references := map[string]int{"get": 1, "diff": 2, "undo": 1, "copy": 1, "run": 1}[c.verb] // these come first
	for i := range min(references, len(words)) {
		if words[i], err = withTimes(words[i], now); err != nil {
			return c, nil, err
		}
	}
	c.isCommentCut = utf8.RuneCountInString(strings.Join(strings.Fields(c.comment), " ")) > maxComment
	c.comment = shortComment(c.comment)
	return c, words, c.readDays(now)
}

// A cli is the command line. What the API cannot do, it does not do either.
type cli struct {
	remote
	verb  string
	flags *flag.FlagSet

	isCommentCut bool // -m was longer than maxComment

	yes    bool          // nobody is asked
	json   bool          // get and log print JSON
	revert string        // after this time a change takes itself back
	wait   time.Duration // how long to wait until programs have taken a change
	setOptions
	getOptions
	logOptions
	applyOptions
	keyOptions
	initOptions
	loginOptions
	takesStale bool   // of backup
	signal     string // of run
	options    runOptions
}

// newCLI returns the command line of a verb, with the verb's flags.
func newCLI(verb string) *cli {
	f := flag.NewFlagSet(verb, flag.ContinueOnError)
	f.SetOutput(io.Discard)
	c := &cli{verb: verb, flags: f}
	if flags := verbs[verb].flags; flags != nil {
		flags(c, f)
	}
	if slices.Contains([]string{"undo", "copy", "rm", "edit", "apply", "share", "unshare", "reseal"}, verb) {
		f.BoolVar(&c.yes, "y", false, "do not ask")
	}
	if slices.Contains([]string{"set", "undo", "copy", "rm"}, verb) {
		f.Func("revert", "take the change back by itself after a time such as 30m, or at a moment such as 'monday 8:00'", func(text string) (err error) {
			c.revert, err = spanUntil(text, time.Now())
			return err
		})
		f.Func("wait", "wait for so long, such as 1m, until the programs have taken the change; with -revert a change is taken back at once that a program fails with", func(text string) (err error) {
			c.wait, err = parseDuration(text)
			if err != nil || c.wait <= 0 {
				return errors.New("write a time such as 1m")
			}
			return nil
		})
	}
	if slices.Contains([]string{"set", "undo", "copy", "edit", "apply", "rm", "reseal", "share", "unshare"}, verb) {
		f.StringVar(&c.comment, "m", "", "why, for the audit trail")
		f.StringVar(&c.comment, "message", "", "the same as -m")
	}
	return c
}

// parse reads the flags, which may stand anywhere, and returns the other words.
func (c *cli) parse(args []string) (words []string, err error) {
	if c.verb == "run" && len(args) > 0 && args[0] == "--" {
		return nil, mistaken("the namespace is missing, which stands before --: confman run NS %s", quoteAll(args))
	}
	if at := slices.Index(args, "--"); c.verb == "log" && at >= 0 {
		words, err := c.parse(args[:at])
		c.command = args[at+1:]
		if err != nil || c.stateFile != "" {
			return words, err
		}
		return append(words, c.command...), nil
	}
	for len(args) > 0 {
		if err := c.flags.Parse(args); err != nil {
			return nil, err
		}
		// For run, "--" introduces the command, which is handled below.
		if c.verb != "run" && c.hasTerminator(args[:len(args)-c.flags.NArg()]) {
			return append(words, c.flags.Args()...), nil
		}
		args = c.flags.Args()
		if len(args) > 0 {
			words = append(words, args[0])
			args = args[1:]
		}
		// The flags of a command that is run or completed are not ours.
		if c.verb == "run" && len(words) == 2 || c.verb == "completion" && len(words) == 1 {
			return append(words, args...), nil
		}
	}
	return words, nil
}

// hasTerminator reports whether the parsed flags contain a "--" that is not the value of a flag.
func (c *cli) hasTerminator(parsed []string) bool {
	for i := 0; i < len(parsed); i++ {
		if parsed[i] == "--" {
			return true
		}
		f := c.flags.Lookup(strings.TrimLeft(parsed[i], "-"))
		if f == nil { // -name=value
			continue
		}
		if b, ok := f.Value.(interface{ IsBoolFlag() bool }); !ok || !b.IsBoolFlag() {
			i++ // skip the value
		}
	}
	return false
}

// checkIgnoredFlags rejects a flag that the command defines but would ignore in this form.
func (c *cli) checkIgnoredFlags(words []string) (err error) {
	c.flags.Visit(func(f *flag.Flag) {
		var where string
		switch {
		case c.verb == "key" && len(words) > 0 && words[0] == "rm":
			where = `on "key rm", which deletes the API key; use "confman key set" to change it`
		case c.verb == "key" && len(words) == 0 && f.Name != "for":
			where = `when listing API keys; use it with "key add" or "key set"`
		case (c.verb == "login" || c.verb == "init") && len(words) == 0:
			where = "without an address"
		case c.verb == "init" && c.noTLS && f.Name == "also":
			where = "with -http, which creates no certificate"
		case c.verb == "share" && len(words) < 2 && f.Name != "y":
			where = "when listing recipients"
		case c.verb == "get" && c.json && (f.Name == "own" || f.Name == "plain"):
			where = "with -json"
		default:
			return
		}
		err = mistaken("-%s has no effect %s", f.Name, where)
	})
	return err
}

// shortComment makes one line of a comment, as long as the trail takes it.
func shortComment(s string) string {
	s = strings.Join(strings.Fields(s), " ")
	if runes := []rune(s); len(runes) > maxComment {
		s = string(runes[:maxComment-1]) + "…"
	}
	return s
}

// help explains a verb.
func (c *cli) help() {
	v := verbs[c.verb]
	fmt.Printf("confman %s %s\n\nFor example:\n\n  %s\n\n", c.verb, v.args, v.example)
	c.flags.SetOutput(os.Stdout)
	c.flags.PrintDefaults()
}

// wrong is the error for arguments that do not fit.
func (c *cli) wrong() error {
	return mistaken("usage: confman %s %s; for example: %s", c.verb, verbs[c.verb].args, verbs[c.verb].example)
}

// A keySet is the keys of a namespace, and their names as variables.
type keySet struct {
	there map[string]bool
	names *keyNames
}

// keysOf returns the keys of a reference, also those that were set a moment ago at another node. With the flag consistent it waits for them as long as a
// change does.
func (c *cli) keysOf(ref string, flags ...string) (keySet, error) {
	q := url.Values{"limit": {"10000"}}
	for _, name := range flags {
		q.Set(name, "")
	}
	keys := keySet{map[string]bool{}, newKeyNames()}
	path := "/api/v1/namespaces/" + url.PathEscape(ref) + "/keys"
	err := each(&c.remote, path, q, func(key string) error {
		keys.there[key] = true
		keys.names.add(key)
		return nil
	})
	return keys, err
}

// find returns the key that a name means: the one that is spelled so, or the one that get prints with this name. If there is none it returns the name.
func (k keySet) find(name string) (string, error) {
	if k.there[name] {
		return name, nil
	}
	if _, unclear := k.names.clashes[name]; unclear {
		return "", errors.New(problemOf(k.names.clash(name)).detail)
	}
	return cmp.Or(k.names.keys[name], name), nil
}

// isPrintedName reports whether get prints settings with this name.
func isPrintedName(name string) bool { return name != "" && nameOf(name) == name }

// keyNamed returns the key of a reference that a name means.
func (c *cli) keyNamed(ref, name string) (string, error) {
	if !isPrintedName(name) {
		return name, nil
	}
	keys, err := c.keysOf(ref)
	if hasStatus(err, http.StatusNotFound) {
		return name, nil // the next request says what is missing
	}
	if err != nil {
		return "", err
	}
	return keys.find(name)
}

// What commands print for people, and ask them.

// harmless keeps values from giving orders to a terminal.
func harmless(s string) string {
	if !terminal(os.Stdout) {
		return s
	}
	return replaceControls(s)
}

// replaceControls replaces invalid UTF-8, and all control characters except newline and tab.
func replaceControls(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\n' && r != '\t' {
			return '·'
		}
		return r
	}, s)
}

// A safeWriter replaces control characters if its file is a terminal, and otherwise writes the
// exact bytes. Each write must consist of whole characters.
type safeWriter struct{ file *os.File }

// Use these for any output that may contain text from a user or a server.
var safeStdout, safeStderr = safeWriter{os.Stdout}, safeWriter{os.Stderr}

func (w safeWriter) Write(b []byte) (int, error) {
	if !terminal(w.file) {
		return w.file.Write(b)
	}
	if _, err := w.file.WriteString(replaceControls(string(b))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// askSecret asks for something that nobody else may read on the screen. Without a terminal it is standard input.
func askSecret(prompt string) (string, error) {
	if !terminal(os.Stdin) {
		b, err := readInput(os.Stdin, "standard input")
		return string(b), err
	}
	fmt.Fprint(safeStderr, prompt)
	defer fmt.Fprintln(os.Stderr)

	fd := int(os.Stdin.Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(ended)
	go func() {
		<-ended
		term.Restore(fd, state) // or nobody sees what he types in the shell
		os.Exit(130)
	}()

	b, err := term.ReadPassword(fd)
	if err != nil {
		return "", err
	}
	if discardInput(os.Stdin) { // the shell would take the other lines for commands, and keep them
		return "", errors.New("there are several lines, and only one can be typed here; put them into a file, and read it with <FILE")
	}
	return string(b), nil
}

// confirm asks a question on the terminal. The error says that the answer was not yes.
func confirm(question string) error {
	if !terminal(os.Stdin) {
		return errors.New("standard input is not a terminal, so nobody can be asked; -y does it without asking")
	}
	fmt.Fprintf(safeStderr, "%s [y/N] ", question)
	answer, _ := bufio.NewReader(os.Stdin).ReadString('\n')
	if !strings.HasPrefix(strings.ToLower(answer), "y") {
		return errors.New("nothing was changed")
	}
	return nil
}

func printLine(out *os.File, b jsontext.Value) error {
	_, err := fmt.Fprintf(safeWriter{out}, "%s\n", bytes.TrimSpace(b))
	return err
}

func printNotes(notes []string) {
	for _, note := range notes {
		fmt.Fprintf(safeStderr, "confman: %s\n", note)
	}
}

// How a command writes into a file that somebody names: as a whole, or not at all.

// replaceFile replaces a file by what write writes. The new one keeps the owner and the rights of the old one, and is for its owner alone if there was
// none. If something fails, the file is as it was.
func replaceFile(name string, write func(f *os.File) error) error {
	path := linkTarget(name)
	old, err := os.Stat(path)
	isNew := errors.Is(err, fs.ErrNotExist)
	if err != nil && !isNew {
		return err
	}
	if !isNew {
		if err := mayReplace(path, old); err != nil {
			return fmt.Errorf("%s cannot be replaced: %w", name, err)
		}
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("%s cannot be replaced: %w", name, err)
	}
	if !isNew {
		err = keepRights(f, path, old)
	}
	if err == nil {
		err = write(f)
	}
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil { // Windows renames no open file
		os.Remove(f.Name())
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil { // it may be mounted alone, as in containers
		os.Remove(f.Name())
		return fmt.Errorf("%s cannot be replaced: %w", name, err)
	}
	return syncDir(filepath.Dir(path))
}

// linkTarget returns the file that a name stands for, which need not be there yet.
func linkTarget(name string) string {
	for range 40 { // as many links as a system follows
		// Never clean a path that may contain links: "link/.." is the parent of the link's target.
		dir, base := filepath.Split(name)
		dir, err := filepath.EvalSymlinks(dir + ".")
		if err != nil {
			break
		}
		name = filepath.Join(dir, base)
		target, err := os.Readlink(name)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = dir + string(filepath.Separator) + target
		}
		name = target
	}
	return name
}

// mayReplace returns why a file should not be replaced.
func mayReplace(path string, old fs.FileInfo) error {
	if !old.Mode().IsRegular() {
		return errors.New("it is not a file")
	}
	if hasOtherNames(old) {
		return errors.New("it has other names, under which it would stay as it is")
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0) // whoever may not write into it should not replace it
	if err != nil {
		return err
	}
	return f.Close()
}
