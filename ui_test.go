//go:build integration

// Tests of the web UI's features, run in Chromium and Node.js. The driver is in browser_test.go.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestConsoleSignIn covers signing in with an API key or a link, staying signed in, and signing
// out.
func TestConsoleSignIn(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	p := b.open(c.nodes[0], "", 1280, 800)
	p.allowErrors("401")
	p.waitFor(`document.activeElement.ariaLabel === 'API key'`)
	p.typeText(wrongKey, false)
	p.press("Enter")
	p.waitFor(`document.querySelector('#wrong').textContent !== ''`)
	p.paste("\u200b" + adminKey + "\u00a0\n") // with invisible characters from the clipboard
	p.press("Enter")
	p.waitText("ops@test admin", "#who")

	// The web UI works when the browser denies access to storage.
	strict := b.open(c.nodes[0], "", 1280, 800)
	strict.call(strict.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `for (const name of ['sessionStorage', 'localStorage'])
		Object.defineProperty(window, name, {get() { throw new DOMException('Access is denied for this document.', 'SecurityError') }})`})
	strict.call(strict.session, "Page.reload", nil)
	strict.waitFor(`document.activeElement.ariaLabel === 'API key'`)
	strict.paste(c.nodes[0].url + "/#key=" + adminKey)
	strict.press("Enter")
	strict.waitText("ops@test admin", "#who")
	strict.click("?")
	strict.click("Show API requests")
	strict.waitText("GET /api/v1/", "#line")

	// The web UI retries while a starting node is still loading its API keys.
	p.call(p.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `(realFetch => {
		const early = Response.json({detail: 'loading API keys'}, {status: 503, headers: {'Confman-Node': 'node1'}}), responses = [early]
		window.fetch = async (url, init) => url.endsWith('whoami') && responses.pop() || realFetch(url, init)
	})(fetch)`})
	p.call(p.session, "Page.reload", nil)
	p.waitText("loading API keys", "#say")
	p.waitText("ops@test admin", "#who")
	p = b.openSignedIn(c.nodes[1], adminKey, "")
	if strings.Contains(p.evalString(`location.href`), adminKey) {
		t.Error("the URL still contains the API key")
	}

	// "Stay signed in" applies to new tabs until the user signs out.
	p.evalString(`delete localStorage.stays; import('./console/notices.js').then(({drawBars}) => drawBars())`)
	p.click("Stay signed in")
	p.waitFor(`document.querySelector('#bars').innerText === ''`)
	b.open(c.nodes[1], "", 1280, 800).waitText("ops@test admin", "#who")
	p.click("?")
	p.click("Sign out")
	b.open(c.nodes[1], "", 1280, 800).waitFor(`document.activeElement.ariaLabel === 'API key'`)
}

// TestConsoleSignInLink checks that a sign-in link works even if an email client has wrapped it,
// and that it also triggers the "Stay signed in" prompt.
func TestConsoleSignInLink(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), sharedCluster(t).nodes[0]
	var created struct{ Key string }
	if err := json.Unmarshal(n.request(t, "PUT", "/api/v1/keys/console-link", `{"role":"reader"}`).body, &created); err != nil {
		t.Fatal(err)
	}
	fragment := "#key=" + created.Key + "/ca=" + strings.Repeat("5f", 32)
	link := n.url + "/" + fragment

	p := b.open(n, "", 1280, 800)
	p.allowErrors("401")
	p.waitFor(`document.activeElement.ariaLabel === 'API key'`)
	p.paste(link[:60])
	p.press("Enter")
	p.waitText("looks truncated", "#wrong")
	p.paste("<" + link[:60] + " > " + link[60:] + ">.")
	p.press("Enter")
	p.waitText("console-link reader", "#who")

	p = b.open(n, fragment, 1280, 800)
	p.waitText("console-link reader", "#who")
	p.evalString(`delete localStorage.stays; location.hash = ` + jsString(fragment))
	p.waitText("Stay signed in on this device?", "#bars")
	eventually(t, waitTimeout, func() error { // another notice can shift the button
		p.click("This tab only")
		if p.evalString(`document.querySelector('#bars').innerText.includes('Stay signed in')`) == "true" {
			return errors.New("the prompt to stay signed in is still shown")
		}
		return nil
	})
	p.waitFor(`location.hash === '#/' && document.querySelector('#bars').innerText === ''`)
}

// TestConsoleWrites creates, edits, restores and deletes a setting.
func TestConsoleWrites(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.followers()[0]
	p := b.openSignedIn(n, adminKey, "#/console-writes/db/pool")
	p.click("Create")
	p.typeText("twenty", false)
	p.evalString(`(type => { type.value = 'number'; type.onchange() })(document.querySelector('[aria-label=Type]'))`)
	p.waitText("Not a valid number")
	p.waitFor(`document.querySelector('#pane button.main').disabled`)
	p.evalString(`document.querySelector('textarea').focus()`)
	p.typeText("20", true)
	p.save("first & only <b>")
	p.waitSaved()
	if e := n.get(t, "console-writes", "db/pool"); e.Value != "20" || e.Type != "number" {
		t.Errorf("got %+v, want the number 20", e)
	}
	if e := n.lastEvent(t, "console-writes"); e.Comment != "first & only <b>" || e.Actor != "ops@test" {
		t.Errorf("got audit event %+v, want the entered comment and actor ops@test", e)
	}

	// Values are rendered as text, never as HTML.
	const evil = `<img src=x onerror="document.title='broken'">`
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText(evil, true)
	p.evalString(`(type => { type.value = 'string'; type.onchange() })(document.querySelector('[aria-label=Type]'))`)
	p.save("")
	p.waitSaved()
	p.waitText(evil, "pre")
	p.waitText("<img", "#rows")

	// The review labels invisible characters.
	for typed, want := range map[string]string{
		"debug ": "space", "\tdebug": "tab", "debug\n": "empty line", "a\u00a0b": "non-breaking space", "recht\u200bzeitig": "invisible U+200B",
		"  a text that is too long for the short form\u200d  \t": "space × 2|invisible U+200D|space × 2, tab",
		"one\n  two  \n": "space × 2|empty line", "a b": "", "👩‍💻": "",
	} {
		p.click("Edit")
		p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
		p.typeText(typed, true)
		p.press("Ctrl+Enter")
		p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
		if got := p.evalString(`[...document.querySelectorAll('ins .unseen')].map(mark => mark.dataset.says).join('|')`); got != want {
			t.Errorf("labels for %q: got %q, want %q", typed, got, want)
		}
		p.press("Escape", "Escape")
		p.waitText("version 2")
	}

	p.click("Restore 20")
	p.waitText("Restore db/pool to its value before @")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.waitSaved()
	p.waitText("20", "pre")
	p.click("Delete")
	p.waitText("Undo restores it")
	p.press("Ctrl+Enter")
	p.waitSaved()
	p.waitText("This setting does not exist")
	p.visit("#/console-writes")
	p.click("Delete namespace")
	p.press("Ctrl+Enter")
	p.waitFor(`location.hash === '#/' && !spaces.has('console-writes')`)
	if a := n.request(t, "GET", "/api/v1/namespaces/console-writes?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("deleted namespace: got %v, want 404", a)
	}
}

// TestConsoleRules checks that an invalid value is rejected before the review and stays in the
// editor.
func TestConsoleRules(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.leader()
	n.request(t, "PATCH", "/api/v1/config/console-ruled", `{"POOL":20,"DEBUG":false}`)
	n.request(t, "PATCH", "/api/v1/config/console.rules", `{"RULES_FOR":"console-ruled","POOL":"1..100","DEBUG":"false"}`)
	p := b.openSignedIn(n, adminKey, "#/console-ruled/POOL")
	p.allowErrors("422")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("200", true)
	p.press("Ctrl+Enter")
	p.waitText("POOL must be 1..100 (rule in console.rules)")
	p.typeText("30", true)
	p.save("")
	p.waitSaved()
	if e := n.get(t, "console-ruled", "POOL"); e.Value != "30" || e.Version != 2 {
		t.Errorf("got %+v, want 30 at version 2", e)
	}

	p.visit("#/console-ruled/DEBUG")
	p.waitFor(`!!document.querySelector('#pane [role=switch]')`)
	p.evalString(`document.querySelector('#pane [role=switch]').click()`)
	p.waitText("DEBUG must be false (rule in console.rules)", "#say")
	p.visit("#/-/upload/console-ruled")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("POOL=many\n", true)
	p.press("Ctrl+Enter")
	p.waitText("POOL must be 1..100 (rule in console.rules)")
}

