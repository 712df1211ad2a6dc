// This file holds file helpers: atomic and durable replacement, globbing, and size-limited reads.

package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// writeAndRename fills tmp by calling write, syncs and closes it, and renames it to path. If any
// step fails, tmp is removed and path is unchanged.
func writeAndRename(tmp *os.File, path string, write func(*os.File) error) error {
	err := errors.Join(write(tmp), tmp.Sync(), tmp.Close()) // Windows cannot rename an open file
	if err == nil {
		err = os.Rename(tmp.Name(), path) // fails if path is a bind mount, as in containers
	}
	if err != nil {
		os.Remove(tmp.Name())
	}
	return err
}

// createPrivate creates or truncates a file. Only the owner can read a new one.
func createPrivate(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
}

// writeFileSync durably replaces one of Confman's own files. The temporary name is fixed, so crashes
// do not accumulate leftovers.
func writeFileSync(path string, data []byte) error {
	tmp, err := createPrivate(path + ".tmp")
	if err != nil {
		return err
	}
	err = writeAndRename(tmp, path, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
	if err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// writeOutput implements -o. It replaces a regular file, and writes to a stream in place: "-" for
// standard output, a pipe, a character device, or an open descriptor such as /dev/stdout.
func writeOutput(name string, write func(*os.File) error) error {
	if name == "-" {
		return write(os.Stdout)
	}
	info, err := os.Stat(name)
	if err != nil || info.Mode()&(fs.ModeNamedPipe|fs.ModeCharDevice) == 0 && !isDescriptorPath(resolveSymlinks(name)) {
		return replaceFile(name, write)
	}
	// Reopening would lose the offset in a file, and fail for a socket.
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		if open, err := f.Stat(); err == nil && os.SameFile(info, open) {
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

// isDescriptorPath reports whether a result of resolveSymlinks names an open file descriptor.
func isDescriptorPath(path string) bool {
	dir := filepath.Dir(path)
	return filepath.Base(dir) == "fd" && (dir == "/dev/fd" || strings.HasPrefix(dir, "/proc/"))
}

// replaceFile durably replaces a file that the user named. It follows symbolic links and preserves
// the owner and permissions. Only the owner can read a new file.
func replaceFile(name string, write func(*os.File) error) error {
	path := resolveSymlinks(name)
	old, err := os.Stat(path)
	exists := err == nil
	if !exists && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if exists {
		if err := checkReplaceable(path, old); err != nil {
			return fmt.Errorf("cannot replace %s: %w", name, err)
		}
	}
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("cannot replace %s: %w", name, err)
	}
	err = writeAndRename(tmp, path, func(f *os.File) error {
		if exists {
			if err := copyPermissions(f, path, old); err != nil {
				return err
			}
		}
		return write(f)
	})
	if _, renameFailed := errors.AsType[*os.LinkError](err); renameFailed {
		return fmt.Errorf("cannot replace %s: %w", name, err)
	}
	if err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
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

// checkReplaceable returns an error unless path is a writable regular file without hard links.
func checkReplaceable(path string, old fs.FileInfo) error {
	if !old.Mode().IsRegular() || isDescriptorPath(path) {
		return errors.New("not a regular file")
	}
	if hasHardLinks(old) {
		return errors.New("its other hard links would keep the old contents")
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0) // a rename would ignore the file's permissions
	if err != nil {
		return err
	}
	return f.Close()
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
	return b, err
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
