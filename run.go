// How confman run gives a program the settings of namespaces, and what becomes of it when they change. To the program and to whoever has started it, it is
// as if confman were not there. A service is started again with the newest settings, and with those from before if it does not like them. A job runs once.
//
// cli_run_guess.go tells a job from a service where nobody has said which it is. cli_run_child.go starts the command, cli_settings.go has the settings,
// and what each system does in its own way is in cli_run_linux.go and its like.

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unicode"
	"unicode/utf16"

	"github.com/go-json-experiment/json"
)

// runOptions are the flags of confman run.
type runOptions struct {
	once         bool           // it is a job, which changes do not concern
	isService    bool           // it is a service, which gets every change
	reloadSignal syscall.Signal // what the program is sent instead of being started again; 0 for none
	splay        time.Duration  // a random part of it passes before a restart
	killTimeout  time.Duration  // how long the program may take to end
}

// runCmd is "confman run".
type runCmd struct {
	*cli
	options runOptions
	refs    references
	signal  string
}

func (c *runCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.options.once, "once", false, "treat the command as a job: run it once and ignore changes")
	f.StringVar(&c.signal, "signal", "", "on a change, send this `signal`, such as HUP, instead of restarting")
	f.Var((*durationFlag)(&c.options.splay), "splay", "stagger the restarts of replicas by a random delay up to this `duration`")
	c.options.killTimeout = 10 * time.Second
	f.Var((*durationFlag)(&c.options.killTimeout), "kill", "send SIGKILL this `duration` after SIGTERM (default 10s)")
}

// parse stops at the name of the child command, whose flags are its own.
func (c *runCmd) parse(args []string) ([]string, error) {
	if len(args) > 0 && args[0] == "--" {
		return nil, errors.New("missing namespace before --")
	}
	return c.parseFlags(args, 2)
}

func (c *runCmd) check(args []string) (err error) {
	if args[1] != "" && strings.Trim(args[1], typographicDashes) == "" {
		return fmt.Errorf("%s is a typographic dash; type --", args[1])
	}
	if len(args) > 3 && args[2] == "--" && validNamespace(args[1]) {
		if _, err := exec.LookPath(args[1]); err != nil {
			return errors.New("separate namespaces with commas, as in common,web")
		}
	}
	if c.options.splay < 0 || c.options.killTimeout < 0 {
		return errors.New("-splay and -kill must not be negative")
	}
	if c.signal != "" {
		s, ok := signals[strings.TrimPrefix(strings.ToUpper(c.signal), "SIG")]
		if !ok {
			return fmt.Errorf("-signal %s: must be %s", c.signal, cmp.Or(strings.Join(slices.Sorted(maps.Keys(signals)), ", "), "left out, because this system has no signals"))
		}
		c.options.reloadSignal = s
	}
	c.options.isService = c.hasFlag("splay") || c.hasFlag("signal")
	if c.options.once && c.options.isService {
		return errors.New("-once is for a job and cannot be combined with -splay or -signal")
	}
	c.refs, err = parseArgReferences(args[0], time.Now())
	return err
}

func (c *runCmd) run(ctx context.Context, args []string) error {
	return c.runWith(ctx, c.refs, args[1:], c.options)
}

