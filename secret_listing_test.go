// Tests of what a node remembers about the history of secrets, and of the cost of listing them.

package main

import (
	"encoding/json/v2"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/armor"
)

// TestExposureCache compares a cache that has seen some states of a random history with a new one.
func TestExposureCache(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	w := newTestStore(t, t.TempDir())
	recipients, publicKeys := newRecipients(t, 3)
	values := []string{"plain"}
	for i := range 13 {
		l := label{ns: "web", setAt: time.Unix(0, w.now+int64(i%2)), mustRotate: i == 0}
		values = append(values, mustEncrypt(t, recipients[:1+i%3], l))
	}
	var cache exposureCache
	w.apply(setCommand("web", "A", values[1]))
	for step := range slowRounds(2000, 50_000) {
		switch state := w.st.applied(); r.IntN(8) {
		case 0:
			if kept := state.Revision - state.Trimmed.Rev; kept > 1 {
				w.apply(w.trimCommand(state.Revision - 1 - r.Uint64N(kept-1)))
			}
		case 1:
			w.apply(&command{Op: opRedact, NS: "web", Redact: &redactRequest{"A", 1 + r.IntN(8), maxRedactBytes}})
		default:
			w.apply(setCommand("web", "A", values[r.IntN(len(values))]))
		}
		if r.IntN(3) == 0 {
			continue
		}
		agrees, err := inView(w.st, func(v *view) bool {
			secret := v.record(bucketEntries, entryKey("web", "A"))
			l := readLabel(secret.entry().Value)
			wanted := publicKeys[:1+r.IntN(3)]
			return cache.wasExposed(v, "web", secret, l, wanted) == new(exposureCache).wasExposed(v, "web", secret, l, wanted)
		})
		if !agrees {
			t.Fatalf("step %d: the cache contradicts the history (%v)", step, err)
		}
	}
}

func newRecipients(tb testing.TB, n int) (recipients []age.Recipient, publicKeys []string) {
	for range n {
		recipient := newIdentity(tb).Recipient()
		recipients = append(recipients, recipient)
		publicKeys = append(publicKeys, recipient.String())
	}
	return recipients, publicKeys
}

func mustEncrypt(tb testing.TB, recipients []age.Recipient, l label) string {
	secret, err := encryptWithLabel(recipients, l, "value")
	if err != nil {
		tb.Fatal(err)
	}
	return secret
}

// applyShares stores secrets in ns for first recipients, and re-encrypts them for each further one.
func (w *testStore) applyShares(ns string, secrets, first, last int) {
	recipients, publicKeys := newRecipients(w.tb, last)
	l := label{ns: ns, setAt: time.Unix(0, w.now)}
	for n := first; n <= last; n++ {
		secret := mustEncrypt(w.tb, recipients[:n], l)
		c := &command{Op: opPatch, NS: ns, Changes: []change{{recipientsKey, new(strings.Join(publicKeys[:n], " ")), "string"}}}
		for i := range secrets {
			c.Changes = append(c.Changes, change{fmt.Sprintf("S%04d", i), &secret, "string"})
		}
		w.apply(c)
	}
}

// listSecretPages returns the keys of the items and notes of GET /api/v1/secrets, sorted.
func listSecretPages(tb testing.TB, s *server, pattern string) (keys []string, pages int) {
	for cursor := ""; pages == 0 || cursor != ""; pages++ {
		resp := serveGet(tb, s, "/api/v1/secrets?stale&namespaces="+pattern+"&cursor="+cursor)
		var p struct {
			Items, Plaintext []struct{ Key string }
			CodedNotes       []codedNote
			Pagination       struct{ NextCursor string }
		}
		if err := json.Unmarshal(resp.body, &p, json.MatchCaseInsensitiveNames(true)); err != nil || resp.status != http.StatusOK {
			tb.Fatalf("got %v, %v", resp, err)
		}
		for _, item := range slices.Concat(p.Items, p.Plaintext) {
			keys = append(keys, item.Key)
		}
		for _, note := range p.CodedNotes {
			keys = append(keys, note.Keys...)
		}
		cursor = p.Pagination.NextCursor
	}
	slices.Sort(keys)
	return keys, pages
}

// TestSecretPagesEndEarly gives a listing no time, so that each page has at most one entry.
func TestSecretPagesEndEarly(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.applyShares("a", 2, 1, 3)
	w.applyShares("b", 1, 1, 3)
	w.apply(setCommand("a", "PASSWORD", "hunter2"), setCommand("b", "s0000", "twin"))
	w.apply(setCommand("b", "LARGE_PASSWORD", strings.Repeat("hunter2", maxPreviewScan)))
	s := newReadOnlyServer(w)
	s.cfg.Cluster.MaxStaleness = 0
	keys, pages := listSecretPages(t, s, "*")
	if want := []string{"PASSWORD", "S0000", "S0000", "S0001", "s0000"}; !slices.Equal(keys, want) || pages < len(want) {
		t.Errorf("got %q in %d pages, want %q in a page each", keys, pages, want)
	}
}

// BenchmarkSecrets lists 1,000 secrets with 31 recipients, in turns: new ones, and ones that have been
// through 30 shares.
func BenchmarkSecrets(b *testing.B) {
	secrets := 1000
	if testing.Short() {
		secrets = 10
	}
	w := newTestStore(b, b.TempDir())
	w.applyShares("new", secrets, 31, 31)
	w.applyShares("shared", secrets, 1, 31)
	s := newReadOnlyServer(w)
	list := func(ns string) (ms float64) {
		start := time.Now()
		if keys, _ := listSecretPages(b, s, ns); len(keys) != secrets {
			b.Fatalf("got %d secrets, want %d", len(keys), secrets)
		}
		return float64(time.Since(start)) / 1e6
	}
	first := list("shared")
	var fresh, repeated float64
	for b.Loop() {
		fresh += list("new")
		repeated += list("shared")
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(first, "first-ms")
	b.ReportMetric(repeated/float64(b.N), "repeated-ms")
	b.ReportMetric(fresh/float64(b.N), "new-ms")
}

// secretWithLabel returns a secret for one recipient whose label claims others, from..to-1.
func secretWithLabel(tb testing.TB, recipient age.Recipient, setAt time.Time, from, to int) string {
	stanzas, _ := labelWriter{label: label{ns: "web", setAt: setAt}}.Wrap(nil)
	for i := from; i < to; i++ {
		f := fingerprintOf(fmt.Sprint(i))
		stanzas[0].Body = append(stanzas[0].Body, f[:]...)
	}
	var b strings.Builder
	armored := armor.NewWriter(&b)
	w, err := age.Encrypt(armored, recipient, fixedStanzas(stanzas))
	if err != nil {
		tb.Fatal(err)
	}
	w.Close()
	armored.Close()
	return b.String()
}

// fixedStanzas is an age recipient that adds itself to the header.
type fixedStanzas []*age.Stanza

func (s fixedStanzas) Wrap([]byte) ([]*age.Stanza, error) { return s, nil }

func TestOverlongLabel(t *testing.T) {
	t.Parallel()
	recipient := newIdentity(t).Recipient()
	for size, want := range map[int]int{1024: 1024, 1025: 0, 34_000: 0} {
		l := readLabel(secretWithLabel(t, recipient, time.Now(), 0, size))
		if len(l.recipients) != want || l.exists() != (want > 0) {
			t.Errorf("a label of %d fingerprints yields %d, want %d", size, len(l.recipients), want)
		}
	}
}
