// The bbolt file state.db: its format, its lifecycle, its transactions and how they fail, and the
// notifications that follow a commit.

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-json-experiment/json"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// A store is the replicated state of one node: the bbolt file state.db.
//
// In the table below name[n] is a field of n bytes, and name[] runs to the end. Numbers are unsigned
// and big-endian, so the byte order of keys is the order of numbers. A place is the position of an
// event in the trail, rev[8] n[2]; ten zeros mean none. crc is the CRC-32C of the key and of what
// follows the crc.
//
//	bucket      key           value
//	meta        "format"      version[4], which is 1, or 2 from the first of format2Ops on
//	meta        "applied"     crc[4] index[8] of the last raft entry in this file
//	meta        "position"    crc[4] position[], JSON
//	entries     ns 00 key     crc[4] rev[8] version[8] history entry[], JSON
//	deleted     ns 00 key     crc[4] rev[8] version[8] history
//	namespaces  ns            crc[4] namespace[], JSON
//	trail       rev[8] n[2]   crc[4] place[10] history size[4] replaced[size] event[], JSON
//	reverts     rev[8]        crc[4] time[8] revert[], JSON
//	keys        name[]        crc[4] apiKey[], JSON
//
// A history is changes[8] k[1] place[10]*k, see history. The place that begins an event is that of
// the event before it in the same namespace. Replaced is the entry that the event took the place
// of, without its names and value; it is empty if there was none.
//
// For example, after key db.url of namespace billing is set for the first time, in revision 258:
//
//	entries  62 69 6c 6c 69 6e 67 00 64 62 2e 75 72 6c
//	         crc, 00 00 00 00 00 00 01 02, 00 00 00 00 00 00 00 01,
//	         00 00 00 00 00 00 00 01, 01, 00 00 00 00 00 00 01 02 00 00, {"namespace":"billing",...}
//	trail    00 00 00 00 00 00 01 02 00 00
//	         crc, 00 00 00 00 00 00 00 00 00 00, 00 00 00 00 00 00 00 01, 00, 00 00 00 00, {"id":"258-0",...}
//
// Raft's snapshot and log are the truth, and this file follows them. So it is not fsynced while it is
// in use, and a file that may be damaged is deleted and made again; judge says when.
type store struct {
	dir  string
	halt func(error) // ends the process and does not return; nil in tests, which get the error instead

	mu sync.RWMutex // held for reading while a transaction begins, and for writing while replace changes db
	db *bbolt.DB

	state    atomic.Pointer[appliedState] // what is committed
	notifier notifier                     // rung after each commit that changed what they wait for
}

// openStore opens dir/state.db, or makes an empty one. It deletes a file that may be damaged, and raft fills a new
// one from its snapshot and log. how says what became of the file.
func openStore(dir string) (s *store, how string, err error) {
	s = &store{dir: dir}
	inUse, err := mountFingerprint(dir)
	if err != nil {
		return nil, "", err
	}
	how, err = s.removeIfUnsafe(inUse)
	if err != nil {
		return nil, "", err
	}
	if err := os.RemoveAll(s.path() + restoreSuffix); err != nil { // it may be large
		return nil, "", err
	}

	// bbolt may end the process while it opens a damaged file. Then the next start finds this mark.
	if err := s.writeMarker(markerOpening); err != nil {
		return nil, "", err
	}
	err = s.open()
	if errors.Is(err, errCorrupt) {
		how = rebuildAfterCorruption
		if err := os.Remove(s.path()); err != nil {
			return nil, "", err
		}
		err = s.open()
	}
	if err != nil {
		return nil, "", err
	}
	if err := s.writeMarker(inUse); err != nil {
		return nil, "", err
	}
	return s, how, nil
}

// open opens the file and checks what the checksums of records do not show.
func (s *store) open() error {
	db, pos, err := openStateDB(s.path())
	if err != nil {
		return err
	}
	s.db = db
	s.state.Store(pos)
	if err := s.view(func(v *view) error { v.verifyKeyCounts(); return nil }); err != nil {
		db.Close()
		return err
	}
	return nil
}

