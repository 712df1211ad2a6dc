// Tests of password detection.

package main

import (
	"regexp"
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
