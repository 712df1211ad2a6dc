// This file limits a manager to the sharing rules and names of a team, which api_team.go defines. Under
// the lock of guardSharing, the leader guarantees that a manager's write:
//
//   - Changes the recipients of no namespace outside the team.
//   - Gives no name to a recipient outside the team, and no public key to a name that a rule there uses.
//   - Neither adds the cluster's first rule nor removes its last, which decide who may change "always".

package main

import (
	"cmp"
	"strings"
	"sync"
)

// maxTeamPublicKeys limits the public keys in a team's rules and names, so that it cannot slow the others.
const maxTeamPublicKeys = 2000

// checkTeamRules checks a manager's write to confman.names.
func (v *view) checkTeamRules(p *pendingWrite) (first error) {
	if p.isOverride || p.revertAfter != 0 {
		return errForbidden.errorf("a manager's change to %s can neither be temporary nor skip a rollout", namesNamespace)
	}
	before := v.addressBook()
	after := before.with(p.cmd.Changes)
	if (before.rules() == nil) != (after.rules() == nil) {
		return errForbidden.errorf("only an unrestricted admin may add the cluster's first sharing rule, or remove its last")
	}
	for _, t := range p.caller.teams() {
		own := before.of(t)
		err := cmp.Or(v.checkTeamEntries(own, before, p.cmd.Changes), own.checkSize(before, after))
		if err == nil {
			return nil
		}
		if first == nil || len(p.cmd.Changes) > 0 && own.owns(p.cmd.Changes[0].Key) {
			first = err
		}
	}
	return first
}

// checkTeamEntries returns an error unless the manager of one team may apply all the changes to book.
func (v *view) checkTeamEntries(own teamBook, book addressBook, changes []change) error {
	owners := book.names()
	listedOutside := sync.OnceValue(func() map[string]bool { return v.listedOutside(own.team) })
	for _, ch := range changes {
		switch {
		case own.owns(ch.Key):
		case decidesRecipients(ch.Key):
			return errForbidden.quotef("that sharing rule is outside %s; ask its manager or an unrestricted admin to change %s",
				own.team, truncate(ch.Key, 200))
		default:
			return own.nameError(ch.Key)
		}
		if ch.Value == nil {
			continue
		}
		keys, name := splitRecipients(*ch.Value), ownerName(ch.Key)
		isPadded := len(*ch.Value) > len(strings.Join(keys, "\r\n"))+2
		if len(keys) == 0 || isPadded {
			return onlyPublicKeysError(ch.Key)
		}
		// "unshare" removes every public key of a name everywhere, and "share" can add them all.
		for _, key := range withoutStrings(keys, book.publicKeys(ch.Key)) {
			switch {
			case !isPublicKey(key):
				return onlyPublicKeysError(ch.Key)
			case owners[key] == name:
			case owners[key] != "":
				return errForbidden.quotef("the public key %s is listed as %s; share with that name", abbreviateKey(key), truncate(owners[key], 100))
			case own.outsideRule[key] != "" || listedOutside()[key]:
				return errForbidden.errorf("the public key %s is a recipient outside your team, so an unrestricted admin must name it first",
					abbreviateKey(key))
			case !own.hasName(name) || own.outsideRule[name] != "":
				return own.nameError(name)
			}
		}
	}
	return nil
}

// nameError explains why a manager cannot change a name, or give it a new public key.
func (b teamBook) nameError(name string) error {
	if !b.hasName(name) {
		return errForbidden.quotef("a manager's name for a public key %s, which %s does not", b.nameRule(), truncate(name, 100))
	}
	return errForbidden.quotef("the sharing rule %s, which is outside your team, uses the name %s; choose another name, or ask an unrestricted admin",
		truncate(b.outsideRule[name], 200), truncate(name, 100))
}

func onlyPublicKeysError(key string) error {
	return errInvalidValue.quotef("%s must hold only public keys (age1...)", truncate(key, 200))
}

// listedOutside returns the public keys on the lists of the namespaces that are not the team's.
func (v *view) listedOutside(t team) map[string]bool {
	listed := map[string]bool{}
	for n := range v.namespaces("", "") {
		if !t.covers(n.Path) {
			for _, key := range splitRecipients(v.valueOrEmpty(n.Path, recipientsKey)) {
				listed[key] = true
			}
		}
	}
	return listed
}

// checkSize returns an error if a write grows the team's rules and names beyond maxTeamPublicKeys.
func (b teamBook) checkSize(before, after addressBook) error {
	count := func(book addressBook) (n int) {
		for key := range book {
			if b.owns(key) {
				n += len(book.publicKeys(key))
			}
		}
		return n
	}
	if count(after) > max(count(before), maxTeamPublicKeys) {
		return errForbidden.errorf("a manager's sharing rules and names are limited to %d public keys in total; remove some first", maxTeamPublicKeys)
	}
	return nil
}
