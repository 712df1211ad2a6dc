//go:build integration

// Tests that the web UI saves what its user has reviewed, and nothing else. They use only the page
// and the HTTP API. http_ui_model_test.go plays random sequences of the same steps.

package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
)

// coworkers has a node and a browser that subtests share. The user of the browser is the admin, and ana
// is a second user who writes through the API.
type coworkers struct {
	cluster  *cluster
	browser  *browser
	anaKey   string
	identity *age.X25519Identity // decrypts every secret
	services int
}

func newCoworkers(t *testing.T) *coworkers {
	tm := &coworkers{cluster: startCluster(t, 1), browser: openBrowser(t), identity: newIdentity(t)}
	tm.anaKey = tm.cluster.putAPIKey("ana", `{"role":"admin"}`)
	return tm
}

// A desk is one subtest's tab, and a service of its own.
type desk struct {
	*tab
	t                           *testing.T
	team                        *coworkers
	n                           *node
	service, dev, staging, prod string
	checked                     uint64 // the last revision of prod that newRevisions has passed
}

// run runs a subtest in which production has HOST=db, POOL=20 and ZONE=eu.
func (tm *coworkers) run(t *testing.T, name string, test func(d *desk)) {
	t.Run(name, func(t *testing.T) {
		tm.browser.lend(t)
		tm.services++
		s := fmt.Sprint("shop", tm.services)
		d := &desk{t: t, team: tm, n: tm.cluster.nodes[0], service: s, dev: s + "-dev", staging: s + "-staging", prod: s + "-production"}
		d.anaWrites(d.prod, fmt.Sprintf(`{"HOST":"db","POOL":"20","ZONE":"eu",%q:%q}`, recipientsKey, tm.identity.Recipient()))
		for _, ns := range []string{d.dev, d.staging} {
			d.anaWrites(ns, fmt.Sprintf(`{%q:%q}`, recipientsKey, tm.identity.Recipient()))
		}
		d.tab = tm.browser.openSignedIn(d.n, adminKey, "")
		d.allowErrors("412")
		test(d)
	})
}

// anaWrites patches a namespace as the second user. target may end in a query.
func (d *desk) anaWrites(target, patch string) {
	d.t.Helper()
	if resp := mustDo(d.t, "PATCH", d.n.url+"/api/v1/config/"+target, d.team.anaKey, patch); resp.status != http.StatusOK {
		d.t.Fatalf("PATCH %s: %v", target, resp)
	}
}

// A shownRow is a change to one key, as a review shows it or the audit log records it.
type shownRow struct{ Key, From, To string }

// These stand for a side of a shownRow. The audit log's secrets are followed by their plaintext.
const (
	absentSide = "(absent)"
	secretSide = "(secret)"
)

// abridge replaces a long value with its size and its hash.
func abridge(value string) string {
	if len(value) < 1000 {
		return value
	}
	return fmt.Sprintf("(%d bytes, %.8s)", len(value), hashKey(value))
}

// describeRows returns a text such as "HOST: db > db2, ZONE: eu > (absent)".
func describeRows(rows []shownRow) string {
	var parts []string
	for _, row := range rows {
		parts = append(parts, fmt.Sprintf("%s: %s > %s", row.Key, abridge(row.From), abridge(row.To)))
	}
	slices.Sort(parts)
	return strings.Join(parts, ", ")
}

// reviewed returns the rows of the open review, whose values must be short or large. A rename has two.
func (d *desk) reviewed() string {
	d.t.Helper()
	d.waitReview()
	var rows []shownRow
	text := d.evalString(fmt.Sprintf(`JSON.stringify([...document.querySelectorAll('#dialog .diff-row')].flatMap(row => {
		const absent = %[2]q, large = row.innerText.includes('Show diff') && %[3]q
		const side = tag => large ||
			((row.querySelector(tag) ?? row.querySelector('.inline-diff > .mono'))?.textContent.replace(/^\(?secret\b.*/, %[1]q) ?? absent)
		const [key, newKey] = row.querySelector('.key').textContent.split(' → '), from = side('del'), to = side('ins')
		return newKey ? [{key, from, to: absent}, {key: newKey, from: absent, to}] : {key, from, to}
	}))`, secretSide, absentSide, largeSide))
	if err := json.Unmarshal([]byte(text), &rows); err != nil {
		d.t.Fatal(err)
	}
	return describeRows(slices.DeleteFunc(rows, func(row shownRow) bool { return row.Key == recipientsKey }))
}

// A tabRevision is a revision that the tab has written.
type tabRevision struct{ rows, comment string }

// newRevisions returns what the tab has written to production since the last call.
func (d *desk) newRevisions() (revisions []tabRevision) {
	d.t.Helper()
	side := func(value *string) string {
		if value == nil {
			return absentSide
		}
		if text, ok := openWith(d.team.identity, *value); ok {
			return secretSide + text
		}
		return *value
	}
	rows, comments := map[uint64][]shownRow{}, map[uint64]string{}
	for _, e := range d.n.auditLog(d.t, d.prod) {
		if e.Revision > d.checked && e.Actor != "ana" && strings.HasPrefix(e.Action, "config") && e.Key != recipientsKey {
			rows[e.Revision] = append(rows[e.Revision], shownRow{e.Key, side(e.OldValue), side(e.NewValue)})
			comments[e.Revision] = e.Comment
		}
	}
	for _, revision := range slices.Sorted(maps.Keys(rows)) {
		revisions = append(revisions, tabRevision{describeRows(rows[revision]), comments[revision]})
		d.checked = revision
	}
	return revisions
}

