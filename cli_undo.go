// confman undo takes back one change, or brings back what was there at a moment. The node works out what that means, see undoChange.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/go-json-experiment/json"
)

// undoCmd is "confman undo".
type undoCmd struct{ *cli }

func (c *undoCmd) check(args []string) error {
	if err := rejectList(args[0]); err != nil {
		return err
	}
	ns, _, hasTime := strings.Cut(args[0], "@")
	hasRevision := len(args) == 2 && isRevision(strings.TrimPrefix(args[1], "@"))
	if ns == "" || !hasTime && !hasRevision {
		return errors.New(`expected NAMESPACE REVISION or NAMESPACE@TIME; "confman log" lists revisions`)
	}
	var err error
	args[0], err = withTimes(args[0], time.Now())
	return err
}

// run takes back one change, or brings back settings as they were at a moment.
func (c *undoCmd) run(args []string) error {
	ns, when, isMoment := strings.Cut(args[0], "@")
	if isMoment {
		return c.goBackTo(ns, when, args[1:])
	}
	change := strings.TrimPrefix(args[1], "@") // log prints it before the number
	return c.review(reviewed{method: http.MethodPut, ns: ns, q: url.Values{"undo": {change}}})
}

func isRevision(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

// goBackTo makes the settings with some names what they were at a moment, or all.
func (c *undoCmd) goBackTo(ns, when string, names []string) error {
	then := ns + "@" + when
	q := url.Values{"from": {then}}
	for _, name := range names {
		key, err := c.keyNamed(then, name)
		if err == nil && key == name { // it may have come later
			key, err = c.keyNamed(ns, name)
		}
		if err != nil {
			return err
		}
		q.Add("key", key)
	}

	question := ""
	if isRevision(when) && !c.yes { // some people mean that this change is taken back
		later, err := c.changesAfter(ns, when, q["key"])
		if err != nil {
			return err
		}
		question = fmt.Sprintf("keeps change %s, and takes back the %s after it: change %s like this?", when, later, ns)
	}
	err := c.review(reviewed{method: http.MethodPut, ns: ns, q: q, question: question})
	needsOneRevision := c.revert != "" || c.wait > 0
	if hasStatus(err, http.StatusRequestEntityTooLarge) && !needsOneRevision {
		return c.restoreInBatches(ns, q, question, err)
	}
	return err
}

// restoreInBatches performs a restore that is too large for one write. It previews every batch
// before it changes anything. It returns tooLarge if the server does not support batches.
func (c *undoCmd) restoreInBatches(ns string, q url.Values, question string, tooLarge error) error {
	var starts, condition []string
	q.Set("dry-run", "")
	for start := ""; starts == nil || start != ""; {
		q.Set("start", start)
		would, err := c.change(http.MethodPut, ns, q, nil)
		if hasStatus(err, http.StatusBadRequest) {
			return tooLarge
		}
		if err != nil {
			return err
		}
		if starts == nil {
			condition = ifStill(would.header)
			q.Set("from", ns+"@"+would.header.Get("Confman-At")) // pin a relative time such as -10m
		}
		printNotes(would.Notes)
		printDiff(would.Items...)
		starts = append(starts, start)
		start = would.Next
	}

	warnf("too large for one write; restoring takes %d revisions", len(starts))
	c.sayWhere()
	if !c.yes {
		if err := confirm(cmp.Or(question, "change "+ns+" like this?")); err != nil {
			return err
		}
	}
	q.Del("dry-run")
	for i, start := range starts {
		q.Set("start", start)
		done, err := c.change(http.MethodPut, ns, q, nil, condition...)
		if err != nil {
			const format = "batch %d of %d failed: %w; run \"confman undo %s\" to restore the rest"
			what := strings.TrimSpace(q.Get("from") + " " + quoteAll(q["key"]))
			return fmt.Errorf(format, i+1, len(starts), err, what)
		}
		c.printChange(changeAnswer{Revision: done.Revision, Changed: done.Changed})
		condition = ifStill(done.header) // a concurrent write would shift the batch boundaries
	}
	return nil
}

// changesAfter says how many changes of a namespace, or of some keys in it, came after a revision.
func (c *undoCmd) changesAfter(ns, revision string, keys []string) (count string, err error) {
	const most = 1000 // nobody counts more
	revisions := map[uint64]bool{}
	err = each(&c.remote, "/api/v1/audit/"+url.PathEscape(ns), url.Values{"since": {revision}, "limit": {"1000"}}, func(e event) error {
		if e.Key != "" && (keys == nil || slices.Contains(keys, e.Key)) {
			revisions[e.Revision] = true
		}
		if len(revisions) > most {
			return errEnough
		}
		return nil
	})
	if err == errEnough {
		return fmt.Sprintf("more than %d", most), nil
	}
	return strconv.Itoa(len(revisions)), err
}

// confman copy copies settings from one namespace to another. Secrets are sealed anew, for those who can open them there.

// copyCmd is "confman copy".
type copyCmd struct{ *cli }

func (c *copyCmd) check(args []string) error {
	from, _, _ := strings.Cut(args[0], "@")
	if !validNamespace(from) || strings.Contains(args[1], "/") {
		return errors.New("FROM and TO must each be one namespace")
	}
	if err := rejectPast(args[1]); err != nil {
		return err
	}
	var err error
	args[0], err = withTimes(args[0], time.Now())
	return err
}

// run copies settings from one namespace to another, and deletes nothing there.
func (c *copyCmd) run(args []string) error {
	from, to := args[0], args[1]
	q := url.Values{"from": {from}}
	for _, name := range args[2:] {
		key, err := c.keyNamed(from, name)
		if err != nil {
			return err
		}
		q.Add("key", key)
	}
	secrets, err := c.secretsForCopy(to, q)
	if err != nil {
		return err
	}
	err = c.review(reviewed{method: http.MethodPatch, ns: to, q: q, body: secrets})
	if secrets != nil && hasStatus(err, http.StatusRequestEntityTooLarge) {
		return fmt.Errorf("%w; these secrets are too large to be copied together, so name some at a time", err)
	}
	return err
}

// secretsForCopy returns what a copy stores instead of the secrets that it takes, as a JSON object: the same, sealed for the recipients in the other
// namespace, and null for a secret that is there already. It is nil if there is nothing of that kind. q says what is copied, and is bound to what
// the settings are now.
func (c *copyCmd) secretsForCopy(to string, q url.Values) ([]byte, error) {
	h, _, err := c.ask(http.MethodGet, configPath(q.Get("from")), url.Values{"limit": {"1"}, "consistent": {""}}, nil)
	if err != nil {
		return nil, err
	}
	if err := wasThere(q.Get("from"), h); err != nil {
		return nil, err
	}
	from, _, _ := strings.Cut(q.Get("from"), "@")
	q.Set("from", from+"@"+cmp.Or(h.Get("Confman-At"), h.Get("Confman-Revision")))
	first := maps.Clone(q)
	first.Set("dry-run", "")
	would, err := c.change(http.MethodPatch, to, first, nil)
	if err != nil {
		return nil, err
	}
	list := ""
	for _, d := range would.Items {
		if d.Key == recipientsKey {
			list = d.To.Value
		}
	}
	recipients, err := c.recipientsOf(to, list)
	if err != nil {
		return nil, err
	}
	instead, isSealing := map[string]*string{}, false
	hasSecrets := slices.ContainsFunc(would.Items, func(d difference) bool { return isSealed(d.To.Value) })
	isFirst := false // the namespace has no list of recipients, and gets that of its source
	if hasSecrets && !recipients.areStored() {
		source, err := c.recipientsOf(q.Get("from"), "")
		if err != nil {
			return nil, err
		}
		all, err := c.people()
		if err != nil {
			return nil, err
		}
		isFirst = source.areStored()
		if recipients, err = newRecipients(to, source.public(), all.keysOf(nameAlways)); err != nil {
			return nil, err
		}
	}
	if isFirst {
		instead[recipientsKey] = &recipients.first
		if q.Has("key") {
			q.Add("key", recipientsKey)
		}
	}

	for _, d := range would.Items {
		value, was := d.To.Value, ""
		if d.From != nil {
			was = d.From.Value
		}
		if !isSealed(value) && !isSealed(was) || isSealed(value) && len(recipients.keys) == 0 { // of the latter the nodes' note tells
			continue
		}
		if isSealed(value) {
			value, err = openSecret(value)
			if err != nil && !isFirst {
				warnf("%s is not sealed for the readers of %s, so programs there may not start: %v", d.Key, to, err)
			}
			if err != nil {
				continue
			}
		}
		if isSealed(was) && isSame(was, value) {
			instead[d.Key] = nil
			continue
		}
		secret, err := recipients.seal(d.Key, value)
		if err != nil {
			return nil, err
		}
		instead[d.Key], isSealing = &secret, true
	}
	if isSealing {
		warnf("%s", recipients)
	}
	if len(instead) == 0 {
		return nil, nil
	}
	return json.Marshal(instead)
}

// confman keep lists the changes that will take themselves back, as -revert has asked, or keeps one.

// keepCmd is "confman keep".
type keepCmd struct{ *cli }

func (c *keepCmd) check(args []string) error {
	if len(args) == 1 && !isRevision(strings.TrimPrefix(args[0], "@")) {
		return fmt.Errorf("invalid revision %q", clip(args[0], 100))
	}
	return nil
}

// run keeps a change that would take itself back, or lists those that there are.
func (c *keepCmd) run(args []string) error {
	if len(args) == 0 {
		return c.listReverts()
	}
	revision := strings.TrimPrefix(args[0], "@")
	_, _, err := c.ask(http.MethodDelete, "/api/v1/reverts/"+revision, url.Values{}, nil)
	if isMissing(err) {
		return fmt.Errorf(`revision %s has no scheduled revert; run "confman keep" to list them`, revision)
	}
	if err != nil {
		return err
	}
	fmt.Printf("change %s stays%s\n", revision, c.where())
	return nil
}

// A pendingRevert is a change that will take itself back.
type pendingRevert struct {
	Revision  uint64   `json:"revision"`
	Namespace string   `json:"namespace"`
	RevertsAt string   `json:"revertsAt"`
	Actor     string   `json:"actor"`
	Comment   string   `json:"comment"`
	Keys      []string `json:"keys"`
}

func (r pendingRevert) keys() string { return clip(strings.Join(r.Keys, ","), 60) }

func (r pendingRevert) time() string {
	at, _ := time.Parse(time.RFC3339, r.RevertsAt)
	return clockTime(at)
}

func (c *cli) eachRevert(f func(pendingRevert)) error {
	return each(&c.remote, "/api/v1/reverts", url.Values{}, func(r pendingRevert) error {
		f(r)
		return nil
	})
}

func (c *keepCmd) listReverts() error {
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CHANGE\tNAMESPACE\tKEYS\tTAKEN BACK AT\tBY\tWHY")
	found := false
	err := c.eachRevert(func(r pendingRevert) {
		found = true
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\n", r.Revision, r.Namespace, r.keys(), r.time(), r.Actor, r.Comment)
	})
	if err != nil {
		return err
	}
	if !found {
		warnf("no change will take itself back; -revert 30m makes one")
		return nil
	}
	return w.Flush()
}

// rewriteTemporaryNotes rephrases the server's notes about pending reverts with the local time and
// a command instead of an HTTP request. An older server sends no Temporary, so its notes stay.
func (a *changeAnswer) rewriteTemporaryNotes() {
	for _, t := range a.Temporary {
		i := slices.Index(a.Notes, t.note())
		at, err := time.Parse(time.RFC3339, t.RevertsAt)
		if i < 0 || err != nil {
			continue
		}
		a.Notes[i] = fmt.Sprintf("%s has this value only until %s, when change %d takes itself back; confman keep %d keeps it",
			clip(t.Key, 100), clockTime(at), t.Revision, t.Revision)
	}
}

// clockTime is a moment as people here say it.
func clockTime(t time.Time) string { return formatLocal(t, "2006-01-02 15:04") }

// mostRevert is how long nodes wait before they take a change back.
const mostRevert = 30 * 24 * time.Hour

// spanUntil returns how long it is from now until a moment that somebody has typed, as nodes read it.
func spanUntil(text string, now time.Time) (string, error) {
	s, err := parseAhead(text, now, "30m or 2h, or a moment such as 18:00, tomorrow or 'monday 8:00'")
	if err != nil {
		return "", err
	}
	span := s.begin.Sub(now)
	if span <= 0 {
		return "", isOver(text)
	}
	if span > mostRevert {
		return "", errors.New("a change takes itself back within 30 days; write 30d, or an earlier moment")
	}
	return fmt.Sprintf("%ds", int64(math.Ceil(span.Seconds()))), nil
}
