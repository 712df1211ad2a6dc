// confman set changes settings: those on the command line, or the lines of a file.

package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
)

// setOptions are the flags of confman set.
type setOptions struct {
	files  []string // KEY=FILE
	toSeal selection
}

func (c *cli) setFlags(f *flag.FlagSet) {
	f.Func("f", "KEY=FILE: set a value to what a file holds", func(s string) error { c.files = append(c.files, s); return nil })
	f.BoolVar(&c.yes, "y", false, "do not ask whether to encrypt passwords")
	f.BoolFunc("secret", "seal all that is set, so that only programs can read it; -secret=A,B seals these lines of a file", func(names string) error {
		c.toSeal = selection{isGiven: true}
		if names != "true" {
			c.toSeal.names = strings.Split(names, ",")
		}
		return nil
	})
}

// set changes settings: those on the command line, or the lines of standard input.
func (c *cli) set(args []string) error {
	if len(args) == 0 {
		return c.wrong()
	}
	ns, settings := args[0], args[1:]
	asksForSecret := c.toSeal.isGiven && len(settings) > 0 && !strings.Contains(settings[0], "=")
	if asksForSecret && !canAsk() { // nobody types a password for which there is no recipient; on a terminal seal makes the first one
		recipients, err := c.recipientsOf(ns, "")
		if err != nil {
			return err
		}
		if err := recipients.check(); err != nil {
			return err
		}
	}

	text, err := c.linesToSet(settings)
	if err != nil {
		return err
	}
	file, err := c.seal(ns, text, c.toSeal)
	if err != nil {
		return err
	}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		if value != "" && !isSealed(value) && isSealed(file.values[name]) {
			fmt.Fprintf(safeStderr, "confman: %s is a secret, and its new value stands in the history of your shell; confman set %s -secret %s asks for it\n", name, ns, name)
		}
	}

	before, err := c.programsBefore(ns)
	if err != nil {
		return err
	}
	done, err := c.change(http.MethodPatch, ns, url.Values{"raw": {""}}, file.text)
	if err != nil {
		return err
	}
	if file.isNew {
		fmt.Fprintf(safeStderr, "confman: %s is a new namespace\n", ns)
	}
	if terminal(os.Stdout) {
		fmt.Print(harmless(file.changes()))
	}
	if done.Changed > 0 {
		sayStarts(before)
	}
	return c.finish(ns, done, before)
}

// changes shows what a file has changed, as undo does. It is for the one who has typed it, and for nobody who looks over his shoulder.
func (f sealedFile) changes() string {
	const most = 20
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(f.values)) {
		before, wasThere := f.there[name]
		after := f.values[name]
		if wasThere && before == after {
			continue
		}
		d := difference{Key: name, To: &entry{Value: shownValue(name, after)}}
		if wasThere {
			d.From = &entry{Value: shownValue(name, before)}
		}
		lines = slices.AppendSeq(lines, strings.Lines(d.text()))
	}
	if len(lines) > most {
		lines = append(lines[:most], fmt.Sprintf("… and %d lines more\n", len(lines)-most))
	}
	return strings.Join(lines, "")
}

// shownValue is a value without what is secret in it.
func shownValue(name, value string) string {
	if value != sealedMark && looksLikePassword(name, value) {
		return "(hidden)"
	}
	return visible(value)
}

// linesToSet makes lines of arguments KEY=VALUE, of the secrets that it asks for, and of the files of -f. Without any it reads standard input.
func (c *cli) linesToSet(settings []string) (text []byte, err error) {
	if len(settings)+len(c.files) == 0 {
		return c.linesOfInput()
	}
	for i, setting := range settings {
		key, value, hasValue := strings.Cut(setting, "=")
		if hasValue {
			err = c.checkTyped(key, value, i == len(settings)-1)
		} else {
			value, err = askValue(key)
		}
		if err != nil {
			return nil, err
		}
		if text, err = appendSetting(text, key, value); err != nil {
			return nil, err
		}
	}
	total := 0
	for _, f := range c.files {
		key, file, _ := strings.Cut(f, "=")
		value, err := readInputFile(file)
		if err != nil {
			return nil, err
		}
		if total += len(value); total > maxInput {
			return nil, inputTooLarge("the total size of the -f files")
		}
		if text, err = appendSetting(text, key, string(value)); err != nil {
			return nil, err
		}
	}
	return text, nil
}

// linesOfInput reads lines NAME=VALUE, or a file of another form, from standard input.
func (c *cli) linesOfInput() ([]byte, error) {
	if terminal(os.Stdin) {
		if c.toSeal.isGiven {
			return nil, mistaken("name the secret, and you are asked for it: confman set NS -secret KEY")
		}
		fmt.Fprintln(os.Stderr, "confman: type lines NAME=VALUE, and then Ctrl-D")
	}
	text, err := readInput(os.Stdin, "standard input")
	if c.toSeal.isGiven && isPassword(text) {
		return nil, mistaken("standard input looks like a password, and not like a line NAME=VALUE; name its setting: confman set NS -secret KEY")
	}
	return text, err
}

// checkTyped refuses a secret on the command line, and notes what a value that was typed there may have been meant as.
func (c *cli) checkTyped(key, value string, isLast bool) error {
	if c.toSeal.has(key) {
		return mistaken("the value of %s would stand in the history of your shell; set %s in a command of its own, with -secret and without its value, and you are asked for it", key, key)
	}
	if file, isFile := strings.CutPrefix(value, "@"); isFile && fileExists(file) {
		fmt.Fprintf(safeStderr, "confman: the value of %s is %s; -f %s=%s sets it to what the file holds\n", key, value, key, file)
	}
	if strings.HasSuffix(value, ",") && !isLast {
		fmt.Fprintf(safeStderr, "confman: the comma is part of the value of %s; only blanks stand between settings\n", key)
	}
	if value != "" && strings.ContainsRune(curlyQuotes, []rune(value)[0]) {
		fmt.Fprintf(safeStderr, "confman: the curly quotes are part of the value of %s; type ' or \" for quotes that are not\n", key)
	}
	return nil
}

