// confman apply makes namespaces what files say, above all those of a repository in Git. Each file NS.env is a whole namespace, without the values of its
// secrets. All files are read and compared first. Then each namespace changes at once, if nobody has changed it meanwhile.

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// applyCmd is "confman apply".
type applyCmd struct {
	*cli
	dryRun      bool // dry run
	allowDelete bool // allow deletions that look like a truncated file
}

func (c *applyCmd) register(f *flag.FlagSet) {
	f.BoolVar(&c.dryRun, "n", false, "dry run: change nothing, and exit with 1 if anything differs")
	f.BoolVar(&c.allowDelete, "delete", false, "with -y, delete omitted keys even if a file looks truncated")
}

func (c *applyCmd) check(args []string) error {
	c.diffExitCodes = c.dryRun
	for _, name := range args {
		if name == "-" {
			return errors.New("cannot apply standard input, because the file name selects the namespace")
		}
		if !fileExists(name) {
			return fmt.Errorf(`%s: no such file; create one with "confman get NAMESPACE -hide -o FILE"`, name)
		}
	}
	return nil
}

// A namespaceFile is what a file says that a namespace holds.
type namespaceFile struct {
	name            string
	ns              string
	settings        []setting
	notes           []string // about what other programs read in another way
	endsWithNewline bool     // of its last line, which a file that was cut off hardly has
}

// run makes namespaces what files say.
func (c *applyCmd) run(ctx context.Context, args []string) error {
	files, err := readNamespaceFiles(args)
	if err != nil {
		return err
	}

	var rules, others, all []plan
	var faults []error
	for _, f := range files {
		there, version, err := c.fetchSettings(ctx, f.ns)
		if err != nil {
			return fmt.Errorf("%s: %w", f.ns, err)
		}
		d, err := f.compare(there)
		if err != nil {
			faults = append(faults, err)
			continue
		}
		d.version = version
		all = append(all, d)
		switch {
		case len(d.differences) == 0:
		case d.holdsRules():
			rules = append(rules, d)
		default:
			others = append(others, d)
		}
	}
	if faults != nil {
		return errors.Join(faults...)
	}

	reverts, err := c.listPendingReverts(ctx)
	if err != nil {
		return err
	}
	for _, r := range reverts {
		for _, d := range all {
			isSaid := !c.dryRun && len(d.differences) > 0 // by the node, when it gets them
			if d.ns == r.Namespace && !isSaid && !slices.ContainsFunc(d.differences, func(of difference) bool { return slices.Contains(r.Keys, of.Key) }) {
				warnf("%s: %s is like this only until %s, when change %d takes itself back; confman keep %d keeps it",
					r.Namespace, r.keyList(), r.localTime(), r.Revision, r.Revision)
			}
		}
	}
	todo := slices.Concat(rules, others) // in this order, because other values may need the new rules
	for _, d := range todo {
		printNotes(d.notes)
		fmt.Print(sanitize(d.format()))
		programs, _ := c.programsBeforeChange(ctx, d.ns)
		printRestarts(programs)
		d.warnPlaintextPasswords()
		if before, now := d.existing[recipientsKey], d.desired[recipientsKey]; before != "" {
			warnRecipientChange(d.ns, before, now)
		}
	}
	if len(todo) > 0 {
		if err := c.checkRules(ctx, todo); err != nil {
			return fmt.Errorf("%w\nnothing was changed", err)
		}
	}
	if c.dryRun {
		for _, d := range todo {
			if err := d.checkSecrets(); err != nil {
				warnf("%v", err)
			}
			if err := d.checkTruncation(); err != nil && !c.allowDelete {
				warnf("apply -y refuses this: %v", err)
			}
		}
		if len(todo) > 0 {
			return exitStatus(1)
		}
		return nil
	}
	if len(todo) == 0 {
		fmt.Println("nothing to change")
		return nil
	}
	return c.applyAll(ctx, todo)
}

// applyAll asks, and then changes one namespace after the other.
func (c *applyCmd) applyAll(ctx context.Context, todo []plan) error {
	var names []string
	var faults []error
	for _, d := range todo {
		names = append(names, d.ns)
		faults = append(faults, d.checkSecrets())
		if c.yes && !c.allowDelete {
			faults = append(faults, d.checkTruncation())
		}
	}
	if err := errors.Join(faults...); err != nil {
		return fmt.Errorf("%w\nnothing was changed", err)
	}

	c.warnIfAmbiguous()
	if err := c.confirm("change " + strings.Join(names, ", ") + " like this?"); err != nil {
		return err
	}
	for i, d := range todo {
		err := c.applyPlan(ctx, d)
		if err != nil && i == 0 {
			return fmt.Errorf("%w\nno namespace was changed before; call confman apply again", err)
		}
		if err != nil {
			return fmt.Errorf("%w\nchanged before: %s; not yet: %s; call confman apply again", err, strings.Join(names[:i], ", "), strings.Join(names[i:], ", "))
		}
	}
	return nil
}

