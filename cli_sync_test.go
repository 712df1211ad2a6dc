// Tests of "confman sync" without Kubernetes. A fake API server stores objects, and each test plays
// the controllers. cli_sync_integration_test.go uses the real ones.

package main

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
	"go.yaml.in/yaml/v3"
)

// A fakeKubernetes is an API server for one namespace. It implements merge patches, preconditions
// and generations, and nothing else.
type fakeKubernetes struct {
	mu       sync.Mutex
	objects  map[string]kubeFields // by "secrets/web"
	revision int
	writes   []string       // the objects that requests have changed
	faults   map[string]int // the status of requests such as "PATCH secrets/web"
	tokens   []string       // of the requests
	admit    func()         // if set, runs after each write, as a mutating webhook
}

func newFakeKubernetes() *fakeKubernetes {
	return &fakeKubernetes{objects: map[string]kubeFields{}, faults: map[string]int{}}
}

func (k *fakeKubernetes) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	k.ServeHTTP(w, r)
	return w.Result(), nil
}

func (k *fakeKubernetes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	k.mu.Lock()
	defer k.mu.Unlock()
	_, path, _ := strings.Cut(r.URL.Path, "/namespaces/shop/")
	k.tokens = append(k.tokens, r.Header.Get("Authorization"))
	var body kubeFields
	json.NewDecoder(r.Body).Decode(&body)
	metadata, _ := body["metadata"].(kubeFields)
	fault := k.faults[r.Method+" "+path]
	if r.Method == "POST" {
		path += "/" + metadata["name"].(string)
	}
	old := k.objects[path]

	switch {
	case fault != 0:
		http.Error(w, `{"message": "private details"}`, fault)
	case !strings.Contains(path, "/"):
		var items []kubeFields
		for _, name := range slices.Sorted(maps.Keys(k.objects)) {
			if strings.HasPrefix(name, path+"/") {
				items = append(items, k.objects[name])
			}
		}
		json.NewEncoder(w).Encode(kubeFields{"items": items})
	case old == nil && r.Method != "POST":
		http.NotFound(w, r)
	case r.Method == "GET":
		json.NewEncoder(w).Encode(old)
	case old != nil && metadata["resourceVersion"] != old["metadata"].(kubeFields)["resourceVersion"]:
		w.WriteHeader(http.StatusConflict)
	default:
		k.writes = append(k.writes, path)
		if k.merge(path, body); k.admit != nil {
			k.admit()
		}
		json.NewEncoder(w).Encode(k.objects[path])
	}
}

// merge applies a merge patch to an object, and creates it if necessary.
func (k *fakeKubernetes) merge(path string, patch kubeFields) {
	k.revision++
	if k.objects[path] == nil {
		k.objects[path] = kubeFields{"metadata": kubeFields{"name": filepath.Base(path), "uid": fmt.Sprint("uid-", k.revision)}}
	}
	var apply func(to, from kubeFields)
	apply = func(to, from kubeFields) {
		for name, value := range from {
			if fields, isObject := value.(kubeFields); isObject {
				if to[name] == nil {
					to[name] = kubeFields{}
				}
				apply(to[name].(kubeFields), fields)
			} else if to[name] = value; value == nil {
				delete(to, name)
			}
		}
	}
	apply(k.objects[path], patch)
	metadata := k.objects[path]["metadata"].(kubeFields)
	metadata["resourceVersion"] = fmt.Sprint(k.revision)
	if patch["spec"] != nil {
		metadata["generation"] = k.revision
	}
}

// A syncWorld is a syncer, its settings and a fake cluster, in a bubble with fake time.
type syncWorld struct {
	*syncer
	t        *testing.T
	api      *fakeKubernetes
	revision int
	log      []string
}

