// The benchmarks measure three nodes on this machine, with the clients on the same machine. Other systems that do the same work take turns with Confman,
// three rounds each, and what is reported are medians, so a machine that slows down for a while does not decide. What was ordered stands beside each figure.
// None fails because the machine is slow. -short is for a run that only proves that the benchmarks work.

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"encoding/json"
)

const (
	benchValueSize   = 256              // bytes of every value
	roundTripTimeout = 20 * time.Second // for one exchange on a wire
)

// benchKeys is the number of keys that the store holds while it is measured.
func benchKeys() int {
	if testing.Short() {
		return 2_000
	}
	return 100_000
}

// A benchConn is one keep-alive connection to a node, with the least client that can
// tell an answer's end: the load generator shares two cores with what it
// measures.
type benchConn struct {
	conn net.Conn
	r    *bufio.Reader

	timeout time.Duration // for one exchange, roundTripTimeout where it is 0
	status  int           // of the last answer
	etag    uint64        // of the last answer, 0 if it had none
	body    []byte        // of the last answer, valid until the next exchange; nil if the buffer does not hold it
}

// dialBench connects a wire to addr.
func dialBench(addr string) (*benchConn, error) {
	conn, err := net.DialTimeout("tcp", addr, 5*time.Second)
	if err != nil {
		return nil, err
	}
	return &benchConn{conn: conn, r: bufio.NewReaderSize(conn, 4<<10)}, nil
}

// roundTrip sends a whole request and reads the answer: status line, ETag and
// Content-Length, and as many bytes of body.
func (w *benchConn) roundTrip(req []byte) error {
	w.conn.SetDeadline(time.Now().Add(cmp.Or(w.timeout, roundTripTimeout)))
	if _, err := w.conn.Write(req); err != nil {
		return err
	}
	line, err := w.r.ReadSlice('\n')
	if err != nil {
		return err
	}
	if len(line) < 12 || !bytes.HasPrefix(line, []byte("HTTP/1.1 ")) {
		return fmt.Errorf("status line %q", line)
	}
	w.status, w.etag = int(line[9]-'0')*100+int(line[10]-'0')*10+int(line[11]-'0'), 0
	length := -1
	if w.status == http.StatusNoContent || w.status == http.StatusNotModified {
		length = 0
	}
	for {
		line, err := w.r.ReadSlice('\n')
		if err != nil {
			return err
		}
		if len(line) <= 2 {
			break
		}
		// Go's server spells header names in one way only.
		if v, ok := bytes.CutPrefix(line, []byte("Content-Length: ")); ok {
			if length, err = strconv.Atoi(string(bytes.TrimSpace(v))); err != nil {
				return err
			}
		} else if v, ok := bytes.CutPrefix(line, []byte("Etag: \"")); ok {
			if w.etag, err = strconv.ParseUint(string(bytes.TrimRight(v, "\"\r\n")), 10, 64); err != nil {
				return err
			}
		}
	}
	if length < 0 {
		return fmt.Errorf("answer %d without Content-Length", w.status)
	}
	w.body = nil
	if length <= w.r.Size() {
		if w.body, err = w.r.Peek(length); err != nil {
			return err
		}
	}
	_, err = w.r.Discard(length)
	return err
}

// A requestTemplate is the text of one HTTP request with a number in it that changes
// from use to use while the length stays.
type requestTemplate struct {
	text       []byte
	key, value int // where the number of the key and that of the value stand; 0 for none
}

// numberWidth is the room for a number: as many digits, zeros first.
const numberWidth = 10

// newGet makes a request that reads a key of the benchmark's namespace.
func newGet(query string) *requestTemplate {
	const start = "GET /api/v1/config/bench/k"
	return &requestTemplate{
		text: []byte(start + strings.Repeat("0", numberWidth) + query + " HTTP/1.1\r\nHost: bench\r\nX-API-Key: " + adminKey + "\r\n\r\n"),
		key:  len(start),
	}
}

// newPut makes a request that sets a key of the benchmark's namespace.
func newPut() *requestTemplate {
	const start = "PUT /api/v1/config/bench/k"
	body := `{"value":"` + strings.Repeat("x", benchValueSize-numberWidth) + strings.Repeat("0", numberWidth) + `"}`
	r := &requestTemplate{key: len(start)}
	r.text = fmt.Appendf(nil, "%s%0*d HTTP/1.1\r\nHost: bench\r\nX-API-Key: %s\r\nContent-Length: %d\r\n\r\n%s",
		start, numberWidth, 0, adminKey, len(body), body)
	r.value = len(r.text) - len(`"}`) - numberWidth
	return r
}

// render puts the numbers into the text, which is valid until the next call.
func (r *requestTemplate) render(key, value int) []byte {
	for _, f := range []struct{ at, n int }{{r.key, key}, {r.value, value}} {
		if f.at == 0 {
			continue
		}
		for i := numberWidth - 1; i >= 0; i-- {
			r.text[f.at+i] = byte('0' + f.n%10)
			f.n /= 10
		}
	}
	return r.text
}

// quantile returns the q-th part of sorted samples: never an average of two.
func quantile(sorted []time.Duration, q float64) time.Duration {
	return sorted[int(q*float64(len(sorted)-1))]
}

// preload fills the benchmark's namespace by PATCH: 5,000 keys of 256 bytes
// stay under the 2 MiB that a body may have.
func preload(tb testing.TB, c *cluster) {
	tb.Helper()
	const batch = 5_000
	leader, value := c.leader(), strings.Repeat("p", benchValueSize)
	for first := 0; first < benchKeys(); first += batch {
		body := []byte("{")
		for k := first; k < min(first+batch, benchKeys()); k++ {
			body = fmt.Appendf(body, "\"k%0*d\":\"%s\",", numberWidth, k, value)
		}
		body[len(body)-1] = '}'
		if a := leader.request(tb, "PATCH", "/api/v1/config/bench", string(body)); a.status != http.StatusOK {
			tb.Fatalf("PATCH of keys from %d: %v", first, a)
		}
	}
	c.converge()
}

// An sendFunc sends one request over a connection of its own and returns the body of the answer, valid
// until the next call. An answer that does not do what was asked for is an error: nobody is measured
// on those.
type sendFunc func(request []byte) (body []byte, err error)

