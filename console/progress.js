// Follows the rollout of a change that this tab saved, and tells its author if it fails.

import {pollFailures, failuresIn, restorableLayers, restoreOffer} from './failures.js'
import {plainReason} from './verdict.js'
import {loadInstances, listNames, layerOf, isMemberOf, isRolling, outside} from './programs.js'
import {tally, isAwaited} from './rollout.js'
import {isConfigEvent, ignoreOutage} from './store.js'
import {button, changeLink, toast, lastingToast, toastDuration} from './components.js'
import {state, on, emit, canEdit} from './state.js'
import {isRollbackComment} from './services.js'
import {count} from './format.js'
import {$, h, fill, patch, sleep, coalesce} from './dom.js'

/**
 * @typedef {object} SavedChange
 * @property {string} ns
 * @property {number} revision
 * @property {string[]} keys
 * @property {boolean} isDelivery  whether it only skipped the rollout of the changes up to revision
 * @property {any} before   the result of loadInstances before the save
 * @property {any} summary  starts each message about its progress
 */

// An instance disappears briefly when it fails over to another node or its process manager
// restarts it.
const gracePeriod = 5000
const maxWatch = 3600e3

const sum = (items, of) => items.reduce((total, item) => total + of(item), 0)

/** Describes the failure of instances outside a group. */
function describeReports(failed, gone) {
  const failures = [...Map.groupBy(failed, ({reason}) => reason)]
    .map(([reason, programs]) => `${listNames(programs)} failed${reason && ': ' + reason}`)
  return failures.join(', ') || `${listNames(gone)} disappeared`
}

/**
 * Combines the leader's verdicts with the reports of other instances. A failure in the result has
 * goodAt, the revision of the last good settings, only if those are known and precede the change.
 * hasPassed is true if every instance reports that it runs the change.
 * @param {SavedChange} change
 */
function assess({ns, revision, before}, now) {
  // A group that has been locked out since the save has not vanished, and its members are not gone.
  const listed = [...now.groups, ...now.lockedOut]
  const isListed = old => listed.some(({actor, idPrefix}) => actor === old.actor && idPrefix === old.idPrefix)
  const vanished = before.groups.filter(old => !isListed(old))
  // A report can outlive its sender, so a -rolling instance without a group may have stopped already.
  const expected = outside(now.lockedOut, before.others).filter(report => !isRolling(report))
  const others = tally({...now, items: outside(vanished, now.others)}, expected, revision)
  const gone = [...others.gone, ...before.items.filter(item => vanished.some(isMemberOf(item)))]
  const silent = sum(now.groups, group => group.silent ?? 0)
  const silentNames = listNames(now.groups.flatMap(group => group.silentNames ?? []).map(name => ({name})))

  // An instance that has passed may have died since, or moved on to other values.
  const isUp = item => item.state !== 'failed'
  const isUpdated = item => isUp(item) && !(item.revision >= now.replacedIn)
  const starting = group => group.starting ?? 0 // these have started with the change, and are not awaited
  const passed = group => {
    if (group.delivery) return group.delivery.count
    const hasBegun = group.outcome !== 'replaced' && layerOf(group, ns).target >= revision
    const up = now.items.filter(item => isMemberOf(item)(group) && isUp(item) && item.seen >= revision)
    return Math.min(group.outcome === 'passed' ? group.size - starting(group) : hasBegun ? group.passed : 0, up.length)
  }
  const formerSize = group => before.groups.find(({idPrefix}) => idPrefix === group.idPrefix)?.size ?? 0
  const updated = others.running.filter(isUpdated).length + sum(now.groups, passed)
  const awaited = group => Math.max(group.size + (group.silent ?? 0), formerSize(group)) - starting(group)
  const total = others.total + sum([...now.groups, ...vanished], awaited)
  const isUnaffected = item => isAwaited(item) && item.unaffectedSince < revision && revision <= item.seen
  const unaffected = Math.min(now.items.filter(isUnaffected).length, updated)
  const failing = sum(now.groups, ({delivery}) => delivery?.failing ?? 0)
  const expired = now.lockedOut.filter(group => group.lacksChange).map(({command}) => ({name: command}))
  const progress = [
    expired.length > 0 && `Not updated, because a credential has expired: ${listNames(expired)}`,
    total > 0 && `${updated - unaffected} of ${count(total, 'instance')} updated`,
    unaffected > 0 && `${unaffected} unaffected, as when a later layer overrides the change`,
    failing > 0 && `${failing} failing`,
    silent > 0 && `${silent} silent${silentNames && ': ' + silentNames}`,
    now.replacedIn && updated < total && `Revision ${now.replacedIn} has changed its settings again`,
    others.deferred.length > 0 && `Applies on next start: ${listNames(others.deferred)}`,
  ].filter(Boolean).join('. ')

  const outcomeOf = group => (group.delivery ?? group).outcome // a skipped rollout has a delivery
  const isInProgress = others.isInProgress ||
    now.groups.some(group => ['pending', 'inconclusive'].includes(outcomeOf(group)))
  const failed = now.groups.filter(group => outcomeOf(group) === 'failed')
  const group = failed.find(group => layerOf(group, ns).rolledBackIn > revision) ?? failed[0]
  let failure
  if (group) {
    const {goodAt} = layerOf(group, ns)
    const rolledBackIn = now.rolledBackIn ?? layerOf(group, ns).rolledBackIn // another group may have caused it
    failure = {
      reason: group.delivery?.reason || group.lastFailure || group.reason,
      rolledBackIn: rolledBackIn > revision && rolledBackIn,
      goodAt: goodAt < revision && goodAt,
    }
  } else if (others.failed.length || others.isHarmful) {
    const troubled = others.failed.length ? others.failed : others.gone
    failure = {
      reason: describeReports(others.failed, others.gone),
      goodAt: Math.min(...troubled.map(item => item.revision ?? 0), revision - 1),
      mayRecover: !others.failed.length,
    }
  }
  // An instance that has stopped reporting proves nothing.
  const isWitnessed = !vanished.length && (now.groups.length > 0 || now.items.some(isAwaited))
  const hasPassed = isWitnessed && !failure && !isInProgress && !now.replacedIn && !now.rolledBackIn &&
    now.groups.every(group => outcomeOf(group) === 'passed')
  return {progress, gone, failure, isInProgress, hasPassed}
}

