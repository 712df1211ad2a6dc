// This file runs the -probe of an application, and acts on the verdicts. The rules for those are in
// run_instance.go.

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// healthProbeTimeout limits each attempt.
const healthProbeTimeout = 3 * time.Second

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

// checkProbeTarget rejects a value of -probe that could never pass. No instance would have good
// settings to return to.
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

// A probeResult is a failed attempt, a new verdict, or both.
type probeResult struct {
	verdict instanceHealth // empty if it has not changed
	err     error
}

// judgeHealth follows an application that has just received its settings, until ctx ends. It reports
// each new verdict, and each failed attempt after the period. Without a probe, it is enough that the
// period passes.
func judgeHealth(ctx context.Context, period time.Duration, probe func() error, report func(probeResult)) {
	if probe == nil {
		if sleepContext(ctx, period) {
			report(probeResult{verdict: healthOK})
		}
		return
	}
	var tally probeTally
	end := time.Now().Add(period)
	next := time.Tick(time.Second) // an immediate attempt could still test the old settings
	for {
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
		isStarting := time.Now().Before(end)
		err := probe()
		if verdict, changed := tally.add(err == nil, isStarting); changed || err != nil && !isStarting {
			report(probeResult{verdict, err})
		}
	}
}

// A judge runs judgeHealth for a supervisor.
type judge struct {
	probationEnd time.Time // when the -healthy period ends; zero before the first start
	results      chan probeResult
	cancelJudge  func() // stops judgeHealth and waits for it; nil before the first start
}

// startProbation begins to judge the current settings, which the application has just received.
func (s *supervisor) startProbation() {
	s.stopJudging()
	s.mustRestore, s.fileErr = false, nil
	s.probationEnd = time.Now().Add(s.probation)
	s.setHealth(healthTrying, "")

	ctx, cancel := context.WithCancel(context.Background())
	var probe func() error
	if s.probe != nil {
		env := s.current.commandEnv()
		probe = func() error { return s.probe.check(ctx, env) }
	}
	results := make(chan probeResult)
	var wg sync.WaitGroup
	wg.Go(func() {
		judgeHealth(ctx, s.probation, probe, func(r probeResult) {
			select {
			case results <- r:
			case <-ctx.Done():
			}
		})
	})
	s.results, s.cancelJudge = results, func() { cancel(); wg.Wait() }
}

func (j *judge) stopJudging() {
	if j.cancelJudge != nil {
		j.cancelJudge()
	}
	j.results = nil
}

// receiveResult acts on a report of judgeHealth.
func (s *supervisor) receiveResult(r probeResult) {
	if r.verdict == healthOK {
		s.passProbation()
		return
	}
	s.miss()
	switch {
	case r.verdict == "":
		return
	case s.mayReturn():
		s.notices.add("%v after %s; using the previous settings until the next change", r.err, s.reject(r.err.Error()))
	case !s.tryLatest(r.err):
		s.notices.add("%v; keeping the current settings, and probing until it passes", r.err)
		s.releaseRestartLock()
		s.keepFailing(r.err.Error())
		return
	}
	if s.inPlace {
		s.restoreInPlace()
	} else {
		s.restart(phaseRestarting)
	}
}

// passProbation records that the application works. With -rolling, the probes continue.
func (s *supervisor) passProbation() {
	s.releaseRestartLock()
	if s.unhealthy != "" {
		s.notices.add("-probe now passes")
	}
	tryAgain := s.pass()
	if !s.status.OnTrial {
		s.cacheGoodSettings()
	}
	if s.rolling {
		return
	}
	s.stopJudging()
	if tryAgain {
		s.attempted = s.current
		s.scheduleUpdate()
	}
}

// cacheGoodSettings caches the current settings as the fallback for the next start.
func (s *supervisor) cacheGoodSettings() {
	if !s.once && !s.detector.isUnproven() {
		// An unwritable cache was reported when the settings were fetched.
		s.client.writeCache(s.namespaces, s.current, s.cacheKey()...)
	}
}
