//go:build integration

// Tests of "confman sync" against a real Kubernetes API server and its controllers. There is no
// kubelet, so the test plays one by patching the status of pods.

package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
)

// A kubeCluster is the Kubernetes cluster of kubectl's current context.
type kubeCluster struct {
	admin   kubeClient
	ca      *x509.Certificate
	trusted edit // makes a node accept its tokens
}

func kubectl(t *testing.T, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command("kubectl", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("kubectl %q: %v: %s", args, err, &stderr)
	}
	return strings.TrimSpace(string(out))
}

func connectKubernetes(t *testing.T) *kubeCluster {
	config := kubectl(t, "config", "view", "--minify", "--raw", "-o", "jsonpath={.clusters[0].cluster.server} {.users[0].user.token}")
	server, token, _ := strings.Cut(config, " ")
	if !strings.HasPrefix(server, "https://127.0.0.1:") || token == "" || kubectl(t, "get", "nodes", "-l", "!confman-test", "-o", "name") != "" {
		t.Fatal("need a disposable API server on 127.0.0.1, with an admin's bearer token and no nodes")
	}
	conn, err := tls.Dial("tcp", strings.TrimPrefix(server, "https://"), &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	chain := conn.ConnectionState().PeerCertificates
	roots := x509.NewCertPool()
	dir := t.TempDir()
	k := &kubeCluster{ca: chain[len(chain)-1]}
	roots.AddCert(k.ca)
	k.admin = kubeClient{url: server, tokenFile: filepath.Join(dir, "token"), http: &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 64},
	}}
	writeFile(t, k.admin.tokenFile, token)

	var discovery struct{ Issuer string }
	if err := json.Unmarshal([]byte(kubectl(t, "get", "--raw", "/.well-known/openid-configuration")), &discovery); err != nil {
		t.Fatal(err)
	}
	jwks := filepath.Join(dir, "eu.jwks")
	writeFile(t, jwks, kubectl(t, "get", "--raw", "/openid/v1/jwks"))
	k.trusted = func(doc map[string]any) {
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = []any{map[string]any{"Name": "eu", "Url": discovery.Issuer, "PublicKeys": jwks}}
	}
	return k
}

// A kubeScene is a Kubernetes namespace with deploy/sync.yaml and a kubelet, and the Confman
// namespace of the same name.
type kubeScene struct {
	*shell // the user's
	t      *testing.T
	ns     string
	node   *node
	api    kubeClient // the admin's
	pod    *shell     // what sync runs in
	sync   *service
	isSick atomic.Bool // see fakeContainer.sicken

	mu         sync.Mutex                // protects containers
	containers map[string]*fakeContainer // by the UID of the pod
}

func (k *kubeCluster) newScene(t *testing.T, nodes ...*node) *kubeScene {
	s := &kubeScene{shell: newShell(t, adminKey, nodes...), t: t, ns: "t" + strings.ToLower(rand.Text()[:8]), node: nodes[0], api: k.admin, containers: map[string]*fakeContainer{}}
	s.api.namespace = s.ns
	s.send("POST", "/api/v1/namespaces", "metadata: {name: %s}", s.ns)
	t.Cleanup(func() { s.api.do(context.Background(), "", "DELETE", "/api/v1/namespaces/"+s.ns, nil, &struct{}{}) })
	kubectl(t, "-n", s.ns, "apply", "--validate=strict", "-f", "deploy/sync.yaml")
	s.grant("reader")

	// The pod has the variables of the manifest, and no home directory.
	s.pod = newShell(t, "", nodes...)
	s.pod.env = append(s.pod.env, "HOME=", "XDG_CONFIG_HOME=", "XDG_CACHE_HOME=")
	credentials := filepath.Join(s.pod.dir, "confman-")
	for _, m := range regexp.MustCompile(`\{name: (\w+), value: /var/run/confman/(.*?)\}`).FindAllStringSubmatch(text(t, "deploy/sync.yaml"), -1) {
		s.pod.env = append(s.pod.env, m[1]+"="+credentials+m[2])
	}
	s.mustRun("set", s.ns, "AGE_RECIPIENTS="+s.newAgeKey("age.key"), "A=1")
	s.pod.replaceFile("confman-age.key", text(t, filepath.Join(s.dir, "age.key")))
	s.pod.replaceFile("confman-authority.crt", encodeCertificates(k.ca))
	s.pod.replaceFile("confman-token", s.token(clusterURL))
	s.pod.useKubernetes(strings.TrimPrefix(k.admin.url, "https://"), k.ca, s.ns, s.token())

	var kubelet sync.WaitGroup
	client := s.api
	kubelet.Go(func() { s.playKubelet(&client) })
	t.Cleanup(kubelet.Wait)
	return s
}

// grant gives the service account a role in the scene's namespaces.
func (s *kubeScene) grant(role string) {
	body := fmt.Sprintf(`{"role": %q, "namespaces": ["%s*"], "issuer": "eu", "claims": {"sub": "system:serviceaccount:%[2]s:confman-sync"}}`, role, s.ns)
	if resp := s.node.request(s.t, "PUT", "/api/v1/keys/"+s.ns, body); resp.status >= 300 {
		s.t.Fatal(resp)
	}
}

// send sends YAML to the API server as the admin, and returns the response. A path that does not
// start with a slash is KIND or KIND/NAME.
func (s *kubeScene) send(method, path, format string, args ...any) (result kubeFields) {
	s.t.Helper()
	var body kubeFields
	if err := yaml.Unmarshal(fmt.Appendf(nil, format, args...), &body); err != nil {
		s.t.Fatal(err)
	}
	if kind, rest, _ := strings.Cut(path, "/"); kind != "" {
		path = strings.TrimSuffix(s.api.collection(kind)+"/"+rest, "/")
	}
	if _, err := s.api.do(s.t.Context(), method+" "+path, method, path, body, &result); err != nil {
		s.t.Fatal(err)
	}
	return result
}

func (s *kubeScene) token(audiences ...string) string {
	s.t.Helper()
	result := s.send("POST", "serviceaccount/confman-sync/token", "spec: {audiences: [%s]}", strings.Join(audiences, ","))
	return result["status"].(kubeFields)["token"].(string)
}

