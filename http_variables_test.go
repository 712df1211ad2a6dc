// Tests of merged layers and their ETag. testdata/api/variables.txt has the examples.

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// A layersModel plays random changes against a store, and knows what each namespace has held.
type layersModel struct {
	t      *testing.T
	rng    *rand.Rand
	store  *testStore
	server *server
	states []map[string]modelLayer // by revision, then by namespace
}

type modelLayer struct {
	values    map[string]string
	revision  uint64
	isDeleted bool
}

var layerNamespaces = []string{"a", "b", "c", "d"}

// modelKey returns one of 12 keys. Namespaces spell the same variable differently.
func modelKey(ns string, number int) string {
	if ns < "c" {
		return fmt.Sprintf("k/%d", number)
	}
	return fmt.Sprintf("K_%d", number)
}

func newLayersModel(t *testing.T, rng *rand.Rand) *layersModel {
	m := &layersModel{t: t, rng: rng, store: newTestStore(t, t.TempDir()), states: []map[string]modelLayer{{}}}
	m.server = newReadOnlyServer(m.store)
	for _, ns := range layerNamespaces {
		m.apply(setCommand(ns, modelKey(ns, 0), "first"))
	}
	return m
}

func (m *layersModel) revision() uint64 { return uint64(len(m.states) - 1) }

// apply applies a command to the store and, unless it has no effect there, to the model.
func (m *layersModel) apply(cmd *command) {
	m.store.apply(cmd)
	if m.store.st.applied().Revision == m.revision() {
		return
	}
	state := maps.Clone(m.states[m.revision()])
	values := map[string]string{}
	maps.Copy(values, state[cmd.NS].values)
	for _, ch := range cmd.Changes {
		delete(values, ch.Key)
		if ch.Value != nil {
			values[ch.Key] = *ch.Value
		}
	}
	state[cmd.NS] = modelLayer{values, m.revision() + 1, cmd.Op == opDrop}
	m.states = append(m.states, state)
}

// randomCommand returns a write that may also empty, delete or recreate a namespace.
func (m *layersModel) randomCommand() *command {
	ns := layerNamespaces[m.rng.IntN(len(layerNamespaces))]
	values := m.states[m.revision()][ns].values
	key := modelKey(ns, m.rng.IntN(12))
	switch n := m.rng.IntN(12); {
	case n < 6 && len(values) == 0:
		return &command{Op: opDrop, NS: ns}
	case n == 0:
		cmd := &command{Op: opPatch, NS: ns}
		for _, key := range slices.Sorted(maps.Keys(values)) {
			cmd.Changes = append(cmd.Changes, change{Key: key})
		}
		return cmd
	case n == 1:
		return deleteCommand(ns, key)
	case n == 2:
		return setCommand(ns, key, secretHeader+fmt.Sprint(m.revision()))
	}
	return setCommand(ns, key, fmt.Sprint(m.revision()))
}

// randomLayers returns up to five layers, some of them pinned or repeated.
func (m *layersModel) randomLayers() (refs references) {
	for range 1 + m.rng.IntN(5) {
		ref := reference{ns: layerNamespaces[m.rng.IntN(len(layerNamespaces))]}
		if m.rng.IntN(4) == 0 {
			ref.when = fmt.Sprint(m.rng.Uint64N(m.revision() + 1))
		}
		refs = append(refs, ref)
	}
	return refs
}

