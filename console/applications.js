// The instances that use a namespace: the rollout of each -rolling group, and all other instances.

import {noAccess, namespaceHeader, rollbackLine} from './tables.js'
import {failureDetails, pollFailures} from './failures.js'
import {statusBadges} from './status.js'
import {changeLines, conclusionOf, describeFailing, describeLockOut, describeProgress, isStopped, memberTones,
  progressBar, toneOf} from './verdict.js'
import {loadInstances, isMemberOf, withDistinctNames} from './programs.js'
import {ignoreOutage} from './store.js'
import {badge, callout, codeBlock, emptyState, linkButton, recordCell, recordTable, changeLink} from './components.js'
import {on, canRead, viewHref} from './state.js'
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
function instanceRow(ns, {name, actor, state, health, stage, since, until, revision, seen, reason}) {
  const [label, tone] = stage ? [stage, memberTones[stage]] : states[state] ?? [state]
  if (stage === 'waiting') reason = '' // it is about another instance, and the card has it
  if (health === 'failing' && (state !== 'failed' || !reason)) reason = 'fails its probe' // rather than why it waits
  const changes = state === 'failed' && revision > 0 && seen !== revision &&
    h('p.hint', h('a', {href: viewHref('compare', `${ns}@${revision}`, ns)}, 'Changes since'))
  return h('tr',
    h('th', {scope: 'row'}, mono(name), !stage && h('p.hint', 'reported by ' + actor)),
    recordCell('State', h('div.row', badge(label, tone),
      h('span.hint', state === 'waiting' && until && !stage ? 'until ' + clockTime(new Date(until)) : ago(since))),
      label === 'failed' && health === 'ok' && h('p.hint', 'runs its previous settings')),
    recordCell('Revision', revision ? changeLink(ns, revision) : h('span.muted', 'none'), changes),
    recordCell('Reason', reason ? h('p', reason) : h('span.muted', '–')))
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

/** Renders where the rollout of a group stands. @param {import('./verdict.js').Verdict} group */
function groupSummary(group, known) {
  const {state, actor, command, layers, allLayers, failing} = group, isLockedOut = state === 'locked-out'
  const conclusion = isStopped(group) ? conclusionOf(group)
    : isLockedOut ? describeLockOut(group) + ' Restart them with a valid one.'
    : state === 'complete' && failing ? 'No change is rolling out.' : describeProgress(group) + '.'
  const badges = statusBadges(isLockedOut ? {lockedOut: [group]} : {groups: [group], known})
  const layerNames = allLayers ?? layers.map(({namespace}) => namespace)
  return [
    h('div.row', h('h2.mono', command), h('span.status', badges), h('span.grow'),
      h('span.hint', `API key ${actor} · ${layerNames.join(', ')}`),
      allLayers && linkButton('Variables', viewHref('variables', allLayers.join()), {kind: 'small'})),
    failing > 0 && !isLockedOut && h('p.conclusion.danger', describeFailing(group)),
    h('p.conclusion', {class: toneOf(state)}, conclusion),
    isStopped(group) ? failureDetails(group) : changeLines(group),
    progressBar(group),
  ]
}

/** Creates the card of a group. */
function groupCard(ns, {actor, command}) {
  const summary = h('div.rollout-summary'), table = instanceTable(ns, `Instances of ${command} with API key ${actor}`)
  table.element.classList.remove('card')
  return {
    element: h('section.card.rollout', summary, table.element),
    show(group, programs, known) {
      const stages = new Map(group.members?.map(({id, state}) => [id, state]))
      patch(summary, groupSummary(group, known))
      table.show(programs.filter(program => isMemberOf(program)(group))
        .map(program => ({...program, stage: stages.get(program.id)})).sort(byName))
    },
  }
}

/** @type {import('./router.js').View} */
export async function applicationsView(route, signal) {
  const {ns} = route
  if (!canRead(ns)) return noAccess(ns)
  const warning = h('div', {role: 'alert'}), total = h('p.muted.row', {id: 'total', role: 'status'})
  const cards = new Map(), rollouts = h('div.stack', {id: 'rollouts'}), others = instanceTable(ns, 'Applications')
  const empty = h('div.card', emptyState('grid', 'No applications are reporting',
    h('p', 'An instance appears here while ', mono('confman run'), ' or ', mono('confman sync'),
      ' follows this namespace.'),
    codeBlock(runCommand(ns))))
  let instances = {items: [], groups: [], lockedOut: [], known: true}

  async function load() {
    const next = await loadInstances(ns), {groups, lockedOut} = instances
    const stoppedOf = groups => groups.filter(isStopped).map(({state}) => state).join()
    instances = next.known === false ? {...next, groups, lockedOut} : next // a new leader has no verdicts yet
    if (stoppedOf(groups) !== stoppedOf(instances.groups)) pollFailures() // so that the notice agrees
    draw()
    patch(warning,
      next.known === false && groups.length > 0 && callout('warning', 'Waiting for the leader to report on rollouts.'),
      next.unreadNodes &&
        callout('warning', `Instances connected to ${next.unreadNodes.join(', ')} could not be listed.`))
  }

  function draw() {
    const groups = [...instances.groups, ...instances.lockedOut.map(group => ({...group, state: 'locked-out'}))]
    const programs = withDistinctNames(instances.items), idOf = ({actor, idPrefix}) => `${idPrefix} ${actor}`
    for (const group of groups) {
      if (!cards.has(idOf(group))) cards.set(idOf(group), groupCard(ns, group))
      cards.get(idOf(group)).show(group, programs, instances.known)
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
    content: [
      h('div', namespaceHeader(route)), warning, rollouts, total, others.element, empty, rollbackLine(ns, signal),
    ],
  }
}
