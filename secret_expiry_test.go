// Tests of when values expire. See also testdata/script/expiry.txtar.

package main

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
)

const oneDay = 24 * time.Hour

func (i *testCert) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: i.der}))
}

// issueLeaf returns a server's certificate, which is self-signed if i is nil.
func (i *testCert) issueLeaf(tb testing.TB, from time.Time, lifetime time.Duration) string {
	return i.issue(tb, "shop", func(c *x509.Certificate) {
		c.IsCA, c.NotBefore, c.NotAfter = false, from, from.Add(lifetime)
	}).pem()
}

func TestCertificateDates(t *testing.T) {
	t.Parallel()
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	root := (*testCert)(nil).issue(t, "root", func(c *x509.Certificate) { c.NotBefore, c.NotAfter = start, start.Add(900*oneDay) })
	intermediate := root.issue(t, "intermediate", func(c *x509.Certificate) { c.NotBefore, c.NotAfter = start, start.Add(300*oneDay) })
	leaf, selfSigned := intermediate.issueLeaf(t, start, 90*oneDay), (*testCert)(nil).issueLeaf(t, start, 30*oneDay)
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("key")}))
	for name, tc := range map[string]struct {
		value string
		days  time.Duration // 0 for no date
	}{
		"leaf":                  {leaf, 90},
		"chain":                 {leaf + intermediate.pem() + root.pem(), 90},
		"key first":             {key + leaf + intermediate.pem(), 90},
		"CRLF and BOM":          {byteOrderMark + strings.ReplaceAll(leaf+root.pem(), "\n", "\r\n"), 90},
		"openssl's text":        {"subject=CN = shop\n" + strings.TrimSpace(leaf), 90},
		"one CA":                {root.pem(), 900},
		"one CA and its key":    {intermediate.pem() + key, 300},
		"self-signed":           {selfSigned + key, 30},
		"bundle":                {root.pem() + intermediate.pem(), 0},
		"intermediates":         {intermediate.pem() + root.pem(), 0},
		"bundle of self-signed": {selfSigned + leaf, 0},
		"truncated":             {leaf[:200], 0},
		"not DER":               {strings.ReplaceAll(key, "PRIVATE KEY", "CERTIFICATE"), 0},
		"key":                   {key, 0},
	} {
		var want expiry
		if tc.days > 0 {
			want = expiry{at: start.Add(tc.days * oneDay), lifetime: tc.days * oneDay}
		}
		if got := certificateExpiry(tc.value); got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

// TestSystemBundleNeverExpires checks Debian's CA bundle, with each of its members first.
func TestSystemBundleNeverExpires(t *testing.T) {
	slowTest(t)
	t.Parallel()
	members := strings.SplitAfter(text(t, "/etc/ssl/certs/ca-certificates.crt"), "-----END CERTIFICATE-----\n")
	if len(members) < 100 {
		t.Fatalf("the bundle has only %d certificates", len(members))
	}
	for i := range members {
		if e := certificateExpiry(strings.Join(members[i:], "") + strings.Join(members[:i], "")); e.exists() {
			t.Errorf("starting with member %d: got %+v, want no date", i, e)
		}
	}
}

// A datedStore is a store whose secrets are set at times that the test chooses.
type datedStore struct {
	*testStore
	recipients []age.Recipient
	cache      expiryCache
}

func newDatedStore(tb testing.TB) *datedStore {
	return &datedStore{testStore: newTestStore(tb, tb.TempDir()), recipients: []age.Recipient{newIdentity(tb).Recipient()}}
}

func (s *datedStore) encrypt(old, value string, now time.Time, choice expiryChoice) string {
	l := newLabel(old, value, now, choice)
	l.ns = "shop"
	secret, err := encryptWithLabel(s.recipients, l, value)
	if err != nil {
		s.tb.Fatal(err)
	}
	return secret
}

func (s *datedStore) countDue(cache *expiryCache, now time.Time) (count int) {
	s.st.view(func(v *view) error {
		for n := range v.allNamespaces("", "") {
			count += cache.countDue(v, n, now)
		}
		return nil
	})
	return count
}

// TestRenewalJobs checks every hour that a job which renews a value causes no alarm until it stops.
func TestRenewalJobs(t *testing.T) {
	t.Parallel()
	ca := (*testCert)(nil).issue(t, "root", nil)
	start := time.Date(2030, 1, 1, 9, 0, 0, 0, time.UTC)
	token := func(now time.Time) string { return now.String() }
	certificate := func(now time.Time) string { return ca.issueLeaf(t, now, 90*oneDay) + ca.pem() }
	const forever = 1000 * oneDay
	for name, tc := range map[string]struct {
		value     func(now time.Time) string
		first     expiryChoice // only the first run has the flag
		every     time.Duration
		plaintext bool
		from, to  time.Duration // the alarm, after the last run
	}{
		"35 days":               {token, durationExpiry(35 * 86400), 30 * oneDay, false, 31*oneDay + 12*time.Hour, forever},
		"a day":                 {token, durationExpiry(86400), 20 * time.Hour, false, 21*time.Hour + 36*time.Minute, forever},
		"two years":             {token, durationExpiry(730 * 86400), 30 * oneDay, false, 716 * oneDay, forever},
		"certificate":           {certificate, nil, 60 * oneDay, false, 81 * oneDay, forever},
		"plaintext certificate": {certificate, nil, 60 * oneDay, true, 81 * oneDay, 104 * oneDay},
	} {
		s, stored, choice := newDatedStore(t), "", tc.first
		last := start.Add(4 * tc.every)
		for now := start; now.Before(last.Add(tc.from + 40*oneDay)); now = now.Add(time.Hour) {
			if !now.After(last) && now.Sub(start)%tc.every == 0 {
				if s.countDue(&s.cache, now) > 0 {
					t.Fatalf("%s: an alarm just before the renewal at %v", name, now)
				}
				if value := tc.value(now); tc.plaintext {
					stored = value
				} else {
					stored, choice = s.encrypt(stored, value, now, choice), nil
				}
				s.apply(setCommand("shop", "A", stored))
			}
			want := tc.from <= now.Sub(last) && now.Sub(last) <= tc.to
			if got := s.countDue(&s.cache, now) > 0; got != want {
				t.Fatalf("%s, %v after the last run: got the alarm %t, want %t", name, now.Sub(last), got, want)
			}
		}
	}
}

func TestFixedDateIsDue(t *testing.T) {
	t.Parallel()
	at := time.Date(2030, 1, 15, 0, 0, 0, 0, time.UTC)
	if e := expiryAt(at); e.isDue(at.Add(-14*oneDay-time.Second)) || !e.isDue(at.Add(-14*oneDay)) || !e.isDue(at.AddDate(5, 0, 0)) {
		t.Errorf("%+v is not due from 14 days ahead", e)
	}
}

// TestChosenExpiry checks that repeating -expires prolongs nothing, also if the label has no time.
func TestChosenExpiry(t *testing.T) {
	t.Parallel()
	setAt := time.Date(2030, 1, 31, 12, 0, 0, 500, time.UTC)
	for text, want := range map[string]string{
		"90d": "2030-05-01T12:00:00Z,7776000,inherit", "in 2 weeks": "2030-02-14T12:00:00Z,1209600,inherit",
		"1 month": "2030-02-28T12:00:00Z,2419200,inherit", "2031-06-01T10:00:00+02:00": "2031-06-01T08:00:00Z", "never": "",
	} {
		for _, l := range []label{{setAt: setAt}, {}} {
			for _, now := range []time.Time{setAt, setAt.Add(100 * oneDay)} {
				choice, err := parseExpiryChoice(text, now)
				if err != nil {
					t.Fatal(err)
				}
				if l.expiry = l.chosenExpiry(choice, now); l.expiry.labelText() != want {
					t.Errorf("%s at %v, set at %v: got %q, want %q", text, now, l.setAt, l.expiry.labelText(), want)
				}
			}
		}
	}
}

// FuzzLabelExpiry checks that whatever a label says survives re-encryption, and can be sent as a date.
func FuzzLabelExpiry(f *testing.F) {
	for _, seed := range []string{
		"2030-05-01T12:00:00Z,7776000,inherit", "2030-05-01T12:00:00.5+02:00,1", "2030-05-01T12:00:00Z,,inherit", "", ",",
		"2030-05-01T12:00:00Z,-5", "2030-05-01T12:00:00Z,9223372036854775807", "9999-12-31T23:59:59-10:00", "0001-01-01T00:00:00Z,5",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		e := parseLabelExpiry(text)
		_, err := time.Parse(time.RFC3339, e.timestamp())
		if again := parseLabelExpiry(e.labelText()); again != e || e.exists() && err != nil || e.isDuration && e.lifetime <= 0 {
			t.Errorf("%q: got %+v, and then %+v (%v)", text, e, again, err)
		}
	})
}

