//go:build integration

// Tests of the web UI, in Chromium and Node.js.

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

// TestConsoleSignIn holds that a wrong key is refused, that a right one opens the page, and that the link of a new node does the same.
func TestConsoleSignIn(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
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
		const early = Response.json({detail: 'loading API keys'}, {status: 503, headers: {'Confman-Node': 'node1'}}), answers = [early]
		window.fetch = async (url, how) => url.endsWith('whoami') && answers.pop() || ask(url, how)
	})(fetch)`})
	p.call(p.session, "Page.reload", nil)
	p.sees("loading API keys", "#say")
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
	b, n := openBrowser(t), sharedCluster(t).nodes[0]
	var made struct{ Key string }
	if err := json.Unmarshal(n.request(t, "PUT", "/api/v1/keys/console-link", `{"role":"reader"}`).body, &made); err != nil {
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
	eventually(t, waitTimeout, func() error { // a bar that comes above this one moves it away from under the mouse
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
	b, c := openBrowser(t), sharedCluster(t)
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
	if e := n.lastEvent(t, "console-writes"); e.Comment != "first & only <b>" || e.Actor != "ops@test" {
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
	if a := n.request(t, "GET", "/api/v1/namespaces/console-writes?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("the namespace is still there: %v", a)
	}
}

// TestConsoleRules: a value that breaks a rule is refused before it is reviewed, and what was typed stays.
func TestConsoleRules(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.leader()
	n.request(t, "PATCH", "/api/v1/config/console-ruled", `{"POOL":20,"DEBUG":false}`)
	n.request(t, "PATCH", "/api/v1/config/console.rules", `{"RULES_FOR":"console-ruled","POOL":"1..100","DEBUG":"false"}`)
	p := b.signedIn(n, adminKey, "#/console-ruled/POOL")
	p.expect("422")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("200", true)
	p.press("Ctrl+Enter")
	p.sees("POOL must be 1..100 (rule in console.rules); nothing was changed")
	p.write("30", true)
	p.save("")
	p.saved()
	if e := n.get(t, "console-ruled", "POOL"); e.Value != "30" || e.Version != 2 {
		t.Errorf("the page has saved %+v", e)
	}

	p.visit("#/console-ruled/DEBUG")
	p.until(`!!document.querySelector('#pane [role=switch]')`)
	p.value(`document.querySelector('#pane [role=switch]').click()`)
	p.sees("DEBUG must be false (rule in console.rules)", "#say")
	p.visit("#/-/upload/console-ruled")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("POOL=many\n", true)
	p.press("Ctrl+Enter")
	p.sees("POOL must be 1..100 (rule in console.rules)")
}

// TestConsoleConflict holds that nobody overwrites anybody, and that what was typed stays.
func TestConsoleConflict(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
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
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-past"
	n.patch(t, ns, `{"a":1,"b":2,"c":3,"d":4}`)
	first := n.lastEvent(t, ns).Revision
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
	begin := n.lastEvent(t, busy).Revision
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
	b, c := openBrowser(t), sharedCluster(t)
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
	n.request(t, "PUT", keyPath(ns, "level")+"?revert=2s", `{"value":"trace"}`)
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
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-programs"
	n.put(t, ns, "LEVEL", "1")
	s := newShell(t, adminKey, c.nodes[1])
	v := s.startService(ns, "--", "sh", "-c", noteScript)
	w := s.newTerminalSession("confman run " + ns)
	w.typeKeys("$RUN bash --norc\n")
	s.waitForPrograms(ns, `bash@\S+ .* next-start`)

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
	v.waitForNote("2")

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
	v.waitForNote("2")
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
	b, c := openBrowser(t), sharedCluster(t)
	n, ns := c.nodes[0], "console-typed"
	n.put(t, ns, "a", "1")
	key := c.putAPIKey(ns, `{"role":"admin","principal":"ops@test"}`)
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
	c.deleteAPIKey(ns)
	c.waitKeyKnown(key, false)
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
	p.sees("does not exist yet")
	p.click("Back")
	c.nodes[1].put(t, ns, "a", "news")
	p.sees("news", "#rows")
}

// TestConsoleFind holds that one search finds settings everywhere, by name, value and comment, and goes on where a large store is not searched yet.
func TestConsoleFind(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	n.put(t, "console-find", "db/host", "db3.internal")
	n.put(t, "console-find", "db/port", "5432")
	n.request(t, "PUT", keyPath("console-find-other", "url")+"?comment=for+Black+Friday", `{"value":"http://db3.internal/"}`)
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
	b, c := openBrowser(t), sharedCluster(t)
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
		p.sees("missing =")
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
		if a := n.request(t, "PUT", keyPath(ns, "old/limits")+"?raw&type=yaml", "max: 3"); a.status != http.StatusCreated {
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
	if a := n.request(t, "GET", "/api/v1/namespaces/console-jobs?consistent", ""); a.status != http.StatusNotFound {
		t.Errorf("the namespace is still there: %v", a)
	}
}

// TestConsoleKeys makes an API key and revokes it.
func TestConsoleKeys(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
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
	c.waitKeyKnown(key, true)
	p.click("All API keys")
	p.click("Revoke console-keys")
	p.sees("refused at once")
	p.expect("404")
	p.value(`(ask => { window.fetch = async (url, how) => { if (how?.method === 'DELETE') await ask(url, how); return ask(url, how) } })(fetch), 0`)
	p.click("Revoke")
	p.until(`!document.querySelector('#pane').innerText.includes('console-keys') && document.querySelector('#pane').innerText.includes('New API key')`)
	c.waitKeyKnown(key, false)

	p = b.signedIn(c.nodes[0], readerKey, "#/-/keys")
	p.sees("Only somebody whose key may change everything")
}

// TestConsoleFiles holds that a downloaded namespace can be changed and uploaded.
func TestConsoleFiles(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.nodes[0]
	n.patch(t, "console-files", `{"big":12345678901234567890.10,"list":[1, 2],"text":"a\"b","on":true}`)
	n.request(t, "PUT", keyPath("console-files", "quoted")+"?raw&type=json", `"hello"`)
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
	p.sees("line 1: use NAME=VALUE")
	p.sees("line 3: missing =")
	p.value(`document.querySelector('textarea').focus()`)
	p.write("A=1\nB=$HOME\n", true)
	p.press("Ctrl+Enter")
	p.sees(": 2 settings")
	p.sees("which is not expanded")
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
	b, n := openBrowser(t), sharedCluster(t).nodes[0]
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
	s.mustRun("set", "console-secrets", "AGE_RECIPIENTS="+s.newAgeKey("age.key"))
	p.press("Ctrl+Enter")
	p.sees("new secret, 8 characters, the last one is a blank")
	p.press("Ctrl+Enter")
	p.saved()
	p.sees("(sealed)", "#rows")
	opened := func(key, want string) {
		t.Helper()
		if !isEncrypted(n.get(t, "console-secrets", key).Value) {
			t.Errorf("everybody can read %s", key)
		}
		if got := s.mustRun("get", "console-secrets", key); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
	opened("DB_PASSWORD", "hunter2 ")

	// Another one takes its place, also if somebody was faster.
	p.click("Replace")
	p.until(`document.activeElement.tagName === 'TEXTAREA' && document.activeElement.value === '' && document.querySelector('[role=switch]').disabled`)
	p.write("hunter3", false)
	s.okWithStderr("sealed", "hunter4", "set", "console-secrets", "-secret", "DB_PASSWORD")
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
	s.okWithStderr("remains unencrypted in the history", "hunter11", "set", "console-secrets", "-secret", "LATE")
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
	b, c := openBrowser(t), sharedCluster(t)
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
	a := n.request(t, "PUT", "/api/v1/keys/console-limited", `{"role":"admin","namespaces":["console-roles"]}`)
	var made struct{ Key string }
	if err := json.Unmarshal(a.body, &made); err != nil || made.Key == "" {
		t.Fatalf("a new key: %v", a)
	}
	eventually(t, waitTimeout, func() error {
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
	n.request(t, "PUT", "/api/v1/keys/console-limited", `{"role":"admin","namespaces":["console-roles"],"reads":["*"]}`)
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
	b, c := openBrowser(t), sharedCluster(t)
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
	c.nodes[1].request(t, "DELETE", "/api/v1/namespaces/"+ns, "")
	p.until(`!spaces.has('` + ns + `')`)
	p.save("")
	p.sees("Somebody deleted this setting")
}

// TestConsoleTrue holds that looking at a value does not change it, and that a save ends with the truth, whatever a proxy makes of it.
func TestConsoleTrue(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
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

// TestConsoleLogin: people sign in on the page with the company's login, and let a terminal act for them. No key and no code stays in an address.
func TestConsoleLogin(t *testing.T) {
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
	home := newHomeShell(t)
	code, out := home.runInTerminal(func(printed string) string {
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

	// Who is signed out signs in again, and is where he was.
	p.visit("#/-/keys")
	p.sees("Has signed in, and may do what staff may")
	if code, _, log := s.run("", "key", "rm", "ana@acme.com"); code != 0 {
		t.Fatal(log)
	}
	p.sees("sign in again", "#wrong")
	p.click("Sign in with zitadel")
	signIn(p)
	p.sees("Has signed in, and may do what staff may")
}

// askMoments is JavaScript that answers what the page takes each of the cases for, in the present time zone.
const askMoments = `({momentOf, secondsUntil}) => cases.map(({Words, Now}) =>
	({Past: momentOf(Words, new Date(Now)), Ahead: String(secondsUntil(Words, new Date(Now), new Date(Now)))}))`

// checkMomentsOnPage compares what the page takes the words of the table for. ask runs askMoments in a time zone.
func checkMomentsOnPage(t *testing.T, ask func(zone, cases string) (answers string)) {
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
		var answers []struct {
			Past  *string
			Ahead string
		}
		if err := json.Unmarshal([]byte(ask(zone, string(cases))), &answers); err != nil || len(answers) != len(all) {
			t.Fatalf("%d answers for %s, want %d: %v", len(answers), zone, len(all), err)
		}
		for i, m := range all {
			past, ahead := "-", "-"
			if answer := answers[i].Past; answer != nil && *answer == "" { // now
				past = m.format(m.Now)
			} else if answer != nil {
				past = m.formatPast(t, *answer)
			}
			if seconds, err := time.ParseDuration(answers[i].Ahead + "s"); err == nil {
				ahead = m.format(m.Now.Add(seconds))
			}
			wantPast, _, _ := strings.Cut(m.past, " to ") // the page asks for no ends
			if then, err := time.Parse(timeCaseLayout, wantPast); err == nil && then.After(m.Now) {
				wantPast = "-" // and has nothing to show of what is to come
			}
			if past != wantPast || ahead != m.future {
				t.Errorf("%q at %v is %s | %s for the page, want %s | %s", m.Words, m.Now, past, ahead, wantPast, m.future)
			}
		}
	}
}

// TestMomentsOnPage: the page takes the same words as the commands.
func TestMomentsOnPage(t *testing.T) {
	t.Parallel()
	node := requireTool(t, "node")
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "moment.mjs"), text(t, "console/moment.js"))
	checkMomentsOnPage(t, func(zone, cases string) string {
		writeFile(t, filepath.Join(dir, "test.mjs"), fmt.Sprintf("import * as moment from './moment.mjs'\nconst cases = %s\nconsole.log(JSON.stringify((%s)(moment)))", cases, askMoments))
		cmd := exec.Command(node, "test.mjs")
		cmd.Dir, cmd.Env = dir, []string{"TZ=" + zone}
		answers, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %s", err, answers)
		}
		return string(answers)
	})
}

// TestConsoleBelowPath opens the pages below a path, and saves a setting through a proxy that weakens tags.
func TestConsoleBelowPath(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), sharedCluster(t)
	n := c.followers()[0]
	proxy := startProxy(t, n, `W/"%s"`)
	n.put(t, "console-proxy", "k", "one")
	p := b.signedIn(proxy, adminKey, "#/console-proxy/k")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("two", true)
	p.save("through a proxy")
	p.saved()
	if e := n.get(t, "console-proxy", "k"); e.Value != "two" {
		t.Errorf("the page has saved %+v", e)
	}
	p.click("Put back one")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.saved()

	docs := b.open(proxy, "swagger", 1280, 900)
	docs.expect("data:") // small images in the style sheet
	docs.until(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .opblock-summary-control'))`)
	docs.until(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .try-out__btn'))`)
	docs.until(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .execute'))`)
	docs.sees("healthy", "#operations-Health-health .live-responses-table .highlight-code")
}

// TestSwaggerPage does what a person does who tries requests on the page: enter a key, set a value as the page proposes it, and read it. The page
// asks nobody but its node, see tab.heard. The node follows, because a page must work on every node.
func TestSwaggerPage(t *testing.T) {
	b := openBrowser(t)
	n := sharedCluster(t).followers()[0]
	page := b.open(n, "swagger", 1280, 900)
	page.expect("data:") // small images in the style sheet
	press := func(selector string) {
		t.Helper()
		page.until(fmt.Sprintf(`(e => !!e && (e.click(), true))(document.querySelector(%s))`, quoted(selector)))
	}
	enter := func(selector, text string) {
		t.Helper()
		page.until(fmt.Sprintf(`(e => !!e && (e.focus(), document.activeElement === e))(document.querySelector(%s))`, quoted(selector)))
		page.write(text, true)
		page.value(`document.activeElement.blur()`) // the page takes some fields over when they are left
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
		page.sees(m.status, op+".live-responses-table tbody .response-col_status")
		page.sees(m.body, op+".live-responses-table .highlight-code")
	}
	if e := n.get(t, "swagger", "a/b c"); e.Value != "hello" || e.Type != "string" || e.UpdatedBy != "ops@test" {
		t.Errorf("the page wrote %+v", e)
	}
}

// TestPasswordsOnPage: the page takes the same settings for passwords.
func TestPasswordsOnPage(t *testing.T) {
	t.Parallel()
	node := requireTool(t, "node")
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "package.json"), `{"type": "module"}`)
	// The rest of this module needs a browser.
	writeFile(t, filepath.Join(dir, "dom.js"), regexp.MustCompile(`(?m)^export const isSealed = .*$`).FindString(text(t, "console/dom.js")))
	writeFile(t, filepath.Join(dir, "password.js"), text(t, "console/password.js"))
	writeFile(t, filepath.Join(dir, "test.js"), `
		import {readFileSync, writeFileSync} from 'node:fs'
		import {looksLikePassword} from './password.js'
		const cases = JSON.parse(readFileSync('cases.json'))
		writeFileSync('answers.json', JSON.stringify(cases.map(c => looksLikePassword(c.Name, c.Value))))`)

	cases := slices.Concat(documentedPasswords(t), passwordEdgeCases(), randomPasswords(t))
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
	var answers []bool
	if err := json.Unmarshal([]byte(text(t, filepath.Join(dir, "answers.json"))), &answers); err != nil || len(answers) != len(cases) {
		t.Fatalf("%d answers, want %d: %v", len(answers), len(cases), err)
	}
	for i, c := range cases {
		if want := looksLikePassword(c.Name, c.Value); answers[i] != want {
			t.Errorf("%s=%q: the page says %v, and the commands say %v", c.Name, c.Value, answers[i], want)
		}
	}
}
