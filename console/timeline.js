// Time travel: the labelled timeline of a namespace, and the "As of" field.

import {describeEvent} from './changes.js'
import {loadLive, groupByRevision, eventCount, isConfigEvent, subjectOf} from './store.js'
import {get, ifMissing, streamEvents} from './api.js'
import {button} from './components.js'
import {parseTime} from './time.js'
import {state, href, go} from './state.js'
import {apiKeyOfComment, spellMarks, withoutAPIKeyMark} from './services.js'
import {count, shortDate, clockTime} from './format.js'
import {h, fill} from './dom.js'

const maxTicks = 60

/** Loads the revisions around one revision, or the latest, oldest first. */
async function loadRevisions(ns, around, signal) {
  const read = async until => {
    const response = await get('/audit/' + ns, {limit: 400, each: 1, until}, {signal, quiet: true})
      .catch(ifMissing(null))
    return {
      revisions: groupByRevision(response?.body.items ?? []).reverse(), hasOlder: response?.body.pagination.hasMore,
    }
  }
  const latest = await read()
  if (around === null || !latest.hasOlder || latest.revisions[1]?.revision < around) {
    return {...latest, reachesNow: true}
  }

  // Only the stream lists events oldest first.
  const later = [], enough = new AbortController()
  const collect = events => {
    for (const event of events) later.push(event)
    if (later.length >= 100 || later.at(-1)?.revision >= latest.revisions.at(-1).revision) enough.abort()
  }
  const done = AbortSignal.any([signal, enough.signal, AbortSignal.timeout(3000)])
  const [earlier] = await Promise.all([
    read(String(around)), streamEvents(ns, {since: around}, done, collect).catch(() => {}),
  ])
  return {revisions: [...earlier.revisions, ...groupByRevision(later)], reachesNow: false}
}

function describeRevision(change) {
  const {revision, actor, comment, timestamp, events: [first]} = change, date = new Date(timestamp)
  const size = eventCount(change)
  const what = size > 1 ? `changed ${count(size, 'setting')}`
    : isConfigEvent(first) ? `changed ${first.key}` : describeEvent(first)
  const text = withoutAPIKeyMark(comment), apiKey = apiKeyOfComment(comment)
  const why = text && ` (${spellMarks(text).replace(/^\((.*)\)$/, '$1')})`
  const who = apiKey ? `${actor} (API key ${apiKey})` : actor
  return `@${revision}, ${shortDate(date)} ${clockTime(date)}: ${who} ${what}${why}`
}

function asOfField(ns, initial) {
  const error = h('p.hint.error', {id: 'as-of-error', role: 'status'})
  const check = () => {
    const isInvalid = parseTime(input.value) === null
    input.ariaInvalid = String(isInvalid)
    fill(error, isInvalid && 'Enter a revision or a time, such as 1h, yesterday, friday 9:00 or 19.12.2026')
  }
  const onkeydown = event => {
    if (event.key !== 'Escape') return
    event.stopPropagation() // leave only the field
    event.preventDefault()
    input.value = initial
    check()
    input.blur()
  }
  const input = h('input.mono', {
    id: 'as-of', value: initial, placeholder: 'now', list: 'times', oninput: check, onkeydown,
  })
  const onsubmit = event => {
    event.preventDefault()
    const when = parseTime(input.value)
    if (when !== null) go(href(ns + (when && '@' + when), state.route.key))
  }
  return {form: h('form', {onsubmit}, h('label.inline', 'As of', input)), error}
}

/**
 * Creates the timeline of a namespace, with one bar per revision. revision is the one on screen, or
 * null for now. The result's ready promise resolves once the bars are drawn.
 */
export function timeline(ns, revision, signal) {
  const {form, error} = asOfField(ns, revision === null ? '' : '@' + revision)
  const bars = h('div.timeline-bars', {'aria-hidden': 'true'}), axis = h('div.timeline-axis')
  const caption = h('p.timeline-caption')
  const earlier = button('Earlier', null, {id: 'earlier', disabled: true})
  const later = button('Later', null, {id: 'later', disabled: true})

  const ready = loadLive(signal, event => subjectOf(event) === ns, async () => {
    const {revisions, reachesNow} = await loadRevisions(ns, revision, signal)
    const current = revision === null ? revisions.length - 1
      : revisions.findLastIndex(change => change.revision <= revision)
    const visit = i =>
      go(href(reachesNow && i === revisions.length - 1 ? ns : `${ns}@${revisions[i].revision}`, state.route.key))
    const describe = i => fill(caption, revisions[i] ? describeRevision(revisions[i]) : 'No history before this time.')
    const start = Math.max(0, Math.min(revisions.length - maxTicks, current - maxTicks / 2))
    const shown = revisions.slice(start, start + maxTicks)

    fill(bars, shown.map((change, offset) => {
      const i = start + offset, tone = i === current ? 'current' : i > current && 'later'
      const bar = h('i', {class: tone, onclick: () => visit(i), onpointerenter: () => describe(i)})
      bar.style.setProperty('--size', String(Math.min(1, 0.3 + Math.log2(eventCount(change)) / 7)))
      return bar
    }))
    bars.onpointerleave = () => describe(current)
    const label = change => {
      const date = new Date(change.timestamp)
      return h('span', `@${change.revision} · ${shortDate(date)} ${clockTime(date)}`)
    }
    fill(axis, [...new Set([shown[0], shown.at(-1)])].filter(Boolean).map(label))
    describe(current)
    Object.assign(earlier, {disabled: current < 1, onclick: () => visit(current - 1)})
    Object.assign(later, {disabled: current >= revisions.length - 1, onclick: () => visit(current + 1)})
  })
  const element = h('section.card.timeline', {'aria-label': 'Timeline'},
    h('div.row', h('div.grow', h('h2', 'Timeline'), caption), form, h('div.segmented', earlier, later)),
    error, bars, axis)
  return {element, ready}
}
