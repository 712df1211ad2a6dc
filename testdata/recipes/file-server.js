// Usage: node file-server.js FILE [watch]
//
// Reads a JSON or YAML file, and exits on a bad value. After SIGHUP, it keeps the old value instead,
// as Prometheus does.
const fs = require('node:fs')
const serve = require('./serve.js')

const [file, watch] = process.argv.slice(2)
let greeting

function load() {
  const [, value] = fs.readFileSync(file, 'utf8').match(/GREETING\W+(\w+)/)
  fs.appendFileSync('seen', value + '\n')
  if (value === 'bad') throw new Error('invalid GREETING')
  greeting = value
}

load()
if (watch) fs.watchFile(file, {interval: 200}, load)
process.on('SIGHUP', () => {
  try {
    load()
  } catch (error) {
    console.error(error.message)
  }
})
serve(() => greeting)
