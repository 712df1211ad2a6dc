// Outlives a bad value, and returns 500.
const fs = require('node:fs')
const http = require('node:http')

const greeting = process.env.GREETING
fs.appendFileSync('seen', greeting + '\n')
http.createServer((request, response) => {
  response.statusCode = greeting === 'bad' ? 500 : 200
  response.end(greeting)
}).listen(process.env.PORT, '127.0.0.1')
