// Tests of "confman run -mask". Those with real runtimes, bash or a gigabyte of output are in
// run_integration_test.go.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"
)

// maskAtOnce is a simple matcher that sees all of the input. It masks the occurrences that begin before
// end, and omits the other bytes from there on.
func maskAtOnce(texts []string, input string, end int) string {
	var out strings.Builder
	coveredUntil := 0
	for i := range end {
		wasCovered := i < coveredUntil
		for _, text := range texts {
			if strings.HasPrefix(input[i:], text) {
				coveredUntil = max(coveredUntil, i+len(text))
			}
		}
		if i >= coveredUntil {
			out.WriteByte(input[i])
		} else if !wasCovered {
			out.WriteString(maskText)
		}
	}
	return out.String()
}

// undecidedFrom returns the position from which the input may still become a text.
func undecidedFrom(texts []string, input string) int {
	for i := range len(input) {
		for _, text := range texts {
			if len(text) > len(input)-i && strings.HasPrefix(text, input[i:]) {
				return i
			}
		}
	}
	return len(input)
}

// checkMaskFilter checks that after each random chunk, the filter has written all that is decided.
func checkMaskFilter(t *testing.T, r *rand.Rand, texts []string, input string) {
	t.Helper()
	half := len(texts) / 2
	index := new(maskIndex).with(texts[:half]).with(texts[half:])
	var filter maskFilter
	var out []byte
	maxChunk := 1 + r.IntN(len(input)+1)
	for from := 0; from < len(input); {
		to := min(from+1+r.IntN(maxChunk), len(input))
		out = filter.appendMasked(out, index, []byte(input[from:to]), false)
		seen := input[:to]
		if want := maskAtOnce(texts, seen, undecidedFrom(texts, seen)); string(out) != want {
			t.Fatalf("texts %q, after %q and %q: got %q, want %q", texts, input[:from], input[from:to], out, want)
		}
		from = to
	}
	out = filter.appendMasked(out, index, nil, true)
	if want := maskAtOnce(texts, input, len(input)); string(out) != want {
		t.Fatalf("texts %q, input %q: got %q, want %q", texts, input, out, want)
	}
	occurs := slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(input, text) })
	if filter.hasMasked != occurs {
		t.Fatalf("texts %q, input %q: got hasMasked %t", texts, input, filter.hasMasked)
	}
}

// TestMaskFilter uses few letters, so that the texts overlap and contain each other.
func TestMaskFilter(t *testing.T) {
	t.Parallel()
	sequentialTest(t)
	r := seededRand(t)
	for range rounds(2000, 200_000) {
		letters := "a\x00\xff\n"[:1+r.IntN(4)]
		random := func(size int) string {
			b := make([]byte, size)
			for i := range b {
				b[i] = letters[r.IntN(len(letters))]
			}
			return string(b)
		}
		texts := []string{random(minMaskLength + r.IntN(8))}
		fragment := func() string {
			text := texts[r.IntN(len(texts))]
			cut := r.IntN(len(text))
			return []string{text, text[:cut], text[cut:], random(r.IntN(10))}[r.IntN(4)]
		}
		for range r.IntN(6) {
			text := fragment()
			texts = append(texts, text+random(max(minMaskLength-len(text), r.IntN(4))))
		}
		input := ""
		for range r.IntN(12) {
			input += fragment()
		}
		checkMaskFilter(t, r, texts, input)
	}
}

func FuzzMask(f *testing.F) {
	f.Add("hunter22", "abcabcabc", "x hunter22hunter2 abcabcabcabc", uint64(1))
	f.Add("postgres://a:p%40ssword@db", `{"password":"tr\u00e9sor"}`, `p@ssword trésor "tr\u00e9sor`, uint64(2))
	f.Add("-----BEGIN KEY-----\r\nQUJDREVG\r\n-----END KEY-----", "ab\ncd\nef", "QUJDREVG\nab\ncd\nef\xff", uint64(3))
	f.Fuzz(func(t *testing.T, first, second, input string, seed uint64) {
		if len(first)+len(second)+len(input) > 500 { // the simple matcher is slow
			t.Skip()
		}
		texts := append(textsToMask(first), textsToMask(second)...)
		for _, text := range texts {
			if len(text) < minMaskLength {
				t.Fatalf("got the short text %q", text)
			}
		}
		checkMaskFilter(t, rand.New(rand.NewPCG(seed, 0)), texts, input+first+input+second)
	})
}

// maskWith returns the input as a masker would pass it on.
func maskWith(index *maskIndex, input string) string {
	return string(new(maskFilter).appendMasked(nil, index, []byte(input), true))
}

