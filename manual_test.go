//go:build integration

// Tests that run the commands and programs printed in the manual.

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// TestAlone: without a file one node serves in a fresh directory, makes a key once and prints a command that works. It finds both again.
func TestAlone(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t)
	printed := func(line string) (found []string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			text, err := os.ReadFile(n.out)
			if found = regexp.MustCompile("(?m)^" + line + "$").FindStringSubmatch(string(text)); found == nil {
				return fmt.Errorf("no line %q in %q (%v)", line, text, err)
			}
			return nil
		})
		return found
	}

	n.startStandalone()
	key := printed(`admin key (cm_[A-Za-z0-9_-]{43}), saved in data/node1/admin.key`)[1]
	if kept, err := os.ReadFile(filepath.Join(n.data, "admin.key")); err != nil || strings.TrimSpace(string(kept)) != key {
		t.Errorf("admin.key holds %q, printed is %q (%v)", kept, key, err)
	}
	sh := exec.Command("sh", "-c", printed(`curl .*`)[0])
	sh.Dir = t.TempDir() // it works from anywhere
	if text, err := sh.CombinedOutput(); err != nil || !strings.Contains(string(text), `"value":"hello"`) {
		t.Errorf("%q: %v\n%s", sh.Args, err, text)
	}
	n.signal(syscall.SIGHUP)
	eventually(t, waitTimeout, func() error {
		if !strings.Contains(n.logOutput(), `level=WARN msg="ignoring SIGHUP: no configuration file to reload"`) {
			return errors.New("SIGHUP leaves no line in the log")
		}
		return nil
	})
	n.signal(os.Interrupt)
	n.waitForExit()

	if err := os.Remove(n.out); err != nil {
		t.Fatal(err)
	}
	n.startStandalone()
	printed(`open ` + n.url + `/ and sign in with the admin key in data/node1/admin.key`)
	eventually(t, waitTimeout, n.checkReady)
	a, err := do("GET", n.url+keyPath("demo", "greeting")+"?raw", "", "", "Authorization", "Bearer "+key)
	if err != nil || string(a.body) != "hello" {
		t.Errorf("after the restart: %v, %v", a, err)
	}
	n.stop()
	text, err := os.ReadFile(n.out)
	if err != nil || strings.Contains(string(text)+n.logOutput(), key) {
		t.Errorf("a later start, or a log, shows the key: %s%s (%v)", text, n.logOutput(), err)
	}
}

// leaveVolumes is how a shell in a namespace of its own lets go of the volumes that other tests have mounted. They would stay in use as long as it runs.
const leaveVolumes = "grep -o '^/dev/loop[0-9]* [^ ]*/mnt ' /proc/mounts | cut -d ' ' -f 2 | xargs -r umount -l 2>/dev/null\n"

// TestManualCommands runs the commands of each page in order, as they are printed, on the ports and in the directories that they
// name: each page has a machine of its own, made of namespaces. They must print what the page shows. With -update the page is
// changed instead.
func TestManualCommands(t *testing.T) {
	t.Parallel()
	runConcurrently(t, pages(t), func(t *testing.T, page string) {
		all := manualBlocks(t, page)
		if len(all) == 0 {
			return
		}
		if (page == "docs/operations.md" || page == "docs/install.md" || page == "docs/run.md") && os.Getuid() != 0 {
			t.Fatal("it makes users, and so needs root")
		}
		stage, ok := pageSetup[page]
		if !ok {
			stage = pageSetup[""]
		}
		printed := runBlocks(t, all, stage)
		if *update {
			s := text(t, page)
			for i, b := range all {
				if got := printed[i]; !b.matches(got) {
					s = strings.Replace(s, "```sh\n"+b.text+"```\n```\n"+b.output+"```\n", "```sh\n"+b.text+"```\n```\n"+got+"```\n", 1)
				}
			}
			if err := os.WriteFile(page, []byte(s), 0o644); err != nil {
				t.Fatal(err)
			}
			all = manualBlocks(t, page)
		}
		comparePrinted(t, page, all, printed)
	})
}

// TestReadmeInProject: the commands of README.md also work as printed in a project that has a directory data. Another program has port 5000 there, as on a Mac.
func TestReadmeInProject(t *testing.T) {
	t.Parallel()
	all := manualBlocks(t, "README.md")
	printed := runBlocks(t, all, `
mkdir data
echo own >data/own.csv
python3 -m http.server 5000 --bind 127.0.0.1 >/dev/null 2>&1 &
until (exec 3<>/dev/tcp/127.0.0.1/5000) 2>/dev/null; do sleep 0.1; done
`+pageSetup["README.md"])
	for i, out := range printed {
		printed[i] = strings.NewReplacer("127.0.0.1:5002", "127.0.0.1:5000", "127.0.0.1:5003", "127.0.0.1:5001").Replace(out)
	}
	comparePrinted(t, "README.md", all, printed)
}

