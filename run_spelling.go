// This file warns about settings that reach an application in some outputs only, because of how their
// keys are spelled.

package main

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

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
