// This file decides what happens if a setting has the name of a variable that "confman run" has
// inherited. The setting wins, unless it would send a job to another destination than its caller chose.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// nestedMark is the variable in which "confman run" lists the destinations that it has set, or "*" if
// they are too many, so that a nested one does not take them for its caller's.
const nestedMark = "CONFMAN_RUN"

// destinationName matches the variables that say where a command connects, even if they hold no URL.
// A plain HOST or PORT collides too often by chance.
var destinationName = regexp.MustCompile(`(?i)DATABASE|(^|_)DB(_|$)|.HOST$`)

func isDestination(name, value string) bool {
	return strings.Contains(value, "://") || destinationName.MatchString(name)
}

// nestedMarkFor returns the value of nestedMark for a command that gets env, and then assigns some variables.
func nestedMarkFor(env map[string]string, assigned []string) string {
	const maxSize = 4 << 10 // the environment has a limit
	names, _ := outerDestinations()
	for name, value := range env {
		if isDestination(name, value) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	if mark := strings.Join(withoutStrings(slices.Compact(names), assigned), ","); len(mark) <= maxSize {
		return mark
	}
	return "*"
}

// outerDestinations returns the list in nestedMark.
func outerDestinations() (names []string, isNested bool) {
	mark, isNested := os.LookupEnv(nestedMark)
	return strings.FieldsFunc(mark, func(r rune) bool { return r == ',' }), isNested
}

// checkDestinations refuses to replace a destination that the caller of a job has set, as in
// "DB_NAME=test confman run". Either could be meant, and with the wrong one, a test erases a real database.
func checkDestinations(command []string, env map[string]string) error {
	outer, isNested := outerDestinations()
	if len(command) == 0 || slices.Contains(outer, "*") {
		return nil
	}
	names := slices.DeleteFunc(overriddenVariables(command, env), func(name string) bool {
		inherited := os.Getenv(name)
		// An outer run cannot know which of its other settings are URLs here.
		isAtRisk := isDestination(name, inherited) || !isNested && isDestination(name, env[name])
		return !isAtRisk || inherited == "" || slices.Contains(outer, name) || !isSetByCaller(name)
	})
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf(`not starting, because settings would replace your %s; to use your value, write "-- env %s=VALUE COMMAND", `+
		"and to use the setting, unset the variable", joinKeys(names), names[0])
}

// overriddenVariables returns the sorted names of the inherited variables that have another value
// in env, except for those that the command sets with "env NAME=VALUE".
func overriddenVariables(command []string, env map[string]string) (names []string) {
	for name, value := range env {
		inherited, ok := os.LookupEnv(name)
		isOverridden := ok && inherited != value
		if isOverridden && !slices.Contains(assignedVariables(command), name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// assignedVariables returns the names that a command assigns, if it starts with "env".
func assignedVariables(command []string) (names []string) {
	if filepath.Base(command[0]) != "env" {
		return nil
	}
	for i := 1; i < len(command); i++ {
		arg := command[i]
		name, _, isAssignment := strings.Cut(arg, "=")
		switch {
		case slices.Contains([]string{"-C", "--chdir", "-u", "--unset"}, arg):
			i++ // skip the option's value
		case strings.HasPrefix(arg, "-"):
		case isAssignment:
			names = append(names, name)
		default:
			return names
		}
	}
	return names
}
