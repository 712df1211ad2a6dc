//go:build integration

// Tests of packages, service files, installation and upgrades. They need root or the git history.

package main

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
)

// TestLoginOfRoot: what sudo confman login leaves behind is root's, and the error says how to get it back. servers.json may be a link.
func TestLoginOfRoot(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Fatal("needs root: it makes a file of root's")
	}
	n := sharedCluster(t).leader()
	s := newHomeShell(t)
	dir := filepath.Join(s.dir, "config", "confman")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	file, elsewhere := filepath.Join(dir, "servers.json"), filepath.Join(s.dir, "kept elsewhere.json")
	if err := os.Symlink(elsewhere, file); err != nil {
		t.Fatal(err)
	}
	s.run(adminKey, "login", n.url)
	if text, err := os.ReadFile(elsewhere); err != nil || !strings.Contains(string(text), adminKey) {
		t.Errorf("behind the link there is %q, %v", text, err)
	}

	program := filepath.Join(s.dir, "confman") // which others may call, too
	if err := os.Link(s.command().Path, program); err != nil {
		t.Fatal(err)
	}
	for path := s.dir; path != os.TempDir() && path != "/"; path = filepath.Dir(path) {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	cmd := s.command("get", "web")
	cmd.Path = program
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	out, err := cmd.CombinedOutput()
	if want := `sudo chown -R "$(id -u)" ` + dir; err == nil || !strings.Contains(string(out), want) {
		t.Errorf("get prints %s, %v; want %s", out, err, want)
	}
}

// TestOthersDataDirectory checks that only its owner and root use the server found in ./data.
func TestOthersDataDirectory(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Fatal("needs root to run as other users")
	}
	const owner, other = 65533, 65534
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	url, asked := newCountingServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Confman-Node", "node1")
		fmt.Fprint(w, `{"items":[]}`)
	})
	s := newHomeShell(t)
	dir := filepath.Join(s.dir, "data", "node1")
	must(os.MkdirAll(dir, 0o755))
	held, err := lockDir(dir)
	must(err)
	defer held.Close()
	writeFile(t, filepath.Join(dir, adminKeyFile), adminKey)
	writeFile(t, filepath.Join(dir, addressFile), url)
	for _, name := range []string{adminKeyFile, addressFile, "lock"} {
		must(os.Chmod(filepath.Join(dir, name), 0o644))
		must(os.Chown(filepath.Join(dir, name), owner, owner))
	}
	for _, path := range []string{dir, filepath.Dir(dir), s.dir, filepath.Dir(s.dir)} {
		must(os.Chmod(path, 0o755))
	}
	program := filepath.Join(s.dir, "confman")
	if err := os.Link(s.command().Path, program); err != nil {
		t.Fatal(err)
	}

	for uid, isUsed := range map[uint32]bool{0: true, owner: true, other: false} {
		asked.Store(0)
		cmd := s.command("ls")
		cmd.Path = program
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		out, _ := cmd.CombinedOutput()
		if (asked.Load() > 0) != isUsed || strings.Contains(string(out), "another user") == isUsed {
			t.Errorf("user %d: %d requests, %q", uid, asked.Load(), out)
		}
	}
}

// TestInitMachine: init suggests an address of the machine. A server that has run there without a file keeps its data and its ports, and what somebody has tried
// fits the server of the package.
func TestInitMachine(t *testing.T) {
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	onMachine(t, "export CONFMAN_NODE="+manualNode+"; ln -s "+exe+` confman
rm -rf /etc/confman
ip link add cable type bridge
ip link set cable up
ip addr add 10.0.1.77/24 dev cable
ip addr add fd00::77/64 dev cable
hostname srv1
./confman init 2>&1 | tee said
grep 'as in: confman init 10.0.1.77$' said

mkdir -p data/node1
echo http://127.0.0.1:5002 >data/node1/address
! ./confman init 10.0.1.11 10.0.1.12 2>said
grep 'name an address of this machine, too' said
[ ! -e confman.json ]
./confman init 10.0.1.11 10.0.1.77
cat confman.json
grep '"node1", "Address": "10.0.1.77", "ApiPort": 5002, "RaftPort": 5003' confman.json
grep '"Join": true' confman.json
grep '"Bootstrap": "all"' confman.json
sed -i /Bootstrap/d confman.json
./confman init 10.0.1.12
[ "$(grep -c Bootstrap confman.json)" = 0 ]

rm confman.json
install -D -m 0640 -t /etc/confman "$REPOSITORY/deploy/package/confman.json"
./confman init srv2.example.com srv1.example.com 2>&1 | tee said
cat /etc/confman/confman.json
grep '"node1", "Address": "srv1.example.com"' /etc/confman/confman.json
grep "cp -r $PWD/data/node1 /var/lib/confman/node1" said
`)
}

