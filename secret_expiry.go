// This file decides when a value expires, and when that is due for a warning. A secret has its date in
// its label, so a node can warn although it cannot read the value. Expiry never blocks or deletes
// anything. secret_due.go finds the values that are due.

package main

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// An expiry is when a value stops working. The zero value is never. Expiries can be compared with ==.
type expiry struct {
	at         time.Time     // in UTC, in whole seconds
	lifetime   time.Duration // that ends then; 0 for a fixed date
	isDuration bool          // the next value inherits the lifetime
}

// expiryAt returns a fixed date, or never for the zero time.
func expiryAt(t time.Time) expiry { return expiry{at: t.UTC().Truncate(time.Second)} }

// expiryAfter returns the expiry of a value that was set at start, and has been given a duration.
func expiryAfter(start time.Time, lifetime time.Duration) expiry {
	return expiry{expiryAt(start.Add(lifetime)).at, lifetime, true}
}

func (e expiry) exists() bool { return !e.at.IsZero() }

// timestamp returns the date for the API, or "".
func (e expiry) timestamp() string {
	if !e.exists() {
		return ""
	}
	return formatUTCSeconds(e.at)
}

// isDue reports whether the value has expired, or does so soon. A short lifetime is due only in its last
// tenth, so that a job that renews the value in time causes no alarm.
func (e expiry) isDue(now time.Time) bool {
	ahead := expiryWarning
	if e.lifetime > 0 {
		ahead = min(ahead, e.lifetime/10)
	}
	return e.exists() && e.at.Sub(now) <= ahead
}

// findings returns the finding of a secret with this expiry, if it is due.
func (e expiry) findings(now time.Time) []finding {
	if !e.isDue(now) {
		return nil
	}
	return []finding{{codeExpires, "it " + e.describe(now, formatUTCSeconds)}}
}

// describe returns a phrase that follows the name of the value, with the time in the given format.
func (e expiry) describe(now time.Time, format func(time.Time) string) string {
	switch {
	case !e.exists():
		return "never expires"
	case now.After(e.at):
		return "expired at " + format(e.at)
	}
	return "expires at " + format(e.at)
}

// labelText returns the form that a label holds; see labelStanza.
func (e expiry) labelText() string {
	text := e.timestamp()
	if e.lifetime > 0 {
		text += fmt.Sprintf(",%d", int64(e.lifetime/time.Second))
	}
	if e.isDuration {
		text += ",inherit"
	}
	return text
}

// parseLabelExpiry is the reverse of labelText. It ignores what is malformed.
func parseLabelExpiry(text string) expiry {
	fields := append(strings.Split(text, ","), "", "")
	at, err := time.Parse(time.RFC3339, fields[0])
	if err != nil || !isFourDigitYear(at) {
		return expiry{}
	}
	e := expiryAt(at)
	seconds, err := strconv.ParseInt(fields[1], 10, 64)
	if err == nil && 0 < seconds && seconds <= maxDurationSeconds && e.exists() {
		e.lifetime, e.isDuration = time.Duration(seconds)*time.Second, fields[2] == "inherit"
	}
	return e
}

// isFourDigitYear reports whether RFC 3339 can express a time in UTC.
func isFourDigitYear(t time.Time) bool { return 1 <= t.UTC().Year() && t.UTC().Year() <= 9999 }

// An expiryChoice is what a writer asks for with -expires or ?expires. It returns the expiry of a value that
// was set at a given time. It is nil if the writer has not asked.
type expiryChoice func(setAt time.Time) expiry

// fixedExpiry is the choice of a date, or of never with the zero time.
func fixedExpiry(t time.Time) expiryChoice { return func(time.Time) expiry { return expiryAt(t) } }

// durationExpiry is the choice of a duration.
func durationExpiry(seconds int64) expiryChoice {
	return func(setAt time.Time) expiry { return expiryAfter(setAt, time.Duration(seconds)*time.Second) }
}

// newLabel returns the label of a new value that takes the place of old, which need not be a secret.
func newLabel(old, value string, now time.Time, choice expiryChoice) label {
	l := label{setAt: now}
	if choice != nil {
		l.expiry = choice(now)
	} else if l.expiry = certificateExpiry(value); !l.expiry.exists() && isEncrypted(old) {
		if before := readLabel(old).expiry; before.isDuration {
			l.expiry = expiryAfter(now, before.lifetime)
		}
	}
	return l
}

// chosenExpiry returns the expiry that a choice gives a value that stays as it is. A duration counts from
// when the value was set, so repeating a command prolongs nothing. Where that is unknown, it counts from
// when the value first got one.
func (l label) chosenExpiry(choice expiryChoice, now time.Time) expiry {
	switch {
	case choice == nil:
		return l.expiry
	case !l.setAt.IsZero():
		return choice(l.setAt)
	case l.expiry.isDuration:
		return choice(l.expiry.at.Add(-l.expiry.lifetime))
	}
	return choice(now)
}

const certificateHeader = "-----BEGIN CERTIFICATE-----"

// certificateExpiry returns the dates of the first PEM certificate in a value, which in a chain is the
// leaf. A bundle of trusted certificates has none, because it outlives its members.
func certificateExpiry(value string) expiry {
	start := strings.Index(value, certificateHeader)
	if start < 0 {
		return expiry{}
	}
	block, rest := pem.Decode([]byte(value[start:]))
	if block == nil {
		return expiry{}
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return expiry{}
	}
	isAuthority := cert.IsCA || bytes.Equal(cert.RawIssuer, cert.RawSubject)
	if isAuthority && bytes.Contains(rest, []byte(certificateHeader)) {
		return expiry{}
	}
	e := expiryAt(cert.NotAfter)
	e.lifetime = min(max(cert.NotAfter.Sub(cert.NotBefore), 0), maxDurationSeconds*time.Second)
	return e
}
