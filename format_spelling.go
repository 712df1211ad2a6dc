// This file defines when two keys are one setting.
//
//   - In a document, they are if they differ only in their separators: see settingID.
//   - Among variables, they are if one hides the other, as DB_POOL does db/pool: see hides. The
//     leader refuses to add the second of such a pair; see write_spelling.go.
//   - A command that writes a setting uses the key that is stored: see storedSpellings.
//   - A comparison matches the keys of different namespaces by the variable that they set, but
//     distinguishes other alphabets: see spellingID.

package main

import (
	"maps"
	"slices"
	"strings"
	"unicode"
)

var settingSeparators = strings.NewReplacer(".", "/", ":", "/")

// settingID returns the same string for keys that name the same setting. Spring reads a/b and a.b
// as one property, and .NET a/b and a:b.
func settingID(key string) string { return settingSeparators.Replace(key) }

// hasLevels reports whether a key has a separator, and so has other spellings.
func hasLevels(key string) bool { return strings.Contains(dotnetID(key), "/") }

// hides reports whether the key owner takes the only variable that another key could have, as DB_POOL
// does for db/pool. It is false for HTTP_PROXY and http_proxy, because "confman run" passes both, and
// for the keys that configure Confman, which it reads only as they are spelled.
func hides(owner, key string) bool {
	return !isShellVariable(key) && owner == envName(key) && owner != recipientsKey && owner != rulesKey
}

// areTwins reports whether one of two keys hides the other.
func areTwins(a, b string) bool { return hides(a, b) || hides(b, a) }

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

// respell returns, for each key of over that base spells differently, the key of base. An exact
// match comes first. It is a conflict if a key could mean two, or two keys could mean one.
func respell[V any](base, over map[string]V, id func(string) string) (map[string]string, error) {
	spellings := map[string]string{}
	claimed := map[string]string{}
	candidates := groupKeys(base, id)
	for _, key := range slices.Sorted(maps.Keys(over)) {
		if _, exact := base[key]; exact {
			continue
		}
		found := slices.DeleteFunc(slices.Clone(candidates[id(key)]), func(other string) bool {
			_, exact := over[other]
			return exact
		})
		switch {
		case len(found) == 0:
		case len(found) > 1:
			return nil, ambiguousKeyError(key, found)
		case claimed[found[0]] != "":
			return nil, errConflict.quotef("%s and %s both refer to the key %s; remove one", claimed[found[0]], key, found[0])
		default:
			spellings[key], claimed[found[0]] = found[0], key
		}
	}
	return spellings, nil
}

func ambiguousKeyError(key string, found []string) error {
	return errConflict.quotef("%s could mean %s or %s; spell it like one of them, or delete the other", key, found[0], found[1])
}

// storedSpellings returns, for each of keys that stored lacks, the key under which it has that
// setting, if any. id is as for respell. Several keys can have the same result.
func storedSpellings(stored, keys map[string]typedValue, id func(string) string) (map[string]string, error) {
	spellings, err := respell(stored, keys, id)
	if err != nil {
		return nil, err
	}
	secrets, err := secretSpellings(stored, keys)
	if err != nil {
		return nil, err
	}
	maps.Copy(spellings, secrets)

	byVariable := groupKeys(stored, envName)
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if _, exists := stored[key]; exists || spellings[key] != "" {
			continue
		}
		twins := slices.DeleteFunc(slices.Clone(byVariable[envName(key)]), func(other string) bool { return !areTwins(key, other) })
		switch {
		case len(twins) > 1:
			return nil, ambiguousKeyError(key, twins)
		case len(twins) == 1:
			spellings[key] = twins[0]
		}
	}
	return spellings, nil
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

// spellingID returns the variable name of a key, but keeps the characters that are not ASCII.
// Otherwise all Russian or Chinese words of one length would be the same setting.
func spellingID(key string) string {
	name := envName(key)
	if !strings.ContainsFunc(key, func(r rune) bool { return r > unicode.MaxASCII }) {
		return name
	}
	id, runes := []rune(name), []rune(key)
	for i, r := range runes {
		if r <= unicode.MaxASCII {
			continue
		}
		if upper := unicode.ToUpper(r); upper > unicode.MaxASCII { // not so for the dotless i
			r = upper
		}
		id[len(id)-len(runes)+i] = r // a leading digit has a prefix
	}
	return string(id)
}

// comparedNames returns a function that gives the same name to the keys of one setting in several
// namespaces. That is their spellingID, except that a key such as größe takes its variable name if
// that is a key too, and can mean no other.
func comparedNames[V any](namespaces ...map[string]V) func(key string) string {
	meanings := map[string][]string{} // by a variable name that is a key, the IDs that differ from it
	for _, values := range namespaces {
		for key := range values {
			name, id := envName(key), spellingID(key)
			hasName := func(values map[string]V) bool {
				_, ok := values[name]
				return ok
			}
			if id != name && slices.ContainsFunc(namespaces, hasName) && len(meanings[name]) < 2 {
				meanings[name] = slices.Compact(append(meanings[name], id))
			}
		}
	}
	return func(key string) string {
		if name := envName(key); len(meanings[name]) == 1 {
			return name
		}
		return spellingID(key)
	}
}
