import {on, emit, href, viewHref} from './state.js'
import {isProduction, isSpelledIn, variableName} from './services.js'
import {count, number} from './format.js'
import {$, h, fill, query, renderList} from './dom.js'

// Outlines on a 16 × 16 grid.
const icons = {
  alert: 'M8 2 1.5 13.5h13zM8 6.5v3M8 11.5v.1',
  check: 'm3 8.5 3.5 3.5L13 4.5',
  chevron: 'm6 3.5 4.5 4.5L6 12.5',
  clock: 'M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5M8 4.5V8l2.5 1.5',
  close: 'm4 4 8 8M12 4l-8 8',
  copy: 'M5.5 5.5h8v8h-8zM10.5 5.5v-3h-8v8h3',
  grid: 'M2 3h12v10H2zM2 6.5h12M6 3v10M10 3v10',
  inbox: 'M2 9l2-6h8l2 6v4H2zM2 9h3.5l1 1.5h3l1-1.5H14',
  lock: 'M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2',
  plus: 'M8 3v10M3 8h10',
  search: 'M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9M10.5 10.5 14 14',
  trash: 'M2.5 4.5h11M6 4.5v-2h4v2M4 4.5l.5 9h7l.5-9',
  undo: 'M5.5 3 2.5 6l3 3M2.5 6h7a3.5 3.5 0 0 1 0 7H6',
}

export function icon(name) {
  const [svg, path] = ['svg', 'path'].map(tag => document.createElementNS('http://www.w3.org/2000/svg', tag))
  svg.setAttribute('viewBox', '0 0 16 16')
  svg.setAttribute('class', 'icon icon-' + name)
  svg.ariaHidden = 'true'
  path.setAttribute('d', icons[name])
  svg.append(path)
  return svg
}

/**
 * kind lists any of primary, danger, quiet and small, and icon names an icon. The rest are
 * attributes.
 * @typedef {{kind?: string, icon?: string, [attribute: string]: any}} ButtonOptions
 */

/** @type {(label: any, onclick: ?Function, options?: ButtonOptions) => HTMLButtonElement} */
export const button = (label, onclick, {kind, icon: name, ...props} = {}) =>
  h('button.button', {type: 'button', onclick, class: kind, ...props}, name && icon(name), label)

/** @type {(label: any, href: string, options?: ButtonOptions) => HTMLAnchorElement} */
export const linkButton = (label, href, {kind, icon: name, ...props} = {}) =>
  h('a.button', {href, class: kind, ...props}, name && icon(name), label)

export const toggle = (label, isOn, onclick) =>
  h('button.switch', {type: 'button', role: 'switch', 'aria-checked': String(isOn), 'aria-label': label, onclick})

export const checkbox = (label, checked, onchange) =>
  h('label.checkbox', h('input', {type: 'checkbox', 'aria-label': label, checked, onchange}))

export const setChecked = (checkbox, checked) => { checkbox.control.checked = checked }

/** tone is info, success, warning, danger or production, and defaults to neutral. */
export const badge = (label, tone) => h('span.badge', {class: tone}, label)
export const callout = (tone, ...content) => h('div.callout', {class: tone}, content)
export const productionBadge = ns => isProduction(ns) && badge('Production', 'production')

const openDisclosures = new Set()
on('route', () => openDisclosures.clear())

/** Hides technical content behind Details. One with the same id stays open when it is drawn again. */
export function disclosure(id, ...content) {
  const onclick = () => { if (!openDisclosures.delete(id)) openDisclosures.add(id) }
  return h('details.disclosure', {open: openDisclosures.has(id)},
    h('summary', {onclick}, 'Details', icon('chevron')), h('div', content))
}

export const emptyState = (name, title, ...content) =>
  h('div.empty', h('span.empty-icon', icon(name)), h('h2', title), content)

export const revisionLink = (ns, revision, key) =>
  h('a.revision', {href: href(`${ns}@${revision}`, key), title: 'View as of this revision'}, '@' + revision)

/** Links to the change that a revision made, in the history. */
export const changeLink = (ns, revision) =>
  h('a.revision', {href: viewHref('history', `${ns}@${revision}`), title: 'View this change'}, '@' + revision)

