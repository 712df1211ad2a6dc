// This file promises those above it: the settings of namespaces as environment variables, when a program starts and each time they change. Where no
// node answers, it has those that this user had last on this machine.

package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

// A layer is the settings of one namespace, as a program gets them: NAME=VALUE.
type layer struct {
	Values    map[string]string `json:"values"` // as they are stored: secrets are sealed
	ETag      string            `json:"etag"`   // empty if the namespace was removed
	At        time.Time         `json:"at"`     // when a node said so
	ns        string            // whose settings these are, if a node has answered them now
	notes     []string          // about keys that are no variables
	decrypted map[string]string // what a program gets of them, see open
}

// layers are the settings of several namespaces. Later ones win.
type layers []layer

// initialLayers returns the settings of all namespaces. If no node responds for a while, it returns
// this user's cached settings.
func (c *apiClient) initialLayers(ctx context.Context, namespaces references) (s layers, err error) {
	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	err = electionRetryPolicy(isUnreachable).do(ctx, func() error {
		s, err = c.layersOf(ctx, namespaces, linearizable)
		return err
	})
	if isUnreachable(err) {
		return c.fallbackLayers(namespaces, err)
	}
	if err != nil { // in particular, a rejected API key must not fall back to the cache
		return nil, err
	}
	if err := c.writeCache(namespaces, s); err != nil {
		warnf("the settings are not kept for a start without a node: %v", err)
	}
	for i := range s {
		s[i] = s[i].decrypt()
	}
	return s, nil
}

// layersOf asks for the settings of all namespaces.
func (c *apiClient) layersOf(ctx context.Context, namespaces references, level consistency) (s layers, err error) {
	for _, ref := range namespaces {
		l, err := c.fetchLayer(ctx, ref, level)
		if errors.Is(err, errForbidden) {
			return nil, fmt.Errorf("%s: %w", ref, err)
		}
		if err != nil {
			return nil, err
		}
		printNotes(l.notes)
		s = append(s, l)
	}
	return s, nil
}

// fetchLayer returns the settings that a namespace has now.
func (c *apiClient) fetchLayer(ctx context.Context, ref reference, level consistency) (layer, error) {
	s, err := c.readLayer(ctx, ref, level, nil)
	if !isNotFound(err) || ref.isPast() {
		return s, err
	}

	// A deleted namespace has a history and counts as empty. Any other name is probably a typo.
	_, err = c.readLayer(ctx, reference{ref.ns, "-0s"}, anyReplica, nil)
	if isNotFound(err) {
		return s, fmt.Errorf("there is no namespace %s; look at its spelling, or make it with confman set %s NAME=VALUE", ref, ref)
	}
	return layer{At: time.Now()}, err
}

// readLayer makes one attempt to read a namespace as environment variables.
func (c *apiClient) readLayer(ctx context.Context, ref reference, level consistency, poll *longPoll) (layer, error) {
	data, err := c.pollSettings(ctx, ref, level, poll)
	if err != nil {
		return layer{}, err
	}
	l := layer{ETag: data.version.etag, At: time.Now(), ns: ref.ns}
	if l.Values, err = data.values(); err != nil {
		return layer{}, fmt.Errorf("the settings of %s: %w", ref, err)
	}
	if data.isMap { // lines already have the names of variables
		l.Values, l.notes, err = settingsToEnv(ref, l.Values)
	}
	return l, err
}

// settingsToEnv converts settings to environment variables. Each key appears under its name, and also
// in its own spelling if that is a valid variable, such as http_proxy beside HTTP_PROXY.
func settingsToEnv(ref reference, values map[string]string) (variables map[string]string, notes []string, err error) {
	names := newKeySet(maps.Keys(values)).names
	if err := names.check(); err != nil {
		return nil, nil, errors.New(asProblem(err).detail)
	}

	variables = map[string]string{}
	for name, key := range names.keys {
		if isProtectedVariable(name) && key != name {
			notes = append(notes, fmt.Sprintf("%s: the key %s does not replace %s, which programs need; a key that is called %s does", ref, key, name, name))
			continue
		}
		variables[name] = values[key]
	}
	for key, value := range values {
		if isShellVariable(key) && (envCaseSensitive || envName(key) == key) {
			variables[key] = value
		}
	}
	return variables, notes, nil
}

// isProtectedVariable reports whether a variable says where a program and its user are. Without the right one hardly any program runs.
func isProtectedVariable(name string) bool {
	names := slices.Concat(systemVariables, []string{"PATH", "HOME", "LANG", "USER", "SHELL", "PWD", "TMPDIR", "IFS"})
	return strings.HasPrefix(name, "LD_") || slices.Contains(names, name)
}