// syncTest runs test in a world where sync is about to start with an argument.
func syncTest(t *testing.T, arg string, test func(w *syncWorld)) {
	tokenFile := filepath.Join(t.TempDir(), "token")
	writeFile(t, tokenFile, "first")
	synctest.Test(t, func(t *testing.T) {
		spec, err := parseSyncSpec(arg, probationPeriod)
		if err != nil {
			t.Fatal(err)
		}
		w := &syncWorld{t: t, api: newFakeKubernetes()}
		w.syncer = newSyncer(spec, &kubeClient{http: &http.Client{Transport: w.api}, tokenFile: tokenFile, namespace: "shop", account: "sync"})
		for i := range spec.refs {
			w.latest = append(w.latest, w.newLayer(i, "A=1"))
		}
		w.restart()
		test(w)
	})
}

// restart replaces the syncer, as if the process had restarted.
func (w *syncWorld) restart() {
	latest := w.latest
	w.syncer = newSyncer(w.syncSpec, w.kube)
	w.latest = latest
	w.warn = func(format string, args ...any) { w.log = append(w.log, fmt.Sprintf(format, args...)) }
}

func (w *syncWorld) newLayer(index int, settings ...string) layer {
	w.revision++
	l := layer{Entries: map[string]typedValue{}, ETag: fmt.Sprintf(`"%d"`, w.revision)}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		l.Entries[key] = typedValue{value, "string"}
	}
	client := apiClient{delivery: w.delivery, limits: w.limits}
	return client.prepareLayer(w.refs[index], l).decrypt()
}

// set replaces the settings of the last layer, and makes a pass.
func (w *syncWorld) set(settings ...string) {
	w.receive(len(w.refs)-1, w.newLayer(len(w.refs)-1, settings...))
	w.pass()
}

func (w *syncWorld) pass() time.Duration { return w.step(w.t.Context()) }

