// The open proposals: their list, and what the navigation and a namespace show of them.

import {loadProposals} from './store.js'
import {badge, emptyState, icon, linkButton, pagedTable, pageHeader, recordCell} from './components.js'
import {state, on, canApprove, href, proposalHref, viewHref} from './state.js'
import {isProduction} from './services.js'
import {ago, count, listKeys, markInvisible, mono} from './format.js'
import {h, fill, patch} from './dom.js'

/** @typedef {import('./state.js').Proposal} Proposal */

/** Reports whether the user can approve a proposal. @param {Proposal} proposal */
export const awaitsUser = ({namespace, own, outdated}) => canApprove(namespace) && !own && !outdated

/** @param {Proposal} proposal */
export function proposalBadge(proposal) {
  const status = proposal.outdated ? badge('Outdated', 'warning')
    : awaitsUser(proposal) ? badge('Awaits your approval', 'info') : badge('Awaits approval')
  return [status, proposal.revokedKeys && [' ', badge('API key revoked', 'danger')]]
}

export const proposedKeys = keys => mono(markInvisible(listKeys(keys)))

/** Creates the lines that link to the newest open proposals of some namespaces. */
export function openProposals(namespaces, signal) {
  const element = h('div.stack', {id: 'proposals'}), limit = 3
  const line = proposal => h('div.callout.info.row', icon('inbox'),
    h('p.grow', h('b', proposal.actor), ' proposes a change to ', proposedKeys(proposal.keys),
      namespaces.length > 1 && ' in ' + proposal.namespace, '.'),
    proposalBadge(proposal), linkButton('Proposal ' + proposal.id, proposalHref(proposal.id), {kind: 'small'}))
  const draw = () => {
    const all = state.proposals.filter(({namespace}) => namespaces.includes(namespace)).reverse()
    patch(element, all.slice(0, limit).map(line),
      all.length > limit && h('a', {href: viewHref('proposals')}, count(all.length - limit, 'more proposal')))
  }
  on('proposals', draw, signal)
  draw()
  return element
}

/** @param {Proposal} proposal */
function proposalRow(proposal) {
  const {id, namespace, keys, actor, comment, createdAt} = proposal
  return h('tr',
    h('th', {scope: 'row'}, h('a', {href: proposalHref(id), 'data-row': true}, 'Proposal ' + id)),
    recordCell('State', proposalBadge(proposal)),
    recordCell('Namespace',
      h('a.chip', {href: href(namespace), class: isProduction(namespace) && 'production'}, namespace)),
    recordCell('Change', proposedKeys(keys), h('p.hint', comment)),
    recordCell('Author', h('b', actor), ' ', h('span.hint', ago(createdAt))))
}

/** @type {import('./router.js').View} */
export async function proposalsView(route, signal) {
  const table = pagedTable({
    kind: 'records', label: 'Proposals', signatureOf: proposal => JSON.stringify(proposal), renderRow: proposalRow,
  })
  fill(table.head, ['Proposal', 'State', 'Namespace', 'Change', 'Author'].map(name => h('th', name)))
  const draw = () => table.show(state.proposals.toSorted((a, b) => Number(awaitsUser(b)) - Number(awaitsUser(a))),
    emptyState('inbox', 'No proposal is open'))
  on('proposals', draw, signal)
  await loadProposals()
  const header = pageHeader({title: 'Proposals', description: 'Changes that wait for a second person to approve them.'})
  return {title: 'Proposals', content: [header, table.element]}
}
