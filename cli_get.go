// confman get prints settings: of one namespace, or of several as a program gets them.

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// getCmd is "confman get".
type getCmd struct {
	*cli
	json, asMap, own, plain bool // output formats
	show                    bool // decrypt secrets
	hide                    bool // replace secrets with a placeholder
	showSource              bool // print the namespace of each setting
	outFile                 string
	refs                    references
}

func (c *getCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.json, "json", false, "print each entry with its metadata as a line of JSON")
	f.BoolVar(&c.asMap, "map", false, "print one JSON object of keys and values")
	f.BoolVar(&c.own, "own", false, "also print keys in their original case, such as http_proxy")
	f.BoolVar(&c.show, "show", false, "decrypt secrets")
	f.BoolVar(&c.hide, "hide", false, `print (sealed) in place of secrets, as "confman apply" expects`)
	f.BoolVar(&c.showSource, "where", false, "show which namespace each setting comes from")
	f.StringVar(&c.outFile, "o", "", "replace this `file` atomically; - is standard output")
	f.BoolVar(&c.plain, "plain", false, `print values without quotes, for "docker run --env-file"`)
}

func (c *getCmd) check(args []string) (err error) {
	hasKey := len(args) == 2
	switch {
	case hasKey && strings.HasSuffix(args[0], ","):
		return errors.New("separate namespaces with commas only, as in common,web")
	case strings.Contains(args[0], "*"):
		return errors.New(`wildcards are not supported; run "confman ls" to list namespaces`)
	case slices.Contains([]string{"json", "yaml", "yml", "env", "dotenv"}, c.outFile):
		return fmt.Errorf("-o takes a file, not a format; use -map for JSON, or -o ./%s", c.outFile)
	case c.json && (c.hasFlag("own") || c.hasFlag("plain")):
		return c.rejectFlags("with -json", "own", "plain")
	case c.json && c.show:
		return errors.New("-json prints secrets as stored; use -map with -show")
	case c.asMap && (c.own || c.plain || hasKey):
		return errors.New("-map cannot be combined with -own, -plain or a key")
	case c.hide && (c.show || c.asMap || c.json || hasKey):
		return errors.New("-hide cannot be combined with -show, -map, -json or a key")
	case c.showSource && (c.asMap || c.json || c.plain):
		return errors.New("-where cannot be combined with -map, -json or -plain")
	}
	if err := rejectKeyPath(args[0]); err != nil {
		return err
	}
	c.refs, err = parseArgReferences(args[0], time.Now())
	return err
}

// run prints the settings of a namespace, or one of them.
func (c *getCmd) run(ctx context.Context, args []string) error {
	// A script would mistake a namespace that did not exist yet for an empty one.
	for _, ref := range c.refs {
		if ref.isPast() {
			if _, err := c.resolveReference(ctx, ref, preferLinearizable); err != nil {
				return err
			}
		}
	}
	if c.outFile != "" && c.outFile != "-" {
		return replaceFile(c.outFile, func(f *os.File) error { return c.printSettings(ctx, f, args[1:]) })
	}
	return c.printSettings(ctx, os.Stdout, args[1:])
}

// resolveReference pins a reference to a revision. It fails if the namespace did not exist at that time.
func (c *cli) resolveReference(ctx context.Context, ref reference, level consistency) (reference, error) {
	version, err := c.getVersion(ctx, ref, level)
	if err != nil || !version.isBeforeCreation() {
		return version.pin(ref), err
	}
	moment := "at change " + ref.when
	if _, t, err := parseWhen(ref.when, time.Now()); err == nil && t != nil {
		moment = "at " + formatLocalMinute(*t)
	}
	return ref, fmt.Errorf("%s had nothing yet %s; confman log %s shows what came later", ref.ns, moment, ref.ns)
}