// after lets time go by, and makes a pass.
func (w *syncWorld) after(d time.Duration) {
	time.Sleep(d)
	w.pass()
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

// addWorkload adds a healthy workload with two replicas that uses secret/web.
func (w *syncWorld) addWorkload(path string) {
	w.put(path, `spec: {replicas: 2, template: {spec: {containers: [{envFrom: [{secretRef: {name: web}}]}]}}}`)
	w.setCounts(path, 2, 2)
}

// setCounts plays the controller of any kind of workload.
func (w *syncWorld) setCounts(path string, updated, available int) {
	w.put(path, `status: {observedGeneration: %s, replicas: 2, desiredNumberScheduled: 2,
		updatedReplicas: %[2]d, updatedNumberScheduled: %[2]d, availableReplicas: %[3]d, numberAvailable: %[3]d}`,
		w.field(path, "metadata", "generation"), updated, available)
}

// setPod gives a workload one pod with its current template, whose container has a status.
func (w *syncWorld) setPod(path, status string) {
	kind, name, _ := strings.Cut(path, "s/")
	owner := fmt.Sprintf("kind: %s, name: %s", kind, name)
	if kind == kubeDeployment {
		owner = "kind: ReplicaSet, name: " + name + "-5d4"
	}
	w.put("pods/"+name+"-1", `{metadata: {labels: {pod-template-hash: 5d4}, annotations: {%q: %q}, ownerReferences: [{%s, controller: true}]},
		status: {containerStatuses: [{name: app, %s}]}}`, w.versionAnnotation(), w.inTemplate(path), owner, status)
}

const (
	crashedContainer = `restartCount: 2, lastState: {terminated: {exitCode: 3, message: private details}}`
	hungContainer    = `state: {running: {startedAt: "2000-01-01T00:00:00Z"}}` // when a bubble's time begins
)

// finish completes the rollouts of some workloads, and waits for -healthy.
func (w *syncWorld) finish(paths ...string) {
	for _, path := range paths {
		w.setCounts(path, 2, 2)
		w.setPod(path, "ready: true")
	}
	w.pass()
	w.after(w.healthy)
}

// deploy starts sync, and then adds workloads that are up to date.
func (w *syncWorld) deploy(paths ...string) {
	w.t.Helper()
	w.pass()
	for _, path := range paths {
		w.addWorkload(path)
	}
	w.pass()
	w.wantState("running")
	w.api.writes = nil
}

// wantState checks the last layer's report against a pattern for "STATE" or "failed: REASON".
func (w *syncWorld) wantState(pattern string) programReport {
	w.t.Helper()
	report := w.statusReports()[len(w.refs)-1]
	if got := report.describeState(); !regexp.MustCompile("^"+pattern).MatchString(got) || strings.Contains(got, "private details") {
		w.t.Fatalf("got the state %q, want %q; log: %q", got, pattern, w.log)
	}
	return report
}

func (w *syncWorld) wantData(want kubeData) {
	w.t.Helper()
	if o, err := w.kube.getObject(w.t.Context(), w.object); err != nil || !maps.Equal(o.data, want) {
		w.t.Fatalf("got the data %q, %v; want %q; log: %q", o.data, err, want, w.log)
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
				w.wantState("running")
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
	other, _ := age.GenerateX25519Identity()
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
		deleted := w.newLayer(1)
		deleted.ETag = ""
		w.receive(1, deleted)
		w.wantState("starting") // the next change may be its repair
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
	for _, path := range []string{"deployments/web", "statefulsets/web", "daemonsets/web"} {
		t.Run(path, func(t *testing.T) {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(path)
				if w.recorded(path) == "" || w.inTemplate(path) != "" {
					t.Fatalf("a new workload must get a version without a restart: %v", w.api.objects[path])
				}

				w.set("B=2")
				w.wantData(kubeData{"B": "2"})
				w.wantWrites("secrets/web", path)
				version := w.inTemplate(path)
				if got := w.recorded(path); version == "" || got != version+" rolling" {
					t.Fatalf("got the annotations %q and %q", got, version)
				}
				for _, progress := range []func(){
					func() {}, // the status is that of the old template
					func() { w.setCounts(path, 1, 2) },
					func() { w.setCounts(path, 2, 1) },
				} {
					progress()
					if pause := w.pass(); pause != time.Second {
						t.Errorf("got a pause of %v during a rollout", pause)
					}
					w.after(time.Minute)
					w.wantState("starting")
				}

				w.setCounts(path, 2, 2)
				w.pass()
				w.setPod(path, "ready: true, restartCount: 1") // begins -healthy again
				w.after(9 * time.Second)
				w.after(9 * time.Second)
				w.wantState("starting")
				w.after(time.Second)
				if report := w.wantState("running"); report.Revision != 2 || w.recorded(path) != version {
					t.Fatalf("got %+v and the annotation %q", report, w.recorded(path))
				}
				w.wantWrites(path)

				// None of these restarts anything.
				w.set("B=2", "AGE_RECIPIENTS=age1")
				if report := w.wantState("running"); report.Revision != 3 {
					t.Errorf("got the revision %d after a change without effect, want 3", report.Revision)
				}
				w.put(path, "spec: {template: {metadata: null}}")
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

func TestSyncFailedRollout(t *testing.T) {
	t.Parallel()
	const web, worker = "deployments/web", "deployments/worker"
	for _, tc := range []struct {
		container string
		wait      time.Duration
		state     string
	}{
		{crashedContainer, 0, "failed: deployment/web, container app: exit status 3$"},
		{`state: {waiting: {reason: CreateContainerConfigError, message: private details}}`, 0, "failed: .*CreateContainerConfigError$"},
		{hungContainer, 10 * time.Minute, "failed: .*not ready after 10m"},
		{hungContainer, 9 * time.Minute, "starting"},
		{`restartCount: 1, lastState: {terminated: {exitCode: 3}}`, 0, "starting"},
		{`ready: true, ` + crashedContainer, 0, "starting"},
		{`state: {waiting: {reason: ImagePullBackOff}}`, time.Hour, "starting"},
	} {
		t.Run(tc.state, func(t *testing.T) {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(web, worker)
				good := w.recorded(web)
				w.set("A=bad")
				w.finish(worker)
				w.setPod(web, tc.container)
				w.after(tc.wait)
				report := w.wantState(tc.state)
				if report.State != stateFailed {
					w.wantData(kubeData{"A": "bad"})
					return
				}
				w.wantData(kubeData{"A": "1"})
				// web returns to its old pods, which have no version. Those of worker are gone.
				if report.Revision != 1 || report.Seen != 2 || w.inTemplate(web) != "" || w.inTemplate(worker) != good {
					t.Fatalf("got %+v, and the versions %q and %q; the good one is %s", report, w.inTemplate(web), w.inTemplate(worker), good)
				}

				// The failure lasts until the next change of the data.
				w.finish(web, worker)
				w.api.writes = nil
				w.set("A=bad", "AGE_RECIPIENTS=age1")
				if report := w.wantState(tc.state); report.Revision != 1 {
					t.Errorf("got the revision %d, want the last good one", report.Revision)
				}
				w.set("A=1")
				w.wantState("running")
				w.wantWrites()
			})
		})
	}
}

// TestSyncRestores checks when a failure restores earlier data, and which.
func TestSyncRestores(t *testing.T) {
	t.Parallel()
	const web, worker = "deployments/web", "deployments/worker"
	for name, tc := range map[string]struct {
		before func(w *syncWorld) // leads up to A=bad
		want   string
	}{
		"unhealthy before": {func(w *syncWorld) {
			w.setCounts(web, 2, 0)
			w.set("A=bad")
		}, "bad"},
		"one pod short": {func(w *syncWorld) {
			w.setCounts(web, 2, 1)
			w.put(web, `status: {conditions: [{type: Available, status: "True"}]}`)
			w.set("A=bad")
		}, "1"},
		"two changes in one rollout": {func(w *syncWorld) {
			w.set("A=2")
			w.set("A=bad")
		}, "1"},
		"another workload never finishes": {func(w *syncWorld) {
			w.set("A=2")
			w.finish(web)
			w.set("A=bad")
		}, "2"},
		"changed while sync was down": {func(w *syncWorld) {
			w.restart()
			w.set("A=bad")
		}, "1"},
		"restarted in mid-rollout": {func(w *syncWorld) {
			w.set("A=bad")
			w.restart()
		}, "bad"},
		"the restored data fails too": {func(w *syncWorld) {
			w.set("A=bad")
			w.finish(worker)
			w.setPod(web, crashedContainer)
			w.pass()
			w.setPod(worker, crashedContainer)
		}, "1"},
	} {
		t.Run(name, func(t *testing.T) {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(web, worker)
				tc.before(w)
				w.setPod(web, crashedContainer)
				for range 3 {
					w.pass()
					if report := w.wantState("failed: .*exit status 3"); report.Revision >= report.Seen {
						t.Errorf("-wait would take %+v as a success", report)
					}
					w.wantData(kubeData{"A": tc.want})
				}
			})
		})
	}
}

// TestSyncIgnoresOtherPods checks that only the live, new pods of a workload can fail its rollout.
func TestSyncIgnoresOtherPods(t *testing.T) {
	t.Parallel()
	for _, patch := range []string{
		`metadata: {annotations: {secret.confman/web: older}}`,
		`metadata: {ownerReferences: [{kind: ReplicaSet, name: web-canary-5d4, controller: true}]}`,
		`metadata: {deletionTimestamp: "2000-01-01T00:00:00Z"}`,
		`status: {phase: Failed}`,
	} {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			w.deploy("deployments/web")
			w.set("A=2")
			w.setPod("deployments/web", crashedContainer)
			w.put("pods/web-1", "%s", patch)
			w.pass()
			w.wantState("starting")
		})
	}
}

