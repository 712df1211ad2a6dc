//go:build integration

// Tests against third-party software: proxies, shells, dotenv readers, API clients, the schema of
// OpenAPI and an OIDC provider.

package main

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pb33f/libopenapi/datamodel"
	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
)

// A reverseProxy is a third-party reverse proxy. In its configuration and command, NODE (or
// NODEHOST and NODEPORT) is replaced by the node's address, PORT by the proxy's port and DIR by its
// directory.
type reverseProxy struct {
	program, pkg string
	config       string
	command      []string // PATH is replaced by the executable
}

var reverseProxies = []reverseProxy{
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

// start runs the proxy in front of n and returns a node that points at the proxy.
func (p reverseProxy) start(t *testing.T, n *node) *node {
	t.Helper()
	path, ok := findServer(p.program)
	if !ok {
		installTool(t, "", "apt-get", "install", "-y", "--no-install-recommends", p.pkg)
		path, _ = findServer(p.program)
	}
	dir, port := t.TempDir(), fmt.Sprint(freePort(t))
	host, nodePort, _ := net.SplitHostPort(n.api)
	placeholders := strings.NewReplacer("NODEHOST", host, "NODEPORT", nodePort, "NODE", n.api, "PORT", port, "DIR", dir, "PATH", path)
	writeFile(t, filepath.Join(dir, "config"), placeholders.Replace(p.config))
	var args []string
	for _, arg := range p.command {
		args = append(args, placeholders.Replace(arg))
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
	eventually(t, waitTimeout, func() error {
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

// findServer looks for an executable in PATH and in /usr/sbin.
func findServer(name string) (path string, ok bool) {
	if path, err := exec.LookPath(name); err == nil {
		return path, true
	}
	path = "/usr/sbin/" + name
	_, err := os.Stat(path)
	return path, err == nil
}

// TestProxies checks that clients work through nginx, Apache and Varnish, and that a caching proxy
// never serves stale values or serves values without an API key.
func TestProxies(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	n := sharedCluster(t).followers()[0]
	for _, p := range reverseProxies {
		t.Run(p.program, func(t *testing.T) {
			proxy := p.start(t, n)
			ns := "proxies-" + p.program
			checkThroughProxy(t, proxy, ns)
			for _, value := range []string{"one", "two"} {
				n.put(t, ns, "cached", value)
				resp := proxyRequest(t, "GET", proxy.url+keyPath(ns, "cached")+"?raw&consistent", adminKey, "")
				if string(resp.body) != value {
					t.Errorf("got %v, want %q", resp, value)
				}
			}
			if resp := proxyRequest(t, "GET", proxy.url+keyPath(ns, "cached")+"?raw&consistent", "", ""); resp.status != http.StatusUnauthorized {
				t.Errorf("without an API key: got %v, want 401", resp)
			}
		})
	}
}

// clientGenerators lists the OpenAPI client generators from the manual. Each has a directory in
// testdata/clients with a program that uses the generated client.
var clientGenerators = map[string]struct {
	install [][]string // prerequisites of the manual's command
	build   [][]string
	run     []string
}{
	"oapi-codegen": {
		[][]string{{"go", "install", "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0"}},
		goBuildSteps("github.com/oapi-codegen/runtime@v1.11.1"),
		[]string{"./client"},
	},
	"ogen": {
		[][]string{{"go", "install", "github.com/ogen-go/ogen/cmd/ogen@v1.27.0"}},
		goBuildSteps("github.com/ogen-go/ogen@v1.27.0"),
		[]string{"./client"},
	},
	"openapi-typescript": {
		[][]string{npmInstall("openapi-typescript@7.13.0", "openapi-fetch@0.17.0", "typescript@5.9.3", "@types/node@26")},
		[][]string{{"npx", "tsc", "--strict", "--target", "es2022", "--module", "nodenext", "--types", "node", "main.ts"}},
		[]string{"node", "main.js"},
	},
	"nswag": {
		[][]string{{"dotnet", "--version"}, npmInstall("nswag@14.8.0")},
		[][]string{{"dotnet", "build", "--disable-build-servers", "--output", "out"}},
		[]string{"dotnet", "out/client.dll"},
	},
}

func goBuildSteps(library string) [][]string {
	return [][]string{
		{"go", "mod", "init", "example.com/client"}, {"go", "get", library}, {"go", "mod", "tidy"}, {"go", "build", "-o", "client", "."},
	}
}

func npmInstall(packages ...string) []string {
	return append([]string{"npm", "install", "--no-audit", "--no-fund", "--ignore-scripts"}, packages...)
}

// TestClients generates each API client with the manual's command. A program then uses the client
// to set, read and list a key, fail a conditional write and wait for a change.
func TestClients(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	commands := map[string]string{}
	for _, row := range table(t, "docs/reference/api.md", "Language") {
		command := strings.Trim(row[2], "`")
		commands[strings.Fields(strings.TrimPrefix(command, "npx "))[0]] = command
	}
	names := slices.Sorted(maps.Keys(clientGenerators))
	same(t, "client generators", names, slices.Sorted(maps.Keys(commands)))

	runConcurrently(t, names, func(t *testing.T, name string) {
		gen := clientGenerators[name]
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata/clients", name))); err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(dir, "openapi.json"), string(openapiJSON))
		for _, command := range gen.install {
			installTool(t, dir, command...)
		}

		node := startCluster(t, 1, stableLeader).nodes[0]
		command := func(args ...string) *exec.Cmd {
			cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
			cmd.Dir = dir
			cmd.Env = append(os.Environ(), "PATH="+toolDir+":"+os.Getenv("PATH"),
				"CONFMAN_URL="+node.url, "CONFMAN_KEY="+adminKey, "DOTNET_CLI_TELEMETRY_OPTOUT=1")
			return cmd
		}
		for _, step := range append([][]string{{"sh", "-c", commands[name]}}, gen.build...) {
			if out, err := command(step...).CombinedOutput(); err != nil {
				t.Fatalf("%q: %v\n%s", step, err, out)
			}
		}

		client := command(gen.run...)
		client.Stderr = os.Stderr
		out, err := client.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := client.Start(); err != nil {
			t.Fatal(err)
		}
		var got []string
		for lines := bufio.NewScanner(out); lines.Scan(); {
			got = append(got, lines.Text())
			if lines.Text() == "waiting" {
				node.put(t, "web", "db/host", "10.0.0.9")
			}
		}
		err = client.Wait()
		want := []string{"set 10.0.0.7", "read 10.0.0.7", "list db/host 10.0.0.7", "refused 412 ops@test", "waiting", "changed 10.0.0.9"}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("client printed %q, want %q (%v)", got, want, err)
		}
	})
}

// TestCompletion checks completion of commands, flags, namespaces and keys in each shell.
func TestCompletion(t *testing.T) {
	t.Parallel()
	s := newShell(t, adminKey, sharedCluster(t).leader())
	s.mustRun("set", "complete-me", "LOG_LEVEL=info", "db/host=a")
	exe := s.command().Path
	if err := os.Symlink(exe, filepath.Join(s.dir, "confman")); err != nil {
		t.Fatal(err)
	}
	scripts := map[string]string{
		"bash": `eval "$(confman completion bash)"; COMP_LINE="$LINE" COMP_POINT=${#LINE}; read -r -a COMP_WORDS <<<"$LINE"; COMP_CWORD=$((${#COMP_WORDS[@]}-1))
			_confman; printf '%s\n' "${COMPREPLY[@]}"`,
		"zsh": `compdef() { :; }; functions[compdef]=: ; source <(confman completion zsh); compadd() { shift $(( $# - 1 )); print -l -- ${(P)1} }
			_files() { print -l -- ${words[CURRENT]}*(N) }; _normal() { (( CURRENT == 1 )) && print -l -- ${(k)commands[(I)$words[1]*]} }
			words=("${(@s: :)LINE}") CURRENT=${#words}; _confman`,
		"fish": `confman completion fish | source; complete -C "$LINE"`,
	}
	for name, script := range scripts {
		path := requireTool(t, name)
		for _, tc := range []struct{ line, want string }{
			{"confman und", "undo"},
			{"confman get complete-m", "complete-me"},
			{"confman get complete-me LOG", "LOG_LEVEL"},
			{"confman set complete-me DB", "DB_HOST="},
			{"confman set complete-me -secret DB", "DB_HOST"},
			{"confman log -si", "-since"},
			{"confman nonsense x", ""},
			{"confman backup ./confm", "./confman"},
			{"confman run complete-me -- confm", "confman"},
		} {
			cmd := exec.Command(path, "-c", script)
			cmd.Dir, cmd.Env = s.dir, slices.Concat(os.Environ(), s.env, []string{"LINE=" + tc.line, "PATH=" + s.dir + ":" + os.Getenv("PATH"), "HOME=" + s.dir})
			out, err := cmd.CombinedOutput()
			got, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\t") // fish appends a tab and a description
			want := tc.want
			if name == "bash" && strings.HasPrefix(want, "./") { // bash completes file names itself
				want = ""
			}
			hasFailed := err != nil && want != ""
			if hasFailed || got != want {
				t.Errorf("%s completes %q to %q (%v), want %q", name, tc.line, got, err, want)
			}
		}
	}
}

// TestConsulTemplate checks that consul-template follows changes to a key and a prefix, including
// across a leader failure.
func TestConsulTemplate(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	exe, ok := findTool("consul-template")
	if !ok {
		installTool(t, "", "go", "install", "github.com/hashicorp/consul-template@v0.41.1")
	}
	c := startCluster(t, 3)
	n := c.followers()[0]
	n.put(t, "web", "greeting", "hello")
	n.put(t, "web", "hosts/a", "10.0.0.1")
	dir := t.TempDir()
	in, out := filepath.Join(dir, "in"), filepath.Join(dir, "out")
	writeFile(t, in, `{{key "web/greeting"}}{{range ls "web/hosts"}} {{.Key}}={{.Value}}{{end}}`)
	cmd := exec.Command(exe, "-consul-addr", n.api, "-consul-token", adminKey, "-template", in+":"+out, "-log-level", "err")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		cmd.Process.Kill()
		cmd.Wait()
	}()
	waitForOutput := func(want string) {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			got, err := os.ReadFile(out)
			if err == nil && !strings.HasPrefix(string(got), "h") {
				t.Errorf("rendered from an empty response: %q", got)
			}
			if err == nil && string(got) != want {
				err = fmt.Errorf("rendered %q, want %q", got, want)
			}
			return err
		})
	}
	waitForOutput("hello a=10.0.0.1")
	c.nodes[0].put(t, "web", "greeting", "hi")
	waitForOutput("hi a=10.0.0.1")
	c.leader().kill()
	n.put(t, "web", "hosts/b", "10.0.0.2")
	waitForOutput("hi a=10.0.0.1 b=10.0.0.2")
	n.delete(t, "web", "hosts/a")
	waitForOutput("hi b=10.0.0.2")
}

// TestConsulClients runs the Consul CLI and third-party Consul clients against the
// Consul-compatible API.
func TestConsulClients(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	n := sharedCluster(t).followers()[0]
	run := func(t *testing.T, stdin string, command ...string) string {
		t.Helper()
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Env = append(os.Environ(), "CONSUL_HTTP_ADDR="+n.api, "CONSUL_HTTP_TOKEN="+adminKey)
		cmd.Stdin = strings.NewReader(stdin)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%q: %v\n%s", command, err, out)
		}
		return string(out)
	}
	t.Run("consul", func(t *testing.T) {
		exe, ok := findTool("consul")
		if !ok {
			exe, ok = findTool("conda/bin/consul")
		}
		if !ok {
			installTool(t, "", "micromamba", "create", "-y", "-p", filepath.Join(toolDir, "conda"), "-c", "conda-forge", "consul")
		}
		run(t, "", exe, "kv", "put", "consul-cli/a", "1")
		if out := run(t, "", exe, "kv", "get", "consul-cli/a"); out != "1\n" {
			t.Errorf("consul kv get: got %q, want 1", out)
		}
		run(t, strings.ReplaceAll(run(t, "", exe, "kv", "export", "consul-cli/"), "consul-cli/", "consul-moved/"), exe, "kv", "import", "-")
		if e := n.get(t, "consul-moved", "a"); e.Value != "1" {
			t.Errorf("after export and import: got %+v, want the value 1", e)
		}
		// Folder entries, in the forms that old and new versions of Consul export.
		run(t, `[{"key":"consul-moved/"},{"key":"consul-moved"},{"key":"consul-moved/b/"},{"key":"consul-moved/b/c","value":"Mg=="}]`, exe, "kv", "import", "-")
		if out := run(t, "", exe, "kv", "get", "-recurse", "-datacenter", "dc1", "consul-moved/"); out != "consul-moved/a:1\nconsul-moved/b/c:2\n" {
			t.Errorf("after an import with folders: %q", out)
		}

		eventsFile := filepath.Join(t.TempDir(), "events")
		watch := exec.Command(exe, "watch", "-type", "key", "-key", "consul-cli/a", "cat >>"+eventsFile)
		watch.Env = append(os.Environ(), "CONSUL_HTTP_ADDR="+n.api, "CONSUL_HTTP_TOKEN="+adminKey)
		if err := watch.Start(); err != nil {
			t.Fatal(err)
		}
		defer func() {
			watch.Process.Kill()
			watch.Wait()
		}()
		for _, value := range []string{"1", "2"} {
			n.put(t, "consul-cli", "a", value)
			eventually(t, waitTimeout, func() error {
				events, err := os.ReadFile(eventsFile)
				if err == nil && !strings.Contains(string(events), base64.StdEncoding.EncodeToString([]byte(value))) {
					err = fmt.Errorf("the consul watch handler has not received %q: %s", value, events)
				}
				return err
			})
		}
		run(t, "", exe, "kv", "delete", "-recurse", "consul-cli/")
	})
	t.Run("terraform", func(t *testing.T) {
		optIn(t, "CONFMAN_TERRAFORM")
		exe := requireTool(t, "terraform")
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, "main.tf"), "terraform {\n  backend \"http\" {}\n}\nresource \"terraform_data\" \"one\" {}\n")
		t.Setenv("TF_HTTP_ADDRESS", n.url+"/v1/kv/consul-terraform/state?raw&token="+adminKey)
		t.Setenv("TF_HTTP_UPDATE_METHOD", "PUT")
		t.Setenv("CHECKPOINT_DISABLE", "1") // disable Terraform's update check
		run(t, "", exe, "-chdir="+dir, "init", "-input=false")
		run(t, "", exe, "-chdir="+dir, "apply", "-input=false", "-auto-approve")
		if out := run(t, "", exe, "-chdir="+dir, "state", "list"); !strings.HasSuffix(out, "terraform_data.one\n") {
			t.Errorf("terraform state list: got %q, want terraform_data.one", out)
		}
	})
	t.Run("go", func(t *testing.T) {
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, "go.mod"), "module clients\n")
		writeFile(t, filepath.Join(dir, "main.go"), text(t, "testdata/consul.go.txt"))
		installTool(t, dir, "go", "get", "github.com/hashicorp/consul/api@v1.35.0", "github.com/kvtools/consul@v1.0.2", "github.com/kvtools/valkeyrie@v1.0.0")
		run(t, "", "go", "-C", dir, "run", "-mod=mod", ".", n.api, adminKey)
	})
	t.Run("javascript", func(t *testing.T) {
		const program = `
const assert = require('assert'), Consul = require('consul')
async function main([host, port], token) {
	const consul = new Consul({host, port, defaults: {token}})
	assert.equal((await consul.agent.self()).Config.Datacenter, 'dc1')
	assert.equal(await consul.kv.set('consul-npm/a', '1'), true)
	assert.notEqual(await consul.kv.set({key: 'consul-npm/a', value: 'x', cas: '99999999'}), true)
	assert.deepEqual(await consul.kv.keys('consul-npm/'), ['consul-npm/a'])
	const watch = consul.watch({method: consul.kv.get, options: {key: 'consul-npm/a'}})
	await new Promise((resolve, reject) => {
		watch.on('error', reject)
		watch.on('change', (entry) => entry.Value == '1' ? consul.kv.set('consul-npm/a', '2') : resolve())
	})
	watch.end()
	assert.equal((await consul.kv.get('consul-npm/a')).Value, '2')
	assert.equal(await consul.kv.del({key: 'consul-npm/', recurse: true}), true)
}
main(process.argv[2].split(':'), process.argv[3]).catch((err) => { console.error(err); process.exit(1) })
`
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, "main.js"), program)
		installTool(t, dir, "npm", "install", "consul@2.0.1")
		run(t, "", "node", filepath.Join(dir, "main.js"), n.api, adminKey)
	})
	t.Run("python", func(t *testing.T) {
		const program = `
import consul, sys
c = consul.Consul(host='127.0.0.1', port=int(sys.argv[1]), token=sys.argv[2])
assert c.kv.put('consul-python/a', 'x') is True
index, item = c.kv.get('consul-python/a')
assert item['Value'] == b'x' and int(index) == item['ModifyIndex'], item
assert c.kv.put('consul-python/a', 'y', cas=1) is False
assert c.kv.put('consul-python/a', 'y', cas=item['ModifyIndex']) is True
assert c.kv.get('consul-python/none')[1] is None
assert len(c.kv.get('consul-python/', recurse=True)[1]) == 1
assert c.kv.delete('consul-python/', recurse=True) is True
`
		if exec.Command("/usr/bin/python3", "-c", "import consul").Run() != nil {
			installTool(t, "", "apt-get", "install", "-y", "-q", "python3-consul")
		}
		_, port, _ := strings.Cut(n.api, ":")
		run(t, "", "/usr/bin/python3", "-c", program, port, adminKey)
	})
	t.Run("ansible", func(t *testing.T) { // only installs Ansible, for TestManualCommands
		installTool(t, "", "apt-get", "install", "-y", "-q", "ansible", "python3-consul") // ansible-core lacks the plugin
	})
}

