// Which programs run with the settings of a namespace, as they say themselves. Each tells the node at which it waits, so the nodes ask each other.

package main

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"sync"
	"time"
)

// programs are those that have told this node how they stand.
type programs struct {
	mu        sync.Mutex // guards the rest
	heard     map[runID]*heardProgram
	byActor   map[string]int // how many of them
	textBytes map[string]int // the sum of their textSize, by actor
	swept     time.Time      // when those were forgotten that are gone
}

// A runID is one run of a program with a namespace. The actor is part of it, so nobody speaks for the program of somebody else.
type runID struct{ ns, actor, id string }

// A heardProgram is what a program has said last.
type heardProgram struct {
	programReport
	Actor string    `json:"actor"` // whose API key it has
	AgeMs int64     `json:"ageMs"` // since it said so; filled in for the node that asks
	at    time.Time // when it said so
	waits int       // its requests that wait now
}

// goneAfter is how long a program is remembered that has ceased to ask.
const goneAfter = 15 * time.Second

// reportTextBudget is how many bytes of names and reasons a node keeps in full for one actor.
// Further reports are shortened rather than dropped, so that -wait still sees every program. With
// the default Limits.MaxStreamsPerKey, one actor then fills about a quarter of what ask reads.
const reportTextBudget = 512 << 10

// shortNameBytes is the length to which a name is cut once reportTextBudget is used up.
const shortNameBytes = 32

func (s programReport) textSize() int { return len(s.Name) + len(s.Reason) }

func (h *heardProgram) isGone() bool { return h.waits == 0 && time.Since(h.at) > goneAfter }

// hear notes how a program stands, while its request waits. Whoever waits says with leave whether the client has gone away. What exceeds most programs of
// one actor is not noted.
func (p *programs) hear(ns, actor string, s programReport, most int) (leave func(isGone bool)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sweep()
	id := runID{ns, actor, s.ID}
	h := p.heard[id]
	if h == nil {
		if p.byActor[actor] >= most {
			return func(bool) {}
		}
		h = &heardProgram{Actor: actor}
		p.heard[id] = h
		p.byActor[actor]++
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
		s.Name, s.Reason = clip(s.Name, shortNameBytes), ""
	}
	p.textBytes[actor] = others + s.textSize()
	h.programReport, h.at = s, now
	h.waits++
	return func(isGone bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		h.waits--
		if isGone && h.waits == 0 {
			p.forget(id)
		}
	}
}

// sweep forgets now and then the programs that are gone. mu is held.
func (p *programs) sweep() {
	if p.heard == nil {
		p.heard, p.byActor = map[runID]*heardProgram{}, map[string]int{}
		p.textBytes = map[string]int{}
	}
	if time.Since(p.swept) < goneAfter {
		return
	}
	p.swept = time.Now()
	for id, h := range p.heard {
		if h.isGone() {
			p.forget(id)
		}
	}
}

// forget removes a program. mu is held.
func (p *programs) forget(id runID) {
	p.textBytes[id.actor] -= p.heard[id].textSize()
	delete(p.heard, id)
	p.byActor[id.actor]--
	if p.byActor[id.actor] == 0 {
		delete(p.byActor, id.actor)
		delete(p.textBytes, id.actor)
	}
}

// with returns the programs that run with a namespace.
func (p *programs) with(ns string) []heardProgram {
	p.mu.Lock()
	defer p.mu.Unlock()
	found := []heardProgram{}
	for id, h := range p.heard {
		if id.ns == ns && !h.isGone() {
			said := *h
			said.AgeMs = time.Since(h.at).Milliseconds()
			found = append(found, said)
		}
	}
	return found
}

// answerPrograms answers which programs run with a namespace and wait at this node.
func (n *raftNode) answerPrograms(_ context.Context, q url.Values) (any, error) {
	return n.programs.with(q.Get("namespace")), nil
}

// programsWith returns the programs that run with a namespace, as all nodes know them that answer. Of a program that has gone to another node, the newest
// word counts. unread lists the nodes whose programs could not be read.
func (n *raftNode) programsWith(ctx context.Context, ns string) (all []heardProgram, unread []string) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	var mu sync.Mutex // guards newest and unread
	newest := map[runID]heardProgram{}
	add := func(found []heardProgram) {
		mu.Lock()
		defer mu.Unlock()
		for _, h := range found {
			id := runID{ns, h.Actor, h.ID}
			if other, ok := newest[id]; !ok || h.AgeMs < other.AgeMs {
				newest[id] = h
			}
		}
	}

	var wg sync.WaitGroup
	for _, m := range n.members() {
		if m.Id == n.id {
			continue
		}
		wg.Go(func() {
			var found []heardProgram
			err := ask(ctx, n.network.asks.Load(), m.Id, "/programs?namespace="+url.QueryEscape(ns), &found)
			switch {
			case err == nil:
				add(found)
			case !errors.Is(err, errUnknownQuestion): // an older node keeps no list
				mu.Lock()
				defer mu.Unlock()
				unread = append(unread, m.Id)
			}
		})
	}
	add(n.programs.with(ns))
	wg.Wait()

	for _, h := range newest {
		all = append(all, h)
	}
	slices.Sort(unread)
	return all, unread
}
