//go:build integration

// A lost private key is the one loss that cannot be undone. This test checks that a company which follows
// the manual keeps the ones that it needs.

package main

import (
	"fmt"
	"maps"
	"strings"
	"testing"
)

// A smallCompany has the server of docs/first-week.md. Its safe, /mnt/safe, holds only what the guides say
// to keep. Admin commands run as root on the server, with copies of the private keys in root's home.
type smallCompany struct {
	*hostNetwork
	server    *host
	adminLink string
	secrets   map[string]string // the values in production, by "NAMESPACE KEY"
}

// TestManualKeepsPrivateKeys limits the laptop, replaces the hosts' private key, removes the founder, and
// then loses every machine. It restores a current backup, and one from before the replacement.
func TestManualKeepsPrivateKeys(t *testing.T) {
	t.Parallel()
	network := newHostNetwork(t)
	laptop, server, adminLink := followFirstWeek(network)
	c := &smallCompany{network, server, adminLink, map[string]string{"shop-production DB_PASSWORD": "production-password"}}
	c.setSecret("mail-production SMTP_PASSWORD", "before the replacement")

	access := openGuide(t, "docs/access.md")
	access.skipTo("mv -i")
	access.followThrough("confman login", laptop.admin())
	laptop.admin().run("mv ~/spare.age /mnt/safe/")
	c.backUp("early.backup")
	earlySecrets := maps.Clone(c.secrets)

	root := server.root()
	root.run("cp /mnt/safe/spare.age /etc/shop/prod.age .")
	c.addHostCredentials()
	c.deployHostCredentials()
	root.run("cp -r /etc/shop /mnt/safe/shop-2")
	c.removeHostCredentials("spare.age")
	c.setSecret("shop-production TOKEN", "after the replacement")

	addSpare, removeFounder := c.leaverCommands()
	root.run(addSpare)
	if out := root.run(removeFounder); strings.Contains(out, "no spare") {
		t.Errorf("the guide's commands caused a warning: %s", out)
	}
	root.run("cp spare-2.age /mnt/safe/")
	c.backUp("late.backup")
	laptop.destroy()

	c.restore("late.backup")
	c.checkPrivateKeys("spare-2.age", "shop-2/prod.age")
	c.startShop()
	c.checkRemoved()

	c.restore("early.backup")
	c.secrets = earlySecrets
	c.checkPrivateKeys("spare.age", "shop/prod.age")
	root = c.server.root()
	root.mustFail("CONFMAN_AGE_KEY_FILE=/mnt/safe/spare-2.age confman secrets -decrypt")

	// The guide has the reader repeat the additions first, and then the removals.
	root.run("cp /mnt/safe/{spare.age,spare-2.age,shop/prod.age} .; cp /mnt/safe/shop-2/prod.age prod-2.age")
	c.addHostCredentials()
	root.run(addSpare)
	c.startShop()
	c.deployHostCredentials()
	c.removeHostCredentials("spare-2.age")
	root.run(removeFounder)
	c.checkPrivateKeys("spare-2.age", "shop-2/prod.age")
	c.checkRemoved()
}

func (c *smallCompany) setSecret(name, value string) {
	c.t.Helper()
	ns, key, _ := strings.Cut(name, " ")
	c.server.root().run(fmt.Sprintf("echo '%s' | confman set %s -secret %s", value, ns, key))
	c.secrets[name] = value
}

// backUp takes a backup, and copies it to the safe.
func (c *smallCompany) backUp(name string) {
	c.t.Helper()
	c.server.root().run(c.blockWith("docs/recovery.md", "confman backup confman.backup"))
	c.server.root().run("cp confman.backup /mnt/safe/" + name)
}

// addHostCredentials creates an API key, whose link the terminal shows, and shares with prod-2.age.
func (c *smallCompany) addHostCredentials() {
	c.t.Helper()
	c.server.root().run(c.blockWith("docs/security.md", "key add shop-2", " >shop-2.key", ""))
}

