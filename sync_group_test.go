// Tests of "confman sync -rolling" in the simulated cluster, with the leader's real decisions. The store
// and the network are models.

package main

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"
)

// A groupWorld is a syncWorld with an object that has two layers, and checks in with a leader.
type groupWorld struct {
	*syncWorld
	all []*groupWorld // one for each object of the syncWorld, including this one

	leader rolloutGroup
	since  time.Time // of the leader
	roles  []role

	versions  map[uint64]map[string]string // of a layer, by its revision
	stored    revisions
	rollbacks int

	reader *grantReader // of the current process; nil while there is none
}

const commonLayer, shopLayer = 0, 1

// The arguments of sync.
const (
	oneObject  = "secret/web common,shop"
	twoObjects = oneObject + ";configmap/web base,other"
)

// groupTest runs test once some workloads have passed A=1 in shop and C=1 in common.
func groupTest(t *testing.T, paths []string, test func(w *groupWorld)) {
	groupsTest(t, oneObject, paths, test)
}

// pairTest is groupTest for a Deployment with a second object, which has M=1 and layers of its own.
func pairTest(t *testing.T, test func(w, other *groupWorld)) {
	groupsTest(t, twoObjects, []string{webPath}, func(w *groupWorld) { test(w, w.all[1]) })
}

func groupsTest(t *testing.T, args string, paths []string, test func(first *groupWorld)) {
	syncTest(t, args, func(inner *syncWorld) {
		all := make([]*groupWorld, len(inner.sync.objects))
		for i := range all {
			w := &groupWorld{syncWorld: inner, all: all, roles: []role{roleApp, roleApp}, versions: map[uint64]map[string]string{}, stored: revisions{0, 0}}
			w.leader = newRolloutGroup(groupRecord{}, time.Now())
			w.write(commonLayer, "C", "1")
			w.write(shopLayer, []string{"A", "M"}[i], "1")
			all[i] = w
		}
		for _, path := range paths {
			inner.addWorkload(path)
			inner.put(path, "spec: {replicas: 4}")
		}
		all[0].startProcess()
		for _, w := range all {
			w.waitFor(rolloutComplete)
		}
		test(all[0])
	})
}

// write changes one key, and returns the revision.
func (w *groupWorld) write(layer int, key, value string) uint64 {
	values := map[string]string{}
	maps.Copy(values, w.versions[w.stored[layer]])
	values[key] = value
	return w.replaceLayer(layer, values)
}

func (w *groupWorld) replaceLayer(layer int, values map[string]string) uint64 {
	w.revision++
	w.versions[uint64(w.revision)] = values
	w.stored = w.stored.with(layer, uint64(w.revision))
	w.sync.log.printf("(revision %d is %v)", w.revision, values)
	return uint64(w.revision)
}

// writeNow writes to shop with -now, and returns what -wait concludes.
func (w *groupWorld) writeNow(key, value string) *deliveryVerdict {
	w.t.Helper()
	revision := w.override(key, value)
	w.await("a delivery", func() bool {
		d := w.leader.delivery(shopLayer, revision)
		return d != nil && d.Outcome != changePending
	})
	return w.leader.delivery(shopLayer, revision)
}

func (w *groupWorld) override(key, value string) (revision uint64) {
	if w.versions[w.stored[shopLayer]][key] != value {
		w.write(shopLayer, key, value)
	}
	w.revision++
	w.leader.override(reachNow, shopLayer, uint64(w.revision), w.facts(), time.Now())
	return w.stored[shopLayer]
}

func (w *groupWorld) dataOf(label revisions) kubeData {
	data := kubeData{}
	for _, revision := range label {
		maps.Copy(data, w.versions[revision])
	}
	return data
}

func (w *groupWorld) layersOf(label revisions) labelledLayers {
	ls := labelledLayers{label: label}
	for i, revision := range label {
		l := layer{Entries: map[string]typedValue{}, ETag: fmt.Sprintf(`"%d"`, revision)}
		for key, value := range w.versions[revision] {
			l.Entries[key] = typedValue{value, "string"}
		}
		ls.layers = append(ls.layers, (&apiClient{}).prepareLayer(w.refs[i], l).decrypt())
	}
	return ls
}

