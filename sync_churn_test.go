// Tests of "confman sync -rolling" in a cluster that scales, evicts pods and lacks nodes.

package main

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// scale sets the replicas of a workload, and waits for them.
func (w *groupWorld) scale(path string, replicas int) {
	w.put(path, "spec: {replicas: %d}", replicas)
	w.spend(time.Minute)
}

// readinessGate is a patch that gives a workload's pods the readiness gate of a load balancer.
const readinessGate = `spec: {template: {spec: {readinessGates: [{conditionType: example.com/target-health}]}}}`

// addGate applies readinessGate, and waits for the new pods.
func (w *groupWorld) addGate(path string) {
	w.put(path, readinessGate)
	w.spend(time.Minute)
}

// awaitReadyPod returns the first pod that becomes ready with a value of A.
func (w *groupWorld) awaitReadyPod(value string) *fakePod {
	w.t.Helper()
	isReady := func(p *fakePod) bool { return p.container.ready && p.container.env["A"] == value }
	w.await("a ready pod", func() bool { return slices.ContainsFunc(w.pods, isReady) })
	return w.pods[slices.IndexFunc(w.pods, isReady)]
}

// wantKept checks that a value of A stays, and that "confman status" would name the workload.
func (w *groupWorld) wantKept(value string) {
	w.t.Helper()
	w.spend(5 * time.Minute)
	w.wantData(kubeData{"A": value, "C": "1"})
	if v := w.verdict(); v.Failing != 1 || !strings.Contains(v.FailingReason, w.sync.workloads[0].String()) {
		w.t.Errorf("got %+v, want the workload named", v)
	}
}

// wantRollback waits until the leader has rolled back A, and every pod has the old value.
func (w *groupWorld) wantRollback() {
	w.t.Helper()
	w.await("a rollback", func() bool { return w.rollbacks > 0 })
	w.capacity = 0
	w.waitFor(rolloutComplete)
	w.wantEverywhere(kubeData{"A": "1", "C": "1"})
}

func (w *groupWorld) wantEvictions(want int) {
	w.t.Helper()
	if w.evictions != want {
		w.t.Errorf("sync has deleted %d pods, want %d", w.evictions, want)
	}
}

func (w *groupWorld) verdict() rolloutVerdict {
	g := trackedGroup{rolloutGroup: w.leader}
	return g.describe()
}

// TestSyncRollingChurn checks that a bad value is rolled back, although the workload is not calm.
func TestSyncRollingChurn(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(w *groupWorld, path string){
		"the first pod waits for a node": func(w *groupWorld, _ string) {
			w.fullUntil = time.Now().Add(3 * time.Minute)
		},
		"a third pod is starting": func(w *groupWorld, path string) {
			w.warmUp = 30 * time.Second
			w.put(path, "spec: {replicas: 3}")
			w.spend(12 * time.Second)
		},
		"a third pod starts just after the change": func(w *groupWorld, path string) {
			w.put(path, "spec: {replicas: 3}")
			w.fullUntil = time.Now().Add(5 * time.Second)
		},
	} {
		for _, path := range []string{webPath, dbPath} {
			for _, value := range []string{"crash", "hang"} {
				t.Run(strings.Join([]string{name, path, value}, " "), func(t *testing.T) {
					groupTest(t, []string{path}, func(w *groupWorld) {
						w.scale(path, 2)
						prepare(w, path)
						w.write(shopLayer, "A", value)
						w.wantRollback()
					})
				})
			}
		}
	}
}

// TestSyncRollingKillDuringRestore checks that a new process does not hold the crashes of a change
// against the last good settings. A pod that has waited for a node has the mark of those, although
// it has read the change.
func TestSyncRollingKillDuringRestore(t *testing.T) {
	t.Parallel()
	for delay := time.Duration(0); delay < 30*time.Second; delay += 4 * time.Second {
		groupTest(t, []string{dbPath}, func(w *groupWorld) {
			w.spend(time.Minute)
			w.fullUntil = time.Now().Add(20 * time.Second)
			w.remove(w.podsOf(dbPath)[0])
			w.spend(5 * time.Second)
			w.write(shopLayer, "A", "crash")
			w.await("a restore", func() bool { return w.change.rejected != "" })
			w.spend(delay)
			w.startProcess()
			w.wantRollback()
		})
	}
}

