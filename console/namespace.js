// The table of one namespace, now or at a past revision.

import {valuePreview, unsavedBadge, changeSignature, temporaryBadge, followLink, trackOpenSetting, noAccess,
  namespaceHeader, compareHref, rollbackLine, statusLine} from './tables.js'
import {openProposals} from './proposals.js'
import {undeliveredBadge, watchUndelivered} from './failures.js'
import {EntryList, loadLive, revertOf, ignoreOutage} from './store.js'
import {configPath, getAll, ifMissing} from './api.js'
import {button, linkButton, toggle, checkbox, setChecked, badge, emptyState, icon, filterField, matcher,
  exactMatcher, pagedTable} from './components.js'
import {changesIn, pendingChange} from './changeset.js'
import {state, on, canRead, canEdit, canEditSome, href, viewHref, refOf} from './state.js'
import {isSealed, affectsRecipients, sharingRuleOf, namesNamespace, recipientsKey} from './services.js'
import {ago, breakable, count, isBooleanText, keyName, mono, number} from './format.js'
import {h, fill, patch, lazy} from './dom.js'

const {timeline} = lazy('./timeline.js')
const {deleteSettings, copyToNamespace, restore} = lazy('./actions.js')
const {flip} = lazy('./drafts.js')
const {loadRecipients} = lazy('./secrets.js')

/**
 * Flattens sorted keys into the rows of a tree, leaving out the contents of collapsed folders. A
 * folder's path ends with a slash. A folder with one child is joined with it, so a label, which is
 * the path below the parent row, can have several segments.
 * @returns {{path: string, label: string, depth: number, size?: number, isCollapsed?: boolean}[]}
 *   only folders have a size
 */
function treeRows(keys, isCollapsed) {
  const rows = []
  const addRows = (start, end, parent, depth) => {
    for (let first = start, next; first < end; first = next) {
      const key = keys[first], folderAfter = path => key.slice(0, key.indexOf('/', path.length) + 1)
      let path = folderAfter(parent)
      for (next = first + 1; path && next < end && keys[next].startsWith(path);) next++
      if (next === first + 1) {
        rows.push({path: key, label: key.slice(parent.length), depth})
        continue
      }
      while (folderAfter(path) && keys[next - 1].startsWith(folderAfter(path))) path = folderAfter(path)
      rows.push({path, label: path.slice(parent.length, -1), depth, size: next - first, isCollapsed: isCollapsed(path)})
      if (!isCollapsed(path)) addRows(first, next, path, depth + 1)
    }
  }
  addRows(0, keys.length, '', 0)
  return rows
}

const collapsedFolders = new Set() // as namespace/path; they stay collapsed across visits

