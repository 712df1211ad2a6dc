// This file decides when two keys are one setting, and which stored key a name means.
//
// Each kind of output has one identity, under which its layers override each other:
//
//	Key           Variables     Nested files   .NET
//	              envName       settingID      dotnetID
//	db/pool.max   DB_POOL_MAX   db/pool/max    db/pool/max
//	Db:Host       DB_HOST       Db/Host        db/host
//	Db__Host      DB__HOST      Db__Host       db/host
//	2fa-code      _2FA_CODE     2fa-code       2fa-code
//	Fee.Север     FEE_СЕВЕР     Fee/Север      fee/север
//
// A name in a command or a file means the key that is spelled like it. If there is none, it means the
// key of the first rule that has any; see keyIndex.find.
//
//	Name          Stored key           Rule
//	PORT          port                 byVariable
//	Db__Password  secret db/password   bySecret
//	db.pool       db/pool              bySeparators
//	Db.Pool       db/pool              bySeparators, with inAnyCase
//	db/pool       DB_POOL              byTwin, in both directions
//	Db__Pool      db/pool              byLevels, in both directions
//	port          PORT                 none, because an application can get both variables
//	max-age       max/age              none, although they collide as variables
//
// The web UI has envName too. testdata/conventions.txt holds the cases that both must pass.

package main

import (
	"iter"
	"maps"
	"slices"
	"strings"
	"unicode"
)

// envName returns the variable name of a key.
func envName(key string) string {
	name := strings.Map(envRune, key)
	if name != "" && name[0] <= '9' {
		return "_" + name
	}
	return name
}

// envRune returns what a character of a key is in its variable name. Outside ASCII, only those that
// a name in a .env file cannot have become an underscore, or all words of one length would be alike.
func envRune(r rune) rune {
	switch {
	case 'a' <= r && r <= 'z':
		return r - 'a' + 'A'
	case 'A' <= r && r <= 'Z' || '0' <= r && r <= '9':
		return r
	case r <= unicode.MaxASCII || isInvisible(r) || strings.ContainsRune(curlyQuotes, r):
		return '_'
	}
	// The dotless i would turn into ASCII, and browsers have no single character for a titlecase one.
	if upper := unicode.ToUpper(r); upper > unicode.MaxASCII && !unicode.IsTitle(upper) {
		return upper
	}
	return r
}

// visibleNonASCII matches the characters outside ASCII that a variable name can have.
const visibleNonASCII = `[^[:ascii:]\pZ\p{Cc}\p{Cf}]`

// asciiRune is envRune with an underscore for every character outside ASCII.
func asciiRune(r rune) rune {
	if r > unicode.MaxASCII {
		return '_'
	}
	return envRune(r)
}

// settingID identifies a setting in a nested file. Spring reads a/b and a.b as one property, and .NET
// a/b and a:b.
var settingID = strings.NewReplacer(".", "/", ":", "/").Replace

// dotnetID identifies a setting for .NET, which also has __ between levels, and ignores letter case.
func dotnetID(key string) string { return settingID(strings.ToLower(nestedKey(key))) }

// nestedName returns the variable name of a key's dotnetID, which its overrides have in every output.
// The separator before an index is optional; see listIndex.
func nestedName(key string) string { return envName(strings.ReplaceAll(dotnetID(key), "/[", "[")) }

// variableNames returns the variable names under which to search for the spellings of a key.
func variableNames(key string) []string {
	return slices.Compact([]string{envName(key), envName(nestedKey(key)), envName(dotnetKey(key))})
}

// hides reports whether the key owner takes the only variable that another key could have, as DB_POOL
// does for db/pool. It is false for HTTP_PROXY and http_proxy, because "confman run" passes both, and
// for the keys that configure Confman, which it reads only as they are spelled.
func hides(owner, key string) bool {
	return owner != key && !isShellVariable(key) && owner == envName(key) && owner != recipientsKey && owner != rulesKey
}

