// Reads validation rules to choose an editor. The leader enforces them; see format_rules.go.

import {configPath, getAll, ifMissing} from './api.js'
import {state} from './state.js'
import {matchesPattern, variableName, recipientsKey, rulesKey} from './services.js'

/** @typedef {{text: string, source: string, min?: string, max?: string, choices?: string[]}} Rule */

const range = /^ *(-?\d+(?:\.\d+)?) *\.\. *(-?\d+(?:\.\d+)?) *$/
const literal = /^(?:[^\\^$*+?()[\]{}|]|\\[^\w\s])*$/

/** Returns the bounds of a range, or the choices of an expression that only lists literals. */
function parseRule(text) {
  const [, min, max] = range.exec(text) ?? []
  if (min) return {min, max}
  const body = text.replace(/^\(\?i\)/, '').replace(/^\^(.*)\$$/, '$1').replace(/^\((?:\?:)?(.*)\)$/, '$1')
  const choices = body.split('|')
  if (choices.length < 2 || !choices.every(choice => literal.test(choice))) return {}
  return {choices: [...new Set(choices.map(choice => choice.replace(/\\(.)/g, '$1')))]}
}

/** Returns the names by which a key and a rule match. */
const ruleNames = key => [variableName(key), variableName(key.replaceAll('__', '/').replace(/[/.:]\[/g, '['))]

/**
 * Returns the rules for a key, from the rule namespaces that the user can read.
 * @returns {Promise<Rule[]>}
 */
export async function loadRules(ns, key, signal) {
  if (state.namespaces.get(ns)?.rulesFor) return [] // rules do not apply to rules
  const sources = [...state.namespaces.values()]
    .filter(({rulesFor}) => rulesFor?.some(pattern => matchesPattern(pattern, ns)))
  const lists = await Promise.all(
    sources.map(({path}) => getAll(configPath(path), {}, {signal, quiet: true}).catch(ifMissing([]))))
  return lists.flat()
    .filter(rule => ![rulesKey, recipientsKey].includes(rule.key))
    .filter(rule => ruleNames(rule.key).some(name => ruleNames(key).includes(name)))
    .map(({namespace, value}) => ({text: value, source: namespace, ...parseRule(value)}))
}

export function validateKey(key) {
  if (key.split('/').some(part => ['', '.', '..'].includes(part))) {
    return {error: 'Path segments cannot be empty, "." or ".."'}
  }
  return new TextEncoder().encode(key).length > 512 ? {error: 'The key is longer than 512 bytes'} : {}
}

const decimal = /^-?\d+(\.\d+)?$/

/** Returns an error message if a value is outside a range, and '' otherwise. */
export function rangeError(value, rules) {
  const broken = rules.find(({min, max}) => min && !(decimal.test(value) && +value >= +min && +value <= +max))
  return broken ? `Enter a number from ${broken.min} to ${broken.max}` : ''
}

/** Returns an error message if a value is invalid for its type, and '' otherwise. */
export function typeError({value, type, isSecret = false}) {
  if (type === 'bool' && value !== 'true' && value !== 'false') return 'Enter true or false'
  if (type === 'number' && !/^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/.test(value)) return 'Not a valid number'
  try {
    if (type === 'json') JSON.parse(value)
  } catch (error) {
    return isSecret ? 'Not valid JSON' : error.message // which may quote the value
  }
  return ''
}