func TestSyncStuckStatefulSet(t *testing.T) {
	t.Parallel()
	const db, stuck = "statefulsets/db", "failed: .*kubectl -n shop delete pod db-1$"
	for next, patience := range map[string]time.Duration{"A=1": probationPeriod, "A=3": defaultProgressDeadline} {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			w.deploy(db)
			w.set("A=hang")
			w.setPod(db, hungContainer)
			w.set(next)
			w.setCounts(db, 1, 1)
			w.after(patience - time.Second)
			w.wantState("starting")
			w.after(time.Second)
			w.wantState(stuck)
			w.finish(db)
			w.wantState("running")
		})
	}
}

func TestSyncLeavesAlone(t *testing.T) {
	t.Parallel()
	for _, patch := range []string{
		`spec: {paused: true}`,
		`spec: {updateStrategy: {type: OnDelete}}`,
		`metadata: {ownerReferences: [{kind: Cluster, name: db, controller: true}]}`,
	} {
		syncTest(t, "secret/web shop", func(w *syncWorld) {
			w.addWorkload("statefulsets/db")
			w.put("statefulsets/db", "%s", patch)
			w.pass()
			w.wantState("next-start")
			w.wantWrites("secrets/web")
			w.deploy("deployments/web")
		})
	}
	syncTest(t, "secret/web -no-restart shop", func(w *syncWorld) {
		w.addWorkload("deployments/web")
		w.pass()
		w.wantState("next-start")
		w.wantWrites("secrets/web")
	})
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
	const web = "deployments/web"
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.addWorkload(web)
		for _, owner := range []string{"null", "other"} {
			w.put("secrets/web", `{metadata: {labels: {team: shop}, annotations: {confman/owner: %s}}, data: {OLD: eA==}}`, owner)
			w.pass()
			w.wantState("failed: .*kubectl -n shop annotate --overwrite secret/web confman/owner=sync$")
			w.wantWrites()
		}
		w.put("secrets/web", `metadata: {annotations: {confman/owner: sync}}`)
		w.pass()
		w.finish(web)
		w.wantState("running")
		w.wantData(kubeData{"A": "1"})
		if w.field("secrets/web", "metadata", "labels", "team") != "shop" {
			t.Error("the label is gone")
		}

		// An edit is repaired without a restart. A deletion changes the key of the version.
		w.api.writes = nil
		w.put("secrets/web", `data: {A: eA==, B: eA==}`)
		w.pass()
		w.wantData(kubeData{"A": "1"})
		w.wantWrites("secrets/web")
		delete(w.api.objects, "secrets/web")
		w.pass()
		w.wantData(kubeData{"A": "1"})
		w.wantWrites("secrets/web", web)
	})
}

