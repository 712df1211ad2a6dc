// Tests of the syntax of references, and of their resolution among merged settings.

package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

// expanderFor returns an expander for strings that are all in one layer.
func expanderFor(texts map[string]string) *expander {
	values := map[string]layerValue{}
	for key, text := range texts {
		values[key] = layerValue{typedValue: typedValue{text, "string"}, key: key}
	}
	x := newExpander(newNameScope(values, func(int, string) bool { return true }))
	x.before = func(int) (nameScope, error) { return nameScope{}, nil }
	x.reveal = func(v layerValue) (typedValue, error) { return v.typedValue, nil }
	return x
}

// expandText returns the value of V, next to a few other settings.
func expandText(text string) (string, error) {
	x := expanderFor(map[string]string{"V": text, "A": "a", "_b1": "b", "EMPTY": "", "RAW": "$${A}", "LOOP": "${V}"})
	err := x.expand("V")
	return x.values["V"].Value, err
}

func TestReferenceSyntax(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"<${A}${_b1}${_B1}${EMPTY}>":           "<abb>",
		"${A:-x} ${EMPTY:-x} ${NO:-x} ${NO:-}": "a x x ",
		"${A-x} ${EMPTY-x} ${NO-x}":            "a  x",
		"${A:?why} ${A?} ${EMPTY?why}":         "a a ",
		"${NO:-<${NO-${A}}>}}":                 "<a>}",
		"${A:-${NO}${V}} ${A:?${NO}}":          "a a", // an unused text is not evaluated
		`${NO:-{"a":{}}} ${A:-{"a":{}}}`:       `{"a":{}} a`,
		"${NO:-a:-b?c\nd}":                     "a:-b?c\nd",
		"$${A} $$${A} $${ ${NO:-$${A}}":        "${A} $${A} ${ ${A}",
		"${RAW} ${NO-$}{A}":                    "${A} ${A}", // a result is not scanned again
		"${a.b:${A}} {${A}":                    "${a.b:a} {a",
	} {
		if got, err := expandText(text); got != want || err != nil {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
	for _, text := range []string{
		"$A", "$$", "$$A", "$", "$(date)", "`date`", "${a.b}", "${A:b}", "${A:+b}", "${A+b}", "${A:=b}", "${#A}", "${1}", "${}",
		"${ A}", "${é\u3000}", "${A", "${A:-x", "${A:-{x}", "{A}", "}${",
	} {
		if got, err := expandText(text); got != text || err != nil {
			t.Errorf("%q: got %q, %v; want it unchanged", text, got, err)
		}
	}
	for text, want := range map[string]string{
		"hidden${NO}":       "V: it refers to a missing setting (NO)",
		"${a}":              "V: it refers to a missing setting (a)",
		"${NO?hidden}":      "V: it refers to a missing setting (NO)",
		"${NO:-${NEITHER}}": "V: it refers to a missing setting (NEITHER)",
		"${EMPTY:?hidden}":  "V: it refers to an empty setting (EMPTY)",
		"hidden${V}":        "V: it refers to a missing setting",
		"${LOOP}":           "LOOP: its references form a cycle",
	} {
		if _, err := expandText(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%q: got %v, want %q and no value", text, err, want)
		}
	}
}

// TestExpandRandom builds values together with their meaning, in an order unrelated to their names.
func TestExpandRandom(t *testing.T) {
	t.Parallel()
	r := seededRand(t)
	literals := []string{"a", "é", " ", "\n", ":-", "?", "{}", "$A", "$$ ", "$(a)", "${a.b}", "${A:b}"}
	for range rounds(2000, 50_000) {
		texts, want := map[string]string{}, map[string]string{}
		var names []string
		var random func(depth int) (text, value string)
		random = func(depth int) (text, value string) {
			for range r.IntN(4) {
				name, kind := "NO", r.IntN(6)
				if i := r.IntN(len(names) + 1); i < len(names) {
					name = names[i]
				}
				stored, exists := want[name]
				switch {
				case kind == 0:
					text, value = text+"$${"+name+"}", value+"${"+name+"}"
				case kind == 1 && exists:
					text, value = text+"${"+name+[]string{"}", "?why}"}[r.IntN(2)], value+stored
				case kind < 4 && depth < 3:
					operator := []string{"-", ":-"}[r.IntN(2)]
					inner, fallback := random(depth + 1)
					countsAsUnset := operator == ":-" && stored == ""
					if !exists || countsAsUnset {
						stored = fallback
					}
					text, value = text+"${"+name+operator+inner+"}", value+stored
				default:
					literal := randomText(r, literals, 2)
					text, value = text+literal, value+literal
				}
			}
			return text, value
		}
		for _, i := range r.Perm(5) {
			name := fmt.Sprint("V", i)
			texts[name], want[name] = random(0)
			names = append(names, name)
		}

		x := expanderFor(texts)
		for _, name := range slices.Sorted(maps.Keys(texts)) {
			if err := x.expand(name); err != nil || x.values[name].Value != want[name] {
				t.Fatalf("%q: got %s=%q, %v; want %q", texts, name, x.values[name].Value, err, want[name])
			}
		}
	}
}

// FuzzExpand checks that any text yields a value or an expandError, and can be escaped.
func FuzzExpand(f *testing.F) {
	for _, seed := range []string{"${A}", "$$${A}", "${NO:-${EMPTY:-{}}}", "${A:?}}", "${LOOP-", "${${A}}", "${NO-$}{"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := expandText(text)
		if err != nil && !errors.As(err, new(expandError)) {
			t.Errorf("%q: got %v", text, err)
		}
		if referredNames(text) == nil && got != strings.ReplaceAll(text, "$${", "${") {
			t.Errorf("%q has no reference, but became %q, %v", text, got, err)
		}
		if got, err := expandText(strings.ReplaceAll(text, "${", "$${")); got != text || err != nil {
			t.Errorf("escaped %q: got %q, %v", text, got, err)
		}
	})
}

