package manifests

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"path/filepath"
	"regexp"
	"strings"

	yaml "go.yaml.in/yaml/v3"
	kyaml "sigs.k8s.io/yaml"

	"headgate/internal/textfile"
)

// document is one value of a file, as JSON, with the tree that knows its lines.
type document struct {
	line int // of its first key, counted from 1
	json []byte
	node *yaml.Node // nil when only the line of the document is known
	base int        // lines before node's text
	// salvaged is set for a document that does not parse. json is a guess then, or nil, and must never be served.
	salvaged bool
	text     []byte // of a salvaged document, as the file has it
}

// syntaxError is a text that is neither YAML nor JSON.
type syntaxError struct {
	line int
	text string
}

func (e *syntaxError) Error() string { return e.text }

// documents takes the file of that name apart. An error is always a *syntaxError, the first one: then nothing of the file may be served,
// since a mistake in one document may swallow the marker of the next. The list then has the documents that parse, and what can be
// salvaged of the others.
func documents(name string, content []byte) ([]document, error) {
	content, err := textfile.Decode(content)
	var first, notJSON *syntaxError
	if undecoded := (*textfile.Error)(nil); errors.As(err, &undecoded) {
		first = notYAML(undecoded, part{})
		content = bytes.ReplaceAll(content, []byte{0}, nil)
	} else if looksLikeJSON(content) {
		var list []document
		if list, notJSON = jsonDocuments(content); notJSON == nil {
			return list, nil
		}
	}
	var list []document
	reader := newYAMLReader(content)
	for _, p := range split(content) {
		d, err := reader.document(p)
		if err != nil {
			first = cmp.Or(first, err)
			list = append(list, reader.salvage(p)...)
		} else if d != nil {
			list = append(list, *d)
		}
	}
	switch {
	case first == nil:
		return list, nil
	case notJSON != nil && meantAsJSON(name, content):
		return list, notJSON // JSON's parser knows the better line
	}
	return list, first
}

// looksLikeJSON is true for an object whose first key is quoted; a flow mapping of YAML may begin so, too.
func looksLikeJSON(content []byte) bool {
	inner, ok := bytes.CutPrefix(bytes.TrimSpace(content), []byte("{"))
	return ok && bytes.HasPrefix(bytes.TrimSpace(inner), []byte(`"`))
}

// meantAsJSON guesses the intended format of an invalid file. A file with a YAML name may hold JSON, but then has no document markers.
func meantAsJSON(name string, content []byte) bool {
	return filepath.Ext(name) == ".json" || len(split(content)) == 1 && !onlyYAML.Match(content)
}

// onlyYAML is a key without quotes, or a comment, at the start of a line: in YAML only.
var onlyYAML = regexp.MustCompile(`(?m)^\s*(?:[A-Za-z][\w./-]*\s*:|#)`)

// part is the text between two markers, and the number of lines before it.
type part struct {
	text   []byte
	before int
}

// lines cuts where the YAML libraries do: also after NEL, LS and PS (YAML 1.1 section 5.4).
func lines(text []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		start := 0
		for i, r := range string(text) {
			if r != '\n' && r != '\u0085' && r != '\u2028' && r != '\u2029' {
				continue
			}
			end := i + len(string(r))
			if !yield(text[start:end]) {
				return
			}
			start = end
		}
		if start < len(text) {
			yield(text[start:])
		}
	}
}

var (
	// marker begins or ends a document (YAML 1.2 section 9.1.2): at the start of a line it is never content.
	marker           = regexp.MustCompile(`^(?:---|\.\.\.)(?:[ \t\n\x{85}\x{2028}\x{2029}]|$)`)
	versionDirective = regexp.MustCompile(`^%YAML 1\.\d\s*$`)
)

// split cuts at the markers.
func split(content []byte) []part {
	var parts []part
	var text []byte
	before, line := 0, 0
	for raw := range lines(content) {
		switch {
		case (bytes.HasPrefix(raw, []byte("---")) || bytes.HasPrefix(raw, []byte("..."))) && marker.Match(raw):
			parts = append(parts, part{text, before})
			// What follows a marker on its line belongs to the new document.
			text = append([]byte("   "), bytes.TrimLeft(raw[3:], "\t")...)
			before = line
		case raw[0] == '%' && versionDirective.Match(raw): // of the next document
			text = append(text, '\n')
		default:
			text = append(text, raw...)
		}
		line++
	}
	return append(parts, part{text, before})
}

// yamlReader reads the documents of one file, and counts what they have in common.
type yamlReader struct {
	aliasRoom   int // bytes that aliases may still add
	salvageRoom int // bytes that may still be parsed to repair documents
}

