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
	if err := c.cli.deleteAPIKey(ctx, name); err != nil {
		return err
	}
	session := slices.IndexFunc(keys, func(k keyInfo) bool { return k.Name == lowerASCII(name) && k.MatchedKeys != nil })
	switch {
	case session >= 0:
		warnf("%s is signed out of all sessions%s; to block this user, disable the account in %s",
			keys[session].Name, c.cli.serverSuffix(os.Stderr), keys[session].Issuer)
	case c.cli.fromLogin:
		warnf("removed %s%s", name, c.cli.serverSuffix(os.Stderr))
	}
	c.cli.warnStillRecipient(ctx, name)
	if session >= 0 && keys[session].Name != name {
		c.cli.warnStillRecipient(ctx, keys[session].Name)
	}
	if i := max(session, slices.IndexFunc(keys, func(k keyInfo) bool { return k.Name == name })); i >= 0 {
		principal := keys[i].Principal
		if programs = slices.DeleteFunc(programs, func(p runningProgram) bool { return p.Actor != principal }); len(programs) > 0 {
			warnf("these instances run as %s: %s; any that used this API key keeps its old settings until you restart it with a valid one",
				principal, sanitize(formatProgramNames(distinctInstances(programs))))
		}
		if programsErr != nil && !isNotFound(programsErr) {
			warnf("cannot list the instances of %s: %v", principal, programsErr)
		} else if len(unread) > 0 {
			warnf("%s", sanitize(unreadNodesMessage(unread)))
		}
		c.cli.warnOpenProposals(ctx, keys[i])
		actors := keys[i].actors()
		remaining := slices.Delete(keys, i, i+1)
		warnOtherKeys(principal, remaining)
		written, err := c.readAuthorship(ctx, actors)
		if err != nil {
			warnf("cannot list all API keys and secrets that %s wrote: %v", principal, err)
		}
		c.warnIssuedKeys(ctx, principal, remaining, written.apiKeys)
		c.warnWrittenSecrets(ctx, principal, written)
	}
	return nil
}

// warnOtherKeys lists those of the API keys that act as a principal, in any letter case.
func warnOtherKeys(principal string, keys []keyInfo) {
	var names []string
	for _, k := range keys {
		if strings.EqualFold(k.Principal, principal) {
			names = append(names, cmp.Or(k.Name, "one in the configuration file"))
		}
	}
	if names != nil {
		warnf("%s still has these API keys: %s", principal, strings.Join(names, ", "))
	}
}

// actors returns the names under which the audit log can record the holder of an API key.
func (k keyInfo) actors() []string {
	if k.MatchedKeys != nil { // an SSO user; see issuerSet.actor
		return []string{k.Principal, k.Issuer + "/" + k.Claims["sub"]}
	}
	return []string{k.Principal}
}

// An authorship is what the audit log shows that a principal has written. An approved change has
// its proposer as the actor.
type authorship struct {
	apiKeys map[string]bool // by name

	// secrets identifies each value by the time in its label, which survives a re-encryption and a
	// copy to another namespace. A value without a time is identified by NAMESPACE/KEY.
	secrets map[string]bool

	redacted map[string]bool // by NAMESPACE/KEY
	trimmed  *trimmedHistory
}

func (c *keyCmd) readAuthorship(ctx context.Context, actors []string) (authorship, error) {
	a := authorship{apiKeys: map[string]bool{}, secrets: map[string]bool{}, redacted: map[string]bool{}}
	for _, actor := range actors {
		for page, err := range listEventPages[event](ctx, &c.cli.apiClient, auditQuery{author: actor, pageSize: "1000"}) {
			if err != nil {
				return a, err
			}
			a.trimmed = page.Trimmed
			for _, e := range page.Items {
				if strings.EqualFold(e.Actor, actor) { // the query also matches parts of names
					a.add(e)
				}
			}
		}
	}
	return a, nil
}

func (a authorship) add(e event) {
	path := e.Namespace + "/" + e.Key
	switch {
	case e.Action == "key.set":
		a.apiKeys[e.Key] = true
	case e.Redacted.NewValue:
		a.redacted[path] = true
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

// warnIssuedKeys lists those of the API keys that a principal created or changed. Revoking the
// principal's own API key does not affect them.
func (c *keyCmd) warnIssuedKeys(ctx context.Context, principal string, keys []keyInfo, changed map[string]bool) {
	var names []string
	for _, k := range keys {
		mayHaveHeld := changed[k.Name] && k.MatchedKeys == nil
		if mayHaveHeld && !c.isRecreatedSince(ctx, k.Name, principal) {
			names = append(names, k.Name)
		}
	}
	if names != nil {
		warnf("%s created or changed these API keys, and may still hold them: %s; rotate or remove them", principal, strings.Join(names, ", "))
	}
}

// isRecreatedSince reports whether an API key was removed after a principal last changed it.
func (c *keyCmd) isRecreatedSince(ctx context.Context, name, principal string) bool {
	for e, err := range listEvents[event](ctx, &c.cli.apiClient, auditQuery{key: name}) {
		if e.Action == "key.delete" {
			return true
		}
		isTheirChange := e.Action == "key.set" && e.Actor == principal
		if err != nil || isTheirChange {
			return false
		}
	}
	return false
}
