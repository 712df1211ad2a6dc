// The patterns of password detection, shared by password.js and the CLI's secret_password.go.
//
// The CLI parses this file, so keep to its layout: exported lists with one pattern or comment per
// line. A pattern must be valid in both JavaScript and RE2, and must not backtrack badly on a large
// value. One that uses \p needs the flag u. Names are matched in uppercase with _ before each word,
// so smtpPass is _SMTP_PASS.

// Names of credentials.
export const passwordName = [
  /(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|CREDENTIAL|(API|SECRET)_?KEY)S?(_|[0-9]|$)/,
  /_((DB|PG|SMTP|MAIL|ADMIN|ROOT|USER|KEY|STORE|REQUIRE)?(PASS|PWD|PW)|PSK|PASSCODE|PEPPER)(_|[0-9]|$)/,
  /_(PRIVATE|SIGNING|MASTER|AUTH|FERNET|LICENSE|HMAC|JWT|ENC|[A-Z]{0,4}CRYPT[A-Z]{0,5})_?KEYS?(_|[0-9]|$)/,
  /_(SALT|(REDIS|BASIC|MASTER)_?AUTH|ERLANG_COOKIE)(_?V?[0-9]+)?$/,
]

// Settings, as NAME=VALUE, whose number is not a quantity, because the last word names a credential.
export const numericPassword = [
  /^\w*(PASSWORD|PASSWD|PASSPHRASE|_PASSCODE)=[0-9]{4,}$/,
  /^\w*_(DB|PG|SMTP|MAIL|ADMIN|ROOT|USER|KEY|STORE|REQUIRE)?(PASS|PWD|PW)=[0-9]{4,}$/,
  /^\w*(SECRET|TOKEN|KEY|_PSK)=[0-9]{10,}$/,
]

// Names that hold a credential if the value looks random, or is a long number.
export const keyName = [
  /[A-Z0-9]_+KEYS?(_?V?[0-9]+)?$/,
]

// Names of keys that are public or that only identify something, however random they look.
export const lookupKeyName = [
  /_(PUB|PUBLISHABLE|ANON|SITE|HOST|PUSHER_APP|CACHE|PARTITION|ROUTING|IDEMPOTENCY|OBJECT|PROJECT)_KEY/,
]

// Names that describe a credential instead of holding one. A word that commonly identifies the
// credential's owner, as in PASSWORD_PROD, PASSWORD_USER or PASSWORD_EMAIL, does not belong here.
export const descriptiveName = [
  /_(PUBLIC|MAX|MIN)_|_PROXY_PASS$/,
  // References to Kubernetes Secrets.
  /_(PULL_SECRETS|EXISTING_SECRET)$/,
  /_(TTL|TIMEOUT|EXPIR[A-Z]*|LIFETIME|AGE|INTERVAL|SECOND|MINUTE|HOUR|DAY|MS)S?$/,
  /_(LENGTH|SIZE|LIMIT|COUNT|ITERATION|ROUND|COST|ATTEMPT|RATE|PORT)S?$/,
  /_(NAME|ID|ARN|REF|FILE|FILENAME|PATH|DIR|URL|URI|ENDPOINT|HOST|DOMAIN|REGION|SAME_?SITE)S?$/,
  /_(TYPE|MODE|METHOD|FORMAT|ALGO|ALGORITHM|POLICY|PATTERN|REGEX|VALIDATOR|BACKEND|PROVIDER)S?$/,
  /_(ISSUER|AUDIENCE|SCOPE|HEADER|PREFIX|FIELD|PARAM|VERSION|ENABLED|DISABLED|REQUIRED)S?$/,
  /_(TEXT|LABEL|TITLE|SUBJECT|MESSAGE|HINT|PROMPT|PLACEHOLDER|TEMPLATE|ERROR)S?$/,
  // What processes a credential, and how long it lasts.
  /_(HASHER|ENCODER|ENCODING|GENERATOR|CLASS|STRATEGY|SCHEME|KIND)S?$/,
  /_(EXPIRES_(IN|AT|AFTER)|DURATION|VALIDITY|WINDOW)$/,
  // The addresses of a message about a credential.
  /_(FROM|FROM_(ADDRESS|E?MAIL)|REPLY_TO|(RESET|RECOVERY)_(E?MAIL|SENDER|E?MAIL_SENDER))$/,
]

