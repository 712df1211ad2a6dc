package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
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

// openBrowser starts a browser. It skips the test if there is none, or if long tests were not asked for.
func openBrowser(t *testing.T) *browser {
	t.Helper()
	long(t)
	exe, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("the console is tested in chromium; apt-get install chromium brings it, or https://www.chromium.org/getting-involved/download-chromium/")
	}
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
	case <-time.After(patience):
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
		n = realProxies[0].start(b.tb.(*testing.T), n)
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
	until(b.tb, patience, func() error {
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
	until(t.tb, patience, func() error {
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
	until(t.tb, patience, func() (err error) {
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
	until(t.tb, patience, func() error {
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

// patch changes several keys through the API.
func (n *node) patch(tb testing.TB, ns, body string) {
	tb.Helper()
	if a := n.ask(tb, "PATCH", "/api/v1/config/"+ns, body); a.status != http.StatusOK {
		tb.Fatalf("PATCH %s: %v", ns, a)
	}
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

// TestConsoleSignIn holds that a wrong key is refused, that a right one opens the page, and that the link of a new node does the same.
func TestConsoleSignIn(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	p := b.open(c.nodes[0], "", 1280, 800)
	p.expect("401")
	p.until(`document.activeElement.ariaLabel === 'API key'`)
	p.write(wrongKey, false)
	p.press("Enter")
	p.until(`document.querySelector('#wrong').textContent !== ''`)
	p.paste("\u200b" + adminKey + "\u00a0\n") // as some programs copy it
	p.press("Enter")
	p.sees("ops@test admin", "#who")

	// A browser that may store nothing forgets the key with the page.
	strict := b.open(c.nodes[0], "", 1280, 800)
	strict.call(strict.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `for (const name of ['sessionStorage', 'localStorage'])
		Object.defineProperty(window, name, {get() { throw new DOMException('Access is denied for this document.', 'SecurityError') }})`})
	strict.call(strict.session, "Page.reload", nil)
	strict.until(`document.activeElement.ariaLabel === 'API key'`)
	strict.paste(c.nodes[0].url + "/#key=" + adminKey)
	strict.press("Enter")
	strict.sees("ops@test admin", "#who")
	strict.click("?")
	strict.click("Show the request")
	strict.sees("GET /api/v1/", "#line")

	// A node that has just started may not know its keys yet.
	p.call(p.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `(ask => {
		const early = Response.json({detail: 'the API keys are being read'}, {status: 503, headers: {'Confman-Node': 'node1'}}), answers = [early]
		window.fetch = async (url, how) => url.endsWith('whoami') && answers.pop() || ask(url, how)
	})(fetch)`})
	p.call(p.session, "Page.reload", nil)
	p.sees("the API keys are being read", "#say")
	p.sees("ops@test admin", "#who")
	p = b.signedIn(c.nodes[1], adminKey, "")
	if strings.Contains(p.value(`location.href`), adminKey) {
		t.Error("the address still has the key")
	}

	// Once the page asks whether the key is to stay, and then it does until somebody signs out.
	p.value(`delete localStorage.stays; import('./console/notices.js').then(({drawBars}) => drawBars())`)
	p.click("Stay signed in")
	p.until(`document.querySelector('#bars').innerText === ''`)
	b.open(c.nodes[1], "", 1280, 800).sees("ops@test admin", "#who")
	p.click("?")
	p.click("Sign out")
	b.open(c.nodes[1], "", 1280, 800).until(`document.activeElement.ariaLabel === 'API key'`)
}

// TestConsoleLink holds that the link of a key opens the page, also as people paste it, and that the page asks once whether to stay signed in then, too.
func TestConsoleLink(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), common(t).nodes[0]
	var made struct{ Key string }
	if err := json.Unmarshal(n.ask(t, "PUT", "/api/v1/keys/console-link", `{"role":"reader"}`).body, &made); err != nil {
		t.Fatal(err)
	}
	fragment := "#key=" + made.Key + "/ca=" + strings.Repeat("5f", 32)
	link := n.url + "/" + fragment

	p := b.open(n, "", 1280, 800)
	p.expect("401")
	p.until(`document.activeElement.ariaLabel === 'API key'`)
	p.paste(link[:60])
	p.press("Enter")
	p.sees("copy it again, to its end", "#wrong")
	p.paste("<" + link[:60] + " > " + link[60:] + ">.")
	p.press("Enter")
	p.sees("console-link reader", "#who")

	p = b.open(n, fragment, 1280, 800)
	p.sees("console-link reader", "#who")
	p.value(`delete localStorage.stays; location.hash = ` + quoted(fragment))
	p.sees("Stay signed in on this device?", "#bars")
	until(t, patience, func() error { // a bar that comes above this one moves it away from under the mouse
		p.click("Only in this tab")
		if p.value(`document.querySelector('#bars').innerText.includes('Stay signed in')`) == "true" {
			return errors.New("the page still asks whether to stay signed in")
		}
		return nil
	})
	p.until(`location.hash === '#/' && document.querySelector('#bars').innerText === ''`)
}

// TestConsoleWrites goes through what people do with one key: create, edit with mistakes, change, undo and delete it.
func TestConsoleWrites(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.followers()[0]
	p := b.signedIn(n, adminKey, "#/console-writes/db/pool")
	p.click("Create")
	p.write("twenty", false)
	p.value(`(type => { type.value = 'number'; type.onchange() })(document.querySelector('[aria-label=Type]'))`)
	p.sees("This is no number")
	p.until(`document.querySelector('#pane button.main').disabled`)
	p.value(`document.querySelector('textarea').focus()`)
	p.write("20", true)
	p.save("first & only <b>")
	p.saved()
	if e := n.get(t, "console-writes", "db/pool"); e.Value != "20" || e.Type != "number" {
		t.Errorf("the page has saved %+v", e)
	}
	if e := n.newest(t, "console-writes"); e.Comment != "first & only <b>" || e.Actor != "ops@test" {
		t.Errorf("the trail has %+v", e)
	}

	// What is stored is only ever text.
	const evil = `<img src=x onerror="document.title='broken'">`
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write(evil, true)
	p.value(`(type => { type.value = 'string'; type.onchange() })(document.querySelector('[aria-label=Type]'))`)
	p.save("")
	p.saved()
	p.sees(evil, "pre")
	p.sees("<img", "#rows")

	// What nobody sees is named before it is saved.
	for typed, want := range map[string]string{
		"debug ": "blank", "\tdebug": "tab", "debug\n": "empty line", "a\u00a0b": "no-break space", "recht\u200bzeitig": "invisible U+200B",
		"  a text that is too long for the short form\u200d  \t": "blank × 2|invisible U+200D|blank × 2, tab",
		"one\n  two  \n": "blank × 2|empty line", "a b": "", "👩‍💻": "",
	} {
		p.click("Edit")
		p.until(`document.activeElement.tagName === 'TEXTAREA'`)
		p.write(typed, true)
		p.press("Ctrl+Enter")
		p.until(`document.activeElement.ariaLabel === 'Comment'`)
		if said := p.value(`[...document.querySelectorAll('ins .unseen')].map(mark => mark.dataset.says).join('|')`); said != want {
			t.Errorf("of %q the page says %q, want %q", typed, said, want)
		}
		p.press("Escape", "Escape")
		p.sees("version 2")
	}

	p.click("Put back 20")
	p.sees("Put back db/pool as it was before @")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.saved()
	p.sees("20", "pre")
	p.click("Delete")
	p.sees("Undo brings it back")
	p.press("Ctrl+Enter")
	p.saved()
	p.sees("It is not there")
	p.visit("#/console-writes")
	p.click("Delete namespace")
	p.press("Ctrl+Enter")
	p.until(`location.hash === '#/' && !spaces.has('console-writes')`)
	if a := n.ask(t, "GET", "/api/v1/namespaces/console-writes?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("the namespace is still there: %v", a)
	}
}

// TestConsoleRules: a value that breaks a rule is refused before it is reviewed, and what was typed stays.
func TestConsoleRules(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.leader()
	n.ask(t, "PATCH", "/api/v1/config/console-ruled", `{"POOL":20,"DEBUG":false}`)
	n.ask(t, "PATCH", "/api/v1/config/console.rules", `{"RULES_FOR":"console-ruled","POOL":"1..100","DEBUG":"false"}`)
	p := b.signedIn(n, adminKey, "#/console-ruled/POOL")
	p.expect("422")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("200", true)
	p.press("Ctrl+Enter")
	p.sees("POOL must be 1..100, says console.rules; nothing was changed")
	p.write("30", true)
	p.save("")
	p.saved()
	if e := n.get(t, "console-ruled", "POOL"); e.Value != "30" || e.Version != 2 {
		t.Errorf("the page has saved %+v", e)
	}

	p.visit("#/console-ruled/DEBUG")
	p.until(`!!document.querySelector('#pane [role=switch]')`)
	p.value(`document.querySelector('#pane [role=switch]').click()`)
	p.sees("DEBUG must be false, says console.rules", "#say")
	p.visit("#/-/upload/console-ruled")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("POOL=many\n", true)
	p.press("Ctrl+Enter")
	p.sees("POOL must be 1..100, says console.rules")
}

// TestConsoleConflict holds that nobody overwrites anybody, and that what was typed stays.
func TestConsoleConflict(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.nodes[0]
	n.put(t, "console-conflict", "file", "one\ntwo\nthree\nfour\nfive\n")
	p := b.signedIn(n, adminKey, "#/console-conflict/file")
	p.expect("412")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("ONE\ntwo\nthree\nfour\nfive\n", true)
	c.nodes[1].put(t, "console-conflict", "file", "one\ntwo\nthree\nfour\nFIVE\n")
	p.sees("ops@test has changed this setting meanwhile")
	p.until(`document.querySelector('textarea').value.startsWith('ONE')`)
	p.save("upper case")
	p.sees("ops@test changed this setting just now, while you edited it")
	p.sees("both can stand")
	p.press("Ctrl+Enter")
	p.until(`document.activeElement.ariaLabel === 'Comment' && document.activeElement.value === 'upper case'`)
	p.press("Ctrl+Enter")
	p.saved()
	if e := n.get(t, "console-conflict", "file"); e.Value != "ONE\ntwo\nthree\nfour\nFIVE\n" {
		t.Errorf("both changes together are %q", e.Value)
	}

	// The same line: one of the two has to give way.
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("mine", true)
	p.visit("#/console-conflict") // the text waits
	p.sees("✎", "#rows")
	c.nodes[2].put(t, "console-conflict", "file", "theirs")
	p.visit("#/console-conflict/file")
	p.until(`document.querySelector('textarea').value === 'mine'`)
	p.save("")
	p.sees("while you edited it")
	p.click("Review mine over theirs")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.saved()
	if e := n.get(t, "console-conflict", "file"); e.Value != "mine" {
		t.Errorf("mine over theirs is %q", e.Value)
	}
}

// TestConsolePast walks through the past, compares it with now, and brings parts of it back.
func TestConsolePast(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-past"
	n.patch(t, ns, `{"a":1,"b":2,"c":3,"d":4}`)
	first := n.newest(t, ns).Revision
	n.patch(t, ns, `{"a":10,"b":20,"c":null}`)
	n.patch(t, ns, `{"d":40}`)
	p := b.signedIn(n, adminKey, "#/"+ns)

	// Three keys are undone at once, though another change came after.
	p.click("Undo") // the newest is d
	p.sees("Undo change @")
	p.press("Escape")
	p.until(`document.querySelectorAll('.change').length === 3`)
	p.value(`[...document.querySelectorAll('.change')][1].querySelector('header button').click()`)
	p.sees(": 3 settings")
	p.press("Ctrl+Enter")
	p.saved()
	for key, want := range map[string]string{"a": "1", "b": "2", "c": "3", "d": "40"} {
		if e := n.get(t, ns, key); e.Value != want {
			t.Errorf("after the undo %s is %s, want %s", key, e.Value, want)
		}
	}

	p.value(`document.querySelector('#at').focus()`)
	p.write(fmt.Sprint(first), true)
	p.press("Enter")
	p.sees("3 changes since, 1 setting differs from now", "#bars")
	p.until(`document.querySelector('.row.differs .key').innerText === 'd'`)
	p.until(`document.documentElement.classList.contains('past')`)
	p.press("]")
	p.sees("2 changes since", "#bars")
	p.press("[")
	p.sees("3 changes since", "#bars")
	p.click("Compare")
	p.sees("1 setting differs")
	p.value(`document.querySelector('[aria-label=From]').focus()`)
	p.write(ns+"@sooon", true)
	p.sees("Write a namespace, or one at a time")
	p.until(`![...document.querySelectorAll('#pane button')].some(button => button.innerText.startsWith('Copy'))`) // until something is chosen
	p.click("Choose d")
	p.click("Copy 1 setting to " + ns)
	p.sees("40 → 4")
	p.press("Ctrl+Enter")
	p.saved()
	if e := n.get(t, ns, "d"); e.Value != "4" {
		t.Errorf("d is %s", e.Value)
	}
	// The time field takes what people type, and says while they do what it does not understand.
	for _, typed := range []string{"1h", "yesterday", "0:00", "19.12.2024", "2 days ago", "yesterday 9:00"} {
		p.visit("#/" + ns)
		p.value(`document.querySelector('#at').focus()`)
		p.write("tomorrow 9:00", true)
		p.sees("Write 1h, yesterday, friday 9:00", "#meant")
		p.press("Enter")
		p.until(`document.querySelector('#at').value === 'tomorrow 9:00'`)
		p.write(typed, true)
		p.until(`document.querySelector('#meant').innerText === ''`)
		p.press("Enter")
		p.sees("There was nothing yet")
	}

	// It means the same times as the commands.
	checkMomentsOnPage(t, func(zone, cases string) string {
		p.call(p.session, "Emulation.setTimezoneOverride", map[string]any{"timezoneId": zone})
		return p.value(fmt.Sprintf(`import('./console/moment.js').then(moment => { const cases = %s; return JSON.stringify((%s)(moment)) })`, cases, askMoments))
	})

	// However much has changed since, a moment of the past takes a few requests.
	busy := ns + "-busy"
	n.patch(t, busy, `{"a":0,"b":0,"c":0,"d":0}`)
	begin := n.newest(t, busy).Revision
	for i := range 30 {
		n.patch(t, busy, fmt.Sprintf(`{"a":%d,"b":%[1]d,"c":%[1]d,"d":%[1]d}`, i+1))
	}
	p.visit("#/" + busy)
	p.value(`window.asked = 0, (ask => { window.fetch = (url, how) => { asked += url.includes('audit'); return ask(url.replace('limit=400', 'limit=20'), how) } })(fetch), 0`)
	p.visit(fmt.Sprintf("#/%s@%d", busy, begin))
	p.sees("Many changes since, 4 settings differ from now", "#bars")
	p.sees("new 0")
	if asked := p.value(`asked`); len(asked) > 1 || asked > "5" {
		t.Errorf("the page has read the trail %s times", asked)
	}
	p.press("]")
	p.sees("0 → 1")
	p.press("[")
	p.until(fmt.Sprintf(`location.hash === '#/%s@%d'`, busy, begin))

	// Whoever scrolls while another page is on its way scrolls the old list.
	p.visit("#/")
	p.until(`[...document.querySelectorAll('.row .key')].some(key => key.innerText === '` + ns + `')`)
	p.value(`addEventListener('hashchange', () => document.querySelector('#rows').dispatchEvent(new Event('scroll')), {once: true})`)
	p.visit("#/" + ns)
	p.until(`document.querySelector('.row .key').innerText === 'a'`)
}

// TestConsoleRevert holds that a change can take itself back, and can be kept.
func TestConsoleRevert(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-revert"
	n.put(t, ns, "level", "info")
	p := b.signedIn(n, adminKey, "#/"+ns+"/level")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("debug", true)
	p.press("Ctrl+Enter")
	p.click("15 min")
	p.sees("revert=15m", "#line")
	p.value(`document.activeElement.parentElement.querySelector('input').focus()`)
	for typed, want := range map[string]string{
		"until monday 8:00": "revert=", "90 s": "revert=90s", "1 h 30 min": "revert=90m", "2 days": "revert=2880m", "until 18:00": "revert=", "until tomorrow 9:00": "revert=",
		"soon": "", "40 days": "", "2": "", "25:00": "",
	} {
		p.write(typed, true)
		if want == "" {
			p.until(`!!document.querySelector('#pane .bad-text:not(:empty)') && !document.querySelector('#line').innerText.includes('revert=')`)
		} else {
			p.sees(want, "#line")
			p.sees("goes back by itself")
		}
	}
	p.write("30 min", true)
	p.press("Enter")
	p.saved()
	p.sees("Goes back by itself in 30 min")
	p.click("Keep it")
	p.until(`!document.querySelector('#pane').innerText.includes('Goes back')`)
	n.ask(t, "PUT", keyPath(ns, "level")+"?revert=2s", `{"value":"trace"}`)
	p.sees("trace", "pre")
	p.sees("debug", "pre") // it has taken itself back

	// It still takes itself back if another key was changed before it was saved.
	p.visit("#/" + ns)
	p.expect("412")
	p.click("Undo")
	p.click("15 min")
	n.put(t, ns, "other", "1")
	p.click("Save")
	p.saved()
	p.sees("Goes back by itself in 15 min")
}

// TestConsolePrograms holds that one sees which programs a change starts again before it is saved, and then what they make of it. A change that is only for a
// while is taken back if one fails.
func TestConsolePrograms(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-programs"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes[1])
	v := s.newService(ns, "--", "sh", "-c", noting)
	w := s.newTypist("confman run " + ns)
	w.keys("$RUN bash --norc\n")
	s.awaitPrograms(ns, `bash@\S+ .* next-start`)

	p := b.signedIn(n, adminKey, "#/"+ns+"/LEVEL")
	review := func(level string) {
		t.Helper()
		p.click("Edit")
		p.until(`document.activeElement.tagName === 'TEXTAREA'`)
		p.write(level, true)
		p.press("Ctrl+Enter")
		p.sees("Starts again: sh@", "#starts")
		p.sees("Takes it at the next start: bash@", "#starts")
	}
	review("2")
	p.click("Save")
	p.saved()
	p.sees("1 of 1 programs run with it", "#say")
	v.awaitNote("2")

	// The page goes on asking after a question without an answer, and after one to a node that has just started and knows no program yet.
	review("bad")
	p.click("15 min")
	p.value(`(ask => {
		const answers = [() => Promise.reject(new TypeError()), () => Response.json({items: []}, {headers: {'Confman-Node': 'node1'}})]
		window.fetch = async (url, how) => url.includes('/programs') && answers.length ? answers.shift()() : ask(url, how)
	})(fetch), 0`)
	p.click("Save")
	p.sees("failed: exit status 3. So change", "#bars")
	p.sees("2", "pre")
	v.awaitNote("2")
	p.click("Close")
	p.until(`!document.querySelector('#bars').innerText.includes('failed')`)

	// For good it stays, and somebody can take it back.
	review("bad")
	p.click("Save")
	p.sees("goes on with the settings from before", "#bars")
	p.click("Undo…")
	p.click("Save")
	p.saved()
	p.sees("2", "pre")
}

// TestConsoleClicks counts the clicks of two jobs, from the first page to the end: to switch a feature on for half an hour, and to take back what a
// colleague did an hour ago, before an import.
func TestConsoleClicks(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	n := startCluster(t, 1).nodes[0]
	n.patch(t, "shop", `{"checkout/express":false,"checkout/limit":500}`)
	for _, width := range []int{1280, 900, 390} {
		n.put(t, "shop", "checkout/limit", "100")
		wrong := n.get(t, "shop", "checkout/limit").Revision
		var imported strings.Builder
		for i := range 1000 {
			fmt.Fprintf(&imported, `,"sku/%04d":%d`, i, width+i)
		}
		n.patch(t, "prices", "{"+imported.String()[1:]+"}")

		p := b.open(n, "#key="+adminKey, width, 800)
		p.until(`document.activeElement.id === 'find' && document.querySelectorAll('.row').length > 0`)
		p.value(`window.now = Date.now, Date.now = () => now() + 36e5, 0`)
		if width < 500 {
			p.click("Changes")
		}
		p.click(fmt.Sprintf("Undo change %d of shop", wrong))
		p.sees("ops@test made it 6") // 60 min ago, or a few more on a busy machine
		p.sees("checkout/limit 100 → 500")
		p.click("Save")
		p.saved()
		if e := n.get(t, "shop", "checkout/limit"); e.Value != "500" || p.clicks > 3 {
			t.Errorf("at %d pixels, after %d clicks the limit is %s; want 500 after 3", width, p.clicks, e.Value)
		}

		p.sees("taken back")
		p.value(`Date.now = now, 0`)
		p.visit("#/")
		p.clicks = 0
		p.value(`document.querySelector('#find').focus()`)
		p.write("express", false)
		p.click("shop/checkout/express")
		p.click("Edit")
		p.until(`document.activeElement.tagName === 'TEXTAREA'`)
		p.write("true", true)
		p.click("Review")
		p.click("Another time")
		p.write("30 min", false)
		p.click("Save")
		p.saved()
		p.sees("Goes back by itself in 30 min")
		if e := n.get(t, "shop", "checkout/express"); e.Value != "true" || p.clicks > 5 {
			t.Errorf("at %d pixels, after %d clicks the feature is %s; want true after 5", width, p.clicks, e.Value)
		}
		p.click("Undo now")
		p.click("Save")
		p.saved()
	}
}

// TestConsoleChanges holds that one line stands for a large change, that the list says what was taken back, and that it stands where it was left.
func TestConsoleChanges(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-changes"
	n.patch(t, ns, `{"a":1,"b":1,"c":1}`)
	n.put(t, ns, "a", "2")
	n.put(t, ns, "b", "2")
	changedB := n.newest(t, ns).Revision
	var imported strings.Builder
	for i := range 1200 {
		fmt.Fprintf(&imported, `,"sku/%04d":%d`, i, i)
	}
	n.patch(t, ns, "{"+imported.String()[1:]+"}")
	for i := range 70 {
		n.put(t, ns, "c", fmt.Sprint(i))
	}
	p := b.signedIn(n, adminKey, "#/"+ns)
	p.click("Older changes")
	p.sees("1,200 settings")
	p.until(`document.querySelectorAll('.change').length === 74`)
	p.click("1,200 settings")
	p.sees("sku/0999")
	p.sees("These are the first 1000 of 1,200 settings")
	p.click("1,200 settings")
	p.until(`!document.querySelector('#pane').innerText.includes('sku/')`)

	// After an undo, and after a look at a setting, the list stands where it was.
	top := `Math.round([...document.querySelectorAll('.change')].find(change => change.innerText.includes('1,200 settings')).getBoundingClientRect().top)`
	before := p.value(top)
	undo := fmt.Sprintf("Undo change %d of %s", n.get(t, ns, "a").Revision, ns)
	p.value(`document.querySelector('[aria-label="` + undo + `"]').click()`)
	p.sees("Undo change")
	p.sees("a 2 → 1")
	p.click("Save")
	p.saved()
	p.sees("taken back")
	p.until(top + ` === ` + before)
	p.value(`[...document.querySelectorAll('.change a.key')].at(-1).click()`)
	p.sees("version")
	p.value(`history.back()`)
	p.sees("taken back")
	p.until(top + ` === ` + before)

	// What was changed by others since cannot be taken back, and the page says by whom.
	n.put(t, ns, "b", "3")
	undo = fmt.Sprintf("Undo change %d of %s", changedB, ns)
	p.value(`document.querySelector('[aria-label="` + undo + `"]').click()`)
	p.sees("There is nothing to take back")
	p.sees("ops@test has changed b since")
	p.press("Escape")

	p.click("Last hour")
	p.until(`document.querySelectorAll('.change').length > 0`)
	p.value(`(now => { Date.now = () => now() + 2 * 36e5 })(Date.now)`)
	p.click("Last hour")
	p.click("Last hour")
	p.sees("Nothing has changed in the last hour")
}

// TestConsoleTyped holds that nothing is lost that was typed, and that a mistake in the address does not end the news.
func TestConsoleTyped(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-typed"
	n.put(t, ns, "a", "1")
	key := c.makeKey(ns, `{"role":"admin","principal":"ops@test"}`)
	p := b.signedIn(n, key, "#/"+ns)
	p.expect("400", "401")
	p.click("New")
	p.until(`document.activeElement.ariaLabel === 'Name'`)
	p.paste("X=1\nY=2\n") // not a name
	p.until(`document.querySelector('textarea')?.value === 'X=1\nY=2\n' && document.querySelector('[aria-label=Namespace]').value === '` + ns + `'`)
	p.click("New")
	p.until(`document.activeElement.ariaLabel === 'Name'`)
	p.write("Z=3", false)
	p.press("Enter")
	p.until(`document.querySelector('textarea')?.value === 'X=1\nY=2\nZ=3'`)
	p.sees("3 new settings")
	p.press("Escape")
	p.click("New")
	p.until(`document.activeElement.ariaLabel === 'Name'`)
	p.write("db/new", false)
	c.nodes[1].put(t, ns, "b", "1")
	p.sees("b", "#rows")
	p.press("Enter")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("typed", false)
	p.visit("#/" + ns + "/a")
	p.sees("version 1")
	p.visit("#/" + ns)
	p.sees("Not saved yet: db/new")
	p.click("db/new")
	p.until(`document.querySelector('textarea')?.value === 'typed'`)
	p.value(`document.querySelector('#find').focus()`)
	p.press("Escape") // the search, and not what is typed
	p.until(`document.querySelector('textarea')?.value === 'typed' && document.activeElement.id !== 'find'`)

	// The key ends before it is saved.
	c.dropKey(ns)
	c.known(key, false)
	p.until(`!!document.querySelector('#enter')`) // the page asks every few seconds
	p.write(adminKey, true)
	p.press("Enter")
	p.until(`!document.querySelector('#enter')`)
	p.until(`document.querySelector('textarea')?.value === 'typed'`)
	p.value(`document.querySelector('textarea').focus()`)
	p.save("")
	p.saved()
	if e := n.get(t, ns, "db/new"); e.Value != "typed" {
		t.Errorf("the new key is %+v", e)
	}

	p.value(`location.hash = '#/` + ns + `@99999999'`)
	p.sees("still to come")
	p.click("Back")
	c.nodes[1].put(t, ns, "a", "news")
	p.sees("news", "#rows")
}

// TestConsoleFind holds that one search finds settings everywhere, by name, value and comment, and goes on where a large store is not searched yet.
func TestConsoleFind(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.nodes[0]
	n.put(t, "console-find", "db/host", "db3.internal")
	n.put(t, "console-find", "db/port", "5432")
	n.ask(t, "PUT", keyPath("console-find-other", "url")+"?comment=for+Black+Friday", `{"value":"http://db3.internal/"}`)
	for _, width := range []int{1280, 900, 390} {
		p := b.open(n, "#key="+adminKey, width, 800)
		p.until(`document.activeElement.id === 'find' && document.querySelectorAll('.row').length > 0`)
		p.write("db3.internal", false)
		p.sees("2 found in", "#count")
		p.click("console-find/db/host")
		p.sees("version 1")
		if p.clicks != 1 {
			t.Errorf("at %d pixels it takes %d clicks to find a setting by its value, want 1", width, p.clicks)
		}
		// What was found stays, so that the next one is a click away.
		p.until(`document.querySelector('#find').value === 'db3.internal'`)
		p.value(`document.querySelector('#find').focus()`)
		p.click("console-find-other/url")
		p.sees("http://db3.internal/", "pre")
		p.value(`document.querySelector('#find').focus()`)
		p.click("url http://db3.internal/") // which is open already
		p.until(`document.querySelector('#pane').checkVisibility()`)
		p.value(`document.querySelector('#find').focus()`)
		p.write("FRIDAY console-find", true)
		p.sees("1 found in", "#count")
		p.sees("for Black Friday", "#rows")
		p.write("console-find/port", true)
		p.sees("Nothing found in", "#count")
		p.press("Escape")
		p.until(`document.querySelector('#find').value === '' && document.querySelector('#count').innerText === ''`)
	}

	// While the second page of a search is on its way, the page says so.
	p := b.signedIn(n, adminKey, "")
	p.value(`(ask => {
		const later = new Promise(done => { window.goOn = done })
		window.fetch = async (url, how) => { if (url.includes('find=') && url.includes('cursor=')) await later; return ask(url.replace('limit=200', 'limit=1'), how) }
	})(fetch)`)
	p.write("db3.internal console-find", false)
	p.sees("1 found. Searched", "#count")
	p.value(`goOn()`)
	p.sees("2 found in", "#count")
}

// TestConsoleJobs does everyday jobs from the first page, and counts the clicks.
func TestConsoleJobs(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.nodes[0]
	var env strings.Builder
	for i := range 20 {
		fmt.Fprintf(&env, "SETTING_%d=%d\n", i, i)
	}
	for _, width := range []int{1280, 900, 390} {
		ns := fmt.Sprintf("console-jobs-%d", width)
		p := b.open(n, "#key="+adminKey, width, 800)
		p.expect("400")
		clicks := func(what string, want int) {
			t.Helper()
			if p.clicks != want {
				t.Errorf("at %d pixels it takes %d clicks to %s, want %d", width, p.clicks, what, want)
			}
			p.clicks = 0
			p.visit("#/")
		}
		p.until(`me.role && document.querySelector('#pane').children.length > 0`)

		// A file of 20 lines, into a namespace that the page says is new.
		p.click("New")
		p.click("Paste or upload")
		p.until(`document.activeElement.ariaLabel === 'Namespace'`)
		p.write("no space", false)
		p.sees("A namespace has letters")
		p.write(ns, true)
		p.sees("There is no namespace " + ns + " yet")
		p.value(`document.querySelector('textarea').focus()`)
		p.write("TYPED", false)
		p.sees("there is no =")
		p.write(env.String(), true)
		p.sees("20 new settings")
		p.click("Review")
		p.sees("is new. Saving makes it")
		p.click("Save")
		p.saved()
		if e := n.get(t, ns, "SETTING_19"); e.Value != "19" {
			t.Errorf("the file has made %+v", e)
		}
		clicks("paste a file of 20 lines", 4)

		// Another name. The type stays, and each name leads to the other.
		if a := n.ask(t, "PUT", keyPath(ns, "old/limits")+"?raw&type=yaml", "max: 3"); a.status != http.StatusCreated {
			t.Fatal(a)
		}
		p.value(`document.querySelector('#find').focus()`)
		p.write(ns+"/old", true)
		p.click(ns + "/old/limits")
		p.click("Rename")
		p.write("a//b", true)
		p.sees("there must be a name")
		p.write("new/limits", true)
		p.click("Review")
		p.click("Save")
		p.saved()
		p.sees("max: 3", "pre")
		if e := n.get(t, ns, "new/limits"); e.Value != "max: 3" || e.Type != "yaml" {
			t.Errorf("the renamed setting is %+v", e)
		}
		clicks("rename a setting", 4)
		p.visit("#/" + ns + "/new/limits")
		p.sees("was called old/limits")
		p.click("old/limits")
		p.sees("now called new/limits")
	}

	// What is true or false is a switch.
	n.patch(t, "console-jobs", `{"features/a":false,"features/b":true,"c":"3"}`)
	p := b.signedIn(n, adminKey, "#/console-jobs/features/a")
	p.sees("version 1")
	p.click("features/a")
	p.sees("Switch on console-jobs/features/a")
	p.click("Save")
	p.saved()
	p.until(`document.querySelector('[role=switch]').ariaChecked === 'true'`)

	// Some settings go to another namespace, and are deleted here.
	p.visit("#/console-jobs")
	p.click("Copy or delete")
	p.sees("Choose what to copy")
	p.fill(`[aria-label="Only names with"]`, "feat")
	p.click("All of these")
	p.sees("settings chosen")
	p.fill(`[aria-label=Namespace]`, "console-jobs-copy")
	p.sees("There is no namespace console-jobs-copy yet")
	p.click("Copy…")
	p.sees("console-jobs-copy is new")
	n.put(t, "console-jobs", "features/b", "not reviewed")
	p.click("Save")
	p.saved()
	p.until(`location.hash === '#/console-jobs-copy' && list.names.length === 2`)
	if e := n.get(t, "console-jobs-copy", "features/b"); e.Value != "true" {
		t.Errorf("the page has copied %s, and shown true", e.Value)
	}
	p.visit("#/-/choose/console-jobs")
	p.sees("Choose what to copy")
	p.click("Choose features/a")
	p.click("Choose features/b")
	p.click("Delete…")
	p.sees("true → deleted")
	p.click("Delete")
	p.saved()
	p.until(`location.hash === '#/console-jobs' && list.names.join() === 'c'`)

	p.click("Delete namespace")
	p.sees("with all that is in it")
	p.until(`!document.querySelector('#pane').innerText.includes('It stays')`) // a namespace that is gone does not come back by itself
	p.click("Delete")
	p.until(`location.hash === '#/' && !spaces.has('console-jobs')`)
	if a := n.ask(t, "GET", "/api/v1/namespaces/console-jobs?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("the namespace is still there: %v", a)
	}
}

// TestConsoleKeys makes an API key and revokes it.
func TestConsoleKeys(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	p := b.signedIn(c.nodes[0], adminKey, "#/-/keys")
	p.sees("in the configuration file")
	p.value(`document.querySelector('[aria-label="Name of the key"]').focus()`)
	p.write("console keys", true)
	p.sees("The name has letters")
	p.write("console-keys", true)
	p.value(`document.querySelector('[aria-label="Namespaces of the key"]').focus()`)
	p.write("console-*", true)
	p.press("Enter")
	p.sees("Reads console-*")
	p.click("Make")
	p.sees("Copy it now")
	key := p.value(`document.querySelector('[aria-label="API key"]').innerText`)
	c.known(key, true)
	p.click("All API keys")
	p.click("Revoke console-keys")
	p.sees("refused at once")
	p.expect("404")
	p.value(`(ask => { window.fetch = async (url, how) => { if (how?.method === 'DELETE') await ask(url, how); return ask(url, how) } })(fetch), 0`)
	p.click("Revoke")
	p.until(`!document.querySelector('#pane').innerText.includes('console-keys') && document.querySelector('#pane').innerText.includes('New API key')`)
	c.known(key, false)

	p = b.signedIn(c.nodes[0], readerKey, "#/-/keys")
	p.sees("Only somebody whose key may change everything")
}

// TestConsoleFiles holds that a downloaded namespace can be changed and uploaded.
func TestConsoleFiles(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.nodes[0]
	n.patch(t, "console-files", `{"big":12345678901234567890.10,"list":[1, 2],"text":"a\"b","on":true}`)
	n.ask(t, "PUT", keyPath("console-files", "quoted")+"?raw&type=json", `"hello"`)
	p := b.signedIn(n, adminKey, "#/console-files")
	p.value(`(() => {
		const make = URL.createObjectURL
		URL.createObjectURL = blob => { window.file = blob; return make(blob) }
		URL.revokeObjectURL = () => { window.isRevoked = true }
	})()`)
	p.click("Download")
	p.until(`!!window.file`)
	if p.value(`new Promise(requestAnimationFrame).then(() => !!window.isRevoked)`) == "true" {
		t.Error("the file is gone before every browser has read it")
	}
	text := p.value(`window.file.text()`)
	n.patch(t, "console-files-copy", `{"old":1}`)
	p.visit("#/-/upload/console-files-copy")
	p.write("{", false)
	p.expect("400")
	p.press("Ctrl+Enter")
	p.until(`document.querySelector('.bad-text').textContent !== ''`)
	p.value(`document.querySelector('textarea').focus()`)
	p.write(text, true)
	p.press("Ctrl+Enter")
	p.sees(": 5 settings")
	p.press("Ctrl+Enter")
	p.saved()
	if e := n.get(t, "console-files-copy", "quoted"); e.Value != `"hello"` {
		t.Errorf("a JSON string came back as %s", e.Value)
	}
	for _, key := range []string{"big", "list", "text", "on"} {
		if a, b := n.get(t, "console-files", key), n.get(t, "console-files-copy", key); a.Value != b.Value || a.Type != b.Type {
			t.Errorf("%s was %s %s and came back as %s %s", key, a.Type, a.Value, b.Type, b.Value)
		}
	}

	// A .env file, with all its faults, and then with what other programs read in another way.
	p.visit("#/-/upload/console-files")
	p.value(`document.querySelector('[aria-label=Namespace]').focus()`)
	p.write("console-files-env", true)
	p.value(`document.querySelector('textarea').focus()`)
	p.write("A: 1\nB=$HOME\nC\n", false)
	p.expect("400")
	p.press("Ctrl+Enter")
	p.sees("in line 1 write NAME=VALUE")
	p.sees("in line 3 there is no =")
	p.value(`document.querySelector('textarea').focus()`)
	p.write("A=1\nB=$HOME\n", true)
	p.press("Ctrl+Enter")
	p.sees(": 2 settings")
	p.sees("in line 2 nothing is expanded")
	p.click("15 min")
	p.press("Escape", "Ctrl+Enter") // back and forth
	p.sees("goes back by itself")
	p.click("For good")
	p.press("Ctrl+Enter")
	p.saved()
	if e := n.get(t, "console-files-env", "B"); e.Value != "$HOME" {
		t.Errorf("the uploaded file has made %+v", e)
	}

	// Windows writes some files in UTF-16.
	p.visit("#/-/upload/console-files-env")
	p.value(`(() => {
		const input = document.querySelector('input[type=file]'), files = new DataTransfer()
		files.items.add(new File([new Uint8Array([255, 254, 67, 0, 61, 0, 51, 0])], 'web.env'))
		input.files = files.files
		input.dispatchEvent(new Event('change'))
	})()`)
	p.until(`document.querySelector('textarea').value === 'C=3'`)
}

// TestConsoleSecrets: passwords that are typed or pasted become secrets, which the page never shows and never makes readable.
func TestConsoleSecrets(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), common(t).nodes[0]
	s := newShell(t, adminKey, n)
	p := b.signedIn(n, adminKey, "#/console-secrets/DB_PASSWORD")
	p.expect("409", "412")
	p.click("Create")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("hunter2 ", false)
	p.sees("8 characters, the last one is a blank")
	p.press("Ctrl+Enter")

	// Nobody has a private key yet. What was typed waits, but not where the browser keeps things.
	p.sees(`confman set console-secrets AGE_RECIPIENTS="$(confman -keygen age)"`)
	p.until(`document.querySelector('textarea').value === 'hunter2 ' && !JSON.stringify({...sessionStorage, ...localStorage}).includes('hunter2')`)
	s.ok("set", "console-secrets", "AGE_RECIPIENTS="+s.recipient("age.key"))
	p.press("Ctrl+Enter")
	p.sees("new secret, 8 characters, the last one is a blank")
	p.press("Ctrl+Enter")
	p.saved()
	p.sees("(sealed)", "#rows")
	opened := func(key, want string) {
		t.Helper()
		if !isSealed(n.get(t, "console-secrets", key).Value) {
			t.Errorf("everybody can read %s", key)
		}
		if got := s.ok("get", "console-secrets", key); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
	opened("DB_PASSWORD", "hunter2 ")

	// Another one takes its place, also if somebody was faster.
	p.click("Replace")
	p.until(`document.activeElement.tagName === 'TEXTAREA' && document.activeElement.value === '' && document.querySelector('[role=switch]').disabled`)
	p.write("hunter3", false)
	s.saying("sealed", "hunter4", "set", "console-secrets", "-secret", "DB_PASSWORD")
	p.save("")
	p.sees("Somebody has changed this setting meanwhile")
	p.save("")
	p.saved()
	opened("DB_PASSWORD", "hunter3")

	// In a file only some settings are secrets.
	p.visit("#/-/upload/console-secrets")
	p.write("DB_PASSWORD=hunter5\nPORT=5432\nAPI_TOKEN='hunter 6 '\nLICENCE=hunter7\n", false)
	p.until(`[...document.querySelectorAll('[role=switch]')].map(box => box.checked).join() === 'true,false,true,false'`)
	p.click("Secret: LICENCE")
	p.sees("3 new settings, 1 changed")
	p.press("Ctrl+Enter")
	p.sees("API_TOKEN new secret, 9 characters, the last one is a blank")
	p.sees("PORT new 5432")
	if seen := p.value(`document.body.innerText`); strings.Contains(seen, "BEGIN AGE") || strings.Contains(seen, "hunter") {
		t.Errorf("the page shows %s", seen)
	}
	p.click("Save")
	p.saved()
	for key, want := range map[string]string{"DB_PASSWORD": "hunter5", "API_TOKEN": "hunter 6 ", "LICENCE": "hunter7"} {
		opened(key, want)
	}
	if e := n.get(t, "console-secrets", "PORT"); e.Value != "5432" {
		t.Errorf("PORT is %s", e.Value)
	}

	// What somebody has chosen is chosen still after he has looked at another page. What else is a secret already is known also to whoever is quick.
	p.visit("#/-/upload/console-secrets")
	p.write("BADGE=hunter9\nCOLOUR=red\n", false)
	p.click("Secret: BADGE")
	p.visit("#/console-secrets/PORT")
	p.sees("5432")
	p.visit("#/-/upload/console-secrets")
	p.until(`[...document.querySelectorAll('[role=switch]')].map(box => box.checked).join() === 'true,false'`)
	p.write("LICENCE=hunter7\n", false)
	p.press("Ctrl+Enter")
	p.sees("LICENCE (sealed) → secret, 7 characters")
	p.press("Escape")
	p.press("Escape")

	// A setting that a colleague makes a secret meanwhile gets what was typed, as a secret. Its old value cannot come back.
	n.put(t, "console-secrets", "LATE", "visible")
	p.visit("#/console-secrets/LATE")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.value(`document.activeElement.select()`)
	p.write("hunter10", false)
	s.saying("its old value stays in the history", "hunter11", "set", "console-secrets", "-secret", "LATE")
	p.save("")
	p.click("Review mine over theirs")
	p.sees("secret, 8 characters")
	p.press("Ctrl+Enter")
	p.saved()
	opened("LATE", "hunter10")
	if seen := p.value(`document.querySelector('.past-of').innerText`); strings.Contains(seen, "Put back visible") {
		t.Errorf("the page offers to make a secret readable: %s", seen)
	}

	// What is a secret stays one, whatever its name is.
	p.visit("#/-/upload/console-secrets")
	p.write("LICENCE=hunter8\n", false)
	p.until(`document.querySelector('[role=switch]').disabled && document.querySelector('[role=switch]').checked`)
	p.press("Ctrl+Enter")
	p.sees("secret, 7 characters")
	p.press("Ctrl+Enter")
	p.saved()
	opened("LICENCE", "hunter8")

	// A copy leaves secrets as they are, and who can read them.
	readers := n.get(t, "console-secrets", "AGE_RECIPIENTS").Value
	n.patch(t, "console-secrets-dev", `{"AGE_RECIPIENTS":"others","DB_PASSWORD":"plain","PORT":1}`)
	p.visit("#/-/choose/console-secrets-dev")
	p.click("All of these")
	p.fill(`[aria-label=Namespace]`, "console-secrets")
	p.click("Copy…")
	p.sees("This stays as it is: DB_PASSWORD is a secret")
	p.click("Save")
	p.saved()
	for key, want := range map[string]string{"AGE_RECIPIENTS": readers, "PORT": "1"} {
		if e := n.get(t, "console-secrets", key); e.Value != want {
			t.Errorf("after the copy %s is %s, want %s", key, e.Value, want)
		}
	}
	opened("DB_PASSWORD", "hunter5")
}

// TestConsoleRoles holds that a reader is shown nothing that writes, and a limited key only what is its own.
func TestConsoleRoles(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.nodes[0]
	n.put(t, "console-roles", "a", "1")
	n.put(t, "console-roles-other", "a", "1")
	p := b.signedIn(n, readerKey, "#/console-roles/a")
	p.sees("version 1")
	for _, word := range []string{"Edit", "Delete", "New", "Undo", "Upload", "Put back"} {
		if p.value(fmt.Sprintf(`[...document.querySelectorAll('button, a')].some(e => e.offsetParent && e.innerText.startsWith(%s))`, quoted(word))) == "true" {
			t.Errorf("a reader sees %s", word)
		}
	}
	a := n.ask(t, "PUT", "/api/v1/keys/console-limited", `{"role":"admin","namespaces":["console-roles"]}`)
	var made struct{ Key string }
	if err := json.Unmarshal(a.body, &made); err != nil || made.Key == "" {
		t.Fatalf("a new key: %v", a)
	}
	until(t, patience, func() error {
		if a, err := do("GET", n.url+"/api/v1/whoami", made.Key, ""); err != nil || a.status != 200 {
			return fmt.Errorf("%v %v", a, err)
		}
		return nil
	})
	p = b.signedIn(n, made.Key, "")
	p.until(`document.querySelectorAll('.row').length === 1`)
	p.until(`document.querySelectorAll('article.change').length === 1`)
	p.visit("#/console-roles-other")
	p.sees("Your API key is not for the namespace")

	// With a second right it reads the others too, and writes only its own.
	n.ask(t, "PUT", "/api/v1/keys/console-limited", `{"role":"admin","namespaces":["console-roles"],"reads":["*"]}`)
	for ns, writes := range map[string]string{"console-roles": "true", "console-roles-other": "false"} {
		p = b.signedIn(n, made.Key, "#/"+ns+"/a")
		p.sees("version 1")
		if got := p.value(`!!document.getElementById('edit')`); got != writes {
			t.Errorf("who may write console-roles and read all is shown Edit in %s: %s", ns, got)
		}
	}
	p.visit("#/console-roles/a")
	p.click("Edit")
}

// TestConsoleWatches holds that a change made elsewhere shows at once, and disturbs nobody who writes.
func TestConsoleWatches(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-watches"
	n.patch(t, ns, `{"a":"1","b":"1"}`)
	p := b.signedIn(n, adminKey, "#/"+ns)
	p.until(`document.querySelector('#live').className === 'on'`)
	c.nodes[1].put(t, ns, "c/new", "fresh")
	p.sees("fresh", "#rows")
	p.sees("c/new")
	c.nodes[1].delete(t, ns, "a")
	p.until(`document.querySelectorAll('.row').length === 2`)
	p.visit("#/" + ns + "/b")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("typed", true)
	c.nodes[1].put(t, ns, "b", "2")
	p.sees("2", "#rows")
	p.until(`document.querySelector('textarea').value === 'typed'`)
	p.expect("404", "412")
	c.nodes[1].delete(t, ns, "b")
	c.nodes[1].delete(t, ns, "c/new")
	c.nodes[1].ask(t, "DELETE", "/api/v1/namespaces/"+ns, "")
	p.until(`!spaces.has('` + ns + `')`)
	p.save("")
	p.sees("Somebody deleted this setting")
}

// TestConsoleTrue holds that looking at a value does not change it, and that a save ends with the truth, whatever a proxy makes of it.
func TestConsoleTrue(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n, ns := c.nodes[0], "console-true"
	n.patch(t, ns, `{"windows":"one\r\ntwo\r\n"}`)
	p := b.signedIn(n, adminKey, "#/"+ns+"/windows")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA' && document.querySelector('#pane button.main').disabled`)
	p.press("Escape")
	p.sees("version 1")
	p.until(`drafts.size === 0`)
	save := func(value, want string) {
		t.Helper()
		p.click("Edit")
		p.until(`document.activeElement.tagName === 'TEXTAREA'`)
		p.write(value, true)
		p.save("")
		if want != "" {
			p.sees(want)
			p.press("Escape", "Escape")
			return
		}
		p.saved()
		p.until(`!document.querySelector('#pane').inert`)
	}
	save("one\nTWO\n", "")
	if e := n.get(t, ns, "windows"); e.Value != "one\r\nTWO\r\n" {
		t.Errorf("the page has saved %q", e.Value)
	}

	// Of a large value one part can be typed in at a time, and the others stay as they are.
	large := strings.Repeat("0123456789ü\n", 75_000)
	n.put(t, ns, "large", large+"last\n"+large[:130])
	p.visit("#/" + ns + "/large")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA' && document.activeElement.value.length < 1e5`)
	p.click("Find in the text")
	p.write("first", false)
	p.press("Escape") // clears only the search
	p.write("last", false)
	p.press("Enter")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("LAST", false)
	p.press("Ctrl+Enter")
	p.sees("74,997 lines the same")
	p.click("Save")
	p.saved()
	if e := n.get(t, ns, "large"); e.Value != large+"LAST\n"+large[:130] {
		t.Errorf("the large value has %d bytes, want %d, or differs in other ways", len(e.Value), len(large)+135)
	}
	p.visit("#/" + ns + "/windows")

	// A proxy loses the answer, sends the request twice, or answers itself.
	p.expect("412")
	p.value(`window.real = fetch, window.fetch = (url, how) => how?.method === 'PUT' ? proxy(url, how) : real(url, how), 0`)
	p.value(`window.page504 = () => new Response('<h1>Gateway Time-out</h1>', {status: 504, headers: {'Retry-After': '1'}}), 0`)
	p.value(`window.proxy = async (url, how) => { await real(url, how); return page504() }, 0`)
	save("three", "")
	p.value(`window.proxy = async (url, how) => { await real(url, how); return real(url, how) }, 0`)
	save("four", "")
	p.value(`window.proxy = async () => page504(), 0`)
	save("five", "It was not saved")
	p.value(`window.proxy = async () => new Response('<h1>Sign in</h1>', {status: 403}), 0`)
	save("six", "something before it: 403")
	if e := n.get(t, ns, "windows"); e.Value != "four" || e.Version != 4 {
		t.Errorf("after all that it is %+v, want version 4, four", e)
	}
	p.value(`window.proxy = async (url, how) => {
		const answer = await real(url, how), headers = new Headers(answer.headers)
		headers.delete('ETag')
		return new Response(answer.body, {status: answer.status, headers})
	}, 0`)
	p.visit("#/" + ns)
	p.click("Undo")
	p.click("Save")
	p.sees("a proxy removes the ETag")

	// While a list is on its way, the heading names the one that is there.
	n.put(t, ns+"-late", "a", "1")
	p = b.signedIn(n, adminKey, "#/"+ns)
	p.value(`window.real = fetch, window.fetch = (url, how) => url.includes('-late') ? new Promise(() => {}) : real(url, how), location.hash += '-late', 0`)
	heading := p.value(`import('./console/follow.js').then(({check}) => check()).then(() => document.querySelector('#where').innerText)`)
	if !strings.Contains(heading, ns) || strings.Contains(heading, "late") {
		t.Errorf("above the list of %s stands %q", ns, heading)
	}
}

// TestConsoleEverybody lets axe-core look at each view, in light and dark, and in the past.
func TestConsoleEverybody(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	dir := t.TempDir()
	install(t, dir, "npm", "install", "axe-core@4.14.1")
	n, ns := c.nodes[0], "console-everybody"
	n.patch(t, ns, `{"a/one":1,"text":"one\ntwo\n","json":"{\"a\":[1,2],\"long\":\"0123456789012345678901234567890123456789\"}"}`)
	first := n.newest(t, ns).Revision
	n.ask(t, "PUT", keyPath(ns, "a/one")+"?revert=1h&comment=see+https://example.com/1.", `{"value":2}`)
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
	b, c := openBrowser(t), common(t)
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
		n.ask(t, "PATCH", "/api/v1/config/"+ns+"?comment=open+every+day+until+Christmas,+as+decided+on+Monday", `{"OPENING_HOURS":"Mo-Sa 9:00-18:00","FEATURES":"`+ns+`"}`)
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
	b, c := openBrowser(t), common(t)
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
	b, c := openBrowser(t), common(t)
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
	b, c := openBrowser(t), common(t)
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
	until(t, patience, func() error { // as somebody would who reads what the page says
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
	c.ready()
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
	until(t, patience, func() error {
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
		c.ready()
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
	c.ready()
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

// TestConsoleLogin: people sign in on the page with the company's login, and let a terminal act for them. No key and no code stays in an address.
func TestConsoleLogin(t *testing.T) {
	t.Parallel()
	b := openBrowser(t)
	c, address, _ := startLogins(t, staff{"ana": {ID: "1", Username: "ana", Password: "secret", Email: "ana@acme.com", EmailVerified: true}})
	at, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	n := &node{id: "proxy", url: address, api: at.Host}
	c.nodes[0].put(t, "shop", "k", "v")
	s := newShell(t, adminKey, c.nodes...)
	if code, _, log := s.call("", "key", "add", "staff", "-role", "admin", "-from", "zitadel", "email=*@acme.com"); code != 0 {
		t.Fatal(log)
	}
	signIn := func(p *tab) {
		t.Helper()
		p.until(`!!document.querySelector('[name=username]')`)
		p.value(`document.querySelector('[name=username]').value = 'ana', document.querySelector('[name=password]').value = 'secret', document.forms[0].requestSubmit(), 0`)
	}

	p := b.open(n, "#/shop", 1280, 800)
	p.expect("a request to http://127.0.0.1:", "favicon.ico", "401") // to the provider
	p.click("Sign in with zitadel")
	signIn(p)
	p.sees("ana@acme.com admin", "#who")
	if at := p.value(`location.href`); at != address+"/#/shop" {
		t.Errorf("after the login the page is at %s", at)
	}

	// A link with somebody else's code signs nobody in.
	stranger := b.open(n, "#signed-in?code=login_x&actor=eve&until=2030-01-01T00:00:00Z", 1280, 800)
	stranger.sees("Let a terminal act as eve until ", "#enter")

	link := regexp.MustCompile(`http://\S+/login\?\S+issuer=zitadel`)
	home := newHome(t)
	code, out := home.terminal(func(printed string) string {
		to := link.FindString(printed)
		if !strings.Contains(printed, "API key: ") || to == "" {
			return ""
		}
		other := b.open(n, "", 1280, 800)
		other.expect("a request to http://127.0.0.1:", "favicon.ico")
		other.until(`document.activeElement.ariaLabel === 'API key'`)
		other.value(`location.assign(` + quoted(to) + `), 0`)
		signIn(other)
		other.sees("Let a terminal act as ana@acme.com until ", "#enter")
		if at := other.value(`location.href`); at != address+"/#/" {
			t.Errorf("the code stays in the address %s", at)
		}
		other.click("Show the code")
		return other.value(`document.querySelector('[aria-label=Code]').innerText`) + "\n"
	}, "login", address)
	if code != 0 || !strings.Contains(out, "you are ana@acme.com (role admin") {
		t.Errorf("confman login: exit status %d, %s", code, out)
	}

	// Who is signed out everywhere signs in again, and is where he was.
	p.visit("#/-/keys")
	p.sees("Has signed in, and may do what staff may")
	if code, _, log := s.call("", "key", "rm", "ana@acme.com"); code != 0 {
		t.Fatal(log)
	}
	p.sees("sign in again", "#wrong")
	p.click("Sign in with zitadel")
	signIn(p)
	p.sees("Has signed in, and may do what staff may")
}

// TestConsoleModules: a module of the console imports only modules below it, in the order in which console.js names them.
func TestConsoleModules(t *testing.T) {
	t.Parallel()
	var modules []string
	for _, line := range regexp.MustCompile(`(?m)^//   (\w+\.js) `).FindAllStringSubmatch(text(t, "console/console.js"), -1) {
		modules = append(modules, line[1])
	}
	files, err := filepath.Glob("console/*.js")
	if err != nil || len(files) != len(modules) {
		t.Errorf("console.js names %q, and there are %q: %v", modules, files, err)
	}
	for i, name := range modules {
		for _, from := range regexp.MustCompile(`(?m)^import .* from './(.*)'$`).FindAllStringSubmatch(text(t, "console/"+name), -1) {
			if !slices.Contains(modules[i+1:], from[1]) {
				t.Errorf("%s imports %s, which is not below it", name, from[1])
			}
		}
	}
}
