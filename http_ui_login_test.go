//go:build integration

// Tests of how long a login lasts in the web UI, and of what a browser keeps of it.

package main

import (
	"path/filepath"
	"strings"
	"testing"
)

// waitSignInForm waits until the tab asks for an API key, and holds none.
func (t *tab) waitSignInForm() {
	t.tb.Helper()
	t.waitFor(`document.activeElement.ariaLabel === 'API key' && !state.apiKey && !sessionStorage.apiKey`)
}

func (t *tab) signOut() {
	t.tb.Helper()
	t.call(t.session, "Page.bringToFront", nil)
	t.click("account and help")
	t.click("Sign out")
	t.waitSignInForm()
}

// TestConsoleStaySignedIn checks that the device stores only the API key whose holder has chosen that.
func TestConsoleStaySignedIn(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), consoleCluster(t)
	n, visitor := c.nodes[0], c.putAPIKey("console-visitor", `{"role":"reader"}`)
	c.waitKeyKnown(visitor, true)
	p := b.openSignedIn(n, visitor, "")
	p.allowErrors("401")
	p.evalString(`window.name = 'asks'; delete localStorage.stays; emit('status')`)
	p.click("Stay signed in")
	wantAsked := func(actor string) {
		t.Helper()
		p.waitText(actor, "#who")
		p.waitFor(`!JSON.stringify({...localStorage}).includes(state.apiKey) && !localStorage.apiKey`)
		p.click("Stay signed in")
		p.waitFor(`localStorage.apiKey === state.apiKey`)
	}

	// The next person uses the form once that login has ended, and the one after them a link.
	c.deleteAPIKey("console-visitor")
	p.waitFor(`emit('reload'), document.activeElement.ariaLabel === 'API key'`)
	p.typeText(adminKey, false)
	p.press("Enter")
	wantAsked("ops@test admin")
	p.evalString(`location.hash = ` + jsString("#key="+readerKey))
	wantAsked("reader")
}

// TestConsoleSignOut checks that signing out ends that login in every tab, and no other login.
func TestConsoleSignOut(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), consoleCluster(t)
	n := c.nodes[0]
	open := func(key string) *tab {
		p := b.openSignedIn(n, key, "")
		p.allowErrors("401") // a poll can start while the tab signs out
		return p
	}
	other, away, second, first := open(readerKey), open(adminKey), open(adminKey), open(adminKey)
	away.call(away.session, "Page.navigate", map[string]any{"url": "about:blank"})
	away.waitFor(`location.href === 'about:blank'`)

	// A tab on another node gets the login from its opener, as in an outage.
	second.waitFor(`state.cluster.nodes.length === 3`)
	second.evalString(`!!open(` + jsString(c.nodes[1].url) + `)`)
	elsewhere := b.waitForTab(c.nodes[1])
	elsewhere.allowErrors("401")
	elsewhere.waitFor(`document.querySelector('#who').ariaLabel.startsWith('ops@test')`)

	first.signOut()
	second.waitSignInForm()
	elsewhere.waitFor(`document.activeElement.ariaLabel === 'API key' && !sessionStorage.apiKey`)
	away.evalString(`history.back()`)
	away.waitSignInForm()
	other.call(other.session, "Page.reload", nil)
	other.waitText("reader", "#who")

	// The same API key can sign in again.
	first.typeText(adminKey, false)
	first.press("Enter")
	first.waitText("ops@test admin", "#who")
	first.reload()
	first.waitText("ops@test admin", "#who")
}

// TestConsoleSearchText checks that a search stays out of the browser's history and storage, and that
// Enter waits for its results.
func TestConsoleSearchText(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), consoleCluster(t).nodes[0]
	n.patch(t, "console-searched", `{"first":"swordfish-1","second":"swordfish-2"}`)
	p := b.openSignedIn(n, adminKey, "")
	p.evalString(`(realFetch => {
		window.fetch = async (url, init) => { if (url.includes('find=')) await window.delay; return realFetch(url, init) }
	})(fetch), 0`)
	for text, key := range map[string]string{"swordfish-1": "first", "swordfish-2": "second"} {
		p.evalString(`window.delay = new Promise(resolve => { window.respond = resolve }), 0`)
		p.fill("Search settings by name, value or comment", text)
		p.press("Enter")
		p.evalString(`respond()`)
		p.waitHash("#/console-searched/" + key)
		p.evalString(`history.back()`)
		p.waitText(text, "#main mark")
	}
	p.waitFor(`!JSON.stringify([navigation.entries().map(e => e.url), history.state, {...sessionStorage}, {...localStorage}]).includes('swordfish')`)
}

