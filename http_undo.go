// Going back. ?undo takes back one change: each of its keys that nobody has changed since becomes what it was before. ?from makes a namespace what
// another one is, or what it was at some moment, and ?diff shows what differs. /api/v1/reverts has the changes that take themselves back, as ?revert asks.

package main

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"
)

// undoChange takes back the change with the revision ?undo. Each of its keys that nobody has changed since becomes what
// it was before.
func (s *server) undoChange(c *call) error {
	rev, err := strconv.ParseUint(c.q.Get("undo"), 10, 64)
	if err != nil {
		return errBadRequest.quoting("undo must be the revision of a change, such as 32, not %q; from=%s@WHEN brings back a moment", clip(c.q.Get("undo"), 40), c.ns)
	}
	return s.changeBy(c, func(v *view) (changes []change, also extras, err error) {
		if err := v.checkExisted(c.ns); err != nil {
			return nil, also, err
		}
		changes, also.Left, err = v.changesBack(c.ns, rev)
		if err != nil {
			return nil, also, err
		}
		isOfOneKey := len(changes)+len(also.Left) == 1
		changes, also.Notes, err = v.withoutOpened(c.ns, changes)
		if err != nil {
			return nil, also, err
		}
		if isOfOneKey { // if that is the list of recipients, whoever takes it back means it
			return changes, also, nil
		}

		changes, notes, err := v.withoutRecipients(c.ns, c.ns, changes, fmt.Sprintf("confman undo %s@%d %s brings it back", c.ns, rev-1, recipientsKey))
		if err != nil {
			return nil, also, err
		}
		also.Notes = append(also.Notes, notes...)
		also.Notes = append(also.Notes, noteOfSecrets(c.ns, fmt.Sprintf("%s@%d", c.ns, rev-1), changes)...)
		return changes, also, nil
	})
}

// takeFrom makes keys of a namespace what they are in the reference ?from: those that ?key names, or all. PUT also deletes those that are not there.
func (s *server) takeFrom(c *call) error {
	deletes := c.r.Method == http.MethodPut
	ref, err := c.other("from")
	if err != nil {
		return err
	}
	rev, err := s.resolve(c, ref)
	if err != nil {
		return err
	}
	before, after := state{c.ns, present}, state{ref.ns, rev}
	keys := c.q["key"]
	var instead map[string]*string // values that the body has for some of the keys
	if !deletes && c.hasBody() {
		if err := c.body(&instead); err != nil {
			return err
		}
	}

	return s.changeBy(c, func(v *view) (changes []change, also extras, err error) {
		if err := v.checkSource(ref, keys, c.ns); err != nil {
			return nil, also, err
		}
		changes, also.Next, err = v.changesInto(before, after, keys, c.q.Get("start"), deletes)
		if err != nil {
			return nil, also, err
		}
		if also.Next != "" && !c.q.Has("start") {
			return nil, also, errTooMuch
		}
		if ref.ns == c.ns {
			changes, also.Notes, err = v.withoutOpened(c.ns, changes)
			if err != nil {
				return nil, also, err
			}
		}

		taken, given, err := c.withValues(changes, instead)
		if err != nil {
			return nil, also, err
		}
		if keys == nil {
			var notes []string
			taken, notes, err = v.withoutRecipients(c.ns, ref.ns, taken, "name it to change it too")
			if err != nil {
				return nil, also, err
			}
			also.Notes = append(notes, also.Notes...)
		}
		also.Notes = append(also.Notes, noteOfSecrets(c.ns, c.q.Get("from"), taken)...)
		return slices.Concat(taken, given), also, nil
	})
}

