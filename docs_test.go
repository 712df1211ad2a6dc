// README.md and docs/ are the manual. These tests keep it true: what the program has is in the manual and the reverse, its commands
// print what stands below them, and its links lead somewhere. What deploy/ holds for other programs is read as they read it.

package main

import (
	"bytes"
	cryptotls "crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/template"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
)

// text returns a file of the repository.
func text(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// pages returns the paths of the manual's pages.
func pages(t *testing.T) []string {
	t.Helper()
	docs, err := filepath.Glob("docs/*.md")
	if err != nil || len(docs) == 0 {
		t.Fatalf("docs has no pages: %v", err)
	}
	return append(docs, "README.md")
}

// manual returns all pages as one text.
func manual(t *testing.T) (all string) {
	t.Helper()
	for _, page := range pages(t) {
		all += text(t, page)
	}
	return all
}

// sources returns the Go files of the program, or of its tests, as one text.
func sources(t *testing.T, tests bool) (all string) {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") == tests {
			all += text(t, name)
		}
	}
	return all
}

// found returns what the first group of an expression matches, sorted and each once.
func found(text, expr string) (all []string) {
	for _, m := range regexp.MustCompile(expr).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// same reports what one list has and the other has not.
func same(t *testing.T, what string, program, manual []string) {
	t.Helper()
	if len(program) == 0 {
		t.Errorf("%s: the program has none, so the test looks for something else", what)
	}
	if diff := cmp.Diff(program, manual); diff != "" {
		t.Errorf("%s (-program +manual):\n%s", what, diff)
	}
}

// table returns the rows of the table on a page whose first column has this heading: the cells without white space around them.
func table(t *testing.T, page, heading string) (rows [][]string) {
	t.Helper()
	_, rest, ok := strings.Cut(text(t, page), "\n| "+heading+" |")
	if !ok {
		t.Fatalf("%s has no table with the heading %s", page, heading)
	}
	for i, line := range strings.Split(rest, "\n") {
		if i < 2 { // the other headings, and the line below them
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
			t.Errorf("%s: an empty cell in %q", page, line)
		}
		rows = append(rows, cells)
	}
	return rows
}

// TestManualRoutes: the table of routes says of each who may use it and which parameters it takes.
func TestManualRoutes(t *testing.T) {
	t.Parallel()
	var want, got []string
	for _, operations := range nativeEndpoints() {
		rt := operations[0]
		path := strings.NewReplacer("...", "", "{$}", "").Replace(rt.pattern)
		who := map[role]string{public: "anyone", reader: "reader", admin: "admin"}[rt.role]
		if rt.scope == wholeStore {
			who += " for all"
		}
		everywhere := []string{"stale", "consistent", "comment"} // the text below the table has them
		params := slices.DeleteFunc(acceptedParams(operations...), func(p string) bool { return slices.Contains(everywhere, p) })
		slices.Sort(params)
		want = append(want, fmt.Sprint(rt.method, " ", path, ", ", who, ", ", params))
	}
	for _, r := range table(t, "docs/api.md", "Route") {
		got = append(got, fmt.Sprint(strings.Trim(r[0], "`"), ", ", r[1], ", ", found(r[2], "`([a-zA-Z_-]+)`")))
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "routes", want, got)
}

// TestManualErrors: the table of errors has each kind with its status and with what it says of a write.
func TestManualErrors(t *testing.T) {
	t.Parallel()
	kind := regexp.MustCompile(`&problemKind\{slug: "([a-z-]+)", status: (\d+), title: "[^"]+"(, outcome: "unknown")?\}`)
	var want, got []string
	for _, m := range kind.FindAllStringSubmatch(sources(t, false), -1) {
		outcome := "not applied"
		if m[3] != "" {
			outcome = "unknown"
		}
		if m[2] != "499" { // for the log: that client is gone
			want = append(want, fmt.Sprint(m[2], " ", m[1], " ", outcome))
		}
	}
	for _, r := range table(t, "docs/api.md", "Status") {
		got = append(got, fmt.Sprint(r[0], " ", strings.Trim(r[1], "`"), " ", r[2]))
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "errors", want, got)
}

// TestManualWords: small sets of names are the same in program and manual.
func TestManualWords(t *testing.T) {
	t.Parallel()
	program, api := sources(t, false), text(t, "docs/api.md")

	const action = `(?:config|namespace|store|audit|node|leader|key|revert)\.[a-z]+`
	same(t, "actions of events", found(program, `"(`+action+`)"`), found(api, "`("+action+")`"))

	const header = `(Confman-[A-Za-z-]+)`
	between := []string{"Confman-Deadline", "Confman-Forwarded", "Confman-Source"} // nodes send these to each other
	same(t, "headers", slices.DeleteFunc(found(program, `"`+header+`"`), func(h string) bool { return slices.Contains(between, h) }), found(api, header))

	const variable = `(CONFMAN_[A-Z_]+)`
	own := []string{"CONFMAN_NODE", "CONFMAN_HANDLER"} // the tests set these themselves
	variables := found(program+sources(t, true), `(?:Getenv\(|optIn\(t, )"`+variable+`"\)`)
	same(t, "environment variables", slices.DeleteFunc(variables, func(v string) bool { return slices.Contains(own, v) }), found(manual(t), variable))

	var statuses []string
	for _, r := range table(t, "docs/cli.md", "Exit code") {
		statuses = append(statuses, r[0])
	}
	codes := append(found(program, `os\.Exit\((\d+)\)`), "0", "126", "127") // see reportStartError
	slices.Sort(codes)
	slices.Sort(statuses)
	same(t, "exit codes", codes, statuses)

	var names []string
	for _, cmd := range commands {
		names = append(names, cmd.name)
	}
	slices.Sort(names)
	same(t, "commands of the client", names, found(manual(t), "(?m)^(?:\\./|\\| `)?confman ([a-z]+)"))

	contributing := text(t, "docs/contributing.md")
	for _, name := range found(contributing, `-run (\w+)`) {
		if !regexp.MustCompile(`\nfunc Test\w*` + name).MatchString(sources(t, true)) {
			t.Errorf("docs/contributing.md runs the tests %s, and there are none", name)
		}
	}
}

// TestManualFlags: every flag is in the manual with its default.
func TestManualFlags(t *testing.T) {
	t.Parallel()
	var want, got []string
	help := helpText(t)
	for _, m := range regexp.MustCompile(`(?m)^  -(\w+) (.*)$`).FindAllStringSubmatch(help, -1) {
		preset := append(found(m[2], `\(default (\w+)\)$`), "none")
		want = append(want, m[1]+" "+preset[0])
	}
	for _, r := range table(t, "docs/operations.md", "Flag") {
		got = append(got, found(r[0], "`-(\\w+)")[0]+" "+strings.Trim(r[1], "`"))
	}
	slices.Sort(got)
	same(t, "flags", want, got)
}

// helpText is what -help prints.
func helpText(t *testing.T) string {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "-help")
	cmd.Env = append(os.Environ(), "CONFMAN_NODE="+manualNode)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// TestManualFiles: the manual says of each file in a data directory what it is.
func TestManualFiles(t *testing.T) {
	t.Parallel()
	manual := text(t, "docs/internals.md")
	files, err := os.ReadDir(sharedCluster(t).nodes[0].data)
	if err != nil || len(files) < 5 {
		t.Errorf("%d files, %v", len(files), err)
	}
	for _, f := range files {
		if !strings.Contains(manual, "\n| `"+f.Name()+"` |") {
			t.Errorf("docs/internals.md does not say what %s is", f.Name())
		}
	}
}

// TestManualConfiguration: every member of the configuration file is in the manual with its default.
func TestManualConfiguration(t *testing.T) {
	t.Parallel()
	var want, got []string
	var walk func(path string, v reflect.Value)
	walk = func(path string, v reflect.Value) {
		preset := ""
		switch elem := v.Type(); {
		case elem.Kind() == reflect.Struct:
			for i := range v.NumField() {
				if f := elem.Field(i); f.IsExported() {
					walk(strings.TrimPrefix(path+"."+f.Tag.Get("json"), "."), v.Field(i))
				}
			}
			return
		case elem.Kind() == reflect.Slice && elem.Elem().Kind() == reflect.Struct:
			walk(path+"[]", reflect.Zero(elem.Elem()))
			return
		case !v.IsZero():
			preset = fmt.Sprint(v)
		}
		want = append(want, path+" "+preset)
	}
	walk("", reflect.ValueOf(*defaultConfig()))
	for _, r := range table(t, "docs/operations.md", "Member") {
		got = append(got, strings.Trim(r[0], "`")+" "+append(found(r[1], "^`([^`]+)`$"), "")[0])
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "members of the configuration file", want, got)
}

// TestManualLog: what the manual quotes of the log is in the source, of the program or of raft, and it quotes every warning and error of the program.
func TestManualLog(t *testing.T) {
	t.Parallel()
	page := text(t, "docs/monitoring.md")
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", "github.com/hashicorp/raft").Output()
	if err != nil {
		t.Fatal(err)
	}
	program, raft := sources(t, false), text(t, filepath.Join(strings.TrimSpace(string(dir)), "raft.go"))
	quoted := found(page, `msg="([^"\n]+)"`)
	for _, quote := range quoted {
		in := program
		if rest, ok := strings.CutPrefix(quote, "raft: "); ok {
			quote, in = rest, raft
		}
		for part := range strings.SplitSeq(quote, "...") {
			if !strings.Contains(in, strings.TrimSpace(part)) {
				t.Errorf("the manual quotes %q, and no source has %q", quote, part)
			}
		}
	}
	for _, line := range found(program, `\.(?:Warn|Error)\("([^"]+)"`) {
		if !slices.ContainsFunc(quoted, func(q string) bool {
			head, _, _ := strings.Cut(q, "...")
			return strings.HasPrefix(line, strings.TrimSpace(head))
		}) {
			t.Errorf("docs/monitoring.md does not say what to do about %q", line)
		}
	}
}

// TestManualLinks: links within the manual, and the files of the repository that it names, are there. Every page is linked from the first one.
func TestManualLinks(t *testing.T) {
	t.Parallel()
	anchors := map[string][]string{}
	for _, page := range pages(t) {
		for _, heading := range found(text(t, page), `(?m)^#+ (.+)$`) {
			anchor := regexp.MustCompile(`[^a-z0-9 _-]`).ReplaceAllString(strings.ToLower(heading), "")
			anchors[page] = append(anchors[page], strings.ReplaceAll(anchor, " ", "-"))
		}
		if page != "README.md" && !strings.Contains(text(t, "README.md"), "]("+page) {
			t.Errorf("README.md has no link to %s", page)
		}
	}
	for _, page := range pages(t) {
		for _, link := range found(text(t, page), `\]\(([^)\s]+)\)`) {
			if strings.Contains(link, "://") {
				continue
			}
			path, anchor, _ := strings.Cut(link, "#")
			if path = filepath.Join(filepath.Dir(page), path); strings.HasPrefix(link, "#") {
				path = page
			}
			if _, err := os.Stat(path); err != nil {
				t.Errorf("%s: link %s: %v", page, link, err)
			}
			if anchor != "" && !slices.Contains(anchors[path], anchor) {
				t.Errorf("%s: link %s: %s has no such heading", page, link, path)
			}
		}
		for _, file := range found(text(t, page), "`((?:testdata|deploy|docs|\\.ci)/[^` *]*|[a-z_]+\\.go)`") {
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s names a file: %v", page, err)
			}
		}
	}
}