// TestSyncRollingKillDuringTrial checks that a container which restarts with the last good
// settings, just after a new process has restored them, proves nothing about the change.
func TestSyncRollingKillDuringTrial(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		w.scale(dbPath, 2)
		w.write(shopLayer, "A", "crash")
		w.spend(18 * time.Second) // until 3 s before the third start
		w.fullUntil = time.Now().Add(3 * time.Minute)
		w.remove(w.podsOf(dbPath)[0])
		w.startProcess()
		w.wantRollback()
	})
}

// TestSyncRollingUnrelatedTrouble checks which other failures speak for a change.
func TestSyncRollingUnrelatedTrouble(t *testing.T) {
	t.Parallel()
	rollsBack := func(w *groupWorld) {
		w.write(shopLayer, "A", "crash")
		w.await("a rollback", func() bool { return w.rollbacks > 0 })
		w.wantData(kubeData{"A": "1", "C": "1"})
	}
	for name, play := range map[string]func(w *groupWorld){
		"an old pod is unready": func(w *groupWorld) {
			w.podsOf(webPath)[0].isSick = true
			w.spend(45 * time.Second)
			rollsBack(w)
		},
		"pods keep being evicted": func(w *groupWorld) {
			w.scale(webPath, 8)
			w.warmUp = 25 * time.Second
			var last time.Time
			w.checked = func() {
				if time.Since(last) >= 20*time.Second {
					last = time.Now()
					w.remove(w.podsOf(webPath)[0])
				}
			}
			rollsBack(w)
		},
		"a pod with old restarts misses a probe": func(w *groupWorld) {
			w.scale(webPath, 0)
			pod := w.podsOf(dbPath)[0]
			for range 3 {
				pod.container.crash()
				w.spend(time.Minute)
			}
			w.spend(crashesExpireAfter)
			pod.isSick = true
			w.write(shopLayer, "A", "crash")
			w.spend(10 * time.Second)
			pod.isSick = false
			w.wantRollback()
		},
		"every start crashes": func(w *groupWorld) {
			w.outage = true
			w.write(shopLayer, "A", "2")
			w.spend(5 * time.Minute)
			w.wantData(kubeData{"A": "2", "C": "1"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			groupTest(t, []string{webPath, dbPath}, func(w *groupWorld) {
				w.scale(webPath, 3)
				play(w)
			})
		})
	}
}

// TestSyncRollingRolloutRestart checks that "kubectl rollout restart" is not taken for a new release.
func TestSyncRollingRolloutRestart(t *testing.T) {
	t.Parallel()
	for _, path := range []string{webPath, dbPath} {
		for delay := time.Duration(0); delay < 40*time.Second; delay += 6 * time.Second {
			groupTest(t, []string{path}, func(w *groupWorld) {
				w.write(shopLayer, "A", "crash")
				w.spend(delay)
				w.rolloutRestart(path)
				w.wantRollback()
				if d := w.writeNow("SWITCH", "on"); d.Outcome != changePassed {
					t.Errorf("got %+v for -now after a restart at %v", d, delay)
				}
			})
		}
	}
}

// TestSyncRollingReportsKeptData changes the image during a trial, so that sync restores nothing.
func TestSyncRollingReportsKeptData(t *testing.T) {
	t.Parallel()
	for want, repair := range map[string]func(w *groupWorld){
		"crash": func(w *groupWorld) { w.setImage(webPath, "tolerant") },
		"2":     func(w *groupWorld) { w.write(shopLayer, "A", "2") },
	} {
		groupTest(t, []string{webPath}, func(w *groupWorld) {
			w.write(shopLayer, "A", "crash")
			w.spend(8 * time.Second)
			w.setImage(webPath, "next")
			w.wantKept("crash")
			repair(w)
			w.waitFor(rolloutComplete)
			w.wantEverywhere(kubeData{"A": want, "C": "1"})
		})
	}

	// A later change excludes the crashing pod, which a StatefulSet never replaces.
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		w.write(shopLayer, "A", "crash")
		w.spend(8 * time.Second)
		w.setImage(dbPath, "next")
		w.wantKept("crash")
		w.write(shopLayer, "FLAG", "on")
		w.spend(10 * time.Minute)
		w.wantState("failed: statefulset/db")
	})
}

