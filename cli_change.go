// What the commands that change settings have in common: larger changes are shown and asked about first, and each one says what it has changed.

package main

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A changeAnswer is what nodes answer to a request that changes a namespace.
type changeAnswer struct {
	Revision, Changed uint64
	Items             []difference // with dry-run: what it would change
	Left              []string     // keys that undo leaves alone, because they were changed since
	Notes             []string
	Next              string // with start: the first key of the next batch
	header            http.Header
}

// change sends a request that changes a namespace.
func (c *cli) change(method, ns string, q url.Values, body []byte, headers ...string) (a changeAnswer, err error) {
	if c.revert != "" && !q.Has("dry-run") {
		q.Set("revert", c.revert)
	}
	h, b, err := c.ask(method, configPath(ns), q, body, headers...)
	if err != nil {
		return a, err
	}
	a.header = h
	return a, decodeAnswer(b, &a)
}

// ifStill is the condition that a namespace is as it was in an answer.
func ifStill(h http.Header) []string {
	if tag := h.Get("ETag"); tag != "" {
		return []string{"If-Match", tag}
	}
	return []string{"If-None-Match", "*"}
}

// A reviewed change is a request that changes a namespace, of which people see first what it would do.
type reviewed struct {
	method, ns string
	q          url.Values
	body       []byte
	question   string // ends with a question mark
}

// review shows what a request would change, asks whether to do it, and does it.
func (c *cli) review(r reviewed) error {
	r.q.Set("dry-run", "")
	would, err := c.change(r.method, r.ns, r.q, r.body)
	if err != nil {
		return err
	}
	for _, key := range would.Left {
		fmt.Fprintf(safeStderr, "confman: %s was changed since, and stays as it is\n", key)
	}
	printNotes(would.Notes)
	before, err := c.programsBefore(r.ns)
	if err != nil {
		return err
	}
	if len(would.Items) == 0 {
		if change, err := strconv.Atoi(r.q.Get("undo")); err == nil && change > 1 && len(would.Left) > 0 {
			fmt.Fprintf(safeStderr, "confman: confman undo %s@%d %s also takes back what came later\n", r.ns, change-1, quoteAll(would.Left))
		}
		return c.finish(r.ns, changeAnswer{}, before)
	}
	for _, d := range would.Items {
		fmt.Print(harmless(d.visible().text()))
	}
	sayStarts(before)

	var headers []string
	c.sayWhere()
	if !c.yes {
		if err := confirm(cmp.Or(r.question, "change "+r.ns+" like this?")); err != nil {
			return err
		}
		headers = ifStill(would.header) // what others have changed meanwhile was not shown
	}
	r.q.Del("dry-run")
	if from, _, hasMoment := strings.Cut(r.q.Get("from"), "@"); hasMoment { // the moment that was shown, because -10m means a later one by now
		r.q.Set("from", from+"@"+would.header.Get("Confman-At"))
	}
	done, err := c.change(r.method, r.ns, r.q, r.body, headers...)
	if err != nil {
		return err
	}
	done.Notes = slices.DeleteFunc(done.Notes, func(note string) bool { return slices.Contains(would.Notes, note) })
	return c.finish(r.ns, done, before)
}

// printChange says how many keys a write has changed, with the notes of the node.
func (c *cli) printChange(a changeAnswer) {
	printNotes(a.Notes)
	if a.Changed == 0 {
		fmt.Println("nothing to change")
		return
	}
	fmt.Printf("%d changed, revision %d%s\n", a.Changed, a.Revision, c.where())
	if at, err := time.Parse(time.RFC3339, a.header.Get("Confman-Reverts-At")); err == nil {
		fmt.Fprintf(safeStderr, "confman: this takes itself back at %s; confman keep %d keeps it\n", clockTime(at), a.Revision)
	}
}
