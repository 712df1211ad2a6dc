//go:build integration

// Tests that run the commands and programs printed in the manual.

package main

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// TestStandaloneFirstStart checks that a server without a configuration file generates an admin key
// on first start, prints a working curl command, and keeps both key and data across a restart.
func TestStandaloneFirstStart(t *testing.T) {
	t.Parallel()
	n := newStandaloneNode(t)
	waitForLine := func(line string) (match []string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			out, err := os.ReadFile(n.out)
			lines := completeLines(string(out))
			if match = regexp.MustCompile("(?m)^" + line + "$").FindStringSubmatch(lines); match == nil {
				return fmt.Errorf("no line matches %q in %q (%v)", line, out, err)
			}
			return nil
		})
		return match
	}

	n.startStandalone()
	key := waitForLine(`admin key (cm_[A-Za-z0-9_-]{43}), saved in data/node1/admin.key`)[1]
	if saved, err := os.ReadFile(filepath.Join(n.data, "admin.key")); err != nil || strings.TrimSpace(string(saved)) != key {
		t.Errorf("admin.key = %q, %v; want the printed key %q", saved, err, key)
	}
	sh := exec.Command("sh", "-c", waitForLine(`curl .*`)[0])
	sh.Dir = t.TempDir() // the command must work from any directory
	if out, err := sh.CombinedOutput(); err != nil || !strings.Contains(string(out), `"value":"hello"`) {
		t.Errorf("%q: %v\n%s", sh.Args, err, out)
	}
	n.signal(syscall.SIGHUP)
	eventually(t, waitTimeout, func() error {
		if !strings.Contains(n.logOutput(), `level=WARN msg="ignoring SIGHUP: no configuration file to reload"`) {
			return errors.New("no SIGHUP warning in the log")
		}
		return nil
	})
	n.signal(os.Interrupt)
	n.waitForExit()

	if err := os.Remove(n.out); err != nil {
		t.Fatal(err)
	}
	n.startStandalone()
	waitForLine(`open ` + n.url + `/ and sign in with the admin key in data/node1/admin.key`)
	eventually(t, waitTimeout, n.checkReady)
	resp, err := do("GET", n.url+keyPath("demo", "greeting")+"?raw", "", "", "Authorization", "Bearer "+key)
	if err != nil || string(resp.body) != "hello" {
		t.Errorf("GET after restart: got %v, %v; want hello", resp, err)
	}
	n.stop()
	out, err := os.ReadFile(n.out)
	if err != nil || strings.Contains(string(out)+n.logOutput(), key) {
		t.Errorf("the admin key appears in the log or in the output of a restart: %s%s (%v)", out, n.logOutput(), err)
	}
}

// leaveVolumes is a shell command that unmounts other tests' volumes in a new mount namespace,
// which would otherwise keep them busy until the shell exits.
const leaveVolumes = "grep -o '^/dev/loop[0-9]* [^ ]*/mnt ' /proc/mounts | cut -d ' ' -f 2 | xargs -r umount -l 2>/dev/null\n"

// alarmsScript defines two checks that exit the shell if they fail. checkSecrets bypasses a page's
// wrapper of confman, which may hide the exit status. checkLogs searches the page's directory.
const alarmsScript = `
pageDirectory=$PWD
checkSecrets() { command confman secrets || exit 1; }
searchLogs() { grep -rsI --exclude-dir=testdata "$1" "$pageDirectory"; }
checkLogs() {
	if [ -z "$(searchLogs level=INFO)" ]; then echo "found no server's log"; exit 1; fi
	if searchLogs level=ERROR | grep .; then exit 1; fi
}
`

// secretsUnchecked lists the pages after which "confman secrets" fails, with the reason.
var secretsUnchecked = map[string]string{
	"docs/reference/configuration.md": "it has no login",
	"docs/reference/sharing.md":       "it shows what an unfinished unshare leaves behind",
}

// pagesContinued maps a page to the one whose examples it continues.
var pagesContinued = map[string]string{"docs/leavers.md": "docs/secrets.md"}

// pagesOnHosts need systemd, so each has a test of its own in main_machines_test.go.
var pagesOnHosts = []string{"docs/first-week.md", "docs/install.md", "docs/operations.md", "docs/recovery.md", "docs/run.md", "docs/sso.md"}

// TestManualCommands runs each page's commands verbatim and in order, and compares their output
// with the page. Each page gets its own Linux namespaces, so it can use fixed ports and paths. With
// -update, the test rewrites the page's output instead. A page must also raise no alarm.
func TestManualCommands(t *testing.T) {
	t.Parallel()
	runConcurrently(t, pages(t), func(t *testing.T, page string) {
		blocks := manualBlocks(t, page)
		if len(blocks) == 0 || slices.Contains(pagesOnHosts, page) || page == containerGuide {
			return
		}
		setup, ok := pageSetup[page]
		if !ok {
			setup = pageSetup[""]
		}
		if earlier := pagesContinued[page]; earlier != "" {
			for _, b := range manualBlocks(t, earlier) {
				setup += b.text
			}
		}
		checks := "checkLogs\n"
		if secretsUnchecked[page] == "" {
			checks += "checkSecrets\n"
		}
		outputs := runBlocks(t, append(blocks, manualBlock{text: checks}), alarmsScript+setup)
		if *update {
			s := text(t, page)
			for i, b := range blocks {
				if got := outputs[i]; !b.matches(got) {
					for _, newline := range []string{"\n", "\n   "} { // the block may be in a list
						withOutput := func(output string) string {
							return strings.ReplaceAll("```sh\n"+b.text+"```\n```\n"+output+"```", "\n", newline)
						}
						s = strings.Replace(s, withOutput(b.output), withOutput(got), 1)
					}
				}
			}
			if err := os.WriteFile(page, []byte(s), 0o644); err != nil {
				t.Fatal(err)
			}
			blocks = manualBlocks(t, page)
		}
		checkBlockOutputs(t, page, blocks, outputs)
	})
}

