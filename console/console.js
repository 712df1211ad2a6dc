// The web UI is a single-page client of the HTTP API. The URL fragment mirrors the API path, as in
// #/checkout@1187/db/pool/max. The optional request bar shows the latest request and copies it as a
// curl command.
//
// This is the entry point. A module may import only the modules listed below it:
//   console.js  startup, sign-in and keyboard shortcuts
//   show.js     the home, namespace and setting views
//   changes.js  the history list
//   notices.js  notices and the cluster view
//   compare.js  comparing namespaces and revisions
//   jobs.js     creating, toggling, renaming, copying and deleting settings
//   files.js    import and export
//   keys.js     API keys
//   redact.js   removing past values
//   edit.js     the value editor and conflict resolution
//   review.js   reviewing and saving changes
//   follow.js   routing and live updates
//   search.js   search across namespaces
//   list.js     the list of namespaces or settings
//   frame.js    header, timeline and detail pane
//   help.js     the help dialog
//   login.js    SSO and signing out
//   form.js     validated form fields
//   programs.js rollout status of applications
//   rollout.js  the rules for tallying a rollout, shared with the CLI
//   secret.js   entering and copying secrets
//   api.js      the API client and the request bar
//   diff.js     diffs and three-way merge
//   text.js     a text area for values of any size
//   time.js     the duration picker for temporary changes
//   moment.js   parsing times and durations
//   password.js detecting values that look like passwords
//   patterns.js the patterns of password detection, shared with the CLI
//   state.js    shared state, permissions and URLs
//   dom.js      DOM and formatting helpers
import {showStore, showSpace, showEntry} from './show.js'
import {drawBars, showCluster, askOpener} from './notices.js'
import {showCompare} from './compare.js'
import {startNew, showChoose} from './jobs.js'
import {showUpload} from './files.js'
import {showKeys} from './keys.js'
import {offerLogins, comeBack} from './login.js'
import {showMeanwhile} from './edit.js'
import {route, following, open, refresh, check} from './follow.js'
import {look} from './search.js'
import {shownList, drawRows, pick, visitPicked} from './list.js'
import {mark, drawHead, drawTrail, step} from './frame.js'
import {singleKeys, showHelp} from './help.js'
import {background, send, curl, shown} from './api.js'
import {momentOf} from './moment.js'
import {above, set, tabStorage, deviceStorage, apiKey, me, at, list, writing, canWrite, drafts, unescaped, href, refOf, go} from './state.js'
import {$, h, mono, say, copy} from './dom.js'

addEventListener('keydown', event => {
  const {key, target} = event, modified = event.ctrlKey || event.metaKey || event.altKey
  const typing = /INPUT|TEXTAREA|SELECT/.test(target.tagName) && target.type !== 'checkbox'
  if ($('help').open || $('enter')) return
  if (key === 'Enter' && (event.ctrlKey || event.metaKey)) { event.preventDefault(); return writing?.submit() }
  if (key === 'Escape') return escape(target)
  const by = {ArrowDown: 1, ArrowUp: -1, ...(typing || !singleKeys() ? {} : {j: 1, k: -1})}[key]
  const inList = ['find', 'rows', 'pane'].includes(target.id) || target === document.body || target.classList.contains('row')
  if (by && inList && !writing && !modified) { event.preventDefault(); return pick(by) }
  if (key === 'Enter' && (['find', 'rows'].includes(target.id) || target === document.body && shownList.pick >= 0 && !writing)) return visitPicked()
  if (typing || modified || !singleKeys() || writing && key !== 'y') return
  const does = {
    '/': () => $('find').focus(), '[': () => step(-1), ']': () => step(1), '@': () => $('at').focus(), '?': showHelp, y: () => shown && copy(curl(shown)),
    e: () => $('pane').inert || $('edit')?.click(), n: () => canWrite() && startNew(), c: () => at.ns && go(`#/-/compare/${at.when ? refOf(at) : at.ns + '@-1d'}/${at.ns}`),
  }[key]
  if (does) { event.preventDefault(); does() }
})

// escape backs out one level: from a search, a form, a past revision, a setting or a namespace.
function escape(target) {
  const isSearch = target.type === 'search'
  if (isSearch && target.value) { target.value = ''; return target.dispatchEvent(new Event('input')) }
  if (writing && (isSearch || target.id === 'at')) return target.blur()
  if (writing) return writing.leave()
  if (at.when) return go(href(at.ns, at.key))
  if (at.ns) go(href(at.view || at.key ? at.ns : ''))
  else if (at.view) go('#/')
}

