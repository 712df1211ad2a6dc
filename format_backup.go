// This file defines the format of a backup, which store_backup.go writes and restores.

package main

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
)

// A backupHeader is the first line of a backup. A compacted copy of the state file, taken in one
// read transaction, follows it.
//
//	confman-backup 1 revision=N hash=HEX size=BYTES sha256=HEX LF
//
// 1 is the format version. revision is the store's revision, and hash is the hash of its newest
// event, or 64 zeros if there is none. size and sha256 cover the bytes after the line, which are an
// ordinary state.db. An abbreviated example:
//
//	confman-backup 1 revision=258 hash=5dc2…7f01 size=65536 sha256=90ae…c4d2
//	00 00 00 00 00 00 00 00 04 00 00 00 00 00 00 00 ed da 0c ed 02 00 00 00 00 10 00 00 …
type backupHeader struct {
	revision uint64
	hash     string
	size     int64
	sum      string
}

// backupMagic starts a backup of any format version.
const backupMagic = "confman-backup "

// Scripts in the manual parse this line, so its wording is stable.
const backupHeaderFormat = backupMagic + "1 revision=%d hash=%s size=%d sha256=%s\n"

func (h *backupHeader) line() string {
	return fmt.Sprintf(backupHeaderFormat, h.revision, h.hash, h.size, h.sum)
}

// readBackupHeader reads the first line of a backup.
func readBackupHeader(r *bufio.Reader) (h backupHeader, err error) {
	line, err := r.ReadSlice('\n')
	isMalformed := err == io.EOF || err == bufio.ErrBufferFull // the comparison below reports that
	if err != nil && !isMalformed {
		return h, err
	}
	fmt.Sscanf(string(line), backupHeaderFormat, &h.revision, &h.hash, &h.size, &h.sum)
	if h.line() != string(line) {
		return h, errors.New(`not a backup that this version can read: expected a first line starting with "confman-backup 1"`)
	}
	return h, nil
}

// verifyBackup reads a backup, copies its state file to state, and verifies the size and checksum.
func verifyBackup(r io.Reader, state io.Writer) (backupHeader, error) {
	br := bufio.NewReader(r)
	h, err := readBackupHeader(br)
	if err != nil {
		return h, err
	}
	sum := sha256.New()
	n, err := io.Copy(io.MultiWriter(state, sum), br)
	if err != nil {
		return h, err
	}
	got := hex.EncodeToString(sum.Sum(nil))
	if n != h.size || got != h.sum {
		return h, fmt.Errorf("the backup is corrupt: expected %d bytes with SHA-256 %s, got %d with %s; "+
			"copy it again or use another backup", h.size, h.sum, n, got)
	}
	return h, nil
}
