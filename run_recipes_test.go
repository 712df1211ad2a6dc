//go:build integration

// Tests that run the manual's recipes for a production service, with the applications in
// testdata/recipes.

package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
)

// A recipe is a command in the manual that starts a service.
type recipe struct {
	name    string
	page    string
	pattern string // see manualCommand
	layers  string

	// The remaining fields are optional.
	prepare func(h *recipeHost)       // runs before the command
	setting func(value string) string // the argument of "confman set"; the default is GREETING=value
	refused string                    // with setting, the value that the application refuses
	onTrial func(newHost *recipeHost) // runs while an instance has a refused value
	check   func(h *recipeHost)       // runs after the good change
	drain   time.Duration             // how long a request outlasts the good change, if over minDrain
}

const (
	minDrain  = 2 * time.Second
	longDrain = 12 * time.Second // more than the default of -kill
)

// manualCommand returns the shell command that a pattern captures in a page. That may be written as a
// list of arguments, in JSON or YAML.
func manualCommand(t *testing.T, page, pattern string) string {
	t.Helper()
	joined := strings.ReplaceAll(text(t, page), "\\\n", "")
	matches := found(joined, "(?m)"+pattern)
	if len(matches) != 1 {
		t.Fatalf("%s has %q, want one match for %s", page, matches, pattern)
	}
	if !strings.HasPrefix(matches[0], "[") {
		return matches[0]
	}
	var args []string
	if err := yaml.Unmarshal([]byte(matches[0]), &args); err != nil {
		t.Fatal(err)
	}
	for i, arg := range args {
		args[i] = shellQuote(arg)
	}
	return strings.Join(args, " ")
}

// A recipeHost stands for one machine or container. Its directory and its port replace those of the
// manual.
type recipeHost struct {
	*shell
	t          *testing.T
	addr       string
	entrypoint string // precedes each command
	request    func(path string) (string, error)
}

func newRecipeHost(t *testing.T, key string, n *node) *recipeHost {
	port := fmt.Sprint(freePort(t))
	h := &recipeHost{shell: newShell(t, key, n), t: t, addr: "127.0.0.1:" + port}
	h.request = func(path string) (string, error) { return httpBody("http://" + h.addr + path) }
	h.env = append(h.env, "PORT="+port, "PATH="+h.dir+":"+h.binDir()+":"+os.Getenv("PATH"),
		"UWSGI_PLUGINS=python3", "npm_config_update_notifier=false")
	if err := os.CopyFS(h.dir, os.DirFS("testdata/recipes")); err != nil {
		t.Fatal(err)
	}
	return h
}

var (
	recipeAddress   = regexp.MustCompile(`(127\.0\.0\.1|0\.0\.0\.0)(:\d+)?`)
	recipeDirectory = regexp.MustCompile(`/(usr/local/bin|srv/shop|run/edge|run|config|app)/`)
)

// adapt replaces the addresses and directories in text from the manual.
func (h *recipeHost) adapt(command string) string {
	if ports := found(command, `\.\d:(\d+)`); len(ports) > 1 {
		h.t.Errorf("the probe and the server have different ports in %s", command)
	}
	command = recipeAddress.ReplaceAllLiteralString(command, h.addr)
	return recipeDirectory.ReplaceAllLiteralString(command, h.dir+"/")
}

// start runs a command from the manual until the test ends.
func (h *recipeHost) start(command string) *service {
	svc := h.prepareService()
	svc.cmd.Path = "/bin/sh"
	svc.cmd.Args = []string{"sh", "-c", "exec " + h.adapt(h.entrypoint+" "+command)}
	svc.cmd.Dir = h.dir
	svc.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	svc.start()
	return svc
}

// script returns a command that runs shell commands on the host, and stops at the first that fails.
func (h *recipeHost) script(commands string) *exec.Cmd {
	cmd := h.command()
	cmd.Path = "/bin/sh"
	cmd.Args = []string{"sh", "-ec", commands}
	return cmd
}

// mustRunScript runs a script, and returns its standard output.
func (h *recipeHost) mustRunScript(commands string) string {
	h.t.Helper()
	var stderr strings.Builder
	cmd := h.script(commands)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		h.t.Fatalf("%s: %v\n%s", commands, err, &stderr)
	}
	return string(out)
}