// wantReview checks the rows of the open review.
func (d *desk) wantReview(want string) {
	d.t.Helper()
	if got := d.reviewed(); got != want {
		d.t.Fatalf("got the review %q, want %q", got, want)
	}
}

// wantSaved confirms the open review, and checks that the tab has written nothing else. The comment
// tells this confirmation from an earlier, accidental one.
func (d *desk) wantSaved(rows string) {
	d.t.Helper()
	d.wantReview(rows)
	d.fill("Comment", "confirmed")
	d.confirm()
	got := d.newRevisions()
	for i := range got {
		got[i].comment = withoutTemporaryMark(got[i].comment)
	}
	if want := []tabRevision{{rows, "confirmed"}}; !slices.Equal(got, want) {
		d.t.Fatalf("got the revisions %q, want %q", got, want)
	}
}

// wantUnconfirmed checks that the open review is neither saving nor saved.
func (d *desk) wantUnconfirmed() {
	d.t.Helper()
	if d.evalString(`$('dialog').open && $('save')?.disabled === false`) != "true" {
		d.t.Fatal("the review was confirmed without a separate gesture")
	}
}

// waitUnsaved waits until the tab counts n unsaved changes.
func (d *desk) waitUnsaved(n int) {
	d.t.Helper()
	d.waitFor(fmt.Sprintf(`Number(/(\d+) unsaved/.exec($('drafts').innerText)?.[1] ?? 0) === %d`, n))
}

// edit opens a key of production, and replaces its value.
func (d *desk) edit(key, value string) {
	d.t.Helper()
	d.visit("#/" + d.prod + "/" + key)
	d.fill("Value", value)
}

// focusEnd puts the cursor at the end of the editor's value.
func (d *desk) focusEnd() {
	d.t.Helper()
	d.evalString(`(e => { e.focus(); e.setSelectionRange(e.value.length, e.value.length) })(` + control("Value") + `)`)
}

// addSetting names a new key of production, and waits for its editor.
func (d *desk) addSetting(key string) {
	d.t.Helper()
	d.click("New setting")
	d.fill("Namespace", d.prod)
	d.fill("Key", key)
	d.click("Next")
	d.waitText(key, "#panel:not([inert]) h2")
}

// rename asks to rename the open setting.
func (d *desk) rename(to string) {
	d.t.Helper()
	d.click("Rename…")
	d.fill("New key", to)
	d.click("Review")
}

// promote selects exactly these keys in the matrix, and opens their promotion to production.
func (d *desk) promote(from string, keys ...string) {
	d.t.Helper()
	if matrix := "#/-/service/" + d.service; !strings.HasPrefix(d.evalString(`location.hash`), matrix) {
		d.visit(matrix)
	}
	if d.evalString(`$('selection').innerText.includes('selected')`) == "true" {
		d.click("Clear")
	}
	for _, key := range keys {
		d.click("Select " + key)
	}
	d.choose("Promote from", from)
	d.choose("Promote to", d.prod)
	d.click("Promote…")
	d.waitText("Promote from "+from, "#dialog-title")
}

// cancel clicks Cancel, and waits for the dialog to close.
func (d *desk) cancel() {
	d.t.Helper()
	d.click("Cancel")
	d.waitFor(`!$('dialog').open`)
}

// saveAndClose confirms the open review, and closes it while the request is held back.
func (d *desk) saveAndClose() (release func()) {
	d.t.Helper()
	d.waitReview()
	d.evalString(`(realFetch => {
		const released = new Promise(resolve => { window.release = resolve })
		const isWrite = (url, {method}) => method !== 'GET' && !url.includes('dry-run')
		window.fetch = async (url, init) => { if (isWrite(url, init)) await released; return realFetch(url, init) }
	})(fetch), 0`)
	d.click("Save")
	d.click("Close")
	return func() { d.evalString(`release(), 0`) }
}

// isConflictJS is true while a conflict is shown.
const isConflictJS = `$('dialog').open && $('dialog-title').innerText.includes('Conflict')`

// wantConflict waits for a conflict. It must name the key and the person where the user sees them
// without scrolling, and have no button that saves.
func (d *desk) wantConflict(key, person string) {
	d.t.Helper()
	d.waitFor(isConflictJS)
	inView := d.evalString(`[...document.querySelectorAll('#dialog-title, .dialog-body > :first-child')].filter(e => {
		const {left, top, bottom} = e.getBoundingClientRect()
		return [top + 4, bottom - 4].every(y => e.contains(document.elementFromPoint(left + 12, y)))
	}).map(e => e.innerText).join(' ')`)
	if !strings.Contains(inView, key) || !strings.Contains(inView, person) {
		d.t.Fatalf("got %q at the top of the conflict, want %s and %s", inView, key, person)
	}
	if d.evalString(`!!$('save')`) == "true" {
		d.t.Fatal("the conflict has a Save button")
	}
}

// numberedKeys returns n keys, and a patch that sets them all to a value.
func numberedKeys(n int, value string) (keys []string, patch string) {
	var fields []string
	for i := range n {
		keys = append(keys, fmt.Sprintf("K%03d", i))
		fields = append(fields, fmt.Sprintf("%q:%q", keys[i], value))
	}
	return keys, "{" + strings.Join(fields, ",") + "}"
}

// reviewImport opens the review of an import into production.
func (d *desk) reviewImport(format, text string) {
	d.t.Helper()
	d.visit("#/-/import/" + d.prod)
	d.fillAtOnce("Settings to import", text)
	d.choose("Format", format)
	d.click("Review")
	d.waitReview()
}