// start starts sync. NS in an argument is the Confman namespace.
func (s *kubeScene) start(args ...string) {
	all := []string{"-healthy", "1s"}
	for _, arg := range args {
		all = append(all, strings.ReplaceAll(arg, "NS", s.ns))
	}
	s.sync = s.pod.startSync(all...)
}

const webSecret = `envFrom: [{secretRef: {name: web}}]`

// add creates a workload whose container has some more fields.
func (s *kubeScene) add(kind, name, spec, container string) {
	s.t.Helper()
	s.send("POST", kind, `{metadata: {name: %s}, spec: {%s, selector: {matchLabels: {app: %[1]s}},
		template: {metadata: {labels: {app: %[1]s}}, spec: {tolerations: [{operator: Exists}], containers: [{name: app, image: app, %[3]s}]}}}}`,
		name, spec, container)
}

// deploy adds a workload that uses secret/web, starts sync, and waits for the first rollout.
func (s *kubeScene) deploy(kind, spec string) {
	s.t.Helper()
	s.add(kind, "web", spec, webSecret)
	s.start("secret/web NS")
	s.waitAvailable()
	s.waitState("secret/web", "running")
}

// waitAvailable waits until the workload web has all its pods. The state "running" does not imply that:
// sync opens no trial for pods that have started with the data before it could restart them. It restores
// nothing for a workload that was not yet healthy.
func (s *kubeScene) waitAvailable() {
	s.t.Helper()
	s.poll(func() error {
		workloads, err := s.api.listWorkloads(s.t.Context())
		isReady := func(w kubeWorkload) bool { return w.Metadata.Name == "web" && w.isComplete() }
		if !slices.ContainsFunc(workloads, isReady) {
			return fmt.Errorf("web is not available: %v", err)
		}
		return nil
	})
}

// playKubelet runs a fakeContainer in each pod of the namespace until the test ends. The pods have
// no node, so a finalizer makes a deleted one linger.
func (s *kubeScene) playKubelet(api *kubeClient) {
	ctx := context.Background()
	patch := func(path string, body kubeFields) bool {
		_, err := api.do(ctx, "", "PATCH", api.collection("pod")+"/"+path, body, &struct{}{})
		return err == nil
	}
	read := func(n kubeName) kubeData {
		for {
			if o, err := api.getObject(ctx, n); err == nil || s.t.Context().Err() != nil {
				return o.data
			}
		}
	}
	reported := map[string]string{}
	for isLast := false; !isLast; time.Sleep(500 * time.Millisecond) {
		isLast = s.t.Context().Err() != nil
		pods, _, _ := listKube[kubePod](ctx, api, "pod", "") // the garbage collector may mark a deleted pod as failed
		for _, p := range pods {
			name, uid := p.Metadata.Name, p.Metadata.UID
			if deleted := p.Metadata.DeletionTimestamp; isLast || !deleted.IsZero() {
				if isLast || time.Since(deleted) > 2*time.Second {
					patch(name, kubeFields{"metadata": kubeFields{"finalizers": nil}})
				}
				continue
			}
			if p.Spec.Containers[0].Name != "app" {
				continue
			}
			s.mu.Lock()
			if s.containers[uid] == nil {
				s.containers[uid] = newFakeContainer("app")
				patch(name, kubeFields{"metadata": kubeFields{"finalizers": []string{"example.com/linger"}}})
			}
			s.containers[uid].step(p.Spec, read, false)
			if s.isSick.Load() {
				s.containers[uid].sicken()
			}
			status := s.containers[uid].podStatus()
			s.mu.Unlock()
			if fmt.Sprint(status) != reported[uid] && patch(name+"/status", kubeFields{"metadata": kubeFields{"uid": uid}, "status": status}) {
				reported[uid] = fmt.Sprint(status)
			}
		}
	}
}

// waitStarts waits until a number of containers have tried to start with a value of A.
func (s *kubeScene) waitStarts(count int, value string) {
	s.t.Helper()
	s.poll(func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		others := func(c *fakeContainer) bool { return c.env["A"] != value }
		if got := len(slices.DeleteFunc(slices.Collect(maps.Values(s.containers)), others)); got < count {
			return fmt.Errorf("%d containers have started with %s, want %d", got, value, count)
		}
		return nil
	})
}

// manifest writes the Deployment web to a file, as add creates it, and returns the file's name.
func (s *kubeScene) manifest(replicas int) string {
	file := filepath.Join(s.dir, "web.yaml")
	writeFile(s.t, file, fmt.Sprintf("---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: %d, selector: {matchLabels: {app: web}}, "+
		"template: {metadata: {labels: {app: web}}, spec: {tolerations: [{operator: Exists}], containers: [{name: app, image: app, %s}]}}}}", replicas, webSecret))
	return file
}

// poll is eventually, at a rate that the API server can bear.
func (s *kubeScene) poll(f func() error) {
	s.t.Helper()
	eventually(s.t, waitTimeout, func() error {
		err := f()
		if err != nil {
			time.Sleep(300 * time.Millisecond)
		}
		return err
	})
}

// waitState waits until an object has seen the latest revision and its state matches a pattern. It
// returns the state.
func (s *kubeScene) waitState(object, pattern string) (state string) {
	s.t.Helper()
	s.poll(func() error {
		state = "not listed"
		latest := s.node.lastEvent(s.t, s.ns)
		for _, item := range s.node.listAll(s.t, "/api/v1/namespaces/"+s.ns+"/programs", url.Values{}) {
			var r programReport
			if json.Unmarshal(item, &r) == nil && r.Name == object+"@"+s.ns && r.Seen == uint64(latest.Revision) {
				state = r.describeState()
			}
		}
		if !regexp.MustCompile("^" + pattern).MatchString(state) {
			return fmt.Errorf("%s is %q, want %q", object, state, pattern)
		}
		return nil
	})
	return state
}

func (s *kubeScene) object(name string) kubeObject {
	s.t.Helper()
	kind, name, _ := strings.Cut(name, "/")
	o, err := s.api.getObject(s.t.Context(), kubeName{kind, name})
	if err != nil {
		s.t.Fatal(err)
	}
	return o
}