// openStateDB opens a state file, or makes it. The error is errCorrupt if the file is damaged.
func openStateDB(path string) (db *bbolt.DB, pos *appliedState, err error) {
	err = recoverTx(path, func() (err error) {
		db, err = bbolt.Open(path, 0o600, &bbolt.Options{
			Timeout:      time.Second,
			FreelistType: bbolt.FreelistMapType,
			// With the list of free pages in each commit, commits beside a long reader took 30 ms instead
			// of 0.6 ms. Without it, opening the file looks at each page: 0.5 s for 1.7 GB.
			NoFreelistSync: true,
			NoSync:         true,
			NoGrowSync:     true,
			NoStatistics:   true,
			// This takes address space, not memory. While the file outgrows its map, bbolt stops
			// all writers until the last reader is done, and then all readers.
			InitialMmapSize: initialMmapSize(min(16<<30, math.MaxInt/4)),
		})
		if err != nil {
			return err
		}
		pos, err = initStateDB(db)
		return err
	})
	if err == nil {
		return db, pos, nil
	}
	if db != nil {
		go db.Close() // never returns if bbolt has panicked with its lock taken
	}
	if isCorruptionError(err) {
		err = fmt.Errorf("%w: %w", err, errCorrupt)
	}
	return nil, nil, fmt.Errorf("open %s: %w", path, err)
}

