// This file converts between YAML and docNodes. It reads yaml.Node, which keeps the digits of
// numbers but skips the library's checks for duplicate keys and excessive aliasing.

package main

import (
	"cmp"
	"io"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// parseYAML returns the chosen document. Empty documents do not count.
func parseYAML(text string, document int, notes *diagnostics) (docNode, error) {
	// Without this, a block scalar on the last line would depend on the file's final newline.
	if !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	if err := checkYAMLLimits(text); err != nil {
		return docNode{}, err
	}
	text = yamlVersion12.ReplaceAllString(text, "${1}1") // the library accepts only %YAML 1.1
	erbLine := 0
	if at := erbTag.FindStringIndex(text); at != nil {
		erbLine = lineNumber([]byte(text), int64(at[0]))
		notes.add(erbLine, "an ERB tag becomes a string, which an export may quote"+adviceStoreWhole)
	}
	var roots []*yaml.Node
	for d := yaml.NewDecoder(strings.NewReader(text)); ; {
		var doc yaml.Node
		err := d.Decode(&doc)
		if err == io.EOF {
			break
		}
		if err != nil && erbLine > 0 {
			return docNode{}, errBadRequest.quotef("%s; line %d has an ERB tag%s",
				asProblem(yamlSyntaxError(err, text)).detail, erbLine, adviceStoreWhole)
		}
		if err != nil {
			return docNode{}, yamlSyntaxError(err, text)
		}
		if root := doc.Content[0]; root.Kind != yaml.ScalarNode || root.ShortTag() != "!!null" {
			roots = append(roots, root)
		}
	}
	index, err := selectDocument(document, len(roots), func(i int, name string) (int, string) {
		return roots[i].Line, yamlLookup(roots[i], name)
	})
	if err != nil {
		return docNode{}, err
	}
	r := yamlReader{notes: notes, expanding: map[*yaml.Node]bool{}}
	return r.read(roots[index], 0)
}

// The syntax of Rails, which does not survive an import and an export.
var (
	erbTag     = regexp.MustCompile(`(?s)<%[-=#\s].*?%>`)
	rubySymbol = regexp.MustCompile(`^:[A-Za-z_]\w*$`)
)

const adviceStoreWhole = `; store a Rails file whole, with "confman set NAMESPACE -f KEY=FILE"`

// checkYAMLLimits limits the tree of the library, which has no limit of its own. Each value or
// comment needs an indicator. Those in strings count too, but no real file has that many.
func checkYAMLLimits(text string) error {
	indicators := countBytes(text, ",:?[{#")
	for i := 1; i < len(text); i++ {
		if text[i-1] != '-' {
			continue
		}
		if text[i] <= ' ' || text[i] >= utf8.RuneSelf { // some line breaks are not ASCII
			indicators++
		}
	}
	if indicators > maxFileValues {
		return errTooManyValues
	}
	if at := yamlLongTagPrefix.FindStringIndex(text); at != nil { // it is copied into each node that uses it
		return lineErrorf(lineNumber([]byte(text), int64(at[0])), "unsupported YAML tag prefix; remove the directive")
	}
	return nil
}

var (
	yamlLongTagPrefix = regexp.MustCompile(`%TAG[ \t]+!\S*[ \t]+\S{64}`)
	yamlVersion12     = regexp.MustCompile(`^((?:[ \t]*(?:#.*)?\n)*%YAML +1\.)2`)
	yamlParserError   = regexp.MustCompile(`^did not find expected (key|node|'[-,]'|<document)`)
	yamlErrorPattern  = regexp.MustCompile(`(?s)^yaml: (?:line (\d+): )?(.*)`)
	yamlUnknownAnchor = regexp.MustCompile(`^unknown anchor '(.*)' referenced`)
	yamlTabIndent     = regexp.MustCompile(`(?m)^ *\t[ \t]*[^#\s]`)
)

// yamlSyntaxError rewords the library's error where it quotes the input or omits the cause.
func yamlSyntaxError(err error, text string) error {
	line, cause := 0, "syntax error"
	if m := yamlErrorPattern.FindStringSubmatch(err.Error()); m != nil {
		line, _ = strconv.Atoi(m[1])
		cause = m[2]
	}
	if yamlParserError.MatchString(cause) { // these give the start of the enclosing block, counted from 0
		return lineErrorf(line+1, "invalid YAML on this line or below: %s; check indentation, quotes and brackets", cause)
	}
	line = max(line, 1)
	lineAt := func(offset int) int { return lineNumber([]byte(text), int64(max(offset, 0))) }

	if m := yamlUnknownAnchor.FindStringSubmatch(cause); m != nil {
		return lineErrorf(lineAt(strings.Index(text, "*"+m[1])),
			"invalid YAML: an alias refers to an unknown anchor; quote a value that starts with *")
	}

	tab := yamlTabIndent.FindStringIndex(text)
	causedByTab := func(offset int) bool { return lineAt(offset) == line || strings.Contains(cause, "tab character") }
	switch {
	case strings.Contains(cause, "exceeded max depth"):
		return depthError(line)
	case strings.Contains(cause, "control characters"):
		line = lineAt(strings.IndexFunc(text, func(r rune) bool { return needsEscape(r) && !unicode.IsSpace(r) }))
	case tab != nil && causedByTab(tab[0]):
		line = max(line, lineAt(tab[0]))
		cause = "a tab is used for indentation; use spaces"
	case strings.Contains(cause, "cannot start any token"):
		cause += "; quote a value that starts with @, % or `, and indent with spaces instead of tabs"
	}
	return lineErrorf(line, "invalid YAML: %s", cause)
}

// yamlLookup returns the value of a dotted name, however its parts are nested, or "". It joins the
// items of a list with commas.
func yamlLookup(n *yaml.Node, name string) string {
	for i := 0; n.Kind == yaml.MappingNode && i < len(n.Content); i += 2 {
		key, value := n.Content[i].Value, n.Content[i+1]
		found := ""
		if rest, ok := strings.CutPrefix(name, key+"."); ok {
			found = yamlLookup(value, rest)
		} else if key == name && value.Kind != yaml.MappingNode {
			var items []string
			for _, item := range value.Content {
				items = append(items, item.Value)
			}
			found = value.Value + strings.Join(items, ",")
		}
		if found != "" {
			return found
		}
	}
	return ""
}

// Limits on what the aliases of one document expand to.
const (
	maxAliasNodes = 100_000
	maxAliasBytes = maxChangedBytes
)

// A yamlReader converts yaml.Nodes to docNodes, expanding aliases and merge keys.
type yamlReader struct {
	notes      *diagnostics
	expanding  map[*yaml.Node]bool // the anchors whose aliases are being expanded
	aliasNodes int
	aliasBytes int
}

// note records a note, but not again for each alias of the node.
func (r *yamlReader) note(y *yaml.Node, text string) {
	if len(r.expanding) == 0 {
		r.notes.add(y.Line, text)
	}
}

// read converts y, which has depth ancestors.
func (r *yamlReader) read(y *yaml.Node, depth int) (docNode, error) {
	if err := r.countExpansion(y); err != nil {
		return docNode{}, err
	}
	switch {
	case y.Kind == yaml.AliasNode:
		if r.expanding[y.Alias] {
			return docNode{}, lineErrorf(y.Line, "an alias refers to a value that contains it")
		}
		if len(r.expanding) == maxJSONDepth {
			return docNode{}, depthError(y.Line)
		}
		r.expanding[y.Alias] = true
		defer delete(r.expanding, y.Alias)
		return r.read(y.Alias, depth)
	case y.Kind == yaml.ScalarNode:
		return r.scalar(y)
	case depth >= maxJSONDepth:
		return docNode{}, depthError(y.Line)
	case y.Kind == yaml.MappingNode && y.ShortTag() == "!!map":
		return r.mapping(y, depth)
	case y.Kind != yaml.SequenceNode || y.ShortTag() != "!!seq":
		return docNode{}, yamlTagError(y)
	}
	n := docNode{kind: kindArray, children: make([]docNode, 0, len(y.Content))}
	for _, item := range y.Content {
		child, err := r.read(item, depth+1)
		if err != nil {
			return n, err
		}
		n.children = append(n.children, child)
	}
	return n, nil
}

// countExpansion charges y to the limits if it is being read through an alias.
func (r *yamlReader) countExpansion(y *yaml.Node) error {
	if len(r.expanding) == 0 {
		return nil
	}
	r.aliasNodes++
	r.aliasBytes += len(quoteString(y.Value)) - len(`""`) // as it is stored in an array
	if r.aliasNodes > maxAliasNodes || r.aliasBytes > maxAliasBytes {
		return errBadRequest.errorf("YAML aliases expand to more than %d values or %d bytes; use fewer aliases",
			maxAliasNodes, maxAliasBytes)
	}
	return nil
}

// yamlTagError does not name the tag, which may be an unquoted password.
func yamlTagError(y *yaml.Node) error {
	return lineErrorf(y.Line, "unsupported YAML tag; remove it, or quote a value that starts with !")
}

func (r *yamlReader) mapping(y *yaml.Node, depth int) (docNode, error) {
	n := docNode{kind: kindObject}
	lines := map[string]int{} // by name
	var merge *yaml.Node
	for i := 0; i < len(y.Content); i += 2 {
		key, value := y.Content[i], y.Content[i+1]
		if key.Kind == yaml.ScalarNode && key.ShortTag() == "!!merge" {
			if merge != nil {
				return n, lineErrorf(key.Line, `duplicate key "<<"; merge several mappings with <<: [*a, *b]`)
			}
			merge = value
			continue
		}
		name, err := r.name(key, depth)
		if err != nil {
			return n, err
		}
		if first, ok := lines[name]; ok {
			return n, duplicateKeyError(key.Line, name, first)
		}
		lines[name] = key.Line
		child, err := r.read(value, depth+1)
		if err != nil {
			return n, err
		}
		isPlainScalar := value.Kind == yaml.ScalarNode && value.Style == 0
		if isPlainScalar && yamlOldBool.MatchString(value.Value) {
			r.note(value, "yes, no, on and off are stored as strings; write true or false for a boolean")
		}
		child.name = name
		n.children = append(n.children, child)
	}
	if merge == nil {
		return n, nil
	}

	// The mapping's own keys take precedence, and then those of the earlier source.
	sources := []*yaml.Node{merge}
	if merge.Kind == yaml.SequenceNode {
		sources = merge.Content
	}
	var merged []docNode
	for _, source := range sources {
		sourceDepth := depth
		if source.Kind != yaml.AliasNode {
			sourceDepth++ // nested in the text, although not in the result
		}
		from, err := r.read(source, sourceDepth)
		if err != nil {
			return n, err
		}
		if from.kind != kindObject {
			return n, lineErrorf(source.Line, "the merge key << needs a mapping or a list of mappings")
		}
		for _, child := range from.children {
			if _, ok := lines[child.name]; !ok {
				lines[child.name] = source.Line
				merged = append(merged, child)
			}
		}
	}
	n.children = append(merged, n.children...)
	return n, nil
}

// name returns the key of a mapping as written.
func (r *yamlReader) name(key *yaml.Node, depth int) (string, error) {
	n, err := r.read(key, depth+1)
	switch {
	case err != nil:
		return "", err
	case n.isContainer():
		return "", lineErrorf(key.Line, "a key must be a scalar; quote a value such as {{ name }}")
	case key.Style == 0 && strings.HasPrefix(n.text, noBreakSpace):
		r.note(key, "a non-breaking space is part of the name, not indentation; replace it with a space")
	case n.kind != kindString:
		r.note(key, "a name of type "+string(n.kind)+" becomes a string")
	}
	return cmp.Or(key.Alias, key).Value, nil
}

func (r *yamlReader) scalar(y *yaml.Node) (docNode, error) {
	switch tag := y.ShortTag(); tag {
	case "!!str", "!!timestamp", "!!merge":
		if y.Style == 0 && rubySymbol.MatchString(y.Value) {
			r.note(y, "a Ruby symbol becomes a string"+adviceStoreWhole)
		}
		return docNode{kind: kindString, text: y.Value}, nil
	case "!!null":
		spellsNull := y.Value == "" || y.Value == "~" || strings.EqualFold(y.Value, "null")
		if spellsNull {
			return docNode{kind: kindNull, text: "null"}, nil
		}
	case "!!bool":
		if text := strings.ToLower(y.Value); text == "true" || text == "false" {
			if text != y.Value {
				r.note(y, noteRewritten)
			}
			return docNode{kind: kindBool, text: text}, nil
		}
	case "!!int", "!!float":
		if yamlLeadingZero.MatchString(y.Value) {
			r.note(y, "a number with a leading zero is stored as a string")
			return docNode{kind: kindString, text: y.Value}, nil
		}
		if yamlNonFinite.MatchString(y.Value) {
			r.note(y, noteNonFinite)
			return docNode{kind: kindString, text: y.Value}, nil
		}
		if text := yamlNumber(y.Value); text != "" {
			isTaggedFloat := tag == "!!float" && y.Style&yaml.TaggedStyle != 0
			if isTaggedFloat && !strings.ContainsAny(text, ".eE") {
				text += ".0"
			}
			if text == y.Value && yamlFloat(text) != text {
				r.note(y, "a value is read as a number with an exponent, which an export as YAML rewrites; quote it if it is a string")
			}
			return numberNode(text, y.Value, func(note string) { r.note(y, note) }), nil
		}
	default:
		return docNode{}, yamlTagError(y)
	}
	return docNode{}, lineErrorf(y.Line, "the value does not match its YAML tag")
}

const noteNonFinite = "infinity or NaN is stored as a string"

var (
	yamlOldBool     = regexp.MustCompile(`^(?i:yes|no|on|off)$`)
	yamlLeadingZero = regexp.MustCompile(`^[-+]?0_*[0-9]`)
	yamlNonFinite   = regexp.MustCompile(`^[-+]?\.(?i:inf|nan)$`)
	yamlDecimal     = regexp.MustCompile(`^(?:\+|(-))?([0-9]*)(\.[0-9]*)?([eE][-+]?[0-9]+)?$`)
)

// yamlNumber converts a number such as 0x1f, 1_000 or +.5 to JSON syntax, or returns "".
func yamlNumber(text string) string {
	text = strings.ReplaceAll(text, "_", "")
	if m := yamlDecimal.FindStringSubmatch(text); m != nil && m[2]+strings.TrimPrefix(m[3], ".") != "" {
		sign := m[1]
		whole := cmp.Or(m[2], "0")
		fraction := m[3]
		exponent := m[4]
		if fraction == "." {
			fraction = ".0"
		}
		return sign + whole + fraction + exponent
	}
	const maxDigits = 100 // conversion takes quadratic time
	if len(text) <= maxDigits {
		if n, ok := new(big.Int).SetString(text, 0); ok {
			return n.String()
		}
	}
	return ""
}

func (w *docWriter) writeYAML(root docNode) {
	if len(root.children) == 0 {
		w.write("{}\n")
	}
	w.writeYAMLBlock(root, "", "")
}

// writeYAMLBlock writes the children of n, the first one after the prefix first and the others after
// indent. The library's encoder is not used because it buffers hundreds of bytes for each value.
func (w *docWriter) writeYAMLBlock(n docNode, first, indent string) {
	const maxImplicitKey = 1000 // parsers look at most 1024 characters ahead for the colon
	inner := indent + "  "
	for _, child := range n.children {
		w.write(first)
		first = indent
		switch name := yamlString(child.name); {
		case n.kind == kindArray:
			w.write("-")
		case len(name) > maxImplicitKey:
			w.write("? ", name, "\n", indent, ":")
		default:
			w.write(name, ":")
		}

		switch {
		case len(child.children) > 0 && n.kind == kindArray:
			w.writeYAMLBlock(child, " ", inner)
		case len(child.children) > 0:
			w.writeYAMLBlock(child, "\n"+inner, inner)
		case child.kind == kindString && fitsYAMLLiteral(child.text):
			w.writeYAMLLiteral(child.text, inner)
		case child.kind == kindString || child.kind == kindDatetime:
			w.write(" ", yamlString(child.text), "\n")
		case child.kind == kindNumber:
			w.write(" ", yamlFloat(child.text), "\n")
		default:
			w.write(" ", string(child.appendJSON(nil)), "\n")
		}
	}
}

// yamlFloat writes 1e5 as 1.0e+5, because YAML 1.1 reads an exponent only after a dot, and with a
// sign.
func yamlFloat(number string) string {
	i := strings.IndexAny(number, "eE")
	if i < 0 {
		return number
	}
	mantissa := number[:i]
	e := number[i : i+1]
	exponent := number[i+1:]
	if !strings.Contains(mantissa, ".") {
		mantissa += ".0"
	}
	if exponent[0] != '-' && exponent[0] != '+' {
		e += "+"
	}
	return mantissa + e + exponent
}

// fitsYAMLLiteral reports whether s has several lines and can be written as a block scalar without
// an indentation indicator or trailing blank lines.
func fitsYAMLLiteral(s string) bool {
	unprintable := func(r rune) bool { return needsEscape(r) && r != '\n' && r != '\t' }
	body := strings.TrimSuffix(s, "\n")
	isTrimmed := body != "" && body == strings.TrimSpace(body)
	return strings.Contains(s, "\n") && isTrimmed && !strings.ContainsFunc(s, unprintable)
}

func (w *docWriter) writeYAMLLiteral(s, indent string) {
	s, endsLine := strings.CutSuffix(s, "\n")
	if endsLine {
		w.write(" |\n")
	} else {
		w.write(" |-\n")
	}
	for line := range strings.SplitSeq(s, "\n") {
		if line != "" {
			w.write(indent, line)
		}
		w.write("\n")
	}
}

// yamlString quotes s unless both YAML 1.1 and 1.2 read it as a plain string. Numbers, dates and
// syntax never start with a letter, so only a few words need a special case.
func yamlString(s string) string {
	switch strings.ToLower(s) {
	case "y", "n", "yes", "no", "on", "off", "true", "false", "null":
		return quoteString(s)
	}
	first, _ := utf8.DecodeRuneInString(s)
	startsSafely := unicode.IsLetter(first) || first == '/' || first == '$'
	hasSyntax := strings.Contains(s+" ", ": ") || strings.Contains(s, " #") || strings.HasSuffix(s, " ")
	needsQuotes := !startsSafely || hasSyntax || strings.ContainsFunc(s, needsEscape)
	if needsQuotes {
		return quoteString(s)
	}
	return s
}
