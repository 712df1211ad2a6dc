//go:build integration

// A randomized test of the web UI's write path. It keeps the user's intent itself, and checks this:
//
// Every revision that the tab writes equals the last review that the user confirmed with a separate
// gesture, and that review holds exactly the changes that the user made and did not cancel, each on
// a base that they saw or accepted. A comment that the user has not typed claims nothing else.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestConsoleModel plays random edits, deletions, renames, promotions, cancellations, reloads,
// double clicks and writes of a second user, with secrets and a large value.
func TestConsoleModel(t *testing.T) {
	t.Parallel()
	first, seeds := uint64(1), uint64(rounds(4, 200))
	if seed, err := strconv.ParseUint(os.Getenv("CONFMAN_SEED"), 10, 64); err == nil {
		first, seeds = seed, 1
	}
	tm, seen := newCoworkers(t), map[string]int{}
	for seed := first; seed < first+seeds; seed++ {
		tm.run(t, fmt.Sprint(seed), func(d *desk) {
			m := newConsoleModel(d, seed, seen)
			defer func() {
				if d.t.Failed() {
					d.t.Logf("CONFMAN_SEED=%d:\n%s", seed, strings.Join(m.log, "\n"))
				}
			}()
			for range 40 {
				m.step()
			}
			m.finish()
		})
	}
	t.Log(seen)
}

// A key stays either plaintext or a secret, also when it is renamed.
var (
	consolePlainKeys  = []string{"HOST", "LEVEL", "POOL", "REGION", "ZONE"}
	consoleSecretKeys = []string{"API_TOKEN", "DB_PASSWORD"}
	consoleKeys       = slices.Concat(consolePlainKeys, consoleSecretKeys)
)

// largeKey is only edited, and has a large value whenever that starts.
const largeKey = "BUNDLE"

func holdsSecret(key string) bool { return slices.Contains(consoleSecretKeys, key) }

// An intent is a change that the user has made. base and to are sides of a shownRow.
type intent struct {
	base, to string
	partner  string // the other key of a rename
	source   string // the namespace that it was promoted from
}

// intents holds the changes by key. One whose sides are equal only keeps the base of an open editor.
type intents map[string]intent

// drop removes a change, and the other half of a rename.
func (set intents) drop(key string) {
	delete(set, set[key].partner)
	delete(set, key)
}

// merge replaces the changes to the keys of other.
func (set intents) merge(other intents) {
	for key := range other {
		set.drop(key)
	}
	maps.Copy(set, other)
}

func (set intents) rows() (rows []shownRow) {
	for _, key := range slices.Sorted(maps.Keys(set)) {
		if c := set[key]; c.base != c.to {
			rows = append(rows, shownRow{key, c.base, c.to})
		}
	}
	return rows
}

type consoleModel struct {
	*desk
	rand    *rand.Rand
	stored  map[string]string // production, as sides of a shownRow
	sources map[string]string // as NAMESPACE/KEY, the values of the other environments that have changed
	writers map[string]string // who last changed each key
	unsaved intents
	openKey string          // of the side panel
	escaped map[string]bool // as NAMESPACE/KEY, the fields of Promote that may remember a value
	log     []string
	seen    map[string]int // how often each kind of line is in a log
}

func newConsoleModel(d *desk, seed uint64, seen map[string]int) *consoleModel {
	m := &consoleModel{
		desk: d, rand: rand.New(rand.NewPCG(seed, 0)), unsaved: intents{}, escaped: map[string]bool{}, seen: seen,
		writers: map[string]string{}, sources: map[string]string{},
		stored: map[string]string{
			"HOST": "db", "POOL": "20", "ZONE": "eu", "LEVEL": absentSide, "REGION": absentSide,
			"API_TOKEN": secretSide + "first", "DB_PASSWORD": absentSide, largeKey: absentSide,
		},
	}
	d.anaWrites(d.prod+"?seal", `{"API_TOKEN":"first"}`)
	for _, ns := range []string{d.dev, d.staging} {
		d.anaWrites(ns, fmt.Sprintf(`{"HOST":%[1]q,"LEVEL":%[1]q,"POOL":%[1]q,"REGION":%[1]q,"ZONE":%[1]q}`, m.sourceValue(ns, "")))
		d.anaWrites(ns+"?seal", `{"API_TOKEN":"source","DB_PASSWORD":"source"}`)
	}
	m.open("")
	return m
}

