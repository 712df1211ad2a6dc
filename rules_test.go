package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

// TestParseRule: which values a rule takes, and what is no rule.
func TestParseRule(t *testing.T) {
	t.Parallel()
	for _, r := range []struct{ text, fits, others string }{ // values with blanks between them
		{"1..100", "1 20 100 2.5 007", "0 101 -1 zwanzig 1e1 +5 0x10 1..100 100.01 99999999999999999999"},
		{"-1.5..0", "-1.5 -1 0 -0", "-1.51 0.01 -"},
		{"5..5", "5 5.0", "4 6"},
		{" 1 .. 9 ", "1 9", "0 10"},
		{"9007199254740993..9007199254740993", "9007199254740993", "9007199254740992"},
		{"debug|info", "debug info", "debugging xinfo debug|info INFO"},
		{"(?i)true|false", "TRUE False", "yes"},
		{"a|ab", "a ab", "abc b"}, // the longest match counts
		{"a*?", "a aaa", "b aab"},
		{"^https?://.+$", "http://x", "http:// ftp://x"},
		{`\Qa.b`, "a.b", "axb"},
		{"x*", "x xx", "y"},
		{"1..", "1ab", "1 1abc"}, // no range
		{"1...3", "1abc3", "2"},
	} {
		rule, err := parseRule(r.text)
		if err != nil {
			t.Errorf("%s: %v", r.text, err)
			continue
		}
		for _, value := range strings.Fields(r.fits) {
			if !rule.allows(value) {
				t.Errorf("%s refuses %s", r.text, value)
			}
		}
		for _, value := range strings.Fields(r.others) {
			if rule.allows(value) {
				t.Errorf("%s takes %s", r.text, value)
			}
		}
		if rule.allows("debug\n") || rule.allows(" 20") {
			t.Errorf("%s takes values with white space at the edges", r.text)
		}
	}
	if any, err := parseRule(".+"); err != nil || !any.allows("line 1\nline 2\n") || any.allows("") {
		t.Errorf(".+ refuses a value of two lines, or takes the empty one (%v)", err)
	}
	if empty, err := parseRule(""); err != nil || !empty.allows("") || empty.allows("a") {
		t.Errorf("the empty rule takes other values than the empty one (%v)", err)
	}

	for text, why := range map[string]string{
		"2..1": "empty range", "(a": "missing closing )", "a**": "invalid nested repetition", `\`: "trailing backslash", "(?<=a)b": "invalid",
		"\xff": "invalid UTF-8", strings.Repeat("a", maxRuleBytes+1): "4097 bytes", "(abcdefghij){1000}b{1000}": "too large", "-----BEGIN AGE ENCRYPTED FILE-----": "secret",
	} {
		rule, err := parseRule(text)
		if err == nil || !strings.Contains(err.Error(), why) || len(text) > 2 && strings.Contains(err.Error(), text) {
			t.Errorf("%.40q: %v, want %s", text, err, why)
		}
		if rule.allows(text) || rule.allows("") || rule.allows("1") {
			t.Errorf("%.40q is no rule, and a value fits it", text)
		}
	}

	// These take others for ever, and here as long as their size times that of the value.
	long := strings.Repeat("a", maxRuleBytes)
	for _, text := range []string{"(a+)+b", "(a|aa)+b", "(a?){700}a{700}", "(.*a){800}b"} {
		rule, err := parseRule(text)
		if err != nil || rule.allows(long) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// TestRuleRanges: a range takes what lies between its ends, however the numbers are written.
func TestRuleRanges(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	number := func() (hundredths int, text string) {
		n := r.IntN(4001) - 2000
		sign := ""
		if n < 0 {
			sign = "-"
		}
		text = fmt.Sprintf("%s%d.%02d", sign, max(n, -n)/100, max(n, -n)%100)
		if n%100 == 0 && r.IntN(2) == 0 {
			text = strings.TrimSuffix(text, ".00")
		}
		return n, text
	}
	for range 10_000 {
		least, from := number()
		most, to := number()
		n, value := number()
		rule, err := parseRule(from + ".." + to)
		if (err == nil) != (least <= most) || rule.allows(value) != (least <= n && n <= most) {
			t.Fatalf("%s..%s takes %s: %t (%v)", from, to, value, rule.allows(value), err)
		}
	}
}

// FuzzRule: whatever a rule says, it can be checked, and an expression takes the values that it matches as a whole.
func FuzzRule(f *testing.F) {
	for _, seed := range [][2]string{{"1..100", "20"}, {"a|ab", "ab"}, {"(?i)x{2,3}", "XX"}, {"(", "("}, {`\Q.`, "."}, {"[^a]*$", "b\n"}, {"", ""}, {`\b`, ""}, {"(?m)^a$", "a\na"}} {
		f.Add(seed[0], seed[1])
	}
	f.Add(".", "\n")
	r := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		text := func(letters string) (s string) {
			for range r.IntN(8) {
				s += string(letters[r.IntN(len(letters))])
			}
			return s
		}
		f.Add(text("aab.*+?|()[]^$1"), text("aab1"))
	}
	f.Fuzz(func(t *testing.T, text, value string) {
		rule, err := parseRule(text)
		if err != nil || rule.min != nil {
			return
		}
		whole, err := regexp.Compile(`(?s)\A(?:` + text + `)\z`)
		if err == nil && whole.MatchString(value) != rule.allows(value) {
			t.Errorf("%q takes %q: %t", text, value, rule.allows(value))
		}
	})
}

// TestRuleCacheFollowsState: a node knows the rules of its state, whoever led when they came, and compiles again only those that have changed.
func TestRuleCacheFollowsState(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("r", rulesKey, "a b-*"), setCommand("r", "A", "1..2"), setCommand("r", "B", "x"), setCommand("a", "A", "5"))
	var book ruleCache
	shown := func() (all string) {
		t.Helper()
		sets, err := book.current(w.st)
		if err != nil {
			t.Fatal(err)
		}
		for _, set := range sets {
			all += fmt.Sprint(set.ns, set.targets, set.count, " ")
		}
		return all
	}
	sees := func(want string) {
		t.Helper()
		if got := shown(); got != want {
			t.Errorf("the rules are %q, want %q", got, want)
		}
	}
	sees("r[a b-*] 2 ")
	w.apply(setCommand("r", "B", "y"), setCommand("a", "A", "6"))
	sees("r[a b-*] 2 ")
	if text, isBroken := findRuleSet(book.sets, "r").violatedRule("b", "x", book.compile); text != "y" || !isBroken {
		t.Errorf("the rule is %q, and was changed to y", text)
	}
	w.apply(setCommand("s", "C", "z"), setCommand("s", rulesKey, "a"), deleteCommand("r", "A"))
	sees("r[a b-*] 1 s[a] 1 ")
	w.apply(deleteCommand("r", rulesKey), setCommand("s", recipientsKey, "age1"))
	sees("s[a] 1 ")
	w.apply(setCommand("r", rulesKey, "c"))
	sees("r[c] 1 s[a] 1 ")

	var copied bytes.Buffer
	other := newTestStore(t, t.TempDir())
	other.apply(setCommand("t", rulesKey, "d"))
	if err := other.st.view(func(v *view) error { _, err := v.copyTo(&copied); return err }); err != nil {
		t.Fatal(err)
	}
	if err := w.st.restore(&copied); err != nil { // as by a snapshot
		t.Fatal(err)
	}
	sees("t[d] 0 ")
}

// TestRuleCacheMemoryLimit: a rule is compiled once, and many large ones do not fill the memory.
func TestRuleCacheMemoryLimit(t *testing.T) {
	t.Parallel()
	var book ruleCache
	if first := book.compile("debug|info"); book.compile("debug|info") != first {
		t.Error("a rule was compiled twice")
	}
	const many = 300
	for i := range many {
		if r := book.compile(fmt.Sprintf("%da{1000}b{1000}", i)); r.re == nil {
			t.Fatal("the expression is too large for this test")
		}
		if book.size > maxCompiledBytes {
			t.Fatalf("after %d large rules, %d bytes are kept", i, book.size)
		}
	}
	if len(book.compiled) >= many {
		t.Errorf("all %d large rules are kept", many)
	}
}

// TestRulesEnforced: a rule refuses a wrong value in a command, in a large file and through Consul's API, but not when a change takes itself back.
func TestRulesEnforced(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	s := newShell(t, adminKey, c.nodes...)
	s.mustRun("set", "ruled-web", "LEVEL=old", "POOL=20")
	code, out, log := s.run("", "set", "ruled.rules", "RULES_FOR=ruled-*", "LEVEL=debug|info", "POOL=1..100", "DB_PASSWORD=.{12,}")
	want := "confman: 3 rules now apply to ruled-web; existing values that violate a rule are kept: LEVEL in ruled-web\n"
	if code != 0 || benignNotes.ReplaceAllString(log, "") != want {
		t.Errorf("set of rules: exit status %d, %s%s", code, out, log)
	}
	s.mustFail(1, "confman: POOL must be 1..100 (rule in ruled.rules); nothing was changed\n", "set", "ruled-web", "POOL=zwanzig")
	s.mustFail(1, "confman: POOL must be 1..100 (rule in ruled.rules); nothing was changed\n", "set", "ruled-web", "POOL=zwanzig", "-revert", "1h")
	s.mustFail(1, "RULES_FOR must not name ruled-web itself", "set", "ruled-web", "RULES_FOR=ruled-web", "POOL=always")
	s.env = append(s.env, "EDITOR=sed -i s/20/200/")
	if code, _, log := s.run("", "edit", "ruled-web"); code != 1 || !strings.HasPrefix(benignNotes.ReplaceAllString(log, ""), "confman: POOL must be 1..100 (rule in ruled.rules); nothing was changed\n") {
		t.Errorf("edit: exit status %d, %s", code, log)
	}

	// A file of 10,000 lines, of which all but one are wrong.
	var rules, file strings.Builder
	rules.WriteString("RULES_FOR=ruled-large\n")
	for i := range 9999 {
		fmt.Fprintf(&rules, "N%04d=%d..%d\n", i, i, i)
		fmt.Fprintf(&file, "N%04d=wrong%d\n", i, i)
	}
	file.WriteString("RIGHT=1\n")
	if code, _, log := s.run(rules.String(), "set", "ruled.large"); code != 0 {
		t.Fatalf("set of many rules: %s", log)
	}
	code, out, log = s.run(file.String(), "set", "ruled-large")
	lines := strings.Split(strings.TrimSuffix(benignNotes.ReplaceAllString(log, ""), "\n"), "\n")
	isNamed := len(lines) == 51 && lines[0] == "confman: N0000 must be 0..0 (rule in ruled.large)" && lines[50] == "confman: and 9949 more; nothing was changed"
	if code != 1 || out != "" || !isNamed || strings.Contains(log, "wrong") {
		t.Errorf("set of a large file: exit status %d, %s, %d lines: %.200s … %s", code, out, len(lines), log, lines[len(lines)-1])
	}
	s.mustFail(1, "there is no namespace", "get", "ruled-large")

	if a := mustDo(t, "PUT", n.url+"/v1/kv/ruled-web/POOL", adminKey, "0"); a.status != 422 || string(a.body) != "POOL must be 1..100 (rule in ruled.rules); nothing was changed\n" {
		t.Errorf("Consul's API: %v", a)
	}

	n.request(t, "PUT", "/api/v1/config/ruled-web/LEVEL?revert=1s", `{"value":"info"}`)
	eventually(t, waitTimeout, func() error {
		if e := n.get(t, "ruled-web", "LEVEL"); e.Value != "old" {
			return fmt.Errorf("LEVEL is %s, and was old", e.Value)
		}
		return nil
	})
}

// TestRulesPermissions: whoever changes rules may change all that they hold for, before and after.
func TestRulesPermissions(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	var made struct{ Key string }
	a := n.request(t, "PUT", "/api/v1/keys/rulers", `{"role":"admin","namespaces":["rulers-a*"]}`)
	if err := json.Unmarshal(a.body, &made); err != nil || made.Key == "" {
		t.Fatalf("%v (%v)", a, err)
	}
	c.waitWriteApplied(a)

	for _, q := range []struct {
		key, request, body string
		want               int
	}{
		{made.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-*"}`, 403},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1 rulers-b"}`, 403},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"*"}`, 403},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR?dry-run", `{"value":"rulers-b"}`, 403},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1 rulers-ab*"}`, 201},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/POOL", `{"value":"1..100"}`, 201},
		{adminKey, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1 rulers-b"}`, 200},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/POOL", `{"value":"1..200"}`, 403},
		{made.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1"}`, 403},
		{made.Key, "DELETE /api/v1/config/rulers-a.rules/RULES_FOR", "", 403},
		{made.Key, "PUT /api/v1/namespaces/rulers-a.rules", `{"description":"mine"}`, 403},
		{made.Key, "PUT /api/v1/config/rulers-a1/POOL", `{"value":"many"}`, 422},
		{made.Key, "PUT /api/v1/config/rulers-a1/POOL", `{"value":"20"}`, 201},
		{made.Key, "PUT /api/v1/config/rulers-a1/RULES_FOR", `{"value":"rulers-a2"}`, 403},
	} {
		method, path, _ := strings.Cut(q.request, " ")
		if a := mustDo(t, method, n.url+path, q.key, q.body); a.status != q.want {
			t.Errorf("%s %s: %v, want %v", q.request, q.body, a, q.want)
		}
	}
}

