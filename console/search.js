import {shownList, drawList} from './list.js'
import {get} from './api.js'
import {at, spaces, list, writing, refOf} from './state.js'
import {$, button, pause, count, visible} from './dom.js'

const most = 1000 // results to load before asking whether to continue
let search = new AbortController()

// look runs the search in the search box: first in the loaded data, then on the server.
export async function look() {
  const words = $('find').value.toLowerCase().split(/\s+/).filter(Boolean), signal = begin(words)
  document.body.classList.toggle('finding', words.length > 0)
  drawList()
  if (!words.length) return
  if (at.when) return tell(`${found()} in ${refOf(at)}${list.whole ? '' : ' (names only)'}`)
  await pause(120) // debounce
  if (!signal.aborted) await searchOn(words.join(' '), '', 0, signal)
}

// begin cancels the previous search and returns the abort signal for a new one.
function begin(words) {
  search.abort()
  search = new AbortController()
  Object.assign(shownList, {words, found: words.length ? known(words) : null, entries: new Map()})
  tell('')
  return search.signal
}

// known returns the addresses of the loaded settings and namespaces that contain all words.
function known(words) {
  const has = text => words.every(word => text.toLowerCase().includes(word))
  const settings = list.ns ? list.names.filter(name => has(name + '\n' + (visible(list.entries.get(name)?.value) ?? ''))) : []
  const names = at.when ? [] : [...spaces.values()].filter(({path, description}) => has(path + '\n' + description))
  return [...settings.map(name => list.ref + '/' + name), ...names.map(({path}) => path)]
}

const found = () => shownList.found.length ? count(shownList.found.length, 'result') : 'No results'
const tell = (...words) => $('count').replaceChildren(...words)

// searchOn pages through the server's results. searched is the number of settings scanned so far.
async function searchOn(words, cursor, searched, signal) {
  const have = new Set(shownList.found), end = have.size + most
  const all = () => Math.max(searched, [...spaces.values()].reduce((sum, {keys}) => sum + keys, 0))
  do {
    let page
    try { page = (await get('/search', {find: words, cursor, limit: 200}, {signal, background: !!writing})).body } catch (error) {
      if (!signal.aborted) tell(`${found()}. Could not search ${count(all() - searched, 'setting')}: ${error.detail}`)
      return
    }
    for (const entry of page.items) {
      const address = entry.namespace + '/' + entry.key
      shownList.entries.set(address, entry)
      have.add(address)
    }
    searched += page.searched
    cursor = page.pagination.nextCursor
    shownList.found = [...have]
    drawList(true)
    tell(cursor ? `${found()}. Searched ${searched.toLocaleString('en')} of ${count(all(), 'setting')}…` : `${found()} in ${count(searched, 'setting')}`)
  } while (cursor && have.size < end)
  if (cursor) tell(`${found()}. ${count(all() - searched, 'setting')} not searched yet. `,
    button('Continue search', () => searchOn(words, cursor, searched, signal), {kind: 'plain'}))
}

// leaveSearch clears the search, unless the current setting is one of its results.
export function leaveSearch() {
  document.body.classList.remove('finding')
  if (at.key && shownList.found?.includes(refOf(at) + '/' + at.key)) return
  $('find').value = ''
  $('find').blur()
  begin([])
}
