// "confman sync" keeps Kubernetes Secrets and ConfigMaps equal to the settings of some namespaces.
// It reads, renders, watches and reports as "confman run" does, but never uses the disk cache,
// which could be older than the object. cli_sync_rollout.go writes the objects and restarts their
// workloads.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	syncQuietPeriod = time.Second      // how long the settings must stay the same before sync acts
	syncRolloutPoll = time.Second      // between passes during a rollout
	syncIdlePoll    = 10 * time.Second // between other passes, and the longest backoff
)

// syncCmd is "confman sync".
type syncCmd struct {
	*cli
	accountDir string
	defaults   syncSpec // holds the flags outside the arguments
	specs      []syncSpec
}

// A syncSpec is one argument of sync, which declares one object.
type syncSpec struct {
	object    kubeName
	refs      references
	delivery  delivery
	limits    layerLimits
	healthy   time.Duration
	noRestart bool
}

func (c *syncCmd) register(f *flag.FlagSet) {
	f.StringVar(&c.accountDir, "serviceaccount", "", "read token, ca.crt and namespace from this `directory` instead of the pod's")
	c.defaults.healthy = probationPeriod
	c.defaults.register(f)
}

func (spec *syncSpec) register(f *flag.FlagSet) {
	f.Var((*durationFlag)(&spec.healthy), "healthy", "count a finished rollout as running after this `duration` without a restart (default 10s)")
	f.BoolVar(&spec.noRestart, "no-restart", false, "update the object, but restart no workload")
	spec.limits.register(f)
	spec.delivery.register(f)
}

func (c *syncCmd) check(args []string) error {
	const when = "outside the quotes of an object, as in 'secret/web -no-restart shop'"
	if err := c.rejectFlags(when, "file", "env", "allow", "no-restart"); err != nil {
		return err
	}
	for _, arg := range args {
		spec, err := parseSyncSpec(arg, c.defaults.healthy)
		if err != nil {
			return fmt.Errorf("%q: %w", truncate(arg, 100), err)
		}
		if slices.ContainsFunc(c.specs, func(other syncSpec) bool { return other.object == spec.object }) {
			return fmt.Errorf("%s is declared twice", spec.object)
		}
		c.specs = append(c.specs, spec)
	}
	return nil
}

// The name of an object becomes part of an annotation's name, which limits it to 63 characters.
const maxKubeName = 63

