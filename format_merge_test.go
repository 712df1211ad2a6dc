// Tests of how layers merge into documents and variables.

package main

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// layersFrom returns the layers l0, l1 and so on, as c would deliver them.
func layersFrom(c *apiClient, all ...map[string]typedValue) (ls layers) {
	for i, values := range all {
		ls = append(ls, c.prepareLayer(reference{ns: fmt.Sprint("l", i)}, layer{Entries: values, ETag: `"1"`}).decrypt())
	}
	return ls
}

func clientWithFiles(paths ...string) *apiClient {
	c := new(apiClient)
	for _, path := range paths {
		if err := c.delivery.addFile(path); err != nil {
			panic(err)
		}
	}
	return c
}

func TestMergeLayers(t *testing.T) {
	t.Parallel()
	const labels = `labels json {"team":"a","example.org/a":"x","in":{"p":1,"q":2}}`
	const sinks = `L/S json [{"Name":"f","Path":"d"},{"N":1}]`
	for _, tc := range []struct {
		layers string // separated by |, with the keys of each as for typedValues, separated by ;
		want   string
		phrase string // of the only warning, or of the error if want is empty
		file   string
		allow  string // for the last layer
	}{
		// Identity.
		{layers: "a/b/c = dev | a.b.c = prod | a:b/c = last", want: "a/b/c = last"},
		{layers: "Db/Host = dev | db:host = prod", want: "Db/Host = prod", file: "AppSettings.Production.json"},
		{layers: "Db/Host = dev | db/host = prod", want: "Db/Host = dev; db/host = prod", phrase: "db/host does not override Db/Host"},
		{layers: "a/maxSize = 1 | a.max-size = 2", want: "a/maxSize = 1; a.max-size = 2", phrase: "a.max-size does not override a/maxSize"},
		{layers: "db/host = dev | DB_HOST = prod", want: "db/host = dev; DB_HOST = prod", phrase: "DB_HOST does not override db/host"},
		{layers: "db_host = dev | db.host = prod", want: "db_host = dev; db.host = prod", phrase: "db.host does not override db_host"},
		{layers: "user/name = a | username = b", want: "user/name = a; username = b"},
		{layers: "a.b = 1; a/b = 2 | a/b = 3", want: "a.b = 1; a/b = 3", phrase: "a.b and a/b name the same setting"},
		{layers: "a.b = 1; a/b = 2 | a:b = 3", phrase: "a:b could mean a.b or a/b"},
		{layers: "a/b = 1 | a.b = 2; a:b = 3", phrase: "a.b and a:b both refer to the key a/b"},
		{layers: "l/org.h = 1; m/org.h.SQL = 2 | l/org.h.SQL = 3; m.org.h = 4", want: "l/org.h = 1; m/org.h.SQL = 2; l/org.h.SQL = 3; m.org.h = 4"},
		{layers: "Db/Host = 1; db/host = 2", phrase: ".NET rejects", file: "appsettings.json"},
		{layers: "Hosts json [1]; Hosts:0 = 2", phrase: ".NET rejects", file: "appsettings.json"},
		{layers: "server/port = 1; server/tls = 2 | Server/host = h; Server/a/b = 3", want: "server/port = 1; server/tls = 2; Server/host = h; Server/a/b = 3",
			phrase: "sections of Server/a/b and server/port differ only in case"},
		{layers: "a/tls/on = 1 | a.TLS.ca = 2; a/x = 3", want: "a/tls/on = 1; a.TLS.ca = 2; a/x = 3", phrase: "differ only in case"},
		{layers: "server/port = 1 | Server/host = h", want: "server/port = 1; Server/host = h", file: "appsettings.json"},

		// __ between levels.
		{layers: "a/b/c number 1 | a__b.c = 2 | a__b__c = 3", want: "a/b/c number 3"},
		{layers: "a/b__c = 1; l/x.y = 1 | a__b__c = 2; l__x.y = 2", want: "a/b__c = 2; l/x.y = 2"},
		{layers: "Db/Host = dev | DB__HOST = prod", want: "Db/Host = prod", file: "appsettings.json"},
		{layers: "Db/Host = dev | DB__HOST = prod", want: "Db/Host = dev; DB__HOST = prod", phrase: "DB__HOST does not override Db/Host"},
		{layers: "a/b = 1; c = 2 | a__x = 3; c__d = 4; __ = 5; a__ = 6", want: "a/b = 1; c = 2; a__x = 3; c__d = 4; __ = 5; a__ = 6"},
		{layers: "a/b/c = 1 | a__b = 2", want: "a/b/c = 1; a__b = 2"},
		{layers: "a__b = 1 | a__b = 2", want: "a__b = 2"},
		{layers: "a__b = 1 | a/b = 2", want: "a__b = 1; a/b = 2", phrase: "a/b does not override a__b"},
		{layers: "a/b = 1; a__b = 2", want: "a/b = 1; a__b = 2", phrase: "a/b and a__b name the same setting"},
		{layers: "a.b = 1; a/b = 2 | a__b = 3", phrase: "a__b could mean a.b or a/b"},
		{layers: labels + " | labels__in__p = 3; labels__new = 4", want: `labels json {"team":"a","example.org/a":"x","in":{"p":3,"q":2}}; labels__new = 4`},
		{layers: "a/b = 1 | a__b = 2", allow: "A__B", want: "a/b = 2"},
		{layers: "a/b = 1 | a__b = 2", allow: "A_B", want: "a/b = 1"},

		// Items of an array.
		{layers: sinks + " | L:S:0:Path = p | l__s__1__n = 3", want: `L/S json [{"Name":"f","Path":"p"},{"N":3}]`, file: "appsettings.json"},
		{layers: sinks + " | L/S/1/Args/a.b = p; L__S__1__Args__c = q", want: `L/S json [{"Name":"f","Path":"d"},{"N":1,"Args":{"a.b":"p","c":"q"}}]`, file: "appsettings.json"},
		{layers: sinks + " | L__S__2__N = 3; L__S__01__N = 4", want: sinks + "; L__S__2__N = 3; L__S__01__N = 4", file: "appsettings.json"},
		{layers: sinks + " | L__S__0__Path = p; L:S:1:N = 2", want: sinks + "; L__S__0__Path = p; L:S:1:N = 2"},
		{layers: "H json [1,2] | H:0 = x", want: `H json ["x",2]`, phrase: "H:0 stays a string", file: "appsettings.json"},
		{layers: "H json [1] | H json [2]; H:0 = 3", phrase: ".NET rejects", file: "appsettings.json"},
		{layers: sinks + ` | L/S json [{"path":"p"}]`, want: `L/S json [{"path":"p"}]`, phrase: "drops L:S:0:Name;", file: "appsettings.json"},
		{layers: sinks + ` | L__S__0 = {"Path":"p"}`, want: `L/S json [{"Path":"p"},{"N":1}]`, phrase: "drops L:S:0:Name;", file: "appsettings.json"},
		{layers: sinks + ` | L/S json [{"Name":"c","Path":"p"}]`, want: `L/S json [{"Name":"c","Path":"p"}]`, file: "appsettings.json"},
		{layers: sinks + ` | L/S json [{"Path":"p"}]`, want: `L/S json [{"Path":"p"}]`},

		// Types.
		{layers: "a bool true; b number 1; c json [1] | a = false; b = 2.5; c = [2]", want: "a bool false; b number 2.5; c json [2]"},
		{layers: "a/b number 1 | a.b = 2 | a:b = -3", want: "a/b number -3"},
		{layers: "a number 1 | a = 1.20", want: "a = 1.20", phrase: "a stays a string"},
		{layers: "a number 1 | a = 007", want: "a = 007", phrase: "a stays a string"},
		{layers: "a number 1 | a = 9007199254740993", want: "a = 9007199254740993", phrase: "a stays a string"},
		{layers: "a bool true | a = 1", want: "a = 1", phrase: "type bool"},
		{layers: "a json [1] | a = null", want: "a = null", phrase: "type json"},
		{layers: "a bool true; b json null | a json null; b = [1] | a = false", want: "a = false; b = [1]"},
		{layers: "a = 1; b yaml x | a number 2; b = y", want: "a number 2; b = y"},

		// Parents.
		{layers: "db/host = h; x.y = 1 | db json {}; x json { }; new json {}", want: "db/host = h; x.y = 1; new json {}"},
		{layers: "db/host = h; db/port = 1 | db json null", want: "db json null", phrase: "db removes db/host, db/port"},
		{layers: "a/b/c = 1 | a.b json null", want: "a.b json null", phrase: "a.b removes a/b/c"},
		{layers: "Db/Host = 1 | db json null", want: "db json null", phrase: "db removes Db/Host", file: "appsettings.json"},
		{layers: "a json {}; b json null | a/x = 1; b/x = 2", want: "a/x = 1; b/x = 2"},
		{layers: "cache bool false | cache/ttl/s = 5", want: "cache/ttl/s = 5", phrase: "removes cache"},

		// Objects.
		{layers: labels + " | labels.team = b; labels/in/p = 3", want: `labels json {"team":"b","example.org/a":"x","in":{"p":3,"q":2}}`},
		{layers: labels + ` | labels json {"a/b":1,"in":{"q":3}}`, want: `labels json {"team":"a","example.org/a":"x","in":{"p":1,"q":3},"a/b":1}`},
		{layers: labels + ` | labels = {"team":"b"} | labels json {}`, want: `labels json {"team":"b","example.org/a":"x","in":{"p":1,"q":2}}`},
		{layers: `l/z = 1; l/team = a | l json {"team":"b","":2}`, want: `l json {"team":"b","z":"1","":2}`},
		{layers: labels + " | labels json null", want: "labels json null", phrase: "labels removes labels"},
		{layers: `a json {"x":1,"y":2} | a/x = 3`, want: "a/x number 3; a/y number 2"},
		{layers: `a json {"x":1,"y":2} | a = {"x":3}`, want: `a json {"x":3}`},

		// Lists.
		{layers: "a/h[0] number 1; a/h[1] number 2 | a.h[0] = 3", want: "a/h[0] number 3"},
		{layers: "h[0] = a; h[1] = b | h json [1]", want: "h json [1]"},
		{layers: "h[0] = a; h[1] = b | h = [1]", want: "h json [1]"},
		{layers: "h[0] = a; h[1] = b | h = c,d", want: "h = c,d", phrase: "h removes h[0], h[1]"},
		{layers: "a/h json [1,2] | a.h[0] = c", want: "a.h[0] = c"},
		{layers: "h[0] = a; h[1] = b | h[1] = c", want: "h[0] = a; h[1] = c"},
		{layers: "a/h json [1,2] | a.h[1].x = c", want: "a/h json [1,2]; a.h[1].x = c", phrase: "set the whole array"},
		{layers: "s[0].a = 1; s[0].b = 2; s[1].a = 3 | s[0].a = 4", want: "s[0].a = 4"},
		{layers: "s[0].p[0] = 1; s[1].p[0] = 2; s[1].p[1] = 3 | s[1].p[0] = 4", want: "s[0].p[0] = 1; s[1].p[0] = 4"},
		{layers: "e[0] = a; e[404] = b | e[0] = c; e[500] = d", want: "e[0] = c; e[404] = b; e[500] = d"},

		// -allow.
		{layers: "a/b = 1 | a.b = 2", allow: "A_B", want: "a/b = 2"},
		{layers: "h[0] = 1; h[1] = 2 | h json [3]", allow: "H", phrase: "would replace h[0]"},
		{layers: "db/host = h | db json null", allow: "DB", phrase: "would replace db/host"},
		{layers: "path = 1 | PATH = 2", allow: "PATH", want: "path = 2", file: "appsettings.json"},
		{layers: `l json {"a/b":1,"c":2} | l/c = 3`, allow: "L_C", want: `l json {"a/b":1,"c":3}`},
		{layers: `l/c = 2 | l json {"a/b":1,"c":3}`, allow: "L", phrase: "would replace l/c"},
	} {
		var all []map[string]typedValue
		for text := range strings.SplitSeq(tc.layers, " | ") {
			all = append(all, typedValues(strings.Split(text, "; ")...))
		}
		if tc.file == "" {
			tc.file = "app.yaml"
		}
		c := clientWithFiles(tc.file)
		if tc.allow != "" {
			c.limits = layerLimits{fmt.Sprint("l", len(all)-1): {tc.allow}}
		}
		ls := layersFrom(c, all...)
		err, notes := ls.validate(), ls.warnings()
		if tc.want == "" {
			if err == nil || !strings.Contains(err.Error(), tc.phrase) {
				t.Errorf("%s: got error %v, want %q", tc.layers, err, tc.phrase)
			}
			continue
		}
		if diff := cmp.Diff(typedValues(strings.Split(tc.want, "; ")...), ls.output().files[0]); diff != "" || err != nil {
			t.Errorf("%s: error %v (-want +got):\n%s", tc.layers, err, diff)
		}
		if len(notes) != min(len(tc.phrase), 1) || !strings.Contains(strings.Join(notes, ""), tc.phrase) {
			t.Errorf("%s: got warnings %q, want %q", tc.layers, notes, tc.phrase)
		}
	}
}

