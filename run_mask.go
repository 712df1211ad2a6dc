// This file implements "confman run -mask", which replaces secrets in the output of the command. It
// has three parts: the texts to replace, the matcher, and the pipes.

package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	maskText = "[secret]"
	// minMaskLength is in bytes. Replacing a shorter text, such as "false", would garble the output.
	minMaskLength = 6
	// maskPatience is how long a background process may keep the output open after the command's exit.
	maskPatience = time.Second
)

// A masker stands between the children of a supervisor and its standard streams. Without -mask, it is
// nil.
type masker struct {
	stdout, stderr *maskedStream // the same if both lead to one file, which keeps their order

	credentials credentials
	isJob       bool                      // see maskedStream.copy
	index       atomic.Pointer[maskIndex] // only grows, because a log may still quote a former secret
	tooShort    []string                  // the keys that add has named
}

// add must be called before a child can see the secrets of ls, which must have been decrypted.
func (m *masker) add(ls layers) {
	if m == nil {
		return
	}
	secrets := slices.Concat(inheritedAPIKeys(m.credentials), ls.output().expandedSecrets)
	var tooShort []string
	for _, l := range ls {
		for key, secret := range l.secrets() {
			secrets = append(secrets, secret)
			size := len(strings.TrimSpace(secret))
			if size > 0 && size < minMaskLength {
				tooShort = append(tooShort, key)
			}
		}
	}
	var texts []string
	for _, secret := range uniqueStrings(secrets) {
		texts = append(texts, textsToMask(secret)...)
	}
	m.index.Store(m.index.Load().with(texts))

	tooShort = withoutStrings(uniqueStrings(tooShort), m.tooShort)
	if len(tooShort) > 0 {
		slices.Sort(tooShort)
		warnf("-mask does not hide secrets of under %d bytes: %s", minMaskLength, joinKeys(tooShort))
		m.tooShort = append(m.tooShort, tooShort...)
	}
}

var linkAPIKey = regexp.MustCompile(`#key=([^\s/,"']+)`)

// inheritedAPIKeys returns the API keys that a child can read. CONFMAN_URL may have one that is not in
// use.
func inheritedAPIKeys(c credentials) []string {
	keys := []string{c.key}
	if c.keyFile != "" {
		key, _ := readAPIKeyFile(c.keyFile) // a child could not read it either
		keys = append(keys, key)
	}
	for _, match := range linkAPIKey.FindAllStringSubmatch(cleanPastedLink(os.Getenv("CONFMAN_URL")), -1) {
		keys = append(keys, match[1])
	}
	return keys
}

// textsToMask returns the forms in which an exception or a logger may print a secret.
func textsToMask(secret string) (texts []string) {
	for _, part := range slices.Concat(urlPasswords(secret), urlTokens(secret), []string{secret}) {
		for _, line := range secretLines(part) {
			texts = append(texts, escapedForms(line)...)
		}
	}
	for _, password := range jsonPasswords(secret) {
		texts = append(texts, textsToMask(password)...)
	}
	return texts
}

var pemArmor = regexp.MustCompile(`^-----(BEGIN|END) [^-]+-----$`)

// secretLines returns the lines to mask. If none is long enough, it takes the secret as one line.
func secretLines(secret string) (lines []string) {
	for line := range strings.Lines(secret) {
		line = strings.TrimSpace(line)
		if len(line) >= minMaskLength && !pemArmor.MatchString(line) {
			lines = append(lines, line)
		}
	}
	whole := strings.TrimSpace(secret)
	if lines == nil && len(whole) >= minMaskLength {
		return []string{whole}
	}
	return lines
}

// These add the escapes that a library writes in a JSON string, although JSON does not require them.
var (
	escapeForGo     = unicodeEscaper("<>&\u2028\u2029")
	escapeForGson   = unicodeEscaper("<>&\u2028\u2029='")
	escapeForDotnet = unicodeEscaper("<>&+'`\x7f", `\"`, `\u0022`) // it also escapes all but ASCII
)

// unicodeEscaper returns a replacer that writes chars as \u escapes, and makes further replacements.
func unicodeEscaper(chars string, oldnew ...string) *strings.Replacer {
	for _, c := range chars {
		oldnew = append(oldnew, string(c), fmt.Sprintf(`\u%04x`, c))
	}
	return strings.NewReplacer(oldnew...)
}

