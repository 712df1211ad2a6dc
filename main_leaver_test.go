//go:build integration

// A successor follows "If an admin has left", and locks out a founder who had everything.

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A succession is a cluster with two hosts of an application, and three developers. The founder has kept
// copies in /mnt/leaver.
type succession struct {
	*hostCluster
	site *ansibleSite  // nil for a cluster installed by hand
	me   *hostTerminal // on the successor's machine
	apps []*host
}

var developers = []string{"cy", "dee", "eli"}

// TestManualAdminLeaves follows the list for both kinds of installation. The cluster installed by hand has
// once had a fourth node, and is finally restored from what the list says to save. The other has lost its
// spare.
func TestManualAdminLeaves(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	t.Run("by hand", func(t *testing.T) {
		s := foundByHand(t)
		started := serviceTime(s.nodes[2], "ActiveEnter")
		s.followList()
		if serviceTime(s.nodes[2], "ActiveEnter") != started {
			t.Error("a node has restarted")
		}
		s.checkLockedOut()
		s.restoreElsewhere()
		s.checkLockedOut()
		s.checkOldNodeRefused()
	})
	t.Run("playbook", func(t *testing.T) {
		s := foundWithPlaybook(t)
		s.followList()
		s.checkLockedOut()
		if s.site.mustPlay("") {
			t.Errorf("another run changed something:\n%s", s.site.control.run("cat output"))
		}
		s.site.mustRefuse("-e confman_dir=/mnt/leaver/confman", "overwrite=")
		s.checkLockedOut()
		s.checkOldNodeRefused()
	})
}

func foundByHand(t *testing.T) *succession {
	c := newHostCluster(t, threeAddresses...)
	c.grow()
	first := c.nodes[0].admin()
	fourth := c.boot("10.0.1.13")[0]
	fourth.installPackage()
	first.runPrinted(first.run("sudo confman init 10.0.1.13"))
	first.awaitCluster(4)
	first.run("confman node rm node4")
	fourth.destroy()
	for _, h := range c.nodes {
		h.root().run("sed -i /node4/d /etc/confman/confman.json")
	}

	s := &succession{hostCluster: c, me: c.boot("10.0.9.1")[0].admin()}
	s.me.run(`sudo install /mnt/confman /usr/local/bin/
		confman login '` + c.adminLink + `'
		mkdir -p /mnt/leaver/confman
		ssh 10.0.1.10 sudo tar -C /etc/confman -c . | tar -C /mnt/leaver/confman -x`)
	s.saveKey(c.adminLink, "leaver/operators.key")
	s.populate()
	return s
}

func foundWithPlaybook(t *testing.T) *succession {
	requireTool(t, "ansible-playbook")
	const page = "docs/install.md"
	command, login, _ := strings.Cut(openGuide(t, page).snippet("ansible-playbook"), "\n")
	site := &ansibleSite{hostCluster: &hostCluster{hostNetwork: newHostNetwork(t)}, command: command}
	site.nodes = site.boot(threeAddresses...)
	site.control = site.boot("10.0.9.1")[0].admin()
	const environment = "export LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3\n"
	site.control.run("cat >inventory <<'END'\n" + found(text(t, page), "(?s)```ini\n(.*?)```")[0] + "END")
	site.control.run(environment + "sudo install /mnt/confman /usr/local/bin/; cp -r /mnt/deploy /mnt/confman_amd64.deb .")
	if _, _, err := site.play(""); err != nil {
		t.Fatal(err)
	}
	site.control.run(login)

	// The site's terminal stays in the home directory.
	s := &succession{hostCluster: site.hostCluster, site: site, me: site.control.host.terminal("successor", "")}
	s.me.run(environment + `mkdir /mnt/leaver
		cp -a production /mnt/leaver/confman
		cp production/operators.key /mnt/leaver/`)
	s.populate()
	s.me.run("rm spare.age")
	return s
}