// TestInitTeam sets up a server with the settings of a first try, and makes it three, by what confman init prints: at most two more commands for each machine.
// Whoever has signed in on the first day goes on, and so does a program.
func TestInitTeam(t *testing.T) {
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	out := onMachine(t, "export PATH=$PWD:$PATH CONFMAN_NODE="+manualNode+"; ln -s "+exe+" confman\n"+threeMachinesScript+`
trap 'cat /run/confman.log said | grep -v "msg=\"raft: "' ERR
installPackage
until confman set web GREETING=other; do sleep 0.1; done
mkdir try
cd try
confman >out & tried=$!
until grep -s '^curl' out; do sleep 0.1; done
confman set web GREETING=hello
kill $tried
wait $tried

onTerminal() { script -qefc "$*" /dev/null </dev/null | tr -d '\r' >said; }
orders() { grep '^  [a-z-]* ' said | tee -a orders; }
link() { grep -o 'https://.*#key=.*' said; }
onTerminal confman init 10.0.1.10
eval "$(orders)"
until curl -sk https://10.0.1.10:5000/health; do sleep 0.1; done
first=$(link)

cd ..
mkdir operator ana bob
export HOME=$PWD/operator
confman login "$first"
onTerminal confman key add ana -role admin
ana=$(link)
export HOME=$PWD/ana
confman login "$ana"
[ "$(confman get web)" = GREETING=hello ]
confman run web -- sh -c 'echo "$GREETING" >>seen; exec sleep 600' 2>run.log &
until grep -s hello seen; do sleep 0.1; done
certificate() { curl -sk -w '%{certs}' -o /dev/null https://10.0.1.10:5000/health; }
before=$(certificate)

confman init 10.0.1.11 10.0.1.12 2>said
eval "$(orders | tac)" # in the wrong order, as it happens
for a in 10 11 12; do
	[ "$(grep -c "@10.0.1.$a " orders)" -le 2 ]
	until curl -skf "https://10.0.1.$a:5000/health/ready"; do sleep 0.2; done
	HOME=$PWD/bob confman login "${ana/10.0.1.10/10.0.1.$a}"
	[ "$(HOME=$PWD/bob CONFMAN_URL=https://10.0.1.$a:5000 confman get web)" = GREETING=hello ]
done
on 10.0.1.11 "HOME=/run confman get web 2>&1 || true" | grep 'no API key; run' # that of its first start counts no more
until confman set web GREETING=again; do sleep 0.2; done
until grep -s again seen; do sleep 0.1; done

until [ "$(certificate)" != "$before" ]; do sleep 0.2; done
before=$(certificate)
confman init 10.0.1.10 2>said
until [ "$(certificate)" != "$before" ]; do sleep 0.2; done
confman set web GREETING=renewed
until grep -s renewed seen; do sleep 0.1; done
HOME=$PWD/bob confman login "$first"
orders >/dev/null
cat try/orders orders
`)
	if strings.Contains(out, "authority.key") {
		t.Error("a command names authority.key")
	}
	t.Log(out)
}

// TestPromtool has Prometheus' own tool read what deploy/ has for it.
func TestPromtool(t *testing.T) {
	requireTool(t, "promtool")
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
	a := sharedCluster(t).leader().request(t, "GET", "/metrics", "")
	cmd = exec.Command("promtool", "check", "metrics")
	cmd.Stdin = bytes.NewReader(a.body)
	out, _ := cmd.CombinedOutput() // the library writes no help texts, and that is the only complaint
	for line := range strings.Lines(string(out)) {
		if strings.HasPrefix(line, "confman_") && !strings.Contains(line, "no help text") {
			t.Errorf("promtool check metrics: %s", line)
		}
	}
}

