// Password detection.

package main

import (
	"regexp"
	"slices"
	"strings"
)

// looksLikePassword reports whether a setting's name or value suggests a credential.
// console/password.js implements the same rules for the web UI.
func looksLikePassword(name, value string) bool {
	value = strings.TrimSpace(value)
	if isEncrypted(value) || value == redactedValue {
		return false
	}
	if passwordValuePattern.MatchString(value) {
		return true
	}

	words := envName("_" + camelCaseBoundary.ReplaceAllString(name, "${1}_$2")) // every word starts with _
	if !passwordNamePattern.MatchString(words) || strings.Contains(words, "_PUBLIC_") {
		return false
	}
	return value != "" && !slices.Contains(booleanWords, strings.ToLower(value)) && !nonPasswordPattern.MatchString(value)
}

// camelCaseBoundary matches the start of a word in a name such as smtpPass.
var camelCaseBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)

// passwordNamePattern matches names that end in a word for a password. Names that continue, such
// as TOKEN_TTL and SECRET_NAME, only describe one.
var passwordNamePattern = regexp.MustCompile(`(` +
	`(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|CREDENTIAL|API_?KEY)S?` +
	`|_(DB)?(PASS|PWD|PW)` +
	`|_SALT` +
	`|_(PRIVATE|SIGNING|MASTER|AUTH|FERNET|LICENSE|[A-Z]*CRYPT[A-Z]*)_?KEYS?` +
	`)(_?V?[0-9]+|_(ACCESS|KEY|BASE|VALUE|OLD|NEW|PREVIOUS|TEST|DEV|STAGING|PROD|PRODUCTION))*$`)

// passwordValuePattern matches values that are recognizable credentials. It does not match
// placeholders such as ${DB_PASSWORD}.
var passwordValuePattern = regexp.MustCompile(
	`://[^\s/?#:]*:[^\s/@$<{*][^\s/@]*@` + // in a URL
		`|:[^\s/@:"$<{*][^\s/@:"]*@(tcp|unix)\(` + // in a Go MySQL DSN
		`|\b([Pp]assword|PASSWORD|[Pp]wd|PWD|AccountKey|SharedAccessKey)[ \t]*=[ \t]*["']?[^\s"'&;$<{*%]` + // in a connection string
		`|[?&](token|api_?key|access_token|secret|sig)=[\w%.-]{16}` + // in a webhook URL
		`|hooks\.slack\.com/(services|workflows|triggers)/\w|discord(app)?\.com/api/webhooks/\d|\.webhook\.office\.com/webhook` +
		`|-----BEGIN [A-Z ]*PRIVATE KEY|\bAGE-SECRET-KEY-|PuTTY-User-Key-File` +
		`|\bcm_[\w-]{43}` + // a Confman API key
		`|[\w-]\.eyJ[\w-]{8,}\.[\w-]{8}` + // a JWT
		`|\b(gh[oprsu]|github_pat|npm|hf)_[A-Za-z0-9]{16}` +
		`|\b(gl(pat|dt|rt|cbt|ptt|agent)-|xox[a-z]-|xapp-|pypi-AgE|dop_v1_|dckr_pat_|hvs\.|ya29\.|GOCSPX-|AIza|ABSK)[\w-]{16}` +
		`|\b([rs]k_(live|test)_\w|whsec_\w|sk-[\w-]{5})[\w-]{15}|\bSG\.[\w-]{16,}\.[\w-]{16}` + // Stripe, OpenAI and others, SendGrid
		`|^base64:[A-Za-z0-9+/]{43}=$`) // Laravel

// booleanWords are the lowercase words for on, off and unset.
var booleanWords = []string{"true", "false", "yes", "no", "on", "off", "enabled", "disabled", "null", "nil", "none", "undefined"}

// nonPasswordPattern matches values that are not passwords, whatever the name suggests.
var nonPasswordPattern = regexp.MustCompile(`(?s)^(` +
	`[-+]?[0-9][0-9.,_]*` +
	`|([0-9]+(\.[0-9]+)?(ns|us|ms|[smhdwy]))+|[0-9]+ ?(second|minute|hour|day|week|month|year)s?|PT?[0-9]+[YMWDHS]` +
	`|\$\{[^}]*\}|\$\([^)]*\)|\$[A-Z][A-Z0-9_]*|%[A-Z][A-Z0-9_]*%|\{\{.*\}\}|<[^>]*>` + // a placeholder
	`|(~|\.\.?)?/[A-Za-z_.-]+(/.*)?|[A-Za-z]:\\.*|[\w./\\-]+\.(json|pem|key|crt|p12|pfx|jks|txt|ya?ml)` + // a file name
	`|[a-z][a-z0-9+.:-]*://.*|arn:.*` + // a URL or ARN
	`|(age1|(sk-)?(ssh|ecdsa)-|-----BEGIN (CERTIFICATE|[A-Z ]*PUBLIC KEY)).*` +
	`)$`)
