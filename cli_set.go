// confman set changes settings: those on the command line, or the lines of a file.

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// setCmd is "confman set".
type setCmd struct {
	*cli
	files     []string // KEY=FILE
	toEncrypt secretSelection
}

func (c *setCmd) register(f *flag.FlagSet) {
	f.Func("f", "set a key to the contents of a file, given as `KEY=FILE`; repeatable", func(s string) error { c.files = append(c.files, s); return nil })
	f.BoolVar(&c.yes, "y", false, "do not offer to encrypt values that look like passwords")
	f.BoolFunc("secret", "encrypt the values; -secret=A,B encrypts only these keys of a file", func(names string) error {
		c.toEncrypt = secretSelection{enabled: true}
		if names != "true" {
			c.toEncrypt.names = strings.Split(names, ",")
		}
		return nil
	})
}

func (c *setCmd) check(args []string) error {
	ns, settings := args[0], args[1:]
	if strings.Contains(ns, "=") {
		return errors.New("the namespace is missing")
	}
	// In "set shop/prod A=1" the slash is part of a name, for which the server has a better error.
	if len(settings) == 0 || !strings.Contains(settings[0], "=") {
		if err := rejectKeyPath(ns); err != nil {
			return err
		}
	}
	for i, setting := range settings {
		// Errors do not echo the argument, which may be a password.
		key, _, hasValue := strings.Cut(setting, "=")
		if !hasValue && !c.toEncrypt.enabled {
			return fmt.Errorf("argument %d is not KEY=VALUE; quote values that contain spaces", i+2)
		}
		if key != strings.TrimSpace(key) {
			return fmt.Errorf("argument %d has spaces around its key", i+2)
		}
	}
	for _, f := range c.files {
		if !strings.Contains(f, "=") {
			return errors.New("-f takes KEY=FILE; to import a whole file, redirect it to standard input")
		}
	}
	return rejectPast(ns)
}

// run changes settings: those on the command line, or the lines of standard input.
func (c *setCmd) run(ctx context.Context, args []string) error {
	ns, settings := args[0], args[1:]
	asksForSecret := c.toEncrypt.enabled && len(settings) > 0 && !strings.Contains(settings[0], "=")
	if asksForSecret && !isInteractive() { // nobody types a password for which there is no recipient; on a terminal seal makes the first one
		recipients, err := c.loadRecipients(ctx, reference{ns: ns}, "")
		if err != nil {
			return err
		}
		if err := recipients.check(); err != nil {
			return err
		}
	}

	text, err := c.buildEnvFile(settings)
	if err != nil {
		return err
	}
	file, err := c.encryptFile(ctx, ns, text, c.toEncrypt)
	if err != nil {
		return err
	}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		if value != "" && !isEncrypted(value) && isEncrypted(file.values[name]) {
			warnf("%s is a secret, and its new value stands in the history of your shell; confman set %s -secret %s asks for it", name, ns, name)
		}
	}

	before, err := c.programsBeforeChange(ctx, ns)
	if err != nil {
		return err
	}
	done, err := c.submit(ctx, writeRequest{ns: ns, file: file.text})
	if err != nil {
		return err
	}
	if file.isNew {
		warnf("%s is a new namespace", ns)
	}
	if isTerminal(os.Stdout) {
		fmt.Print(sanitize(file.changes()))
	}
	if done.Changed > 0 {
		printRestarts(before)
	}
	return c.finishChange(ctx, ns, done, before)
}

// changes shows what a file has changed, as undo does. It is for the one who has typed it, and for nobody who looks over his shoulder.
func (f encryptedFile) changes() string {
	const most = 20
	var diffs []difference
	for _, name := range slices.Sorted(maps.Keys(f.values)) {
		if before, ok := f.existing[name]; !ok || before != f.values[name] {
			diffs = append(diffs, diffKey(name, f.existing, f.values))
		}
	}
	lines := slices.Collect(strings.Lines(formatDiff(diffs, true)))
	if len(lines) > most {
		lines = append(lines[:most], fmt.Sprintf("… and %d lines more\n", len(lines)-most))
	}
	return strings.Join(lines, "")
}