// merge returns the items and the ETag that the layers must have now.
func (m *layersModel) merge(refs references) (items []variableItem, etag string) {
	byName := map[string]variableItem{}
	var highest uint64
	for _, ref := range refs {
		layer := m.states[m.revision()][ref.ns]
		if pin, err := strconv.ParseUint(ref.when, 10, 64); err == nil {
			layer = modelLayer{values: m.states[pin][ref.ns].values, revision: pin}
		}
		highest = max(highest, layer.revision)
		for key, value := range layer.values {
			item := variableItem{Name: "K_" + key[2:], Value: value, Layer: ref.String(), Key: key}
			item.Secret = strings.HasPrefix(value, secretHeader)
			if earlier, ok := byName[item.Name]; ok {
				item.Overrides = append(earlier.Overrides, earlier.Layer)
			}
			byName[item.Name] = item
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		items = append(items, byName[name])
	}
	return items, fmt.Sprintf(`"%d"`, highest)
}

// checkDeleted reports whether a layer that is not pinned has been deleted, and then expects a 404.
func (m *layersModel) checkDeleted(refs references, response func() *httpResponse) bool {
	m.t.Helper()
	isDeleted := func(ref reference) bool { return !ref.isPast() && m.states[m.revision()][ref.ns].isDeleted }
	if !slices.ContainsFunc(refs, isDeleted) {
		return false
	}
	if resp := response(); resp.status != http.StatusNotFound {
		m.t.Fatalf("%s with a deleted layer: got %v, want 404", refs, resp)
	}
	return true
}

// checkPages compares the pages that start with resp, a response to path, with the model.
func (m *layersModel) checkPages(refs references, path string, resp *httpResponse) {
	m.t.Helper()
	want, etag := m.merge(refs)
	var got []variableItem
	for {
		var page struct {
			Items      []variableItem
			Pagination struct{ NextCursor string }
		}
		err := json.Unmarshal(resp.body, &page)
		if err != nil || resp.status != http.StatusOK || resp.header.Get("ETag") != etag {
			m.t.Fatalf("%s: got %v with ETag %s, want 200 with %s", path, resp, resp.header.Get("ETag"), etag)
		}
		if claimed := resp.header.Get("Confman-Revision"); claimed != fmt.Sprint(m.revision()) {
			m.t.Fatalf("%s: got Confman-Revision %s, want %d", path, claimed, m.revision())
		}
		got = append(got, page.Items...)
		if page.Pagination.NextCursor == "" {
			break
		}
		resp = serveGet(m.t, m.server, path+"&cursor="+page.Pagination.NextCursor, "If-Match", etag)
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		m.t.Fatalf("%s at revision %d (-want +got):\n%s", path, m.revision(), diff)
	}
}

// playWatch reads random layers, and then watches them through a few random writes.
func (m *layersModel) playWatch() {
	refs := m.randomLayers()
	path := fmt.Sprintf("/api/v1/variables?layers=%s&limit=%d", refs, 1+m.rng.IntN(8))
	m.server.node.readIndex.freshAsOf.Store(new(time.Now()))
	first := serveGet(m.t, m.server, path)
	if m.checkDeleted(refs, func() *httpResponse { return first }) {
		m.apply(m.randomCommand())
		return
	}
	m.checkPages(refs, path, first)

	items, etag := m.merge(refs)
	poll := startRequest(m.server, path+"&wait=1m", "If-None-Match", etag)
	synctest.Wait()
	for range 4 {
		if poll.isDone() {
			m.t.Fatalf("%s: got %v, although no layer has changed", path, poll.response())
		}
		m.apply(m.randomCommand())
		synctest.Wait()
		if m.checkDeleted(refs, poll.response) {
			return
		}
		newItems, newETag := m.merge(refs)
		if newETag == etag && !cmp.Equal(items, newItems) {
			m.t.Fatalf("%s: the result has changed, but its ETag is still %s", path, etag)
		}
		if newETag == etag {
			continue
		}
		m.checkPages(refs, path, poll.response())
		if resp := serveGet(m.t, m.server, path, "If-Match", etag); resp.status != http.StatusPreconditionFailed {
			m.t.Fatalf("%s with an old If-Match: got %v, want 412", path, resp)
		}
		return
	}

	// A node that has lost touch with the leader must not claim that nothing has changed.
	want := http.StatusServiceUnavailable
	time.Sleep(59 * time.Second)
	if m.rng.IntN(2) == 0 {
		want = http.StatusNotModified
		m.server.node.readIndex.freshAsOf.Store(new(time.Now()))
	}
	time.Sleep(time.Second)
	synctest.Wait()
	resp := poll.response()
	hasWrongStaleness := want == http.StatusNotModified && resp.header.Get("Confman-Staleness-Ms") != "1000"
	if resp.status != want || hasWrongStaleness {
		m.t.Fatalf("%s after the wait: got %v %v, want %d", path, resp, resp.header, want)
	}
}

// TestVariablesModel checks merged layers against a model. The pages add up to the full merge and
// share one ETag, which changes with every change of a layer. A long poll returns exactly then.
func TestVariablesModel(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	synctest.Test(t, func(t *testing.T) {
		m := newLayersModel(t, rng)
		for range rounds(400, 20_000) {
			m.playWatch()
		}
		if left := m.store.st.notifier.topics; slices.ContainsFunc(layerNamespaces, func(ns string) bool { return left[ns] != nil }) {
			t.Errorf("subscriptions remain: %v", left)
		}
	})
}

// TestVariablesAtRelativeTime checks that a result that changes as time passes is never a 304.
func TestVariablesAtRelativeTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ts := newTestStore(t, t.TempDir())
		ts.now = time.Now().UnixNano()
		ts.apply(setCommand("a", "K", "old"), setCommand("a", "K", "new"), setCommand("b", "L", "v"))
		s := newReadOnlyServer(ts)
		time.Sleep(time.Minute)
		for _, want := range []string{`"old"`, `"new"`} {
			time.Sleep(time.Second)
			resp := serveGet(t, s, "/api/v1/variables?stale&layers=a@-60s,b", "If-None-Match", `"3"`)
			if !strings.Contains(string(resp.body), want) || resp.header.Get("ETag") != "" {
				t.Errorf("got %v with ETag %s, want %s and no ETag", resp, resp.header.Get("ETag"), want)
			}
		}
	})
}

