// This file turns keys into environment variables, and writes those as NAME=VALUE lines.

package main

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// envName converts a key to an environment variable name: db/pool.max becomes DB_POOL_MAX.
func envName(key string) string {
	name := strings.Map(func(r rune) rune {
		switch {
		case 'a' <= r && r <= 'z':
			return r - 'a' + 'A'
		case 'A' <= r && r <= 'Z' || '0' <= r && r <= '9':
			return r
		}
		return '_'
	}, key)
	if name[0] <= '9' {
		return "_" + name
	}
	return name
}

// An envNameIndex maps environment variable names to a namespace's keys. A key that is spelled
// exactly like a name takes precedence, so http_proxy and HTTP_PROXY can coexist; the former then
// has no uppercase name.
type envNameIndex struct {
	keys       map[string]string    // by name
	collisions map[string][2]string // pairs of keys that map to the same name, by that name
}

func newEnvNameIndex() *envNameIndex {
	return &envNameIndex{map[string]string{}, map[string][2]string{}}
}

func (x *envNameIndex) add(key string) {
	name := envName(key)
	other, taken := x.keys[name]
	switch {
	case !taken || key == name:
		x.keys[name] = key
		delete(x.collisions, name)
	case other != name && other != key:
		x.collisions[name] = [2]string{min(other, key), max(other, key)}
	}
}

// check returns a 409 if two keys map to the same name.
func (x *envNameIndex) check() error {
	if len(x.collisions) == 0 {
		return nil
	}
	return x.collisionError(slices.Min(slices.Collect(maps.Keys(x.collisions))))
}

func (x *envNameIndex) collisionError(name string) error {
	keys := x.collisions[name]
	return errConflict.quotef("keys %s and %s both map to the variable %s; rename one of them, or use JSON",
		truncate(keys[0], 100), truncate(keys[1], 100), truncate(name, 100))
}

// checkAfter returns a 409 if applying changes to the existing keys would create a new collision.
func (x *envNameIndex) checkAfter(existing map[string]bool, changes []change) error {
	after, changed := newEnvNameIndex(), map[string]bool{}
	for _, ch := range changes {
		changed[ch.Key] = true
		if ch.Value != nil {
			after.add(ch.Key)
		}
	}
	for key := range existing {
		if !changed[key] {
			after.add(key)
		}
	}
	maps.DeleteFunc(after.collisions, func(name string, _ [2]string) bool {
		_, existed := x.collisions[name]
		return existed
	})
	return after.check()
}

// shellSafe matches values that need no quoting. It excludes "=", because zsh expands =NAME to the
// path of a command.
var shellSafe = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-]*$`)

// shellQuote quotes v so that a shell reads it literally and executes nothing.
func shellQuote(v string) string {
	switch {
	case shellSafe.MatchString(v):
		return v
	case !strings.Contains(v, "'") && !strings.HasSuffix(v, `\`):
		return "'" + v + "'"
	}
	return `"` + strings.NewReplacer(`"`, `\"`, `\`, `\\`, `$`, `\$`, "`", "\\`").Replace(v) + `"`
}

// maxEnvFileSize limits the size in bytes of a namespace rendered as text. The text is built in
// memory, and no process environment can be this large.
const maxEnvFileSize = 16 << 20

// maxPlainLine is the longest line, in bytes, that kubectl reads. It silently drops a longer line
// and everything after it.
const maxPlainLine = 64<<10 - 1

// formatEnvFile renders variables as NAME=VALUE lines, with shell quoting unless plain is set. It
// returns a 409 that lists the variables that cannot be written without quotes.
func formatEnvFile(vars map[string]string, plain bool) (string, error) {
	var text strings.Builder
	var multiline, tooLong []string
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		value := vars[name]
		switch {
		case !plain:
			value = shellQuote(value)
		case strings.ContainsAny(value, "\r\n"):
			multiline = append(multiline, truncate(name, 100))
		case len(name)+len("=")+len(value) > maxPlainLine:
			tooLong = append(tooLong, truncate(name, 100))
		}
		text.WriteString(name + "=" + value + "\n")
	}
	if multiline != nil {
		return "", errConflict.quotef("plain output cannot hold multi-line values: %s; omit plain, or read them individually",
			truncate(strings.Join(multiline, ", "), 4000))
	}
	if tooLong != nil {
		return "", errConflict.quotef("plain output cannot hold lines over %d bytes: %s; omit plain, or read them individually",
			maxPlainLine, truncate(strings.Join(tooLong, ", "), 4000))
	}
	return text.String(), nil
}
