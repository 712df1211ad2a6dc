// confman edit opens the settings of a namespace in an editor, and saves what it leaves.

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// edit opens the settings of a namespace in an editor, and saves them if nobody has changed the namespace meanwhile.
func (c *cli) edit(args []string) error {
	if len(args) != 1 {
		return c.wrong()
	}
	ns := args[0]
	nameEarlierEdits()
	h, stored, err := c.ask(http.MethodGet, configPath(ns), url.Values{"raw": {""}}, nil)
	if hasStatus(err, http.StatusNotFound) { // a new one
		h, stored, err = http.Header{}, nil, nil
	}
	if err != nil {
		return err
	}
	before, err := withoutSecrets(stored)
	if err != nil {
		return err
	}
	name, err := newEdit(ns, before)
	if err != nil {
		return err
	}

	after, err := edited(name, before)
	if err != nil && !bytes.Equal(before, after) {
		return fmt.Errorf("%w\nnothing was saved; %s", err, whereLeft(name, stored, before))
	}
	if err != nil {
		return errors.Join(err, removeEdit(name))
	}
	if bytes.Equal(before, after) {
		fmt.Println("nothing to change")
		return removeEdit(name)
	}
	if len(bytes.TrimSpace(after)) == 0 { // perhaps by mistake
		return errors.Join(fmt.Errorf("the file is empty, so nothing was saved; confman rm %s deletes all settings", ns), removeEdit(name))
	}

	sealed, err := c.seal(ns, after, selection{})
	if err != nil {
		return fmt.Errorf("%w\nnothing was saved; %s", err, whereLeft(name, stored, before))
	}
	if err := writeFileSync(name, sealed.text); err != nil { // it may have to stay
		return err
	}
	programs, _ := c.programsBefore(ns)
	done, err := c.change(http.MethodPut, ns, url.Values{"raw": {""}}, sealed.text, ifStill(h)...)
	if hasStatus(err, http.StatusPreconditionFailed) {
		return keepOwnChanges(ns, name, stored, sealed.text)
	}
	if err != nil {
		return fmt.Errorf("%w\nwhat you wrote is in %s", err, name)
	}
	sayStarts(programs)
	c.printChange(done)
	return removeEdit(name)
}

// whereLeft says where the text is that somebody has typed and that was not saved.
func whereLeft(name string, stored, shown []byte) string {
	text := "what you wrote is in " + name
	if !bytes.Equal(stored, shown) {
		text += ", with secrets as you typed them, so delete it afterwards"
	}
	return text
}

// editsDir is where files are while they are edited. Each has a directory of its own that nobody else may read, because editors leave copies beside it.
// The directory's name begins with the number of the process.
func editsDir() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		dir = os.TempDir()
	}
	return filepath.Join(dir, "confman", "edits")
}

// newEdit makes a file for an editor.
func newEdit(ns string, text []byte) (name string, err error) {
	edits := editsDir()
	if err := os.MkdirAll(edits, 0o700); err != nil {
		return "", ownAgain(edits, err)
	}
	dir, err := os.MkdirTemp(edits, fmt.Sprintf("%d-*", os.Getpid()))
	if err != nil {
		return "", ownAgain(edits, err)
	}
	name = filepath.Join(dir, ns+".env")
	return name, writeFileSync(name, text)
}

func removeEdit(name string) error { return os.RemoveAll(filepath.Dir(name)) }

// nameEarlierEdits names the files that were left, because they could not be saved or because the terminal was gone.
func nameEarlierEdits() {
	files := globIn(editsDir(), "*/*.env")
	for _, name := range files {
		number, _, _ := strings.Cut(filepath.Base(filepath.Dir(name)), "-")
		pid, _ := strconv.Atoi(number)
		if !isRunning(pid) {
			fmt.Fprintf(safeStderr, "confman: an earlier edit was not saved, and is in %s; delete it when you no longer need it\n", name)
		}
	}
}

// keepOwnChanges leaves in a file only the settings that its author has changed, so that he can set them without taking back what somebody else has
// changed meanwhile. The error says how.
func keepOwnChanges(ns, name string, before, after []byte) error {
	old, err := readValues(before)
	if err != nil {
		return err
	}
	own, err := readValues(after)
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
	text, err := linesOf(changed, false)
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

// edited opens a file in the user's editor and returns what it holds afterwards, also if the editor fails. before is what it holds now.
func edited(name string, before []byte) ([]byte, error) {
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
	if returnedAtOnce && terminal(os.Stdin) && terminal(os.Stdout) {
		fmt.Print("The editor has returned at once. Press Enter when you have saved. ")
		bufio.NewReader(os.Stdin).ReadString('\n')
		text, err = readInputFile(name)
	}
	return text, err
}

// withoutSecrets returns lines NAME=VALUE with a word in place of each secret.
func withoutSecrets(text []byte) ([]byte, error) {
	values, err := readValues(text)
	if err != nil {
		return nil, err
	}
	for name, value := range values {
		values[name] = visible(value)
	}
	shown, err := linesOf(values, false)
	return []byte(shown), err
}
