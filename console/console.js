// The web UI is a single-page client of the HTTP API. The URL fragment mirrors the API path, as in
// #/checkout@1187/db/pool/max.
//
// This is the entry point. A module may import only the modules listed below it:
//   console.js       startup
//   keyboard.js      keyboard shortcuts
//   shell.js         navigation, the search field and notices
//   help.js          the account and help dialog
//   signin.js        signing in and out
// Views:
//   home.js          the list of services
//   service.js       the matrix of a service's environments
//   namespace.js     the table of a namespace
//   setting.js       the side panel of one setting
//   history.js       the audit log
//   applications.js  the applications of a namespace
//   variables.js     the merged variables of some layers
//   sharing.js       sharing rules, recipients, readers, and secrets that need attention
//   compare.js       comparing namespaces and revisions
//   search.js        search across namespaces
//   proposal.js      one proposal, and approving or rejecting it
//   cluster.js       the status of the nodes
//   access.js        API keys
//   revoke.js        revoking an API key, and the checklist that follows
//   promote.js       promoting settings to another environment
//   proposals.js     the list of open proposals
//   tables.js        parts that several views share
//   import.js        importing a file
//   export.js        file formats and export
//   timeline.js      time travel
//   readers.js       rendering who has read what
//   changes.js       rendering audit events
// Writing:
//   editor.js        the form that edits a value
//   actions.js       create, rename, copy, delete, undo, restore and redact
//   drafts.js        saving change sets, and their conflicts
//   preview.js       getting the rows of a review from a dry run
//   review.js        reviewing and sending a write
//   impact.js        the part of a review about running applications
//   progress.js      following the rollout of a saved change
//   failures.js      polling all rollouts, and rendering outages and those that have stopped
//   status.js        the health of instances and the state of their rollout
//   verdict.js       the leader's verdict on a group, in words and as a progress bar
//   programs.js      the instances that a change affects
//   rollout.js       tallying the instances that the leader does not judge, shared with the CLI
//   secrets.js       recipients, and describing secrets
//   rules.js         validation rules
// Infrastructure:
//   router.js        URLs and switching views
//   store.js         loading data and keeping it current
//   api.js           the API client and the request bar
//   messages.js      the server's messages in the terms of the web UI
//   diff.js          diffs and three-way merge
//   duration.js      the duration picker for temporary changes
//   textarea.js      a text area for values of any size
//   components.js    buttons, badges, tables and dialogs
//   time.js          parsing times and durations
//   password.js      detecting values that look like passwords
//   patterns.js      the patterns of password detection, shared with the CLI
//   changeset.js     unsaved changes
//   state.js         shared state and permissions
//   format.js        formatting numbers, times and text
//   services.js      conventions for services, environments and secrets
//   dom.js           DOM helpers
//   browser.js       the check for a browser that is too old
import {onKeyDown, ignoreComposition} from './keyboard.js'
import {startShell} from './shell.js'
import {takeLinkedKey, warnAboutHistory, incompleteLink, showSignIn, hideSignIn, keepLogin, dropRejectedLogin,
  finishSSO} from './signin.js'
import {homeView} from './home.js'
import {serviceView} from './service.js'
import {namespaceView} from './namespace.js'
import {clusterView} from './cluster.js'
import {proposalsView} from './proposals.js'
import {pollFailures} from './failures.js'
import {views, navigate} from './router.js'
import {resync, connect, disconnect, pollStatus, isRedaction} from './store.js'
import {send} from './api.js'
import {toast, showError} from './components.js'
import {claimTab} from './changeset.js'
import {state, on, emit} from './state.js'
import {$, fill, lazy} from './dom.js'
import {isSupported} from './browser.js'

const {settingView} = lazy('./setting.js')
const {historyView} = lazy('./history.js')
const {applicationsView} = lazy('./applications.js')
const {variablesView} = lazy('./variables.js')
const {sharingView, secretsView} = lazy('./sharing.js')
const {compareView} = lazy('./compare.js')
const {searchView} = lazy('./search.js')
const {proposalView} = lazy('./proposal.js')
const {accessView} = lazy('./access.js')
const {checklistView} = lazy('./revoke.js')
const {importView} = lazy('./import.js')

Object.assign(views, {
  home: homeView, service: serviceView, namespace: namespaceView, setting: settingView, history: historyView,
  compare: compareView, search: searchView, cluster: clusterView, access: accessView, import: importView,
  applications: applicationsView, variables: variablesView, sharing: sharingView, secrets: secretsView,
  proposals: proposalsView, proposal: proposalView, checklist: checklistView,
})

const isSignedIn = () => !!state.apiKey && !!state.me.role && !$('signin')

function signIn(apiKey) {
  state.apiKey = apiKey
  return start()
}

async function start() {
  if (!isSupported) return
  const isLink = location.hash.startsWith('#key=')
  if (isLink) state.apiKey = takeLinkedKey()
  if (location.hash.startsWith('#signed-in?')) {
    try {
      const login = await finishSSO()
      if (!login) return // waiting for the user to approve a CLI login
      state.apiKey = login.key
      if (login.warning) toast(login.warning)
    } catch (error) {
      return showSignIn(error.detail, signIn)
    }
  }
  if (!state.apiKey) {
    disconnect()
    return showSignIn(isLink || $('signin') ? incompleteLink : null, signIn)
  }

  try {
    const [whoami] = await Promise.all([send({path: '/whoami'}), resync()])
    state.me = whoami.body
  } catch (error) {
    if (error.status === undefined || error.status === 401 || $('signin')) throw error // shown in the sign-in form
    showError(error.detail)
    return setTimeout(start, 2000)
  }
  keepLogin()
  if (!claimTab(state.me.actor)) return location.reload()
  hideSignIn()
  warnAboutHistory()
  emit('status')
  await navigate({force: true})
  setTimeout(finishLoading, 100) // after the first view has painted
}

/** Loads all remaining modules now, so that the web UI keeps working if the node goes down. */
function finishLoading() {
  poll()
  const modules = [
    'setting', 'history', 'applications', 'variables', 'sharing', 'compare', 'search', 'import', 'promote', 'help',
    'proposal', 'revoke',
  ]
  for (const name of modules) import(`./${name}.js`)
}

function poll() {
  pollStatus()
  pollFailures()
}

on('unauthorized', detail => {
  disconnect()
  showSignIn(detail && (dropRejectedLogin() || detail), signIn)
})
on('reload', () => navigate({force: true}))
on('changes', events => { // a past revision may hold a value that has just been redacted
  if (state.route.when && events.some(event => isRedaction(event) && event.namespace === state.route.ns)) emit('reload')
})

// Report API errors that no caller handled.
addEventListener('unhandledrejection', event => {
  const {status, detail, name} = event.reason
  if (status === undefined && name !== 'AbortError') return
  event.preventDefault()
  if (!detail || status === 401) return
  if ($('signin-error')) fill($('signin-error'), detail)
  else showError(detail)
})

addEventListener('hashchange', () => location.hash.startsWith('#key=') ? start() : isSignedIn() && navigate())
addEventListener('keydown', ignoreComposition, {capture: true})
addEventListener('keydown', onKeyDown)

addEventListener('visibilitychange', () => { // all tabs share six connections to a node
  if (document.hidden || !isSignedIn()) return disconnect()
  poll()
  connect()
})
setInterval(() => !document.hidden && isSignedIn() && poll(), 5000)

startShell()
start()