// TestReadmeInProject checks that the README's commands also work in a project that already has a
// data directory, and with port 5000 taken, as it is on macOS.
func TestReadmeInProject(t *testing.T) {
	t.Parallel()
	blocks := manualBlocks(t, "README.md")
	outputs := runBlocks(t, blocks, `
mkdir data
echo own >data/own.csv
python3 -m http.server 5000 --bind 127.0.0.1 >/dev/null 2>&1 &
until (exec 3<>/dev/tcp/127.0.0.1/5000) 2>/dev/null; do sleep 0.1; done
`+pageSetup["README.md"])
	for i, out := range outputs {
		outputs[i] = strings.NewReplacer("127.0.0.1:5002", "127.0.0.1:5000", "127.0.0.1:5003", "127.0.0.1:5001").Replace(out)
		outputs[i] = regexp.MustCompile(`.* level=WARN .*\n|.*(in use|is taken).*\n`).ReplaceAllString(outputs[i], "") // about the port and the directory
	}
	checkBlockOutputs(t, "README.md", blocks, outputs)
}

// TestManualApprovalsAfterAccess follows the two guides on one server. Every command of the second
// must succeed, and Ana must keep her grants and need no other API key.
func TestManualApprovalsAfterAccess(t *testing.T) {
	t.Parallel()
	start, rest, _ := strings.Cut(text(t, "docs/access.md"), "\n## Give existing hosts")
	blocks := slices.DeleteFunc(manualBlocks(t, "docs/access.md"), func(b manualBlock) bool {
		return b.line > strings.Count(start, "\n")
	})

	script := "set -e\n"
	// The rest of the first guide waits for rollouts, so only take the names of its API keys.
	for _, name := range found(rest, `confman key add (\S+)`) {
		script += "confman key add " + name + "\n"
	}
	for _, b := range manualBlocks(t, "docs/approvals.md") {
		script += b.text
	}
	// The reader skips one command, saves Ana's API key instead, and proposals have other IDs.
	for pattern, replacement := range map[string]string{
		`confman key add ana .*`: `(onLaptopOf ana; grep -o 'cm_[^"]*' ~/.config/confman/servers.json) >ana.key`,
		`approve \d+`:            `approve $(bo proposals | awk 'NR == 2 {print $1}')`,
	} {
		script = regexp.MustCompile(pattern).ReplaceAllLiteralString(script, replacement)
	}
	script += "ana set shop-dev POOL=5\n"
	runBlocks(t, append(blocks, manualBlock{text: script}), pageSetup["docs/access.md"])
}

// runBlocks runs the setup script and then the blocks in new Linux namespaces. It returns the
// output of each block.
func runBlocks(t *testing.T, blocks []manualBlock, setup string) (outputs []string) {
	t.Helper()
	unshareFlags := []string{"-m", "-n", "-u", "-p", "-f", "--kill-child", "--mount-proc"}
	if os.Getuid() != 0 {
		unshareFlags = append(unshareFlags, "-r")
	}
	if out, err := exec.Command("unshare", append(unshareFlags, "ip", "link", "set", "lo", "up")...).CombinedOutput(); err != nil {
		t.Fatalf("need root or unprivileged user namespaces: %v: %s", err, out)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	script := leaveVolumes + "cd " + dir + "; PATH=" + dir + ":$PATH:" + toolDir + "; ip link set lo up; exec 2>&1\n" + setup
	for _, b := range blocks {
		script += "printf '\\036'\n" + b.text
	}
	script += "printf '\\036'\n"
	for _, d := range []string{"testdata", "deploy"} {
		if err := os.CopyFS(filepath.Join(dir, d), os.DirFS(d)); err != nil {
			t.Fatal(err)
		}
	}
	writeFile(t, filepath.Join(dir, ".curlrc"), "no-progress-meter\n")     // as on a terminal
	if err := os.Symlink(exe, filepath.Join(dir, "confman")); err != nil { // TestMain runs the test binary as confman
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", append(unshareFlags, "bash", "-c", script)...)
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+manualNode, "HOME="+dir)
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.Output()
	out = slowServerLine.ReplaceAll(out, nil)
	out = bytes.ReplaceAll(out, []byte(dir), []byte("/root")) // the home directory in the manual
	outputs = strings.Split(strings.ReplaceAll(string(out), "\r", ""), "\x1e")
	for i, s := range outputs {
		if s != "" && !strings.HasSuffix(s, "\n") { // a bare value has no trailing newline
			outputs[i] += "\n"
		}
	}
	if err != nil || len(outputs) != len(blocks)+2 {
		t.Fatalf("ran %d of %d blocks: %v\n%s", len(outputs)-1, len(blocks), err, out)
	}
	return outputs[1 : len(blocks)+1]
}

// checkBlockOutputs reports the blocks whose output differs from the page.
func checkBlockOutputs(t *testing.T, page string, blocks []manualBlock, outputs []string) {
	t.Helper()
	for i, b := range blocks {
		if !b.matches(outputs[i]) {
			diff := cmp.Diff(strings.Split(mask(b.output), "\n"), strings.Split(mask(outputs[i]), "\n"))
			t.Errorf("%s:%d printed\n%s\nmasked diff (-manual +got):\n%s", page, b.line, outputs[i], diff)
		}
	}
}

// matches reports whether output matches the output shown in the manual. In the manual, "..."
// matches any text within a line or, on a line of its own, any number of lines.
func (b manualBlock) matches(output string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(mask(b.output)) {
		if line == "...\n" {
			pattern.WriteString(`(?:.*\n)*`)
		} else {
			pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), `\.\.\.`, `.*`))
		}
	}
	return b.hidden || regexp.MustCompile(`\A`+pattern.String()+`\z`).MatchString(mask(output))
}