// TestConsoleConflict checks that concurrent edits are detected and that neither is lost silently.
func TestConsoleConflict(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	n.put(t, "console-conflict", "file", "one\ntwo\nthree\nfour\nfive\n")
	p := b.openSignedIn(n, adminKey, "#/console-conflict/file")
	p.allowErrors("412")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("ONE\ntwo\nthree\nfour\nfive\n", true)
	c.nodes[1].put(t, "console-conflict", "file", "one\ntwo\nthree\nfour\nFIVE\n")
	p.waitText("ops@test just changed this setting")
	p.waitFor(`document.querySelector('textarea').value.startsWith('ONE')`)
	p.save("upper case")
	p.waitText("ops@test changed this setting just now while you were editing")
	p.waitText("can be merged")
	p.press("Ctrl+Enter")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment' && document.activeElement.value === 'upper case'`)
	p.press("Ctrl+Enter")
	p.waitSaved()
	if e := n.get(t, "console-conflict", "file"); e.Value != "ONE\ntwo\nthree\nfour\nFIVE\n" {
		t.Errorf("merged value: got %q, want both changes", e.Value)
	}

	// Changes to the same line cannot be merged.
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("mine", true)
	p.visit("#/console-conflict") // the draft is kept
	p.waitText("✎", "#rows")
	c.nodes[2].put(t, "console-conflict", "file", "theirs")
	p.visit("#/console-conflict/file")
	p.waitFor(`document.querySelector('textarea').value === 'mine'`)
	p.save("")
	p.waitText("while you were editing")
	p.click("Overwrite with mine")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.waitSaved()
	if e := n.get(t, "console-conflict", "file"); e.Value != "mine" {
		t.Errorf("after overwriting: got %q, want mine", e.Value)
	}
}

// TestConsoleTimeTravel browses past revisions, compares them with the present and restores values.
func TestConsoleTimeTravel(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-past"
	n.patch(t, ns, `{"a":1,"b":2,"c":3,"d":4}`)
	first := n.lastEvent(t, ns).Revision
	n.patch(t, ns, `{"a":10,"b":20,"c":null}`)
	n.patch(t, ns, `{"d":40}`)
	p := b.openSignedIn(n, adminKey, "#/"+ns)

	// Undo a three-key change that is not the latest.
	p.click("Undo") // the latest change, to d
	p.waitText("Undo revision @")
	p.press("Escape")
	p.waitFor(`document.querySelectorAll('.change').length === 3`)
	p.evalString(`[...document.querySelectorAll('.change')][1].querySelector('header button').click()`)
	p.waitText(": 3 settings")
	p.press("Ctrl+Enter")
	p.waitSaved()
	for key, want := range map[string]string{"a": "1", "b": "2", "c": "3", "d": "40"} {
		if e := n.get(t, ns, key); e.Value != want {
			t.Errorf("%s after undo: got %s, want %s", key, e.Value, want)
		}
	}

	p.evalString(`document.querySelector('#at').focus()`)
	p.typeText(fmt.Sprint(first), true)
	p.press("Enter")
	p.waitText("3 changes since then; 1 setting differs from now", "#bars")
	p.waitFor(`document.querySelector('.row.differs .key').innerText === 'd'`)
	p.waitFor(`document.documentElement.classList.contains('past')`)
	p.press("]")
	p.waitText("2 changes since", "#bars")
	p.press("[")
	p.waitText("3 changes since", "#bars")
	p.click("Compare")
	p.waitText("1 setting differs")
	p.evalString(`document.querySelector('[aria-label=From]').focus()`)
	p.typeText(ns+"@sooon", true)
	p.waitText("Enter a namespace with an optional time")
	p.waitFor(`![...document.querySelectorAll('#pane button')].some(button => button.innerText.startsWith('Copy'))`) // nothing is selected yet
	p.click("Select d")
	p.click("Copy 1 setting to " + ns)
	p.waitText("40 → 4")
	p.press("Ctrl+Enter")
	p.waitSaved()
	if e := n.get(t, ns, "d"); e.Value != "4" {
		t.Errorf("d: got %s, want 4", e.Value)
	}
	// The time field validates its input as the user types.
	for _, typed := range []string{"1h", "yesterday", "0:00", "19.12.2024", "2 days ago", "yesterday 9:00"} {
		p.visit("#/" + ns)
		p.evalString(`document.querySelector('#at').focus()`)
		p.typeText("tomorrow 9:00", true)
		p.waitText("Enter a revision or a time", "#meant")
		p.press("Enter")
		p.waitFor(`document.querySelector('#at').value === 'tomorrow 9:00'`)
		p.typeText(typed, true)
		p.waitFor(`document.querySelector('#meant').innerText === ''`)
		p.press("Enter")
		p.waitText("No changes before this time")
	}

	// The web UI parses times as the CLI does.
	checkUITimeParsing(t, func(zone, cases string) string {
		p.call(p.session, "Emulation.setTimezoneOverride", map[string]any{"timezoneId": zone})
		return p.evalString(fmt.Sprintf(`import('./console/moment.js').then(moment => { const cases = %s; return JSON.stringify((%s)(moment)) })`, cases, parseTimesJS))
	})

	// Opening an old revision takes a few requests, however many changes have followed it.
	busy := ns + "-busy"
	n.patch(t, busy, `{"a":0,"b":0,"c":0,"d":0}`)
	begin := n.lastEvent(t, busy).Revision
	for i := range 30 {
		n.patch(t, busy, fmt.Sprintf(`{"a":%d,"b":%[1]d,"c":%[1]d,"d":%[1]d}`, i+1))
	}
	p.visit("#/" + busy)
	p.evalString(`window.auditReads = 0, (realFetch => { window.fetch = (url, init) => { auditReads += url.includes('audit'); return realFetch(url.replace('limit=400', 'limit=20'), init) } })(fetch), 0`)
	p.visit(fmt.Sprintf("#/%s@%d", busy, begin))
	p.waitText("Many changes since then; 4 settings differ from now", "#bars")
	p.waitText("new 0")
	if reads := p.evalString(`auditReads`); len(reads) > 1 || reads > "5" {
		t.Errorf("got %s audit log requests, want at most 5", reads)
	}
	p.press("]")
	p.waitText("0 → 1")
	p.press("[")
	p.waitFor(fmt.Sprintf(`location.hash === '#/%s@%d'`, busy, begin))

	// Scrolling the old list while the next view loads must not throw.
	p.visit("#/")
	p.waitFor(`[...document.querySelectorAll('.row .key')].some(key => key.innerText === '` + ns + `')`)
	p.evalString(`addEventListener('hashchange', () => document.querySelector('#rows').dispatchEvent(new Event('scroll')), {once: true})`)
	p.visit("#/" + ns)
	p.waitFor(`document.querySelector('.row .key').innerText === 'a'`)
}

// TestConsoleRevert checks that a temporary change reverts automatically unless the user keeps it.
func TestConsoleRevert(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-revert"
	n.put(t, ns, "level", "info")
	p := b.openSignedIn(n, adminKey, "#/"+ns+"/level")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("debug", true)
	p.press("Ctrl+Enter")
	p.click("15 min")
	p.waitText("revert=15m", "#line")
	p.evalString(`document.activeElement.parentElement.querySelector('input').focus()`)
	for typed, want := range map[string]string{
		"until monday 8:00": "revert=", "90 s": "revert=90s", "1 h 30 min": "revert=90m", "2 days": "revert=2880m", "until 18:00": "revert=", "until tomorrow 9:00": "revert=",
		"soon": "", "40 days": "", "2": "", "25:00": "",
	} {
		p.typeText(typed, true)
		if want == "" {
			p.waitFor(`!!document.querySelector('#pane .bad-text:not(:empty)') && !document.querySelector('#line').innerText.includes('revert=')`)
		} else {
			p.waitText(want, "#line")
			p.waitText("Reverts automatically")
		}
	}
	p.typeText("30 min", true)
	p.press("Enter")
	p.waitSaved()
	p.waitText("Reverts automatically in 30 min")
	p.click("Keep change")
	p.waitFor(`!document.querySelector('#pane').innerText.includes('Reverts automatically')`)
	n.request(t, "PUT", keyPath(ns, "level")+"?revert=2s", `{"value":"trace"}`)
	p.waitText("trace", "pre")
	p.waitText("debug", "pre") // reverted

	// The duration survives the retry after a concurrent write to another key.
	p.visit("#/" + ns)
	p.allowErrors("412")
	p.click("Undo")
	p.click("15 min")
	n.put(t, ns, "other", "1")
	p.click("Save")
	p.waitSaved()
	p.waitText("Reverts automatically in 15 min")
}

