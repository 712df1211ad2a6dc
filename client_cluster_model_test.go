package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A modelAddress is what is behind one address of a client.
type modelAddress struct {
	cluster int // an index into modelNetwork.revisions
	status  int // 200, a node's 503, a proxy's 502, or 0 if nothing responds
	lag     uint64
}

// A modelNetwork is an HTTP transport to a cluster and its successive copies, or to a rebuilt cluster and
// the longer one that it has replaced.
type modelNetwork struct {
	gap       uint64 // between the revisions of two clusters; restoreGap for copies
	revisions []uint64
	addresses map[string]modelAddress
	writes    []int // the cluster of each
}

func (n *modelNetwork) RoundTrip(r *http.Request) (*http.Response, error) {
	address := n.addresses[r.URL.Host]
	if address.status == 0 {
		return nil, errors.New("connection refused")
	}
	w := httptest.NewRecorder()
	status := address.status
	if status != http.StatusBadGateway {
		revision := n.revisions[address.cluster] - address.lag
		if r.URL.Query().Has(string(linearizable)) && status == http.StatusOK {
			revision += address.lag
			w.Header().Set("Confman-Staleness-Ms", "0")
		}
		if r.URL.Path == pingPath {
			status = http.StatusOK
		}
		w.Header().Set("Confman-Node", "node1")
		w.Header().Set("Confman-Revision", fmt.Sprint(revision))
	}
	if isMutatingRequest(r) && status == http.StatusOK {
		n.writes = append(n.writes, address.cluster)
	}
	w.WriteHeader(status)
	fmt.Fprint(w, `{"outcome":"not-applied"}`)
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

// shuffle puts something new behind an address.
func (n *modelNetwork) shuffle(rng *rand.Rand, host string) {
	statuses := []int{http.StatusOK, http.StatusOK, http.StatusOK, http.StatusServiceUnavailable, http.StatusBadGateway, 0}
	address := modelAddress{cluster: rng.IntN(len(n.revisions)), status: statuses[rng.IntN(len(statuses))]}
	if n.gap == restoreGap { // otherwise a node that lags looks like one of the shorter cluster
		address.lag = rng.Uint64N(3)
	}
	n.addresses[host] = address
}

// clustersWith returns the cluster of each address that responds with a status.
func (n *modelNetwork) clustersWith(status int) (clusters []int) {
	for _, address := range n.addresses {
		if address.status == status {
			clusters = append(clusters, address.cluster)
		}
	}
	return clusters
}

// TestClusterModel plays random failures and changes of address, and checks against the model that:
//
//   - a linearizable read never uses an earlier cluster while a node of the latest that it has read
//     responds, even with 503;
//   - a read succeeds if any cluster serves and no node is unavailable;
//   - each change of cluster gets a warning, and a single cluster gets none;
//   - a write lands only in the one cluster that the client has read, and does so if every address serves it.
//
// Only a linearizable read can tell apart clusters that no restore separates, and only if it finds fewer
// changes. So those get no other requests, and a move to the longer one needs no warning.
func TestClusterModel(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	for range rounds(500, 50_000) {
		synctest.Test(t, func(t *testing.T) { playClusterModel(t, rng, restoreGap, 1+rng.Uint64N(3)) })
	}
	for range rounds(100, 10_000) {
		synctest.Test(t, func(t *testing.T) { playClusterModel(t, rng, 1000, 2) })
	}
}

func playClusterModel(t *testing.T, rng *rand.Rand, gap, clusters uint64) {
	areCopies := gap == restoreGap
	network := &modelNetwork{gap: gap, addresses: map[string]modelAddress{}}
	for i := range clusters {
		network.revisions = append(network.revisions, i*gap+10)
	}
	hosts := []string{"a", "b", "c"}[:1+rng.IntN(3)]
	warnings := 0
	c := &apiClient{http: &http.Client{Transport: network}, cluster: &clusterTracker{warn: func(string, ...any) { warnings++ }}}
	for _, host := range hosts {
		c.urls = append(c.urls, "http://"+host)
		network.shuffle(rng, host)
	}

	var read []int // the clusters that the client has used, without repeats in a row
	preferred := 0
	warningsAtMove := 0
	for range 20 {
		network.shuffle(rng, hosts[rng.IntN(len(hosts))])
		network.revisions[rng.IntN(len(network.revisions))]++
		time.Sleep(recentRead + time.Duration(rng.IntN(2))*time.Minute)
		serving := network.clustersWith(http.StatusOK)
		unavailable := network.clustersWith(http.StatusServiceUnavailable)
		isUnanimous := len(serving) == len(hosts)

		if areCopies && len(read) > 0 && rng.IntN(4) == 0 {
			network.writes = nil
			c.hasFailedOver, c.preferredAt = false, time.Now() // so that no read precedes the write
			_, err := c.do(t.Context(), newRequest(http.MethodPut, "/api/v1/config/web/A"))
			isMisplaced := len(network.writes) > 0 && !slices.Equal(network.writes, read)
			mustSucceed := isUnanimous && len(read) == 1 && slices.Min(serving) == read[0] && slices.Max(serving) == read[0]
			if isMisplaced || mustSucceed && err != nil {
				t.Fatalf("%+v: got %v after reading %v", network, err, read)
			}
			continue
		}

		level := linearizable
		if areCopies && rng.IntN(2) == 0 {
			level = anyReplica
		}
		resp, err := c.do(t.Context(), newGetRequest("/api/v1/config/web").withConsistency(level))
		if err != nil {
			if len(serving) > 0 && len(unavailable) == 0 {
				t.Fatalf("%+v: got %v", network, err)
			}
			continue
		}
		got := int(revisionOf(resp.header) / gap)
		if level == linearizable && got < preferred && slices.Contains(slices.Concat(serving, unavailable), preferred) {
			t.Fatalf("%+v: got cluster %d after reading %v", network, got, read)
		}
		if len(read) == 0 || got != read[len(read)-1] {
			isNoticeable := len(read) > 0 && (areCopies || got < read[len(read)-1])
			if isNoticeable && warnings == warningsAtMove {
				t.Fatalf("%+v: moved from %v to %d without a warning", network, read, got)
			}
			read = append(read, got)
			warningsAtMove = warnings
		}
		isAbandoned := isUnanimous && slices.Max(serving) < preferred
		if got > preferred || isAbandoned {
			preferred = got
		}
	}
	if len(network.revisions) == 1 && warnings > 0 {
		t.Fatalf("%+v: got %d warnings about one cluster", network, warnings)
	}
}