// buildEnvFile makes lines of arguments KEY=VALUE, of the secrets that it asks for, and of the files of -f. Without any it reads standard input.
func (c *setCmd) buildEnvFile(settings []string) (text []byte, err error) {
	if len(settings)+len(c.files) == 0 {
		return c.readStdin()
	}
	for i, setting := range settings {
		key, value, hasValue := strings.Cut(setting, "=")
		if hasValue {
			err = c.checkArgValue(key, value, i == len(settings)-1)
		} else {
			value, err = readSecretValue(key)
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

// readStdin reads lines NAME=VALUE, or a file of another form, from standard input.
func (c *setCmd) readStdin() ([]byte, error) {
	if isTerminal(os.Stdin) {
		if c.toEncrypt.enabled {
			return nil, usageErrorf("name the secret, and you are asked for it: confman set NS -secret KEY")
		}
		warnf("type lines NAME=VALUE, and then Ctrl-D")
	}
	text, err := readInput(os.Stdin, "standard input")
	if c.toEncrypt.enabled && isBarePassword(text) {
		return nil, usageErrorf("standard input looks like a password, and not like a line NAME=VALUE; name its setting: confman set NS -secret KEY")
	}
	return text, err
}

// checkArgValue refuses a secret on the command line, and notes what a value that was typed there may have been meant as.
func (c *setCmd) checkArgValue(key, value string, isLast bool) error {
	if c.toEncrypt.has(key) {
		return usageErrorf("the value of %s would stand in the history of your shell; set %s in a command of its own, with -secret and without its value, and you are asked for it", key, key)
	}
	if file, isFile := strings.CutPrefix(value, "@"); isFile && fileExists(file) {
		warnf("the value of %s is %s; -f %s=%s sets it to what the file holds", key, value, key, file)
	}
	if strings.HasSuffix(value, ",") && !isLast {
		warnf("the comma is part of the value of %s; only blanks stand between settings", key)
	}
	if value != "" && strings.ContainsRune(curlyQuotes, []rune(value)[0]) {
		warnf("the curly quotes are part of the value of %s; type ' or \" for quotes that are not", key)
	}
	return nil
}

// appendSetting appends a line that is read as this key and this value.
func appendSetting(text []byte, key, value string) ([]byte, error) {
	line := fmt.Appendf(nil, "%s=%s\n", key, shellQuote(value))
	read, _, err := parseEnvFile(line)
	if errors.Is(err, errInvalidValue) {
		return nil, usageErrorf("the value of %s is not UTF-8; encode binary data, for example as base64", key)
	}
	if err != nil || len(read) != 1 || read[0].name != key {
		return nil, usageErrorf("%q cannot be set like this; use another name, or JSON and curl", key)
	}
	return append(text, line...), nil
}

// readSecretValue asks for the value of a secret, or reads it from standard input. A single line is taken without its end.
func readSecretValue(name string) (string, error) {
	if strings.Contains(name, ",") {
		return "", usageErrorf("write -secret=%s to seal these settings of a file", name)
	}
	value, err := readSecret(name + ": ")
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

// isBarePassword reports whether a text is a password that would be read as a line NAME=VALUE, because the name of its setting was
// forgotten: c2VjcmV0= for example.
func isBarePassword(text []byte) bool {
	values, err := parseEnvValues(text)
	if err != nil || len(values) != 1 {
		return false
	}
	for name, value := range values { // the only one
		return value == "" || !isShellVariable(name)
	}
	return false
}

// confman edit opens the settings of a namespace in an editor, and saves what it leaves.

// editCmd is "confman edit".
type editCmd struct{ *cli }

func (c *editCmd) check(args []string) error {
	return cmp.Or(rejectList(args[0]), rejectKeyPath(args[0]), rejectPast(args[0]))
}

// run opens the settings of a namespace in an editor, and saves them if nobody has changed the namespace meanwhile.
func (c *editCmd) run(ctx context.Context, args []string) error {
	ns := args[0]
	warnUnsavedDrafts()
	current, err := c.getSettings(ctx, reference{ns: ns}, readFormat{})
	if err != nil && !isNotFound(err) { // a new namespace starts empty
		return err
	}
	stored := current.body
	before, err := redactEnvFile(stored)
	if err != nil {
		return err
	}
	name, err := createDraft(ns, before)
	if err != nil {
		return err
	}

	after, err := runEditor(name, before)
	if err != nil && !bytes.Equal(before, after) {
		return fmt.Errorf("%w\nnothing was saved; %s", err, draftLocation(name, stored, before))
	}
	if err != nil {
		return errors.Join(err, removeDraft(name))
	}
	if bytes.Equal(before, after) {
		fmt.Println("nothing to change")
		return removeDraft(name)
	}
	if len(bytes.TrimSpace(after)) == 0 { // perhaps by mistake
		return errors.Join(fmt.Errorf("the file is empty, so nothing was saved; confman rm %s deletes all settings", ns), removeDraft(name))
	}

	sealed, err := c.encryptFile(ctx, ns, after, secretSelection{})
	if err != nil {
		return fmt.Errorf("%w\nnothing was saved; %s", err, draftLocation(name, stored, before))
	}
	if err := writeFileSync(name, sealed.text); err != nil { // it may have to stay
		return err
	}
	programs, _ := c.programsBeforeChange(ctx, ns)
	done, err := c.submit(ctx, writeRequest{ns: ns, replace: true, file: sealed.text, ifMatch: &current.version})
	if errors.Is(err, errPrecondition) {
		return saveConflictingEdit(ns, name, stored, sealed.text)
	}
	if err != nil {
		return fmt.Errorf("%w\nwhat you wrote is in %s", err, name)
	}
	printRestarts(programs)
	c.printResult(done)
	return removeDraft(name)
}

// draftLocation says where the text is that somebody has typed and that was not saved.
func draftLocation(name string, stored, shown []byte) string {
	text := "what you wrote is in " + name
	if !bytes.Equal(stored, shown) {
		text += ", with secrets as you typed them, so delete it afterwards"
	}
	return text
}

// draftsDir is where files are while they are edited. Each has a directory of its own that nobody else may read, because editors leave copies beside it.
// The directory's name begins with the number of the process.
func draftsDir() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		dir = os.TempDir()
	}
	return filepath.Join(dir, "confman", "edits")
}

// createDraft makes a file for an editor.
func createDraft(ns string, text []byte) (name string, err error) {
	edits := draftsDir()
	if err := os.MkdirAll(edits, 0o700); err != nil {
		return "", withChownHint(edits, err)
	}
	dir, err := os.MkdirTemp(edits, fmt.Sprintf("%d-*", os.Getpid()))
	if err != nil {
		return "", withChownHint(edits, err)
	}
	name = filepath.Join(dir, ns+".env")
	return name, writeFileSync(name, text)
}

func removeDraft(name string) error { return os.RemoveAll(filepath.Dir(name)) }

// warnUnsavedDrafts names the files that were left, because they could not be saved or because the terminal was gone.
func warnUnsavedDrafts() {
	files := globIn(draftsDir(), "*/*.env")
	for _, name := range files {
		number, _, _ := strings.Cut(filepath.Base(filepath.Dir(name)), "-")
		pid, _ := strconv.Atoi(number)
		if !processExists(pid) {
			warnf("an earlier edit was not saved, and is in %s; delete it when you no longer need it", name)
		}
	}
}

// saveConflictingEdit leaves in a file only the settings that its author has changed, so that he can set them without taking back what somebody else has
// changed meanwhile. The error says how.
func saveConflictingEdit(ns, name string, before, after []byte) error {
	old, err := parseEnvValues(before)
	if err != nil {
		return err
	}
	own, err := parseEnvValues(after)
	if err != nil {
		return err
	}
	changed, deleted := map[string]string{}, []string(nil)
	for _, name := range changedNames(old, own) {
		if value, stays := own[name]; stays {
			changed[name] = value
		} else {
			deleted = append(deleted, name)
		}
	}
	text, err := formatEnvFile(changed, false)
	if err != nil {
		return err
	}
	if err := writeFileSync(name, []byte(text)); err != nil {
		return err
	}

	var next []string
	if len(changed) > 0 {
		next = append(next, fmt.Sprintf("confman set %s <%s sets what you have changed", ns, name))
	}
	if deleted != nil {
		next = append(next, fmt.Sprintf("confman rm %s %s deletes what you have deleted", ns, strings.Join(deleted, " ")))
	}
	return fmt.Errorf("somebody has changed %s meanwhile, so nothing was saved\n%s", ns, strings.Join(next, ", and "))
}

// runEditor opens a file in the user's editor and returns what it holds afterwards, also if the editor fails. before is what it holds now.
func runEditor(name string, before []byte) ([]byte, error) {
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), defaultEditor)
	cmd := editorCommand(editor, name)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	began := time.Now()
	failed := cmd.Run()
	text, err := readInputFile(name)
	if failed != nil {
		return text, fmt.Errorf("the editor %s: %w; VISUAL or EDITOR names another one", editor, failed)
	}

	// An editor with a window of its own may return at once, and nobody has typed anything yet.
	returnedAtOnce := time.Since(began) < 3*time.Second && bytes.Equal(before, text)
	if returnedAtOnce && isTerminal(os.Stdin) && isTerminal(os.Stdout) {
		fmt.Print("The editor has returned at once. Press Enter when you have saved. ")
		bufio.NewReader(os.Stdin).ReadString('\n')
		text, err = readInputFile(name)
	}
	return text, err
}

