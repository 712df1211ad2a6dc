// Polls the rollouts of all namespaces, and renders those that have failed or paused.

import {changeLines, changesOf, concernedLayers, conclusionOf, isStopped, mayBlameChange,
  reasonLines} from './verdict.js'
import {loadRollouts, outside} from './programs.js'
import {isConfigEvent, ignoreOutage} from './store.js'
import {quiet, configPath, send, getAll, findNote} from './api.js'
import {button} from './components.js'
import {state, on, emit, canWrite} from './state.js'
import {recipientsKey} from './services.js'
import {h, coalesce} from './dom.js'

/** @typedef {import('./verdict.js').Verdict} Verdict */

const firstChanges = new Map() // by namespace@revision

/** Returns the first change to a namespace after revision since, as a list of at most one. */
async function firstChange(ns, since, until) {
  if (!since || since >= until) return []
  if (!firstChanges.has(`${ns}@${since}`)) {
    const events = (await getAll('/audit/' + ns, {since, until, 'omit-values': true}))
      .filter(event => isConfigEvent(event) && event.key !== recipientsKey)
    if (!events.length) return []
    const {revision, actor} = events.at(-1)
    const keys = events.filter(event => event.revision === revision).map(({key}) => key).sort()
    firstChanges.set(`${ns}@${since}`, [{revision, actor, keys}])
  }
  return firstChanges.get(`${ns}@${since}`)
}

/** Derives the failures of applications that the leader does not judge from their failed reports. */
function failuresOfReports(reports) {
  const applications = Map.groupBy(reports, ({actor, name}) => JSON.stringify([actor, name.split('@')[0]]))
  return Promise.all([...applications.values()].map(async reports => {
    const layers = await Promise.all([...Map.groupBy(reports, ({namespace}) => namespace)]
      .map(async ([namespace, reports]) => {
        const goodAt = Math.max(...reports.map(({revision}) => revision))
        const seen = Math.max(...reports.map(({seen}) => seen))
        return {namespace, goodAt, failed: await firstChange(namespace, goodAt, seen).catch(ignoreOutage)}
      }))
    const [{actor, name, reason}] = reports.toSorted((a, b) => a.id.localeCompare(b.id))
    const command = name.split('@')[0]
    return {state: 'failed', actor, command, reason: `${name} failed${reason && ': ' + reason}`, layers}
  }))
}

/** @param {Verdict} failure */
const blamedLayers = ({layers}) => layers.filter(layer => changesOf(layer).length)

/**
 * Polls the rollouts and the instances of all namespaces. Every node is asked, so this can be slow.
 * Only the pages that show a status need the instances that have not failed.
 */
export const pollFailures = coalesce(async () => {
  const showsStatus = ['home', 'service', 'namespace'].includes(state.route.view)
  const query = {state: !showsStatus && 'failed', limit: 10000, stale: true}
  const [rollouts, response] = await Promise.all([
    loadRollouts().catch(ignoreOutage), send({path: '/programs', query}, quiet).catch(ignoreOutage),
  ])
  if (!response || !rollouts?.known) {
    state.rollouts.known = false
    return emit('failures')
  }
  const reports = outside(rollouts.lockedOut, response.body.items), groups = rollouts.items
  const all = [
    ...groups.filter(isStopped),
    ...await failuresOfReports(outside(groups, reports.filter(({state}) => state === 'failed'))),
  ]
  // One change can break several applications.
  const subjectOf = failure => JSON.stringify([failure.state, failure.hiddenChanges && failure.command,
    concernedLayers(failure).map(layer => [layer.namespace, changesOf(layer).map(({revision}) => revision)])])
  all.sort((a, b) => a.state.localeCompare(b.state)) // failed before paused
  state.failures = [...Map.groupBy(all, subjectOf).values()].map(same =>
    ({...same[0], namespaces: same.flatMap(({layers}) => layers.map(({namespace}) => namespace))}))
  state.rollouts = rollouts
  state.instances = Map.groupBy(reports, ({namespace}) => namespace)
  emit('failures')
})

on('status', () => state.health.isSilent && emit('failures')) // a poll would take longer to time out

