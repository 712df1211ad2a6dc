import {leaveSearch} from './search.js'
import {shownList, drawList} from './list.js'
import {takeTurn, pane, drawHead, drawTrail} from './frame.js'
import {path, background, send, get, find, whole} from './api.js'
import {above, set, apiKey, me, health, reverts, at, spaces, list, trail, writing, page, places, unescaped, href, refOf} from './state.js'
import {$, h, pause, isRedaction} from './dom.js'

function parse(hash) {
  const [ref = '', ...rest] = hash.slice(2).split('/').map(unescaped)
  const [view, ...args] = rest
  const [ns, when = ''] = (ref === '-' ? args[0] || '' : ref).split('@')
  return ref === '-' ? {ns, when: above.views[view] ? '' : when, key: '', view, args} : {ns, when, key: rest.join('/'), view: '', args: []}
}

export const show = () => (above.views[at.view] || (at.key ? above.showEntry : at.ns ? above.showSpace : above.showStore))()

export async function route() {
  page.abort()
  takeTurn()
  set({page: new AbortController(), writing: null})
  const {signal} = page
  const old = JSON.stringify(at)
  set({at: parse(location.hash)})
  leaveSearch()
  if (old !== JSON.stringify(at)) $('pane').inert = true // the old view is read-only until the new one loads
  document.title = at.view || [refOf(at), at.key].filter(Boolean).join('/') || 'Confman'
  document.documentElement.classList.toggle('past', !!at.when)
  document.body.classList.toggle('one', !!at.key || !!at.view)
  try {
    if (list.ref !== refOf(at) || opened !== list.ref) await open()
    signal.throwIfAborted()
    draw()
    await show()
  } catch (error) {
    if (signal.aborted) return
    if (list.ref !== refOf(at)) set({list: emptyList(), trail: []})
    draw()
    if (error.status === undefined) throw error
    pane(h('p.bad-text', {role: 'alert'}, error.detail), h('p', h('a.button', {href: href(location.hash === href(at.ns) ? '' : at.ns)}, 'Back')))
  }
}

export let following = new AbortController()
let opened // the reference that is loaded and being followed

// open loads the data for the current URL and subscribes to its changes.
export async function open() {
  following.abort()
  touched.clear()
  opened = undefined
  const {signal} = following = new AbortController()
  let since = null
  try { since = await load(signal) } finally { if (!signal.aborted) follow(signal, since) } // follow retries
}

// follow applies changes from the audit log stream. When the stream ends, it reloads and
// reconnects.
async function follow(signal, since) {
  while (!signal.aborted) {
    try {
      if (since === null) await pause(5000) // the namespace does not exist
      else await listen(signal, since)
    } catch {}
    if (signal.aborted) return
    $('live').className = ''
    await pause(1000)
    try {
      since = await load(signal)
      if (!signal.aborted) refresh(at.key)
    } catch {}
  }
}

async function listen(signal, since) {
  let isOpen = false
  for await (const event of events(signal, since)) {
    isOpen = true
    $('live').className = 'on'
    if (event && !signal.aborted) heard(event)
  }
  if (!isOpen) await pause(5000)
}

// events streams the audit log. It yields null once connected, then each event after revision
// since.
async function* events(signal, since) {
  const response = await fetch(`api/v1/audit${at.ns && '/' + at.ns}?since=${since}`, {signal, headers: {'X-API-Key': apiKey, Accept: 'text/event-stream'}})
  if (!response.ok) return
  yield null
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader(), end = () => reader.cancel().catch(() => {})
  let rest = ''
  try {
    for (;;) {
      const silence = setTimeout(end, 60000) // the node sends a heartbeat every 15 s
      const {value, done} = await reader.read()
      clearTimeout(silence)
      if (done) return
      const messages = (rest + value).split('\n\n')
      rest = messages.pop()
      for (const message of messages) {
        const data = /^data: (.*)$/m.exec(message)
        if (data) yield JSON.parse(data[1])
      }
    }
  } finally { end() }
}

const emptyList = () => ({ns: at.ns, ref: refOf(at), names: [], entries: new Map(), whole: true, differs: new Set(), revision: 0, isFar: false, fresh: ''})

