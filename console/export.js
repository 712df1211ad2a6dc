// The file formats, and exporting a namespace.

import {configPath, get} from './api.js'
import {button, callout, menu, toast, openDialog, submitButton} from './components.js'
import {count, mono} from './format.js'
import {h} from './dom.js'

export const formats = {
  env: {label: '.env', extension: /(^|\.)env($|\.)/i},
  json: {label: 'JSON', extension: /\.jsonc?$/i},
  yaml: {label: 'YAML', extension: /\.ya?ml$/i},
  toml: {label: 'TOML', extension: /\.toml$/i},
  properties: {label: 'Properties', extension: /\.properties$/i},
  flat: {label: 'Flat JSON', extension: /\.flat\.json$/i},
}

/** Decodes a header in UTF-8, which browsers read as Latin-1. */
const decodeHeader = text => new TextDecoder().decode(Uint8Array.from(text, byte => byte.charCodeAt(0)))

async function download(ref, format) {
  const query = format === 'flat' ? {map: true} : {format}
  const {body, headers} = await get(configPath(ref), query, {asText: true})
  const secrets = body.match(/-----BEGIN AGE ENCRYPTED FILE-----/g)?.length ?? 0, command = `confman export ${ref}`
  const warning = `This file holds ${count(secrets, 'secret')} as ciphertext. For the plaintext, a recipient can run `
  const heading = secrets && format === 'env' ? `# ${warning}${command}\n` : ''
  if (secrets) toast(warning, mono(command))
  const name = `${ref}.${format === 'flat' ? 'flat.json' : format}`, note = headers.get('Confman-Note')
  downloadFile(name, [heading, body])
  if (!note) return
  openDialog({
    title: ['Exported ', mono(name), ' with warnings'], actions: submitButton('Close'),
    body: decodeHeader(note).split('\t').map(text => callout('warning', `Warning: ${text}.`)),
  })
}

/** Saves the concatenation of some strings as a file. */
export function downloadFile(name, parts) {
  const url = URL.createObjectURL(new Blob(parts))
  h('a', {href: url, download: name}).click()
  setTimeout(() => URL.revokeObjectURL(url), 60e3) // Safari reads the URL some time after the click
}

export const exportMenu = ref => menu('Export', Object.entries(formats).map(([format, {label}]) =>
  button(label, () => download(ref, format), {kind: 'quiet', 'aria-label': 'Export as ' + label})))