// install adds a shell script to the host's PATH.
func (h *recipeHost) install(name, script string) {
	h.writeText(name, "#!/bin/sh\n"+script)
	if err := os.Chmod(filepath.Join(h.dir, name), 0o755); err != nil {
		h.t.Fatal(err)
	}
}

func (h *recipeHost) read(name string) string {
	b, _ := os.ReadFile(filepath.Join(h.dir, name))
	return string(b)
}

func (h *recipeHost) hasSeen(value string) bool { return strings.Contains(h.read("seen"), value+"\n") }

func (h *recipeHost) checkGreeting(want string) error {
	if got, err := h.request("/"); got != want {
		return fmt.Errorf("%s serves %q (%v), want %q", h.addr, got, err, want)
	}
	return nil
}

// holdRequest begins a request, and keeps it in flight until the instance has been taking a change of ns
// for the drain time. The channel receives its response.
func (h *recipeHost) holdRequest(instance *service, ns string, drain time.Duration) <-chan string {
	response := make(chan string, 1)
	go func() { response <- fmt.Sprint(h.request("/slow" + h.dir)) }()
	ctx := h.t.Context()
	logged := len(instance.errorOutput())
	var holder sync.WaitGroup
	h.t.Cleanup(holder.Wait)
	holder.Go(func() {
		pollUntil(ctx, func() bool { return strings.Contains(instance.errorOutput()[logged:], ns+"@") })
		sleepContext(ctx, drain)
		os.WriteFile(filepath.Join(h.dir, "finish"), nil, 0o600)
	})
	eventually(h.t, waitTimeout, func() error {
		_, err := os.Stat(filepath.Join(h.dir, "begun"))
		return err
	})
	return response
}

func (h *recipeHost) prepareShop() { h.install("shop", "exec node server.js") }

func (h *recipeHost) prepareContainer() {
	if strings.Contains(text(h.t, "docs/run.md"), "\nENTRYPOINT ") {
		h.entrypoint = manualCommand(h.t, "docs/run.md", `^ENTRYPOINT (.*)`)
	}
}

func (h *recipeHost) preparePHP() {
	h.install("php-fpm", "exec "+requireTool(h.t, "php-fpm")+` -n -R -y fpm.conf "$@"`)
	h.writeText("fpm.conf", fpmConfig(h.dir, h.addr))
	h.request = func(path string) (string, error) { return fastCGIBody(h.addr, filepath.Join(h.dir, "index.php"), path) }
}

// prepareWorker gives the host a queue of its own. A request is a task in it.
func (h *recipeHost) prepareWorker() {
	h.start(`redis-server --bind localhost --port "$PORT" --save ""`)
	h.writeText("worker.sh", "exec /usr/bin/python3 worker.py") // where Debian installs RQ
	h.request = func(path string) (string, error) {
		out, err := h.script("exec timeout 5m /usr/bin/python3 worker.py " + shellQuote(path)).Output()
		return string(out), err
	}
}

// prepareASPNET installs a published application, moves its settings into Confman as the manual says,
// and then deletes some of them.
func (h *recipeHost) prepareASPNET(published string) {
	const page = "docs/reference/run.md"
	runOrFail(h.t, "cp", "-r", published+"/.", h.dir)
	h.writeText("appsettings.json", `{"Kept": "yes", "Deleted": "yes", "Origins": ["shop", "localhost"]}`)
	h.writeText("appsettings.Production.json", `{"Overlaid": "yes"}`)
	h.mustRunScript("export HOME=$PWD/home CONFMAN_KEY=" + adminKey + "\n" +
		manualCommand(h.t, page, `(?s)^(confman import billing .*?)^(?:export|confman run) `) +
		`confman rm billing Deleted; echo '{"Origins": ["shop"]}' | confman import billing - -format json`)
	h.env = append(h.env, "ASPNETCORE_URLS=http://"+h.addr)
	h.env = append(h.env, found(text(h.t, page), `(?m)^export (DOTNET_.*)`)...)
}

func (h *recipeHost) checkASPNETSettings() {
	for key, want := range map[string]string{"Kept": "yes", "Overlaid": "yes", "Origins:0": "shop", "Deleted": "", "Origins:1": ""} {
		if got, err := h.request("/setting/" + key); got != want || err != nil {
			h.t.Errorf("%s is %q (%v), want %q", key, got, err, want)
		}
	}
}