// TestSystemd has systemd read the unit.
func TestSystemd(t *testing.T) {
	requireTool(t, "systemd-analyze")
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

// onMachine runs a shell script on a machine of its own, in an empty directory.
func onMachine(t *testing.T, script string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("it makes users and mounts, and so needs root")
	}
	own := []string{"-m", "-n", "-u", "-p", "-f", "--kill-child", "--mount-proc"}
	if out, err := exec.Command("unshare", append(own, "bash", "-c", "mount -t tmpfs none /run")...).CombinedOutput(); err != nil {
		t.Fatalf("this needs namespaces: %v: %s", err, out)
	}
	repository, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", append(own, "bash", "-c", fakeSystemdMachineScript+script)...)
	cmd.WaitDelay = 5 * time.Second
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "REPOSITORY="+repository)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// TestPackage installs the package of dist/, upgrades, removes and purges it.
func TestPackage(t *testing.T) {
	optIn(t, "CONFMAN_RELEASE") // .ci/run sets it after deploy/release has filled dist/
	machine, err := exec.Command("dpkg", "--print-architecture").Output()
	if err != nil {
		t.Fatal(err)
	}
	file, err := filepath.Abs("dist/confman_" + strings.TrimSpace(string(machine)) + ".deb")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Fatalf("deploy/release makes the package: %v", err)
	}
	t.Parallel()
	out := onMachine(t, "package="+file+`
trap 'cat /run/confman.log' ERR
step() { printf '\n== %s\n' "$*"; }
ended() { ! pgrep -x confman; }

step a value is stored and read back with three commands
dpkg -i "$package"
confman set web GREETING=hello
[ "$(confman get web)" = GREETING=hello ]
[ "$(ps -o user= -p "$(cat /run/confman.pid)")" = confman ]
man -l /usr/share/man/man1/confman.1.gz | grep -c 'confman node add' # -q would break the pipe

step an upgrade starts the node again, with the configuration and the data that it had
echo >>/etc/confman/confman.json
cp /etc/confman/confman.json before
node=$(cat /run/confman.pid)
dpkg -i "$package"
[ "$node" != "$(cat /run/confman.pid)" ]
cmp before /etc/confman/confman.json
until [ "$(confman get web)" = GREETING=hello ]; do sleep 0.1; done

step a removal keeps both
dpkg -r confman
ended
cmp before /etc/confman/confman.json
[ -s /var/lib/confman/node1/raft.db ]
dpkg -i "$package"
until [ "$(confman get web)" = GREETING=hello ]; do sleep 0.1; done

step without its configuration the node says what to do, and the data stays
rm /etc/confman/confman.json
dpkg -i "$package"
until tail -n 1 /run/confman.log | grep -q 'confman.json: no such file or directory; bring it back'; do sleep 0.1; done
install -m 0640 -g confman before /etc/confman/confman.json
systemctl restart confman
until [ "$(confman get web)" = GREETING=hello ]; do sleep 0.1; done

step a node that was set up by hand goes on
sed s,/usr/bin/,/usr/local/bin/, /usr/lib/systemd/system/confman.service >/etc/systemd/system/confman.service
cp /usr/bin/confman /usr/local/bin/
systemctl restart confman
node=$(cat /run/confman.pid)
dpkg -i "$package" 2>&1 | grep 'the node goes on with the program that /etc/systemd/system/confman.service names'
[ "$node" = "$(cat /run/confman.pid)" ]
rm /etc/systemd/system/confman.service

step a purge leaves nothing
dpkg -P confman
ended
[ ! -e /etc/confman ]
[ ! -e /var/lib/confman ]
`)
	t.Log(out)
}

// TestPurge: a purge deletes all data and does not fail, also where the data is on a volume, or behind a link.
func TestPurge(t *testing.T) {
	t.Parallel()
	onMachine(t, `
purge() {
	mkdir -p /etc/confman /var/lib/confman/node1
	touch /etc/confman/confman.json /var/lib/confman/node1/.hidden
	sh "$REPOSITORY/deploy/package/postremove" purge
	[ ! -e /etc/confman ]
	[ -z "$(ls -A "$1")" ]
}
mkdir -p /var/lib/confman /run/volume
mount -t tmpfs none /var/lib/confman
purge /var/lib/confman
umount /var/lib/confman
rmdir /var/lib/confman
ln -s /run/volume /var/lib/confman
purge /run/volume
[ ! -L /var/lib/confman ]
purge /run/volume
[ ! -e /var/lib/confman ]
`)
}