// A benchOp is one kind of request to a system.
type benchOp struct {
	request func() *requestTemplate
	minBody int // bytes of an answer that holds what was asked for
}

// A benchSystem is what is measured.
type benchSystem struct {
	name    string
	missing string       // what this machine lacks for it; empty where it runs, and else nothing below counts
	pids    func() []int // of all its processes
	node    func(tb testing.TB, role string) (addr string)
	dial    func(tb testing.TB, addr string, least int) sendFunc
	ops     map[string]benchOp // "read", "consistent" or "write"
	cluster *cluster           // if it is of ours
}

// dialHTTP is the dial of systems that speak HTTP.
func dialHTTP(tb testing.TB, addr string, least int) sendFunc {
	tb.Helper()
	w, err := dialBench(addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { w.conn.Close() })
	return func(request []byte) ([]byte, error) {
		if err := w.roundTrip(request); err != nil {
			return nil, err
		}
		if w.status/100 != 2 || len(w.body) < least {
			return nil, fmt.Errorf("status %d, %d bytes where %d are the least: %.200q", w.status, len(w.body), least, w.body)
		}
		return w.body, nil
	}
}

// startConfman starts this program, three nodes with all keys in place.
func startConfman(tb testing.TB) *benchSystem {
	tb.Helper()
	return startBinary(tb, "confman", "")
}

// startBaseline starts the same of an earlier test binary, CONFMAN_BEFORE, if that is set: what a change brings is
// seen where both take turns.
func startBaseline(tb testing.TB) []*benchSystem {
	tb.Helper()
	if exe := os.Getenv("CONFMAN_BEFORE"); exe != "" {
		return []*benchSystem{startBinary(tb, "before", exe)}
	}
	return nil
}

// startBinary is startConfman of the test binary exe, this one if empty.
func startBinary(tb testing.TB, name, exe string) *benchSystem {
	tb.Helper()
	c := newCluster(tb, 3)
	for _, n := range c.nodes {
		n.exe = exe
	}
	if exe != "" {
		c.expectedErrors = []string{"raft: "} // earlier programs log its lines as errors
	}
	c.start()
	preload(tb, c)
	return &benchSystem{
		name:    name,
		cluster: c,
		pids: func() (pids []int) {
			for _, n := range c.nodes {
				pids = append(pids, n.cmd.Process.Pid)
			}
			return pids
		},
		node: func(tb testing.TB, role string) string {
			if role == "follower" {
				return c.followers()[0].api
			}
			return c.leader().api
		},
		dial: dialHTTP,
		ops: map[string]benchOp{
			"read":       {func() *requestTemplate { return newGet("") }, benchValueSize},
			"consistent": {func() *requestTemplate { return newGet("?consistent") }, benchValueSize},
			"write":      {newPut, benchValueSize},
		},
	}
}

// startBenchProcess starts a program that lives no longer than the test and returns its process. What it says is in
// the file dir/name.log.
func startBenchProcess(tb testing.TB, dir, name string, cmd *exec.Cmd) (pid int) {
	tb.Helper()
	log, err := os.Create(filepath.Join(dir, name+".log"))
	if err != nil {
		tb.Fatal(err)
	}
	defer log.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		if tb.Failed() {
			text, _ := os.ReadFile(log.Name())
			tb.Logf("---- %s\n%s", name, text[max(0, len(text)-4<<10):])
		}
	})
	return cmd.Process.Pid
}

// etcdKeyPrefix is the start of etcd's keys and etcdValue all but the number of its values. The gateway takes
// base64, in which digits stand for themselves, so a number in the middle of it is still a number
// that a request can change: 9 bytes of key and 256 of value in all.
const (
	etcdKeyPrefix = "kk"
	etcdTail      = `xQ==`
)

var etcdHead = strings.Repeat("x", 344-numberWidth-len(etcdTail))

// newEtcdRequest makes a request to etcd's gateway whose body is head, the key, and what follows. In what
// follows, # is the value.
func newEtcdRequest(path, head, rest string) *requestTemplate {
	zeros := strings.Repeat("0", numberWidth)
	r := &requestTemplate{}
	before, after, valued := strings.Cut(rest, "#")
	body := head + etcdKeyPrefix + zeros + before
	if valued {
		body += etcdHead + zeros + etcdTail + after
	}
	start := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: bench\r\nContent-Length: %d\r\n\r\n", path, len(body))
	r.text = []byte(start + body)
	r.key = len(start) + len(head) + len(etcdKeyPrefix)
	if valued {
		r.value = r.key + numberWidth + len(before) + len(etcdHead)
	}
	return r
}