// redactEnvFile returns lines NAME=VALUE with a word in place of each secret.
func redactEnvFile(text []byte) ([]byte, error) {
	values, err := parseEnvValues(text)
	if err != nil {
		return nil, err
	}
	for name, value := range values {
		values[name] = redact(value)
	}
	shown, err := formatEnvFile(values, false)
	return []byte(shown), err
}

// confman rm deletes settings, or a whole namespace.

// rmCmd is "confman rm".
type rmCmd struct{ *cli }

func (c *rmCmd) check(args []string) error {
	ns, keys := args[0], args[1:]
	switch {
	case len(keys) == 0 && c.revert != "":
		return errors.New("-revert is for single settings; name the keys to delete")
	case len(keys) == 0 && c.wait > 0:
		return errors.New("-wait is for single settings; name the keys to delete")
	case slices.ContainsFunc(keys, func(key string) bool { return strings.Contains(key, "=") }):
		return errors.New("expected keys without values")
	}
	return cmp.Or(rejectList(ns), rejectKeyPath(ns), rejectPast(ns))
}

// run deletes settings, or a whole namespace.
func (c *rmCmd) run(ctx context.Context, args []string) error {
	if len(args) == 1 {
		return c.removeNamespace(ctx, args[0])
	}

	keys, err := c.fetchKeys(ctx, reference{ns: args[0]}, linearizable)
	if err != nil {
		return err
	}
	var gone, missing []string
	for _, name := range args[1:] {
		key, err := keys.resolve(name)
		if err != nil {
			return err
		}
		if !keys.exists[key] {
			missing = append(missing, name)
		}
		gone = append(gone, key)
	}
	if missing != nil {
		return fmt.Errorf("%s has no setting %s, so nothing was changed; confman get %s lists those that there are", args[0], strings.Join(missing, ", "), args[0])
	}
	before, err := c.programsBeforeChange(ctx, args[0])
	if err != nil {
		return err
	}
	done, err := c.submit(ctx, writeRequest{ns: args[0], patch: deletions(gone)})
	if err != nil {
		return err
	}
	printRestarts(before)
	return c.finishChange(ctx, args[0], done, before)
}

