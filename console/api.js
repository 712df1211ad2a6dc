import {above, apiKey, health, list, page, escaped} from './state.js'
import {$, h, button, span, waiting, copy} from './dom.js'

// search builds a query string, leaving @, / and : unescaped for readability.
function search(query = {}) {
  const text = ([name, values]) => [values].flat().filter(value => value || value === 0)
    .map(value => value === true ? name : name + '=' + encodeURIComponent(value).replace(/%(40|2F|3A)/g, decodeURIComponent))
  const parts = Object.entries(query).flatMap(text)
  return parts.length ? '?' + parts.join('&') : ''
}

export const path = (ref, key) => '/config/' + ref + (key ? '/' + escaped(key) : '')
export const background = {background: true} // survives navigation and is not shown in the request bar
const late = new Set()

// send performs {method, path, query, headers, body} and returns {status, headers, body}. On
// failure it throws the server's problem details (RFC 9457), with status 0 if there was no
// response. A read is aborted by signal, which defaults to leaving the current view.
export async function send(request, {background, signal = background ? null : page.signal} = {}) {
  const {method = 'GET', headers, body} = request
  const signals = [AbortSignal.timeout(30000)]
  if (method === 'GET' && signal) signals.push(signal)
  const began = performance.now()
  const showLate = () => waiting.textContent = late.size ? `Waiting for ${health.node || 'the node'}…` : ''
  const timer = setTimeout(() => { late.add(request); showLate() }, 600)
  let response, answer
  try {
    response = await fetch('api/v1' + request.path + search(request.query), {
      method, headers: {'X-API-Key': apiKey, ...headers}, body: typeof body === 'object' ? JSON.stringify(body) : body,
      cache: 'no-store', redirect: 'manual', signal: AbortSignal.any(signals),
    })
    answer = /json/.test(response.headers.get('Content-Type')) ? await response.json() : await response.text()
  } catch (error) {
    if (error.name === 'AbortError') throw error
    throw problem({status: 0, outcome: 'unknown', detail: `${health.node || 'The node'} is not responding`})
  } finally {
    clearTimeout(timer)
    late.delete(request)
    showLate()
  }
  if (!background) showLine(request, response, performance.now() - began)
  if (response.type === 'opaqueredirect' && method !== 'GET')
    throw problem({status: 307, outcome: 'not-applied', detail: `${health.node} does not forward writes. Open the web UI on ${health.leaderId}`})
  if (!response.headers.get('Confman-Node')) { // a proxy responded; after a 4xx it has not forwarded the request
    const refused = response.status >= 400 && response.status < 500
    throw problem({status: response.status, outcome: refused ? 'not-applied' : 'unknown', after: response.headers.get('Retry-After'),
      detail: response.status === 414 ? 'Too many settings for one request. Select fewer, or select all'
        : `A proxy in front of ${health.node || 'the node'} returned ${response.status || 'a redirect'} ${response.statusText}`})
  }
  if (response.status === 401) above.signIn(answer.detail)
  const {ok, status, statusText} = response
  if (!ok) throw problem({detail: status + ' ' + statusText, ...answer.detail && answer, status, after: response.headers.get('Retry-After')})
  return {status, headers: response.headers, body: answer}
}

export const problem = fields => Object.assign(new Error(fields.detail), fields)

// get performs a read. If the node cannot bound its staleness, get falls back to a stale read, and
// a notice warns the user.
export async function get(path, query, how) {
  try { return await send({path, query}, how) } catch (error) {
    if (error.status !== 503) throw error
    return send({path, query: {...query, stale: true}}, how)
  }
}

// find returns an entry, or null if it does not exist.
export async function find(ref, key, how) {
  if (ref === list.ref && list.whole && !list.entries.has(key)) return null
  try { return (await get(path(ref, key), {}, how)).body } catch (error) {
    if (error.status !== 404) throw error
    return null
  }
}

// pages yields every page of a paginated list.
export async function* pages(path, query) {
  for (let cursor = ''; cursor !== null;) {
    const {body} = await get(path, {...query, cursor}, background)
    yield body.items
    cursor = body.pagination.nextCursor
  }
}

export const whole = async (path, query) => (await Array.fromAsync(pages(path, query))).flat()
export const quoted = text => `'${text.replaceAll("'", `'\\''`)}'`

export function curl({method, path, query, headers = {}, body}) {
  const words = ['curl', method && '-X ' + method, '-H "X-API-Key: $KEY"']
  for (const [name, value] of Object.entries(headers)) words.push('-H ' + quoted(`${name}: ${value}`))
  if (body) words.push('-d ' + quoted(typeof body === 'string' ? body : JSON.stringify(body)))
  return [...words, quoted(new URL(`api/v1${path}${search(query)}`, location).href)].filter(Boolean).join(' ')
}

export let shown // the request in the request bar

// showLine shows a request in the request bar. Without a response, it previews what Save will send.
export function showLine(request, response, ms) {
  shown = request
  const conditions = Object.entries(request.headers || {}).map(([name, value]) => `  ${name}: ${value}`)
  const age = response?.headers.get('Confman-Staleness-Ms')
  $('line').className = response ? '' : 'next'
  $('line').replaceChildren(
    h('code.grow', `${request.method || 'GET'} /api/v1${decodeURIComponent(request.path + search(request.query))}${conditions.join('')}`),
    response ? h('span', {title: 'Status and latency'}, `${response.status}  ${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`) : '',
    age ? h('span', {title: 'Maximum staleness of the response'}, `≤ ${span(age)} old`) : '',
    button('Copy as curl', () => copy(curl(shown)), {kind: 'plain', key: 'y'}))
}
