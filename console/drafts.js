// Saving change sets: the bar that lists them, their review, and resolving their conflicts.

import {reviewBatch, lastChanges, describeChange} from './preview.js'
import {secretSummary, expiryError, plannedExpiry, lacksRecipients, noRecipientsHelp} from './secrets.js'
import {parseExpiry} from './time.js'
import {typeError, validateKey} from './rules.js'
import {renameCounterpart, loadReverts, revertOf} from './store.js'
import {batchRequest, getEntry, getEntries, problem} from './api.js'
import {merge, maskedDiff} from './diff.js'
import {button, callout, firstFew, productionBadge, openDialog, closeDialog, cancelButton,
  submitButton} from './components.js'
import {ChangeSet, changesIn, pendingSets, pendingChange, isSame, countChanges} from './changeset.js'
import {state, on, canEdit, canWrite, watchUser, href} from './state.js'
import {isSealed, recipientsKey, variableName} from './services.js'
import {count, listKeys, mono} from './format.js'
import {$, h, patch} from './dom.js'

const lostKeys = changes => changes.filter(([, {to}]) => to?.isLost).map(([key]) => key)

on('drafts route', drawBar)
drawBar()

function drawBar() {
  const sets = pendingSets().filter(({ns}) => canEdit(ns))
  patch($('drafts'), sets.map(({ns, pending}) => h('div.action-bar', {'data-ns': ns},
    h('span', h('b', count(countChanges(pending), 'unsaved change')), ' in ',
      h('a.mono', {href: href(ns, pending[0][0])}, ns), ' ', productionBadge(ns), lostNotice(ns, pending)),
    button('Discard…', () => confirmDiscard(changesIn(ns)), {'aria-label': 'Discard changes in ' + ns}),
    button('Review', () => reviewDrafts(ns).catch(error => showRejection(ns, error)),
      {kind: 'primary', 'aria-label': 'Review changes in ' + ns}))))
}

/** Links to the changes whose values a reload has dropped. */
function lostNotice(ns, changes) {
  const keys = lostKeys(changes), limit = 3
  const link = (key, i) => [i > 0 && ', ', h('a.mono', {href: href(ns, key)}, key)]
  return keys.length > 0 && h('p.hint.warning', 'Enter ', keys.slice(0, limit).map(link),
    keys.length > limit && ` and ${keys.length - limit} more`, ' again before you save.')
}

const confirmDiscard = (/** @type {ChangeSet} */ set) => openDialog({
  title: [`Discard ${count(countChanges(set.pending), 'unsaved change')} in `, mono(set.ns)],
  body: h('p', mono(set.pending.map(([key]) => key).join(', '))),
  actions: [cancelButton(), submitButton('Discard', {kind: 'primary danger'})],
  onSubmit() {
    closeDialog()
    set.drop([...set.changes.keys()])
  },
})

const keptHint = () =>
  h('p.hint', 'Your input is kept in this tab. Without Secret, anyone with read access can see the value.')

/** Explains why the server would not accept a change set. */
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

/** Flips a boolean setting, without saving it. */
export function flip(ns, entry) {
  const change = pendingChange(ns, entry.key) ?? {base: entry, to: entry}
  const value = change.to.value === 'true' ? 'false' : 'true'
  changesIn(ns).put([[entry.key, {...change, to: {value, type: change.to.type}}]])
}

/**
 * If someone has renamed a setting that a set edits, this moves the edit along. It returns the event
 * that created the new name, or null.
 * @param {ChangeSet} set
 */
export async function followRename(set, key) {
  const [last] = await lastChanges(set.ns, [key])
  const created = last?.newValue === null && await renameCounterpart(last)
  const {base, to, pair} = set.changes.get(key) ?? {}
  if (!created || !base || !to || pair || set.changes.has(created.key)) return null
  const isCurrent = base.value === created.newValue // otherwise there was an edit too, which is a conflict
  const moved = {...base, key: created.key, ...isCurrent && {revision: created.revision}}
  set.put([[created.key, {base: moved, to}], [key, null]])
  return created
}

export const reviewDrafts = ns => reviewChanges([changesIn(ns)])

/**
 * Reviews a deletion or a rename together with the unsaved changes of its namespace. Cancel drops only
 * the former.
 * @type {(addition: ChangeSet, plan: Partial<import('./review.js').Plan>) => Promise<any>}
 */
export function reviewWithDrafts(addition, plan) {
  const own = changesIn(addition.ns)
  const onKeep = () => {
    closeDialog()
    own.merge(addition)
  }
  return reviewChanges([own, addition], {...plan, onKeep})
}

/** Returns the pending changes of some sets. A later set replaces the changes of an earlier one. */
function combine(/** @type {ChangeSet[]} */ sets) {
  const all = new ChangeSet(sets[0].ns)
  for (const {changes} of sets) all.put(changes)
  return new Map(all.pending)
}

/** Returns the set that holds the input of a review of several. */
const inputHolder = (/** @type {ChangeSet[]} */ sets) => sets.find(({pending}) => pending.length > 0)

