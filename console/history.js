// The audit log of one namespace, or of all.

import {noAccess, namespaceHeader} from './tables.js'
import {timeline} from './timeline.js'
import {approverOf, eventDiff, policyDiff, changesRecipients, recipientChanges, recipientsDiff, revokedName,
  endsAccess, describeTrimmed} from './changes.js'
import {downloadFile} from './export.js'
import {undo, revertNotice} from './actions.js'
import {stateBadge} from './verdict.js'
import {loadNames, settingName} from './secrets.js'
import {replaceHash} from './router.js'
import {loadLive, addOldTypes, groupByRevision, eventCount, isConfigEvent, isRedaction,
  subjectOf} from './store.js'
import {quiet, configPath, get, getAll, getList, findNote, problem} from './api.js'
import {button, badge, callout, emptyState, filterField, pageHeader, revisionLink, toast} from './components.js'
import {parseTime} from './time.js'
import {state, on, canRead, canEdit, canManageSome, href, viewHref, refOf} from './state.js'
import {changesExpiry, isProduction, isReencryption, sharingRuleOf, namesNamespace, overrideComment,
  rollbackComment, isOverrideComment, isRollbackComment, isTemporaryComment, withoutTemporaryMark, apiKeyOfComment,
  withoutAPIKeyMark} from './services.js'
import {ago, count, linkify, mono, number, sentence} from './format.js'
import {h, fill, patch, query, renderList} from './dom.js'

const pageSize = 60 // revisions
const maxInline = 4 // a revision with more settings collapses to one line
const maxExpanded = 1000

/**
 * @typedef {object} Filters
 * @property {boolean} isLastHour
 * @property {string} actor
 * @property {string} namespaces   patterns
 * @property {string} from         the first day as YYYY-MM-DD, or ''; any other text is invalid
 * @property {string} to           the last day
 */

const maxFilterLength = 500 // a request must fit into a URL

/** Returns the filters in the URL of a view. @returns {Filters} */
function parseFilters({hash, when}) {
  const params = new URLSearchParams(hash.split('?')[1]), isLastHour = params.has('last-hour')
  const text = name => (params.get(name) ?? '').slice(0, maxFilterLength)
  const day = name => when || isLastHour ? '' : text(name)
  return {isLastHour, actor: text('actor'), namespaces: text('namespaces'), from: day('from'), to: day('to')}
}

/** Returns the URL of a view with other filters. */
function filteredHref({hash}, {isLastHour, ...texts}) {
  const params = Object.entries({...texts, 'last-hour': isLastHour && 'true'}).filter(([, value]) => value)
  return [hash.split('?')[0], String(new URLSearchParams(params))].filter(Boolean).join('?')
}

/** @type {Map<string, number>} How many revisions to list, by URL, so that going back shows the same list. */
const limits = new Map()

const auditPath = ns => '/audit' + (ns && '/' + ns)

const minDay = '2000-01-01', maxDay = '9998-12-31'
const isValidDay = day =>
  /^\d{4}-\d\d-\d\d$/.test(day) && day >= minDay && day <= maxDay && !!parseTime(day, new Date(9999, 0))

/**
 * Returns the query that selects the events of a view. Days are in local time.
 * @param {import('./state.js').Route} route
 * @param {Filters} filters
 */
function queryOf({when}, {isLastHour, actor, namespaces, from, to}) {
  for (const [name, day] of [['first', from], ['last', to]]) {
    if (!day || isValidDay(day)) continue
    const detail = `The ${name} day is not a valid date. Check the day, and that the year has four digits`
    throw problem({status: 400, detail})
  }
  const start = from && new Date(from + 'T00:00'), end = to && new Date(to + 'T24:00'), now = new Date()
  if (start > now) throw problem({status: 400, detail: 'The first day is in the future'})
  if (start && end && start >= end) throw problem({status: 400, detail: 'The last day is before the first'})
  return {
    since: isLastHour ? '-1h' : start && start.toISOString(), until: end && end < now ? end.toISOString() : when,
    by: actor, namespaces: namespaces.split(/[\s,]+/).filter(Boolean).join(),
  }
}

/** Returns the notes on the first page of the audit log about the namespaces that it does not cover. */
const scopeOf = page => ({unmatched: findNote(page, 'no-match'), restricted: findNote(page, 'restricted')})

