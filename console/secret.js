import {looksLikePassword} from './password.js'
import {path, whole, quoted} from './api.js'
import {h, button, count, calledOf, copy, isSealed, recipients} from './dom.js'

// told describes a secret without revealing it. Once the node has encrypted it, the web UI cannot
// read it, so this is the user's chance to notice a bad paste.
export function told(text) {
  const [last = ''] = /.$/su.exec(text) || []
  return count([...text].length, 'character') + (/\s/.test(last) ? `, including a trailing ${calledOf(last)}` : '')
}

// toldEntry returns the placeholder that a review shows for a new secret.
export const toldEntry = (text, isExact = true) => ({value: 'secret' + (isExact ? ', ' + told(text) : ''), type: 'string', isTold: true})

// secretSwitch returns the toggle that marks a setting as a secret.
export function secretSwitch(name, onchange) {
  const box = h('input', {type: 'checkbox', role: 'switch', 'aria-label': 'Secret: ' + name, onchange: () => { box.isChosen = true; onchange() }})
  return box
}

// guess turns the toggle on for a likely password, unless the user has set it.
export function guess(box, name, value) {
  if (!box.isChosen) box.checked = name !== recipients && looksLikePassword(name, value)
}

// settingsIn parses pasted text into a map of name to {value, isExact}. The server does the real
// parsing; this result only drives the toggles and the descriptions of secrets.
export function settingsIn(text) {
  const exact = ([name, value]) => [name, {value: String(value), isExact: true}]
  try {
    if (/^\s*\{/.test(text)) return new Map(Object.entries(JSON.parse(text)).filter(([, value]) => value !== null).map(exact))
    if (/^\s*\[/.test(text)) return new Map(JSON.parse(text).map(({key, value}) => exact([key.replace(/^.*?\//, ''), atob(value)])))
  } catch { return new Map() } // the server reports the error
  const line = /^[ \t]*(?:export[ \t]+)?([\w./-]+)[ \t]*=[ \t]*("(?:[^"\\]|\\.)*"|'[^']*'|)([^\n]*)/gm
  return new Map([...text.matchAll(line)].map(([, name, quoted, rest]) => {
    const isExact = quoted ? !rest.trim() && !/^".*\\/s.test(quoted) : !/["'\\#]/.test(rest)
    return [name, {value: quoted.slice(1, -1) + rest.trim(), isExact}]
  }))
}

// nobodyReads explains how to add a recipient to a namespace that has none.
export function nobodyReads(ns) {
  const line = `confman set ${ns} AGE_RECIPIENTS="$(confman -keygen age)"`
  return h('div.bar', h('p', 'This namespace has no recipients to encrypt secrets for. Ask the operator of ', h('b', ns), ' to run this command. Your input is kept in this tab. ',
    'If you turn Secret off instead, anyone with read access can see the value.'),
    h('pre.value-box', line), button('Copy command', () => copy(line)))
}

// variable returns the name of a key as an environment variable.
export const variable = name => name.toUpperCase().replace(/[^A-Z0-9]/g, '_')

// needsCLI returns the rows of a copy from another namespace that must be encrypted for ns:
// secrets, and new keys that have the variable name of one of its secrets. Even if the recipients
// are the same, an unchanged ciphertext would stay labelled for its source.
export async function needsCLI(ns, exists, rows) {
  const entries = exists ? await whole(path(ns), {limit: 10000}) : []
  const secrets = new Set(entries.filter(({value}) => isSealed(value)).map(({key}) => variable(key)))
  return rows.filter(({key, from, to}) => isSealed(to?.value) || !from && secrets.has(variable(key)))
}

// copyCommand shows the command that copies the rows which needsCLI returned.
export function copyCommand(from, ns, rows) {
  const keys = rows.map(({key}) => /^[\w./-]+$/.test(key) ? key : quoted(key))
  const line = ['confman copy', from, ns, ...keys.some(key => /^'?-/.test(key)) ? ['--'] : [], ...keys].join(' ')
  return h('div.bar', h('p', `Skipped: ${count(rows.length, 'setting')} that must be encrypted for `, h('b', ns), '. Ask a recipient to run this command.'),
    h('pre.value-box', line), button('Copy command', () => copy(line)))
}
