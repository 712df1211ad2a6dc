// confman init writes what the servers of a team need: their configuration with a first API key, and a certificate. Called again it keeps what is there, so
// a cluster grows and a certificate is renewed while clients go on. cli_init_certificate.go makes the certificate.

package main

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tailscale/hujson"
)

// serviceConfigDir is the directory of the configuration of a node that systemd starts.
const serviceConfigDir = "/etc/confman"

const configFileName = "confman.json"

// initCmd is "confman init".
type initCmd struct {
	*cli
	extraNames string
	noTLS      bool
}

func (c *initCmd) register(f *flag.FlagSet) {
	f.StringVar(&c.extraNames, "also", "", "add these comma-separated `names` to the certificate, such as a load balancer's")
	f.BoolVar(&c.noTLS, "http", false, "create no certificate, because a proxy or the network encrypts traffic")
}

func (c *initCmd) check(args []string) error {
	if len(args) == 0 {
		return c.rejectFlags("without an address", "also", "http")
	}
	if c.noTLS {
		return c.rejectFlags("with -http, which creates no certificate", "also")
	}
	return nil
}

// run makes the files for nodes at some addresses, or lists the addresses of this machine.
func (c *initCmd) run(_ context.Context, addresses []string) error {
	isBetween := func(r rune) bool { return r == ',' || r == ' ' }
	addresses = strings.FieldsFunc(strings.Join(addresses, " "), isBetween)
	if len(addresses) == 0 {
		return printLocalAddresses()
	}
	otherNames := strings.FieldsFunc(c.extraNames, isBetween)
	for _, a := range slices.Concat(addresses, otherNames) {
		_, _, err := net.SplitHostPort(a)
		if err == nil || strings.Contains(a, "://") {
			return usageErrorf("%s: write the address alone, as in confman init 10.0.1.10; the configuration file has the ports", a)
		}
		if err := validateHost(a); err != nil {
			return usageErrorf("%v; confman init without an address lists those of this machine", err)
		}
	}
	tried, err := filepath.Abs("data")
	if err != nil {
		return err
	}
	dir, err := enterConfigDir()
	if err != nil {
		return err
	}

	old, err := os.ReadFile(configFileName)
	if errors.Is(err, fs.ErrNotExist) {
		old, err = initialConfig(), nil
	}
	if err != nil {
		return err
	}
	before, err := parseConfig(configFileName, old, "")
	if err != nil {
		return err
	}
	key := ""
	if before.generatesAdminKey {
		key = generateAPIKey()
	}
	if c.noTLS && before.Tls.Cert != "" {
		return usageErrorf("%s has a certificate already; without Tls in that file there is none", filepath.Join(dir, configFileName))
	}
	hasTried := dir == serviceConfigDir && fileExists(filepath.Join(tried, before.Cluster.NodeId))
	text, err := c.addNodes(old, before, addresses, key, hasNodeData(before, dir), hasTried)
	if err != nil {
		return err
	}
	after, err := parseConfig(configFileName, text, "")
	if err != nil {
		return err
	}

	if isLost := before.Tls.Cert != "" && !fileExists(before.Tls.Cert); isLost {
		warnf("%s is not here, so there is a new authority, and everybody has to sign in again", before.Tls.Cert)
	}
	if after.Tls.Cert != "" {
		if err := issueCertificate(after.Tls.Cert, after.Tls.Key, slices.Concat(after.addresses(), otherNames)); err != nil {
			return err
		}
	}
	hasChanged := string(text) != string(old)
	if hasChanged {
		if err := writeGroupReadable(configFileName, text); err != nil {
			return err
		}
	}

	if err := printInitSummary(after, dir); err != nil {
		return err
	}
	printNextSteps(after, dir, hasChanged)
	if key == "" {
		return nil
	}
	if hasTried {
		printMigrationSteps(before, tried)
	}
	return printFirstKey(after, key)
}