// metricsOf asks a node for its metrics: the values by name and labels, as they are printed, and the types by name.
func metricsOf(t *testing.T, n *node) (values, types map[string]string) {
	t.Helper()
	a, err := do("GET", n.url+"/metrics", readerKey, "")
	if err != nil || a.status != http.StatusOK {
		t.Fatalf("/metrics: %v, %v", a, err)
	}
	values, types = map[string]string{}, map[string]string{}
	for line := range strings.Lines(string(a.body)) {
		if f := strings.Fields(line); f[0] == "#" && f[1] == "TYPE" {
			types[f[2]] = f[3]
		} else if f[0] != "#" {
			at := strings.LastIndexByte(line, ' ')
			values[line[:at]] = strings.TrimSpace(line[at:])
		}
	}
	return values, types
}

// TestMetrics: a node shows what has happened, and nothing that is stored.
func TestMetrics(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "secretspace", "a", "secretvalue")
	n.put(t, "secretspace", "b", "secretvalue")
	n.delete(t, "secretspace", "b")
	for _, r := range []struct{ method, path, key string }{
		{"GET", keyPath("secretspace", "a"), readerKey},
		{"GET", keyPath("secretspace", "a"), "wrong"},
		{"PUT", keyPath("secretspace", "a"), readerKey},
		{"GET", keyPath("secretspace", "missing") + "?wait=1ms", readerKey},
		{"GET", "/secretpath", readerKey},
		{"BREW", "/metrics", readerKey},
	} {
		if _, err := do(r.method, n.url+r.path, r.key, ""); err != nil {
			t.Fatal(err)
		}
	}
	waited := make(chan error, 1)
	go func() {
		_, err := do("GET", n.url+keyPath("secretspace", "b")+"?wait=1m", readerKey, "")
		waited <- err
	}()
	eventually(t, waitTimeout, func() error {
		if v, _ := metricsOf(t, n); v["confman_waits"] != "1" {
			return fmt.Errorf("%s waits", v["confman_waits"])
		}
		return nil
	})
	got, _ := metricsOf(t, n)
	const entry = `route="/api/v1/config/{ns}/{key...}"`
	for name, want := range map[string]string{
		"confman_ready": "1", "confman_revision": "3", "confman_keys": "1", "confman_namespaces": "1", "confman_streams": "0",
		`confman_role{role="leader"}`: "1", `confman_role{role="follower"}`: "0",
		"confman_unknown_outcomes_total": "0", "confman_leader_changes_total": "1",
		`confman_requests_total{method="PUT",` + entry + `,status="201"}`: "2",
		`confman_requests_total{method="PUT",` + entry + `,status="403"}`: "1",
		`confman_requests_total{method="GET",` + entry + `,status="200"}`: "1",
		`confman_requests_total{method="GET",` + entry + `,status="401"}`: "1",
		`confman_requests_total{method="GET",` + entry + `,status="404"}`: "1",
		`confman_request_seconds_count{method="GET",` + entry + `}`:       "2", // without the one that waited
		`confman_requests_total{method="none",route="none",status="404"}`: "1",
		`confman_requests_total{method="none",route="none",status="405"}`: "1",
	} {
		if got[name] != want {
			t.Errorf("%s is %q, want %s", name, got[name], want)
		}
	}
	for name := range got {
		if strings.Contains(name, "secret") || strings.Contains(name, "BREW") {
			t.Errorf("a request has made the label %s", name)
		}
	}
	n.put(t, "secretspace", "b", "")
	if err := <-waited; err != nil {
		t.Error(err)
	}
	eventually(t, waitTimeout, func() error { // it looks once a second
		now, _ := metricsOf(t, n)
		for _, name := range []string{"state.db", "raft.db"} {
			info, err := os.Stat(filepath.Join(n.data, name))
			if err != nil {
				return err
			}
			if size, err := strconv.ParseFloat(now[`confman_file_bytes{file="`+name+`"}`], 64); err != nil || int64(size) != info.Size() {
				return fmt.Errorf("%s has %d bytes, and the metric says %v (%v)", name, info.Size(), size, err)
			}
		}
		return nil
	})
}

