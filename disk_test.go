//go:build integration

// What happens to disks and the files on them: they fill up, fail, hang, lose their power, and bits in them turn over.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

// A volume is a disk that a test can fill, freeze and cut off: ext4 in a file, mounted by a loop device.
type volume struct {
	tb    testing.TB
	image string
	dir   string // where it is mounted
}

// newVolume makes and mounts a volume. Make it before the cluster that uses it: what is made first is cleaned up last.
func newVolume(tb testing.TB, mib int64) *volume {
	tb.Helper()
	if os.Geteuid() != 0 {
		tb.Fatal("needs root: it mounts file systems")
	}
	at := tb.TempDir()
	v := &volume{tb: tb, image: filepath.Join(at, "image"), dir: filepath.Join(at, "mnt")}
	f, err := os.Create(v.image)
	if err == nil {
		err = errors.Join(f.Truncate(mib<<20), f.Close(), os.Mkdir(v.dir, 0o700))
	}
	if err != nil {
		tb.Fatal(err)
	}
	// Nothing is reserved for root, as whom these tests run: full is full.
	if out, err := exec.Command("mkfs.ext4", "-q", "-m", "0", v.image).CombinedOutput(); err != nil {
		tb.Fatalf("needs mkfs.ext4: %v: %s", err, out)
	}
	if out, err := exec.Command("mount", "-o", "loop", v.image, v.dir).CombinedOutput(); err != nil {
		tb.Fatalf("needs loop devices that can be mounted: %v: %s", err, out)
	}
	tb.Cleanup(func() { syscall.Unmount(v.dir, unix.MNT_DETACH) })
	return v
}

// attach puts the node's data directory on the volume.
func (v *volume) attach(n *node) {
	n.args = append(n.args, "-data", v.dir)
	n.data = filepath.Join(v.dir, n.id)
}

// newVolumeCluster is newCluster with a volume for each node.
func newVolumeCluster(tb testing.TB, size int, mib int64, edits ...edit) (*cluster, map[*node]*volume) {
	tb.Helper()
	var all []*volume
	for range size {
		all = append(all, newVolume(tb, mib))
	}
	c, of := newCluster(tb, size, edits...), map[*node]*volume{}
	for i, n := range c.nodes {
		all[i].attach(n)
		of[n] = all[i]
	}
	return c, of
}

func (v *volume) fillerPath() string { return filepath.Join(v.dir, "filler") }

// fill leaves as many bytes free; empty gives the rest back.
func (v *volume) fill(leave int64) {
	v.tb.Helper()
	var st syscall.Statfs_t
	f, err := os.OpenFile(v.fillerPath(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		defer f.Close()
		err = syscall.Statfs(v.dir, &st)
	}
	if err == nil {
		err = unix.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*st.Bsize-leave)
	}
	if err != nil {
		v.tb.Fatal(err)
	}
}

func (v *volume) unfill() {
	v.tb.Helper()
	if err := os.Remove(v.fillerPath()); err != nil {
		v.tb.Fatal(err)
	}
}

// These are requests to the file system.
const (
	ioctlFreeze   = 0xc0045877 // FIFREEZE: every write hangs
	ioctlThaw     = 0xc0045878 // FITHAW
	ioctlShutdown = 0x8004587d // EXT4_IOC_SHUTDOWN: nothing reaches the disk any more, and every call fails
)

// The arguments of ioctlShutdown.
const (
	shutdownLogFlush   = 0 // what the journal holds reaches the disk
	shutdownNoLogFlush = 2 // not even that
)

func (v *volume) ioctl(request uintptr, arg uint32) {
	v.tb.Helper()
	d, err := os.Open(v.dir)
	if err != nil {
		v.tb.Fatal(err)
	}
	defer d.Close()
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, d.Fd(), request, uintptr(unsafe.Pointer(&arg)))
	already := request == ioctlFreeze && errno == syscall.EBUSY || request == ioctlThaw && errno == syscall.EINVAL
	if errno != 0 && !already {
		v.tb.Fatalf("ioctl %#x %s: %v", request, v.dir, errno)
	}
}

