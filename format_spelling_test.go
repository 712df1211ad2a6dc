package main

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
)

// A modelSetting is a setting of TestSpellingModel.
type modelSetting struct {
	variable string
	keys     [2]string // its spellings
	hasRule  bool      // its values must start with r
	isSecret bool
}

// modelSettings has words of equal length in each alphabet.
var modelSettings = []modelSetting{
	{variable: "DB_POOL", keys: [2]string{"DB_POOL", "db/pool"}},
	{variable: "MAX_AGE", keys: [2]string{"MAX_AGE", "max-age"}},
	{variable: "_2FA", keys: [2]string{"_2FA", "2fa"}},
	{variable: "GRÖßE", keys: [2]string{"GRÖßE", "größe"}, hasRule: true},
	{variable: "GRÜßE", keys: [2]string{"GRÜßE", "grüße"}},
	{variable: "FEE_СЕВЕР", keys: [2]string{"FEE_СЕВЕР", "fee/север"}, hasRule: true},
	{variable: "FEE_ЗАПАД", keys: [2]string{"fee/запад", "fee.запад"}},
	{variable: "FEE_ТАЙНА", keys: [2]string{"FEE_ТАЙНА", "fee/тайна"}, isSecret: true},
	{variable: "DB_主机", keys: [2]string{"DB_主机", "db/主机"}},
	{variable: "DB_密码", keys: [2]string{"DB_密码", "db/密码"}, isSecret: true},
	{variable: "端口", keys: [2]string{"端口", "端口"}, hasRule: true},
	{variable: "地址", keys: [2]string{"地址", "地址"}},
}

// hasTwins reports whether the leader refuses the second spelling.
func (s modelSetting) hasTwins() bool { return s.keys[0] == s.variable }

func modelSettingOf(key string) int {
	for i, setting := range modelSettings {
		if key == setting.keys[0] || key == setting.keys[1] {
			return i
		}
	}
	return -1
}

// modelYAML returns a file with the given keys, of which those with a slash are nested.
func modelYAML(values map[string]string) (file string) {
	previous := ""
	for _, key := range slices.Sorted(maps.Keys(values)) {
		line := fmt.Sprintf("%q: %s\n", key, values[key])
		if section, name, isNested := strings.Cut(key, "/"); isNested {
			line = fmt.Sprintf("  %q: %s\n", name, values[key])
			if section != previous {
				line = section + ":\n" + line
			}
			previous = section
		}
		file += line
	}
	return file
}

// A spellingModel holds what two namespaces should give an application.
type spellingModel struct {
	t      *testing.T
	r      *rand.Rand
	n      *node
	s      *shell
	values map[string]map[int]string // by namespace and setting
	log    []string
}

// TestSpellingModel writes settings in random spellings and ways. A read of one key must return its own
// value, also through layers. Each namespace must stay readable, and "diff" must report exactly the
// settings that differ.
func TestSpellingModel(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	m := &spellingModel{t: t, r: seededRand(t), n: n, s: newShell(t, adminKey, n), values: map[string]map[int]string{}}
	m.s.env = append(m.s.env, "EDITOR=true")
	prefix, recipient := fmt.Sprint("spelled-", m.r.Uint32()), m.s.newAgeKey("age.key")
	sides := []string{prefix + "-a", prefix + "-b"}
	n.put(t, prefix+".rules", rulesKey, prefix+"-*")
	for _, setting := range modelSettings {
		if setting.hasRule {
			n.put(t, prefix+".rules", setting.keys[m.r.IntN(2)], "r.*")
		}
	}
	for _, ns := range sides {
		m.values[ns] = map[int]string{}
		n.put(t, ns, "NAME", "shop")
		n.put(t, ns, recipientsKey, recipient)
	}
	for step := range slowRounds(150, 2000) {
		side, setting := m.r.IntN(2), m.r.IntN(len(modelSettings))
		ns, other, value := sides[side], sides[1-side], fmt.Sprint("v", step)
		key := modelSettings[setting].keys[m.r.IntN(2)]
		if modelSettings[setting].hasRule {
			if resp := n.request(t, "PUT", keyPath(ns, key)+"?raw", value); resp.status != http.StatusUnprocessableEntity {
				m.failf("%s=%s: got %v, want a violation of its rule", key, value, resp)
			}
			value = "r" + value
		}
		if modelSettings[setting].isSecret {
			m.writeSecret(ns, other, setting, key, value)
		} else {
			m.write(ns, other, setting, key, value)
		}
		m.check(ns, other)
	}
}

func (m *spellingModel) failf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("%s\nafter:\n%s", fmt.Sprintf(format, args...), strings.Join(m.log, "\n"))
}

// run runs a command, which must succeed unless it may fail with the phrase refusal.
func (m *spellingModel) run(refusal, stdin string, args ...string) (ok bool) {
	code, _, stderr := m.s.run(stdin, args...)
	m.log = append(m.log, fmt.Sprintf("%q %s: %d", args, stdin, code))
	if code != 0 && (refusal == "" || !strings.Contains(stderr, refusal)) {
		m.failf("got exit code %d: %s", code, stderr)
	}
	return code == 0
}

