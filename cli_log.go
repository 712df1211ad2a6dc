// confman log prints the changes in the audit trail, and with -f those to come.

package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// logCmd is "confman log".
type logCmd struct {
	*cli
	since, until, author string // filters
	json, follow         bool
	allNamespaces        bool     // no namespace was given
	stateFile            string   // records the last event that command accepted
	command              []string // receives each event
}

func (c *logCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.json, "json", false, "print each change as a line of JSON")
	f.StringVar(&c.since, "since", "", "start after this revision or `time`, such as 41, -1d, friday or 2026-12-18")
	f.StringVar(&c.until, "until", "", "end with this revision, day or `time`")
	f.StringVar(&c.author, "by", "", "show only changes by authors whose name contains this `text`")
	f.BoolVar(&c.follow, "f", false, "follow: print changes as they happen")
	f.StringVar(&c.stateFile, "state", "", "with -f, run COMMAND for each change and record progress in this `file`")
}

// parse treats what follows "--" as a command if -state is given, and otherwise as arguments.
func (c *logCmd) parse(args []string) ([]string, error) {
	if i := slices.Index(args, "--"); i >= 0 {
		args, c.command = args[:i], args[i+1:]
	}
	args, err := c.cli.parse(args)
	if c.stateFile == "" {
		args = append(args, c.command...)
	}
	return args, err
}

func (c *logCmd) check(args []string) error {
	if c.stateFile != "" && (!c.follow || len(c.command) == 0) {
		return errors.New("-state requires -f and a command")
	}
	if c.stateFile == "" && c.follow && len(c.command) > 0 {
		if _, err := exec.LookPath(c.command[0]); err == nil || !validNamespace(c.command[0]) {
			return errors.New("a command requires -state")
		}
	}
	if len(args) > 0 {
		if strings.Contains(args[0], "@") || strings.HasPrefix(args[len(args)-1], "@") {
			return errors.New("use -since and -until to select revisions or times")
		}
		if err := cmp.Or(rejectList(args[0]), rejectKeyPath(args[0])); err != nil {
			return err
		}
	}
	return c.parseTimeFlags(time.Now())
}

// run prints events, the newest first. With -f it goes on as they come.
func (c *logCmd) run(ctx context.Context, args []string) (err error) {
	filter := auditQuery{since: c.since, until: c.until}
	c.allNamespaces = len(args) == 0
	if !c.allNamespaces {
		filter.ns = args[0]
	}
	if len(args) == 2 {
		if filter.key, err = c.resolveKey(ctx, reference{ns: args[0]}, args[1]); err != nil {
			return err
		}
	}
	if c.stateFile != "" {
		f, err := newForwarder(c.stateFile, c.command, c.author)
		if err != nil {
			return err
		}
		return c.stream(ctx, filter, f)
	}
	if c.follow {
		return c.stream(ctx, filter, nil)
	}

	// Who reads a list on a terminal sees the newest changes. What goes to a file or another program is whole.
	isCut := c.since == "" && isTerminal(os.Stdout)
	shown := 0
	for text, err := range listEvents[jsontext.Value](ctx, &c.apiClient, filter) {
		if err != nil {
			return err
		}
		if isCut && shown == terminalLogLimit {
			warnf("these are the newest %d; -since -30d shows all of a month", terminalLogLimit)
			break
		}
		isPrinted, err := c.printEvent(text)
		if err != nil {
			return err
		}
		if isPrinted {
			shown++
		}
	}
	if shown == 0 {
		warnf("there are no such changes")
	}
	return nil
}

// parseTimeFlags makes of what -since and -until name the moments that nodes read. The day of -until is one whose changes are shown.
func (c *logCmd) parseTimeFlags(now time.Time) (err error) {
	if c.since != "" {
		typed := c.since
		if c.since, _, err = parsePast(typed, now); err != nil {
			return err
		}
		if begin, err := time.Parse(time.RFC3339, c.since); err == nil && begin.After(now) {
			return usageErrorf("%s is still to come, and -since takes a moment of the past", typed)
		}
	}
	if c.until != "" {
		if _, c.until, err = parsePast(c.until, now); err != nil {
			return err
		}
	}
	end, err := time.Parse(time.RFC3339, c.until)
	if err == nil && end.After(now) {
		c.until = ""
	}
	return nil
}

