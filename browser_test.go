//go:build integration

// A small Chromium driver over the DevTools protocol, and the web UI tests of accessibility, scale and
// outages.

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

// The tests of the console drive a real browser by its DevTools protocol, over a pair of pipes.

// A browser is a Chromium without a screen.
type browser struct {
	tb   testing.TB
	to   *os.File
	mu   sync.Mutex // protects the rest
	last int
	wait map[int]chan message
	tabs map[string]*tab
}

// A message is a command, its answer or an event.
type message struct {
	ID        int             `json:"id,omitempty"`
	SessionID string          `json:"sessionId,omitempty"`
	Method    string          `json:"method,omitempty"`
	Params    json.RawMessage `json:"params,omitempty"`
	Result    json.RawMessage `json:"result,omitempty"`
	Error     json.RawMessage `json:"error,omitempty"`
}

// openBrowser starts a browser.
func openBrowser(t *testing.T) *browser {
	t.Helper()
	exe := requireTool(t, "chromium")
	theirs, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	from, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--remote-debugging-pipe",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", // it asks nobody but the nodes
		"--user-data-dir="+t.TempDir(), "about:blank")
	cmd.ExtraFiles = []*os.File{theirs, out} // 3 and 4
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirs.Close()
	out.Close()
	b := &browser{tb: t, to: to, wait: map[int]chan message{}, tabs: map[string]*tab{}}
	t.Cleanup(func() {
		b.call("", "Browser.close", nil)
		cmd.Wait() // it has to leave its directory before that is removed
		to.Close()
		from.Close()
	})
	go b.read(bufio.NewReader(from))
	return b
}

// read takes in answers and events until the browser ends.
func (b *browser) read(r *bufio.Reader) {
	for {
		text, err := r.ReadBytes(0)
		var m message
		if err == nil {
			err = json.Unmarshal(text[:len(text)-1], &m)
		}
		b.mu.Lock()
		if err != nil {
			for _, c := range b.wait {
				close(c)
			}
			b.wait = nil
			b.mu.Unlock()
			return
		}
		if c := b.wait[m.ID]; c != nil {
			delete(b.wait, m.ID)
			c <- m
		} else if t := b.tabs[m.SessionID]; t != nil {
			t.heard(m)
		}
		b.mu.Unlock()
	}
}

// call sends a command and returns its result. After the browser's end there is none.
func (b *browser) call(session, method string, params any) json.RawMessage {
	b.tb.Helper()
	text, err := json.Marshal(params)
	if err != nil {
		b.tb.Fatal(err)
	}
	answer := make(chan message, 1)
	b.mu.Lock()
	b.last++
	m := message{ID: b.last, SessionID: session, Method: method, Params: text}
	if b.wait != nil {
		b.wait[m.ID] = answer
	}
	b.mu.Unlock()
	if text, err = json.Marshal(m); err != nil {
		b.tb.Fatal(err)
	}
	if _, err := b.to.Write(append(text, 0)); err != nil {
		return nil
	}
	select {
	case m = <-answer:
	case <-time.After(waitTimeout):
		b.tb.Fatalf("%s: no answer from the browser", method)
	}
	wasLeft := strings.Contains(string(m.Error), "navigated or closed")
	if wasLeft { // as when a browser has gone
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
	session string
	host    string   // the only one that the page may ask
	clicks  int      // so far
	expects []string // words of messages in the browser's console that the test causes
	wrong   []string // other messages there, and requests to other hosts; browser.mu protects it
}

// namesOfModules lets expressions use what two modules of the console export.
const namesOfModules = `try { localStorage.stays ??= 'no' } catch {} // only TestConsoleSignIn is asked
addEventListener('DOMContentLoaded', async () => {
	if (!document.querySelector('script[type=module]')) return
	for (const module of await Promise.all([import('./console/state.js'), import('./console/dom.js')]))
		for (const name in module) Object.defineProperty(globalThis, name, {get: () => module[name]})
})`

// open opens an address of a node in a tab of its own.
func (b *browser) open(n *node, address string, width, height int) *tab {
	b.tb.Helper()
	if os.Getenv("CONFMAN_NGINX") != "" && n.id != "proxy" {
		n = reverseProxies[0].start(b.tb.(*testing.T), n)
	}
	var target struct{ TargetId string }
	json.Unmarshal(b.call("", "Target.createTarget", map[string]any{"url": "about:blank", "newWindow": true}), &target)
	t := b.attach(n, target.TargetId)
	b.call(t.session, "Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500})
	b.call(t.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": namesOfModules})
	b.call(t.session, "Page.navigate", map[string]any{"url": n.url + "/" + address})
	return t
}

// opened returns the tab that a link has opened at a node.
func (b *browser) opened(n *node) *tab {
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
		return errors.New("no tab is at " + n.url)
	})
	return b.attach(n, id)
}

// attach listens to a tab. Whatever its page does wrong fails the test.
func (b *browser) attach(n *node, target string) *tab {
	b.tb.Helper()
	t := &tab{browser: b, host: n.api, expects: []string{"503"}} // a busy machine may have no leader for a moment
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
		for _, w := range t.wrong {
			b.tb.Errorf("the page: %s", w)
		}
	})
	return t
}

