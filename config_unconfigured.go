// A server is unconfigured if it has no configured API key, and so generates its own admin key. The
// package starts one on every machine, as node1. The cluster's own node1 would take that server's
// directory for its data, and form a second cluster despite Cluster.Join. This file holds the life
// cycle of such a directory, whose state is stored in addressFile and adminKeyFile:
//
//	State            address  admin.key  Local commands  Data       Entered by
//	dirConfigured    missing  missing    need a login    kept       a start with API keys
//	dirUnconfigured  URL      exists     use admin.key   discarded  a start or reload without them
//	dirReloaded      URL      missing    need a login    discarded  a reload with API keys
//	dirClaimed       missing  exists     use admin.key   kept       init, when it sets Cluster.Join
//	dirRetired       empty    any        need a login    kept       the next start with API keys
//	dirAdopted       any      listed     as before       kept       listing admin.key in the file
//
// "Discarded" means that -restore, or a start with API keys, empties the directory if nothing is
// stored in it; see discardUnusedData. -restore also does that in dirClaimed and dirRetired.
//
// A reload with API keys leads to dirRetired instead if the server has stored something and keeps
// its nodes, and so does init if the server is not at the default address. Otherwise a reload and
// init each delete one file, so together they lead to dirConfigured.
// From dirRetired, a server without API keys generates a new admin key.
// readDirStatus is the only function that derives the state.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// defaultServerURL is where an unconfigured server listens, unless that port is taken.
const defaultServerURL = "http://127.0.0.1:5000"

// A dirState is a row of the table above.
type dirState int

const (
	dirUnreadable dirState = iota // one of the two files cannot be read, so the data is kept
	dirConfigured
	dirUnconfigured
	dirReloaded
	dirClaimed
	dirRetired
	dirAdopted
)

// A dirStatus is what an unconfigured server has left in a node's directory.
type dirStatus struct {
	state dirState
	key   string // from adminKeyFile, or ""
	url   string // from addressFile, or ""
	err   error  // the cause of dirUnreadable, an *fs.PathError
}

// readDirStatus returns the status of a node's directory, for a configuration that lists the given
// API keys.
func readDirStatus(dir string, listed []keyConfig) dirStatus {
	read := func(name string) (text string, exists bool, _ error) {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			return "", false, nil
		}
		return strings.TrimSpace(string(b)), true, err
	}
	key, hasKey, keyErr := read(adminKeyFile)
	url, hasAddress, addressErr := read(addressFile)
	isGenerated := func(k keyConfig) bool { return k.apiKey().Digest == keyConfig{Key: key}.apiKey().Digest }

	s := dirStatus{key: key, url: url, err: cmp.Or(keyErr, addressErr)}
	switch {
	case key != "" && slices.ContainsFunc(listed, isGenerated):
		s.state = dirAdopted
	case s.err != nil:
		s.state = dirUnreadable
	case url != "" && hasKey:
		s.state = dirUnconfigured
	case url != "":
		s.state = dirReloaded
	case hasAddress:
		s.state = dirRetired
	case hasKey:
		s.state = dirClaimed
	default:
		s.state = dirConfigured
	}
	return s
}

// dirStatus returns the status of this node's directory.
func (c *config) dirStatus() dirStatus { return readDirStatus(c.nodeDir(), c.Auth.ApiKeys) }

// ranUnconfigured reports whether the directory belongs to an unconfigured server rather than to a
// configured node with the same ID.
func (s dirStatus) ranUnconfigured() bool {
	return s.state == dirUnconfigured || s.state == dirReloaded
}

// mayDiscardData reports whether this process empties the node's directory if nothing is stored
// there. It must run before loadAdminKey, which changes the state.
func (c *config) mayDiscardData() bool {
	s := c.dirStatus()
	if c.flags.restoreFile != "" {
		return s.ranUnconfigured() || s.state == dirClaimed || s.state == dirRetired
	}
	return s.ranUnconfigured() && !c.generatesAdminKey
}

