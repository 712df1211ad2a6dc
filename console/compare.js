import {bringBack} from './review.js'
import {turn, pane} from './frame.js'
import {path, get} from './api.js'
import {checked} from './form.js'
import {short, difference} from './diff.js'
import {momentOf} from './moment.js'
import {at, go, writes} from './state.js'
import {$, h, button, count, named, visible, exposed, typeName, recipients} from './dom.js'

// refIn parses a namespace with an optional time, such as shop@yesterday. It returns null for
// invalid input.
function refIn(text) {
  const [ns, ...when] = text.trim().split('@'), moment = momentOf(when.join('@'))
  return ns && !ns.includes('/') && moment !== null ? ns + (moment && '@' + moment) : null
}

const refField = (ref, name) => checked(h('input.mono', {value: ref, 'aria-label': name, list: 'refs', required: true}),
  text => refIn(text) === null ? {wrong: 'Enter a namespace with an optional time, such as shop@yesterday or shop@9:00'} : {})

export async function showCompare() {
  const [from = at.ns + '@-1d', to = at.ns] = at.args
  const [left, aboutLeft] = refField(from, 'From'), [right, aboutRight] = refField(to, 'To')
  const onsubmit = event => { event.preventDefault(); go(`#/-/compare/${refIn(left.value)}/${refIn(right.value)}`) }
  pane(h('form.acts', {onsubmit}, 'Compare', left, 'with', right, h('button', 'Compare'), h('a', {href: `#/-/compare/${to}/${from}`}, h('u', 'Swap')), aboutLeft, aboutRight))
  const mine = turn
  let body
  try { body = (await get(path(to), {diff: from, limit: 1000})).body } catch (error) {
    if (error.status === undefined) throw error
    if (mine === turn) $('pane').append(h('p.bad-text', {role: 'alert'}, error.detail)) // keep the form's input
    return
  }
  if (mine === turn) $('pane').append(...differences(from, to, body.items, body.pagination.hasMore))
}

// differences lists the settings that differ. Selected ones can be copied to the right-hand side,
// unless that is a past revision.
function differences(from, to, items, hasMore) {
  if (!items.length) return [h('p', 'No differences.')]
  const canCopy = !to.includes('@') && writes(to) && from !== to, boxes = new Map()
  const ticked = () => [...boxes].filter(([, box]) => box.checked).map(([key]) => key)
  const offer = h('p.offer', {role: 'status'}), many = (hasMore ? 'More than ' : '') + count(items.length, 'setting') + (items.length === 1 ? ' differs. ' : ' differ. ')
  const tell = () => offer.replaceChildren(...ticked().length ? [button(`Copy ${count(ticked().length, 'setting')} to ${to}…`, () => bringBack(to, from, ticked()))]
    : [many, canCopy ? `Select settings to copy to ${to}.` : ''])
  const all = h('input', {type: 'checkbox', onchange: () => {
    for (const [key, box] of boxes) if (key !== recipients) box.checked = all.checked
    tell()
  }})
  const rows = items.map(({key, from, to}) => {
    boxes.set(key, h('input', {type: 'checkbox', 'aria-label': 'Select ' + key, onchange: tell}))
    return h('div.choice.pair', h('label.key', canCopy && boxes.get(key), named(key)), sideBySide(from, to))
  })
  tell()
  return [h('div.pair.heading', offer, h('label.key', canCopy && [all, 'Select all']), h('b', h('span.bad-text', '− '), from), h('b', h('span.good-text', '+ '), to)),
    ...rows, hasMore ? h('p.soft', 'Further differences are not shown.') : '']
}

// sideBySide renders two entries in columns, or as a diff if either is long.
function sideBySide(...entries) {
  const isShort = entries.every(entry => short(visible(entry?.value ?? null))), isOther = entries[0] && entries[1] && entries[0].type !== entries[1].type
  return !isShort ? difference(...entries) : entries.map(entry => h('span',
    entry ? exposed(visible(entry.value) || '""') : h('i', 'not set'), isOther && h('i', ` (${typeName(entry.type)})`)))
}