// signedIn opens the console by a link with an API key, as a new node prints it.
func (b *browser) signedIn(n *node, key, address string) *tab {
	b.tb.Helper()
	t := b.open(n, "#key="+key, 1280, 800)
	t.until(`me.role && document.querySelector('#pane').children.length > 0 && location.hash === '#/'`)
	if address != "" {
		t.visit(address)
	}
	return t
}

// heard notes what must not happen.
func (t *tab) heard(m message) {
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
	for _, word := range t.expects {
		if strings.Contains(what, word) {
			return
		}
	}
	if what != "" {
		t.wrong = append(t.wrong, what)
	}
}

// expect says which messages in the browser's console the test will cause. A browser reports every answer from 400 on.
func (t *tab) expect(words ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expects = append(t.expects, words...)
}

// eval returns the value of an expression in the page.
func (t *tab) eval(js string) (v any, err error) {
	t.tb.Helper()
	var r struct {
		Result           struct{ Value any }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	answer := t.call(t.session, "Runtime.evaluate", map[string]any{"expression": js, "awaitPromise": true, "returnByValue": true, "userGesture": true})
	if answer == nil {
		return nil, errors.New("the page was left meanwhile")
	}
	json.Unmarshal(answer, &r)
	if r.ExceptionDetails != nil {
		return nil, errors.New(r.ExceptionDetails.Exception.Description)
	}
	return r.Result.Value, nil
}

// until waits until an expression is true.
func (t *tab) until(js string) {
	t.tb.Helper()
	eventually(t.tb, waitTimeout, func() error {
		v, err := t.eval(js)
		if err == nil && v != true {
			text, _ := t.eval(`document.body.innerText`)
			err = fmt.Errorf("not so: %s\non the page:\n%.3000v", js, text)
		}
		return err
	})
}

// value returns the value of an expression as text. What the expression reads may be drawn a moment later.
func (t *tab) value(js string) string {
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

// quoted returns s as JavaScript.
func quoted(s string) string {
	b, _ := json.Marshal(s)
	return string(b)
}

// sees waits until the pane, or what selector names, holds some words.
func (t *tab) sees(words string, selector ...string) {
	t.tb.Helper()
	at := "#pane"
	if len(selector) > 0 {
		at = selector[0]
	}
	t.until(fmt.Sprintf(`[...document.querySelectorAll(%s)].some(e => e.innerText.replace(/\s+/g, ' ').includes(%s))`, quoted(at), quoted(words)))
}

// fill types into the field that a selector names.
func (t *tab) fill(selector, words string) {
	t.tb.Helper()
	t.value("document.querySelector(" + quoted(selector) + ").focus()")
	t.write(words, false)
}

// visit goes to an address of the page.
func (t *tab) visit(address string) {
	t.tb.Helper()
	t.value("location.hash = " + quoted(address))
	t.until(`!page.signal.aborted && list.ref === refOf(at)`)
}

// click clicks with the mouse on the control that says words. One that says nothing else comes first.
func (t *tab) click(words string) {
	t.tb.Helper()
	t.clicks++
	find := fmt.Sprintf(`(() => {
		const says = e => [e.innerText, e.ariaLabel].map(text => (text || '').replace(/\s+/g, ' ').trim()), words = %s
		const all = [...document.querySelectorAll('a, button, label, input, i[title]')].filter(e => e.offsetParent && !e.closest('[inert]') && !e.disabled)
		const e = all.find(e => says(e).includes(words)) || all.find(e => says(e).some(text => text.includes(words)))
		if (!e) return ''
		e.scrollIntoView({block: 'nearest'})
		const r = e.getBoundingClientRect()
		return [r.x + Math.min(r.width / 2, 40), r.y + r.height / 2].join(' ')
	})()`, quoted(words))
	var x, y float64
	eventually(t.tb, waitTimeout, func() error {
		if _, err := fmt.Sscan(t.value(find), &x, &y); err != nil {
			return fmt.Errorf("nothing on the page says %q:\n%.3000s", words, t.value(`document.body.innerText`))
		}
		return nil
	})
	for _, what := range []string{"mouseMoved", "mousePressed", "mouseReleased"} {
		button := map[string]any{"type": what, "x": x, "y": y, "button": "left", "clickCount": 1}
		if what == "mouseMoved" {
			button["button"] = "none"
		}
		t.call(t.session, "Input.dispatchMouseEvent", button)
	}
}

// press presses keys, one after the other: "e", "Ctrl+Enter", "Escape".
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

// write types text where the cursor is. With replace it first selects what is there.
func (t *tab) write(text string, replace bool) {
	t.tb.Helper()
	if replace {
		t.value(`document.activeElement.select()`)
	}
	t.call(t.session, "Input.insertText", map[string]any{"text": text})
}

// save reviews what is being written, gives a reason and saves it.
func (t *tab) save(why string) {
	t.tb.Helper()
	t.press("Ctrl+Enter")
	t.until(`document.activeElement.ariaLabel === 'Comment'`)
	t.write(why, true)
	t.press("Ctrl+Enter")
}

// saved waits until the page says that a change was saved.
func (t *tab) saved() {
	t.tb.Helper()
	t.sees("Saved", "#say")
	t.until(`writing === null`)
}

// paste does what a browser does when somebody pastes text in the place of what a field has. A browser without a screen may have no clipboard.
func (t *tab) paste(text string) {
	t.tb.Helper()
	isLeft := t.value(fmt.Sprintf(`(() => {
		const clipboardData = new DataTransfer()
		clipboardData.setData('text', %s)
		return document.activeElement.dispatchEvent(new ClipboardEvent('paste', {clipboardData, bubbles: true, cancelable: true}))
	})()`, quoted(text)))
	if isLeft == "true" {
		t.write(text, true)
	}
}

// TestConsoleEverybody lets axe-core look at each view, in light and dark, and in the past.
func TestConsoleEverybody(t *testing.T) {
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
	p.until(`!!document.querySelector('#enter')`)
	p.value(text(t, filepath.Join(dir, "node_modules/axe-core/axe.min.js")) + "; 0")
	look := func(view string) {
		t.Helper()
		for _, scheme := range []string{"light", "dark"} {
			p.call(p.session, "Emulation.setEmulatedMedia", map[string]any{"features": []any{map[string]string{"name": "prefers-color-scheme", "value": scheme},
				map[string]string{"name": "prefers-reduced-motion", "value": "reduce"}}})
			found := p.value(`axe.run(document, {resultTypes: ['violations'], rules: {'target-size': {enabled: true}}})
				.then(result => result.violations.map(({help, nodes}) => help + ': ' + nodes.map(node => node.html).join(' ')).join('\n'))`)
			if found != "" {
				t.Errorf("%s, %s: %.2000s", view, scheme, found)
			}
		}
	}
	look("sign-in")
	p.write(adminKey, false)
	p.press("Enter")
	p.sees("Changes")
	look("home")
	for _, view := range []string{
		"#/" + ns, "#/" + ns + "/a/one", "#/" + ns + "/json", fmt.Sprintf("#/%s@%d", ns, first), fmt.Sprintf("#/%s@%d/text", ns, first),
		fmt.Sprintf("#/-/compare/%s@%d/%s", ns, first, ns), "#/-/upload/" + ns, "#/-/choose/" + ns, "#/-/keys", "#/-/cluster",
	} {
		p.visit(view)
		p.until(`!document.querySelector('#pane').inert`)
		look(view)
	}

	p.visit("#/" + ns + "/a/one")
	p.until(`document.querySelector('#pane a[target]')?.href === 'https://example.com/1'`)
	before := p.value(`history.length`)
	p.press("ArrowDown")
	p.until(`location.hash.endsWith('/json')`)
	p.press("ArrowDown")
	p.until(`location.hash.endsWith('/text')`)
	if now := p.value(`history.length`); now != before {
		t.Errorf("two arrow keys have made the browser's history %s long, after %s", now, before)
	}
	p.until(`!!document.querySelector('#edit') && document.querySelector('#pane h2').innerText === 'text'`)
	p.press("e")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	look("edit")
	p.write("one\nthree\n", true)
	p.press("Ctrl+Enter")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	look("review")
	p.click("?")
	look("help")
}

// TestConsoleKeyboard holds that everything can be done without a mouse.
func TestConsoleKeyboard(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-keyboard"
	n.patch(t, ns, `{"a/one":"alpha","b/two":"beta","c/three":"gamma"}`)
	p := b.signedIn(n, adminKey, "#/"+ns)
	p.press("/")
	p.write("gam", false) // a value
	p.sees("1 found in", "#count")
	p.press("Enter")
	p.until(`location.hash.endsWith('/c/three')`)
	p.press("Escape") // the search
	p.until(`document.querySelectorAll('.row').length === 3`)
	p.press("ArrowUp")
	p.until(`location.hash.endsWith('/b/two')`)
	p.value(`document.activeElement.blur()`)
	p.until(`!!document.querySelector('#edit') && document.querySelector('#pane h2').innerText === 'b/two'`)
	p.press("k")
	p.until(`location.hash.endsWith('/a/one')`)
	p.until(`!!document.querySelector('#edit') && document.querySelector('#pane h2').innerText === 'a/one'`)
	p.press("e")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("ALPHA", true)
	p.save("by keys")
	p.saved()
	if e := n.get(t, ns, "a/one"); e.Value != "ALPHA" {
		t.Errorf("a/one is %s", e.Value)
	}

	// There is nothing to edit before the next setting is there.
	p.until(`!document.querySelector('#pane').inert`)
	p.value(`(ask => {
		const later = new Promise(done => { window.goOn = done })
		window.fetch = async (url, how) => { if (url.includes('b/two')) await later; return ask(url, how) }
	})(fetch)`)
	p.press("ArrowDown")
	p.until(`document.querySelector('#pane').inert`)
	p.press("e")
	if p.value(`document.querySelector('textarea')`) != "<nil>" {
		t.Error("e edits the setting before")
	}
	p.value(`goOn()`)
	p.sees("beta", "pre")

	p.press("c")
	p.sees("settings differ")
	p.press("Escape")
	p.until(`location.hash === '#/` + ns + `' && at.view === ''`)
	p.press("Escape")
	p.until(`location.hash === '#/'`)
	p.press("?")
	p.sees("Open a setting, and choose Edit", "#help")
	p.press("Escape")
	p.until(`!document.querySelector('#help').open`)

	// What is picked stays so when others change something.
	p.press("/")
	p.write(ns+"/", false)
	p.sees("3 found in", "#count")
	p.press("ArrowDown", "ArrowDown")
	c.nodes[1].put(t, ns, "c/three", "news")
	p.sees("news")
	p.press("Enter")
	p.until(`location.hash.endsWith('/b/two')`)
}

// TestConsoleNames holds that ordinary names fit: nothing sticks out, no name is cut, and no text is squeezed into a column of single words.
func TestConsoleNames(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0] // without the names of other tests
	for _, ns := range []string{"shop-production", "shop-staging"} {
		n.patch(t, ns, `{"DATABASE_HOST":"db-`+ns+`.internal","CHRISTMAS_BANNER_TEXT":"Order until 20 December","OPENING_HOURS":"Mo-Fr 9:00-18:00",
			"CHRISTMAS_BANNER_ENABLED":true,"FEATURES":"a,b"}`)
		n.request(t, "PATCH", "/api/v1/config/"+ns+"?comment=open+every+day+until+Christmas,+as+decided+on+Monday", `{"OPENING_HOURS":"Mo-Sa 9:00-18:00","FEATURES":"`+ns+`"}`)
	}
	for _, width := range []int{1280, 900, 390} {
		p := b.open(n, "#key="+adminKey, width, 800)
		p.until(`me.role && document.querySelector('#pane').children.length > 0`)
		for _, view := range []string{
			"#/", "#/-/changes/", "#/shop-production", "#/-/changes/shop-production", "#/shop-production/OPENING_HOURS", "#/-/compare/shop-staging/shop-production",
			"#/-/choose/shop-production", "#/-/upload/shop-production",
		} {
			p.visit(view)
			p.until(`!document.querySelector('#pane').inert`)
			if view == "#/-/compare/shop-staging/shop-production" {
				p.sees("Choose what to copy to shop-production")
				p.click("Choose DATABASE_HOST")
				p.sees("Copy 1 setting to shop-production")
			}
			if wrong := p.value(`(() => {
				const isCut = e => e.scrollWidth > e.clientWidth + 1, textOf = e => [...e.childNodes].filter(child => child.nodeType === 3).map(child => child.data).join('').trim()
				const end = document.querySelector('#pane').getBoundingClientRect().right
				return [...document.querySelectorAll('.row .key, #pane *')].filter(e => e.checkVisibility() && !e.closest('.diff')).filter(e => {
					const {width, height, right} = e.getBoundingClientRect()
					return e.matches('.row .key') ? isCut(e) : right > end || textOf(e).length > 5 && height > width
				}).map(e => e.outerHTML).join('\n')
			})()`); wrong != "" {
				t.Errorf("at %d pixels %s has no room for %.2000s", width, view, wrong)
			}
		}
	}
}

// TestConsolePhone holds that the page fits on 360 pixels and can be used there.
func TestConsolePhone(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-phone"
	key := "a/" + strings.Repeat("very-long-name-", 12) + "/end"
	n.put(t, ns, key, strings.Repeat("wide ", 200)+strings.Repeat("w", 500))
	n.put(t, ns, "b", "1")
	p := b.open(n, "#key="+adminKey, 360, 740)
	p.call(p.session, "Emulation.setTouchEmulationEnabled", map[string]any{"enabled": true, "maxTouchPoints": 5})
	p.until(`matchMedia('(pointer: coarse)').matches`)
	fits := func() {
		t.Helper()
		// A link within a sentence may be as small as its words.
		if small := p.value(`[...document.querySelectorAll('a, button, input, select, textarea')].filter(e => {
			const target = e.closest('label') || e, {height} = target.getBoundingClientRect()
			return e.checkVisibility() && height > 0 && (height < 40 && !e.closest('p, [role=status]') || /INPUT|SELECT|TEXTAREA/.test(e.tagName) && parseFloat(getComputedStyle(e).fontSize) < 16)
		}).map(e => e.outerHTML).join('\n')`); small != "" {
			t.Errorf("at %s these are too small for a finger, or an iPhone zooms into them: %.2000s", p.value(`location.hash`), small)
		}
		if w := p.value(`document.documentElement.scrollWidth`); w != "360" {
			t.Errorf("at %s the page is %s pixels wide", p.value(`location.hash`), w)
		}
	}
	p.until(`me.role && list.names?.length > 0`)
	fits()
	p.visit("#/" + ns)
	p.until(`document.querySelectorAll('.row').length === 2`)
	fits()
	p.click("a/very")
	p.sees("version 1")
	fits()
	p.click("Edit")
	fits()
	p.write("short", true)
	p.click("Review")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	fits()
	p.click("Save")
	p.saved()
	p.click(ns)
	p.click("Changes")
	p.click("Undo")
	fits()
}

// putMany makes 100,000 keys.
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

// TestConsoleLarge holds that 100,000 keys scroll and filter, and that a large value can be read and edited. It measures how long the page stands still.
func TestConsoleLarge(t *testing.T) {
	optIn(t, "CONFMAN_LONG") // fails on a busy machine
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-large"
	n.putMany(t, ns)
	n.put(t, ns, "text", strings.Repeat("0123456789abcde\n", 1<<16)[:1<<20])
	p := b.signedIn(n, adminKey, "")
	p.value(`window.tasks = [], new PerformanceObserver(list => tasks.push(...list.getEntries().map(e => Math.round(e.duration)))).observe({type: 'longtask'}), 0`)
	p.visit("#/" + ns)
	p.until(`list.names.length === 100001`)
	p.until(`document.querySelectorAll('.row').length < 60`)
	longest := 1 << 30
	for range 5 { // others use the machine too
		p.value(`tasks.length = 0; $('rows').scrollTop = 0`)
		p.value(`(async () => { for (let i = 0; i < 50; i++) { $('rows').scrollTop += 50000; await pause(20) } })()`)
		p.until(`![...document.querySelectorAll('.row .value')].some(e => e.innerText === '…')`)
		p.press("/")
		p.write("s", true)
		for _, letter := range "ku/b04" {
			p.write(string(letter), false)
		}
		p.sees("1,000 found in", "#count")
		var ms int
		fmt.Sscan(p.value(`Math.max(0, ...tasks)`), &ms)
		longest = min(longest, ms)
		p.press("Escape")
	}
	t.Logf("scrolling and filtering have stopped the page for %d ms; ordered are at most 100", longest)
	p.visit("#/" + ns + "/text")
	p.sees("The first 64 KiB are shown")
	p.click("Show all 1.0 MiB")
	p.until(`document.querySelector('pre').textContent.length === 1 << 20`)
}

// TestConsoleSpeed measures what people wait for, in a namespace of 100,000 keys.
func TestConsoleSpeed(t *testing.T) {
	optIn(t, "CONFMAN_LONG") // fails on a busy machine
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-speed"
	n.putMany(t, ns)
	n.put(t, ns, "a", "1")
	p := b.signedIn(n, adminKey, "#/"+ns)
	best := func(name string, most int, once func() string) {
		t.Helper()
		times := 1 << 30
		for range 5 { // others use the machine too
			var ms float64
			fmt.Sscan(once(), &ms)
			times = min(times, int(ms))
		}
		t.Logf("%s: %d ms; ordered are at most %d", name, times, most)
	}
	p.call(p.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `new MutationObserver(() => {
		if (document.querySelector('.row')) window.rowsAt ??= performance.now()
	}).observe(document, {childList: true, subtree: true})`})
	best("the first rows", 300, func() string {
		for _, address := range []string{"about:blank", n.url + "/#/" + ns} { // each is there when the call returns
			p.call(p.session, "Page.navigate", map[string]any{"url": address})
		}
		p.until(`!!window.rowsAt`)
		return p.value(`window.rowsAt`)
	})
	p.until(`document.querySelector('#live').className === 'on'`)
	best("a change made elsewhere", 200, func() string {
		return p.value(`(async () => {
			const value = String(Math.random()), began = performance.now()
			await fetch('/api/v1/config/` + ns + `/a', {method: 'PUT', headers: {'X-API-Key': apiKey}, body: JSON.stringify({value})})
			while (!$('rows').innerText.includes(value)) await pause(1)
			return performance.now() - began
		})()`)
	})
}

