package main

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestInit makes the files of a server, adds two more, and renews the certificate. Whoever knows the first certificate knows the last one.
func TestInit(t *testing.T) {
	t.Parallel()
	s := newHome(t)
	s.env = append(s.env, "SUDO_USER=")
	file := func(name string) string { return filepath.Join(s.dir, name) }
	writeFile(t, file("confman.json"), text(t, "deploy/package/confman.json"))
	if err := os.Chmod(file("confman.json"), 0o640); err != nil { // as the package does
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		runOrFail(t, "chgrp", "daemon", file("confman.json"))
	}
	code, key, said := s.call("", "init", "10.0.1.10")
	if code != 0 || !strings.HasPrefix(key, "cm_") || strings.Contains(said, strings.TrimSpace(key)) {
		t.Fatalf("init: exit status %d, %q, %s", code, key, said)
	}
	for name, mode := range map[string]os.FileMode{"confman.json": 0o640, "api.crt": 0o640, "api.key": 0o640, "authority.key": 0o600} {
		if info, err := os.Stat(file(name)); err != nil || info.Mode() != mode {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if group := runOrFail(t, "stat", "-c", "%G", file("confman.json"), file("api.key"), file("api.crt")); os.Geteuid() == 0 && group != "daemon\ndaemon\ndaemon" {
		t.Errorf("a node that runs as a member of daemon cannot read all files, which are for\n%s", group)
	}
	cfg, err := loadConfig(file("confman.json"), "")
	if err != nil || cfg.Cluster.Listen != "0.0.0.0" || len(cfg.secrets) != 1 || cfg.Auth.ApiKeys[0].Key != digestOf(strings.TrimSpace(key)) {
		t.Fatalf("the configuration is %+v, %v", cfg, err)
	}
	if flaws := certificateFlaws(cfg); flaws != nil {
		t.Errorf("clients would refuse the certificate: %q", flaws)
	}
	first, err := readPair(cfg.Tls.Cert, cfg.Tls.Key)
	if err != nil || len(first.Certificate) != 2 {
		t.Fatalf("the chain has %d certificates, %v", len(first.Certificate), err)
	}
	known := x509.NewCertPool()
	known.AppendCertsFromPEM([]byte(text(t, cfg.Tls.Cert)))

	// What somebody has written into the file stays.
	before := strings.Replace(text(t, file("confman.json")), "5001}", "5001}, // in the cellar", 1)
	writeFile(t, file("confman.json"), before)
	code, key, said = s.call("", "init", "10.0.1.10,10.0.1.11", "srv3.example.com")
	if code != 0 || key != "" || strings.Contains(said, "authority.key") {
		t.Errorf("init with more addresses: exit status %d, %q, %s", code, key, said)
	}
	order := "\n  tar -C " + s.dir + " -c confman.json api.crt api.key | ssh root@srv3.example.com " +
		"'tar -C /etc/confman -x --no-same-owner --overwrite && systemctl enable confman && systemctl restart confman'\n"
	if !strings.Contains(said, order) {
		t.Errorf("init does not say %s but\n%s", order, said)
	}
	after := text(t, file("confman.json"))
	for line := range strings.Lines(before) {
		if !strings.Contains(after, line) {
			t.Errorf("the configuration has lost %q:\n%s", line, after)
		}
	}
	cfg, err = loadConfig(file("confman.json"), "srv3")
	if err != nil || fmt.Sprint(cfg.addresses()) != "[10.0.1.10 10.0.1.11 srv3.example.com]" {
		t.Fatalf("the configuration is %+v, %v", cfg, err)
	}

	// A certificate for a name that somebody has added keeps it, and the next one, too.
	for range 2 {
		next, err := readPair(cfg.Tls.Cert, cfg.Tls.Key)
		if err != nil {
			t.Fatal(err)
		}
		if err := replaces(first, next); err != nil {
			t.Errorf("a node would refuse the new certificate: %v", err)
		}
		for _, name := range cfg.addresses() {
			if _, err := next.Leaf.Verify(x509.VerifyOptions{Roots: known, DNSName: name}); err != nil {
				t.Errorf("who knows the first certificate refuses the next one: %v", err)
			}
		}
		s.call("", "init", "10.0.1.11")
		if again := text(t, file("confman.json")); again != after {
			t.Errorf("a renewed certificate changes the configuration to\n%s", again)
		}
	}

	// Another machine has no authority.key.
	if err := os.Remove(file("authority.key")); err != nil {
		t.Fatal(err)
	}
	s.fails(1, "api.crt is not for 10.0.1.13, and authority.key, which could change that, is not here", "init", "10.0.1.13")
	if text(t, file("confman.json")) != after {
		t.Error("the configuration has changed all the same")
	}
	if err := os.Rename(file("api.key"), file("api.key.away")); err != nil {
		t.Fatal(err)
	}
	certificate := text(t, file("api.crt"))
	s.fails(1, "api.crt is there, but not its private key ", "init", "10.0.1.10")
	if fileExists(file("api.key")) || text(t, file("api.crt")) != certificate {
		t.Error("there is a new certificate all the same")
	}
	s.fails(2, "10.0.1.10:6000: write the address alone", "init", "10.0.1.10:6000")
	s.fails(2, `"10.0.1.300" is neither an IP address nor a host name`, "init", "10.0.1.300")
	for _, args := range [][]string{{"init"}, {"init", ","}} {
		if code, out, said := s.call("", args...); code != 0 || !strings.Contains(said, "confman init ") {
			t.Errorf("%q: exit status %d, %s, %s", args, code, out, said)
		}
	}
}

// TestInitNodes: a node that only its own machine has reached gets an address for others, and all else that the file says stays.
func TestInitNodes(t *testing.T) {
	t.Parallel()
	const alone = `{"Cluster": {"Nodes": [{"Id": "shop", "Address": "localhost", "ApiPort": 6000, "RaftPort": 6001}]}, `
	for _, tt := range []struct{ before, addresses, nodes, listen string }{
		{text(t, "deploy/package/confman.json"), "srv1.example.com srv2.example.com 10.0.1.12", "[{srv1 srv1.example.com 5000 5001} {srv2 srv2.example.com 5000 5001} {node3 10.0.1.12 5000 5001}]", "0.0.0.0"},
		{alone + `"Auth": {"ApiKeys": [{"Key": "` + digestOf(adminKey) + `", "Name": "ops", "Role": "admin"}]}}`,
			"127.0.0.2 10.0.1.11", "[{shop 127.0.0.2 6000 6001} {node2 10.0.1.11 6000 6001}]", "0.0.0.0"},
		{strings.Replace(alone, "localhost", "10.0.1.10", 1) + `"Auth": {"ApiKeys": [{"Key": "` + digestOf(adminKey) + `", "Name": "ops", "Role": "admin"}]}}`,
			"10.0.1.10 10.0.1.11", "[{shop 10.0.1.10 6000 6001} {node2 10.0.1.11 6000 6001}]", ""},
		{alone + `"Auth": {"Url": "https://confman.example.com", "Issuers": [{"Name": "ci", "Url": "https://ci.example.com"}]}}`,
			"10.0.1.10", "[{shop 10.0.1.10 6000 6001}]", "0.0.0.0"},
		{alone + `"Auth": {}}`, "10.0.1.10", "[{shop 10.0.1.10 6000 6001}]", "0.0.0.0"},
	} {
		s := newHome(t)
		file := filepath.Join(s.dir, "confman.json")
		writeFile(t, file, tt.before)
		if code, _, said := s.call("", append([]string{"init"}, strings.Fields(tt.addresses)...)...); code != 0 {
			t.Fatalf("init %s: exit status %d, %s", tt.addresses, code, said)
		}
		cfg, err := parseConfig(file, []byte(text(t, file)), "")
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(cfg.Cluster.Nodes); got != tt.nodes || cfg.Cluster.Listen != tt.listen || len(cfg.secrets) != 1 || len(cfg.Auth.ApiKeys) != 1 {
			t.Errorf("init %s makes of %s\n%s", tt.addresses, tt.before, text(t, file))
		}
		hadIssuer := strings.Contains(tt.before, "Issuers")
		if hadIssuer && (len(cfg.Auth.Issuers) != 1 || cfg.Auth.Url != "https://confman.example.com") {
			t.Errorf("the issuer is lost:\n%s", text(t, file))
		}
	}
}

// TestInitMachine: init suggests an address of the machine. A server that has run there without a file keeps its data and its ports, and what somebody has tried
// fits the server of the package.
func TestInitMachine(t *testing.T) {
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	onMachine(t, "export CONFMAN_NODE="+manualNode+"; ln -s "+exe+` confman
rm -rf /etc/confman
ip link add cable type bridge
ip link set cable up
ip addr add 10.0.1.77/24 dev cable
ip addr add fd00::77/64 dev cable
hostname srv1
./confman init 2>&1 | tee said
grep 'as in: confman init 10.0.1.77$' said

mkdir -p data/node1
echo http://127.0.0.1:5002 >data/node1/address
! ./confman init 10.0.1.11 10.0.1.12 2>said
grep 'name an address of this machine, too' said
[ ! -e confman.json ]
./confman init 10.0.1.11 10.0.1.77
cat confman.json
grep '"node1", "Address": "10.0.1.77", "ApiPort": 5002, "RaftPort": 5003' confman.json
grep '"Join": true' confman.json
grep '"Bootstrap": "all"' confman.json
sed -i /Bootstrap/d confman.json
./confman init 10.0.1.12
[ "$(grep -c Bootstrap confman.json)" = 0 ]

rm confman.json
install -D -m 0640 -t /etc/confman "$REPOSITORY/deploy/package/confman.json"
./confman init srv2.example.com srv1.example.com 2>&1 | tee said
cat /etc/confman/confman.json
grep '"node1", "Address": "srv1.example.com"' /etc/confman/confman.json
grep "cp -r $PWD/data/node1 /var/lib/confman/node1" said
`)
}

// TestInitOwnCertificate: a certificate that has signed itself, as earlier manuals made it, is the authority of the next one, unless it ends soon.
func TestInitOwnCertificate(t *testing.T) {
	t.Parallel()
	for _, left := range []time.Duration{30 * 24 * time.Hour, 300 * 24 * time.Hour} {
		s := newHome(t)
		certFile, keyFile := writeCertificate(t, s.dir, 1)
		old, err := readPair(certFile, keyFile)
		if err != nil {
			t.Fatal(err)
		}
		old.Leaf.NotAfter = time.Now().Add(left)
		der, err := x509.CreateCertificate(rand.Reader, old.Leaf, old.Leaf, old.Leaf.PublicKey, old.PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, certFile, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
		known := x509.NewCertPool()
		known.AppendCertsFromPEM([]byte(text(t, certFile)))
		writeFile(t, filepath.Join(s.dir, "confman.json"), `{"Cluster": {"Nodes": [{"Id": "a", "Address": "127.0.0.1", "ApiPort": 5000, "RaftPort": 5001}]},
			"Tls": {"Cert": "api.crt", "Key": "api.key"}, "Auth": {"ApiKeys": [{"Key": "`+digestOf(adminKey)+`", "Name": "ops", "Role": "admin"}]}}`)

		endsSoon := left < renewalPeriod
		for range 2 {
			code, out, said := s.call("", "init", "10.0.1.11")
			if code != 0 || out != "" || strings.Contains(said, "everybody has to sign in again") != endsSoon {
				t.Errorf("init: exit status %d, %q, %s", code, out, said)
			}
			next, err := readPair(certFile, keyFile)
			if err != nil {
				t.Fatal(err)
			}
			_, err = next.Leaf.Verify(x509.VerifyOptions{Roots: known, DNSName: "10.0.1.11"})
			if (err != nil) != endsSoon || time.Until(next.Leaf.NotAfter) < renewalPeriod {
				t.Errorf("with %v left, who knows the old certificate says of the next one: %v", left, err)
			}
			if endsSoon {
				break
			}
		}
	}
}

// TestInitTeam sets up a server with the settings of a first try, and makes it three, by what confman init prints: at most two more commands for each machine.
// Whoever has signed in on the first day goes on, and so does a program.
func TestInitTeam(t *testing.T) {
	notShort(t)
	t.Parallel()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	out := onMachine(t, "export PATH=$PWD:$PATH CONFMAN_NODE="+manualNode+"; ln -s "+exe+" confman\n"+threeMachines+`
trap 'cat /run/confman.log said | grep -v "msg=\"raft: "' ERR
installPackage
until confman set web GREETING=other; do sleep 0.1; done
mkdir try
cd try
confman >out & tried=$!
until grep -s '^curl' out; do sleep 0.1; done
confman set web GREETING=hello
kill $tried
wait $tried

onTerminal() { script -qefc "$*" /dev/null </dev/null | tr -d '\r' >said; }
orders() { grep '^  [a-z-]* ' said | tee -a orders; }
link() { grep -o 'https://.*#key=.*' said; }
onTerminal confman init 10.0.1.10
eval "$(orders)"
until curl -sk https://10.0.1.10:5000/health; do sleep 0.1; done
first=$(link)

cd ..
mkdir operator ana bob
export HOME=$PWD/operator
confman login "$first"
onTerminal confman key add ana -role admin
ana=$(link)
export HOME=$PWD/ana
confman login "$ana"
[ "$(confman get web)" = GREETING=hello ]
confman run web -- sh -c 'echo "$GREETING" >>seen; exec sleep 600' 2>run.log &
until grep -s hello seen; do sleep 0.1; done
certificate() { curl -sk -w '%{certs}' -o /dev/null https://10.0.1.10:5000/health; }
before=$(certificate)

confman init 10.0.1.11 10.0.1.12 2>said
eval "$(orders | tac)" # in the wrong order, as it happens
for a in 10 11 12; do
	[ "$(grep -c "@10.0.1.$a " orders)" -le 2 ]
	until curl -skf "https://10.0.1.$a:5000/health/ready"; do sleep 0.2; done
	HOME=$PWD/bob confman login "${ana/10.0.1.10/10.0.1.$a}"
	[ "$(HOME=$PWD/bob CONFMAN_URL=https://10.0.1.$a:5000 confman get web)" = GREETING=hello ]
done
on 10.0.1.11 "HOME=/run confman get web 2>&1 || true" | grep 'there is no API key: sign in' # that of its first start counts no more
until confman set web GREETING=again; do sleep 0.2; done
until grep -s again seen; do sleep 0.1; done

until [ "$(certificate)" != "$before" ]; do sleep 0.2; done
before=$(certificate)
confman init 10.0.1.10 2>said
until [ "$(certificate)" != "$before" ]; do sleep 0.2; done
confman set web GREETING=renewed
until grep -s renewed seen; do sleep 0.1; done
HOME=$PWD/bob confman login "$first"
orders >/dev/null
cat try/orders orders
`)
	if strings.Contains(out, "authority.key") {
		t.Error("a command names authority.key")
	}
	t.Log(out)
}
