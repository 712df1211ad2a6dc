import {button} from './components.js'
import {mayBePassword} from './password.js'
import {changesExpiry, isSealed, isReencryption, readLabel, typeOf} from './services.js'
import {count, describeExpiry, markInvisible, typeName} from './format.js'
import {h} from './dom.js'

// edits returns a shortest edit script from list a to list b, as [op, item] pairs with op ' ', '-'
// or '+'. If that takes more than 1,000 edits, it replaces everything between the common prefix and
// suffix.
function edits(a, b) {
  let start = 0, n = a.length, m = b.length
  while (start < n && start < m && a[start] === b[start]) start++
  while (n > start && m > start && a[n - 1] === b[m - 1]) n--, m--
  const all = (op, items) => items.map(item => [op, item]), before = a.slice(start, n), after = b.slice(start, m)
  return [
    ...all(' ', a.slice(0, start)), ...shortest(before, after) || [...all('-', before), ...all('+', after)],
    ...all(' ', a.slice(n)),
  ]
}

// shortest implements Myers' diff algorithm (1986). Diagonal k holds the positions where a is k
// items ahead of b, and reached holds the furthest index into a on each diagonal after a given
// number of insertions and deletions. It returns null after 1,000 of those.
function shortest(a, b) {
  const n = a.length, m = b.length, limit = Math.min(n + m, 1000), reached = new Int32Array(2 * limit + 3)
  const zero = limit + 1, rounds = []
  const isInsertion = (from, k, steps) => k === -steps || k !== steps && from[zero + k - 1] < from[zero + k + 1]
  for (let steps = 0; steps <= limit; steps++) {
    rounds.push(reached.slice())
    for (let k = -steps + 2 * Math.max(0, steps - m); k <= steps - 2 * Math.max(0, steps - n); k += 2) {
      let i = isInsertion(reached, k, steps) ? reached[zero + k + 1] : reached[zero + k - 1] + 1
      while (i < n && i - k < m && a[i] === b[i - k]) i++
      reached[zero + k] = i
      if (i >= n && i - k >= m) return backtrack(steps)
    }
  }
  return null

  function backtrack(steps) {
    const script = []
    let i = n, j = m
    for (; steps > 0; steps--) {
      const from = rounds[steps], k = i - j, isNew = isInsertion(from, k, steps), next = isNew ? k + 1 : k - 1
      const end = from[zero + next]
      for (; i > end && j > end - next; i--, j--) script.push([' ', a[i - 1]])
      script.push(isNew ? ['+', b[--j]] : ['-', a[--i]])
    }
    while (i > 0) script.push([' ', a[--i]])
    return script.reverse()
  }
}

// merge performs a three-way merge by line. It returns null if the changes overlap.
export function merge(base, mine, theirs) {
  const lines = base.split('\n')
  const hunks = text => {
    const out = []
    let line = 0, open = null
    for (const [op, item] of edits(lines, text.split('\n'))) {
      if (op === ' ') { open = null; line++; continue }
      if (!open) out.push(open = {from: line, to: line, put: []})
      if (op === '+') open.put.push(item); else open.to = ++line
    }
    return out
  }
  // Last first, to keep line numbers valid.
  const all = [...hunks(mine), ...hunks(theirs)].sort((a, b) => b.from - a.from)
  if (all.some((hunk, i) => i > 0 && hunk.to >= all[i - 1].from)) return null
  for (const {from, to, put} of all) lines.splice(from, to - from, ...put)
  return lines.join('\n')
}

/**
 * Gives an edited text, whose lines end in \n, the line endings of the original. Unchanged lines
 * keep their own, and the others get that of the first line.
 */
export function restoreLineEndings(original, edited) {
  if (!original.includes('\r')) return edited
  const endings = original.match(/\r\n?|\n/g), parts = []
  let index = 0 // of the line in the original
  for (const [op, line] of edits(original.split(/\r\n?|\n/), edited.split('\n'))) {
    const ending = op === ' ' && endings[index] || endings[0]
    const wouldFuse = parts.at(-1) === '\r' && line + ending === '\n' // into one CRLF
    if (op !== '-') parts.push(line, wouldFuse ? '\r\n' : ending)
    if (op !== '+') index++
  }
  return parts.slice(0, -1).join('')
}

