// This file holds file helpers: atomic and durable replacement, globbing, and size-limited reads.

package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/term"
)

// fileOptions select how a file is replaced. The zero value suits a file that the user named: it
// follows symbolic links, and keeps the owner and permissions of an existing file.
type fileOptions struct {
	mode     fs.FileMode // of a new file; 0 means 0600
	private  bool        // take nothing from what is at the path now, not even a symbolic link
	withheld fs.FileMode // permissions of an existing file that are not kept
	ext      string      // the extension of the staged file, for a tool that goes by it
}

// replace atomically and durably replaces a file with what write produces. If write fails, the
// file is unchanged. Of several concurrent replacements, the last to finish wins.
func (opts fileOptions) replace(name string, write func(*os.File) error) error {
	f, err := stageFile(name, opts, write)
	if err != nil {
		return err
	}
	defer f.discard()
	return f.commit()
}

// replaceFile replaces a file that the user named.
func replaceFile(name string, write func(*os.File) error) error {
	return fileOptions{}.replace(name, write)
}

// writeFileSync replaces one of Confman's own files, which only the owner can read.
func writeFileSync(path string, data []byte) error {
	return fileOptions{private: true}.replace(path, writeBytes(data))
}

// writeBytes returns a function that writes data, for replace.
func writeBytes(data []byte) func(*os.File) error {
	return func(f *os.File) error {
		_, err := f.Write(data)
		return err
	}
}

// A stagedFile holds the next contents of a file, in a hidden file next to it. It stays locked until
// it is discarded, which distinguishes it from one that a killed process has abandoned.
type stagedFile struct {
	name string   // as given to stageFile
	path string   // the file to replace
	tmp  string   // the hidden file
	lock *os.File // nil if the file system has no advisory locks
}

// stageFile is the first half of replace. The caller must discard the result, also after commit.
func stageFile(name string, opts fileOptions, write func(*os.File) error) (*stagedFile, error) {
	f := &stagedFile{name: name, path: name}
	var old fs.FileInfo
	if !opts.private {
		var err error
		f.path = resolveSymlinks(name)
		if old, err = checkReplaceable(f.path, opts.mode); err != nil {
			return nil, f.wrap(err)
		}
	} else if isWindows { // no mode makes a file private there, so keep the ACL that the user has set
		old, _ = os.Stat(name)
	}
	removeAbandoned(f.path)
	out, err := f.create(opts.ext)
	if err != nil {
		return nil, f.wrap(err)
	}

	if old != nil {
		err = f.wrap(copyPermissions(out, f.path, old))
	} else if opts.mode != 0 {
		err = f.wrap(out.Chmod(opts.mode))
	}
	if err == nil && old != nil && opts.withheld != 0 {
		err = f.wrap(out.Chmod(old.Mode() &^ opts.withheld))
	}
	if err == nil {
		err = write(out)
	}
	if pathErr, ok := err.(*fs.PathError); ok && pathErr.Path == f.tmp {
		err = f.wrap(err)
	}
	if err = cmp.Or(err, f.wrap(out.Sync()), f.wrap(out.Close())); err != nil {
		f.discard()
		return nil, err
	}
	return f, nil
}

// create creates and locks the hidden file.
func (f *stagedFile) create(ext string) (*os.File, error) {
	for {
		dir, _ := filepath.Split(f.path)
		f.tmp = dir + stagedPrefix(f.path) + rand.Text() + ext
		out, err := os.OpenFile(f.tmp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, errors.New("its directory does not exist")
		}
		if err != nil {
			return nil, err
		}
		f.lock, err = lockStaged(f.tmp)
		if err != syscall.EWOULDBLOCK && fileExists(f.tmp) {
			f.dropMandatoryLock()
			return out, nil
		}
		out.Close() // another writer found it before it was locked, and took it for abandoned
		f.discard()
	}
}

// dropMandatoryLock unlocks the staged file if the lock shuts out every other descriptor, as it does on
// SMB. A concurrent replacement may then take the file for abandoned, and make this one fail.
func (f *stagedFile) dropMandatoryLock() {
	if f.lock == nil {
		return
	}
	_, err := os.ReadFile(f.tmp) // it is still empty
	if errors.Is(err, fs.ErrPermission) {
		f.lock.Close()
		f.lock = nil
	}
}

// commit moves the staged file into place.
func (f *stagedFile) commit() error {
	if err := os.Rename(f.tmp, f.path); err != nil { // fails for a bind mount, as in containers
		return f.wrap(err)
	}
	return syncRename(f.path)
}

// syncRename makes a rename to path durable, where that is possible.
func syncRename(path string) error {
	err := syncDir(filepath.Dir(path))
	isWriteOnly := errors.Is(err, fs.ErrPermission)
	isUnsupported := errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported)
	if isWriteOnly || isUnsupported {
		return nil // the directory is write-only, or its file system cannot sync one
	}
	return err
}

