import {changes, goesBack, stand} from './changes.js'
import {newSetting, switchOf, rename, otherNames, removeSpace} from './jobs.js'
import {download} from './files.js'
import {edit} from './edit.js'
import {redact} from './redact.js'
import {remove, bringBack, putBack} from './review.js'
import {grouped} from './follow.js'
import {turn, takeTurn, pane} from './frame.js'
import {path, background, get, find, curl} from './api.js'
import {spread, short, briefEvent, difference} from './diff.js'
import {me, at, spaces, list, trail, reverts, sees, seesAll, writes, canWrite, drafts, draft, href, refOf, moment} from './state.js'
import {$, h, button, ago, size, typeName, named, mono, copy, linked, exposed, deed, isConfig, isRedaction, isSealed} from './dom.js'

export function showStore() {
  if (!spaces.size) {
    document.body.classList.add('one')
    if (!sees('demo')) return pane(h('p', 'You do not have access to any existing namespace.'), canWrite() && newSetting())
    const first = {method: 'PUT', path: path('demo', 'greeting'), body: {value: 'hello'}}
    return pane(h('h2', 'No settings yet'), h('p', 'Settings are grouped into namespaces, typically one per application. A namespace is created with its first setting.'),
      me.role === 'admin' ? newSetting('demo', 'greeting', 'hello') : h('p.soft', 'You have read-only access. Ask an admin to create the first setting.'),
      writes('demo') && [h('p.soft', 'Or from a shell:'), h('pre.value-box', curl(first))])
  }
  pane(trail.length ? changes() : h('p.soft', 'Select a namespace to see its history.'))
  stand()
}

export function showSpace() {
  const {ns} = at, space = spaces.get(ns)
  if (!sees(ns)) return pane(h('h2', 'You do not have access to namespace ', mono(ns)))
  if (!space && !at.when) return pane(h('h2', 'Namespace ', mono(ns), ' does not exist'), canWrite() && [h('p', 'Add a setting to create it.'), newSetting(ns)])
  const typed = [...drafts.keys()].filter(name => name.startsWith(ns + '/') && name !== ns + '/').map(name => name.slice(ns.length + 1))
  pane(h('p', space?.description, ' ', space?.owner && h('span.soft', 'Owner: ' + space.owner)), h('div.acts',
    h('a.button', {href: `#/-/compare/${ns}@-1d/${ns}`}, 'Compare', h('kbd', 'c')),
    canWrite() && h('a.button', {href: '#/-/upload/' + ns}, 'Import'), button('Export', download, {kind: 'plain'}),
    canWrite() && [list.names.length > 0 && h('a.button.plain', {href: '#/-/choose/' + ns}, 'Copy or delete…'),
      button('Delete namespace', removeSpace, {kind: 'plain'})]),
  canWrite() && typed.length > 0 && h('p.bar', 'Unsaved drafts: ', typed.map(key => h('a.mono', {href: href(ns, key)}, key, ' '))),
  changes())
  stand()
}

