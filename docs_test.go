// README.md and docs/ are the manual. These tests keep it true: what the program has is in the manual and the reverse, its commands
// print what stands below them, and its links lead somewhere. What deploy/ holds for other programs is read as they read it.

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
)

// text returns a file of the repository.
func text(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// pages returns the paths of the manual's pages.
func pages(t *testing.T) []string {
	t.Helper()
	docs, err := filepath.Glob("docs/*.md")
	if err != nil || len(docs) == 0 {
		t.Fatalf("docs has no pages: %v", err)
	}
	return append(docs, "README.md")
}

// manual returns all pages as one text.
func manual(t *testing.T) (all string) {
	t.Helper()
	for _, page := range pages(t) {
		all += text(t, page)
	}
	return all
}

// sources returns the Go files of the program, or of its tests, as one text.
func sources(t *testing.T, tests bool) (all string) {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") == tests {
			all += text(t, name)
		}
	}
	return all
}

// found returns what the first group of an expression matches, sorted and each once.
func found(text, expr string) (all []string) {
	for _, m := range regexp.MustCompile(expr).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// same reports what one list has and the other has not.
func same(t *testing.T, what string, program, manual []string) {
	t.Helper()
	if len(program) == 0 {
		t.Errorf("%s: the program has none, so the test looks for something else", what)
	}
	if diff := cmp.Diff(program, manual); diff != "" {
		t.Errorf("%s (-program +manual):\n%s", what, diff)
	}
}

// table returns the rows of the table on a page whose first column has this heading: the cells without white space around them.
func table(t *testing.T, page, heading string) (rows [][]string) {
	t.Helper()
	_, rest, ok := strings.Cut(text(t, page), "\n| "+heading+" |")
	if !ok {
		t.Fatalf("%s has no table with the heading %s", page, heading)
	}
	for i, line := range strings.Split(rest, "\n") {
		if i < 2 { // the other headings, and the line below them
			continue
		}
		if !strings.HasPrefix(line, "|") {
			break
		}
		cells := strings.Split(strings.Trim(strings.ReplaceAll(line, `\|`, "\x00"), "| "), " | ")
		for i, c := range cells {
			cells[i] = strings.ReplaceAll(strings.TrimSpace(c), "\x00", "|")
		}
		if slices.Contains(cells, "") {
			t.Errorf("%s: an empty cell in %q", page, line)
		}
		rows = append(rows, cells)
	}
	return rows
}

// TestManualRoutes: the table of routes says of each who may use it and which parameters it takes.
func TestManualRoutes(t *testing.T) {
	t.Parallel()
	var want, got []string
	for _, operations := range operationsByPath() {
		rt := operations[0]
		path := strings.NewReplacer("...", "", "{$}", "").Replace(rt.pattern)
		who := map[role]string{public: "anyone", reader: "reader", admin: "admin"}[rt.role]
		if rt.scope == wholeStore {
			who += " for all"
		}
		everywhere := []string{"stale", "consistent", "comment"} // the text below the table has them
		params := slices.DeleteFunc(paramsOf(operations...), func(p string) bool { return slices.Contains(everywhere, p) })
		slices.Sort(params)
		want = append(want, fmt.Sprint(rt.method, " ", path, ", ", who, ", ", params))
	}
	for _, r := range table(t, "docs/api.md", "Route") {
		got = append(got, fmt.Sprint(strings.Trim(r[0], "`"), ", ", r[1], ", ", found(r[2], "`([a-zA-Z_-]+)`")))
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "routes", want, got)
}

// TestManualErrors: the table of errors has each kind with its status and with what it says of a write.
func TestManualErrors(t *testing.T) {
	t.Parallel()
	kind := regexp.MustCompile(`&kind\{slug: "([a-z-]+)", status: (\d+), title: "[^"]+"(, outcome: "unknown")?\}`)
	var want, got []string
	for _, m := range kind.FindAllStringSubmatch(sources(t, false), -1) {
		outcome := "not made"
		if m[3] != "" {
			outcome = "unknown"
		}
		if m[2] != "499" { // for the log: that client is gone
			want = append(want, fmt.Sprint(m[2], " ", m[1], " ", outcome))
		}
	}
	for _, r := range table(t, "docs/api.md", "Status") {
		got = append(got, fmt.Sprint(r[0], " ", strings.Trim(r[1], "`"), " ", r[2]))
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "errors", want, got)
}

// TestManualWords: small sets of names are the same in program and manual.
func TestManualWords(t *testing.T) {
	notShort(t)
	t.Parallel()
	program, api := sources(t, false), text(t, "docs/api.md")

	const action = `(?:config|namespace|store|audit|node|leader|key|revert)\.[a-z]+`
	same(t, "actions of events", found(program, `"(`+action+`)"`), found(api, "`("+action+")`"))

	const header = `(Confman-[A-Za-z-]+)`
	between := []string{"Confman-Deadline", "Confman-Forwarded", "Confman-Source"} // nodes send these to each other
	same(t, "headers", slices.DeleteFunc(found(program, `"`+header+`"`), func(h string) bool { return slices.Contains(between, h) }), found(api, header))

	const variable = `(CONFMAN_[A-Z_]+)`
	own := []string{"CONFMAN_NODE", "CONFMAN_HANDLER"} // the tests set these themselves
	variables := found(program+sources(t, true), `Getenv\("`+variable+`"\)`)
	same(t, "environment variables", slices.DeleteFunc(variables, func(v string) bool { return slices.Contains(own, v) }), found(manual(t), variable))

	var statuses []string
	for _, r := range table(t, "docs/operations.md", "Exit status") {
		statuses = append(statuses, r[0])
	}
	same(t, "exit statuses", append([]string{"0"}, found(program, `os\.Exit\((\d)\)`)...), statuses)

	same(t, "commands of the client", slices.Sorted(maps.Keys(verbs)), found(manual(t), "(?m)^(?:\\./|\\| `)?confman ([a-z]+)"))

	contributing := text(t, "docs/contributing.md")
	for _, name := range found(contributing, `-run (\w+)`) {
		if !regexp.MustCompile(`\nfunc Test\w*` + name).MatchString(sources(t, true)) {
			t.Errorf("docs/contributing.md runs the tests %s, and there are none", name)
		}
	}
}

// TestManualFlags: every flag is in the manual with its default.
func TestManualFlags(t *testing.T) {
	t.Parallel()
	var want, got []string
	help := strings.TrimPrefix(helpText(t), usage)
	for _, m := range regexp.MustCompile(`(?m)^  -(\w+) (.*)$`).FindAllStringSubmatch(help, -1) {
		preset := append(found(m[2], `\(default (\w+)\)$`), "none")
		want = append(want, m[1]+" "+preset[0])
	}
	for _, r := range table(t, "docs/operations.md", "Flag") {
		got = append(got, found(r[0], "`-(\\w+)")[0]+" "+strings.Trim(r[1], "`"))
	}
	slices.Sort(got)
	same(t, "flags", want, got)
}

// helpText is what -help prints.
func helpText(t *testing.T) string {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "-help")
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+manualNode)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// TestManualFiles: the manual says of each file in a data directory what it is.
func TestManualFiles(t *testing.T) {
	t.Parallel()
	manual := text(t, "docs/internals.md")
	files, err := os.ReadDir(common(t).nodes[0].data)
	if err != nil || len(files) < 5 {
		t.Errorf("%d files, %v", len(files), err)
	}
	for _, f := range files {
		if !strings.Contains(manual, "\n| `"+f.Name()+"` |") {
			t.Errorf("docs/internals.md does not say what %s is", f.Name())
		}
	}
}

