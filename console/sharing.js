// Who can decrypt a namespace's secrets, which of those need attention, and who has read the
// namespace.

import {noAccess, namespaceHeader} from './tables.js'
import {readersList} from './readers.js'
import {noRecipientsHelp} from './secrets.js'
import {loadLive} from './store.js'
import {get, getAll, getList} from './api.js'
import {badge, callout, recordCell, recordTable} from './components.js'
import {state, canRead, canWrite, href} from './state.js'
import {isSealed, affectsRecipients, recipientsKey} from './services.js'
import {ago, keyName, mono} from './format.js'
import {h, fill, patch} from './dom.js'

function recipientsPart(ns, {managed, recipients}) {
  if (!recipients.length) return noRecipientsHelp(ns)
  const hasRules = recipients.some(({rules}) => rules?.length) // that for * does not make it managed
  const row = recipient => h('tr',
    h('th', {scope: 'row'}, recipient.name ? mono(recipient.name) : h('span.muted', 'No name')),
    recordCell('Public key', h('span.mono', {title: recipient.publicKey}, abbreviate(recipient.publicKey))),
    hasRules && recordCell('Sharing rule', mono(recipient.rules?.join(', ') || '–')))
  const byRules = [
    'Sharing rules decide who can decrypt new secrets. An admin of all namespaces changes them with ',
    mono('confman share -always'), '.',
  ]
  const byList = [
    'New secrets are encrypted for these public keys. Any writer can change ',
    h('a', {href: href(ns, recipientsKey)}, 'the list'), '; use ', mono('confman share'), ' to re-encrypt too.',
  ]
  return [
    h('p.muted', managed ? byRules : byList),
    recordTable('Recipients', ['Name', 'Public key', ...hasRules ? ['Sharing rule'] : []],
      h('tbody', recipients.map(row))),
  ]
}

// A post-quantum key has about 2,000 characters.
const abbreviate = key => key.length > 70 ? `${key.slice(0, 30)}…${key.slice(-30)}` : key

const needsAttention = ({code}) => code !== 'unchecked'

function secretsPart(secrets) {
  if (!secrets.length) return h('p.muted', 'This namespace has no secrets.')
  const describe = finding => h('p', {class: needsAttention(finding) ? 'error' : 'muted'}, finding.text)
  const row = ({namespace, key, setAt, findings}) => h('tr',
    h('th.key', {scope: 'row'}, h('a', {href: href(namespace, key), 'data-row': true}, keyName(key))),
    recordCell('Last set', setAt ? ago(setAt) : h('span.muted', 'unknown')),
    recordCell('Needs attention', findings?.length ? findings.map(describe) : badge('no', 'success')))
  return [
    h('p.muted', 'As reported by ', mono('confman secrets'),
      '. It is a checklist, not proof: a writer can forge the labels that it reads.'),
    recordTable('Secrets', ['Key', 'Last set', 'Needs attention'], h('tbody', secrets.map(row))),
  ]
}

/** @type {import('./router.js').View} */
export async function sharingView(route, signal) {
  const {ns} = route
  if (!canRead(ns)) return noAccess(ns)
  const recipients = h('div.stack'), secrets = h('div.stack'), readers = h('div.stack')

  // Every node is asked for its readers, so the page does not wait for them.
  async function loadReaders() {
    if (!canWrite(ns)) return fill(readers, h('p.muted', 'Only an admin of this namespace can list its readers.'))
    fill(readers, h('p.muted', 'Loading…'))
    try {
      const list = state.namespaces.has(ns) ? await getList(`/namespaces/${ns}/readers`, {}, {signal}) : {items: []}
      fill(readers, h('p.muted', 'A reader has fetched values or ciphertext, and may not have decrypted them.'),
        readersList(list, 'principal'))
    } catch ({detail}) {
      fill(readers, callout('warning', `Could not list the readers: ${detail}.`))
    }
  }
  loadReaders()

  const changesSecret = event => event.namespace === ns && (isSealed(event.oldValue) || isSealed(event.newValue))
  await loadLive(signal, event => affectsRecipients(ns, event) || changesSecret(event), async () => {
    const [{body}, report] = await Promise.all([
      get(`/namespaces/${ns}/recipients`, {}, {signal}),
      state.namespaces.has(ns) ? getAll('/secrets', {namespaces: ns}, {signal}) : [],
    ])
    patch(recipients, recipientsPart(ns, body))
    patch(secrets, secretsPart(report))
  })
  const section = (title, body) => h('section.stack', {id: title.toLowerCase()}, h('h2', title), body)
  return {
    title: 'Sharing of ' + ns,
    content: [
      h('div', namespaceHeader(route)), section('Recipients', recipients), section('Secrets', secrets),
      section('Readers', readers),
    ],
  }
}
