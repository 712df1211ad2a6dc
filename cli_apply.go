// The apply command, which makes namespaces match files, typically from a Git repository (GitOps).
// Each file NAMESPACE.env describes a whole namespace, apart from the values of its secrets. All
// files are read and compared first. Each namespace is then updated atomically, with a
// compare-and-swap.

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

// A namespaceFile is the parsed desired state of a namespace.
type namespaceFile struct {
	name            string
	ns              string
	settings        []setting
	notes           []string // the parser's warnings about ambiguous syntax
	endsWithNewline bool     // rarely true of a truncated file
}

func (c *applyCmd) run(ctx context.Context, args []string) error {
	files, err := readNamespaceFiles(args)
	if err != nil {
		return err
	}
	plans, err := c.makePlans(ctx, files)
	if err != nil {
		return err
	}
	if err := c.warnScheduledReverts(ctx, plans); err != nil {
		return err
	}

	// Rules go first, because the other changes may be valid only under the new rules.
	var rules, others []plan
	for _, p := range plans {
		switch {
		case len(p.differences) == 0:
		case p.holdsRules():
			rules = append(rules, p)
		default:
			others = append(others, p)
		}
	}
	pending := slices.Concat(rules, others)
	if len(pending) == 0 {
		if !c.dryRun {
			fmt.Println("nothing to change")
		}
		return nil
	}

	for _, p := range pending {
		c.printPlan(ctx, p)
	}
	if err := c.checkRules(ctx, pending); err != nil {
		return fmt.Errorf("%w\nnothing was changed", err)
	}
	if !c.dryRun {
		return c.applyAll(ctx, pending)
	}
	for _, p := range pending {
		if err := p.checkSecrets(); err != nil {
			warnf("%v", err)
		}
		if err := p.checkTruncation(); err != nil && !c.allowDelete {
			warnf("apply -y would fail: %v", err)
		}
	}
	return exitStatus(1)
}

// makePlans compares each file with its namespace. It reports the errors of all files together.
func (c *applyCmd) makePlans(ctx context.Context, files []namespaceFile) (plans []plan, err error) {
	var errs []error
	for _, f := range files {
		existing, version, err := c.fetchSettings(ctx, f.ns)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.ns, err)
		}
		p, err := f.compare(existing)
		p.version = version
		plans, errs = append(plans, p), append(errs, err)
	}
	return plans, errors.Join(errs...)
}

// warnScheduledReverts warns about settings that match their file only until a scheduled revert.
func (c *applyCmd) warnScheduledReverts(ctx context.Context, plans []plan) error {
	reverts, err := c.listPendingReverts(ctx)
	for _, r := range reverts {
		affected := func(d difference) bool { return slices.Contains(r.Keys, d.Key) }
		for _, p := range plans {
			serverWarns := !c.dryRun && len(p.differences) > 0 // in its response to the write
			if p.ns == r.Namespace && !serverWarns && !slices.ContainsFunc(p.differences, affected) {
				warnf("%s: %s", p.ns, revertNote(r.keyList(), r.localTime(), r.Revision))
			}
		}
	}
	return err
}

// printPlan prints a plan's diff and warnings. It hides passwords, because CI logs the output.
func (c *applyCmd) printPlan(ctx context.Context, p plan) {
	printNotes(p.notes)
	heading := p.ns
	if len(p.existing) == 0 {
		heading += ", which has no settings yet"
	}
	fmt.Fprintf(safeStdout, "%s:\n%s", heading, formatDiff(p.differences, true))
	programs, _ := c.programsBeforeChange(ctx, p.ns)
	printRestarts(programs)
	p.warnPlaintextPasswords()
	if old := p.existing[recipientsKey]; old != "" {
		warnRecipientChange(p.ns, old, p.desired[recipientsKey])
	}
}

