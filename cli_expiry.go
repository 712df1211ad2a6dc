// This file implements -expires, and reports the dates that a write gives secrets. The rules are in
// secret_expiry.go.

package main

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"
)

func expiryExamples(now time.Time) string {
	return "90d, '6 months', " + now.AddDate(0, 6, 0).Format(time.DateOnly) + " or never"
}

// parseExpiry parses the value of -expires. It returns the zero time for "never".
func parseExpiry(text string, now time.Time) (time.Time, error) {
	if text == "never" {
		return time.Time{}, nil
	}
	if m := capitalMTerm.FindStringSubmatch(text); m != nil {
		return time.Time{}, fmt.Errorf("%[1]sM is ambiguous; write '%[1]s months' or '%[1]s minutes'", m[1])
	}
	if t, ok := addCalendarDuration(now, strings.TrimPrefix(normalizeWords(text), "in ")); ok {
		return t, nil
	}
	when, err := parseFuture(text, now, expiryExamples(now))
	if err == nil && !when.end.After(now) {
		err = inPastError(text)
	}
	return when.end, err
}

// capitalMTerm matches a term such as 6M, which means months in some tools and minutes in others.
var capitalMTerm = regexp.MustCompile(`([0-9][0-9.,]*)\s*M(?:$|[^A-Za-z])`)

// parseExpiryChoice parses the -expires of a secret. Unlike a date, a duration counts from when the value was
// set.
func parseExpiryChoice(text string, now time.Time) (expiryChoice, error) {
	at, err := parseExpiry(text, now)
	if err != nil {
		return nil, err
	}
	words := futureWords(text)
	if _, isCalendar := addCalendarDuration(now, words); isCalendar {
		return func(setAt time.Time) expiry {
			end, _ := addCalendarDuration(setAt.UTC(), words) // the same in every time zone
			return expiryAfter(setAt, end.Sub(setAt))
		}, nil
	}
	if seconds, isDuration := parseSeconds(words); isDuration {
		return durationExpiry(seconds), nil
	}
	if !isFourDigitYear(at) {
		return nil, fmt.Errorf("%s is too far in the future; use never", text)
	}
	return fixedExpiry(at), nil
}

// redatedSecrets returns the plaintexts of the unchanged secrets to which -expires gives another date.
func (f encryptedFile) redatedSecrets(unchanged map[string]string, expiryOf func(string) expiryChoice) (map[string]string, error) {
	plaintexts := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(f.values)) {
		choice, value := expiryOf(name), f.values[name]
		if choice == nil {
			continue
		}
		if redact(value) == redactedValue {
			return nil, fmt.Errorf("nothing was changed, because -expires needs the plaintext of %s; pass that, or omit the key", name)
		}
		if secret, ok := unchanged[name]; ok {
			if l := readLabel(secret); l.chosenExpiry(choice, time.Now()) != l.expiry {
				plaintexts[name] = value
			}
		}
	}
	return plaintexts, nil
}

// checkRedated refuses a result of redatedSecrets if encrypting it again would change more than the dates.
func (f encryptedFile) checkRedated(redated map[string]string, to recipientSet) error {
	for _, name := range slices.Sorted(maps.Keys(redated)) {
		if err := checkOnlyDateChanges(name, readLabel(f.existing[name]), to); err != nil {
			return fmt.Errorf("nothing was changed: %w", err)
		}
	}
	return nil
}

// checkOnlyDateChanges returns an error if a secret has other recipients than its namespace. It is for
// "confman reseal" to ask whether they should gain or lose access.
func checkOnlyDateChanges(name string, l label, to recipientSet) error {
	if !l.exists() || l.isExactly(to.ns, to.publicKeys()) {
		return nil
	}
	return fmt.Errorf(`a new date would also change who can decrypt %s; run "confman reseal %s" first`, name, to.ns)
}

// printExpiries reports the dates of the secrets that are new, or that -expires applies to.
func (f encryptedFile) printExpiries(secrets map[string]string, expiryOf func(string) expiryChoice) {
	notes := grouping{}
	for name, secret := range secrets {
		if expiryOf(name) != nil {
			notes.add(describeExpiry(readLabel(secret).expiry), name)
		} else if old := f.existing[name]; secret != old {
			notes.add(expiryNote(readLabel(secret).expiry, old), name)
		}
	}
	printExpiryNotes(notes)
}

// printExpiryNotes prints results of expiryNote.
func printExpiryNotes(notes grouping) {
	delete(notes, "")
	printNotes(limitMessages(notes.lines("%[2]s: %[1]s")))
}

// expiryNote returns what to tell the writer of a secret that takes the place of old, or "".
func expiryNote(e expiry, old string) string {
	switch {
	case e.exists():
		return describeExpiry(e)
	case isEncrypted(old) && readLabel(old).expiry.exists():
		return "the new value does not inherit the date of the old one; to give it one, set it again with -expires"
	}
	return ""
}

func describeExpiry(e expiry) string {
	text := e.describe(time.Now(), formatLocalMinute)
	if e.isDuration {
		text += fmt.Sprintf(", %s after it was set", formatRemaining(e.lifetime))
	}
	return text
}
