//go:build integration

// A small Chromium driver that speaks the DevTools protocol over pipes, and the web UI's tests for
// accessibility, scale and outages.

package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// A browser is a headless Chromium process.
type browser struct {
	tb       testing.TB
	commands *os.File
	mu       sync.Mutex // guards the fields below
	lastID   int
	pending  map[int]chan devtoolsMessage
	tabs     map[string]*tab
}

// A devtoolsMessage is a command, a response or an event.
type devtoolsMessage struct {
	ID        int             `json:"id,omitempty"`
	SessionID string          `json:"sessionId,omitempty"`
	Method    string          `json:"method,omitempty"`
	Params    json.RawMessage `json:"params,omitempty"`
	Result    json.RawMessage `json:"result,omitempty"`
	Error     json.RawMessage `json:"error,omitempty"`
}

// openBrowser starts a browser that exits when the test ends.
func openBrowser(t *testing.T) *browser {
	t.Helper()
	exe := requireTool(t, "chromium")
	in, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	from, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--remote-debugging-pipe",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", // contact only the nodes
		"--user-data-dir="+t.TempDir(), "about:blank")
	cmd.ExtraFiles = []*os.File{in, out} // file descriptors 3 and 4
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	in.Close()
	out.Close()
	b := &browser{tb: t, commands: to, pending: map[int]chan devtoolsMessage{}, tabs: map[string]*tab{}}
	t.Cleanup(func() {
		b.call("", "Browser.close", nil)
		cmd.Wait() // must exit before its profile directory is removed
		to.Close()
		from.Close()
	})
	go b.read(bufio.NewReader(from))
	return b
}

// read dispatches responses and events until the browser exits.
func (b *browser) read(r *bufio.Reader) {
	for {
		text, err := r.ReadBytes(0)
		var m devtoolsMessage
		if err == nil {
			err = json.Unmarshal(text[:len(text)-1], &m)
		}
		b.mu.Lock()
		if err != nil {
			for _, c := range b.pending {
				close(c)
			}
			b.pending = nil
			b.mu.Unlock()
			return
		}
		if c := b.pending[m.ID]; c != nil {
			delete(b.pending, m.ID)
			c <- m
		} else if t := b.tabs[m.SessionID]; t != nil {
			t.handleEvent(m)
		}
		b.mu.Unlock()
	}
}

// call sends a command and returns its result, or nil if the browser or the page is gone.
func (b *browser) call(session, method string, params any) json.RawMessage {
	b.tb.Helper()
	text, err := json.Marshal(params)
	if err != nil {
		b.tb.Fatal(err)
	}
	response := make(chan devtoolsMessage, 1)
	b.mu.Lock()
	b.lastID++
	m := devtoolsMessage{ID: b.lastID, SessionID: session, Method: method, Params: text}
	if b.pending != nil {
		b.pending[m.ID] = response
	}
	b.mu.Unlock()
	if text, err = json.Marshal(m); err != nil {
		b.tb.Fatal(err)
	}
	if _, err := b.commands.Write(append(text, 0)); err != nil {
		return nil
	}
	select {
	case m = <-response:
	case <-time.After(waitTimeout):
		b.tb.Fatalf("%s: no response from the browser", method)
	}
	if strings.Contains(string(m.Error), "navigated or closed") {
		return nil
	}
	if m.Error != nil {
		b.tb.Fatalf("%s: %s", method, m.Error)
	}
	return m.Result
}

// A tab is one page of a browser.
type tab struct {
	*browser
	session    string
	host       string   // the only host that the page may contact
	clicks     int      // number of clicks so far
	allowed    []string // substrings of expected console messages
	unexpected []string // unexpected messages and requests; guarded by browser.mu
}

// exposeModulesJS makes the exports of state.js and dom.js available to test expressions.
const exposeModulesJS = `try { localStorage.stays ??= 'no' } catch {} // suppress the "Stay signed in" prompt
addEventListener('DOMContentLoaded', async () => {
	if (!document.querySelector('script[type=module]')) return
	for (const module of await Promise.all([import('./console/state.js'), import('./console/dom.js')]))
		for (const name in module) Object.defineProperty(globalThis, name, {get: () => module[name]})
})`

