import {get, getAll, getEntries, findNote} from './api.js'
import {callout, codeBlock} from './components.js'
import {state, canManage, isManager, isUnrestrictedAdmin, teamPrefixes} from './state.js'
import {parseExpiry} from './time.js'
import {isDue} from './store.js'
import {isSealed, readLabel, sharingRuleOf, splitPublicKeys, namesNamespace, variableName} from './services.js'
import {count, describeExpiry, describeInvisible, exactDuration, keyName, mono, shellWord} from './format.js'
import {h, fill} from './dom.js'

/**
 * Describes a secret without revealing it. Once the node has encrypted it, the web UI cannot read
 * it, so this is the user's chance to notice a bad paste.
 */
export function describeSecret(text) {
  const [last = ''] = /.$/su.exec(text) || []
  return count([...text].length, 'character') +
    (/\s/.test(last) ? `, including a trailing ${describeInvisible(last)}` : '')
}

/**
 * Returns the entry that a review shows in place of a new secret. text is omitted if it is unknown.
 * expiry is a phrase about its date.
 */
export const secretSummary = (text, type = 'string', expiry = '') => ({
  value: ['secret', text !== undefined && describeSecret(text), expiry].filter(Boolean).join(', '), type, isSummary: true,
})

/** Returns why the expiry of a new value is invalid, or ''. @param {import('./changeset.js').Value} to */
export const expiryError = ({isSecret, expires = ''}) => !isSecret || parseExpiry(expires) !== null ? ''
  : `Enter an expiry such as 90 days, a future date such as ${new Date().getFullYear() + 1}-12-31, or never`

/**
 * Describes the expiry that a dry run has given a new secret, or returns '' if neither side has one. A
 * duration starts with the save, so it has no date yet.
 * @param {import('./review.js').Row} row
 */
export function plannedExpiry({from, to}) {
  const {expiresAt, lifetime} = readLabel(to?.value) ?? {}
  if (lifetime) return 'expires after ' + exactDuration(lifetime)
  return expiresAt || readLabel(from?.value)?.expiresAt ? describeExpiry(expiresAt) : ''
}

/**
 * Returns the text of a finding about a secret, with its date in the user's time zone.
 * @type {(finding: {code: string, text: string}, secret: {expiresAt?: string}) => string}
 */
export const findingText = ({code, text}, {expiresAt}) => code === 'expires' ? 'it ' + describeExpiry(expiresAt) : text

/**
 * Returns the name of each public key among entries of confman.names. The name in a rule takes
 * precedence, and then the first.
 */
export function ownersOf(book) {
  const rules = book.map(({key, value}) => ({key: sharingRuleOf(namesNamespace, key)?.name, value}))
  const people = [...rules, ...book].filter(({key}) => key && !/^(always$|you$|\.\.\.)/i.test(key))
  return new Map(people.toReversed().flatMap(({key, value}) => splitPublicKeys(value).map(item => [item, key])))
}

const abbreviate = publicKey => '…' + publicKey.slice(-8)

/** Returns a function that names a public key, also by a name that has since been removed. */
export async function loadNames(signal) {
  const options = {signal, quiet: true}
  const [book, log] = await Promise.all([
    getEntries(namesNamespace, {}, options),
    state.namespaces.has(namesNamespace) && get('/audit/' + namesNamespace, {limit: 1000}, options),
  ])
  const former = (log?.body?.items ?? []).map(({key, oldValue}) => ({key, value: oldValue}))
  const owners = new Map([...ownersOf(former), ...ownersOf(book)])
  return publicKey => owners.get(publicKey) ?? abbreviate(publicKey)
}

/**
 * @typedef {{pattern: string, name: string, publicKeys: string[]}} SharingRule
 * @returns {SharingRule[]} the rules among entries of confman.names, with one for each recipient of *
 */
export function sharingRulesIn(book) {
  const owners = ownersOf(book)
  return book.flatMap(({key, value}) => {
    const rule = sharingRuleOf(namesNamespace, key), publicKeys = splitPublicKeys(value)
    if (!rule) return []
    if (rule.name) return {...rule, publicKeys}
    return [...Map.groupBy(publicKeys, item => owners.get(item) ?? item)]
      .map(([name, publicKeys]) => ({...rule, name, publicKeys}))
  })
}

/** @param {{pattern: string, name: string}} rule */
export const unshareCommand = ({pattern, name}) => `confman unshare -always ${shellWord(pattern)} ${shellWord(name)}`

/** Renders a key, or what it means if it stores a sharing rule. */
export function settingName(ns, key) {
  const rule = sharingRuleOf(ns, key)
  return rule ? `Sharing rule: ${rule.name && rule.name + ' for '}${rule.pattern}` : keyName(key)
}

/** Explains why the web UI does not change sharing rules. */
export const sharingRulesHelp = () => [
  'An unrestricted admin, or a manager of their namespaces, changes sharing rules with ',
  mono('confman share -always'), ' and ', mono('confman unshare -always'), ', which also re-encrypt the secrets.',
]

/** Explains how to remove the last sharing rules of some namespaces, given their keys. */
export const lastRuleHelp = keys => callout('danger',
  h('p', 'Cannot save: this deletes the last sharing rule of a namespace. Its old list of recipients would apply ',
    'again, and may include the one that you remove. Use the CLI, which also replaces that list.'),
  codeBlock(keys.map(key => unshareCommand(sharingRuleOf(namesNamespace, key))).join('\n')))