func TestSyncAPIErrors(t *testing.T) {
	t.Parallel()
	const web, worker = "deployments/web", "deployments/worker"
	for status, pauses := range map[int][]time.Duration{
		401: {1, 2, 4, 8, 10, 10}, 409: {1, 2}, 429: {1, 2}, 503: {1, 2}, 403: {10, 10}, 413: {10, 10}, 422: {10, 10},
	} {
		for _, request := range []string{"GET secrets/web", "PATCH secrets/web", "GET daemonsets", "PATCH " + web} {
			syncTest(t, "secret/web shop", func(w *syncWorld) {
				w.deploy(web, worker)
				w.api.faults[request], w.log = status, nil
				w.receive(0, w.newLayer(0, "A=2"))
				for _, want := range pauses {
					if got := w.pass(); got != want*time.Second {
						t.Errorf("%d for %s: got a pause of %v, want %ds", status, request, got, want)
					}
				}
				if pauses[0] == 10 {
					w.wantState(fmt.Sprint("failed: .*", status))
				} else {
					w.wantState("starting")
				}
				if n := strings.Count(strings.Join(w.log, "\n"), "private details"); n != 1 && status != 409 {
					t.Errorf("%d for %s: want the details once in %q", status, request, w.log)
				}
				if request == "PATCH "+web && w.inTemplate(worker) == "" {
					t.Errorf("%d for %s has blocked the other workload", status, request)
				}

				clear(w.api.faults)
				w.pass()
				w.finish(web, worker)
				w.wantState("running")
				w.wantData(kubeData{"A": "2"})
			})
		}
	}
}