// open loads a URL, relative to a node, in a new tab.
func (b *browser) open(n *node, address string, width, height int) *tab {
	b.tb.Helper()
	if os.Getenv("CONFMAN_NGINX") != "" && n.id != "proxy" {
		n = reverseProxies[0].start(b.tb.(*testing.T), n)
	}
	var target struct{ TargetId string }
	json.Unmarshal(b.call("", "Target.createTarget", map[string]any{"url": "about:blank", "newWindow": true}), &target)
	t := b.attach(n, target.TargetId)
	b.call(t.session, "Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500})
	b.call(t.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": exposeModulesJS})
	b.call(t.session, "Page.navigate", map[string]any{"url": n.url + "/" + address})
	return t
}

// waitForTab waits for a link to open a tab on n, and returns that tab.
func (b *browser) waitForTab(n *node) *tab {
	b.tb.Helper()
	var id string
	eventually(b.tb, waitTimeout, func() error {
		var targets struct {
			TargetInfos []struct{ TargetId, Url string }
		}
		json.Unmarshal(b.call("", "Target.getTargets", nil), &targets)
		for _, target := range targets.TargetInfos {
			if strings.HasPrefix(target.Url, n.url) {
				id = target.TargetId
				return nil
			}
		}
		return errors.New("no tab is open at " + n.url)
	})
	return b.attach(n, id)
}

// attach connects to a tab. Any unexpected console message, exception or request fails the test.
func (b *browser) attach(n *node, target string) *tab {
	b.tb.Helper()
	t := &tab{browser: b, host: n.api, allowed: []string{"503"}} // a loaded cluster may briefly have no leader
	var session struct{ SessionId string }
	json.Unmarshal(b.call("", "Target.attachToTarget", map[string]any{"targetId": target, "flatten": true}), &session)
	t.session = session.SessionId
	b.mu.Lock()
	b.tabs[t.session] = t
	b.mu.Unlock()
	for _, domain := range []string{"Runtime", "Log", "Page", "Network"} {
		b.call(t.session, domain+".enable", nil)
	}
	b.tb.Cleanup(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, w := range t.unexpected {
			b.tb.Errorf("unexpected browser event: %s", w)
		}
	})
	return t
}

// openSignedIn opens the web UI with a sign-in link and navigates to address.
func (b *browser) openSignedIn(n *node, key, address string) *tab {
	b.tb.Helper()
	t := b.open(n, "#key="+key, 1280, 800)
	t.waitFor(`me.role && document.querySelector('#pane').children.length > 0 && location.hash === '#/'`)
	if address != "" {
		t.visit(address)
	}
	return t
}

// handleEvent records unexpected console messages, exceptions and requests to other hosts.
func (t *tab) handleEvent(m devtoolsMessage) {
	var e struct {
		Entry            struct{ Level, Text, Url string }
		Args             []struct{ Value any }
		ExceptionDetails struct {
			Text      string
			Exception struct{ Description string }
		}
		Request struct{ Url string }
		Type    string
	}
	json.Unmarshal(m.Params, &e)
	what := ""
	switch m.Method {
	case "Log.entryAdded":
		if e.Entry.Level != "verbose" {
			what = e.Entry.Text + " " + e.Entry.Url
		}
	case "Runtime.exceptionThrown":
		what = e.ExceptionDetails.Text + " " + e.ExceptionDetails.Exception.Description
	case "Runtime.consoleAPICalled":
		what = fmt.Sprint("console.", e.Type, " ", e.Args)
	case "Network.requestWillBeSent":
		if u, err := url.Parse(e.Request.Url); err != nil || u.Host != t.host && u.Scheme != "blob" {
			what = "a request to " + e.Request.Url
		}
	}
	for _, word := range t.allowed {
		if strings.Contains(what, word) {
			return
		}
	}
	if what != "" {
		t.unexpected = append(t.unexpected, what)
	}
}

// allowErrors permits console messages that contain any of words. The browser logs one for every
// response with status 400 or higher.
func (t *tab) allowErrors(words ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.allowed = append(t.allowed, words...)
}

// eval returns the value of an expression in the page.
func (t *tab) eval(js string) (v any, err error) {
	t.tb.Helper()
	var r struct {
		Result           struct{ Value any }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	response := t.call(t.session, "Runtime.evaluate", map[string]any{"expression": js, "awaitPromise": true, "returnByValue": true, "userGesture": true})
	if response == nil {
		return nil, errors.New("the page navigated away")
	}
	json.Unmarshal(response, &r)
	if r.ExceptionDetails != nil {
		return nil, errors.New(r.ExceptionDetails.Exception.Description)
	}
	return r.Result.Value, nil
}

// waitFor waits until a JavaScript expression is true.
func (t *tab) waitFor(js string) {
	t.tb.Helper()
	eventually(t.tb, waitTimeout, func() error {
		v, err := t.eval(js)
		if err == nil && v != true {
			text, _ := t.eval(`document.body.innerText`)
			err = fmt.Errorf("still false: %s\npage text:\n%.3000v", js, text)
		}
		return err
	})
}

// evalString returns the value of an expression as a string. It retries on exceptions, because the
// elements involved may not have been rendered yet.
func (t *tab) evalString(js string) string {
	t.tb.Helper()
	var v any
	eventually(t.tb, waitTimeout, func() (err error) {
		if v, err = t.eval(js); err != nil {
			return fmt.Errorf("%s: %w", js, err)
		}
		return nil
	})
	return fmt.Sprint(v)
}

// jsString returns s as a JavaScript string literal.
func jsString(s string) string {
	b, _ := json.Marshal(s)
	return string(b)
}

// waitText waits until an element that matches selector (by default, the pane) contains words.
func (t *tab) waitText(words string, selector ...string) {
	t.tb.Helper()
	at := "#pane"
	if len(selector) > 0 {
		at = selector[0]
	}
	t.waitFor(fmt.Sprintf(`[...document.querySelectorAll(%s)].some(e => e.innerText.replace(/\s+/g, ' ').includes(%s))`, jsString(at), jsString(words)))
}

// fill types into the field that matches selector.
func (t *tab) fill(selector, words string) {
	t.tb.Helper()
	t.evalString("document.querySelector(" + jsString(selector) + ").focus()")
	t.typeText(words, false)
}

// visit navigates to a URL fragment and waits for its list to load.
func (t *tab) visit(address string) {
	t.tb.Helper()
	t.evalString("location.hash = " + jsString(address))
	t.waitFor(`!page.signal.aborted && list.ref === refOf(at)`)
}

// click clicks the control whose text or ARIA label contains words, preferring an exact match.
func (t *tab) click(words string) {
	t.tb.Helper()
	t.clicks++
	find := fmt.Sprintf(`(() => {
		const labels = e => [e.innerText, e.ariaLabel].map(text => (text || '').replace(/\s+/g, ' ').trim()), words = %s
		const all = [...document.querySelectorAll('a, button, label, input, i[title]')].filter(e => e.offsetParent && !e.closest('[inert]') && !e.disabled)
		const e = all.find(e => labels(e).includes(words)) || all.find(e => labels(e).some(text => text.includes(words)))
		if (!e) return ''
		e.scrollIntoView({block: 'nearest'})
		const r = e.getBoundingClientRect(), x = r.x + Math.min(r.width / 2, 40), y = r.y + r.height / 2
		const aimedAt = document.elementFromPoint(x, y)
		window.pendingClick?.abort()
		window.pendingClick = new AbortController()
		addEventListener('click', event => {
			if (e.contains(event.target) || event.target === aimedAt) return window.pendingClick.abort()
			event.preventDefault()
			event.stopImmediatePropagation()
		}, {capture: true, signal: window.pendingClick.signal})
		return [x, y].join(' ')
	})()`, jsString(words))

	// A live update can move or replace the control before the click arrives. The listener above
	// discards such a click, and it is repeated.
	eventually(t.tb, waitTimeout, func() error {
		var x, y float64
		if _, err := fmt.Sscan(t.evalString(find), &x, &y); err != nil {
			return fmt.Errorf("no control is labeled %q:\n%.3000s", words, t.evalString(`document.body.innerText`))
		}
		for _, what := range []string{"mouseMoved", "mousePressed", "mouseReleased"} {
			button := map[string]any{"type": what, "x": x, "y": y, "button": "left", "clickCount": 1}
			if what == "mouseMoved" {
				button["button"] = "none"
			}
			t.call(t.session, "Input.dispatchMouseEvent", button)
		}
		// If the click loads another page, this fails or finds no pending click.
		if missed, _ := t.eval(`window.pendingClick?.signal.aborted === false`); missed == true {
			return fmt.Errorf("the click missed %q", words)
		}
		return nil
	})
}

// press presses keys in order, such as "e", "Ctrl+Enter" or "Escape".
func (t *tab) press(keys ...string) {
	t.tb.Helper()
	codes := map[string]int{"Enter": 13, "Escape": 27, "ArrowDown": 40, "ArrowUp": 38, "Tab": 9}
	for _, key := range keys {
		key, ctrl := strings.CutPrefix(key, "Ctrl+")
		event := map[string]any{"key": key, "code": key, "windowsVirtualKeyCode": codes[key]}
		if len(key) == 1 {
			event["text"] = key
		} else if key == "Enter" {
			event["text"] = "\r"
		}
		if ctrl {
			event["modifiers"] = 2
		}
		for _, what := range []string{"keyDown", "keyUp"} {
			event["type"] = what
			t.call(t.session, "Input.dispatchKeyEvent", event)
		}
	}
}

// typeText inserts text at the cursor, or replaces the field's content if replace is set.
func (t *tab) typeText(text string, replace bool) {
	t.tb.Helper()
	if replace {
		t.evalString(`document.activeElement.select()`)
	}
	t.call(t.session, "Input.insertText", map[string]any{"text": text})
}

// save opens the review of the current edit, enters a comment and saves.
func (t *tab) save(comment string) {
	t.tb.Helper()
	t.press("Ctrl+Enter")
	t.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	t.typeText(comment, true)
	t.press("Ctrl+Enter")
}

// waitSaved waits until the web UI confirms a save.
func (t *tab) waitSaved() {
	t.tb.Helper()
	t.waitText("Saved", "#say")
	t.waitFor(`writing === null`)
}

// paste simulates pasting over the focused field, since a headless browser may have no clipboard.
func (t *tab) paste(text string) {
	t.tb.Helper()
	notCanceled := t.evalString(fmt.Sprintf(`(() => {
		const clipboardData = new DataTransfer()
		clipboardData.setData('text', %s)
		return document.activeElement.dispatchEvent(new ClipboardEvent('paste', {clipboardData, bubbles: true, cancelable: true}))
	})()`, jsString(text)))
	if notCanceled == "true" {
		t.typeText(text, true)
	}
}

// TestConsoleAccessibility runs axe-core on every view, in the light and dark themes.
func TestConsoleAccessibility(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	dir := t.TempDir()
	installTool(t, dir, "npm", "install", "axe-core@4.14.1")
	n, ns := c.nodes[0], "console-everybody"
	n.patch(t, ns, `{"a/one":1,"text":"one\ntwo\n","json":"{\"a\":[1,2],\"long\":\"0123456789012345678901234567890123456789\"}"}`)
	first := n.lastEvent(t, ns).Revision
	n.request(t, "PUT", keyPath(ns, "a/one")+"?revert=1h&comment=see+https://example.com/1.", `{"value":2}`)
	n.put(t, ns, "text", "one\nTWO\n")

	p := b.open(n, "", 1280, 800)
	p.waitFor(`!!document.querySelector('#enter')`)
	p.evalString(text(t, filepath.Join(dir, "node_modules/axe-core/axe.min.js")) + "; 0")
	audit := func(view string) {
		t.Helper()
		for _, scheme := range []string{"light", "dark"} {
			p.call(p.session, "Emulation.setEmulatedMedia", map[string]any{"features": []any{map[string]string{"name": "prefers-color-scheme", "value": scheme},
				map[string]string{"name": "prefers-reduced-motion", "value": "reduce"}}})
			found := p.evalString(`axe.run(document, {resultTypes: ['violations'], rules: {'target-size': {enabled: true}}})
				.then(result => result.violations.map(({help, nodes}) => help + ': ' + nodes.map(node => node.html).join(' ')).join('\n'))`)
			if found != "" {
				t.Errorf("%s, %s: %.2000s", view, scheme, found)
			}
		}
	}
	audit("sign-in")
	p.typeText(adminKey, false)
	p.press("Enter")
	p.waitText("History")
	audit("home")
	for _, view := range []string{
		"#/" + ns, "#/" + ns + "/a/one", "#/" + ns + "/json", fmt.Sprintf("#/%s@%d", ns, first), fmt.Sprintf("#/%s@%d/text", ns, first),
		fmt.Sprintf("#/-/compare/%s@%d/%s", ns, first, ns), "#/-/upload/" + ns, "#/-/choose/" + ns, "#/-/keys", "#/-/cluster",
	} {
		p.visit(view)
		p.waitFor(`!document.querySelector('#pane').inert`)
		audit(view)
	}

	p.visit("#/" + ns + "/a/one")
	p.waitFor(`document.querySelector('#pane a[target]')?.href === 'https://example.com/1'`)
	before := p.evalString(`history.length`)
	p.press("ArrowDown")
	p.waitFor(`location.hash.endsWith('/json')`)
	p.press("ArrowDown")
	p.waitFor(`location.hash.endsWith('/text')`)
	if now := p.evalString(`history.length`); now != before {
		t.Errorf("history length after two arrow keys: got %s, want %s", now, before)
	}
	p.waitFor(`!!document.querySelector('#edit') && document.querySelector('#pane h2').innerText === 'text'`)
	p.press("e")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	audit("edit")
	p.typeText("one\nthree\n", true)
	p.press("Ctrl+Enter")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	audit("review")
	p.click("?")
	audit("help")
}

// TestConsoleKeyboard checks that the web UI can be used without a mouse.
func TestConsoleKeyboard(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-keyboard"
	n.patch(t, ns, `{"a/one":"alpha","b/two":"beta","c/three":"gamma"}`)
	p := b.openSignedIn(n, adminKey, "#/"+ns)
	p.press("/")
	p.typeText("gam", false) // a value
	p.waitText("1 result in", "#count")
	p.press("Enter")
	p.waitFor(`location.hash.endsWith('/c/three')`)
	p.press("Escape") // clears the search
	p.waitFor(`document.querySelectorAll('.row').length === 3`)
	p.press("ArrowUp")
	p.waitFor(`location.hash.endsWith('/b/two')`)
	p.evalString(`document.activeElement.blur()`)
	p.waitFor(`!!document.querySelector('#edit') && document.querySelector('#pane h2').innerText === 'b/two'`)
	p.press("k")
	p.waitFor(`location.hash.endsWith('/a/one')`)
	p.waitFor(`!!document.querySelector('#edit') && document.querySelector('#pane h2').innerText === 'a/one'`)
	p.press("e")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("ALPHA", true)
	p.save("by keys")
	p.waitSaved()
	if e := n.get(t, ns, "a/one"); e.Value != "ALPHA" {
		t.Errorf("a/one: got %s, want ALPHA", e.Value)
	}

	// The edit shortcut does nothing while the next setting is loading.
	p.waitFor(`!document.querySelector('#pane').inert`)
	p.evalString(`(realFetch => {
		const later = new Promise(done => { window.resume = done })
		window.fetch = async (url, init) => { if (url.includes('b/two')) await later; return realFetch(url, init) }
	})(fetch)`)
	p.press("ArrowDown")
	p.waitFor(`document.querySelector('#pane').inert`)
	p.press("e")
	if p.evalString(`document.querySelector('textarea')`) != "<nil>" {
		t.Error("e opened the editor for the previous setting")
	}
	p.evalString(`resume()`)
	p.waitText("beta", "pre")

	p.press("c")
	p.waitText("settings differ")
	p.press("Escape")
	p.waitFor(`location.hash === '#/` + ns + `' && at.view === ''`)
	p.press("Escape")
	p.waitFor(`location.hash === '#/'`)
	p.press("?")
	p.waitText("Open a setting and click Edit", "#help")
	p.press("Escape")
	p.waitFor(`!document.querySelector('#help').open`)

	// The selection survives a live update.
	p.press("/")
	p.typeText(ns+"/", false)
	p.waitText("3 results in", "#count")
	p.press("ArrowDown", "ArrowDown")
	c.nodes[1].put(t, ns, "c/three", "news")
	p.waitText("news")
	p.press("Enter")
	p.waitFor(`location.hash.endsWith('/b/two')`)
}

// TestConsoleLayout checks that typical names fit at several widths: nothing overflows, is
// truncated or is squeezed into a narrow column.
func TestConsoleLayout(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0] // isolated from other tests' namespaces
	for _, ns := range []string{"shop-production", "shop-staging"} {
		n.patch(t, ns, `{"DATABASE_HOST":"db-`+ns+`.internal","CHRISTMAS_BANNER_TEXT":"Order until 20 December","OPENING_HOURS":"Mo-Fr 9:00-18:00",
			"CHRISTMAS_BANNER_ENABLED":true,"FEATURES":"a,b"}`)
		n.request(t, "PATCH", "/api/v1/config/"+ns+"?comment=open+every+day+until+Christmas,+as+decided+on+Monday", `{"OPENING_HOURS":"Mo-Sa 9:00-18:00","FEATURES":"`+ns+`"}`)
	}
	for _, width := range []int{1280, 900, 390} {
		p := b.open(n, "#key="+adminKey, width, 800)
		p.waitFor(`me.role && document.querySelector('#pane').children.length > 0`)
		for _, view := range []string{
			"#/", "#/-/changes/", "#/shop-production", "#/-/changes/shop-production", "#/shop-production/OPENING_HOURS", "#/-/compare/shop-staging/shop-production",
			"#/-/choose/shop-production", "#/-/upload/shop-production",
		} {
			p.visit(view)
			p.waitFor(`!document.querySelector('#pane').inert`)
			if view == "#/-/compare/shop-staging/shop-production" {
				p.waitText("Select settings to copy to shop-production")
				p.click("Select DATABASE_HOST")
				p.waitText("Copy 1 setting to shop-production")
			}
			if overflow := p.evalString(`(() => {
				const isCut = e => e.scrollWidth > e.clientWidth + 1, textOf = e => [...e.childNodes].filter(child => child.nodeType === 3).map(child => child.data).join('').trim()
				const end = document.querySelector('#pane').getBoundingClientRect().right
				return [...document.querySelectorAll('.row .key, #pane *')].filter(e => e.checkVisibility() && !e.closest('.diff')).filter(e => {
					const {width, height, right} = e.getBoundingClientRect()
					return e.matches('.row .key') ? isCut(e) : right > end || textOf(e).length > 5 && height > width
				}).map(e => e.outerHTML).join('\n')
			})()`); overflow != "" {
				t.Errorf("width %d, %s: elements do not fit: %.2000s", width, view, overflow)
			}
		}
	}
}

// TestConsolePhone checks that the web UI is usable on a 360-pixel touch screen.
func TestConsolePhone(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-phone"
	key := "a/" + strings.Repeat("very-long-name-", 12) + "/end"
	n.put(t, ns, key, strings.Repeat("wide ", 200)+strings.Repeat("w", 500))
	n.put(t, ns, "b", "1")
	p := b.open(n, "#key="+adminKey, 360, 740)
	p.call(p.session, "Emulation.setTouchEmulationEnabled", map[string]any{"enabled": true, "maxTouchPoints": 5})
	p.waitFor(`matchMedia('(pointer: coarse)').matches`)
	checkLayout := func() {
		t.Helper()
		// Inline links are exempt from the minimum target size.
		if small := p.evalString(`[...document.querySelectorAll('a, button, input, select, textarea')].filter(e => {
			const target = e.closest('label') || e, {height} = target.getBoundingClientRect()
			return e.checkVisibility() && height > 0 && (height < 40 && !e.closest('p, [role=status]') || /INPUT|SELECT|TEXTAREA/.test(e.tagName) && parseFloat(getComputedStyle(e).fontSize) < 16)
		}).map(e => e.outerHTML).join('\n')`); small != "" {
			t.Errorf("%s: touch target or font too small: %.2000s", p.evalString(`location.hash`), small)
		}
		if w := p.evalString(`document.documentElement.scrollWidth`); w != "360" {
			t.Errorf("%s: got page width %s, want 360", p.evalString(`location.hash`), w)
		}
	}
	p.waitFor(`me.role && list.names?.length > 0`)
	checkLayout()
	p.visit("#/" + ns)
	p.waitFor(`document.querySelectorAll('.row').length === 2`)
	checkLayout()
	p.click("a/very")
	p.waitText("version 1")
	checkLayout()
	p.click("Edit")
	checkLayout()
	p.typeText("short", true)
	p.click("Review")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	checkLayout()
	p.click("Save")
	p.waitSaved()
	p.click(ns)
	p.click("History")
	p.click("Undo")
	checkLayout()
}

// putMany creates 100,000 keys.
func (n *node) putMany(tb testing.TB, ns string) {
	tb.Helper()
	for i := range 20 {
		var body strings.Builder
		for j := range 5000 {
			fmt.Fprintf(&body, `,"sku/%c%05d/eur":%d`, 'A'+j%10, i*500+j/10, j)
		}
		n.patch(tb, ns, "{"+body.String()[1:]+"}")
	}
}

// TestConsoleLarge scrolls and searches 100,000 keys, displays a 1 MiB value, and logs the longest
// main-thread stall.
func TestConsoleLarge(t *testing.T) {
	optIn(t, "CONFMAN_LONG") // fails on a busy machine
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-large"
	n.putMany(t, ns)
	n.put(t, ns, "text", strings.Repeat("0123456789abcde\n", 1<<16)[:1<<20])
	p := b.openSignedIn(n, adminKey, "")
	p.evalString(`window.tasks = [], new PerformanceObserver(list => tasks.push(...list.getEntries().map(e => Math.round(e.duration)))).observe({type: 'longtask'}), 0`)
	p.visit("#/" + ns)
	p.waitFor(`list.names.length === 100001`)
	p.waitFor(`document.querySelectorAll('.row').length < 60`)
	longest := 1 << 30
	for range 5 { // best of five, as the machine may be loaded
		p.evalString(`tasks.length = 0; $('rows').scrollTop = 0`)
		p.evalString(`(async () => { for (let i = 0; i < 50; i++) { $('rows').scrollTop += 50000; await pause(20) } })()`)
		p.waitFor(`![...document.querySelectorAll('.row .value')].some(e => e.innerText === '…')`)
		p.press("/")
		p.typeText("s", true)
		for _, letter := range "ku/b04" {
			p.typeText(string(letter), false)
		}
		p.waitText("1,000 results in", "#count")
		var ms int
		fmt.Sscan(p.evalString(`Math.max(0, ...tasks)`), &ms)
		longest = min(longest, ms)
		p.press("Escape")
	}
	t.Logf("longest stall while scrolling and searching: %d ms (target: 100 ms)", longest)
	p.visit("#/" + ns + "/text")
	p.waitText("Showing the first 64 KiB")
	p.click("Show all 1.0 MiB")
	p.waitFor(`document.querySelector('pre').textContent.length === 1 << 20`)
}

// TestConsoleSpeed logs load and update latency in a namespace of 100,000 keys.
func TestConsoleSpeed(t *testing.T) {
	optIn(t, "CONFMAN_LONG") // fails on a busy machine
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-speed"
	n.putMany(t, ns)
	n.put(t, ns, "a", "1")
	p := b.openSignedIn(n, adminKey, "#/"+ns)
	best := func(name string, targetMs int, once func() string) {
		t.Helper()
		fastest := 1 << 30
		for range 5 { // best of five, as the machine may be loaded
			var ms float64
			fmt.Sscan(once(), &ms)
			fastest = min(fastest, int(ms))
		}
		t.Logf("%s: %d ms (target: %d ms)", name, fastest, targetMs)
	}
	p.call(p.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `new MutationObserver(() => {
		if (document.querySelector('.row')) window.rowsAt ??= performance.now()
	}).observe(document, {childList: true, subtree: true})`})
	best("first rows", 300, func() string {
		for _, address := range []string{"about:blank", n.url + "/#/" + ns} { // Page.navigate is synchronous
			p.call(p.session, "Page.navigate", map[string]any{"url": address})
		}
		p.waitFor(`!!window.rowsAt`)
		return p.evalString(`window.rowsAt`)
	})
	p.waitFor(`document.querySelector('#live').className === 'on'`)
	best("live update", 200, func() string {
		return p.evalString(`(async () => {
			const value = String(Math.random()), began = performance.now()
			await fetch('/api/v1/config/` + ns + `/a', {method: 'PUT', headers: {'X-API-Key': apiKey}, body: JSON.stringify({value})})
			while (!$('rows').innerText.includes(value)) await pause(1)
			return performance.now() - began
		})()`)
	})
}

