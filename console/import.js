// Importing a file.

import {formats} from './export.js'
import {namespaceInput, validateNamespace} from './actions.js'
import {reviewBatch} from './review.js'
import {secretSummary, lacksRecipients, noRecipientsHelp} from './secrets.js'
import {quiet, configPath, send, problem, findNote} from './api.js'
import {button, callout, field, pageHeader, productionBadge} from './components.js'
import {looksLikePassword} from './password.js'
import {getDraft, setDraft, href, go} from './state.js'
import {isSealed, recipientsKey, variableName} from './services.js'
import {count} from './format.js'
import {h, fill, sleep} from './dom.js'

/** Decodes a file as UTF-8, or as UTF-16 if it has that byte order mark. Properties may be Latin-1. */
async function readFile(file) {
  const bytes = await file.arrayBuffer(), mark = new Uint8Array(bytes).slice(0, 2).join()
  try {
    return new TextDecoder({'255,254': 'utf-16le', '254,255': 'utf-16be'}[mark] || 'utf-8', {fatal: true}).decode(bytes)
  } catch {
    if (formats.properties.extension.test(file.name)) return new TextDecoder('latin1').decode(bytes)
    throw problem({detail: file.name + ' is not valid UTF-8. Convert it and try again'})
  }
}

/** Guesses the format of a text, with the help of its file name if there is one. */
function detectFormat(text, fileName = '') {
  const named = Object.keys(formats).findLast(format => formats[format].extension?.test(fileName))
  if (named && named !== 'json') return named
  if (/^\s*\[\s*\{/.test(text)) return 'flat' // a Consul export
  if (!/^\s*\{/.test(text)) return named ?? 'env'
  try {
    return Object.keys(JSON.parse(text)).some(key => key.includes('/')) ? 'flat' : 'json'
  } catch {
    return 'json'
  }
}

/**
 * Parses a flat file into a map of name to {value, isExact}. The server does the real parsing; this
 * only drives the choice and the description of secrets.
 */
function parseFlat(text) {
  const exact = ([name, value]) => [name, {value: String(value), isExact: true}]
  try {
    if (/^\s*\{/.test(text)) return new Map(Object.entries(JSON.parse(text)).filter(([, value]) => value !== null).map(exact))
    if (/^\s*\[/.test(text)) return new Map(JSON.parse(text).map(({key, value}) => exact([key.replace(/^.*?\//, ''), atob(value)])))
  } catch {
    return new Map() // the server reports the error
  }
  const line = /^[ \t\ufeff]*(?:export[ \t]+)?(?![#;])([^\s='"]+)[ \t]*=[ \t]*("(?:[^"\\]|\\.)*"|'[^']*'|)([^\n]*)/gm
  return new Map([...text.matchAll(line)].map(([, name, quoted, rest]) => {
    const isExact = quoted ? !rest.trim() && !/^".*\\/s.test(quoted) : !/["'\\#]/.test(rest)
    return [name, {value: quoted.slice(1, -1) + rest.trim(), isExact}]
  }))
}

/** Reports whether a dry run left out secrets that the file names. They are not among its items. */
const keepsSecrets = result => !!findNote(result, 'secrets-kept')

/** Creates a checkbox for each imported setting. choices holds the user's decisions by name. */
function secretPicker(choices, onChange) {
  const element = h('fieldset.secret-picker', {hidden: true}), locked = new Set()
  let settings = new Map(), byVariable = new Map()
  const nameOf = key => settings.has(key) ? key : byVariable.get(variableName(key))
  const isSecret = name => settings.has(name) && name !== recipientsKey &&
    (locked.has(name) || (choices.get(name) ?? looksLikePassword(name, settings.get(name).value)))

  function draw() {
    const names = [...settings.keys()].filter(name => name !== recipientsKey).slice(0, 1000)
    element.hidden = !names.length
    fill(element, h('legend', 'Select the secrets to encrypt. Reading them will require a private key.'), names.map(name => {
      const onchange = ({target}) => { choices.set(name, target.checked); onChange() }
      const props = {type: 'checkbox', 'aria-label': 'Secret: ' + name, checked: isSecret(name), disabled: locked.has(name), onchange}
      return h('label.inline.mono', h('input', props), name)
    }))
  }
  return {
    element,
    get names() { return [...settings.keys()].filter(isSecret) },
    show(next) {
      settings = next
      byVariable = new Map([...settings.keys()].map(name => [variableName(name), name]))
      draw()
    },
    /** Selects the settings that would replace a secret, and reports whether there were any. */
    lockExisting(rows) {
      const names = rows.filter(({from}) => isSealed(from?.value)).map(({key}) => nameOf(key))
        .filter(name => name && name !== recipientsKey && !isSecret(name))
      for (const name of names) locked.add(name)
      if (names.length) draw()
      return names.length > 0
    },
    mapRow(row) {
      const name = nameOf(row.key), setting = settings.get(name)
      return isSecret(name) ? {...row, to: secretSummary(setting.isExact ? setting.value : undefined)} : row
    },
  }
}

/** The import page, which previews the result as the user types. @type {import('./router.js').View} */
export async function importView({ns}, signal) {
  const draft = getDraft(ns, '') ?? {}, choices = new Map(Object.entries(draft.secrets ?? {})), input = {}
  let isFormatChosen = !!draft.format, turn = 0
  const target = namespaceInput(draft.target ?? ns), status = h('div.stack', {id: 'import-status', role: 'status'})
  const format = h('select', {onchange() { isFormatChosen = true; preview() }},
    Object.entries(formats).map(([value, {label}]) => h('option', {value}, label)))
  const text = h('textarea.file', {value: draft.value ?? '', placeholder: 'LOG_LEVEL=debug\nDB_HOST=10.0.0.7', spellcheck: 'false', autocapitalize: 'off', oninput: preview})
  const file = h('input', {type: 'file', onchange: () => file.files[0] && open(file.files[0])})
  const secrets = secretPicker(choices, preview)
  const documentNumber = h('input', {type: 'number', min: 1, placeholder: 'if the file has several', oninput: preview})
  const documentField = field('Document', documentNumber)
  const isFlat = () => formats[format.value].isFlat
  format.value = draft.format ?? 'env'
  target.addEventListener('input', preview)
  text.ondrop = event => {
    if (!event.dataTransfer.files[0]) return
    event.preventDefault()
    open(event.dataTransfer.files[0])
  }

  function request(names = secrets.names) {
    const syntax = {format: !isFlat() && format.value, document: !documentField.hidden && documentNumber.value}
    return {method: 'PATCH', query: {raw: true, ...syntax, seal: names.length > 0, key: names}, body: text.value}
  }

  // Until a dry run has shown that the text holds no secret, it stays out of browser storage.
  const saveDraft = isSecret => setDraft(ns, '', text.value &&
    {value: text.value, target: target.value, format: isFormatChosen ? format.value : undefined, secrets: Object.fromEntries(choices), isSecret})

  function showError(error) {
    if (error.status === undefined) throw error
    fill(status, lacksRecipients(error) ? noRecipientsHelp(target.value.trim()) : callout('danger', error.detail.split('\n').map(line => h('p', line))))
  }

  async function open(file) {
    try {
      text.value = await readFile(file)
    } catch (error) {
      return showError(error)
    }
    format.value = detectFormat(text.value, file.name)
    isFormatChosen = true
    preview()
  }

  /** Does a dry run, after finding out which settings are secrets. */
  async function dryRun() {
    const run = async ({query, ...rest}) =>
      (await send({...rest, path: configPath(target.value.trim()), query: {...query, 'dry-run': true}}, quiet)).body
    if (isFlat()) {
      const [name] = [...parseFlat(text.value)].find(([, {value}]) => /^\(sealed\)\s*(#|$)/.test(value)) ?? []
      if (name) throw problem({detail: `${name} is (sealed), the placeholder for a hidden secret. Remove it, or enter its value`})
    } else { // only the server can parse it
      const sent = text.value, plain = request([]), result = await run(plain)
      const settings = result.items.filter(({to}) => to && !isSealed(to.value)).map(({key, to}) => [key, {value: to.value, isExact: true}])
      // Existing secrets are kept unless they are selected. Selecting everything reveals their names.
      const all = keepsSecrets(result) ? await run({...plain, query: {...plain.query, seal: true}}).catch(() => result) : result
      const kept = all.items.filter(({from, to}) => to && isSealed(from?.value)).map(({key}) => [key, {value: '', isExact: false}])
      if (sent === text.value) secrets.show(new Map([...settings, ...kept]))
      if (!secrets.names.length) return result
    }
    const result = await run(request())
    return secrets.lockExisting(result.items) ? run(request()) : result
  }

  async function preview() {
    const mine = ++turn, isCurrent = () => mine === turn && !signal.aborted
    if (!isFormatChosen) format.value = detectFormat(text.value)
    documentField.hidden = !['yaml', 'properties'].includes(format.value)
    if (isFlat() || !text.value) secrets.show(parseFlat(text.value))
    saveDraft(true)
    if (!text.value.trim() || !target.checkValidity()) return fill(status)
    await sleep(300) // debounce
    try {
      if (!isCurrent()) return
      const result = await dryRun(), {items, notes = []} = result
      if (!isCurrent()) return
      saveDraft(secrets.names.length > 0 || keepsSecrets(result) || items.some(({from}) => isSealed(from?.value)))
      const created = items.filter(({from}) => !from).length, deleted = items.filter(({to}) => !to).length
      const summary = `${count(created, 'new setting')}, ${items.length - created - deleted} changed${deleted ? `, ${deleted} deleted` : ''}`
      fill(status, h('p', items.length ? summary : 'No changes'), notes.map(note => h('p.hint', note)))
    } catch (error) {
      if (isCurrent()) showError(error)
    }
  }

  async function onsubmit(event) {
    event.preventDefault()
    turn++
    const to = target.value.trim()
    try {
      await dryRun()
      await reviewBatch(to, {
        title: ['Import into ', h('span.mono', to)], input, request: request(), mapRow: secrets.mapRow,
        onCommit: () => setDraft(ns, '', null),
        onSaved: () => go(href(to)),
      })
    } catch (error) {
      showError(error)
    }
  }

  const first = ns ? text : target
  first.dataset.autofocus = ''
  const cancel = () => { setDraft(ns, '', null); go(href(ns)) }
  const content = [
    pageHeader({
      crumbs: [['Settings', href()], ...ns ? [[ns, href(ns)]] : []], title: 'Import settings', badges: productionBadge(ns),
      description: 'Paste or upload a file. You review the changes before they are saved as one revision.',
    }),
    h('form.card.form', {onsubmit},
      h('div.columns', field('Namespace', target, validateNamespace), field('File', file), field('Format', format), documentField),
      field('Settings to import', text), secrets.element, status,
      h('div.row', button('Review', null, {kind: 'primary', type: 'submit', id: 'review'}), button('Discard', cancel))),
  ]
  preview()
  return {title: 'Import', content}
}