func TestDotnetFileSeparators(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ keys, want, ignored string }{
		{"ConnectionStrings__Default = a; L/a__b.c = b", "ConnectionStrings:Default = a; L/a__b.c = b", ""},
		{"L/Min/Default = a; L__Min = b; H json [1]; H__1 = c", "L/Min/Default = a; L:Min = b; H json [1]; H:1 = c", ""},
		{"__a = 1; a__ = 2; a____b = 3; c/__d = 4; a___b = 5", "__a = 1; a__ = 2; a____b = 3; c/__d = 4; a:_b = 5", ""},
		{"db/host = a; Db__Host = b; Db__Port = c", "db/host = a; Db__Host = b; Db:Port = c", "Db__Host"},
		{"H json [1]; H__0 = a", "", "H__0"},
		{"a/b json {}; a__b = 1", "", "a__b"},
		{"a:b/c = 1; a__b = 2", "", "a__b"},
		{"a:b = 1; a__b/c = 2", "", ""},
		{"a:b__c = 1; a__b:c = 2", "", "a:b__c, a__b:c"},
	} {
		if tc.want == "" {
			tc.want = tc.keys
		}
		values := typedValues(strings.Split(tc.keys, "; ")...)
		contents, err := layersFrom(clientWithFiles("appsettings.json", "other.json"), values).render()
		if err != nil {
			t.Fatalf("%s: %v", tc.keys, err)
		}
		for i, want := range []string{tc.want, tc.keys} {
			if diff := cmp.Diff(typedValues(strings.Split(want, "; ")...), mustParseDocument(t, formatJSON, string(contents[i]))); diff != "" {
				t.Errorf("%s, file %d (-want +got):\n%s", tc.keys, i, diff)
			}
		}
		notes := strings.Join(layersFrom(clientWithFiles("appsettings.json"), values).warnings(), "\n")
		if got := strings.Join(found(notes, `ignores (.*?);`), ""); got != tc.ignored {
			t.Errorf("%s: got the warnings %q, want one about %q", tc.keys, notes, tc.ignored)
		}
	}
}