// TestConsoleLeaderKilled kills the leader between Review and Save, and checks that the change is
// applied exactly once.
func TestConsoleLeaderKilled(t *testing.T) {
	b := openBrowser(t)
	c := startCluster(t, 3)
	leader, followers := c.roles()
	n := followers[0]
	n.put(t, "shop", "a", "1")
	p := b.openSignedIn(n, adminKey, "#/shop/a")
	p.allowErrors("504")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("2", true)
	p.press("Ctrl+Enter")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	leader.kill()
	p.press("Ctrl+Enter")
	eventually(t, waitTimeout, func() error { // retry whenever Save is enabled, as a user would
		if p.evalString(`writing === null`) == "true" {
			return nil
		}
		if p.evalString(`!document.querySelector('#pane button.main').disabled && health.status === 'ready'`) == "true" {
			p.press("Ctrl+Enter")
		}
		return errors.New("not saved yet: " + p.evalString(`document.querySelector('#pane [role=alert]')?.innerText`))
	})
	if e := n.get(t, "shop", "a"); e.Value != "2" || e.Version != 2 {
		t.Errorf("got %+v, want 2 at version 2", e)
	}
	leader.start()
	c.waitReady()
	p.visit("#/-/cluster")
	p.waitText("Audit logs match on all nodes")
}