// volatileOutput matches output that changes from run to run, such as hashes, times and keys.
var volatileOutput = regexp.MustCompile(`[0-9a-f]{64}|\d{4}-\d\d-\d\dT[0-9:.]+Z|\b[A-Z2-7]{26}\b|cm_[A-Za-z0-9_-]{43}|"salt":"[\w-]{22}"|valid until [0-9-]+|` +
	`age1[0-9a-z]{58}|"nextCursor":"[^"]*"|\d+ s ago|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [-+]\d\d:\d\d|` +
	`Date: .*|Content-Length: \d+|` +
	`(?:Staleness-Ms: |"stalenessMs":|"lastContactMs":|"diskFreeBytes":|"term":|size=|process )-?\d+|` +
	`"(?:version|role|leader|leaderId)":"[^"]*"|took=\S+|node node\d has`)

func mask(s string) string { return volatileOutput.ReplaceAllString(s, "~") }

// toolStubsScript defines bash stubs for the tools in the migration guide. Read commands print the
// recorded output in testdata/peers. Write commands append their input to the file "got" and their
// arguments to "args"; the first one fails if $FAIL is set.
//
// The stubs imitate these behaviours:
//   - "infisical export" applies personal overrides by default (Infisical/cli, export.go).
//   - "infisical secrets set" refuses values other than strings (Infisical/cli, util/secrets.go).
//   - "doppler secrets upload" prints the secrets unless it is silent (Doppler's CLI, secrets.go).
//   - "aws --cli-input-json" cannot read a pipe (aws/aws-cli, issue 5982).
const toolStubsScript = `
stub() {
	case "$*" in
	*' put'* | *' upload '* | *' set '* | *encrypt*) ;;
	'infisical export'*--secret-overriding=false*) cat $PEERS/$1.json; return ;;
	'infisical export'*) sed s/10.0.0.7/localhost/ $PEERS/$1.json; return ;;
	*) cat $PEERS/${OUTPUT:-$1}.json; return ;;
	esac
	echo "$*" >>args
	if [ -n "$FAIL" ] && [ ! -e got ]; then touch got; return 1; fi
	local file=${@: -1}
	file=${file#--file=} file=${file#file://}
	case "$*" in
	*' -' | sops*) cat ;;
	aws*) [ -f "$file" ] && cat "$file" ;;
	infisical*) jq -e 'all(type == "string")' "$file" >/dev/null && cat "$file" ;;
	doppler*--silent*) cat "$file" ;;
	doppler*) tee /dev/stderr <"$file" ;;
	esac >>got
}
for name in vault doppler infisical sops aws kubectl; do eval "$name() { stub $name \"\$@\"; }"; done
`

// migrationCommands returns the commands listed in a section of docs/migration.md.
func migrationCommands(t *testing.T, heading string) []string {
	t.Helper()
	_, section, _ := strings.Cut(text(t, "docs/migration.md"), "## "+heading+"\n")
	_, list, _ := strings.Cut(section, "```console\n")
	list, _, ok := strings.Cut(list, "\n```")
	if !ok {
		t.Fatalf("docs/migration.md has no commands under %q", heading)
	}
	return strings.Split(list, "\n")
}

// TestMigrationGuide runs each command in the migration guide and checks that values with special
// characters survive the migration in both directions.
func TestMigrationGuide(t *testing.T) {
	t.Parallel()
	requireTool(t, "jq")
	n := sharedCluster(t).leader()
	s := newShell(t, adminKey, n)
	recipient := s.newAgeKey("age.key")
	peers, err := filepath.Abs("testdata/peers")
	if err != nil {
		t.Fatal(err)
	}
	tmp := t.TempDir()
	try := func(line string) ([]byte, error) {
		cmd := exec.Command("bash", "-o", "pipefail", "-c", toolStubsScript+line)
		cmd.Dir = s.dir
		cmd.Env = append(os.Environ(), s.env...)
		cmd.Env = append(cmd.Env, "PATH="+s.binDir()+":"+os.Getenv("PATH"), "PEERS="+peers, "TMPDIR="+tmp)
		return cmd.CombinedOutput()
	}
	run := func(line string) {
		t.Helper()
		if out, err := try(line); err != nil || bytes.Contains(out, []byte("line 2")) {
			t.Errorf("%s: got %v, want success without the password in the output\n%s", line, err, out)
		}
	}

	const password = "it's $HOME \"q\" \\n\nline 2"
	for i, line := range migrationCommands(t, "Migrate to Confman") {
		ns := fmt.Sprint("moved-", i)
		s.mustRun("set", ns, "AGE_RECIPIENTS="+recipient)
		output := ""
		if _, kind, isKubernetes := strings.Cut(line, "kubectl get "); isKubernetes {
			kind, _, _ = strings.Cut(kind, " ")
			output = "OUTPUT=" + kind + "\n"
		}
		command := output + strings.Replace(line, "confman set web", "confman set "+ns, 1)
		encryptsAll := strings.HasSuffix(line, "-secret")
		if !encryptsAll {
			const advice = " -secret=DB_PASSWORD"
			if out, err := try(command); err == nil || !bytes.Contains(out, []byte(advice)) {
				t.Errorf("%s: got %v, want a failure that suggests%s\n%s", line, err, advice, out)
			}
			command += advice
		}
		run(command)
		values := map[string]string{"DB_HOST": "10.0.0.7", "DB_PASSWORD": password, "DB_POOL": "20"}
		if output != "" {
			values["keystore.jks_BASE64"] = "/u3+7QAAAAI="
		}
		for key, want := range values {
			if got := s.mustRun("get", ns, key); got != want {
				t.Errorf("%s: %s is %q, want %q", line, key, got, want)
			}
			encrypted := strings.HasPrefix(n.get(t, ns, key).Value, "-----BEGIN AGE")
			if encrypted != (encryptsAll || key == "DB_PASSWORD") {
				t.Errorf("%s: %s encrypted = %v, want %v", line, key, encrypted, !encrypted)
			}
		}
	}

	asJSON, err := json.Marshal(password)
	if err != nil {
		t.Fatal(err)
	}
	n.request(t, "PATCH", "/api/v1/config/moved-0", `{"WORKERS": 4}`)
	run("echo 4711 | confman set moved-0 -type number -secret PIN")
	for _, line := range migrationCommands(t, "Migrate away from Confman") {
		if strings.Contains(line, "consul kv") { // see TestMigrationFromConsul
			continue
		}
		line = strings.NewReplacer("get web", "get moved-0", "export web", "export moved-0").Replace(line)
		run(line)
		name := filepath.Join(s.dir, "got")
		got, err := os.ReadFile(name)
		if err != nil || !strings.Contains(string(got), string(asJSON)) {
			t.Errorf("%s: the tool received %s, %v; want %s", line, got, err, asJSON)
		}
		storesJSON := strings.Contains(line, "vault") || strings.Contains(line, "sops")
		if storesJSON && (!strings.Contains(string(got), `"PIN": 4711`) || strings.Contains(string(got), "AGE_RECIPIENTS")) {
			t.Errorf("%s: the tool received %s, want PIN as a number and no recipients", line, got)
		}
		os.Remove(name)
		if args := text(t, filepath.Join(s.dir, "args")); strings.Contains(args, "line 2") {
			t.Errorf("%s: the password is in the tool's arguments: %s", line, args)
		}
		if _, err := try("FAIL=1\n" + line); err == nil {
			t.Errorf("%s: succeeded although the tool failed", line)
		}
		os.Remove(name)
		if left, _ := os.ReadDir(tmp); len(left) > 0 {
			t.Errorf("%s: left temporary files: %v", line, left)
		}
	}
}