// runWith runs a command with the settings of namespaces, and ends as it does. If the command is a job, this process becomes it.
func (c *apiClient) runWith(ctx context.Context, namespaces references, command []string, options runOptions) error {
	newest, err := c.initialLayers(ctx, namespaces)
	if err != nil {
		return err
	}
	p := &supervisor{runOptions: options, settingsState: settingsState{latest: newest}, client: c, namespaces: namespaces, command: command, id: strconv.FormatUint(rand.Uint64(), 36)}
	if err := p.chooseInitialSettings(); err != nil {
		return err
	}

	isFirst := os.Getpid() == 1 // the first process of a container, which also has to collect orphans
	if p.once && !isFirst {
		err := execCommand(newCommand(command, p.current.env()))
		if !errors.Is(err, errors.ErrUnsupported) {
			return reportStartError(command[0], err)
		}
	}

	changes := make(chan layerChange)
	p.changes = changes
	p.publishReports()
	for i, ns := range namespaces {
		if p.once || ns.isPast() { // the past does not change
			continue
		}
		own := *c // each has its own order of nodes
		stands := func() programReport { return (*p.reports.Load())[i] }
		go own.watchLayer(ctx, ns, newest[i], stands, p.notices.add, func(now layer) {
			noted := make(chan struct{})
			changes <- layerChange{i, now, noted}
			<-noted // so the next request says what this change means to the program
		})
	}

	p.ignored = ignoredSignals()
	p.signals = make(chan os.Signal, 8)
	signal.Notify(p.signals, forwardedSignals...)
	// A message to a pipe that nobody reads must not end confman.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	p.sigchld = becomeSubreaper()
	p.preexisting = map[int]bool{}
	for _, pid := range descendants(0, nil) {
		p.preexisting[pid] = true
	}
	if !p.once && !p.isService {
		p.detector = newJobDetector()
	}
	if p.detector != nil || hasTerminal() {
		p.ticker = time.Tick(time.Second)
	}
	p.systemd = newSystemdProxy()

	runtime.LockOSThread() // the program is killed when the thread ends that has started it, see tie
	err = p.run()
	p.systemd.end()
	if s, ok := errors.AsType[signalError](err); ok {
		return s.reraise(isFirst)
	}
	return err
}

// A supervisor is a command that runs with the settings of namespaces as environment variables.
type supervisor struct {
	runOptions
	settingsState
	client     *apiClient
	namespaces references
	command    []string
	id         string                          // of this run, for the nodes
	reports    atomic.Pointer[[]programReport] // how the program stands with each namespace, see report
	notices    noticeQueue

	phase          phase
	child          *child         // the command while it runs
	restarted      bool           // a change has started it again, and it has never ended with status 0 since: so it is a service
	detector       *jobDetector   // whether it is a job; nil if somebody has said what it is
	deferredChange bool           // what has changed counts from the next start, and nobody has been told
	signalled      bool           // somebody has sent it a signal since it got its settings
	stopSignal     syscall.Signal // somebody has sent this one when it was told to end already, for a restart; or 0
	preexisting    map[int]bool   // processes below this one that the program has not started

	changes <-chan layerChange
	signals chan os.Signal
	ignored []os.Signal      // signals that the program begins to ignore, as under nohup
	sigchld <-chan os.Signal // rings when a child has ended or stopped
	systemd *systemd         // nil if the program is no service of it

	restartLock    *os.File         // locked while the program is restarted and on trial, so that other replicas on this machine are not; or nil
	splayEnd       time.Time        // not before this moment the program gets what has changed
	updateAt       time.Time        // about when it will get it, for people
	updateTimer    <-chan time.Time // when it gets what has changed; nil if nothing has
	probationTimer <-chan time.Time // when it has shown that it can live with its settings
	probationEnd   time.Time        // when that will be, for people
	killTimer      <-chan time.Time // when it is killed, because it was told to end and has not
	interruptTimer <-chan time.Time // when it was not ended by a Ctrl-C
	ticker         <-chan time.Time // when guess looks again, and whether the terminal takes notices
}

// A phase is what is to become of a program.
type phase int

const (
	phaseRunning    phase = iota
	phaseRestarting       // it was told to end, and is started again then
	phaseStopping         // whoever started confman wants it to end
)

// A layerChange says that the settings of a layer are other ones now.
type layerChange struct {
	index int
	layer layer
	done  chan struct{} // closed when the program's programReport has it
}

// probationPeriod is how long a service is watched after it got new settings. If it ends with an error before that, it gets back what it had.
const probationPeriod = 10 * time.Second

// chooseInitialSettings decides with which settings the program starts: the newest. A service that has run with others may get those if it cannot live with them.
func (p *supervisor) chooseInitialSettings() error {
	p.advance()
	p.fallbacks = nil
	err := p.latest.validate()
	variables := p.latest.env()
	if len(variables) == 0 || p.once {
		return err
	}

	had, keptErr := p.client.readCache(p.namespaces, p.cacheKey()...)
	if keptErr == nil {
		p.restarted = true
		if had.validate() == nil && !maps.Equal(had.env(), variables) {
			p.fallbacks = []layers{had}
		}
	}
	if err == nil || p.fallbacks == nil {
		return err
	}
	warnf("%v; the program starts with the settings that it had before", err)
	p.rollBack()
	p.failure = err.Error()
	return nil
}

