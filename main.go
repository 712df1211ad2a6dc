// Confman keeps configuration for distributed systems. One program runs on every node of a small cluster, agrees by
// Raft and is used with curl.
//
//	confman [-config FILE] [-node ID] [-data DIR] [-log text|json] [-join]
//	confman -restore FILE [-config FILE] [-node ID] [-data DIR]
//	confman -check -config FILE
//	confman -keygen [key|secret|age]
//	confman -version
//
// Without -config it is a cluster of one node on 127.0.0.1, with data in ./data and an admin key that it makes and
// prints. README.md is the manual.
//
// Begin reading at run, below, and at routes in http.go. docs/contributing.md has a map of the files.
package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"golang.org/x/net/netutil"
)

func main() {
	if len(os.Args) > 2 && os.Args[1] == "help" { // confman help set
		os.Args = []string{os.Args[0], os.Args[2], "-h"}
	}
	if len(os.Args) > 1 && (os.Args[1] == "help" || os.Args[1] == "version") {
		os.Args[1] = "-" + os.Args[1]
	}
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		if err := runCommand(os.Args[1], os.Args[2:]); err != nil {
			exit(err)
		}
		return
	}
	hup := make(chan os.Signal, 1) // first: until then the signal ends the process
	signal.Notify(hup, syscall.SIGHUP)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	if err := run(ctx, hup, os.Args[1:], os.Stdout); err != nil && !errors.Is(err, flag.ErrHelp) {
		exit(err)
	}
}

// exit ends the process with an error: status 2 for a mistake of the user, else 1.
func exit(err error) {
	if status, ok := errors.AsType[exitStatus](err); ok {
		os.Exit(int(status))
	}
	warnf("%s", strings.ReplaceAll(err.Error(), "\n", "\nconfman: "))
	if errors.Is(err, errUsage) {
		os.Exit(2)
	}
	os.Exit(1)
}

