// What surrounds every view: the navigation, the search field and the notices.

import {originOf} from './signin.js'
import {assess, quorum, isReachable} from './cluster.js'
import {awaitsUser} from './proposals.js'
import {failureActions, failureConclusion, namespacesOf, causeLines} from './failures.js'
import {failureTone, reasonLines} from './verdict.js'
import {button, linkButton, firstFew, icon} from './components.js'
import {state, on, emit, describeRole, deviceStorage, grantsOf, canManageSome, href, viewHref} from './state.js'
import {count, duration} from './format.js'
import {$, h, patch, lazy} from './dom.js'

const {showHelp} = lazy('./help.js')
const {restoreLastGood, undo, deliverNow} = lazy('./actions.js')

/** Renders the link to the proposals, if the user has a grant for them or one is open. */
function proposalsLink(isCurrent) {
  const hasGrant = grantsOf(state.me).some(({role}) => ['proposer', 'approver'].includes(role))
  if (!hasGrant && !state.proposals.length && !isCurrent) return null
  const awaiting = state.proposals.filter(awaitsUser).length
  const label = awaiting ? `Proposals ${count(awaiting, 'awaits', 'await')} your approval` : 'Proposals'
  const props = {id: 'to-proposals', 'aria-current': isCurrent && 'page', 'aria-label': label}
  return h('a', {href: viewHref('proposals'), ...props}, icon('inbox'),
    h('span', 'Proposals'), ' ', awaiting > 0 && h('b.counter', awaiting))
}

function drawNavigation() {
  const {me, route: {view, ns}, cluster} = state
  if (!me.role) return
  const isProposals = ['proposals', 'proposal'].includes(view)
  const isSection = isProposals || ['cluster', 'access'].includes(view) || view === 'history' && !ns
  const section = isSection ? view : view === 'checklist' ? 'access' : 'settings'
  const link = (name, href, ...extra) =>
    h('a', {href, 'aria-current': name.toLowerCase() === section && 'page'}, name, extra)
  const {tone, title} = assess()
  patch($('nav'), link('Settings', href()), proposalsLink(isProposals), link('History', viewHref('history')),
    link('Cluster', viewHref('cluster'),
      cluster.nodes.length > 0 && h('i.dot', {class: tone, role: 'img', 'aria-label': title, title})),
    canManageSome() && link('Access', viewHref('access')))
  const role = describeRole(view === 'proposal' ? state.proposalNamespace : ns)
  $('who').hidden = false
  $('who').ariaLabel = `${me.actor} ${role}: account and help`
  patch($('who'), h('span.avatar', {'data-initial': me.actor[0].toUpperCase()}), h('span.name', me.actor), ' ',
    h('span.muted', role))
}

const notice = (tone, text, ...actions) =>
  h('div.notice', {class: tone, role: tone === 'danger' && 'alert'}, h('p.grow', text), h('div.row', actions))

function drawNotices() {
  showsDetails &&= state.failures.length > 0
  const asksToStay = state.me.role && deviceStorage instanceof Storage && !deviceStorage.stays
  // One at a time, so that they leave room for the page.
  patch($('notices'), state.health.status === 'not-ready' ? notReadyNotice()
    : state.failures.length ? failureNotice(state.failures) : asksToStay && stayNotice())
}

/** Asks whether to store the API key on this device. No other login inherits a yes. */
function stayNotice() {
  const choose = stays => () => {
    deviceStorage.stays = stays
    if (stays === 'yes') deviceStorage.apiKey = state.apiKey
    drawNotices()
  }
  return notice('info', 'Stay signed in on this device? Otherwise you will be signed out when you close this tab.',
    button('Stay signed in', choose('yes'), {kind: 'small'}), button('This tab only', choose('no'), {kind: 'small'}))
}

