// Polls the rollouts of all namespaces, and renders the outages and those that have failed or paused.

import {changeLines, changesOf, concernedLayers, conclusionOf, describeChange, mayBeCausedByChange,
  needsAttention} from './verdict.js'
import {loadOverview, layerOf, outside} from './programs.js'
import {isConfigEvent, ignoreOutage} from './store.js'
import {quiet, configPath, previewWrite, get, getAll, findNote, ifMissing} from './api.js'
import {badge, button} from './components.js'
import {state, on, emit, canEdit, canWrite} from './state.js'
import {isRollbackComment, recipientsKey} from './services.js'
import {ago} from './format.js'
import {h, coalesce} from './dom.js'

/** @typedef {import('./verdict.js').Verdict} Verdict */

const changesSetting = event => isConfigEvent(event) && event.key !== recipientsKey

/** Returns the change that one of some events belongs to. */
const changeOf = ({revision, actor, timestamp, comment}, events) => ({
  revision, actor, timestamp, comment,
  keys: events.filter(event => event.revision === revision).map(({key}) => key).sort(),
})

const firstChanges = new Map() // by namespace@revision

/** Returns the first change to a namespace after revision since, as a list of at most one. */
async function firstChange(ns, since, until) {
  if (!since || since >= until) return []
  if (!firstChanges.has(`${ns}@${since}`)) {
    const events = (await getAll('/audit/' + ns, {since, until, 'omit-values': true})).filter(changesSetting)
    if (!events.length) return []
    firstChanges.set(`${ns}@${since}`, [changeOf(events.at(-1), events)])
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
const changedLayers = ({layers}) => layers.filter(layer => changesOf(layer).length)

/** Polls the rollouts and instances of all namespaces. Every node is asked, so this can be slow. */
export const pollFailures = coalesce(async () => {
  const overview = await loadOverview().catch(ignoreOutage), rollouts = overview?.rollouts
  if (!rollouts?.known) {
    state.rollouts.known = false
    return emit('failures')
  }
  const reports = outside(rollouts.lockedOut, overview.reports), groups = rollouts.items
  const all = [
    ...groups.filter(needsAttention),
    ...await failuresOfReports(outside(groups, reports.filter(({state}) => state === 'failed'))),
  ]
  // One change can break several applications.
  const subjectOf = failure => JSON.stringify([failure.state, failure.hiddenChanges && failure.command,
    failure.outage && [failure.actor, failure.idPrefix],
    concernedLayers(failure).map(layer => [layer.namespace, changesOf(layer).map(({revision}) => revision)])])
  const urgency = ({outage, state}) => outage ? 0 : state === 'failed' ? 1 : 2
  all.sort((a, b) => urgency(a) - urgency(b))
  state.failures = [...Map.groupBy(all, subjectOf).values()].map(same =>
    ({...same[0], namespaces: same.flatMap(({layers}) => layers.map(({namespace}) => namespace))}))
  state.rollouts = rollouts
  state.instances = Map.groupBy(reports, ({namespace}) => namespace)
  emit('failures')
})

on('status', () => state.health.isSilent && emit('failures')) // a poll would take longer to time out

/** Returns the failures of the applications that use a namespace. */
export const failuresIn = ns => state.failures.filter(({namespaces}) => namespaces.includes(ns))

/** Returns the keys of a namespace whose changes are stored, but are held up by a failure. */
function undeliveredKeys(ns) {
  const layers = state.rollouts.items.filter(needsAttention).map(group => layerOf(group, ns))
  return new Set(layers.flatMap(layer => layer?.changes ?? []).flatMap(({keys}) => keys))
}

/** Returns a function that reports whether a key is undelivered. onChange is called when that set changes. */
export function watchUndelivered(ns, signal, onChange) {
  let keys = undeliveredKeys(ns)
  on('failures', () => {
    const before = keys
    keys = undeliveredKeys(ns)
    if (String([...before]) !== String([...keys])) onChange()
  }, signal)
  return key => keys.has(key)
}

export const undeliveredBadge = () => badge('Not rolled out', 'warning')

/** Returns the leader's last rollback in a namespace, if that is at most an hour old. */
export const lastRollbackIn = ns => state.rollouts.rollbacks.findLast(({namespace}) => namespace === ns)

/** Returns the namespaces of a failure. For an outage, that is the last layer: usually the service's own. */
export function namespacesOf(failure) {
  const layers = failure.outage ? failure.layers.slice(-1) : concernedLayers(failure)
  return layers.map(({namespace}) => namespace)
}

/** Renders what the reader of a failure must know first. @param {Verdict} failure */
export function failureConclusion(failure) {
  const {state, command, outage} = failure, where = namespacesOf(failure).join(', ')
  const title = where ? `Rollout ${state} in ${where}.` : `Rollout to ${command} ${state}.`
  return [h('b', outage ? `Outage in ${where}.` : title), ' ', conclusionOf(failure)]
}

/** @type {Map<string, {isLoaded?: boolean, change?: any}>} */
const latestChanges = new Map() // by namespace
on('reset', () => latestChanges.clear())
on('changes', events => { for (const {namespace} of events.filter(changesSetting)) latestChanges.delete(namespace) })

async function loadLatestChange(ns) {
  const entry = {}
  latestChanges.set(ns, entry)
  try {
    const response = await get('/audit/' + ns, {limit: 1000, 'omit-values': true}, quiet).catch(ifMissing(null))
    const events = response?.body.items.filter(changesSetting) ?? []
    Object.assign(entry, {isLoaded: true, change: events.length ? changeOf(events[0], events) : null})
    emit('failures')
  } catch (error) {
    ignoreOutage(error)
    latestChanges.delete(ns) // a later poll tries again
  }
}

/** Renders the latest change in any readable layer of a group, unless its verdict lists that. @param {Verdict} group */
function latestChangeLine({layers}) {
  for (const {namespace} of layers) if (!latestChanges.has(namespace)) loadLatestChange(namespace)
  const all = layers.map(layer => ({layer, ...latestChanges.get(layer.namespace)}))
  if (!all.every(({isLoaded}) => isLoaded)) return null
  const [latest] = all.filter(({change}) => change).sort((a, b) => b.change.revision - a.change.revision)
  if (!latest) return null
  const {layer, change} = latest, isListed = changesOf(layer).some(({revision}) => revision === change.revision)
  return !isListed && h('p.latest', 'Latest change: revision ',
    describeChange(layer.namespace, change, layers.length > 1), ' ', ago(change.timestamp),
    isRollbackComment(change.comment) && ', as a rollback', '.')
}

/** Renders the changes that may have to do with a failure. @param {Verdict} failure */
export const causeLines = failure => [changeLines(failure), failure.outage && latestChangeLine(failure)]

/**
 * Builds the request that returns the keys of a failed change to their last good values. If they
 * already have those, a later change failed too, so it restores every key that differs.
 * @param {import('./verdict.js').Layer} layer
 */
export async function lastGoodRequest(layer) {
  const from = `${layer.namespace}@${layer.goodAt}`, path = configPath(layer.namespace)
  const candidates = new Set(changesOf(layer).flatMap(({keys}) => keys))
  const differing = (await getAll(path, {diff: from})).map(({key}) => key)
  const keys = differing.filter(key => candidates.has(key) && key !== recipientsKey)
  return {method: 'PUT', path, query: {from, key: keys.length < differing.length ? keys : []}}
}

/** Returns why a dry run of that request fails: '' if it succeeds, and null if it has no effect. */
async function whyNotRestorable(layer) {
  try {
    const {body} = await previewWrite(layer.namespace, await lastGoodRequest(layer), quiet)
    const skipped = findNote(body, 'plaintext-skipped')?.keys
    return skipped ? `${skipped.slice(0, 5).join(', ')} would revert to plaintext, so enter the old value as a secret`
      : body.items.length ? '' : body.notes?.[0] ?? null
  } catch (error) {
    if (![403, 404, 409, 410, 413, 422].includes(error.status)) throw error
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
export function restoreOffer(layer, namesNamespace) {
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
  // patch keeps an element that looks the same, with its handler, so an attribute tells the offers apart.
  const subject = JSON.stringify([!!layer.refused, changesOf(layer).map(({revision}) => revision)])
  return button(namesNamespace ? full : label, () => emit('restore', layer),
    {kind: 'small', 'aria-label': full, title: `As of revision ${goodAt}`, 'data-subject': subject})
}

function deliverOffer({namespace}, namesNamespace) {
  const full = 'Deliver now: ' + namespace
  return button(namesNamespace ? full : 'Deliver now', () => emit('deliver', namespace),
    {kind: 'small', 'aria-label': full, title: 'Review the pending changes, and skip their rollout'})
}

/**
 * Returns the layers of a failure that the user can try to restore. A change that skipped its rollout
 * counts as good, so the settings from before it take the place of those.
 * @param {Verdict} failure
 */
export function restorableLayers(failure) {
  const refusing = failure.layers.filter(({refused}) => refused?.length)
    .map(({namespace, refused}) => ({namespace, refused, goodAt: refused[0].revision - 1}))
  const failedEarlier = failure.layers.filter(({blamed}) => blamed?.length && failure.state !== 'failed')
    .map(({namespace, blamed, goodAt}) => ({namespace, failed: blamed, goodAt}))
  const candidates = mayBeCausedByChange(failure) ? changedLayers(failure) : refusing.length ? refusing : failedEarlier
  return candidates.filter(({namespace, goodAt}) => goodAt && canEdit(namespace))
}

/** @param {Verdict} failure */
export const restoreOffers = failure =>
  restorableLayers(failure).map(layer => restoreOffer(layer, changedLayers(failure).length > 1))

/** Offers to deliver the changes that a pause or an outage holds up. @param {Verdict} failure */
function deliverOffers(failure) {
  const isPending = ({namespace, changes = []}) => changes.length > 0 && state.namespaces.has(namespace)
  const pending = failure.state === 'failed' ? [] : failure.layers.filter(isPending)
  return pending.map(layer => canWrite(layer.namespace) ? deliverOffer(layer, pending.length > 1)
    : h('p.hint', `An admin of ${layer.namespace} can deliver its changes immediately.`))
}

/** Renders a row with what the user can do about a failure, and more actions. @param {Verdict} failure */
export const failureActions = (failure, ...actions) =>
  h('div.row', deliverOffers(failure), restoreOffers(failure), actions)
