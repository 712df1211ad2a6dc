// Tests of password detection.

package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fakeTokens expands placeholders to tokens in well-known formats. They are assembled at run time so
// that secret scanners do not mistake them for real ones.
var fakeTokens = strings.NewReplacer(
	"{aws-id}", "AKIA"+strings.Repeat("Q7", 8),
	"{aws-secret}", strings.Repeat("wJ4/rX+9kM", 4),
	"{github-token}", "ghp_"+strings.Repeat("a1B2c3", 6),
	"{gitlab-token}", "glpat-"+strings.Repeat("a1B2c", 4),
	"{google-key}", "AIza"+strings.Repeat("Sy_x7", 7),
	"{huggingface-token}", "hf_"+strings.Repeat("aBcDe", 7),
	"{jwt}", "eyJ"+strings.Repeat("hbGci", 4)+".eyJ"+strings.Repeat("pc3Mi", 8)+"."+strings.Repeat("x9_-Q", 8),
	"{key}", generateAPIKey(),
	"{npm-token}", "npm_"+strings.Repeat("a1B2c3", 6),
	"{private-key}", "-----BEGIN RSA PRIVATE"+" KEY-----\nMIIE\n-----END RSA PRIVATE"+" KEY-----\n",
	"{slack-token}", "xoxb-"+strings.Repeat("1234567890-", 2)+strings.Repeat("aB", 12),
	"{slack-webhook}", "https://hooks.slack.com"+"/services/T0000/B0000/"+strings.Repeat("xY", 12),
	"{stripe-key}", "sk_live"+"_"+strings.Repeat("4eC39H", 4),
	"{stripe-webhook}", "whsec"+"_"+strings.Repeat("4eC39H", 5),
)

// A passwordCase is a setting and whether it holds a password.
type passwordCase struct {
	Name, Value string
	IsPassword  bool
}

// documentedPasswords returns the cases in testdata/passwords.txt.
func documentedPasswords(t *testing.T) (cases []passwordCase) {
	t.Helper()
	linePattern := regexp.MustCompile(`(?m)^(yes|no) \S+ ([^=\n]+)=(.+)$`)
	for _, m := range linePattern.FindAllStringSubmatch(text(t, "testdata/passwords.txt"), -1) {
		cases = append(cases, passwordCase{m[2], fakeTokens.Replace(m[3]), m[1] == "yes"})
	}
	if len(cases) != 200 {
		t.Errorf("testdata/passwords.txt: got %d settings, want 200", len(cases))
	}
	return cases
}

// TestPasswordDetectionAccuracy measures the error rate on the settings of well-known projects.
func TestPasswordDetectionAccuracy(t *testing.T) {
	t.Parallel()
	var falsePositives, falseNegatives []string
	for _, c := range documentedPasswords(t) {
		switch got := looksLikePassword(c.Name, c.Value); {
		case got && !c.IsPassword:
			falsePositives = append(falsePositives, c.Name)
		case !got && c.IsPassword:
			falseNegatives = append(falseNegatives, c.Name)
		}
	}
	t.Logf("false positives: %q", falsePositives)
	t.Logf("false negatives: %q", falseNegatives)
	if len(falsePositives) > 1 || len(falseNegatives) > 5 {
		t.Errorf("got %d false positives and %d false negatives, want at most 1 and 5", len(falsePositives), len(falseNegatives))
	}
}

