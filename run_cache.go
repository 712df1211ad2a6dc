// This file promises those above it: the settings of namespaces as environment variables, when a program starts and each time they change. Where no
// node answers, it has those that this user had last on this machine.

package main

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// A layer is the settings of one namespace, as a program gets them: NAME=VALUE.
type layer struct {
	Values map[string]string `json:"values"` // as they are stored: secrets are sealed
	ETag   string            `json:"etag"`   // empty if the namespace was removed
	At     time.Time         `json:"at"`     // when a node said so
	ns     string            // whose settings these are, if a node has answered them now
	notes  []string          // about keys that are no variables
	opened map[string]string // what a program gets of them, see open
}

// layers are the settings of several namespaces. Later ones win.
type layers []layer

// firstLayers returns the settings of all namespaces. If no node answers for a while, it returns the last ones that this user had.
func (r *remote) firstLayers(namespaces []string) (layers, error) {
	began, said := time.Now(), false
	hurried := *r
	hurried.until = began.Add(silence)
	for {
		s, err := hurried.layersOf(namespaces)
		if err == nil {
			if err := r.keepLayers(namespaces, s); err != nil {
				warnf("the settings are not kept for a start without a node: %v", err)
			}
			for i := range s {
				s[i] = s[i].open()
			}
			return s, nil
		}
		if !errors.Is(err, errUnreached) { // above all a key that is refused
			return nil, err
		}
		const pause = 500 * time.Millisecond
		if time.Until(hurried.until) < pause {
			return r.lastLayers(namespaces, err)
		}
		if !said && time.Since(began) > silence/5 {
			said = true
			warnf("%v; trying for %v", err, silence)
		}
		time.Sleep(pause)
	}
}

// layersOf asks for the settings of all namespaces.
func (r *remote) layersOf(namespaces []string) (s layers, err error) {
	for _, ns := range namespaces {
		l, err := r.layerOf(ns)
		if hasStatus(err, http.StatusForbidden) {
			return nil, fmt.Errorf("%s: %w", ns, err)
		}
		if err != nil {
			return nil, err
		}
		printNotes(l.notes)
		s = append(s, l)
	}
	return s, nil
}

// layerOf returns the settings that a namespace has now.
func (r *remote) layerOf(ns string) (layer, error) {
	q := url.Values{"map": {""}}
	if !r.readsOld {
		q.Set("consistent", "")
	}
	s, err := r.readLayer(ns, q)
	if !isMissing(err) || strings.Contains(ns, "@") {
		return s, err
	}

	// It may have been removed. If it never was, its name may be a typing mistake.
	_, err = r.readLayer(ns+"@-0s", url.Values{"map": {""}})
	if isMissing(err) {
		return s, fmt.Errorf("there is no namespace %s; look at its spelling, or make it with confman set %s NAME=VALUE", ns, ns)
	}
	return layer{At: time.Now()}, err
}

func isMissing(err error) bool { return hasStatus(err, http.StatusNotFound) }

// readLayer asks a node once for the settings of a namespace. An answer without an ETag is not a whole answer of a node.
func (r *remote) readLayer(ref string, q url.Values, headers ...string) (layer, error) {
	resp, b, err := r.exchange(http.MethodGet, configPath(ref), q, nil, headers...)
	if e, ok := errors.AsType[*nodeError](err); ok && e.status == http.StatusBadRequest && q.Has("map") { // an older node, which knows lines only
		q.Del("map")
		q.Set("raw", "")
		return r.readLayer(ref, q, headers...)
	}
	if err != nil {
		return layer{}, err
	}
	if resp.StatusCode == http.StatusNotModified && len(headers) > 0 {
		return layer{}, errSameLayer
	}
	ns, _, _ := strings.Cut(ref, "@")
	tag := resp.Header.Get("ETag")
	if resp.StatusCode != http.StatusOK || tag == "" {
		return layer{}, unreachedError(fmt.Sprintf("%s answers %s, but not as Confman does: the header ETag is missing, so something in between changes the answers",
			r.urls[0], resp.Status))
	}
	l := layer{ETag: tag, At: time.Now(), ns: ns}
	if q.Has("raw") {
		l.Values, err = readValues(b)
	} else {
		l.Values, l.notes, err = variablesOf(ref, b)
	}
	return l, err
}

// errSameLayer says that settings are those that the client has.
var errSameLayer = errors.New("not modified")

