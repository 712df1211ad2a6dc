// Tests of "confman sync" in the simulated cluster of sync_cluster_test.go.
// sync_integration_test.go uses the real API server and controllers.

package main

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json/v2"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
	"go.yaml.in/yaml/v3"
)

// A syncWorld is a syncer, its settings and a simulated cluster, in a bubble with fake time. Its
// methods concern the first object.
type syncWorld struct {
	*syncedObject
	*fakeCluster
	t        *testing.T
	sync     *syncer
	nextPass time.Time
	revision int
	log      []string
	checked  func() // if set, runs after each pass
}

// syncTest runs test in a world where sync is about to start with arguments, which semicolons
// separate. Every layer has A=1.
func syncTest(t *testing.T, args string, test func(w *syncWorld)) {
	tokenFile := filepath.Join(t.TempDir(), "token")
	writeFile(t, tokenFile, "first")
	synctest.Test(t, func(t *testing.T) {
		w := &syncWorld{t: t, fakeCluster: newFakeCluster()}
		w.sync = newSyncer(&kubeClient{http: &http.Client{Transport: w.api}, tokenFile: tokenFile, namespace: "shop", account: "sync"}, nil)
		for arg := range strings.SplitSeq(args, ";") {
			spec, err := parseSyncSpec(arg, probationPeriod)
			if err != nil {
				t.Fatal(err)
			}
			o := newSyncedObject(spec)
			for i := range spec.refs {
				o.latest = append(o.latest, w.newLayer(o, i, "A=1"))
			}
			w.sync.objects = append(w.sync.objects, o)
		}
		w.restart()
		defer func() {
			if t.Failed() {
				t.Logf("the log of sync:\n%s", strings.Join(w.log, "\n"))
			}
		}()
		test(w)
	})
}

// restart replaces the syncer, as if the process had restarted.
func (w *syncWorld) restart() {
	old := w.sync
	w.sync = newSyncer(old.kube, func(format string, args ...any) {
		w.log = append(w.log, time.Now().Format("04:05 ")+fmt.Sprintf(format, args...))
	})
	for _, o := range old.objects {
		next := newSyncedObject(o.syncSpec)
		next.latest = o.latest
		w.sync.objects = append(w.sync.objects, next)
	}
	w.syncedObject, w.nextPass = w.sync.objects[0], time.Now()
}

func (w *syncWorld) newLayer(o *syncedObject, index int, settings ...string) layer {
	w.revision++
	l := layer{Entries: map[string]typedValue{}, ETag: fmt.Sprintf(`"%d"`, w.revision)}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		l.Entries[key] = typedValue{value, "string"}
	}
	client := apiClient{delivery: o.delivery, limits: o.limits}
	return client.prepareLayer(o.refs[index], l).decrypt()
}

// set replaces the settings of the last layer, and makes a pass after the quiet period.
func (w *syncWorld) set(settings ...string) { w.setOf(w.syncedObject, settings...) }

func (w *syncWorld) setOf(o *syncedObject, settings ...string) {
	o.receive(len(o.refs)-1, w.newLayer(o, len(o.refs)-1, settings...))
	w.tick()
	w.pass()
}

func (w *syncWorld) pass() time.Duration {
	pause := w.sync.pass(w.t.Context())
	w.nextPass = time.Now().Add(pause)
	if w.checked != nil {
		w.checked()
	}
	return pause
}

// run lets the cluster and sync run for some time.
func (w *syncWorld) run(d time.Duration) {
	for range d / time.Second {
		w.tick()
		if !time.Now().Before(w.nextPass) {
			w.pass()
		}
	}
}

// until runs until a condition holds.
func (w *syncWorld) until(what string, holds func() bool) {
	w.t.Helper()
	for deadline := time.Now().Add(15 * time.Minute); !holds(); w.run(time.Second) {
		if time.Now().After(deadline) {
			w.t.Fatalf("never got %s; the state is %s, and the pods have %q", what, w.state(), w.values(""))
		}
	}
}

// put merges YAML into an object.
func (w *syncWorld) put(path, format string, args ...any) {
	w.t.Helper()
	var patch kubeFields
	if err := yaml.Unmarshal(fmt.Appendf(nil, format, args...), &patch); err != nil {
		w.t.Fatal(err)
	}
	w.api.merge(path, patch)
}

// field returns a field of an object, or "".
func (w *syncWorld) field(path string, names ...string) string {
	var value any = w.api.objects[path]
	for _, name := range names {
		fields, _ := value.(kubeFields)
		if value = fields[name]; value == nil {
			return ""
		}
	}
	return fmt.Sprint(value)
}

func (w *syncWorld) recorded(path string) string {
	return w.field(path, "metadata", "annotations", w.versionAnnotation())
}

func (w *syncWorld) inTemplate(path string) string {
	return w.field(path, "spec", "template", "metadata", "annotations", w.versionAnnotation())
}

// The workloads of most tests.
const (
	webPath    = "deployments/web"
	workerPath = "deployments/worker"
	dbPath     = "statefulsets/db"
)

// addWorkload adds a workload with two replicas that uses all objects.
func (w *syncWorld) addWorkload(path string) {
	w.put(path, `spec: {replicas: 2, progressDeadlineSeconds: 60}`)
	w.setImage(path, "app")
}

func (w *syncWorld) setImage(path, image string) {
	sources := "{secretRef: {name: web}}"
	if len(w.sync.objects) > 1 {
		sources += ", {configMapRef: {name: web}}"
	}
	w.put(path, `spec: {template: {spec: {containers: [{name: app, image: %s, envFrom: [%s]}]}}}`, image, sources)
}

// rolloutRestart does what "kubectl rollout restart" does.
func (w *syncWorld) rolloutRestart(path string) {
	w.put(path, `spec: {template: {metadata: {annotations: {kubectl.kubernetes.io/restartedAt: "%s"}}}}`, time.Now())
}

// replace removes what sync has added to a workload, as "kubectl replace" does.
func (w *syncWorld) replace(path string) {
	w.put(path, `{metadata: {annotations: null}, spec: {template: {metadata: null}}}`)
}

// deploy starts sync, and then adds workloads and waits for their pods.
func (w *syncWorld) deploy(paths ...string) {
	w.t.Helper()
	w.pass()
	for _, path := range paths {
		w.addWorkload(path)
	}
	w.settle()
	if paths == nil {
		w.wantState("next-start")
	} else {
		w.wantState("running")
	}
}

// settle lets a change by someone else take effect, and forgets the writes so far.
func (w *syncWorld) settle() {
	w.run(20 * time.Second)
	w.api.writes = nil
}

func (w *syncWorld) report() programReport { return w.statusReports()[len(w.refs)-1] }
func (w *syncWorld) state() string         { return w.report().describeState() }

// wantState checks the last layer's report against a pattern for "STATE" or "STATE: REASON".
func (w *syncWorld) wantState(pattern string) programReport {
	w.t.Helper()
	if got := w.state(); !regexp.MustCompile("^"+pattern).MatchString(got) || strings.Contains(got, "private details") {
		w.t.Fatalf("got the state %q, want %q", got, pattern)
	}
	return w.report()
}

// wantOutcome checks the first state after "starting", which is what -wait reports.
func (w *syncWorld) wantOutcome(pattern string) programReport {
	w.t.Helper()
	w.until("an outcome", func() bool { return w.state() != stateStarting })
	report := w.wantState(pattern)
	if report.State == stateFailed && report.Revision >= report.Seen {
		w.t.Errorf("-wait would take %+v as a success", report)
	}
	return report
}

func (w *syncWorld) wantData(want kubeData) {
	w.t.Helper()
	if got := w.api.data(w.object); !maps.Equal(got, want) {
		w.t.Fatalf("got the data %q, want %q", got, want)
	}
}

