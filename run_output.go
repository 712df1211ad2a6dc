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
	"regexp"
	"slices"
	"strings"
)

// A delivery describes how settings reach the application. The zero value passes them all as
// variables.
type delivery struct {
	files     []managedFile
	dotnet    bool // name variables as .NET expects
	filesOnly bool // nothing is passed as a variable
	isObject  bool // the variables are keys of a Kubernetes object, which have only ASCII and no slash
	expand    bool // -expand: replace every ${NAME} in values, or fail; see run_expand.go
	asStored  bool // replace none
}

// deliveryByKey delivers every key, under no variable name.
var deliveryByKey = delivery{files: []managedFile{{format: formatJSON}}, filesOnly: true}

// A managedFile is one use of -file.
type managedFile struct {
	path   string
	key    string     // the key whose value it holds, or empty if it holds all settings
	format fileFormat // if it holds all settings
}

func (d *delivery) register(f *flag.FlagSet) {
	f.Func("file", "write the settings to `[KEY=]PATH`: all of them, in the format of its extension,\n"+
		"or the value of KEY"+repeatableFlag, d.addFile)
	f.Func("env", "name variables in this `style`: dotnet passes Db/Host as Db__Host", func(style string) error {
		d.dotnet = style == "dotnet"
		if !d.dotnet {
			return errors.New("the only style is dotnet")
		}
		return nil
	})
	registerExpand(f, &d.expand)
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
	namesDescriptor := strings.HasPrefix(file.path, "/dev/std") || strings.HasPrefix(file.path, "/dev/fd/")
	if file.path == "-" || namesDescriptor {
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
	passesPlainVariables := !d.filesOnly && !d.dotnet
	isEnvFile := func(f managedFile) bool { return f.format == formatEnv }
	return passesPlainVariables || slices.ContainsFunc(d.files, isEnvFile)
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
	env   map[string]string       // for the command, or for a .env file
	files []map[string]typedValue // the keys of each file of the delivery, except a .env file
	notes []string                // warnings about the merge
	err   error                   // why it is incomplete

	limited         map[string]bool // the variables that hold text from a layer under -allow
	substitutions   []substitution  // made for references
	takeInSecrets   []string        // the names of the values that are secret and have such a substitution
	expandedSecrets []string        // if references were resolved, the strings that are or take in a secret
}

// output merges the layers, which must have been decrypted.
func (ls layers) output() output {
	d := ls[0].delivery
	if !ls.resolvesVariables() {
		return ls.outputWith(false)
	}
	o := ls.outputWith(true)
	if d.expand || d.filesOnly || needsForeignSecret(o.err) {
		return o
	}
	// Without -expand, no other reference may keep the application from starting.
	if o.err == nil && ls.validateEnv(o.env) == nil {
		return o
	}
	o = ls.outputWith(false)
	if o.err == nil && ls.validateEnv(o.env) == nil {
		o.notes = append(o.notes, "the variables would be invalid with their references resolved; passing them as stored")
	}
	return o
}

// outputWith is output, given whether to replace the references in variables.
func (ls layers) outputWith(resolvesVariables bool) output {
	d := ls[0].delivery
	o := output{env: ls.env(), err: cmp.Or(ls.deletionError(), ls.collision()), files: make([]map[string]typedValue, len(d.files))}
	needsEntries := d.needsKeys() || resolvesVariables
	if o.err != nil || !needsEntries {
		return o
	}
	if slices.ContainsFunc(ls, layer.isOldCache) {
		o.err = errors.New("the cached settings are from an older version and lack the keys and types that -file, " +
			"-env and -expand need; start once while the server is reachable")
		return o
	}
	if resolvesVariables {
		o.err = ls.expandEnv(&o)
	}
	merge := func(path string, includes func(key string) bool) (values map[string]typedValue) { // "" is -env dotnet
		byKey := mergeByKey(path == "" || isDotnetFile(path), includes)
		m, err := byKey(ls)
		o.err = cmp.Or(o.err, err, ls.keyDecryptionError(m.values))
		resolves := d.expand || path == "" && resolvesVariables
		if o.err == nil && resolves {
			o.err = ls.expand(m, byKey, path == "", d.expand)
			o.expandedSecrets = append(o.expandedSecrets, m.secretStrings()...)
		}
		if o.err == nil {
			values, o.err = m.typedValues()
		}
		o.notes = slices.Concat(o.notes, m.notes, m.unreadKeyNotes(path))
		o.addSubstitutions(m)
		return values
	}
	for i, f := range d.files {
		if f.isDocument() {
			o.files[i] = merge(f.path, everyKey)
			continue
		}
		for j, l := range slices.Backward(ls) { // for KEY=PATH, the last value wins as it is
			if v, ok := l.keys[f.key]; ok {
				o.files[i] = map[string]typedValue{f.key: v}
				o.err = cmp.Or(o.err, ls.keyDecryptionError(map[string]layerValue{f.key: {typedValue: v, layer: j, key: f.key}}))
				break
			}
		}
	}
	if d.dotnet {
		values := merge("", func(key string) bool { return !d.hasOwnFile(key) })
		if o.err == nil {
			var splitKeys []string
			o.env, splitKeys, o.err = d.dotnetEnv(values)
			o.notes = append(o.notes, ls.splitNameNotes(splitKeys)...)
		}
	}
	return o
}

// addSubstitutions records the references that have been replaced in m.
func (o *output) addSubstitutions(m *merger) {
	o.substitutions = append(o.substitutions, m.substitutions...)
	for _, s := range m.substitutions {
		if m.values[s.target].isSecret {
			o.takeInSecrets = append(o.takeInSecrets, s.target)
		}
	}
}

// sameOutput reports whether the application receives the same from both.
func (ls layers) sameOutput(other layers) bool {
	a, b := ls.output(), other.output()
	sameValues := maps.Equal(a.env, b.env) && slices.EqualFunc(a.files, b.files, maps.Equal)
	return sameValues && fmt.Sprint(a.err) == fmt.Sprint(b.err)
}

// warnings returns what is doubtful about the variables and files that the layers yield.
func (ls layers) warnings() []string {
	o := ls.output()
	d, omitted := ls[0].delivery, omitNonASCII(o.env)
	if d.dotnet && omitted != nil {
		omitted = ls.publicNames(omitted)
	}
	if slices.ContainsFunc(d.files, func(f managedFile) bool { return f.format == formatEnv }) {
		o.notes = slices.Concat(o.notes, envFileNotes(o.env, true), omittedNotes(omitted, "use JSON or YAML instead of a .env file"))
	} else if d.isObject && !d.filesOnly {
		o.notes = append(o.notes, omittedNotes(omitted, "use -file with JSON or YAML instead of variables")...)
	}
	return uniqueStrings(o.notes, ls.missingExpandNotes()) // each file has its own merge
}

// commandEnv returns the variables that the command receives.
func (ls layers) commandEnv() map[string]string {
	if ls[0].delivery.filesOnly {
		return nil
	}
	return ls.output().env
}

// merge merges the keys of the layers that includes accepts.
func (ls layers) merge(isDotnet bool, includes func(key string) bool) (*merger, error) {
	m := &merger{isDotnet: isDotnet}
	for i, l := range ls {
		values := map[string]layerValue{}
		for key, v := range l.keys {
			if includes(key) {
				values[key] = layerValue{typedValue: v, layer: i, key: key, isSecret: isEncrypted(l.Entries[key].Value), order: []int{i}}
			}
		}
		if err := m.add(l.ns, values, l.allowed.allowsKey); err != nil {
			return m, err
		}
	}
	return m, nil
}

// keyDecryptionError returns an error if any secrets among the merged keys are still encrypted.
func (ls layers) keyDecryptionError(merged map[string]layerValue) error {
	errs := decryptErrors{}
	for _, v := range merged {
		l := ls[v.layer]
		if isEncrypted(v.Value) && !v.isField {
			errs.add(v.key, l.whyEncrypted(l.Entries[v.key].Value))
		}
	}
	return errs.err()
}

// hasSecretFor reports whether any layer supplies a secret for a file.
func (ls layers) hasSecretFor(f managedFile) bool {
	for _, l := range ls {
		for key, v := range l.Entries {
			belongsInFile := f.key == "" || f.key == key
			isSecretOfFile := belongsInFile && isEncrypted(v.Value)
			if isSecretOfFile && l.suppliesKey(key) {
				return true
			}
		}
	}
	return false
}

// dotnetEnv converts settings to the variables of .NET's configuration, which has __ between
// levels. For an object, it also returns the keys in which it has split the name of a field.
func (d delivery) dotnetEnv(values map[string]typedValue) (env map[string]string, splitKeys []string, err error) {
	env = map[string]string{}
	keyByName := map[string]string{}
	size := 0
	err = walkDotnet(values, func(key, name string, n docNode) error {
		if n.isContainer() {
			return nil
		}
		name = strings.ReplaceAll(name, ":", "__")
		splitName := dotnetKey(name) // finds duplicates; see slashesToColons
		if d.isObject && name != splitName {
			name = splitName
			splitKeys = append(splitKeys, key)
		}
		size += len(name) // each item repeats the names above it

		other, taken := keyByName[splitName]
		aliasesUppercase := !envCaseSensitive && name != strings.ToUpper(name)
		switch {
		case size > maxEnvSize:
			return fmt.Errorf("with %s, the environment exceeds the system limit of %d bytes; use -file", key, maxEnvSize)
		case taken:
			return fmt.Errorf("%s both map to the same variable; rename one of them, or use -file", describePair(other, key))
		case strings.ContainsAny(name, "=\x00"):
			return fmt.Errorf("%s has a name with = or NUL, which is invalid for a variable; rename it, or use -file", key)
		case aliasesUppercase && isProtectedVariable(strings.ToUpper(name)):
			return fmt.Errorf("%s would override %s; rename it, or use -file", key, strings.ToUpper(name))
		}
		env[name] = n.value().text()
		keyByName[splitName] = key
		return nil
	})
	return env, slices.Compact(splitKeys), err
}

// splitNameNotes warns about the keys in which dotnetEnv has split the name of a field.
func (ls layers) splitNameNotes(keys []string) []string {
	if len(keys) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("Kubernetes refuses a / in the name of a variable, so .NET reads other names in %s; use -file instead of -env",
		joinKeys(ls.publicNames(keys)))}
}