// TestExpiryCache compares the count of a cache with the truth, through random writes and trimming.
func TestExpiryCache(t *testing.T) {
	t.Parallel()
	r, s, now := seededRand(t), newDatedStore(t), time.Now()
	isDue := map[string]bool{
		"plain":                      false,
		s.encrypt("", "x", now, nil): false,
		s.encrypt("", "x", now, durationExpiry(86400)):                false,
		s.encrypt("", "x", now, fixedExpiry(now.Add(oneDay))):         true,
		(*testCert)(nil).issueLeaf(t, now.Add(-89*oneDay), 90*oneDay): true,
	}
	values := slices.Sorted(maps.Keys(isDue))
	due := map[[2]string]bool{}
	for range 400 {
		ns, key := fmt.Sprint("ns", r.IntN(2)), fmt.Sprint(`k"`, r.IntN(8))
		switch value := values[r.IntN(len(values))]; r.IntN(20) {
		case 0:
			for i := range 8 {
				s.apply(deleteCommand(ns, fmt.Sprint(`k"`, i)))
			}
			s.apply(&command{Op: opDrop, NS: ns})
			maps.DeleteFunc(due, func(id [2]string, _ bool) bool { return id[0] == ns })
		case 1:
			if revision := s.st.applied().Revision; revision > 1 {
				s.apply(s.trimCommand(revision - 1))
			}
		case 2, 3, 4, 5:
			s.apply(deleteCommand(ns, key))
			delete(due, [2]string{ns, key})
		default:
			s.apply(setCommand(ns, key, value))
			if delete(due, [2]string{ns, key}); isDue[value] {
				due[[2]string{ns, key}] = true
			}
		}
		if r.IntN(3) > 0 {
			continue
		}
		if got := s.countDue(&s.cache, now); got != len(due) {
			t.Fatalf("at revision %d: got %d values that are due, want %v", s.st.applied().Revision, got, due)
		}
	}
}