// initStateDB makes the buckets of a new state file, and looks at the format and the newest events of any.
func initStateDB(db *bbolt.DB) (pos *appliedState, err error) {
	err = db.Update(func(tx *bbolt.Tx) error {
		if tx.Bucket(bucketMeta) != nil {
			return nil
		}
		buckets := [][]byte{bucketMeta, bucketEntries, bucketDeleted, bucketNamespaces, bucketAudit, bucketReverts, bucketAPIKeys}
		for _, name := range buckets {
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		return tx.Bucket(bucketMeta).Put(keyFormat, encodeFormat(1))
	})
	if err != nil {
		return nil, err
	}
	err = db.View(func(tx *bbolt.Tx) error {
		v := &view{tx: tx}
		pos = v.appliedState()
		v.verifyChainTail()
		return nil
	})
	return pos, err
}

// isCorruptionError reports whether bbolt fails because a file is not as it wrote it.
func isCorruptionError(err error) bool {
	for _, damage := range []error{
		bolterrors.ErrInvalid, bolterrors.ErrChecksum, bolterrors.ErrVersionMismatch,
		bolterrors.ErrBucketExists, bolterrors.ErrIncompatibleValue,
	} {
		if errors.Is(err, damage) {
			return true
		}
	}
	return strings.HasPrefix(err.Error(), "file size too small")
}

func (s *store) path() string { return filepath.Join(s.dir, "state.db") }

// applied returns the position of what is committed now.
func (s *store) applied() *appliedState { return s.state.Load() }

// view calls f with the current state. f must not wait for a client, because pages freed meanwhile
// cannot be reused. A panic in f becomes an error, and stops the node only if the file is corrupt;
// see guarded.
func (s *store) view(f func(*view) error) error {
	err := recoverTx(s.path(), func() error {
		s.mu.RLock()
		tx, err := s.db.Begin(false)
		s.mu.RUnlock()
		if err != nil {
			return err
		}
		defer tx.Rollback()
		return f(&view{tx: tx})
	})
	if err != nil {
		s.haltIfCorrupt(err)
	}
	return err
}

// inView returns the result of calling f in a view of s.
func inView[T any](s *store, f func(*view) T) (result T, err error) {
	err = s.view(func(v *view) error {
		result = f(v)
		return nil
	})
	return result, err
}

// haltIfCorrupt ends the process if err says that the state file is damaged: no answer may come from it. The next
// start makes it again. Where nothing can end the process, haltIfCorrupt returns.
func (s *store) haltIfCorrupt(err error) {
	if s.halt == nil || !errors.Is(err, errCorrupt) {
		return
	}
	if s.writeMarker(markerCorrupt) != nil {
		s.halt(fmt.Errorf("%w; remove %s and start again: it is rebuilt from raft's snapshot and log", err, s.path()))
	}
	s.halt(fmt.Errorf("%w; start again: %s is rebuilt from raft's snapshot and log", err, s.path()))
}

// hashAt returns the hash of the last event of a revision. ok is false if the store has not come that far, has trimmed it,
// or has skipped it when it was made from a backup.
func (s *store) hashAt(rev uint64) (h [32]byte, ok bool, err error) {
	err = s.view(func(v *view) error {
		cut := v.appliedState().Trimmed.Rev
		ok = rev == cut || rev > cut && v.event(eventID{rev, 0}) != nil
		if ok {
			h = v.chainHash(revisionEnd(rev))
		}
		return nil
	})
	return h, ok, err
}

// keyCount returns the number of keys in all namespaces.
func (s *store) keyCount() (uint64, error) {
	t, err := inView(s, (*view).totals)
	return t.keys, err
}

// waitForRevision waits until the store has applied revision rev. It returns false if ctx ends before that.
func (s *store) waitForRevision(ctx context.Context, rev uint64) bool {
	return s.waitUntil(ctx, func(p *appliedState) bool { return p.Revision >= rev })
}

// waitUntil waits until the position is as f wants it. It returns false if ctx ends before that.
func (s *store) waitUntil(ctx context.Context, f func(*appliedState) bool) bool {
	if f(s.applied()) {
		return true
	}
	bell := s.notifier.subscribe(topicCommit)
	defer s.notifier.unsubscribe(topicCommit, bell)
	for !f(s.applied()) {
		select {
		case <-bell:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// restoreSuffix ends the name of a state file that replace has not finished.
const restoreSuffix = ".restore"

// restore makes the state file the one that r holds, as a snapshot wrote it. Only raft's FSM
// goroutine or NewRaft calls it.
func (s *store) restore(r io.Reader) error {
	tmp := s.path() + restoreSuffix
	f, err := os.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r)
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write %s: %w", tmp, err)
	}
	db, pos, err := openStateDB(tmp)
	if err != nil {
		return err
	}
	if err := os.Rename(tmp, s.path()); err != nil {
		db.Close()
		return err
	}
	s.mu.Lock()
	old := s.db
	s.db = db
	s.state.Store(pos)
	s.mu.Unlock()
	go old.Close() // waits for its readers; a snapshot may be one
	s.notifier.notifyAll()
	return nil
}

// Close writes everything to the disk and says so in state.mark. Nothing may be applied any more.
func (s *store) Close() error {
	s.db.NoFreelistSync = false // with the list of free pages in it, the file opens at once
	if err := s.db.Update(func(*bbolt.Tx) error { return nil }); err != nil {
		return fmt.Errorf("write %s: %w", s.path(), err)
	}
	if err := s.db.Sync(); err != nil {
		return fmt.Errorf("write %s: %w", s.path(), err)
	}
	if err := s.db.Close(); err != nil {
		return err
	}
	return s.writeMarker(markerClean)
}

// copyTo writes the state file as the view sees it, page for page, after it has checked that: a copy must
// not hand on damage.
func (v *view) copyTo(w io.Writer) (int64, error) {
	v.verifyAll()
	return v.tx.WriteTo(w)
}

// verifyAll checks the checksum of every record, and that no entry and no event is missing.
func (v *view) verifyAll() {
	// The iterators verify whatever they read.
	for _, name := range [][]byte{bucketDeleted, bucketReverts, bucketAPIKeys} {
		for range v.scan(name, nil, nil) {
		}
	}
	for range v.eventsAfter(eventID{}) {
	}
	v.verifyKeyCounts()
}

// verifyKeyCounts checks that each namespace has as many keys as its record says. A page that was lost takes
// entries away without a wrong checksum. The trail needs no such check: its events name each other.
func (v *view) verifyKeyCounts() {
	found := map[string]uint64{}
	for key := range v.scan(bucketEntries, nil, nil) {
		ns, _, _ := bytes.Cut(key, []byte{0})
		found[string(ns)]++
	}
	for n := range v.namespaces("", "") {
		if found[n.Path] != n.Keys {
			panic(corruptf("namespace %q has %d keys, and there are %d", n.Path, n.Keys, found[n.Path]))
		}
		delete(found, n.Path)
	}
	if len(found) > 0 {
		panic(corruptf("there are keys of namespaces %q, which are not there", slices.Sorted(maps.Keys(found))))
	}
}

// A txError is the panic value that aborts a transaction. The code that reads and writes records
// cannot recover from a corrupt record or a failed write, so it panics instead of returning an
// error at every level, as encoding/json does. guarded returns err to the caller of the
// transaction. Nothing that can panic with a txError may run outside guarded.
type txError struct{ err error }

// corruptf returns the panic value for a damaged state file.
func corruptf(format string, args ...any) txError {
	return txError{fmt.Errorf("state.db: %s: %w", fmt.Sprintf(format, args...), errCorrupt)}
}

// abortOn aborts the transaction if err is not nil. It does not mark the file as corrupt.
func abortOn(err error) {
	if err != nil {
		panic(txError{err})
	}
}

// marshalInTx returns v as JSON, or aborts the transaction.
func marshalInTx(v any, opts ...json.Options) []byte {
	text, err := json.Marshal(v, opts...)
	abortOn(err)
	return text
}

// errCorrupt is in every error that says that a stored record is not what was written.
var errCorrupt = errors.New("checksum mismatch")

// errBug marks a panic in a transaction that was not caused by a damaged file.
var errBug = errors.New("internal error")

// errAddressSpace is in every error that says that a file could not be mapped into memory.
var errAddressSpace = errors.New("this process may use too little address space; raise ulimit -v, or LimitAS in its unit")

// recoveryAdvice returns what to do after an error of a file that ends the process.
func recoveryAdvice(err error, usual string) string {
	switch {
	case errors.Is(err, errAddressSpace):
		return "then start the node again"
	case errors.Is(err, errBug):
		return "keep the data directory, restart the node, and report this bug"
	case errors.Is(err, errCorrupt):
		return adviceRejoin // another start would meet the same
	}
	return usual
}

// initialMmapSize is how much address space the map of a file gets at first: most, or less if the process may not use much. There are
// two files, while a snapshot is received three, and the program itself needs some.
func initialMmapSize(most int) int { return int(min(uint64(most), maxAddressSpace()/8)) }

// recoverTx runs f on the file at path and turns a panic into an error. A txError yields the error
// that it carries. bbolt panics on an invalid page, and the kernel sends a signal for a page that
// the disk cannot read: both become errCorrupt. Any other panic says nothing about the file: it is
// logged with its stack and becomes errBug.
func recoverTx(path string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		p := recover()
		abort, isAbort := p.(txError)
		switch {
		case p == nil:
		case isAbort:
			err = abort.err
		case isCorruptionPanic(p):
			err = fmt.Errorf("%s: %v: %w", path, p, errCorrupt)
		default:
			slog.Error("panic in a transaction", "file", path, "error", p, "stack", string(debug.Stack()))
			err = fmt.Errorf("%w: panic: %v", errBug, p)
		}
	}()
	err = f()
	if err != nil && strings.Contains(err.Error(), syscall.ENOMEM.Error()) { // of some errors bbolt hands on the text alone
		return fmt.Errorf("%w: %w", err, errAddressSpace)
	}
	return err
}

// isCorruptionPanic reports whether the panic p indicates a damaged file: it is a memory fault, or
// the storage library raised it. It inspects the stack, so it must be called from the deferred
// function that recovered p.
func isCorruptionPanic(p any) bool {
	if _, isFault := p.(interface{ Addr() uintptr }); isFault { // see debug.SetPanicOnFault
		return true
	}
	if p == "assertion failed: tx closed" { // raised by bbolt, but the caller is at fault
		return false
	}

	pcs := make([]uintptr, 64)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(1, pcs)])
	frame, more := frames.Next()
	ownPackage := frame.Function[:strings.LastIndex(frame.Function, ".")+1]
	for more && frame.Function != "runtime.gopanic" {
		frame, more = frames.Next()
	}
	// The innermost frame that belongs to the storage library or to this package decides.
	for more && !strings.HasPrefix(frame.Function, ownPackage) {
		if strings.HasPrefix(frame.Function, "go.etcd.io/bbolt") ||
			strings.HasPrefix(frame.Function, "github.com/hashicorp/raft-boltdb") {
			return true
		}
		frame, more = frames.Next()
	}
	return false
}

