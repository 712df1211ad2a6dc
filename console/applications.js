// The instances that use a namespace: the rollout of each -rolling group, and all other instances.

import {noAccess, namespaceHeader} from './tables.js'
import {failureActions, pollFailures, suspectLines} from './failures.js'
import {statusBadges} from './status.js'
import {conclusionOf, describeFailing, describeLockOut, describeProgress, failureTone, memberTones, needsAttention,
  plainReason, progressBar, reasonLines, rollbackCallout, stateBadge, toneOf} from './verdict.js'
import {loadInstances, isMemberOf, layerOf, withDistinctNames} from './programs.js'
import {ignoreOutage} from './store.js'
import {badge, callout, codeBlock, disclosure, emptyState, linkButton, recordCell, recordTable,
  changeLink} from './components.js'
import {state, on, canRead, viewHref} from './state.js'
import {ago, clockTime, count, mono, runCommand} from './format.js'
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
function instanceRow(ns, {name, actor, state, health, isMember, stage, since, until, revision, seen, reason}) {
  const [label, tone] = stage ? [stage, memberTones[stage]] : states[state] ?? [state]
  if (stage === 'waiting') reason = '' // it is about another instance, and the card has it
  if (health === 'failing' && (state !== 'failed' || !reason)) reason = 'Health check failed' // not why it waits
  const changes = state === 'failed' && revision > 0 && seen !== revision &&
    h('p.hint', h('a', {href: viewHref('compare', `${ns}@${revision}`, ns)}, 'Changes since'))
  return h('tr',
    h('th', {scope: 'row'}, mono(name), !isMember && h('p.hint', 'reported by ' + actor)),
    recordCell('State', h('div.row', badge(label, tone),
      h('span.hint', state === 'waiting' && until && !stage ? 'until ' + clockTime(new Date(until)) : ago(since))),
      label === 'failed' && health === 'ok' && h('p.hint', 'runs its previous settings')),
    recordCell('Revision', revision ? changeLink(ns, revision) : h('span.muted', 'none'), changes),
    recordCell('Reason', reason ? h('p', plainReason(reason)) : h('span.muted', '–')))
}

