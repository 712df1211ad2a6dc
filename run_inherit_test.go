// Tests of the settings that collide with an inherited variable.

package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestRunNamesOverriddenVariables checks that settings win, and that only a terminal is told.
func TestRunNamesOverriddenVariables(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-overridden"
	s := newShell(t, adminKey, n)
	s.mustRun("set", ns, "LEVEL=stored", "EQUAL=1", "ONLY_STORED=1")
	s.env = append(s.env, "LEVEL=mine", "EQUAL=1", "ONLY_INHERITED=1")
	for _, test := range []struct{ flags, command, want string }{
		{"-once", "printenv LEVEL", "LEVEL stored"},
		{"", "printenv LEVEL", "LEVEL stored"},
		{"-once", "true", "LEVEL"},
		{"-once", "env LEVEL=mine printenv LEVEL", "mine"},
		{"-once", "env OTHER=1 true LEVEL=x", "LEVEL"},
		{"-once -file out.json", "printenv LEVEL", "mine"},
	} {
		line := fmt.Sprintf("run %s %s -- %s", test.flags, ns, test.command)
		out := s.wantInTerminal(0, "", nil, strings.Fields(line)...)
		if got := strings.Join(found(out, `(LEVEL|EQUAL|ONLY_\w+|stored|mine)`), " "); got != test.want {
			t.Errorf("%s: got %q, want only %s", line, out, test.want)
		}
	}
	if got := s.mustRun("run", "-once", ns, "--", "printenv", "LEVEL"); got != "stored\n" {
		t.Errorf("without a terminal: got %q, want the setting", got)
	}
}

// TestJobKeepsDestination checks for which inherited variables a job refuses to start.
func TestJobKeepsDestination(t *testing.T) {
	t.Parallel()
	n, ns := sharedNode(t), "run-destination"
	n.patch(t, ns, `{"DATABASE_URL":"postgres://db/shop","PGDATABASE":"shop","DB":"shop","MONGO_DB_NAME":"shop","PGHOST":"db",
		"QUEUE":"amqp://mq","STORE":"memory","HOST":"0.0.0.0","PORT":"80","DBUS_LEVEL":"1","HOSTNAME":"web","Db/Name":"shop"}`)
	home := newShell(t, adminKey, n)
	with := func(variable string) *shell {
		return &shell{tb: t, dir: home.dir, env: slices.Concat(home.env, []string{variable})}
	}

	for variable, isRefused := range map[string]bool{
		"DATABASE_URL=postgres://localhost/test": true, "PGDATABASE=test": true, "DB=test": true, "MONGO_DB_NAME=test": true,
		"PGHOST=localhost": true, "QUEUE=memory": true, "STORE=redis://localhost": true,

		"DATABASE_URL=postgres://db/shop": false, "DATABASE_URL=": false, "DB_OTHER=test": false,
		"HOST=localhost": false, "PORT=8080": false, "DBUS_LEVEL=2": false, "HOSTNAME=laptop": false,
	} {
		name, value, _ := strings.Cut(variable, "=")
		code, stdout, stderr := with(variable).run("", "run", "-once", ns, "--", "echo", "started")
		hasBothWays := strings.Contains(stderr, "env "+name+"=") && strings.Contains(stderr, "unset")
		switch {
		case !isRefused && (code != 0 || stderr != ""):
			t.Errorf("%s: got exit code %d, %q; want a quiet start", variable, code, stderr)
		case isRefused && (code != 1 || stdout != "" || !hasBothWays || strings.Contains(stderr, value)):
			t.Errorf("%s: got exit code %d, %q, %q; want a refusal that quotes no value", variable, code, stdout, stderr)
		}
	}

	s := with("DB=test")
	s.wantExit(1, "", "run "+ns+" -- true", "DB")
	s.wantExit(1, "", "run -once -mask -file PORT=port "+ns+" -- true", "DB")
	if fileExists(filepath.Join(s.dir, "port")) {
		t.Error("a job that did not start has written its file")
	}
	with("Db__Name=test").wantExit(1, "", "run -once -env dotnet "+ns+" -- true", "Db__Name")
	for line, want := range map[string]string{
		"-once NS -- env DB=test printenv DB":    "test",
		"-once -file out.json NS -- printenv DB": "test",
		"-healthy 0s NS -- printenv DB":          "shop",
	} {
		if got := s.wantExit(0, "", "run "+strings.Replace(line, "NS", ns, 1)); got != want+"\n" {
			t.Errorf("%s: got %q, want %s", line, got, want)
		}
	}

	// An inner run replaces the settings of the outer ones, however many, but not what a script between them sets.
	n.patch(t, ns+"-outer", `{"DB":"outer","QUEUE":"memory"}`)
	n.put(t, ns+"-middle", "LEVEL", "1")
	many := map[string]string{"DB": "outer"}
	for i := range 500 {
		many[fmt.Sprintf("SHARD_%d_HOST", i)] = "db"
	}
	n.patch(t, ns+"-many", string(marshalInTx(many)))
	nest := func(layer string) string { return "run -once " + ns + layer + " -- " + executable(t) + " " }
	inner := "run -once " + ns + " -- printenv DB QUEUE"
	for _, outer := range []string{nest("-outer"), nest("-outer") + nest("-middle"), nest("-many") + nest("-middle")} {
		if got := home.wantExit(0, "", outer+inner); got != "shop\namqp://mq\n" {
			t.Errorf("%s: got %q, want the inner settings", outer, got)
		}
	}
	for _, name := range []string{"PGHOST", "DB"} {
		home.wantExit(1, "", "run -once "+ns+"-outer -- env "+name+"=mine "+executable(t)+" "+inner, name)
	}
}