// cacheKey tell the program from others on this machine: its command with all its namespaces.
func (p *supervisor) cacheKey() []string {
	return append([]string{p.namespaces.String()}, p.command...)
}

// run starts the program, and again after each change, until it ends for another reason.
func (p *supervisor) run() error {
	for {
		if s, ok := p.pendingStopSignal(); ok {
			return s
		}
		err := p.start()
		if err == nil {
			p.supervise()
			p.detector.check() // a job may fail before the first periodic check
			p.systemd.beginRestart()
			err = p.child.exitError()
			p.killDescendants()
			p.notices.flush()
			p.warnDeferredChange()
		}

		// Who tells the whole process group to end, as kill %1 does, has told the program first.
		late, isTold := p.pendingStopSignal()
		if isTold && p.phase == phaseRestarting {
			return late
		}
		isHangup := err == signalError(syscall.SIGHUP) && p.reloadSignal != syscall.SIGHUP // else it should have read its settings again
		byHand := isHangup || err == signalError(syscall.SIGINT) || err == signalError(syscall.SIGTERM)

		switch {
		case p.phase == phaseStopping:
			if p.stopSignal != 0 && err == signalError(syscall.SIGTERM) {
				return signalError(p.stopSignal)
			}
			return err
		case p.phase == phaseRestarting:
			if err := p.latest.validate(); err != nil {
				p.failure = err.Error()
			} else {
				p.advance() // whatever came since
			}
		case err == nil:
			p.client.evictCache(p.namespaces, p.cacheKey()...)
			return nil
		case len(p.fallbacks) > 0 && !p.signalled && !isTold && !byHand && !p.detector.isJob():
			disliked := p.current
			p.rollBack()
			p.failure = err.Error()
			warnf("the program ended with %v less than %v after it got %s; it goes on with the settings that it had before, and the next change is tried again",
				err, probationPeriod, disliked.describeChange(p.current, p.namespaces))
		default:
			return err
		}
	}
}

// pendingStopSignal returns the signal that wants the program to end while it does not run.
func (p *supervisor) pendingStopSignal() (signalError, bool) {
	for {
		select {
		case s := <-p.signals:
			isWishToEnd := s == syscall.SIGTERM || s == syscall.SIGINT || s == syscall.SIGQUIT
			if isWishToEnd && !slices.Contains(p.ignored, s) {
				return signalError(s.(syscall.Signal)), true
			}
		default:
			return 0, false
		}
	}
}

// start starts the command. The error is the status that a shell has for it, and the reason is printed.
func (p *supervisor) start() error {
	p.phase, p.stopSignal, p.killTimer, p.interruptTimer = phaseRunning, 0, nil, nil
	p.startProbation()
	cmd := newCommand(p.command, p.current.env())
	p.systemd.prepare(cmd)

	if len(p.ignored) > 0 {
		signal.Ignore(p.ignored...)
	}
	child, err := startChild(cmd)
	signal.Notify(p.signals, forwardedSignals...)
	if err != nil {
		return reportStartError(p.command[0], err)
	}
	p.child = child
	return nil
}

func (p *supervisor) startProbation() {
	p.signalled = false
	p.probationTimer, p.probationEnd = time.After(probationPeriod), time.Now().Add(probationPeriod)
}

// passProbation says that the program can live with its settings. If it does not like later ones, it gets these back.
func (p *supervisor) passProbation() {
	p.probationTimer = nil
	if p.phase == phaseRestarting {
		return
	}
	p.fallbacks = nil
	if p.restartLock != nil {
		p.restartLock.Close()
		p.restartLock = nil
	}
	if p.isService || p.restarted {
		p.client.writeCache(p.namespaces, p.current, p.cacheKey()...) // an error was told when the nodes' answer was kept
	}
}