// TestSyncRollingFailureWithOtherData has a pod that fails with the rejected data of another object.
// Reporting that as a failure of this one would pause its rollout before the verdict.
func TestSyncRollingFailureWithOtherData(t *testing.T) {
	t.Parallel()
	pairTest(t, func(w, other *groupWorld) {
		w.fullUntil = time.Now().Add(40 * time.Second)
		w.write(shopLayer, "A", "hang")
		w.spend(7 * time.Second)
		other.write(shopLayer, "M", "hang")
		w.await("a restore", other.reader.object.isWithheld)
		w.put(webPath, "spec: {replicas: 5}") // leaves room for that pod
		w.fullUntil = time.Now().Add(40 * time.Second)
		w.await("a failure", func() bool { return w.report().State == stateFailed })
		w.wantData(kubeData{"A": "1", "C": "1"})
	})
}

// TestSyncRollingGateOfStatefulSet has failing pods that their controller does not replace.
func TestSyncRollingGateOfStatefulSet(t *testing.T) {
	t.Parallel()
	for name, play := range map[string]func(w *groupWorld){
		"sync restarts after a node has died": func(w *groupWorld) {
			w.write(shopLayer, "A", "2")
			w.awaitReadyPod("2").isSick = true
			w.spend(20 * time.Second)
			w.startProcess()
			w.wantKept("2")
		},
		"sync restarts during a bad change": func(w *groupWorld) {
			w.write(shopLayer, "A", "hang")
			w.spend(20 * time.Second)
			w.startProcess()
			w.wantRollback()
		},
		"a node dies during a bad change": func(w *groupWorld) {
			w.write(shopLayer, "A", "crash")
			w.spend(8 * time.Second)
			pod := w.podsOf(dbPath)[0]
			pod.isSick = true
			w.wantKept("1")
			w.remove(pod)
			w.wantRollback()
		},
	} {
		t.Run(name, func(t *testing.T) {
			groupTest(t, []string{dbPath}, func(w *groupWorld) {
				w.scale(dbPath, 2)
				w.addGate(dbPath)
				play(w)
			})
		})
	}
}

// TestSyncRollingReadinessGate has pods whose containers are ready, whatever their gate reports.
func TestSyncRollingReadinessGate(t *testing.T) {
	t.Parallel()
	passes := func(w *groupWorld) {
		w.waitFor(rolloutComplete)
		w.wantEverywhere(kubeData{"A": "2", "C": "1"})
	}
	for name, play := range map[string]func(w *groupWorld){
		"a value fails it": func(w *groupWorld) {
			w.write(shopLayer, "A", "hang")
			w.await("the gate's name", func() bool { return strings.Contains(w.member.status.Reason, "example.com/target-health") })
			w.wantRollback()
		},
		"it fails in every pod": (*groupWorld).beginOutage,
		"it fails with and without a change": func(w *groupWorld) {
			w.write(shopLayer, "A", "2")
			w.await("a restart", func() bool { return len(w.pods) > 4 })
			w.isSick = true
			w.wantKept("2")
			w.isSick = false
			passes(w)
		},
		"the node of a new pod dies": func(w *groupWorld) {
			w.checked = func() { w.wantState("starting|running") }
			w.write(shopLayer, "A", "2")
			w.awaitReadyPod("2").isSick = true
			passes(w)
		},
		"a dead node blocks the rollout": func(w *groupWorld) {
			w.scale(webPath, 2)
			w.write(shopLayer, "A", "2")
			w.awaitReadyPod("2").isSick = true
			w.wantKept("2")
		},
		"the node of the only pod dies": func(w *groupWorld) {
			w.scale(webPath, 1)
			w.write(shopLayer, "A", "2")
			pod := w.awaitReadyPod("2")
			pod.isSick = true
			w.wantKept("2")
			w.wantLogged("restoring", 0)
			w.await("an outage", w.leader.isInOutage)
			w.remove(pod)
			passes(w)
		},
		"it passed only before the container's last start": func(w *groupWorld) {
			w.write(shopLayer, "A", "2")
			pod := w.awaitReadyPod("2")
			pod.isSick = true
			pod.container.crash()
			w.wantRollback()
		},
		"a node dies during a bad change": func(w *groupWorld) {
			w.podsOf(webPath)[0].isSick = true
			w.write(shopLayer, "A", "hang")
			w.await("a rollback", func() bool { return w.rollbacks > 0 })
			w.wantData(kubeData{"A": "1", "C": "1"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			groupTest(t, []string{webPath}, func(w *groupWorld) {
				w.addGate(webPath)
				play(w)
			})
		})
	}
}

// TestSyncRollingPendingPods checks that a pod which has not started proves nothing either way.
func TestSyncRollingPendingPods(t *testing.T) {
	t.Parallel()
	for _, path := range []string{webPath, dbPath, "daemonsets/web"} {
		groupTest(t, []string{path}, func(w *groupWorld) {
			w.scale(path, 8)
			w.capacity = 7
			w.write(shopLayer, "A", "2")
			w.waitFor(rolloutComplete)
			w.wantValues(path, "2 2 2 2 2 2 2")
			if path != webPath {
				return
			}
			if d := w.writeNow("A", "3"); d.Outcome != changePassed {
				t.Errorf("got %+v for a later override", d)
			}
		})
	}

	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.put(webPath, "spec: {strategy: {type: Recreate}}")
		w.scale(webPath, 4)
		w.capacity = 1
		w.write(shopLayer, "A", "2")
		w.spend(3 * time.Minute)
		if w.leader.status.state != rolloutInProgress || w.rollbacks > 0 {
			t.Errorf("the rollout is %s after %d rollbacks, with one pod of four", w.leader.status.state, w.rollbacks)
		}
	})

	// The status of a workload can still count the pod that a pending one has replaced.
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		w.scale(dbPath, 2)
		w.capacity = 1
		w.write(shopLayer, "A", "2")
		w.spend(time.Minute)
		w.put(dbPath, "status: {availableReplicas: 2}")
		w.pass()
		w.wantState("starting")
	})

	// A rollback does not need an available workload.
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.scale(webPath, 2)
		w.capacity = 2
		w.scale(webPath, 3)
		w.write(shopLayer, "A", "crash")
		w.wantRollback()
	})

	// The pods of the old image do not show that the new one works without the change.
	groupTest(t, []string{webPath}, func(w *groupWorld) {
		w.scale(webPath, 2)
		w.setImage(webPath, "broken")
		w.write(shopLayer, "A", "2")
		w.await("a restore", func() bool { return w.change.rejected != "" })
		w.fullUntil = time.Now().Add(2 * time.Minute)
		w.spend(4 * time.Minute)
		w.wantData(kubeData{"A": "2", "C": "1"})
	})
}

