// Conventions: how namespaces form services, which of them are production, and what a secret looks
// like.

export const namesNamespace = 'confman.names'
export const recipientsKey = 'AGE_RECIPIENTS'
export const rulesKey = 'RULES_FOR'

/** Orders items by key so that the recipient list comes last and the rest stay as they are. */
export const recipientsLast = (a, b) => Number(a.key === recipientsKey) - Number(b.key === recipientsKey)

/** Returns the sharing rule that a key stores, or null. That for * has no name. See secret_recipients.go. */
export function sharingRuleOf(ns, key) {
  if (ns !== namesNamespace) return null
  const [, pattern, name] = /^\.\.\.rule\/([^/]*)\/?(.*)$/s.exec(key) ?? []
  return key === 'always' ? {pattern: '*', name: ''} : pattern === undefined ? null : {pattern, name}
}

export const splitPublicKeys = list => list?.split(/[\s,]+/).filter(Boolean) ?? []

/** Reports whether a value is an encrypted secret, exactly as isEncrypted in secret.go does. */
export const isSealed = value => /^[ \t\r\n]*-----BEGIN AGE ENCRYPTED FILE-----/.test(value ?? '')

const unarmor = secret => atob(secret.replace(/-----[A-Z ]+-----|\s/g, ''))

/**
 * Returns the label of a secret, or null if the value has none. It is not verified. secret.go
 * documents the format. lifetime is the duration that the next value inherits, in seconds.
 * @returns {?{ns: string, type: string, setAt?: string, expiresAt?: string, lifetime?: number}}
 */
export function readLabel(value) {
  if (!isSealed(value)) return null
  try {
    const [header] = unarmor(value).split('\n--- ', 1)
    const [, ns, type, rest] = /^-> confman-label (\S+) (\S+)(.*)$/m.exec(header)
    const [, expiresAt, seconds] = / expires=(\d{4}-[^\s,]+)(?:,(\d+),inherit)?/.exec(rest) ?? []
    const expiry = Date.parse(expiresAt) ? {expiresAt, lifetime: Number(seconds ?? 0)} : {}
    return {ns, type, setAt: / set=(\S+)/.exec(rest)?.[1], ...expiry}
  } catch {
    return null
  }
}

/**
 * Reports whether the plaintext of a secret is empty. Its header is then followed only by a nonce
 * and a tag, of 16 bytes each.
 */
export const isEmptySecret = secret => !!readLabel(secret) && /\n--- \S+\n.{32}$/s.test(unarmor(secret))

/** Returns the type of an entry. That of a secret is the type of its plaintext. */
export const typeOf = entry => readLabel(entry.value)?.type ?? entry.type

/** Reports whether two labels claim to be of the same plaintext. */
export function isReencryption(before, after) {
  const old = readLabel(before), now = readLabel(after)
  return !!old?.setAt && old.setAt === now?.setAt && old.ns === now.ns
}

/** Reports whether two secrets differ in their expiry. @type {(before: string, after: string) => boolean} */
export function changesExpiry(before, after) {
  const old = readLabel(before), now = readLabel(after)
  return old?.expiresAt !== now?.expiresAt || old?.lifetime !== now?.lifetime
}

/** Reports whether an audit event may have changed who can decrypt the secrets of ns, or their names. */
export const affectsRecipients = (ns, {namespace}) => namespace === namesNamespace || namespace === ns

/** Starts the comment of a rollback, by the leader or by a user. */
export const rollbackComment = 'Rolled back: '

/** Ends the comment of a write that has skipped its rollout. */
export const overrideComment = '(-now)'

/** Ends the comment of a temporary change, except for overrideComment. */
const temporaryComment = /(^| )\(-revert\)(?=( \(-now\))?$)/

/** Names the API key of a write, if its principal has another name. It precedes the other marks. */
const apiKeyComment = /(?:^| )\(API key ([^()]+)\)(?=( \(-revert\))?( \(-now\))?$)/

/** @param {string} comment */
export const apiKeyOfComment = comment => apiKeyComment.exec(comment)?.[1]

/** @param {string} comment */
export const withoutAPIKeyMark = comment => comment.replace(apiKeyComment, '').trimStart()

/** @param {string} comment */
export const isTemporaryComment = comment => temporaryComment.test(comment)

/** @param {string} comment */
export const withoutTemporaryMark = comment => comment.replace(temporaryComment, '').trimStart()

/** @param {string} comment */
export const isRollbackComment = comment => comment.startsWith(rollbackComment)

/** @param {string} comment */
export const isOverrideComment = comment => comment.endsWith(overrideComment)

/** Returns a comment with its marks in the words of the web UI. */
export function spellMarks(comment) {
  const text = comment.replace(temporaryComment, '$1(temporary)')
  return isOverrideComment(text) ? text.slice(0, -overrideComment.length) + '(rollout skipped)' : text
}