func (w *groupWorld) facts() storeFacts {
	g := &w.leader
	facts := storeFacts{revision: uint64(w.revision), latest: w.stored}
	rewrites := func(label revisions) bool {
		return containsAny(changedNames(w.dataOf(g.Good), w.dataOf(label)), changedNames(w.dataOf(label), w.dataOf(w.stored)))
	}
	if g.isOpen() && g.Good != nil && !w.stored.is(g.Target) {
		facts.undoes = maps.Equal(w.dataOf(g.Good), w.dataOf(w.stored))
		facts.corrects = rewrites(g.Target)
		facts.amends = g.FirstFailed != nil && rewrites(g.FirstFailed)
	}
	return facts
}

// startProcess starts sync. An earlier process is gone without a word, as after kill -9.
func (w *groupWorld) startProcess() {
	time.Sleep(time.Millisecond) // see isReplacement
	w.restart()
	for i, o := range w.sync.objects {
		w.all[i].join(o)
	}
}

func (w *groupWorld) join(o *syncedObject) {
	o.latest = w.layersOf(w.stored).layers
	o.watcher = newLayerWatcher(&apiClient{}, o.refs, o.object.String(), "shop", nil)
	w.reader = newGrantReader(o, "shop")
	record := w.send().Record
	if record.Good != nil && o.startWithGood(w.layersOf(record.Good), record) {
		w.reader.override = record.Override
	}
	w.sync.publish(o, false)
}

func (w *groupWorld) changeLeader() {
	w.leader = newRolloutGroup(w.leader.groupRecord, time.Now())
	w.since = time.Now()
}

func (w *groupWorld) send() checkInResponse {
	link := w.reader.link
	link.next.instanceStatus = link.status
	link.next.Seq++
	link.next.Uptime = time.Since(link.started).Milliseconds()
	return w.leader.checkIn(link.next, w.roles, uint64(w.revision), time.Now())
}

// checkIn plays one check-in and the response.
func (w *groupWorld) checkIn() {
	link := w.reader.link
	response := w.send()
	if response.Rebuilding {
		return
	}
	grant := objectGrant{object: w.reader.object, latest: w.stored}
	grant.leaderResponse = leaderResponse{checkInResponse: response, turnAt: link.next.TurnAt}
	switch record := response.Record; {
	case record.Override != 0 && record.Override != w.reader.override:
		w.reader.override = record.Override
		grant.isOverride = true
		grant.settings = w.layersOf(record.Good)
	case response.Turn:
		grant.settings = w.layersOf(record.Target)
	}
	w.sync.take(grant)
}

// step lets a second go by.
func (w *groupWorld) step() {
	w.tick()
	isDue := slices.ContainsFunc(w.sync.objects, (*syncedObject).isPending) || !time.Now().Before(w.nextPass)
	if w.reader != nil && isDue {
		w.pass()
		for _, o := range w.sync.objects {
			w.sync.publish(o, false)
		}
	}
	for _, each := range w.all {
		if w.reader != nil {
			each.checkIn()
		}
		each.decide()
	}
}

// decide plays the leader's timer.
func (w *groupWorld) decide() {
	g := &w.leader
	g.decide(w.facts(), w.since, time.Now())
	g.stored = new(g.transition())
	if g.IsDown {
		w.t.Fatal("the object is down")
	}
	if g.needsRollback() {
		w.rollbacks++
		for layer, revision := range g.Good {
			if !maps.Equal(w.versions[revision], w.versions[w.stored[layer]]) {
				w.replaceLayer(layer, w.versions[revision])
			}
		}
		g.endRollback(g.Failure.Rejected, w.stored, "", true)
	}
}

func (w *groupWorld) spend(d time.Duration) {
	for range d / time.Second {
		w.step()
	}
}

func (w *groupWorld) await(what string, holds func() bool) {
	w.t.Helper()
	for deadline := time.Now().Add(15 * time.Minute); !holds(); w.step() {
		if time.Now().After(deadline) {
			w.t.Fatalf("never got %s; the rollout is %s (%s), the object has %+v, and the pods have %q",
				what, w.leader.status.state, w.leader.status.reason, w.member.status, w.values(""))
		}
	}
}

func (w *groupWorld) waitFor(state rolloutState) {
	w.t.Helper()
	w.await(string(state), func() bool { return w.leader.status.state == state && w.leader.Target.is(w.stored) })
}

