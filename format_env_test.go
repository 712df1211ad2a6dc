// This file tests the .env parser against testdata/envfile.txt, and that shell quoting round-trips.

package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
)

// An envCase is one paragraph of testdata/envfile.txt, which documents the format.
type envCase struct {
	line   int // in testdata/envfile.txt
	file   []byte
	values map[string]string
	notes  []string // regular expressions
	errs   []string // regular expressions
	same   []string // other parsers that agree
}

func loadEnvCases(t *testing.T) (cases []*envCase) {
	t.Helper()
	c := &envCase{values: map[string]string{}}
	unquote := func(line int, s string) string {
		v, err := strconv.Unquote(s)
		if err != nil {
			t.Fatalf("testdata/envfile.txt:%d: %s: %v", line, s, err)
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
		case word == "error":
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
		settings, notes, err := parseEnvFile(c.file, maxFileValues)
		notes = append(notes, mixedQuoteNotes(settings)...)
		values := map[string]string{}
		for _, s := range settings {
			values[s.name] = s.value
		}
		if diff := gocmp.Diff(c.values, values); diff != "" {
			t.Errorf("testdata/envfile.txt:%d: values (-want +got):\n%s", c.line, diff)
		}
		var errs []string
		if err != nil {
			errs = strings.Split(asProblem(err).detail, "\n")
		}
		if diff := diffPatterns(c.notes, notes) + diffPatterns(c.errs, errs); diff != "" {
			t.Errorf("testdata/envfile.txt:%d: %s", c.line, diff)
		}
	}
}

// diffPatterns matches each message against its regular expression, and describes the first
// mismatch.
func diffPatterns(want, got []string) string {
	if len(want) != len(got) {
		return fmt.Sprintf("got %d messages, want %d: %q", len(got), len(want), got)
	}
	for i, re := range want {
		if !regexp.MustCompile(re).MatchString(got[i]) {
			return fmt.Sprintf("%q does not match %s", got[i], re)
		}
	}
	return ""
}

// TestShellQuoteRoundTrip checks that any value survives quoting followed by parsing.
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
			quote := []func(string) string{shellQuote, envQuote}[r.IntN(2)]
			printed += name + "=" + quote(value) + "\n"
		}
		got, err := parseEnvValues([]byte(printed))
		if diff := gocmp.Diff(want, got); diff != "" || err != nil {
			t.Fatalf("%q: %v (-want +got):\n%s", printed, err, diff)
		}
	}
}

// FuzzEnvFile checks that the parser never panics, returns only valid names, and parses its own
// quoted output back to the same settings.
func FuzzEnvFile(f *testing.F) {
	for _, seed := range []string{
		"A=1\nB='x' # c\n", "A=\"\\n\\\"\"\n", "A=\\\nB\n", "\ufeffA=1\r\n", "export A\n", "A='", `A="\`, "A='a'\"b\"c d\n",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		settings, notes, err := parseEnvFile(file, maxFileValues)
		if err != nil && (settings != nil || notes != nil) {
			t.Errorf("got settings %v and notes %q along with error %v", settings, notes, err)
		}
		printed := ""
		for _, s := range settings {
			if s.name == "" || strings.ContainsAny(s.name, " \t\n='\"") {
				t.Errorf("invalid name %q", s.name)
			}
			printed += s.name + "=" + envQuote(s.value) + "\n"
		}
		again, _, err := parseEnvFile([]byte(printed), maxFileValues)
		if err != nil || len(again) != len(settings) {
			t.Fatalf("%q parses as %v, but its quoted form %q does not: %v", file, settings, printed, err)
		}
		for i, s := range settings {
			if again[i].name != s.name || again[i].value != s.value {
				t.Errorf("%s=%q round-trips as %s=%q", s.name, s.value, again[i].name, again[i].value)
			}
		}
	})
}

// incompatibleParsers lists the dotenv parsers that misread value as "confman get" prints it.
func incompatibleParsers(value string) string {
	var names []string
	for _, r := range dotenvParsers {
		if value != "" && r.misreads(value, envQuote(value)) {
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
		`C:\data\`:          "dotenv dotenv-expand godotenv python-dotenv viper",
		`it's $5`:           "dotenv python-dotenv",
		`it's "5"`:          "dotenv dotenv-expand godotenv",
		"it's `5`":          "docker compose dotenv dotenv-expand phpdotenv python-dotenv",
		`http://${HOST}/`:   "dotenv-expand python-dotenv",
		`\\server\share`:    "python-dotenv",
		"a\r\nb":            "dotenv dotenv-expand godotenv phpdotenv python-dotenv viper",
		"costs\n$5":         "dotenv-expand phpdotenv",
		`pa$word9`:          "dotenv-expand",
		`$5`:                "dotenv-expand",
		`it's $(date)`:      "dotenv dotenv-expand python-dotenv",
		`$(date)`:           "dotenv-expand",
		`a\$`:               "dotenv-expand",
		`^(a|b)$`:           "",
		`5$ or $$`:          "",
		"AAAA\nAA==":        "phpdotenv",
		`a="`:               "phpdotenv",
		`a="b"`:             "",
		"blank \nbefore":    "viper",
	} {
		if got := incompatibleParsers(value); got != want {
			t.Errorf("incompatibleParsers(%q) = %q, want %q", value, got, want)
		}
	}
}

// TestEnvBareCarriageReturns checks that the error names the newlines, whatever the first line is.
func TestEnvBareCarriageReturns(t *testing.T) {
	t.Parallel()
	for _, first := range []string{`A=1`, `A=`, `A="1"`, `A='1'`, `A="1" `, `A="1" # c`, `A='1'x`, `# c`, `export A="1"`} {
		_, _, err := parseEnvFile([]byte(first+"\rB=\"2\"\r"), maxFileValues)
		if err == nil || !strings.Contains(asProblem(err).detail, msgCarriageReturn) {
			t.Errorf("%s: got %v, want an error about the carriage return", first, err)
		}
	}
}