func (s *kubeScene) waitData(name string, want kubeData) {
	s.t.Helper()
	s.poll(func() error {
		if got := s.object(name).data; !maps.Equal(got, want) {
			return fmt.Errorf("%s holds %q, want %q", name, got, want)
		}
		return nil
	})
}

// wantPods checks how many pods there are, and that each last started with these values. It returns
// their UIDs.
func (s *kubeScene) wantPods(count int, want kubeData) (uids []string) {
	s.t.Helper()
	pods, _, err := s.api.listPods(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range pods {
		if p.Metadata.Labels["app"] != "web" || !p.Metadata.DeletionTimestamp.IsZero() {
			continue
		}
		uids = append(uids, p.Metadata.UID)
		if c := s.containers[p.Metadata.UID]; c == nil || !maps.Equal(c.env, want) {
			s.t.Errorf("%s has the container %+v, want %q", p.Metadata.Name, c, want)
		}
	}
	if len(uids) != count {
		s.t.Errorf("got %d pods, want %d", len(uids), count)
	}
	return uids
}

// wantSamePods checks that no pod has been replaced since wantPods returned uids.
func (s *kubeScene) wantSamePods(uids []string, want kubeData) {
	s.t.Helper()
	if now := s.wantPods(len(uids), want); !slices.Equal(now, uids) {
		s.t.Errorf("pods were replaced: %q, then %q", uids, now)
	}
}

// change runs "confman VERB NS ARG..." with -wait, and checks its exit status and output.
func (s *kubeScene) change(wantCode int, pattern, line string) {
	s.t.Helper()
	words := strings.Fields(line)
	args := slices.Concat([]string{words[0], s.ns}, words[1:])
	if !slices.Contains(args, "-wait") {
		args = append(args, "-wait", "3m")
	}
	start := time.Now()
	code, stdout, stderr := s.run("", args...)
	s.t.Logf("%s: %v", line, time.Since(start).Round(100*time.Millisecond))
	if out := stdout + stderr; code != wantCode || !regexp.MustCompile(pattern).MatchString(out) || strings.Contains(out, "private details") {
		s.t.Fatalf("confman %q: got %d, %q; want %d and %s", args, code, out, wantCode, pattern)
	}
}

// obey runs the kubectl command at the end of a report.
func (s *kubeScene) obey(state string) {
	s.t.Helper()
	_, command, _ := strings.Cut(state, "kubectl ")
	kubectl(s.t, strings.Fields(command)...)
}

func TestKubernetesSync(t *testing.T) {
	optIn(t, "CONFMAN_KUBERNETES")
	k := connectKubernetes(t)
	shared := startCluster(t, 1, k.trusted, stableLeader).nodes[0]
	one, two := kubeData{"A": "1"}, kubeData{"A": "2"}
	const unchecked = "next start|nothing checked"
	const upToDate, crashed = "1 of 1", `failed: deployment/web, container app: exit status 3`

	scenes := map[string]func(s *kubeScene){
		"Deployment": func(s *kubeScene) {
			s.deploy(kubeDeployment, "replicas: 3")
			s.wantPods(3, one)
			s.change(0, upToDate, "set A=2 -rollback")
			pods := s.wantPods(3, two)

			s.change(1, crashed+"; rolled back", "set A=crash -rollback")
			s.waitState("secret/web", "running")
			s.wantSamePods(pods, two)

			// Without -rollback, sync restores the data itself.
			s.change(1, crashed, "set A=crash")
			s.waitData("secret/web", two)
			s.change(0, upToDate, "set A=2")

			// A new recipient, a reapplied manifest and a restart of sync replace no pod.
			s.okWithStderr("", "", "share", s.ns, s.ns, newShell(s.t, adminKey).newAgeKey("age.key"), "-y")
			manifest := s.manifest(3)
			for _, mode := range []string{"--server-side=false", "--server-side"} {
				kubectl(s.t, "-n", s.ns, "apply", mode, "-f", manifest)
			}
			s.sync.stopSync()
			s.start("secret/web NS")
			s.waitState("secret/web", "running")
			s.wantSamePods(pods, two)
		},

		"first change fails": func(s *kubeScene) {
			s.start("secret/web NS")
			s.waitState("secret/web", "next-start")
			s.add(kubeDeployment, "web", "replicas: 2", webSecret)
			kubectl(s.t, "-n", s.ns, "rollout", "status", "deployment/web", "--timeout", "2m")
			pods := s.wantPods(2, one)
			s.change(1, crashed+"; rolled back", "set A=crash -rollback")
			s.waitState("secret/web", "running")
			s.wantSamePods(pods, one)
			if managers := fmt.Sprint(s.send("GET", "secret/web", "")["metadata"]); !strings.Contains(managers, "manager:confman ") {
				s.t.Errorf("the field manager is not confman: %s", managers)
			}
		},

		// The printed command stores each file once, also when it replaces the Secret.
		"init": func(s *kubeScene) {
			for range 2 {
				_, _, steps := s.run("", "init", "-kubernetes", "-namespace", s.ns)
				runOrFail(s.t, "sh", "-c", "cd "+s.dir+" && "+found(steps, `(kubectl .* create secret .*)`)[0])
				stored := s.object("secret/confman")
				if stored.data["api.crt"] != text(s.t, filepath.Join(s.dir, "api.crt")) || stored.metadata.Annotations != nil {
					s.t.Errorf("after %s, got the certificate %s and the annotations %v", steps, stored.data["api.crt"], stored.metadata.Annotations)
				}
			}
		},

		"missing key": func(s *kubeScene) {
			s.mustRun("set", s.ns, "B=1")
			s.add(kubeDeployment, "web", "replicas: 1", `env: [{name: A, valueFrom: {secretKeyRef: {name: web, key: A}}}]`)
			s.start("secret/web NS")
			s.waitState("secret/web", "running")
			before := s.object("secret/web").metadata.ResourceVersion
			s.change(1, "deployment/web needs the key A", "rm A")
			if s.object("secret/web").metadata.ResourceVersion != before {
				s.t.Error("the object was written")
			}
			s.change(0, upToDate, "set A=1")
			s.change(0, upToDate, "rm B")
			s.wantPods(1, one)
		},

		"progress deadline": func(s *kubeScene) {
			s.deploy(kubeDeployment, "replicas: 1, progressDeadlineSeconds: 30")
			s.change(1, "container app: not ready after 30s", "set A=hang")
			s.waitData("secret/web", one)
		},

		"replace and undo": func(s *kubeScene) {
			s.start("secret/web NS")
			s.waitState("secret/web", "next-start")
			s.add(kubeDeployment, "web", "replicas: 3", webSecret)
			kubectl(s.t, "-n", s.ns, "rollout", "status", "deployment/web", "--timeout", "2m")
			s.mustRun("set", s.ns, "A=2")
			s.sync.waitForLog("restarting")
			manifest := s.manifest(3)
			s.poll(func() error { // it conflicts with the controller's writes
				return exec.Command("kubectl", "-n", s.ns, "replace", "-f", manifest).Run()
			})
			s.waitState("secret/web", "running")
			s.wantPods(3, two)

			restarts := strings.Count(s.sync.errorOutput(), "restarting")
			kubectl(s.t, "-n", s.ns, "rollout", "undo", "deployment/web")
			kubectl(s.t, "-n", s.ns, "rollout", "status", "deployment/web", "--timeout", "2m")
			version := s.object("secret/web").version()
			kubectl(s.t, "-n", s.ns, "wait", "deployment/web", "--for", `jsonpath={.metadata.annotations.secret\.confman/web}=`+version, "--timeout", "2m")
			s.wantPods(3, two)
			if strings.Count(s.sync.errorOutput(), "restarting") != restarts {
				s.t.Error("sync has restarted pods that were current")
			}
		},

		"reset by Helm": func(s *kubeScene) {
			s.deploy(kubeDeployment, "replicas: 2")
			s.sync.cmd.Process.Signal(syscall.SIGSTOP) // keeps it between two passes
			defer s.sync.cmd.Process.Signal(syscall.SIGCONT)
			s.send("PATCH", "secret/web", `{metadata: {labels: {app.kubernetes.io/managed-by: Helm}}, stringData: {A: changeme}}`)
			s.send("PATCH", "deployment/web", `spec: {template: {metadata: {annotations: {image: next}}}}`)
			s.waitStarts(2, "changeme")
			s.sync.cmd.Process.Signal(syscall.SIGCONT)
			s.sync.waitForLog("(?s)pods with other data.*is up to date")
			s.wantPods(2, one)
		},

		"scaled up during a bad rollout": func(s *kubeScene) {
			s.deploy(kubeDeployment, "replicas: 4")
			s.mustRun("set", s.ns, "A=hang")
			s.waitStarts(2, "hang")
			s.send("PATCH", "deployment/web", "spec: {replicas: 8}")
			s.waitStarts(7, "hang")
			s.change(0, upToDate, "set A=1")
			kubectl(s.t, "-n", s.ns, "rollout", "status", "--timeout=2m", "deployment/web") // a pod may be pending
			s.wantPods(8, one)
		},

		"paused": func(s *kubeScene) {
			s.send("POST", "secret", `{metadata: {name: web, annotations: {confman/owner: confman-sync}}, stringData: {A: "1"}}`)
			s.add(kubeDeployment, "web", "replicas: 1", webSecret)
			kubectl(s.t, "-n", s.ns, "rollout", "status", "deployment/web", "--timeout", "2m")
			kubectl(s.t, "-n", s.ns, "rollout", "pause", "deployment/web")
			s.start("secret/web NS")
			s.waitState("secret/web", "running")
			s.change(0, unchecked, "set A=2")
			kubectl(s.t, "-n", s.ns, "rollout", "resume", "deployment/web")
			s.waitState("secret/web", "running")
			s.wantPods(1, two)
		},

		"no pod tries the change": func(s *kubeScene) {
			s.start("secret/web NS", "secret/db NS", "secret/bare NS")
			for _, name := range []string{"web", "db", "bare"} {
				s.waitState("secret/"+name, "next-start")
			}
			s.add(kubeDeployment, "web", "replicas: 0", webSecret)
			s.add(kubeStatefulSet, "db", "replicas: 1, updateStrategy: {rollingUpdate: {partition: 1}}", `envFrom: [{secretRef: {name: db}}]`)
			s.add("/apis/apps/v1/namespaces/"+s.ns+"/replicasets", "bare", "replicas: 1", `envFrom: [{secretRef: {name: bare}}]`)
			kubectl(s.t, "-n", s.ns, "wait", "statefulset/db", "replicaset/bare", "--for", "jsonpath={.status.readyReplicas}=1", "--timeout", "2m")
			s.change(0, unchecked, "set A=crash")
			for _, name := range []string{"web", "db", "bare"} {
				s.waitState("secret/"+name, "next-start: .*/"+name)
			}
		},

		"pods that do not start": func(s *kubeScene) {
			s.deploy(kubeDeployment, "replicas: 1")
			s.change(1, "pending .*: secret/web.*rolled back", "set A=hang -wait 5s -rollback")
			s.waitState("secret/web", "running")
			pods := s.wantPods(1, one) // a new pod that starts after the rollback may replace the old one
			s.send("PATCH", "deployment/web", "spec: {progressDeadlineSeconds: 1}")
			for _, value := range []string{"pull", "pending"} {
				s.change(1, "pending .*: secret/web", "set -wait 6s A="+value)
				s.waitStarts(1, value)
				s.waitData("secret/web", kubeData{"A": value})
				s.waitState("secret/web", "starting")
			}
			s.change(0, upToDate, "set A=1")
			s.wantSamePods(pods, one)
		},

		"StatefulSet": func(s *kubeScene) {
			s.deploy(kubeStatefulSet, "replicas: 2")
			s.change(0, upToDate, "set A=2")
			s.wantPods(2, two)
			s.mustRun("set", s.ns, "A=hang")
			s.waitStarts(1, "hang")
			s.mustRun("set", s.ns, "A=2")
			s.obey(s.waitState("secret/web", "failed: statefulset/web .* delete pod web-1$"))
			s.waitState("secret/web", "running")
			s.wantPods(2, two)
		},

		"StatefulSet heals itself": func(s *kubeScene) {
			s.deploy(kubeStatefulSet, "replicas: 1")
			s.change(1, "statefulset/web, container app: exit status 3", "set A=crash")
			s.change(0, upToDate, "set A=1")
			s.wantPods(1, one)
		},

		"DaemonSet": func(s *kubeScene) {
			for _, name := range []string{s.ns + "-1", s.ns + "-2"} {
				s.send("POST", "/api/v1/nodes", `metadata: {name: %s, labels: {confman-test: "true"}}`, name)
				defer s.send("DELETE", "/api/v1/nodes/"+name, "")
			}
			s.deploy(kubeDaemonSet, "minReadySeconds: 0")
			s.change(0, upToDate, "set A=2")
			s.wantPods(2, two)
			s.change(1, "daemonset/web, container app: exit status 3; rolled back", "set A=crash -rollback")
			s.waitState("secret/web", "running")
			s.wantPods(2, two)
		},

		"two objects": func(s *kubeScene) {
			s.mustRun("set", s.ns, "B=1")
			s.add(kubeDeployment, "web", "replicas: 2", `envFrom: [{secretRef: {name: web}}, {configMapRef: {name: web}}]`)
			s.start("secret/web -allow NS=A NS", "configmap/web -allow NS=B NS")
			s.waitAvailable()
			s.waitState("secret/web", "running")
			s.waitState("configmap/web", "running")
			s.change(0, "2 of 2", "set A=2 B=2")
			pods := s.wantPods(2, kubeData{"A": "2", "B": "2"})
			s.change(1, "configmap/web@\\S+ "+crashed, "set B=crash -rollback")
			s.waitState("configmap/web", "running")
			s.wantSamePods(pods, kubeData{"A": "2", "B": "2"})
		},

		"left alone": func(s *kubeScene) {
			s.add(kubeStatefulSet, "web", "replicas: 1, updateStrategy: {type: OnDelete}", webSecret)
			s.add(kubeDeployment, "paused", "replicas: 1, paused: true", webSecret)
			s.add(kubeDeployment, "db", "replicas: 1", `envFrom: [{secretRef: {name: db}}]`)
			s.start("secret/web NS", "secret/db -no-restart NS")
			s.mustRun("set", s.ns, "A=2")
			for _, name := range []string{"secret/web", "secret/db"} {
				s.waitState(name, "next-start")
				s.waitData(name, two)
			}
			if all := kubectl(s.t, "-n", s.ns, "get", "deployments,statefulsets", "-o", "jsonpath={..template}"); strings.Contains(all, "secret.confman/") {
				s.t.Errorf("a template was annotated: %s", all)
			}
		},

		"invalid settings": func(s *kubeScene) {
			certFile, keyFile := writeCertificate(s.t, s.t.TempDir(), 1)
			_, otherKey := writeCertificate(s.t, s.t.TempDir(), 2)
			s.mustRun("set", s.ns, "-f", "crt="+certFile)
			s.okWithStderr("", text(s.t, keyFile), "set", s.ns, "-secret", "key")
			s.mustRun("set", s.ns+"-base", "BASE=1", "keystore_BASE64=/u0=")
			s.start("secret/tls -file crt=tls.crt -file key=tls.key NS", "secret/web NS-base,NS", "configmap/secrets NS",
				"configmap/binary -file keystore_BASE64=keystore -file A=a NS-base,NS",
				"secret/missing -file B=b NS", "secret/empty -allow NS=B NS")
			for object, state := range map[string]string{
				"secret/tls": "next-start", "secret/web": "next-start", "configmap/binary": "next-start",
				"configmap/secrets": "failed: .*ConfigMap", "secret/missing": "failed: .*needs B", "secret/empty": "failed: .*no settings",
			} {
				s.waitState(object, state)
				if s.object(object).exists() != (state == "next-start") {
					s.t.Errorf("%s is %s, and exists = %v", object, state, s.object(object).exists())
				}
			}
			s.waitData("configmap/binary", kubeData{"keystore": "\xfe\xed", "a": "1"})
			if typ := s.send("GET", "secret/tls", "")["type"]; typ != "kubernetes.io/tls" {
				s.t.Errorf("got the type %v", typ)
			}

			wantUnwritten := func(object, reason string, change func()) {
				before := s.object(object).metadata.ResourceVersion
				change()
				s.waitState(object, "failed: .*"+reason)
				if s.object(object).metadata.ResourceVersion != before {
					s.t.Errorf("%s was written despite: %s", object, reason)
				}
			}
			wantUnwritten("secret/tls", "its private key", func() { s.okWithStderr("", text(s.t, otherKey), "set", s.ns, "-secret", "key") })
			s.waitState("secret/web", "next-start")
			wantUnwritten("secret/web", "DB_HOST", func() { s.node.patch(s.t, s.ns, `{"db/host": "1", "db.host": "2"}`) })
			wantUnwritten("secret/web", "decrypt", func() {
				s.pod.replaceFile("confman-age.key", text(s.t, s.otherAgeKey()))
				s.node.delete(s.t, s.ns, "db.host")
			})
			s.pod.replaceFile("confman-age.key", text(s.t, filepath.Join(s.dir, "age.key")))
			s.waitState("secret/web", "next-start")
			s.mustFail(1, "secret/web", "rm", s.ns+"-base", "-y")
			wantUnwritten("secret/web", "another layer", func() { s.node.deleteDespiteInstances(s.t, s.ns+"-base", "BASE", "keystore_BASE64") })
		},

		"foreign, edited and deleted": func(s *kubeScene) {
			s.send("POST", "secret", `{metadata: {name: web, labels: {team: shop}}, stringData: {A: old, B: old}}`)
			s.add(kubeDeployment, "web", "replicas: 1", webSecret)
			s.start("secret/web NS")
			state := s.waitState("secret/web", "failed: .*kubectl .* annotate")
			s.waitData("secret/web", kubeData{"A": "old", "B": "old"})
			s.obey(state)
			s.waitState("secret/web", "running")
			pods := s.wantPods(1, one)
			if s.object("secret/web").metadata.Labels["team"] != "shop" {
				s.t.Error("the label is gone")
			}

			s.send("PATCH", "secret/web", `stringData: {A: edited, B: added}`)
			s.waitData("secret/web", one)
			s.wantSamePods(pods, one)

			s.send("DELETE", "secret/web", "")
			s.waitData("secret/web", one)
			s.waitState("secret/web", "running")
			s.wantSamePods(pods, one)
		},

		"refusals": func(s *kubeScene) {
			for _, key := range []string{"big1", "big2"} {
				s.node.put(s.t, s.ns+"-big", key, strings.Repeat("x", 600_000))
			}
			s.send("POST", "secret", `{metadata: {name: frozen, annotations: {confman/owner: confman-sync}}, immutable: true}`)
			s.send("POST", "resourcequota", `{metadata: {name: none}, spec: {hard: {configmaps: 0}}}`)
			s.poll(func() error { // a quota takes effect only after its controller has seen it
				out, _ := exec.Command("kubectl", "-n", s.ns, "create", "configmap", "quota", "--dry-run=server").CombinedOutput()
				if !strings.Contains(string(out), "exceeded quota") {
					return fmt.Errorf("want a refusal, got %s", out)
				}
				return nil
			})
			s.start("secret/big -file big1=a -file big2=b NS-big,NS", "secret/frozen NS", "configmap/quota NS", "secret/web NS")
			const seeLog = "[A-Za-z ]+; see the log of confman sync$"
			s.waitState("secret/big", "failed: .* 422"+seeLog)
			s.waitState("secret/frozen", "failed: .* 422"+seeLog)
			s.waitState("configmap/quota", "failed: .* 403"+seeLog)
			s.sync.waitForLog("immutable")
			s.waitState("secret/web", "next-start")
			s.send("DELETE", "resourcequota/none", "")
			s.waitState("configmap/quota", "next-start")

			kubectl(s.t, "-n", s.ns, "delete", "rolebinding", "confman-sync")
			s.mustRun("set", s.ns, "A=2")
			s.waitState("secret/web", "failed: .* 403"+seeLog)
			kubectl(s.t, "-n", s.ns, "apply", "-f", "deploy/sync.yaml")
			s.waitState("secret/web", "next-start")
			s.waitData("secret/web", two)
		},

		"transient errors": func(s *kubeScene) {
			// The proxy fails the first writes. A status of 0 stands for a timeout.
			faults := []int{http.StatusConflict, http.StatusTooManyRequests, http.StatusServiceUnavailable, 0}
			var patches atomic.Int32
			target, _ := url.Parse(k.admin.url)
			forward := httputil.NewSingleHostReverseProxy(target)
			forward.Transport = k.admin.http.Transport
			release := make(chan struct{})
			proxy := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method != http.MethodPatch || int(patches.Add(1)) > len(faults) {
					forward.ServeHTTP(w, r)
				} else if status := faults[patches.Load()-1]; status != 0 {
					w.WriteHeader(status)
				} else {
					<-release
				}
			}))
			s.t.Cleanup(proxy.Close)
			defer close(release)
			s.pod.useKubernetes(proxy.Listener.Addr().String(), proxy.Certificate(), s.ns, s.token())
			s.start("secret/web NS")
			s.waitState("secret/web", "next-start")
			s.change(0, unchecked, "set A=2 -rollback")
			s.waitData("secret/web", two)
			s.sync.waitForLog("(?s)429.*503.*Timeout")
		},

		"rotated tokens": func(s *kubeScene) {
			s.start("secret/web NS")
			s.waitState("secret/web", "next-start")
			s.pod.replaceFile("token", s.token("https://elsewhere.example.com"))
			s.mustRun("set", s.ns, "A=2")
			s.sync.waitForLog("401")
			s.waitState("secret/web", "starting")
			s.pod.replaceFile("token", s.token())
			s.waitState("secret/web", "next-start")

			s.pod.replaceFile("confman-token", s.token("https://elsewhere.example.com"))
			s.sync.waitForLog("audience") // at the next long poll
			s.mustRun("set", s.ns, "A=3")
			s.waitData("secret/web", two)
			s.pod.replaceFile("confman-token", s.token(clusterURL))
			s.waitData("secret/web", kubeData{"A": "3"})
			if n := strings.Count(s.sync.errorOutput(), "audience is"); n != 1 {
				s.t.Errorf("the rejection was logged %d times", n)
			}
		},

		"Confman is down": func(s *kubeScene) {
			s.deploy(kubeDeployment, "replicas: 1")
			s.node.stop()
			s.sync.waitForLog("cannot reach")
			s.send("DELETE", "secret/web", "")
			s.waitData("secret/web", one)

			// Nor does a new process touch the object, so pods still start.
			s.sync.stopSync()
			s.start("secret/web NS")
			s.sync.waitForLog("cannot reach")
			s.send("PATCH", "deployment/web", "spec: {replicas: 2}")
			kubectl(s.t, "-n", s.ns, "wait", "deployment/web", "--for", "jsonpath={.status.availableReplicas}=2", "--timeout", "2m")
			if log := s.sync.errorOutput(); strings.Count(log, "\n") != 1 {
				s.t.Errorf("want one line in the log: %s", log)
			}
			s.node.start()
			s.poll(s.node.checkReady)
			s.waitState("secret/web", "running")
			s.change(0, upToDate, "set A=2")
			s.wantPods(2, two)
		},

		"sync restarts": func(s *kubeScene) {
			restart := func(changes ...string) {
				s.sync.stopSync()
				for _, change := range changes {
					s.mustRun("set", s.ns, change)
				}
				s.start("secret/web NS")
			}
			s.deploy(kubeDeployment, "replicas: 2")
			restart("A=2")
			s.waitState("secret/web", "running")
			s.wantPods(2, two)

			// A rejected change is tried again.
			s.change(1, crashed, "set A=crash")
			s.sync.waitForLog("(?s)restoring.*restarting") // its rollout has yet to end
			s.sync.stopSync()
			s.waitAvailable() // the crashing pod is gone, and with it minutes of back-off
			s.start("secret/web NS")
			s.sync.waitForLog("(?s)restoring.*is up to date")
			s.waitData("secret/web", two)
			pods := s.wantPods(2, two)

			// In mid-rollout, only a rollback restores the previous data.
			s.mustRun("set", s.ns, "A=hang")
			s.waitStarts(1, "hang")
			s.send("PATCH", "deployment/web", "spec: {progressDeadlineSeconds: 20}")
			restart()
			s.waitState("secret/web", "failed: .*not ready")
			s.waitData("secret/web", kubeData{"A": "hang"})
			s.change(0, upToDate, "set A=2")
			s.wantSamePods(pods, two)
		},
	}

	// The scenes mostly wait, so they all run at once, whatever -parallel is.
	var all sync.WaitGroup
	for name, play := range scenes {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				n := shared
				if name == "Confman is down" {
					n = startCluster(t, 1, k.trusted, stableLeader).nodes[0]
				}
				play(k.newScene(t, n))
			})
		})
	}
	all.Wait()
}