// populate creates the secrets and the other credentials, and starts the application.
func (s *succession) populate() {
	s.me.run(s.blockWith("docs/secrets.md", "share -always '*' spare"))
	s.me.run(`echo the-old-password | confman set shop-production GREETING=hello -secret DB_PASSWORD
		echo the-old-password | confman set shop-dev -secret DB_PASSWORD
		confman set common-production LOG_LEVEL=warn
		confman key add bo -role admin >/mnt/leaver/bo.key
		mv ~/.config/confman/age.key /mnt/leaver/bo.age
		cp spare.age prod.age /mnt/leaver/`)
	addKey := func(name, grants string) {
		s.me.run("confman key add " + name + " " + grants)
		s.saveKey(s.link, "leaver/"+name+".key")
	}
	for _, name := range developers {
		addKey(name, "-role admin -namespaces '*-dev' -reads '*'")
		s.me.run(onLaptop(name, "confman login 'LINK'"))
	}

	addKey("shop", "-role app -namespaces common-production,shop-production")
	s.apps = s.boot("10.0.2.10", "10.0.2.11")
	for _, h := range s.apps {
		h.installPackage()
		installShop(h, "shop", 8000)
		h.root().run(`systemctl disable --now confman
			mkdir -m 0700 /etc/shop
			cp /mnt/leaver/prod.age /etc/shop/
			echo '` + hostPlaceholder + `' >/etc/shop/confman.env`)
		h.root().run(s.blockWith("docs/run.md", "shop.service"))
	}
	for _, h := range s.apps {
		awaitShop(h, 8000, "has 16 characters")
	}
}

// saveKey writes the API key in a link or in some output to a file in /mnt.
func (s *succession) saveKey(printed, file string) {
	s.t.Helper()
	s.me.run("echo " + found(printed, `(cm_[\w-]{43})`)[0] + " >/mnt/" + file)
}

// onLaptop returns a command that runs with the logins of a developer.
func onLaptop(name, command string) string {
	return "XDG_CONFIG_HOME=~/laptops/" + name + " " + command
}

// openLeaverList returns the console blocks of the list for an admin.
func openLeaverList(t *testing.T, oldnew ...string) *guide {
	t.Helper()
	g := openGuide(t, "docs/leavers.md", oldnew...)
	page := unindentedText(t, g.page)
	g.blocks = nil
	for _, m := range regexp.MustCompile("(?ms)^```console\n(.*?)^```$").FindAllStringSubmatchIndex(page, -1) {
		g.blocks = append(g.blocks, manualBlock{line: 1 + strings.Count(page[:m[0]], "\n"), text: page[m[2]:m[3]]})
	}
	return g
}

// followList runs every block of the list, in order, that applies to the installation.
func (s *succession) followList() {
	var withoutSpare []string
	if s.site != nil {
		withoutSpare = []string{"~/spare.age", "~/prod.age", " -y\n", " -y || [ $? = 1 ]\n"}
	}
	g := openLeaverList(s.t, withoutSpare...)
	s.stepByKind(g, "mkdir", "ansible-playbook")
	g.step("key rm operators", s.me)
	s.me.run("cp operators.key /mnt/leaver/operators-2.key") // as if the leaver had rotated it

	generated := g.step("-keygen secret", s.me)
	words := strings.Fields(generated)
	s.me.run(fmt.Sprintf(`sed -i -E 's|sha256:[0-9a-f]+|%s|; s|("Secret": ")[^"]+|\1%s|' confman.json`,
		found(generated, `(sha256:\w+)`)[0], words[len(words)-1]))
	if printed := g.step("confman init", s.me); strings.Contains(printed, "reusing") {
		s.t.Errorf("init has reused a private key:\n%s", printed)
	}
	s.stepByKind(g, "reload", "ansible-playbook")
	s.me.retry(g.take("confman login").text)
	s.me.awaitCluster(3)

	g.step("spare-2", s.me)
	g.step("key add shop-2", s.me)
	g.step("systemctl restart shop", s.me)
	s.me.retry(`[ "$(confman programs shop-production | grep -c 'running.*shop-2')" = 2 ]`)
	printed := g.step("key rm shop", s.me)
	links := printedLinkPattern.FindAllString(printed, -1)
	if len(links) != len(developers) {
		s.t.Fatalf("want a link for each developer, got:\n%s", printed)
	}
	for i, name := range developers {
		s.me.run(onLaptop(name, strings.Replace(g.snippet("login 'LINK'"), "LINK", links[i], 1)))
	}

	g.step("unshare", s.me)
	s.me.run("echo new-dev-password >~/dev-password; echo new-password >~/password")
	g.finish(s.me)
	s.me.run(`[ "$(confman key -json | jq -r .name | sort | xargs)" = 'cy dee eli operators shop-2' ]`)
	s.me.run(`confman status -json | jq -e '[.nodes[].warnings // empty | .[]] == []'`)
}

// stepByKind runs one of the next two blocks, of which the second is for the playbook.
func (s *succession) stepByKind(g *guide, byHand, withPlaybook string) {
	s.t.Helper()
	first, second := g.take(byHand), g.take(withPlaybook)
	if s.site == nil {
		s.me.run(first.text)
		return
	}
	for line := range strings.Lines(second.text) {
		if !strings.Contains(line, "ansible-playbook") {
			s.me.run(line)
			continue
		}
		site := *s.site // only a site can wait as long as a run takes
		site.command = strings.TrimSpace(line)
		if _, _, err := site.play(""); err != nil {
			s.t.Fatal(err)
		}
	}
}

