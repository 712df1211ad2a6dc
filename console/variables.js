// The variables that some layers give an application, as the server merges them.

import {valuePreview} from './tables.js'
import {loadLive} from './store.js'
import {getAll} from './api.js'
import {emptyState, exactFirst, filterField, matcher, pagedTable, pageHeader, recordCell} from './components.js'
import {href, viewHref} from './state.js'
import {isSealed} from './services.js'
import {keyName, mono} from './format.js'
import {h, fill} from './dom.js'

const variableRow = ({name, value, layer, key, overrides}) => h('tr',
  h('th.key', {scope: 'row'}, keyName(name)),
  recordCell('Value', valuePreview({value})),
  recordCell('From', h('a', {href: href(layer, key), 'data-row': true, 'aria-label': `${layer}: ${key}`}, layer)),
  recordCell('Overrides', overrides.join(', ') || h('span.muted', '–')))

/** @type {import('./router.js').View} */
export async function variablesView({args: [layers = '']}, signal) {
  const namespaces = layers.split(',').map(ref => ref.split('@')[0])
  const filter = filterField('Filter by name or value', draw)
  const table = pagedTable({
    kind: 'records variables', label: 'Variables', signatureOf: JSON.stringify, renderRow: variableRow,
  })
  fill(table.head, ['Name', 'Value', 'From', 'Overrides'].map(name => h('th', name)))
  let variables = [], refusal = ''

  function draw() {
    const matches = matcher(filter)
    const empty = refusal ? emptyState('alert', 'These layers cannot be merged as variables', h('p', refusal))
      : emptyState('search', variables.length ? 'No matching variables' : 'No variables')
    const shown = variables.filter(({name, value}) => matches(isSealed(value) ? '' : value, name))
    table.show(exactFirst(shown, filter.value, ({name}) => name), empty)
  }

  await loadLive(signal, ({namespace}) => namespaces.includes(namespace), async () => {
    try {
      variables = await getAll('/variables', {layers, limit: 10000}, {signal})
      refusal = ''
    } catch (error) {
      if (![404, 409, 410].includes(error.status)) throw error
      variables = []
      refusal = error.detail
    }
    draw()
  })
  const last = namespaces.at(-1), title = 'Variables of ' + layers.replaceAll(',', ', ')
  const header = pageHeader({
    title, crumbs: [['Settings', href()], [last, href(last)], ['Applications', viewHref('applications', last)]],
  })
  const caveat = h('p.muted', 'These are the stored values. Flags of ', mono('confman run'),
    ' or an open rollout can make an instance differ.')
  return {title, content: [header, caveat, h('div.toolbar', filter), table.element]}
}
