// Tests of references across layers, and in a running service. See also testdata/script/expand.txtar.

package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// expandingLayers parses layers as TestMergeLayers does, for a client with -expand.
func expandingLayers(c *apiClient, text string) layers {
	c.delivery.expand = true
	var all []map[string]typedValue
	for l := range strings.SplitSeq(text, " | ") {
		all = append(all, typedValues(strings.Split(l, "; ")...))
	}
	return layersFrom(c, all...)
}

func TestExpandLayers(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		layers string // as in TestMergeLayers
		flags  string // files, or dotnet
		allow  string // for the second layer
		want   string // U, in the first file or else as a variable
		phrase string // of the error
	}{
		// Names.
		{layers: "U = ${DB_HOST}; DB_HOST = dev | db/host = prod", want: "prod"},
		{layers: "U = ${DB_HOST}; DB_HOST = dev | db/host = prod", flags: "a.json", want: "prod"},
		{layers: "U = ${p} ${P}; p = 1; P = 2", want: "1 2"},
		{layers: "U = ${p} ${P}; p = 1; P = 2", flags: "a.json", want: "1 2"},
		{layers: "U = ${USER}; user = ana", want: "ana"},
		{layers: "U = ${PATH}; PATH = /bin | path = other", want: "/bin"},
		{layers: "U = ${A_B}; a.b = 1; a-b = 2", flags: "a.json", phrase: "several keys"},
		{layers: "U = x; a.b = 1; a-b = 2", flags: "a.json", want: "x"},
		{layers: "U = ${DB_HOST}; db/host = 1 | db = 2", flags: "a.json", phrase: "missing setting"},
		{layers: "U = ${DB_HOST} ${Db__Host}; Db/Host = dev | Db__Host = prod", flags: "dotnet", want: "prod prod"},
		{layers: "U = ${DB_HOST}; Db/Host = dev | db:host = prod", flags: "appsettings.json", want: "prod"},
		{layers: "U = ${Db__Host:-none}; Db/Host = dev", flags: "dotnet", want: "dev"},
		{layers: "Db/Host = 1 | Db__Host = 2; U = ${Db__Host} | Db/Host = 3", flags: "dotnet", want: "3"},
		{layers: "U = ${Db__Host}; Db__Host = 1 | Db/Port = 2", want: "1"},
		{layers: "U = ${NO} | U = 1", want: "1"},

		// A value's own name means what the earlier layers supply.
		{layers: "U = ${U:-3000}", want: "3000"},
		{layers: "U = ${U}", phrase: "missing setting"},
		{layers: "U = 80 | U = ${U:-3000}", want: "80"},
		{layers: "U = a | A = 1 | U = ${U} b ${U} | U = ${U} c", want: "a b a c"},
		{layers: "U = a | U = ${U} b | U = ${U} c", flags: "a.json", want: "a b c"},
		{layers: "U = a | U = ${U} b", flags: "dotnet", want: "a b"},
		{layers: "U = ${H}; H = dev | U = ${U} b; H = prod", want: "prod b"},
		{layers: "O = a | o = ${O} b; U = ${o}, ${O}", want: "a b, a b"},
		{layers: "o = ${O} b; U = ${o} | O = c", want: "c b"},
		{layers: "O = a | o = ${o} b; U = ${O}", want: "a b"},
		{layers: "O = a | o = ${o:-x} b; U = ${O}", flags: "a.json", want: "a b"},
		{layers: "O = a | o = ${o} b | o = ${o} c; U = ${O}", want: "a b c"},
		{layers: "Db/Host = a | db__host = ${db__host:-x} b; U = ${Db__Host}", flags: "dotnet", want: "a b"},
		{layers: "PATH = /bin | path = ${path:-none}; U = ${path}", want: "none"},
		{layers: "U = ${NO} | U = ${U}", phrase: "missing setting (NO)"},
		{layers: "U = ${A}; A = ${U} | U = ${U}", phrase: "cycle"},
		{layers: "a.b = 1; a-b = 2 | A_B = ${A_B}", flags: "a.json", phrase: "several keys"},
		{layers: "S = s | U = ${S} | U = <${U}>", allow: "U", want: "<${S}>"},
		{layers: "U = a | U = b | U = <${U}>", allow: "T", want: "<a>"},
		{layers: "U = a | U = ${U}", allow: "U", want: "${U}"},
		{layers: "S = s | U = $ | U = ${U}S", allow: "U", flags: "a.env", phrase: "unsafe in a .env file: U;"},

		// Types.
		{layers: "U = ${N} ${B} ${J} ${Z:-null}; N number 1.10; B bool true; J json [\"${N}\"]; Z json null", want: `1.10 true ["${N}"] null`},
		{layers: `U json ["${NO}"]`, want: `["${NO}"]`},
		{layers: `U = ${O_A}; O json {"a":"${NO}"} | O/b = 1`, flags: "a.json", want: "${NO}"},

		// A key with a file of its own is not expanded there, but others can refer to it.
		{layers: "U = ${A}; A = 1", flags: "U=u", want: "${A}"},
		{layers: "U = ${NO}", flags: "U=u", want: "${NO}"},
		{layers: "U = <${PW}>; pw = 1 | pw = 2", flags: "a.env pw=pw", want: "<2>"},
		{layers: "U = <${PW}>; pw = 1", flags: "dotnet pw=pw", want: "<1>"},

		// Limited layers.
		{layers: "U = <${T}>; S = s | T = ${S} $${S}", allow: "T", want: "<${S} $${S}>"},
		{layers: "U = <${T}>; S = s | T = ${S}", allow: "T", flags: "a.json", want: "<${S}>"},
		{layers: "S = s | U = ${S}", allow: "U", want: "${S}"},
		{layers: "U = ${S}; S = s | S = other", allow: "T", want: "s"},
		{layers: "U = ${t}; t = own | T = 1; t = 2", allow: "T", want: "own"},
		{layers: "U = ${NODE_OPTIONS}; NODE_OPTIONS = own | node_options = 2", allow: "node_options", want: "own"},
		{layers: "U = ${V}; V = ${T}{S}; S = s | T = $", allow: "T", want: "${S}"},
		{layers: "U = ${V}; V = ${T}S | T = $", allow: "T", flags: "a.env", phrase: "unsafe in a .env file: U, V;"},
		{layers: "U = ${V}; V = ${T}S | T = $", flags: "a.env", want: "$S"},

		// A variable holds less than a file.
		{layers: "U = ${A}${A}; A = " + strings.Repeat("x", 100_000), phrase: "cannot expand U: the result exceeds"},
		{layers: "U = ${A}${A}; A = " + strings.Repeat("x", 100_000), flags: "a.json", want: strings.Repeat("x", 200_000)},
	} {
		c := new(apiClient)
		for _, flag := range strings.Fields(tc.flags) {
			if flag == "dotnet" {
				c.delivery.dotnet = true
			} else {
				c.delivery.addFile(flag)
			}
		}
		if tc.allow != "" {
			c.limits = layerLimits{"l1": {tc.allow}}
		}
		ls := expandingLayers(c, tc.layers)
		o, err := ls.output(), ls.validate()
		got := o.env["U"]
		if len(o.files) > 0 && o.files[0]["U"].Type != "" {
			got = o.files[0]["U"].Value
		}
		isExpected := got == tc.want && err == nil
		if tc.phrase != "" {
			isExpected = strings.Contains(fmt.Sprint(err), tc.phrase)
		}
		if !isExpected {
			t.Errorf("%.100s with %q: got %.100q, %v; want %.100q%s", tc.layers, tc.flags, got, err, tc.want, tc.phrase)
		}
	}
}

