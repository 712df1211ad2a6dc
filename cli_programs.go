// confman programs lists the programs that run with the settings of a namespace, and how they stand.

package main

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// A runningProgram is a program that runs with a namespace, as nodes list it.
type runningProgram struct {
	programReport
	Actor string
}

// programs lists the programs that run with a namespace, those with the oldest settings first.
func (c *cli) programs(args []string) error {
	if len(args) != 1 {
		return c.wrong()
	}
	all, unread, err := c.programsWith(args[0], 0)
	if err != nil {
		return err
	}
	if len(unread) > 0 {
		fmt.Fprintf(safeStderr, "confman: the list may be incomplete: %s\n", harmless(unreadMessage(unread)))
	}
	if len(all) == 0 {
		fmt.Fprintf(safeStderr, "confman: no program is known that runs with %s; confman run %s -- COMMAND starts one\n", args[0], args[0])
		return nil
	}
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "PROGRAM\tRUNS WITH\tSTATE\tSINCE\tAPI KEY OF")
	for _, p := range all {
		fmt.Fprintf(w, "%s\t%s@%d\t%s\t%s\t%s\n", harmless(p.Name), args[0], p.Revision, harmless(p.how()), ago(time.Since(p.Since)), p.Actor)
	}
	return w.Flush()
}

// programsWith asks which programs run with a namespace. The node answers once it has the revision.
// unread lists the nodes whose programs are missing from the result.
func (c *cli) programsWith(ns string, revision uint64) (all []runningProgram, unread []string, err error) {
	path, q := "/api/v1/namespaces/"+url.PathEscape(ns)+"/programs", url.Values{"limit": {"10000"}, "stale": {""}}
	add := func(p runningProgram) error {
		all = append(all, p)
		return nil
	}
	addUnread := func(e extras) { unread = append(unread, e.UnreadNodes...) }
	err = eachWithExtras(&c.remote, path, q, add, addUnread, "Confman-Min-Revision", strconv.FormatUint(revision, 10))
	slices.Sort(unread)
	return all, slices.Compact(unread), err
}

// unreadMessage names the nodes whose programs could not be read.
func unreadMessage(nodes []string) string {
	return "cannot read the programs connected to " + strings.Join(nodes, ", ")
}

// how says how a program stands.
func (s programReport) how() string {
	switch {
	case s.State == stateWaiting && s.Until != nil:
		return "waiting until " + formatLocal(*s.Until, "15:04:05")
	case s.State == stateFailed && s.Reason != "":
		return "failed: " + s.Reason
	}
	return s.State
}
