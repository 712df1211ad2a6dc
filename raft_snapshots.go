// The directory snapshots: whole states, from which a node makes its own again when the log no longer reaches back.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A snapshotStore is raft's, with a checksum of each snapshot's meta.json in the file meta.sum beside it: CRC-32C in
// hex. Raft's own checksum covers the state alone, and with a wrong index raft would skip or repeat commands. A
// snapshot without meta.sum was not finished.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir  string
	disk *disk
}

func openSnapshots(d *disk, log hclog.Logger) (*snapshotStore, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(d.dir, 2, log)
	if err != nil {
		return nil, fmt.Errorf("open %s/snapshots: %w", d.dir, err)
	}
	s := &snapshotStore{files, filepath.Join(d.dir, "snapshots"), d}
	dirs, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		if err := s.check(dir.Name()); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		log.Warn("removing a snapshot of which a part is missing", "name", dir.Name())
		if err := os.RemoveAll(filepath.Join(s.dir, dir.Name())); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// Create implements raft.SnapshotStore.
func (s *snapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, cIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, cIndex, t)
	return &snapshotSink{SnapshotSink: sink, of: s}, err
}

// A snapshotSink adds meta.sum when the snapshot is finished.
type snapshotSink struct {
	raft.SnapshotSink
	of     *snapshotStore
	closed bool
}

// Close implements io.Closer.
func (s *snapshotSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	if err := s.finish(); err != nil {
		return errors.Join(err, s.remove())
	}
	return nil
}

func (s *snapshotSink) finish() error {
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	sum, err := s.of.sum(s.ID())
	if err != nil {
		return err
	}
	return writeFileSync(filepath.Join(s.of.dir, s.ID(), "meta.sum"), sum)
}

// Cancel implements raft.SnapshotSink. Raft's own leaves behind what a full disk did not take whole.
func (s *snapshotSink) Cancel() error {
	if s.closed {
		return nil
	}
	s.closed = true
	return errors.Join(s.SnapshotSink.Cancel(), s.remove())
}

func (s *snapshotSink) remove() error {
	dir := filepath.Join(s.of.dir, s.ID())
	return errors.Join(os.RemoveAll(dir+".tmp"), os.RemoveAll(dir))
}

// List implements raft.SnapshotStore. Raft passes over snapshots that it cannot read; here they are an error.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	metas, err := s.FileSnapshotStore.List()
	if err != nil {
		return nil, err
	}
	finished := map[string]bool{}
	for _, path := range globIn(s.dir, "*/meta.sum") {
		dir := filepath.Dir(path)
		err := s.check(filepath.Base(dir))
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed meanwhile, for a newer one
		}
		if err != nil {
			return nil, fmt.Errorf("snapshot %s: meta.json: %w; %s", dir, err, rejoinEmpty)
		}
		finished[filepath.Base(dir)] = true
	}
	return slices.DeleteFunc(metas, func(m *raft.SnapshotMeta) bool { return !finished[m.ID] }), nil
}

// Open implements raft.SnapshotStore. Raft passes over a damaged snapshot, or sends it again for ever, so that ends the
// process.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.FileSnapshotStore.Open(id)
	if err != nil && !errors.Is(err, os.ErrNotExist) { // removed meanwhile, for a newer one
		s.disk.halt(fmt.Errorf("read snapshot %s: %w; %s", filepath.Join(s.dir, id), err, rejoinEmpty))
	}
	return meta, r, err
}

// sum returns what meta.sum has to say of a snapshot.
func (s *snapshotStore) sum(id string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, id, "meta.json"))
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "%08x\n", crc32.Checksum(b, castagnoli)), nil
}

// check compares a snapshot's meta.json with its checksum.
func (s *snapshotStore) check(id string) error {
	want, err := os.ReadFile(filepath.Join(s.dir, id, "meta.sum"))
	if err != nil {
		return err
	}
	got, err := s.sum(id)
	if err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return errCorrupt
	}
	return nil
}