// render returns the contents of a file that holds all settings by key. It refuses one that .NET
// would reject, because a running application then loses every setting in it.
func (f managedFile) render(values map[string]typedValue) ([]byte, error) {
	written := values
	if isDotnetFile(f.path) {
		written, _ = withColons(values)
	}
	b, err := renderDocument(f.format, written)
	if err != nil {
		return nil, describeProblem(err)
	}
	if !isDotnetFile(f.path) {
		return b, nil
	}
	keyByName, size := map[string]string{}, 0
	return b, walkDotnet(values, func(key, name string, n docNode) error {
		if n.isContainer() {
			return nil
		}
		name = strings.ToLower(slashesToColons(name))
		if other, taken := keyByName[name]; taken {
			return fmt.Errorf("%s hold the same setting, which .NET rejects; delete one of them", describePair(other, key))
		}
		size += len(name)
		if size > maxDocumentBytes {
			return describeProblem(errDocumentTooLarge)
		}
		keyByName[name] = key
		return nil
	})
}

// A missingError reports that no layer has what the application needs. Unlike other errors, it
// reveals nothing about any one layer.
type missingError struct{ error }

// render returns the contents of each file, or why the application cannot be given these settings.
func (ls layers) render() (contents [][]byte, err error) {
	contents, err = ls.renderFiles()
	return contents, ls.publicError(err)
}

