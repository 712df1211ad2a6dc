// The form that edits one value. Its input is stored in the tab's change set with every keystroke.

import {reviewDrafts, explainRejection} from './drafts.js'
import {describeSecret, expiryError} from './secrets.js'
import {parseExpiry} from './time.js'
import {typeError, rangeError} from './rules.js'
import {largeTextArea, normalize} from './textarea.js'
import {formatJSON, restoreLineEndings} from './diff.js'
import {button, linkButton, callout, secretTools, toggle} from './components.js'
import {looksLikePassword} from './password.js'
import {changesIn, pendingChange, isUnchanged, countChanges} from './changeset.js'
import {on, href} from './state.js'
import {isSealed, readLabel, typeOf, namesNamespace, recipientsKey, variableName} from './services.js'
import {byteSize, describeExpiry, exactDuration, isBooleanText, markInvisible, mono, typeName} from './format.js'
import {h, fill} from './dom.js'

/** @typedef {{element: any, input: HTMLElement, value: string}} Control */

/** @returns {Control} */
function switchControl(value, onInput) {
  const text = h('span.mono', value || 'not set')
  const input = toggle('Value', value === 'true', () => {
    text.textContent = control.value = control.value === 'true' ? 'false' : 'true'
    input.ariaChecked = control.value
    onInput()
  })
  const control = {element: h('div.row.switch-field', input, text), input, value}
  return control
}

/** @returns {Control} */
function listControl(value, choices, oninput) {
  const options = [...new Set([...choices.includes(value) ? [] : [value], ...choices])]
  const input = h('select.mono', {'aria-label': 'Value', oninput},
    options.map(option => h('option', {value: option}, option || '(empty)')))
  input.value = value
  return {element: input, input, get value() { return input.value }}
}

/** @returns {Control} */
export function textControl(value, isFile, onInput) {
  const area = largeTextArea(value, onInput)
  let edited, restored // the last result, because a large value is read several times for each keystroke
  let keepsEndings = true // unless a text without carriage returns has been pasted over all of it
  area.field.classList.toggle('file', isFile)
  area.field.onpaste = ({clipboardData}) => {
    const {selectionStart, selectionEnd, textLength} = area.field
    if (selectionEnd - selectionStart < textLength) return
    keepsEndings = clipboardData.getData('text').includes('\r')
    edited = undefined
  }
  return {
    element: area.element,
    input: area.field,
    get value() {
      if (edited === area.value) return restored
      edited = area.value
      restored = keepsEndings || edited === normalize(value) ? restoreLineEndings(value, edited) : edited
      return restored
    },
    set value(text) { area.value = text },
  }
}

/** Returns the control that fits a value, or null if that is a text area. */
function fittedControl({value, type}, rules, onInput) {
  const lists = rules.filter(rule => rule.choices).map(rule => rule.choices)
  const choices = lists[0]?.filter(choice => lists.every(list => list.includes(choice)))
  const isBoolean = choices ? choices.length === 2 && choices.every(isBooleanText)
    : type === 'bool' || isBooleanText(value)
  if (isBoolean && (!value || isBooleanText(value))) return switchControl(value, onInput)
  if (choices) return listControl(value, choices, onInput)
  return null
}

export const isPlainEnter = event => event.key === 'Enter' && !event.shiftKey && !event.ctrlKey && !event.metaKey

export const describeRules = rules => rules.map(({text, source}) =>
  h('p.hint.rule', 'Validation rule: ', h('code', text), ' from ', h('a', {href: href(source)}, source)))

/**
 * Describes the effect of a valid expiry. label is that of the current value, and canInherit is whether the
 * server takes that for the predecessor of the new one.
 * @type {(text: string, label: ReturnType<typeof readLabel>, canInherit: boolean) => string}
 */
function expiryHint(text, label, canInherit) {
  const expires = parseExpiry(text)
  if (expires === 'never') return 'It never expires, even if it is a certificate'
  if (/^\d+[smhd]$/.test(expires)) return 'The duration counts from now, and the next value inherits it'
  if (expires) return `It ${describeExpiry(expires)}. The next value does not inherit a fixed date`
  if (!label?.expiresAt) return 'Optional. Confman warns before the date. A certificate’s date is detected'
  return label.lifetime && canInherit
    ? `If empty, the new value inherits the duration of ${exactDuration(label.lifetime)}, unless it is a certificate`
    : 'The current date is not inherited. If empty, the new value never expires, unless it is a certificate'
}

/**
 * Creates the editor of a setting. entry is null for a new one. A secret cannot be decrypted here,
 * so its editor starts empty. So does one with prefersSecret, which preselects Secret. A new
 * setting starts with newType.
 */
