//go:build integration

// Tests of how the web UI meets the browser's own features: its profile, clipboard, translation,
// cache, input methods, forced colors and zoom.

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestConsoleConventions checks the web UI against the cases of TestConventions.
func TestConsoleConventions(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), consoleCluster(t).nodes[0]
	cases := loadConventions(t)
	encoded, err := json.Marshal(cases)
	if err != nil {
		t.Fatal(err)
	}
	const script = `Promise.all([import('./console/services.js'), import('./console/state.js')]).then(([names, access]) => {
		const checks = {reader: access.canRead, proposer: access.canPropose, approver: access.canApprove, admin: access.canWrite}
		const rules = {
			can(role, list, need, ns) {
				access.state.me = {grants: [{role, namespaces: list === 'all' ? null : list.split(',')}]}
				access.state.namespaces = new Map([[ns, {path: ns}]])
				return checks[need](ns)
			},
			matches: names.matchesPattern, overlap: names.patternsOverlap,
			variable: names.variableName, finds: names.isSpelledIn,
		}
		const {me, namespaces} = access.state
		const results = %s.map(({Rule, Args}) => rules[Rule](...Args))
		Object.assign(access.state, {me, namespaces})
		return results.join('\n')
	})`
	results := strings.Split(b.openSignedIn(n, adminKey, "").evalString(fmt.Sprintf(script, encoded)), "\n")
	if len(results) != len(cases) {
		t.Fatalf("got %d results, want %d", len(results), len(cases))
	}
	for i, c := range cases {
		c.check(t, results[i])
	}
}

// filesWithText returns the files under dir that contain an ASCII text, as UTF-8 or UTF-16.
func filesWithText(t *testing.T, dir, text string) (paths []string) {
	t.Helper()
	wide := strings.Join(strings.Split(text, ""), "\x00")
	filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil // a running browser replaces its files
		}
		content, _ := os.ReadFile(path)
		if bytes.Contains(content, []byte(text)) || bytes.Contains(content, []byte(wide)) {
			paths = append(paths, strings.TrimPrefix(path, dir))
		}
		return nil
	})
	return paths
}

// TestConsoleProfile enters secrets in each kind of field, and searches the browser's profile after
// it has quit. The headless shell writes no session files, so this needs the full browser.
func TestConsoleProfile(t *testing.T) {
	t.Parallel()
	const secret = "correct-horse-"
	n := startCluster(t, 1).nodes[0]
	profile := t.TempDir()
	b := launchBrowser(t, profile, "chromium", "--headless", "--no-proxy-server",
		"--enable-aggressive-domstorage-flushing",              // instead of once a minute
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*") // contact only the node
	p := b.openSignedIn(n, adminKey, "")

	// enter types a secret, and then waits until a marker in an ordinary field and another in
	// session storage are on disk. By then, the secret would be too.
	enter := func(label, prefix, name string) {
		t.Helper()
		p.fill(label, prefix+secret+name)
		p.evalString(`sessionStorage.marker = 'stored-` + name + `'
			document.body.appendChild(document.createElement('input')).focus()`)
		p.typeText("typed-"+name, false)
		eventually(t, waitTimeout, func() error {
			if filesWithText(t, profile, "typed-"+name) == nil || filesWithText(t, profile, "stored-"+name) == nil {
				return fmt.Errorf("the profile lacks the markers of %s", name)
			}
			return nil
		})
	}
	enter("Paste a .env file", "DB_PASSWORD=", "welcome")
	n.put(t, namesNamespace, "...rule/shop/hosts", newIdentity(t).Recipient().String())
	n.put(t, "shop", "A", "1")
	p.waitText("shop", "tbody")
	p.visit("#/shop/PARTNER")
	enter("Value", "", "editor") // nothing suggests yet that it is a secret
	p.click("Secret")
	p.save()
	p.visit("#/-/import/shop")
	enter(p.evalString(`query('textarea').ariaLabel`), "DB_PASSWORD=", "import")
	p.click("Discard")

	b.quit()
	for _, name := range []string{"welcome", "editor", "import"} {
		if files := filesWithText(t, profile, secret+name); files != nil {
			t.Errorf("%s: the secret is in %q", name, files)
		}
	}
}

// TestConsoleFields checks what typing, copying and translation do to keys and values.
func TestConsoleFields(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), consoleCluster(t).nodes[0]
	const ns = "console-fields"
	n.patch(t, ns, `{"ratio":"2","yonder":"before"}`)
	n.put(t, ns, "yonder", "afterwards")
	n.patch(t, "console-fields.rules", `{"RULES_FOR":"console-fields","ratio":"1..100"}`)
	p := b.openSignedIn(n, adminKey, "")
	want := func(what, js, want string) {
		t.Helper()
		if got := p.evalString(js); got != want {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}

	p.evalString(`state.searchText = 'yonder'`)
	for _, view := range []string{"#/-/history/" + ns, "#/-/search", "#/" + ns + "/yonder"} {
		p.visit(view)
		p.waitText("afterwards")
		want("translated in "+view, `[...document.querySelectorAll('body *')]
			.filter(e => e.translate && /^(yonder|before|afterwards)$/.test(e.firstChild?.data)).length`, "0")
	}
	want("corrected fields", `document.querySelectorAll(':is(textarea, [type=search]):not([autocorrect=off])').length`, "0")

	p.visit("#/" + ns + "/ratio")
	p.fill("Value", "1")
	p.press(",", "5")
	want("a decimal comma", control("Value")+`.value + ' ' + $('review').disabled`, "1,5 true")
	p.click("Discard")

	edit := func(commands ...string) {
		p.evalString(control("Value") + ".focus()")
		p.call(p.session, "Input.dispatchKeyEvent", map[string]any{"type": "keyDown", "commands": commands})
	}
	p.visit("#/" + ns + "/token")
	p.click("Secret")
	for command, copies := range map[string]int{"copy": 2, "cut": 1} {
		p.click("Generate")
		generated := p.evalString(control("Value") + ".value")
		edit("selectAll", command, "moveToEndOfDocument", "paste")
		want(command+" and paste", `import('./console/changeset.js').then(m => m.pendingChange('`+ns+`', 'token').to.value)`, strings.Repeat(generated, copies))
	}
	p.click("Discard")

	// Safari ends a composition before the key event, which then has only the key code 229.
	p.visit("#/" + ns + "/yonder")
	p.fill("Value", "typed")
	p.recordRequests()
	for _, field := range []string{control("Value"), "$('find')"} {
		for _, mark := range []string{"isComposing: true", "keyCode: 229"} {
			want("Enter and Escape with "+mark, `(field => {
				field.focus()
				for (const key of ['Enter', 'Escape']) field.dispatchEvent(new KeyboardEvent('keydown', {key, bubbles: true, `+mark+`}))
				return [document.activeElement === field, location.hash].join()
			})(`+field+`)`, "true,#/"+ns+"/yonder")
		}
	}
	p.visit("#/" + ns)
	want("reviews", `requests.filter(r => r.url.includes('dry-run')).length`, "0")
}

// TestConsoleReload checks that a reload keeps drafts other than secrets, and downloads no file
// again.
func TestConsoleReload(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), consoleCluster(t).nodes[0]
	n.put(t, "console-reload", "a", "1")
	p := b.open(n, "", 1280, 800)
	p.call(p.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{
		"source": `addEventListener('beforeunload', event => event.stopImmediatePropagation())`, // no prompt
	})
	reload := func() {
		p.evalString(`window.isOld = true`)
		p.call(p.session, "Page.reload", nil)
		p.waitFor(`!window.isOld && !!state.me.role`)
	}
	p.fill("API key", adminKey)
	p.press("Enter")
	p.waitText("admin", "#who")
	reload()
	for _, key := range []string{"DB_PASSWORD", "a"} {
		p.visit("#/console-reload/" + key)
		p.fill("Value", "hunter2")
	}
	reload()
	p.waitValue("hunter2")
	p.waitText("DB_PASSWORD", "#drafts")
	const isCached = `performance.getEntriesByType('resource').find(r => r.name.endsWith('console.css')).transferSize < 1000`
	if p.evalString(isCached) != "true" {
		t.Error("the style sheet was downloaded again")
	}
}

