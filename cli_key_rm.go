// "confman key rm" revokes an API key, and names the access that its holder keeps.

package main

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// removeKey revokes an API key. For an SSO session, it warns that the user can sign in again.
func (c *keyCmd) removeKey(ctx context.Context, name string) error {
	keys, _ := c.cli.listAPIKeys(ctx)                           // if this fails, the next request reports why
	programs, unread, programsErr := c.cli.listAllPrograms(ctx) // the revocation ends their reports
	note, err := c.cli.deleteAPIKey(ctx, name)
	if err != nil {
		return err
	}
	isNamed := func(k keyInfo) bool { return cmp.Or(k.Name, k.Principal) == name }
	session := slices.IndexFunc(keys, func(k keyInfo) bool { return k.Name == lowerASCII(name) && k.MatchedKeys != nil })
	switch {
	case session >= 0:
		warnf("%s is signed out of all sessions%s; to block this user, disable the account in %s",
			keys[session].Name, c.cli.serverSuffix(os.Stderr), keys[session].Issuer)
	case c.cli.fromLogin:
		warnf("removed %s%s", name, c.cli.serverSuffix(os.Stderr))
	}
	if note != "" {
		warnf("%s", note)
	}
	c.cli.warnStillRecipient(ctx, name)
	if session >= 0 && keys[session].Name != name {
		c.cli.warnStillRecipient(ctx, keys[session].Name)
	}
	if i := max(session, slices.IndexFunc(keys, isNamed)); i >= 0 {
		h := holderOf(keys[i], keys)
		if programs = slices.DeleteFunc(programs, func(p runningProgram) bool { return !h.is(p.Actor) }); len(programs) > 0 {
			warnf("these instances run as %s: %s; any that used this API key keeps its old settings until you restart it with a valid one",
				h.name, formatProgramNames(distinctInstances(programs)))
		}
		if programsErr != nil && !isNotFound(programsErr) {
			warnf("cannot list the instances of %s: %v", h.name, programsErr)
		} else if len(unread) > 0 {
			warnf("%s", unreadNodesMessage(unread))
		}
		c.cli.warnOpenProposals(ctx, h)
		remaining, err := c.cli.listAPIKeys(ctx) // the server decides which namesakes have ended too
		if err != nil {
			warnf("cannot list the other API keys of %s: %v", h.name, err)
		}
		warnOtherKeys(h.name, remaining)
		if h.hasOtherNames && slices.ContainsFunc(remaining, func(k keyInfo) bool { return k.Issuer == "" && h.is(k.Principal) }) {
			warnf(`the audit log records the tokens of %s under another name; find what they wrote with "confman log -by %s/"`, h.name, keys[i].Issuer)
		}
		written := c.readAuthorship(ctx, h)
		c.warnIssued(ctx, keys[i], h, remaining, written)
		c.warnWrittenSecrets(ctx, h.name, written)
	}
	return nil
}

// warnOtherKeys lists those of the API keys that act as a principal, in any letter case.
func warnOtherKeys(principal string, keys []keyInfo) {
	var names []string
	for _, k := range keys {
		inheritsNothing := k.MatchedKeys != nil && len(k.MatchedKeys) == 0
		if strings.EqualFold(k.Principal, principal) && !inheritsNothing {
			names = append(names, cmp.Or(k.Name, "one in the configuration file"))
		}
	}
	if names != nil {
		warnf("%s still has these API keys: %s", principal, strings.Join(names, ", "))
	}
}

// A holder is the person or service that has used an API key.
type holder struct {
	name   string
	actors []string // under which the audit log can record them

	hasOtherNames bool // perhaps, as with a grant that admits a group
}

// holderOf returns the holder of k, which is among keys.
func holderOf(k keyInfo, keys []keyInfo) holder {
	email := k.Claims["email"]
	switch {
	case k.MatchedKeys != nil: // an SSO user; see issuerSet.actor
		return holder{name: k.Principal, actors: []string{k.Principal, k.Issuer + "/" + k.Claims["sub"]}}
	case k.Issuer == "":
		return holder{name: k.Principal, actors: []string{k.Principal}}
	case email == "" || strings.Contains(email, "*"):
		return holder{name: k.Principal, hasOtherNames: true}
	}
	h := holder{name: email, actors: []string{email}, hasOtherNames: true}
	for _, user := range keys { // only an SSO user shows their other names
		if slices.Contains(user.MatchedKeys, k.Name) {
			h.actors, h.hasOtherNames = uniqueStrings(h.actors, holderOf(user, nil).actors), false
		}
	}
	return h
}

// is reports whether an actor of the audit log is the holder.
func (h holder) is(actor string) bool {
	return slices.ContainsFunc(h.actors, func(own string) bool { return strings.EqualFold(own, actor) })
}

// An authorship is what the audit log shows that a principal has written. An approved change has
// its proposer as the actor.
type authorship struct {
	apiKeys    map[string]bool // by name
	publicKeys map[string]bool // that it has added to confman.names

	// secrets identifies each value by the time in its label, which survives a re-encryption and a
	// copy to another namespace. A value without a time is identified by NAMESPACE/KEY.
	secrets map[string]bool

	redacted  map[string]bool // by NAMESPACE/KEY
	trimmed   *trimmedHistory
	isPartial bool // a request has failed
}

// readAuthorship returns what it can read, and warns if that is not everything.
func (c *keyCmd) readAuthorship(ctx context.Context, h holder) authorship {
	a := authorship{apiKeys: map[string]bool{}, publicKeys: map[string]bool{}, secrets: map[string]bool{}, redacted: map[string]bool{}}
	for _, actor := range h.actors {
		for page, err := range listEventPages[event](ctx, &c.cli.apiClient, auditQuery{author: actor, pageSize: "1000"}) {
			if err != nil {
				warnf("cannot list all API keys, recipients and secrets that %s wrote: %v", h.name, err)
				a.isPartial = true
				return a
			}
			a.trimmed = page.Trimmed
			for _, e := range page.Items {
				if strings.EqualFold(e.Actor, actor) { // the query also matches parts of names
					a.add(e)
				}
			}
		}
	}
	return a
}