// keyIn extracts the API key from pasted text or a sign-in link, ignoring invisible characters and
// surrounding punctuation.
function keyIn(text) {
  const [, linked] = text.split('#key=')
  const key = (linked === undefined ? text : unescaped(linked).split('/ca=')[0]).replace(/[^ -~]/g, '').trim()
  const [, made] = /^(cm_[\w-]{43})(?![\w-])/.exec(key.replace(/[ <>]/g, '')) || []
  return made || key
}

function signInWith(text) {
  set({apiKey: keyIn(text)})
  return start()
}

// signIn shows the sign-in form on top of the current view, which keeps its state.
function signIn(detail = '') {
  const isCutOff = /^cm_[\w-]{0,42}$/.test(apiKey)
  if (detail && isCutOff) detail += '. The key looks truncated, so copy it again in full'
  if ($('enter')) return $('wrong').textContent = detail
  const field = h('input.mono.grow', {type: 'password', autocomplete: 'current-password', 'aria-label': 'API key', placeholder: 'API key', required: true})
  const onsubmit = event => { event.preventDefault(); signInWith(field.value) }
  const logins = h('div.acts')
  offerLogins(logins)
  document.body.classList.add('out')
  document.body.append(h('main', {id: 'enter'}, h('form', {onsubmit}, h('h1', mark(), 'Confman'), logins, h('div.acts', field, h('button.main', 'Sign in')),
    h('p.bad-text', {id: 'wrong', role: 'alert'}, detail),
    h('p.soft', 'Ask your administrator for an API key.'),
    h('p.soft', 'If you just started this server, the admin API key is in ', mono('data/node1/admin.key'), '.'))))
  field.focus()
  askOpener()
}

async function start() {
  if (location.hash.startsWith('#key=')) { // a sign-in link
    set({apiKey: keyIn(location.hash)})
    history.replaceState(null, '', '#/')
  }
  if (location.hash.startsWith('#signed-in?')) {
    let came
    try { came = await comeBack() } catch (error) { return signIn(error.detail) }
    if (!came) return // waiting for the user to approve a CLI login
    if (came.warning) say(came.warning)
  }
  if (!apiKey) return signIn($('enter') && 'Invalid API key')
  const old = me
  try { set({me: (await send({path: '/whoami'}, background)).body}) } catch (error) {
    if (error.status === 401 || $('enter')) throw error // shown in the sign-in form
    drawHead()
    say(error.detail)
    return setTimeout(start, 2000)
  }
  tabStorage.apiKey = apiKey
  if (deviceStorage.stays === 'yes') deviceStorage.apiKey = apiKey
  $('enter')?.remove()
  document.body.classList.remove('out')
  check()
  if (writing && old.actor === me.actor) return drawHead() // resume the edit that the expired key interrupted
  set({list: {}})
  drawHead()
  await route()
  if (!at.ns && !at.view && !matchMedia('(pointer: coarse)').matches) $('find').focus()
}

// Report API errors that no caller handled.
addEventListener('unhandledrejection', event => {
  const {status, detail, name} = event.reason
  if (status === undefined && name !== 'AbortError') return
  event.preventDefault()
  if (detail && status !== 401) $('wrong') ? $('wrong').textContent = detail : say(detail)
})

addEventListener('hashchange', () => location.hash.startsWith('#key=') ? start() : route())

addEventListener('visibilitychange', async () => { // all tabs share six connections to a node
  if (document.hidden || !me.role) return following.abort()
  check()
  await open()
  refresh(at.key)
})

addEventListener('resize', () => { drawTrail(); if (list.names) drawRows() })
addEventListener('beforeunload', event => { if (drafts.size) event.preventDefault() })
setInterval(() => document.hidden || !me.role || check(), 5000)
$('rows').onscroll = drawRows
$('rows').onclick = () => document.body.classList.remove('finding') // on a phone, even if the row is already open
$('find').oninput = look
$('find').onfocus = () => document.body.classList.toggle('finding', !!shownList.found)
$('new').onclick = startNew

$('at').oninput = $('at').onblur = ({type}) => {
  const isWrong = type === 'input' && momentOf($('at').value) === null
  $('at').setAttribute('aria-invalid', isWrong)
  $('meant').textContent = isWrong ? 'Enter a revision or a time, such as 1h, yesterday, friday 9:00 or 19.12.2026' : ''
}

$('when').onsubmit = event => {
  event.preventDefault()
  const when = momentOf($('at').value)
  if (when === null) return // the field already shows the error
  $('at').blur()
  go(href(at.ns + (when && '@' + when), at.key))
}

Object.assign(above, {
  views: {compare: showCompare, choose: showChoose, upload: showUpload, keys: showKeys, cluster: showCluster},
  showEntry, showSpace, showStore, showMeanwhile, drawBars, signIn, signInWith, route,
})
start()
