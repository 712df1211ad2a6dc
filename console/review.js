import {route, following, open, check} from './follow.js'
import {pane} from './frame.js'
import {programsOf, startsAgain, tellOutcome} from './programs.js'
import {path, background, send, get, showLine} from './api.js'
import {difference} from './diff.js'
import {needsCLI, copyCommand} from './secret.js'
import {howLong} from './time.js'
import {mayBePassword} from './password.js'
import {above, set, health, at, spaces, writing, page, drafts, draft, href, moment} from './state.js'
import {$, h, button, pause, ago, count, named, mono, say, linked, isConfig, isSealed} from './dom.js'

// ifStill returns the headers for a conditional write: entry must be unchanged or, if null, absent.
export const ifStill = entry => entry ? {'If-Match': `"${entry.revision}"`} : {'If-None-Match': '*'}

// opensSecret reports whether a row replaces a secret with plaintext.
const opensSecret = ({from, to}) => isSealed(from?.value) && to && !isSealed(to.value) && !to.isTold
const aboutSecret = (ns, {key}) => [h('a.mono', {href: href(ns, key)}, h('u', key)), ' is a secret and must be replaced individually']

// preview renders a row's diff. If either side may be a password, it appears only on request.
function preview(key, from, to) {
  if (![from, to].some(entry => entry && !entry.isTold && mayBePassword(key, entry.value))) return difference(from, to)
  const show = button('Show', () => hidden.replaceWith(difference(from, to)), {kind: 'plain', 'aria-label': 'Show value: ' + key})
  const hidden = h('span.step', h('span.soft', `${!from ? 'new' : to ? 'changed' : 'deleted'}, hidden because it may be a password `), show)
  return hidden
}

// review shows a diff, asks for a comment and sends the request. The fields of plan are:
//   title, verb, extra  the heading, the label of the save button, and additional content
//   ns, why             the target namespace ('' for none) and the default comment
//   rows                {key, from, to}: the entries before and after, null if absent
//   request             the request that Save sends
//   rowOf               transforms a row for display; see reviewMany
//   id                  the prefix of the correlation ID
//   isForGood           true if the change cannot be temporary
//   draft               the name of the draft being saved
//   back                restores the previous form, if that is not the current pane
//   saved               called with the response and the request, instead of reloading the view
//   again               called after a write conflict
export function review(plan) {
  const why = h('input', {placeholder: 'Reason for this change (shown in the history)', 'aria-label': 'Comment', value: plan.why || '', maxlength: 500})
  const request = () => ({...plan.request, query: {...plan.request.query, comment: why.value, revert: stays.revert}})
  const keep = () => {
    showLine(request())
    if (drafts.has(plan.draft)) draft(plan.draft, {...drafts.get(plan.draft), why: why.value, revert: stays.text})
  }
  const stays = howLong(plan.revert, keep)
  why.oninput = keep
  const secret = plan.rows.find(opensSecret), wasOpen = plan.rows.some(({from, to}) => from && to?.isTold && !isSealed(from.value))
  const note = h('p', {role: 'alert'}, secret && ['Cannot save: ', aboutSecret(plan.ns, secret)])
  const save = button(plan.verb || 'Save', null, {kind: 'main', key: 'Ctrl ↵', id: 'save', type: 'submit', disabled: secret || health.status === 'not-ready'})
  save.busy = !!secret // keeps drawBars from enabling it
  const busy = on => { save.disabled = save.busy = on }
  const tell = (text, kind = 'soft') => { note.textContent = text; note.className = kind }
  const submit = async () => {
    if (save.disabled) return
    if (stays.mistake) return stays.field.focus()
    const id = (plan.id || 'console-') + [...crypto.getRandomValues(new Uint32Array(4))].map(n => n.toString(36)).join('')
    const sent = request()
    busy(true)
    tell('')
    try {
      const {body} = await send({...sent, headers: {...sent.headers, 'X-Correlation-Id': id}})
      return finish(body?.revision || await savedAs(id).catch(() => null), body) // a delete has no response body
    } catch (error) {
      const revision = [404, 409, 412].includes(error.status) && await savedAs(id).catch(() => null) // a proxy may have sent it twice
      if (revision) return finish(revision)
      if (error.outcome === 'unknown') return settle(id, error)
      busy(false)
      if (error.status === 412 && plan.again) return plan.again({why: why.value, revert: stays.text, back})
      tell(error.detail + '. Nothing was changed.', 'bad-text')
    }
  }
  // savedAs looks up a correlation ID in the audit log and returns its revision, if any.
  const savedAs = async id => {
    try {
      return (await send({path: '/audit' + (plan.ns && '/' + plan.ns), query: {consistent: true, correlationId: id}}, background)).body.items[0]?.revision
    } catch (error) {
      if (error.status !== 404) throw error // 404: the namespace was never created
    }
  }
  // settle determines the outcome of a write whose response was lost. The audit log is conclusive
  // once the request's deadline has passed.
  const settle = async (id, error) => {
    tell(`${error.detail}. Checking whether the change was saved…`)
    await pause(1000 * (error.after || 6))
    for (const end = Date.now() + 120e3; Date.now() < end; await pause(2000)) {
      try {
        const revision = await savedAs(id)
        if (revision) return finish(revision)
        busy(false)
        return tell('The change was not saved. It is safe to try again.', 'bad-text')
      } catch {}
    }
    busy(false)
    tell('Could not determine whether the change was saved. Check the history before you try again.', 'bad-text')
  }
  const finish = async (revision, answer) => {
    say(revision && plan.ns ? ['Saved as ', moment(plan.ns, revision)] : 'Saved')
    if (revision && plan.ns) programs.then(({items: before}) => tellOutcome(plan.ns, revision, before, !!stays.revert))
    const current = drafts.get(plan.draft)
    if (current?.value === plan.request.body?.value) draft(plan.draft)
    if (!save.isConnected) return // the user has navigated away
    set({writing: null})
    $('pane').inert = true
    if (plan.saved) return plan.saved(answer, request())
    const read = open(), mine = following
    check()
    await read.catch(() => {}) // the next view reports the error
    if (mine === following && !writing) await route() // unless the user has already moved on
  }
  const programs = programsOf(plan.ns).catch(() => ({items: []}))
  const starts = h('p.soft', {id: 'starts', role: 'status'}) // placed last to avoid a layout shift
  programs.then(all => starts.textContent = startsAgain(all))
  const back = plan.back || wayBack()
  set({writing: {submit, leave: back}})
  document.body.classList.add('one')
  pane(h('h2', plan.title), plan.extra, plan.ns && !spaces.has(plan.ns) && h('p.bar', h('span', 'Namespace ', mono(plan.ns), ' is new and will be created.')),
    wasOpen && h('p.bar', 'The previous value remains unencrypted in the history. Rotate that credential.'),
    plan.rows.slice(0, 200).map(({key, from, to}) => h('div.what', h('span.key', named(key)), preview(key, from, to))),
    plan.rows.length > 200 && h('p.soft', count(plan.rows.length - 200, 'more setting')),
    h('form.ask', {onsubmit: event => { event.preventDefault(); submit() }}, why, plan.rows.length > 0 && !plan.isForGood && stays.box,
      h('div.acts', save, button('Back', back, {kind: 'plain', key: 'Esc'})), note), starts)
  showLine(request())
  why.focus()
}