// wantEverywhere checks that the first object and every container of a workload have some data. The
// containers must also have the stored settings of any other object.
func (w *groupWorld) wantEverywhere(want kubeData) {
	w.t.Helper()
	w.wantData(want)
	want = maps.Clone(want)
	for _, other := range w.all[1:] {
		maps.Copy(want, other.dataOf(other.stored))
	}
	for _, p := range w.pods {
		if p.deleted.IsZero() && p.container.starts > 0 && !maps.Equal(p.container.env, want) {
			w.t.Fatalf("%s has %q, want %q", p.name, p.container.env, want)
		}
	}
}

// beginOutage makes every pod unready, unless it has started with SWITCH=on.
func (w *groupWorld) beginOutage() {
	w.t.Helper()
	w.isSick = true
	w.await("an outage", w.leader.isInOutage)
}

// TestSyncRollingRollsBack checks that a rejected value does not take later changes with it, whenever sync
// or the leader fails.
func TestSyncRollingRollsBack(t *testing.T) {
	t.Parallel()
	faults := map[string]func(*groupWorld){"sync": (*groupWorld).startProcess, "leader": (*groupWorld).changeLeader}
	for _, path := range []string{webPath, dbPath} {
		for _, value := range []string{"crash", "hang"} {
			wantEvictions := 0
			if path == dbPath && value == "hang" { // its controller never replaces that pod
				wantEvictions = 1
			}
			for name, fault := range faults {
				t.Run(strings.Join([]string{path, value, name}, " "), func(t *testing.T) {
					for delay := time.Duration(0); delay < 40*time.Second; delay += time.Duration(30/slowRounds(15, 30)) * time.Second {
						groupTest(t, []string{path}, func(w *groupWorld) {
							w.write(shopLayer, "A", value)
							w.spend(delay)
							fault(w)
							w.await("a rollback", func() bool { return w.rollbacks > 0 })
							w.write(shopLayer, "FLAG", "on")
							w.waitFor(rolloutComplete)
							w.wantEverywhere(kubeData{"A": "1", "C": "1", "FLAG": "on"})
							if w.rollbacks != 1 || w.evictions != wantEvictions {
								t.Errorf("got %d rollbacks and %d evictions after a fault at %v", w.rollbacks, w.evictions, delay)
							}
						})
					}
				})
			}
		}
	}
}

// TestSyncRollingChangeDuringRecovery checks that both objects of a workload have their bad changes rolled
// back, if the second one comes while a new process is returning the first to its last good settings.
func TestSyncRollingChangeDuringRecovery(t *testing.T) {
	t.Parallel()
	for delay := 4 * time.Second; delay < 30*time.Second; delay += 5 * time.Second {
		for _, warmUp := range []time.Duration{0, 2 * probationPeriod} {
			pairTest(t, func(w, other *groupWorld) {
				w.spend(time.Minute)
				w.warmUp = warmUp
				other.write(shopLayer, "M", "crash")
				w.spend(delay)
				w.startProcess()
				w.write(shopLayer, "A", "crash")
				w.await("two rollbacks", func() bool { return w.rollbacks > 0 && other.rollbacks > 0 })
			})
		}
	}
}

// TestSyncRollingCatchUp checks that an object which catches up with its last good settings is not
// rejected for another's change. It lags if the leader passes a change just after a new process has
// joined.
func TestSyncRollingCatchUp(t *testing.T) {
	t.Parallel()
	for seconds := range 4 {
		groupsTest(t, twoObjects, []string{webPath, dbPath}, func(w *groupWorld) {
			other := w.all[1]
			earlier := other.stored
			other.write(shopLayer, "M", "2")
			other.waitFor(rolloutComplete)
			w.write(shopLayer, "A", "crash")
			w.spend(time.Duration(seconds) * time.Second)
			other.leader.Good = earlier
			w.startProcess()
			other.leader.Good = other.stored

			w.await("a rollback", func() bool { return w.rollbacks > 0 })
			other.waitFor(rolloutComplete)
			w.spend(time.Minute)
			w.wantEverywhere(kubeData{"A": "1", "C": "1"})
		})
	}
}

// TestSyncRollingFailedCatchUp checks that an object gives up last good settings that no longer work.
func TestSyncRollingFailedCatchUp(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.spend(time.Minute)
		w.write(shopLayer, "A", "crash")
		w.leader.Good = w.stored
		w.waitFor(rolloutFailed)
		w.wantEverywhere(kubeData{"A": "1", "C": "1"})
	})
}

