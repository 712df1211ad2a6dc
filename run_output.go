// This file turns layers into what an application receives from "confman run": variables, and the
// contents of the files that -file names.

package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A delivery describes how settings reach the application. The zero value passes them all as
// variables.
type delivery struct {
	files     []managedFile
	dotnet    bool // name variables as .NET expects
	filesOnly bool // nothing is passed as a variable
}

// A managedFile is one use of -file.
type managedFile struct {
	path   string
	key    string     // the key whose value it holds, or empty if it holds all settings
	format fileFormat // if it holds all settings
}

func (d *delivery) register(f *flag.FlagSet) {
	f.Func("file", "write the settings to `[KEY=]PATH`: all of them, in the format of its extension,\n"+
		"or the value of KEY; repeatable", d.addFile)
	f.Func("env", "name variables in this `style`: dotnet passes Db/Host as Db__Host", func(style string) error {
		if d.dotnet = style == "dotnet"; !d.dotnet {
			return errors.New("the only style is dotnet")
		}
		return nil
	})
}

// addFile parses one use of -file.
func (d *delivery) addFile(text string) error {
	file := managedFile{path: text}
	var hasFormat bool
	if key, path, ok := strings.Cut(text, "="); ok {
		if checkKey(key) != nil {
			return errors.New("expected a key before the =, as in tls.key=/run/edge/tls.key")
		}
		file = managedFile{key: key, path: path}
	} else if file.format, hasFormat = formatOfPath(text); !hasFormat {
		return errors.New("expected a path that ends in .json, .yaml, .yml, .toml, .properties or .env, or KEY=PATH for one value")
	}
	if file.path == "" || os.IsPathSeparator(file.path[len(file.path)-1]) {
		return errors.New("expected the path of a file after the =")
	}
	if file.path == "-" || strings.HasPrefix(file.path, "/dev/std") || strings.HasPrefix(file.path, "/dev/fd/") {
		return errors.New(`expected a regular file; to print a value, use "confman get"`)
	}
	if slices.ContainsFunc(d.files, func(other managedFile) bool { return other.target() == file.target() }) {
		return errors.New("another -file has the same path")
	}
	d.files = append(d.files, file)
	d.filesOnly = d.filesOnly || hasFormat
	return nil
}

// target returns the absolute path of the file, with symbolic links resolved.
func (f managedFile) target() string {
	path, _ := filepath.Abs(resolveSymlinks(f.path))
	return path
}

// isDocument reports whether the file holds all settings by key.
func (f managedFile) isDocument() bool { return f.key == "" && f.format != formatEnv }

// needsKeys reports whether variable names alone are not enough.
func (d delivery) needsKeys() bool { return d.files != nil || d.dotnet }

// usesVariableNames reports whether keys are converted to names such as DB_HOST.
func (d delivery) usesVariableNames() bool {
	return !d.filesOnly && !d.dotnet || slices.ContainsFunc(d.files, func(f managedFile) bool { return f.format == formatEnv })
}

// hasOwnFile reports whether a key is written with -file KEY=PATH, and so is not a variable.
func (d delivery) hasOwnFile(key string) bool {
	return slices.ContainsFunc(d.files, func(f managedFile) bool { return f.key == key })
}

// writes reports whether a key goes into a file as it is, rather than under a variable name.
func (d delivery) writes(key string) bool {
	return d.hasOwnFile(key) || slices.ContainsFunc(d.files, managedFile.isDocument)
}

// An output is the part of some layers that reaches the application.
type output struct {
	env  map[string]string     // for the command, or for a .env file
	keys map[string]typedValue // for the other files
	err  error                 // why it is incomplete
}

// output merges the layers, which must have been decrypted.
func (ls layers) output() (o output) {
	d := ls[0].delivery
	o.env, o.err = ls.env(), ls.collision()
	if o.err != nil || !d.needsKeys() {
		return o
	}
	o.keys, o.err = ls.mergeKeys()
	if o.err = cmp.Or(o.err, ls.keyDecryptionError(o.keys)); o.err == nil && d.dotnet {
		variables := maps.Clone(o.keys)
		maps.DeleteFunc(variables, func(key string, _ typedValue) bool { return d.hasOwnFile(key) })
		maps.DeleteFunc(o.keys, func(key string, _ typedValue) bool { return !d.hasOwnFile(key) })
		o.env, o.err = dotnetEnv(variables)
	}
	return o
}

// sameOutput reports whether the application receives the same from both.
func (ls layers) sameOutput(other layers) bool {
	a, b := ls.output(), other.output()
	return maps.Equal(a.env, b.env) && maps.Equal(a.keys, b.keys) && fmt.Sprint(a.err) == fmt.Sprint(b.err)
}

// commandEnv returns the variables that the command receives.
func (ls layers) commandEnv() map[string]string {
	if ls[0].delivery.filesOnly {
		return nil
	}
	return ls.output().env
}

// mergeKeys merges the layers by exact key.
func (ls layers) mergeKeys() (map[string]typedValue, error) {
	merged := map[string]typedValue{}
	for _, l := range ls {
		if l.Entries == nil {
			return nil, errors.New("the cached settings are from an older version and lack the keys and types that -file " +
				"and -env need; start once while the server is reachable")
		}
		// A value replaces its ancestors and descendants, which an allowlist may not cover.
		protected := slices.DeleteFunc(slices.Collect(maps.Keys(merged)), l.allowed.allowsKey)
		mergeLayer(merged, l.keys)
		if lost := slices.DeleteFunc(protected, func(key string) bool { return merged[key] != typedValue{} }); len(lost) > 0 {
			return nil, fmt.Errorf("%s would replace %s, which -allow does not list; delete the key above or below it",
				l.ns, slices.Min(lost))
		}
	}
	return merged, nil
}

