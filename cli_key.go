// confman key lists, makes, changes and removes API keys.

package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/go-json-experiment/json"
)

// keyCmd is "confman key".
type keyCmd struct {
	*cli
	role, namespaces string
	reads            string
	from             string    // the issuer whose tokens prove the key
	expires          time.Time // zero for never
	claims           claims    // what they must say
	forNamespace     string    // list who may read or change it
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
		s, err := parseAhead(text, now, "90d, a day such as "+day+", or never")
		c.expires = s.end
		if err == nil && !s.end.After(now) {
			err = isOver(text)
		}
		return err
	})
	f.StringVar(&c.namespaces, "namespaces", "", "limit access to these comma-separated `names`; each may contain one *")
	f.StringVar(&c.from, "from", "", "instead of a secret key, accept JWTs from this `issuer` that match CLAIM=VALUE...")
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
		return fmt.Errorf("unknown action %q; expected add, set, rotate or rm", clip(args[0], 100))
	case len(args) < 2:
		return errTooFewArgs
	case c.from != "" && !removesOrRotates:
		return c.readClaims(args[2:])
	case len(args) > 2:
		return errTooManyArgs
	case removesOrRotates:
		when := fmt.Sprintf(`on "key %s"; use "confman key set" to change an API key`, args[0])
		return c.rejectFlags(when, append(grantFlags, "for")...)
	}
	return nil
}

func (c *keyCmd) run(args []string) error {
	if c.forNamespace != "" {
		return c.listWhoMay(c.forNamespace)
	}
	if len(args) == 0 {
		return c.listKeys("")
	}
	switch name := args[1]; args[0] {
	case "add":
		return c.addKey(name)
	case "set":
		return c.setKey(name)
	case "rotate":
		return c.rotateKey(name)
	default:
		return c.removeKey(name)
	}
}

func apiKeyPath(name string) string { return "/api/v1/keys/" + url.PathEscape(name) }

// listKeys prints a key, or without a name all.
func (c *keyCmd) listKeys(name string) error {
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tROLE\tNAMESPACES\tEXPIRES\tLAST USED HERE")
	var proved []keyRow
	err := each(&c.remote, "/api/v1/keys", url.Values{}, func(k keyRow) error {
		if name != "" && k.Name != name {
			return nil
		}
		used := "not since its start"
		if k.LastUsed != nil {
			used = *k.LastUsed
		}
		if k.Issuer != "" {
			proved = append(proved, k)
		}
		_, err := fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", cmp.Or(k.Name, k.Principal), k.Role, namespacesOf(k), expiryOf(k), used)
		return err
	})
	if err != nil {
		return err
	}
	if len(proved) > 0 {
		fmt.Fprintln(w, "\nNAME\tIS A TOKEN OF\tTHAT SAYS")
	}
	for _, k := range proved {
		fmt.Fprintf(w, "%s\t%s\t%v\n", k.Name, k.Issuer, k.Claims)
	}
	return w.Flush()
}

func namespacesOf(k keyRow) string {
	if k.Through != nil {
		return "what " + cmp.Or(strings.Join(k.Through, ", "), "no key") + " may"
	}
	text := cmp.Or(strings.Join(k.Namespaces, ","), "all")
	if k.Reads != nil {
		text += "; reads " + strings.Join(k.Reads, ",")
	}
	return text
}

func expiryOf(k keyRow) string {
	if k.NotAfter == nil {
		return "never"
	}
	return *k.NotAfter
}

// listWhoMay prints whose keys may read or change a namespace, and by which right.
func (c *keyCmd) listWhoMay(ns string) error {
	if !validNamespace(ns) {
		return mistaken("%q is not a namespace; "+nameRule, clip(ns, 140))
	}
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tMAY\tBY THE RIGHT\tEXPIRES")
	err := each(&c.remote, "/api/v1/keys", url.Values{}, func(k keyRow) error {
		ends, err := k.ends()
		isOver := !ends.IsZero() && ends.Before(time.Now())
		who := caller{rights: k.rights()}
		by := slices.IndexFunc(who.rights, func(r right) bool { return r.namespaces.cover(ns) })
		if err != nil || isOver || by < 0 {
			return err
		}
		may := "read it"
		if who.may(admin, ns) {
			may = "read and change it"
		}
		_, err = fmt.Fprintf(w, "%s\t%s\t%v\t%s\n", cmp.Or(k.Name, k.Principal), may, who.grants()[by], expiryOf(k))
		return err
	})
	if err != nil {
		return err
	}
	return w.Flush()
}

// addKey makes a key and prints it.
func (c *keyCmd) addKey(name string) error {
	rights := map[string]any{"role": c.role}
	if err := c.changeRights(rights); err != nil {
		return err
	}
	body, err := json.Marshal(rights)
	if err != nil {
		return err
	}
	_, answer, err := c.ask(http.MethodPut, apiKeyPath(name), url.Values{}, body, "If-None-Match", "*")
	if err != nil {
		return err
	}
	if c.from != "" {
		return c.sayWhoMay(answer)
	}
	return c.printKey(name, answer)
}

