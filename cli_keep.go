// confman keep lists the changes that will take themselves back, as -revert has asked, or keeps one.

package main

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"text/tabwriter"
	"time"
)

// keep keeps a change that would take itself back, or lists those that there are.
func (c *cli) keep(args []string) error {
	if len(args) == 0 {
		return c.listReverts()
	}
	revision := strings.TrimPrefix(args[0], "@")
	if _, _, err := c.ask(http.MethodDelete, "/api/v1/reverts/"+revision, url.Values{}, nil); err != nil {
		return err
	}
	fmt.Printf("change %s stays%s\n", revision, c.where())
	return nil
}

// A pendingRevert is a change that will take itself back.
type pendingRevert struct {
	Revision                             uint64
	Namespace, RevertsAt, Actor, Comment string
	Keys                                 []string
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

func (c *cli) listReverts() error {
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
		fmt.Fprintln(os.Stderr, "confman: no change will take itself back; -revert 30m makes one")
		return nil
	}
	return w.Flush()
}

// revertNote matches what the API says of a value that will take itself back.
var revertNote = regexp.MustCompile(`^(.* only until )(\S+)(, when change )(\d+)( takes itself back; )DELETE \S+ keeps it$`)

// asCommands puts a command and the time of this place into a note of the API, which names a request and a time anywhere.
func asCommands(note string) string {
	part := revertNote.FindStringSubmatch(note)
	if part == nil {
		return note
	}
	at, err := time.Parse(time.RFC3339, part[2])
	if err != nil {
		return note
	}
	return part[1] + clockTime(at) + part[3] + part[4] + part[5] + "confman keep " + part[4] + " keeps it"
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
