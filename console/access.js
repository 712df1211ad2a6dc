// Lists, creates, edits, rotates and revokes API keys.

import {revoke, openChecklist} from './revoke.js'
import {isDemotion} from './changes.js'
import {review} from './review.js'
import {loadLive} from './store.js'
import {getList} from './api.js'
import {button, badge, callout, codeBlock, emptyState, exactFirst, field, filterField, matcher, pagedTable, pageHeader,
  recordCell, openDialog, closeDialog, cancelButton, submitButton, showError} from './components.js'
import {state, canManageSome, grantsOf, isManager, reaches, roles, teamPatterns, teamPrefixes} from './state.js'
import {matchesPattern, patternsOverlap, namesNamespace} from './services.js'
import {ago, count, longDate, mono, number, runCommand, runHint, shellWord} from './format.js'
import {h, fill} from './dom.js'

/**
 * Describes what an API key or the current user may do.
 * @param {import('./state.js').Access} access
 */
export function describeAccess(access) {
  if (access.through) {
    return h('p', 'SSO user with the permissions of ', mono(access.through.join(', ') || 'no API key'))
  }
  const phrases = {
    manager: 'Read-write access to ', admin: 'Read-write access to ', approver: 'Proposes and approves in ',
    proposer: 'Proposes in ',
  }
  return grantsOf(access).map(({role, namespaces}) =>
    h('p', phrases[role] ?? 'Read access to ',
      namespaces ? mono(namespaces.join(', ')) : 'all namespaces',
      role === 'app' && ', and rolls back a change that fails',
      role === 'manager' && ', and manages their API keys and sharing rules',
      role === 'admin' && isEverywhere(namespaces) &&
        `, ${namespaces ? 'but does not manage' : 'and manages'} API keys, sharing rules and the cluster`))
}

/** Lists the namespaces of an API key's role, and then those of its other grants. */
function describeNamespaces(key) {
  const list = patterns => patterns ? mono(patterns.join(', ')) : 'all (unrestricted)'
  const others = ['approves', 'proposes', 'reads'].filter(grant => key[grant])
  return [h('p', list(key.namespaces)), others.map(grant => h('p', h('span.muted', grant), ' ', list(key[grant])))]
}

const isEverywhere = patterns => !patterns || patterns.includes('*')

/**
 * Ranks an API key by its highest role, and then by whether that is unrestricted, or applies everywhere.
 * A manager comes between the admins of all namespaces and the others.
 */
const powerOf = key => Math.max(0, ...grantsOf(key).map(({role, namespaces}) =>
  role === 'manager' ? 3 * roles.indexOf('admin') + 0.5
    : 3 * roles.indexOf(role) + Number(!namespaces) + Number(isEverywhere(namespaces))))

const searchable = key => [
  key.name, key.principal, key.issuer, key.through, grantsOf(key).map(({role, namespaces}) => [role, namespaces]),
].join(' ')

const listKeys = (query, signal) => getList('/keys', query, {signal, headers: {'Confman-Include': 'etag'}})

/** @type {import('./router.js').View} */
export async function accessView(route, signal) {
  if (!canManageSome()) {
    const content = emptyState('lock', 'Managing API keys requires an unrestricted admin or a manager',
      describeAccess(state.me))
    return {title: 'Access', content}
  }
  const filter = filterField('Filter API keys', draw)
  const total = h('span.muted', {id: 'total', role: 'status'}), warning = h('div')
  let keys = [], unused = ''
  const table = pagedTable({
    kind: 'records', label: 'API keys', growsOnScroll: false,
    columns: ['API key', 'Role', 'Namespaces', 'Last used', 'Expires', h('span.hidden-label', 'Actions')],
    signatureOf: key => key, // each load replaces every row
    renderRow: key => keyRow(key, unused, () => revoke(key, keys)),
  })
  function draw() {
    const matches = matcher(filter), shown = keys.filter(key => matches(searchable(key)))
    table.show(exactFirst(shown, filter.value, ({name}) => name), emptyState('search', 'No matching API keys'))
    fill(total, shown.length < keys.length && `${number(shown.length)} of `, count(keys.length, 'API key'))
  }
  await loadLive(signal, ({action}) => action.startsWith('key.'), async () => {
    const {items, unreadNodes, recordedSince} = await listKeys({}, signal)
    keys = items.sort((a, b) => powerOf(b) - powerOf(a))
    unused = unreadNodes ? 'unknown'
      : recordedSince ? 'not since ' + new Date(recordedSince).toLocaleString('en') : 'no use recorded'
    draw()
    fill(warning, unreadNodes && callout('warning',
      `An API key may have been used more recently on ${unreadNodes.join(', ')}, which did not report.`))
  })

  return {title: 'Access', content: [
    pageHeader({
      title: 'Access',
      description: isManager()
        ? ['The API keys that are named for your team, or have access to ', mono(teamPatterns().join(', ')), '.']
        : 'Applications and users authenticate with API keys.',
      actions: button('New API key', () => editKey(), {kind: 'primary', icon: 'plus', id: 'new'}),
    }),
    warning,
    h('div.toolbar', filter, total),
    table.element,
  ]}
}

