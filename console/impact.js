// The part of a review that describes what happens to running applications, and offers to roll the
// change back or to skip its rollout.

import {pollFailures, failuresIn, failureConclusion, failureDetails} from './failures.js'
import {changeLines, changesOf, describeFailing, describeLockOut, describeProgress, toneOf} from './verdict.js'
import {loadInstances, describeImpact, isRolling, lacksRollback, layerOf, restarts} from './programs.js'
import {quiet, send} from './api.js'
import {callout, revisionLink} from './components.js'
import {state} from './state.js'
import {isSealed} from './services.js'
import {count} from './format.js'
import {h, patch, coalesce} from './dom.js'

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
  const pause = h('p.hint.warning', 'If they take this change and still fail, their rollout pauses',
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

/** Links to the last revision of a layer that every group has passed, unless that is the latest. */
function restoreAdvice(ns, groups) {
  const behind = groups.map(group => layerOf(group, ns)).filter(({changes, goodAt}) => changes?.length && goodAt)
  const revision = Math.min(...behind.map(({goodAt}) => goodAt))
  return behind.length > 0 && h('p', 'First open ', revisionLink(ns, revision), ', select ', h('b', 'Restore all'),
    ', and skip that rollout too.')
}

const describeOpenRollout = group => callout('info',
  h('p', h('b', `An earlier change is still rolling out to ${group.command}.`), ` ${describeProgress(group)}.`),
  changeLines(group))

/**
 * Asks the leader what it would do with a write. If the rollout is skipped, that includes why it would
 * refuse, or which groups it would not reach. It throws if there is no answer.
 * @returns {Promise<{forecasts?: any[], unreached?: string[], refusal?: string}>}
 */
async function previewRollout(request, isSkipped) {
  const dryRun = async now => (await send({...request, query: {...request.query, now, 'dry-run': true}}, quiet)).body
  try {
    const [usual, skipping] = await Promise.all([dryRun(false), isSkipped && dryRun(true)])
    return {forecasts: usual.rollouts, unreached: skipping.notes?.filter(note => !usual.notes?.includes(note))}
  } catch (error) {
    if (error.status === 0 || error.status === 429 || error.status >= 500) throw error
    return isSkipped && error.status === 409 ? {refusal: error.detail} : {} // Save reports the others
  }
}

/** Creates the offer to skip the rollout. */
function skipOffer(ns, checked, onchange) {
  const box = h('input', {type: 'checkbox', checked, onchange})
  const effect = h('p.hint'), objections = h('div.stack', {role: 'status'})
  const element = h('div', {id: 'skip', hidden: true}, h('label.inline', box, 'Skip the rollout'), effect, objections)
  return {
    element, box,
    draw({groups, others}, {unreached = [], refusal = ''}, isUnknown) {
      const size = groups.reduce((total, {size}) => total + size, others.filter(restarts).length)
      const subject = size > 0 ? `Up to ${count(size, 'instance')}` : 'Any instances'
      element.hidden = !groups.length && !isUnknown && !box.checked
      effect.classList.toggle('warning', box.checked)
      patch(effect, `For an outage. ${subject} will then restart `,
        size === 1 ? 'immediately' : 'together', ', and the change stays even if it fails.')

      const hadObjections = objections.hasChildNodes()
      patch(objections, box.checked && [
        unreached.map(note => callout('warning', note + '.')),
        refusal && callout('danger', h('p', `Cannot skip the rollout: ${refusal}.`), restoreAdvice(ns, groups)),
      ])
      if (!hadObjections && objections.hasChildNodes()) element.scrollIntoView({block: 'nearest'})
    },
  }
}

const describeUnknown = isUnlisted => h('p.hint.warning',
  'Cannot tell how this change will reach running instances. ',
  isUnlisted && 'If you save now, this tab will not follow it or roll it back. ', 'Trying again…')

/**
 * Creates the section. onSkip is called when isSkipped changes. Call refresh after each poll, while the
 * review is open. finish returns what trackRollout needs to know from before the save.
 * @param {import('./review.js').Plan} plan
 */
export function rolloutSection({ns, rows = [], request, isRecovery}, input, {onSkip, isSaving}) {
  const failures = h('div.stack', {id: 'failed'}), impact = h('div.stack', {id: 'impact', role: 'status'})
  const guard = h('input', {
    type: 'checkbox', checked: input.isGuarded ?? true, onchange() { input.isGuarded = guard.checked },
  })
  const offer = h('div', {hidden: true}, h('label.inline', guard, 'Roll back if it fails'),
    h('p.hint', 'Keep this tab open until the rollout is complete.'))
  const skip = skipOffer(ns, !!input.skipsRollout, () => {
    draw()
    askLeader()
    onSkip()
  })
  delete input.skipsRollout
  const none = {items: [], groups: [], others: [], lockedOut: []}
  let before = none, isListUnknown = false
  let preview = {}, previewed = '', isPreviewUnknown = false

  const listInstances = coalesce(async () => {
    if (!rows.length) return
    const result = await loadInstances(ns).catch(() => null)
    if (isSaving() && before !== none) return // the result may be from after the save
    before = result ?? before
    isListUnknown = !result || result.known === false && result.items.some(isRolling)
    draw()
    askLeader()
  })

  // A dry run can be large and counts as a read, so it is repeated only if its answer may differ.
  const askLeader = coalesce(async () => {
    const isSkipped = skip.box.checked, isNeeded = isSkipped || before.groups.length > 0 && !isRecovery
    const subject = JSON.stringify([isSkipped, before.groups.map(({idPrefix, layers}) => [idPrefix, layers])])
    if (isSaving() || subject === previewed) return
    const answer = isNeeded ? await previewRollout(request, isSkipped).catch(() => null) : {}
    if (isSaving()) return
    preview = answer ?? {}
    previewed = answer ? subject : ''
    isPreviewUnknown = !answer
    draw()
  })

  function draw() {
    const standing = rows.length ? failuresIn(ns) : []
    const isOpen = group => group.state === 'in-progress' && group.layers.some(layer => changesOf(layer).length)
    patch(failures, !isRecovery && [
      standing.map(failure =>
        callout(toneOf(failure.state), h('p', failureConclusion(failure)), failureDetails(failure))),
      before.groups.filter(isOpen).map(describeOpenRollout),
    ])
    const isUnknown = isListUnknown || isPreviewUnknown
    const forecasts = isRecovery ? [] : preview.forecasts ?? []
    patch(impact, h('p.hint', describeImpact(before)),
      isUnknown ? describeUnknown(before === none) : describeGroups(before, forecasts, skip.box.checked),
      before.lockedOut.map(group => h('p.hint.warning', describeLockOut(group))))
    skip.draw(before, preview, isUnknown)
    // While a failure or an outage stands, another failure would say nothing about this change.
    const groups = before.groups.filter(group => !isInOutage(group))
    offer.hidden = standing.length > 0 || !!isRecovery || skip.box.checked || rows.some(encryptsPlaintext) ||
      !lacksRollback({...before, groups}, ns)
  }
  const loaded = listInstances()
  draw()
  if (rows.length) pollFailures()
  return {
    failures, impact: [impact, offer, skip.element],
    refresh() {
      draw()
      const hasGroups = before.groups.length > 0 || state.rollouts.items.some(group => layerOf(group, ns))
      if (hasGroups || isListUnknown || isPreviewUnknown) listInstances() // the review tells only the health of groups
    },
    get isSkipped() { return skip.box.checked },
    async finish() {
      await loaded
      return {before, isGuarded: !offer.hidden && guard.checked}
    },
  }
}
