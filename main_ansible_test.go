//go:build integration

// Runs deploy/ansible.yml against hosts with the real systemd.

package main

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// An ansibleSite is a control host and the machines in its inventory.
type ansibleSite struct {
	*hostCluster
	control *hostTerminal
	command string // runs the playbook, as in the guide
	login   string // follows it in the guide
	printed string // by all runs
}

// play runs the playbook with more arguments, and reports whether a task changed something.
func (s *ansibleSite) play(args string) (changed bool, output string, err error) {
	s.t.Helper()
	command := strings.TrimSpace(s.command + " -v --diff " + args)
	defer func(start time.Time) { s.t.Logf("%s took %.0fs", command, time.Since(start).Seconds()) }(time.Now())

	// A run can take longer than a terminal waits for a script.
	s.control.run("rm -f status; (" + command + " >output 2>&1; echo $? >status) </dev/null &")
	status := ""
	eventually(s.t, 10*time.Minute, func() (err error) {
		status, err = s.control.try("grep . status")
		return err
	})
	output = s.control.run("cat output")
	s.printed += output
	changed = found(output, `(?m)^(cm\d) .* changed=[1-9]`) != nil
	if strings.TrimSpace(status) != "0" {
		err = fmt.Errorf("%s failed:\n%s", command, output)
	}
	return changed, output, err
}

// mustPlay runs the playbook, after which the cluster must be complete.
func (s *ansibleSite) mustPlay(args string) (changed bool) {
	s.t.Helper()
	changed, _, err := s.play(args)
	if err != nil {
		s.t.Fatal(err)
	}
	s.control.run(fmt.Sprintf(`[ "$(confman status | grep -cE ' (leader|follower) .* ok$')" = %d ]`, len(s.nodes)))
	return changed
}

// mustRefuse runs the playbook, which must fail with a phrase before it changes anything.
func (s *ansibleSite) mustRefuse(args, phrase string) {
	s.t.Helper()
	before := s.state()
	changed, output, err := s.play(args)
	failures := strings.Join(found(output, `(?m)^(fatal: .*|failed: .*|.*"assertion".*)`), "")
	if err == nil || changed || !strings.Contains(failures, phrase) {
		s.t.Errorf("want a refusal with %q, got:\n%s", phrase, output)
	}
	if after := s.state(); after != before {
		s.t.Errorf("the run with %q changed\n%s\nto\n%s", args, before, after)
	}
}

// state describes confman_dir, and each machine's files and service.
func (s *ansibleSite) state() string {
	s.t.Helper()
	state := s.control.run("cksum production/*")
	for _, h := range s.nodes {
		state += h.root().run("cksum /etc/confman/* || true; systemctl show -p ActiveState -p MainPID confman")
	}
	return state
}

// add boots a machine, and lists it at the end of the inventory.
func (s *ansibleSite) add(name, address string) {
	s.t.Helper()
	s.nodes = append(s.nodes, s.boot(address)...)
	s.control.run(fmt.Sprintf(`sed -i '0,/^$/s//%s ansible_host=%s\n/' inventory`, name, address))
}

// removeLast removes node4 from the cluster as the manual describes, but leaves its machine listed.
func (s *ansibleSite) removeLast() {
	s.t.Helper()
	s.control.run("confman node rm node4")
	s.nodes[3].root().run("systemctl disable --now confman")
}

// unlistLast deletes the machine of node4 from the inventory and from confman_dir.
func (s *ansibleSite) unlistLast() {
	s.t.Helper()
	s.control.run("sed -i '/" + s.nodes[3].address + "/d' inventory production/confman.json")
	s.nodes = s.nodes[:3]
}

// checkNoSecretPrinted looks for the secrets of a copy of confman_dir in the output of all runs.
func (s *ansibleSite) checkNoSecretPrinted(dir string) {
	s.t.Helper()
	secrets := s.control.run(`(cd ` + dir + `; cat operators.key; grep -hv -- ----- *y.key api.key
		grep -oP '"Secret": "\K[^"]+' confman.json)`)
	for _, secret := range strings.Fields(secrets) {
		if len(secret) > 20 && strings.Contains(s.printed, secret) {
			s.t.Errorf("the playbook printed %s", secret)
		}
	}
}

// rebuild replaces a machine with one that lacks the package.
func (s *ansibleSite) rebuild(i int) {
	s.t.Helper()
	s.nodes[i].destroy()
	s.nodes[i] = s.boot(s.nodes[i].address)[0]
	s.control.run("pkill ssh || true; sudo ip neighbour flush all")
}

