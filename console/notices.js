import {bringBack, undo} from './review.js'
import {turn, takeTurn, pane} from './frame.js'
import {send} from './api.js'
import {above, set, deviceStorage, apiKey, me, health, failure, at, list, trail, href, refOf, moment, writes} from './state.js'
import {$, h, button, fill, span, ago, count, mono} from './dom.js'

export function drawBars() {
  const bars = []
  document.documentElement.classList.toggle('unready', health.status === 'not-ready')
  if (health.status === 'not-ready') bars.push(notReadyBar())
  if (failure) bars.push(failureBar(failure))
  if (at.when && list.ref === refOf(at)) bars.push(pastBar())
  if (me.role && deviceStorage instanceof Storage && !deviceStorage.stays) bars.push(stayBar())
  fill($('bars'), bars)
  if ($('save') && !$('save').busy) $('save').disabled = health.status === 'not-ready'
}

// stayBar asks once whether to store the API key on this device.
function stayBar() {
  const answer = stays => () => {
    deviceStorage.stays = stays
    if (stays === 'yes') deviceStorage.apiKey = apiKey
    drawBars()
  }
  return h('div.bar', h('span', 'Stay signed in on this device? Otherwise you will be signed out when you close this tab.'),
    h('div.acts', button('Stay signed in', answer('yes')), button('This tab only', answer('no'))))
}

function notReadyBar() {
  const {silent, stalenessMs, nodes} = health, gone = nodes.filter(node => node.role === 'unreachable')
  const names = gone.map(node => node.id).join(' and ')
  const why = silent || !names ? `${health.node || 'The node'}: ${health.reason}.` : `${names} ${gone.length > 1 ? 'are' : 'is'} unreachable.`
  const age = silent ? 'The data shown may be stale.' : stalenessMs > 0 ? `The data shown is up to ${span(stalenessMs)} old.` : ''
  const others = silent ? nodes.filter(node => node.id !== health.node && node.role !== 'unreachable') : []
  return h('div.bar.bad', {role: 'alert'}, h('b', names && gone.length * 2 >= nodes.length ? 'No quorum.' : 'Not ready.'),
    h('span', why, ' ', age, ' Saving is disabled until this is resolved.'), others.map(node => h('a', {href: originOf(node) + '/' + location.hash, target: '_blank', rel: 'opener'}, h('u', 'Open ' + node.id))))
}

// failureBar reports a failed rollout until the user dismisses it.
function failureBar({ns, revision, why, back, detail}) {
  const close = () => { set({failure: null}); drawBars() }
  return h('div.bar.bad', {role: 'alert'},
    h('span', `${why}. `, back ? ['Revision ', moment(ns, revision), ' was rolled back in ', moment(ns, back), '.']
      : ['Applications that failed on revision ', moment(ns, revision), ' keep their previous settings. ', detail && `Rollback failed: ${detail}.`]),
    h('div.acts', !back && button('Undo…', () => { close(); return undo({namespace: ns, revision, actor: me.actor}) }), button('Dismiss', close)))
}

const originOf = ({address, apiPort}) => new URL(`${location.protocol}//${address.includes(':') ? `[${address}]` : address}:${apiPort}`).origin

// A tab opened on another node asks its opener for the API key, and accepts it only from a cluster
// member. Nodes may run different versions, so this message must not change.
const request = 'Which API key?'
export const askOpener = () => opener?.postMessage(request, '*')

addEventListener('message', async ({source, origin, data}) => {
  const isNode = nodes => nodes.some(node => originOf(node) === origin)
  if (data === request && isNode(health.nodes || [])) source.postMessage({apiKey}, origin)
  if (source !== opener || !data?.apiKey || me.role) return
  const answer = await fetch('api/v1/cluster', {headers: {'X-API-Key': data.apiKey}})
  if (answer.ok && isNode((await answer.json()).nodes)) above.signInWith(data.apiKey)
})

function pastBar() {
  const ref = refOf(at), since = trail.filter(group => group.revision > list.revision).length
  const then = trail.findLast(group => group.revision <= list.revision), differ = list.differs.size
  return h('div.bar.then',
    h('span', h('b', ref), then && [' as it was ', ago(then.timestamp, true)], '. ',
      since ? `${list.isFar ? 'Many changes' : count(since, 'change')} since then; ${count(differ, 'setting')} ${differ === 1 ? 'differs' : 'differ'} from now.` : 'No changes since then.'),
    h('div.acts', since > 0 && h('a.button', {href: `#/-/compare/${ref}/${at.ns}`}, 'Compare'),
      differ > 0 && writes(at.ns) && button('Roll back…', () => bringBack(at.ns, ref)),
      h('a.button', {href: href(at.ns, at.key)}, 'Back to now', h('kbd', 'Esc'))))
}

export async function showCluster() {
  const mine = takeTurn(), {body} = await send({path: '/cluster'})
  if (mine !== turn || at.view !== 'cluster') return
  const up = body.nodes.filter(node => node.role !== 'unreachable')
  const newest = Math.max(...up.map(node => node.revision)), hashes = new Set(up.filter(node => node.revision === newest).map(node => node.hash))
  const rows = body.nodes.map(node => node.role === 'unreachable'
    ? h('tr', h('td.mono', node.id), h('td.bad-text', {colspan: 5}, `unreachable at ${node.address}:${node.raftPort}`))
    : h('tr', h('td.mono', node.id), h('td', node.role, !node.voter && ', non-voter'),
      h('td.num', '@' + node.revision, node.revision < newest && h('span.soft', ` ${newest - node.revision} behind`)),
      h('td.num', node.stalenessMs < 0 ? 'unknown' : span(node.stalenessMs)),
      h('td.num', node.diskFreeBytes < 0 ? 'unknown' : (node.diskFreeBytes / 1e9).toFixed(0) + ' GB'), h('td', node.version)))
  pane(h('h2', 'Cluster'),
    h('p', body.leaderId ? `${body.leaderId} is the leader (term ${body.term}). ` : 'No leader. ',
      hashes.size > 1 ? h('b.bad-text', 'Audit log hashes differ: a node has diverged.')
        : h('span.good-text', up.length === rows.length ? 'Audit logs match on all nodes.' : `Audit logs match on ${count(up.length, 'reachable node')}.`)),
    h('table', h('tr', ['Node', 'Role', 'Revision', 'Max staleness', 'Disk free', 'Version'].map(name => h('th', name))), rows),
    h('p.facts', h('span', 'Audit log hash ', mono(`${[...hashes][0]?.slice(0, 16)}…`)), h('a', {href: 'swagger'}, h('u', 'API reference'))))
}