/** @type {import('./router.js').View} */
export async function namespaceView(route, signal) {
  const {ns, when} = route
  if (!canRead(ns)) return noAccess(ns)
  const {mayBePassword} = when && await import('./password.js') // to mask past values
  const {sharingRulesSection} = ns === namesNamespace && await import('./sharing.js')
  const list = await EntryList.open(refOf(route), signal, () => draw())
  if (when && !/^\d+$/.test(when)) { // pin the view to the revision that the time resolved to
    route.when = String(list.revision)
    route.hash = href(refOf(route), route.key)
    history.replaceState(null, '', route.hash)
  }

  const ref = refOf(route), isEditable = !when && canEdit(ns), isSelectable = !when && canEditSome()
  const selected = new Set()
  let shownKeys = [], changedSince = new Set(), recipients = null
  const isUndelivered = when ? () => false : watchUndelivered(ns, signal, () => draw())
  const filter = filterField('Filter by key or value', () => draw())
  const total = h('span.muted', {id: 'total', role: 'status'}), recipientsLink = h('span')
  const selection = h('div'), header = h('div'), banner = h('div'), sharingRules = h('section.stack', {id: 'rules'})
  const selectAll = checkbox('Select all', false, ({target}) => select(shownKeys, target.checked))
  const table = pagedTable({
    kind: 'settings', label: 'Settings',
    signatureOf: ({path, label, depth, size, isCollapsed}) => {
      if (size) return JSON.stringify([path, label, depth, size, isCollapsed])
      const entry = list.entries.get(path)
      return JSON.stringify([
        path, label, depth, entry?.revision, changeSignature(changeOf(path)), selected.has(path),
        changedSince.has(path), isUndelivered(path), readersOf(entry), isTemporary(entry),
      ])
    },
    renderRow(row) {
      const element = row.size ? folderRow(row) : settingRow(row)
      element.style.setProperty('--depth', String(Math.min(row.depth, 6)))
      return element
    },
  })
  fill(table.head, isSelectable && h('th.select', selectAll), h('th.key', 'Key'), h('th', 'Value'),
    h('th.updated', 'Updated'))
  const markOpen = trackOpenSetting(table.element, signal)

  const changeOf = key => isEditable ? pendingChange(ns, key) : undefined
  const isTemporary = entry => !when && !!revertOf(entry?.key, entry)
  const readersOf = entry =>
    isSealed(entry?.value) && recipients && (recipients.of(entry) ?? []).join(', ')

  function folderRow({path, label, size, isCollapsed}) {
    const onclick = () => {
      if (!collapsedFolders.delete(`${ns}/${path}`)) collapsedFolders.add(`${ns}/${path}`)
      draw()
    }
    const props = {
      type: 'button', onclick, 'data-row': true, 'aria-expanded': String(!isCollapsed),
      'aria-label': 'Folder ' + path, 'data-size': number(size),
    }
    return h('tr.folder', isSelectable && h('td.select'),
      h('td.key', {colspan: 2}, h('button', props, icon('chevron'), mono(breakable([label])))),
      h('td.updated'))
  }

  function settingRow({path: key, label}) {
    const entry = list.entries.get(key), change = changeOf(key), shown = change?.to ?? entry ?? change.base
    const isSwitch = isEditable && isBooleanText(entry?.value) && isBooleanText(shown.value) &&
      change?.to !== null && !change?.to.isSecret
    const readers = !change && readersOf(entry), isMasked = changedSince.has(key) && mayBePassword(key, entry.value)
    return h('tr.setting', {class: change && 'unsaved', onclick: followLink},
      isSelectable && h('td.select',
        entry && checkbox('Select ' + key, selected.has(key), ({target}) => select([key], target.checked))),
      h('td.key', h('a', {href: href(ref, key), 'data-row': true, 'aria-label': key}, keyName(label))),
      h('td.cell', h('div', isSwitch && toggle('Toggle ' + key, shown.value === 'true', () => flip(ns, entry)),
        isMasked ? h('span.muted', '•••••• Hidden') : valuePreview(shown),
        readers && h('span.muted', 'for ' + readers), change && unsavedBadge(change),
        !change && isTemporary(entry) && temporaryBadge(), isUndelivered(key) && undeliveredBadge(),
        changedSince.has(key) && badge('Changed since', 'warning'))),
      h('td.updated', entry && [ago(entry.updatedAt), ' by ', entry.updatedBy]))
  }

  function select(keys, isSelected) {
    for (const key of keys) if (!isSelected) selected.delete(key); else if (list.entries.has(key)) selected.add(key)
    draw()
  }

  function drawSelection(keys) {
    for (const key of selected) if (!list.entries.has(key)) selected.delete(key)
    setChecked(selectAll, selected.size > 0 && shownKeys.every(key => selected.has(key) || !list.entries.has(key)))
    // Too many keys would not fit in a URL.
    const isEverything = list.isComplete && selected.size >= keys.length && !sharingRulesSection
    const clear = () => select([...selected], false)
    fill(selection, selected.size > 0 && h('div.action-bar', h('b', `${number(selected.size)} selected`),
      button('Copy to…', () => copyToNamespace(ns, isEverything ? null : [...selected].sort())),
      isEditable && button('Delete…',
        () => deleteSettings(ns, [...selected].map(key => list.entries.get(key)), clear),
        {kind: 'danger', icon: 'trash', 'aria-label': 'Delete selected'}),
      button('Clear', clear, {kind: 'quiet'})))
  }

  function draw() {
    const added = isEditable ? changesIn(ns).pending.map(([key]) => key).filter(key => !list.entries.has(key)) : []
    const keys = (added.length ? [...list.keys, ...added].sort() : list.keys)
      .filter(key => key !== recipientsKey && !sharingRuleOf(ns, key))
    if (sharingRulesSection) patch(sharingRules, sharingRulesSection([...list.entries.values()], !when))
    const matches = matcher(filter), isFiltered = !!filter.value.trim()
    const searchable = entry => !entry || isSealed(entry.value) ? '' : entry.value
    shownKeys = isFiltered ? keys.filter(key => matches(searchable(list.entries.get(key)), key)) : keys

    const isExact = exactMatcher(filter.value)
    const tree = treeRows(shownKeys.filter(key => !isExact(key)),
      path => !isFiltered && collapsedFolders.has(`${ns}/${path}`))
    table.show([...shownKeys.filter(isExact).map(key => ({path: key, label: key, depth: 0})), ...tree],
      emptyTable(isFiltered))
    patch(total, isFiltered && `${number(shownKeys.length)} of `, count(keys.length, 'setting'),
      !list.isComplete && ', loading more…')
    const names = when ? [] : recipients?.names ?? []
    patch(recipientsLink, names.length > 0 && h('a.recipients-link', {href: viewHref('sharing', ns)}, icon('lock'),
      `Secrets for ${names.slice(0, 3).join(', ')}`, names.length > 3 && ` and ${names.length - 3} more`))
    drawSelection(keys)
    markOpen()
  }

  function emptyTable(isFiltered) {
    if (isFiltered) return emptyState('search', 'No matching settings')
    if (when) return emptyState('clock', 'No settings at that time')
    const title = state.namespaces.has(ns) ? 'No settings yet' : ['Namespace ', mono(ns), ' does not exist']
    return emptyState('grid', title, isEditable && h('p', 'Add a setting or import a file to begin.'))
  }

  // The timeline is loaded on request, or right away for a past revision.
  const timelineBox = h('div', {hidden: true})
  async function toggleTimeline() {
    timelineBox.hidden = !timelineBox.hidden
    travel.ariaExpanded = String(!timelineBox.hidden)
    if (timelineBox.firstChild) return
    const {element, ready} = await timeline(ns, when ? list.revision : null, signal)
    fill(timelineBox, element)
    await ready
  }
  const travel = button('Time travel', toggleTimeline,
    {icon: 'clock', id: 'time-travel', 'aria-expanded': 'false', hidden: !!when})

  if (when) {
    const loadChanges = async () => {
      const changes = await getAll(configPath(ns), {diff: ref}, {signal, quiet: true}).catch(ifMissing([]))
      changedSince = new Set(changes.map(({key}) => key))
      fill(banner, pastBanner(route, changedSince.size))
      draw()
    }
    await Promise.all([toggleTimeline(), loadLive(signal, event => event.namespace === ns, loadChanges)])
  }
  loadLive(signal, event => affectsRecipients(ns, event), async () => {
    recipients = await loadRecipients(ns, signal)
    draw()
  }, 1000).catch(ignoreOutage)

  const drawHeader = () => header.querySelector('.menu[open]') || patch(header, namespaceHeader(route))
  on('namespaces', () => { drawHeader(); if (!list.entries.size) draw() }, signal)
  on('drafts reverts', draw, signal)
  drawHeader()
  draw()
  const toolbar = h('div.toolbar', filter, total, h('span.grow'), recipientsLink, travel)
  return {
    title: ref, selection,
    content: [
      header, banner, !when && [statusLine([{ns}], signal), rollbackLine(ns, signal), openProposals([ns], signal)],
      timelineBox, sharingRules, toolbar, table.element,
    ],
  }
}

function pastBanner(route, changed) {
  const {ns, when} = route
  return h('div.callout.warning.row', {id: 'past'}, icon('clock'),
    h('span.grow',
      h('b', when === '0' ? 'You are viewing a time before the first change. ' : `You are viewing revision ${when}. `),
      changed ? `${count(changed, 'setting differs', 'settings differ')} from now.` : 'Nothing differs from now.'),
    changed > 0 && [
      linkButton('Compare', compareHref(route)), canEdit(ns) && button('Restore all…', () => restore(refOf(route))),
    ],
    linkButton('Back to now', href(ns), {kind: 'primary'}))
}
