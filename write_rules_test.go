// Tests of value validation.

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestParseRule checks which values a rule allows, and which rules are invalid.
func TestParseRule(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	for _, tt := range []struct{ text, allowed, rejected string }{ // values are space-separated
		{"1..100", "1 20 100 2.5 007", "0 101 -1 twenty 1e1 +5 0x10 1..100 100.01 99999999999999999999"},
		{"-1.5..0", "-1.5 -1 0 -0", "-1.51 0.01 -"},
		{"5..5", "5 5.0", "4 6"},
		{" 1 .. 9 ", "1 9", "0 10"},
		{"9007199254740993..9007199254740993", "9007199254740993", "9007199254740992"},
		{"debug|info", "debug info", "debugging xinfo debug|info INFO"},
		{"(?i)true|false", "TRUE False", "yes"},
		{"a|ab", "a ab", "abc b"}, // the longer alternative must be tried too
		{"a*?", "a aaa", "b aab"},
		{"^https?://.+$", "http://x", "http:// ftp://x"},
		{`\Qa.b`, "a.b", "axb"},
		{"x*", "x xx", "y"},
		{"1..", "1ab", "1 1abc"}, // not a range
		{"1...3", "1abc3", "2"},
	} {
		rule, err := parseRule(tt.text)
		if err != nil {
			t.Errorf("%s: %v", tt.text, err)
			continue
		}
		for _, value := range strings.Fields(tt.allowed) {
			if !rule.allows(value) {
				t.Errorf("%s rejects %s, want it allowed", tt.text, value)
			}
		}
		for _, value := range strings.Fields(tt.rejected) {
			if rule.allows(value) {
				t.Errorf("%s allows %s, want it rejected", tt.text, value)
			}
		}
		if rule.allows("debug\n") || rule.allows(" 20") {
			t.Errorf("%s allows leading or trailing whitespace", tt.text)
		}
	}
	if rule, err := parseRule(".+"); err != nil || !rule.allows("line 1\nline 2\n") || rule.allows("") {
		t.Errorf(".+ must allow a multi-line value and reject an empty one (%v)", err)
	}
	if empty, err := parseRule(""); err != nil || !empty.allows("") || empty.allows("a") {
		t.Errorf("the empty rule must allow only the empty value (%v)", err)
	}

	for text, wantErr := range map[string]string{
		"2..1": "empty range", "(a": "missing closing )", "a**": "invalid nested repetition",
		`\`: "trailing backslash", "(?<=a)b": "invalid", "\xff": "invalid UTF-8",
		strings.Repeat("a", maxRuleBytes+1): "4097 bytes", "(abcdefghij){1000}b{1000}": "too large",
		"-----BEGIN AGE ENCRYPTED FILE-----": "secret",
	} {
		rule, err := parseRule(text)
		isExpected := err != nil && strings.Contains(err.Error(), wantErr)
		quotesRule := len(text) > 2 && strings.Contains(fmt.Sprint(err), text)
		if !isExpected || quotesRule {
			t.Errorf("%.40q: got %v, want %q without the rule's text", text, err, wantErr)
		}
		if rule.allows(text) || rule.allows("") || rule.allows("1") {
			t.Errorf("invalid rule %.40q allows a value", text)
		}
	}

	// A backtracking matcher would take exponential time on these.
	long := strings.Repeat("a", maxRuleBytes)
	for _, text := range []string{"(a+)+b", "(a|aa)+b", "(a?){700}a{700}", "(.*a){800}b"} {
		rule, err := parseRule(text)
		if err != nil || rule.allows(long) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// TestRulesOnLargeValues checks which large values violate a rule, and which only for their size.
func TestRulesOnLargeValues(t *testing.T) {
	t.Parallel()
	const budget = maxRegexpSteps * maxRuleBytes
	number := func(size int) string { return strings.Repeat("0", size-1) + "7" }
	literal := strings.Repeat("a", 1000) // one step for each letter
	for _, tt := range []struct {
		rules              []string
		value              string
		violated, tooLarge bool
	}{
		{[]string{"1..100"}, number(maxRuleBytes), false, false},
		{[]string{"1..100"}, number(maxRuleBytes + 1), true, false},
		{[]string{"1..100"}, strings.Repeat("x", 5000), true, false},
		{[]string{"1..100"}, strings.Repeat("9", maxValueBytes), true, false}, // would take minutes to parse
		{[]string{"1..100"}, secretHeader + number(5000), false, false},
		{[]string{"[0-9]+"}, number(100_000), false, false},
		{[]string{"[0-9]+"}, number(100_000) + "x", true, false},
		{[]string{literal}, number(budget / 1000), true, false},
		{[]string{literal}, number(budget/1000 + 1), true, true},
		{[]string{literal}, secretHeader + number(budget/1000), false, false},
		{[]string{literal, "1..100"}, number(100_000), true, true},
		{[]string{"[0-9]+", literal}, number(100_000), true, true},
		{[]string{"(invalid"}, number(100_000), true, false},
	} {
		var compiler ruleCompiler
		set := &ruleSet{byName: map[string][]string{"K": tt.rules}}
		got := set.violation("K", tt.value, compiler.compile)
		if (got != "") != tt.violated || strings.Contains(got, fmt.Sprint(budget/1000)) != tt.tooLarge {
			t.Errorf("%.20q with %d bytes: got %.200q, want a violation: %t, with the limit: %t",
				tt.rules, len(tt.value), got, tt.violated, tt.tooLarge)
		}
	}
}

// TestRangeHint checks which rules are taken for a mistyped range.
func TestRangeHint(t *testing.T) {
	t.Parallel()
	for want, texts := range map[string][]string{
		"write 1..65535": {
			"1-65535", "1 - 65535", "1–65535", "1−65535", "1...65535", "1…65535", "1:65535", "1 to 65535", "1..=65535", "[1-65535]",
			"[1, 65535]", "(1..65535)", "{1,65535}", "between 1 and 65535", "1..65,535", "+1..65_535", "^1..65535$",
		},
		"write -1.5..-0.5":  {"-1.5--0.5", "-1.5 to -0.5"},
		"both bounds":       {"1..", "..100", ">0", "<= 100", ">=1,<=100", "1024-", ">0s", ">0 and <100", "1<=x<=100", "<=100%", "=>1"},
		"nothing else":      {"1..max", "1..5|none", ".5..1", ".5-1.5", "1e3..1e6", "0..*"},
		"lower bound first": {"100-1", "2026-01"},
		"without units":     {"1s..30s", "1-64MB", "0..100%"},
		"":                  {"1..100", " -1 .. 9 ", "[0-9]", "[1-5]", "[0-9]+", "80|443", "1.5", "2026-01-31", "a-z", "", "...", `\d{1,5}`, "^[0-9]$", `10\..*`, "(?:1-5)", "(?:1..*)", "<.*>", "09:00|17:00", "10-.*"},
	} {
		for _, text := range texts {
			got := rangeHint(text)
			isUnwanted := want == "" && got != ""
			if !strings.Contains(got, want) || isUnwanted {
				t.Errorf("rangeHint(%q) = %q, want %q", text, got, want)
			}
		}
	}
}

// TestRuleRanges checks random decimal ranges against integer arithmetic.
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
		lo, from := number()
		hi, to := number()
		n, value := number()
		rule, err := parseRule(from + ".." + to)
		if (err == nil) != (lo <= hi) || rule.allows(value) != (lo <= n && n <= hi) {
			t.Fatalf("%s..%s: allows(%s) = %t (%v)", from, to, value, rule.allows(value), err)
		}
	}
}

// FuzzRule checks that no rule panics, and that an expression allows exactly the values that it
// matches in full.
func FuzzRule(f *testing.F) {
	for _, seed := range [][2]string{
		{"1..100", "20"}, {"a|ab", "ab"}, {"(?i)x{2,3}", "XX"}, {"(", "("}, {`\Q.`, "."},
		{"[^a]*$", "b\n"}, {"", ""}, {`\b`, ""}, {"(?m)^a$", "a\na"},
	} {
		f.Add(seed[0], seed[1])
	}
	f.Add(".", "\n")
	f.Add("[+1_0, 2,000.5)", "")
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
		if fixed, ok := strings.CutPrefix(rangeHint(text), "for a range, write "); ok && !rangePattern.MatchString(fixed) {
			t.Errorf("%q: the suggestion %q is not a range", text, fixed)
		}
		rule, err := parseRule(text)
		if err != nil || rule.min != nil {
			return
		}
		anchored, err := regexp.Compile(`(?s)\A(?:` + text + `)\z`)
		if err == nil && anchored.MatchString(value) != rule.allows(value) {
			t.Errorf("%q: allows(%q) = %t, want %t", text, value, rule.allows(value), anchored.MatchString(value))
		}
	})
}

// TestRuleCacheFollowsState checks that the cache reflects every change to the store, including a
// snapshot restore.
func TestRuleCacheFollowsState(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("r", rulesKey, "a b-*"), setCommand("r", "A", "1..2"), setCommand("r", "B", "x"), setCommand("a", "A", "5"))
	var cache ruleCache
	describe := func() (all string) {
		t.Helper()
		sets, err := cache.current(w.st)
		if err != nil {
			t.Fatal(err)
		}
		for _, set := range sets {
			all += fmt.Sprint(set.ns, set.targets, set.count, " ")
		}
		return all
	}
	expect := func(want string) {
		t.Helper()
		if got := describe(); got != want {
			t.Errorf("got rules %q, want %q", got, want)
		}
	}
	expect("r[a b-*] 2 ")
	w.apply(setCommand("r", "B", "y"), setCommand("a", "A", "6"))
	expect("r[a b-*] 2 ")
	if got := findRuleSet(cache.sets, "r").rulesFor("b"); !slices.Equal(got, []string{"y"}) {
		t.Errorf("got the rules %q for b, want y", got)
	}
	w.apply(setCommand("s", "C", "z"), setCommand("s", rulesKey, "a"), deleteCommand("r", "A"))
	expect("r[a b-*] 1 s[a] 1 ")
	w.apply(deleteCommand("r", rulesKey), setCommand("s", recipientsKey, "age1"))
	expect("s[a] 1 ")
	w.apply(setCommand("r", rulesKey, "c"))
	expect("r[c] 1 s[a] 1 ")

	var copied bytes.Buffer
	other := newTestStore(t, t.TempDir())
	other.apply(setCommand("t", rulesKey, "d"))
	if err := other.st.view(func(v *view) error { _, err := v.copyTo(&copied); return err }); err != nil {
		t.Fatal(err)
	}
	if err := w.st.restore(&copied); err != nil { // as when a snapshot is installed
		t.Fatal(err)
	}
	expect("t[d] 0 ")
}

// TestRuleCompilerMemoryLimit checks that a rule is compiled only once, and that the cache is
// bounded.
func TestRuleCompilerMemoryLimit(t *testing.T) {
	t.Parallel()
	var compiler ruleCompiler
	if first := compiler.compile("debug|info"); compiler.compile("debug|info") != first {
		t.Error("a rule was compiled twice")
	}
	const many = 300
	for i := range many {
		if r := compiler.compile(fmt.Sprintf("%da{1000}b{1000}", i)); r.re == nil {
			t.Fatal("the expression is too large for this test")
		}
		if compiler.size > maxCompiledBytes {
			t.Fatalf("after %d large rules: got %d bytes cached, want at most %d", i, compiler.size, maxCompiledBytes)
		}
	}
	if len(compiler.compiled) >= many {
		t.Errorf("all %d large rules are cached, want some evicted", many)
	}
}

// TestRulesEnforced checks that rules apply to CLI commands, large files and the Consul API, but
// not to a scheduled revert.
func TestRulesEnforced(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	s := newShell(t, adminKey, c.nodes...)
	s.mustRun("set", "ruled-web", "LEVEL=old", "POOL=20")
	code, out, log := s.run("", "set", "ruled.rules",
		"RULES_FOR=ruled-*", "LEVEL=debug|info", "POOL=1..100", "DB_PASSWORD=.{12,}")
	want := "confman: 3 validation rules now apply to ruled-web; existing values that violate a rule are kept: LEVEL in ruled-web\n"
	if code != 0 || benignNotes.ReplaceAllString(log, "") != want {
		t.Errorf("setting rules: got exit status %d, %s%s, want %q", code, out, log, want)
	}
	const violation = "POOL must be 1..100 (validation rule in ruled.rules); nothing was changed\n"
	s.mustFail(1, violation, "set", "ruled-web", "POOL=twenty")
	s.mustFail(1, violation, "set", "ruled-web", "POOL=twenty", "-revert", "1h")
	s.mustFail(1, "RULES_FOR must not name ruled-web itself", "set", "ruled-web", "RULES_FOR=ruled-web", "POOL=always")
	s.env = append(s.env, "EDITOR=sed -i.bak s/20/200/")
	code, _, log = s.run("", "edit", "ruled-web")
	if code != 1 || !strings.HasPrefix(benignNotes.ReplaceAllString(log, ""), "confman: "+violation) {
		t.Errorf("edit: got exit status %d, %s, want 1, %q", code, log, violation)
	}

	// For a file with many violations, the error lists the first 50 and quotes no value.
	count := slowRounds(9999, 9999)
	var rules, file strings.Builder
	rules.WriteString("RULES_FOR=ruled-large\n")
	for i := range count {
		fmt.Fprintf(&rules, "N%04d=%d..%d\n", i, i, i)
		fmt.Fprintf(&file, "N%04d=wrong%d\n", i, i)
	}
	file.WriteString("RIGHT=1\n")
	if code, _, log := s.run(rules.String(), "set", "ruled.large"); code != 0 {
		t.Fatalf("setting many rules: %s", log)
	}
	code, out, log = s.run(file.String(), "set", "ruled-large")
	lines := strings.Split(strings.TrimSuffix(benignNotes.ReplaceAllString(log, ""), "\n"), "\n")
	listed := len(lines) == 51 && strings.Contains(lines[0], "N0000 must be 0..0") &&
		strings.Contains(lines[50], fmt.Sprintf("and %d more", count-50))
	if code != 1 || out != "" || !listed || strings.Contains(log, "wrong") {
		t.Errorf("setting a large file: got exit status %d, %s, %d lines: %.200s … %s",
			code, out, len(lines), log, lines[len(lines)-1])
	}
	s.mustFail(1, "namespace ruled-large", "get", "ruled-large")

	if a := mustDo(t, "PUT", n.url+"/v1/kv/ruled-web/POOL", adminKey, "0"); a.status != 422 || string(a.body) != violation {
		t.Errorf("Consul API: got %v, want 422 %q", a, violation)
	}

	n.request(t, "PUT", "/api/v1/config/ruled-web/LEVEL?revert=1s", `{"value":"info"}`)
	eventually(t, waitTimeout, func() error {
		if e := n.get(t, "ruled-web", "LEVEL"); e.Value != "old" {
			return fmt.Errorf("got LEVEL=%s, want it reverted to old", e.Value)
		}
		return nil
	})
}

// TestRulesPermissions checks that changing rules requires the admin role in every namespace that
// they cover, both before and after the change.
func TestRulesPermissions(t *testing.T) {
	t.Parallel()
	c := sharedSingle(t)
	n := c.leader()
	var limited struct{ Key string }
	a := n.request(t, "PUT", "/api/v1/keys/rulers", `{"role":"admin","namespaces":["rulers-a*"]}`)
	if err := json.Unmarshal(a.body, &limited); err != nil || limited.Key == "" {
		t.Fatalf("%v (%v)", a, err)
	}
	c.waitWriteApplied(a)

	for _, tt := range []struct {
		key, request, body string
		want               int
	}{
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-*"}`, 403},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1 rulers-b"}`, 403},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"*"}`, 403},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR?dry-run", `{"value":"rulers-b"}`, 403},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1 rulers-ab*"}`, 201},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/POOL", `{"value":"1..100"}`, 201},
		{adminKey, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1 rulers-b"}`, 200},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/POOL", `{"value":"1..200"}`, 403},
		{limited.Key, "PUT /api/v1/config/rulers-a.rules/RULES_FOR", `{"value":"rulers-a1"}`, 403},
		{limited.Key, "DELETE /api/v1/config/rulers-a.rules/RULES_FOR", "", 403},
		{limited.Key, "PUT /api/v1/namespaces/rulers-a.rules", `{"description":"mine"}`, 403},
		{limited.Key, "PUT /api/v1/config/rulers-a1/POOL", `{"value":"many"}`, 422},
		{limited.Key, "PUT /api/v1/config/rulers-a1/POOL", `{"value":"20"}`, 201},
		{limited.Key, "PUT /api/v1/config/rulers-a1/RULES_FOR", `{"value":"rulers-a2"}`, 403},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		if a := mustDo(t, method, n.url+path, tt.key, tt.body); a.status != tt.want {
			t.Errorf("%s %s: got %v, want %v", tt.request, tt.body, a, tt.want)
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
			t.Fatalf("%s %s %s: got %v, want %d", method, path, body, a, want)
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
			t.Errorf("%s %s: got %v, want the rule namespace named", r[0], r[1], a)
		}
	}
}