var jsonEscape = regexp.MustCompile(`\\(u....|.)`)

// withUppercaseEscapes returns a JSON string with uppercase digits in its \u escapes.
func withUppercaseEscapes(inJSON string) string {
	if !strings.Contains(inJSON, `\u`) {
		return inJSON
	}
	return jsonEscape.ReplaceAllStringFunc(inJSON, func(escape string) string { return escape[:2] + strings.ToUpper(escape[2:]) })
}

// keptInURLs has the punctuation that each common URL encoder leaves as it is.
var keptInURLs = []string{
	"-_.~",                 // RFC 3986
	"-_.",                  // PHP's urlencode
	"-_.*",                 // URLSearchParams, and Java's URLEncoder
	"-_.~/",                // Python's quote
	"-_.~!'()*",            // encodeURIComponent
	"-_.~!'()*$&+,;=/?:@#", // encodeURI
	"-_.~!'()*$&+,%",       // the password of JavaScript's URL
	"-_.~$&+,;=",           // that of Go's
}

// escapedForms returns a text, and what common libraries write for it in JSON and in a URL.
func escapedForms(text string) []string {
	quoted, _ := jsontext.AppendQuote(nil, text) // after an error, it has U+FFFD for invalid UTF-8
	inJSON := string(quoted[1 : len(quoted)-1])
	inASCII := escapeNonASCII(inJSON)
	forms := []string{text}
	for _, form := range []string{
		inJSON,
		inASCII,                                // Python
		strings.ReplaceAll(inASCII, "/", `\/`), // PHP
		escapeForGo.Replace(inJSON),
		escapeForGson.Replace(inJSON),
		escapeForDotnet.Replace(inASCII),
	} {
		forms = append(forms, form, withUppercaseEscapes(form))
	}
	for _, kept := range keptInURLs {
		inURL := percentEncode(text, kept)
		inForm := strings.ReplaceAll(percentEncode(text, kept+" "), " ", "+")
		forms = append(forms, inURL, inForm)
	}
	return uniqueStrings(forms)
}

// percentEncode escapes all bytes but letters, digits and those in kept.
func percentEncode(text, kept string) string {
	kept += "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	var b []byte
	for _, c := range []byte(text) {
		if strings.IndexByte(kept, c) >= 0 {
			b = append(b, c)
		} else {
			b = fmt.Appendf(b, "%%%02X", c)
		}
	}
	return string(b)
}

var percentEscape = regexp.MustCompile(`%[[:xdigit:]]{2}`)

// percentDecode leaves an invalid escape as it is, as Python does.
func percentDecode(text string) string {
	return percentEscape.ReplaceAllStringFunc(text, func(escape string) string {
		b, _ := hex.DecodeString(escape[1:]) // the pattern has checked it
		return string(b)
	})
}

// urlPasswordPatterns capture the password of a URL. Parsers disagree on which @ ends it.
var urlPasswordPatterns = []*regexp.Regexp{
	regexp.MustCompile(`://[^\s/:"]*:([^\s@"]+)@`),
	regexp.MustCompile(`://[^\s/:"]*:([^\s/?#"]+)@`),
	regexp.MustCompile(`[?&]password=([^\s&"]+)`),
}

// urlPasswords returns the password of each URL in a text, as written and decoded.
func urlPasswords(text string) (passwords []string) {
	for _, pattern := range urlPasswordPatterns {
		for _, match := range pattern.FindAllStringSubmatch(text, -1) {
			passwords = append(passwords, match[1], percentDecode(match[1]))
		}
	}
	return uniqueStrings(passwords)
}

var (
	httpScheme  = regexp.MustCompile(`(?i)https?://`)
	urlSections = regexp.MustCompile(`^(?:([^\s/?#":]*)[^\s/?#"]*@)?[^\s/?#"&]*([^\s?#"]*)([^\s#"]*)`) // user, path and query
	// urlSeparator matches the name of a parameter, and what may end a value or an embedded URL.
	urlSeparator   = regexp.MustCompile(`[?&;][^?&;=]*=|[?&;,'<>\]}]`)
	lowercaseWords = regexp.MustCompile(`^[a-z._@/-]*$`)
)