/** Returns the keys that get a temporary value from a promotion, unless someone has kept that since. */
async function findTemporary(changes) {
  const promoted = changes.filter(([, {to}]) => to?.temporary)
  if (promoted.length) await loadReverts()
  const isKept = async source =>
    !revertOf(source.key, source) && (await getEntry(source.ns, source.key))?.revision === source.revision
  const kept = await Promise.all(promoted.map(([, {to}]) => isKept(to.temporary)))
  return promoted.filter((_, i) => !kept[i]).map(([key]) => key)
}

/** Describes changes that include a rename, or that are all from one promotion. */
function suggestComment(changes) {
  const renames = changes.filter(([, {to, pair}]) => to && pair).map(([key, {pair}]) => `${pair} to ${key}`)
  const others = changes.filter(([, {pair}]) => !pair)
  if (renames.length) {
    return 'Renamed ' + (renames.join(', ').length > 300 ? count(renames.length, 'setting') : renames.join(', ')) +
      (others.length ? ', and changed ' + count(others.length, 'other setting') : '')
  }
  const [source, ...rest] = new Set(others.map(([, {to}]) => to?.promotedFrom))
  return source && !rest.length ? 'Promote from ' + source : ''
}

/** Warns about new keys of which applications get only one. The server allows that, because a file may have both. */
function twinNotes(changes) {
  const added = new Set(changes.filter(([, {base, to}]) => !base && to).map(([key]) => key))
  const hidden = [...added]
    .filter(key => /^\d|\W/.test(key) && key !== variableName(key) && added.has(variableName(key)))
  return firstFew(hidden, key => callout('warning', mono(key), ' and ', mono(variableName(key)),
    ' are the same setting, and applications get only the latter as a variable. Discard one.'))
}

/**
 * Reviews sets of one namespace as one batch, after resolving any conflicts. It throws if a value is
 * invalid.
 * @type {(sets: ChangeSet[], plan?: Partial<import('./review.js').Plan>) => Promise<any>}
 */
export async function reviewChanges(sets, plan = {}) {
  const {ns} = sets[0], changes = combine(sets), reviewed = sets.map(set => [...set.changes]), all = [...changes]
  if (lostKeys(all).length) {
    throw problem({detail: `The new value of ${listKeys(lostKeys(all))} was not kept. Enter it again, or discard it.`})
  }
  for (const [key, {to}] of changes) {
    const error = validateKey(key).error || to && (typeError(to) || expiryError(to))
    if (error) throw problem({detail: `${key}: ${error}`})
  }
  const hasMovedOn = watchUser(), temporaryKeys = await findTemporary(all)
  if (hasMovedOn()) return
  const deletions = all.filter(([, {to, pair}]) => !to && !pair).length
  const toBatch = ({value, type, isSecret = false, expires = ''}) =>
    ({value, type, ...isSecret && {seal: true, ...expires && {expires: parseExpiry(expires)}}})
  return reviewBatch(ns, {
    ...plan,
    title: [`Review ${count(countChanges(all), 'change')} to `, mono(ns)],
    input: inputHolder(sets), suggestedComment: suggestComment(all), notes: [plan.notes, twinNotes(all)],
    request: batchRequest(ns, all.map(([key, {base, to, restates}]) =>
      [key, {...to ? toBatch(to) : {delete: true}, ifRevision: base?.revision ?? 0, ...restates && {restate: true}}])),
    verb: deletions === changes.size ? 'Delete' : 'Save',
    isDestructive: deletions > 0,
    temporaryKeys,
    mapRow(row) {
      // Along with secrets, the server stores the recipients that follow from the sharing rules.
      if (row.key === recipientsKey && !changes.has(row.key)) return null
      const {to, pair} = changes.get(row.key) ?? {}
      return {...row, pair, ...to?.isSecret && {to: secretSummary(to.value, to.type, plannedExpiry(row))}}
    },
    onStale: error => resolveConflicts(sets, plan, error),
    onCommit(result, sent) { // the user may have typed on while the request was in flight
      for (const [i, set] of sets.entries()) {
        set.drop(reviewed[i].filter(([key, change]) => set.changes.get(key) === change).map(([key]) => key))
      }
      plan.onCommit?.(result, sent)
    },
  })
}

/** Returns the entries of some keys, by key. For many keys, it is faster to read the whole namespace. */
async function currentEntries(ns, keys) {
  const entries = keys.length > 50 ? await getEntries(ns, {consistent: true})
    : await Promise.all(keys.map(key => getEntry(ns, key, {consistent: true, quiet: true})))
  return new Map(entries.filter(Boolean).map(entry => [entry.key, entry]))
}

/**
 * Settles the changes whose setting has changed without consequence, and asks the user about the
 * first of the others. Each way out is a new review.
 * @param {ChangeSet[]} sets
 */
