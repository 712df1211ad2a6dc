// Terminal input and output: prompts, notes, diffs, and the removal of control characters.

package main

import (
	"bufio"
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"text/tabwriter"
	"unicode"

	"golang.org/x/term"
)

// Prompt choices. The capital letter is the default; yesOrNo has none.
const (
	defaultYes = "[Y/n]"
	defaultNo  = "[y/N]"
	yesOrNo    = "[y/n]"
)

var errDeclined = errors.New("nothing was changed")

// promptYesNo prints a question on standard error and reads the reply from in. With defaultNo,
// anything but yes means no. Otherwise it repeats the question until the reply is clear. It hides
// no credentials; see warnVerbatimf.
func promptYesNo(in io.Reader, question, choices string) (bool, error) {
	lines := bufio.NewReader(in)
	for {
		fmt.Fprintf(safeStderr, "%s %s ", question, choices)
		line, err := lines.ReadString('\n')
		if err != nil {
			fmt.Fprintln(safeStderr)
			return false, errDeclined
		}
		reply := strings.ToLower(strings.TrimSpace(line))
		switch {
		case strings.HasPrefix(reply, "y"), reply == "" && choices == defaultYes:
			return true, nil
		case strings.HasPrefix(reply, "n"), choices == defaultNo:
			return false, nil
		}
	}
}

// confirm returns an error unless the user approves a change on standard input.
func (c *cli) confirm(question string) error { return c.confirmVerbatim(hideCredentials(question)) }

// confirmVerbatim is confirm for a question that lists keys, and quotes no argument.
func (c *cli) confirmVerbatim(question string) error {
	if c.yes {
		return nil
	}
	if !isTerminal(os.Stdin) {
		return errors.New("cannot ask for confirmation: standard input is not a terminal; use -y")
	}
	c.warnIfAmbiguous()
	if yes, _ := promptYesNo(os.Stdin, question, defaultNo); !yes {
		return errDeclined
	}
	return nil
}

// promptOnTTY prompts on the controlling terminal, so it works while standard input is a file.
func promptOnTTY(question, choices string) (bool, error) {
	name := "/dev/tty"
	if isWindows {
		name = "CONIN$"
	}
	tty, err := os.Open(name)
	if err != nil {
		return false, err
	}
	defer tty.Close()
	return promptYesNo(tty, "confman: "+question, choices)
}

// formatDiff formats differences as "-" and "+" lines, without the values of secrets. If
// hidePasswords is set, it also hides unencrypted values that may be passwords.
func formatDiff(diffs []difference, hidePasswords bool) string {
	var b strings.Builder
	for _, d := range diffs {
		before, after := d.formatSides(hidePasswords)
		b.WriteString(before + after)
	}
	return b.String()
}

// formatSides returns the "-" and the "+" line of formatDiff. A missing side has none.
func (d difference) formatSides(hidePasswords bool) (before, after string) {
	mask := func(e *entry) *entry {
		switch {
		case e == nil:
			return nil
		case hidePasswords && mayBePassword(d.Key, e.Value):
			return &entry{Value: hiddenValue}
		}
		return &entry{Value: redact(e.Value)}
	}
	from, to := d.changedTypes()
	before = withComment(difference{Key: d.Key, From: mask(d.From)}.text(), from)
	after = withComment(difference{Key: d.Key, To: mask(d.To)}.text(), to)
	return before, after
}

// isUpdate reports whether the key exists on both sides of the difference.
func (d difference) isUpdate() bool { return d.From != nil && d.To != nil }

// changedTypes returns both types if they differ and the values look the same, and otherwise "".
func (d difference) changedTypes() (from, to string) {
	looksSame := d.isUpdate() && redact(d.From.Value) == redact(d.To.Value)
	if !looksSame {
		return "", ""
	}

	from = typedValue{d.From.Value, d.From.Type}.plainType()
	to = typedValue{d.To.Value, d.To.Type}.plainType()
	areKnown := from != "" && to != ""
	if !areKnown || from == to {
		return "", ""
	}
	return from, to
}

