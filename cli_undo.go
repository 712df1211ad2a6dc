// confman undo takes back one change, or brings back what was there at a moment. The node works out what that means, see undoChange.

package main

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
)

// undo takes back one change, or brings back settings as they were at a moment.
func (c *cli) undo(args []string) error {
	if len(args) == 0 {
		return c.wrong()
	}
	ns, when, isMoment := strings.Cut(args[0], "@")
	if isMoment {
		return c.goBackTo(ns, when, args[1:])
	}
	change := strings.TrimPrefix(args[1], "@") // log prints it before the number
	return c.review(reviewed{method: http.MethodPut, ns: ns, q: url.Values{"undo": {change}}})
}

func isRevision(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

// goBackTo makes the settings with some names what they were at a moment, or all.
func (c *cli) goBackTo(ns, when string, names []string) error {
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
func (c *cli) restoreInBatches(ns string, q url.Values, question string, tooLarge error) error {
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
		for _, d := range would.Items {
			fmt.Print(harmless(d.visible().text()))
		}
		starts = append(starts, start)
		start = would.Next
	}

	fmt.Fprintf(os.Stderr, "confman: too large for one write; restoring takes %d revisions\n", len(starts))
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
func (c *cli) changesAfter(ns, revision string, keys []string) (count string, err error) {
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
