//go:build integration

// A successor who has only sudo and the manual locks out a founder who had everything.

package main

import (
	"fmt"
	"strings"
	"testing"
)

// A succession is a cluster with an application's host. The founder has kept copies in /mnt/leaver, and
// /mnt/safe holds what the list says to keep. Admin commands run as root on the first node.
type succession struct {
	*hostCluster
	root *hostTerminal
	app  *host
}

// TestManualAdminLeaves follows "If an admin has left", loses every machine, and restores.
func TestManualAdminLeaves(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	runConcurrently(t, []string{"with the spare", "without the spare"}, func(t *testing.T, name string) {
		s := foundCluster(t)
		s.replaceOperators()
		s.rotateClusterSecret()
		s.replaceCA()
		s.root.mustFail("confman backup /var/lib/confman.backup")
		s.logIn(s.nodes[0])
		s.replaceSpare(name == "with the spare")
		s.replaceOtherKeys()
		s.root.run(`echo new-password | confman set shop-production -secret DB_PASSWORD
			echo new-password | confman set shop-dev -secret DB_PASSWORD`)
		awaitShop(s.app, 8000, "has 12 characters")

		s.root.awaitCluster(3)
		s.root.run(`confman secrets
			[ "$(confman key -json | jq -r .name | sort | xargs)" = 'ci-2 shop-2 successor' ]
			confman backup /mnt/safe/confman.backup
			cp -r /etc/confman spare-2.age prod-2.age /mnt/safe/`)
		s.app.root().run("cp -r /etc/shop /mnt/safe/")

		s.restoreElsewhere()
		s.checkLockedOut()
	})
}

func foundCluster(t *testing.T) *succession {
	c := newHostCluster(t, threeAddresses...)
	c.grow()
	s := &succession{hostCluster: c, root: c.nodes[0].root()}
	s.root.run("mkdir /mnt/leaver /mnt/safe")
	s.root.run(s.blockWith("docs/secrets.md", "share -always '*' spare"))
	s.root.run(s.blockWith("docs/first-week.md", "/etc/cron.d/confman"))
	s.root.run(`echo the-old-password | confman set shop-production GREETING=hello -secret DB_PASSWORD
		echo the-old-password | confman set shop-dev -secret DB_PASSWORD
		confman set common-production LOG_LEVEL=warn
		confman key add bo -role admin >/mnt/leaver/bo.apikey
		confman key add ci -role admin >/mnt/leaver/ci.apikey
		mv ~/.config/confman/age.key /mnt/leaver/bo.age
		cp -r /etc/confman spare.age prod.age /mnt/leaver/
		confman key add shop -role app -namespaces common-production,shop-production`)
	for name, link := range map[string]string{"operators": c.adminLink, "shop": c.link} {
		writeFile(t, c.share("leaver/"+name+".apikey"), found(link, `#key=([^/]*)`)[0])
	}
	s.startApp("mkdir -m 0700 /etc/shop; cp /mnt/leaver/prod.age /etc/shop/; echo 'CONFMAN_URL=LINK' >/etc/shop/confman.env")
	awaitShop(s.app, 8000, "has 16 characters")
	return s
}

// startApp boots the application's host, and runs a script that fills /etc/shop.
func (s *succession) startApp(configure string) {
	s.app = s.boot("10.0.2.10")[0]
	s.app.installPackage()
	installShop(s.app, "shop", 8000)
	s.app.root().run(configure)
	s.app.root().run(s.blockWith("docs/run.md", "shop.service"))
}

// editFiles applies a jq filter to the file of each given node, and reloads that.
func (s *succession) editFiles(filter string, nodes ...*host) {
	s.t.Helper()
	for _, h := range nodes {
		h.root().run(`edited=$(jq '` + filter + `' /etc/confman/confman.json)
			echo "$edited" >/etc/confman/confman.json
			systemctl reload confman`)
	}
}

// logIn logs root in on a node, with the successor's API key.
func (s *succession) logIn(h *host) {
	s.t.Helper()
	login := openGuide(s.t, "docs/recovery.md").snippet("-ca /etc/confman/api.crt")
	h.root().retry(strings.TrimSpace(login) + " </mnt/safe/successor.apikey")
}

func (s *succession) replaceOperators() {
	generated := strings.Split(strings.TrimSpace(s.root.run(s.blockWith("docs/recovery.md", "confman -keygen"))), "\n")
	writeFile(s.t, s.share("safe/successor.apikey"), generated[0])
	filter := `.Auth.ApiKeys += [` + generated[1] + ` + {Name: "successor", Role: "admin"} | del(.Principal)]`
	s.editFiles(filter, s.nodes[:2]...)
	s.logIn(s.nodes[0])
	s.root.retry("confman status | grep '^node3 .*Auth'")
	s.editFiles(filter, s.nodes[2])
	s.logIn(s.nodes[2])
	s.root.run("confman key rm operators")
	s.root.retry("confman status | grep '^node3 .*operators'")
	s.editFiles(`del(.Auth.ApiKeys[0])`, s.nodes...)
	s.root.awaitCluster(3)
	s.root.run("confman key rm bo")
}

func (s *succession) rotateClusterSecret() {
	secret := strings.TrimSpace(s.root.run("confman -keygen secret"))
	s.editFiles(`.Cluster.Secrets = [.Cluster.Secret, "`+secret+`"] | del(.Cluster.Secret)`, s.nodes...)
	s.editFiles(`.Cluster.Secrets |= reverse`, s.nodes...)
	s.root.retry("confman status | grep '^node1 .*rotation'")
	s.editFiles(`.Cluster.Secret = .Cluster.Secrets[0] | del(.Cluster.Secrets)`, s.nodes...)
	s.root.awaitCluster(3)
}