// TestSyncRollingRefusal checks that a change which is never written is rolled back too.
func TestSyncRollingRefusal(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.put(webPath, `spec: {template: {spec: {containers: [{name: app, image: app, env: [{name: A, valueFrom: {secretKeyRef: {name: web, key: A}}}]}]}}}`)
		w.spend(time.Minute)
		defer w.keepsPods(webPath)()
		for i, values := range []map[string]string{{"B": "1"}, {"A": "1", "db/host": "1", "db.host": "2"}} {
			w.replaceLayer(shopLayer, values)
			w.await("a rollback", func() bool { return w.rollbacks > i })
			w.waitFor(rolloutComplete)
		}
	})
}

// TestSyncRollingOverride checks a kill switch in an outage, while another layer has a rejected change.
func TestSyncRollingOverride(t *testing.T) {
	t.Parallel()
	for name, isSyncDown := range map[string]bool{"running": false, "restarted": true} {
		t.Run(name, func(t *testing.T) {
			groupTest(t, []string{webPath, dbPath}, func(w *groupWorld) {
				w.roles[commonLayer] = roleReader
				w.write(commonLayer, "C", "crash")
				w.waitFor(rolloutFailed)
				w.beginOutage()
				w.checked = func() {
					if w.api.data(w.object)["C"] != "1" {
						t.Fatal("the rejected value has come back")
					}
				}
				if isSyncDown {
					w.reader = nil
					w.spend(time.Minute)
					w.override("SWITCH", "on")
					w.startProcess()
					w.spend(2 * time.Minute)
				} else if d := w.writeNow("SWITCH", "on"); d.Outcome != changePassed {
					t.Errorf("got %+v", d)
				}
				w.wantEverywhere(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
				w.spend(5 * time.Minute)
				w.waitFor(rolloutFailed)
				if w.isForced || w.leader.isInOutage() {
					t.Error("the override or the outage has not ended")
				}
			})
		})
	}
}

// TestSyncRollingRepeatedOverride checks that -now delivers a value that an ordinary rollout has stored in
// the object, although the pods stay unready.
func TestSyncRollingRepeatedOverride(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.beginOutage()
		w.write(shopLayer, "A", "2")
		w.waitFor(rolloutPaused)
		if d := w.writeNow("A", "2"); d.Outcome != changePassed || d.Failing != 1 {
			t.Errorf("got %+v, want a delivery to a failing object", d)
		}
		w.wantEverywhere(kubeData{"A": "2", "C": "1"})
		w.spend(5 * time.Minute)
		w.wantEverywhere(kubeData{"A": "2", "C": "1"})
	})
}

// TestSyncRollingAfterOverride checks that a failure returns to a kill switch whose own rollout has not ended.
func TestSyncRollingAfterOverride(t *testing.T) {
	t.Parallel()
	for _, isOverride := range []bool{false, true} {
		groupTest(t, []string{webPath}, func(w *groupWorld) {
			if !isOverride { // then that rollout has begun without a healthy pod
				w.beginOutage()
			}
			w.writeNow("SWITCH", "on")
			if isOverride {
				w.override("B", "crash")
			} else {
				w.write(shopLayer, "B", "crash")
			}
			w.await("a restore", func() bool { return w.change.rejected != "" })
			w.wantData(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
		})
	}
}

// TestSyncRollingOverrideOfHealthyPods checks which pods -now deletes, and what it does with bad values.
func TestSyncRollingOverrideOfHealthyPods(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		if d := w.writeNow("A", "2"); d.Outcome != changePassed || w.evictions > 0 {
			t.Errorf("got %+v after %d evictions, want a StatefulSet to replace its pods itself", d, w.evictions)
		}
		w.wantEverywhere(kubeData{"A": "2", "C": "1"})
	})
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		if d := w.writeNow("A", "crash"); d.Outcome != changeFailed {
			t.Errorf("got %+v for a crash", d)
		}
		w.wantData(kubeData{"A": "1", "C": "1"})
		w.waitFor(rolloutFailed)

		w.writeNow("A", "hang")
		w.spend(5 * time.Minute)
		w.wantEverywhere(kubeData{"A": "hang", "C": "1"})
	})
}

// TestSyncRollingOverrideAfterKill checks that the silence of a killed process is not attributed to
// -now.
func TestSyncRollingOverrideAfterKill(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.override("A", "2")
		w.spend(3 * time.Second)
		w.startProcess()
		if d := w.writeNow("A", "2"); d.Outcome != changePassed {
			t.Errorf("got %+v", d)
		}
	})
}