// TestSyncRollingUnreadyStatefulSet checks which pods sync deletes after a restore.
func TestSyncRollingUnreadyStatefulSet(t *testing.T) {
	t.Parallel()
	for name, play := range map[string]func(w *groupWorld){
		"another workload rejects the value first": func(w *groupWorld) {
			w.write(shopLayer, "A", "hang")
			w.spend(3 * time.Minute)
			w.wantEvictions(1)
			w.wantRollback()
			w.wantEvictions(1)
		},
		"it is slow while another workload has a broken image": func(w *groupWorld) {
			w.warmUp = 3 * time.Minute
			w.setImage(webPath, "broken")
			w.write(shopLayer, "A", "2")
			w.await("a restore", func() bool { return w.change.rejected != "" })
			w.spend(4 * time.Minute)
			w.wantEvictions(0)
		},
		"it is slow while the user undoes a change and sync restarts": func(w *groupWorld) {
			w.put(webPath, "spec: {progressDeadlineSeconds: 600}")
			w.warmUp = 3 * time.Minute
			w.write(shopLayer, "A", "2")
			w.spend(time.Minute)
			w.write(shopLayer, "A", "1")
			w.spend(time.Minute)
			w.startProcess()
			w.spend(time.Minute)
			w.wantEvictions(0)
		},
		"the Role lacks delete": func(w *groupWorld) {
			w.api.faults["DELETE pods/*"] = http.StatusForbidden
			w.write(shopLayer, "A", "hang")
			w.waitFor(rolloutPaused)
			w.wantState(`failed: .*"delete"`)
			clear(w.api.faults)
			w.wantRollback()
		},
	} {
		t.Run(name, func(t *testing.T) {
			groupTest(t, []string{webPath, dbPath}, func(w *groupWorld) {
				w.put(dbPath, "spec: {progressDeadlineSeconds: null}")
				w.scale(dbPath, 1)
				play(w)
			})
		})
	}

	// A startup probe postpones the deletion, and does not prevent it.
	for value, want := range map[string]int{"2": 0, "hang": 1} {
		groupTest(t, []string{dbPath}, func(w *groupWorld) {
			w.put(dbPath, `spec: {template: {spec: {containers: [{name: app, startupProbe: {}, envFrom: [{secretRef: {name: web}}]}]}}}`)
			w.scale(dbPath, 2)
			w.warmUp = 100 * time.Second
			w.write(shopLayer, "A", value)
			w.spend(4 * time.Minute)
			w.wantEvictions(want)
		})
	}

	// Before that probe has begun, the user decides. The simulated kubelet starts only the
	// container app.
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		w.scale(dbPath, 2)
		w.put(dbPath, `spec: {template: {spec: {containers: [{name: app, envFrom: [{secretRef: {name: web}}]}, {name: main, startupProbe: {}}]}}}`)
		w.write(shopLayer, "A", "hang")
		w.waitFor(rolloutPaused)
		w.wantState("failed: .*delete pod db-1")
		w.wantEvictions(0)
	})

	// The Deployment cannot tell which of two changes is bad, and the database has only the good
	// one.
	groupsTest(t, twoObjects, []string{webPath, dbPath}, func(w *groupWorld) {
		w.put(dbPath, `spec: {progressDeadlineSeconds: null, template: {spec: {containers: [{name: app, envFrom: [{secretRef: {name: web}}]}]}}}`)
		w.scale(dbPath, 1)
		w.warmUp = 3 * time.Minute
		w.write(shopLayer, "A", "2")
		w.all[1].write(shopLayer, "M", "crash")
		w.await("a rollback", func() bool { return w.rollbacks > 0 })
		w.wantEvictions(0)
	})

	// Without -rolling, sync deletes no pod.
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy(dbPath)
		w.set("A=hang")
		w.run(3 * time.Minute)
		w.wantValues(dbPath, "1 hang")
	})

	// The pod that blocks the StatefulSet never gets the change to the second object.
	groupsTest(t, twoObjects, []string{dbPath}, func(w *groupWorld) {
		w.scale(dbPath, 2)
		w.write(shopLayer, "A", "hang")
		w.spend(30 * time.Second)
		other := w.all[1]
		other.write(shopLayer, "M", "2")
		w.wantRollback()
		other.waitFor(rolloutComplete)
		if other.rollbacks > 0 {
			t.Error("the good change was rolled back")
		}
	})
}