// checkSource returns why a reference cannot be taken from: its namespace must be there, or have been there at its moment, and it or the target must have
// had each of the keys.
func (v *view) checkSource(ref reference, keys []string, target string) error {
	n, err := v.namespace(ref.ns)
	if err != nil {
		return err
	}
	if n == nil {
		return neverExisted(ref.ns)
	}
	if n.Deleted && ref.when == "" {
		return errNotFound.because("there is no namespace %s any more; from=%s@-1d takes what it had a day ago", ref.ns, ref.ns)
	}
	for _, key := range keys {
		if err := v.checkKeyExisted(key, ref.ns, target); err != nil {
			return err
		}
	}
	return nil
}

// withValues parts changes into those that stay and those that get a value of their own instead. A key whose value is null does not change.
func (c *call) withValues(changes []change, values map[string]*string) (others, given []change, err error) {
	for _, ch := range changes {
		value, isGiven := values[ch.Key]
		if !isGiven {
			others = append(others, ch)
		}
		if value == nil {
			continue
		}
		if c.checkValue(*value, ch.Type) != nil {
			ch.Type = "string"
		}
		if err := c.checkValue(*value, ch.Type); err != nil {
			return nil, nil, problemOf(err).in(ch.Key)
		}
		ch.Value = value
		given = append(given, ch)
	}
	return others, given, nil
}

// changesInto returns the changes that turn one state into another. If keys are given, only those change.
// It begins at the key start and stops at the limits of one write; next is the first key that did
// not fit, or empty. Deletions are included only if deletes is set.
func (v *view) changesInto(before, after state, keys []string, start string, deletes bool) (changes []change, next string, err error) {
	size := 0
	for d, err := range v.differences(before, after, "", start) {
		if err != nil {
			return nil, "", err
		}
		if keys != nil && !slices.Contains(keys, d.Key) || d.To == nil && !deletes {
			continue
		}
		ch := change{Key: d.Key}
		if d.From != nil {
			size += len(d.From.Value)
		}
		if d.To != nil {
			ch.Value, ch.Type = &d.To.Value, d.To.Type
			size += len(d.To.Value)
		}
		if size > maxChangedBytes || len(changes) == maxChanges {
			return changes, d.Key, nil
		}
		changes = append(changes, ch)
	}
	return changes, "", nil
}

// checkKeyExisted returns a 404 if neither of two namespaces ever had a key.
func (v *view) checkKeyExisted(key, ns, other string) error {
	for _, in := range []string{ns, other} {
		r, err := v.latest(entryKey(in, key))
		if err != nil || r != nil {
			return err
		}
	}
	if ns == other {
		return errNotFound.quoting("%s never had a key %s; it may be written in another way", ns, clip(key, 100))
	}
	return errNotFound.quoting("neither %s nor %s ever had a key %s; it may be written in another way", ns, other, clip(key, 100))
}

// withoutRecipients takes the list of those who can open secrets out of changes that do not name it, so that no old or foreign list comes back unseen. If a
// namespace has none any more, its own may come back. advice says how to name it.
func (v *view) withoutRecipients(ns, from string, changes []change, advice string) (others []change, notes []string, err error) {
	there, err := v.record(bucketEntries, entryKey(ns, recipientsKey))
	if err != nil || there == nil && from == ns {
		return changes, nil, err
	}
	others = slices.DeleteFunc(slices.Clone(changes), func(ch change) bool { return ch.Key == recipientsKey })
	if len(others) < len(changes) {
		notes = []string{recipientsKey + " stays as it is, because it says who can read secrets; " + advice}
	}
	return others, notes, nil
}

// withoutOpened takes those settings out of changes that are secrets now and were none before: going back makes no password readable again.
func (v *view) withoutOpened(ns string, changes []change) (others []change, notes []string, err error) {
	var names []string
	for _, ch := range changes {
		if ch.Value != nil && !isSealed(*ch.Value) {
			now, err := v.valueOf(ns, ch.Key)
			if err != nil {
				return nil, nil, err
			}
			if isSealed(now) {
				names = append(names, ch.Key)
				continue
			}
		}
		others = append(others, ch)
	}
	if names != nil {
		notes = []string{clip(strings.Join(names, ", "), 500) + ": a secret now, and none at that time, so it stays as it is"}
	}
	return others, notes, nil
}