export async function showEntry() {
  const {ns, key} = at, ref = refOf(at), name = ns + '/' + key, isNew = $('pane').inert
  if (!sees(ns)) return pane(h('h2', 'You do not have access to namespace ', mono(ns)))
  let mine = takeTurn()
  const past = spaces.has(ns) || at.when ? get('/audit/' + ns, {key, limit: 100, until: at.when}, background) : null
  const [entry] = await Promise.all([find(ref, key), isNew || past]) // redraw an open view in one step
  if (mine !== turn) return
  const typed = drafts.get(name)
  if (entry && typed && !typed.base && !typed.value) draft(name) // the new setting's name is already taken
  else if (typed && canWrite()) return edit(entry)
  const isSecret = isSealed(entry?.value), word = !entry ? 'Create' : isSecret ? 'Replace' : 'Edit'
  const does = (label, act, props) => button(label, act, {kind: 'plain', 'aria-label': `${label} ${key}`, ...props})
  const facts = entry && [entry.type !== 'string' && typeName(entry.type), entry.value.length > 1000 && !isSecret && size(entry.value), `version ${entry.version}`]
  const setting = [
    h('div.title', h('h2.name.grow', {tabindex: -1}, named(key)), canWrite() && does(word, () => edit(entry), {kind: '', key: 'e', id: 'edit'}),
      entry && !isSecret && does('Copy', () => copy(entry.value)),
      entry && canWrite() && [does('Rename', () => rename(entry)), does('Delete', () => remove(entry))]),
    entry ? [isSecret ? h('p', 'This secret is encrypted. Reading it requires a private key.')
      : entry.type === 'bool' && canWrite() ? switchOf(entry) : valueBox(entry),
    h('p.facts', facts.map(fact => fact && h('span', fact)), h('span', 'by ', entry.updatedBy, ', ', ago(entry.updatedAt, true)))]
      : h('p', at.when ? 'This setting did not exist at that time.' : 'This setting does not exist.')]
  if (isNew) { pane(setting); mine = turn } // the history can be slow to load

  const {items = [], pagination} = (await past)?.body || {}, groups = grouped(items)
  const differs = list.differs.has(key), later = differs ? await find(ns, key, background) : null
  const names = await otherNames(ns, key, groups)
  if (mine !== turn) return
  const revert = !at.when && reverts.find(({namespace, keys, revision}) => namespace === ns && keys.includes(key) && groups.find(isConfig)?.revision === revision)
  const hasPastValues = pagination?.hasMore || items.some(({oldValue, redacted}) => oldValue !== null && !redacted?.oldValue)
  const itsPast = [
    differs && h('section',
      h('div.title', h('h2.grow', 'Changes since then'),
        writes(ns) && button(entry ? 'Restore this value…' : 'Delete setting…', () => bringBack(ns, ref, [key]))),
      h('div.what', difference(entry, later))),
    revert && goesBack(revert, {timestamp: entry?.updatedAt}),
    h('section.past-of', groups.map(group => version(group, entry, group.revision === revert?.revision, names.get(group.revision)))),
    pagination?.hasMore && h('p.soft', 'Older changes are not shown.'),
    hasPastValues && seesAll() && !at.when && h('p', button('Redact past values…', () => redact(ns, key), {kind: 'plain'}))]
  if (isNew) $('pane').append(...h('div', itsPast).childNodes); else pane(setting, itsPast)
}

// version renders one change to a key. It offers to restore the previous value, unless that is the
// current value, it was redacted, or a pending revert will restore it.
function version({revision, namespace, actor, comment, timestamp, events: [event]}, entry, goesBack, otherName) {
  const {oldValue} = event, isGone = isRedaction(event) || event.redacted?.oldValue
  const step = isRedaction(event) ? h('span.step', deed(event)) : briefEvent(event, 'revision ' + revision)
  const isSmall = step.className === 'step', isThere = entry?.value === (oldValue ?? undefined)
  const opensSecret = isSealed(entry?.value) && oldValue !== null && !isSealed(oldValue) // the server would reject it
  const label = oldValue === null ? 'Undo creation' : short(oldValue) ? `Restore ${oldValue || '""'}` : 'Restore'
  const back = () => putBack(namespace, at.key, revision)
  return h('article.change',
    h('header', moment(namespace, revision, at.key), isSmall && step, h('span.grow', {title: comment}, h('b', actor), otherName || linked(comment)), ago(timestamp),
      canWrite() && !isThere && !isGone && !opensSecret && !goesBack && button(label, back, {kind: 'plain', title: 'Restore the state before this change', 'aria-label': `${label} (state before revision ${revision})`})),
    !isSmall && step)
}

function valueBox({value, type}) {
  const most = 65536, isCut = value.length > most, isFlat = type === 'json' && value.length > 40 && !value.includes('\n')
  const laidOut = value => isFlat ? spread(value) : value, text = laidOut(value.slice(0, most)), isLine = !text.trim().includes('\n')
  const box = h('pre.value-box' + (short(text) ? '.short' : ''), {tabindex: 0, 'aria-label': 'Value'}, text ? exposed(text, isLine, isLine) : '(empty)')
  if (isCut) box.append('\n', button('Show all ' + size(value), () => { box.textContent = laidOut(value) }))
  return [box, isFlat && h('p.soft', 'Formatted for display. The stored value is a single line.'), isCut && h('p.soft', 'Showing the first 64 KiB.')]
}