// TestSyncRollingOverrideOfUnusedKey checks that -now deletes ready pods only for a key that they
// read.
func TestSyncRollingOverrideOfUnusedKey(t *testing.T) {
	t.Parallel()
	for _, spec := range []string{
		`containers: [{name: app, env: [{name: A, valueFrom: {secretKeyRef: {name: web, key: A}}}]}]`,
		`containers: [{name: app}], volumes: [{secret: {secretName: web, items: [{key: A}]}}]`,
	} {
		groupTest(t, []string{webPath}, func(w *groupWorld) {
			w.put(webPath, "spec: {template: {spec: {%s}}}", spec)
			w.spend(time.Minute)
			w.startProcess() // pods are usually older than sync
			w.spend(time.Minute)
			w.warmUp = time.Hour // so the rolling update must not hold up the delivery
			if d := w.writeNow("MAINTENANCE", "on"); d.Outcome != changePassed {
				t.Errorf("got %+v", d)
			}
			w.warmUp = 0
			w.spend(time.Minute)
			w.wantEvictions(0)
			w.writeNow("A", "2")
			w.wantEvictions(4)
		})
	}
}

// TestSyncRollingNamesDownWorkload checks that the verdict names a workload without a ready pod
// long before its deadline, but not for an ordinary restart, and raises no alert.
func TestSyncRollingNamesDownWorkload(t *testing.T) {
	t.Parallel()
	groupTest(t, []string{dbPath}, func(w *groupWorld) {
		w.scale(dbPath, 1)
		w.write(shopLayer, "A", "2")
		for range 60 {
			w.step()
			if v := w.verdict(); v.Failing > 0 {
				t.Fatalf("got %+v during a good change", v)
			}
		}
		w.write(shopLayer, "A", "hang")
		w.spend(25 * time.Second)
		v := w.verdict()
		if v.Failing != 1 || !strings.Contains(v.FailingReason, "statefulset/db") {
			t.Errorf("got %+v, want the workload named", v)
		}
		if v.Unproven != 0 {
			t.Error("the object is counted twice")
		}
		if v.Outage || v.State != rolloutInProgress {
			t.Errorf("got %+v, want no alert", v)
		}
	})
}