// wantValues checks the value of A in each running container of a workload.
func (w *syncWorld) wantValues(path, want string) {
	w.t.Helper()
	if got := w.values(path); got != want {
		w.t.Fatalf("the containers of %s have %q, want %q", path, got, want)
	}
}

// wantWrites checks which objects sync has written since the last call.
func (w *syncWorld) wantWrites(want ...string) {
	w.t.Helper()
	if !slices.Equal(w.api.writes, want) {
		w.t.Fatalf("got writes to %q, want %q", w.api.writes, want)
	}
	w.api.writes = nil
}

// wantLogged checks how many lines of the log contain a phrase.
func (w *syncWorld) wantLogged(phrase string, want int) {
	w.t.Helper()
	if got := strings.Count(strings.Join(w.log, "\n"), phrase); got != want {
		w.t.Fatalf("%q is in the log %d times, want %d", phrase, got, want)
	}
}

// keepsPods returns a function that checks that no pod has been replaced since.
func (w *syncWorld) keepsPods(path string) func() {
	before := w.uids(path)
	return func() {
		w.t.Helper()
		if after := w.uids(path); !slices.Equal(before, after) {
			w.t.Fatalf("the pods of %s were %q, and are %q", path, before, after)
		}
	}
}

func TestSyncData(t *testing.T) {
	t.Parallel()
	certFile, keyFile := writeCertificate(t, t.TempDir(), 1)
	cert, key := text(t, certFile), text(t, keyFile)
	for _, tc := range []struct {
		arg      string
		settings []string
		want     kubeData
		typ      string
	}{
		{"secret/web common,shop", []string{"db/host=db1", "EMPTY=", "AGE_RECIPIENTS=age1"}, kubeData{"A": "1", "DB_HOST": "db1", "EMPTY": ""}, ""},
		{"secret/web -expand common,shop", []string{"B=${A}2"}, kubeData{"A": "1", "B": "12"}, ""},
		{"configmap/web common,shop", []string{"B=${A}2"}, kubeData{"A": "1", "B": "12"}, ""},
		{"configmap/web shop", []string{"B=${A}2"}, kubeData{"B": "${A}2"}, ""},
		{"configmap/web -file a.yml common,shop", []string{"B=${A}2"}, kubeData{"a.yml": "A: \"1\"\nB: ${A}2\n"}, ""},
		{"secret/web -env dotnet shop", []string{"Db/Host=db1"}, kubeData{"Db__Host": "db1"}, ""},
		{"configmap/web -allow shop=B common,shop", []string{"A=2", "B=3"}, kubeData{"A": "1", "B": "3"}, ""},
		{"secret/web -file app.yml shop", []string{"db/host=db1"}, kubeData{"app.yml": "db:\n  host: db1\n"}, ""},
		{"secret/web -file db/password=pw shop", []string{"db/password=x", "B=2"}, kubeData{"pw": "x"}, ""},
		{"secret/web -file a_BASE64=a.jks -file a_BASE64=a_BASE64 shop", []string{"a_BASE64=/u0="}, kubeData{"a.jks": "\xfe\xed", "a_BASE64": "/u0="}, ""},
		{"configmap/web -file a_BASE64=a.jks shop", []string{"a_BASE64=/u0="}, kubeData{"a.jks": "\xfe\xed"}, ""},
		{"secret/web -file c=tls.crt -file k=tls.key shop", []string{"c=" + cert, "k=" + key}, kubeData{"tls.crt": cert, "tls.key": key}, "kubernetes.io/tls"},
		{"secret/web -file d=.dockerconfigjson shop", []string{"d={}"}, kubeData{".dockerconfigjson": "{}"}, "kubernetes.io/dockerconfigjson"},
	} {
		t.Run(tc.arg, func(t *testing.T) {
			syncTest(t, tc.arg, func(w *syncWorld) {
				w.set(tc.settings...)
				w.wantState("next-start")
				w.wantData(tc.want)
				if got := w.field("secrets/web", "type"); got != tc.typ {
					t.Errorf("got the type %q, want %q", got, tc.typ)
				}
				w.api.writes = nil
				w.pass()
				w.wantWrites()
			})
		})
	}
}

// TestSyncInvalidSettings checks that nothing is written, and that a reason reveals nothing to the
// readers of another layer.
func TestSyncInvalidSettings(t *testing.T) {
	t.Parallel()
	certFile, _ := writeCertificate(t, t.TempDir(), 1)
	_, otherKey := writeCertificate(t, t.TempDir(), 2)
	other := newIdentity(t)
	secret := armoredSecret(t, other.Recipient(), "x")
	for _, tc := range []struct {
		arg, reason string
		settings    []string
	}{
		{"secret/web shop", "no settings", nil},
		{"secret/web -file B=b common,shop", "needs B", nil},
		{"secret/web common,shop", "HIDDEN", []string{"HIDDEN=" + secret}},
		{"secret/web common,shop", "HIDDEN_B", []string{"hidden/b=1", "hidden.b=2"}},
		{"secret/web -file B_BASE64=b common,shop", "B_BASE64 in base64", []string{"B_BASE64=%"}},
		{"secret/web -allow shop=* -file app.env common,shop", "unsafe in a .env file: HIDDEN", []string{"HIDDEN=${A}"}},
		{"secret/web -expand common,shop", "cannot expand HIDDEN: it refers to a missing setting$", []string{"HIDDEN=${B}"}},
		{"configmap/web common,shop", "ConfigMap", []string{"HIDDEN=" + secret}},
		{"configmap/web -file app.json common,shop", "ConfigMap", []string{"HIDDEN=" + secret}},
		{"secret/web -file c=tls.crt -file k=tls.key shop", "its private key", []string{"c=" + text(t, certFile), "k=" + text(t, otherKey)}},
	} {
		t.Run(tc.reason, func(t *testing.T) {
			syncTest(t, tc.arg, func(w *syncWorld) {
				w.set(tc.settings...)
				if report := w.wantState("failed: .*" + tc.reason); report.Revision != 0 {
					t.Errorf("got the revision %d, although none has passed", report.Revision)
				}
				if reason := w.statusReports()[0].Reason; strings.Contains(reason, "HIDDEN") {
					t.Errorf("the other layer's report has the reason %q", reason)
				}
				w.wantWrites()
			})
		})
	}

	syncTest(t, "secret/web common,shop", func(w *syncWorld) {
		w.deploy("deployments/web")
		deleted := w.newLayer(w.syncedObject, 1)
		deleted.ETag = ""
		w.receive(1, deleted)
		w.wantState("starting") // the next change may be its repair
		w.tick()
		w.pass()
		w.wantState("failed: .*shop has been deleted")
		w.wantWrites()

		w.set("A=1")
		w.wantState("running")
		w.wantWrites()
	})
}

func TestSyncRollout(t *testing.T) {
	t.Parallel()
	for _, path := range []string{webPath, dbPath, "daemonsets/web"} {
		t.Run(path, func(t *testing.T) {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(path)
				if w.recorded(path) == "" || w.inTemplate(path) != "" {
					t.Fatalf("a new workload must get a version without a restart: %v", w.api.objects[path])
				}

				w.set("A=2")
				w.wantData(kubeData{"A": "2"})
				w.wantWrites("secrets/web", path)
				version := w.inTemplate(path)
				if got := w.recorded(path); version == "" || got != version+" rolling" {
					t.Fatalf("got the annotations %q and %q", got, version)
				}
				if pause := w.pass(); pause != time.Second {
					t.Errorf("got a pause of %v during a rollout", pause)
				}
				w.until("new pods", func() bool { return w.values(path) == "2 2" })
				w.run(5 * time.Second)
				w.podsOf(path)[0].container.crash() // begins -healthy again
				w.run(12 * time.Second)
				w.wantState("starting")
				if report := w.wantOutcome("running"); report.Revision != 2 || w.recorded(path) != version {
					t.Fatalf("got %+v and the annotation %q", report, w.recorded(path))
				}
				w.wantWrites(path)

				// None of these restarts anything.
				w.set("A=2", "AGE_RECIPIENTS=age1")
				if report := w.wantState("running"); report.Revision != 3 {
					t.Errorf("got the revision %d after a change without effect, want 3", report.Revision)
				}
				w.restart()
				if pause := w.pass(); pause != 10*time.Second {
					t.Errorf("got a pause of %v when idle", pause)
				}
				w.wantState("running")
				w.wantWrites()
			})
		})
	}
}

