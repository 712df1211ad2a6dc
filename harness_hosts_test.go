//go:build integration

// Hosts that boot the real systemd, and a user who follows the manual on them. testdata/hosts does the
// work of the hardware.

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// packageScript builds the program and a Debian package of it in the directory $0. Unlike deploy/release,
// it takes uncommitted changes and needs no download. TestPackage installs the released package.
const packageScript = `set -e
root=$0/root
install -D "$0/confman" "$root/usr/bin/confman"
install -D -m 0644 -t "$root/usr/share/confman" deploy/package/confman.json
install -D -t "$root/usr/lib/systemd/system" -m 0644 deploy/confman.service
sed -i s,/usr/local/bin/,/usr/bin/, "$root/usr/lib/systemd/system/confman.service"
install -D deploy/package/postinstall "$root/DEBIAN/postinst"
install deploy/package/preremove "$root/DEBIAN/prerm"
install deploy/package/postremove "$root/DEBIAN/postrm"
printf '%s\n' 'Package: confman' 'Version: 1' 'Architecture: all' 'Maintainer: none' 'Description: none' >"$root/DEBIAN/control"
chmod -R go+rX "$root"
dpkg-deb -Z none --build "$root" "$0/confman_amd64.deb"
`

// buildDownloads returns a directory with the program and its package.
var buildDownloads = sync.OnceValues(func() (string, error) {
	suite.Lock()
	dir := suite.TempDir()
	suite.Unlock()
	if err := buildStatic(".", filepath.Join(dir, "confman"), "-ldflags=-s -w"); err != nil {
		return "", err
	}
	if out, err := exec.Command("sh", "-c", packageScript, dir).CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the package: %w: %s", err, out)
	}
	return dir, nil
})

// A hostNetwork is a private network of hosts. Each sees the directory share as /mnt, which holds the
// program, its package and a copy of deploy/.
type hostNetwork struct {
	t      *testing.T
	dir    string
	router *exec.Cmd // holds the namespaces
	hosts  []*host

	link          string // the latest sign-in link that any terminal has shown
	hostVariables string // likewise, the two lines for a host
}

func newHostNetwork(t *testing.T) *hostNetwork {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("need root to boot hosts")
	}
	for _, tool := range []string{"systemctl", "dbus-daemon", "sshd", "sudo", "cron", "nft"} {
		requireTool(t, tool)
	}
	downloads, err := buildDownloads()
	if err != nil {
		t.Fatal(err)
	}

	n := &hostNetwork{t: t, dir: t.TempDir()}
	runOrFail(t, "install", "-d", "-m", "1777", n.share(""))
	runOrFail(t, "cp", "-r", filepath.Join(downloads, "confman"), filepath.Join(downloads, "confman_amd64.deb"), "deploy", n.share(""))
	writeFile(t, n.share("hosts"), "127.0.0.1 localhost\n")
	runOrFail(t, "chmod", "-R", "go+rX", n.share(""))
	n.startRouter()
	return n
}

func (n *hostNetwork) startRouter() {
	t := n.t
	t.Helper()
	n.router = exec.Command("unshare", "-m", "-n", "-p", "-f", "--kill-child", "--mount-proc",
		"bash", "-c", leaveVolumes+"exec testdata/hosts network")
	n.router.Env = append(os.Environ(), "HOSTS="+n.dir)
	n.router.Stderr = t.Output()
	input, output := startWithPipes(t, n.router)
	t.Cleanup(func() {
		if t.Failed() {
			n.logJournals()
		}
		input.Close()
		if err := n.router.Wait(); err != nil {
			t.Errorf("the network: %v", err)
		}
		for _, h := range n.hosts {
			h.closeTerminals()
		}
	})
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		t.Fatalf("cannot create the network, which needs cgroup v2 and nftables: %v", err)
	}
}

func startWithPipes(t *testing.T, cmd *exec.Cmd) (io.WriteCloser, io.Reader) {
	t.Helper()
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return input, output
}

func (n *hostNetwork) logJournals() {
	for _, h := range n.hosts {
		out, _ := n.script("on", h.name, "sudo journalctl -q -u confman -u shop -o cat | grep -v -e msg=request -e 'msg=.raft: ' | tail -n 20")
		n.t.Logf("the journal of %s:\n%s", h.name, out)
	}
}

// share returns the path on this machine of the file /mnt/name of the hosts.
func (n *hostNetwork) share(name string) string { return filepath.Join(n.dir, "share", name) }

