// Renders the record of who has read what.

import {callout, recordCell, recordTable} from './components.js'
import {ago, longDate, mono} from './format.js'
import {h} from './dom.js'

/**
 * Renders a response of a readers route, most recent first, with what it may lack.
 * @param {{items: any[], unreadNodes?: string[], droppedBefore?: string}} list
 * @param {'principal' | 'namespace'} subject  the field that heads each row
 */
export function readersList({items, unreadNodes, droppedBefore}, subject) {
  const row = read => h('tr',
    h('th', {scope: 'row'}, mono(read[subject]),
      read.apiKey && read.apiKey !== read.principal &&
        h('p.hint', subject === 'principal' ? 'API key ' + read.apiKey : 'as ' + read.principal)),
    recordCell('Last read', ago(read.lastRead)), recordCell('First read', longDate(read.firstRead)),
    recordCell('From', mono(read.source)))
  const sorted = items.toSorted((a, b) => Date.parse(b.lastRead) - Date.parse(a.lastRead))
  const columns = [subject === 'principal' ? 'Principal' : 'Namespace', 'Last read', 'First read', 'From']
  return [
    unreadNodes && callout('warning', `Reads through ${unreadNodes.join(', ')} could not be listed.`),
    droppedBefore &&
      callout('warning', `Some records from before ${new Date(droppedBefore).toLocaleString('en')} have been dropped.`),
    items.length ? recordTable('Reads', columns, h('tbody', sorted.map(row))) : h('p.muted', 'No reads are recorded.'),
  ]
}