func (h *recipeHost) runInitContainer() {
	h.start(manualCommand(h.t, "docs/reference/sync.md", `command: (.*-once.*)`)).waitForExit(0)
}

// preparePod starts the application beside a sidecar, and restarts it whenever it exits.
func (h *recipeHost) preparePod() {
	h.runInitContainer()
	h.start(`sh -c 'trap "kill -KILL 0" TERM; while :; do node file-server.js application.yml watch & wait; sleep 1; done'`)
}

// checkNewPod checks that a new pod would start with the last good settings.
func (h *recipeHost) checkNewPod() {
	h.runInitContainer()
	if got := h.read("application.yml"); !strings.Contains(got, "GREETING: two") {
		h.t.Errorf("the init container has written %q", got)
	}
}

// prepareNginx writes the parts of the configuration that differ between hosts.
func (h *recipeHost) prepareNginx() {
	h.install("nginx-reloaded", h.adapt(manualCommand(h.t, "docs/reference/run.md", `(?s)nginx-reloaded <<'END'\n#!/bin/sh\n(.*?)^END`)))
	h.install("nginx", "sed -n 's/^# //p' nginx.conf >>seen\nexec "+requireTool(h.t, "nginx")+` -p "$PWD" "$@"`)
	h.writeText("listen.conf", "listen "+h.addr+";")
}

// nginxSetting returns a recipe.setting for a proxy whose backend returns the value.
func nginxSetting(t *testing.T) func(value string) string {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if dir, isSlow := strings.CutPrefix(r.URL.Path, "/slow"); isSlow {
			os.WriteFile(filepath.Join(dir, "begun"), nil, 0o600)
			pollUntil(r.Context(), func() bool { return fileExists(filepath.Join(dir, "finish")) })
		}
		fmt.Fprint(w, r.Header.Get("Greeting"))
	}))
	t.Cleanup(backend.Close)
	unused := fmt.Sprint("http://127.0.0.1:", freePort(t))
	return func(value string) string {
		upstream := backend.URL
		var extra string
		switch value {
		case "wrong-upstream":
			upstream = unused
		case "busy-port": // "nginx -t" accepts it, and the old workers keep responding
			extra = "listen " + backend.Listener.Addr().String() + ";"
		case "typo":
			extra = "retrun 200;"
		}
		return fmt.Sprintf(`nginx.conf=# %s
			pid nginx.pid; error_log stderr; events {}
			http {
				access_log off; proxy_read_timeout 10m; client_body_temp_path b; proxy_temp_path p;
				fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
				server { include listen.conf; %s location / { proxy_pass %s; proxy_set_header Greeting %[1]s; } }
			}`, value, extra, upstream)
	}
}

// TestRecipes gives two instances of each recipe a good value during a request, and then one that the
// application refuses. It is not parallel, because the recipes allow a server only ten seconds to start.
func TestRecipes(t *testing.T) {
	for _, tool := range []string{"cgi-fcgi", "curl", "gunicorn", "node", "npm", "puma", "redis-server", "uwsgi"} {
		requireTool(t, tool)
	}
	billing := buildASPNET(t, "testdata/recipes/Billing.cs", "billing")
	const guide, reference, pods = "docs/run.md", "docs/reference/run.md", "docs/reference/sync.md"
	const production = "common-production,shop-production"
	const unit = `^ExecStart=/usr/bin/(.*)`
	running := func(program string) string { return `^(confman run -rolling .* -- +` + program + `\b.*)` }

	recipes := []recipe{
		{name: "first unit", page: "docs/first-week.md", pattern: unit, layers: "shop-production"},
		{name: "unit", page: guide, pattern: unit, layers: production, prepare: (*recipeHost).prepareShop},
		{name: "Dockerfile", page: guide, pattern: `^CMD (.*)`, layers: production, prepare: (*recipeHost).prepareContainer},
		{name: "gunicorn", page: reference, pattern: running("gunicorn"), layers: "shop"},
		{name: "uWSGI", page: reference, pattern: running("uwsgi"), layers: "shop"},
		{name: "Puma", page: reference, pattern: running("puma"), layers: "shop"},
		{name: "php-fpm", page: reference, pattern: running("php-fpm"), layers: "shop", prepare: (*recipeHost).preparePHP},
		{name: "pod", page: pods, pattern: `command: (.*/app/shop.*)`, layers: "common,shop", prepare: (*recipeHost).prepareShop},
		{
			name: "sidecar", page: pods, pattern: `command: (.*-rolling.*-file.*)`, layers: "orders",
			prepare: (*recipeHost).preparePod, onTrial: (*recipeHost).checkNewPod,
		},
		{
			name: "file", page: "docs/http.md", pattern: running(`\./shop`), layers: "common,shop",
			prepare: func(h *recipeHost) { h.install("shop", "exec node file-server.js shop.json") },
		},
		{
			name: "ASP.NET", page: reference, pattern: running("dotnet"), layers: "common,billing,billing-production",
			prepare: func(h *recipeHost) { h.prepareASPNET(filepath.Dir(billing)) },
			check:   (*recipeHost).checkASPNETSettings, drain: longDrain,
		},
		{
			name: "worker", page: "docs/rollouts.md", pattern: `(confman run .* -- sh worker\.sh)`, layers: "shop-production",
			prepare: (*recipeHost).prepareWorker, drain: longDrain,
		},
	}
	for _, refused := range []string{"wrong-upstream", "busy-port", "typo"} {
		recipes = append(recipes, recipe{
			name: "nginx " + refused, page: reference, pattern: running("nginx"), layers: "edge",
			prepare: (*recipeHost).prepareNginx, setting: nginxSetting(t), refused: refused,
		})
	}

	var all sync.WaitGroup // the recipes spend most of their time waiting
	for _, r := range recipes {
		all.Go(func() { t.Run(r.name, r.test) })
	}
	all.Go(func() { t.Run("rotation", testRotationRecipe) })
	all.Wait()
}