// TestConsoleRedact checks that an unrestricted admin can redact a setting, and that the values
// disappear from views that are already open.
func TestConsoleRedact(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	for _, value := range []string{"hunter1", "hunter2", "same", "hunter3", "same"} {
		n.put(t, "web", "token", value)
	}
	reader := b.openSignedIn(n, readerKey, "#/web/token")
	reader.waitText("hunter1")
	reader.waitFor(`!document.body.innerText.includes('Redact past')`)
	reader.visit("#/web")
	reader.waitText("History")

	p := b.openSignedIn(n, adminKey, "#/web/token")
	p.click("Redact past values…")
	p.waitText("5 audit events")
	p.waitText("equals a redacted one")
	p.typeText("INC-7", false)
	p.press("Enter")
	p.waitText("redacted the past values of token", "#pane")
	p.waitFor(`!/hunter|Restore|Redact past/.test(document.querySelector('#pane').innerText)`)
	if e := n.lastEvent(t, "web"); e.Action != "audit.redact" || e.Comment != "INC-7" {
		t.Errorf("got %s, want a redaction with the comment", e.raw)
	}

	reader.call(reader.session, "Page.bringToFront", nil)
	reader.waitText("redacted the past values of token", "#pane")
	reader.waitFor(`!/hunter|digests|undone in/.test(document.body.innerText)`)
	reader.allowErrors("410")
	reader.visit("#/web@2")
	reader.waitText("was redacted")
}

// TestConsoleRollout checks that the review lists the applications that will restart, that progress
// is reported after saving, and that a temporary change is rolled back if an application fails.
func TestConsoleRollout(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-programs"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes[1])
	v := s.startService(ns, "--", "sh", "-c", noteScript)
	w := s.newTerminalSession("confman run " + ns)
	w.typeKeys("$RUN bash --norc\n")
	s.waitForPrograms(ns, `bash@\S+ .* next-start`)

	p := b.openSignedIn(n, adminKey, "#/"+ns+"/LEVEL")
	review := func(level string) {
		t.Helper()
		p.click("Edit")
		p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
		p.typeText(level, true)
		p.press("Ctrl+Enter")
		p.waitText("Will restart: sh@", "#starts")
		p.waitText("Applies on next start: bash@", "#starts")
	}
	review("2")
	p.click("Save")
	p.waitSaved()
	p.waitText("1 of 1 applications updated", "#say")
	v.waitForNote("2")

	// Polling continues after a failed request, and after an empty list from a restarted node.
	review("bad")
	p.click("15 min")
	p.evalString(`(realFetch => {
		const responses = [() => Promise.reject(new TypeError()), () => Response.json({items: []}, {headers: {'Confman-Node': 'node1'}})]
		window.fetch = async (url, init) => url.includes('/programs') && responses.length ? responses.shift()() : realFetch(url, init)
	})(fetch), 0`)
	p.click("Save")
	p.waitText("failed: exit status 3. Revision", "#bars")
	p.waitText("2", "pre")
	v.waitForNote("2")
	p.click("Dismiss")
	p.waitFor(`!document.querySelector('#bars').innerText.includes('failed')`)

	// A permanent change is not rolled back, but the notice offers Undo.
	review("bad")
	p.click("Save")
	p.waitText("keep their previous settings", "#bars")
	p.click("Undo…")
	p.click("Save")
	p.waitSaved()
	p.waitText("2", "pre")
}

// TestConsoleClicks counts the clicks for two tasks, starting from the home view: undoing an
// hour-old change that was followed by an import, and enabling a feature for 30 minutes.
func TestConsoleClicks(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	n := startCluster(t, 1).nodes[0]
	n.patch(t, "shop", `{"checkout/express":false,"checkout/limit":500}`)
	for _, width := range []int{1280, 900, 390} {
		n.put(t, "shop", "checkout/limit", "100")
		badRevision := n.get(t, "shop", "checkout/limit").Revision
		var imported strings.Builder
		for i := range 1000 {
			fmt.Fprintf(&imported, `,"sku/%04d":%d`, i, width+i)
		}
		n.patch(t, "prices", "{"+imported.String()[1:]+"}")

		p := b.open(n, "#key="+adminKey, width, 800)
		p.waitFor(`document.activeElement.id === 'find' && document.querySelectorAll('.row').length > 0`)
		p.evalString(`window.now = Date.now, Date.now = () => now() + 36e5, 0`)
		if width < 500 {
			p.click("History")
		}
		p.click(fmt.Sprintf("Undo revision %d of shop", badRevision))
		p.waitText("Changed by ops@test 6") // 60 min ago, or a few more on a busy machine
		p.waitText("checkout/limit 100 → 500")
		p.click("Save")
		p.waitSaved()
		if e := n.get(t, "shop", "checkout/limit"); e.Value != "500" || p.clicks > 3 {
			t.Errorf("width %d: got %s after %d clicks, want 500 after at most 3", width, e.Value, p.clicks)
		}

		p.waitText("undone in")
		p.evalString(`Date.now = now, 0`)
		p.visit("#/")
		p.clicks = 0
		p.evalString(`document.querySelector('#find').focus()`)
		p.typeText("express", false)
		p.click("shop/checkout/express")
		p.click("Edit")
		p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
		p.typeText("true", true)
		p.click("Review")
		p.click("Custom duration")
		p.typeText("30 min", false)
		p.click("Save")
		p.waitSaved()
		p.waitText("Reverts automatically in 30 min")
		if e := n.get(t, "shop", "checkout/express"); e.Value != "true" || p.clicks > 5 {
			t.Errorf("width %d: got %s after %d clicks, want true after at most 5", width, e.Value, p.clicks)
		}
		p.click("Undo now")
		p.click("Save")
		p.waitSaved()
	}
}

// TestConsoleHistory checks that the history collapses large changes, marks undone ones and keeps
// its scroll position.
func TestConsoleHistory(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-changes"
	n.patch(t, ns, `{"a":1,"b":1,"c":1}`)
	n.put(t, ns, "a", "2")
	n.put(t, ns, "b", "2")
	changedB := n.lastEvent(t, ns).Revision
	var imported strings.Builder
	for i := range 1200 {
		fmt.Fprintf(&imported, `,"sku/%04d":%d`, i, i)
	}
	n.patch(t, ns, "{"+imported.String()[1:]+"}")
	for i := range 70 {
		n.put(t, ns, "c", fmt.Sprint(i))
	}
	p := b.openSignedIn(n, adminKey, "#/"+ns)
	p.click("Load older changes")
	p.waitText("1,200 settings")
	p.waitFor(`document.querySelectorAll('.change').length === 74`)
	p.click("1,200 settings")
	p.waitText("sku/0999")
	p.waitText("Showing the first 1000 of 1,200 settings")
	p.click("1,200 settings")
	p.waitFor(`!document.querySelector('#pane').innerText.includes('sku/')`)

	// The scroll position survives an undo and a visit to a setting.
	top := `Math.round([...document.querySelectorAll('.change')].find(change => change.innerText.includes('1,200 settings')).getBoundingClientRect().top)`
	before := p.evalString(top)
	undo := fmt.Sprintf("Undo revision %d of %s", n.get(t, ns, "a").Revision, ns)
	p.evalString(`document.querySelector('[aria-label="` + undo + `"]').click()`)
	p.waitText("Undo revision")
	p.waitText("a 2 → 1")
	p.click("Save")
	p.waitSaved()
	p.waitText("undone in")
	p.waitFor(top + ` === ` + before)
	p.evalString(`[...document.querySelectorAll('.change a.key')].at(-1).click()`)
	p.waitText("version")
	p.evalString(`history.back()`)
	p.waitText("undone in")
	p.waitFor(top + ` === ` + before)

	// Undo skips a key that has been modified since, and reports who modified it.
	n.put(t, ns, "b", "3")
	undo = fmt.Sprintf("Undo revision %d of %s", changedB, ns)
	p.evalString(`document.querySelector('[aria-label="` + undo + `"]').click()`)
	p.waitText("Nothing to undo")
	p.waitText("ops@test modified b")
	p.press("Escape")

	p.click("Last hour")
	p.waitFor(`document.querySelectorAll('.change').length > 0`)
	p.evalString(`(now => { Date.now = () => now() + 2 * 36e5 })(Date.now)`)
	p.click("Last hour")
	p.click("Last hour")
	p.waitText("No changes in the last hour")
}