func newYAMLReader(content []byte) *yamlReader {
	return &yamlReader{aliasRoom: aliasRoom(len(content)), salvageRoom: salvageRoom}
}

// document gives nil for a part without content.
func (y *yamlReader) document(p part) (*document, *syntaxError) {
	node, refused := y.tree(p)
	if node == nil {
		return nil, refused
	}
	// Values are read as kubectl reads them (YAML 1.1 booleans, duplicate keys refused).
	raw, err := kyaml.YAMLToJSONStrict(p.text)
	if err != nil {
		return nil, notYAML(textfile.YAMLError(err, p.text), p)
	}
	if string(raw) == "null" {
		return nil, nil
	}
	return &document{line: p.before + node.Line, json: raw, node: node, base: p.before}, nil
}

// tree parses a part without resolving its aliases, and makes sure that there is room to do so. It gives nil for a blank part.
func (y *yamlReader) tree(p part) (*yaml.Node, *syntaxError) {
	if isBlank(p.text) {
		return nil, nil
	}
	if len(p.text) > maxObjectBytes {
		return nil, tooLarge(p.before+1, "the document")
	}
	var tree yaml.Node
	decoder := yaml.NewDecoder(bytes.NewReader(p.text))
	err := decoder.Decode(&tree)
	if err == nil {
		// The libraries stop at the end of the first value, whatever follows it.
		if err = decoder.Decode(new(yaml.Node)); err == nil {
			return nil, &syntaxError{p.before + 1, "this is not YAML: a second document follows: write --- on a line of its own"}
		}
	}
	if !errors.Is(err, io.EOF) {
		return nil, notYAML(textfile.YAMLError(err, p.text), p)
	}
	if len(tree.Content) == 0 {
		return nil, nil
	}
	if bytes.Contains(p.text, []byte(noBreakSpace)) {
		if word := besideNoBreakSpace(&tree); word != nil {
			return nil, &syntaxError{p.before + word.Line, "this is not YAML: write spaces, not non-breaking spaces; quote a value that needs one"}
		}
	}
	if err := y.admitAliases(tree.Content[0], p); err != nil {
		return nil, err
	}
	return tree.Content[0], nil
}

// noBreakSpace comes with text that is copied from a web page.
const noBreakSpace = "\u00a0"

// besideNoBreakSpace finds an unquoted key or value that begins or ends with one. To YAML it is a letter, so such a document may
// parse, with all nesting lost or with another path than its author sees.
func besideNoBreakSpace(node *yaml.Node) *yaml.Node {
	for _, inner := range node.Content {
		if inner.Style == 0 && strings.Trim(inner.Value, noBreakSpace) != inner.Value {
			return inner
		}
		if word := besideNoBreakSpace(inner); word != nil {
			return word
		}
	}
	return nil
}

func tooLarge(line int, what string) *syntaxError {
	return &syntaxError{line, fmt.Sprintf("%s is larger than %d MiB: no API server would take it", what, maxObjectBytes>>20)}
}

func notYAML(err *textfile.Error, p part) *syntaxError {
	return &syntaxError{p.before + err.Line, "this is not YAML: " + err.Reason}
}

// isBlank is true when there is nothing but comments and directives.
func isBlank(text []byte) bool {
	for line := range lines(text) {
		trimmed := bytes.TrimSpace(line)
		if len(trimmed) > 0 && trimmed[0] != '#' && !bytes.HasPrefix(line, []byte("%TAG ")) && !bytes.HasPrefix(line, []byte("%YAML ")) {
			return false
		}
	}
	return true
}

// jsonDocuments reads JSON values that follow each other.
func jsonDocuments(content []byte) ([]document, *syntaxError) {
	var list []document
	line := 1
	for end := 0; ; {
		start := len(content) - len(bytes.TrimLeft(content[end:], " \t\n"+textfile.BOM))
		if start == len(content) {
			return list, nil
		}
		var raw json.RawMessage
		if err := json.NewDecoder(bytes.NewReader(content[start:])).Decode(&raw); err != nil {
			mistake := textfile.JSONError(err, content, start)
			return nil, &syntaxError{mistake.Line, "this is not JSON: " + mistake.Reason}
		}
		d := document{line: line + bytes.Count(content[end:start], []byte("\n")), json: raw}
		if len(raw) > maxObjectBytes {
			return nil, tooLarge(d.line, "the object")
		}
		// JSON is YAML, but for a few escapes: the tree is for line numbers only.
		var tree yaml.Node
		if yaml.Unmarshal(raw, &tree) == nil && len(tree.Content) > 0 {
			d.node = tree.Content[0]
			d.base = d.line - 1
		}
		list = append(list, d)
		end, line = start+len(raw), d.line+bytes.Count(raw, []byte("\n"))
	}
}