// otherAgeKey returns the file of a private key that is not a recipient.
func (s *kubeScene) otherAgeKey() string {
	other := newShell(s.t, adminKey, s.node)
	other.newAgeKey("age.key")
	return filepath.Join(other.dir, "age.key")
}

// Tests of "confman sync -rolling" against a real Kubernetes API server and three Confman nodes.

// A rollingScene is a kubeScene whose sync has -rolling and the role app.
type rollingScene struct {
	*kubeScene
	cluster *cluster
	objects []string // the arguments of sync
}

func (k *kubeCluster) newRollingScene(t *testing.T, c *cluster) *rollingScene {
	s := &rollingScene{kubeScene: k.newScene(t, c.nodes...), cluster: c}
	s.grant("app")
	return s
}

// startRolling starts sync, and waits until every object has passed.
func (s *rollingScene) startRolling(objects ...string) {
	s.t.Helper()
	s.objects = append([]string{"-rolling"}, objects...)
	s.start(s.objects...)
	s.waitComplete()
}

func (s *rollingScene) waitComplete() {
	s.t.Helper()
	s.poll(func() error {
		n := s.cluster.leader()
		latest := n.lastEvent(s.t, s.ns).Revision
		groups := n.rollouts(s.t, adminKey, "namespace="+s.ns).Items
		complete := 0
		for _, g := range groups {
			if g.State == rolloutComplete && g.Size == 1 && g.Failing == 0 && g.layer(s.ns).Good == latest {
				complete++
			}
		}
		if complete != len(s.objects)-1 {
			return fmt.Errorf("%d groups are complete: %+v", complete, groups)
		}
		return nil
	})
}

