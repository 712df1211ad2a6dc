// Salts keep the hash of an event from confirming a guess at its values. Whatever removes a value
// from an event also removes the salt, and the store keeps nothing from which to derive it again.
//
// The leader puts a random seed into each command, and every node derives the same salts from it.
// An older binary exits on a seed, so the leader sends none until opSalt has raised the format.

package main

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"time"
)

// saltSize is the number of random bytes in a seed and in a salt.
const saltSize = 16

func encodeSalt(random []byte) string { return base64.RawURLEncoding.EncodeToString(random[:saltSize]) }

// salt returns the salt that c gives to an event, or "" if c has no seed. One salt reveals neither
// the seed nor any other. Never change the derivation: every replica stores the result.
func (c *command) salt(id eventID) string {
	if c.Seed == "" {
		return ""
	}
	sum := sha256.Sum256(id.appendTo([]byte(c.Seed)))
	return encodeSalt(sum[:])
}

// hasValue reports whether an event has a value that is not redacted.
func (ev *event) hasValue() bool {
	hasOld := ev.OldValue != nil && !ev.Redacted.OldValue
	hasNew := ev.NewValue != nil && !ev.Redacted.NewValue
	return hasOld || hasNew
}

// addSeed gives cmd a seed if the cluster salts its events.
func (n *raftNode) addSeed(cmd *command, deadline time.Time) error {
	if err := n.startSalting(cmd, deadline); err != nil {
		return err
	}
	if n.store.applied().format >= saltFormat {
		cmd.Seed = encodeSalt(random256())
	}
	return nil
}

// startSalting commits opSalt if cmd would be the first change of a new cluster.
//
// An upgraded cluster keeps its format, so that it can step back to c190e26f. In the next release,
// set oldestPeerFormat to saltFormat, and do this at any revision.
func (n *raftNode) startSalting(cmd *command, deadline time.Time) error {
	if state := n.store.applied(); state.Revision > 0 || state.format >= saltFormat {
		return nil
	}
	hasAppliedLog := n.isLeader() // otherwise an old cluster whose store is being rebuilt would look new
	if isFirst, err := n.store.isFirstChange(cmd); err != nil || !isFirst {
		return err
	}
	if !hasAppliedLog {
		return errLostLeadership
	}

	_, err := n.propose(&command{Op: opSalt}, deadline)
	switch {
	case errors.Is(err, errConflict): // from checkMembersKnow
		n.log.Warn("the audit log of this new cluster gets no salts", "error", err)
		return nil
	case errors.Is(err, errOutcomeUnknown): // that of cmd is known
		return errUnavailable.errorf("timed out waiting for a quorum, so nothing was changed; try again")
	}
	return err
}

// isFirstChange reports whether c would create the first revision. It applies c in a transaction that
// it rolls back, which is a dry run of any op.
func (s *store) isFirstChange(c *command) (isFirst bool, err error) {
	err = s.inDiscardedTx(true, func(v *view) error {
		if v.appliedState().Revision == 0 {
			b := &batch{view: *v, dirty: map[string]*namespace{}}
			b.applyCommand(c)
			isFirst = b.state.Revision > 0
		}
		return nil
	})
	return isFirst, err
}