// discard removes the staged file unless it has been committed.
func (f *stagedFile) discard() {
	os.Remove(f.tmp)
	f.lock.Close() // does nothing if nil
}

// wrap returns err as a replaceError that does not name the hidden file, or nil if err is nil.
func (f *stagedFile) wrap(err error) error {
	if err == nil {
		return nil
	}
	return &replaceError{f.name, cmp.Or(errors.Unwrap(err), err)}
}

// A replaceError reports that the file system did not let a file be replaced.
type replaceError struct {
	name string
	err  error
}

func (e *replaceError) Error() string { return fmt.Sprintf("cannot replace %s: %v", e.name, e.err) }

func (e *replaceError) Unwrap() error { return e.err }

// stagedPrefix returns the start of the names of the files that are staged for path.
func stagedPrefix(path string) string {
	base := filepath.Base(path)
	return "." + strings.ToValidUTF8(base[:min(len(base), 100)], "") + ".confman-"
}

// lockStaged locks a staged file until the result is closed.
func lockStaged(path string) (*os.File, error) {
	if isWindows { // the open file could not be renamed
		return nil, errors.ErrUnsupported
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := tryLockFile(f); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// removeAbandoned removes the files that killed processes have staged for path. They may hold
// decrypted secrets.
func removeAbandoned(path string) {
	dir, _ := filepath.Split(path)
	entries, _ := os.ReadDir(dir + ".")
	prefix := stagedPrefix(path)
	for _, e := range entries {
		if !e.Type().IsRegular() || !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		// Windows has no such locks, but refuses to remove a file that is being written.
		if lock, err := lockStaged(dir + e.Name()); err == nil || isWindows {
			os.Remove(dir + e.Name())
			lock.Close()
		}
	}
}

// othersRead is the permission that lets every user read a file.
const othersRead = 0o004

// othersMay reports whether every user has any of the given permissions. Windows has no such bits.
func othersMay(path string, permissions fs.FileMode) bool {
	info, err := os.Stat(path)
	if isWindows || err != nil {
		return false
	}
	return info.Mode()&permissions != 0
}

// isPublicFile reports whether every user can read a regular file, and search each directory above it.
func isPublicFile(name string) bool {
	const othersSearch = 0o001
	info, err := os.Stat(name)
	if err != nil || isStream(name, info) || !othersMay(name, othersRead) {
		return false
	}
	path, _ := filepath.Abs(resolveSymlinks(name))
	path = resolveSymlinks(path) // the working directory may have links too
	for parent := filepath.Dir(path); parent != path; path, parent = parent, filepath.Dir(parent) {
		if info, err := os.Stat(parent); err == nil && info.Mode()&othersSearch == 0 {
			return false
		}
	}
	return true
}

// createPrivate creates or truncates a file. Only the owner can read a new one.
func createPrivate(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
}

// writeOutput implements -o. It replaces a regular file, and writes to a stream in place: "-" for
// standard output, a pipe, a character device, or an open descriptor such as /dev/stdout.
func writeOutput(name string, write func(*os.File) error) error {
	if name == "-" {
		return write(os.Stdout)
	}
	info, err := os.Stat(name)
	if err != nil || !isStream(name, info) {
		return replaceFile(name, write)
	}
	// Reopening would lose the offset in a file, and fail for a socket. On Windows, all devices and
	// pipes compare as the same file.
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		if open, err := f.Stat(); err == nil && !isWindows && os.SameFile(info, open) {
			return write(f)
		}
	}
	// O_CREATE makes Linux apply fs.protected_fifos to another user's pipe in a shared directory.
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}

// isStream reports whether a file is a pipe, a character device or an open descriptor.
func isStream(name string, info fs.FileInfo) bool {
	return info.Mode()&(fs.ModeNamedPipe|fs.ModeCharDevice) != 0 || isDescriptorPath(resolveSymlinks(name))
}

// isDescriptorPath reports whether a result of resolveSymlinks names an open file descriptor.
func isDescriptorPath(path string) bool {
	dir := filepath.Dir(path)
	isInProc := strings.HasPrefix(dir, "/proc/") && filepath.Base(dir) == "fd"
	return dir == "/dev/fd" || isInProc
}

// resolveSymlinks follows symbolic links like filepath.EvalSymlinks, but the target need not exist.
// It stops at a file descriptor, which stands for a stream and not for the file behind it.
func resolveSymlinks(name string) string {
	for range 40 { // Linux's limit on nested links
		// Never clean a path that may contain links: "link/.." is the parent of the link's target.
		dir, base := filepath.Split(name)
		dir, err := filepath.EvalSymlinks(dir + ".")
		if err != nil {
			break
		}
		name = filepath.Join(dir, base)
		target, err := os.Readlink(name)
		if err != nil || isDescriptorPath(name) {
			break
		}
		if !filepath.IsAbs(target) {
			target = dir + string(filepath.Separator) + target
		}
		name = target
	}
	return name
}

// checkReplaceable returns the file at path, or nil if there is none. It fails unless that is a
// regular file without hard links, which is writable, or is the user's and has the requested mode.
func checkReplaceable(path string, mode fs.FileMode) (fs.FileInfo, error) {
	old, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	case !old.Mode().IsRegular() || isDescriptorPath(path):
		return nil, errors.New("not a regular file")
	case hasHardLinks(old):
		return nil, errors.New("its other hard links would keep the old contents")
	case mode != 0 && old.Mode() == mode && !ownedByOtherUser(path): // as with -mode 0400
		return old, nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0) // a rename would ignore the file's permissions
	if err != nil {
		return nil, err
	}
	return old, f.Close()
}

