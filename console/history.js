// The audit log of one namespace, or of all.

import {noAccess, namespaceHeader} from './tables.js'
import {timeline} from './timeline.js'
import {eventDiff} from './changes.js'
import {undo, revertNotice} from './actions.js'
import {loadLive, addOldTypes, groupByRevision, eventCount, isConfigEvent, isRedaction} from './store.js'
import {quiet, configPath, get, getAll, ifMissing} from './api.js'
import {button, badge, emptyState, filterField, pageHeader, revisionLink} from './components.js'
import {state, on, canRead, canWrite, href, refOf} from './state.js'
import {isProduction} from './services.js'
import {ago, count, keyName, linkify, number} from './format.js'
import {h, fill, renderList} from './dom.js'

const pageSize = 60 // revisions
const maxInline = 4 // a revision with more settings collapses to one line
const maxExpanded = 1000

const preferences = new Map() // by reference, so that going back shows the same list

/** Loads the newest revisions. A large one includes only a few of its events. */
async function loadChanges({ns, when}, {limit, isLastHour, actor}, signal) {
  const events = [], query = {limit: 400, each: maxInline, until: when, since: isLastHour && '-1h', by: actor}
  let cursor = '', changes
  do {
    const response = await get('/audit' + (ns && '/' + ns), {...query, cursor}, {signal}).catch(ifMissing(null))
    events.push(...response?.body.items ?? [])
    cursor = response?.body.pagination.nextCursor
    changes = groupByRevision(events)
  } while (cursor && changes.length <= limit)
  addOldTypes(events)
  return {changes: changes.slice(0, limit), hasOlder: changes.length > limit}
}

const isComplete = change => change.events.length === eventCount(change)

/** Reports whether a later event restored the value and the type that an event replaced. */
const reverses = (later, event) => !later.redacted && !event.redacted &&
  later.newValue === event.oldValue && later.oldValue === event.newValue &&
  (event.oldType ? later.type === event.oldType : event.oldValue !== event.newValue)

/**
 * Sets undoneIn on each change whose settings have all been set back, and isSuperseded if they have
 * all been modified since. changes is sorted newest first. verdicts caches isWhollyUndone.
 */
async function markUndone(changes, verdicts) {
  const following = new Map(), latest = new Map(), nameOf = ({namespace, key}) => `${namespace}/${key}`
  const isRedone = event => ['newValue', 'type'].every(field => latest.get(nameOf(event))[field] === event[field])
  for (const change of changes) {
    const {events} = change, next = events.map(event => following.get(nameOf(event)))
    if (next.every((later, i) => later && reverses(later, events[i]) && !isRedone(events[i]))) {
      change.undoneIn = Math.max(...next.map(({revision}) => revision))
    }
    change.isSuperseded = isComplete(change) && next.every(Boolean)
    for (const event of events.filter(isConfigEvent)) {
      following.set(nameOf(event), event)
      if (!latest.has(nameOf(event))) latest.set(nameOf(event), event)
    }
  }

  // Only a few events of a large change are loaded, and they say nothing about the rest.
  await Promise.all(changes.filter(change => change.undoneIn && !isComplete(change)).map(async change => {
    const id = `${change.revision} ${change.undoneIn}`
    verdicts[id] ??= await isWhollyUndone(change).catch(() => undefined)
    if (!verdicts[id]) delete change.undoneIn
  }))
}

/** Reports whether every key of a change is, at undoneIn, as it was before the change. */
async function isWhollyUndone({namespace, revision, undoneIn}) {
  const differences = await getAll(configPath(`${namespace}@${undoneIn}`),
    {diff: `${namespace}@${revision - 1}`}, quiet)
  const differing = new Set(differences.map(({key}) => key))
  return !differing.size || !(await loadEvents(namespace, revision)).some(({key}) => differing.has(key))
}

const loadEvents = (ns, revision) => getAll('/audit/' + ns, {since: revision - 1, until: revision})