// serviceTime returns a timestamp of a machine's service, by the clock that all hosts share.
func serviceTime(h *host, property string) (microseconds int64) {
	fmt.Sscan(h.root().run("systemctl show -P "+property+"TimestampMonotonic confman"), &microseconds)
	return microseconds
}

// newAnsibleSite boots the three machines of the guide, and prepares a control host.
func newAnsibleSite(t *testing.T) *ansibleSite {
	t.Helper()
	requireTool(t, "ansible-playbook")
	s := &ansibleSite{hostCluster: &hostCluster{hostNetwork: newHostNetwork(t)}}
	s.nodes = s.boot(threeAddresses...)
	s.control = s.boot("10.0.9.1")[0].admin()
	const page = "docs/install.md"
	s.command, s.login, _ = strings.Cut(openGuide(t, page).snippet("ansible-playbook"), "\n")
	s.control.run("cat >inventory <<'END'\n" + found(text(t, page), "(?s)```ini\n(.*?)```")[0] + "END")
	s.control.run(`sudo install /mnt/confman /usr/local/bin/
		cp -r /mnt/deploy /mnt/confman_amd64.deb .
		export LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3`)
	return s
}

// install runs the playbook, logs in, and stores the setting that hasGreeting reads.
func (s *ansibleSite) install() {
	s.t.Helper()
	if _, _, err := s.play(""); err != nil {
		s.t.Fatal(err)
	}
	s.control.run(s.login)
	s.control.run("confman set web GREETING=hello")
	s.control.run("export CONFMAN_URL=https://10.0.1.12:5000 CONFMAN_CA=production/authority.crt CONFMAN_KEY_FILE=production/operators.key")
}

const hasGreeting = "confman get -stale web | grep -x GREETING=hello"

