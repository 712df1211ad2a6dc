// This file serves the search for keys, values and comments in all readable namespaces.

package main

import (
	"strings"
)

// searchEntries handles GET /api/v1/search. It lists the entries of all namespaces that the caller
// may read, sorted by name. With ?find, each word must occur in the name, the value or the comment
// of the last change.
func (s *server) searchEntries(c *request) error {
	return s.sendList(c, 'f', 100, 1000, func(v *view, p *page) {
		p.maxBytes = 1 << 20 // small, because the web UI searches as the user types
		query := search{words: strings.Fields(strings.ToLower(c.query.Get("find")))}
		p.extras.Searched = &query.scanned

		fromNamespace, fromKey, _ := strings.Cut(p.from, "\x00")
		for n := range v.namespaces("", fromNamespace) {
			if !c.caller.can(roleReader, n.Path) {
				continue
			}
			from := ""
			if n.Path == fromNamespace {
				from = fromKey
			}
			if v.searchNamespace(n.Path, from, &query, p) {
				c.markRead(n.Path)
			}
			if p.next != "" {
				break
			}
		}
	})
}

// A search holds the query and the progress of searchEntries.
type search struct {
	words        []string // lowercase; an entry must contain all of them
	scanned      int      // number of entries scanned
	scannedBytes int      // size of those entries and their last events
}

// maxSearchBytes limits how much one page of a search scans, so that it holds its transaction for
// only about 100 ms.
const maxSearchBytes = 8 << 20

// searchNamespace adds the matching entries of ns to p, starting at the key from. It reports
// whether it found any, including one that only the cursor reveals.
func (v *view) searchNamespace(ns, from string, query *search, p *page) (found bool) {
	// If the namespace's name alone matches the query, ignore it, or every entry would match.
	prefix := strings.ToLower(ns) + "/"
	if query.matches(strings.ToLower(ns), "", "") {
		prefix = ""
	}
	for r := range v.entries(ns, "", from) {
		if query.scannedBytes >= maxSearchBytes {
			p.endBefore(string(r.key))
			break
		}
		e := r.entry()
		comment, size := v.lastComment(r)

		text := prefix + strings.ToLower(e.Key+"\n"+redact(e.Value)+"\n"+withoutKeyMark(comment))
		if query.matches(text, prefix, e.Key) {
			item := marshalInTx(searchMatch{*e, comment})
			found = true
			if !p.add(string(r.key), item) {
				break
			}
		}
		query.scanned++
		query.scannedBytes += len(r.json) + size
	}
	return found
}

// matches reports whether every word of the query is in lowercase text, or in any spelling of a
// key, including its variable name.
func (s *search) matches(text, prefix, key string) bool {
	for _, word := range s.words {
		if strings.Contains(text, word) {
			continue
		}
		if key == "" {
			return false
		}
		if strings.Contains(settingID(prefix+strings.ToLower(key)), dotnetID(word)) {
			continue
		}
		variable := prefix + strings.ToLower(envName(key))
		if !strings.Contains(variable, word) {
			return false
		}
	}
	return true
}

// lastComment returns the comment of an entry's last change, or "" if that has been trimmed from
// the audit log. size is the size of the event, which includes the old value.
func (v *view) lastComment(r *record) (comment string, size int) {
	e := v.event(r.history.link(0))
	if e == nil {
		return "", 0
	}
	return e.comment(), len(e.json)
}