// supervise deals with whatever happens until the command has ended.
func (p *supervisor) supervise() {
	for {
		p.publishReports()
		select {
		case c := <-p.changes:
			p.latest[c.index] = c.layer
			p.scheduleUpdate()
			p.publishReports()
			close(c.done)
		case <-p.updateTimer:
			p.update()
		case <-p.probationTimer:
			p.passProbation()
		case s := <-p.signals:
			p.forwardSignal(s.(syscall.Signal))
		case <-p.interruptTimer:
			p.phase, p.interruptTimer = phaseRunning, nil
			p.update()
		case <-p.killTimer:
			p.notices.add("the program has not ended %v after SIGTERM, so it is killed; -kill gives it more time", p.killTimeout)
			p.child.tell(syscall.SIGKILL)
		case <-p.ticker:
			p.detector.check()
			if canPrintNotice() {
				p.notices.flush()
				p.warnDeferredChange()
			}
		case <-p.sigchld:
			reapOrphans(p.child.pid())
			if p.child.sharesGroup {
				suspendWithChild(p.child.pid())
			}
		case <-p.child.exited:
			return
		}
	}
}

// scheduleUpdate sets when the program gets what has changed: when nothing has changed for a second, and a random part of splay is over.
func (p *supervisor) scheduleUpdate() {
	// The program may have them already: another layer hides the change, or one that it did not like was taken back.
	if maps.Equal(p.latest.env(), p.current.env()) {
		p.markCurrent()
		p.updateTimer = nil
		return
	}
	if p.updateTimer == nil {
		p.splayEnd = time.Now().Add(rand.N(p.splay + 1))
	}
	wait := max(time.Until(p.splayEnd), time.Second)
	p.updateTimer, p.updateAt = time.After(wait), time.Now().Add(wait)
}

// update gives the program the newest settings, or says why it does not get them.
func (p *supervisor) update() {
	p.updateTimer = nil
	if p.phase != phaseRunning {
		return
	}
	variables := p.latest.env()
	if maps.Equal(variables, p.attempted.env()) {
		return
	}
	if err := p.latest.validate(); err != nil {
		p.notices.add("%v; the program goes on with the settings that it has", err)
		p.failure = err.Error()
		return
	}
	if maps.Equal(variables, p.current.env()) { // it has gone back to these meanwhile
		p.markCurrent()
		return
	}

	p.detector.check()
	if p.detector.isJob() {
		p.attempted, p.deferredChange = slices.Clone(p.latest), true
		if canPrintNotice() {
			p.warnDeferredChange()
		}
		return
	}
	if p.splay > 0 && !p.tryRestartLock() {
		p.updateTimer, p.updateAt = time.After(time.Second), time.Now().Add(probationPeriod) // the one before it is on trial
		return
	}
	if p.reloadSignal != 0 {
		p.advance()
		p.startProbation()
		p.child.tell(p.reloadSignal)
		return
	}

	if p.detector != nil && !p.restarted {
		p.notices.add("%s has changed, so the program is started again; a job, which must run only once, wants -once", p.latest.describeChange(p.current, p.namespaces))
	}
	p.restarted = true
	p.phase = phaseRestarting
	p.systemd.beginRestart()
	p.killTimer = time.After(p.killTimeout)
	p.child.tell(syscall.SIGTERM)
}

// noticeQueue are lines for whoever has started a program. On a terminal they wait while the program draws there, or somebody types a password.
type noticeQueue struct {
	mu    sync.Mutex
	lines []string
}

func (n *noticeQueue) add(format string, args ...any) {
	n.mu.Lock()
	n.lines = append(n.lines, fmt.Sprintf(format, args...))
	n.mu.Unlock()
	if canPrintNotice() {
		n.flush()
	}
}

func (n *noticeQueue) flush() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, line := range n.lines {
		warnf("%s", line)
	}
	n.lines = nil
}

// warnDeferredChange says what has changed for a job, once for each change.
func (p *supervisor) warnDeferredChange() {
	isTakenBack := maps.Equal(p.latest.env(), p.current.env())
	if p.deferredChange && !isTakenBack {
		warnf("%s has changed, and counts from the next start, because the program %s; with -splay 0s it is started again at each change",
			p.latest.describeChange(p.current, p.namespaces), p.detector.reason)
	}
	p.deferredChange = false
}

// tryRestartLock reports whether the program may be restarted now. The random wait keeps replicas on several machines apart. On one machine they take turns.
func (p *supervisor) tryRestartLock() bool {
	if p.restartLock != nil {
		return true
	}
	name, err := p.client.cachePath(p.namespaces.String())
	if err != nil {
		return true
	}
	f, err := os.OpenFile(name+".turn", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return true // nothing can be kept here, which was said when it was tried
	}
	if tryLockFile(f) == syscall.EWOULDBLOCK {
		f.Close()
		return false
	}
	p.restartLock = f
	return true
}