// applyPlan changes a namespace, if nobody has changed it since it was compared.
func (c *applyCmd) applyPlan(ctx context.Context, d plan) error {
	done, err := c.submit(ctx, d.request())
	if errors.Is(err, errPrecondition) {
		return fmt.Errorf("somebody has changed %s meanwhile, so it stays as it is", d.ns)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", d.ns, err)
	}
	printNotes(done.Notes)
	done.Notes = nil
	fmt.Print(d.ns + ": ")
	c.printResult(done)
	return nil
}

// readNamespaceFiles reads the files that are named, and those of directories. The error names all that is wrong with them.
func readNamespaceFiles(paths []string) (files []namespaceFile, err error) {
	var names []string
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			return nil, err
		}
		if !info.IsDir() {
			names = append(names, path)
			continue
		}
		found, err := listEnvFiles(path)
		if err != nil {
			return nil, err
		}
		if found == nil {
			return nil, fmt.Errorf("%s has no file NS.env; confman get NS -hide -o %s writes the first one", path, filepath.Join(path, "NS.env"))
		}
		names = append(names, found...)
	}

	var faults []error
	fileOf := map[string]string{} // by namespace
	for _, name := range names {
		f, err := readNamespaceFile(name)
		if err != nil {
			faults = append(faults, err)
			continue
		}
		if other, isTwice := fileOf[f.ns]; isTwice {
			faults = append(faults, fmt.Errorf("%s and %s are both for %s", other, name, f.ns))
		}
		fileOf[f.ns] = name
		files = append(files, f)
	}
	return files, errors.Join(faults...)
}

// listEnvFiles returns the files of a directory that are for namespaces. It names directories in it that have some, too.
func listEnvFiles(dir string) (names []string, err error) {
	if strings.Contains(dir, "..") { // filepath.Join would drop "link/.." without following the link
		if dir, err = filepath.EvalSymlinks(dir); err != nil {
			return nil, err
		}
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		name := filepath.Join(dir, e.Name())
		isHidden := strings.HasPrefix(e.Name(), ".")
		switch {
		case isHidden:
		case e.IsDir():
			below, _ := os.ReadDir(name)
			if slices.ContainsFunc(below, func(e os.DirEntry) bool { return filepath.Ext(e.Name()) == ".env" }) {
				warnf("%s is a directory of its own, and was passed over; name it to apply it, too", name)
			}
		case filepath.Ext(name) == ".env":
			names = append(names, name)
		}
	}
	return names, nil
}

// readNamespaceFile reads a file whose name says which namespace it is for.
func readNamespaceFile(name string) (f namespaceFile, err error) {
	ns, isEnv := strings.CutSuffix(filepath.Base(name), ".env")
	if !isEnv || !validNamespace(ns) {
		return f, fmt.Errorf("%s does not say which namespace it is for; call it NS.env, such as shop.env", name)
	}
	b, err := readInputFile(name)
	if err != nil {
		return f, err
	}
	return parseNamespaceFile(name, ns, b)
}

func parseNamespaceFile(name, ns string, b []byte) (f namespaceFile, err error) {
	text := normalizeText(b)
	f = namespaceFile{name: name, ns: ns, endsWithNewline: text == "" || strings.HasSuffix(text, "\n")}
	inFile := func(sentences string) string {
		return name + ": " + strings.ReplaceAll(sentences, "\n", "\n"+name+": ")
	}
	settings, notes, err := parseEnvFile(b)
	if err != nil {
		return f, errors.New(inFile(asProblem(err).detail))
	}
	for _, note := range notes {
		f.notes = append(f.notes, inFile(note))
	}

	values := map[string]string{}
	for i, s := range settings {
		if s.name == recipientsKey {
			settings[i].value = strings.Join(splitRecipients(s.value), " ")
		}
		values[s.name] = s.value
	}
	if err := checkRecipients(values); err != nil {
		return f, errors.New(inFile(err.Error()))
	}
	f.settings = settings
	return f, nil
}

