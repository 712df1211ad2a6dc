import {review} from './review.js'
import {route, open, check} from './follow.js'
import {send} from './api.js'
import {h, count, mono, say} from './dom.js'

// redact permanently removes the past values of a setting, after a review.
export async function redact(ns, key) {
  const request = {method: 'POST', path: '/redact/' + ns, query: {key}}
  const {body: preview} = await send({...request, query: {key, 'dry-run': true}})
  if (!preview.events && !preview.reverts) return say('Nothing to redact')

  // Each request redacts one batch. If the first response was lost, last is undefined.
  const saved = async (last, sent) => {
    const notes = new Set(last?.notes)
    try {
      while (!last || last.remaining) {
        last = (await send(sent)).body
        last.notes?.forEach(note => notes.add(note))
      }
      say([`Redacted the past values of ${key}`, ...[...notes].map(note => `. Warning: ${note}`)])
    } catch ({detail}) {
      say(`${detail}. The redaction is incomplete; run it again.`)
    }
    check()
    await open().catch(() => {}) // route reports the error
    await route()
  }
  review({title: ['Redact the past values of ', mono(ns + '/' + key)], verb: 'Redact', ns: '', rows: [], request, saved, extra: [
    h('p', `This removes every value but the current one from ${count(preview.events + preview.remaining, 'audit event')}. It cannot be undone.`),
    preview.notes?.map(note => h('p.bar', `Warning: ${note}.`)),
    h('p.soft', 'The values may remain in older backups and on the nodes’ disks. Rotate any leaked password.')]})
}