/**
 * Loads the recipients of a namespace. In the result, names lists those who get new secrets.
 * of(entry) lists those who can decrypt a current secret by its label. It returns null for any
 * other. isDue(entry) reports whether a current secret has expired, or does so soon.
 */
export async function loadRecipients(ns, signal) {
  const options = {signal, quiet: true}
  const [{body: {managed, recipients}}, secrets] = await Promise.all([
    get(`/namespaces/${ns}/recipients`, {}, options), getAll('/secrets', {namespaces: ns, limit: 10000}, options),
  ])
  const byKey = new Map(secrets.map(secret => [secret.key, secret]))
  return {
    isManaged: managed,
    names: [...new Set(recipients.map(({name, publicKey}) => name || abbreviate(publicKey)))],
    isDue: ({key, revision}) => byKey.get(key)?.revision === revision && isDue(byKey.get(key)),
    of({key, revision}) {
      const secret = byKey.get(key)
      if (secret?.revision !== revision || !secret.access?.length) return null
      const names = secret.access.filter(({canDecrypt}) => canDecrypt).map(item => item.name || item.abbreviation)
      const unknown = names.filter(name => !name).length
      return [...new Set(names.filter(Boolean)), ...unknown ? [count(unknown, 'unknown key')] : []]
    },
  }
}

/**
 * Returns the notes of a dry run that the user needs. The server's note about kept secrets names a
 * flag of the CLI, so it is reworded. That about unchanged ciphertexts is routine: other notes name
 * who gains or loses access.
 */
export function notesOf(result) {
  const {text, keys = []} = findNote(result, 'secrets-kept') ?? {}
  const names = keys.slice(0, 10).join(', ') + (keys.length > 10 ? ' and others' : '')
  const own = `kept the existing secrets ${names}; to replace one, enter its value and select it as a secret`
  return (result.notes ?? []).filter(note => note !== findNote(result, 'secrets-copied')?.text)
    .map(note => note === text ? own : note)
}

export const lacksRecipients = ({code}) => code === 'no-recipients'

/** Returns the name under which a manager shares with their own public key. A new one needs a team name. */
function ownNameIn(book) {
  const {actor} = state.me, prefixes = teamPrefixes()
  if ([...ownersOf(book).values()].includes(actor)) return actor
  const name = actor.split('@')[0].replace(/[^\w.-]/g, '-')
  return prefixes.some(prefix => name.startsWith(prefix)) ? name : prefixes[0] + name
}

/** Explains how to add a recipient to a namespace that has none. */
export function noRecipientsHelp(ns) {
  const advice = (step, name) => callout('warning',
    h('p', 'This namespace has no recipients to encrypt secrets for. ', step,
      ' It shares the secrets with the private key on that machine, and creates one if needed.'),
    codeBlock(`confman share -always ${ns} ${shellWord(name)} "$(confman -keygen age)" -y`))
  const run = name => advice('Run this command where the CLI is logged in.', name)
  const ask = () => advice('Ask an unrestricted admin to run this command.', 'admin')
  if (isManager() && canManage(ns)) {
    const element = h('div')
    getEntries(namesNamespace, {}, {quiet: true})
      .then(book => book.some(({key}) => sharingRuleOf(namesNamespace, key)?.name) ? run(ownNameIn(book)) : ask(), ask)
      .then(content => fill(element, content)) // a manager cannot add the cluster's first rule
    return element
  }
  const {actor} = state.me
  const isValidName = /^\w[\w.@-]*$/.test(actor) && !/^(age1.*|you|always|add|with|to|from)$/i.test(actor)
  return isUnrestrictedAdmin() ? run(isValidName ? actor : 'admin') : ask()
}

/**
 * Returns the rows of a copy from another namespace that must be encrypted for ns: secrets, and new
 * keys that have the variable name of one of its secrets. Even if the recipients are the same, an
 * unchanged ciphertext would stay labelled for its source.
 */
export async function rowsNeedingEncryption(ns, dryRun) {
  const secrets = await secretVariables([ns])
  const refused = new Set(findNote(dryRun, 'plaintext-refused')?.keys)
  return dryRun.items.filter(({key, from, to}) =>
    isSealed(to?.value) || !isSealed(from?.value) && refused.has(key) || !from && secrets.has(variableName(key)))
}

/** Returns the variable names of the secrets in some namespaces. */
export async function secretVariables(namespaces) {
  const entries = (await Promise.all(namespaces.map(ns => getEntries(ns)))).flat()
  return new Set(entries.filter(({value}) => isSealed(value)).map(({key}) => variableName(key)))
}

/** Renders the command that copies keys and encrypts the secrets among them for the target. */
export function copyCommand(from, to, keys) {
  const separator = keys.some(key => key.startsWith('-')) ? ['--'] : []
  return codeBlock(['confman copy', from, to, ...separator, ...keys.map(shellWord)].join(' '))
}

/** Explains how to copy the rows that rowsNeedingEncryption returned. */
export const copyCommandHelp = (from, ns, rows) => callout('warning',
  h('p', `Skipped: ${count(rows.length, 'setting')} that must be encrypted for `, mono(ns),
    '. Ask someone who can decrypt the secrets of ', mono(from), ' to run this command.'),
  copyCommand(from, ns, rows.map(({key}) => key)))
