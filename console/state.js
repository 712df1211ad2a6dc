import {h} from './dom.js'

// storage returns the named web storage, or a plain object if the browser denies access to it.
function storage(name) {
  try {
    window[name].setItem('try', '')
    window[name].removeItem('try')
    return window[name]
  } catch { return {} }
}
export const tabStorage = storage('sessionStorage'), deviceStorage = storage('localStorage')

export let apiKey = tabStorage.apiKey || deviceStorage.apiKey || ''
export let me = {} // GET /whoami
export let health = {} // GET /health/ready, plus the cluster members as nodes
export let reverts = [] // temporary changes that have not reverted yet
export let failure = null // the last failed rollout; see programs.js
export let at = {ns: '', when: '', key: '', view: '', args: []} // the parsed URL fragment
export let spaces = new Map() // the namespaces by name
export let list = {} // the keys of the open namespace, or all namespaces; see load
export let trail = [] // recent history of the current view, oldest first; see grouped
export const places = new Map() // view state of each history, by reference; see changes.js
export let page = new AbortController() // aborts pending reads on navigation

// While a form is open, writing holds {submit, leave}, the handlers for Ctrl+Enter and Escape. Live
// updates do not redraw the pane during that time.
export let writing = null

// sizeOf returns the number of events in a change, even if only some are loaded. The last event's
// ID, such as 32-399, includes its index.
export const sizeOf = ({events}) => Math.max(...events.map(({id}) => 1 + Number(id.split('-')[1])))

// set updates the shared state, as in set({writing: null}). Importers cannot assign to it directly.
export function set(next) {
  const all = {apiKey, me, health, reverts, failure, at, spaces, list, trail, page, writing, ...next};
  ({apiKey, me, health, reverts, failure, at, spaces, list, trail, page, writing} = all)
}

// above holds callbacks into higher-level modules, to avoid import cycles. console.js fills it in.
export const above = {}

// covers reports whether a grant applies to a namespace. Each pattern may contain one wildcard.
const covers = ({namespaces}, ns) => !namespaces || namespaces.some(name => {
  const [before, after] = name.split('*')
  return after === undefined ? name === ns : ns.length >= before.length + after.length && ns.startsWith(before) && ns.endsWith(after)
})
// rights returns the API key's grants, highest first. An older node reports only the highest.
export const rights = () => me.grants || (me.role ? [me] : [])
export const sees = ns => rights().some(right => covers(right, ns))
export const writes = ns => rights().some(right => right.role === 'admin' && covers(right, ns))
export const canWrite = () => !at.when && (at.ns ? writes(at.ns) : me.role === 'admin')
export const seesAll = () => me.role === 'admin' && !me.namespaces

// Unsaved edits by namespace/key, as {value, type, base, why, revert, isSecret}. base is the entry
// that the edit started from. All but secrets are also kept in session storage.
export const drafts = new Map(JSON.parse(tabStorage.drafts || '[]'))

export function draft(name, text) {
  if (text) drafts.set(name, text); else drafts.delete(name)
  const kept = [...drafts].filter(([, {isSecret}]) => !isSecret)
  try { tabStorage.drafts = JSON.stringify(kept) } catch { delete tabStorage.drafts } // over quota
}

// A URL fragment is #/NAMESPACE@WHEN/KEY or #/-/VIEW/ARGUMENTS. "-" is not a valid namespace.
export const escaped = key => key.split('/').map(encodeURIComponent).join('/')
export const unescaped = text => { try { return decodeURIComponent(text) } catch { return text } }
export const href = (ref = '', key = '') => '#/' + ref + (key && '/' + escaped(key))
export const refOf = ({ns, when}) => ns + (when && '@' + when)
export const go = address => address === location.hash ? above.route() : location.hash = address
export const moment = (ns, revision, key) => h('a.at', {href: href(ns + '@' + revision, key), title: 'View as of this revision'}, '@' + revision)
