// Revokes an API key. The page of that event is a checklist of the access that its holder keeps.

import {readersList} from './readers.js'
import {endsAccess, revokedName} from './changes.js'
import {review} from './review.js'
import {listNames, withDistinctNames} from './programs.js'
import {ownersOf, sharingRulesIn} from './secrets.js'
import {loadProposals, loadSecretReport} from './store.js'
import {getAll, getEntries, getList} from './api.js'
import {button, callout, codeBlock, emptyState, lastingToast, linkButton, pageHeader} from './components.js'
import {state, emit, canManageSome, canWrite, covers, grantsOf, isManager, proposalHref, viewHref, go} from './state.js'
import {isReencryption, isSealed, namesNamespace, readLabel, splitPublicKeys, withoutAPIKeyMark} from './services.js'
import {count, exactTime, linkify, mono, sentence, shellWord} from './format.js'
import {h, fill} from './dom.js'

/** Returns the actor that the audit log has for an API key. For the grant of one person, that is their address. */
function holderOf({principal, through, claims}) {
  const email = !through && claims?.email
  return email && !email.includes('*') ? email : principal
}

const isSameName = (a, b) => a.toLowerCase() === b.toLowerCase()
const names = keys => mono(keys.map(key => key.name).join(', '))

/** Returns those of some API keys that a principal created or changed, and so may have kept. */
async function issuedBy(principal, keys) {
  const query = {each: 1, 'omit-values': true}, events = await getAll('/audit', {...query, by: principal})
  const changed = new Map(events.filter(({action, actor}) => action === 'key.set' && isSameName(actor, principal))
    .reverse().map(({key, revision}) => [key, revision]))
  const issued = []
  for (const key of keys.filter(({name, through}) => changed.has(name) && !through)) {
    const later = await getAll('/audit', {...query, key: key.name, since: changed.get(key.name)})
    if (!later.some(({action}) => action === 'key.delete')) issued.push(key) // or this is a namesake
  }
  return issued
}

/** Renders the steps for the recipients that a manager added, and for what the audit log cannot attribute. */
async function managerSteps(key) {
  const holder = holderOf(key), isGroup = !!key.issuer && holder === key.principal
  const [book, {items, trimmed}] = await Promise.all([
    getEntries(namesNamespace), getList('/audit', {by: holder, namespaces: namesNamespace}),
  ])
  const added = new Set(items.filter(({actor}) => isSameName(actor, holder)).flatMap(({oldValue, newValue}) =>
    splitPublicKeys(newValue).filter(publicKey => !splitPublicKeys(oldValue).includes(publicKey))))
  const recipients = [...ownersOf(book)].filter(([publicKey]) => added.has(publicKey)).map(([, name]) => name)
    .filter(name => !isSameName(name, holder))
  return [
    recipients.length > 0 && h('li', h('p', `${holder} added these recipients, and may have their private keys: `,
      mono([...new Set(recipients)].sort().join(', ')), '. Confirm or replace each.')),
    (isGroup || trimmed) && h('li', h('p', `The audit log cannot show all that ${holder} added. `,
      'Review every API key and recipient', key.namespaces && [' of ', mono(key.namespaces.join(', '))], '.')),
  ]
}

/**
 * Returns the steps for what the holder of an API key has issued, which outlives their role. others are
 * all the other API keys.
 */
async function issuedSteps(key, others) {
  const holder = holderOf(key), mayHaveManaged = key.role === 'manager' || key.isFiled
  const [issued, more] = await Promise.all([issuedBy(holder, others), mayHaveManaged ? managerSteps(key) : []])
  const rotatable = issued.filter(({issuer, needsAdmin}) => !issuer && !needsAdmin)
  return [
    issued.length > 0 && h('li',
      h('p', `${holder} created or changed these API keys, and may still hold them: `, names(issued),
        '. Rotate or revoke them.', adminHint(issued)),
      rotatable.length > 0 &&
        codeBlock(rotatable.map(key => 'confman key rotate ' + shellWord(key.name)).join('\n'), 'rotate commands')),
    ...more,
  ].filter(Boolean)
}