func TestTextsToMask(t *testing.T) {
	t.Parallel()
	const pem = "-----BEGIN PRIVATE KEY-----\r\nMIIEvQIBADAN\r\n  Bgkqhki+/w==\r\n-----END PRIVATE KEY-----\r\n"
	const odd = `a b"é😀/<(\`
	const token = "q8ZtW3nV5xLk2PbR7cYd"
	for _, test := range []struct{ secret, input, want string }{ // in want, * is maskText
		{"hunter", "hunterhunter hunte", "** hunte"},
		{"hunte", "hunte", "hunte"},
		{"ééé", "ééé", "*"},
		{" hunter22\n", "[hunter22]", "[*]"},

		{pem, pem, "-----BEGIN PRIVATE KEY-----\r\n*\r\n  *\r\n-----END PRIVATE KEY-----\r\n"},
		{pem, `db | MIIEvQIBADAN Bgkqhki+/w== "MIIEvQIBADAN\r\n  Bgkqhki+\/w=="`, `db | * * "*\r\n  *"`},
		{"-----BEGIN KEY----- QUJD -----END KEY-----\nsecond", "-----BEGIN KEY----- QUJD -----END KEY-----", "*"},
		{"abc\ndefghi", "abc defghi", "abc *"},
		{"abcd\nefgh", "abcd efgh abcd\nefgh " + `abcd\nefgh`, "abcd efgh * *"},

		{odd, `a b\"é😀/<(\\ a b\"é😀/\u003c(\\`, "* *"},
		{odd, `a b\"\u00e9\ud83d\ude00/<(\\ a b\"\u00e9\ud83d\ude00\/<(\\`, "* *"},
		{"Zk3+q/9w==", `Zk3+q/9w\u003d\u003d Zk3+q/9w\u003D\u003D Zk3\u002Bq/9w== Zk3\u002bq/9w==`, "* * * *"},
		{"<a='é`&\u2028b", "\\u003ca\\u003d\\u0027é`\\u0026\\u2028b", "*"},   // Gson
		{"<a='é`&\"\\ub", `\u003Ca=\u0027\u00E9\u0060\u0026\u0022\\ub`, "*"}, // .NET
		{"a b/c(d", "a+b%2Fc%28d a%20b%2Fc%28d a%20b/c%28d a%20b%2Fc(d", "* * * *"},
		{"a b~c*!", "a+b%7Ec*%21 a+b%7Ec%2A%21", "* *"},
		{"a+b/c=$^!", "a+b%2Fc%3D$%5E! a+b%2Fc=$%5E%21 a+b/c=$%5E!", "* * *"},

		{"postgres://shop:p%40ssword@db/shop", "shop db p%40ssword p@ssword", "shop db * *"},
		{"redis://:hunter22@a,redis://me@corp:sesame1@b", "hunter22 sesame1", "* *"},
		{"postgres://shop:100%pass%40word@db/shop", "100%pass@word", "*"},
		{"mysql://shop:p@ssword@db/shop", "p@ssword", "*"},
		{"mysql://shop:pass/wo#rd@db/shop?cc=a@b", "pass/wo#rd", "*"},
		{"jdbc:postgresql://db/shop?user=shopper&password=hunter22&ssl=true", "shopper hunter22", "shopper *"},
		{"postgres://shop:short@db/shop", "short postgres://shop:short@db/shop", "short *"},

		{"https://hooks.test/services/T01/B02/" + token + "/", "url: /services/T01/B02/" + token + "?a", "url: /services/T01/B02/*?a"},
		{"HTTP://hooks.test:8080/" + token + "#top", token, "*"},
		{"https://hooks.test/" + token[:19], token[:19], token[:19]},
		{"https://hooks.test/bot12345:" + token + "/send", "/bot12345%3A" + token, "/*"},
		{"https://api.test?v=1&key=" + token, "/?key=" + token + "&v=1", "/?key=*&v=1"},
		{"https://api.test/?X-Amz-Security-Token=q8ZtW3nV5x/Lk2PbR7cY%2B", "X-Amz-Security-Token=q8ZtW3nV5x/Lk2PbR7cY+", "X-Amz-Security-Token=*"},
		{"https://api.test/?next=https://app.test/&key=" + token, token, "*"},
		{"https://" + token + "@sentry.test/42", "sentry_key=" + token, "sentry_key=*"},
		{"https://a.test/?key=" + token + ",https://A" + token + ":x@b.test", token + " A" + token, "* *"},
		{"https://api.test/?next=https://app.test&key=" + token, token, "*"},
		{"https://api.test/?sig=" + token + "+a/b%3d", token + " a/b= " + token + "+a/b%3D", "* *"},
		{"https://api.test/?" + token + "==", "/?" + token + "==", "/?*=="},
		{"<a>https://a.test/A" + token + "</a> [https://b.test/B" + token + "]", "A" + token + " B" + token, "* *"},
		{"https://certs.test/x509/deploy%40shop-production.iam.test", "deploy@shop-production.iam.test", "deploy@shop-production.iam.test"},
		{"url: 'https://hooks.test/" + token + "'", token, "*"},
		{`{"hook":"https:\/\/hooks.test\/?v=1\u0026k=0000000000-0000000000"}`, "0000000000-0000000000", "*"},
		{"https://api.test/api/v1/organizations/billing-and_usage.json", "/api/v1/organizations/billing-and_usage.json", "/api/v1/organizations/billing-and_usage.json"},
		{"https://internal-1234567890.elb.test/", "internal-1234567890.elb.test", "internal-1234567890.elb.test"},
		{"postgres://db/Orders_Production_2024", "Orders_Production_2024", "Orders_Production_2024"},

		{`{"host":"localhost","user":"shopper","password":"a\"b\u00e9cd"}`, `localhost shopper a"bécd`, "localhost shopper *"},
		{`{"db":{"apiKeys":["first1","second"],"port":123456,"pin":654321}}`, "first1 second 123456 654321", "* * 123456 *"},
		{`{"private_key":"-----BEGIN KEY-----\nMIIEvQIBADAN\n"}`, "-----BEGIN KEY----- MIIEvQIBADAN", "-----BEGIN KEY----- *"},
		{`{"url":"amqp:\/\/a:hunter22@mq"}`, "hunter22", "*"},
		{`["first1",{"name":"second"}]`, "first1 second", "* second"},
	} {
		got := maskWith(new(maskIndex).with(textsToMask(test.secret)), test.input)
		if want := strings.ReplaceAll(test.want, "*", maskText); got != want {
			t.Errorf("secret %q, input %q: got %q, want %q", test.secret, test.input, got, want)
		}
	}
}