// startEtcd starts Debian's etcd with its defaults, spoken to as HTTP and JSON.
func startEtcd(tb testing.TB) *benchSystem {
	tb.Helper()
	s := &benchSystem{name: "etcd"}
	exe, err := exec.LookPath("etcd")
	if err != nil {
		s.missing = "Debian's package etcd-server"
		return s
	}
	const size = 3
	// More operations in a transaction than the default make the keys' loading fast, and touch nothing else.
	const batch = 1_000
	dir := tb.TempDir()
	var addrs, members []string
	var raft [size]int
	for i := range size {
		addrs = append(addrs, fmt.Sprintf("127.0.0.1:%d", freePort(tb)))
		raft[i] = freePort(tb)
		members = append(members, fmt.Sprintf("node%d=http://127.0.0.1:%d", i+1, raft[i]))
	}
	var pids []int
	for i := range size {
		name, peer := fmt.Sprintf("node%d", i+1), fmt.Sprintf("http://127.0.0.1:%d", raft[i])
		pids = append(pids, startBenchProcess(tb, dir, "etcd-"+name, exec.Command(exe, "--name", name, "--data-dir", name,
			"--listen-client-urls", "http://"+addrs[i], "--advertise-client-urls", "http://"+addrs[i],
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--initial-cluster", strings.Join(members, ","), "--max-txn-ops", fmt.Sprint(batch))))
	}
	post := func(addr, path, body string) (doc struct {
		Header struct {
			MemberID string `json:"member_id"`
		}
		Leader    string
		Succeeded bool
	}, err error) {
		resp, err := client.Post("http://"+addr+path, "application/json", strings.NewReader(body))
		if err != nil {
			return doc, err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			return doc, fmt.Errorf("etcd: POST %s: %s, %v: %.300s", path, resp.Status, err, text)
		}
		return doc, json.Unmarshal(text, &doc)
	}
	s.pids = func() []int { return pids }
	s.node = func(tb testing.TB, role string) (addr string) {
		eventually(tb, 30*time.Second, func() error {
			for _, addr = range addrs {
				st, err := post(addr, "/v3/maintenance/status", "{}")
				if err != nil {
					return err
				}
				if st.Leader != "0" && st.Leader != "" && (st.Leader == st.Header.MemberID) == (role == "leader") {
					return nil
				}
			}
			return fmt.Errorf("etcd: no node is %s", role)
		})
		return addr
	}
	s.dial = dialHTTP
	s.ops = map[string]benchOp{
		"read": {func() *requestTemplate {
			return newEtcdRequest("/v3/kv/range", `{"key":"`, `","serializable":true}`)
		}, 344},
		"consistent": {func() *requestTemplate { return newEtcdRequest("/v3/kv/range", `{"key":"`, `"}`) }, 344},
		"write":      {func() *requestTemplate { return newEtcdRequest("/v3/kv/put", `{"key":"`, `","value":"#"}`) }, 1},
	}
	leader := s.node(tb, "leader")
	for first := 0; first < benchKeys(); first += batch {
		var puts []string
		for k := first; k < min(first+batch, benchKeys()); k++ {
			puts = append(puts, fmt.Sprintf(`{"requestPut":{"key":"%s%0*d","value":"%s%0*d%s"}}`,
				etcdKeyPrefix, numberWidth, k, etcdHead, numberWidth, 0, etcdTail))
		}
		if doc, err := post(leader, "/v3/kv/txn", `{"success":[`+strings.Join(puts, ",")+`]}`); err != nil || !doc.Succeeded {
			tb.Fatalf("etcd: keys from %d: %v, %v", first, doc, err)
		}
	}
	return s
}

// startCannedServer starts a program that answers every request with what Confman has answered to one: body and headers are the
// same.
func startCannedServer(tb testing.TB, ours *benchSystem) *benchSystem {
	tb.Helper()
	w, err := dialBench(ours.node(tb, "leader"))
	if err != nil {
		tb.Fatal(err)
	}
	defer w.conn.Close()
	if _, err := w.conn.Write(newGet("").render(0, 0)); err != nil {
		tb.Fatal(err)
	}
	resp, err := http.ReadResponse(w.r, nil)
	if err != nil || resp.StatusCode != http.StatusOK {
		tb.Fatal(resp, err)
	}
	var text bytes.Buffer
	if err := resp.Write(&text); err != nil {
		tb.Fatal(err)
	}
	answer := text.Bytes()
	exe, err := os.Executable()
	if err != nil {
		tb.Fatal(err)
	}
	addr := fmt.Sprintf("127.0.0.1:%d", freePort(tb))
	cmd := exec.Command(exe)
	cmd.Env = append(os.Environ(), "CONFMAN_HANDLER="+addr)
	cmd.Stdin = bytes.NewReader(answer)
	pid := startBenchProcess(tb, tb.TempDir(), "handler", cmd)
	eventually(tb, 10*time.Second, func() error {
		got, err := client.Get("http://" + addr)
		if err != nil {
			return err
		}
		defer got.Body.Close()
		body, err := io.ReadAll(got.Body)
		names, want := slices.Sorted(maps.Keys(got.Header)), slices.Sorted(maps.Keys(resp.Header))
		if err != nil || !slices.Equal(names, want) || !bytes.HasSuffix(answer, body) || int64(len(body)) != resp.ContentLength {
			return fmt.Errorf("the handler answers %q, %q, %v, Confman %q", names, body, err, answer)
		}
		return nil
	})
	return &benchSystem{
		name: "handler",
		pids: func() []int { return []int{pid} },
		node: func(testing.TB, string) string { return addr },
		dial: dialHTTP,
		ops:  map[string]benchOp{"read": ours.ops["read"]},
	}
}

// serveCannedResponse is the process that startCannedServer starts: it serves the answer that it reads from standard input.
func serveCannedResponse(addr string) {
	resp, err := http.ReadResponse(bufio.NewReader(os.Stdin), nil)
	if err != nil {
		panic(err)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		panic(err)
	}
	resp.Header.Del("Date") // Go's server adds it
	panic(http.ListenAndServe(addr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		for name, v := range resp.Header {
			header[name] = v
		}
		w.Write(body)
	})))
}

// generateLoad has every asker work until d is over, and returns how long each request took.
func generateLoad(askers []sendFunc, d time.Duration, next func() func() []byte) (took []time.Duration, err error) {
	var (
		wg      sync.WaitGroup
		samples = make([][]time.Duration, len(askers))
		errs    = make([]error, len(askers))
		begin   = time.Now()
	)
	for i, ask := range askers {
		wg.Go(func() {
			text := next()
			for start := begin; start.Sub(begin) < d && errs[i] == nil; start = time.Now() {
				if _, errs[i] = ask(text()); errs[i] == nil {
					samples[i] = append(samples[i], time.Since(start))
				}
			}
		})
	}
	wg.Wait()
	return slices.Concat(samples...), errors.Join(errs...)
}

// A benchResult is what one system did, in one round or as the median of them.
type benchResult struct {
	rate           float64 // operations a second
	p50, p99       float64 // ms; p99 is 0 of fewer than 100 operations
	server, client float64 // microseconds of processor time for an operation
	idle           float64 // percent of a core that its processes take while others have their turn
}

// median returns the median of each member.
func median(of []benchResult) (m benchResult) {
	for _, f := range []func(*benchResult) *float64{
		func(f *benchResult) *float64 { return &f.rate },
		func(f *benchResult) *float64 { return &f.p50 },
		func(f *benchResult) *float64 { return &f.p99 },
		func(f *benchResult) *float64 { return &f.server },
		func(f *benchResult) *float64 { return &f.client },
		func(f *benchResult) *float64 { return &f.idle },
	} {
		var all []float64
		for i := range of {
			all = append(all, *f(&of[i]))
		}
		slices.Sort(all)
		*f(&m) = all[len(all)/2]
	}
	return m
}

// cpuTime is the processor time of processes so far, in user mode and in the system.
func cpuTime(tb testing.TB, pids []int) (sum time.Duration) {
	tb.Helper()
	for _, pid := range pids {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			tb.Fatal(err)
		}
		// The name, in parentheses, may hold anything. proc(5): utime and stime are the 14th and 15th, in
		// ticks of which a second has 100.
		f := bytes.Fields(text[bytes.LastIndexByte(text, ')')+1:])
		for _, ticks := range f[11:13] {
			var n time.Duration
			if _, err := fmt.Sscan(string(ticks), &n); err != nil {
				tb.Fatal(err)
			}
			sum += n * 10 * time.Millisecond
		}
	}
	return sum
}

