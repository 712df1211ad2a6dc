// Long lists are answered in pages: ?limit says how many items, and ?cursor where the next page begins.

package main

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// A page is an answer that lists items.
type page struct {
	kind     byte // of the list, so that no cursor is used for another one
	began    time.Time
	from     string // the name of the first item; empty for the list's first page
	limit, n int
	size     int  // in bytes, at which it ends early
	plain    bool // a line for each item, not JSON
	also     extras
	buf      []byte
	next     string // cursor of the next page; empty at the end
}

// page reads ?limit and ?cursor.
func (c *call) page(kind byte, usual, most uint64) (*page, error) {
	limit, err := c.number("limit", usual)
	if err != nil {
		return nil, err
	}
	if limit < 1 || limit > most {
		return nil, errBadRequest.because("limit must be 1 to %d", most)
	}
	p := &page{kind: kind, began: c.start, limit: int(limit), size: maxPage}
	if v := c.q.Get("cursor"); v != "" {
		cur, err := parseCursor(v)
		if err != nil {
			return nil, err
		}
		if cur.kind != kind {
			return nil, errCursor
		}
		p.began, p.from = cur.began, cur.name
	}
	return p, nil
}

// maxPage is the usual size of a page.
const maxPage = 8 << 20

// add appends an item. It returns false if the page is full, and the next one then begins with this item.
func (p *page) add(name string, item []byte) bool {
	if p.n == p.limit || len(p.buf) >= p.size {
		p.endBefore(name)
		return false
	}
	if p.n > 0 && !p.plain {
		p.buf = append(p.buf, ',')
	}
	p.n++
	p.buf = append(p.buf, item...)
	if p.plain {
		p.buf = append(p.buf, '\n')
	}
	return true
}

// endBefore ends the page. The next one begins with the item of this name.
func (p *page) endBefore(name string) { p.next = cursor{p.kind, p.began, name}.String() }

// sendPage answers with a page that fill adds items to.
func (s *server) sendPage(c *call, a stateAge, p *page, fill func(*view) error) error {
	if err := s.look(c, a, fill); err != nil {
		return err
	}
	return p.send(c)
}

// send answers with the page.
func (p *page) send(c *call) error {
	if p.plain {
		if p.next != "" {
			q := c.r.URL.Query()
			q.Set("cursor", p.next)
			c.w.Header().Set("Link", "<?"+q.Encode()+`>; rel="next"`) // of the same path, which a proxy may have changed
		}
		return c.sendText(string(p.buf))
	}

	cursor := "null"
	if p.next != "" {
		cursor = `"` + p.next + `"`
	}
	b := make([]byte, 0, len(p.buf)+100)
	b = append(b, `{"items":[`...)
	b = append(b, p.buf...)
	b = fmt.Appendf(b, `],"pagination":{"limit":%d,"hasMore":%t,"nextCursor":%s}`, p.limit, p.next != "", cursor)

	also, err := json.Marshal(p.also, replaceInvalidUTF8)
	if err != nil {
		return err
	}
	members := also[1:] // with the end of the object
	if len(members) > 1 {
		b = append(b, ',')
	}
	return c.sendJSON(http.StatusOK, append(b, members...))
}

// extras are what an answer says beside what has changed.
type extras struct {
	Notes    []string `json:"notes,omitzero"`    // about the request
	Left     []string `json:"left,omitzero"`     // keys that were changed since, of a change that is taken back
	Next     string   `json:"next,omitzero"`     // the ?start of the next batch
	Searched *int     `json:"searched,omitzero"` // how many entries a search has looked at

	UnreadNodes []string `json:"unreadNodes,omitzero"` // nodes whose programs could not be read
}

// A cursor says where the next page of a list begins. A client has it as base64url of
//
//	format[1] kind[1] time[8] name[]
//
// The first release wrote no format, and mostly no time. While some nodes are of that release, a cursor counts at nodes
// of the same release only. The others answer errCursor, and never a wrong page.
type cursor struct {
	kind  byte      // of the list
	began time.Time // when its first page was asked for
	name  string    // of the next page's first item
}

const cursorFormat, cursorHead = 1, 10

func parseCursor(s string) (cursor, error) {
	b, err := base64.RawURLEncoding.Strict().DecodeString(s)
	hasLineEnd := strings.ContainsAny(s, "\r\n") // which base64 skips
	if err != nil || hasLineEnd || len(b) <= cursorHead || b[0] != cursorFormat {
		return cursor{}, errCursor
	}
	nanos := binary.BigEndian.Uint64(b[2:])
	return cursor{kind: b[1], began: time.Unix(0, int64(nanos)), name: string(b[cursorHead:])}, nil
}

var errCursor = errBadRequest.because("cursor is not one that this list returned; begin without it")

func (c cursor) String() string {
	b := binary.BigEndian.AppendUint64([]byte{cursorFormat, c.kind}, uint64(c.began.UnixNano()))
	return base64.RawURLEncoding.EncodeToString(append(b, c.name...))
}

// began is when the first page of this list was asked for. A moment such as -10m is counted from then.
func (c *call) began() time.Time {
	if cur, err := parseCursor(c.q.Get("cursor")); err == nil {
		return cur.began
	}
	return c.start
}
