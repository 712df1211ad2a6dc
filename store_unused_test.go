// Tests of machines on which the package's server has run before they get the cluster's file.
// main_blank_test.go has those that need systemd.

package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// A machine runs a node as the service does: from one configuration file, and without -node.
type machine struct {
	*node
	file, dataPath string
	packageText    string // the package's file, with a port of its own in place of 127.0.0.1
	clusterText    string
	packaged       *node // where the package's server responds

	runsCluster bool // the process has started with the cluster's file
	outputSize  int  // of the earlier processes
}

// newMachines puts each node of a cluster on a blank machine.
func newMachines(t *testing.T, c *cluster) (machines []*machine) {
	t.Helper()
	c.writeNodeConfigs(func(n *node, doc map[string]any) { withConfig("Cluster", "NodeId", n.id)(doc) })
	for _, n := range c.nodes {
		m := &machine{node: n, file: n.args[1], dataPath: filepath.Join(c.dir, "disk of "+n.id)}
		m.clusterText = text(t, m.file)
		port := freePort(t)
		ports := strings.NewReplacer("5000", fmt.Sprint(port), "5001", fmt.Sprint(freePort(t)))
		m.packageText = ports.Replace(text(t, "deploy/package/confman.json"))
		m.packaged = &node{id: "the package's server", url: fmt.Sprint("http://127.0.0.1:", port)}
		n.args = []string{"-config", m.file, "-data", m.dataPath}
		n.data = filepath.Join(m.dataPath, n.id)
		m.wipe()
		machines = append(machines, m)
	}
	return machines
}

// packageDir returns the path of a file in the directory of the package's server.
func (m *machine) packageDir(name string) string { return filepath.Join(m.dataPath, "node1", name) }

// install starts the service. Like the package, it keeps a configuration file that is already there.
func (m *machine) install() {
	if !fileExists(m.file) {
		writeFile(m.tb, m.file, m.packageText)
	}
	m.restart()
}

// packageTextWithKey returns the package's file with an API key added.
func (m *machine) packageTextWithKey() string {
	auth := `{"Auth": {"ApiKeys": [{"Key": "` + adminKey + `", "Name": "operators", "Role": "admin"}]},`
	return strings.Replace(m.packageText, "{", auth, 1)
}

func (m *machine) copyClusterFile() { writeFile(m.tb, m.file, m.clusterText) }

func (m *machine) restart() {
	m.kill()
	m.runsCluster = text(m.tb, m.file) == m.clusterText
	m.outputSize = len(textIfExists(m.out))
	m.start()
}

// awaitStart waits until the process has opened its data or has exited, and reports whether it runs.
func (m *machine) awaitStart() bool {
	m.tb.Helper()
	eventually(m.tb, waitTimeout, func() error {
		if m.running() && len(textIfExists(m.out)) == m.outputSize {
			return fmt.Errorf("%s is still starting", m.id)
		}
		return nil
	})
	return m.running()
}

func (m *machine) awaitPackageServer() {
	m.tb.Helper()
	eventually(m.tb, waitTimeout, m.packaged.checkReady)
	m.awaitStart()
}

// failPower makes it look as if the machine has rebooted without stopping its server.
func (m *machine) failPower() {
	m.kill()
	for _, marker := range globIn(m.dataPath, "*/state.mark") {
		if text(m.tb, marker) != markerClean {
			writeFile(m.tb, marker, "an earlier boot\n")
		}
	}
}

// wipe replaces the machine with a blank one.
func (m *machine) wipe() {
	m.kill()
	removeAll(m.tb, m.dataPath, m.file)
}

func removeAll(tb testing.TB, paths ...string) {
	tb.Helper()
	for _, path := range paths {
		if err := os.RemoveAll(path); err != nil {
			tb.Fatal(err)
		}
	}
}

func (m *machine) generatedKey() string {
	return strings.TrimSpace(text(m.tb, m.packageDir(adminKeyFile)))
}

// storeValue writes a setting to the package's server.
func (m *machine) storeValue(value string) {
	m.tb.Helper()
	m.awaitPackageServer()
	// After a reload, the server has the cluster's API keys.
	for _, key := range []string{strings.TrimSpace(textIfExists(m.packageDir(adminKeyFile))), adminKey} {
		resp, err := do("PUT", m.packaged.url+keyPath("mine", "k"), key, `{"value":"`+value+`"}`)
		if err == nil && resp.status < 300 {
			return
		}
	}
	m.tb.Fatalf("cannot write to the package's server on %s", m.id)
}

