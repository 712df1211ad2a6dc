// Conventions: how namespaces form services, which of them are production, and what a secret looks like.

export const namesNamespace = 'confman.names'
export const recipientsKey = 'AGE_RECIPIENTS'
export const rulesKey = 'RULES_FOR'

/** Orders items by key so that the recipient list comes last and the rest stay as they are. */
export const recipientsLast = (a, b) => (a.key === recipientsKey) - (b.key === recipientsKey)

/** Reports whether a value is an encrypted secret. */
export const isSealed = value => /^\s*-----BEGIN AGE ENCRYPTED FILE-----/.test(value ?? '')

// In the order in which a change is promoted.
const environments = ['dev', 'development', 'test', 'qa', 'stage', 'staging', 'prod', 'production']
const suffix = new RegExp(`^(?:(.+)[-_.])?(${environments.join('|')})$`, 'i')

export const isValidNamespace = ns => /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/.test(ns)

export const isProduction = ns => /(^|(?<!(^|[-_.])(non|pre))[-_.])prod(uction)?($|[-_.])/i.test(ns)

/** Reports whether a namespace configures Confman instead of an application. */
export const isSystem = ({path, rulesFor}) => path === namesNamespace || !!rulesFor

/**
 * Splits shop-staging into {service: 'shop', environment: 'staging'}, or returns null if the name
 * has no such suffix. A namespace called just "staging" belongs to the service "default".
 */
export function splitName(ns) {
  const [, service = 'default', environment] = suffix.exec(ns) ?? []
  const isNegated = /^prod/i.test(environment) && !isProduction(ns) // shop-pre-prod is not the production of shop-pre
  return environment && !isNegated ? {service, environment} : null
}

/**
 * Groups namespaces by service, sorted by name. A namespace without a suffix is a service of its
 * own, whose only member has no environment.
 * @returns {{name: string, members: {path: string, environment?: string}[]}[]}
 */
export function groupServices(namespaces) {
  const members = [...namespaces].filter(ns => !isSystem(ns)).map(ns => ({...ns, ...splitName(ns.path)}))
  const rank = ({environment}) => environments.indexOf(environment?.toLowerCase())
  return [...Map.groupBy(members, ({service, path}) => service ?? '/' + path).values()]
    .map(members => ({name: members[0].service ?? members[0].path, members: members.sort((a, b) => rank(a) - rank(b)).map(disambiguate)}))
    .sort((a, b) => a.name.localeCompare(b.name, 'en'))
}

/** Labels an environment with its full name if it has a twin, as shop-prod has in shop_prod. */
const disambiguate = (member, _, all) =>
  all.some(other => other !== member && other.environment === member.environment) ? {...member, environment: member.path} : member

/** Returns the namespaces that are environments of a service. */
export const environmentsOf = (namespaces, service) =>
  groupServices(namespaces).find(({members}) => members[0].service === service)?.members ?? []

/** Reports whether a namespace matches a pattern, which may contain one wildcard. */
export function matchesPattern(pattern, ns) {
  const [before, after] = pattern.split('*')
  if (after === undefined) return pattern === ns
  return ns.length >= before.length + after.length && ns.startsWith(before) && ns.endsWith(after)
}

/** Returns the name of a key as an environment variable. */
export const variableName = key => key.replace(/[^A-Za-z0-9]/gu, '_').toUpperCase().replace(/^\d/, '_$&')