// TestExpandLimits checks settings whose naive expansion would never finish.
func TestExpandLimits(t *testing.T) {
	t.Parallel()
	chain := func(first string) map[string]string {
		texts := map[string]string{"V0": first}
		for i := range 1000 {
			texts[fmt.Sprint("V", i+1)] = fmt.Sprintf("${V%d}${V%[1]d}", i)
		}
		return texts
	}
	x := expanderFor(chain("x"))
	if err := x.expand("V1000"); err == nil || !strings.Contains(err.Error(), "V21: the result exceeds") || x.inserted > 4*maxExpandedValue {
		t.Errorf("doubling: got %v after inserting %d bytes", err, x.inserted)
	}
	if err := expanderFor(chain("")).expand("V1000"); err != nil {
		t.Errorf("doubling nothing: %v", err)
	}

	large := strings.Repeat("x", maxExpandedValue)
	x = expanderFor(map[string]string{"L": large, "FITS": "${L}", "OVER": "${L}x", "MANY": strings.Repeat("${L}", 100), "PLAIN": large + "x"})
	for key, isValid := range map[string]bool{"FITS": true, "OVER": false, "MANY": false, "PLAIN": true} {
		if err := x.expand(key); (err == nil) != isValid || x.inserted > 4*maxExpandedValue {
			t.Errorf("%s: got %v after inserting %d bytes", key, err, x.inserted)
		}
	}

	copies := map[string]string{"L": large}
	for i := range 17 {
		copies[fmt.Sprint("V", i)] = "${L}"
	}
	x = expanderFor(copies)
	for i := range 17 {
		if err := x.expand(fmt.Sprint("V", i)); (err == nil) != (i < 16) {
			t.Errorf("copy %d: got %v", i+1, err)
		}
	}

	const depth = 100_000
	open := strings.Repeat("${NO:-", depth)
	for text, want := range map[string]string{open: open, open + "x" + strings.Repeat("}", depth): "x"} {
		if got, err := expandText(text); got != want || err != nil {
			t.Errorf("nested defaults: got %.20q, %v; want %.20q", got, err, want)
		}
	}
}