// readyPods counts those of the Deployment.
func (w *groupWorld) readyPods() int {
	return len(slices.DeleteFunc(w.podsOf(webPath), func(p *fakePod) bool { return !p.container.ready }))
}

// spendUp is spend for a Deployment that may have no ready pod only for as long as a restart takes.
func (w *groupWorld) spendUp(d time.Duration) {
	w.t.Helper()
	const restartSeconds = 5
	seconds := 0
	for range d / time.Second {
		w.step()
		if w.readyPods() == 0 {
			seconds++
		}
	}
	if seconds > restartSeconds {
		w.t.Errorf("no pod was ready for %d s", seconds)
	}
}

// TestSyncRollingAfterCrashingOverride checks that an override which the pods have refused takes no
// workload down later, although it stays stored.
func TestSyncRollingAfterCrashingOverride(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]func(w *groupWorld){
		"new process":   (*groupWorld).startProcess,
		"next override": func(w *groupWorld) { w.override("SWITCH", "on") },
		"write while sync is down": func(w *groupWorld) {
			w.reader = nil
			w.write(commonLayer, "D", "2")
			w.spend(5 * time.Second)
			w.startProcess()
		},
	} {
		t.Run(name, func(t *testing.T) {
			groupTest(t, []string{webPath}, func(w *groupWorld) {
				w.writeNow("A", "crash")
				w.spend(5 * time.Minute)
				next(w)
				w.spendUp(10 * time.Minute)
				w.wantEverywhere(kubeData{"A": "1", "C": "1"})
			})
		})
	}
}

// TestSyncRollingOverrideBesideBrokenWorkload checks that the crashes of another workload do not affect
// what a healthy one returns to: the kill switch, and not the crashing override after it.
func TestSyncRollingOverrideBesideBrokenWorkload(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath, workerPath}, func(w *groupWorld) {
		w.setImage(workerPath, "broken")
		w.put(webPath, "spec: {strategy: {type: Recreate}}") // its pods then crash later
		w.spend(5 * time.Minute)
		w.override("SWITCH", "on")
		w.spend(5 * time.Minute)
		w.override("A", "crash")
		w.await("a restore", func() bool { return w.change.rejected != "" })
		w.wantData(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
	})
}

// TestSyncRollingRepairBesideOverride checks that an override holds up no ordinary repair: neither one
// that follows it, nor one that has just ended an outage.
func TestSyncRollingRepairBesideOverride(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.put(webPath, "spec: {progressDeadlineSeconds: 600}")
		w.override("A", "hang")
		w.spend(20 * time.Second)
		w.write(shopLayer, "A", "1")
		w.spend(time.Minute)
		w.wantEverywhere(kubeData{"A": "1", "C": "1"})
	})
	pairTest(t, func(w, other *groupWorld) {
		w.beginOutage()
		other.write(shopLayer, "SWITCH", "on")
		w.await("ready pods", func() bool { return w.readyPods() == 4 })
		w.spend(2 * time.Second)
		w.override("A", "2")
		w.spendUp(5 * time.Minute)
		w.wantEverywhere(kubeData{"A": "2", "C": "1"})
	})
}