// A migration runs the lines of the migration guide between a node and a real Consul or Vault.
type migration struct {
	*shell
	t    *testing.T
	node *node
	tool string
}

// startMigration starts a node on which the user can decrypt every secret, and a tool's server.
func startMigration(t *testing.T, env []string, tool string, args ...string) migration {
	t.Helper()
	requireTool(t, "jq")
	n := startCluster(t, 1).leader()
	m := migration{newShell(t, adminKey, n), t, n, tool}
	m.env = append(m.env, env...)
	m.env = append(m.env, "PATH="+m.binDir()+":"+os.Getenv("PATH"), "KEY="+adminKey)
	m.sh("confman share -y -always '*' ana " + m.newAgeKey("age.key"))

	server := exec.Command(requireTool(t, tool), args...)
	server.Dir = m.dir
	server.Env = m.env
	server.Stderr = t.Output()
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		server.Process.Kill()
		server.Wait()
	})
	eventually(t, waitTimeout, func() error {
		_, err := m.try(tool + " kv put secret/ready a=1")
		return err
	})
	return m
}

// line returns the guide's line for the tool under a heading.
func (m migration) line(heading string) string {
	m.t.Helper()
	for _, line := range migrationCommands(m.t, heading) {
		if strings.Contains(line, m.tool+" kv ") {
			return strings.ReplaceAll(line, "http://127.0.0.1:5000", m.node.url)
		}
	}
	m.t.Fatalf("docs/migration.md has no line for %s under %q", m.tool, heading)
	return ""
}

// try runs a script that can use the guide's function leftovers, and returns its standard output.
func (m migration) try(script string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command("bash", "-ec", migrationCommands(m.t, "Cut over")[0]+"\n"+script)
	cmd.Dir = m.dir
	cmd.Env = m.env // the developer's variables could select their own Consul or Vault
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, &stderr)
	}
	return strings.TrimSuffix(string(out), "\n"), err
}

// sh runs a script that must succeed.
func (m migration) sh(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	if err != nil {
		m.t.Fatal(err)
	}
	return out
}

func (m migration) wantOutput(script, want string) {
	m.t.Helper()
	if got := m.sh(script); got != want {
		m.t.Errorf("%s: got %q, want %q", script, got, want)
	}
}

// wantHarmless checks that lines print and change nothing if their first command fails or finds
// nothing.
func (m migration) wantHarmless(printSource string, lines ...string) {
	m.t.Helper()
	printState := printSource + "; confman ls -json"
	before := m.sh(printState)
	for _, line := range lines {
		_, rest, _ := strings.Cut(line, " | ")
		for _, first := range []string{"false", "echo '[]'", "echo '{}'"} {
			if out, _ := m.try(first + " | " + rest); out != "" {
				m.t.Errorf("%s | %s: got the output %q", first, rest, out)
			}
		}
	}
	m.wantOutput(printState, before)
}

// wantSeparate checks that an API key for one namespace cannot read another.
func (m migration) wantSeparate(own, other string) {
	m.t.Helper()
	key := m.sh("confman key add " + own + " -namespaces " + own)
	for ns, want := range map[string]int{own: http.StatusOK, other: http.StatusForbidden} {
		if got := consulRequest(m.t, m.node, "GET", "kv/"+ns+"/PASSWORD", key, ""); got.status != want {
			m.t.Errorf("the API key of %s reads %s: got %v, want %d", own, ns, got, want)
		}
	}
}

func (m migration) wantSecret(ns, key, want string) {
	m.t.Helper()
	m.wantOutput("confman get "+ns+" "+key, want)
	if !isEncrypted(m.node.get(m.t, ns, key).Value) {
		m.t.Errorf("%s in %s is plaintext", key, ns)
	}
}

