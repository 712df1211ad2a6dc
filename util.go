// General helpers for text, lists, time and waiting. They know nothing of Confman.

package main

import (
	"context"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/VictoriaMetrics/metrics"
)

// truncate shortens s to at most n bytes plus an ellipsis, without splitting a character.
func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n] + "…"
}

// countOf returns a count with a noun that has a regular plural, as in "1 secret" and "2 secrets".
func countOf(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// joinFirst formats a list for a message, and only counts the names after the first n.
func joinFirst(names []string, n int) string {
	if len(names) > n {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:n], ", "), len(names)-n)
	}
	return strings.Join(names, ", ")
}

// commonPrefix returns the bytes with which both a and b start.
func commonPrefix(a, b string) string {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return a[:n]
}

// isUncleanSegment reports whether cleaning a path would remove this segment.
func isUncleanSegment(segment string) bool {
	return segment == "" || segment == "." || segment == ".."
}

// lazyRegexp compiles a pattern on first use. One that repeats a class hundreds of times would
// otherwise delay the start of every command.
func lazyRegexp(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

// lowerASCII lowercases only A to Z. Unicode's rules would turn the Kelvin sign into a "k", and so
// one user's address into another's.
func lowerASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r - 'A' + 'a'
		}
		return r
	}, s)
}

// countBytes returns how many bytes of text are among chars. Applied to the punctuation of a
// format, it bounds the number of values without parsing.
func countBytes[T string | []byte](text T, chars string) (n int) {
	var counts [256]int
	for i := range len(text) {
		counts[text[i]]++
	}
	for _, c := range []byte(chars) {
		n += counts[c]
	}
	return n
}

// formatUTCSeconds formats t as RFC 3339 in UTC, without fractional seconds.
func formatUTCSeconds(t time.Time) string { return t.UTC().Format(time.RFC3339) }

func laterTime(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// uniqueStrings concatenates lists and keeps the first occurrence of each string.
func uniqueStrings(lists ...[]string) (unique []string) {
	seen := map[string]bool{}
	for _, list := range lists {
		for _, s := range list {
			if !seen[s] {
				unique, seen[s] = append(unique, s), true
			}
		}
	}
	return unique
}

// withoutStrings returns the elements of list that are not in exclude.
func withoutStrings(list, exclude []string) []string {
	excluded := make(map[string]bool, len(exclude))
	for _, s := range exclude {
		excluded[s] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return excluded[s] })
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r >= utf8.RuneSelf })
}

func everyKey(string) bool { return true }

// containsAny reports whether list contains an element of wanted.
func containsAny(list, wanted []string) bool {
	return slices.ContainsFunc(wanted, func(s string) bool { return slices.Contains(list, s) })
}

// containsAll reports whether list contains every element of wanted.
func containsAll(list, wanted []string) bool {
	return !slices.ContainsFunc(wanted, func(s string) bool { return !slices.Contains(list, s) })
}

// changedNames returns the sorted names that were added, changed or removed.
func changedNames[V comparable](before, after map[string]V) (names []string) {
	for name, value := range after {
		if old, ok := before[name]; !ok || old != value {
			names = append(names, name)
		}
	}
	for name := range before {
		if _, ok := after[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// collect returns the items of a sequence, or its first error.
func collect[T any](seq iter.Seq2[T, error]) (all []T, err error) {
	for item, err := range seq {
		if err != nil {
			return nil, err
		}
		all = append(all, item)
	}
	return all, nil
}

// A fanOutResult is the outcome of one call made by fanOut.
type fanOutResult[T any] struct {
	target string
	value  T
	err    error
}

// fanOut calls f for all targets concurrently and yields the results as they arrive. If the caller
// stops early, the remaining calls finish in the background.
func fanOut[T any](targets []string, f func(target string) (T, error)) iter.Seq[fanOutResult[T]] {
	return func(yield func(fanOutResult[T]) bool) {
		results := make(chan fanOutResult[T], len(targets))
		for _, target := range targets {
			go func() {
				value, err := f(target)
				results <- fanOutResult[T]{target, value, err}
			}()
		}
		for range targets {
			if !yield(<-results) {
				return
			}
		}
	}
}

// sleepContext sleeps for d. It returns false if ctx is done first.
func sleepContext(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// pollUntil waits until f returns true, for conditions that offer no notification. It returns false
// if ctx is done first.
func pollUntil(ctx context.Context, f func() bool) bool {
	for !f() {
		if !sleepContext(ctx, 10*time.Millisecond) {
			return false
		}
	}
	return true
}

// nudge sends on a channel that has a buffer of one, unless that is full.
func nudge(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func sendUntilDone[T any](ctx context.Context, c chan<- T, value T) {
	select {
	case c <- value:
	case <-ctx.Done():
	}
}

// signalRepeatWindow is how long after a signal another one counts as the same. Under "timeout" or
// "npm run", one cancellation arrives twice: from the parent, and through the process group.
const signalRepeatWindow = time.Second

// latencyHistogram returns a histogram whose buckets range from a typical read (0.1 ms) to beyond
// a typical timeout.
func latencyHistogram(name string) *metrics.PrometheusHistogram {
	return metrics.GetOrCreatePrometheusHistogramExt(name, []float64{
		.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10,
	})
}
