import {background, send, problem} from './api.js'
import {apiKey, tabStorage, deviceStorage, set} from './state.js'
import {h, button, copy, mono} from './dom.js'

// offerLogins fills box with a button for each SSO provider. Older nodes do not support SSO.
export async function offerLogins(box) {
  let at
  try { at = (await send({path: '/login'}, background)).body } catch { return }
  box.replaceChildren(...at.issuers.map(name => button('Sign in with ' + name, () => signInAt(at.url, name), {kind: 'main'})))
}

// signInAt redirects to an identity provider. Only the tab that holds the PKCE verifier can redeem
// the resulting code.
async function signInAt(url, issuer) {
  const home = new URL(url + '/').href
  if (home !== new URL('.', location).href) return location.assign(home) // the login returns there, and storage is per origin
  if (!crypto.subtle) throw problem({detail: 'SSO requires HTTPS'})
  if (!(tabStorage instanceof Storage)) throw problem({detail: 'SSO requires browser storage. Allow it, or sign in with an API key'})
  const encoded = bytes => btoa(String.fromCharCode(...new Uint8Array(bytes))).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '')
  const verifier = encoded(crypto.getRandomValues(new Uint8Array(32)))
  const challenge = encoded(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(verifier)))
  tabStorage.login = JSON.stringify({verifier, challenge, from: location.hash})
  location.assign('login?' + new URLSearchParams({challenge, issuer}))
}

// comeBack completes an SSO login and removes its code from the URL. It returns a truthy value if
// the tab now has an API key. If this tab did not start the login, either the CLI or a phishing
// link did, so the user must confirm.
export async function comeBack() {
  const {code, challenge, actor, until} = Object.fromEntries(new URLSearchParams(location.hash.split('?')[1]))
  const begun = JSON.parse(tabStorage.login || '{}'), isOwn = !!begun.challenge && challenge === begun.challenge
  history.replaceState(null, '', isOwn && begun.from || '#/')
  if (!isOwn) return askForTerminal(code, actor, new Date(until))
  delete tabStorage.login
  const {body} = await send({method: 'POST', path: '/login', body: {code, verifier: begun.verifier}}, background)
  set({apiKey: body.key})
  return body
}

// signOut forgets the API key and, if it is an SSO session, ends it on the server.
export async function signOut() {
  tabStorage.apiKey = ''
  delete deviceStorage.apiKey
  delete deviceStorage.stays
  if (apiKey.startsWith('cm_login_')) {
    try { await send({method: 'DELETE', path: '/login'}, background) } catch (error) {
      if (error.status !== 401) alert(`You are signed out of this browser, but the session may stay valid until it expires: ${error.detail}`)
    }
  }
  location.reload() // stops all authenticated requests
}

function askForTerminal(code, actor, until) {
  const isToday = until.toDateString() === new Date().toDateString(), time = {hour: '2-digit', minute: '2-digit'}
  const end = until.toLocaleString('en-GB', isToday ? time : {day: 'numeric', month: 'short', ...time})
  const box = h('form', h('h1', `Authorize the CLI as ${actor} until ${end}?`), h('p', 'Continue only if you just ran ', mono('confman login'), '.'),
    h('div.acts', button('Show code', show, {kind: 'main'}), button('Cancel', () => location.reload())))
  function show() {
    box.replaceChildren(h('h1', 'Paste this code in your terminal'), h('pre.value-box', {tabindex: 0, 'aria-label': 'Code'}, code),
      h('div.acts', button('Copy', () => copy(code), {kind: 'main'})), h('p.soft', 'The code expires in a few minutes. You can close this page after pasting it.'))
  }
  document.body.classList.add('out')
  document.body.append(h('main', {id: 'enter'}, box))
}
