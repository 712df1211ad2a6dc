import {h, button, count, visible, exposed, typeName} from './dom.js'

// edits returns a shortest edit script from list a to list b, as [op, item] pairs with op ' ', '-'
// or '+'. If that takes more than 1,000 edits, it replaces everything between the common prefix and
// suffix.
function edits(a, b) {
  let start = 0, n = a.length, m = b.length
  while (start < n && start < m && a[start] === b[start]) start++
  while (n > start && m > start && a[n - 1] === b[m - 1]) n--, m--
  const all = (op, items) => items.map(item => [op, item]), before = a.slice(start, n), after = b.slice(start, m)
  return [...all(' ', a.slice(0, start)), ...shortest(before, after) || [...all('-', before), ...all('+', after)], ...all(' ', a.slice(n))]
}

// shortest implements Myers' diff algorithm (1986). Diagonal k holds the positions where a is k
// items ahead of b, and reached holds the furthest index into a on each diagonal after a given
// number of insertions and deletions. It returns null after 1,000 of those.
function shortest(a, b) {
  const n = a.length, m = b.length, most = Math.min(n + m, 1000), reached = new Int32Array(2 * most + 3), zero = most + 1, rounds = []
  const comes = (from, k, steps) => k === -steps || k !== steps && from[zero + k - 1] < from[zero + k + 1] // insertion, not deletion
  for (let steps = 0; steps <= most; steps++) {
    rounds.push(reached.slice())
    for (let k = -steps + 2 * Math.max(0, steps - m); k <= steps - 2 * Math.max(0, steps - n); k += 2) {
      let i = comes(reached, k, steps) ? reached[zero + k + 1] : reached[zero + k - 1] + 1
      while (i < n && i - k < m && a[i] === b[i - k]) i++
      reached[zero + k] = i
      if (i >= n && i - k >= m) return wayBack(steps)
    }
  }
  return null

  function wayBack(steps) {
    const way = []
    let i = n, j = m
    for (; steps > 0; steps--) {
      const from = rounds[steps], k = i - j, isNew = comes(from, k, steps), next = isNew ? k + 1 : k - 1, end = from[zero + next]
      for (; i > end && j > end - next; i--, j--) way.push([' ', a[i - 1]])
      way.push(isNew ? ['+', b[--j]] : ['-', a[--i]])
    }
    while (i > 0) way.push([' ', a[--i]])
    return way.reverse()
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
  const all = [...hunks(mine), ...hunks(theirs)].sort((a, b) => b.from - a.from) // last first, to keep line numbers valid
  if (all.some((hunk, i) => i > 0 && hunk.to >= all[i - 1].from)) return null
  for (const {from, to, put} of all) lines.splice(from, to - from, ...put)
  return lines.join('\n')
}

// spread pretty-prints JSON. It changes only whitespace, so numbers keep their precision.
export function spread(text) {
  const out = []
  let depth = 0, last = ''
  for (const [token] of text.matchAll(/"(?:\\.|[^"\\])*"|[{}[\],:]|[^\s{}[\],:"]+/g)) {
    const isFirst = last === '{' || last === '[', closes = token === '}' || token === ']'
    if (closes) depth--
    if (closes ? !isFirst : isFirst || last === ',') out.push('\n', '  '.repeat(depth))
    out.push(token)
    if (token === '{' || token === '[') depth++
    if (token === ':') out.push(' ')
    last = token
  }
  return out.join('')
}

export const short = text => text === null || text.length <= 28 && !text.includes('\n')

// diff renders a change of value, where null means absent. Long values appear as a unified diff
// with three lines of context.
function diff(old, now, type, isTold) {
  old = visible(old), now = visible(now)
  if (short(old) && short(now) || isTold) return h('span.step',
    old === null ? h('span.soft', 'new ') : [h('del', exposed(old || '""')), ' → '],
    now === null ? h('span.bad-text', 'deleted') : h('ins', exposed(now || '""')))
  if (type === 'json' && !old?.includes('\n') && !now?.includes('\n')) old = old && spread(old), now = now && spread(now)
  const isLine = !old?.trim().includes('\n') && !now?.trim().includes('\n')
  const all = edits(old === null ? [] : old.split('\n'), now === null ? [] : now.split('\n')), out = []
  for (let start = 0, end; start < all.length; start = end) {
    const same = all[start][0] === ' '
    end = all.findIndex(([op], i) => i > start && (op === ' ') !== same)
    if (end < 0) end = all.length
    const part = all.slice(start, end)
    out.push(...same ? folded(part.map(([, line]) => line), start === 0, end === all.length) : changed(part, isLine))
  }
  return h('div.diff.wide', out.slice(0, 2000), out.length > 2000 && h('span', `⋯ ${count(out.length - 2000, 'more line')}`))
}

// brief is diff for history lists: it compares large values only on demand. of describes the change
// for screen readers.
function brief(old, now, type, of) {
  if ((old || '').length + (now || '').length < 1e5) return diff(old, now, type)
  const show = button('Show diff', () => show.replaceWith(diff(old, now, type)), {kind: 'plain', 'aria-label': 'Show diff: ' + of})
  return show
}

// briefEvent is brief for an audit event, whose values may have been redacted.
export function briefEvent({oldValue, newValue, type, redacted}, of) {
  if (redacted?.oldValue && redacted.newValue) return h('span.step', h('span.soft', 'Values redacted'))
  return brief(oldValue, newValue, type, of)
}

// difference is diff for two entries.
export function difference(from, to) {
  const step = diff(from?.value ?? null, to?.value ?? null, (to || from)?.type, to?.isTold)
  if (from && to && from.type !== to.type) step.append(h('span.soft', ` ${typeName(from.type)} → ${typeName(to.type)}`))
  return step
}

// folded collapses unchanged lines, except for three on each side of a change.
function folded(lines, first, last) {
  const from = first ? 0 : 3, to = lines.length - (last ? 0 : 3)
  const show = lines => lines.map(line => h('span', line || ' '))
  if (to - from < 2) return show(lines)
  const more = h('button', {type: 'button', onclick: () => more.replaceWith(...show(lines.slice(from, to)))}, `⋯ ${count(to - from, 'unchanged line')}`)
  return [...show(lines.slice(0, from)), more, ...show(lines.slice(to))]
}

// changed renders replaced lines and highlights the words that differ. Leading whitespace is
// flagged only in single-line values.
function changed(part, isLine) {
  const gone = part.filter(([op]) => op === '-').map(([, line]) => line), made = part.filter(([op]) => op === '+').map(([, line]) => line)
  const words = line => line.match(/\w+|\s+|\p{RGI_Emoji}|./gv) || []
  const pairs = gone.slice(0, made.length).map((line, i) => {
    if (line.length + made[i].length > 4000) return null
    const steps = edits(words(line), words(made[i]))
    const common = steps.filter(([op]) => op === ' ').map(([, word]) => word).join('')
    return common.trim().length > 2 ? steps : null // unrelated lines are clearer without highlights
  })
  const marked = (steps, side) => steps.filter(([op]) => op === ' ' || op === side).map(([op, word], i, all) => {
    const text = exposed(word, isLine && i === 0, i === all.length - 1)
    return op === ' ' ? text : h('b', text)
  })
  const show = (tag, side) => (line, i) => h(tag, pairs[i] ? marked(pairs[i], side) : line ? exposed(line, isLine) : h('u.unseen', {'data-says': 'empty line'}, ' '))
  return [...gone.map(show('del', '-')), ...made.map(show('ins', '+'))]
}