func TestExpandWarnings(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		layers, file string
		note, key    string // empty for no warning
	}{
		{"u = db://a:${P}@h/${P}; P = x/y", "", noteBreaksURL, "u"},
		{"U = db://${N}:${P:?set it}@h; N = a@b; P = 1", "", noteBreaksURL, "U"},
		{"U = db://a:${NO:-${P}}@h; P = 100%", "a.json", noteBreaksURL, "U"},
		{"U = db://a:${P}@h; P = x%2Fy+z==", "", "", ""},
		{"U = https://${H}/a@b?q=${H}; H = h/p+", "", "", ""},
		{`cors/origins json ["https://${SITE}"] | SITE = a`, "", noteNotString, "cors/origins"},
		{`O json {"a":"${SITE}"} | O/b = 1; SITE = a`, "a.json", noteNotString, "O"},
		{`L json ["a"] | L__0 = ${SITE}; SITE = a`, "appsettings.json", noteNotString, "L__0"},
		{`L json ["${SITE}"] | L__0 = b; SITE = a`, "appsettings.json", "", ""},
		{`L json ["${HOME}"]`, "", "", ""},
		{"U = ${db-host}; db-host = h", "", noteHyphen, "U"},
		{"U = ${db-host:-x}; db-host = h", "a.yaml", noteHyphen, "U"},
		{"U = ${db-port} ${db:-host} $${k9; db-host = h", "", "", ""},
	} {
		var want []string
		if tc.note != "" {
			want = append(want, fmt.Sprintf(tc.note, tc.key))
		}
		got := expandingLayers(clientWithFiles(strings.Fields(tc.file)...), tc.layers).warnings()
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", tc.layers, got, want)
		}
	}
}