func TestAnsible(t *testing.T) {
	t.Parallel()
	t.Log("an installation, and a run without changes")
	s := newAnsibleSite(t)
	s.install()
	if s.mustPlay("") {
		t.Errorf("the second run changed something:\n%s", s.control.run("cat output"))
	}

	t.Log("a rebuilt first machine, on which someone has tried the package, from a confman_dir without a record")
	s.control.run("rm production/*.sha256")
	s.rebuild(0)
	s.nodes[0].installPackage()
	s.nodes[0].root().retry("confman set web GREETING=other")
	before := serviceTime(s.nodes[2], "ActiveEnter")
	s.mustPlay("")
	s.control.run("CONFMAN_URL=https://10.0.1.10:5000 " + hasGreeting)
	if serviceTime(s.nodes[2], "ActiveEnter") != before {
		t.Error("the rebuild restarted another node")
	}

	t.Log("refusals")
	second := s.nodes[1].root()
	second.run("mv /etc/confman.node .")
	s.mustRefuse("", "/etc/confman.node")
	second.run("mv confman.node /etc/")
	s.mustRefuse("-e confman_dir=/home/admin/typo", "config_path")
	s.control.run("[ ! -e typo ]; cp production/confman.json good.json")
	for edit, want := range map[string]string{`s/"Join": true/"Join": false/`: "Join", "s/10.0.1.11/10.0.1.21/": "Address"} {
		s.control.run("sed '" + edit + "' good.json >production/confman.json")
		s.mustRefuse("", want)
	}

	s.control.run("cp good.json production/confman.json; mv production/authority.key .")
	s.mustRefuse("-e renew=true", "authority.key")
	s.control.run("mv authority.key production/")

	t.Log("an API key that was replaced on a stopped node, outside --limit")
	second.run(`systemctl stop confman; sed -i -E "s/sha256:[0-9a-f]+/$(confman -keygen | grep -oE 'sha256:[0-9a-f]+')/" /etc/confman/confman.json`)
	s.mustRefuse("--limit cm1", "overwrite=cm2")

	t.Log("a node that a bad file has stopped, one that an interrupted run has not restarted, and a lost system with its volume")
	s.control.run(`sed 's,"Join",// &,' good.json >production/confman.json`)
	second.run("echo '\"ApiKeys\"' >/etc/confman/confman.json")
	s.nodes[2].root().run("touch /etc/confman/confman.json")
	first := s.nodes[0].root()
	const identity = "jq .identity /var/lib/confman/node1/identity"
	volume := first.run(identity)
	first.run("dpkg -r confman; rm -r /etc/confman /etc/confman.node")
	s.mustRefuse("", "overwrite=cm2")
	s.mustPlay("-e overwrite=cm2")
	s.control.run(`grep -E '^ *"Join": true' production/confman.json`)
	if serviceTime(s.nodes[2], "ActiveEnter") == before || first.run(identity) != volume {
		t.Errorf("want node3 restarted, and node1 on its volume:\n%s", s.control.run("cat output"))
	}

	t.Log("an upgrade and a renewal")
	s.control.run(`dpkg-deb -R /mnt/confman_amd64.deb newer
		sed -i 's/^Version: 1/Version: 2/' newer/DEBIAN/control
		dpkg-deb --root-owner-group -Z none --build newer confman_amd64.deb
		certificate() { curl -sk -w '%{certs}' -o /dev/null https://$1:5000/health; }
		old=$(certificate 10.0.1.10)`)
	s.control.run("cp -a production older")
	start := serviceTime(s.nodes[0], "ActiveEnter")
	s.mustPlay("-e renew=true")
	for _, h := range s.nodes {
		h.root().run("dpkg -s confman | grep -x 'Version: 2'")
		s.control.run(`[ "$(certificate ` + h.address + `)" != "$old" ]`)
		// The package restarts the node, and then the new files do.
		const lastButOneStop = `journalctl -u confman -o json | jq -rs 'map(select(.MESSAGE | startswith("Stopping")))[-2].__MONOTONIC_TIMESTAMP'`
		var upgraded int64
		fmt.Sscan(h.root().run(lastButOneStop), &upgraded)
		if upgraded < start {
			t.Errorf("%s stopped before the previous node had restarted", h.name)
		}
		start = serviceTime(h, "ActiveEnter")
	}

	t.Log("a colleague's older copy of confman_dir")
	s.mustRefuse("-e confman_dir=/home/admin/older", "overwrite=cm1,cm2,cm3")

	t.Log("a fourth machine")
	s.add("cm4", "10.0.1.13")
	s.mustPlay("")
	s.control.run("CONFMAN_URL=https://10.0.1.13:5000 " + hasGreeting)

	t.Log("a removed machine that is still in the inventory")
	s.removeLast()
	s.mustRefuse("", "readmit=10.0.1.13")

	t.Log("another machine under the removed node's ID, with --limit")
	s.unlistLast()
	s.add("cm5", "10.0.1.14")
	s.mustPlay("--limit cm5")
	s.control.run("CONFMAN_URL=https://10.0.1.14:5000 " + hasGreeting)

	t.Log("two lost machines, which is a lost quorum")
	s.rebuild(0)
	s.rebuild(1)
	before = serviceTime(s.nodes[2], "ActiveEnter")
	if _, output, err := s.play("-e renew=true -e confman_retries=1"); err == nil {
		t.Errorf("got success without a quorum:\n%s", output)
	}
	for _, h := range s.nodes[:2] {
		s.control.awaitReason(h.address, "has data")
	}
	s.control.run(hasGreeting)
	if serviceTime(s.nodes[2], "ActiveEnter") != before {
		t.Error("the run restarted a node that has the data")
	}

	t.Log("every machine is lost")
	s.rebuild(2)
	s.rebuild(3)
	if _, output, err := s.play("-e confman_retries=1"); err == nil {
		t.Errorf("got another cluster:\n%s", output)
	}
	s.control.awaitReason("10.0.1.10", "every node is empty")

	s.checkNoSecretPrinted("production")
}