/** Names those of some API keys that the user cannot change. */
function adminHint(keys) {
  const foreign = keys.filter(({needsAdmin}) => needsAdmin)
  return foreign.length > 0 && [' Ask an unrestricted admin to do that for ', names(foreign), '.']
}

/** Renders the steps for the instances of a principal, which a revocation may cut off. */
async function instanceSteps(principal) {
  const {items, unreadNodes} = await getList('/programs', {limit: 10000, stale: true})
  const reports = items.filter(({actor}) => actor === principal) // one for each layer
  const instances = withDistinctNames([...new Map(reports.map(report => [report.id, report])).values()])
  const link = (ns, i) => [i > 0 && ', ', h('a', {href: viewHref('applications', ns)}, ns)]
  return [
    instances.length > 0 && h('li',
      h('p', `${count(instances.length, 'instance runs', 'instances run')} as ${principal}: `,
        mono(listNames(instances)),
        '. Those that use this API key keep their old settings. Restart them with another.'),
      h('p.hint', 'Applications of ', [...new Set(reports.map(({namespace}) => namespace))].sort().map(link))),
    unreadNodes && h('li', h('p', `Check the instances on ${unreadNodes.join(', ')}, which could not be listed.`)),
  ]
}

/** Reports whether a record of reads may be incomplete. */
const hasGaps = reads => !!(reads.hasFailed || reads.unreadNodes || reads.droppedBefore || reads.recordedSince)

/**
 * Returns a function that reports whether an API key may have read a namespace. reads is its record,
 * which covers only the namespaces that the user can change.
 */
function mayHaveRead(key, reads) {
  const canRead = ns => !!key.through || grantsOf(key).some(grant => covers(grant, ns))
  return ns => reads.items.some(({namespace}) => namespace === ns) || (hasGaps(reads) || !canWrite(ns)) && canRead(ns)
}

/**
 * Renders the steps for the current secrets that the holder of an API key wrote, as in cli_key.go, and
 * for the plaintext passwords that they wrote or read.
 */
async function secretSteps(revoked, reads) {
  const {through, issuer, claims} = revoked, principal = holderOf(revoked)
  const report = await loadSecretReport({}, {quiet: true})
  const {secrets = [], plaintext = []} = Object.groupBy(report.items,
    ({findings}) => findings?.some(({code}) => code === 'plaintext') ? 'plaintext' : 'secrets')
  const passwords = [...plaintext, ...report.passwords]
  if (!secrets.length && !passwords.length) return []
  const pathOf = ({namespace, key}) => `${namespace}/${key}`
  const written = new Set(), redacted = new Set(), typed = new Set()
  let isTrimmed = false
  for (const by of through ? [principal, `${issuer}/${claims?.sub}`] : [principal]) {
    const {items, trimmed} = await getList('/audit', {by})
    isTrimmed ||= !!trimmed
    for (const event of items.filter(({actor}) => isSameName(actor, by))) {
      const {oldValue, newValue} = event
      if (event.redacted?.newValue) redacted.add(pathOf(event))
      if (newValue !== null && !isSealed(newValue)) typed.add(pathOf(event))
      if (!isSealed(newValue) || isReencryption(oldValue, newValue)) continue
      const label = readLabel(newValue)
      if (label && label.ns !== event.namespace) continue
      if (event.redacted?.oldValue) redacted.add(pathOf(event))
      else written.add(label?.setAt ?? pathOf(event))
    }
  }
  const isWritten = secret => written.has(secret.setAt ?? pathOf(secret))
  const isRead = mayHaveRead(revoked, reads)
  const isKnown = password => isRead(password.namespace) || typed.has(pathOf(password))
  const step = (text, list) => list.length > 0 && h('li', h('p', text, mono(list.join(', ')), '.'))
  return [
    step(`Rotate the secrets that ${principal} wrote or proposed: `, secrets.filter(isWritten).map(pathOf)),
    step(`Rotate the plaintext passwords that ${principal} may know: `, passwords.filter(isKnown).map(pathOf)),
    step(`${principal} may also know the values of these redacted keys, and any copies: `, [...redacted].sort()),
    isTrimmed && h('li', h('p', `Retention has left the history incomplete, so ${principal} may know older secrets.`)),
  ]
}