// printSettings prints the setting that keys names, or all settings if keys is empty.
func (c *getCmd) printSettings(ctx context.Context, out *os.File, keys []string) error {
	if len(c.refs) > 1 || c.showSource {
		return c.printMerged(ctx, out, keys)
	}
	ref := c.refs[0]
	if len(keys) > 0 {
		return c.printKey(ctx, out, ref, keys[0])
	}
	if c.json {
		return c.printEntries(ctx, out, ref)
	}

	showsSecrets := c.show || c.hide || isTerminal(out) // as they are, or that they are there
	format := readFormat{asMap: c.asMap, own: c.own, plain: c.plain && !showsSecrets}
	data, err := c.getSettings(ctx, ref, format)
	if c.plain && errors.Is(err, errConflict) {
		return fmt.Errorf("%w; if these are secrets, -show opens them", err)
	}
	if err != nil {
		return err
	}
	if format.plain {
		_, err = safeWriter{out}.Write(data.body)
		return err
	}
	values, err := data.values()
	if err != nil {
		return err
	}
	refOf := func(string) reference { return ref }
	if c.asMap {
		return c.printMap(out, data.body, values, refOf)
	}
	return c.printEnv(out, values, refOf)
}

// printEntries prints each entry as a line of JSON.
func (c *getCmd) printEntries(ctx context.Context, out *os.File, ref reference) error {
	for text, err := range listEntries[jsontext.Value](ctx, &c.apiClient, ref, preferLinearizable) {
		if err != nil {
			return err
		}
		if err := printLine(out, text); err != nil {
			return err
		}
	}
	return nil
}

// printMap prints a JSON object of settings, whose values keep their types. With -show it opens secrets.
func (c *getCmd) printMap(out *os.File, object []byte, values map[string]string, refOf func(name string) reference) error {
	secrets := maps.Clone(values)
	maps.DeleteFunc(secrets, func(_, value string) bool { return !isEncrypted(value) })
	if !c.show || len(secrets) == 0 {
		if !isTerminal(out) {
			warnEncrypted(secrets)
		}
		_, err := safeWriter{out}.Write(object)
		return err
	}

	if err := c.decryptOrMask(out, secrets, refOf); err != nil {
		return err
	}
	var members map[string]jsontext.Value
	if err := json.Unmarshal(object, &members); err != nil {
		return err
	}
	for key, value := range secrets {
		member, err := json.Marshal(value)
		if err != nil {
			return err
		}
		members[key] = member
	}
	b, err := json.Marshal(members, json.Deterministic(true))
	if err != nil {
		return err
	}
	return printLine(out, b)
}

// printKey prints the value of a setting, or with -json its entry.
func (c *getCmd) printKey(ctx context.Context, out *os.File, ref reference, name string) error {
	key, err := c.resolveKey(ctx, ref, name)
	if err != nil {
		return err
	}
	b, err := c.getValue(ctx, ref, key, c.json)
	if err != nil {
		return err
	}
	if c.json {
		_, err = safeWriter{out}.Write(b)
		return err
	}
	return printValue(out, ref, name, string(b))
}

// printValue prints the value of a setting, without its seal. If that is not possible, it prints nothing: a script would take the sealed text for the value.
func printValue(out *os.File, ref reference, name, value string) error {
	if isEncrypted(value) {
		text, err := decryptSecret(value)
		if err != nil {
			return fmt.Errorf("%s cannot be opened: %w", name, withShareHint(ref.ns, err))
		}
		value = text
	}
	if isTerminal(out) {
		value += "\n"
	}
	_, err := io.WriteString(safeWriter{out}, value)
	return err
}

// printMerged prints the settings of several namespaces together: the last one that has a name wins.
func (c *getCmd) printMerged(ctx context.Context, out *os.File, keys []string) error {
	if c.json {
		return usageErrorf("-json prints entries of one namespace; -map prints one object of several")
	}
	layers, err := c.fetchLayers(ctx, c.refs)
	if err != nil {
		return err
	}
	variables := layers.env()
	refOf := func(name string) reference { return c.refs[layers.last(name)] }
	if len(keys) > 0 {
		name := keys[0]
		if _, ok := variables[name]; !ok && name != "" { // it may be a key such as db/host
			name = envName(name)
		}
		value, ok := variables[name]
		if !ok {
			return fmt.Errorf("there is no setting %s in %s", keys[0], c.refs)
		}
		if !c.showSource {
			return printValue(out, refOf(name), keys[0], value)
		}
		variables = map[string]string{name: value}
	} else if !c.own {
		maps.DeleteFunc(variables, func(name, _ string) bool { return envName(name) != name })
	}
	if c.asMap {
		b, err := json.Marshal(variables, json.Deterministic(true))
		if err != nil {
			return err
		}
		return c.printMap(out, append(b, '\n'), variables, refOf)
	}
	if c.showSource {
		return c.printSources(out, variables, refOf)
	}
	return c.printEnv(out, variables, refOf)
}