// syncScenarios runs each scenario with secret/web, and with configmap/web too if its name says so.
func syncScenarios(t *testing.T, scenarios map[string]func(w *syncWorld)) {
	t.Parallel()
	for name, play := range scenarios {
		args := "secret/web shop"
		if strings.HasPrefix(name, "two objects") {
			args += ";configmap/web -allow flags=* flags"
		}
		t.Run(name, func(t *testing.T) { syncTest(t, args, play) })
	}
}

const chartData = `{metadata: {annotations: {confman/owner: sync}}, data: {A: Y2hhbmdlbWU=}}` // changeme

// TestSyncStalePods checks that an object is running only if its pods have the data.
func TestSyncStalePods(t *testing.T) {
	syncScenarios(t, map[string]func(w *syncWorld){
		"replaced in mid-rollout": func(w *syncWorld) {
			w.deploy(webPath)
			w.set("A=2")
			w.run(time.Second)
			w.replace(webPath)
			w.wantOutcome("running")
			w.wantValues(webPath, "2 2")
			w.wantLogged("restarting", 2)
		},
		"replaced again and again": func(w *syncWorld) {
			w.deploy(webPath)
			w.checked = func() {
				if w.inTemplate(webPath) != "" {
					w.replace(webPath)
				}
			}
			w.set("A=2")
			w.wantOutcome("failed: .*kubectl -n shop rollout restart deployment/web$")
			w.run(time.Minute)
			w.wantLogged("restarting", 2)
			w.put(webPath, "spec: {template: {metadata: {annotations: {restartedAt: now}}}}")
			w.until("running", func() bool { return w.state() == stateRunning })
			w.wantValues(webPath, "2 2")
		},
		"reset by Helm": func(w *syncWorld) {
			w.deploy(webPath, workerPath)
			defer w.keepsPods(workerPath)()
			for i := range 2 { // each period gets its restart
				w.pass()
				w.put("secrets/web", chartData)
				w.setImage(webPath, fmt.Sprint("app", i))
				w.run(10 * time.Second)
				w.wantData(kubeData{"A": "1"})
				w.wantState("starting")
				w.wantOutcome("running")
				w.wantValues(webPath, "1 1")
				w.wantLogged("restarting", i+1)
			}
		},
		"overwritten forever": func(w *syncWorld) {
			w.deploy(webPath)
			w.checked = func() { w.put("secrets/web", chartData) }
			w.set("A=2")
			w.run(5 * time.Minute)
			w.wantState("failed: .*other data")
			w.wantLogged("restarting", 1+maxCorrections)
		},
		"scaled up during a bad rollout": func(w *syncWorld) {
			for _, bad := range []string{"wrong", "hang"} {
				w.deploy(webPath)
				w.put(webPath, "spec: {replicas: 4}")
				w.settle()
				w.set("A=" + bad)
				w.run(time.Second)
				w.put(webPath, "spec: {replicas: 8}")
				w.run(2 * time.Second)
				w.set("A=1")
				w.wantOutcome("running")
				w.wantValues(webPath, "1 1 1 1 1 1 1 1")
			}
		},
		"scaled up with pods that heal": func(w *syncWorld) {
			w.deploy(webPath)
			old := w.uids(webPath)
			w.set("A=crash")
			w.run(time.Second)
			w.put(webPath, "spec: {replicas: 4}")
			w.wantOutcome("failed")
			w.run(time.Minute)
			w.wantValues(webPath, "1 1 1 1")
			if !slices.Equal(w.uids(webPath)[:2], old) {
				w.t.Error("pods with the current data were replaced")
			}
		},
		"an old container restarts during a bad rollout": func(w *syncWorld) {
			w.deploy(webPath)
			w.set("A=hang")
			w.run(5 * time.Second)
			w.podsOf(webPath)[0].container.crash()
			w.run(5 * time.Second)
			w.wantValues(webPath, "hang 1 hang")
			w.set("A=1")
			w.wantOutcome("running")
			w.wantValues(webPath, "1 1")
		},
		"paused before sync saw it": func(w *syncWorld) {
			w.deploy(webPath)
			for i, restart := range []func(){func() {}, w.restart} {
				w.put(webPath, "{metadata: {annotations: null}, spec: {paused: true}}")
				w.restart()
				w.set(fmt.Sprint("A=", i+2))
				restart()
				w.run(time.Minute)
				w.wantState("next-start: deployment/web has pods with earlier data")
				w.put(webPath, "spec: {paused: false}")
				w.run(10 * time.Second)
				w.wantOutcome("running")
				w.wantValues(webPath, fmt.Sprint(i+2, i+2))
			}
		},
		"rollout undo": func(w *syncWorld) {
			w.deploy(webPath)
			w.set("A=2")
			w.wantOutcome("running")
			earlier := w.inTemplate(webPath)
			w.set("A=3")
			w.wantOutcome("running")
			w.put(webPath, `{metadata: {annotations: {%[1]s: %[2]q}}, spec: {template: {metadata: {annotations: {%[1]s: %[2]q}}}}}`, w.versionAnnotation(), earlier)
			w.settle()
			w.wantState("running")
			w.wantValues(webPath, "3 3")
			w.restart()
			w.settle()
			w.wantLogged("restarting", 2)

			// The template already has the version of this data, but the pods do not.
			w.set("A=2")
			w.wantOutcome("running")
			w.wantValues(webPath, "2 2")
			w.wantLogged("restarting", 3)
		},
		"rolled back at any moment": func(w *syncWorld) {
			w.deploy(webPath)
			defer w.keepsPods(webPath)()
			for delay := range 6 {
				for _, bad := range []string{"hang", "crash", "pull", "pending"} {
					w.set("A=" + bad)
					w.run(time.Duration(delay) * time.Second)
				}
				w.set("A=1")
				w.wantOutcome("running")
			}
		},
		"a deleted pod lingers": func(w *syncWorld) {
			w.deploy(webPath)
			w.linger = 25 * time.Second
			w.set("A=2")
			w.wantOutcome("running")
			w.wantValues(webPath, "2 2")

			w.linger = time.Hour // its node is down
			w.set("A=3")
			w.wantOutcome("running")
			w.wantValues(webPath, "2 2 3 3")
		},
		"edited and deleted": func(w *syncWorld) {
			w.deploy(webPath)
			defer w.keepsPods(webPath)()
			w.put("secrets/web", `data: {A: eA==, B: eA==}`)
			w.pass()
			w.wantData(kubeData{"A": "1"})
			delete(w.api.objects, "secrets/web")
			w.settle()
			w.wantData(kubeData{"A": "1"})
			w.restart()
			w.settle()
			w.wantState("running")
		},
		"two objects change at once": func(w *syncWorld) {
			w.deploy(webPath)
			flags := w.sync.objects[1]
			flags.receive(0, w.newLayer(flags, 0, "B=2"))
			w.set("A=2")
			w.wantWrites("secrets/web", "configmaps/web", webPath)
			w.wantOutcome("running")
		},
	})
}