// passwordEdgeCases returns settings on both sides of each detection rule.
func passwordEdgeCases() (cases []passwordCase) {
	add := func(isPassword bool, settings ...string) {
		for _, s := range settings {
			name, value, _ := strings.Cut(fakeTokens.Replace(s), "=")
			cases = append(cases, passwordCase{name, value, isPassword})
		}
	}
	// Decided by the name.
	add(true, "DB_PASSWORD=tulpe", "db/password=tulpe", "smtp.pass=tulpe", "smtpPass=tulpe", "my-api-key=tulpe",
		"apiKey=tulpe", "clientsecret=tulpe", "PWD=tulpe", "LDAP_BIND_PW=tulpe", "JWT_PRIVATE_KEY=tulpe",
		"GOOGLE_CREDENTIALS={\"a\":1}", "API_TOKEN_2=tulpe", "PASSWORD_OLD=tulpe", "DB_PASSWORD_PROD=tulpe",
		"AWS_SECRET_ACCESS_KEY={aws-secret}", "PASS=$ecret", "PASS=5e8d1c7f", "PASS=/9j4+AAQ/Sk", "PASS= tulpe ")
	add(false, "PASSWORD_MIN_LENGTH=twelve", "TOKEN_TTL=long", "SECRET_NAME=shop-tls",
		"PASSWORD_RESET_URL=reset.html", "TOKEN_ISSUER=shop", "AWS_ACCESS_KEY_ID={aws-id}", "COMPASS=north",
		"BYPASS=cache", "TOKENIZER=bpe", "MONKEY=tulpe", "PUBLIC_KEY=tulpe", "NEXT_PUBLIC_MAPS_API_KEY=tulpe",
		"GREETING=tulpe", "=tulpe")

	// Never passwords, whatever the name.
	add(false, "PASSWORD=", "PASSWORD= ", "PASSWORD=12", "PASSWORD=-1.5", "PASSWORD=True", "PASSWORD=off",
		"TOKEN=1h30m", "TOKEN=30 days", "TOKEN=PT15M", "SECRET=/run/secrets/db", "SECRET=./db.txt",
		`SECRET=C:\keys\db`, "CREDENTIALS=service-account.json", "PASSWORD=${DB_PASSWORD}", "PASSWORD=$DB_PASSWORD",
		"PASSWORD={{ db.password }}", "PASSWORD=<your password>", "SECRET=https://vault:8200/v1/db",
		"SECRET=arn:aws:secretsmanager:eu:1:secret:db", "TOKEN=ssh-ed25519 AAAAC3", "TOKEN=age1qqq",
		"JWT_SECRET=-----BEGIN PUBLIC KEY-----\nMIIB\n-----END PUBLIC KEY-----\n",
		"JWT_SECRET=-----BEGIN CERTIFICATE-----\nMIIB",
		"PASSWORD=-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n-----END AGE ENCRYPTED FILE-----\n")

	// Decided by the value.
	add(true, "A=postgres://shop:tulpe@db/shop", "A=redis://:tulpe@db:6379", "A=shop:tulpe@tcp(db:3306)/shop",
		"A=Server=db;Password=tulpe;", "A=host=db password='tulpe'",
		"A=https://hook.example.com/?token=0123456789abcdef", "A={\"key\":\"{google-key}\"}", "A={github-token}",
		"A={gitlab-token}", "A={google-key}", "A={jwt}", "A={key}", "A={npm-token}", "A={private-key}",
		"A={slack-token}", "A={slack-webhook}", "A={stripe-key}", "A=smtp://ana@example.com:tulpe@mail")
	add(false, "PASSWORD=(sealed)", "A=postgres://db/shop", "A=postgres://shop@db/shop",
		"A=postgres://shop:@db/shop", "A=postgres://shop:${DB_PASSWORD}@db/shop", "A=http://db:80/a@b",
		"A=Server=db;Password=;Database=shop", "A=password=\nuser=shop", "A=host=db password=$PGPASSWORD",
		"A={aws-id}", "A=ana@example.com", "A=cm_short", "A=npm_config_registry_of_the_company",
		"A=sk-ecdsa-sha2-nistp256@openssh.com AAAA")

	// The word for a password may be anywhere in the name, and a password may start like a placeholder.
	add(true, "DB_PASSWORD_REPLICA=tulpe", "API_KEY_EU=tulpe", "db/pass/replica=tulpe", "TOKEN_GITHUB=tulpe",
		"PASSWORD=$madeUp77", "A=postgres://u:$madeUp77@db/x", "A=postgres://u:*madeUp77@db/x",
		"A=u:$madeUp77@tcp(db)/x", "A=Server=db;Password=$madeUp77;", "A=postgres://u:1234@db/x")
	add(false, "PASSWORD_RESET_SUBJECT=Hello", "MAX_TOKENS=many", "A=postgres://u:$DB_PASSWORD@db/x",
		"A=postgres://u:****@db/x", "A=postgres://u:{{.Password}}@db/x", "A=postgres://u:<password>@db/x")

	// Inside JSON, files and command lines.
	add(true, `A={"Host":"db","Password":"madeUp77"}`, `A={"db":[{"apiKey" : "tulpe"}]}`, `A={"tokens":["tulpe"]}`,
		`A={"db":"{\"password\":\"tulpe\"}"}`, `A={"auths":{"r":{"auth":"dXNlcjp0dWxwZQ=="}}}`,
		"A=db:\n  host: db\n  password: tulpe\n", "A=[db]\nclient_secret = tulpe\n", "A=HOST=db\nexport API_TOKEN='tulpe'\n",
		"A=<db><password>tulpe</password></db>", `A=<add key="Smtp:Password" value="tulpe"/>`,
		"A=env:\n- name: DB_PASSWORD\n  value: tulpe\n", `A=[{"name":"DB_PASSWORD","value":"tulpe"}]`,
		"A=define('DB_PASSWORD', 'tulpe');", "A=['secret' => 'tulpe']", "A=-Xmx1g -Dtrust.storePass=tulpe",
		"A=serve --api-key tulpe", "A=port 6379\nrequirepass tulpe\n", "A=machine db login ana password tulpe",
		"A=db:5432:shop:ana:tulpe", "A=CREATE USER ana IDENTIFIED BY 'tulpe'", "A=jdbc:oracle:thin:ana/tulpe@db:1521/x",
		"A=Authorization: Bearer 0123456789abcdef", "A=X-Api-Key: tulpe")
	add(false, `A={"Host":"db","Password":""}`, `A={"password":null}`, `A={"password":{"minLength":12}}`,
		`A={"password":"${DB_PASSWORD}"}`, "A=password: ${DB_PASSWORD}", `A={"passwordFile":"db"}`, `A={"token":3600}`,
		`A={"password":"Enter your password"}`, "A=password:\n  file: db\n", "A=serve --password --verbose",
		"A=<password></password>", "A=Forgot your password? Call us.", "A=proxy_pass http://db;")
	return cases
}

