// Unsaved edits: the bar that lists them, saving them as one revision, and resolving conflicts.

import {review, serverWarning} from './review.js'
import {secretSummary, lacksRecipients, noRecipientsHelp} from './secrets.js'
import {typeError, validateKey} from './rules.js'
import {isConfigEvent, renameCounterpart} from './store.js'
import {quiet, batchRequest, previewWrite, get, getEntry, getEntries, ifMissing, problem} from './api.js'
import {merge, maskedDiff} from './diff.js'
import {button, callout, productionBadge, openDialog, closeDialog, cancelButton, submitButton} from './components.js'
import {on, tabStorage, canEdit, canWrite, getDraft, setDraft, setDrafts, listDrafts, watchUser, href} from './state.js'
import {isSealed} from './services.js'
import {ago, count, mono} from './format.js'
import {$, h, patch, sleep} from './dom.js'

on('drafts route', drawBar)
drawBar()

function drawBar() {
  const byNamespace = Map.groupBy(listDrafts().filter(({ns}) => canEdit(ns)), ({ns}) => ns)
  patch($('drafts'), [...byNamespace].map(([ns, edits]) => h('div.action-bar', {'data-ns': ns},
    h('span', h('b', count(edits.length, 'unsaved change')), ' in ', h('a.mono', {href: href(ns, edits[0].key)}, ns),
      ' ', productionBadge(ns)),
    button('Discard…', () => confirmDiscard(ns), {'aria-label': 'Discard changes in ' + ns}),
    button('Review', () => reviewDrafts(ns).catch(error => showRejection(ns, error)),
      {kind: 'primary', 'aria-label': 'Review changes in ' + ns}))))
}

function confirmDiscard(ns) {
  const edits = listDrafts(ns)
  openDialog({
    title: [`Discard ${count(edits.length, 'unsaved change')} in `, mono(ns)],
    body: h('p', mono(edits.map(({key}) => key).join(', '))),
    actions: [cancelButton(), submitButton('Discard', {kind: 'primary danger'})],
    onSubmit() {
      closeDialog()
      forgetChoice(ns)
      setDrafts(ns, edits.map(({key}) => [key, null]))
    },
  })
}

const keptHint = () =>
  h('p.hint', 'Your input is kept in this tab. Without Secret, anyone with read access can see the value.')

/** Explains why the server would not accept the drafts of a namespace. */
export function explainRejection(ns, error) {
  if (error.status === undefined) throw error
  return lacksRecipients(error) ? [noRecipientsHelp(ns), keptHint()]
    : callout('danger', error.detail.split('\n').map(line => h('p', line)))
}

export const showRejection = (ns, error) =>
  openDialog({
    title: [canWrite(ns) ? 'Cannot save to ' : 'Cannot propose a change to ', mono(ns)], ns,
    body: explainRejection(ns, error), actions: submitButton('Close'),
  })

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
  setDraft(ns, created.key, {
    ...draft, base: {...draft.base, key: created.key, ...isCurrent && {revision: created.revision}},
  })
  setDraft(ns, key, null)
  return created
}

const inputs = new Map() // each namespace's comment and duration, which survive closing the review
on('drafts', () => { for (const ns of inputs.keys()) if (!listDrafts(ns).length) inputs.delete(ns) })

// An admin's choice to propose must not get lost while the drafts survive, or they would be saved. It
// therefore lasts until they are sent or discarded.
const choiceKey = ns => 'proposes ' + ns
const forgetChoice = ns => delete tabStorage[choiceKey(ns)]

/** Suggests a comment for the review of a namespace's drafts, unless the user has entered one. */
export const suggestComment = (ns, comment) => inputs.get(ns)?.comment || inputs.set(ns, {...inputs.get(ns), comment})

/**
 * Reviews the drafts of a namespace, after resolving any conflicts. It throws if a value is
 * invalid. Pass consistent after a write conflict, which this node may not have seen yet.
 * @type {(ns: string, options?: {consistent?: boolean, notes?: any[]}) => Promise<any>}
 */