// TestMigrationFromConsul moves two environments from a Consul that keeps changing, and one back.
func TestMigrationFromConsul(t *testing.T) {
	t.Parallel()
	const password = "it's $HOME \"é\" \\n\nline 2"
	port := freePort(t)
	config := fmt.Sprintf(`disable_update_check = true
		ports { http = %d, server = %d, serf_lan = %d, serf_wan = -1, dns = -1, grpc = -1 }`, port, freePort(t), freePort(t))
	env := []string{fmt.Sprint("CONSUL_HTTP_ADDR=127.0.0.1:", port), "PASSWORD=" + password}
	m := startMigration(t, env, "consul", "agent", "-dev", "-bind=127.0.0.1", "-client=127.0.0.1", "-hcl", config)
	copyIn := m.line("Migrate from Consul")
	compare := m.line("Cut over")
	copyBack := m.line("Migrate away from Confman")

	m.sh(`consul kv put service/api/prod/PASSWORD "$PASSWORD"
		for key in prod/db/pool prod/LEVEL prod/REVOKED prod-eu/OTHER dev/PASSWORD; do consul kv put service/api/$key 1; done
		for key in prod/ prod/db/ prod/EMPTY; do consul kv put service/api/$key ""; done`)
	m.sh(copyIn + " -secret=PASSWORD")
	m.sh(strings.ReplaceAll(copyIn, "prod", "dev"))
	m.wantSecret("api-prod", "PASSWORD", password)
	m.wantSeparate("api-dev", "api-prod")
	m.wantOutput("confman get api-prod -json | jq -s 'map(.revision) | unique | length'", "1")
	m.wantOutput(copyIn, "nothing to change")
	m.wantOutput(strings.Replace(copyIn, "prod/ ", "prod ", 1), "nothing to change") // also exports prod-eu
	m.wantOutput(compare, "")
	m.wantOutput("consul kv get service/api/prod//LEVEL", "1")
	m.wantOutput("consul kv get -token=$KEY -http-addr="+m.node.url+" api-prod//LEVEL", "1")

	m.sh(`consul kv put service/api/prod/PASSWORD rotated
		consul kv delete service/api/prod/REVOKED
		confman set api-prod LEVEL=2`)
	m.sh(copyIn)
	m.wantSecret("api-prod", "PASSWORD", "rotated")
	m.wantOutput("confman get api-prod LEVEL", "1")
	m.wantOutput(compare, "REVOKED")
	m.sh("confman rm api-prod REVOKED")
	m.wantOutput(compare, "")

	m.sh(`printf %s "$PASSWORD" | confman set api-prod -secret PASSWORD
		confman set api-prod -type number db/pool=20
		confman rm api-prod LEVEL`)
	for range 2 {
		m.sh(copyBack)
		m.wantOutput("consul kv get -recurse service/api/prod/ | sed s,^service/api/prod/,,",
			":\nEMPTY:\nLEVEL:1\nPASSWORD:"+password+"\ndb/:\ndb/pool:20")
	}
	m.newAgeKey("stranger.key")
	if _, err := m.try(copyBack); err == nil {
		t.Error("the way back succeeded without the private key")
	}
	m.newAgeKey("age.key")
	m.wantOutput("consul kv get service/api/prod/PASSWORD", password)

	m.sh(`for folder in application api api,prod api,dev other; do consul kv put config/$folder/db.host $folder; done`)
	copySpring := manualCommand(t, "docs/reference/consul.md", `^(consul kv export config/ .*)`)
	m.sh(strings.ReplaceAll(copySpring, "api-prod", "spring"))
	m.wantOutput("consul kv get -keys -token=$KEY -http-addr="+m.node.url+" spring/", "spring/api,prod/\nspring/api/\nspring/application/")
	if out, err := m.try(`echo '[""]' | leftovers api-prod`); err == nil {
		t.Errorf("got the leftovers %q for a source with only its folder", out)
	}

	copyAll := m.line("Copy the whole store")
	m.wantHarmless("consul kv export", copyIn, compare, copyBack, copyAll)
	m.sh("consul kv delete -recurse service/; consul kv put shop/PASSWORD old")
	for range 2 {
		m.sh(copyAll)
		m.wantOutput("confman get shop", "PASSWORD=old")
	}
	m.sh("echo new | confman set shop -secret PASSWORD")
	if _, err := m.try(copyAll); err == nil {
		t.Error("the whole-store line did not stop at a secret")
	}
	m.wantSecret("shop", "PASSWORD", "new")
}