func (r recipe) test(t *testing.T) {
	command := manualCommand(t, r.page, r.pattern)
	command = strings.Replace(command, "60s", "10s", 1) // the sidecar's -healthy; preparePod has no back-off
	if r.setting == nil {
		r.setting = func(value string) string { return "GREETING=" + value }
		r.refused = "bad"
	}
	n := startCluster(t, 1).nodes[0]
	admin := newShell(t, adminKey, n)
	layers := strings.Split(r.layers, ",")
	ns := layers[len(layers)-1]
	for _, layer := range layers {
		n.put(t, layer, "tls.key", "unused") // creates the layer; nginx needs this key
	}
	admin.mustRun("set", ns, r.setting("one"))
	key := strings.TrimSpace(admin.wantExit(0, "", "key add shop -role app -namespaces "+r.layers))

	hosts := []*recipeHost{newRecipeHost(t, key, n), newRecipeHost(t, key, n)}
	if r.prepare != nil {
		for _, h := range hosts {
			r.prepare(h)
		}
	}
	var instances []*service
	for _, h := range hosts {
		instances = append(instances, h.start(command))
		eventually(t, waitTimeout, func() error { return h.checkGreeting("one") })
	}
	settle := func() {
		t.Helper()
		eventually(t, waitTimeout, func() error {
			if v := n.waitForRollout(t, ns, rolloutComplete, 2); v.Failing+v.Unproven > 0 {
				return fmt.Errorf("got %+v, want healthy instances", v)
			}
			return nil
		})
	}
	wantGoodValue := func() {
		t.Helper()
		for _, h := range hosts {
			if err := h.checkGreeting("two"); err != nil {
				t.Fatal(err)
			}
		}
	}
	settle()
	var responses []<-chan string
	for i, h := range hosts {
		responses = append(responses, h.holdRequest(instances[i], ns, max(r.drain, minDrain)))
	}
	admin.mustRun("set", ns, r.setting("two"), "-wait", "2m")
	wantGoodValue()
	for i, h := range hosts {
		if got := <-responses[i]; got != fmt.Sprint("one", nil) {
			t.Errorf("the request in flight on %s got %q, want the old value", h.addr, got)
		}
		if r.check != nil {
			r.check(h)
		}
	}

	write := admin.command("set", ns, r.setting(r.refused), "-wait", "2m")
	var stderr strings.Builder
	write.Stderr = &stderr
	if err := write.Start(); err != nil {
		t.Fatal(err)
	}
	eventually(t, waitTimeout, func() error {
		if !hosts[0].hasSeen(r.refused) && !hosts[1].hasSeen(r.refused) {
			return fmt.Errorf("no instance has loaded %s", r.refused)
		}
		return nil
	})
	if r.onTrial != nil {
		r.onTrial(newRecipeHost(t, key, n))
	}
	write.Wait()
	if code := write.ProcessState.ExitCode(); code != 1 {
		t.Fatalf("-wait exited with %d for the refused value: %s", code, &stderr)
	}

	name, good, _ := strings.Cut(r.setting("two"), "=")
	if got := n.get(t, ns, name).Value; got != good {
		t.Fatalf("%q has not been rolled back: %s", got, &stderr)
	}
	settle()
	wantGoodValue()
	if hosts[0].hasSeen(r.refused) && hosts[1].hasSeen(r.refused) {
		t.Error("the refused value has reached both instances")
	}
}

