// Parts that the namespace table, the matrix and the history page share.

import {exportMenu} from './export.js'
import {lastRollbackIn, pollFailures} from './failures.js'
import {statusLink} from './status.js'
import {rollbackCallout} from './verdict.js'
import {button, linkButton, badge, emptyState, icon, menu, pageHeader, productionBadge} from './components.js'
import {state, on, canEdit, canWrite, href, viewHref, refOf} from './state.js'
import {isSealed, environmentsOf, isProduction, splitName} from './services.js'
import {breakable, markInvisible, mono} from './format.js'
import {h, patch, lazy} from './dom.js'

const {newSetting, deleteNamespace} = lazy('./actions.js')

/** Renders a value, saved or not, for a table cell. The style sheet clips it to a few lines. */
export function valuePreview({value, isSecret = false, isLost = false}) {
  if (isSecret || isSealed(value)) return h('span.secret', icon('lock'), 'Secret')
  if (!value) return h('span.muted', isLost ? '(not kept)' : '(empty)')
  const limit = 400, isWhole = value.length <= limit && !value.includes('\n')
  return h('span.value', isWhole ? breakable(markInvisible(value))
    : value.slice(0, limit).trim().replace(/\s+/g, ' ') + (value.length > limit ? '…' : ''))
}

/** Stands for the value of a key that a namespace lacks. */
export const absentBadge = isInherited => isInherited ? badge('Inherited') : badge('Missing', 'warning')

/** @param {import('./changeset.js').Change} change */
export const unsavedBadge = ({to, pair}) => to?.isLost ? badge('Enter again', 'warning')
  : to ? badge('Unsaved', 'info') : badge(pair ? 'Unsaved rename' : 'Unsaved deletion', 'danger')

/** Returns what a table shows of an unsaved change. @param {import('./changeset.js').Change} [change] */
export const changeSignature = change =>
  change && [change.to?.value.slice(0, 500), change.to?.type, change.to?.isSecret, change.to?.isLost, change.pair]

export const temporaryBadge = () => badge([icon('clock'), 'Temporary'], 'warning')

/** Creates the line that mentions the leader's last rollback in a namespace, for as long as it is recent. */
export function rollbackLine(ns, signal) {
  const element = h('div', {id: 'rollback', role: 'status'})
  const draw = () => {
    const last = lastRollbackIn(ns)
    patch(element, last && rollbackCallout(last))
  }
  on('failures', draw, signal)
  draw()
  return element
}

/** Creates the line that shows the status of each environment that has instances. */
export function statusLine(environments, signal) {
  const element = h('div.row', {id: 'status'})
  const draw = () => patch(element, environments.map(({ns, environment}) => {
    const status = statusLink(ns)
    return status && h('span.activity', environment && h('b', environment), status)
  }))
  on('failures', draw, signal)
  on('route', pollFailures, signal)
  draw()
  return element
}

/** Makes a whole cell or row behave like the link inside it. */
export function followLink(event) {
  if (!event.target.closest('a, button, label') && getSelection().isCollapsed) {
    event.currentTarget.querySelector('a[data-row]')?.click()
  }
}

/**
 * Marks the link to the setting that is open in the side panel. Call the result after each redraw.
 */
export function trackOpenSetting(table, signal) {
  const mark = () => {
    table.querySelector('[aria-current]')?.removeAttribute('aria-current')
    if (state.route.key) {
      table.querySelector(`a[href="${CSS.escape(state.route.hash)}"]`)?.setAttribute('aria-current', 'true')
    }
  }
  on('route', mark, signal)
  return mark
}

export const noAccess = ns => ({
  title: ns,
  content: emptyState('lock', ['You do not have access to namespace ', mono(ns)], linkButton('Back', href())),
})

/**
 * Renders the links between a service's matrix and its environments. current is a namespace or ''.
 */
export function environmentTabs(service, current, hrefOf = href) {
  const members = environmentsOf(state.namespaces.values(), service)
  if (members.length < 2) return null
  const tab = (label, href, isCurrent, tone) =>
    linkButton(label, href, {'aria-current': isCurrent && 'page', kind: tone})
  return h('nav.segmented', {'aria-label': 'Environments'},
    tab([icon('grid'), 'All'], viewHref('service', service), !current),
    members.map(({path, environment}) =>
      tab(environment, hrefOf(path), path === current, isProduction(path) && 'production')))
}

const otherTabs = {history: 'History', applications: 'Applications', sharing: 'Sharing'}

/** Renders the header of a namespace's pages, with a tab for each. */
export function namespaceHeader(route) {
  const {ns, when, view} = route, record = state.namespaces.get(ns), service = splitName(ns)?.service
  const isEditable = !when && canEdit(ns), showsSettings = view === 'namespace'
  const hrefOf = showsSettings ? href : ns => viewHref(view, ns)
  const environments = service && environmentTabs(service, ns, hrefOf)
  const tab = (label, href, isCurrent) => h('a', {href, 'aria-current': isCurrent && 'page'}, label)
  return [
    pageHeader({
      crumbs: [['Settings', href()], ...environments ? [[service, viewHref('service', service)]] : []],
      title: ns,
      badges: [
        productionBadge(ns), record?.rulesFor && badge('Validation rules for ' + record.rulesFor.join(', ')),
        !canWrite(ns) && badge([icon('lock'), canEdit(ns) ? 'Changes need approval' : 'Read-only']),
      ],
      description: [record?.description, record?.description && record.owner && 'Owner: ' + record.owner]
        .filter(Boolean).join(' · '),
      actions: [
        showsSettings && isEditable && linkButton('Import', viewHref('import', ns)),
        showsSettings && (record || when) && exportMenu(refOf(route)),
        record && menu('More', linkButton('Compare…', compareHref(route), {kind: 'quiet'}),
          !when && canWrite(ns) &&
            button('Delete namespace…', () => deleteNamespace(ns), {kind: 'quiet danger', icon: 'trash'})),
        showsSettings && isEditable &&
          button('New setting', () => newSetting(ns), {kind: 'primary', icon: 'plus', id: 'new'}),
      ],
    }),
    h('div.tab-bar', h('nav.tabs', {'aria-label': 'Namespace'},
      tab('Settings', href(refOf(route)), showsSettings),
      Object.entries(otherTabs).map(([name, label]) => tab(label, viewHref(name, ns), view === name))), environments),
  ]
}

export const compareHref = ({ns, when}) => viewHref('compare', `${ns}@${when || '-1d'}`, ns)