// expressions are what deploy/ asks Prometheus for, by where they stand.
func expressions(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	var rules struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr         string
				Labels, Annotations map[string]string
			}
		}
	}
	readYAML(t, "deploy/alerts.yml", &rules)
	for _, r := range rules.Groups[0].Rules {
		all[r.Alert] = r.Expr
		if r.Labels["severity"] == "" || r.Annotations["summary"] == "" || r.Annotations["description"] == "" {
			t.Errorf("alert %s lacks a severity, a summary or a description", r.Alert)
		}
	}
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal([]byte(text(t, "deploy/dashboard.json")), &board); err != nil {
		t.Fatal(err)
	}
	for _, p := range board.Panels {
		for i, target := range p.Targets {
			all[fmt.Sprint("panel ", p.Title, " ", i)] = target.Expr
		}
	}
	return all
}

func readYAML(t *testing.T, path string, v any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(text(t, path)), v); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

// TestMetricNames: the manual has each metric with its type, and deploy/ asks for no other.
func TestMetricNames(t *testing.T) {
	t.Parallel()
	var types map[string]string
	leader := sharedCluster(t).leader()
	eventually(t, waitTimeout, func() error {
		if _, types = metricsOf(t, leader); types["confman_follower_lag_entries"] == "" {
			return errors.New("the leader has not asked the others yet how they are")
		}
		return nil
	})
	var want, got []string
	for name, kind := range types {
		if strings.HasPrefix(name, "confman_") {
			want = append(want, name+" "+kind)
		}
	}
	for _, r := range table(t, "docs/monitoring.md", "Metric") {
		got = append(got, strings.Trim(r[0], "`")+" "+r[1])
	}
	slices.Sort(want)
	slices.Sort(got)
	same(t, "metrics", want, got)
	for where, expr := range expressions(t) {
		names := found(expr, `\b((?:confman|go|process)_[a-z0-9_]+)`)
		for _, name := range names {
			name = regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(name, "")
			if types[name] == "" {
				t.Errorf("%s asks for %s, which no node shows: %s", where, name, expr)
			}
		}
	}
}

