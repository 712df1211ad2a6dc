// Unsaved edits: the bar that lists them, saving them as one revision, and resolving conflicts.

import {review, reviewBatch} from './review.js'
import {secretSummary, lacksRecipients, noRecipientsHelp} from './secrets.js'
import {typeError, validateKey} from './rules.js'
import {isConfigEvent, renameCounterpart} from './store.js'
import {quiet, configPath, send, get, getEntry, ifMissing, ifUnchanged, problem} from './api.js'
import {merge, maskedDiff} from './diff.js'
import {button, callout, productionBadge, openDialog, closeDialog, cancelButton, submitButton} from './components.js'
import {state, on, canWrite, getDraft, setDraft, listDrafts, href} from './state.js'
import {isSealed, recipientsKey} from './services.js'
import {ago, count, mono} from './format.js'
import {$, h, patch, sleep} from './dom.js'

on('drafts route', drawBar)
drawBar()

function drawBar() {
  const byNamespace = Map.groupBy(listDrafts().filter(({ns}) => canWrite(ns)), ({ns}) => ns)
  patch($('drafts'), [...byNamespace].map(([ns, edits]) => h('div.action-bar', {'data-ns': ns},
    h('span', h('b', count(edits.length, 'unsaved change')), ' in ', h('a.mono', {href: href(ns, edits[0].key)}, ns), ' ', productionBadge(ns)),
    button('Discard…', () => confirmDiscard(ns), {'aria-label': 'Discard changes in ' + ns}),
    button('Review', () => reviewDrafts(ns).catch(error => showRejection(ns, error)), {kind: 'primary', 'aria-label': 'Review changes in ' + ns}))))
}

function confirmDiscard(ns) {
  const edits = listDrafts(ns)
  openDialog({
    title: [`Discard ${count(edits.length, 'unsaved change')} in `, mono(ns)],
    body: h('p', mono(edits.map(({key}) => key).join(', '))),
    actions: [cancelButton(), submitButton('Discard', {kind: 'primary danger'})],
    onSubmit() {
      closeDialog()
      for (const {key} of edits) setDraft(ns, key, null)
    },
  })
}

/** Explains why the server would not accept the drafts of a namespace. */
export function explainRejection(ns, error) {
  if (error.status === undefined) throw error
  return lacksRecipients(error) ? noRecipientsHelp(ns) : callout('danger', error.detail.split('\n').map(line => h('p', line)))
}

const showRejection = (ns, error) =>
  openDialog({title: ['Cannot save to ', mono(ns)], ns, body: explainRejection(ns, error), actions: submitButton('Close')})

/** Flips a boolean setting as a draft. Flipping it back removes the draft. */
export function flip(ns, entry) {
  const value = (getDraft(ns, entry.key) ?? entry).value === 'true' ? 'false' : 'true'
  setDraft(ns, entry.key, value !== entry.value && {value, type: entry.type, base: entry})
}

/**
 * If the setting that a draft is based on has been renamed, this moves the draft along. It returns
 * the event that created the new name, or null.
 */
export async function followRename(ns, key) {
  const response = await get('/audit/' + ns, {key, limit: 5}, quiet).catch(ifMissing(null))
  const last = response?.body.items.find(isConfigEvent)
  const created = last?.newValue === null && await renameCounterpart(last)
  const draft = getDraft(ns, key)
  if (!created || !draft?.base || getDraft(ns, created.key)) return null
  const isCurrent = draft.base.value === created.newValue // otherwise there was an edit too, which is a conflict
  setDraft(ns, created.key, {...draft, base: {...draft.base, key: created.key, ...isCurrent && {revision: created.revision}}})
  setDraft(ns, key, null)
  return created
}

const inputs = new Map() // each namespace's comment and duration, which survive closing the review
on('drafts', () => { for (const ns of inputs.keys()) if (!listDrafts(ns).length) inputs.delete(ns) })

/**
 * Reviews the drafts of a namespace, after resolving any conflicts. It throws if a value is invalid.
 * Pass consistent after a write conflict, which this node may not have seen yet.
 */
