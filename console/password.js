// These functions mirror those in the CLI's secret_password.go, and a test compares their results.

import * as patterns from './patterns.js'
import {isSealed} from './services.js'

const matches = (list, text) => patterns[list].some(pattern => pattern.test(text))
const findAll = (list, text) =>
  patterns[list].flatMap(pattern => [...text.matchAll(new RegExp(pattern, pattern.flags + 'g'))])
const wordsOf = name => ('_' + name.replace(/([a-z0-9])([A-Z])/g, '$1_$2')).replace(/[^A-Za-z0-9]/gu, '_').toUpperCase()

// looksLikePassword reports whether a setting appears to hold an unencrypted credential.
export function looksLikePassword(name, value) {
  value = value.trim()
  if (isSealed(value) || value === '(sealed)') return false
  return isPasswordField(wordsOf(name), value) || matches('passwordValue', value) ||
    findAll('passwordSlot', value).some(([, password]) => !matches('placeholder', password)) ||
    hasField(value, isPasswordField)
}

// mayBePassword reports whether a preview should hide a setting's value.
export function mayBePassword(name, value) {
  value = value.trim()
  if (isSealed(value) || value === '(sealed)' || matches('publicKeys', value)) return false
  const words = wordsOf(name)
  const isPublic = matches('identifierName', words) || matches('quantity', value) || matches('placeholder', value)
  return isSuspectField(words, value) ||
    !isPublic && (matches('suspectValue', value) || matches('randomValue', value)) ||
    hasField(value, isSuspectField) || looksLikePassword(name, value)
}

function isPasswordField(words, value) {
  const isKey = matches('keyName', words) && !matches('lookupKeyName', words)
  const isPassword = matches('passwordName', words)
  if (!(isKey || isPassword) || matches('descriptiveName', words)) return false
  if (matches('numericPassword', `${words}=${value}`)) return true
  const needsRandom = !isPassword || matches('placeName', words)
  return (!needsRandom || matches('randomValue', value)) && !isTextForUsers(words, value) &&
    !['switchValue', 'placeholder', 'quantity', 'otherValue'].some(list => matches(list, value))
}

const isTextForUsers = (words, value) =>
  [matches('promptName', words), matches('sentenceEnd', value), matches('passwordWord', value)]
    .filter(Boolean).length >= 2 && matches('sentence', value)

const isSuspectField = (words, value) =>
  matches('suspectName', words) && !matches('switchValue', value) && !matches('placeholder', value) &&
  !(matches('descriptiveName', words) && matches('quantity', value))

// hasField reports whether text contains a field that passes a test.
const hasField = (text, test) => findAll('fieldName', text).some(({0: match, 1: name, index}) => {
  const rest = text.slice(index + match.length, index + match.length + 200)
  return test(wordsOf(name), patterns.fieldValue.map(pattern => pattern.exec(rest)).find(Boolean)?.[1] ?? '')
})