// randomDotnetKeys returns keys that often name the same setting, each with a value of its own.
func randomDotnetKeys(r *rand.Rand) map[string]typedValue {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	values := map[string]typedValue{}
	for i := range 1 + r.IntN(4) {
		key := pick("a", "A")
		for range r.IntN(3) {
			key += pick("__", "__", "/", ":") + pick("b", "0")
		}
		values[key] = typedValue{fmt.Sprintf(pick(`"v%d"`, `"v%d"`, `["v%d"]`, `{"b":"v%d","0":{}}`), i), "json"}
	}
	return values
}

// TestColonsLoseNothing checks that writing __ as a colon never loses a value or breaks a file.
func TestColonsLoseNothing(t *testing.T) {
	t.Parallel()
	r, file := seededRand(t), managedFile{path: "appsettings.json", format: formatJSON}
	for range slowRounds(2000, 200_000) {
		values := randomDotnetKeys(r)
		if _, err := renderDocument(formatJSON, values); err != nil {
			continue
		}
		written, duplicates := withColons(values)
		_, errBefore := file.render(values)
		_, errAfter := file.render(written)
		text := mustRenderDocument(t, formatJSON, written)
		breaksRendering := errBefore == nil && errAfter != nil
		if strings.Count(text, `"v`) != len(values) || breaksRendering {
			t.Fatalf("%v became %s: %v", values, text, errAfter)
		}
		for key := range written {
			if isFlat := !strings.Contains(key, "/"); (isFlat && hasDotnetLevels(key)) != slices.Contains(duplicates, key) {
				t.Fatalf("%v: got the key %s, and the duplicates %q", values, key, duplicates)
			}
		}
	}
}

