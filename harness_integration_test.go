//go:build integration

// Helpers shared by the integration tests, which need root, external tools or a lot of time.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

func init() { withIntegration = true }

// toolDir holds the third-party tools that CONFMAN_LONG runs install.
var toolDir = filepath.Join(os.TempDir(), "confman-test-tools")

// findTool looks for a third-party tool in PATH and in toolDir.
func findTool(name string) (path string, ok bool) {
	if path, err := exec.LookPath(name); err == nil {
		return path, true
	}
	path = filepath.Join(toolDir, name)
	_, err := os.Stat(path)
	return path, err == nil
}

// installTool runs a command that installs a third-party tool.
func installTool(t *testing.T, dir string, command ...string) {
	t.Helper()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir = dir
	cmd.Env = append(developerEnv, "GOBIN="+toolDir, "GOFLAGS=-mod=mod "+os.Getenv("GOFLAGS"))
	if text, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%q failed: %v\n%s", command, err, text)
	}
}

// A manualBlock is a fenced sh block in the manual. If a block without a language follows it, that
// is the expected output.
type manualBlock struct {
	line   int
	text   string
	output string
	hidden bool // scaffolding in an HTML comment, "<!-- test" to "-->", whose output is ignored
}

var shellBlockPattern = regexp.MustCompile("(?ms)^(?:```sh|<!-- test)\n(.*?)^(?:```|-->)\n(?:```\n(.*?)^```\n)?")

func manualBlocks(t *testing.T, page string) (all []manualBlock) {
	t.Helper()
	s := text(t, page)
	for _, m := range shellBlockPattern.FindAllStringSubmatchIndex(s, -1) {
		b := manualBlock{line: 1 + strings.Count(s[:m[0]], "\n"), text: s[m[2]:m[3]]}
		b.hidden = s[m[0]] == '<'
		if m[4] >= 0 {
			b.output = s[m[4]:m[5]]
		}
		// TestConsulTemplate and TestConsulClients install these two tools.
		needsDownload := len(found(b.text, `(?m)^(?:\S+=\S+ )?(consul-template|ansible-playbook) `)) > 0
		if needsDownload && os.Getenv("CONFMAN_LONG") == "" {
			t.Logf("%s:%d: set CONFMAN_LONG=1 to run this block", page, b.line)
			continue
		}
		all = append(all, b)
	}
	return all
}

// singleNodeScript starts a node as in README.md.
const singleNodeScript = "confman >out 2>log & until grep -qs ^curl out; do sleep 0.1; done\n"

// colleagueScript gives each person a home directory, and carries the messages between them.
const colleagueScript = `
team=$PWD
unset XDG_CONFIG_HOME XDG_CACHE_HOME
onLaptopOf() {
	export HOME=$team/homes/$1
	mkdir -p "$HOME"
	if [ "$1" = admin ]; then cd "$team"; else cd "$HOME"; fi
}
onLaptopOf admin
mkdir stubs
printf '#!/bin/sh\necho "$DB_PASSWORD" >received\n' >stubs/npm
chmod +x stubs/npm
PATH=$team/stubs:$PATH
confman() {
	case "$*" in
	"-keygen age") command confman "$@" | tee "$team/message" ;;
	"key add ana "* | "key add bo-dev "*) script -qefc "confman ${*@Q}" /dev/null | tr -d '\r' | tee "$team/message" ;;
	*PUBLIC-KEY*) command confman "${@/PUBLIC-KEY/$(cat "$team/message")}" ;;
	*LINK) command confman login "$(grep -o 'http://.*#key=.*' "$team/message")" ;;
	*) command confman "$@" ;;
	esac
}
`

