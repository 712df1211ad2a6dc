// Parsing of times and durations. cli_time.go implements the same rules for the CLI, and
// testdata/moments.txt tests both.

// parseTime parses a revision or a past time: 1h, yesterday, friday 9:00, 19.12.2026. It returns
// the API's form of it, '' for now, or null for invalid input.
export function parseTime(text, now = new Date()) {
  text = normalize(text).replace(/^@/, '')
  if (!text || text === 'now') return ''
  if (/^\d+$/.test(text)) return text
  const seconds = parseDuration(text.replace(/^-/, '').replace(/ ago$/, ''))
  if (seconds >= 0) return `-${seconds}s`
  const date = parseDate(text.replace(/^last /, ''), now, -1)
  return date && date <= now ? date.toISOString() : null
}

// secondsUntil parses a duration or deadline: 30 min, 1 h 30 min, until 18:00, until monday 8:00. A
// deadline is resolved relative to written, the time it was entered. It returns NaN for invalid
// input.
export function secondsUntil(text, written, now = new Date()) {
  text = normalize(text).replace(/^until /, '').replace(/^in /, '')
  const seconds = parseDuration(text)
  if (seconds >= 0) return seconds || NaN
  const end = parseDate(text.replace(/^next /, ''), written, 1)
  return end > written ? Math.max(1, Math.ceil((+end - +now) / 1000)) : NaN
}

/** Reports whether a text for secondsUntil is a duration, as opposed to a deadline. */
export const isDuration = text => parseDuration(normalize(text).replace(/^in /, '')) >= 0

/**
 * Parses the expiry of a secret: 90 days, 2027-12-31, never. It returns the API's form of it, in which a
 * duration stays a duration, '' for the default, or null for invalid input.
 * @type {(text: string, now?: Date) => ?string}
 */
export function parseExpiry(text, now = new Date()) {
  if (/\d\s*M(?![A-Za-z])/.test(text)) return null // 6M may mean months
  text = normalize(text).replace(/^until /, '').replace(/^in /, '')
  if (!text || text === 'never') return text
  const seconds = parseDuration(text), unit = [...'dhms'].find(unit => seconds % units[unit] === 0)
  if (seconds > 0) return seconds / units[unit] + unit
  const end = parseDate(text.replace(/^next /, ''), now, 1)
  return end > now ? end.toISOString() : null
}

const normalize = text => text.trim().replace(/\s+/g, ' ').toLowerCase()

const units = {
  s: 1, sec: 1, second: 1, m: 60, min: 60, minute: 60, h: 3600, hr: 3600, hour: 3600, d: 86400, day: 86400,
  w: 604800, week: 604800,
}

// parseDuration parses a duration into seconds: 30m, 1h30m, 1.5 hours, 2 weeks.
function parseDuration(text) {
  const part = /(\d+(?:[.,]\d+)?) ?([a-z]+) ?/y
  let sum = text ? 0 : NaN
  while (part.lastIndex < text.length) {
    const [, number, unit] = part.exec(text) || []
    if (!number) return NaN
    // "ms" is not a plural of "m".
    sum += Number(number.replace(',', '.')) * (units[unit] || unit.length > 2 && units[unit.replace(/s$/, '')] || NaN)
  }
  return sum <= 100 * 366 * 86400 ? Math.round(sum) : NaN
}

// parseDate parses a day, a time or both: friday, tomorrow 9:00, 19.12.2026, 18:00. It picks the
// nearest match in the past (direction -1) or future (1). A day alone means midnight. It returns
// null for invalid input.
function parseDate(text, now, direction) {
  const zoned = /^(\d{4}-\d\d-\d\d)[t ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(z|[-+]\d\d:\d\d)$/
  const [, utcDay, utcTime, zone] = zoned.exec(text) || []
  if (zone) {
    const isReal = new Date(utcDay).toJSON()?.startsWith(utcDay) // a browser turns February 31 into March 3
    return isReal ? new Date(`${utcDay}T${utcTime}${zone.toUpperCase()}`) : null
  }

  const [, day, hours, minutes, seconds] = /^(.*?)(?:(?:^| |t)([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?)?$/.exec(text)
  const at = (year, month, date) => new Date(year, month, date, +hours || 0, +minutes || 0, +seconds || 0)
  const on = days => at(now.getFullYear(), now.getMonth(), now.getDate() + days)
  const isPassed = date => (date - now) * direction <= 0
  if (!day) return !hours ? null : on(isPassed(on(0)) ? direction : 0)

  const named = {yesterday: -1, today: 0, tomorrow: 1}[day]
  if (named !== undefined) return on(named)
  const weekday = day.length < 3 ? -1 : ['sunday', 'monday', 'tuesday', 'wednesday', 'thursday', 'friday', 'saturday']
    .findIndex(name => name.startsWith(day))
  if (weekday >= 0) {
    let days = hours && direction > 0 && !isPassed(on(0)) ? 0 : direction // today may match
    while (on(days).getDay() !== weekday) days += direction
    return on(days)
  }

  const [, d, m, y] = /^(\d\d?)\.(\d\d?)\.(\d{4})?$/.exec(day) || []
  const [, year = y, month = m, date = d] = /^(\d{4})-(\d\d)-(\d\d)$/.exec(day) || []
  const inYear = (year, later = 0) => at(year, +month - 1, Number(date) + later)
  const isOver = isPassed(inYear(now.getFullYear(), !hours && direction > 0 ? 1 : 0)) // today has not passed yet
  const nearest = inYear(year || now.getFullYear() + (isOver ? direction : 0))
  // Reject dates such as February 31.
  return nearest.getMonth() === +month - 1 && nearest.getDate() === Number(date) ? nearest : null
}
