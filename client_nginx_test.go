//go:build integration

// The test of the manual's nginx configuration, with the real nginx in front of three nodes.

package main

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// An nginxBalancer is nginx with the configuration from "Behind a proxy".
type nginxBalancer struct {
	*companyCA
	dir, url string
	cmd      *exec.Cmd
}

// startBalancedCluster starts three nodes with a certificate from "confman init", and nginx.
func startBalancedCluster(t *testing.T) (*cluster, *nginxBalancer) {
	const page = "docs/reference/configuration.md"
	operator := newHomeShell(t)
	operator.wantExit(0, "", "init -also confman.example.com 127.0.0.1")
	c := newCluster(t, 3, func(doc map[string]any) {
		doc["Tls"] = map[string]any{"Cert": filepath.Join(operator.dir, "api.crt"), "Key": filepath.Join(operator.dir, "api.key")}
		doc["TrustedProxies"] = []string{"127.0.0.1"}
	})
	for _, n := range c.nodes {
		n.url = "https://" + n.api
	}
	c.start()

	address := fmt.Sprint("127.0.0.1:", freePort(t))
	b := &nginxBalancer{companyCA: newCompanyCA(t), dir: operator.dir, url: "https://" + address}
	site := manualCommand(t, page, "(?s)^```nginx\n(.*?)^```")
	site = strings.NewReplacer(
		"10.0.1.10:5000", c.nodes[0].api, "10.0.1.11:5000", c.nodes[1].api, "10.0.1.12:5000", c.nodes[2].api,
		"listen 443", "listen "+address, "/etc/nginx", b.dir,
	).Replace(site)
	writeFile(t, filepath.Join(b.dir, "nginx.conf"), `daemon off; user root; pid pid; error_log error.log; events {}
		http {
			access_log off;
			client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
		`+site+"}")
	leaf := b.writeCertificate()
	b.cmd = exec.Command(requireTool(t, "nginx"), "-p", b.dir, "-c", "nginx.conf")
	b.cmd.Stderr = t.Output()
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(b.errorLog())
		}
	})
	if err := b.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		b.cmd.Process.Signal(os.Interrupt)
		b.cmd.Wait()
	})
	b.waitForCertificate(leaf)
	return c, b
}

func (b *nginxBalancer) errorLog() string {
	log, _ := os.ReadFile(filepath.Join(b.dir, "error.log"))
	return string(log)
}

func (b *nginxBalancer) writeCertificate() *x509.Certificate {
	leaf, intermediate := b.issue()
	leaf.write(b.t, filepath.Join(b.dir, "confman.crt"), filepath.Join(b.dir, "confman.key"), intermediate)
	return leaf.cert
}

// waitForCertificate waits until a node responds through nginx, over HTTP/2 and with a certificate.
func (b *nginxBalancer) waitForCertificate(want *x509.Certificate) {
	browser := &http.Client{Transport: &http.Transport{
		TLSClientConfig: transport.TLSClientConfig.Clone(), ForceAttemptHTTP2: true, DisableKeepAlives: true,
	}}
	eventually(b.t, waitTimeout, func() error {
		resp, err := browser.Get(b.url + "/health")
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK || resp.ProtoMajor != 2 || !resp.TLS.PeerCertificates[0].Equal(want) {
			return fmt.Errorf("got %s %s, want 200 over HTTP/2 with the latest certificate", resp.Proto, resp.Status)
		}
		return nil
	})
}

// renew replaces the certificate and its intermediate.
func (b *nginxBalancer) renew() {
	leaf := b.writeCertificate()
	b.cmd.Process.Signal(syscall.SIGHUP)
	b.waitForCertificate(leaf)
}

// dropPackets makes a free address ignore new connections, like a machine that is gone. Linux does
// that once the queue of a listener is full.
func dropPackets(t *testing.T, address string) {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Close(fd) })
	to := netip.MustParseAddrPort(address)
	err = errors.Join(
		syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1),
		syscall.Bind(fd, &syscall.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}),
		syscall.Listen(fd, 0),
	)
	if err != nil {
		t.Fatal(err)
	}
	for {
		conn, err := net.DialTimeout("tcp", address, 500*time.Millisecond)
		if os.IsTimeout(err) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
	}
}

// TestBehindNginx runs the everyday jobs through nginx. Its clients trust only the system's roots, so
// they cannot bypass it.
func TestBehindNginx(t *testing.T) {
	t.Parallel()
	c, b := startBalancedCluster(t)
	roots := "SSL_CERT_FILE=" + b.rootFile
	admin := newShellWith(t, roots)
	admin.wantExit(0, adminKey, "login "+b.url)
	admin.mustRun("set", "shop", "LEVEL=1")
	admin.wantPrefix("1", "get", "shop", "LEVEL")
	admin.wantExit(0, "", "status", "node1", "node2", "node3")

	var large strings.Builder
	for i := range 19 {
		fmt.Fprintf(&large, "PART%d=%s\n", i, strings.Repeat("x", 100_000))
	}
	admin.writeText("large.env", large.String())
	admin.wantExit(0, "", "import large large.env", "19 changed")
	admin.wantExit(0, "", "backup file")

	follower := admin.prepareService()
	follower.cmd = admin.command("log", "-f", "shop", "-since", "0")
	events, err := os.Create(follower.notesFile)
	if err != nil {
		t.Fatal(err)
	}
	defer events.Close()
	follower.cmd.Stdout = events
	follower.start()

	link, _ := admin.addKeyWithLink("shop", "-role", "app", "-namespaces", "shop")
	var instances []*service
	for range 2 {
		host := newShellWith(t, roots, "CONFMAN_URL="+link)
		instances = append(instances, host.startService("-rolling", "-healthy", "1s", "shop", "--", "sh", "-c", noteScript))
	}
	c.leader().waitForRollout(t, "shop", rolloutComplete, 2)
	admin.wantExit(0, "", "set shop LEVEL=2 -wait 2m -m passed", "2 of 2")
	follower.waitForNote("passed")
	admin.wantExit(1, "", "set shop LEVEL=bad -wait 2m")
	admin.wantPrefix("2", "get", "shop", "LEVEL")
	waitForStarts(t, instances, "1 2", "1 2 bad 2")

	writes := 0
	write := func() {
		writes++
		cmd := admin.command("set", "other", fmt.Sprint("K=", writes)) // shell.run would repeat it after a timeout
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("write %d: %v: %s", writes, err, out)
		}
	}
	writeEach := func(level string) {
		for range 2 * len(c.nodes) {
			write()
		}
		admin.wantExit(0, "", "set shop LEVEL="+level+" -wait 2m -m "+level, "2 of 2")
		follower.waitForNote(level)
	}
	dead := c.followers()[0]
	dead.kill()
	dropPackets(t, dead.api)
	b.cmd.Process.Signal(syscall.SIGHUP) // or nginx would skip the node for a while, after a refused connection
	eventually(t, waitTimeout, func() error {
		write()
		if !strings.Contains(b.errorLog(), "timed out") {
			return errors.New("nginx has not given up on the dead node")
		}
		return nil
	})
	writeEach("dropped")
	admin.wantExit(0, "", "backup file")
	admin.wantExit(1, "", "status", "unreachable")

	b.renew()
	writeEach("renewed")
	newShellWith(t, roots).wantExit(0, "", "login "+link)
}