// A benchLoad is what a comparison asks every system for.
type benchLoad struct {
	op      string // a key of jobs
	role    string // of the node that is asked
	clients int
}

// A roundStats is what one system has done in the turns of one round.
type roundStats struct {
	latencies      []time.Duration
	elapsed        time.Duration
	server, client time.Duration // of processors
	idle, others   time.Duration // the same of the server while others had their turn, and how long that was
}

// result is what the turns come to.
func (t *roundStats) result() benchResult {
	slices.Sort(t.latencies)
	n := float64(len(t.latencies))
	f := benchResult{
		rate:   n / t.elapsed.Seconds(),
		p50:    float64(quantile(t.latencies, 0.50)) / 1e6,
		server: float64(t.server) / 1e3 / n,
		client: float64(t.client) / 1e3 / n,
		idle:   100 * float64(t.idle) / float64(t.others),
	}
	if len(t.latencies) >= 100 {
		f.p99 = float64(quantile(t.latencies, 0.99)) / 1e6
	}
	return f
}

// compareSystems has the systems take turns at l, and returns the medians of three rounds by name. Systems that are
// missing, or that have no such job, are not there. The turns are short and a round has several of each, so that a machine
// whose speed changes within seconds is the same for all.
func compareSystems(b *testing.B, l benchLoad, systems ...*benchSystem) map[string]benchResult {
	b.Helper()
	each, times := 500*time.Millisecond, 4
	if testing.Short() {
		each, times = 100*time.Millisecond, 1
	}
	self := []int{os.Getpid()}
	var value atomic.Int64 // makes every write a change
	type player struct {
		*benchSystem
		askers []sendFunc
		next   func() func() []byte
		spent  time.Duration // by the system when its last turn was over
		over   time.Time
		rounds []benchResult
	}
	play := func(p *player, t *roundStats) {
		server, client, start := cpuTime(b, p.pids()), cpuTime(b, self), time.Now()
		took, err := generateLoad(p.askers, each, p.next)
		if err != nil {
			b.Fatalf("%s: %v", p.name, err)
		}
		if !p.over.IsZero() {
			t.idle += server - p.spent
			t.others += start.Sub(p.over)
		}
		p.spent, p.over = cpuTime(b, p.pids()), time.Now()
		t.latencies = append(t.latencies, took...)
		t.elapsed += p.over.Sub(start)
		t.server += p.spent - server
		t.client += cpuTime(b, self) - client
	}
	var players []*player
	for _, s := range systems {
		j, ok := s.ops[l.op]
		if s.missing != "" || !ok {
			continue
		}
		p := &player{benchSystem: s, next: func() func() []byte {
			r := j.request()
			return func() []byte { return r.render(rand.IntN(benchKeys()), int(value.Add(1))) }
		}}
		addr := s.node(b, l.role)
		for range l.clients {
			p.askers = append(p.askers, s.dial(b, addr, j.minBody))
		}
		// No round pays for connections, nor for a program that is slow until it has run for a while.
		for range times {
			play(p, &roundStats{})
		}
		players = append(players, p)
	}
	for range 3 {
		turns := make([]roundStats, len(players))
		for range times {
			for _, i := range rand.Perm(len(players)) { // who comes after a heavy one is slower
				play(players[i], &turns[i])
			}
		}
		for i, p := range players {
			p.rounds = append(p.rounds, turns[i].result())
		}
	}
	figures := map[string]benchResult{}
	for _, p := range players {
		figures[p.name] = median(p.rounds)
	}
	return figures
}

// checkSystems writes a value to each system and reads it back, so that what is measured is known to do its
// work. It says which ones are missing.
func checkSystems(b *testing.B, systems ...*benchSystem) {
	b.Helper()
	for _, s := range systems {
		if s.missing != "" {
			// A benchmark's own log is not shown where it is left out.
			fmt.Fprintf(os.Stderr, "%s: %s is left out, it needs %s\n", b.Name(), s.name, s.missing)
			continue
		}
		read, ok := s.ops["consistent"]
		if !ok {
			read = s.ops["read"]
		}
		write, addr, key, value := s.ops["write"], s.node(b, "leader"), benchKeys()-1, rand.IntN(1e9)
		if _, err := s.dial(b, addr, write.minBody)(write.request().render(key, value)); err != nil {
			b.Fatalf("%s: %v", s.name, err)
		}
		body, err := s.dial(b, addr, read.minBody)(read.request().render(key, 0))
		if err != nil || !bytes.Contains(body, fmt.Appendf(nil, "%0*d", numberWidth, value)) {
			b.Fatalf("%s: %v, read %q after a write of %d", s.name, err, body, value)
		}
	}
}

// A ratio is of Confman's figure to that of another.
type ratio struct {
	unit, other string
	compute     func(confman, other benchResult) float64
	want        float64
}

// throughputRatio is how many times the other's operations a second Confman does.
func throughputRatio(other string, want float64) ratio {
	return ratio{"x-" + other, other, func(c, o benchResult) float64 { return c.rate / o.rate }, want}
}

// latencyRatio is how many times as long as Confman the other takes, by p50.
func latencyRatio(other string, want float64) ratio {
	return ratio{"x-" + other + "-p50", other, func(c, o benchResult) float64 { return o.p50 / c.p50 }, want}
}

