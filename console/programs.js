import {path, background, send} from './api.js'
import {above, set, spaces, moment} from './state.js'
import {pause, say} from './dom.js'
import {tally} from './rollout.js'

// programsOf returns the applications that use a namespace (items) and the nodes whose applications
// could not be listed (unreadNodes). It throws if the request fails, as it does on an older node.
export async function programsOf(ns) {
  if (!spaces.has(ns)) return {items: []}
  return (await send({path: `/namespaces/${ns}/programs`, query: {limit: 10000, stale: true}}, background)).body
}

const takesIt = ({state}) => state !== 'next-start' // jobs and shells are not restarted

// namesOf lists applications by name. Replicas on one host share a name.
function namesOf(programs) {
  const names = Map.groupBy(programs, ({name}) => name), most = 10
  const shown = [...names].slice(0, most).map(([name, {length}]) => name + (length > 1 ? ` (${length})` : ''))
  return shown.join(', ') + (names.size > most ? ` and ${names.size - most} more` : '')
}

// startsAgain describes how a change will affect running applications, or returns ''.
export function startsAgain({items: programs, unreadNodes}) {
  const again = programs.filter(takesIt), later = programs.filter(program => !takesIt(program))
  return [again.length && `Will restart: ${namesOf(again)}.`, later.length && `Applies on next start: ${namesOf(later)}.`,
    unreadNodes && `Applications connected to ${unreadNodes.join(', ')} could not be listed.`].filter(Boolean).join(' ')
}

let newest // the revision that the status message refers to

// An application disappears briefly when it fails over to another node or its process manager
// restarts it.
const gracePeriod = 5000

// tellOutcome reports rollout progress until every application runs the revision, one fails, or the
// rest are gone. before is their state before the save. A temporary change is rolled back
// immediately if it takes down a previously healthy application.
export async function tellOutcome(ns, revision, before, isForAWhile) {
  if (!before.some(takesIt)) return
  newest = revision
  let said, wasGone = 0, graceStart = Date.now()
  for (const began = Date.now(); Date.now() - began < 600e3; await pause(Date.now() - began < 60e3 ? 1000 : 5000)) {
    if (newest !== revision && !isForAWhile) return
    let list
    try { list = await programsOf(ns) } catch { graceStart = Date.now(); continue } // the node may be restarting
    const {running, failed, gone, total, isInProgress, isHarmful} = tally(list, before, revision)
    const text = `. ${running.length} of ${total} applications updated`
    if (newest === revision && text !== said) say(['Saved as ', moment(ns, revision), said = text])

    if (gone.length > wasGone || list.unreadNodes?.length) graceStart = Date.now()
    wasGone = gone.length
    const mayReturn = gone.length && Date.now() - graceStart < gracePeriod
    if (!failed.length && (isInProgress || mayReturn)) continue
    if (failed.length || isHarmful) return tellFailure(ns, revision, describeFailure(failed, gone), isForAWhile && isHarmful)
    if (gone.length && newest === revision) say(['Saved as ', moment(ns, revision), `${text}; gone: ${namesOf(gone)}`])
    return
  }
}

// describeFailure starts with the API keys that sent the reports, because any reader can send one
// and the text may become an audit comment.
function describeFailure(failed, gone) {
  const actors = [...new Set((failed.length ? failed : gone).map(({actor}) => actor))].sort()
  const failures = [...Map.groupBy(failed, ({reason}) => reason)].map(([reason, programs]) => `${namesOf(programs)} failed${reason && ': ' + reason}`)
  return `reported by API key ${actors.join(', ')}: ${failures.join(', ') || `${namesOf(gone)} disappeared`}`
}

async function tellFailure(ns, revision, why, isTakenBack) {
  const failure = {ns, revision, why}
  if (isTakenBack) try {
    const {body} = await send({method: 'PUT', path: path(ns), query: {undo: revision, comment: `Rolled back: ${why}`.slice(0, 500)}}, background)
    if (body.changed) failure.back = body.revision
    else failure.detail = body.notes?.join('; ') || 'the settings have been modified since'
  } catch ({detail}) { failure.detail = detail }
  set({failure})
  above.drawBars()
}