// run does what the flags say: mostly that is to run a node.
func run(ctx context.Context, hup <-chan os.Signal, args []string, stdout io.Writer) error {
	hardenProcess()
	cfg, err := parseServerArgs(args)
	if err != nil {
		return err
	}
	switch {
	case cfg.keygen == "age":
		return keygenAge(stdout)
	case cfg.keygen != "":
		return keygen(stdout, cfg.keygen)
	case cfg.printVersion:
		// Scripts parse this line: deploy/release takes the second word as the version.
		_, err := fmt.Fprintf(stdout, "confman %s %s %s/%s\n", version(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
		return err
	case cfg.checkOnly:
		printCheck(stdout, cfg)
		return nil
	case runtime.GOOS == "windows":
		return errors.New("a node does not run on Windows, but the commands do: start it on Linux, and name it here in CONFMAN_URL")
	case cfg.restoreFile != "":
		return restoreBackup(cfg, stdout)
	}
	return serveNode(ctx, hup, cfg, stdout)
}

// parseServerArgs reads the arguments and the file that they name.
func parseServerArgs(args []string) (*config, error) {
	var a serverFlags
	flags := a.flagSet()
	err := flags.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		printOverview(flags)
		return nil, err
	}
	if err != nil {
		return nil, usageErrorf("%v; -help lists the flags", err)
	}
	if a.keygen {
		what, err := a.keygenKind(flags)
		return &config{keygen: what}, err
	}
	if err := a.validate(flags); err != nil {
		return nil, err
	}
	if a.version {
		return &config{printVersion: true}, nil
	}

	var c *config
	if a.configFile == "" {
		c, err = standaloneConfig(a.nodeID)
	} else {
		c, err = loadConfig(a.configFile, a.nodeID)
	}
	if err != nil {
		return nil, err
	}
	if a.join && len(c.Cluster.Nodes) < 2 {
		return nil, usageErrorf("%s: Cluster.Nodes: lists this node alone; with -join, list a node of the cluster, too", a.configFile)
	}
	c.Storage.DataPath = cmp.Or(a.dataDir, c.Storage.DataPath)
	c.args = args
	c.file = a.configFile
	if c.file == "" {
		c.restorePorts()
	}
	c.logFormat = a.logFormat
	c.join = a.join || c.Cluster.Join
	c.restoreFile = a.restore
	c.checkOnly = a.checkOnly
	return c, nil
}

// serverFlags are the flags of a node, by their names. See config for what they mean.
type serverFlags struct {
	configFile, nodeID, dataDir, logFormat, restore string
	join, keygen, checkOnly, version                bool
}

func (a *serverFlags) flagSet() *flag.FlagSet {
	f := flag.NewFlagSet("confman", flag.ContinueOnError)
	f.SetOutput(io.Discard) // every mistake is one line
	f.StringVar(&a.configFile, "config", "", "read this configuration `file`; without it, run a single node on 127.0.0.1")
	f.StringVar(&a.nodeID, "node", "", "`id` of this node in the configuration file")
	f.StringVar(&a.dataDir, "data", "", "store data in this `directory`, overriding Storage.DataPath")
	f.StringVar(&a.logFormat, "log", "text", "log `format`: text or json (default text)")
	f.BoolVar(&a.join, "join", false, "wait to be added to a running cluster; never bootstrap a new one")
	f.StringVar(&a.restore, "restore", "", "create the first node of a new cluster from a backup `file`, and exit")
	f.BoolVar(&a.keygen, "keygen", false, "print a new API key; \"-keygen secret\" a cluster secret; \"-keygen age\" your public key")
	f.BoolVar(&a.checkOnly, "check", false, "validate the configuration file, and exit")
	f.BoolVar(&a.version, "version", false, "print the version, and exit")
	return f
}

// keygenKind returns what -keygen prints: an API key, a secret of the nodes, or a user's public key for secrets.
func (a *serverFlags) keygenKind(flags *flag.FlagSet) (string, error) {
	if flags.NFlag() > 1 {
		return "", usageErrorf("-keygen goes with no other flag")
	}
	what := cmp.Or(flags.Arg(0), "key")
	if flags.NArg() > 1 || !slices.Contains([]string{"key", "secret", "age"}, what) {
		return "", usageErrorf("-keygen %s: the word behind it is key, secret or age", strings.Join(flags.Args(), " "))
	}
	return what, nil
}

// validate refuses flags that make no sense together.
func (a *serverFlags) validate(flags *flag.FlagSet) error {
	empty := ""
	flags.Visit(func(f *flag.Flag) {
		if f.Value.String() == "" {
			empty = f.Name
		}
	})
	switch {
	case a.version && flags.NFlag() > 1:
		return usageErrorf("-version goes with no other flag")
	case flags.NArg() > 0:
		return usageErrorf("unexpected argument %q; -help lists the flags", flags.Arg(0))
	case empty != "":
		return usageErrorf("-%s is empty; leave it out, or give it a value", empty)
	case a.logFormat != "text" && a.logFormat != "json":
		return usageErrorf("-log %q: must be text or json", a.logFormat)
	case a.checkOnly && a.configFile == "":
		return usageErrorf("-check goes with -config")
	case a.join && a.configFile == "":
		return usageErrorf("-join goes with -config")
	case a.join && a.restore != "":
		return usageErrorf("-restore begins a cluster and -join does not; leave one out")
	}
	return nil
}

// printCheck implements -check for a configuration that has loaded without errors.
func printCheck(stdout io.Writer, cfg *config) {
	for _, flaw := range certificateProblems(cfg) {
		warnf("clients will refuse the certificate of the API: %s", flaw)
	}
	for _, i := range cfg.Auth.Issuers {
		if err := i.checkJWKSFile(); err != nil {
			warnf("no token of %s will count, because its PublicKeys cannot be read: %v", i.Name, err)
		}
	}
	if advice := cfg.bootstrapAdvice(); advice != "" {
		warnf("%s", advice)
	}
	fmt.Fprintf(stdout, "%s is right for node %s\n", cfg.file, cfg.Cluster.NodeId)
	if len(cfg.Auth.Issuers) > 0 {
		fmt.Fprintf(stdout, "tokens must be made for %s\n", cfg.Auth.Url)
	}
	for _, i := range cfg.Auth.Issuers {
		if i.ClientId != "" {
			fmt.Fprintf(stdout, "%s must allow confman to send people back to %s\n", i.Name, cfg.redirectURL())
		}
	}
}

// keygen prints a new key and its line for the configuration file, or a new secret.
func keygen(w io.Writer, what string) error {
	if what == "secret" {
		_, err := fmt.Fprintln(w, base64.StdEncoding.EncodeToString(random256()))
		return err
	}
	key := generateAPIKey()
	_, err := fmt.Fprintf(w, "%s\n"+`{"Key": "%s%x", "Name": "what it is for", "Principal": "who@where", "Role": "reader"}`+"\n",
		key, digestPrefix, sha256.Sum256([]byte(key)))
	return err
}

// serveNode is the life of a node. It returns when ctx ends and everything is closed, or on an error. If something
// fails after which the node must not write, such as its disk, exit ends the process at once. Each value from hup makes
// the node read its configuration file again.
func serveNode(ctx context.Context, hup <-chan os.Signal, cfg *config, stdout io.Writer) error {
	log := cfg.newLogger()
	slog.SetDefault(log)
	cfg.logWarnings(log)

	if err := confirmStart(ctx, cfg); err != nil {
		return err
	}
	dir := cfg.nodeDir()
	if err := createDataDir(dir); err != nil {
		return err
	}
	lock, err := lockDir(dir)
	if err != nil && len(cfg.args) == 0 {
		return fmt.Errorf("%w; %s -h lists the commands", err, programName())
	}
	if err != nil {
		return err
	}
	defer lock.Close()
	api, peers, err := openListeners(cfg, log)
	if err != nil {
		return err
	}
	cfg.warnIfBoundToLoopback(log, peers.Addr())
	srv, err := newHTTPServer(cfg, log)
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(dir, restoreMarker)); err == nil {
		return fmt.Errorf("a restore into %s did not come to its end: run confman -restore again", dir)
	}
	made, err := cfg.loadAdminKey()
	if err != nil {
		return err
	}

	most := cfg.connectionLimit()
	if most < cfg.Limits.MaxConnections {
		log.Warn("fewer connections than Limits.MaxConnections: the process may open too few files", "connections", most)
	}
	s := newServer(cfg, log)
	srv.Handler = s
	srv.ConnState = s.trackConnection
	served := make(chan error, 1)
	go func() {
		clients := netutil.LimitListener(api, most) // others wait in the kernel's queue
		if srv.TLSConfig != nil {
			served <- srv.ServeTLS(clients, "", "")
		} else {
			served <- srv.Serve(clients)
		}
	}()

	start := time.Now()
	st, how, err := openStore(dir)
	if err != nil {
		return withDiskFullAdvice(err)
	}
	st.halt = exit
	log.Info("state opened", "how", how, "revision", st.applied().Revision, "took", time.Since(start))
	n, err := startNode(cfg, st, newDisk(dir, uint64(cfg.Storage.MinFreeMiB)<<20, log, exit), peers, s, log)
	if err != nil {
		return withDiskFullAdvice(err)
	}

	s.startServing(st, n)
	go s.auth.watchKeys(hup, s.reload, s.closing)
	fmt.Fprintf(stdout, "listening http=%s raft=%s\n", api.Addr(), peers.Addr())
	if shouldPrintWelcome(cfg) && pollUntil(ctx, n.isLeader) {
		printWelcome(cfg, stdout, made)
	}

	select {
	case err := <-served:
		return fmt.Errorf("serve %s: %w", api.Addr(), err)
	case <-ctx.Done():
	}
	log.Info("shutting down")
	return s.shutdown(srv, api, served)
}

