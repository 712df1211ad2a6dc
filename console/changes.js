// Renders audit events. Both the history page and the side panel use it.

import {redact} from './actions.js'
import {isConfigEvent} from './store.js'
import {maskedDiff, mayLeak} from './diff.js'
import {button} from './components.js'
import {isUnrestrictedAdmin} from './state.js'
import {h} from './dom.js'

/** Describes an event other than a change to a setting. */
export const describeEvent = ({action, key, oldValue}) => ({
  'namespace.set': 'updated the namespace',
  'namespace.delete': 'deleted the namespace',
  'revert.keep': 'made a temporary change permanent',
  'key.set': `${oldValue === null ? 'created' : 'updated'} API key ${key}`,
  'key.delete': `revoked API key ${key}`,
  'node.add': `${oldValue === null ? 'added' : 'updated'} node ${key}`,
  'node.remove': `removed node ${key}`,
  'leader.move': `transferred leadership to ${key}`,
  'audit.redact': `redacted the past values of ${key}`,
  'audit.trim': 'trimmed the audit log',
  'store.restore': 'restored from a backup',
}[action] || action)

/** Renders what an event changed. A possible password is masked, and an old one can be redacted. */
export function eventDiff(event) {
  const {namespace, key, revision, type, redacted} = event, label = `${key} in revision ${revision}`
  if (!isConfigEvent(event)) return h('span.muted', describeEvent(event))
  if (redacted?.oldValue && redacted.newValue) return h('span.muted', 'Values redacted')

  const entry = (value, type, isRedacted) => value === null ? null : {value, type, isRedacted}
  // An event that keeps the value must have changed the type.
  const oldType = event.oldType ?? (event.oldValue === event.newValue ? null : type)
  const from = entry(event.oldValue, oldType, redacted?.oldValue), to = entry(event.newValue, type, redacted?.newValue)
  const change = maskedDiff(key, from, to, label)
  if (!isUnrestrictedAdmin() || !mayLeak(key, from)) return change
  return h('div.row.redactable', change,
    button('Redact…', () => redact(namespace, key), {kind: 'small danger', 'aria-label': 'Redact ' + label}))
}
