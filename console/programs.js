import {path, background, send} from './api.js'
import {above, set, spaces, moment} from './state.js'
import {pause, say} from './dom.js'

// programsOf returns the programs that run with a namespace (items) and the nodes whose programs
// could not be read (unreadNodes). It throws if the request fails, as it does on an older node.
export async function programsOf(ns) {
  if (!spaces.has(ns)) return {items: []}
  return (await send({path: `/namespaces/${ns}/programs`, query: {limit: 10000, stale: true}}, background)).body
}

const takesIt = ({state}) => state !== 'next-start' // others are jobs and shells, which nobody waits for

// namesOf lists programs by name. Replicas on one machine have the same one.
function namesOf(programs) {
  const names = Map.groupBy(programs, ({name}) => name), most = 10
  const shown = [...names].slice(0, most).map(([name, {length}]) => name + (length > 1 ? ` (${length})` : ''))
  return shown.join(', ') + (names.size > most ? ` and ${names.size - most} more` : '')
}

// startsAgain says what a change will do to programs, or ''.
export function startsAgain({items: programs, unreadNodes}) {
  const again = programs.filter(takesIt), later = programs.filter(program => !takesIt(program))
  return [again.length && `Starts again: ${namesOf(again)}.`, later.length && `Takes it at the next start: ${namesOf(later)}.`,
    unreadNodes && `Programs connected to ${unreadNodes.join(', ')} could not be listed.`].filter(Boolean).join(' ')
}

let newest // the change that the page speaks of

// tellOutcome says what programs make of a change, until all have taken it or one has failed. before is how they were. A change that is only for a while is
// taken back at once if a program fails that had not failed before.
export async function tellOutcome(ns, revision, before, isForAWhile) {
  const ranBefore = before.filter(takesIt).length
  if (!ranBefore) return
  newest = revision
  let said
  for (const began = Date.now(); Date.now() - began < 600e3; await pause(Date.now() - began < 60e3 ? 1000 : 5000)) {
    if (newest !== revision && !isForAWhile) return
    let programs
    try { programs = (await programsOf(ns)).items.filter(takesIt) } catch { continue } // the node may be starting again
    const total = Math.max(programs.length, ranBefore) // then it hears of them one by one
    const heard = programs.filter(({seen}) => seen >= revision)
    const failed = heard.filter(program => program.state === 'failed' && program.revision < revision) // else it has failed with a later change
    const running = heard.filter(program => program.state === 'running' || program.state === 'failed' && !failed.includes(program))
    const text = `. ${running.length} of ${total} programs run with it`
    if (newest === revision && text !== said) say(['Saved as ', moment(ns, revision), said = text])
    if (failed.length) return tellFailure(ns, revision, failed, isForAWhile && failed.some(({id}) => before.some(old => old.id === id && old.state !== 'failed')))
    if (running.length === total) return
  }
}

async function tellFailure(ns, revision, failed, isTakenBack) {
  const why = [...Map.groupBy(failed, ({reason}) => reason)].map(([reason, programs]) => `${namesOf(programs)} failed: ${reason}`).join(', ')
  const failure = {ns, revision, why}
  if (isTakenBack) try {
    const {body} = await send({method: 'PUT', path: path(ns), query: {undo: revision, comment: `Rolled back: ${why}`.slice(0, 500)}}, background)
    if (body.changed) failure.back = body.revision
    else failure.detail = body.notes?.join('; ') || 'somebody has changed the settings since'
  } catch ({detail}) { failure.detail = detail }
  set({failure})
  above.drawBars()
}