// readClaims reads what the tokens of an issuer must say, as words CLAIM=VALUE.
func (c *keyCmd) readClaims(words []string) error {
	c.claims = claims{}
	for _, word := range words {
		name, value, ok := strings.Cut(word, "=")
		if !ok {
			return mistaken("%s is not what a token says; write it as repository_id=712345", quote(word))
		}
		c.claims[name] = value
	}
	if len(words) == 0 {
		return mistaken("also say which tokens of %s are meant, such as repository_id=712345, or every one would fit", c.from)
	}
	if err := c.claims.check(); err != nil {
		return mistaken("%v", err)
	}
	return nil
}

// sayWhoMay says whose tokens are a key now.
func (c *keyCmd) sayWhoMay(answer []byte) error {
	var made struct {
		keyRights
		Warning string `json:"warning"`
	}
	if err := decodeAnswer(answer, &made); err != nil {
		return err
	}
	if made.Warning != "" {
		warnf("%s", made.Warning)
	}
	var may []string
	for _, right := range (caller{rights: made.rights()}).grants() {
		does := "read "
		if right.Role == "admin" {
			does = "read and change "
		}
		may = append(may, does+cmp.Or(strings.Join(right.Namespaces, ", "), "everything"))
	}
	warnf("whoever has a token of %s with %v may now %s%s; there is no key to hand out", c.from, c.claims, strings.Join(may, ", and "), c.where())
	return nil
}

// changeRights puts what the flags say into the rights of a key, as the API has them.
func (c *keyCmd) changeRights(rights map[string]any) (err error) {
	c.flags.Visit(func(f *flag.Flag) {
		switch f.Name {
		case "role":
			rights["role"] = c.role
		case "namespaces":
			rights["namespaces"] = strings.Split(c.namespaces, ",")
			if c.namespaces == "" {
				err = mistaken("-namespaces is empty, and the key would be for all; is a variable not set?")
			}
		case "from":
			if c.from == "" {
				err = mistaken("-from is empty; is a variable not set?")
			}
			rights["issuer"], rights["claims"] = c.from, c.claims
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
func (c *keyCmd) setKey(name string) error {
	var rights map[string]any
	err := each(&c.remote, "/api/v1/keys", url.Values{"consistent": {""}}, func(key map[string]any) error {
		if key["name"] == name && key["source"] != "file" {
			rights = key
		}
		return nil
	})
	if err != nil {
		return err
	}
	if rights == nil {
		return fmt.Errorf("there is no key %s that can be changed here; confman key lists those that there are, and the file of the nodes has some of its own", name)
	}
	for _, shown := range []string{"name", "source", "lastUsed"} { // these are no rights
		delete(rights, shown)
	}
	if err := c.changeRights(rights); err != nil {
		return err
	}
	body, err := json.Marshal(rights)
	if err != nil {
		return err
	}
	if _, _, err := c.ask(http.MethodPut, apiKeyPath(name), url.Values{}, body); err != nil {
		return err
	}
	return c.listKeys(name)
}

// rotateKey replaces a key by a new one, which it prints.
func (c *keyCmd) rotateKey(name string) error {
	_, answer, err := c.ask(http.MethodPut, apiKeyPath(name), url.Values{"rotate": {"1h"}}, nil)
	if err != nil {
		return err
	}
	if err := c.printKey(name, answer); err != nil {
		return err
	}
	var made struct {
		NotAfter *time.Time `json:"notAfter"`
	}
	if err := decodeAnswer(answer, &made); err != nil {
		return err
	}
	if made.NotAfter != nil && made.NotAfter.Before(time.Now()) {
		return fmt.Errorf("the key %s has expired, and so has the new one; confman key set %s -expires 90d gives it more time", name, quote(name))
	}
	warnf("the old key works for another hour")
	return nil
}

// printKey prints the new key in an answer.
func (c *keyCmd) printKey(name string, answer []byte) error {
	for {
		var made struct {
			Key     string `json:"key"`
			Warning string `json:"warning"`
		}
		if err := decodeAnswer(answer, &made); err != nil {
			return err
		}
		if made.Warning != "" {
			warnf("%s", made.Warning)
		}
		if made.Key != "" {
			if _, err := fmt.Println(made.Key); err != nil {
				return fmt.Errorf("the key is made, but could not be printed (%w); confman key rm removes it", err)
			}
			if c.byLogin {
				warnf("this key is made%s", c.where())
			}
			if terminal(os.Stdout) && terminal(os.Stderr) {
				return c.printLink(made.Key)
			}
			return nil
		}
		// The answer was lost, and the key with it.
		var err error
		if _, answer, err = c.ask(http.MethodPut, apiKeyPath(name), url.Values{"rotate": {"0s"}}, nil); err != nil {
			return err
		}
	}
}

// printLink prints the link by which somebody signs in with a new key.
func (c *keyCmd) printLink(key string) error {
	chain, err := c.chain(true)
	if err != nil {
		return fmt.Errorf("the key is made, but not a link with it: %w", err)
	}
	where := "in a browser or by confman login LINK"
	if at, err := url.Parse(c.urls[0]); err == nil && isLoopback(at.Hostname()) {
		where += ", on this machine alone"
	}
	warnf("this link signs in with it, %s: %s", where, signInLink(c.urls[0], key, chain))
	return nil
}