// terminalLogLimit is how many events log prints unless -since says from when.
const terminalLogLimit = 50

// printEvent prints an event as a sentence: @1226  12 min ago  ana@ops  db/pool/max  20 → 50  INC-881 spread the load. It prints nothing if -by names
// somebody else.
func (c *logCmd) printEvent(text jsontext.Value) (isPrinted bool, err error) {
	var e event
	if err := json.Unmarshal(text, &e); err != nil {
		return false, err
	}
	if !e.matchesAuthor(c.author) {
		return false, nil
	}
	if c.json {
		return true, printLine(os.Stdout, text)
	}
	faint, plain := "\x1b[2m", "\x1b[0m"
	if !isTerminal(os.Stdout) || os.Getenv("NO_COLOR") != "" {
		faint, plain = "", ""
	}
	t, _ := time.Parse(time.RFC3339, e.Timestamp)
	when := t.Local().Format("2006-01-02 15:04:05 -07:00")
	if isTerminal(os.Stdout) && !c.follow { // elsewhere the line is read later
		when = formatAge(time.Since(t))
	}
	what := cmp.Or(e.Key, e.Action)
	if c.allNamespaces && e.Namespace != "" {
		what = e.Namespace + "  " + what
	}
	before, after := e.OldValue, e.NewValue
	if before != nil && after != nil {
		b, a := elideCommonPrefix(*before, *after)
		before, after = &b, &a
	}
	_, err = fmt.Printf("%s@%d  %s%s  %s  %s  %s → %s  %s\n",
		faint, e.Revision, when, plain, e.Actor, what, formatEventValue(before), formatEventValue(after), e.Comment)
	return true, err
}

// matchesAuthor reports whether somebody has made a change whose name has a part. Capitals do not matter.
func (e event) matchesAuthor(part string) bool {
	return strings.Contains(strings.ToLower(e.Actor), strings.ToLower(part))
}

// elideCommonPrefix leaves out how two values begin, if that is so long that their difference would not be shown.
func elideCommonPrefix(before, after string) (string, string) {
	same := 0
	for same < min(len(before), len(after)) && before[same] == after[same] {
		same++
	}
	if same < 30 || isEncrypted(before) || isEncrypted(after) {
		return before, after
	}
	for !utf8.RuneStart(before[same-1]) {
		same--
	}
	return "…" + before[same-1:], "…" + after[same-1:]
}

// formatEventValue is a value as an event shows it, on one line. nil is a key that is not there.
func formatEventValue(v *string) string {
	if v == nil {
		return "–"
	}
	return sanitize(strings.ReplaceAll(truncate(redact(*v), 40), "\n", "⏎"))
}

// stream prints events as they come, from whichever node answers, or gives them to a forwarder.
func (c *logCmd) stream(ctx context.Context, filter auditQuery, f *forwarder) error {
	began := time.Now().Round(0) // with the wall clock, which goes on while the machine sleeps
	back, relative := strings.CutPrefix(c.since, "-")
	span := parseAPIDuration(back)
	last := "" // the ID of the last event
	take := func(_ string, text []byte) error {
		if text == nil {
			return nil
		}
		_, err := c.printEvent(text)
		return err
	}
	if f != nil {
		last, take = f.lastID, f.deliver
	}

	follow := func() error {
		if relative && span >= 0 { // counted from the start
			filter.since = fmt.Sprintf("-%ds", span+int64(time.Since(began)/time.Second))
		}
		events, revision, err := c.openEventStream(ctx, filter, last)
		if err != nil {
			return err
		}
		defer events.Close()
		filter.since = cmp.Or(filter.since, revision) // so that an outage loses no events
		last, err = readStream(events, last, take)
		return err
	}
	reconnect := retryPolicy{
		retryable: isTransient, // includes 429, as when all clients return after a restart
		pause:     time.Second,
		warn:      func(err error) { warnf("%v; trying again", err) },
	}
	for ; ; time.Sleep(time.Second) {
		err := reconnect.do(ctx, follow)
		if f != nil && errors.Is(err, errGone) {
			err = f.skipTrimmed(err)
			last = f.lastID
		}
		if err != nil {
			return err
		}
	}
}

