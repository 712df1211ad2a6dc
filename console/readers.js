// Renders the record of who has read what.

import {callout, recordCell, recordTable} from './components.js'
import {ago, longDate, mono} from './format.js'
import {h} from './dom.js'

/**
 * Renders a response of a readers route, most recent first, with what it may lack.
 * @param {{items: any[], unreadNodes?: string[], droppedBefore?: string, recordedSince?: string}} list
 * @param {'principal' | 'namespace'} subject  the field that heads each row
 */
export function readersList({items, unreadNodes, droppedBefore, recordedSince}, subject) {
  const row = read => h('tr',
    h('th', {scope: 'row'}, mono(read[subject]),
      read.apiKey && read.apiKey !== read.principal &&
        h('p.hint', subject === 'principal' ? 'API key ' + read.apiKey : 'as ' + read.principal)),
    recordCell('Last read', ago(read.lastRead)), recordCell('First read', longDate(read.firstRead)),
    recordCell('From', mono(read.source), read.earlierSources && h('p.hint',
      'earlier from ' + read.earlierSources.map(({source}) => source).join(', '), read.moreSources && ' and others')))
  const since = recordedSince && new Date(recordedSince).toLocaleString('en')
  const none = since ? `Last read: not since ${since}.` : 'No reads are recorded.'
  const sorted = items.toSorted((a, b) => Date.parse(b.lastRead) - Date.parse(a.lastRead))
  const columns = [subject === 'principal' ? 'Principal' : 'Namespace', 'Last read', 'First read', 'From']
  return [
    unreadNodes && callout('warning', `Reads through ${unreadNodes.join(', ')} could not be listed.`),
    droppedBefore &&
      callout('warning', `Some records from before ${new Date(droppedBefore).toLocaleString('en')} have been dropped.`),
    since && callout('warning', `Reads before ${since} may be missing, because the record began then.`),
    items.length ? recordTable('Reads', columns, h('tbody', sorted.map(row))) : h('p.muted', none),
  ]
}
