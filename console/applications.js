// The instances that use a namespace: the rollout of each -rolling group, and all other instances.

import {noAccess, namespaceHeader} from './tables.js'
import {failureActions, pollFailures, causeLines} from './failures.js'
import {statusBadges} from './status.js'
import {conclusionOf, describeFailing, describeLockOut, describeProgress, failureTone, memberTones, needsAttention,
  plainReason, progressBar, reasonLines, rollbackCallout, stateBadge, toneOf} from './verdict.js'
import {loadInstances, isMemberOf, layerOf, outside, withDistinctNames} from './programs.js'
import {ignoreOutage} from './store.js'
import {badge, button, callout, codeBlock, disclosure, emptyState, filterField, linkButton, matcher, pagedList,
  pagedTable, recordCell, changeLink} from './components.js'
import {state, on, canRead, viewHref} from './state.js'
import {ago, clockTime, count, mono, number, runCommand, runHint} from './format.js'
import {h, patch, renderList, sleep} from './dom.js'

// The label and the tone of each state of a report, with the most urgent first.
const states = {
  failed: ['failed', 'danger'],
  starting: ['starting', 'info'],
  waiting: ['waiting', 'warning'],
  running: ['running', 'success'],
  'next-start': ['at next start'],
}
const urgency = program => Object.keys(states).indexOf(program.state)
const byName = (a, b) => a.name.localeCompare(b.name, 'en', {numeric: true})

/** Renders an instance. stage is its state in a rollout, if the leader has told it. */
function instanceRow(ns, report) {
  const {name, actor, state, health, isMember, isPast, stage, since, until, revision, seen} = report
  const [label, tone] = stage ? [stage, memberTones[stage]] : states[state] ?? [state]
  let {reason} = report
  if (stage === 'waiting') reason = '' // it is about another instance, and the card has it
  if (health === 'failing' && (state !== 'failed' || !reason)) reason = 'Health check failed' // not why it waits
  const changes = state === 'failed' && revision > 0 && seen !== revision &&
    h('p.hint', h('a', {href: viewHref('compare', `${ns}@${revision}`, ns)}, 'Changes since'))
  return h('tr',
    h('th', {scope: 'row'}, mono(name), !isMember && h('p.hint', 'reported by ' + actor)),
    recordCell('State', h('div.row', isPast ? badge('last reported: ' + label) : badge(label, tone),
      h('span.hint', state === 'waiting' && until && !stage ? 'until ' + clockTime(new Date(until)) : ago(since))),
      label === 'failed' && health === 'ok' && !isPast && h('p.hint', 'runs its previous settings')),
    recordCell('Revision', revision ? changeLink(ns, revision) : h('span.muted', 'none'), changes),
    recordCell('Reason', reason ? h('p', plainReason(reason)) : h('span.muted', '–')))
}

/** Creates a table of instances, whose rows keep their elements for as long as they do not change. */
function instanceTable(ns, label) {
  const signatureOf = ({id, name, actor, state, health, isPast, stage, since, until, revision, seen, reason}) =>
    JSON.stringify([id, name, actor, state, health, isPast, stage, since, until, revision, seen, reason])
  const {element, show} = pagedTable({
    kind: 'records', label, columns: ['Instance', 'State', 'Revision', 'Reason'], growsOnScroll: false,
    signatureOf, renderRow: program => instanceRow(ns, program),
  })
  return {
    element,
    show(programs) {
      show(programs)
      element.hidden = !programs.length
    },
  }
}

/** A rollback undoes a change for every group that has its layer, whichever of them rejected it. */
const affects = group => ({namespace}) => !!layerOf(group, namespace)

/** Reports whether a group has had no change since a rollback. */
const isLatest = (group, {revision}) => group.layers.every(({target}) => target <= revision)

/** Describes a group that needs no attention. */
function describeRollout(group, isRolledBack) {
  if (group.expired) return describeLockOut(group) + ' Renew it, and start an instance if none runs.'
  if (group.state === 'locked-out') return describeLockOut(group) + ' Restart them with valid credentials.'
  if (group.state === 'complete' && group.failing) return 'No change is rolling out.'
  if (!isRolledBack) return describeProgress(group) + '.'
  if (group.state === 'complete') return 'The instances run the restored settings.'
  return 'The restored settings are rolling out.'
}

const idOf = ({actor, idPrefix}) => `${idPrefix} ${actor}`
const layerNames = ({layers, allLayers}) => (allLayers ?? layers.map(({namespace}) => namespace)).join(', ')