// Names that say where a credential is kept, unless the value looks random. These endings can also
// identify its owner, as in PASSWORD_KEY_STORE, so they must directly follow the credential.
export const placeName = [
  /_(PASSWORD|SECRET|TOKEN|CREDENTIAL|(API|SECRET)_?KEY)S?(_MANAGER|_RESET)?_(STORE|STORAGE|LOCATION|PROJECT|NAMESPACE|BUCKET|TABLE|MOUNT|DRIVER|ENGINE|ADAPTER|HANDLER)S?$/,
  /_SECRETS?_MANAGER$/,
]

// Values that are credentials, whatever their name.
export const passwordValue = [
  // Webhooks.
  /[?&](token|api_?key|access_token|secret|sig)=[\w%.-]{16}/,
  /hooks\.slack\.com\/(services|workflows|triggers)\/\w|discord(app)?\.com\/api\/webhooks\/\d/,
  /\.webhook\.office\.com\/webhook/,
  // Private keys.
  /-----BEGIN [A-Z ]*PRIVATE KEY|\bAGE-SECRET-KEY-|PuTTY-User-Key-File|client-key-data: *\w/,
  // A Confman API key, a JWT, and an HTTP Authorization header.
  /\bcm_[\w-]{43}/,
  /[\w-]\.eyJ[\w-]{8,}\.[\w-]{8}/,
  /\bBearer [\w.~+\/-]{16}|(^|[:"'] ?)Basic [A-Za-z0-9+\/]{16}/,
  // Docker's config.json and npm's .npmrc.
  /("auth"\s*:\s*"|\b_auth ?= ?)[A-Za-z0-9+\/]{12}/,
  // Vendors' tokens.
  /\b(gh[oprsu]|github_pat|npm|hf)_[A-Za-z0-9]{16}/,
  /\b(gl(pat|dt|rt|cbt|ptt|agent)-|xox[a-z]-|xapp-|pypi-AgE|dop_v1_|dckr_pat_|hvs\.|ya29\.|GOCSPX-|AIza|ABSK)[\w-]{16}/,
  /\b([rs]k_(live|test)_\w|whsec_\w|sk-[\w-]{5})[\w-]{15}|\bSG\.[\w-]{16,}\.[\w-]{16}/,
  /^base64:[A-Za-z0-9+\/]{43}=$/,
]

// Places in a value that hold a password. The group captures it.
export const passwordSlot = [
  // A URL, a Go MySQL DSN and an Oracle JDBC URL.
  /:\/\/[^\s\/?#:"]*:([^\s\/@"]+)@/,
  /:([^\s\/@:"]+)@(?:tcp|unix)\(/,
  /\bjdbc:oracle:\w+:\w+\/([^\s@:]+)@/,
  // A connection string, or a URL's query.
  /\b(?:[Pp]assword|PASSWORD|[Pp]wd|PWD|AccountKey|SharedAccessKey)[ \t]*=[ \t]*["']?([^\s"'&;$<{*%][^\s"'&;,]*)/,
  // redis.conf, .netrc, .pgpass and SQL.
  /(?:^|\n|--)[ \t]*(?:requirepass|masterauth)[ \t]+(\S+)/,
  /\blogin\s+\S+\s+password\s+(\S+)/,
  /(?:^|\n)[\w.*-]+:(?:[56]432|\*):[\w*-]+:[\w*-]+:(\S+)/,
  /\b(?:IDENTIFIED BY|PASSWORD) '([^']+)'/,
]

// The start of a field in JSON, a configuration file or a command line. The group captures the
// field's name, and its value follows the match.
export const fieldName = [
  // name=value and 'name' => value
  /\b(\w+(?:[.-]\w+)?)["']?[ \t]*=>?[ \t]*/,
  // JSON, also inside a JSON string.
  /\b(\w+(?:[.-]\w+)?)\\?["']\s*:\s*/,
  // YAML and HTTP headers.
  /(?:^|[\n{,"'])[ \t-]*(\w[\w.-]*):[ \t]+/,
  // <name>value and --name value
  /<(\w[\w.-]*)>/,
  /(?:^|\s)--(\w[\w.-]*)[ \t]+/,
  // A pair of a name and a value, as in Kubernetes, ECS and .NET.
  /\b(?:name|key)["']?[ \t]*[:=][ \t]*["']?(\w[\w.:-]*)["']?,?\s*["']?\bvalue["']?[ \t]*[:=][ \t]*/i,
  // PHP.
  /\bdefine\(\s*["'](\w+)["']\s*,\s*/,
]

// The value of a field. The group of the first matching pattern captures it.
export const fieldValue = [
  /^(?:\[\s*)?\\?"([^"\\]*)/,
  /^(?:\[\s*)?'([^']*)/,
  /^(\$\{[^}]*\}|\$\([^)]*\)|\{\{[^}]*\}\})/,
  /^([^\s"',;&<>{}\[\]|@-][^\s"',;&<}]*)/,
  // The first character of a list, an object, a YAML block, @file or the next flag.
  /^([\[{|>&@-])/,
]

// Values that stand for another value.
export const placeholder = [
  /^(\$\{[^}]*\}|\$\([^)]*\)|\$[A-Z][A-Z0-9_]*|%[A-Z][A-Z0-9_]*%|%s|\{\{.*\}\}|\{[A-Za-z_]*\}|<[^>]*>|\*+)$/s,
  // A reference whose default is another.
  /^\$\{[^{}]*\$\{[^{}]*\}\}$/,
]

// Values that turn something on or off, or are empty.
export const switchValue = [
  /^(|0|1|true|false|yes|no|on|off|enabled|disabled|null|nil|none|undefined)$/i,
  /^(\[\s*\]|\{\s*\})$/,
]

// Numbers and durations.
export const quantity = [
  /^[-+]?[0-9][0-9.,_]*$/,
  /^(([0-9]+(\.[0-9]+)?(ns|us|ms|[smhdwy]))+|[0-9]+ ?(second|minute|hour|day|week|month|year)s?|PT?[0-9]+[YMWDHS])$/,
]

// Other values that are unlikely to be passwords, whatever their name.
export const otherValue = [
  // A file name, a URL or an ARN.
  /^((~|\.\.?)?\/[A-Za-z_.-]+(\/.*)?|[A-Za-z]:\\.*|[\w.\/\\-]+\.(json|pem|key|crt|p12|pfx|jks|txt|ya?ml))$/s,
  /^([a-z][a-z0-9+.:-]*:\/\/|arn:)/,
  // A public key.
  /^(age1|(sk-)?(ssh|ecdsa)-|-----BEGIN (CERTIFICATE|[A-Z ]*PUBLIC KEY))/,
  // What follows the first = of base64 padding, which looks like an assignment.
  /^=$|^=?(\\r)?\\n-----END/,
  // A field's value that was not parsed.
  /^[\[{|>&@-]$/,
  // An English text for users, even if it is not a well-formed sentence.
  /^([A-Za-z]+ )+[Pp]assword\b|^Password( |$)/,
]

// Sentences in any script. A passphrase can be one too, so a sentence is a text for users only if
// two of passwordWord, sentenceEnd and promptName match as well.
export const sentence = [
  // Two or more words, the first with a capital or a caseless letter, which includes Georgian.
  // A number may precede a word.
  /^[¿¡]?[\p{Lu}\p{Lo}ა-ჰ][\p{L}\p{M}\p{Cf}\p{P}]*(\p{Zs}(\p{L}|[0-9]+(\p{Zs}\p{L}|\p{Lo}))[\p{L}\p{M}\p{Cf}\p{P}]*)+(\p{Zs}[?!:])?$/u,
  // Four or more characters of a script without spaces: Thai, Lao, Burmese, Khmer, Japanese or
  // Chinese. A number or an acronym may precede a character.
  /^[A-Z]*[ก-ໝက-၏ក-៕ぁ-ー一-鿿]([ ,、，。？！]*([A-Z]+ ?|[0-9]+ ?)?[ก-ໝက-၏ក-៕ぁ-ー一-鿿]){3,}[.?!:。？！：…]*$/u,
]

// The word for a password, or its stem, in widely used languages.
export const passwordWord = [
  /passwor[dt]|kennw[oö]rt|wachtwoord|lösenord|passord|adgangskode|salasan|mots? de passe|contrase[nñ]|senha/iu,
  /palavra-passe|parol[aă]|hasł[oa]|hesl[oa]|jelsz[oóa]|lozink|şifre|kata sandi|mật khẩu/iu,
  /парол|лозинк|κωδικ[οό]|סיסמ|كلم[ةه] (ال)?(مرور|سر)|رمز عبور|گذرواژه|पासवर्ड|পাসওয়ার্ড|รหัสผ่าน/iu,
  /密码|密碼|パスワード|비밀번호/u,
]

// Closing punctuation, except for the exclamation mark, with which many passwords end. The Greek
// question mark is a semicolon.
export const sentenceEnd = [
  /[.?:…。？：؟۔।።։။។]$|[ά-ώ];$/,
]

// Names of prompts, buttons and error messages.
export const promptName = [
  /_(FORGOT|FORGOTTEN|ENTER|CONFIRM|CHANGE|RESET|SHOW|HIDE|WRONG|INVALID|INCORRECT)(_YOUR)?_PASSWORD$/,
]

// Text that looks randomly generated.
export const randomValue = [
  /[A-Za-z0-9]{12}[0-9]|[0-9][A-Za-z0-9]{12}/,
  /[0-9][A-Za-z]+[0-9]+[A-Za-z]+[0-9]+[A-Za-z]/,
  /([a-z]{1,2}[A-Z0-9]{1,4}){4}/,
  /\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-/i,
]

// The remaining patterns only hide values in previews, where a false positive costs little.

// Names that may belong to a credential.
export const suspectName = [
  /PASS|PWD|SECRET|TOKEN|CRED|AUTH|PRIV|CRYPT|SALT|PEPPER|HASH|HMAC|SIGNATURE|SIGNING|COOKIE|LICEN[CS]E|WEBHOOK/,
  /(KEY|PW|DSN)S?(_|[0-9]|$)/,
  /_(PIN|PSK|PAT|SK|SAS|SIG|OTP|TOTP|JWT|SEED|MNEMONIC|BEARER|LOGIN|CODE)S?(_|[0-9]|$)/,
]

// Values that may contain a credential.
export const suspectValue = [
  /passw|passphrase|pwd|secret|credential|api.?key|private.key|bearer |identified by/i,
  // User information in a URL or an address, and the password options of curl, mysql and others.
  /:\/\/[^\s"]{0,200}@|\b\w+[:\/][^\s@\/:]+@\w/,
  /\s(-u|--user)[ =]?["']?\w+:|\s-p[^\s0-9]|\s-[pa] [^\s\/]*[A-Za-z]/,
]

// Names whose values are public, even if they look suspect or random.
export const identifierName = [
  /_(ID|SHA|SHA256|COMMIT|DIGEST|CHECKSUM|IMAGE|TAG|VERSION|REVISION|RELEASE)S?$/,
]

// Lists of age public keys.
export const publicKeys = [
  /^age1\w+([\s,]+age1\w+)*$/,
]