// readStream gives the events of a stream to take until it ends, each with its id. It returns the id of the last one. The stream begins with an id without an
// event. The error is that of take.
func readStream(stream io.Reader, last string, take func(id string, text []byte) error) (string, error) {
	lines := bufio.NewReader(stream)
	id := last
	for {
		line, err := lines.ReadString('\n')
		if err != nil { // a part of a line says nothing
			return last, nil
		}
		line = strings.TrimSuffix(line, "\n")
		var text []byte
		if given, isID := strings.CutPrefix(line, "id: "); isID {
			id = given
		}
		if data, isEvent := strings.CutPrefix(line, "data: "); isEvent {
			text = []byte(data)
		}
		isStart := line == "" && id != last
		if text == nil && !isStart {
			continue
		}
		if err := take(id, text); err != nil {
			return last, err
		}
		last = id
	}
}

// confman log -f -state FILE -- COMMAND hands each change to a command, which passes it on to somebody else. FILE has the place in the audit trail up to
// which that is done, so that no change is lost when this program, the command or a node fails. One may come twice, but none comes out of order.

// A forwarder hands events to a command.
type forwarder struct {
	command []string
	author  string   // part of the name of who has made the changes
	file    *os.File // holds the id of the last event that the command has taken, and a line feed
	lastID  string   // that id; empty at the first start
}

// newForwarder opens the file of a forwarder. While another one has it, it waits.
func newForwarder(name string, command []string, by string) (*forwarder, error) {
	if _, err := exec.LookPath(command[0]); err != nil {
		return nil, reportStartError(command[0], err)
	}
	file, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for said := false; errors.Is(tryLockFile(file), syscall.EWOULDBLOCK); time.Sleep(100 * time.Millisecond) {
		if !said {
			said = true
			warnf("another confman log goes on from %s; waiting for its end", name)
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
	return &forwarder{command, by, file, last}, nil
}

// eventIDPattern matches the id of an event: its revision, and its number in it.
var eventIDPattern = regexp.MustCompile(`^[0-9]{1,20}-[0-9]{1,5}$`)

// parseStateFile reads the id in the file of a forwarder. What stands behind the first line is left of a longer one.
func parseStateFile(text string) (id string, err error) {
	id, _, hasEnd := strings.Cut(text, "\n")
	if text == "" {
		return "", nil
	}
	if !hasEnd || !eventIDPattern.MatchString(id) {
		return "", errors.New("this is no file that confman log has written, such as one with the line 42-0; name another one")
	}
	return id, nil
}

// deliver hands an event to the command, until that ends well. Without a text, id is only where the stream begins.
func (f *forwarder) deliver(id string, text []byte) error {
	if text == nil && f.lastID != "" {
		return nil
	}
	if text != nil {
		var e event
		if err := json.Unmarshal(text, &e); err != nil {
			return err
		}
		if !e.matchesAuthor(f.author) {
			return nil
		}
		forever := retryPolicy{
			pause:      time.Second,
			maxPause:   time.Minute,
			warn:       func(err error) { warnf("change %s: %s: %v; trying again, at last every minute", id, f.command[0], err) },
			warnOnEach: true,
		}
		forever.do(context.Background(), func() error { return f.runOnce(text) })
	}
	f.lastID = id
	if _, err := f.file.WriteAt([]byte(id+"\n"), 0); err != nil {
		return err
	}
	return f.file.Sync()
}

// runOnce starts the command once, with an event on its standard input.
func (f *forwarder) runOnce(text []byte) error {
	cmd := exec.Command(f.command[0], f.command[1:]...)
	cmd.Stdin = strings.NewReader(string(text) + "\n")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	setProcAttr(cmd, false) // or it could still be at work when the next forwarder begins
	return cmd.Run()
}

// skipTrimmed goes on behind what the trail no longer has. It returns the error if that is not what it is about.
func (f *forwarder) skipTrimmed(err error) error {
	gone, ok := errors.AsType[*apiError](err)
	if !ok || gone.trimmedThrough == 0 {
		return fmt.Errorf("%w; if the server was made anew, delete %s to begin now, or at a revision of the new server with -since", err, f.file.Name())
	}
	warnf("the audit trail no longer has the changes from %s up to revision %d, so %s does not get them",
		cmp.Or(f.lastID, "its beginning"), gone.trimmedThrough, f.command[0])
	f.lastID = fmt.Sprintf("%d-65535", gone.trimmedThrough) // the last place of a revision
	return nil
}
