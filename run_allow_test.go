// Tests of -allow that need a running service. The others are in testdata/script/allow.txtar.

package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestAllowFlag(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"", "texts", "texts=", "=A", "texts=A,", "texts=A B", "texts=*A*", "a=A,b=B", "a,b=A", "texts@3=A"} {
		if err := new(layerLimits).add(text); err == nil {
			t.Errorf("-allow %q is accepted", text)
		}
	}
	for _, c := range []struct{ list, allowed, denied string }{
		{"HOURS,TEXT_*", "HOURS TEXT_ TEXT_A", "hours HOURS_ TEXT text_a"},
		{"db/host,http_proxy,*.title", "DB_HOST http_proxy HTTP_PROXY A_TITLE", "db_host TITLE"},
		{"*,path,node.options", "A a path", "PATH HOME NODE_OPTIONS BASH_ENV LD_PRELOAD"},
		{"PATH,NODE_*", "PATH NODE_ENV", "NODE_OPTIONS"},
	} {
		list := allowlist(strings.Split(c.list, ","))
		got := slices.DeleteFunc(strings.Fields(c.allowed+" "+c.denied), func(name string) bool { return !list.allows(name) })
		if strings.Join(got, " ") != c.allowed {
			t.Errorf("%s: allows %q, want %s", c.list, got, c.allowed)
		}
	}
}

// FuzzAllow checks that an accepted flag always limits its layer.
func FuzzAllow(f *testing.F) {
	for _, text := range []string{"a=*", "a=bash.env", "a=*env,B*", "a=", "a=1*/"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var limits layerLimits
		if limits.add(text) != nil || strings.Contains(text, "BASH_ENV") {
			return
		}
		ns, _, _ := strings.Cut(text, "=")
		if limits[ns].allows("BASH_ENV") {
			t.Errorf("-allow %q allows BASH_ENV", text)
		}
	})
}

// TestAllowInCache checks that a limit applies to both kinds of cache file, whatever the limit of
// the process that wrote them.
func TestAllowInCache(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	refs, values := references{{ns: "texts"}}, map[string]string{"HOURS": "9-5", "BASH_ENV": "/x"}
	limited := &apiClient{limits: layerLimits{"texts": {"HOURS"}}}
	for _, service := range [][]string{nil, {"./server"}} {
		if err := new(apiClient).writeCache(refs, layers{{Values: values}}, service...); err != nil {
			t.Fatal(err)
		}
		ls, err := limited.readCache(refs, service...)
		if err != nil || !maps.Equal(ls.env(), map[string]string{"HOURS": "9-5"}) {
			t.Fatalf("with a limit: got %v, %v; want only HOURS", ls.env(), err)
		}
		if err := limited.writeCache(refs, ls, service...); err != nil {
			t.Fatal(err)
		}
		if ls, err = new(apiClient).readCache(refs, service...); err != nil || !maps.Equal(ls.env(), values) {
			t.Errorf("without a limit: got %v, %v; want %v", ls.env(), err, values)
		}
	}
}

// TestRunAllow checks that a limit applies to later changes, and that a failure is explained only
// to the layer that caused it.
func TestRunAllow(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n, shop, texts := c.nodes[0], "allow-shop", "allow-texts"
	s := newShell(t, adminKey, c.nodes...)
	n.put(t, shop, "LEVEL", "1")
	n.put(t, texts, "HOURS", "9")
	script := strings.Replace(noteScript, `echo "$LEVEL"`, `echo "$LEVEL-$HOURS"`, 1)
	svc := s.startService("-allow", texts+"=HOURS", shop+","+texts, "--", "sh", "-c", script)
	svc.waitForNote("1-9")
	n.patch(t, texts, `{"level":"2","HOURS":"10"}`)
	svc.waitForStderr("does not list: LEVEL")
	svc.waitForNote("1-10")

	waitForReason := func(ns, want string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			resp := n.request(t, "GET", "/api/v1/namespaces/"+ns+"/programs", "")
			if got := string(resp.body); !strings.Contains(got, `"state":"failed"`) || !strings.Contains(got, `"reason":"`+want) {
				return fmt.Errorf("%s: got %s, want a failure with the reason %s", ns, got, want)
			}
			return nil
		})
	}
	n.put(t, shop, "LEVEL", "bad")
	waitForReason(shop, "exit status 3")
	waitForReason(texts, `"`)
	svc.stop(7)
}

// TestFailureReasons checks that a reason never names a setting of another layer.
func TestFailureReasons(t *testing.T) {
	t.Parallel()
	shop, texts := layer{Values: map[string]string{"A": "1"}}, layer{Values: map[string]string{"HOURS": "9"}}
	s := settingsState{current: layers{shop, texts}, latest: layers{{Values: map[string]string{"INTERNAL": "\x00"}}, texts}}
	if s.fail(s.latest.invalidReason); !strings.HasPrefix(s.failures[0], "INTERNAL contains") || s.failures[1] != "" {
		t.Errorf("one layer changed: got %q", s.failures)
	}
	s.latest[1] = layer{Values: map[string]string{"HOURS": "10"}}
	if s.fail(s.latest.invalidReason); !strings.HasPrefix(s.failures[0], "INTERNAL contains") || !strings.HasSuffix(s.failures[1], "another layer") {
		t.Errorf("both layers changed: got %q", s.failures)
	}
}