// chooseFile gives a file to the import page, and waits until it has been read.
func (d *desk) chooseFile(name, text string) {
	d.t.Helper()
	d.evalString(fmt.Sprintf(`(input => {
		const files = new DataTransfer()
		files.items.add(new File([%s], %s))
		input.files = files.files
		input.dispatchEvent(new Event('change'))
	})(%s)`, jsString(text), jsString(name), control("File")))
	d.waitFor(control("Settings to import") + `.value === ` + jsString(text))
}

func (d *desk) wantFormat(want string) {
	d.t.Helper()
	if got := d.evalString(control("Format") + `.value`); got != want {
		d.t.Fatalf("got the format %q, want %q", got, want)
	}
}

// TestConsoleChangeSet checks that edits, deletions, renames and promotions reach a review exactly
// if the user has made and not cancelled them.
func TestConsoleChangeSet(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)

	tm.run(t, "cancelled promotion", func(d *desk) {
		d.anaWrites(d.dev, `{"POOL":"5","DEBUG":"on"}`)
		d.anaWrites(d.staging, `{"POOL":"10"}`)
		d.promote(d.dev, "POOL", "DEBUG")
		d.click("Review")
		d.wantReview("DEBUG: (absent) > on, POOL: 20 > 5")
		d.cancel()
		d.promote(d.staging, "POOL")
		d.click("Review")
		d.wantSaved("POOL: 20 > 10")
		d.waitUnsaved(0)
	})

	tm.run(t, "promotion of a hidden key", func(d *desk) {
		d.anaWrites(d.dev, `{"db/pool":"5","DB_POOL":"50"}`)
		d.anaWrites(d.prod, `{"db/pool":"1","DB_POOL":"50"}`)
		d.promote(d.dev, "db/pool")
		d.click("Review")
		d.wantSaved("db/pool: 1 > 5")
	})

	tm.run(t, "promotion beside edits", func(d *desk) {
		d.anaWrites(d.dev, `{"POOL":"5"}`)
		d.edit("HOST", "db2")
		d.edit("POOL", "21")
		d.promote(d.dev, "POOL")
		d.fill("Value of POOL", "6")
		d.click("Review")
		d.wantReview("POOL: 20 > 6")
		d.fill("Comment", "why")
		d.click("Back")
		d.click("Review")
		d.wantReview("POOL: 20 > 6")
		if got := d.evalString(control("Comment") + `.value`); got != "why" {
			d.t.Errorf("got the comment %q after Back, want why", got)
		}
		d.closeDialog() // Escape keeps the selection and what was typed
		d.click("Promote…")
		d.waitText("Promote from", "#dialog-title")
		d.click("Review")
		d.wantSaved("POOL: 20 > 6")
		d.waitFor(`$('selection').innerText === ''`)
		d.click("Review changes")
		d.click("Overwrite with mine")
		d.wantSaved("HOST: db > db2, POOL: 6 > 21")
	})

	for name, test := range map[string]struct {
		start func(d *desk)
		rows  string
	}{
		"delete": {func(d *desk) { d.click("Delete…") }, "ZONE: eu > (absent)"},
		"rename": {func(d *desk) { d.rename("REGION") }, "REGION: (absent) > eu, ZONE: eu > (absent)"},
		"delete selected": {func(d *desk) {
			d.visit("#/" + d.prod)
			d.click("Select all")
			d.click("Select HOST")
			d.click("Delete selected")
		}, "POOL: 20 > (absent), ZONE: eu > (absent)"},
	} {
		tm.run(t, "edit and "+name, func(d *desk) {
			d.edit("HOST", "db2")
			d.visit("#/" + d.prod + "/ZONE")
			test.start(d)
			d.wantReview("HOST: db > db2, " + test.rows)
			d.cancel()
			d.click("Review changes")
			d.wantReview("HOST: db > db2")
			d.cancel()

			d.visit("#/")
			d.visit("#/" + d.prod + "/ZONE")
			test.start(d)
			d.wantSaved("HOST: db > db2, " + test.rows)
			d.waitUnsaved(0)
		})
	}

	tm.run(t, "unsaved rename", func(d *desk) {
		d.edit("NEW", "1")
		d.edit("ZONE", "us")
		for _, taken := range []string{"HOST", "NEW"} {
			d.rename(taken)
			d.waitFor(`!$('save') && !!document.querySelector('#dialog .error:not(:empty)')`)
			d.cancel()
		}
		d.rename("REGION")
		d.wantReview("NEW: (absent) > 1, REGION: (absent) > us, ZONE: eu > (absent)")
		d.click("Keep as draft")
		d.reload()
		d.waitUnsaved(2)
		d.visit("#/" + d.prod + "/ZONE")
		d.rename("AREA")
		d.wantReview("AREA: (absent) > us, NEW: (absent) > 1, ZONE: eu > (absent)")
		d.cancel()
		d.visit("#/" + d.prod + "/REGION")
		d.click("Discard") // both halves
		d.click("Review changes")
		d.wantSaved("NEW: (absent) > 1")
	})

	tm.run(t, "typing back keeps the base", func(d *desk) {
		d.visit("#/" + d.prod + "/POOL")
		d.focusEnd()
		d.press("5")
		d.anaWrites(d.prod, `{"POOL":"30"}`)
		d.waitText("version 2", "#panel")
		d.press("Backspace")
		d.waitUnsaved(0)
		d.press("0", "Ctrl+Enter")
		d.waitFor(`$('dialog').open`)
		if d.evalString(isConflictJS) != "true" {
			d.t.Fatalf("got the review %q, want a conflict", d.reviewed())
		}
		d.wantConflict("POOL", "ana")
		d.click("Overwrite with mine")
		d.wantSaved("POOL: 30 > 200")
	})

	tm.run(t, "empty setting", func(d *desk) {
		d.edit("HOST", "db2")
		d.addSetting("EMPTY")
		d.review()
		d.wantReview("EMPTY: (absent) > , HOST: db > db2")
		d.cancel()
		d.edit("EMPTIED", "x")
		d.press("Backspace")
		d.visit("#/" + d.prod + "/VISITED")
		d.click("Review changes")
		d.wantSaved("EMPTIED: (absent) > , EMPTY: (absent) > , HOST: db > db2")
	})
}

