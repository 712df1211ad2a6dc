// The words of the API: an entry, a change, the condition of a write (If-Match), a reference such as web@-10m, and the limits that they have.

package main

import (
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// An entry is one setting. It is stored as the JSON that is sent, so a read is a lookup and a copy.
type entry struct {
	Namespace string `json:"namespace"`
	Key       string `json:"key"`
	Value     string `json:"value"`
	Type      string `json:"type"`
	Version   uint64 `json:"version"`  // counts the changes of the key, and begins at 1 when a deleted key is made again
	Revision  uint64 `json:"revision"` // the store's revision that made it
	UpdatedAt string `json:"updatedAt"`
	UpdatedBy string `json:"updatedBy"`
}

const (
	// maxKeyBytes is how many bytes a key may have at most.
	maxKeyBytes = 512
	// maxValueBytes is how many bytes a value may have at most, whatever Limits says. In raft's log it may take six
	// times its size, and the trail keeps the old one beside it.
	maxValueBytes = 4 << 20
)

// rulesKey is the setting by which a namespace has rules for others, see http_rules.go. Its value names these.
const rulesKey = "RULES_FOR"

// typeNamePattern matches the types that a value can have.
var typeNamePattern = regexp.MustCompile(`^[a-z][a-z0-9.+-]{0,31}$`)

// checkKey returns what is wrong with a key, if anything.
func checkKey(key string) error {
	switch {
	case key == "":
		return errBadRequest.errorf("the key is empty")
	case len(key) > maxKeyBytes:
		return errBadRequest.errorf("the key has %d bytes; at most %d are allowed", len(key), maxKeyBytes)
	case !utf8.ValidString(key):
		return errBadRequest.quotef("the key %q is not UTF-8", truncate(key, 100))
	case strings.ContainsFunc(key, unicode.IsControl):
		return errBadRequest.quotef("the key %q holds a control character", truncate(key, 100))
	}
	for part := range strings.SplitSeq(key, "/") {
		if part == "" || part == "." || part == ".." {
			return errBadRequest.quotef("the key %q has an empty segment, or one that is . or ..", truncate(key, 100))
		}
	}
	return nil
}

// A change is a new value of one key. Without a value it deletes the key.
type change struct {
	Key   string  `json:"k"`
	Value *string `json:"v,omitzero"`
	Type  string  `json:"t,omitzero"`
}

// What one write may change at most. Other writes wait for it.
const (
	maxChanges      = 10_000   // keys
	maxChangedBytes = 16 << 20 // bytes of their old and new values together
)

// defaultMaxBodyBytes is the default of Limits.MaxBodyBytes.
const defaultMaxBodyBytes = 2 << 20

var errWriteTooLarge = errTooLarge.errorf("the write would change more than %d keys, "+
	"or more than %d bytes of old and new values together; change some keys at a time", maxChanges, maxChangedBytes)

// A difference is a key that has another value or type in one state than in another.
type difference struct {
	Key  string `json:"key"`
	From *entry `json:"from"` // null if the key is not there
	To   *entry `json:"to"`
}

// text is the difference as lines.
func (d difference) text() (lines string) {
	if d.From != nil {
		lines = "- " + d.Key + "=" + shellQuote(d.From.Value) + "\n"
	}
	if d.To != nil {
		lines += "+ " + d.Key + "=" + shellQuote(d.To.Value) + "\n"
	}
	return lines
}

// A condition is the If-Match and If-None-Match of a request (RFC 9110, section 13).
type condition struct {
	Match *etagList `json:"match,omitzero"`
	None  *etagList `json:"none,omitzero"`
}

// etagList are the entity tags of one header. Revisions has those that this program makes. Any other tag is well formed
// and matches nothing.
type etagList struct {
	Any       bool     `json:"any,omitzero"` // *
	Revisions []uint64 `json:"revisions,omitzero"`
}

// parseCondition reads the conditional headers of a request.
func parseCondition(r *http.Request) (cond condition, err error) {
	if header := r.Header["If-Match"]; header != nil {
		cond.Match, err = parseETags(strings.Join(header, ","))
		if err != nil {
			return cond, errBadRequest.quotef("If-Match: %v", err)
		}
	}
	// Many clients send an empty one before they have a tag. An empty If-Match stays a mistake: the write that it comes
	// with must not lose its condition.
	if header := strings.Join(r.Header["If-None-Match"], ","); header != "" {
		cond.None, err = parseETags(header)
		if err != nil {
			return cond, errBadRequest.quotef("If-None-Match: %v", err)
		}
	}
	return cond, nil
}

// etagPattern is one tag of a list and the comma after it (RFC 9110, sections 8.8.3 and 5.6.1).
var etagPattern = regexp.MustCompile(`^[ \t,]*(?:W/)?"([^\x00-\x20"\x7f]*)"[ \t]*(?:,|$)[ \t,]*`)

// revisionETagPattern is a tag that this program makes. A proxy that compresses answers puts W/ before it or something behind it,
// as in "35-gzip". That changes no value, so such a tag is as good as ours, also in If-Match.
var revisionETagPattern = regexp.MustCompile(`^(0|[1-9][0-9]*)(?:[^0-9A-Za-z].*)?$`)

// parseETags reads "*" or a list of entity tags.
func parseETags(list string) (*etagList, error) {
	if strings.Trim(list, " \t") == "*" {
		return &etagList{Any: true}, nil
	}
	t := &etagList{}
	for {
		tag := etagPattern.FindStringSubmatch(list)
		if tag == nil {
			return nil, fmt.Errorf(`%q is neither * nor a list of entity tags such as "42"`, truncate(list, 60))
		}
		if ours := revisionETagPattern.FindStringSubmatch(tag[1]); ours != nil {
			revision, err := strconv.ParseUint(ours[1], 10, 64)
			if err == nil {
				t.Revisions = append(t.Revisions, revision)
			}
		}
		list = list[len(tag[0]):]
		if list == "" {
			return t, nil
		}
	}
}

func (c *condition) isSet() bool { return c.Match != nil || c.None != nil }

// check decides the condition of a write. cur is what is there, or nil. The error is a 412 that shows it.
func (c *condition) check(cur *currentState) error {
	if c.Match != nil && !c.Match.match(cur) {
		if cur == nil {
			return preconditionFailed(nil, "nothing is there; create it with If-None-Match: *")
		}
		return preconditionFailed(cur, fmt.Sprintf("it is at revision %d now; read it again and decide anew", cur.Revision))
	}
	if c.None != nil && c.None.match(cur) {
		return preconditionFailed(cur, fmt.Sprintf("it is there, at revision %d; change it with If-Match", cur.Revision))
	}
	return nil
}

// checkUntagged evaluates the conditional headers of a write to a resource that has no ETag, such
// as an API key. Only "*" can match such a resource.
func checkUntagged(r *http.Request, exists bool) error {
	cond, err := parseCondition(r)
	switch {
	case err != nil:
		return err
	case cond.Match != nil && !exists:
		return preconditionFailed(nil, "the resource does not exist; omit If-Match to create it")
	case cond.Match != nil && !cond.Match.Any:
		return preconditionFailed(nil, "the resource has no ETag; use If-Match: * to require that it exists")
	case cond.None != nil && cond.None.Any && exists:
		return preconditionFailed(nil, "the resource exists; omit If-None-Match to change it")
	}
	return nil
}

// match reports whether one of the tags is that of what is there. Of nothing there is no tag.
func (t *etagList) match(cur *currentState) bool {
	return cur != nil && (t.Any || slices.Contains(t.Revisions, cur.Revision))
}

// A reference is NAMESPACE, or NAMESPACE@WHEN for the namespace as it was at some moment.
type reference struct {
	ns   string
	when string // see parseWhen; empty for now
}

func (r reference) String() string {
	if r.isPast() {
		return r.ns + "@" + r.when
	}
	return r.ns
}

func (r reference) isPast() bool { return r.when != "" }

func parseReference(text string) (reference, error) {
	ns, when, isPast := strings.Cut(text, "@")
	if !validNamespace(ns) {
		advice := ""
		if joined := strings.ReplaceAll(ns, "/", "-"); joined != ns && validNamespace(joined) {
			advice = ", such as " + joined
		}
		return reference{}, errBadRequest.quotef("%q is not a namespace; "+namespaceSyntax+"%s", truncate(ns, 140), advice)
	}
	if isPast && when == "" {
		return reference{}, errBadRequest.errorf("the moment after the @ is missing; write, for example, %s@-10m", ns)
	}
	return reference{ns, when}, nil
}

// parseWhen reads a moment: a revision such as 41, a time back from now such as -10m, or an RFC 3339 time. Of a
// revision, t is nil.
func parseWhen(when string, now time.Time) (rev uint64, t *time.Time, err error) {
	rev, err = strconv.ParseUint(when, 10, 64)
	if err == nil {
		return rev, nil, nil
	}

	back, isBack := strings.CutPrefix(when, "-")
	seconds := parseAPIDuration(back)
	if isBack && seconds >= 0 {
		then := time.Unix(now.Unix()-seconds, int64(now.Nanosecond())) // a time.Duration ends after 292 years
		return 0, &then, nil
	}

	then, err := time.Parse(time.RFC3339, strings.Replace(when, " ", "+", 1)) // a + in a query arrives as a space
	if err != nil {
		return 0, nil, errBadRequest.quotef("%q is no moment; write a revision such as 41, "+
			"a time back from now such as -90s, -10m, -2h or -7d, "+
			"or an RFC 3339 time such as 2026-01-31T12:00:00Z", truncate(when, 60))
	}
	return 0, &then, nil
}

// maxCommentLen is how many characters a comment may have.
const maxCommentLen = 500

// The errors that clients are told about. The list of all kinds comes first.

// These are all failures that a client can cause or must expect. Any other error is our own fault: a 500 that tells the
// client nothing and the log everything.
var (
	errBadRequest           = &problemKind{slug: "bad-request", status: 400, title: "Bad Request"}
	errUnauthorized         = &problemKind{slug: "unauthorized", status: 401, title: "Unauthorized"}
	errForbidden            = &problemKind{slug: "forbidden", status: 403, title: "Forbidden"}
	errNotFound             = &problemKind{slug: "not-found", status: 404, title: "Not Found"}
	errMethodNotAllowed     = &problemKind{slug: "method-not-allowed", status: 405, title: "Method Not Allowed"}
	errConflict             = &problemKind{slug: "conflict", status: 409, title: "Conflict"}
	errGone                 = &problemKind{slug: "gone", status: 410, title: "Not In The Trail"}
	errPrecondition         = &problemKind{slug: "precondition-failed", status: 412, title: "Precondition Failed"}
	errTooLarge             = &problemKind{slug: "too-large", status: 413, title: "Too Large"}
	errUnsupportedMediaType = &problemKind{slug: "unsupported-media-type", status: 415, title: "Unsupported Media Type"}
	errInvalidValue         = &problemKind{slug: "invalid-value", status: 422, title: "Invalid Value"}
	errTooManyRequests      = &problemKind{slug: "too-many-requests", status: 429, title: "Too Many Requests"}
	errClientClosed         = &problemKind{slug: "closed", status: 499, title: "Client Closed The Request"} // only in the log
	errNotLeader            = &problemKind{slug: "not-leader", status: 307, title: "Not The Leader"}
	errNoLeader             = &problemKind{slug: "no-leader", status: 503, title: "No Leader"}
	errStaleRead            = &problemKind{slug: "stale-read", status: 503, title: "Too Far Behind"}
	errBehind               = &problemKind{slug: "behind", status: 503, title: "Behind The Revision Asked For"}
	errUnavailable          = &problemKind{slug: "unavailable", status: 503, title: "Unavailable"}
	errOutcomeUnknown       = &problemKind{slug: "outcome-unknown", status: 504, title: "Outcome Unknown", outcome: "unknown"}
	errNoSpace              = &problemKind{slug: "no-space", status: 507, title: "No Space"}
	errInternal             = &problemKind{slug: "internal", status: 500, title: "Internal Error", outcome: "unknown"}
)

// Released clients match the following text in responses, so it must never be reworded. Text that
// is appended to one of these constants is free to change. New clients read JSON fields instead.
const (
	// Prefixes of the detail of a 404. Clients take the namespace from the text, so only a space,
	// a comma or a semicolon may follow it.
	frozenNoNamespace     = "there is no namespace %s"
	frozenNoNamespaceEver = "there is and was no namespace %s"
	frozenNoKey           = "there is no key %s"

	// Part of the detail of a 404 for a key that has no history.
	frozenNoKeyEver = "%s never had a key %s"

	// Prefix of the detail of a 410. "confman log" resumes after this revision.
	frozenTrimmed = "the audit trail was trimmed up to revision %d;"

	// Prefix of the detail of a 400 for an invalid API key. Clients replace "key.Role" and
	// "key.Namespaces[0]" with the names of their flags.
	frozenAPIKeyPath = "key"

	// A complete note in the response to a write. See temporaryValue.
	frozenTemporaryNote = "%s has this value only until %s, when change %d takes itself back; " +
		"DELETE /api/v1/reverts/%d keeps it"
)

// A temporaryValue is a key that a write left unchanged, and whose pending revert therefore still
// applies.
type temporaryValue struct {
	Key       string `json:"key"`
	Revision  uint64 `json:"revision"` // the change that will be reverted
	RevertsAt string `json:"revertsAt"`
}

// note returns the entry in the response's notes that describes t.
func (t temporaryValue) note() string {
	return fmt.Sprintf(frozenTemporaryNote, truncate(t.Key, 100), t.RevertsAt, t.Revision, t.Revision)
}

// A problem is an error that a client is told about.
type problem struct {
	kind        *problemKind
	detail      string
	cause       error         // for the log only
	current     *currentState // of a failed precondition
	quotesInput bool          // the detail is not for the log

	trimmedThrough uint64 // for errGone: the newest revision removed from the audit log
}

func (p *problem) Error() string {
	switch {
	case p.quotesInput:
		return p.kind.slug + ": the answer says why, with words of the request"
	case p.cause != nil:
		return fmt.Sprintf("%s: %s: %v", p.kind.slug, p.detail, p.cause)
	}
	return p.kind.slug + ": " + p.detail
}

func (p *problem) Unwrap() error { return p.kind }

// inField says which member of a body the problem is in.
func (p *problem) inField(member string) error {
	inMember := *p
	inMember.detail = strconv.Quote(truncate(member, 100)) + ": " + p.detail
	inMember.quotesInput = true
	return &inMember
}

// asProblem returns the problem in err, or an internal one that hides err.
func asProblem(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	return &problem{kind: errInternal, detail: "the node's log has the cause under this correlation id", cause: err}
}

// currentState is what a failed precondition found: null if nothing is there.
type currentState struct {
	Revision  uint64 `json:"revision"`
	UpdatedBy string `json:"updatedBy,omitzero"` // missing, like the time, if the trail no longer has the change
	UpdatedAt string `json:"updatedAt,omitzero"`
}

func preconditionFailed(cur *currentState, detail string) error {
	return &problem{kind: errPrecondition, detail: detail, current: cur}
}

// A problemKind is one kind of problem. errors.Is finds it in an error.
type problemKind struct {
	slug    string
	status  int
	title   string
	outcome string // of a write; not-applied if empty
}

func (k *problemKind) Error() string { return k.slug }

// errorf makes a problem of kind k. The text goes to the client and says what to do next.
func (k *problemKind) errorf(format string, args ...any) error {
	return &problem{kind: k, detail: fmt.Sprintf(format, args...)}
}

// quotef is like because, but its text quotes the request and is not logged: it may hold a secret.
func (k *problemKind) quotef(format string, args ...any) error {
	return &problem{kind: k, detail: fmt.Sprintf(format, args...), quotesInput: true}
}

// errRequestExpired is the outcome of a command whose time was over before raft appended it.
var errRequestExpired = errUnavailable.errorf("the request took longer than RequestTimeout to arrive or to begin, " +
	"so nothing was changed; try again")

// unknownOutcomeHint tells a client what to do about an unknown outcome.
const unknownOutcomeHint = "send it again with If-Match, or look for its correlation id in the audit trail"

// A problemDocument is an RFC 9457 document.
type problemDocument struct {
	Type          string         `json:"type"`
	Title         string         `json:"title"`
	Status        int            `json:"status"`
	Detail        string         `json:"detail"`
	Instance      string         `json:"instance"`
	CorrelationID string         `json:"correlationId"`
	Outcome       string         `json:"outcome,omitzero"`
	Current       **currentState `json:"current,omitzero"` // of a failed precondition: null if nothing is there

	TrimmedThrough uint64 `json:"trimmedThrough,omitzero"` // see problem
}

// truncate shortens s to at most n bytes for a message, at the border of a character.
func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n] + "…"
}

