// This file parses durations with days and weeks, which time.ParseDuration lacks. The API accepts a
// subset of the syntax of parseSeconds, and flags also accept Go's syntax.

package main

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var durationTerm = regexp.MustCompile(`^([0-9]+(?:[.,][0-9]+)?) ?([a-z]+) ?`)

var unitSeconds = map[string]float64{
	"s": 1, "sec": 1, "second": 1,
	"m": 60, "min": 60, "minute": 60,
	"h": 3600, "hr": 3600, "hour": 3600,
	"d": 86400, "day": 86400,
	"w": 7 * 86400, "week": 7 * 86400,
}

// maxDurationSeconds is the longest duration that commands accept: a century.
const maxDurationSeconds = 100 * 366 * 86400

// parseSeconds parses a lowercase duration such as "30m", "1h30m", "1.5 hours" or "2 weeks". It
// returns seconds because the API accepts more than the 292 years that a time.Duration holds.
func parseSeconds(text string) (seconds int64, ok bool) {
	if text == "" {
		return 0, false
	}
	sum := 0.0
	for text != "" {
		term := durationTerm.FindStringSubmatch(text)
		if term == nil {
			return 0, false
		}
		unit := unitSeconds[term[2]]
		if unit == 0 && len(term[2]) > 2 { // a plural, but "ms" is not the plural of "m"
			unit = unitSeconds[strings.TrimSuffix(term[2], "s")]
		}
		count, err := strconv.ParseFloat(strings.Replace(term[1], ",", ".", 1), 64)
		if err != nil || unit == 0 {
			return 0, false
		}
		sum += count * unit
		text = text[len(term[0]):]
	}
	return int64(math.Round(sum)), sum < math.MaxInt64
}

// apiDuration is the syntax that every released server accepts: one integer and one unit.
var apiDuration = regexp.MustCompile(`^[0-9]{1,9}[smhd]$`)

// parseAPIDuration parses a duration in an API request, such as 90s or 7d. It returns seconds, or
// -1 if text is invalid.
func parseAPIDuration(text string) int64 {
	if !apiDuration.MatchString(text) {
		return -1
	}
	seconds, _ := parseSeconds(text)
	return seconds
}

// parseDuration parses the value of a flag: a Go duration such as 500ms, or anything that
// parseSeconds accepts.
func parseDuration(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	seconds, ok := parseSeconds(normalizeWords(text))
	if !ok || seconds > maxDurationSeconds {
		return 0, errors.New("expected a duration such as 30s, 5m or 1d")
	}
	return time.Duration(seconds) * time.Second, nil
}

// A durationFlag is a flag.Value in the syntax of parseDuration.
type durationFlag time.Duration

func (d *durationFlag) String() string { return time.Duration(*d).String() }

func (d *durationFlag) Set(text string) error {
	parsed, err := parseDuration(text)
	*d = durationFlag(parsed)
	return err
}