// TestSyncNextStart checks the users that sync cannot restart, alone and beside one that it can.
func TestSyncNextStart(t *testing.T) {
	t.Parallel()
	const barePod = `{metadata: {labels: {pod-template-hash: 5d4}, ownerReferences: [{kind: ReplicaSet, name: rollout-5d4, controller: true}]},
		spec: {containers: [{name: app, envFrom: [{secretRef: {name: web}}]}]},
		status: {containerStatuses: [{name: app, ready: true, state: {running: {}}}]}}`
	for _, tc := range []struct{ path, patch string }{
		{workerPath, `spec: {paused: true}`},
		{workerPath, `spec: {replicas: 0}`},
		{dbPath, `spec: {updateStrategy: {type: OnDelete}}`},
		{dbPath, `spec: {updateStrategy: {rollingUpdate: {partition: 2}}}`},
		{dbPath, `metadata: {ownerReferences: [{kind: Cluster, name: db, controller: true}]}`},
		{"pods/rollout-5d4-x", barePod},
	} {
		t.Run(truncate(tc.patch, 50), func(t *testing.T) {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy()
				if tc.patch != barePod {
					w.deploy(tc.path)
				}
				w.put(tc.path, "%s", tc.patch)
				w.settle()
				defer w.keepsPods(tc.path)()
				w.set("A=2")
				w.wantOutcome("next-start: .*(worker|db|rollout)")

				w.addWorkload(webPath)
				w.settle()
				w.set("A=3")
				w.wantOutcome("next-start")
				w.wantValues(webPath, "3 3")
				w.set("A=crash")
				w.wantOutcome("failed")
				if strings.Contains(tc.patch, "Cluster") && slices.Contains(w.api.writes, tc.path) {
					t.Error("an operator's workload was changed")
				}
			})
		})
	}

	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy(dbPath)
		w.put(dbPath, `spec: {updateStrategy: {rollingUpdate: {partition: 1}}}`)
		w.set("A=2")
		w.wantOutcome("next-start")
		w.wantValues(dbPath, "1 2")
		w.restart()
		w.settle()
		w.wantState("next-start")
		w.put(dbPath, `spec: {updateStrategy: null}`)
		w.put("pods/job", "%s", barePod) // has the current data
		w.settle()
		w.wantState("running")
		w.put("pods/job", "status: {phase: Succeeded}")
		w.set("A=3")
		w.wantOutcome("running")
	})
	syncTest(t, "secret/web -no-restart shop", func(w *syncWorld) {
		w.addWorkload(webPath)
		w.api.faults["GET pods"] = http.StatusForbidden
		w.pass()
		w.set("A=2")
		w.wantState("next-start$")
		w.wantWrites("secrets/web", "secrets/web")
	})
}

const webCrashed = "failed: deployment/web, container app: exit status 3$"

func TestSyncFailedRollout(t *testing.T) {
	t.Parallel()
	for value, state := range map[string]string{"crash": webCrashed, "hang": "failed: .*not ready after 1m0s$"} {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			w.deploy(webPath, workerPath)
			w.setImage(workerPath, "tolerant")
			w.settle()
			defer w.keepsPods(webPath)()
			w.set("A=" + value)
			if report := w.wantOutcome(state); report.Revision != 1 || report.Seen != 2 {
				t.Errorf("got %+v", report)
			}
			w.wantData(kubeData{"A": "1"})
			w.settle()
			w.wantValues(workerPath, "1 1")

			// The failure lasts until the next change of the data.
			w.settle()
			w.set("A="+value, "AGE_RECIPIENTS=age1")
			if report := w.wantState(state); report.Revision != 1 {
				t.Errorf("got the revision %d, want the last good one", report.Revision)
			}
			w.set("A=1")
			w.wantState("running")
			w.wantWrites()
		})
	}
}

// TestSyncRestores checks when a failure restores earlier data, and which.
func TestSyncRestores(t *testing.T) {
	skipIfShort(t)
	restores := func(w *syncWorld, want string) {
		w.t.Helper()
		w.wantOutcome(webCrashed)
		w.run(2 * time.Minute)
		w.wantState("failed")
		w.wantData(kubeData{"A": want})
	}
	keeps := func(w *syncWorld, want, state string) {
		w.t.Helper()
		w.run(3 * time.Minute)
		w.wantState(state)
		w.wantData(kubeData{"A": want})
		w.wantLogged("restoring", 0)
	}
	// withPendingPods rotates A while only some of the four new pods of web can be scheduled.
	withPendingPods := func(w *syncWorld, capacity int) {
		w.deploy(webPath, workerPath)
		w.put(workerPath, "spec: {replicas: 1}")
		w.put(webPath, "spec: {replicas: 4}")
		w.settle()
		w.capacity = capacity
		w.set("A=rotated")
		w.run(30 * time.Second)
	}
	syncScenarios(t, map[string]func(w *syncWorld){
		"both workloads fail": func(w *syncWorld) {
			w.deploy(webPath, workerPath)
			w.set("A=crash")
			restores(w, "1")
		},
		"unhealthy before": func(w *syncWorld) {
			w.deploy(webPath)
			w.put(webPath, "spec: {strategy: {type: Recreate}}")
			w.setImage(webPath, "broken")
			w.settle()
			w.set("A=2")
			restores(w, "2")
			w.wantLogged("restoring", 0)
		},
		"a broken image is rolling out already": func(w *syncWorld) {
			w.deploy(webPath)
			w.setImage(webPath, "broken")
			w.settle()
			w.set("A=2")
			restores(w, "2")
			w.wantLogged("restoring", 0)
		},
		"one pod crashes anyway": func(w *syncWorld) {
			w.deploy(webPath)
			w.put(webPath, "spec: {replicas: 8}")
			w.settle()
			w.podsOf(webPath)[0].container.image = "broken"
			w.podsOf(webPath)[0].container.crash()
			w.settle()
			w.set("A=crash")
			restores(w, "1")
		},
		"two changes in one rollout": func(w *syncWorld) {
			w.deploy(webPath)
			w.set("A=2")
			w.run(8 * time.Second)
			w.set("A=crash")
			restores(w, "1")
		},
		"a pod stays pending after a good change": func(w *syncWorld) {
			withPendingPods(w, 3)
			w.capacity = 0
			w.setImage(workerPath, "tolerant")
			w.set("A=crash")
			restores(w, "rotated")
		},
		"changed while sync was down": func(w *syncWorld) {
			w.deploy(webPath)
			w.restart()
			w.set("A=crash")
			restores(w, "1")
		},
		"sync restarts in mid-rollout": func(w *syncWorld) {
			w.deploy(webPath)
			w.set("A=2")
			w.wantOutcome("running")
			defer w.keepsPods(webPath)()
			w.set("A=crash")
			w.run(2 * time.Second)
			w.restart()
			restores(w, "crash")
			w.set("A=2")
			w.wantOutcome("running")
		},
		"a container needs two restarts": func(w *syncWorld) {
			w.deploy(webPath)
			w.outage = true
			w.set("A=2")
			w.run(8 * time.Second)
			w.outage = false
			w.until("a third start", func() bool { return w.podsOf(webPath)[2].container.starts == 3 })
			if w.state() != stateStarting {
				w.t.Fatal(w.state())
			}
			w.wantOutcome("running")
		},
		"another Secret is missing": func(w *syncWorld) {
			w.put("secrets/other", "data: {B: eA==}")
			w.deploy(webPath)
			w.put(webPath, `spec: {template: {spec: {containers: [{name: app, envFrom: [{secretRef: {name: web}}, {secretRef: {name: other}}]}]}}}`)
			w.settle()
			delete(w.api.objects, "secrets/other")
			w.set("A=2")
			keeps(w, "2", "starting")
			w.put("secrets/other", "data: {B: eA==}")
			w.wantOutcome("running")
		},
		"an image cannot be pulled": func(w *syncWorld) {
			w.deploy(webPath)
			w.set("A=pull")
			keeps(w, "pull", "starting")
			if pause := w.pass(); pause < 5*time.Second {
				w.t.Errorf("got a pause of %v in a stuck rollout", pause)
			}
		},
		"a broken image follows": func(w *syncWorld) {
			withPendingPods(w, 1)
			defer w.keepsPods(workerPath)()
			w.capacity = 0
			w.setImage(webPath, "broken")
			keeps(w, "rotated", "failed: deployment/web")
			w.wantLogged("template has changed", 1)
			w.setImage(webPath, "fixed")
			w.until("running", func() bool { return w.state() == stateRunning })
		},
		"an outage follows the deadline": func(w *syncWorld) {
			withPendingPods(w, 1)
			w.run(time.Minute)
			w.outage = true
			w.podsOf(webPath)[0].container.crash()
			keeps(w, "rotated", "failed: deployment/web")
			w.wantLogged("keeping the data", 1)
		},
		"an outage and a broken image follow a pass": func(w *syncWorld) {
			withPendingPods(w, 3)
			w.wantState("running")
			w.outage = true
			w.podsOf(webPath)[0].container.crash()
			w.run(time.Minute)
			w.setImage(webPath, "broken")
			w.run(time.Minute)
			w.wantData(kubeData{"A": "rotated"})
		},
		"a long rollout fails at its end": func(w *syncWorld) {
			w.deploy(dbPath)
			w.put(dbPath, "spec: {replicas: 6, progressDeadlineSeconds: 20}")
			w.settle()
			w.set("A=2")
			w.run(25 * time.Second)
			w.outage = true
			w.wantOutcome("failed: statefulset/db")
		},
		"the previous data fails too": func(w *syncWorld) {
			w.deploy(webPath)
			w.put(webPath, "spec: {strategy: {type: Recreate}}")
			w.outage = true
			w.set("A=2")
			restores(w, "2")
			w.run(5 * time.Minute)
			w.wantLogged("restoring", 1)
			w.wantLogged("putting the latest data back", 1)
			w.outage = false
			w.until("running", func() bool { return w.state() == stateRunning })
			w.wantValues(webPath, "2 2")

			w.set("A=crash")
			restores(w, "2")
		},
		"a workload that is always broken does not bring a bad change back": func(w *syncWorld) {
			w.deploy(webPath, workerPath)
			w.put(workerPath, "spec: {strategy: {type: Recreate}}")
			w.setImage(workerPath, "broken")
			w.settle()
			w.set("A=crash")
			restores(w, "1")
		},
		"two objects, of which the second breaks": func(w *syncWorld) {
			flags := w.sync.objects[1]
			w.setOf(flags, "B=1")
			w.deploy(webPath)
			w.put(webPath, "spec: {strategy: {type: Recreate}}")
			w.set("A=2")
			w.run(3 * time.Second)
			w.setOf(flags, "B=crash")
			w.wantOutcome("running")
			w.wantValues(webPath, "2 2")
			w.syncedObject = flags
			w.wantOutcome(webCrashed)
			w.wantData(kubeData{"B": "1"})
		},
		"two objects, of which the first breaks": func(w *syncWorld) {
			flags := w.sync.objects[1]
			w.setOf(flags, "B=1")
			w.deploy(webPath)
			w.put(webPath, "spec: {strategy: {type: Recreate}}")
			w.set("A=crash")
			w.run(3 * time.Second)
			w.setOf(flags, "B=2")
			restores(w, "1")
			w.wantValues(webPath, "1 1")
		},
		"two objects, of which one is foreign": func(w *syncWorld) {
			w.put("configmaps/web", "data: {B: one}")
			w.deploy(webPath)
			w.put("configmaps/web", "data: {B: two}")
			w.set("A=crash")
			restores(w, "1")
		},
		"a StatefulSet heals itself": func(w *syncWorld) {
			w.deploy(dbPath)
			w.set("A=crash")
			w.wantOutcome("failed: statefulset/db, container app")
			w.set("A=1")
			w.wantOutcome("running")
			w.wantValues(dbPath, "1 1")
		},
	})
}