/**
 * Renders the top of a page. crumbs are [label, href] pairs.
 * @param {{title: any, crumbs?: string[][], badges?: any, description?: any, actions?: any}} parts
 */
export const pageHeader = ({crumbs, title, badges, description, actions}) => h('div.page-header',
  crumbs && h('nav.crumbs', {'aria-label': 'Breadcrumbs'},
    crumbs.map(([label, href]) => [h('a', {href}, label), icon('chevron')])),
  h('div.page-title', h('h1', title), badges),
  description && h('p.page-description', description),
  actions && h('div.page-actions', actions))

export const filterField = (label, oninput) =>
  h('input.filter', {type: 'search', placeholder: label, 'aria-label': label, oninput})

/**
 * Returns a function that reports whether each word in field is in a text, or in any spelling of a
 * key.
 */
export function matcher(field) {
  const words = field.value.toLowerCase().split(/\s+/).filter(Boolean)
  return (text, key = '') => words.every(word => text.toLowerCase().includes(word) || isSpelledIn(key, word))
}

/** Returns a function that reports whether a key is the one that a text names, in any spelling. */
export function exactMatcher(text) {
  const word = text.trim(), variable = variableName(word)
  return key => !!word && Math.abs(key.length - word.length) <= 1 && variableName(key) === variable
}

/** Moves the items that a text names exactly to the front. */
export function exactFirst(items, text, keyOf) {
  const isExact = exactMatcher(text), {true: exact = [], false: others = []} =
    Object.groupBy(items, item => String(isExact(keyOf(item))))
  return [...exact, ...others]
}

/** Creates a dropdown menu of buttons and links. */
export const menu = (label, ...items) =>
  h('details.menu', h('summary.button', label, icon('chevron')), h('div.menu-items', items))

const openMenus = () => [...document.querySelectorAll('details')].filter(menu => menu.matches('.menu[open]'))

// A menu closes when an item is chosen, and when the click or the focus goes elsewhere.
addEventListener('click', event => {
  for (const menu of openMenus()) {
    const summary = query('summary', menu)
    if (event.composedPath().includes(summary)) continue
    if (menu.contains(document.activeElement)) summary.focus()
    menu.open = false
  }
})
addEventListener('focusin', () => { // Safari focuses an ancestor of a clicked button
  const focused = document.activeElement
  for (const menu of openMenus()) menu.open = menu.contains(focused) || focused.contains(menu)
})

/**
 * Creates a table of records, whose cells come from recordCell. On a narrow screen they are
 * stacked.
 */
export const recordTable = (label, columns, body) =>
  h('div.card', h('table.records', {'aria-label': label},
    h('thead', h('tr', columns.map(name => h('th', name)))), body))

export const recordCell = (label, ...content) => h('td', {'data-label': label}, h('div', content))

/**
 * Creates the buttons that reveal a secret field inside box, and that call setValue with a random
 * value. Without setValue, there is only the first.
 */
export function secretTools(box, setValue, name = 'the value') {
  const show = isRevealed => {
    box.classList.toggle('revealed', isRevealed)
    reveal.textContent = isRevealed ? 'Hide' : 'Reveal'
    reveal.ariaLabel = `${reveal.textContent} ${name}`
  }
  const reveal = button('', () => show(!box.matches('.revealed')), {kind: 'small'})
  show(false)
  return h('div.row', reveal,
    setValue && button('Generate', () => setValue(randomSecret()), {kind: 'small', 'aria-label': 'Generate ' + name}))
}

/**
 * Returns 32 random letters and digits (190 bits), which need no quoting in a URL, a shell or a
 * file.
 */
function randomSecret() {
  const alphabet = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789'
  return [...crypto.getRandomValues(new Uint32Array(32))].map(n => alphabet[n % alphabet.length]).join('')
}

/**
 * Labels a form control. validate, if given, receives its trimmed text and returns {error},
 * {warning} or {hint}.
 */
export function field(label, control, validate) {
  const note = h('p.hint', {role: 'status'})
  const check = () => {
    const {error = '', warning = '', hint = ''} = validate(control.value.trim())
    control.setCustomValidity(error)
    note.classList.toggle('error', !!(control.value && error))
    note.classList.toggle('warning', !!warning)
    fill(note, control.value && error || warning || hint)
  }
  control.ariaLabel = label
  if (validate) {
    control.addEventListener('input', check)
    check()
  }
  return h('div.field', h('label', h('span', label), control), validate && note)
}

