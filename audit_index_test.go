package main

import (
	"encoding/json/v2"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// TestRolloutEventsOfNamespace compares the list of one namespace with the whole audit log, for pages of any
// size and periods of any length.
func TestRolloutEventsOfNamespace(t *testing.T) {
	t.Parallel()
	n, rng := startCluster(t, 1).nodes[0], seededRand(t)
	namespaces := []string{"web", "web-2"}
	list := func(path string, query url.Values) (ids []string) {
		for _, raw := range n.listAll(t, path, query) {
			var e event
			if err := json.Unmarshal(raw, &e); err != nil {
				t.Fatal(err)
			}
			if path != "/api/v1/audit" || e.Namespace == "web" || e.Key == "web" && isRolloutAction(e.Action) {
				ids = append(ids, e.ID)
			}
		}
		return ids
	}
	for _, ns := range namespaces {
		n.put(t, ns, "web", "first")
	}
	for round := range 30 {
		options := []string{"", "?now"}[rng.IntN(2)]
		n.patch(t, namespaces[rng.IntN(2)]+options, fmt.Sprintf(`{"A":%d,"web":%[1]d}`, rng.IntN(2)))
		query := url.Values{"limit": {fmt.Sprint(1 + rng.IntN(6))}}
		if rng.IntN(2) == 0 {
			query.Set("since", fmt.Sprint(rng.IntN(round+1)))
			query.Set("until", fmt.Sprint(1+rng.IntN(2*round+1)))
		}
		if got, want := list("/api/v1/audit/web", query), list("/api/v1/audit", query); !slices.Equal(got, want) {
			t.Fatalf("%v: got %v, want %v", query, got, want)
		}
	}

	// A stream wakes up for one. The history of a key or of a request has only the write.
	events, _, err := openStream(n, "web", "")
	if err != nil {
		t.Fatal(err)
	}
	defer events.close()
	n.request(t, "PATCH", "/api/v1/config/web?now", `{"web":"last"}`, "X-Correlation-Id", "last")
	n.patch(t, "web-2?now", `{"A":"x"}`)
	n.patch(t, "web?now", `{"web":"last"}`)
	for _, want := range []string{"config.set", actionOverride, actionOverride} {
		if e, err := events.next(); err != nil || e.event != want || !strings.Contains(e.data, `"key":"web"`) {
			t.Fatalf("got %+v (%v), want %s", e, err, want)
		}
	}
	write := list("/api/v1/audit/web", url.Values{"correlationId": {"last"}})
	if newest := list("/api/v1/audit/web", url.Values{"key": {"web"}})[:1]; !slices.Equal(write, newest) {
		t.Errorf("got the events %v of the request, and %v of the key", write, newest)
	}
}

func TestRevokedKeysOfProposal(t *testing.T) {
	t.Parallel()
	p := &proposal{Names: []string{"Ana@example.com", "okta/7"}, Comment: "why (API key laptop)"}
	var index eventIndex
	add := func(action, key string, old *string) {
		id := eventID{Rev: uint64(len(index.revocations) + 1)}
		data, _ := json.Marshal(&event{ID: id.String(), Action: action, Key: key, Type: "json", OldValue: old})
		index.add(&eventRecord{id: id, json: data})
	}
	add("key.delete", "own", new(`{"principal":"ana@example.com"}`))
	add("key.delete", "grant", new(`{"principal":"grant","issuer":"okta","claims":{"email":"ana@example.com"}}`))
	add("key.delete", "renamed-user", new(`{"principal":"a.b@example.com","issuer":"okta","claims":{"sub":"7"}}`))
	add("key.set", revokedPrefix+"laptop", nil)
	add("key.delete", "ana@example.com", new(`{"principal":"bo"}`))
	add("key.delete", "group", new(`{"principal":"group","issuer":"okta","claims":{"groups":"dev"}}`))
	add("key.set", revokedPrefix+"top", nil)
	add("key.set", "ana@example.com", nil)
	if got, want := p.revokedKeys(index.revocations), []string{"grant", "laptop", "own", "renamed-user"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	index.dropThrough(revisionEnd(3))
	if got, want := p.revokedKeys(index.revocations), []string{"laptop"}; !slices.Equal(got, want) {
		t.Errorf("after a trim: got %q, want %q", got, want)
	}
}