// keyDecryptionError returns an error if any secrets among the merged keys are still encrypted.
func (ls layers) keyDecryptionError(merged map[string]typedValue) error {
	errs := decryptErrors{}
	for key, v := range merged {
		if isEncrypted(v.Value) {
			l := ls[ls.lastWithKey(key)]
			errs.add(key, l.whyEncrypted(l.Entries[key].Value))
		}
	}
	return errs.err()
}

// lastWithKey returns the index of the layer that provides a key.
func (ls layers) lastWithKey(key string) int {
	for i, l := range slices.Backward(ls) {
		if _, ok := l.keys[key]; ok {
			return i
		}
	}
	return 0
}

// hasSecretFor reports whether any layer supplies a secret for a file.
func (ls layers) hasSecretFor(f managedFile) bool {
	for _, l := range ls {
		for key, v := range l.Entries {
			if (f.key == "" || f.key == key) && isEncrypted(v.Value) && l.suppliesKey(key) {
				return true
			}
		}
	}
	return false
}

// dotnetEnv converts settings to the variables of .NET's configuration, which has __ between
// levels and numbers the items of an array.
func dotnetEnv(values map[string]typedValue) (map[string]string, error) {
	env, keyByName := map[string]string{}, map[string]string{}
	separators := strings.NewReplacer("/", "__", ":", "__")
	size := 0
	var add func(key string, path []string, n docNode) error
	add = func(key string, path []string, n docNode) error {
		for i, child := range n.children {
			if n.kind == kindArray {
				child.name = strconv.Itoa(i)
			}
			if err := add(key, append(path, child.name), child); err != nil {
				return err
			}
		}
		if n.isContainer() {
			return nil
		}
		name := separators.Replace(strings.Join(path, "/"))
		size += len(name) // each item repeats the names above it
		other, taken := keyByName[name]
		switch {
		case size > maxEnvSize:
			return fmt.Errorf("with %s, the environment exceeds the system limit of %d bytes; use -file", key, maxEnvSize)
		case taken:
			return fmt.Errorf("keys %s and %s both map to the variable %s; rename one of them, or use -file", other, key, name)
		case strings.ContainsAny(name, "=\x00"):
			return fmt.Errorf("%s has a name with = or NUL, which is invalid for a variable; rename it, or use -file", key)
		case !envCaseSensitive && name != strings.ToUpper(name) && isProtectedVariable(strings.ToUpper(name)):
			return fmt.Errorf("%s would override %s; rename it, or use -file", key, strings.ToUpper(name))
		case n.kind == kindNull:
			n.text = ""
		}
		env[name], keyByName[name] = n.text, key
		return nil
	}

	reader := jsonReader{stored: true, room: maxDocumentNodes}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		n, err := reader.valueNode(values[key], 1)
		if err != nil {
			return nil, fmt.Errorf("%s: %s", key, asProblem(err).detail)
		}
		if err := add(key, []string{key}, n); err != nil {
			return nil, err
		}
	}
	return env, nil
}

// A missingError reports that no layer has what the application needs. Unlike other errors, it
// reveals nothing about any one layer.
type missingError struct{ error }

// render returns the contents of each file, or why the application cannot be given these settings.
func (ls layers) render() (contents [][]byte, err error) {
	d, o := ls[0].delivery, ls.output()
	if o.err != nil {
		return nil, o.err
	}
	if err := ls.decryptionError(o.env); err != nil {
		return nil, err
	}
	if !d.filesOnly {
		if err := validateEnv(o.env); err != nil {
			return nil, err
		}
	}

	var missing []string
	contents = make([][]byte, len(d.files))
	for i, f := range d.files {
		switch {
		case f.key != "":
			v, ok := o.keys[f.key]
			if contents[i] = []byte(v.Value); !ok {
				missing = append(missing, f.key)
			}
		case f.isDocument():
			contents[i], err = renderDocument(f.format, o.keys)
		default:
			var text string
			text, err = formatEnvFile(o.env, false)
			contents[i] = []byte(text)
		}
		if err != nil {
			return nil, fmt.Errorf("cannot write %s: %s", f.path, asProblem(err).detail)
		}
	}
	if missing != nil {
		return nil, missingError{fmt.Errorf(`-file needs %s, which no layer supplies; check the exact key, or add it with "confman set"`,
			strings.Join(missing, ", "))}
	}
	if len(o.env)+len(o.keys) == 0 {
		return nil, errNoSettings
	}
	return contents, nil
}

var errNoSettings error = missingError{errors.New(`refusing to start a program with no settings; add one with "confman set"`)}

// validate returns an error if the application cannot be given these settings.
func (ls layers) validate() error {
	_, err := ls.render()
	return err
}

// invalidReason explains why validate fails, without revealing anything about the layers other than
// the one at index.
func (ls layers) invalidReason(index int) string {
	if err, ok := errors.AsType[missingError](ls.validate()); ok {
		return err.Error()
	}
	own := ls[index] // without what later layers override
	own.decrypted, own.keys = ls[index:index+1].env(), maps.Clone(own.keys)
	maps.DeleteFunc(own.decrypted, func(name, _ string) bool { return ls.last(name) != index })
	maps.DeleteFunc(own.keys, func(key string, _ typedValue) bool { return ls.lastWithKey(key) != index })
	err := layers{own}.validate()
	if _, isMissing := errors.AsType[missingError](err); err == nil || isMissing {
		return "the settings are invalid in combination with another layer"
	}
	return err.Error()
}
