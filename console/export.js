// The file formats, and exporting a namespace.

import {configPath, get} from './api.js'
import {button, menu} from './components.js'
import {h} from './dom.js'

// The flat formats need no format parameter: the server recognizes them by their first character.
export const formats = {
  env: {label: '.env', extension: /(^|\.)env($|\.)/i, isFlat: true},
  json: {label: 'JSON', extension: /\.jsonc?$/i},
  yaml: {label: 'YAML', extension: /\.ya?ml$/i},
  toml: {label: 'TOML', extension: /\.toml$/i},
  properties: {label: 'Properties', extension: /\.properties$/i},
  flat: {label: 'Flat JSON', isFlat: true},
}

async function download(ref, format) {
  const query = format === 'flat' ? {map: true} : {format}
  const {body} = await get(configPath(ref), query, {asText: true})
  const url = URL.createObjectURL(new Blob([body]))
  h('a', {href: url, download: `${ref}.${format === 'flat' ? 'json' : format}`}).click()
  setTimeout(() => URL.revokeObjectURL(url), 60e3) // Safari reads the URL some time after the click
}

export const exportMenu = ref => menu('Export', Object.entries(formats).map(([format, {label}]) =>
  button(label, () => download(ref, format), {kind: 'quiet', 'aria-label': 'Export as ' + label})))