/** Returns the failures of the applications that use a namespace. */
export const failuresIn = ns => state.failures.filter(({namespaces}) => namespaces.includes(ns))

/** Returns the leader's last rollback in a namespace, if that is at most an hour old. */
export const lastRollbackIn = ns => state.rollouts.rollbacks.findLast(({namespace}) => namespace === ns)

export const namespacesOf = failure => concernedLayers(failure).map(({namespace}) => namespace)

/** Renders what the reader of a failure must know first. @param {Verdict} failure */
export function failureConclusion(failure) {
  const {state, command} = failure, where = namespacesOf(failure).join(', ')
  const title = where ? `Rollout ${state} in ${where}.` : `Rollout to ${command} ${state}.`
  return [h('b', title), ' ', conclusionOf(failure)]
}

/**
 * Builds the request that returns the keys of a failed change to their last good values. If they
 * already have those, a later change failed too, so it restores every key that differs.
 * @param {import('./verdict.js').Layer} layer
 */
export async function lastGoodRequest(layer) {
  const from = `${layer.namespace}@${layer.goodAt}`, path = configPath(layer.namespace)
  const suspects = new Set(changesOf(layer).flatMap(({keys}) => keys))
  const differing = (await getAll(path, {diff: from})).map(({key}) => key)
  const keys = differing.filter(key => suspects.has(key) && key !== recipientsKey)
  return {method: 'PUT', path, query: {from, key: keys.length < differing.length ? keys : []}}
}

/** Returns why a dry run of that request fails: '' if it succeeds, and null if it has no effect. */
async function whyNotRestorable(layer) {
  try {
    const request = await lastGoodRequest(layer)
    const {body} = await send({...request, query: {...request.query, 'dry-run': true}}, quiet)
    const skipped = findNote(body, 'plaintext-skipped')?.keys
    return skipped ? `${skipped.slice(0, 5).join(', ')} would revert to plaintext, so enter the old value as a secret`
      : body.items.length ? '' : body.notes?.[0] ?? null
  } catch (error) {
    if (![404, 409, 410, 413, 422].includes(error.status)) throw error
    return error.detail
  }
}

// The results of whyNotRestorable by namespace@revision. Any change outdates them, because it may be
// one to a validation rule.
const dryRuns = new Map()
on('changes', events => {
  const changed = new Set(events.map(({namespace}) => namespace))
  for (const [ref, dryRun] of dryRuns) {
    if (changed.has(ref.split('@')[0])) dryRuns.delete(ref)
    else dryRun.isOutdated = true
  }
})

/**
 * Offers to restore a layer once a dry run has shown that this works. That reads the namespace, so
 * call it only for what the user has opened.
 */
function restoreOffer(layer, namesNamespace) {
  const {namespace, goodAt} = layer, ref = `${namespace}@${goodAt}`
  if (!dryRuns.has(ref)) dryRuns.set(ref, {obstacle: null, isOutdated: true, at: 0})
  const dryRun = dryRuns.get(ref), {obstacle} = dryRun
  if (dryRun.isOutdated && Date.now() - dryRun.at > 3000) {
    Object.assign(dryRun, {isOutdated: false, at: Date.now()})
    whyNotRestorable(layer).then(obstacle => {
      dryRun.obstacle = obstacle
      emit('failures')
    }, () => { dryRun.isOutdated = true }) // a later poll tries again
  }
  const label = 'Restore the last good settings', full = `${label} of ${namespace}`
  if (obstacle === null) return null
  if (obstacle) return h('p', `The last good settings of ${namespace} cannot be restored: ${obstacle}.`)
  return button(namesNamespace ? full : label, () => emit('restore', layer),
    {kind: 'small', 'aria-label': full, title: `As of revision ${goodAt}`})
}

/** Renders the changes and the reason of a failure, and a row of its actions. @param {Verdict} failure */
export function failureDetails(failure, ...actions) {
  const blamed = mayBlameChange(failure) ? blamedLayers(failure) : []
  const offers = blamed.filter(({namespace, goodAt}) => goodAt && canWrite(namespace))
    .map(layer => restoreOffer(layer, blamed.length > 1))
  return [changeLines(failure), reasonLines(failure), h('div.row', offers, actions)]
}
