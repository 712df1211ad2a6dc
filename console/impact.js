// The part of a review that describes what happens to running applications, and offers to skip the
// rollout.

import {pollFailures, failuresIn, failureConclusion, restoreOffers, causeLines} from './failures.js'
import {firstFailedKeys, changeLines, changesOf, describeFailing, describeLockOut, describeProgress, failureTone, groupName,
  reasonLines} from './verdict.js'
import {loadInstances, describeImpact, isGroupLayer, isRolling, layerOf, listNames, restarts} from './programs.js'
import {isAwaited} from './rollout.js'
import {quiet, send, findNote} from './api.js'
import {callout, disclosure, firstFew, revisionLink} from './components.js'
import {canWrite} from './state.js'
import {isSealed} from './services.js'
import {count} from './format.js'
import {h, patch, coalesce} from './dom.js'

export const encryptsPlaintext = ({from, to}) =>
  from && to && !isSealed(from.value) && (to.isSummary || isSealed(to.value))

const isInOutage = ({outage}) => !!outage
const notRolledBack = subject =>
  h('p.hint.warning', {id: 'forecast'}, `This change is not rolled back automatically if ${subject} fails.`)

/**
 * Says in one line whether the leader would roll a change back. The reasons are for Details. Without
 * forecasts, the dry run has yet to tell.
 * @returns {{line?: Element, reasons?: string[]}}
 */
function describeForecast({groups, others}, forecasts) {
  if (groups.length && !forecasts || !groups.length && !others.length) return {}
  const down = groups.filter(isInOutage), isSame = a => b => a.actor === b.actor && a.idPrefix === b.idPrefix
  const healthy = (forecasts ?? []).filter(forecast => !down.some(isSame(forecast)))
  const kept = healthy.filter(({rollsBack}) => !rollsBack)
  const alone = others.filter(report => isAwaited(report) && !isRolling(report))
  const reasons = [
    ...kept.map(group => `If ${groupName(group)} fails, the leader keeps the change, because ${group.reason}.`),
    ...down.map(group => `${groupName(group)} is failing already, so its rollout pauses instead.`),
    ...alone.length ? [`The leader does not roll back for instances without -rolling: ${listNames(alone)}.`] : [],
  ]
  if (kept.length === healthy.length) return {line: notRolledBack('it'), reasons}
  const exceptions = new Set([...kept.map(({command}) => command), ...alone.map(({name}) => name.split('@')[0])])
  if (exceptions.size) return {line: notRolledBack([...exceptions].join(' or ')), reasons}
  const subject = down.length ? 'a healthy instance' : 'it'
  return {line: h('p.hint', {id: 'forecast'}, `This change is rolled back automatically if ${subject} fails.`), reasons}
}

/** Like describeForecast, for a change that skips its rollout. @returns {ReturnType<typeof describeForecast>} */
const describeSkipped = ({mayRollBack = false}) => ({
  line: mayRollBack ? h('p.hint.warning', {id: 'forecast'}, 'This change can still be rolled back automatically.')
    : notRolledBack('it'),
})

/** Links to the last revision of a layer that every group has passed, unless that is the latest. */
function restoreAdvice(ns, groups) {
  const layers = groups.map(group => layerOf(group, ns)).filter(({goodAt}) => goodAt)
  const revision = Math.min(...layers.map(({goodAt}) => goodAt))
  const isBehind = layers.some(({changes, target}) => changes?.length || target > revision)
  if (!isBehind) return null
  if (!canWrite(ns)) return h('p', 'First approve an undo of the earlier changes, and skip that rollout too.')
  return h('p', 'To drop earlier changes that are in the way, open ',
    revisionLink(ns, revision), ', select ', h('b', 'Restore all'), ', and skip that rollout too.')
}

const describeOpenRollout = group => callout('info',
  h('p', h('b', `An earlier change is still rolling out to ${group.command}.`), ` ${describeProgress(group)}.`),
  changeLines(group))

const implicatesChange = failure =>
  failure.state === 'failed' || ['lost', 'instance-failed'].includes(failure.cause) || firstFailedKeys(failure).length > 0

/** Renders a failure. An outage is kept short, so that the diff and the offer to skip fit on a phone. */
const describeFailure = (failure, offersRestore) => callout(failureTone(failure), h('p', failureConclusion(failure)),
  !failure.outage && causeLines(failure), offersRestore && h('div.row', restoreOffers(failure)),
  disclosure(`review ${failure.actor} ${failure.idPrefix ?? failure.command}`,
    failure.outage && causeLines(failure), reasonLines(failure)))

/**
 * Asks the leader what it would do with a write. If the rollout is skipped, that includes why it would
 * refuse, or which groups it would not reach. It throws if there is no answer.
 * @returns {Promise<{forecasts?: any[], unreached?: string[], mayRollBack?: boolean, refusal?: string}>}
 */
async function previewRollout(request, isSkipped) {
  const dryRun = async now => (await send({...request, query: {...request.query, now, 'dry-run': true}}, quiet)).body
  try {
    const [usual, skipping] = await Promise.all([dryRun(false), isSkipped && dryRun(true)])
    return {
      forecasts: usual.rollouts, unreached: skipping.notes?.filter(note => !usual.notes?.includes(note)),
      mayRollBack: !!findNote(skipping, 'may-roll-back'),
    }
  } catch (error) {
    if (error.status === 0 || error.status === 429 || error.status >= 500) throw error
    return isSkipped && error.status === 409 ? {refusal: error.detail} : {} // Save reports the others
  }
}