// TestRulesCoverEverySpelling checks that no output gives a setting a value that its rule refuses,
// however the rule and a later layer spell the key.
func TestRulesCoverEverySpelling(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	spell := func(levels []string, separators ...string) (key string) {
		for i, level := range levels {
			if i > 0 {
				key += separators[rng.IntN(len(separators))]
			}
			key += []string{level, level, strings.ToLower(level), strings.ToUpper(level)}[rng.IntN(4)]
		}
		return key
	}
	deliveries := []delivery{{}, {dotnet: true}}
	for _, path := range []string{"appsettings.json", "a.yml", "a.toml", "a.properties", "a.env"} {
		var d delivery
		d.addFile(path)
		deliveries = append(deliveries, d)
	}

	var compiler ruleCompiler
	overrides := 0
	for range rounds(300, 20_000) {
		var levels []string
		for range 1 + rng.IntN(3) {
			levels = append(levels, []string{"Shop", "Pool", "Max_Size", "idle-time", "V2", "Größe"}[rng.IntN(6)])
		}
		base := spell(levels, "/", ".", ":", "__")
		rule := spell(levels, "/", ".", ":", "__", "_")
		later := spell(levels, "/", ".", ":", "__", "_", "-", "___", "")
		if rng.IntN(4) == 0 {
			for _, key := range []*string{&base, &rule, &later} {
				*key += spell([]string{"", "[0]"}, "", "/", ".", ":")
			}
		}
		set := newRuleSet("rules", typedValues(rulesKey+" = *", rule+" = good"))
		isRefused := set.violation(later, "bad", compiler.compile) != ""

		for _, d := range deliveries {
			c := apiClient{delivery: d}
			var ls layers
			for _, setting := range []string{base + " = good", later + " = bad"} {
				ls = append(ls, c.prepareLayer(reference{ns: "web"}, layer{Entries: typedValues(setting)}).decrypt())
			}
			files, err := ls.render()
			if err != nil {
				continue
			}
			// The application may ignore letter case, so either of two such spellings can win.
			output := fmt.Sprintf("%s %s", ls.commandEnv(), files)
			if !strings.Contains(output, "bad") { // a .env file lacks the names that are not ASCII
				continue
			}
			if strings.Contains(output, "good") && ls.commandEnv()[envName(base)] != "bad" && dotnetID(base) != dotnetID(later) {
				continue
			}
			overrides++
			if !isRefused {
				t.Fatalf("%s overrides %s despite a rule for %s: %s", later, base, rule, output)
			}
		}
	}
	if overrides == 0 {
		t.Error("no key overrode another")
	}
}