// freeze makes the disk hang, until thaw or the end of the test: a process does not end before its disk answers.
func (v *volume) freeze() (thaw func()) {
	v.tb.Helper()
	v.ioctl(ioctlFreeze, 0)
	thaw = sync.OnceFunc(func() { v.ioctl(ioctlThaw, 0) })
	v.tb.Cleanup(thaw)
	return thaw
}

// remount gives the power back. Nobody may use the volume. The kernel may hold on to a file system for a moment, and would mount the dead one again, so it
// is asked until the loop device is free.
func (v *volume) remount() {
	v.tb.Helper()
	eventually(v.tb, waitTimeout, func() error {
		if err := syscall.Unmount(v.dir, 0); err != nil && !errors.Is(err, syscall.EINVAL) { // not mounted
			return fmt.Errorf("unmount %s: %w", v.dir, err)
		}
		devices, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
		for _, d := range devices {
			if of, err := os.ReadFile(d); err == nil && strings.TrimSpace(string(of)) == v.image {
				return fmt.Errorf("%s: still in use", d)
			}
		}
		if err != nil {
			return err
		}
		if out, err := exec.Command("mount", "-o", "loop", v.image, v.dir).CombinedOutput(); err != nil {
			return fmt.Errorf("mount: %w: %s", err, out)
		}
		return nil
	})
}