async function resolveConflicts(sets, plan, error) {
  const {ns} = sets[0], changes = combine(sets), holderOf = key => sets.findLast(set => set.changes.has(key))
  const input = inputHolder(sets)?.input // that set may lose its last change
  let hasMovedOn = watchUser()
  const [current] = await Promise.all([currentEntries(ns, [...changes.keys()]), loadReverts()])
  const theirs = key => current.get(key) ?? null
  if (hasMovedOn()) return
  const stale = [...changes].filter(([key, {base}]) => theirs(key)?.revision !== base?.revision)
  if (!stale.length) throw error

  const isStored = key => !changes.has(key) ||
    !changes.get(key).to?.isSecret && isSame(theirs(key), changes.get(key).to)
  const isEqual = key => isStored(key) && isStored(changes.get(key).pair) // a deletion is only half of a rename
  const isTemporary = key => state.reverts.some(({namespace, keys}) => namespace === ns && keys.includes(key))
  const isDone = key => isEqual(key) && !isTemporary(key)
  const settled = new Map(stale.filter(([key, {base}]) => isEqual(key) || isSame(theirs(key), base)))
  for (const [set, own] of Map.groupBy(settled, ([key]) => holderOf(key))) {
    set.put(own.map(([key, change]) =>
      [key, isDone(key) ? null : {...change, base: theirs(key), restates: isEqual(key)}]))
  }
  const equal = [...settled.keys()].filter(isEqual), reverting = equal.filter(isTemporary)
  const done = [
    equal.length > 0 && callout('info', 'Someone has already made your change to ', mono(listKeys(equal)), '.'),
    reverting.length > 0 && callout('warning', 'Their change to ', mono(listKeys(reverting)),
      ' is temporary, so yours decides how long it lasts.'),
  ]
  const again = note => {
    Object.assign(inputHolder(sets) ?? {}, input)
    return reviewChanges(sets, {...plan, notes: [plan.notes, done, note]})
  }

  const [key] = stale.find(([key]) => !settled.has(key)) ?? []
  if (!key) return again()
  hasMovedOn = watchUser()
  const trimmed = {key, newValue: theirs(key), actor: theirs(key)?.updatedBy ?? 'Someone'}
  const [event = trimmed] = await lastChanges(ns, [key])
  if (hasMovedOn()) return
  const renamed = !theirs(key) && await followRename(holderOf(key), key)
  if (renamed) {
    return again(callout('info', h('b', renamed.actor), ' renamed ', mono(key), ' to ', mono(renamed.key),
      '. Your edit applies to the new name.'))
  }
  if (hasMovedOn()) return
  const onResolved = () => again().catch(error => showRejection(ns, error))
  showConflict(holderOf(key), key, theirs(key), {event, onResolved, onCancel: plan.onCancel})
}

/**
 * Shows both sides of a conflict, and offers a merge if they do not overlap. event is the other change.
 * @param {ChangeSet} set
 */
function showConflict(set, key, theirs, {event, onResolved, onCancel}) {
  const {ns} = set, change = set.changes.get(key), {base, to, pair} = change, other = set.changes.get(pair)
  // Never replace a secret with plaintext.
  const isSecret = to?.isSecret || !!to && isSealed(theirs?.value) && !isSealed(to.value)
  const merged = base && to && theirs && !isSecret ? merge(base.value, to.value, theirs.value) : null
  const resolve = changes => {
    set.put(changes)
    return onResolved()
  }
  const keep = to => resolve([[key, {...change, base: theirs, to}]])
  const overwrite = () => {
    if (!to && theirs && other) { // a plain rename moves their value, and an edited one stays as secret as theirs
      const staysSecret = other.to.isSecret || isSealed(theirs.value)
      const movesTheirs = isSame(other.to, base) || staysSecret && !other.to.value // no secret is empty
      const moved = !movesTheirs ? {...other.to, isSecret: staysSecret}
        : {value: theirs.value, type: theirs.type, isSecret: staysSecret && !!theirs.value && !isSealed(theirs.value)}
      set.put([[pair, {...other, to: moved}]])
    }
    return keep(to && {...to, isSecret})
  }
  const side = (title, entry) => h('section', h('h3', title), maskedDiff(key, base, entry, title))
  openDialog({
    title: ['Conflict in ', mono(`${ns}/${key}`)], ns, isWide: true,
    onSubmit: () => merged !== null && keep({value: merged, type: to.type === base.type ? theirs.type : to.type}),
    body: [
      callout('warning', describeChange(event), ', while you were editing. Nothing was saved.'),
      side('Their change', theirs),
      pair && !to ? h('section', h('h3', 'Your change'), h('p', 'Renamed to ', mono(pair),
        !isSame(other.to, base) && ', with a new value'))
        : side('Your change', isSecret ? secretSummary(to.value, to.type, to.expires && 'expiry: ' + to.expires) : to),
      merged !== null && callout('success', 'The changes affect different lines and can be merged.'),
      h('p.hint', 'You review the result before anything is saved.'),
    ],
    actions: [
      button('Discard mine', () => resolve([[key, null]]), {kind: 'danger'}),
      button('Overwrite with mine', overwrite),
      cancelButton('Cancel', onCancel), merged !== null && submitButton('Merge both'),
    ],
  })
}