// TestConsoleUnknownOutcome checks that the web UI uses the audit log to determine the outcome of a
// write that timed out.
func TestConsoleUnknownOutcome(t *testing.T) {
	b := openBrowser(t)
	c := startCluster(t, 3)
	leader, followers := c.roles()
	leader.put(t, "shop", "a", "1")
	p := b.openSignedIn(leader, adminKey, "#/shop/a")
	p.allowErrors("504", "ERR_")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("2", true)
	p.press("Ctrl+Enter")
	p.waitFor(`document.activeElement.ariaLabel === 'Comment'`)
	for _, f := range followers {
		f.pause()
	}
	p.press("Ctrl+Enter")
	p.waitText("Checking whether the change was saved")
	p.waitText("No quorum", "#bars")
	for _, f := range followers {
		f.resume()
	}
	eventually(t, waitTimeout, func() error {
		if p.evalString(`writing === null || document.querySelector('#pane [role=alert]').innerText.includes('was not saved')`) == "true" {
			return nil
		}
		return errors.New("the outcome is still unknown")
	})
	saved := p.evalString(`writing === null`) == "true"
	if e := leader.get(t, "shop", "a"); (e.Value == "2") != saved {
		t.Errorf("the web UI reports saved=%t, but the entry is %+v", saved, e)
	}
}

