// The part of a review that describes what happens to running applications, and offers to roll the
// change back or to skip its rollout.

import {pollFailures, failuresIn, failureConclusion, failureDetails} from './failures.js'
import {changeLines, changesOf, describeFailing, describeLockOut, describeProgress, toneOf} from './verdict.js'
import {loadInstances, loadRollouts, describeImpact, isRolling, lacksRollback, layerOf, restarts} from './programs.js'
import {quiet, send} from './api.js'
import {callout, changeLink} from './components.js'
import {isSealed} from './services.js'
import {count} from './format.js'
import {h, patch, sleep} from './dom.js'

export const encryptsPlaintext = ({from, to}) =>
  from && to && !isSealed(from.value) && (to.isSummary || isSealed(to.value))

const isInOutage = ({failing, size}) => failing === size

/**
 * Renders the groups that are failing, and what a dry run has said about a rollback by the leader. Of
 * the forecasts, it names only the exceptions. A skipped rollout has no rollback to describe.
 */
function describeGroups({groups, others}, forecasts, isSkipped) {
  const nameOf = ({command, actor}) => groups.length > 1 ? `${command} (API key ${actor})` : command
  const failing = groups.filter(({failing}) => failing)
    .map(group => h('p.hint.error', describeFailing({...group, command: nameOf(group)})))
  if (isSkipped) return failing

  const down = groups.filter(isInOutage)
  if (!down.length) {
    return [failing, describeForecasts(forecasts, others.some(restarts) ? 'a -rolling instance' : 'it', nameOf)]
  }
  const rest = forecasts.filter(f => !down.some(({actor, idPrefix}) => actor === f.actor && idPrefix === f.idPrefix))
  const isAllDown = down.length === groups.length && !others.some(restarts)
  const pause = h('p.hint.warning', 'Unless this change repairs them, their rollout pauses',
    isAllDown ? ', and it is not rolled back.' : '.')
  return [failing, pause, describeForecasts(rest, 'another group', nameOf)]
}

/** subject is whose failure causes a rollback. */
function describeForecasts(forecasts, subject, nameOf) {
  if (!forecasts.length) return null
  const unprotected = forecasts.filter(({rollsBack}) => !rollsBack)
  if (!unprotected.length) return h('p.hint', `This change is rolled back automatically if ${subject} fails.`)
  const cases = [...Map.groupBy(unprotected, ({reason}) => reason)]
    .map(([reason, same]) => `if ${[...new Set(same.map(nameOf))].join(' or ')} fails, because ${reason}`)
  return h('p.hint.warning', `The leader will not roll this change back ${cases.join('; or ')}.`)
}

/** Links to the changes of a layer that some group has not passed, if there are any. */
function undoAdvice(ns, groups) {
  const changes = groups.flatMap(group => layerOf(group, ns).changes ?? [])
  const revisions = [...new Set(changes.map(({revision}) => revision))]
  return revisions.length > 0 && h('p', 'Undo the earlier change first, and skip that rollout too:',
    revisions.map(revision => [' ', changeLink(ns, revision)]))
}

const describeOpenRollout = group => callout('info',
  h('p', h('b', `An earlier change is still rolling out to ${group.command}.`), ` ${describeProgress(group)}.`),
  changeLines(group))

