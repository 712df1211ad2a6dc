import {isSealed} from './dom.js'

// looksLikePassword reports whether a setting appears to hold an unencrypted credential.
// cli_secret.go implements the same rules for the CLI.
export function looksLikePassword(name, value) {
  value = value.trim()
  if (isSealed(value) || value === '(sealed)') return false
  if (passwordInValue.test(value)) return true

  const words = ('_' + name.replace(/([a-z0-9])([A-Z])/g, '$1_$2')).replace(/[^A-Za-z0-9]/gu, '_').toUpperCase() // each word begins with _
  if (!passwordName.test(words) || words.includes('_PUBLIC_')) return false
  return value !== '' && !switches.includes(value.toLowerCase()) && !otherValue.test(value)
}

const anyOf = forms => forms.map(form => form.source).join('|')

// Matches names that end in a word for a credential. Names such as TOKEN_TTL and SECRET_NAME only
// describe one.
const passwordName = new RegExp(`(${anyOf([
  /(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|CREDENTIAL|API_?KEY)S?/,
  /_(DB)?(PASS|PWD|PW)/,
  /_SALT/,
  /_(PRIVATE|SIGNING|MASTER|AUTH|FERNET|LICENSE|[A-Z]*CRYPT[A-Z]*)_?KEYS?/,
])})(_?V?[0-9]+|_(ACCESS|KEY|BASE|VALUE|OLD|NEW|PREVIOUS|TEST|DEV|STAGING|PROD|PRODUCTION))*$`)

// Matches values that are recognizable as credentials, but not placeholders such as ${DB_PASSWORD}.
const passwordInValue = new RegExp(anyOf([
  /:\/\/[^\s/?#:]*:[^\s/@$<{*][^\s/@]*@/, // in a URL
  /:[^\s/@:"$<{*][^\s/@:"]*@(tcp|unix)\(/, // in a Go MySQL DSN
  /\b([Pp]assword|PASSWORD|[Pp]wd|PWD|AccountKey|SharedAccessKey)[ \t]*=[ \t]*["']?[^\s"'&;$<{*%]/, // in a connection string
  /[?&](token|api_?key|access_token|secret|sig)=[\w%.-]{16}/, // in a webhook URL
  /hooks\.slack\.com\/(services|workflows|triggers)\/\w|discord(app)?\.com\/api\/webhooks\/\d|\.webhook\.office\.com\/webhook/,
  /-----BEGIN [A-Z ]*PRIVATE KEY|\bAGE-SECRET-KEY-|PuTTY-User-Key-File/,
  /\bcm_[\w-]{43}/, // a Confman API key
  /[\w-]\.eyJ[\w-]{8,}\.[\w-]{8}/, // the end of a JWT
  /\b(gh[oprsu]|github_pat|npm|hf)_[A-Za-z0-9]{16}/,
  /\b(gl(pat|dt|rt|cbt|ptt|agent)-|xox[a-z]-|xapp-|pypi-AgE|dop_v1_|dckr_pat_|hvs\.|ya29\.|GOCSPX-|AIza|ABSK)[\w-]{16}/,
  /\b([rs]k_(live|test)_\w|whsec_\w|sk-[\w-]{5})[\w-]{15}|\bSG\.[\w-]{16,}\.[\w-]{16}/, // Stripe, OpenAI and others, SendGrid
  /^base64:[A-Za-z0-9+/]{43}=$/, // Laravel
]))

// Boolean and null-like values.
const switches = ['true', 'false', 'yes', 'no', 'on', 'off', 'enabled', 'disabled', 'null', 'nil', 'none', 'undefined']

// Matches values that are not credentials, whatever the name suggests.
const otherValue = new RegExp(`^(${anyOf([
  /[-+]?[0-9][0-9.,_]*/,
  /([0-9]+(\.[0-9]+)?(ns|us|ms|[smhdwy]))+|[0-9]+ ?(second|minute|hour|day|week|month|year)s?|PT?[0-9]+[YMWDHS]/,
  /\$\{[^}]*\}|\$\([^)]*\)|\$[A-Z][A-Z0-9_]*|%[A-Z][A-Z0-9_]*%|\{\{.*\}\}|<[^>]*>/, // a placeholder
  /(~|\.\.?)?\/[A-Za-z_.-]+(\/.*)?|[A-Za-z]:\\.*|[\w./\\-]+\.(json|pem|key|crt|p12|pfx|jks|txt|ya?ml)/, // a file path
  /[a-z][a-z0-9+.:-]*:\/\/.*|arn:.*/, // a URL or ARN
  /(age1|(sk-)?(ssh|ecdsa)-|-----BEGIN (CERTIFICATE|[A-Z ]*PUBLIC KEY)).*/,
])})$`, 's')