func TestExpandSameOutput(t *testing.T) {
	t.Parallel()
	for _, files := range [][]string{nil, {"a.json"}} {
		with := func(text string) layers { return expandingLayers(clientWithFiles(files...), text) }
		if !with("U = ${A} | A = 1").sameOutput(with("U = 1 | A = 1")) {
			t.Errorf("%q: a reference differs from its value", files)
		}
		if with("U = ${A} | A = 1").sameOutput(with("U = $${A} | A = 1")) {
			t.Errorf("%q: a reference equals its text", files)
		}
	}
}

// TestExpandReasons checks the reports for each layer. They name no key of another layer and no
// missing name, and do not blame a layer for a reference that another one satisfies.
func TestExpandReasons(t *testing.T) {
	t.Parallel()
	const missing, other = "cannot expand U: it refers to a missing setting", "cannot expand a value of another layer, which the instance's log names"
	for _, tc := range []struct {
		current, latest string
		want            []string
	}{
		{"U = ${A} | A = 1", "U = ${B} | A = 1", []string{missing, ""}},
		{"U = ${A} | A = 1", "U = ${A} | B = 1", []string{"", other}},
		{"U = ${A} | A = 1", "U = ${A}; V = \x00 | A = 1", []string{layers{}.validateEnv(map[string]string{"V": "\x00"}).Error(), ""}},
		{"U = ${A:-1} | A = 2", "U = ${B:-1} | A = ${B}", []string{other, strings.Replace(missing, "U", "A", 1)}},
	} {
		s := settingsState{current: expandingLayers(new(apiClient), tc.current), latest: expandingLayers(new(apiClient), tc.latest)}
		s.fail(s.latest.invalidReason)
		if diff := cmp.Diff(tc.want, s.failures); diff != "" {
			t.Errorf("%q (-want +got):\n%s", tc.latest, diff)
		}
	}

	client := clientWithFiles("conf=conf")
	r := reloader{started: expandingLayers(client, "U = ${A:-0}; conf = c | A = 1; B = 2")}
	current := expandingLayers(client, "U = ${B:-0}; conf = c | A = 1; B = 2")
	r.noteReload(current, new(noticeQueue))
	if !strings.HasSuffix(r.stale[0], ": U") || r.stale[1] != "" {
		t.Errorf("got the stale variables %q, want U in the first layer", r.stale)
	}
}

// defaultLayers is expandingLayers without -expand. A value that starts with ! is a secret.
func defaultLayers(c *apiClient, text string) (ls layers) {
	decrypt := func(v typedValue) typedValue { return typedValue{strings.TrimPrefix(v.Value, secretHeader), v.Type} }
	for i, l := range strings.Split(strings.ReplaceAll(text, "= !", "= "+secretHeader), " | ") {
		entries := typedValues(strings.Split(l, "; ")...)
		ls = append(ls, c.prepareLayer(reference{ns: fmt.Sprint("l", i)}, layer{Entries: entries}).decryptWith(decrypt))
	}
	return ls
}

