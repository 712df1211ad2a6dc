// Atomic file replacement.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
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
			return fmt.Errorf("%s cannot be replaced: %w", name, err)
		}
	}
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("%s cannot be replaced: %w", name, err)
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
		return fmt.Errorf("%s cannot be replaced: %w", name, err)
	}
	if err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// resolveSymlinks returns the file that a name stands for, which need not be there yet.
func resolveSymlinks(name string) string {
	for range 40 { // as many links as a system follows
		// Never clean a path that may contain links: "link/.." is the parent of the link's target.
		dir, base := filepath.Split(name)
		dir, err := filepath.EvalSymlinks(dir + ".")
		if err != nil {
			break
		}
		name = filepath.Join(dir, base)
		target, err := os.Readlink(name)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = dir + string(filepath.Separator) + target
		}
		name = target
	}
	return name
}

// checkReplaceable returns why a file should not be replaced.
func checkReplaceable(path string, old fs.FileInfo) error {
	if !old.Mode().IsRegular() {
		return errors.New("it is not a file")
	}
	if hasHardLinks(old) {
		return errors.New("it has other names, under which it would stay as it is")
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0) // whoever may not write into it should not replace it
	if err != nil {
		return err
	}
	return f.Close()
}
