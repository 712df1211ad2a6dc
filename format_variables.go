// This file turns keys into environment variables, and writes those as NAME=VALUE lines. Every
// command and route that does either comes through here; a naming holds what they do differently on
// purpose.

package main

import (
	"fmt"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// renamedVariableNotes warns about the names in a .env file that cannot be passed on as spelled.
func renamedVariableNotes(settings []setting) []string {
	var renamed []string
	for _, s := range settings {
		if !isShellVariable(s.name) && envName(s.name) != s.name {
			renamed = append(renamed, s.name+" as "+envName(s.name))
		}
	}
	if renamed == nil {
		return nil
	}
	return []string{"some names are not valid for variables, so variables and .env files will have " + joinKeys(renamed)}
}

// A naming selects the variables that stand for keys. By default a key has its envName, unless that
// would override a protected variable by accident, as path would PATH.
type naming struct {
	own bool // a key that is a valid name also appears as it is spelled

	// The variables are written back, as by "confman edit", and not loaded. No key is left out for
	// its name, because the write would delete it.
	roundTrip bool

	// A key that is a valid name appears only as it is spelled, as it did in the imported file. No
	// key may hide another.
	exported bool
}

// exportNaming is the naming of an exported .env file.
var exportNaming = naming{roundTrip: true, exported: true}

// names returns the key behind each variable, and notes about the keys that it leaves out.
func (n naming) names(keys iter.Seq[string]) (byName map[string]string, notes []string, clashes collisions) {
	sorted := slices.Sorted(keys) // for stable messages
	index := indexKeys(slices.Values(sorted))
	byName, clashes = map[string]string{}, index.collisions()
	for _, key := range sorted {
		name := envName(key)
		if n.exported && isShellVariable(key) {
			name = key
		}

		isRenamed := key != name
		wouldOverrideProtected := !n.roundTrip && isRenamed && isProtectedVariable(name)
		switch other, taken := byName[name]; {
		case n.exported && taken:
			clashes[name] = [2]string{other, key}
		case !n.exported && index.owner(name) != key:
		case wouldOverrideProtected:
			notes = append(notes, fmt.Sprintf("key %s does not override %s; to override it, rename the key to %[2]s", key, name))
		default:
			byName[name] = key
		}
		if n.own && isShellVariable(key) {
			byName[key] = key
		}
	}
	return byName, notes, clashes
}

// variables converts settings to variables. If keys collide on a name, it returns the other
// variables and a 409.
func (n naming) variables(values map[string]typedValue) (variables map[string]string, notes []string, err error) {
	keys, notes, clashes := n.names(maps.Keys(values))
	variables = map[string]string{}
	for name, key := range keys {
		variables[name] = values[key].text()
	}
	return variables, notes, clashes.check()
}

// omitNonASCII removes the variables whose names have other characters, and returns those names. A shell
// takes such a line for a command, and Kubernetes refuses such a key.
func omitNonASCII(variables map[string]string) (omitted []string) {
	for name := range variables {
		if !isASCII(name) {
			omitted = append(omitted, name)
			delete(variables, name)
		}
	}
	slices.Sort(omitted)
	return omitted
}

// omittedNotes reports the result of omitNonASCII.
func omittedNotes(names []string, advice string) []string {
	if names == nil {
		return nil
	}
	return []string{fmt.Sprintf("left out %s, because this output can have only ASCII names; %s", truncate(joinKeys(names), 1000), advice)}
}

// mayBeOmitted reports whether a .env file can lack a key, although it was written from the whole
// namespace. Such a file must not delete that key.
func mayBeOmitted(key string) bool { return !isASCII(envName(key)) }

// A layeredVariable is a variable that one or more layers supply.
type layeredVariable struct {
	value      string
	layer      int   // the last one, which wins
	overridden []int // the others, in order
}

// mergeByName merges the variables of layers.
func mergeByName(layers []map[string]string) map[string]layeredVariable {
	merged := map[string]layeredVariable{}
	for i, variables := range layers {
		mergeLayer(merged, i, variables)
	}
	return merged
}

// mergeLayer adds the variables of the next layer to merged.
func mergeLayer(merged map[string]layeredVariable, layer int, variables map[string]string) {
	for name, value := range variables {
		v := layeredVariable{value: value, layer: layer}
		if earlier, ok := merged[name]; ok {
			v.overridden = append(earlier.overridden, earlier.layer)
		}
		merged[name] = v
	}
}

// isProtectedVariable reports whether overriding a variable by accident would break most programs.
func isProtectedVariable(name string) bool {
	names := []string{"PATH", "HOME", "LANG", "USER", "SHELL", "PWD", "TMPDIR", "IFS"}
	return strings.HasPrefix(name, "LD_") || slices.Contains(names, name) || slices.Contains(systemVariables, name)
}

// shellSafe matches values that need no quoting. It excludes "=", because zsh expands =NAME to the
// path of a command.
var shellSafe = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-]*$`)

// shellArgs formats keys or names as the last arguments of a suggested command. It ends the flags if
// one starts with a dash: for the key -y, "confman rm NS -y" would delete the whole namespace.
func shellArgs(args ...string) string {
	var words []string
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		words = []string{"--"}
	}
	for _, arg := range args {
		words = append(words, shellWord(arg))
	}
	return strings.Join(words, " ")
}

// keyArgs formats keys for a suggested command. A list that is too long becomes a placeholder,
// because the command would do something else with only some of the keys, or with none.
func keyArgs(keys []string) string {
	const maxBytes = 2000
	args := shellArgs(keys...)
	if len(args) > maxBytes {
		return "KEY..."
	}
	return args
}

// shellPath formats a path as an argument of a suggested command, which cannot take it for a flag.
func shellPath(path string) string {
	if strings.HasPrefix(path, "-") {
		path = "./" + path
	}
	return shellWord(path)
}

// shellWord is shellQuote for an interactive shell, which expands ! between double quotes.
func shellWord(v string) string {
	if strings.Contains(v, "!") {
		return "'" + strings.ReplaceAll(v, "'", `'\''`) + "'"
	}
	return shellQuote(v)
}

// shellQuote quotes v so that a shell reads it literally and executes nothing.
func shellQuote(v string) string {
	switch {
	case shellSafe.MatchString(v):
		return v
	case !strings.Contains(v, "'") && !strings.HasSuffix(v, `\`):
		return "'" + v + "'"
	}
	return `"` + strings.NewReplacer(`"`, `\"`, `\`, `\\`, `$`, `\$`, "`", "\\`").Replace(v) + `"`
}

// envQuote quotes a value for a .env file. Several lines get double quotes if they need no escapes
// there, because phpdotenv rejects a file with a newline between single quotes.
func envQuote(v string) string {
	if strings.Contains(v, "\n") && !strings.ContainsAny(v, "\"\\$`") {
		return `"` + v + `"`
	}
	return shellQuote(v)
}

