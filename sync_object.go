// This file holds one object of "confman sync": it renders the settings as data, checks a change,
// writes it, and reports the result.

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// ownerAnnotation names the service account that may write an object.
const ownerAnnotation = "confman/owner"

// A syncedObject is a Secret or ConfigMap that sync maintains.
type syncedObject struct {
	syncSpec
	settingsState // failures are only for invalid settings, and fallbacks only for reports
	watcher       *layerWatcher
	member        *syncMember // nil without -rolling
	isForced      bool        // its settings are from a write with -now that is still rolling out

	due    time.Time  // when the latest settings will be accepted; zero if they have been
	change dataChange // the newest valid settings
	data   kubeData   // what the object should hold; nil until a change has been admitted
	warned []string   // the warnings about the change, which are not repeated

	stored  kubeObject // as last read or written
	history dataHistory
	status  syncStatus // the result of the last pass
}

// A dataChange is the data of some settings, and what has become of it.
type dataChange struct {
	data     kubeData
	admitted bool   // it removes no key that a pod needs
	refused  string // why it has not been admitted
	rejected string // why earlier data has been restored

	rejectedBy *syncedWorkload // the workload whose pod has failed
	verdict    dataVerdict
}

// A dataVerdict is what the pods have shown about a change since the earlier data was restored.
type dataVerdict int

const (
	verdictNone           dataVerdict = iota
	verdictUnrelated                  // pods fail without the change too, so it stays
	verdictAtFault                    // pods are healthy without the change
	verdictJointlyAtFault             // likewise, but another object was restored too
)

func (v dataVerdict) isAtFault() bool { return v == verdictAtFault || v == verdictJointlyAtFault }

func newSyncedObject(spec syncSpec) *syncedObject {
	return &syncedObject{
		syncSpec: spec,
		// No revision has passed yet, which reports show as 0.
		settingsState: settingsState{current: make(layers, len(spec.refs))},
		due:           time.Now(),
	}
}

func (o *syncedObject) isPending() bool { return !o.due.IsZero() }

// receive records the new settings of a layer.
func (o *syncedObject) receive(index int, l layer) {
	o.setLatest(index, l)
	data, err := o.render(o.latest)
	wasAccepted := !o.isPending() && o.failures == nil
	if wasAccepted && err == nil && maps.Equal(data, o.change.data) {
		o.markCurrent()
	} else {
		o.due = time.Now().Add(syncQuietPeriod)
	}
}

// accept makes the latest settings the object's change, if they are due and valid.
func (o *syncedObject) accept(log *syncLog) {
	wasPending := o.isPending()
	isAccepted := !wasPending && o.failures == nil
	if isAccepted || time.Now().Before(o.due) {
		return
	}

	if !wasPending {
		o.latest.decrypt() // the kubelet updates a mounted private key in place
	}
	data, err := o.render(o.latest)
	o.due = time.Time{}
	o.failures = nil
	switch {
	case err != nil:
		if wasPending {
			log.printf("%s: %v; leaving the object as it is", o.object, err)
		}
		for i := range o.latest {
			o.failures = append(o.failures, o.invalidReason(err, i))
		}
	case !maps.Equal(data, o.change.data), o.isForced && o.change.rejected != "":
		warnings := o.latest.warnings()
		for _, warning := range withoutStrings(warnings, o.warned) {
			log.printf("%s: %s", o.object, warning)
		}
		o.warned = warnings
		o.advance()
		o.change = dataChange{data: data}
		o.status = syncStatus{state: stateStarting}
	default:
		o.markCurrent()
	}
}

// read reads an object, and reports whether that succeeded.
func (p *syncPass) read(ctx context.Context, o *syncedObject) bool {
	stored, err := p.kube.getObject(ctx, o.object)
	if err != nil {
		o.status = p.statusAfter(ctx, err, o.status)
		return false
	}
	o.stored = stored
	o.history.note(stored, o.history.seen) // an edit may have come just after the last read
	if o.data == nil || !p.owns(stored) {  // sync does not manage the data yet, so accept it
		o.history.settle()
	}
	return true
}

func (s *syncer) owns(o kubeObject) bool {
	return !o.exists() || o.metadata.Annotations[ownerAnnotation] == s.kube.account
}

// write makes an object hold its data, and reports whether its workloads can be brought up to date.
// It sets the object's status, which the workloads can then make worse.
func (p *syncPass) write(ctx context.Context, o *syncedObject) bool {
	if o.change.data == nil {
		return false
	}
	if !p.owns(o.stored) {
		o.status = syncStatus{stateFailed, fmt.Sprintf("not owned by sync; declare a new name, or if nothing else manages it, "+
			"run: kubectl -n %s annotate --overwrite %s %s=%s", p.kube.namespace, o.object, ownerAnnotation, p.kube.account)}
		return false
	}

	status := syncStatus{state: stateRunning}
	if o.noRestart {
		status.state = stateNextStart
	}
	// Checking a change needs the lists of workloads and pods. A creation or repair needs no check.
	isBlind := p.listErr != nil && !o.noRestart
	if isBlind {
		status = p.statusAfter(ctx, p.listErr, o.status)
	}
	isCreation := o.data == nil && !o.stored.exists()
	mayAdmit := !isBlind || isCreation
	if !o.change.admitted && mayAdmit {
		o.change.refused = p.refusal(o, o.change.data)
		if o.change.refused != "" {
			status = syncStatus{stateFailed, o.change.refused}
		} else {
			o.data = o.change.data
			o.change.admitted = true
			o.change.rejected = ""
			o.change.rejectedBy = nil
		}
	}

	if o.data != nil && !maps.Equal(o.stored.data, o.data) {
		if o.isPending() { // a repair could undo what a process with newer settings has written
			return false
		}
		if err := p.replace(ctx, o); err != nil {
			o.status = p.statusAfter(ctx, err, o.status)
			return false
		}
		if !maps.Equal(o.stored.data, o.data) {
			o.status = syncStatus{stateFailed, "an admission webhook changes the data; exempt this object from it"}
			return false
		}
	}
	o.status = status
	if o.data == nil {
		return false
	}
	o.history.settle()
	return !isBlind
}