var (
	kubeNamePattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$`)
	kubeKeyPattern  = regexp.MustCompile(`^\.?[-\w][-.\w]{0,251}$`)
)

// parseSyncSpec parses "KIND/NAME [flags] NAMESPACE[,NAMESPACE...]".
func parseSyncSpec(arg string, healthy time.Duration) (spec syncSpec, err error) {
	spec.healthy = healthy
	parser := cli{flags: flag.NewFlagSet("sync", flag.ContinueOnError)}
	parser.flags.SetOutput(io.Discard)
	spec.register(parser.flags)
	words, err := parser.parseFlags(strings.Fields(arg), unlimited)
	if err != nil {
		return spec, err
	}
	if len(words) != 2 {
		return spec, errors.New("expected an object and its namespaces in one argument, as in 'secret/web common,shop'")
	}

	kind, name, _ := strings.Cut(words[0], "/")
	spec.object = kubeName{kind, name}
	switch {
	case kind != kubeSecret && kind != kubeConfigMap:
		return spec, errors.New("the object must be secret/NAME or configmap/NAME")
	case len(name) > maxKubeName || !kubeNamePattern.MatchString(name):
		return spec, fmt.Errorf("the name must be 1 to %d lowercase letters, digits, hyphens or dots, with a letter or digit at each end", maxKubeName)
	case spec.healthy < 0:
		return spec, errors.New("-healthy must not be negative")
	case spec.delivery.files != nil && parser.hasFlag("env"):
		return spec, errors.New("-env has no effect with -file, because the object then holds only files")
	case spec.noRestart && parser.hasFlag("healthy"):
		return spec, errors.New("-healthy has no effect with -no-restart")
	}
	for _, f := range spec.delivery.files {
		if !kubeKeyPattern.MatchString(f.path) {
			return spec, fmt.Errorf("-file: %s is not a valid key of a %s; use letters, digits, hyphens, dots and underscores", f.path, kind)
		}
	}
	spec.delivery.filesOnly = spec.delivery.files != nil
	if spec.refs, err = parseArgReferences(words[1], time.Now()); err != nil {
		return spec, err
	}
	for _, ref := range spec.refs { // the server's refusal would only be retried
		if !validNamespace(ref.ns) {
			return spec, fmt.Errorf("%q is not a valid namespace", truncate(ref.ns, 100))
		}
	}
	return spec, spec.limits.check(spec.refs)
}

// run maintains each object independently, until a signal asks it to exit.
func (c *syncCmd) run(ctx context.Context, _ []string) error {
	kube, err := newKubeClient(cmp.Or(c.accountDir, serviceAccountDir))
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	var objects sync.WaitGroup
	for _, spec := range c.specs {
		client := c.apiClient
		client.delivery, client.limits = spec.delivery, spec.limits
		objects.Go(func() { newSyncer(spec, kube).run(ctx, &client) })
	}
	objects.Wait()
	return nil
}

// A syncer maintains one object. Only its own goroutine uses it.
type syncer struct {
	syncSpec
	settingsState // failures are only for invalid settings, and fallbacks only for reports
	kube          *kubeClient
	warn          func(format string, args ...any)

	pending  bool     // the latest settings have not been considered yet
	wanted   kubeData // the data of the newest valid settings
	data     kubeData // what the object should hold: wanted, unless that was rejected
	rejected string   // why wanted was replaced by earlier data

	rollouts map[string]*workloadRollout // by the workload's UID; each has the data that it may restore
	status   syncStatus                  // the result of the last pass
	backoff  time.Duration               // the pause after the last pass, if that hit a transient error
	logged   string                      // the last problem in the log, while it lasts
}

// A syncStatus is the state of a workload or object, as in a programReport.
type syncStatus struct{ state, reason string }

func newSyncer(spec syncSpec, kube *kubeClient) *syncer {
	return &syncer{
		syncSpec: spec,
		// No revision has passed yet, which reports show as 0.
		settingsState: settingsState{current: make(layers, len(spec.refs))},
		kube:          kube,
		warn:          func(format string, args ...any) { warnf("%s: %s", spec.object, fmt.Sprintf(format, args...)) },
		pending:       true,
		rollouts:      map[string]*workloadRollout{},
	}
}

// run reads the settings, and maintains the object until ctx ends.
func (s *syncer) run(ctx context.Context, client *apiClient) {
	connect := retryPolicy{
		retryable:  func(error) bool { return ctx.Err() == nil },
		pause:      time.Second,
		maxPause:   syncIdlePoll,
		warn:       func(err error) { s.warn("%v; leaving the object as it is, and retrying", err) },
		warnOnEach: true,
	}
	err := connect.do(ctx, func() (err error) {
		s.latest, err = client.layersOf(ctx, s.refs, linearizable)
		return err
	})
	if err != nil {
		return
	}
	s.latest.decrypt()

	watcher := newLayerWatcher(client, s.refs, s.object.String(), s.kube.namespace, s.warn)
	// With the same ID, a new process replaces the reports of the old one, which -wait would
	// otherwise wait for and then count as gone.
	watcher.id = fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%s %s", s.kube.identity, s.object)))
	watcher.start(ctx, s.latest, s.statusReports())
	s.follow(ctx, watcher)
}

// follow is the event loop. It returns when ctx ends.
func (s *syncer) follow(ctx context.Context, watcher *layerWatcher) {
	for next := time.NewTimer(0); ; {
		select {
		case change := <-watcher.changes:
			if s.receive(change.index, change.layer) {
				next.Reset(syncQuietPeriod)
			}
			watcher.publish(s.statusReports())
			close(change.done)
		case <-next.C:
			next.Reset(s.step(ctx))
			watcher.publish(s.statusReports())
		case <-ctx.Done():
			return
		}
	}
}

// receive takes in the new settings of a layer, and reports whether they need a pass.
func (s *syncer) receive(index int, l layer) bool {
	s.latest[index] = l
	data, err := s.render(s.latest)
	s.pending = s.pending || s.failures != nil || err != nil || !maps.Equal(data, s.wanted)
	if !s.pending && s.rejected == "" {
		s.markCurrent()
	}
	return s.pending
}

// accept makes the latest settings the object's, if they are valid.
func (s *syncer) accept() {
	data, err := s.render(s.latest)
	s.pending, s.failures = false, nil
	switch {
	case err != nil:
		s.warn("%v; leaving the object as it is", err)
		for i := range s.latest {
			s.failures = append(s.failures, s.invalidReason(err, i))
		}
	case !maps.Equal(data, s.wanted):
		for _, warning := range s.latest.warnings() {
			s.warn("%s", warning)
		}
		s.advance()
		s.wanted, s.data, s.rejected, s.status = data, data, "", syncStatus{state: stateStarting}
	case s.rejected == "":
		s.markCurrent()
	}
}

// step makes one pass over the object and its workloads, and returns the time until the next.
func (s *syncer) step(ctx context.Context) time.Duration {
	if s.pending || s.failures != nil && s.retryDecryption() {
		s.accept()
	}
	if s.data == nil {
		return syncIdlePoll
	}

	status, rolling, err := s.reconcile(ctx)
	refusal, isResponse := errors.AsType[*kubeError](err)
	switch {
	case ctx.Err() != nil:
		return syncIdlePoll
	case isResponse && refusal.isRefusal():
		s.logOnce(err.Error())
		s.status, s.backoff = syncStatus{stateFailed, refusal.summary() + "; see the log of confman sync"}, 0
		return syncIdlePoll
	case err != nil:
		if !isResponse || !refusal.isConflict() { // controllers write to workloads all the time
			s.logOnce(err.Error() + "; retrying")
		}
		s.backoff = min(max(2*s.backoff, time.Second), syncIdlePoll)
		return s.backoff
	}

	s.logOnce(status.reason)
	s.status, s.backoff = status, 0
	if rolling {
		return syncRolloutPoll
	}
	if status.state != stateFailed {
		s.fallbacks = nil
	}
	return syncIdlePoll
}

// retryDecryption decrypts invalid settings again, because the kubelet updates a mounted private key
// in place. It reports whether they have become valid.
func (s *syncer) retryDecryption() bool {
	s.latest.decrypt()
	_, err := s.render(s.latest)
	return err == nil
}

// logOnce logs a problem, unless it was also the last one. "" means that there is none.
func (s *syncer) logOnce(problem string) {
	if problem != "" && problem != s.logged {
		s.warn("%s", problem)
	}
	s.logged = problem
}

// statusReports returns the object's status, one report per layer.
func (s *syncer) statusReports() []programReport {
	switch {
	case s.pending:
		return s.reports(programReport{State: stateStarting})
	case s.failures != nil || s.rejected != "" || s.status.state == stateFailed:
		return s.reports(programReport{State: stateFailed, Reason: cmp.Or(s.status.reason, s.rejected)})
	}
	return s.reports(programReport{State: s.status.state})
}

// A layerError is a fault in one layer that "confman run" would accept.
type layerError struct {
	index int
	error
}

// render returns the data of the object for some settings, or why it must not be written.
func (spec syncSpec) render(ls layers) (kubeData, error) {
	files := spec.delivery.files
	for i, l := range ls {
		hasSecret := func(f managedFile) bool { return ls[i : i+1].hasSecretFor(f) }
		switch {
		case l.revision() == 0 && !spec.refs[i].isPast():
			return nil, layerError{i, fmt.Errorf("the namespace %s has been deleted", spec.refs[i])}
		case spec.object.kind == kubeConfigMap && (files == nil && hasSecret(managedFile{}) || slices.ContainsFunc(files, hasSecret)):
			return nil, layerError{i, fmt.Errorf("%s has secrets, which a ConfigMap must not hold; use a Secret, or leave them out with -allow", spec.refs[i])}
		}
	}
	contents, err := ls.render()
	if err != nil {
		return nil, err
	}

	data := kubeData{}
	if files == nil {
		data = ls.commandEnv()
	}
	for i, f := range files {
		const suffix = "_BASE64"
		if strings.HasSuffix(f.key, suffix) && !strings.HasSuffix(f.path, suffix) {
			if contents[i], err = base64.StdEncoding.DecodeString(string(contents[i])); err != nil {
				return nil, missingError{fmt.Errorf("-file needs %s in base64", f.key)}
			}
		}
		data[f.path] = string(contents[i])
	}
	if data.isTLS() { // the API server would only warn
		if _, err := tls.X509KeyPair([]byte(data["tls.crt"]), []byte(data["tls.key"])); err != nil {
			return nil, missingError{errors.New("tls.crt and tls.key are not a certificate and its private key; set both in one change")}
		}
	}
	return data, nil
}

// invalidReason explains an error of render, without revealing anything about the layers other than
// the one at index.
func (s *syncer) invalidReason(err error, index int) string {
	e, isLayerError := errors.AsType[layerError](err)
	_, isMissing := errors.AsType[missingError](err)
	switch {
	case isLayerError && e.index != index:
		return "another layer is invalid"
	case isLayerError, isMissing:
		return err.Error()
	}
	return s.latest.invalidReason(index)
}
