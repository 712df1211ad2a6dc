// This file keeps the newest entries of the Raft log in memory, for replication. Raft's own cache
// limits only their number.

package main

import (
	"sync"

	"github.com/hashicorp/raft"
)

// The cache keeps the newest entry whatever its size, because an idle leader reads it every
// commitTimeout.
const (
	maxCachedEntries = 128
	maxCachedBytes   = 8 << 20
)

// A cachedLog is a raftLog with a cache. Its methods implement raft.LogStore.
type cachedLog struct {
	*raftLog

	cacheMu sync.RWMutex // guards the fields below
	entries []raft.Log   // consecutive; Raft's own pointers would keep the results of the commands alive
	size    int          // of their data
}

func (c *cachedLog) GetLog(index uint64, e *raft.Log) error {
	if index <= c.superseded.Load() { // the cache may still hold it, although it was never committed
		return raft.ErrLogNotFound
	}
	if c.readCached(index, e) {
		return nil
	}
	return c.raftLog.GetLog(index, e)
}

func (c *cachedLog) readCached(index uint64, e *raft.Log) (found bool) {
	c.cacheMu.RLock()
	defer c.cacheMu.RUnlock()
	if len(c.entries) == 0 || index < c.entries[0].Index {
		return false
	}
	offset := index - c.entries[0].Index
	if offset >= uint64(len(c.entries)) {
		return false
	}
	*e = c.entries[offset]
	return true
}

func (c *cachedLog) StoreLog(e *raft.Log) error { return c.StoreLogs([]*raft.Log{e}) }

func (c *cachedLog) StoreLogs(logs []*raft.Log) error {
	if err := c.raftLog.StoreLogs(logs); err != nil {
		return err
	}
	c.cacheMu.Lock()
	defer c.cacheMu.Unlock()
	for _, e := range logs {
		for !c.canAppend(e) {
			c.size -= len(c.entries[0].Data)
			c.entries[0] = raft.Log{} // frees the data
			c.entries = c.entries[1:]
		}
		c.entries = append(c.entries, *e)
		c.size += len(e.Data)
	}
	return nil
}

// canAppend reports whether e continues the cached entries within the limits.
func (c *cachedLog) canAppend(e *raft.Log) bool {
	count := len(c.entries)
	if count == 0 {
		return true
	}
	fits := count < maxCachedEntries && c.size+len(e.Data) <= maxCachedBytes
	return fits && e.Index == c.entries[count-1].Index+1
}

func (c *cachedLog) DeleteRange(from, to uint64) error {
	c.cacheMu.Lock()
	c.entries = nil
	c.size = 0
	c.cacheMu.Unlock()
	return c.raftLog.DeleteRange(from, to)
}