// variablesOf returns the environment variables that a namespace, one JSON object, makes: each key by its name, and by its own spelling where that
// can be a variable, such as http_proxy beside HTTP_PROXY.
func variablesOf(ref string, object []byte) (variables map[string]string, notes []string, err error) {
	var members map[string]jsontext.Value
	if err := json.Unmarshal(object, &members); err != nil {
		return nil, nil, fmt.Errorf("the settings of %s: %w", ref, err)
	}
	names, values := newKeyNames(), map[string]string{} // values are by keys
	for key, v := range members {
		value := string(v)
		if v.Kind() == '"' {
			if err := json.Unmarshal(v, &value); err != nil {
				return nil, nil, fmt.Errorf("the settings of %s: %w", ref, err)
			}
		}
		values[key] = value
		names.add(key)
	}
	if err := names.check(); err != nil {
		return nil, nil, errors.New(problemOf(err).detail)
	}

	variables = map[string]string{}
	for name, key := range names.keys {
		if isOfUser(name) && key != name {
			notes = append(notes, fmt.Sprintf("%s: the key %s does not replace %s, which programs need; a key that is called %s does", ref, key, name, name))
			continue
		}
		variables[name] = values[key]
	}
	for key, value := range values {
		if isVariable(key) && (hasCases || nameOf(key) == key) {
			variables[key] = value
		}
	}
	return variables, notes, nil
}

// isOfUser reports whether a variable says where a program and its user are. Without the right one hardly any program runs.
func isOfUser(name string) bool {
	names := slices.Concat(ofSystem, []string{"PATH", "HOME", "LANG", "USER", "SHELL", "PWD", "TMPDIR", "IFS"})
	return strings.HasPrefix(name, "LD_") || slices.Contains(names, name)
}

// open opens the secrets, as far as this user can, for a program. It does not get AGE_RECIPIENTS, so that a new recipient restarts none.
func (l layer) open() layer {
	l.opened = map[string]string{}
	for name, value := range l.Values {
		if isSealed(value) {
			if text, err := openSecret(value); err == nil { // check says why not
				value = text
			}
		}
		if name != recipientsKey {
			l.opened[name] = value
		}
	}
	return l
}

// watch calls f with the settings of a namespace each time they change from s. Meanwhile it tells the nodes how the program stands that has them, and with
// say whoever has started it what is wrong.
func (r *remote) watch(ns string, s layer, stands func() programReport, say func(format string, args ...any), f func(layer)) {
	said := ""
	for {
		pause := time.After(time.Second) // whatever the answer, the next question comes later
		now := stands()
		next, err := r.nextLayer(ns, s, now, now.wait())
		for isAgain := false; err != nil; isAgain = true {
			if isAgain && said != err.Error() { // the first time this process may have been stopped meanwhile, by Ctrl-Z
				said = err.Error()
				say("%s: %s; the program goes on with the settings that it has", ns, said)
			}
			time.Sleep(time.Second)
			// The server may be another one now, so that its revisions mean nothing here.
			next, err = r.layerOf(ns)
		}
		said = ""
		if next.ETag != s.ETag || !maps.Equal(next.Values, s.Values) {
			s = next
			for _, note := range s.notes {
				say("%s", note)
			}
			if err := r.keepLayers([]string{ns}, layers{s}); err != nil {
				say("the settings are not kept for a start without a node: %v", err)
			}
			f(s.open())
		}
		<-pause
	}
}

// nextLayer waits until a namespace has other settings than old. If nothing changes for a while it returns old. It says how the program stands now.
func (r *remote) nextLayer(ns string, old layer, now programReport, wait time.Duration) (layer, error) {
	q := url.Values{"map": {""}, "wait": {wait.String()}}
	if old.ETag != "" {
		s, err := r.readLayer(ns, q, "If-None-Match", old.ETag, "Confman-Running", now.header())
		switch {
		case err == errSameLayer:
			return old, nil
		case isMissing(err):
			return r.layerOf(ns)
		}
		return s, err
	}
	s, err := r.readLayer(ns, q, "Confman-Running", now.header())
	if isMissing(err) { // still
		return old, nil
	}
	return s, err
}

// variables returns the settings as environment variables.
func (s layers) variables() map[string]string {
	all := map[string]string{}
	for _, l := range s {
		if l.opened != nil {
			maps.Copy(all, l.opened)
		} else {
			maps.Copy(all, l.Values)
		}
	}
	return all
}

