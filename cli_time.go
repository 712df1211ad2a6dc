// Parsing of dates and times such as "friday", "yesterday 9:00", "2026-12-18" or "2 days ago". They
// are in the user's time zone, so the CLI converts them before it sends a request.
// console/time.js implements the same rules for the web UI, and testdata/moments.txt tests both.

package main

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata"
)

// A timeRange is a whole day, or an instant if begin equals end.
type timeRange struct{ begin, end time.Time }

// parsePast parses a revision or a past time. It returns the bounds in a form that the API accepts:
// a revision, a negative duration or an RFC 3339 time.
func parsePast(text string, now time.Time) (begin, end string, err error) {
	words := strings.TrimPrefix(normalizeWords(text), "@") // "confman log" prints revisions as @41
	if words == "now" {
		return "-0s", "-0s", nil
	}
	duration, isNegative := strings.CutPrefix(words, "-")
	isAPIDuration := isNegative && parseAPIDuration(duration) >= 0
	if isRevision(words) || isAPIDuration {
		return words, words, nil
	}
	seconds, isDuration := parseSeconds(strings.TrimSuffix(duration, " ago"))
	if isDuration && seconds <= maxDurationSeconds {
		ago := fmt.Sprintf("-%ds", seconds)
		return ago, ago, nil
	}
	words = strings.TrimPrefix(words, "last ")
	r, ok := parseDateTime(words, now, -1)
	if !ok {
		return "", "", usageErrorf("invalid revision or time %q; try 41, 10m, 7d, yesterday, 'friday 9:00' or 2026-01-31",
			truncate(text, 60))
	}
	if err := checkZone(words); err != nil {
		return "", "", err
	}
	return r.begin.Format(time.RFC3339Nano), r.end.Format(time.RFC3339Nano), nil
}

// parseFuture parses a future time, a duration such as 30m, or "today". The error suggests
// examples.
func parseFuture(text string, now time.Time, examples string) (timeRange, error) {
	words := futureWords(text)
	seconds, isDuration := parseSeconds(words)
	isInRange := 0 < seconds && seconds <= maxDurationSeconds
	if isDuration && isInRange {
		t := time.Unix(now.Unix()+seconds, int64(now.Nanosecond())).In(now.Location())
		return timeRange{t, t}, nil
	}
	r, ok := parseDateTime(strings.TrimPrefix(words, "next "), now, 1)
	if !ok {
		return r, fmt.Errorf("invalid time %q; try %s", truncate(text, 60), examples)
	}
	return r, checkZone(strings.TrimPrefix(words, "next "))
}

// futureWords normalizes the input of parseFuture.
func futureWords(text string) string {
	words := strings.TrimPrefix(normalizeWords(text), "until ")
	return strings.TrimPrefix(words, "in ")
}

var unitMonths = map[string]float64{"mo": 1, "month": 1, "months": 1, "y": 12, "yr": 12, "year": 12, "years": 12}

