//go:build integration

// Tests that the web UI saves no input that its user cannot see, and drops none without a word.

package main

import (
	"fmt"
	"strings"
	"testing"
)

// largeSide stands for both sides of a row that a review shows only on request.
const largeSide = "(large)"

// bundleOf returns about size bytes of lines that all differ, and start with a label.
func bundleOf(label string, size int) string {
	var b strings.Builder
	for i := 0; b.Len()+64 <= size; i++ {
		fmt.Fprintf(&b, "%-12s %050d\n", label, i)
	}
	return b.String()
}

// command runs editing commands of the browser, such as selectAll or paste, as their shortcuts would.
func (t *tab) command(names ...string) {
	t.tb.Helper()
	for _, name := range names {
		t.call(t.session, "Input.dispatchKeyEvent", map[string]any{"type": "rawKeyDown", "key": "Pause", "commands": []string{name}})
	}
}

// setClipboard fills the browser's own clipboard, through which the command paste goes.
func (t *tab) setClipboard(text string) {
	t.tb.Helper()
	t.call(t.session, "Emulation.setFocusEmulationEnabled", map[string]any{"enabled": true})
	t.call("", "Browser.grantPermissions", map[string]any{"permissions": []string{"clipboardSanitizedWrite", "clipboardReadWrite"}})
	t.evalString(`navigator.clipboard.writeText(` + jsString(text) + `)`)
}

// replaceAll selects all of a field, and pastes over it.
func (t *tab) replaceAll(label, text string) {
	t.tb.Helper()
	t.setClipboard(text)
	t.evalString(control(label) + ".focus()")
	t.command("selectAll", "paste")
}

// wantStored checks a value of production, which may be large or a secret.
func (d *desk) wantStored(key, want string) {
	d.t.Helper()
	got := d.n.get(d.t, d.prod, key).Value
	if text, ok := openWith(d.team.identity, got); ok {
		got = text
	}
	if got != want {
		d.t.Fatalf("%s: got %s, want %s", key, abridge(got), abridge(want))
	}
}

func (d *desk) wantComment(want string) {
	d.t.Helper()
	d.waitReview()
	if got := d.evalString(control("Comment") + `.value`); got != want {
		d.t.Fatalf("got the comment %q, want %q", got, want)
	}
}

// wantRefusedFor checks that the unsaved changes cannot be reviewed, and that the reason names a key.
func (d *desk) wantRefusedFor(key string) {
	d.t.Helper()
	d.click("Review changes")
	d.waitFor(`$('dialog').open`)
	if d.evalString(`!$('save') && $('dialog').innerText.includes(`+jsString(key)+`)`) != "true" {
		d.t.Fatalf("got the dialog %q, want a refusal that names %s", d.evalString(`$('dialog').innerText`), key)
	}
	d.closeDialog()
}

