// Promotes settings from one environment to another. The user adjusts each value, and the result
// is a change set of its own, which only Keep as draft adds to the tab's.

import {valuePreview} from './tables.js'
import {textControl, isPlainEnter} from './editor.js'
import {reviewChanges, explainRejection} from './drafts.js'
import {failuresIn} from './failures.js'
import {isStopped} from './verdict.js'
import {describeSecret, secretVariables, copyCommand} from './secrets.js'
import {typeError} from './rules.js'
import {loadReverts, revertOf} from './store.js'
import {getEntries} from './api.js'
import {button, badge, callout, secretTools, openDialog, closeDialog, cancelButton, submitButton,
  showError} from './components.js'
import {looksLikePassword} from './password.js'
import {ChangeSet, changesIn, pendingChange} from './changeset.js'
import {state, watchUser} from './state.js'
import {isSealed, typeOf, isProduction, siblingsOf, variableName} from './services.js'
import {count, keyName, mono, typeName} from './format.js'
import {h, fill} from './dom.js'

const pageSize = 100

/**
 * @typedef {object} PromotionFields
 * @property {string} key
 * @property {import('./state.js').Entry} source
 * @property {?import('./state.js').Entry} base
 * @property {boolean} [isSecretChosen]  until it is, isSecret follows the input
 *
 * @typedef {import('./changeset.js').Value & PromotionFields} Promotion
 */

// By "FROM TO", what the user has typed for each key. It survives Escape and leaving the page, but not a
// change of its source.
const unfinished = new Map()

/**
 * Returns a promotion for each source entry that would change the target, or repeat a temporary value there.
 * It uses the target's spelling of the key. Its value is an empty secret if either side is a secret, or if
 * the key is new and secrets holds its variable name. sourceKeys includes those that are not promoted.
 * @returns {Promotion[]}
 */
function planPromotion(sources, sourceKeys, targets, secrets) {
  const bySpelling = Map.groupBy(targets, ({key}) => variableName(key))
  const taken = new Set()
  return sources.flatMap(source => {
    const spellings = bySpelling.get(variableName(source.key)) ?? []
    const free = spellings.filter(({key}) => !sourceKeys.has(key) && !taken.has(key))
    // Where the target has both db/pool and DB_POOL, applications get only the latter.
    const owner = /^\d|\W/.test(source.key) && free.find(({key}) => key === variableName(source.key))
    const base = owner || spellings.find(({key}) => key === source.key) || free[0] || null
    const key = base?.key ?? source.key, common = {key, source, base}
    taken.add(key)
    if (isSealed(source.value) || (base ? isSealed(base.value) : secrets.has(variableName(key)))) {
      const type = typeOf(isSealed(base?.value) ? base : source)
      return {...common, value: '', type, isSecret: true, isSecretChosen: true}
    }
    return source.value === base?.value && source.type === base.type && !revertOf(key, base) ? []
      : {...common, value: source.value, type: source.type}
  })
}

/** @param {Promotion} promotion */
const restates = ({key, value, type, base}) => value === base?.value && type === base.type && !!revertOf(key, base)

/** @param {Promotion} promotion */
const isChange = promotion => {
  const {value, type, base, isSecret} = promotion
  return isSecret ? !!value : value !== base?.value || type !== base.type || restates(promotion)
}

/** Reports whether a promotion must remain a secret. @param {Promotion} promotion */
const isLocked = ({source, base, isSecret}) => isSecret && (isSealed(source.value) || isSealed(base?.value))

/**
 * Renders the field of one promotion, and updates that and typed as the user types.
 * @param {Promotion} promotion
 */
function promotionField(promotion, from, to, typed) {
  const {key, source, base, type} = promotion, note = h('p.hint', {role: 'status'}), box = h('div.stack')
  const origin = h('div.hint.current', `In ${from}: `, valuePreview(source))
  const control = textControl(promotion.value, false, update)
  const input = /** @type {HTMLTextAreaElement} */ (control.input)
  input.ariaLabel = 'Value of ' + key
  input.onkeydown = event => { // a stray newline would corrupt a one-line value
    if (!isPlainEnter(event) || control.value.includes('\n')) return
    event.preventDefault()
    if (!event.repeat) input.form.requestSubmit()
  }
  const secret = h('input', {
    type: 'checkbox', 'aria-label': 'Secret: ' + key, checked: promotion.isSecret, disabled: isLocked(promotion),
    onchange() {
      promotion.isSecretChosen = true
      if (!secret.checked && !control.value && !isSealed(source.value)) control.value = source.value
      update()
    },
  })
  const tools = secretTools(box, type === 'string' && generate, key) // a promotion keeps the type

  function draw() {
    const {value, isSecret} = promotion, error = isChange(promotion) ? typeError(promotion) : ''
    input.setCustomValidity(error)
    input.toggleAttribute('data-secret', !!isSecret)
    input.placeholder = !isSecret ? '' : base ? 'Leave empty to keep the current value' : 'Leave empty to skip'
    tools.hidden = !isSecret
    origin.hidden = value === source.value
    note.classList.toggle('error', !!error)
    fill(note, error || isSecret && value && describeSecret(value))
  }
  function update() {
    const {value} = control, {isSecretChosen} = promotion
    if (!isSecretChosen) secret.checked = ![source.value, base?.value].includes(value) && looksLikePassword(key, value)
    const entered = {value, isSecret: secret.checked, isSecretChosen}
    if (value === source.value && !entered.isSecret) typed.delete(key)
    else typed.set(key, {entered, revision: source.revision})
    Object.assign(promotion, entered)
    draw()
  }
  function generate(value) {
    control.value = value
    promotion.isSecretChosen = true
    update()
  }
  draw()
  fill(box, control.element)
  return h('div.promotion',
    h('div.row', h('span.key', keyName(key)), source.key !== key && h('span.hint', 'from ', mono(source.key)),
      base && typeOf(base) !== type ? badge(`${typeName(typeOf(base))} → ${typeName(type)}`, 'warning')
        : type !== 'string' && badge(typeName(type)),
      h('span.grow'), tools, h('label.inline', secret, 'Secret')),
    box, note, origin,
    h('div.hint.current', base ? [`Now in ${to}: `, valuePreview(base)] : `Not set in ${to}`))
}