// TestManualConfiguration: every member of the configuration file is in the manual with its default.
func TestManualConfiguration(t *testing.T) {
	t.Parallel()
	var want, got []string
	var walk func(path string, v reflect.Value)
	walk = func(path string, v reflect.Value) {
		preset := ""
		switch elem := v.Type(); {
		case elem.Kind() == reflect.Struct:
			for i := range v.NumField() {
				if f := elem.Field(i); f.IsExported() {
					walk(strings.TrimPrefix(path+"."+f.Tag.Get("json"), "."), v.Field(i))
				}
			}
			return
		case elem.Kind() == reflect.Slice && elem.Elem().Kind() == reflect.Struct:
			walk(path+"[]", reflect.Zero(elem.Elem()))
			return
		case !v.IsZero():
			preset = fmt.Sprint(v)
		}
		want = append(want, path+" "+preset)
	}
	walk("", reflect.ValueOf(*defaults()))
	for _, r := range table(t, "docs/operations.md", "Member") {
		got = append(got, strings.Trim(r[0], "`")+" "+append(found(r[1], "^`([^`]+)`$"), "")[0])
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "members of the configuration file", want, got)
}

// TestManualLog: what the manual quotes of the log is in the source, of the program or of raft, and it quotes every warning and error of the program.
func TestManualLog(t *testing.T) {
	t.Parallel()
	page := text(t, "docs/monitoring.md")
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", "github.com/hashicorp/raft").Output()
	if err != nil {
		t.Fatal(err)
	}
	program, raft := sources(t, false), text(t, filepath.Join(strings.TrimSpace(string(dir)), "raft.go"))
	quoted := found(page, `msg="([^"\n]+)"`)
	for _, quote := range quoted {
		in := program
		if rest, ok := strings.CutPrefix(quote, "raft: "); ok {
			quote, in = rest, raft
		}
		for part := range strings.SplitSeq(quote, "...") {
			if !strings.Contains(in, strings.TrimSpace(part)) {
				t.Errorf("the manual quotes %q, and no source has %q", quote, part)
			}
		}
	}
	for _, line := range found(program, `\.(?:Warn|Error)\("([^"]+)"`) {
		if !slices.ContainsFunc(quoted, func(q string) bool {
			head, _, _ := strings.Cut(q, "...")
			return strings.HasPrefix(line, strings.TrimSpace(head))
		}) {
			t.Errorf("docs/monitoring.md does not say what to do about %q", line)
		}
	}
}

