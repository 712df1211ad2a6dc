// The last settings of this user's programs on this machine, so that a program starts without a server, and a service gets back what it had. Only the user
// can read them, and secrets in them are sealed.

package main

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
)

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
	fmt.Fprintf(safeStderr, "confman: %v; the program starts with the settings from %s\n", unreached, ago(time.Since(oldest)))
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
