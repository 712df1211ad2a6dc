/**
 * @template {string} Name
 * @typedef {Name extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[Name] : HTMLElement} ElementOf
 */

/** @typedef {{dialog: 'dialog', find: 'input', 'as-of': 'input'}} TagsByID */

/** @type {<ID extends string>(id: ID) => ID extends keyof TagsByID ? ElementOf<TagsByID[ID]> : HTMLElement} */
export const $ = id => /** @type {any} */ (document.getElementById(id))

/** @type {(selector: string, root?: ParentNode) => HTMLElement} */
export const query = (selector, root = document) => root.querySelector(selector)

/** Reports whether the focus in a text field would open a keyboard that covers the page. */
export const isTouch = () => matchMedia('(pointer: coarse)').matches

const nodesOf = children => children.flat(Infinity).filter(child => child || child === 0)
const properties = new Set(['value', 'disabled', 'checked'])

// The defaults of every field. Without autocomplete=off, browsers write its text to their session
// files. The other features would alter a key or a value, or send it to a service.
const verbatim = {autocomplete: 'off', autocorrect: 'off', autocapitalize: 'off', spellcheck: 'false'}

// The elements that hold keys, values and API keys, which a browser must not translate.
const storedData = 'code, pre, textarea, .mono, .key, .value, .inline-diff, .diff, .chip, .service-name'

/**
 * Creates an element, as in h('a.key', {href: '#/'}, 'text', child). Strings become text, never
 * HTML. Children may be nested in arrays, and falsy ones are skipped.
 * @template {string} Tag
 * @param {Tag} tag
 * @param {any} [props]  the attributes, or the first child
 * @param {...any} children
 * @returns {ElementOf<Tag extends `${infer Name}.${string}` ? Name : Tag>}
 */
export function h(tag, props, ...children) {
  const [name, ...classes] = tag.split('.')
  const element = document.createElement(name)
  if (classes.length) element.className = classes.join(' ')
  if (props?.constructor !== Object) {
    children.unshift(props)
    props = {}
  }
  if (name === 'input' || name === 'textarea') props = {...verbatim, ...props}
  for (const [name, value] of Object.entries(props)) {
    if (value === undefined || value === null || value === false) continue
    if (name.startsWith('on') || properties.has(name)) element[name] = value
    else if (name === 'class') element.className += ' ' + value
    else element.setAttribute(name, value === true ? '' : value)
  }
  if (element.matches(storedData)) element.translate = false
  element.append(...nodesOf(children))
  return /** @type {any} */ (element)
}

/**
 * Runs update. If that replaces the focused control, the one with the same label gets the focus.
 */
function keepingFocus(box, update) {
  const focused = document.activeElement
  const labelOf = element => element.ariaLabel || element.getAttribute('href') || element.textContent
  const hadFocus = box.contains(focused)
  update()
  if (!hadFocus || document.activeElement === focused) return
  const candidates = [...box.querySelectorAll(focused.tagName)]
  const successor = focused.isConnected ? focused : candidates.find(other => labelOf(other) === labelOf(focused))
  successor?.focus({preventScroll: true})
}

/** Replaces the children of box. */
export const fill = (box, ...children) => keepingFocus(box, () => box.replaceChildren(...nodesOf(children)))

/** Like fill, but does nothing if the result would look the same. Use it for polled content. */
export function patch(box, ...children) {
  const next = box.cloneNode()
  next.append(...nodesOf(children))
  if (!next.isEqualNode(box)) fill(box, ...next.childNodes)
}

const rendered = new WeakMap() // for each list, its elements by signature

/**
 * Renders items into box. An item keeps its element for as long as its signature stays the same, so
 * that live updates disturb neither the focus nor the scroll position.
 */
export function renderList(box, items, signatureOf, render) {
  const old = rendered.get(box) ?? new Map()
  const next = new Map()
  for (const item of items) {
    const signature = signatureOf(item)
    next.set(signature, old.get(signature) ?? render(item))
  }
  rendered.set(box, next)
  keepingFocus(box, () => {
    for (const [signature, element] of old) if (!next.has(signature)) element.remove()
    let cursor = box.firstChild
    for (const element of next.values()) {
      if (element === cursor) cursor = cursor.nextSibling
      else box.insertBefore(element, cursor)
    }
  })
}

/**
 * Imports functions on first use, as in const {undo} = lazy('./actions.js'). They become async.
 * Each module costs a request, so this keeps the first view from waiting for those that it does not
 * need.
 * @returns {Record<string, (...args: any[]) => Promise<any>>}
 */
export const lazy = path => new Proxy({}, {get: (_, name) => async (...args) => (await import(path))[name](...args)})

export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

/**
 * Wraps an async function so that its runs never overlap. Calls during a run cause one more run,
 * interval milliseconds after it.
 */
export function coalesce(run, interval = 100) {
  let last = Promise.resolve(), queued = null
  return () => queued ??= last.then(() => {
    queued = null
    const result = run()
    last = Promise.allSettled([result]).then(() => sleep(interval))
    return result
  })
}