/**
 * Renders the way back from a change that has failed. Of several changes, the first that failed is
 * restored, as in the notice.
 * @param {SavedChange} change
 */
function recoveryOffer({ns, revision, keys, isDelivery}, goodAt) {
  if (!canEdit(ns)) return null
  const restorable = failuresIn(ns).flatMap(restorableLayers).find(({namespace}) => namespace === ns)
  const layer = restorable ?? (goodAt && {namespace: ns, goodAt, failed: [{revision, keys}]})
  if (layer) return restoreOffer(layer, false)
  return !isDelivery && button('Undo', () => emit('undo', {namespace: ns, revision}),
    {kind: 'small', icon: 'undo', 'aria-label': `Undo failed revision ${revision}`})
}

/**
 * Tells the author that a change has failed. If it is still stored, the message lasts only until one of
 * its keys changes again, its namespace is rolled back, or it passes after all. Someone else's rollback
 * gets a new message.
 * @param {SavedChange} change
 */
async function announce(change, {reason, rolledBackIn, goodAt}, replacedIn = null) {
  const {ns, revision, keys, isDelivery} = change, why = `${plainReason(reason)}.`
  const failed = isDelivery ? `The delivery to ${ns} failed`
    : ['Revision ', changeLink(ns, revision), ` of ${ns} failed`]
  if (rolledBackIn) {
    pollFailures()
    const outcome = [', and was rolled back in ', changeLink(ns, rolledBackIn), '.']
    return lastingToast(h('p', h('b', failed, outcome), ' ', why))
  }
  const offer = h('div.row'), shown = new AbortController()
  const element = lastingToast(h('p', h('b', failed, ', and was not rolled back.'), ' ', why,
    replacedIn && ` Revision ${replacedIn} has changed its settings again.`), offer)
  const draw = () => element.isConnected ? patch(offer, !replacedIn && recoveryOffer(change, goodAt)) : shown.abort()
  const written = new Set(keys)
  const isRemedy = event => event.namespace === ns && event.revision > revision && isConfigEvent(event) &&
    (written.has(event.key) || isRollbackComment(event.comment))
  const isRollbackByOther = ({actor, key, comment}) =>
    actor !== state.me.actor && written.has(key) && isRollbackComment(comment)
  on('changes', events => {
    const remedies = events.filter(isRemedy)
    if (!remedies.length || !element.isConnected) return
    element.remove()
    const rollback = remedies.find(isRollbackByOther)
    if (rollback) announce(change, {reason, goodAt, rolledBackIn: rollback.revision})
  }, shown.signal)
  const checkAgain = coalesce(async () => {
    const now = await loadInstances(ns, revision).catch(ignoreOutage)
    if (!now?.known || !element.isConnected) return
    const {hasPassed, progress} = assess(change, now)
    if (!hasPassed) return
    element.remove()
    if (newest === revision) toast(change.summary, '. ', progress)
  }, 1000)
  if (!replacedIn) on('failures', checkAgain, shown.signal)
  try {
    await pollFailures() // an earlier poll may have a verdict from before the failure
  } finally {
    on('failures', draw, shown.signal)
    draw()
  }
}

let newest // the revision whose progress the toast shows

/**
 * Reports the progress of a change until it has reached every instance, or has failed. Each change
 * has its own watch.
 * @param {SavedChange} change
 */
export async function trackRollout(change) {
  const {ns, revision, before, summary} = change
  newest = revision
  const hasGroups = before.groups.length > 0 || before.lockedOut.some(group => group.expired)
  if (!hasGroups && !before.others.some(isAwaited)) return
  let reported, wasGone = 0, graceStart = Date.now(), finishedAt = 0
  const report = text => {
    if (newest === revision && text !== reported) toast(summary, '. ', text)
    reported = text
  }

  // After the rollout, the watch continues for as long as the toast claims success.
  const start = Date.now(), isOver = () => Date.now() > (finishedAt ? finishedAt + toastDuration : start + maxWatch)
  for (; !isOver(); await sleep(Date.now() - start < 60e3 ? 1000 : 5000)) {
    const now = await loadInstances(ns, revision).catch(() => null)
    if (!now?.known) { // the node may be restarting, or the leader changing
      graceStart = Date.now()
      continue
    }
    const {progress, gone, failure, isInProgress} = assess(change, now)
    if (gone.length > wasGone || now.unreadNodes?.length) graceStart = Date.now()
    wasGone = gone.length
    const mayReturn = gone.length > 0 && Date.now() - graceStart < gracePeriod
    if (failure && !(failure.mayRecover && (mayReturn || isInProgress))) {
      if (newest === revision) fill($('toast'))
      return announce(change, failure, now.replacedIn)
    }
    report(gone.length && !mayReturn ? `${progress}. Gone: ${listNames(gone)}` : progress)
    if (isInProgress || mayReturn) continue
    finishedAt ||= Date.now()
  }
}
