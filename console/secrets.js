import {get, getEntries, findNote} from './api.js'
import {callout, codeBlock} from './components.js'
import {isSealed, readLabel, namesNamespace, variableName} from './services.js'
import {count, describeInvisible, mono, shellWord} from './format.js'
import {h} from './dom.js'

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
 */
export const secretSummary = (text, type = 'string') =>
  ({value: text === undefined ? 'secret' : 'secret, ' + describeSecret(text), type, isSummary: true})

const splitKeys = list => list?.split(/[\s,]+/).filter(Boolean) ?? []
const fingerprintSize = 16

async function fingerprint(publicKey) {
  const digest = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(publicKey))
  return String.fromCharCode(...new Uint8Array(digest, 0, fingerprintSize))
}

/**
 * Loads the current recipients of a namespace. In the result, names lists those who get new
 * secrets. of(secret) lists those in a secret's own label, or returns null if that cannot be read.
 */
export async function loadRecipients(ns, signal) {
  const options = {signal, quiet: true}
  const [{body: {managed, recipients}}, book] = await Promise.all([
    get(`/namespaces/${ns}/recipients`, {}, options),
    getEntries(namesNamespace, {}, options), // a label may name former recipients
  ])
  const people = book.filter(({key}) => !/^(always$|you$|\.\.\.)/i.test(key)) // as in cli_recipients.go
  const owners = new Map(people.toReversed()
    .flatMap(({key, value}) => splitKeys(value).map(publicKey => [publicKey, key])))
  for (const {publicKey, name} of recipients) if (name) owners.set(publicKey, name)
  const nameOf = publicKey => owners.get(publicKey) ?? '…' + publicKey.slice(-8)
  const listed = recipients.map(({publicKey}) => publicKey)

  const known = crypto.subtle ? [...listed, ...book.flatMap(({value}) => splitKeys(value))] : [] // needs HTTPS
  const fingerprints = await Promise.all(known.map(fingerprint))
  const byFingerprint = new Map(known.map((key, i) => [fingerprints[i], nameOf(key)]))
  return {
    isManaged: managed,
    names: [...new Set(listed.map(nameOf))],
    of(secret) {
      const fingerprints = crypto.subtle && readLabel(secret)?.fingerprints
      if (!fingerprints) return null
      const names = fingerprints.map(value => byFingerprint.get(value)), unknown = names.filter(name => !name).length
      return [...new Set(names.filter(Boolean)), ...unknown ? [count(unknown, 'unknown key')] : []]
    },
  }
}

/**
 * Returns the notes of a dry run. The server's note about kept secrets names a flag of the CLI, so
 * it is reworded.
 */
export function notesOf(result) {
  const {text, keys = []} = findNote(result, 'secrets-kept') ?? {}
  const names = keys.slice(0, 10).join(', ') + (keys.length > 10 ? ' and others' : '')
  const own = `kept the existing secrets ${names}; to replace one, enter its value and select it as a secret`
  return (result.notes ?? []).map(note => note === text ? own : note)
}

export const lacksRecipients = ({code}) => code === 'no-recipients'

/** Explains how to add a recipient to a namespace that has none. */
export const noRecipientsHelp = ns => callout('warning',
  h('p', 'This namespace has no recipients to encrypt secrets for. ',
    'An admin of all namespaces can add a sharing rule with this command.'),
  codeBlock(`confman share -always ${ns} NAME age1...`))

/**
 * Returns the rows of a copy from another namespace that must be encrypted for ns: secrets, and new
 * keys that have the variable name of one of its secrets. Even if the recipients are the same, an
 * unchanged ciphertext would stay labelled for its source.
 */
export async function rowsNeedingEncryption(ns, rows) {
  const secrets = await secretVariables([ns])
  return rows.filter(({key, from, to}) => isSealed(to?.value) || !from && secrets.has(variableName(key)))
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