// TestConsoleDrafts checks that unsaved input is never lost, and that live updates resume after an
// invalid URL.
func TestConsoleDrafts(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-typed"
	n.put(t, ns, "a", "1")
	key := c.putAPIKey(ns, `{"role":"admin","principal":"ops@test"}`)
	p := b.openSignedIn(n, key, "#/"+ns)
	p.allowErrors("400", "401")
	p.click("New")
	p.waitFor(`document.activeElement.ariaLabel === 'Name'`)
	p.paste("X=1\nY=2\n") // opens the import form
	p.waitFor(`document.querySelector('textarea')?.value === 'X=1\nY=2\n' && document.querySelector('[aria-label=Namespace]').value === '` + ns + `'`)
	p.click("New")
	p.waitFor(`document.activeElement.ariaLabel === 'Name'`)
	p.typeText("Z=3", false)
	p.press("Enter")
	p.waitFor(`document.querySelector('textarea')?.value === 'X=1\nY=2\nZ=3'`)
	p.waitText("3 new settings")
	p.press("Escape")
	p.click("New")
	p.waitFor(`document.activeElement.ariaLabel === 'Name'`)
	p.typeText("db/new", false)
	c.nodes[1].put(t, ns, "b", "1")
	p.waitText("b", "#rows")
	p.press("Enter")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("typed", false)
	p.visit("#/" + ns + "/a")
	p.waitText("version 1")
	p.visit("#/" + ns)
	p.waitText("Unsaved drafts: db/new")
	p.click("db/new")
	p.waitFor(`document.querySelector('textarea')?.value === 'typed'`)
	p.evalString(`document.querySelector('#find').focus()`)
	p.press("Escape") // leaves the search, not the editor
	p.waitFor(`document.querySelector('textarea')?.value === 'typed' && document.activeElement.id !== 'find'`)

	// The API key is revoked before the draft is saved.
	c.deleteAPIKey(ns)
	c.waitKeyKnown(key, false)
	p.waitFor(`!!document.querySelector('#enter')`) // the web UI polls every few seconds
	p.typeText(adminKey, true)
	p.press("Enter")
	p.waitFor(`!document.querySelector('#enter')`)
	p.waitFor(`document.querySelector('textarea')?.value === 'typed'`)
	p.evalString(`document.querySelector('textarea').focus()`)
	p.save("")
	p.waitSaved()
	if e := n.get(t, ns, "db/new"); e.Value != "typed" {
		t.Errorf("got %+v, want the value typed", e)
	}

	p.evalString(`location.hash = '#/` + ns + `@99999999'`)
	p.waitText("does not exist yet")
	p.click("Back")
	c.nodes[1].put(t, ns, "a", "news")
	p.waitText("news", "#rows")
}

// TestConsoleSearch searches all namespaces by name, value and comment, and pages through the
// results.
func TestConsoleSearch(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	n.put(t, "console-find", "db/host", "db3.internal")
	n.put(t, "console-find", "db/port", "5432")
	n.request(t, "PUT", keyPath("console-find-other", "url")+"?comment=for+Black+Friday", `{"value":"http://db3.internal/"}`)
	for _, width := range []int{1280, 900, 390} {
		p := b.open(n, "#key="+adminKey, width, 800)
		p.waitFor(`document.activeElement.id === 'find' && document.querySelectorAll('.row').length > 0`)
		p.typeText("db3.internal", false)
		p.waitText("2 results in", "#count")
		p.click("console-find/db/host")
		p.waitText("version 1")
		if p.clicks != 1 {
			t.Errorf("width %d: got %d clicks to find a setting by value, want 1", width, p.clicks)
		}
		// The results remain after one is opened.
		p.waitFor(`document.querySelector('#find').value === 'db3.internal'`)
		p.evalString(`document.querySelector('#find').focus()`)
		p.click("console-find-other/url")
		p.waitText("http://db3.internal/", "pre")
		p.evalString(`document.querySelector('#find').focus()`)
		p.click("url http://db3.internal/") // already open
		p.waitFor(`document.querySelector('#pane').checkVisibility()`)
		p.evalString(`document.querySelector('#find').focus()`)
		p.typeText("FRIDAY console-find", true)
		p.waitText("1 result in", "#count")
		p.waitText("for Black Friday", "#rows")
		p.typeText("console-find/port", true)
		p.waitText("No results in", "#count")
		p.press("Escape")
		p.waitFor(`document.querySelector('#find').value === '' && document.querySelector('#count').innerText === ''`)
	}

	// Progress is shown while the second page loads.
	p := b.openSignedIn(n, adminKey, "")
	p.evalString(`(realFetch => {
		const later = new Promise(done => { window.resume = done })
		window.fetch = async (url, init) => { if (url.includes('find=') && url.includes('cursor=')) await later; return realFetch(url.replace('limit=200', 'limit=1'), init) }
	})(fetch)`)
	p.typeText("db3.internal console-find", false)
	p.waitText("1 result. Searched", "#count")
	p.evalString(`resume()`)
	p.waitText("2 results in", "#count")
}

// TestConsoleCommonTasks imports, renames, toggles, copies and deletes settings, and counts clicks.
func TestConsoleCommonTasks(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	var env strings.Builder
	for i := range 20 {
		fmt.Fprintf(&env, "SETTING_%d=%d\n", i, i)
	}
	for _, width := range []int{1280, 900, 390} {
		ns := fmt.Sprintf("console-jobs-%d", width)
		p := b.open(n, "#key="+adminKey, width, 800)
		p.allowErrors("400")
		checkClicks := func(what string, want int) {
			t.Helper()
			if p.clicks != want {
				t.Errorf("width %d: got %d clicks to %s, want %d", width, p.clicks, what, want)
			}
			p.clicks = 0
			p.visit("#/")
		}
		p.waitFor(`me.role && document.querySelector('#pane').children.length > 0`)

		// Import 20 lines into a new namespace.
		p.click("New")
		p.click("Import a file")
		p.waitFor(`document.activeElement.ariaLabel === 'Namespace'`)
		p.typeText("no space", false)
		p.waitText("A namespace name must")
		p.typeText(ns, true)
		p.waitText("Namespace " + ns + " will be created")
		p.evalString(`document.querySelector('textarea').focus()`)
		p.typeText("TYPED", false)
		p.waitText("missing =")
		p.typeText(env.String(), true)
		p.waitText("20 new settings")
		p.click("Review")
		p.waitText("is new and will be created")
		p.click("Save")
		p.waitSaved()
		if e := n.get(t, ns, "SETTING_19"); e.Value != "19" {
			t.Errorf("imported entry: got %+v, want 19", e)
		}
		checkClicks("paste a file of 20 lines", 4)

		// A rename keeps the type, and the two histories link to each other.
		if a := n.request(t, "PUT", keyPath(ns, "old/limits")+"?raw&type=yaml", "max: 3"); a.status != http.StatusCreated {
			t.Fatal(a)
		}
		p.evalString(`document.querySelector('#find').focus()`)
		p.typeText(ns+"/old", true)
		p.click(ns + "/old/limits")
		p.click("Rename")
		p.typeText("a//b", true)
		p.waitText("Path segments cannot be empty")
		p.typeText("new/limits", true)
		p.click("Review")
		p.click("Save")
		p.waitSaved()
		p.waitText("max: 3", "pre")
		if e := n.get(t, ns, "new/limits"); e.Value != "max: 3" || e.Type != "yaml" {
			t.Errorf("renamed entry: got %+v, want the original value and type", e)
		}
		checkClicks("rename a setting", 4)
		p.visit("#/" + ns + "/new/limits")
		p.waitText("renamed from old/limits")
		p.click("old/limits")
		p.waitText("renamed to new/limits")
	}

	// A boolean is shown as a toggle.
	n.patch(t, "console-jobs", `{"features/a":false,"features/b":true,"c":"3"}`)
	p := b.openSignedIn(n, adminKey, "#/console-jobs/features/a")
	p.waitText("version 1")
	p.click("features/a")
	p.waitText("Turn on console-jobs/features/a")
	p.click("Save")
	p.waitSaved()
	p.waitFor(`document.querySelector('[role=switch]').ariaChecked === 'true'`)

	// Copy some settings to another namespace, then delete the originals.
	p.visit("#/console-jobs")
	p.click("Copy or delete")
	p.waitText("Select settings to copy")
	p.fill(`[aria-label="Filter by name"]`, "feat")
	p.click("Select all")
	p.waitText("settings selected")
	p.fill(`[aria-label=Namespace]`, "console-jobs-copy")
	p.waitText("Namespace console-jobs-copy will be created")
	p.click("Copy…")
	p.waitText("console-jobs-copy is new")
	n.put(t, "console-jobs", "features/b", "not reviewed")
	p.click("Save")
	p.waitSaved()
	p.waitFor(`location.hash === '#/console-jobs-copy' && list.names.length === 2`)
	if e := n.get(t, "console-jobs-copy", "features/b"); e.Value != "true" {
		t.Errorf("copied value: got %s, want the reviewed value true", e.Value)
	}
	p.visit("#/-/choose/console-jobs")
	p.waitText("Select settings to copy")
	p.click("Select features/a")
	p.click("Select features/b")
	p.click("Delete…")
	p.waitText("true → deleted")
	p.click("Delete")
	p.waitSaved()
	p.waitFor(`location.hash === '#/console-jobs' && list.names.join() === 'c'`)

	p.click("Delete namespace")
	p.waitText("and its contents")
	p.waitFor(`!document.querySelector('#pane').innerText.includes('Duration')`) // this cannot be temporary
	p.click("Delete")
	p.waitFor(`location.hash === '#/' && !spaces.has('console-jobs')`)
	if a := n.request(t, "GET", "/api/v1/namespaces/console-jobs?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("deleted namespace: got %v, want 404", a)
	}
}