// localShell returns a shell in whose directory the machine's server seems to have been started.
func (m *machine) localShell(t *testing.T) *shell {
	t.Helper()
	s := newHomeShell(t)
	if err := os.Symlink(m.dataPath, filepath.Join(s.dir, "data")); err != nil {
		t.Fatal(err)
	}
	return s
}

// runInit runs init without TLS on the machine's file, and returns the first API key.
func (m *machine) runInit(t *testing.T, addresses string) string {
	t.Helper()
	s := m.localShell(t)
	s.writeText(configFileName, text(t, m.file))
	key := s.wantExit(0, "", "init -http "+addresses)
	writeFile(t, m.file, text(t, filepath.Join(s.dir, configFileName)))
	return strings.TrimSpace(key)
}

// runOnce runs the service's command with more arguments.
func (m *machine) runOnce(args ...string) (code int, stderr string) {
	m.tb.Helper()
	code, _, stderr = runNode(m.tb, m.tb.TempDir(), append(args, m.args...)...)
	return code, stderr
}

// wantSalvaged checks that the stopped server's directory, by the given ID, still holds a value.
func (m *machine) wantSalvaged(id, value string) {
	m.tb.Helper()
	backup := filepath.Join(m.tb.TempDir(), "backup")
	if code, stderr := m.runOnce("-node", id, "-salvage", backup); code != 0 || !strings.Contains(text(m.tb, backup), value) {
		m.tb.Errorf("the directory %s on the machine of %s has lost %q: %s", id, m.id, value, stderr)
	}
}

// identityIn returns the random number of a node's directory, or 0 if it has none.
func identityIn(dir string) uint64 {
	var d dirIdentity
	json.Unmarshal([]byte(textIfExists(filepath.Join(dir, identityFile))), &d.file)
	return d.file.Number
}

func textIfExists(path string) string {
	b, _ := os.ReadFile(path)
	return string(b)
}

// newUnusedMachine returns the first machine of a cluster with Join, on which the package's server runs.
func newUnusedMachine(t *testing.T) *machine {
	t.Helper()
	m := newMachines(t, newCluster(t, 3, withConfig("Cluster", "Join", true)))[0]
	m.install()
	m.awaitPackageServer()
	return m
}

// TestUnusedDataIsDiscarded checks that node1 waits for its cluster, whatever has happened to the package's
// server before.
func TestUnusedDataIsDiscarded(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*machine){
		"clean stop":    func(m *machine) { m.stop() },
		"power failure": (*machine).failPower,
		"refused write": func(m *machine) {
			m.localShell(t).wantExit(1, "", "key rm nobody", "nobody")
			if resp := mustDo(t, "DELETE", m.packaged.url+keyPath("app", "missing"), readDirStatus(m.packageDir(""), nil).key, ""); resp.status != http.StatusNotFound {
				t.Errorf("got %v, want a 404 from the state machine", resp)
			}
		},
		"reload": func(m *machine) {
			m.copyClusterFile()
			m.reload()
		},
		"reload of a single server's file": func(m *machine) {
			writeFile(t, m.file, strings.Replace(m.packageTextWithKey(), "127.0.0.1", "10.0.1.10", 1))
			m.reload()
		},
		"reload of a file with the same node": func(m *machine) {
			writeFile(t, m.file, m.packageTextWithKey())
			m.reload()
		},
		"deleted admin key": func(m *machine) { removeAll(t, m.packageDir(adminKeyFile)) },
		"killed while discarding": func(m *machine) {
			m.kill()
			writeFile(t, m.packageDir("raft.db"), "")
			removeAll(t, m.packageDir("state.mark"))
		},
	} {
		t.Log(name)
		m := newUnusedMachine(t)
		before := identityIn(m.data)
		prepare(m)
		m.copyClusterFile()
		m.restart()
		m.awaitStart()
		if identityIn(m.data) == before {
			t.Fatalf("%s: the directory was kept", name)
		}
		m.waitForStatus(t, http.StatusServiceUnavailable, "-join")
		if address := text(t, m.packageDir(addressFile)); address != "" {
			t.Errorf("%s: the directory still has the address %q of an unconfigured server", name, address)
		}
		m.kill()
	}
}

