// The one path to a change of settings: a request, the server's dry run, a review of the server's
// rows, and the same request with preconditions.

import {review, diffList, joinRenames, serverWarning} from './review.js'
import {rowsNeedingEncryption, copyCommandHelp, notesOf, lastRuleHelp} from './secrets.js'
import {isConfigEvent} from './store.js'
import {quiet, configPath, batchRequest, send, previewWrite, get, getEntry, findNote, ifMissing} from './api.js'
import {callout, openDialog, cancelButton, submitButton} from './components.js'
import {watchUser} from './state.js'
import {isSealed, apiKeyOfComment, spellMarks, withoutAPIKeyMark} from './services.js'
import {ago, count, mono} from './format.js'
import {h} from './dom.js'

/**
 * @typedef {import('./review.js').Plan} Plan
 * @typedef {import('./review.js').Row} Row
 *
 * @typedef {object} BatchFields
 * @property {Partial<import('./api.js').Request>} request  the path defaults to the namespace's entries
 * @property {(row: Row) => ?Row} [mapRow]  changes how a row is displayed, or hides it
 * @property {Function} [onStale]  handles a 412 of the dry run, if the request has preconditions of its own
 *
 * @typedef {Omit<Plan, 'request'> & BatchFields} BatchPlan
 */

/** Reviews the rows of a write's dry run. @type {(ns: string, plan: BatchPlan) => Promise<void>} */
export const reviewBatch = (ns, plan) => reviewRows({input: {}, ...plan, ns}, () => previewBatch(ns, plan))

const isDeletion = (/** @type {Row} */ {to, isRestated}) => !to && !isRestated

const signatureOf = ({key, from, to}) => JSON.stringify([key, from?.revision, to?.value, to?.type])

/**
 * Reviews what load returns: rows, the request that saves exactly those, and more fields of the plan.
 * After a conflict, it resends the request if the rows are the same.
 * @param {Omit<BatchPlan, 'request'>} plan
 * @param {() => Promise<Partial<Plan> & {request: Plan['request'], left?: string[], emptyText?: string}>} load
 */
export async function reviewRows(plan, load) {
  const {ns, title} = plan
  const loadCurrent = async () => {
    const hasMovedOn = watchUser()
    try {
      const preview = await load()
      return hasMovedOn() ? null : preview
    } catch (error) {
      if (error.status !== 412 || !plan.onStale) throw error
      if (!hasMovedOn()) await plan.onStale(error)
    }
  }

  function show(preview, notice) {
    const {rows} = preview, notes = [notice, plan.notes, preview.notes]
    if (!rows.length) {
      const body = [h('p', preview.emptyText ?? 'No changes to save.'), notes]
      return openDialog({title, ns, body, actions: submitButton('Close')})
    }
    review({
      isDestructive: joinRenames(rows).some(isDeletion), ...plan, ...preview, notes,
      async onConflict() {
        const next = await loadCurrent()
        if (!next) return
        const reviewed = new Set(rows.map(signatureOf)), skipped = new Set(next.left)
        const changed = next.rows.filter(row => !reviewed.has(signatureOf(row)))
          .concat(rows.filter(({key}) => skipped.has(key)))
        if (changed.length) await showConflict(ns, changed.map(({key}) => key), () => reviewRows(plan, load))
        else if (next.rows.length === rows.length) return next
        else show(next, callout('info', 'Nothing was saved, because some of these changes are no longer needed.'))
      },
    })
  }
  const preview = await loadCurrent()
  if (preview) show(preview)
}

