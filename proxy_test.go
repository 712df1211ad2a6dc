// What stands between clients and nodes: proxies that give the API a path of its own, that compress answers and change their tags by it, and caches.

package main

import (
	"bufio"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// startProxy puts a node below the path /confman/. It compresses each answer and gives its tag the form that a proxy gives it, in which %s is what stood in
// the quotes.
func startProxy(t *testing.T, n *node, tag string) *node {
	t.Helper()
	to, err := url.Parse(n.url)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if old := resp.Header.Get("ETag"); old != "" {
			resp.Header.Set("ETag", fmt.Sprintf(tag, strings.Trim(old, `"`)))
		}
		takesGzip := strings.Contains(resp.Request.Header.Get("Accept-Encoding"), "gzip")
		if !takesGzip || resp.ContentLength <= 0 || resp.Header.Get("Content-Encoding") != "" {
			return nil
		}
		resp.Header.Set("Content-Encoding", "gzip")
		resp.Header.Del("Content-Length")
		resp.ContentLength = -1
		plain := resp.Body
		compressed, w := io.Pipe()
		resp.Body = compressed
		go func() {
			defer plain.Close()
			z := gzip.NewWriter(w)
			_, err := io.Copy(z, plain)
			if err == nil {
				err = z.Close()
			}
			w.CloseWithError(err)
		}()
		return nil
	}
	server := httptest.NewServer(http.StripPrefix("/confman", proxy))
	t.Cleanup(func() {
		server.CloseClientConnections() // a page follows the trail
		server.Close()
	})
	return &node{id: "proxy", url: server.URL + "/confman", api: server.Listener.Addr().String()}
}