// TestRecipeContainerJob replaces the command of the guide's image with a migration that fails after
// a write. It must run once, and keep its exit status.
func TestRecipeContainerJob(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "common-production", "LOG_LEVEL", "info")
	migrate := func(command, want string) {
		n.put(t, "shop-production", "DB", "old")
		h := newRecipeHost(t, adminKey, n)
		h.prepareContainer()
		h.install("migrate", `echo "DB=$DB" | tee -a seen >&2; until [ -e finish ]; do sleep 0.1; done; exit 3`)
		job := h.start(command)
		job.waitForStderr("DB=")
		if groups := n.rollouts(t, adminKey, "").Items; len(groups) > 0 {
			t.Errorf("%s has become a service: %+v", command, groups)
		}
		n.put(t, "shop-production", "DB", "new")
		h.writeText("finish", "")
		job.waitForExit(3)
		job.checkFile("seen", want)
	}
	migrate("./migrate", "DB=\n")
	migrate(manualCommand(t, "docs/run.md", `^docker compose run --rm shop (.*)`), "DB=old\n")
}

// TestRecipeCancelledWorkflow interrupts the shell of the workflow's step, and no other process, as
// GitHub does. The change must be rolled back.
func TestRecipeCancelledWorkflow(t *testing.T) {
	t.Parallel()
	n, ns := startCluster(t, 1).nodes[0], "shop-production"
	n.put(t, ns, "LEVEL", "1")
	instance := newShell(t, adminKey, n).startService("-healthy", "1h", ns, "--", "sh", "-c", noteScript)
	n.waitForState(t, ns, stateStarting)

	h := newRecipeHost(t, adminKey, n)
	h.install("git", "echo 1234567 Raise the level")
	h.writeText("step.sh", manualCommand(t, "docs/gitops.md", `run: (.* -rollback .*)`))
	h.mustRunScript("mkdir settings; echo LEVEL=2 >settings/" + ns + ".env")
	step := h.start("bash -e step.sh")
	defer syscall.Kill(-step.cmd.Process.Pid, syscall.SIGKILL)
	instance.waitForNote("2")
	step.cmd.Process.Signal(syscall.SIGINT)
	instance.waitForNote("1")
	step.waitForExit(1)
}

// TestRecipeCelery runs the start script twice on one host, with a stand-in that cannot reach its
// broker. Each must remove the file that the probe checks, cancel only its own consumer, then stop its
// worker, and exit as that does.
func TestRecipeCelery(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "recipe-celery"
	n.put(t, ns, "LEVEL", "1")
	h := newRecipeHost(t, adminKey, n)
	h.install("worker", manualCommand(t, "docs/reference/run.md", "(?s)^### Celery$.*?^#!/bin/sh\n(.*?)^```"))
	h.install("celery", `case "$3 $4" in
		"control -d") echo "$5 $6" >>notes; exit 69;;
		"worker -n") [ -e ready ] && echo stale >>notes
			trap 'echo stopped >>notes; exit 7' TERM; echo "$5 ready" >>notes; while :; do sleep 0.1; done;;
		esac`)
	var names []string
	for range 2 {
		svc := h.startDetached("-healthy", "0s", ns, "--", "sh", "-c", "touch ready; exec worker")
		svc.waitForNote("ready")
		name := svc.readNotes()[0]
		svc.stop(7)
		svc.checkNotes(name, "ready", name, "cancel_consumer", "stopped")
		names = append(names, name)
	}
	if names[0] == names[1] {
		t.Errorf("both workers are named %s", names[0])
	}
}

// The part of TestRecipes that rotates a password in PostgreSQL.

type sqlUser struct{ name, password string }