// check returns why no program can be given these settings.
func (s layers) check() error {
	variables := s.variables()
	if len(variables) == 0 {
		return errors.New("there are no settings at all, and a program is not started without any; confman set makes the first one")
	}
	total := len(strings.Join(os.Environ(), " "))
	largest := ""
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		value := variables[name]
		if isSealed(value) {
			return s.whySealed(variables)
		}
		size := len(name) + len(value)
		total += size + 10
		if size > mostVariable {
			return fmt.Errorf("%s has %d bytes, and the system gives a program at most %d in a variable; have the program read it from a file that confman get writes",
				name, len(value), mostVariable)
		}
		if strings.Contains(value, "\x00") {
			return fmt.Errorf("%s holds a zero byte, which no variable can; write it in another way", name)
		}
		if len(value) >= len(variables[largest]) {
			largest = name
		}
	}
	if total > mostVariables {
		return fmt.Errorf("the settings have more than the %d bytes that the system gives a program in variables; have it read some from a file, above all %s, which has %d",
			mostVariables, largest, len(variables[largest]))
	}
	return nil
}

// whySealed says which secrets could not be opened, and why.
func (s layers) whySealed(variables map[string]string) error {
	closed := closedSecrets{}
	for name, value := range variables {
		if !isSealed(value) {
			continue
		}
		l := s[s.last(name)]
		_, err := openSecret(l.Values[name])
		if err == nil {
			err = errors.New("it is sealed twice; set it again")
		}
		closed.add(name, wayOut(cmp.Or(l.ns, "NS"), err))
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

// since says what has changed from an earlier layers: web@35 (LOG_LEVEL, PORT).
func (s layers) since(earlier layers, namespaces []string) string {
	var changes []string
	for i, ns := range namespaces {
		switch s[i].ETag {
		case earlier[i].ETag:
		case "":
			changes = append(changes, ns)
		default:
			changes = append(changes, ns+"@"+strings.Trim(s[i].ETag, `"`))
		}
	}
	names := changedNames(earlier.variables(), s.variables())
	return fmt.Sprintf("%s (%s)", strings.Join(changes, ", "), clip(strings.Join(names, ", "), 200))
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

// lastLayers returns the settings that are kept for a start without a node. unreached says why they are needed.
func (r *remote) lastLayers(namespaces []string, unreached error) (layers, error) {
	s, err := r.keptLayers(namespaces)
	if err != nil {
		return nil, fmt.Errorf("%w; no earlier settings of %s are kept here, so the program is not started", unreached, strings.Join(namespaces, ","))
	}
	oldest := s[0].At
	for _, l := range s {
		if l.At.Before(oldest) {
			oldest = l.At
		}
	}
	warnf("%v; the program starts with the settings from %s", unreached, ago(time.Since(oldest)))
	return s, nil
}

// ago says how long ago something was.
func ago(d time.Duration) string {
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

// keptLayers returns the last settings that any program had, or one with whose words.
func (r *remote) keptLayers(namespaces []string, whose ...string) (s layers, err error) {
	for _, ns := range namespaces {
		name, err := r.keptIn(ns, whose...)
		if err != nil {
			return nil, err
		}
		b, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) && len(whose) == 0 {
			b, err = os.ReadFile(r.keptByKey(ns))
		}
		if err != nil {
			return nil, err
		}
		var l layer
		if err := json.Unmarshal(b, &l); err != nil {
			return nil, err
		}
		s = append(s, l.open())
	}
	return s, nil
}

// keepLayers stores what keptLayers returns.
func (r *remote) keepLayers(namespaces []string, s layers, whose ...string) error {
	for i, ns := range namespaces {
		b, err := json.Marshal(s[i])
		if err != nil {
			return err
		}
		name, err := r.keptIn(ns, whose...)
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

// forget removes what was kept for a program that has done its work. It is no service, and must not be repeated with earlier settings.
func (r *remote) forget(namespaces []string, whose ...string) {
	for _, ns := range namespaces {
		name, err := r.keptIn(ns, whose...)
		if err == nil {
			os.Remove(name)
		}
	}
}

// keptIn is the file of the last settings of a namespace: of those that any program had, or one with whose words. The API key does not matter, because it
// may change every hour.
func (r *remote) keptIn(ns string, whose ...string) (string, error) {
	dir, err := os.UserCacheDir()
	return filepath.Join(dir, "confman", keptName(ns, append([]string{r.server}, whose...))), err
}

// keptByKey is the file in which a confman that was installed earlier has kept the last settings.
func (r *remote) keptByKey(ns string) string {
	dir, _ := os.UserCacheDir()
	return filepath.Join(dir, "confman", keptName(ns, []string{os.Getenv("CONFMAN_URL") + " " + r.key}))
}

func keptName(ns string, whose []string) string {
	sum := sha256.Sum256([]byte(strings.Join(whose, "\x00")))
	return fmt.Sprintf("%s-%x.json", ns, sum[:8])
}