/** Creates the offer to skip the rollout. With isForced, it only describes the effect. */
function skipOffer(ns, {checked, isForced, onchange}) {
  const box = h('input', {type: 'checkbox', checked: checked || isForced, onchange})
  const effect = h('p.hint'), objections = h('div.stack', {role: 'status'})
  const element = h('div', {id: 'skip', hidden: true},
    !isForced && h('label.inline', box, 'Skip the rollout'), effect, objections)
  return {
    element, box,
    draw({groups, others, items}, {unreached = [], refusal = ''}, isUnknown) {
      const size = groups.reduce((total, {size}) => total + size, others.filter(restarts).length)
      const subject = size > 0 ? `Up to ${count(size, 'instance')}` : 'Any instances'
      const isRestart = size > 0 && items.filter(restarts).length >= size && !items.some(({inPlace}) => inPlace)
      const isUrgent = groups.some(isInOutage) && !box.checked
      element.hidden = !groups.length && !isUnknown && !box.checked
      effect.classList.toggle('warning', box.checked || isUrgent)
      patch(effect, !isForced && !isUrgent && 'For an outage. ',
        `${subject} will then ${isRestart ? 'restart' : 'get the change'} ${size === 1 ? 'immediately' : 'together'}.`,
        isUrgent && ' Otherwise the change may not reach the instances that fail.')

      const hadObjections = objections.hasChildNodes()
      patch(objections, box.checked && [
        unreached.length > 0 && callout('warning', h('p', 'Some instances will not get the change immediately.'),
          disclosure('unreached', unreached.map(note => h('p', note + '.')))),
        refusal && callout('danger', h('p', 'Cannot skip the rollout.'), restoreAdvice(ns, groups),
          disclosure('refusal', h('p', refusal + '.'))),
      ])
      if (!hadObjections && objections.hasChildNodes()) element.scrollIntoView({block: 'nearest'})
    },
  }
}

const describeUnknown = isUnlisted => h('p.hint.warning',
  'Cannot tell how this change will reach running instances. ',
  isUnlisted && 'If you save now, this tab will not follow it. ', 'Trying again…')

/**
 * Creates the section. Its parts go above the diff (failures), directly below it (urgent), and at the end
 * (impact). onSkip is called when isSkipped changes. Call refresh after each poll while the review is
 * open, and when isProposal changes. finish returns the instances from before the save.
 * @param {import('./review.js').Plan} plan
 */
export function rolloutSection(plan, {onSkip, isSaving, isProposal}) {
  const {ns, request, isRecovery, isApproval, isStalled, delivers} = plan
  const rows = plan.rows?.filter(({isRestated}) => !isRestated) ?? [] // those reach no instance
  const failures = h('div.stack', {id: 'failed'}), impact = h('div.stack', {id: 'impact', role: 'status'})
  const urgent = h('div'), last = h('div')
  const skip = skipOffer(ns, {
    checked: !!plan.skipsRollout, isForced: !!delivers,
    onchange() {
      draw()
      askLeader()
      onSkip()
    },
  })
  const isSkipped = () => skip.box.checked && !isProposal() // its approver decides that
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
    const now = isSkipped(), isNeeded = now || before.groups.length > 0 && !isRecovery
    const subject = JSON.stringify([now, before.groups.map(({idPrefix, layers}) => [idPrefix, layers])])
    if (isSaving() || subject === previewed) return
    const planned = {...request, query: {...request.query, propose: isProposal()}}
    const answer = isNeeded ? await previewRollout(planned, now).catch(() => null) : {}
    if (isSaving()) return
    preview = answer ?? {}
    previewed = answer ? subject : ''
    isPreviewUnknown = !answer
    draw()
  })

  function drawImpact(isUnknown) {
    const {groups, lockedOut} = before
    const forecasts = isRecovery ? [] : preview.forecasts // the leader rolls back no rollback
    const forecast = isSkipped() ? describeSkipped(preview) : describeForecast(before, forecasts)
    const reasons = [...forecast.reasons ?? [], ...lockedOut.map(group => `${groupName(group)} is locked out.`)]
    const failing = groups.filter(group => group.failing)
    patch(impact, h('p.hint', describeImpact(before)),
      !isUnknown && firstFew(failing, group => h('p.hint.error', describeFailing(group))),
      firstFew(lockedOut, group => h('p.hint.warning', describeLockOut(group))),
      isUnknown ? describeUnknown(before === none) : forecast.line,
      reasons.length > 0 && disclosure('forecast', reasons.map(reason => h('p', reason))))
  }

  function draw() {
    if (!rows.length) return
    const standing = failuresIn(ns), isUnknown = isListUnknown || isPreviewUnknown
    const open = before.groups.filter(group => group.state === 'in-progress' && !isInOutage(group) &&
      group.layers.some(layer => changesOf(layer).length))
    const describe = failure => describeFailure(failure, !isApproval)
    if (delivers) patch(failures, firstFew(standing.filter(implicatesChange), describe))
    else if (!isRecovery) patch(failures, firstFew(standing, describe), firstFew(open, describeOpenRollout))
    drawImpact(isUnknown)
    skip.draw(before, preview, isUnknown)
    skip.element.hidden ||= isProposal()

    // It never moves back down, where the user would lose it.
    const isUrgent = delivers || isStalled || [...standing, ...before.groups].some(isInOutage)
    const place = isUrgent || urgent.hasChildNodes() ? urgent : last
    if (skip.element.parentNode !== place) place.append(skip.element)
    place.hidden = skip.element.hidden
  }
  const loaded = listInstances()
  draw()
  if (rows.length) pollFailures()
  return {
    failures, urgent, impact: [impact, last],
    refresh() {
      draw()
      const hasGroups = before.groups.length > 0 || isGroupLayer(ns)
      if (hasGroups || isListUnknown || isPreviewUnknown) listInstances() // the review tells only the health of groups
    },
    get isSkipped() { return isSkipped() },
    finish: () => loaded.then(() => before),
  }
}