/**
 * Returns the steps that remain once an API key is revoked. others are all the other API keys, and reads
 * is its record of reads.
 */
async function remainingSteps(revoked, others, reads) {
  const principal = holderOf(revoked)
  const [book, issued, instances, secrets] = await Promise.all([
    getEntries(namesNamespace), issuedSteps(revoked, others), instanceSteps(principal),
    secretSteps(revoked, reads), loadProposals(),
  ])
  const rules = sharingRulesIn(book)
  const own = others.filter(key => !key.through &&
    (isSameName(key.principal, revoked.principal) || isSameName(holderOf(key), principal)))
  const isHolder = recipient => [revoked.name, revoked.principal, principal].some(name => isSameName(name, recipient))
  const recipients = new Set([...rules.map(rule => rule.name), ...book.map(({key}) => key)].filter(isHolder))
  const unshare = recipient => {
    const patterns = rules.filter(rule => rule.name === recipient).map(({pattern}) => pattern)
    return h('li',
      h('p', mono(recipient), patterns.length ? [' keeps the sharing rules for ', mono(patterns.join(', '))]
        : ' has a public key, and may still be a recipient', '. Remove them, and re-encrypt the secrets.'),
      codeBlock(`confman unshare '*' ${shellWord(recipient)}`, 'unshare command for ' + recipient))
  }
  const proposals = state.proposals.filter(({actor, outdated}) => actor === principal && !outdated)
  const proposalLink = ({id}, i) => [i > 0 && ', ', h('a', {href: proposalHref(id)}, 'proposal ' + id)]
  return [
    ...instances,
    proposals.length > 0 &&
      h('li', h('p', `Check what ${principal} has proposed, which can still be approved: `,
        proposals.map(proposalLink), '.')),
    ...[...recipients].map(unshare),
    recipients.size > 0 &&
      h('li', h('p', 'Rotate the ', h('a', {href: viewHref('secrets')}, 'secrets that then need attention'), '.')),
    ...secrets,
    own.length > 0 &&
      h('li', h('p', `${principal} has other API keys: `, names(own),
        '. Revoke them too, unless they are still needed.', adminHint(own))),
    ...issued,
  ].filter(Boolean)
}

/** Returns the name of an API key. One in the configuration file may have only a principal. */
const nameOf = ({name, principal}) => name || principal

/** Renders a promise of some steps. none is the text if there are none. */
function stepList(id, steps, none) {
  const list = h('div.stack', {id, role: 'status'}, h('p.muted', 'Loading…'))
  steps.then(
    steps => fill(list, steps.some(Boolean) ? h('ol.checklist', steps) : none && h('p.muted', none)),
    ({detail}) => fill(list, callout('warning', `Could not complete this list: ${detail}.`)))
  return list
}

/** Leads to the checklist of a revision. If a lost response has hidden that, the history has the link. */
export const openChecklist = revision => go(revision ? viewHref('access', revision) : viewHref('history'))

/** Reviews the revocation of one of the listed API keys, and of any others with its name. */
export function revoke(key, all) {
  const {issuer, through} = key, name = nameOf(key)
  const namesakes = all.filter(other => nameOf(other) === name)
  review({
    title: ['Revoke API key ', mono(name)], verb: 'Revoke', isDestructive: true,
    notes: [
      h('p', through
        ? `${name} will be signed out everywhere. To block this user, disable the account in ${issuer} first.`
        : 'The API key stops working immediately. This cannot be undone.'),
      namesakes.length > 1 && h('p', `${namesakes.length} API keys have this name, and all of them will be revoked.`),
      stepList('instances', instanceSteps(holderOf(key))),
      h('p', 'Next you see what it has read, and what remains to be done.'),
    ],
    request: {method: 'DELETE', path: '/keys/' + encodeURIComponent(name)}, confirmation: 'Revoked API key ' + name,
    onSaved(_body, _request, {revision, headers}) {
      const note = headers?.get('Confman-Note')
      if (note) lastingToast(sentence(note))
      openChecklist(revision)
    },
  })
}