const maxIndent = 20 // levels; without a limit, the output grows with the square of the depth

// formatJSON pretty-prints JSON. It changes only whitespace, so numbers keep their precision.
export function formatJSON(text) {
  const out = []
  let depth = 0, last = ''
  for (const [token] of text.matchAll(/"(?:\\.|[^"\\])*"?|[{}[\],:]|[^\s{}[\],:"]+/g)) {
    const isFirst = last === '{' || last === '[', closes = token === '}' || token === ']'
    if (closes && depth) depth-- // the history may pass an old value of another type
    if (closes ? !isFirst : isFirst || last === ',') out.push('\n', '  '.repeat(Math.min(depth, maxIndent)))
    out.push(token)
    if (token === '{' || token === '[') depth++
    if (token === ':') out.push(' ')
    last = token
  }
  return out.join('')
}

const isShort = text => text === null || text.length <= 32 && !text.includes('\n')
const shortValue = text => text ? markInvisible(text) : h('span.invisible', {'data-label': 'empty'})
const displayed = entry => !entry ? null : isSealed(entry.value) ? '(secret)' : entry.value

/**
 * Renders the change from one entry to another, where null means absent. Long values appear as a
 * unified diff with three lines of context. With isWhole, it leaves out no changed line. With
 * isCompact, adjacent changed lines share an element.
 */
export function diff(from, to, {isWhole = false, isCompact = false} = {}) {
  if (isReencryption(from?.value, to?.value)) {
    const what = !changesExpiry(from.value, to.value) ? 're-encrypted'
      : 'same value, ' + describeExpiry(readLabel(to.value).expiresAt)
    return h('span.muted', what + ' (unverified)') // a writer can forge a label
  }
  let old = displayed(from), now = displayed(to)
  const [oldType, newType] = [from, to].map(entry => entry && typeOf(entry))
  const retyped = from && to && oldType !== newType &&
    h('span.muted', ` ${typeName(oldType ?? 'another type')} → ${typeName(newType)}`)
  if (to?.isSummary && old?.length > 2000) old = old.slice(0, 2000) + '…' // the rest would take seconds to lay out
  if (isShort(old) && isShort(now) || to?.isSummary) {
    const added = isSealed(to?.value) ? 'added ' : 'new ' // a secret may be a copy of an old one
    return h('span.inline-diff',
      old === null ? h('span.muted', added) : [h('del', shortValue(old)), h('span.muted', ' → ')],
      now === null ? h('span.error', 'deleted') : h('ins', shortValue(now)), retyped)
  }

  const isFlatJSON = [from, to].every(entry => !entry || entry.type === 'json' && !entry.value.includes('\n'))
  if (isFlatJSON && !isWhole) { // formatting would hide a change of whitespace
    old &&= formatJSON(old)
    now &&= formatJSON(now)
  }
  const isSingleLine = !old?.trim().includes('\n') && !now?.trim().includes('\n')
  const script = edits(old?.split('\n') ?? [], now?.split('\n') ?? []), hunks = []
  for (let start = 0, end = 0; start < script.length; start = end) {
    const isSame = script[start][0] === ' '
    while (end < script.length && (script[end][0] === ' ') === isSame) end++
    const hunk = script.slice(start, end)
    const texts = hunk.map(([, line]) => line)
    if (isSame) hunks.push(unchangedLines(texts, start === 0, end === script.length))
    else hunks.push(changedLines(isCompact ? joinLines(hunk) : hunk, isSingleLine))
  }
  const lines = hunks.flat(), limit = isWhole ? Infinity : 2000
  return h('div.diff', !to && h('span.error', 'deleted'), lines.slice(0, limit),
    lines.length > limit && h('span', `⋯ ${count(lines.length - limit, 'more line')}`), retyped)
}