// pageSetup maps each manual page to the shell code that runs before its examples. Shell functions
// stub out the commands that a test cannot run.
var pageSetup = map[string]string{
	"README.md": `
mkdir go-build
ln -s "$(readlink confman)" go-build/confman # mimics the path that go run builds to
go() {
	case "$*" in
	"run .") ./go-build/confman >out 2>&1 & until grep -qs ^curl out; do sleep 0.1; done; cat out ;;
	"run . -config "*) shift 2; confman "$@" >"$4.log" 2>&1 & declare -g "$4=$!" ;; # sets $node1 etc.
	run*) shift 2; confman "$@" ;;
	esac
}
`,
	"docs/first-week.md":             firstWeekScript,
	"docs/access.md":                 singleNodeScript + colleagueScript,
	"docs/concepts.md":               "export TMPDIR=$PWD\n", // the page starts its own server
	"docs/reference/architecture.md": singleNodeScript + `confman set web GREETING=hello "ODD=$(printf '\001 \177 \342\200\250 \\ " ü </b>')" -m "odd characters"` + "\n",
	"docs/http.md":                   "REPOSITORY=$OLDPWD\n" + singleNodeScript,
	"docs/operations.md":             threeNodesScript,
	"docs/recovery.md":               threeNodesScript,
	// The page starts its own server, with the provider that it shows.
	"docs/sso.md": "REPOSITORY=$OLDPWD\n" + isolatedMachineScript + "mkdir /etc/confman\nsystemctl() { :; }\n",
	// The page's example needs a certificate. The test binary runs in the repository.
	"docs/reference/configuration.md": "REPOSITORY=$OLDPWD\nconfman init -also confman.example.com 10.0.1.10 10.0.1.11 10.0.1.12\n",
	"docs/install.md": "REPOSITORY=$PWD\n" + fakeSystemdMachineScript + threeMachinesScript + `
set +e
# A user copies the link from the terminal and pastes it in place of LINK.
confman() {
	if [[ $1 = key && ! /dev/stdout -ef /dev/stderr ]]; then /usr/bin/confman "$@"; return; fi # output is redirected
	case "$*" in
	"init 10."* | "key add "*) script -qefc "/usr/bin/confman $*" /dev/null | tee printed ;;&
	"init 10.0.1.10 "*) eval "$(grep '^  ' printed | tr -d '\r')" ;;
	"init "* | "key add "*) ;;
	*LINK*) /usr/bin/confman "${@/LINK/$(grep -o 'https://.*#key=.*' printed | tr -d '\r')}" ;;
	*) /usr/bin/confman "$@" ;;
	esac
}
curl() { case $* in *releases*) sha256sum confman_amd64.deb >SHA256SUMS ;; *) command curl "$@" ;; esac; } # no downloads in tests
mkdir confman-linux-amd64
cp -L confman confman-linux-amd64/
tar -cf confman-linux-amd64.tar.gz confman-linux-amd64
touch confman_amd64.deb
sha256sum confman-linux-amd64.tar.gz >SHA256SUMS
sudo() { SUDO_USER=ana "$@"; }
printf '#!/bin/sh\nexec "$@"\n' >/usr/bin/sudo
chmod +x /usr/bin/sudo
apt() { installPackage; }
dnf() { :; }
go() { :; }
docker() { :; }
`,
	// TestRunSystemd runs the same service under the real systemd.
	"docs/run.md": "REPOSITORY=$PWD\n" + fakeSystemdMachineScript + "cp -L confman /usr/bin/\n" + shopProgramScript + singleNodeScript,
	"docs/kubernetes.md": `
kubectl() {
	case $* in
	*/jwks) echo '{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "'$(head -c 32 /dev/urandom | basenc --base64url | tr -d =)'"}]}' ;;
	*/openid-configuration) echo '{"issuer": "https://kubernetes.default.svc.cluster.local"}' ;;
	esac
}
`,
	"": singleNodeScript,
}

