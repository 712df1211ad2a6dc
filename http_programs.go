// The programs that run with a namespace: each says with the requests that it waits with how it stands, and readers may list them. Nothing follows from
// what a program says, because anybody may say it who may read.

package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/go-json-experiment/json"
)

// hearProgram notes what a request that waits says of its program. none is what the client has already.
func (s *server) hearProgram(c *call, none *tags) (leave func(isGone bool), err error) {
	header := c.r.Header["Confman-Running"]
	if header == nil {
		return func(bool) {}, nil
	}
	said, err := parseProgramReport(strings.Join(header, ","))
	if err != nil {
		return nil, err
	}

	if said.Seen == 0 && none != nil && len(none.Revisions) > 0 {
		said.Seen = slices.Max(none.Revisions)
	}
	said.Seen = max(said.Seen, said.Revision)
	return s.node.programs.hear(c.ns, c.who.principal, said, s.cfg.Limits.MaxStreamsPerKey), nil
}

// maxProgramReport is how long the header Confman-Running may be.
const maxProgramReport = 4096

// parseProgramReport reads the header Confman-Running. Members that a newer program adds are passed over.
func parseProgramReport(text string) (s programReport, err error) {
	isOther := func(r rune) bool { return r < ' ' || r > '~' }
	if len(text) > maxProgramReport || strings.ContainsFunc(text, isOther) {
		return s, errBadRequest.because("Confman-Running must be one JSON object in ASCII, with at most %d bytes", maxProgramReport)
	}
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return s, errBadRequest.quoting("Confman-Running: %s", explain(err, []byte(text)))
	}

	switch {
	case !isID(s.ID, 64):
		return s, errBadRequest.because("Confman-Running: id must be 1 to 64 letters, digits, dots, hyphens and underscores")
	case !slices.Contains(states, s.State):
		return s, errBadRequest.because("Confman-Running: state must be one of %s", strings.Join(states, ", "))
	case s.Name == "" || len(s.Name) > 200 || len(s.Reason) > 1000:
		return s, errBadRequest.because("Confman-Running: name must have 1 to 200 bytes, and reason at most 1000")
	case strings.ContainsFunc(s.Name+s.Reason, unicode.IsControl):
		return s, errBadRequest.because("Confman-Running: name and reason must not hold control characters")
	}
	s.Since = s.Since.UTC()
	if s.Until != nil {
		until := s.Until.UTC()
		s.Until = &until
	}
	// One time that JSON cannot encode would make the node's whole list unreadable.
	isOutOfRange := func(t time.Time) bool { return t.Year() < 0 || t.Year() > 9999 }
	if isOutOfRange(s.Since) || s.Until != nil && isOutOfRange(*s.Until) {
		return s, errBadRequest.because("Confman-Running: since and until must be in the years 0 to 9999 (UTC)")
	}
	return s, nil
}

// listPrograms answers which programs run with a namespace, those with the oldest revision first.
func (s *server) listPrograms(c *call) error {
	p, err := c.page('p', 1000, 10000)
	if err != nil {
		return err
	}
	age, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}

	c.untimed = true // for nodes that do not answer
	all, unread := s.node.programsWith(c.r.Context(), c.ns)
	p.also.UnreadNodes = unread
	place := func(h heardProgram) string { return fmt.Sprintf("%020d %s %s %s", h.Revision, h.Name, h.Actor, h.ID) }
	slices.SortFunc(all, func(a, b heardProgram) int { return cmp.Compare(place(a), place(b)) })

	return s.sendPage(c, age, p, func(v *view) error {
		n, err := v.namespace(c.ns)
		if err != nil {
			return err
		}
		if !n.there() && len(all) == 0 {
			return errNotFound.because("there is no namespace %s", c.ns)
		}
		for _, h := range all {
			if place(h) < p.from {
				continue
			}
			item, err := json.Marshal(struct {
				programReport
				Actor string `json:"actor"`
			}{h.programReport, h.Actor})
			if err != nil {
				return err
			}
			if !p.add(place(h), item) {
				return nil
			}
		}
		return nil
	})
}