// TestConsoleOutage checks that an open tab reports node failures and keeps unsaved input.
func TestConsoleOutage(t *testing.T) {
	b := openBrowser(t)
	c := startCluster(t, 3)
	n := c.followers()[0]
	n.put(t, "shop", "a", "1")
	p := b.openSignedIn(n, adminKey, "#/shop")
	p.allowErrors("504", "ERR_", "Failed to load")
	p.visit("#/shop/a")
	p.click("Edit")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.typeText("typed", true)
	for i := range 3 {
		n.kill()
		p.waitText("not responding", "#bars")
		if i == 0 { // the link to another node carries the login over
			other := c.nodes[0]
			if other == n {
				other = c.nodes[1]
			}
			p.click("Open " + other.id)
			b.waitForTab(other).waitText("ops@test admin", "#who")
			p.call(p.session, "Page.bringToFront", nil)
		}
		for _, other := range c.nodes {
			if other != n {
				other.put(t, "shop", "b", fmt.Sprint(i))
				break
			}
		}
		n.start()
		c.waitReady()
		p.waitFor(`document.querySelector('#bars').innerText === '' && list.entries.get('b')?.value === '` + fmt.Sprint(i) + `'`)
	}
	p.waitFor(`document.querySelector('textarea').value === 'typed'`)

	// Without a quorum, the web UI shows stale data and disables saving.
	for _, other := range c.nodes {
		if other != n {
			other.kill()
		}
	}
	p.waitText("No quorum", "#bars")
	p.press("Ctrl+Enter")
	p.waitFor(`document.querySelector('#save').disabled`)
	reader := b.open(n, "#key="+adminKey, 1280, 800)
	reader.allowErrors("504", "ERR_", "Failed to load")
	reader.waitText("shop", "#rows")
	reader.visit("#/shop/b")
	reader.waitText("version 3")
	for _, other := range c.nodes {
		if other != n {
			other.start()
		}
	}
	c.waitReady()
	p.waitFor(`document.querySelector('#bars').innerText === '' && !document.querySelector('#save').disabled`)
	p.visit("#/shop/b")

	// If the node hangs, the view remains and the header names the node.
	n.pause()
	p.evalString(`location.hash = '#/shop/a'`)
	p.waitText("Waiting for "+n.id, "#head")
	n.resume()
	p.waitFor(`document.querySelector('textarea')?.value === 'typed'`)
}

// TestConsoleEmpty checks that an empty store guides the user through creating the first setting.
func TestConsoleEmpty(t *testing.T) {
	b := openBrowser(t)
	n := startCluster(t, 1).nodes[0]
	p := b.openSignedIn(n, adminKey, "")
	p.waitText("No settings yet")
	p.waitText("Settings are grouped into namespaces")
	p.waitText("curl -X PUT")
	p.click("Next")
	p.waitFor(`document.activeElement.tagName === 'TEXTAREA'`)
	p.save("")
	p.waitSaved()
	if e := n.get(t, "demo", "greeting"); e.Value != "hello" {
		t.Errorf("got %+v, want hello", e)
	}
}