// TestReferencesByDefault checks what resolves without -expand, and that nothing fails.
func TestReferencesByDefault(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", maxVariableSize/2)
	for _, tc := range []struct {
		layers, allow string // allow is for the second layer
		want          string // U
		warns         bool
	}{
		{layers: "U = ${A}; A = 1", want: "1"},
		{layers: "U = ${A}:${P:-80} | A = 1", want: "1:80"},
		{layers: "U = ${A}; A = ${B}; B = 2", want: "2"},
		{layers: "U = a | U = ${U} b", want: "a b"},
		{layers: "U = ${DB_HOST} ${_9A}; Db/Host = dev; 9a = 2; X = 1 | Db/Host = prod", want: "prod 2"},
		{layers: "U = ${U:-3000}", want: "3000"},
		{layers: "U = ${A-x} ${a.b} ${A:b} $A; A = 1", want: "1 ${a.b} ${A:b} $A"},

		// A value that names no setting may be a password or a template.
		{layers: "U = ${NO}", want: "${NO}"},
		{layers: "U = a${b:-c}", want: "a${b:-c}"},
		{layers: "U = ${A}; A = ${NO}", want: "${NO}"},
		{layers: "U = ${pool-size}; pool = 1", want: "${pool-size}"},
		{layers: "U = $${NO}", want: "$${NO}"},
		{layers: "U = $${A} $${NO} ${A}; A = 1", want: "${A} $${NO} 1"},

		// One that does not resolve wholly stays.
		{layers: "U = ${A}${NO}; A = 1", want: "${A}${NO}", warns: true},
		{layers: "U = ${A}/${pool-size}; A = 1", want: "${A}/${pool-size}", warns: true},
		{layers: "U = ${A}/${pool-size}; A = 1; pool = 2", want: "${A}/${pool-size}", warns: true},
		{layers: "U = <${B}>; B = ${A}${NO}; A = 1", want: "<${B}>", warns: true},
		{layers: "U = ${A}; A = ${U}", want: "${A}", warns: true},
		{layers: "U = ${U}:/bin", want: "${U}:/bin", warns: true},
		{layers: "U = ${A:?}; A = ", want: "${A:?}", warns: true},
		{layers: "U = ${A}${A}${A}; A = " + large, want: "${A}${A}${A}", warns: true},
		{layers: "U = ${A}${A}; A = " + large, want: "${A}${A}", warns: true}, // too large only with its name

		// Limited text does not leave its layer. For secrets, see TestSecretOfAnotherLayer.
		{layers: "U = <${S}>; S = !s", want: "<s>"},
		{layers: "A = 1 | U = !${A}", want: "1"},
		{layers: "U = ${T} | T = t", allow: "T", want: "${T}", warns: true},
		{layers: "A = 1 | U = ${A}", allow: "U", want: "${A}"},
	} {
		for name, c := range map[string]*apiClient{"variables": {}, "dotnet": {delivery: delivery{dotnet: true}}} {
			if tc.allow != "" {
				c.limits = layerLimits{"l1": {tc.allow}}
			}
			ls := defaultLayers(c, tc.layers)
			got, warnings := ls.commandEnv()["U"], ls.warnings()
			if err := ls.validate(); err != nil || got != tc.want || (warnings != nil) != tc.warns {
				t.Errorf("%.80s as %s: got %.80q, %v, %q; want %q", tc.layers, name, got, err, warnings, tc.want)
			}
		}
	}

	// A key with a file of its own can be inserted, with its own references resolved.
	if got := defaultLayers(clientWithFiles("F=f"), "U = <${F}>; F = ${A}; A = 1").commandEnv()["U"]; got != "<1>" {
		t.Errorf("got %q, want the expanded value of the file", got)
	}

	// Of the files, only .env is resolved. A framework may resolve the others.
	for path, want := range map[string]string{"a.env": "U=1\n", "a.yml": "U: ${A}\n", "U=a": "${A}"} {
		if got, err := defaultLayers(clientWithFiles(path), "U = ${A}; A = 1").render(); err != nil || !strings.HasSuffix(string(got[0]), want) {
			t.Errorf("%s: got %q, %v; want %q", path, got, err, want)
		}
	}
}

