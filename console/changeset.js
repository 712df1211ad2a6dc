// What a user has typed and not saved: one ChangeSet for each namespace, and the text of imports.
// All of it belongs to that user.

import {state, on, emit, tabStorage} from './state.js'
import {isSealed} from './services.js'

/**
 * @typedef {object} Value
 * @property {string} value
 * @property {string} type           also of a secret
 * @property {boolean} [isSecret]    whether the node is to encrypt it
 * @property {string} [expires]      as typed, for parseExpiry; it applies only with isSecret
 * @property {boolean} [isLost]      whether a reload has dropped the value, which must be entered again
 * @property {string} [lostName]     the new key of a rename that it has dropped too
 * @property {string} [promotedFrom] the namespace that it was promoted from
 * @property {{ns: string, key: string, revision: number}} [temporary]  the temporary value that it was promoted from
 *
 * @typedef {object} Change  It is replaced, and never modified.
 * @property {?import('./state.js').Entry} [base]  what the user saw at the first keystroke, or accepted in a
 *   conflict. A reload can drop it along with the value.
 * @property {?Value} to      null deletes
 * @property {string} [pair]  the other key of a rename
 * @property {boolean} [restates]  whether it repeats a temporary value, and so decides how long that lasts
 */

/** Reports whether two entries, or their absence, are equal. */
export const isSame = (a, b) => a?.value === b?.value && a?.type === b?.type

/** An empty secret keeps the stored value. @param {Change} change */
export const isUnchanged = ({base, to, restates}) =>
  !to?.isLost && (to?.isSecret ? !to.value : !restates && isSame(base, to))

/** Counts changes, and a rename as one. @param {[string, Change][]} changes */
export const countChanges = changes => changes.filter(([, {to, pair}]) => to || !pair).length

/** Changes to one namespace that are saved as one revision, with the input of their review. */
export class ChangeSet {
  /** @type {Map<string, Change>} It includes those that were typed back, which still hold their base. */
  changes
  /** @type {string | undefined} Only what the user has typed. See suggestionMark in review.js. */
  comment
  duration = ''
  isProposal = false

  /** @param {string} ns @param {Iterable<[string, Change]>} changes */
  constructor(ns, changes = [], input = {}) {
    this.ns = ns
    this.changes = new Map(changes)
    Object.assign(this, input)
  }

  /** The changes that differ from their base. */
  get pending() { return [...this.changes].filter(([, change]) => !isUnchanged(change)) }

  /** A copy of what the user has entered in the review. */
  get input() { return {comment: this.comment, duration: this.duration, isProposal: this.isProposal} }

  /** Stores changes by key, or drops those that are null. Half of a rename never remains. */
  put(/** @type {Iterable<[string, ?Change]>} */ changes) {
    for (const [key, change] of changes) {
      const pair = this.changes.get(key)?.pair
      if (pair && pair !== change?.pair) this.changes.delete(pair)
      if (change) this.changes.set(key, change)
      else this.changes.delete(key)
    }
    if (!this.changes.size) Object.assign(this, {comment: undefined, duration: '', isProposal: false})
    if (sets.get(this.ns) === this) notify()
  }

  drop(/** @type {string[]} */ keys) { if (keys.length) this.put(keys.map(key => [key, null])) }

  /** Adds the changes of another set, which replace those to the same keys. @param {ChangeSet} other */
  merge(other) {
    this.comment ??= other.comment
    this.duration ||= other.duration
    this.isProposal ||= other.isProposal
    this.put(other.changes)
  }
}

/** @type {Map<string, ChangeSet>} */
const sets = new Map()

/** Returns the tab's set for a namespace. */
export const changesIn = ns => sets.get(ns) ?? sets.set(ns, new ChangeSet(ns)).get(ns)

export const pendingSets = () => [...sets.keys()].sort().map(changesIn).filter(({pending}) => pending.length > 0)

/** Returns the tab's change to a key, if it differs from its base. */
export function pendingChange(ns, key) {
  const change = sets.get(ns)?.changes.get(key)
  return change && !isUnchanged(change) ? change : undefined
}

