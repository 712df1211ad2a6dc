// This file finds the events that belong to no namespace, and to which no stored record links: those
// about rollouts, and the revocations of API keys. Nothing here is stored or replicated.

package main

import (
	"encoding/json/v2"
	"slices"
	"strings"
	"sync"
)

// An eventIndex locates those events. It reads each event of the audit log once, when a request first
// needs it. It outlives a snapshot restore, which only extends the audit log.
type eventIndex struct {
	mu          sync.Mutex           // guards the fields below
	through     eventID              // the index is complete up to here
	trimmed     eventID              // it has dropped the events up to here
	rollouts    map[string][]eventID // by namespace, oldest first
	revocations []revocation         // oldest first
}

// A revocation is the event that ended an API key.
type revocation struct {
	id      eventID
	name    string   // of the API key
	holders []string // its principal, and the other names under which its holder may have acted
	isFiled bool     // it was in a configuration file, so the audit log lacks its principal
}

// advance reads what one view allows, and reports whether the view has more events.
func (x *eventIndex) advance(v *view) (more bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	state := v.appliedState()
	if x.trimmed.before(state.Trimmed) {
		x.dropThrough(state.Trimmed)
	}
	end := revisionEnd(state.Revision)
	if !x.through.before(end) {
		return false
	}
	var budget scanBudget
	for e := range v.eventsAfter(x.through) {
		if !budget.take(e) {
			return true
		}
		x.through = e.id
		if e.prev == (eventID{}) { // most events have a predecessor in their namespace
			x.add(e)
		}
	}
	x.through = end
	return false
}

func (x *eventIndex) add(e *eventRecord) {
	switch action := e.field("action"); {
	case isRolloutAction(action):
		if x.rollouts == nil {
			x.rollouts = map[string][]eventID{}
		}
		ns := e.subjectNamespace()
		x.rollouts[ns] = append(x.rollouts[ns], e.id)
	case action == "key.set":
		if name, ok := strings.CutPrefix(e.textField("key", "type"), revokedPrefix); ok {
			x.revocations = append(x.revocations, revocation{id: e.id, name: name, holders: []string{name}, isFiled: true})
		}
	case action == "key.delete":
		ev := e.event()
		var key keyPolicy
		if ev.OldValue == nil || json.Unmarshal([]byte(*ev.OldValue), &key) != nil {
			key = keyPolicy{Principal: ev.Key} // its default
		}
		holders := []string{key.Principal}
		if key.Issuer != "" {
			holders = append(holders, key.Claims["email"], key.Issuer+"/"+key.Claims["sub"])
		}
		x.revocations = append(x.revocations, revocation{id: e.id, name: ev.Key, holders: holders})
	}
}

func (x *eventIndex) dropThrough(trimmed eventID) {
	x.trimmed = trimmed
	x.revocations = slices.DeleteFunc(x.revocations, func(r revocation) bool { return !trimmed.before(r.id) })
	for ns, ids := range x.rollouts {
		x.rollouts[ns] = slices.DeleteFunc(ids, func(id eventID) bool { return !trimmed.before(id) })
		if len(x.rollouts[ns]) == 0 {
			delete(x.rollouts, ns)
		}
	}
}

// rolloutsBetween returns the events about the rollouts of ns after one ID and up to another, oldest first.
func (x *eventIndex) rolloutsBetween(ns string, after, through eventID) (ids []eventID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, id := range slices.Backward(x.rollouts[ns]) {
		if !after.before(id) {
			break
		}
		if !through.before(id) {
			ids = append(ids, id)
		}
	}
	slices.Reverse(ids)
	return ids
}

// revocationsAfter returns the revocations in a view after a revision. If the index may be far behind, call
// indexForProposals first, or the view stays open for long.
func (x *eventIndex) revocationsAfter(v *view, rev uint64) (found []revocation) {
	for x.advance(v) {
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, r := range slices.Backward(x.revocations) {
		if r.id.Rev <= rev {
			break
		}
		if r.id.Rev <= v.appliedState().Revision {
			found = append(found, r)
		}
	}
	return found
}

// indexForProposals brings the index up to date, unless no proposal is open.
func (s *server) indexForProposals(c *request) error {
	for {
		more, err := inView(s.store, func(v *view) bool {
			defer v.readAhead()()
			for range v.proposals(0) {
				return s.eventIndex.advance(v)
			}
			return false
		})
		if err != nil || !more {
			return err
		}
		if err := c.checkActive(); err != nil {
			return err
		}
	}
}