// TestSecretOfAnotherLayer checks that no variable gets the text of a reference to a secret in place of
// the secret, and that nothing else is refused for it.
func TestSecretOfAnotherLayer(t *testing.T) {
	t.Parallel()
	for text, isRefused := range map[string]bool{
		"S = !s | U = ${S}":                    true,
		"U = ${S} | S = !s":                    true,
		"U = !${S} | S = !s":                   true,
		"S = !s; T = <${S}> | U = ${T}":        true,
		"U = !s | U = <${U}>":                  true,
		"S = !s | U = ${S:-x}":                 true,
		"S = !s | U = ${NO:-${S}}":             true,
		"S = !s | U = ${NO}${S}":               true,
		"S = !s; T = ${S} | U = ${NO}${T}":     true,
		"S = !${A}${NO}; A = 1 | U = ${S}":     true,
		"S = !s | U = ${V}; V = ${U}${NO}${S}": true,

		"S = !s | U = ${S}; S = !t":                   false,
		"S = !s | U = ${S} | U = 1":                   false,
		"S = !s | U = $${S}":                          false,
		"S = !s | U = ${NO}${A}$${S}; A = 1":          false,
		"S = !s | U = ${A:-${S}}; A = 1":              false,
		"pool = !s | U = ${A}/${pool-size}; A = 1":    false,
		"S = !s; U = ${S}${NO} | A = 1":               false,
		"S = !s | U = ${spring.datasource.url} ${NO}": false,
	} {
		for name, c := range map[string]*apiClient{
			"variables": {}, "dotnet": {delivery: delivery{dotnet: true}}, ".env": clientWithFiles("a.env"),
		} {
			ls := defaultLayers(c, text)
			_, syncErr := syncSpec{delivery: c.delivery}.render(withRevisions(ls))
			for _, err := range []error{ls.validate(), syncErr} {
				if (err != nil) != isRefused || isRefused && !strings.Contains(err.Error(), "-expand") {
					t.Errorf("%s as %s: got %v, want a refusal that names -expand = %t", text, name, err, isRefused)
				}
			}
		}
		if _, err := defaultLayers(clientWithFiles("a.yml"), text).render(); err != nil {
			t.Errorf("%s as YAML: got %v, want it as stored", text, err)
		}
	}
}

// withRevisions returns layers that look as if they had been fetched.
func withRevisions(ls layers) layers {
	ls = slices.Clone(ls)
	for i := range ls {
		ls[i].ETag = `"1"`
	}
	return ls
}

// TestServiceOutlivesSecretOfAnotherLayer checks that such a change leaves the service as it is, also
// after a restart, and fails -wait.
func TestServiceOutlivesSecretOfAnotherLayer(t *testing.T) {
	t.Parallel()
	n, base, prod := sharedNode(t), "foreign-base", "foreign-prod"
	s := newMaskShell(t, n, prod, map[string]string{"MASTER": "hunter22"})
	n.put(t, base, "LEVEL", "first")
	args := []string{"-healthy", "0s", base + "," + prod, "--", "sh", "-c", noteScript}
	svc := s.startService(args...)
	n.waitForState(t, base, stateRunning)
	s.wantExit(1, "", "set "+base+" LEVEL=${MASTER} -wait 1h", "-expand")
	svc.stop(7)

	svc = s.startService(args...)
	svc.waitForStderr("previous settings")
	n.put(t, base, "LEVEL", "last")
	svc.waitForNote("last")
	if notes := uniqueStrings(svc.readNotes()); !slices.Equal(notes, []string{"first", "last"}) {
		t.Errorf("the application has had %q, want only the good values", notes)
	}
}