// TestConsoleConfirmation checks that only a separate gesture in a review saves, also after a
// conflict.
func TestConsoleConfirmation(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)

	tm.run(t, "double click", func(d *desk) {
		keys, patch := numberedKeys(10, "1")
		d.anaWrites(d.dev, patch)
		d.promote(d.dev, keys...)
		at := d.doubleClick("Review", `$('save')?.disabled === false`)
		d.wantUnconfirmed()
		if d.evalString(fmt.Sprintf(`$('save').contains(document.elementFromPoint(%v, %v))`, at.x, at.y)) != "true" {
			d.t.Fatal("the second click missed Save, so this test needs a longer review")
		}
		d.click("Save")
		d.waitSaved()
	})

	for _, gesture := range []string{"Enter Enter", "Enter Enter Enter", "Control Enter Control Enter"} {
		tm.run(t, gesture, func(d *desk) {
			d.edit("HOST", "db2")
			at, modifiers := float64(time.Now().UnixMilli())/1000, 0
			for key := range strings.FieldsSeq(gesture) {
				at += 0.15
				event := map[string]any{"key": key, "timestamp": at, "modifiers": modifiers}
				if key == "Control" {
					modifiers = 2
				} else {
					event["text"], event["windowsVirtualKeyCode"] = "\r", 13
				}
				for _, event["type"] = range []string{"keyDown", "keyUp"} {
					d.call(d.session, "Input.dispatchKeyEvent", event)
				}
				if key == "Enter" {
					d.waitReview()
				}
			}
			d.wantUnconfirmed()
			d.wantSaved("HOST: db > db2")
		})
	}

	tm.run(t, "closed promotion meets a conflict", func(d *desk) {
		d.anaWrites(d.dev, `{"POOL":"5"}`)
		d.promote(d.dev, "POOL")
		d.fill("Value of POOL", "77")
		d.click("Review")
		release := d.saveAndClose()
		d.anaWrites(d.prod, `{"POOL":"30"}`)
		release()
		d.waitText("Nothing was", "#toast")
		d.click("Promote…")
		d.waitText("Promote from", "#dialog-title")
		d.click("Review")
		d.wantSaved("POOL: 30 > 77")
	})

	tm.run(t, "new import during a save", func(d *desk) {
		d.reviewImport("env", "A=1")
		release := d.saveAndClose()
		d.visit("#/")
		d.visit("#/-/import/" + d.prod)
		d.enterImport("env", "B=3")
		release()
		d.waitText("Saved", "#toast")
		d.visit("#/")
		d.visit("#/-/import/" + d.prod)
		if got := d.evalString(control("Settings to import") + `.value`); got != "B=3" {
			d.t.Errorf("got the text %q, want B=3", got)
		}
	})

	tm.run(t, "input outlasts its first set", func(d *desk) {
		d.edit("HOST", "db2")
		d.visit("#/" + d.prod + "/ZONE")
		d.click("Delete…")
		d.waitReview()
		d.click("Ask a second person")
		d.anaWrites(d.prod, `{"HOST":"db2"}`)
		d.click("Propose")
		d.waitText("already made", "#dialog")
		if got := d.evalString(`$('save').innerText`); got != "Propose" {
			d.t.Errorf("got the button %q, want Propose", got)
		}
	})

	tm.run(t, "rename to a secret meets a conflict", func(d *desk) {
		d.visit("#/" + d.prod + "/HOST")
		d.click("Secret")
		d.fill("Value", "db")
		d.rename("SERVER")
		d.wantReview("HOST: db > (absent), SERVER: (absent) > (secret)")
		d.anaWrites(d.prod, `{"HOST":"hers"}`)
		d.click("Save")
		d.click("Overwrite with mine")
		d.wantReview("HOST: hers > (absent), SERVER: (absent) > (secret)")
	})

	tm.run(t, "emptied and renamed setting becomes a secret", func(d *desk) {
		d.edit("HOST", "x")
		d.press("Backspace")
		d.rename("SERVER")
		d.waitReview()
		d.anaWrites(d.prod+"?seal", `{"HOST":"hidden"}`)
		d.click("Save")
		d.click("Overwrite with mine")
		d.wantReview("HOST: (secret) > (absent), SERVER: (absent) > (secret)")
	})

	tm.run(t, "choices during a save", func(d *desk) {
		d.visit("#/" + d.prod + "/HOST")
		d.rename("SERVER")
		d.waitReview()
		d.evalString(`window.fetch = () => new Promise(() => {}), 0`)
		d.click("Save")
		d.waitFor(`[...$('dialog').querySelectorAll('button')].filter(e => !e.disabled && !e.closest('[inert]')).length === 1`)
	})

	tm.run(t, "renamed setting becomes a secret", func(d *desk) {
		d.edit("HOST", "db2")
		d.rename("SERVER")
		d.waitReview()
		d.anaWrites(d.prod+"?seal", `{"HOST":"hidden"}`)
		d.click("Save")
		d.wantConflict("HOST", "ana")
		d.click("Overwrite with mine")
		d.confirm()
		if !isEncrypted(d.n.get(d.t, d.prod, "SERVER").Value) {
			d.t.Error("the secret has become plaintext under its new name")
		}
	})

	tm.run(t, "press from before the review", func(d *desk) {
		d.edit("HOST", "db2")
		d.clickAcross(control("Value"), d.review, `$('save')`)
		d.wantUnconfirmed()
		d.wantSaved("HOST: db > db2")
	})

	tm.run(t, "long review starts at the top", func(d *desk) {
		_, patch := numberedKeys(60, "1")
		d.call(d.session, "Emulation.setDeviceMetricsOverride", map[string]any{"width": 1280, "height": 450, "deviceScaleFactor": 1, "mobile": false})
		d.reviewImport("json", patch)
		if d.evalString(`[$('dialog'), ...$('dialog').querySelectorAll('*')].some(e => e.scrollTop > 0)`) == "true" {
			d.t.Fatal("the review opens scrolled down")
		}
	})

	tm.run(t, "conflict of an import", func(d *desk) {
		_, before := numberedKeys(30, "old")
		_, after := numberedKeys(30, "new")
		d.anaWrites(d.prod, before)
		d.reviewImport("json", after)
		rows := d.reviewed()
		d.anaWrites(d.prod, `{"K017":"hers"}`)
		d.evalString(`window.oldSave = $('save'), 0`)
		d.doubleClick("Save", `!oldSave.isConnected`)
		if d.evalString(isConflictJS) != "true" {
			d.t.Fatal("a double click on Save passes over the conflict")
		}
		d.wantConflict("K017", "ana")
		d.click("Review again")
		d.wantSaved(strings.Replace(rows, "K017: old", "K017: hers", 1))
	})

	tm.run(t, "conflict of a restore", func(d *desk) {
		d.anaWrites(d.prod, `{"POOL":"30"}`)
		d.visit("#/" + d.prod + "/POOL")
		d.click("Restore")
		d.wantReview("POOL: 30 > 20")
		d.anaWrites(d.prod, `{"POOL":"40"}`)
		d.click("Save")
		d.wantConflict("POOL", "ana")
		d.click("Review again")
		d.wantSaved("POOL: 40 > 20")
	})

	// These writes add no row to a new dry run, but the original request would overwrite them.
	for name, write := range map[string]func(d *desk){
		"both sides of a copy change": func(d *desk) {
			d.anaWrites(d.staging, `{"POOL":"30"}`)
			d.anaWrites(d.prod, `{"POOL":"30"}`)
		},
		"target of a copy becomes a secret": func(d *desk) { d.anaWrites(d.prod+"?seal", `{"POOL":"30"}`) },
	} {
		tm.run(t, name, func(d *desk) {
			d.anaWrites(d.staging, `{"HOST":"db2","POOL":"20"}`)
			d.visit("#/" + d.staging)
			d.waitKeys("HOST POOL")
			d.click("Select all")
			d.click("Copy to…")
			d.fill("Target namespace", d.prod)
			d.click("Review")
			d.wantReview("HOST: db > db2")
			write(d)
			d.wantSaved("HOST: db > db2")
		})
	}

	tm.run(t, "write to another key", func(d *desk) {
		d.reviewImport("env", "HOST=db2")
		d.anaWrites(d.prod, `{"POOL":"30"}`)
		d.evalString(`window.dialogs = 0, new MutationObserver(() => dialogs += $('dialog').children.length)
			.observe($('dialog'), {childList: true})`)
		d.wantSaved("HOST: db > db2")
		if got := d.evalString(`dialogs`); got != "0" {
			d.t.Errorf("got %s more dialogs, want none", got)
		}
	})

	tm.run(t, "conflicts of a change set", func(d *desk) {
		d.edit("HOST", "db2")
		d.edit("POOL", "21")
		d.visit("#/" + d.prod + "/ZONE")
		d.click("Delete…")
		d.wantReview("HOST: db > db2, POOL: 20 > 21, ZONE: eu > (absent)")
		d.anaWrites(d.prod, `{"ZONE":"us"}`)
		d.click("Save")
		d.wantConflict("ZONE", "ana")
		d.click("Overwrite with mine")
		d.wantReview("HOST: db > db2, POOL: 20 > 21, ZONE: us > (absent)")
		d.anaWrites(d.prod, `{"POOL":null}`)
		d.click("Save")
		d.wantConflict("POOL", "ana")
		d.click("Discard mine")
		d.wantSaved("HOST: db > db2, ZONE: us > (absent)")
	})

	tm.run(t, "conflict of a rename", func(d *desk) {
		d.visit("#/" + d.prod + "/ZONE")
		d.rename("REGION")
		d.waitReview()
		d.anaWrites(d.prod, `{"ZONE":"us"}`)
		d.click("Save")
		d.wantConflict("ZONE", "ana")
		d.click("Overwrite with mine")
		d.wantSaved("REGION: (absent) > us, ZONE: us > (absent)")
	})

	tm.run(t, "equal changes", func(d *desk) {
		d.edit("HOST", "db2")
		d.edit("POOL", "21")
		d.anaWrites(d.prod, `{"HOST":"db2","POOL":"30"}`)
		d.anaWrites(d.prod, `{"POOL":"20"}`)
		d.press("Ctrl+Enter")
		d.waitFor(`$('dialog').open`)
		if d.evalString(isConflictJS) == "true" {
			d.t.Fatal("equal values are a conflict")
		}
		d.wantReview("POOL: 20 > 21")
		d.anaWrites(d.prod, `{"POOL":"21"}`)
		d.click("Save")
		d.waitText("No changes to save", "#dialog")
		d.click("Close")
		d.waitUnsaved(0)

		// A plaintext does not equal a secret.
		d.edit("API_TOKEN", "hunter2")
		d.anaWrites(d.prod, `{"API_TOKEN":"hunter2"}`)
		d.press("Ctrl+Enter")
		d.wantConflict("API_TOKEN", "ana")
	})
}

