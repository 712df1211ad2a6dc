import {isSealed} from './dom.js'

// looksLikePassword says whether a setting seems to hold a password that others should not read. The commands have the same rules in cli_secret.go.
export function looksLikePassword(name, value) {
  value = value.trim()
  if (isSealed(value) || value === '(sealed)') return false
  if (passwordInValue.test(value)) return true

  const words = ('_' + name.replace(/([a-z0-9])([A-Z])/g, '$1_$2')).replace(/[^A-Za-z0-9]/gu, '_').toUpperCase() // each word begins with _
  if (!passwordName.test(words) || words.includes('_PUBLIC_')) return false
  return value !== '' && !switches.includes(value.toLowerCase()) && !otherValue.test(value)
}

const anyOf = forms => forms.map(form => form.source).join('|')

// For names that end with the word for a password. What follows it in others says that they are about one: TOKEN_TTL, SECRET_NAME.
const passwordName = new RegExp(`(${anyOf([
  /(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|CREDENTIAL|API_?KEY)S?/,
  /_(DB)?(PASS|PWD|PW)/,
  /_SALT/,
  /_(PRIVATE|SIGNING|MASTER|AUTH|FERNET|LICENSE|[A-Z]*CRYPT[A-Z]*)_?KEYS?/,
])})(_?V?[0-9]+|_(ACCESS|KEY|BASE|VALUE|OLD|NEW|PREVIOUS|TEST|DEV|STAGING|PROD|PRODUCTION))*$`)

// For values that say themselves what they are. A placeholder for a password, as ${DB_PASSWORD}, is none.
const passwordInValue = new RegExp(anyOf([
  /:\/\/[^\s/?#:]*:[^\s/@$<{*][^\s/@]*@/, // in an address
  /:[^\s/@:"$<{*][^\s/@:"]*@(tcp|unix)\(/, // of a database in Go
  /\b([Pp]assword|PASSWORD|[Pp]wd|PWD|AccountKey|SharedAccessKey)[ \t]*=[ \t]*["']?[^\s"'&;$<{*%]/, // in a connection string
  /[?&](token|api_?key|access_token|secret|sig)=[\w%.-]{16}/, // in a webhook's address
  /hooks\.slack\.com\/(services|workflows|triggers)\/\w|discord(app)?\.com\/api\/webhooks\/\d|\.webhook\.office\.com\/webhook/,
  /-----BEGIN [A-Z ]*PRIVATE KEY|\bAGE-SECRET-KEY-|PuTTY-User-Key-File/,
  /\bcm_[\w-]{43}/, // an API key of Confman
  /[\w-]\.eyJ[\w-]{8,}\.[\w-]{8}/, // the end of a JSON Web Token
  /\b(gh[oprsu]|github_pat|npm|hf)_[A-Za-z0-9]{16}/,
  /\b(gl(pat|dt|rt|cbt|ptt|agent)-|xox[a-z]-|xapp-|pypi-AgE|dop_v1_|dckr_pat_|hvs\.|ya29\.|GOCSPX-|AIza|ABSK)[\w-]{16}/,
  /\b([rs]k_(live|test)_\w|whsec_\w|sk-[\w-]{5})[\w-]{15}|\bSG\.[\w-]{16,}\.[\w-]{16}/, // Stripe, OpenAI and others, SendGrid
  /^base64:[A-Za-z0-9+/]{43}=$/, // Laravel
]))

// Values that turn something on or off.
const switches = ['true', 'false', 'yes', 'no', 'on', 'off', 'enabled', 'disabled', 'null', 'nil', 'none', 'undefined']

// For what cannot be a password, although the name says so.
const otherValue = new RegExp(`^(${anyOf([
  /[-+]?[0-9][0-9.,_]*/,
  /([0-9]+(\.[0-9]+)?(ns|us|ms|[smhdwy]))+|[0-9]+ ?(second|minute|hour|day|week|month|year)s?|PT?[0-9]+[YMWDHS]/,
  /\$\{[^}]*\}|\$\([^)]*\)|\$[A-Z][A-Z0-9_]*|%[A-Z][A-Z0-9_]*%|\{\{.*\}\}|<[^>]*>/, // stands for another value
  /(~|\.\.?)?\/[A-Za-z_.-]+(\/.*)?|[A-Za-z]:\\.*|[\w./\\-]+\.(json|pem|key|crt|p12|pfx|jks|txt|ya?ml)/, // a file
  /[a-z][a-z0-9+.:-]*:\/\/.*|arn:.*/, // an address
  /(age1|(sk-)?(ssh|ecdsa)-|-----BEGIN (CERTIFICATE|[A-Z ]*PUBLIC KEY)).*/,
])})$`, 's')