// maxEnvFileSize limits the size in bytes of a namespace rendered as text. The text is built in
// memory, and no process environment can be this large.
const maxEnvFileSize = 16 << 20

// maxPlainLine is the longest line, in bytes, that kubectl reads. It silently drops a longer line
// and everything after it.
const maxPlainLine = 64<<10 - 1

func formatEnvFile(vars map[string]string, plain bool) (string, error) {
	return formatVariables(vars, envQuote, plain)
}

// formatVariables renders variables as NAME=VALUE lines, which it quotes unless plain is set. It
// returns a 409 that lists the variables that cannot be written without quotes.
func formatVariables(vars map[string]string, quote func(string) string, plain bool) (string, error) {
	var text strings.Builder
	var multiline, tooLong []string
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		value := vars[name]
		switch {
		case !plain:
			value = quote(value)
		case strings.ContainsAny(value, "\r\n"):
			multiline = append(multiline, truncate(name, 100))
		case len(name)+len("=")+len(value) > maxPlainLine:
			tooLong = append(tooLong, truncate(name, 100))
		}
		text.WriteString(name + "=" + value + "\n")
	}
	if multiline != nil {
		return "", errConflict.quotef("plain output cannot hold multi-line values: %s; omit plain, or read them individually",
			truncate(strings.Join(multiline, ", "), 4000))
	}
	if tooLong != nil {
		return "", errConflict.quotef("plain output cannot hold lines over %d bytes: %s; omit plain, or read them individually",
			maxPlainLine, truncate(strings.Join(tooLong, ", "), 4000))
	}
	return text.String(), nil
}

