// The questions that nodes ask each other on the Raft port. serveQuestions lists them.

package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/hashicorp/raft"
)

// serveQuestions answers the other nodes until this one stops. They ask with GET, and a question that cannot be
// answered is a 503:
//
//	/node       how are you: a report
//	/revision   your revision while you lead, see confirmedRevision
//	/join       call me, if I am a member, see answerJoin
//	/keycount   the number of keys in the store
//	/room       have you room for a snapshot of so many bytes: "", or why not
//	/programs   which programs run with a namespace and wait at your API
//
// Under /api/ and /v1/ is the API, for writes that they pass on.
func (n *raftNode) serveQuestions(api http.Handler) error {
	questions := http.NewServeMux()
	questions.HandleFunc("GET /node", n.answering(n.answerNode))
	questions.HandleFunc("GET /revision", n.answering(n.answerRevision))
	questions.HandleFunc("GET /join", n.answering(n.answerJoin))
	questions.HandleFunc("GET /keycount", n.answering(func(context.Context, url.Values) (any, error) { return n.store.keyCount() }))
	questions.HandleFunc("GET /room", n.answering(n.answerRoom))
	questions.HandleFunc("GET /programs", n.answering(n.answerPrograms))
	all := func(w http.ResponseWriter, r *http.Request) {
		// After a change of the secrets a connection ends after an answer, and not in the middle of a write that is
		// passed on.
		if c := r.Context().Value(betweenNodes{}).(*peerConn); c.ring != n.network.ring.Load() {
			w.Header().Set("Connection", "close")
		}
		isAPI := strings.HasPrefix(r.URL.Path, "/api/") || strings.HasPrefix(r.URL.Path, consulPrefix)
		if !isAPI {
			questions.ServeHTTP(w, r)
			return
		}
		api.ServeHTTP(w, r) // not through the mux, which would clean the path
	}
	srv := &http.Server{
		Handler: http.HandlerFunc(all),
		// The head of a write that is passed on has a few members more than its client's, and net/http writes "a:" as
		// "A: ".
		MaxHeaderBytes: n.cfg.Limits.MaxHeaderBytes*5/4 + 8<<10,
		IdleTimeout:    peerIdle,
		ErrorLog:       slog.NewLogLogger(n.log.Handler(), slog.LevelWarn),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, betweenNodes{}, c)
		},
	}
	context.AfterFunc(n.ctx, func() { srv.Close() })
	ended, end := context.WithCancel(context.Background())
	err := srv.Serve(questionStream{n.network, ended, end})
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// answering makes a handler of a function that answers a question.
func (n *raftNode) answering(answer func(context.Context, url.Values) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 2*n.cfg.requestTimeout())
		defer cancel()
		v, err := answer(ctx, r.URL.Query())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		json.MarshalWrite(w, v, replaceInvalidUTF8) // who asks notices half an answer
	}
}

// A questionStream is the side of a network on which nodes ask each other. Closing it leaves raft's side open.
type questionStream struct {
	*network
	ended context.Context
	end   context.CancelFunc
}

// Accept implements net.Listener.
func (s questionStream) Accept() (net.Conn, error) { return s.next(s.http, s.ended.Done()) }

// Close implements net.Listener.
func (s questionStream) Close() error {
	s.end()
	return nil
}

// Addr implements net.Listener.
func (s questionStream) Addr() net.Addr { return nodeAddr(s.id) }

// askTime bounds one question to another node.
const askTime = time.Second

// errUnknownQuestion means that the other node runs a version without the requested path.
var errUnknownQuestion = errors.New("request not supported by this version")

// ask puts a question to another node and decodes its answer into to.
func ask(ctx context.Context, by http.RoundTripper, id, path string, to any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+id+path, nil)
	if err != nil {
		return err
	}
	resp, err := by.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("ask node %s: %w", id, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 16<<20))
	if err != nil {
		return fmt.Errorf("ask node %s: %w", id, err)
	}
	if resp.StatusCode == http.StatusNotFound {
		return fmt.Errorf("ask node %s: %w", id, errUnknownQuestion)
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("node %s answers: %s", id, bytes.TrimSpace(b))
	}
	if err := json.Unmarshal(b, to); err != nil {
		return fmt.Errorf("node %s answers: %w", id, err)
	}
	return nil
}

// question is a question to another node that says who asks.
func (n *raftNode) question(path string, revision uint64) string {
	return path + "?" + url.Values{
		"from":     {string(member{nodeConfig: n.cfg.self()}.address())},
		"identity": {strconv.FormatUint(n.identity.file.Number, 10)},
		"revision": {strconv.FormatUint(revision, 10)},
	}.Encode()
}