// deployHostCredentials restarts the application with what addHostCredentials has created.
func (c *smallCompany) deployHostCredentials() {
	c.t.Helper()
	c.server.root().run(`cp prod-2.age /etc/shop/prod.age
		echo '` + hostPlaceholder + `' >/etc/shop/confman.env
		systemctl restart shop`)
	c.server.root().retry("confman programs shop-production | grep shop-2")
	awaitShop(c.server, 3000, "has 19 characters")
}

// removeHostCredentials removes the first API key and private key of the hosts, with the help of a spare.
func (c *smallCompany) removeHostCredentials(spare string) {
	c.t.Helper()
	const page = "docs/security.md"
	root := c.server.root()
	root.run(c.blockWith(page, "key rm shop"))
	unshare, getWithOldKey, _ := strings.Cut(c.blockWith(page, "unshare", "spare.age", spare), "\n")
	root.run(unshare)
	root.mustFail(getWithOldKey)
	root.run(c.blockWith(page, "-decrypt", "spare.age", spare))
}

// leaverCommands returns the commands for a founder who had the spare: those that add a new one, and the rest.
func (c *smallCompany) leaverCommands() (add, remove string) {
	c.t.Helper()
	const page = "docs/leavers.md"
	block := c.blockWith(page, "spare-2", "in spare bo;", "in bo bo-dev;")
	loop := strings.Index(block, "for name")
	return block[:loop], c.blockWith(page, "key rm ana", "ana", "bo-dev") + block[loop:]
}

// restore loses the server, and restores a backup from the safe on a new machine.
func (c *smallCompany) restore(backup string) {
	c.t.Helper()
	c.server.destroy()
	c.server = c.boot(c.server.address)[0]
	c.server.installPackage()
	root := c.server.root()
	root.run("cp -r /mnt/safe/confman /etc/; cp /mnt/safe/" + backup + " confman.backup")
	g := openGuide(c.t, "docs/recovery.md", "revision 100000000...", "revision 10000000...") // this history is longer
	g.skipTo("node1 >/etc/confman.node")
	g.followThrough("systemctl enable", root.redirected())
	root.awaitServer(c.server.address)
	root.run("confman login '" + c.adminLink + "'")
}

// startShop puts the latest /etc/shop back, and creates the unit again.
func (c *smallCompany) startShop() {
	c.t.Helper()
	installShop(c.server, "npm", 3000)
	_, createUnit, _ := strings.Cut(c.blockWith("docs/first-week.md", "shop.service"), "END\n") // without the new API key
	c.server.root().run("cp -r /mnt/safe/shop-2 /etc/shop\n" + createUnit)
}

// checkPrivateKeys checks that each of two private keys in the safe decrypts every production secret.
func (c *smallCompany) checkPrivateKeys(spare, hosts string) {
	c.t.Helper()
	root := c.server.root()
	root.run(c.blockWith("docs/first-week.md", "-decrypt",
		"/media/safe/age.key", "/mnt/safe/"+spare, "/media/safe/shop/prod.age", "/mnt/safe/"+hosts))
	for _, file := range []string{spare, hosts} {
		for name, value := range c.secrets {
			root.run(fmt.Sprintf(`[ "$(CONFMAN_AGE_KEY_FILE=/mnt/safe/%s confman get %s)" = '%s' ]`, file, name, value))
		}
	}
}

// checkRemoved checks that the application runs, and that the replaced private keys decrypt nothing.
func (c *smallCompany) checkRemoved() {
	c.t.Helper()
	awaitShop(c.server, 3000, "has 19 characters")
	for _, file := range []string{"spare.age", "shop/prod.age"} {
		out := c.server.root().mustFail("CONFMAN_AGE_KEY_FILE=/mnt/safe/" + file + " confman secrets -decrypt")
		if !strings.Contains(out, "decrypted 0 of") {
			c.t.Errorf("%s: got %s, want nothing decrypted", file, out)
		}
	}
}