// TestMaskURLTokens puts tokens into random URLs, and prints each section of those alone.
func TestMaskURLTokens(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	for range rounds(300, 30_000) {
		var hide []string // pairs of a token and maskText
		part := func() string {
			if rng.IntN(2) == 0 {
				return []string{"v1", "T01", "organizations", "organization-settings"}[rng.IntN(4)]
			}
			token := fmt.Sprintf("%016X%s%016x", rng.Uint64(), []string{"", "-", "_", "."}[rng.IntN(4)], rng.Uint64())
			token = token[:20+rng.IntN(13)]
			hide = append(hide, token, maskText)
			return token
		}
		u := url.URL{Scheme: "https", Host: "hooks.test"}
		if rng.IntN(3) == 0 {
			u.User = url.User(part())
		}
		query := url.Values{}
		for i := range rng.IntN(4) {
			u.Path += "/" + part()
			if rng.IntN(2) == 0 {
				query.Set(fmt.Sprint("p", i), part())
			}
		}
		u.RawQuery = query.Encode()

		input := strings.Join([]string{u.User.Username(), u.Host, u.Path, u.RawQuery, u.RequestURI()}, " ")
		got := maskWith(new(maskIndex).with(textsToMask(u.String())), input)
		if want := strings.NewReplacer(hide...).Replace(input); got != want {
			t.Fatalf("secret %s: got %q, want %q", &u, got, want)
		}
	}
}