// TestDataDirOwnedByRoot: a node that root has started before says to its own user how to get its files back, and then starts.
func TestDataDirOwnedByRoot(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Fatal("needs root")
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	const user = "65534:65534"
	shell := func(command string) {
		t.Helper()
		if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	for _, top := range []string{"data", "data/node1"} { // what root has made
		c := newCluster(t, 1)
		n := c.nodes[0]
		program := filepath.Join(c.dir, "confman")
		shell(fmt.Sprintf("cp %s %s && mkdir -p %s && chown -R %s %s", exe, program, filepath.Join(c.dir, filepath.Dir(top)), user, filepath.Dir(c.dir)))
		n.start()
		c.waitReady()
		n.put(t, "app", "k", "v")
		n.stop()

		n.exe = "setpriv"
		n.args = append([]string{"--reuid=65534", "--regid=65534", "--clear-groups", program}, n.args...)
		n.start()
		line := n.waitForFailure(t)
		_, command, ok := strings.Cut(line, "run as root: ")
		if want := "chown -R " + user + " " + filepath.Join(c.dir, top); !ok || command != want {
			t.Fatalf("%q, want %q", line, want)
		}
		shell(command)
		n.start()
		c.waitReady()
		if e := n.get(t, "app", "k"); e.Value != "v" {
			t.Errorf("the value is %q", e.Value)
		}
	}
}

// writeUntilStatus writes another value until that is answered with the status.
func (n *node) writeUntilStatus(tb testing.TB, status int, allowed ...int) {
	tb.Helper()
	n.retryUntilStatus(tb, "PUT", keyPath("app", "probe"), fmt.Sprintf(`{"value":"%d"}`, time.Now().UnixNano()), status, allowed...)
}

// TestDiskError lets a write meet the end of the disk in each file. The node ends, says which file it was and what to do, and has
// lost nothing once there is room.
func TestDiskError(t *testing.T) {
	t.Parallel()
	large := `"` + strings.Repeat("x", 900<<10) + `"`
	for _, m := range []struct{ file, body string }{ // the log needs less than the state, which has the value twice
		{"state.db", `{"a":` + large + `}`},
		{"raft.db", `{"a":` + large + `,"b":` + large + `}`},
	} {
		c, vols := newVolumeCluster(t, 1, 64, withConfig("Storage", "MinFreeMiB", 1))
		c.expectedErrors = []string{"disk nearly full"}
		n := c.nodes[0]
		c.start()
		was := n.put(t, "app", "k", "acknowledged")
		eventually(t, waitTimeout, func() error { // the new leader's last entry of its own
			if !strings.Contains(n.logOutput(), "updating configuration") {
				return errors.New("it has not written its address yet")
			}
			return nil
		})
		eventually(t, waitTimeout, func() error {
			vols[n].fill(1<<20 + 512<<10)
			a, err := do("PATCH", n.url+"/api/v1/config/app", adminKey, m.body)
			if err == nil && a.status == http.StatusInsufficientStorage {
				vols[n].unfill()
				n.writeUntilStatus(t, http.StatusOK, http.StatusCreated, http.StatusInsufficientStorage)
				return errors.New("the node has seen the full disk before the write")
			}
			if err == nil && a.status != http.StatusGatewayTimeout {
				t.Errorf("a write that met the end of the disk: %v", a)
			}
			return nil
		})
		mustContain(t, n.waitForFailure(t), filepath.Join(n.data, m.file), "no space", adviceCheckDisk)
		vols[n].unfill()
		n.start()
		c.waitReady()
		if got := n.get(t, "app", "k"); got != was {
			t.Errorf("%s: after it all %+v, want %+v", m.file, got, was)
		}
		n.put(t, "app", "k", "with room again")
		c.verifyAuditLogs()
	}
}

// TestHungDisk freezes the leader's disk. Another node leads, and the old leader, which cannot be of use, ends and says why. It comes back when it is
// started again, and no acknowledged write is lost.
func TestHungDisk(t *testing.T) {
	t.Parallel()
	c, vols := newVolumeCluster(t, 3, 512, withConfig("Storage", "MinFreeMiB", 16), withConfig("Cluster", "RequestTimeout", 2000))
	c.start()
	load := startWorkload(c, 4)
	load.awaitWrites(50)
	old, others := c.roles()
	load.setTargets(others)
	thaw := vols[old].freeze()
	eventually(t, waitTimeout, func() error {
		vols[old].ioctl(ioctlFreeze, 0) // whoever saves a virtual machine thaws all its disks
		if !strings.Contains(old.logOutput(), "confman: ") {
			return fmt.Errorf("%s says nothing", old.id)
		}
		return nil
	})
	waitForLeader(t, others)
	load.awaitWrites(50)
	thaw()
	mustContain(t, old.waitForFailure(t), old.data, "has hung", adviceCheckDisk)
	old.start()
	c.waitReady()
	load.setTargets(c.nodes)
	load.awaitWrites(50)
	load.check()
}

// TestPowerCut takes the power from one node's disk, or from all, under load. No acknowledged write is lost.
func TestPowerCut(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	c, vols := newVolumeCluster(t, 3, 1024, withConfig("Storage", "MinFreeMiB", 16), withConfig("Cluster", "RequestTimeout", 2000))
	c.expectedErrors = []string{"input/output error"} // between the cut and the kill
	c.start()
	load := startWorkload(c, 8)
	for round := range rounds(2, 40) {
		load.awaitWrites(50 + r.IntN(rounds(50, 1000)))
		victims := c.nodes
		if round%2 == 0 {
			victims = []*node{c.nodes[r.IntN(3)]}
		}
		how := []uint32{shutdownLogFlush, shutdownNoLogFlush}[r.IntN(2)]
		for _, n := range victims {
			vols[n].ioctl(ioctlShutdown, how)
			n.cmd.Process.Kill() // a machine without power computes nothing
		}
		for _, n := range victims {
			n.kill()
		}
		if len(victims) == 1 {
			load.awaitWrites(20)
		}
		for _, n := range victims {
			vols[n].remount()
		}
		start := time.Now()
		for _, n := range victims {
			n.start()
		}
		c.waitReady()
		t.Logf("%d without power are ready again after %v", len(victims), time.Since(start))
		for _, n := range victims {
			if how := n.lastOpenLog(); !strings.Contains(how, "rebuilding after an unclean stop") {
				t.Errorf("round %d: %s says of its state %s", round, n.id, how)
			}
		}
	}
	load.check()
}

// TestUnlimitedFileSystem: a file system without a size, as containers have them in memory, is never full.
func TestUnlimitedFileSystem(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Fatal("needs root: it mounts a file system")
	}
	dir := t.TempDir()
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=0", "none", dir).CombinedOutput(); err != nil {
		t.Fatalf("needs a tmpfs that can be mounted: %v: %s", err, out)
	}
	t.Cleanup(func() { syscall.Unmount(dir, unix.MNT_DETACH) })
	d := newDisk(dir, 256<<20, slog.Default(), func(err error) { t.Error(err) })
	if !d.hasSpace(true) {
		t.Errorf("%d bytes are free, and so the node takes deletes only", d.free.Load())
	}
	if _, err := d.reserveCopy(); err != nil {
		t.Error(err)
	}
}

