import {route, following, open, check} from './follow.js'
import {pane} from './frame.js'
import {programsOf, startsAgain, tellOutcome} from './programs.js'
import {path, background, send, get, showLine} from './api.js'
import {difference} from './diff.js'
import {howLong} from './time.js'
import {above, set, health, at, spaces, writing, page, drafts, draft, href, moment} from './state.js'
import {$, h, button, pause, ago, count, named, mono, say, linked, isSealed} from './dom.js'

// ifStill makes a write fail if an entry is another one by now, or with null if there is one.
export const ifStill = entry => entry ? {'If-Match': `"${entry.revision}"`} : {'If-None-Match': '*'}

// opensSecret reports whether a row puts a value that all can read in the place of a secret.
const opensSecret = ({from, to}) => isSealed(from?.value) && to && !isSealed(to.value) && !to.isTold
const aboutSecret = (ns, {key}) => [h('a.mono', {href: href(ns, key)}, h('u', key)), ' is a secret, and can be replaced only by itself']

// review shows what will change, asks why, and sends the request.
//   title, verb, extra  what is about to happen, the word on the button, and what else to say
//   ns, why             the namespace that is written, '' for none, and the comment to begin with
//   rows                {key, from, to}: the entries before and after; null where there is none
//   request             what Save sends
//   rowOf               what to show in the place of a row, see reviewMany
//   id                  how its correlation id begins
//   isForGood           whether it cannot go back by itself
//   draft               the name of the typed text that it saves
//   back                what shows the form before it, if that is not on the page now
//   saved               what to do instead of showing the address again
//   again               what to do when somebody else was faster
export function review(plan) {
  const why = h('input', {placeholder: 'Why? Others will read it beside the change', 'aria-label': 'Comment', value: plan.why || '', maxlength: 500})
  const request = () => ({...plan.request, query: {...plan.request.query, comment: why.value, revert: stays.revert}})
  const keep = () => {
    showLine(request())
    if (drafts.has(plan.draft)) draft(plan.draft, {...drafts.get(plan.draft), why: why.value, revert: stays.text})
  }
  const stays = howLong(plan.revert, keep)
  why.oninput = keep
  const secret = plan.rows.find(opensSecret), wasOpen = plan.rows.some(({from, to}) => from && to?.isTold && !isSealed(from.value))
  const note = h('p', {role: 'alert'}, secret && ['Nothing can be saved, because ', aboutSecret(plan.ns, secret)])
  const save = button(plan.verb || 'Save', null, {kind: 'main', key: 'Ctrl ↵', id: 'save', type: 'submit', disabled: secret || health.status === 'not-ready'})
  save.busy = !!secret // so that it stays off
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
      return finish(body?.revision || await savedAs(id).catch(() => null), body) // a delete has no answer
    } catch (error) {
      const revision = [404, 409, 412].includes(error.status) && await savedAs(id).catch(() => null) // a proxy may have sent it twice
      if (revision) return finish(revision)
      if (error.outcome === 'unknown') return settle(id, error)
      busy(false)
      if (error.status === 412 && plan.again) return plan.again({why: why.value, revert: stays.text, back})
      tell(error.detail + '. Nothing was changed.', 'bad-text')
    }
  }
  // savedAs asks the trail as which change a request was carried out.
  const savedAs = async id => {
    try {
      return (await send({path: '/audit' + (plan.ns && '/' + plan.ns), query: {consistent: true, correlationId: id}}, background)).body.items[0]?.revision
    } catch (error) {
      if (error.status !== 404) throw error // else the namespace was not made
    }
  }
  // settle finds out whether a request was carried out whose answer is missing. The trail knows when the request's time is over.
  const settle = async (id, error) => {
    tell(`${error.detail}. Nobody can say yet whether this was saved. The page is finding out…`)
    await pause(1000 * (error.after || 6))
    for (const end = Date.now() + 120e3; Date.now() < end; await pause(2000)) {
      try {
        const revision = await savedAs(id)
        if (revision) return finish(revision)
        busy(false)
        return tell('It was not saved, and will not be. Save again.', 'bad-text')
      } catch {}
    }
    busy(false)
    tell('Nobody has answered whether this was saved. Look at the changes before you save it again.', 'bad-text')
  }
  const finish = async (revision, answer) => {
    say(revision && plan.ns ? ['Saved as ', moment(plan.ns, revision)] : 'Saved')
    if (revision && plan.ns) programs.then(({items: before}) => tellOutcome(plan.ns, revision, before, !!stays.revert))
    const current = drafts.get(plan.draft)
    if (current?.value === plan.request.body?.value) draft(plan.draft)
    if (!save.isConnected) return // the page has gone on meanwhile
    set({writing: null})
    $('pane').inert = true
    if (plan.saved) return plan.saved(answer)
    const read = open(), mine = following
    check()
    await read.catch(() => {}) // the page that follows says what is wrong
    if (mine === following && !writing) await route() // unless somebody was quick to go on
  }
  const programs = programsOf(plan.ns).catch(() => ({items: []}))
  const starts = h('p.soft', {id: 'starts', role: 'status'}) // the last thing, so that nothing moves when it is known
  programs.then(all => starts.textContent = startsAgain(all))
  const back = plan.back || wayBack()
  set({writing: {submit, leave: back}})
  document.body.classList.add('one')
  pane(h('h2', plan.title), plan.extra, plan.ns && !spaces.has(plan.ns) && h('p.bar', h('span', 'The namespace ', mono(plan.ns), ' is new. Saving makes it.')),
    wasOpen && h('p.bar', 'The old value of what becomes a secret stays in the history. Change it where it is used.'),
    plan.rows.slice(0, 200).map(({key, from, to}) => h('div.what', h('span.key', named(key)), difference(from, to))),
    plan.rows.length > 200 && h('p.soft', count(plan.rows.length - 200, 'more setting')),
    h('form.ask', {onsubmit: event => { event.preventDefault(); submit() }}, why, plan.rows.length > 0 && !plan.isForGood && stays.box,
      h('div.acts', save, button('Back', back, {kind: 'plain', key: 'Esc'})), note), starts)
  showLine(request())
  why.focus()
}

