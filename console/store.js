// Keeps the data on screen current. One stream of the audit log tells every view what has changed,
// and a view then fetches the values that it shows.

import {quiet, configPath, send, get, getAll, getList, ifMissing, streamEvents} from './api.js'
import {state, on, emit} from './state.js'
import {affectsRecipients, namesNamespace, rulesKey, recipientsLast, variableName} from './services.js'
import {sleep, coalesce} from './dom.js'

export const isConfigEvent = ({action}) => action.startsWith('config')
export const isProposalEvent = ({action}) => action.startsWith('proposal.')
export const isRolloutEvent = ({action}) => action.startsWith('rollout.')
export const isRedaction = ({action}) => action === 'audit.redact'

/** Returns the namespace that an event belongs to, or ''. One about a rollout names it as its key. */
export const subjectOf = event => isRolloutEvent(event) ? event.key : event.namespace

let position // where the stream resumes; see streamEvents
let revision = 0 // the newest that has been received
let stream = new AbortController()

/** Loads the list of namespaces, and returns the revision that it reflects. */
async function loadNamespaces() {
  const known = new Set(state.namespaces.keys())
  const {body, headers} = await get('/namespaces', {limit: 10000}, quiet)
  const all = body.pagination.hasMore ? await getAll('/namespaces', {limit: 10000}) : body.items
  const created = [...state.namespaces.values()].filter(({path}) => !known.has(path)) // the response may predate these
  const paths = new Set(all.map(({path}) => path))
  state.namespaces = new Map([...all, ...created.filter(({path}) => !paths.has(path))].map(ns => [ns.path, ns]))
  emit('namespaces')
  return Number(headers.get('Confman-Revision'))
}

// Background refreshes ignore errors: the notices report an outage, and views keep what they have.
export const ignoreOutage = error => { if (error.status === undefined && error.name !== 'AbortError') throw error }

const refreshNamespaces = coalesce(() => loadNamespaces().catch(ignoreOutage), 250)

let hasMissedProposals = false

/** Loads the open proposals. The node checks each of them, so this follows events instead of a timer. */
export const loadProposals = coalesce(async () => {
  hasMissedProposals = true
  state.proposals = await getAll('/proposals')
  hasMissedProposals = false
  emit('proposals')
}, 250)

const refreshProposals = () => loadProposals().catch(ignoreOutage)

/** Reports whether an event opens or closes a proposal, or may change what is listed about one. */
const affectsProposals = event => isProposalEvent(event) ||
  state.proposals.some(({namespace}) => affectsRecipients(namespace, event) || event.action.startsWith('key.'))

/** Reloads everything, and follows the audit log from the current revision. */
export async function resync() {
  revision = await loadNamespaces()
  position = {since: revision}
  connect()
  refreshProposals()
  emit('reset')
}

export const disconnect = () => stream.abort()

/** Follows the audit log from where it left off, and reconnects until disconnect is called. */
export async function connect() {
  disconnect()
  const {signal} = stream = new AbortController()
  while (position && !document.hidden && !signal.aborted) {
    const error = await streamEvents('', position, signal, receive).catch(error => error)
    await sleep(1000)
    // The position has been trimmed, or belongs to a cluster that was since wiped or restored.
    const isLost = [400, 404, 410].includes(error?.status) ||
      state.health.status === 'ready' && state.health.revision < revision
    if (isLost && !signal.aborted) await resync().catch(ignoreOutage)
  }
}

const affectsNamespaces = ({action, key, oldValue, newValue}) =>
  action.startsWith('namespace') || key === rulesKey || oldValue === null || newValue === null

function receive(events) {
  position = {id: events.at(-1).id}
  revision = events.at(-1).revision
  for (const {namespace: path} of events.filter(isConfigEvent)) { // views may load a new namespace right away
    if (!state.namespaces.has(path)) state.namespaces.set(path, {path, description: '', keys: 0})
  }
  if (events.some(affectsNamespaces)) refreshNamespaces()
  if (events.some(affectsProposals)) refreshProposals()
  if (state.reverts.length) pollStatus()
  emit('changes', events)
}

