package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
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
	faults []string // the same
	same   []string // programs that read the same
}

func envCases(t *testing.T) (cases []*envCase) {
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
			c.faults = append(c.faults, rest)
		case word == "same":
			c.same = strings.Fields(rest)
		default:
			c.values[word] = unquote(i+1, rest)
		}
	}
	return cases
}

func TestEnvFiles(t *testing.T) {
	t.Parallel()
	for _, c := range envCases(t) {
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
			faults = strings.Split(problemOf(err).detail, "\n")
		}
		if diff := unlike(c.notes, notes) + unlike(c.faults, faults); diff != "" {
			t.Errorf("testdata/envfile.txt:%d: %s", c.line, diff)
		}
	}
}

// unlike says how sentences differ from regular expressions, one for each.
func unlike(want, got []string) string {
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

// TestEnvFilesElsewhere: other programs read the files as their cases say.
func TestEnvFilesElsewhere(t *testing.T) {
	long(t)
	t.Parallel()
	const loaded = `set -a; . ./env; exec env -0`
	readers := map[string][]string{
		"sh":      {"sh", "-c", loaded},
		"bash":    {"bash", "-c", loaded},
		"node":    {"node", "--env-file=env", "-e", `for (const [k, v] of Object.entries(process.env)) process.stdout.write(k + "=" + v + "\0")`},
		"python":  {"python3", "-c", `import dotenv, os; os.environ.clear(); dotenv.load_dotenv("env"); print("".join(f"{k}={v}\0" for k, v in os.environ.items()), end="")`},
		"compose": {"docker", "compose", "config", "--format", "json"},
	}
	for _, c := range envCases(t) {
		for _, name := range c.same {
			command := readers[name]
			path, err := exec.LookPath(command[0])
			if err != nil || name == "python" && exec.Command(path, "-c", "import dotenv").Run() != nil || name == "compose" && exec.Command(path, "compose", "version").Run() != nil {
				t.Logf("%s is not here", name)
				continue
			}
			dir := t.TempDir()
			writeFile(t, filepath.Join(dir, "env"), string(c.file))
			writeFile(t, filepath.Join(dir, "compose.yaml"), "services: {a: {image: a, env_file: env}}\n")
			cmd := exec.Command(path, command[1:]...)
			cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir}
			out, err := cmd.Output()
			if err != nil {
				t.Errorf("testdata/envfile.txt:%d: %s: %v", c.line, name, err)
				continue
			}
			if name == "compose" {
				out = composed(t, out)
			}
			for key, value := range c.values {
				if !bytes.Contains(append([]byte{0}, out...), []byte("\x00"+key+"="+value+"\x00")) {
					t.Errorf("testdata/envfile.txt:%d: %s does not read %s as %q", c.line, name, key, value)
				}
			}
		}
	}
}

// composed returns the environment in what docker compose config prints.
func composed(t *testing.T, config []byte) (env []byte) {
	t.Helper()
	var doc struct {
		Services map[string]struct{ Environment map[string]string }
	}
	if err := json.Unmarshal(config, &doc); err != nil {
		t.Fatal(err)
	}
	for k, v := range doc.Services["a"].Environment {
		env = append(env, k+"="+strings.ReplaceAll(v, "$$", "$")+"\x00"...)
	}
	return env
}

