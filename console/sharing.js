// The sharing rules, who can decrypt a namespace's secrets, which secrets need attention, and who
// has access to a namespace and has read it.

import {noAccess, namespaceHeader} from './tables.js'
import {readersList} from './readers.js'
import {findingText, noRecipientsHelp, sharingRulesIn, sharingRulesHelp, unshareCommand} from './secrets.js'
import {loadLive, loadSecretReport, isAtRisk, isConfigEvent, needsAttention} from './store.js'
import {get, getAll, getList} from './api.js'
import {badge, callout, codeBlock, emptyState, pagedTable, pageHeader, recordCell, recordTable} from './components.js'
import {state, canManage, canRead, canWrite, covers, grantsOf, isManager, teamPrefixes, href,
  viewHref} from './state.js'
import {isProduction, affectsRecipients, recipientsKey} from './services.js'
import {ago, count, exactTime, keyName, longDate, mono} from './format.js'
import {h, fill, patch} from './dom.js'

function recipientsPart(ns, {managed, recipients}) {
  if (!recipients.length) return noRecipientsHelp(ns)
  const hasRules = recipients.some(({rules}) => rules?.length) // that for * does not make it managed
  const row = recipient => h('tr',
    h('th', {scope: 'row'}, recipient.name ? mono(recipient.name) : h('span.muted', 'No name')),
    recordCell('Public key', h('span.mono', {title: recipient.publicKey}, abbreviate(recipient.publicKey))),
    hasRules && recordCell('Sharing rule', mono(recipient.rules?.join(', ') || '–')))
  const byRules = [
    'Sharing rules decide who can decrypt new secrets. ',
    'A manager of this namespace or an unrestricted admin changes them with ', mono('confman share -always'), '.',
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

/** Renders the sharing rules among the entries of confman.names, above the table of names. */
export function sharingRulesSection(book, isCurrent) {
  const rules = sharingRulesIn(book).sort((a, b) => `${a.pattern} ${a.name}`.localeCompare(`${b.pattern} ${b.name}`))
  const row = rule => h('tr', h('th', {scope: 'row'}, mono(rule.pattern)),
    recordCell('Recipient', mono(abbreviate(rule.name))),
    recordCell('Public keys', rule.publicKeys.map(key => h('p.mono', {title: key}, abbreviate(key)))),
    isCurrent && recordCell('To remove it', isManager() && !canManage(rule.pattern)
      ? h('span.muted', 'Not your team’s rule')
      : codeBlock(unshareCommand(rule), `the command that removes ${rule.name} from ${rule.pattern}`)))
  const columns = ['Namespaces', 'Recipient', 'Public keys', ...isCurrent ? ['To remove it'] : []]
  return [
    h('h2', 'Sharing rules'), h('p.muted', !rules.length && 'There are none. ', sharingRulesHelp()),
    rules.length > 0 && recordTable('Sharing rules', columns, h('tbody', rules.map(row))),
    h('h2', 'Names of recipients'),
  ]
}

const describeFindings = secret => secret.findings.map(finding =>
  h('p', {class: needsAttention(finding) ? 'error' : 'muted'}, findingText(finding, secret)))
const secretLink = ({namespace, key}) =>
  h('th.key', {scope: 'row'}, h('a', {href: href(namespace, key), 'data-row': true}, keyName(key)))
const namespaceCell = ({namespace}) => recordCell('Namespace',
  h('a.chip', {href: viewHref('sharing', namespace), class: isProduction(namespace) && 'production'}, namespace))
const checklistHint = () => ['As reported by ', mono('confman secrets'),
  '. It is a checklist, not proof: a writer can forge the labels that it reads.']

/** Renders what to do about each kind of finding among the secrets of the namespaces in pattern. */
function remedies(secrets, pattern) {
  const has = code => secrets.some(({findings}) => findings?.some(finding => finding.code === code))
  return [
    (has('rotate') || has('plaintext')) &&
      h('p', 'To rotate a secret, change it where it was issued, then enter the new value here.'),
    has('plaintext') && h('p', 'Replace plaintext with a rotated secret, or delete it.'),
    has('expires') && h('p', 'To renew a secret that expires, get a new value where it was issued, then enter it here. ',
      'To change only its date, a recipient runs ', mono('confman set -secret -expires'), ' with the same value.'),
    has('foreign') && h('p', 'If a secret is labelled for another namespace, enter it again, delete it, or use ',
      mono('confman copy'), '.'),
    has('invalid-recipients') && h('p', 'Correct the invalid ', mono(recipientsKey), ', or add a sharing rule with ',
      mono('confman share -always'), '.'),
    has('unchecked') && h('p', 'To add a missing label, a recipient runs ', mono('confman reseal'), '.'),
    has('unnamed-recipient') && [
      h('p', 'To name a recipient, run this command with its public key from the Sharing tab. ',
        'Remove an unknown recipient with ', mono('confman unshare'), '.'),
      codeBlock(`confman set confman.names ${teamPrefixes()[0] ?? ''}NAME=age1...`),
    ],
    has('cannot-decrypt') && [
      h('p', 'To add the recipients who cannot decrypt, someone who can runs this command, and any ',
        mono('confman share'), ' that it suggests.'),
      codeBlock(`confman reseal '${pattern}'`),
    ],
  ]
}

function secretsPart(ns, secrets) {
  if (!secrets.length) return h('p.muted', 'This namespace has no secrets.')
  const hasDates = secrets.some(({expiresAt}) => expiresAt)
  const row = secret => h('tr', secretLink(secret),
    recordCell('Last set', secret.setAt ? ago(secret.setAt) : h('span.muted', 'unknown')),
    hasDates && recordCell('Expires', secret.expiresAt ? exactTime(secret.expiresAt) : h('span.muted', '–')),
    recordCell('Needs attention', secret.findings?.length ? describeFindings(secret) : badge('no', 'success')))
  return [
    h('p.muted', checklistHint()),
    recordTable('Secrets', ['Key', 'Last set', ...hasDates ? ['Expires'] : [], 'Needs attention'],
      h('tbody', secrets.map(row))),
    remedies(secrets, ns),
  ]
}

/** Creates the section that lists plaintext passwords, which is hidden while there are none. */
function passwordsSection(showsNamespace) {
  const table = pagedTable({
    kind: 'records', label: 'Plaintext passwords', growsOnScroll: false,
    columns: ['Key', ...showsNamespace ? ['Namespace'] : []], signatureOf: password => JSON.stringify(password),
    renderRow: password => h('tr', secretLink(password), showsNamespace && namespaceCell(password)),
  })
  const element = h('section.stack', {id: 'passwords'}, h('h2', 'Plaintext passwords'),
    h('p.muted', 'These values look like passwords, and anyone with read access can see them. ',
      'Change each where it was issued, then enter the new value as a secret.'),
    table.element)
  return {
    element,
    show(passwords) {
      table.show(passwords)
      element.hidden = !passwords.length
    },
  }
}

/**
 * Renders the notes about plaintext certificates that are due, or nothing.
 * @param {{namespace: string, keys: string[], text: string}[]} notes
 */
const certificatesPart = notes => notes.length > 0 && [
  h('h2', 'Plaintext certificates to renew'),
  h('p.muted', 'Replace each with a renewed certificate, or delete it if it is no longer used.'),
  notes.map(({namespace, keys, text}) => callout('warning', h('p', text + '.'),
    h('div.row', keys.map(key => h('a.key', {href: href(namespace, key)}, keyName(key)))))),
]

/** Describes what some grants, highest first, allow in a namespace that they all cover. */
function describePermissions(grants) {
  const [{role}] = grants, rollsBack = grants.some(({role}) => role === 'app')
  if (grants.some(({role}) => role === 'manager')) return 'Read, change and manage'
  if (role === 'admin') return 'Read and change'
  const more = {approver: ['propose', 'approve'], proposer: ['propose']}[role] ?? []
  return new Intl.ListFormat('en-GB').format(['Read', ...rollsBack ? ['roll back'] : [], ...more])
}

/** Renders the unexpired API keys with access to a namespace, as "confman key -for" lists them. */
function accessPart(ns, keys) {
  const holders = keys.filter(({notAfter}) => !(Date.parse(notAfter) < Date.now()))
    .map(key => ({...key, grants: grantsOf(key).filter(grant => covers(grant, ns))}))
    .filter(({grants}) => grants.length)
  const row = ({name, principal, issuer, notAfter, grants}) => h('tr',
    h('th', {scope: 'row'}, mono(name || principal),
      issuer ? h('p.hint', 'for tokens and logins from ' + issuer)
        : name && principal !== name && h('p.hint', 'used by ' + principal)),
    recordCell('Can', describePermissions(grants)),
    recordCell('Granted for', grants[0].namespaces ? mono(grants[0].namespaces.join(', ')) : 'all namespaces'),
    recordCell('Expires', notAfter ? longDate(notAfter) : h('span.muted', 'never')))
  return [
    h('p.muted', 'Anyone who can change this namespace needs no approval. Check its applications’ other layers too.'),
    recordTable('Access', ['API key', 'Can', 'Granted for', 'Expires'], h('tbody', holders.map(row))),
  ]
}

/**
 * The secrets that need attention, in all namespaces that the user can read.
 * @type {import('./router.js').View}
 */
export async function secretsView(route, signal) {
  const total = h('p.muted', {id: 'total', role: 'status'}), advice = h('div.stack'), plaintext = passwordsSection(true)
  const renewals = h('section.stack', {id: 'certificates'})
  const table = pagedTable({
    kind: 'records', label: 'Secrets that need attention', signatureOf: secret => JSON.stringify(secret),
    columns: ['Key', 'Namespace', 'Problem'],
    renderRow: secret => h('tr', secretLink(secret), namespaceCell(secret),
      recordCell('Problem', describeFindings(secret))),
  })
  await loadLive(signal, isConfigEvent, async () => {
    const {items, notes, passwords, certificates} = await loadSecretReport({}, {signal, quiet: true})
    const secrets = items.filter(isAtRisk)
    const namespaces = new Set(secrets.map(({namespace}) => namespace))
    table.show(secrets, emptyState('check', 'No secret needs attention'))
    table.element.hidden = !secrets.length && passwords.length + certificates.length > 0
    patch(renewals, certificatesPart(certificates))
    plaintext.show(passwords)
    patch(total, secrets.length > 0 && `${count(secrets.length, 'secret')} in ${count(namespaces.size, 'namespace')}`)
    patch(advice, notes.map(note => callout('info', `Note: ${note}.`)), remedies(secrets, '*'))
  }, 3000) // the node scans every namespace
  const title = 'Secrets that need attention'
  const header = pageHeader({crumbs: [['Settings', href()]], title, description: checklistHint()})
  return {title, content: [header, advice, total, table.element, renewals, plaintext.element]}
}

/** @type {import('./router.js').View} */
export async function sharingView(route, signal) {
  const {ns} = route
  if (!canRead(ns)) return noAccess(ns)
  const recipients = h('div.stack'), secrets = h('div.stack'), readers = h('div.stack')
  const plaintext = passwordsSection(false), renewals = h('section.stack', {id: 'certificates'})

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

  // Listing API keys also asks every node, so the page does not wait for that either.
  const access = canManage(ns) && h('div.stack', h('p.muted', 'Loading…'))
  async function loadAccess() {
    try {
      patch(access, accessPart(ns, await getAll('/keys', {}, {signal, quiet: true})))
    } catch ({detail}) {
      fill(access, callout('warning', `Could not list the API keys: ${detail}.`))
    }
  }
  if (access) loadLive(signal, ({action}) => action.startsWith('key.'), loadAccess)

  await loadLive(signal, event => affectsRecipients(ns, event), async () => {
    const [{body}, report] = await Promise.all([
      get(`/namespaces/${ns}/recipients`, {}, {signal}),
      state.namespaces.has(ns) ? loadSecretReport({namespaces: ns}, {signal})
        : {items: [], passwords: [], certificates: []},
    ])
    patch(recipients, recipientsPart(ns, body))
    patch(secrets, secretsPart(ns, report.items))
    patch(renewals, certificatesPart(report.certificates))
    plaintext.show(report.passwords)
  })
  const section = (title, body) => h('section.stack', {id: title.toLowerCase()}, h('h2', title), body)
  return {
    title: 'Sharing of ' + ns,
    content: [
      h('div', namespaceHeader(route)), section('Recipients', recipients), section('Secrets', secrets),
      renewals, plaintext.element, access && section('Access', access), section('Readers', readers),
    ],
  }
}
