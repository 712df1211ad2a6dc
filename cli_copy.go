// confman copy copies settings from one namespace to another. Secrets are sealed anew, for those who can open them there.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/go-json-experiment/json"
)

// copySettings copies settings from one namespace to another, and deletes nothing there.
func (c *cli) copySettings(args []string) error {
	if len(args) < 2 {
		return c.wrong()
	}
	from, to := args[0], args[1]
	q := url.Values{"from": {from}}
	for _, name := range args[2:] {
		key, err := c.keyNamed(from, name)
		if err != nil {
			return err
		}
		q.Add("key", key)
	}
	secrets, err := c.secretsForCopy(to, q)
	if err != nil {
		return err
	}
	err = c.review(reviewed{method: http.MethodPatch, ns: to, q: q, body: secrets})
	if secrets != nil && hasStatus(err, http.StatusRequestEntityTooLarge) {
		return fmt.Errorf("%w; these secrets are too large to be copied together, so name some at a time", err)
	}
	return err
}

// secretsForCopy returns what a copy stores instead of the secrets that it takes, as a JSON object: the same, sealed for the recipients in the other
// namespace, and null for a secret that is there already. It is nil if there is nothing of that kind. q says what is copied, and is bound to what
// the settings are now.
func (c *cli) secretsForCopy(to string, q url.Values) ([]byte, error) {
	h, _, err := c.ask(http.MethodGet, configPath(q.Get("from")), url.Values{"limit": {"1"}, "consistent": {""}}, nil)
	if err != nil {
		return nil, err
	}
	if err := wasThere(q.Get("from"), h); err != nil {
		return nil, err
	}
	from, _, _ := strings.Cut(q.Get("from"), "@")
	q.Set("from", from+"@"+cmp.Or(h.Get("Confman-At"), h.Get("Confman-Revision")))
	first := maps.Clone(q)
	first.Set("dry-run", "")
	would, err := c.change(http.MethodPatch, to, first, nil)
	if err != nil {
		return nil, err
	}
	list := ""
	for _, d := range would.Items {
		if d.Key == recipientsKey {
			list = d.To.Value
		}
	}
	recipients, err := c.recipientsOf(to, list)
	if err != nil {
		return nil, err
	}
	instead, isSealing := map[string]*string{}, false
	hasSecrets := slices.ContainsFunc(would.Items, func(d difference) bool { return isSealed(d.To.Value) })
	isFirst := false // the namespace has no list of recipients, and gets that of its source
	if hasSecrets && !recipients.areStored() {
		source, err := c.recipientsOf(q.Get("from"), "")
		if err != nil {
			return nil, err
		}
		all, err := c.people()
		if err != nil {
			return nil, err
		}
		isFirst = source.areStored()
		if recipients, err = newRecipients(to, source.public(), all.keysOf(nameAlways)); err != nil {
			return nil, err
		}
	}
	if isFirst {
		instead[recipientsKey] = &recipients.first
		if q.Has("key") {
			q.Add("key", recipientsKey)
		}
	}

	for _, d := range would.Items {
		value, was := d.To.Value, ""
		if d.From != nil {
			was = d.From.Value
		}
		if !isSealed(value) && !isSealed(was) || isSealed(value) && len(recipients.keys) == 0 { // of the latter the nodes' note tells
			continue
		}
		if isSealed(value) {
			value, err = openSecret(value)
			if err != nil && !isFirst {
				fmt.Fprintf(safeStderr, "confman: %s is not sealed for the readers of %s, so programs there may not start: %v\n", d.Key, to, err)
			}
			if err != nil {
				continue
			}
		}
		if isSealed(was) && isSame(was, value) {
			instead[d.Key] = nil
			continue
		}
		secret, err := recipients.seal(d.Key, value)
		if err != nil {
			return nil, err
		}
		instead[d.Key], isSealing = &secret, true
	}
	if isSealing {
		fmt.Fprintf(safeStderr, "confman: %s\n", recipients)
	}
	if len(instead) == 0 {
		return nil, nil
	}
	return json.Marshal(instead)
}