// noteOfSecrets names the secrets among changes that take values from another state, because they are sealed for the recipients of that one.
func noteOfSecrets(ns, from string, changes []change) []string {
	var names []string
	for _, ch := range changes {
		if ch.Value != nil && isSealed(*ch.Value) {
			names = append(names, ch.Key)
		}
	}
	if names == nil {
		return nil
	}
	return []string{fmt.Sprintf("sealed for the readers of %s: %s; if others read the secrets of %s now, call confman reseal %s", from, clip(strings.Join(names, ", "), 500), ns, ns)}
}

// diff answers what differs from the reference ?diff to that of the path.
func (s *server) diff(c *call) error {
	other, err := c.other("diff")
	if err != nil {
		return err
	}
	p, err := c.page('d', 1000, 10000)
	if err != nil {
		return err
	}

	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	from, err := s.resolve(c, other)
	if err != nil {
		return err
	}
	to, err := s.resolve(c, c.ref)
	if err != nil {
		return err
	}

	p.plain = c.wantsText()
	return s.sendPage(c, age, p, func(v *view) error {
		if err := v.checkExisted(other.ns); err != nil {
			return err
		}
		if err := v.checkExisted(c.ns); err != nil {
			return err
		}
		for d, err := range v.differences(state{other.ns, from}, state{c.ns, to}, c.q.Get("prefix"), p.from) {
			if err != nil {
				return err
			}
			more, err := d.addTo(p)
			if err != nil || !more {
				return err
			}
		}
		return nil
	})
}

// listReverts answers the reverts that are pending. A limited key sees those of its namespaces.
func (s *server) listReverts(c *call) error {
	p, err := c.page('r', 1000, 10000)
	if err != nil {
		return err
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}

	from := uint64(0)
	if len(p.from) == 8 {
		from = binary.BigEndian.Uint64([]byte(p.from))
	}

	return s.sendPage(c, age, p, func(v *view) error {
		standing, err := v.standingReverts(from)
		if err != nil {
			return err
		}
		for _, r := range standing {
			if !c.who.may(reader, r.Namespace) {
				continue
			}
			item, err := json.Marshal(struct {
				Revision  uint64   `json:"revision"`
				Namespace string   `json:"namespace"`
				Keys      []string `json:"keys"`
				RevertsAt string   `json:"revertsAt"`
				Actor     string   `json:"actor"`
				Comment   string   `json:"comment"`
			}{r.revision, r.Namespace, slices.Sorted(maps.Keys(r.Keys)), stamp(r.at), r.Actor, r.Comment})
			if err != nil {
				return err
			}
			if !p.add(string(revertKey(r.revision)), item) {
				return nil
			}
		}
		return nil
	})
}

// keepChange makes a change stay that would take itself back.
func (s *server) keepChange(c *call) error {
	rev, err := strconv.ParseUint(c.r.PathValue("revision"), 10, 64)
	if err != nil {
		return errBadRequest.quoting("%q is not a revision; GET /api/v1/reverts lists them", clip(c.r.PathValue("revision"), 40))
	}
	if err := s.awaitNewest(c, confirmed); err != nil {
		return err
	}
	var standing []*revert
	err = s.store.view(func(v *view) (err error) {
		standing, err = v.standingReverts(rev)
		return err
	})
	if err != nil {
		return err
	}
	if len(standing) == 0 || standing[0].revision != rev || !c.who.may(reader, standing[0].Namespace) {
		return noRevert(rev)
	}
	r := standing[0]
	if !c.who.may(admin, r.Namespace) {
		return errForbidden.because("this key may only read %s; the request needs an admin's", r.Namespace)
	}
	if err := checkUntagged(c.r, true); err != nil {
		return err
	}
	if _, err := s.propose(c, &command{Op: "keep", NS: r.Namespace, Revert: rev}); err != nil {
		return err
	}
	return c.sendNothing(http.StatusNoContent)
}
