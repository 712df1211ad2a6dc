// This file serves a whole namespace as one file: ?raw, ?map and ?format. A document takes far more
// memory than its text, so this file also bounds how many large ones a node renders or parses at a
// time.

package main

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/semaphore"
)

// getEnvFile returns a namespace as NAME=VALUE lines.
func (s *server) getEnvFile(c *request) error {
	return s.sendRendered(c, formatEnv, func(values map[string]typedValue, _ renderLimit) ([]byte, error) {
		variables, _, err := naming{own: c.query.Has("own"), roundTrip: true}.variables(values)
		if err != nil {
			return nil, err
		}
		omitted := omitNonASCII(variables)
		text, err := formatVariables(variables, shellQuote, c.query.Has("plain"))
		if err == nil {
			c.setNotes(omittedNotes(omitted, "use map or format"))
		}
		return []byte(text), err
	})
}

// getMap returns a namespace as one JSON object, in the form that PATCH accepts.
func (s *server) getMap(c *request) error {
	return s.sendRendered(c, formatJSON, func(values map[string]typedValue, _ renderLimit) ([]byte, error) {
		return marshalMap(values), nil
	})
}

// exportFile returns a namespace as a file in ?format, without its recipients.
func (s *server) exportFile(c *request) error {
	format, err := parseFormat(c.query.Get("format"))
	if err != nil {
		return err
	}
	return s.sendRendered(c, format, func(values map[string]typedValue, limit renderLimit) (file []byte, err error) {
		delete(values, recipientsKey)
		if format == formatEnv {
			file, err = exportEnvFile(values)
		} else {
			file, err = limit.render(format, values)
		}
		if err != nil {
			return nil, err
		}
		c.setNotes(exportNotes(format, values))
		return file, nil
	})
}

func exportEnvFile(values map[string]typedValue) ([]byte, error) {
	variables, _, err := exportNaming.variables(values)
	if err != nil {
		return nil, err
	}
	text, err := formatEnvFile(variables, false)
	return []byte(text), err
}

// setNotes puts any notes into headerNote. It separates them by tabs, which no key can contain.
func (c *request) setNotes(notes []string) {
	const maxBytes = 2000 // proxies limit headers
	if len(notes) > 0 {
		c.w.Header().Set(headerNote, truncate(strings.Join(notes, "\t"), maxBytes))
	}
}

// exportNotes returns the warnings of "confman export" about a namespace that renders in a format.
func exportNotes(format fileFormat, values map[string]typedValue) (notes []string) {
	layer := map[string]layerValue{}
	for key, v := range values {
		layer[key] = layerValue{typedValue: v, key: key}
	}
	if format == formatEnv {
		variables, _, _ := exportNaming.variables(values) // a collision would not have rendered
		notes = append(notes, runsCodeNote(variables), misreadNote(variables))
	}
	if keys := referringKeys(layer); len(keys) > 0 {
		notes = append(notes, "these values refer to other settings: "+truncate(strings.Join(keys, ", "), 200)+
			"; the application must resolve ${NAME} itself")
	}
	if format != formatEnv {
		notes = append(notes, new(merger).duplicateNotes(layer)...)
	}
	return withoutStrings(notes, []string{""})
}

// referringKeys returns the sorted keys whose values refer to another setting of their layer.
func referringKeys(layer map[string]layerValue) []string {
	var keys []string
	for key, v := range layer {
		if referredNames(v.Value) != nil {
			keys = append(keys, key)
		}
	}
	if keys == nil { // the index of names is expensive
		return nil
	}
	x := newExpander(newNameScope(layer, func(int, string) bool { return true }))
	x.before = func(int) (nameScope, error) { return nameScope{}, nil }
	keys = slices.DeleteFunc(keys, func(key string) bool { return !x.refersToOther(key) })
	slices.Sort(keys)
	return keys
}

// A documentGate bounds the memory of large documents. Small ones never wait for it.
type documentGate struct {
	turn   *semaphore.Weighted // held while one is parsed and planned, or rendered
	unsent *semaphore.Weighted // the bytes of those that clients are still receiving
}