// sourceValue returns the value of a plaintext key in an environment other than production.
func (m *consoleModel) sourceValue(ns, key string) string {
	return cmp.Or(m.sources[ns+"/"+key], strings.TrimPrefix(ns, m.service+"-"))
}

// changeSources changes what the user has typed a promotion for, which must forget that.
func (m *consoleModel) changeSources() {
	for _, path := range slices.Sorted(maps.Keys(m.escaped)) {
		ns, key, _ := strings.Cut(path, "/")
		m.note("ana changes the source", path)
		m.sources[path] = fmt.Sprint("v", len(m.log))
		if holdsSecret(key) {
			ns += "?seal"
		}
		m.anaWrites(ns, fmt.Sprintf(`{%q:%q}`, key, m.sources[path]))
	}
	clear(m.escaped)
}

func (m *consoleModel) note(what string, details ...any) {
	m.seen[what]++
	m.log = append(m.log, strings.TrimSpace(fmt.Sprintln(append([]any{what}, details...)...)))
}

func (m *consoleModel) oneIn(n int) bool { return m.rand.IntN(n) == 0 }

// pick returns one of the options, or "" if there is none.
func (m *consoleModel) pick(options ...string) string {
	if len(options) == 0 {
		return ""
	}
	return options[m.rand.IntN(len(options))]
}

// pickKey returns a key that passes a test, or "". It prefers the open one.
func (m *consoleModel) pickKey(ok func(key string) bool) string {
	keys := slices.DeleteFunc(slices.Clone(consoleKeys), func(key string) bool { return !ok(key) })
	if slices.Contains(keys, m.openKey) && m.oneIn(2) {
		return m.openKey
	}
	return m.pick(keys...)
}

// newSecret returns a plaintext that has not been used before.
func (m *consoleModel) newSecret() string { return fmt.Sprint("s", len(m.log)) }

func (m *consoleModel) step() {
	steps := []struct {
		weight int
		play   func()
	}{
		{8, m.typeSome}, {2, m.otherUserWrites}, {4, m.reviewUnsaved}, {4, m.promoteSome}, {2, m.deleteKey},
		{3, m.renameKey}, {1, m.addKey}, {2, m.discard}, {1, m.closePanel}, {2, m.reloadPage},
		{1, m.editLarge}, {2, m.changeSources},
	}
	var plays []func()
	for _, step := range steps {
		plays = append(plays, slices.Repeat([]func(){step.play}, step.weight)...)
	}
	plays[m.rand.IntN(len(plays))]()
}

// finish reviews one more edit, which brings out whatever else the tab still holds.
func (m *consoleModel) finish() {
	m.open("LAST")
	m.stored["LAST"], m.unsaved["LAST"] = absentSide, intent{base: absentSide, to: "1"}
	m.fill("Value", "1")
	m.reviewUnsaved()
	m.wantNoRevision()
}

func (m *consoleModel) wantNoRevision() {
	m.t.Helper()
	if got := m.newRevisions(); got != nil {
		m.t.Fatalf("the tab has written %q, which the user has not confirmed", got)
	}
}

// hasEditor reports whether a key's panel has an editor.
func (m *consoleModel) hasEditor(key string) bool {
	return key != "" && m.unsaved[key].to != absentSide
}

// open shows the matrix with the panel of a key, or with none.
func (m *consoleModel) open(key string) {
	address := "#/-/service/" + m.service
	if key != "" {
		address += "/" + m.prod + "/" + key
	}
	m.visit(address)
	if key != m.openKey {
		m.note("open", key)
		m.openKey = key
		m.forgetUnchanged()
	}
}

