import {review, reviewMany, refusal, ifStill, tooLate} from './review.js'
import {route, open} from './follow.js'
import {pane} from './frame.js'
import {path, background, send, get, whole} from './api.js'
import {checked, spaceField, aboutName} from './form.js'
import {set, at, page, spaces, list, reverts, writes, drafts, draft, href, go} from './state.js'
import {$, h, button, count, left, named, mono, say, visible, recipients} from './dom.js'

// newSetting returns the form that asks for the name of a new setting.
export function newSetting(ns = '', key = '', value = '') {
  const [where, aboutWhere] = spaceField(ns), hasValue = text => /[=\n]|^{/.test(text.trim())
  const aboutIt = text => hasValue(text) ? {hint: 'This includes a value. Click Next to import both.'} : aboutName(text)
  const [name, note] = checked(h('input.mono.grow', {value: key, placeholder: 'DATABASE_HOST', required: true, 'aria-label': 'Name'}), aboutIt)
  // takeLines passes NAME=VALUE lines on to the import form.
  const takeLines = text => {
    const form = ns + '/', typed = drafts.get(form)?.value
    draft(form, {...drafts.get(form), value: typed ? typed.trimEnd() + '\n' + text : text, ns: where.value.trim()})
    go('#/-/upload/' + ns)
  }
  name.onpaste = event => {
    const text = event.clipboardData.getData('text') // the input would strip the newlines
    if (!hasValue(text)) return
    event.preventDefault()
    takeLines(text)
  }
  const onsubmit = event => {
    event.preventDefault()
    if (hasValue(name.value)) return takeLines(name.value)
    const ns = where.value.trim(), key = name.value.trim()
    if (!drafts.has(ns + '/' + key)) draft(ns + '/' + key, {value, type: 'string', base: null})
    go(href(ns, key))
  }
  setTimeout(() => (ns ? name : where).focus())
  return h('form.ask', {onsubmit}, h('h2', 'New setting'), h('div.acts', where, name, h('button.main', 'Next')), aboutWhere, note,
    h('p', h('a', {href: '#/-/upload/' + ns}, h('u', 'Import a file')), ' to create several settings.'))
}

export function startNew() {
  document.body.classList.add('one')
  set({writing: {submit: () => $('pane').querySelector('form').requestSubmit(), leave: route}})
  pane(newSetting(at.ns), button('Cancel', route, {kind: 'plain', key: 'Esc'}))
}

// switchOf renders a boolean setting as a toggle. Clicking it opens the review.
export function switchOf(entry) {
  const {namespace: ns, key, value, type} = entry, other = value === 'true' ? 'false' : 'true'
  const request = {method: 'PUT', path: path(ns, key), headers: ifStill(entry), body: {value: other, type}}
  const turnIt = async () => {
    const here = page, error = await refusal(request)
    if (here !== page) return // the user has navigated away
    if (error) return say(error.detail)
    review({
      title: [`Turn ${other === 'true' ? 'on' : 'off'} `, mono(ns + '/' + key)], ns, rows: [{key, from: entry, to: {value: other, type}}], request,
      again: tooLate,
    })
  }
  return h('div.acts', h('button.switch', {type: 'button', role: 'switch', 'aria-checked': value, 'aria-label': key, onclick: turnIt}, h('i')),
    h('span', value === 'true' ? 'On' : 'Off'), h('span.soft.mono', value))
}

// Prefix of the correlation ID of a rename. It is stored in the audit log, so it must not change.
const renames = 'console-rename-'

// otherNames maps each revision that renamed a setting to a link to its other name.
export async function otherNames(ns, key, groups) {
  const found = groups.filter(({correlationId}) => correlationId.startsWith(renames)).map(async ({revision, correlationId, events: [{newValue}]}) => {
    const {body} = await get('/audit/' + ns, {correlationId, since: revision - 1, until: revision}, background)
    const other = body.items.find(event => event.key !== key)?.key
    return [revision, other && h('span', newValue === null ? 'renamed to ' : 'renamed from ', h('a.mono', {href: href(ns, other)}, h('u', other)))]
  })
  return new Map(await Promise.all(found))
}

// rename shows the form that renames a setting.
export function rename({namespace: ns, key}) {
  const taken = name => name === key ? {hint: 'Enter a new name'} : list.names.includes(name) ? {wrong: 'A setting with this name already exists'} : aboutName(name)
  const [name, note] = checked(h('input.mono.grow', {value: key, required: true, 'aria-label': 'New name'}), taken)
  const onsubmit = event => {
    event.preventDefault()
    const to = name.value.trim()
    if (to !== key) return reviewMany(ns, {
      title: ['Rename ', mono(key)], id: renames, why: `Renamed ${key} to ${to}`, request: {method: 'PATCH', query: {rename: key, to}},
      saved: async () => { await open(); go(href(ns, to)) },
    })
  }
  const revert = reverts.find(({namespace, keys}) => namespace === ns && keys.includes(key))
  const form = h('form.ask', {onsubmit}, h('h2', 'Rename ', mono(key)),
    h('p.soft', 'The value and type are kept, and the history remains under the old name. Applications that read the old name will no longer find it.'),
    revert && h('p.bar', h('span', 'This setting is due to revert in ', left(revert.revertsAt), '. Renaming it makes the current value permanent.')),
    name, note, h('div.acts', h('button.main', {'data-key': 'Ctrl ↵'}, 'Review'), button('Cancel', route, {kind: 'plain', key: 'Esc'})))
  set({writing: {submit: () => form.requestSubmit(), leave: route}})
  pane(form)
  name.focus()
  name.setSelectionRange(key.lastIndexOf('/') + 1, key.length)
}

// showChoose shows the form that copies or deletes several settings of a namespace.
export function showChoose() {
  const {ns} = at, boxes = new Map(), most = 1000
  const only = h('input.grow', {type: 'search', placeholder: 'Filter by name…', 'aria-label': 'Filter by name'})
  const all = h('input', {type: 'checkbox'}), rows = h('div'), [target, note] = spaceField('')
  const chosen = () => [...boxes].filter(([, box]) => box.checked).map(([name]) => name)
  const copy = event => {
    event.preventDefault()
    const to = target.value.trim(), names = chosen(), isAll = list.whole && String(names) === String(list.names.filter(name => name !== recipients))
    return reviewMany(to, {title: ['Copy from ', mono(ns), ' to ', mono(to)], why: 'Copied from ' + ns, saved: () => go(href(to)),
      request: {method: 'PATCH', query: {from: ns, key: isAll ? null : names}}})
  }
  const remove = () => reviewMany(ns, {title: ['Delete from ', mono(ns)], verb: 'Delete', saved: () => go(href(ns)),
    request: {method: 'PATCH', body: nothing(chosen())}})
  const copies = h('button', 'Copy…'), removes = button('Delete…', remove, {kind: 'gone'}), chose = h('p', {role: 'status'})
  const tell = () => {
    const {length} = chosen()
    chose.textContent = length ? `${length.toLocaleString('en')} of ${count(list.names.length, 'setting')} selected` : 'Select settings to copy or delete.'
    copies.disabled = !length
    removes.disabled = !length || !writes(ns)
  }
  const draw = () => {
    const names = list.names.filter(name => name.toLowerCase().includes(only.value.trim().toLowerCase()))
    rows.replaceChildren(...names.slice(0, most).map(name => {
      if (!boxes.has(name)) boxes.set(name, h('input', {type: 'checkbox', 'aria-label': 'Select ' + name, onchange: tell}))
      return h('label.what.choice', h('span.key', boxes.get(name), named(name)), h('span.soft', visible(list.entries.get(name)?.value ?? '').slice(0, 100)))
    }), names.length > most ? h('p.soft', `${count(names.length - most, 'more setting')} not shown. Filter by name to narrow the list.`) : '')
    all.checked = false
  }
  all.onchange = () => {
    for (const [name, box] of boxes) if (box.isConnected && name !== recipients) box.checked = all.checked
    tell()
  }
  only.oninput = draw
  pane(h('h2', 'Copy or delete settings in ', mono(ns)), chose,
    h('form.acts', {onsubmit: copy}, removes, h('span', 'or copy to'), target, copies), note,
    h('div.acts', h('label', all, 'Select all'), only), rows)
  draw()
  tell()
  list.naming?.then(draw) // a large namespace loads its keys later
}

const nothing = names => Object.fromEntries(names.map(name => [name, null])) // a PATCH body that deletes them

// removeSpace deletes a namespace and all its settings.
export async function removeSpace() {
  const {ns} = at, drop = {method: 'DELETE', path: '/namespaces/' + ns}, gone = () => { spaces.delete(ns); go('#/') }
  if (!list.names.length) return review({title: ['Delete empty namespace ', mono(ns)], ns, verb: 'Delete', rows: [], request: drop, saved: gone})
  const names = await whole(`/namespaces/${ns}/keys`, {limit: 10000})
  return reviewMany(ns, {
    title: ['Delete namespace ', mono(ns), ' and its contents'], verb: 'Delete', why: 'Deleted the namespace',
    request: {method: 'PATCH', body: nothing(names)}, isForGood: true, // a revert cannot restore settings to a deleted namespace
    saved: async () => {
      try { await send(drop) } catch ({detail}) { say(detail); return route() } // a setting was created in the meantime
      gone()
    },
  })
}