// applyAll asks for confirmation and then applies the plans in order, stopping at the first error.
func (c *applyCmd) applyAll(ctx context.Context, plans []plan) error {
	var names []string
	var errs []error
	for _, p := range plans {
		names = append(names, p.ns)
		errs = append(errs, p.checkSecrets())
		if c.yes && !c.allowDelete {
			errs = append(errs, p.checkTruncation())
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w\nnothing was changed", err)
	}

	if err := c.confirmChanges(strings.Join(names, ", "), ""); err != nil {
		return err
	}
	for i, p := range plans {
		if err := c.applyPlan(ctx, p); err != nil {
			applied := cmp.Or(strings.Join(names[:i], ", "), "none")
			return fmt.Errorf("%w\napplied: %s; remaining: %s; run \"confman apply\" again",
				err, applied, strings.Join(names[i:], ", "))
		}
	}
	return nil
}

// applyPlan updates a namespace, unless it has changed since the plan was made.
func (c *applyCmd) applyPlan(ctx context.Context, p plan) error {
	result, err := c.submit(ctx, p.request())
	if errors.Is(err, errPrecondition) {
		return fmt.Errorf("%s was modified concurrently, so it was not updated", p.ns)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", p.ns, err)
	}
	printNotes(result.Notes)
	result.Notes = nil
	fmt.Print(p.ns + ": ")
	c.printResult(result)
	return nil
}

// readNamespaceFiles reads the given files and the .env files in the given directories. It reports
// the errors of all files together.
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
			return nil, fmt.Errorf(`%s has no .env files; create one with "confman get NAMESPACE -hide -o %s"`,
				path, filepath.Join(path, "NAMESPACE.env"))
		}
		names = append(names, found...)
	}

	var errs []error
	seen := map[string]string{} // namespace to file name
	for _, name := range names {
		f, err := readNamespaceFile(name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if other, dup := seen[f.ns]; dup {
			errs = append(errs, fmt.Errorf("%s and %s both describe %s", other, name, f.ns))
		}
		seen[f.ns] = name
		files = append(files, f)
	}
	return files, errors.Join(errs...)
}

// listEnvFiles returns the .env files in dir. It does not recurse, but warns about subdirectories
// that contain some.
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
		switch {
		case strings.HasPrefix(e.Name(), "."):
		case e.IsDir():
			children, _ := os.ReadDir(name)
			if slices.ContainsFunc(children, func(e os.DirEntry) bool { return filepath.Ext(e.Name()) == ".env" }) {
				warnf("skipping subdirectory %s; pass it as an argument to apply it", name)
			}
		case filepath.Ext(name) == ".env":
			names = append(names, name)
		}
	}
	return names, nil
}

