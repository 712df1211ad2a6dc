import {isSystem, matchesPattern, namesNamespace} from './services.js'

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
 * @typedef {object} Access  What an API key or a user may do.
 * @property {string} [actor]
 * @property {string} [role]
 * @property {?string[]} [namespaces]  null for all
 * @property {string[]} [reads]
 * @property {string[]} [proposes]
 * @property {string[]} [approves]
 * @property {string[]} [through]      the API keys that an SSO user inherits from
 * @property {Access[]} [grants]
 *
 * @typedef {object} Proposal  A write that waits for an approval.
 * @property {number} id
 * @property {string} namespace
 * @property {string[]} keys
 * @property {string} actor
 * @property {string} comment
 * @property {string} createdAt
 * @property {boolean} [own]       whether the user is its author
 * @property {string} [outdated]   why it can no longer be approved
 * @property {{actor: string, revision: number}} [modified]  the last change to the key that outdated names
 * @property {string[]} [revokedKeys]  the author's API keys that have been revoked since
 * @property {string} [revert]     how long after the approval it reverts, such as 900s
 * @property {string[]} [encrypts] the plaintext keys that become secrets; not in a list
 * @property {{key: string, from: ?Entry, to: ?Entry}[]} [changes]  likewise
 * @property {{key: string, setAt?: string, expiresAt?: string, findings?: {code: string, text: string}[]}[]} [secrets]
 *   likewise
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
  /** @type {Proposal[]} */
  proposals: [], // the open ones, oldest first
  proposalNamespace: '', // of the proposal that was last shown, open or closed
  failures: [], // the outages, and the failed and paused rollouts; see failures.js
  rollouts: {known: true, items: [], lockedOut: [], rollbacks: [], settled: new Map()}, // GET /rollouts?brief
  instances: new Map(), // GET /programs?brief, by namespace
  namespaces: new Map(), // by name
  searchText: '', // it may be a password, so it stays out of the URL and of storage
  /** @type {Route} */
  route: {view: '', ns: '', when: '', key: '', args: [], hash: ''},
}

// Modules notify each other through these events:
//   changes       audit events have arrived; the listener receives them, without their values
//   reset         events may have been missed, so everything must be reloaded
//   namespaces    state.namespaces has changed
//   reverts       state.reverts has changed
//   proposals     state.proposals or state.proposalNamespace has been updated
//   failures      state.failures, state.rollouts and state.instances have been updated
//   restore       the user wants the last good settings back; the listener receives the layer
//   undo          the user wants to undo a failed change; the listener receives it
//   deliver       the user wants the pending changes delivered; the listener receives their namespace
//   status        the health of the cluster has been updated
//   recovered     the node is ready again, so what has failed to load can be retried
//   drafts        an unsaved change or import has changed
//   dialog        a dialog has been opened, closed or typed in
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
on('route drafts dialog', () => userChanges++)

/**
 * Returns a function that reports whether the user has since navigated, edited or cancelled something.
 * A dialog that was still loading by then would show outdated input, and take the focus.
 */
export function watchUser() {
  const start = userChanges
  return () => userChanges !== start
}

export const roles = ['reader', 'app', 'proposer', 'approver', 'admin', 'manager'] // lowest first

/** Returns the grants of an API key or the user, highest first. @param {Access} access */
export function grantsOf({grants, role, namespaces, reads, proposes, approves}) {
  if (grants) return grants
  const names = role === 'manager' && [namesNamespace]
  const listed = [['reader', names], ['reader', reads], ['proposer', proposes], ['approver', approves]]
    .filter(([, patterns]) => patterns)
    .map(([role, namespaces]) => /** @type {Access} */ ({role, namespaces}))
  return [...role ? [{role, namespaces}] : [], ...listed].sort((a, b) => roles.indexOf(b.role) - roles.indexOf(a.role))
}

/** @type {(grant: Access, ns: string) => boolean} */
export const covers = (grant, ns) => !grant.namespaces || grant.namespaces.some(pattern => matchesPattern(pattern, ns))
export const reaches = (grant, role) => roles.indexOf(grant.role) >= roles.indexOf(role)
export const can = (role, ns) => grantsOf(state.me).some(grant => reaches(grant, role) && covers(grant, ns))
export const canRead = ns => can('reader', ns)
export const canApprove = ns => can('approver', ns)
export const canWrite = ns => can('admin', ns)

/** Returns the user's highest role in a namespace. Without one, it lists those that do more than read. */
export function describeRole(ns) {
  const grants = grantsOf(state.me)
  if (ns) return grants.find(grant => covers(grant, ns))?.role ?? 'no access'
  const held = new Set(grants.map(({role}) => role).filter(role => role !== 'reader'))
  return isUnrestrictedAdmin() ? 'admin' : [...held].join(', ') || 'reader'
}

/** A proposal cannot create a namespace, or change validation and sharing rules. */
export const canPropose = ns => can('proposer', ns) && state.namespaces.has(ns) && !isSystem(state.namespaces.get(ns))

/** Reports whether the user can save changes to the settings of ns, or at least propose them. */
export const canEdit = ns => canWrite(ns) || canPropose(ns)
export const canEditSome = () => reaches(state.me, 'proposer')

/** Explains what the user lacks if canEdit is false. */
export function whyNotEditable(ns) {
  if (!canRead(ns)) return `You do not have access to ${ns}.`
  if (!can('proposer', ns)) return `You can only read ${ns}. Ask an admin to let you propose changes to it.`
  return state.namespaces.has(ns) ? `Only an admin can change ${ns}.` : `Only an admin can create ${ns}.`
}

export const isAdmin = () => reaches(state.me, 'admin')
export const isUnrestrictedAdmin = () => grantsOf(state.me).some(grant => grant.role === 'admin' && !grant.namespaces)

/** Returns the patterns of the user's team. An unrestricted admin is not limited to one, and gets none. */
export const teamPatterns = () => isUnrestrictedAdmin() ? []
  : grantsOf(state.me).filter(({role}) => role === 'manager').flatMap(({namespaces}) => namespaces)
export const isManager = () => teamPatterns().length > 0

/** Returns how the names of the team's API keys, principals and recipients start. */
export const teamPrefixes = () =>
  [...new Set(teamPatterns().filter(pattern => pattern.includes('*')).map(pattern => pattern.split('*')[0]))]

/** Reports whether the user manages the access to a namespace, or to all that match a pattern. */
export const canManage = ns => isUnrestrictedAdmin() || can('manager', ns)
export const canManageSome = () => isUnrestrictedAdmin() || isManager()

// A URL fragment is #/NAMESPACE@WHEN/KEY or #/-/VIEW/ARGUMENTS. "-" is not a valid namespace.
export const encodeKey = key => key.split('/').map(encodeURIComponent).join('/')
export const href = (ref = '', key = '') => '#/' + ref + (key && '/' + encodeKey(key))
export const viewHref = (view, ...args) => ['#/-', view, ...args].join('/')
export const proposalHref = id => viewHref('proposals', id)
export const refOf = ({ns, when}) => ns + (when && '@' + when)
export const go = hash => { location.hash = hash }

export function decode(text) {
  try {
    return decodeURIComponent(text)
  } catch {
    return text
  }
}