/**
 * Renders the first items of a long list into box, and more when the result's button is clicked.
 * Call show with all items whenever they change. See renderList for signatureOf and render.
 */
export function pagedList(box, signatureOf, render) {
  const pageSize = 100
  let items = [], limit = Math.ceil(innerHeight / 36) // a long list paints sooner if it starts with one screen
  const more = button('', () => { limit += pageSize; draw() }, {kind: 'quiet more', hidden: true})

  function draw() {
    renderList(box, items.slice(0, limit), signatureOf, render)
    more.hidden = items.length <= limit
    more.textContent = `Show more (${count(items.length - limit, 'row')} left)`
  }
  return {
    more,
    show(next) {
      items = next
      if (items.length <= pageSize) limit = Math.max(limit, pageSize)
      draw()
    },
  }
}

/** Creates a table with a pagedList. If it grows on scrolling, what follows it is hard to reach. */
export function pagedTable({kind, label, signatureOf, renderRow, columns = [], growsOnScroll = true}) {
  const head = h('tr', columns.map(name => h('th', name))), body = h('tbody'), fallback = h('div')
  const table = h('table', {class: kind, 'aria-label': label}, h('thead', head), body)
  const {more, show} = pagedList(body, signatureOf, renderRow)
  if (growsOnScroll) {
    new IntersectionObserver(([entry]) => entry.isIntersecting && more.click(), {rootMargin: '200px'}).observe(more)
  }
  return {
    element: h('div.card', table, fallback, more),
    head,
    /** Shows the items, or empty if there are none. */
    show(items, empty) {
      table.hidden = !items.length
      fill(fallback, !items.length && empty)
      show(items)
    },
  }
}

/** Renders the first items and counts the rest, because one cause can affect hundreds of groups. */
export function firstFew(items, render) {
  const limit = 5, rest = items.length - limit
  return [items.slice(0, limit).map(item => render(item)), rest > 0 && h('p.hint', `And ${number(rest)} more.`)]
}

const doubleClickTime = 500
const modifiers = ['Control', 'Meta', 'Shift', 'Alt']
let lastInputs = [] // the last two key presses or edits
function noteInput(event) {
  if (!modifiers.includes(event.key)) lastInputs = [lastInputs.at(-1), event]
}
for (const type of ['keydown', 'input']) addEventListener(type, noteInput, {capture: true})

/**
 * Makes a form ignore the rest of the gesture that opened it: a click that began elsewhere, the second
 * of a double click, and an Enter that is held down or repeated. A click by the keyboard has no count.
 */
function ignoreEarlierGesture(form) {
  let isPressed = false, beganHere = false, ignored
  const ignore = event => {
    ignored = event
    event.preventDefault()
    event.stopPropagation()
  }
  form.addEventListener('pointerdown', () => { isPressed = true }, {capture: true})
  form.addEventListener('click', event => {
    if (event.detail === 1) beganHere = isPressed
    const isSecond = event.detail > 1 && event.target.closest('.dialog-actions')
    if (event.detail > 0 && !beganHere || isSecond) ignore(event)
  }, {capture: true})
  form.addEventListener('keydown', event => {
    const [previous] = lastInputs
    const isSecond = previous?.key === 'Enter' && (previous === ignored || !form.contains(previous.target)) &&
      event.timeStamp - previous.timeStamp < doubleClickTime
    if (event.key === 'Enter' && (event.repeat || isSecond)) ignore(event)
  })
}

/**
 * Opens the modal dialog, or replaces its content. ns is the namespace that it changes. onSubmit
 * runs when the user presses Enter or the submit button. A pinned dialog shows something that cannot be
 * shown again, so only its buttons close it.
 * @param {{title: any, ns?: string, body: any, actions: any, onSubmit?: Function, isWide?: boolean,
 *   isPinned?: boolean}} dialog
 */
