// What surrounds every view: the navigation, the search field and the notices.

import {originOf} from './signin.js'
import {assess, quorum, isReachable} from './cluster.js'
import {describeFailure} from './failures.js'
import {button, icon} from './components.js'
import {state, on, deviceStorage, isUnrestrictedAdmin, href, viewHref, go} from './state.js'
import {duration} from './format.js'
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
  const asksToStay = state.me.role && deviceStorage instanceof Storage && !deviceStorage.stays
  patch($('notices'), state.health.status === 'not-ready' && outageNotice(),
    state.failures.length > 0 && h('div', {id: 'failures'}, state.failures.map(failureNotice)),
    asksToStay && stayNotice())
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

function failureNotice(failure) {
  const {tone, text, actions} = describeFailure(failure)
  return notice(tone, text, actions)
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