// decrypt opens the secrets, as far as this user can, for a program. It does not get AGE_RECIPIENTS, so that a new recipient restarts none.
func (l layer) decrypt() layer {
	l.decrypted = map[string]string{}
	for name, value := range l.Values {
		if isEncrypted(value) {
			if text, err := decryptSecret(value); err == nil { // check says why not
				value = text
			}
		}
		if name != recipientsKey {
			l.decrypted[name] = value
		}
	}
	return l
}

// watchLayer calls f with the settings of a namespace each time they change from s. Meanwhile it tells the nodes how the program stands that has them, and with
// say whoever has started it what is wrong.
func (c *apiClient) watchLayer(ctx context.Context, ref reference, s layer, stands func() programReport, say func(format string, args ...any), f func(layer)) {
	reconnect := retryPolicy{
		pause:      time.Second,
		warn:       func(err error) { say("%s: %v; the program goes on with the settings that it has", ref, err) },
		warnOnEach: true,
	}
	for {
		pause := time.After(time.Second) // poll at most once a second
		now := stands()
		next, err := c.pollLayer(ctx, ref, s, now, now.pollTimeout())
		if err != nil { // not reported, because Ctrl-Z may have suspended this process
			time.Sleep(time.Second)
			reconnect.do(ctx, func() error {
				// The server may have been replaced, so the old ETag means nothing.
				next, err = c.fetchLayer(ctx, ref, linearizable)
				return err
			})
		}
		if next.ETag != s.ETag || !maps.Equal(next.Values, s.Values) {
			s = next
			for _, note := range s.notes {
				say("%s", note)
			}
			if err := c.writeCache(references{ref}, layers{s}); err != nil {
				say("the settings are not kept for a start without a node: %v", err)
			}
			f(s.decrypt())
		}
		<-pause
	}
}

// pollLayer waits until a namespace has other settings than old. If nothing changes for a while it returns old. It says how the program stands now.
func (c *apiClient) pollLayer(ctx context.Context, ref reference, old layer, now programReport, wait time.Duration) (layer, error) {
	s, err := c.readLayer(ctx, ref, anyReplica, &longPoll{etag: old.ETag, wait: wait, report: now})
	isStillDeleted := isNotFound(err) && old.ETag == ""
	if err == errUnchanged || isStillDeleted {
		return old, nil
	}
	if isNotFound(err) {
		return c.fetchLayer(ctx, ref, linearizable)
	}
	return s, err
}

// env returns the settings as environment variables.
func (s layers) env() map[string]string {
	all := map[string]string{}
	for _, l := range s {
		if l.decrypted != nil {
			maps.Copy(all, l.decrypted)
		} else {
			maps.Copy(all, l.Values)
		}
	}
	return all
}

// validate returns why no program can be given these settings.
func (s layers) validate() error {
	variables := s.env()
	if len(variables) == 0 {
		return errors.New("there are no settings at all, and a program is not started without any; confman set makes the first one")
	}
	total := len(strings.Join(os.Environ(), " "))
	largest := ""
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		value := variables[name]
		if isEncrypted(value) {
			return s.decryptionError(variables)
		}
		size := len(name) + len(value)
		total += size + 10
		if size > maxVariableSize {
			return fmt.Errorf("%s has %d bytes, and the system gives a program at most %d in a variable; have the program read it from a file that confman get writes",
				name, len(value), maxVariableSize)
		}
		if strings.Contains(value, "\x00") {
			return fmt.Errorf("%s holds a zero byte, which no variable can; write it in another way", name)
		}
		if len(value) >= len(variables[largest]) {
			largest = name
		}
	}
	if total > maxEnvSize {
		return fmt.Errorf("the settings have more than the %d bytes that the system gives a program in variables; have it read some from a file, above all %s, which has %d",
			maxEnvSize, largest, len(variables[largest]))
	}
	return nil
}

// decryptionError says which secrets could not be opened, and why.
func (s layers) decryptionError(variables map[string]string) error {
	closed := decryptErrors{}
	for name, value := range variables {
		if !isEncrypted(value) {
			continue
		}
		l := s[s.last(name)]
		_, err := decryptSecret(l.Values[name])
		if err == nil {
			err = errors.New("it is sealed twice; set it again")
		}
		closed.add(name, withShareHint(cmp.Or(l.ns, "NS"), err))
	}
	return closed.err()
}