func newDocumentGate() documentGate {
	return documentGate{semaphore.NewWeighted(1), semaphore.NewWeighted(maxDocumentBytes * 3 / 2)}
}

// takeTurn waits for the turn. end may be called more than once.
func (g documentGate) takeTurn(ctx context.Context) (end func(), err error) {
	if g.turn.Acquire(ctx, 1) != nil {
		return nil, errDocumentsBusy
	}
	// By default, garbage may double the heap, and the largest documents need 250 MB of it.
	gcPercent := debug.SetGCPercent(40)
	return sync.OnceFunc(func() {
		debug.SetGCPercent(gcPercent)
		g.turn.Release(1)
	}), nil
}

// smallDocument is what a request may parse or render without a turn: about 10 MB of memory.
var smallDocument = renderLimit{nodes: 25_000, bytes: 1 << 20}

var errDocumentsBusy = errUnavailable.errorf("this node is busy with other large imports or exports; try again")

// admitBody waits for a turn if the request writes many keys or values. The turn ends with release,
// or when the response starts, because the client may receive it slowly.
func (c *request) admitBody() (release func(), err error) {
	isBulkPath := c.route.pattern == "/api/v1/config/{ns}" || c.route.pattern == batchPath
	if c.route.method == http.MethodGet || !isBulkPath {
		return func() {}, nil
	}

	isYAML := strings.HasPrefix(strings.ToLower(c.query.Get("format")), "y")
	mayHaveAliases := isYAML && bytes.ContainsRune(c.rawBody, '&')
	hasFewNodes := countBytes(c.rawBody, ",.:?[{#-\r\n") <= smallDocument.nodes
	if hasFewNodes && !mayHaveAliases {
		return func() {}, nil
	}

	ctx, cancel := context.WithDeadline(c.r.Context(), c.deadline())
	defer cancel()
	c.beforeSend, err = c.s.documents.takeTurn(ctx)
	return c.beforeSend, err
}

// sendRendered responds with the requested namespace as a file. If that turns out to be large, it
// starts again after waiting for a turn, so that it holds nothing while it waits and sends nothing
// stale.
func (s *server) sendRendered(c *request, format fileFormat, render func(map[string]typedValue, renderLimit) ([]byte, error)) error {
	attempt := func(maxBytes int, limit renderLimit) ([]byte, error) {
		values, err := s.readValues(c, maxBytes)
		if err != nil {
			return nil, err
		}
		return render(values, limit)
	}
	send := func(b []byte, err error) error {
		switch {
		case err != nil:
			return err
		case format == formatJSON:
			return c.send(http.StatusOK, "application/json", b)
		}
		return c.sendTextBytes(b)
	}
	if b, err := attempt(smallDocument.bytes, smallDocument); !errors.Is(err, errTooLarge) {
		return send(b, err)
	}

	ctx, cancel := context.WithTimeout(c.r.Context(), responseTimeout)
	defer cancel()
	reserved := int64(maxDocumentBytes)
	if s.documents.unsent.Acquire(ctx, reserved) != nil {
		return errDocumentsBusy
	}
	defer func() { s.documents.unsent.Release(reserved) }()
	endTurn, err := s.documents.takeTurn(ctx)
	if err != nil {
		return err
	}
	defer endTurn()
	b, err := attempt(maxEnvFileSize, renderLimit{maxDocumentNodes, maxDocumentBytes})
	endTurn()
	unused := max(reserved-int64(cap(b)), 0)
	s.documents.unsent.Release(unused)
	reserved -= unused
	return send(b, err)
}

// readValues returns the values of the requested namespace, or a 413 if they exceed maxBytes.
func (s *server) readValues(c *request, maxBytes int) (map[string]typedValue, error) {
	values, size := map[string]typedValue{}, 0
	err := s.scanEntries(c, "", func(r *record) bool {
		e := r.entry()
		values[e.Key] = typedValue{e.Value, e.Type}
		size += len(e.Key) + len(e.Value)
		return size <= maxBytes
	})
	if err == nil && size > maxBytes {
		err = errTooLarge.errorf("the namespace exceeds %d bytes; omit %s to read it in pages", maxBytes, c.route.selector)
	}
	return values, err
}