// refusal does an unconditional dry run, and returns the error if the value violates a validation
// rule or a secret has no recipients. If the node does not respond in time, the save reports any
// error instead.
export async function refusal(request) {
  const asked = send({...request, headers: {}, query: {...request.query, 'dry-run': true}}, background)
  const broken = ({body: {notes}}) => notes && {status: 422, detail: notes.join('\n')} // an empty value violates a rule
  const error = await Promise.race([asked.then(broken, error => error), pause(3000)])
  return [409, 422].includes(error?.status) ? error : null
}

// wayBack returns a function that restores the current form with its input, or reloads the view if
// there is no form.
function wayBack() {
  const form = writing, fields = [...$('pane').childNodes], {activeElement} = document
  if (!form && !above.views[at.view]) return route
  return () => { set({writing: form}); pane(fields); activeElement.focus() }
}

// tooLate reports a write conflict and shows the current value.
export const tooLate = () => { say('Not saved: the setting has just changed'); return route() }

export const remove = entry => review({
  title: ['Delete ', mono(at.ns + '/' + entry.key)], verb: 'Delete', extra: h('p.soft', 'The value remains in the history, and Undo restores it.'),
  rows: [{key: entry.key, from: entry, to: null}],
  ns: at.ns, request: {method: 'DELETE', path: path(at.ns, entry.key), headers: ifStill(entry)},
  again: tooLate,
})