// removeNamespace deletes all settings of a namespace and the namespace itself.
func (c *rmCmd) removeNamespace(ctx context.Context, ns string) error {
	keys, err := c.fetchKeys(ctx, reference{ns: ns}, linearizable)
	if err != nil {
		return err
	}
	question := fmt.Sprintf("delete %s and its settings, %d in all?", ns, len(keys.exists))
	if len(keys.exists) == 0 {
		if err := c.confirm(fmt.Sprintf("delete %s, which is empty?", ns)); err != nil {
			return err
		}
	}
	for part := range slices.Chunk(slices.Sorted(maps.Keys(keys.exists)), maxChanges) {
		if err := c.removeBatch(ctx, ns, part, question); err != nil {
			return err
		}
	}
	revision, err := c.deleteNamespace(ctx, ns)
	if err != nil {
		return err
	}
	fmt.Printf("%s is deleted, revision %s%s\n", ns, revision, c.serverSuffix())
	return nil
}

// removeBatch deletes keys in one write, or halves the batch until the server accepts its size.
// Only the server knows the sizes of the values and its own limit for a request body.
func (c *rmCmd) removeBatch(ctx context.Context, ns string, keys []string, question string) error {
	w := writeRequest{ns: ns, patch: deletions(keys)}
	body, err := w.body()
	if err != nil {
		return err
	}
	// A server closes the connection on an oversized body, which can hide its 413 from the client.
	if len(body) <= defaultMaxBodyBytes {
		err := c.confirmAndWrite(ctx, w, question)
		if err == nil {
			c.yes = true // for the rest of a large namespace, too
		}
		if len(keys) == 1 || !errors.Is(err, errTooLarge) {
			return err
		}
	}
	half := len(keys) / 2
	if err := c.removeBatch(ctx, ns, keys[:half], question); err != nil {
		return err
	}
	return c.removeBatch(ctx, ns, keys[half:], question)
}