// runBlocks runs blocks of the manual on a machine of their own, behind the commands of stage, and returns what each prints.
func runBlocks(t *testing.T, all []manualBlock, stage string) (printed []string) {
	t.Helper()
	own := []string{"-m", "-n", "-u", "-p", "-f", "--kill-child", "--mount-proc"}
	if os.Getuid() != 0 {
		own = append(own, "-r")
	}
	if out, err := exec.Command("unshare", append(own, "ip", "link", "set", "lo", "up")...).CombinedOutput(); err != nil {
		t.Fatalf("this needs namespaces, and so root or a kernel that gives them to users: %v: %s", err, out)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	script := leaveVolumes + "cd " + dir + "; PATH=" + dir + ":$PATH:" + toolDir + "; ip link set lo up; exec 2>&1\n" + stage
	for _, b := range all {
		script += "printf '\\036'\n" + b.text
	}
	script += "printf '\\036'\n"
	for _, d := range []string{"testdata", "deploy"} {
		if err := os.CopyFS(filepath.Join(dir, d), os.DirFS(d)); err != nil {
			t.Fatal(err)
		}
	}
	writeFile(t, filepath.Join(dir, ".curlrc"), "no-progress-meter\n")     // as on a terminal
	if err := os.Symlink(exe, filepath.Join(dir, "confman")); err != nil { // this binary is the program, see TestMain
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", append(own, "bash", "-c", script)...)
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+manualNode, "HOME="+dir)
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.Output()
	out = regexp.MustCompile("confman: (?:"+slowServerPattern+")\n").ReplaceAll(out, nil)
	out = bytes.ReplaceAll(out, []byte(dir), []byte("/root")) // the home
	printed = strings.Split(strings.ReplaceAll(string(out), "\r", ""), "\x1e")
	for i, s := range printed {
		if s != "" && !strings.HasSuffix(s, "\n") { // a value alone
			printed[i] += "\n"
		}
	}
	if err != nil || len(printed) != len(all)+2 {
		t.Fatalf("%d of %d blocks were run: %v\n%s", len(printed)-1, len(all), err, out)
	}
	return printed[1 : len(all)+1]
}

// comparePrinted compares what blocks of a page have printed with what it shows.
func comparePrinted(t *testing.T, page string, all []manualBlock, printed []string) {
	t.Helper()
	for i, b := range all {
		if !b.matches(printed[i]) {
			diff := cmp.Diff(strings.Split(mask(b.output), "\n"), strings.Split(mask(printed[i]), "\n"))
			t.Errorf("%s:%d prints\n%s\n(-manual +printed, without what differs each time):\n%s", page, b.line, printed[i], diff)
		}
	}
}

// matches reports whether the block's commands printed what the manual shows. There, "..." stands
// for any text within a line, and on a line of its own for any number of lines.
func (b manualBlock) matches(printed string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(mask(b.output)) {
		if line == "...\n" {
			pattern.WriteString(`(?:.*\n)*`)
		} else {
			pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), `\.\.\.`, `.*`))
		}
	}
	return b.hidden || regexp.MustCompile(`\A`+pattern.String()+`\z`).MatchString(mask(printed))
}

// printedAnew is what the same commands print differently each time.
var printedAnew = regexp.MustCompile(`[0-9a-f]{64}|\d{4}-\d\d-\d\dT[0-9:.]+Z|\b[A-Z2-7]{26}\b|cm_[A-Za-z0-9_-]{43}|valid until [0-9-]+|age1[0-9a-z]{58}|"nextCursor":"[^"]*"|\d+ s ago|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [-+]\d\d:\d\d|Date: .*|Content-Length: \d+|` +
	`(?:Staleness-Ms: |"stalenessMs":|"lastContactMs":|"diskFreeBytes":|"term":|size=|process )-?\d+|"(?:version|role|leader|leaderId)":"[^"]*"|took=\S+|node node\d has`)

func mask(s string) string { return printedAnew.ReplaceAllString(s, "~") }

// otherPrograms are bash functions in place of the programs that had the settings. They print what these print in testdata/peers, and write what they are
// given into the file got.
const otherPrograms = `
given() {
	for word; do
		[ -e "${word#--file=}" ] && cat "${word#--file=}"
		echo "$word"
	done
	case "$*" in *" -" | *encrypt*) cat ;; esac
}
for name in vault doppler infisical sops aws kubectl; do
	eval "$name() {
		case \"\$*\" in
		*' put'* | *' upload '* | *' set '* | encrypt* | apply*) given \"\$@\" >>got ;;
		*) cat $PEERS/\${OUTPUT:-$name}.json ;;
		esac
	}"
done
`

