import {path, background, send} from './api.js'
import {above, set, spaces, moment} from './state.js'
import {pause, say} from './dom.js'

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

// tellOutcome reports rollout progress until every application runs the revision or one fails.
// before is their state before the save. A temporary change is rolled back immediately if a
// previously healthy application fails.
export async function tellOutcome(ns, revision, before, isForAWhile) {
  const ranBefore = before.filter(takesIt).length
  if (!ranBefore) return
  newest = revision
  let said
  for (const began = Date.now(); Date.now() - began < 600e3; await pause(Date.now() - began < 60e3 ? 1000 : 5000)) {
    if (newest !== revision && !isForAWhile) return
    let programs
    try { programs = (await programsOf(ns)).items.filter(takesIt) } catch { continue } // the node may be restarting
    const total = Math.max(programs.length, ranBefore) // after a restart, applications reconnect gradually
    const heard = programs.filter(({seen}) => seen >= revision)
    const failed = heard.filter(program => program.state === 'failed' && program.revision < revision) // otherwise a later change broke it
    const running = heard.filter(program => program.state === 'running' || program.state === 'failed' && !failed.includes(program))
    const text = `. ${running.length} of ${total} applications updated`
    if (newest === revision && text !== said) say(['Saved as ', moment(ns, revision), said = text])
    if (failed.length) return tellFailure(ns, revision, failed, isForAWhile && failed.some(({id}) => before.some(old => old.id === id && old.state !== 'failed')))
    if (running.length === total) return
  }
}

async function tellFailure(ns, revision, failed, isTakenBack) {
  const why = [...Map.groupBy(failed, ({reason}) => reason)].map(([reason, programs]) => `${namesOf(programs)} failed${reason && ': ' + reason}`).join(', ')
  const failure = {ns, revision, why}
  if (isTakenBack) try {
    const {body} = await send({method: 'PUT', path: path(ns), query: {undo: revision, comment: `Rolled back: ${why}`.slice(0, 500)}}, background)
    if (body.changed) failure.back = body.revision
    else failure.detail = body.notes?.join('; ') || 'the settings have been modified since'
  } catch ({detail}) { failure.detail = detail }
  set({failure})
  above.drawBars()
}
