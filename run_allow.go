// The -allow flag of run and get, which limits the variables that a layer may supply. Without it,
// anyone who can write a layer can run code in the application.

package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// layerLimits is the value of -allow: the allowlist of each limited namespace.
type layerLimits map[string]allowlist

// An allowlist holds names and wildcard patterns. A nil allowlist allows everything.
type allowlist []string

func (limits *layerLimits) register(f *flag.FlagSet) {
	f.Func("allow", "take only these names, and no secrets, from a layer: `NS=A,B_*`; repeatable", limits.add)
}

// add parses one use of the flag.
func (limits *layerLimits) add(text string) error {
	ns, names, ok := strings.Cut(text, "=")
	if !ok || !validNamespace(ns) {
		return errors.New("expected a namespace and names, such as 'shop-texts=HOURS,TEXT_*'")
	}
	if *limits == nil {
		*limits = layerLimits{}
	}
	for name := range strings.SplitSeq(names, ",") {
		name = strings.TrimSpace(name)
		if strings.Contains(name, "=") {
			return errors.New("repeat -allow for each namespace")
		}
		if !isID(strings.ReplaceAll(strings.Replace(name, "*", "_", 1), "/", "_"), maxKeyBytes) {
			return fmt.Errorf("%q is not a name, or a pattern with one wildcard such as TEXT_*", truncate(name, 100))
		}
		(*limits)[ns] = append((*limits)[ns], name)
	}
	return nil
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
		// envName needs a first character, and must not see the wildcard.
		translated := envName("_" + prefix)[1:] + "*" + envName("_" + suffix)[1:]
		return matchWildcard(pattern, name) || matchWildcard(translated, name)
	})
}

// supplies reports whether the layer has a variable and may supply it.
func (l layer) supplies(name string) bool {
	value, ok := l.Values[name]
	return ok && (l.allowed == nil || l.allowed.allows(name) && !isEncrypted(value))
}

// supplied returns the variables that the layer may supply, with secrets still encrypted.
func (l layer) supplied() map[string]string {
	values := maps.Clone(l.Values)
	maps.DeleteFunc(values, func(name, _ string) bool { return !l.supplies(name) })
	return values
}

// limit applies an allowlist to a layer, and adds a note about the settings that it ignores. Values
// stays complete, because processes with different limits share the cache.
func (l *layer) limit(ref reference, allowed allowlist) {
	l.allowed = allowed
	var names, secrets []string
	for _, name := range slices.Sorted(maps.Keys(l.Values)) {
		switch {
		case l.supplies(name), name == recipientsKey:
		case allowed.allows(name):
			secrets = append(secrets, name)
		case l.Values[envName(name)] == l.Values[name] && envName(name) != name: // a key's second spelling
		default:
			names = append(names, name)
		}
	}
	if names != nil {
		l.notes = append(l.notes, fmt.Sprintf("%s: ignoring names that -allow does not list: %s", ref, shellJoin(names)))
	}
	if secrets != nil {
		l.notes = append(l.notes, fmt.Sprintf("%s: ignoring secrets, which -allow excludes: %s", ref, shellJoin(secrets)))
	}
}

// dropCollisions removes the keys that collide on a variable that is not allowed anyway, so that
// they cannot keep the application from starting.
func (a allowlist) dropCollisions(values map[string]string) {
	if a == nil {
		return
	}
	collisions := newKeySet(maps.Keys(values)).names.collisions
	maps.DeleteFunc(values, func(key, _ string) bool {
		_, collides := collisions[envName(key)]
		return collides && !a.allows(envName(key)) && !a.allows(key)
	})
}

// codeVariables are the well-known variables whose values can make a process execute code.
var codeVariables = strings.Fields(`
	BASH_ENV ENV ZDOTDIR PATH FPATH SHELL SHELLOPTS BASHOPTS PROMPT_COMMAND PROMPT PS0 PS1 PS2 PS4 MAILPATH
	BASHPID HISTCMD MAILCHECK OPTIND RANDOM SECONDS SRANDOM
	LD_* DYLD_* GCONV_PATH OPENSSL_CONF PAGER EDITOR VISUAL LESSOPEN SSH_ASKPASS
	GIT_SSH GIT_SSH_COMMAND GIT_ASKPASS GIT_EXTERNAL_DIFF GIT_CONFIG*
	NODE_OPTIONS NODE_PATH PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONWARNINGS PERL5OPT PERL5LIB PERLLIB RUBYOPT RUBYLIB
	JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS JAVA_OPTS CLASSPATH PHPRC PHP_INI_SCAN_DIR DOTNET_STARTUP_HOOKS`)

// runsCode reports whether a variable is in codeVariables. Bash evaluates whatever is assigned to
// one of its integer variables, such as RANDOM, including command substitutions.
func runsCode(name string) bool { return patterns(codeVariables).match(name) }

// warnRunsCode warns about variables that can execute code in whatever loads them from a file.
func warnRunsCode(variables map[string]string) {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		isStageName := name == "ENV" && isID(variables[name], 100) // as in ENV=production
		if runsCode(name) && !isStageName {
			names = append(names, name)
		}
	}
	if names != nil {
		warnf("these names can execute code in a shell or application that loads them: %s; use -allow to limit a layer",
			shellJoin(names))
	}
}