// TestConsoleAPIKeys creates and revokes an API key.
func TestConsoleAPIKeys(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	p := b.openSignedIn(c.nodes[0], adminKey, "#/-/keys")
	p.waitText("in the configuration file")
	p.evalString(`document.querySelector('[aria-label="API key name"]').focus()`)
	p.typeText("console keys", true)
	p.waitText("The name may contain only")
	p.typeText("console-keys", true)
	p.evalString(`document.querySelector('[aria-label="Allowed namespaces"]').focus()`)
	p.typeText("console-*", true)
	p.press("Enter")
	p.waitText("Read access to console-*")
	p.click("Create")
	p.waitText("Copy it now")
	key := p.evalString(`document.querySelector('[aria-label="API key"]').innerText`)
	c.waitKeyKnown(key, true)
	p.click("All API keys")
	p.click("Revoke console-keys")
	p.waitText("stops working immediately")
	p.allowErrors("404")
	p.evalString(`(realFetch => { window.fetch = async (url, init) => { if (init?.method === 'DELETE') await realFetch(url, init); return realFetch(url, init) } })(fetch), 0`)
	p.click("Revoke")
	p.waitFor(`!document.querySelector('#pane').innerText.includes('console-keys') && document.querySelector('#pane').innerText.includes('New API key')`)
	c.waitKeyKnown(key, false)

	p = b.openSignedIn(c.nodes[0], readerKey, "#/-/keys")
	p.waitText("requires the admin role")
}

// TestConsoleImportExport round-trips a namespace through export and import, and imports .env
// files.
func TestConsoleImportExport(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	n.patch(t, "console-files", `{"big":12345678901234567890.10,"list":[1, 2],"text":"a\"b","on":true}`)
	n.request(t, "PUT", keyPath("console-files", "quoted")+"?raw&type=json", `"hello"`)
	p := b.openSignedIn(n, adminKey, "#/console-files")
	p.evalString(`(() => {
		const create = URL.createObjectURL
		URL.createObjectURL = blob => { window.file = blob; return create(blob) }
		URL.revokeObjectURL = () => { window.isRevoked = true }
	})()`)
	p.click("Export")
	p.waitFor(`!!window.file`)
	if p.evalString(`new Promise(requestAnimationFrame).then(() => !!window.isRevoked)`) == "true" {
		t.Error("the blob URL was revoked before Safari would have read it")
	}
	text := p.evalString(`window.file.text()`)
	n.patch(t, "console-files-copy", `{"old":1}`)
	p.visit("#/-/upload/console-files-copy")
	p.typeText("{", false)
	p.allowErrors("400")
	p.press("Ctrl+Enter")
	p.waitFor(`document.querySelector('.bad-text').textContent !== ''`)
	p.evalString(`document.querySelector('textarea').focus()`)
	p.typeText(text, true)
	p.press("Ctrl+Enter")
	p.waitText(": 5 settings")
	p.press("Ctrl+Enter")
	p.waitSaved()
	if e := n.get(t, "console-files-copy", "quoted"); e.Value != `"hello"` {
		t.Errorf("JSON string: got %s, want it quoted", e.Value)
	}
	for _, key := range []string{"big", "list", "text", "on"} {
		want, got := n.get(t, "console-files", key), n.get(t, "console-files-copy", key)
		if got.Value != want.Value || got.Type != want.Type {
			t.Errorf("%s: got %s %s, want %s %s", key, got.Type, got.Value, want.Type, want.Value)
		}
	}

	// Every syntax error in a .env file is reported. Ambiguous syntax causes a warning.
	p.visit("#/-/upload/console-files")
	p.evalString(`document.querySelector('[aria-label=Namespace]').focus()`)
	p.typeText("console-files-env", true)
	p.evalString(`document.querySelector('textarea').focus()`)
	p.typeText("A: 1\nB=$HOME\nC\n", false)
	p.allowErrors("400")
	p.press("Ctrl+Enter")
	p.waitText("line 1: use NAME=VALUE")
	p.waitText("line 3: missing =")
	p.evalString(`document.querySelector('textarea').focus()`)
	p.typeText("A=1\nB=$HOME\n", true)
	p.press("Ctrl+Enter")
	p.waitText(": 2 settings")
	p.waitText("which is not expanded")
	p.click("15 min")
	p.press("Escape", "Ctrl+Enter") // the duration survives going back
	p.waitText("Reverts automatically")
	p.click("Permanent")
	p.press("Ctrl+Enter")
	p.waitSaved()
	if e := n.get(t, "console-files-env", "B"); e.Value != "$HOME" {
		t.Errorf("imported entry: got %+v, want $HOME", e)
	}

	// Windows writes some files in UTF-16.
	p.visit("#/-/upload/console-files-env")
	p.evalString(`(() => {
		const input = document.querySelector('input[type=file]'), files = new DataTransfer()
		files.items.add(new File([new Uint8Array([255, 254, 67, 0, 61, 0, 51, 0])], 'web.env'))
		input.files = files.files
		input.dispatchEvent(new Event('change'))
	})()`)
	p.waitFor(`document.querySelector('textarea').value === 'C=3'`)
}

// TestConsoleHidesPasswords checks that a review shows a possible password only on request.
func TestConsoleHidesPasswords(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), sharedCluster(t).nodes[0]
	p := b.openSignedIn(n, adminKey, "#/-/upload/console-hides")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("MAPS_KEY=hunter2\nPORT=5432\n", false)
	p.waitText("2 new settings")
	p.press("Ctrl+Enter")
	p.waitText("MAPS_KEY new, hidden")
	p.waitText("PORT new 5432")
	p.waitFor(`!document.body.innerText.includes('hunter2')`)
	p.click("Show value: MAPS_KEY")
	p.waitText("MAPS_KEY new hunter2")
}

