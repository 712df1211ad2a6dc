// Follows the rollout of a change that this tab saved, and rolls it back if the user asked for that.

import {pollFailures, failuresIn} from './failures.js'
import {loadInstances, listNames, layerOf, isMemberOf, isRolling, outside} from './programs.js'
import {tally, isAwaited} from './rollout.js'
import {quiet, configPath, send} from './api.js'
import {changeLink, toast, lastingToast, toastDuration} from './components.js'
import {state, on} from './state.js'
import {rollbackComment} from './services.js'
import {count} from './format.js'
import {$, fill, sleep} from './dom.js'

/**
 * @typedef {object} SavedChange
 * @property {string} ns
 * @property {number} revision
 * @property {{key: string, from: ?{revision?: number}}[]} rows
 * @property {any} before  the result of loadInstances before the save
 * @property {boolean} isGuarded  whether to roll it back if it fails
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
 * goodAt, the revision of the last good settings, only if the change deserves a rollback.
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
  const awaited = group => Math.max(group.size, formerSize(group)) - starting(group)
  const total = others.total + sum([...now.groups, ...vanished], awaited)
  const isUnaffected = item => isAwaited(item) && item.unaffectedSince < revision && revision <= item.seen
  const unaffected = Math.min(now.items.filter(isUnaffected).length, updated)
  const failing = sum(now.groups, ({delivery}) => delivery?.failing ?? 0)
  const progress = [
    total > 0 && `${updated - unaffected} of ${count(total, 'instance')} updated`,
    unaffected > 0 && `${unaffected} unaffected, as when a later layer overrides the change`,
    failing > 0 && `${failing} failing`,
    now.replacedIn && updated < total && `Revision ${now.replacedIn} has changed its settings again`,
    others.deferred.length > 0 && `Applies on next start: ${listNames(others.deferred)}`,
  ].filter(Boolean).join('. ')

  const outcomeOf = group => (group.delivery ?? group).outcome // a skipped rollout has a delivery
  const isInProgress = others.isInProgress ||
    now.groups.some(group => ['pending', 'inconclusive'].includes(outcomeOf(group)))
  const group = now.groups.find(group => outcomeOf(group) === 'failed')
  let failure
  if (group) {
    const {goodAt, rolledBackIn} = layerOf(group, ns)
    failure = {
      reason: `reported by API key ${group.actor}: ${group.delivery?.reason || group.lastFailure || group.reason}`,
      rolledBackIn: rolledBackIn > revision && rolledBackIn,
      goodAt: goodAt < revision && goodAt, // or someone has fixed it already
    }
  } else if (others.failed.length || others.isHarmful) {
    // Any reader can send a report, and the text may become a comment, so it starts with the API keys.
    const culprits = others.failed.length ? others.failed : others.gone
    const actors = [...new Set(culprits.map(({actor}) => actor))].sort().join(', ')
    failure = {
      reason: `reported by API key ${actors}: ${describeReports(others.failed, others.gone)}`,
      goodAt: others.isHarmful && Math.min(...culprits.map(item => item.revision || revision - 1), revision - 1),
      mayRecover: !others.failed.length,
    }
  }
  return {progress, gone, failure, isInProgress}
}

/**
 * Gives the keys of a change their last good values, unless they have been modified since. It
 * returns the response.
 * @param {SavedChange} change
 */
async function rollBack({ns, revision, rows}, {reason, goodAt}) {
  const put = (query, headers) => send({method: 'PUT', path: configPath(ns), query, headers}, quiet)
  const comment = (rollbackComment + reason).slice(0, 500)
  if (rows.every(({from}) => !(from?.revision > goodAt))) return (await put({undo: revision, comment})).body

  // The change replaced values that had not passed either, so an undo would restore those.
  const from = `${ns}@${goodAt}`, written = new Set(rows.map(({key}) => key))
  for (let attempt = 1; ; attempt++) {
    const {body, headers} = await put({from, 'dry-run': true})
    const key = body.items.filter(row => written.has(row.key) && (row.from?.revision ?? revision) === revision)
      .map(row => row.key)
    if (!key.length) return body
    try {
      return (await put({from, key, comment}, {'If-Match': headers.get('ETag')})).body
    } catch (error) {
      if (error.status !== 412 || attempt === 5) throw error
    }
  }
}

const rolledBack = (ns, revision) => ['It was rolled back in ', changeLink(ns, revision), '.']

/** Rolls a failed change back, and describes what became of it. @param {SavedChange} change */
async function settle(change, failure) {
  try {
    const {revision, changed, left = [], notes = []} = await rollBack(change, failure)
    const skipped = left.length > 0 && ` Modified since, and left alone: ${left.join(', ')}.`
    return changed && revision ? [rolledBack(change.ns, revision), skipped]
      : `Nothing was rolled back: ${notes.join('; ') || 'its settings have been modified since'}.`
  } catch ({detail}) {
    return `It could not be rolled back: ${detail}.`
  }
}

/**
 * Tells the author that a change has failed, unless the page says so. outcome is what this tab has
 * done about it, if anything.
 */
async function announce({ns, revision}, {reason, rolledBackIn}, outcome) {
  await pollFailures()
  const subject = ['Revision ', changeLink(ns, revision), ` of ${ns} failed`]
  if (rolledBackIn) {
    const element = lastingToast(subject, '. ', rolledBack(ns, rolledBackIn)), shown = new AbortController()
    const yieldToPage = () => setTimeout(() => { // once the side panel has opened or closed
      if (state.route.ns !== ns || !$('rollback')?.checkVisibility({visibilityProperty: true})) return
      element.remove()
      shown.abort()
    })
    on('route', yieldToPage, shown.signal)
    yieldToPage()
  } else if (outcome || !failuresIn(ns).length) {
    lastingToast(subject, `, ${reason}. `, outcome || 'It was not rolled back.')
  }
}

let newest // the revision whose progress the toast shows

/**
 * Reports the progress of a change until it has reached every instance, or has failed. Each change
 * has its own watch.
 * @param {SavedChange} change
 */
export async function trackRollout(change) {
  const {ns, revision, before} = change
  newest = revision
  if (!before.groups.length && !before.others.some(isAwaited)) return
  let reported, wasGone = 0, graceStart = Date.now(), finishedAt = 0
  const report = text => {
    if (newest === revision && text !== reported) toast('Saved as ', changeLink(ns, revision), '. ', text)
    reported = text
  }
  const stopGuarding = () => {
    if (change.isGuarded) state.guardedChanges--
    change.isGuarded = false
  }
  if (change.isGuarded) state.guardedChanges++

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
      const outcome = !failure.rolledBackIn && change.isGuarded && failure.goodAt && await settle(change, failure)
      stopGuarding()
      if (newest === revision) fill($('toast'))
      return announce(change, failure, outcome)
    }
    report(gone.length && !mayReturn ? `${progress}. Gone: ${listNames(gone)}` : progress)
    if (isInProgress || mayReturn) continue
    finishedAt ||= Date.now()
    stopGuarding()
  }
  if (change.isGuarded) {
    lastingToast('Revision ', changeLink(ns, revision), ` of ${ns} is still rolling out after an hour. `,
      'This tab will no longer roll it back.')
  }
  stopGuarding()
}