func TestConsoleOldBrowser(t *testing.T) {
	t.Parallel()
	p := openBrowser(t).openSignedIn(consoleCluster(t).nodes[0], adminKey, "")
	p.call(p.session, "Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": `delete AbortSignal.any`})
	p.call(p.session, "Page.reload", nil)
	p.waitText("Safari")
	for _, version := range found(p.evalString(`document.body.innerText`), `(\w+ \d[\d.]*\d)`) {
		if !strings.Contains(text(t, "docs/web-ui.md"), version) {
			t.Errorf("the manual does not name %s", version)
		}
	}
}

// TestConsoleLowVision checks forced colors, and a zoom of 400%.
func TestConsoleLowVision(t *testing.T) {
	t.Parallel()
	b, n := openBrowser(t), startCluster(t, 1).nodes[0]
	n.patch(t, "shop", `{"on":true,"text":"first\nthe old word","x":1,"y":2,"z":3}`)
	n.put(t, "shop", "text", "first\nthe new word")
	playInstance(t, n, n.addKey(t, "shop", "app", "shop"), "shop")
	p := b.openSignedIn(n, adminKey, "")
	p.call(p.session, "Emulation.setEmulatedMedia", map[string]any{"features": []any{map[string]string{"name": "forced-colors", "value": "active"}}})
	for view, part := range map[string]string{
		"#/-/applications/shop": `query('.segments i')`,
		"#/-/history/shop":      `query('.diff b')`,
		"#/shop/on":             `query('.switch'), '::before'`,
	} {
		p.visit(view)
		if p.evalString(`getComputedStyle(`+part+`).backgroundColor`) == p.evalString(`getComputedStyle(query('html')).backgroundColor`) {
			t.Errorf("%s has the color of the page", part)
		}
	}

	p.visit("#/shop/x")
	p.fill("Value", "2")
	p.visit("#/shop")
	p.call(p.session, "Emulation.setDeviceMetricsOverride", map[string]any{"width": 320, "height": 200, "deviceScaleFactor": 4, "mobile": false})
	fillsScreen := func(selector string) {
		t.Helper()
		p.waitFor(`(e => {
			e.scrollIntoView({block: 'center'})
			return [30, 100, 170].every(y => e.contains(document.elementFromPoint(160, y)))
		})(query('` + selector + `'))`)
	}
	fillsScreen("tbody")
	p.click("Review")
	fillsScreen(".dialog-body")
	p.click("Save")
	p.waitSaved()
}
