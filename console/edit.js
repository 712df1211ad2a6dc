import {review, refusal, ifStill} from './review.js'
import {show, route} from './follow.js'
import {drawRows} from './list.js'
import {pane} from './frame.js'
import {path, background, get, find} from './api.js'
import {textBox} from './text.js'
import {told, toldEntry, secretSwitch, guess, nobodyReads} from './secret.js'
import {merge, spread, difference} from './diff.js'
import {set, at, writing, drafts, draft, moment} from './state.js'
import {$, h, button, fill, ago, size, typeName, named, mono, isSealed, recipients} from './dom.js'

// edit opens the editor for the current key. entry is null for a new setting. A secret cannot be
// decrypted here, so its editor starts empty.
export function edit(entry) {
  const {ns, key} = at, name = ns + '/' + key, typed = drafts.get(name), base = typed ? typed.base : entry
  const wasSecret = isSealed(base?.value), text = textBox(typed?.value ?? (wasSecret ? '' : base?.value ?? ''), () => typing())
  // A text area normalizes line endings to \n. Return an untouched value as is, and restore CRLF in
  // an edited one.
  const isWindows = base?.value.includes('\r\n')
  const value = () => text.value === base?.value.replace(/\r\n?/g, '\n') ? base.value : isWindows ? text.value.replaceAll('\n', '\r\n') : text.value
  const type = h('select', {'aria-label': 'Type'}, [...new Set(['string', 'number', 'bool', 'json', base?.type || 'string'])].map(name => h('option', {value: name}, typeName(name))))
  type.value = typed?.type ?? base?.type ?? 'string'
  const secret = secretSwitch(key, () => check())
  secret.checked = wasSecret || !!typed?.isSecret
  secret.isChosen = !!base || !!typed?.isSecret // never turn an existing value into a secret automatically
  secret.disabled = wasSecret || key === recipients
  const note = h('span.soft', {role: 'status'}), done = button('Review', () => submit(), {kind: 'main', key: 'Ctrl ↵'})
  const layout = button('Format', () => { text.value = spread(text.value); check() }, {kind: 'plain'})
  const check = () => {
    const now = value()
    guess(secret, key, now)
    const isSecret = secret.checked, wrong = isSecret ? '' : mistake(now, type.value)
    const same = isSecret ? !now : now === base?.value && type.value === base?.type
    note.textContent = wrong || (isSecret ? told(now) : now.length > 1000 ? size(now) : '')
    note.className = wrong ? 'bad-text' : 'soft'
    done.disabled = !!wrong || same
    type.hidden = isSecret
    layout.hidden = isSecret || type.value !== 'json'
    text.field.toggleAttribute('data-secret', isSecret)
    draft(name, same || !base && !now ? null : {...drafts.get(name), value: now, type: type.value, base, isSecret})
  }
  // Debounce validation of large values.
  let pausing
  const typing = () => {
    clearTimeout(pausing)
    if (text.value.length > 65536) pausing = setTimeout(check, 300); else check()
  }
  const submit = async () => {
    clearTimeout(pausing)
    check()
    if (done.disabled) return
    const mine = writing, next = plan(), error = await refusal(next.request)
    if (mine !== writing) return
    if (!error) return review(next)
    fill($('meanwhile'), error.status === 409 ? nobodyReads(ns) : h('p.bad-text', error.detail))
  }
  const plan = () => {
    const isSecret = secret.checked, entry = {value: value(), type: isSecret ? 'string' : type.value}
    return {
      ...drafts.get(name), title: [base ? 'Update ' : 'Create ', mono(name)], draft: name,
      rows: [{key, from: base, to: isSecret ? toldEntry(entry.value) : entry}],
      request: {method: 'PUT', path: path(ns, key), query: {seal: isSecret}, headers: ifStill(base), body: entry},
      ns, again: () => isSecret ? beginAgain() : showConflict(base, value(), type.value),
    }
  }
  // beginAgain reopens the editor after a conflict, keeping the secret that the user entered.
  const beginAgain = async () => {
    const theirs = await find(ns, key, background)
    draft(name, {...drafts.get(name), base: theirs})
    edit(theirs)
    fill($('meanwhile'), h('p.bar', 'Not saved: this setting changed while you were editing. Review again to overwrite it.'))
  }
  const leave = () => { clearTimeout(pausing); draft(name); set({writing: null}); drawRows(); return show() }
  type.onchange = check
  set({writing: {submit, leave, base}})
  pane(h('div.title', h('h2.name.grow', named(key)), h('label', {title: 'Encrypt the value. Reading it will require a private key'}, secret, 'Secret'), h('label', type)), text.box,
    h('div.acts', done, button('Cancel', leave, {kind: 'plain', key: 'Esc'}), h('span.grow'), layout, note), h('div', {id: 'meanwhile', role: 'alert'}))
  check()
  showMeanwhile(entry)
  text.field.focus()
  text.field.setSelectionRange(0, 0)
}

// mistake returns an error message if value is invalid for type, and '' otherwise.
function mistake(value, type) {
  if (type === 'bool' && value !== 'true' && value !== 'false') return 'Enter true or false'
  if (type === 'number' && !/^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/.test(value)) return 'Not a valid number'
  if (type === 'json') try { JSON.parse(value) } catch (error) { return error.message }
  return ''
}

// showMeanwhile warns in an open editor that the setting was changed concurrently.
export function showMeanwhile(entry) {
  if (!$('meanwhile') || !writing || entry?.revision === writing.base?.revision) return
  const what = entry ? [h('b', entry.updatedBy), ' just changed this setting.'] : 'This setting was just deleted.'
  fill($('meanwhile'), h('p.bar', h('span', what, ' You can resolve the conflict when you save.')))
}

// showConflict shows both sides of an edit conflict, and offers a merge if they do not overlap.
async function showConflict(base, mine, type) {
  const {ns, key} = at, name = ns + '/' + key, isGone = error => { if (error.status !== 404) throw error }
  const theirs = (await get(path(ns), {prefix: key, limit: 1}).catch(isGone))?.body.items.find(entry => entry.key === key)
  const both = base && theirs && theirs.value !== base.value ? merge(base.value, mine, theirs.value) : null
  const take = value => {
    draft(name, {...drafts.get(name), value, type, base: theirs || null})
    edit(theirs || null)
    return writing.submit()
  }
  const leave = () => { draft(name); set({writing: null}); return route() }
  set({writing: {submit: () => both !== null && take(both), leave: () => edit(theirs || null)}})
  const what = theirs ? [theirs.updatedBy, ' changed this setting ', ago(theirs.updatedAt, true)] : 'This setting was deleted'
  pane(h('h2', what, ' while you were editing'),
    h('p.soft', 'Nothing was saved. You started from ', base ? moment(ns, base.revision, key) : 'a new setting',
      theirs && [', and the latest revision is ', moment(ns, theirs.revision, key)], '.'),
    h('div.sides', h('section', h('h2', theirs ? `Changes by ${theirs.updatedBy}` : 'Their changes'), h('div.what', difference(base, theirs))),
      h('section', h('h2', 'Your changes'), h('div.what', difference(base, {value: mine, type})))),
    both !== null && h('p.good-text', 'The changes affect different lines and can be merged.'),
    h('div.acts', both !== null && button('Merge both…', () => take(both), {kind: 'main', key: 'Ctrl ↵'}),
      button('Overwrite with mine…', () => take(mine), {kind: both === null && 'main'}), button('Discard mine', leave)))
}
