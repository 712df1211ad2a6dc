import {button} from './components.js'
import {h} from './dom.js'

const partSize = 65536 // characters in the text area; many more make typing slow

// largeTextArea returns an editor for a value of any size. It shows a large value one part at a
// time, but searches all of it.
export function largeTextArea(value, oninput) {
  let before = '', after = ''
  const field = h('textarea', {'aria-label': 'Value', oninput, oncopy: copyUnmasked, oncut: copyUnmasked})
  const place = h('span.muted', {role: 'status'})
  const whole = () => before + field.value + after

  const show = (from, text = whole()) => {
    const start = lineStart(text, from), end = lineStart(text, start + partSize)
    before = text.slice(0, start)
    field.value = text.slice(start, end)
    after = text.slice(end)
    parts.hidden = text.length <= partSize
    field.classList.toggle('large', !parts.hidden)
    const percent = offset => Math.round(100 * offset / text.length)
    place.textContent = `${percent(start)} to ${percent(end)}% of the value`
  }
  const find = event => {
    event.preventDefault()
    event.stopPropagation() // the editor may be inside the form of a dialog
    const text = whole(), next = text.indexOf(query.value, before.length + field.selectionEnd)
    const found = next < 0 ? text.indexOf(query.value) : next
    if (found < 0) return place.textContent = 'Not found'
    if (found < before.length || found + query.value.length > text.length - after.length) show(found - partSize / 2)
    const start = found - before.length, line = field.scrollHeight / lineCount(field.value)
    field.focus()
    field.setSelectionRange(start, start + query.value.length)
    field.scrollTop = line * lineCount(field.value.slice(0, start)) - field.clientHeight / 2
  }
  const query = h('input', {
    type: 'search', placeholder: 'Find in value', 'aria-label': 'Find in value', required: true,
  })
  const parts = h('form.row', {onsubmit: find}, query, h('button.button', 'Find next'),
    button('Previous part', () => show(before.length - partSize)),
    button('Next part', () => after && show(before.length + field.value.length)), place)

  show(0, value.replace(/\r\n?/g, '\n')) // normalize as a text area does
  return {element: [field, parts], field, get value() { return whole() }, set value(text) { show(0, text) }}
}

/** Copies or cuts the selected text of a secret. The browser would copy the dots that mask it. */
function copyUnmasked(event) {
  const field = event.currentTarget, text = field.value.slice(field.selectionStart, field.selectionEnd)
  if (!text || !field.matches('[data-secret]')) return
  event.preventDefault()
  event.clipboardData.setData('text/plain', text)
  if (event.type === 'cut') document.execCommand('delete') // unlike an assignment, this can be undone
}

const lineCount = text => text.split('\n').length

// lineStart returns the start of the line that contains offset. It splits a very long line, but
// never a surrogate pair.
function lineStart(text, offset) {
  if (offset <= 0) return 0
  if (offset >= text.length) return text.length
  const line = text.lastIndexOf('\n', offset - 1) + 1
  if (offset - line < partSize / 2) return line
  return /[\uDC00-\uDFFF]/.test(text[offset]) ? offset + 1 : offset
}