// fetchLayers returns the settings of several namespaces, as an application receives them.
func (c *cli) fetchLayers(ctx context.Context, refs references) (s layers, err error) {
	err = c.readLatest(ctx, func(ctx context.Context, level consistency) (age time.Duration, err error) {
		s, err = c.layersOf(ctx, refs, level)
		return 0, err
	})
	return s, err
}

// printSources prints variables as lines NAME=VALUE, with the namespace that each is from in a comment.
func (c *getCmd) printSources(out *os.File, variables map[string]string, refOf func(name string) reference) error {
	if err := c.decryptOrMask(out, variables, refOf); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		if _, err := fmt.Fprintf(safeWriter{out}, "%s=%s # %s\n", name, shellQuote(variables[name]), refOf(name)); err != nil {
			return err
		}
	}
	return nil
}

// decryptOrMask opens secrets with -show, and puts a mark in their place with -hide and on a terminal. refOf says from which namespace a variable is.
func (c *getCmd) decryptOrMask(out *os.File, variables map[string]string, refOf func(name string) reference) error {
	closed := decryptErrors{}
	for name, value := range variables {
		switch {
		case !isEncrypted(value):
		case c.show:
			text, err := decryptSecret(value)
			if err != nil {
				closed.add(name, withShareHint(refOf(name).ns, err))
			}
			variables[name] = text
		case c.hide || isTerminal(out):
			variables[name] = redactedValue
		}
	}
	return closed.err()
}

// warnEncrypted says which of the settings that are written for programs no program can read like this.
func warnEncrypted(variables map[string]string) {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		if isEncrypted(variables[name]) {
			names = append(names, name)
		}
	}
	if names != nil {
		warnf("written sealed: %s; -show opens them, and confman run gives them to a program", strings.Join(names, ", "))
	}
}

// printEnv prints variables as lines NAME=VALUE.
func (c *getCmd) printEnv(out *os.File, variables map[string]string, refOf func(name string) reference) error {
	if err := c.decryptOrMask(out, variables, refOf); err != nil {
		return err
	}
	if c.hide { // whoever can open secrets is no matter of the file
		delete(variables, recipientsKey)
	}
	text, err := formatEnvFile(variables, c.plain)
	if err != nil {
		return errors.New(asProblem(err).detail)
	}
	if !c.plain && !c.hide && !isTerminal(out) {
		warnMisread(variables)
		warnEncrypted(variables)
	}
	_, err = io.WriteString(safeWriter{out}, text)
	return err
}

// confman ls lists the namespaces, a line each.

// lsCmd is "confman ls".
type lsCmd struct{ *cli }

// run prints the namespaces.
func (c *lsCmd) run(ctx context.Context, args []string) error {
	prefix := strings.TrimRight(strings.Join(args, ""), "*/") // shop* and shop/ mean the same
	all, err := c.listNamespaces(ctx, prefix, preferLinearizable)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		warnf("there are no such namespaces; confman ls lists all, and confman set NS KEY=VALUE makes one")
		return nil
	}
	w := newTable("NAMESPACE\tKEYS\tDESCRIPTION")
	for _, n := range all {
		fmt.Fprintf(w, "%s\t%d\t%s\n", n.Path, n.Keys, sanitize(strings.ReplaceAll(n.Description, "\n", " ")))
	}
	return w.Flush()
}

// confman diff shows what differs between two namespaces, two moments, or two lists of layers.

// diffCmd is "confman diff".
type diffCmd struct {
	*cli
	from, to references
}

func (c *diffCmd) check(args []string) (err error) {
	c.diffExitCodes = true
	if strings.HasPrefix(args[1], "@") {
		return fmt.Errorf("missing namespace before %s", args[1])
	}
	now := time.Now()
	if c.from, err = parseArgReferences(args[0], now); err != nil {
		return err
	}
	c.to, err = parseArgReferences(args[1], now)
	return err
}

// run prints what differs from one reference to another. It ends as the program diff does: 0 for none, 1 for some, 2 for trouble.
func (c *diffCmd) run(ctx context.Context, args []string) error {
	all, err := c.differences(ctx)
	if err != nil {
		return err
	}
	var same []string // secrets that differ only in their ciphertext
	for _, d := range all {
		if d.From != nil && d.To != nil && isSameSecret(d.From.Value, d.To.Value) {
			same = append(same, d.Key)
		} else {
			printDiff(d)
		}
	}
	if same != nil {
		warnf("the same secrets, sealed another time: %s", strings.Join(same, ", "))
	}
	if len(all) > len(same) {
		return exitStatus(1)
	}
	return nil
}

