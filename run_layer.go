// This file holds layers: the settings of one namespace, as an application receives them. It
// fetches and decrypts them, and applies the limits of -allow.

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A layer holds the settings of one namespace. Its JSON encoding is the format of a cache file, in
// which secrets stay encrypted. An old cache file has values instead of entries.
type layer struct {
	Values  map[string]string     `json:"values,omitzero"`  // by variable name; see prepareLayer
	Entries map[string]typedValue `json:"entries,omitzero"` // by key; nil only in an older cache
	ETag    string                `json:"etag"`             // empty if the namespace was deleted
	At      time.Time             `json:"at"`               // when it was fetched
	CAs     []string              `json:"cas,omitzero"`     // in a cache file: those that its writer had pinned

	// In a cache file: the highest revision that its host had read from any cluster.
	ClusterRevision uint64 `json:"clusterRevision,omitzero"`

	fetched map[string]entry // Entries with their authors; nil if it comes from a cache

	// Set by prepareLayer.
	ns        string
	delivery  delivery
	allowed   allowlist
	notes     []string // warnings about its keys
	collision error    // set if Values lacks a variable because several keys map to it

	// What the layer supplies to the application. Set by decrypt.
	decrypted map[string]string     // by variable name
	keys      map[string]typedValue // by key, for -file and -env
}

// layers holds the settings of several namespaces. Later ones take precedence.
type layers []layer

// layersOf fetches the settings of all namespaces and prints their notes.
func (c *apiClient) layersOf(ctx context.Context, namespaces references, level consistency) (ls layers, err error) {
	for _, ref := range namespaces {
		l, err := c.fetchLayer(ctx, ref, level)
		if errors.Is(err, errForbidden) {
			return nil, fmt.Errorf("%s: %w", ref, err)
		}
		if err != nil {
			return nil, err
		}
		printNotes(l.notes)
		ls = append(ls, l)
	}
	return ls, nil
}

// fetchLayer fetches the settings of one namespace. For a deleted one, see layer.isDeleted.
func (c *apiClient) fetchLayer(ctx context.Context, ref reference, level consistency) (layer, error) {
	l, err := c.readLayer(ctx, ref, level, nil)
	if !isNotFound(err) || ref.isPast() {
		return l, err
	}

	// A deleted namespace still has a history. Any other name is probably a typo.
	if level == linearizable {
		level = anyReplica
	}
	_, err = c.readLayer(ctx, reference{ref.ns, "-0s"}, level, nil)
	if isNotFound(err) {
		return l, fmt.Errorf("there is no namespace %s; %s", ref, listNamespacesAdvice)
	}
	return c.prepareLayer(ref, layer{Entries: map[string]typedValue{}, At: time.Now()}), err
}

// pollLayer sends a status report and waits for the namespace to differ from old. It returns old if
// the long poll times out.
func (c *apiClient) pollLayer(ctx context.Context, ref reference, old layer, report programReport, wait time.Duration) (layer, error) {
	l, err := c.readLayer(ctx, ref, anyReplica, &longPoll{etag: old.ETag, wait: wait, report: report})
	stillDeleted := isNotFound(err) && old.ETag == ""
	if err == errUnchanged || stillDeleted {
		return old, nil
	}
	if isNotFound(err) {
		return c.fetchLayer(ctx, ref, linearizable)
	}
	return l, err
}

// readLayer reads a namespace. Except with preferLinearizable, it makes only one attempt.
func (c *apiClient) readLayer(ctx context.Context, ref reference, level consistency, poll *longPoll) (layer, error) {
	known := c.cluster.state().highest
	data, err := c.readNamespace(ctx, ref, readOptions{level: level, noRetry: level != preferLinearizable, poll: poll})
	if err != nil {
		return layer{}, err
	}
	if poll != nil && data.version.isBefore(known) { // only a quorum tells a lagging node from another cluster
		return c.readLayer(ctx, ref, linearizable, nil)
	}
	l := layer{Entries: data.typedValues(), ETag: data.version.etag, At: time.Now(), fetched: data.entries}
	return c.prepareLayer(ref, l), nil
}

