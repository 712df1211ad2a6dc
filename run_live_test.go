// Tests of which changes "confman run -signal" signals, and for which it restarts.

package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// liveLayers parses layers as TestMergeLayers does. The types "secret" and "secret-json" are encrypted, and
// a comment after # changes only the ciphertext.
func liveLayers(c *apiClient, text string) (ls layers) {
	for i, part := range strings.Split(text, " | ") {
		entries, plaintexts := typedValues(strings.Split(part, "; ")...), map[string]typedValue{}
		for key, v := range entries {
			if typ, isSecret := map[string]string{"secret": "string", "secret-json": "json"}[v.Type]; isSecret {
				entries[key] = typedValue{secretHeader + v.Value, "string"}
				plaintext, _, _ := strings.Cut(v.Value, "#")
				plaintexts[entries[key].Value] = typedValue{plaintext, typ}
			}
		}
		l := c.prepareLayer(reference{ns: fmt.Sprint("l", i)}, layer{Entries: entries, ETag: `"1"`})
		ls = append(ls, l.decryptWith(func(v typedValue) typedValue { return cmp.Or(plaintexts[v.Value], v) }))
	}
	return ls
}

func TestLiveSettings(t *testing.T) {
	t.Parallel()
	const signal, restart = false, true
	for _, tc := range []struct {
		flags  string // files, dotnet or expand
		live   string
		layers string // each N changes from 1 to 2
		want   bool
	}{
		// Without -live.
		{"", "", "A = N", restart},
		{"a.json", "", "A = N; P secret x", signal},
		{"a.json", "", "A = N; P secret N", restart},
		{"a.env", "", "db/password secret N", restart},
		{"a.env", "", "db/host = N; db/password secret x", signal},
		{"a.json", "", "db.password = x | db/password secret N", restart},
		{"k=key", "", "k secret N; LOG_LEVEL = N", signal},
		{"k=key", "", "k secret x; P secret N", restart},
		{"a.json k=key", "", "k secret N", signal},
		{"k=key dotnet", "", `k = x; Db secret-json {"p":N}`, restart},
		{"a.json", "", `Db secret-json {"p":N,"t":0} | Db/t = 5`, restart},
		{"a.json", "", `Db secret-json {"p":0,"t":0} | Db/t = N`, signal},
		{"a.json", "", `Db/p = x | Db secret-json {"p":N}`, restart},
		{"appsettings.json", "", `Conns json [{"p":"x"}] | Conns:0:p secret N`, restart},
		{"appsettings.json", "", `Conns json [{"p":"x","t":N}] | Conns:0:p secret x`, signal},
		{"a.json k=key", "", "k secret x; k.password secret N", restart},
		{"k=key dotnet", "", "k secret x; k:password secret N", restart},

		// What counts is the output.
		{"a.json", "", "P secret x | P = N", signal},
		{"a.json", "", "db/p secret N | DB_P = x", restart},
		{"P=p dotnet", "", "P secret N; Db/Url = x:${P}", restart},
		{"a.json", "", "P secret x#N", signal},
		{"a.json", "", "P secret N | P secret x", signal},
		{"a.json expand", "", "HOST = N; URL secret ${HOST}", restart},
		{"a.json expand", "", "HOST = N; URL = ${HOST}", signal},
		{"a.json P=p expand", "", "P secret N; URL = x:${P}", restart},
		{"P=p", "", "P secret N; URL = x:${P}; OTHER = ${URL}", restart},
		{"a.json expand", "HOST", "HOST = N; URL = ${HOST}", restart},
		{"a.json expand", "URL", "HOST = N; URL = ${HOST}", restart},
		{"a.json expand", "HOST,URL", "HOST = N; URL = ${HOST}", signal},

		// With -live.
		{"", "*", "A = N; P secret N", signal},
		{"a.json", "A", "A = N; B = N", restart},
		{"a.json", "A", "A = N; B = x", signal},
		{"a.json", "P", "P secret N", signal},
		{"k=key", "A", "k = N", restart},
		{"a.json", "A", "A = x; KN = x", restart},
		{"a.json", "K*", "A = x; KN = x", signal},
		{"a.json", "LOG", "LOG_LEVEL = N", restart},
		{"a.json", "db", "db/host = N", restart},
		{"a.json", "FLAG_*", "FLAGS = N", restart},
		{"a.json", "Logging", `Logging json {"a":N,"b":0} | Logging/b = 1`, signal},
		{"a.json", "Logging/a", `Logging json {"a":N,"b":0}`, signal},
		{"a.json", "Logging/a", `Logging json {"a":N,"b":N}`, restart},
		{"a.json", "Logging/a", `Logging json {"a":N,"b":{"N":{}}}`, restart},
		{"a.json", "Db/p1", `Db json {"h":0,"p1":0,"p2":0} | Db/pN = 0`, signal},
		{"a.json k=key", "k", "k secret x; k.password secret N", restart},
		{"dotnet", "Logging", `Logging json {"a":N}`, signal},
		{"dotnet", "Logging/a", `Logging json {"a":N,"b":0}`, signal},
		{"dotnet", "Logging/b", `Logging json {"a":N,"b":0}`, restart},
		{"a.json", "größe,север_*", "GRÖßE = N; Север/a = N", signal},
		{"a.json", "север_*", "запад/a = N", restart},
		{"a.env", "2fa*,*-2", "2fa/code = N; code/2 = N", signal},
	} {
		if got := needsRestartFor(t, tc.flags, tc.live, tc.layers); got != tc.want {
			t.Errorf("%q with %q and -live %q: got the restart %t, want %t", tc.layers, tc.flags, tc.live, got, tc.want)
		}
	}
}

