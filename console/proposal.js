// The page of one proposal. An approver sees every plaintext value in full, and what else the approval
// would do.

import {awaitsUser, proposalBadge} from './proposals.js'
import {review, serverWarning} from './review.js'
import {pollFailures} from './failures.js'
import {statusLink} from './status.js'
import {loadInstances, describeImpact} from './programs.js'
import {notesOf, settingName} from './secrets.js'
import {loadLive, loadProposals, ignoreOutage, isProposalEvent} from './store.js'
import {quiet, send, get, getAll, ifMissing} from './api.js'
import {diff} from './diff.js'
import {button, linkButton, badge, callout, changeLink, codeBlock, emptyState, icon, pageHeader,
  productionBadge} from './components.js'
import {state, on, canApprove, watchUser, href, proposalHref, viewHref} from './state.js'
import {affectsRecipients, isSealed, recipientsKey, recipientsLast, typeOf} from './services.js'
import {ago, exactDuration, linkify, listKeys, mono, typeName} from './format.js'
import {h, fill, patch, coalesce} from './dom.js'

/** @typedef {import('./state.js').Proposal} Proposal */

/** A label can be forged, so a secret never counts as unchanged. */
function renderChange({from, to}) {
  if (!isSealed(to?.value)) return diff(from, to, {isWhole: true})
  const what = !from ? 'New secret' : isSealed(from.value) ? 'New value of a secret' : 'Becomes a secret'
  return h('span.secret', icon('lock'), what, typeOf(to) !== 'string' && ` (${typeName(typeOf(to))})`)
}

/** Renders all that an approval would do. @param {Proposal} proposal */
function describeChanges({namespace, changes = [], encrypts, revert}) {
  const exposed = changes.filter(({from, to}) => isSealed(from?.value) && to && !isSealed(to.value))
  const warn = (...text) => callout('warning', text)
  return [
    changes.length > 0 && h('div.diff-list.whole', {role: 'group', 'aria-label': 'Changes'},
      changes.toSorted(recipientsLast)
        .map(change => h('div.diff-row', h('span.key', settingName(namespace, change.key)), renderChange(change)))),
    revert && warn(`It reverts automatically ${exactDuration(parseInt(revert))} after the approval.`),
    encrypts && warn('Plaintext becomes a secret, which validation rules do not check: ', mono(encrypts.join(', '))),
    exposed.length > 0 && warn('A secret becomes plaintext: ', mono(exposed.map(({key}) => key).join(', '))),
    changes.some(({key}) => key === recipientsKey) &&
      warn(mono(recipientsKey), ' decides who can decrypt the secrets that are written from now on.'),
  ]
}

/** @param {Proposal} proposal */
async function approve(proposal) {
  const {id, namespace: ns, actor, changes} = proposal, hasMovedOn = watchUser()
  const request = {method: 'POST', path: `/proposals/${id}/approve`}
  const {body} = await send({...request, query: {'dry-run': true}}, quiet)
  if (hasMovedOn()) return
  review({
    title: [`Approve proposal ${id} to `, mono(ns)], ns, request, verb: 'Approve', isApproval: true, isPermanent: true,
    rows: changes, changes: describeChanges(proposal),
    notes: [h('p', 'Proposed by ', h('b', actor), '.'), notesOf(body).map(serverWarning)],
  })
}

/** @param {Proposal} proposal */
const reject = ({id, namespace: ns, keys}) => review({
  title: [`Reject proposal ${id} to `, mono(ns)], ns, verb: 'Reject', isDestructive: true,
  notes: h('p', 'This discards the proposed values of ', mono(listKeys(keys)), '. No setting changes.'),
  request: {method: 'DELETE', path: '/proposals/' + id}, confirmation: 'Rejected proposal ' + id,
})

/** Tells the user why they cannot approve a proposal, and what to do instead. @param {Proposal} proposal */
function nextStep({id, namespace, own, outdated}) {
  if (outdated) {
    return callout('warning', h('b', 'This proposal can no longer be approved'),
      `, because ${outdated}. Reject it, and propose the change again.`)
  }
  if (own) {
    return callout('info',
      h('p', h('b', 'Nothing has changed yet.'), ' This is your own proposal, so someone else must approve it. ',
        'Send them this link.'),
      codeBlock(new URL(proposalHref(id), location.href).href, 'link'))
  }
  return !canApprove(namespace) && callout('', `You cannot approve changes to ${namespace}.`)
}