// TestConsoleLeaderKilled kills the leader between Review and Save, and holds that the change arrives or the page says that it did not.
func TestConsoleLeaderKilled(t *testing.T) {
	b := openBrowser(t)
	c := startCluster(t, 3)
	leader, followers := c.roles()
	n := followers[0]
	n.put(t, "shop", "a", "1")
	p := b.signedIn(n, adminKey, "#/shop/a")
	p.expect("504")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("2", true)
	p.press("Ctrl+Enter")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	leader.kill()
	p.press("Ctrl+Enter")
	eventually(t, waitTimeout, func() error { // as somebody would who reads what the page says
		if p.value(`writing === null`) == "true" {
			return nil
		}
		if p.value(`!document.querySelector('#pane button.main').disabled && health.status === 'ready'`) == "true" {
			p.press("Ctrl+Enter")
		}
		return errors.New("not saved yet: " + p.value(`document.querySelector('#pane [role=alert]')?.innerText`))
	})
	if e := n.get(t, "shop", "a"); e.Value != "2" || e.Version != 2 {
		t.Errorf("after the save it is %+v", e)
	}
	leader.start()
	c.waitReady()
	p.visit("#/-/cluster")
	p.sees("All trails agree")
}

// TestConsoleUnknown holds that the trail settles a write whose answer is missing.
func TestConsoleUnknown(t *testing.T) {
	b := openBrowser(t)
	c := startCluster(t, 3)
	leader, followers := c.roles()
	leader.put(t, "shop", "a", "1")
	p := b.signedIn(leader, adminKey, "#/shop/a")
	p.expect("504", "ERR_")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("2", true)
	p.press("Ctrl+Enter")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	for _, f := range followers {
		f.pause()
	}
	p.press("Ctrl+Enter")
	p.sees("The page is finding out")
	p.sees("No majority", "#bars")
	for _, f := range followers {
		f.resume()
	}
	eventually(t, waitTimeout, func() error {
		if p.value(`writing === null || document.querySelector('#pane [role=alert]').innerText.includes('It was not saved')`) == "true" {
			return nil
		}
		return errors.New("the page does not decide")
	})
	saved := p.value(`writing === null`) == "true"
	if e := leader.get(t, "shop", "a"); (e.Value == "2") != saved {
		t.Errorf("the page says that the change is saved: %t; it is %+v", saved, e)
	}
}