func needsRestartFor(t *testing.T, flags, live, template string) bool {
	t.Helper()
	c, r := new(apiClient), new(reloader)
	for flag := range strings.FieldsSeq(flags) {
		switch flag {
		case "dotnet":
			c.delivery.dotnet = true
		case "expand":
			c.delivery.expand = true
		default:
			c.delivery.addFile(flag)
		}
	}
	if live != "" {
		if err := r.live.add(live); err != nil {
			t.Fatal(err)
		}
	}
	r.noteStart(liveLayers(c, strings.ReplaceAll(template, "N", "1")), 0)
	next := liveLayers(c, strings.ReplaceAll(template, "N", "2"))
	if err := cmp.Or(r.started.validate(), next.validate()); err != nil {
		t.Fatalf("%q with %q: %v", template, flags, err)
	}
	return r.needsRestart(next)
}

// TestLiveSpellings checks every spelling of -live against every spelling of a key, in each output.
func TestLiveSpellings(t *testing.T) {
	t.Parallel()
	spellings := []string{"LOG_LEVEL", "log_level", "log/level", "log.level", "log-level", "Log__Level", "Log:Level"}
	for _, flags := range []string{"", "dotnet", "a.json", "a.env", "appsettings.json"} {
		for _, key := range spellings {
			for _, live := range append(spellings, "LOG_*", "log/*", "Log__*", "*.level", "*__Level", "lo*el") {
				if needsRestartFor(t, flags, live, key+" = N; other = x") || !needsRestartFor(t, flags, live, key+" = x; other = N") {
					t.Errorf("with %q, -live %s does not match exactly %s", flags, live, key)
				}
			}
		}
	}
}

// liveScript notes its start and each SIGUSR1, with the values in its file. It cannot start with a value
// "bad", but survives a reload of one.
const liveScript = `look() { . ./app.env; echo "$1:$LEVEL:$PASSWORD" >>notes; }; trap 'look reload' USR1; ` +
	`trap 'rm -f up; kill $!; exit 7' TERM; look start; grep -q bad app.env && eval "$ON_BAD" || : >up; while :; do sleep 600 & wait; done`

// newLiveShell stores a PASSWORD in ns, and a LEVEL in the layer NS-flags.
func newLiveShell(t *testing.T, n *node, ns, onBad string) *shell {
	s := newMaskShell(t, n, ns, map[string]string{"PASSWORD": "a"})
	s.env = append(s.env, "ON_BAD="+onBad)
	n.put(t, ns+"-flags", "LEVEL", "1")
	return s
}

func (s *shell) startLive(ns string, flags ...string) *service {
	return s.startService(slices.Concat(flags, []string{"-file", "app.env", "-signal", "USR1", ns + "," + ns + "-flags", "--", "sh", "-c", liveScript})...)
}

// TestLiveChanges gives a service both kinds of change, and rolls each back.
func TestLiveChanges(t *testing.T) {
	t.Parallel()
	for _, pacing := range []string{"-rolling", "-splay=1ms"} {
		t.Run(pacing, func(t *testing.T) {
			t.Parallel()
			n, ns := sharedNode(t), "live"+strings.TrimSuffix(pacing, "=1ms")
			s := newLiveShell(t, n, ns, ":")
			svc := s.startLive(ns, pacing, "-healthy", "0s", "-probe", "! grep -q sick app.env", "-validate", "! grep -q invalid app.env")
			n.waitForState(t, ns, stateRunning)
			if _, out := s.runInTerminal(nil, "set", ns+"-flags", "LEVEL=2", "-wait", "3m"); strings.Contains(out, "restarts") || !strings.Contains(out, "sh@") {
				t.Errorf("got the preview %q, want the instance but no restart", out)
			}
			s.wantExit(0, "b", "set "+ns+" -secret PASSWORD -wait 3m")
			s.wantExit(0, "b", "set "+ns+" -secret PASSWORD -expires 90d -wait 3m", "1 changed")
			want := []string{"start:1:a", "reload:2:a", "start:2:b"}
			svc.checkNotes(want...)

			s.wantExit(1, "invalid", "set "+ns+" -secret PASSWORD -wait 3m", "-validate")
			s.wantExit(1, "sick", "set "+ns+" -secret PASSWORD -wait 3m", "-probe")
			svc.checkNotes(append(want, "start:2:sick", "start:2:b")...)
		})
	}
}

