// What a request says: its id, its query parameters and its body, and how large they may be.

package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// traceparent is a header of W3C's Trace Context: version, trace, span and flags.
var traceparent = regexp.MustCompile(`^[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}(?:-.*)?$`)

// correlationID returns the id that a request brings, or that of its trace and span, or a new one.
func correlationID(r *http.Request) string {
	if given := r.Header["X-Correlation-Id"]; len(given) == 1 && isID(given[0], 128) {
		return given[0]
	}
	ids := traceparent.FindStringSubmatch(r.Header.Get("Traceparent"))
	if ids == nil {
		return rand.Text()
	}
	trace, span := ids[1], ids[2]
	if strings.Trim(trace, "0") == "" || strings.Trim(span, "0") == "" { // which is no id
		return rand.Text()
	}
	return trace + "-" + span
}

// flags are the parameters that are on or off. Without a value they are on.
var flags = []string{"raw", "own", "plain", "map", "stale", "consistent", "force", "dry-run", "seal"}

// readQuery refuses parameters that the route does not take, so that a typing mistake never changes a meaning in
// silence.
func (c *call) readQuery(operations []*route) error {
	q, err := url.ParseQuery(c.r.URL.RawQuery)
	if err != nil {
		return errBadRequest.because("query: %v", err)
	}
	c.q = q
	for name, values := range q {
		isKnown := slices.ContainsFunc(operations, func(rt *route) bool { return rt.takes(name) })
		mayRepeat := name == "key" && (q.Has("from") || q.Has("seal"))
		isFlag := slices.Contains(flags, name)
		switch {
		case !isKnown && c.route.pattern == callbackPath:
			q.Del(name) // issuers add what they like
		case !isKnown:
			known := strings.Join(paramsOf(operations...), " ")
			return errBadRequest.quoting("unknown query parameter %q; %s takes: %s", clip(name, 60), c.route.pattern, cmp.Or(known, "none"))
		case len(values) > 1 && !mayRepeat:
			return errBadRequest.because("the query parameter %s is given twice", name)
		case slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }):
			return errBadRequest.because("the query parameter %s is not UTF-8", name)
		case isFlag && values[0] != "":
			isOn, err := strconv.ParseBool(values[0])
			if err != nil {
				return errBadRequest.quoting("%s is true or false, not %q; without a value it is true", name, clip(values[0], 40))
			}
			if !isOn {
				q.Del(name)
			}
		}
	}
	return c.checkQuery()
}

// takes reports whether an operation takes a query parameter.
func (rt *route) takes(param string) bool {
	if rt.by != "" && param == rt.by {
		return true
	}
	return hasWord(rt.params, param) || hasWord(rt.usualParams(), param)
}

// hasWord reports whether a list of words that are separated by spaces has one.
func hasWord(list, word string) bool {
	for list != "" {
		first, rest, _ := strings.Cut(list, " ")
		if first == word {
			return true
		}
		list = rest
	}
	return false
}