/** Counts the settings of a listed namespace, without its recipients. */
export const settingCount = ({keys, hasRecipients}) => hasRecipients ? keys - 1 : keys

// In the order in which a change is promoted.
const environments = ['dev', 'development', 'test', 'qa', 'uat', 'stg', 'stage', 'staging', 'prd', 'prod', 'production']
const suffix = new RegExp(`^(?:(.+)[-_.])?(${environments.join('|')})$`, 'i')

export const isValidNamespace = ns => /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/.test(ns)

export const isProduction = ns => /(^|(?<!(^|[-_.])(non|pre))[-_.])(prd|prod|production)($|[-_.])/i.test(ns)

/** Reports whether a namespace configures Confman instead of an application. */
export const isSystem = ({path, rulesFor}) => path === namesNamespace || !!rulesFor

/**
 * Splits shop-staging into {service: 'shop', environment: 'staging'}, or returns null if the name
 * has no such suffix. A namespace called just "staging" belongs to the service "default".
 */
export function splitName(ns) {
  const [, service = 'default', environment] = suffix.exec(ns) ?? []
  const isNegated = /^pr/i.test(environment) && !isProduction(ns) // shop-pre-prod is not the production of shop-pre
  return environment && !isNegated ? {service, environment} : null
}

/**
 * Groups namespaces by service, sorted by name. A namespace without a suffix is a service of its
 * own, whose only member has no environment.
 * @returns {{name: string, members: {path: string, service?: string, environment?: string, description?: string}[]}[]}
 */
export function groupServices(namespaces) {
  const members = [...namespaces].filter(ns => !isSystem(ns)).map(ns => ({...ns, ...splitName(ns.path)}))
  const rank = ({environment}) => environments.indexOf(environment?.toLowerCase())
  return [...Map.groupBy(members, ({service, path}) => service ?? '/' + path).values()]
    .map(members => ({
      name: members[0].service ?? members[0].path, members: members.sort((a, b) => rank(a) - rank(b)).map(disambiguate),
    }))
    .sort((a, b) => a.name.localeCompare(b.name, 'en'))
}

/** Labels an environment with its full name if it has a twin, as shop-prod has in shop_prod. */
const disambiguate = (member, _, all) =>
  all.some(other => other !== member && other.environment === member.environment)
    ? {...member, environment: member.path} : member

/** Returns the namespaces that are environments of a service. */
export const environmentsOf = (namespaces, service) =>
  groupServices(namespaces).find(({members}) => members[0].service === service)?.members ?? []

/**
 * Returns the other environments of a namespace's service: the earlier ones, nearest first, then
 * the later.
 */
export function siblingsOf(namespaces, ns) {
  const withOwn = new Map([[ns, {path: ns}], ...namespaces]) // it may not exist yet
  const all = environmentsOf(withOwn.values(), splitName(ns)?.service ?? '').map(({path}) => path)
  const own = all.indexOf(ns)
  return [...all.slice(0, Math.max(own, 0)).reverse(), ...all.slice(own + 1)]
}

/** Reports whether a namespace matches a pattern, which may contain one wildcard. */
export function matchesPattern(pattern, ns) {
  const [before, after] = pattern.split('*')
  if (after === undefined) return pattern === ns
  return ns.length >= before.length + after.length && ns.startsWith(before) && ns.endsWith(after)
}

/** Reports whether some name matches two patterns. */
export function patternsOverlap(a, b) {
  if (!a.includes('*') || !b.includes('*')) return matchesPattern(a, b) || matchesPattern(b, a)
  const [prefixA, suffixA] = a.split('*'), [prefixB, suffixB] = b.split('*')
  const sharesPrefix = prefixA.startsWith(prefixB) || prefixB.startsWith(prefixA)
  return sharesPrefix && (suffixA.endsWith(suffixB) || suffixB.endsWith(suffixA))
}

const separators = /[\0-/:-@[-`{-\x7f\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}‘’‚“”„]/gu

/** Returns the name of a key as an environment variable, which its spellings share. See format_spelling.go. */
export const variableName = key => key.replace(separators, '_').replace(/(\w+)|./gsu, (text, ascii) => {
  const upper = text.toUpperCase()
  return ascii || /^\P{ASCII}$/u.test(upper) ? upper : text // ß would become SS
}).replace(/^\d/, '_$&')

/**
 * Reports whether a lowercase word is part of any spelling of a key, as the server's search does.
 */
export function isSpelledIn(key, word) {
  const withSlashes = text => text.replace(/[.:]|__/g, '/')
  return withSlashes(key.toLowerCase()).includes(withSlashes(word)) || variableName(key).toLowerCase().includes(word)
}
