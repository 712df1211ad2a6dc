// Outlives a bad value, and returns 500.
const fs = require('node:fs')
const serve = require('./serve.js')

const greeting = process.env.GREETING
fs.appendFileSync('seen', greeting + '\n')
serve(() => greeting)