// paramsOf returns the query parameters that some operations of a method and path take.
func paramsOf(operations ...*route) (names []string) {
	own := ""
	for _, rt := range operations {
		own += " " + rt.by + " " + rt.params
	}
	for _, name := range strings.Fields(own + " " + operations[0].usualParams()) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// howToRename is also what is missing if only one of the names is there.
const howToRename = "to rename a key give both names and nothing else: rename=db/host&to=db/primary/host"

// advice says what to do instead if a request has parameters of several operations: by chooses one, which does not take the others. The first row that
// fits counts, and an empty cell fits everything.
var advice = []struct{ method, by, others, detail string }{
	{"GET", "raw", "diff", "diff and raw exclude each other; for text send Accept: text/plain"},
	{"GET", "", "map diff", "map answers one JSON object; leave raw and diff out"},
	{"GET", "", "own plain", "own and plain are about lines NAME=VALUE; add raw"},
	{"GET", "diff", "", "diff does not wait; wait for a change of the namespace, and then ask for the difference"},
	{"GET", "raw", "", "with raw the whole namespace is answered; leave limit, cursor and prefix out"},
	{"GET", "map", "", "with map the whole namespace is answered; leave limit, cursor and prefix out"},
	{"PUT", "", "from raw undo", "give either from, such as from=NS@-10m, or raw and a body of lines NAME=VALUE, or undo, such as undo=32"},
	{"PUT", "", "start", "start requires from, such as from=NS@-10m&start="},
	{"PUT", "undo", "", "undo takes back a whole change; for some keys use from, such as from=NS@31&key=log"},
	{"PUT", "raw", "", "key goes with from; PATCH with raw changes only the keys that its body names"},
	{"PATCH", "", "rename to key", howToRename},
}

// chooseOperation finds the operation that the parameters ask for. It refuses those that this one does not take, although others do.
func (c *call) chooseOperation(operations []*route) error {
	for _, rt := range operations {
		if rt.by == "" {
			c.route = rt
		} else if c.q.Has(rt.by) {
			c.route = rt
			break
		}
	}

	rt := c.route
	var others []string
	for name := range c.q {
		if !rt.takes(name) {
			others = append(others, name)
		}
	}
	if rt.by != "" && !c.q.Has(rt.by) {
		others = append(others, rt.by) // a parameter must choose, and none does
	}
	if others == nil {
		return nil
	}

	isAbout := func(names string) bool {
		return names == "" || slices.ContainsFunc(others, func(name string) bool { return hasWord(names, name) })
	}
	for _, a := range advice {
		if a.method == rt.method && (a.by == "" || a.by == rt.by) && isAbout(a.others) {
			return errBadRequest.because("%s", strings.ReplaceAll(a.detail, "NS", c.ns))
		}
	}
	return errBadRequest.because("%s and %s exclude each other; leave one out", rt.by, others[0])
}

// checkQuery checks the parameters that several routes take.
func (c *call) checkQuery() error {
	if c.q.Has("stale") && c.q.Has("consistent") {
		return errBadRequest.because("stale and consistent exclude each other; leave one out")
	}
	if c.ref.when != "" && (c.q.Has("wait") || c.q.Has("version")) {
		return errBadRequest.because("wait and version are for the present; a past state never changes")
	}
	comment := c.q.Get("comment")
	if utf8.RuneCountInString(comment) > maxComment || strings.ContainsFunc(comment, unicode.IsControl) {
		return errBadRequest.because("comment must have at most %d characters and no control characters", maxComment)
	}
	if c.q.Has("revert") {
		seconds := parseSpan(c.q.Get("revert"))
		if seconds < 1 || seconds > 30*86400 {
			return errBadRequest.quoting("revert must be a time such as 15m, from 1s to 30d, not %q", clip(c.q.Get("revert"), 40))
		}
	}
	if c.q.Has("type") && !c.q.Has("raw") {
		return errBadRequest.because("type goes with raw; in a JSON body it is the member type")
	}
	return nil
}

// number reads a parameter that is a whole number.
func (c *call) number(name string, missing uint64) (uint64, error) {
	if !c.q.Has(name) {
		return missing, nil
	}
	n, err := strconv.ParseUint(c.q.Get(name), 10, 64)
	if err != nil {
		return 0, errBadRequest.quoting("%s must be a whole number, not %q", name, clip(c.q.Get(name), 40))
	}
	return n, nil
}

// How long a client may take.
const (
	headTime   = 5 * time.Second  // to send the head of a request
	bodyTime   = 30 * time.Second // to send all of it
	answerTime = 30 * time.Second // to accept an answer or a part of a stream
)

// openBody is how many bytes a body may have for which nobody needs an API key.
const openBody = 16 << 10

// readBody reads the request's body into payload.
func (c *call) readBody() error {
	if c.r.ContentLength == 0 {
		return nil
	}
	most := int64(c.s.cfg.Limits.MaxBodyBytes)
	advice := "change fewer keys at a time, or raise Limits.MaxBodyBytes"
	if c.isOpenWrite() {
		most = min(most, openBody)
		advice = "a login needs less"
	}
	if c.r.ContentLength > most {
		c.w.Header()["Connection"] = []string{"close"} // rather than read what is refused
		return errTooLarge.because("the body has %d bytes; at most %d are allowed: %s", c.r.ContentLength, most, advice)
	}
	if c.r.Header["Content-Encoding"] != nil {
		return errUnsupportedMediaType.because("Content-Encoding is not supported; send the body as it is")
	}

	b, err := io.ReadAll(http.MaxBytesReader(c.w.ResponseWriter, c.r.Body, most))
	if _, isTooLarge := errors.AsType[*http.MaxBytesError](err); isTooLarge {
		return errTooLarge.because("the body has more than %d bytes: %s", most, advice)
	}
	if err != nil {
		return errBadRequest.because("the body did not arrive whole within %v: %v", bodyTime, err)
	}
	c.payload = b
	return c.stillAllowed() // the body may have taken its time
}

// hasBody reports whether there is a body, where it may be missing. Some clients send null instead.
func (c *call) hasBody() bool {
	sent := bytes.TrimSpace(c.payload)
	return len(sent) > 0 && string(sent) != "null"
}

// body decodes the JSON of the body. The error names the place and shows a correct body.
func (c *call) body(to any) error {
	mistake := decode(c.payload, to)
	if mistake == "" {
		return nil
	}
	hint := ""
	switch c.route.pattern {
	case "/api/v1/config/{ns}/{key...}":
		hint = ", or the value itself with ?raw"
	case "/api/v1/config/{ns}":
		hint = ", or lines NAME=VALUE with ?raw"
	}
	return errBadRequest.quoting("the body is not valid: %s; send, for example, %s%s", mistake, c.route.example, hint)
}