// TestLayersAgree overrides settings under random spellings, and expects the last value of each in
// variables, in diff, and once in every file format.
func TestLayersAgree(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	for range slowRounds(200, 20_000) {
		var all []map[string]typedValue
		hasLevels := false              // some key has __, which plain variables and .env files pass on as it is
		want := map[string]typedValue{} // by variable name
		for range 2 + r.IntN(3) {
			values, used := map[string]typedValue{}, map[string]bool{}
			for range 1 + r.IntN(8) {
				key := pick("app", "db")
				for range r.IntN(3) {
					key += pick("/", ".", ":") + pick("pool", "http")
				}
				key += pick("/", ".", ":") + pick("url", "size", "on")
				name := envName(key)
				if used[name] {
					continue
				}
				v := []typedValue{{fmt.Sprint(r.IntN(100)), "number"}, {pick("true", "false"), "bool"}, {pick("a", "1.20", "no"), "string"}}[r.IntN(3)]
				if _, overrides := want[name]; overrides && r.IntN(3) == 0 {
					key, hasLevels = strings.ReplaceAll(settingID(key), "/", "__"), true
				}
				values[key], used[name] = v, true
				if r.IntN(2) == 0 { // as "confman set" stores it
					values[key] = typedValue{v.Value, "string"}
					if want[name].Type != v.Type {
						v.Type = "string"
					}
				}
				want[name] = v
			}
			all = append(all, values)
		}

		check := func(what string, got map[string]typedValue, hasTypes bool) {
			t.Helper()
			byName := map[string]typedValue{}
			for key, v := range got {
				name := strings.ReplaceAll(envName(key), "__", "_")
				if !hasTypes {
					v.Type = want[name].Type
				}
				byName[name] = v
			}
			if len(got) != len(want) || !maps.Equal(byName, want) {
				t.Fatalf("%s of %v:\ngot  %v\nwant %v", what, all, got, want)
			}
		}
		checkVariables := func(what string, env map[string]string) {
			t.Helper()
			values := map[string]typedValue{}
			for name, value := range env {
				values[name] = typedValue{Value: value}
			}
			check(what, values, false)
		}
		plain := layersFrom(new(apiClient), all...)
		if !hasLevels {
			checkVariables("variables", plain.commandEnv())
		}
		dotnet := new(apiClient)
		dotnet.delivery.dotnet = true
		checkVariables("-env dotnet", layersFrom(dotnet, all...).commandEnv())
		compared, _, _ := plain.mergedVariables()
		check("diff", typedValuesOf(plain.entriesOf(compared)), true)

		files := []string{"a.env", "a.json", "appsettings.json", "a.yaml", "a.toml", "a.properties"}
		if hasLevels {
			files = files[1:]
		}
		contents, err := layersFrom(clientWithFiles(files...), all...).render()
		if err != nil {
			t.Fatalf("%v: %v", all, err)
		}
		for i, path := range files {
			format, _ := formatOfPath(path)
			f, err := parseFile(format, contents[i], 0)
			if err != nil {
				t.Fatalf("%s: %v", path, err)
			}
			check(path, f.values, !slices.Contains([]fileFormat{formatEnv, formatProperties}, format))
		}
	}
}

