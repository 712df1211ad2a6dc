// Puts the leader's verdict on a group into words and a progress bar. It decides nothing. Only
// reasonLines and groupName speak of the leader, flags, roles and API keys, so they go behind Details.

import {plainMessage} from './messages.js'
import {badge, changeLink, icon} from './components.js'
import {ago, count, listKeys, mono, number} from './format.js'
import {h} from './dom.js'

/**
 * @typedef {{revision: number, actor: string, keys: string[]}} Change
 *
 * @typedef {object} Layer
 * @property {string} namespace
 * @property {number} goodAt       the revision of its last good settings, or 0
 * @property {number} [target]     the revision that the group has, or is rolling out
 * @property {Change[]} [changes]  that are being rolled out
 * @property {Change[]} [failed]   that failed first
 * @property {Change[]} [blamed]   that the group has rejected or lost an instance to, and that are still stored
 * @property {Change[]} [refused]  that skipped their rollout, and that an instance cannot run
 * @property {string} [detail]     why its settings were invalid
 *
 * @typedef {object} Verdict  A group in GET /rollouts, or the equivalent for other applications.
 * @property {string} state
 * @property {string} actor     of the instances
 * @property {string} command
 * @property {Layer[]} layers   those that the user can read
 * @property {string} [cause]   the code for reason
 * @property {string} [reason]  if paused or failed
 * @property {string} [kept]    why the leader did not roll the change back
 * @property {boolean} [hiddenChanges]  whether a layer that the user cannot read has changed
 * @property {string[]} [allLayers]     omitted if the user cannot read one of them
 * @property {boolean} [outage]         whether the group is down, or no member passes its probe
 * @property {boolean} [expired]        whether it is locked out because its credential has expired
 * @property {string} [idPrefix]
 * @property {number} [size]
 * @property {number} [failing]         how many members fail their probe
 * @property {string} [failingReason]
 * @property {{id: string, name: string, state: string}[]} [members]  the first ones
 * @property {Record<string, number>} [tally]  of all members, by state
 */

const states = {
  failed: ['Rollout failed', 'danger'], paused: ['Paused', 'warning'], 'locked-out': ['Locked out', 'warning'],
  'in-progress': ['Rolling out', 'info'], 'rolled-back': ['Rolled back', 'warning'],
  complete: ['Up to date'], // not green, because the instances may all be failing
}
export const toneOf = state => states[state]?.[1]
/** @param {Verdict} verdict */
export const failureTone = ({state, outage}) => outage ? 'danger' : toneOf(state)
export const stateBadge = state => badge(states[state]?.[0] ?? state, toneOf(state))

/** The tone of each state of a member, in the order of the progress bar. */
export const memberTones = {passed: 'success', trying: 'info', failed: 'danger', waiting: ''}

export const isStopped = ({state}) => ['failed', 'paused'].includes(state)

/** @param {Verdict} verdict */
export const needsAttention = verdict => isStopped(verdict) || !!verdict.outage

/** @param {Verdict} verdict */
export const isDown = ({size, cause}) => size === 0 || cause === 'down'

// What each cause means for the reader, and whether restoring the last good settings may help.
/** @type {Record<string, [string, boolean]>} */
const causes = {
  'all-lost': ['The change may have stopped every instance.', true],
  'instance-failed': ['One instance fails with settings that the others run.', true],
  down: ['No instance has stayed up.', false],
  lost: ['An instance was lost. Start or restart one to continue.', true],
  'unrelated-failure': ['An instance fails without the change too. The rollout resumes once it recovers.', false],
  'slow-start': ['The change is not the cause. An instance needs more time to start.', false],
  'not-tried': ['An instance could not try the change.', false],
  'none-healthy': ['No instance passes its health check.', true],
  stalled: ['An instance is holding it up.', true],
  'cannot-store': ['The change is not the cause. Confman cannot store the rollout.', false],
}

/**
 * Rewords the reason of an instance for someone who does not know the flags of "confman run". Instances
 * of every release send it as text. Nothing depends on a match, and any other text stays as it is.
 */
export const plainReason = text => plainMessage(text)
  .replace(/-probe failed: ([^;]*)/, (_, why) => `health check failed (${why.replace('HTTP status', 'HTTP')})`)
  .replace('-probe', 'health check')
  .replace('-validate', 'file check')
  .replace(/^(health|file) check/, name => name[0].toUpperCase() + name.slice(1))

const changedKeys = ({layers}) => layers.flatMap(changesOf).flatMap(({keys}) => keys)
export const firstFailedKeys = ({layers}) => layers.flatMap(({blamed = []}) => blamed).flatMap(({keys}) => keys)

/** @type {(verdict: Verdict) => [string, boolean]} */
function meaningOf(verdict) {
  const {state, cause, kept, size, layers} = verdict, hasChanges = layers.some(layer => changesOf(layer).length)
  const refused = layers.flatMap(layer => layer.refused ?? []).flatMap(({keys}) => keys)
  if (refused.length) {
    return [`An instance cannot run the change to ${listKeys(refused, 2)}. Undo it, and skip the rollout again.`, false]
  }
  if (cause === 'rejected' && !concernedLayers(verdict).length) {
    return ['The change is in a layer that you cannot read.', false]
  }
  if (cause === 'rejected' && !kept && size > 0) return ['The change is being rolled back.', false]
  if (cause === 'rejected') {
    const keys = changedKeys(verdict)
    return [`The change${keys.length ? ' to ' + listKeys(keys, 2) : ''} was not rolled back. Fix or undo it.`, true]
  }
  const isOnTrial = state === 'in-progress' // during an outage, so it may be the cure
  return causes[cause] ?? [hasChanges ? 'A change may be the cause.' : 'An instance needs attention.', !isOnTrial]
}