/**
 * Returns the API key that an event has ended, as far as the audit log and its reads show it. Of one in a
 * configuration file, the event has only the name.
 */
function endedKey(event, reads) {
  const name = revokedName(event)
  if (name) return {name, principal: reads.items[0]?.principal ?? name, role: 'admin', isFiled: true}
  const policy = JSON.parse(event.oldValue), isUser = String(Object.keys(policy.claims ?? {})) === 'sub'
  return {...policy, name: event.key, ...isUser && {through: []}}
}

/** Renders the checklist of a revocation. keys are the current API keys. */
async function revocationParts(event, name, keys) {
  const reads = await getList('/readers', {apiKey: name})
    .catch(({detail}) => ({items: [], hasFailed: true, detail}))
  const key = endedKey(event, reads), holder = holderOf(key), isReused = keys.some(other => nameOf(other) === name)
  const steps = remainingSteps(key, keys.filter(other => nameOf(other) !== name), reads)
  return [
    isReused && callout('warning', key.through ? `${name} has signed in again since.`
      : ['Another API key is now named ', mono(name), '.'], ' The lists cover that too.'),
    key.isFiled && callout('info', 'This API key was defined in the configuration file. ',
      'Delete its entry on each node, or replace it if it is the last one, and reload. ',
      !reads.items.length && `The audit log does not show its principal, so this page assumes ${holder}.`),
    checklistPart(steps, `${holder} has no running instance, no sharing rule under that name and no other API key, ` +
      'and has read no current value that looks like a password'),
    h('section.stack', h('h2', 'What it has read'), h('div.stack', {id: 'reads'},
      reads.hasFailed ? callout('warning', `Could not list its reads: ${reads.detail}.`)
        : readersList(reads, 'namespace'),
      isManager() && h('p.hint', 'This covers only the namespaces that you can change.'))),
  ]
}

const checklistPart = (steps, none) => h('section.card.form', h('h2', 'What remains to be done'),
  stepList('checklist', steps, `Nothing was found: ${none}.`))

/**
 * Shows what remains to be done after the revocation of an API key, or the demotion of a manager. It is
 * computed on each visit.
 * @type {import('./router.js').View}
 */
export async function checklistView({args: [text]}, signal) {
  const revision = /^[1-9]\d{0,14}$/.test(text) && canManageSome() ? Number(text) : 0
  const options = {signal, quiet: true}, range = {since: revision - 1, until: revision, each: 1}
  const events = revision ? await getAll('/audit', {...range, 'omit-values': true}, options) : []
  // The values of another event would make the user a reader of its namespace.
  const [event] = events[0]?.action.startsWith('key.') ? await getAll('/audit', range, options) : []
  if (!event || !endsAccess(event)) {
    const content = emptyState('search', 'Cannot find this checklist',
      h('p', 'Check the link. A checklist needs an unrestricted admin, or a manager of the API key’s team.'),
      linkButton('History', viewHref('history')))
    return {title: 'Checklist', content}
  }

  const name = revokedName(event) ?? event.key, isRevocation = event.action === 'key.delete' || !!revokedName(event)
  const keys = await getAll('/keys', {}, options), comment = withoutAPIKeyMark(event.comment)
  const demoted = !isRevocation && endedKey(event)
  const parts = isRevocation ? await revocationParts(event, name, keys)
    : checklistPart(issuedSteps(demoted, keys.filter(key => key.name !== name)),
      `${holderOf(demoted)} has added no current API key or recipient`)
  const title = isRevocation ? 'Revoked API key ' : 'Reduced the access of '
  const header = pageHeader({
    crumbs: [['Access', viewHref('access')]], title: [title, mono(name)],
    actions: button('Check again', () => emit('reload')),
  })
  const byline = h('p', 'By ', h('b', event.actor), ' on ', exactTime(event.timestamp),
    comment && [': ', linkify(comment)], '. ',
    h('span.muted', 'The lists show the state on ', exactTime(new Date().toISOString()), '.'))
  return {title: title + name, content: [header, byline, parts]}
}