// renderFiles is render, but its error may name the fields of a secret.
func (ls layers) renderFiles() (contents [][]byte, err error) {
	d, o := ls[0].delivery, ls.output()
	if o.err != nil {
		return nil, o.err
	}
	if err := ls.decryptionError(o.env); err != nil {
		return nil, err
	}
	if !d.filesOnly {
		if err := ls.validateEnv(o.env); err != nil {
			return nil, err
		}
	}

	var missing []string
	contents = make([][]byte, len(d.files))
	for i, f := range d.files {
		switch {
		case f.key != "":
			v, ok := o.files[i][f.key]
			contents[i] = []byte(v.text())
			if !ok {
				missing = append(missing, f.key)
			}
		case f.isDocument():
			contents[i], err = f.render(o.files[i])
		default:
			variables := maps.Clone(o.env)
			omitNonASCII(variables)
			text, _ := formatEnvFile(variables, false) // only plain output can fail
			contents[i] = []byte(text)
			err = checkLimitedValues(variables, func(name string) bool { return ls[ls.last(name)].allowed != nil || o.limited[name] })
		}
		if err != nil {
			return nil, fmt.Errorf("cannot write %s: %w", f.path, err)
		}
	}
	if missing != nil {
		return nil, missingError{fmt.Errorf(`-file needs %s, which no layer supplies; check the exact key, or add it with "confman set"`,
			strings.Join(missing, ", "))}
	}
	if len(o.env) == 0 && !slices.ContainsFunc(o.files, func(keys map[string]typedValue) bool { return len(keys) > 0 }) {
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
	err := ls.validate()
	if _, isMissing := errors.AsType[missingError](err); isMissing {
		return err.Error()
	}
	if e, ok := errors.AsType[expandError](err); ok && e.layer == index {
		return e.summary()
	} else if ok {
		return "cannot expand a value of another layer, which the instance's log names"
	}
	own := ls[index] // without what later layers override
	own.decrypted, own.keys = ls[index:index+1].env(), maps.Clone(own.keys)
	maps.DeleteFunc(own.decrypted, func(name, _ string) bool { return ls.last(name) != index })
	for _, later := range ls[index+1:] {
		overrides := groupKeys(later.keys, dotnetID)
		maps.DeleteFunc(own.keys, func(key string, _ typedValue) bool { return overrides[dotnetID(key)] != nil })
	}
	err = own.alone().validate()
	if _, isMissing := errors.AsType[missingError](err); err == nil || isMissing {
		return "the settings are invalid in combination with another layer"
	}
	return err.Error()
}

// The functions below keep the names of a JSON secret's fields out of logs and reports. Such a name
// can itself be secret, as in a map from tokens to users.

// publicNames replaces each variable that comes from a secret with the secret's key. With -env dotnet,
// the names of the variables include those of the secret's fields. So do the keys of a file, once a
// later layer overrides a field.
func (ls layers) publicNames(variables []string) []string {
	secrets, isPlaintext := ls.sections()
	names := slices.Clone(variables)
	for section, key := range secrets {
		for i, name := range variables {
			own := dotnetSection(name)
			isField := strings.HasPrefix(own, section) && !isPlaintext[own] && secrets[own] == ""
			isWholeSecret := own == section || name == envName(key)
			if isField || isWholeSecret {
				names[i] = key
			}
		}
	}
	return uniqueStrings(names)
}

// publicName is publicNames for one variable in an error, which may end up in a report.
func (ls layers) publicName(variable string) string {
	if len(ls) == 0 || !ls[0].delivery.dotnet {
		return variable
	}
	return ls.publicNames([]string{variable})[0]
}

// sections returns the key of each secret by its dotnetSection, and the sections of the other keys.
func (ls layers) sections() (secrets map[string]string, isPlaintext map[string]bool) {
	secrets, isPlaintext = map[string]string{}, map[string]bool{}
	for _, l := range ls {
		for key, e := range l.Entries {
			if isEncrypted(e.Value) {
				secrets[dotnetSection(key)] = key
			} else {
				isPlaintext[dotnetSection(key)] = true
			}
		}
	}
	return secrets, isPlaintext
}

// publicError replaces an error that names something below a secret. Once another layer has a key
// there, the secret's fields are merged as keys, and errors name them as such.
func (ls layers) publicError(err error) error {
	if _, isMissing := errors.AsType[missingError](err); err == nil || isMissing {
		return err
	}
	secrets, isPlaintext := ls.sections()
	all := slices.AppendSeq(slices.Collect(maps.Keys(secrets)), maps.Keys(isPlaintext))
	text := dotnetSection(err.Error())
	for _, section := range slices.Sorted(maps.Keys(secrets)) {
		if !slices.ContainsFunc(all, func(other string) bool { return other != section && strings.HasPrefix(other, section) }) {
			continue
		}
		if regexp.MustCompile(`(^|[ "])` + regexp.QuoteMeta(section) + `\S`).MatchString(text) {
			return fmt.Errorf(`the fields of the secret %s and the keys below it are invalid together; see them with "confman get"`, secrets[section])
		}
	}
	return err
}

// dotnetSection returns the prefix of the variables that a key yields, in whichever spelling of an
// earlier layer.
func dotnetSection(key string) string { return strings.ToLower(dotnetKey(settingID(key))) + "__" }

// The following warnings are about settings that reach an application in some outputs only, because
// of how their keys are spelled.

// spellingNotes warns about the overrides that take effect either in variables or in nested output, but
// not in both, and that concern one of the given variables.
func (ls layers) spellingNotes(printed map[string]string) (notes []string) {
	isRespelled := ls.respelledKeys()
	if len(isRespelled) == 0 {
		return nil
	}
	ls = slices.Clone(ls)
	for i, l := range ls {
		l.delivery = deliveryByKey
		ls[i] = l.keepEncrypted()
	}
	variables, _ := ls.mergeVariables()
	isPrinted := func(key string) bool {
		_, asSpelled := printed[key]
		_, asVariable := printed[envName(key)]
		return asSpelled || asVariable
	}
	isNoted := map[string]bool{}
	for _, isDotnet := range []bool{true, false} {
		nested, err := ls.merge(isDotnet, func(key string) bool { return isRespelled[key] })
		if err != nil { // there is no such output to disagree with
			continue
		}
		for _, key := range nested.earliestSpellings() {
			inNested := nested.values[key]
			inVariable, exists := variables.values[envName(key)]
			if isNoted[key] || !exists || inNested.text() == inVariable.text() {
				continue
			}
			if isPrinted(key) || isPrinted(inNested.key) {
				isNoted[key] = true
				notes = append(notes, ls.overrideNotes(key, inNested, inVariable, isDotnet)...)
			}
		}
	}
	return limitMessages(notes)
}

// overrideNotes explains why the two merges give a key different values, and how to make them agree.
func (ls layers) overrideNotes(key string, inNested, inVariable layerValue, isDotnet bool) []string {
	override, where := inNested, "in nested output, but not in variables"
	if inVariable.layer > inNested.layer {
		override, where = inVariable, "in variables, but not in nested output"
		if !isDotnet { // which ignores letter case
			where += " other than .NET's"
		}
	}
	base := ls[inNested.order[0]]
	if _, isExact := base.Entries[override.key]; isExact { // as with http_proxy beside HTTP_PROXY
		return nil
	}

	advice := "delete it, and set " + key
	hasLevels := func(key string) bool { return strings.Contains(dotnetID(key), "/") }
	if !hasLevels(key) && hasLevels(override.key) { // the name of a variable is not nested
		advice = fmt.Sprintf("in %s, delete %s, and set %s", base.ns, key, override.key)
	}
	return []string{fmt.Sprintf("%s: %s overrides %s %s; %s", ls[override.layer].ns, override.key, key, where, advice)}
}

// respelledKeys returns the keys whose setting the layers spell in several ways.
func (ls layers) respelledKeys() map[string]bool {
	all := map[string]typedValue{}
	for _, l := range ls {
		maps.Copy(all, l.Entries)
	}
	isRespelled := map[string]bool{}
	for _, keys := range groupKeys(all, nestedName) {
		if len(keys) == 1 {
			continue
		}
		for _, key := range keys {
			isRespelled[key] = true
		}
	}
	return isRespelled
}

// earliestSpellings returns, for each variable name, the merged key that the earliest layer has added.
func (m *merger) earliestSpellings() (earliest []string) {
	for _, keys := range groupKeys(m.values, envName) {
		key := slices.MinFunc(keys, func(a, b string) int { return slices.Compare(m.values[a].order, m.values[b].order) })
		if !m.values[key].isField {
			earliest = append(earliest, key)
		}
	}
	slices.Sort(earliest)
	return earliest
}

// dotnetNotes suggests -env dotnet if .NET would ignore the variable of a nested key.
func (ls layers) dotnetNotes(command []string) []string {
	if len(command) == 0 || ls[0].delivery.needsKeys() {
		return nil
	}
	if strings.TrimSuffix(strings.ToLower(filepath.Base(command[0])), ".exe") != "dotnet" {
		return nil
	}
	for _, l := range ls {
		for _, key := range slices.Sorted(maps.Keys(l.Entries)) {
			if dotnetKey(key) != key && l.suppliesKey(key) {
				return []string{fmt.Sprintf(".NET does not read %s as %s; add -env dotnet to pass nested settings", envName(key), key)}
			}
		}
	}
	return nil
}
