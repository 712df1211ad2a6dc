// This file decides whether an application works with the settings that it was given: it must stay
// up for the -healthy period, and then pass its -probe, if it has one.

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	healthProbeTimeout = 3 * time.Second // for each attempt
	maxProbeFailures   = 3               // in a row, after the -healthy period
)

// A healthProbe is the value of -probe.
type healthProbe struct {
	target string // a URL or a shell command line

	mu      sync.Mutex // protects running, and is held while a command starts
	running []int      // the commands whose exit status has yet to be collected
}

func (o *runOptions) registerProbe(f *flag.FlagSet) {
	f.Func("probe", "count a service as running only once this `check` passes: a URL or a shell command", func(target string) error {
		if o.probe != nil {
			return errors.New("only one check is allowed; combine them in a shell command")
		}
		o.probe = &healthProbe{target: strings.TrimSpace(target)}
		return checkProbeTarget(o.probe.target)
	})
}

// addressPattern matches the start of an address that is not a command, as in "localhost:8080" and
// "tcp://db".
var addressPattern = regexp.MustCompile(`(?i)^(([-.\w]*|\[[:\w]+]):\d|\w{2,}:/|(https?|localhost|[\d.]{7,})/)`)

// checkProbeTarget rejects a value of -probe that could never pass. Under -rolling, every instance
// would count as failing, and so take a bad change immediately.
func checkProbeTarget(target string) error {
	switch {
	case target == "" || target[0] == '-':
		return errors.New("expected a URL or a command; is a shell variable unset?")
	case isProbeURL(target):
		return checkProbeURL(target)
	case addressPattern.MatchString(target):
		return errors.New("a URL must start with http:// or https://")
	}
	return nil
}

// check makes one attempt. env holds the application's variables.
func (p *healthProbe) check(ctx context.Context, env map[string]string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, healthProbeTimeout)
	defer cancel()
	if isProbeURL(p.target) {
		err = probeURL(ctx, p.target)
	} else {
		err = p.runCommand(ctx, env)
	}
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("-probe did not finish within %v", healthProbeTimeout)
	}
	return fmt.Errorf("-probe failed: %w", err)
}

// runCommand runs the command and discards its output, which may quote a secret.
func (p *healthProbe) runCommand(ctx context.Context, env map[string]string) error {
	cmd := shellCommand(p.target)
	cmd.Env = environWith(env)
	p.mu.Lock()
	err := cmd.Start()
	if err == nil {
		p.running = append(p.running, cmd.Process.Pid)
	}
	p.mu.Unlock()
	if err != nil {
		return err
	}

	defer context.AfterFunc(ctx, func() { killGroup(cmd) })()
	err = cmd.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running = slices.DeleteFunc(p.running, func(pid int) bool { return pid == cmd.Process.Pid })
	return err
}

