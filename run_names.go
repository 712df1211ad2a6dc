// This file keeps the names of a JSON secret's fields out of logs and reports. Such a name can itself
// be secret, as in a map from tokens to users.

package main

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// publicNames replaces each variable that comes from a secret with the secret's key. With -env dotnet,
// the names of the variables include those of the secret's fields. So do the keys of a file, once a
// later layer overrides a field.
func (ls layers) publicNames(variables []string) []string {
	secrets, isPlaintext := ls.sections()
	names := slices.Clone(variables)
	for section, key := range secrets {
		for i, name := range variables {
			own := dotnetSection(name)
			isField := strings.HasPrefix(own, section) && !isPlaintext[own]
			if isField || own == section || name == envName(key) {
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