// TestVariablesCompareBeforeMerge checks that a 304 does not merge, with a layer that cannot be.
func TestVariablesCompareBeforeMerge(t *testing.T) {
	t.Parallel()
	ts := newTestStore(t, t.TempDir())
	ts.apply(setCommand("a", "k.x", "1"), setCommand("a", "k-x", "2"))
	s := newReadOnlyServer(ts)
	for etag, want := range map[string]int{`"1"`: http.StatusConflict, `"2"`: http.StatusNotModified} {
		if resp := serveGet(t, s, "/api/v1/variables?stale&layers=a", "If-None-Match", etag); resp.status != want {
			t.Errorf("If-None-Match: %s: got %v, want %d", etag, resp, want)
		}
	}
}

// TestVariablesMemory checks that the memory of a merge does not grow with the number of layers. It
// is not parallel, because it measures the heap of the process.
func TestVariablesMemory(t *testing.T) {
	const layerCount, keyCount = 30, 1000
	ts := newTestStore(t, t.TempDir())
	var layers []nsRevision
	for i := range layerCount { // each has other names, which sort before the earlier ones
		first := (layerCount - i) * keyCount
		layers = append(layers, nsRevision{fmt.Sprint("n", i), latestRevision})
		ts.apply(patchRange(layers[i].ns, first, first+keyCount, "v"))
	}
	var heap []int64 // once in each layer
	err := ts.st.view(func(v *view) error {
		scanned := 0
		v.interrupt = func() error {
			scanned++
			if scanned%keyCount == keyCount/2 {
				var stats runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&stats)
				heap = append(heap, int64(stats.HeapAlloc))
			}
			return nil
		}
		_, err := v.mergeKeys(layers, "", keyCount)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	// The names alone of all layers would take over 2 MB.
	if growth := heap[len(heap)-1] - heap[2]; growth > 1<<20 {
		t.Errorf("the heap grew by %d bytes between the third layer and the last", growth)
	}
}