// TestManualLinks: links within the manual, and the files of the repository that it names, are there. Every page is linked from the first one.
func TestManualLinks(t *testing.T) {
	t.Parallel()
	anchors := map[string][]string{}
	for _, page := range pages(t) {
		for _, heading := range found(text(t, page), `(?m)^#+ (.+)$`) {
			anchor := regexp.MustCompile(`[^a-z0-9 _-]`).ReplaceAllString(strings.ToLower(heading), "")
			anchors[page] = append(anchors[page], strings.ReplaceAll(anchor, " ", "-"))
		}
		if page != "README.md" && !strings.Contains(text(t, "README.md"), "]("+page) {
			t.Errorf("README.md has no link to %s", page)
		}
	}
	for _, page := range pages(t) {
		for _, link := range found(text(t, page), `\]\(([^)\s]+)\)`) {
			if strings.Contains(link, "://") {
				continue
			}
			path, anchor, _ := strings.Cut(link, "#")
			if path = filepath.Join(filepath.Dir(page), path); strings.HasPrefix(link, "#") {
				path = page
			}
			if _, err := os.Stat(path); err != nil {
				t.Errorf("%s: link %s: %v", page, link, err)
			}
			if anchor != "" && !slices.Contains(anchors[path], anchor) {
				t.Errorf("%s: link %s: %s has no such heading", page, link, path)
			}
		}
		for _, file := range found(text(t, page), "`((?:testdata|deploy|docs|\\.ci)/[^` *]*|[a-z_]+\\.go)`") {
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s names a file: %v", page, err)
			}
		}
	}
}

// A block is shell commands in the manual. If a block without a language follows, that is what they print.
type block struct {
	line  int
	text  string
	shown string
}

var fenced = regexp.MustCompile("(?ms)^```sh\n(.*?)^```\n(?:```\n(.*?)^```\n)?")

func blocks(t *testing.T, page string) (all []block) {
	t.Helper()
	s := text(t, page)
	for _, m := range fenced.FindAllStringSubmatchIndex(s, -1) {
		b := block{line: 1 + strings.Count(s[:m[0]], "\n"), text: s[m[2]:m[3]]}
		if m[4] >= 0 {
			b.shown = s[m[4]:m[5]]
		}
		if others := found(b.text, `(?m)^(?:\S+=\S+ )?(consul-template|ansible-playbook) `); len(others) > 0 {
			if _, ok := havingTool(others[0]); !ok {
				t.Logf("%s:%d is not run, because there is no %s", page, b.line, others[0])
				continue
			}
		}
		all = append(all, b)
	}
	return all
}

// single starts the node of README.md.
const single = "confman >out 2>log & until grep -qs ^curl out; do sleep 0.1; done\n"