export async function reviewDrafts(ns, {consistent, notes = [], oneByOne} = {}) {
  const {route} = state, edits = listDrafts(ns)
  if (!edits.length) return closeDialog()
  for (const edit of edits) { // a key from a URL may contain "..", which would address another namespace
    const error = validateKey(edit.key).error || !edit.isSecret && typeError(edit)
    if (error) throw problem({detail: `${edit.key}: ${error}`})
  }

  const current = await Promise.all(edits.map(({key}) => getEntry(ns, key, {consistent, quiet: true})))
  if (route !== state.route) return // the user has navigated away
  for (const [i, edit] of edits.entries()) {
    if (current[i]?.revision === edit.base?.revision) continue
    const renamed = !current[i] && await followRename(ns, edit.key)
    if (!renamed) return showConflict(edit, current[i])
    const note = callout('info', h('b', renamed.actor), ' renamed ', mono(edit.key), ' to ', mono(renamed.key), '. Your edit applies to the new name.')
    return reviewDrafts(ns, {consistent, notes: [...notes, note]})
  }

  if (!inputs.has(ns)) inputs.set(ns, {})
  const batch = oneByOne ? edits.slice(0, 1) : edits, request = buildRequest(ns, batch)
  const retry = () => reviewDrafts(ns, {consistent: true})
  const displayed = edit => edit.isSecret ? secretSummary(edit.value) : edit
  const plan = {
    title: [`Review ${count(batch.length, 'change')} to `, mono(ns)], ns, request, input: inputs.get(ns),
    notes: [notes, batch.length < edits.length && callout('warning', 'These changes cannot be saved together. Review the others after this one.')],
    onCommit() {
      inputs.delete(ns)
      for (const {key, value} of batch) if (getDraft(ns, key)?.value === value) setDraft(ns, key, null)
    },
  }
  if (batch.length > 1) {
    const byKey = new Map(batch.map(edit => [edit.key, edit]))
    // An import refuses to change the recipients, skips a key that has become a secret, and deletes
    // the parents and children of its keys, or fails if they are secrets.
    const separately = () => reviewDrafts(ns, {consistent: true, notes, oneByOne: true})
    const changed = batch.filter(({value, type, base}) => value !== base?.value || type !== base.type)
    if (request.query.format && byKey.has(recipientsKey)) return separately()
    return reviewBatch(ns, {
      ...plan,
      mapRow: row => byKey.has(row.key) ? {...row, to: displayed(byKey.get(row.key))} : row,
      intercept(rows) {
        if (rows.some(({to}) => !to) || changed.some(({key}) => !rows.some(row => row.key === key))) return separately()
        const hasConflict = rows.some(({key, from}) => byKey.has(key) && from?.revision !== byKey.get(key).base?.revision)
        return hasConflict && sleep(200).then(retry)
      },
    }).catch(error => {
      if (request.query.format && error.status === 409 && !lacksRecipients(error)) return separately()
      throw error
    })
  }
  await checkValue(request)
  if (route === state.route) review({...plan, rows: batch.map(edit => ({key: edit.key, from: edit.base, to: displayed(edit)})), onConflict: retry})
}

const toEntry = ({value, type, isSecret}) => ({value, type: isSecret ? 'string' : type})

// A plain PATCH infers each type from JSON, so it cannot carry a custom type or a file's final newline.
// If it has secrets, the node also strips the whitespace from JSON values.
const fitsPatch = ({value, type}, hasSecrets) =>
  ['string', 'number', 'bool'].includes(type) || type === 'json' && !hasSecrets && /^[[{].*[\]}]$/s.test(value)

/** Returns the request that saves edits as one revision. */
function buildRequest(ns, edits) {
  if (edits.length === 1) {
    const [edit] = edits
    return {method: 'PUT', path: configPath(ns, edit.key), query: {seal: edit.isSecret}, headers: ifUnchanged(edit.base), body: toEntry(edit)}
  }
  const secrets = edits.filter(({isSecret}) => isSecret).map(({key}) => key)
  const query = {seal: secrets.length > 0, key: secrets}, entries = edits.map(edit => [edit.key, toEntry(edit)])
  if (!entries.every(([, entry]) => fitsPatch(entry, query.seal))) {
    return {method: 'PATCH', query: {...query, raw: true, format: 'typed'}, body: Object.fromEntries(entries)}
  }
  // The JSON is assembled as text, so that numbers keep their digits.
  const fields = entries.map(([key, {value, type}]) => `${JSON.stringify(key)}:${type === 'string' ? JSON.stringify(value) : value}`)
  return {method: 'PATCH', query, body: `{${fields}}`}
}

/**
 * Does a dry run, and throws if the value violates a rule or a secret has no recipients. If the node
 * does not respond in time, the save reports any error instead.
 */
async function checkValue(request) {
  const dryRun = send({...request, headers: {}, query: {...request.query, 'dry-run': true}}, quiet).then(
    ({body: {notes}}) => !request.body.value && notes && problem({status: 422, detail: notes.join('\n')}), // see checkRules
    error => error)
  const error = await Promise.race([dryRun, sleep(3000)])
  if ([409, 422].includes(error?.status)) throw error
}

/** Shows both sides of an edit conflict, and offers a merge if they do not overlap. */
function showConflict(edit, theirs) {
  const {ns, key, base, value} = edit
  const isSecret = edit.isSecret || isSealed(theirs?.value) // never replace a secret with plaintext
  const merged = base && theirs && !isSecret && theirs.value !== base.value ? merge(base.value, value, theirs.value) : null
  const resolve = draft => {
    setDraft(ns, key, draft)
    return reviewDrafts(ns).catch(error => showRejection(ns, error))
  }
  const keep = (value, type = edit.type) => resolve({value, type, base: theirs, isSecret})
  const side = (title, entry) => h('section', h('h3', title), maskedDiff(key, base, entry, title))
  openDialog({
    title: ['Conflict in ', mono(`${ns}/${key}`)], ns, isWide: true,
    onSubmit: () => merged !== null && keep(merged, edit.type === base.type ? theirs.type : edit.type),
    body: [
      h('p', theirs ? [h('b', theirs.updatedBy), ' changed this setting ', ago(theirs.updatedAt)] : 'This setting was deleted',
        ' while you were editing. Nothing was saved.'),
      side('Their change', theirs),
      side('Your change', isSecret ? secretSummary(value) : edit),
      merged !== null && callout('success', 'The changes affect different lines and can be merged.'),
    ],
    actions: [
      button('Discard mine', () => resolve(null), {kind: 'danger'}),
      button('Overwrite with mine', () => keep(value)),
      merged === null ? cancelButton() : submitButton('Merge both'),
    ],
  })
}