// request sends a write, which must be refused exactly if isConflict is set.
func (m *spellingModel) request(isConflict bool, method, path, body string) (ok bool) {
	resp := m.n.request(m.t, method, path, body)
	m.log = append(m.log, fmt.Sprintf("%s %s %s: %d", method, path, body, resp.status))
	ok = resp.status < http.StatusMultipleChoices
	if isConflict && resp.status != http.StatusConflict || !isConflict && !ok {
		m.failf("got %v; want a conflict: %t", resp, isConflict)
	}
	return ok
}

// storedKey returns the key under which ns has a setting, or "".
func (m *spellingModel) storedKey(ns string, setting int) string {
	for _, key := range modelSettings[setting].keys {
		if m.n.request(m.t, "GET", keyPath(ns, key)+"?consistent", "").status == http.StatusOK {
			return key
		}
	}
	return ""
}

func (m *spellingModel) delete(ns string, setting int) {
	if key := m.storedKey(ns, setting); key != "" {
		m.request(false, "DELETE", keyPath(ns, key), "")
		delete(m.values[ns], setting)
	}
}

// copy copies one setting, which the source may lack.
func (m *spellingModel) copy(ns, other string, setting int, key string) {
	if source := m.values[other][setting]; source != "" {
		m.run("", "", "copy", other, ns, key, "-y")
		m.values[ns][setting] = source
	} else if m.run(key, "", "copy", other, ns, key, "-y") {
		m.failf("copied a key that the source lacks")
	}
}

// writeSecret is write for a secret.
func (m *spellingModel) writeSecret(ns, other string, setting int, key, value string) {
	switch stored := m.storedKey(ns, setting); m.r.IntN(4) {
	case 0:
		m.run("", value, "set", ns, "-secret", key)
		m.values[ns][setting] = value
	case 1:
		if m.request(stored != "" && stored != key, "PUT", keyPath(ns, key)+"?raw&seal", value) {
			m.values[ns][setting] = value
		}
	case 2:
		m.copy(ns, other, setting, key)
	case 3:
		if stored != "" {
			m.request(true, "PUT", keyPath(ns, key)+"?raw", value)
		}
		m.delete(ns, setting)
	}
}

// write changes a setting of ns in one of the ways that users have.
func (m *spellingModel) write(ns, other string, setting int, key, value string) {
	stored, values := m.storedKey(ns, setting), m.values[ns]
	isSecond := stored != "" && stored != key
	way := m.r.IntN(11)
	if isSecond && !modelSettings[setting].hasTwins() { // the API would give two keys one variable name
		way = m.r.IntN(5)
	}
	switch way {
	case 0:
		m.run("", "", "set", ns, key+"="+value)
		values[setting] = value
	case 1:
		m.run("", modelYAML(map[string]string{key: value}), "import", ns, "-", "-format", "yaml")
		values[setting] = value
	case 2:
		m.copy(ns, other, setting, key)
	case 3:
		m.run("", "", "copy", other, ns, "-y")
		maps.Copy(values, m.values[other])
	case 4:
		values[setting] = value
		file := map[string]string{"NAME": "shop"}
		for _, i := range slices.Sorted(maps.Keys(values)) {
			if !modelSettings[i].isSecret {
				file[modelSettings[i].keys[m.r.IntN(2)]] = values[i]
			}
		}
		m.s.writeText(ns+".yaml", modelYAML(file))
		m.run("", "", "apply", ns+".yaml", "-y", "-delete")
	case 5:
		if m.request(isSecond, "PUT", keyPath(ns, key)+"?raw", value) {
			values[setting] = value
		}
	case 6:
		if m.request(isSecond, "POST", "/api/v1/batch/"+ns, fmt.Sprintf(`{"changes":{%q:{"value":%q}}}`, key, value)) {
			values[setting] = value
		}
	case 7:
		from := m.r.IntN(len(modelSettings))
		breaksRule := modelSettings[setting].hasRule && !strings.HasPrefix(values[from], "r")
		if values[from] == "" || modelSettings[from].isSecret || breaksRule {
			return
		}
		query := url.Values{"rename": {m.storedKey(ns, from)}, "to": {key}}
		if m.request(stored == key || isSecond && from != setting, "PATCH", "/api/v1/config/"+ns+"?"+query.Encode(), "") {
			moved := values[from]
			delete(values, from)
			values[setting] = moved
		}
	case 8:
		m.undoDeletion(ns, setting, key, value)
	case 9:
		m.delete(ns, setting)
	case 10: // output for a shell replaces the namespace
		path := "/api/v1/config/" + ns + "?raw"
		m.request(false, "PUT", path, string(m.n.request(m.t, "GET", path+"&consistent", "").body))
	}
}