// fetchSettings returns the settings of a namespace by key. A missing namespace has none.
func (c *cli) fetchSettings(ctx context.Context, ns string) (map[string]string, namespaceVersion, error) {
	data, err := c.getSettings(ctx, reference{ns: ns}, readFormat{asMap: true})
	if isNotFound(err) {
		return nil, data.version, nil
	}
	if err != nil {
		return nil, data.version, err
	}
	values, err := data.values()
	return values, data.version, err
}

// A plan is what differs between a file and its namespace.
type plan struct {
	namespaceFile
	existing       map[string]string // what the namespace holds, by key
	version        namespaceVersion  // at which it was read
	differences    []difference
	missingSecrets []string          // secrets that there must be, and are not there
	deleted        []string          // keys
	desired        map[string]string // what the namespace is to hold, by key
}

// compare says what must change so that a namespace holds what the file says. The names in it mean keys as they do for nodes, see settingChanges.
func (f namespaceFile) compare(there map[string]string) (d plan, err error) {
	keys := newKeySet(maps.Keys(there))
	if err := keys.names.check(); err != nil {
		return d, fmt.Errorf("%s: %s", f.ns, asProblem(err).detail)
	}
	d = plan{namespaceFile: f, existing: there, desired: map[string]string{}}

	settingOf := map[string]setting{} // by key
	var refused []string
	var changes []change
	for _, s := range f.settings {
		key, err := keys.resolve(s.name)
		if err != nil {
			return d, err
		}
		if other, isTwice := settingOf[key]; isTwice {
			if other.value != s.value {
				return d, fmt.Errorf("%s: %s and %s both mean the key %s; remove one", f.name, other.name, s.name, key)
			}
			continue
		}
		settingOf[key] = s

		was, isThere := there[key]
		value := s.value
		isSecret := isEncrypted(was)
		switch {
		case value == redactedValue && isSecret:
			value = was
		case value == redactedValue:
			d.missingSecrets = append(d.missingSecrets, key)
		case value != was && (isSecret || isEncrypted(value)):
			refused = append(refused, s.name)
		}
		d.desired[key] = value
		if isThere && value == was {
			continue
		}
		change := change{Key: key, Value: &value}
		changes = append(changes, change)
	}
	if refused != nil {
		return d, fmt.Errorf("%s: no file gives a secret its value, but this one does: %s; write %s=%s, and confman set %s -secret %s sets it",
			f.name, strings.Join(refused, ", "), refused[0], redactedValue, f.ns, refused[0])
	}

	for _, key := range slices.Sorted(maps.Keys(there)) {
		if _, isNamed := settingOf[key]; isNamed {
			continue
		}
		// Beside HTTP_PROXY, http_proxy is in no text, and goes only with it.
		shown := keys.names.keys[envName(key)]
		_, isShownNamed := settingOf[shown]
		staysWithOther := shown != key && (isShownNamed || isEncrypted(there[shown]))
		if isEncrypted(there[key]) || key == recipientsKey || staysWithOther {
			d.desired[key] = there[key]
			continue
		}
		d.deleted = append(d.deleted, key)
		changes = append(changes, change{Key: key})
	}
	if err := keys.names.checkAfter(keys.exists, changes); err != nil {
		return d, fmt.Errorf("%s: %s", f.name, asProblem(err).detail)
	}
	slices.SortFunc(changes, func(a, b change) int { return cmp.Compare(a.Key, b.Key) })
	for _, ch := range changes {
		d.differences = append(d.differences, diffKey(ch.Key, there, d.desired))
	}
	return d, nil
}

// holdsRules reports whether the namespace holds rules for others, or is to hold some.
func (d plan) holdsRules() bool {
	_, hasRules := d.existing[rulesKey]
	_, getsRules := d.desired[rulesKey]
	return hasRules || getsRules
}

// format shows the differences to people, and to the log of a pipeline: without passwords.
func (d plan) format() string {
	text := d.ns + ":\n"
	if len(d.existing) == 0 {
		text = d.ns + ", which has no settings yet:\n"
	}
	return text + formatDiff(d.differences, true)
}

// warnPlaintextPasswords names new values that look like passwords, which everybody reads who can read the file.
func (d plan) warnPlaintextPasswords() {
	if d.holdsRules() { // what a password must look like is none
		return
	}
	var names []string
	for _, of := range d.differences {
		isOpen := of.To != nil && of.To.Value != redactedValue
		if isOpen && looksLikePassword(of.Key, of.To.Value) {
			names = append(names, of.Key)
		}
	}
	if names != nil {
		warnf("%s holds what looks like passwords: %s; confman set %s -secret %s encrypts one, and then the file says %s=%s",
			d.name, strings.Join(names, ", "), d.ns, names[0], names[0], redactedValue)
	}
}