export function openDialog({title, ns = '', body, actions, onSubmit = closeDialog, isWide, isPinned = false}) {
  const dialog = $('dialog')
  const form = h('form', {onsubmit: event => { event.preventDefault(); onSubmit() }, oninput: () => emit('dialog')},
    h('div.dialog-header', h('h2', {id: 'dialog-title'}, title), productionBadge(ns)),
    h('div.dialog-body', body), h('p.error', {id: 'dialog-status', role: 'alert'}), h('div.dialog-actions', actions))
  ignoreEarlierGesture(form)
  dialog.oncancel = event => isPinned ? event.preventDefault() : emit('dialog')
  dialog.setAttribute('closedby', isPinned ? 'none' : 'closerequest')
  dialog.classList.toggle('wide', !!isWide)
  dialog.classList.toggle('production', isProduction(ns))
  dialog.replaceChildren(form)
  if (!dialog.open) dialog.showModal()
  const first = query('[data-autofocus]', form) ?? query('[type=submit]:enabled, .dialog-actions > :last-child', form)
  first.focus({preventScroll: true})
  dialog.scrollTop = query('.dialog-body', form).scrollTop = 0 // showModal may have scrolled past a warning
  emit('dialog')
  return form
}

export const isDialogPinned = () => $('dialog').matches('[open][closedby=none]')

// A browser without closedby lets a second Escape close the dialog, whatever oncancel does.
addEventListener('keydown', event => { if (event.key === 'Escape' && isDialogPinned()) event.preventDefault() })
addEventListener('beforeunload', event => { if (isDialogPinned()) event.preventDefault() })

export function closeDialog() {
  const wasOpen = $('dialog').open
  $('dialog').close()
  $('dialog').replaceChildren()
  if (wasOpen) emit('dialog')
  const isFocusLost = wasOpen && document.activeElement === document.body // the control that opened it is gone
  if (isFocusLost) $($('panel').hidden ? 'main' : 'panel').focus({preventScroll: true})
}

export const cancelButton = (label = 'Cancel', onCancel) => button(label, () => { closeDialog(); onCancel?.() })
export const submitButton = (label, props) => button(label, null, {kind: 'primary', type: 'submit', ...props})

const dismissButton = (label, dismiss) => button('', dismiss, {kind: 'quiet small', icon: 'close', 'aria-label': label})

export const toastDuration = 15e3
let toastTimer

export function toast(...content) {
  const dismiss = () => fill($('toast'))
  fill($('toast'), h('span', content), dismissButton('Dismiss message', dismiss))
  clearTimeout(toastTimer)
  toastTimer = setTimeout(dismiss, toastDuration)
}

/** Shows a message until the user dismisses it, who may be away when it appears. */
export function lastingToast(...content) {
  const element = h('div.toast', h('div', content), dismissButton('Dismiss outcome', () => element.remove()))
  $('outcomes').append(element)
  return element
}

/**
 * Shows an error where the user is looking: in the open dialog, or else as a toast. It goes once its cause
 * may have, because the user has changed their input or the page, or the node is back.
 */
export function showError(...content) {
  const error = h('span.passing-error', content)
  if ($('dialog').open) fill($('dialog-status'), error)
  else toast(error)
}

function clearErrors() {
  for (const box of document.querySelectorAll(':is(#dialog-status, #toast):has(.passing-error)')) fill(box)
}
addEventListener('input', clearErrors, {capture: true})
on('route recovered', clearErrors)

export async function copyText(text) {
  if (navigator.clipboard) {
    await navigator.clipboard.writeText(text)
  } else { // the Clipboard API needs a secure context
    const box = ($('dialog').open ? $('dialog') : document.body).appendChild(h('textarea', {value: text}))
    box.select()
    document.execCommand('copy')
    box.remove()
  }
}

/** Creates a button that copies text, and confirms it in place. */
export function copyButton(text, label) {
  const show = (name, word) => fill(element, icon(name), word)
  const element = button('Copy', async () => {
    await copyText(text)
    show('check', 'Copied')
    setTimeout(show, 2000, 'copy', 'Copy')
  }, {kind: 'small', icon: 'copy', 'aria-label': 'Copy ' + label})
  return element
}

export const codeBlock = (text, label = 'command') => h('div.code-block', h('pre', text), copyButton(text, label))