// TestConsoleImportFormat checks that the format of an import comes from the file's name or from
// the user, and never from the text.
func TestConsoleImportFormat(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)

	tm.run(t, "JSON file", func(d *desk) {
		d.allowErrors("400")
		d.anaWrites(d.prod, `{"timeout":"30"}`)
		d.visit("#/-/import/" + d.prod)
		d.chooseFile("app.json", `{"text/html":"gzip","timeout":null}`)
		d.wantFormat("json") // Flat JSON would delete timeout
		d.waitText("text/html", "#import-status .danger")
		d.chooseFile("app.json", `{"text":{"html":"gzip"},"timeout":null}`)
		d.click("Review")
		d.wantSaved("text/html: (absent) > gzip, timeout: 30 > null")
	})

	tm.run(t, "errors name no flag or parameter", func(d *desk) {
		d.allowErrors("400", "409")
		const namesFlag = `/[?]seal|\s-(document|secret)/.test(document.body.innerText)`
		d.visit("#/-/import/" + d.prod)
		d.enterImport("yaml", "a: 1\n---\na: 2\n")
		d.waitText("Document", "#import-status .danger")
		d.waitFor("!" + namesFlag)
		d.click("Discard")

		d.anaWrites(d.prod+"?seal", `{"LICENCE":"a"}`)
		d.visit("#/" + d.prod + "/HOST")
		d.click("Rename…")
		d.fill("New key", "licence")
		d.press("Enter")
		d.waitText("Secret", "#dialog-status")
		d.waitFor("!" + namesFlag)
	})

	tm.run(t, "paste over a file", func(d *desk) {
		d.visit("#/-/import/" + d.prod)
		d.chooseFile("app.properties", "db.host=a\n")
		d.wantFormat("properties")
		d.evalString(control("Settings to import") + `.focus()`)
		d.paste("db:\n  host: b\n")
		d.wantFormat("")
		d.choose("Format", "yaml")
		d.click("Review")
		d.wantSaved("db/host: (absent) > b")
	})

	tm.run(t, "paste", func(d *desk) {
		d.visit("#/-/import/" + d.prod)
		d.recordRequests()
		d.evalString(control("Settings to import") + `.focus()`)
		d.paste("port = 80 # HTTP\ndb.host = 'b'\n")
		d.wantFormat("")
		d.press("Ctrl+Enter")
		d.choose("Format", "toml")
		d.waitText("2 new settings", "#import-status")
		if got := d.evalString(`requests.map(r => r.url).filter(url => /dry-run/.test(url) && !/toml/.test(url)).join()`); got != "" {
			d.t.Errorf("got the previews %s before a format was chosen", got)
		}
		d.click("Review")
		d.wantSaved("db/host: (absent) > b, port: (absent) > 80")
	})
}

