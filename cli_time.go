// Moments as people type them: friday, yesterday 9:00, 2026-12-18, 2 days ago, in 30 min. They are meant in the time zone of the one who asks, so the command
// makes times of them, and nodes see only those. The page has the same rules in console/moment.js, and testdata/moments.txt tests both.

package main

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata"
)

// A timeRange is what a moment names: a day from 0:00 on, or a point in time, which begins and ends at once.
type timeRange struct{ begin, end time.Time }

// parsePast reads a moment of the past, and returns where it begins and ends as nodes read it: a revision, a time back from now, or a time.
func parsePast(text string, now time.Time) (begin, end string, err error) {
	words := strings.TrimPrefix(normalizeWords(text), "@") // log prints it before a revision
	if words == "now" {
		return "-0s", "-0s", nil
	}
	back, isBack := strings.CutPrefix(words, "-")
	isAsNodesReadIt := isRevision(words) || isBack && parseAPIDuration(back) >= 0
	if isAsNodesReadIt {
		return words, words, nil
	}
	if seconds, ok := parseSeconds(strings.TrimSuffix(back, " ago")); ok && seconds <= maxDurationSeconds {
		ago := fmt.Sprintf("-%ds", seconds)
		return ago, ago, nil
	}
	s, ok := parseDateTime(strings.TrimPrefix(words, "last "), now, -1)
	if !ok {
		return "", "", usageErrorf("%q is no moment; write yesterday, friday, 'friday 9:00' or 2026-01-31, a time back such as 10m or 7d, or a revision such as 41", truncate(text, 60))
	}
	if err := checkZone(strings.TrimPrefix(words, "last ")); err != nil {
		return "", "", err
	}
	return s.begin.Format(time.RFC3339Nano), s.end.Format(time.RFC3339Nano), nil
}

// parseFuture reads a moment to come, which may also be a span such as 30m, or today. examples are for the error: what can be meant there.
func parseFuture(text string, now time.Time, examples string) (timeRange, error) {
	words := normalizeWords(text)
	for _, before := range []string{"until ", "in "} {
		words = strings.TrimPrefix(words, before)
	}
	if seconds, ok := parseSeconds(words); ok && seconds > 0 && seconds <= maxDurationSeconds {
		then := time.Unix(now.Unix()+seconds, int64(now.Nanosecond())).In(now.Location())
		return timeRange{then, then}, nil
	}
	s, ok := parseDateTime(strings.TrimPrefix(words, "next "), now, 1)
	if !ok {
		return s, fmt.Errorf("%q is no time to come; write %s", truncate(text, 60), examples)
	}
	return s, checkZone(strings.TrimPrefix(words, "next "))
}

// isZoneUnknown reports whether Go fell back to UTC because it could not load the zone in TZ.
func isZoneUnknown() bool {
	zone := strings.TrimPrefix(os.Getenv("TZ"), ":")
	return !slices.Contains([]string{"", "UTC", "UTC0"}, zone) && time.Local.String() == "UTC"
}

// checkZone returns an error if a typed date or time depends on a local zone that is unknown.
func checkZone(words string) error {
	if !isZoneUnknown() || zonedTimePattern.MatchString(words) {
		return nil
	}
	return usageErrorf("cannot interpret %q: unknown time zone TZ=%q; set TZ to a name such as Europe/Berlin",
		words, os.Getenv("TZ"))
}

// formatLocal formats t in the local zone, and labels the result if that zone fell back to UTC.
func formatLocal(t time.Time, layout string) string {
	if isZoneUnknown() {
		layout += " MST"
	}
	return t.Local().Format(layout)
}

// inPastError says of a moment that was typed that it is over.
func inPastError(text string) error { return fmt.Errorf("%s is over already", text) }

// normalizeWords returns what was typed in small letters, with one blank between words.
func normalizeWords(text string) string {
	return strings.Join(strings.Fields(strings.ToLower(text)), " ")
}