// expiryOf returns the date in the label of a stored secret.
func (n *node) expiryOf(tb testing.TB, ns, key string) expiry {
	tb.Helper()
	return readLabel(string(n.request(tb, "GET", keyPath(ns, key)+"?raw&consistent", "").body)).expiry
}

// TestSealExpires sends each kind of write to a follower, which encrypts it, and to the leader.
func TestSealExpires(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	certificate := (*testCert)(nil).issueLeaf(t, time.Now(), 90*oneDay)
	for i, n := range c.nodes {
		ns := fmt.Sprint("shop", i)
		n.put(t, ns, recipientsKey, newIdentity(t).Recipient().String())
		for _, kind := range []struct{ method, path, body string }{
			{"PUT", "config/" + ns + "/db/password?seal", `{"value":VALUE}`},
			{"PATCH", "config/" + ns + "?seal&key=db/password", `{"db/password":VALUE,"A":"1"}`},
			{"PATCH", "config/" + ns + "?seal&raw", `DB_PASSWORD=VALUE`},
			{"PATCH", "config/" + ns + "?seal&raw&format=json", `{"db":{"password":VALUE}}`},
			{"POST", "batch/" + ns, `{"changes":{"db/password":{"value":VALUE,"seal":true EXPIRES}}}`},
		} {
			for _, step := range []struct {
				value, expires string
				lifetime       time.Duration
				exists         bool
			}{
				{"1", "35d", 35 * oneDay, true}, {"2", "", 35 * oneDay, true}, {certificate, "", 90 * oneDay, true}, {"3", "", 0, false},
				{certificate, "2200-01-01T00:00:00+01:00", 0, true}, {"4", "", 0, false}, {"5", "1h", time.Hour, true}, {"6", "never", 0, false},
			} {
				path, field := "/api/v1/"+kind.path, ""
				if step.expires != "" && kind.method == "POST" {
					field = `,"expires":"` + step.expires + `"`
				} else if step.expires != "" {
					path += "&expires=" + url.QueryEscape(step.expires)
				}
				value, _ := json.Marshal(step.value)
				resp := n.request(t, kind.method, path, strings.NewReplacer("VALUE", string(value), "EXPIRES", field).Replace(kind.body))
				if resp.status/100 != 2 {
					t.Fatalf("%s %s: %v", kind.method, path, resp)
				}
				if got := n.expiryOf(t, ns, "db/password"); got.lifetime != step.lifetime || got.exists() != step.exists {
					t.Errorf("%s %s with %.10q: got %+v, want the lifetime %v", kind.method, path, step.value, got, step.lifetime)
				}
			}
		}
	}
}

