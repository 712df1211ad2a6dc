package main

import (
	"encoding/json"
	"fmt"
	"go/build"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// A typedMoment is a line of testdata/moments.txt: what somebody types at a time and a place, and what it means.
type typedMoment struct {
	Words string
	Now   time.Time
	Zone  string
	past  string // begin to end, "change 41", or a minus
	ahead string
}

const typedTime = "2006-01-02 15:04 -07:00"

func typedMoments(t *testing.T) (all []typedMoment) {
	t.Helper()
	var at typedMoment
	for line := range strings.Lines(text(t, "testdata/moments.txt")) {
		line = strings.TrimSpace(line)
		if begin, isPlace := strings.CutPrefix(line, "@ "); isPlace {
			place, _, _ := strings.Cut(begin[len(typedTime)+1:], ":")
			zone, err := time.LoadLocation(place)
			if err != nil {
				t.Skip(err)
			}
			now, err := time.ParseInLocation(typedTime, begin[:len(typedTime)], zone)
			if err != nil {
				t.Fatal(err)
			}
			at = typedMoment{Now: now, Zone: place}
			continue
		}
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		columns := strings.Split(line, "|")
		if len(columns) != 3 {
			t.Fatalf("%q has not three columns", line)
		}
		m := at
		m.Words, m.past, m.ahead = strings.TrimSpace(columns[0]), strings.TrimSpace(columns[1]), strings.TrimSpace(columns[2])
		all = append(all, m)
	}
	return all
}

// says writes a time as the table has it.
func (m typedMoment) says(t time.Time) string {
	if t.Second() != 0 {
		return t.In(m.Now.Location()).Format("2006-01-02 15:04:05 -07:00")
	}
	return t.In(m.Now.Location()).Format(typedTime)
}

// saysPast writes a moment of the past that nodes read as the table has it.
func (m typedMoment) saysPast(tb testing.TB, ref string) string {
	tb.Helper()
	rev, t, err := parseWhen(ref, m.Now)
	if err != nil {
		tb.Errorf("%q at %v: %v", m.Words, m.Now, err)
		return "-"
	}
	if t == nil {
		return fmt.Sprint("change ", rev)
	}
	return m.says(*t)
}

// TestMomentsTyped: the commands take the words of the table.
func TestMomentsTyped(t *testing.T) {
	t.Parallel()
	for _, m := range typedMoments(t) {
		past := "-"
		if begin, end, err := parsePast(m.Words, m.Now); err == nil {
			past = m.saysPast(t, begin)
			if end != begin {
				after, _ := time.Parse(time.RFC3339, end)
				past += " to " + m.says(after.Add(time.Nanosecond))
			}
		}
		ahead := "-"
		if s, err := parseAhead(m.Words, m.Now, "18:00"); err == nil && s.begin.After(m.Now) {
			ahead = m.says(s.begin)
		}
		if past != m.past || ahead != m.ahead {
			t.Errorf("%q at %v is %s | %s, want %s | %s", m.Words, m.Now, past, ahead, m.past, m.ahead)
		}
	}
	now := time.Date(2026, 10, 26, 9, 30, 0, 0, time.UTC)
	if refs, err := withTimes("common,web@friday,shop@32,x@-1d", now); err != nil || refs != "common,web@2026-10-23T00:00:00Z,shop@32,x@-1d" {
		t.Errorf("references are %s, %v", refs, err)
	}
}

// askMoments is JavaScript that answers what the page takes each of the cases for, in the present time zone.
const askMoments = `({momentOf, secondsUntil}) => cases.map(({Words, Now}) =>
	({Past: momentOf(Words, new Date(Now)), Ahead: String(secondsUntil(Words, new Date(Now), new Date(Now)))}))`

// checkMomentsOnPage compares what the page takes the words of the table for. ask runs askMoments in a time zone.
func checkMomentsOnPage(t *testing.T, ask func(zone, cases string) (answers string)) {
	t.Helper()
	byZone := map[string][]typedMoment{}
	for _, m := range typedMoments(t) {
		byZone[m.Zone] = append(byZone[m.Zone], m)
	}
	for zone, all := range byZone {
		cases, err := json.Marshal(all)
		if err != nil {
			t.Fatal(err)
		}
		var answers []struct {
			Past  *string
			Ahead string
		}
		if err := json.Unmarshal([]byte(ask(zone, string(cases))), &answers); err != nil || len(answers) != len(all) {
			t.Fatalf("%d answers for %s, want %d: %v", len(answers), zone, len(all), err)
		}
		for i, m := range all {
			past, ahead := "-", "-"
			if answer := answers[i].Past; answer != nil && *answer == "" { // now
				past = m.says(m.Now)
			} else if answer != nil {
				past = m.saysPast(t, *answer)
			}
			if seconds, err := time.ParseDuration(answers[i].Ahead + "s"); err == nil {
				ahead = m.says(m.Now.Add(seconds))
			}
			wantPast, _, _ := strings.Cut(m.past, " to ") // the page asks for no ends
			if then, err := time.Parse(typedTime, wantPast); err == nil && then.After(m.Now) {
				wantPast = "-" // and has nothing to show of what is to come
			}
			if past != wantPast || ahead != m.ahead {
				t.Errorf("%q at %v is %s | %s for the page, want %s | %s", m.Words, m.Now, past, ahead, wantPast, m.ahead)
			}
		}
	}
}

// TestMomentsOnPage: the page takes the same words as the commands.
func TestMomentsOnPage(t *testing.T) {
	t.Parallel()
	node, err := exec.LookPath("node")
	if err != nil {
		t.Skip("node is not here; TestConsolePast asks the browser")
	}
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "moment.mjs"), text(t, "console/moment.js"))
	checkMomentsOnPage(t, func(zone, cases string) string {
		writeFile(t, filepath.Join(dir, "test.mjs"), fmt.Sprintf("import * as moment from './moment.mjs'\nconst cases = %s\nconsole.log(JSON.stringify((%s)(moment)))", cases, askMoments))
		cmd := exec.Command(node, "test.mjs")
		cmd.Dir, cmd.Env = dir, []string{"TZ=" + zone}
		answers, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %s", err, answers)
		}
		return string(answers)
	})
}

// TestUnknownZone checks that a local time is refused, not read as UTC, if TZ cannot be loaded.
func TestUnknownZone(t *testing.T) {
	t.Parallel()
	const ns = "unknown-zone"
	s := newShell(t, adminKey, common(t).leader())
	s.env = append(s.env, "TZ=Europe/Nowhere")
	s.ok("set", ns, "A=1")
	s.fails(2, "Europe/Nowhere", "log", ns, "-since", "yesterday")
	s.fails(2, "Europe/Nowhere", "get", ns+"@9:00")
	s.fails(2, "Europe/Nowhere", "set", ns, "A=2", "-revert", "18:00")
	s.saying(" UTC", "", "set", ns, "A=3", "-revert", "1h")
	s.ok("log", ns, "-since", "1h")
	s.ok("log", ns, "-since", "2020-01-31T12:00:00Z")
	s.ok("run", "-once", ns, "--", "true")
	for _, zone := range []string{"", "UTC", ":UTC", "UTC0", "Etc/UTC", ":Asia/Tokyo"} {
		s.env = append(s.env, "TZ="+zone)
		s.ok("log", ns, "-since", "yesterday")
	}

	pkg, err := build.ImportDir(".", 0)
	if err != nil || !slices.Contains(pkg.Imports, "time/tzdata") {
		t.Errorf("the time zone database is not embedded: %v", err)
	}
}