// reportResults reports the figures of each system as a sub-benchmark, which does no work of its own: all have taken
// turns before.
func reportResults(b *testing.B, figures map[string]benchResult, ordered float64, systems []*benchSystem, ratios ...ratio) {
	b.Helper()
	for _, s := range systems {
		b.Run("system="+s.name, func(b *testing.B) {
			f, ok := figures[s.name]
			if !ok {
				b.Skip(s.missing)
			}
			b.ReportMetric(0, "ns/op") // leaves it out
			b.ReportMetric(f.rate, "req/s")
			b.ReportMetric(f.p50, "p50-ms")
			if f.p99 > 0 {
				b.ReportMetric(f.p99, "p99-ms")
			}
			b.ReportMetric(f.server, "server-us/op")
			b.ReportMetric(f.client, "client-us/op")
			b.ReportMetric(f.idle, "idle-%")
			if s.name != "confman" {
				return
			}
			if ordered > 0 {
				b.ReportMetric(ordered, "p99-ms-ordered")
			}
			for _, r := range ratios {
				if other, ok := figures[r.other]; ok {
					b.ReportMetric(r.compute(f, other), r.unit)
					b.ReportMetric(r.want, r.unit+"-target")
				}
			}
		})
	}
}

// startReference runs a system that is not ours. Full size takes minutes, so peers are there with CONFMAN_LONG
// or, at a smaller size, with -short.
func startReference(tb testing.TB, name string, run func(testing.TB) *benchSystem) *benchSystem {
	tb.Helper()
	if !testing.Short() && os.Getenv("CONFMAN_LONG") == "" {
		return &benchSystem{name: name, missing: "CONFMAN_LONG=1, as it takes minutes"}
	}
	return run(tb)
}

// BenchmarkReads measures clients that read one key each time, beside etcd over HTTP and JSON, and beside a handler that does nothing but answer the same.
func BenchmarkReads(b *testing.B) {
	ours, etcd := startConfman(b), startReference(b, "etcd", startEtcd)
	handler, before := startCannedServer(b, ours), startBaseline(b)
	checkSystems(b, ours, etcd)
	b.Run("clients=1", func(b *testing.B) { // as many more ask for all that the machine can do, and wait for each other
		got := compareSystems(b, benchLoad{op: "read", role: "follower", clients: 1}, ours)
		reportResults(b, got, 10, []*benchSystem{ours})
	})
	for _, role := range []string{"leader", "follower"} {
		b.Run("form=plain/node="+role, func(b *testing.B) {
			systems := append([]*benchSystem{ours, etcd, handler}, before...)
			got := compareSystems(b, benchLoad{op: "read", role: role, clients: 64}, systems...)
			reportResults(b, got, 0, systems, throughputRatio("etcd", 4), ratio{"of-handler-%", "handler", func(c, h benchResult) float64 { return 100 * c.rate / h.rate }, 75})
		})
		b.Run("form=consistent/node="+role, func(b *testing.B) {
			systems := append([]*benchSystem{ours, etcd}, before...)
			got := compareSystems(b, benchLoad{op: "consistent", role: role, clients: 64}, systems...)
			reportResults(b, got, 0, systems, throughputRatio("etcd", 2))
		})
	}
}

// BenchmarkWrites measures clients that write through the leader, beside etcd over HTTP and JSON.
func BenchmarkWrites(b *testing.B) {
	systems := append([]*benchSystem{startConfman(b), startReference(b, "etcd", startEtcd)}, startBaseline(b)...)
	checkSystems(b, systems...)
	for _, clients := range []int{1, 64, 256} {
		b.Run(fmt.Sprintf("clients=%d", clients), func(b *testing.B) {
			than := throughputRatio("etcd", 1)
			if clients == 1 {
				than = latencyRatio("etcd", 1/1.6)
			}
			got := compareSystems(b, benchLoad{op: "write", role: "leader", clients: clients}, systems...)
			reportResults(b, got, 100, systems, than)
		})
	}
}

// BenchmarkRules measures writes of a setting for which one of 1,000 rules holds, beside the same without any rule.
func BenchmarkRules(b *testing.B) {
	ruled := startConfman(b)
	rules := `{"RULES_FOR":"ruled"`
	for k := range 1000 {
		rules += fmt.Sprintf(`,"K%0*d":"x+[0-9]{%d}"`, numberWidth, k, numberWidth)
	}
	if a := ruled.cluster.leader().request(b, "PATCH", "/api/v1/config/rules", rules+"}"); a.status != http.StatusOK {
		b.Fatal(a)
	}
	free := *ruled
	free.name = "without-rules"
	write := func(ns string) map[string]benchOp {
		return map[string]benchOp{"write": {func() *requestTemplate {
			r := newPut()
			r.text = bytes.Replace(r.text, []byte("/bench/"), []byte("/"+ns+"/"), 1)
			r.key = 0 // the same one each time
			return r
		}, benchValueSize}}
	}
	ruled.ops, free.ops = write("ruled"), write("other")
	for _, clients := range []int{1, 64} {
		b.Run(fmt.Sprintf("clients=%d", clients), func(b *testing.B) {
			systems := []*benchSystem{ruled, &free}
			reportResults(b, compareSystems(b, benchLoad{op: "write", role: "leader", clients: clients}, systems...), 0, systems, throughputRatio("without-rules", 1))
		})
	}
}

// reportLatency reports the median and the longest of some times, and what was ordered.
func reportLatency(b *testing.B, took []time.Duration, ordered time.Duration) {
	b.Helper()
	slices.Sort(took)
	b.ReportMetric(0, "ns/op") // leaves it out
	b.ReportMetric(float64(quantile(took, 0.5))/1e6, "p50-ms")
	b.ReportMetric(float64(took[len(took)-1])/1e6, "max-ms")
	b.ReportMetric(float64(ordered)/1e6, "max-ms-ordered")
}

// sampleCount is how many of what takes a second an iteration takes.
func sampleCount() int {
	if testing.Short() {
		return 2
	}
	return 20
}

// waitForWrite writes to the nodes in turn until one acknowledges.
func waitForWrite(tb testing.TB, nodes []*node, value string) {
	tb.Helper()
	i := 0
	eventually(tb, waitTimeout, func() error {
		i++
		a, err := do("PUT", nodes[i%len(nodes)].url+keyPath("bench", "first"), adminKey, `{"value":"`+value+`"}`)
		if err == nil && a.status/100 != 2 {
			err = errors.New(a.String())
		}
		return err
	})
}

// BenchmarkForm measures how long three nodes that have never run take from their start until all are ready.
func BenchmarkForm(b *testing.B) {
	var took []time.Duration
	for b.Loop() {
		for range sampleCount() {
			c := newCluster(b, 3)
			start := time.Now()
			c.start()
			took = append(took, time.Since(start))
			for _, n := range c.nodes {
				n.kill()
			}
		}
	}
	reportLatency(b, took, 5*time.Second)
}

