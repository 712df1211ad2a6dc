//go:build integration

// Helpers shared by the integration tests, which need root, external tools or a lot of time.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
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

// toolDir has the programs of others that the long run has built.
var toolDir = filepath.Join(os.TempDir(), "confman-test-tools")

// findTool finds a program of somebody else's, if it is here.
func findTool(name string) (path string, ok bool) {
	if path, err := exec.LookPath(name); err == nil {
		return path, true
	}
	path = filepath.Join(toolDir, name)
	_, err := os.Stat(path)
	return path, err == nil
}

// installTool builds a program of somebody else's, or takes it from Debian.
func installTool(t *testing.T, dir string, command ...string) {
	t.Helper()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOBIN="+toolDir, "GOFLAGS=-mod=mod")
	if text, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%q does not work here: %v\n%s", command, err, text)
	}
}

// A manualBlock is shell commands in the manual. If a block without a language follows, that is what they print.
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

// singleNodeScript starts the node of README.md.
const singleNodeScript = "confman >out 2>log & until grep -qs ^curl out; do sleep 0.1; done\n"

// pageSetup is what the commands of a page find, as shell text. A function takes the place of a command that cannot be run in a test.
var pageSetup = map[string]string{
	"README.md": `
mkdir go-build
ln -s "$(readlink confman)" go-build/confman # where go run puts a program
go() {
	case "$*" in
	"run .") ./go-build/confman >out 2>log & until grep -qs ^curl out; do sleep 0.1; done; cat out ;;
	run*) shift 2; confman "$@" ;;
	esac
}
`,
	"docs/contributing.md": "go() { :; }\n",
	"docs/commands.md":     singleNodeScript + `confman() { [ "$1" = login ] || command confman "$@"; }` + "\n", // no server has the address that it signs in to
	"docs/company.md": singleNodeScript + `confman set common LOG_LEVEL=info
confman set shop GREETING=hello
confman set shop-production DB_POOL=20 AGE_RECIPIENTS="$(confman -keygen age)"
echo hunter2 | confman set shop-production -secret DB_PASSWORD
kubectl() { :; }
`,
	"docs/files.md":     singleNodeScript + "echo A=1 >.env\n",
	"docs/internals.md": singleNodeScript + `confman set web GREETING=hello "ODD=$(printf '\001 \177 \342\200\250 \\ " ü </b>')" -m "odd characters"` + "\n",
	// One machine is all of them. It has the addresses, copies of the system's directories, and of systemd as much as runs the unit as
	// its user. "enable --now" and "disable --now" are said on every machine, everything else on the first.
	"docs/operations.md": `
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
	reload) said=$(wc -l <node1.log); kill -HUP ${pid[node1]}; until tail -n +$((said + 1)) node1.log | grep -q 'configuration file'; do sleep 0.1; done ;;
	kill) stop node1 -KILL; start node1 ;;
	esac
}
journalctl() { grep -v 'msg="raft: ' node1.log | tail -n 1; }
`,
	"docs/install.md": "REPOSITORY=$PWD\n" + fakeSystemdMachineScript + threeMachinesScript + `
set +e
# People read the link that is printed on a terminal, and copy it to where the manual has LINK.
confman() {
	if [[ $1 = key && ! /dev/stdout -ef /dev/stderr ]]; then /usr/bin/confman "$@"; return; fi # into a file or a variable
	case "$*" in
	"init -http "*) cp /usr/share/confman/confman.json .; /usr/bin/confman "$@" ;; # beside it, so not in /etc/confman
	"init 10."* | "key add "*) script -qefc "/usr/bin/confman $*" /dev/null | tee printed ;;&
	"init 10.0.1.11 "*) eval "$(grep '^  ' printed | tr -d '\r')" ;;
	"init "* | "key add "*) ;;
	*LINK*) /usr/bin/confman "${@/LINK/$(grep -o 'https://.*#key=.*' printed | tr -d '\r')}" ;;
	*) /usr/bin/confman "$@" ;;
	esac
}
curl() { case $* in *releases*) sha256sum confman_amd64.deb >SHA256SUMS ;; *) command curl "$@" ;; esac; } # no network leads there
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
kubectl() { :; }
`,
	// TestRunSystemd has the real systemd run the same service.
	"docs/run.md": "REPOSITORY=$PWD\n" + fakeSystemdMachineScript + "cp -L confman /usr/bin/\n" + shopProgramScript + singleNodeScript,
	"":            singleNodeScript,
}

// threeMachinesScript is for a script on a machine of its own: this machine gets the address 10.0.1.10, and others appear when ssh or scp names them. installPackage
// does what the package does, and TestPackage installs a real one. People type more slowly than a server starts, so systemctl waits for it.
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

// shopProgramScript makes the program of the service in docs/run.md.
const shopProgramScript = `printf '#!/bin/sh\necho "$GREETING, the password has ${#DB_PASSWORD} characters"; exec sleep 600\n' >/usr/local/bin/shop
chmod +x /usr/local/bin/shop
`

// manualWatchLoops returns the loops by language, as the manual marks them.
func manualWatchLoops(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	for _, m := range regexp.MustCompile("(?ms)^```(python|ts)\n(.*?)^```").FindAllStringSubmatch(text(t, "docs/api.md"), -1) {
		all[m[1]] = m[2]
	}
	if len(all) != 2 {
		t.Fatalf("docs/api.md has %d loops", len(all))
	}
	return all
}

// fakeSystemdMachineScript begins a shell script that has a machine of its own, and instead of systemd what testdata has.
const fakeSystemdMachineScript = isolatedMachineScript + `cp "$REPOSITORY/testdata/systemctl" /usr/bin/systemctl
`