// TestConsoleOutage holds that a page which stays open tells the truth about nodes that fail, and keeps what was typed.
func TestConsoleOutage(t *testing.T) {
	b := openBrowser(t)
	c := startCluster(t, 3)
	n := c.followers()[0]
	n.put(t, "shop", "a", "1")
	p := b.signedIn(n, adminKey, "#/shop")
	p.expect("504", "ERR_", "Failed to load")
	p.visit("#/shop/a")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("typed", true)
	for i := range 3 {
		n.kill()
		p.sees("does not answer", "#bars")
		if i == 0 { // the other nodes are a click away, and know who it is
			other := c.nodes[0]
			if other == n {
				other = c.nodes[1]
			}
			p.click("Open " + other.id)
			b.opened(other).sees("ops@test admin", "#who")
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
		p.until(`document.querySelector('#bars').innerText === '' && list.entries.get('b')?.value === '` + fmt.Sprint(i) + `'`)
	}
	p.until(`document.querySelector('textarea').value === 'typed'`)

	// Without a majority the page still shows what there is, with its age, and saves nothing.
	others := 0
	for _, other := range c.nodes {
		if other != n {
			other.kill()
			others++
		}
	}
	p.sees("No majority", "#bars")
	p.press("Ctrl+Enter")
	p.until(`document.querySelector('#save').disabled`)
	reader := b.open(n, "#key="+adminKey, 1280, 800)
	reader.expect("504", "ERR_", "Failed to load")
	reader.sees("shop", "#rows")
	reader.visit("#/shop/b")
	reader.sees("version 3")
	for _, other := range c.nodes {
		if other != n {
			other.start()
		}
	}
	c.waitReady()
	p.until(`document.querySelector('#bars').innerText === '' && !document.querySelector('#save').disabled`)
	p.visit("#/shop/b")

	// A node that hangs: what is shown stays, and the page says for whom it waits.
	n.pause()
	p.value(`location.hash = '#/shop/a'`)
	p.sees("Waiting for "+n.id, "#head")
	n.resume()
	p.until(`document.querySelector('textarea')?.value === 'typed'`)
}

// TestConsoleEmpty holds that the page of a new store helps with the first key.
func TestConsoleEmpty(t *testing.T) {
	b := openBrowser(t)
	n := startCluster(t, 1).nodes[0]
	p := b.signedIn(n, adminKey, "")
	p.sees("Nothing is stored yet")
	p.sees("A setting lives in a namespace, which holds the settings of one program")
	p.sees("curl -X PUT")
	p.click("Next")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.save("")
	p.saved()
	if e := n.get(t, "demo", "greeting"); e.Value != "hello" {
		t.Errorf("the first key is %+v", e)
	}
}
