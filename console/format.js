import {recipientsKey} from './services.js'
import {h} from './dom.js'

export const number = n => String(n).replace(/\B(?=(\d{3})+$)/g, ',') // Intl is slow to start
export const count = (n, one, many = one + 's') => `${number(n)} ${n === 1 ? one : many}`
export const sentence = text => text[0].toUpperCase() + text.slice(1) + '.'
export const mono = text => h('span.mono', text)
export const isBooleanText = value => value === 'true' || value === 'false'
export const typeName = type =>
  ({__proto__: null, string: 'text', text: 'literal text', bool: 'boolean', json: 'JSON'}[type] || type)
export const shortDate = date => date.toLocaleDateString('en', {day: 'numeric', month: 'short'})
export const longDate = timestamp => new Date(timestamp).toLocaleDateString('en', {dateStyle: 'medium'})
export const clockTime = date => date.toLocaleTimeString('en', {timeStyle: 'short', hourCycle: 'h23'})

export function duration(ms) {
  const seconds = ms / 1000, minutes = seconds / 60, hours = minutes / 60
  if (ms < 100) return Math.round(ms) + ' ms'
  if (seconds < 10) return seconds.toFixed(1) + ' s'
  if (seconds < 60) return Math.round(seconds) + ' s'
  if (minutes < 90) return Math.round(minutes) + ' min'
  return hours < 48 ? Math.round(hours) + ' h' : Math.round(hours / 24) + ' d'
}

/** Formats a number of seconds without rounding it, as in "1 h 30 min". */
export function exactDuration(seconds) {
  const parts = {d: seconds / 86400, h: seconds / 3600 % 24, min: seconds / 60 % 60, s: seconds % 60}
  return Object.entries(parts).filter(([, n]) => n >= 1).map(([unit, n]) => `${Math.floor(n)} ${unit}`).join(' ')
}

export function byteSize(text) {
  const n = new TextEncoder().encode(text).length
  if (n < 2048) return count(n, 'byte')
  return n < 2 ** 20 ? Math.round(n / 1024) + ' KiB' : (n / 2 ** 20).toFixed(1) + ' MiB'
}

/** Renders the time since a timestamp, as in "3 min ago". */
export const ago = timestamp => liveTime(timestamp, date => {
  const ms = Date.now() - date
  if (ms < 60e3) return 'just now'
  return ms < 30 * 864e5 ? duration(ms) + ' ago' : 'on ' + shortDate(date)
})

const dateAndTime = timestamp => `${longDate(timestamp)} at ${clockTime(new Date(timestamp))}`

export const exactTime = timestamp => liveTime(timestamp, () => dateAndTime(timestamp))

/** Returns a phrase that follows the name of a secret. @param {string} [expiresAt] */
export const describeExpiry = expiresAt => !expiresAt ? 'never expires'
  : `${Date.parse(expiresAt) < Date.now() ? 'expired' : 'expires'} on ${dateAndTime(expiresAt)}`

/** Renders the time until a timestamp. */
export const remaining = timestamp => liveTime(timestamp, date => duration(Math.max(0, date - Date.now())))

const timeFormats = new WeakMap()

function liveTime(timestamp, format) {
  const date = new Date(timestamp)
  const element = h('time', {datetime: timestamp}, format(date))
  element.onpointerenter = () => element.title = `${date.toLocaleString()}\n${timestamp.slice(0, 19)}Z`
  timeFormats.set(element, () => format(date))
  return element
}

setInterval(() => {
  for (const element of document.querySelectorAll('time')) element.textContent = timeFormats.get(element)()
}, 10e3)

const joining = String.raw`[[\p{L}\p{M}]--[\p{scx=Latin}\p{sc=Cyrillic}\p{sc=Greek}\p{Default_Ignorable_Code_Point}]]`

