// Keyboard shortcuts. help.js lists them.

import {compareHref} from './tables.js'
import {copyLastRequest} from './api.js'
import {state, hasSingleKeyShortcuts, href, go} from './state.js'
import {splitName} from './services.js'
import {$, query, lazy, sleep} from './dom.js'

const {showHelp} = lazy('./help.js')

const usable = selector =>
  [...document.querySelectorAll(selector)].filter(element => element.checkVisibility() && !element.closest('[inert]'))
const click = selector => usable(selector)[0]?.click()

const rowSelector = '#main tbody tr, #main .change'
const focusableRows = () => usable(rowSelector).filter(row => row.querySelector('[data-row]'))

// The position of the last focused row. A dialog or a save can take the focus out of the table.
let last = {page: null, index: 0}
addEventListener('focusin', () => {
  const row = document.activeElement.closest(rowSelector)
  if (row) last = {page: $('main').firstChild, index: focusableRows().indexOf(row)}
})

/** Moves the focus to the next (1) or previous (-1) row, staying in the same column of a matrix. */
function moveRow(step) {
  const rows = focusableRows(), start = last.page === $('main').firstChild ? Math.min(last.index, rows.length - 1) : 0
  const from = document.activeElement.closest('#main') ? document.activeElement
    : document.querySelector('#main td [aria-current]')
  const index = rows.findIndex(row => row.contains(from))
  const column = index < 0 ? 0 : Math.max(0, [...rows[index].querySelectorAll('[data-row]')].indexOf(from))
  rows[index < 0 ? Math.max(0, start) : index + step]?.querySelectorAll('[data-row]')[column]?.focus()
}

function moveColumn(target, step) {
  const cells = [...target.closest('tr').querySelectorAll('[data-row]')]
  cells[cells.indexOf(target) + step]?.focus()
}

/** Runs action once the search in a field has its first result, or has ended, unless the user moves on. */
async function afterSearch(field, action) {
  const {value} = field
  while (field === $('find') && ($('main').inert || query('#main .searching'))) {
    await sleep(30)
    if (document.activeElement !== field || field.value !== value) return
  }
  action()
}

function edit() {
  const link = query('a[data-row]:focus')
  if (link) link.click()
  else usable('#panel [data-autofocus]')[0]?.focus()
}

/**
 * Opens a review. On the page of a namespace or a service, it ignores unsaved changes elsewhere.
 */
function review() {
  const {view, ns, args} = state.route
  const isOnScreen = other => ns ? other === ns : view !== 'service' || splitName(other)?.service === args[0]
  const unsaved = usable('#drafts [data-ns]').find(bar => isOnScreen(bar.dataset.ns))?.querySelector('.primary')
  const [open] = usable('#review'), [selected] = usable('#selection .primary')
  const target = open ?? selected ?? unsaved
  target?.click()
}

const openTimeline = () => usable('#as-of').length || $('time-travel')?.onclick(null)

async function enterTime() {
  await openTimeline()
  $('as-of')?.focus()
  $('as-of')?.select()
}

/** Backs out one level: from a menu, a search, a setting, a past revision or a page. */
function escape(target) {
  const {view, ns, when, key} = state.route, menu = query('.menu[open]')
  if (menu) {
    menu.removeAttribute('open')
    return query('summary', menu).focus()
  }
  if (target.type === 'search') {
    if (!target.value) return target.blur()
    target.value = ''
    return target.dispatchEvent(new Event('input'))
  }
  if (key) return click('#close-panel')
  go(href(view !== 'namespace' || when ? ns : ''))
}

const singleKeys = {
  '/': () => $('find').focus(),
  f: () => usable('.filter')[0]?.focus(),
  j: () => moveRow(1),
  k: () => moveRow(-1),
  e: edit,
  x: () => query('tr:focus-within [type=checkbox]')?.click(),
  a: () => usable('#selection :is(select, button)')[0]?.focus(),
  n: () => click('#new'),
  c: () => state.route.ns && go(compareHref(state.route)),
  '@': enterTime,
  '[': async () => { await openTimeline(); click('#earlier') },
  ']': () => click('#later'),
  y: copyLastRequest,
  '?': showHelp,
}

/** Returns the function that handles a key press, if there is one. */
function handlerOf({key, target, ctrlKey, metaKey, altKey}) {
  const isSubmit = key === 'Enter' && (ctrlKey || metaKey)
  if ($('signin')) return null
  if ($('dialog').open && key !== 'y') return isSubmit && (() => click('#dialog [type=submit]'))
  if (isSubmit) return review
  if (key === 'Escape') return () => escape(target)
  if (ctrlKey || metaKey || altKey) return null

  const isSearch = target.matches('#find, .filter')
  const isTyping = target.matches('input:not([type=checkbox]), textarea, select')
  const step = {ArrowDown: 1, ArrowUp: -1}[key], sideways = {ArrowRight: 1, ArrowLeft: -1}[key]
  if (step && isSearch) return () => afterSearch(target, () => moveRow(step))
  if (step && !isTyping && target.closest('#main tbody, .change')) return () => moveRow(step)
  if (sideways && target.matches('[data-cell]')) return () => moveColumn(target, sideways)
  if (key === 'Enter' && isSearch) return () => afterSearch(target, () => click('#main a[data-row]'))
  return !isTyping && hasSingleKeyShortcuts() && Object.hasOwn(singleKeys, key) && singleKeys[key]
}

/**
 * Keeps the keys that belong to an input method (IME) from every other handler. Safari ends the
 * composition before its last key event, which then has only the key code 229.
 */
export function ignoreComposition(event) {
  if (!event.isComposing && event.keyCode !== 229) return
  event.stopImmediatePropagation()
  if (event.key === 'Enter' || event.key === 'Escape') event.preventDefault() // would submit or close a dialog
}

export function onKeyDown(event) {
  const handler = handlerOf(event)
  if (!handler) return
  event.preventDefault()
  handler()
}