// forgetUnchanged drops the changes that equal their base, unless their editor is open or the other
// half of a rename remains.
func (m *consoleModel) forgetUnchanged() {
	isNeeded := func(key string) bool {
		c, ok := m.unsaved[key]
		return ok && (c.base != c.to || key == m.openKey)
	}
	maps.DeleteFunc(m.unsaved, func(key string, c intent) bool { return !isNeeded(key) && !isNeeded(c.partner) })
}

func (m *consoleModel) closePanel() { m.open("") }

// waitPanel waits until the panel shows the stored entry, so that it is certain what the user saw.
func (m *consoleModel) waitPanel() {
	switch {
	case !m.hasEditor(m.openKey):
	case m.stored[m.openKey] == absentSide:
		m.waitText("does not exist", "#panel")
	default:
		m.waitText(fmt.Sprintf("version %d,", m.n.get(m.t, m.prod, m.openKey).Version), "#panel .facts")
	}
}

// intentOf returns the change to a key, or else an empty one on the stored value.
func (m *consoleModel) intentOf(key string) intent {
	if c, ok := m.unsaved[key]; ok {
		return c
	}
	return intent{base: m.stored[key], to: m.stored[key]}
}

// typeSome makes a few edits to one key, between which the second user may write.
func (m *consoleModel) typeSome() {
	key := m.pickKey(m.hasEditor)
	if key == "" {
		return
	}
	m.open(key)
	for range 1 + m.rand.IntN(4) {
		if holdsSecret(key) {
			m.typeSecret(key)
		} else {
			m.typePlaintext(key)
		}
		if m.oneIn(6) {
			m.otherUserWritesTo(key)
		}
	}
}

func (m *consoleModel) typePlaintext(key string) {
	c := m.intentOf(key)
	text := strings.TrimPrefix(c.to, absentSide)
	m.focusEnd()
	switch how := m.pick("type", "type", "type", "backspace", "type back", "type back", "empty"); {
	case how == "backspace" && text != "":
		m.press("Backspace")
		c.to = text[:len(text)-1]
	case how == "empty" && text != "":
		m.typeText("", true)
		c.to = ""
	case how == "type back" && c.base != absentSide && c.base != text:
		m.typeText(c.base, true)
		m.note("type back")
		c.to = c.base
	default:
		digit := m.pick("0", "5")
		m.press(digit)
		c.to = text + digit
	}
	m.note("edit", key, "to", strconv.Quote(c.to))
	m.unsaved[key] = c
}

// typeSecret enters a secret, or empties the editor, which is no change.
func (m *consoleModel) typeSecret(key string) {
	c, text := m.intentOf(key), m.newSecret()
	if c.to != c.base && c.partner == "" && m.oneIn(3) {
		text, c.to = "", c.base
	} else {
		c.to = secretSide + text
	}
	m.note("edit a secret", key, "to", strconv.Quote(text))
	m.fill("Value", text)
	m.unsaved[key] = c
}

// editLarge replaces, empties or extends a value that the editor shows only a part of.
func (m *consoleModel) editLarge() {
	if _, isUnsaved := m.unsaved[largeKey]; isUnsaved {
		return
	}
	m.open("")
	c := intent{base: bundleOf(fmt.Sprint("ana", len(m.log)), 200_000)}
	m.anaWrites(m.prod, fmt.Sprintf(`{%q:%q}`, largeKey, c.base))
	m.stored[largeKey], m.writers[largeKey] = c.base, "ana"
	m.open(largeKey)
	how := m.pick("paste a large value", "paste a short value", "empty a large value", "extend a large value")
	m.note(how)
	switch how {
	case "paste a large value":
		c.to = bundleOf(fmt.Sprint("own", len(m.log)), 120_000)
		m.replaceAll("Value", c.to)
	case "paste a short value":
		c.to = "short"
		m.replaceAll("Value", c.to)
	case "empty a large value":
		m.command("selectAll", "deleteBackward")
	default:
		c.to = c.base + "5"
		m.focusEnd()
		m.press("5")
	}
	m.unsaved[largeKey] = c
}