// addCalendarDuration adds a duration that starts with a whole number of months, such as
// "6 months", "1.5 years" or "1 year 2 weeks". If the resulting month is too short for now's day, it
// uses the last one.
func addCalendarDuration(now time.Time, words string) (t time.Time, ok bool) {
	months := 0.0
	for {
		term := durationTerm.FindStringSubmatch(words)
		if term == nil || unitMonths[term[2]] == 0 {
			break
		}
		count, _ := strconv.ParseFloat(strings.Replace(term[1], ",", ".", 1), 64) // +Inf on overflow
		months += count * unitMonths[term[2]]
		words = words[len(term[0]):]
	}
	seconds, ok := parseSeconds(cmp.Or(words, "0s"))
	tooLong := months*(366*86400/12)+float64(seconds) > maxDurationSeconds
	hasWholeMonths := months != 0 && months == math.Trunc(months)
	if !ok || tooLong || !hasWholeMonths {
		return t, false
	}
	t = now.AddDate(0, int(months), 0)
	if t.Day() != now.Day() { // it overflowed into the following month
		t = t.AddDate(0, 0, -t.Day())
	}
	return t.Add(time.Duration(seconds) * time.Second), true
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

func inPastError(text string) error { return fmt.Errorf("%s is in the past", text) }

// parseDateTime parses a day, a time of day, or both. direction selects the occurrence of an
// incomplete date: -1 for the previous one and 1 for the next.
func parseDateTime(words string, now time.Time, direction int) (r timeRange, ok bool) {
	if m := zonedTimePattern.FindStringSubmatch(words); m != nil {
		t, err := time.Parse(time.RFC3339, m[1]+"T"+m[2]+cmp.Or(m[3], ":00")+strings.ToUpper(m[4]))
		return timeRange{t, t}, err == nil
	}
	match := dayClockPattern.FindStringSubmatch(words)
	if match == nil || words == "" {
		return r, false
	}
	day := match[1]
	hasClock := match[2] != ""
	hour, _ := strconv.Atoi(match[2])
	minute, _ := strconv.Atoi(match[3])
	second, _ := strconv.Atoi(match[4])
	on := func(year int, month time.Month, day int) time.Time {
		return wallTime(time.Date(year, month, day, hour, minute, second, 0, time.UTC), now.Location())
	}
	addDays := func(days int) time.Time { return on(now.Year(), now.Month(), now.Day()+days) }
	// wrongSide reports whether t is not strictly in the requested direction from now.
	wrongSide := func(t time.Time) bool { return t.Sub(now)*time.Duration(direction) <= 0 }

	weekday := slices.IndexFunc(weekdays, func(name string) bool { return len(day) >= 3 && strings.HasPrefix(name, day) })
	date := datePattern.FindStringSubmatch(day)
	switch {
	case day == "": // the nearest occurrence of this time of day
		r.begin = addDays(0)
		if wrongSide(r.begin) {
			r.begin = addDays(direction)
		}
	case day == "today":
		r.begin = addDays(0)
	case day == "yesterday":
		r.begin = addDays(-1)
	case day == "tomorrow":
		r.begin = addDays(1)
	case weekday >= 0:
		days := direction
		mayBeLaterToday := hasClock && direction > 0 && !wrongSide(addDays(0))
		if mayBeLaterToday {
			days = 0
		}
		for int(addDays(days).Weekday()) != weekday {
			days += direction
		}
		r.begin = addDays(days)
	case date != nil: // 2026-12-18, 18.12.2026, or 18.12. for the nearest occurrence
		year, _ := strconv.Atoi(date[1] + date[6])
		month, _ := strconv.Atoi(date[2] + date[5])
		dayOfMonth, _ := strconv.Atoi(date[3] + date[4])
		hasYear := year != 0
		if !hasYear {
			year = now.Year()
		}
		r.begin = on(year, time.Month(month), dayOfMonth)
		last := r.begin
		if !hasClock && direction > 0 { // today counts as future until it ends
			last = on(year, time.Month(month), dayOfMonth+1)
		}
		if !hasYear && wrongSide(last) {
			r.begin = on(year+direction, time.Month(month), dayOfMonth)
		}
		if r.begin.Month() != time.Month(month) || r.begin.Day() != dayOfMonth { // an invalid date such as 31.2.
			return r, false
		}
	default:
		return r, false
	}

	r.end = r.begin
	if !hasClock {
		r.end = on(r.begin.Year(), r.begin.Month(), r.begin.Day()+1).Add(-time.Nanosecond)
	}
	return r, true
}

var (
	// zonedTimePattern matches RFC 3339, and the format that "confman log" prints.
	zonedTimePattern = regexp.MustCompile(`^([0-9]{4}-[0-9]{2}-[0-9]{2})[ t]([0-9]{2}:[0-9]{2})(:[0-9]{2}(?:\.[0-9]+)?)?` +
		` ?(z|[-+][0-9]{2}:[0-9]{2})$`)
	weekdays        = []string{"sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"}
	dayClockPattern = regexp.MustCompile(`^(.*?)(?:(?:^| |t)([01]?[0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9]))?)?$`)
	datePattern     = regexp.MustCompile(`^(?:([0-9]{4})-([0-9]{2})-([0-9]{2})|([0-9]{1,2})\.([0-9]{1,2})\.([0-9]{4})?)$`)
)

// wallTime returns the instant at which clocks in loc show wall. It handles daylight saving time as
// browsers do: an ambiguous time means its first occurrence, and a skipped time moves forward.
func wallTime(wall time.Time, loc *time.Location) time.Time {
	at := func(offset int) time.Time { return wall.Add(-time.Duration(offset) * time.Second).In(loc) }
	matches := func(t time.Time) bool { return t.Format(time.DateTime) == wall.Format(time.DateTime) }
	_, before := at(0).Add(-24 * time.Hour).Zone()
	_, after := at(0).Add(24 * time.Hour).Zone()
	if !matches(at(before)) && matches(at(after)) {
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

// formatRemaining rounds a duration to one unit, as in "6 minutes" or "90 days".
func formatRemaining(d time.Duration) string {
	switch {
	case d < time.Minute+30*time.Second:
		return d.Round(time.Second).String()
	case d < 90*time.Minute:
		return fmt.Sprintf("%.0f minutes", d.Minutes())
	case d < 48*time.Hour:
		return fmt.Sprintf("%.0f hours", d.Hours())
	}
	return fmt.Sprintf("%.0f days", d.Hours()/24)
}

// formatAge formats a duration as in "5 min ago".
func formatAge(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%d s ago", max(int(d.Seconds()), 0))
	case d < time.Hour:
		return fmt.Sprintf("%d min ago", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h ago", int(d.Hours()))
	}
	return fmt.Sprintf("%d days ago", int(d.Hours()/24))
}

func formatLocalMinute(t time.Time) string { return formatLocal(t, "2006-01-02 15:04") }