// firstWeekScript makes one machine play a laptop and a server, each with its own home directory. The
// CLI runs on a terminal, and the link that it has printed last takes the place of a placeholder. The
// npm stub records its settings in the file "received".
const firstWeekScript = "REPOSITORY=$PWD\n" + fakeSystemdMachineScript + threeMachinesScript + shopProgramScript + `
set +e
unset CI
mkdir -p laptop/shop server /etc/cron.d
printf '%s\n' DATABASE_URL=postgres://localhost/shop DB_POOL=10 DB_PASSWORD=dev-password >laptop/shop/.env
printf '%s\n' DATABASE_URL=postgres://localhost/shop DB_POOL=50 DB_PASSWORD=production-password >laptop/shop/.env.production
printf '#!/bin/sh\necho $DB_PASSWORD $DATABASE_URL $DB_POOL >>received\n' >npm
chmod +x npm
sed s/8000/3000/ /usr/local/bin/shop | install /dev/stdin /usr/local/bin/npm # the server's
printed=$PWD/printed
onLaptop() { HOME=$REPOSITORY/laptop; cd ~/shop; }
onServer() { HOME=$REPOSITORY/server; cd; }
go() { :; }
runCronJob() { env -i HOME="$HOME" CONFMAN_NODE="$CONFMAN_NODE" sh -c "$(cut -d ' ' -f 7- /etc/cron.d/confman)"; }
lastLink() { grep -o 'http[^ ]*#key=[^[:space:]]*' "$printed" | tail -1; }
echo() { if [[ $* = *SHOP-LINK ]]; then builtin echo "${1/SHOP-LINK/$(lastLink)}"; else builtin echo "$@"; fi; }
confman() {
	case $1 in
	-data)
		"$REPOSITORY/confman" "$@" >>"$printed" 2>&1 & laptopServer=$!
		until grep -qs ^curl "$printed"; do sleep 0.1; done
		cat "$printed"
		return ;;
	login) set -- login "$(lastLink)" ;;
	esac
	if [[ -p /dev/stdin || ! /dev/stdout -ef /dev/stderr ]]; then command confman "$@"; return; fi
	SHELL=/bin/bash script -qefc "confman ${*@Q}" /dev/null | tee -a "$printed"
	return "${PIPESTATUS[0]}"
}
systemctl() {
	command systemctl "$@"
	[ "$1" != restart ] || until curl -sfk https://10.0.1.10:5000/health/ready >/dev/null; do sleep 0.1; done
}
installPackage
systemctl stop confman # the laptop's server needs its port
onLaptop
`

// threeNodesScript makes one machine play all three nodes. It has their addresses, copies of the
// system directories, and a systemctl stub that runs the unit as its user. "enable --now" and
// "disable --now" apply to every node, and everything else to the first.
const threeNodesScript = `
hostname node1
for a in 10 11 12 13; do ip addr add 10.0.1.$a/32 dev lo; done
cp -a /etc etc; mount --bind etc /etc; mount -t tmpfs none /var/lib; mount -t tmpfs none /usr/local/bin
declare -A pid
unit() { sed -n "s/^$1=//p" /etc/systemd/system/confman.service; }
start() {
	kill -0 ${pid[$1]:-none} 2>/dev/null && return
	install -d -m 0700 -o $(unit User) -g $(unit User) /var/lib/$(unit StateDirectory)
	setpriv --reuid $(unit User) --regid $(unit User) --init-groups env $(unit Environment) $(unit ExecStart) -node $1 >>$1.log 2>&1 & pid[$1]=$!
}
stop() { kill $2 ${pid[$1]}; wait ${pid[$1]} 2>/dev/null; }
systemctl() {
	case $1 in
	enable) for n in node1 node2 node3; do start $n; done ;;
	disable) for n in node1 node2 node3; do stop $n; done ;;
	start) start node1 ;;
	stop) stop node1 ;;
	restart) stop node1; start node1 ;;
	kill) stop node1 -KILL; start node1 ;;
	esac
}
healthy() {
	for a in 10 11 12; do curl -sf --retry 20 --retry-delay 1 --retry-all-errors https://10.0.1.$a:5000/health/ready; done
	for _ in {1..30}; do confman status && break; sleep 0.2; done
}
useradd --system --no-create-home confman
install -m 0755 confman /usr/local/bin/
install -d -m 2750 -g confman /etc/confman
install -m 0644 deploy/confman.service /etc/systemd/system/
export CONFMAN_KEY=$(confman init 10.0.1.10 10.0.1.11 10.0.1.12)
export CONFMAN_URL=https://10.0.1.10:5000,https://10.0.1.11:5000,https://10.0.1.12:5000
export SSL_CERT_FILE=/etc/confman/api.crt CURL_CA_BUNDLE=/etc/confman/api.crt
systemctl enable --now confman
healthy
confman set web GREETING=hello
`