function notReadyNotice() {
  const {health: {isSilent, stalenessMs, node, reason}, cluster: {nodes, plainHttp}} = state
  const down = nodes.filter(node => !isReachable(node)).map(({id}) => id)
  const cause = isSilent || !down.length ? `${node || 'The node'}: ${reason}.`
    : `${down.join(' and ')} ${down.length > 1 ? 'are' : 'is'} unreachable.`
  const age = !isSilent && stalenessMs > 0 ? `The data shown is up to ${duration(stalenessMs)} old.`
    : 'The data shown may be stale.'
  const isBehindTLSProxy = plainHttp && location.protocol === 'https:'
  const alternatives = isSilent && !isBehindTLSProxy ? nodes.filter(other => other.id !== node && isReachable(other))
    : []
  const title = h('b', !isSilent && quorum().isLost ? 'No quorum. ' : 'Not ready. ')
  const link = other =>
    h('a.button.small', {href: `${originOf(other)}/${location.hash}`, target: '_blank', rel: 'opener'},
      'Open ' + other.id)
  return notice('danger', [title, `${cause} ${age} Saving is disabled until this is resolved.`], alternatives.map(link))
}

let showsDetails = false

function showDetails(isShown) {
  showsDetails = isShown
  drawNotices()
}

/** Sums up several failures. */
function summarize(failures) {
  const places = [...new Set(failures.filter(({outage}) => outage).flatMap(namespacesOf))], limit = 2
  const stopped = failures.filter(({outage}) => !outage)
  const tallies = [...Map.groupBy(stopped, ({state}) => state)].map(([state, {length}]) => `${length} ${state}`)
  return [
    places.length > 0 && h('b', 'Outage in ', places.slice(0, limit).join(', '),
      places.length > limit && ` and ${places.length - limit} more`, '. '),
    stopped.length > 0 &&
      [h('b', count(stopped.length, 'rollout has', 'rollouts have'), ' stopped:'), ` ${tallies.join(', ')}.`],
  ]
}

/** Renders one notice for all outages and stopped rollouts. The most urgent is the first. */
function failureNotice(failures) {
  const isSingle = failures.length === 1, tone = failureTone(failures[0])
  const conclusion = isSingle ? failureConclusion(failures[0]) : summarize(failures)
  const details = failure => {
    const [ns = failure.layers[0].namespace] = namespacesOf(failure)
    const link = linkButton('Applications', viewHref('applications', ns),
      {kind: 'small', 'aria-label': 'Applications of ' + ns})
    return h('div.failure', {class: failureTone(failure)}, !isSingle && h('p', failureConclusion(failure)),
      causeLines(failure), reasonLines(failure), failureActions(failure, link))
  }
  return h('div', {id: 'failures', class: tone},
    notice(tone, conclusion, button('Details', () => showDetails(!showsDetails),
      {kind: 'small', icon: 'chevron', 'aria-expanded': String(showsDetails)})),
    showsDetails && h('div.notice-details', firstFew(failures, details)))
}

let beforeSearch = href() // where Escape returns to
const isSearching = () => location.hash.startsWith(viewHref('search'))

function search() {
  state.searchText = $('find').value
  if (!isSearching()) {
    beforeSearch = location.hash || href()
    history.pushState(null, '', viewHref('search'))
  }
  emit('reload')
}

function leaveSearch(event) {
  if (event.key !== 'Escape') return
  event.preventDefault()
  event.stopPropagation()
  $('find').blur()
  if (isSearching()) location.replace(beforeSearch)
}

export function startShell() {
  $('who').onclick = showHelp
  $('find').oninput = search
  $('find').onkeydown = leaveSearch
  $('find').before(icon('search'))
  on('route status', () => { drawNavigation(); drawNotices() })
  on('proposals', drawNavigation)
  on('failures', drawNotices)
  on('route', () => showDetails(false))
  on('restore', restoreLastGood)
  on('undo', undo)
  on('deliver', deliverNow)
  on('route', () => {
    if (state.route.view !== 'search') {
      $('find').value = ''
      $('find').blur()
    } else if (document.activeElement !== $('find')) {
      $('find').value = state.searchText
    }
  })
  on('namespaces', () => patch($('namespaces'), [...state.namespaces.keys()].map(value => h('option', value))))

  // Sticky elements and the page's padding depend on the heights of these two.
  for (const id of ['top', 'dock']) {
    new ResizeObserver(() =>
      document.documentElement.style.setProperty(`--${id}-height`, $(id).offsetHeight + 'px')).observe($(id))
  }
}
