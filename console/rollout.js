// The rules for tallying the instances that run without -rolling, which the leader does not judge.
// They are those of newRollout in cli_rollout.go, and testdata/rollouts.json tests both.

const isService = ({state}) => state !== 'next-start'
const sameRun = a => b => a.id === b.id && a.actor === b.actor
// The start of an ID stands for the command and the layers.
const applicationOf = ({actor, name, id}) => [actor, name.split('@')[0], id.slice(0, id.indexOf('-') + 1)].join('\n')

// It may be a service whose "confman run" lacks a mode. The reason is reasonUnattended in api_rollout.go.
const isUnattended = program => !isService(program) && program.reason === 'has no terminal and no mode'

// A job gets a change at its next start. An object of "confman sync" that restarts nothing is in
// the same state, but it still has to be written, which can fail. "confman run" sends a base name.
export const isAwaited = program =>
  isService(program) || isUnattended(program) || /^(secret|configmap)\//.test(program.name)

function groupOf(program, revision) {
  if (isUnattended(program)) return program.revision < revision ? 'pending' : 'deferred'
  if (isAwaited(program) && program.seen < revision) return 'pending'
  if (!isService(program)) return 'deferred'
  // If it has run this revision, a later change broke it.
  if (program.state === 'failed') return program.revision < revision ? 'failed' : 'running'
  return ['running', 'waiting'].includes(program.state) ? program.state : 'pending'
}

// tally groups the instances in a response of the programs route by their progress towards a
// revision. before lists those that were running before it. isHarmful is true if the change took
// down something that was healthy: an instance failed, or none of its application remains.
export function tally({items, unreadNodes = []}, before, revision) {
  const groups = {running: [], failed: [], gone: [], pending: [], waiting: [], deferred: []}
  for (const program of items) groups[groupOf(program, revision)].push(program)

  // A process manager may have replaced an instance, possibly on another host.
  const services = items.filter(isService)
  const replacements = services.filter(program => !before.some(sameRun(program))).map(applicationOf)
  for (const old of before.filter(old => isService(old) && !items.some(sameRun(old)))) {
    const i = replacements.indexOf(applicationOf(old))
    if (i >= 0) replacements.splice(i, 1)
    else groups.gone.push(old)
  }

  const healthy = before.filter(({state}) => state !== 'failed'), remaining = new Set(services.map(applicationOf))
  const isBroken = groups.failed.some(program => healthy.some(sameRun(program)))
  const isLost = groups.gone.some(old => healthy.includes(old) && !remaining.has(applicationOf(old)))
  return {
    ...groups,
    total: items.length - groups.deferred.length + groups.gone.length,
    isInProgress: groups.pending.length + groups.waiting.length + unreadNodes.length > 0,
    isHarmful: isBroken || isLost && !unreadNodes.length,
  }
}