// stages is what the commands of a page find, as shell text. A function takes the place of a command that cannot be run in a test.
var stages = map[string]string{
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
	"docs/commands.md":     single + `confman() { [ "$1" = login ] || command confman "$@"; }` + "\n", // no server has the address that it signs in to
	"docs/company.md": single + `confman set common LOG_LEVEL=info
confman set shop GREETING=hello
confman set shop-production DB_POOL=20 AGE_RECIPIENTS="$(confman -keygen age)"
echo hunter2 | confman set shop-production -secret DB_PASSWORD
kubectl() { :; }
`,
	"docs/files.md":     single + "echo A=1 >.env\n",
	"docs/internals.md": single + `confman set web GREETING=hello "ODD=$(printf '\001 \177 \342\200\250 \\ " ü </b>')" -m "odd characters"` + "\n",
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
	"docs/install.md": "REPOSITORY=$PWD\n" + ownMachine + threeMachines + `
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
	"docs/run.md": "REPOSITORY=$PWD\n" + ownMachine + "cp -L confman /usr/bin/\n" + shopProgram + single,
	"":            single,
}

// threeMachines is for a script on a machine of its own: this machine gets the address 10.0.1.10, and others appear when ssh or scp names them. installPackage
// does what the package does, and TestPackage installs a real one. People type more slowly than a server starts, so systemctl waits for it.
const threeMachines = `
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

// shopProgram makes the program of the service in docs/run.md.
const shopProgram = `printf '#!/bin/sh\necho "$GREETING, the password has ${#DB_PASSWORD} characters"; exec sleep 600\n' >/usr/local/bin/shop
chmod +x /usr/local/bin/shop
`

// leaveVolumes is how a shell in a namespace of its own lets go of the volumes that other tests have mounted. They would stay in use as long as it runs.
const leaveVolumes = "grep -o '^/dev/loop[0-9]* [^ ]*/mnt ' /proc/mounts | cut -d ' ' -f 2 | xargs -r umount -l 2>/dev/null\n"

// TestManualCommands runs the commands of each page in order, as they are printed, on the ports and in the directories that they
// name: each page has a machine of its own, made of namespaces. They must print what the page shows. With -update the page is
// changed instead.
func TestManualCommands(t *testing.T) {
	notShort(t)
	t.Parallel()
	atOnce(t, pages(t), func(t *testing.T, page string) {
		all := blocks(t, page)
		if len(all) == 0 {
			return
		}
		if (page == "docs/operations.md" || page == "docs/install.md" || page == "docs/run.md") && os.Getuid() != 0 {
			t.Skip("it makes users, and so needs root")
		}
		stage, ok := stages[page]
		if !ok {
			stage = stages[""]
		}
		printed := runBlocks(t, all, stage)
		if *update {
			s := text(t, page)
			for i, b := range all {
				if got := printed[i]; mask(got) != mask(b.shown) {
					s = strings.Replace(s, "```sh\n"+b.text+"```\n```\n"+b.shown+"```\n", "```sh\n"+b.text+"```\n```\n"+got+"```\n", 1)
				}
			}
			if err := os.WriteFile(page, []byte(s), 0o644); err != nil {
				t.Fatal(err)
			}
			all = blocks(t, page)
		}
		comparePrinted(t, page, all, printed)
	})
}

// TestReadmeInProject: the commands of README.md also work as printed in a project that has a directory data. Another program has port 5000 there, as on a Mac.
func TestReadmeInProject(t *testing.T) {
	notShort(t)
	t.Parallel()
	all := blocks(t, "README.md")
	printed := runBlocks(t, all, `
mkdir data
echo own >data/own.csv
python3 -m http.server 5000 --bind 127.0.0.1 >/dev/null 2>&1 &
until (exec 3<>/dev/tcp/127.0.0.1/5000) 2>/dev/null; do sleep 0.1; done
`+stages["README.md"])
	for i, out := range printed {
		printed[i] = strings.NewReplacer("127.0.0.1:5002", "127.0.0.1:5000", "127.0.0.1:5003", "127.0.0.1:5001").Replace(out)
	}
	comparePrinted(t, "README.md", all, printed)
}

// runBlocks runs blocks of the manual on a machine of their own, behind the commands of stage, and returns what each prints.
func runBlocks(t *testing.T, all []block, stage string) (printed []string) {
	t.Helper()
	own := []string{"-m", "-n", "-u", "-p", "-f", "--kill-child", "--mount-proc"}
	if os.Getuid() != 0 {
		own = append(own, "-r")
	}
	if out, err := exec.Command("unshare", append(own, "ip", "link", "set", "lo", "up")...).CombinedOutput(); err != nil {
		t.Skipf("this needs namespaces, and so root or a kernel that gives them to users: %v: %s", err, out)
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

	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", append(own, "bash", "-c", script)...)
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+manualNode, "HOME="+dir)
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.Output()
	out = regexp.MustCompile("confman: (?:"+tookLong+")\n").ReplaceAll(out, nil)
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
func comparePrinted(t *testing.T, page string, all []block, printed []string) {
	t.Helper()
	for i, b := range all {
		if diff := cmp.Diff(strings.Split(mask(b.shown), "\n"), strings.Split(mask(printed[i]), "\n")); diff != "" {
			t.Errorf("%s:%d prints\n%s\n(-manual +printed, without what differs each time):\n%s", page, b.line, printed[i], diff)
		}
	}
}

// printedAnew is what the same commands print differently each time.
var printedAnew = regexp.MustCompile(`[0-9a-f]{64}|\d{4}-\d\d-\d\dT[0-9:.]+Z|\b[A-Z2-7]{26}\b|cm_[A-Za-z0-9_-]{43}|a certificate until [0-9-]+|age1[0-9a-z]{58}|"nextCursor":"[^"]*"|\d+ s ago|\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [-+]\d\d:\d\d|Date: .*|Content-Length: \d+|` +
	`(?:Staleness-Ms: |"stalenessMs":|"lastContactMs":|"diskFreeBytes":|"term":|size=|process )-?\d+|"(?:version|role|leader|leaderId)":"[^"]*"|took=\S+|node node\d has`)

func mask(s string) string { return printedAnew.ReplaceAllString(s, "~") }

// metricsOf asks a node for its metrics: the values by name and labels, as they are printed, and the types by name.
func metricsOf(t *testing.T, n *node) (values, types map[string]string) {
	t.Helper()
	a, err := do("GET", n.url+"/metrics", readerKey, "")
	if err != nil || a.status != http.StatusOK {
		t.Fatalf("/metrics: %v, %v", a, err)
	}
	values, types = map[string]string{}, map[string]string{}
	for line := range strings.Lines(string(a.body)) {
		if f := strings.Fields(line); f[0] == "#" && f[1] == "TYPE" {
			types[f[2]] = f[3]
		} else if f[0] != "#" {
			at := strings.LastIndexByte(line, ' ')
			values[line[:at]] = strings.TrimSpace(line[at:])
		}
	}
	return values, types
}

// TestMetrics: a node shows what has happened, and nothing that is stored.
func TestMetrics(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "secretspace", "a", "secretvalue")
	n.put(t, "secretspace", "b", "secretvalue")
	n.delete(t, "secretspace", "b")
	for _, r := range []struct{ method, path, key string }{
		{"GET", keyPath("secretspace", "a"), readerKey},
		{"GET", keyPath("secretspace", "a"), "wrong"},
		{"PUT", keyPath("secretspace", "a"), readerKey},
		{"GET", keyPath("secretspace", "missing") + "?wait=1ms", readerKey},
		{"GET", "/secretpath", readerKey},
		{"BREW", "/metrics", readerKey},
	} {
		if _, err := do(r.method, n.url+r.path, r.key, ""); err != nil {
			t.Fatal(err)
		}
	}
	waited := make(chan error, 1)
	go func() {
		_, err := do("GET", n.url+keyPath("secretspace", "b")+"?wait=1m", readerKey, "")
		waited <- err
	}()
	until(t, patience, func() error {
		if v, _ := metricsOf(t, n); v["confman_waits"] != "1" {
			return fmt.Errorf("%s waits", v["confman_waits"])
		}
		return nil
	})
	got, _ := metricsOf(t, n)
	const entry = `route="/api/v1/config/{ns}/{key...}"`
	for name, want := range map[string]string{
		"confman_ready": "1", "confman_revision": "3", "confman_keys": "1", "confman_namespaces": "1", "confman_streams": "0",
		`confman_role{role="leader"}`: "1", `confman_role{role="follower"}`: "0",
		"confman_unknown_outcomes_total": "0", "confman_leader_changes_total": "1",
		`confman_requests_total{method="PUT",` + entry + `,status="201"}`: "2",
		`confman_requests_total{method="PUT",` + entry + `,status="403"}`: "1",
		`confman_requests_total{method="GET",` + entry + `,status="200"}`: "1",
		`confman_requests_total{method="GET",` + entry + `,status="401"}`: "1",
		`confman_requests_total{method="GET",` + entry + `,status="404"}`: "1",
		`confman_request_seconds_count{method="GET",` + entry + `}`:       "2", // without the one that waited
		`confman_requests_total{method="none",route="none",status="404"}`: "1",
		`confman_requests_total{method="none",route="none",status="405"}`: "1",
	} {
		if got[name] != want {
			t.Errorf("%s is %q, want %s", name, got[name], want)
		}
	}
	for name := range got {
		if strings.Contains(name, "secret") || strings.Contains(name, "BREW") {
			t.Errorf("a request has made the label %s", name)
		}
	}
	n.put(t, "secretspace", "b", "")
	if err := <-waited; err != nil {
		t.Error(err)
	}
	until(t, patience, func() error { // it looks once a second
		now, _ := metricsOf(t, n)
		for _, name := range []string{"state.db", "raft.db"} {
			info, err := os.Stat(filepath.Join(n.data, name))
			if err != nil {
				return err
			}
			if size, err := strconv.ParseFloat(now[`confman_file_bytes{file="`+name+`"}`], 64); err != nil || int64(size) != info.Size() {
				return fmt.Errorf("%s has %d bytes, and the metric says %v (%v)", name, info.Size(), size, err)
			}
		}
		return nil
	})
}

// expressions are what deploy/ asks Prometheus for, by where they stand.
func expressions(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	var rules struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr         string
				Labels, Annotations map[string]string
			}
		}
	}
	readYAML(t, "deploy/alerts.yml", &rules)
	for _, r := range rules.Groups[0].Rules {
		all[r.Alert] = r.Expr
		if r.Labels["severity"] == "" || r.Annotations["summary"] == "" || r.Annotations["description"] == "" {
			t.Errorf("alert %s lacks a severity, a summary or a description", r.Alert)
		}
	}
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(text(t, "deploy/dashboard.json")), &board); err != nil {
		t.Fatal(err)
	}
	for _, p := range board.Panels {
		for i, target := range p.Targets {
			all[fmt.Sprint("panel ", p.Title, " ", i)] = target.Expr
		}
	}
	return all
}