/** Waits until the views have received a revision that this tab wrote. */
export async function catchUp(written) {
  pollStatus()
  for (let i = 0; i < 100 && revision < written; i++) await sleep(20)
  await (revision < written ? resync() : loadNamespaces()).catch(ignoreOutage) // a proxy may buffer the stream
}

/**
 * Calls load now, and again whenever an event for which isRelevant is true arrives, until signal
 * aborts. It returns a function that reloads on demand. interval is as for coalesce.
 */
export async function loadLive(signal, isRelevant, load, interval) {
  const reload = coalesce(() => signal.aborted || load(), interval)
  on('changes', events => events.some(isRelevant) && reload().catch(ignoreOutage), signal)
  on('reset recovered', () => reload().catch(ignoreOutage), signal)
  await reload()
  return reload
}

/**
 * Follows the keys of a base namespace, and returns a function that reports whether it has a key in
 * any spelling. It fetches no values, so the user does not become a reader.
 */
export async function watchBaseKeys(base, signal, onChange) {
  let spellings = new Set()
  const ifUnreadable = error => error.status === 403 ? [] : ifMissing([])(error)
  await loadLive(signal, event => event.namespace === base && affectsNamespaces(event), async () => {
    const options = {signal, quiet: true, headers: {'Confman-Min-Revision': revision}}
    const keys = state.namespaces.has(base)
      ? await getAll(`/namespaces/${base}/keys`, {limit: 10000}, options).catch(ifUnreadable) : []
    spellings = new Set(keys.includes(rulesKey) ? [] : keys.map(variableName)) // rules are not values
    onChange()
  })
  return key => spellings.has(variableName(key))
}

/**
 * Loads what "confman secrets" reports. items are the secrets, and any plaintext that takes the place of
 * one. passwords are the other plaintext values that look like passwords, as {namespace, key}.
 * certificates are the notes about plaintext certificates that are due, as {namespace, keys, text}.
 */
export async function loadSecretReport(query, options) {
  const {items, pages} = await getList('/secrets', {limit: 10000, ...query}, options)
  const {'plaintext-password': found = [], expires: certificates = []} =
    Object.groupBy(pages.flatMap(page => page.codedNotes ?? []), ({code}) => code)
  const notes = new Set(pages.flatMap(page => page.notes ?? []))
  for (const {text} of [...found, ...certificates]) notes.delete(text)
  return {
    items: [...pages.flatMap(page => page.plaintext ?? []), ...items], notes: [...notes], certificates,
    passwords: found.flatMap(({namespace, keys}) => keys.map(key => ({namespace, key}))),
  }
}

/** Reports whether a finding about a secret calls for action. */
export const needsAttention = ({code}) => code !== 'unchecked'

export const isAtRisk = ({findings}) => findings?.some(needsAttention)

/** Reports whether a secret has expired, or does so soon. @param {{findings?: {code: string}[]}} secret */
export const isDue = ({findings}) => !!findings?.some(({code}) => code === 'expires')

/**
 * By namespace, how many secrets need attention, how many of those are due, and how many passwords and
 * due certificates are plaintext. An event drops the entries that it may outdate: findings depend only on
 * their own namespace, on confman.names and on the time.
 * @type {Map<string, {count?: number, due?: number, passwords?: number, certificates?: number}>}
 */
const secretCounts = new Map()
const maxCountAge = 5 * 60e3 // no event announces that a value has become due
let countedAt = 0
on('reset', () => secretCounts.clear())
on('changes', events => {
  for (const {namespace, action} of events) {
    secretCounts.delete(namespace)
    if (namespace === namesNamespace) secretCounts.clear()
    if (action !== 'audit.trim') continue // that can only end a finding
    for (const [ns, {count}] of secretCounts) if (count !== 0) secretCounts.delete(ns)
  }
})