// TestClickedLinkLeavesNoKey opens every URL that is printed with a new API key, as far as a
// terminal or a chat client would, and then searches the browser's history. The headless shell keeps
// none.
func TestClickedLinkLeavesNoKey(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	api := strings.Replace(n.api, "127.0.0.1", "confman.test", 1)
	remote := &node{id: n.id, url: "http://" + api, api: api}
	profile := t.TempDir()
	b := launchBrowser(t, profile, "chromium", "--headless", "--no-proxy-server",
		"--host-resolver-rules=MAP confman.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.*") // contact only the node

	s := newShell(t, adminKey, n)
	printed := s.wantInTerminal(0, "#key=", nil, "key", "add", "ana", "-role", "admin")
	printed += s.wantInTerminal(0, "#key=", nil, "key", "add", "shop", "-role", "app", "-namespaces", "shop")
	printed += s.wantInTerminal(0, "#key=", nil, "key", "rotate", "shop")
	printed += newHomeShell(t).wantInTerminal(0, "#key=", nil, "init", "10.0.1.10")
	cfg := defaultConfig()
	cfg.Cluster.Listen = "0.0.0.0"
	cfg.Auth.ApiKeys = []keyConfig{{Key: generateAPIKey()}}
	var welcome strings.Builder
	printWelcome(cfg, &welcome, true)
	printed += welcome.String()

	// The form works after a click, and the web UI prints such a link too.
	link := printedLinkPattern.FindString(printed)
	p := b.open(remote, "#key=", 1280, 800)
	p.waitText("whole sign-in link", "#signin-error")
	p.paste(link)
	p.press("Enter")
	p.waitText("ana admin", "#who")
	p.waitFor(`!document.querySelector('#outcomes').textContent`)
	p.visit("#/-/access")
	p.click("New API key")
	p.fill("API key name", "bo")
	p.fill("Allowed namespaces", "*")
	p.click("Review")
	p.click("Create")
	p.waitText("#key=", "#dialog")
	printed += "\n" + p.evalString(`document.querySelector('#dialog').innerText`)

	keys := found(printed, `(cm_[\w-]{43})`)
	if len(keys) != 6 {
		t.Fatalf("got the API keys %q, want six in %s", keys, printed)
	}
	for _, address := range found(printed, `https?://[^\s/]+/(#\S*)`) {
		clicked := b.open(remote, address, 1280, 800)
		clicked.waitText("whole sign-in link", "#signin-error")
	}

	// An address that has an API key signs in, with a warning unless it is on loopback.
	exposed := n.addKey(t, "exposed", "reader")
	p = b.open(remote, "#key= "+exposed, 1280, 800)
	p.waitText("exposed reader", "#who")
	p.waitText("history", "#outcomes")
	p.evalString(`location.hash = ` + jsString("#key="+readerKey)) // another user, so the page reloads
	p.waitFor(`state.apiKey === ` + jsString(readerKey) + ` && navigation.activation.navigationType === 'reload'`)
	p.waitText("history", "#outcomes")
	p = b.openSignedIn(n, exposed, "")
	p.waitText("exposed reader", "#who")
	p.waitFor(`!document.querySelector('#outcomes').textContent`)

	b.quit()
	history := text(t, filepath.Join(profile, "Default", "History"))
	if !strings.Contains(history, exposed) {
		t.Error("the history lacks an API key that was opened, so the test proves nothing")
	}
	for _, key := range keys {
		if strings.Contains(history, key) {
			t.Errorf("the history has the API key %s", key)
		}
	}
}