// TestSyncRollingOverrideDuringTrial checks that a change to another layer does not travel with an
// override, and is rolled back afterwards, even if pods need longer than -healthy to become ready.
func TestSyncRollingOverrideDuringTrial(t *testing.T) {
	t.Parallel()
	for _, warmUp := range []time.Duration{0, 3 * probationPeriod} {
		groupTest(t, []string{webPath}, func(w *groupWorld) {
			w.spend(time.Minute)
			w.warmUp = warmUp
			w.write(commonLayer, "C", "crash")
			w.spend(8 * time.Second)
			if d := w.writeNow("SWITCH", "on"); d.Outcome != changePassed {
				t.Errorf("got %+v", d)
			}
			w.await("ready pods", func() bool { return w.readyPods() > 0 })
			w.spendUp(5 * time.Minute)
			w.wantEverywhere(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
			if w.rollbacks != 1 {
				t.Errorf("got %d rollbacks with a warm-up of %v", w.rollbacks, warmUp)
			}
		})
	}
}

// TestSyncRollingWriteAfterOverride checks that a bad write is rolled back if it comes while the pods are
// starting for an override.
func TestSyncRollingWriteAfterOverride(t *testing.T) {
	t.Parallel()
	for i := range 2 {
		pairTest(t, func(w, _ *groupWorld) {
			w.beginOutage()
			w.warmUp = 3 * probationPeriod
			w.writeNow("SWITCH", "on")
			w.all[i].write(commonLayer, "B", "crash")
			w.await("a rollback", func() bool { return w.all[i].rollbacks > 0 })
			w.spend(5 * time.Minute)
			w.wantEverywhere(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
		})
	}
}

// TestSyncRollingOverrideBesideChange checks that an override delivers no unfinished change of another
// object of the workload, with and without an outage.
func TestSyncRollingOverrideBesideChange(t *testing.T) {
	t.Parallel()
	wantEnd := func(w, other *groupWorld) {
		w.t.Helper()
		w.wantEverywhere(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
		if w.readyPods() != 4 || other.rollbacks != 1 {
			w.t.Errorf("got %d ready pods and %d rollbacks", w.readyPods(), other.rollbacks)
		}
	}
	for _, value := range []string{"crash", "hang"} {
		for seconds := range 6 {
			pairTest(t, func(w, other *groupWorld) {
				other.write(shopLayer, "M", value)
				w.spend(time.Duration(seconds) * time.Second)
				w.override("SWITCH", "on")
				w.spendUp(5 * time.Minute)
				wantEnd(w, other)
			})
		}
		pairTest(t, func(w, other *groupWorld) {
			w.beginOutage()
			other.write(shopLayer, "M", value)
			w.spend(5 * time.Minute)
			w.override("SWITCH", "on")
			w.spend(5 * time.Minute)
			wantEnd(w, other)
		})
	}
}

// TestSyncRollingOverrideBesidePassedChange checks that an override leaves a change that another object has
// passed, if it overtakes the leader's response to that.
func TestSyncRollingOverrideBesidePassedChange(t *testing.T) {
	t.Parallel()
	for _, isSick := range []bool{false, true} {
		pairTest(t, func(w, other *groupWorld) {
			other.write(shopLayer, "M", "2")
			other.waitFor(rolloutComplete)
			if isSick {
				w.isSick = true
				w.tick()
				w.nextPass = time.Now()
			}
			w.override("SWITCH", "on")
			for range 60 {
				w.step()
				if data := w.api.data(other.reader.object.object); data["M"] != "2" {
					t.Fatalf("the other object has returned to %q", data)
				}
			}
			w.wantEverywhere(kubeData{"A": "1", "C": "1", "SWITCH": "on"})
		})
	}
}

// TestSyncRollingCrashingOverrideBesideChange checks that a good change to another object is not
// rejected.
func TestSyncRollingCrashingOverrideBesideChange(t *testing.T) {
	t.Parallel()
	pairTest(t, func(w, other *groupWorld) {
		other.write(shopLayer, "M", "2")
		w.spend(6 * time.Second)
		w.override("A", "crash")
		w.spend(10 * time.Minute)
		w.wantData(kubeData{"A": "1", "C": "1"})
		other.waitFor(rolloutComplete)
		if other.rollbacks > 0 {
			t.Error("the good change was rolled back")
		}
	})
}

// TestSyncRollingDeliveredOverride checks that a new process does not wait for an override that has been
// delivered, while a pod is pending.
func TestSyncRollingDeliveredOverride(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.writeNow("SWITCH", "on")
		w.spend(5 * time.Minute)
		w.put(webPath, "spec: {progressDeadlineSeconds: 600, replicas: 5}")
		w.capacity = 4
		w.spend(5 * time.Minute)
		w.startProcess()
		w.write(shopLayer, "A", "2")
		w.spend(time.Minute)
		w.wantData(kubeData{"A": "2", "C": "1", "SWITCH": "on"})
	})
}

// TestSyncRollingOverrideBesideFirstTrial checks an override while another object of the workload is on
// trial, and has no last good settings to return to.
func TestSyncRollingOverrideBesideFirstTrial(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop;configmap/web other", func(w *syncWorld) {
		w.deploy(webPath)
		other := w.sync.objects[1]
		w.member = &syncMember{}
		other.member = &syncMember{status: instanceStatus{OnTrial: true}}
		w.setOf(other, "M=crash")
		w.run(5 * time.Second)
		w.force(1)
		w.set("A=2")
		w.until("a restore", func() bool { return other.change.rejected != "" })
		if w.change.rejected != "" || !slices.ContainsFunc(w.pods, func(p *fakePod) bool { return p.container.ready }) {
			t.Errorf("the override was undone (%s), or no pod is ready", w.change.rejected)
		}
	})
}

