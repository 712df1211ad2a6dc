// The status of the cluster's nodes.

import {pollStatus} from './store.js'
import {linkButton, badge, icon, pageHeader, recordCell, recordTable} from './components.js'
import {state, on} from './state.js'
import {ago, count, duration, mono, number} from './format.js'
import {h, patch} from './dom.js'

export const isReachable = node => node.role !== 'unreachable'

/**
 * Counts the voting nodes: all of them, those that are reachable, and those that a quorum needs.
 */
export function quorum() {
  const voters = state.cluster.nodes.filter(node => node.voter)
  const up = voters.filter(isReachable).length, needed = Math.floor(voters.length / 2) + 1
  return {total: voters.length, up, needed, isLost: voters.length > 0 && up < needed}
}

/** Summarizes the cluster as {tone, title, detail}. */
export function assess() {
  const {health, cluster: {nodes, leaderId}} = state, {total, up, needed, isLost} = quorum()
  const reachable = nodes.filter(isReachable), voters = `${up} of ${count(total, 'voting node')}`
  const hasDiverged = [...Map.groupBy(reachable, node => node.revision).values()]
    .some(same => same.some(node => node.hash !== same[0].hash))
  if (health.isSilent) {
    return {
      tone: 'danger', title: `${health.node || 'This node'} is not responding`,
      detail: 'The table shows the last known state.',
    }
  }
  if (isLost) {
    const detail = `Only ${voters} can be reached from ${health.node}, and ${needed} are needed. ` +
      'Writes fail and data may be stale until enough nodes return.'
    return {tone: 'danger', title: 'Quorum is lost', detail}
  }
  if (hasDiverged) {
    return {tone: 'danger', title: 'A node has diverged', detail: 'Audit log hashes differ at the same revision.'}
  }
  if (!leaderId) {
    return {
      tone: 'warning', title: 'No leader',
      detail: 'Writes fail until an election completes, which usually takes seconds.',
    }
  }

  const spare = up - needed
  const matching = reachable.length === nodes.length ? 'all nodes' : count(reachable.length, 'reachable node')
  const margin = spare ? `The cluster can tolerate ${count(spare, 'failure')}.` : 'One more failure would lose quorum.'
  const tolerance = total === 1 ? 'A single node cannot tolerate a failure.' : `${voters} are up. ${margin}`
  const isDegraded = nodes.some(node => !isReachable(node) || node.problems?.length)
  const warned = nodes.filter(node => node.warnings?.length)
  if (warned.length && !isDegraded) {
    return {
      tone: 'warning', title: `Check ${warned.map(node => node.id).join(', ')}`,
      detail: `${warned.map(node => `${node.id}: ${node.warnings.join(', ')}.`).join(' ')} ${tolerance}`,
    }
  }
  return {
    tone: isDegraded ? 'warning' : 'success', title: isDegraded ? 'Degraded' : 'Healthy',
    detail: `${tolerance} Audit logs match on ${matching}.`,
  }
}

function nodeRow(node, newest) {
  const isUp = isReachable(node), behind = newest - node.revision
  const problems = [...node.problems ?? (isUp ? [] : ['unreachable']), ...node.warnings ?? []]
  const role = node.role === 'nonvoter' ? 'replica' : node.role
  const {isSilent} = state.health, tone = !isUp ? 'danger' : problems.length ? 'warning' : 'success'
  return h('tr', {id: 'node-' + node.id},
    h('th', {scope: 'row'}, !isSilent && h('i.dot', {class: tone}), mono(node.id),
      h('p.hint', `${node.address}:${node.apiPort}`, node.id === state.health.node && ' (this node)')),
    recordCell('Role', isUp ? badge(role, role === 'leader' && 'info') : '–'),
    recordCell('Revision', isUp ? number(node.revision) : '–'),
    recordCell('Lag', !isUp ? '–' : [behind ? count(behind, 'revision') : state.cluster.leaderId ? 'none' : 'unknown',
      h('p.hint', node.stalenessMs < 0 ? 'staleness unknown' : `at most ${duration(node.stalenessMs)} stale`)]),
    recordCell('Version', node.version || '–'),
    recordCell('Disk free', node.diskFreeBytes < 0 ? '–' : (node.diskFreeBytes / 1e9).toFixed(0) + ' GB'),
    recordCell('Daily backup', node.backupTime ? ago(node.backupTime) : isUp ? h('span.muted', 'none') : '–'),
    recordCell('Problem', isSilent ? h('span.muted', 'unknown')
      : problems.length ? problems.map(problem => badge(problem, isUp ? 'warning' : 'danger'))
      : h('span.muted', 'none')))
}

/** @type {import('./router.js').View} */
export async function clusterView(route, signal) {
  const verdict = h('div', {id: 'verdict', role: 'status'}), stats = h('dl.stats'), rows = h('tbody')

  function draw() {
    const {nodes, leaderId, term} = state.cluster, {tone, title, detail} = assess()
    const newest = Math.max(0, ...nodes.filter(isReachable).map(node => node.revision))
    const stat = (label, value) => h('div.card', h('dt', label), h('dd', state.health.isSilent ? 'unknown' : value))
    patch(verdict, h('div.callout.verdict', {class: tone}, icon(tone === 'success' ? 'check' : 'alert'),
      h('div', h('h2', title), h('p', detail))))
    patch(stats, stat('Nodes up', `${nodes.filter(isReachable).length} of ${nodes.length}`),
      stat('Leader', leaderId || 'none'),
      stat('Revision', number(newest)), stat('Term', number(term ?? 0)))
    patch(rows, nodes.map(node => nodeRow(node, newest)))
  }
  if (!state.cluster.nodes.length) await pollStatus()
  draw()
  on('status', draw, signal)
  const timer = setInterval(() => signal.aborted ? clearInterval(timer) : document.hidden || pollStatus(), 1500)

  const columns = ['Node', 'Role', 'Revision', 'Lag', 'Version', 'Disk free', 'Daily backup', 'Problem']
  const header = pageHeader({
    title: 'Cluster', description: 'Updated live.', actions: linkButton('API reference', 'swagger'),
  })
  const table = recordTable('Nodes', columns, rows)
  return {title: 'Cluster', content: [header, verdict, stats, table]}
}