func TestLooksLikePassword(t *testing.T) {
	t.Parallel()
	for _, c := range passwordEdgeCases() {
		if got := looksLikePassword(c.Name, c.Value); got != c.IsPassword {
			t.Errorf("%s=%q: got %v, want %v", c.Name, c.Value, got, c.IsPassword)
		}
	}
}

// previewCases returns settings that are not detected as passwords, and whether previews hide them.
func previewCases() (cases []passwordCase) {
	add := func(isHidden bool, settings ...string) {
		for _, s := range settings {
			name, value, _ := strings.Cut(s, "=")
			cases = append(cases, passwordCase{name, value, isHidden})
		}
	}
	add(true, "DB_PASSWORD=12345678", "PIN=1234", "DB_PASSWORD=/tulpe", "DB_PASSWORD=ssh-tulpe", "PASSWORD_HINT=tulpe",
		"MAPS_KEY=tulpe", "NEXT_PUBLIC_API_KEY=tulpe", "SESSION_COOKIE=tulpe", "DBCREDS=tulpe", "SECRET_URL=https://x/tulpe",
		"A=5e8d1c7f0a2b4963", "A=mKvXqLrTzNwY", "A=3c9f1f8e-6a0d-4a55-9c8e-2b7f4d1e0a6b", "A=https://tulpe@sentry.io/1",
		"A=postgres://u:tul/pe@db/x", "A=ana:tulpe@db", "A=mysql -u ana -ptulpe", "A=curl -u ana:tulpe x",
		`A={"pin":1234}`, "A=token: |\n  tulpe\n", "A=the password is tulpe")
	add(false, "DB_HOST=10.0.0.7", "LEVEL=debug", "URL=https://shop.example.com/a?b=1", "MAIL=ana@example.com",
		"PASSWORD=", "PASSWORD=(sealed)", "PASSWORD=${DB_PASSWORD}", "USE_AUTH=true", "TOKEN_TTL=15m", "MAX_TOKENS=4096",
		"IMAGE=shop:1.2@sha256:5e8d1c7f0a2b4963", "GIT_SHA=5e8d1c7f0a2b4963", "SINCE=1700000000000",
		"AGE_RECIPIENTS=age1q5e8d1c7f0a2b4963 age1z5e8d1c7f0a2b4963", `A={"host":"db","port":5432}`,
		"PASSWORD=-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n-----END AGE ENCRYPTED FILE-----\n")
	return cases
}

