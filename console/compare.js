// Compares two namespaces or revisions.

import {valuePreview, absentBadge} from './tables.js'
import {copySettings, restore} from './actions.js'
import {settingName} from './secrets.js'
import {loadLive, isConfigEvent, watchBaseKeys} from './store.js'
import {configPath, get} from './api.js'
import {maskedDiff, mayLeak} from './diff.js'
import {button, linkButton, checkbox, badge, callout, emptyState, field, pagedTable, pageHeader,
  productionBadge} from './components.js'
import {parseTime} from './time.js'
import {canEdit, href, viewHref, go} from './state.js'
import {isSealed, typeOf, isProduction, isValidNamespace, recipientsKey, splitName} from './services.js'
import {ago, count, keyName, mono, number, typeName} from './format.js'
import {h, fill} from './dom.js'

/**
 * Parses a namespace with an optional time, such as shop@yesterday. It returns null for invalid
 * input.
 */
function parseRef(text) {
  const [ns, ...rest] = text.trim().split('@'), when = parseTime(rest.join('@'))
  return isValidNamespace(ns) && when !== null ? ns + (when && '@' + when) : null
}

const validateRef = text =>
  parseRef(text) ? {} : {error: 'Enter a namespace with an optional time, such as shop@yesterday or shop@9:00'}
const namespaceOf = ref => ref.split('@')[0]

/** Returns the base namespace of an environment. A past state has none: it may have changed. */
const baseOf = ref => ref.includes('@') ? undefined : splitName(ref)?.service

/** Sets author on the rows of a comparison within one namespace: who made each key what it is at ref. */
async function addAuthors(rows, ref, signal) {
  const [ns, until] = ref.split('@')
  const log = rows.some(({to}) => !to) &&
    await get('/audit/' + ns, {until, limit: 1000, 'omit-values': true}, {signal, quiet: true})
  const latest = new Map(log?.body?.items.filter(isConfigEvent).reverse()
    .map(({key, actor, timestamp}) => [key, {updatedBy: actor, updatedAt: timestamp}]))
  for (const row of rows) row.author = row.to ?? latest.get(row.key)
}