// TestSyncRollingOverrideWithMissingPods deletes the pods of a StatefulSet, which recreates each
// only once the one before it is ready.
func TestSyncRollingOverrideWithMissingPods(t *testing.T) {
	t.Parallel()
	duringOutage := func(play func(w *groupWorld)) {
		groupTest(t, []string{dbPath}, func(w *groupWorld) {
			w.put(dbPath, "spec: {progressDeadlineSeconds: 180}")
			w.scale(dbPath, 3)
			w.beginOutage()
			play(w)
		})
	}
	duringOutage(func(w *groupWorld) {
		if d := w.writeNow("A", "2"); d.Outcome != changeFailed {
			t.Errorf("got %+v with the pods %q", d, w.uids(dbPath))
		}
	})
	duringOutage(func(w *groupWorld) {
		w.warmUp = 3 * probationPeriod
		if d := w.writeNow("SWITCH", "on"); d.Outcome != changePassed {
			t.Errorf("got %+v for pods that start slowly", d)
		}
		w.wantValues(dbPath, "1 1 1")
	})
	duringOutage(func(w *groupWorld) {
		w.override("A", "2")
		w.spend(time.Second)
		w.write(shopLayer, "SWITCH", "on")
		w.spend(3 * probationPeriod)
		w.wantData(kubeData{"A": "2", "C": "1", "SWITCH": "on"})
	})
}

// spendUntilNews lets time go by until the status of an object changes, or for at most a minute.
func (w *groupWorld) spendUntilNews() {
	news := func() (text string) {
		for _, o := range w.sync.objects {
			status := o.member.status
			text += fmt.Sprintln(status.Health, status.Running, status.Outcome, status.Forced)
		}
		return text
	}
	before := news()
	deadline := time.Now().Add(time.Minute)
	for news() == before && time.Now().Before(deadline) {
		w.step()
	}
}

// A syncSchedule is one round of TestSyncRollingRandomSchedules, with what has really happened in
// it.
type syncSchedule struct {
	*groupWorld
	random *rand.Rand
	paths  []string
	bad    string // the value of a bad change; "" if there are none

	hasOverride bool
	isKilled    bool
	held        map[string]bool // the keys that the objects had after the last pass
	wasDown     bool            // a workload had no ready pod when an object got a bad value

	// A new process judges a running pod by its mark, which is wrong if the pod has started late.
	isFirstPass bool
	isMisled    bool
}

// TestSyncRollingRandomSchedules mixes changes and faults with scaling, evictions, restarts, readiness
// gates, and slow and pending pods. It checks against the containers that:
//
//   - The leader passes no bad value, and rolls each back unless a workload was down.
//   - Churn alone restores no data.
//   - Without -now, sync deletes only an unready pod that has a bad value.
//   - Every pod ends up with the stored settings.
//
// It does not check the end of a schedule in which a mark has misled a new process.
func TestSyncRollingRandomSchedules(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	random := seededRand(t)
	for range slowRounds(40, 2000) {
		paths := pickOne(random, []string{webPath}, []string{dbPath}, []string{webPath, dbPath})
		groupsTest(t, pickOne(random, oneObject, twoObjects), paths, func(w *groupWorld) {
			s := &syncSchedule{groupWorld: w, random: random, paths: paths, bad: pickOne(random, "", "crash", "crash", "hang")}
			if random.IntN(3) == 0 {
				w.addGate(pickOne(random, paths...))
			}
			w.spend(time.Minute)
			w.checked = s.checkPass
			w.onEviction = s.checkEviction
			for i := range 6 {
				s.churn()
				s.act(i)
				s.pause()
			}
			s.checkEnd()
		})
	}
}