func (m *consoleModel) isFree(key string) bool {
	_, isUnsaved := m.unsaved[key]
	return m.stored[key] == absentSide && !isUnsaved
}

func (m *consoleModel) addKey() {
	key := m.pickKey(func(key string) bool { return m.isFree(key) && !holdsSecret(key) })
	if key == "" {
		return
	}
	m.open("")
	m.note("add", key)
	m.addSetting(key)
	m.openKey, m.unsaved[key] = key, intent{base: absentSide}
}

func (m *consoleModel) discard() {
	rows := m.unsaved.rows()
	if len(rows) == 0 {
		return
	}
	if m.oneIn(4) {
		m.open("")
		m.note("discard all")
		m.click("Discard changes")
		m.click("Discard")
		clear(m.unsaved)
		return
	}
	m.discardKey(rows[m.rand.IntN(len(rows))].Key)
}

func (m *consoleModel) discardKey(key string) {
	m.open(key)
	m.note("discard", key)
	m.click("Discard")
	m.unsaved.drop(key)
	m.waitPanel()
}

func (m *consoleModel) reloadPage() {
	if c, ok := m.unsaved[m.openKey]; ok && c.base == c.to {
		m.closePanel() // a reload may or may not count as closing the editor
	}
	m.note("reload")
	m.reload()
	clear(m.escaped)

	// A secret that was typed must be typed again or discarded. Its deletion or rename stays.
	for _, row := range m.unsaved.rows() {
		c := m.unsaved[row.Key]
		if !strings.HasPrefix(c.to, secretSide) || c.to == m.unsaved[c.partner].base {
			continue
		}
		m.note("lost secret", row.Key)
		m.waitText(row.Key, "#drafts")
		m.wantRefusedFor(row.Key)
		m.open(row.Key)
		if m.oneIn(2) {
			m.discardKey(row.Key)
			continue
		}
		c.to = secretSide + m.newSecret()
		m.note("edit a secret again", row.Key)
		m.fill("Value", strings.TrimPrefix(c.to, secretSide))
		m.unsaved[row.Key] = c
		m.open("") // to empty this editor would ask for the secret again
	}
}

func (m *consoleModel) otherUserWrites() { m.otherUserWritesTo(m.pick(consoleKeys...)) }

// otherUserWritesTo stores a new value, a deletion, or either side of the user's own change.
func (m *consoleModel) otherUserWritesTo(key string) {
	c, target := m.intentOf(key), m.prod
	value := m.pick("30", "40", "50", absentSide, c.base, c.to)
	if holdsSecret(key) && value != absentSide {
		value, target = secretSide+m.newSecret(), target+"?seal"
	}
	if value == m.stored[key] {
		return
	}
	m.note("ana writes", key, strconv.Quote(value))
	if value == absentSide {
		m.anaWrites(target, fmt.Sprintf(`{%q:null}`, key))
	} else {
		m.anaWrites(target, fmt.Sprintf(`{%q:%q}`, key, strings.TrimPrefix(value, secretSide)))
	}
	m.stored[key], m.writers[key] = value, "ana"
	m.waitPanel()
}

func (m *consoleModel) reviewUnsaved() {
	isNew := m.isFree(m.openKey) && !holdsSecret(m.openKey)
	switch {
	case len(m.unsaved.rows()) == 0 && !isNew:
		return
	case isNew || m.openKey != "" && m.oneIn(2):
		m.note("review from the panel")
		if isNew {
			m.unsaved[m.openKey] = intent{base: absentSide}
		}
		m.press("Ctrl+Enter")
	default:
		m.note("review from the bar")
		m.click("Review changes")
	}
	m.follow(&attempt{own: intents{}})
	m.waitPanel()
}