// TestEnvFileQuoted: what is printed is read back as it was, for any value.
func TestEnvFileQuoted(t *testing.T) {
	t.Parallel()
	r := seeded(t)
	pieces := []string{"'", `"`, `\`, "$X", "`", "\n", "\r\n", "\r", " ", "#", "=", ";", "\\n", "é", "\t", "C:\\", "\ufeff", "export A=1", "a", "\x00"}
	for range 5000 {
		want, printed := map[string]string{}, ""
		for i := range r.IntN(4) {
			name, value := fmt.Sprint("V", i), ""
			for range r.IntN(8) {
				value += pieces[r.IntN(len(pieces))]
			}
			want[name] = value
			printed += name + "=" + quote(value) + "\n"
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
			printed += s.name + "=" + quote(s.value) + "\n"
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

// TestEnvFileLong: the time to read a file grows with its length and no faster. Otherwise one of these takes many minutes.
func TestEnvFileLong(t *testing.T) {
	notShort(t)
	t.Parallel()
	for _, part := range []string{
		"A='\n", "A=\"\n", "A=\"\\\n", "A=''\"\n", "\ufeff", "A=\\\n", "x\n", "export A\n", "A='x' y\n", "A=$B\n", "a=\"'\"'\n", "A=\\\\\n", `\u`, "'\"\n=", "\r", "A=\\\nb", "A=1;",
	} {
		settings, notes, err := parseEnvFile([]byte(strings.Repeat(part, 1<<20/len(part))))
		if len(settings) > 2 || len(notes) > 51 || err != nil && len(problemOf(err).detail) > 10_000 {
			t.Errorf("%q gives %d settings, %d notes and a long error: %.100v", part, len(settings), len(notes), err)
		}
	}
}

// misreaders returns the names of those who read a value in another way than get prints it.
func misreaders(value string) string {
	var names []string
	for _, r := range dotenvReaders {
		if value != "" && r.misreads(value, quote(value)) {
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
		if got := misreaders(value); got != want {
			t.Errorf("%q is misread by %q, want %q", value, got, want)
		}
	}
}

// TestDotenvElsewhere: the real libraries read all that get does not name as it is meant, and name nothing needlessly.
func TestDotenvElsewhere(t *testing.T) {
	long(t)
	t.Parallel()
	r, dir := seeded(t), t.TempDir()
	pieces := []string{"a", "b c", " ", "'", `"`, `\`, "$", "${A}", "$A", "{", "}", "`", "#", "\n", "\r", "=", `\n`, "é", "\t", `C:\d`, "://"}
	values := make([]string, 4000)
	for i := range values {
		for range r.IntN(8) {
			values[i] += pieces[r.IntN(len(pieces))]
		}
		text, err := linesOf(map[string]string{"A": values[i], "B": "it's the next one", "C": `"c"`}, false)
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(dir, fmt.Sprint(i)), text)
	}

	for _, reader := range dotenvReaders {
		read := dotenvElsewhere(t, reader.name, dir, len(values))
		if read == nil {
			t.Logf("%s is not here", reader.name)
			continue
		}
		needless := 0
		for i, value := range values {
			isRight := read[i]["A"] == value && read[i]["B"] == "it's the next one" && read[i]["C"] == `"c"`
			isNamed := value != "" && reader.misreads(value, quote(value))
			if !isRight && !isNamed {
				t.Errorf("%s reads %q as %q, and get does not say so", reader.name, value, read[i])
			}
			if isRight && isNamed {
				needless++
			}
		}
		if needless > len(values)/100 {
			t.Errorf("%s reads %d values as they are meant that get names", reader.name, needless)
		}
	}
}

// dotenvElsewhere has a library read files, which are called 0, 1 and so on. It returns nil if the library cannot be had here.
func dotenvElsewhere(t *testing.T, library, dir string, files int) (read []map[string]string) {
	t.Helper()
	here, n := t.TempDir(), fmt.Sprint(files)
	run := func(name string, args ...string) []byte {
		cmd := exec.Command(name, args...)
		cmd.Dir, cmd.Env = here, append(os.Environ(), "A=", "GOFLAGS=-mod=mod", "GOWORK=off")
		out, err := cmd.Output()
		if err != nil {
			t.Logf("%s %q: %v", name, args, err)
			return nil
		}
		return out
	}

	var out []byte
	switch library {
	case "docker compose":
		services := map[string]any{}
		for i := range files {
			services[fmt.Sprint("s", i)] = map[string]string{"image": "a", "env_file": filepath.Join(dir, fmt.Sprint(i))}
		}
		config, err := json.Marshal(map[string]any{"services": services})
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(here, "compose.json"), string(config))
		command := []string{"docker", "compose"}
		if _, err := exec.LookPath("docker-compose"); err == nil {
			command = []string{"docker-compose"}
		}
		out = run(command[0], append(command[1:], "-f", "compose.json", "config", "--format", "json")...)
		if len(out) == 0 { // or it is too old for this
			return nil
		}
		var doc struct {
			Services map[string]struct{ Environment map[string]string }
		}
		if err := json.Unmarshal(out, &doc); err != nil {
			t.Fatal(err)
		}
		for i := range files {
			environment := doc.Services[fmt.Sprint("s", i)].Environment
			for name, value := range environment {
				environment[name] = strings.ReplaceAll(value, "$$", "$")
			}
			read = append(read, environment)
		}
		return read
	case "dotenv":
		run("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "dotenv@18.0.10")
		out = run("node", "-e", `const all = []
			for (let i = 0; i < process.argv[2]; i++) all.push(require("dotenv").parse(require("fs").readFileSync(process.argv[1] + "/" + i)))
			console.log(JSON.stringify(all))`, dir, n)
	case "python-dotenv":
		script := `import dotenv, json, logging, os, sys
logging.disable()
all = []
for i in range(int(sys.argv[2])):
    os.environ.clear()
    dotenv.load_dotenv(sys.argv[1] + "/" + str(i))
    all.append(dict(os.environ))
print(json.dumps(all))`
		out = run("python3", "-c", script, dir, n)
		if out == nil {
			out = run("/usr/bin/python3", "-c", script, dir, n) // for which Debian has the library
		}
	case "godotenv", "viper":
		writeFile(t, filepath.Join(here, "go.mod"), "module reads\n")
		writeFile(t, filepath.Join(here, "main.go"), `package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/joho/godotenv"
	"github.com/spf13/viper"
)

func main() {
	var all []map[string]string
	for i := 0; ; i++ {
		name := fmt.Sprint(os.Args[1], "/", i)
		if _, err := os.Stat(name); err != nil {
			break
		}
		read, _ := godotenv.Read(name)
		if os.Args[2] == "viper" {
			v := viper.New()
			v.SetConfigFile(name)
			v.SetConfigType("env")
			v.ReadInConfig()
			read = map[string]string{"A": v.GetString("A"), "B": v.GetString("B"), "C": v.GetString("C")}
		}
		all = append(all, read)
	}
	json.NewEncoder(os.Stdout).Encode(all)
}
`)
		run("go", "get", "github.com/joho/godotenv@v1.5.1", "github.com/spf13/viper@v1.21.0")
		out = run("go", "run", ".", dir, library)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(out, &read); err != nil || len(read) != files {
		t.Fatalf("%s has read %d files: %v", library, len(read), err)
	}
	return read
}
