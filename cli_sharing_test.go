package main

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-json-experiment/json"
)

// wantExit runs a command, and checks its exit code and phrases in its output.
func (s *shell) wantExit(code int, stdin, line string, phrases ...string) (stdout string) {
	s.tb.Helper()
	got, stdout, stderr := s.run(stdin, strings.Fields(line)...)
	if got != code {
		s.tb.Fatalf("confman %s: got exit code %d, want %d\n%s%s", line, got, code, stdout, stderr)
	}
	for _, phrase := range phrases {
		if !strings.Contains(stdout+stderr, phrase) {
			s.tb.Errorf("confman %s: want %q in\n%s%s", line, phrase, stdout, stderr)
		}
	}
	return stdout
}

// TestTeam plays a team whose admin holds no private key, from the first rule to a restore.
func TestTeam(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).leader()
	user := func(apiKey string) *shell {
		s := newShell(t, apiKey, n)
		s.resetHome()
		return s
	}
	root, spare, host := user(adminKey), user(readerKey), user(readerKey)
	newKey := func(flags string) string {
		return strings.Fields(root.wantExit(0, "", "key add -role admin "+flags))[0]
	}
	anaKey := newKey("ana -namespaces *-staging,*-production,confman.names")
	ana, bo, ci := user(anaKey), user(newKey("bo -namespaces *-staging")), user(newKey("ci -namespaces *-production"))
	anaPublic, hostPublic, sparePublic := ana.newAgeKey("key"), host.newAgeKey("key"), spare.newAgeKey("key")

	root.wantExit(0, "", "share -always -y * spare "+sparePublic)
	root.wantExit(0, "", "share -always -y *-production prod-hosts "+hostPublic)
	root.wantExit(0, "", "share -always -y *-dev,*-staging ana "+anaPublic)
	root.wantExit(0, "", "share -always -y *-dev,*-staging bo "+bo.newAgeKey("key"))
	root.wantExit(0, "", "share", "*-production  prod-hosts", "*-staging     ana, bo", "*             spare")

	// A new service needs no sharing.
	ana.wantExit(0, "staging-1", "set cart-staging -secret DB_PASSWORD", "3 recipients")
	ana.wantExit(0, "token-1", "set cart-staging -secret TOKEN")
	ci.wantExit(0, "production-1", "set cart-production -secret DB_PASSWORD", "2 recipients", "you cannot decrypt")
	bo.wantExit(0, "", "get cart-staging DB_PASSWORD", "staging-1")
	host.wantExit(0, "", "run cart-production -- printenv DB_PASSWORD", "production-1")
	host.wantExit(1, "", "get cart-staging DB_PASSWORD")
	root.wantExit(0, "", "secrets", "cart-production  DB_PASSWORD  20")
	bo.wantExit(0, "", "secrets", "could not check the namespaces")
	bo.wantExit(0, "", "share", "ana, you, spare", "*-staging  ana, bo")

	// Ana can write production and confman.names, and tries each way to add her public key.
	ana.wantExit(1, "", "share -y cart-production ana "+anaPublic, "share -always '*-production' ana")
	ana.wantExit(1, "", "share -always -y cart-production ana "+anaPublic, "admin of all namespaces")
	ana.wantExit(1, "", "unshare -y cart-production prod-hosts", "unshare -always '*-production' prod-hosts")
	ana.wantExit(1, "", "unshare -always -y *-production prod-hosts", "admin of all namespaces")
	ana.wantExit(1, `{"...rule/cart-production/ana":"`+anaPublic+`"}`, "set confman.names", "admin of all namespaces")
	ana.wantExit(1, "", "set confman.names always="+anaPublic, "admin of all namespaces")
	ana.wantExit(1, "", "rm -y confman.names", "admin of all namespaces")
	ana.wantExit(1, "", "copy -y cart-production cart-staging", "cannot re-encrypt DB_PASSWORD")
	ana.wantExit(1, n.get(t, "cart-staging", "TOKEN").Value, "set cart-production -secret TOKEN", "sharing rules")
	for _, attempt := range []string{
		"set cart-production AGE_RECIPIENTS=" + anaPublic,
		"rm cart-production AGE_RECIPIENTS",
		"copy -y cart-staging cart-production AGE_RECIPIENTS",
		"set confman.names prod-hosts=" + anaPublic,
	} {
		ana.wantExit(0, "", attempt)
		ci.wantExit(0, "production-2", "set cart-production -secret DB_PASSWORD")
		host.env = append(host.env, "CONFMAN_KEY="+adminKey)
		host.wantExit(0, "", "reseal cart-production")
		ana.wantExit(1, "", "get cart-production DB_PASSWORD", "other recipients")
	}
	root.wantExit(0, "", "set confman.names prod-hosts="+hostPublic)

	// Ana leaves. The admin cannot re-encrypt, so Bo finishes, and rotates what is listed.
	report := func(code int) (lines []string, setAt string) {
		t.Helper()
		for line := range strings.Lines(root.wantExit(code, "", "secrets -json")) {
			var s secretStatus
			if err := json.Unmarshal([]byte(line), &s); err != nil || s.Findings == nil {
				t.Fatalf("got %s, %v", line, err)
			}
			for _, f := range s.Findings {
				lines = append(lines, fmt.Sprint(s.Namespace, " ", s.Key, " ", f.Code))
			}
			setAt += *cmp.Or(s.SetAt, new("unknown"))
		}
		return lines, setAt
	}
	wantRotate := func(keys ...string) (setAt string) {
		t.Helper()
		var want []string
		for _, key := range keys {
			want = append(want, "cart-staging "+key+" rotate")
		}
		got, setAt := report(min(len(keys), 1))
		if !slices.Equal(got, want) {
			t.Errorf("confman secrets: got %q, want %q", got, want)
		}
		return setAt
	}
	before := wantRotate()
	root.wantExit(0, "", "key rm ana")
	root.wantExit(1, "", "unshare -y * ana", "ana may still decrypt DB_PASSWORD, TOKEN", "confman reseal cart-staging")
	ana.env = append(ana.env, "CONFMAN_KEY="+readerKey) // as if she had kept the ciphertexts
	bo.wantExit(0, "new", "set cart-staging -secret NEW")
	ana.wantExit(1, "", "get cart-staging NEW")
	bo.wantExit(0, "", "rm cart-staging NEW")
	wantRotate("DB_PASSWORD", "TOKEN")

	bo.wantExit(0, "", "reseal *", "2 changed")
	ana.wantExit(1, "", "get cart-staging TOKEN")
	root.wantExit(0, "", "log cart-staging TOKEN", "re-encrypted (unverified)")
	bo.wantExit(0, "", "reseal cart-staging")
	bo.wantExit(0, "token-1", "set cart-staging -secret TOKEN", "nothing to change")
	if after := wantRotate("DB_PASSWORD", "TOKEN"); after != before || strings.Contains(after, "unknown") {
		t.Errorf("re-encryption changed the times from %s to %s", before, after)
	}
	bo.wantExit(0, "staging-2", "set cart-staging -secret DB_PASSWORD")
	wantRotate("TOKEN")
	bo.wantExit(0, "token-2", "set cart-staging -secret TOKEN")
	wantRotate()

	// After a restore, the spare key decrypts everything, and the rules still hold.
	restored := newCluster(t, 1)
	first := restored.nodes[0]
	if code, _, stderr := runNode(t, t.TempDir(), append(slices.Clone(first.args), "-restore", n.backup(t, "").file)...); code != 0 {
		t.Fatalf("-restore: %s", stderr)
	}
	restored.start()
	spare.env = append(spare.env, "CONFMAN_URL="+first.url, "CONFMAN_KEY="+adminKey)
	spare.wantExit(0, "", "get cart-staging -show", "DB_PASSWORD=staging-2", "TOKEN=token-2")
	spare.wantExit(0, "", "get cart-production -show", "DB_PASSWORD=production-2")
	spare.wantExit(1, first.get(t, "cart-staging", "TOKEN").Value, "set cart-production -secret TOKEN", "sharing rules")
}