// prepareLayer completes a layer that was fetched or read from the cache. It sets Values to the
// variables that the delivery needs, whether or not the allowlist lets the layer supply them.
func (c *apiClient) prepareLayer(ref reference, l layer) layer {
	l.ns = ref.ns
	l.delivery = c.delivery
	l.allowed = c.limits[ref.ns]
	if l.Entries != nil {
		values := maps.Clone(l.Entries)
		maps.DeleteFunc(values, func(key string, _ typedValue) bool {
			return !l.delivery.usesVariableNames() || l.delivery.hasOwnFile(key)
		})
		l.allowed.dropCollisions(values)
		variables, notes, err := processNaming.variables(values)
		l.Values, l.collision = variables, describeProblem(err)
		for _, note := range notes {
			l.notes = append(l.notes, fmt.Sprintf("%s: %s", ref, note))
		}
	}
	l.notes = slices.Concat(l.notes, l.ignoredNotes(ref), foreignSecretNotes(ref.ns, l.storedValues()))
	return l
}

func (l layer) isDeleted() bool { return l.ETag == "" && len(l.Entries)+len(l.Values) == 0 }

// deletionError returns an error if a layer has been deleted. The others may describe another environment.
func (ls layers) deletionError() error {
	for _, l := range ls {
		if l.isDeleted() {
			return missingError{fmt.Errorf(`the layer %[1]s has been deleted; "confman log %[1]s" shows by whom`, l.ns)}
		}
	}
	return nil
}

// isOldCache reports whether the layer has only variables, without keys or types.
func (l layer) isOldCache() bool { return l.Entries == nil }

// storedValues returns all values by key, or by variable name if they came from an older cache.
func (l layer) storedValues() map[string]string {
	if l.Entries == nil {
		return l.Values
	}
	return textsOf(l.Entries)
}

// processNaming is the naming of a process's environment, in which http_proxy sets HTTP_PROXY too.
var processNaming = naming{own: envCaseSensitive}

// decrypt returns l with the secrets decrypted as far as possible; validate reports the rest. It
// omits AGE_RECIPIENTS, so that adding a recipient restarts nothing.
func (l layer) decrypt() layer { return l.decryptWith(tryDecrypt) }

// keepEncrypted is like decrypt, but leaves the secrets as they are stored.
func (l layer) keepEncrypted() layer {
	return l.decryptWith(func(v typedValue) typedValue { return v })
}

func (l layer) decryptWith(decrypt func(typedValue) typedValue) layer {
	l.decrypted = map[string]string{}
	for name, value := range l.supplied() {
		l.decrypted[name] = decrypt(typedValue{value, "string"}).text()
	}
	delete(l.decrypted, recipientsKey)

	l.keys = map[string]typedValue{}
	for key, v := range l.Entries {
		if key == recipientsKey {
			continue
		}
		isNeeded := l.delivery.dotnet || l.delivery.writes(key)
		if isNeeded && l.suppliesKey(key) {
			l.keys[key] = decrypt(v)
		}
	}
	return l
}

// decrypt decrypts each layer in place.
func (ls layers) decrypt() {
	for i, l := range ls {
		ls[i] = l.decrypt()
	}
}

// tryDecrypt returns the plaintext of a secret that the user can decrypt, and any other value as it
// is.
func tryDecrypt(v typedValue) typedValue {
	if isEncrypted(v.Value) {
		if plaintext, typ, err := decryptWithType(v.Value); err == nil {
			return typedValue{plaintext, typ}
		}
	}
	return v
}

// secrets returns the plaintext of the secrets that decrypt has decrypted, named as by storedValues.
func (l layer) secrets() map[string]string {
	plaintexts := map[string]string{} // by stored value
	for name, text := range l.decrypted {
		plaintexts[l.Values[name]] = text
	}
	for key, v := range l.keys {
		plaintexts[l.Entries[key].Value] = v.text()
	}
	secrets := map[string]string{}
	for key, stored := range l.storedValues() {
		text, isSupplied := plaintexts[stored]
		if isSupplied && isEncrypted(stored) && text != stored {
			secrets[key] = text
		}
	}
	return secrets
}

// revision returns the revision of the namespace, or 0 if it was deleted.
func (l layer) revision() uint64 { return namespaceVersion{etag: l.ETag}.lastChange() }

// env merges the layers into one set of environment variables.
func (ls layers) env() map[string]string {
	env := map[string]string{}
	for name, v := range ls.byName() {
		env[name] = v.value
	}
	return env
}