// isSameSecret reports whether two values are secrets which this user can open, and have the same value.
func isSameSecret(a, b string) bool {
	if !isEncrypted(a) || !isEncrypted(b) {
		return false
	}
	opened, err := decryptSecret(a)
	return err == nil && secretEquals(b, opened)
}

// differences has the server compare two namespaces. For lists of namespaces, it compares the
// variables that an application would receive.
func (c *diffCmd) differences(ctx context.Context) (all []difference, err error) {
	if len(c.from) == 1 && len(c.to) == 1 {
		return c.listDifferences(ctx, c.from[0], c.to[0])
	}
	from, err := c.fetchLayers(ctx, c.from)
	if err != nil {
		return nil, err
	}
	to, err := c.fetchLayers(ctx, c.to)
	if err != nil {
		return nil, err
	}
	before, after := from.env(), to.env()
	for _, name := range changedNames(before, after) {
		all = append(all, diffKey(name, before, after))
	}
	return all, nil
}

// Which settings dotenv libraries read differently from what confman get prints. A shell, systemd and docker compose read its lines as they are meant,
// but the libraries do not agree with them, or with each other, about backslashes and $ in quotes. No form fits all, so the settings are named.

// A dotenvParser is a library or program that reads lines NAME=VALUE in its own way.
type dotenvParser struct {
	name string
	// misreads reports whether a value is read as another one, or makes the next setting be. quoted is how the value is printed.
	misreads func(value, quoted string) bool
}

var dotenvParsers = []dotenvParser{
	{"docker compose", func(value, quoted string) bool { return quoted[0] == '"' && strings.Contains(value, "`") }},
	{"dotenv", func(value, quoted string) bool {
		return strings.Contains(value, "\r") || quoted[0] == '"' && strings.ContainsAny(value, "\"\\$`")
	}},
	{"godotenv", func(value, quoted string) bool {
		return strings.Contains(value, "\r\n") || quoted[0] == '"' && strings.ContainsAny(value[len(value)-1:], `"\`)
	}},
	{"python-dotenv", func(value, quoted string) bool {
		return strings.Contains(value, "\r") || braceVariablePattern.MatchString(value) ||
			quoted[0] == '"' && (strings.ContainsAny(value, "$`") || strings.HasSuffix(value, `\`)) || quoted[0] == '\'' && strings.Contains(value, `\\`)
	}},
	{"viper", misreadByViper},
}

// braceVariablePattern matches what python-dotenv replaces, also in single quotes.
var braceVariablePattern = regexp.MustCompile(`\$\{[^}:]*(:-[^}]*)?\}`)

// misreadByViper knows how viper looks for the quote that ends a value: in the first line without the blanks at its ends, and then in each other line.
func misreadByViper(value, quoted string) bool {
	isLong := len(quoted) > 64<<10-maxKeyBytes // with its name it is more than a line may have
	if isLong || strings.Contains(value, "\r") || quoted[0] == '"' && (strings.Contains(value, `\n`) || strings.Contains(value, `\r`)) {
		return true
	}
	if quoted == value { // without quotes
		return false
	}
	firstLine, _, hasLines := strings.Cut(quoted, "\n")
	line := strings.TrimSpace(firstLine)
	end := strings.LastIndex(strings.TrimSpace(line[1:]), quoted[:1])
	endsHere := end >= 0 && line[end] != '\\'
	return endsHere == hasLines || hasLines && (line != firstLine || strings.HasSuffix(value, `\`))
}

// warnMisread names the settings that a library reads differently, if one does.
func warnMisread(variables map[string]string) {
	var notes []string
	for _, reader := range dotenvParsers {
		var names []string
		for _, name := range slices.Sorted(maps.Keys(variables)) {
			value := variables[name]
			if value != "" && reader.misreads(value, shellQuote(value)) {
				names = append(names, name)
			}
		}
		if names != nil {
			notes = append(notes, fmt.Sprintf("%s (%s)", reader.name, truncate(strings.Join(names, ", "), 200)))
		}
	}
	if notes != nil {
		warnf("some settings mean something else to %s; confman run gives a program the settings themselves", strings.Join(notes, ", "))
	}
}