// The conditions of a group, with the most urgent first. The first that it meets describes it.
/** @type {{label: string, isMet: (group: any) => any, isCalm?: boolean}[]} */
const conditions = [
  {label: 'in an outage', isMet: ({outage}) => outage},
  {label: 'failed', isMet: ({state}) => state === 'failed'},
  {label: 'paused', isMet: ({state}) => state === 'paused'},
  {label: 'locked out', isMet: ({state}) => state === 'locked-out'},
  {label: 'with failing instances', isMet: ({failing}) => failing},
  {label: 'rolling out', isMet: ({state}) => state !== 'complete'},
  {label: 'up to date', isMet: () => true, isCalm: true},
]
const conditionOf = group => conditions.find(({isMet}) => isMet(group))
const byCondition = (a, b) => conditions.indexOf(conditionOf(a)) - conditions.indexOf(conditionOf(b))

const maxOpenCards = 5 // unless the user unfolds more

/** Renders where the rollout of a group stands. fold is the button that folds its card, if any. */
function groupSummary(group, {rollbacks, known, knownAt, isOpen, fold}) {
  const {state, command, layers, allLayers, failing} = group, isLockedOut = state === 'locked-out'
  const isTroubled = !isLockedOut && needsAttention(group), last = rollbacks.findLast(affects(group))
  const isRolledBack = known && !!last && !isTroubled && !isLockedOut && isLatest(group, last)
  const rollback = last && rollbackCallout(last, isRolledBack, layers.length > 1)
  const badges = statusBadges(isLockedOut ? {lockedOut: [group]} : {groups: [group], known})
  const variables = allLayers && linkButton('Variables', viewHref('variables', allLayers.join()), {kind: 'small'})
  const heading = h('div.row', fold, h('h2.mono', command),
    h('span.status', badges, isRolledBack && stateBadge('rolled-back')),
    h('span.grow'), h('span.hint', layerNames(group)), isOpen && variables)
  if (!isOpen) return heading
  if (!known) {
    const past = `At ${clockTime(knownAt)}, this group was last known as: ${conditionOf(group).label}.`
    return [heading, h('p.conclusion', 'Its current state is unknown. ', h('span.muted', past)), rollback]
  }
  return [
    heading,
    isRolledBack && rollback,
    isTroubled ? h('p.conclusion', {class: failureTone(group)}, conclusionOf(group))
      : h('p', {class: !isRolledBack && 'conclusion ' + (toneOf(state) ?? '')}, describeRollout(group, isRolledBack)),
    failing > 0 && !isLockedOut && h('p.error', describeFailing(group)),
    !isRolledBack && causeLines(group),
    isTroubled && failureActions(group),
    !isRolledBack && [progressBar(group), rollback],
    disclosure(idOf(group), reasonLines(group)),
  ]
}

/** Creates the card of a group. */
function groupCard(ns, {actor, command}) {
  const summary = h('div.rollout-summary'), table = instanceTable(ns, `Instances of ${command} with API key ${actor}`)
  const element = h('section.card.rollout', summary, table.element)
  table.element.classList.remove('card')
  let choice // whether the user wants it open

  function show(group, view) {
    const isOpen = !view.isCrowded || (choice ?? view.unfolded.includes(group))
    const onclick = () => {
      choice = !isOpen
      view.redraw()
    }
    const fold = view.isCrowded && button('', onclick, {
      kind: 'quiet small', icon: 'chevron', 'aria-expanded': String(isOpen),
      'aria-label': `${command} with ${layerNames(group)}`,
    })
    const stages = new Map(view.known ? group.members?.map(({id, state}) => [id, state]) : [])
    const members = isOpen ? view.membersOf(group) : []
    element.classList.toggle('folded', !isOpen)
    patch(summary, groupSummary(group, {...view, isOpen, fold}))
    table.show(members.map(program => ({...program, isMember: true, stage: stages.get(program.id)})).sort(byName))
    return element
  }
  return {show}
}

/** Counts groups, which are sorted, by condition. */
function describeGroups(groups, known) {
  const tallies = [...Map.groupBy(groups, conditionOf)].map(([{label}, {length}]) => `${number(length)} ${label}`)
  return [h('b', count(groups.length, 'group')), known && ': ' + tallies.join(', ')]
}