export function editor({ns, key, entry, rules, prefersSecret, newType, closeHref, signal}) {
  const set = changesIn(ns), change = set.changes.get(key), {base = entry, pair} = change ?? {}
  const original = set.changes.get(pair)?.base ?? base // under its old key, if it is being renamed
  const wasSecret = isSealed(original?.value), typed = wasSecret && !change?.to.isSecret ? null : change?.to
  const initial = typed ?? {
    value: wasSecret || prefersSecret ? '' : original?.value ?? '', type: original ? typeOf(original) : newType,
    isSecret: wasSecret || prefersSecret,
  }
  let control, isFitted
  // Until the user has chosen, Secret follows the input.
  let isSecretChosen = initial.isSecret || initial.value !== (original?.value ?? '')

  const types = new Set(['string', 'number', 'bool', 'json', 'text', initial.type])
  const type = h('select', {'aria-label': 'Type', onchange: () => { drawControl(); update() }},
    [...types].map(name => h('option', {value: name}, typeName(name))))
  type.value = initial.type
  const secret = h('input', {
    type: 'checkbox', checked: !!initial.isSecret,
    disabled: wasSecret || key === recipientsKey,
    onchange() {
      isSecretChosen = true
      if (!secret.checked && !control.value) control.value = original?.value ?? ''
      drawControl()
      update()
    },
  })
  const expires = h('input', {
    value: typed?.expires ?? '', 'aria-label': 'Expires', oninput: update,
    placeholder: `90 days, ${new Date().getFullYear() + 1}-12-31 or never`,
    onkeydown(event) { if (isPlainEnter(event)) { event.preventDefault(); submit() } },
  })
  const expiryNote = h('p.hint', {role: 'status'})
  const expiry = h('div.field', {id: 'expiry'}, h('label', h('span', 'Expires'), expires), expiryNote)
  const controlBox = h('div.stack'), note = h('p.hint', {role: 'status'}), rejection = h('div', {role: 'alert'})
  const format = button('Format', () => { control.value = formatJSON(control.value); update() }, {kind: 'small'})
  const asText = button('Edit as text', () => { drawControl(true); validate(); control.input.focus() },
    {kind: 'small quiet'})
  const tools = secretTools(controlBox, value => {
    control.value = value
    type.value = 'string'
    isSecretChosen = true
    update()
  })
  const reviewButton = button('Review', submit, {kind: 'primary', id: 'review'})
  const keep = linkButton('Keep and close', closeHref,
    {title: 'Edit other settings, then save them all as one revision'})
  const discard = button('Discard', () => set.drop([key]), {kind: 'quiet'})

  function drawControl(wantsText) {
    const value = control?.value ?? initial.value
    const fitted = !wantsText && !secret.checked && fittedControl({value, type: type.value}, rules, update)
    const isFile = value.includes('\n') || !['string', 'text', 'number', 'bool'].includes(type.value)
    isFitted = !!fitted
    control = fitted || textControl(value, isFile, update)
    control.input.dataset.autofocus = ''
    control.input.onkeydown = event => { // a stray newline would corrupt a one-line value
      const isOneLine = !isFile && !control.value.includes('\n') && event.target.matches('textarea')
      if (!isOneLine || !isPlainEnter(event)) return
      event.preventDefault()
      submit()
    }
    fill(controlBox, control.element)
  }

  const expiryText = () => secret.checked ? expires.value.trim() : ''

  /** Returns the input as a change. @returns {import('./changeset.js').Change} */
  function toChange() {
    const to = {value: control.value, type: type.value, isSecret: secret.checked, expires: expiryText()}
    const keepsOriginal = pair && original && to.isSecret && !to.value && !change.to.isLost
    if (keepsOriginal) return {base, pair, to: {value: original.value, type: original.type}}
    return {base, pair, to: to.value === change?.to.value ? {...change.to, ...to} : to}
  }

  const findError = ({value, type, isSecret = false, isLost = false, lostName = ''}) =>
    isLost ? `This ${isSecret ? 'secret' : 'change'} was not kept` +
      `${lostName && ', nor the rename to ' + lostName}. Enter it again, or discard it`
      : typeError({value, type, isSecret}) || !isSecret && rangeError(value, rules)

  /** Reports whether the editor is untouched, and its empty value cannot be saved. */
  const isIdle = () => !self.change && !control.value && !!findError(toChange().to)

  /** Updates the field for the expiry, and reports whether it can be saved. */
  function validateExpiry() {
    const text = expiryText(), lacksValue = !!text && !control.value
    const error = expiryError({value: control.value, type: type.value, isSecret: secret.checked, expires: text})
    const canInherit = !pair || variableName(pair) === variableName(key)
    expiry.hidden = !secret.checked
    fill(expiryNote, error || lacksValue && 'Enter the value too. The date is saved with it' ||
      expiryHint(text, readLabel(original?.value), canInherit))
    expiryNote.classList.toggle('error', !!error)
    return !error && !lacksValue
  }

  /** Updates the messages and buttons, and reports whether the input is valid. */
  function validate() {
    const {value} = control, isSecret = secret.checked, current = toChange()
    const others = countChanges(set.pending.filter(([other]) => other !== key))
    const isSkipped = isUnchanged(current) || isIdle()
    const error = isSkipped || isSealed(current.to.value) ? '' : findError(current.to)
    const invisible = value.includes('\n') || value.length > 1000 ? []
      : markInvisible(value).filter(part => part.dataset)
    const hint = isSecret ? value ? describeSecret(value) : !original && others > 0 && 'An empty secret is not saved'
      : value.length > 1000 ? byteSize(value)
      : invisible.length > 0 && `Contains invisible characters: ${invisible.map(part => part.dataset.label).join(', ')}`
    fill(note, error || hint)
    note.classList.toggle('error', !!error)
    control.input.toggleAttribute('data-secret', isSecret)
    tools.hidden = !isSecret
    format.hidden = isSecret || isFitted || type.value !== 'json'
    format.disabled = !!error // formatting would corrupt invalid JSON
    asText.hidden = !isFitted

    const pending = others + (isSkipped ? 0 : 1)
    reviewButton.disabled = !validateExpiry() || !!error || !pending
    reviewButton.textContent = pending > 1 ? `Review ${pending} changes` : 'Review'
    keep.hidden = !pendingChange(ns, key)
    discard.hidden = !self.change
    return !reviewButton.disabled
  }

  function update() {
    const isNewText = key !== recipientsKey && !isFitted && control.value !== original?.value
    const {length} = control.value, lastLength = (self.change?.to ?? initial).value.length
    const isKeystrokeInLarge = length > 1e5 && Math.abs(length - lastLength) === 1 // the check would slow typing
    if (!isSecretChosen && !isKeystrokeInLarge) secret.checked = isNewText && looksLikePassword(key, control.value)
    if (self.change || !isUnchanged(toChange())) {
      self.change = toChange()
      set.put([[key, self.change]])
    }
    fill(rejection)
    validate()
  }

  async function submit() {
    self.include()
    if (validate()) await reviewDrafts(ns).catch(error => fill(rejection, explainRejection(ns, error)))
  }

  const self = {
    change, // the one that this editor last stored; if it differs from the current one, the editor is outdated
    base,
    get isEmptySecret() { return secret.checked && !control.value },
    get isSecret() { return secret.checked },
    /** Stores the input even if the user has typed nothing, as for an empty setting. */
    include() { if (!isIdle()) update() },
    element: h('div.editor',
      pair && callout('info', 'This is the new name of ', mono(pair), '. The rename is not saved yet.'),
      h('div.row', h('h3.grow', wasSecret ? 'New value' : 'Value'), asText, format, tools),
      controlBox, note, describeRules(rules),
      h('div.row', h('label.inline', 'Type', type),
        h('label.inline', {title: 'Encrypt the value. Reading it will require a private key'}, secret, 'Secret')),
      expiry, rejection,
      h('div.row', reviewButton, keep, discard)),
  }
  drawControl()
  validate()
  on('drafts', () => self.element.isConnected && validate(), signal)
  on('recovered', () => fill(rejection), signal)
  const mayAddRecipient = event => event.namespace === namesNamespace || event.key === recipientsKey
  on('changes', events => events.some(mayAddRecipient) && fill(rejection), signal)
  return self
}

/** Stands for the editor of a setting whose deletion or rename is not saved yet. */
export function pendingRemoval(ns, key) {
  const change = changesIn(ns).changes.get(key), rejection = h('div', {role: 'alert'})
  const submit = () => reviewDrafts(ns).catch(error => fill(rejection, explainRejection(ns, error)))
  return {
    change,
    element: h('div.editor',
      callout('info', 'When you save, this setting is ',
        change.pair ? ['renamed to ', mono(change.pair)] : 'deleted', '.'),
      rejection,
      h('div.row', button('Review', submit, {kind: 'primary', id: 'review', 'data-autofocus': true}),
        button('Discard', () => changesIn(ns).drop([key]), {kind: 'quiet'}))),
  }
}