/** Names who has changed some keys during a review. */
async function showConflict(ns, keys, reviewAgain) {
  const hasMovedOn = watchUser(), events = await lastChanges(ns, keys), rest = keys.length - events.length
  if (hasMovedOn()) return
  const side = (value, type) => value === null ? null : {value, type}
  const toRow = ({key, oldValue, newValue, type}) => ({key, from: side(oldValue, type), to: side(newValue, type)})
  openDialog({
    title: ['Conflict in ', mono(ns)], ns, isWide: true, onSubmit: reviewAgain,
    body: [
      callout('warning', events.map(event => h('p', describeChange(event), '.')),
        h('p', rest > 0 && `${count(rest, 'more setting')} changed. `, 'Nothing was saved.')),
      events.length > 0 && diffList(ns, events.map(toRow), 'Their changes'),
    ],
    actions: [cancelButton(), submitButton('Review again')],
  })
}

const exposesSecret = ({from, to}) => isSealed(from?.value) && to && !isSealed(to.value)

/** Does a dry run, and returns what reviewRows needs. @param {Partial<BatchPlan>} plan */
async function previewBatch(ns, plan) {
  const {request: planned, mapRow = row => row, onStale, temporaryKeys = []} = plan
  const request = {path: configPath(ns), ...planned, query: {...planned.query}}, {query} = request
  if (query.from) query.from = await pinRevision(query.from)
  const {body, headers} = await previewWrite(ns, request).catch(error => {
    if (error.code !== 'temporary-expired' || plan.isPermanent) throw error
    query.revert = '15m' // the past value can return for a while; the review requires the real duration
    return previewWrite(ns, request)
  })
  const etag = headers.get('ETag') // of the state being reviewed
  if (!onStale) request.headers = etag ? {'If-Match': etag} : {'If-None-Match': '*'}

  const isCopy = query.from && query.from.split('@')[0] !== ns
  const forCLI = isCopy ? await rowsNeedingEncryption(ns, body) : []
  const exposed = query.from ? body.items.filter(exposesSecret) : []
  const skipped = new Set([...exposed, ...forCLI].map(({key}) => key))
  const restated = body.codedNotes?.filter(({code}) => code === 'restated') ?? []
  const restatedRows = restated.flatMap(({keys}) => keys).map(key => ({key, from: null, to: null, isRestated: true}))
  const rows = skipRows(request, [...body.items, ...restatedRows], skipped).map(mapRow).filter(Boolean)
  const lastRule = findNote(body, 'last-rule-removed'), temporary = findNote(body, 'temporary-source')
  const aboutSecrets = ['access-gained', 'access-lost', 'unlabelled', 'plaintext-refused']
    .map(code => findNote(body, code))
  const aboutReverts = [...restated, findNote(body, 'revert-ended')] // they depend on the duration; see revertNotes
  const aboutSkipped = (body.codedNotes ?? []).filter(({code, keys}) =>
    ['variable-collision', 'other-spelling'].includes(code) && keys.every((key, i) => i % 2 || skipped.has(key)))
  const moot = [lastRule, temporary, ...aboutReverts, ...aboutSkipped]
  if (isCopy) moot.push(...aboutSecrets) // a copy leaves secrets to the CLI
  const isRoutine = note => note.startsWith('kept the keys that the file lacks') // the import page has said so
  const warnings = notesOf(body).filter(note => !isRoutine(note) && !moot.some(other => other?.text === note))
  const left = body.left ?? []
  const skippedNotes = [
    await explainSkipped(ns, left),
    exposed.map(({key}) => callout('warning', 'Skipped: ', mono(key), ' is a secret and must be replaced individually.')),
    forCLI.length > 0 && copyCommandHelp(planned.query.from, ns, forCLI),
  ]
  const preview = {
    request, rows, left,
    notes: [warnings.map(serverWarning), skippedNotes, summarize(joinRenames(rows))],
    temporaryKeys: query.revert ? rows.map(({key}) => key)
      : [...temporaryKeys, ...temporary?.keys.filter(key => !skipped.has(key)) ?? []],
    keepNotes: restated.map(({text}) => text),
    // With a duration, the write would take other values than those reviewed.
    ...(findNote(body, 'temporary-resumed') || findNote(body, 'temporary-expired')) && {isPermanent: true},
    emptyText: left.length ? 'Nothing to undo.' : undefined,
    refusal: lastRule && lastRuleHelp(lastRule.keys),
  }
  const spellings = findNote(body, 'other-spelling')
  if (!spellings || findNote(body, 'temporary-resumed')) return preview // a batch has only one deadline
  const respelled = await previewRespelled(ns, preview, spellings.keys)
  return respelled ? {...respelled, notes: [callout('info', spellings.text), skippedNotes, respelled.notes]} : preview
}

