package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
)

// An envCase is a paragraph of testdata/envfile.txt, which says what its lines mean.
type envCase struct {
	line   int // in testdata/envfile.txt
	file   []byte
	values map[string]string
	notes  []string // regular expressions
	errs   []string // the same
	same   []string // programs that read the same
}

func loadEnvCases(t *testing.T) (cases []*envCase) {
	t.Helper()
	c := &envCase{values: map[string]string{}}
	unquote := func(at int, s string) string {
		v, err := strconv.Unquote(s)
		if err != nil {
			t.Fatalf("testdata/envfile.txt:%d: %s: %v", at, s, err)
		}
		return v
	}
	for i, line := range strings.Split(text(t, "testdata/envfile.txt")+"\n", "\n") {
		word, rest, _ := strings.Cut(line, " ")
		switch {
		case line == "":
			if c.file != nil {
				cases = append(cases, c)
			}
			c = &envCase{line: i + 2, values: map[string]string{}}
		case line[0] == '#':
		case word == ">":
			c.file = append(c.file, rest+"\n"...)
		case word == ">>":
			c.file = append(c.file, unquote(i+1, rest)...)
		case word == "note":
			c.notes = append(c.notes, rest)
		case word == "fault":
			c.errs = append(c.errs, rest)
		case word == "same":
			c.same = strings.Fields(rest)
		default:
			c.values[word] = unquote(i+1, rest)
		}
	}
	return cases
}

func TestParseEnvFile(t *testing.T) {
	t.Parallel()
	for _, c := range loadEnvCases(t) {
		settings, notes, err := parseEnvFile(c.file)
		values := map[string]string{}
		for _, s := range settings {
			values[s.name] = s.value
		}
		if diff := gocmp.Diff(c.values, values); diff != "" {
			t.Errorf("testdata/envfile.txt:%d: the values (-want +got):\n%s", c.line, diff)
		}
		var faults []string
		if err != nil {
			faults = strings.Split(asProblem(err).detail, "\n")
		}
		if diff := diffPatterns(c.notes, notes) + diffPatterns(c.errs, faults); diff != "" {
			t.Errorf("testdata/envfile.txt:%d: %s", c.line, diff)
		}
	}
}

// diffPatterns says how sentences differ from regular expressions, one for each.
func diffPatterns(want, got []string) string {
	if len(want) != len(got) {
		return fmt.Sprintf("%d sentences, want %d: %q", len(got), len(want), got)
	}
	for i, re := range want {
		if !regexp.MustCompile(re).MatchString(got[i]) {
			return fmt.Sprintf("%q does not match %s", got[i], re)
		}
	}
	return ""
}

// TestShellQuoteRoundTrip: what is printed is read back as it was, for any value.
func TestShellQuoteRoundTrip(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	pieces := []string{"'", `"`, `\`, "$X", "`", "\n", "\r\n", "\r", " ", "#", "=", ";", "\\n", "é", "\t", "C:\\", "\ufeff", "export A=1", "a", "\x00"}
	for range 5000 {
		want, printed := map[string]string{}, ""
		for i := range r.IntN(4) {
			name, value := fmt.Sprint("V", i), ""
			for range r.IntN(8) {
				value += pieces[r.IntN(len(pieces))]
			}
			want[name] = value
			printed += name + "=" + shellQuote(value) + "\n"
		}
		settings, _, err := parseEnvFile([]byte(printed)) // there are notes about lines in values
		got := map[string]string{}
		for _, s := range settings {
			got[s.name] = s.value
		}
		if diff := gocmp.Diff(want, got); diff != "" || err != nil {
			t.Fatalf("%q: %v (-want +got):\n%s", printed, err, diff)
		}
	}
}

// FuzzEnvFile: no text makes the reader fail, quote a value, or take more than a few looks at each byte.
func FuzzEnvFile(f *testing.F) {
	for _, seed := range []string{
		"A=1\nB='x' # c\n", "A=\"\\n\\\"\"\n", "A=\\\nB\n", "\ufeffA=1\r\n", "export A\n", "A='", `A="\`, "A='a'\"b\"c d\n",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		settings, notes, err := parseEnvFile(file)
		if err != nil && (settings != nil || notes != nil) {
			t.Errorf("%v and %q with the error %v", settings, notes, err)
		}
		printed := ""
		for _, s := range settings {
			if s.name == "" || strings.ContainsAny(s.name, " \t\n='\"") {
				t.Errorf("the name %q", s.name)
			}
			printed += s.name + "=" + shellQuote(s.value) + "\n"
		}
		again, _, err := parseEnvFile([]byte(printed))
		if err != nil || len(again) != len(settings) {
			t.Fatalf("%q is read as %v, and printed as %q: %v", file, settings, printed, err)
		}
		for i, s := range settings {
			if again[i].name != s.name || again[i].value != s.value {
				t.Errorf("%s=%q comes back as %s=%q", s.name, s.value, again[i].name, again[i].value)
			}
		}
	})
}

// incompatibleParsers returns the names of those who read a value in another way than get prints it.
func incompatibleParsers(value string) string {
	var names []string
	for _, r := range dotenvParsers {
		if value != "" && r.misreads(value, shellQuote(value)) {
			names = append(names, r.name)
		}
	}
	return strings.Join(names, " ")
}

func TestDotenvReaders(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]string{
		"":                  "",
		"two words # and $": "",
		"it's":              "",
		`say "hi" \o/`:      "",
		"line 1\nline 2\n":  "",
		`C:\data\`:          "dotenv godotenv python-dotenv viper",
		`it's $5`:           "dotenv python-dotenv",
		`it's "5"`:          "dotenv godotenv",
		"it's `5`":          "docker compose dotenv python-dotenv",
		`http://${HOST}/`:   "python-dotenv",
		`\\server\share`:    "python-dotenv",
		"a\r\nb":            "dotenv godotenv python-dotenv viper",
		"blank \nbefore":    "viper",
	} {
		if got := incompatibleParsers(value); got != want {
			t.Errorf("%q is misread by %q, want %q", value, got, want)
		}
	}
}
