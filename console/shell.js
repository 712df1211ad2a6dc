// What surrounds every view: the navigation, the search field and the notices.

import {originOf} from './signin.js'
import {assess, quorum, isReachable} from './cluster.js'
import {failureConclusion, failureDetails, namespacesOf} from './failures.js'
import {toneOf} from './verdict.js'
import {button, linkButton, icon} from './components.js'
import {state, on, deviceStorage, isUnrestrictedAdmin, href, viewHref, go} from './state.js'
import {count, duration} from './format.js'
import {$, h, patch, lazy} from './dom.js'

const {showHelp} = lazy('./help.js')
const {restoreLastGood} = lazy('./actions.js')

function drawNavigation() {
  const {me, route: {view, ns}, cluster} = state
  if (!me.role) return
  const section = ['cluster', 'access'].includes(view) || view === 'history' && !ns ? view : 'settings'
  const link = (name, href, ...extra) =>
    h('a', {href, 'aria-current': name.toLowerCase() === section && 'page'}, name, extra)
  const {tone, title} = assess()
  patch($('nav'), link('Settings', href()), link('History', viewHref('history')),
    link('Cluster', viewHref('cluster'),
      cluster.nodes.length > 0 && h('i.dot', {class: tone, role: 'img', 'aria-label': title, title})),
    isUnrestrictedAdmin() && link('Access', viewHref('access')))
  $('who').hidden = false
  $('who').ariaLabel = `${me.actor} ${me.role}: account and help`
  patch($('who'), h('span.avatar', {'data-initial': me.actor[0].toUpperCase()}), h('span.name', me.actor), ' ',
    h('span.muted', me.role))
}

const notice = (tone, text, ...actions) =>
  h('div.notice', {class: tone, role: tone === 'danger' && 'alert'}, h('p.grow', text), h('div.row', actions))

function drawNotices() {
  showsDetails &&= state.failures.length > 0
  const asksToStay = state.me.role && deviceStorage instanceof Storage && !deviceStorage.stays
  // One at a time, so that they leave room for the page.
  patch($('notices'), state.health.status === 'not-ready' ? outageNotice()
    : state.failures.length ? failureNotice(state.failures) : asksToStay && stayNotice())
}

/** Asks once whether to store the API key on this device. */
function stayNotice() {
  const choose = stays => () => {
    deviceStorage.stays = stays
    if (stays === 'yes') deviceStorage.apiKey = state.apiKey
    drawNotices()
  }
  return notice('info', 'Stay signed in on this device? Otherwise you will be signed out when you close this tab.',
    button('Stay signed in', choose('yes'), {kind: 'small'}), button('This tab only', choose('no'), {kind: 'small'}))
}

function outageNotice() {
  const {health: {isSilent, stalenessMs, node, reason}, cluster: {nodes}} = state
  const down = nodes.filter(node => !isReachable(node)).map(({id}) => id)
  const cause = isSilent || !down.length ? `${node || 'The node'}: ${reason}.`
    : `${down.join(' and ')} ${down.length > 1 ? 'are' : 'is'} unreachable.`
  const age = !isSilent && stalenessMs > 0 ? `The data shown is up to ${duration(stalenessMs)} old.`
    : 'The data shown may be stale.'
  const alternatives = isSilent ? nodes.filter(other => other.id !== node && isReachable(other)) : []
  const title = h('b', quorum().isLost ? 'No quorum. ' : 'Not ready. ')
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

/** Renders one notice for all failed and paused rollouts. */
function failureNotice(failures) {
  const byState = Map.groupBy(failures, ({state}) => state), isSingle = failures.length === 1
  const tone = toneOf(byState.has('failed') ? 'failed' : 'paused')
  const tallies = [...byState].map(([state, {length}]) => `${length} ${state}`).sort().join(', ')
  const conclusion = isSingle ? failureConclusion(failures[0])
    : [h('b', `${count(failures.length, 'rollout')} have stopped:`), ` ${tallies}.`]
  const details = failure => {
    const [ns = failure.layers[0].namespace] = namespacesOf(failure)
    const link = linkButton('Applications', viewHref('applications', ns),
      {kind: 'small', 'aria-label': 'Applications of ' + ns})
    return h('div.failure', {class: toneOf(failure.state)}, !isSingle && h('p', failureConclusion(failure)),
      failureDetails(failure, link))
  }
  return h('div', {id: 'failures', class: tone},
    notice(tone, conclusion, button('Details', () => showDetails(!showsDetails),
      {kind: 'small', icon: 'chevron', 'aria-expanded': String(showsDetails)})),
    showsDetails && h('div.notice-details', failures.map(details)))
}

let beforeSearch = href() // where Escape returns to
const isSearching = () => location.hash.startsWith(viewHref('search'))

function search() {
  const target = viewHref('search', encodeURIComponent($('find').value))
  if (isSearching()) return location.replace(target)
  beforeSearch = location.hash || href()
  go(target)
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
  on('failures', drawNotices)
  on('route', () => showDetails(false))
  on('restore', restoreLastGood)
  on('route', () => {
    const {view, args} = state.route
    if (view !== 'search') {
      $('find').value = ''
      $('find').blur()
    } else if (document.activeElement !== $('find')) {
      $('find').value = args.join('/')
    }
  })
  on('namespaces', () => patch($('namespaces'), [...state.namespaces.keys()].map(value => h('option', value))))

  // Sticky elements and the page's padding depend on the heights of these two.
  for (const id of ['top', 'dock']) {
    new ResizeObserver(() =>
      document.documentElement.style.setProperty(`--${id}-height`, $(id).offsetHeight + 'px')).observe($(id))
  }
}