func (s *succession) replaceCA() {
	s.root.run("cd /etc/confman; " + openGuide(s.t, "docs/recovery.md").snippet("mv api.crt") + "; cd")
	printed := s.nodes[0].admin().run("sudo confman init 10.0.1.10")
	if strings.Contains(printed, "reusing") {
		s.t.Errorf("init has reused a private key:\n%s", printed)
	}
	s.nodes[0].admin().runPrinted(printed)
	for _, address := range s.addresses {
		s.root.retry("curl -sSf --cacert /etc/confman/authority.crt https://" + address + ":5000/health")
	}
}

func (s *succession) replaceSpare(hasSpare bool) {
	commands := s.blockWith("docs/secrets.md", "spare-2")
	if hasSpare {
		s.root.run(commands)
		return
	}
	s.root.run("rm spare.age")
	commands = strings.NewReplacer("=spare.age", "=prod.age", " -y\n", " -y || [ $? = 1 ]\n").Replace(commands)
	commands, test, _ := strings.Cut(commands, "done\n")
	s.root.run(commands + "done")
	s.root.mustFail(test)
	s.root.run("echo interim | confman set shop-dev -secret DB_PASSWORD")
	s.root.run(test)
}

func (s *succession) replaceOtherKeys() {
	const page = "docs/security.md"
	s.root.run(s.blockWith(page, "key add shop-2", "shop-production >shop-2.key", "common-production,shop-production", "spare.age", "spare-2.age"))
	s.root.run("cp prod-2.age /mnt/")
	s.app.root().run("mv /mnt/prod-2.age /etc/shop/prod.age; echo 'CONFMAN_URL=LINK' >/etc/shop/confman.env; systemctl restart shop")
	s.root.retry("confman programs shop-production | grep 'running.*shop-2'")
	s.root.run(s.blockWith(page, "key rm shop"))
	unshare, _, _ := strings.Cut(s.blockWith(page, "unshare", "spare.age", "spare-2.age"), "\n")
	s.root.run(unshare)
	s.root.run("confman key add ci-2 -role admin >ci-2.key; confman key rm ci")
}

// restoreElsewhere loses every machine, and follows the recovery guide with what is in the safe.
func (s *succession) restoreElsewhere() {
	s.app.destroy()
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
	roots[0].awaitServer(s.addresses[0])
	g.step("systemctl", roots[1:]...)

	s.root = s.nodes[0].root()
	s.logIn(s.nodes[0])
	s.root.awaitCluster(3)
	s.root.run(s.blockWith("docs/first-week.md", "/etc/cron.d/confman"))
	s.startApp("cp -r /mnt/safe/shop /etc/")
}

// checkLockedOut checks that the company's own credentials work, and none of the founder's.
func (s *succession) checkLockedOut() {
	awaitShop(s.app, 8000, "has 12 characters")
	s.root.run("rm /var/lib/confman.backup")
	runCronJobs(s.nodes[0], "/etc/cron.d/confman")
	s.root.retry("[ -s /var/lib/confman.backup ]")
	s.root.run("CONFMAN_AGE_KEY_FILE=/mnt/safe/spare-2.age confman secrets -decrypt")

	for _, name := range []string{"operators", "bo", "ci", "shop"} {
		for _, address := range s.addresses {
			s.root.run(fmt.Sprintf(`key=$(grep cm_ /mnt/leaver/%s.apikey)
				[ "$(curl -sk -o /dev/null -w '%%{http_code}' -H "X-API-Key: $key" https://%s:5000/api/v1/whoami)" = 401 ]`, name, address))
		}
	}
	for _, name := range []string{"spare", "prod", "bo"} {
		if out := s.root.mustFail("CONFMAN_AGE_KEY_FILE=/mnt/leaver/" + name + ".age confman secrets -decrypt"); !strings.Contains(out, "decrypted 0 of 2") {
			s.t.Errorf("%s.age: got %s, want nothing decrypted", name, out)
		}
	}

	// The founder takes the place of node3, with the old cluster secret and a new certificate from the old CA.
	third := s.nodes[2].root()
	third.run(`systemctl stop confman
		mv /var/lib/confman/* $(mktemp -d)
		cp /mnt/leaver/confman/* /etc/confman/
		confman init 10.0.1.12
		systemctl start confman`)
	s.root.retry("confman status | grep '^node3 .*unreachable'")
	s.root.retry("journalctl -u confman -o cat | grep 'rejected a connection.*10.0.1.12'")
	third.awaitReason("10.0.1.12", "waiting for a response")
	for term, command := range map[*hostTerminal]string{
		s.root:       "CONFMAN_URL=https://10.0.1.12:5000 CONFMAN_KEY=unknown CONFMAN_CA=/etc/confman/authority.crt confman ls",
		s.app.root(): `CONFMAN_URL=$(sed 's/^CONFMAN_URL=//; s/,.*//; s/10.0.1.10/10.0.1.12/' /etc/shop/confman.env) confman ls`,
	} {
		if out := term.mustFail(command); !strings.Contains(out, "untrusted CA") && !strings.Contains(out, "certificate") {
			s.t.Errorf("%s: got %s, want the certificate refused", command, out)
		}
	}
}