/**
 * Previews a copy as a batch that updates the target's own keys, because the server copies only to the
 * same key. pairs has each copied key, followed by the target's. It returns null if no row needs that.
 */
async function previewRespelled(ns, {request: {query}, rows, temporaryKeys}, pairs) {
  const stored = new Map(pairs.flatMap((key, i) => i % 2 ? [] : [[key, pairs[i + 1]]]))
  if (!rows.some(({key}) => stored.has(key))) return null
  const keyOf = key => stored.get(key) ?? key
  const changes = await Promise.all(rows.map(async ({key, to}) => {
    const {value, type} = to ?? await getEntry(ns, key) // a row that repeats a temporary value has none
    return [keyOf(key), {value, type, restate: !!query.key}]
  }))
  const preview = await previewBatch(ns, {request: batchRequest(ns, changes)})
  const changed = new Set(preview.rows.map(({key}) => key))
  return {...preview, temporaryKeys: temporaryKeys.map(keyOf).filter(key => changed.has(key))}
}

/** Makes the request of a copy or a restore leave out some keys, and returns the other rows. */
function skipRows(request, all, skipped) {
  if (!skipped.size) return all
  const rows = all.filter(({key}) => !skipped.has(key))
  if (request.method === 'PATCH') {
    request.body = {...request.body, ...Object.fromEntries([...skipped].map(key => [key, null]))}
  } else {
    request.query.key = rows.map(({key}) => key)
  }
  return rows
}

function summarize(rows) {
  const deleted = rows.filter(isDeletion).length, size = count(rows.length, 'setting')
  return rows.length > 1 && h('p.muted', deleted === rows.length ? `${size} will be deleted in one revision.`
    : [`${size} will change in one revision.`, deleted > 0 && ` This deletes ${count(deleted, 'key')}.`])
}

/**
 * Pins a reference to its current revision, so that later changes to it cannot alter what was
 * reviewed.
 */
async function pinRevision(ref) {
  if (/@\d+$/.test(ref)) return ref
  const {headers} = await send({path: `/namespaces/${ref}/keys`, query: {limit: 1, consistent: true}}, quiet)
  return `${ref.split('@')[0]}@${headers.get('Confman-At') || headers.get('Confman-Revision')}`
}

/** Returns the event that last changed each of the first few keys, if the history has it. */
export async function lastChanges(ns, keys) {
  const histories = await Promise.all(keys.slice(0, 5)
    .map(key => get('/audit/' + ns, {key, limit: 5, consistent: true}, quiet).catch(ifMissing(null))))
  return histories.map(response => response?.body.items.find(isConfigEvent)).filter(Boolean)
}

export function describeChange({actor, key, newValue, timestamp, comment = ''}) {
  const apiKey = apiKeyOfComment(comment), why = spellMarks(withoutAPIKeyMark(comment))
  return [
    h('b', actor), apiKey && ` (API key ${apiKey})`, newValue === null ? ' deleted ' : ' changed ', mono(key),
    timestamp && [' ', ago(timestamp)], why && ` (“${why}”)`,
  ]
}

/** Reports who last changed each key that an undo skips. */
async function explainSkipped(ns, keys) {
  const events = await lastChanges(ns, keys), rest = keys.length - events.length
  return [
    events.map(event => callout('warning', describeChange(event), ', so it is skipped.')),
    rest > 0 && callout('warning', `${count(rest, 'more setting')} skipped.`),
  ]
}