// TestEnvFileParsers checks that shells and dotenv libraries parse the cases in
// testdata/envfile.txt as those cases claim.
func TestEnvFileParsers(t *testing.T) {
	t.Parallel()
	const sourceScript = `set -a; . ./env; exec env -0`
	parsers := map[string][]string{
		"sh":      {"sh", "-c", sourceScript},
		"bash":    {"bash", "-c", sourceScript},
		"node":    {"node", "--env-file=env", "-e", `for (const [k, v] of Object.entries(process.env)) process.stdout.write(k + "=" + v + "\0")`},
		"python":  {"/usr/bin/python3", "-c", `import dotenv, os; os.environ.clear(); dotenv.load_dotenv("env"); print("".join(f"{k}={v}\0" for k, v in os.environ.items()), end="")`},
		"compose": {"docker-compose", "config", "--format", "json"},
	}
	for _, tc := range loadEnvCases(t) {
		for _, name := range tc.same {
			command := parsers[name]
			path := requireTool(t, command[0])
			dir := t.TempDir()
			writeFile(t, filepath.Join(dir, "env"), string(tc.file))
			writeFile(t, filepath.Join(dir, "compose.yaml"), "services: {a: {image: a, env_file: env}}\n")
			cmd := exec.Command(path, command[1:]...)
			cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir}
			out, err := cmd.Output()
			if err != nil {
				t.Errorf("testdata/envfile.txt:%d: %s: %v", tc.line, name, err)
				continue
			}
			if name == "compose" {
				out = composeEnv(t, out)
			}
			for key, value := range tc.values {
				if !bytes.Contains(append([]byte{0}, out...), []byte("\x00"+key+"="+value+"\x00")) {
					t.Errorf("testdata/envfile.txt:%d: %s does not read %s as %q", tc.line, name, key, value)
				}
			}
		}
	}
}

