// confman key lists, makes, changes and removes API keys.

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// keyCmd is "confman key".
type keyCmd struct {
	*cli
	role, namespaces string
	reads            string
	issuer           string         // the issuer whose tokens prove the key
	expires          time.Time      // zero for never
	claims           requiredClaims // what they must say
	forNamespace     string         // list who may read or change it
}

func (c *keyCmd) register(f *flag.FlagSet) {
	f.StringVar(&c.forNamespace, "for", "", "list the API keys with access to this `namespace`")
	f.StringVar(&c.role, "role", "reader", "`role` of the API key: reader (the default for a new key) or admin")
	now := time.Now()
	day := now.AddDate(0, 6, 0).Format(time.DateOnly)
	f.Func("expires", "expire at this `time`: 90d, "+day+" or never", func(text string) error {
		c.expires = time.Time{}
		if text == "never" {
			return nil
		}
		s, err := parseFuture(text, now, "90d, a day such as "+day+", or never")
		c.expires = s.end
		if err == nil && !s.end.After(now) {
			err = inPastError(text)
		}
		return err
	})
	f.StringVar(&c.namespaces, "namespaces", "", "limit access to these comma-separated `names`; each may contain one *")
	f.StringVar(&c.issuer, "from", "", "instead of a secret key, accept JWTs from this `issuer` that match CLAIM=VALUE...")
	f.StringVar(&c.reads, "reads", "", "also allow reading these comma-separated `names`; '*' means all")
}

var keyActions = []string{"add", "rm", "rotate", "set"}

func (c *keyCmd) check(args []string) error {
	grantFlags := []string{"role", "namespaces", "reads", "expires", "from"}
	if len(args) == 0 {
		return c.rejectFlags(`when listing API keys; use it with "key add" or "key set"`, grantFlags...)
	}
	removesOrRotates := args[0] == "rm" || args[0] == "rotate"
	switch {
	case c.forNamespace != "":
		return errors.New("-for takes one namespace and no other arguments")
	case !slices.Contains(keyActions, args[0]):
		return fmt.Errorf("unknown action %q; expected add, set, rotate or rm", truncate(args[0], 100))
	case len(args) < 2:
		return errTooFewArgs
	case c.issuer != "" && !removesOrRotates:
		return c.parseClaimArgs(args[2:])
	case len(args) > 2:
		return errTooManyArgs
	case removesOrRotates:
		when := fmt.Sprintf(`on "key %s"; use "confman key set" to change an API key`, args[0])
		return c.rejectFlags(when, append(grantFlags, "for")...)
	}
	return nil
}

func (c *keyCmd) run(ctx context.Context, args []string) error {
	if c.forNamespace != "" {
		return c.listAccess(ctx, c.forNamespace)
	}
	if len(args) == 0 {
		return c.listKeys(ctx, "")
	}
	switch name := args[1]; args[0] {
	case "add":
		return c.addKey(ctx, name)
	case "set":
		return c.setKey(ctx, name)
	case "rotate":
		return c.rotateKey(ctx, name)
	default:
		return c.removeKey(ctx, name)
	}
}

