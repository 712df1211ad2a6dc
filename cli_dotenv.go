// Which settings dotenv libraries read differently from what confman get prints. A shell, systemd and docker compose read its lines as they are meant,
// but the libraries do not agree with them, or with each other, about backslashes and $ in quotes. No form fits all, so the settings are named.

package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// A dotenvReader is a library or program that reads lines NAME=VALUE in its own way.
type dotenvReader struct {
	name string
	// misreads reports whether a value is read as another one, or makes the next setting be. quoted is how the value is printed.
	misreads func(value, quoted string) bool
}

var dotenvReaders = []dotenvReader{
	{"docker compose", func(value, quoted string) bool { return quoted[0] == '"' && strings.Contains(value, "`") }},
	{"dotenv", func(value, quoted string) bool {
		return strings.Contains(value, "\r") || quoted[0] == '"' && strings.ContainsAny(value, "\"\\$`")
	}},
	{"godotenv", func(value, quoted string) bool {
		return strings.Contains(value, "\r\n") || quoted[0] == '"' && strings.ContainsAny(value[len(value)-1:], `"\`)
	}},
	{"python-dotenv", func(value, quoted string) bool {
		return strings.Contains(value, "\r") || braceVariable.MatchString(value) ||
			quoted[0] == '"' && (strings.ContainsAny(value, "$`") || strings.HasSuffix(value, `\`)) || quoted[0] == '\'' && strings.Contains(value, `\\`)
	}},
	{"viper", misreadByViper},
}

// braceVariable matches what python-dotenv replaces, also in single quotes.
var braceVariable = regexp.MustCompile(`\$\{[^}:]*(:-[^}]*)?\}`)

// misreadByViper knows how viper looks for the quote that ends a value: in the first line without the blanks at its ends, and then in each other line.
func misreadByViper(value, quoted string) bool {
	isLong := len(quoted) > 64<<10-maxKey // with its name it is more than a line may have
	if isLong || strings.Contains(value, "\r") || quoted[0] == '"' && (strings.Contains(value, `\n`) || strings.Contains(value, `\r`)) {
		return true
	}
	if quoted == value { // without quotes
		return false
	}
	firstLine, _, hasLines := strings.Cut(quoted, "\n")
	line := strings.TrimSpace(firstLine)
	end := strings.LastIndex(strings.TrimSpace(line[1:]), quoted[:1])
	endsHere := end >= 0 && line[end] != '\\'
	return endsHere == hasLines || hasLines && (line != firstLine || strings.HasSuffix(value, `\`))
}

// noteMisread names the settings that a library reads differently, if one does.
func noteMisread(variables map[string]string) {
	var notes []string
	for _, reader := range dotenvReaders {
		var names []string
		for _, name := range slices.Sorted(maps.Keys(variables)) {
			value := variables[name]
			if value != "" && reader.misreads(value, quote(value)) {
				names = append(names, name)
			}
		}
		if names != nil {
			notes = append(notes, fmt.Sprintf("%s (%s)", reader.name, clip(strings.Join(names, ", "), 200)))
		}
	}
	if notes != nil {
		fmt.Fprintf(safeStderr, "confman: some settings mean something else to %s; confman run gives a program the settings themselves\n", strings.Join(notes, ", "))
	}
}
