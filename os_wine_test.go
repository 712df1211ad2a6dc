//go:build integration

// Tests of the Windows binary, under Wine.

package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A wineShell runs Windows programs in a directory that has confman.exe, and a copy named app.exe.
type wineShell struct{ *shell }

func newWineShell(t *testing.T, n *node) wineShell {
	requireTool(t, "wine")
	s := wineShell{newShell(t, adminKey, n)}
	build := exec.Command("go", "build", "-o", filepath.Join(s.dir, "confman.exe"), ".")
	build.Env = append(developerEnv, "GOOS=windows", "GOARCH=amd64")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v: %s", err, out)
	}
	s.env = append(s.env, "WINEPREFIX="+t.TempDir(), "WINEDEBUG=-all", "WINEDLLOVERRIDES=mscoree,mshtml=")
	t.Cleanup(func() { s.script("wineserver -k; wineserver -w").Run() })

	// Wine 8 lacks a library that every Go program needs, so build one that forwards the call.
	s.writeText("b.def", "LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng=advapi32.SystemFunction036\n")
	s.output(t, `cp confman.exe app.exe
		{ wineserver -p; wine wineboot; } >/dev/null 2>&1
		x86_64-w64-mingw32-as -o b.o /dev/null
		x86_64-w64-mingw32-ld -shared -e 0 -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" b.def b.o`)
	return s
}

func (s wineShell) script(text string) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", "umask 022\n"+text)
	cmd.Dir = s.dir
	cmd.Env = s.command().Env
	return cmd
}

// output runs a script that must succeed, and returns all that it prints.
func (s wineShell) output(t *testing.T, script string) string {
	t.Helper()
	out, err := s.script(script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func TestWine(t *testing.T) {
	optIn(t, "CONFMAN_WINE")
	n := startCluster(t, 1).nodes[0]
	s := newWineShell(t, n)
	s.output(t, `wine confman.exe set web AGE_RECIPIENTS="$(wine confman.exe -keygen age)"
		printf 'hunter2' | wine confman.exe set web -secret PASSWORD`)

	t.Run("pipes", func(t *testing.T) {
		if out := s.output(t, `wine cmd /c 'echo x | confman.exe set web -secret A'`); !strings.Contains(out, "space") {
			t.Errorf("got %q, want a warning", out)
		}
		s.output(t, `printf '\357\273\277x\r\n' | wine confman.exe set web -secret B`)
		if got := s.output(t, "wine confman.exe get web B"); got != "x" {
			t.Errorf("got %q, want x", got)
		}
	})

	t.Run("NUL", func(t *testing.T) {
		if out := s.output(t, "wine confman.exe export web -o NUL"); strings.Contains(out, "hunter2") {
			t.Errorf("got %q", out)
		}
	})

	t.Run("mask", func(t *testing.T) {
		s.writeText("leak.bat", "@echo out %PASSWORD%\r\n@echo err %PASSWORD%>&2\r\n@echo end\r\n@exit 3\r\n")
		s.output(t, `wine confman.exe set mask AGE_RECIPIENTS="$(wine confman.exe -keygen age)"
			printf 'hunter2' | wine confman.exe set mask -secret PASSWORD`)
		const command = "confman.exe run -once -mask mask -- cmd /c leak.bat"
		const run = "wine " + command
		s.writeText("both.bat", "@"+command+" 2>&1\r\n") // Wine turns the 2>&1 of sh into unrelated handles
		for script, want := range map[string]string{
			"wine cmd /c '" + command + " >both 2>&1' || echo $?; cat both": "3 out [secret] err [secret] end",
			"wine cmd /c both.bat | cat":                                    "out [secret] err [secret] end",
			"{ " + run + " | cat >out; } 2>&1 | cat >err; cat out":          "out [secret] end",
			"{ " + run + " | cat >out; } 2>&1 | cut -d: -f1":                "err [secret] confman",
		} {
			if got := strings.Join(strings.Fields(s.output(t, script)), " "); got != want {
				t.Errorf("%s: got %q, want %q", script, got, want)
			}
		}
	})

	t.Run("ACL", func(t *testing.T) { // Wine stores it as a mode, in which the group shares the owner's access
		for _, args := range []string{"export web -o f.json", "run -once -file f.json web", "backup f.json"} {
			write := "wine confman.exe " + args + " >/dev/null 2>&1; stat -c %A f.json\n"
			modes := strings.Fields(s.output(t, "rm -f f.json\n"+write+"echo >f.json; chmod 600 f.json\n"+write))
			if !strings.HasSuffix(modes[0], "r--") || !strings.HasSuffix(modes[1], "---") {
				t.Errorf("%s: got %q, want a new file to inherit, and an old one to stay private", args, modes)
			}
		}
	})

	// The application is another server, below a shell.
	app := newCluster(t, 1)
	app.configure(withConfig("Storage", "DataPath", "appdata"))
	s.writeText("app.json", text(t, app.config))
	const command = "app.exe -config app.json -node node1"
	waitForPort := func(t *testing.T, wantOpen bool) {
		eventually(t, waitTimeout, func() error {
			if _, _, err := app.nodes[0].status(); (err == nil) != wantOpen {
				return fmt.Errorf("got %v from the application", err)
			}
			return nil
		})
	}

	t.Run("killed supervisor", func(t *testing.T) {
		s.output(t, "wine confman.exe run -healthy 1s web -- cmd /c "+command+" >run.log 2>&1 &")
		waitForPort(t, true)
		n.put(t, "web", "LEVEL", "2")
		s.waitForText("run.log", "(?s)listening.*listening")
		s.output(t, "wine taskkill /F /IM confman.exe || true") // the second process may be gone already
		waitForPort(t, false)
	})

	t.Run("launcher", func(t *testing.T) {
		s.output(t, "wine confman.exe run -once web -- cmd /c start /b "+command+" >run.log 2>&1")
		waitForPort(t, true)
	})
}