export async function reviewDrafts(ns, {consistent, notes = []} = {}) {
  const hasMovedOn = watchUser(), edits = listDrafts(ns)
  if (!edits.length) return closeDialog()
  for (const edit of edits) { // a key from a URL may contain "..", which would address another namespace
    const error = validateKey(edit.key).error || typeError(edit)
    if (error) throw problem({detail: `${edit.key}: ${error}`})
  }

  const current = await currentEntries(ns, edits.map(({key}) => key), consistent)
  if (hasMovedOn()) return
  for (const [i, edit] of edits.entries()) {
    if (current[i]?.revision === edit.base?.revision) continue
    const renamed = !current[i] && await followRename(ns, edit.key)
    if (!renamed) return showConflict(edit, current[i])
    const note = callout('info', h('b', renamed.actor), ' renamed ', mono(edit.key), ' to ', mono(renamed.key),
      '. Your edit applies to the new name.')
    return reviewDrafts(ns, {consistent, notes: [...notes, note]})
  }

  const input = Object.assign(inputs.get(ns) ?? {}, {isProposal: tabStorage[choiceKey(ns)] === 'true'})
  inputs.set(ns, input)
  const request = batchRequest(ns, edits.map(({key, value, type, isSecret, base}) =>
    [key, {value, type, ...isSecret && {seal: true}, ifRevision: base?.revision ?? 0}]))
  const warnings = await dryRun(ns, request)
  if (hasMovedOn()) return
  review({
    title: [`Review ${count(edits.length, 'change')} to `, mono(ns)], ns, request, input,
    rows: edits.map(edit =>
      ({key: edit.key, from: edit.base, to: edit.isSecret ? secretSummary(edit.value, edit.type) : edit})),
    notes: [
      notes,
      warnings.map(serverWarning),
      edits.length > 1 && h('p.muted', `${count(edits.length, 'setting')} will change in one revision.`),
    ],
    onConflict: () => reviewDrafts(ns, {consistent: true}),
    onChoice() { tabStorage[choiceKey(ns)] = String(input.isProposal) },
    onCommit() {
      inputs.delete(ns)
      forgetChoice(ns)
      setDrafts(ns, edits.filter(({key, value}) => getDraft(ns, key)?.value === value).map(({key}) => [key, null]))
    },
  })
}

/**
 * Returns the entry of each key, or null. For many keys, it is faster to read the whole namespace.
 */
async function currentEntries(ns, keys, consistent) {
  if (keys.length <= 50) return Promise.all(keys.map(key => getEntry(ns, key, {consistent, quiet: true})))
  const entries = new Map((await getEntries(ns, {consistent})).map(entry => [entry.key, entry]))
  return keys.map(key => entries.get(key) ?? null)
}

/**
 * Returns the notes of a dry run. It throws if the node rejects the values, for example because of
 * a rule. After a conflict, or if the node does not respond in time, the save reports any error
 * instead.
 */
async function dryRun(ns, request) {
  const response = previewWrite(ns, request, quiet).catch(error => {
    if ([400, 403, 404, 409, 413, 422].includes(error.status)) throw error
  })
  return (await Promise.race([response, sleep(3000)]))?.body.notes ?? []
}

/** Shows both sides of an edit conflict, and offers a merge if they do not overlap. */
function showConflict(edit, theirs) {
  const {ns, key, base, value} = edit
  const isSecret = edit.isSecret || isSealed(theirs?.value) // never replace a secret with plaintext
  const merged = base && theirs && !isSecret && theirs.value !== base.value ? merge(base.value, value, theirs.value)
    : null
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
      h('p', theirs ? [h('b', theirs.updatedBy), ' changed this setting ', ago(theirs.updatedAt)]
        : 'This setting was deleted',
        ' while you were editing. Nothing was saved.'),
      side('Their change', theirs),
      side('Your change', isSecret ? secretSummary(value, edit.type) : edit),
      merged !== null && callout('success', 'The changes affect different lines and can be merged.'),
    ],
    actions: [
      button('Discard mine', () => resolve(null), {kind: 'danger'}),
      button('Overwrite with mine', () => keep(value)),
      merged === null ? cancelButton() : submitButton('Merge both'),
    ],
  })
}