// byName is env with the layers of each variable.
func (ls layers) byName() map[string]layeredVariable {
	supplied := make([]map[string]string, len(ls))
	for i, l := range ls {
		supplied[i] = l.decrypted
		if l.decrypted == nil {
			supplied[i] = l.supplied()
		}
	}
	return mergeByName(supplied)
}

// collision returns an error if env lacks a variable because several keys of a layer map to it.
func (ls layers) collision() error {
	for _, l := range ls {
		if l.collision != nil {
			return l.collision
		}
	}
	return nil
}

// last returns the index of the layer that provides a variable.
func (ls layers) last(name string) int {
	for i, l := range slices.Backward(ls) {
		if l.supplies(name) {
			return i
		}
	}
	return 0
}

// validateEnv returns an error if a process cannot be started with these variables.
func (ls layers) validateEnv(env map[string]string) error {
	total := len(strings.Join(os.Environ(), " "))
	largest := ""
	for _, name := range slices.Sorted(maps.Keys(env)) {
		value := env[name]
		size := len(name) + len(value)
		total += size + 10 // "=", NUL and a pointer
		if size > maxVariableSize {
			return fmt.Errorf(`%s is too large for an environment variable (%d bytes with its name, limit %d); write it to a file with -file KEY=PATH`,
				ls.publicName(name), size, maxVariableSize)
		}
		if strings.Contains(value, "\x00") {
			return fmt.Errorf("%s contains a NUL byte, which is invalid in an environment variable; encode the value", ls.publicName(name))
		}
		if len(value) >= len(env[largest]) {
			largest = name
		}
	}
	if total > maxEnvSize {
		return fmt.Errorf("the environment exceeds the system limit of %d bytes; move large values such as %s (%d bytes) to files",
			maxEnvSize, ls.publicName(largest), len(env[largest]))
	}
	return nil
}

// decryptionError returns an error if any secrets in env are still encrypted.
func (ls layers) decryptionError(env map[string]string) error {
	errs := decryptErrors{}
	for name, value := range env {
		if !isEncrypted(value) {
			continue
		}
		l := ls[ls.last(name)]
		errs.add(ls.publicName(name), l.whyEncrypted(l.Values[name]))
	}
	return errs.err()
}

// whyEncrypted explains why decrypt did not turn one of the layer's secrets into plaintext.
func (l layer) whyEncrypted(secret string) error {
	_, err := decryptSecret(secret)
	return withShareHint(l.ns, cmp.Or(err, errors.New("the value is encrypted twice; set it again")))
}

// describeChange summarizes the difference from earlier, as in "web@35 (LOG_LEVEL, PORT)".
func (ls layers) describeChange(earlier layers, namespaces references) string {
	var changed []string
	for i, ref := range namespaces {
		switch ls[i].ETag {
		case earlier[i].ETag:
		case "":
			changed = append(changed, ref.String())
		default:
			changed = append(changed, fmt.Sprintf("%s@%d", ref, ls[i].revision()))
		}
	}
	before, after := earlier.output(), ls.output()
	var keys []string
	for i := range after.files {
		keys = append(keys, changedNames(before.files[i], after.files[i])...)
	}
	slices.Sort(keys)
	both := slices.Concat(ls, earlier)
	variables := changedNames(before.env, after.env)
	if ls[0].delivery.dotnet {
		variables = both.publicNames(variables)
	}
	names := append(variables, both.publicNames(keys)...)
	return fmt.Sprintf("%s (%s)", strings.Join(changed, ", "), truncate(strings.Join(names, ", "), 200))
}

// layerLimits is the value of -allow: the allowlist of each limited namespace.
type layerLimits map[string]allowlist

// An allowlist holds names and wildcard patterns. A nil allowlist allows everything.
type allowlist []string

func (limits *layerLimits) register(f *flag.FlagSet) {
	f.Func("allow", "take only these names, and no secrets, from a layer: `NS=A,B_*`"+repeatableFlag, limits.add)
}

var allowedName = regexp.MustCompile(`^(?:[\w./:-]|` + visibleNonASCII + `)+$`)

// add parses one use of the flag.
func (limits *layerLimits) add(text string) error {
	ns, names, ok := strings.Cut(text, "=")
	if !ok || !validNamespace(ns) {
		return errors.New("expected a namespace and names, such as 'shop-texts=HOURS,TEXT_*'")
	}
	if strings.Contains(names, "=") {
		return errors.New("repeat -allow for each namespace")
	}
	list, err := parseNames(names)
	if err != nil {
		return err
	}
	if *limits == nil {
		*limits = layerLimits{}
	}
	(*limits)[ns] = append((*limits)[ns], list...)
	return nil
}