// churn does what a cluster does all day.
func (s *syncSchedule) churn() {
	for range s.random.IntN(3) {
		path := pickOne(s.random, s.paths...)
		switch s.random.IntN(5) {
		case 0:
			replicas := 2 + s.random.IntN(5)
			s.put(path, "spec: {replicas: %d}", replicas)
			s.sync.log.printf("(%s is scaled to %d)", path, replicas)
		case 1:
			if pods := s.podsOf(path); pods != nil {
				pod := pickOne(s.random, pods...)
				s.remove(pod)
				s.sync.log.printf("(%s is evicted)", pod.name)
			}
		case 2:
			s.warmUp = pickOne(s.random, 0, 2*probationPeriod, 4*probationPeriod)
			s.sync.log.printf("(pods need %v)", s.warmUp)
		case 3:
			s.fullUntil = time.Now().Add(5 * time.Second << s.random.IntN(6))
			s.sync.log.printf("(no node has room for %v)", time.Until(s.fullUntil))
		case 4:
			s.rolloutRestart(path)
			s.sync.log.printf("(%s is restarted)", path)
		}
	}
}

// act makes a change, or lets sync or the leader fail.
func (s *syncSchedule) act(i int) {
	g := pickOne(s.random, s.all...)
	isShopSettled := g.leader.isRebuilt && g.leader.Good[shopLayer] == g.stored[shopLayer]
	// Two losses are a rejection, and a new process cannot tell which running pods have a bad
	// value.
	mayKill := !s.isKilled && s.bad != "hang"
	switch action := s.random.IntN(7); {
	case action < 2 && s.bad != "":
		g.write(s.random.IntN(2), fmt.Sprint("B", i), s.bad)
	case action < 4:
		g.write(shopLayer, fmt.Sprint("FLAG", i), "on")
	case action == 4 && isShopSettled:
		s.hasOverride = true
		g.override(fmt.Sprint("SWITCH", i), "on")
	case action == 5:
		g.changeLeader()
	case action == 6 && mayKill:
		s.isKilled = true
		s.isFirstPass = true
		s.sync.log.printf("(sync is killed)")
		s.startProcess()
	}
}

func (s *syncSchedule) pause() {
	if s.random.IntN(2) == 0 {
		s.spend(time.Second << s.random.IntN(7))
		return
	}
	for range 1 + s.random.IntN(3) { // the next action races with the leader's response
		s.spendUntilNews()
	}
	s.spend(time.Duration(s.random.IntN(3)) * time.Second)
}

func (s *syncSchedule) isBad(data kubeData) bool {
	return slices.Contains(slices.Collect(maps.Values(data)), s.bad)
}

func (s *syncSchedule) isDown(path string) bool {
	return !slices.ContainsFunc(s.podsOf(path), func(p *fakePod) bool { return p.container.ready })
}

func (s *syncSchedule) checkPass() {
	if s.isFirstPass {
		s.isFirstPass = false
		s.isMisled = slices.ContainsFunc(s.pods, func(p *fakePod) bool { return p.startedLate && !p.container.doomed })
	}
	held := map[string]bool{}
	for i, o := range s.sync.objects {
		for key, value := range s.api.data(o.object) {
			held[key] = true
			isNewlyBad := value == s.bad && !s.held[key]
			if isNewlyBad && slices.ContainsFunc(s.paths, s.isDown) {
				s.wasDown = true
			}
		}
		g := s.all[i]
		if good := g.dataOf(g.leader.Good); s.isBad(good) {
			s.t.Fatalf("%q has passed", good)
		}
		isUndone := o.change.rejected != "" || g.rollbacks > 0
		if isUndone && s.bad == "" {
			s.t.Fatalf("a good change to %s was undone", o.object)
		}
	}
	s.held = held
}

func (s *syncSchedule) checkEviction(p *fakePod) {
	isStuck := !p.container.ready && s.isBad(p.container.env)
	if !isStuck && !s.hasOverride {
		s.t.Errorf("sync has deleted %s, which has %q", p.name, p.container.env)
	}
}

func (s *syncSchedule) checkEnd() {
	s.spend(time.Minute)
	if s.isMisled {
		return
	}
	s.warmUp = 0
	isKept := func(g *groupWorld) bool { return g.leader.status.state == rolloutPaused && s.isBad(g.dataOf(g.stored)) }
	isExcluded := func() bool { return s.wasDown && slices.ContainsFunc(s.all, isKept) }
	isOpen := func(g *groupWorld) bool {
		isComplete := g.leader.status.state == rolloutComplete && g.leader.Target.is(g.stored)
		return !isComplete || g.reader.object.status.state != stateRunning
	}
	s.await("the end of the rollouts", func() bool { return isExcluded() || !slices.ContainsFunc(s.all, isOpen) })
	if !isExcluded() {
		s.wantEverywhere(s.dataOf(s.stored))
	}
}
