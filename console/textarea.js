// A text area for a value of any size. A browser takes seconds to lay out a megabyte, so the field holds
// one part of a large value, and a marker in the place of the text on each side. A marker is ordinary
// text, so whatever selects, deletes or restores it does the same to all that it stands for.

import {button} from './components.js'
import {byteSize} from './format.js'
import {h, fill} from './dom.js'

const partSize = 32768 // characters; a masked line, or thousands of short ones, is slow to lay out

export const normalize = text => text.replace(/\r\n?/g, '\n') // as a text area does

/** The invisible character keeps a value from containing its own marker. */
const markerOf = (text, side) => text && `⋯\u2063 ${byteSize(text)} ${side} ⋯`

/** @type {(value: string, oninput: () => void) => {element: any, field: HTMLTextAreaElement, value: string}} */
export function largeTextArea(value, oninput) {
  let whole = '', shown = '' // the value, and the text of the field
  let folds = new Map() // by marker, the text that it stands for
  let partStart = 0, tailSize = 0
  let assigned = '', canRedo = false // the text at which Undo ends, and whether it has been used since
  const expand = text => [...folds].reduce((text, [marker, hidden]) => text.replaceAll(marker, () => hidden), text)

  const field = h('textarea', {
    'aria-label': 'Value', oncopy: copy, oncut: copy,
    onbeforeinput(event) { // the field must never hold a large text
      if (!['insertFromPaste', 'insertText'].includes(event.inputType) || !(event.data?.length > partSize)) return
      event.preventDefault()
      const start = shown.slice(0, field.selectionStart) + normalize(event.data)
      if (accept(start + shown.slice(field.selectionEnd), start.length)) {
        field.dispatchEvent(new InputEvent('input', {bubbles: true}))
      }
    },
    oninput({inputType}) {
      // The browser keeps its steps from before the text was last assigned, and would apply them to this one.
      const isStale = inputType === 'historyUndo' ? shown === assigned : inputType === 'historyRedo' && !canRedo
      canRedo ||= inputType === 'historyUndo'
      if (isStale) assign(shown)
      else if (field.value === shown || accept(field.value, field.selectionEnd)) oninput()
    },
  })
  const status = h('span.hint', {role: 'status'})
  const query = h('input', {
    type: 'search', placeholder: 'Find in value', 'aria-label': 'Find in value',
    onkeydown(event) {
      if (event.key !== 'Enter' || event.ctrlKey || event.metaKey) return
      event.preventDefault() // the field may be inside the form of a dialog
      find()
    },
  })
  const parts = h('div.row', query, button('Find next', find),
    button('Previous part', () => show(partStart - partSize)),
    button('Next part', () => tailSize && show(whole.length - tailSize)), status)

  function assign(text) {
    field.value = shown = assigned = text
    canRedo = false
  }

  /** Shows the part that starts near an offset, and returns how far the field's offsets are ahead of the value's. */
  function show(from) {
    const start = whole.length > partSize ? lineStart(whole, from) : 0, end = lineStart(whole, start + partSize)
    const before = whole.slice(0, start), after = whole.slice(end)
    const head = before && markerOf(before, 'above') + '\n', tail = markerOf(after, 'below')
    folds = new Map([[head, before], [tail, after]])
    folds.delete('')
    partStart = start
    tailSize = after.length
    assign(head + whole.slice(start, end) + tail)
    drawParts()
    return head.length - start
  }

  function drawParts() {
    parts.hidden = ![...folds.keys()].some(marker => shown.includes(marker))
    field.classList.toggle('large', !parts.hidden)
    fill(status, 'One part is shown. Select all to replace, copy or delete the whole value.')
  }

  /** Selects a range of the value. */
  function reveal(start, end) {
    const shift = show(start - partSize / 2)
    field.setSelectionRange(start + shift, end + shift)
    const line = field.scrollHeight / lineCount(shown)
    field.scrollTop = line * lineCount(shown.slice(0, start + shift)) - field.clientHeight / 2
  }

  /** Takes the field's next text and cursor, and reports whether it did. It refuses to change half of a marker. */
  function accept(text, cursor) {
    const [start, end] = folds.size ? changedRange(shown, text) : []
    const splits = marker => {
      const from = shown.indexOf(marker), to = from + marker.length
      return from >= 0 && !text.includes(marker) && [start, end].some(offset => from < offset && offset < to)
    }
    if ([...folds.keys()].some(splits)) {
      assign(shown)
      field.setSelectionRange(start, start)
      fill(status, 'The marker stands for text that is not shown, so it can only be deleted as a whole.')
      return false
    }
    whole = expand(text)
    if (text === field.value && text.length <= 1.5 * partSize) {
      shown = text
      drawParts()
    } else {
      const offset = expand(text.slice(0, cursor)).length
      reveal(offset, offset)
    }
    return true
  }

  function find() {
    if (!query.value) return query.focus()
    const next = whole.indexOf(query.value, expand(shown.slice(0, field.selectionEnd)).length)
    const found = next < 0 ? whole.indexOf(query.value) : next
    if (found < 0) return fill(status, 'Not found')
    field.focus()
    reveal(found, found + query.value.length)
  }

  /** Copies or cuts the selection. The browser would copy a marker, or the dots that mask a secret. */
  function copy(event) {
    const selected = shown.slice(field.selectionStart, field.selectionEnd)
    if (!selected || parts.hidden && !field.matches('[data-secret]')) return
    event.preventDefault()
    event.clipboardData.setData('text/plain', expand(selected))
    if (event.type === 'cut') document.execCommand('delete') // unlike an assignment, this can be undone
  }

  const area = {
    element: [field, parts], field,
    get value() { return whole },
    set value(text) {
      whole = normalize(text)
      show(0)
      if (!parts.hidden) field.setSelectionRange(0, 0)
    },
  }
  area.value = value
  return area
}

const lineCount = text => text.split('\n').length

/** Returns the start and the end of the text that an edit has replaced. */
function changedRange(before, after) {
  const limit = Math.min(before.length, after.length)
  let start = 0, kept = 0
  while (start < limit && before[start] === after[start]) start++
  while (start + kept < limit && before.at(-1 - kept) === after.at(-1 - kept)) kept++
  return [start, before.length - kept]
}

// lineStart returns the start of the line that contains offset. It splits a very long line, but
// never a surrogate pair.
function lineStart(text, offset) {
  if (offset <= 0) return 0
  if (offset >= text.length) return text.length
  const line = text.lastIndexOf('\n', offset - 1) + 1
  if (offset - line < partSize / 4) return line
  return /[\uDC00-\uDFFF]/.test(text[offset]) ? offset + 1 : offset
}