// newHTTPServer makes the server of the API, without its handler.
func newHTTPServer(cfg *config, log *slog.Logger) (*http.Server, error) {
	srv := &http.Server{
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       bodyTimeout,
		IdleTimeout:       2 * time.Minute,
		WriteTimeout:      bodyTimeout + cfg.requestTimeout() + responseTimeout, // requests that take longer say so, see extendDeadline
		// Limits and deadlines are per connection, and HTTP/2 puts many requests on one.
		Protocols:      new(http.Protocols),
		MaxHeaderBytes: cfg.Limits.MaxHeaderBytes,
		// OPTIONS * is answered like any other target that is no path.
		DisableGeneralOptionsHandler: true,
		ErrorLog:                     slog.NewLogLogger(log.Handler(), slog.LevelDebug), // what strangers do
	}
	srv.Protocols.SetHTTP1(true)

	var cert *certReloader
	if cfg.Tls.Cert != "" {
		var err error
		cert, err = newCertReloader(cfg.Tls.Cert, cfg.Tls.Key, log)
		if err != nil {
			return nil, usageErrorf("%s: %v", cfg.file, err)
		}
		for _, flaw := range certificateProblems(cfg) {
			log.Warn("clients will refuse the certificate of the API", "why", flaw)
		}
		srv.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: cert.getCertificate}
	}
	metrics.NewGauge("confman_certificate_expiry_seconds", cert.expiry)
	return srv, nil
}