// TestLiveNow checks that -now restarts only for a setting that is not live.
func TestLiveNow(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "live-now"
	s := newLiveShell(t, n, ns, "exit 3")
	svc := s.startLive(ns, "-rolling", "-healthy", "1s", "-live", "level")
	n.waitForRollout(t, ns, rolloutComplete, 1)
	s.wantExit(0, "", "set "+ns+"-flags LEVEL=2 -now -wait 3m")
	s.wantExit(0, "", "set "+ns+"-flags LEVEL=3 POOL=5 -now -wait 3m")
	svc.checkNotes("start:1:a", "reload:2:a", "start:3:a")
}

// TestLiveSuspects lets a value that the application has ignored break its next start. Each layer's report
// names only that layer's settings.
func TestLiveSuspects(t *testing.T) {
	t.Parallel()
	for name, onBad := range map[string]string{"crash": "exit 3", "probe": ":"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, ns := sharedNode(t), "suspects-"+name
			s := newLiveShell(t, n, ns, onBad)
			svc := s.startLive(ns, "-rolling", "-healthy", "0s", "-probe", "test -e up")
			n.waitForRollout(t, ns, rolloutComplete, 1)
			s.wantExit(0, "", "set "+ns+"-flags LEVEL=bad -wait 3m")
			s.wantExit(0, "b", "set "+ns+" -secret PASSWORD")
			svc.checkNotes("start:1:a", "reload:bad:a", "start:bad:b", "start:bad:a")
			svc.waitForStderr(suspectsReason + "LEVEL\n")
			s.waitForPrograms(ns+"-flags", "failed.*LEVEL")
			s.waitForPrograms(ns, "failed.*"+ns+"-flags")
			eventually(t, waitTimeout, func() error {
				if v := n.rollouts(t, adminKey, "namespace="+ns).Items; len(v) != 1 || !strings.Contains(v[0].Reason, ns+"-flags") {
					return fmt.Errorf("got %+v, want a reason that leads to the other layer", v)
				}
				return nil
			})
			if told := fmt.Sprint(n.listPrograms(t, ns), n.rollouts(t, adminKey, "namespace="+ns)); strings.Contains(told, "LEVEL") {
				t.Errorf("the readers of %s get a name from another layer: %s", ns, told)
			}
		})
	}
}

// TestSuspectsEndWithGoodStart checks that a signaled setting is suspect only until a start passes.
func TestSuspectsEndWithGoodStart(t *testing.T) {
	t.Parallel()
	c, r := clientWithFiles("a.json"), new(reloader)
	first, signaled, next := liveLayers(c, "A = 1; P secret 1"), liveLayers(c, "A = 2; P secret 1"), liveLayers(c, "A = 3; P secret 2")
	r.noteStart(first, 0)
	r.noteReload(signaled, new(noticeQueue))
	r.notePass(signaled)
	r.noteStart(next, 0)
	r.noteStart(signaled, 0)
	if got := r.findSuspects(signaled); !slices.Equal(got, []string{"A"}) || !strings.HasSuffix(r.withSuspects("failed", -1), " A") {
		t.Errorf("got %q and %q, want A", got, r.withSuspects("failed", -1))
	}
	if fixed := liveLayers(c, "A = 4; P secret 1"); !r.needsRestart(fixed) {
		t.Error("the fix is only signaled to a process that has failed to start")
	}
	r.notePass(signaled)
	if r.needsRestart(first) {
		t.Error("a live setting restarts the process after it has recovered")
	}
	if reason, got := r.withSuspects("failed", 0), r.findSuspects(signaled); got != nil || reason != "failed" {
		t.Errorf("after a good start: got %q and %q, want none", got, reason)
	}
}

func TestLiveFlag(t *testing.T) {
	t.Parallel()
	s := newHomeShell(t)
	for _, line := range []string{
		"A web -- true", "A -file a.env web", "A -file a.env -signal none web", "A -once web -- true",
		"A,,B -signal HUP web -- true", "*A* -signal HUP web -- true", "web=A -signal HUP web -- true",
	} {
		s.mustFail(2, "-live", strings.Fields("run -live "+line)...)
	}
	var live liveNames
	if err := cmp.Or(live.add("A"), live.add("B, C_*")); err != nil || !live.match("a") || !live.match("c/d") {
		t.Errorf("got %q, %v; want both uses of the flag", live, err)
	}
}