// TestMigrationFromVault is TestMigrationFromConsul for Vault.
func TestMigrationFromVault(t *testing.T) {
	t.Parallel()
	port := freePort(t)
	for freePort(t) != port+1 { // Vault also listens on the next port
		port = freePort(t)
	}
	address := fmt.Sprint("127.0.0.1:", port)
	env := []string{"VAULT_ADDR=http://" + address, "VAULT_TOKEN=root"}
	m := startMigration(t, env, "vault", "server", "-dev", "-dev-root-token-id=root", "-dev-listen-address="+address, "-log-level=error")
	copyIn := m.line("Migrate to Confman")
	compare := m.line("Cut over")
	copyBack := m.line("Migrate away from Confman")
	const printSource = "vault kv get -mount=secret -format=json -field=data web | jq -cS ."

	m.sh(`echo '{"CREDS":{"id":7},"NULL":null,"PASSWORD":"pa$word\n9","POOL":20,"REVOKED":"x"}' | vault kv put -mount=secret web -
		vault kv put -mount=secret web-dev PASSWORD=dev`)
	m.sh(copyIn)
	m.sh(strings.ReplaceAll(copyIn, "web", "web-dev"))
	m.wantSecret("web", "PASSWORD", "pa$word\n9")
	m.wantSeparate("web-dev", "web")
	m.wantOutput(copyIn, "nothing to change")
	m.wantOutput(compare, "")

	m.sh(`echo '{"CREDS":{"id":7},"NULL":null,"PASSWORD":"rotated","POOL":20}' | vault kv put -mount=secret web -
		confman set web POOL=50 NULL=1`)
	m.sh(copyIn)
	m.wantSecret("web", "PASSWORD", "rotated")
	m.wantOutput(compare, "REVOKED")
	m.sh("confman rm web REVOKED")

	m.sh("echo new | confman set web -secret PASSWORD")
	for range 2 {
		m.sh(copyBack)
		m.wantOutput(printSource, `{"CREDS":{"id":7},"PASSWORD":"new","POOL":20}`)
	}
	m.wantHarmless(printSource, copyIn, compare, copyBack)
	m.sh("confman rm web CREDS PASSWORD POOL")
	if _, err := m.try(copyBack); err == nil {
		t.Error("an empty namespace replaced the secret in Vault")
	}

	m.sh("vault kv put -mount=secret web data=1 PASSWORD=beside")
	m.sh(manualCommand(t, "docs/migration.md", "`(vault read [^`]*)`") + " | confman set web -secret")
	m.wantSecret("web", "PASSWORD", "beside")
}

func slackScript(t *testing.T) string {
	return found(text(t, "docs/settings.md"), "(?s)```bash\n(#!/bin/sh\njq [^`]*SLACK_URL[^`]*)```")[0]
}

// TestManualSlack runs the manual's notification script against a webhook that accepts a message,
// one that rejects it and one that never responds.
func TestManualSlack(t *testing.T) {
	t.Parallel()
	script := slackScript(t)
	if strings.Contains(script, "--json") {
		t.Error("the script uses --json, which the curl of Ubuntu 22.04 lacks")
	}
	const want = "Revision 7 by ana\na &amp; \"b\"\nconfig.set web &lt;!channel&gt;"
	webhook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var message struct{ Text string }
		err := json.NewDecoder(r.Body).Decode(&message)
		io.Copy(io.Discard, r.Body)
		if err != nil || message.Text != want || r.Header.Get("Content-Type") != "application/json" {
			t.Errorf("the webhook got %q as %s, %v", message.Text, r.Header.Get("Content-Type"), err)
		}
		switch r.URL.Path {
		case "/rejects":
			w.WriteHeader(http.StatusTooManyRequests)
		case "/hangs":
			<-r.Context().Done()
		}
	}))
	defer webhook.Close()
	defer webhook.CloseClientConnections()
	for path, want := range map[string]int{"/accepts": 0, "/rejects": 22, "/hangs": 28} { // curl's exit codes
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, "sh", "-c", script)
		if path == "/hangs" {
			cmd.Args[2] = strings.Replace(script, "--max-time 30", "--max-time 1", 1)
		}
		cmd.Env = append(os.Environ(), "SLACK_URL="+webhook.URL+path)
		cmd.Stdin = strings.NewReader(`{"revision":7,"actor":"ana","action":"config.set","namespace":"web","key":"<!channel>","comment":"a & \"b\""}`)
		cmd.Run()
		if cmd.ProcessState.ExitCode() != want {
			t.Errorf("%s: got %v, want exit status %d", path, cmd.ProcessState, want)
		}
	}
}

// TestManualProposalMessage checks that the guide's script posts a new proposal, and nothing else.
func TestManualProposalMessage(t *testing.T) {
	t.Parallel()
	script := found(text(t, "docs/approvals.md"), "(?s)```bash\n([^`]*SLACK_URL[^`]*)```")[0]
	messages := make(chan string, 10)
	webhook, _ := newCountingServer(t, func(_ http.ResponseWriter, r *http.Request) {
		var message struct{ Text string }
		json.NewDecoder(r.Body).Decode(&message)
		messages <- message.Text
	})
	n := startCluster(t, 1).nodes[0]
	n.put(t, "web", "A", "1")
	out := newShell(t, adminKey, n).wantExit(0, "", "set web A=2 -propose -m <!channel>&<https://example.com|ticket>")
	id := found(out, `proposal (\d+)`)[0]
	n.request(t, "DELETE", proposalPath(id), "")
	for _, e := range n.auditLog(t, "") {
		cmd := exec.Command("sh", "-c", script)
		cmd.Env = append(os.Environ(), "SLACK_URL="+webhook)
		cmd.Stdin = strings.NewReader(e.raw)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", e.Action, err, out)
		}
	}
	if len(messages) != 1 {
		t.Fatalf("got %d messages, want 1", len(messages))
	}
	mustContain(t, oneLine.Replace(<-messages), "ops@test", "web", "confman approve "+id, "&lt;!channel&gt;&amp;&lt;https://example.com|ticket&gt;")
}

// A manualClient is a process that runs the client in docs/http.md.
type manualClient struct {
	t      *testing.T
	cmd    *exec.Cmd
	output string        // the file that holds its standard output
	exited chan struct{} // closed when it has exited
}

// startManualClient starts the client in dir, which holds its cache.
func startManualClient(t *testing.T, c *cluster, dir, key string) *manualClient {
	t.Helper()
	var urls []string
	for _, n := range c.nodes {
		urls = append(urls, n.url)
	}
	program := found(text(t, "docs/http.md"), "(?ms)^```python\n(.*?)^```")[0]
	out, err := os.CreateTemp(dir, "output")
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	m := &manualClient{t, exec.Command("python3", "-c", program), out.Name(), make(chan struct{})}
	m.cmd.Dir = dir
	m.cmd.Env = append(os.Environ(), "CONFMAN_URL="+strings.Join(urls, ","), "CONFMAN_KEY="+key)
	m.cmd.Stdout = out
	m.cmd.Stderr = t.Output()
	if err := m.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		m.cmd.Wait()
		close(m.exited)
	}()
	t.Cleanup(m.stop)
	return m
}

