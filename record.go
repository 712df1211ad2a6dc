// The records in state.db: how each kind is encoded, checksummed and read. The accessors and
// decoders panic with a txError on corruption, so they may only run inside a transaction.

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"iter"
	"math/bits"
	"slices"
	"time"

	"github.com/go-json-experiment/json"
	"go.etcd.io/bbolt"
)

// storeFormat is the newest version of the state file that this program reads, see store.
const storeFormat = 2

func encodeFormat(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }

func uint64Bytes(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// The buckets of the state file and the keys of the bucket meta, see store.
var (
	bucketMeta       = []byte("meta")
	bucketEntries    = []byte("entries")
	bucketDeleted    = []byte("deleted")
	bucketNamespaces = []byte("namespaces")
	bucketAudit      = []byte("trail")
	bucketReverts    = []byte("reverts")
	bucketAPIKeys    = []byte("keys")

	keyFormat   = []byte("format")
	keyApplied  = []byte("applied")
	keyPosition = []byte("position")
)

// A view is a consistent read of the state. It is valid until the function that received it
// returns, and so are the slices, records and iterators that its methods return.
type view struct {
	tx    *bbolt.Tx
	state *appliedState // nil until position has read it
}

// A appliedState says how far a store has come.
type appliedState struct {
	index uint64 // the last raft entry that is in the file

	Revision uint64   `json:"revision"`
	Time     int64    `json:"time"`   // of the newest event, nanoseconds since 1970
	Hash     [32]byte `json:"hash"`   // of the newest event
	Events   uint64   `json:"events"` // in the trail

	// The newest event that was trimmed from the trail, its hash and its time. The first event that is left
	// follows it.
	Trimmed     eventID  `json:"cut"`
	TrimmedHash [32]byte `json:"cutHash"`
	TrimmedTime string   `json:"cutTime,omitzero"`
}

// appliedState returns the position that the view sees.
func (v *view) appliedState() *appliedState {
	if v.state != nil {
		return v.state
	}
	meta := v.tx.Bucket(bucketMeta)
	format := meta.Get(keyFormat)
	if len(format) != 4 || binary.BigEndian.Uint32(format) > storeFormat {
		abortOn(fmt.Errorf("state.db: format %x, and this confman reads format %d and older ones; start the newer one that wrote it", format, storeFormat))
	}

	pos := new(appliedState)
	applied := meta.Get(keyApplied)
	if applied == nil { // the file is new
		v.state = pos
		return pos
	}
	index := verifyChecksum(bucketMeta, keyApplied, applied)
	text := verifyChecksum(bucketMeta, keyPosition, meta.Get(keyPosition))
	abortOn(json.Unmarshal(text, pos))
	pos.index = binary.BigEndian.Uint64(index)
	v.state = pos
	return pos
}

// formatTime writes a time of the log, nanoseconds since 1970, as RFC 3339 in UTC. All have nine digits of a second, so
// they sort as text.
func formatTime(nanos int64) string {
	return time.Unix(0, nanos).UTC().Format("2006-01-02T15:04:05.000000000Z")
}

// A namespace is its record in the store. One that was deleted keeps its record, because its trail can still be
// read.
type namespace struct {
	Path string `json:"path"`
	nsMeta
	CreatedAt string `json:"createdAt"`
	Keys      uint64 `json:"keys"`
	Revision  uint64 `json:"revision"`

	Deleted   bool    `json:"deleted,omitzero"`
	LastEvent eventID `json:"last,omitzero"` // its newest event
	Trimmed   eventID `json:"cut,omitzero"`  // its newest event that was trimmed from the trail
	// PurgedRev is the newest revision that deleted a key of which nothing is left, see batch.forget.
	PurgedRev uint64 `json:"forgotten,omitzero"`
}

// nsMeta is what an operator says about a namespace.
type nsMeta struct {
	Description string `json:"description"`
	Owner       string `json:"owner"`
}

// maxMetaBytes is how many bytes a description and an owner may have together. Each change of the
// namespace's keys writes them too.
const maxMetaBytes = 16 << 10

// exists reports whether the namespace exists now. n may be nil.
func (n *namespace) exists() bool { return n != nil && !n.Deleted }

// notFoundError says that a key is not there, or that not even the namespace is, whose name is ns. n may be nil.
func (n *namespace) notFoundError(ns, key string) error {
	if !n.exists() {
		return errNotFound.errorf(frozenNoNamespace, ns)
	}
	return errNotFound.errorf(frozenNoKey+" in namespace %s", key, ns)
}

// apiJSON is the namespace as the API shows it.
func (n *namespace) apiJSON() []byte {
	shown := namespace{Path: n.Path, nsMeta: n.nsMeta, CreatedAt: n.CreatedAt, Keys: n.Keys, Revision: n.Revision}
	b, _ := json.Marshal(&shown) // strings that were checked, and numbers
	return b
}

// eventValue is the metadata as events show it.
func (m nsMeta) eventValue() *string {
	b, _ := json.Marshal(m)
	s := string(b)
	return &s
}

// namespace finds a namespace, deleted ones too. It returns nil if there never was one.
func (v *view) namespace(ns string) *namespace {
	return lookup(v, bucketNamespaces, []byte(ns), decodeStored[namespace])
}

// namespaces yields the namespaces whose names begin with prefix, in byte order, from the name from on. Those that
// were deleted are left out.
func (v *view) namespaces(prefix, from string) iter.Seq[*namespace] {
	return func(yield func(*namespace) bool) {
		for n := range v.allNamespaces(prefix, from) {
			if !n.Deleted && !yield(n) {
				return
			}
		}
	}
}

// allNamespaces is namespaces with those that were deleted.
func (v *view) allNamespaces(prefix, from string) iter.Seq[*namespace] {
	return parseEach(v.scan(bucketNamespaces, []byte(prefix), []byte(from)), decodeStored[namespace])
}

// storeTotals holds the number of keys and of namespaces in a store.
type storeTotals struct{ keys, namespaces uint64 }

// totals returns the totals, without deleted keys and namespaces.
func (v *view) totals() (t storeTotals) {
	for n := range v.namespaces("", "") {
		t.keys += n.Keys
		t.namespaces++
	}
	return t
}

// A record is an entry as it is stored, or what is left of one that was deleted.
type record struct {
	key          []byte // in the bucket
	rev, version uint64
	history      keyHistory
	json         []byte // the entry as it is sent; empty if it was deleted
}

// entryKey is the key of an entry in the buckets entries and deleted. Neither a namespace nor a key may
// contain a zero byte.
func entryKey(ns, key string) []byte {
	b := make([]byte, 0, len(ns)+1+len(key))
	return append(append(append(b, ns...), 0), key...)
}

func parseRecord(key, value []byte) *record {
	if len(value) < 16 {
		panic(corruptf("entry %q", key))
	}
	past, rest := parseKeyHistory(value[16:])
	return &record{
		key:     key,
		rev:     binary.BigEndian.Uint64(value),
		version: binary.BigEndian.Uint64(value[8:]),
		history: past,
		json:    rest,
	}
}

// name is the key as clients know it.
func (r *record) name() string {
	_, key, _ := bytes.Cut(r.key, []byte{0})
	return string(key)
}

// entry decodes the entry. It returns nil if r is nil.
func (r *record) entry() *entry {
	if r == nil {
		return nil
	}
	return decodeStored[entry](r.key, r.json)
}

// record finds a key in the bucket entries or deleted. It returns nil if the key is not there.
func (v *view) record(bucket, key []byte) *record {
	return lookup(v, bucket, key, parseRecord)
}

// entry returns the current entry of a key, or nil if the key does not exist.
func (v *view) entry(ns, key string) *entry {
	return v.record(bucketEntries, entryKey(ns, key)).entry()
}

// recordOrTombstone finds a key in both buckets. The record of a deleted key has no JSON. It returns nil if nothing is left
// of the key.
func (v *view) recordOrTombstone(key []byte) *record {
	if r := v.record(bucketEntries, key); r != nil {
		return r
	}
	return v.record(bucketDeleted, key)
}

// modRevision returns the revision that last set or deleted a key, or 0 if nothing is left of it.
func (v *view) modRevision(ns, key string) uint64 {
	if r := v.recordOrTombstone(entryKey(ns, key)); r != nil {
		return r.rev
	}
	return 0
}

// entries yields the entries of a namespace whose keys begin with prefix, in byte order, from the key from on.
func (v *view) entries(ns, prefix, from string) iter.Seq[*record] {
	return v.records(bucketEntries, ns, prefix, from)
}

func (v *view) records(bucket []byte, ns, prefix, from string) iter.Seq[*record] {
	return parseEach(v.scan(bucket, entryKey(ns, prefix), entryKey(ns, from)), parseRecord)
}

// prefixRevision returns the revision of the newest change under a prefix of a namespace's keys, deletes
// included; 0 if there was none. A forgotten delete may have been under any prefix, so it counts for all.
func (v *view) prefixRevision(ns, prefix string) (rev uint64) {
	n := v.namespace(ns)
	if n == nil {
		return 0
	}
	rev = n.PurgedRev
	for _, bucket := range [][]byte{bucketEntries, bucketDeleted} {
		for r := range v.records(bucket, ns, prefix, "") {
			rev = max(rev, r.rev)
		}
	}
	return rev
}

// apiKey finds an API key. It returns nil if there is none of this name.
func (v *view) apiKey(name string) *apiKey {
	for k := range v.apiKeys() {
		if k.Name == name {
			return k
		}
	}
	return nil
}

// apiKeys yields the API keys that were made while the cluster runs, by name.
func (v *view) apiKeys() iter.Seq[*apiKey] {
	return parseEach(v.scan(bucketAPIKeys, nil, nil), decodeStored[apiKey])
}

// A eventID is the position of an event in the trail. The zero place means none.
type eventID struct {
	Rev   uint64 `json:"rev"`
	Index uint16 `json:"n"` // within the revision
}

const eventIDSize = 10

func (p eventID) appendTo(b []byte) []byte {
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(b, p.Rev), p.Index)
}