func (s *rollingScene) killSync() {
	s.sync.cmd.Process.Kill()
	s.sync.cmd.Wait()
}

// waitRollback waits until the leader has restored A, and returns how many rollbacks the log has.
func (s *rollingScene) waitRollback(value string) (rollbacks int) {
	s.t.Helper()
	s.poll(func() error {
		if got := s.cluster.leader().get(s.t, s.ns, "A").Value; got != value {
			return fmt.Errorf("A=%s is stored, want %s", got, value)
		}
		return nil
	})
	s.waitComplete()
	for _, e := range s.cluster.leader().auditLog(s.t, s.ns) {
		if strings.HasPrefix(e.Comment, rollbackComment) {
			rollbacks++
		}
	}
	return rollbacks
}

// beginOutage makes every pod unready, unless it has started with SWITCH=on.
func (s *rollingScene) beginOutage() {
	s.t.Helper()
	s.isSick.Store(true)
	s.poll(func() error {
		if groups := s.cluster.leader().rollouts(s.t, adminKey, "namespace="+s.ns).Items; len(groups) != 1 || !groups[0].Outage {
			return fmt.Errorf("got %+v, want an outage", groups)
		}
		return nil
	})
}

// wantSwitch checks that every container of the namespace that is not leaving has the kill switch.
func (s *rollingScene) wantSwitch(count int) {
	s.t.Helper()
	s.poll(func() error {
		pods, _, err := s.api.listPods(s.t.Context())
		s.mu.Lock()
		defer s.mu.Unlock()
		have := 0
		for _, p := range pods {
			c := s.containers[p.Metadata.UID]
			if c == nil || !p.Metadata.DeletionTimestamp.IsZero() || c.starts == 0 {
				continue
			}
			if c.env["SWITCH"] != "on" {
				return fmt.Errorf("%s has %q", p.Metadata.Name, c.env)
			}
			have++
		}
		if have < count {
			return fmt.Errorf("%d pods have the switch, want %d (%v)", have, count, err)
		}
		return nil
	})
}