// BenchmarkElection measures how long after the leader's SIGKILL the first write is acknowledged by another node.
func BenchmarkElection(b *testing.B) {
	c := startCluster(b, 3)
	preload(b, c)
	var took []time.Duration
	for b.Loop() {
		for range sampleCount() {
			leader, others := c.roles()
			start := time.Now()
			leader.kill()
			waitForWrite(b, others, strconv.Itoa(len(took)))
			took = append(took, time.Since(start))
			leader.start()
			c.waitReady()
		}
	}
	reportLatency(b, took, 5*time.Second)
}

// BenchmarkVisible measures how long after its acknowledgement a write shows on a follower, and what three nodes of which nothing is asked take of a core.
func BenchmarkVisible(b *testing.B) {
	s := startConfman(b)
	write, read := s.dial(b, s.node(b, "leader"), 1), s.dial(b, s.node(b, "follower"), 1)
	put, get := newPut(), newGet("?stale")
	var took []time.Duration
	for b.Loop() {
		for range 50 * sampleCount() {
			key := len(took) % benchKeys()
			value := len(took) + benchKeys() // never the number in the key's name, which the answer holds too
			if _, err := write(put.render(key, value)); err != nil {
				b.Fatal(err)
			}
			start := time.Now()
			for want := fmt.Appendf(nil, "%0*d", numberWidth, value); ; {
				body, err := read(get.render(key, 0))
				if err != nil || time.Since(start) > roundTripTimeout {
					b.Fatalf("%s, %v", body, err)
				}
				if bytes.Contains(body, want) {
					break
				}
			}
			took = append(took, time.Since(start))
		}
	}
	slices.Sort(took)
	b.ReportMetric(float64(quantile(took, 0.5))/1e6, "p50-ms")
	b.ReportMetric(float64(quantile(took, 0.99))/1e6, "p99-ms")
	before, start := cpuTime(b, s.pids()), time.Now()
	time.Sleep(time.Duration(sampleCount()/2) * time.Second)
	b.ReportMetric(100*float64(cpuTime(b, s.pids())-before)/float64(time.Since(start)), "idle-cpu-%")
}

// BenchmarkService measures what services ask for on an ordinary day, 200 requests a second of which a fifth are writes, spread over all nodes. On the busy
// machine four loops compute beside the nodes. An election there means that a follower took its leader for dead. An iteration takes 20 seconds:
// -benchtime 30x runs ten minutes, which is how the default of Cluster.LowerElectionTimeout was found.
func BenchmarkService(b *testing.B) {
	const rate, clients = 200, 20
	s := startConfman(b)
	for _, loops := range []int{0, 4} {
		b.Run(fmt.Sprintf("busy-loops=%d", loops), func(b *testing.B) {
			for i := range loops {
				startBenchProcess(b, b.TempDir(), fmt.Sprint("loop", i), exec.Command("sh", "-c", "while :; do :; done"))
			}
			_, before, err := s.cluster.leader().status()
			if err != nil {
				b.Fatal(err)
			}
			var (
				mu           sync.Mutex
				wg           sync.WaitGroup
				reads, write []time.Duration
				count        = sampleCount() * rate / clients // of one client in an iteration
			)
			start := time.Now()
			for i := range clients {
				ask := s.dial(b, s.cluster.nodes[i%len(s.cluster.nodes)].api, benchValueSize)
				wg.Go(func() {
					get, put := newGet(""), newPut()
					for k := range b.N * count {
						// A request counts from when it was due, however long the one before took.
						due := start.Add(time.Duration(k*clients+i) * time.Second / rate)
						time.Sleep(time.Until(due))
						request, into := get, &reads
						if (k+i)%5 == 0 {
							request, into = put, &write
						}
						if _, err := ask(request.render(rand.IntN(benchKeys()), k*clients+i)); err != nil {
							b.Error(err)
							return
						}
						mu.Lock()
						*into = append(*into, time.Since(due))
						mu.Unlock()
					}
				})
			}
			wg.Wait()
			slices.Sort(reads)
			slices.Sort(write)
			b.ReportMetric(0, "ns/op") // leaves it out
			b.ReportMetric(float64(quantile(reads, 0.99))/1e6, "read-p99-ms")
			b.ReportMetric(float64(quantile(write, 0.5))/1e6, "write-p50-ms")
			b.ReportMetric(float64(quantile(write, 0.99))/1e6, "write-p99-ms")
			b.ReportMetric(maxAnonRSS(b, s.pids()), "MB-most")
			_, after, err := s.cluster.leader().status()
			if err != nil {
				b.Fatal(err)
			}
			b.ReportMetric(float64(after.Term-before.Term), "elections")
		})
	}
}

// BenchmarkWaits measures what clients cost that wait for a change of one key at a follower, and how long after the write's acknowledgement they hear of
// it, through Confman's own API and through Consul's.
func BenchmarkWaits(b *testing.B) {
	clients := 5000
	if testing.Short() {
		clients = 200
	}
	for _, door := range []struct{ name, target string }{
		{"confman", "/api/v1/config/waits/k?wait=5m HTTP/1.1\r\nX-API-Key: " + adminKey + "\r\nIf-None-Match: \"%d\""},
		{"consul", "/v1/kv/waits/k?index=%d&wait=5m HTTP/1.1\r\nX-Consul-Token: " + adminKey},
	} {
		b.Run("api="+door.name, func(b *testing.B) {
			c := startCluster(b, 3)
			n := c.followers()[0]
			pids := []int{n.cmd.Process.Pid}
			var took []time.Duration
			var memory, busy float64
			for i := range b.N {
				seen := c.leader().put(b, "waits", "k", fmt.Sprint("before ", i, door.name)).Revision
				request := fmt.Appendf(nil, "GET "+door.target+"\r\nHost: bench\r\n\r\n", seen)
				idle := maxAnonRSS(b, pids)
				var wg sync.WaitGroup
				heard := make([]time.Time, clients)
				for k := range clients {
					w, err := dialBench(n.api)
					if err != nil {
						b.Fatal(err)
					}
					w.timeout = 5 * time.Minute
					wg.Go(func() {
						defer w.conn.Close()
						if err := w.roundTrip(request); err != nil || w.status != http.StatusOK {
							b.Errorf("status %d, %v", w.status, err)
						}
						heard[k] = time.Now()
					})
				}
				eventually(b, waitTimeout, func() error {
					a, err := do("GET", n.url+"/metrics", readerKey, "")
					if err == nil && !bytes.Contains(a.body, fmt.Appendf(nil, "\nconfman_waits %d\n", clients)) {
						err = errors.New("not all wait yet")
					}
					return err
				})
				if i == 0 { // later ones find memory that is free already
					memory = maxAnonRSS(b, pids) - idle
				}
				before := cpuTime(b, pids)
				c.leader().put(b, "waits", "k", fmt.Sprint("after ", i, door.name))
				written := time.Now()
				wg.Wait()
				busy = float64(cpuTime(b, pids) - before)
				for _, at := range heard {
					took = append(took, max(0, at.Sub(written)))
				}
			}
			slices.Sort(took)
			b.ReportMetric(0, "ns/op") // leaves it out
			b.ReportMetric(float64(took[0])/1e6, "first-ms")
			b.ReportMetric(float64(quantile(took, 0.5))/1e6, "p50-ms")
			b.ReportMetric(float64(took[len(took)-1])/1e6, "last-ms")
			b.ReportMetric(1024*memory/float64(clients), "KB/client")
			b.ReportMetric(busy/1e3/float64(clients), "server-us/client")
		})
	}
}

