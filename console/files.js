import {reviewMany} from './review.js'
import {pane} from './frame.js'
import {path, background, send, problem, pages} from './api.js'
import {spaceField} from './form.js'
import {settingsIn, secretSwitch, guess, toldEntry, nobodyReads, variable} from './secret.js'
import {set, at, writing, drafts, draft, href, refOf, go} from './state.js'
import {h, button, fill, pause, count, mono, isSealed, recipients} from './dom.js'

// download exports the namespace as a JSON object that Import accepts.
export async function download() {
  const lines = [], quote = JSON.stringify // Import types only arrays and objects as json, and null deletes
  const bare = ({value, type}) => type === 'number' || type === 'bool' || type === 'json' && /^[[{]/.test(value)
  for await (const items of pages(path(refOf(at)), {limit: 1000}))
    for (const entry of items) lines.push(`  ${quote(entry.key)}: ${bare(entry) ? entry.value : quote(entry.value)}`)
  const file = URL.createObjectURL(new Blob(['{\n' + lines.join(',\n') + '\n}\n'], {type: 'application/json'}))
  h('a', {href: file, download: refOf(at) + '.json'}).click()
  setTimeout(() => URL.revokeObjectURL(file), 60e3) // Safari reads the URL some time after the click
}

// readFile decodes a file as UTF-8, or as UTF-16 if it has that byte order mark (common on
// Windows).
async function readFile(file) {
  const bytes = await file.arrayBuffer(), begin = new Uint8Array(bytes).slice(0, 2).join()
  const coding = {'255,254': 'utf-16le', '254,255': 'utf-16be'}[begin] || 'utf-8'
  try {
    return new TextDecoder(coding, {fatal: true}).decode(bytes)
  } catch { throw problem({detail: file.name + ' is not valid UTF-8. Convert it and try again'}) }
}

// showUpload shows the import form, which previews the result as the user types.
export function showUpload() {
  const name = at.ns + '/' // a draft name that no setting can have
  const typed = drafts.get(name), [where, aboutWhere] = spaceField(typed?.ns ?? at.ns), note = h('div', {role: 'status'})
  const text = h('textarea', {placeholder: 'LOG_LEVEL=debug\nDB_HOST=10.0.0.7', 'aria-label': 'Settings to import', spellcheck: 'false', autocapitalize: 'off',
    value: typed?.value || ''})
  const secrets = whichSecrets(() => check(), typed?.secrets)
  const request = () => ({method: 'PATCH', query: {raw: true, seal: secrets.names.length > 0, key: secrets.names}, body: text.value})
  const tell = (lines, kind) => { note.className = kind; note.replaceChildren(...lines.map(line => h('p', line))) }
  const mistakes = error => error.status === 409 && secrets.names.length ? note.replaceChildren(nobodyReads(where.value.trim())) : tell(error.detail.split('\n'), 'bad-text')

  // keepTyped saves the form as a draft.
  const keepTyped = () => draft(name, text.value && {...drafts.get(name), value: text.value, ns: where.value, secrets: secrets.chosen, isSecret: secrets.names.length > 0})
  // planned does a dry run, and marks settings that are already encrypted as secrets.
  const planned = async () => {
    const {query, ...rest} = request()
    const {body} = await send({...rest, path: path(where.value.trim()), query: {...query, 'dry-run': true}}, background)
    if (!secrets.keep(body.items)) return body
    if (drafts.get(name)?.value === text.value) keepTyped() // removes secrets from browser storage
    return planned()
  }
  let turns = 0
  const check = async () => {
    const turn = ++turns
    secrets.read(text.value)
    keepTyped()
    if (!text.value.trim() || !where.checkValidity()) return tell([], '')
    await pause(300) // debounce
    if (turn !== turns || !text.isConnected) return
    try {
      const {items, notes = []} = await planned()
      if (turn !== turns) return
      const made = items.filter(({from}) => !from).length
      tell([items.length ? `${count(made, 'new setting')}, ${items.length - made} changed` : 'No changes', ...notes], 'soft')
    } catch (error) { if (turn === turns && error.status >= 400 && error.status < 500) mistakes(error) }
  }
  const take = async file => {
    try { text.value = await readFile(file) } catch (error) { return mistakes(error) }
    return check()
  }
  const file = h('input', {type: 'file', 'aria-label': 'File', onchange: () => take(file.files[0])})

  const submit = async () => {
    const ns = where.value.trim(), leave = () => { draft(name); go(href(ns)) }
    turns++
    if (!form.reportValidity()) return
    try {
      const old = writing
      await planned()
      await reviewMany(ns, {...drafts.get(name), title: ['Import into ', mono(ns)], draft: name, saved: leave, request: request(), rowOf: secrets.rowOf})
      if (writing === old) tell(['No changes'], 'soft')
    } catch (error) { mistakes(error) }
  }
  const leave = () => { draft(name); go(href(at.ns)) }
  const form = h('form', {onsubmit: event => { event.preventDefault(); submit() }}, h('div.acts', where, file), aboutWhere)
  where.addEventListener('input', check)
  text.oninput = check
  text.ondrop = event => { if (event.dataTransfer.files[0]) { event.preventDefault(); take(event.dataTransfer.files[0]) } }
  set({writing: {submit, leave}})
  pane(h('h2', 'Import settings'),
    h('p.soft', 'Paste or upload a .env file, NAME=VALUE lines or a JSON export. Other settings are left unchanged.'), form, text, secrets.box,
    h('div.acts', button('Review', submit, {kind: 'main', key: 'Ctrl ↵'}), button('Cancel', leave, {kind: 'plain', key: 'Esc'})), note)
  check();
  (at.ns ? text : where).focus()
}

// whichSecrets shows a Secret toggle for each imported setting. chosen holds the user's earlier
// choices by name.
function whichSecrets(onchange, chosen = {}) {
  const switches = new Map(), box = h('fieldset.secrets')
  let settings = new Map(), names = new Map(), shown // values by name, names by variable, names on screen
  const nameOf = key => settings.has(key) ? key : names.get(variable(key))
  const isSecret = name => !!switches.get(name)?.checked
  return {
    box, get names() { return [...settings.keys()].filter(isSecret) },
    get chosen() { return Object.fromEntries([...switches].filter(([, {isChosen}]) => isChosen).map(([name, {checked}]) => [name, checked])) },
    read(text) {
      settings = settingsIn(text)
      names = new Map([...settings.keys()].map(name => [variable(name), name]))
      for (const [name, {value}] of settings) {
        if (!switches.has(name)) switches.set(name, Object.assign(secretSwitch(name, onchange), Object.hasOwn(chosen, name) && {checked: chosen[name], isChosen: true}))
        guess(switches.get(name), name, value)
      }
      box.hidden = !settings.size
      const next = [...settings.keys()].filter(name => name !== recipients).slice(0, 1000)
      if (next.join() === shown) return // preserve focus
      shown = next.join()
      fill(box, h('legend', 'Select the secrets to encrypt. Reading them will require a private key.'), next.map(name => h('label', switches.get(name), name)))
    },
    // keep locks the toggles of existing secrets on, and reports whether it changed any.
    keep(items) {
      const stay = items.filter(({key, from}) => isSealed(from?.value) && !isSecret(nameOf(key))).map(({key}) => switches.get(nameOf(key))).filter(Boolean)
      for (const box of stay) Object.assign(box, {checked: true, isChosen: true, disabled: true})
      return stay.length > 0
    },
    rowOf(row) {
      const name = nameOf(row.key), {value, isExact} = settings.get(name) || {}
      return isSecret(name) ? {...row, to: toldEntry(value, isExact)} : row
    },
  }
}
