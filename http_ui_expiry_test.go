//go:build integration

// Browser tests of the expiry of secrets and certificates, and of the review of live settings.

package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

// An expiryScene is a node whose namespace shop has one named recipient.
type expiryScene struct {
	t         *testing.T
	n         *node
	recipient string
}

func newExpiryScene(t *testing.T) expiryScene {
	s := expiryScene{t, startCluster(t, 1).nodes[0], newIdentity(t).Recipient().String()}
	s.n.put(t, namesNamespace, "...rule/shop/ops", s.recipient)
	return s
}

// seal has the node encrypt a new value for a key. query follows "seal" in the URL.
func (s expiryScene) seal(key, query string) {
	s.t.Helper()
	resp := s.n.request(s.t, "PUT", "/api/v1/config/shop/"+key+"?raw&seal"+query, "hunter2")
	if resp.status >= http.StatusMultipleChoices {
		s.t.Fatalf("sealing %s: got %v", key, resp)
	}
}

// patchOf returns a patch that gives a key a secret with a label.
func (s expiryScene) patchOf(key string, l label) string {
	l.ns, l.typ = "shop", "string"
	return fmt.Sprintf(`{%q:"%s"}`, key, quotedSecret(s.t, s.recipient, l))
}

func (s expiryScene) label(key string) label { return readLabel(s.n.get(s.t, "shop", key).Value) }

func (s expiryScene) wantDuration(key string, want time.Duration) {
	s.t.Helper()
	if got := s.label(key).expiry; !got.isDuration || got.lifetime != want {
		s.t.Errorf("%s: got the expiry %q, want a duration of %v", key, got.labelText(), want)
	}
}

// waitDate waits until an element shows the day of a time, in the browser's time zone.
func (t *tab) waitDate(at time.Time, selector string) {
	t.tb.Helper()
	t.waitText(t.evalString(fmt.Sprintf(`new Date(%d).toLocaleDateString('en', {dateStyle: 'medium'})`, at.UnixMilli())), selector)
}

func certificateUntil(t *testing.T, end time.Time) string {
	return (*testCert)(nil).issueLeaf(t, end.Add(-90*oneDay), 90*oneDay)
}

// TestConsoleExpiryField checks that the expiry that a user enters is the one that is reviewed and saved.
func TestConsoleExpiryField(t *testing.T) {
	t.Parallel()
	s := newExpiryScene(t)
	s.n.put(t, "shop", "LEVEL", "info")
	p := openBrowser(t).openSignedIn(s.n, adminKey, "#/shop/DB_PASSWORD")
	p.allowErrors("412")
	p.fill("Value", "correct-horse-battery")
	for _, text := range []string{"soon", "2020-01-01", "0d", "6M", "2099-02-31"} {
		p.fill("Expires", "1d")
		p.waitFor(`!$('review').disabled && !query('#expiry .error')`)
		p.fill("Expires", text)
		p.waitFor(`$('review').disabled && !!query('#expiry .error')`)
	}
	p.click("Review changes in shop")
	p.waitText("DB_PASSWORD", "#dialog .danger")
	p.closeDialog()

	// The duration survives a cancelled review, another edit and a conflict.
	p.fill("Expires", "5 weeks")
	p.review()
	p.waitText("35 d", "#dialog .diff-list")
	p.closeDialog()
	p.visit("#/shop/LEVEL")
	p.fill("Value", "debug")
	p.waitFor(`$('expiry').hidden`)
	p.visit("#/shop/DB_PASSWORD")
	p.waitFor(control("Expires") + `.value === '5 weeks'`)
	p.review()
	s.seal("DB_PASSWORD", "&expires=7d")
	p.click("Save")
	p.waitText("5 weeks", "#dialog")
	p.click("Overwrite with mine")
	p.waitText("35 d", "#dialog .diff-list")
	p.confirm()
	s.wantDuration("DB_PASSWORD", 35*oneDay)
	p.waitDate(s.label("DB_PASSWORD").expiry.at, "#expires")

	// Empty inherits it.
	p.waitValue("")
	p.waitText("35 d", "#expiry")
	p.fill("Value", "another-horse")
	p.review()
	p.waitText("35 d", "#dialog .diff-list")
	p.confirm()
	s.wantDuration("DB_PASSWORD", 35*oneDay)

	// A fixed date is saved as one, and the next value loses it.
	at := time.Now().Add(400 * oneDay).UTC().Truncate(time.Second)
	p.waitValue("")
	p.fill("Value", "third-horse")
	p.fill("Expires", at.Format(time.RFC3339))
	p.review()
	p.waitDate(at, "#dialog .diff-list")
	p.confirm()
	if got := s.label("DB_PASSWORD").expiry; got != expiryAt(at) {
		t.Errorf("got the expiry %q, want %v", got.labelText(), at)
	}
	p.waitDate(at, "#expires")
	p.waitValue("")
	p.waitText("never", "#expiry")
	p.fill("Value", "fourth-horse")
	p.review()
	p.waitText("never", "#dialog .diff-list")
	p.confirm()
	p.waitFor(`!$('expires')`)

	// "never" ends the inheritance. A date without a value is not left out silently.
	s.seal("TOKEN", "&expires=7d")
	p.visit("#/shop/LEVEL")
	p.fill("Value", "warn")
	p.visit("#/shop/TOKEN")
	p.waitFor(`!$('review').disabled`)
	p.fill("Expires", "Never")
	p.waitFor(`$('review').disabled`)
	p.fill("Value", "fifth-horse")
	p.save()
	if got := s.label("TOKEN").expiry; got.exists() {
		t.Errorf("got the expiry %q, want none", got.labelText())
	}

	// The server refuses an expiry for plaintext.
	p.visit("#/shop/LEVEL")
	p.fill("Value", "error")
	p.click("Secret")
	p.fill("Expires", "30d")
	p.evalString(`query('.editor [type=checkbox]').click(), 0`)
	p.save()
	checkValues(t, s.n, "shop", map[string]string{"LEVEL": "error"})
}