func TestSyncStuckStatefulSet(t *testing.T) {
	t.Parallel()
	for next, patience := range map[string]time.Duration{"1": probationPeriod, "3": time.Minute} {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			w.deploy(dbPath)
			w.set("A=hang")
			w.run(8 * time.Second)
			w.set("A=" + next)
			w.run(patience - time.Second)
			w.wantState("starting")
			w.run(4 * time.Second)
			w.wantState("failed: .*kubectl -n shop delete pod db-1$")
			w.remove(w.podsOf(dbPath)[1])
			w.until("running", func() bool { return w.state() == stateRunning })
			w.wantValues(dbPath, next+" "+next)
		})
	}
}

// TestSyncRequiredKeys checks that a change cannot remove a key without which a pod cannot start.
func TestSyncRequiredKeys(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		kind, spec string
		refused    bool
	}{
		{kubeSecret, `containers: [{env: [{valueFrom: {secretKeyRef: {name: web, key: A}}}]}]`, true},
		{kubeSecret, `containers: [{env: [{valueFrom: {secretKeyRef: {name: web, key: A, optional: true}}}]}]`, false},
		{kubeSecret, `containers: [{env: [{valueFrom: {secretKeyRef: {name: web, key: NEVER}}}]}]`, false},
		{kubeSecret, `containers: [{env: [{valueFrom: {configMapKeyRef: {name: web, key: A}}}]}]`, false},
		{kubeSecret, `volumes: [{secret: {secretName: web, items: [{key: A}]}}]`, true},
		{kubeSecret, `volumes: [{secret: {secretName: web, items: [{key: A}], optional: true}}]`, false},
		{kubeConfigMap, `initContainers: [{env: [{valueFrom: {configMapKeyRef: {name: web, key: A}}}]}]`, true},
		{kubeConfigMap, `volumes: [{projected: {sources: [{configMap: {name: web, items: [{key: A}]}}]}}]`, true},
	} {
		for path, format := range map[string]string{webPath: "spec: {template: {spec: {%s}}}", "pods/job": "spec: {%s}"} {
			for _, flag := range []string{"", "-no-restart"} {
				syncTest(t, tc.kind+"/web shop "+flag, func(w *syncWorld) {
					w.put(path, format, tc.spec)
					w.pass() // a creation is never refused
					w.set("B=2")
					if !tc.refused {
						w.wantData(kubeData{"B": "2"})
						return
					}
					w.wantOutcome("failed: (deployment/web|pod/job) needs the key A")
					w.wantData(kubeData{"A": "1"})

					// Nor is a repair.
					delete(w.api.objects, tc.kind+"s/web")
					w.pass()
					w.wantData(kubeData{"A": "1"})
					w.restart()
					w.pass()
					w.wantOutcome("failed: .* needs the key A")
					w.wantData(kubeData{"A": "1"})

					delete(w.api.objects, path)
					w.pass()
					w.wantData(kubeData{"B": "2"})
				})
			}
		}
	}

	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.put(webPath, `spec: {replicas: 1, template: {spec: {containers: [{name: app}], volumes: [{secret: {secretName: web, items: [{key: B}]}}]}}}`)
		w.wantOutcome("failed: deployment/web needs the key B, which the settings lack")
		w.set("A=1", "B=2")
		w.wantOutcome("running")
	})
}