// TestUsedDataIsKept checks each reason for which the directory of the package's server counts as data.
func TestUsedDataIsKept(t *testing.T) {
	t.Parallel()
	const value = "the only copy"
	for name, prepare := range map[string]func(*machine){
		"only the log has the change": func(m *machine) {
			m.storeValue(value)
			m.failPower()
		},
		"the store has not applied the change": func(m *machine) {
			m.kill()
			unusedStore := text(t, m.packageDir("state.db"))
			m.restart()
			m.storeValue(value)
			m.kill()
			writeFile(t, m.packageDir("state.db"), unusedStore)
		},
		"only the store has the change": func(m *machine) {
			m.kill()
			unusedLog := text(t, m.packageDir("raft.db"))
			m.restart()
			m.storeValue(value)
			m.stop()
			writeFile(t, m.packageDir("raft.db"), unusedLog)
		},
		"only a snapshot has the change": func(m *machine) {
			source := startCluster(t, 1).nodes[0]
			source.put(t, "mine", "k", value)
			m.kill()
			if code, stderr := m.runOnce("-restore", source.backup(t, "").file); code != 0 {
				t.Fatal(stderr)
			}
		},
	} {
		t.Log(name)
		m := newUnusedMachine(t)
		prepare(m)
		before := identityIn(m.data)
		m.copyClusterFile()
		m.restart()
		m.awaitStart()
		m.kill()
		if identityIn(m.data) != before {
			t.Errorf("%s: the directory was discarded", name)
		}
		if name == "only the store has the change" { // salvage refuses a log that ends early
			if !strings.Contains(text(t, m.packageDir("state.db")), value) {
				t.Errorf("%s: state.db has lost it", name)
			}
			continue
		}
		m.wantSalvaged("node1", value)
	}
}

// TestUnusedServerIsKept checks the starts that continue with a directory in which nothing is stored.
func TestUnusedServerIsKept(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*machine){
		"the package's file": func(*machine) {},
		"a file that lists its admin key": func(m *machine) {
			writeFile(t, m.file, strings.Replace(m.clusterText, adminKey, configDigest(m.generatedKey()), 1))
		},
		"init, and a reload": func(m *machine) {
			m.runInit(t, "127.0.0.1 127.0.0.2")
			m.reload()
		},
	} {
		m := newUnusedMachine(t)
		before := identityIn(m.data)
		prepare(m)
		m.restart()
		if !m.awaitStart() || identityIn(m.data) != before {
			t.Errorf("%s: the server has not continued with its directory", name)
		}
		m.kill()
	}
}

// TestMemberIsKept reinstalls a machine over the volume of a member. Its cluster has stored nothing, but the
// directory holds that member's vote.
func TestMemberIsKept(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, fastElections)
	machines := newMachines(t, c)
	for _, m := range machines {
		m.copyClusterFile()
		m.install()
	}
	c.waitReady()
	machines[1].kill()

	m := machines[0]
	before := identityIn(m.data)
	for _, file := range []string{m.packageText, m.clusterText} {
		writeFile(t, m.file, file)
		m.restart()
		m.awaitStart()
	}
	m.kill()
	if identityIn(m.data) != before {
		t.Error("the directory was discarded")
	}
}

// TestReloadRetiresAdminKey checks that local commands stop using a generated admin key once a reload has
// replaced it on a server with data. The cluster's file must still find the directory unconfigured, or a
// machine with that node's hostname would stay node1.
func TestReloadRetiresAdminKey(t *testing.T) {
	t.Parallel()
	m := newUnusedMachine(t)
	m.storeValue("mine")
	m.copyClusterFile()
	m.reload()
	if !readDirStatus(m.data, nil).ranUnconfigured() {
		t.Error("a reload of the cluster's file has made the directory that of the cluster's node1")
	}

	writeFile(t, m.file, m.packageTextWithKey())
	m.reload()
	if local, err := findLocalServer(m.dataPath); local.key != "" || err != nil {
		t.Errorf("got the local server at %q (%v), want none", local.url, err)
	}
	m.kill()
}