/** @type {import('./router.js').View} */
export async function applicationsView(route, signal) {
  const {ns} = route
  if (!canRead(ns)) return noAccess(ns)
  const warning = h('div', {role: 'alert'}), total = h('p.muted.row', {id: 'total', role: 'status'})
  const cards = new Map(), rollouts = h('div.stack', {id: 'rollouts'}), others = instanceTable(ns, 'Applications')
  const list = pagedList(rollouts, idOf, group => {
    if (!cards.has(idOf(group))) cards.set(idOf(group), groupCard(ns, group))
    return cards.get(idOf(group)).show(group, view)
  })
  const filter = filterField('Filter applications', draw), summary = h('p.row', {id: 'summary', role: 'status'})
  const toolbar = h('div.toolbar', filter, summary), rollback = h('div', {id: 'rollback'})
  const groupsPart = h('div.stack', rollouts, list.more), othersPart = h('div.stack', total, others.element)
  const parts = h('div.page'), noMatch = h('div.card', emptyState('search', 'No matching applications'))
  const empty = h('div.card', emptyState('grid', 'No applications are reporting',
    h('p', 'An instance appears here while ', mono('confman run'), ' or ', mono('confman sync'),
      ' follows this namespace.'),
    codeBlock(runCommand(ns)), h('p.hint', runHint)))
  const unknown = h('div.card', emptyState('alert', 'The applications are unknown',
    h('p', 'Instances may be running, but part of the cluster is not responding.')))
  let instances = {items: [], groups: [], lockedOut: [], rollbacks: [], known: true, unreadNodes: null}
  let knownAt = new Date() // when the leader last told the state of the groups
  let view // what the cards show, apart from their groups

  const isKnown = () => instances.known !== false && state.health.status !== 'not-ready'

  async function load() {
    const next = await loadInstances(ns), {groups, lockedOut, rollbacks} = instances
    const stoppedOf = groups => groups.filter(needsAttention).map(({state, outage}) => [state, outage]).join()
    instances = next.known === false ? {...next, groups, lockedOut, rollbacks} : next // a new leader has none yet
    if (isKnown()) knownAt = new Date()
    if (stoppedOf(groups) !== stoppedOf(instances.groups)) pollFailures() // so that the notice agrees
    draw()
    patch(warning,
      next.known === false && groups.length > 0 && callout('warning', 'Waiting for the status of the rollouts.'),
      next.unreadNodes &&
        callout('warning', `Instances connected to ${next.unreadNodes.join(', ')} could not be listed.`))
  }

  function draw() {
    const groups = [...instances.groups, ...instances.lockedOut.map(group => ({...group, state: 'locked-out'}))]
    const isCrowded = groups.length > maxOpenCards, known = isKnown()
    if (isCrowded) groups.sort(byCondition)
    const programs = withDistinctNames(instances.items).map(program => ({...program, isPast: !known}))
    const byActor = Map.groupBy(programs, ({actor}) => actor)
    const membersOf = group => byActor.get(group.actor)?.filter(program => isMemberOf(program)(group)) ?? []
    // Those of this namespace are as recent as the verdicts. The others may be in a group's other layers.
    const own = instances.rollbacks ?? []
    const elsewhere = state.rollouts.rollbacks.filter(({namespace}) => namespace !== ns)
    const rollbacks = [...own, ...elsewhere].sort((a, b) => a.revision - b.revision)
    const showsAllCards = groups.length > 0 && !isCrowded
    patch(rollback, !showsAllCards && own.slice(-1).map(last => rollbackCallout(last)))

    const matches = matcher(filter)
    const shown = groups.filter(group => matches([
      group.command, group.actor, layerNames(group), conditionOf(group).label, membersOf(group).map(({name}) => name),
    ].join(' ')))
    const notable = shown.length > maxOpenCards ? shown.filter(group => !conditionOf(group).isCalm) : shown
    view = {rollbacks, known, knownAt, isCrowded, membersOf, unfolded: notable.slice(0, maxOpenCards), redraw: draw}
    for (const group of shown) cards.get(idOf(group))?.show(group, view)
    list.show(shown)
    patch(summary, isCrowded &&
      [h('span', describeGroups(groups, known)), h('span.status', statusBadges({...instances, others: []}))])

    const rest = outside(groups, programs).sort((a, b) => urgency(a) - urgency(b) || byName(a, b))
    const shownRest = rest.filter(({name, actor, state}) => matches(`${name} ${actor} ${state}`))
    others.show(shownRest)
    patch(total, rest.length > 0 && [
      count(rest.length, groups.length ? 'other instance' : 'instance'),
      h('span.status', statusBadges({others: rest, known})),
    ])

    const present = [shown.length > 0 && groupsPart, shownRest.length > 0 && othersPart].filter(Boolean)
    const hasOnlyCalmGroups = isCrowded && conditionOf(groups[0]).isCalm
    if (hasOnlyCalmGroups && rest[0]?.state === 'failed') present.reverse()
    const isListComplete = known && !instances.unreadNodes
    if (!present.length) present.push(filter.value ? noMatch : isListComplete ? empty : unknown)
    renderList(parts, present, part => part, part => part)
    toolbar.hidden = groups.length + rest.length <= maxOpenCards && !filter.value
  }

  async function poll() {
    const pause = () => sleep(instances.groups.some(({state}) => state === 'in-progress') ? 1000 : 2000)
    for (await pause(); !signal.aborted; await pause()) {
      if (document.hidden) continue
      await load().catch(error => {
        ignoreOutage(error)
        instances.known = false
        draw()
        patch(warning, callout('warning', `This list may be out of date: ${error.detail}.`))
      })
    }
  }
  await load()
  on('failures status', draw, signal)
  poll()
  return {
    title: 'Applications of ' + ns,
    content: [h('div', namespaceHeader(route)), warning, rollback, toolbar, parts],
  }
}
