// Lists, creates, edits and revokes API keys.

import {revoke} from './revoke.js'
import {review} from './review.js'
import {loadLive} from './store.js'
import {getList} from './api.js'
import {button, badge, callout, codeBlock, emptyState, field, filterField, matcher, pagedTable, pageHeader,
  recordCell, openDialog, closeDialog, cancelButton, submitButton, showError} from './components.js'
import {state, grantsOf, isUnrestrictedAdmin, roles} from './state.js'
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
  const phrases = {admin: 'Read-write access to ', approver: 'Proposes and approves in ', proposer: 'Proposes in '}
  return grantsOf(access).map(({role, namespaces}) =>
    h('p', phrases[role] ?? 'Read access to ',
      namespaces ? mono(namespaces.join(', ')) : 'all namespaces',
      role === 'app' && ', and rolls back a change that fails',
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

/** Ranks an API key by its highest role, and then by whether that is unrestricted, or applies everywhere. */
const powerOf = key => Math.max(0, ...grantsOf(key).map(({role, namespaces}) =>
  3 * roles.indexOf(role) + Number(!namespaces) + Number(isEverywhere(namespaces))))

const searchable = key => [
  key.name, key.principal, key.issuer, key.through, grantsOf(key).map(({role, namespaces}) => [role, namespaces]),
].join(' ')

const listKeys = (query, signal) => getList('/keys', query, {signal, headers: {'Confman-Include': 'etag'}})

/** @type {import('./router.js').View} */
export async function accessView(route, signal) {
  if (!isUnrestrictedAdmin()) {
    const content = emptyState('lock', 'Managing API keys requires an unrestricted admin',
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
    renderRow: key => keyRow(key, keys, unused),
  })
  function draw() {
    const matches = matcher(filter), shown = keys.filter(key => matches(searchable(key)))
    table.show(shown, emptyState('search', 'No matching API keys'))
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
      title: 'Access', description: 'Applications and users authenticate with API keys.',
      actions: button('New API key', () => editKey(), {kind: 'primary', icon: 'plus', id: 'new'}),
    }),
    warning,
    h('div.toolbar', filter, total),
    table.element,
    h('section.stack', h('h2', 'Rotation'),
      h('p.muted', 'Use the CLI to rotate an API key. The old one then works for one more hour.'),
      codeBlock('confman key rotate web-server')),
  ]}
}

function keyRow(key, all, unused) {
  const {name, principal, role, issuer, claims, lastUsed, notAfter, source, through} = key
  const isExpired = Date.parse(notAfter) < Date.now(), isEditable = source !== 'file' && !through
  const claimList = Object.entries(claims ?? {}).map(claim => claim.join('=')).join(', ')
  return h('tr',
    h('th', {scope: 'row'}, mono(name), principal !== name && h('p.hint', 'used by ' + principal)),
    recordCell('Role', through ? badge('SSO') : badge(role, role === 'admin' && 'info')),
    recordCell('Namespaces', through ? describeAccess(key) : describeNamespaces(key),
      issuer && h('p.hint', 'Accepts JWTs from ', mono(issuer), ' with the claims ', mono(claimList))),
    recordCell('Last used',
      lastUsed ? ago(lastUsed) : h('span.muted', unused)),
    recordCell('Expires',
      !notAfter ? h('span.muted', 'never') : isExpired ? badge('expired', 'warning') : longDate(notAfter)),
    h('td.actions', h('div.row',
      source === 'file' && h('span.hint', 'Defined in the configuration file'),
      isEditable &&
        button('Edit…', () => editKey(key), {kind: 'small', 'data-row': true, 'aria-label': 'Edit ' + name}),
      button('Revoke…', () => revoke(key, all),
        {kind: 'small danger', 'data-row': !isEditable, 'aria-label': 'Revoke ' + (name || principal)}))))
}

const splitList = text => text.split(/[\s,]+/).filter(Boolean)

const optionalList = ({value}) => splitList(value).length ? splitList(value) : undefined

