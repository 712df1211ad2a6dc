// Failed rollouts: finding them, and the notice that describes one.

import {loadRollouts, outside} from './programs.js'
import {isConfigEvent, ignoreOutage} from './store.js'
import {quiet, send, getAll} from './api.js'
import {button, linkButton, revisionLink} from './components.js'
import {state, emit, canWrite, viewHref} from './state.js'
import {recipientsKey} from './services.js'
import {count, mono} from './format.js'
import {h, coalesce} from './dom.js'

/**
 * @typedef {object} FailedLayer
 * @property {string} namespace
 * @property {number} goodAt  the revision of its last good settings, or 0
 * @property {{revision: number, actor: string, keys: string[]}[]} [failed]  the revisions that failed first
 *
 * @typedef {object} Failure  A group in GET /rollouts, or the equivalent for other applications.
 * @property {string} state   failed or paused
 * @property {string} actor   of the instances
 * @property {string} reason
 * @property {FailedLayer[]} layers  those that the user can read
 * @property {string} [kept]  why the leader did not roll the change back
 */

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
    return {state: 'failed', actor, reason: `${name} failed${reason && ': ' + reason}`, layers}
  }))
}

/** @param {Failure} failure */
const blamedLayers = ({layers}) => layers.filter(({failed}) => failed?.length)

/** Polls the failures of all namespaces. Every node is asked, so this can be slow. */
export const pollFailures = coalesce(async () => {
  const [rollouts, response] = await Promise.all([
    loadRollouts().catch(ignoreOutage),
    send({path: '/programs', query: {state: 'failed', limit: 10000, stale: true}}, quiet).catch(ignoreOutage),
  ])
  if (!response || !rollouts?.known) return
  const reports = outside(rollouts.lockedOut, response.body.items), groups = rollouts.items
  const all = [
    ...groups.filter(({state}) => ['failed', 'paused'].includes(state)),
    ...await failuresOfReports(outside(groups, reports)),
  ]
  // One change can break several applications.
  const causeOf = failure => JSON.stringify(!blamedLayers(failure).length ? failure.layers.map(layer => layer.namespace)
    : blamedLayers(failure).map(({failed}) => failed.map(({revision}) => revision)))
  state.failures = [...Map.groupBy(all, causeOf).values()].map(same =>
    ({...same[0], namespaces: same.flatMap(({layers}) => layers.map(({namespace}) => namespace))}))
  state.failedInstances = Map.groupBy(reports, ({namespace}) => namespace)
  emit('failures')
})

/** Returns the failures of the applications that use a namespace. */
export const failuresIn = ns => state.failures.filter(({namespaces}) => namespaces.includes(ns))

const asSentence = text => text.length > 160 ? text.slice(0, 160) + '…' : text + '.'

/**
 * Returns the text and the buttons of a failure's notice.
 * @param {Failure} failure
 */
export function describeFailure(failure) {
  const blamed = blamedLayers(failure), namespaces = (blamed.length ? blamed : failure.layers).map(l => l.namespace)
  const describe = ns => ({revision, actor, keys}) => [
    'Revision ', revisionLink(ns, revision), blamed.length > 1 && ' of ' + ns, actor && ' by ' + actor,
    keys?.length > 0 && [' changed ', mono(keys.slice(0, 5).join(', '))],
    keys?.length > 5 && ` and ${count(keys.length - 5, 'other key')}`, '. ',
  ]
  const text = [
    h('b', `Rollout ${failure.state} in ${namespaces.join(', ')}. `),
    blamed.map(({namespace, failed}) => failed.map(describe(namespace))),
    `Reported by API key ${failure.actor}: ${asSentence(failure.reason)}`,
    failure.kept && ` Not rolled back: ${failure.kept}.`,
  ]
  const restore = layer => {
    const label = 'Restore the last good settings', full = `${label} of ${layer.namespace}`
    return button(blamed.length > 1 ? full : label, () => emit('restore', layer),
      {kind: 'small', 'aria-label': full, title: `As of revision ${layer.goodAt}`})
  }
  const actions = [
    blamed.filter(({namespace, goodAt}) => goodAt && canWrite(namespace)).map(restore),
    linkButton('Details', viewHref('applications', namespaces[0]),
      {kind: 'small', 'aria-label': 'Details of the applications in ' + namespaces[0]}),
  ]
  return {tone: failure.state === 'paused' ? 'warning' : 'danger', text, actions}
}