/** Returns the totals of secretCounts. The node scans only the namespaces that have changed. */
export const countFindings = coalesce(async () => {
  if (Date.now() - countedAt > maxCountAge) {
    secretCounts.clear()
    countedAt = Date.now()
  }
  const entries = new Map([...state.namespaces.keys()].map(ns => [ns, secretCounts.get(ns) ?? {}]))
  const outdated = [...entries.keys()].filter(ns => entries.get(ns).count === undefined)
  if (outdated.length) {
    for (const ns of outdated) secretCounts.set(ns, entries.get(ns))
    const namespaces = outdated.join().length < 2000 ? outdated.join() : '*' // proxies limit URLs
    const report = await loadSecretReport({namespaces}, {quiet: true, headers: {'Confman-Min-Revision': revision}})
    const found = {
      count: report.items.filter(isAtRisk), due: report.items.filter(isDue), passwords: report.passwords,
      certificates: report.certificates.flatMap(({namespace, keys}) => keys.map(key => ({namespace, key}))),
    }
    for (const [field, items] of Object.entries(found)) {
      const byNamespace = Map.groupBy(items, ({namespace}) => namespace)
      for (const ns of outdated) entries.get(ns)[field] = byNamespace.get(ns)?.length ?? 0
    }
  }
  const total = field => [...entries.values()].reduce((sum, entry) => sum + entry[field], 0)
  return {atRisk: total('count'), due: total('due'), passwords: total('passwords'), certificates: total('certificates')}
})

export async function loadReverts() {
  const reverts = await getAll('/reverts')
  if (JSON.stringify(reverts) === JSON.stringify(state.reverts)) return
  state.reverts = reverts
  emit('reverts')
}

/** Returns the scheduled revert of an entry, if its value is temporary. */
export const revertOf = (key, entry) =>
  state.reverts.find(({revision, keys}) => revision === entry?.revision && keys.includes(key))

/** Polls the node's health, the cluster's members and the pending reverts. */
export const pollStatus = coalesce(async () => {
  const wasDown = state.health.status === 'not-ready'
  try {
    state.health = await (await fetch('health/ready', {signal: AbortSignal.timeout(5000)})).json()
  } catch {
    state.health = {...state.health, status: 'not-ready', reason: 'not responding', isSilent: true}
  }
  if (state.me.role && !state.health.isSilent) {
    const loadCluster = async () => { state.cluster = (await send({path: '/cluster'}, quiet)).body }
    if (hasMissedProposals) refreshProposals()
    await Promise.allSettled([loadCluster(), loadReverts()])
  }
  emit('status')
  if (wasDown && state.health.status === 'ready') emit('recovered')
})

/** The entries of a namespace, now or at a past revision. Current entries are updated live. */
export class EntryList {
  /** @type {Map<string, import('./state.js').Entry>} */
  entries = new Map()
  isComplete = false // whether all pages have been loaded
  revision = 0 // of the first page
  #keys = null
  #deleted = new Map() // the revisions of deletions, which a page that is in flight may predate
  #missed = null // the revisions whose values have yet to be fetched, as {since, until}
  #loading = new AbortController()
  #ref
  #signal
  #onChange

