import {configPath, getAll, getEntry} from './api.js'
import {callout, codeBlock} from './components.js'
import {state} from './state.js'
import {isSealed, environmentsOf, splitName, namesNamespace, recipientsKey, variableName} from './services.js'
import {count, describeInvisible, mono, shellQuote} from './format.js'
import {h} from './dom.js'

/**
 * Describes a secret without revealing it. Once the node has encrypted it, the web UI cannot read
 * it, so this is the user's chance to notice a bad paste.
 */
export function describeSecret(text) {
  const [last = ''] = /.$/su.exec(text) || []
  return count([...text].length, 'character') + (/\s/.test(last) ? `, including a trailing ${describeInvisible(last)}` : '')
}

/** Returns the entry that a review shows in place of a new secret. text is omitted if it is unknown. */
export const secretSummary = text =>
  ({value: text === undefined ? 'secret' : 'secret, ' + describeSecret(text), type: 'string', isSummary: true})

const splitKeys = list => list?.split(/[\s,]+/).filter(Boolean) ?? []
const fingerprintSize = 16

async function fingerprint(publicKey) {
  const digest = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(publicKey))
  return String.fromCharCode(...new Uint8Array(digest, 0, fingerprintSize))
}

/** Returns the fingerprints in a secret's label, or null if it has none. secret.go documents the format. */
function labelFingerprints(secret) {
  try {
    const [header] = atob(secret.replace(/-----[A-Z ]+-----|\s/g, '')).split('\n--- ', 1)
    const [, body] = /^-> confman-label .*\n((?:[\w+/]*\n)+)/m.exec(header + '\n')
    return atob(body).match(new RegExp(`.{${fingerprintSize}}`, 'gs'))
  } catch {
    return null
  }
}

/**
 * Loads the recipients of a namespace. In the result, names lists those who get new secrets.
 * of(secret) lists those in a secret's own label, or returns null if that cannot be read.
 */
export async function loadRecipients(ref, signal) {
  const options = {signal, quiet: true}
  const [list, book] = await Promise.all([
    getEntry(ref, recipientsKey, options),
    state.namespaces.has(namesNamespace) ? getAll(configPath(namesNamespace), {}, options) : [],
  ])
  const people = book.filter(({key}) => !/^(always$|you$|\.\.\.)/i.test(key)) // as in cli_recipients.go
  const owners = new Map(people.toReversed().flatMap(({key, value}) => splitKeys(value).map(publicKey => [publicKey, key])))
  const nameOf = publicKey => owners.get(publicKey) ?? '…' + publicKey.slice(-8)
  const listed = splitKeys(list?.value)

  const known = crypto.subtle ? [...listed, ...book.flatMap(({value}) => splitKeys(value))] : [] // needs HTTPS
  const byFingerprint = new Map(await Promise.all(known.map(async key => [await fingerprint(key), nameOf(key)])))
  return {
    names: [...new Set(listed.map(nameOf))],
    of(secret) {
      const fingerprints = crypto.subtle && labelFingerprints(secret)
      if (!fingerprints) return null
      const names = fingerprints.map(value => byFingerprint.get(value)), unknown = names.filter(name => !name).length
      return [...new Set(names.filter(Boolean)), ...unknown ? [count(unknown, 'unknown key')] : []]
    },
  }
}

export const lacksRecipients = ({code}) => code === 'no-recipients'

/** Explains how to add a recipient to a namespace that has none. */
export const noRecipientsHelp = ns => callout('warning',
  h('p', 'This namespace has no recipients to encrypt secrets for. Ask the operator of ', mono(ns), ' to run this command. ',
    'Your input is kept in this tab. If you turn Secret off instead, anyone with read access can see the value.'),
  codeBlock(`confman set ${ns} AGE_RECIPIENTS="$(confman -keygen age)"`))

/**
 * Returns the rows of a copy from another namespace that must be encrypted for ns: secrets, and new
 * keys that have the variable name of one of its secrets. Even if the recipients are the same, an
 * unchanged ciphertext would stay labelled for its source.
 */
export async function rowsNeedingEncryption(ns, exists, rows) {
  const entries = exists ? await getAll(configPath(ns), {limit: 10000}) : []
  const secrets = new Set(entries.filter(({value}) => isSealed(value)).map(({key}) => variableName(key)))
  return rows.filter(({key, from, to}) => isSealed(to?.value) || !from && secrets.has(variableName(key)))
}

/** Returns the environment of the same service in which a key is a secret: the nearest earlier one, if any. */
export async function findSecretSource(ns, key, signal) {
  const all = environmentsOf(state.namespaces.values(), splitName(ns)?.service ?? '').map(({path}) => path), own = all.indexOf(ns)
  const others = [...all.slice(0, Math.max(own, 0)).reverse(), ...all.slice(own + 1)]
  const entries = await Promise.all(others.map(other => getEntry(other, key, {signal, quiet: true})))
  return others.find((_, i) => isSealed(entries[i]?.value))
}

/** Renders the command that copies keys and encrypts the secrets among them for the target. */
export function copyCommand(from, to, keys) {
  const words = keys.map(key => /^[\w./-]+$/.test(key) ? key : shellQuote(key))
  return codeBlock(['confman copy', from, to, ...keys.some(key => key.startsWith('-')) ? ['--'] : [], ...words].join(' '))
}

/** Explains how to copy the rows that rowsNeedingEncryption returned. */
export const copyCommandHelp = (from, ns, rows) => callout('warning',
  h('p', `Skipped: ${count(rows.length, 'setting')} that must be encrypted for `, mono(ns), '. Ask someone who can decrypt the secrets of ',
    mono(from), ' to run this command.'),
  copyCommand(from, ns, rows.map(({key}) => key)))
