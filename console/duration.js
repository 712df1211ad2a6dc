import {button} from './components.js'
import {isDuration, secondsUntil} from './time.js'
import {shortDate, clockTime, exactDuration} from './format.js'
import {h} from './dom.js'

const maxSeconds = 30 * 86400

/**
 * Creates the picker that makes a change temporary. In the result, revert is the API parameter,
 * such as 90m, or '' for a permanent change, which isRequired rules out. Call update when isProposal
 * changes.
 */
export function durationPicker(initial = '', onChange, isProposal, isRequired) {
  let enteredAt
  const input = h('input', {value: initial, 'aria-label': 'Custom duration', oninput})
  const presets = [...isRequired ? [] : [''], '15 min', '1 h']
    .map(text => button(text || 'Permanent', () => { input.value = text; oninput() }))
  const note = h('p.hint', {role: 'status'})
  const seconds = () => picker.text && secondsUntil(picker.text, enteredAt)

  const picker = {
    element: h('div.field', {role: 'group', 'aria-label': 'Duration'},
      h('span', 'Duration'), h('div.row', h('div.segmented', presets), input), note),
    input, update,
    get text() { return input.value.trim() },
    get error() {
      if (isRequired && !this.text) return 'Choose a duration'
      if (Number.isNaN(seconds())) return 'Enter a duration such as 30 min, 2 h, until 18:00 or until monday 8:00'
      if (isProposal() && seconds() && !isDuration(this.text)) return 'Enter a duration. It counts from the approval'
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
    input.placeholder = isProposal() ? '30 min, 2 h' : '30 min, until 18:00'
    const when = () => isProposal() ? exactDuration(seconds()) + ' after the approval'
      : deadline(new Date(Date.now() + seconds() * 1000))
    note.textContent = picker.error || (seconds() && 'Reverts automatically ' + when())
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