// reapOrphans reaps the zombies other than the child and the probe's commands. p may be nil.
func (p *healthProbe) reapOrphans(child int) {
	if p == nil {
		reapOrphans(child)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	reapOrphans(append([]int{child}, p.running...)...)
}

// judgeHealth follows an application that has just received its settings, until it is healthy or
// ctx ends. It calls verdict with nil once the application is healthy, and before that with an error
// if it fails. Without a probe, it is enough that the period passes.
func judgeHealth(ctx context.Context, period time.Duration, probe func() error, verdict func(error)) {
	end := time.Now().Add(period)
	next := time.Tick(time.Second) // an immediate attempt could still test the old settings
	if probe == nil {
		next, probe = time.After(period), func() error { return nil }
	}
	for failures := 0; ; {
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
		isStarting := time.Now().Before(end)
		switch err := probe(); {
		case isStarting:
		case err == nil:
			verdict(nil)
			return
		default:
			if failures++; failures == maxProbeFailures {
				verdict(err)
			}
		}
	}
}

// healthState is what a supervisor knows about the health of its application.
type healthState struct {
	onProbation  bool       // the current settings have had no verdict yet
	probationEnd time.Time  // when the -healthy period ends
	verdicts     chan error // from judgeHealth
	cancelJudge  func()     // stops judgeHealth and waits for it; nil before the first start
	unhealthy    error      // why the application fails its probe with the current settings

	wasHealthy bool      // before the latest change, so failing the probe calls for a rollback
	probedAt   time.Time // when wasHealthy was set

	passed       layers // the settings that passed last; nil if none have
	passedBefore layers // the different ones that passed before those, or nil
}

// startProbation begins to judge the current settings, which the application has just received.
func (s *supervisor) startProbation() {
	s.stopJudging()
	s.signalled, s.mustRestore, s.fileErr = false, false, nil
	s.onProbation, s.probationEnd, s.unhealthy = true, time.Now().Add(s.probation), nil

	ctx, cancel := context.WithCancel(context.Background())
	var probe func() error
	if s.probe != nil {
		env := s.current.commandEnv()
		probe = func() error { return s.probe.check(ctx, env) }
	}
	verdicts := make(chan error, 2) // judgeHealth gives at most two
	var wg sync.WaitGroup
	wg.Go(func() { judgeHealth(ctx, s.probation, probe, func(err error) { verdicts <- err }) })
	s.verdicts, s.cancelJudge = verdicts, func() { cancel(); wg.Wait() }

	if s.queued { // a rollback has changed what the queued change amounts to
		s.scheduleUpdate()
	}
}

func (h *healthState) stopJudging() {
	if h.cancelJudge != nil {
		h.cancelJudge()
	}
	h.verdicts = nil
}

// receiveVerdict acts on a verdict of judgeHealth.
func (s *supervisor) receiveVerdict(err error) {
	if err != nil && s.wasHealthy && len(s.fallbacks) > 0 {
		s.notices.add("%v after %s; using the previous settings until the next change", err, s.reject(err.Error()))
		if s.inPlace {
			s.restoreInPlace()
		} else {
			s.restart()
		}
		return
	}

	s.releaseRestartLock()
	if err == nil {
		s.passProbation()
		return
	}
	// The change may be part of a repair, and the earlier settings are not known to work.
	s.notices.add("%v; keeping the current settings, and probing until it passes", err)
	if s.rolling {
		s.notices.add("until then, this instance takes every change without waiting for its turn")
	}
	s.onProbation, s.unhealthy, s.fallbacks = false, err, nil
}

// passProbation accepts the current settings as known good, and caches them as the fallback for the
// next start.
func (s *supervisor) passProbation() {
	s.stopJudging()
	if s.unhealthy != nil {
		s.notices.add("-probe now passes")
	}
	s.onProbation, s.unhealthy, s.fallbacks = false, nil, nil
	if s.passed != nil && !s.passed.sameOutput(s.current) {
		s.passedBefore = s.passed
	}
	s.passed = s.current
	if s.isService || s.restarted {
		// An unwritable cache was reported when the settings were fetched.
		s.client.writeCache(s.namespaces, s.current, s.cacheKey()...)
	}
}

// probeBeforeChange sets wasHealthy. It returns false if the change must be postponed, because a
// signal has asked the supervisor to exit, or because the application is not up yet.
func (s *supervisor) probeBeforeChange() bool {
	if time.Since(s.probedAt) < time.Second { // changes are further apart, so it was for this one
		return true
	}
	var err error
	if s.probe != nil {
		ctx, stop := signal.NotifyContext(context.Background(), s.stopSignals()...)
		defer stop()
		err = s.probe.check(ctx, s.current.commandEnv())
		// A new instance that counted as failing would skip the queue.
		isComingUp := err != nil && s.rolling && s.onProbation && s.probedAt.IsZero()
		if isComingUp || ctx.Err() != nil {
			s.postponeUpdate(time.Second)
			return false
		}
	}
	// An application that is still starting after an earlier change has not failed.
	s.wasHealthy, s.probedAt = err == nil || s.onProbation && s.wasHealthy, time.Now()
	if isDue := s.verdicts != nil && !time.Now().Before(s.probationEnd); isDue && err == nil {
		s.passProbation()
	}
	return true
}