  /** Returns once the first page has loaded. onChange is called for the rest, and for updates. */
  static async open(ref, signal, onChange) {
    const list = new EntryList()
    list.#ref = ref
    list.#signal = signal
    if (!ref.includes('@')) {
      on('changes', events => list.#notice(events), signal)
      on('status', list.#update, signal) // retries after an outage
      on('reset', () => list.#load().then(onChange, ignoreOutage), signal)
    }
    await list.#load()
    list.#onChange = onChange
    return list
  }

  /** The keys in sorted order. */
  get keys() {
    return this.#keys ??= [...this.entries.keys()].sort()
  }

  async #load() {
    this.#loading.abort()
    this.#loading = new AbortController()
    this.#deleted.clear()
    this.#missed = null
    const signal = AbortSignal.any([this.#signal, this.#loading.signal])
    const isPast = this.#ref.includes('@'), old = new Map(this.entries)
    const request = (isPast || state.namespaces.has(this.#ref)) && get(configPath(this.#ref), {limit: 200}, {signal})
    const response = request && await (isPast ? request : request.catch(ifMissing(null)))

    for (const [key, entry] of old) if (this.entries.get(key) === entry) this.entries.delete(key)
    this.#merge(response ? response.body.items : [])
    this.revision = response ? Number(response.headers.get(isPast ? 'Confman-At' : 'Confman-Revision')) : 0
    this.isComplete = !response?.body?.pagination.hasMore
    if (!this.isComplete) this.#loadRest(response.body.pagination.nextCursor, signal)
  }

  async #loadRest(cursor, signal) {
    await sleep(100) // let the first rows paint
    while (cursor && !signal.aborted) {
      try {
        const {body} = await get(configPath(this.#ref), {limit: 2500, cursor}, {signal, quiet: true})
        this.#merge(body.items)
        cursor = body.pagination.nextCursor
        this.isComplete = !cursor
        this.#onChange?.()
      } catch (error) {
        ignoreOutage(error)
        await sleep(5000)
      }
    }
  }

  #isNewer(key, revision) {
    return revision > (this.entries.get(key)?.revision ?? this.#deleted.get(key) ?? 0)
  }

  #merge(entries) {
    for (const entry of entries) if (this.#isNewer(entry.key, entry.revision)) this.entries.set(entry.key, entry)
    this.#keys = null
  }

  #notice(events) {
    const own = events.filter(event => event.namespace === this.#ref && isConfigEvent(event))
    if (!own.length) return
    this.#missed = {since: this.#missed?.since ?? own[0].revision - 1, until: own.at(-1).revision}
    this.#update()
  }

  #update = coalesce(async () => {
    const missed = this.#missed
    if (!missed) return
    const options = {signal: this.#signal, quiet: true, headers: {'Confman-Min-Revision': missed.until}}
    const events = await getAll('/audit/' + this.#ref, missed, options).catch(ifMissing([])).catch(ignoreOutage)
    if (!events) return
    this.#missed = this.#missed === missed || !this.#missed ? null : {...this.#missed, since: missed.until}
    this.#apply(events)
  }, 20)

  #apply(events) {
    const own = events.filter(event => isConfigEvent(event) && !event.redacted?.newValue)
    for (const {key, newValue: value, type, version, revision, timestamp: updatedAt, actor: updatedBy} of own) {
      if (!this.#isNewer(key, revision)) continue
      if (value === null || !this.entries.has(key)) this.#keys = null
      if (value === null) {
        this.entries.delete(key)
        this.#deleted.set(key, revision)
      } else {
        this.entries.set(key, {key, value, type, version, revision, updatedAt, updatedBy})
      }
    }
    if (own.length) this.#onChange?.()
  }
}

/** Groups audit events by revision, keeping the order of the revisions. */
export const groupByRevision = events => [...Map.groupBy(events, ({revision}) => revision).values()]
  .map(events => ({...events[0], events: events.toSorted((a, b) => recipientsLast(a, b) || (a.key < b.key ? -1 : 1))}))

/**
 * Sets oldType on each event whose key's previous version is among events, newest first. The audit
 * log records only the new type.
 */
export function addOldTypes(events) {
  const newer = new Map()
  for (const event of events.filter(isConfigEvent)) {
    const name = `${event.namespace}/${event.key}`, next = newer.get(name)
    if (next?.version === event.version + 1 && event.newValue !== null) next.oldType = event.type
    newer.set(name, event)
  }
}

/**
 * Returns the number of events in a revision, even if only some are loaded. An ID is
 * REVISION-INDEX.
 */
export const eventCount = ({events}) => events.reduce((n, {id}) => Math.max(n, 1 + Number(id.split('-')[1])), 0)

/**
 * If an event created or deleted a key as part of a rename, this returns the event of the other
 * name. A rename is a revision that does nothing but move one value to a new key.
 */
export async function renameCounterpart(event) {
  const {namespace, key, revision, oldValue, newValue} = event
  if (!isConfigEvent(event) || oldValue !== null && newValue !== null) return null
  const {body} = await get('/audit/' + namespace, {since: revision - 1, until: revision, limit: 3}, quiet)
  const other = body.items.length === 2 && body.items.find(other => other.key !== key)
  return other && other.oldValue === newValue && other.newValue === oldValue ? other : null
}