// forwardSignal sends the program a signal that confman was sent.
func (p *supervisor) forwardSignal(s syscall.Signal) {
	p.signalled = p.signalled || !slices.Contains(terminalSignals, s)
	isKey := s == syscall.SIGINT || s == syscall.SIGQUIT
	if isKey && p.phase == phaseRestarting {
		p.stopSignal = s
	}
	if s == syscall.SIGTERM { // whoever sends it decides how long the program may take
		p.phase, p.interruptTimer, p.killTimer = phaseStopping, nil, nil
		p.systemd.leave()
	}
	if isKey && (p.phase != phaseStopping || p.interruptTimer != nil) {
		p.phase, p.interruptTimer = phaseStopping, time.After(p.killTimeout)
	}
	// A terminal has sent its signals to the program already.
	if isKey && p.child.sharesGroup && inForeground() {
		return
	}
	p.child.tell(s)
}

// killDescendants ends what the program has started and left behind.
func (p *supervisor) killDescendants() {
	program := p.child.pid()
	for _, pid := range descendants(program, p.preexisting) {
		terminate(pid)
	}

	kills := 0
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		reapOrphans(program)
		rest := descendants(program, p.preexisting)
		if len(rest) == 0 || kills > 50 { // after a second of SIGKILLs, what is left cannot be killed
			return
		}
		if time.Since(began) > p.killTimeout {
			kills++
			for _, pid := range rest {
				signalProcess(pid, syscall.SIGKILL)
			}
		}
	}
}

// settingsState are the settings that a program has, those that it had, and those that it could have.
type settingsState struct {
	latest    layers   // what the nodes have
	attempted layers   // the newest that the program was given, also if it did not like it
	current   layers   // what it has
	fallbacks []layers // what it had before, the oldest first, while it is on trial with the current ones
	failure   string   // why it does not have the newest ones; empty if it has them, or was not given them yet
}

// advance makes the newest settings those that the program has.
func (v *settingsState) advance() {
	const most = 10 // a program that gets new settings all the time is always on trial
	v.fallbacks = append(v.fallbacks[max(0, len(v.fallbacks)-most):], v.current)
	v.markCurrent()
}

// markCurrent notes that the program has the newest settings.
func (v *settingsState) markCurrent() {
	v.current, v.attempted, v.failure = slices.Clone(v.latest), slices.Clone(v.latest), ""
}

// rollBack makes the settings before the current ones those that the program has.
func (v *settingsState) rollBack() {
	last := len(v.fallbacks) - 1
	v.current, v.fallbacks = v.fallbacks[last], v.fallbacks[:last]
}

// The command under confman run as a process: how it is started, told something, and how it has ended.

