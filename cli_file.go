// How a command writes into a file that somebody names: as a whole, or not at all.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// replaceFile replaces a file by what write writes. The new one keeps the owner and the rights of the old one, and is for its owner alone if there was
// none. If something fails, the file is as it was.
func replaceFile(name string, write func(f *os.File) error) error {
	path := linkTarget(name)
	old, err := os.Stat(path)
	isNew := errors.Is(err, fs.ErrNotExist)
	if err != nil && !isNew {
		return err
	}
	if !isNew {
		if err := mayReplace(path, old); err != nil {
			return fmt.Errorf("%s cannot be replaced: %w", name, err)
		}
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("%s cannot be replaced: %w", name, err)
	}
	if !isNew {
		err = keepRights(f, path, old)
	}
	if err == nil {
		err = write(f)
	}
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil { // Windows renames no open file
		os.Remove(f.Name())
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil { // it may be mounted alone, as in containers
		os.Remove(f.Name())
		return fmt.Errorf("%s cannot be replaced: %w", name, err)
	}
	return syncDir(filepath.Dir(path))
}

// linkTarget returns the file that a name stands for, which need not be there yet.
func linkTarget(name string) string {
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

// mayReplace returns why a file should not be replaced.
func mayReplace(path string, old fs.FileInfo) error {
	if !old.Mode().IsRegular() {
		return errors.New("it is not a file")
	}
	if hasOtherNames(old) {
		return errors.New("it has other names, under which it would stay as it is")
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0) // whoever may not write into it should not replace it
	if err != nil {
		return err
	}
	return f.Close()
}