// TestPods starts the nodes of deploy/kubernetes.yaml as its pods say, with the configuration of docs/install.md. A pod has another address after each start.
func TestPods(t *testing.T) {
	t.Parallel()
	var image struct{ Entry []string }
	if err := json.Unmarshal([]byte(`{"Entry":`+found(text(t, "deploy/Dockerfile"), `(?m)^ENTRYPOINT (.*)$`)[0]+`}`), &image); err != nil {
		t.Fatal(err)
	}
	type container struct {
		Args []string
		Env  []struct{ Name string }
	}
	var set struct {
		Kind     string
		Metadata struct{ Name string }
		Spec     struct {
			Replicas    int
			ServiceName string `yaml:"serviceName"`
			Template    struct {
				Spec struct{ Containers []container }
			}
		}
	}
	for d := yaml.NewDecoder(strings.NewReader(text(t, "deploy/kubernetes.yaml"))); set.Kind != "StatefulSet"; {
		if err := d.Decode(&set); err != nil {
			t.Fatal(err)
		}
	}
	pod := set.Spec.Template.Spec.Containers[0]
	arguments := strings.Join(append(image.Entry[1:], pod.Args...), " ")
	arguments = strings.NewReplacer("$("+pod.Env[0].Name+")", set.Metadata.Name+"-$1", "/data", "$PWD/data$1").Replace(arguments)

	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	configuration := ""
	for _, b := range manualBlocks(t, "docs/install.md") {
		if strings.Contains(b.text, "confman init -http") {
			configuration = b.text
		}
	}
	onMachine(t, fmt.Sprintf(`
trap 'tail -n 20 log*' ERR
mkdir bin
ln -s %s bin/confman
export PATH=$PWD/bin:$PATH CONFMAN_NODE=%s
kubectl() { :; }
%s
mkdir -p /etc/confman
cp confman.json /etc/confman/

ip link add pods type bridge
ip link set pods up
ip addr add 10.9.0.1/16 dev pods
address=1
declare -A pid
start() {
	ip netns del "pod$1" 2>/dev/null || true
	ip netns add "pod$1"
	address=$((address + 1))
	ip link add "pod$address" type veth peer name eth0 netns "pod$1"
	ip link set "pod$address" master pods up
	ip -n "pod$1" addr add "10.9.0.$address/16" dev eth0
	ip -n "pod$1" link set eth0 up
	ip -n "pod$1" link set lo up
	sed "/ %[4]s-$1\./d" /etc/hosts >hosts
	echo "10.9.0.$address %[4]s-$1.%[5]s" >>hosts
	cp hosts /etc/hosts
	mkdir -p "data$1"
	nsenter --net="/run/netns/pod$1" confman %[6]s >>"log$1" 2>&1 &
	pid[$1]=$!
}
stop() { kill "${pid[$1]}"; wait "${pid[$1]}"; }
ready() { curl -sf --retry 100 --retry-delay 1 --retry-all-errors "http://%[4]s-$1.%[5]s:5000/health/ready"; }

export CONFMAN_KEY=$KEY CONFMAN_URL=http://%[4]s-0.%[5]s:5000,http://%[4]s-1.%[5]s:5000,http://%[4]s-2.%[5]s:5000
for n in 0 1 2; do start $n; done
for n in 0 1 2; do ready $n; done
confman set web GREETING=hello

for n in 2 1 0; do # as an update does
	stop $n
	start $n
	ready $n
	confman set web "POD_$n=again"
done

for n in 0 1 2; do stop $n; done
for n in 0 1 2; do start $n; done
for n in 0 1 2; do ready $n; done
confman get web | tee got
[ "$(wc -l <got)" = 4 ]
`, exe, manualNode, configuration, set.Metadata.Name, set.Spec.ServiceName, arguments))
}