// areTwins reports whether one of two keys hides the other. The leader refuses to add the second of
// such a pair; see write_spelling.go.
func areTwins(a, b string) bool { return hides(a, b) || hides(b, a) }

// isDotnetTwin reports whether two keys name one setting, and at least one of them does so with __.
func isDotnetTwin(a, b string) bool {
	usesLevels := hasDotnetLevels(a) || hasDotnetLevels(b)
	return usesLevels && dotnetID(a) == dotnetID(b)
}

// isHidden reports whether another of keys hides key.
func isHidden[V any](keys map[string]V, key string) bool {
	_, hasOwner := keys[envName(key)]
	return hasOwner && hides(envName(key), key)
}

// groupKeys returns the keys of a map by their id, in order.
func groupKeys[V any](values map[string]V, id func(string) string) map[string][]string {
	groups := map[string][]string{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		groups[id(key)] = append(groups[id(key)], key)
	}
	return groups
}

// A keyIndex holds keys by their identities. The zero value is empty.
type keyIndex struct {
	variables map[string][]string   // sorted, by envName
	dotnet    map[string][]string   // by dotnetID; nil until it is needed
	values    map[string]typedValue // if they are known
}

func indexKeys(keys iter.Seq[string]) *keyIndex {
	x := new(keyIndex)
	for key := range keys {
		x.add(key)
	}
	return x
}

// indexValues is indexKeys for an index that knows which keys are secrets.
func indexValues(values map[string]typedValue) *keyIndex {
	x := indexKeys(maps.Keys(values))
	x.values = values
	return x
}

func (x *keyIndex) add(key string) {
	if x.variables == nil {
		x.variables = map[string][]string{}
	}
	name := envName(key)
	if i, exists := slices.BinarySearch(x.variables[name], key); !exists {
		x.variables[name], x.dotnet = slices.Insert(x.variables[name], i, key), nil
	}
}

func (x *keyIndex) has(key string) bool { return slices.Contains(x.variables[envName(key)], key) }

// owner returns the key that supplies a variable: the only one with that name, or else the one that
// is spelled like it, as HTTP_PROXY is beside http_proxy. Otherwise it returns "".
func (x *keyIndex) owner(name string) string {
	switch keys := x.variables[name]; {
	case len(keys) == 1:
		return keys[0]
	case slices.Contains(keys, name):
		return name
	}
	return ""
}

// spellings returns the keys that are the same variable as key, also in .NET's spelling.
func (x *keyIndex) spellings(key string) []string {
	if x.variables == nil {
		return nil
	}
	if x.dotnet == nil {
		x.dotnet = map[string][]string{}
		for _, keys := range x.variables {
			for _, key := range keys {
				x.dotnet[dotnetID(key)] = append(x.dotnet[dotnetID(key)], key)
			}
		}
	}
	same := x.variables[envName(key)]
	twins := slices.DeleteFunc(slices.Clone(x.dotnet[dotnetID(key)]), func(other string) bool {
		return slices.Contains(same, other) || !isDotnetTwin(key, other)
	})
	slices.Sort(twins)
	return append(slices.Clip(same), twins...)
}

// nameRules select the ways in which a name can mean a key; see the top of this file.
type nameRules uint8

const (
	byVariable nameRules = 1 << iota
	bySecret             // a second key would hold the same credential, probably in plaintext
	bySeparators
	inAnyCase
	byTwin
	byLevels // not for a write, because without -env dotnet the two are different variables

	bySpelling = bySecret | bySeparators | byTwin // for the keys of a file or a namespace
	asTyped    = byVariable | bySpelling          // for the arguments of a command
)

