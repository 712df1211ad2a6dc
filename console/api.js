import {button, copyText, toast} from './components.js'
import {plainDetail, rewordNotes} from './messages.js'
import {state, emit, canWrite, encodeKey} from './state.js'
import {duration, shellQuote} from './format.js'
import {$, h, fill} from './dom.js'

/**
 * @typedef {{method?: string, path: string, query?: Record<string, any>, headers?: object, body?: any}} Request
 * @typedef {{signal?: AbortSignal, quiet?: boolean, headers?: object}} Options
 *   A quiet request stays out of the request bar.
 */

/** @type {Options} */
export const quiet = {quiet: true}
export const configPath = (ref, key) => '/config/' + ref + (key ? '/' + encodeKey(key) : '')

/** Creates an error with the fields of the server's problem details (RFC 9457). */
export const problem = fields => Object.assign(new Error(fields.detail), {status: 0}, fields)

/** Builds a query string, leaving @, / and : unescaped for readability. */
function queryString(query = {}) {
  const encode = value => encodeURIComponent(value).replace(/%(40|2F|3A)/g, decodeURIComponent)
  const parts = Object.entries(query).flatMap(([name, values]) => [values].flat()
    .filter(value => value || value === 0)
    .map(value => value === true ? name : `${name}=${encode(value)}`))
  return parts.length ? '?' + parts.join('&') : ''
}

const slowRequests = new Set()
const showWaiting = () => fill($('waiting'), slowRequests.size > 0 && `Waiting for ${state.health.node || 'the node'}…`)

/**
 * Sends a request. On failure it throws a problem, with status 0 if there was no response.
 * @param {Request} request
 * @param {Options & {asText?: boolean}} options
 * @returns {Promise<{status: number, headers: Headers, body: any}>}
 */
export async function send(request, {signal, quiet, asText, headers: extra} = {}) {
  const {method = 'GET'} = request, headers = {...request.headers, ...extra}
  const node = state.health.node || 'the node', {apiKey} = state
  const start = performance.now()
  const timer = quiet ? 0 : setTimeout(() => { slowRequests.add(request); showWaiting() }, 1000)
  let response, body
  try {
    response = await fetch('api/v1' + request.path + queryString(request.query), {
      method,
      headers: {'X-API-Key': apiKey, ...headers},
      body: typeof request.body === 'object' && !(request.body instanceof File) ? JSON.stringify(request.body) : request.body,
      cache: 'no-store',
      redirect: 'manual',
      signal: AbortSignal.any([AbortSignal.timeout(30000), signal].filter(Boolean)),
    })
    const isJSON = /json/.test(response.headers.get('Content-Type')) && !(asText && response.ok)
    body = isJSON ? await response.json() : await response.text()
  } catch (error) {
    if (error.name === 'AbortError') throw error
    throw problem({outcome: 'unknown', detail: `No response from ${node}`})
  } finally {
    clearTimeout(timer)
    if (slowRequests.delete(request)) showWaiting()
  }
  if (!quiet) showRequest(request, response, performance.now() - start)

  const {ok, status, statusText} = response, retryAfter = response.headers.get('Retry-After')
  if (response.type === 'opaqueredirect' && method !== 'GET') {
    const detail = `${node} does not forward writes. Open the web UI on ${state.health.leaderId}`
    throw problem({status: 307, outcome: 'not-applied', detail})
  }
  if (!response.headers.get('Confman-Node')) { // a proxy responded; after a 4xx it has not forwarded the request
    const detail = [414, 431].includes(status) ? 'Too many settings for one request. Select fewer'
      : `A proxy in front of ${node} returned ${status || 'a redirect'} ${statusText}`
    throw problem({status, outcome: status >= 400 && status < 500 ? 'not-applied' : 'unknown', retryAfter, detail})
  }
  if (status === 401 && apiKey === state.apiKey) emit('unauthorized', body.detail)
  if (ok || status === 304) {
    rewordNotes(body)
    return {status, headers: response.headers, body}
  }
  const detail = body.detail ? plainDetail({...body, status}) : `${status} ${statusText}`
  throw problem({...body.detail && body, detail, status, retryAfter})
}

const polled = new Map() // the last response by URL, oldest first

/**
 * Returns the current body of a list that is polled. The node sends it only if it has changed, so
 * the caller must not modify it.
 */
export async function getPolled(path, query) {
  const url = path + queryString(query), last = polled.get(url), etag = last?.headers.get('ETag')
  const response = await send({path, query, headers: etag && {'If-None-Match': etag}}, quiet)
  const current = response.status === 304 ? last : response
  polled.delete(url)
  polled.set(url, current)
  if (polled.size > 10) polled.delete(polled.keys().next().value)
  return current.body
}

/** Performs a read. Without a quorum it falls back to a stale read, and a notice warns the user. */
export async function get(path, query, options) {
  try {
    return await send({path, query}, options)
  } catch (error) {
    if (error.status !== 503) throw error
    return send({path, query: {...query, consistent: false, stale: true}}, options)
  }
}

