// This file holds the leader's write path. Every write goes through propose. One that depends on
// the current state goes through readModifyWrite first.

package main

import (
	"bytes"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// writeKeys proposes a set, delete or patch command and responds with the result.
func (s *server) writeKeys(c *request, cmd *command) error {
	res, err := s.propose(c, cmd)
	if err != nil {
		return err
	}
	return c.sendWriteResult(cmd.Op, res, responseExtras{})
}

// propose adds the caller and the query parameters to cmd, and proposes it. It rejects a write that
// is too large, does not fit on the disks, violates a rule, or whose API key has been revoked.
func (s *server) propose(c *request, cmd *command) (*result, error) {
	if len(cmd.Changes) > maxChanges {
		return nil, errWriteTooLarge
	}
	if cmd.Changes != nil {
		cmd.MaxBytes = maxChangedBytes
		slices.SortFunc(cmd.Changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
	}
	cmd.Actor = c.caller.principal
	cmd.Source = c.clientAddr()
	cmd.CorrelationID = c.id
	cmd.Comment = c.query.Get("comment")
	if c.query.Has("revert") {
		cmd.RevertsAt = s.node.clock.now().UnixNano() + parseAPIDuration(c.query.Get("revert"))*int64(time.Second)
	}

	if !s.node.members.quorumHasSpace(cmd.grows()) {
		return nil, errNoSpace.errorf("disk nearly full on the leader or on too many followers; " +
			"free some space or enlarge the volumes (deletes may still succeed)")
	}
	if err := c.reauthorize(); err != nil { // the API key may have been revoked in the meantime
		return nil, err
	}
	if c.query.Has("dry-run") {
		return s.dryRun(c, cmd)
	}
	notes, err := s.checkRules(c, cmd)
	if err != nil {
		return nil, err
	}
	if err := s.checkTemporarySecrets(c, cmd); err != nil {
		return nil, err
	}
	res, err := s.node.propose(cmd, c.deadline())
	if res != nil {
		c.setRevision(max(res.rev, s.store.applied().Revision))
	}
	if err == nil && res.changed > 0 {
		res.notes = append(notes, s.ruleNotes(cmd.NS)...)
	}
	return res, err
}

// dryRun returns what cmd would change, without appending to the Raft log. The result is
// linearizable, even if another node has just become the leader.
func (s *server) dryRun(c *request, cmd *command) (res *result, err error) {
	if time.Now().After(c.deadline()) { // ends the retry loop in readModifyWrite
		return nil, errRequestExpired
	}
	if err := s.awaitReadIndex(c, noBarrier); err != nil {
		return nil, err
	}
	notes, err := s.checkRules(c, cmd)
	if err != nil {
		return nil, err
	}
	if err := s.checkTemporarySecrets(c, cmd); err != nil {
		return nil, err
	}
	cmd.Time = s.node.clock.now().UnixNano()
	err = s.store.view(func(v *view) error {
		res, err = v.dryRun(cmd)
		return err
	})
	c.setRevision(s.store.applied().Revision)
	if err != nil {
		return nil, err
	}
	res.notes = notes
	return res, nil
}

// updateKeys runs a readModifyWrite and responds with the result. plan returns the changes and any
// additional response fields.
func (s *server) updateKeys(c *request, plan func(*view) ([]change, responseExtras, error)) error {
	var extras responseExtras
	res, err := s.readModifyWrite(c, func(v *view) (changes []change, err error) {
		changes, extras, err = plan(v)
		return changes, err
	})
	if err != nil {
		return err
	}
	return c.sendWriteResult(opPatch, res, extras)
}

// readModifyWrite applies the changes that plan derives from the current state, using optimistic
// concurrency control. The client's condition is evaluated in the view that plan sees. The command
// only requires that the namespace has not changed since, and is retried until the deadline if it
// has.
//
// No concurrent write is lost, and a copy of another namespace is a consistent snapshot. However,
// continuous writes to the namespace can starve the request.
func (s *server) readModifyWrite(c *request, plan func(*view) ([]change, error)) (*result, error) {
	cond, err := parseCondition(c.r)
	if err != nil {
		return nil, err
	}
	// Catch up first, so that a request is never rejected because of stale state.
	if err := s.awaitReadIndex(c, noBarrier); err != nil {
		return nil, err
	}
	attempt := func() (res *result, retry bool, err error) {
		s.redacting.RLock()
		defer s.redacting.RUnlock()
		cmd := &command{Op: opPatch, NS: c.ns}
		err = s.store.view(func(v *view) (err error) {
			cmd.If, err = v.pinNamespace(c.ns, cond)
			if err != nil {
				return err
			}
			cmd.Changes, err = plan(v)
			return err
		})
		if err != nil {
			return nil, false, err
		}
		res, err = s.propose(c, cmd)
		return res, errors.Is(err, errPrecondition), err
	}
	for {
		if res, retry, err := attempt(); !retry {
			return res, err
		}
	}
}

// pinNamespace checks cond against the view, and returns a condition that holds only while the
// namespace is unchanged.
func (v *view) pinNamespace(ns string, cond condition) (condition, error) {
	n := v.namespace(ns)
	err := cond.check(v.currentNamespace(n))
	if !n.exists() {
		return condition{None: &etagList{Any: true}}, err
	}
	return condition{Match: &etagList{Revisions: []uint64{n.Revision}}}, err
}

// sendWriteResult responds with what a set, delete or patch changed, or with ?dry-run would change.
func (c *request) sendWriteResult(op opName, res *result, extras responseExtras) error {
	if res.etag != 0 && op != opDelete {
		c.setETag(res.etag)
	}
	extras.Notes = slices.Concat(c.notes, extras.Notes, res.notes)
	if res.dryRun {
		return c.sendDiff(res.diff, extras)
	}
	if res.revertsAt != 0 {
		c.w.Header()["Confman-Reverts-At"] = []string{formatTime(res.revertsAt)}
	}

	if res.declassified != nil {
		extras.Notes = append(extras.Notes, truncate(strings.Join(res.declassified, ", "), 500)+
			" is no longer encrypted, so any reader can see it; use ?seal to keep a value secret")
	}
	switch op {
	case opSet:
		body := res.body
		if extras.Notes != nil {
			notes, _ := json.Marshal(extras.Notes, replaceInvalidUTF8) // cannot fail
			body = slices.Concat(bytes.TrimSuffix(body, []byte("}")), []byte(`,"notes":`), notes, []byte("}"))
		}
		return c.sendJSON(res.putStatus(), body)
	case opDelete:
		return c.sendNoContent(http.StatusNoContent)
	}
	return c.sendJSON(http.StatusOK, struct {
		Revision uint64 `json:"revision"`
		Changed  int    `json:"changed"`
		responseExtras
	}{res.rev, res.changed, extras})
}

// sendDiff responds with the result of a dry run, as a single page.
func (c *request) sendDiff(diff []difference, extras responseExtras) error {
	p := &page{limit: maxChanges, maxBytes: math.MaxInt, plain: c.wantsText(), extras: extras}
	for _, d := range diff {
		if _, err := d.addTo(p); err != nil {
			return err
		}
	}
	return p.send(c)
}

// putStatus returns 201 if the write created the resource, and 200 otherwise.
func (r *result) putStatus() int {
	if r.created {
		return http.StatusCreated
	}
	return http.StatusOK
}

// addTo adds d to a page. It returns false if the page is full.
func (d difference) addTo(p *page) (bool, error) {
	if p.plain {
		return p.add(d.Key, []byte(strings.TrimSuffix(d.text(), "\n"))), nil
	}
	item, err := json.Marshal(d)
	if err != nil {
		return false, err
	}
	return p.add(d.Key, item), nil
}