// TestConsoleSecrets checks that typed and pasted passwords are encrypted, and that the web UI
// never displays a secret or replaces one with plaintext.
func TestConsoleSecrets(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), sharedCluster(t).nodes[0]
	s := newShell(t, adminKey, n)
	p := b.openSignedIn(n, adminKey, "#/console-secrets/DB_PASSWORD")
	p.allowErrors("409", "412")
	p.click("Create")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("hunter2 ", false)
	p.waitText("8 characters, including a trailing space")
	p.press("Ctrl+Enter")

	// The namespace has no recipients yet. The input is kept, but not in browser storage.
	p.waitText(`confman set console-secrets AGE_RECIPIENTS="$(confman -keygen age)"`)
	p.waitFor(`document.querySelector('textarea').value === 'hunter2 ' && !JSON.stringify({...sessionStorage, ...localStorage}).includes('hunter2')`)
	s.mustRun("set", "console-secrets", "AGE_RECIPIENTS="+s.newAgeKey("age.key"))
	p.press("Ctrl+Enter")
	p.waitText("new secret, 8 characters, including a trailing space")
	p.press("Ctrl+Enter")
	p.waitSaved()
	p.waitText("(sealed)", "#rows")
	checkSecret := func(key, want string) {
		t.Helper()
		if !isEncrypted(n.get(t, "console-secrets", key).Value) {
			t.Errorf("%s is not encrypted", key)
		}
		if got := s.mustRun("get", "console-secrets", key); got != want {
			t.Errorf("%s: got %q, want %q", key, got, want)
		}
	}
	checkSecret("DB_PASSWORD", "hunter2 ")

	// Replace the secret, with a write conflict on the way.
	p.click("Replace")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA' && document.activeElement.value === '' && document.querySelector('[role=switch]').disabled`)
	p.typeText("hunter3", false)
	s.okWithStderr("encrypted", "hunter4", "set", "console-secrets", "-secret", "DB_PASSWORD")
	p.save("")
	p.waitText("this setting changed while you were editing")
	p.save("")
	p.waitSaved()
	checkSecret("DB_PASSWORD", "hunter3")

	// An import can mix secrets and plain settings.
	p.visit("#/-/upload/console-secrets")
	p.typeText("DB_PASSWORD=hunter5\nPORT=5432\nAPI_TOKEN='hunter 6 '\nLICENCE=hunter7\n", false)
	p.waitFor(`[...document.querySelectorAll('[role=switch]')].map(box => box.checked).join() === 'true,false,true,false'`)
	p.click("Secret: LICENCE")
	p.waitText("3 new settings, 1 changed")
	p.press("Ctrl+Enter")
	p.waitText("API_TOKEN new secret, 9 characters, including a trailing space")
	p.waitText("PORT new 5432")
	if seen := p.evalString(`document.body.innerText`); strings.Contains(seen, "BEGIN AGE") || strings.Contains(seen, "hunter") {
		t.Errorf("the page reveals a secret: %s", seen)
	}
	p.click("Save")
	p.waitSaved()
	for key, want := range map[string]string{"DB_PASSWORD": "hunter5", "API_TOKEN": "hunter 6 ", "LICENCE": "hunter7"} {
		checkSecret(key, want)
	}
	if e := n.get(t, "console-secrets", "PORT"); e.Value != "5432" {
		t.Errorf("PORT: got %s, want 5432", e.Value)
	}

	// Secret toggles survive navigation. An existing secret is recognized even if the user submits
	// before the preview has loaded.
	p.visit("#/-/upload/console-secrets")
	p.typeText("BADGE=hunter9\nCOLOUR=red\n", false)
	p.click("Secret: BADGE")
	p.visit("#/console-secrets/PORT")
	p.waitText("5432")
	p.visit("#/-/upload/console-secrets")
	p.waitFor(`[...document.querySelectorAll('[role=switch]')].map(box => box.checked).join() === 'true,false'`)
	p.typeText("LICENCE=hunter7\n", false)
	p.press("Ctrl+Enter")
	p.waitText("LICENCE (sealed) → secret, 7 characters")
	p.press("Escape")
	p.press("Escape")

	// If a setting becomes a secret during an edit, the edit is encrypted too, and the old
	// plaintext cannot be restored.
	n.put(t, "console-secrets", "LATE", "visible")
	p.visit("#/console-secrets/LATE")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.evalString(`document.activeElement.select()`)
	p.typeText("hunter10", false)
	s.okWithStderr("remains unencrypted in the history", "hunter11", "set", "console-secrets", "-secret", "LATE")
	p.save("")
	p.click("Overwrite with mine")
	p.waitText("secret, 8 characters")
	p.press("Ctrl+Enter")
	p.waitSaved()
	checkSecret("LATE", "hunter10")
	if seen := p.evalString(`document.querySelector('.past-of').innerText`); strings.Contains(seen, "Restore visible") {
		t.Errorf("the history offers to replace a secret with plaintext: %s", seen)
	}

	// An existing secret stays encrypted, whatever its name.
	p.visit("#/-/upload/console-secrets")
	p.typeText("LICENCE=hunter8\n", false)
	p.waitFor(`document.querySelector('[role=switch]').disabled && document.querySelector('[role=switch]').checked`)
	p.press("Ctrl+Enter")
	p.waitText("secret, 7 characters")
	p.press("Ctrl+Enter")
	p.waitSaved()
	checkSecret("LICENCE", "hunter8")

	// A copy leaves the target's secrets and recipients alone.
	recipients := n.get(t, "console-secrets", "AGE_RECIPIENTS").Value
	n.patch(t, "console-secrets-dev", `{"AGE_RECIPIENTS":"others","DB_PASSWORD":"plain","PORT":1}`)
	p.visit("#/-/choose/console-secrets-dev")
	p.click("Select all")
	p.fill(`[aria-label=Namespace]`, "console-secrets")
	p.click("Copy…")
	p.waitText("Skipped: DB_PASSWORD is a secret")
	p.click("Save")
	p.waitSaved()
	for key, want := range map[string]string{"AGE_RECIPIENTS": recipients, "PORT": "1"} {
		if e := n.get(t, "console-secrets", key); e.Value != want {
			t.Errorf("%s after the copy: got %s, want %s", key, e.Value, want)
		}
	}
	checkSecret("DB_PASSWORD", "hunter5")

	// A copy leaves out the source's secrets, and values that would shadow a secret of the target.
	n.request(t, "PATCH", "/api/v1/config/console-secrets-copy?seal", `{"AGE_RECIPIENTS":"`+recipients+`","port":"hunter"}`)
	n.patch(t, "console-secrets", `{"COPIED":"yes"}`)
	p.visit("#/-/choose/console-secrets")
	p.click("Select all")
	p.fill(`[aria-label=Namespace]`, "console-secrets-copy")
	p.click("Copy…")
	p.waitText("confman copy console-secrets console-secrets-copy API_TOKEN ")
	p.click("Save")
	p.waitSaved()
	if got := s.mustRun("get", "console-secrets-copy", "-map", "-show"); !strings.Contains(got, `"COPIED"`) ||
		strings.Contains(got, "DB_PASSWORD") || strings.Contains(got, `"PORT"`) {
		t.Errorf("after the copy: got %s, want COPIED, but neither DB_PASSWORD nor PORT", got)
	}
}

// TestConsoleRoles checks that a reader sees no write controls, and that a scoped API key sees only
// its namespaces.
func TestConsoleRoles(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	n.put(t, "console-roles", "a", "1")
	n.put(t, "console-roles-other", "a", "1")
	p := b.openSignedIn(n, readerKey, "#/console-roles/a")
	p.waitText("version 1")
	for _, word := range []string{"Edit", "Delete", "New", "Undo", "Import", "Restore"} {
		if p.evalString(fmt.Sprintf(`[...document.querySelectorAll('button, a')].some(e => e.offsetParent && e.innerText.startsWith(%s))`, jsString(word))) == "true" {
			t.Errorf("a reader sees %s", word)
		}
	}
	a := n.request(t, "PUT", "/api/v1/keys/console-limited", `{"role":"admin","namespaces":["console-roles"]}`)
	var created struct{ Key string }
	if err := json.Unmarshal(a.body, &created); err != nil || created.Key == "" {
		t.Fatalf("creating an API key: %v", a)
	}
	eventually(t, waitTimeout, func() error {
		if a, err := do("GET", n.url+"/api/v1/whoami", created.Key, ""); err != nil || a.status != 200 {
			return fmt.Errorf("%v %v", a, err)
		}
		return nil
	})
	p = b.openSignedIn(n, created.Key, "")
	p.waitFor(`document.querySelectorAll('.row').length === 1`)
	p.waitFor(`document.querySelectorAll('article.change').length === 1`)
	p.visit("#/console-roles-other")
	p.waitText("You do not have access to namespace")

	// An additional read grant does not allow editing other namespaces.
	n.request(t, "PUT", "/api/v1/keys/console-limited", `{"role":"admin","namespaces":["console-roles"],"reads":["*"]}`)
	for ns, want := range map[string]string{"console-roles": "true", "console-roles-other": "false"} {
		p = b.openSignedIn(n, created.Key, "#/"+ns+"/a")
		p.waitText("version 1")
		if got := p.evalString(`!!document.getElementById('edit')`); got != want {
			t.Errorf("Edit button in %s: got %s, want %s", ns, got, want)
		}
	}
	p.visit("#/console-roles/a")
	p.click("Edit")
}