/** Returns all pages of a list as one, with the other fields of the last. */
export async function getList(path, query, options = quiet) {
  const pages = []
  for (let cursor = ''; ;) {
    const {body} = await get(path, {limit: 1000, ...query, cursor}, options)
    pages.push(body)
    cursor = body.pagination.nextCursor
    if (cursor === null) return {...body, pages, items: pages.flatMap(({items}) => items)}
  }
}

/** Returns the items of all pages of a list. */
export const getAll = async (path, query, options) => (await getList(path, query, options)).items

/** Returns a catch handler that turns a 404 into value. */
export const ifMissing = value => error => {
  if (error.status !== 404) throw error
  return value
}

/**
 * Returns an entry, or null if it does not exist. It lists by prefix, since browsers log every 404.
 * @type {(ref: string, key: string, options?: Options & {consistent?: boolean}) => Promise<any>}
 */
export async function getEntry(ref, key, {consistent, ...options} = quiet) {
  if (!ref.includes('@') && !state.namespaces.has(ref) && !consistent) return null
  const response = await get(configPath(ref), {prefix: key, limit: 1, consistent}, options).catch(ifMissing(null))
  return response?.body.items.find(entry => entry.key === key) ?? null
}

/** Returns the current entries of a namespace that match a query. The namespace need not exist. */
export const getEntries = async (ns, query, options) => !state.namespaces.has(ns) && !query?.consistent ? []
  : getAll(configPath(ns), {limit: 10000, ...query}, options).catch(ifMissing([]))

/**
 * Returns the request that saves changes to ns as one revision. It is the only way to save
 * settings.
 * @param {[string, {value?: string, type?: string, seal?: boolean, expires?: string, delete?: boolean,
 *   restate?: boolean, ifRevision?: number}][]} changes
 */
export const batchRequest = (ns, changes) =>
  ({method: 'POST', path: '/batch/' + ns, body: {changes: Object.fromEntries(changes)}})

/**
 * Does a dry run of a write to ns. If the user cannot write there, it previews a proposal.
 * @type {(ns: string, request: Request, options?: Options) => ReturnType<typeof send>}
 */
export const previewWrite = (ns, request, options) =>
  send({...request, query: {propose: !canWrite(ns), ...request.query, 'dry-run': true}}, options)

/** Returns a response's note with a code, or undefined. docs/reference/api.md lists the codes. */
export const findNote = ({codedNotes = []}, code) => codedNotes.find(note => note.code === code)

/**
 * Streams the audit log of one namespace, or of all. It calls onEvents with each batch, and returns
 * when the stream ends. It starts after the revision since, or after the event id. The stream of all
 * namespaces has '' for every value, or an open tab would make its user a reader of them all.
 * @param {string} ns
 * @param {{since?: number, id?: string}} position
 */
export async function streamEvents(ns, {since, id}, signal, onEvents) {
  const query = queryString({since: !id && since, 'omit-values': !ns})
  const response = await fetch(`api/v1/audit${ns && '/' + ns}${query}`, {
    signal,
    cache: 'no-store',
    headers: {'X-API-Key': state.apiKey, Accept: 'text/event-stream', ...id && {'Last-Event-ID': id}},
  })
  if (!response.ok) throw problem({status: response.status, detail: response.statusText})

  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  const close = () => reader.cancel().catch(() => {})
  for (let rest = ''; ;) {
    const watchdog = setTimeout(close, 60000) // the node sends a heartbeat every 15 s
    const {value, done} = await reader.read().finally(() => clearTimeout(watchdog))
    if (done) return
    const messages = (rest + value).split('\n\n')
    rest = messages.pop()
    const events = messages.map(message => /^data: ([^\n]*)/m.exec(message)).filter(Boolean)
    if (events.length) onEvents(events.map(([, data]) => JSON.parse(data)))
  }
}

/** @param {Request} request */
export function curl({method, path, query, headers = {}, body}) {
  const words = ['curl', method && '-X ' + method, '-H "X-API-Key: $KEY"']
  for (const [name, value] of Object.entries(headers)) words.push('-H ' + shellQuote(`${name}: ${value}`))
  if (body instanceof File) words.push('--data-binary ' + shellQuote('@' + body.name))
  else if (body) words.push('-d ' + shellQuote(typeof body === 'string' ? body : JSON.stringify(body)))
  words.push(shellQuote(new URL(`api/v1${path}${queryString(query)}`, location.href).href))
  return words.filter(Boolean).join(' ')
}

let lastRequest

export async function copyLastRequest() {
  if (!lastRequest) return
  await copyText(curl(lastRequest))
  toast('Copied')
}

/** Shows a request in the request bar. Without a response, it previews what Save will send. */
export function showRequest(request, response, ms) {
  lastRequest = request
  const conditions = Object.entries(request.headers || {}).map(([name, value]) => `  ${name}: ${value}`).join('')
  const url = decodeURIComponent(request.path + queryString(request.query))
  fill($('request'), h('code', `${request.method || 'GET'} /api/v1${url}${conditions}`),
    h('span', response ? `${response.status}, ${duration(ms)}` : 'not sent yet'),
    button('Copy as curl', copyLastRequest, {kind: 'small'}))
}
