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

// modelSettings are the settings of TestSpellingModel, each with its spellings. The two fees share a
// variable.
var modelSettings = []struct {
	variable string
	keys     []string
}{
	{"DB_POOL", []string{"DB_POOL", "db/pool"}},
	{"MAX_AGE", []string{"MAX_AGE", "max-age"}},
	{"GR__E", []string{"GR__E", "größe"}},
	{"_2FA", []string{"_2FA", "2fa"}},
	{"FEE______", []string{"fee/север", "fee.север"}},
	{"FEE______", []string{"fee/запад", "fee.запад"}},
}

const firstFee = 4 // in modelSettings

func modelSettingOf(key string) int {
	for i, setting := range modelSettings {
		if slices.Contains(setting.keys, key) {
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

// TestSpellingModel writes settings in random spellings and ways. An application must get every
// value whose write has succeeded, and "diff -missing" must report exactly the gaps.
func TestSpellingModel(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	m := &spellingModel{t: t, r: seededRand(t), n: n, s: newShell(t, adminKey, n), values: map[string]map[int]string{}}
	prefix := fmt.Sprint("spelled-", m.r.Uint32())
	sides := []string{prefix + "-a", prefix + "-b"}
	for i, ns := range sides { // the sides start with different spellings, and a fee each
		m.values[ns] = map[int]string{}
		n.put(t, ns, "NAME", "shop")
		for _, setting := range []int{0, 1, 2, firstFee + i} {
			n.put(t, ns, modelSettings[setting].keys[i], "first")
			m.values[ns][setting] = "first"
		}
	}
	m.checkGaps(sides[0], sides[1])
	for step := range slowRounds(200, 2000) {
		side := m.r.IntN(2)
		ns, other := sides[side], sides[1-side]
		m.write(ns, other, m.r.IntN(len(modelSettings)), fmt.Sprint("v", step))
		m.checkGaps(ns, other)
		if m.values[ns][firstFee] != "" && m.values[ns][firstFee+1] != "" { // run refuses keys that share a variable
			m.delete(ns, firstFee+m.r.IntN(2))
		}
		m.checkRun(ns)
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

// write changes a setting of ns in one of the ways that users have.
func (m *spellingModel) write(ns, other string, setting int, value string) {
	keys := modelSettings[setting].keys
	key, stored := keys[m.r.IntN(len(keys))], m.storedKey(ns, setting)
	isSecond := stored != "" && stored != key
	way := m.r.IntN(9)
	if isSecond && setting >= firstFee { // the API would add it, because neither is the variable name
		way = m.r.IntN(5)
	}
	values := m.values[ns]
	copyRefusal := "" // a copy must not add one fee next to the other
	for _, fees := range [][2]int{{firstFee, firstFee + 1}, {firstFee + 1, firstFee}} {
		if values[fees[0]] != "" && m.values[other][fees[1]] != "" {
			copyRefusal = modelSettings[firstFee].variable
		}
	}
	switch way {
	case 0:
		refusal := ""
		if setting >= firstFee && stored == "" { // the other fee may have the variable
			refusal = modelSettings[setting].variable
		}
		if m.run(refusal, "", "set", ns, key+"="+value) {
			values[setting] = value
		}
	case 1:
		m.run("", modelYAML(map[string]string{key: value}), "import", ns, "-", "-format", "yaml")
		values[setting] = value
	case 2:
		if source := m.values[other][setting]; source == "" {
			if m.run(key, "", "copy", other, ns, key, "-y") {
				m.failf("copied a key that the source lacks")
			}
		} else if m.run(copyRefusal, "", "copy", other, ns, key, "-y") {
			values[setting] = source
		}
	case 3:
		if m.run(copyRefusal, "", "copy", other, ns, "-y") {
			maps.Copy(values, m.values[other])
		}
	case 4:
		values[setting] = value
		file := map[string]string{"NAME": "shop"}
		for _, i := range slices.Sorted(maps.Keys(values)) {
			file[modelSettings[i].keys[m.r.IntN(2)]] = values[i]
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
		if values[from] == "" {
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
	if m.r.IntN(2) == 0 && setting < firstFee {
		m.request(false, "PUT", keyPath(ns, key)+"?raw", value)
		m.values[ns][setting], refusal = value, key
	}
	if m.run(refusal, "", "undo", ns, fmt.Sprint(deletion), "-y") {
		m.values[ns][setting] = old
	}
}

func (m *spellingModel) checkRun(ns string) {
	code, stdout, stderr := m.s.run("", "run", "-once", ns, "--", "env")
	if code != 0 {
		m.failf("run: got exit code %d: %s", code, stderr)
	}
	want := map[string]string{}
	for setting, value := range m.values[ns] {
		want[modelSettings[setting].variable] = value
	}
	for _, setting := range modelSettings {
		_, rest, _ := strings.Cut("\n"+stdout, "\n"+setting.variable+"=")
		if got, _, _ := strings.Cut(rest, "\n"); got != want[setting.variable] {
			m.failf("%s: the application got %s=%s, want %q", ns, setting.variable, got, want[setting.variable])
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