function keyRow(key, unused, onRevoke) {
  const {name, principal, role, issuer, claims, lastUsed, notAfter, source, through, needsAdmin} = key
  const isExpired = Date.parse(notAfter) < Date.now(), isEditable = source !== 'file' && !through && !needsAdmin
  const claimList = Object.entries(claims ?? {}).map(claim => claim.join('=')).join(', ')
  return h('tr',
    h('th', {scope: 'row'}, mono(name), principal !== name && h('p.hint', 'used by ' + principal)),
    recordCell('Role', through ? badge('SSO') : badge(role, reaches(key, 'admin') && 'info')),
    recordCell('Namespaces', through ? describeAccess(key) : describeNamespaces(key),
      issuer && h('p.hint', 'Accepts JWTs from ', mono(issuer), ' with the claims ', mono(claimList))),
    recordCell('Last used',
      lastUsed ? ago(lastUsed) : h('span.muted', unused)),
    recordCell('Expires',
      !notAfter ? h('span.muted', 'never') : isExpired ? badge('expired', 'warning') : longDate(notAfter)),
    h('td.actions', h('div.row',
      needsAdmin ? h('span.hint', 'Needs an unrestricted admin')
        : source === 'file' && h('span.hint', 'Defined in the configuration file'),
      isEditable &&
        button('Edit…', () => editKey(key), {kind: 'small', 'data-row': true, 'aria-label': 'Edit ' + name}),
      isEditable && !issuer && !isExpired &&
        button('Rotate…', () => rotateKey(key), {kind: 'small', 'aria-label': 'Rotate ' + name}),
      !needsAdmin && button('Revoke…', onRevoke,
        {kind: 'small danger', 'data-row': !isEditable, 'aria-label': 'Revoke ' + (name || principal)}))))
}

const splitList = text => text.split(/[\s,]+/).filter(Boolean)

const optionalList = ({value}) => splitList(value).length ? splitList(value) : undefined

/** Tells a manager how names start. The server checks that. */
const prefixHint = () => isManager() ? `It must start with ${teamPrefixes().join(' or ')}` : ''

const principalHint = () => ({hint: [
  'A person’s second API key, or their coding agent’s, should share their principal, ',
  'so that one cannot approve the other. ', prefixHint(),
]})