func TestKubernetesSyncRolling(t *testing.T) {
	optIn(t, "CONFMAN_KUBERNETES")
	k := connectKubernetes(t)
	scenes := map[string]func(s *rollingScene){
		"switch to -rolling": func(s *rollingScene) {
			s.deploy(kubeDeployment, "replicas: 2")
			pods := s.wantPods(2, kubeData{"A": "1"})
			s.sync.stopSync()
			s.startRolling("secret/web NS")
			s.wantSamePods(pods, kubeData{"A": "1"})
		},

		"no permission to delete": func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 4", webSecret)
			s.startRolling("secret/web NS")
			kubectl(s.t, "-n", s.ns, "patch", "role/confman-sync", "--type=json", "-p", `[{"op":"replace","path":"/rules/2/verbs","value":["list"]}]`)
			s.beginOutage()
			s.change(1, `"delete" on pods`, "set A=2 -now")
		},

		"a StatefulSet is unready with a value": func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 1, progressDeadlineSeconds: 30", webSecret)
			s.add(kubeStatefulSet, "db", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.cluster.leader().put(s.t, s.ns, "A", "hang")
			s.sync.waitForLog("restoring")
			s.waitRollback("1")
			s.sync.waitForLog("deleted pod/db-1")
		},

		"kubectl rollout restart follows a crashing value": func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.cluster.leader().put(s.t, s.ns, "A", "crash")
			s.waitStarts(1, "crash")
			kubectl(s.t, "-n", s.ns, "rollout", "restart", "deployment/web")
			s.waitRollback("1")
			s.change(0, "1 of 1", "set SWITCH=on -now")
		},

		"a value fails a readiness gate": func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 2, progressDeadlineSeconds: 30", webSecret)
			s.send("PATCH", "deployment/web", readinessGate)
			s.startRolling("secret/web NS")
			s.waitAvailable()
			s.cluster.leader().put(s.t, s.ns, "A", "hang")
			s.sync.waitForLog("restoring")
			s.waitRollback("1")
			s.beginOutage()
		},

		"the overlay of the guide": func(s *rollingScene) {
			overlay := found(text(s.t, "docs/kubernetes.md"), `(?s)kustomization.yaml <<'END'\n(.*?)END`)[0]
			overlay = strings.NewReplacer("namespace: shop", "namespace: "+s.ns, "confman.confman.svc", "elsewhere.example.com").Replace(overlay)
			if err := os.CopyFS(filepath.Join(s.dir, "deploy"), os.DirFS("deploy")); err != nil {
				s.t.Fatal(err)
			}
			os.Mkdir(filepath.Join(s.dir, "shop"), 0o700)
			s.writeText("shop/kustomization.yaml", overlay)
			kubectl(s.t, "apply", "--validate=strict", "-k", filepath.Join(s.dir, "shop"))
			const pod = "{.spec.template.spec"
			got := kubectl(s.t, "-n", s.ns, "get", "deployment/confman-sync", "-o", "jsonpath="+
				pod+".containers[0].image} "+pod+".containers[0].args[1]} "+pod+`.containers[0].env[?(@.name=="CONFMAN_URL")].value} `+pod+"..audience}")
			if want := "registry.example.com/confman -rolling https://elsewhere.example.com:5000 https://elsewhere.example.com:5000"; got != want {
				s.t.Errorf("got %s, want %s", got, want)
			}
		},
	}

	noFault := func(*rollingScene) {}
	killLeader := func(s *rollingScene) { s.cluster.leader().kill() }

	// Without -rolling, the new process tries the rejected value again, and must restore the data again.
	for suffix, fault := range map[string]func(s *rollingScene){"": noFault, ", with the leader": killLeader} {
		scenes["sync is killed after a restore"+suffix] = func(s *rollingScene) {
			s.deploy(kubeDeployment, "replicas: 2")
			s.cluster.leader().put(s.t, s.ns, "A", "crash")
			s.sync.waitForLog("(?s)restoring.*restarting") // its rollout has yet to end
			s.killSync()
			// If the controller lags, it keeps the crashing pod, whose next three crashes take minutes.
			// TestSyncRestartAfterRestore covers that.
			s.waitAvailable()
			fault(s)
			s.start("secret/web NS")
			s.sync.waitForLog("(?s)restoring.*is up to date")
			s.waitData("secret/web", kubeData{"A": "1"})
			s.wantPods(2, kubeData{"A": "1"})
		}
	}

	faults := map[string]func(s *rollingScene){
		"": noFault,
		", and sync is killed": func(s *rollingScene) {
			s.killSync()
			s.start(s.objects...)
		},
		", and the leader is killed": killLeader,
	}
	for suffix, fault := range faults {
		scenes["a value is rejected"+suffix] = func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.cluster.leader().put(s.t, s.ns, "A", "crash")
			s.sync.waitForLog("restoring")
			fault(s)
			if got := s.waitRollback("1"); got != 1 {
				s.t.Errorf("got %d rollbacks", got)
			}
			s.change(0, "1 of 1", "set FLAG=on")
			s.wantPods(2, kubeData{"A": "1", "FLAG": "on"})
		}

		scenes["a kill switch is set"+suffix] = func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 10", webSecret)
			s.add(kubeStatefulSet, "db", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.beginOutage()
			s.wantExit(0, "", "set "+s.ns+" SWITCH=on -now")
			fault(s)
			s.wantSwitch(12)
			s.change(0, "1 of 1", "set SWITCH=on -now")
		}

		scenes["only a CronJob uses the object"+suffix] = func(s *rollingScene) {
			s.send("POST", "/apis/batch/v1/namespaces/"+s.ns+"/cronjobs", `{metadata: {name: report}, spec: {suspend: true, schedule: "0 3 * * *",
				jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: app, image: app, %s}]}}}}}}`, webSecret)
			s.startRolling("secret/web NS")
			fault(s)
			s.waitComplete()
			s.change(0, "(?s)1 of 1.*nothing checked the change in secret/web", "set A=crash")
		}
	}

	shared := startCluster(t, 3, k.trusted)
	var all sync.WaitGroup
	for name, play := range scenes {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				c := shared
				if strings.Contains(name, "leader") {
					c = startCluster(t, 3, k.trusted)
				}
				play(k.newRollingScene(t, c.forTest(t)))
			})
		})
	}
	all.Wait()
}