// The file state.mark records whether state.db can be trusted after a crash or a power failure. It
// holds one of these words while state.db is not in use, and the result of mountFingerprint while it is.
const (
	markerClean   = "clean\n"   // the file was closed and is on the disk
	markerOpening = "opening\n" // a process began to open it; if that process is gone, the file is damaged
	markerCorrupt = "damaged\n" // a reader found a bad checksum
)

// How a state file was left that is made again.
const (
	rebuildAfterCorruption  = "rebuilding after damage"
	rebuildAfterUncleanStop = "rebuilding after an unclean stop"
)

// writeMarker writes state.mark.
func (s *store) writeMarker(text string) error {
	return writeFileSync(filepath.Join(s.dir, "state.mark"), []byte(text))
}

// removeIfUnsafe removes a state file that may be damaged. how says how it was left. inUse is what the mark would say
// of a file that is in use now.
func (s *store) removeIfUnsafe(inUse string) (how string, err error) {
	_, err = os.Stat(s.path())
	if errors.Is(err, fs.ErrNotExist) {
		return "new", nil
	}
	if err != nil {
		return "", err
	}
	mark, err := os.ReadFile(filepath.Join(s.dir, "state.mark"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}

	isWhole, how := classifyMarker(string(mark), inUse)
	// What a disk did not take, the kernel forgets. It says so to the next one who asks.
	if isWhole && syncFile(s.path()) != nil {
		isWhole = false
		how = rebuildAfterUncleanStop
	}
	if isWhole {
		return how, nil
	}
	return how, os.Remove(s.path())
}

// classifyMarker tells from the mark whether the state file is whole, and how it was left. If the file still counts as in use,
// nothing but its process has ended.
func classifyMarker(mark, inUse string) (isWhole bool, how string) {
	switch mark {
	case markerClean:
		return true, "kept after a clean stop"
	case inUse:
		return true, "kept after a killed process"
	case markerOpening, markerCorrupt:
		return false, rebuildAfterCorruption
	}
	return false, rebuildAfterUncleanStop
}

// What watches wait for, beside an entry (see entryKey) and a namespace.
const (
	topicAll     = ""           // every change
	topicAPIKeys = "\x00keys"   // a change of the API keys
	topicRules   = "\x00rules"  // a change in a namespace that has or gets RULES_FOR
	topicCommit  = "\x00commit" // every commit, also of entries that change nothing
)

// notifier are the doorbells of everyone who waits, by subject.
type notifier struct {
	mu     sync.Mutex // guards bells
	topics map[string]map[subscription]struct{}
}

// A subscription is a doorbell. It holds one ring, and whoever hears it reads what has changed. So a slow client costs
// reads, not memory, and Apply waits for nobody.
type subscription chan struct{}

func (w subscription) notify() {
	select {
	case w <- struct{}{}:
	default: // it is ringing already
	}
}

// subscribe registers a watcher. Register first, then read, then wait, and nothing is missed.
func (w *notifier) subscribe(subject string) subscription {
	bell := make(subscription, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.topics == nil {
		w.topics = map[string]map[subscription]struct{}{}
	}
	if w.topics[subject] == nil {
		w.topics[subject] = map[subscription]struct{}{}
	}
	w.topics[subject][bell] = struct{}{}
	return bell
}

func (w *notifier) unsubscribe(subject string, bell subscription) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.topics[subject], bell)
	if len(w.topics[subject]) == 0 {
		delete(w.topics, subject)
	}
}

// notify wakes everyone who waits for one of the subjects. It is called after the commit that changed them.
func (w *notifier) notify(subjects []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range subjects {
		for bell := range w.topics[s] {
			bell.notify()
		}
	}
}

// notifyAll wakes everyone, because the whole state was replaced.
func (w *notifier) notifyAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, bells := range w.topics {
		for bell := range bells {
			bell.notify()
		}
	}
}
