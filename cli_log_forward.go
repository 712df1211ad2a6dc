// This file holds the forwarder of "confman log -f -state", which pipes each change to another
// command at least once, and saves its position in a file.

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"syscall"
	"time"
)

// A forwarder pipes each event to a command, for "confman log -f -state FILE -- COMMAND". FILE
// records its position, so events are delivered in order and at least once even if confman, the
// command or a node fails.
type forwarder struct {
	command []string
	selects func(event) bool
	timeout time.Duration // of one run of the command; 0 for none
	file    *os.File      // see logPosition
	last    logPosition   // of the last event that was accepted or skipped; no ID on the first run

	// Only for -per-revision.
	fetchRevision func(event) (eventLines, error)
	delivered     uint64 // the last revision that the command has accepted
}

// eventLines are the input of one run of the command.
type eventLines struct {
	name string      // for messages, such as "event 42-0"
	text []byte      // a line of JSON for each event, oldest first
	end  logPosition // of the last event
}

// A logPosition is an event of one cluster. Another cluster can have the same ID, but not the same
// hash. A state file holds it as:
//
//	42-0
//	42-0 46896e8d3cfce4c8e06341ea145dbba77808897123b79746006a5579c5389be7
//
// In an old file, the second line may be missing or outdated, so it counts only if it repeats
// that ID. The file is overwritten in place, and anything else is left over from a longer ID.
type logPosition struct {
	id   string
	hash string // empty if unknown
}

