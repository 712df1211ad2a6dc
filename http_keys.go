// API keys: how they are listed, made, rotated and removed through the API, and which ones count on this node now. Those of the configuration
// file are read again on SIGHUP.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// whoami answers what the caller's key is. Role and namespaces are those of the highest right.
func (s *server) whoami(c *call) error {
	may := c.who.grants()
	return c.sendJSON(http.StatusOK, struct {
		Actor string `json:"actor"`
		grant
		NotAfter *string `json:"notAfter"` // null: the key does not expire
		Grants   []grant `json:"grants"`
	}{c.who.principal, may[0], c.who.end(), may})
}

// listAPIKeys answers all keys, those of this node's file too, without the keys themselves.
func (s *server) listAPIKeys(c *call) error {
	p, err := c.page('s', 1000, 10000)
	if err != nil {
		return err
	}
	if _, err := s.awaitFreshness(c); err != nil {
		return err
	}
	s.loadKeys() // it may not have happened yet

	rows := s.auth.Load().keyRows()
	for _, id := range slices.Sorted(maps.Keys(rows)) {
		if id < p.from {
			continue
		}
		item, err := json.Marshal(rows[id])
		if err != nil {
			return err
		}
		if !p.add(id, item) {
			break
		}
	}
	return p.send(c)
}

// keyRows returns a row for each name that was made through the API, and for each key of the file. They are in the
// order of their ids.
func (a *auth) keyRows() map[string]keyRow {
	rows := map[string]keyRow{}
	for i, k := range a.keys {
		id := k.Name + "\x00"
		source := "cluster"
		if k.inFile { // such keys may have any name, also the same one
			id += fmt.Sprint(i)
			source = "file"
		}
		row, ok := rows[id]
		if !ok { // else k was replaced by the one before it
			row = keyRow{Name: k.Name, keyRights: k.keyRights, Source: source}
			row.NotAfter = k.caller.end()
			if k.Person != nil {
				row.Through = []string{}
				for _, behind := range a.keysBehind(k) {
					row.Through = append(row.Through, behind.Name)
				}
			}
		}
		if used := k.used.Load(); used != 0 {
			t := time.Unix(used, 0).UTC().Format(time.RFC3339)
			if row.LastUsed == nil || *row.LastUsed < t {
				row.LastUsed = &t
			}
		}
		rows[id] = row
	}
	return rows
}

// putKey makes a key, changes the rights of one, or with ?rotate makes a new key for one. A new key is answered once,
// in the member key.
func (s *server) putKey(c *call) error {
	made := newKey()
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(made)))
	key, res, err := s.changeKey(c, func(old *apiKey) (*apiKey, error) { return c.nextKey(old, digest) })
	if err != nil {
		return err
	}
	warning, err := s.unmatched(slices.Concat(key.Namespaces, key.Reads))
	if err != nil {
		return err
	}
	if key.Digest != digest {
		made = "" // the key has stayed the same
	}
	return c.sendJSON(res.putStatus(), struct {
		Name string `json:"name"`
		keyRights
		Key     string `json:"key,omitzero"`
		Warning string `json:"warning,omitzero"`
	}{key.Name, key.keyRights, made, warning})
}

// nextKey is what a request makes of a key. old is nil if there is none yet. A new key has this digest.
func (c *call) nextKey(old *apiKey, digest string) (*apiKey, error) {
	next := apiKey{Name: c.r.PathValue("name"), Digest: digest}
	before := keyRights{}
	if old != nil && c.r.Header["If-None-Match"] != nil {
		return nil, errConflict.because("there is a key %s already; take another name, or remove it first", next.Name)
	}
	if old != nil && old.Person != nil {
		return nil, errConflict.because("%s has signed in with %s, and has the rights of the keys that fit; change or add one of those", old.Name, old.Issuer)
	}
	if c.q.Has("rotate") {
		return c.rotate(old, digest)
	}
	if old != nil {
		next = *old
		before = old.keyRights
		next.keyRights = keyRights{}
	}
	if err := c.body(&next.keyRights); err != nil {
		return nil, err
	}
	next.keepProof(before)
	if next.Issuer != "" {
		next.Digest, next.Old = "", nil
		if err := c.s.issuers.Load().knows(next.Issuer); err != nil {
			return nil, err
		}
	}
	next.Principal = cmp.Or(next.Principal, next.Name)
	if err := next.check("key"); err != nil {
		return nil, errInvalidValue.quoting("%v", err)
	}
	return &next, nil
}

