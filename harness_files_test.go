// Test helpers that read, write and search files: the source, configurations and certificates.

package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// text returns the contents of a file.
func text(t testing.TB, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// completeLines returns output without an unfinished last line. Use it to wait for or parse a file
// that a process is still writing: a reader can see the first part of even a single write. A check
// for leaked secrets needs all of the output.
func completeLines(output string) string {
	end := strings.LastIndexByte(output, '\n') + 1
	return output[:end]
}

func writeFile(tb testing.TB, path, text string) {
	tb.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		tb.Fatal(err)
	}
}

// glob returns the files that match the patterns, each of which must match some.
func glob(t *testing.T, patterns ...string) (all []string) {
	t.Helper()
	for _, pattern := range patterns {
		names, err := filepath.Glob(pattern)
		if err != nil || len(names) == 0 {
			t.Fatalf("no file matches %s: %v", pattern, err)
		}
		all = append(all, names...)
	}
	return all
}

// filesIn returns the names in a directory.
func filesIn(dir string) (names []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// checkTextAbsent returns an error if a file under dir contains text, or if there are no files.
func checkTextAbsent(text, dir string) error {
	files := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		files++
		data, err := os.ReadFile(path)
		if bytes.Contains(data, []byte(text)) {
			return fmt.Errorf("%s contains %q", path, text)
		}
		return err
	})
	if err == nil && files == 0 {
		return fmt.Errorf("%s contains no files", dir)
	}
	return err
}

// sources returns either the test files or the other Go files, concatenated.
func sources(t *testing.T, tests bool) string {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") == tests {
			all.WriteString(text(t, name))
		}
	}
	return all.String()
}

// found returns every match of expr's first group, sorted and deduplicated.
func found(text, expr string) (all []string) {
	for _, m := range regexp.MustCompile(expr).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// same reports differences between a list from the source and a list from the manual.
func same(t *testing.T, what string, inSource, inManual []string) {
	t.Helper()
	if len(inSource) == 0 {
		t.Errorf("%s: none found in the source; the test's pattern is out of date", what)
	}
	if diff := cmp.Diff(inSource, inManual); diff != "" {
		t.Errorf("%s (-source +manual):\n%s", what, diff)
	}
}

// table returns the trimmed cells of the Markdown table whose first column has the given heading.
func table(t *testing.T, page, heading string) (rows [][]string) {
	t.Helper()
	_, rest, ok := strings.Cut(text(t, page), "\n| "+heading+" |")
	if !ok {
		t.Fatalf("%s has no table with the heading %s", page, heading)
	}
	for i, line := range strings.Split(rest, "\n") {
		if i < 2 { // skip the header and separator rows
			continue
		}
		if !strings.HasPrefix(line, "|") {
			break
		}
		cells := strings.Split(strings.Trim(strings.ReplaceAll(line, `\|`, "\x00"), "| "), " | ")
		for i, c := range cells {
			cells[i] = strings.ReplaceAll(strings.TrimSpace(c), "\x00", "|")
		}
		if slices.Contains(cells, "") {
			t.Errorf("%s: empty cell in %q", page, line)
		}
		rows = append(rows, cells)
	}
	return rows
}

// sampleConfig is the three-node configuration from the original specification, verbatim.
const sampleConfig = `{
  "Cluster": {
    "NodeId": "node1",
    "Nodes": [
      {"Id": "node1", "Address": "10.0.1.10", "ApiPort": 5000, "RaftPort": 5001},
      {"Id": "node2", "Address": "10.0.1.11", "ApiPort": 5000, "RaftPort": 5001},
      {"Id": "node3", "Address": "10.0.1.12", "ApiPort": 5000, "RaftPort": 5001}
    ]
  },
  "Storage": {"DataPath": "./data"},
  "Auth": {"ApiKeys": [
    {"Key": "confman_prod_abc123", "Name": "Production Service", "Principal": "svc@prod", "Role": "admin"}
  ]}
}
`

// loadSampleConfig loads sampleConfig with the first occurrence of old replaced by new.
func loadSampleConfig(tb testing.TB, old, new string) (*config, error) {
	tb.Helper()
	if !strings.Contains(sampleConfig, old) {
		tb.Fatalf("sampleConfig does not contain %q", old)
	}
	path := filepath.Join(tb.TempDir(), "sample.json")
	writeFile(tb, path, strings.Replace(sampleConfig, old, new, 1))
	return loadConfig(path, "")
}

// writeCertificate writes a self-signed certificate for 127.0.0.1 and its private key to dir.
func writeCertificate(tb testing.TB, dir string, serial int64) (certFile, keyFile string) {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "confman"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.ParseIP("127.0.0.1")}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		tb.Fatal(err)
	}
	text, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		tb.Fatal(err)
	}
	certFile, keyFile = filepath.Join(dir, "api.crt"), filepath.Join(dir, "api.key")
	writeFile(tb, certFile, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	writeFile(tb, keyFile, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: text})))
	return certFile, keyFile
}

// A testCert is a certificate that can issue others.
type testCert struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	der  []byte
}

// issue creates a certificate signed by i, or a self-signed one if i is nil. If change is not nil,
// it adjusts the template.
func (i *testCert) issue(tb testing.TB, name string, change func(*x509.Certificate)) *testCert {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	if change != nil {
		change(template)
	}
	parent, signer := template, key
	if i != nil {
		parent, signer = i.cert, i.key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		tb.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		tb.Fatal(err)
	}
	return &testCert{cert, key, der}
}

// write writes the certificate, followed by its intermediates, and its private key.
func (i *testCert) write(tb testing.TB, certFile, keyFile string, intermediates ...*testCert) {
	tb.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(i.key)
	if err != nil {
		tb.Fatal(err)
	}
	chain := ""
	for _, c := range append([]*testCert{i}, intermediates...) {
		chain += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.der}))
	}
	writeFile(tb, keyFile, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	writeFile(tb, certFile, chain)
}

// typedValues converts lines such as "db/pool number 20". A line with only "=" as its type is a
// string.
func typedValues(lines ...string) map[string]typedValue {
	values := map[string]typedValue{}
	for _, line := range lines {
		fields := strings.SplitN(line, " ", 3)
		values[fields[0]] = typedValue{fields[2], strings.Replace(fields[1], "=", "string", 1)}
	}
	return values
}