/** Lists up to limit revisions, newest first. A large one includes only a few of its events. */
async function listChanges(ns, query, limit, options) {
  const events = []
  let cursor = '', changes, trimmed, first
  do {
    const {body} = await get(auditPath(ns), {limit: 400, each: maxInline, ...query, cursor}, options)
    events.push(...body.items)
    first ??= body
    cursor = body.pagination.nextCursor
    trimmed = body.trimmed
    changes = groupByRevision(events)
  } while (cursor && changes.length <= limit)
  addOldTypes(events)
  return {changes: changes.slice(0, limit), hasOlder: changes.length > limit, trimmed, ...scopeOf(first)}
}

/** Like listChanges, but it reads no namespace that is only in older revisions. */
async function loadChanges(ns, query, limit, signal) {
  if (ns) return listChanges(ns, query, limit, {signal})
  const list = await listChanges('', {...query, 'omit-values': true}, limit, {signal})
  if (!list.changes.length) return list
  const range = {since: list.changes.at(-1).revision - 1, until: list.changes[0].revision}
  return {...list, changes: (await listChanges('', {...query, ...range}, limit, {signal, quiet: true})).changes}
}

/**
 * Returns the changes, and those in their namespaces that a filter hides but that may have undone
 * them. cache holds the latter by namespace.
 */
