import {deviceStorage, canWrite} from './state.js'
import {$, h, button, mono} from './dom.js'
import {signOut} from './login.js'

// Help topics as [name, description, ...shortcuts]. The second list requires write access.
const reading = [
  ['Search', 'Type part of a name, value or comment in the search box.', '/'],
  ['Time travel', 'Enter a time such as yesterday or 9:00 in "As of", or click a revision on the timeline.', '@', '[', ']'],
  ['Compare', 'Compare a namespace with another one or with an earlier revision.', 'c'],
]
const writing = [
  ['Edit', 'Open a setting and click Edit. You review the diff before saving.', 'e', 'Ctrl ↵'],
  ['Auto-revert', 'Choose a duration before you save, and the change reverts automatically.'],
  ['Undo', 'Click Undo in the history. Settings that have been modified since are left alone.'],
  ['Create', 'Click New. To import several settings, paste them as NAME=VALUE lines.', 'n'],
]

export const singleKeys = () => deviceStorage.keys !== 'off'

// The request bar is hidden unless the user enables it.
const drawLine = () => { $('line').hidden = deviceStorage.requests !== 'on' }
drawLine()

export function showHelp() {
  const close = () => $('help').close()
  const choice = (name, isOn, text) => {
    const box = h('input', {type: 'checkbox', checked: isOn, onchange: () => { deviceStorage[name] = box.checked ? 'on' : 'off'; drawLine() }})
    return h('p', h('label', box, text))
  }
  const row = ([job, text, ...keys]) => [h('dt', job), h('dd', text, ' ', keys.map(key => [h('kbd', key), ' ']))]
  $('help').replaceChildren(h('h2', 'Help'), h('dl', [...reading, ...canWrite() ? writing : []].map(row)),
    choice('keys', singleKeys(), ['Enable single-key shortcuts, such as ', mono('e')]),
    choice('requests', !$('line').hidden, ['Show API requests (', mono('y'), ' copies the latest as curl)']),
    h('div.acts', button('Close', close, {kind: 'main'}), h('a.button.plain', {href: '#/-/keys', onclick: close}, 'API keys'),
      h('a.button.plain', {href: '#/-/cluster', onclick: close}, 'Cluster'), button('Sign out', signOut, {kind: 'plain'})))
  $('help').showModal()
}