func TestConsoleLargeValues(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)
	old, next := bundleOf("old", 200_000), bundleOf("new", 150_000)
	run := func(name string, test func(d *desk)) {
		tm.run(t, name, func(d *desk) {
			d.n.put(d.t, d.prod, "BUNDLE", old)
			d.visit("#/" + d.prod + "/BUNDLE")
			test(d)
		})
	}

	run("replace", func(d *desk) {
		for _, value := range []string{next, old, "short"} {
			d.click("Next part")
			d.replaceAll("Value", value)
			d.waitFor(control("Value") + `.value.length < 1e5`)
			d.save()
			d.wantStored("BUNDLE", value)
		}
	})

	run("empty, undo and copy", func(d *desk) {
		d.setClipboard("-")
		d.command("selectAll", "deleteBackward")
		d.waitUnsaved(1)
		d.command("undo")
		d.waitUnsaved(0)
		d.command("selectAll", "cut")
		d.save()
		d.wantStored("BUNDLE", "")
		d.visit("#/" + d.prod + "/HOST")
		d.command("selectAll", "paste")
		d.save()
		d.wantStored("HOST", old)
	})

	run("undo past a large paste", func(d *desk) {
		d.command("selectAll", "deleteBackward")
		d.replaceAll("Value", next)
		d.command("undo", "undo", "redo")
		d.save()
		d.wantStored("BUNDLE", next)
	})

	run("paste over other line endings", func(d *desk) {
		d.n.put(d.t, d.prod, "SCRIPT", "a\r\nb\r\n")
		d.visit("#/" + d.prod + "/SCRIPT")
		d.replaceAll("Value", "#!/bin/sh\nb\n")
		d.command("undo")
		d.waitUnsaved(0)
		d.command("selectAll", "paste")
		d.save()
		d.wantStored("SCRIPT", "#!/bin/sh\nb\n")
	})

	run("up to the end", func(d *desk) {
		d.evalString(`document.activeElement.setSelectionRange(64, 64)`)
		d.command("moveToEndOfDocumentAndModifySelection", "deleteBackward")
		d.save()
		d.wantStored("BUNDLE", old[:64])
	})

	run("half of a marker", func(d *desk) {
		d.focusEnd()
		d.press("Backspace")
		d.focusEnd()
		d.press("x")
		d.save()
		d.wantStored("BUNDLE", old+"x")
	})

	run("secret", func(d *desk) {
		secret := strings.Repeat("0123456789", 30_000)
		d.visit("#/" + d.prod + "/TOKEN")
		d.click("Secret")
		d.replaceAll("Value", next)
		d.replaceAll("Value", secret)
		d.waitFor(control("Value") + `.value.length < 1e5`)
		d.save()
		d.wantStored("TOKEN", secret)
	})

	run("promotion", func(d *desk) {
		d.n.put(d.t, d.staging, "BUNDLE", bundleOf("staging", 200_000))
		d.promote(d.staging, "BUNDLE")
		d.replaceAll("Value of BUNDLE", next)
		d.click("Review")
		d.confirm()
		d.wantStored("BUNDLE", next)
	})

	run("more than the storage holds", func(d *desk) {
		for _, key := range []string{"A", "B", "C"} {
			d.n.put(d.t, d.prod, key, bundleOf("old", 1<<20))
			d.visit("#/" + d.prod + "/" + key)
			d.press("x")
		}
		d.edit("HOST", "db2")
		d.reload()
		d.waitUnsaved(4)
		d.wantRefusedFor("A, B, C")
	})
}

