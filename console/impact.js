// The part of a review that describes what happens to running applications, and offers to roll the
// change back or to skip its rollout.

import {pollFailures, failuresIn, failureConclusion, failureDetails} from './failures.js'
import {changeLines, changesOf, describeFailing, describeLockOut, describeProgress, toneOf} from './verdict.js'
import {loadInstances, describeImpact, lacksRollback, restarts} from './programs.js'
import {quiet, send} from './api.js'
import {callout} from './components.js'
import {isSealed} from './services.js'
import {count} from './format.js'
import {h, patch} from './dom.js'

export const encryptsPlaintext = ({from, to}) =>
  from && to && !isSealed(from.value) && (to.isSummary || isSealed(to.value))

/** Renders what a dry run has said about a rollback by the leader. It names only the exceptions. */
function describeForecasts(forecasts, hasOthers) {
  if (!forecasts.length) return null
  const unprotected = forecasts.filter(({rollsBack}) => !rollsBack)
  if (!unprotected.length) {
    return h('p.hint', `This change is rolled back automatically if ${hasOthers ? 'a -rolling instance' : 'it'} fails.`)
  }
  const nameOf = ({command, actor}) => forecasts.length > 1 ? `${command} (API key ${actor})` : command
  const cases = [...Map.groupBy(unprotected, ({reason}) => reason)]
    .map(([reason, same]) => `if ${[...new Set(same.map(nameOf))].join(' or ')} fails, because ${reason}`)
  return h('p.hint.warning', `The leader will not roll this change back ${cases.join('; or ')}.`)
}

const outageWarning = () =>
  h('p.hint.warning', 'Unless this change repairs them, its rollout pauses, and it is not rolled back.')

const describeOpenRollout = group => callout('info',
  h('p', h('b', `An earlier change is still rolling out to ${group.command}.`), ` ${describeProgress(group)}.`),
  changeLines(group))

/** Creates the offer to skip the rollout. dryRun tries the write with further parameters. */
function skipOffer(isChecked, dryRun, onChange) {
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
      found = status === 409 && callout('danger', `Cannot skip the rollout: ${detail}.`) // Save reports the others
    }
    patch(objections, box.checked && found)
    element.scrollIntoView({block: 'nearest'})
  }
  check()
  return {
    element, box,
    draw({groups, others}) {
      const size = groups.reduce((total, {size}) => total + size, others.filter(restarts).length)
      element.hidden = !groups.length && !box.checked
      effect.classList.toggle('warning', box.checked)
      patch(effect, `For an outage. Up to ${count(size, 'instance')} will then restart `,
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
  const skip = skipOffer(!!input.skipsRollout, dryRun, () => {
    draw()
    onSkip()
  })
  delete input.skipsRollout
  const none = {items: [], groups: [], others: [], lockedOut: []}
  const loaded = rows.length ? loadInstances(ns).catch(() => none) : Promise.resolve(none)
  let before = none, forecasts = []

  function draw() {
    const standing = rows.length ? failuresIn(ns) : []
    const isOpen = group => group.state === 'in-progress' && group.layers.some(layer => changesOf(layer).length)
    patch(failures, !isRecovery && [
      standing.map(failure =>
        callout(toneOf(failure.state), h('p', failureConclusion(failure)), failureDetails(failure))),
      before.groups.filter(isOpen).map(describeOpenRollout),
    ])
    const isOutage = before.groups.some(({failing, size}) => failing === size)
    patch(impact, h('p.hint', describeImpact(before)),
      before.groups.filter(({failing}) => failing).map(group => h('p.hint.error', describeFailing(group))),
      !skip.box.checked && (isOutage ? outageWarning() : describeForecasts(forecasts, before.others.some(restarts))),
      before.lockedOut.map(group => h('p.hint.warning', describeLockOut(group))))
    skip.draw(before)
    // While a failure stands, another one would say nothing about this change.
    offer.hidden = standing.length > 0 || !!isRecovery || skip.box.checked || rows.some(encryptsPlaintext) ||
      !lacksRollback(before, ns)
  }
  loaded.then(async result => {
    before = result
    draw()
    if (!before.groups.length || isRecovery) return
    const response = await dryRun().catch(() => null)
    forecasts = response?.rollouts ?? [] // without an answer, the review promises nothing
    draw()
  })
  draw()
  if (rows.length) pollFailures()
  return {
    failures, impact: [impact, offer, skip.element], draw,
    get isSkipped() { return skip.box.checked },
    finish: async () => ({before: await loaded, isGuarded: !offer.hidden && guard.checked}),
  }
}
