// Signing in with an API key, a link or SSO, and signing out.

import {quiet, send, problem} from './api.js'
import {button, codeBlock, field, closeDialog, lastingToast, submitButton} from './components.js'
import {state, emit, tabStorage, deviceStorage, decode} from './state.js'
import {mono} from './format.js'
import {$, h, fill} from './dom.js'

/**
 * Extracts the API key from pasted text or a sign-in link, ignoring invisible characters and
 * punctuation.
 */
function extractKey(text) {
  const [, linked] = text.split('#key=')
  const key = (linked === undefined ? text : decode(linked).split('/ca=')[0]).replace(/[^ -~]/g, '').trim()
  const generated = text => /^cm_[\w-]{43}(?![\w-])/.exec(text)?.[0]
  return generated(key) ?? generated(key.replace(/[ <>]/g, '')) ?? key // other text may follow, or a mail may wrap it
}

/** What the form shows after a click on a sign-in link, which ends at the space before the API key. */
export const incompleteLink = 'Paste the whole sign-in link, including the part after the space'

const isLoopback = /^(127(\.\d+){3}|\[::1\]|(.+\.)?localhost)$/.test(location.hostname)

/** Returns the API key in the address, which may be empty, and removes it from there. */
export function takeLinkedKey() {
  const apiKey = extractKey(location.hash)
  history.replaceState(null, '', '#/') // the browser has already recorded the visit
  if (apiKey && !isLoopback) tabStorage.keyInHistory = 'yes' // signing in may reload the page
  return apiKey
}

/** Warns once if this tab was opened with an API key in its address. */
export function warnAboutHistory() {
  if (!tabStorage.keyInHistory) return
  delete tabStorage.keyInHistory
  lastingToast('The address that you opened has put an API key into this browser’s history. ',
    'Delete that entry, or have the API key rotated.')
}

/** Covers the current view, which keeps its state. */
function cover(form) {
  closeDialog()
  document.body.classList.add('signed-out')
  document.body.append(h('main', {id: 'signin'}, form))
}

export function hideSignIn() {
  $('signin')?.remove()
  document.body.classList.remove('signed-out')
}

/**
 * Shows the sign-in form with an optional error. onKey receives the API key that the user provides.
 */
export function showSignIn(error, onKey) {
  const isTruncated = state.apiKey !== acceptedKey && /^cm_[\w-]{0,42}$/.test(state.apiKey)
  if (error && isTruncated) error += '. The key looks truncated, so copy it again in full'
  if ($('signin')) return $('signin-error') && fill($('signin-error'), error)

  const input = h('input.mono', {type: 'password', autocomplete: 'current-password', required: true})
  const providers = h('div.stack')
  const onsubmit = event => {
    event.preventDefault()
    onKey(extractKey(input.value))
  }
  cover(h('form', {onsubmit, oninput: () => fill($('signin-error'))}, h('img', {src: 'console/icon.svg', alt: ''}),
    h('h1', 'Sign in to Confman'), providers,
    field('API key', input), h('p.error', {id: 'signin-error', role: 'alert'}, error), submitButton('Sign in'),
    h('p.hint', 'Paste the API key or the whole sign-in link from your administrator. ',
      'If you just started this server, the admin API key is in ', mono('data/node1/admin.key'), '.')))
  input.focus()
  listProviders(providers)
  requestKeyFromOpener(onKey)
}

/** Forgets the login that the device stores, and the choice to store it. */
function forgetStoredLogin() {
  delete deviceStorage.apiKey
  delete deviceStorage.stays
}

// The device records when each API key was last signed out, and a tab remembers that record from when
// it signed in. Unlike a message, this also reaches a tab that is discarded, or shows another site.
// The record's name has a 16-bit checksum, which does not identify the API key.
const signOutRecord = apiKey =>
  'signed out ' + [...apiKey].reduce((sum, character) => (sum * 31 + character.codePointAt(0)) % 65521, 0)
const lastSignOut = apiKey => deviceStorage[signOutRecord(apiKey)] ?? ''

/** Reports whether another tab has signed out of this tab's login. */
const isSignedOutElsewhere = () =>
  !!tabStorage.apiKey && lastSignOut(tabStorage.apiKey) !== (tabStorage.lastSignOut ?? '')

let acceptedKey = '' // the last that a node has accepted, also before a reload

/**
 * Removes the current API key from storage, because the node has rejected it. If it used to work, this
 * returns what to tell the user, who has not mistyped it.
 */
export function dropRejectedLogin() {
  const {apiKey} = state
  if (tabStorage.apiKey === apiKey) delete tabStorage.apiKey // unlike a sign-out, this keeps unsaved changes
  if (deviceStorage.apiKey === apiKey) forgetStoredLogin()
  return apiKey && apiKey === acceptedKey && (apiKey.startsWith('cm_login_')
    ? 'Your login has expired or been revoked. Sign in again'
    : 'Your API key has been revoked or replaced, or has expired. Ask an admin for a new one')
}

/** Keeps the current login for this tab. A new one ends any other that the device stores. */
export function keepLogin() {
  acceptedKey = state.apiKey
  if (state.apiKey === tabStorage.apiKey) return
  if (deviceStorage.stays === 'yes' && deviceStorage.apiKey !== state.apiKey) forgetStoredLogin()
  tabStorage.apiKey = state.apiKey
  tabStorage.lastSignOut = lastSignOut(state.apiKey)
}

