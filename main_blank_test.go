//go:build integration

// Tests that nothing on a machine makes it pass for a node that it is not: neither the directory of the
// package's server, nor a hostname, an IP address or a wrong /etc/confman.node. store_unused_test.go has
// those that need no systemd.

package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const checkServiceConfig = "sudo -u confman confman -check -config /etc/confman/confman.json"

// awaitReason waits until the node at an address gives a reason why it is not ready.
func (term *hostTerminal) awaitReason(address, reason string) {
	term.host.network.t.Helper()
	term.retry("curl -sk -m 5 https://" + address + ":5000/health/ready | grep -F '" + reason + "'")
}

// TestRebuiltMachines grows a cluster from a server that has stored nothing. It then rebuilds one, two and
// all of the machines without moving any data aside, and restores a backup.
func TestRebuiltMachines(t *testing.T) {
	t.Parallel()
	c := newHostCluster(t, threeAddresses...)
	me := c.nodes[0].admin()
	me.retry("sudo confman ls")
	printed := me.run("sudo confman init " + strings.Join(c.addresses, " "))
	me.run("sudo confman ls; sudo systemctl reload confman")
	me.runPrinted(printed)

	operator := c.boot("10.0.9.1")[0].admin()
	operator.run("sudo install /mnt/confman /usr/local/bin/; export CONFMAN_URL='LINK'")
	operator.awaitCluster(3)
	operator.run("confman set web GREETING=hello; confman backup /mnt/confman.backup")
	c.nodes[0].root().run("cp -r /etc/confman /mnt/saved")
	configure := func(root *hostTerminal) {
		root.retry("confman ls")
		root.run("cp /mnt/saved/* /etc/confman/; systemctl reload confman; systemctl restart confman")
	}

	configure(c.replaceMachine(0))
	operator.awaitCluster(3)
	operator.run("confman get web | grep -x GREETING=hello")

	first, second := c.replaceMachine(0), c.replaceMachine(1)
	for i, root := range []*hostTerminal{first, second} {
		configure(root)
		operator.awaitReason(c.addresses[i], "node3 has data")
	}
	operator.run("CONFMAN_URL=${CONFMAN_URL/10.0.1.10/10.0.1.12}; confman get -stale web | grep -x GREETING=hello")
	operator.mustFail("confman status")

	configure(c.replaceMachine(2))
	operator.awaitReason(c.addresses[2], "every node is empty")
	if out := operator.mustFail("confman status"); !strings.Contains(out, "every node is empty") {
		t.Errorf("got the status\n%swant it to say that every node is empty", out)
	}

	first = c.replaceMachine(0)
	first.run(`cp /mnt/saved/* /etc/confman/
		systemctl stop confman
		confman -config /etc/confman/confman.json -data /var/lib/confman -restore /mnt/confman.backup
		chown -R confman: /var/lib/confman
		systemctl start confman`)
	operator.awaitCluster(3)
	operator.run("confman get web | grep -x GREETING=hello")
}

// TestGrowFromUnusedTrial runs every command that init prints in the directory of a trial that stored nothing.
func TestGrowFromUnusedTrial(t *testing.T) {
	t.Parallel()
	c := newHostCluster(t, threeAddresses[:2]...)
	me := c.nodes[0].admin()
	me.retry("sudo confman ls")
	me.run("mkdir try; cd try; confman >out 2>log & trial=$!")
	me.retry("grep ^curl out")
	me.run("kill $trial; wait $trial")
	commands := printedCommands(me.run("sudo confman init " + strings.Join(c.addresses, " ")))
	slices.Reverse(commands) // the trial's data must be in place before another node joins
	me.run(strings.Join(commands, "\n"))
	me.run("cd; export CONFMAN_URL='LINK'")
	me.awaitCluster(2)
}

// TestSharedHostname grows a cluster on machines that all have the first node's short hostname. The
// package's server on the second has a change in it, and the third starts once before it has its ID.
func TestSharedHostname(t *testing.T) {
	t.Parallel()
	c := newHostCluster(t, "config.example.com", "beta.example.com", "gamma.example.com")
	c.addName("config", "127.0.1.1")
	for _, h := range c.nodes {
		h.root().run("hostname config")
	}
	second, third := c.nodes[1].root(), c.nodes[2].root()
	second.retry("confman set web GREETING=other")

	g := c.guide("docs/install.md")
	c.setUpServer(g)
	me := c.nodes[0].admin()
	commands := printedCommands(g.step("confman init", me))
	me.run(commands[0])
	me.run("sudo install -m 0644 /etc/confman/{confman.json,api.crt,api.key} /mnt/")
	third.run("cp /mnt/{confman.json,api.crt,api.key} /etc/confman/; systemctl restart confman")
	third.retry("journalctl -u confman -o cat | grep 'directory is empty\\|with -join'")
	me.run(strings.Join(commands[1:], "\n"))

	me.awaitCluster(3)
	for i, address := range c.addresses {
		mustContain(t, c.nodes[i].root().run(checkServiceConfig), fmt.Sprint("node ", []string{"node1", "beta", "gamma"}[i]))
		me.retry(fmt.Sprintf("CONFMAN_URL='%s' confman get web | grep -x GREETING=hello",
			strings.Replace(c.adminLink, c.addresses[0], address, 1)))
	}
}

// TestExchangedAddresses reboots two machines with each other's IP addresses. Neither may start, and both
// must return by themselves once the addresses are right.
func TestExchangedAddresses(t *testing.T) {
	t.Parallel()
	c := newHostCluster(t, threeAddresses...)
	c.grow()
	assign := func(addresses ...string) {
		for i, address := range addresses {
			c.nodes[i].root().run("ip -4 address flush dev eth0; ip address add " + address + "/16 dev eth0")
		}
		for _, h := range c.nodes {
			h.root().run("ip neighbour flush all")
		}
	}

	assign("10.0.1.11", "10.0.1.10")
	c.reboot()
	for _, h := range c.nodes[:2] {
		root := h.root()
		mustContain(t, root.mustFail(checkServiceConfig), "node1", "node2")
		root.retry("journalctl -u confman -o cat | grep 'node1.*node2' | grep confman.node")
		root.mustFail("curl -sk https://$(ip -4 -o address show eth0 | grep -o '10[0-9.]*' | head -n 1):5000/health")
	}

	// The data can still be saved, and a flag still decides.
	second := c.nodes[1].root()
	second.run("confman -config /etc/confman/confman.json -data /var/lib/confman -salvage last.backup; grep -q hello last.backup")
	mustContain(t, second.run(checkServiceConfig+" -node node2"), "node2")

	assign("10.0.1.10", "10.0.1.11")
	me := c.nodes[0].admin()
	me.awaitCluster(3)
	me.run("confman get web | grep -x GREETING=hello")
}