// load fetches the list and its history. It returns the revision to stream from, or null if there
// is nothing to stream.
async function load(signal) {
  const {ns, when} = at
  const next = emptyList()
  if (!spaces.has(ns)) {
    const all = await whole('/namespaces', {limit: 1000})
    signal.throwIfAborted()
    set({spaces: new Map(all.map(space => [space.path, space]))})
  }
  const there = !ns || spaces.has(ns) || when
  const past = there ? readTrail(ns) : null
  if (!ns) {
    next.names = [...spaces.keys()]
    next.entries = spaces
  } else if (there) {
    const {body, headers} = await get(path(next.ref), {limit: 1000}, writing ? background : {})
    next.names = body.pagination.hasMore && list.ref === next.ref ? list.names : body.items.map(entry => entry.key)
    next.entries = new Map(body.items.map(entry => [entry.key, entry]))
    next.whole = !body.pagination.hasMore
    next.revision = Number(headers.get(when ? 'Confman-At' : 'Confman-Revision'))
    if (when) next.differs = await differing(ns, next.ref)
  }
  const newest = await past
  signal.throwIfAborted()
  set({list: next, trail: newest?.groups || []})
  opened = next.ref
  list.cursor = newest?.cursor
  if (list.cursor && when && trail[0].revision > next.revision) await readAround(next.revision, signal)
  const oldest = Math.min(places.get(list.ref)?.oldest || Infinity, when ? next.revision : Infinity)
  while (!signal.aborted && list.cursor && trail[0].revision >= oldest) await readOlder() // plus one to step back to
  signal.throwIfAborted()
  if (when && !/^\d+$/.test(when)) { // pin the view to the revision that the time resolved to
    at.when = String(next.revision)
    opened = list.ref = refOf(at)
    history.replaceState(null, '', href(list.ref, at.key))
  }
  if (!list.whole) list.naming = loadNames(list)
  return newest ? newest.revision : null
}

// readTrail fetches a page of history, oldest first. Large changes include only a few events.
async function readTrail(ns, query) {
  const {body, headers} = await get('/audit' + (ns && '/' + ns), {limit: 400, each: 4, ...query}, ns || query ? background : {})
  return {groups: grouped(body.items).reverse(), cursor: body.pagination.nextCursor, revision: Number(headers.get('Confman-Revision'))}
}

// readAround replaces the loaded history with the changes around a revision far in the past.
async function readAround(revision, signal) {
  const later = [], soon = AbortSignal.any([signal, AbortSignal.timeout(3000)])
  const readLater = async () => {
    for await (const event of events(soon, revision)) {
      if (event) later.push(event)
      if (later.length === 100) return
    }
  }
  const of = list, [{groups, cursor}] = await Promise.all([readTrail(of.ns, {until: revision}), readLater().catch(() => {})])
  signal.throwIfAborted()
  set({trail: [...groups, ...grouped(later)]})
  Object.assign(of, {cursor, isFar: true})
}

// readOlder prepends the next page of older changes to the history.
export async function readOlder() {
  const of = list, {groups, cursor} = await readTrail(of.ns, {cursor: of.cursor})
  if (of !== list) return
  if (groups.at(-1)?.revision === trail[0].revision) trail[0].events.push(...groups.pop().events)
  set({trail: [...groups, ...trail]})
  list.cursor = cursor
}

const differing = async (ns, ref) => new Set((await whole(path(ns), {diff: ref, limit: 1000})).map(({key}) => key))

// loadNames fetches all keys of a large namespace, and repeats if it changed in the meantime.
// Entries are loaded when their rows become visible.
async function loadNames(of) {
  const {ref} = of
  while (of === list && of.named !== of.revision) {
    const {revision} = of
    try {
      of.names = await whole(`/namespaces/${ref}/keys`, {limit: 10000})
      of.named = revision
    } catch { await pause(5000) }
    if (of === list) drawList(true)
    if (of.named !== of.revision) await pause(1000)
  }
}

// grouped groups events by revision: {revision, timestamp, actor, comment, namespace, events}.
export function grouped(events) {
  const groups = []
  for (const event of events) {
    if (groups.at(-1)?.revision !== event.revision) groups.push({...event, events: []})
    groups.at(-1).events.push(event)
  }
  for (const {events} of groups) events.sort((a, b) => a.key < b.key ? -1 : 1)
  return groups
}