func decodeEventID(b []byte) eventID {
	return eventID{binary.BigEndian.Uint64(b), binary.BigEndian.Uint16(b[8:])}
}

// String is the id of the event at p.
func (p eventID) String() string { return fmt.Sprintf("%d-%d", p.Rev, p.Index) }

// before reports whether p comes before q in the trail.
func (p eventID) before(q eventID) bool { return p.Rev < q.Rev || p.Rev == q.Rev && p.Index < q.Index }

// A keyHistory leads to the events of one key, through all its lives. They are numbered from 1, and form a
// skip list. Place i of a key's record is that of its newest event whose number is divisible by 2^i.
// Place i of event n, which has one for each i where 2^i divides n, is that of event n-2^i. So the
// event that made an earlier state is found in O(log n) steps.
type keyHistory struct {
	seq   uint64 // the number of the event, or of the key's newest one
	links []byte
}

func (h keyHistory) len() int { return len(h.links) / eventIDSize }

func (h keyHistory) link(i int) eventID { return decodeEventID(h.links[i*eventIDSize:]) }

// next returns the history of the key's next event, which is at here, and the history of the key after that event.
func (h keyHistory) next(here eventID) (event, key keyHistory) {
	n := h.seq + 1
	powers := bits.TrailingZeros64(n) + 1 // how many powers of 2 divide n

	event = keyHistory{n, h.links[:min(powers*eventIDSize, len(h.links))]}
	key = keyHistory{n, make([]byte, 0, bits.Len64(n)*eventIDSize)}
	for range powers {
		key.links = here.appendTo(key.links)
	}
	if len(h.links) > len(key.links) {
		key.links = append(key.links, h.links[len(key.links):]...)
	}
	return event, key
}