// A fleet is programs that wait at the nodes of a cluster as confman run does.
type fleet struct {
	name          string
	c             *cluster
	pids          []int
	reportsStatus bool           // the nodes how each program stands
	notified      chan time.Time // of a change
	done          chan struct{}  // closed at the end

	memory, idle, restart float64 // KB of each program, percent of a core, and microseconds of each program for a change
	latencies             []time.Duration
}

// simulateProgram is one program: a second after each change it is started again, and then it is watched for probationPeriod.
func (f *fleet) simulateProgram(tb testing.TB, number int, revision uint64) {
	n := f.c.nodes[number%len(f.c.nodes)]
	w, err := dialBench(n.api)
	if err != nil {
		tb.Error(err)
		return
	}
	defer w.conn.Close()
	var changed time.Time
	for {
		pause := time.After(time.Second)
		now := programReport{ID: fmt.Sprint("k3f9-", number), Name: "api@srv3", State: stateRunning, Revision: revision, Seen: revision, Since: changed}
		due := changed.Add(time.Second)
		proven := due.Add(probationPeriod)
		if time.Now().Before(proven) {
			now.State, now.Until = stateStarting, &proven
		}
		if time.Now().Before(due) {
			now.State, now.Until = stateWaiting, &due
		}
		wait, header := longPollWait, ""
		if f.reportsStatus {
			wait, header = now.pollTimeout(), "\r\nConfman-Running: "+now.header()
		}
		err := w.roundTrip(fmt.Appendf(nil, "GET /api/v1/config/fleet?map&wait=%v HTTP/1.1\r\nHost: bench\r\nX-API-Key: %s\r\nIf-None-Match: \"%d\"%s\r\n\r\n",
			wait, adminKey, revision, header))
		select {
		case <-f.done:
			return
		default:
		}
		if err == nil && w.status == http.StatusServiceUnavailable { // while the nodes elect a leader
			<-pause
			continue
		}
		if err != nil || w.status != http.StatusOK && w.status != http.StatusNotModified {
			tb.Errorf("%s: status %d, %v: %s", f.name, w.status, err, w.body)
			return
		}
		if w.status == http.StatusOK {
			revision, changed = w.etag, time.Now()
			f.notified <- changed
		}
		<-pause
	}
}

func (f *fleet) totalRSS(tb testing.TB) (mb float64) {
	for _, pid := range f.pids {
		mb += maxAnonRSS(tb, []int{pid})
	}
	return mb
}

// BenchmarkPrograms measures what services under confman run cost three nodes: their memory, what they take of a core while nothing changes, and what a change
// takes that starts all of them again, until they have run for a while. The programs of an earlier version do not tell how they stand. Both versions have
// their programs at the same time, so a machine whose speed changes is the same for both.
func BenchmarkPrograms(b *testing.B) {
	programs, calm, change, rounds := 1000, 20*time.Second, 15*time.Second, 3
	if testing.Short() {
		programs, calm, change, rounds = 30, time.Second, time.Second, 1
	}
	fleets := []*fleet{{name: "confman", reportsStatus: true}}
	if os.Getenv("CONFMAN_BEFORE") != "" {
		fleets = append(fleets, &fleet{name: "before"})
	}
	for _, f := range fleets {
		f.c = newCluster(b, 3)
		for _, n := range f.c.nodes {
			if !f.reportsStatus {
				n.exe = os.Getenv("CONFMAN_BEFORE")
				f.c.expectedErrors = []string{"raft: "}
			}
		}
		f.c.start()
		for _, n := range f.c.nodes {
			f.pids = append(f.pids, n.cmd.Process.Pid)
		}
		f.notified, f.done = make(chan time.Time, programs), make(chan struct{})
		defer close(f.done)
		revision := f.c.leader().put(b, "fleet", "LEVEL", "first").Revision
		before := f.totalRSS(b)
		for k := range programs {
			go f.simulateProgram(b, k, revision)
		}
		time.Sleep(calm) // until each has asked at least once more
		f.memory = 1024 * (f.totalRSS(b) - before) / float64(programs)
	}

	for round := range rounds {
		start, at := time.Now(), make([]time.Duration, len(fleets))
		for i, f := range fleets {
			at[i] = cpuTime(b, f.pids)
		}
		time.Sleep(calm)
		for i, f := range fleets {
			f.idle += 100 * float64(cpuTime(b, f.pids)-at[i]) / float64(time.Since(start)) / float64(rounds)
		}
		for _, i := range rand.Perm(len(fleets)) {
			f := fleets[i]
			before := cpuTime(b, f.pids)
			f.c.leader().put(b, "fleet", "LEVEL", fmt.Sprint("round ", round))
			written := time.Now()
			for range programs {
				select {
				case at := <-f.notified:
					f.latencies = append(f.latencies, max(0, at.Sub(written)))
				case <-time.After(waitTimeout):
					b.Fatalf("%s: a program has not heard of a change", f.name)
				}
			}
			time.Sleep(time.Until(written.Add(change)))
			f.restart += float64(cpuTime(b, f.pids)-before) / 1e3 / float64(programs*rounds)
		}
	}
	for _, f := range fleets {
		b.Run("system="+f.name, func(b *testing.B) {
			slices.Sort(f.latencies)
			b.ReportMetric(0, "ns/op") // leaves it out
			b.ReportMetric(f.memory, "KB/program")
			b.ReportMetric(f.idle, "idle-%")
			b.ReportMetric(f.restart, "change-us/program")
			b.ReportMetric(float64(quantile(f.latencies, 0.5))/1e6, "p50-ms")
			b.ReportMetric(float64(f.latencies[len(f.latencies)-1])/1e6, "last-ms")
		})
	}
}