// refusal asks whether a change would be refused, whoever is faster: because a value breaks a rule, or because nobody could read a secret. While no node
// answers, saving says the rest.
export async function refusal(request) {
  const asked = send({...request, headers: {}, query: {...request.query, 'dry-run': true}}, background)
  const broken = ({body: {notes}}) => notes && {status: 422, detail: notes.join('\n')} // by an empty value
  const error = await Promise.race([asked.then(broken, error => error), pause(3000)])
  return [409, 422].includes(error?.status) ? error : null
}

// wayBack returns what shows the form again that is on the page now, as it was left. Without one it shows the address again.
function wayBack() {
  const form = writing, fields = [...$('pane').childNodes], {activeElement} = document
  if (!form && !above.views[at.view]) return route
  return () => { set({writing: form}); pane(fields); activeElement.focus() }
}

// tooLate says that a setting is another one by now, and shows it.
export const tooLate = () => { say('Somebody has changed it meanwhile. Nothing was saved'); return route() }

export const remove = entry => review({
  title: ['Delete ', mono(at.ns + '/' + entry.key)], verb: 'Delete', extra: h('p.soft', 'The value is kept in the list of changes. Undo brings it back.'),
  rows: [{key: entry.key, from: entry, to: null}],
  ns: at.ns, request: {method: 'DELETE', path: path(at.ns, entry.key), headers: ifStill(entry)},
  again: tooLate,
})

