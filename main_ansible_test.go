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
	printed string // by all runs
}

// play runs the playbook with more arguments, and reports whether a task changed something.
func (s *ansibleSite) play(args string) (changed bool, output string, err error) {
	s.t.Helper()
	command := strings.TrimSpace(s.command + " -v --diff " + args)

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
	changed, output, err := s.play(args)
	if err == nil || changed || !strings.Contains(strings.Join(found(output, `(?m)^(fatal: .*|.*"assertion".*)`), ""), phrase) {
		s.t.Errorf("want a refusal with %q, got:\n%s", phrase, output)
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

func TestAnsible(t *testing.T) {
	t.Parallel()
	requireTool(t, "ansible-playbook")
	s := &ansibleSite{hostCluster: &hostCluster{hostNetwork: newHostNetwork(t)}}
	s.nodes = s.boot(threeAddresses...)
	s.control = s.boot("10.0.9.1")[0].admin()
	const page = "docs/install.md"
	command, login, _ := strings.Cut(openGuide(t, page).snippet("ansible-playbook"), "\n")
	s.command = command
	s.control.run("cat >inventory <<'END'\n" + found(text(t, page), "(?s)```ini\n(.*?)```")[0] + "END")
	s.control.run(`sudo install /mnt/confman /usr/local/bin/
		cp -r /mnt/deploy /mnt/confman_amd64.deb .
		export LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3`)
	const hasData = "confman get -stale web | grep -x GREETING=hello"

	t.Log("an installation, and a run without changes")
	if _, _, err := s.play(""); err != nil {
		t.Fatal(err)
	}
	s.control.run(login)
	s.control.run("confman set web GREETING=hello")
	s.control.run("export CONFMAN_URL=https://10.0.1.12:5000 CONFMAN_CA=production/authority.crt CONFMAN_KEY_FILE=production/operators.key")
	if s.mustPlay("") {
		t.Errorf("the second run changed something:\n%s", s.control.run("cat output"))
	}

	t.Log("a rebuilt first machine, on which someone has tried the package")
	s.rebuild(0)
	s.nodes[0].installPackage()
	s.nodes[0].root().retry("confman set web GREETING=other")
	before := serviceTime(s.nodes[2], "ActiveEnter")
	s.mustPlay("")
	s.control.run("CONFMAN_URL=https://10.0.1.10:5000 " + hasData)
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

	t.Log("a node that a bad file has stopped, one that an interrupted run has not restarted, and a lost system with its volume")
	s.control.run(`sed 's,"Join",// &,' good.json >production/confman.json`)
	second.run("echo '\"ApiKeys\"' >/etc/confman/confman.json; systemctl stop confman")
	s.nodes[2].root().run("touch /etc/confman/confman.json")
	first := s.nodes[0].root()
	const identity = "jq .identity /var/lib/confman/node1/identity"
	volume := first.run(identity)
	first.run("dpkg -r confman; rm -r /etc/confman /etc/confman.node")
	s.mustPlay("")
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

	t.Log("a fourth machine")
	s.nodes = append(s.nodes, s.boot("10.0.1.13")...)
	s.control.run("sed -i '/^cm3 /a cm4 ansible_host=10.0.1.13' inventory")
	s.mustPlay("")
	s.control.run("CONFMAN_URL=https://10.0.1.13:5000 " + hasData)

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
	s.control.run(hasData)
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

	secrets := s.control.run(`cd production; cat operators.key; grep -hv -- ----- *y.key api.key; grep Secret\" confman.json | cut -d \" -f 4`)
	for _, secret := range strings.Fields(secrets) {
		if len(secret) > 20 && strings.Contains(s.printed, secret) {
			t.Errorf("the playbook printed %s", secret)
		}
	}
}