// Closing an editor that holds no change discards its base. The next one shows the stored value.
on('route', () => {
  for (const set of sets.values()) {
    const isInUse = key => pendingChange(set.ns, key) || state.route.ns === set.ns && state.route.key === key
    set.drop([...set.changes].filter(([key, {pair}]) => !isInUse(key) && !isInUse(pair)).map(([key]) => key))
  }
})

/**
 * The input of each import page, by its namespace.
 * @type {Map<string, {value: string, target: string, format?: string, isFromFile?: boolean,
 *   secrets?: Record<string, boolean>, isSecret: boolean}>}
 */
export const importDrafts = new Map()

export function setImportDraft(ns, draft) {
  if (draft ? importDrafts.set(ns, draft) : importDrafts.delete(ns)) notify()
}

addEventListener('beforeunload', event => { if (importDrafts.size || pendingSets().length) event.preventDefault() })

let owner // the actor who has typed all this

/**
 * Gives the tab to a user who has signed in, with what they had typed before a reload. It returns
 * false if another user has had this page, which must then be reloaded: its forms hold their input.
 */
export function claimTab(actor) {
  const stored = JSON.parse(tabStorage.unsaved || '{}'), previous = owner
  owner = actor
  if (previous === actor) return true
  delete tabStorage.unsaved
  sets.clear()
  importDrafts.clear()
  if (stored.actor === actor) {
    for (const {ns, changes, ...input} of stored.sets) sets.set(ns, new ChangeSet(ns, changes, input))
    for (const [ns, draft] of stored.imports) importDrafts.set(ns, draft)
  }
  notify()
  return previous === undefined
}

function notify() {
  if (document.hidden) store()
  else delete tabStorage.unsaved
  emit('drafts')
}

/** @param {Change} change */
const holdsSecret = ({base, to}) => !!to && (to.isSecret || isSealed(base?.value) && !isSealed(to.value))

/** @param {Change} change */
const isLarge = ({base, to}) => (base?.value.length ?? 0) + (to?.value.length ?? 0) > 1e5

/**
 * Returns what a reload keeps of a set. A secret leaves its name, so that the other changes are not saved
 * without it, and with dropsLarge so does a large value.
 * @param {ChangeSet} set
 */
function storedForm(set, dropsLarge) {
  const changes = [...set.changes].flatMap(([key, change]) => {
    const other = set.changes.get(change.pair) ?? change
    const [source, edit] = change.to ? [other, change] : [change, other] // they differ in a rename
    const isSecret = holdsSecret(edit), isTooLarge = dropsLarge && [source, edit].some(isLarge)
    if (!isSecret && !isTooLarge) return [[key, change]]
    if (isUnchanged(edit)) return []
    const to = {value: '', type: (edit.to ?? source.base).type, isSecret, expires: edit.to?.expires, isLost: true}
    // Plaintext that becomes a secret may be that secret.
    const dropsBase = isTooLarge || source.base && !isSealed(source.base.value)
    if (dropsBase) return change === source ? [[key, {to: {...to, lostName: change.pair}}]] : []
    return [[key, change === edit ? {...change, to} : change]]
  })
  return {...set, changes}
}

/**
 * Keeps everything but secrets for a reload, unless the user has signed out. Browsers write session
 * storage to disk, and a user may type a value before turning on Secret, so this waits until the
 * page is hidden.
 */
function store() {
  if (owner === undefined) return
  delete tabStorage.unsaved
  if (tabStorage.apiKey === '') return
  for (const dropsLarge of [false, true]) {
    try {
      tabStorage.unsaved = JSON.stringify({
        actor: owner, sets: pendingSets().map(set => storedForm(set, dropsLarge)),
        imports: [...importDrafts].filter(([, {isSecret, value}]) => !isSecret && !(dropsLarge && value.length > 1e5)),
      })
      return
    } catch {} // over quota
  }
}
addEventListener('pagehide', store)
addEventListener('visibilitychange', () => document.hidden && store()) // a discarded tab gets no pagehide