// TestConsoleLiveUpdates checks that remote changes appear immediately without disturbing an open
// editor.
func TestConsoleLiveUpdates(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-watches"
	n.patch(t, ns, `{"a":"1","b":"1"}`)
	p := b.openSignedIn(n, adminKey, "#/"+ns)
	p.waitFor(`document.querySelector('#live').className === 'on'`)
	c.nodes[1].put(t, ns, "c/new", "fresh")
	p.waitText("fresh", "#rows")
	p.waitText("c/new")
	c.nodes[1].delete(t, ns, "a")
	p.waitFor(`document.querySelectorAll('.row').length === 2`)
	p.visit("#/" + ns + "/b")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("typed", true)
	c.nodes[1].put(t, ns, "b", "2")
	p.waitText("2", "#rows")
	p.waitFor(`document.querySelector('textarea').value === 'typed'`)
	p.allowErrors("404", "412")
	c.nodes[1].delete(t, ns, "b")
	c.nodes[1].delete(t, ns, "c/new")
	c.nodes[1].request(t, "DELETE", "/api/v1/namespaces/"+ns, "")
	p.waitFor(`!spaces.has('` + ns + `')`)
	p.save("")
	p.waitText("This setting was deleted")
}

// TestConsoleSaveIntegrity checks that the editor preserves the parts of a value that were not
// edited, and that the outcome of a save is reported correctly behind a faulty proxy.
func TestConsoleSaveIntegrity(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-true"
	n.patch(t, ns, `{"windows":"one\r\ntwo\r\n"}`)
	p := b.openSignedIn(n, adminKey, "#/"+ns+"/windows")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA' && document.querySelector('#pane button.main').disabled`)
	p.press("Escape")
	p.waitText("version 1")
	p.waitFor(`drafts.size === 0`)
	save := func(value, want string) {
		t.Helper()
		p.click("Edit")
		p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
		p.typeText(value, true)
		p.save("")
		if want != "" {
			p.waitText(want)
			p.press("Escape", "Escape")
			return
		}
		p.waitSaved()
		p.waitFor(`!document.querySelector('#pane').inert`)
	}
	save("one\nTWO\n", "")
	if e := n.get(t, ns, "windows"); e.Value != "one\r\nTWO\r\n" {
		t.Errorf("got %q, want CRLF line endings", e.Value)
	}

	// Editing one part of a large value leaves the rest unchanged.
	large := strings.Repeat("0123456789ü\n", 75_000)
	n.put(t, ns, "large", large+"last\n"+large[:130])
	p.visit("#/" + ns + "/large")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA' && document.activeElement.value.length < 1e5`)
	p.click("Find in value")
	p.typeText("first", false)
	p.press("Escape") // clears only the search
	p.typeText("last", false)
	p.press("Enter")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("LAST", false)
	p.press("Ctrl+Enter")
	p.waitText("74,997 unchanged lines")
	p.click("Save")
	p.waitSaved()
	if e := n.get(t, ns, "large"); e.Value != large+"LAST\n"+large[:130] {
		t.Errorf("large value differs: got %d bytes, want %d", len(e.Value), len(large)+135)
	}
	p.visit("#/" + ns + "/windows")

	// A proxy drops the response, duplicates the request, or responds without forwarding it.
	p.allowErrors("412")
	p.evalString(`window.real = fetch, window.fetch = (url, init) => init?.method === 'PUT' ? proxy(url, init) : real(url, init), 0`)
	p.evalString(`window.page504 = () => new Response('<h1>Gateway Time-out</h1>', {status: 504, headers: {'Retry-After': '1'}}), 0`)
	p.evalString(`window.proxy = async (url, init) => { await real(url, init); return page504() }, 0`)
	save("three", "")
	p.evalString(`window.proxy = async (url, init) => { await real(url, init); return real(url, init) }, 0`)
	save("four", "")
	p.evalString(`window.proxy = async () => page504(), 0`)
	save("five", "was not saved")
	p.evalString(`window.proxy = async () => new Response('<h1>Sign in</h1>', {status: 403}), 0`)
	save("six", "returned 403")
	if e := n.get(t, ns, "windows"); e.Value != "four" || e.Version != 4 {
		t.Errorf("got %+v, want four at version 4", e)
	}
	p.evalString(`window.proxy = async (url, init) => {
		const response = await real(url, init), headers = new Headers(response.headers)
		headers.delete('ETag')
		return new Response(response.body, {status: response.status, headers})
	}, 0`)
	p.visit("#/" + ns)
	p.click("Undo")
	p.click("Save")
	p.waitText("a proxy strips the ETag")

	// While the next list loads, the heading still names the one on screen.
	n.put(t, ns+"-late", "a", "1")
	p = b.openSignedIn(n, adminKey, "#/"+ns)
	p.evalString(`window.real = fetch, window.fetch = (url, init) => url.includes('-late') ? new Promise(() => {}) : real(url, init), location.hash += '-late', 0`)
	heading := p.evalString(`import('./console/follow.js').then(({check}) => check()).then(() => document.querySelector('#where').innerText)`)
	if !strings.Contains(heading, ns) || strings.Contains(heading, "late") {
		t.Errorf("got heading %q, want %s", heading, ns)
	}
}

// TestConsoleSSO signs in with SSO and authorizes a CLI login. Neither the API key nor the login
// code may remain in the URL.
func TestConsoleSSO(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	c, address, _ := startSSOCluster(t, userStore{"ana": {ID: "1", Username: "ana", Password: "secret", Email: "ana@acme.com", EmailVerified: true}})
	at, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	n := &node{id: "proxy", url: address, api: at.Host}
	c.nodes[0].put(t, "shop", "k", "v")
	s := newShell(t, adminKey, c.nodes...)
	if code, _, log := s.run("", "key", "add", "staff", "-role", "admin", "-from", "zitadel", "email=*@acme.com"); code != 0 {
		t.Fatal(log)
	}
	signIn := func(p *tab) {
		t.Helper()
		p.waitFor(`!!document.querySelector('[name=username]')`)
		p.evalString(`document.querySelector('[name=username]').value = 'ana', document.querySelector('[name=password]').value = 'secret', document.forms[0].requestSubmit(), 0`)
	}

	p := b.open(n, "#/shop", 1280, 800)
	p.allowErrors("a request to http://127.0.0.1:", "favicon.ico", "401") // to the provider
	p.click("Sign in with zitadel")
	signIn(p)
	p.waitText("ana@acme.com admin", "#who")
	if at := p.evalString(`location.href`); at != address+"/#/shop" {
		t.Errorf("URL after login: got %s, want the original view", at)
	}

	// A link with another user's code does not sign anyone in.
	victim := b.open(n, "#signed-in?code=login_x&actor=eve&until=2030-01-01T00:00:00Z", 1280, 800)
	victim.waitText("Authorize the CLI as eve until ", "#enter")

	link := regexp.MustCompile(`http://\S+/login\?\S+issuer=zitadel`)
	home := newHomeShell(t)
	code, out := home.runInTerminal(func(printed string) string {
		to := link.FindString(printed)
		if !strings.Contains(printed, "API key: ") || to == "" {
			return ""
		}
		other := b.open(n, "", 1280, 800)
		other.allowErrors("a request to http://127.0.0.1:", "favicon.ico")
		other.waitFor(`document.activeElement.ariaLabel === 'API key'`)
		other.evalString(`location.assign(` + jsString(to) + `), 0`)
		signIn(other)
		other.waitText("Authorize the CLI as ana@acme.com until ", "#enter")
		if at := other.evalString(`location.href`); at != address+"/#/" {
			t.Errorf("the URL still contains the code: %s", at)
		}
		other.click("Show code")
		return other.evalString(`document.querySelector('[aria-label=Code]').innerText`) + "\n"
	}, "login", address)
	if code != 0 || !strings.Contains(out, "you are ana@acme.com (role admin") {
		t.Errorf("confman login: exit status %d, %s", code, out)
	}

	// A user whose login is revoked returns to the same view after signing in again.
	p.visit("#/-/keys")
	p.waitText("SSO user with the permissions of staff")
	if code, _, log := s.run("", "key", "rm", "ana@acme.com"); code != 0 {
		t.Fatal(log)
	}
	p.waitText("sign in again", "#wrong")
	p.click("Sign in with zitadel")
	signIn(p)
	p.waitText("SSO user with the permissions of staff")

	// Signing out ends the session on the server.
	key := p.evalString(`sessionStorage.apiKey`)
	p.evalString(`import('./console/help.js').then(help => help.showHelp()), 0`)
	p.click("Sign out")
	p.waitText("Sign in with zitadel", "#enter")
	eventually(t, waitTimeout, func() error {
		if got := (ssoClient{t, address}).whoami(key); !strings.Contains(got, "revoked") {
			return fmt.Errorf("after signing out: got %s, want a revoked login", got)
		}
		return nil
	})
}