// What the commands that change settings have in common: larger changes are shown and asked about first, and each one says what it has changed.

// submit sends a write, with the revert that -revert asks for.
func (c *cli) submit(ctx context.Context, w writeRequest) (writeResult, error) {
	w.revert = c.revert
	result, err := c.writeSettings(ctx, w)
	result.localizeRevertNotes()
	return result, err
}

// preview returns what a write would change.
func (c *cli) preview(ctx context.Context, w writeRequest) (writeResult, error) {
	w.dryRun = true
	return c.submit(ctx, w)
}

// confirmAndWrite shows what a request would change, asks whether to do it, and does it.
func (c *cli) confirmAndWrite(ctx context.Context, w writeRequest, question string) error {
	would, err := c.preview(ctx, w)
	if err != nil {
		return err
	}
	for _, key := range would.Left {
		warnf("%s was changed since, and stays as it is", key)
	}
	printNotes(would.Notes)
	before, err := c.programsBeforeChange(ctx, w.ns)
	if err != nil {
		return err
	}
	if len(would.Items) == 0 {
		if change, err := strconv.Atoi(w.undo); err == nil && change > 1 && len(would.Left) > 0 {
			warnf("confman undo %s@%d %s also takes back what came later", w.ns, change-1, shellJoin(would.Left))
		}
		return c.finishChange(ctx, w.ns, writeResult{}, before)
	}
	printDiff(would.Items...)
	printRestarts(before)

	c.warnIfAmbiguous()
	if err := c.confirm(cmp.Or(question, "change "+w.ns+" like this?")); err != nil {
		return err
	}
	if !c.yes {
		w.ifMatch = &would.version // what others have changed meanwhile was not shown
	}
	if w.from.isPast() {
		w.from = would.version.pin(w.from)
	}
	done, err := c.submit(ctx, w)
	if err != nil {
		return err
	}
	done.Notes = slices.DeleteFunc(done.Notes, func(note string) bool { return slices.Contains(would.Notes, note) })
	return c.finishChange(ctx, w.ns, done, before)
}

// printResult says how many keys a write has changed, with the notes of the node.
func (c *cli) printResult(a writeResult) {
	printNotes(a.Notes)
	// Scripts read both lines of standard output, so their wording is stable.
	if a.Changed == 0 {
		fmt.Println("nothing to change")
		return
	}
	fmt.Printf("%d changed, revision %d%s\n", a.Changed, a.Revision, c.serverSuffix())
	if !a.revertsAt.IsZero() {
		warnf("this takes itself back at %s; confman keep %d keeps it", formatLocalMinute(a.revertsAt), a.Revision)
	}
}