// isRemovable reports whether a key's panel offers to delete and rename it.
func (m *consoleModel) isRemovable(key string) bool {
	c := m.intentOf(key)
	return m.stored[key] != absentSide && c.base != absentSide && c.to != absentSide && c.partner == ""
}

func (m *consoleModel) deleteKey() {
	key := m.pickKey(m.isRemovable)
	if key == "" {
		return
	}
	if m.oneIn(3) {
		m.open("")
		m.visit("#/" + m.prod)
		m.note("delete selected", key)
		m.click("Select " + key)
		m.click("Delete selected")
	} else {
		m.open(key)
		m.note("delete", key)
		m.click("Delete…")
	}
	m.follow(&attempt{own: intents{key: {base: m.intentOf(key).base, to: absentSide}}})
	m.open("")
}

func (m *consoleModel) renameKey() {
	key := m.pickKey(m.isRemovable)
	to := m.pickKey(func(to string) bool { return m.isFree(to) && holdsSecret(to) == holdsSecret(key) })
	if key == "" || to == "" {
		return
	}
	m.open(key)
	m.note("rename", key, "to", to)
	m.rename(to)
	c := m.intentOf(key)
	m.follow(&attempt{own: intents{
		key: {base: c.base, to: absentSide, partner: to},
		to:  {base: absentSide, to: c.to, partner: key},
	}})
	m.open("")

	// The draft outlives the rename that began it.
	if m.unsaved[key].partner == to && m.oneIn(2) {
		m.typeSome()
		m.discardKey(key)
		m.reviewUnsaved()
	}
}

// promoteSome promotes up to three keys, and adjusts some of their values.
func (m *consoleModel) promoteSome() {
	from := m.pick(m.dev, m.staging)
	keys := []string{m.pick(consoleKeys...), m.pick(consoleKeys...), m.pick("POOL", "HOST")}
	keys = slices.DeleteFunc(keys, func(key string) bool { return m.stored[key] == m.sourceValue(from, key) })
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	if len(keys) == 0 {
		return
	}
	m.note("promote", keys, "from", from)
	m.promote(from, keys...)
	own := intents{}
	for _, key := range keys {
		c := intent{base: m.stored[key], to: m.sourceValue(from, key), source: from}
		switch isTyped := m.escaped[from+"/"+key] || len(keys) == 1 || m.oneIn(3); {
		case holdsSecret(key) && !isTyped:
			continue
		case holdsSecret(key):
			c.to = secretSide + m.newSecret()
		case isTyped:
			c.to = fmt.Sprint("p", len(m.log))
		}
		if c.to != m.sourceValue(from, key) {
			m.note("adjust", key, "to", c.to)
			m.fill("Value of "+key, strings.TrimPrefix(c.to, secretSide))
			m.escaped[from+"/"+key] = true
		}
		own[key] = c
	}

	choice := m.pick("Review", "Review", "Review", "Review", "Keep as draft", "Cancel", "Escape", "Escape")
	if len(own) == 0 {
		choice = "Cancel"
	}
	m.note("promotion: " + choice)
	if choice == "Escape" {
		m.closeDialog()
		return
	}
	m.click(choice)
	switch choice {
	case "Review":
		if !m.follow(&attempt{own: own, isPromotion: true}) {
			return
		}
	case "Keep as draft":
		m.unsaved.merge(own)
	}
	m.waitFor(`!$('dialog').open`)
	m.waitPanel()
	for _, key := range keys {
		delete(m.escaped, from+"/"+key)
	}
}

// An attempt lasts from the request for a review until its last dialog closes.
type attempt struct {
	own         intents // the deletion, rename or promotion, which a cancellation drops
	isPromotion bool    // whether it leaves out the unsaved changes
}

// changes returns what an attempt would save.
func (m *consoleModel) changes(a *attempt) intents {
	all := intents{}
	if !a.isPromotion {
		maps.Copy(all, m.unsaved)
	}
	maps.Copy(all, a.own)
	return all
}