// parseDateTime reads a day, a clock time, or both. It looks for days in one direction: -1 is back, and 1 is ahead.
func parseDateTime(words string, now time.Time, direction int) (s timeRange, ok bool) {
	if part := zonedTimePattern.FindStringSubmatch(words); part != nil {
		t, err := time.Parse(time.RFC3339, fmt.Sprintf("%sT%s%s%s", part[1], part[2], cmp.Or(part[3], ":00"), strings.ToUpper(part[4])))
		return timeRange{t, t}, err == nil
	}
	typed := dayClockPattern.FindStringSubmatch(words)
	if typed == nil || words == "" {
		return s, false
	}
	day, hasClock := typed[1], typed[2] != ""
	hour, _ := strconv.Atoi(typed[2])
	minute, _ := strconv.Atoi(typed[3])
	second, _ := strconv.Atoi(typed[4])
	on := func(year int, month time.Month, day int) time.Time {
		return wallTime(time.Date(year, month, day, hour, minute, second, 0, time.UTC), now.Location())
	}
	daysAway := func(days int) time.Time { return on(now.Year(), now.Month(), now.Day()+days) }
	isPassed := func(t time.Time) bool { return t.Sub(now)*time.Duration(direction) <= 0 }

	weekday := slices.IndexFunc(weekdays, func(name string) bool { return len(day) >= 3 && strings.HasPrefix(name, day) })
	date := datePattern.FindStringSubmatch(day)
	switch {
	case day == "": // the nearest one with this clock time
		s.begin = daysAway(0)
		if isPassed(s.begin) {
			s.begin = daysAway(direction)
		}
	case day == "today":
		s.begin = daysAway(0)
	case day == "yesterday":
		s.begin = daysAway(-1)
	case day == "tomorrow":
		s.begin = daysAway(1)
	case weekday >= 0:
		days := direction
		if hasClock && direction > 0 && !isPassed(daysAway(0)) {
			days = 0 // today, if it is that day
		}
		for int(daysAway(days).Weekday()) != weekday {
			days += direction
		}
		s.begin = daysAway(days)
	case date != nil: // 2026-12-18, 18.12.2026, or 18.12. for the nearest one
		year, _ := strconv.Atoi(date[1] + date[6])
		month, _ := strconv.Atoi(date[2] + date[5])
		dayOfMonth, _ := strconv.Atoi(date[3] + date[4])
		hasYear := year != 0
		if !hasYear {
			year = now.Year()
		}
		s.begin = on(year, time.Month(month), dayOfMonth)
		last := s.begin
		if !hasClock && direction > 0 { // today is still to come
			last = on(year, time.Month(month), dayOfMonth+1)
		}
		if !hasYear && isPassed(last) {
			s.begin = on(year+direction, time.Month(month), dayOfMonth)
		}
		if s.begin.Month() != time.Month(month) || s.begin.Day() != dayOfMonth { // there is no 31.2.
			return s, false
		}
	default:
		return s, false
	}

	s.end = s.begin
	if !hasClock {
		s.end = on(s.begin.Year(), s.begin.Month(), s.begin.Day()+1).Add(-time.Nanosecond)
	}
	return s, true
}

var (
	zonedTimePattern = regexp.MustCompile(`^([0-9]{4}-[0-9]{2}-[0-9]{2})[ t]([0-9]{2}:[0-9]{2})(:[0-9]{2}(?:\.[0-9]+)?)? ?(z|[-+][0-9]{2}:[0-9]{2})$`) // as log prints it
	weekdays         = []string{"sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"}
	dayClockPattern  = regexp.MustCompile(`^(.*?)(?:(?:^| |t)([01]?[0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9]))?)?$`)
	datePattern      = regexp.MustCompile(`^(?:([0-9]{4})-([0-9]{2})-([0-9]{2})|([0-9]{1,2})\.([0-9]{1,2})\.([0-9]{4})?)$`)
)

// wallTime returns when clocks at a place show a time, as browsers do: the first time if they show it twice in the night in which they go back, and an hour
// later if they pass over it.
func wallTime(shown time.Time, place *time.Location) time.Time {
	at := func(offset int) time.Time { return shown.Add(-time.Duration(offset) * time.Second).In(place) }
	isShown := func(t time.Time) bool { return t.Format(time.DateTime) == shown.Format(time.DateTime) }
	_, before := at(0).Add(-24 * time.Hour).Zone()
	_, after := at(0).Add(24 * time.Hour).Zone()
	if !isShown(at(before)) && isShown(at(after)) {
		return at(after)
	}
	return at(before)
}

// parseArgReference parses an argument such as web@friday, and converts its time to a form that the
// server accepts. The server validates the name.
func parseArgReference(arg string, now time.Time) (ref reference, err error) {
	ns, when, isPast := strings.Cut(arg, "@")
	if isPast {
		when, _, err = parsePast(when, now)
	}
	return reference{ns, when}, err
}

// references are namespaces that are merged in order, written as common,web@friday.
type references []reference

func parseArgReferences(arg string, now time.Time) (refs references, err error) {
	for part := range strings.SplitSeq(arg, ",") {
		ref, err := parseArgReference(part, now)
		if err != nil {
			return nil, err
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

func (refs references) String() string {
	var parts []string
	for _, ref := range refs {
		parts = append(parts, ref.String())
	}
	return strings.Join(parts, ",")
}