// parseNames parses comma-separated names of settings, each with at most one wildcard.
func parseNames(list string) (names []string, err error) {
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimSpace(name)
		if len(name) > maxKeyBytes || !allowedName.MatchString(strings.Replace(name, "*", "_", 1)) {
			return nil, fmt.Errorf("%q is not a name, or a pattern with one wildcard such as TEXT_*", truncate(name, 100))
		}
		names = append(names, name)
	}
	return names, nil
}

// check rejects a limit that applies to no layer, because a typo would leave the layer unlimited.
func (limits layerLimits) check(refs references) error {
	for _, ns := range slices.Sorted(maps.Keys(limits)) {
		if !slices.ContainsFunc(refs, func(ref reference) bool { return ref.ns == ns }) {
			return fmt.Errorf("-allow names %s, which is not one of the layers %s", ns, refs)
		}
	}
	return nil
}

// allows reports whether the list allows a variable. An entry is translated like a key, so db/host
// allows DB_HOST. A variable that controls the process must be listed exactly.
func (a allowlist) allows(name string) bool {
	if a == nil || slices.Contains(a, name) {
		return true
	}
	if isProtectedVariable(name) || runsCode(name) {
		return false
	}
	return slices.ContainsFunc(a, func(pattern string) bool {
		prefix, suffix, hasWildcard := strings.Cut(pattern, "*")
		if !hasWildcard {
			return name == envName(pattern)
		}
		translated := strings.Map(envRune, prefix) + "*" + strings.Map(envRune, suffix)
		return matchWildcard(pattern, name) || matchWildcard(translated, name)
	})
}

// supplies reports whether the layer has a variable and may supply it.
func (l layer) supplies(name string) bool {
	value, ok := l.Values[name]
	if !ok {
		return false
	}
	if l.allowed == nil {
		return true
	}
	return l.allowed.allows(name) && !isEncrypted(value) // -allow excludes all secrets
}

// allowsKey reports whether the list allows a key, which it does if it allows the key's variable.
func (a allowlist) allowsKey(key string) bool {
	return a.allows(envName(key)) || slices.Contains(a, key)
}

// suppliesKey is like supplies for one of the layer's keys.
func (l layer) suppliesKey(key string) bool {
	if l.allowed == nil {
		return true
	}
	return l.allowed.allowsKey(key) && !isEncrypted(l.Entries[key].Value)
}

// supplied returns the variables that the layer may supply, with secrets still encrypted.
func (l layer) supplied() map[string]string {
	values := maps.Clone(l.Values)
	maps.DeleteFunc(values, func(name, _ string) bool { return !l.supplies(name) })
	return values
}

// ignoredNotes describes the settings that the layer's allowlist excludes.
func (l layer) ignoredNotes(ref reference) (notes []string) {
	values := l.Values
	supplies := l.supplies
	allows := l.allowed.allows
	if l.delivery.needsKeys() {
		values = l.storedValues()
		supplies = l.suppliesKey
		allows = l.allowed.allowsKey
	}
	var names, secrets []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		variable := envName(name)
		twin, exists := values[variable]
		hasTwin := exists && variable != name
		switch {
		case supplies(name), name == recipientsKey:
		case allows(name):
			secrets = append(secrets, name)
		case hasTwin && twin == values[name]: // a key's second spelling
		default:
			names = append(names, name)
		}
	}
	if names != nil {
		notes = append(notes, fmt.Sprintf("%s: ignoring names that -allow does not list: %s", ref, shellJoin(names)))
	}
	if secrets != nil {
		notes = append(notes, fmt.Sprintf("%s: ignoring secrets, which -allow excludes: %s", ref, shellJoin(secrets)))
	}
	return notes
}

// dropCollisions removes the keys that collide on a variable that is not allowed anyway, so that
// they cannot keep the application from starting.
func (a allowlist) dropCollisions(values map[string]typedValue) {
	if a == nil {
		return
	}
	clashes := indexValues(values).collisions()
	maps.DeleteFunc(values, func(key string, _ typedValue) bool {
		if _, collides := clashes[envName(key)]; !collides {
			return false
		}
		return !a.allows(envName(key)) && !a.allows(key)
	})
}