func readYAML(t *testing.T, path string, v any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(text(t, path)), v); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

// TestMetricNames: the manual has each metric with its type, and deploy/ asks for no other.
func TestMetricNames(t *testing.T) {
	t.Parallel()
	var types map[string]string
	leader := common(t).leader()
	until(t, patience, func() error {
		if _, types = metricsOf(t, leader); types["confman_follower_lag_entries"] == "" {
			return errors.New("the leader has not asked the others yet how they are")
		}
		return nil
	})
	var want, got []string
	for name, kind := range types {
		if strings.HasPrefix(name, "confman_") {
			want = append(want, name+" "+kind)
		}
	}
	for _, r := range table(t, "docs/monitoring.md", "Metric") {
		got = append(got, strings.Trim(r[0], "`")+" "+r[1])
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "metrics", want, got)
	for where, expr := range expressions(t) {
		names := found(expr, `\b((?:confman|go|process)_[a-z0-9_]+)`)
		for _, name := range names {
			name = regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(name, "")
			if types[name] == "" {
				t.Errorf("%s asks for %s, which no node shows: %s", where, name, expr)
			}
		}
	}
}

// TestPromtool has Prometheus' own tool read what deploy/ has for it.
func TestPromtool(t *testing.T) {
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skipf("Debian's package prometheus has it: %v", err)
	}
	t.Parallel()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("deploy")); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "confman.key"), readerKey)
	type rule struct{ Record, Expr string }
	var panels []rule // promtool reads no dashboards, but rules
	for _, expr := range expressions(t) {
		panels = append(panels, rule{fmt.Sprint("panel:", len(panels)), strings.ReplaceAll(expr, "$__rate_interval", "1m")})
	}
	b, err := yaml.Marshal(map[string]any{"groups": []any{map[string]any{"name": "panels", "rules": panels}}})
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "panels.yml"), string(b))
	for _, args := range [][]string{{"config", "prometheus.yml"}, {"rules", "alerts.yml", "panels.yml"}} {
		cmd := exec.Command("promtool", append([]string{"check"}, args...)...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool check %s: %v\n%s", args, err, out)
		}
	}
	writeFile(t, filepath.Join(dir, "alerts.test.yml"), text(t, "testdata/alerts.test.yml"))
	cmd := exec.Command("promtool", "test", "rules", "alerts.test.yml")
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("promtool test rules: %v\n%s", err, out)
	}
	a := common(t).leader().ask(t, "GET", "/metrics", "")
	cmd = exec.Command("promtool", "check", "metrics")
	cmd.Stdin = bytes.NewReader(a.body)
	out, _ := cmd.CombinedOutput() // the library writes no help texts, and that is the only complaint
	for line := range strings.Lines(string(out)) {
		if strings.HasPrefix(line, "confman_") && !strings.Contains(line, "no help text") {
			t.Errorf("promtool check metrics: %s", line)
		}
	}
}