// enterConfigDir goes to the directory of the configuration, because the names of other files in it count from there. It is the present one, if that has a
// configuration, or else that of the package for root.
func enterConfigDir() (string, error) {
	info, err := os.Stat(serviceConfigDir)
	isInstalled := err == nil && info.IsDir()
	if os.Geteuid() == 0 && isInstalled && !fileExists(configFileName) {
		return serviceConfigDir, os.Chdir(serviceConfigDir)
	}
	return os.Getwd()
}

// hasNodeData reports whether the node of this machine has run before.
func hasNodeData(cfg *config, dir string) bool {
	data := cfg.Storage.DataPath
	if dir == serviceConfigDir {
		data = serviceDataDir
	}
	id := cfg.Cluster.NodeId
	return id != "" && fileExists(filepath.Join(data, id))
}

// printLocalAddresses prints at which addresses other machines may reach this one.
func printLocalAddresses() error {
	networks, err := net.Interfaces()
	if err != nil {
		return err
	}
	example := "10.0.1.10"
	for _, network := range slices.Backward(networks) {
		addresses, err := network.Addrs()
		if err != nil {
			return err
		}
		for _, a := range addresses {
			of, ok := a.(*net.IPNet)
			if !ok || !of.IP.IsGlobalUnicast() {
				continue
			}
			fmt.Printf("%s (%s)\n", of.IP, network.Name)
			if of.IP.To4() != nil {
				example = of.IP.String()
			}
		}
	}
	warnf("confman init ADDRESS takes the one at which your colleagues reach this server, as in: confman init %s", example)
	return nil
}

// initialConfig is what a package brings, with the ports of the server that has run in this directory without a file.
func initialConfig() []byte {
	cfg, _ := standaloneConfig("") // only a wrong id is an error
	cfg.restorePorts()
	me := cfg.self()
	return fmt.Appendf(nil, `{
  "Cluster": {
    "Bootstrap": "all",
    "Nodes": [
      {"Id": %q, "Address": %q, "ApiPort": %d, "RaftPort": %d}
    ]
  }
}
`, me.Id, me.Address, me.ApiPort, me.RaftPort)
}

// A member of a JSON document, by its JSON pointer.
type configEdit struct{ path, value string }