// linesOfSection returns the commands that a section of docs/migration.md lists.
func linesOfSection(t *testing.T, heading string) []string {
	t.Helper()
	_, section, _ := strings.Cut(text(t, "docs/migration.md"), "\n## "+heading+"\n")
	_, list, _ := strings.Cut(section, "```console\n")
	list, _, isThere := strings.Cut(list, "\n```")
	if !isThere {
		t.Fatalf("docs/migration.md lists no commands below %s", heading)
	}
	return strings.Split(list, "\n")
}

// TestMove: each line of the manual brings settings from another program into a namespace, or back, with all that is odd in a value.
func TestMove(t *testing.T) {
	t.Parallel()
	requireTool(t, "jq")
	n := sharedCluster(t).leader()
	s := newShell(t, adminKey, n)
	recipient := s.newAgeKey("age.key")
	peers, err := filepath.Abs("testdata/peers")
	if err != nil {
		t.Fatal(err)
	}
	run := func(line string) {
		t.Helper()
		cmd := exec.Command("bash", "-o", "pipefail", "-c", otherPrograms+line)
		cmd.Dir = s.dir
		cmd.Env = append(os.Environ(), s.env...)
		cmd.Env = append(cmd.Env, "PATH="+s.binDir()+":"+os.Getenv("PATH"), "PEERS="+peers)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", line, err, out)
		}
	}

	const password = "it's $HOME \"q\" \\n\nline 2"
	for i, line := range linesOfSection(t, "Migrate to Confman") {
		ns := fmt.Sprint("moved-", i)
		s.mustRun("set", ns, "AGE_RECIPIENTS="+recipient)
		output := ""
		if _, kind, isKubernetes := strings.Cut(line, "kubectl get "); isKubernetes {
			kind, _, _ = strings.Cut(kind, " ")
			output = "OUTPUT=" + kind + "\n"
		}
		run(output + strings.Replace(line, "confman set web", "confman set "+ns, 1))
		for key, want := range map[string]string{"DB_HOST": "10.0.0.7", "DB_PASSWORD": password, "DB_POOL": "20"} {
			if got := s.mustRun("get", ns, key); got != want {
				t.Errorf("%s: %s is %q, want %q", line, key, got, want)
			}
			isSecret := strings.HasPrefix(n.get(t, ns, key).Value, "-----BEGIN AGE")
			if isSecret != strings.HasSuffix(line, "-secret") {
				t.Errorf("%s: that %s is sealed is %v", line, key, isSecret)
			}
		}
	}

	asJSON, err := json.Marshal(password)
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range linesOfSection(t, "Migrate away from Confman") {
		run(strings.ReplaceAll(line, "confman get web", "confman get moved-0"))
		name := filepath.Join(s.dir, "got")
		got, err := os.ReadFile(name)
		if err != nil || !strings.Contains(string(got), string(asJSON)) {
			t.Errorf("%s: the other program gets %s, %v", line, got, err)
		}
		os.Remove(name)
	}
}

// A loop is a program that runs a loop of the manual. Its settings have a number, which only grows.
type loop struct {
	name string
	cmd  *exec.Cmd

	mu      sync.Mutex // guards the rest
	has     int
	back    []string // where it went back to older settings
	said    []string
	restore bool // the next step back is that to a backup
}

var numbered = regexp.MustCompile(`NUMBER\W+(\d+)`)

// listen reads what the program prints, until its end.
func (f *loop) listen(out io.Reader) {
	for lines := bufio.NewScanner(out); lines.Scan(); {
		f.mu.Lock()
		f.said = append(f.said, lines.Text())
		if m := numbered.FindStringSubmatch(lines.Text()); m != nil {
			has, _ := strconv.Atoi(m[1]) // digits
			if has <= f.has && !f.restore {
				f.back = append(f.back, fmt.Sprintf("from %d to %d", f.has, has))
			}
			if has < f.has {
				f.restore = false
			}
			f.has = has
		}
		f.mu.Unlock()
	}
}