const header = (id, ns, ...badges) => pageHeader({
  crumbs: [['Proposals', viewHref('proposals')]], badges: [productionBadge(ns), badges],
  title: [`Proposal ${id} to `, h('a.mono', {href: href(ns)}, ns)],
})

const byline = (verb, actor, time, comment) =>
  h('p', verb, ' by ', h('b', actor), ' ', ago(time), comment && [': ', linkify(comment)])

/** @param {Proposal} proposal */
function openPage(proposal, applications) {
  const {id, namespace, actor, comment, createdAt, changes = []} = proposal
  const canReject = canApprove(namespace) || actor === state.me.actor
  return [
    header(id, namespace, proposalBadge(proposal)), nextStep(proposal),
    h('div.card.form', byline('Proposed', actor, createdAt, comment), describeChanges(proposal),
      changes.some(({to}) => isSealed(to?.value)) && h('p.hint', 'The web UI cannot show a secret. ',
        'A recipient can check it with ', mono(`confman approve ${id} -show`), '.'),
      applications,
      h('div.row.decision', awaitsUser(proposal) && button('Approve', () => approve(proposal), {kind: 'primary'}),
        canReject && button('Reject', () => reject(proposal), {kind: 'danger'}))),
  ]
}

/** Returns the events that opened, applied and closed a proposal, as far as the user can read them. */
async function loadEvents(id, signal) {
  const options = {signal, quiet: true}, isOwn = event => event.proposal === id
  const query = {each: 1, 'omit-values': true}
  const first = await getAll('/audit', {...query, since: id - 1, until: id}, options).catch(error => {
    if (![400, 404, 410].includes(error.status)) throw error
    return [] // that revision is in the future, or has been trimmed
  })
  const opened = first.find(isOwn)
  if (!opened) return {}
  const later = (await getAll('/audit/' + opened.namespace, {...query, since: id}, options)).filter(isOwn)
  return {opened, applied: later.find(({approvedBy}) => approvedBy), closed: later.find(isProposalEvent)}
}

/** Renders what the audit log says of a proposal that is no longer open. */
async function closedPage(id, signal) {
  const {opened, applied, closed} = await loadEvents(id, signal)
  if (!closed) {
    return emptyState('inbox', `Proposal ${id} is not open`,
      h('p', 'Check the link, and your access to its namespace.'), linkButton('All proposals', viewHref('proposals')))
  }
  const ns = opened.namespace, outcome = applied ? 'Approved' : 'Rejected'
  return [
    header(id, ns, badge(outcome, applied && 'success')),
    h('div.card.form', byline('Proposed', opened.actor, opened.timestamp, opened.comment),
      byline(outcome, closed.actor, closed.timestamp, closed.comment),
      applied && h('div.row', h('p', 'Saved as ', changeLink(ns, applied.revision), '.'),
        linkButton('Applications', viewHref('applications', ns), {kind: 'small'}))),
  ]
}

/** @type {import('./router.js').View} */
export async function proposalView({args: [text]}, signal) {
  const id = /^[1-9]\d{0,14}$/.test(text) ? Number(text) : 0
  if (!id) return {title: 'Invalid link', content: emptyState('alert', `"${text}" is not a valid proposal ID`)}
  const page = h('div.page'), applications = h('section.stack', {id: 'reach'})
  let proposal

  const listInstances = coalesce(async () => {
    const ns = proposal?.namespace, instances = ns && await loadInstances(ns).catch(ignoreOutage)
    if (!ns) return
    const impact = instances ? describeImpact(instances) || 'No application is reporting that it uses this namespace.'
      : 'Cannot tell which applications use this namespace.'
    patch(applications, h('div.row', h('h2', 'Applications'), statusLink(ns)), h('p.hint', impact))
  })

  // The list is asked first, since browsers log every 404.
  async function load() {
    await loadProposals()
    const isOpen = state.proposals.some(other => other.id === id)
    const response = isOpen && await get('/proposals/' + id, {}, {signal}).catch(ifMissing(null))
    const next = response ? response.body : null
    if (next && proposal && next.outdated === proposal.outdated) return // nothing else about it can change
    proposal = next
    fill(page, proposal ? openPage(proposal, applications) : await closedPage(id, signal))
    listInstances()
  }
  const isRelevant = event => event.proposal === id || proposal && affectsRecipients(proposal.namespace, event)
  await loadLive(signal, isRelevant, load)
  on('failures', listInstances, signal)
  on('route', pollFailures, signal) // other pages poll only the instances that have failed
  return {title: 'Proposal ' + id, content: page}
}
