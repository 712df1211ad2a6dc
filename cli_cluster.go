// confman backup writes a backup into a file.

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

// backupCmd is "confman backup".
type backupCmd struct {
	*cli
	stale bool
}

func (c *backupCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.stale, "stale", false, "back up one node without a quorum; recent changes may be missing")
}

func (c *backupCmd) check(args []string) error {
	if args[0] == "-" {
		return errors.New("cannot write a backup to standard output")
	}
	return nil
}

// run writes a backup, checks it, and only then replaces the file.
func (c *backupCmd) run(ctx context.Context, args []string) error {
	name := args[0]
	if info, err := os.Stat(name); err == nil {
		if !info.Mode().IsRegular() { // a device would be replaced
			return usageErrorf("%s is not a file; name one, such as confman.backup", name)
		}
		if name, err = filepath.EvalSymlinks(name); err != nil {
			return err
		}
	} else if _, err := os.Readlink(name); err == nil { // the link's target does not exist yet
		name = resolveSymlinks(name)
	}
	backup, err := c.openBackup(ctx, c.stale)
	if errors.Is(err, errUnavailable) && !c.stale {
		return fmt.Errorf("%w; if most nodes are lost, confman backup -stale takes what this one has", err)
	}
	if err != nil {
		return err
	}
	defer backup.Close()
	part, err := createPrivate(name + ".part")
	if err != nil {
		return err
	}
	var h backupHeader
	err = writeAndRename(part, name, func(f *os.File) (err error) {
		h, err = verifyBackup(io.TeeReader(backup, f), io.Discard)
		return err
	})
	if err != nil {
		return fmt.Errorf("%w; %s is as it was", err, name)
	}
	fmt.Printf("revision %d is in %s\n", h.revision, name)
	return nil
}
