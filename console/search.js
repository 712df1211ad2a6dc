// Searches the names, values and comments of all namespaces.

import {valuePreview, followLink} from './tables.js'
import {settingName} from './secrets.js'
import {get} from './api.js'
import {button, emptyState, exactFirst, exactMatcher, pagedTable, pageHeader} from './components.js'
import {state, href} from './state.js'
import {isSealed, isProduction, sharingRuleOf} from './services.js'
import {count, number} from './format.js'
import {h, fill, sleep} from './dom.js'

const batchSize = 1000 // results to load before asking whether to continue

const pathOf = ({namespace, key}) => `${namespace}/${key}`

function highlight(text, words) {
  const pattern = new RegExp(`(${words.map(word => word.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')).join('|')})`, 'i')
  return text.split(pattern).map((part, i) => i % 2 ? h('mark', part) : part)
}

/** Returns the start of a text, or the context of a search term. */
function excerpt(text, words) {
  const found = Math.max(...words.map(word => text.toLowerCase().indexOf(word))), start = found > 80 ? found - 30 : 0
  return (start ? '…' : '') + text.slice(start, start + 300).replace(/\s+/g, ' ')
}

function resultRow({namespace, key, value, comment}, words) {
  const isInComment = comment && words.some(word => !`${namespace}/${key}\n${value}`.toLowerCase().includes(word))
  return h('tr', {onclick: followLink},
    h('td.namespace',
      h('a.chip', {href: href(namespace), class: isProduction(namespace) && 'production', 'data-row': !key},
        h('span', highlight(namespace, words)))),
    h('td.key', key ? h('a', {href: href(namespace, key), 'data-row': true, 'aria-label': `${namespace}/${key}`},
      sharingRuleOf(namespace, key) ? settingName(namespace, key) : highlight(key, words))
      : h('span.muted', 'Namespace')),
    h('td.cell', key && h('div',
      !value || isSealed(value) ? valuePreview({value}) : h('span.value', highlight(excerpt(value, words), words))),
      (isInComment || !key) && h('p.hint', highlight(comment, words))))
}

/** @type {import('./router.js').View} */
export async function searchView(route, signal) {
  const words = state.searchText.toLowerCase().split(/\s+/).filter(Boolean)
  const namespaces = [...state.namespaces.values()]
  const results = !words.length ? [] : namespaces
    .filter(({path, description}) => words.every(word => `${path}\n${description}`.toLowerCase().includes(word)))
    .map(({path, description}) => ({namespace: path, key: '', comment: description}))
  const status = h('div.toolbar.muted', {id: 'total', role: 'status'})
  const table = pagedTable({
    kind: 'results', label: 'Results', signatureOf: pathOf, renderRow: row => resultRow(row, words),
  })
  fill(table.head, h('th.namespace', 'Namespace'), h('th.key', 'Key'), h('th', 'Value'))

  let cursor = '', searched = 0
  const found = () => results.length ? count(results.length + ahead.size, 'result') : 'No results'
  const total = () => Math.max(searched, namespaces.reduce((sum, {keys}) => sum + keys, 0))

  const text = state.searchText, isExact = exactMatcher(text)
  const ahead = new Map() // the exact keys that loadBatch has yet to reach
  let isLoading = true

  function draw() {
    table.show(exactFirst([...results, ...ahead.values()], text, ({key}) => key),
      emptyState('search', cursor ? 'Searching…' : 'Nothing matches',
        h('p', 'Search covers keys, values and the latest comment, but not the contents of secrets.')))
    const mayGetNewFirstRow = words.length === 1 ? !results.some(({key}) => isExact(key)) : !results.length
    status.classList.toggle('searching', isLoading && !!cursor && mayGetNewFirstRow)
  }

  async function loadPage() {
    const {body} = await get('/search', {find: words.join(' '), cursor, limit: 200}, {signal})
    results.push(...body.items)
    for (const item of body.items) ahead.delete(pathOf(item))
    searched += body.searched
    cursor = body.pagination.nextCursor
    draw()
    fill(status, cursor ? `${found()}. Searched ${number(searched)} of ${count(total(), 'setting')}…`
      : `${found()} in ${count(searched, 'setting')}`)
  }

  /** Finds the exact keys in the rest. The slash matches only where a key or one of its levels starts. */
  async function lookAhead() {
    for (let from = cursor; from && ahead.size < batchSize;) {
      const {body} = await get('/search', {find: '/' + words[0], cursor: from, limit: 1000}, {signal, quiet: true})
      for (const item of body.items.filter(({key}) => isExact(key))) ahead.set(pathOf(item), item)
      from = body.pagination.nextCursor
    }
  }

  async function loadBatch() {
    try {
      for (const limit = results.length + batchSize; cursor && results.length < limit;) await loadPage()
      if (isLoading && words.length === 1) await lookAhead()
      isLoading = false
      draw()
      if (cursor) {
        fill(status, `${found()}. ${count(total() - searched, 'setting')} not searched yet.`,
          button('Continue search', loadBatch, {kind: 'small'}))
      }
    } catch (error) {
      status.classList.remove('searching')
      if (!signal.aborted) {
        fill(status, `${found()}. Could not search ${count(total() - searched, 'setting')}: ${error.detail}`)
      }
    }
  }

  if (words.length) {
    await sleep(120) // debounce: the next keystroke aborts this view
    await loadPage()
    loadBatch()
  } else {
    table.show([], emptyState('search', 'Type to search'))
  }
  return {title: 'Search', content: [pageHeader({title: 'Search'}), status, table.element]}
}