// TestSyncRandomSchedules changes the settings and the cluster at random. Whenever sync reports
// running, every container must have the latest value. In the end, a good value must roll out and
// restarts must stop.
func TestSyncRandomSchedules(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	random := seededRand(t)
	for range slowRounds(8, 500) {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			paths, latest := []string{webPath, workerPath, dbPath}[random.IntN(2):][:2], "1"
			w.deploy(paths...)
			w.checked = func() {
				isOther := func(value string) bool { return value != latest }
				if values := w.values(""); w.state() == stateRunning && slices.ContainsFunc(strings.Fields(values), isOther) {
					t.Fatalf("%s is running, but the containers have %s", latest, values)
				}
			}
			for range 12 {
				path, value := paths[random.IntN(2)], []string{"1", "2", "3", "crash", "hang"}[random.IntN(5)]
				set := func() { latest = value; w.set("A=" + value) }
				withPod := func(f func(*fakePod)) {
					if pods := w.podsOf(path); pods != nil {
						f(pods[random.IntN(len(pods))])
					}
				}
				actions := []func(){
					set, set, set,
					func() { w.replace(path) },
					func() { w.put("secrets/web", chartData) },
					func() { delete(w.api.objects, "secrets/web") },
					func() { w.put(path, "spec: {replicas: %d}", random.IntN(5)) },
					func() { w.put(workerPath, "spec: {paused: %v}", random.IntN(2) == 0) },
					func() { w.setImage(path, "app"+value) },
					func() { withPod(w.remove) },
					func() { withPod(func(p *fakePod) { p.container.crash() }) },
				}
				action := random.IntN(len(actions))
				w.sync.log.printf("(action %d with %s and %s; the containers have %s)", action, path, value, w.values(""))
				actions[action]()
				w.run(time.Second << random.IntN(6))
			}

			for _, path := range paths {
				w.put(path, "spec: {paused: false, replicas: 2}")
			}
			latest = "good"
			w.set("A=good")
			w.until("running", func() bool {
				if _, name, isStuck := strings.Cut(w.state(), "delete pod "); isStuck {
					for _, p := range w.podsOf(dbPath) {
						if p.name == name && !p.container.ready && p.container.env["A"] == "hang" {
							w.remove(p)
						}
					}
				}
				return w.state() == stateRunning
			})
			w.api.writes = nil
			w.run(30 * time.Second)
			w.wantWrites()
		})
	}
}

// TestSyncFindsWorkloads checks each way in which a pod can use an object.
func TestSyncFindsWorkloads(t *testing.T) {
	t.Parallel()
	for spec, kind := range map[string]string{
		`containers: [{envFrom: [{secretRef: {name: web}}]}]`:                 kubeSecret,
		`initContainers: [{env: [{valueFrom: {secretKeyRef: {name: web}}}]}]`: kubeSecret,
		`volumes: [{secret: {secretName: web}}]`:                              kubeSecret,
		`volumes: [{projected: {sources: [{secret: {name: web}}]}}]`:          kubeSecret,
		`containers: [{envFrom: [{configMapRef: {name: web}}]}]`:              kubeConfigMap,
		`containers: [{env: [{valueFrom: {configMapKeyRef: {name: web}}}]}]`:  kubeConfigMap,
		`volumes: [{configMap: {name: web}}]`:                                 kubeConfigMap,
		`volumes: [{projected: {sources: [{configMap: {name: web}}]}}]`:       kubeConfigMap,
		`volumes: [{name: web, secret: {secretName: other}}]`:                 "",
		`imagePullSecrets: [{name: web}]`:                                     "",
	} {
		for _, synced := range []string{kubeSecret, kubeConfigMap} {
			syncTest(t, synced+"/web shop", func(w *syncWorld) {
				w.put("deployments/app", "spec: {template: {spec: {%s}}}", spec)
				w.pass()
				if restarted := w.inTemplate("deployments/app") != ""; restarted != (kind == synced) {
					t.Errorf("%s/web with %s: restarted = %v", synced, spec, restarted)
				}
			})
		}
	}
}

func TestSyncOwnership(t *testing.T) {
	t.Parallel()
	for _, metadata := range []string{`annotations: {confman/owner: other}`, `annotations: {meta.helm.sh/release-name: shop}`} {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			w.addWorkload(webPath)
			w.put("secrets/web", `{metadata: {labels: {team: shop}, %s}, data: {OLD: eA==}}`, metadata)
			w.run(20 * time.Second)
			w.wantState("failed: .*declare a new name.*kubectl -n shop annotate --overwrite secret/web confman/owner=sync$")
			w.wantWrites()

			w.put("secrets/web", `metadata: {annotations: {confman/owner: sync}}`)
			w.pass()
			w.wantOutcome("running")
			w.wantData(kubeData{"A": "1"})
			w.wantValues(webPath, "1 1")
			if w.field("secrets/web", "metadata", "labels", "team") != "shop" {
				t.Error("the label is gone")
			}
		})
	}
}

func TestSyncAPIErrors(t *testing.T) {
	t.Parallel()
	for status, pauses := range map[int][]time.Duration{
		401: {1, 2, 4, 8, 10, 10}, 409: {1, 2}, 429: {1, 2}, 503: {1, 2}, 403: {10, 10}, 413: {10, 10}, 422: {10, 10},
	} {
		for _, request := range []string{"GET secrets/web", "PATCH secrets/web", "GET daemonsets", "PATCH " + webPath} {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(webPath, workerPath)
				w.put(webPath, "metadata: {annotations: null}") // as if sync had never seen it
				w.api.faults[request] = status
				w.receive(0, w.newLayer(w.syncedObject, 0, "A=2"))
				w.tick()
				for _, want := range pauses {
					if request == "PATCH "+webPath { // the other workload is rolling out
						want = 1
					}
					if got := w.pass(); got != want*time.Second {
						t.Errorf("%d for %s: got a pause of %v, want %ds", status, request, got, want)
					}
				}
				if pauses[0] == 10 {
					w.wantOutcome(fmt.Sprint("failed: .*", status))
				} else {
					w.wantState("starting")
				}
				if status != http.StatusConflict {
					w.wantLogged("private details", 1)
				}
				if request == "PATCH "+webPath {
					w.settle()
					w.wantValues(workerPath, "2 2")
				}

				clear(w.api.faults)
				w.pass()
				w.wantOutcome("running")
				w.wantValues("", "2 2 2 2")
			})
		}
	}
}

// TestSyncRequests checks that objects share the lists, which have pages, and that Retry-After
// delays the next request.
func TestSyncRequests(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop;configmap/web shop", func(w *syncWorld) {
		w.deploy(webPath)
		w.api.tokens = nil
		w.pass()
		if len(w.api.tokens) != 6 {
			t.Errorf("a pass took %d requests, want 4 lists and 2 objects", len(w.api.tokens))
		}

		for i := range 300 {
			w.put(fmt.Sprint("deployments/a", i), "spec: {template: {spec: {}}}")
		}
		w.api.tokens = nil
		w.receive(0, w.newLayer(w.syncedObject, 0, "A=2"))
		time.Sleep(syncQuietPeriod)
		w.pass()
		if w.inTemplate(webPath) == "" || len(w.api.tokens) != 9 {
			t.Errorf("got the mark %q after %d requests, want a second page and two writes", w.inTemplate(webPath), len(w.api.tokens))
		}

		w.api.faults["GET deployments"], w.api.retryAfter = http.StatusTooManyRequests, "42"
		start := time.Now()
		w.pass()
		if time.Since(start) != 42*time.Second {
			t.Errorf("the next request came after %v", time.Since(start))
		}
	})
}

// TestSyncLog checks that errors that alternate during an outage are logged once each.
func TestSyncLog(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop;configmap/web shop", func(w *syncWorld) {
		w.deploy()
		w.log = nil
		for i := range 100 {
			w.api.faults["GET pods"] = []int{500, 503, 429}[i%3]
			w.sync.log.problem("read tcp 10.0.0.1:%d->10.0.0.2:5000: connection reset", 40000+i)
			w.run(10 * time.Second)
		}
		if len(w.log) != 4 {
			t.Errorf("got %d lines, want 4", len(w.log))
		}
		time.Sleep(time.Hour)
		w.pass()
		w.wantLogged("500", 3) // the port, and both outages
	})
}