// TestFullDisks has two of three nodes take their disks for nearly full. Every node refuses writes that add something, and takes reads and deletes. When one
// of the two has room again, writes go on, and the other follows.
func TestFullDisks(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, stableLeader)
	c.expectedErrors = []string{"disk nearly full"}
	c.start()
	for i := range c.nodes {
		c.nodes[0].put(t, "app", fmt.Sprint("old", i), "x")
	}
	c.nodes[0].put(t, "app", "probe", "x")
	followers := c.followers()
	restart := func(n *node, floor int) {
		c.writeNodeConfigs(func(_ *node, doc map[string]any) { withConfig("Storage", "MinFreeMiB", floor)(doc) })
		n.stop()
		n.start()
		c.waitReady()
	}
	for _, n := range followers {
		restart(n, 1<<30)
	}
	c.nodes[0].writeUntilStatus(t, http.StatusInsufficientStorage, http.StatusOK) // the leader asks each second
	for i, n := range c.nodes {
		n.retryUntilStatus(t, "PUT", keyPath("app", "new"), `{"value":"x"}`, http.StatusInsufficientStorage)
		n.retryUntilStatus(t, "PATCH", "/api/v1/config/app", `{"probe":"y","old0":null}`, http.StatusInsufficientStorage)
		n.retryUntilStatus(t, "PUT", "/api/v1/namespaces/other", `{"description":"d"}`, http.StatusInsufficientStorage)
		n.retryUntilStatus(t, "GET", keyPath("app", "probe")+"?consistent", "", http.StatusOK)
		n.retryUntilStatus(t, "DELETE", keyPath("app", fmt.Sprint("old", i)), "", http.StatusNoContent)
	}
	restart(followers[0], 1)
	c.nodes[0].writeUntilStatus(t, http.StatusOK, http.StatusInsufficientStorage)
	c.verifyAuditLogs()
}

// TestDisksFillUp fills the disk of the leader under load, and another node leads, with which writes go on. Then it fills the disks of both followers until
// there is no room for one entry: no request hangs. When there is room again, writes go on without a restart. No acknowledged write is lost.
func TestDisksFillUp(t *testing.T) {
	t.Parallel()
	const little, none = 40 << 20, 8 << 20 // bytes free
	c, vols := newVolumeCluster(t, 3, 512, withConfig("Storage", "MinFreeMiB", 64), withConfig("Cluster", "RequestTimeout", 2000), withConfig("Cluster", "LowerElectionTimeout", 3000))
	c.expectedErrors = []string{"disk nearly full", "disk full"}
	c.start()
	load := startWorkload(c, 2)
	load.awaitWrites(20)
	old := c.leader()
	vols[old].fill(little)
	eventually(t, waitTimeout, func() error {
		if c.leader() == old {
			return fmt.Errorf("%s leads, whose disk is nearly full", old.id)
		}
		return nil
	})
	load.awaitWrites(100)
	vols[old].unfill()

	followers := c.followers()
	for _, n := range followers {
		vols[n].fill(none)
	}
	c.nodes[0].retryUntilStatus(t, "DELETE", keyPath("app", "missing"), "", http.StatusInsufficientStorage, http.StatusNotFound, http.StatusGatewayTimeout)
	for _, n := range followers {
		vols[n].unfill()
	}
	load.awaitWrites(20)
	load.check()
	for _, n := range c.nodes {
		if got := strings.Count(n.logOutput(), "state opened"); got != 1 {
			t.Errorf("%s was started %d times", n.id, got)
		}
	}
}

