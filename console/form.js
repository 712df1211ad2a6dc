import {spaces, sees, writes} from './state.js'
import {h, mono} from './dom.js'

// checked validates field on input, and returns it with an element for the message. The validator,
// says, returns {wrong} or {hint}.
export function checked(field, says) {
  const note = h('p', {role: 'status'})
  const check = () => {
    const {wrong = '', hint = ''} = says(field.value.trim())
    field.setCustomValidity(wrong)
    note.className = wrong ? 'bad-text' : 'soft'
    note.replaceChildren(...[field.value && wrong || hint].flat())
  }
  field.addEventListener('input', check)
  check()
  return [field, note]
}

// spaceField returns a namespace field that points out when the namespace is new.
export const spaceField = ns => checked(
  h('input.mono', {value: ns, placeholder: 'namespace', required: true, autocapitalize: 'off', list: 'spaces', 'aria-label': 'Namespace'}), aboutSpace)

function aboutSpace(ns) {
  if (!/^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$/.test(ns)) return {wrong: 'A namespace name must start with a letter or digit and contain only letters, digits and . _ -'}
  if (!writes(ns)) return {wrong: sees(ns) ? 'You have read-only access to this namespace' : 'You do not have access to this namespace'}
  return {hint: spaces.has(ns) ? '' : ['Namespace ', mono(ns), ' will be created when you save.']}
}

// aboutName validates the name of a setting.
export function aboutName(name) {
  if (name.split('/').some(part => ['', '.', '..'].includes(part))) return {wrong: 'Path segments cannot be empty, "." or ".."'}
  return new TextEncoder().encode(name).length > 512 ? {wrong: 'The name is longer than 512 bytes'} : {}
}