// TestReloadDeletesAdminKey adds the first API key to the file of a server that has stored nothing.
// Local commands must use the generated admin key while it is valid, and the user's login
// afterwards.
func TestReloadDeletesAdminKey(t *testing.T) {
	t.Parallel()
	m := newUnusedMachine(t)
	s := m.localShell(t)
	address := text(t, m.packageDir(addressFile))
	writeFile(t, m.file, strings.Replace(m.packageTextWithKey(), adminKey, m.generatedKey(), 1))
	m.reload()
	s.wantExit(0, "", "ls")

	writeFile(t, m.file, m.packageTextWithKey())
	m.reload()
	s.mustRun("login", m.packaged.url+"/#key="+adminKey)
	s.wantExit(0, "", "ls")
	if fileExists(m.packageDir(adminKeyFile)) || text(t, m.packageDir(addressFile)) != address {
		t.Errorf("got the files %q, want %s unchanged and no %s", globIn(m.data, "*"), addressFile, adminKeyFile)
	}

	// Without API keys in its file, the server generates another one.
	s.mustRun("logout")
	writeFile(t, m.file, m.packageText)
	m.reload()
	s.wantExit(0, "", "ls")
	m.kill()
}

// TestSingleServerWithoutVolume sets up one server as docs/first-week.md does, starts it without
// its data, and restores a backup.
func TestSingleServerWithoutVolume(t *testing.T) {
	t.Parallel()
	m := newUnusedMachine(t)
	s := newShell(t, m.runInit(t, "127.0.0.1"), m.packaged)
	m.restart()
	m.awaitPackageServer()
	s.mustRun("set", "app", "K=v")
	s.mustRun("backup", "confman.backup")

	m.kill()
	removeAll(t, m.dataPath)
	m.restart()
	eventually(t, waitTimeout, func() error {
		code, status, err := m.packaged.status()
		if code == http.StatusOK {
			t.Fatal("the server is ready without its data")
		}
		if !strings.Contains(status.Reason, "Cluster.Join") {
			return fmt.Errorf("got %+v (%v), want a reason that names Cluster.Join", status, err)
		}
		return nil
	})
	s.waitForStatusOutput(1, `^node1 .*Cluster\.Join`)

	m.kill()
	removeAll(t, m.data)
	if code, stderr := m.runOnce("-restore", filepath.Join(s.dir, "confman.backup")); code != 0 {
		t.Fatal(stderr)
	}
	m.restart()
	m.awaitPackageServer()
	mustContain(t, s.mustRun("get", "app"), "K=v")
	m.kill()
}

// TestRestoreOverUnusedData checks that -restore takes the directory of the package's server for an empty one.
func TestRestoreOverUnusedData(t *testing.T) {
	t.Parallel()
	source := startCluster(t, 1).nodes[0]
	source.put(t, "app", "k", "from the backup")
	backup := source.backup(t, "").file

	for name, tc := range map[string]struct {
		prepare func(*machine)
		keeps   string // a file that must stay, in which case the restore fails
	}{
		"the package's file":   {prepare: func(*machine) {}},
		"the cluster's file":   {prepare: (*machine).copyClusterFile},
		"init, but no restart": {prepare: func(m *machine) { m.runInit(t, "127.0.0.1") }},
		"killed before it bootstrapped": {prepare: func(m *machine) {
			removeAll(t, m.packageDir("state.db"))
			writeFile(t, m.packageDir("raft.db"), "")
		}},
		"killed while writing files": {prepare: func(m *machine) {
			for _, name := range []string{addressFile, adminKeyFile, "state.mark", usageFile} {
				writeFile(t, m.packageDir(stagedPrefix(name)+"1"), "")
			}
		}},
		"an issuer's keys from a reload": {prepare: func(m *machine) {
			if err := os.Mkdir(m.packageDir(issuersDir), 0o700); err != nil {
				t.Fatal(err)
			}
		}},
		"a change": {keeps: "raft.db", prepare: func(m *machine) {
			m.restart()
			m.storeValue("mine")
			m.failPower()
		}},
		"a user's file": {keeps: "notes", prepare: func(m *machine) { writeFile(t, m.packageDir("notes"), "mine") }},
	} {
		m := newUnusedMachine(t)
		m.kill()
		tc.prepare(m)
		code, stderr := m.runOnce("-restore", backup)
		switch {
		case tc.keeps == "" && code == 0:
			m.wantSalvaged("node1", "from the backup")
		case tc.keeps == "":
			t.Errorf("%s: %s", name, stderr)
		case code != 1 || !strings.Contains(text(t, m.packageDir(tc.keeps)), "mine"):
			t.Errorf("%s: got exit code %d, want 1 and %s unchanged: %s", name, code, tc.keeps, stderr)
		}
	}
}