// isID reports whether s has 1 to most of the characters A-Z a-z 0-9 . _ and -.
func isID(s string, most int) bool {
	isOther := func(r rune) bool {
		isLetter := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z'
		isDigit := '0' <= r && r <= '9'
		return !isLetter && !isDigit && r != '.' && r != '_' && r != '-'
	}
	return s != "" && len(s) <= most && !strings.ContainsFunc(s, isOther)
}

// namespaceSyntax says in an error what validNamespace takes.
const namespaceSyntax = "use at most 128 letters, digits, dots, hyphens and underscores, and begin with a letter or a digit"

// validNamespace reports whether ns matches [A-Za-z0-9][A-Za-z0-9._-]{0,127}.
func validNamespace(ns string) bool { return isID(ns, 128) && !strings.ContainsAny(ns[:1], "._-") }

// An issuedKey is the response to a request that creates, changes or rotates an API key.
type issuedKey struct {
	Name string `json:"name"`
	keyPolicy
	Key     string `json:"key,omitzero"` // only if a new key was generated
	Warning string `json:"warning,omitzero"`
}

// loginProviders lists the identity providers that users can sign in with.
type loginProviders struct {
	URL     string   `json:"url"` // of the cluster; empty if it is not configured
	Issuers []string `json:"issuers"`
}

// An identity is the response to /api/v1/whoami. The embedded grant is the highest one.
type identity struct {
	Actor string `json:"actor"`
	grant
	NotAfter *string `json:"notAfter"` // null if the key does not expire
	Grants   []grant `json:"grants"`   // omitted by older nodes
}

// A pendingRevert is a change that will be reverted automatically.
type pendingRevert struct {
	Revision  uint64   `json:"revision"`
	Namespace string   `json:"namespace"`
	Keys      []string `json:"keys"`
	RevertsAt string   `json:"revertsAt"`
	Actor     string   `json:"actor"`
	Comment   string   `json:"comment"`
}

// A runningProgram is an application that runs with a namespace.
type runningProgram struct {
	programReport
	Actor string `json:"actor"` // the owner of its API key
}