// restoreElsewhere loses every node, and follows the recovery guide with what the list says to save.
func (s *succession) restoreElsewhere() {
	s.me.run("mkdir /mnt/safe; cp ~/confman.backup /mnt/safe/")
	s.nodes[0].root().run("cp -a /etc/confman /mnt/safe/")
	for _, h := range s.nodes {
		h.root().run("systemctl stop confman")
	}
	g := openGuide(s.t, "docs/recovery.md", "revision 100000000...", "revision 10000000...") // this history is longer
	g.skipTo("node1 >/etc/confman.node")
	takeID := g.take("chgrp").text
	var roots []*hostTerminal
	for i := range s.nodes {
		root := s.replaceMachine(i)
		root.run("cp -r /mnt/safe/confman /etc/; cp /mnt/safe/confman.backup .")
		root.run(strings.ReplaceAll(takeID, "node1", fmt.Sprint("node", i+1)))
		roots = append(roots, root)
	}
	g.step("disable", roots...)
	g.followThrough("systemctl enable", roots[0])
	roots[0].awaitServer(s.nodes[0].address)
	g.step("systemctl", roots[1:]...)
	s.me.awaitCluster(3)
}

// checkLockedOut checks that the company's credentials work on every node, and that the founder's API
// keys, private keys and CA do not.
func (s *succession) checkLockedOut() {
	s.t.Helper()
	for _, h := range s.apps {
		awaitShop(h, 8000, "has 12 characters")
	}
	for _, name := range developers {
		s.me.retry(onLaptop(name, "confman get shop-production GREETING"))
	}
	s.me.run("CONFMAN_AGE_KEY_FILE=~/spare-2.age confman secrets -decrypt")

	for _, h := range s.nodes {
		wantStatus := func(keyFile string, status int) {
			s.t.Helper()
			s.me.retry(fmt.Sprintf(`key=$(grep cm_ %s)
				[ "$(curl -s --cacert authority.crt -o /dev/null -w '%%{http_code}' -H "X-API-Key: $key" https://%s:5000/api/v1/whoami)" = %d ]`,
				keyFile, h.address, status))
		}
		wantStatus("operators.key", 200)
		for _, name := range slices.Concat([]string{"operators", "operators-2", "bo", "shop"}, developers) {
			wantStatus("/mnt/leaver/"+name+".key", 401)
		}
		s.me.run("status=0; curl -s --cacert /mnt/leaver/confman/authority.crt https://" + h.address + `:5000/health || status=$?
			[ $status = 60 ]`) // curl's status for an untrusted certificate
		h.root().run("[ -s /mnt/leaver/confman/api.key ]")
		h.root().mustFail("cmp -s /mnt/leaver/confman/api.key /etc/confman/api.key")
	}
	for _, name := range []string{"spare", "prod", "bo"} {
		out := s.me.mustFail("CONFMAN_AGE_KEY_FILE=/mnt/leaver/" + name + ".age confman secrets -decrypt")
		mustContain(s.t, oneLine.Replace(out), "decrypted 0 of 2")
	}
}

// checkOldNodeRefused starts node3 with the founder's cluster secret and certificate. Neither its peers nor
// the clients may accept it.
func (s *succession) checkOldNodeRefused() {
	third := s.nodes[2].root()
	third.run(`systemctl stop confman
		mv /var/lib/confman/* $(mktemp -d)
		cp /mnt/leaver/confman/{confman.json,api.crt,api.key} /etc/confman/
		systemctl start confman`)
	s.me.retry("confman status | grep '^node3 .*unreachable'")
	for _, h := range s.nodes[:2] {
		h.root().retry("journalctl -u confman -o cat --since -10s | grep 'rejected a connection.*10.0.1.12'")
	}
	third.awaitReason("10.0.1.12", "waiting for a response")
	for term, command := range map[*hostTerminal]string{
		s.me:             "CONFMAN_URL=https://10.0.1.12:5000 CONFMAN_KEY=unknown CONFMAN_CA=authority.crt confman ls",
		s.apps[0].root(): `env $(sed 's/,.*//; s/10.0.1.10/10.0.1.12/' /etc/shop/confman.env) confman ls`,
	} {
		term.mustFail(command)
		term.retry(command + " 2>&1 | grep -E 'untrusted CA|certificate'") // a replaced machine may be unreachable at first
	}
}