async function withLaterChanges(changes, cache, signal) {
  const oldest = new Map(changes.filter(({namespace}) => namespace).map(change => [change.namespace, change.revision]))
  const later = await Promise.all([...oldest].map(async ([ns, since]) => {
    const known = cache.get(ns)?.since <= since ? cache.get(ns) : {since}
    cache.set(ns, known)
    return known.changes ??= (await listChanges(ns, {since, limit: 1000}, 2000, {signal, quiet: true})).changes
  }))
  const all = new Map([...later.flat(), ...changes].map(change => [change.revision, change]))
  return [...all.values()].sort((a, b) => b.revision - a.revision)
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

const reencrypts = event => isConfigEvent(event) && isReencryption(event.oldValue, event.newValue) &&
  !changesExpiry(event.oldValue, event.newValue)
// share and unshare also edit a name, and always have a comment.
const onlyShares = event => reencrypts(event) || changesRecipients(event) ||
  isConfigEvent(event) && event.namespace === namesNamespace && !!withoutAPIKeyMark(event.comment)

/**
 * Groups changes into rows. Consecutive ones with one actor, API key and comment share a row if they
 * only re-encrypt secrets and change recipients. cache holds the events of large changes by revision.
 */
async function foldReencryptions(changes, cache) {
  // A large change may hide an edit among the events that are not loaded.
  const events = await Promise.all(changes.map(async change =>
    isComplete(change) || !change.events.every(onlyShares) ? change.events
      : cache[change.revision] ??= await loadEvents(change.namespace, change.revision)))
  const runs = []
  for (const [i, change] of changes.entries()) {
    const run = runs.at(-1), isFoldable = events[i].every(onlyShares) && !change.approvedBy
    const continues = isFoldable && run?.isFoldable && run.changes[0].actor === change.actor &&
      run.changes[0].comment === change.comment
    if (!continues) runs.push({changes: [], events: [], isFoldable})
    runs.at(-1).changes.push(change)
    runs.at(-1).events.push(...events[i])
  }
  const isOneCommand = ({changes, events}) =>
    changes.length > 1 && (withoutAPIKeyMark(changes[0].comment) || events.some(reencrypts))
  return runs.flatMap(run => isOneCommand(run) ? run
    : run.changes.map(change => ({changes: [change], events: change.events})))
}

/**
 * Creates the controls that edit filters.
 * @param {import('./state.js').Route} route
 * @param {Filters} filters
 */
function filterControls({ns, when}, filters, onChange) {
  const draw = () => {
    lastHour.ariaPressed = String(filters.isLastHour)
    from.value = isValidDay(filters.from) ? filters.from : ''
    to.value = isValidDay(filters.to) ? filters.to : ''
  }
  const lastHour = button('Last hour', () => {
    Object.assign(filters, {isLastHour: !filters.isLastHour, from: '', to: ''})
    draw()
    return onChange()
  })
  const text = (name, label) => {
    const input = filterField(label, () => {
      filters[name] = input.value.trim()
      return onChange()
    })
    return Object.assign(input, {value: filters[name], maxLength: maxFilterLength})
  }
  const day = (name, label) => {
    // A field with an incomplete or impossible date has no value, so typing that causes no input event.
    const update = ({target}) => {
      const value = target.validity.badInput ? 'invalid' : target.value
      if (value === filters[name]) return
      Object.assign(filters, {[name]: value, isLastHour: false})
      lastHour.ariaPressed = 'false'
      return onChange()
    }
    return h('input', {
      type: 'date', min: minDay, max: maxDay, 'aria-label': label, oninput: update, onkeyup: update, onblur: update,
    })
  }
  const from = day('from', 'From'), to = day('to', 'To')
  draw()
  return [
    text('actor', 'Filter by actor'), !ns && text('namespaces', 'Namespaces, such as *-prod'),
    !when && [h('label.inline', 'From', from), h('label.inline', 'To', to)], lastHour,
  ]
}

/**
 * Names a download after its period, in local days.
 * @param {import('./state.js').Route} route
 * @param {Filters} filters
 */
function fileNameOf({ns, when}, {isLastHour, from, to}) {
  const now = new Date(), local = new Date(+now - now.getTimezoneOffset() * 60e3).toISOString()
  const today = local.slice(0, 10), end = to && to < today ? to : today
  const period = when ? 'until-' + when.replaceAll(':', '') : isLastHour
    ? `hour-until-${today}-${local.slice(11, 16).replace(':', '')}` : from ? `${from}-to-${end}` : 'until-' + end
  return `${ns || 'confman'}-history-${period}.jsonl`
}

/** Downloads every event that matches the filters, as "confman log -json" prints them. */
async function download(route, filters) {
  const name = fileNameOf(route, filters)
  const {items, trimmed, pages} = await getList(auditPath(route.ns), queryOf(route, filters), {})
  const {unmatched, restricted} = scopeOf(pages[0])
  if (unmatched) throw problem({detail: `Nothing was downloaded, because ${unmatched.text}.`})
  downloadFile(name, items.map(event => JSON.stringify(event) + '\n'))
  toast('Downloaded ', count(items.length, 'event'), '. ', restricted && sentence(restricted.text),
    trimmed && [' The file may lack changes. ', describeTrimmed(trimmed)])
}

const cannotList = (why, action) => emptyState('alert', 'Cannot list these changes', h('p', sentence(why)), action)

/** @type {import('./router.js').View} */
export async function historyView(route, signal) {
  const {ns} = route, ref = refOf(route)
  if (ns && !canRead(ns)) return noAccess(ns)
  const filters = parseFilters(route), currentLimit = () => limits.get(filteredHref(route, filters)) ?? pageSize
  if (ns) filters.namespaces = ''
  const list = h('div'), warning = h('div.stack', {role: 'status'}), empty = h('div', {role: 'status'})
  const verdicts = {}, largeChanges = {}, laterChanges = new Map(), openFolds = new Set()
  let rows = [], nameOf
  let listed // the URL with the filters that rows match
  let redactions = 0 // a redaction invalidates the values of expanded changes

  const older = button('Load older changes', () => {
    limits.set(filteredHref(route, filters), currentLimit() + pageSize)
    return reload()
  }, {kind: 'quiet more'})
  const revertOf = change => !change.isSuperseded && state.reverts.find(({revision}) => revision === change.revision)
  const signatureOf = change => [
    change.revision, change.undoneIn, !!revertOf(change), redactions,
    change.events.map(event => [event.redacted, event.oldType]),
  ]
  const item = change => {
    const element = changeItem(change, revertOf(change), !ns, nameOf)
    if (String(change.revision) === route.when) { // a link has led to this change
      element.ariaCurrent = 'true'
      query('.expander', element)?.click()
    }
    return element
  }
  const draw = () => renderList(list, rows, row => JSON.stringify(row.changes.map(signatureOf)),
    row => row.changes.length > 1 ? foldItem(row, item, nameOf, openFolds) : item(row.changes[0]))

  /** @param {Filters} wanted */
  async function load(wanted) {
    const query = queryOf(route, wanted)
    const {changes, hasOlder, trimmed, unmatched, restricted} = await loadChanges(ns, query, currentLimit(), signal)
    const hidesLater = query.by || query.until
    await markUndone(hidesLater ? await withLaterChanges(changes, laterChanges, signal) : changes, verdicts)
    const folded = await foldReencryptions(changes, largeChanges)
    if (folded.some(row => row.events.some(changesRecipients))) nameOf = await loadNames(signal)
    listed = filteredHref(route, wanted)
    const isCut = trimmed && changes.length > 0 && (wanted.isLastHour || wanted.from || wanted.to)
    const matchesNothing = unmatched && query.namespaces.split(',').every(pattern => unmatched.keys.includes(pattern))
    patch(warning, !matchesNothing && unmatched && callout('warning', sentence(unmatched.text)),
      restricted && h('p.hint', sentence(restricted.text)),
      isCut && callout('warning', 'Changes of this period may be missing. ', describeTrimmed(trimmed)))
    if (matchesNothing) return show([], false, cannotList(unmatched.text))
    if (trimmed && !hasOlder && !isCut) {
      return show(folded, false, emptyState('clock', 'Changes may be missing', h('p', describeTrimmed(trimmed))))
    }
    const listable = restricted ? 'the namespaces that you can read'
      : query.namespaces.split(',').filter(pattern => !unmatched?.keys.includes(pattern)).join()
    const period = wanted.isLastHour ? 'the last hour' : wanted.from || wanted.to ? 'that period' : 'the audit log'
    show(folded, hasOlder, !changes.length && emptyState('clock', 'No changes ' +
      `${listable && `to ${listable} `}${wanted.actor && `by ${wanted.actor} `}in ${period}`))
  }

  function show(next, hasOlder, message) {
    rows = next
    older.hidden = !hasOlder
    fill(empty, message)
    draw()
  }

  /** After an error, this keeps the controls, and the rows only if they match the filters. */
  async function refresh() {
    const wanted = {...filters}
    try {
      await load(wanted)
    } catch (error) {
      const isRefused = [400, 403, 404, 410].includes(error.status)
      if (error.status === undefined || !isRefused && listed === filteredHref(route, wanted)) throw error
      listed = undefined
      fill(warning)
      show([], false, cannotList(error.detail, !isRefused && button('Try again', () => reload())))
    }
  }

  function applyFilters() {
    replaceHash(filteredHref(route, filters))
    return reload()
  }

  on('changes', events => {
    redactions += events.filter(isRedaction).length
    for (const {namespace} of events) laterChanges.delete(namespace)
  }, signal)
  on('reset', () => laterChanges.clear(), signal)
  on('reverts', draw, signal)
  const travel = ns && !route.when && timeline(ns, null, signal)
  const [reload] = await Promise.all([
    loadLive(signal, event => !ns || subjectOf(event) === ns, refresh), travel?.ready,
  ])

  const header = ns ? h('div', namespaceHeader(route))
    : pageHeader({title: 'History', description: 'Who changed what, newest first.'})
  const toolbar = h('div.toolbar.history-filters', filterControls(route, filters, applyFilters), h('span.grow'),
    button('Download', () => download(route, filters),
      {'aria-label': 'Download as JSON lines', title: 'All matching changes with their values, as JSON lines'}))
  const cutoff = route.when && h('p.muted', `Changes up to @${route.when}. `,
    h('a', {href: viewHref('history', ns)}, 'Show the whole history'))
  return {
    title: ['History', ref].filter(Boolean).join(' of '),
    content: [header, travel?.element, cutoff, toolbar, warning, h('div.card', list, empty, older)],
  }
}

function eventRow(event, nameOf) {
  const {action, namespace, key} = event
  if (!isConfigEvent(event)) {
    const checklist = canManageSome() && endsAccess(event) &&
      [' ', h('a', {href: viewHref('access', event.revision), 'aria-label': 'Checklist for ' + key}, 'Checklist')]
    return [h('p', eventDiff(event), checklist), action.startsWith('key.') && !revokedName(event) && policyDiff(event)]
  }
  return h('div.diff-row', h('a.key', {href: href(namespace, key)}, settingName(namespace, key)),
    eventDiff(event, nameOf))
}

/** Renders who made a change, and with which API key if that has another name. */
function authorOf({actor, comment}) {
  const apiKey = apiKeyOfComment(comment)
  return [h('b', actor), apiKey && h('span.muted.api-key', 'with API key ', mono(apiKey))]
}

/** Renders a run of sharing changes as one row. open holds the first revisions of expanded rows. */
function foldItem({changes, events}, renderChange, nameOf, open) {
  const [{comment, timestamp, revision: last}] = changes, first = changes.at(-1).revision
  const why = withoutAPIKeyMark(comment)
  const secrets = events.filter(reencrypts)
  const namespaces = events => count(new Set(events.map(({namespace}) => namespace)).size, 'namespace')
  const lists = events.filter(changesRecipients).map(event => recipientChanges(event, nameOf))
  const details = h('div.folded')
  const draw = () => {
    expand.ariaExpanded = String(open.has(first))
    fill(details, open.has(first) && changes.map(renderChange))
  }
  const expand = button(count(changes.length, 'revision'), () => { if (!open.delete(first)) open.add(first); draw() }, {
    kind: 'small quiet expander', icon: 'chevron', 'data-row': true,
    'aria-label': `${count(changes.length, 'revision')}, ${first} to ${last}`,
  })
  draw()
  return h('article.change.fold', h('span.revision', '@' + last),
    h('div.change-body',
      h('p.change-summary', authorOf(changes[0]), why && h('span', linkify(why)), h('span.muted', ago(timestamp))),
      h('p', secrets.length ? `Re-encrypted ${count(secrets.length, 'secret')} in ${namespaces(secrets)} (unverified)`
        : `Changed recipients in ${namespaces(events)}`,
        lists.length > 0 && [': ', recipientsDiff(lists)]),
      expand),
    details)
}

/** Renders one revision. */
function changeItem(change, revert, showsNamespace, nameOf) {
  const {revision, namespace, actor, comment, timestamp, events, undoneIn} = change
  const size = eventCount(change), label = `revision ${revision} of ${namespace}`, subject = subjectOf(change)
  // An SSO login updates the user's own API key. Its comment already describes that event.
  const isLogin = events[0].action === 'key.set' && events[0].key === actor && JSON.parse(events[0].newValue)?.issuer
  const rowOf = event => eventRow(event, nameOf)
  const details = h('div.change-details', size <= maxInline && !isLogin && events.map(rowOf))

  const expand = size > maxInline && button(count(size, 'setting'), async () => {
    const isOpening = expand.ariaExpanded === 'false'
    const all = isOpening ? await loadEvents(namespace, revision) : []
    expand.ariaExpanded = String(isOpening)
    fill(details, groupByRevision(all)[0]?.events.slice(0, maxExpanded).map(rowOf),
      all.length > maxExpanded &&
        h('p.muted', `Showing the first ${number(maxExpanded)} of ${count(size, 'setting')}.`))
  }, {
    kind: 'small quiet expander', icon: 'chevron', 'aria-expanded': 'false',
    'aria-label': `${count(size, 'setting')} in ${label}`,
  })

  const addsRule = events.some(({key, oldValue}) => oldValue === null && sharingRuleOf(namespace, key)) // needs the CLI
  const isRollback = isRollbackComment(comment) // to undo it would store the bad values again
  const isOverride = isOverrideComment(comment)
  const why = withoutTemporaryMark(withoutAPIKeyMark(comment))
    .slice(isRollback ? rollbackComment.length : 0, isOverride ? -overrideComment.length : undefined)
  const canUndo = !undoneIn && !revert && !addsRule && !isRollback && canEdit(namespace) &&
    events.some(event => isConfigEvent(event) && !event.redacted?.oldValue)
  const link = namespace ? revisionLink(namespace, revision) : h('span.revision', {tabindex: 0}, '@' + revision)
  link.toggleAttribute('data-row', !canUndo) // where the keyboard stops in this row
  return h('article.change', {id: 'change-' + revision},
    link,
    h('div.change-body',
      h('p.change-summary', authorOf(change), approverOf(change), isRollback && stateBadge('rolled-back'),
        isOverride && badge('Rollout skipped', 'warning'), isTemporaryComment(comment) && badge('Temporary'),
        showsNamespace && subject &&
          h('a.chip', {href: href(subject), class: isProduction(subject) && 'production'}, subject),
        why && h('span', linkify(why)),
        h('span.muted', ago(timestamp))),
      expand, details, revert && revertNotice(revert, change)),
    undoneIn ? badge(['Undone in ', revisionLink(namespace, undoneIn)])
      : canUndo && button('Undo', () => undo(change),
        {kind: 'small', icon: 'undo', 'data-row': true, 'aria-label': 'Undo ' + label}))
}