// holder returns the set that has an attempt's change to a key.
func (m *consoleModel) holder(a *attempt, key string) intents {
	if _, ok := a.own[key]; ok {
		return a.own
	}
	return m.unsaved
}

// nextDialog waits for the result of the last step: "review", "nothing", "saved", or the key of a
// conflict.
func (m *consoleModel) nextDialog() string {
	m.waitFor(`!!(window.outcome = (form => {
		if (!$('dialog').open) return window.lastForm?.isConfirmed && window.hasShownSaved && 'saved'
		if (form === window.lastForm) return
		if ($('save')) return 'review'
		if (form.innerText.includes('No changes to save')) return 'nothing'
		return /Conflict in \S+\/(\w+)/.exec($('dialog-title').innerText)?.[1]
	})($('dialog').firstChild))`)
	return m.evalString(`window.lastForm = $('dialog').firstChild, outcome`)
}

// follow checks and answers the dialogs of an attempt. It reports whether Promote has certainly
// forgotten what the user typed.
func (m *consoleModel) follow(a *attempt) (isForgotten bool) {
	for dialog := m.nextDialog(); ; dialog = m.nextDialog() {
		m.wantNoRevision()
		conflicts := m.findConflicts(a)
		switch dialog {
		case "nothing":
			m.note("nothing to save")
			if rows := m.changes(a).rows(); rows != nil {
				m.t.Fatalf("got no changes, want %q", describeRows(rows))
			}
			m.click("Close")
			return false
		case "review":
			m.checkReview(a, conflicts)
			choice := m.answerReview(a)
			if choice != "Save" {
				return choice == "Cancel"
			}
			if m.save(a) {
				return true
			}
		default:
			if !slices.Contains(conflicts, dialog) {
				m.t.Fatalf("got a conflict in %s, want conflicts in %q for %q", dialog, conflicts, describeRows(m.changes(a).rows()))
			}
			if !m.resolve(a, dialog) {
				return false
			}
		}
	}
}

// findConflicts drops the changes that are already stored, and returns the other keys whose base is
// no longer stored. A rename is stored only if both halves are.
func (m *consoleModel) findConflicts(a *attempt) (keys []string) {
	for _, row := range m.changes(a).rows() {
		set := m.holder(a, row.Key)
		partner := set[row.Key].partner
		other := set[partner] // empty unless this is a rename
		isPartnerStored := other.to == other.base || other.to == m.stored[partner]
		switch stored := m.stored[row.Key]; {
		case stored == row.From:
		case stored == row.To && isPartnerStored:
			m.note("already stored", row.Key)
			set.drop(row.Key)
			return m.findConflicts(a) // a deletion may have hidden an edit
		default:
			keys = append(keys, row.Key)
		}
	}
	return keys
}

var secretPlaintext = regexp.MustCompile(regexp.QuoteMeta(secretSide) + `\w+`)

func (m *consoleModel) checkReview(a *attempt, conflicts []string) {
	rows := m.changes(a).rows()
	for i, row := range rows {
		if len(row.From)+len(row.To) > 100_000 {
			rows[i].From, rows[i].To = largeSide, largeSide
		}
	}
	got, want := m.reviewed(), describeRows(rows)
	m.note("review of", got)
	if conflicts != nil {
		m.t.Fatalf("got the review %q, want conflicts in %q for %q", got, conflicts, want)
	}
	if got != secretPlaintext.ReplaceAllString(want, secretSide) {
		m.t.Fatalf("got the review %q, want %q", got, want)
	}
	m.checkComment(m.changes(a))
}

var (
	claimedRename    = regexp.MustCompile(`(\w+) to (\w+)`)
	claimedPromotion = regexp.MustCompile(`Promote from (\S+)`)
)

