import {review} from './review.js'
import {route} from './follow.js'
import {turn, takeTurn, pane} from './frame.js'
import {whole} from './api.js'
import {checked} from './form.js'
import {me, seesAll} from './state.js'
import {h, button, ago, mono, copy} from './dom.js'

const rights = ({role, namespaces, reads, through, grants: [, ...others] = []}) => through ? ['SSO user with the permissions of ', mono(through.join(', ') || 'no API key')] : [role === 'admin' ? 'Read-write access to ' : 'Read access to ',
  namespaces ? mono(namespaces.join(', ')) : 'all namespaces', reads && ['; read access to ', mono(reads.join(', '))],
  others.map(({role, namespaces}) => [role === 'admin' ? '; read-write access to ' : '; read access to ', namespaces ? mono(namespaces.join(', ')) : 'all namespaces'])]

// showKeys lists the API keys, with controls to create and revoke them.
export async function showKeys() {
  const mine = takeTurn()
  if (!seesAll()) return pane(h('h2', 'API keys'), h('p', 'You are signed in as ', mono(me.actor), '. ', rights(me), '.'),
    h('p', 'Managing API keys requires the admin role on all namespaces.'))
  const keys = await whole('/keys', {limit: 1000})
  if (mine !== turn) return
  const revoke = ({name, issuer, through}) => review({title: ['Revoke API key ', mono(name)], verb: 'Revoke', ns: '', rows: [], saved: route,
    extra: h('p', through ? `${name} will be signed out everywhere. To block this user, disable the account in ${issuer} first.`
      : 'The key stops working immediately. This cannot be undone.'), request: {method: 'DELETE', path: '/keys/' + name}})
  pane(h('h2', 'API keys'), h('p.soft', 'Applications and users authenticate with API keys.'),
    keys.map(key => h('article.change', h('header', h('b.mono', key.name), h('span.grow', rights(key), key.principal !== key.name && ', used by ' + key.principal),
      key.source === 'file' ? h('span.soft', 'Defined in the configuration file') : button('Revoke', () => revoke(key), {kind: 'plain', 'aria-label': 'Revoke ' + key.name})),
    key.issuer && h('p', 'Accepts JWTs from ', mono(key.issuer), ' with the claims ', mono(Object.entries(key.claims).map(claim => claim.join('=')).join(', ')), '.'),
    h('p.soft', key.lastUsed ? ['Last used ', ago(key.lastUsed, true)] : 'Never used', key.notAfter && [', expires ', new Date(key.notAfter).toLocaleDateString()]))),
    newKey())
}

// newKey returns the form that creates an API key.
function newKey() {
  const name = /^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/, keyName = /^[A-Za-z0-9][A-Za-z0-9._@+'-]{0,127}$/, listed = text => text.split(/[\s,]+/).filter(Boolean)
  const aboutKey = text => keyName.test(text) ? {} : {wrong: 'The name may contain only letters, digits and . _ - @ +'}
  const aboutSpaces = text => {
    const wrong = listed(text).find(ns => !name.test(ns) && !/^([A-Za-z0-9][A-Za-z0-9._-]*)?\*[A-Za-z0-9._-]*$/.test(ns))
    return wrong ? {wrong: wrong + ' is not a valid namespace or wildcard pattern'} : {hint: text ? '' : 'Leave the namespaces empty to allow all of them.'}
  }
  const [called, note] = checked(h('input.mono', {required: true, placeholder: 'web-server', 'aria-label': 'API key name'}), aboutKey)
  const [where, aboutWhere] = checked(h('input.mono', {placeholder: 'shop, billing-*', 'aria-label': 'Allowed namespaces'}), aboutSpaces)
  const role = h('select', {'aria-label': 'Role'}, h('option', {value: 'reader'}, 'reader (read-only)'), h('option', {value: 'admin'}, 'admin (read-write)'))
  const onsubmit = event => {
    event.preventDefault()
    const body = {role: role.value, namespaces: where.value.trim() ? listed(where.value) : null}, key = called.value.trim()
    review({title: ['Create API key ', mono(key)], verb: 'Create', ns: '', rows: [], extra: h('p', rights(body), '.'), saved: made,
      request: {method: 'PUT', path: '/keys/' + key, headers: {'If-None-Match': '*'}, body}})
  }
  return [h('form.ask', {onsubmit}, h('h2', 'New API key'), h('div.acts', called, role, where, h('button.main', 'Review')), note, aboutWhere),
    h('p.soft', 'Use the CLI to set an expiry or to rotate a key. After rotation, the old key works for one more hour.'),
    h('pre.value-box', 'confman key set web-server -expires 90d\nconfman key rotate web-server')]
}

// made shows a new API key. The server returns it only once, so it is lost if the response was.
const made = answer => pane(h('h2', 'API key created'), answer?.key
  ? [h('p', 'Copy it now. It will not be shown again.'), h('pre.value-box', {tabindex: 0, 'aria-label': 'API key'}, answer.key), button('Copy', () => copy(answer.key), {kind: 'main'})]
  : h('p', 'The key was created, but the response was lost. Revoke it and create another.'), h('p', button('All API keys', route)))