// TestSyncRollingStuckOverride checks that an override which cannot finish fails, and blocks no repair.
func TestSyncRollingStuckOverride(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		if d := w.writeNow("A", "hang"); d.Outcome != changeFailed {
			t.Errorf("got %+v", d)
		}
		w.write(shopLayer, "A", "1")
		w.await("the repair", func() bool { return w.api.data(w.object)["A"] == "1" })
	})
	groupTest(t, []string{webPath, workerPath}, func(w *groupWorld) {
		w.put(workerPath, "spec: {paused: true}")
		w.writeNow("A", "2")
		if !w.member.status.Unprobed {
			t.Error("-wait would not warn about the paused workload")
		}
	})
}

// TestSyncRollingUndelivered checks that -wait fails if pods cannot be deleted, or crash either way.
func TestSyncRollingUndelivered(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.beginOutage()
		w.api.faults["DELETE pods/*"] = http.StatusForbidden
		if d := w.writeNow("A", "2"); d.Outcome != changeFailed || !strings.Contains(d.Reason, "delete") {
			t.Errorf("got %+v without the permission", d)
		}
		clear(w.api.faults)
		w.spend(time.Minute)
		w.wantEverywhere(kubeData{"A": "2", "C": "1"})

		w.outage = true
		if d := w.writeNow("A", "3"); d.Outcome != changeFailed || !strings.Contains(d.Reason, "exit status 3") {
			t.Errorf("got %+v for pods that crash", d)
		}
	})
}

// TestSyncRollingOutage checks that an object counts for the alert only without a ready pod.
func TestSyncRollingOutage(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		w.outage = true
		w.pods[0].container.crash()
		w.await("a failure", func() bool { return w.member.status.Health == healthFailing })
		w.spend(time.Minute)
		if w.leader.isInOutage() {
			t.Error("got an outage with three ready pods")
		}
		w.beginOutage()
	})
}

// TestSyncRollingFirstRollout checks that the settings of a new group pass only with their rollout, and
// that the switch to -rolling restarts nothing.
func TestSyncRollingFirstRollout(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]rolloutState{"1": rolloutComplete, "crash": rolloutPaused} {
		groupTest(t, []string{webPath}, func(w *groupWorld) {
			if want == rolloutComplete {
				defer w.keepsPods(webPath)()
			}
			w.write(shopLayer, "A", value)
			w.leader = newRolloutGroup(groupRecord{}, time.Now())
			w.startProcess()
			w.waitFor(want)
			w.spend(time.Minute)
			if hasPassed := w.leader.Good != nil; hasPassed != (want == rolloutComplete) {
				t.Errorf("with A=%s, the last good settings are %v", value, w.leader.Good)
			}
		})
	}
}

// TestSyncRollingWithoutWorkload checks that a change passes, and is reported as unchecked.
func TestSyncRollingWithoutWorkload(t *testing.T) {
	t.Parallel()
	groupTest(t, nil, func(w *groupWorld) {
		w.write(shopLayer, "A", "crash")
		w.waitFor(rolloutComplete)
		w.wantState("next-start")
		if !w.member.status.Unprobed {
			t.Error("-wait would not warn")
		}
	})
}

// TestSyncRollingCommand runs the command against a real node and the fake API server. No pod uses the
// object, so -wait must succeed with a warning.
func TestSyncRollingCommand(t *testing.T) {
	t.Parallel()
	const ns = "sync-rolling"
	n := sharedNode(t)
	n.put(t, ns, "A", "1")
	server := httptest.NewTLSServer(newFakeKubernetes())
	defer server.Close()
	pod := newShell(t, n.addKey(t, ns, "app", ns), n)
	token := newFakeIssuer(t).sign(`{"sub": "system:serviceaccount:shop:sync"}`)
	pod.useKubernetes(server.Listener.Addr().String(), server.Certificate(), "shop", token)
	svc := pod.startSync("-rolling", "secret/web "+ns)
	n.waitForRollout(t, ns, rolloutComplete, 1)

	s := newShell(t, adminKey, n)
	s.wantExit(0, "", "set "+ns+" A=2 -wait 3m", "nothing checked the change in secret/web@shop")
	s.wantExit(0, "", "set "+ns+" A=3 -now -wait 3m", "secret/web@shop only at their next start")
	svc.stopSync()
}