const validateName = text =>
  !text || /^[A-Za-z0-9][A-Za-z0-9._@+'-]{0,127}$/.test(text) ? {hint: prefixHint()}
    : {error: 'The name may contain only letters, digits and . _ - @ +'}

/** Returns a warning about the patterns that match no namespace, or ''. */
function describeUnmatched(patterns) {
  const namespaces = [...state.namespaces.keys(), namesNamespace]
  const unmatched = patterns.filter(pattern => !namespaces.some(ns => matchesPattern(pattern, ns)))
  return unmatched.length ? `No namespace matches ${unmatched.join(', ')} yet. Check the spelling.` : ''
}

function validatePatterns(text, isRequired = false) {
  const patterns = splitList(text)
  const invalid = patterns.find(ns => !/^([A-Za-z0-9][\w.-]{0,127}|([A-Za-z0-9][\w.-]*)?\*[\w.-]*)$/.test(ns))
  if (invalid) return {error: invalid + ' is not a valid namespace or wildcard pattern'}
  return isRequired && !patterns.length ? {error: 'Enter a namespace'} : {warning: describeUnmatched(patterns)}
}

/** Is like validatePatterns, and tells a manager which namespaces they can grant. */
const validateGranted = (text, isRequired) => ({
  hint: isManager() ? `They must lie within ${teamPatterns().join(', ')}` : '', ...validatePatterns(text, isRequired),
})

const patternsInput = (patterns, placeholder) =>
  h('input.mono', {value: patterns?.join(', '), placeholder})

function selectOf(options, value) {
  const select = h('select', options.map(([value, label]) => h('option', {value}, label)))
  select.value = value
  return select
}

/** Shows and requires a field only while a select has a value. */
function showWhen(select, value, element, input) {
  const update = () => {
    element.hidden = input.disabled = select.value !== value
    input.required = !element.hidden
  }
  select.addEventListener('change', update)
  update()
  return element
}

/**
 * Creates the fields that choose an expiry. The result's value is a timestamp, or null for never.
 */
function expiryPicker(current) {
  const kept = current ? [['keep', `On ${longDate(current)} (unchanged)`]] : []
  const options = [
    ...kept, ['never', 'Never'], ['30', 'In 30 days'], ['90', 'In 90 days'], ['365', 'In 1 year'],
    ['date', 'On a date'],
  ]
  const select = selectOf(options, options[0][0]), date = h('input', {type: 'date', max: '9998-12-31'})
  const endOfDay = () => new Date(date.value + 'T23:59:59')
  const dateField = field('Last day', date,
    text => text && endOfDay() < new Date() ? {error: 'This day is in the past'} : {})
  return {
    element: [field('Expires', select), showWhen(select, 'date', dateField, date)],
    get value() {
      if (select.value === 'keep') return current
      if (select.value === 'never') return null
      const end = select.value === 'date' ? endOfDay() : new Date(Date.now() + Number(select.value) * 864e5)
      return end.toISOString().replace(/\.\d+/, '')
    },
  }
}

/** Opens the form that edits an API key, or without one creates it. notice appears above it. */
function editKey(key, notice) {
  const [prefix = ''] = teamPrefixes()
  const name = h('input.mono', {required: true, placeholder: prefix + 'web-server', 'data-autofocus': true})
  name.value = prefix // unlike the attribute, this puts the cursor at the end
  const principal = h('input.mono', {value: key?.principal, placeholder: 'the API key’s name'})
  const role = selectOf([
    ['reader', 'reader (read-only)'], ['app', 'app (read-only, but rolls back a change that fails)'],
    ['admin', 'admin (read-write)'],
    ...isManager() ? [] : [['manager', 'manager (read-write, and manages a team’s access)']],
  ], key?.role ?? 'reader')
  const scope = selectOf([['some', 'Some namespaces'], ['all', 'All namespaces (unrestricted)']],
    key && !key.namespaces ? 'all' : 'some')
  const namespaces = patternsInput(key?.namespaces, teamPatterns().join(', ') || 'shop-dev, billing-*')
  const reads = patternsInput(key?.reads, 'optional')
  const proposes = patternsInput(key?.proposes, 'optional'), approves = patternsInput(key?.approves, 'optional')
  const expiry = expiryPicker(key?.notAfter)
  const readable = grantsOf(state.me).flatMap(grant => grant.namespaces ?? '*').filter(ns => ns !== namesNamespace)
  const readsField = field('Additional read-only namespaces', reads,
    text => ({hint: isManager() ? `They must lie within ${readable.join(', ')}` : '', ...validatePatterns(text)}))
  const scopeField = field('Scope', scope)
  const isLimited = () => scopeField.hidden || scope.value === 'some'
  role.toggleAttribute('data-autofocus', !!key)

  // As in "confman key add", a reader without namespaces of its own gets those of its other grants.
  const granted = () => role.value === 'reader' ? [...new Set(splitList(`${proposes.value} ${approves.value}`))] : []
  const namespacesField = field('Allowed namespaces', namespaces, text => ({
    ...validateGranted(text, !granted().length),
    ...role.value === 'manager' && {hint: 'With a pattern such as pay-*, it manages the API keys named pay-NAME.'},
  }))
  const updateNamespaces = () => {
    scopeField.hidden = isManager() || role.value === 'manager'
    namespacesField.hidden = namespaces.disabled = readsField.hidden = reads.disabled = !isLimited()
    namespaces.dispatchEvent(new Event('input'))
  }
  for (const control of [role, scope, proposes, approves]) control.addEventListener('input', updateNamespaces)
  updateNamespaces()
  const body = [
    notice, !key && field('API key name', name, validateName),
    !key?.issuer && field('Principal', principal, principalHint), field('Role', role), scopeField,
    namespacesField, readsField, field('May propose changes to', proposes, validateGranted),
    field('May propose and approve changes to', approves, validateGranted), expiry.element,
  ]
  const open = () => openDialog({
    title: key ? ['Edit API key ', mono(key.name)] : 'New API key', body,
    actions: [cancelButton(), submitButton('Review')],
    onSubmit() {
      reviewKey(key, key?.name ?? name.value.trim(), {
        role: role.value, notAfter: expiry.value,
        principal: principal.value === key?.principal ? key.principal : principal.value.trim() || undefined,
        namespaces: isLimited() ? optionalList(namespaces) ?? granted() : null,
        reads: isLimited() || key && !key.namespaces ? optionalList(reads) : undefined,
        proposes: optionalList(proposes), approves: optionalList(approves),
      }, open)
    },
  })
  open()
}

const describePolicy = (heading, name, policy) => h('section', heading && h('h3', heading),
  policy.principal && policy.principal !== name && h('p', 'Used by ', mono(policy.principal)), describeAccess(policy),
  h('p', policy.notAfter ? 'Expires on ' + longDate(policy.notAfter) : 'Never expires'))

/** Starts an edit again from the current state of an API key. policy is the one that was refused. */
async function showConflict(name, policy) {
  const {items} = await listKeys({consistent: true})
  const current = items.find(key => key.name === name && key.etag)
  if (!current) return showError(`API key ${name} has just been revoked. Nothing was changed.`)
  editKey(current, callout('warning',
    h('p', 'This API key changed while you were editing, so nothing was saved. The form shows its current state.'),
    describePolicy('Your change', name, policy)))
}

/** Returns the patterns in which an API key proposes or approves, although it can also write. */
function bypassedPatterns({role, namespaces, proposes = [], approves = []}) {
  const writable = reaches({role}, 'admin') ? namespaces ?? ['*'] : []
  return [...new Set([...proposes, ...approves])].filter(pattern => writable.some(own => patternsOverlap(own, pattern)))
}

/**
 * Reviews the policy of an API key. old is undefined for a new one. The server keeps its issuer and
 * claims.
 */
function reviewKey(old, name, policy, onBack) {
  const unmatched = describeUnmatched(grantsOf(policy).flatMap(({namespaces}) => namespaces ?? []))
  const unchecked = bypassedPatterns(policy)
  const proposals = old && old.principal !== (policy.principal ?? name)
    ? state.proposals.filter(({actor}) => actor === old.principal) : []
  const hasChecklist = isDemotion(old, policy)
  review({
    title: [old ? 'Change API key ' : 'Create API key ', mono(name)], verb: old ? 'Save' : 'Create',
    notes: [
      old && describePolicy('Before', name, old), describePolicy(old && 'After', name, policy),
      unmatched && callout('warning', unmatched),
      unchecked.length > 0 && callout('warning', 'Its read-write access overlaps ', mono(unchecked.join(', ')),
        ', so it needs no approval there. Narrow the allowed namespaces.'),
      proposals.length > 0 && callout('warning', `${old.principal} has ${count(proposals.length, 'open proposal')}, `,
        'which will no longer count as this API key’s own.'),
      hasChecklist && h('p', 'Next you get a checklist of the API keys and recipients that this manager has added.'),
    ],
    request: {
      method: 'PUT', path: '/keys/' + name,
      headers: old ? {'If-Match': old.etag} : {'If-None-Match': '*'}, body: policy,
    },
    onBack, onConflict: old && (() => showConflict(name, policy)),
    onSaved(response, _request, {revision}) {
      if (!old) showNewKey(response)
      else if (hasChecklist) openChecklist(revision)
    },
  })
}

/** Reviews the replacement of an API key, with the grace period of "confman key rotate". */
const rotateKey = ({name, etag}) => review({
  title: ['Rotate API key ', mono(name)], verb: 'Rotate', confirmation: 'Rotated API key ' + name,
  notes: h('p', 'You get a new API key with the same permissions. The old one works for up to an hour.'),
  request: {method: 'PUT', path: '/keys/' + name, query: {rotate: '1h'}, headers: {'If-Match': etag}},
  onSaved: response => showNewKey(response, true),
})

/** Returns the command that shares the secrets of some patterns. It never shares them all. */
function shareCommand(patterns, name) {
  const some = patterns?.filter(pattern => pattern !== '*' && pattern !== namesNamespace).join()
  return `confman share -always ${some ? shellWord(some) : 'PATTERN'} ${shellWord(name)} age1...`
}

/**
 * Shows a new or rotated API key and how to use it. The server returns it only once, so it is lost if
 * the response was.
 */
function showNewKey(issued, isRotated = false) {
  // Done is neither focused nor a submit button, so that a repeated Enter does not lose the API key.
  const title = isRotated ? 'API key rotated' : 'API key created'
  const actions = button('Done', closeDialog, {kind: 'primary'})
  if (!issued?.key) {
    return openDialog({title, actions, body: h('p', isRotated
      ? 'The API key was rotated, but the response was lost. Rotate it again now, before the old one expires.'
      : 'The API key was created, but the response was lost. Revoke it and create another.')})
  }
  const url = new URL('.', location.href).href, name = issued.principal || issued.name
  const patterns = grantsOf(issued).flatMap(grant => grant.namespaces ?? '*')
  const hasOneNamespace = new Set(patterns).size === 1 && !patterns[0].includes('*')
  const run = [
    'export CONFMAN_URL=' + shellWord(url.slice(0, -1)),
    'export CONFMAN_KEY=' + issued.key,
    runCommand(hasOneNamespace ? patterns[0] : 'NAMESPACES'),
  ]
  const step = (text, code, label) => [h('p', text), codeBlock(code, label)]
  const share = (patterns, label) => {
    const command = shareCommand(patterns, name)
    return step(['Share the secrets with that public key.', command.includes(' PATTERN ') &&
      [' Replace PATTERN with the namespaces that need it, such as ', mono(`'*-dev'`), '.']], command, label)
  }
  openDialog({
    title, actions, isWide: true, isPinned: true,
    body: [
      h('section.stack', {tabindex: -1, 'data-autofocus': true},
        step('Copy it now. It will not be shown again.', issued.key, 'API key')),
      issued.role !== 'app' && h('section.stack', h('h3', 'For a person'),
        // The space keeps the API key out of a click; see signInLink in api_access.go.
        step('Send them this link to paste into the sign-in form.', `${url}#key= ${issued.key}`, 'sign-in link'),
        !isRotated && reaches(issued, 'admin') && [
          h('p', 'If they need to decrypt secrets, ask for the public key that ', mono('confman -keygen age'),
            ' prints on their machine.'),
          share(issued.namespaces, 'share command for a person'),
        ]),
      !isRotated && issued.role !== 'manager' && h('section.stack', h('h3', 'For an application'),
        step('If it needs secrets, run this on its host to print a public key.', 'confman -keygen age',
          'keygen command'),
        share(issued.namespaces, 'share command'),
        step('Then start it on that host.', run.join('\n'), 'run commands'),
        h('p.hint', runHint, !hasOneNamespace &&
          [' Replace NAMESPACES with its layers, such as ', mono('common,shop'), '. Later ones take precedence.']),
        location.protocol === 'https:' &&
          h('p.hint', 'If the cluster has its own CA, also set ', mono('CONFMAN_CA'), ' to its certificate file.')),
    ],
  })
}