// keepProof keeps what tokens must say, unless the request says it anew.
func (k *apiKey) keepProof(before keyRights) {
	if k.Issuer == "" {
		k.Issuer = before.Issuer
	}
	if k.Claims == nil && k.Issuer == before.Issuer {
		k.Claims = before.Claims
	}
}

// rotate gives a key a new digest. The old one works for as long as the request says.
func (c *call) rotate(old *apiKey, digest string) (*apiKey, error) {
	lasts := parseSpan(c.q.Get("rotate"))
	if lasts < 0 || lasts > 30*86400 {
		return nil, errBadRequest.quoting("rotate must be how long the old key goes on working, such as 1h, from 0s to 30d, not %q", clip(c.q.Get("rotate"), 40))
	}
	if c.hasBody() {
		return nil, errBadRequest.because("rotate keeps what the key may do, so it takes no body; change that in a request of its own")
	}
	if old == nil {
		return nil, errNotFound.because("there is no key %s", c.r.PathValue("name"))
	}
	if old.Issuer != "" {
		return nil, errConflict.because("key %s has no text that could be replaced: tokens of %s prove it", old.Name, old.Issuer)
	}
	now := time.Now().UTC()
	next := *old
	next.Digest = digest
	next.Old = slices.DeleteFunc(slices.Clone(old.Old), func(o oldKey) bool { return o.Until.Before(now) })
	next.Old = append(next.Old, oldKey{old.Digest, now.Add(time.Duration(lasts) * time.Second)})
	return &next, nil
}

// unmatched says which of a key's namespaces match nothing yet.
func (s *server) unmatched(patterns []string) (warning string, err error) {
	var missing []string
	err = s.store.view(func(v *view) error {
		for _, p := range patterns {
			matches, err := v.hasNamespace(p)
			if err != nil {
				return err
			}
			if !matches {
				missing = append(missing, fmt.Sprintf("there is no namespace %s yet", p))
			}
		}
		return nil
	})
	return strings.Join(missing, "; "), err
}

// hasNamespace reports whether a namespace matches a pattern of a key.
func (v *view) hasNamespace(pattern string) (bool, error) {
	prefix, _, _ := strings.Cut(pattern, "*")
	for ns, err := range v.namespaces(prefix, "") {
		if err != nil {
			return false, err
		}
		if (patterns{pattern}).cover(ns.Path) {
			return true, nil
		}
	}
	return false, nil
}

// deleteKey removes a key.
func (s *server) deleteKey(c *call) error {
	nothing := func(*apiKey) (*apiKey, error) { return nil, nil }
	if _, _, err := s.changeKey(c, nothing); err != nil {
		return err
	}
	return c.sendNothing(http.StatusNoContent)
}

// changeKey changes the key in the path and returns what it has become. next says what that is, nil for nothing, given
// what it was. Other changes of keys wait meanwhile, so two requests cannot undo each other's change, or remove the
// last two keys of admins together.
func (s *server) changeKey(c *call, next func(old *apiKey) (*apiKey, error)) (*apiKey, *result, error) {
	name := c.r.PathValue("name")
	if !validKeyName(name) {
		return nil, nil, errBadRequest.quoting("%q is not a key's name; "+keyNameRule, clip(name, 140))
	}
	s.keysChange.Lock()
	defer s.keysChange.Unlock()
	if time.Now().After(c.deadline()) {
		return nil, nil, errLate
	}
	// What is in the leader's log could change what is decided here.
	if err := s.awaitNewest(c, settled); err != nil {
		return nil, nil, err
	}
	s.loadKeys()
	defer s.loadKeys() // this node knows the change when it answers

	old, err := s.findKey(name)
	if err != nil {
		return nil, nil, err
	}
	key, err := next(old)
	if err != nil {
		return nil, nil, err
	}
	// This follows next, which reports a PUT with If-None-Match on an existing API key as a 409.
	if err := checkUntagged(c.r, old != nil); err != nil {
		return nil, nil, err
	}
	mayLoseRights := !c.q.Has("rotate") && (key == nil || !key.unlimited())
	if mayLoseRights {
		if err := s.checkAdminRemains(c, name); err != nil {
			return nil, nil, err
		}
	}
	cmd := &command{Op: "key", KeyName: name, NewKey: key}
	if key != nil && !key.isOfFormat1() {
		cmd.Op = "grant"
	}
	res, err := s.propose(c, cmd)
	return key, res, err
}