func TestMayBePassword(t *testing.T) {
	t.Parallel()
	for _, c := range previewCases() {
		if got := mayBePassword(c.Name, c.Value); got != c.IsPassword || looksLikePassword(c.Name, c.Value) {
			t.Errorf("%s=%q: got hidden %v, want %v without an offer to encrypt", c.Name, c.Value, got, c.IsPassword)
		}
	}
	for _, c := range slices.Concat(documentedPasswords(t), passwordEdgeCases()) {
		if c.IsPassword && !mayBePassword(c.Name, c.Value) {
			t.Errorf("%s=%q is not hidden", c.Name, c.Value)
		}
	}
	if !mayBePassword("A", strings.Repeat("a", maxPreviewScan+1)) {
		t.Error("a value that is too large to scan is not hidden")
	}
}

// TestPatternLists checks that the CLI finds every pattern in console/patterns.js.
func TestPatternLists(t *testing.T) {
	t.Parallel()
	got := 0
	for _, list := range patternLists {
		got += len(list())
	}
	other := regexp.MustCompile(`(?m)^( *//.*|export const \w+ = \[|\]|)\n`)
	if want := strings.Count(other.ReplaceAllString(patternsJS, ""), "\n"); got != want {
		t.Errorf("got %d patterns, want %d", got, want)
	}
}

// FuzzPasswordDetection checks that previews hide whatever is detected as a password.
func FuzzPasswordDetection(f *testing.F) {
	for _, c := range passwordEdgeCases() {
		f.Add(c.Name, c.Value)
	}
	f.Fuzz(func(t *testing.T, name, value string) {
		if looksLikePassword(name, value) && !mayBePassword(name, value) && !strings.Contains(value, "age1") {
			t.Errorf("%s=%q is detected but not hidden", name, value)
		}
	})
}

// randomPasswords splices random pieces of the other cases, and labels the results with
// looksLikePassword.
func randomPasswords(t *testing.T) (cases []passwordCase) {
	r, known := seededRand(t), append(documentedPasswords(t), passwordEdgeCases()...)
	piece := func(s string) string {
		from := r.IntN(len(s) + 1)
		return s[from : from+r.IntN(len(s)-from+1)]
	}
	for range 5000 {
		a, b := known[r.IntN(len(known))], known[r.IntN(len(known))]
		name := a.Name + piece(b.Name)
		value := piece(a.Value) + []string{"", " ", "\n", "=", "ü", "😀"}[r.IntN(6)] + piece(b.Value)
		cases = append(cases, passwordCase{name, value, looksLikePassword(name, value)})
	}
	return cases
}

// TestPasswordDetectionProperties checks that a number or an empty value is never a password, and
// that a value that is detected on its own is detected under any name.
func TestPasswordDetectionProperties(t *testing.T) {
	t.Parallel()
	for _, c := range randomPasswords(t) {
		if looksLikePassword(c.Name, "8080") || looksLikePassword(c.Name, "") {
			t.Errorf("name %q: a number or an empty value is detected as a password", c.Name)
		}
		if looksLikePassword("A", c.Value) && !c.IsPassword {
			t.Errorf("value %q is detected under the name A, but not under %q", c.Value, c.Name)
		}
	}
}
