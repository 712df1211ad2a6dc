//go:build integration

// A test that builds the image, and follows the manual's Docker commands with Podman.

package main

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

// containerGuide needs a container engine, so only TestManualDocker runs its sh blocks.
const containerGuide = "docs/containers.md"

// podmanScript defines docker as a Podman with its own storage, and enters a copy of the repository.
//
// No registry is reachable, so the image golang is a stand-in: an empty one, into which the build mounts
// this machine's /usr, Go and caches. Podman's default limits may exceed what even root can set.
const podmanScript = isolatedMachineScript + `
mkdir -p /etc/containers
cat >/etc/containers/storage.conf <<END
[storage]
driver = "overlay"
graphroot = "$PWD/storage"
runroot = "/run/containers/storage"
END
cat >/etc/containers/containers.conf <<END
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
[network]
network_backend = "netavark"
END
echo 127.0.0.1 localhost config.example.com >/etc/hosts
trap 'podman rm -af -t 0 >/dev/null' EXIT

mkdir -p golang/tmp
ln -s usr/bin usr/lib usr/lib64 golang/
tar -C golang -c . | podman import -q -c 'ENV PATH=/goroot/bin:/usr/bin' -c 'ENV GOMODCACHE=/modules' \
	-c 'ENV GOCACHE=/cache' -c 'ENV GOPROXY=off' - docker.io/library/golang:$GO_VERSION

awaitReady() { curl -sfk -o /dev/null --retry 120 --retry-delay 1 --retry-all-errors "$1/health/ready"; }
docker() {
	case "$*" in
	build*)
		podman build -q --network host -v /usr:/usr:ro -v "$GO_ROOT:/goroot:ro" -v "$GO_MODULES:/modules" \
			-v "$GO_CACHE:/cache" "${@:2}" ;;
	compose*) DOCKER_HOST=unix:///run/podman.sock docker-compose "${@:2}" ;;
	*) podman "$@" ;;
	esac
}
confman() {
	case "$*" in
	"login LINK") command confman login "$(grep -o 'http.*#key=[^[:space:]]*' ~/link)" ;;
	init*) script -qec "confman $*" /dev/null ;; # only a terminal gets the link
	*) command confman "$@" ;;
	esac
}
sudo() { "$@"; }

cp -r "$OLDPWD" clone
cd clone
`

// goLocations returns the shell variables that podmanScript needs. It fills the module cache, because the
// build has no network.
func goLocations(t *testing.T) string {
	t.Helper()
	installTool(t, ".", "go", "mod", "download")
	cmd := exec.Command("go", "env", "GOROOT", "GOMODCACHE", "GOCACHE")
	cmd.Env = developerEnv
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	dirs := strings.Split(string(out), "\n")
	version := found(text(t, "deploy/Dockerfile"), `FROM golang:(\S+)`)[0]
	return fmt.Sprintf("GO_ROOT=%q GO_MODULES=%q GO_CACHE=%q GO_VERSION=%q\n", dirs[0], dirs[1], dirs[2], version)
}

// A transcript is a sequence of blocks from the manual, and of the checks between them.
type transcript []manualBlock

// add appends a block of the manual. Its output counts only if the page shows some.
func (s *transcript) add(b manualBlock) {
	b.hidden = b.output == ""
	*s = append(*s, b)
}

// run appends a script that must succeed.
func (s *transcript) run(script string) { s.add(manualBlock{text: script + "\n"}) }

// keepLink makes a block save its output, so that "confman login LINK" finds the sign-in link in it.
func keepLink(b manualBlock) manualBlock {
	b.text = "{\n" + b.text + "} >~/link 2>&1 || { cat ~/link; exit 1; }\ncat ~/link\n"
	return b
}