// TestEveryNodeIsEmpty rebuilds all machines of a cluster with Join, and then follows the advice in the
// status to form a new one.
func TestEveryNodeIsEmpty(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, fastElections, withConfig("Cluster", "Join", true))
	machines := newMachines(t, c)
	for _, m := range machines {
		m.install()
		m.awaitPackageServer()
		m.copyClusterFile()
		m.restart()
	}
	operator := newShell(t, adminKey, c.nodes[0])
	operator.waitForStatusOutput(1, `^node1 .*every node is empty.*Cluster\.Join`, `^node3 .*every node is empty`)
	if _, _, stderr := operator.run("", "status"); strings.Contains(stderr, "-salvage") {
		t.Errorf("got advice to salvage an empty node: %s", stderr)
	}

	for _, m := range machines {
		writeFile(t, m.file, strings.Replace(m.clusterText, `"Join":true`, `"Join":false`, 1))
		m.restart()
	}
	operator.waitForStatusOutput(0, `^node1 .* ok$`, `^node2 .* ok$`, `^node3 .* ok$`)
}

// TestBlankMachineModel rebuilds the machines of a cluster in random orders.
func TestBlankMachineModel(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	rng := seededRand(t)
	for round := range slowRounds(8, 100) {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			w := newRebuildModel(t, rng)
			for range 40 {
				w.step()
				w.check()
			}
			w.finish()
		})
	}
}

const clusterValue = "the cluster's value"

// A rebuildModel holds what has really happened to the machines of a cluster.
type rebuildModel struct {
	t        *testing.T
	rng      *rand.Rand
	cluster  *cluster
	machines []*machine
	spared   []*machine // are never wiped

	isInstalled map[*machine]bool
	changes     map[string]storedChange // by directory

	// hasTwoHistories is set once node1 has run the cluster's file on a leftover with a change.
	hasTwoHistories bool
}

// A storedChange is a value that a directory holds.
type storedChange struct {
	machine  *machine
	value    string
	identity uint64
}

func newRebuildModel(t *testing.T, rng *rand.Rand) *rebuildModel {
	c := newCluster(t, 3, fastElections)
	w := &rebuildModel{t: t, rng: rng, cluster: c, machines: newMachines(t, c)}
	w.isInstalled = map[*machine]bool{}
	w.changes = map[string]storedChange{}
	for _, m := range w.machines {
		m.copyClusterFile()
		w.install(m)
	}
	c.waitReady()
	c.nodes[0].put(t, "app", "k", clusterValue)
	c.converge()
	for _, m := range w.machines {
		w.changes[m.data] = storedChange{m, clusterValue, identityIn(m.data)}
	}

	w.spared = [][]*machine{nil, w.machines[:1], w.machines[1:], w.machines[2:]}[rng.IntN(4)]
	hasJoin := w.spared == nil || rng.IntN(2) == 0
	t.Logf("Join: %t; machines spared: %d", hasJoin, len(w.spared))
	if hasJoin {
		for _, m := range w.machines {
			m.clusterText = strings.Replace(m.clusterText, `"Cluster":{`, `"Cluster":{"Join":true,`, 1)
			m.copyClusterFile()
			m.restart()
		}
	}
	return w
}

// install also restarts a machine that has the package already.
func (w *rebuildModel) install(m *machine) {
	w.isInstalled[m] = true
	m.install()
	change, hasChange := w.changes[m.data]
	if m.runsCluster && hasChange && change.value != clusterValue {
		w.hasTwoHistories = true
		w.cluster.expectedErrors = []string{""} // the nodes may refuse each other
	}
}

func (w *rebuildModel) wipe(m *machine) {
	m.wipe()
	w.isInstalled[m] = false
	delete(w.changes, m.data)
	delete(w.changes, m.packageDir(""))
}

func (w *rebuildModel) store(m *machine) {
	value := fmt.Sprint("value ", w.rng.Uint64())
	m.storeValue(value)
	dir := m.packageDir("")
	w.changes[dir] = storedChange{m, value, identityIn(dir)}
}