// addNodes adds nodes at some addresses to a configuration, and leaves all else in it as it is, comments too. A node that only its own machine has reached gets one
// of the addresses, and what it needs to serve others, the key too, if there is one. started says that it has data, so no other node may begin without that.
// hasTried says that it may get the data of a first try, for which it keeps its name.
func (c *initCmd) addNodes(text []byte, cfg *config, addresses []string, key string, isBegun, hasTried bool) ([]byte, error) {
	doc, err := hujson.Parse(text)
	if err != nil {
		return nil, err
	}
	var members []configEdit
	add := func(value string, names ...string) {
		members = append(members, configEdit{configPointer(doc, names...), value})
	}

	nodes := slices.Clone(cfg.Cluster.Nodes)
	isLocal := len(nodes) == 1 && isLoopback(nodes[0].Address)
	if isLocal {
		keepsData := isBegun || hasTried
		nodes[0].Address = addresses[0]
		own := slices.IndexFunc(addresses, isLocalAddress)
		if keepsData && own >= 0 {
			nodes[0].Address = addresses[own]
		}
		if isBegun && own < 0 && len(addresses) > 1 {
			return nil, usageErrorf("the server here has data, so name an address of this machine, too; for other machines alone, call this where no server has run")
		}
		isNamed := nodes[0].Id != "node1" // which a file says that nobody has written
		if !keepsData && !isNamed {
			nodes[0].Id = newNodeID(nil, addresses[0])
			add(strconv.Quote(nodes[0].Id), "Cluster", "Nodes", "0", "Id")
		}
		add(strconv.Quote(nodes[0].Address), "Cluster", "Nodes", "0", "Address")
	}
	for _, a := range addresses {
		isListed := slices.ContainsFunc(nodes, func(n nodeConfig) bool { return strings.EqualFold(n.Address, a) })
		if isListed {
			continue
		}
		n := nodeConfig{newNodeID(nodes, a), a, nodes[0].ApiPort, nodes[0].RaftPort}
		nodes = append(nodes, n)
		add(fmt.Sprintf(`{"Id": %q, "Address": %q, "ApiPort": %d, "RaftPort": %d}`, n.Id, n.Address, n.ApiPort, n.RaftPort), "Cluster", "Nodes", "-")
	}

	// On its own machine a name may stand for 127.0.1.1, and an address may be that of a gateway.
	isName := func(a string) bool { return net.ParseIP(a) == nil }
	isBehindGateway := isLocal && !slices.ContainsFunc(addresses, isLocalAddress)
	if cfg.Cluster.Listen == "" && (slices.ContainsFunc(addresses, isName) || isBehindGateway) {
		add(`"0.0.0.0"`, "Cluster", "Listen")
	}
	if isBegun && len(nodes) > 1 && !cfg.Cluster.Join {
		add("true", "Cluster", "Join")
	}
	hasSecret := cfg.Cluster.Secret != nil || cfg.Cluster.Secrets != nil
	if len(cfg.Cluster.Nodes) == 1 && !hasSecret {
		add(strconv.Quote(base64.StdEncoding.EncodeToString(random256())), "Cluster", "Secret")
	}
	if isLocal && cfg.Tls.Cert == "" && !c.noTLS {
		add(`{"Cert": "api.crt", "Key": "api.key"}`, "Tls")
	}
	if key != "" {
		row := fmt.Sprintf(`{"Key": "%s%x", "Name": "operators", "Role": "admin"}`, digestPrefix, sha256.Sum256([]byte(key)))
		keys := "[\n    " + row + "\n  ]"
		auth := doc.Find(configPointer(doc, "Auth"))
		if auth == nil || len(auth.Value.(*hujson.Object).Members) == 0 {
			add(`{"ApiKeys": `+keys+"}", "Auth")
		} else {
			add(keys, "Auth", "ApiKeys")
		}
	}

	for _, m := range members {
		if err := m.apply(&doc); err != nil {
			return nil, err
		}
	}
	return doc.Pack(), nil
}

// apply puts a member into a document. A new one gets a line of its own, if the one before it has that.
func (m configEdit) apply(doc *hujson.Value) error {
	isThere := doc.Find(m.path) != nil
	if err := doc.Patch(fmt.Appendf(nil, `[{"op": "add", "path": %q, "value": %s}]`, m.path, m.value)); err != nil {
		return err
	}
	if isThere {
		return nil
	}
	var before, here *hujson.Extra
	switch list := doc.Find(m.path[:strings.LastIndexByte(m.path, '/')]).Value.(type) {
	case *hujson.Array:
		last := len(list.Elements) - 1
		before, here = &list.Elements[last-1].BeforeExtra, &list.Elements[last].BeforeExtra
	case *hujson.Object:
		last := len(list.Members) - 1
		before, here = &list.Members[last-1].Name.BeforeExtra, &list.Members[last].Name.BeforeExtra
		list.Members[last].Value.BeforeExtra = hujson.Extra(" ")
	}
	line := max(0, strings.LastIndexByte(string(*before), '\n'))
	*here = append(bytes.TrimRight(*here, " \t\n"), (*before)[line:]...)
	return nil
}

// configPointer returns the JSON pointer of a member, which the document may spell in small letters.
func configPointer(doc hujson.Value, names ...string) (path string) {
	for _, name := range names {
		if object, ok := doc.Find(path).Value.(*hujson.Object); ok {
			for _, m := range object.Members {
				if spelled := m.Name.Value.(hujson.Literal).String(); strings.EqualFold(spelled, name) {
					name = spelled
				}
			}
		}
		path += "/" + name
	}
	return path
}

