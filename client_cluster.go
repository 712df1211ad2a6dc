// How the client tells clusters apart. An address may lead to a restored copy, to a site that was given
// up, or to a server that has lost its data. Confman-Revision reveals most of these: within one cluster,
// it never crosses a multiple of restoreGap, and a linearizable read never lowers it.
// It does not distinguish two restores of one cluster, or unrelated clusters, unless a read finds
// fewer changes than before.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"
)

// A clusterTracker remembers which cluster a process has read. All copies of a client share it. A nil
// tracker remembers nothing, and so accepts any cluster.
type clusterTracker struct {
	warn func(format string, args ...any)

	mu     sync.Mutex // protects the fields below
	seen   seenRevisions
	warned map[string]bool // see warnOnce
}

// seenRevisions is the state of a clusterTracker.
type seenRevisions struct {
	current  uint64 // the highest revision of the cluster in use; 0 before the first read
	highest  uint64 // of any cluster; a read looks for that one first
	hasMoved bool   // the process has read more than one cluster

	address string    // of the latest read
	at      time.Time // when that has responded
}

// isFallback reports whether the cluster in use only stands in for a later one.
func (s seenRevisions) isFallback() bool { return s.current < s.highest }

// isRebuilt reports whether the cluster in use is a fallback that no restore separates from the later one.
// It has probably replaced that one on new machines.
func (s seenRevisions) isRebuilt() bool {
	return s.isFallback() && lastRestore(s.current) == lastRestore(s.highest)
}

func (t *clusterTracker) state() seenRevisions {
	if t == nil {
		return seenRevisions{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seen
}

// resume starts from what an earlier process has read.
func (t *clusterTracker) resume(seen seenRevisions) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seen = seen
}

// record notes the revision of a response that the client uses.
func (t *clusterTracker) record(base string, revision uint64, mode fallbackMode) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	seen := &t.seen
	wasFallback := seen.isFallback()
	isLater := seen.current > 0 && lastRestore(revision) > lastRestore(seen.current)
	isEarlier := mode != noFallback && revision < seen.current
	if isLater {
		t.warn("%s is a different cluster, which was restored from a backup; using it", base)
	}
	if isLater || isEarlier {
		seen.hasMoved = true
		seen.current = revision
	}
	seen.address = base
	seen.at = time.Now()
	seen.current = max(seen.current, revision)
	seen.highest = max(seen.highest, revision)
	if mode == finalFallback {
		seen.highest = seen.current
	}
	hasRecovered := wasFallback && !seen.isFallback()
	if isLater || hasRecovered || mode == finalFallback {
		t.warned = nil
	}
}

// endFallback stops looking for a later cluster than the one in use.
func (t *clusterTracker) endFallback() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seen.highest = t.seen.current
	t.warned = nil
}

// warnOnce prints a warning, unless the same subject has had one since the last move.
func (t *clusterTracker) warnOnce(subject, format string, args ...any) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.warned[subject] {
		return
	}
	if t.warned == nil {
		t.warned = map[string]bool{}
	}
	t.warned[subject] = true
	t.warn(format, args...)
}

// A fallbackMode says whether a request accepts a cluster that is behind what the client has read.
type fallbackMode int

const (
	noFallback        fallbackMode = iota
	temporaryFallback              // the later cluster may return at an address that has not responded
	finalFallback                  // every address leads to the earlier one, so the operator has kept it
)

// An earlierClusterError is errUnreachable for a node whose cluster is behind what the client has read.
type earlierClusterError struct {
	address         string
	revision, known uint64
}

func (e earlierClusterError) Error() string {
	return fmt.Sprintf("%s has fewer changes than this host has read (revision %d, not %d), "+
		"so it is a different cluster or has lost data", e.address, e.revision, e.known)
}

func (e earlierClusterError) Is(err error) bool { return err == errUnreachable }

// revisionOf returns the revision of the node that has sent a response. It is 0 if that is unknown, as
// while a node starts.
func revisionOf(header http.Header) uint64 {
	revision, _ := strconv.ParseUint(header.Get("Confman-Revision"), 10, 64)
	return revision
}

