import {secondsUntil} from './moment.js'
import {h, button} from './dom.js'

// howLong returns the duration picker for a temporary change. In the result, box is the element,
// text is the user's input, and revert is the API parameter: 90m, or '' for a permanent change.
export function howLong(typed = '', onchange) {
  const field = h('input', {value: typed, placeholder: '30 min, until 18:00', 'aria-label': 'Custom duration', autocomplete: 'off'})
  const choices = ['', '15 min', '1 h'].map(text => button(text || 'Permanent', () => { field.value = text; tell(); onchange() }))
  const note = h('span', {role: 'status'})
  let written
  const answer = {
    box: h('div.acts', {role: 'group', 'aria-label': 'Duration'}, 'Duration', choices, field, note),
    field,
    get text() { return field.value.trim() },
    get seconds() { return this.text && secondsUntil(this.text, written) },
    get mistake() { return Number.isNaN(this.seconds) ? 'Enter a duration such as 30 min, 2 h, until 18:00 or until monday 8:00' : this.seconds > 30 * 86400 ? 'The maximum is 30 days' : '' },
    get revert() { return !this.mistake && this.seconds && (this.seconds % 60 ? this.seconds + 's' : this.seconds / 60 + 'm') },
  }
  const tell = () => {
    written = new Date()
    const {text, seconds, mistake} = answer
    note.textContent = mistake || (seconds && 'Reverts automatically ' + atTime(new Date(Date.now() + seconds * 1000)))
    note.className = mistake ? 'bad-text' : 'soft'
    for (const choice of choices) choice.ariaPressed = String(choice.textContent === (text || 'Permanent'))
  }
  field.oninput = () => { tell(); onchange() }
  tell()
  return answer
}

function atTime(date) {
  const isToday = date.toDateString() === new Date().toDateString()
  const day = isToday ? '' : 'on ' + date.toLocaleDateString('en', {day: 'numeric', month: 'short'}) + ' '
  return day + 'at ' + date.toLocaleTimeString('en', {timeStyle: 'short', hourCycle: 'h23'})
}
