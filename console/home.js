// The list of services.

import {followLink} from './tables.js'
import {namespacesOf, pollFailures} from './failures.js'
import {statusLink} from './status.js'
import {countFindings, ignoreOutage} from './store.js'
import {configPath, curl} from './api.js'
import {button, linkButton, codeBlock, emptyState, field, filterField, matcher, pagedTable,
  exactFirst, pageHeader} from './components.js'
import {setImportDraft} from './changeset.js'
import {state, on, isAdmin, canEditSome, canWrite, href, viewHref, go} from './state.js'
import {groupServices, isSystem, settingCount} from './services.js'
import {count, mono, number, runCommand, runHint} from './format.js'
import {h, fill, patch, lazy, coalesce} from './dom.js'

const {newSetting} = lazy('./actions.js')

const systemTitle = 'Validation and sharing rules'

/** @type {import('./router.js').View} */
export async function homeView(route, signal) {
  const filter = filterField('Filter services', draw), total = h('span.muted', {role: 'status'})
  const system = h('section.stack'), body = h('div.page')
  const table = pagedTable({kind: 'services', label: 'Services', signatureOf, renderRow: serviceRow})
  fill(table.head, h('th', 'Service'), h('th.environments', 'Environments'), h('th.health', 'Health'))
  const header = pageHeader({
    title: 'Settings',
    actions: canEditSome() && [
      linkButton('Import', viewHref('import', '')),
      button('New setting', () => newSetting(), {kind: 'primary', icon: 'plus', id: 'new'}),
    ],
  })
  const attention = h('span.row', {id: 'attention', role: 'status'})
  const list = h('div.page', h('div.toolbar', filter, total, h('span.grow'), attention), table.element, system)
  const drawAttention = coalesce(async () => {
    if (signal.aborted) return
    const {atRisk, due, passwords, certificates} = await countFindings()
    const secrets = count(atRisk, 'secret needs attention', 'secrets need attention') +
      (due ? ` (${number(due)} to renew)` : '')
    patch(attention,
      atRisk > 0 && linkButton(secrets, viewHref('secrets'), {kind: 'danger', icon: 'lock'}),
      certificates > 0 &&
        linkButton(count(certificates, 'plaintext certificate') + ' to renew', viewHref('secrets'), {icon: 'alert'}),
      passwords > 0 && linkButton(count(passwords, 'plaintext password'), viewHref('secrets'), {icon: 'alert'}))
  }, 3000)
  on('route changes reset status', () => drawAttention().catch(ignoreOutage), signal) // status retries

  function draw() {
    const namespaces = [...state.namespaces.values()], matches = matcher(filter), all = groupServices(namespaces)
    const isMatch = ({path, description}) => matches(`${path} ${description}`)
    const services = failuresFirst(all.filter(({members}) => members.some(isMatch)))
    const others = namespaces.filter(ns => isSystem(ns) && isMatch(ns))
    table.show(exactFirst(services, filter.value, ({name}) => name),
      emptyState('search', all.length ? 'No matching services' : 'No services yet'))
    patch(total, `${count(all.length, 'service')} in ${count(all.flatMap(({members}) => members).length, 'namespace')}`)
    patch(system, others.length > 0 && [h('h2', systemTitle),
      h('div.card', h('table.services', {'aria-label': systemTitle}, h('tbody', others.map(systemRow))))])
    if (!namespaces.length) patch(body, welcome())
    else if (list.parentNode !== body) fill(body, list)
  }
  on('namespaces failures', draw, signal)
  on('route', pollFailures, signal)
  draw()
  return {title: '', content: [header, body]}
}

/** Moves up the services with an outage, then its other layers, then stopped rollouts. */
function failuresFirst(services) {
  const outages = state.failures.filter(({outage}) => outage)
  const tiers = [
    outages.flatMap(namespacesOf), outages.flatMap(({namespaces}) => namespaces), state.failures.flatMap(namespacesOf),
  ].map(paths => new Set(paths))
  const failing = tiers.flatMap(tier => services.filter(({members}) => members.some(({path}) => tier.has(path))))
  return [...new Set([...failing, ...services])]
}

const signatureOf = service => JSON.stringify([service, service.members.map(({path}) => statusLink(path)?.ariaLabel)])

function chip(namespace) {
  const {path, environment} = namespace, keys = settingCount(namespace), size = count(keys, 'setting')
  return h('a.chip', {href: href(path), 'aria-label': `${path} ${size}`},
    environment ? [environment, ' ', h('span.tally', number(keys))] : size)
}

function health({path, environment}) {
  const status = statusLink(path)
  return status && h('div.activity', environment && h('span.hint', environment), status)
}

const row = (name, link, description, members) => h('tr', {onclick: followLink},
  h('td', h('a.service-name', {href: link, 'data-row': true}, name), ' ', description && h('span.muted', description)),
  h('td.environments', h('div', members.map(chip))), h('td.health', members.map(health)))

function serviceRow({name, members}) {
  const link = members.length > 1 ? viewHref('service', name) : href(members[0].path)
  return row(name, link, members.findLast(({description}) => description)?.description, members)
}

const systemRow = ns =>
  row(ns.path, href(ns.path), ns.rulesFor ? 'Validation rules for ' + ns.rulesFor.join(', ')
    : 'Sharing rules, and the names of recipients', [ns])

function welcome() {
  if (!isAdmin()) {
    return h('div.card',
      emptyState('grid', 'No settings yet', h('p', 'You cannot read any existing namespace. Ask an admin for access.')))
  }
  const ns = canWrite('shop-dev') ? 'shop-dev' : state.me.namespaces[0].replace('*', 'dev')
  const step = (title, ...content) => h('li', h('h3', title), content)
  const text = h('textarea.file', {required: true, placeholder: 'LOG_LEVEL=debug\nDB_HOST=10.0.0.7'})
  const onsubmit = event => {
    event.preventDefault()
    setImportDraft('', {value: text.value, target: ns, format: 'env', isSecret: true})
    go(viewHref('import', ''))
  }
  return h('div.card.welcome',
    emptyState('grid', 'No settings yet',
      h('p', 'Start with the ', mono('.env'), ' file of an application. Next you choose a namespace, such as ',
        mono('shop-dev'), ', and the secrets to encrypt. Nothing is saved until you have reviewed it.')),
    h('form.stack', {onsubmit}, field('Paste a .env file', text),
      h('div.row', button('Import settings', null, {kind: 'primary', type: 'submit'}),
        linkButton('Choose a file', viewHref('import', '')), button('Add one setting', () => newSetting(ns)))),
    h('ol',
      step('Or import it from a shell', codeBlock(`confman import ${ns} .env`)),
      step('Or add a setting with the HTTP API',
        codeBlock(curl({method: 'PUT', path: configPath(ns, 'GREETING'), body: {value: 'hello'}}), 'request')),
      step('Then start your application with its settings', codeBlock(runCommand(ns), 'run command'),
        h('p.hint', runHint))))
}
