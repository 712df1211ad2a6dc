// confman ls lists the namespaces, a line each.

package main

import (
	"fmt"
	"iter"
	"net/url"
	"os"
	"strings"
	"text/tabwriter"
)

// namespacesThere returns the names of all namespaces that may be read. It ends at an error.
func (c *cli) namespacesThere() iter.Seq[string] {
	return func(yield func(string) bool) {
		each(&c.remote, "/api/v1/namespaces", url.Values{"limit": {"10000"}}, func(n namespace) error {
			if !yield(n.Path) {
				return errEnough
			}
			return nil
		})
	}
}

// list prints the namespaces.
func (c *cli) list(args []string) error {
	for i, prefix := range args { // shop* and shop/ mean the same
		args[i] = strings.TrimRight(prefix, "*/")
	}
	w := tabwriter.NewWriter(safeStdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAMESPACE\tKEYS\tDESCRIPTION")
	found := false
	err := each(&c.remote, "/api/v1/namespaces", url.Values{"prefix": args, "limit": {"10000"}}, func(n namespace) error {
		found = true
		_, err := fmt.Fprintf(w, "%s\t%d\t%s\n", n.Path, n.Keys, harmless(strings.ReplaceAll(n.Description, "\n", " ")))
		return err
	})
	if err != nil {
		return err
	}
	if !found {
		fmt.Fprintln(os.Stderr, "confman: there are no such namespaces; confman ls lists all, and confman set NS KEY=VALUE makes one")
		return nil
	}
	return w.Flush()
}
