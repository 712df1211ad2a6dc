// This file serves GET /api/v1/variables, which merges layers as "confman get -where" does, and
// lets a client watch the result. It neither decrypts nor expands.

package main

import (
	"maps"
	"slices"
	"strings"
)

// A variableItem is an item in the response of listVariables.
type variableItem struct {
	Name      string   `json:"name"`
	Value     string   `json:"value"`
	Layer     string   `json:"layer"`     // that wins
	Key       string   `json:"key"`       // in that layer
	Overrides []string `json:"overrides"` // the other layers that have the variable, in order
	Secret    bool     `json:"secret"`    // Value is a ciphertext
}

// listVariables lists the merged variables of ?layers by name.
func (s *server) listVariables(c *request) error {
	refs, err := c.layersParam()
	if err != nil {
		return err
	}
	p, err := c.parsePage('v', 1000, 10000)
	if err != nil {
		return err
	}
	cond, err := parseCondition(c.r)
	if err != nil {
		return err
	}
	fresh, err := s.awaitFreshness(c)
	if err != nil {
		return err
	}
	stored := make([]nsRevision, len(refs))
	for i, ref := range refs {
		stored[i] = nsRevision{ref.ns, latestRevision}
		if !ref.isPast() {
			continue
		}
		if stored[i].rev, err = s.resolveWhen(c, ref.when); err != nil {
			return err
		}
	}
	return s.sendPage(c, fresh, p, func(v *view) error {
		if err := c.checkLayers(v, cond, refs, stored); err != nil {
			return err
		}
		return v.addVariables(p, refs, stored)
	})
}

// checkLayers sets the ETag and evaluates cond, without reading any key. The ETag is the highest
// revision of any layer. A change gets a revision above all others, so it always raises the ETag.
// A layer at a relative time can change without that, and leaves the result without an ETag.
func (c *request) checkLayers(v *view, cond condition, refs references, stored []nsRevision) error {
	var etag uint64
	for _, layer := range stored {
		if err := v.checkNamespaceExisted(layer.ns); err != nil {
			return cond.checkMissing(err)
		}
		rev := layer.rev
		if rev == latestRevision {
			n := v.namespace(layer.ns)
			if n.Deleted { // the other layers may describe another environment
				return cond.checkMissing(noNamespaceError("the layer %s has been deleted", layer.ns))
			}
			rev = n.Revision
		}
		etag = max(etag, rev)
	}
	if slices.ContainsFunc(refs, reference.isRelative) {
		return checkUntagged(c.r, true)
	}
	c.setETag(etag)
	if !cond.isSet() {
		return nil
	}
	return cond.checkRead(v.currentAt(etag))
}

// watchLayers is the watch of a long poll for ?layers.
func watchLayers(c *request) (w watch, _ error) {
	refs, err := c.layersParam()
	if err != nil {
		return w, err
	}
	for _, ref := range refs {
		if ref.isRelative() {
			return w, errBadRequest.errorf("wait cannot follow a layer at a relative time; pin %s to a revision", ref.ns)
		}
		w.topics = append(w.topics, ref.ns)
		if !ref.isPast() {
			w.namespaces = append(w.namespaces, ref.ns)
		}
	}
	return w, nil
}

// layersParam parses ?layers, each of which the caller must be able to read.
func (c *request) layersParam() (refs references, _ error) {
	texts := strings.Split(c.query.Get("layers"), ",")
	if slices.Contains(texts, "") || len(texts) > maxGroupLayers {
		return nil, errBadRequest.errorf("layers must list 1 to %d namespaces, as in layers=common,web", maxGroupLayers)
	}
	for _, text := range texts {
		ref, err := c.readableRef(text)
		if err != nil {
			return nil, err
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// addVariables fills a page. It reads only the values that it adds.
func (v *view) addVariables(p *page, refs references, stored []nsRevision) error {
	merged, err := v.mergeKeys(stored, p.from, p.limit+1) // the extra name starts the next page
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		winner := merged[name]
		r, err := v.recordAt(stored[winner.layer].ns, winner.value, stored[winner.layer].rev)
		if err != nil {
			return err
		}
		e := r.entry()
		item := variableItem{Name: name, Value: typedValue{e.Value, e.Type}.text(), Layer: refs[winner.layer].String(), Key: e.Key}
		item.Secret = isEncrypted(e.Value)
		for _, i := range winner.overridden {
			item.Overrides = append(item.Overrides, refs[i].String())
		}
		if !p.add(name, marshalInTx(item)) {
			break
		}
	}
	return nil
}

// mergeKeys merges layers, with keys in place of values, and returns the first count variables that
// are not before from. It holds only those and one layer at a time, however many layers there are.
func (v *view) mergeKeys(layers []nsRevision, from string, count int) (map[string]layeredVariable, error) {
	merged := map[string]layeredVariable{}
	end := "" // once set, count names precede it, whatever later layers add
	for i, layer := range layers {
		keys, err := v.variableKeys(layer)
		if err != nil {
			return nil, err
		}
		maps.DeleteFunc(keys, func(name, _ string) bool {
			isPastEnd := end != "" && name >= end
			return name < from || isPastEnd
		})
		mergeLayer(merged, i, keys)
		if len(merged) <= count {
			continue
		}
		excess := slices.Sorted(maps.Keys(merged))[count:]
		end = excess[0]
		for _, name := range excess {
			delete(merged, name)
		}
	}
	return merged, nil
}

// variableKeys returns the key behind each variable that a layer gives an application.
func (v *view) variableKeys(layer nsRevision) (map[string]string, error) {
	records, err := v.entriesAt(layer.ns, "", "", layer.rev)
	if err != nil {
		return nil, err
	}
	var keys []string
	for r := range records {
		keys = append(keys, r.name())
	}
	byName, _, clashes := naming{}.names(slices.Values(keys))
	delete(byName, recipientsKey)
	if err := clashes.check(); err != nil {
		return nil, asProblem(err).inField(layer.ns)
	}
	return byName, nil
}