// askNode asks a node, which may be this one, how it is, and for the hash at a revision if that is not 0.
func (n *raftNode) askNode(ctx context.Context, id string, revision uint64) (r report, err error) {
	if id == n.id {
		v, err := n.answerNode(ctx, url.Values{"revision": {strconv.FormatUint(revision, 10)}})
		if err != nil {
			return report{}, err
		}
		return v.(report), nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	err = ask(ctx, n.network.asks.Load(), id, n.question("/node", revision), &r)
	if err != nil {
		return report{}, err
	}
	n.membership.seen.Store(id, r.Identity)
	return r, nil
}

// askNodes asks nodes how they are. Those that do not answer are missing.
func (n *raftNode) askNodes(ctx context.Context, ids []string, revision uint64) map[string]report {
	var mu sync.Mutex // guards reports
	reports := map[string]report{}
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() {
			if r, err := n.askNode(ctx, id, revision); err == nil {
				mu.Lock()
				reports[id] = r
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return reports
}

// askAt puts a question to a node at places that need not be known as its own.
func (n *raftNode) askAt(ctx context.Context, id string, places []string, path string, to any) error {
	by := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return n.network.dialAny(ctx, "http", id, places)
	}}
	return ask(ctx, by, id, n.question(path, 0), to)
}

// A report is the answer to the question "how are you", /node. Its row is what the node says of itself.
type report struct {
	nodeRow
	Identity uint64 `json:"identity"`
	Holds    string `json:"holds"` // see below
	Term     uint64 `json:"term"`
	Applied  uint64 `json:"applied"` // the last raft entry in its state
	HashAt   string `json:"hashAt"`  // the hash of the newest event up to the revision that was asked for, if it has that
	Full     bool   `json:"full"`    // its disk takes deletes only
	Stuck    bool   `json:"stuck"`   // its disk takes nothing
	Leader   string `json:"leader"`  // the leader's address, if it knows one
	Behind   bool   `json:"behind"`  // see catchingUp

	Knows []string `json:"knows"` // of laterOps
}

// A nodeRow is a node as /api/v1/cluster shows it.
type nodeRow struct {
	ID            string `json:"id"`
	Address       string `json:"address"`
	APIPort       int    `json:"apiPort"`
	RaftPort      int    `json:"raftPort"`
	Role          string `json:"role"` // as in /health/ready, or unreachable
	Voter         bool   `json:"voter"`
	Revision      uint64 `json:"revision"`
	Hash          string `json:"hash"`
	StalenessMs   int64  `json:"stalenessMs"`
	LastContactMs int64  `json:"lastContactMs"` // since it heard from a leader; 0 on the leader, -1 if unknown
	Version       string `json:"version"`
	DiskFreeBytes int64  `json:"diskFreeBytes"`
}

// answerNode answers "how are you".
func (n *raftNode) answerNode(_ context.Context, q url.Values) (any, error) {
	from := parseAddress(q.Get("from"))
	identity, _ := strconv.ParseUint(q.Get("identity"), 10, 64)
	n.noteMove(from, identity)

	pos, me := n.store.at(), n.cfg.self()
	r := report{
		nodeRow: nodeRow{
			ID:            n.id,
			Address:       me.Address,
			APIPort:       me.ApiPort,
			RaftPort:      me.RaftPort,
			Role:          n.role(),
			Revision:      pos.Revision,
			Hash:          hex.EncodeToString(pos.Hash[:]),
			StalenessMs:   n.staleness(),
			LastContactMs: n.lastContactMs(),
			Version:       version(),
			DiskFreeBytes: int64(n.disk.free.Load()),
		},
		Identity: n.identity.file.Number,
		Holds:    n.identity.holds(from.Id, identity),
		Term:     n.term(),
		Applied:  pos.index,
		Full:     !n.disk.hasRoom(true),
		Stuck:    !n.disk.hasRoom(false),
		Knows:    laterOps,
	}
	r.Behind = r.Holds != holdsNothing && n.catchingUp()
	if id, _ := n.leader(); id != "" {
		leader, _ := n.member(id)
		r.Leader = string(leader.address())
	}

	revision, _ := strconv.ParseUint(q.Get("revision"), 10, 64)
	if revision > 0 {
		hash, known, err := n.store.hashAt(revision)
		if err != nil {
			return nil, err
		}
		if known {
			r.HashAt = hex.EncodeToString(hash[:])
		}
	}
	return r, nil
}

// noteMove notes where the node is that asks, if that is news. There may be no leader that could change raft's
// configuration, because this node's vote is missing.
func (n *raftNode) noteMove(from member, identity uint64) {
	seen, ok := n.membership.seen.Load(from.Id)
	if ok && seen == identity && !slices.Contains(n.addresses(from.Id), from.at()) {
		n.membership.moved.Store(from.Id, from)
	}
}

// lastContactMs is how long ago this node heard from a leader, in milliseconds: 0 on the leader, -1 if unknown.
func (n *raftNode) lastContactMs() int64 {
	r := n.raft.Load()
	if r == nil {
		return -1
	}
	if r.State() == raft.Leader {
		return 0
	}
	last := r.LastContact()
	if last.IsZero() {
		return -1
	}
	return stalenessMs(&last)
}

// rows returns members as they say themselves how they are, asked now.
func (n *raftNode) rows(ctx context.Context, members ...member) (rows []nodeRow) {
	reports := n.askNodes(ctx, ids(members), 0)
	for _, m := range members {
		row := nodeRow{Role: "unreachable", StalenessMs: -1, LastContactMs: -1, DiskFreeBytes: -1}
		if said, ok := reports[m.Id]; ok {
			row = said.nodeRow
		}
		row.ID = m.Id
		row.Address = m.Address
		row.APIPort = m.ApiPort
		row.RaftPort = m.RaftPort
		row.Voter = m.voter
		rows = append(rows, row)
	}
	return rows
}

// lag returns how many raft entries each other member is behind, if this node leads.
func (n *raftNode) lag() map[string]int64 {
	reports := n.membership.reports.Load()
	if reports == nil || !n.leads() {
		return nil
	}
	lag := map[string]int64{}
	for _, m := range n.members() {
		if m.Id != n.id {
			lag[m.Id] = max(int64(n.store.at().index)-int64((*reports)[m.Id].Applied), 0)
		}
	}
	return lag
}