// last returns the number of the layer that wins with a name.
func (s layers) last(name string) int {
	for i, l := range slices.Backward(s) {
		if _, ok := l.Values[name]; ok {
			return i
		}
	}
	return 0
}

// describeChange says what has changed from an earlier layers: web@35 (LOG_LEVEL, PORT).
func (s layers) describeChange(earlier layers, namespaces references) string {
	var changes []string
	for i, ns := range namespaces {
		switch s[i].ETag {
		case earlier[i].ETag:
		case "":
			changes = append(changes, ns.String())
		default:
			changes = append(changes, fmt.Sprintf("%s@%d", ns, s[i].revision()))
		}
	}
	names := changedNames(earlier.env(), s.env())
	return fmt.Sprintf("%s (%s)", strings.Join(changes, ", "), truncate(strings.Join(names, ", "), 200))
}

// changedNames returns the names of the variables that were added, changed or removed.
func changedNames(before, now map[string]string) (names []string) {
	for name, value := range now {
		old, there := before[name]
		if !there || old != value {
			names = append(names, name)
		}
	}
	for name := range before {
		if _, there := now[name]; !there {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// The last settings of this user's programs on this machine, so that a program starts without a server, and a service gets back what it had. Only the user
// can read them, and secrets in them are sealed.

// fallbackLayers returns the settings that are kept for a start without a node. unreached says why they are needed.
func (c *apiClient) fallbackLayers(namespaces references, unreached error) (layers, error) {
	s, err := c.readCache(namespaces)
	if err != nil {
		return nil, fmt.Errorf("%w; no earlier settings of %s are kept here, so the program is not started", unreached, namespaces)
	}
	oldest := s[0].At
	for _, l := range s {
		if l.At.Before(oldest) {
			oldest = l.At
		}
	}
	warnf("%v; the program starts with the settings from %s", unreached, formatAge(time.Since(oldest)))
	return s, nil
}

// formatAge says how long ago something was.
func formatAge(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%d s ago", max(int(d.Seconds()), 0))
	case d < time.Hour:
		return fmt.Sprintf("%d min ago", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h ago", int(d.Hours()))
	}
	return fmt.Sprintf("%d days ago", int(d.Hours()/24))
}

// readCache returns the last settings that any program had, or one with whose words.
func (c *apiClient) readCache(namespaces references, whose ...string) (s layers, err error) {
	for _, ns := range namespaces {
		name, err := c.cachePath(ns.String(), whose...)
		if err != nil {
			return nil, err
		}
		b, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) && len(whose) == 0 {
			b, err = os.ReadFile(c.legacyCachePath(ns.String()))
		}
		if err != nil {
			return nil, err
		}
		var l layer
		if err := json.Unmarshal(b, &l); err != nil {
			return nil, err
		}
		s = append(s, l.decrypt())
	}
	return s, nil
}

// writeCache stores what readCache returns.
func (c *apiClient) writeCache(namespaces references, s layers, whose ...string) error {
	for i, ns := range namespaces {
		b, err := json.Marshal(s[i])
		if err != nil {
			return err
		}
		name, err := c.cachePath(ns.String(), whose...)
		if err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			return err
		}
		err = replaceFile(name, func(f *os.File) error { // others may keep the same settings now
			_, err := f.Write(b)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// evictCache removes what was kept for a program that has done its work. It is no service, and must not be repeated with earlier settings.
func (c *apiClient) evictCache(namespaces references, whose ...string) {
	for _, ns := range namespaces {
		name, err := c.cachePath(ns.String(), whose...)
		if err == nil {
			os.Remove(name)
		}
	}
}

// cachePath is the file of the last settings of a namespace: of those that any program had, or one with whose words. The API key does not matter, because it
// may change every hour.
func (c *apiClient) cachePath(ns string, whose ...string) (string, error) {
	dir, err := os.UserCacheDir()
	return filepath.Join(dir, "confman", cacheFileName(ns, append([]string{c.clusterKey}, whose...))), err
}

// legacyCachePath is the file in which a confman that was installed earlier has kept the last settings.
func (c *apiClient) legacyCachePath(ns string) string {
	dir, _ := os.UserCacheDir()
	return filepath.Join(dir, "confman", cacheFileName(ns, []string{os.Getenv("CONFMAN_URL") + " " + c.key}))
}

func cacheFileName(ns string, whose []string) string {
	sum := sha256.Sum256([]byte(strings.Join(whose, "\x00")))
	return fmt.Sprintf("%s-%x.json", ns, sum[:8])
}