// envFileNotes returns the warnings about variables that are written to a .env file. isParsed
// reports whether a dotenv library may read it.
func envFileNotes(variables map[string]string, isParsed bool) []string {
	var notes []string
	if note := runsCodeNote(variables); note != "" {
		notes = append(notes, note+"; use -allow to limit a layer")
	}
	if isParsed {
		notes = append(notes, misreadNote(variables))
	}
	return withoutStrings(notes, []string{""})
}

// namesWhere returns the sorted, comma-separated names of the variables whose values match.
func namesWhere(variables map[string]string, match func(value string) bool) string {
	names := slices.Sorted(maps.Keys(variables))
	names = slices.DeleteFunc(names, func(name string) bool { return !match(variables[name]) })
	return strings.Join(names, ", ")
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

// runsCodeNote warns about variables that can execute code in whatever loads them from a file.
func runsCodeNote(variables map[string]string) string {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		isStageName := name == "ENV" && isID(variables[name], 100) // as in ENV=production
		if runsCode(name) && !isStageName {
			names = append(names, name)
		}
	}
	if names == nil {
		return ""
	}
	return fmt.Sprintf("these names can execute code in a shell or application that loads them: %s",
		truncate(strings.Join(names, " "), 200))
}

// A dotenvParser is a library or tool that misreads some .env output. Shells and systemd read it
// correctly, but these disagree with them, and with each other, about backslashes and $ inside
// quotes. No syntax suits them all, so the CLI warns about the affected settings.
type dotenvParser struct {
	name string
	// misreads reports whether the parser gets this value or the next one wrong. quoted is the
	// value as printed.
	misreads func(value, quoted string) bool
}

// phpdotenv rejects or drops what it misreads. Unlike the others, it never takes part of a value for
// another setting.
const phpdotenv = "phpdotenv"

// dotenvExpand reads the .env files of Next.js and Vite. It expands the values that dotenv has parsed,
// so quotes do not stop it.
const dotenvExpand = "dotenv-expand"

var dotenvParsers = []dotenvParser{
	{"docker compose", func(value, quoted string) bool { return quoted[0] == '"' && strings.Contains(value, "`") }},
	{"dotenv", func(value, quoted string) bool {
		hasMisreadEscape := quoted[0] == '"' && strings.ContainsAny(value, "\"\\$`")
		return hasMisreadEscape || strings.Contains(value, "\r")
	}},
	{dotenvExpand, func(value, quoted string) bool {
		if strings.Contains(value, "\r") || strings.Contains(value, "$(") { // it runs even an escaped command
			return true
		}
		if quoted[0] == '"' { // each $ is escaped, and that is the one escape that it removes
			return strings.ContainsAny(value, "\"\\`")
		}
		return dotenvExpandPattern.MatchString(value)
	}},
	{"godotenv", func(value, quoted string) bool {
		endsWithEscape := quoted[0] == '"' && strings.ContainsAny(value[len(value)-1:], `"\`)
		return endsWithEscape || strings.Contains(value, "\r\n")
	}},
	{phpdotenv, misreadByPHP},
	{"python-dotenv", func(value, quoted string) bool {
		if strings.Contains(value, "\r") || braceVariablePattern.MatchString(value) {
			return true
		}
		if quoted[0] == '"' {
			return strings.ContainsAny(value, "$`") || strings.HasSuffix(value, `\`)
		}
		return quoted[0] == '\'' && strings.Contains(value, `\\`)
	}},
	{"viper", misreadByViper},
}

// dotenvExpandPattern matches what some version of dotenv-expand replaces: a variable, which in
// Next.js may start with a digit, or an escaped $.
var dotenvExpandPattern = regexp.MustCompile(`\$\{?\w|\$\{[^{}]+\}|\\\$`)

// braceVariablePattern matches what python-dotenv expands, even inside single quotes.
var braceVariablePattern = regexp.MustCompile(`\$\{[^}:]*(:-[^}]*)?\}`)

