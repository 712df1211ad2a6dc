// The application instances that use a namespace, as they report themselves.

import {noAccess, namespaceHeader} from './tables.js'
import {loadInstances} from './programs.js'
import {ignoreOutage} from './store.js'
import {badge, callout, codeBlock, emptyState, recordCell, recordTable, revisionLink} from './components.js'
import {canRead, viewHref} from './state.js'
import {ago, clockTime, count, mono, runCommand} from './format.js'
import {h, patch, renderList, sleep} from './dom.js'

// The label and the tone of each state, with the most urgent first.
const states = {
  failed: ['failed', 'danger'],
  starting: ['starting', 'info'],
  waiting: ['waiting', 'warning'],
  running: ['running', 'success'],
  'next-start': ['at next start'],
}
const urgency = program => Object.keys(states).indexOf(program.state)

function instanceRow(ns, {name, actor, state, since, until, revision, reason}) {
  const [label, tone] = states[state] ?? [state]
  const changes = state === 'failed' && revision > 0 &&
    h('p.hint', h('a', {href: viewHref('compare', `${ns}@${revision}`, ns)}, 'Changes since'))
  return h('tr',
    h('th', {scope: 'row'}, mono(name), h('p.hint', 'reported by ' + actor)),
    recordCell('State', badge(label, tone),
      h('p.hint', state === 'waiting' && until ? 'until ' + clockTime(new Date(until)) : ago(since))),
    recordCell('Revision', revision ? revisionLink(ns, revision) : h('span.muted', 'none'), changes),
    recordCell('Reason', reason ? h('p', reason) : h('span.muted', '–')))
}

const lockedOutWarning = ({actor, command}) => callout('warning',
  `API key ${actor} no longer has access, so its instances of ${command} may still run old settings.`)

/** @type {import('./router.js').View} */
export async function applicationsView(route, signal) {
  const {ns} = route
  if (!canRead(ns)) return noAccess(ns)
  const warning = h('div', {role: 'alert'}), total = h('p.muted', {id: 'total', role: 'status'}), rows = h('tbody')
  const table = recordTable('Applications', ['Instance', 'State', 'Revision', 'Reason'], rows)
  const empty = h('div.card', emptyState('grid', 'No applications are reporting',
    h('p', 'An instance appears here while ', mono('confman run'), ' or ', mono('confman sync'),
      ' follows this namespace.'),
    codeBlock(runCommand(ns))))

  async function load() {
    const {items, lockedOut, unreadNodes} = await loadInstances(ns)
    items.sort((a, b) => urgency(a) - urgency(b) || a.name.localeCompare(b.name, 'en'))
    const signatureOf = ({id, actor, state, since, until, revision, reason}) =>
      JSON.stringify([id, actor, state, since, until, revision, reason])
    renderList(rows, items, signatureOf, program => instanceRow(ns, program))
    table.hidden = !items.length
    empty.hidden = items.length > 0
    const tallies = [...Map.groupBy(items, ({state}) => states[state]?.[0] ?? state)]
      .map(([label, {length}]) => `${length} ${label}`)
    patch(total, items.length > 0 && `${count(items.length, 'instance')}: ${tallies.join(', ')}`)
    patch(warning, lockedOut.map(lockedOutWarning),
      unreadNodes && callout('warning', `Instances connected to ${unreadNodes.join(', ')} could not be listed.`))
  }

  async function poll() {
    for (await sleep(2000); !signal.aborted; await sleep(2000)) {
      if (document.hidden) continue
      await load().catch(error => {
        ignoreOutage(error)
        patch(warning, callout('warning', `This list may be out of date: ${error.detail}.`))
      })
    }
  }
  await load()
  poll()
  return {title: 'Applications of ' + ns, content: [h('div', namespaceHeader(route)), warning, total, table, empty]}
}