// TestKubernetesSyncManyObjects checks thirty objects that share a layer. With -v, it prints the times.
func TestKubernetesSyncManyObjects(t *testing.T) {
	optIn(t, "CONFMAN_KUBERNETES")
	const count = 30
	k := connectKubernetes(t)
	s := k.newRollingScene(t, startCluster(t, 3, k.trusted))
	var objects []string
	for i := range count {
		name := fmt.Sprint("app", i)
		s.add(kubeDeployment, name, "replicas: 1", "envFrom: [{secretRef: {name: "+name+"}}]")
		objects = append(objects, "secret/"+name+" NS")
	}
	s.startRolling(objects...)

	restarts := func() int { return strings.Count(s.sync.errorOutput(), ": restarting deployment/") }
	before := restarts()
	s.change(0, fmt.Sprintf("%d of %[1]d", count), "set A=2")
	s.waitComplete()
	if got := restarts() - before; got != count {
		t.Errorf("got %d restarts, want one for each workload", got)
	}

	start := time.Now()
	s.change(1, "rolled back", "set A=crash")
	if got := s.waitRollback("2"); got != 1 {
		t.Errorf("got %d rollbacks, want 1", got)
	}
	t.Logf("every object has passed the rollback: %v", time.Since(start).Round(100*time.Millisecond))
	for i := range count {
		s.waitData(fmt.Sprint("secret/app", i), kubeData{"A": "2"})
	}
}