/** Creates a table of instances, whose rows keep their elements for as long as they do not change. */
function instanceTable(ns, label) {
  const rows = h('tbody'), element = recordTable(label, ['Instance', 'State', 'Revision', 'Reason'], rows)
  const signatureOf = ({id, name, actor, state, health, stage, since, until, revision, seen, reason}) =>
    JSON.stringify([id, name, actor, state, health, stage, since, until, revision, seen, reason])
  return {
    element,
    show(programs) {
      renderList(rows, programs, signatureOf, program => instanceRow(ns, program))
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
  if (group.state === 'locked-out') return describeLockOut(group) + ' Restart them with valid credentials.'
  if (group.state === 'complete' && group.failing) return 'No change is rolling out.'
  if (!isRolledBack) return describeProgress(group) + '.'
  if (group.state === 'complete') return 'The instances run the restored settings.'
  return 'The restored settings are rolling out.'
}

/** Renders where the rollout of a group stands. @param {import('./verdict.js').Verdict} group */
function groupSummary(group, rollbacks, known) {
  const {state, actor, idPrefix, command, layers, allLayers, failing} = group, isLockedOut = state === 'locked-out'
  const isTroubled = !isLockedOut && needsAttention(group), last = rollbacks.findLast(affects(group))
  const isRolledBack = !!last && !isTroubled && !isLockedOut && isLatest(group, last)
  const rollback = last && rollbackCallout(last, isRolledBack, layers.length > 1)
  const badges = statusBadges(isLockedOut ? {lockedOut: [group]} : {groups: [group], known})
  const layerNames = allLayers ?? layers.map(({namespace}) => namespace)
  return [
    h('div.row', h('h2.mono', command), h('span.status', badges, isRolledBack && stateBadge('rolled-back')),
      h('span.grow'), h('span.hint', layerNames.join(', ')),
      allLayers && linkButton('Variables', viewHref('variables', allLayers.join()), {kind: 'small'})),
    isRolledBack && rollback,
    isTroubled ? h('p.conclusion', {class: failureTone(group)}, conclusionOf(group))
      : h('p', {class: !isRolledBack && 'conclusion ' + (toneOf(state) ?? '')}, describeRollout(group, isRolledBack)),
    failing > 0 && !isLockedOut && h('p.error', describeFailing(group)),
    !isRolledBack && suspectLines(group),
    isTroubled && failureActions(group),
    !isRolledBack && [progressBar(group), rollback],
    disclosure(`${idPrefix} ${actor}`, reasonLines(group)),
  ]
}

/** Creates the card of a group. */
function groupCard(ns, {actor, command}) {
  const summary = h('div.rollout-summary'), table = instanceTable(ns, `Instances of ${command} with API key ${actor}`)
  table.element.classList.remove('card')
  return {
    element: h('section.card.rollout', summary, table.element),
    show(group, programs, rollbacks, known) {
      const stages = new Map(group.members?.map(({id, state}) => [id, state]))
      patch(summary, groupSummary(group, rollbacks, known))
      table.show(programs.filter(program => isMemberOf(program)(group))
        .map(program => ({...program, isMember: true, stage: stages.get(program.id)})).sort(byName))
    },
  }
}

/** @type {import('./router.js').View} */
export async function applicationsView(route, signal) {
  const {ns} = route
  if (!canRead(ns)) return noAccess(ns)
  const warning = h('div', {role: 'alert'}), total = h('p.muted.row', {id: 'total', role: 'status'})
  const cards = new Map(), rollouts = h('div.stack', {id: 'rollouts'}), others = instanceTable(ns, 'Applications')
  const orphan = h('div', {id: 'rollback'})
  const empty = h('div.card', emptyState('grid', 'No applications are reporting',
    h('p', 'An instance appears here while ', mono('confman run'), ' or ', mono('confman sync'),
      ' follows this namespace.'),
    codeBlock(runCommand(ns))))
  let instances = {items: [], groups: [], lockedOut: [], rollbacks: [], known: true}

  async function load() {
    const next = await loadInstances(ns), {groups, lockedOut, rollbacks} = instances
    const stoppedOf = groups => groups.filter(needsAttention).map(({state, outage}) => [state, outage]).join()
    instances = next.known === false ? {...next, groups, lockedOut, rollbacks} : next // a new leader has none yet
    if (stoppedOf(groups) !== stoppedOf(instances.groups)) pollFailures() // so that the notice agrees
    draw()
    patch(warning,
      next.known === false && groups.length > 0 && callout('warning', 'Waiting for the status of the rollouts.'),
      next.unreadNodes &&
        callout('warning', `Instances connected to ${next.unreadNodes.join(', ')} could not be listed.`))
  }

  function draw() {
    const groups = [...instances.groups, ...instances.lockedOut.map(group => ({...group, state: 'locked-out'}))]
    const programs = withDistinctNames(instances.items), idOf = ({actor, idPrefix}) => `${idPrefix} ${actor}`
    // Those of this namespace are as recent as the verdicts. The others may be in a group's other layers.
    const own = instances.rollbacks ?? []
    const elsewhere = state.rollouts.rollbacks.filter(({namespace}) => namespace !== ns)
    const rollbacks = [...own, ...elsewhere].sort((a, b) => a.revision - b.revision)
    patch(orphan, !groups.length && own.length > 0 && rollbackCallout(own.at(-1)))
    for (const group of groups) {
      if (!cards.has(idOf(group))) cards.set(idOf(group), groupCard(ns, group))
      cards.get(idOf(group)).show(group, programs, rollbacks, instances.known)
    }
    renderList(rollouts, groups, idOf, group => cards.get(idOf(group)).element)

    const rest = programs.filter(program => !groups.some(isMemberOf(program)))
      .sort((a, b) => urgency(a) - urgency(b) || byName(a, b))
    others.show(rest)
    patch(total, rest.length > 0 && [
      count(rest.length, groups.length ? 'other instance' : 'instance'),
      h('span.status', statusBadges({others: rest, known: instances.known})),
    ])
    empty.hidden = groups.length + rest.length > 0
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
  on('failures', draw, signal)
  poll()
  return {
    title: 'Applications of ' + ns,
    content: [h('div', namespaceHeader(route)), warning, orphan, rollouts, total, others.element, empty],
  }
}