// newNodeID returns what a new node is called: as its machine, so that it knows by this name which node it is, or node and a number.
func newNodeID(nodes []nodeConfig, address string) string {
	isTaken := func(id string) bool {
		return slices.ContainsFunc(nodes, func(n nodeConfig) bool { return strings.EqualFold(n.Id, id) })
	}
	short, _, _ := strings.Cut(address, ".")
	if net.ParseIP(address) == nil && validNodeID.MatchString(short) && !isTaken(short) {
		return short
	}
	for i := len(nodes) + 1; ; i++ {
		if id := fmt.Sprint("node", i); !isTaken(id) {
			return id
		}
	}
}

// writeGroupReadable writes a file that the node reads, too: the group of the configuration or its directory may.
func writeGroupReadable(name string, text []byte) error {
	isNew := !fileExists(name)
	return replaceFile(name, func(f *os.File) error {
		if _, err := f.Write(text); err != nil || !isNew {
			return err
		}
		return shareWithGroup(f)
	})
}

// writeOwnerOnly writes a file that nobody else may read.
func writeOwnerOnly(name string, text []byte) error {
	return replaceFile(name, func(f *os.File) error {
		_, err := f.Write(text)
		return err
	})
}

// printInitSummary says what there is now.
func printInitSummary(cfg *config, dir string) error {
	chain, err := apiCertificates(cfg)
	if err != nil {
		return err
	}
	what := "the configuration"
	if len(chain) > 0 {
		what += fmt.Sprintf(", and a certificate until %s,", chain[0].NotAfter.Format(time.DateOnly))
	}
	warnf("%s has %s for %s", dir, what, strings.Join(cfg.addresses(), ", "))
	return nil
}

// printNextSteps says what to do on each machine. isNew says that the configuration has changed, and not only the certificate.
func printNextSteps(cfg *config, dir string, isNew bool) {
	me, isService := cfg.self(), dir == serviceConfigDir
	isHere := me.Id != "" && (isService || isLocalAddress(me.Address))
	if isHere && isNew {
		printStartSteps(cfg, dir)
	}
	if isHere && !isService && fileExists(serviceConfigDir) {
		warnf("the server that systemd runs here has its configuration in %s, which root changes: sudo confman init", serviceConfigDir)
	}
	others := slices.DeleteFunc(slices.Clone(cfg.Cluster.Nodes), func(n nodeConfig) bool { return isHere && n == me })
	if len(others) > 0 {
		printCopySteps(cfg, others, dir, isNew)
	}
}

// printStartSteps says how the server of this machine gets its new configuration.
func printStartSteps(cfg *config, dir string) {
	isBegun, isService := hasNodeData(cfg, dir), dir == serviceConfigDir
	if isBegun {
		warnf("start the server here again, and its settings come along:")
	} else {
		warnf("start the server here:")
	}
	switch {
	case !isService:
		printShellCommand("confman -config %s", configFileName)
	case isBegun:
		printShellCommand("%ssystemctl restart confman", sudoPrefix())
	default:
		printShellCommand("%ssystemctl enable --now confman", sudoPrefix())
	}
}

// printCopySteps says how other machines get the files, all but authority.key.
func printCopySteps(cfg *config, others []nodeConfig, dir string, isNew bool) {
	var files []string
	if isNew {
		files = append(files, configFileName)
	}
	for _, name := range []string{cfg.Tls.Cert, cfg.Tls.Key} {
		if inDir, err := filepath.Rel(dir, name); filepath.IsAbs(name) && err == nil {
			name = inDir
		}
		if filepath.IsLocal(name) { // what is elsewhere did not come from here
			files = append(files, shellQuote(name))
		}
	}
	if files == nil {
		return
	}

	there := fmt.Sprintf("%star -C %s -x --no-same-owner --overwrite", sudoPrefix(), serviceConfigDir)
	if isNew {
		there += fmt.Sprintf(" && %[1]ssystemctl enable confman && %[1]ssystemctl restart confman", sudoPrefix())
	}
	root := "root@"
	if sudoPrefix() != "" {
		root = ""
	}
	if !isNew {
		warnf("give the other machines the new certificate; one that has no server yet also gets %s, and then systemctl restart confman:", configFileName)
	} else if len(others) == len(cfg.Cluster.Nodes) {
		warnf("install Confman on these machines, and give them the files:")
	} else {
		warnf("then install Confman on the other machines, and give them the same files:")
	}
	for _, n := range others {
		printShellCommand("%star -C %s -c %s | ssh %s%s '%s'", sudoPrefix(), shellQuote(dir), strings.Join(files, " "), root, n.Address, there)
	}
}