// TestConsoleSideEffects checks that a review tells what else a write does, and that temporary and
// unencrypted values are labelled.
func TestConsoleSideEffects(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)

	tm.run(t, "cancelled revert", func(d *desk) {
		d.anaWrites(d.prod+"?revert=1h", `{"POOL":"50"}`)
		const warns = `[...document.querySelectorAll('#dialog .callout')].some(e => /revert/.test(e.innerText) && /POOL/.test(e.innerText))`
		d.edit("POOL", "60")
		d.review()
		d.waitFor(warns)
		d.cancel()
		d.click("Discard")
		d.reviewImport("env", "POOL=70")
		d.waitFor(warns)
		d.cancel()
		d.edit("HOST", "db2")
		d.review()
		d.waitFor(`!` + warns)
	})

	tm.run(t, "temporary value", func(d *desk) {
		d.anaWrites(d.dev, `{"POOL":"5"}`)
		d.visit("#/" + d.prod)
		d.anaWrites(d.prod+"?revert=1h", `{"POOL":"50"}`)
		const marked = `[...document.querySelectorAll('tbody .badge')].filter(e => e.textContent === 'Temporary')`
		d.waitFor(marked + `.map(e => e.closest('tr').querySelector('.key').textContent).join() === 'POOL'`)
		d.visit("#/-/service/" + d.service)
		d.waitFor(marked + `.map(e => e.closest('[data-cell]').dataset.cell).join() === '` + d.prod + `/POOL'`)
		d.anaWrites(d.prod, `{"POOL":"60"}`)
		d.waitFor(marked + `.length === 0`)
	})

	tm.run(t, "promotion of a temporary value", func(d *desk) {
		d.anaWrites(d.dev, `{"POOL":"5"}`)
		d.anaWrites(d.dev+"?revert=1h", `{"POOL":"50"}`)
		d.promote(d.dev, "POOL")
		d.click("Review")
		d.waitReview()
		d.press("Ctrl+Enter")
		if d.evalString(`$('dialog').open && !document.querySelector('[aria-label=Duration] [aria-pressed=true]')`) != "true" {
			d.t.Fatal("a temporary value becomes permanent without a choice")
		}
		d.click("15 min")
		d.click("Comment")
		d.wantSaved("POOL: 20 > 50")
		if reverts := d.n.request(d.t, "GET", "/api/v1/reverts", ""); !strings.Contains(string(reverts.body), d.prod) {
			d.t.Errorf("got the reverts %v, want one in %s", reverts, d.prod)
		}
	})

	tm.run(t, "promotion of a value that is kept later", func(d *desk) {
		d.anaWrites(d.dev+"?revert=1h", `{"POOL":"50"}`)
		d.promote(d.dev, "POOL")
		d.click("Keep as draft")
		d.n.request(d.t, "DELETE", fmt.Sprint("/api/v1/reverts/", d.n.get(d.t, d.dev, "POOL").Revision), "")
		d.click("Review changes")
		d.wantSaved("POOL: 20 > 50")
	})

	// wantTemporary checks which keys of production are due to revert.
	wantTemporary := func(d *desk, want ...string) {
		d.t.Helper()
		if got := d.n.temporaryKeys(d.t, d.prod); !slices.Equal(got, want) {
			d.t.Fatalf("got reverts for %q, want %q", got, want)
		}
	}

	tm.run(t, "equal change that is temporary", func(d *desk) {
		d.anaWrites(d.dev, `{"HOST":"db2"}`)
		d.edit("POOL", "50")
		d.anaWrites(d.prod+"?revert=1h", `{"HOST":"db2","POOL":"50"}`)
		d.press("Ctrl+Enter")
		d.waitText("POOL", "#dialog .callout.warning")
		d.confirm()
		wantTemporary(d, "HOST")
		d.promote(d.dev, "HOST")
		d.click("Review")
		d.confirm()
		wantTemporary(d)
	})

	tm.run(t, "keeping one setting, and then the rest", func(d *desk) {
		d.anaWrites(d.prod+"?revert=15m", `{"HOST":"db2","POOL":"50","ZONE":null}`)
		d.visit("#/" + d.prod + "/POOL")
		d.doubleClick("Keep change", `$('save')?.disabled === false`)
		d.waitText("still reverts: HOST, ZONE", "#dialog")
		d.wantUnconfirmed()
		d.fill("Comment", "it stays")
		d.confirm()
		wantTemporary(d, "HOST", "ZONE")

		d.visit("#/-/history/" + d.prod)
		d.doubleClick("Keep change", `$('save')?.disabled === false`)
		d.waitText("permanent: HOST, ZONE", "#dialog")
		d.wantUnconfirmed()
		d.fill("Comment", "it stays")
		d.press("Ctrl+Enter")
		d.waitText("keeps HOST, ZONE")
		wantTemporary(d)
	})

	tm.run(t, "undo over a temporary value", func(d *desk) {
		d.anaWrites(d.prod+"?revert=1h", `{"POOL":"50"}`)
		d.anaWrites(d.prod, `{"POOL":"0"}`)
		d.visit("#/-/history/" + d.prod)
		d.click(fmt.Sprintf("Undo revision %d of %s", d.n.get(d.t, d.prod, "POOL").Revision, d.prod))
		d.wantReview("POOL: 0 > 50")
		d.waitText("only temporarily", "#dialog")
		d.waitGone("Duration")
		d.confirm()
		wantTemporary(d, "POOL")
	})

	tm.run(t, "rename and copy of a temporary value", func(d *desk) {
		const needsDuration = `!!$('save') && !document.querySelector('[aria-label=Duration] [aria-pressed=true]')`
		d.anaWrites(d.prod+"?revert=1h", `{"POOL":"50"}`)
		d.visit("#/" + d.prod)
		d.click("Select POOL")
		d.click("Copy to…")
		d.fill("Target namespace", d.dev)
		d.press("Enter")
		d.waitFor(needsDuration)
		d.cancel()
		d.visit("#/" + d.prod + "/POOL")
		d.rename("SIZE")
		d.waitFor(needsDuration)
		d.click("15 min")
		d.click("Comment")
		d.wantSaved("POOL: 50 > (absent), SIZE: (absent) > 50")
	})

	tm.run(t, "redaction of a former name", func(d *desk) {
		d.anaWrites(d.prod, `{"HOST":null,"SERVER":"db"}`)
		d.anaWrites(d.prod, `{"SERVER":"db2"}`)
		d.visit("#/" + d.prod + "/SERVER")
		d.click("Redact past values…")
		d.waitText("HOST", "#dialog-title")
		d.confirm()
		d.waitText("HOST", "#outcomes")
	})

	tm.run(t, "redaction after an ambiguous rename", func(d *desk) {
		d.anaWrites(d.prod, `{"TWIN":"db"}`)
		d.anaWrites(d.prod, `{"HOST":null,"TWIN":null,"SERVER":"db"}`)
		d.anaWrites(d.prod, `{"SERVER":"db2"}`)
		d.visit("#/" + d.prod + "/SERVER")
		d.click("Redact past values…")
		d.confirm()
		d.waitText("HOST, TWIN", "#outcomes")
		isOtherRedaction := func(e eventDoc) bool { return e.Action == actionRedact && e.Key != "SERVER" }
		if slices.ContainsFunc(d.n.auditLog(d.t, d.prod), isOtherRedaction) {
			d.t.Error("redacted a key that may be another setting")
		}
	})

	// Each of these returns what a redaction of POOL now affects too.
	for name, write := range map[string]func(d *desk) string{
		"proposal": func(d *desk) string { return d.n.propose(d.t, d.team.anaKey, d.prod, `{"POOL":"40"}`) },
		"rename": func(d *desk) string {
			d.anaWrites(d.prod, `{"POOL":null}`)
			d.anaWrites(d.prod, `{"HOST":null,"POOL":"db"}`)
			return "HOST"
		},
	} {
		tm.run(t, name+" during the review of a redaction", func(d *desk) {
			d.anaWrites(d.prod, `{"POOL":"30"}`)
			d.visit("#/" + d.prod + "/POOL")
			d.click("Redact past values…")
			d.waitReview()
			affected := write(d)
			d.press("Ctrl+Enter")
			d.waitFor(`!$('dialog').open || $('dialog-status').innerText.includes('` + affected + `')`)
			if slices.ContainsFunc(d.n.auditLog(d.t, d.prod), func(e eventDoc) bool { return e.Action == actionRedact }) {
				d.t.Fatalf("redacted, although the review did not list %s", affected)
			}
		})
	}

	tm.run(t, "redaction", func(d *desk) {
		d.anaWrites(d.prod, `{"POOL":"30"}`)
		id := d.n.propose(d.t, d.team.anaKey, d.prod, `{"POOL":"40"}`)
		d.visit("#/" + d.prod + "/POOL")
		d.click("Redact past values…")
		d.waitFor(`/proposals?\W+` + id + `\b/i.test($('dialog').innerText)`)
	})

	tm.run(t, "masked plaintext", func(d *desk) {
		d.edit("API_TOKEN", "hunter2")
		d.edit("DB_PASSWORD", "hunter3")
		d.click("Secret") // turns it off
		d.review()
		d.waitFor(`[...document.querySelectorAll('#dialog .diff-row .badge')].filter(e => e.textContent === 'Plaintext')
			.map(e => e.closest('.diff-row').querySelector('.key').textContent).join() === 'DB_PASSWORD'`)
		d.waitFor(`!$('dialog').innerText.includes('hunter')`)
	})
}