// BenchmarkKeys measures how soon after the answer a new key works on every node, and how soon a removed one ends there, with what it holds. Each second
// time another node begins to lead meanwhile.
func BenchmarkKeys(b *testing.B) {
	c := startCluster(b, 3)
	c.nodes[0].put(b, "held", "k", "v")
	answers := func(key string, want int) {
		b.Helper()
		for _, n := range c.nodes {
			eventually(b, waitTimeout, func() error {
				a, err := do("GET", n.url+"/api/v1/whoami", key, "")
				if err == nil && a.status != want {
					err = fmt.Errorf("%s answers %v", n.id, a)
				}
				return err
			})
		}
	}
	var took []time.Duration
	for b.Loop() {
		for i := range sampleCount() {
			path := fmt.Sprintf("/api/v1/keys/k%d", len(took))
			a := c.nodes[i%3].request(b, "PUT", path, `{"role":"reader"}`)
			start := time.Now()
			var made struct{ Key string }
			if err := json.Unmarshal(a.body, &made); err != nil {
				b.Fatal(err)
			}
			answers(made.Key, http.StatusOK)
			took = append(took, time.Since(start))

			var held []*openWatches
			for _, n := range c.nodes {
				held = append(held, startWatches(b, n, "held", made.Key))
			}
			if i%2 == 1 {
				c.nodes[0].moveLeader(b, c.followers()[0])
			}
			c.nodes[(i+1)%3].request(b, "DELETE", path, "")
			start = time.Now()
			answers(made.Key, http.StatusUnauthorized)
			for _, h := range held {
				h.expect(http.StatusUnauthorized)
			}
			took = append(took, time.Since(start))
		}
	}
	reportLatency(b, took, time.Second)
}

// BenchmarkPast measures reads of the past with a million events in the trail: one key in any revision, and a namespace of 1,000 keys as it was 10,000 of
// its own changes ago.
func BenchmarkPast(b *testing.B) {
	const keys = 1000
	w := newTestStore(b, b.TempDir())
	all := func(ns string) *command {
		c := &command{Op: "patch", NS: ns}
		for i := range keys {
			value := strconv.Itoa(rand.IntN(1_000_000))
			c.Changes = append(c.Changes, change{Key: fmt.Sprintf("service/setting-%04d", i), Value: &value, Type: "string"})
		}
		return c
	}
	w.apply(all("web"))
	old := w.st.applied().Revision
	for range benchKeys() / 200 {
		for range 20 { // the changes of web are far apart
			w.apply(setCommand("web", fmt.Sprintf("service/setting-%04d", rand.IntN(keys)), strconv.Itoa(rand.IntN(1_000_000))))
		}
		w.apply(all("other"), all("another"))
	}

	b.Run("read=key", func(b *testing.B) {
		var took []time.Duration
		for b.Loop() {
			start := time.Now()
			err := w.st.view(func(v *view) error {
				_, err := v.recordAt("web", fmt.Sprintf("service/setting-%04d", rand.IntN(keys)), rand.Uint64N(w.st.applied().Revision))
				return err
			})
			if err != nil {
				b.Fatal(err)
			}
			took = append(took, time.Since(start))
		}
		reportLatency(b, took, 5*time.Millisecond)
	})
	b.Run("read=namespace", func(b *testing.B) {
		var took []time.Duration
		for b.Loop() {
			start := time.Now()
			if names, _ := readNamespaceAt(b, w.st, "web", "", "", old); len(names) != keys {
				b.Fatalf("web had %d keys", len(names))
			}
			took = append(took, time.Since(start))
		}
		reportLatency(b, took, 200*time.Millisecond)
	})
}

// BenchmarkFind measures how soon a search answers that looks for one of 100,000 keys: its first page, and all of them.
func BenchmarkFind(b *testing.B) {
	c := startCluster(b, 3)
	preload(b, c)
	n := c.nodes[0]
	n.put(b, "shop", "db/host", "db3.internal")
	var first, whole []time.Duration
	for b.Loop() {
		for range sampleCount() {
			start := time.Now()
			found, searched := 0, 0
			for path := "/api/v1/search?find=db3.internal"; path != ""; {
				var page struct {
					Items      []struct{ Key string }
					Searched   int
					Pagination struct{ NextCursor string }
				}
				a := n.request(b, "GET", path, "")
				if err := json.Unmarshal(a.body, &page); err != nil || a.status != http.StatusOK {
					b.Fatalf("a search: %v", a)
				}
				if searched == 0 {
					first = append(first, time.Since(start))
				}
				found += len(page.Items)
				searched += page.Searched
				path = ""
				if page.Pagination.NextCursor != "" {
					path = "/api/v1/search?find=db3.internal&cursor=" + page.Pagination.NextCursor
				}
			}
			whole = append(whole, time.Since(start))
			if found != 1 || searched != benchKeys()+1 {
				b.Fatalf("the search has found %d entries among %d", found, searched)
			}
		}
	}
	reportLatency(b, first, 300*time.Millisecond)
	slices.Sort(whole)
	b.ReportMetric(float64(quantile(whole, 0.5))/1e6, "whole-p50-ms")
}

// maxAnonRSS is the memory of the largest of some processes in megabytes, without the files that are mapped.
func maxAnonRSS(tb testing.TB, pids []int) (mb float64) {
	tb.Helper()
	for _, pid := range pids {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			tb.Fatal(err)
		}
		_, rest, _ := strings.Cut(string(text), "RssAnon:")
		var kb float64
		if _, err := fmt.Sscan(rest, &kb); err != nil {
			tb.Fatal(err)
		}
		mb = max(mb, kb/1024)
	}
	return mb
}