// urlTokens returns the parts of each HTTP URL in a text that may be tokens, as written and decoded.
// Clients print them without the host. Masking the whole path instead would hide ordinary text such as
// /api/v1/organizations, and miss a path that a client has changed.
func urlTokens(text string) (tokens []string) {
	const minLength = 20
	for _, afterScheme := range httpScheme.Split(text, -1)[1:] {
		sections := urlSections.FindStringSubmatch(afterScheme) // matches any text
		user, path, query := sections[1], sections[2], sections[3]
		// Base64 padding must not turn a bare token into a parameter's name, nor a slash split a value.
		query = strings.TrimRight(query, "=")
		parts := append(urlSeparator.Split(query, -1), user)
		for segment := range strings.SplitSeq(path, "/") {
			parts = append(parts, urlSeparator.Split(segment, -1)...)
		}
		for _, part := range parts {
			decoded := percentDecode(part)
			if len(part) < minLength || lowercaseWords.MatchString(decoded) {
				continue
			}
			asFormValue := percentDecode(strings.ReplaceAll(part, "+", " "))
			normalized := percentEscape.ReplaceAllStringFunc(part, strings.ToUpper) // Python's requests
			tokens = append(tokens, part, decoded, asFormValue, normalized)
		}
	}
	return uniqueStrings(tokens)
}

// jsonPasswords returns the fields of a JSON object or array that may be passwords. An item has the name
// of its array.
func jsonPasswords(text string) (passwords []string) {
	document, err := parseJSON(text, 0)
	if err != nil || !document.isContainer() {
		return nil
	}
	var visit func(name string, n docNode)
	visit = func(name string, n docNode) {
		if !n.isContainer() && (mayBePassword(name, n.text) || urlTokens(n.text) != nil) {
			passwords = append(passwords, n.text)
		}
		for _, child := range n.children {
			if n.kind == kindObject {
				name = child.name
			}
			visit(name, child)
		}
	}
	visit("secret", document)
	return passwords
}

// The matcher replaces each occurrence of a text with maskText. Occurrences that overlap share one, so
// that no part of either remains.

// A maskIndex is an immutable set of texts, none of which is shorter than minMaskLength.
type maskIndex struct {
	texts  [][]byte      // sorted
	starts [1 << 16]bool // by startHash; spares most positions a search
}

// startSize is the number of bytes that startHash reads.
const startSize = 4

func startHash(b []byte) uint16 {
	const goldenRatio = 0x9e3779b1
	return uint16(binary.LittleEndian.Uint32(b) * goldenRatio >> 16)
}

// with returns an index that has these texts too.
func (x *maskIndex) with(texts []string) *maskIndex {
	larger := &maskIndex{texts: slices.Clone(x.texts), starts: x.starts}
	for _, text := range texts {
		b := []byte(text)
		larger.texts = append(larger.texts, b)
		larger.starts[startHash(b)] = true
	}
	slices.SortFunc(larger.texts, bytes.Compare)
	larger.texts = slices.CompactFunc(larger.texts, bytes.Equal)
	return larger
}

// skip returns the first position in b, from i on, at which a text may begin, or len(b).
func (x *maskIndex) skip(b []byte, i int) int {
	for i+startSize <= len(b) && !x.starts[startHash(b[i:i+startSize])] {
		i++
	}
	return i
}

// isIncomplete reports whether b is the beginning of a longer text.
func (x *maskIndex) isIncomplete(b []byte) bool {
	i, found := slices.BinarySearchFunc(x.texts, b, bytes.Compare)
	if found {
		i++
	}
	return i < len(x.texts) && bytes.HasPrefix(x.texts[i], b)
}

// longestMatch returns the length of the longest text with which b begins, or 0.
func (x *maskIndex) longestMatch(b []byte) int {
	for {
		i, found := slices.BinarySearchFunc(x.texts, b, bytes.Compare)
		if found {
			return len(b)
		}
		if i == 0 {
			return 0
		}
		// Any match sorts before b, so the preceding text begins with it too.
		preceding := x.texts[i-1]
		if bytes.HasPrefix(b, preceding) {
			return len(preceding)
		}
		common := 0
		for b[common] == preceding[common] {
			common++
		}
		b = b[:common]
	}
}

// A maskFilter masks one stream, which arrives in chunks. It holds back only the bytes that may begin
// a text. It has no timer for those, because a program that buffers its output can pause anywhere.
type maskFilter struct {
	held      []byte
	covered   int // how many bytes of held the last maskText stands for
	hasMasked bool
}