// TestFirstRuleAsks checks the prompt about the recipients that a namespace had before its first rule.
func TestFirstRuleAsks(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).leader()
	s := newShell(t, adminKey, n)
	own, host, unnamed := s.newAgeKey("key"), newIdentity(t).Recipient().String(), newIdentity(t).Recipient().String()
	n.put(t, "shop", recipientsKey, own+" "+unnamed)
	s.wantExit(0, "hunter2", "set shop -secret K")
	s.wantExit(1, "", "share -always -y shop hosts "+host, "shop: you, added to shop by ops@test", abbreviateKey(unnamed))

	prompts, replies := []string{"shop: you,", "shop: " + abbreviateKey(unnamed) + ",", "now and in future?"}, []string{"y\n", "n\n", "y\n"}
	code, out := s.runInTerminal(func(printed string) string {
		if len(prompts) > 0 && strings.Contains(printed, prompts[0]) {
			s.ptmx.WriteString(replies[0])
			prompts, replies = prompts[1:], replies[1:]
		}
		return ""
	}, "share", "-always", "shop", "hosts", host)
	if l := readLabel(n.get(t, "shop", "K").Value); code != 0 || !l.isExactly("shop", []string{own, host}) || !l.mustRotate {
		t.Errorf("got exit code %d, label %+v and\n%s", code, l, out)
	}
	s.wantExit(1, "", "secrets shop", "no name for "+abbreviateKey(own))
	s.wantExit(0, "", "unshare -always -y shop "+abbreviateKey(own))
	s.wantExit(1, "", "get shop K", "other recipients")
}

// TestLastRuleResetsListAfterConflict edits the list between the removal of a namespace's last rule
// and the re-encryption. That fails, but the edited list must not take effect.
func TestLastRuleResetsListAfterConflict(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).leader()
	s := newShell(t, adminKey, n)
	spare, writer := newIdentity(t).Recipient().String(), newIdentity(t).Recipient().String()
	s.wantExit(0, "", "share -always -y * spare "+spare)
	s.wantExit(0, "", "share -always -y shop ana "+s.newAgeKey("key"))
	s.wantExit(0, "hunter2", "set shop -secret K")

	var writes atomic.Int32
	proxy := newWriteProxy(t, n, false, func() {
		if writes.Add(1) == 2 {
			n.put(t, "shop", recipientsKey, writer)
		}
	})
	s.env = append(s.env, "CONFMAN_URL="+proxy.url)
	s.wantExit(1, "", "unshare -always -y shop ana", "shop changed before")
	if got := n.get(t, "shop", recipientsKey).Value; got != spare {
		t.Errorf("got the list %s, want %s", got, spare)
	}
}

// TestAlwaysUnchecked checks the warning for a user who cannot read confman.names on a server of the
// previous release, which has no route for recipients.
func TestAlwaysUnchecked(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1, withAPIKey(sharingWriterKey, "writer", "admin", "Namespaces", []string{"shop"})).leader()
	proxy, _ := newLoggingProxy(t, n, func(r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/recipients") {
			r.URL.Path = "/api/v1/unknown"
		}
	})
	s := newShell(t, sharingWriterKey, proxy)
	s.newAgeKey("key")
	s.wantExit(0, "hunter2", "set shop -secret K", "could not check that the recipients of shop")
}