// TestInit makes the files of a server, adds two more, and renews the certificate. Whoever knows the first certificate knows the last one.
func TestInit(t *testing.T) {
	t.Parallel()
	s := newHomeShell(t)
	s.env = append(s.env, "SUDO_USER=")
	file := func(name string) string { return filepath.Join(s.dir, name) }
	writeFile(t, file("confman.json"), text(t, "deploy/package/confman.json"))
	if err := os.Chmod(file("confman.json"), 0o640); err != nil { // as the package does
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		runOrFail(t, "chgrp", "daemon", file("confman.json"))
	}
	code, key, said := s.run("", "init", "10.0.1.10")
	if code != 0 || !strings.HasPrefix(key, "cm_") || strings.Contains(said, strings.TrimSpace(key)) {
		t.Fatalf("init: exit status %d, %q, %s", code, key, said)
	}
	for name, mode := range map[string]os.FileMode{"confman.json": 0o640, "api.crt": 0o640, "api.key": 0o640, "authority.key": 0o600} {
		if info, err := os.Stat(file(name)); err != nil || info.Mode() != mode {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if group := runOrFail(t, "stat", "-c", "%G", file("confman.json"), file("api.key"), file("api.crt")); os.Geteuid() == 0 && group != "daemon\ndaemon\ndaemon" {
		t.Errorf("a node that runs as a member of daemon cannot read all files, which are for\n%s", group)
	}
	cfg, err := loadConfig(file("confman.json"), "")
	if err != nil || cfg.Cluster.Listen != "0.0.0.0" || len(cfg.secrets) != 1 || cfg.Auth.ApiKeys[0].Key != configDigest(strings.TrimSpace(key)) {
		t.Fatalf("the configuration is %+v, %v", cfg, err)
	}
	if flaws := certificateProblems(cfg); flaws != nil {
		t.Errorf("clients would refuse the certificate: %q", flaws)
	}
	first, err := loadKeyPair(cfg.Tls.Cert, cfg.Tls.Key)
	if err != nil || len(first.Certificate) != 2 {
		t.Fatalf("the chain has %d certificates, %v", len(first.Certificate), err)
	}
	known := x509.NewCertPool()
	known.AppendCertsFromPEM([]byte(text(t, cfg.Tls.Cert)))

	// What somebody has written into the file stays.
	before := strings.Replace(text(t, file("confman.json")), "5001}", "5001}, // in the cellar", 1)
	writeFile(t, file("confman.json"), before)
	code, key, said = s.run("", "init", "10.0.1.10,10.0.1.11", "srv3.example.com")
	if code != 0 || key != "" || strings.Contains(said, "authority.key") {
		t.Errorf("init with more addresses: exit status %d, %q, %s", code, key, said)
	}
	order := "\n  tar -C " + s.dir + " -c confman.json api.crt api.key | ssh root@srv3.example.com " +
		"'tar -C /etc/confman -x --no-same-owner --overwrite && systemctl enable confman && systemctl restart confman'\n"
	if !strings.Contains(said, order) {
		t.Errorf("init does not say %s but\n%s", order, said)
	}
	after := text(t, file("confman.json"))
	for line := range strings.Lines(before) {
		if !strings.Contains(after, line) {
			t.Errorf("the configuration has lost %q:\n%s", line, after)
		}
	}
	cfg, err = loadConfig(file("confman.json"), "srv3")
	if err != nil || fmt.Sprint(cfg.addresses()) != "[10.0.1.10 10.0.1.11 srv3.example.com]" {
		t.Fatalf("the configuration is %+v, %v", cfg, err)
	}

	// A certificate for a name that somebody has added keeps it, and the next one, too.
	for range 2 {
		next, err := loadKeyPair(cfg.Tls.Cert, cfg.Tls.Key)
		if err != nil {
			t.Fatal(err)
		}
		if err := checkReplacement(first, next); err != nil {
			t.Errorf("a node would refuse the new certificate: %v", err)
		}
		for _, name := range cfg.addresses() {
			if _, err := next.Leaf.Verify(x509.VerifyOptions{Roots: known, DNSName: name}); err != nil {
				t.Errorf("who knows the first certificate refuses the next one: %v", err)
			}
		}
		s.run("", "init", "10.0.1.11")
		if again := text(t, file("confman.json")); again != after {
			t.Errorf("a renewed certificate changes the configuration to\n%s", again)
		}
	}

	// Another machine has no authority.key.
	if err := os.Remove(file("authority.key")); err != nil {
		t.Fatal(err)
	}
	s.mustFail(1, "not valid for 10.0.1.13; run init on the machine that has authority.key", "init", "10.0.1.13")
	if text(t, file("confman.json")) != after {
		t.Error("the configuration has changed all the same")
	}
	if err := os.Rename(file("api.key"), file("api.key.away")); err != nil {
		t.Fatal(err)
	}
	certificate := text(t, file("api.crt"))
	s.mustFail(1, "api.key is missing", "init", "10.0.1.10")
	if fileExists(file("api.key")) || text(t, file("api.crt")) != certificate {
		t.Error("there is a new certificate all the same")
	}
	s.mustFail(2, "omit the scheme and port", "init", "10.0.1.10:6000")
	s.mustFail(2, `"10.0.1.300" is neither an IP address nor a host name`, "init", "10.0.1.300")
	for _, args := range [][]string{{"init"}, {"init", ","}} {
		if code, out, said := s.run("", args...); code != 0 || !strings.Contains(said, "confman init ") {
			t.Errorf("%q: exit status %d, %s, %s", args, code, out, said)
		}
	}
}

// TestRollingUpgradeAndRollback checks that the history check admits the previous release, in both
// directions, and that it refuses a cluster of that release with a different history.
func TestRollingUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	previous := older(t)
	c := newCluster(t, 3, fastElections)
	c.expectedErrors = []string{"level=ERROR"} // the previous release logs Raft's warnings as errors
	for _, n := range c.nodes {
		n.exe = previous
	}
	c.start()
	for _, exe := range []string{"", previous} {
		for _, n := range c.nodes {
			n.stop()
			waitForLeader(t, c.live()).put(t, "app", n.id, "while it is down"+exe)
			n.exe = exe
			n.start()
			c.waitReady()
			c.converge()
		}
	}
	for _, n := range c.nodes {
		if strings.Contains(n.logOutput(), "different history") {
			t.Errorf("%s refused a peer of its own cluster", n.id)
		}
	}

	original := c.converge()
	c.stop()
	for _, n := range c.nodes[:2] {
		n.wipe()
		n.start()
	}
	c.waitReady()
	for i := range 9 {
		c.nodes[0].put(t, "new", fmt.Sprint("k", i), "v")
	}
	c.converge()
	survivor := c.nodes[2]
	survivor.exe = ""
	survivor.start()
	survivor.waitForStatus(t, http.StatusServiceUnavailable, "revision 9 (key count unknown)")
	if _, st, err := survivor.status(); err != nil || st.Hash != original.Hash {
		t.Errorf("the survivor's data changed: %+v, %v", st, err)
	}
	survivor.stop()
}

// TestWaitOlderNode: a node with an older program does not know how programs stand. They follow their settings there all the same, and the others list theirs.
func TestWaitOlderNode(t *testing.T) {
	t.Parallel()
	exe := older(t)
	c, ns := newCluster(t, 3, fastElections), "wait-older"
	c.expectedErrors = []string{"node=node3"} // what raft logged then is not looked at
	old := c.nodes[2]
	old.exe = exe
	c.start()
	old.put(t, ns, "LEVEL", "1")

	s, there := newShell(t, adminKey, c.nodes[0]), newShell(t, adminKey, old)
	s.startService(ns, "--", "sh", "-c", noteScript)
	follows := there.startService(ns, "--", "sh", "-c", noteScript)
	s.waitForPrograms(ns, `sh@\S+ .* running`)
	if out := s.mustRun("set", ns, "LEVEL=2", "-wait", "5m"); !strings.Contains(out, "\n1 of 1 programs up to date\n") {
		t.Errorf("beside an older node: %q", out)
	}
	follows.waitForNote("2")
	there.mustFailAfterPreview(t, 1, "cannot get the rollout status", "set", ns, "LEVEL=3", "-wait", "1m")
	follows.waitForNote("3")
}

// released is the newest commit that writes format 1 of the state file.
const released = "0760177"

// older returns the program of the commit released: CONFMAN_BEFORE, or built here, which takes long.
func older(t *testing.T) (exe string) {
	t.Helper()
	if exe := os.Getenv("CONFMAN_BEFORE"); exe != "" {
		return exe
	}
	exe = filepath.Join(t.TempDir(), "confman")
	build := exec.Command("bash", "-c", "set -o pipefail; mkdir $0.src && git archive "+released+" | tar -x -C $0.src && cd $0.src && go build -o $0 .", exe)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("the older program cannot be built: %v: %s", err, out)
	}
	return exe
}