// misreadByPHP models how phpdotenv joins lines before it parses them: from any line with =" and no
// second double quote, up to a line with a closing one.
func misreadByPHP(value, quoted string) bool {
	hasEscapedBacktick := quoted[0] == '"' && strings.Contains(value, "`")
	if hasEscapedBacktick || strings.Contains(value, "\r") {
		return true
	}

	lines := strings.Split("="+strings.ReplaceAll(quoted, `\\`, ""), "\n")
	quotes := func(line string) int { return strings.Count(line, `"`) - strings.Count(line, `\"`) }
	opens := func(line string) bool { return strings.Contains(line, `="`) && quotes(line) < 2 }
	last := lines[len(lines)-1]
	missesClosingQuote := last == `"` && strings.HasSuffix(value, `\`)
	staysOpen := opens(last) || missesClosingQuote
	hasSingleQuotedNewline := len(lines) > 1 && quoted[0] == '\''
	return staysOpen || hasSingleQuotedNewline
}

// misreadByViper models how viper finds the closing quote: first in the trimmed first line, and
// then in each following line.
func misreadByViper(value, quoted string) bool {
	isLong := len(quoted) > 64<<10-maxKeyBytes // together with its name, it may exceed the line limit
	hasEscape := quoted[0] == '"' && (strings.Contains(value, `\n`) || strings.Contains(value, `\r`))
	hasCarriageReturn := strings.Contains(value, "\r")
	if isLong || hasEscape || hasCarriageReturn {
		return true
	}
	if quoted == value { // unquoted
		return false
	}

	firstLine, _, multiline := strings.Cut(quoted, "\n")
	line := strings.TrimSpace(firstLine)
	end := strings.LastIndex(strings.TrimSpace(line[1:]), quoted[:1])
	closed := end >= 0 && line[end] != '\\'
	if !multiline {
		return !closed
	}
	losesWhitespace := line != firstLine
	return closed || losesWhitespace || strings.HasSuffix(value, `\`)
}

// referencePattern matches what dotenv-expand and similar libraries expand, even inside single
// quotes. Next.js drops the $5 of $$5{NAME}, and then expands the rest.
var referencePattern = regexp.MustCompile(`\$[{(A-Za-z_]|\$\$[0-9]`)

// checkLimitedValues returns an error if a value from a layer under -allow could set or read
// another variable when a library parses the .env file.
func checkLimitedValues(variables map[string]string, isLimited func(name string) bool) error {
	isMisread := func(value string) bool {
		return value != "" && slices.ContainsFunc(dotenvParsers, func(p dotenvParser) bool {
			// For dotenv-expand, referencePattern tells a variable from a price such as $5.
			return p.name != phpdotenv && p.name != dotenvExpand && p.misreads(value, envQuote(value))
		})
	}
	// A library that misses the end of one value takes the quoted text of a later one for settings.
	losesTrack := namesWhere(variables, func(v string) bool {
		isSingleQuotedLine := envQuote(v) == "'"+v+"'" && !strings.Contains(v, "\n")
		return !isSingleQuotedLine && isMisread(v)
	}) != ""
	limited := maps.Clone(variables)
	maps.DeleteFunc(limited, func(name, _ string) bool { return !isLimited(name) })
	names := namesWhere(limited, func(v string) bool { return isMisread(v) || referencePattern.MatchString(v) })
	if names == "" && losesTrack {
		names = namesWhere(limited, func(v string) bool { return strings.ContainsAny(v, "\n'\"") && strings.ContainsAny(v, "=:") })
	}
	if names == "" {
		return nil
	}
	return fmt.Errorf(`values of a layer under -allow are unsafe in a .env file: %s; `+
		`remove their quotes, \, $ and line breaks, or use variables or JSON`, truncate(names, 200))
}

// misreadNote warns about settings that a dotenv parser would misread.
func misreadNote(variables map[string]string) string {
	var notes []string
	for _, p := range dotenvParsers {
		names := namesWhere(variables, func(v string) bool { return v != "" && p.misreads(v, envQuote(v)) })
		if names != "" {
			notes = append(notes, fmt.Sprintf("%s (%s)", p.name, truncate(names, 200)))
		}
	}
	if notes == nil {
		return ""
	}
	return fmt.Sprintf(`some values would be misread by %s; "confman run" passes them as variables instead`, strings.Join(notes, ", "))
}
