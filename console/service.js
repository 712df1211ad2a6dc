// The matrix of a service: one row per key, one column per environment.

import {valuePreview, absentBadge, unsavedBadge, changeSignature, temporaryBadge, followLink, trackOpenSetting,
  environmentTabs, statusLine} from './tables.js'
import {openProposals} from './proposals.js'
import {undeliveredBadge, watchUndelivered} from './failures.js'
import {EntryList, watchBaseKeys, revertOf} from './store.js'
import {button, linkButton, checkbox, setChecked, badge, emptyState, filterField, matcher, pagedTable,
  exactFirst, pageHeader} from './components.js'
import {changesIn, pendingChange} from './changeset.js'
import {state, on, emit, canEdit, whyNotEditable, encodeKey, href, viewHref} from './state.js'
import {isSealed, typeOf, environmentsOf, isProduction, recipientsKey, variableName} from './services.js'
import {count, keyName, mono, number, typeName} from './format.js'
import {h, fill, patch, lazy} from './dom.js'

const {newSetting} = lazy('./actions.js')
const {promote} = lazy('./promote.js')

/**
 * Returns, for each entry of a row, whether it differs from the nearest one to its left. Two
 * secrets can be compared only by their types.
 */
function differences(entries) {
  const same = (a, b) => (isSealed(a.value) && isSealed(b.value) || a.value === b.value) && typeOf(a) === typeOf(b)
  return entries.map((entry, i) => {
    const previous = entries.slice(0, i).findLast(Boolean)
    return !!entry && !!previous && !same(previous, entry)
  })
}

/**
 * Returns the rows of the matrix for the keys of each column. The spellings of a key share a row,
 * as they do in a promotion, unless a column has both. The row is named by the leftmost one.
 * @param {Set<string>[]} columns
 * @returns {Map<string, string[]>} by the name of a row, its key in each column
 */
function matchSpellings(columns) {
  const all = new Set(columns.flatMap(keys => [...keys]))
  all.delete(recipientsKey)
  const rows = new Map()
  for (const spellings of Map.groupBy(all, variableName).values()) {
    const groups = []
    for (const key of spellings) {
      const isBeside = other => columns.some(keys => keys.has(key) && keys.has(other))
      const group = groups.find(group => !group.some(isBeside))
      if (group) group.push(key); else groups.push([key])
    }
    for (const group of groups) rows.set(group[0], columns.map(keys => group.find(key => keys.has(key)) ?? group[0]))
  }
  return rows
}

function columnHeading({ns, environment, list}) {
  const size = list.entries.size - Number(list.entries.has(recipientsKey))
  return h('th', {class: isProduction(ns) && 'production'}, h('a', {href: href(ns), title: 'Open ' + ns}, environment),
    h('span.tally', number(size), !list.isComplete && '…'))
}

const searchable = entry => isSealed(entry?.value) ? '' : entry?.value