// findKey returns the key of this name that was made through the API, or nil. It is an error if the configuration
// file has one of this name.
func (s *server) findKey(name string) (key *apiKey, err error) {
	err = s.store.view(func(v *view) error {
		key, err = v.key(name)
		return err
	})
	if err != nil || key != nil {
		return key, err
	}
	if slices.ContainsFunc(s.auth.Load().keys, func(k *authKey) bool { return k.Name == name }) {
		return nil, errConflict.because("key %s is in the configuration file of node %s, or in its admin.key; change it there, or take another name", name, s.node.id)
	}
	return nil, nil
}

// checkAdminRemains refuses to take the last key away that can do everything for ever, and without ?force that of the
// caller. Apply cannot decide this, because the files of the nodes may differ.
func (s *server) checkAdminRemains(c *call, name string) error {
	losesAdmin := false
	adminRemains := false
	for _, k := range s.auth.Load().keys {
		isAdmin := k.unlimited()
		isChanged := !k.inFile && k.Name == name
		if !isChanged {
			adminRemains = adminRemains || isAdmin
			continue
		}
		isOwn := k.caller.key == c.who.key || slices.Contains(c.who.through, k.Name)
		if isOwn && !c.q.Has("force") {
			return errConflict.because("key %s is the one that you use; ?force changes it all the same", name)
		}
		losesAdmin = losesAdmin || isAdmin
	}
	if losesAdmin && !adminRemains {
		return errConflict.because("key %s is the last one that can do everything; make another first", name)
	}
	return nil
}

// watchKeys reads the configuration file again for each value from hup, and the keys of the cluster when they change.
// It ends the streams of expired keys. It returns when the node stops.
func (s *server) watchKeys(hup <-chan os.Signal) {
	tick := time.NewTicker(250 * time.Millisecond) // a timer for the moment itself would not notice that the clock is set
	defer tick.Stop()
	changed := s.store.watches.add(keysSubject)
	s.loadKeys()
	for {
		select {
		case <-hup:
			s.reload()
		case <-changed:
			s.loadKeys()
		case <-tick.C:
			s.endExpired()
			s.issuers.Load().readDue()
		case <-s.ending:
			return
		}
	}
}

// endExpired ends the streams and waits of keys that have expired since the last call.
func (s *server) endExpired() {
	hadTokens := false
	for _, k := range s.auth.Load().keys {
		if k.expired() && k.caller.ctx.Err() == nil {
			k.end()
			hadTokens = hadTokens || k.Issuer != ""
			if k.Person == nil { // a login ends each day
				s.log.Warn("an API key has expired", "principal", k.caller.principal, "notAfter", k.caller.notAfter)
			}
		}
	}
	if hadTokens {
		s.proveAgain()
	}
}

// proveAgain lets streams and waits that began with a token ask again whether they may go on.
func (s *server) proveAgain() {
	s.loading.Lock()
	defer s.loading.Unlock()
	old := s.auth.Load()
	next := &auth{keys: old.keys}
	next.changes, next.end = context.WithCancel(context.Background())
	s.auth.Store(next)
	old.end()
}