// checkSecrets returns which secrets are missing.
func (d plan) checkSecrets() error {
	if d.missingSecrets == nil {
		return nil
	}
	return fmt.Errorf("%s has no such secrets yet: %s; confman set %s -secret %s makes one", d.ns, strings.Join(d.missingSecrets, ", "), d.ns, d.missingSecrets[0])
}

// checkTruncation returns why a file may have lost its end, so that what it leaves out must not be deleted unseen.
func (d plan) checkTruncation() error {
	deletes := len(d.deleted)
	if deletes == 0 {
		return nil
	}
	if !d.endsWithNewline {
		return fmt.Errorf("%s may have been cut off, because its last line has no end, and it leaves out %s; end the line, or delete them with -delete",
			d.name, truncate(strings.Join(d.deleted, ", "), 200))
	}

	ordinary := 0 // settings that a file can delete
	for key, value := range d.existing {
		if !isEncrypted(value) && key != recipientsKey {
			ordinary++
		}
	}
	isOneOfTwo := deletes == 1 && ordinary == 2
	if 2*deletes < ordinary || isOneOfTwo {
		return nil
	}
	return fmt.Errorf("%s may have been cut off, because it leaves out %d of the %d settings of %s; -delete deletes them", d.name, deletes, ordinary, d.ns)
}

// request is the one that changes the namespace. A list without any key would be refused as a mistake, so what only deletes names the keys.
func (d plan) request() writeRequest {
	if len(d.deleted) == len(d.differences) {
		return writeRequest{ns: d.ns, patch: deletions(d.deleted), ifMatch: &d.version}
	}
	return writeRequest{ns: d.ns, replace: true, values: d.desired, ifMatch: &d.version}
}

// The rules that hold for what files say. A merge request shows with them that a value would be refused, although its key may only read. They are those that
// the servers have, and in their place those of the files.

// checkRules returns which changes break a rule, as far as the rules may be read.
func (c *applyCmd) checkRules(ctx context.Context, todo []plan) error {
	holding := map[string]map[string]string{} // the settings of the namespaces that hold rules
	for e, err := range c.searchEntries(ctx, rulesKey, preferLinearizable) {
		if err == nil && e.Key == rulesKey {
			holding[e.Namespace], _, err = c.fetchSettings(ctx, e.Namespace)
		}
		if err != nil {
			return err
		}
	}
	for _, d := range todo {
		if d.holdsRules() {
			holding[d.ns] = d.desired
		}
	}

	var sets []*ruleSet
	for _, ns := range slices.Sorted(maps.Keys(holding)) {
		if _, hasRules := holding[ns][rulesKey]; !hasRules { // the file removes them
			delete(holding, ns)
			continue
		}
		set := &ruleSet{ns: ns, byName: map[string][]string{}}
		for key, value := range holding[ns] {
			set.add(key, value)
		}
		sets = append(sets, set)
	}
	var faults []error
	for _, d := range todo {
		broken := d.violations(sets)
		if _, hasRules := holding[d.ns]; hasRules {
			broken = d.invalidRules()
		}
		if broken != nil {
			faults = append(faults, fmt.Errorf("%s: %s", d.name, strings.Join(broken, "\n"+d.name+": ")))
		}
	}
	return errors.Join(faults...)
}

// violations says which rules the new values of a namespace break.
func (d plan) violations(sets []*ruleSet) (faults []string) {
	compile := func(text string) *rule {
		r, _ := parseRule(text) // what is none fits nothing, as for the servers
		return r
	}
	for _, of := range d.differences {
		for _, set := range sets {
			isChecked := of.To != nil && of.To.Value != redactedValue && set.targets.match(d.ns)
			if !isChecked {
				continue
			}
			if text, isBroken := set.violatedRule(of.Key, of.To.Value, compile); isBroken {
				faults = append(faults, set.violationMessage(of.Key, text))
			}
		}
	}
	return faults
}

// invalidRules says which new values of a namespace of rules are none.
func (d plan) invalidRules() (faults []string) {
	for _, of := range d.differences {
		if of.To == nil || !isRule(of.Key) {
			continue
		}
		if _, err := parseRule(of.To.Value); err != nil {
			faults = append(faults, of.Key+" "+err.Error())
		}
	}
	return faults
}