func withComment(line, comment string) string {
	if comment == "" {
		return line
	}
	return strings.TrimSuffix(line, "\n") + " # " + comment + "\n"
}

// printDiff previews differences on standard output. It hides passwords, because CI logs the output.
func printDiff(diffs ...difference) { printPreview(formatDiff(diffs, true)) }

// hiddenValue is displayed in place of an unencrypted value that may be a password.
const hiddenValue = "(hidden)"

// printPreview prints the result of formatDiff, and explains that hiding a value does not protect it.
func printPreview(diff string) {
	fmt.Fprint(safeStdout, diff)
	if strings.Contains(diff, "="+shellQuote(hiddenValue)) {
		warnf("%s values are not encrypted, only left out of this preview", hiddenValue)
	}
}

// diffValues returns the differences between two sets of values, sorted by key.
func diffValues(before, after map[string]typedValue) (diffs []difference) {
	side := func(values map[string]typedValue, key string) *entry {
		if v, ok := values[key]; ok {
			return &entry{Value: v.Value, Type: v.Type}
		}
		return nil
	}
	for _, key := range changedNames(before, after) {
		diffs = append(diffs, difference{key, side(before, key), side(after, key)})
	}
	return diffs
}

// makeVisible prepares text for people. It replaces control characters, which prevents escape
// sequence injection, and the characters without a glyph, so that different keys look different.
func makeVisible(s string) string {
	const keycap = "\ufe0f\u20e3" // follows an ASCII digit
	s = replaceControls(s)
	var b strings.Builder
	var base rune // the last character with a glyph
	for i, r := range s {
		isPartOfText := base > unicode.MaxASCII && isModifier(r)
		if !hasNoGlyph(r) {
			base = r
		} else if !isPartOfText && !strings.HasPrefix(s[i:], keycap) {
			r = '·'
		}
		b.WriteRune(r)
	}
	return b.String()
}