func (a authorship) add(e event) {
	path := e.Namespace + "/" + e.Key
	switch {
	case e.Action == "key.set":
		a.apiKeys[e.Key] = true
	case e.Redacted.NewValue:
		a.redacted[path] = true
	case e.Namespace == namesNamespace && !change{Value: e.NewValue}.isSecret():
		for _, key := range withoutStrings(publicKeysIn(e.NewValue), publicKeysIn(e.OldValue)) {
			a.publicKeys[key] = true
		}
	case change{Value: e.NewValue}.isSecret():
		l := readLabel(*e.NewValue)
		switch {
		case l.isForeign(e.Namespace): // a ciphertext that was copied without decrypting it
		case e.Redacted.OldValue: // it may be a re-encryption
			a.redacted[path] = true
		case l.setAt.IsZero():
			a.secrets[path] = true
		case e.OldValue == nil || !l.claimsSameValue(readLabel(*e.OldValue)):
			a.secrets[formatTime(l.setAt.UnixNano())] = true
		}
	}
}

// warnWrittenSecrets lists the current secrets whose values a principal wrote, and so knows without
// being a recipient. It truncates nothing, because no other command repeats the list.
func (c *keyCmd) warnWrittenSecrets(ctx context.Context, principal string, a authorship) {
	if a.trimmed != nil {
		at, _ := time.Parse(time.RFC3339, a.trimmed.Time) // the server has formatted it
		warnf("the history is incomplete, so %s may know any secret that was set up to %s", principal, formatLocalMinute(at))
	}
	if len(a.redacted) > 0 {
		warnf("a redaction has left the history incomplete, so %s may know these keys' values, and any copies: %s",
			principal, strings.Join(slices.Sorted(maps.Keys(a.redacted)), ", "))
	}
	if len(a.secrets) == 0 {
		return
	}
	secrets, _, err := c.cli.listSecrets(ctx, "*")
	if err != nil {
		warnf("cannot list the secrets that %s wrote: %v", principal, err)
		return
	}
	var written []string
	for _, s := range secrets {
		path := s.Namespace + "/" + s.Key
		id := cmp.Or(s.SetAt, &path)
		if a.secrets[*id] {
			written = append(written, path)
		}
	}
	if written != nil {
		warnf("%s wrote or proposed these current secrets: %s; rotate them", principal, strings.Join(written, ", "))
	}
}

// keepsTeam reports whether a manager's API key, whose policy was old, still lets the same holder issue as much.
func (k keyPolicy) keepsTeam(old keyPolicy) bool {
	held := k.grants()
	for _, g := range old.grants() {
		for _, pattern := range g.Namespaces {
			if !held.can(roleReader, pattern) || g.Role == managerRole && !held.manages(pattern) {
				return false
			}
		}
	}
	return k.Issuer == old.Issuer && maps.Equal(k.Claims, old.Claims)
}

// warnIssued lists those of the API keys that the holder of old has created or changed, and for a manager
// the recipients that they have added. All of these outlive old. If the audit log cannot tell what a
// manager has issued, it lists all that they could have.
func (c *keyCmd) warnIssued(ctx context.Context, old keyInfo, h holder, keys []keyInfo, a authorship) {
	isManager := old.Role == managerRole
	isUnsure := isManager && (h.hasOtherNames || a.trimmed != nil || a.isPartial)
	perhaps := ""
	if isUnsure {
		perhaps = "may have "
	}

	var names []string
	for _, k := range keys {
		if k.MatchedKeys != nil {
			continue
		}
		couldHaveIssued := isUnsure && k.Source != "file" && old.checkControls(k.Name, k.keyPolicy) == nil
		if couldHaveIssued || a.apiKeys[k.Name] && !c.isRecreatedSince(ctx, k.Name, h) {
			names = append(names, k.Name)
		}
	}
	if names != nil {
		warnf("%s %screated or changed these API keys, and may still hold them: %s; rotate or remove them", h.name, perhaps, strings.Join(names, ", "))
	}
	if !isManager {
		return
	}

	book, err := c.cli.loadAddressBook(ctx)
	if err != nil {
		warnf("cannot list the recipients that %s added: %v", h.name, err)
	}
	names = nil
	for entry := range book {
		couldHaveAdded := isUnsure && isSharingRule(entry) && team(old.Namespaces).covers(parseSharingRule(entry, "").pattern)
		hasAdded := slices.ContainsFunc(book.publicKeys(entry), func(key string) bool { return a.publicKeys[key] })
		if (couldHaveAdded || hasAdded) && entry != alwaysRecipient {
			names = append(names, ownerName(entry))
		}
	}
	if slices.Sort(names); names != nil {
		warnf("%s %sadded these recipients, and may have their private keys: %s; confirm or replace each",
			h.name, perhaps, strings.Join(slices.Compact(names), ", "))
	}
}

// isRecreatedSince reports whether an API key was removed after the holder last changed it.
func (c *keyCmd) isRecreatedSince(ctx context.Context, name string, h holder) bool {
	for e, err := range listEvents[event](ctx, &c.cli.apiClient, auditQuery{key: name}) {
		if e.Action == "key.delete" {
			return true
		}
		isTheirChange := e.Action == "key.set" && h.is(e.Actor)
		if err != nil || isTheirChange {
			return false
		}
	}
	return false
}