// newForwarder opens and locks a state file, waiting while another process holds it.
func newForwarder(name string, command []string) (*forwarder, error) {
	if _, err := exec.LookPath(command[0]); err != nil {
		return nil, reportStartError(command[0], command[0], err)
	}
	file, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for warned := false; errors.Is(tryLockFile(file), syscall.EWOULDBLOCK); time.Sleep(100 * time.Millisecond) {
		if !warned {
			warned = true
			warnf("%s is locked by another process; waiting", name)
		}
	}
	text, err := io.ReadAll(io.LimitReader(file, 1000))
	if err != nil {
		return nil, err
	}
	last, err := parseStateFile(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return &forwarder{command: command, file: file, last: last}, nil
}

// stateFilePattern matches an event ID, which is a revision and an index, and the optional hash.
var stateFilePattern = regexp.MustCompile(`^([0-9]{1,20}-[0-9]{1,5})\n(?:(\S+) ([0-9a-f]{64})\n)?`)

// parseStateFile returns the position in a state file, which may be empty.
func parseStateFile(text string) (logPosition, error) {
	switch m := stateFilePattern.FindStringSubmatch(text); {
	case text == "":
		return logPosition{}, nil
	case m == nil:
		return logPosition{}, errors.New("not a state file (expected an event ID such as 42-0); choose another file")
	case m[2] != m[1]:
		return logPosition{id: m[1]}, nil
	default:
		return logPosition{m[1], m[3]}, nil
	}
}

// save writes the position to the state file.
func (f *forwarder) save() error {
	if _, err := f.file.WriteAt(fmt.Appendf(nil, "%s\n%[1]s %s\n", f.last.id, f.last.hash), 0); err != nil {
		return err
	}
	return f.file.Sync()
}

// resume checks that a new stream continues the history that the forwarder has seen. hash is that of
// the event after which the stream starts, or empty if the server does not report it.
func (f *forwarder) resume(hash string) error {
	switch {
	case hash == "" || hash == f.last.hash:
		return nil
	case f.last.id == "":
		f.last.hash = hash // saved with the stream's first ID
		return nil
	case f.last.hash == "":
		f.last.hash = hash
		return f.save()
	}
	return fmt.Errorf("%s belongs to another cluster, in which event %s was a different change; %s",
		f.file.Name(), f.last.id, f.resetAdvice())
}

func (f *forwarder) resetAdvice() string {
	return fmt.Sprintf("delete %s and restart with -since REVISION: after a restore, pass the backup's revision; "+
		"for a server that was recreated empty, pass 0", f.file.Name())
}

// deliver runs the command for an event, or for its whole revision, until it succeeds. It then
// records the position. If text is nil, id marks the start of the stream.
func (f *forwarder) deliver(id string, text []byte) error {
	if text == nil && f.last.id != "" {
		return nil
	}
	if text == nil {
		f.last.id = id
		return f.save()
	}
	var e event
	if err := json.Unmarshal(text, &e); err != nil {
		return err
	}
	if e.Revision == f.delivered {
		return nil
	}
	lines := eventLines{"event " + id, append(text, '\n'), logPosition{id, e.Hash}}
	if !f.selects(e) {
		f.last = lines.end
		return nil
	}
	if f.fetchRevision != nil {
		var err error
		if lines, err = f.fetchRevision(e); err != nil {
			// The stream resumes before e, and reports a cause such as retention or a revocation.
			return unreachablef("cannot fetch revision %d: %v", e.Revision, err)
		}
		f.delivered = e.Revision // the loop below ends only with success, or with this process
	}
	f.last = lines.end
	forever := retryPolicy{
		retryable:  func(err error) bool { return !errors.As(err, new(signalError)) },
		pause:      time.Second,
		maxPause:   time.Minute,
		warn:       func(err error) { warnf("%s: %s: %v; retrying with backoff", lines.name, f.command[0], err) },
		warnOnEach: true,
	}
	err := forever.do(context.Background(), func() error { return f.runOnce(lines) })
	if sig, ok := errors.AsType[signalError](err); ok {
		return sig.reraise(os.Getpid() == 1)
	}
	return f.save()
}

// fetchRevision returns the selected events in the revision of streamed, an event that the stream
// for query has sent. The stream itself does not mark where a revision ends.
func (c *logCmd) fetchRevision(ctx context.Context, query auditQuery, streamed event) (eventLines, error) {
	revision, key := fmt.Sprint(streamed.Revision), query.key
	query.key = "" // the list of a key has only its history, but a stream has any event with that key
	query.since, query.until = fmt.Sprint(streamed.Revision-1), revision
	query.minRevision, query.pageSize = revision, "1000"

	var texts [][]byte // newest first
	var end logPosition
	hasStreamed := false
	for page, err := range listEventPages[jsontext.Value](ctx, &c.cli.apiClient, query) {
		if err != nil {
			return eventLines{}, err
		}
		if page.Trimmed != nil {
			return eventLines{}, errors.New("retention has deleted it")
		}
		for _, text := range page.Items {
			var e event
			if err := json.Unmarshal(text, &e); err != nil {
				return eventLines{}, err
			}
			hasKey := key == "" || e.Key == key
			if hasKey && c.selects(e) {
				texts = append(texts, append(text, '\n'))
				end = cmp.Or(end, logPosition{e.ID, e.Hash})
				hasStreamed = hasStreamed || e.Hash == streamed.Hash
			}
		}
	}
	if !hasStreamed { // access has been lost, or another cluster has responded
		return eventLines{}, fmt.Errorf("the server no longer lists event %s", streamed.ID)
	}
	slices.Reverse(texts)
	return eventLines{"revision " + revision, slices.Concat(texts...), end}, nil
}

// slowCommand is how long the command may run before the forwarder warns about it.
const slowCommand = 10 * time.Second

// runOnce runs the command with lines on its standard input. It returns a signalError if this
// process must exit.
func (f *forwarder) runOnce(lines eventLines) error {
	cmd := exec.Command(f.command[0], f.command[1:]...)
	cmd.Stdin = bytes.NewReader(lines.text)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	// The command dies with this process, or it could overlap with the next forwarder. A timeout
	// kills its whole group, because what hangs is usually a child of a script.
	setProcAttr(cmd, f.timeout > 0)

	slow := time.AfterFunc(slowCommand, func() {
		advice := ""
		if f.timeout == 0 {
			advice = "; use -timeout to kill and retry it"
		}
		warnf("%s: %s is still running after %v and holds up later changes%s", lines.name, f.command[0], slowCommand, advice)
	})
	defer slow.Stop()
	if f.timeout == 0 {
		return cmd.Run()
	}

	// Ctrl-C and other signals to this process's group do not reach that of the command.
	stop := make(chan os.Signal, 1)
	for _, sig := range []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		if !signal.Ignored(sig) {
			signal.Notify(stop, sig)
		}
	}
	err := cmd.Start()
	if err == nil {
		err = waitOrKill(cmd, f.timeout, stop)
	}
	signal.Stop(stop)
	switch {
	case len(stop) > 0:
		return signalError((<-stop).(syscall.Signal))
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("killed after the -timeout of %v", f.timeout)
	}
	return err
}

// skipTrimmed handles a 410 by skipping the events that retention has removed from the audit log.
// It returns an error if the 410 has another cause.
func (f *forwarder) skipTrimmed(err error) error {
	gone, ok := errors.AsType[*apiError](err)
	if !ok || gone.trimmedThrough == 0 {
		return fmt.Errorf("%w; %s", err, f.resetAdvice())
	}
	warnf("the audit log was trimmed from %s through revision %d; %s will miss those changes",
		cmp.Or(f.last.id, "the start"), gone.trimmedThrough, f.command[0])
	f.last = logPosition{id: revisionEnd(gone.trimmedThrough).String()}
	return nil
}