// shutdown ends a node in the order that costs its clients least: no new write begins, those that are open end, another
// node leads and is named to whoever still writes here. Then the node answers what it has accepted, and ends.
func (s *server) shutdown(srv *http.Server, api net.Listener, served <-chan error) error {
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.requestTimeout())
	defer cancel()
	s.stage.Store(draining)
	pollUntil(ctx, func() bool { return s.writes.Load() == 0 })
	if len(s.node.members.voters()) > 1 {
		led := s.node.isLeader()
		if s.node.stepDown() == nil && led {
			pollUntil(ctx, s.node.hasLeader) // who writes here until the end is passed on to it
		}
		s.stage.Store(leadershipTransferred)
	}
	// Load balancers ask whether this node is ready. Clients that keep connections learn from its answers that these
	// end.
	time.Sleep(500 * time.Millisecond)
	close(s.closing)

	ctx, cancel = context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	dropNewConnections(api)
	time.Sleep(20 * time.Millisecond) // for connections that are half open
	pollUntil(ctx, func() bool { return acceptQueueLen(api) == 0 })
	api.Close()
	<-served
	// srv.Shutdown would drop requests that it has not read yet. So the connections end by themselves, each after the
	// answer that is due.
	srv.SetKeepAlivesEnabled(false)
	if !pollUntil(ctx, func() bool { return s.connections.Load() == 0 }) {
		s.log.Warn("requests still open are cut")
	}
	return errors.Join(srv.Close(), s.node.Close(), s.store.Close())
}

// trackConnection counts the connections of clients, as http.Server calls it.
func (s *server) trackConnection(_ net.Conn, now http.ConnState) {
	switch now {
	case http.StateNew:
		s.connections.Add(1)
	case http.StateClosed:
		s.connections.Add(-1)
	}
}

// confirmStart asks somebody who uses another server whether he wants a new one: perhaps he has typed confman to see its commands.
func confirmStart(ctx context.Context, cfg *config) error {
	isBare := len(cfg.args) == 0
	begins := !fileExists(filepath.Join(cfg.nodeDir(), "raft.db"))
	if !isBare || !begins || !isInteractive() {
		return nil
	}
	named, _ := parseServerSpec(os.Getenv("CONFMAN_URL")) // it may be a link, with a key that nobody should see
	logins, _ := readLogins()                             // without them nobody is signed in
	used := named.urls
	if used == nil && len(logins) > 0 {
		used = logins[0].URLs
	}
	if used == nil {
		return nil
	}

	answered := make(chan bool, 1)
	go func() {
		yes, err := promptOnTTY(fmt.Sprintf("you use the server at %s. Start another one, with its data in %s?", used[0], cfg.nodeDir()), yesOrNo)
		answered <- yes && err == nil
	}()
	select {
	case yes := <-answered:
		if yes {
			return nil
		}
	case <-ctx.Done():
		fmt.Fprintln(os.Stderr)
	}
	return fmt.Errorf("no server was started; %s -h lists the commands", programName())
}

// shouldPrintWelcome reports whether a server tells how to use it. One with a configuration file does so if it has made its own key, and somebody reads what it prints.
func shouldPrintWelcome(cfg *config) bool {
	return cfg.file == "" || cfg.generatesAdminKey && isTerminal(os.Stdout)
}

// printWelcome tells whoever has started a server how to use it. made says that its key is new.
func printWelcome(cfg *config, w io.Writer, made bool) {
	path := filepath.Join(cfg.nodeDir(), adminKeyFile)
	at := cfg.scheme() + hostPort(cfg.self().Address, cfg.self().ApiPort)
	if !made {
		fmt.Fprintf(w, "open %s/ with the admin key in %s\n%s -h lists the commands\n", at, path, programName())
		return
	}
	var chain []*x509.Certificate
	certificate := ""
	if pair, err := loadKeyPair(cfg.Tls.Cert, cfg.Tls.Key); err == nil {
		chain = parseChain(pair)
		certificate = "--cacert " + shellQuote(cfg.Tls.Cert) + " "
	}
	key := cfg.Auth.ApiKeys[0].Key
	fmt.Fprintf(w, "admin key %s, kept in %s\nopen %s\n%s -h lists the commands\nor try:\n", key, path, signInLink(at, key, chain), programName())
	fmt.Fprintf(w, "curl -X PUT %s-H 'X-API-Key: %s' -d '{\"value\":\"hello\"}' %s/api/v1/config/demo/greeting\n", certificate, key, at)
}

// openListeners opens the port of the API and that for the other nodes. If one is taken, a node without a configuration file takes the next free
// pair at its first start, and keeps it.
func openListeners(cfg *config, log *slog.Logger) (api, peers net.Listener, err error) {
	mayMove := cfg.file == "" && !fileExists(filepath.Join(cfg.nodeDir(), "raft.db")) && !fileExists(cfg.addressPath())
	host := cmp.Or(cfg.Cluster.Listen, cfg.self().Address)
	me := &cfg.Cluster.Nodes[0]
	for tried := 0; ; tried++ {
		api, peers, err = listenBoth(host, cfg.self())
		isTaken := errors.Is(err, syscall.EADDRINUSE)
		if !isTaken || !mayMove || tried == 100 {
			return api, peers, err
		}
		me.ApiPort += 2
		me.RaftPort += 2
		log.Info("a port is taken, so this server tries the next two", "error", err, "ports", fmt.Sprintf("%d and %d", me.ApiPort, me.RaftPort))
	}
}