// TestSyncQuietPeriod checks that a burst of changes leads to one write, a second after the last.
func TestSyncQuietPeriod(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy()
		watcher := &layerWatcher{changes: make(chan layerChange)}
		go w.follow(w.t.Context(), watcher)
		wait := func(d time.Duration) { time.Sleep(d); synctest.Wait() }
		wait(0)
		for i := range 15 { // longer than the idle poll
			watcher.changes <- layerChange{0, w.newLayer(0, fmt.Sprint("B=", i)), make(chan struct{})}
			wait(999 * time.Millisecond)
			w.wantState("starting")
			w.wantWrites()
		}
		wait(time.Millisecond)
		w.wantWrites("secrets/web")
		w.wantData(kubeData{"B": "14"})
	})
}

// TestSyncWebhook checks that data that a webhook has changed fails the change, and restarts nothing.
func TestSyncWebhook(t *testing.T) {
	t.Parallel()
	const web = "deployments/web"
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy(web)
		w.api.admit = func() { w.put("secrets/web", "data: {INJECTED: eA==}") }
		w.set("A=2")
		w.pass()
		if report := w.wantState("failed: an admission webhook"); report.Revision >= report.Seen {
			t.Errorf("-wait would take %+v as a success", report)
		}
		w.wantWrites("secrets/web", "secrets/web")

		w.api.admit = nil
		w.pass()
		w.finish(web)
		w.wantState("running")
		w.wantData(kubeData{"A": "2"})
	})
}

// TestSyncResumes checks that a workload that sync has never seen is restarted even if sync exits
// between writing the object and the template.
func TestSyncResumes(t *testing.T) {
	t.Parallel()
	syncTest(t, "secret/web shop", func(w *syncWorld) {
		w.deploy()
		w.addWorkload("deployments/web")
		old, _ := w.kube.getObject(t.Context(), w.object)
		w.receive(0, w.newLayer(0, "A=2"))
		w.accept()
		if _, err := w.write(t.Context(), old); err != nil {
			t.Fatal(err)
		}
		w.restart()
		w.pass()
		w.wantState("starting")

		// The write had a precondition.
		if _, err := w.kube.replaceData(t.Context(), w.object, old, kubeData{"A": "3"}); err == nil {
			t.Error("a write based on an old read succeeded")
		}
	})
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
	s.waitForPrograms("sync-command", `(?s)configmap/web@shop +\S+ +failed: .*ConfigMap.*secret/web@shop +\S+ +running`)
	svc.waitForLog("secret/typo: .*not found")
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
	s.waitForPrograms("sync-command", `\A.*\nsecret/web@shop +\S+ +running.*\n\z`)
	if after := ids(); len(after) != 1 || !slices.Equal(before, after) {
		t.Errorf("got the IDs %q, then %q", before, after)
	}
	rotated := token(2)
	s.replaceFile("token", rotated)
	if out := s.mustRun("set", "sync-command", "A=2", "-wait", "1m"); !strings.Contains(out, "1 of 1") {
		t.Errorf("set -wait: got %q", out)
	}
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
	if fileExists(filepath.Join(s.dir, "cache")) {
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

// replaceFile replaces a file in the shell's directory atomically, as a kubelet does.
func (s *shell) replaceFile(name, content string) {
	path := filepath.Join(s.dir, name)
	writeFile(s.tb, path+".new", content)
	if err := os.Rename(path+".new", path); err != nil {
		s.tb.Fatal(err)
	}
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

// waitForLog waits until standard error matches a pattern, and returns the match.
func (svc *service) waitForLog(pattern string) (match string) {
	svc.tb.Helper()
	eventually(svc.tb, waitTimeout, func() error {
		if match = regexp.MustCompile(pattern).FindString(svc.errorOutput()); match == "" {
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