func fileExists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// absPath returns name as an absolute path, or unchanged if the working directory is unknown.
func absPath(name string) string {
	if abs, err := filepath.Abs(name); err == nil {
		return abs
	}
	return name
}

// isDirLocked reports whether a running node is using the data directory.
func isDirLocked(dir string) bool {
	f, err := os.Open(filepath.Join(dir, dirLockFile))
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(tryLockShared(f), syscall.EWOULDBLOCK)
}

// isReplaced reports whether path no longer leads to an open file, which original describes.
func isReplaced(path string, original fs.FileInfo) bool {
	current, err := os.Stat(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
	}
	return !os.SameFile(original, current)
}

// syncDir makes the entries of dir durable. Windows does that automatically and rejects the call.
func syncDir(dir string) error {
	if isWindows {
		return nil
	}
	return syncFile(dir)
}

// syncFile flushes a file to disk, including data written by other processes.
func syncFile(path string) error {
	access := os.O_RDONLY
	if isWindows { // flushing requires write access
		access = os.O_RDWR
	}
	f, err := os.OpenFile(path, access, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// withChownHint adds advice to a permission error in dir, if that is in Confman's part of the
// user's own configuration or cache. The usual cause is that "sudo confman login" created it.
func withChownHint(dir string, err error) error {
	if isWindows || !errors.Is(err, fs.ErrPermission) {
		return err
	}
	for _, userDir := range []func() (string, error){os.UserConfigDir, os.UserCacheDir} {
		parent, dirErr := userDir()
		if dirErr != nil || ownedByOtherUser(parent) { // /etc/confman, for one, is not the user's
			continue
		}
		own := filepath.Join(parent, "confman")
		if strings.HasPrefix(dir+"/", own+"/") && fileExists(own) {
			return fmt.Errorf(`%w; if it was created with sudo, run: sudo chown -R "$(id -u)" %s`, err, shellPath(own))
		}
	}
	return err
}

// globIn returns the paths below dir that match a slash-separated pattern. Unlike filepath.Glob, it
// takes dir literally, so dir may contain characters such as "[". I/O errors are ignored.
func globIn(dir, pattern string) []string {
	paths, _ := fs.Glob(os.DirFS(filepath.Clean(dir)), pattern) // fails only for a malformed pattern
	for i, path := range paths {
		paths[i] = filepath.Join(dir, path)
	}
	return paths
}

// maxInput limits what is read from standard input or from a file that a user names. It leaves room
// for the largest namespace (maxEnvFileSize) encoded as UTF-16.
const maxInput = 32 << 20

// inputTooLarge returns the error for a source that exceeds maxInput.
func inputTooLarge(source string) error {
	return fmt.Errorf("%s exceeds the input limit of %d MiB", source, maxInput>>20)
}

// readInput is io.ReadAll limited to maxInput bytes. source names r in the error.
func readInput(r io.Reader, source string) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxInput+1))
	if len(b) > maxInput {
		return nil, inputTooLarge(source)
	}
	if f, ok := r.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		err = cmp.Or(err, checkTypedLines(b))
	}
	return b, err
}

// checkTypedLines refuses input from a terminal that may have been cut. A terminal discards the end
// of a long line without an error: Linux after 4,095 bytes, and macOS after 1,023. The limits leave
// room for a few erased characters.
func checkTypedLines(input []byte) error {
	limit := 4000
	if runtime.GOOS == "darwin" {
		limit = 1000
	}
	for line := range bytes.SplitSeq(input, []byte{'\n'}) {
		if len(line) > limit {
			return fmt.Errorf("a terminal may cut a line of more than %d bytes; redirect the input from a file with <FILE", limit)
		}
	}
	return nil
}

// readArgumentFile is readInputFile for a file that the user named on the command line.
func readArgumentFile(name string) ([]byte, error) {
	b, err := readInputFile(name)
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w; check the path", err)
	}
	return b, err
}

// readInputFile is os.ReadFile limited to maxInput bytes.
func readInputFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readInput(f, name)
}