// TestRulesExemption checks that a writer cannot evade rules by turning the namespace that they
// cover into a rule namespace.
func TestRulesExemption(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	writer := c.putAPIKey("exempt-writer", `{"role":"admin","namespaces":["exempt-*"]}`)
	owner := c.putAPIKey("exempt-owner", `{"role":"admin","namespaces":["exempt-*","exempt.rules"]}`)
	const web = "/api/v1/config/exempt-web"
	expect := func(want int, key, method, path, body string) *httpResponse {
		t.Helper()
		a := mustDo(t, method, n.url+path, key, body)
		if a.status != want {
			t.Fatalf("%s %s %s: %v, want %d", method, path, body, a, want)
		}
		return a
	}
	expect(200, owner, "PATCH", "/api/v1/config/exempt.rules", `{"RULES_FOR":"exempt-web*","POOL":"1..100"}`)
	expect(200, writer, "PATCH", "/api/v1/config/exempt-source", `{"RULES_FOR":"exempt-none","POOL":"9999"}`)
	expect(200, owner, "PATCH", web, `{"RULES_FOR":"exempt-none","POOL":"5","spare":"exempt-none"}`)

	// In an existing rule namespace POOL is a rule. It is checked when it becomes a value again.
	expect(200, writer, "PATCH", web, `{"POOL":"9999"}`)
	expect(422, writer, "DELETE", web+"/RULES_FOR", "")
	expect(200, writer, "PATCH", web, `{"RULES_FOR":null,"POOL":"20"}`)
	removed := n.lastEvent(t, "exempt-web").Revision

	for _, r := range [][3]string{
		{"PUT", web + "/RULES_FOR", `{"value":"exempt-none"}`},
		{"PUT", web + "-new/RULES_FOR", `{"value":"exempt-none"}`},
		{"PATCH", web, `{"POOL":"9999","RULES_FOR":"exempt-none"}`},
		{"PATCH", web + "?dry-run", `{"RULES_FOR":"exempt-none"}`},
		{"PATCH", web + "?revert=1h", `{"RULES_FOR":"exempt-none"}`},
		{"PATCH", web + "?raw", "RULES_FOR=exempt-none\n"},
		{"PUT", web + "?raw", "RULES_FOR=exempt-none\n"},
		{"PATCH", web + "?from=exempt-source", ""},
		{"PUT", web + "?from=exempt-source", ""},
		{"PUT", fmt.Sprint(web, "?from=exempt-web@", removed-1), ""},
		{"PUT", fmt.Sprint(web, "?undo=", removed), ""},
		{"PATCH", web + "?rename=spare&to=RULES_FOR", ""},
		{"PUT", "/v1/kv/exempt-web/RULES_FOR", "exempt-none"},
	} {
		if a := expect(403, writer, r[0], r[1], r[2]); !strings.Contains(string(a.body), "exempt.rules") {
			t.Errorf("%s %s: %v, want the rule namespace named", r[0], r[1], a)
		}
	}
}