// newCommand returns a command with more environment variables than confman has.
func newCommand(command []string, variables map[string]string) *exec.Cmd {
	file := command[0]
	if path, given := variables["PATH"]; given {
		file = lookPathIn(path, file)
	}
	cmd := exec.Command(file, command[1:]...)
	cmd.Args[0] = command[0]
	if errors.Is(cmd.Err, exec.ErrDot) { // who has the present directory in PATH means it
		cmd.Err = nil
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = os.Environ()
	for name, value := range variables {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

// lookPathIn returns the file of a command in a PATH, or the command itself if it is not there.
func lookPathIn(path, command string) string {
	if strings.ContainsRune(command, os.PathSeparator) {
		return command
	}
	for _, dir := range filepath.SplitList(path) {
		file := filepath.Join(dir, command)
		if _, err := exec.LookPath(file); err == nil {
			return file
		}
	}
	return command
}

// A child is a command while it runs.
type child struct {
	cmd         *exec.Cmd
	exited      chan struct{} // closed at its end
	sharesGroup bool          // it is in confman's process group, so a terminal and a shell send their signals to both
}

// startChild starts a command. On a terminal it stays in this process group, so that all keys, fg, make and scripts mean both. Elsewhere it has a group
// of its own, so that whoever tells this group something tells it only once.
func startChild(cmd *exec.Cmd) (*child, error) {
	c := &child{cmd: cmd, exited: make(chan struct{}), sharesGroup: hasTerminal()}
	setProcAttr(cmd, !c.sharesGroup)
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		cmd.Wait()
		close(c.exited)
	}()
	return c, nil
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// tell sends the command a signal. What it has started hears of it from the command, as without confman.
func (c *child) tell(s syscall.Signal) { signalCommand(c.cmd, s) }

// exitError returns how the command has ended. nil is success.
func (c *child) exitError() error {
	status := c.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return signalError(status.Signal())
	}
	if status.ExitStatus() != 0 {
		return exitStatus(status.ExitStatus())
	}
	return nil
}

// reportStartError says why a command cannot be started. It returns the status with which a shell would end.
func reportStartError(name string, err error) exitStatus {
	reason, status := err.Error(), exitStatus(126)
	switch {
	case errors.Is(err, fs.ErrNotExist) && fileExists(name):
		reason, status = fmt.Sprintf("%s cannot be started, because the program that its first line names, or a library, is not there", name), 127
	case errors.Is(err, exec.ErrNotFound) && strings.Contains(name, " "):
		reason, status = fmt.Sprintf("there is no command %s; a shell reads such a line: sh -c %s", shellQuote(name), shellQuote(name)), 127
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		reason, status = fmt.Sprintf("there is no command %s; look at its spelling and at PATH", name), 127
	case errors.Is(err, fs.ErrPermission):
		reason = fmt.Sprintf("%s cannot be started; chmod +x makes a file a command", name)
	case errors.Is(err, syscall.ENOEXEC):
		reason = fmt.Sprintf("%s is no program; a script begins with a line such as #!/bin/sh", name)
	case errors.Is(err, syscall.E2BIG):
		reason = fmt.Sprintf("%s cannot be started, because its arguments and settings are too long together; have it read some from a file", name)
	}
	warnf("%s", reason)
	return status
}

// exitStatus is an error that ends the process with a status and no word.
type exitStatus int

func (e exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// signalError is the error of a command that a signal has ended.
type signalError syscall.Signal

func (e signalError) Error() string { return fmt.Sprintf("signal %d (%v)", int(e), syscall.Signal(e)) }

// reraise ends this process as the command has ended, so that scripts, make and systemd see what they would see without confman. Process 1 cannot end by
// a signal, and a core dump of confman would be of no use. They get the status that a shell has for it.
func (e signalError) reraise(isFirst bool) error {
	s := syscall.Signal(e)
	if !isFirst && slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL}, s) {
		raise(s)
		time.Sleep(time.Second) // it may take a moment, or this process ignores the signal
	}
	return exitStatus(128 + int(s))
}

// Whether a program is a job, if nobody has said so with -once or -splay. A job may not be started again at a change: it would write its first lines
// twice, miss what it has read already, or be torn from somebody's hands.

// A jobDetector is what has been seen of a program that tells whether a second one could do the same work. What was seen once counts until its end.
type jobDetector struct {
	reason string // as the end of a sentence, what makes the program a job; empty as long as it may be a service

	stdinOffset  int64       // where its input began, if that is a file
	inputArrived func() bool // reports whether something has come on its input, if that is a pipe or a socket
}

// newJobDetector begins to look, before the program starts.
func newJobDetector() *jobDetector {
	g := &jobDetector{stdinOffset: -1}
	if stdoutIsOutputFile() {
		g.reason = "writes into a file"
	}

	in, err := os.Stdin.Stat()
	if err != nil {
		return g
	}
	if in.Mode().IsRegular() {
		g.stdinOffset, _ = os.Stdin.Seek(0, io.SeekCurrent)
	}
	// Supervisors and cron give services a pipe on which nothing ever comes.
	if in.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0 {
		g.inputArrived, err = watchInput()
		if err != nil && g.reason == "" { // running a job twice is worse than not restarting a service
			g.reason = "has a pipe or socket as its input that cannot be watched"
		}
	}
	return g
}

// stdoutIsOutputFile reports whether standard output is a file that would hold the first lines of the program twice, as in confman run web -- pg_dump >dump.
// A log is opened for appending, or is that of standard error, too.
func stdoutIsOutputFile() bool {
	out, err := os.Stdout.Stat()
	if err != nil || !out.Mode().IsRegular() || isAppendMode(os.Stdout) {
		return false
	}
	log, err := os.Stderr.Stat()
	return err != nil || !os.SameFile(out, log)
}

// check looks at the program again.
func (g *jobDetector) check() {
	if g == nil || g.reason != "" {
		return
	}
	if g.stdinOffset >= 0 {
		now, err := os.Stdin.Seek(0, io.SeekCurrent)
		if err == nil && now != g.stdinOffset {
			g.reason = "reads a file"
		}
	}
	if g.inputArrived != nil && g.inputArrived() {
		g.reason = "reads its input"
	}
	if childUsesTerminal() {
		g.reason = "uses the terminal"
	}
}

// isJob reports whether the program must not be started again.
func (g *jobDetector) isJob() bool { return g != nil && g.reason != "" }

// What confman run tells the nodes: how its program stands with the settings of each namespace. Requests that wait for a change say it.

// nameHere is the name of a command on this machine, as people know it: api@srv3.
func nameHere(command string) string {
	host, _ := os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	return singleLine(filepath.Base(command), 60) + "@" + singleLine(cmp.Or(host, "unknown"), 60)
}

// singleLine makes of a text what a node takes: at most n bytes, and no control characters.
func singleLine(text string, n int) string {
	return truncate(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text), n)
}