// readNamespaceFile reads a file named NAMESPACE.env.
func readNamespaceFile(name string) (f namespaceFile, err error) {
	ns, isEnv := strings.CutSuffix(filepath.Base(name), ".env")
	if !isEnv || !validNamespace(ns) {
		return f, fmt.Errorf("cannot derive a namespace from %s; name the file NAMESPACE.env", name)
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
	settings, notes, err := parseEnvFile(b)
	if err != nil {
		return f, errors.New(prefixLines(name, asProblem(err).detail))
	}
	for _, note := range notes {
		f.notes = append(f.notes, prefixLines(name, note))
	}

	values := map[string]string{}
	for i, s := range settings {
		if s.name == recipientsKey {
			settings[i].value = strings.Join(splitRecipients(s.value), " ")
		}
		values[s.name] = s.value
	}
	if err := checkRecipients(values); err != nil {
		return f, errors.New(prefixLines(name, err.Error()))
	}
	f.settings = settings
	return f, nil
}

// prefixLines prefixes each line of a message with a file name.
func prefixLines(file, message string) string {
	return file + ": " + strings.ReplaceAll(message, "\n", "\n"+file+": ")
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

// A plan is the set of changes that makes a namespace match its file.
type plan struct {
	namespaceFile
	existing       map[string]string // current settings, by key
	version        namespaceVersion  // of existing
	differences    []difference
	missingSecrets []string          // placeholders in the file that match no stored secret
	deleted        []string          // keys
	desired        map[string]string // settings after the change, by key
}

// compare returns the plan that turns existing into the file's settings. It must resolve names to
// keys exactly as the server does; see settingChanges.
func (f namespaceFile) compare(existing map[string]string) (p plan, err error) {
	keys := newKeySet(maps.Keys(existing))
	if err := keys.names.check(); err != nil {
		return p, fmt.Errorf("%s: %s", f.ns, asProblem(err).detail)
	}
	p = plan{namespaceFile: f, existing: existing, desired: map[string]string{}}

	byKey := map[string]setting{}
	var secretValues []string
	var changes []change
	for _, s := range f.settings {
		key, err := keys.resolve(s.name)
		if err != nil {
			return p, err
		}
		if other, dup := byKey[key]; dup {
			if other.value != s.value {
				return p, fmt.Errorf("%s: %s and %s both refer to the key %s; remove one", f.name, other.name, s.name, key)
			}
			continue
		}
		byKey[key] = s

		old, exists := existing[key]
		value := s.value
		isSecret := isEncrypted(old)
		switch {
		case value == redactedValue && isSecret:
			value = old
		case value == redactedValue:
			p.missingSecrets = append(p.missingSecrets, key)
		case value != old && (isSecret || isEncrypted(value)):
			secretValues = append(secretValues, s.name)
		}
		p.desired[key] = value
		if !exists || value != old {
			changes = append(changes, change{Key: key, Value: &value})
		}
	}
	if secretValues != nil {
		return p, fmt.Errorf(`%s: a file cannot set secrets: %s; write %s=%s and run "confman set %s -secret %[3]s"`,
			f.name, strings.Join(secretValues, ", "), secretValues[0], redactedValue, f.ns)
	}

	for _, key := range slices.Sorted(maps.Keys(existing)) {
		if _, inFile := byKey[key]; inFile {
			continue
		}
		// If both exist, HTTP_PROXY hides http_proxy from files, so the two are deleted together.
		visible := keys.names.keys[envName(key)]
		_, visibleInFile := byKey[visible]
		shadowed := visible != key && (visibleInFile || isEncrypted(existing[visible]))
		if isEncrypted(existing[key]) || key == recipientsKey || shadowed {
			p.desired[key] = existing[key]
			continue
		}
		p.deleted = append(p.deleted, key)
		changes = append(changes, change{Key: key})
	}
	if err := keys.names.checkAfter(keys.exists, changes); err != nil {
		return p, fmt.Errorf("%s: %s", f.name, asProblem(err).detail)
	}
	slices.SortFunc(changes, func(a, b change) int { return cmp.Compare(a.Key, b.Key) })
	for _, ch := range changes {
		p.differences = append(p.differences, diffKey(ch.Key, existing, p.desired))
	}
	return p, nil
}

// holdsRules reports whether the namespace holds validation rules, before or after the change.
func (p plan) holdsRules() bool {
	_, hasRules := p.existing[rulesKey]
	_, willHaveRules := p.desired[rulesKey]
	return hasRules || willHaveRules
}

// warnPlaintextPasswords warns about new values that look like passwords, because anyone with
// access to the file can read them.
func (p plan) warnPlaintextPasswords() {
	if p.holdsRules() { // a rule for a password is not a password
		return
	}
	var names []string
	for _, d := range p.differences {
		if d.To != nil && d.To.Value != redactedValue && looksLikePassword(d.Key, d.To.Value) {
			names = append(names, d.Key)
		}
	}
	if names != nil {
		warnf(`%s seems to contain passwords: %s; run "confman set %s -secret %s" and write %[4]s=%[5]s in the file`,
			p.name, strings.Join(names, ", "), p.ns, names[0], redactedValue)
	}
}

// checkSecrets returns an error if the file has placeholders for secrets that do not exist.
func (p plan) checkSecrets() error {
	if p.missingSecrets == nil {
		return nil
	}
	return fmt.Errorf(`missing secrets in %s: %s; run "confman set %[1]s -secret %[3]s"`,
		p.ns, strings.Join(p.missingSecrets, ", "), p.missingSecrets[0])
}

// checkTruncation returns an error if the file looks truncated, in which case the keys that it
// omits must not be deleted without review.
func (p plan) checkTruncation() error {
	deleted := len(p.deleted)
	if deleted == 0 {
		return nil
	}
	if !p.endsWithNewline {
		return fmt.Errorf("%s may be truncated: it has no final newline and omits %s; add the newline or use -delete",
			p.name, truncate(strings.Join(p.deleted, ", "), 200))
	}

	deletable := 0
	for key, value := range p.existing {
		if !isEncrypted(value) && key != recipientsKey {
			deletable++
		}
	}
	isOneOfTwo := deleted == 1 && deletable == 2
	if 2*deleted < deletable || isOneOfTwo {
		return nil
	}
	return fmt.Errorf("%s may be truncated: it omits %d of the %d settings in %s; use -delete to delete them",
		p.name, deleted, deletable, p.ns)
}

// request returns the write that applies the plan. The server rejects a replacement with no keys,
// so a plan that only deletes is sent as a patch.
func (p plan) request() writeRequest {
	if len(p.deleted) == len(p.differences) {
		return writeRequest{ns: p.ns, patch: deletions(p.deleted), ifMatch: &p.version}
	}
	return writeRequest{ns: p.ns, replace: true, values: p.desired, ifMatch: &p.version}
}

// checkRules validates the plans against the rules that the API key can read, with rules in the
// files replacing the stored ones. This runs in the client so that CI can check a pull request with
// a read-only API key.
func (c *applyCmd) checkRules(ctx context.Context, plans []plan) error {
	ruleNamespaces := map[string]map[string]string{} // settings by namespace
	for e, err := range c.searchEntries(ctx, rulesKey, preferLinearizable) {
		if err == nil && e.Key == rulesKey {
			ruleNamespaces[e.Namespace], _, err = c.fetchSettings(ctx, e.Namespace)
		}
		if err != nil {
			return err
		}
	}
	for _, p := range plans {
		if p.holdsRules() {
			ruleNamespaces[p.ns] = p.desired
		}
	}

	var sets []*ruleSet
	for _, ns := range slices.Sorted(maps.Keys(ruleNamespaces)) {
		if _, hasRules := ruleNamespaces[ns][rulesKey]; !hasRules { // the file removes them
			delete(ruleNamespaces, ns)
			continue
		}
		set := &ruleSet{ns: ns, byName: map[string][]string{}}
		for key, value := range ruleNamespaces[ns] {
			set.add(key, value)
		}
		sets = append(sets, set)
	}
	var errs []error
	for _, p := range plans {
		problems := p.violations(sets)
		if _, hasRules := ruleNamespaces[p.ns]; hasRules {
			problems = p.invalidRules()
		}
		if problems != nil {
			errs = append(errs, errors.New(prefixLines(p.name, strings.Join(problems, "\n"))))
		}
	}
	return errors.Join(errs...)
}

// violations returns a message for each new value that violates a rule.
func (p plan) violations(sets []*ruleSet) (messages []string) {
	compile := func(text string) *rule {
		r, _ := parseRule(text) // as on the server, an invalid rule matches nothing
		return r
	}
	for _, d := range p.differences {
		for _, set := range sets {
			if d.To == nil || d.To.Value == redactedValue || !set.targets.match(p.ns) {
				continue
			}
			if text, violated := set.violatedRule(d.Key, d.To.Value, compile); violated {
				messages = append(messages, set.violationMessage(d.Key, text))
			}
		}
	}
	return messages
}

// invalidRules returns a message for each new rule that does not parse.
func (p plan) invalidRules() (messages []string) {
	for _, d := range p.differences {
		if d.To == nil || !isRule(d.Key) {
			continue
		}
		if _, err := parseRule(d.To.Value); err != nil {
			messages = append(messages, d.Key+" "+err.Error())
		}
	}
	return messages
}
