// This file holds the status reports of "confman run", which show whoever changes a setting what
// became of it. Each long poll carries a report in the Confman-Running header. The node that serves
// the poll keeps it in memory, so listing the reports queries every node. Any reader can send a
// report, so nothing else may depend on one.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/go-json-experiment/json"
)

// A programReport is what confman run says of its program. The API answers it with the same members.
type programReport struct {
	ID       string     `json:"id"` // of this run of the program
	Name     string     `json:"name"`
	State    string     `json:"state"`
	Revision uint64     `json:"revision"` // of the namespace, with which the program runs
	Seen     uint64     `json:"seen"`     // the newest one that its state is about
	Since    time.Time  `json:"since"`    // when its state began
	Until    *time.Time `json:"until"`    // about when a program that waits gets what has changed, or one that starts counts as running
	Reason   string     `json:"reason"`   // why it has failed
}

func (s programReport) textSize() int { return len(s.Name) + len(s.Reason) }

// The states of a program.
const (
	stateRunning   = "running"    // for 10 s with these settings, or nothing has changed for it
	stateStarting  = "starting"   // it is given them, or has them for less than 10 s
	stateWaiting   = "waiting"    // a splay, or its turn
	stateFailed    = "failed"     // it ended with an error, or could not be given them, and runs with those from before
	stateNextStart = "next-start" // a job or a shell, which takes them then
)

var programStates = []string{stateRunning, stateStarting, stateWaiting, stateFailed, stateNextStart}

// maxProgramReport is how long the header Confman-Running may be.
const maxProgramReport = 4096

// parseProgramReport reads the header Confman-Running. Members that a newer program adds are passed over.
func parseProgramReport(text string) (s programReport, err error) {
	isOther := func(r rune) bool { return r < ' ' || r > '~' }
	if len(text) > maxProgramReport || strings.ContainsFunc(text, isOther) {
		return s, errBadRequest.errorf("Confman-Running must be one JSON object in ASCII, with at most %d bytes", maxProgramReport)
	}
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return s, errBadRequest.quotef("Confman-Running: %s", describeJSONError(err, []byte(text)))
	}

	switch {
	case !isID(s.ID, 64):
		return s, errBadRequest.errorf("Confman-Running: id must be 1 to 64 letters, digits, dots, hyphens and underscores")
	case !slices.Contains(programStates, s.State):
		return s, errBadRequest.errorf("Confman-Running: state must be one of %s", strings.Join(programStates, ", "))
	case s.Name == "" || len(s.Name) > 200 || len(s.Reason) > 1000:
		return s, errBadRequest.errorf("Confman-Running: name must have 1 to 200 bytes, and reason at most 1000")
	case strings.ContainsFunc(s.Name+s.Reason, unicode.IsControl):
		return s, errBadRequest.errorf("Confman-Running: name and reason must not hold control characters")
	}
	s.Since = s.Since.UTC()
	if s.Until != nil {
		s.Until = new(s.Until.UTC())
	}
	// One time that JSON cannot encode would make the node's whole list unreadable.
	isOutOfRange := func(t time.Time) bool { return t.Year() < 0 || t.Year() > 9999 }
	if isOutOfRange(s.Since) || s.Until != nil && isOutOfRange(*s.Until) {
		return s, errBadRequest.errorf("Confman-Running: since and until must be in the years 0 to 9999 (UTC)")
	}
	return s, nil
}

// programRegistry are those that have told this node how they stand.
type programRegistry struct {
	mu           sync.Mutex // guards the rest
	entries      map[programKey]*programEntry
	countByActor map[string]int // how many of them
	textBytes    map[string]int // the sum of their textSize, by actor
	lastSweep    time.Time      // when those were forgotten that are gone
}

// A programKey is one run of a program with a namespace. The actor is part of it, so nobody speaks for the program of somebody else.
type programKey struct{ ns, actor, id string }

// A programEntry is what a program has said last.
type programEntry struct {
	programReport
	Actor       string    `json:"actor"` // whose API key it has
	AgeMs       int64     `json:"ageMs"` // since it said so; filled in for the node that asks
	receivedAt  time.Time // when it said so
	activePolls int       // its requests that wait now
}

// programTTL is how long a program is remembered that has ceased to ask.
const programTTL = 15 * time.Second

// reportTextBudget is how many bytes of names and reasons a node keeps in full for one actor.
// Further reports are shortened rather than dropped, so that -wait still sees every program. With
// the default Limits.MaxStreamsPerKey, one actor then fills about a quarter of what network.send reads.
const reportTextBudget = 512 << 10

// shortNameBytes is the length to which a name is cut once reportTextBudget is used up.
const shortNameBytes = 32

func (h *programEntry) expired() bool {
	return h.activePolls == 0 && time.Since(h.receivedAt) > programTTL
}

