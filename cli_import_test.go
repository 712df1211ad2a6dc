// Tests of import and export that testdata/script/import.txtar cannot express.

package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSuggestImport(t *testing.T) {
	t.Parallel()
	for input, want := range map[string]fileFormat{
		`{"a":{"b":1}}`:                      formatJSON,
		"{\"a\":1, // why\n}":                formatJSON,
		"server:\n  port: 80\n":              formatYAML,
		"# why\r\n---\r\n- a\r\n":            formatYAML,
		"[server]\nport = 80\n":              formatTOML,
		"title = \"x\"\n":                    formatTOML,
		"spring.datasource.url=x\n":          formatProperties,
		`url=https\://shop`:                  formatProperties,
		"! why\nkey value\n":                 formatProperties,
		`{"a":1,"b":[{}]}`:                   "",
		`{"a":`:                              "",
		`[{"key":"web/a.b","value":"MQ=="}]`: "",
		"A=1\nexport b='x.y=1'\nC = \"3\"\n": "",
		"A='\nserver:\n[x]\na.b=1\n'\nB=2":   "",
		"A=1\ufeffB=2":                       "",
		"":                                   "",
	} {
		got := suggestImport("web", []byte(input))
		if (got == "") != (want == "") || want != "" && !strings.Contains(got, "-format "+string(want)) {
			t.Errorf("%q: got %q, want the format %q", input, got, want)
		}
	}
}

// FuzzParseTyped checks that the body that clients send for an import decodes to what they encoded.
func FuzzParseTyped(f *testing.F) {
	f.Add(`{"a/b":{"value":"null","type":"json"},"c":{"value":""}}`)
	f.Add(`{"a":null}`)
	f.Fuzz(func(t *testing.T, body string) {
		values, err := parseTyped([]byte(body))
		if err != nil {
			return
		}
		b, err := marshalTyped(values)
		if again, _ := parseTyped(b); err != nil || !maps.Equal(values, again) {
			t.Errorf("got %v, %v; want %v", again, err, values)
		}
	})
}

func TestImportOffersEncryption(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.mustRun("set", "import-offer", recipientsKey+"="+"age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p")
	path := filepath.Join(t.TempDir(), "app.yaml")
	if err := os.WriteFile(path, []byte("db: {password: Tr0ub4dor3, host: h}"), 0o600); err != nil {
		t.Fatal(err)
	}
	accept := func(printed string) string {
		if strings.Contains(printed, "look like passwords: db/password. Encrypt them?") {
			return "y\n"
		}
		return ""
	}
	code, out := s.runInTerminal(accept, "import", "import-offer", path)
	if code != 0 || strings.Contains(out, "Tr0ub4dor3") || !isEncrypted(n.get(t, "import-offer", "db/password").Value) {
		t.Errorf("got exit code %d and %q, want db/password encrypted", code, out)
	}
}

// BenchmarkImportExport measures both commands, including process start, with the most keys that one
// revision can hold. The target is two seconds each.
func BenchmarkImportExport(b *testing.B) {
	keys := maxChanges
	if testing.Short() {
		keys = 100
	}
	values := map[string]typedValue{}
	for i := range keys {
		values[fmt.Sprintf("service%d/setting%d", i/50, i%50)] = typedValue{fmt.Sprintf("value number %d", i), "string"}
	}
	s := newShell(b, adminKey, startCluster(b, 1).leader())
	for _, name := range formatNames {
		text, err := renderDocument(fileFormat(name), values)
		if fileFormat(name) == formatEnv {
			text, err = exportNaming.render(values, envQuote, false)
		}
		if err != nil {
			b.Fatal(err)
		}
		ns, round := "", 0
		b.Run("import/format="+name, func(b *testing.B) {
			for b.Loop() {
				ns, round = fmt.Sprint(name, round), round+1
				if code, _, stderr := s.run(string(text), "import", ns, "-", "-format", name); code != 0 {
					b.Fatal(stderr)
				}
			}
		})
		b.Run("export/format="+name, func(b *testing.B) {
			if ns == "" {
				b.Skip("needs the import")
			}
			for b.Loop() {
				if _, stdout, stderr := s.run("", "export", ns, "-format", name); len(stdout) != len(text) {
					b.Fatalf("got %d bytes, want %d: %s", len(stdout), len(text), stderr)
				}
			}
		})
	}
}