/** Creates the offer to skip the rollout. dryRun tries the write with further parameters. */
function skipOffer(ns, isChecked, dryRun, onChange) {
  const box = h('input', {type: 'checkbox', checked: isChecked, onchange: () => Promise.all([onChange(), check()])})
  const effect = h('p.hint'), objections = h('div.stack', {role: 'status'})
  const element = h('div', {id: 'skip', hidden: true}, h('label.inline', box, 'Skip the rollout'), effect, objections)

  /** Shows why the leader would refuse, or which groups it would not reach. */
  async function check() {
    patch(objections)
    if (!box.checked) return
    let found
    try {
      const [usual, skipping] = await Promise.all([dryRun(), dryRun({now: true})])
      found = skipping.notes?.filter(note => !usual.notes?.includes(note)).map(note => callout('warning', note + '.'))
    } catch ({status, detail}) {
      if (status !== 409) return // Save reports the others
      const rollouts = await loadRollouts({namespace: ns}).catch(() => null)
      found = callout('danger', h('p', `Cannot skip the rollout: ${detail}.`), undoAdvice(ns, rollouts?.items ?? []))
    }
    patch(objections, box.checked && found)
    element.scrollIntoView({block: 'nearest'})
  }
  check()
  return {
    element, box,
    draw({groups, others}, isUnknown) {
      const size = groups.reduce((total, {size}) => total + size, others.filter(restarts).length)
      const subject = size > 0 ? `Up to ${count(size, 'instance')}` : 'Any instances'
      element.hidden = !groups.length && !isUnknown && !box.checked
      effect.classList.toggle('warning', box.checked)
      patch(effect, `For an outage. ${subject} will then restart `,
        size === 1 ? 'immediately' : 'together', ', and the change stays even if it fails.')
    },
  }
}

/**
 * Creates the section. onSkip is called when isSkipped changes. finish returns what trackRollout
 * needs to know from before the save.
 * @param {import('./review.js').Plan} plan
 */
export function rolloutSection({ns, rows = [], request, isRecovery}, input, onSkip) {
  const failures = h('div.stack', {id: 'failed'}), impact = h('div.stack', {id: 'impact', role: 'status'})
  const guard = h('input', {
    type: 'checkbox', checked: input.isGuarded ?? true, onchange() { input.isGuarded = guard.checked },
  })
  const offer = h('div', {hidden: true}, h('label.inline', guard, 'Roll back if it fails'),
    h('p.hint', 'Keep this tab open until the rollout is complete.'))
  const dryRun = async query =>
    (await send({...request, query: {...request.query, ...query, 'dry-run': true}}, quiet)).body
  const skip = skipOffer(ns, !!input.skipsRollout, dryRun, () => {
    draw()
    onSkip()
  })
  delete input.skipsRollout
  const none = {items: [], groups: [], others: [], lockedOut: []}
  let before = none, forecasts = [], isUnknown = false

  /** Lists the instances. If that fails, it tries again for as long as the review is open. */
  async function load() {
    const result = await loadInstances(ns).catch(() => null)
    before = result ?? none
    isUnknown = !result || result.known === false && result.items.some(isRolling)
    draw()
    if (isUnknown) sleep(2000).then(() => impact.isConnected && load())
    if (before.groups.length && !isRecovery) loadForecasts()
  }

  async function loadForecasts() {
    const response = await dryRun().catch(() => null)
    forecasts = response?.rollouts ?? [] // without an answer, the review promises nothing
    draw()
  }

  function draw() {
    const standing = rows.length ? failuresIn(ns) : []
    const isOpen = group => group.state === 'in-progress' && group.layers.some(layer => changesOf(layer).length)
    patch(failures, !isRecovery && [
      standing.map(failure =>
        callout(toneOf(failure.state), h('p', failureConclusion(failure)), failureDetails(failure))),
      before.groups.filter(isOpen).map(describeOpenRollout),
    ])
    patch(impact, h('p.hint', describeImpact(before)),
      isUnknown && h('p.hint.warning', 'Cannot tell yet how this change will reach running instances. Trying again…'),
      describeGroups(before, forecasts, skip.box.checked),
      before.lockedOut.map(group => h('p.hint.warning', describeLockOut(group))))
    skip.draw(before, isUnknown)
    // While a failure or an outage stands, another failure would say nothing about this change.
    const groups = before.groups.filter(group => !isInOutage(group))
    offer.hidden = standing.length > 0 || !!isRecovery || skip.box.checked || rows.some(encryptsPlaintext) ||
      !lacksRollback({...before, groups}, ns)
  }
  const loaded = rows.length > 0 && load()
  draw()
  if (rows.length) pollFailures()
  return {
    failures, impact: [impact, offer, skip.element], draw,
    get isSkipped() { return skip.box.checked },
    async finish() {
      await loaded
      return {before, isGuarded: !offer.hidden && guard.checked}
    },
  }
}
