// The file formats, and exporting a namespace.

import {configPath, get} from './api.js'
import {button, menu, toast} from './components.js'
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

async function download(ref, format) {
  const query = format === 'flat' ? {map: true} : {format}
  const {body} = await get(configPath(ref), query, {asText: true})
  const secrets = body.match(/-----BEGIN AGE ENCRYPTED FILE-----/g)?.length ?? 0, command = `confman export ${ref}`
  const warning = `This file holds ${count(secrets, 'secret')} as ciphertext. For the plaintext, a recipient can run `
  const heading = secrets && format === 'env' ? `# ${warning}${command}\n` : ''
  if (secrets) toast(warning, mono(command))
  downloadFile(`${ref}.${format === 'flat' ? 'flat.json' : format}`, [heading, body])
}

/** Saves the concatenation of some strings as a file. */
export function downloadFile(name, parts) {
  const url = URL.createObjectURL(new Blob(parts))
  h('a', {href: url, download: name}).click()
  setTimeout(() => URL.revokeObjectURL(url), 60e3) // Safari reads the URL some time after the click
}

export const exportMenu = ref => menu('Export', Object.entries(formats).map(([format, {label}]) =>
  button(label, () => download(ref, format), {kind: 'quiet', 'aria-label': 'Export as ' + label})))
