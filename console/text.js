import {h, button} from './dom.js'

const most = 65536 // characters in the text area; many more make typing slow

// textBox returns an editor for a value of any size. It shows a large value one part at a time, but
// searches all of it.
export function textBox(value, oninput) {
  let before = '', after = ''
  const field = h('textarea', {spellcheck: 'false', autocapitalize: 'off', 'aria-label': 'Value', oninput}), place = h('span.soft', {role: 'status'})
  const whole = () => before + field.value + after

  const show = (from, text = whole()) => {
    const start = lineAt(text, from), end = lineAt(text, start + most)
    before = text.slice(0, start)
    field.value = text.slice(start, end)
    after = text.slice(end)
    parts.hidden = text.length <= most
    field.className = parts.hidden ? '' : 'large'
    place.textContent = `${Math.round(100 * start / text.length)} to ${Math.round(100 * end / text.length)}% of the value`
  }
  const find = event => {
    event.preventDefault()
    const text = whole(), next = text.indexOf(words.value, before.length + field.selectionEnd), found = next < 0 ? text.indexOf(words.value) : next
    if (found < 0) return place.textContent = 'Not found'
    if (found < before.length || found + words.value.length > text.length - after.length) show(found - most / 2)
    const start = found - before.length, line = field.scrollHeight / linesOf(field.value)
    field.focus()
    field.setSelectionRange(start, start + words.value.length)
    field.scrollTop = line * linesOf(field.value.slice(0, start)) - field.clientHeight / 2
  }
  const words = h('input', {type: 'search', placeholder: 'Find in value', 'aria-label': 'Find in value', required: true})
  const parts = h('form.acts', {onsubmit: find}, words, h('button', 'Find next'),
    button('Previous part', () => show(before.length - most)), button('Next part', () => after && show(before.length + field.value.length)), place)

  show(0, value.replace(/\r\n?/g, '\n')) // normalize as a text area does
  return {box: [field, parts], field, get value() { return whole() }, set value(text) { show(0, text) }}
}

const linesOf = text => text.split('\n').length

// lineAt returns the start of the line that contains offset place. It splits a very long line, but
// never a surrogate pair.
function lineAt(text, place) {
  if (place <= 0) return 0
  if (place >= text.length) return text.length
  const line = text.lastIndexOf('\n', place - 1) + 1
  if (place - line < most / 2) return line
  return /[\uDC00-\uDFFF]/.test(text[place]) ? place + 1 : place
}
