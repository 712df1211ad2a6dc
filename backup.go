// Backup and restore. GET /api/v1/backup sends the whole state at one revision, and confman
// -restore starts a new cluster from it.

package main

import (
	"bufio"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	mathrand "math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// A backup is one line of text and the state file after it, page for page, as one view saw it:
//
//	confman-backup 1 revision=N hash=HEX size=BYTES sha256=HEX LF
//
// 1 is the version of this form. revision is the store's, and hash that of its newest event, 64 zeros if there is
// none. size and sha256 are of the bytes after the line, which are described at store. For example, cut where the
// dots are:
//
//	confman-backup 1 revision=258 hash=5dc2…7f01 size=65536 sha256=90ae…c4d2
//	00 00 00 00 00 00 00 00 04 00 00 00 00 00 00 00 ed da 0c ed 02 00 00 00 00 10 00 00 …
type backupHeader struct {
	revision uint64
	hash     string
	size     int64
	sum      string
}

// Scripts in the manual parse this line, so its wording is stable.
const backupHeaderFormat = "confman-backup 1 revision=%d hash=%s size=%d sha256=%s\n"

func (h *backupHeader) line() string {
	return fmt.Sprintf(backupHeaderFormat, h.revision, h.hash, h.size, h.sum)
}

// verifyBackup reads a backup, copies its state file to state, and checks it.
func verifyBackup(r io.Reader, state io.Writer) (h backupHeader, err error) {
	br := bufio.NewReader(r)
	line, _ := br.ReadSlice('\n') // a line that is too long is none of a backup
	fmt.Sscanf(string(line), backupHeaderFormat, &h.revision, &h.hash, &h.size, &h.sum)
	if h.line() != string(line) {
		return h, errors.New("this is no backup that this confman can read: it must begin with a line confman-backup 1")
	}
	sum := sha256.New()
	n, err := io.Copy(io.MultiWriter(state, sum), br)
	if err != nil {
		return h, err
	}
	got := hex.EncodeToString(sum.Sum(nil))
	if n != h.size || got != h.sum {
		return h, fmt.Errorf("the backup is damaged: its first line promises %d bytes with the SHA-256 %s, and there are %d with %s; copy it again, or use another one", h.size, h.sum, n, got)
	}
	return h, nil
}

// maxConcurrentBackups is how many backups a node sends at once.
const maxConcurrentBackups = 4

// getBackup sends the state of one revision. Raft is not asked, so that the last survivor of a cluster can still
// give a backup.
func (s *server) getBackup(c *request) error {
	select {
	case s.backups <- struct{}{}:
	default:
		return errTooManyRequests.errorf("this node sends %d backups already; try again, or use another node", maxConcurrentBackups)
	}
	defer func() { <-s.backups }()
	if _, err := s.awaitFreshness(c); err != nil { // its age at the end would not matter: the copy takes longer than some reads may be old
		return err
	}

	f, h, err := s.copyState()
	if err != nil {
		return err
	}
	defer f.Close()
	line := h.line()
	c.setRevision(h.revision)
	header := c.w.Header()
	header["Content-Type"] = []string{"application/octet-stream"}
	header["Content-Disposition"] = []string{fmt.Sprintf(`attachment; filename="confman-%d.backup"`, h.revision)}
	header["Content-Length"] = []string{strconv.FormatInt(int64(len(line))+h.size, 10)}
	header["Cache-Control"] = []string{"no-store"}
	c.extendDeadline(0)
	c.w.WriteHeader(http.StatusOK)
	if err := c.write([]byte(line)); err != nil || c.r.Method == http.MethodHead {
		return err
	}

	rc := http.NewResponseController(c.w)
	part := make([]byte, 64<<10)
	for {
		n, err := f.Read(part)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if err := c.reauthorize(); err != nil {
			return err
		}
		select {
		case <-s.closing:
			return errUnavailable.errorf("this node is shutting down; use another node")
		default:
		}
		rc.SetWriteDeadline(time.Now().Add(responseTimeout))
		if err := c.write(part[:n]); err != nil {
			return err
		}
	}
}

// copyState copies the state into a file that ends with the process, and returns it open at its beginning. A
// client may take hours to read a backup, and pages that are freed during a view cannot be used again.
func (s *server) copyState() (*os.File, backupHeader, error) {
	done, err := s.node.disk.reserveCopy()
	if err != nil {
		return nil, backupHeader{}, errNoSpace.errorf("%v, or use another node", err)
	}
	defer done()
	f, err := os.CreateTemp(s.node.disk.dir, "backup-*.tmp")
	if err != nil {
		return nil, backupHeader{}, err
	}
	h, err := s.writeState(f)
	if err != nil {
		f.Close()
		return nil, backupHeader{}, err
	}
	return f, h, nil
}

func (s *server) writeState(f *os.File) (h backupHeader, err error) {
	if err := os.Remove(f.Name()); err != nil {
		return h, err
	}
	sum := sha256.New()
	err = s.store.view(func(v *view) error {
		pos := v.appliedState()
		h.revision = pos.Revision
		h.hash = hex.EncodeToString(pos.Hash[:])
		h.size, err = v.copyTo(io.MultiWriter(f, sum))
		return err
	})
	if err != nil {
		return h, err
	}
	h.sum = hex.EncodeToString(sum.Sum(nil))
	_, err = f.Seek(0, io.SeekStart)
	return h, err
}

// restoreGap is how far above a backup's revision the cluster begins that -restore makes of it. No write that the
// old cluster made after the backup has a number as high, so no old ETag or event id fits by accident.
const restoreGap = 1_000_000_000

// actionRestore is the action of the event that begins a cluster which was made from a backup. Its
// revision is restoreGap above the backup's.
const actionRestore = "store.restore"

// restoreMarker is a file that is in a data directory while -restore makes it.
const restoreMarker = "restoring"

// restoreBackup makes the data directory of a new cluster's first node from the backup that cfg names.
func restoreBackup(cfg *config, stdout io.Writer) error {
	in, err := os.Open(cfg.restoreFile)
	if err != nil {
		return err
	}
	defer in.Close()
	dir := cfg.nodeDir()
	if err := createDataDir(dir); err != nil {
		return err
	}
	lock, err := lockDir(dir)
	if err != nil {
		return err
	}
	defer lock.Close()

	if err := prepareRestoreDir(dir); err != nil {
		return err
	}
	mark := filepath.Join(dir, restoreMarker)
	if err := writeFileSync(mark, nil); err != nil {
		return err
	}
	path := filepath.Join(dir, "state.db"+restoreSuffix)
	defer os.Remove(path)
	h, err := extractBackup(in, path)
	if err != nil {
		return fmt.Errorf("%s: %w", cfg.restoreFile, err)
	}
	keys, pos, err := writeRestored(cfg, path, h)
	if errors.Is(err, errCorrupt) {
		err = fmt.Errorf("the backup is damaged: %w; use another one", err)
	}
	if err != nil {
		return fmt.Errorf("restore %s: %w", cfg.restoreFile, err)
	}
	if err := os.Remove(mark); err != nil {
		return err
	}
	if err := syncDir(dir); err != nil {
		return err
	}

	next := "Start this node."
	if len(cfg.Cluster.Nodes) > 1 {
		next = "Start this node alone and wait until it is ready. Then start the others of Cluster.Nodes with empty directories."
	}
	_, err = fmt.Fprintf(stdout, "restored %s: revision %d, %d keys, %d events, into %s; the new cluster begins at revision %d, hash %x\n%s\n",
		cfg.restoreFile, h.revision, keys, pos.Events-1, dir, pos.Revision, pos.Hash, next)
	return err
}

// prepareRestoreDir refuses a directory that holds data, and removes what an unfinished restore into it has left.
func prepareRestoreDir(dir string) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	_, err = os.Stat(filepath.Join(dir, restoreMarker))
	wasRestoring := err == nil
	for _, f := range files {
		name := f.Name()
		if slices.Contains([]string{"lock", adminKeyFile, addressFile, restoreMarker, gitIgnore}, name) {
			continue
		}
		if !wasRestoring {
			return fmt.Errorf("%s is not empty: it holds %s; a backup is restored into a new directory", dir, name)
		}
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// extractBackup copies the state file of a backup to path and checks it.
func extractBackup(r io.Reader, path string) (backupHeader, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return backupHeader{}, err
	}
	h, err := verifyBackup(r, f)
	return h, errors.Join(err, f.Close())
}

// writeRestored writes the files of a node that alone has a vote and holds what the state file at path does, in a
// snapshot. Everything is on the disk when it returns.
func writeRestored(cfg *config, path string, h backupHeader) (keys uint64, pos *appliedState, err error) {
	db, pos, err := openStateDB(path)
	if err != nil {
		return 0, nil, err
	}
	defer db.Close()
	if pos.Revision != h.revision || hex.EncodeToString(pos.Hash[:]) != h.hash {
		return 0, nil, fmt.Errorf("the backup is of revision %d, hash %x, and its first line says %d, %s; use another one", pos.Revision, pos.Hash, h.revision, h.hash)
	}
	err = recoverTx(path, func() error {
		return db.Update(func(tx *bbolt.Tx) error {
			// Recover inside Update: after a panic, bbolt would read the damaged pages to roll back.
			return recoverTx(path, func() error {
				keys = rebaseRestoredState(tx, pos, h)
				return nil
			})
		})
	})
	if err != nil {
		return 0, nil, err
	}
	if err := writeRaftFiles(cfg, db, pos.index); err != nil {
		return 0, nil, err
	}
	var d dirIdentity
	if err := d.open(cfg.nodeDir(), cfg.Cluster.NodeId, false); err != nil {
		return 0, nil, err
	}
	return keys, pos, d.markUsed()
}

// rebaseRestoredState checks the state of a backup and begins a new cluster with it. It returns how many keys there are.
func rebaseRestoredState(tx *bbolt.Tx, pos *appliedState, h backupHeader) uint64 {
	b := &batch{view: view{tx: tx, state: pos}}
	b.verifyAll()
	b.verifyChain(eventID{})
	// Nothing takes itself back in the new cluster.
	abortOn(tx.DeleteBucket(bucketReverts))
	_, err := tx.CreateBucket(bucketReverts)
	abortOn(err)

	// Nodes of the old cluster have lower indexes and terms, also if that was made from a backup itself. So raft
	// takes no log of theirs for the beginning of this one's.
	pos.index += restoreGap
	pos.Revision += restoreGap - 1
	// Never reword the actor or the value. They are stored in a hashed event.
	c := &command{Actor: "confman -restore", CorrelationID: rand.Text(), Time: time.Now().UnixNano()}
	b.beginRevision(c)
	said := fmt.Sprintf(`{"sha256":"%s","revision":%d}`, h.sum, h.revision)
	b.addEvent(c, nil, event{Action: actionRestore, Type: "json", NewValue: &said})
	b.flush()
	return b.totals().keys
}

// writeRaftFiles writes a raft log that is empty and a snapshot of db, which ends at index.
func writeRaftFiles(cfg *config, db *bbolt.DB, index uint64) error {
	term := 2*index + mathrand.N[uint64](restoreGap)
	quiet := slog.New(slog.DiscardHandler)                // what goes wrong comes back as an error
	d := newDisk(cfg.nodeDir(), 0, quiet, func(error) {}) // here, too
	logs, err := openRaftLog(d, nil)
	if err != nil {
		return err
	}
	err = logs.SetUint64([]byte("CurrentTerm"), term)
	if err := errors.Join(err, logs.db.Close()); err != nil {
		return err
	}

	// This node alone has a vote, and nobody calls the others before they ask, see AppendEntries.
	var all raft.Configuration
	for _, m := range cfg.Cluster.Nodes {
		s := raft.Server{Suffrage: raft.Nonvoter, ID: raft.ServerID(m.Id), Address: raft.ServerAddress(m.Id)}
		if m.Id == cfg.Cluster.NodeId {
			s.Suffrage = raft.Voter
			s.Address = member{nodeConfig: m}.serverAddress()
		}
		all.Servers = append(all.Servers, s)
	}
	snaps, err := openSnapshotStore(d, newRaftLogger(quiet))
	if err != nil {
		return err
	}
	_, trans := raft.NewInmemTransport("")
	sink, err := snaps.Create(raft.SnapshotVersionMax, index, term, all, index, trans)
	if err != nil {
		return err
	}
	err = db.View(func(tx *bbolt.Tx) error {
		_, err := tx.WriteTo(sink)
		return err
	})
	if err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