// publishReports has the next requests say how the program stands now.
func (p *supervisor) publishReports() {
	s := programReport{ID: p.id, Name: nameHere(p.command[0]), Since: time.Now().UTC().Truncate(time.Second)}
	until := func(t time.Time) *time.Time {
		t = t.UTC().Truncate(time.Millisecond)
		return &t
	}
	switch {
	case p.detector.isJob():
		s.State = stateNextStart
	case p.phase == phaseRestarting:
		s.State = stateStarting
	case p.updateTimer != nil:
		s.State, s.Until = stateWaiting, until(p.updateAt)
	case p.failure != "":
		s.State, s.Reason = stateFailed, singleLine(p.failure, 200)
	case p.probationTimer != nil:
		s.State, s.Until = stateStarting, until(p.probationEnd)
	case p.child == nil:
		s.State = stateStarting
	default:
		s.State = stateRunning
	}
	before := p.reports.Load()
	isNewState := before == nil || (*before)[0].State != s.State
	if !isNewState {
		s.Since = (*before)[0].Since
	}

	var all []programReport
	for i := range p.namespaces {
		s.Revision, s.Seen = p.current[i].revision(), p.latest[i].revision()
		all = append(all, s)
	}
	p.reports.Store(&all)
	isNews := s.State == stateFailed || s.State == stateNextStart // nobody has to wait for either
	if isNews && isNewState {
		own := *p.client
		go own.sendReports(context.Background(), p.namespaces, slices.Clone(p.latest), all)
	}
}

// sendReports tells the nodes at once how a program stands. The requests that wait already may do so for a while yet.
func (c *apiClient) sendReports(ctx context.Context, namespaces references, now layers, all []programReport) {
	for i, ref := range namespaces {
		if !ref.isPast() {
			c.pollLayer(ctx, ref, now[i], all[i], time.Millisecond) // if this fails, the next long poll reports it
		}
	}
}

// revision is the one that made the layer. It is 0 if the namespace was removed.
func (l layer) revision() uint64 {
	revision, _ := strconv.ParseUint(strings.Trim(l.ETag, `"`), 10, 64)
	return revision
}

// header is the report in ASCII, as headers want it.
func (s programReport) header() string {
	text, _ := json.Marshal(s, replaceInvalidUTF8) // strings and numbers
	var b strings.Builder
	for _, r := range string(text) {
		if r < 0x80 {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

// pollTimeout is how long a request may wait that says this: until the program stands in another way. It is no longer than probationPeriod, so that a program counts as
// running in time, whenever it has started meanwhile. What is news is told at once, see report.
func (s programReport) pollTimeout() time.Duration {
	if s.Until == nil {
		return longPollWait
	}
	d := time.Until(*s.Until)
	if s.State == stateWaiting {
		d += time.Second // until it has started
	}
	return min(max(d, time.Second), longPollWait)
}