// listKeys prints a key, or without a name all.
func (c *keyCmd) listKeys(ctx context.Context, name string) error {
	keys, err := c.listAPIKeys(ctx)
	if err != nil {
		return err
	}
	w := newTable("NAME\tROLE\tNAMESPACES\tEXPIRES\tLAST USED HERE")
	var proved []keyInfo
	for _, k := range keys {
		if name != "" && k.Name != name {
			continue
		}
		used := "not since its start"
		if k.LastUsed != nil {
			used = *k.LastUsed
		}
		if k.Issuer != "" {
			proved = append(proved, k)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", cmp.Or(k.Name, k.Principal), k.Role, formatKeyNamespaces(k), formatKeyExpiry(k), used)
	}
	if len(proved) > 0 {
		fmt.Fprintln(w, "\nNAME\tIS A TOKEN OF\tTHAT SAYS")
	}
	for _, k := range proved {
		fmt.Fprintf(w, "%s\t%s\t%v\n", k.Name, k.Issuer, k.Claims)
	}
	return w.Flush()
}

func formatKeyNamespaces(k keyInfo) string {
	if k.MatchedKeys != nil {
		return "what " + cmp.Or(strings.Join(k.MatchedKeys, ", "), "no key") + " may"
	}
	text := cmp.Or(strings.Join(k.Namespaces, ","), "all")
	if k.Reads != nil {
		text += "; reads " + strings.Join(k.Reads, ",")
	}
	return text
}

func formatKeyExpiry(k keyInfo) string {
	if k.NotAfter == nil {
		return "never"
	}
	return *k.NotAfter
}

// listAccess prints whose keys may read or change a namespace, and by which right.
func (c *keyCmd) listAccess(ctx context.Context, ns string) error {
	if !validNamespace(ns) {
		return usageErrorf("%q is not a namespace; "+namespaceSyntax, truncate(ns, 140))
	}
	keys, err := c.listAPIKeys(ctx)
	if err != nil {
		return err
	}
	w := newTable("NAME\tMAY\tBY THE RIGHT\tEXPIRES")
	for _, k := range keys {
		ends, err := k.expiry()
		if err != nil {
			return err
		}
		isOver := !ends.IsZero() && ends.Before(time.Now())
		who := caller{permissions: k.permissions()}
		by := slices.IndexFunc(who.permissions, func(r permission) bool { return r.namespaces.match(ns) })
		if isOver || by < 0 {
			continue
		}
		may := "read it"
		if who.can(admin, ns) {
			may = "read and change it"
		}
		fmt.Fprintf(w, "%s\t%s\t%v\t%s\n", cmp.Or(k.Name, k.Principal), may, who.grants()[by], formatKeyExpiry(k))
	}
	return w.Flush()
}

// addKey makes a key and prints it.
func (c *keyCmd) addKey(ctx context.Context, name string) error {
	rights := map[string]any{"role": c.role}
	if err := c.applyFlags(rights); err != nil {
		return err
	}
	issued, err := c.putAPIKey(ctx, name, rights, true)
	if err != nil {
		return err
	}
	if c.issuer != "" {
		c.printTokenGrants(issued)
		return nil
	}
	return c.printKey(ctx, name, issued)
}

// parseClaimArgs reads what the tokens of an issuer must say, as words CLAIM=VALUE.
func (c *keyCmd) parseClaimArgs(words []string) error {
	c.claims = requiredClaims{}
	for _, word := range words {
		name, value, ok := strings.Cut(word, "=")
		if !ok {
			return usageErrorf("%s is not what a token says; write it as repository_id=712345", shellQuote(word))
		}
		c.claims[name] = value
	}
	if len(words) == 0 {
		return usageErrorf("also say which tokens of %s are meant, such as repository_id=712345, or every one would fit", c.issuer)
	}
	if err := c.claims.validate(); err != nil {
		return usageErrorf("%v", err)
	}
	return nil
}

// printTokenGrants says whose tokens are a key now.
func (c *keyCmd) printTokenGrants(made issuedKey) {
	if made.Warning != "" {
		warnf("%s", made.Warning)
	}
	var may []string
	for _, right := range (caller{permissions: made.permissions()}).grants() {
		does := "read "
		if right.Role == "admin" {
			does = "read and change "
		}
		may = append(may, does+cmp.Or(strings.Join(right.Namespaces, ", "), "everything"))
	}
	warnf("whoever has a token of %s with %v may now %s%s; there is no key to hand out", c.issuer, c.claims, strings.Join(may, ", and "), c.serverSuffix())
}

// applyFlags puts what the flags say into the rights of a key, as the API has them.
func (c *keyCmd) applyFlags(rights map[string]any) (err error) {
	c.flags.Visit(func(f *flag.Flag) {
		switch f.Name {
		case "role":
			rights["role"] = c.role
		case "namespaces":
			rights["namespaces"] = strings.Split(c.namespaces, ",")
			if c.namespaces == "" {
				err = usageErrorf("-namespaces is empty, and the key would be for all; is a variable not set?")
			}
		case "from":
			if c.issuer == "" {
				err = usageErrorf("-from is empty; is a variable not set?")
			}
			rights["issuer"], rights["claims"] = c.issuer, c.claims
		case "reads":
			rights["reads"] = nil
			if c.reads != "" {
				rights["reads"] = strings.Split(c.reads, ",")
			}
		case "expires":
			rights["notAfter"] = nil
			if !c.expires.IsZero() {
				rights["notAfter"] = c.expires.UTC().Format(time.RFC3339)
			}
		}
	})
	return err
}

// setKey changes what a key may do, and keeps what no flag names.
func (c *keyCmd) setKey(ctx context.Context, name string) error {
	rights, err := c.getAPIKeyFields(ctx, name)
	if err != nil {
		return err
	}
	if rights == nil {
		return fmt.Errorf("there is no key %s that can be changed here; confman key lists those that there are, and the file of the nodes has some of its own", name)
	}
	if err := c.applyFlags(rights); err != nil {
		return err
	}
	if _, err := c.putAPIKey(ctx, name, rights, false); err != nil {
		return err
	}
	return c.listKeys(ctx, name)
}

// rotateKey replaces a key by a new one, which it prints.
func (c *keyCmd) rotateKey(ctx context.Context, name string) error {
	issued, err := c.rotateAPIKey(ctx, name, "1h")
	if err != nil {
		return err
	}
	if err := c.printKey(ctx, name, issued); err != nil {
		return err
	}
	if end, _ := issued.expiry(); !end.IsZero() && end.Before(time.Now()) {
		return fmt.Errorf("the key %s has expired, and so has the new one; confman key set %s -expires 90d gives it more time", name, shellQuote(name))
	}
	warnf("the old key works for another hour")
	return nil
}

// printKey prints a new API key.
func (c *keyCmd) printKey(ctx context.Context, name string, issued issuedKey) (err error) {
	for issued.Key == "" { // the response was lost, and the key with it
		if issued, err = c.rotateAPIKey(ctx, name, "0s"); err != nil {
			return err
		}
	}
	if issued.Warning != "" {
		warnf("%s", issued.Warning)
	}
	if _, err := fmt.Println(issued.Key); err != nil {
		return fmt.Errorf("the key is made, but could not be printed (%w); confman key rm removes it", err)
	}
	if c.fromLogin {
		warnf("this key is made%s", c.serverSuffix())
	}
	if isTerminal(os.Stdout) && isTerminal(os.Stderr) {
		return c.printLink(ctx, issued.Key)
	}
	return nil
}

// printLink prints the link by which somebody signs in with a new key.
func (c *keyCmd) printLink(ctx context.Context, key string) error {
	chain, err := c.fetchCertChain(ctx, true)
	if err != nil {
		return fmt.Errorf("the key is made, but not a link with it: %w", err)
	}
	where := "in a browser or by confman login LINK"
	if isLoopbackURL(c.urls[0]) {
		where += ", on this machine alone"
	}
	warnf("this link signs in with it, %s: %s", where, signInLink(c.urls[0], key, chain))
	return nil
}

// removeKey removes a key. If it is somebody's who has signed in, it says what that means.
func (c *keyCmd) removeKey(ctx context.Context, name string) error {
	var issuer string
	keys, _ := c.listAPIKeys(ctx) // if this fails, the next request reports why
	for _, k := range keys {
		if k.Name == name && k.MatchedKeys != nil {
			issuer = k.Issuer
		}
	}
	if err := c.deleteAPIKey(ctx, name); err != nil {
		return err
	}
	switch {
	case issuer != "":
		warnf("%s is signed out everywhere%s, and can sign in again unless %s says no", name, c.serverSuffix(), issuer)
	case c.fromLogin:
		warnf("%s is removed%s", name, c.serverSuffix())
	}
	return nil
}