// TestPasswordsSurviveRun checks that generated passwords reach the application unchanged, unless they
// name a setting.
func TestPasswordsSurviveRun(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	pieces := []string{"$", "{", "}", "${", "$${", "$$", "a", "B", "x9", "_", "-", ":-", ":?", "?", ":", "#", "HOST"}
	passwords := map[string]string{}
	for len(passwords) < 1000 {
		password := ""
		for range 3 + rng.IntN(10) {
			password += pieces[rng.IntN(len(pieces))]
		}
		hasAll := strings.Contains(password, "$") && strings.Contains(password, "{") && strings.Contains(password, "}")
		if hasAll && !regexp.MustCompile(`\$\{HOST(\}|:?[-?])`).MatchString(password) {
			passwords[fmt.Sprint("PASSWORD_", len(passwords))] = password
		}
	}

	n, ns := sharedNode(t), "passwords-survive"
	s := newShell(t, adminKey, n)
	n.patch(t, ns, fmt.Sprintf(`{"HOST":"db","URL":"//${HOST}/",%q:%q}`, recipientsKey, s.newAgeKey("key")))
	file, _ := formatEnvFile(passwords, false)
	selected := "-secret=" + strings.Join(slices.Sorted(maps.Keys(passwords))[:100], ",")
	s.okWithStderr("", file, "set", "-y", ns, selected)

	passwords["URL"] = "//db/"
	env := strings.Split(s.mustRun("run", "-once", ns, "--", "env"), "\n")
	for name, want := range passwords {
		if !slices.Contains(env, name+"="+want) {
			t.Errorf("%s=%s has not reached the application", name, want)
		}
	}
}

// TestExpandOlderCache checks that a cache without types is not expanded by guesswork.
func TestExpandOlderCache(t *testing.T) {
	t.Parallel()
	c := apiClient{delivery: delivery{expand: true}}
	ls := layers{c.prepareLayer(reference{ns: "web"}, layer{Values: map[string]string{"U": "${A}", "A": "1"}}).decrypt()}
	if err := ls.validate(); err == nil || !strings.Contains(err.Error(), "older version") {
		t.Errorf("got %v, want a refusal", err)
	}
	ls[0].delivery.expand = false
	if got := ls.commandEnv()["U"]; ls.validate() != nil || got != "${A}" {
		t.Errorf("without -expand: got %q, %v; want the stored value", got, ls.validate())
	}
}

// TestRunExpandRollsBack follows a service through a change to a setting that it refers to, and
// through the deletion of that setting.
func TestRunExpandRollsBack(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	base := "expand-base"
	prod := "expand-prod"
	n.put(t, base, "LEVEL", "level-${NUMBER}")
	n.put(t, prod, "NUMBER", "1")
	n.put(t, prod, "OTHER", "1")
	s, key := newShell(t, adminKey, n), n.addKey(t, prod, "app", "expand-*")
	svc := startRolling(t, key, n, "-expand", base+","+prod)
	n.waitForRollout(t, prod, rolloutComplete, 1)
	n.put(t, prod, "NUMBER", "2")
	svc.waitForNote("level-2")
	n.waitForRollout(t, prod, rolloutComplete, 1)

	s.mustFailRollout("rolled back in revision", "rm", prod, "NUMBER")
	if e := n.lastEvent(t, prod); !strings.Contains(e.Comment, "cannot expand a value of another layer") || n.get(t, prod, "NUMBER").Value != "2" {
		t.Errorf("got %+v, want a rollback that names no key of %s", e, base)
	}
	svc.waitForStderr("cannot expand LEVEL: it refers to a missing setting (NUMBER)")
	waitForStarts(t, []*service{svc}, "level-1 level-2")
}

func TestRunSuggestsExpandOnce(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "suggest-expand"
	n.put(t, ns, "A", "1")
	n.put(t, ns, "LEVEL", "1")
	script := strings.Replace(noteScript, `"$LEVEL"`, `$(sed -n 's/LEVEL=//p' a.properties)`, 1)
	svc := newShell(t, adminKey, n).startService("-healthy", "0s", "-file", "a.properties", ns, "--", "sh", "-c", script)
	svc.waitForNote("1")
	for _, level := range []string{"${A}", "${A}2"} {
		n.put(t, ns, "LEVEL", level)
		svc.waitForNote(level)
	}
	if stderr := svc.errorOutput(); strings.Count(stderr, "add -expand") != 1 {
		t.Errorf("got %q, want one warning", stderr)
	}
}