// parseTimesJS is a JavaScript function that parses each of the cases in the current time zone.
const parseTimesJS = `({momentOf, secondsUntil}) => cases.map(({Words, Now}) =>
	({Past: momentOf(Words, new Date(Now)), Ahead: String(secondsUntil(Words, new Date(Now), new Date(Now)))}))`

// checkUITimeParsing checks moment.js against the shared table of time cases. run must evaluate
// parseTimesJS in the given time zone.
func checkUITimeParsing(t *testing.T, run func(zone, cases string) (results string)) {
	t.Helper()
	byZone := map[string][]timeCase{}
	for _, m := range loadTimeCases(t) {
		byZone[m.Zone] = append(byZone[m.Zone], m)
	}
	for zone, all := range byZone {
		cases, err := json.Marshal(all)
		if err != nil {
			t.Fatal(err)
		}
		var results []struct {
			Past  *string
			Ahead string
		}
		if err := json.Unmarshal([]byte(run(zone, string(cases))), &results); err != nil || len(results) != len(all) {
			t.Fatalf("%s: got %d results, want %d: %v", zone, len(results), len(all), err)
		}
		for i, m := range all {
			past, ahead := "-", "-"
			if got := results[i].Past; got != nil && *got == "" { // now
				past = m.format(m.Now)
			} else if got != nil {
				past = m.formatPast(t, *got)
			}
			if seconds, err := time.ParseDuration(results[i].Ahead + "s"); err == nil {
				ahead = m.format(m.Now.Add(seconds))
			}
			wantPast, _, _ := strings.Cut(m.past, " to ") // the web UI uses only the start of a range
			if then, err := time.Parse(timeCaseLayout, wantPast); err == nil && then.After(m.Now) {
				wantPast = "-" // and rejects times in the future
			}
			if past != wantPast || ahead != m.future {
				t.Errorf("%q at %v: got %s | %s, want %s | %s", m.Words, m.Now, past, ahead, wantPast, m.future)
			}
		}
	}
}

// TestConsoleTimeParsing checks that the web UI parses times as the CLI does.
func TestConsoleTimeParsing(t *testing.T) {
	t.Parallel()
	node := requireTool(t, "node")
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "moment.mjs"), text(t, "console/moment.js"))
	checkUITimeParsing(t, func(zone, cases string) string {
		writeFile(t, filepath.Join(dir, "test.mjs"), fmt.Sprintf("import * as moment from './moment.mjs'\nconst cases = %s\nconsole.log(JSON.stringify((%s)(moment)))", cases, parseTimesJS))
		cmd := exec.Command(node, "test.mjs")
		cmd.Dir, cmd.Env = dir, []string{"TZ=" + zone}
		results, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %s", err, results)
		}
		return string(results)
	})
}

// TestConsolePathPrefix uses the web UI and Swagger UI under a path prefix, behind a proxy that
// weakens ETags.
func TestConsolePathPrefix(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.followers()[0]
	proxy := startProxy(t, n, `W/"%s"`)
	n.put(t, "console-proxy", "k", "one")
	p := b.openSignedIn(proxy, adminKey, "#/console-proxy/k")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("two", true)
	p.save("through a proxy")
	p.waitSaved()
	if e := n.get(t, "console-proxy", "k"); e.Value != "two" {
		t.Errorf("got %+v, want two", e)
	}
	p.click("Restore one")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.waitSaved()

	docs := b.open(proxy, "swagger", 1280, 900)
	docs.allowErrors("data:") // small images in the style sheet
	docs.waitFor(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .opblock-summary-control'))`)
	docs.waitFor(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .try-out__btn'))`)
	docs.waitFor(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .execute'))`)
	docs.waitText("healthy", "#operations-Health-health .live-responses-table .highlight-code")
}

// TestSwaggerPage authorizes, writes and reads a value in Swagger UI. It uses a follower, because
// the page must work on every node without contacting any other host.
func TestSwaggerPage(t *testing.T) {
	b := openBrowser(t)
	n := sharedCluster(t).followers()[0]
	page := b.open(n, "swagger", 1280, 900)
	page.allowErrors("data:") // small images in the style sheet
	press := func(selector string) {
		t.Helper()
		page.waitFor(fmt.Sprintf(`(e => !!e && (e.click(), true))(document.querySelector(%s))`, jsString(selector)))
	}
	enter := func(selector, text string) {
		t.Helper()
		page.waitFor(fmt.Sprintf(`(e => !!e && (e.focus(), document.activeElement === e))(document.querySelector(%s))`, jsString(selector)))
		page.typeText(text, true)
		page.evalString(`document.activeElement.blur()`) // some fields commit their value on blur
	}
	press(".btn.authorize")
	enter(".auth-container input[type=text]", adminKey) // the first is ApiKey
	press(".auth-container .btn.authorize")
	press(".btn.btn-done")
	for _, m := range []struct{ id, status, body string }{
		{"putEntry", "201", `"hello"`},
		{"getEntry", "200", `"a/b c"`},
		{"patchEntries", "200", `"changed": 1`},
	} {
		op := "#operations-Entries-" + m.id + " "
		press(op + ".opblock-summary-control")
		press(op + ".try-out__btn")
		enter(op+"tr[data-param-name=ns] input", "swagger")
		if m.id != "patchEntries" {
			enter(op+"tr[data-param-name=key] input", "a/b c")
		}
		press(op + ".execute")
		page.waitText(m.status, op+".live-responses-table tbody .response-col_status")
		page.waitText(m.body, op+".live-responses-table .highlight-code")
	}
	if e := n.get(t, "swagger", "a/b c"); e.Value != "hello" || e.Type != "string" || e.UpdatedBy != "ops@test" {
		t.Errorf("got %+v, want the string hello written by ops@test", e)
	}
}

// TestConsolePasswordDetection checks that the web UI detects the same passwords as the CLI.
func TestConsolePasswordDetection(t *testing.T) {
	t.Parallel()
	node := requireTool(t, "node")
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "package.json"), `{"type": "module"}`)
	// The rest of this module needs a browser.
	writeFile(t, filepath.Join(dir, "dom.js"), regexp.MustCompile(`(?m)^export const isSealed = .*$`).FindString(text(t, "console/dom.js")))
	writeFile(t, filepath.Join(dir, "password.js"), text(t, "console/password.js"))
	writeFile(t, filepath.Join(dir, "patterns.js"), patternsJS)
	writeFile(t, filepath.Join(dir, "test.js"), `
		import {readFileSync, writeFileSync} from 'node:fs'
		import {looksLikePassword, mayBePassword} from './password.js'
		const cases = JSON.parse(readFileSync('cases.json'))
		writeFileSync('results.json', JSON.stringify(cases.map(c => [looksLikePassword(c.Name, c.Value), mayBePassword(c.Name, c.Value)])))`)

	cases := slices.Concat(documentedPasswords(t), passwordEdgeCases(), previewCases(), randomPasswords(t))
	b, err := json.Marshal(cases)
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "cases.json"), string(b))
	cmd := exec.Command(node, "test.js")
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var results [][2]bool
	if err := json.Unmarshal([]byte(text(t, filepath.Join(dir, "results.json"))), &results); err != nil || len(results) != len(cases) {
		t.Fatalf("got %d results, want %d: %v", len(results), len(cases), err)
	}
	for i, c := range cases {
		if want := [2]bool{looksLikePassword(c.Name, c.Value), mayBePassword(c.Name, c.Value)}; results[i] != want {
			t.Errorf("%s=%q: got %v from the web UI, want %v as in the CLI", c.Name, c.Value, results[i], want)
		}
	}
}