/** Reports whether either side of a change may be a password. */
export const mayLeak = (key, ...entries) =>
  entries.some(entry => entry && !entry.isSummary && !entry.isRedacted && mayBePassword(key, entry.value))

/** Renders a value if it is short and no password. */
export const briefValue = (key, entry) =>
  isShort(displayed(entry)) && !mayLeak(key, entry) && h('span.mono', shortValue(displayed(entry)))

/**
 * Like diff, but a possible password or a very large value appears only on request. label names the
 * change for screen readers.
 */
export function maskedDiff(key, from, to, label = key) {
  const isLarge = (from?.value.length ?? 0) + (to?.value.length ?? 0) > 1e5
  if (!isLarge && !mayLeak(key, from, to)) return diff(from, to)
  const reveal = () => {
    const shown = diff(from, to)
    shown.tabIndex = -1
    mask.replaceWith(shown)
    shown.focus({preventScroll: true})
  }
  const becomesSecret = from && (to?.isSummary || isSealed(to?.value)) // that side has nothing to hide
  const mask = h('span.inline-diff.masked',
    !becomesSecret && h('span.muted', !from ? 'new ' : to ? 'changed ' : 'deleted '),
    isLarge ? button('Show diff', reveal, {kind: 'small', 'aria-label': 'Show diff: ' + label})
      : button('•••••• Show', reveal, {
        kind: 'small', 'aria-label': 'Show value: ' + label,
        title: 'Hidden because it may be a password. It is not encrypted.',
      }),
    becomesSecret && [h('span.muted', ' → '), h('ins', displayed(to))])
  return mask
}

/** Merges the removed lines of a hunk into one, and likewise the added ones. */
const joinLines = hunk =>
  [...Map.groupBy(hunk, ([op]) => op)].map(([op, side]) => [op, side.map(([, line]) => line).join('\n')])

const contextLines = lines => lines.map(line => h('span', line || ' '))

/** Collapses unchanged lines, except for three on each side of a change. */
function unchangedLines(lines, isFirst, isLast) {
  const from = isFirst ? 0 : 3, to = lines.length - (isLast ? 0 : 3)
  if (to - from < 2) return contextLines(lines)
  const expand = () => more.replaceWith(h('span', lines.slice(from, to).join('\n')))
  const more = h('button', {type: 'button', onclick: expand}, `⋯ ${count(to - from, 'unchanged line')}`)
  return [...contextLines(lines.slice(0, from)), more, ...contextLines(lines.slice(to))]
}

/**
 * Renders replaced lines, and highlights the words that differ. Only a single-line value has its
 * indent labelled.
 */
function changedLines(hunk, isSingleLine) {
  const [removed, added] = ['-', '+'].map(side => hunk.filter(([op]) => op === side).map(([, line]) => line))
  const word = new RegExp(String.raw`\w+|\s+|\p{RGI_Emoji}|.`, 'gv') // as a literal, it would slow down startup
  const words = line => line.match(word) || []
  const wordEdits = removed.slice(0, added.length).map((line, i) => {
    if (line.length + added[i].length > 4000) return null
    const script = edits(words(line), words(added[i]))
    const common = script.filter(([op]) => op === ' ').map(([, word]) => word).join('')
    return common.trim().length > 2 ? script : null // unrelated lines are clearer without highlights
  })
  const highlight = (script, side) => script.filter(([op]) => op === ' ' || op === side).map(([op, word], i, all) => {
    const text = markInvisible(word, isSingleLine && i === 0, i === all.length - 1)
    return op === ' ' ? text : h('b', text)
  })
  const plain = line =>
    line ? markInvisible(line, isSingleLine) : h('span.invisible', {'data-label': 'empty line'}, ' ')
  const render = (tag, side) => (line, i) => h(tag, wordEdits[i] ? highlight(wordEdits[i], side) : plain(line))
  return [...removed.map(render('del', '-')), ...added.map(render('ins', '+'))]
}