// TestDeploy: the unit file, the image and the containers start the program with arguments that it takes, and know the same nodes.
func TestDeploy(t *testing.T) {
	t.Parallel()
	starts := func(where string, args []string, data string) *config {
		t.Helper()
		for i, a := range args {
			args[i] = strings.Replace(a, "/etc/confman/confman.json", "deploy/cluster/confman.json", 1)
		}
		cfg, err := configure(args)
		if err != nil || cfg.Storage.DataPath != data {
			t.Fatalf("%s starts the program with %q, and so with data in %q: %v", where, args, data, err)
		}
		return cfg
	}
	unit := text(t, "deploy/confman.service")
	starts("the unit", append(strings.Fields(found(unit, `(?m)^ExecStart=/usr/local/bin/confman (.*)$`)[0]), "-node", "node1"), "/var/lib/"+found(unit, `(?m)^StateDirectory=(.*)$`)[0])

	for _, line := range []string{"Restart=always", "RestartPreventExitStatus=2", "ExecReload=/bin/kill -HUP $MAINPID"} {
		if !strings.Contains(unit, "\n"+line+"\n") {
			t.Errorf("the unit lacks %s", line)
		}
	}

	image := text(t, "deploy/Dockerfile")
	if of := found(text(t, "go.mod"), `(?m)^go (\d+\.\d+)`)[0]; !strings.Contains(image, "FROM golang:"+of+" ") {
		t.Errorf("the image is not built with Go %s, as go.mod asks", of)
	}
	var entry []string
	if err := json.Unmarshal([]byte(found(image, `(?m)^ENTRYPOINT (.*)$`)[0]), &entry); err != nil {
		t.Fatal(err)
	}
	alone := filepath.Join(t.TempDir(), "confman.json")
	for where, file := range map[string]string{"the image": found(image, `(?m)^RUN echo '(.*)' >/out/confman.json$`)[0], "the package": text(t, "deploy/package/confman.json")} {
		writeFile(t, alone, file)
		if cfg, err := loadConfig(alone, ""); err != nil || !cfg.ownsKey {
			t.Errorf("%s has a configuration whose node makes no key: %v", where, err)
		}
	}

	type service struct {
		Command []string
		Build   map[string]string
		Pull    string `yaml:"pull_policy"`
		Restart string
		Volumes []string
		Grace   string `yaml:"stop_grace_period"`
		Ulimits struct{ Nofile int }
	}
	var compose struct{ Services map[string]service }
	readYAML(t, "deploy/compose.yaml", &compose)
	var prometheus struct {
		Scrape []struct {
			Static []struct{ Targets []string } `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	readYAML(t, "deploy/prometheus.yml", &prometheus)
	var addresses []string
	builds := 0
	for id, s := range compose.Services {
		if s.Build != nil {
			builds++
		} else if s.Pull != "never" {
			t.Errorf("service %s looks for the image in a registry", id)
		}
		for _, v := range s.Volumes {
			from, _, _ := strings.Cut(v, ":")
			if info, err := os.Stat(filepath.Join("deploy", from)); strings.HasPrefix(from, ".") && (err != nil || !info.IsDir()) {
				t.Errorf("service %s mounts %s, which is no directory: %v", id, from, err)
			}
		}
		cfg := starts("service "+id, slices.Concat(entry[1:], s.Command), "/data")
		if me := cfg.self(); me.Id != id || me.Address != id || len(cfg.Cluster.Nodes) != len(compose.Services) {
			t.Errorf("service %s is node %s at %s", id, me.Id, me.Address)
		}
		if grace, err := time.ParseDuration(s.Grace); err != nil || grace < cfg.requestTimeout()+10*time.Second {
			t.Errorf("service %s has %s to stop, which can take longer: %v", id, s.Grace, err)
		}
		if s.Restart != "unless-stopped" || !slices.Contains(s.Volumes, id+":/data") {
			t.Errorf("service %s is not started again with its data: %+v", id, s)
		}
		if s.Ulimits.Nofile < cfg.Limits.MaxConnections+ownFiles {
			t.Errorf("service %s may open %d files, too few for Limits.MaxConnections", id, s.Ulimits.Nofile)
		}
		addresses = append(addresses, hostPort(cfg.self().Address, cfg.self().ApiPort))
	}
	if builds != 1 {
		t.Errorf("one image is built %d times", builds)
	}
	slices.Sort(addresses)
	same(t, "nodes that Prometheus asks", addresses, prometheus.Scrape[0].Static[0].Targets)
}

// TestSystemd has systemd read the unit.
func TestSystemd(t *testing.T) {
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip(err)
	}
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	// It wants a program and a user that are there.
	unit := strings.NewReplacer("/usr/local/bin/confman", exe, "User=confman", "User=root").Replace(text(t, "deploy/confman.service"))
	path := filepath.Join(t.TempDir(), "confman.service")
	for text, complains := range map[string]bool{unit: false, unit + "\nNoSuchMember=yes\n": true} {
		writeFile(t, path, text)
		out, err := exec.Command("systemd-analyze", "verify", "--man=no", "--recursive-errors=no", path).CombinedOutput()
		if strings.Contains(string(out), "confman") != complains {
			t.Errorf("systemd-analyze verify complains: %t, %v: %s", !complains, err, out)
		}
	}
}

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

// linesOfSection returns the commands that a section of docs/company.md lists.
func linesOfSection(t *testing.T, heading string) []string {
	t.Helper()
	_, section, _ := strings.Cut(text(t, "docs/company.md"), "\n## "+heading+"\n")
	_, list, _ := strings.Cut(section, "```console\n")
	list, _, isThere := strings.Cut(list, "\n```")
	if !isThere {
		t.Fatalf("docs/company.md lists no commands below %s", heading)
	}
	return strings.Split(list, "\n")
}

// TestMove: each line of the manual brings settings from another program into a namespace, or back, with all that is odd in a value.
func TestMove(t *testing.T) {
	notShort(t)
	t.Parallel()
	if _, err := exec.LookPath("jq"); err != nil {
		t.Skip(err)
	}
	n := common(t).leader()
	s := newShell(t, adminKey, n)
	recipient := s.recipient("age.key")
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
	for i, line := range linesOfSection(t, "Move in") {
		ns := fmt.Sprint("moved-", i)
		s.ok("set", ns, "AGE_RECIPIENTS="+recipient)
		output := ""
		if _, kind, isKubernetes := strings.Cut(line, "kubectl get "); isKubernetes {
			kind, _, _ = strings.Cut(kind, " ")
			output = "OUTPUT=" + kind + "\n"
		}
		run(output + strings.Replace(line, "confman set web", "confman set "+ns, 1))
		for key, want := range map[string]string{"DB_HOST": "10.0.0.7", "DB_PASSWORD": password, "DB_POOL": "20"} {
			if got := s.ok("get", ns, key); got != want {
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
	for _, line := range linesOfSection(t, "Move out") {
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

// loopsInManual returns the loops by language, as the manual marks them.
func loopsInManual(t *testing.T) map[string]string {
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

// TestManualLoops runs the loops of the manual that keep a program up to date, while nodes are stopped, killed and paused, and the cluster is made anew
// from a backup. After each of these they get the newest settings, and never older ones than they had.
func TestManualLoops(t *testing.T) {
	long(t)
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
		until(t, patience, func() error {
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
	written := loopsInManual(t)
	for language, command := range map[string][]string{"python": {"python3", "-u", "loop.py"}, "ts": {"node", "loop.mjs"}} {
		if _, err := exec.LookPath(command[0]); err != nil {
			t.Logf("the loop in %s is not tried: %v", language, err)
			continue
		}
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
	if len(all) == 0 {
		t.Skip("there is neither Python nor Node.js")
	}
	upToDate := func(after string) {
		t.Helper()
		set()
		for _, f := range all {
			until(t, patience, func() error {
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
		c.ready()

		leader := c.leader()
		leader.kill()
		upToDate(leader.id + ", which led, was killed")
		leader.start()
		c.ready()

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
	c.ready()
	for _, n := range c.nodes[1:] {
		n.start()
	}
	c.ready()
	upToDate("the cluster was made anew from a backup")

	for _, f := range all {
		f.mu.Lock()
		if len(f.back) > 0 {
			t.Errorf("%s went back %q", f.name, f.back)
		}
		f.mu.Unlock()
	}
}