// heard applies an event from the stream.
function heard(event) {
  const newest = trail.at(-1)
  if (newest?.revision > event.revision || newest?.events.some(({id}) => id === event.id)) return
  if (newest?.revision === event.revision) newest.events.push(event); else if (!list.isFar) set({trail: [...trail.slice(at.when ? 0 : -999), {...event, events: [event]}]})
  const {namespace, key, newValue: value, type, version, revision, timestamp: updatedAt, actor: updatedBy, comment} = event
  const entry = {namespace, key, value, type, version, revision, updatedAt, updatedBy, comment}, address = namespace + '/' + key, space = spaces.get(namespace)
  if (isRedaction(event) || event.redacted?.newValue) return forgetValues(key)
  if (shownList.entries.has(address)) shownList.entries.set(address, entry)
  if (!space || event.action.startsWith('namespace')) {
    spaces.delete(namespace)
    list.ref = undefined // force a reload
  } else if (!at.ns) {
    if (event.action.startsWith('config') && revision > space.revision) space.keys += (event.oldValue === null) - (event.newValue === null)
  } else if (!at.when && event.action.startsWith('config')) {
    const {names} = list
    let place = 0
    for (let end = names.length; place < end;) {
      const middle = place + end >> 1
      if (names[middle] < key) place = middle + 1; else end = middle
    }
    const there = names[place] === key
    if (value === null && there) names.splice(place, 1); else if (value !== null && !there) names.splice(place, 0, key)
    if (value === null) list.entries.delete(key); else list.entries.set(key, entry)
    list.fresh = key
  }
  if (!at.when) list.revision = revision
  refresh(key)
}

// forgetValues reloads the view, whose history may hold values of key that have been redacted.
function forgetValues(key) {
  for (const {unfolded} of places.values()) unfolded.clear()
  list.ref = undefined
  if (at.when) route(); else refresh(key) // route reports a past state that is no longer readable
}

const touched = new Set()

// refresh redraws after a key has changed, at most once per animation frame.
export function refresh(key, {signal} = following) {
  touched.add(key)
  if (touched.size === 1) requestAnimationFrame(async () => {
    if (signal.aborted) return // the next view draws itself once it has loaded
    const here = touched.has(at.key)
    touched.clear()
    if (list.ref === undefined) await load(signal)
    if (at.when) list.differs = await differing(at.ns, list.ref)
    if (signal.aborted) return
    draw(true)
    if (writing) here && above.showMeanwhile($('meanwhile') && await find(at.ns, at.key, background))
    else if ((!above.views[at.view] || $('pane').inert) && (!at.key || here)) await showAgain()
  })
}

// showAgain redraws the pane and preserves the scroll position.
async function showAgain() {
  const box = $('pane'), top = box.scrollTop, height = box.scrollHeight
  await show()
  if (top > 0 && !box.scrollTop) box.scrollTop = top + box.scrollHeight - height
}

// check polls node health, cluster membership and pending reverts.
export async function check() {
  const old = health
  try { set({health: await (await fetch('health/ready', {signal: AbortSignal.timeout(5000)})).json()}) } catch {
    set({health: {...health, status: 'not-ready', reason: 'not responding', silent: true}})
  }
  health.nodes = old.nodes || []
  if (me.role && !health.silent) try {
    const [cluster, pending] = await Promise.all([send({path: '/cluster'}, background), get('/reverts', {}, background)])
    health.nodes = cluster.body.nodes
    const isNews = JSON.stringify(reverts) !== JSON.stringify(pending.body.items)
    set({reverts: pending.body.items})
    if (isNews && opened === refOf(at) && !writing && !above.views[at.view]) showAgain()
  } catch {}
  if (list.ref === refOf(at)) drawHead() // otherwise another view is loading
  above.drawBars()
  if (at.view === 'cluster' && !health.silent && !writing) showAgain()
}

function draw(fresh) {
  drawHead()
  drawTrail(fresh)
  above.drawBars()
  drawList(fresh)
}