// startPostgres starts a server for the host's psql.
func (h *recipeHost) startPostgres(superuser sqlUser) {
	dir, err := os.MkdirTemp("", "postgres") // another user cannot enter the test's directory
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { os.RemoveAll(dir) })
	writeFile(h.t, filepath.Join(dir, "password"), superuser.password)
	asOwner := "env -C " + dir + " "
	if os.Getuid() == 0 { // PostgreSQL refuses to run as root
		runOrFail(h.t, "chown", "-R", "nobody", dir)
		asOwner += "setpriv --reuid=nobody --regid=nogroup --clear-groups "
	}
	host, port, _ := strings.Cut(h.addr, ":")
	h.env = append(h.env, "PGHOST="+host, "PGPORT="+port, "PGDATABASE=postgres", "LC_ALL=C")
	h.mustRunScript(asOwner + requireTool(h.t, "initdb") + " --no-sync -U " + superuser.name + " -A scram-sha-256 --pwfile password data")
	h.start(asOwner + requireTool(h.t, "postgres") + " -D data -F -k ''")
	h.waitForSQL(superuser, "SELECT 1", "1\n")
}

// psql returns a command line that runs the statements in its standard input.
func psql(user sqlUser) string {
	return fmt.Sprintf("env PGUSER=%s PGPASSWORD=%s psql -XAtq -v ON_ERROR_STOP=1", user.name, user.password)
}

// trySQL runs statements in a new session, and returns their output.
func (h *recipeHost) trySQL(user sqlUser, statements string) (string, error) {
	cmd := h.script(psql(user))
	cmd.Stdin = strings.NewReader(statements)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s as %s: %v: %s", statements, user.name, err, out)
	}
	return string(out), nil
}

func (h *recipeHost) mustRunSQL(user sqlUser, statements string) string {
	h.t.Helper()
	out, err := h.trySQL(user, statements)
	if err != nil {
		h.t.Fatal(err)
	}
	return out
}

func (h *recipeHost) waitForSQL(user sqlUser, query, want string) {
	h.t.Helper()
	eventually(h.t, waitTimeout, func() error {
		if got, err := h.trySQL(user, query); got != want || err != nil {
			return fmt.Errorf("%s returns %q (%v), want %q", query, got, err, want)
		}
		return nil
	})
}

// A shopDatabase is a way in which shop_a has come by its table of orders.
type shopDatabase struct {
	name       string
	superuser  string // the first, which runs setup
	setup      string
	hasService bool // rollouts take seconds, and are the same for every database
}

// testRotationRecipe follows the guide from shop_a to shop_b and back.
func testRotationRecipe(t *testing.T) {
	const user = "CREATE ROLE shop_a LOGIN PASSWORD 'first';"
	const orders = "CREATE TABLE orders (total int);"
	for _, db := range []shopDatabase{
		{"owner", "postgres", user + "ALTER DATABASE shop OWNER TO shop_a; SET ROLE shop_a;" + orders, true},
		{"first superuser", "shop_a", orders, false},
		{"granted table", "postgres", user + orders + "GRANT ALL ON orders TO shop_a; GRANT ALL ON SCHEMA public TO shop_a;", false},
		{"own schema", "postgres", user + "CREATE SCHEMA AUTHORIZATION shop_a; SET ROLE shop_a;" + orders, false},
	} {
		t.Run(db.name, db.test)
	}
}

func (db shopDatabase) test(t *testing.T) {
	r := &passwordRotation{
		recipeHost: newRecipeHost(t, adminKey, startCluster(t, 1).nodes[0]),
		admin:      sqlUser{db.superuser, "first"},
		inUse:      sqlUser{"shop_a", "first"},
	}
	r.startPostgres(r.admin)
	r.mustRunSQL(r.admin, "CREATE DATABASE shop")
	r.env = append(r.env, "PGDATABASE=shop")
	r.mustRunSQL(r.admin, db.setup)
	r.mustRunSQL(r.inUse, "CREATE TABLE carts (id serial)")
	const serverProcess = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'logical replication launcher'"
	pid := r.mustRunSQL(r.admin, serverProcess) // it runs as the first superuser

	if r.admin == r.inUse {
		create := guideSQL(t, `CREATE ROLE \w+ SUPERUSER`)
		r.follow(strings.Replace(create, "...", "super", 1))
		r.admin = sqlUser{strings.Fields(create)[2], "super"}
	}
	r.follow(guideSQL(t, "CREATE ROLE shop"))

	// Neither query may select the session of a reader who is still logged in as shop_a.
	r.waitForSQL(r.inUse, guideSQL(t, "SELECT"), "")
	r.mustRunSQL(r.inUse, manualCommand(t, rotationGuide, `^(SELECT pg_terminate_backend[^;]*)`))

	if db.hasService {
		r.startInstances()
	}
	r.rotate(sqlUser{"shop_b", "second"}, db.hasService)
	// A session that has lost its SET ROLE creates tables as shop_b.
	r.mustRunSQL(r.admin, "CREATE TABLE public.invoices (total int); ALTER TABLE public.invoices OWNER TO shop_b")
	r.follow(guideSQL(t, "REASSIGN"))
	r.rotate(sqlUser{"shop_a", "third"}, db.hasService)
	r.mustRunSQL(r.inUse, "TABLE public.invoices")
	if r.mustRunSQL(r.admin, serverProcess) != pid {
		t.Error("the guide has terminated a process of the server")
	}
}