// appendMasked appends to out as much of the stream as chunk decides.
func (f *maskFilter) appendMasked(out []byte, x *maskIndex, chunk []byte, isLast bool) []byte {
	b := append(f.held, chunk...)
	done := f.covered // the bytes before this position have been copied or replaced
	i := x.skip(b, 0)
	for ; i < len(b); i = x.skip(b, i+1) {
		if !isLast && x.isIncomplete(b[i:]) {
			break
		}
		size := x.longestMatch(b[i:])
		if size == 0 {
			continue
		}
		if i >= done {
			out = append(out, b[done:i]...)
			out = append(out, maskText...)
			f.hasMasked = true
		}
		done = max(done, i+size)
	}
	if i > done {
		out = append(out, b[done:i]...)
	}
	f.held = append(b[:0], b[i:]...)
	f.covered = max(done-i, 0)
	return out
}

// The pipes last as long as the supervisor, and all its children share them.

// newMasker returns a masker that has no texts yet. Call finish after the last child has exited.
func newMasker(c credentials, isJob bool) (m *masker, err error) {
	m = &masker{credentials: c, isJob: isJob}
	m.index.Store(new(maskIndex))
	if m.stderr, err = m.startStream(os.Stderr); err != nil {
		return nil, err
	}
	m.stdout = m.stderr
	if !isSameStream(os.Stdout, os.Stderr) {
		m.stdout, err = m.startStream(os.Stdout)
	}
	return m, err
}

// streams returns the standard output and error for a child.
func (m *masker) streams() (stdout, stderr *os.File) {
	if m == nil {
		return os.Stdout, os.Stderr
	}
	return m.stdout.input, m.stderr.input
}

// A maskedStream copies a pipe to a standard stream.
type maskedStream struct {
	input    *os.File // the end of the pipe to which the children write
	from, to *os.File
	index    *atomic.Pointer[maskIndex]

	ending chan time.Duration // has the argument of end before endMark is in the pipe
	done   chan struct{}      // closed when nothing more will be written

	hasMasked atomic.Bool
	wasCutOff atomic.Bool // a background process has kept the pipe open for too long
	hasFailed atomic.Bool // some output could not be written
}

// endMark follows the output of the last child. The end of the pipe cannot serve for that, because a
// background process may keep it open. Nor can a timeout, because the reader may be slow.
var endMark = sync.OnceValue(func() []byte { return []byte(rand.Text()) })

func (m *masker) startStream(to *os.File) (*maskedStream, error) {
	from, input, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("-mask: %w", err)
	}
	s := &maskedStream{
		input: input, from: from, to: to, index: &m.index,
		ending: make(chan time.Duration, 1), done: make(chan struct{}),
	}
	go func() {
		defer close(s.done)
		defer from.Close() // the next write of a child then fails, as with "| head"
		s.copy(m.isJob)
	}()
	if isPipeOrSocket(to) {
		go func() { // a child such as "tail -f" notices this without writing
			if awaitReaderExit(to) {
				from.Close()
			}
		}()
	}
	return s, nil
}

// copy returns when the pipe has no writer left, when it has been closed, or when the reader has exited.
// Any other failed write ends a job's output too. A service loses only that write, because it must log
// again once the disk has room.
func (s *maskedStream) copy(isJob bool) {
	var filter maskFilter
	var out []byte
	buffer := make([]byte, 64<<10)
	for {
		size, readErr := s.from.Read(buffer)
		chunk := buffer[:size]
		select {
		case patience := <-s.ending:
			chunk = readToEndMark(chunk, s.from)
			chunk, readErr = s.readAhead(chunk, patience)
		default:
		}

		out = filter.appendMasked(out[:0], s.index.Load(), chunk, readErr != nil)
		s.hasMasked.Store(filter.hasMasked)
		writeErr := writeBlocking(s.to, out)
		if isBrokenPipe(writeErr) {
			return
		}
		if writeErr != nil && !s.hasFailed.Load() {
			s.hasFailed.Store(true)
			warnf("cannot write the command's output: %v", writeErr)
		}
		if readErr != nil || (writeErr != nil && isJob) {
			return
		}
	}
}

