import {undo} from './review.js'
import {show, check, grouped, readOlder} from './follow.js'
import {send, whole} from './api.js'
import {briefEvent} from './diff.js'
import {sizeOf, at, list, trail, reverts, places, canWrite, href, refOf, moment} from './state.js'
import {$, h, button, ago, left, count, named, isConfig, isRedaction, deed, linked} from './dom.js'

const page = 60

// changes renders the history of the current view. Pass the result to pane, then call stand.
export function changes() {
  const place = placeOf(refOf(at))
  const isMeant = group => (!at.when || group.revision <= list.revision) && (!place.hour || Date.now() - new Date(group.timestamp) < 36e5)
  const meant = trail.filter(isMeant).reverse(), next = nextChanges()
  const end = Math.max(page, meant.findLastIndex(group => group.revision >= place.oldest) + 1)
  const hasOlder = meant.length > end || list.cursor && isMeant(trail[0])

  const hour = () => { Object.assign(place, {hour: !place.hour, first: null}); return show() }
  const older = async () => {
    if (meant.length < end + page && list.cursor) await readOlder()
    place.oldest = trail.filter(isMeant).reverse().slice(0, end + page).at(-1).revision
    return show()
  }
  const none = place.hour ? 'No changes in the last hour.' : at.when ? 'No changes before this time.' : 'No changes remain in the audit log.'
  return [
    h('div.title', h('h2.grow', 'History'), button('Last hour', hour, {id: 'hour', 'aria-pressed': String(!!place.hour)})),
    h('section.changes', meant.length ? meant.slice(0, end).map(group => change(group, next.get(group), place)) : h('p.soft', none)),
    hasOlder && button('Load older changes', older, {kind: 'plain', id: 'older'})]
}

// nextChanges maps each change to the next event, if any, for each of its settings.
function nextChanges() {
  const newest = new Map(), next = new Map(), name = ({namespace, key}) => namespace + '/' + key
  for (const group of trail.toReversed()) {
    next.set(group, group.events.map(event => newest.get(name(event))))
    for (const event of group.events) if (!isRedaction(event)) newest.set(name(event), event)
  }
  return next
}

// whatTookBack returns the event that undid a change, provided that none of its settings was next
// modified by a later revision.
function whatTookBack(events, next) {
  const back = next.filter((later, i) => !later?.redacted && later?.newValue === events[i].oldValue && later?.oldValue === events[i].newValue)
  return back.find(({revision}) => next.every(later => later?.revision <= revision))
}

// change renders one revision. A revision with many settings collapses to one line.
function change(group, next, place) {
  const {revision, namespace, actor, comment, timestamp, events} = group, size = sizeOf(group)
  const unfolded = place.unfolded.get(revision), folds = size > 4, seen = (folds ? unfolded || [] : events).slice(0, 1000)
  const unfold = async () => {
    if (unfolded) place.unfolded.delete(revision); else place.unfolded.set(revision, await eventsOf(group))
    return show()
  }
  const back = whatTookBack(events, next), revert = !next.every(Boolean) && reverts.find(revert => revert.revision === revision)
  // An SSO login updates the user's own API key. Its comment already describes that event.
  const isLogin = events[0].action === 'key.set' && events[0].key === actor && JSON.parse(events[0].newValue)?.issuer
  const what = event => h('div.what',
    isConfig(event) ? h('a.key', {href: href(event.namespace, event.key)}, named(event.key)) : h('span.said', deed(event)),
    !isRedaction(event) && briefEvent(event, `${event.key} in revision ${revision}`))
  return h('article.change', {id: 'change-' + revision},
    h('header', namespace ? moment(namespace, revision) : h('span.at', '@' + revision),
      !at.ns && namespace && h('a.mono', {href: href(namespace)}, namespace),
      folds && button(count(size, 'setting'), unfold, {kind: 'plain', id: 'fold-' + revision, 'aria-label': `${count(size, 'setting')} in revision ${revision} of ${namespace}`, 'aria-expanded': String(!!unfolded)}),
      h('span.grow', {title: comment}, h('b', actor), linked(comment)), ago(timestamp),
      back ? h('span.soft', 'undone in ', moment(namespace, back.revision)) : !revert && canWrite() && events.some(event => isConfig(event) && !event.redacted?.oldValue)
        && button('Undo', () => undo(group), {kind: 'plain', id: 'undo-' + revision, 'aria-label': `Undo revision ${revision} of ${namespace}`})),
    !isLogin && seen.map(what),
    revert && goesBack(revert, group),
    unfolded?.length > seen.length && h('p.soft', `Showing the first ${seen.length} of ${count(size, 'setting')}.`))
}

// eventsOf fetches all events of a change.
async function eventsOf({revision, namespace, correlationId}) {
  const events = await whole('/audit/' + namespace, {correlationId, since: revision - 1, until: revision, limit: 1000})
  return grouped(events)[0].events
}

// goesBack shows when a temporary change reverts, and offers to keep it or undo it now.
export function goesBack(revert, group) {
  const {revision, namespace, revertsAt} = revert, of = `revision ${revision} of ${namespace}`
  const keep = async () => { await send({method: 'DELETE', path: '/reverts/' + revision}); await check() }
  return h('p.goes-back', h('span', 'Reverts automatically in ', left(revertsAt)),
    canWrite() && [button('Keep change', keep, {'aria-label': 'Keep change: ' + of}),
      button('Undo now', () => undo({...revert, ...group}), {kind: 'plain', 'aria-label': 'Undo now: ' + of})])
}

// Each history remembers its first visible change and that change's offset, so that stand can
// restore the scroll position.
const placeOf = ref => places.get(ref) || places.set(ref, {unfolded: new Map()}).get(ref)

export function stand() {
  const {first} = placeOf(refOf(at)), change = first && $(first.id)
  if (change) $('pane').scrollTop = change.offsetTop - first.below
}

$('pane').addEventListener('scroll', () => {
  const box = $('pane'), changes = box.inert ? null : box.querySelector('.changes')
  if (!changes) return
  const first = box.scrollTop > 0 && [...changes.children].find(change => change.offsetTop + change.offsetHeight > box.scrollTop)
  placeOf(refOf(at)).first = first ? {id: first.id, below: first.offsetTop - box.scrollTop} : null
})
