package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// underSystemd runs a shell script on a machine of its own, whose first process is the real systemd. It returns what was printed.
func underSystemd(t *testing.T, script string) string {
	t.Helper()
	if _, err := os.Stat("/lib/systemd/systemd"); err != nil || os.Getuid() != 0 {
		t.Skipf("this needs systemd and root: %v", err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	repository, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "script"), "exec >printed 2>&1\n"+script)

	// systemd needs a group of processes for itself. The kernel shows all groups in a file system, which is mounted for this script alone.
	group := fmt.Sprintf("mount -t cgroup2 none /mnt && group=/mnt/confman-test-%d", os.Getpid())
	enter := group + " && mkdir $group && echo $$ >$group/cgroup.procs"
	if out, err := exec.Command("unshare", "-m", "bash", "-c", enter+" && echo $$ >/mnt/cgroup.procs && rmdir $group").CombinedOutput(); err != nil {
		t.Skipf("this needs groups of processes: %v: %s", err, out)
	}
	t.Cleanup(func() {
		until(t, patience, func() error { // the processes that are left take a moment to end
			out, err := exec.Command("unshare", "-m", "bash", "-c", group+" && find $group -depth -type d -exec rmdir {} +").CombinedOutput()
			if err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	})

	boot := bareMachine + `
mount --make-rshared / # or services do not see what is mounted for them
mount -t cgroup2 none /sys/fs/cgroup
cp -L "$PROGRAM" /usr/bin/confman
rm -rf /etc/systemd/system/*
cd /etc/systemd/system
for name in sysinit basic shutdown sockets multi-user; do printf '[Unit]\nDefaultDependencies=no\n' >$name.target; done
printf '[Manager]\nDefaultEnvironment=CONFMAN_NODE=` + manualNode + `\n' >../system.conf
mkdir service.d
printf '[Service]\nStandardOutput=append:/run/%%p.log\nStandardError=inherit\n' >service.d/log.conf
cat >script.service <<END
[Unit]
SuccessAction=exit-force
FailureAction=exit-force
FailureActionExitStatus=1
[Service]
Type=oneshot
Environment=HOME=$HOME
WorkingDirectory=$HOME
ExecStart=/bin/bash -eu script
END
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system:/run/systemd/system /lib/systemd/systemd --unit=script.service`
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "-m", "bash", "-c", enter+` && exec unshare -C -m -n -u -p -f --kill-child --mount-proc bash -c "$BOOT"`)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "BOOT="+boot, "REPOSITORY="+repository, "PROGRAM="+exe)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.WaitDelay = 5 * time.Second
	out, err := cmd.CombinedOutput()
	printed, _ := os.ReadFile(filepath.Join(dir, "printed"))
	if err != nil {
		t.Fatalf("%v: %s\nthe script has printed: %s", err, out, printed)
	}
	return string(printed)
}

// TestRunSystemd: under systemd, too, no service notices confman run, and systemd does not notice when a change starts the service again.
func TestRunSystemd(t *testing.T) {
	long(t)
	t.Parallel()
	script := `trap 'set +x; tail -n 50 /run/*.log log; systemctl status --no-pager "*.service"' ERR
` + shopProgram + single
	for _, b := range blocks(t, "docs/run.md") {
		script += b.text
	}
	script += `
echo == the service of the manual has its settings, and gets new ones
until grep -q '^hello, the password has 32 characters' /run/shop.log; do sleep 0.1; done
confman set shop GREETING=again
until grep -q '^again, the password' /run/shop.log; do sleep 0.1; done
systemctl is-active shop

key=$(confman key add units)
confman set web LEVEL=0
program() { cat >/usr/bin/$1; chmod +x /usr/bin/$1; }
unit() {
	{ printf '[Service]\nExecStart=/usr/bin/confman run -splay 0s web -- /usr/bin/%s\nKillMode=mixed\n' $1; cat; } >/etc/systemd/system/$1.service
	printf 'Environment=CONFMAN_URL=http://127.0.0.1:5000 CONFMAN_KEY=%s HOME=/run/%s\n' $key $1 >>/etc/systemd/system/$1.service
}

# It says that it stops. If systemd heard that, it would end the service.
program says <<'END'
#!/bin/bash
trap 'systemd-notify STOPPING=1; exit' TERM
echo $LEVEL
systemd-notify --ready --status="level $LEVEL"
while :; do sleep 0.1; done
END
unit says <<'END'
Type=notify
TimeoutStopSec=3
END

# It takes longer to end than the watchdog has patience.
program slow <<'END'
#!/bin/bash
trap 'sleep 7; exit' TERM
echo $LEVEL
systemd-notify --ready
while :; do systemd-notify WATCHDOG=1; sleep 0.5; done
END
unit slow <<'END'
Type=notify
WatchdogSec=5
END

# It takes connections from a socket that systemd has opened.
program listens <<'END'
#!/usr/bin/python3
import os, socket
assert os.environ["LISTEN_PID"] == os.environ["SYSTEMD_EXEC_PID"] == str(os.getpid()) and "WATCHDOG_PID" not in os.environ
print(os.environ["LEVEL"], flush=True)
s = socket.socket(fileno=3)
while True:
    c, _ = s.accept()
    c.recv(1000)
    c.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + os.environ["LEVEL"].encode())
    c.close()
END
unit listens </dev/null
printf '[Socket]\nListenStream=127.0.0.1:8000\n' >/etc/systemd/system/listens.socket

systemctl daemon-reload
systemctl start says slow listens.socket
[ "$(curl -s http://127.0.0.1:8000)" = 0 ]
for level in {1..10}; do
	echo == change $level
	confman set web LEVEL=$level
	until [ "$(tail -qn 1 /run/says.log /run/slow.log /run/listens.log | grep -cx $level)" = 3 ]; do sleep 0.1; done
	[ "$(curl -s http://127.0.0.1:8000)" = $level ]
	systemctl is-active says slow listens listens.socket
done
[ "$(systemctl show -P NRestarts says slow listens | tr -d '\n')" = 000 ]
systemctl show -P StatusText says | grep -x 'level 10'

echo == a program that does not catch SIGTERM ends as without confman
unit alone </dev/null
sed 's,/usr/bin/confman run .* -- ,,' /etc/systemd/system/alone.service >/etc/systemd/system/bare.service
printf '#!/bin/sh\nexec sleep 600\n' | program alone
systemctl daemon-reload
systemctl start alone bare
until [ "$(pgrep -cx sleep)" -ge 2 ]; do sleep 0.1; done
systemctl stop alone bare
for name in alone bare; do systemctl show -p ActiveState -p Result -p ExecMainCode -p ExecMainStatus $name | sort >$name; done
diff bare alone
`
	out := underSystemd(t, script)
	if !strings.Contains(out, "== a program that does not catch SIGTERM") {
		t.Errorf("the script did not come to its end: %s", out)
	}
}