// composeEnv extracts the environment from the output of "docker compose config", in the format of
// "env -0".
func composeEnv(t *testing.T, config []byte) (env []byte) {
	t.Helper()
	var doc struct {
		Services map[string]struct{ Environment map[string]string }
	}
	if err := json.Unmarshal(config, &doc); err != nil {
		t.Fatal(err)
	}
	for k, v := range doc.Services["a"].Environment {
		env = append(env, k+"="+strings.ReplaceAll(v, "$$", "$")+"\x00"...)
	}
	return env
}

// TestDotenvWarnings checks the export warnings of "confman get" against the real dotenv
// libraries. Every value that a library misreads must trigger a warning, and false positives must
// stay within 1%.
func TestDotenvWarnings(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	t.Parallel()
	rng, dir := seededRand(t), t.TempDir()
	pieces := []string{"a", "b c", " ", "'", `"`, `\`, "$", "${X}", "$X", "{", "}", "`", "#", "\n", "\r", "=", `\n`, "é", "\t", `C:\d`, "://", "5"}
	values := make([]string, 4000)
	for i := range values {
		for range rng.IntN(8) {
			values[i] += pieces[rng.IntN(len(pieces))]
		}
		text, err := formatEnvFile(map[string]string{"A": values[i], "B": "it's the next one", "C": `"c"`}, false)
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(dir, fmt.Sprint(i)), text)
	}

	for _, parser := range dotenvParsers {
		warns := func(value string) bool { return value != "" && parser.misreads(value, envQuote(value)) }
		libraries := []string{parser.name}
		if parser.name == dotenvExpand {
			libraries = append(libraries, "@next/env")
		}
		isMisread := map[string]bool{}
		for _, library := range libraries {
			parsed := parseWithLibrary(t, library, dir, len(values))
			if parsed == nil {
				t.Errorf("cannot run %s", library)
			}
			for i, got := range parsed {
				if got["A"] == values[i] && got["B"] == "it's the next one" && got["C"] == `"c"` {
					continue
				}
				isMisread[values[i]] = true
				if !warns(values[i]) {
					t.Errorf("%s reads %q as %q, but get does not warn", library, values[i], got)
				}
			}
		}
		falsePositives := 0
		for _, value := range values {
			if warns(value) && !isMisread[value] {
				falsePositives++
			}
		}
		if falsePositives > len(values)/100 {
			t.Errorf("%s: got %d false warnings, want at most %d", parser.name, falsePositives, len(values)/100)
		}
	}
}