// through sends a request through a proxy. Its answers are not those that openapi.json describes. Go asks for compressed answers by itself.
func through(t *testing.T, method, address, key, body string, headers ...string) *answer {
	t.Helper()
	r, err := http.NewRequest(method, address, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if key != "" {
		r.Header.Set("X-API-Key", key)
	}
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatalf("%s %s: %v", method, address, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("%s %s: %v", method, address, err)
	}
	return &answer{resp.StatusCode, resp.Header, text}
}

// throughProxy does what clients do with tags and lists. Tags are sent back as they came.
func throughProxy(t *testing.T, proxy *node, ns string) {
	t.Helper()
	get := func(address string, want int, headers ...string) *answer {
		t.Helper()
		a := through(t, "GET", address, adminKey, "", headers...)
		if a.status != want {
			t.Fatalf("GET %s %q: %v, want %d", address, headers, a, want)
		}
		return a
	}
	path := proxy.url + keyPath(ns, "k")
	filler := strings.Repeat("so long that a proxy compresses it ", 100)
	for _, key := range []string{"a", "b", "k"} {
		if a := through(t, "PUT", proxy.url+keyPath(ns, key), adminKey, `{"value":"`+filler+`"}`); a.status != http.StatusCreated {
			t.Fatalf("PUT: %v", a)
		}
	}

	tag := get(path, http.StatusOK).header.Get("ETag")
	t.Logf("a tag is %s", tag)
	get(path, http.StatusNotModified, "If-None-Match", tag)
	get(path+"?wait=50ms", http.StatusNotModified, "If-None-Match", tag)
	for _, want := range []int{http.StatusOK, http.StatusPreconditionFailed} {
		if a := through(t, "PUT", path, adminKey, `{"value":"changed"}`, "If-Match", tag); a.status != want {
			t.Fatalf("PUT with If-Match: %s: %v, want %d", tag, a, want)
		}
	}
	get(path, http.StatusOK, "If-None-Match", tag)

	// The next page is where Link says, seen from the page before.
	list := proxy.url + "/api/v1/namespaces/" + ns + "/keys"
	link, _, _ := strings.Cut(strings.TrimPrefix(get(list+"?limit=2", http.StatusOK, "Accept", "text/plain").header.Get("Link"), "<"), ">")
	next, err := url.Parse(list)
	if err == nil {
		next, err = next.Parse(link)
	}
	if err != nil {
		t.Fatalf("Link: %q: %v", link, err)
	}
	if a := get(next.String(), http.StatusOK, "Accept", "text/plain"); string(a.body) != "k\n" {
		t.Errorf("the second page, %s, is %q", next, a.body)
	}
}

// TestProxyTags: a compressed answer has another tag, and it works like the node's own.
func TestProxyTags(t *testing.T) {
	t.Parallel()
	n := common(t).followers()[0]
	for i, tag := range []string{`W/"%s"`, `"%s-gzip"`, `"%s--gzip"`} {
		throughProxy(t, startProxy(t, n, tag), fmt.Sprint("proxy-tags-", i))
	}
}

// TestConsoleBelowPath opens the pages below a path, and saves a setting through a proxy that weakens tags.
func TestConsoleBelowPath(t *testing.T) {
	t.Parallel()
	b, c := openBrowser(t), common(t)
	n := c.followers()[0]
	proxy := startProxy(t, n, `W/"%s"`)
	n.put(t, "console-proxy", "k", "one")
	p := b.signedIn(proxy, adminKey, "#/console-proxy/k")
	p.click("Edit")
	p.until(`document.activeElement.tagName === 'TEXTAREA'`)
	p.write("two", true)
	p.save("through a proxy")
	p.saved()
	if e := n.get(t, "console-proxy", "k"); e.Value != "two" {
		t.Errorf("the page has saved %+v", e)
	}
	p.click("Put back one")
	p.until(`document.activeElement.ariaLabel === 'Comment'`)
	p.press("Ctrl+Enter")
	p.saved()

	docs := b.open(proxy, "swagger", 1280, 900)
	docs.expect("data:") // small images in the style sheet
	docs.until(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .opblock-summary-control'))`)
	docs.until(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .try-out__btn'))`)
	docs.until(`(e => !!e && (e.click(), true))(document.querySelector('#operations-Health-health .execute'))`)
	docs.sees("healthy", "#operations-Health-health .live-responses-table .highlight-code")
}

// A program of somebody else's that stands before a node. Its configuration names the node as NODE, its own port as PORT, and its directory as DIR.
type realProxy struct {
	program, pkg string
	config       string
	command      []string // PATH is the program
}

var realProxies = []realProxy{
	{"nginx", "nginx-light", `
daemon off; pid DIR/pid; error_log stderr;
events {}
http {
	access_log off;
	client_body_temp_path DIR/body; proxy_temp_path DIR/proxy; fastcgi_temp_path DIR/f; uwsgi_temp_path DIR/u; scgi_temp_path DIR/s;
	gzip on; gzip_proxied any; gzip_types application/json text/plain text/javascript text/css;
	client_max_body_size 2m;
	server { listen 127.0.0.1:PORT; location /confman/ { proxy_pass http://NODE/; } }
}`, []string{"PATH", "-c", "DIR/config"}},
	{"apache2", "apache2", `
ServerName localhost
ServerRoot DIR
PidFile DIR/pid
Listen 127.0.0.1:PORT
ErrorLog /dev/stderr
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule filter_module /usr/lib/apache2/modules/mod_filter.so
LoadModule deflate_module /usr/lib/apache2/modules/mod_deflate.so
LoadModule proxy_module /usr/lib/apache2/modules/mod_proxy.so
LoadModule proxy_http_module /usr/lib/apache2/modules/mod_proxy_http.so
AddOutputFilterByType DEFLATE application/json text/plain
ProxyPass /confman/ http://NODE/
`, []string{"PATH", "-f", "DIR/config", "-D", "FOREGROUND"}},
	{"varnishd", "varnish", `
vcl 4.1;
backend node { .host = "NODEHOST"; .port = "NODEPORT"; }
sub vcl_backend_fetch { set bereq.url = regsub(bereq.url, "^/confman", ""); }
`, []string{"PATH", "-F", "-j", "none", "-n", "DIR", "-a", "127.0.0.1:PORT", "-f", "DIR/config"}},
}

// start starts the program before a node.
func (p realProxy) start(t *testing.T, n *node) *node {
	t.Helper()
	path, ok := findServer(p.program)
	if !ok {
		install(t, "", "apt-get", "install", "-y", "--no-install-recommends", p.pkg)
		path, _ = findServer(p.program)
	}
	dir, port := t.TempDir(), fmt.Sprint(freePort(t))
	host, nodePort, _ := net.SplitHostPort(n.api)
	fill := strings.NewReplacer("NODEHOST", host, "NODEPORT", nodePort, "NODE", n.api, "PORT", port, "DIR", dir, "PATH", path)
	writeFile(t, filepath.Join(dir, "config"), fill.Replace(p.config))
	var args []string
	for _, arg := range p.command {
		args = append(args, fill.Replace(arg))
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Signal(os.Interrupt)
		cmd.Wait()
	})
	proxy := &node{id: p.program, url: "http://127.0.0.1:" + port + "/confman", api: "127.0.0.1:" + port}
	until(t, patience, func() error {
		resp, err := http.Get(proxy.url + "/health")
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return errors.New(resp.Status)
		}
		return nil
	})
	return proxy
}

// findServer finds a program also where only root looks for programs.
func findServer(name string) (path string, ok bool) {
	if path, err := exec.LookPath(name); err == nil {
		return path, true
	}
	path = "/usr/sbin/" + name
	_, err := os.Stat(path)
	return path, err == nil
}

// TestProxies: clients work through nginx, Apache and Varnish, and a cache gives nobody what only a key may read, and nobody what is old.
func TestProxies(t *testing.T) {
	long(t)
	n := common(t).followers()[0]
	for _, p := range realProxies {
		t.Run(p.program, func(t *testing.T) {
			proxy := p.start(t, n)
			ns := "proxies-" + p.program
			throughProxy(t, proxy, ns)
			for _, value := range []string{"one", "two"} {
				n.put(t, ns, "cached", value)
				a := through(t, "GET", proxy.url+keyPath(ns, "cached")+"?raw&consistent", adminKey, "")
				if string(a.body) != value {
					t.Errorf("the value is %v, want %s", a, value)
				}
			}
			if a := through(t, "GET", proxy.url+keyPath(ns, "cached")+"?raw&consistent", "", ""); a.status != http.StatusUnauthorized {
				t.Errorf("without a key: %v", a)
			}
		})
	}
}

// clientMakers are the programs in the manual's table of clients. Each goes with a folder of testdata/clients, where somebody uses its client.
var clientMakers = map[string]struct {
	install [][]string // what the command in the manual needs
	build   [][]string
	run     []string
}{
	"oapi-codegen": {
		[][]string{{"go", "install", "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0"}},
		goClient("github.com/oapi-codegen/runtime@v1.10.0"),
		[]string{"./client"},
	},
	"ogen": {
		[][]string{{"go", "install", "github.com/ogen-go/ogen/cmd/ogen@v1.25.0"}},
		goClient("github.com/ogen-go/ogen@v1.25.0"),
		[]string{"./client"},
	},
	"openapi-typescript": {
		[][]string{npm("openapi-typescript@7.13.0", "openapi-fetch@0.17.0", "typescript@5.9.3", "@types/node@20")},
		[][]string{{"npx", "tsc", "--strict", "--target", "es2022", "--module", "nodenext", "--types", "node", "main.ts", "loop.ts"}},
		[]string{"node", "main.js"},
	},
	"nswag": {
		[][]string{{"dotnet", "--version"}, npm("nswag@14.7.1")},
		[][]string{{"dotnet", "build", "--disable-build-servers", "--output", "out"}},
		[]string{"dotnet", "out/client.dll"},
	},
}

func goClient(library string) [][]string {
	return [][]string{
		{"go", "mod", "init", "example.com/client"}, {"go", "get", library}, {"go", "mod", "tidy"}, {"go", "build", "-o", "client", "."},
	}
}

func npm(packages ...string) []string {
	return append([]string{"npm", "install", "--no-audit", "--no-fund", "--ignore-scripts"}, packages...)
}

// TestClients has each program make a client as the manual says. With it, a program sets a key, reads it, lists the namespace, is refused with a 412,
// and waits until somebody changes the key.
func TestClients(t *testing.T) {
	long(t)
	t.Parallel()
	commands := map[string]string{}
	for _, row := range table(t, "docs/api.md", "Language") {
		command := strings.Trim(row[2], "`")
		commands[strings.Fields(strings.TrimPrefix(command, "npx "))[0]] = command
	}
	names := slices.Sorted(maps.Keys(clientMakers))
	same(t, "programs that make clients", names, slices.Sorted(maps.Keys(commands)))

	atOnce(t, names, func(t *testing.T, name string) {
		maker := clientMakers[name]
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata/clients", name))); err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(dir, "openapi.json"), string(openapiJSON))
		writeFile(t, filepath.Join(dir, "loop.ts"), loopsInManual(t)["ts"]) // so that its types are checked, too
		for _, command := range maker.install {
			install(t, dir, command...)
		}

		node := startCluster(t, 1, calm).nodes[0]
		command := func(args ...string) *exec.Cmd {
			cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
			cmd.Dir = dir
			cmd.Env = append(os.Environ(), "PATH="+toolDir+":"+os.Getenv("PATH"), "CONFMAN_URL="+node.url, "CONFMAN_KEY="+adminKey, "DOTNET_CLI_TELEMETRY_OPTOUT=1")
			return cmd
		}
		for _, step := range append([][]string{{"sh", "-c", commands[name]}}, maker.build...) {
			if out, err := command(step...).CombinedOutput(); err != nil {
				t.Fatalf("%q: %v\n%s", step, err, out)
			}
		}

		client := command(maker.run...)
		client.Stderr = os.Stderr
		out, err := client.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := client.Start(); err != nil {
			t.Fatal(err)
		}
		var said []string
		for lines := bufio.NewScanner(out); lines.Scan(); {
			said = append(said, lines.Text())
			if lines.Text() == "waiting" {
				node.put(t, "web", "db/host", "10.0.0.9")
			}
		}
		err = client.Wait()
		want := []string{"set 10.0.0.7", "read 10.0.0.7", "list db/host 10.0.0.7", "refused 412 ops@test", "waiting", "changed 10.0.0.9"}
		if err != nil || !slices.Equal(said, want) {
			t.Errorf("the client says %q, want %q (%v)", said, want, err)
		}
	})
}