// reviewMany reviews a multi-key write, using a dry run to get the diff. After a write conflict it
// retries once, provided that the diff is still the one that was reviewed.
export async function reviewMany(ns, plan, before, wasSentAgain) {
  const here = page, old = writing, query = {...plan.request.query}
  if (query.from) query.from = await held(query.from)
  const {body, headers} = await send({...plan.request, path: path(ns), query: {...query, 'dry-run': true}})
  const tag = headers.get('ETag') // of the state being reviewed
  const forCLI = query.from && query.from.split('@')[0] !== ns ? await needsCLI(ns, !!tag, body.items) : []
  const opened = query.from ? body.items.filter(opensSecret) : [], secrets = [...opened, ...forCLI]
  const rows = body.items.filter(row => !secrets.includes(row)).map(plan.rowOf || (row => row))
  let own = plan.request.body
  if (secrets.length && plan.request.method === 'PATCH') own = Object.fromEntries(secrets.map(({key}) => [key, null]))
  else if (secrets.length) query.key = rows.map(({key}) => key)
  const warnings = (body.notes || []).filter(note => !forCLI.length || !note.includes('confman copy'))
  const notes = [plan.extra, warnings.map(note => h('p.soft', 'Warning: ', note, '.')), await whoChanged(ns, body.left || []),
    opened.map(row => h('p.bar', h('span', 'Skipped: ', aboutSecret(ns, row)))), forCLI.length > 0 && copyCommand(plan.request.query.from, ns, forCLI)]
  if (here !== page || old !== writing) return // the user has navigated away
  const request = {...plan.request, query, body: own, path: path(ns), headers: tag ? {'If-Match': tag} : {'If-None-Match': '*'}}
  if (!rows.length && body.left?.length) return refuse('Nothing to undo', notes, plan.back)
  if (!rows.length && (secrets.length || body.notes?.length)) return refuse('No changes', notes, plan.back)
  if (!rows.length) return say('No changes')
  const same = rows => JSON.stringify(rows.map(({key, from, to}) => [key, from?.revision, to?.value, to?.type]))
  const isAsReviewed = before && same(before) === same(rows)
  const why = !isAsReviewed ? 'These settings changed during your review. Check the updated diff.'
    : wasSentAgain && 'Not saved. Either this namespace is changing constantly, or a proxy strips the ETag header from responses.'
  review({...plan, ns, rows, request, title: [plan.title, ': ', count(rows.length, 'setting')], extra: [before && why && h('p.bar', why), notes],
    again: typed => reviewMany(ns, {...plan, ...typed}, rows, isAsReviewed)})
  if (isAsReviewed && !wasSentAgain) return writing.submit()
}

// held pins a reference to its current revision, so that later changes to the source cannot alter
// what was reviewed.
async function held(ref) {
  if (/@\d+$/.test(ref)) return ref
  const {headers} = await send({path: `/namespaces/${ref}/keys`, query: {limit: 1, consistent: true}}, background)
  return `${ref.split('@')[0]}@${headers.get('Confman-At') || headers.get('Confman-Revision')}`
}

// whoChanged reports who last modified each key that an undo skips.
async function whoChanged(ns, keys) {
  const newest = await Promise.all(keys.slice(0, 5).map(key => get('/audit/' + ns, {key, limit: 5}, background)))
  return [...newest.map(({body}) => body.items.find(isConfig)).filter(Boolean).map(({actor, key, timestamp}) =>
    h('p.bar', h('span', h('b', actor), ' modified ', mono(key), ' ', ago(timestamp, true), ', so it is skipped.'))),
  keys.length > 5 && h('p.bar', `${count(keys.length - 5, 'more setting')} skipped.`)]
}

// refuse explains why there is nothing to save.
function refuse(title, why, back = wayBack()) {
  set({writing: {submit: back, leave: back}})
  document.body.classList.add('one')
  pane(h('h2', title), why, button('Back', back, {kind: 'main', key: 'Esc'}))
}

// undo rolls back one change. Settings that have been modified since are left alone.
export const undo = ({namespace, revision, actor, timestamp, comment}) => reviewMany(namespace, {
  title: ['Undo revision ', moment(namespace, revision), ' of ', mono(namespace)], why: 'Undo revision ' + revision,
  extra: h('p.soft', 'Changed by ', h('b', actor), timestamp && [' ', ago(timestamp, true)], comment && [': ', linked(comment)]),
  request: {method: 'PUT', query: {undo: revision}},
})

// putBack restores a key to its value before a revision.
export const putBack = (ns, key, revision) =>
  bringBack(ns, `${ns}@${revision - 1}`, [key], `Restore ${key} to its value before @${revision}`)

// bringBack sets keys of ns to their values in from, which is a past revision or another namespace.
export function bringBack(ns, from, names, why) {
  const title = why || ['Update ', mono(ns), ' to match ', mono(from)]
  return reviewMany(ns, {title, why: why || 'Update to match ' + from, request: {method: 'PUT', query: {from, key: names}}})
}