// checkComment checks that what the comment of a review suggests is true of its changes.
func (m *consoleModel) checkComment(changes intents) {
	comment := m.evalString(control("Comment") + `.value`)
	for _, claim := range claimedRename.FindAllStringSubmatch(comment, -1) {
		m.note("comment about a rename")
		if changes[claim[1]].partner != claim[2] {
			m.t.Fatalf("got the comment %q, but there is no such rename", comment)
		}
	}
	if claim := claimedPromotion.FindStringSubmatch(comment); claim != nil {
		if !slices.ContainsFunc(changes.rows(), func(row shownRow) bool { return changes[row.Key].source == claim[1] }) {
			m.t.Fatalf("got the comment %q, but nothing is promoted from there", comment)
		}
	}
}

// answerReview returns the user's choice, and carries it out unless it is Save.
func (m *consoleModel) answerReview(a *attempt) string {
	m.waitFor(`!$('save').disabled`)
	if m.oneIn(3) { // wherever the first click was, some window size puts Save there
		m.note("double click on a review")
		m.secondClick(m.centerOf(`$('save')`))
		m.wantUnconfirmed()
	}
	choices := []string{"Save", "Save", "Save", "Cancel", "Escape"}
	if len(a.own) > 0 && !a.isPromotion {
		choices = append(choices, "Keep as draft", "Keep as draft")
	}
	choice := m.pick(choices...)
	m.note("review: " + choice)
	switch choice {
	case "Escape":
		m.closeDialog()
	case "Cancel":
		m.cancel()
	case "Keep as draft":
		m.click(choice)
		m.waitFor(`!$('dialog').open`)
		m.unsaved.merge(a.own)
	}
	return choice
}

// save confirms the open review, perhaps after a write of the second user. It reports whether the
// tab has saved it, and otherwise leaves the next dialog to the caller.
func (m *consoleModel) save(a *attempt) bool {
	rows, before := m.changes(a).rows(), maps.Clone(m.stored)
	if m.oneIn(3) {
		m.otherUserWritesTo(rows[m.rand.IntN(len(rows))].Key)
	}
	comment := fmt.Sprint("confirmation ", len(m.log))
	m.fill("Comment", comment)
	m.click(m.evalString(`lastForm.isConfirmed = true, $('save').innerText`))
	if m.nextDialog() != "saved" {
		if maps.Equal(before, m.stored) {
			m.t.Fatalf("the review was not saved: %s", m.evalString(`$('dialog').innerText`))
		}
		m.evalString(`window.lastForm = null`)
		return false
	}

	m.note("saved")
	if got, want := m.newRevisions(), []tabRevision{{describeRows(rows), comment}}; !slices.Equal(got, want) {
		m.t.Fatalf("got the revisions %q, want %q", got, want)
	}
	for _, row := range rows {
		m.stored[row.Key], m.writers[row.Key] = row.To, "ops@test" // a promotion can conflict with an edit
	}
	if !a.isPromotion {
		clear(m.unsaved)
	}
	return true
}

// resolve answers a conflict, and reports whether another dialog follows.
func (m *consoleModel) resolve(a *attempt, key string) bool {
	m.wantConflict(key, m.writers[key])
	if m.oneIn(4) {
		m.note("double click on a conflict")
		m.secondClick(m.centerOf(`[...document.querySelectorAll('#dialog button')].find(e => /Overwrite/.test(e.innerText))`))
	}
	choice := m.pick("Overwrite with mine", "Overwrite with mine", "Discard mine", "Cancel")
	m.note("conflict: "+choice, key)
	set := m.holder(a, key)
	switch c := set[key]; choice {
	case "Cancel":
		m.cancel()
		return false
	case "Discard mine":
		set.drop(key)
	default:
		// A rename moves the second user's value, unless the user has edited it.
		if other, ok := set[c.partner]; ok && c.to == absentSide && other.to == c.base && m.stored[key] != absentSide {
			other.to = m.stored[key]
			set[c.partner] = other
		}
		c.base = m.stored[key]
		set[key] = c
	}
	m.click(choice)
	return true
}