// isolatedMachineScript is fakeSystemdMachineScript with the systemctl that is installed. What the script changes in /etc, /usr, /var and /run is gone after it.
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
rm -f /usr/bin/deb-systemd-invoke /var/lib/man-db/auto-update # the index of manual pages takes long
`

// runOrFail runs a command and returns what it prints.
func runOrFail(tb testing.TB, name string, args ...string) string {
	tb.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		tb.Fatalf("%s %q: %v: %s", name, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// optIn skips the test unless an environment variable is set. It is only for the tests that
// docs/contributing.md lists as optional. Any other test fails if a tool is missing.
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

// A terminalSession has a terminal with an interactive shell on it, in a directory of its own.
type terminalSession struct {
	tb     testing.TB
	dir    string
	ptmx   *os.File // what is written to it is typed
	mu     sync.Mutex
	screen strings.Builder // what was printed
}

// newTerminalSession opens a terminal. In its shell $RUN stands in front of commands: it is empty, or confman run with the settings of a namespace.
func (s *shell) newTerminalSession(run string) *terminalSession {
	s.tb.Helper()
	w := &terminalSession{tb: s.tb, dir: s.tb.TempDir()}
	ptmx, tty := openTerminal(s.tb)
	w.ptmx = ptmx
	rc := filepath.Join(s.dir, "rc")
	writeFile(s.tb, rc, "PS1='$ ' PROMPT_COMMAND='note prompt $?'")
	cmd := exec.Command("bash", "--rcfile", rc, "-i")
	cmd.Dir = w.dir
	cmd.Env = append(os.Environ(), s.env...)
	cmd.Env = append(cmd.Env, "PATH="+s.binDir()+":"+os.Getenv("PATH"), "RUN="+run, "TERM=xterm", "HISTFILE=", "LC_ALL=C")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		s.tb.Fatal(err)
	}
	tty.Close()

	var reading sync.WaitGroup
	reading.Go(func() {
		for b := make([]byte, 4096); ; {
			n, err := ptmx.Read(b)
			w.mu.Lock()
			w.screen.Write(b[:n])
			w.mu.Unlock()
			if err != nil {
				return
			}
		}
	})
	s.tb.Cleanup(func() {
		cmd.Process.Kill() // so the terminal hangs up on everybody who has it
		cmd.Wait()
		ptmx.Close()
		reading.Wait()
		if s.tb.Failed() {
			s.tb.Logf("on the terminal with RUN=%q:\n%s\nnotes: %q", run, w.output(), w.readNotes())
		}
	})
	return w
}

func (w *terminalSession) output() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.screen.String()
}

func (w *terminalSession) typeKeys(text string) {
	w.tb.Helper()
	if _, err := io.WriteString(w.ptmx, text); err != nil {
		w.tb.Fatal(err)
	}
}

// readNotes returns the lines of the file notes.
func (w *terminalSession) readNotes() []string {
	b, _ := os.ReadFile(filepath.Join(w.dir, "notes"))
	return strings.FieldsFunc(string(b), func(c rune) bool { return c == '\n' })
}

// waitForNote waits for a line in the file notes.
func (w *terminalSession) waitForNote(want string) {
	w.tb.Helper()
	eventually(w.tb, waitTimeout, func() error {
		if !slices.Contains(w.readNotes(), want) {
			return fmt.Errorf("the notes are %q, want %s", w.readNotes(), want)
		}
		return nil
	})
}

// restore makes the data of a node that does not run from a backup.
func (n *node) restore(tb testing.TB, backup string) {
	tb.Helper()
	n.wipe()
	if code, _, stderr := runNode(tb, tb.TempDir(), append(slices.Clone(n.args), "-restore", backup)...); code != 0 {
		tb.Fatal(stderr)
	}
}

// pause stops the process where it stands, as a stalled machine does; its connections stay open. It returns when every thread of the process has stopped,
// which is after the signal has arrived.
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
				continue // this thread has ended
			}
			// The state stands behind the name, which is in brackets.
			if i := bytes.LastIndexByte(text, ')'); err != nil || !bytes.HasPrefix(text[i+1:], []byte(" T")) {
				return fmt.Errorf("%s runs: %s (%v)", n.id, text, err)
			}
		}
		return nil
	})
	n.pauses = append(n.pauses, pause{start: time.Now()})
}

// retryUntilStatus makes a request at the node until it is answered with the status. Before that the node may say that another is about to lead, or what is allowed.
func (n *node) retryUntilStatus(tb testing.TB, method, path, body string, status int, allowed ...int) {
	tb.Helper()
	allowed = append(allowed, status, http.StatusServiceUnavailable)
	eventually(tb, waitTimeout, func() error {
		a, err := do(method, n.url+path, adminKey, body)
		if err != nil {
			return err
		}
		isFull := a.status == http.StatusInsufficientStorage
		if !slices.Contains(allowed, a.status) || isFull && a.slug() != "no-space" {
			tb.Fatalf("%s %s at %s: %v", method, path, n.id, a)
		}
		if a.status != status {
			return fmt.Errorf("%s %s at %s: %v, want %d", method, path, n.id, a, status)
		}
		return nil
	})
}

// writeAddresses writes the addresses of the nodes into the configuration.
func (c *cluster) writeAddresses() {
	c.tb.Helper()
	var rows []any
	for _, n := range c.nodes {
		host, _, _ := strings.Cut(n.api, ":")
		rows = append(rows, n.configEntry(host))
	}
	c.configure(withConfig("Cluster", "Nodes", rows))
}
