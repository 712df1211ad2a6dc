//go:build integration

// Tests of restarts with the servers that people run.

package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A realServer serves $LEVEL from a directory. For the path /slow, it first creates the file begun
// there, and waits until the file finish is a second old.
type realServer struct {
	args    []string // of "confman run"
	set     func(level string)
	request func(path string) (string, error)
}

const slowWSGI = `import os, time
def app(env, respond):
    if env["PATH_INFO"] == "/slow":
        open("begun", "w").close()
        while not os.path.exists("finish"): time.sleep(0.05)
        time.sleep(1)
    respond("200 OK", [])
    return [os.environ["LEVEL"].encode()]
`

const slowPHP = `<?php
if ($_SERVER["REQUEST_URI"] == "/slow") {
    touch("begun");
    while (!file_exists("finish")) usleep(50000);
    for ($i = 0; $i < 20; $i++) usleep(50000);
}
echo getenv("LEVEL");
`

func httpBody(url string) (string, error) {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitTimeout}
	resp, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

func fastCGIBody(addr, script, path string) (string, error) {
	cmd := exec.Command("cgi-fcgi", "-bind", "-connect", addr)
	cmd.Env = []string{"REQUEST_METHOD=GET", "REQUEST_URI=" + path, "SCRIPT_FILENAME=" + script}
	out, err := cmd.Output()
	_, body, _ := strings.Cut(string(out), "\r\n\r\n")
	return body, err
}

func fpmConfig(dir, addr string) string {
	return "[global]\nerror_log = " + dir + "/log\nprocess_control_timeout = 10m\n" +
		"[www]\nlisten = " + addr + "\npm = static\npm.max_children = 2\nclear_env = no\n"
}

// newRealServer returns one of the servers of TestRestartKeepsRequest, configured as the manual says.
func newRealServer(t *testing.T, name string, n *node, ns, dir string) realServer {
	addr := fmt.Sprint("127.0.0.1:", freePort(t))
	server := realServer{
		set:     func(level string) { n.put(t, ns, "LEVEL", level) },
		request: func(path string) (string, error) { return httpBody("http://" + addr + path) },
	}
	switch name {
	case "gunicorn", "script":
		writeFile(t, filepath.Join(dir, "app.py"), slowWSGI)
		command := []string{requireTool(t, "gunicorn"), "--chdir", dir, "--bind", addr, "--graceful-timeout", "600", "--timeout", "600", "app:app"}
		if name == "script" {
			command = append([]string{"sh", "-c", `"$@"; echo stopped`, "sh"}, command...)
		}
		server.args = append([]string{ns, "--"}, command...)

	case "php-fpm":
		script, config := filepath.Join(dir, "app.php"), filepath.Join(dir, "fpm.conf")
		writeFile(t, script, slowPHP)
		writeFile(t, config, fpmConfig(dir, addr))
		server.args = []string{"-stop-signal", "QUIT", ns, "--", requireTool(t, "php-fpm"), "-n", "-F", "-R", "-y", config}
		requireTool(t, "cgi-fcgi")
		server.request = func(path string) (string, error) { return fastCGIBody(addr, script, path) }

	case "nginx":
		backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				writeFile(t, filepath.Join(dir, "begun"), "")
				for !fileExists(filepath.Join(dir, "finish")) && r.Context().Err() == nil {
					time.Sleep(50 * time.Millisecond)
				}
				time.Sleep(time.Second)
			}
			fmt.Fprint(w, r.Header.Get("Level"))
		}))
		t.Cleanup(backend.Close)
		config := filepath.Join(dir, "nginx.conf")
		server.args = []string{"-stop-signal", "QUIT", "-file", "nginx.conf=" + config, ns, "--", requireTool(t, "nginx"), "-c", config}
		server.set = func(level string) {
			n.put(t, ns, "nginx.conf", fmt.Sprintf(`daemon off; pid %[1]s/pid; error_log stderr; events {}
				http {
					access_log off; client_body_temp_path %[1]s/b; proxy_temp_path %[1]s/p;
					fastcgi_temp_path %[1]s/f; uwsgi_temp_path %[1]s/u; scgi_temp_path %[1]s/s;
					server { listen %s; location / { proxy_pass %s; proxy_set_header Level %s; } }
				}`, dir, addr, backend.URL, level))
		}
	}
	return server
}

// TestRestartKeepsRequest changes a setting during a slow request. That must complete, and the next
// must see the new value.
func TestRestartKeepsRequest(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"nginx", "php-fpm", "gunicorn", "script"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := sharedNode(t)
			ns := "restart-" + name
			dir := t.TempDir()
			server := newRealServer(t, name, n, ns, dir)
			waitForLevel := func(want string) {
				t.Helper()
				eventually(t, waitTimeout, func() error {
					if got, err := server.request("/"); got != want {
						return fmt.Errorf("got %q (%v), want %q", got, err, want)
					}
					return nil
				})
			}
			server.set("one")
			svc := newShell(t, adminKey, n).startDetached(append([]string{"-rolling", "-healthy", "1s", "-kill", "10m"}, server.args...)...)
			finish := func() { writeFile(t, filepath.Join(dir, "finish"), "") }
			t.Cleanup(finish)
			waitForLevel("one")
			n.waitForRollout(t, ns, rolloutComplete, 1)

			slow := make(chan string, 1)
			go func() { slow <- fmt.Sprint(server.request("/slow")) }()
			eventually(t, waitTimeout, func() error {
				if !fileExists(filepath.Join(dir, "begun")) {
					return fmt.Errorf("the request has not begun")
				}
				return nil
			})
			server.set("two")
			svc.waitForStderr("restarting the application")
			finish()
			if got := <-slow; got != fmt.Sprint("one", nil) {
				t.Errorf("the slow request got %q, want the old value", got)
			}
			waitForLevel("two")
		})
	}
}

// TestSuggestedProbe runs the curl command that a failed probe suggests against a server that, like
// Django, checks the host name and then redirects to HTTPS. Only a healthy view may pass.
func TestSuggestedProbe(t *testing.T) {
	t.Parallel()
	requireTool(t, "curl")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Host != "PUBLIC-NAME":
			w.WriteHeader(http.StatusBadRequest)
		case r.Header.Get("X-Forwarded-Proto") != "https", r.URL.Path == "/redirects":
			http.Redirect(w, r, "/healthy", http.StatusMovedPermanently)
		case r.URL.Path == "/broken":
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer server.Close()
	for path, want := range map[string]bool{"/healthy": true, "/broken": false, "/redirects": false} {
		failure, _ := errors.AsType[curableError](probeURL(t.Context(), server.URL+path))
		command := strings.Split(failure.advice(server.URL+path), "'")[1]
		if err := exec.Command("sh", "-c", command).Run(); (err == nil) != want {
			t.Errorf("%s: got %v, want success: %t", command, err, want)
		}
	}
}