// undoDeletion deletes a setting, may create it again under key, and undoes the deletion.
func (m *spellingModel) undoDeletion(ns string, setting int, key, value string) {
	old := m.values[ns][setting]
	if old == "" {
		return
	}
	m.delete(ns, setting)
	deletion, refusal := m.n.lastEvent(m.t, ns).Revision, ""
	if m.r.IntN(2) == 0 && modelSettings[setting].hasTwins() {
		m.request(false, "PUT", keyPath(ns, key)+"?raw", value)
		m.values[ns][setting], refusal = value, key
	}
	if m.run(refusal, "", "undo", ns, fmt.Sprint(deletion), "-y") {
		m.values[ns][setting] = old
	}
}

// check reads a namespace in some of the ways that users have, alone or as a layer over the other.
func (m *spellingModel) check(ns, other string) {
	layers, values := ns, m.values[ns]
	if m.r.IntN(2) == 0 {
		layers, values = other+","+ns, maps.Clone(m.values[other])
		maps.Copy(values, m.values[ns])
	}
	for _, path := range []string{"config/" + ns + "?raw", "config/" + ns + "?format=env", "variables?layers=" + layers} {
		m.request(false, "GET", "/api/v1/"+path, "")
	}
	switch m.r.IntN(6) {
	case 0, 1:
		m.checkVariables(values, "run", "-once", layers, "--", "env")
	case 2:
		m.checkVariables(values, "export", layers)
	case 3:
		m.checkGaps(ns, other)
	case 4:
		m.checkDifferences(ns, other)
	case 5:
		m.run("", "", pickOne(m.r, "get", "edit"), ns)
	}

	setting := m.r.IntN(len(modelSettings))
	key := pickOne(m.r, modelSettings[setting].variable, modelSettings[setting].keys[0], modelSettings[setting].keys[1])
	if code, stdout, stderr := m.s.run("", "get", layers, key); stdout != values[setting] || (code == 0) != (stdout != "") {
		m.failf("get %s %s: got exit code %d and %q, want %q: %s", layers, key, code, stdout, values[setting], stderr)
	}
}

// checkVariables runs a command that prints NAME=VALUE lines.
func (m *spellingModel) checkVariables(want map[int]string, args ...string) {
	code, stdout, stderr := m.s.run("", args...)
	if code != 0 {
		m.failf("%q: got exit code %d: %s", args, code, stderr)
	}
	for i, setting := range modelSettings {
		_, rest, _ := strings.Cut("\n"+stdout, "\n"+setting.variable+"=")
		if got, _, _ := strings.Cut(rest, "\n"); got != want[i] {
			m.failf("%q: got %s=%s, want %q", args, setting.variable, got, want[i])
		}
	}
}

func (m *spellingModel) checkGaps(a, b string) {
	var got, want []int
	for setting := range modelSettings {
		if (m.values[a][setting] == "") != (m.values[b][setting] == "") {
			want = append(want, setting)
		}
	}
	code, stdout, stderr := m.s.run("", "diff", a, b, "-missing")
	for line := range strings.Lines(stdout) {
		if key := strings.Fields(line)[0]; key != "KEY" {
			got = append(got, modelSettingOf(key))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) || code != min(len(want), 1) {
		m.failf("diff -missing: got exit code %d, want the gaps %v:\n%s%s", code, want, stdout, stderr)
	}
}

// checkDifferences checks that each setting with two values is listed under one key, and no other is.
func (m *spellingModel) checkDifferences(a, b string) {
	var got, want []int
	for setting := range modelSettings {
		if m.values[a][setting] != m.values[b][setting] {
			want = append(want, setting)
		}
	}
	_, stdout, stderr := m.s.run("", "diff", a, b)
	for _, key := range uniqueStrings(found(stdout, `(?m)^[-+] ([^=]+)=`)) {
		got = append(got, modelSettingOf(key))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		m.failf("diff: want the settings %v:\n%s%s", want, stdout, stderr)
	}
}

// TestConcurrentSpellings checks that of two concurrent writes, only one adds its spelling of a
// setting, and that writes of the same spelling do not disturb each other.
func TestConcurrentSpellings(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	ns := fmt.Sprint("racing-spellings-", seededRand(t).Uint32())
	for round := range 20 {
		keys := []string{fmt.Sprint("pool/", round), fmt.Sprint("POOL_", round)}
		var accepted [4]bool
		var wg sync.WaitGroup
		for i := range accepted {
			wg.Go(func() {
				resp, err := do("PUT", n.url+keyPath(ns, keys[i%2])+"?raw", adminKey, "1")
				accepted[i] = err == nil && resp.status < http.StatusMultipleChoices
			})
		}
		wg.Wait()
		if accepted[0] == accepted[1] || accepted[0] != accepted[2] || accepted[1] != accepted[3] {
			t.Fatalf("%q, each twice: got the successes %v, want those of one key", keys, accepted)
		}
	}
}
