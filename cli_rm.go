// confman rm deletes settings, or a whole namespace.

package main

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/go-json-experiment/json"
)

// remove deletes settings, or a whole namespace.
func (c *cli) remove(args []string) error {
	switch len(args) {
	case 0:
		return c.wrong()
	case 1:
		return c.removeNamespace(args[0])
	}

	keys, err := c.keysOf(args[0], "consistent")
	if err != nil {
		return err
	}
	gone := map[string]any{}
	var missing []string
	for _, name := range args[1:] {
		key, err := keys.find(name)
		if err != nil {
			return err
		}
		if !keys.there[key] {
			missing = append(missing, name)
		}
		gone[key] = nil
	}
	if missing != nil {
		return fmt.Errorf("%s has no setting %s, so nothing was changed; confman get %s lists those that there are", args[0], strings.Join(missing, ", "), args[0])
	}
	body, err := json.Marshal(gone)
	if err != nil {
		return err
	}
	before, err := c.programsBefore(args[0])
	if err != nil {
		return err
	}
	done, err := c.change(http.MethodPatch, args[0], url.Values{}, body)
	if err != nil {
		return err
	}
	sayStarts(before)
	return c.finish(args[0], done, before)
}

// removeNamespace deletes all settings of a namespace and the namespace itself.
func (c *cli) removeNamespace(ns string) error {
	if c.revert != "" {
		return mistaken("-revert is for single settings; name those that come back")
	}
	if c.wait > 0 {
		return mistaken("-wait is for single settings; name those that are deleted")
	}
	keys, err := c.keysOf(ns, "consistent")
	if err != nil {
		return err
	}
	question := fmt.Sprintf("delete %s and its settings, %d in all?", ns, len(keys.there))
	if len(keys.there) == 0 && !c.yes {
		if err := confirm(fmt.Sprintf("delete %s, which is empty?", ns)); err != nil {
			return err
		}
	}
	for part := range slices.Chunk(slices.Sorted(maps.Keys(keys.there)), maxChanges) {
		if err := c.removeBatch(ns, part, question); err != nil {
			return err
		}
	}
	h, _, err := c.ask(http.MethodDelete, "/api/v1/namespaces/"+url.PathEscape(ns), url.Values{}, nil)
	if err != nil {
		return err
	}
	fmt.Printf("%s is deleted, revision %s%s\n", ns, h.Get("Confman-Revision"), c.where())
	return nil
}

// removeBatch deletes keys in one write, or halves the batch until the server accepts its size.
// Only the server knows the sizes of the values and its own limit for a request body.
func (c *cli) removeBatch(ns string, keys []string, question string) error {
	gone := map[string]any{}
	for _, key := range keys {
		gone[key] = nil
	}
	body, err := json.Marshal(gone)
	if err != nil {
		return err
	}
	// A server closes the connection on an oversized body, which can hide its 413 from the client.
	if len(body) <= defaultMaxBodyBytes {
		err := c.review(reviewed{method: http.MethodPatch, ns: ns, q: url.Values{}, body: body, question: question})
		if err == nil {
			c.yes = true // for the rest of a large namespace, too
		}
		if len(keys) == 1 || !hasStatus(err, http.StatusRequestEntityTooLarge) {
			return err
		}
	}
	half := len(keys) / 2
	if err := c.removeBatch(ns, keys[:half], question); err != nil {
		return err
	}
	return c.removeBatch(ns, keys[half:], question)
}