// threeMachinesScript simulates a network inside an isolated machine. This machine gets the address
// 10.0.1.10, and others are created when ssh first connects to them. installPackage imitates the
// Debian package; TestPackage installs the real one. systemctl waits for the server to start, since
// a user types more slowly than a script.
const threeMachinesScript = `
ip link add cable type bridge
ip link set cable up
ip addr add 10.0.1.10/24 dev cable
installPackage() {
	cp -L "$(type -P confman)" /usr/bin/
	sed s,/usr/local/bin/,/usr/bin/, "$REPOSITORY/deploy/confman.service" >/usr/lib/systemd/system/confman.service
	install -D -m 0644 -t /usr/share/confman "$REPOSITORY/deploy/package/confman.json"
	sh "$REPOSITORY/deploy/package/postinstall" configure
}
systemctl() {
	command systemctl "$@"
	[ "$1" != stop ] || return
	for _ in {1..900}; do curl -sk https://10.0.1.10:5000/health || curl -s http://127.0.0.1:5000/health && return; sleep 0.2; done >/dev/null
	cat /run/confman.log
}
on() {
	local a=${1#*@}
	if [ ! -e "/run/$a" ]; then
		unshare -m -n sleep infinity & echo $! >"/run/$a"
		until [ "$(readlink /proc/$!/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; do sleep 0.1; done
		ip link set cable up
		ip link add to${a##*.} master cable type veth peer name eth0 netns $!
		ip link set to${a##*.} up
		on $a "ip link set lo up; ip link set eth0 up; ip addr add $a/24 dev eth0
			for d in /etc/confman /var/lib/confman /run; do mount -t tmpfs none \$d; done
			mkdir -p /run/systemd/system
			chgrp confman /etc/confman; chmod 2750 /etc/confman
			install -m 0640 -g confman /usr/share/confman/confman.json /etc/confman/
			systemctl start confman"
	fi
	nsenter -t "$(cat "/run/$a")" -m -n bash -c "$2"
}
ssh() { on "$1" "${*:2}"; }
`

// shopProgramScript creates the example service of docs/run.md.
const shopProgramScript = `install -D /dev/null /usr/share/shop/health
cat >/usr/local/bin/shop <<'END'
#!/bin/sh
echo "$GREETING, the password has ${#DB_PASSWORD} characters"
exec busybox httpd -f -p 127.0.0.1:8000 -h /usr/share/shop
END
chmod +x /usr/local/bin/shop
`

// fakeSystemdMachineScript is isolatedMachineScript with the systemctl stub from testdata.
const fakeSystemdMachineScript = isolatedMachineScript + `cp "$REPOSITORY/testdata/systemctl" /usr/bin/systemctl
`

// isolatedMachineScript is the preamble of a script that runs in its own namespaces. It discards
// all changes to /etc, /usr, /var and /run.
const isolatedMachineScript = `set -eu
unset CONFMAN_URL CONFMAN_KEY
export HOME=$PWD
mount -t tmpfs none /run
mkdir -p /run/systemd/system
for d in etc usr var; do
	mkdir /run/$d /run/$d.work
	mount -t overlay none -o lowerdir=/$d,upperdir=/run/$d,workdir=/run/$d.work /$d
done
ip link set lo up
rm -f /usr/bin/deb-systemd-invoke /var/lib/man-db/auto-update # indexing man pages is slow
`