// misreadSet finds what is no setting among the words of confman set.
func (c *cli) misreadSet(ns string, settings []string) error {
	if strings.Contains(ns, "=") {
		meant := "confman set NS " + quoteAll(slices.Concat([]string{ns}, settings))
		if name, setting, hasSlash := strings.Cut(ns, "/"); hasSlash && !strings.Contains(name, "=") {
			meant += ", or " + commandLine("set", slices.Concat([]string{name, setting}, settings))
		}
		return mistaken("the namespace is missing; write it first: %s", meant)
	}
	for i, setting := range settings {
		key, value, hasValue := strings.Cut(setting, "=")
		if !hasValue && !c.toSeal.isGiven {
			return c.noSetting(ns, settings, i)
		}
		if name := strings.TrimSpace(key); name != key {
			return mistaken("no blank stands before =: confman set %s %s", ns, quoteAll([]string{name + "=" + strings.TrimSpace(value)}))
		}
	}
	for _, f := range c.files {
		if !strings.Contains(f, "=") {
			return mistaken("-f takes KEY=FILE, for one value; confman set %s <%s reads a whole file", ns, quote(f))
		}
	}
	return nil
}

// noSetting says what to type instead of an argument without =.
func (c *cli) noSetting(ns string, settings []string, i int) error {
	word := clip(settings[i], 100)
	isFirst := i == 0 || i == 1 && strings.HasSuffix(settings[0], "=") // A= 1
	if !isFirst && c.comment != "" {
		return mistaken("%q is not KEY=VALUE; put a reason of several words into quotes: -m \"%s ...\"", word, c.comment)
	}
	if !isFirst {
		before, _, _ := strings.Cut(settings[i-1], "=")
		return mistaken("%q is not KEY=VALUE; put a value with blanks into quotes: %s=\"... %s\"", word, before, word)
	}
	if strings.HasPrefix(word, "{") {
		return mistaken("JSON is read from standard input: echo '{...}' | confman set %s", ns)
	}
	if file := strings.TrimPrefix(word, "@"); isFileName(file) && len(settings) == 1 {
		return mistaken("%s is no setting; confman set %s <%s reads a file", word, ns, quote(file))
	}
	if meant := meantSettings(settings); meant != "" {
		return mistaken("write = between a key and its value: confman set %s %s", ns, meant)
	}
	return mistaken("%s has no value; confman set %s %s=VALUE sets one, and confman set %s -secret %s asks for a secret", word, ns, quote(word), ns, quote(word))
}

// meantSettings makes settings of words such as A 1, A = 1, A: 1 or export A=1, as a shell reads them. It returns "" if there is no value.
func meantSettings(words []string) string {
	isSetting := func(word string) bool { return strings.Index(word, "=") > 0 }
	isWhole := func(word string) bool { return isSetting(word) && !strings.HasSuffix(word, "=") }
	if words[0] == "export" && len(words) > 1 {
		words = words[1:]
	}
	if !slices.ContainsFunc(words, func(word string) bool { return !isWhole(word) }) {
		return quoteAll(words)
	}
	line := strings.Join(words, " ")
	parts := strings.Fields(aroundEquals.ReplaceAllString(line, "="))
	if !slices.ContainsFunc(parts, func(part string) bool { return !isSetting(part) }) {
		return quoteAll(parts)
	}
	meant := keyAndRest.FindStringSubmatch(line)
	if meant == nil {
		return ""
	}
	return quoteAll([]string{meant[1] + "=" + meant[2]})
}

var (
	aroundEquals = regexp.MustCompile(` *= *`)
	keyAndRest   = regexp.MustCompile(`^([^ =:]+)[ =:]+(.+)$`)
)

// appendSetting appends a line that is read as this key and this value.
func appendSetting(text []byte, key, value string) ([]byte, error) {
	line := fmt.Appendf(nil, "%s=%s\n", key, quote(value))
	read, _, err := parseEnvFile(line)
	if errors.Is(err, errInvalidValue) {
		return nil, mistaken("the value of %s is not UTF-8; encode binary data, for example as base64", key)
	}
	if err != nil || len(read) != 1 || read[0].name != key {
		return nil, mistaken("%q cannot be set like this; use another name, or JSON and curl", key)
	}
	return append(text, line...), nil
}

// askValue asks for the value of a secret, or reads it from standard input. A single line is taken without its end.
func askValue(name string) (string, error) {
	if strings.Contains(name, ",") {
		return "", mistaken("write -secret=%s to seal these settings of a file", name)
	}
	value, err := askSecret(name + ": ")
	if err != nil {
		return "", err
	}
	line := strings.TrimSuffix(strings.TrimSuffix(value, "\n"), "\r")
	if !strings.Contains(line, "\n") {
		value = line
	}
	if value == "" {
		return "", fmt.Errorf("no value was given for %s, so nothing was changed", name)
	}
	return value, nil
}

// isPassword reports whether a text is a password that would be read as a line NAME=VALUE, because the name of its setting was
// forgotten: c2VjcmV0= for example.
func isPassword(text []byte) bool {
	values, err := readValues(text)
	if err != nil || len(values) != 1 {
		return false
	}
	for name, value := range values { // the only one
		return value == "" || !isVariable(name)
	}
	return false
}