// register notes how a program stands, while its request waits. Whoever waits says with leave whether the client has gone away. What exceeds most programs of
// one actor is not noted.
func (p *programRegistry) register(ns, actor string, s programReport, most int) (leave func(isGone bool)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sweep()
	id := programKey{ns, actor, s.ID}
	h := p.entries[id]
	if h == nil {
		if p.countByActor[actor] >= most {
			return func(bool) {}
		}
		h = &programEntry{Actor: actor}
		p.entries[id] = h
		p.countByActor[actor]++
	}

	now := time.Now()
	if s.Since.IsZero() {
		s.Since = now.UTC()
		if h.State == s.State {
			s.Since = h.Since
		}
	}
	others := p.textBytes[actor] - h.textSize()
	if others+s.textSize() > reportTextBudget {
		s.Name, s.Reason = truncate(s.Name, shortNameBytes), ""
	}
	p.textBytes[actor] = others + s.textSize()
	h.programReport, h.receivedAt = s, now
	h.activePolls++
	return func(isGone bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		h.activePolls--
		if isGone && h.activePolls == 0 {
			p.evict(id)
		}
	}
}

// sweep forgets now and then the programs that are gone. mu is held.
func (p *programRegistry) sweep() {
	if p.entries == nil {
		p.entries, p.countByActor = map[programKey]*programEntry{}, map[string]int{}
		p.textBytes = map[string]int{}
	}
	if time.Since(p.lastSweep) < programTTL {
		return
	}
	p.lastSweep = time.Now()
	for id, h := range p.entries {
		if h.expired() {
			p.evict(id)
		}
	}
}

// evict removes a program. mu is held.
func (p *programRegistry) evict(id programKey) {
	p.textBytes[id.actor] -= p.entries[id].textSize()
	delete(p.entries, id)
	p.countByActor[id.actor]--
	if p.countByActor[id.actor] == 0 {
		delete(p.countByActor, id.actor)
		delete(p.textBytes, id.actor)
	}
}

// list returns the programs that run with a namespace.
func (p *programRegistry) list(ns string) []programEntry {
	p.mu.Lock()
	defer p.mu.Unlock()
	found := []programEntry{}
	for id, h := range p.entries {
		if id.ns == ns && !h.expired() {
			said := *h
			said.AgeMs = time.Since(h.receivedAt).Milliseconds()
			found = append(found, said)
		}
	}
	return found
}

// handleListRPC answers which programs run with a namespace and wait at this node.
func (p *programRegistry) handleListRPC(_ context.Context, q url.Values) (any, error) {
	return p.list(q.Get("namespace")), nil
}

// collectPrograms returns the programs that run with a namespace, as all nodes know them that answer. Of a program that has gone to another node, the newest
// word counts. unread lists the nodes whose programs could not be read.
func (p *peerClient) collectPrograms(ctx context.Context, ns string) (all []programEntry, unread []string) {
	query := func(id string) (found []programEntry, err error) {
		rpc := peerRequest{id: id, path: "/programs?namespace=" + url.QueryEscape(ns), timeout: rpcTimeout}
		err = p.node.network.send(ctx, rpc, &found)
		return found, err
	}
	found := p.node.programs.list(ns)
	for r := range fanOut(memberIDs(withoutMember(p.node.members.all(), p.node.id)), query) {
		if r.err == nil {
			found = append(found, r.value...)
		} else if !errors.Is(r.err, errUnsupportedRPC) { // an older node keeps no list
			unread = append(unread, r.target)
		}
	}
	slices.Sort(unread)

	newest := map[programKey]programEntry{}
	for _, h := range found {
		id := programKey{ns, h.Actor, h.ID}
		if other, ok := newest[id]; !ok || h.AgeMs < other.AgeMs {
			newest[id] = h
		}
	}
	return slices.Collect(maps.Values(newest)), unread
}

// registerProgram notes what a request that waits says of its program. none is what the client has already.
func (s *server) registerProgram(c *request, none *etagList) (leave func(isGone bool), err error) {
	header := c.r.Header["Confman-Running"]
	if header == nil {
		return func(bool) {}, nil
	}
	said, err := parseProgramReport(strings.Join(header, ","))
	if err != nil {
		return nil, err
	}

	if said.Seen == 0 && none != nil && len(none.Revisions) > 0 {
		said.Seen = slices.Max(none.Revisions)
	}
	said.Seen = max(said.Seen, said.Revision)
	return s.node.programs.register(c.ns, c.caller.principal, said, s.cfg.Limits.MaxStreamsPerKey), nil
}

// listPrograms answers which programs run with a namespace, those with the oldest revision first.
func (s *server) listPrograms(c *request) error {
	p, err := c.parsePage('p', 1000, 10000)
	if err != nil {
		return err
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}

	c.untimed = true // for nodes that do not answer
	all, unread := s.node.peers.collectPrograms(c.r.Context(), c.ns)
	p.extras.UnreadNodes = unread
	place := func(h programEntry) string { return fmt.Sprintf("%020d %s %s %s", h.Revision, h.Name, h.Actor, h.ID) }
	slices.SortFunc(all, func(a, b programEntry) int { return cmp.Compare(place(a), place(b)) })

	return s.sendPage(c, age, p, func(v *view) error {
		n := v.namespace(c.ns)
		if !n.exists() && len(all) == 0 {
			return errNotFound.errorf(frozenNoNamespace, c.ns)
		}
		for _, h := range all {
			if place(h) < p.from {
				continue
			}
			item, err := json.Marshal(runningProgram{h.programReport, h.Actor})
			if err != nil {
				return err
			}
			if !p.add(place(h), item) {
				return nil
			}
		}
		return nil
	})
}