// printMigrationSteps says how the settings come along that somebody has tried in the directory where he calls confman init. tried is where they are.
func printMigrationSteps(before *config, tried string) {
	id := before.Cluster.NodeId
	from, to := filepath.Join(tried, id), filepath.Join(serviceDataDir, id)
	steps := "systemctl stop confman"
	if fileExists(to) {
		steps += fmt.Sprintf(" && mv %s %s.before", to, to)
	}
	steps += fmt.Sprintf(" && cp -r %s %s && chown -R confman: %s && systemctl start confman", shellQuote(from), to, serviceDataDir)
	warnf("to have the settings of %s there instead, with their history, stop the server that you have tried here, and then:", from)
	printShellCommand("%ssh -c %s", sudoPrefix(), shellQuote(steps))
}

// printFirstKey prints the first key on standard output, where scripts take it, and on a terminal the link to sign in with it.
func printFirstKey(cfg *config, key string) error {
	if cfg.Tls.Cert != "" && fileExists(caKeyFile) {
		warnf("%s stays here; keep a copy in a safe place, because it signs the next certificates", caKeyFile)
	}
	warnf("this is the first API key, which is shown only now:")
	if _, err := fmt.Println(key); err != nil {
		return err
	}
	if !isTerminal(os.Stdout) || !isTerminal(os.Stderr) {
		return nil
	}
	chain, err := apiCertificates(cfg)
	if err != nil {
		return err
	}
	first := cfg.Cluster.Nodes[0]
	warning := ""
	if len(chain) > 0 {
		warning = "; the browser warns until it knows the certificate, or another one takes its place"
	}
	warnf("this link signs in with it, in a browser or by confman login LINK%s:", warning)
	printShellCommand("%s", signInLink(cfg.scheme()+hostPort(first.Address, first.ApiPort), key, chain))
	return nil
}

// sudoPrefix begins the commands for somebody who is root only by it. He will be so on the other machines, too.
func sudoPrefix() string {
	if os.Getenv("SUDO_USER") == "" {
		return ""
	}
	return "sudo "
}

// printShellCommand prints a command that somebody may copy.
func printShellCommand(format string, args ...any) {
	fmt.Fprintf(safeStderr, "  "+format+"\n", args...)
}

// The certificate of a team's servers, and the authority that signs it. Whoever has a copy of one certificate, or the fingerprint of the authority, knows all
// later ones, too, because the authority's own certificate stands at the end of each.

// caKeyFile is where the authority has its private key, on the machine where the first certificate was made.
const caKeyFile = "authority.key"

const (
	certLifetime  = 2 * 365 * 24 * time.Hour // Apple's systems take no longer one
	caLifetime    = 20 * 365 * 24 * time.Hour
	renewalWindow = 60 * 24 * time.Hour // what is left of an authority that signs nothing more
)