// TestItemOverrides changes random leaves of random nested arrays in .NET's spellings. Like .NET, the
// result must differ from the first layer in exactly those settings.
func TestItemOverrides(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	var generate func(depth int) docNode
	generate = func(depth int) docNode {
		isLeaf := depth == 0
		if !isLeaf && depth < 3 {
			isLeaf = r.IntN(3) == 0
		}
		if isLeaf {
			return docNode{kind: kindString, text: "old"}
		}
		n := docNode{kind: []nodeKind{kindArray, kindObject}[r.IntN(2)]}
		for _, name := range []string{"Name", "a.b", "0"}[:1+r.IntN(3)] {
			child := generate(depth - 1)
			child.name = name
			n.children = append(n.children, child)
		}
		return n
	}
	c := new(apiClient)
	c.delivery.dotnet = true
	for range slowRounds(300, 30_000) {
		all := []map[string]typedValue{{}}
		if err := generate(3).flatten("Root", all[0]); err != nil {
			t.Fatal(err)
		}
		want := layersFrom(c, all...).commandEnv()
		for range 1 + r.IntN(3) {
			values := map[string]typedValue{}
			for _, name := range slices.Sorted(maps.Keys(want)) {
				if r.IntN(3) > 0 {
					continue
				}
				key := strings.ReplaceAll(name, "__", []string{"__", ":", "/"}[r.IntN(3)])
				if r.IntN(2) == 0 {
					key = strings.ToUpper(key)
				}
				want[name] = fmt.Sprint("new", r.Int())
				values[key] = typedValue{want[name], "string"}
			}
			all = append(all, values)
		}
		if o := layersFrom(c, all...).output(); !maps.Equal(o.env, want) || o.notes != nil || o.err != nil {
			t.Fatalf("%v:\ngot  %v, %q, %v\nwant %v", all, o.env, o.notes, o.err, want)
		}
	}
}