// checkCluster returns an earlierClusterError for a response that the client must not use, and records
// any other. before is the state from when the request was sent.
func (c *apiClient) checkCluster(base string, r apiRequest, resp *http.Response, before seenRevisions) error {
	revision := revisionOf(resp.Header)
	// Even a restored node that refuses to serve beside the original cluster responds to these.
	describesNode := r.path == pingPath || r.path == clusterPath
	if revision == 0 || describesNode || r.isMutating() {
		return nil
	}

	seen := c.cluster.state()
	succeeded := resp.StatusCode < 400
	known, minimum := seen.current, lastRestore(seen.current) // a follower may lag
	if r.query.Has(string(linearizable)) {
		known, minimum = seen.highest, lastRestore(seen.highest)
		isConfirmed := succeeded && resp.Header.Get("Confman-Staleness-Ms") == "0"
		if isConfirmed {
			minimum = max(minimum, min(before.highest, seen.highest)) // a concurrent read may be later
		}
	}
	if revision < minimum && r.fallback == noFallback {
		return earlierClusterError{base, revision, known}
	}
	if succeeded || resp.StatusCode == http.StatusNotFound {
		c.cluster.record(base, revision, r.fallback)
	}
	return nil
}

// chooseFallback returns the latest of the earlier clusters, given that no node has accepted a
// request. It returns noFallback if there is none, or if a later cluster is only unavailable.
func (c *apiClient) chooseFallback(failures []nodeFailure) (earlierClusterError, fallbackMode) {
	var earlier []earlierClusterError
	var unavailable uint64 // the highest revision of a node that has refused
	for _, failure := range failures {
		if err, ok := errors.AsType[earlierClusterError](failure.err); ok {
			earlier = append(earlier, err)
		}
		unavailable = max(unavailable, revisionOfError(failure.err))
	}
	if len(earlier) == 0 {
		return earlierClusterError{}, noFallback
	}
	latest := slices.MaxFunc(earlier, func(a, b earlierClusterError) int { return cmp.Compare(a.revision, b.revision) })
	switch {
	case unavailable >= latest.known || lastRestore(unavailable) > latest.revision:
		return latest, noFallback
	case len(earlier) == len(c.urls):
		return latest, finalFallback
	}
	return latest, temporaryFallback
}

// sendToFallback repeats a request that only an earlier cluster has responded to, and accepts that.
func (c *apiClient) sendToFallback(ctx context.Context, req apiRequest, earlier earlierClusterError, mode fallbackMode) (
	*http.Response, error,
) {
	advice := ""
	if mode == temporaryFallback {
		advice = ", because no other address responds; if you have kept this cluster, remove the addresses of the other"
	}
	subject := fmt.Sprint("fallback to ", lastRestore(earlier.revision))
	c.cluster.warnOnce(subject, "%v; using it anyway%s", earlier, advice)
	c.preferNode(slices.Index(c.urls, earlier.address))
	req.fallback = mode
	return c.sendTo(ctx, earlier.address, req, true)
}

// revisionOfError is revisionOf for an error response.
func revisionOfError(err error) uint64 {
	if failed, ok := errors.AsType[*apiError](err); ok {
		return failed.revision
	}
	return 0
}

// isOtherCluster reports whether a restore separates two revisions that are both known.
func isOtherCluster(a, b uint64) bool { return min(a, b) > 0 && lastRestore(a) != lastRestore(b) }

// warnAboutSkipped names the addresses that the client has skipped for base, if they may lead to another
// cluster than base, which is at a revision.
func (c *apiClient) warnAboutSkipped(failures []nodeFailure, base string, revision uint64) {
	for _, failure := range failures {
		switch {
		case errors.Is(failure.err, errUntrusted), failure.isEarlierCluster():
			c.cluster.warnOnce(failure.base, "%v; using %s instead", failure.err, base)
		case isOtherCluster(revisionOfError(failure.err), revision):
			c.cluster.warnOnce(failure.base, "%s is unavailable; using %s instead, which is a different cluster", failure.base, base)
		}
	}
}

var errClusterChanged = errors.New("this command has read two different clusters, so this change was not applied; " +
	`check your addresses with "confman status"`)

// recentRead is how long a read vouches for its address, which saves most writes a request. It is less
// than a user needs at a prompt. No check can cover the moment between itself and the write.
const recentRead = 200 * time.Millisecond

// checkWriteTarget returns an error unless base still leads to the cluster that the command has read. A
// precondition cannot tell, because a restored copy has the same ETags.
func (c *apiClient) checkWriteTarget(ctx context.Context, base string) error {
	seen := c.cluster.state()
	if seen.hasMoved {
		return errClusterChanged
	}
	hasJustResponded := base == seen.address && time.Since(seen.at) < recentRead
	if seen.current == 0 || hasJustResponded {
		return nil
	}
	resp, err := c.forNode(base).do(ctx, newPing(0))
	if isUnavailable(err) || errors.As(err, new(connectionError)) {
		return err
	}
	revision := max(revisionOf(resp.header), revisionOfError(err))
	if isOtherCluster(revision, seen.current) {
		return unreachablef("%s is not the cluster that this command has read, so this change was not applied there", base)
	}
	return nil // the write reports any other error
}
