import {path, background, get} from './api.js'
import {at, spaces, list, canWrite, drafts, href, refOf, go} from './state.js'
import {$, h, fill, pause, ago, visible} from './dom.js'

// The state of the list. Each row is an address: either a namespace or REFERENCE/KEY.
export const shownList = {
  rows: [], pick: -1, high: 28,
  found: null, words: [], entries: new Map(), // search results; see search.js
}

// parts splits an address into its reference and key.
const parts = address => address.includes('/') ? [address.slice(0, address.indexOf('/')), address.slice(address.indexOf('/') + 1)] : [address, '']
const entryOf = (ref, key) => ref === list.ref && list.entries.get(key) || shownList.entries.get(ref + '/' + key)

export function drawList(keep) {
  const rows = shownList.found || (list.ns ? list.names.map(name => list.ref + '/' + name) : list.names), here = refOf(at) + (at.key && '/' + at.key)
  const root = getComputedStyle(document.documentElement), picked = keep && shownList.rows[shownList.pick] || here
  Object.assign(shownList, {rows, pick: rows.indexOf(picked), high: parseFloat(root.getPropertyValue('--row')) * parseFloat(root.fontSize)})
  const box = $('rows'), top = box.scrollTop, sheet = h('div')
  sheet.style.height = rows.length * shownList.high + 'px'
  const lengthOf = address => address.length - (address.startsWith(list.ref + '/') ? list.ref.length + 1 : 0)
  box.style.setProperty('--longest', rows.reduce((longest, address) => Math.max(longest, lengthOf(address)), 0) + 'ch')
  box.replaceChildren(sheet)
  box.scrollTop = keep ? top : 0
  if (!keep) reveal()
  drawRows()

  $('new').hidden = !canWrite()
  const more = list.whole || list.named ? '' : 'Loading more settings…'
  if (!shownList.found) $('count').textContent = at.ns ? more : 'A namespace groups settings, typically for one application.'
  $('changes').href = '#/-/changes/' + refOf(at)
  const refs = [...['', '@-1h', '@-1d', '@-7d'].map(when => at.ns && at.ns + when), ...spaces.keys()]
  fill($('refs'), refs.filter(Boolean).map(ref => h('option', {value: ref})))
  fill($('spaces'), [...spaces.keys()].map(ns => h('option', {value: ns})))
}

// drawRows renders only the visible rows.
export function drawRows() {
  const {rows, pick, high} = shownList, box = $('rows')
  const from = Math.max(0, Math.floor(box.scrollTop / high) - 5), to = Math.ceil((box.scrollTop + box.clientHeight) / high) + 5
  const seen = rows.slice(from, to).map(parts)
  box.firstChild.replaceChildren(...seen.map(([ref, key], i) => {
    const picked = from + i === pick, mine = ref === list.ref
    const row = h('a.row', {id: picked && 'picked', href: href(ref, key), role: 'option', 'aria-setsize': rows.length, 'aria-posinset': from + i + 1, 'aria-selected': String(picked), tabindex: -1, title: key || ref},
      key ? settingColumns(ref, key) : spaceColumns(ref))
    row.classList.toggle('differs', mine && list.differs.has(key))
    row.classList.toggle('fresh', mine && list.fresh === key)
    row.style.top = (from + i) * high + 'px'
    return row
  }))
  $('find').setAttribute('aria-activedescendant', pick >= 0 ? 'picked' : '')
  box.setAttribute('aria-activedescendant', pick >= 0 ? 'picked' : '')
  loadRows(seen.filter(([ref, key]) => key && !entryOf(ref, key)))
}

let loading = 0

// loadRows fetches missing entries, at most six at a time.
function loadRows(rows) {
  for (const [ref, key] of rows) {
    const entries = ref === list.ref ? list.entries : shownList.entries, name = ref === list.ref ? key : ref + '/' + key
    if (loading >= 6) return
    if (entries.has(name)) continue
    loading++
    entries.set(name, null)
    get(path(ref, key), {}, background).then(({body}) => entries.set(name, body), () => pause(5000).then(() => entries.delete(name))).finally(() => {
      loading--
      drawRows()
    })
  }
}

// reveal scrolls the selected row into view.
function reveal() {
  const box = $('rows'), {pick, high} = shownList, top = pick * high
  if (pick < 0 || top >= box.scrollTop && top + high <= box.scrollTop + box.clientHeight) return
  const near = Math.abs(top - box.scrollTop) < 2 * box.clientHeight
  box.scrollTop = !near ? top - box.clientHeight / 2 : top < box.scrollTop ? top : top + high - box.clientHeight
}

// marked highlights the search terms in text.
function marked(text, words) {
  if (!words.length) return text
  const any = new RegExp('(' + words.map(word => word.replace(/[^\w]/gu, '\\$&')).join('|') + ')', 'i')
  return text.split(any).map((part, i) => i % 2 ? h('mark', part) : part)
}

// part returns an excerpt of text: its start, or the context of a search term.
function part(text, words) {
  const found = Math.max(-1, ...words.map(word => text.slice(0, 1e5).toLowerCase().indexOf(word)))
  const from = found > 16 ? found - 8 : 0
  return (from ? '…' : '') + text.slice(from, from + 200).replace(/\s+/g, ' ')
}

// settingColumns renders a row. A search result from another namespace is prefixed with it.
function settingColumns(ref, key) {
  const {words, entries} = shownList, entry = entryOf(ref, key), place = ref === list.ref ? '' : ref + '/', last = key.lastIndexOf('/') + 1
  const value = visible(entry ? entry.value ?? 'deleted' : '…'), comment = entries.get(ref + '/' + key)?.comment
  const inComment = comment && words.some(word => !`${ref}/${key}\n${value}`.toLowerCase().includes(word))
  return [h('span.key', h('i', marked(place + key.slice(0, last), words)), marked(key.slice(last), words), drafts.has(ref + '/' + key) && h('i', ' ✎')),
    h(inComment ? 'span.value.said' : 'span.value', marked(part(inComment ? comment : value, words), words)), entry ? ago(entry.updatedAt) : h('time')]
}

function spaceColumns(ns) {
  const {words} = shownList, {description = '', keys = 0} = spaces.get(ns) || {}
  return [h('span.key', marked(ns, words)), h('span.value.said', marked(description, words)), h('span.num', keys.toLocaleString('en'))]
}

// pick moves the selection, and opens the selected setting after a short pause.
export function pick(by) {
  shownList.pick = Math.max(0, Math.min(shownList.rows.length - 1, shownList.pick + by))
  reveal()
  drawRows()
  clearTimeout(shownList.timer)
  if (at.ns) shownList.timer = setTimeout(() => visitPicked(at.key), 100)
}

// visitPicked opens the selected row. If replaces is set, it replaces the browser's history entry.
export function visitPicked(replaces) {
  clearTimeout(shownList.timer)
  const address = shownList.rows[Math.max(0, shownList.pick)], to = address && href(...parts(address))
  if (to && replaces) location.replace(to); else if (to) go(to)
}
