// What commands print for people, and ask them.

package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"unicode"

	"github.com/go-json-experiment/json/jsontext"
	"golang.org/x/term"
)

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
		fmt.Fprintf(safeStderr, "confman: %s\n", asCommands(note))
	}
}