/** @type {import('./router.js').View} */
export async function historyView(route, signal) {
  const {ns} = route, ref = refOf(route)
  if (ns && !canRead(ns)) return noAccess(ns)
  if (!preferences.has(ref)) preferences.set(ref, {limit: pageSize, isLastHour: false, actor: ''})
  const options = preferences.get(ref), list = h('div'), empty = h('div')
  let changes = [], redactions = 0 // a redaction invalidates the values of expanded changes

  const older = button('Load older changes', () => { options.limit += pageSize; return reload() }, {kind: 'quiet more'})
  const lastHour = button('Last hour', () => {
    options.isLastHour = !options.isLastHour
    lastHour.ariaPressed = String(options.isLastHour)
    return reload()
  }, {'aria-pressed': String(options.isLastHour)})

  const actor = filterField('Filter by actor', () => {
    options.actor = actor.value.trim()
    return reload()
  })
  actor.value = options.actor
  actor.maxLength = 500 // the text outlasts the view, which could not load if it overflowed the URL
  const verdicts = {} // of isWhollyUndone

  const revertOf = change => !change.isSuperseded && state.reverts.find(({revision}) => revision === change.revision)
  const signatureOf = change => JSON.stringify([
    change.revision, change.undoneIn, !!revertOf(change), redactions,
    change.events.map(event => [event.redacted, event.oldType]),
  ])
  const draw = () => renderList(list, changes, signatureOf, change => changeItem(change, revertOf(change), !ns))

  on('changes', events => { redactions += events.filter(isRedaction).length }, signal)
  on('reverts', draw, signal)
  const travel = ns && !route.when && timeline(ns, null, signal)
  const [reload] = await Promise.all([loadLive(signal, event => !ns || event.namespace === ns, async () => {
    const wanted = {...options}, result = await loadChanges(route, wanted, signal)
    if (!wanted.actor) await markUndone(result.changes, verdicts) // which needs everyone's changes
    changes = result.changes
    older.hidden = !result.hasOlder
    fill(empty, !changes.length && emptyState('clock',
      `No changes ${wanted.actor && `by ${wanted.actor} `}in the ${wanted.isLastHour ? 'last hour' : 'audit log'}`))
    draw()
  }), travel?.ready])

  const header = ns ? h('div', namespaceHeader(route))
    : pageHeader({title: 'History', description: 'Every change, newest first.'})
  const toolbar = h('div.toolbar', ns && h('h2.grow.wide-only', 'Changes'), actor, lastHour)
  return {
    title: ['History', ref].filter(Boolean).join(' of '),
    content: [header, travel?.element, toolbar, h('div.card', list, empty, older)],
  }
}

const eventRow = event => isConfigEvent(event)
  ? h('div.diff-row', h('a.key', {href: href(event.namespace, event.key)}, keyName(event.key)), eventDiff(event))
  : h('p', eventDiff(event))

/** Renders one revision. */
function changeItem(change, revert, showsNamespace) {
  const {revision, namespace, actor, comment, timestamp, events, undoneIn} = change
  const size = eventCount(change), label = `revision ${revision} of ${namespace}`
  // An SSO login updates the user's own API key. Its comment already describes that event.
  const isLogin = events[0].action === 'key.set' && events[0].key === actor && JSON.parse(events[0].newValue)?.issuer
  const details = h('div.change-details', size <= maxInline && !isLogin && events.map(eventRow))

  const expand = size > maxInline && button(count(size, 'setting'), async () => {
    const isOpening = expand.ariaExpanded === 'false'
    const all = isOpening ? await loadEvents(namespace, revision) : []
    expand.ariaExpanded = String(isOpening)
    fill(details, groupByRevision(all)[0]?.events.slice(0, maxExpanded).map(eventRow),
      all.length > maxExpanded &&
        h('p.muted', `Showing the first ${number(maxExpanded)} of ${count(size, 'setting')}.`))
  }, {
    kind: 'small quiet expander', icon: 'chevron', 'aria-expanded': 'false',
    'aria-label': `${count(size, 'setting')} in ${label}`,
  })

  const canUndo = !undoneIn && !revert && canWrite(namespace) &&
    events.some(event => isConfigEvent(event) && !event.redacted?.oldValue)
  const link = namespace ? revisionLink(namespace, revision) : h('span.revision', {tabindex: 0}, '@' + revision)
  link.toggleAttribute('data-row', !canUndo) // where the keyboard stops in this row
  return h('article.change', {id: 'change-' + revision},
    link,
    h('div.change-body',
      h('p.change-summary', h('b', actor),
        showsNamespace && namespace &&
          h('a.chip', {href: href(namespace), class: isProduction(namespace) && 'production'}, namespace),
        comment && h('span', linkify(comment)), h('span.muted', ago(timestamp))),
      expand, details, revert && revertNotice(revert, change)),
    undoneIn ? badge(['Undone in ', revisionLink(namespace, undoneIn)])
      : canUndo && button('Undo', () => undo(change),
        {kind: 'small', icon: 'undo', 'data-row': true, 'aria-label': 'Undo ' + label}))
}