func (h keyHistory) appendTo(b []byte) []byte {
	b = append(binary.BigEndian.AppendUint64(b, h.seq), byte(h.len()))
	return append(b, h.links...)
}

func parseKeyHistory(b []byte) (h keyHistory, rest []byte) {
	if len(b) < 9 || len(b) < 9+int(b[8])*eventIDSize {
		panic(corruptf("the history of a key"))
	}
	end := 9 + int(b[8])*eventIDSize
	return keyHistory{binary.BigEndian.Uint64(b), b[9:end]}, b[end:]
}

// get returns the record of a key without its checksum, or nil if the key is not there.
func (v *view) get(bucket, key []byte) []byte {
	found, rec := seek(v.tx.Bucket(bucket).Cursor(), bucket, key)
	if found == nil || !bytes.Equal(found, key) {
		return nil
	}
	return verifyChecksum(bucket, key, rec)
}

// scan yields the keys that begin with prefix and their values without the checksum, in byte order,
// starting at the key from.
func (v *view) scan(bucket, prefix, from []byte) iter.Seq2[[]byte, []byte] {
	if bytes.Compare(from, prefix) < 0 {
		from = prefix
	}
	return func(yield func(key, value []byte) bool) {
		cur := v.tx.Bucket(bucket).Cursor()
		var before []byte
		for key, rec := seek(cur, bucket, from); key != nil; key, rec = cur.Next() {
			// The record after the last one is checked too: damage may have taken it out of the prefix.
			value := verifyChecksum(bucket, key, rec)
			if bytes.Compare(before, key) >= 0 {
				panic(outOfOrder(bucket, key))
			}
			if !bytes.HasPrefix(key, prefix) || !yield(key, value) {
				return
			}
			before = key
		}
	}
}