// readToEndMark returns start and what follows it in r, until it has read and removed endMark.
func readToEndMark(start []byte, r io.Reader) []byte {
	b := bytes.Clone(start)
	buffer := make([]byte, 64<<10)
	for {
		if before, after, found := bytes.Cut(b, endMark()); found {
			return append(before, after...)
		}
		size, err := r.Read(buffer)
		if err != nil { // the next read fails too
			return b
		}
		b = append(b, buffer[:size]...)
	}
}

// readAhead gives background processes some time to close the pipe. It appends the start of their
// output to b, so that a slow reader does not cut off a filter such as tee, which is about to exit.
func (s *maskedStream) readAhead(b []byte, patience time.Duration) ([]byte, error) {
	const limit = 256 << 10
	cutOff := time.AfterFunc(patience, func() {
		s.wasCutOff.Store(true)
		s.from.Close()
	})
	all := bytes.NewBuffer(b)
	_, err := io.CopyN(all, s.from, limit)
	if err != nil {
		cutOff.Stop()
	}
	return all.Bytes(), err
}

// end waits until the output of the children has been written. Background processes then have the time of
// patience.
func (s *maskedStream) end(patience time.Duration) {
	s.ending <- patience
	s.input.Write(endMark()) // fails only if nothing reads the pipe any more
	s.input.Close()
	<-s.done
}

// endStreams ends standard error last, because a filter keeps it open while it waits for a slow reader of
// standard output.
func (m *masker) endStreams() {
	m.stdout.end(maskPatience)
	switch {
	case m.stderr == m.stdout:
	case m.stdout.wasCutOff.Load():
		m.stderr.end(0)
	default:
		m.stderr.end(maskPatience)
	}
}

// writeBlocking writes b even if another process has put the file in nonblocking mode, as a child that
// reads the same terminal may.
func writeBlocking(f *os.File, b []byte) error {
	for len(b) > 0 {
		size, err := f.Write(b)
		b = b[size:]
		if errors.Is(err, syscall.EAGAIN) {
			time.Sleep(10 * time.Millisecond)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// finish writes the rest of the output. result is what the supervisor would exit with, and finish returns
// what it must exit with. It waits for a slow reader until timeout, which may be nil, or until a signal.
func (m *masker) finish(result error, signals signalInbox, timeout <-chan time.Time) error {
	if m == nil {
		return result
	}
	isComplete, sig := m.wait(result, signals, timeout)
	if m.stdout != m.stderr && m.stdout.hasMasked.Load() {
		warnf("-mask has replaced a secret in standard output with %s; omit the flag if that output is data", maskText)
	}
	switch {
	case sig != nil:
		return signalError(sig.(syscall.Signal))
	case !isComplete && isSignalError(result): // a warning might wait for the same reader
	case !isComplete:
		warnf("dropping the rest of the command's output, which its reader has not accepted")
	case m.stdout.wasCutOff.Load() || m.stderr.wasCutOff.Load():
		warnf("a background process still uses the command's output; its next write is lost and may kill it, so redirect it to a file")
	}

	hasFailed := m.stdout.hasFailed.Load() || m.stderr.hasFailed.Load()
	looksHarmless := result == nil || result == signalError(syscall.SIGPIPE)
	switch {
	case !looksHarmless:
		return result
	case !isComplete, hasFailed && m.isJob:
		return exitStatus(1)
	case hasFailed: // the warning may be weeks old, or have gone to the same full disk
		return errors.New("some of the command's output was lost after a write error")
	}
	return result
}

// wait calls endStreams. If it gives up because a signal has arrived meanwhile, it returns that.
func (m *masker) wait(result error, signals signalInbox, timeout <-chan time.Time) (isComplete bool, _ os.Signal) {
	done := make(chan struct{})
	go func() {
		m.endStreams()
		close(done)
	}()

	// Without -mask, a stalled reader would not delay an exit by such a signal.
	const afterSignal = 2 * maskPatience
	if fatal, ok := errors.AsType[signalError](result); ok && signals.endsCommand(syscall.Signal(fatal)) {
		timeout = time.After(afterSignal)
	}
	var stop os.Signal
	for {
		select {
		case <-done:
			return true, nil
		case <-timeout:
			return false, stop
		case sig := <-signals.received:
			if stop == nil && signals.endsCommand(sig) {
				stop = sig
				timeout = time.After(afterSignal)
			}
		}
	}
}
