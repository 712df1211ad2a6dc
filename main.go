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
// Begin reading at run, below, and at routes in http.go. The files are a house of six storeys, and the first word of a
// file's name says to which it belongs. docs/contributing.md explains them, with the way of a write through them.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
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
		if err := callVerb(os.Args[1:]); err != nil {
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
	fmt.Fprintf(safeStderr, "confman: %s\n", strings.ReplaceAll(err.Error(), "\n", "\nconfman: "))
	if errors.Is(err, errUsage) {
		os.Exit(2)
	}
	os.Exit(1)
}

// run does what the flags say: mostly that is to run a node.
func run(ctx context.Context, hup <-chan os.Signal, args []string, stdout io.Writer) error {
	keepPrivate()
	cfg, err := configure(args)
	if err != nil {
		return err
	}
	switch {
	case cfg.keygen == "age":
		return keygenAge(stdout)
	case cfg.keygen != "":
		return keygen(stdout, cfg.keygen)
	case cfg.version:
		_, err := fmt.Fprintf(stdout, "confman %s %s %s/%s\n", version(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
		return err
	case cfg.checks:
		for _, flaw := range certificateFlaws(cfg) {
			fmt.Fprintf(safeStderr, "confman: clients will refuse the certificate of the API: %s\n", flaw)
		}
		for _, i := range cfg.Auth.Issuers {
			if err := i.checkPublicKeys(); err != nil {
				fmt.Fprintf(safeStderr, "confman: no token of %s will count, because its PublicKeys cannot be read: %v\n", i.Name, err)
			}
		}
		if advice := cfg.bootstrapAdvice(); advice != "" {
			fmt.Fprintf(safeStderr, "confman: %s\n", advice)
		}
		fmt.Fprintf(stdout, "%s is right for node %s\n", cfg.file, cfg.Cluster.NodeId)
		if len(cfg.Auth.Issuers) > 0 {
			fmt.Fprintf(stdout, "tokens must be made for %s\n", cfg.Auth.Url)
		}
		for _, i := range cfg.Auth.Issuers {
			if i.ClientId != "" {
				fmt.Fprintf(stdout, "%s must allow confman to send people back to %s\n", i.Name, cfg.loginAddress())
			}
		}
		return nil
	case runtime.GOOS == "windows":
		return errors.New("a node does not run on Windows, but the commands do: start it on Linux, and name it here in CONFMAN_URL")
	case cfg.restore != "":
		return restoreNew(cfg, stdout)
	}
	return serveNode(ctx, hup, cfg, stdout)
}

// serveNode is the life of a node. It returns when ctx ends and everything is closed, or on an error. If something
// fails after which the node must not write, such as its disk, exit ends the process at once. Each value from hup makes
// the node read its configuration file again.
func serveNode(ctx context.Context, hup <-chan os.Signal, cfg *config, stdout io.Writer) error {
	log := cfg.logger()
	slog.SetDefault(log)
	cfg.warn(log)

	if err := confirmStart(ctx, cfg); err != nil {
		return err
	}
	dir := cfg.dir()
	if err := makeNodeDir(dir); err != nil {
		return err
	}
	lock, err := lockDir(dir)
	if err != nil && len(cfg.args) == 0 {
		return fmt.Errorf("%w; %s -h lists the commands", err, calledAs())
	}
	if err != nil {
		return err
	}
	defer lock.Close()
	api, peers, err := openPorts(cfg, log)
	if err != nil {
		return err
	}
	cfg.warnOfLoopback(log, peers.Addr())
	srv, err := newHTTPServer(cfg, log)
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(dir, unfinished)); err == nil {
		return fmt.Errorf("a restore into %s did not come to its end: run confman -restore again", dir)
	}
	made, err := cfg.ownKey()
	if err != nil {
		return err
	}

	most := cfg.connections()
	if most < cfg.Limits.MaxConnections {
		log.Warn("fewer connections than Limits.MaxConnections: the process may open too few files", "connections", most)
	}
	s := newServer(cfg, log)
	srv.Handler = s
	srv.ConnState = s.countConnection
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
		return whenFull(err)
	}
	st.halt = exit
	log.Info("state opened", "how", how, "revision", st.at().Revision, "took", time.Since(start))
	n, err := startNode(cfg, st, newDisk(dir, uint64(cfg.Storage.MinFreeMiB)<<20, log, exit), peers, s, log)
	if err != nil {
		return whenFull(err)
	}

	s.begin(st, n)
	go s.watchKeys(hup)
	fmt.Fprintf(stdout, "listening http=%s raft=%s\n", api.Addr(), peers.Addr())
	if greets(cfg) && await(ctx, n.leads) {
		greet(cfg, stdout, made)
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
		ReadHeaderTimeout: headTime,
		ReadTimeout:       bodyTime,
		IdleTimeout:       2 * time.Minute,
		WriteTimeout:      bodyTime + cfg.requestTimeout() + answerTime, // requests that take longer say so, see takeTime
		// Limits and deadlines are per connection, and HTTP/2 puts many requests on one.
		Protocols:      new(http.Protocols),
		MaxHeaderBytes: cfg.Limits.MaxHeaderBytes,
		// OPTIONS * is answered like any other target that is no path.
		DisableGeneralOptionsHandler: true,
		ErrorLog:                     slog.NewLogLogger(log.Handler(), slog.LevelDebug), // what strangers do
	}
	srv.Protocols.SetHTTP1(true)

	var cert *certificate
	if cfg.Tls.Cert != "" {
		var err error
		cert, err = openCertificate(cfg.Tls.Cert, cfg.Tls.Key, log)
		if err != nil {
			return nil, mistaken("%s: %v", cfg.file, err)
		}
		for _, flaw := range certificateFlaws(cfg) {
			log.Warn("clients will refuse the certificate of the API", "why", flaw)
		}
		srv.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: cert.get}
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
	await(ctx, func() bool { return s.writes.Load() == 0 })
	if len(s.node.voters()) > 1 {
		led := s.node.leads()
		if s.node.handOver() == nil && led {
			await(ctx, s.node.knowsLeader) // who writes here until the end is passed on to it
		}
		s.stage.Store(handedOver)
	}
	// Load balancers ask whether this node is ready. Clients that keep connections learn from its answers that these
	// end.
	time.Sleep(500 * time.Millisecond)
	close(s.ending)

	ctx, cancel = context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	ignoreNew(api)
	time.Sleep(20 * time.Millisecond) // for connections that are half open
	await(ctx, func() bool { return waiting(api) == 0 })
	api.Close()
	<-served
	// srv.Shutdown would drop requests that it has not read yet. So the connections end by themselves, each after the
	// answer that is due.
	srv.SetKeepAlivesEnabled(false)
	if !await(ctx, func() bool { return s.connections.Load() == 0 }) {
		s.log.Warn("requests still open are cut")
	}
	return errors.Join(srv.Close(), s.node.Close(), s.store.Close())
}

// countConnection counts the connections of clients, as http.Server calls it.
func (s *server) countConnection(_ net.Conn, now http.ConnState) {
	switch now {
	case http.StateNew:
		s.connections.Add(1)
	case http.StateClosed:
		s.connections.Add(-1)
	}
}