// runOrFail runs a command and returns its combined output.
func runOrFail(tb testing.TB, name string, args ...string) string {
	tb.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		tb.Fatalf("%s %q: %v: %s", name, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// optIn skips the test unless an environment variable is set. It is only for the tests that
// CONTRIBUTING.md lists as optional. Any other test fails if a tool is missing.
func optIn(tb testing.TB, variable string) {
	tb.Helper()
	if os.Getenv(variable) == "" {
		tb.Skipf("set %s=1 to run this test", variable)
	}
}

// requireTool returns the path of an external program, and fails the test if it is not installed.
func requireTool(tb testing.TB, name string) string {
	tb.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		tb.Fatalf("%v; .ci/run lists the packages that integration tests need", err)
	}
	return path
}

// A terminalSession is an interactive bash on a pseudo-terminal, in its own directory.
type terminalSession struct {
	tb     testing.TB
	dir    string
	ptmx   *os.File // writes appear as keystrokes
	mu     sync.Mutex
	screen strings.Builder // terminal output, protected by mu
}

// newTerminalSession starts a session with $RUN set to run. Tests use $RUN as a command prefix,
// either empty or a "confman run" invocation.
func (s *shell) newTerminalSession(run string) *terminalSession {
	s.tb.Helper()
	term := &terminalSession{tb: s.tb, dir: s.tb.TempDir()}
	ptmx, tty := openTerminal(s.tb)
	term.ptmx = ptmx
	rc := filepath.Join(s.dir, "rc")
	writeFile(s.tb, rc, "PS1='$ ' PROMPT_COMMAND='note prompt $?'")
	cmd := exec.Command("bash", "--rcfile", rc, "-i")
	cmd.Dir = term.dir
	cmd.Env = append(os.Environ(), s.env...)
	cmd.Env = append(cmd.Env, "PATH="+s.binDir()+":"+os.Getenv("PATH"), "RUN="+run, "TERM=xterm", "HISTFILE=", "LC_ALL=C")
	cmd.Stdin = tty
	cmd.Stdout = tty
	cmd.Stderr = tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		s.tb.Fatal(err)
	}
	tty.Close()

	var reader sync.WaitGroup
	reader.Go(func() {
		for b := make([]byte, 4096); ; {
			n, err := ptmx.Read(b)
			term.mu.Lock()
			term.screen.Write(b[:n])
			term.mu.Unlock()
			if err != nil {
				return
			}
		}
	})
	s.tb.Cleanup(func() {
		cmd.Process.Kill() // hangs up the terminal
		cmd.Wait()
		ptmx.Close()
		reader.Wait()
		if s.tb.Failed() {
			s.tb.Logf("terminal with RUN=%q:\n%s\nnotes: %q", run, term.output(), term.readNotes())
		}
	})
	return term
}

func (term *terminalSession) output() string {
	term.mu.Lock()
	defer term.mu.Unlock()
	return term.screen.String()
}

func (term *terminalSession) typeKeys(text string) {
	term.tb.Helper()
	if _, err := io.WriteString(term.ptmx, text); err != nil {
		term.tb.Fatal(err)
	}
}

// readNotes returns the lines of the session's notes file.
func (term *terminalSession) readNotes() []string {
	b, _ := os.ReadFile(filepath.Join(term.dir, "notes"))
	lines := completeLines(string(b))
	return strings.FieldsFunc(lines, func(c rune) bool { return c == '\n' })
}

// waitForNote waits until the notes file contains a line.
func (term *terminalSession) waitForNote(want string) {
	term.tb.Helper()
	eventually(term.tb, waitTimeout, func() error {
		if !slices.Contains(term.readNotes(), want) {
			return fmt.Errorf("got notes %q, want %q", term.readNotes(), want)
		}
		return nil
	})
}