// An certAuthority signs certificates.
type certAuthority struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// issueCertificate writes a certificate for some addresses, and for all that the one before it was for. What is there is used again: the private key of the servers, and
// the authority. A certificate that somebody else has signed stays.
func issueCertificate(certFile, keyFile string, addresses []string) error {
	old, err := loadKeyPair(certFile, keyFile)
	if errors.Is(err, fs.ErrNotExist) && fileExists(certFile) {
		return fmt.Errorf("%s is there, but not its private key %s; bring that back, or move the certificate away", certFile, keyFile)
	}
	if errors.Is(err, fs.ErrNotExist) {
		key, err := loadOrCreateKey(keyFile, writeGroupReadable)
		if err != nil {
			return err
		}
		a, err := newCertAuthority(addresses[0])
		if err != nil {
			return err
		}
		return a.sign(certFile, key, addresses)
	}
	if err != nil {
		return err
	}

	a, err := loadCertAuthority(old)
	if err != nil {
		return err
	}
	if a.key == nil {
		cause := caKeyFile + ", which could change that, is not here: call this on the machine that has it, or replace the certificate first"
		if fileExists(caKeyFile) {
			cause = "somebody else has signed it: get a new one there"
		}
		for _, address := range addresses {
			if old.Leaf.VerifyHostname(address) != nil {
				return fmt.Errorf("%s is not for %s, and %s", certFile, address, cause)
			}
		}
		if time.Until(old.Leaf.NotAfter) < renewalWindow {
			warnf("%s ends on %s, and %s", certFile, old.Leaf.NotAfter.Format(time.DateOnly), cause)
		}
		return nil
	}
	if time.Until(a.cert.NotAfter) < renewalWindow {
		warnf("the authority comes to its end, so there is a new one, and everybody has to sign in again")
		if a, err = newCertAuthority(addresses[0]); err != nil {
			return err
		}
	}
	names := slices.Clone(old.Leaf.DNSNames)
	for _, ip := range old.Leaf.IPAddresses {
		names = append(names, ip.String())
	}
	return a.sign(certFile, old.PrivateKey.(crypto.Signer), uniqueStrings(names, addresses))
}

// newCertAuthority makes the authority of a cluster, which is called by its first address.
func newCertAuthority(address string) (a certAuthority, err error) {
	a.key, err = loadOrCreateKey(caKeyFile, writeOwnerOnly)
	if err != nil {
		return a, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Confman authority of " + address},
		NotBefore:             time.Now().Add(-24 * time.Hour), // other clocks may be behind
		NotAfter:              time.Now().Add(caLifetime),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, a.key.Public(), a.key)
	if err != nil {
		return a, err
	}
	a.cert, err = x509.ParseCertificate(der)
	return a, err
}

// loadCertAuthority returns the authority that has signed a certificate, without a key if that is somebody else's. A certificate that has signed itself is its own authority.
func loadCertAuthority(pair *tls.Certificate) (a certAuthority, err error) {
	a.cert, err = x509.ParseCertificate(pair.Certificate[len(pair.Certificate)-1])
	if err != nil {
		return a, err
	}
	keys := []crypto.Signer{pair.PrivateKey.(crypto.Signer)}
	if fileExists(caKeyFile) {
		own, err := loadOrCreateKey(caKeyFile, writeOwnerOnly)
		if err != nil {
			return a, err
		}
		keys = append(keys, own)
	}
	for _, key := range keys {
		public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
		if a.cert.IsCA && ok && public.Equal(a.cert.PublicKey) {
			a.key = key
		}
	}
	return a, nil
}

// sign writes a certificate for some addresses, with that of the authority behind it.
func (a certAuthority) sign(file string, key crypto.Signer, addresses []string) error {
	end := time.Now().Add(certLifetime)
	if end.After(a.cert.NotAfter) {
		end = a.cert.NotAfter
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: addresses[0]},
		NotBefore:   time.Now().Add(-24 * time.Hour),
		NotAfter:    end,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, address := range addresses {
		if ip := net.ParseIP(address); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, address)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw})...)
	return writeGroupReadable(file, text)
}

// loadOrCreateKey reads a private key, or makes one if the file is not there.
func loadOrCreateKey(file string, write func(name string, text []byte) error) (crypto.Signer, error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return nil, err
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			return nil, err
		}
		return key, write(file, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	}
	if err != nil {
		return nil, err
	}

	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s holds no private key", file)
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return key.(crypto.Signer), nil
}

// apiCertificates returns the certificate chain of the API, or nil without TLS.
func apiCertificates(cfg *config) ([]*x509.Certificate, error) {
	if cfg.Tls.Cert == "" {
		return nil, nil
	}
	return readCertificates(cfg.Tls.Cert)
}
