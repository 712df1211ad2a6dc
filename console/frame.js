import {showHelp} from './help.js'
import {short} from './diff.js'
import {sizeOf, me, health, at, list, trail, writing, rights, href, refOf, go} from './state.js'
import {$, h, button, fill, count, isConfig, deed, said, waiting} from './dom.js'

// turn is the pane's generation counter. It keeps a slow view from overwriting a newer one.
export let turn = 0
export const takeTurn = () => ++turn

export function pane(...children) {
  turn++
  const {id} = document.activeElement
  if (writing) $('pane').replaceChildren() // always replace form fields, even if they look the same
  fill($('pane'), children)
  $('pane').scrollTop = 0
  $('pane').inert = false
  if (id && document.activeElement === document.body) $(id)?.focus({preventScroll: true}) // refocus a redrawn button
}

export const mark = () => h('img', {src: 'console/icon.svg', alt: ''})

export function drawHead() {
  const nodes = health.nodes || [], well = nodes.filter(node => node.role !== 'unreachable').length
  const looks = {unreachable: 'i.off', leader: 'i.leads'}, state = JSON.stringify([at, me, nodes.map(({id, role}) => [id, role])])
  if (state === drawHead.state) return // preserve focus
  drawHead.state = state
  const may = rights().map(({role, namespaces}) => role + (namespaces ? ' of ' + namespaces.join(', ') : '')).join(', ')
  $('head').replaceChildren(...[
    h('a', {href: '#/', 'aria-label': 'All namespaces', title: 'All namespaces'}, mark()),
    h('h1', {id: 'where'},
      at.ns ? h('a', {href: href(refOf(at))}, refOf(at)) : 'Confman', at.key && h('a.soft', {href: location.hash}, '/ ' + at.key)),
    h('span.grow'), said, waiting,
    nodes.length > 1 && h('a', {id: 'nodes', href: '#/-/cluster', title: 'Cluster status'},
      nodes.map(node => h(looks[node.role] || 'i', {title: node.id})), h('span', `${well} of ${nodes.length}`, h('span', ' nodes'))),
    me.role && h('a', {id: 'who', href: '#/-/keys', title: 'API keys'}, me.actor, ' ', h('span.soft', may)),
    button('?', showHelp, {kind: 'plain', title: 'Help'})].filter(Boolean))
}

// drawTrail draws the timeline: one tick per revision, taller when more keys changed.
export function drawTrail(fresh) {
  $('trail').hidden = !trail.length
  $('when').hidden = !at.ns
  if (document.activeElement !== $('at')) $('at').value = at.when && '@' + at.when
  const box = $('ticks'), width = box.clientWidth
  const step = Math.max(5, Math.min(18, (width - 2) / trail.length)), most = Math.floor((width - 2) / step)
  const open = at.when ? trail.findLastIndex(group => group.revision <= list.revision) : trail.length // centered, or at the end
  const end = Math.min(trail.length, open + Math.ceil(most / 2)), seen = trail.slice(Math.max(0, end - most), end)
  const left = width - seen.length * step, x = i => Math.round(left + i * step)
  const ticks = seen.map((group, i) => {
    const tick = h('i')
    tick.classList.toggle('mine', !!at.key && group.events.some(event => event.key === at.key))
    tick.classList.toggle('later', !!at.when && group.revision > list.revision)
    tick.classList.toggle('new', !!fresh && i === seen.length - 1)
    tick.style.left = x(i) + 'px'
    tick.style.height = 9 + Math.min(19, 5 * Math.log2(sizeOf(group))) + 'px'
    return tick
  })
  box.replaceChildren(...ticks)
  let before = -99, day = ''
  seen.forEach((group, i) => {
    const date = new Date(group.timestamp), name = date.toDateString()
    if (name === day || x(i) - before < 84 || width - x(i) < 40) return
    day = name, before = x(i)
    const text = name === new Date().toDateString() ? 'today' : date.toLocaleDateString('en', {day: 'numeric', month: 'short'})
    box.appendChild(h('b', text)).style.left = x(i) + 'px'
  })
  const here = at.when ? seen.findLastIndex(group => group.revision <= list.revision) : -1
  if (here >= 0) box.appendChild(h('hr')).style.left = x(here) + 'px'

  const under = ({clientX}) => Math.max(0, Math.min(seen.length - 1, Math.round((clientX - box.getBoundingClientRect().left - left - 1) / step)))
  box.onpointermove = event => {
    const i = under(event), {revision, actor, comment, events: [first]} = seen[i], size = sizeOf(seen[i])
    const value = short(first.newValue) ? ' → ' + (first.newValue ?? 'deleted') : ''
    const what = size > 1 ? count(size, 'setting') : (isConfig(first) ? first.key + value : deed(first))
    const tip = $('tip') || box.appendChild(h('output', {id: 'tip'}))
    tip.textContent = `@${revision}  ${actor}  ${what}  ${comment}`
    tip.style.left = Math.max(0, Math.min(x(i), width - tip.offsetWidth)) + 'px'
  }
  box.onpointerleave = () => $('tip')?.remove()
  box.onclick = event => visit(seen[under(event)])
}

// visit navigates to a revision. The latest revision opens the live view.
function visit(group) {
  if (group?.namespace) go(href(group.namespace + (at.ns && group === trail.at(-1) && !list.isFar ? '' : '@' + group.revision), at.ns && at.key))
}

// step moves one revision back (-1) or forward (1).
export function step(by) {
  const here = at.when ? trail.findLastIndex(group => group.revision <= list.revision) : trail.length - 1
  if (at.ns) visit(trail[here + by])
}