/** Renders the first fields, and a button that shows the next ones. */
function promotionFields(promotions, from, to, typed) {
  const rest = promotions.slice(pageSize)
  const fields = promotions.slice(0, pageSize).map(promotion => promotionField(promotion, from, to, typed))
  const more = button(`Show more (${count(rest.length, 'setting')} left)`,
    () => more.replaceWith(...promotionFields(rest, from, to, typed)))
  return rest.length ? [...fields, more] : fields
}

const keysNote = (tone, text, keys) => keys.length > 0 &&
  callout(tone, text, mono(keys.slice(0, 10).join(', ')), keys.length > 10 && ` and ${keys.length - 10} more`)

/**
 * Opens the dialog that promotes keys. It never deletes. onDone is called once they are saved or kept.
 * input is that of the review.
 */
export async function promote(from, to, keys, onDone, input = {}) {
  const hasMovedOn = watchUser()
  const [all, targets, knownSecrets] = await Promise.all([
    getEntries(from), getEntries(to), secretVariables([to, ...siblingsOf(state.namespaces, to)]), loadReverts(),
  ])
  if (hasMovedOn()) return
  const selected = new Set(keys), sources = all.filter(({key}) => selected.has(key))
  const direction = `${from} ${to}`, typed = unfinished.get(direction) ?? new Map()
  unfinished.set(direction, typed)
  const plans = planPromotion(sources, new Set(all.map(({key}) => key)), targets, knownSecrets)
  const outdated = plans.filter(({key, source}) => typed.has(key) && typed.get(key).revision !== source.revision)
    .map(({key}) => key)
  for (const key of outdated) typed.delete(key)
  const promotions = plans.map(planned =>
    ({...planned, ...typed.get(planned.key)?.entered, ...isLocked(planned) && {isSecret: true, isSecretChosen: true}}))
  const present = new Set([...sources, ...promotions].map(({key}) => key)) // in both spellings
  const title = ['Promote from ', mono(from), ' to ', mono(to)]
  const notes = [
    failuresIn(from).some(isStopped) &&
      callout('danger', 'A rollout failed in ', mono(from), ', possibly because of these values.'),
    keysNote('warning', ['What you had typed is dropped, because these have changed in ', mono(from), ': '], outdated),
    keysNote('warning', ['Unsaved changes in ', mono(from), ' are not promoted: '],
      keys.filter(key => pendingChange(from, key))),
    keysNote('warning', ['This ignores your unsaved changes in ', mono(to), ', and Keep as draft replaces them: '],
      promotions.map(({key}) => key).filter(key => pendingChange(to, key))),
    keysNote('info', ['Not in ', mono(from), ', so left unchanged: '], keys.filter(key => !present.has(key))),
  ]
  if (!promotions.length) {
    return openDialog({
      title, ns: to, body: [h('p', 'The values are already the same.'), notes], actions: submitButton('Close'),
    })
  }

  const temporary = new Set(sources.filter(source => revertOf(source.key, source)))
  const toChangeSet = () => new ChangeSet(to, promotions.filter(isChange).map(promotion => {
    const {key, source, base, value, type, isSecret} = promotion
    const isTemporary = temporary.has(source) && value === source.value
    const origin = isTemporary && {temporary: {ns: from, key: source.key, revision: source.revision}}
    return [key, {base, to: {value, type, isSecret, promotedFrom: from, ...origin}, restates: restates(promotion)}]
  }), input)
  const forget = () => { for (const {key} of promotions) typed.delete(key) }
  const finish = () => {
    forget()
    onDone()
  }
  function keep() {
    if (!form.reportValidity()) return
    closeDialog()
    changesIn(to).merge(toChangeSet())
    finish()
  }
  const rejection = h('div.stack', {role: 'alert'})
  const secrets = sources.filter(({value}) => isSealed(value)).map(({key}) => key)
  const fields = promotionFields(promotions, from, to, typed)
  fields[0].querySelector('textarea').dataset.autofocus = ''
  const form = openDialog({
    title, ns: to, isWide: true,
    body: [
      h('p.muted', 'Adjust each value for ', mono(to), '. You review them before they are applied as one revision.'),
      rejection, notes, fields,
      secrets.length > 0 && !isProduction(from) && [ // a production secret should stay there
        h('p.hint', 'The web UI cannot read secrets. To use the same values instead, run this command.'),
        copyCommand(from, to, secrets),
      ],
    ],
    actions: [cancelButton('Cancel', forget), button('Keep as draft', keep), submitButton('Review')],
    onSubmit() {
      if (!promotions.some(isChange)) return showError('Nothing to promote. Enter or change a value.')
      const set = toChangeSet()
      const plan = {onBack: () => promote(from, to, keys, onDone, set.input), onCancel: forget, onCommit: finish}
      return reviewChanges([set], plan).catch(error => {
        fill(rejection, explainRejection(to, error))
        rejection.scrollIntoView({block: 'nearest'})
      })
    },
  })
  form.addEventListener('input', () => fill(rejection))
}
