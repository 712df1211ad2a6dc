import {button} from './components.js'
import {secondsUntil} from './time.js'
import {shortDate, clockTime} from './format.js'
import {h} from './dom.js'

const maxSeconds = 30 * 86400

/**
 * Creates the picker that makes a change temporary. In the result, revert is the API parameter,
 * such as 90m, or '' for a permanent change.
 */
export function durationPicker(initial = '', onChange) {
  let enteredAt
  const input = h('input', {
    value: initial, placeholder: '30 min, until 18:00', 'aria-label': 'Custom duration', autocomplete: 'off',
    oninput,
  })
  const presets = ['', '15 min', '1 h']
    .map(text => button(text || 'Permanent', () => { input.value = text; oninput() }))
  const note = h('p.hint', {role: 'status'})
  const seconds = () => picker.text && secondsUntil(picker.text, enteredAt)

  const picker = {
    element: h('div.field', {role: 'group', 'aria-label': 'Duration'},
      h('span', 'Duration'), h('div.row', h('div.segmented', presets), input), note),
    input,
    get text() { return input.value.trim() },
    get error() {
      if (Number.isNaN(seconds())) return 'Enter a duration such as 30 min, 2 h, until 18:00 or until monday 8:00'
      return seconds() > maxSeconds ? 'The maximum is 30 days' : ''
    },
    get revert() {
      const n = this.error ? 0 : seconds()
      return !n ? '' : n % 60 ? n + 's' : n / 60 + 'm'
    },
  }

  function oninput() {
    update()
    onChange()
  }

  function update() {
    enteredAt = new Date()
    note.textContent = picker.error ||
      (seconds() && 'Reverts automatically ' + deadline(new Date(Date.now() + seconds() * 1000)))
    note.classList.toggle('error', !!picker.error)
    for (const preset of presets) preset.ariaPressed = String(preset.textContent === (picker.text || 'Permanent'))
  }
  update()
  return picker
}

function deadline(date) {
  const isToday = date.toDateString() === new Date().toDateString()
  return `${isToday ? '' : `on ${shortDate(date)} `}at ${clockTime(date)}`
}