/** Describes an outage, and what it means for any change. @param {Verdict} verdict */
function describeOutage(verdict) {
  const {state, command, layers} = verdict, failedKeys = new Set(firstFailedKeys(verdict))
  const pending = layers.flatMap(({changes = []}) => changes).flatMap(({keys}) => keys)
  const keys = [...changedKeys(verdict), ...pending].filter(key => !failedKeys.has(key))
  const outage = `No instance of ${command} ${isDown(verdict) ? 'has stayed up' : 'passes its health check'}.`
  if (state === 'failed') return `${outage} ${meaningOf(verdict)[0]}`
  return keys.length ? `${outage} The change to ${listKeys(keys, 2)} has not been rolled out.` : outage
}

/** Describes what holds a group up, and any earlier failure that this would hide. @param {Verdict} verdict */
export function conclusionOf(verdict) {
  const {state, cause, outage} = verdict, keys = firstFailedKeys(verdict)
  const conclusion = outage ? describeOutage(verdict) : meaningOf(verdict)[0]
  const mentionsFailure = state === 'failed' || cause === 'lost' && !outage
  if (mentionsFailure || !keys.length) return conclusion
  return `${conclusion} The change to ${listKeys(keys, 2)} failed earlier, and is still stored.`
}

export const mayBeCausedByChange = verdict => meaningOf(verdict)[1]

/** Returns the changes that a verdict is about in one layer. @type {(layer: Layer) => Change[]} */
export const changesOf = ({refused = [], failed, changes}) => [...refused, ...failed ?? changes ?? []]

/** Returns the readable layers that have changed, or all if no layer has. @param {Verdict} verdict */
export function concernedLayers({layers, hiddenChanges}) {
  const changed = layers.filter(layer => changesOf(layer).length)
  return changed.length || hiddenChanges ? changed : layers
}

/** @type {(ns: string, change: Change, namesNamespace: boolean) => any[]} */
export const describeChange = (ns, {revision, actor, keys}, namesNamespace) =>
  [changeLink(ns, revision), namesNamespace && ' of ' + ns, ' by ', h('b', actor), ' changed ', mono(listKeys(keys))]

/** Renders a line for each change of a verdict. @param {Verdict} verdict */
export const changeLines = ({layers}) => layers.map(layer => changesOf(layer).map(change =>
  h('p', 'Revision ', describeChange(layer.namespace, change, layers.length > 1), '.')))

export const groupName = ({command, actor}) => `${command} (API key ${actor})`

/** Renders who reports on a rollout, and why it has stopped. @param {Verdict} verdict */
export function reasonLines({actor, cause, reason, failingReason, kept, layers}) {
  const details = cause === 'rejected' ? layers.map(({detail}) => detail).filter(d => d && !reason.includes(d)) : []
  const text = [reason ?? failingReason, ...details].filter(Boolean).join(': ')
  return [
    h('p', `Reported by API key ${actor}${text && ': ' + plainReason(text)}.`),
    cause === 'rejected' && kept && h('p', `The leader kept it, because ${kept}.`),
  ]
}

/** Describes how far a rollout has got. @param {Verdict} verdict */
export const describeProgress = ({size, tally: {passed = 0} = {}}) =>
  `${number(passed)} of ${count(size, 'instance')} ${passed === 1 || size === 1 ? 'has' : 'have'} passed`

/** Describes the members that fail their probe, if there are any. @param {Verdict} verdict */
export const describeFailing = ({command, size, failing, failingReason}) => failing > 0 &&
  `${number(failing)} of ${count(size, 'instance')} of ${command} ${failing === 1 ? 'is' : 'are'} failing.` +
    (failingReason ? ` ${plainReason(failingReason)}.` : '')

/** Renders a segment for each member, or for each state if the list is incomplete. @param {Verdict} verdict */
export function progressBar({members = [], tally = {}, size}) {
  const present = Object.keys(memberTones).filter(state => tally[state])
  const segment = (state, title, share = 1) => {
    const element = h('i', {class: `${state} ${memberTones[state]}`, title})
    element.style.flexGrow = String(share)
    return element
  }
  const label = state => `${number(tally[state])} ${state}`
  const segments = state => members.length < size ? segment(state, label(state), tally[state])
    : members.filter(member => member.state === state).map(({name}) => segment(state, `${name}: ${state}`))
  return present.length > 0 && h('div.progress',
    h('div.segments', {role: 'img', 'aria-label': present.map(label).join(', ')}, present.map(segments)),
    h('p.legend', {'aria-hidden': 'true'}, present.map(state => h('span', segment(state, null, 0), label(state)))))
}

/** Renders one of the leader's rollbacks. isLatest means that nothing has changed since. */
export const rollbackCallout = ({namespace, revision, time, reason, keys}, isLatest = false, namesNamespace = false) =>
  h('div.callout.warning.row.rollback', icon('undo'), h('p.grow',
    h('b', isLatest ? 'The last change ' : 'An earlier change ', keys && ['to ', mono(listKeys(keys)), ' '],
      'was rolled back'),
    ' in ', changeLink(namespace, revision), namesNamespace && ' of ' + namespace, ' ', ago(time),
    `, because ${plainReason(reason)}.`))

/** @param {Verdict} verdict */
export const describeLockOut = ({command, expired}) => expired
  ? `The credential of ${command} has expired, so its instances may still run old settings.`
  : `The instances of ${command} no longer have access, and may still run old settings.`
