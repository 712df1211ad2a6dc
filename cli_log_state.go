// confman log -f -state FILE -- COMMAND hands each change to a command, which passes it on to somebody else. FILE has the place in the audit trail up to
// which that is done, so that no change is lost when this program, the command or a node fails. One may come twice, but none comes out of order.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/go-json-experiment/json"
)

// A forwarder hands events to a command.
type forwarder struct {
	command []string
	by      string   // part of the name of who has made the changes
	file    *os.File // holds the id of the last event that the command has taken, and a line feed
	last    string   // that id; empty at the first start
}

// newForwarder opens the file of a forwarder. While another one has it, it waits.
func newForwarder(name string, command []string, by string) (*forwarder, error) {
	if _, err := exec.LookPath(command[0]); err != nil {
		return nil, cannotStart(command[0], err)
	}
	file, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for said := false; errors.Is(lock(file), syscall.EWOULDBLOCK); time.Sleep(100 * time.Millisecond) {
		if !said {
			said = true
			fmt.Fprintf(safeStderr, "confman: another confman log goes on from %s; waiting for its end\n", name)
		}
	}
	text, err := io.ReadAll(io.LimitReader(file, 1000))
	if err != nil {
		return nil, err
	}
	last, err := parseLast(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return &forwarder{command, by, file, last}, nil
}

// eventID matches the id of an event: its revision, and its number in it.
var eventID = regexp.MustCompile(`^[0-9]{1,20}-[0-9]{1,5}$`)

// parseLast reads the id in the file of a forwarder. What stands behind the first line is left of a longer one.
func parseLast(text string) (id string, err error) {
	id, _, hasEnd := strings.Cut(text, "\n")
	if text == "" {
		return "", nil
	}
	if !hasEnd || !eventID.MatchString(id) {
		return "", errors.New("this is no file that confman log has written, such as one with the line 42-0; name another one")
	}
	return id, nil
}

// take hands an event to the command, until that ends well. Without a text, id is only where the stream begins.
func (f *forwarder) take(id string, text []byte) error {
	if text == nil && f.last != "" {
		return nil
	}
	if text != nil {
		var e event
		if err := json.Unmarshal(text, &e); err != nil {
			return err
		}
		if !e.isBy(f.by) {
			return nil
		}
		f.insist(id, text)
	}
	f.last = id
	if _, err := f.file.WriteAt([]byte(id+"\n"), 0); err != nil {
		return err
	}
	return f.file.Sync()
}

// insist calls the command until it ends well.
func (f *forwarder) insist(id string, text []byte) {
	const longest = time.Minute
	said := ""
	for pause := time.Second; ; pause = min(2*pause, longest) {
		err := f.call(text)
		if err == nil {
			return
		}
		if said != err.Error() {
			said = err.Error()
			fmt.Fprintf(safeStderr, "confman: change %s: %s: %v; trying again, at last every minute\n", id, f.command[0], err)
		}
		time.Sleep(pause)
	}
}

// call starts the command once, with an event on its standard input.
func (f *forwarder) call(text []byte) error {
	cmd := exec.Command(f.command[0], f.command[1:]...)
	cmd.Stdin = strings.NewReader(string(text) + "\n")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	tie(cmd, false) // or it could still be at work when the next forwarder begins
	return cmd.Run()
}

// trimmedUpTo matches what nodes say of a place that the trail no longer has.
var trimmedUpTo = regexp.MustCompile(`^the audit trail was trimmed up to revision ([0-9]+);`)

// passOver goes on behind what the trail no longer has. It returns the error if that is not what it is about.
func (f *forwarder) passOver(err error) error {
	found := trimmedUpTo.FindStringSubmatch(err.Error())
	if found == nil {
		return fmt.Errorf("%w; if the server was made anew, delete %s to begin now, or at a revision of the new server with -since", err, f.file.Name())
	}
	fmt.Fprintf(safeStderr, "confman: the audit trail no longer has the changes from %s up to revision %s, so %s does not get them\n",
		cmp.Or(f.last, "its beginning"), found[1], f.command[0])
	f.last = found[1] + "-65535" // the last place of a revision
	return nil
}