// TestSyncQuietPeriod checks that a burst of changes leads to one write, a second after the last.
func TestSyncQuietPeriod(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy()
		w.watcher, w.sync.objects = &layerWatcher{changes: make(chan layerChange)}, nil
		go w.sync.follow(w.t.Context())
		go w.sync.forwardChanges(w.t.Context(), w.syncedObject)
		wait := func(d time.Duration) { time.Sleep(d); synctest.Wait() }
		wait(time.Second)
		for i := range 15 { // longer than the idle poll
			w.watcher.changes <- layerChange{0, w.newLayer(w.syncedObject, 0, fmt.Sprint("B=", i)), make(chan struct{})}
			wait(999 * time.Millisecond)
			w.wantState("starting")
			w.wantWrites()
		}
		wait(time.Millisecond + syncGatherDelay)
		w.wantWrites("secrets/web")
		w.wantData(kubeData{"B": "14"})
	})
}

// TestSyncWebhook checks that data that a webhook has changed fails the change, and restarts nothing.
func TestSyncWebhook(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy(webPath)
		w.api.admit = func(string) { w.put("secrets/web", "data: {INJECTED: eA==}") }
		w.set("A=2")
		w.pass()
		w.wantOutcome("failed: an admission webhook")
		w.wantWrites("secrets/web", "secrets/web")

		w.api.admit = nil
		w.pass()
		w.wantOutcome("running")
		w.wantData(kubeData{"A": "2"})
	})
}

// TestSyncResumes checks that a workload that sync has never seen is restarted even if sync exits
// between writing the object and the template.
func TestSyncResumes(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy(webPath)
		w.replace(webPath)
		old := w.stored
		w.api.admit = func(path string) {
			if path == "secrets/web" {
				w.api.faults["PATCH "+webPath] = http.StatusServiceUnavailable
			}
		}
		w.set("A=2")
		clear(w.api.faults)
		w.restart()
		w.wantOutcome("running")
		w.wantValues(webPath, "2 2")

		// The write had a precondition.
		if _, err := w.sync.kube.replaceData(t.Context(), w.object, old, kubeData{"A": "3"}); err == nil {
			t.Error("a write based on an old read succeeded")
		}
	})
}

// TestSyncVersion pins the annotations that earlier releases wrote. Any other version would restart
// every workload after an upgrade.
func TestSyncVersion(t *testing.T) {
	t.Parallel()
	o := kubeObject{metadata: kubeMetadata{UID: "uid"}, data: kubeData{"B": "2", "A": "1"}}
	if got, want := o.version(), "9c5cbe23fb4a6ac4cfee260232b30962"; got != want {
		t.Errorf("got the version %s, want %s", got, want)
	}
}

// podKubeClient returns the client of a pod in the cluster at address, and the directory of its
// service account. Its ca.crt does not match any server.
func podKubeClient(t *testing.T, address string) (kube *kubeClient, dir string) {
	dir = t.TempDir()
	oldCA, _ := writeCertificate(t, t.TempDir(), 1)
	token := newFakeIssuer(t).sign(`{"sub": "system:serviceaccount:shop:sync"}`)
	for name, content := range map[string]string{"ca.crt": text(t, oldCA), "namespace": "shop", "token": token} {
		writeFile(t, filepath.Join(dir, name), content)
	}
	host, port, _ := net.SplitHostPort(address)
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	kube, err := newKubeClient(dir)
	if err != nil {
		t.Fatal(err)
	}
	return kube, dir
}

// A slowTransport responds after a delay, as an API server with slow admission webhooks does.
type slowTransport struct {
	http.RoundTripper
	delay time.Duration
}

func (s slowTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !sleepContext(r.Context(), s.delay) {
		return nil, r.Context().Err()
	}
	return s.RoundTripper.RoundTrip(r)
}

// TestSyncSlowWebhooks checks that a write may take as long as the API server allows, but no longer.
func TestSyncSlowWebhooks(t *testing.T) {
	kube, _ := podKubeClient(t, "127.0.0.1:1") // never dialed
	synctest.Test(t, func(t *testing.T) {
		for delay, succeeds := range map[time.Duration]bool{59 * time.Second: true, 2 * time.Minute: false} {
			kube.http.Transport = slowTransport{newFakeKubernetes(), delay}
			_, err := kube.createObject(t.Context(), kubeName{kubeSecret, "web"}, nil, kubeData{"A": "1"})
			if (err == nil) != succeeds {
				t.Errorf("a response after %v: got %v", delay, err)
			}
		}
	})
}

// TestSyncRotatedCA checks that the client trusts a new ca.crt without a restart.
func TestSyncRotatedCA(t *testing.T) {
	server := httptest.NewUnstartedServer(newFakeKubernetes())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	kube, dir := podKubeClient(t, server.Listener.Addr().String())
	if _, _, err := kube.listPods(t.Context()); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("with another CA: got %v", err)
	}
	writeFile(t, filepath.Join(dir, "ca.crt"), encodeCertificates(server.Certificate()))
	if _, _, err := kube.listPods(t.Context()); err != nil {
		t.Error(err)
	}
}

// TestSyncCommand runs the command against a real node and the fake API server.
func TestSyncCommand(t *testing.T) {
	t.Parallel()
	n, api := sharedNode(t), newFakeKubernetes()
	server := httptest.NewTLSServer(api)
	defer server.Close()
	s := newShell(t, adminKey, n)
	s.mustRun("set", "sync-command", "AGE_RECIPIENTS="+s.newAgeKey("age.key"), "A=1")
	if code, _, stderr := s.run("hunter2", "set", "sync-command", "-secret", "PASSWORD"); code != 0 {
		t.Fatal(stderr)
	}
	issuer := newFakeIssuer(t)
	token := func(id int) string {
		return issuer.sign(`{"sub": "system:serviceaccount:shop:sync"}`, "jti", fmt.Sprint(id))
	}
	s.useKubernetes(server.Listener.Addr().String(), server.Certificate(), "shop", token(1))
	svc := s.startSync("secret/typo sync-comand", "configmap/web sync-command", "secret/web sync-command")
	s.waitForPrograms("sync-command", `(?s)configmap/web@shop +\S+ +failed: .*ConfigMap.*secret/web@shop +\S+ +next-start`)
	svc.waitForLog("secret/typo: .*confman ls")
	ids := func() []string {
		return found(s.mustRun("programs", "sync-command", "-json"), `"id":"(\w+)","name":"secret/web@`)
	}
	before := ids()
	svc.stopSync()

	// The new process takes over the report. It has the private key in a variable.
	s.mustRun("set", "sync-command", "A=0")
	s.env = append(s.env, "CONFMAN_AGE_KEY_FILE=", "CONFMAN_AGE_KEY="+text(t, filepath.Join(s.dir, "age.key")))
	svc = s.startSync("secret/web sync-command")
	svc.waitForLog("updated")
	s.waitForPrograms("sync-command", `\A.*\nsecret/web@shop +\S+ +next-start.*\n\z`)
	if after := ids(); len(after) != 1 || !slices.Equal(before, after) {
		t.Errorf("got the IDs %q, then %q", before, after)
	}
	rotated := token(2)
	s.replaceFile("token", rotated)
	s.wantExit(0, "", "set sync-command A=2 -wait 1m", "nothing checked the change in secret/web@shop")
	svc.stopSync()

	api.mu.Lock()
	defer api.mu.Unlock()
	encode := func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	if got := api.objects["secrets/web"]["data"].(kubeFields); !maps.Equal(got, kubeFields{"A": encode("2"), "PASSWORD": encode("hunter2")}) {
		t.Errorf("got the data %v", got)
	}
	if api.tokens[len(api.tokens)-1] != "Bearer "+rotated {
		t.Error("the rotated token was not used")
	}
	if fileExists(cacheDirIn(s.dir)) {
		t.Error("sync has used the disk cache")
	}
}

