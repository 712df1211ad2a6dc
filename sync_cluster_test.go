// A simulated Kubernetes cluster for the tests of "confman sync": an API server, the controllers of
// the workloads, and a kubelet. The integration tests share the kubelet's containers.

package main

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A fakeKubernetes is an API server for one namespace. It implements merge patches, preconditions,
// generations and pages, and nothing else.
type fakeKubernetes struct {
	mu         sync.Mutex
	objects    map[string]kubeFields // by "secrets/web"
	revision   int
	writes     []string          // the objects that requests have changed
	faults     map[string]int    // the status of requests such as "PATCH secrets/web" or "DELETE pods/*"
	tokens     []string          // of the requests
	retryAfter string            // sent with faults
	admit      func(path string) // if set, runs after each write, as a mutating webhook
	remove     func(path string) // handles a DELETE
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
	w.Header().Set("Date", time.Now().UTC().Format(http.TimeFormat))
	var body kubeFields
	json.NewDecoder(r.Body).Decode(&body)
	metadata, _ := body["metadata"].(kubeFields)
	collection, _, _ := strings.Cut(path, "/")
	fault := cmp.Or(k.faults[r.Method+" "+path], k.faults[r.Method+" "+collection+"/*"])
	if r.Method == "POST" {
		path += "/" + metadata["name"].(string)
	}
	old := k.objects[path]

	switch {
	case fault != 0:
		w.Header().Set("Retry-After", k.retryAfter)
		http.Error(w, `{"message": "private details"}`, fault)
	case !strings.Contains(path, "/"):
		json.NewEncoder(w).Encode(k.list(path, r.URL.Query()))
	case old == nil && r.Method != "POST":
		http.NotFound(w, r)
	case r.Method == "GET":
		json.NewEncoder(w).Encode(old)
	case r.Method == "DELETE":
		k.remove(path)
		json.NewEncoder(w).Encode(old)
	case old != nil && metadata["resourceVersion"] != old["metadata"].(kubeFields)["resourceVersion"]:
		w.WriteHeader(http.StatusConflict)
	default:
		k.writes = append(k.writes, path)
		k.merge(path, body)
		if k.admit != nil {
			k.admit(path)
		}
		json.NewEncoder(w).Encode(k.objects[path])
	}
}

// list returns one page of a collection.
func (k *fakeKubernetes) list(collection string, query url.Values) kubeFields {
	var items []kubeFields
	var next string
	limit, _ := strconv.Atoi(query.Get("limit"))
	for _, path := range slices.Sorted(maps.Keys(k.objects)) {
		if !strings.HasPrefix(path, collection+"/") || path < query.Get("continue") {
			continue
		}
		status, _ := k.objects[path]["status"].(kubeFields)
		if phase, ok := status["phase"].(string); ok && strings.Contains(query.Get("fieldSelector"), "status.phase!="+phase) {
			continue
		}
		if limit > 0 && len(items) == limit {
			next = path
			break
		}
		items = append(items, k.objects[path])
	}
	return kubeFields{"items": items, "metadata": kubeFields{"continue": next}}
}

// data returns the data of an object, or nil if that does not exist.
func (k *fakeKubernetes) data(n kubeName) kubeData {
	object := k.objects[n.kind+"s/"+n.name]
	if object == nil {
		return nil
	}
	data := kubeData{}
	for _, field := range []string{"data", "binaryData"} {
		values, _ := object[field].(kubeFields)
		for key, value := range values {
			data[key] = value.(string)
			if n.kind == kubeSecret || field == "binaryData" {
				decoded, _ := base64.StdEncoding.DecodeString(data[key])
				data[key] = string(decoded)
			}
		}
	}
	return data
}

