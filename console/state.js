import {matchesPattern} from './services.js'

/**
 * @typedef {{key: string, value: string, type: string, version: number, revision: number,
 *   updatedAt: string, updatedBy: string}} Entry
 *
 * @typedef {object} Route  A parsed URL fragment.
 * @property {string} view
 * @property {string} ns     the namespace, if any
 * @property {string} when   a past revision or time, or '' for now
 * @property {string} key    the setting that is open in the side panel, if any
 * @property {string[]} args
 * @property {string} hash
 *
 * @typedef {object} Draft  An unsaved edit.
 * @property {string} value
 * @property {string} type   also of a secret
 * @property {?Entry} base   the entry that the edit started from
 * @property {boolean} [isSecret]
 *
 * @typedef {object} Access  What an API key or a user may do.
 * @property {string} [actor]
 * @property {string} [role]
 * @property {?string[]} [namespaces]  null for all
 * @property {string[]} [reads]
 * @property {string[]} [through]      the API keys that an SSO user inherits from
 * @property {Access[]} [grants]
 */

/**
 * Returns the named web storage, or a plain object if the browser denies access to it.
 * @param {'sessionStorage' | 'localStorage'} name
 * @returns {Record<string, any>}
 */
function storage(name) {
  try {
    window[name].setItem('try', '')
    window[name].removeItem('try')
    return window[name]
  } catch {
    return {}
  }
}
export const tabStorage = storage('sessionStorage'), deviceStorage = storage('localStorage')
export const hasSingleKeyShortcuts = () => deviceStorage.keys !== 'off'

export const state = {
  apiKey: tabStorage.apiKey || deviceStorage.apiKey || '',
  /** @type {Access} */
  me: {}, // GET /whoami
  health: {}, // GET /health/ready
  cluster: {nodes: []}, // GET /cluster
  reverts: [], // temporary changes that have not reverted yet
  failures: [], // the failed and paused rollouts; see failures.js
  rollouts: {known: true, items: [], lockedOut: [], rollbacks: []}, // GET /rollouts
  instances: new Map(), // their reports by namespace; only failed ones, unless the page shows a status
  guardedChanges: 0, // how many this tab will roll back if they fail
  namespaces: new Map(), // by name
  /** @type {Route} */
  route: {view: '', ns: '', when: '', key: '', args: [], hash: ''},
}

// Modules notify each other through these events:
//   changes       audit events have arrived; the listener receives them, without their values
//   reset         events may have been missed, so everything must be reloaded
//   namespaces    state.namespaces has changed
//   reverts       state.reverts has changed
//   failures      state.failures, state.rollouts and state.instances have been updated
//   restore       the user wants the last good settings back; the listener receives the layer
//   status        the health of the cluster has been updated
//   drafts        a draft has changed
//   route         state.route has changed
//   reload        the current view must be built again
//   unauthorized  the node has rejected the API key; the listener receives the reason
const bus = new EventTarget()
export const emit = (name, detail) => bus.dispatchEvent(new CustomEvent(name, {detail}))

/** Calls listener on each of the space-separated events, until signal aborts. */
export function on(names, listener, signal) {
  const handle = event => listener(event.detail)
  for (const name of names.split(' ')) bus.addEventListener(name, handle, {signal})
}

let userChanges = 0
on('route drafts', () => userChanges++)

/**
 * Returns a function that reports whether the user has since navigated or edited something. A
 * dialog that was still loading by then would show outdated input, and take the focus.
 */
export function watchUser() {
  const start = userChanges
  return () => userChanges !== start
}

/** Returns the API key's grants, highest first. */
const grants = () => state.me.grants ?? []
const covers = (grant, ns) => !grant.namespaces || grant.namespaces.some(pattern => matchesPattern(pattern, ns))
export const canRead = ns => grants().some(grant => covers(grant, ns))
export const canWrite = ns => grants().some(grant => grant.role === 'admin' && covers(grant, ns))
export const isAdmin = () => state.me.role === 'admin'
export const isUnrestrictedAdmin = () => isAdmin() && !state.me.namespaces

// Drafts by namespace/key. The import form uses an empty key. All but secrets are also kept in
// session storage.
export const drafts = new Map(JSON.parse(tabStorage.drafts || '[]'))

/** @returns {Draft | undefined} */
export const getDraft = (ns, key) => drafts.get(ns + '/' + key)

/** Stores a draft, or removes it if there is none. */
export const setDraft = (ns, key, draft) => setDrafts(ns, [[key, draft]])

/** Like setDraft, for a list of [key, draft] pairs. */
export function setDrafts(ns, pairs) {
  const changed = pairs.filter(([key, draft]) =>
    draft ? drafts.set(ns + '/' + key, draft) : drafts.delete(ns + '/' + key))
  if (!changed.length) return
  try {
    tabStorage.drafts = JSON.stringify([...drafts].filter(([, {isSecret}]) => !isSecret))
  } catch {
    delete tabStorage.drafts // over quota
  }
  emit('drafts')
}

/** Returns the edited settings, of one namespace or of all, as drafts with ns and key. */
export const listDrafts = only => [...drafts]
  .map(([name, draft]) => ({...draft, ns: name.split('/')[0], key: name.slice(name.indexOf('/') + 1)}))
  .filter(({ns, key}) => key && (!only || ns === only))

// A URL fragment is #/NAMESPACE@WHEN/KEY or #/-/VIEW/ARGUMENTS. "-" is not a valid namespace.
export const encodeKey = key => key.split('/').map(encodeURIComponent).join('/')
export const href = (ref = '', key = '') => '#/' + ref + (key && '/' + encodeKey(key))
export const viewHref = (view, ...args) => ['#/-', view, ...args].join('/')
export const refOf = ({ns, when}) => ns + (when && '@' + when)
export const go = hash => { location.hash = hash }

export function decode(text) {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}
