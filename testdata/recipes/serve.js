// An HTTP server that finishes its requests on SIGTERM.
const fs = require('node:fs')
const http = require('node:http')
const {setTimeout: sleep} = require('node:timers/promises')

module.exports = function serve(currentGreeting) {
  const server = http.createServer(async (request, response) => {
    const greeting = currentGreeting()
    if (request.url.startsWith('/slow')) {
      fs.writeFileSync('begun', '')
      while (!fs.existsSync('finish')) await sleep(50)
    }
    response.statusCode = greeting === 'bad' ? 500 : 200
    response.end(greeting)
  })
  server.listen(process.env.PORT, '127.0.0.1')
  process.on('SIGTERM', () => server.close())
}
