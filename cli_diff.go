// confman diff shows what differs between two namespaces, two moments, or two lists of layers.

package main

import (
	"fmt"
	"net/url"
	"strings"
)

// diff prints what differs from one reference to another. It ends as the program diff does: 0 for none, 1 for some, 2 for trouble.
func (c *cli) diff(args []string) error {
	if len(args) != 2 {
		return c.wrong()
	}
	if strings.Contains(args[0]+args[1], ",") {
		return c.diffLayers(args[0], args[1])
	}
	differs := false
	var same []string
	q := url.Values{"diff": {args[0]}, "limit": {"10000"}}
	err := each(&c.remote, configPath(args[1]), q, func(d difference) error {
		if d.From != nil && d.To != nil && isSameSecret(d.From.Value, d.To.Value) {
			same = append(same, d.Key)
			return nil
		}
		fmt.Print(harmless(d.visible().text()))
		differs = true
		return nil
	})
	if err != nil {
		return err
	}
	noteSameSecrets(same)
	if differs {
		return exitStatus(1)
	}
	return nil
}

// noteSameSecrets lists the secrets that differ only in their ciphertext.
func noteSameSecrets(same []string) {
	if same != nil {
		fmt.Fprintf(safeStderr, "confman: the same secrets, sealed another time: %s\n", strings.Join(same, ", "))
	}
}

// isSameSecret reports whether two values are secrets which this user can open, and have the same value.
func isSameSecret(a, b string) bool {
	if !isSealed(a) || !isSealed(b) {
		return false
	}
	opened, err := openSecret(a)
	return err == nil && isSame(b, opened)
}

// diffLayers is diff for what programs get of several namespaces.
func (c *cli) diffLayers(old, new string) error {
	oldLayers, err := c.layers(old)
	if err != nil {
		return err
	}
	newLayers, err := c.layers(new)
	if err != nil {
		return err
	}
	before, after := oldLayers.variables(), newLayers.variables()
	var names, same []string
	for _, name := range changedNames(before, after) {
		if isSameSecret(before[name], after[name]) {
			same = append(same, name)
		} else {
			names = append(names, name)
		}
	}
	for _, name := range names {
		if value, wasThere := before[name]; wasThere {
			fmt.Print(harmless("- " + name + "=" + quote(visible(value)) + "\n"))
		}
		if value, isThere := after[name]; isThere {
			fmt.Print(harmless("+ " + name + "=" + quote(visible(value)) + "\n"))
		}
	}
	noteSameSecrets(same)
	if len(names) > 0 {
		return exitStatus(1)
	}
	return nil
}

// visible returns the difference as people see it.
func (d difference) visible() difference {
	for _, e := range []**entry{&d.From, &d.To} {
		if *e != nil {
			shown := **e
			shown.Value = visible(shown.Value)
			*e = &shown
		}
	}
	return d
}