// TestSnapshotSpaceCheck: a leader asks whether a node has room for a snapshot before it sends one. A node of an older version does not know the question.
func TestSnapshotSpaceCheck(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	for _, m := range []struct {
		name  string
		free  uint64
		isOld bool
		sent  bool
	}{
		{"room", 10 * size, false, true},
		{"no room", 2 * size, false, false},
		{"no room, and an older version", 2 * size, true, true},
	} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		to := newReadOnlyServer(newTestStore(t, t.TempDir())).node
		to.disk.minFree = size
		to.disk.free.Store(m.free)
		to.ctx, to.stop = context.WithCancel(t.Context())
		to.network = newNetwork("b", ln, nil, slog.New(slog.DiscardHandler))
		to.network.raftStarted.Store(true)
		go to.network.acceptLoop()
		if m.isOld {
			go http.Serve(to.network.listen(to.network.httpConns), http.NotFoundHandler())
		} else {
			go to.servePeers(nil)
		}
		taken := openTransport(to, hclog.NewNullLogger())
		go func() {
			for rpc := range taken.Consumer() {
				io.Copy(io.Discard, rpc.Reader)
				rpc.Respond(&raft.InstallSnapshotResponse{Success: true}, nil)
			}
		}()

		n := newReadOnlyServer(newTestStore(t, t.TempDir())).node
		n.ctx, n.stop = context.WithCancel(t.Context())
		n.network = newNetwork("a", nil, func(string) []string { return []string{ln.Addr().String()} }, slog.New(slog.DiscardHandler))
		if err := n.network.setSecrets(nil); err != nil {
			t.Fatal(err)
		}
		state := bytes.NewReader(make([]byte, size))
		request := &raft.InstallSnapshotRequest{SnapshotVersion: 1, LastLogIndex: 1 << 40, Size: size}
		err = openTransport(n, hclog.NewNullLogger()).InstallSnapshot("b", "b", request, new(raft.InstallSnapshotResponse), state)
		if sent := state.Len() == 0; sent != m.sent || (err == nil) != (m.free > 2*size) {
			t.Errorf("%s: sent %t, want %t; the error is %v", m.name, sent, m.sent, err)
		}
		to.network.Close()
	}
}

// TestBindMountedConfig: a configuration file that is mounted by itself is a warning, because the node goes on reading the old one when an editor replaces it.
func TestBindMountedConfig(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Fatal("needs root: it mounts a file")
	}
	dir := t.TempDir()
	file, mounted := filepath.Join(dir, "sample.json"), filepath.Join(dir, "mounted.json")
	writeFile(t, file, sampleConfig)
	writeFile(t, mounted, "")
	if out, err := exec.Command("mount", "--bind", file, mounted).CombinedOutput(); err != nil {
		t.Fatalf("needs a file that can be mounted: %v: %s", err, out)
	}
	t.Cleanup(func() { syscall.Unmount(mounted, unix.MNT_DETACH) })
	for path, warns := range map[string]bool{file: false, mounted: true} {
		c, err := parseServerArgs([]string{"-config", path})
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		c.logWarnings(slog.New(slog.NewTextHandler(&b, nil)))
		if strings.Contains(b.String(), "bind-mounted file") != warns {
			t.Errorf("%s: it warns %q", path, b.String())
		}
	}
}

// TestKilledService: a service and a container get new mounts at each start. After a killed process the state file is kept all
// the same, and after the file system was gone it is not.
func TestKilledService(t *testing.T) {
	t.Parallel()
	v := newVolume(t, 1024)
	c := newCluster(t, 1)
	n := c.nodes[0]
	v.attach(n)
	n.start()
	c.waitReady()
	n.put(t, "app", "k", "v")

	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	args := n.args
	n.kill()
	n.exe, n.args = "unshare", append([]string{"-m", exe}, args...)
	n.start()
	c.waitReady()
	if how := n.lastOpenLog(); !strings.Contains(how, "kept after a killed process") {
		t.Errorf("in new mounts: %s", how)
	}

	n.kill()
	v.remount()
	n.exe, n.args = "", args
	n.start()
	c.waitReady()
	if how := n.lastOpenLog(); !strings.Contains(how, "rebuilding after an unclean stop") {
		t.Errorf("after the file system was mounted anew: %s", how)
	}
	if e := n.get(t, "app", "k"); e.Value != "v" {
		t.Errorf("then the value is %q", e.Value)
	}
}