// TestAnsibleKeepsChanges replaces the cluster secret and the CA on the machines, and adopts the result.
func TestAnsibleKeepsChanges(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	s := newAnsibleSite(t)
	s.install()
	const page = "docs/reference/configuration.md"
	adopt := openGuide(t, page, `\|`, "|", "DIR", "production").snippet("tar -C /etc/confman -c .")
	onEachNode := func(script string) {
		for _, h := range s.nodes {
			h.root().run(script)
		}
	}
	const all = "overwrite=cm1,cm2,cm3"

	t.Log("a confman_dir without a record, with and without an edit")
	s.control.run("rm production/*.sha256; cp -a production older; echo '// an edit' >>production/confman.json")
	s.mustRefuse("", all)
	s.control.run("cp older/confman.json production/")
	before := s.state()
	s.mustPlay("--check")
	if after := s.state(); after != before {
		t.Errorf("--check changed\n%s\nto\n%s", before, after)
	}

	t.Log("a renewal that is interrupted after init, and an edit before the next run")
	if _, output, err := s.play("-e renew=true -e confman_deb=/missing.deb"); err == nil {
		t.Fatalf("got success without a package:\n%s", output)
	}
	s.control.run(`[ "$(cat older/api.crt)" != "$(cat production/api.crt)" ]; echo '// an edit' >>production/confman.json`)
	s.mustPlay("")
	onEachNode("grep 'an edit' /etc/confman/confman.json")

	t.Log("a new cluster secret")
	secret := strings.TrimSpace(s.control.run("confman -keygen secret 2>/dev/null"))
	for _, edit := range []string{
		`s,"Secret": ("[^"]+"),"Secrets": [\1\, "NEW"],`,
		`s,"Secrets": \[("[^"]+").*\],"Secrets": ["NEW"\, \1],`,
		`s,"Secrets": .*\],"Secret": "NEW",`,
	} {
		onEachNode("sed -i -E '" + strings.Replace(edit, "NEW", secret, 1) + "' /etc/confman/confman.json; systemctl reload confman")
	}
	s.mustRefuse("", all)
	s.mustRefuse("--check", all)
	s.mustRefuse("-e overwrite=cm1", all)
	s.control.run(adopt)

	t.Log("a new CA, while a node is stopped")
	s.nodes[2].root().run("systemctl stop confman")
	s.nodes[0].root().run("cd /etc/confman; rm api.crt api.key; confman init 10.0.1.10")
	s.control.run("ssh 10.0.1.10 sudo tar -C /etc/confman -c api.crt api.key | ssh 10.0.1.11 sudo tar -C /etc/confman -x")
	s.mustRefuse("", "overwrite=cm1,cm2")
	s.control.run(adopt)
	for _, h := range s.nodes[:2] {
		s.control.retry("curl -sS --cacert production/authority.crt https://" + h.address + ":5000/health")
	}
	s.mustPlay("")
	onEachNode("grep -qF '" + secret + "' /etc/confman/confman.json")
	if s.mustPlay("") {
		t.Errorf("the second run changed something:\n%s", s.control.run("cat output"))
	}

	t.Log("a blank machine, from an older copy of confman_dir")
	s.rebuild(2)
	s.mustRefuse("--limit cm3 -e confman_dir=/home/admin/older", "overwrite=cm1,cm2")

	t.Log("an unreachable machine")
	s.mustPlay("--limit cm3")
	s.nodes[0].root().run("systemctl stop ssh")
	s.control.run("pkill ssh || true")
	s.mustRefuse("", "read cm1")
	s.mustPlay("--limit cm3")

	s.checkNoSecretPrinted("production")
	s.checkNoSecretPrinted("older")
}

// TestAnsibleMembership grows and shrinks a cluster, which must not get a removed node back unasked.
func TestAnsibleMembership(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	s := newAnsibleSite(t)

	t.Log("an installation that has started only one node")
	if _, output, err := s.play("--limit cm1 -e confman_retries=1"); err == nil {
		t.Fatalf("got success with one of three nodes:\n%s", output)
	}
	s.install()

	t.Log("a fourth machine, with --limit")
	s.add("cm4", "10.0.1.13")
	s.mustPlay("--limit cm4")

	t.Log("a removed machine, while the playbook cannot read the audit log")
	s.removeLast()
	s.control.run("mv production/operators.key .; confman -keygen 2>/dev/null | sed -n 1p >production/operators.key")
	s.mustRefuse("", "API key")
	s.control.run("mv operators.key production/")
	for _, h := range s.nodes[:2] {
		h.root().run("systemctl stop confman")
	}
	s.mustRefuse("", "systemctl enable")
	for _, h := range s.nodes[:2] {
		h.root().run("systemctl start confman")
	}
	s.control.awaitCluster(3)

	t.Log("a removed machine that runs again with its data, and is readmitted")
	s.nodes[3].root().run("systemctl start confman")
	s.mustRefuse("--limit cm1", "readmit=10.0.1.13")
	s.mustPlay("-e readmit=10.0.1.13")
	s.control.run("CONFMAN_URL=https://10.0.1.13:5000 " + hasGreeting)
	s.nodes[3].root().run("ls /var/lib/confman/old.*/node4/state.db")
	if s.mustPlay("") {
		t.Errorf("the next run changed something:\n%s", s.control.run("cat output"))
	}

	t.Log("another machine under the removed node's ID")
	s.removeLast()
	s.unlistLast()
	s.add("cm5", "10.0.1.14")
	s.mustPlay("")
	s.control.run("CONFMAN_URL=https://10.0.1.14:5000 " + hasGreeting)

	t.Log("a removed node that still runs, and is the first that the playbook asks")
	s.control.run("confman node rm node1")
	s.mustRefuse("", "readmit=10.0.1.10")
	s.checkNoSecretPrinted("production")
}