if (isSignedOutElsewhere()) state.apiKey = tabStorage.apiKey = ''
else if (state.apiKey) keepLogin() // a new tab starts with the device's
for (const type of ['storage', 'pageshow', 'visibilitychange']) {
  addEventListener(type, () => isSignedOutElsewhere() && leave())
}

/** Ends the login in every tab that has it. */
function announceSignOut() {
  forgetStoredLogin()
  deviceStorage[signOutRecord(state.apiKey)] = String(Date.now())
  tabStorage.apiKey = ''
}

/** Ends the login in this tab, and in those on other nodes that share it. */
function leave() {
  for (const [tab, targetOrigin] of linkedTabs) tab.postMessage({signedOut: state.apiKey}, {targetOrigin})
  state.apiKey = tabStorage.apiKey = ''
  window.opener = null // or the sign-in form would ask it for an API key
  closeDialog()
  document.body.classList.add('signed-out')
  location.reload() // stops all requests
  setTimeout(emit, 1000, 'unauthorized') // the user has declined the reload, to keep unsaved edits
}

/** Forgets the API key in every tab and, if it is an SSO session, ends it on the server. */
export async function signOut() {
  announceSignOut()
  try {
    if (state.apiKey.startsWith('cm_login_')) await send({method: 'DELETE', path: '/login'}, quiet)
  } catch ({status, detail}) {
    if (status !== 401) {
      alert(`You are signed out of this browser, but the session may stay valid until it expires: ${detail}`)
    }
  }
  leave()
}

/** Fills box with a button for each SSO provider. */
async function listProviders(box) {
  const response = await send({path: '/login'}, quiet).catch(() => null)
  fill(box, response?.body.issuers.map(name => button('Sign in with ' + name, () => startSSO(response.body.url, name))))
}

/**
 * Redirects to an identity provider. Only the tab that holds the PKCE verifier can redeem the
 * resulting code.
 */
async function startSSO(url, issuer) {
  const home = new URL(url + '/').href
  // The login returns there, and storage is per origin.
  if (home !== new URL('.', location.href).href) return location.assign(home)
  if (!crypto.subtle) throw problem({detail: 'SSO requires HTTPS'})
  if (!(tabStorage instanceof Storage)) {
    throw problem({detail: 'SSO requires browser storage. Allow it, or sign in with an API key'})
  }
  const base64url = bytes =>
    btoa(String.fromCharCode(...new Uint8Array(bytes))).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '')
  const verifier = base64url(crypto.getRandomValues(new Uint8Array(32)))
  const challenge = base64url(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(verifier)))
  tabStorage.login = JSON.stringify({verifier, challenge, from: location.hash})
  location.assign('login?' + new URLSearchParams({challenge, issuer}))
}

/**
 * Completes an SSO login, removes its code from the URL, and returns {key, warning}. If this tab
 * did not start the login, either the CLI or a phishing link did, so it asks the user and returns
 * null.
 */
export async function finishSSO() {
  const {code, challenge, actor, until} = Object.fromEntries(new URLSearchParams(location.hash.split('?')[1]))
  const started = JSON.parse(tabStorage.login || '{}'), isOwn = !!started.challenge && challenge === started.challenge
  history.replaceState(null, '', isOwn && started.from || '#/')
  if (!isOwn) {
    confirmCLILogin(code, actor, new Date(until))
    return null
  }
  delete tabStorage.login
  return (await send({method: 'POST', path: '/login', body: {code, verifier: started.verifier}}, quiet)).body
}

function confirmCLILogin(code, actor, until) {
  const isToday = until.toDateString() === new Date().toDateString(), time = {hour: '2-digit', minute: '2-digit'}
  const end = until.toLocaleString('en-GB', isToday ? time : {day: 'numeric', month: 'short', ...time})
  const showCode = () => fill(form, h('h1', 'Paste this code in your terminal'), codeBlock(code, 'code'),
    h('p.hint', 'The code expires in a few minutes. You can close this page after pasting it.'))
  const form = h('form', h('h1', `Authorize the CLI as ${actor} until ${end}?`),
    h('p', 'Continue only if you just ran ', mono('confman login'), '.'),
    button('Show code', showCode, {kind: 'primary'}), button('Cancel', () => location.reload()))
  cover(form)
}

export const originOf = ({address, apiPort}) =>
  new URL(`${location.protocol}//${address.includes(':') ? `[${address}]` : address}:${apiPort}`).origin

// A tab opened on another node asks its opener for the API key, and accepts it only from a cluster
// member. Nodes may run different versions, so this message must not change.
const keyRequest = 'Which API key?'
const isMember = (nodes, origin) => nodes.some(node => originOf(node) === origin)
const linkedTabs = new Map() // the origin of each tab that has given or received the API key

addEventListener('message', ({source, origin, data}) => {
  if (data === keyRequest && isMember(state.cluster.nodes, origin)) {
    source.postMessage({apiKey: state.apiKey}, {targetOrigin: origin})
    linkedTabs.set(source, origin)
  } else if (state.apiKey && data?.signedOut === state.apiKey) { // storage is per origin
    announceSignOut()
    leave()
  }
})

function requestKeyFromOpener(onKey) {
  if (!opener) return
  addEventListener('message', async ({source, origin, data}) => {
    if (source !== opener || !data?.apiKey || state.me.role) return
    const response = await fetch('api/v1/cluster', {headers: {'X-API-Key': data.apiKey}})
    if (!response.ok || !isMember((await response.json()).nodes, origin)) return
    linkedTabs.set(source, origin)
    onKey(data.apiKey)
  })
  opener.postMessage(keyRequest, '*')
}