// lookup returns the parsed record of a key, or nil if the bucket does not have the key.
func lookup[T any](v *view, bucket, key []byte, parse func(key, value []byte) *T) *T {
	value := v.get(bucket, key)
	if value == nil {
		return nil
	}
	return parse(key, value)
}

// parseEach yields the result of parse for each record.
func parseEach[T any](records iter.Seq2[[]byte, []byte], parse func(key, value []byte) *T) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		for key, value := range records {
			if !yield(parse(key, value)) {
				return
			}
		}
	}
}

// seek returns the first record of a bucket at or after the key from, or a nil key if there is none.
//
// bbolt finds it by comparing keys, so a key that was damaged can lead it to a wrong place. Therefore seek checks
// the records on both sides of the place, unless it finds from itself: both must be whole, and from must be
// between them.
func seek(cur *bbolt.Cursor, bucket, from []byte) (key, rec []byte) {
	key, rec = cur.Seek(from)
	if bytes.Equal(key, from) {
		return key, rec
	}

	var before, recBefore []byte
	if key != nil {
		verifyChecksum(bucket, key, rec)
		before, recBefore = cur.Prev()
	} else if k, _ := cur.First(); k != nil { // in a bucket that the transaction has emptied, Last may never return
		before, recBefore = cur.Last()
	}
	if before != nil {
		verifyChecksum(bucket, before, recBefore)
	}

	isAfterFrom := key == nil || bytes.Compare(key, from) > 0
	isBeforeFrom := before == nil || bytes.Compare(before, from) < 0
	if !isAfterFrom || !isBeforeFrom {
		panic(outOfOrder(bucket, from))
	}
	return cur.Seek(from) // again, because the cursor has moved
}

func outOfOrder(bucket, key []byte) txError {
	return corruptf("bucket %s is not in order at key %q", bucket, key)
}

// decodeStored decodes the JSON text of the record with the given key.
func decodeStored[T any](key, text []byte) *T {
	v := new(T)
	if json.Unmarshal(text, v) != nil { // the error may quote a value, so it is dropped
		panic(corruptf("invalid JSON in record %q", key))
	}
	return v
}

// withChecksum returns the stored form of a value: the checksum of key and value, then the value, which may
// be given in parts.
func withChecksum(key []byte, value ...[]byte) []byte {
	rec := slices.Concat(append([][]byte{make([]byte, 4)}, value...)...)
	binary.BigEndian.PutUint32(rec, checksum(key, rec[4:]))
	return rec
}

// verifyChecksum verifies the checksum of a stored record and returns the value that follows it.
func verifyChecksum(bucket, key, rec []byte) []byte {
	if len(rec) < 4 || binary.BigEndian.Uint32(rec) != checksum(key, rec[4:]) {
		panic(corruptf("bucket %s, key %q", bucket, key))
	}
	return rec[4:]
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}