// The invisible characters that need no label: a CRLF line ending, the parts of emoji, and the joiners of
// scripts such as Persian.
const harmless = [
  String.raw`\r\n`,
  String.raw`(?<=[\p{Extended_Pictographic}\p{Emoji_Modifier}]\ufe0f?)[\u200d\ufe0f]`,
  String.raw`(?<=[\d#*])\ufe0f\u20e3`, // a keycap
  String.raw`(?<=\u{1f3f4}[\u{e0061}-\u{e007a}]{0,5})[\u{e0061}-\u{e007a}\u{e007f}]`, // the flag of a region
  String.raw`(?<=${joining})[\u200c\u200d]|[\u200c\u200d](?=${joining})`,
].join('|')
const invisible = String.raw`(?!${harmless})[[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}]--[ \t\n]]`

const maxLabels = 100 // in one text; thousands take seconds to lay out

/**
 * Labels invisible characters and leading or trailing whitespace. For a fragment, hasStart and
 * hasEnd specify which ends of the full text it includes.
 */
export function markInvisible(text, hasStart = true, hasEnd = true) {
  if (!/[^ -~]|^ | $/.test(text)) return [text] // the full pattern is slow to compile
  const trailing = '(?<!\\s)\\s+$' // the lookbehind keeps it from scanning a run once per character
  const hasWideSpaces = /[\p{sc=Han}\p{sc=Hiragana}\p{sc=Katakana}\p{sc=Hangul}]/u.test(text)
  const inner = hasWideSpaces ? '(?!\\u3000)' + invisible : invisible
  const pattern = [hasStart && '^\\s+', hasEnd && trailing, inner].filter(Boolean).join('|')
  const parts = text.split(new RegExp(`(${pattern})`, 'v'), 2 * maxLabels)
  return [...parts, text.slice(parts.join('').length)]
    .map((part, i) => i % 2 && part ? h('span.invisible', {'data-label': describeInvisible(part)}, part) : part)
}

export function describeInvisible(text) {
  const known = {' ': 'space', '\t': 'tab', '\n': 'newline', '\r': 'carriage return', '\u00a0': 'non-breaking space'}
  const nameOf = char => known[char] || 'invisible U+' + char.codePointAt().toString(16).toUpperCase().padStart(4, '0')
  return [...Map.groupBy(text, nameOf)].map(([name, {length}]) => length > 1 ? `${name} × ${length}` : name).join(', ')
}

/** Lets the strings among parts wrap after a separator, as in a path or a host name. */
export const breakable = parts => parts.map(part =>
  typeof part === 'string' ? part.split(/(?<=[_/.,])/).map((piece, i) => [i > 0 && h('wbr'), piece]) : part)

/** Renders a key with its last segment emphasized. */
export function keyName(key) {
  const split = key.lastIndexOf('/') + 1
  const render = part => breakable(markInvisible(part))
  return [split > 0 && h('span.prefix', render(key.slice(0, split))), render(key.slice(split))]
}

/** Names the first keys of a change, and counts the others. */
export function listKeys(all, limit = 5) {
  const keys = [...new Set(all.length > 1 ? all.filter(key => key !== recipientsKey) : all)]
  const rest = keys.length > limit ? ` and ${count(keys.length - limit, 'other key')}` : ''
  return keys.slice(0, limit).join(', ') + rest
}

/** Turns the URLs in text into links. */
export const linkify = text => text.split(/(https?:\/\/[^\s<>"]*[^\s<>".,;:!?)\]'])/)
  .map((part, i) => i % 2 ? h('a', {href: part, target: '_blank', rel: 'noreferrer'}, part) : part)

export const shellQuote = text => `'${text.replaceAll("'", `'\\''`)}'`

/** Quotes a text only if a shell needs that. */
export const shellWord = text => /^[\w./:@-]+$/.test(text) ? text : shellQuote(text)

/** Returns an example of the command that starts a service with the settings of some layers. */
export const runCommand = layers => `confman run -rolling -probe http://127.0.0.1:8000/health ${layers} -- ./server`

export const runHint = 'Use your application’s own command, and a URL that fails if its settings are wrong. ' +
  'To roll back a bad change, its API key needs the role app.'
