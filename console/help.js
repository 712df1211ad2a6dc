// The account dialog: permissions, preferences, keyboard shortcuts and sign-out.

import {describeAccess} from './access.js'
import {signOut} from './signin.js'
import {button, openDialog, submitButton} from './components.js'
import {state, deviceStorage, hasSingleKeyShortcuts} from './state.js'
import {$, h} from './dom.js'

const shortcuts = [
  ['Search everything, or filter this page', '/', 'f'],
  ['Next or previous row', 'j', 'k', '↓', '↑'],
  ['Open the row', 'Enter', 'e'],
  ['Select the row, act on the selection', 'x', 'a'],
  ['New setting, compare', 'n', 'c'],
  ['Review, then save', 'Ctrl+Enter'],
  ['Close or go back', 'Esc'],
  ['Enter a time, earlier, later', '@', '[', ']'],
  ['Copy the last request as curl', 'y'],
]

const applyPreferences = () => { $('request').hidden = deviceStorage.requests !== 'on' }
applyPreferences()

function preference(name, checked, label) {
  const onchange = ({target}) => {
    deviceStorage[name] = target.checked ? 'on' : 'off'
    applyPreferences()
  }
  return h('label.inline', h('input', {type: 'checkbox', checked, onchange}), label)
}

export const showHelp = () => openDialog({
  title: 'Signed in as ' + state.me.actor,
  body: [
    h('div', describeAccess(state.me)),
    h('h3', 'Keyboard shortcuts'),
    h('dl.shortcuts', shortcuts.map(([action, ...keys]) => [h('dt', action), h('dd', keys.map(key => h('kbd', key)))])),
    h('h3', 'Preferences'),
    h('div.columns', preference('keys', hasSingleKeyShortcuts(), 'Enable single-key shortcuts'),
      preference('requests', !$('request').hidden, 'Show API requests')),
  ],
  actions: [button('Sign out', signOut), submitButton('Close')],
})