// command returns a command that runs testdata/hosts in the network's namespaces.
func (n *hostNetwork) command(ctx context.Context, args ...string) *exec.Cmd {
	namespaces := fmt.Sprintf("/proc/%d/ns/", n.router.Process.Pid)
	cmd := exec.CommandContext(ctx, "nsenter", "--mount="+namespaces+"mnt", "--net="+namespaces+"net",
		"--pid="+namespaces+"pid_for_children", fmt.Sprintf("--wd=/proc/%d/cwd", n.router.Process.Pid), "testdata/hosts")
	cmd.Args = append(cmd.Args, args...)
	cmd.Env = n.router.Env
	cmd.WaitDelay = shortWait
	return cmd
}

// script runs testdata/hosts, and returns its output.
func (n *hostNetwork) script(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	out, err := n.command(ctx, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("hosts %q: %w: %s", args, err, out)
	}
	return string(out), err
}

// scriptForEach runs a verb of testdata/hosts for all the hosts together.
func (n *hostNetwork) scriptForEach(verb string, hosts []*host) {
	n.t.Helper()
	var group errgroup.Group
	for _, h := range hosts {
		group.Go(func() error {
			_, err := n.script(verb, h.name, h.address)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		n.t.Fatal(err)
	}
}

// addName makes a name resolve to an address on every host.
func (n *hostNetwork) addName(name, address string) {
	n.t.Helper()
	writeFile(n.t, n.share("hosts"), text(n.t, n.share("hosts"))+address+" "+name+"\n")
}

// boot creates a host for each address. Their names give no hint of a node's ID.
func (n *hostNetwork) boot(addresses ...string) (hosts []*host) {
	n.t.Helper()
	for _, address := range addresses {
		name := "ip-" + strings.ReplaceAll(address, ".", "-")
		n.addName(name, "127.0.1.1") // as Debian does
		hosts = append(hosts, &host{network: n, name: name, address: address})
	}
	n.hosts = append(n.hosts, hosts...)
	n.scriptForEach("up", hosts)
	return hosts
}

// reboot shuts down every host, and then boots them all.
func (n *hostNetwork) reboot() {
	n.t.Helper()
	for _, h := range n.hosts {
		h.closeTerminals()
	}
	n.scriptForEach("poweroff", n.hosts)
	n.scriptForEach("up", n.hosts)
}

// checkLogs fails the test if a server on any host has logged an error, or none has logged anything.
func (n *hostNetwork) checkLogs() {
	n.t.Helper()
	journals := ""
	for _, h := range n.hosts {
		journals += h.root().run("journalctl -q -u confman -o cat | cat")
	}
	if !strings.Contains(journals, "level=INFO") {
		n.t.Error("found no server's log")
	}
	for _, line := range found(journals, `(.*level=ERROR.*)`) {
		n.t.Errorf("a server logged %s", line)
	}
}

// A host is a machine with a user, admin, who has sudo and can reach the other hosts with ssh.
type host struct {
	network       *hostNetwork
	name, address string
	terminals     map[string]*hostTerminal
}

// admin returns the terminal of admin.
func (h *host) admin() *hostTerminal { return h.terminal("admin", "") }

// root returns a terminal on which admin has run "sudo -i".
func (h *host) root() *hostTerminal { return h.terminal("root", "sudo -i ") }

// installPackage installs the package, which starts a server on localhost.
func (h *host) installPackage() {
	h.network.t.Helper()
	h.admin().run("sudo dpkg -i /mnt/confman_amd64.deb")
}

// destroy loses the machine and its disk. Another host can then take its address.
func (h *host) destroy() {
	n := h.network
	n.t.Helper()
	h.closeTerminals()
	n.scriptForEach("destroy", []*host{h})
	n.hosts = slices.DeleteFunc(n.hosts, func(other *host) bool { return other == h })
}

func (h *host) closeTerminals() {
	for _, term := range h.terminals {
		term.input.Close()
		term.cmd.Wait() // its status is that of the last command
	}
	h.terminals = nil
}

// A hostTerminal is a login shell on a pseudo-terminal. It keeps its directory, variables and background
// jobs until the host reboots.
type hostTerminal struct {
	host    *host
	cmd     *exec.Cmd
	input   io.WriteCloser
	outputs chan string // what each script has printed, followed by a line with its exit status

	redirects bool // the scripts do not use the terminal
}

// terminalLoop runs each script whose name it reads, on the terminal unless a file for its output
// follows. Like a user, it stops at a command that fails.
const terminalLoop = `stty -echo
export SYSTEMD_PAGER=
follow() {
	trap 'return' ERR
	. "$1"
}
printf '\n0\036'
while read -r script output; do
	if [ "$output" ]; then follow "$script" </dev/null >"$output" 2>&1; else follow "$script"; fi
	status=$?
	trap - ERR
	[ -z "$output" ] || cat "$output"
	printf '\n%d\036' $status
done
kill $(jobs -p) 2>/dev/null
`

// terminal returns the terminal with a name, and opens it the first time.
func (h *host) terminal(name, sudo string) *hostTerminal {
	n := h.network
	n.t.Helper()
	if term := h.terminals[name]; term != nil {
		return term
	}
	shell := sudo + "bash " + n.writeScript(terminalLoop)
	term := &hostTerminal{host: h, outputs: make(chan string, 1)}
	term.cmd = n.command(context.Background(), "on", h.name, "script -qfc '"+shell+"' /dev/null")
	term.cmd.Stderr = n.t.Output()
	input, output := startWithPipes(n.t, term.cmd)
	term.input = input
	go term.readOutputs(output)

	if h.terminals == nil {
		h.terminals = map[string]*hostTerminal{}
	}
	h.terminals[name] = term
	term.await("the login")
	return term
}

// redirected returns the same shell, for commands that must print what a script would get. Most pages
// show that.
func (term *hostTerminal) redirected() *hostTerminal {
	same := *term
	same.redirects = true
	return &same
}

// writeScript returns the path, on the hosts, of a new file.
func (n *hostNetwork) writeScript(script string) string {
	n.t.Helper()
	f, err := os.CreateTemp(n.share(""), "script")
	if err != nil {
		n.t.Fatal(err)
	}
	defer f.Close()
	if err := f.Chmod(0o644); err != nil {
		n.t.Fatal(err)
	}
	if _, err := f.WriteString(script); err != nil {
		n.t.Fatal(err)
	}
	return "/mnt/" + filepath.Base(f.Name())
}

func (term *hostTerminal) readOutputs(r io.Reader) {
	defer close(term.outputs)
	buffered := bufio.NewReader(r)
	for {
		out, err := buffered.ReadString('\x1e')
		if err != nil {
			return
		}
		term.outputs <- strings.NewReplacer("\r", "", "\x1e", "").Replace(out)
	}
}

// await returns the output of the running script, and its exit status.
func (term *hostTerminal) await(script string) (output, status string) {
	t := term.host.network.t
	t.Helper()
	select {
	case out, isOpen := <-term.outputs:
		if !isOpen {
			t.Fatalf("%s: the shell has exited during\n%s", term.host.name, script)
		}
		end := strings.LastIndexByte(out, '\n')
		return out[:end], out[end+1:]
	case <-time.After(waitTimeout):
		t.Fatalf("%s: still running\n%s", term.host.name, script)
		return "", ""
	}
}

var (
	slowServerLine         = regexp.MustCompile("confman: (?:" + slowServerPattern + ")\n")
	linkPlaceholderPattern = regexp.MustCompile(`\b(?:[A-Z]+-)?LINK\b`)
)

const hostPlaceholder = "CONFMAN_URL=...\nCONFMAN_KEY=..."

// try runs a script, and returns what the terminal shows. The network's latest sign-in link takes the
// place of a placeholder such as LINK or ADMIN-LINK, and its latest two lines for a host that of
// hostPlaceholder.
func (term *hostTerminal) try(script string) (string, error) {
	n := term.host.network
	n.t.Helper()
	script = linkPlaceholderPattern.ReplaceAllLiteralString(script, n.link)
	script = strings.ReplaceAll(script, hostPlaceholder, n.hostVariables)
	line := n.writeScript(script)
	if term.redirects {
		line += " " + line + ".out"
	}
	if _, err := fmt.Fprintln(term.input, line); err != nil {
		n.t.Fatal(err)
	}
	out, status := term.await(script)
	out = slowServerLine.ReplaceAllString(out, "")
	if links := printedLinkPattern.FindAllString(out, -1); links != nil {
		n.link = links[len(links)-1]
	}
	if lines := hostVariablesPattern.FindAllString(out, -1); lines != nil {
		n.hostVariables = lines[len(lines)-1]
	}
	if status != "0" {
		return out, fmt.Errorf("%s: exit status %s from\n%s\nwhich printed\n%s", term.host.name, status, script, out)
	}
	return out, nil
}

// run runs a script that must succeed.
func (term *hostTerminal) run(script string) string {
	t := term.host.network.t
	t.Helper()
	out, err := term.try(script)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// mustFail runs a script that must fail, and returns its output.
func (term *hostTerminal) mustFail(script string) string {
	t := term.host.network.t
	t.Helper()
	out, err := term.try(script)
	if err == nil {
		t.Fatalf("%s: want a failure from\n%s\nwhich printed\n%s", term.host.name, script, out)
	}
	return out
}

// retry repeats a script until it succeeds.
func (term *hostTerminal) retry(script string) (out string) {
	t := term.host.network.t
	t.Helper()
	eventually(t, waitTimeout, func() (err error) {
		out, err = term.try(script)
		return err
	})
	return out
}

// runPrinted runs the commands that another command has printed.
func (term *hostTerminal) runPrinted(output string) {
	term.host.network.t.Helper()
	term.run(strings.Join(printedCommands(output), "\n"))
}

// printedCommands returns the commands in the output of init, in order.
func printedCommands(output string) []string {
	return regexp.MustCompile(`(?m)^  [a-z]+ .*`).FindAllString(output, -1)
}

// awaitServer waits until the node at an address is ready, since a user types more slowly than a test.
func (term *hostTerminal) awaitServer(address string) {
	term.host.network.t.Helper()
	term.retry("curl -sSfk -m 5 https://" + address + ":5000/health/ready")
}

// awaitCluster waits until "confman status" lists count voters, all of them ok.
func (term *hostTerminal) awaitCluster(count int) {
	term.host.network.t.Helper()
	term.retry(fmt.Sprintf(`confman status
		[ "$(confman status | grep -cE ' (leader|follower) .* ok$')" = %d ]`, count))
}

// A guide is a page of the manual, with the blocks that its reader has yet to follow.
type guide struct {
	t      *testing.T
	page   string
	blocks []manualBlock
	adapt  *strings.Replacer // turns the page's examples into the reader's, in commands and output
}

// openGuide returns a page. The reader replaces old text with new, in pairs.
func openGuide(t *testing.T, page string, oldnew ...string) *guide {
	t.Helper()
	return &guide{t, page, manualBlocks(t, page), strings.NewReplacer(oldnew...)}
}

// blockWith returns the commands of the first block of a page that contains a text.
func (n *hostNetwork) blockWith(page, text string, oldnew ...string) string {
	n.t.Helper()
	g := openGuide(n.t, page, oldnew...)
	g.skipTo(text)
	return g.take(text).text
}

// index returns the position of the next block that contains a command.
func (g *guide) index(command string) int {
	g.t.Helper()
	i := slices.IndexFunc(g.blocks, func(b manualBlock) bool { return strings.Contains(b.text, command) })
	if i < 0 {
		g.t.Fatalf("%s has no further block with %q", g.page, command)
	}
	return i
}

// skipTo leaves out the blocks before the next one that contains a command.
func (g *guide) skipTo(command string) {
	g.t.Helper()
	g.blocks = g.blocks[g.index(command):]
}

// take returns the next block, which must contain a command, and moves past it.
func (g *guide) take(command string) manualBlock {
	g.t.Helper()
	if g.index(command) != 0 {
		g.t.Fatalf("%s:%d: got the block\n%swant one with %q", g.page, g.blocks[0].line, g.blocks[0].text, command)
	}
	b := g.blocks[0]
	g.blocks = g.blocks[1:]
	b.text = g.adapt.Replace(b.text)
	b.output = g.adapt.Replace(b.output)
	return b
}

// step runs the next block, which must contain a command, on each terminal. It compares the output
// with any that the page shows, and returns the last.
func (g *guide) step(command string, terms ...*hostTerminal) (out string) {
	g.t.Helper()
	b := g.take(command)
	for _, term := range terms {
		out = term.run(b.text)
		if b.output != "" {
			checkBlockOutputs(g.t, g.page, []manualBlock{b}, []string{strings.TrimSuffix(out, "\n") + "\n"})
		}
	}
	return out
}

// followThrough runs the blocks up to and including the next one that contains a command, and returns
// that one's output.
func (g *guide) followThrough(command string, term *hostTerminal) string {
	g.t.Helper()
	g.followUntil(command, term)
	return g.step(command, term)
}

// followUntil runs the blocks before the next one that contains a command.
func (g *guide) followUntil(command string, term *hostTerminal) {
	g.t.Helper()
	for range g.index(command) {
		g.step("", term)
	}
}

// finish runs the remaining blocks.
func (g *guide) finish(term *hostTerminal) {
	g.t.Helper()
	for len(g.blocks) > 0 {
		g.step("", term)
	}
}

// snippet returns the inline code or the console block of the page that contains a command. There must
// be only one.
func (g *guide) snippet(command string) string {
	g.t.Helper()
	page := unindentedText(g.t, g.page)
	prose := regexp.MustCompile("(?ms)^```.*?^```").ReplaceAllString(page, "")
	all := slices.Concat(found(prose, "`([^`\n]+)`"), found(page, "(?s)```console\n(.*?)```"))
	all = slices.DeleteFunc(all, func(s string) bool { return !strings.Contains(s, command) })
	if len(all) != 1 {
		g.t.Fatalf("%s has %q, want one snippet with %q", g.page, all, command)
	}
	return g.adapt.Replace(all[0])
}