// TestDeploy: the unit file, the image and the containers start the program with arguments that it takes, and know the same nodes.
func TestDeploy(t *testing.T) {
	t.Parallel()
	starts := func(where string, args []string, data string) *config {
		t.Helper()
		for i, a := range args {
			args[i] = strings.Replace(a, "/etc/confman/confman.json", "deploy/cluster/confman.json", 1)
		}
		cfg, err := parseServerArgs(args)
		if err != nil || cfg.Storage.DataPath != data {
			t.Fatalf("%s starts the program with %q, and so with data in %q: %v", where, args, data, err)
		}
		return cfg
	}
	unit := text(t, "deploy/confman.service")
	starts("the unit", append(strings.Fields(found(unit, `(?m)^ExecStart=/usr/local/bin/confman (.*)$`)[0]), "-node", "node1"), "/var/lib/"+found(unit, `(?m)^StateDirectory=(.*)$`)[0])

	for _, line := range []string{"Restart=always", "RestartPreventExitStatus=2", "ExecReload=/bin/kill -HUP $MAINPID"} {
		if !strings.Contains(unit, "\n"+line+"\n") {
			t.Errorf("the unit lacks %s", line)
		}
	}

	image := text(t, "deploy/Dockerfile")
	if of := found(text(t, "go.mod"), `(?m)^go (\d+\.\d+)`)[0]; !strings.Contains(image, "FROM golang:"+of+" ") {
		t.Errorf("the image is not built with Go %s, as go.mod asks", of)
	}
	var entry []string
	if err := json.Unmarshal([]byte(found(image, `(?m)^ENTRYPOINT (.*)$`)[0]), &entry); err != nil {
		t.Fatal(err)
	}
	alone := filepath.Join(t.TempDir(), "confman.json")
	for where, file := range map[string]string{"the image": found(image, `(?m)^RUN echo '(.*)' >/out/confman.json$`)[0], "the package": text(t, "deploy/package/confman.json")} {
		writeFile(t, alone, file)
		if cfg, err := loadConfig(alone, ""); err != nil || !cfg.generatesAdminKey {
			t.Errorf("%s has a configuration whose node makes no key: %v", where, err)
		}
	}

	type service struct {
		Command []string
		Build   map[string]string
		Pull    string `yaml:"pull_policy"`
		Restart string
		Volumes []string
		Grace   string `yaml:"stop_grace_period"`
		Ulimits struct{ Nofile int }
	}
	var compose struct{ Services map[string]service }
	readYAML(t, "deploy/compose.yaml", &compose)
	var prometheus struct {
		Scrape []struct {
			Static []struct{ Targets []string } `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	readYAML(t, "deploy/prometheus.yml", &prometheus)
	var addresses []string
	builds := 0
	for id, s := range compose.Services {
		if s.Build != nil {
			builds++
		} else if s.Pull != "never" {
			t.Errorf("service %s looks for the image in a registry", id)
		}
		for _, v := range s.Volumes {
			from, _, _ := strings.Cut(v, ":")
			if info, err := os.Stat(filepath.Join("deploy", from)); strings.HasPrefix(from, ".") && (err != nil || !info.IsDir()) {
				t.Errorf("service %s mounts %s, which is no directory: %v", id, from, err)
			}
		}
		cfg := starts("service "+id, slices.Concat(entry[1:], s.Command), "/data")
		if me := cfg.self(); me.Id != id || me.Address != id || len(cfg.Cluster.Nodes) != len(compose.Services) {
			t.Errorf("service %s is node %s at %s", id, me.Id, me.Address)
		}
		if grace, err := time.ParseDuration(s.Grace); err != nil || grace < cfg.requestTimeout()+10*time.Second {
			t.Errorf("service %s has %s to stop, which can take longer: %v", id, s.Grace, err)
		}
		if s.Restart != "unless-stopped" || !slices.Contains(s.Volumes, id+":/data") {
			t.Errorf("service %s is not started again with its data: %+v", id, s)
		}
		if s.Ulimits.Nofile < cfg.Limits.MaxConnections+reservedFiles {
			t.Errorf("service %s may open %d files, too few for Limits.MaxConnections", id, s.Ulimits.Nofile)
		}
		addresses = append(addresses, hostPort(cfg.self().Address, cfg.self().ApiPort))
	}
	if builds != 1 {
		t.Errorf("one image is built %d times", builds)
	}
	slices.Sort(addresses)
	same(t, "nodes that Prometheus asks", addresses, prometheus.Scrape[0].Static[0].Targets)
}

// TestConsoleModules: a module of the console imports only modules below it, in the order in which console.js names them.
func TestConsoleModules(t *testing.T) {
	t.Parallel()
	var modules []string
	for _, line := range regexp.MustCompile(`(?m)^//   (\w+\.js) `).FindAllStringSubmatch(text(t, "console/console.js"), -1) {
		modules = append(modules, line[1])
	}
	files, err := filepath.Glob("console/*.js")
	if err != nil || len(files) != len(modules) {
		t.Errorf("console.js names %q, and there are %q: %v", modules, files, err)
	}
	for i, name := range modules {
		for _, from := range regexp.MustCompile(`(?m)^import .* from './(.*)'$`).FindAllStringSubmatch(text(t, "console/"+name), -1) {
			if !slices.Contains(modules[i+1:], from[1]) {
				t.Errorf("%s imports %s, which is not below it", name, from[1])
			}
		}
	}
}

// TestProbes: the probes of deploy/kubernetes.yaml reach a node, with the change that the comment asks for also one with Tls, and the comment names each
// host at which clients and nodes find the API.
func TestProbes(t *testing.T) {
	t.Parallel()
	certFile, keyFile := writeCertificate(t, t.TempDir(), 1)
	tls := func(doc map[string]any) { doc["Tls"] = map[string]any{"Cert": certFile, "Key": keyFile} }
	file := text(t, "deploy/kubernetes.yaml")
	probe := regexp.MustCompile(`httpGet: \{path: (.*), port: api\}`)
	change := regexp.MustCompile(`write \{path: …, port: api, scheme: (HTTPS)\} in both probes`).FindStringSubmatch(file)
	if len(probe.FindAllString(file, -1)) != 2 || change == nil {
		t.Fatalf("the file has no two probes, or no comment at them")
	}

	insecure := &http.Client{Timeout: waitTimeout, Transport: &http.Transport{TLSClientConfig: &cryptotls.Config{InsecureSkipVerify: true}}} // as kubelet does it
	for scheme, edits := range map[string][]edit{"http": nil, strings.ToLower(change[1]): {tls}} {
		c := newCluster(t, 1, edits...)
		c.nodes[0].start()
		for _, m := range probe.FindAllStringSubmatch(file, -1) {
			eventually(t, waitTimeout, func() error {
				resp, err := insecure.Get(scheme + "://" + c.nodes[0].api + m[1])
				if err != nil {
					return err
				}
				resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					return fmt.Errorf("%s by %s: %s", m[1], scheme, resp.Status)
				}
				return nil
			})
		}
		c.nodes[0].kill()
	}

	_, names, _ := strings.Cut(file, "names for the certificate are ")
	names, _, _ = strings.Cut(names, ".\n")
	for _, name := range []string{"confman", "localhost", "confman-0.confman-nodes", "confman-1.confman-nodes", "confman-2.confman-nodes"} {
		if !regexp.MustCompile(`(^|[ ,#])` + regexp.QuoteMeta(name) + `([ ,]|$)`).MatchString(names) {
			t.Errorf("the certificate is to have the name %s, and the comment names %s", name, names)
		}
	}
}