func (m *manualClient) stop() {
	m.cmd.Process.Kill()
	<-m.exited
}

// printed returns the states that the client has finished printing, one per line.
func (m *manualClient) printed() string {
	return completeLines(text(m.t, m.output))
}

// numbers returns each value of the variable NUMBER that the client has printed.
func (m *manualClient) numbers() (all []int) {
	for _, match := range regexp.MustCompile(`'NUMBER': '(\d+)'`).FindAllStringSubmatch(m.printed(), -1) {
		number, _ := strconv.Atoi(match[1]) // the pattern matches only digits
		all = append(all, number)
	}
	return all
}

// await waits until the last NUMBER that the client has printed is want.
func (m *manualClient) await(when string, want int) {
	m.t.Helper()
	eventually(m.t, waitTimeout, func() error {
		if got := m.numbers(); len(got) == 0 || got[len(got)-1] != want {
			return fmt.Errorf("%s: got the numbers %v, want %d last", when, got, want)
		}
		return nil
	})
}

// awaitFailure waits until the client has exited with an error.
func (m *manualClient) awaitFailure(when string) {
	m.t.Helper()
	select {
	case <-m.exited:
	case <-time.After(waitTimeout):
		m.t.Fatalf("%s: the client is still running", when)
	}
	if m.cmd.ProcessState.Success() {
		m.t.Errorf("%s: the client exited with status 0", when)
	}
}

// TestManualClientUnfinishedLine checks that these tests count a state only once the client has
// printed all of it.
func TestManualClientUnfinishedLine(t *testing.T) {
	t.Parallel()
	client := &manualClient{t: t, output: filepath.Join(t.TempDir(), "output")}
	const output = "{'NUMBER': '1', 'SHOP': 'v'}\n{'NUMBER': '2', 'SHOP': 'v'}\n"
	for length := range len(output) + 1 {
		written := output[:length]
		writeFile(t, client.output, written)
		want := []int{1, 2}[:strings.Count(written, "\n")]
		if got := client.numbers(); !slices.Equal(got, want) {
			t.Errorf("%q: got the numbers %v, want %v", written, got, want)
		}
	}
}

// TestManualClientStart checks what the client in docs/http.md starts with: all pages without the
// secrets, and without a quorum the newer of a stale read and its cache. A 401 stops it.
func TestManualClientStart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	const count = 10_200 // two pages
	for _, ns := range []string{"common", "shop"} {
		many := map[string]string{"PASSWORD": secretHeader}
		for i := range count / 2 {
			many[fmt.Sprint(ns, i)] = "v"
		}
		body, _ := json.Marshal(many)
		c.leader().patch(t, ns, string(body))
	}
	c.leader().put(t, "common", "NUMBER", "0")
	c.leader().put(t, "shop", "number", "1")
	key := c.putAPIKey("shop", `{"role":"reader"}`)

	older, newer := t.TempDir(), t.TempDir()
	client := startManualClient(t, c, older, key)
	client.await("at the start", 1)
	if out := client.printed(); strings.Count(out, "'v'") != count || strings.Contains(out, "PASSWORD") {
		t.Errorf("got %d of %d values, or a secret: %s", strings.Count(out, "'v'"), count, out[len(out)-100:])
	}
	c.deleteAPIKey("shop")
	client.awaitFailure("after its API key was revoked")
	startManualClient(t, c, older, key).awaitFailure("with a revoked API key and a cache")
	schemeless := &cluster{nodes: []*node{{url: c.nodes[0].api}}}
	startManualClient(t, schemeless, older, readerKey).awaitFailure("with an address that lacks a scheme, and a cache")

	// The first node misses the last write.
	c.leader().put(t, "shop", "number", "2")
	c.converge()
	c.nodes[0].stop()
	c.leader().put(t, "shop", "number", "3")
	client = startManualClient(t, c, newer, readerKey)
	client.await("without the first node", 3)
	client.stop()
	c.stop()

	client = startManualClient(t, c, older, readerKey)
	startManualClient(t, c, t.TempDir(), readerKey).awaitFailure("without nodes or a cache")
	client.await("without nodes", 1)
	client.stop()

	c.nodes[0].start()
	eventually(t, waitTimeout, func() error {
		resp, err := do("GET", c.nodes[0].url+keyPath("shop", "number")+"?stale", readerKey, "")
		if err == nil && resp.status != http.StatusOK {
			err = errors.New(resp.String())
		}
		return err
	})
	withNone := startManualClient(t, c, t.TempDir(), readerKey)
	withOlder := startManualClient(t, c, older, readerKey)
	withNewer := startManualClient(t, c, newer, readerKey)
	withNone.await("without a quorum or a cache", 2)
	withOlder.await("without a quorum, with an older cache", 2)
	withNewer.await("without a quorum, with a newer cache", 3)

	c.nodes[1].start()
	c.nodes[2].start()
	c.waitReady()
	c.leader().put(t, "shop", "number", "4")
	withNone.await("with a quorum again", 4)
	withNewer.await("with a quorum again", 4)
	if got := withNewer.numbers(); !slices.Equal(got, []int{3, 4}) {
		t.Errorf("with a newer cache: got the numbers %v, want 3 and 4", got)
	}
}