// useKubernetes gives the shell what a pod has to reach an API server.
func (s *shell) useKubernetes(address string, ca *x509.Certificate, namespace, token string) {
	host, port, _ := net.SplitHostPort(address)
	s.env = append(s.env, "KUBERNETES_SERVICE_HOST="+host, "KUBERNETES_SERVICE_PORT="+port)
	s.replaceFile("ca.crt", encodeCertificates(ca))
	s.replaceFile("namespace", namespace)
	s.replaceFile("token", token)
}

// startSync runs "confman sync" after useKubernetes, until the test ends.
func (s *shell) startSync(args ...string) *service {
	svc := s.prepareService()
	svc.cmd = s.command(append([]string{"sync", "-serviceaccount", s.dir}, args...)...)
	svc.start()
	return svc
}

func (svc *service) stopSync() {
	svc.tb.Helper()
	svc.cmd.Process.Signal(syscall.SIGTERM)
	if err := svc.cmd.Wait(); err != nil {
		svc.tb.Errorf("after SIGTERM: %v", err)
	}
}

// waitForLog waits until the complete lines of stderr match a pattern, and returns the match.
func (svc *service) waitForLog(pattern string) (match string) {
	svc.tb.Helper()
	eventually(svc.tb, waitTimeout, func() error {
		lines := completeLines(svc.errorOutput())
		if match = regexp.MustCompile(pattern).FindString(lines); match == "" {
			return fmt.Errorf("no match for %s in the log", pattern)
		}
		return nil
	})
	return match
}

// armoredSecret encrypts a value.
func armoredSecret(t *testing.T, to age.Recipient, value string) string {
	var out strings.Builder
	armored := armor.NewWriter(&out)
	w, err := age.Encrypt(armored, to)
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(w, value)
	w.Close()
	armored.Close()
	return out.String()
}

// TestKubernetesCertificate checks that pods in any Kubernetes namespace can verify the certificate
// from "init -kubernetes", also after a renewal without -namespace.
func TestKubernetesCertificate(t *testing.T) {
	t.Parallel()
	s := newHomeShell(t)
	for _, tc := range []struct{ flags, host string }{
		{"", "confman.default.svc"},
		{"-namespace infra", "confman.infra.svc"},
		{"", "confman.infra.svc.cluster.local"},
	} {
		s.okWithStderr("kubectl", "", strings.Fields("init -kubernetes "+tc.flags)...)
		chain, err := readCertificates(filepath.Join(s.dir, "api.crt"))
		if err != nil {
			t.Fatal(err)
		}
		if err := chain[0].VerifyHostname(tc.host); err != nil {
			t.Errorf("after init -kubernetes %s: %v", tc.flags, err)
		}
	}
}

// TestSyncRestartAfterRestore checks that a new process, which tries a rejected change again, can restore
// the data even if the rollout of the last restore has not ended.
func TestSyncRestartAfterRestore(t *testing.T) {
	t.Parallel()
	for seconds := range 5 {
		for _, isPrompt := range []bool{false, true} {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(webPath)
				w.set("A=crash")
				w.until("a restore", func() bool { return w.change.rejected != "" && w.api.data(w.object)["A"] == "1" })
				w.run(time.Duration(seconds) * time.Second)
				w.restart()
				if isPrompt { // the controller has yet to delete the crashing pod
					w.pass()
				}
				w.run(5 * time.Minute)
				w.wantData(kubeData{"A": "1"})
			})
		}
	}
}

// TestSyncLogOmitsSecretFields changes, replaces and removes a JSON secret.
func TestSyncLogOmitsSecretFields(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web -env dotnet shop", func(w *syncWorld) {
		client := &apiClient{delivery: w.delivery}
		for _, secret := range [][2]string{{"Tokens", `{"hidden1":1}`}, {"Tokens", `{"hidden2":1}`}, {"Other", `{"hidden3":1}`}} {
			w.revision++
			w.receive(0, jsonSecretLayer(client, int(w.revision), secret[0], secret[1]))
			time.Sleep(time.Minute)
			w.pass()
		}
		w.wantData(kubeData{"Other__hidden3": "1", "Plain": "1"})
		w.restart()
		w.set("Db/Host=db1")
		w.wantData(kubeData{"Db__Host": "db1"})
		w.wantLogged("hidden", 0)
		w.wantLogged("Tokens", 3)
		w.wantLogged("Db__Host", 1)
		w.wantLogged("-file", 0)
	})
}

// TestSyncSlashInField checks that a name with a slash, which Kubernetes refuses, is split, and that
// the warning names no field of a secret.
func TestSyncSlashInField(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web -env dotnet common,shop", func(w *syncWorld) {
		client := &apiClient{delivery: w.delivery}
		w.receive(0, jsonSecretLayer(client, 1, "Proxy", `{"hidden":{"shop/one":"a","shop/two":"b"}}`))
		w.set("Proxy/Limit=5")
		w.wantData(kubeData{"Proxy__hidden__shop__one": "a", "Proxy__hidden__shop__two": "b", "Proxy__Limit": "5", "Plain": "1"})
		w.wantLogged("-file", 1)
		w.wantLogged("hidden", 0)
	})
}

// TestSyncOtherAlphabets checks that an object lacks the names that Kubernetes refuses, and that the
// warning names no field of a secret.
func TestSyncOtherAlphabets(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"secret", "configmap"} {
		syncTest(t, kind+"/web shop", func(w *syncWorld) {
			w.set("fee/север=1", "fee/запад=2", "NAME=shop")
			w.wantData(kubeData{"NAME": "shop"})
			w.wantLogged("FEE_ЗАПАД, FEE_СЕВЕР", 1)
		})
	}
	syncTest(t, "secret/web -env dotnet shop", func(w *syncWorld) {
		w.revision++
		w.receive(0, jsonSecretLayer(&apiClient{delivery: w.delivery}, int(w.revision), "Tokens", `{"тайна":1,"a":2}`))
		time.Sleep(time.Minute)
		w.pass()
		w.wantData(kubeData{"Tokens__a": "2", "Plain": "1"})
		w.wantLogged("left out Tokens", 1)
		w.wantLogged("тайна", 0)
	})
}

// TestSyncSeveralGates checks which gate a pod with two gates and two containers fails.
func TestSyncSeveralGates(t *testing.T) {
	t.Parallel()
	var p syncedPod
	for _, step := range []struct {
		isReady     bool // the second container
		a, b, fails string
		isLost      bool
	}{
		{false, "False", "True", "", false},
		{true, "True", "Unknown", "b", false},
		{true, "False", "False", "b", false},
		{true, "False", "True", "a", true},
		{true, "True", "True", "", false},
	} {
		var listed kubePod
		err := json.Unmarshal(fmt.Appendf(nil, `{
			"spec": {"containers": [{"name": "proxy"}, {"name": "app"}], "readinessGates": [{"conditionType": "a"}, {"conditionType": "b"}]},
			"status": {
				"containerStatuses": [{"name": "proxy", "ready": true, "state": {"running": {}}}, {"name": "app", "ready": %t, "state": {"running": {}}}],
				"conditions": [{"type": "a", "status": %q, "lastTransitionTime": null}, {"type": "b", "status": %q}]}}`,
			step.isReady, step.a, step.b), &listed)
		if err != nil {
			t.Fatal(err)
		}
		p.update(listed, time.Now(), time.Now())
		if p.failingGate != step.fails || p.hasLostGate() != step.isLost {
			t.Errorf("%+v: got the gate %q, lost: %t", step, p.failingGate, p.hasLostGate())
		}
	}
}