// reviewMany reviews a request that changes many keys of a namespace. The server says what it would change. When somebody else was
// faster, and what was reviewed would still happen, it is sent again, once.
export async function reviewMany(ns, plan, before, wasSentAgain) {
  const here = page, old = writing, query = {...plan.request.query}
  if (query.from) query.from = await held(query.from)
  const {body, headers} = await send({...plan.request, path: path(ns), query: {...query, 'dry-run': true}})
  const secrets = query.from ? body.items.filter(opensSecret) : [], rows = body.items.filter(row => !secrets.includes(row)).map(plan.rowOf || (row => row))
  let own = plan.request.body
  if (secrets.length && plan.request.method === 'PATCH') own = Object.fromEntries(secrets.map(({key}) => [key, null]))
  else if (secrets.length) query.key = rows.map(({key}) => key)
  const notes = [plan.extra, (body.notes || []).map(note => h('p.soft', 'Please check: ', note, '.')), await whoChanged(ns, body.left || []),
    secrets.map(row => h('p.bar', h('span', 'This stays as it is: ', aboutSecret(ns, row))))]
  if (here !== page || old !== writing) return // whoever asked has gone on
  const tag = headers.get('ETag') // of the state that was looked at
  const request = {...plan.request, query, body: own, path: path(ns), headers: tag ? {'If-Match': tag} : {'If-None-Match': '*'}}
  if (!rows.length && body.left?.length) return refuse('There is nothing to take back', notes, plan.back)
  if (!rows.length && (secrets.length || body.notes?.length)) return refuse('Nothing would change', notes, plan.back)
  if (!rows.length) return say('Nothing would change')
  const same = rows => JSON.stringify(rows.map(({key, from, to}) => [key, from?.revision, to?.value, to?.type]))
  const isAsReviewed = before && same(before) === same(rows)
  const why = !isAsReviewed ? 'Somebody has changed these settings meanwhile. This is what would change now.'
    : wasSentAgain && 'Nothing was saved yet. Either others change this namespace all the time, or a proxy removes the ETag from answers.'
  review({...plan, ns, rows, request, title: [plan.title, ': ', count(rows.length, 'setting')], extra: [before && why && h('p.bar', why), notes],
    again: typed => reviewMany(ns, {...plan, ...typed}, rows, isAsReviewed)})
  if (isAsReviewed && !wasSentAgain) return writing.submit()
}

// held names the revision that a reference means now. So what is saved is what was reviewed, whatever happens there meanwhile.
async function held(ref) {
  if (/@\d+$/.test(ref)) return ref
  const {headers} = await send({path: path(ref), query: {limit: 1, consistent: true}}, background)
  return `${ref.split('@')[0]}@${headers.get('Confman-At') || headers.get('Confman-Revision')}`
}

// whoChanged names who has changed settings last, which therefore stay.
async function whoChanged(ns, keys) {
  const newest = await Promise.all(keys.slice(0, 5).map(key => get('/audit/' + ns, {key, limit: 1}, background)))
  return [...newest.map(({body: {items: [{actor, key, timestamp}]}}) =>
    h('p.bar', h('span', h('b', actor), ' has changed ', mono(key), ' since, ', ago(timestamp, true), '. That stays.'))),
  keys.length > 5 && h('p.bar', `So do ${keys.length - 5} more.`)]
}

// refuse says why nothing can be done.
function refuse(title, why, back = wayBack()) {
  set({writing: {submit: back, leave: back}})
  document.body.classList.add('one')
  pane(h('h2', title), why, button('Back', back, {kind: 'main', key: 'Esc'}))
}

// undo takes back a change. Settings that others have changed since stay.
export const undo = ({namespace, revision, actor, timestamp, comment}) => reviewMany(namespace, {
  title: ['Undo change ', moment(namespace, revision), ' of ', mono(namespace)], why: 'Took back change ' + revision,
  extra: h('p.soft', h('b', actor), ' made it', timestamp && [' ', ago(timestamp, true)], comment && [': ', linked(comment)]),
  request: {method: 'PUT', query: {undo: revision}},
})

// putBack makes a key what it was before a change.
export const putBack = (ns, key, revision) =>
  bringBack(ns, `${ns}@${revision - 1}`, [key], `Put back ${key} as it was before @${revision}`)

// bringBack makes keys of a namespace what they are in another state: one of its own past, or another namespace.
export function bringBack(ns, from, names, why) {
  const title = why || ['Make ', mono(ns), ' as in ', mono(from)]
  return reviewMany(ns, {title, why: why || 'As in ' + from, request: {method: 'PUT', query: {from, key: names}}})
}