func hasNoGlyph(r rune) bool {
	return r > unicode.MaxASCII && unicode.In(r, unicode.Cf, unicode.Zl, unicode.Zp, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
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

// A safeWriter applies makeVisible, also for a pipe or a file, because a pager or a CI log interprets
// control characters too. Each write must consist of whole characters.
type safeWriter struct{ file *os.File }

// Use these for any output to people that may contain text from a user or a server.
var safeStdout, safeStderr = safeWriter{os.Stdout}, safeWriter{os.Stderr}

func (w safeWriter) Write(b []byte) (int, error) {
	if _, err := w.file.WriteString(makeVisible(string(b))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// A dataWriter writes the exact bytes, unless its file is a terminal.
type dataWriter struct{ file *os.File }

func (w dataWriter) Write(b []byte) (int, error) {
	if isTerminal(w.file) {
		return safeWriter(w).Write(b)
	}
	return w.file.Write(b)
}

// warnf prints a note or an error to standard error, without any credentials that it quotes.
func warnf(format string, args ...any) {
	fmt.Fprintf(credentialFilter{messageWriter()}, "confman: "+format+"\n", args...)
}

// warnVerbatimf is warnf for a message that must name every key, and quotes no argument. A key can
// look like a credential, and two can enclose others as the lines of a PEM block do.
func warnVerbatimf(format string, args ...any) {
	fmt.Fprintf(messageWriter(), "confman: "+format+"\n", args...)
}

// messageWriter returns the queue for standard error if there is one, and otherwise safeStderr.
func messageWriter() io.Writer {
	if q := stderrQueue.Load(); q != nil {
		return q
	}
	return safeStderr
}

// stderrQueue is nil unless the process must outlast the reader of its standard error.
var stderrQueue atomic.Pointer[logQueue]

// queueStderr sends all later messages through q. Call flushStderr before an exit or an exec.
func queueStderr(q *logQueue) {
	surviveBrokenPipe()
	stderrQueue.Store(q)
}

func flushStderr() {
	if q := stderrQueue.Load(); q != nil {
		q.flush()
	}
}

// newMessageQueue returns the queue for the messages of a command.
func newMessageQueue() *logQueue {
	gapLine := func(dropped int) []byte {
		return fmt.Appendf(nil, "confman: messages were dropped because standard error did not accept them: %d\n", dropped)
	}
	return &logQueue{out: safeStderr, gapLine: gapLine, isOrderly: true}
}

var errSeveralLines = errors.New("the prompt accepts only one line; redirect a multiline value from a file with <FILE")

// readSecret prompts for a line with echo turned off. If standard input is not a terminal, it reads
// all of it instead.
func readSecret(prompt string) (string, error) {
	if !isTerminal(os.Stdin) {
		b, err := readInput(os.Stdin, "standard input")
		return string(b), err
	}
	fmt.Fprint(credentialFilter{safeStderr}, prompt)
	defer fmt.Fprintln(os.Stderr)

	fd := int(os.Stdin.Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	go func() {
		<-signals
		term.Restore(fd, state) // otherwise the shell is left with echo off
		os.Exit(130)
	}()

	b, err := term.ReadPassword(fd)
	if err != nil {
		return "", err
	}
	if discardInput(os.Stdin) { // the shell would run the remaining lines and save them in its history
		return "", errSeveralLines
	}
	if err := checkTypedLines(b); err != nil {
		return "", err
	}
	return string(b), nil
}

func printLine(out *os.File, b jsontext.Value) error {
	_, err := fmt.Fprintf(dataWriter{out}, "%s\n", bytes.TrimSpace(b))
	return err
}

// printJSONLines prints each item as a line of JSON. A nil slice is null, as in the API.
func printJSONLines[T any](items ...T) error {
	for _, item := range items {
		b, err := json.Marshal(item, json.Deterministic(true), json.FormatNilSliceAsNull(true))
		if err != nil {
			return err
		}
		if err := printLine(os.Stdout, b); err != nil {
			return err
		}
	}
	return nil
}

func printNotes(notes []string) {
	for _, note := range notes {
		warnf("%s", note)
	}
}

// printNewNotes prints each note only once, because previews and batches repeat them.
func (c *cli) printNewNotes(notes ...string) {
	for _, note := range notes {
		if !slices.Contains(c.printed, note) {
			c.printed = append(c.printed, note)
			warnf("%s", note)
		}
	}
}

// isInteractive reports whether a user is present to reply to a prompt.
func isInteractive() bool {
	return os.Getenv("CI") == "" && isTerminal(os.Stdout) && isTerminal(os.Stderr) && inForeground()
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// newTable starts a table on standard output. The caller writes tab-separated rows and flushes it.
func newTable(heading string) *tabwriter.Writer {
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, heading)
	return w
}

var oneLine = strings.NewReplacer("\n", "⏎", "\t", " ")

// tableCell shortens text to one line of about maxBytes.
func tableCell(text string, maxBytes int) string {
	return replaceControls(oneLine.Replace(truncate(text, maxBytes)))
}

// checkPrivateOutput refuses the file of -o as a place for decrypted secrets if every user can read it. An
// existing file keeps its mode, which after a checkout is typically 0644.
func checkPrivateOutput(name string) error {
	if name == "-" || !isPublicFile(name) {
		return nil
	}
	return fmt.Errorf("not writing decrypted secrets to %s, which every user can read; %s", name, chmodAdvice(name))
}

// isForApplication reports whether out, which writeOutput has opened for a name, is a file that an
// application may read. Standard output may as well go to a user, or to another command of ours.
func isForApplication(name string, out *os.File) bool {
	isDiscarded := strings.EqualFold(name, os.DevNull)
	return out != os.Stdout && !isTerminal(out) && !isDiscarded
}

func chmodAdvice(name string) string { return fmt.Sprintf(`run "chmod o= %s"`, shellPath(name)) }