// TestManualLoops runs the loops of the manual that keep a program up to date, while nodes are stopped, killed and paused, and the cluster is made anew
// from a backup. After each of these they get the newest settings, and never older ones than they had.
func TestManualLoops(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	var urls []string
	for _, n := range c.nodes {
		urls = append(urls, n.url)
	}
	number := 0
	set := func() {
		t.Helper()
		number++
		eventually(t, waitTimeout, func() error {
			a, err := do("PUT", c.live()[0].url+keyPath("web", "NUMBER"), adminKey, fmt.Sprintf(`{"value":%d}`, number))
			if err == nil && a.status/100 != 2 {
				err = errors.New(a.String())
			}
			return err
		})
	}
	set()

	var all []*loop
	dir := t.TempDir()
	written := manualWatchLoops(t)
	for language, command := range map[string][]string{"python": {"python3", "-u", "loop.py"}, "ts": {"node", "loop.mjs"}} {
		writeFile(t, filepath.Join(dir, command[len(command)-1]), written[language])
		f := &loop{name: language, cmd: exec.Command(command[0], command[1:]...)}
		f.cmd.Dir = dir
		f.cmd.Env = append(os.Environ(), "CONFMAN_URL="+strings.Join(urls, ","), "CONFMAN_KEY="+readerKey)
		out, err := f.cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		f.cmd.Stderr = f.cmd.Stdout
		if err := f.cmd.Start(); err != nil {
			t.Fatal(err)
		}
		go f.listen(out)
		defer f.cmd.Wait()
		defer f.cmd.Process.Kill()
		all = append(all, f)
	}
	upToDate := func(after string) {
		t.Helper()
		set()
		for _, f := range all {
			eventually(t, waitTimeout, func() error {
				f.mu.Lock()
				defer f.mu.Unlock()
				if f.has != number {
					return fmt.Errorf("%s: %s has %d, not %d; it says %q", after, f.name, f.has, number, f.said[max(0, len(f.said)-5):])
				}
				return nil
			})
		}
	}
	upToDate("the start")

	lasts := time.Duration(rounds(0, 60)) * time.Second
	began := time.Now()
	for round := 0; round == 0 || time.Since(began) < lasts; round++ {
		n := c.nodes[round%3]
		n.stop()
		upToDate(n.id + " was stopped")
		n.start()
		c.waitReady()

		leader := c.leader()
		leader.kill()
		upToDate(leader.id + ", which led, was killed")
		leader.start()
		c.waitReady()

		n = c.followers()[0]
		n.pause()
		set()
		n.resume()
		upToDate(n.id + " was paused")
	}

	b := c.nodes[0].backup(t, "?consistent")
	upToDate("a backup was taken")
	c.stop()
	for _, f := range all {
		f.mu.Lock()
		f.restore = true
		f.mu.Unlock()
	}
	first := c.nodes[0]
	for _, n := range c.nodes {
		if err := os.RemoveAll(n.data); err != nil {
			t.Fatal(err)
		}
	}
	if code, _, stderr := runNode(t, t.TempDir(), append(slices.Clone(first.args), "-restore", b.file)...); code != 0 {
		t.Fatalf("-restore: exit status %d, %s", code, stderr)
	}
	first.start()
	c.waitReady()
	for _, n := range c.nodes[1:] {
		n.start()
	}
	c.waitReady()
	upToDate("the cluster was made anew from a backup")

	for _, f := range all {
		f.mu.Lock()
		if len(f.back) > 0 {
			t.Errorf("%s went back %q", f.name, f.back)
		}
		f.mu.Unlock()
	}
}

// TestGreetsWithFile: a server that has a configuration file and makes its own key shows key and link to whoever starts it on a terminal, and keeps them out of a
// log. The printed request works, with a certificate that nobody knows, too.
func TestGreetsWithFile(t *testing.T) {
	t.Parallel()
	s := newHomeShell(t)
	var none *testCert
	authority := none.issue(t, "authority", nil)
	authority.issue(t, "api", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")} }).write(t, filepath.Join(s.dir, "api.crt"), filepath.Join(s.dir, "api.key"), authority)
	s.writeSingleNodeConfig(t, `"Tls": {"Cert": "api.crt", "Key": "api.key"}`)

	code, out := s.runInTerminal(func(printed string) string {
		request := regexp.MustCompile(`(?m)^curl .*\r$`).FindString(printed)
		if request == "" {
			return ""
		}
		link := regexp.MustCompile(`https://\S+/ca=[0-9a-f]{64}`).FindString(printed)
		if out := s.mustRun("login", link); !strings.HasPrefix(out, "you are admin (role admin) at 127.0.0.1:") {
			t.Errorf("login with %q prints %s", link, out)
		}
		sh := exec.Command("sh", "-c", strings.TrimSpace(request))
		sh.Dir = s.dir
		if answer, err := sh.CombinedOutput(); err != nil || !strings.Contains(string(answer), `"value":"hello"`) {
			t.Errorf("%s: %v, %s", request, err, answer)
		}
		return "\x03"
	}, "-config", "confman.json")
	if code != 0 {
		t.Errorf("exit status %d, %s", code, out)
	}
}