/** @type {import('./router.js').View} */
export async function serviceView({args: [service]}, signal) {
  const members = environmentsOf(state.namespaces.values(), service), crumbs = [['Settings', href()]]
  if (!members.length) {
    return {
      title: service,
      content: emptyState('grid', ['Service ', mono(service), ' has no environments'], linkButton('Back', href())),
    }
  }
  let draw = () => {}
  const columns = await Promise.all(members.map(async ({path: ns, environment}) => ({
    ns, environment, list: await EntryList.open(ns, signal, () => draw()),
    isUndelivered: watchUndelivered(ns, signal, () => draw()),
  })))
  const isInherited = await watchBaseKeys(service, signal, () => draw())

  const targets = columns.filter(({ns}) => canEdit(ns)), canPromote = targets.length > 0 && columns.length > 1
  const hrefOf = (ns, key) =>
    columns.some(column => column.ns === ns) ? viewHref('service', service, ns, encodeKey(key)) : href(ns, key)
  const selected = new Set()
  let mode = 'all', shownRows = [], keysByRow = new Map()

  const filter = filterField('Filter by key or value', () => draw())
  const modes = h('div.segmented', {role: 'group', 'aria-label': 'Show'})
  const selectAll = checkbox('Select all', false, ({target}) => select(shownRows.map(({key}) => key), target.checked))
  const keyIn = (ns, row) => keysByRow.get(row)[columns.findIndex(column => column.ns === ns)]
  const promotion = promotionBar(columns, selected, keyIn, () => select([...selected], false))
  const changeOf = (ns, key) => canEdit(ns) ? pendingChange(ns, key) : undefined
  const table = pagedTable({
    kind: columns.length > 5 ? 'matrix crowded' : 'matrix', label: 'Settings by environment', renderRow,
    signatureOf: ({key, keys, entries}) => JSON.stringify([
      key, keys, selected.has(key), isInherited(key), entries.map(entry => entry?.revision),
      columns.map(({list, isUndelivered}, i) => [!entries[i] && list.isComplete, isUndelivered(keys[i])]),
      columns.map(({ns}, i) => [changeSignature(changeOf(ns, keys[i])), !!revertOf(keys[i], entries[i])]),
    ]),
  })
  table.element.style.setProperty('--columns', String(columns.length))
  const markOpen = trackOpenSetting(table.element, signal)

  function renderRow({key: row, keys, entries, differs}) {
    const values = columns.map(({ns}, i) => changeOf(ns, keys[i])?.to ?? entries[i])
    const showsTypes = new Set(values.filter(Boolean).map(typeOf)).size > 1
    const cells = columns.map(({ns, environment, list, isUndelivered}, i) => {
      const key = keys[i], change = changeOf(ns, key), shown = values[i], isAbsent = !shown && list.isComplete
      const tone = change ? 'unsaved' : isAbsent && !isInherited(key) ? 'missing' : differs[i] && 'differs'
      const label = {'data-environment': environment, 'data-production': isProduction(ns)}
      return h('td.cell', {class: tone, ...label, onclick: followLink},
        h('a', {href: hrefOf(ns, key), 'data-row': true, 'data-cell': `${ns}/${key}`},
          h('span.hidden-label', `${key} in ${environment}${tone === 'differs' ? ', differs' : ''}: `),
          shown ? valuePreview(shown) : isAbsent ? absentBadge(isInherited(key)) : '…',
          shown && showsTypes && badge(typeName(typeOf(shown))), change && unsavedBadge(change),
          !change && revertOf(key, entries[i]) && temporaryBadge(), isUndelivered(key) && undeliveredBadge(),
          key !== row && h('span.hint', 'as ', mono(keyName(key)))))
    })
    return h('tr', canPromote &&
      h('td.select', checkbox('Select ' + row, selected.has(row), ({target}) => select([row], target.checked))),
      h('th.key', {scope: 'row'}, keyName(row)), cells)
  }

  function select(keys, isSelected) {
    for (const key of keys) if (isSelected) selected.add(key); else selected.delete(key)
    draw()
  }

  draw = () => {
    keysByRow = matchSpellings(columns.map(({ns, list}) =>
      new Set([...list.keys, ...canEdit(ns) ? changesIn(ns).pending.map(([key]) => key) : []])))
    for (const key of selected) if (!keysByRow.has(key)) selected.delete(key)
    const matches = matcher(filter), isComplete = columns.every(({list}) => list.isComplete)
    const isWanted = ({keys, entries}) => {
      const text = entries.map(searchable).join('\n')
      return [...new Set(keys)].some(key => matches(text, key))
    }
    const all = [...keysByRow.keys()].sort().map(key => {
      const keys = keysByRow.get(key), entries = columns.map(({list}, i) => list.entries.get(keys[i]))
      const isMissing = isComplete && entries.includes(undefined) && !isInherited(key)
      return {key, keys, entries, differs: differences(entries), isMissing}
    }).filter(row => !filter.value || isWanted(row))
    const rows = {
      all, missing: all.filter(row => row.isMissing), differs: all.filter(row => row.differs.includes(true)),
    }
    shownRows = exactFirst(rows[mode], filter.value, ({key}) => key)

    fill(modes, Object.entries({all: 'All keys', missing: 'Missing', differs: 'Different'}).map(([name, label]) =>
      button([name !== 'all' && h('i.swatch', {class: name}), label, h('span.tally', number(rows[name].length))],
        () => { mode = name; draw() }, {'aria-pressed': String(name === mode)})))
    fill(table.head, canPromote && h('th.select', selectAll), h('th.key', 'Key'), columns.map(columnHeading))
    const empty = filter.value ? 'No matching settings'
      : {all: 'No settings yet', missing: 'Every environment has every key', differs: 'No values differ'}[mode]
    table.show(shownRows, emptyState(filter.value ? 'search' : mode === 'all' ? 'grid' : 'check', empty))
    setChecked(selectAll, shownRows.length > 0 && shownRows.every(({key}) => selected.has(key)))
    promotion.draw()
    markOpen()
  }

  const notice = h('div')
  on('namespaces', () => {
    const current = environmentsOf(state.namespaces.values(), service).map(({path}) => path)
    patch(notice, String(current) !== String(columns.map(({ns}) => ns)) &&
      h('div.callout.info.row', h('span.grow', 'The environments of this service have changed.'),
        button('Reload', () => emit('reload'))))
  }, signal)
  on('drafts reverts', draw, signal)
  draw()

  const header = pageHeader({
    crumbs, title: service, badges: badge(count(columns.length, 'environment')),
    description: members.findLast(({description}) => description)?.description,
    actions: [
      environmentTabs(service, ''),
      targets.length > 0 &&
        button('New setting', () => newSetting(targets[0].ns, hrefOf), {kind: 'primary', icon: 'plus', id: 'new'}),
    ],
  })
  const hint = canPromote && h('span.muted.wide-only', 'Click a value to edit it. Select rows to promote them.')
  const toolbar = h('div.toolbar', filter, modes, h('span.grow'), hint)
  const status = statusLine(columns, signal)
  const proposals = openProposals(columns.map(({ns}) => ns), signal)
  const content = [header, notice, status, proposals, toolbar, table.element]
  return {title: service, content, selection: promotion.element}
}