// TestManualClientReplacedServer checks that the client in docs/http.md notices other values under
// the same ETag.
func TestManualClientReplacedServer(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	seed := func(number string) {
		n.put(t, "common", "GREETING", "hello")
		n.put(t, "shop", "NUMBER", number)
	}
	seed("1")
	client := startManualClient(t, c, t.TempDir(), readerKey)
	client.await("at the start", 1)
	eventually(t, waitTimeout, func() error {
		if values, _ := metricsOf(t, n); values["confman_waits"] != "1" {
			return errors.New("the client is not waiting")
		}
		return nil
	})

	client.cmd.Process.Signal(syscall.SIGSTOP)
	n.kill()
	n.wipe()
	n.start()
	c.waitReady()
	seed("2")
	client.cmd.Process.Signal(syscall.SIGCONT)
	client.await("after the server was replaced", 2)
}

// TestManualClientFailover runs the client in docs/http.md while nodes are stopped, killed and
// paused, and while the cluster is restored from a backup. After each fault it must reach the
// latest value, and only the restore may return it to an older one.
func TestManualClientFailover(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.leader().put(t, "shop", "GREETING", "hello")
	number := 0
	set := func() {
		t.Helper()
		number++
		eventually(t, waitTimeout, func() error {
			resp, err := do("PUT", c.live()[0].url+keyPath("common", "NUMBER"), adminKey, fmt.Sprintf(`{"value":%d}`, number))
			if err == nil && resp.status/100 != 2 {
				err = errors.New(resp.String())
			}
			return err
		})
	}
	set()
	c.converge()

	client := startManualClient(t, c, t.TempDir(), readerKey)
	checkCaughtUp := func(event string) {
		t.Helper()
		set()
		client.await("after "+event, number)
	}
	checkCaughtUp("startup")

	duration := time.Duration(rounds(0, 60)) * time.Second
	start := time.Now()
	for round := 0; round == 0 || time.Since(start) < duration; round++ {
		n := c.nodes[round%3]
		n.stop()
		checkCaughtUp(n.id + " was stopped")
		n.start()
		c.waitReady()

		leader := c.leader()
		leader.kill()
		checkCaughtUp("leader " + leader.id + " was killed")
		leader.start()
		c.waitReady()

		n = c.followers()[0]
		n.pause()
		set()
		n.resume()
		checkCaughtUp(n.id + " was paused")
	}

	b := c.nodes[0].backup(t, "?consistent")
	checkCaughtUp("a backup was taken")
	c.stop()
	if got := client.numbers(); !slices.IsSorted(got) || len(slices.Compact(slices.Clone(got))) != len(got) {
		t.Errorf("got the numbers %v, want each above the last", got)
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
	checkCaughtUp("the cluster was restored")
}

// TestFirstStartWithConfigFile checks that a server with a configuration file prints its generated
// admin key and login link when started on a terminal. The printed curl command must work even with
// a certificate from a private CA.
func TestFirstStartWithConfigFile(t *testing.T) {
	t.Parallel()
	s := newHomeShell(t)
	var noParent *testCert
	ca := noParent.issue(t, "authority", nil)
	cert := ca.issue(t, "api", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP("127.0.0.1")} })
	cert.write(t, filepath.Join(s.dir, "api.crt"), filepath.Join(s.dir, "api.key"), ca)
	s.writeSingleNodeConfig(t, `"Tls": {"Cert": "api.crt", "Key": "api.key"}`)

	code, out := s.runInTerminal(func(printed string) string {
		request := regexp.MustCompile(`(?m)^curl .*\r$`).FindString(printed)
		if request == "" {
			return ""
		}
		link := regexp.MustCompile(`https://\S+/ca=[0-9a-f]{64}`).FindString(printed)
		if out := s.mustRun("login", link); !strings.HasPrefix(out, "you are admin (role admin) at 127.0.0.1:") {
			t.Errorf("login %q printed %q, want the admin identity", link, out)
		}
		sh := exec.Command("sh", "-c", strings.TrimSpace(request))
		sh.Dir = s.dir
		if out, err := sh.CombinedOutput(); err != nil || !strings.Contains(string(out), `"value":"hello"`) {
			t.Errorf("%s: %v, %s", request, err, out)
		}
		return "\x03"
	}, "-config", "confman.json")
	if code != 0 {
		t.Errorf("exit status %d, %s", code, out)
	}
}

// TestManualVerifier checks that the manual's script accepts a redacted audit log, also with salts
// and after it was trimmed, and detects every other modification.
func TestManualVerifier(t *testing.T) {
	t.Parallel()
	_, script, _ := strings.Cut(text(t, "docs/reference/architecture.md"), "cat >verify.py <<'END'\n")
	script, _, _ = strings.Cut(script, "\nEND\n")
	verify := func(l *tamperedLog) (string, error) {
		s := newReadOnlyServer(l.testStore)
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.URL.RawQuery += "&stale"
			s.ServeHTTP(w, r)
		}))
		defer node.Close()
		out, err := exec.Command("python3", "-c", script, node.URL, adminKey).CombinedOutput()
		return string(out), err
	}

	if out, err := verify(&tamperedLog{testStore: newMixedLog(t)}); err != nil {
		t.Errorf("with unsalted, salted and redacted events: got %v: %s", err, out)
	}
	l := newTamperedLog(t)
	for _, through := range []uint64{0, 3, 5} { // trimming through 0 does nothing
		l.apply(l.trimCommand(through))
		if out, err := verify(l); err != nil || !strings.Contains(out, fmt.Sprintf("%x", l.st.applied().Hash)) {
			t.Errorf("trimmed through %d: got %v, want the last hash: %s", through, err, out)
		}
	}
	for name, tamper := range tamperings {
		l := newTamperedLog(t)
		tamper(l)
		if out, err := verify(l); err == nil || !strings.Contains(out, "AssertionError") {
			t.Errorf("%s: the modification was not detected: %s", name, out)
		}
	}
}