// step takes a random action on a machine, most often on the first, whose ID the package's server has.
func (w *rebuildModel) step() {
	m := w.machines[max(0, w.rng.IntN(5)-2)]
	var names []string
	actions := map[string]func(){}
	offer := func(name string, weight int, isPossible bool, action func()) {
		if !isPossible {
			return
		}
		actions[name] = action
		for range weight {
			names = append(names, name)
		}
	}
	isInstalled := w.isInstalled[m]
	runsPackage := m.running() && !m.runsCluster
	offer("install", 12, !isInstalled, func() { w.install(m) })
	offer("copy", 4, textIfExists(m.file) != m.clusterText, func() {
		m.awaitStart() // otherwise runsCluster may not tell which file the process has read
		m.copyClusterFile()
	})
	offer("reload", 3, m.running(), func() {
		if m.awaitStart() && !w.hasTwoHistories { // otherwise the node may exit at any time
			m.reload()
		}
	})
	offer("restart", 4, isInstalled, func() { w.install(m) })
	offer("kill", 1, m.running(), m.kill)
	offer("power failure", 1, isInstalled, m.failPower)
	offer("wipe", 3, isInstalled && !slices.Contains(w.spared, m), func() { w.wipe(m) })
	offer("store", 1, runsPackage, func() { w.store(m) })
	name := names[w.rng.IntN(len(names))]
	w.t.Logf("%s: %s", m.id, name)
	actions[name]()

	// The next action either interrupts the start, or finds the nodes at work.
	pause := time.Duration(w.rng.IntN(100)) * time.Millisecond
	if w.rng.IntN(2) == 0 {
		m.awaitStart()
	}
	time.Sleep(pause)
}

// check verifies that no directory with a change was discarded, and that no node serves another cluster.
func (w *rebuildModel) check() {
	for dir, change := range w.changes {
		if identityIn(dir) != change.identity {
			w.t.Fatalf("%s was discarded, although it held %q", dir, change.value)
		}
	}
	for _, m := range w.machines {
		if !m.runsCluster || !m.running() || w.hasTwoHistories {
			continue
		}
		code, status, err := m.status()
		if err == nil && code == http.StatusOK && status.Revision == 0 {
			w.t.Fatalf("%s is ready without the cluster's data: %+v", m.id, status)
		}
	}
}

// finish completes every machine. The cluster must recover if it has kept a quorum.
func (w *rebuildModel) finish() {
	survivors := 0
	for _, m := range w.machines {
		if w.changes[m.data].value == clusterValue {
			survivors++
		}
		m.copyClusterFile()
		w.install(m)
	}
	for _, m := range w.machines {
		m.awaitStart()
	}
	w.check()

	if !w.hasTwoHistories {
		for _, m := range w.machines { // a leftover would be a cluster of one, even before it is ready
			eventually(w.t, waitTimeout, func() error {
				if members := m.clusterStatus(w.t).Nodes; len(members) != 3 {
					return fmt.Errorf("%s is in the cluster %+v", m.id, members)
				}
				return nil
			})
		}
	}
	if !w.hasTwoHistories && survivors >= 2 {
		w.cluster.waitReady()
	}
	w.check()
	for _, m := range w.machines {
		if !w.hasTwoHistories && m.checkReady() == nil && m.get(w.t, "app", "k").Value != clusterValue {
			w.t.Errorf("%s is ready with other data", m.id)
		}
	}

	for _, m := range w.machines {
		m.kill()
	}
	for dir, change := range w.changes {
		change.machine.wantSalvaged(filepath.Base(dir), change.value)
	}
}

// TestClaimedDirectory checks where local commands send the admin key between init and the restart.
func TestClaimedDirectory(t *testing.T) {
	t.Parallel()
	for address, want := range map[string]string{defaultServerURL: defaultServerURL, "http://127.0.0.1:5002": ""} {
		cfg := defaultConfig()
		cfg.Cluster.NodeId, cfg.Storage.DataPath = "node1", t.TempDir()
		if err := os.Mkdir(cfg.nodeDir(), 0o700); err != nil {
			t.Fatal(err)
		}
		for name, content := range map[string]string{addressFile: address + "\n", adminKeyFile: adminKey, raftLogFile: ""} {
			writeFile(t, filepath.Join(cfg.nodeDir(), name), content)
		}
		if err := cfg.claimNodeDir(cfg.nodeDir()); err != nil || cfg.mayDiscardData() {
			t.Errorf("%s: the next start may discard the data (%v)", address, err)
		}
		if local, err := findLocalServer(cfg.Storage.DataPath); err != nil || local.url != want {
			t.Errorf("%s: local commands use %q (%v), want %q", address, local.url, err, want)
		}
	}
}
