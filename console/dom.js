export const $ = id => document.getElementById(id)

// h creates an element: h('a.key', {href: '#/'}, 'text', child). Strings become text, never HTML.
export function h(tag, props, ...children) {
  const [name, ...classes] = tag.split('.')
  const element = document.createElement(name || 'div')
  if (classes.length) element.className = classes.join(' ')
  if (props?.constructor !== Object) children.unshift(props), props = {}
  for (const [name, value] of Object.entries(props)) {
    if (name.startsWith('on') || name === 'value' || name === 'disabled') element[name] = value
    else if (value !== undefined && value !== null && value !== false) element.setAttribute(name, value === true ? '' : value)
  }
  element.append(...children.flat(Infinity).filter(child => child || child === 0))
  return element
}

// button creates a button. kind is main, plain or gone (destructive); key is its keyboard shortcut.
export const button = (label, onclick, {kind, key, ...props} = {}) =>
  h('button' + (kind ? '.' + kind : ''), {type: 'button', onclick, 'data-key': key, ...props}, label)

// fill replaces the children of box only if they differ, which preserves focus.
export function fill(box, ...children) {
  const next = box.cloneNode()
  next.append(...children.flat(Infinity).filter(Boolean))
  if (!next.isEqualNode(box)) box.replaceChildren(...next.childNodes)
}

export const pause = ms => new Promise(done => setTimeout(done, ms))

export async function copy(text) {
  if (navigator.clipboard) await navigator.clipboard.writeText(text)
  else { // the Clipboard API needs a secure context
    const box = document.body.appendChild(h('textarea', {value: text}))
    box.select()
    document.execCommand('copy')
    box.remove()
  }
  say('Copied')
}

export function span(ms) {
  const seconds = ms / 1000, minutes = seconds / 60, hours = minutes / 60
  if (ms < 100) return Math.round(ms) + ' ms'
  if (seconds < 10) return seconds.toFixed(1) + ' s'
  if (seconds < 120) return Math.round(seconds) + ' s'
  if (minutes < 90) return Math.round(minutes) + ' min'
  return hours < 48 ? Math.round(hours) + ' h' : Math.round(hours / 24) + ' d'
}

// ago renders the time since t as '3 min', or as '3 min ago' if sentence is set.
export const ago = (t, sentence) => timed(t, date => {
  const ms = Date.now() - date, day = date.toLocaleDateString('en', {day: 'numeric', month: 'short'})
  if (ms < 60e3) return sentence ? 'just now' : 'now'
  if (ms < 30 * 864e5) return span(ms) + (sentence ? ' ago' : '')
  return (sentence ? 'on ' : '') + day
})

// left renders the time remaining until t.
export const left = t => timed(t, date => span(Math.max(0, date - Date.now())))

// timed returns a time element whose text, says(date), is refreshed periodically.
function timed(t, says) {
  const date = new Date(t), box = h('time', {datetime: t, title: `${date.toLocaleString()}\n${t.slice(0, 19)}Z`}, says(date))
  box.says = () => says(date)
  return box
}
setInterval(() => { for (const box of document.querySelectorAll('time')) if (box.says) box.textContent = box.says() }, 10e3)

export const count = (n, one, many = one + 's') => `${n.toLocaleString('en')} ${n === 1 ? one : many}`

export function size(text) {
  const n = new TextEncoder().encode(text).length
  return n < 2048 ? count(n, 'byte') : n < 2 ** 20 ? Math.round(n / 1024) + ' KiB' : (n / 2 ** 20).toFixed(1) + ' MiB'
}

// Matches invisible characters, except inside emoji sequences and CRLF line endings.
const hidden = String.raw`(?<![\p{Extended_Pictographic}\p{Emoji_Modifier}\ufe0f])(?!\r\n)[[\p{Cc}\p{Cf}\p{Z}]--[ \t\n]]`

// exposed flags invisible characters and leading or trailing whitespace. For a fragment, hasStart
// and hasEnd specify which ends of the full text it includes.
export function exposed(text, hasStart = true, hasEnd = true) {
  const unseen = new RegExp('(' + [hasStart && '^\\s+', hasEnd && '\\s+$', hidden].filter(Boolean).join('|') + ')', 'v')
  return text.split(unseen).map((part, i) => i % 2 ? h('u.unseen', {'data-says': calledOf(part)}, part) : part)
}

// calledOf names the whitespace and invisible characters in text.
export function calledOf(text) {
  const known = {' ': 'space', '\t': 'tab', '\n': 'newline', '\r': 'carriage return', '\u00a0': 'non-breaking space'}
  const names = [...text].map(char => known[char] || 'invisible U+' + char.codePointAt().toString(16).toUpperCase().padStart(4, '0'))
  const times = name => names.filter(other => other === name).length
  return [...new Set(names)].map(name => times(name) > 1 ? `${name} × ${times(name)}` : name).join(', ')
}

// typeName returns the display name of a value type.
export const typeName = type => ({string: 'text', bool: 'boolean', json: 'JSON'}[type] || type)

// named renders a key with its last segment emphasized.
export const named = key => [key.includes('/') && h('i', key.replace(/[^/]*$/, '')), exposed(key.replace(/.*\//, ''))]

export const isConfig = ({action}) => action.startsWith('config')

export const isRedaction = ({action}) => action === 'audit.redact'

// deed describes an audit event other than a change to a setting.
export const deed = ({action, key, oldValue}) => ({
  'namespace.set': 'updated the namespace', 'namespace.delete': 'deleted the namespace', 'revert.keep': 'made a temporary change permanent',
  'key.set': `${oldValue === null ? 'created' : 'updated'} API key ${key}`, 'key.delete': `revoked API key ${key}`,
  'node.add': `${oldValue === null ? 'added' : 'updated'} node ${key}`, 'node.remove': `removed node ${key}`, 'leader.move': `transferred leadership to ${key}`,
  'audit.redact': `redacted the past values of ${key}`, 'audit.trim': 'trimmed the audit log', 'store.restore': 'restored from a backup',
}[action] || action)

// This setting lists who can decrypt a namespace's secrets, so "Select all" skips it.
export const recipients = 'AGE_RECIPIENTS'

// Secrets are stored encrypted ("sealed"). The web UI cannot decrypt them.
export const isSealed = value => /^\s*-----BEGIN AGE ENCRYPTED FILE-----/.test(value ?? '')
export const visible = value => isSealed(value) ? '(sealed)' : value

// linked turns the URLs in text into links.
export const linked = text => text.split(/(https?:\/\/[^\s<>"]*[^\s<>".,;:!?)\]'])/).map((part, i) =>
  i % 2 ? h('a', {href: part, target: '_blank', rel: 'noreferrer'}, h('u', part)) : part)
export const mono = text => h('span.mono', text)

// These status elements persist when the header is redrawn.
export const said = h('span.soft', {id: 'say', role: 'status'}), waiting = h('span.soft', {role: 'status'})

export function say(text) {
  said.replaceChildren(...[text].flat())
  clearTimeout(say.timer)
  say.timer = setTimeout(() => said.textContent = '', 30e3)
}