// find returns the key that a name means, or "". It returns a 409 if that could be several. listed
// holds the other names of the same file, if any; no other separators lead to a key that is among them.
func (x *keyIndex) find(name string, rules nameRules, listed map[string]bool) (string, error) {
	if x.has(name) {
		return name, nil
	}
	candidates := x.variables[envName(name)]
	if rules&(inAnyCase|byLevels) != 0 || hasDotnetLevels(name) {
		candidates = x.spellings(name)
	}
	means := func(rule nameRules, key string) bool {
		switch rule {
		case byVariable:
			return envName(key) == name
		case bySecret:
			return isEncrypted(x.values[key].Value) && hasDotnetLevels(name) && isDotnetTwin(key, name)
		case bySeparators:
			a, b := settingID(key), settingID(name)
			return !listed[key] && (a == b || rules&inAnyCase != 0 && strings.EqualFold(a, b))
		case byTwin:
			return areTwins(key, name)
		}
		return rule == byLevels && isDotnetTwin(key, name)
	}
	for rule := byVariable; rule <= byLevels; rule <<= 1 {
		found := slices.DeleteFunc(slices.Clone(candidates), func(key string) bool { return rules&rule == 0 || !means(rule, key) })
		switch {
		case len(found) == 1:
			return found[0], nil
		case len(found) > 1:
			return "", ambiguousKeyError(name, found)
		}
	}
	return "", nil
}

func ambiguousKeyError(name string, found []string) error {
	return errConflict.quotef("%s could mean %s or %s; spell it like one of them, or delete the other",
		truncate(name, 100), truncate(found[0], 100), truncate(found[1], 100))
}

// findAll returns the key of each name in a file that means another spelling.
func (x *keyIndex) findAll(names iter.Seq[string], rules nameRules) (map[string]string, error) {
	sorted, listed, keys := slices.Sorted(names), map[string]bool{}, map[string]string{}
	for _, name := range sorted {
		listed[name] = true
	}
	for _, name := range sorted {
		key, err := x.find(name, rules, listed)
		if err != nil {
			return nil, err
		}
		if key != "" && key != name {
			keys[name] = key
		}
	}
	return keys, nil
}

// checkDistinct returns a 409 if two names in a result of findAll mean one key.
func checkDistinct(keys map[string]string) error {
	nameOf := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		if other := nameOf[keys[name]]; other != "" {
			return errConflict.quotef("%s and %s both refer to the key %s; use only one", other, name, keys[name])
		}
		nameOf[keys[name]] = name
	}
	return nil
}

// checkVisible returns a 409 if a write sets a key, but neither sets nor deletes the stored one that
// hides it.
func checkVisible[V any](stored map[string]V, set, deleted []string) error {
	written := slices.Concat(set, deleted)
	slices.Sort(written)
	for _, key := range set {
		owner := envName(key)
		_, isWritten := slices.BinarySearch(written, owner)
		if isHidden(stored, key) && !isWritten {
			return errConflict.quotef("the key %s hides %s from applications, so writing only that has no effect; "+
				"write to %[1]s instead, or delete one of them", truncate(owner, 100), truncate(key, 100))
		}
	}
	return nil
}

// collisions holds two keys for each variable that has several, and no owner.
type collisions map[string][2]string

func (x *keyIndex) collisions() collisions {
	found := collisions{}
	for name, keys := range x.variables {
		if len(keys) > 1 && x.owner(name) == "" {
			found[name] = [2]string(keys)
		}
	}
	return found
}

// newCollisions returns the collisions that changes would add.
func (x *keyIndex) newCollisions(changes []change) collisions {
	after, isChanged := new(keyIndex), map[string]bool{}
	for _, ch := range changes {
		isChanged[ch.Key] = true
	}
	for _, ch := range changes {
		name := envName(ch.Key)
		if len(x.variables[name]) > 1 && x.owner(name) == "" {
			continue
		}
		if ch.Value != nil {
			after.add(ch.Key)
		}
		for _, key := range x.variables[name] {
			if !isChanged[key] {
				after.add(key)
			}
		}
	}
	return after.collisions()
}

// check returns a 409 if there are any.
func (c collisions) check() error {
	if len(c) == 0 {
		return nil
	}
	name := slices.Min(slices.Collect(maps.Keys(c)))
	return errConflict.quotef("keys %s and %s both map to the variable %s; rename one of them, or use JSON",
		truncate(c[name][0], 100), truncate(c[name][1], 100), truncate(name, 100))
}