// TestMaskLayers checks which values count as secrets, however they are delivered.
func TestMaskLayers(t *testing.T) {
	t.Parallel()
	secret := func(text string) typedValue { return typedValue{secretHeader + text, "string"} }
	decrypt := func(v typedValue) typedValue { return typedValue{strings.TrimPrefix(v.Value, secretHeader), v.Type} }
	base := map[string]typedValue{"db/password": secret("overridden"), "HOST": {"db.example", "string"}}
	over := map[string]typedValue{
		"db/password": secret("hunter22"),
		"DSN":         secret("token:${HOST}"),
		"URL":         {"u=${DB_PASSWORD}", "string"},
		"PUBLIC":      {"h=${HOST}", "string"},
	}
	const input = "overridden hunter22 db.example token:${HOST} token:db.example u=hunter22 h=db.example"
	const asStored = "* * db.example * token:db.example u=* h=db.example"
	const expanded = "* * db.example * * * h=db.example"
	for _, test := range []struct {
		delivery     delivery
		isOlderCache bool
		want         string
	}{
		{want: expanded},
		{isOlderCache: true, want: asStored},
		{delivery: delivery{dotnet: true}, want: expanded},
		{delivery: clientWithFiles("a.json").delivery, want: asStored},
		{delivery: clientWithFiles("a.env").delivery, want: expanded},
		{delivery: clientWithFiles("db/password=a").delivery, want: expanded},
		{delivery: delivery{expand: true}, want: expanded},
		{delivery: delivery{expand: true, dotnet: true}, want: expanded},
		{delivery: delivery{expand: true, filesOnly: true, files: deliveryByKey.files}, want: expanded},
	} {
		c := &apiClient{delivery: test.delivery}
		var ls layers
		for _, entries := range []map[string]typedValue{base, over} {
			l := c.prepareLayer(reference{ns: "shop"}, layer{Entries: entries})
			if test.isOlderCache {
				l.Entries = nil
			}
			ls = append(ls, l.decryptWith(decrypt))
		}
		m := new(masker)
		m.index.Store(new(maskIndex))
		m.add(ls)
		if got, want := maskWith(m.index.Load(), input), strings.ReplaceAll(test.want, "*", maskText); got != want {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}

func TestReadToEndMark(t *testing.T) {
	t.Parallel()
	stream := slices.Concat([]byte("before "), endMark(), []byte("after"))
	for cut := range len(stream) {
		rest := iotest.OneByteReader(bytes.NewReader(stream[cut:]))
		got := readToEndMark(stream[:cut], rest)
		later, _ := io.ReadAll(rest)
		if string(got)+string(later) != "before after" {
			t.Errorf("cut at %d: got %q, then %q", cut, got, later)
		}
	}
}

// newMaskShell returns a shell that can decrypt the secrets, which it stores in a new namespace.
func newMaskShell(tb testing.TB, n *node, ns string, secrets map[string]string) *shell {
	tb.Helper()
	s := newShell(tb, adminKey, n)
	n.put(tb, ns, recipientsKey, s.newAgeKey("age.key"))
	for _, key := range slices.Sorted(maps.Keys(secrets)) {
		s.okWithStderr("", secrets[key], "set", ns, "-secret", key)
	}
	return s
}

// A maskedJob starts shell scripts with "run -once -mask" and the secret $PASSWORD.
type maskedJob struct {
	*shell
	ns string
}

func newMaskedJob(t *testing.T, ns string) maskedJob {
	t.Helper()
	return maskedJob{newMaskShell(t, sharedNode(t), ns, map[string]string{"PASSWORD": "hunter22"}), ns}
}

// prepare returns a job that has a directory and a session of its own.
func (j maskedJob) prepare(t *testing.T, script string, flags ...string) *service {
	s := *j.shell
	s.tb = t
	svc := s.prepareService(slices.Concat([]string{"-once", "-mask"}, flags, []string{j.ns, "--", "sh", "-c", script})...)
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return svc
}

// start starts a job, and returns the pipe of its standard output.
func (j maskedJob) start(t *testing.T, script string, flags ...string) (*service, *os.File) {
	t.Helper()
	stdout, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	svc := j.prepare(t, script, flags...)
	svc.cmd.Stdout = w
	svc.start()
	t.Cleanup(func() { stdout.Close() })
	stdout.SetReadDeadline(time.Now().Add(waitTimeout))
	return svc, stdout
}

// expectOutput reads until it has as many bytes as want.
func expectOutput(t *testing.T, r io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if n, err := io.ReadFull(r, got); err != nil || string(got) != want {
		t.Fatalf("got %d bytes, %.100q (%v); want %d, %.100q", n, got[:n], err, len(want), want)
	}
}

func expectEOF(t *testing.T, r io.Reader) {
	t.Helper()
	if got, err := io.ReadAll(r); err != nil || len(got) > 0 {
		t.Errorf("got %.100q (%v), want no more output", got, err)
	}
}

// notedPID waits until the job has noted a PID, and nothing else.
func (svc *service) notedPID() (pid int) {
	svc.tb.Helper()
	eventually(svc.tb, waitTimeout, func() (err error) {
		pid, err = strconv.Atoi(strings.Join(svc.readNotes(), " "))
		return err
	})
	return pid
}

func (svc *service) checkSilent() {
	svc.tb.Helper()
	if got := errorText(svc.errorOutput()); got != "" {
		svc.tb.Errorf("got stderr %q, want none", got)
	}
}

func waitForDeath(t *testing.T, pid int) {
	t.Helper()
	eventually(t, waitTimeout, func() error {
		if isProcessAlive(pid) {
			return fmt.Errorf("process %d is alive", pid)
		}
		return nil
	})
}

func TestMaskJob(t *testing.T) {
	t.Parallel()
	j := newMaskedJob(t, "mask-job")
	run := func(script string, flags ...string) (code int, stdout, stderr string) {
		code, stdout, stderr = j.run("", slices.Concat([]string{"run", "-once"}, flags, []string{j.ns, "--", "sh", "-c", script})...)
		return code, stdout, errorText(stderr)
	}
	for _, test := range []struct {
		script         string
		flags          []string
		code           int
		stdout, stderr string
	}{
		{script: `echo $PASSWORD`, stdout: "hunter22\n"},
		{script: `echo out; echo $PASSWORD $CONFMAN_KEY >&2; exit 3`, flags: []string{"-mask"}, code: 3, stdout: "out\n", stderr: "[secret] [secret]\n"},
		{script: `printf hunter2; printf hunter >&2`, flags: []string{"-mask"}, stdout: "hunter2", stderr: "hunter"},
		{script: `kill $$`, flags: []string{"-mask"}, code: -1},
		{script: `:`, flags: []string{"-mask", "-file", "PASSWORD=p", "-validate", "cat p; cat p >&2"}, stderr: "[secret][secret]"},
	} {
		code, stdout, stderr := run(test.script, test.flags...)
		if code != test.code || stdout != test.stdout || stderr != test.stderr {
			t.Errorf("%+v: got status %d, stdout %q, stderr %q", test, code, stdout, stderr)
		}
	}

	code, stdout, stderr := run(`echo a: $PASSWORD; sleep 0.1; echo b: $PASSWORD`, "-mask")
	if code != 0 || stdout != "a: [secret]\nb: [secret]\n" || strings.Count(stderr, "standard output") != 1 {
		t.Errorf("got status %d, stdout %q, stderr %q; want masks and one warning", code, stdout, stderr)
	}

	r := seededRand(t)
	data := make([]byte, 1<<20)
	for i := range data {
		data[i] = byte(r.Uint32())
	}
	if code, stdout, stderr := j.run(string(data), "run", "-once", "-mask", j.ns, "--", "cat"); code != 0 || stdout != string(data) {
		t.Errorf("binary output: got status %d, %d bytes, stderr %q; want it unchanged", code, len(stdout), stderr)
	}

	script := `i=0; while [ $i -lt 500 ]; do echo out $PASSWORD; echo err >&2; i=$((i + 1)); done`
	both, err := j.command("run", "-once", "-mask", j.ns, "--", "sh", "-c", script).CombinedOutput()
	if got := errorText(string(both)); err != nil || got != strings.Repeat("out [secret]\nerr\n", 500) {
		t.Errorf("one pipe: got %q (%v), want alternating lines", got, err)
	}

	code, _, stderr = j.run("", "run", "-once", "-mask", "-file", "PASSWORD=p", "-validate", "cat p; echo; exit 1", j.ns)
	if code != 1 || !strings.Contains(stderr, "[secret]\n") || strings.Contains(stderr, "hunter22") {
		t.Errorf("without a command: got status %d, stderr %q; want the validator's output masked", code, stderr)
	}
	j.mustFail(127, "not found", "run", "-once", "-mask", j.ns, "--", "./missing")
}

func TestMaskAPIKeys(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	n.put(t, "mask-keys", "LEVEL", "1")
	unused := generateAPIKey()
	for _, env := range [][]string{
		{"CONFMAN_KEY=", "CONFMAN_URL=" + n.url + "/#key=" + adminKey},
		{"CONFMAN_KEY=", "CONFMAN_URL=" + signInLink(n.url, adminKey, "")},
		{"CONFMAN_KEY=", "CONFMAN_KEY_FILE=key"},
		{"CONFMAN_URL=<" + n.url + "/#key=> " + unused},
		{"CONFMAN_URL=" + n.url + "," + signInLink(n.url, unused, "")},
		{"CONFMAN_URL=" + n.url + "/#key=" + unused + "," + n.url},
	} {
		s := newShell(t, adminKey, n)
		s.env = append(s.env, env...)
		s.writeText("key", adminKey+"\n")
		code, _, stderr := s.run("", "run", "-once", "-mask", "mask-keys", "--", "sh", "-c", "{ env; cat key; } >&2")
		if code != 0 || !strings.Contains(stderr, n.url) || strings.Contains(stderr, adminKey) || strings.Contains(stderr, unused) {
			t.Errorf("%q: got status %d, stderr %q; want the environment without API keys", env, code, stderr)
		}
	}
}

// TestMaskService checks that each mode masks new and former values, and names a short secret once.
func TestMaskService(t *testing.T) {
	t.Parallel()
	const loop = `trap 'kill $!; exit 7' TERM; while :; do sleep 600 & wait; done`
	const report = `report() { echo "$1" >>seen; echo log: $(cat seen) >&2; }; `
	const restarts = report + `report $PASSWORD; ` + loop
	const reloads = report + `trap 'report $(cat p)' HUP; report $(cat p); ` + loop
	for name, args := range map[string][]string{
		"restart": {"-healthy", "10s", "--", "sh", "-c", restarts},
		"rolling": {"-rolling", "-healthy", "1s", "--", "sh", "-c", restarts},
		"signal":  {"-signal", "HUP", "-healthy", "0s", "-file", "PASSWORD=p", "--", "sh", "-c", reloads},
		"sidecar": {"-file", "PASSWORD=p", "-file", "short/pin=pin", "-validate", report + `report $(cat p)`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ns := "mask-" + name
			s := newMaskShell(t, sharedNode(t), ns, map[string]string{"PASSWORD": "first-password", "short/pin": "12345"})
			svc := s.startDetached(append([]string{"-mask", ns}, args...)...)
			svc.waitForStderr("log: [secret]\n")
			s.okWithStderr("", "second-password", "set", ns, "-secret", "PASSWORD")
			svc.waitForStderr("log: [secret] [secret]\n")
			svc.checkFile("seen", "first-password\nsecond-password\n")

			if name == "sidecar" {
				svc.stop(0)
			} else {
				svc.stop(7)
			}
			if got := svc.errorOutput(); strings.Count(got, "short/pin") != 1 || strings.Contains(got, "background") {
				t.Errorf("got %q, want the short secret named once, and no other warning", got)
			}
		})
	}
}

// TestMaskFullDisk keeps a service's log file at the size limit of the process, and then truncates it.
func TestMaskFullDisk(t *testing.T) {
	t.Parallel()
	const ns = "mask-full-disk"
	s := newMaskShell(t, sharedNode(t), ns, map[string]string{"PASSWORD": "first-password"})
	// The child writes more than its pipe holds, so run has seen several writes fail before the note.
	// It ignores the signal that the limit causes, because a full disk causes none.
	const script = `trap '' XFSZ; trap 'exit 0' TERM; dd if=/dev/zero bs=100000 count=3 2>/dev/null; ` +
		`echo $PASSWORD >>notes; while :; do echo "log: $PASSWORD"; sleep 0.1; done`
	svc := s.prepareService("-mask", "-splay", "0s", ns, "--", "sh", "-c", script)
	svc.cmd.Args = append([]string{"sh", "-c", `ulimit -f 10000; exec "$0" "$@"`}, svc.cmd.Args...)
	svc.cmd.Path = "/bin/sh"
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	log, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	resize := func(size int64) {
		if err := log.Truncate(size); err != nil {
			t.Fatal(err)
		}
	}
	resize(20 << 20)
	svc.cmd.Stdout = log
	svc.start()
	svc.waitForNote("first-password")
	s.okWithStderr("", "second-password", "set", ns, "-secret", "PASSWORD")
	svc.waitForNote("second-password")

	resize(0)
	eventually(t, waitTimeout, func() error {
		if !strings.Contains(text(t, log.Name()), "log: "+maskText+"\n") {
			return errors.New("the service does not log again")
		}
		return nil
	})
	svc.stop(1)
	if got := svc.errorOutput(); strings.Count(got, "cannot write") != 1 {
		t.Errorf("got %q, want one warning", got)
	}
}

// TestMaskServiceWithoutReader checks that a service still gets SIGPIPE once its reader has exited.
func TestMaskServiceWithoutReader(t *testing.T) {
	t.Parallel()
	const ns = "mask-no-reader"
	s := newMaskShell(t, sharedNode(t), ns, map[string]string{"PASSWORD": "hunter22"})
	stdout, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	svc := s.prepareService("-mask", ns, "--", "sh", "-c", "while :; do echo output; done")
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	svc.cmd.Stdout = w
	svc.start()
	stdout.SetReadDeadline(time.Now().Add(waitTimeout))
	expectOutput(t, stdout, "output\n")
	stdout.Close()
	svc.waitForExit(128 + int(syscall.SIGPIPE))
}

// TestMaskPipes checks what a reader of the output sees, and when.
func TestMaskPipes(t *testing.T) {
	t.Parallel()
	j := newMaskedJob(t, "mask-pipes")
	// This is more than one pipe holds, but the job can exit before any of it is read.
	const size = 70_000
	fill := fmt.Sprintf(`dd if=/dev/zero bs=%d count=1 2>/dev/null; `, size)
	const forever = `while :; do echo output; done`

	t.Run("prompt", func(t *testing.T) {
		t.Parallel()
		svc, stdout := j.start(t, `printf 'Name: hunt'; until [ -e go ]; do sleep 0.1; done; printf er22`)
		expectOutput(t, stdout, "Name: ")
		time.Sleep(2 * maskPatience) // no timer may release the rest
		writeFile(t, filepath.Join(svc.cmd.Dir, "go"), "")
		expectOutput(t, stdout, maskText)
		expectEOF(t, stdout)
		svc.waitForExit(0)
	})
	t.Run("head", func(t *testing.T) {
		t.Parallel()
		svc, stdout := j.start(t, forever)
		expectOutput(t, stdout, "output\n")
		stdout.Close()
		svc.waitForExit(128 + int(syscall.SIGPIPE))
		svc.checkSilent()
	})
	for name, script := range map[string]string{"unwritable": "echo output", "unwritable forever": forever} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			readOnly, err := os.Open(os.DevNull)
			if err != nil {
				t.Fatal(err)
			}
			defer readOnly.Close()
			svc := j.prepare(t, script)
			svc.cmd.Stdout = readOnly
			svc.start()
			svc.waitForExit(1)
			svc.waitForStderr("cannot write")
		})
	}
	t.Run("unwritable standard error", func(t *testing.T) {
		t.Parallel()
		readOnly, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		defer readOnly.Close()
		cmd := j.command("run", "-once", "-mask", j.ns, "--", "sh", "-c", "echo output; echo error >&2")
		cmd.Stderr = readOnly
		out, err := cmd.Output()
		if cmd.ProcessState.ExitCode() != 1 || string(out) != "output\n" {
			t.Errorf("got %q (%v), want the output and status 1", out, err)
		}
	})
	t.Run("nonblocking", func(t *testing.T) {
		t.Parallel()
		var ends [2]int
		syscall.ForkLock.RLock()
		err := syscall.Pipe(ends[:])
		syscall.CloseOnExec(ends[0])
		syscall.CloseOnExec(ends[1])
		syscall.ForkLock.RUnlock()
		if err != nil {
			t.Fatal(err)
		}
		r, w := os.NewFile(uintptr(ends[0]), "r"), os.NewFile(uintptr(ends[1]), "w")
		defer r.Close()
		syscall.SetNonblock(ends[1], true) // after NewFile, which would wait in the poller
		want := strings.Repeat("x", 10*size)
		written := make(chan error, 1)
		go func() {
			written <- writeBlocking(w, []byte(want))
			w.Close()
		}()
		expectOutput(t, iotest.HalfReader(r), want)
		if err := <-written; err != nil {
			t.Error(err)
		}
	})
	t.Run("slow reader", func(t *testing.T) {
		t.Parallel()
		svc, stdout := j.start(t, fill+`sleep 0.2; echo end; echo $$ >notes`, "-kill", "1ms")
		waitForDeath(t, svc.notedPID())
		time.Sleep(3 * maskPatience)
		expectOutput(t, stdout, strings.Repeat("\x00", size)+"end\n")
		expectEOF(t, stdout)
		svc.waitForExit(0)
		svc.checkSilent()
	})
	t.Run("slow reader of a background process", func(t *testing.T) {
		t.Parallel()
		svc, stdout := j.start(t, fill+`sleep 0.2; echo end; (`+forever+`) & echo $$ >notes`)
		waitForDeath(t, svc.notedPID())
		time.Sleep(2 * maskPatience)
		expectOutput(t, stdout, strings.Repeat("\x00", size)+"end\n")
		for err := error(nil); err != io.EOF; time.Sleep(10 * time.Millisecond) {
			if _, err = stdout.Read(make([]byte, 4096)); os.IsTimeout(err) {
				t.Fatal(err)
			}
		}
		svc.waitForExit(0)
		svc.waitForStderr("background process")
	})
	t.Run("slow reader of a filter", func(t *testing.T) {
		t.Parallel()
		svc, stdout := j.start(t, `mkfifo f; cat f & exec >f; `+fill+fill+`echo end; echo $$ >notes`)
		waitForDeath(t, svc.notedPID())
		time.Sleep(2 * maskPatience)
		expectOutput(t, stdout, strings.Repeat("\x00", 2*size)+"end\n")
		svc.waitForExit(0)
		svc.checkSilent()
	})
	for name, redirect := range map[string]string{"background process": "", "redirected background process": ">/dev/null 2>&1"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			background := `sh -c 'echo $$ >notes; exec sleep 600' ` + redirect + ` & `
			svc, stdout := j.start(t, background+`until [ -s notes ]; do sleep 0.1; done; printf hunt`)
			pid := svc.notedPID()
			defer syscall.Kill(pid, syscall.SIGKILL)
			expectOutput(t, stdout, "hunt")
			expectEOF(t, stdout)
			svc.waitForExit(0)
			hasWarned := strings.Contains(svc.errorOutput(), "background process")
			if hasWarned != (redirect == "") || !isProcessAlive(pid) {
				t.Errorf("got stderr %q, alive %t", svc.errorOutput(), isProcessAlive(pid))
			}
		})
	}

	// In these, nothing reads the output.
	t.Run("signal during a write", func(t *testing.T) {
		t.Parallel()
		svc, _ := j.start(t, fill+`echo $$ >notes; `+forever, "-kill", "1h")
		svc.notedPID()
		svc.stop(-1)
	})
	t.Run("handled signal", func(t *testing.T) {
		t.Parallel()
		svc, _ := j.start(t, `trap 'exit 0' TERM; `+fill+`echo $$ >notes; while :; do sleep 0.1; done`, "-kill", "1s")
		svc.notedPID()
		svc.stop(1)
	})
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		t.Run(sig.String()+" after the exit", func(t *testing.T) {
			t.Parallel()
			svc, _ := j.start(t, fill+`echo $$ >notes`, "-kill", "1h")
			waitForDeath(t, svc.notedPID())
			var signaller sync.WaitGroup
			signaller.Go(func() { // run forwards the signal until it has noticed the exit
				for svc.cmd.Process.Signal(sig) == nil {
					time.Sleep(100 * time.Millisecond)
				}
			})
			svc.waitForExit(-1)
			signaller.Wait()
		})
	}
}