// merge applies a merge patch to an object, and creates it if necessary.
func (k *fakeKubernetes) merge(path string, patch kubeFields) {
	k.revision++
	if k.objects[path] == nil {
		k.objects[path] = kubeFields{"metadata": kubeFields{
			"name": filepath.Base(path), "uid": fmt.Sprint("uid-", k.revision), "creationTimestamp": time.Now().UTC().Format(time.RFC3339),
		}}
	}
	var apply func(to, from kubeFields)
	apply = func(to, from kubeFields) {
		for name, value := range from {
			if fields, isObject := value.(kubeFields); isObject {
				if to[name] == nil {
					to[name] = kubeFields{}
				}
				apply(to[name].(kubeFields), fields)
			} else if value == nil {
				delete(to, name)
			} else {
				to[name] = value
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

// A fakeContainer behaves as a container under a real kubelet. Each start reads the pod's objects
// again. It runs unready at first. After a crash it is terminated, then in CrashLoopBackOff, and
// restarts after 0, 10, 20 s and so on.
//
// It crashes if any value is "crash", and stays unready if any is "hang", unless its image is
// "tolerant". The image "broken" always crashes. With the value "pull" the image is missing, and
// with "pending" the pod is never scheduled.
//
// If its pod has a readiness gate, the container has no readiness probe, and the gate fails instead.
type fakeContainer struct {
	image    string
	env      kubeData // as of the last start
	starts   int
	gate     string // the condition of its pod's readiness gate, if there is one
	wasReady bool   // since the last start, as podStatus has reported

	running, ready, doomed bool
	started                bool      // any startup probe has succeeded
	waiting                string    // why it has never started
	since                  time.Time // the last start or exit
	retry                  time.Time // the earliest next start
}

func newFakeContainer(image string) *fakeContainer {
	return &fakeContainer{image: image, waiting: "ContainerCreating", retry: time.Now().Add(time.Second)}
}

func (c *fakeContainer) has(value string) bool {
	return c.image != "tolerant" && slices.Contains(slices.Collect(maps.Values(c.env)), value)
}

// step advances the container to the present. During an outage, every start ends in a crash.
func (c *fakeContainer) step(spec podSpec, read func(kubeName) kubeData, outage bool) {
	for _, gate := range spec.ReadinessGates {
		c.gate = gate.ConditionType
	}
	switch age := time.Since(c.since); {
	case c.running && c.doomed && age >= time.Second:
		c.crash()
	case c.running:
		c.ready = !c.doomed && !c.has("hang") && age >= 2*time.Second
	case c.starts == 0 && (c.has("pull") || c.has("pending")): // other data does not help
	case !time.Now().Before(c.retry):
		c.env, c.waiting = readPodObjects(spec, read)
		if c.has("pull") {
			c.waiting = "ImagePullBackOff"
		}
		if c.waiting != "" || c.has("pending") {
			c.retry = time.Now().Add(15 * time.Second) // the reason outlasts a repair
			return
		}
		c.running = true
		c.doomed = outage || c.image == "broken" || c.has("crash")
		c.since = time.Now()
		c.starts++
		c.wasReady = false
	}
}

// sicken makes the container unready until the next step, unless it has the kill switch SWITCH=on.
func (c *fakeContainer) sicken() { c.ready = c.ready && c.env["SWITCH"] == "on" }

// readPodObjects returns what the first container gets from Secrets and ConfigMaps, or why it waits.
func readPodObjects(spec podSpec, read func(kubeName) kubeData) (env kubeData, waiting string) {
	env = kubeData{}
	add := func(s kubeSource, reason string) {
		n := kubeName{kubeSecret, cmp.Or(s.SecretRef.Name, s.SecretKeyRef.Name, s.Secret.SecretName)}
		if n.name == "" {
			n = kubeName{kubeConfigMap, cmp.Or(s.ConfigMapRef.Name, s.ConfigMapKeyRef.Name, s.ConfigMap.Name)}
		}
		if n.name == "" {
			return
		}
		data := read(n)
		maps.Copy(env, data)
		if data == nil || len(spec.missingKeys(n, data)) > 0 {
			waiting = reason
		}
	}
	for _, s := range spec.Containers[0].EnvFrom {
		add(s, "CreateContainerConfigError")
	}
	for _, variable := range spec.Containers[0].Env {
		add(variable.ValueFrom, "CreateContainerConfigError")
	}
	for _, v := range spec.Volumes {
		add(v.kubeSource, "ContainerCreating")
	}
	return env, waiting
}

func (c *fakeContainer) crash() {
	if !c.running {
		return
	}
	c.running = false
	c.ready = false
	c.since = time.Now()
	c.retry = time.Now()
	if c.starts > 1 {
		c.retry = c.retry.Add(min(10*time.Second<<min(c.starts-2, 5), 5*time.Minute))
	}
}

// podStatus returns a merge patch for the status of the container's pod. The node's clock is wrong.
func (c *fakeContainer) podStatus() kubeFields {
	const nodeTime = "1990-01-01T00:00:00Z"
	exit := kubeFields{"terminated": kubeFields{"exitCode": 3, "message": "private details", "finishedAt": nodeTime}}
	status := kubeFields{"name": "app", "image": "app", "imageID": "", "ready": c.ready, "restartCount": max(c.starts-1, 0)}
	status["started"] = c.started
	phase, ready := "Running", "False"
	switch {
	case c.starts == 0 && c.has("pending"):
		return kubeFields{"phase": "Pending", "containerStatuses": nil}
	case c.starts == 0:
		phase, status["state"] = "Pending", kubeFields{"waiting": kubeFields{"reason": c.waiting, "message": "private details"}}
	case c.running:
		status["state"] = kubeFields{"running": kubeFields{"startedAt": nodeTime}}
		if c.starts > 1 {
			status["lastState"] = exit
		}
	case time.Since(c.since) < 5*time.Second:
		status["state"] = exit
	default:
		status["state"] = kubeFields{"waiting": kubeFields{"reason": cmp.Or(c.waiting, "CrashLoopBackOff")}}
		if c.starts%2 == 0 {
			status["lastState"] = exit
		}
	}
	if c.ready {
		ready = "True"
		c.wasReady = true
	}
	transition := nodeTime
	if c.wasReady {
		transition = "1990-01-01T00:00:02Z"
	}
	conditions := []any{kubeFields{"type": "Ready", "status": ready, "lastTransitionTime": transition}}
	if c.gate != "" && c.running {
		status["ready"] = true
		conditions = append(conditions,
			kubeFields{"type": "ContainersReady", "status": "True", "lastTransitionTime": nodeTime},
			kubeFields{"type": c.gate, "status": ready})
	}
	return kubeFields{"phase": phase, "containerStatuses": []any{status}, "conditions": conditions}
}

// A fakeCluster runs the controllers and the kubelet for a fakeKubernetes.
type fakeCluster struct {
	api       *fakeKubernetes
	pods      []*fakePod               // oldest first
	decoded   map[string]*fakeWorkload // by path
	created   int                      // pods
	linger    time.Duration            // how long a deleted pod keeps running
	capacity  int                      // if set, how many pods of a workload's template can be scheduled
	fullUntil time.Time                // no pod can be scheduled before then
	outage    bool                     // every start ends in a crash
	isSick    bool                     // see fakeContainer.sicken
	warmUp    time.Duration            // if set, how long a container runs before it is ready; twice its startup

	evictions  int            // by requests
	onEviction func(*fakePod) // if set, runs before each
}

type fakePod struct {
	name, uid string
	owner     string // the path of its workload
	template  *fakeTemplate
	container *fakeContainer
	deleted   time.Time
	isSick    bool // for a reason of its own

	startedLate bool // its container last started after its workload had got another template
}

type fakeWorkload struct {
	kubeWorkload
	path     string
	recreate bool
	template *fakeTemplate
	scaled   int // the number of replicas that the controller last acted on
}

type fakeTemplate struct {
	podTemplate
	id, image string
	spec      json.RawMessage
}

func newFakeCluster() *fakeCluster {
	c := &fakeCluster{api: newFakeKubernetes(), decoded: map[string]*fakeWorkload{}, linger: 2 * time.Second}
	c.api.remove = func(path string) {
		c.evictions++
		i := slices.IndexFunc(c.pods, func(p *fakePod) bool { return "pods/"+p.name == path })
		if c.onEviction != nil {
			c.onEviction(c.pods[i])
		}
		c.remove(c.pods[i])
	}
	return c
}

// podsOf returns the pods of a workload that have not been deleted.
func (c *fakeCluster) podsOf(path string) (pods []*fakePod) {
	for _, p := range c.pods {
		if p.owner == path && p.deleted.IsZero() {
			pods = append(pods, p)
		}
	}
	return pods
}

func (c *fakeCluster) uids(path string) (uids []string) {
	for _, p := range c.podsOf(path) {
		uids = append(uids, p.uid)
	}
	return uids
}

// values returns the value of A in each running container of a workload, or of all for "".
func (c *fakeCluster) values(path string) string {
	var values []string
	for _, p := range c.pods {
		if p.container.running && (path == "" || p.owner == path) {
			values = append(values, p.container.env["A"])
		}
	}
	return strings.Join(values, " ")
}

// tick lets a second go by.
func (c *fakeCluster) tick() {
	time.Sleep(time.Second)
	scheduled := map[string]int{}
	c.pods = slices.DeleteFunc(c.pods, func(p *fakePod) bool {
		if !p.deleted.IsZero() && (time.Since(p.deleted) >= c.linger || !p.container.running) {
			delete(c.api.objects, "pods/"+p.name)
			return true
		}
		group := p.owner + p.template.id
		scheduled[group]++
		fits := c.capacity == 0 || scheduled[group] <= c.capacity
		hasNode := fits && !time.Now().Before(c.fullUntil)
		if hasNode || p.container.starts > 0 {
			wasReady := p.container.ready
			starts := p.container.starts
			p.container.step(p.template.Spec, c.api.data, c.outage)
			if p.container.starts > starts {
				p.startedLate = c.isOutdated(p)
			}
			isWarm := wasReady || time.Since(p.container.since) >= c.warmUp
			p.container.ready = p.container.ready && isWarm
			p.container.started = p.container.running && time.Since(p.container.since) >= c.warmUp/2
			if c.isSick || p.isSick {
				p.container.sicken()
			}
			c.api.merge("pods/"+p.name, kubeFields{"status": p.container.podStatus()})
		}
		return false
	})
	for _, path := range slices.Sorted(maps.Keys(c.api.objects)) {
		if kind, _, _ := strings.Cut(path, "s/"); slices.Contains(workloadKinds, kind) {
			c.control(c.decode(kind, path))
		}
	}
}

// isOutdated reports whether a pod belongs to a workload that has another template.
func (c *fakeCluster) isOutdated(p *fakePod) bool {
	w := c.decoded[p.owner]
	if w == nil || c.api.objects[p.owner] == nil {
		return false
	}
	return c.decode(w.kind, p.owner).template.id != p.template.id
}

// decode returns a workload as it is now.
func (c *fakeCluster) decode(kind, path string) *fakeWorkload {
	old, object := c.decoded[path], c.api.objects[path]
	if old != nil && old.Metadata.Generation == int64(object["metadata"].(kubeFields)["generation"].(int)) {
		return old
	}
	w := &fakeWorkload{path: path, kubeWorkload: kubeWorkload{kind: kind}}
	var rest struct {
		Spec struct {
			Strategy struct{ Type string }
			Template struct{ Spec json.RawMessage }
		}
	}
	var spec struct{ Containers []struct{ Image string } }
	encoded, _ := json.Marshal(object)
	json.Unmarshal(encoded, &w.kubeWorkload)
	json.Unmarshal(encoded, &rest)
	json.Unmarshal(rest.Spec.Template.Spec, &spec)
	w.recreate = rest.Spec.Strategy.Type == "Recreate"
	w.template = &fakeTemplate{podTemplate: w.Spec.Template, spec: rest.Spec.Template.Spec}
	w.template.id = fmt.Sprint(w.template.Metadata.Annotations, string(w.template.spec))
	if spec.Containers != nil {
		w.template.image = spec.Containers[0].Image
	}
	if old != nil {
		w.scaled = old.scaled
	}
	c.decoded[path] = w
	return w
}

func (c *fakeCluster) create(w *fakeWorkload, t *fakeTemplate, ordinal int) {
	c.created++
	owner := kubeFields{"kind": w.kind, "name": w.Metadata.Name, "controller": true}
	if w.kind == kubeDeployment {
		owner["kind"], owner["name"] = "ReplicaSet", w.Metadata.Name+"-5d4"
	}
	if w.kind != kubeStatefulSet {
		ordinal = c.created
	}
	p := &fakePod{name: fmt.Sprint(w.Metadata.Name, "-", ordinal), uid: fmt.Sprint("pod-", c.created), owner: w.path, template: t, container: newFakeContainer(t.image)}
	c.pods = append(c.pods, p)
	c.api.merge("pods/"+p.name, kubeFields{"spec": t.spec, "metadata": kubeFields{
		"uid": p.uid, "labels": kubeFields{"pod-template-hash": "5d4"}, "annotations": t.Metadata.Annotations, "ownerReferences": []any{owner},
	}})
}

// remove deletes a pod, with a grace period of 30 s.
func (c *fakeCluster) remove(p *fakePod) {
	p.deleted = time.Now()
	c.api.merge("pods/"+p.name, kubeFields{"metadata": kubeFields{"deletionTimestamp": p.deleted.Add(30 * time.Second).UTC().Format(time.RFC3339)}})
}

// count returns how many pods a workload has, and how many of them are up to date and are ready.
func (c *fakeCluster) count(w *fakeWorkload) (all, updated, ready int) {
	for _, p := range c.podsOf(w.path) {
		all++
		if p.template.id == w.template.id {
			updated++
		}
		if p.container.ready {
			ready++
		}
	}
	return all, updated, ready
}

// control plays the controller of a workload. A DaemonSet is like a Deployment.
func (c *fakeCluster) control(w *fakeWorkload) {
	if w.kind == kubeStatefulSet {
		c.rollInOrder(w)
	} else {
		c.roll(w)
	}
	all, updated, ready := c.count(w)
	available := kubeFields{"type": "Available", "status": "False"}
	if w.kind == kubeDeployment && !w.recreate && ready >= w.Spec.Replicas-w.Spec.Replicas/4 {
		available["status"] = "True"
	}
	c.api.merge(w.path, kubeFields{"status": kubeFields{
		"observedGeneration": w.Metadata.Generation, "replicas": all, "desiredNumberScheduled": w.Spec.Replicas, "conditions": []any{available},
		"updatedReplicas": updated, "updatedNumberScheduled": updated, "availableReplicas": ready, "numberAvailable": ready,
	}})
}

// roll replaces pods with a maxSurge and a maxUnavailable of 25%, or all at once.
func (c *fakeCluster) roll(w *fakeWorkload) {
	desired, pods := w.Spec.Replicas, c.podsOf(w.path)
	for ; w.scaled < desired && pods != nil; w.scaled++ { // the old ReplicaSet grows too
		c.create(w, pods[0].template, 0)
	}
	for ; w.scaled > desired && len(pods) > desired; pods = pods[:len(pods)-1] {
		c.remove(pods[len(pods)-1])
	}
	w.scaled = desired
	if w.Spec.Paused {
		return
	}
	for _, p := range slices.Backward(c.podsOf(w.path)) {
		_, updated, ready := c.count(w)
		// Even an unready old pod goes only if new ones have taken its place.
		isUnreadyNew := func(p *fakePod) bool { return p.template.id == w.template.id && !p.container.ready }
		needed := desired - desired/4
		hopeful := len(slices.DeleteFunc(c.podsOf(w.path), isUnreadyNew))
		isUnreadySpare := !p.container.ready && hopeful > needed
		isSpare := isUnreadySpare || ready > needed

		isOld := p.template.id != w.template.id
		mustGo := updated > desired
		if isOld {
			mustGo = isSpare || w.recreate
		}
		if mustGo {
			c.remove(p)
		}
	}
	if w.recreate && slices.ContainsFunc(c.pods, func(p *fakePod) bool { return p.owner == w.path && p.template.id != w.template.id }) {
		return
	}
	for all, updated, _ := c.count(w); updated < desired && all < desired+(desired+3)/4; all, updated = all+1, updated+1 {
		c.create(w, w.template, 0)
	}
}

// rollInOrder replaces one pod of a StatefulSet at a time, and only while all are ready.
func (c *fakeCluster) rollInOrder(w *fakeWorkload) {
	var outdated *fakePod
	for ordinal := range 10 {
		i := slices.IndexFunc(c.pods, func(p *fakePod) bool { return p.name == fmt.Sprint(w.Metadata.Name, "-", ordinal) })
		switch isWanted := ordinal < w.Spec.Replicas; {
		case i < 0 && isWanted:
			c.create(w, w.template, ordinal)
			return
		case i < 0:
		case !c.pods[i].deleted.IsZero(), isWanted && !c.pods[i].container.ready:
			return
		case !isWanted:
			c.remove(c.pods[i])
		case c.pods[i].template.id != w.template.id && ordinal >= w.Spec.UpdateStrategy.RollingUpdate.Partition:
			outdated = c.pods[i]
		}
	}
	if outdated != nil && w.Spec.UpdateStrategy.Type != "OnDelete" {
		c.remove(outdated)
	}
}