func TestConsoleKeptInput(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)

	tm.run(t, "promotion of a changed source", func(d *desk) {
		d.anaWrites(d.staging, `{"LIMIT":"200","POOL":"5","ZONE":"us"}`)
		d.promote(d.staging, "LIMIT", "POOL", "ZONE")
		d.press("1", "Backspace")
		d.fill("Value of POOL", "6")
		d.fill("Value of ZONE", "asia")
		d.closeDialog()
		d.anaWrites(d.staging, `{"LIMIT":"300","POOL":"7"}`)
		d.click("Promote…")
		d.waitFor(control("Value of LIMIT") + `.value === '300'`)
		d.waitText(d.staging+": us", ".promotion")
		d.waitText("POOL", "#dialog .warning")
		d.click("Review")
		d.wantSaved("LIMIT: (absent) > 300, POOL: 20 > 7, ZONE: eu > asia")
	})

	tm.run(t, "suggested comment", func(d *desk) {
		d.visit("#/" + d.prod + "/ZONE")
		d.rename("REGION")
		d.wantComment("Renamed ZONE to REGION")
		d.click("Keep as draft")
		d.edit("HOST", "db2")
		d.visit("#/" + d.prod + "/REGION")
		d.click("Discard")
		d.click("Review changes")
		d.wantComment("")
		d.cancel()

		// What the user has added to it stays.
		d.visit("#/" + d.prod + "/ZONE")
		d.rename("AREA")
		d.wantComment("Renamed ZONE to AREA, and changed 1 other setting")
		d.fill("Comment", "OPS-1 Renamed ZONE to AREA, and changed 1 other setting")
		d.click("Keep as draft")
		d.reload()
		d.click("Discard")
		d.click("Review changes")
		d.wantComment("OPS-1")
	})

	tm.run(t, "comment of a kept promotion", func(d *desk) {
		d.anaWrites(d.staging, `{"POOL":"5"}`)
		d.promote(d.staging, "POOL")
		d.click("Keep as draft")
		d.click("Review changes")
		d.wantComment("Promote from " + d.staging)
		d.cancel()
		d.edit("POOL", "6")
		d.review()
		d.wantComment("")
	})

	tm.run(t, "reload with secrets", func(d *desk) {
		d.anaWrites(d.prod+"?seal", `{"DB_PASSWORD":"old","GONE":"gone","MOVED":"moved","OTHER":"other"}`)
		d.edit("DB_USER", "shop2")
		d.edit("DB_PASSWORD", "first-secret")
		d.edit("OTHER", "second-secret")
		d.visit("#/" + d.prod + "/GONE")
		d.click("Delete…")
		d.click("Keep as draft")
		d.visit("#/" + d.prod + "/MOVED")
		d.rename("THERE")
		d.click("Keep as draft")
		d.visit("#/" + d.prod + "/HOST")
		d.click("Secret") // its plaintext becomes the secret
		stored := d.evalString(`dispatchEvent(new Event('pagehide')), sessionStorage.unsaved`)
		if strings.Contains(stored, "-secret") || strings.Contains(stored, `"db"`) {
			d.t.Errorf("the storage holds a secret: %s", stored)
		}

		for range 2 {
			d.reload()
			d.waitUnsaved(6)
			d.wantRefusedFor("DB_PASSWORD")
		}
		d.click("Discard")
		d.visit("#/" + d.prod + "/OTHER")
		d.press("x", "Backspace") // an empty field is not an answer
		d.visit("#/" + d.prod)
		d.click("DB_PASSWORD")
		d.fill("Value", "new")
		d.wantRefusedFor("OTHER")
		d.visit("#/" + d.prod + "/OTHER")
		d.click("Discard")
		d.click("Review changes")
		d.confirm()
		for key, want := range map[string]string{"DB_USER": "shop2", "DB_PASSWORD": "new", "THERE": "moved", "OTHER": "other", "HOST": "db"} {
			d.wantStored(key, want)
		}
		d.waitFor(`!/GONE|MOVED/.test(query('tbody').innerText)`)
	})

	tm.run(t, "reload with a rename that encrypts", func(d *desk) {
		d.visit("#/" + d.prod + "/HOST")
		d.rename("TOKEN")
		d.click("Keep as draft")
		d.visit("#/" + d.prod + "/TOKEN")
		d.click("Secret")
		d.visit("#/" + d.prod + "/HOST")
		d.reload()
		d.waitText("TOKEN", "#panel .error")
		d.wantRefusedFor("HOST")
	})

	tm.run(t, "two spellings", func(d *desk) {
		d.edit("db.host", "a")
		d.addSetting("DB_HOST")
		d.waitText("db.host", "#panel .warning")
		d.waitUnsaved(1)
		d.click("Create anyway")
		d.fill("Value", "b")
		d.review()
		d.waitText("db.host and DB_HOST", "#dialog .warning")
	})

	tm.run(t, "Escape in a new setting", func(d *desk) {
		d.edit("HOST", "db2")
		for _, keys := range [][]string{{"Escape"}, {"x", "Backspace", "Escape"}} {
			d.addSetting("EMPTY")
			d.waitUnsaved(2)
			d.press(keys...)
			d.waitFor(`$('panel').hidden`)
			d.waitUnsaved(1)
		}
		d.addSetting("TYPED")
		d.press("x", "Escape")
		d.addSetting("KEPT")
		d.click("Keep and close")
		d.visit("#/" + d.prod + "/KEPT")
		d.press("Escape")
		d.click("Review changes")
		d.wantSaved("HOST: db > db2, KEPT: (absent) > , TYPED: (absent) > x")
	})

	tm.run(t, "rows of a review", func(d *desk) {
		d.visit("#/" + d.prod + "/ZONE")
		d.rename("REGION")
		d.waitText("1 change", "#dialog-title")
		d.waitText("ZONE → REGION", ".diff-row")
		d.waitFor(`document.querySelectorAll('#dialog .diff-row').length === 1 && !/delete/.test($('dialog').innerText) && !query('#save.danger')`)
		d.cancel()

		d.n.put(d.t, d.prod, "DB_PASSWORD", "Hunter2Hunter2")
		d.visit("#/" + d.prod + "/DB_PASSWORD")
		d.click("Secret")
		d.fill("Value", "12345 ")
		d.review()
		d.waitText("6 characters", "#dialog ins")
		d.waitFor(`!$('dialog').innerText.includes('Hunter2')`)
	})

	tm.run(t, "exact key", func(d *desk) {
		_, patch := numberedKeys(1100, "a port")
		d.anaWrites(d.dev, patch)
		d.anaWrites(d.prod, `{"PORT":"1","A/EXPORT":"1","A/IMPORT":"1"}`)
		for _, view := range []string{"#/" + d.prod, "#/-/service/" + d.service, "#/-/variables/" + d.dev + "," + d.prod} {
			d.visit(view)
			d.evalString(`query('.filter').focus()`)
			d.typeText("port", true)
			d.waitFor(`query('tbody .key').innerText === 'PORT'`)
		}
		d.evalString(`$('find').focus()`) // it comes after the first thousand results
		d.typeText("port", true)
		d.press("Enter")
		d.waitHash("#/" + d.prod + "/PORT")
	})
}