// TestThinVolume: a volume whose disk was full for a while has lost what the kernel wrote to it in that time. A state file there is
// made again, although neither the machine nor the volume has gone.
func TestThinVolume(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Fatal("needs root: it mounts file systems")
	}
	host, dir := t.TempDir(), t.TempDir()
	run := func(name string, args ...string) error {
		out, err := exec.Command(name, args...).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s %v: %w: %s", name, args, err, out)
		}
		return nil
	}
	image := filepath.Join(host, "image")
	err := run("mount", "-t", "tmpfs", "-o", "size=400m", "none", host)
	if err == nil {
		t.Cleanup(func() { syscall.Unmount(host, unix.MNT_DETACH) })
		err = run("truncate", "-s", "300M", image)
	}
	if err == nil {
		err = run("mkfs.ext4", "-q", "-O", "^has_journal", image)
	}
	if err == nil {
		err = run("mount", "-o", "loop", image, dir)
	}
	if err != nil {
		t.Fatalf("needs loop devices: %v", err)
	}
	t.Cleanup(func() { syscall.Unmount(dir, unix.MNT_DETACH) })

	data := filepath.Join(dir, "node1")
	if err := os.Mkdir(data, 0o700); err != nil {
		t.Fatal(err)
	}
	w := newTestStore(t, data)
	w.apply(patchRange("app", 0, 10, "v"))
	if err := run("sync", "-f", dir); err != nil {
		t.Fatal(err)
	}
	var used syscall.Statfs_t
	if err := syscall.Statfs(host, &used); err != nil {
		t.Fatal(err)
	}
	size := fmt.Sprint("remount,size=", int64(used.Blocks-used.Bfree)*used.Bsize)
	if err := run("mount", "-o", size, host); err != nil { // the disk is full now
		t.Fatal(err)
	}
	for i := range 20 {
		w.apply(patchRange("app", 100*i, 100*i+100, strings.Repeat("x", 1000)))
	}
	if run("sync", "-f", dir) == nil {
		t.Fatal("the disk has taken it all")
	}
	w.st.db.Close() // as when the process is killed

	if err := run("mount", "-o", "remount,size=400m", host); err != nil {
		t.Fatal(err)
	}
	st, how, err := openStore(data)
	if err != nil {
		t.Fatal(err)
	}
	defer st.db.Close()
	if how != "rebuilding after an unclean stop" {
		t.Errorf("opened %q", how)
	}
}

// TestHungSuccessor: a node whose disk hangs is to lead, several times. The leader goes on to take changes.
func TestHungSuccessor(t *testing.T) {
	t.Parallel()
	c, vols := newVolumeCluster(t, 3, 512, withConfig("Storage", "MinFreeMiB", 16), withConfig("Cluster", "RequestTimeout", 2000))
	c.start()
	leader, followers := c.roles()
	next := followers[0]
	thaw := vols[next].freeze()
	for range 3 {
		a, err := do("POST", leader.url+"/api/v1/cluster/leader", adminKey, fmt.Sprintf(`{"node":%q}`, next.id))
		if err != nil || a.status < 500 {
			t.Errorf("%s, whose disk hangs, is to lead: %v, %v", next.id, a, err)
		}
	}
	leader.put(t, "app", "a", "1")
	thaw()
	next.kill()
	next.start()
	c.waitReady()
}

// TestReserveCopy: copies of the state that are made at the same time need room for all of them.
func TestReserveCopy(t *testing.T) {
	d := newDisk(t.TempDir(), 1, slog.New(slog.DiscardHandler), nil)
	d.stateSize.Store(100)
	d.free.Store(199 + minAppendSpace)
	done, err := d.reserveCopy()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.reserveCopy(); err == nil {
		t.Error("two copies are made where there is room for one")
	}
	done()
	if _, err := d.reserveCopy(); err != nil {
		t.Errorf("after a copy there is no room for the next: %v", err)
	}
}

// TestMkdirSync: the directories that a node makes are on the disk before anything in them is.
func TestMkdirSync(t *testing.T) {
	t.Parallel()
	v := newVolume(t, 64)
	dir := filepath.Join(v.dir, "var", "confman", "node1")
	if err := mkdirSync(dir); err != nil {
		t.Fatal(err)
	}
	v.ioctl(ioctlShutdown, shutdownNoLogFlush)
	v.remount()
	if info, err := os.Stat(dir); err != nil || info.Mode() != fs.ModeDir|0o700 {
		t.Errorf("after a power cut: %v, %v", info, err)
	}
}
