// set and edit ask whether to encrypt what looks like a password, before any node sees it. Whoever says yes first in a new namespace becomes the first
// one who can open its secrets.

package main

import (
	"bufio"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"runtime"
	"slices"
	"strings"
)

// offerToSeal asks whether settings that look like passwords should be secrets, and returns the names of those that should. Where nobody can be asked, it
// says how to seal them.
func (c *cli) offerToSeal(sent sealedFile, ns string, selected selection) (names []string, err error) {
	for name, value := range sent.values {
		before, isThere := sent.there[name]
		isOpenThere := isThere && before != "" && !isSealed(before)
		if !isOpenThere && !isSealed(before) && !selected.has(name) && name != recipientsKey && looksLikePassword(name, value) {
			names = append(names, name)
		}
	}
	if names == nil {
		return nil, nil
	}
	isRules, err := c.holdsRules(sent, ns)
	if err != nil || isRules { // what a password must look like is none
		return nil, err
	}
	slices.Sort(names)
	list := strings.Join(names, ", ")
	if c.yes || !canAsk() {
		fmt.Fprintf(safeStderr, "confman: not encrypted, though they look like passwords: %s; -secret=%s encrypts them\n", list, strings.Join(names, ","))
		return nil, nil
	}

	there, err := c.recipientsOf(ns, sent.values[recipientsKey])
	if err != nil {
		return nil, err
	}
	isSafe := sent.isNew || there.areStored()
	after := "You and your programs can still read them."
	switch {
	case !isSafe:
		after = fmt.Sprintf("Programs that run with %s start again only if they have a private key.", ns)
	case there.areStored() && !there.hasOwn():
		after = fmt.Sprintf("Whoever can open the secrets of %s can still read them, and you cannot.", ns)
	}
	yes, err := askOnTerminal(fmt.Sprintf("these look like passwords: %s. Encrypt them? %s", list, after), isSafe)
	if err != nil || !yes {
		return nil, err
	}
	return names, nil
}

// holdsRules reports whether a namespace has rules for others, or gets some by what is sent.
func (c *cli) holdsRules(sent sealedFile, ns string) (bool, error) {
	if sent.isNew || sent.values[rulesKey] != "" {
		return sent.values[rulesKey] != "", nil
	}
	_, _, err := c.ask(http.MethodGet, configPath(ns, rulesKey), url.Values{"consistent": {""}}, nil)
	if isMissing(err) {
		return false, nil
	}
	return err == nil, err
}

// firstRecipients returns the public keys for a namespace whose secrets nobody can open yet: this user's, for whom it makes a private key if he has none, and
// those that the name always has.
func (c *cli) firstRecipients(ns string) (recipients, error) {
	all, err := c.people()
	if err != nil {
		return recipients{}, err
	}
	always := all.keysOf(nameAlways)
	public, missing := ownPublicKeys()
	if missing != nil && isContainer() && len(always) > 0 {
		return newRecipients(ns, always)
	}
	if missing != nil && isContainer() {
		return recipients{}, fmt.Errorf("nothing was changed: nobody can open secrets of %s yet, and a private key that is made here is lost with this container; "+
			"call confman set on your own machine, or mount a key and name it in CONFMAN_AGE_KEY_FILE", ns)
	}
	if missing != nil {
		file, err := makeOwnKey()
		if err == nil {
			public, err = ownPublicKeys()
		}
		if err != nil {
			return recipients{}, fmt.Errorf("nothing was changed, because no private key can be kept here: %w", err)
		}
		fmt.Fprintf(safeStderr, "confman: your private key is in %s; keep a copy in a password manager, because without it the secrets are lost\n", file)
	}
	fmt.Fprintf(safeStderr, "confman: a program on another machine needs a private key too: call confman -keygen age there, and then here confman share %s NAME age1...\n", ns)

	return newRecipients(ns, public, always)
}

// withoutRepeats joins lists of public keys.
func withoutRepeats(lists ...[]string) (all []string) {
	for _, key := range slices.Concat(lists...) {
		if !slices.Contains(all, key) {
			all = append(all, key)
		}
	}
	return all
}

// canAsk reports whether somebody sits at the terminal to which this command prints.
func canAsk() bool {
	return os.Getenv("CI") == "" && terminal(os.Stdout) && terminal(os.Stderr) && inForeground()
}

// askOnTerminal asks a question on the terminal, also if standard input is a file. Enter means yes if enterIsYes, and otherwise it is no answer.
func askOnTerminal(question string, enterIsYes bool) (yes bool, err error) {
	name, choice := "/dev/tty", "[y/n]"
	if runtime.GOOS == "windows" {
		name = "CONIN$"
	}
	if enterIsYes {
		choice = "[Y/n]"
	}
	tty, err := os.Open(name)
	if err != nil {
		return false, err
	}
	defer tty.Close()

	lines := bufio.NewReader(tty)
	for {
		fmt.Fprintf(safeStderr, "confman: %s %s ", question, choice)
		line, err := lines.ReadString('\n')
		if err != nil {
			fmt.Fprintln(os.Stderr)
			return false, errors.New("nothing was changed")
		}
		answer := strings.ToLower(strings.TrimSpace(line))
		switch {
		case strings.HasPrefix(answer, "y"), answer == "" && enterIsYes:
			return true, nil
		case strings.HasPrefix(answer, "n"):
			return false, nil
		}
	}
}