/**
 * Creates the bar that promotes the selected rows from one environment to another. keyIn returns
 * the key that a row stands for in a namespace.
 */
function promotionBar(columns, selected, keyIn, clear) {
  let isChosen = false // once the user picks a direction, it is no longer suggested
  const picker = label => h('select', {'aria-label': label, onchange() { isChosen = true; draw() }},
    columns.map(({ns, environment}) => h('option', {value: ns}, environment)))
  const from = picker('Promote from'), to = picker('Promote to')
  const summary = h('b'), start = button('Promote…', submit, {kind: 'primary'})
  const obstacle = h('p.hint.warning', {role: 'status'})
  const element = h('div.action-bar', {hidden: true}, summary,
    h('div.row', h('label.inline', 'from', from), h('label.inline', 'to', to)),
    start, button('Clear', clear, {kind: 'quiet'}), obstacle)
  const has = ({ns, list}, row) => list.entries.has(keyIn(ns, row))
  const hasSelected = column => [...selected].some(row => has(column, row))

  /**
   * Suggests the first environment that lacks a selected key, or else the last, and the nearest
   * source.
   */
  function suggest() {
    const sourceFor = target => columns.slice(0, columns.indexOf(target)).findLast(hasSelected)
    const hasGap = target => {
      const source = sourceFor(target)
      return !!source && [...selected].some(row => !has(target, row) && has(source, row))
    }
    const target = columns.find(hasGap) ?? columns.findLast(sourceFor) ?? columns[0]
    const others = columns.filter(column => column !== target)
    to.value = target.ns
    from.value = (sourceFor(target) ?? others.find(hasSelected) ?? others[0]).ns
  }

  function draw() {
    element.hidden = !selected.size
    if (!selected.size) return isChosen = false
    if (!isChosen) suggest()
    summary.textContent = `${number(selected.size)} selected`
    const hasSource = from.value !== to.value && hasSelected(columns.find(({ns}) => ns === from.value))
    start.disabled = !hasSource || !canEdit(to.value)
    patch(obstacle, !canEdit(to.value) && whyNotEditable(to.value))
  }

  function submit() {
    return promote(from.value, to.value, [...selected].map(row => keyIn(from.value, row)).sort(), clear)
  }
  return {element, draw}
}