// TestExpiryAlarm lets 85 days pass on a node that has certificates from the CLI.
func TestExpiryAlarm(t *testing.T) {
	t.Parallel()
	n, s, id := newScalingShell(t)
	ca := (*testCert)(nil).issue(t, "root", nil)
	s.writeText("tls.pem", ca.issueLeaf(t, time.Now(), 90*oneDay)+ca.pem())
	certificate := text(t, filepath.Join(s.dir, "tls.pem"))
	document, _ := json.Marshal(map[string]string{"IMPORTED": certificate})
	s.wantExit(0, "", "share -always -y * me "+id.Recipient().String())
	s.wantExit(0, "", "set public -f PLAIN="+filepath.Join(s.dir, "tls.pem"))
	s.wantExit(0, certificate, "set shop -secret SET", "SET: expires at")
	s.wantExit(0, string(document), "import shop - -format json -secret", "IMPORTED: expires at")
	s.wantExit(0, "placeholder", "set copies -secret PLAIN")
	s.wantExit(0, "", "copy public copies PLAIN -y", "PLAIN: expires at")
	s.wantExit(0, certificate, "set shop -secret RETIRED -expires never")
	wantGauge := func(want string) {
		t.Helper()
		if values, _ := metricsOf(t, n); values["confman_expiring_values"] != want {
			t.Errorf("got confman_expiring_values %q, want %s", values["confman_expiring_values"], want)
		}
	}
	wantGauge("0")
	s.wantExit(0, "", "secrets shop")

	n.stop()
	n.env = append(n.env, "TEST_CLOCK_OFFSET="+(85*oneDay).String())
	n.start()
	n.waitForStatus(t, http.StatusOK, "")
	wantGauge("4")
	if out := s.wantExit(1, "", "secrets shop -json"); strings.Count(out, `"code":"expires"`) != 2 {
		t.Errorf("got %s, want two findings", out)
	}
	s.wantExit(0, "", "secrets public", "PLAIN expires at")
	s.wantExit(0, "", "run -once shop -- true")
	s.wantExit(0, "", "rm public -y")
	wantGauge("3")
}

// BenchmarkExpiryScrape times /metrics with 100,000 keys, of which 7,500 are secrets with dates. Between two
// scrapes, a secret changes in each of up to ten namespaces.
func BenchmarkExpiryScrape(b *testing.B) {
	for _, namespaces := range []int{1, 500} {
		b.Run(fmt.Sprint("namespaces=", namespaces), func(b *testing.B) {
			keys, secrets := 100_000/namespaces, 7500/namespaces
			if testing.Short() {
				keys, secrets = keys/10, secrets/10
			}
			n, id := startCluster(b, 1).nodes[0], newIdentity(b)
			for i := range namespaces {
				ns := fmt.Sprint("ns", i)
				n.put(b, ns, recipientsKey, id.Recipient().String())
				n.fillKeys(b, ns, keys-secrets, "a value of a usual length")
				secret, err := encryptWithLabel([]age.Recipient{id.Recipient()}, label{ns: ns, expiry: expiryAfter(time.Now(), 90*oneDay)}, "password")
				if err != nil {
					b.Fatal(err)
				}
				n.fillNamedKeys(b, ns, secrets, secret, func(i int) string { return fmt.Sprint("S", i) })
			}
			scrape := func() {
				if resp := n.request(b, "GET", "/metrics", ""); !strings.Contains(string(resp.body), "\nconfman_expiring_values 0\n") {
					b.Fatal(resp)
				}
			}
			start := time.Now()
			scrape()
			first := time.Since(start)
			for b.Loop() {
				b.StopTimer()
				for i := range min(namespaces, 10) {
					n.patch(b, fmt.Sprint("ns", i, "?seal&expires=90d"), `{"S0":"new"}`)
				}
				b.StartTimer()
				scrape()
			}
			b.ReportMetric(first.Seconds()*1000, "first-ms")
		})
	}
}