// TestOlderProgram: while a node runs an older program, nothing stops it that this one has and that one has not. After that an older program stops at what it
// does not know, says so, and loses nothing.
func TestOlderProgram(t *testing.T) {
	t.Parallel()
	exe := older(t)
	c := newCluster(t, 3, fastElections)
	c.expectedErrors = []string{"node=node3"} // what raft logged then is not looked at
	old := c.nodes[2]
	old.exe = exe
	c.start()
	old.put(t, "app", "k", "v")
	c.putAPIKey("plain", `{"role":"admin","namespaces":["app-*"]}`)

	ask := func(body string) *httpResponse {
		t.Helper()
		if leader := c.leader(); leader == old {
			mustDo(t, "POST", old.url+"/api/v1/cluster/leader", adminKey, `{"node":"node1"}`)
		}
		c.leader()
		return mustDo(t, "PUT", c.nodes[0].url+"/api/v1/keys/new", adminKey, body)
	}
	newer := []string{`{"role":"admin","namespaces":["app"],"reads":["*"]}`, `{"role":"admin","namespaces":["*-production"]}`}
	for _, body := range newer {
		if a := ask(body); a.status != http.StatusConflict || !strings.Contains(string(a.body), "node3 runs an older version") {
			t.Errorf("%s beside an older node: %v", body, a)
		}
	}
	// Only the newer nodes read the file now: the older program would not take it.
	c.configure(withConfig("Auth", "Url", clusterURL), withConfig("Auth", "Issuers", []any{map[string]any{"Name": "ci", "Url": "https://ci.example.com", "PublicKeys": "none"}}))
	c.nodes[0].reload()
	c.nodes[1].reload()
	if a := ask(`{"role":"reader","issuer":"ci","claims":{"sub":"a"}}`); a.status != http.StatusConflict || !strings.Contains(string(a.body), "node3 runs an older version") {
		t.Errorf("a key for tokens beside an older node: %v", a)
	}
	c.configure(func(doc map[string]any) {
		delete(doc["Auth"].(map[string]any), "Url")
		delete(doc["Auth"].(map[string]any), "Issuers")
	})
	old.put(t, "app", "k", "still here")
	c.converge()

	// stops starts the node with the older program, which ends by itself with a message that has these words.
	stops := func(n *node, words ...string) {
		t.Helper()
		n.exe = exe
		before := len(n.logOutput())
		n.start()
		select {
		case <-n.exited:
		case <-time.After(waitTimeout):
			t.Fatal("the older program goes on")
		}
		for _, want := range words {
			if log := n.logOutput()[before:]; !strings.Contains(log, want) {
				t.Errorf("the older program does not say %q: %s", want, log[max(0, len(log)-1000):])
			}
		}
		n.exe = ""
	}

	// It was away when the first such thing was used.
	old.stop()
	if a := ask(newer[0]); a.status != http.StatusCreated {
		t.Fatalf("%s without the older node: %v", newer[0], a)
	}
	stops(old, "not a command that this confman knows", "start the newer one")
	old.start()
	c.waitReady()
	c.converge()

	// It is put back where the state file has it.
	backup := old.backup(t, "").file
	old.stop()
	stops(old, "format 00000002", "start the newer one")
	old.start()
	c.waitReady()
	if e := old.get(t, "app", "k"); e.Value != "still here" {
		t.Errorf("after the older program, the node has %+v", e)
	}

	alone := newCluster(t, 1)
	alone.expectedErrors = []string{"start the newer one"}
	alone.nodes[0].exe = exe
	if code, _, log := runNode(t, alone.dir, append(alone.nodes[0].args, "-restore", backup)...); code != 0 {
		t.Errorf("this program does not take the backup: %s", log)
	}
	stops(alone.nodes[0], "format 00000002", "start the newer one")
}