// loadKeys makes the keys of the file and those of the cluster the ones that count on this node.
func (s *server) loadKeys() {
	s.loading.Lock()
	defer s.loading.Unlock()
	hasCaughtUp := s.node.staleness() >= 0
	all := slices.Clone(s.fileKeys)
	err := s.store.view(func(v *view) error {
		for k, err := range v.keys() {
			if err != nil {
				return err
			}
			if err := k.check("key " + k.Name); err != nil {
				s.log.Error("a key of the cluster cannot be used; make it again", "error", err)
				continue
			}
			if k.Person != nil && !s.issuers.Load().signsIn(k.Issuer) {
				k.Old = nil // nobody says any more who this is
			}
			all = append(all, k.valid(time.Now())...)
		}
		return nil
	})
	if err != nil {
		s.log.Error("the keys of the cluster cannot be read; what was read before stays in effect", "error", err)
		return
	}
	s.setKeys(all)
	if hasCaughtUp {
		s.hasAllKeys.Store(true)
	}
}

// setKeys replaces the keys. Streams and waits of a key that is gone or changed ask again whether they may go on.
func (s *server) setKeys(keys []apiKey) {
	old := s.auth.Load()
	next := newAuth(keys, old)
	s.auth.Store(next)
	for _, k := range old.keys {
		if !slices.Contains(next.keys, k) {
			k.end()
		}
	}
	if old.changes != next.changes {
		old.end()
	}
}

// reload reads the arguments and the configuration file again and puts the members of reloaded into effect: all of
// them, or none if something is wrong.
func (s *server) reload() {
	if s.cfg.file == "" {
		s.log.Warn("SIGHUP: there is no configuration file to read again")
		return
	}
	next, err := s.readAgain()
	if err != nil {
		s.log.Error("the configuration file has a mistake; what was read before stays in effect", "error", err)
		return
	}
	next.warn(s.log)
	s.loading.Lock()
	s.fileKeys = next.apiKeys()
	s.loading.Unlock()
	s.issuers.Store(newIssuers(next, s.log))
	s.loadKeys()
	s.proveAgain()

	changed := changedMembers("", reflect.ValueOf(*s.cfg), reflect.ValueOf(*next))
	if len(changed) > 0 {
		s.log.Warn("changed in the configuration file, but in effect after the next start only", "members", strings.Join(changed, " "))
	}
	s.log.Info("configuration file read again", "keys", len(next.Auth.ApiKeys), "secrets", len(next.secrets))
}

// reloaded are the members that SIGHUP puts into effect. Whatever else has changed in the file waits for the next
// start.
var reloaded = []string{"Auth", "Cluster.Secret", "Cluster.Secrets"}

// readAgain reads the configuration file, and makes its secrets the ones that the nodes prove to each other.
func (s *server) readAgain() (*config, error) {
	next, err := configure(s.cfg.args)
	if err != nil {
		return nil, err
	}
	if _, err := next.ownKey(); err != nil {
		return nil, err
	}
	if s.cfg.ownsKey && len(next.secrets) == 0 {
		next.secrets = s.cfg.secrets // its own, which no other node needs to know
	}
	hadSecret := s.node.network.ring.Load() != nil
	if hadSecret && len(next.secrets) == 0 {
		return nil, fmt.Errorf("%s: Cluster.Secret: missing; without it everybody could use the Raft port, so a running node keeps it", next.file)
	}
	return next, s.node.network.setSecrets(next.secrets)
}

// changedMembers names the members that differ between a and b, except those in reloaded. path is the name of the struct
// itself.
func changedMembers(path string, a, b reflect.Value) (names []string) {
	for i := range a.NumField() {
		f := a.Type().Field(i)
		name := strings.TrimPrefix(path+"."+f.Name, ".")
		switch {
		case !f.IsExported() || slices.Contains(reloaded, name):
		case f.Type.Kind() == reflect.Struct:
			names = append(names, changedMembers(name, a.Field(i), b.Field(i))...)
		case !reflect.DeepEqual(a.Field(i).Interface(), b.Field(i).Interface()):
			names = append(names, name)
		}
	}
	return names
}