// listenBoth opens both ports of a node, or none.
func listenBoth(host string, node nodeConfig) (api, peers net.Listener, err error) {
	api, err = listen(host, node.ApiPort)
	if err != nil {
		return nil, nil, err
	}
	peers, err = listen(host, node.RaftPort)
	if err != nil {
		api.Close()
		return nil, nil, err
	}
	return api, peers, nil
}

// listen is net.Listen with advice for the common errors.
func listen(host string, port int) (net.Listener, error) {
	ln, err := net.Listen("tcp", hostPort(host, port))
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return nil, fmt.Errorf("%w: this machine does not have the address; correct Cluster.Nodes in the configuration file, or set Cluster.Listen there", err)
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf(`%w; run "ss -ltnp" as root to find the process that uses it`, err)
	}
	return ln, err
}

// errUsage is in every error that is a mistake in the arguments or in the configuration file: exit status 2.
var errUsage = errors.New("usage")

type usageError string

func (m usageError) Error() string { return string(m) }

func (m usageError) Is(e error) bool { return e == errUsage }

func usageErrorf(format string, args ...any) error { return usageError(fmt.Sprintf(format, args...)) }

// hostPort joins the two. An IPv6 address gets its brackets.
func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

// globIn returns the paths below dir that match a slash-separated pattern. Unlike filepath.Glob, it
// takes dir literally, so dir may contain characters such as "[". I/O errors are ignored.
func globIn(dir, pattern string) []string {
	paths, _ := fs.Glob(os.DirFS(filepath.Clean(dir)), pattern) // fails only for a malformed pattern
	for i, path := range paths {
		paths[i] = filepath.Join(dir, path)
	}
	return paths
}

// sleepContext waits before something is tried again. It returns false if ctx ends before that.
func sleepContext(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// pollUntil waits until f holds. It returns false if ctx ends before that. It is for what tells nobody that it has changed.
func pollUntil(ctx context.Context, f func() bool) bool {
	for !f() {
		if !sleepContext(ctx, 10*time.Millisecond) {
			return false
		}
	}
	return true
}

// containerMarkers are files that Docker and Podman put into containers.
var containerMarkers = []string{"/.dockerenv", "/run/.containerenv"}

// inContainer reports whether files that are made here are lost with a container.
func inContainer() bool {
	return slices.ContainsFunc(containerMarkers, fileExists) || os.Getenv("KUBERNETES_SERVICE_HOST") != ""
}

// version is the module's version, which the go command makes of the tag or commit that it builds, or devel if it knows
// neither. It names the commit.
func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return "devel"
	}
	v := info.Main.Version
	for _, s := range info.Settings {
		commit := fmt.Sprintf("%.12s", s.Value)
		if s.Key == "vcs.revision" && !strings.Contains(v, commit) { // a tag does not name it
			v += "+" + commit
		}
	}
	return v
}

// programName is how this program was called. go run gives it a name that is gone when it ends.
func programName() string {
	if strings.Contains(os.Args[0], "/go-build") {
		return "go run ."
	}
	return shellQuote(os.Args[0])
}

// withChownHint adds to an error about a directory of this user's own how he gets it back, if it is root's since sudo confman login.
func withChownHint(dir string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	for !fileExists(dir) && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	return fmt.Errorf(`%w; if sudo has made it, this gives it back to you: sudo chown -R "$(id -u)" %s`, err, shellQuote(dir))
}

// maxInput limits what is read from standard input or from a file that a user names. It leaves room
// for the largest namespace (maxEnvFileSize) encoded as UTF-16.
const maxInput = 32 << 20

// inputTooLarge returns the error for a source that exceeds maxInput.
func inputTooLarge(source string) error {
	return fmt.Errorf("%s exceeds the input limit of %d MiB", source, maxInput>>20)
}

// readInput is io.ReadAll limited to maxInput bytes. source names r in the error.
func readInput(r io.Reader, source string) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxInput+1))
	if len(b) > maxInput {
		return nil, inputTooLarge(source)
	}
	return b, err
}

// readInputFile is os.ReadFile limited to maxInput bytes.
func readInputFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readInput(f, name)
}