// TestMaskSignals checks that a job without a terminal gets the signals that it would get without a
// supervisor.
func TestMaskSignals(t *testing.T) {
	t.Parallel()
	j := newMaskedJob(t, "mask-signals")

	t.Run("group of run", func(t *testing.T) {
		t.Parallel()
		svc, stdout := j.start(t, `trap 'exit 5' TERM; sh -c 'echo $$ >notes; exec sleep 600'; echo next`)
		svc.notedPID()
		syscall.Kill(-svc.cmd.Process.Pid, syscall.SIGTERM)
		expectEOF(t, stdout)
		svc.waitForExit(5)
	})
	t.Run("group of a script", func(t *testing.T) {
		t.Parallel()
		svc := j.prepare(t, `trap 'echo TERM >>notes' TERM; trap 'exit 5' USR1; echo $PPID >notes; while :; do sleep 0.1; done`)
		svc.cmd.Path = "/bin/sh"
		svc.cmd.Args = append([]string{"sh", "-c", `trap : TERM; "$@"; exit $?`, "sh"}, svc.cmd.Args...)
		svc.start()
		supervisor := svc.notedPID()
		defer syscall.Kill(-svc.cmd.Process.Pid, syscall.SIGKILL)
		eventually(t, waitTimeout, func() error {
			if group, err := syscall.Getpgid(supervisor); group != supervisor {
				return fmt.Errorf("run is in group %d (%v), so it would repeat the signal", group, err)
			}
			return nil
		})
		want := []string{strconv.Itoa(supervisor)}
		for _, target := range []int{-svc.cmd.Process.Pid, supervisor, supervisor} {
			syscall.Kill(target, syscall.SIGTERM)
			want = append(want, "TERM")
			svc.checkNotes(want...)
		}
		syscall.Kill(supervisor, syscall.SIGUSR1)
		svc.waitForExit(5)
		svc.checkNotes(want...)
	})
}

// TestMaskOnTerminal checks that the output is a pipe, and that what follows Ctrl-C still appears.
func TestMaskOnTerminal(t *testing.T) {
	t.Parallel()
	j := newMaskedJob(t, "mask-terminal")
	const script = `trap 'echo bye $PASSWORD; exit 4' INT; [ -t 0 ] && [ ! -t 1 ] && [ ! -t 2 ] && printf 'Continue? '; while :; do sleep 0.1; done`
	code, out := j.runInTerminal(replyTo("Continue? ", "\x03"), "run", "-once", "-mask", j.ns, "--", "sh", "-c", script)
	if code != 4 || !strings.HasSuffix(out, "bye [secret]\r\n") {
		t.Errorf("got status %d, output %q", code, out)
	}
}