// pause stops the process with SIGSTOP, like a stalled machine whose connections stay open. It
// returns once every thread has stopped.
func (n *node) pause() {
	n.tb.Helper()
	n.signal(syscall.SIGSTOP)
	n.paused = true
	eventually(n.tb, waitTimeout, func() error {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", n.cmd.Process.Pid))
		if err != nil || len(threads) == 0 {
			return fmt.Errorf("no threads of %s: %v", n.id, err)
		}
		for _, path := range threads {
			text, err := os.ReadFile(path)
			if errors.Is(err, fs.ErrNotExist) {
				continue // the thread has exited
			}
			// The state follows the parenthesized command name.
			if i := bytes.LastIndexByte(text, ')'); err != nil || !bytes.HasPrefix(text[i+1:], []byte(" T")) {
				return fmt.Errorf("%s has not stopped: %s (%v)", n.id, text, err)
			}
		}
		return nil
	})
	n.pauses = append(n.pauses, pause{start: time.Now()})
}

// retryUntilStatus repeats a request until it returns status. Until then, only 503 and the allowed
// statuses are accepted.
func (n *node) retryUntilStatus(tb testing.TB, method, path, body string, status int, allowed ...int) {
	tb.Helper()
	allowed = append(allowed, status, http.StatusServiceUnavailable)
	eventually(tb, waitTimeout, func() error {
		resp, err := do(method, n.url+path, adminKey, body)
		if err != nil {
			return err
		}
		isFull := resp.status == http.StatusInsufficientStorage
		isWrongProblem := isFull && resp.slug() != "no-space"
		if !slices.Contains(allowed, resp.status) || isWrongProblem {
			tb.Fatalf("%s %s at %s: %v", method, path, n.id, resp)
		}
		if resp.status != status {
			return fmt.Errorf("%s %s at %s: %v, want %d", method, path, n.id, resp, status)
		}
		return nil
	})
}

// writeAddresses writes the nodes' current addresses to the configuration.
func (c *cluster) writeAddresses() {
	c.tb.Helper()
	var rows []any
	for _, n := range c.nodes {
		host, _, _ := strings.Cut(n.api, ":")
		rows = append(rows, n.configEntry(host))
	}
	c.configure(withConfig("Cluster", "Nodes", rows))
}

// awaitRewrite returns at a random moment of a rewrite of raft.db, or just after it. The node needs
// useSmallLog, and writes.
func (n *node) awaitRewrite(rng *rand.Rand) {
	n.tb.Helper()
	copied := filepath.Join(n.data, "raft.db"+restoreSuffix)
	deadline := time.Now().Add(waitTimeout)
	await := func(exists bool) {
		for fileExists(copied) != exists {
			if time.Now().After(deadline) {
				n.tb.Fatalf("%s has not rewritten its log", n.id)
			}
			time.Sleep(100 * time.Microsecond)
		}
	}
	await(true)
	if atRename := rng.IntN(2) == 0; atRename {
		await(false)
	}
	time.Sleep(time.Duration(rng.IntN(3)) * time.Millisecond)
}

// checkStepBack checks, with CONFMAN_LONG, that the latest release rebuilds the same state from the
// nodes' snapshots and logs, and accepts a write.
func (c *cluster) checkStepBack(t *testing.T) {
	if os.Getenv("CONFMAN_LONG") == "" {
		return
	}
	old := releaseBinary(t, latestRelease)
	want := c.converge()
	c.stop()
	for _, n := range c.nodes[1:] {
		if err := os.Remove(filepath.Join(n.data, "state.db")); err != nil {
			t.Fatal(err)
		}
	}
	c.startWith(old)
	if got := c.converge(); got.Hash != want.Hash {
		t.Errorf("%s has revision %d, want %d with the same hash", latestRelease, got.Revision, want.Revision)
	}
	c.leader().put(t, "app", "release", latestRelease)
}
