// Lists, creates and revokes API keys.

import {review} from './review.js'
import {loadLive} from './store.js'
import {getAll} from './api.js'
import {button, badge, codeBlock, emptyState, field, pageHeader, openDialog, cancelButton, submitButton} from './components.js'
import {state, isUnrestrictedAdmin} from './state.js'
import {ago, mono} from './format.js'
import {h, fill} from './dom.js'

/** Describes what an API key or the current user may do. */
export function describeAccess({role, namespaces, reads, through, grants = []}) {
  if (through) return h('p', 'SSO user with the permissions of ', mono(through.join(', ') || 'no API key'))
  const all = [{role, namespaces}, ...reads ? [{role: 'reader', namespaces: reads}] : grants.slice(1)]
  return all.map(({role, namespaces}) =>
    h('p', role === 'admin' ? 'Read-write access to ' : 'Read access to ',
      namespaces && !namespaces.includes('*') ? mono(namespaces.join(', ')) : 'all namespaces'))
}

/** @type {import('./router.js').View} */
export async function accessView(route, signal) {
  if (!isUnrestrictedAdmin()) {
    return {title: 'Access', content: emptyState('lock', 'Managing API keys requires the admin role on all namespaces', describeAccess(state.me))}
  }
  const rows = h('tbody')
  await loadLive(signal, ({action}) => action.startsWith('key.'), async () => fill(rows, (await getAll('/keys', {}, {signal})).map(keyRow)))

  const columns = ['API key', 'Role', 'Permissions', 'Last used', 'Expires', h('span.hidden-label', 'Actions')]
  return {title: 'Access', content: [
    pageHeader({
      title: 'Access', description: 'Applications and users authenticate with API keys.',
      actions: button('New API key', newKey, {kind: 'primary', icon: 'plus', id: 'new'}),
    }),
    h('div.card', h('table.records', {'aria-label': 'API keys'}, h('thead', h('tr', columns.map(name => h('th', name)))), rows)),
    h('section.stack', h('h2', 'Expiry and rotation'),
      h('p.muted', 'Use the CLI to set an expiry or to rotate a key. After rotation, the old key works for one more hour.'),
      codeBlock('confman key set web-server -expires 90d\nconfman key rotate web-server')),
  ]}
}

function keyRow(key) {
  const {name, principal, role, issuer, claims, lastUsed, notAfter, source} = key
  const cell = (label, ...content) => h('td', {'data-label': label}, h('div', content))
  const isExpired = new Date(notAfter) < Date.now()
  return h('tr',
    h('th', {scope: 'row'}, mono(name), principal !== name && h('p.hint', 'used by ' + principal)),
    cell('Role', key.through ? badge('SSO') : badge(role, role === 'admin' && 'info')),
    cell('Permissions', describeAccess(key),
      issuer && h('p.hint', 'Accepts JWTs from ', mono(issuer), ' with the claims ', mono(Object.entries(claims ?? {}).map(claim => claim.join('=')).join(', ')))),
    cell('Last used', lastUsed ? ago(lastUsed) : h('span.muted', 'never')),
    cell('Expires', !notAfter ? h('span.muted', 'never') : isExpired ? badge('expired', 'warning') : new Date(notAfter).toLocaleDateString('en', {dateStyle: 'medium'})),
    h('td.actions', source === 'file' ? h('span.hint', 'Defined in the configuration file')
      : button('Revoke…', () => revoke(key), {kind: 'small danger', 'data-row': true, 'aria-label': 'Revoke ' + name})))
}

const revoke = ({name, issuer, through}) => review({
  title: ['Revoke API key ', mono(name)], verb: 'Revoke', isDestructive: true,
  notes: h('p', through ? `${name} will be signed out everywhere. To block this user, disable the account in ${issuer} first.`
    : 'The key stops working immediately. This cannot be undone.'),
  request: {method: 'DELETE', path: '/keys/' + name},
})

const splitList = text => text.split(/[\s,]+/).filter(Boolean)

const validateName = text =>
  /^[A-Za-z0-9][A-Za-z0-9._@+'-]{0,127}$/.test(text) ? {} : {error: 'The name may contain only letters, digits and . _ - @ +'}

function validatePatterns(text) {
  const invalid = splitList(text).find(ns => !/^([A-Za-z0-9][\w.-]{0,127}|([A-Za-z0-9][\w.-]*)?\*[\w.-]*)$/.test(ns))
  if (invalid) return {error: invalid + ' is not a valid namespace or wildcard pattern'}
  return {hint: text ? '' : 'Leave this empty to allow all namespaces.'}
}

function newKey() {
  const name = h('input.mono', {required: true, placeholder: 'web-server', 'data-autofocus': true, autocapitalize: 'off'})
  const role = h('select', h('option', {value: 'reader'}, 'reader (read-only)'), h('option', {value: 'admin'}, 'admin (read-write)'))
  const patterns = h('input.mono', {placeholder: 'shop-dev, billing-*', autocapitalize: 'off'})
  openDialog({
    title: 'New API key',
    body: [field('API key name', name, validateName), field('Role', role), field('Allowed namespaces', patterns, validatePatterns)],
    actions: [cancelButton(), submitButton('Review')],
    onSubmit() {
      const namespaces = splitList(patterns.value), body = {role: role.value, namespaces: namespaces.length ? namespaces : null}
      review({
        title: ['Create API key ', mono(name.value.trim())], verb: 'Create', notes: describeAccess(body), onSaved: showNewKey,
        request: {method: 'PUT', path: '/keys/' + name.value.trim(), headers: {'If-None-Match': '*'}, body},
      })
    },
  })
}

/** Shows a new API key. The server returns it only once, so it is lost if the response was. */
const showNewKey = response => openDialog({
  title: 'API key created',
  body: response?.key ? [h('p', 'Copy it now. It will not be shown again.'), codeBlock(response.key, 'API key')]
    : h('p', 'The key was created, but the response was lost. Revoke it and create another.'),
  actions: submitButton('Done'),
})
