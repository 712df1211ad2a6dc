// Whether a program is a job, if nobody has said so with -once or -splay. A job may not be started again at a change: it would write its first lines
// twice, miss what it has read already, or be torn from somebody's hands.

package main

import (
	"io"
	"io/fs"
	"os"
)

// A guess is what has been seen of a program that tells whether a second one could do the same work. What was seen once counts until its end.
type guess struct {
	why string // as the end of a sentence, what makes the program a job; empty as long as it may be a service

	begin     int64       // where its input began, if that is a file
	inputCame func() bool // reports whether something has come on its input, if that is a pipe or a socket
}

// newGuess begins to look, before the program starts.
func newGuess() *guess {
	g := &guess{begin: -1}
	if writesOwnFile() {
		g.why = "writes into a file"
	}

	in, err := os.Stdin.Stat()
	if err != nil {
		return g
	}
	if in.Mode().IsRegular() {
		g.begin, _ = os.Stdin.Seek(0, io.SeekCurrent)
	}
	// Supervisors and cron give services a pipe on which nothing ever comes.
	if in.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0 {
		g.inputCame, err = watchInput()
		if err != nil && g.why == "" { // running a job twice is worse than not restarting a service
			g.why = "has a pipe or socket as its input that cannot be watched"
		}
	}
	return g
}

// writesOwnFile reports whether standard output is a file that would hold the first lines of the program twice, as in confman run web -- pg_dump >dump.
// A log is opened for appending, or is that of standard error, too.
func writesOwnFile() bool {
	out, err := os.Stdout.Stat()
	if err != nil || !out.Mode().IsRegular() || isAppended(os.Stdout) {
		return false
	}
	log, err := os.Stderr.Stat()
	return err != nil || !os.SameFile(out, log)
}

// look looks at the program again.
func (g *guess) look() {
	if g == nil || g.why != "" {
		return
	}
	if g.begin >= 0 {
		now, err := os.Stdin.Seek(0, io.SeekCurrent)
		if err == nil && now != g.begin {
			g.why = "reads a file"
		}
	}
	if g.inputCame != nil && g.inputCame() {
		g.why = "reads its input"
	}
	if isTerminalTaken() {
		g.why = "uses the terminal"
	}
}

// isJob reports whether the program must not be started again.
func (g *guess) isJob() bool { return g != nil && g.why != "" }