// TestManualDocker installs a server, signs in, takes and tests a backup, and restores it. It then gives the
// server its own configuration, restores again, and starts the Compose file.
func TestManualDocker(t *testing.T) {
	optIn(t, "CONFMAN_LONG")
	for _, tool := range []string{"podman", "runc", "iptables", "docker-compose"} {
		requireTool(t, tool)
	}
	install := openGuide(t, "docs/install.md")
	install.skipTo("docker build")
	backups := openGuide(t, containerGuide)
	var s transcript

	s.add(install.take("docker build"))
	s.run("awaitReady 127.0.0.1:5000")
	s.add(keepLink(install.take("key add")))
	s.add(install.take("confman login"))
	s.run(`confman share -always '*' spare $(CONFMAN_AGE_KEY_FILE=spare.age confman -keygen age) -y
		echo hunter2 | confman set web -secret PASSWORD`)

	s.add(backups.take("confman backup"))
	s.run("confman set web GREETING=later")
	s.add(backups.take("confman-drill:/data"))
	s.run("awaitReady 127.0.0.1:5100")
	s.add(backups.take("secrets -decrypt"))
	s.add(backups.take("volume rm"))
	s.run(`[ "$(confman get web GREETING)" = later ]
		[ "$(docker volume ls -q)" = confman ]`)

	restore := []manualBlock{backups.take("-restore"), backups.take("docker run")}
	if len(backups.blocks) > 0 {
		t.Errorf("%s:%d is not run", backups.page, backups.blocks[0].line)
	}
	s.add(restore[0])
	s.add(restore[1])
	s.run(`awaitReady 127.0.0.1:5000
		[ "$(confman get web GREETING)" = hello ]
		crashed=$(docker inspect -f '{{.State.Pid}}' confman)
		kill -KILL $crashed
		while [ -e /proc/$crashed ]; do sleep 0.1; done
		awaitReady 127.0.0.1:5000`)

	// These blocks return to the first volume, which the restore must have left alone.
	s.add(keepLink(install.take("confman init")))
	s.add(install.take("/etc/confman"))
	s.run(`awaitReady https://127.0.0.1:5000
		confman login LINK
		[ "$(confman get web GREETING)" = later ]
		cd ~/clone`)

	withConfiguration := strings.NewReplacer("-v confman-restored:", "-v ~/confman-config:/etc/confman:ro -v confman-again:")
	for _, b := range restore {
		b.text = withConfiguration.Replace(b.text)
		s.add(b)
	}
	s.run(`awaitReady https://127.0.0.1:5000
		[ "$(confman get web GREETING)" = hello ]
		docker stop confman
		[ "$(docker inspect -f '{{.State.ExitCode}}' confman)" = 0 ]`)

	// Without the edit of the ID, the log must point at the data.
	s.run(`sed -i s/node1/config/ ~/confman-config/confman.json
		docker start confman
		awaitReady https://127.0.0.1:5000
		docker logs confman 2>&1 | grep level=WARN | grep -F /data/node1`)

	// Compose cannot build with Podman's API, and its limits replace those of podmanScript.
	up := strings.Replace(install.snippet("docker compose"), "--build", "--no-build", 1)
	s.run(`podman system service -t 0 unix:///run/podman.sock &
		until [ -S /run/podman.sock ]; do sleep 0.1; done
		sed -i 's/nofile: .*/{nofile: 1024, nproc: 1024}/' deploy/compose.yaml
		export CONFMAN_URL=http://127.0.0.1:5010,http://127.0.0.1:5020,http://127.0.0.1:5030 CONFMAN_KEY=confman_demo_admin
		awaitCluster() { for port in 5010 5020 5030; do awaitReady 127.0.0.1:$port; done; }
		` + up + `
		awaitCluster
		docker compose -f deploy/compose.yaml kill node1
		confman set web GREETING=composed
		docker compose -f deploy/compose.yaml down
		` + up + `
		awaitCluster
		[ "$(confman get web GREETING)" = composed ]`)
	if len(install.blocks) > 0 {
		t.Errorf("%s:%d is not run", install.page, install.blocks[0].line)
	}

	outputs := runBlocks(t, s, goLocations(t)+podmanScript)
	checkBlockOutputs(t, "docs/install.md or "+containerGuide, s, outputs)
}