// TestExternalSecrets asks a node what the manual's example has External Secrets ask, and makes of the answer what its webhook provider makes of it.
func TestExternalSecrets(t *testing.T) {
	t.Parallel()
	n := sharedCluster(t).forTest(t).nodes[0]
	const ns = "external-secrets"
	body := `{"GREETING":"hello","TEXT":"it's\nline 2","pool":20,"rate":0.5,"debug":false,"limits":{"max":1},"db/host":"10.0.0.7"}`
	n.request(t, "PATCH", "/api/v1/config/"+ns, body)

	var store struct {
		Kind string
		Spec struct {
			Provider struct {
				Webhook struct {
					URL     string
					Headers map[string]string
					Result  struct {
						JSONPath string `yaml:"jsonPath"`
					}
				}
			}
		}
	}
	_, example, _ := strings.Cut(text(t, "docs/install.md"), "```yaml\n")
	example, _, _ = strings.Cut(example, "```")
	for d := yaml.NewDecoder(strings.NewReader(example)); store.Kind != "SecretStore"; {
		if err := d.Decode(&store); err != nil {
			t.Fatal(err)
		}
	}
	fill := func(s string) string {
		var out bytes.Buffer
		data := map[string]any{"remoteRef": map[string]string{"key": ns}, "auth": map[string]string{"key": readerKey}}
		if err := template.Must(template.New("").Parse(s)).Execute(&out, data); err != nil {
			t.Fatal(err)
		}
		return out.String()
	}

	hook := store.Spec.Provider.Webhook
	a, err := do("GET", strings.Replace(fill(hook.URL), "http://confman:5000", n.url, 1), fill(hook.Headers["X-API-Key"]), "")
	if err != nil {
		t.Fatal(err)
	}
	var answer map[string]any // the path $ means all of it
	if err := json.Unmarshal(a.body, &answer); err != nil || hook.Result.JSONPath != "$" {
		t.Fatalf("%v, %v", a, err)
	}
	got := map[string]string{}
	for key, value := range answer {
		name := regexp.MustCompile(`[^-._a-zA-Z0-9]`).ReplaceAllString(key, "_")
		switch v := value.(type) {
		case string:
			got[name] = v
		case float64:
			got[name] = strconv.FormatFloat(v, 'f', -1, 64)
		default:
			b, err := json.Marshal(v)
			if err != nil {
				t.Fatal(err)
			}
			got[name] = string(b)
		}
	}
	want := map[string]string{"GREETING": "hello", "TEXT": "it's\nline 2", "pool": "20", "rate": "0.5", "debug": "false", "limits": `{"max":1}`, "db_host": "10.0.0.7"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the secret differs (-want +got):\n%s", diff)
	}
}