// TestConsoleDraftOwner checks that the next person on a tab can neither save nor read what the
// previous one has typed.
func TestConsoleDraftOwner(t *testing.T) {
	t.Parallel()
	tm := newCoworkers(t)

	// typeAs signs in as a new user, who leaves an import, an edit and a secret unsaved.
	typeAs := func(d *desk, name string) {
		key := tm.cluster.putAPIKey(name, `{"role":"admin"}`)
		d.tab = tm.browser.openSignedIn(d.n, key, "#/-/import/"+d.prod)
		d.allowErrors("401")
		d.fill("Settings to import", "NOTE=typed-import")
		d.choose("Format", "env")
		d.waitText("1 new setting", "#import-status")
		d.edit("HOST", "typed-edit")
		d.edit("API_TOKEN", "typed-secret")
		d.waitUnsaved(2)
	}
	revoke := func(d *desk, name string) {
		tm.cluster.deleteAPIKey(name)
		d.waitFor(`document.dispatchEvent(new Event('visibilitychange', {bubbles: true})) && !!$('signin')`) // polls now
	}
	signIn := func(d *desk, key string) {
		d.waitFor(`!!$('signin')`)
		d.fill("API key", key)
		d.press("Enter")
		d.waitFor(`!$('signin')`)
	}
	wantNothingLeft := func(d *desk) {
		d.t.Helper()
		d.waitText("ops@test", "#who")
		for _, view := range []string{d.prod + "/API_TOKEN", d.prod + "/HOST", "-/import/" + d.prod} {
			d.visit("#/" + view)
			const typed = `[document.body.textContent, ...[...document.querySelectorAll('input, textarea')].map(e => e.value),
				JSON.stringify({...sessionStorage, ...localStorage})].join().match(/typed-\w+/g)?.join() ?? ''`
			if got := d.evalString(typed); got != "" {
				d.t.Fatalf("%s: the next person finds %s", view, got)
			}
		}
		d.edit("POOL", "21")
		d.review()
		d.wantSaved("POOL: 20 > 21")
	}

	tm.run(t, "sign out", func(d *desk) {
		typeAs(d, "bob")
		d.click("account and help")
		d.click("Sign out")
		signIn(d, adminKey)
		wantNothingLeft(d)
	})

	tm.run(t, "revoked", func(d *desk) {
		typeAs(d, "carl")
		revoke(d, "carl")
		signIn(d, adminKey)
		wantNothingLeft(d)
	})

	tm.run(t, "revoked and reloaded", func(d *desk) {
		typeAs(d, "dora")
		revoke(d, "dora")
		d.evalString(`window.isOldPage = true`)
		d.call(d.session, "Page.reload", nil)
		d.waitFor(`!window.isOldPage`)
		signIn(d, adminKey)
		wantNothingLeft(d)
	})

	tm.run(t, "sign-in link", func(d *desk) {
		typeAs(d, "emil")
		d.evalString(`location.hash = ` + jsString("#key="+adminKey))
		d.waitHash("#/")
		wantNothingLeft(d)
	})

	tm.run(t, "same person", func(d *desk) {
		typeAs(d, "fay")
		revoke(d, "fay")
		signIn(d, tm.cluster.putAPIKey("fay-2", `{"role":"admin","principal":"fay"}`))
		d.waitValue("typed-secret")
		d.click("Review changes")
		d.wantReview("API_TOKEN: (absent) > (secret), HOST: db > typed-edit")
	})
}