const validateName = text =>
  /^[A-Za-z0-9][A-Za-z0-9._@+'-]{0,127}$/.test(text) ? {}
    : {error: 'The name may contain only letters, digits and . _ - @ +'}

/** Returns a warning about the patterns that match no namespace, or ''. */
function describeUnmatched(patterns) {
  const namespaces = [...state.namespaces.keys()]
  const unmatched = patterns.filter(pattern => !namespaces.some(ns => matchesPattern(pattern, ns)))
  return unmatched.length ? `No namespace matches ${unmatched.join(', ')} yet. Check the spelling.` : ''
}

function validatePatterns(text, isRequired = false) {
  const patterns = splitList(text)
  const invalid = patterns.find(ns => !/^([A-Za-z0-9][\w.-]{0,127}|([A-Za-z0-9][\w.-]*)?\*[\w.-]*)$/.test(ns))
  if (invalid) return {error: invalid + ' is not a valid namespace or wildcard pattern'}
  return isRequired && !patterns.length ? {error: 'Enter a namespace'} : {warning: describeUnmatched(patterns)}
}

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
  const name = h('input.mono', {required: true, placeholder: 'web-server', 'data-autofocus': true})
  const role = selectOf([
    ['reader', 'reader (read-only)'], ['app', 'app (read-only, but rolls back a change that fails)'],
    ['admin', 'admin (read-write)'],
  ], key?.role ?? 'reader')
  const scope = selectOf([['some', 'Some namespaces'], ['all', 'All namespaces (unrestricted)']],
    key && !key.namespaces ? 'all' : 'some')
  const namespaces = patternsInput(key?.namespaces, 'shop-dev, billing-*')
  const reads = patternsInput(key?.reads, 'optional')
  const proposes = patternsInput(key?.proposes, 'optional'), approves = patternsInput(key?.approves, 'optional')
  const expiry = expiryPicker(key?.notAfter)
  const readsField = field('Additional read-only namespaces', reads, validatePatterns)
  const updateReads = () => { readsField.hidden = reads.disabled = scope.value === 'all' }
  scope.addEventListener('change', updateReads)
  updateReads()
  role.toggleAttribute('data-autofocus', !!key)

  // As in "confman key add", a reader without namespaces of its own gets those of its other grants.
  const granted = () => role.value === 'reader' ? [...new Set(splitList(`${proposes.value} ${approves.value}`))] : []
  const namespacesField = field('Allowed namespaces', namespaces, text => validatePatterns(text, !granted().length))
  const updateNamespaces = () => {
    namespacesField.hidden = namespaces.disabled = scope.value === 'all'
    namespaces.dispatchEvent(new Event('input'))
  }
  for (const control of [role, scope, proposes, approves]) control.addEventListener('input', updateNamespaces)
  updateNamespaces()
  const body = [
    notice, !key && field('API key name', name, validateName), field('Role', role), field('Scope', scope),
    namespacesField, readsField, field('May propose changes to', proposes, validatePatterns),
    field('May propose and approve changes to', approves, validatePatterns), expiry.element,
  ]
  const open = () => openDialog({
    title: key ? ['Edit API key ', mono(key.name)] : 'New API key', body,
    actions: [cancelButton(), submitButton('Review')],
    onSubmit() {
      const isLimited = scope.value === 'some'
      reviewKey(key, key?.name ?? name.value.trim(), {
        role: role.value, principal: key?.principal, notAfter: expiry.value,
        namespaces: isLimited ? optionalList(namespaces) ?? granted() : null,
        reads: isLimited || key && !key.namespaces ? optionalList(reads) : undefined,
        proposes: optionalList(proposes), approves: optionalList(approves),
      }, open)
    },
  })
  open()
}

const describePolicy = (heading, policy) => h('section', heading && h('h3', heading), describeAccess(policy),
  h('p', policy.notAfter ? 'Expires on ' + longDate(policy.notAfter) : 'Never expires'))

/** Starts an edit again from the current state of an API key. policy is the one that was refused. */
async function showConflict(name, policy) {
  const {items} = await listKeys({consistent: true})
  const current = items.find(key => key.name === name && key.etag)
  if (!current) return showError(`API key ${name} has just been revoked. Nothing was changed.`)
  editKey(current, callout('warning',
    h('p', 'This API key changed while you were editing, so nothing was saved. The form shows its current state.'),
    describePolicy('Your change', policy)))
}

/** Returns the patterns in which an API key proposes or approves, although it can also write. */
function bypassedPatterns({role, namespaces, proposes = [], approves = []}) {
  const isWritable = pattern => role === 'admin' && (namespaces ?? ['*']).some(own => patternsOverlap(own, pattern))
  return [...new Set([...proposes, ...approves])].filter(isWritable)
}

/**
 * Reviews the policy of an API key. old is undefined for a new one. The server keeps its issuer and
 * claims.
 */
function reviewKey(old, name, policy, onBack) {
  const unmatched = describeUnmatched(grantsOf(policy).flatMap(({namespaces}) => namespaces ?? []))
  const unchecked = bypassedPatterns(policy)
  review({
    title: [old ? 'Change API key ' : 'Create API key ', mono(name)], verb: old ? 'Save' : 'Create',
    notes: [
      old && describePolicy('Before', old), describePolicy(old && 'After', policy),
      unmatched && callout('warning', unmatched),
      unchecked.length > 0 && callout('warning', 'Its read-write access overlaps ', mono(unchecked.join(', ')),
        ', so it needs no approval there. Narrow the allowed namespaces.'),
    ],
    request: {
      method: 'PUT', path: '/keys/' + name,
      headers: old ? {'If-Match': old.etag} : {'If-None-Match': '*'}, body: policy,
    },
    onBack, onConflict: old && (() => showConflict(name, policy)),
    onSaved: response => old || showNewKey(response),
  })
}

/** Returns the command that shares the secrets of some patterns. It never shares them all. */
function shareCommand(patterns, name) {
  const some = patterns?.filter(pattern => pattern !== '*' && pattern !== namesNamespace).join()
  return `confman share -always ${some ? shellWord(some) : 'PATTERN'} ${shellWord(name)} age1...`
}

/**
 * Shows a new API key and how to use it. The server returns it only once, so it is lost if the
 * response was.
 */
function showNewKey(issued) {
  // Done is neither focused nor a submit button, so that a repeated Enter does not lose the API key.
  const title = 'API key created', actions = button('Done', closeDialog, {kind: 'primary'})
  if (!issued?.key) {
    return openDialog({
      title, actions, body: h('p', 'The API key was created, but the response was lost. Revoke it and create another.'),
    })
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
    title, actions, isWide: true,
    body: [
      h('section.stack', {tabindex: -1, 'data-autofocus': true},
        step('Copy it now. It will not be shown again.', issued.key, 'API key')),
      issued.role !== 'app' && h('section.stack', h('h3', 'For a person'),
        // The space keeps the API key out of a click; see signInLink in api_access.go.
        step('Send them this link to paste into the sign-in form.', `${url}#key= ${issued.key}`, 'sign-in link'),
        issued.role === 'admin' && [
          h('p', 'If they need to decrypt secrets, ask for the public key that ', mono('confman -keygen age'),
            ' prints on their machine.'),
          share(issued.namespaces, 'share command for a person'),
        ]),
      h('section.stack', h('h3', 'For an application'),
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