/** @type {import('./router.js').View} */
export async function compareView({ns, args}, signal) {
  const [from = '', to = ns] = args
  const [left, right] = [from, to]
    .map(value => h('input.mono', {value, required: true, list: 'namespaces'}))
  const onsubmit = event => {
    event.preventDefault()
    go(viewHref('compare', parseRef(left.value), parseRef(right.value)))
  }
  const form = h('form.compare-form', {onsubmit}, field('From', left, validateRef), field('To', right, validateRef),
    h('div.row', button('Compare', null, {type: 'submit'}),
      linkButton('Swap', viewHref('compare', to, from), {kind: 'quiet'})))

  const canCopy = !to.includes('@') && canEdit(to) && from !== to, isRestore = namespaceOf(from) === to
  const selected = new Set(), summary = h('div', {role: 'status'}), selection = h('div')
  let rows = []
  const [inFromBase, inToBase] = await Promise.all([from, to].map(baseOf)
    .map(base => base && watchBaseKeys(base, signal, () => rows.length > 0 && draw())))
  const isInherited = row => !row.from && inFromBase?.(row.key) || !row.to && inToBase?.(row.key)
  // Restoring a revision may delete a key, but copying from another namespace never does.
  const isSelectable = row => canCopy && (isRestore || row.from)
  const selectAll = checkbox('Select all', false,
    ({target}) => select(rows.filter(isSelectable), target.checked))
  const table = pagedTable({
    kind: 'matrix comparison', label: 'Differences',
    signatureOf: row => JSON.stringify([
      row.key, row.from?.revision, row.to?.revision, row.author?.updatedAt, selected.has(row.key), isInherited(row),
    ]),
    renderRow: row => h('tr',
      canCopy && h('td.select', isSelectable(row) &&
        checkbox('Select ' + row.key, selected.has(row.key), ({target}) => select([row], target.checked))),
      h('th.key', {scope: 'row'}, settingName(ns, row.key),
        row.from && row.from.key !== row.key && h('p.hint', 'from ', mono(keyName(row.from.key))),
        row.author && h('p.hint', `by ${row.author.updatedBy} `, ago(row.author.updatedAt))),
      sides(row, isInherited(row), from, to)),
  })
  fill(table.head, canCopy && h('th.select', selectAll), h('th.key', 'Key'),
    [from, to].map(ref =>
      h('th', {class: isProduction(namespaceOf(ref)) && 'production'}, h('a', {href: href(ref)}, ref))))

  function select(rows, isSelected) {
    for (const {key} of rows) if (isSelected) selected.add(key); else selected.delete(key)
    draw()
  }

  function draw() {
    for (const key of selected) if (!rows.some(row => row.key === key && isSelectable(row))) selected.delete(key)
    table.show(rows, emptyState('check', 'No differences'))
    const copy = () => isRestore ? restore(from, [...selected])
      : copySettings(from, to, rows.filter(({key}) => selected.has(key)).map(row => row.from.key))
    fill(selection, selected.size > 0 && h('div.action-bar', h('b', `${number(selected.size)} selected`),
      button(isRestore ? 'Restore…' : `Copy to ${to}…`, copy, {kind: 'primary'})))
  }

  await loadLive(signal, event => [from, to].includes(event.namespace), async () => {
    try {
      const {body} = from && to ? await get(configPath(to), {diff: from, limit: 1000}, {signal})
        : {body: {items: [], pagination: {}}}
      if (namespaceOf(from) === namespaceOf(to)) await addAuthors(body.items, to, signal)
      rows = body.items.filter(({key}) => key !== recipientsKey)
      table.element.hidden = !from || !to
      fill(summary, rows.length > 0 && h('p.muted', body.pagination.hasMore && 'More than ',
        count(rows.length, 'setting differs', 'settings differ'), '.',
        canCopy && ` Select settings to ${isRestore ? 'restore' : 'copy to ' + to}.`),
      rows.length < body.items.length && h('p.hint', 'The lists of ',
        h('a', {href: viewHref('sharing', namespaceOf(to))}, 'recipients'), ' differ, which is not counted.'))
      draw()
    } catch (error) { // keep the form, so that the user can correct it
      if (error.status === undefined) throw error
      table.element.hidden = true
      fill(summary, callout('danger', error.detail))
    }
  })
  const header = pageHeader({
    crumbs: [['Settings', href()], ...ns ? [[ns, href(ns)]] : []], title: 'Compare', badges: productionBadge(ns),
  })
  return {title: 'Compare', content: [header, form, summary, table.element], selection}
}

/** Renders the two entries of a row in columns, or as a diff if both exist and either is long. */
function sides({key, from, to}, isInherited, ...refs) {
  const isLong = [from, to]
    .some(entry => entry && !isSealed(entry.value) && (entry.value.length > 80 || entry.value.includes('\n')))
  const isPast = refs.some(ref => ref.includes('@')), isMasked = entry => isPast && mayLeak(key, entry)
  if (from && to && (isLong || isMasked(from) || isMasked(to))) {
    return h('td.both', {colspan: 2}, maskedDiff(key, from, to))
  }
  const labelOf = ref => ({'data-environment': ref, 'data-production': isProduction(namespaceOf(ref))})
  const toneOf = entry => !entry && !isInherited && 'missing'
  return [from, to].map((entry, i) => h('td.cell', {class: toneOf(entry), ...labelOf(refs[i])}, h('div',
    !entry ? absentBadge(isInherited) : isMasked(entry) ? maskedDiff(key, null, entry) : valuePreview(entry),
    from && to && typeOf(from) !== typeOf(to) && badge(typeName(typeOf(entry))))))
}
