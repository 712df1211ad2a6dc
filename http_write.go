// The way of a write on the leader. propose refuses one that is too large, or that the disks have no room for, and hands it to raft. A change that
// depends on what is there goes through readModifyWrite.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// change makes a change of keys and answers it.
func (s *server) change(c *call, cmd *command) error {
	res, err := s.propose(c, cmd)
	if err != nil {
		return err
	}
	return c.sendChange(cmd.Op, res, extras{})
}

// propose fills in who asks and what the parameters say, and proposes the command. It refuses what is too large, what the disks have no room for, what a rule
// forbids, and a key that has been revoked meanwhile.
func (s *server) propose(c *call, cmd *command) (*result, error) {
	if len(cmd.Changes) > maxChanges {
		return nil, errTooMuch
	}
	if cmd.Changes != nil {
		cmd.Most = maxChangedBytes
		slices.SortFunc(cmd.Changes, func(a, b change) int { return strings.Compare(a.Key, b.Key) })
	}
	cmd.Actor = c.who.principal
	cmd.Source = c.source()
	cmd.ID = c.id
	cmd.Comment = c.q.Get("comment")
	if c.q.Has("revert") {
		cmd.RevertsAt = s.node.clock.now().UnixNano() + parseSpan(c.q.Get("revert"))*int64(time.Second)
	}

	// Whatever else is stored is small, and counts as a delete.
	grows := cmd.Op == "describe" || slices.ContainsFunc(cmd.Changes, func(ch change) bool { return ch.Value != nil })
	if !s.node.clusterHasRoom(grows) {
		return nil, errNoSpace.because("the disks of the leader or of too many other nodes are nearly full: free some space or enlarge the volumes. Deletes need less")
	}
	if err := c.stillAllowed(); err != nil { // the request may have waited
		return nil, err
	}
	if c.q.Has("dry-run") {
		return s.dryRun(c, cmd)
	}
	if _, err := s.checkRules(c, cmd); err != nil {
		return nil, err
	}
	res, err := s.node.propose(cmd, c.deadline())
	if res != nil {
		c.sawRevision(max(res.rev, s.store.at().Revision))
	}
	if err == nil && res.changed > 0 {
		res.notes = s.noteOfRules(cmd.NS)
	}
	return res, err
}

// dryRun answers what a command would change. A question is no write: it costs no log entry, and is as new as a read with ?consistent, also if another node
// has just begun to lead.
func (s *server) dryRun(c *call, cmd *command) (res *result, err error) {
	if time.Now().After(c.deadline()) { // readModifyWrite asks again while others write
		return nil, errLate
	}
	if err := s.awaitNewest(c, confirmed); err != nil {
		return nil, err
	}
	notes, err := s.checkRules(c, cmd)
	if err != nil {
		return nil, err
	}
	cmd.At = s.node.clock.now().UnixNano()
	err = s.store.view(func(v *view) error {
		res, err = v.dryRun(cmd)
		return err
	})
	c.sawRevision(s.store.at().Revision)
	if err != nil {
		return nil, err
	}
	res.notes = notes
	return res, nil
}

// changeBy changes a namespace in a way that depends on what is there, and answers what has changed. changes says how, and what else the answer says.
func (s *server) changeBy(c *call, changes func(*view) ([]change, extras, error)) error {
	var also extras
	res, err := s.readModifyWrite(c, func(v *view) (todo []change, err error) {
		todo, also, err = changes(v)
		return todo, err
	})
	if err != nil {
		return err
	}
	return c.sendChange("patch", res, also)
}

// readModifyWrite changes a namespace in a way that depends on what is there: changes says how. The client's condition
// is decided here, on the state that changes sees. The command asks only that the namespace is still as it was. If it
// is not, this begins again, until the request's time is over. So nobody else's change is lost, and a copy of another
// namespace is what that was at one moment. But others who write the namespace without a pause may win each time.
func (s *server) readModifyWrite(c *call, changes func(*view) ([]change, error)) (*result, error) {
	cond, err := conditionOf(c.r)
	if err != nil {
		return nil, err
	}
	// A client must not be refused for what has changed since, so this waits for the newest state.
	if err := s.awaitNewest(c, confirmed); err != nil {
		return nil, err
	}
	for {
		cmd := &command{Op: "patch", NS: c.ns}
		err := s.store.view(func(v *view) (err error) {
			cmd.If, err = v.conditionNow(c.ns, cond)
			if err != nil {
				return err
			}
			cmd.Changes, err = changes(v)
			return err
		})
		if err != nil {
			return nil, err
		}
		res, err := s.propose(c, cmd)
		if errors.Is(err, errPrecondition) {
			continue
		}
		return res, err
	}
}

// conditionNow checks the client's condition against the view, and returns a new one: that the namespace has not changed since.
func (v *view) conditionNow(ns string, cond condition) (condition, error) {
	n, err := v.namespace(ns)
	if err != nil {
		return condition{}, err
	}
	if !n.there() {
		return condition{None: &tags{Any: true}}, cond.check(nil)
	}
	current, err := v.currentAt(n.Revision)
	if err != nil {
		return condition{}, err
	}
	return condition{Match: &tags{Revisions: []uint64{n.Revision}}}, cond.check(current)
}

// sendChange answers what a set, delete or patch has changed, or with ?dry-run what it would change.
func (c *call) sendChange(op string, res *result, also extras) error {
	if res.etag != 0 && op != "delete" {
		c.setETag(res.etag)
	}
	also.Notes = append(also.Notes, res.notes...)
	if res.dry {
		return c.sendDifferences(res.would, also)
	}
	if res.revertsAt != 0 {
		c.w.Header()["Confman-Reverts-At"] = []string{stamp(res.revertsAt)}
	}

	if res.opened != nil {
		also.Notes = append(also.Notes, fmt.Sprintf("%s was sealed, and everybody can read it now; with ?seal a value stays a secret", clip(strings.Join(res.opened, ", "), 500)))
	}
	switch op {
	case "set":
		body := res.body
		if also.Notes != nil {
			notes, _ := json.Marshal(also.Notes, replaceInvalidUTF8) // cannot fail
			body = slices.Concat(bytes.TrimSuffix(body, []byte("}")), []byte(`,"notes":`), notes, []byte("}"))
		}
		return c.sendJSON(res.putStatus(), body)
	case "delete":
		return c.sendNothing(http.StatusNoContent)
	}
	return c.sendJSON(http.StatusOK, struct {
		Revision uint64 `json:"revision"`
		Changed  int    `json:"changed"`
		extras
	}{res.rev, res.changed, also})
}

// sendDifferences answers what a change would do, as one page.
func (c *call) sendDifferences(would []difference, also extras) error {
	p := &page{limit: maxChanges, size: math.MaxInt, plain: c.wantsText(), also: also}
	for _, d := range would {
		if _, err := d.addTo(p); err != nil {
			return err
		}
	}
	return p.send(c)
}

// addTo puts the difference into a list. It returns false if the page is full.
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

// putStatus is 201 if something was made, and 200 if it was there.
func (r *result) putStatus() int {
	if r.created {
		return http.StatusCreated
	}
	return http.StatusOK
}
