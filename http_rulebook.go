// Which rules there are: the settings of each namespace that has RULES_FOR. entry_rule.go says what a rule is.

package main

import (
	"slices"
	"strings"
	"sync"
)

// maxCompiled limits the memory of the cache of compiled rules, in bytes.
const maxCompiled = 48 << 20

// A rulebook is the rules of all namespaces, as this node has applied them.
type rulebook struct {
	mu       sync.Mutex       // guards the rest
	changed  watcher          // rung when a namespace of rules has changed; nil before the first write
	sets     []*ruleSet       // in the order of their namespaces
	compiled map[string]*rule // by text
	size     int              // estimated bytes of these
}

// now returns the rules that hold now. They are read again after a change of theirs, and compiled when a value is checked.
func (b *rulebook) now(st *store) ([]*ruleSet, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.changed == nil {
		b.changed = st.watches.add(rulesSubject)
		b.changed.ring()
	}
	select {
	case <-b.changed:
	default:
		return b.sets, nil
	}

	var sets []*ruleSet
	err := st.view(func(v *view) error {
		for n, err := range v.namespaces("", "") {
			if err != nil {
				return err
			}
			set, err := v.ruleSet(n.Path)
			if err != nil {
				return err
			}
			if set != nil {
				sets = append(sets, set)
			}
		}
		return nil
	})
	if err != nil {
		b.changed.ring()
		return nil, err
	}
	b.sets = sets
	return sets, nil
}

// ruleSet returns the rules that a namespace has for others, or nil.
func (v *view) ruleSet(ns string) (*ruleSet, error) {
	r, err := v.record(bucketEntries, entryKey(ns, rulesKey))
	if err != nil || r == nil {
		return nil, err
	}
	set := &ruleSet{ns: ns, texts: map[string][]string{}}
	for r, err := range v.entries(ns, "", "") {
		if err != nil {
			return nil, err
		}
		e, err := r.entry()
		if err != nil {
			return nil, err
		}
		set.add(e.Key, e.Value)
	}
	return set, nil
}

// setOf returns the rules that a namespace has for others, or nil.
func setOf(sets []*ruleSet, ns string) *ruleSet {
	i, isThere := slices.BinarySearchFunc(sets, ns, func(set *ruleSet, ns string) int { return strings.Compare(set.ns, ns) })
	if !isThere {
		return nil
	}
	return sets[i]
}

// rule returns the rule that a text is. It is compiled once, unless there are so many that not all are kept.
func (b *rulebook) rule(text string) *rule {
	b.mu.Lock()
	r := b.compiled[text]
	b.mu.Unlock()
	if r != nil {
		return r
	}

	r, _ = parseRule(text) // it was checked when it was set
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.compiled == nil || b.size+r.size > maxCompiled {
		b.compiled = map[string]*rule{}
		b.size = 0
	}
	b.compiled[text] = r
	b.size += r.size
	return r
}