// refusal returns why an object must not change to some data, or "": it would lose a key without
// which a pod cannot start.
func (s *syncer) refusal(o *syncedObject, data kubeData) string {
	check := func(user string, spec podSpec) string {
		for _, key := range spec.missingKeys(o.object, data) {
			if _, exists := o.history.settled.data[key]; exists {
				return fmt.Sprintf("%s needs the key %s; restore it, or remove the reference first", user, o.lastGood().publicName(key))
			}
		}
		return ""
	}
	var reason string
	for _, w := range s.workloads {
		reason = cmp.Or(reason, check(w.String(), w.Spec.Template.Spec))
	}
	for _, p := range s.pods {
		if p.isLeaving() {
			continue
		}
		// A pod that a restart replaces needs only the keys of its workload's template.
		isReplaceable := p.owner != nil && p.owner.replaces(p)
		if !isReplaceable {
			reason = cmp.Or(reason, check("pod/"+p.Metadata.Name, p.Spec))
		}
	}
	return reason
}

// replace gives an object its data.
func (p *syncPass) replace(ctx context.Context, o *syncedObject) (err error) {
	// A workload without a version gets the old one, so that it is restarted even if this process
	// dies first. If that fails, so will the restart, which reports it.
	for _, w := range p.workloads {
		lacksVersion := w.applied[o] != nil && w.Metadata.Annotations[o.versionAnnotation()] == ""
		if p.listErr == nil && lacksVersion {
			p.record(ctx, w, []*syncedObject{o}, w.trial)
		}
	}

	verb := "updated"
	old := o.stored
	result := kubeObject{}
	if old.exists() {
		result, err = p.kube.replaceData(ctx, o.object, old, o.data)
	} else {
		verb = "created"
		result, err = p.kube.createObject(ctx, o.object, kubeFields{ownerAnnotation: p.kube.account}, o.data)
	}
	if err != nil {
		return err
	}
	o.stored = result
	p.acted = time.Now()
	o.history.note(result, result.date)
	p.log.printf("%s: %s (%s)", o.object, verb, truncate(strings.Join(o.publicChanges(old.data), ", "), 200))
	return nil
}

// publicChanges names what differs between old and the object's data, without naming the fields of
// a secret. With -env dotnet, a variable from before this process may be such a field.
func (o *syncedObject) publicChanges(old kubeData) []string {
	changed := changedNames(old, o.data)
	if !o.delivery.dotnet || o.delivery.files != nil {
		return changed
	}
	var known []string
	for _, ls := range append(slices.Clone(o.fallbacks), o.current) {
		known = slices.AppendSeq(known, maps.Keys(ls.commandEnv()))
	}
	unknown := withoutStrings(changed, known)
	names := slices.Concat(slices.Concat(o.fallbacks...), o.current).publicNames(withoutStrings(changed, unknown))
	if len(unknown) > 0 {
		names = append(names, "variables of earlier settings")
	}
	return names
}

// conclude makes the current settings the last good ones, if their rollout has succeeded.
func (o *syncedObject) conclude() {
	haveWorkloadsPassed := o.status.state == stateRunning || o.status.state == stateNextStart
	if haveWorkloadsPassed && o.change.rejected == "" { // after a restore, they pass with earlier data
		o.fallbacks = nil
	}
}

// statusReports returns the object's status, one report per layer.
func (o *syncedObject) statusReports() []programReport {
	status := o.status
	switch {
	case o.isPending():
		status = syncStatus{state: stateStarting}
	case o.failures != nil || o.change.rejected != "":
		status = o.status.worst(syncStatus{stateFailed, o.change.rejected})
	}
	report := programReport{State: status.state, Reason: status.reason}
	if o.status.state == stateRunning { // its workloads run the data that it holds
		report.Health = healthOK
	}
	return o.reports(report)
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
		switch {
		case l.revision() == 0 && !spec.refs[i].isPast():
			return nil, layerError{i, fmt.Errorf("the namespace %s has been deleted", spec.refs[i])}
		case spec.object.kind == kubeConfigMap && spec.takesSecretFrom(ls[i:i+1]):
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
		omitNonASCII(data)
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

// takesSecretFrom reports whether the object would hold a secret of some layers.
func (spec syncSpec) takesSecretFrom(ls layers) bool {
	if spec.delivery.files == nil {
		return ls.hasSecretFor(managedFile{}) // like a file without a key, it holds every setting
	}
	return slices.ContainsFunc(spec.delivery.files, ls.hasSecretFor)
}

// invalidReason explains an error of render, without revealing anything about the layers other than
// the one at index.
func (o *syncedObject) invalidReason(err error, index int) string {
	e, isLayerError := errors.AsType[layerError](err)
	_, isMissing := errors.AsType[missingError](err)
	switch {
	case isLayerError && e.index != index:
		return "another layer is invalid"
	case isLayerError, isMissing:
		return err.Error()
	}
	return o.latest.invalidReason(index)
}