const rotationGuide = "docs/secrets.md"

// guideSQL returns the block of rotationGuide that starts with a pattern.
func guideSQL(t *testing.T, start string) string {
	t.Helper()
	return manualCommand(t, rotationGuide, "(?s)^```sql\n("+start+".*?)^```")
}

// A passwordRotation is a database on which an administrator follows rotationGuide.
type passwordRotation struct {
	*recipeHost
	admin sqlUser
	inUse sqlUser // by the application
}

func (r *passwordRotation) startInstances() {
	r.env = append(r.env, "CONFMAN_AGE_KEY_FILE="+filepath.Join(r.dir, "prod.age"))
	r.mustRunScript(`confman share -always '*-production' prod-hosts $(confman -keygen age) -y
		echo first | confman set shop-production DB_USER=shop_a -secret DB_PASSWORD`)
	r.install("query", `echo "$1" | `+psql(sqlUser{"$DB_USER", "$DB_PASSWORD"}))
	for range 2 {
		r.start(`confman run -rolling -healthy 2s -probe 'query "TABLE orders"' shop-production -- sleep 3600`)
	}
	r.waitForPrograms("shop-production", `(?s)running.*running`)
}

var sqlStatement = regexp.MustCompile(`[^;]+;`)

// follow runs a block of the guide, and returns its output. After each statement, the application
// must be able to read, write and migrate, and the administrator to log in.
func (r *passwordRotation) follow(block string) (output string) {
	r.t.Helper()
	const work = "INSERT INTO orders VALUES (5); TABLE orders; DROP TABLE carts; CREATE TABLE carts (id serial)"
	for _, statement := range sqlStatement.FindAllString(block, -1) {
		output += r.mustRunSQL(r.admin, statement)
		if _, err := r.trySQL(r.inUse, work); err != nil {
			r.t.Fatalf("after %s\nthe application fails: %v", statement, err)
		}
		if _, err := r.trySQL(r.admin, "SELECT 1"); err != nil {
			r.t.Fatalf("after %s\nthe administrator is locked out: %v", statement, err)
		}
	}
	return output
}

// rotate moves the application to next, while a forgotten job stays connected as the old user. That
// user must lose all access.
func (r *passwordRotation) rotate(next sqlUser, hasService bool) {
	t, old := r.t, r.inUse
	fillIn := strings.NewReplacer("shop_a", old.name, "shop_b", next.name, "...", next.password).Replace
	job := r.start("env PGAPPNAME=forgotten " + psql(old) + ` -c '\warn connected' -c 'SELECT pg_sleep(3600)'`)
	job.waitForStderr("connected")

	r.follow(fillIn(guideSQL(t, "ALTER ROLE shop_b")))
	if hasService {
		r.writeText("password", next.password+"\n")
		r.mustRunScript(fillIn(manualCommand(t, rotationGuide, `^(confman set .*DB_USER=shop_b .*)`)))
	}
	r.inUse = next

	listSessions := fillIn(guideSQL(t, "SELECT"))
	if got := r.follow(listSessions); !strings.Contains(got, "forgotten") {
		t.Errorf("got the sessions %q, want the job of %s", got, old.name)
	}
	r.follow(fillIn(guideSQL(t, "ALTER ROLE shop_a")))
	r.waitForSQL(r.admin, listSessions, "")
	if _, err := r.trySQL(old, "SELECT 1"); err == nil {
		t.Errorf("%s can still log in", old.name)
	}
}