// TestMultilineEnvValues checks that a shell and the libraries read a private key from a .env file.
func TestMultilineEnvValues(t *testing.T) {
	t.Parallel()
	const pem = "-----BEGIN KEY-----\nMII+/ #!\n\nAQ==\n-----END KEY-----\n"
	text, _ := formatEnvFile(map[string]string{"PEM": pem, "Z": "last"}, false)
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "0"), text)
	for _, library := range []string{"docker compose", "node", "phpdotenv", "python-dotenv"} {
		if got := parseWithLibrary(t, library, dir, 1); got == nil || got[0]["PEM"] != pem || got[0]["Z"] != "last" {
			t.Errorf("%s reads %q as %q", library, text, got)
		}
	}
	if got, err := exec.Command("sh", "-c", text+`printf %s "$PEM"`).Output(); string(got) != pem {
		t.Errorf("sh reads %q as %q: %v", text, got, err)
	}
}

// TestLimitedValuesStayValues checks that real parsers find no other variable in the values that
// checkLimitedValues accepts, and expand none, whatever the trusted value before them.
func TestLimitedValuesStayValues(t *testing.T) {
	t.Parallel()
	rng, dir := seededRand(t), t.TempDir()
	pieces := []string{"a", " ", "'", `"`, `\`, "$", "${Z}", "$Z", "`", "#", "\n", "\r", `\n`, "\u2028", "EVIL=1", "\nEVIL=1\n", "\nEVIL: 1\n"}
	var files []map[string]string
	for len(files) < 3000 {
		variables := map[string]string{"A": []string{"a", `C:\`, `it's "a"`, "a \nb"}[rng.IntN(4)], "Z": "private"}
		for range rng.IntN(10) {
			variables[[]string{"B", "C"}[rng.IntN(2)]] += pieces[rng.IntN(len(pieces))]
		}
		if checkLimitedValues(variables, func(name string) bool { return name == "B" || name == "C" }) == nil {
			text, _ := formatEnvFile(variables, false)
			writeFile(t, filepath.Join(dir, fmt.Sprint(len(files))), text)
			files = append(files, variables)
		}
	}
	libraries := []string{"node", "phpdotenv", "python-dotenv"}
	if os.Getenv("CONFMAN_LONG") != "" { // these are downloaded
		libraries = append(libraries, "dotenv", "godotenv")
	}
	for _, library := range libraries {
		parsed := parseWithLibrary(t, library, dir, len(files))
		if parsed == nil {
			t.Errorf("cannot run %s", library)
		}
		for i, got := range parsed {
			if _, injected := got["EVIL"]; injected || strings.Contains(got["B"]+got["C"], "private") {
				t.Fatalf("%s reads %q as %q", library, files[i], got)
			}
		}
	}
}

// parseWithLibrary parses the files named 0, 1 and so on in dir with a dotenv library. It returns
// nil if the library is unavailable.
func parseWithLibrary(t *testing.T, library, dir string, files int) (parsed []map[string]string) {
	t.Helper()
	workDir, n := t.TempDir(), fmt.Sprint(files)
	run := func(name string, args ...string) []byte {
		cmd := exec.Command(name, args...)
		cmd.Dir, cmd.Env = workDir, append(developerEnv, "A=", "X=", "GOFLAGS=-mod=mod "+os.Getenv("GOFLAGS"), "GOWORK=off")
		out, err := cmd.Output()
		if err != nil {
			t.Logf("%s %q: %v", name, args, err)
			return nil
		}
		return out
	}

	var out []byte
	switch library {
	case "docker compose":
		services := map[string]any{}
		for i := range files {
			services[fmt.Sprint("s", i)] = map[string]string{"image": "a", "env_file": filepath.Join(dir, fmt.Sprint(i))}
		}
		config, err := json.Marshal(map[string]any{"services": services})
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, filepath.Join(workDir, "compose.json"), string(config))
		command := []string{"docker", "compose"}
		if _, err := exec.LookPath("docker-compose"); err == nil {
			command = []string{"docker-compose"}
		}
		out = run(command[0], append(command[1:], "-f", "compose.json", "config", "--format", "json")...)
		if len(out) == 0 { // not installed, or too old
			return nil
		}
		var doc struct {
			Services map[string]struct{ Environment map[string]string }
		}
		if err := json.Unmarshal(out, &doc); err != nil {
			t.Fatal(err)
		}
		for i := range files {
			env := doc.Services[fmt.Sprint("s", i)].Environment
			for name, value := range env {
				env[name] = strings.ReplaceAll(value, "$$", "$")
			}
			parsed = append(parsed, env)
		}
		return parsed
	case "dotenv":
		run("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "dotenv@18.0.10")
		out = run("node", "-e", `const all = []
			for (let i = 0; i < process.argv[2]; i++) all.push(require("dotenv").parse(require("fs").readFileSync(process.argv[1] + "/" + i)))
			console.log(JSON.stringify(all))`, dir, n)
	case "dotenv-expand": // the version in Vite; later ones would execute $(...) in a random value
		run("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "dotenv@18.0.10", "dotenv-expand@13.0.0")
		out = run("node", "-e", `const all = []
			for (let i = 0; i < process.argv[2]; i++) {
				const parsed = require("dotenv").parse(fs.readFileSync(process.argv[1] + "/" + i))
				all.push(require("dotenv-expand").expand({parsed, processEnv: {}}).parsed)
			}
			console.log(JSON.stringify(all))`, dir, n)
	case "@next/env": // has an older dotenv-expand
		run("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "@next/env@16.5.3")
		out = run("node", "-e", `const all = []
			for (let i = 0; i < process.argv[2]; i++) {
				const file = {path: ".env", contents: fs.readFileSync(process.argv[1] + "/" + i, "utf8"), env: {}}
				process.env = {}
				require("@next/env").processEnv([file], ".", {error() {}}, true)
				all.push(file.env)
			}
			console.log(JSON.stringify(all))`, dir, n)
	case "node": // the parser of --env-file
		out = run("node", "-e", `const all = []
			for (let i = 0; i < process.argv[2]; i++) all.push(util.parseEnv(fs.readFileSync(process.argv[1] + "/" + i, "utf8")))
			console.log(JSON.stringify(all))`, dir, n)
	case "phpdotenv": // Debian's package is on PHP's include path
		out = run("php", "-r", `require "Dotenv/autoload.php";
			for ($i = 0; $i < $argv[2]; $i++) {
				try { $all[] = (object) Dotenv\Dotenv::parse(file_get_contents("$argv[1]/$i")); }
				catch (Dotenv\Exception\InvalidFileException) { $all[] = null; }
			}
			echo json_encode($all);`, dir, n)
	case "python-dotenv":
		script := `import dotenv, json, logging, os, sys
logging.disable()
all = []
for i in range(int(sys.argv[2])):
    os.environ.clear()
    dotenv.load_dotenv(sys.argv[1] + "/" + str(i))
    all.append(dict(os.environ))
print(json.dumps(all))`
		out = run("python3", "-c", script, dir, n)
		if out == nil {
			out = run("/usr/bin/python3", "-c", script, dir, n) // Debian installs the library for this interpreter
		}
	case "godotenv", "viper":
		writeFile(t, filepath.Join(workDir, "go.mod"), "module reads\n")
		writeFile(t, filepath.Join(workDir, "main.go"), `package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/joho/godotenv"
	"github.com/spf13/viper"
)

func main() {
	var all []map[string]string
	for i := 0; ; i++ {
		name := fmt.Sprint(os.Args[1], "/", i)
		if _, err := os.Stat(name); err != nil {
			break
		}
		read, _ := godotenv.Read(name)
		if os.Args[2] == "viper" {
			v := viper.New()
			v.SetConfigFile(name)
			v.SetConfigType("env")
			v.ReadInConfig()
			read = map[string]string{"A": v.GetString("A"), "B": v.GetString("B"), "C": v.GetString("C")}
		}
		all = append(all, read)
	}
	json.NewEncoder(os.Stdout).Encode(all)
}
`)
		run("go", "get", "github.com/joho/godotenv@v1.5.1", "github.com/spf13/viper@v1.21.0")
		out = run("go", "run", ".", dir, library)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(out, &parsed); err != nil || len(parsed) != files {
		t.Fatalf("%s parsed %d files, want %d: %v", library, len(parsed), files, err)
	}
	return parsed
}

// TestKubernetesTokens checks authentication with service account tokens. It creates a namespace
// and service accounts in kubectl's current cluster.
func TestKubernetesTokens(t *testing.T) {
	optIn(t, "CONFMAN_KUBERNETES")
	t.Parallel()
	kubectl := func(args ...string) string {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), "kubectl", args...).Output()
		if err != nil {
			t.Fatalf("kubectl %q: %v", args, err)
		}
		return strings.TrimSpace(string(out))
	}
	name := strings.ToLower("confman-test-" + rand.Text())
	kubectl("create", "namespace", name)
	t.Cleanup(func() { exec.Command("kubectl", "delete", "namespace", name, "--wait=false").Run() })
	kubectl("create", "serviceaccount", "shop", "-n", name)
	kubectl("create", "serviceaccount", "other", "-n", name)
	var cluster struct{ Issuer string }
	if err := json.Unmarshal([]byte(kubectl("get", "--raw", "/.well-known/openid-configuration")), &cluster); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "eu.jwks")
	writeFile(t, file, kubectl("get", "--raw", "/openid/v1/jwks"))

	c := startCluster(t, 1, func(doc map[string]any) {
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = []any{map[string]any{"Name": "eu", "Url": cluster.Issuer, "PublicKeys": file}}
	})
	n := c.nodes[0]
	account := "system:serviceaccount:" + name + ":shop"
	mustDo(t, "PUT", n.url+"/api/v1/keys/shop", adminKey, `{"role":"reader","issuer":"eu","claims":{"sub":"`+account+`","/kubernetes.io/namespace":"`+name+`"}}`)
	for _, tc := range []struct {
		account, audience string
		status            int
		phrase            string
	}{
		{"shop", clusterURL, 200, `"actor":"eu/` + account + `"`},
		{"shop", "https://files.example.com", 401, "not " + clusterURL},
		{"other", clusterURL, 403, "no API key matches"},
	} {
		token := kubectl("create", "token", tc.account, "-n", name, "--audience", tc.audience)
		if resp := mustDo(t, "GET", n.url+"/api/v1/whoami", token, ""); resp.status != tc.status || !strings.Contains(string(resp.body), tc.phrase) {
			t.Errorf("token of %s for audience %s: got %v, want %d with %q", tc.account, tc.audience, resp, tc.status, tc.phrase)
		}
	}
}

// TestShellEval checks that a shell that evaluates a namespace gets every value unchanged and
// executes nothing.
func TestShellEval(t *testing.T) {
	t.Parallel()
	rng, c := seededRand(t), sharedCluster(t)
	n := c.leader()
	values := map[string]string{
		"V0": "a'b\"c$(touch x)", "V1": "`touch x`\n\n", "V2": "\\", "V3": "'\\",
		"V4": "'; touch x #", "V5": "-n", "V6": " ~ * ", "V7": "\r\n'",
	}
	pieces := []string{"'", `"`, `\`, "$(touch x)", "`touch x`", "\n", " ", "$HOME", "${IFS}", ";touch x;", "#", "!", "=", "*", "~", "é", "\t", "&", "a"}
	for i := range 200 {
		v := ""
		for range rng.IntN(8) {
			v += pieces[rng.IntN(len(pieces))]
		}
		values[fmt.Sprintf("R%d", i)] = v
	}
	body, err := json.Marshal(values)
	if err != nil {
		t.Fatal(err)
	}
	n.request(t, "PATCH", "/api/v1/config/shell", string(body))
	script := n.request(t, "GET", "/api/v1/config/shell?raw&consistent", "").body
	names := slices.Sorted(maps.Keys(values))
	want := ""
	for _, name := range names {
		want += values[name] + "\x00"
	}
	for _, shell := range []string{"sh", "bash", "dash", "zsh", "busybox"} {
		path := requireTool(t, shell)
		args := []string{"-c", `eval "$(cat)"; printf '%s\0' "$` + strings.Join(names, `" "$`) + `"`}
		if shell == "busybox" {
			args = append([]string{"sh"}, args...)
		}
		cmd := exec.Command(path, args...)
		cmd.Dir, cmd.Stdin = t.TempDir(), bytes.NewReader(script)
		out, err := cmd.Output()
		created, _ := os.ReadDir(cmd.Dir)
		if err != nil || string(out) != want || len(created) > 0 {
			t.Errorf("%s: error %v, created files %v; got values %q, want %q", shell, err, created, out, want)
		}
	}

	// Uploading the export again changes nothing.
	resp := n.request(t, "PUT", "/api/v1/config/shell?raw", string(script))
	if !strings.Contains(string(resp.body), `"changed":0`) {
		t.Errorf("uploading the export: got %v, want no changes", resp)
	}
}

// TestAgeInterop checks that the age CLI and Confman can decrypt each other's secrets.
func TestAgeInterop(t *testing.T) {
	t.Parallel()
	requireTool(t, "age")
	n := sharedCluster(t).leader()
	s := newShell(t, adminKey, n)
	recipient := s.newAgeKey("age.key")
	s.mustRun("set", "aged", "AGE_RECIPIENTS="+recipient)
	s.okWithStderr("encrypted to", "hunter2\nline 2\n", "set", "aged", "-secret", "PASSWORD")

	decrypt := exec.Command("age", "-d", "-i", filepath.Join(s.dir, "age.key"))
	decrypt.Stdin = strings.NewReader(n.get(t, "aged", "PASSWORD").Value)
	if out, err := decrypt.CombinedOutput(); err != nil || string(out) != "hunter2\nline 2\n" {
		t.Errorf("age -d: got %q, %v; want the plaintext", out, err)
	}

	encrypt := exec.Command("age", "-a", "-r", recipient)
	encrypt.Stdin = strings.NewReader("hunter3")
	secret, err := encrypt.Output()
	if err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := s.run("", "set", "aged", "TOKEN="+string(secret)); code != 0 {
		t.Fatal(stderr)
	}
	if out := s.mustRun("get", "aged", "TOKEN"); out != "hunter3" {
		t.Errorf("get of a secret encrypted by age: got %q, want hunter3", out)
	}
}

// TestAgeDecryptsLabelledSecrets checks that the age tool ignores the label.
func TestAgeDecryptsLabelledSecrets(t *testing.T) {
	t.Parallel()
	requireTool(t, "age")
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.mustRun("set", "age-tool", "AGE_RECIPIENTS="+s.newAgeKey("age.key"))
	s.okWithStderr("encrypted to", "hunter2", "set", "age-tool", "-secret", "CLIENT")
	n.request(t, "PUT", "/api/v1/config/age-tool/SERVER?seal&raw", "hunter2")
	for _, key := range []string{"CLIENT", "SERVER"} {
		secret := n.get(t, "age-tool", key).Value
		cmd := exec.Command("age", "-d", "-i", filepath.Join(s.dir, "age.key"))
		cmd.Stdin = strings.NewReader(secret)
		if out, err := cmd.CombinedOutput(); string(out) != "hunter2" || readLabel(secret).ns != "age-tool" {
			t.Errorf("%s: got %q, %v, label %+v; want hunter2 and a label", key, out, err, readLabel(secret))
		}
	}
}

// Tests of single sign-on against a real OIDC provider, Zitadel's example server.

// A userStore holds the users of the Zitadel provider, by name.
type userStore map[string]*storage.User

func (s userStore) GetUserByID(id string) *storage.User {
	for _, u := range s {
		if u.ID == id {
			return u
		}
	}
	return nil
}

func (s userStore) GetUserByUsername(name string) *storage.User { return s[name] }

func (s userStore) ExampleClientID() string { return "service" }

// startZitadel starts an OIDC provider for the cluster at the given URL.
func startZitadel(tb testing.TB, cluster string, users userStore) (address string) {
	srv := httptest.NewUnstartedServer(nil)
	address = "http://" + srv.Listener.Addr().String()
	client := storage.WebClient("confman", "client secret", cluster+callbackPath)
	srv.Config.Handler = exampleop.SetupServer(address, storage.NewStorageWithClients(users, map[string]*storage.Client{"confman": client}),
		slog.New(slog.DiscardHandler), false)
	srv.Start()
	tb.Cleanup(srv.Close)
	return address
}

// startZitadelCluster is startSSOCluster with the provider zitadel. Only ana has a verified email.
func startZitadelCluster(tb testing.TB) (c *cluster, address string) {
	c, address, _ = startSSOCluster(tb, func(address string) map[string]any {
		zitadel := startZitadel(tb, address, userStore{
			"ana": {ID: "1", Username: "ana", Password: "secret", Email: "Ana@acme.com", EmailVerified: true},
			"bob": {ID: "2", Username: "bob", Password: "secret", Email: "bob@acme.com"},
		})
		return map[string]any{"Name": "zitadel", "Url": zitadel, "ClientId": "confman", "ClientSecret": "client secret", "Scopes": []string{storage.CustomScope}}
	})
	return c, address
}

// TestZitadelLogin requires a claim that Zitadel reports only at its userinfo endpoint.
func TestZitadelLogin(t *testing.T) {
	t.Parallel()
	c, address := startZitadelCluster(t)
	v := ssoClient{tb: t, baseURL: address}
	_, msg := v.login("zitadel", "ana")
	if !strings.Contains(msg, "no API key matches") {
		t.Errorf("got %s, want a refusal", msg)
	}

	newShell(t, adminKey, c.nodes...).wantExit(0, "", "key add clients -role admin -namespaces shop -from zitadel /custom_claim/client=confman")
	ana, msg := v.login("zitadel", "ana")
	if ana == "" {
		t.Fatal(msg)
	}
	mustContain(t, v.whoami(ana), `"actor":"ana@acme.com","role":"admin","namespaces":["shop"]`)
	_, msg = v.login("zitadel", "bob")
	if !strings.Contains(msg, "no verified email") {
		t.Errorf("got %s, want a refusal", msg)
	}
}

// The test below validates openapi.json against the schema of OpenAPI, which takes several modules.

// TestOpenAPIValid checks that the spec is valid OpenAPI 3.1, that its references resolve, and that
// its operation IDs are unique.
func TestOpenAPIValid(t *testing.T) {
	t.Parallel()
	metaSchema, err := compileSchema([]byte(datamodel.OpenAPI31SchemaData))
	if err != nil {
		t.Fatal(err)
	}
	spec := publishedSpec(t)
	if err := metaSchema.Validate(spec.doc); err != nil {
		t.Error(err)
	}
	invalid := publishedSpec(t)
	failure, _ := invalid.resolve("/components/responses/Failure")
	failure.(map[string]any)["unknown"] = true
	if metaSchema.Validate(invalid.doc) == nil {
		t.Error("a response with an unknown field is valid")
	}
	for _, m := range regexp.MustCompile(`"\$ref": "#([^"]+)"`).FindAllSubmatch(openapiJSON, -1) {
		if target, _ := spec.resolve(string(m[1])); target == nil {
			t.Errorf("%s does not resolve", m[0])
		}
	}
	ids := map[string]bool{}
	for _, m := range regexp.MustCompile(`"operationId": "(\w+)"`).FindAllSubmatch(openapiJSON, -1) {
		if ids[string(m[1])] {
			t.Errorf("duplicate operationId %s", m[1])
		}
		ids[string(m[1])] = true
	}
}
