import {quiet, configPath, send} from './api.js'
import {revisionLink, toast} from './components.js'
import {tally, isAwaited} from './rollout.js'
import {state, emit} from './state.js'
import {count} from './format.js'
import {sleep} from './dom.js'

/**
 * Returns the instances that use a namespace (items) and the nodes whose instances could not be
 * listed (unreadNodes). It throws if the request fails, as it does on an older node.
 */
export async function loadPrograms(ns) {
  if (!state.namespaces.has(ns)) return {items: []}
  return (await send({path: `/namespaces/${ns}/programs`, query: {limit: 10000, stale: true}}, quiet)).body
}

const restarts = ({state}) => state !== 'next-start' // jobs and shells do not

/** Lists instances by name. Those on one host share a name. */
function listNames(programs) {
  const names = Map.groupBy(programs, ({name}) => name), limit = 10
  const shown = [...names].slice(0, limit).map(([name, {length}]) => name + (length > 1 ? ` (${length})` : ''))
  return shown.join(', ') + (names.size > limit ? ` and ${names.size - limit} more` : '')
}

/** Describes how a change will affect running applications, or returns ''. */
export function describeImpact({items, unreadNodes}) {
  const now = items.filter(restarts), later = items.filter(program => !restarts(program))
  return [
    now.length && `Will restart: ${listNames(now)}.`,
    later.length && `Applies on next start: ${listNames(later)}.`,
    unreadNodes && `Instances connected to ${unreadNodes.join(', ')} could not be listed.`,
  ].filter(Boolean).join(' ')
}

let newest // the revision that the toast refers to

// An instance disappears briefly when it fails over to another node or its process manager
// restarts it.
const gracePeriod = 5000

/**
 * Reports rollout progress until every instance runs the revision, one fails, or the rest are
 * gone. before is their state before the save. A temporary change is undone immediately if it takes
 * down a previously healthy instance.
 */
export async function trackRollout(ns, revision, before, isTemporary) {
  if (!before.some(isAwaited)) return
  newest = revision
  const report = text => newest === revision && toast('Saved as ', revisionLink(ns, revision), '. ', text)
  let reported, wasGone = 0, graceStart = Date.now()
  for (const start = Date.now(); Date.now() - start < 600e3; await sleep(Date.now() - start < 60e3 ? 1000 : 5000)) {
    if (newest !== revision && !isTemporary) return
    const list = await loadPrograms(ns).catch(() => null)
    if (!list) { // the node may be restarting
      graceStart = Date.now()
      continue
    }
    const {running, failed, gone, deferred, total, isInProgress, isHarmful} = tally(list, before, revision)
    const progress = [
      total > 0 && `${running.length} of ${count(total, 'instance')} updated`,
      deferred.length > 0 && `Applies on next start: ${listNames(deferred)}`,
    ].filter(Boolean).join('. ')
    if (progress !== reported) report(progress)
    reported = progress

    if (gone.length > wasGone || list.unreadNodes?.length) graceStart = Date.now()
    wasGone = gone.length
    const mayReturn = gone.length && Date.now() - graceStart < gracePeriod
    if (!failed.length && (isInProgress || mayReturn)) continue
    if (failed.length || isHarmful) {
      return reportFailure({ns, revision, reason: describeFailure(failed, gone), aftermath: describeAftermath(failed)},
        isTemporary && isHarmful)
    }
    if (gone.length) report(`${progress}. Gone: ${listNames(gone)}`)
    return
  }
}

// The description starts with the API keys that sent the reports, because any reader can send one
// and the text may become an audit comment.
function describeFailure(failed, gone) {
  const actors = [...new Set((failed.length ? failed : gone).map(({actor}) => actor))].sort()
  const failures = [...Map.groupBy(failed, ({reason}) => reason)]
    .map(([reason, programs]) => `${listNames(programs)} failed${reason && ': ' + reason}`)
  return `reported by API key ${actors.join(', ')}: ${failures.join(', ') || `${listNames(gone)} disappeared`}`
}

const reasonExited = 'exited with status 0' // as in run_supervisor.go

/**
 * Describes the state that a failure leaves instances in, or returns '' if they only disappeared.
 */
function describeAftermath(failed) {
  if (failed.some(({reason}) => reason === reasonExited)) {
    return 'An application that exits with status 0 is not restarted.'
  }
  return failed.length ? 'The failed instances keep their previous settings.' : ''
}

async function reportFailure(failure, shouldUndo) {
  const {ns, revision, reason} = failure
  try {
    if (shouldUndo) {
      const query = {undo: revision, comment: `Undone automatically: ${reason}`.slice(0, 500)}
      const {body} = await send({method: 'PUT', path: configPath(ns), query}, quiet)
      if (body.changed) failure.undoneIn = body.revision
      else failure.undoError = body.notes?.join('; ') || 'the settings have been modified since'
    }
  } catch ({detail}) {
    failure.undoError = detail
  }
  state.failedRollout = failure
  emit('status')
}