// loadAdminKey moves the node's directory to the state that follows a start. An unconfigured server
// loads or generates its admin key, and records the URL at which that is valid. It reports whether
// the admin key is new.
func (c *config) loadAdminKey() (generated bool, err error) {
	if !c.generatesAdminKey {
		return false, c.retireAdminKey()
	}
	if s := c.dirStatus(); s.state == dirRetired && s.key != "" { // it must not become valid again
		if err := removeFromNodeDir(c.nodeDir(), adminKeyFile); err != nil {
			return false, err
		}
	}
	if err := c.writeAddress(c.apiURL() + "\n"); err != nil {
		return false, err
	}
	path := filepath.Join(c.nodeDir(), adminKeyFile)
	s := readDirStatus(c.nodeDir(), nil)
	switch {
	case s.err != nil:
		return false, s.err
	case s.state == dirReloaded:
		s.key, generated = generateAPIKey(), true
		if err := writeFileSync(path, []byte(s.key+"\n")); err != nil {
			return false, err
		}
	case s.key == "":
		return false, fmt.Errorf("%s is empty; remove it to generate a new admin key", path)
	}
	c.Auth.ApiKeys = []keyConfig{{Key: s.key, Name: "admin", Principal: "admin", Role: "admin"}}
	return generated, nil
}

// reloadAdminKey moves the node's directory to the state that follows a reload of c, which replaces
// the configuration running.
func (c *config) reloadAdminKey(running *config, hasStored bool) error {
	// Otherwise the restart still needs the state, to discard the directory or to infer the node's
	// ID.
	staysThisNode := hasStored && slices.Equal(c.Cluster.Nodes, running.Cluster.Nodes)
	if c.generatesAdminKey || staysThisNode {
		_, err := c.loadAdminKey()
		return err
	}
	if state := c.dirStatus().state; state == dirUnconfigured || state == dirClaimed {
		return removeFromNodeDir(c.nodeDir(), adminKeyFile)
	}
	return nil
}

// retireAdminKey moves the node's directory to dirRetired, if an unconfigured server has run there
// and the configuration does not list its admin key.
func (c *config) retireAdminKey() error {
	switch c.dirStatus().state {
	case dirConfigured, dirRetired, dirAdopted:
		return nil
	}
	return c.writeAddress("")
}

// claimNodeDir moves the directory of an unconfigured server to dirClaimed, so that the server
// keeps it even if it has stored nothing. It must run before the configuration file changes.
func (c *config) claimNodeDir(dir string) error {
	s := readDirStatus(dir, c.Auth.ApiKeys)
	switch {
	case !s.ranUnconfigured():
		return nil
	case s.url != defaultServerURL: // in dirClaimed, local commands would send the admin key there
		return os.Truncate(filepath.Join(dir, addressFile), 0) // the file keeps its owner
	}
	return removeFromNodeDir(dir, addressFile)
}

// claimCommand returns the shell command that does what claimNodeDir does.
func claimCommand(dir string) string { return "rm -f " + filepath.Join(dir, addressFile) }

func (c *config) writeAddress(text string) error {
	return writeFileSync(filepath.Join(c.nodeDir(), addressFile), []byte(text))
}

// removeFromNodeDir durably removes a file.
func removeFromNodeDir(dir, name string) error {
	if err := os.Remove(filepath.Join(dir, name)); err != nil {
		return err
	}
	return syncDir(dir)
}

// restorePorts gives a node without a configuration file the ports of its previous run.
func (c *config) restorePorts() {
	_, port, _ := strings.Cut(c.dirStatus().url, "127.0.0.1:")
	if api, err := strconv.Atoi(port); err == nil {
		c.Cluster.Nodes[0].ApiPort = api
		c.Cluster.Nodes[0].RaftPort = api + 1
	}
}

// mayMovePorts reports whether this is the first start of a node without a configuration file.
func (c *config) mayMovePorts() bool {
	return c.file == "" && !c.hasRaftLog() && c.dirStatus().url == ""
}