// TestConsoleDueValues checks the pages that show what is due.
func TestConsoleDueValues(t *testing.T) {
	t.Parallel()
	s := newExpiryScene(t)
	now := time.Now()
	soon, later := now.Add(3*oneDay), now.Add(200*oneDay)
	s.n.patch(t, "shop", s.patchOf("DUE", label{setAt: now, expiry: expiryAt(soon)}))
	s.n.patch(t, "shop", s.patchOf("BOTH", label{setAt: now, expiry: expiryAt(now.Add(-oneDay)), mustRotate: true}))
	s.n.patch(t, "shop", s.patchOf("EXPOSED", label{setAt: now, mustRotate: true}))
	s.n.patch(t, "shop", s.patchOf("FINE", label{setAt: now, expiry: expiryAt(later)}))
	s.n.put(t, "edge", "CERT", certificateUntil(t, soon))
	s.n.put(t, "edge", "NEW_CERT", certificateUntil(t, now.Add(80*oneDay)))

	p := openBrowser(t).openAtWidth(s.n, adminKey, "", 320)
	waitCounts := func(want string) {
		t.Helper()
		p.waitFor(`[...$('attention').children].map(e => e.innerText.match(/\d+/g)).join(' ') === ` + jsString(want))
	}
	waitCounts("3,2 1")
	p.checkView("home with due values")
	p.click("plaintext certificate")
	p.waitKeys("BOTH DUE EXPOSED")
	p.waitDate(soon, "tbody")
	p.waitText("-expires", "#main")
	p.waitFor(`[...$('certificates').querySelectorAll('a')].map(a => a.hash).join() === '#/edge/CERT'`)
	p.checkView("due values")
	p.visit("#/-/sharing/edge")
	p.waitText("CERT", "#certificates")
	p.visit("#/-/sharing/shop")
	p.waitDate(later, "#secrets")
	p.visit("#/shop/DUE")
	p.waitDate(soon, "#expires.error")
	p.checkView("due secret")
	p.visit("#/shop/FINE")
	p.waitDate(later, "#expires:not(.error)")

	for key, at := range map[string]time.Time{"SOON": soon, "LATER": later} {
		id := s.n.propose(t, adminKey, "shop", s.patchOf(key, label{setAt: time.Now(), expiry: expiryAt(at)}))
		p.visit(proposalPage(id))
		p.waitDate(at, ".diff-list")
		p.waitFor(fmt.Sprintf(`!!query('.diff-list .warning') === %t`, at == soon))
	}

	// A secret becomes due without any change. The certificate shows that the page has counted since.
	p.visit("#/")
	due := time.Now().Add(5 * time.Second)
	s.n.patch(t, "shop", s.patchOf("NEXT", label{setAt: now, expiry: expiryAt(due.Add(expiryWarning))}))
	s.n.delete(t, "edge", "CERT")
	p.waitFor(`$('attention').children.length === 1`)
	time.Sleep(time.Until(due))
	p.evalString(`(now => { Date.now = () => now() + 6 * 60e3 })(Date.now), 0`)
	waitCounts("4,3")
}

// TestConsoleExpiryHistory checks that a change of only the date is not folded as a re-encryption.
func TestConsoleExpiryHistory(t *testing.T) {
	t.Parallel()
	s := newExpiryScene(t)
	now := time.Now()
	first, second := now.Add(100*oneDay), now.Add(200*oneDay)
	for _, at := range []time.Time{first, first, second, {}} {
		s.n.patch(t, "shop", s.patchOf("TOKEN", label{setAt: now, expiry: expiryAt(at)}))
	}
	p := openBrowser(t).openSignedIn(s.n, adminKey, "#/-/history/shop")
	p.waitDate(second, "#main")
	p.waitText("never", "#main")
	p.waitFor(`!query('.fold') && $('main').innerText.match(/re-encrypted/gi).length === 1`)
}

// TestConsoleLiveImpact checks that a review announces a restart only if every instance restarts.
func TestConsoleLiveImpact(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	for ns, inPlace := range map[string]bool{"plain": false, "live": true} {
		n.put(t, ns, "LEVEL", "info")
		keepReporting(t, n, adminKey, ns, programReport{ID: ns, Name: "shop@host", State: stateRunning, InPlace: inPlace})
		n.waitForState(t, ns, string(stateRunning))
		p := b.openSignedIn(n, adminKey, "#/"+ns+"/LEVEL")
		p.fill("Value", "debug")
		p.review()
		p.waitFor(`$('skip').textContent.includes('1 instance')`)
		if text := p.evalString(`$('dialog').textContent`); strings.Contains(text, "restart") == inPlace {
			t.Errorf("review of %s: got %q", ns, text)
		}
	}
}
