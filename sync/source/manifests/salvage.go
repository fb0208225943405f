package manifests

import (
	"bytes"
	"errors"
	"io"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	yamlv2 "go.yaml.in/yaml/v2"
	yaml "go.yaml.in/yaml/v3"
	kyaml "sigs.k8s.io/yaml"

	"headgate/internal/textfile"
)

const (
	maxRepairs = 32 // of one document
	// salvageRoom bounds the work on one file: the parser takes about a second for it.
	salvageRoom = 8 << 20
	// parseCost is what a parse costs beside its text, counted in bytes.
	parseCost = 256
)

// salvage guesses what a part that does not parse was meant to say, so that the checks it asks for are known.
func (y *yamlReader) salvage(whole part) []document {
	var list []document
	for _, p := range splitUnmarked(whole) {
		d := document{line: p.before + 1, base: p.before, salvaged: true, text: p.text}
		if node, _ := y.tree(part{y.repair(p.text), p.before}); node != nil {
			if d.json = lenientJSON(node); d.json != nil {
				d.line = p.before + node.Line
				d.node = node
			}
		}
		list = append(list, d)
	}
	return list
}

// objectStart returns the beginning of a line that only the start of an object has, and only once; or "".
func objectStart(line []byte) string {
	for _, start := range []string{"apiVersion:", "kind:", "{"} {
		if bytes.HasPrefix(line, []byte(start)) {
			return start
		}
	}
	return ""
}

// splitUnmarked cuts between objects that lack a marker, as after `cat a b`.
func splitUnmarked(whole part) []part {
	parts := []part{{before: whole.before}}
	seen := map[string]bool{}
	number := whole.before
	for line := range lines(whole.text) {
		if start := objectStart(line); start != "" && !bytes.HasPrefix(line, []byte("{{")) {
			if seen[start] && (len(seen) > 1 || start == "{") {
				parts = append(parts, part{before: number})
				clear(seen)
			}
			seen[start] = true
		}
		last := &parts[len(parts)-1]
		last.text = append(last.text, line...)
		number++
	}
	return parts
}

// lenientJSON converts a tree whose aliases were admitted, or returns nil.
func lenientJSON(root *yaml.Node) []byte {
	loosen(root)
	text, err := yaml.Marshal(root)
	if err == nil {
		text, err = kyaml.YAMLToJSON(text)
	}
	if err != nil {
		return nil
	}
	return text
}

// loosen removes from a tree what JSON cannot hold: tags, and keys that are not text. Of a key that is repeated, mappings and lists
// are joined; of other values the last one counts.
func loosen(node *yaml.Node) {
	if node.Style&yaml.TaggedStyle != 0 {
		node.Tag = ""
		node.Style = node.Style &^ yaml.TaggedStyle
	}
	node.HeadComment = ""
	node.LineComment = ""
	node.FootComment = ""
	if node.Kind == yaml.MappingNode {
		var kept []*yaml.Node
		values := map[string]*yaml.Node{}
		for pair := range slices.Chunk(node.Content, 2) {
			key := pair[0]
			value := pair[1]
			switch first := values[key.Value]; {
			case key.Kind != yaml.ScalarNode || key.Tag == "!!null":
			case first != nil && first.Kind == value.Kind && len(value.Content) > 0 && value.Anchor == "" && first.Anchor == "":
				first.Content = append(first.Content, value.Content...)
			default:
				kept = append(kept, key, value)
				values[key.Value] = value
			}
		}
		node.Content = kept
	}
	for _, inner := range node.Content {
		loosen(inner)
	}
}

// attempt is the lines of a document under repair, without their ends.
type attempt []string

func (d attempt) bytes() []byte { return []byte(strings.Join(d, "\n")) }

// noMistake is the place of the first mistake in an attempt that parses.
const noMistake = math.MaxInt

// repair changes one line after the other, each time so that the parser gets as far as possible. It returns nil if that does not help.
func (y *yamlReader) repair(text []byte) []byte {
	if len(text) > min(maxObjectBytes, y.salvageRoom) {
		return nil
	}
	if looksLikeJSON(text) { // it may have been cut off
		text = slices.Concat(bytes.TrimRight(text, ", \n"), []byte(closers(string(text))))
	}
	d := newAttempt(text)
	at := y.firstMistake(d)
	for range maxRepairs {
		if at == noMistake || y.salvageRoom < 0 {
			break
		}
		d, at = y.bestEdit(d, at)
	}
	if at != noMistake {
		return nil
	}
	return d.bytes()
}

// bestEdit drops the line of the mistake if no other edit gets beyond it.
func (y *yamlReader) bestEdit(d attempt, at int) (attempt, int) {
	with := func(i int, line string) attempt {
		next := slices.Clone(d)
		next[i] = line
		return next
	}
	var best attempt
	furthest := at
	for _, i := range d.suspects(at) {
		for _, line := range d.corrections(i) {
			if furthest == noMistake || y.salvageRoom < 0 || line == d[i] {
				continue
			}
			next := with(i, line)
			if reached := y.firstMistake(next); reached > furthest {
				best = next
				furthest = reached
			}
		}
	}
	if best == nil {
		best = with(d.neighbour(at+1, -1), "")
		furthest = y.firstMistake(best)
	}
	return best, furthest
}

// unread is a target of decoding that builds nothing, and so resolves no alias.
type unread struct{}

func (unread) UnmarshalYAML(func(any) error) error { return nil }

// firstMistake returns the index of a line. Version 2 of the library names the line of the mistake, version 3 the start of its mapping.
func (y *yamlReader) firstMistake(d attempt) int {
	text := d.bytes()
	y.salvageRoom -= len(text) + parseCost
	decoder := yamlv2.NewDecoder(bytes.NewReader(text))
	for {
		switch err := decoder.Decode(&unread{}); {
		case errors.Is(err, io.EOF):
			return noMistake
		case err != nil:
			return min(textfile.YAMLError(err, text).Line, len(d)) - 1
		}
	}
}

// debris matches a terminal's colors, and lines that hold nothing but an action of a Helm template.
var debris = regexp.MustCompile(`(?m)\x1b\[[0-9;]*m|^[ \t]*\{\{.*\}\}[ \t]*$`)

// newAttempt removes debris and the characters that YAML forbids, and indents with spaces.
func newAttempt(text []byte) attempt {
	printable := strings.Map(func(r rune) rune {
		switch {
		case r == '\u00a0': // pasted from a web page
			return ' '
		case unicode.IsPrint(r) || r == '\n' || r == '\t':
			return r
		}
		return -1
	}, debris.ReplaceAllString(string(text), ""))
	d := attempt(strings.Split(printable, "\n"))
	onlyTabs := !slices.ContainsFunc(d, func(line string) bool { return strings.HasPrefix(line, " ") && !isEmpty(line) })
	for i, line := range d {
		switch indent := line[:indentOf(line)]; {
		case !strings.Contains(indent, "\t") || isEmpty(line):
		case onlyTabs:
			d[i] = indented(line, len(strings.ReplaceAll(indent, "\t", "  ")))
		default:
			d[i] = indented(line, d.likelyIndent(i))
		}
	}
	return d
}

func indentOf(line string) int { return len(line) - len(strings.TrimLeft(line, " \t")) }

// keyIndent is the column of a line's key, which may follow the dash of a list.
func keyIndent(line string) int { return len(line) - len(strings.TrimLeft(line, " \t-")) }

// indented limits the depth, because a line that is too deep would pass its size on to each line after it.
func indented(line string, indent int) string {
	const deepest = 64
	return strings.Repeat(" ", min(max(indent, 0), deepest)) + line[indentOf(line):]
}

func isEmpty(line string) bool {
	line = strings.TrimSpace(line)
	return line == "" || line[0] == '#'
}

func opensBlock(line string) bool { return strings.HasSuffix(strings.TrimSpace(line), ":") }

// neighbour returns the next line with content, in the direction of step. At the edge it returns the first or the last line.
func (d attempt) neighbour(i, step int) int {
	i += step
	for i > 0 && i < len(d)-1 && isEmpty(d[i]) {
		i += step
	}
	return min(max(i, 0), len(d)-1)
}

// likelyIndent judges by the lines around one.
func (d attempt) likelyIndent(i int) int {
	before, after := d[d.neighbour(i, -1)], d[d.neighbour(i, 1)]
	spaces := !strings.Contains(after[:indentOf(after)], "\t")
	switch {
	case opensBlock(before) && spaces && !opensBlock(d[i]) && indentOf(after) > keyIndent(before):
		return indentOf(after) - (keyIndent(d[i]) - indentOf(d[i]))
	case opensBlock(before):
		return keyIndent(before) + 2
	case opensBlock(d[i]) && spaces:
		return indentOf(after) - 2
	}
	return keyIndent(before)
}

// suspects lists the lines that may have caused a mistake which the parser noticed at a line, the likeliest first.
func (d attempt) suspects(at int) []int {
	var list []int
	for i := at; i >= 0 && len(list) < 3; i-- {
		if line := d[i]; !isEmpty(line) && (strings.Count(line, `"`)%2 == 1 || strings.Count(line, "'")%2 == 1 || closers(line) != "") {
			list = append(list, i)
		}
	}
	// A line that is out of step by one space is likelier to be wrong than the line after it.
	before := d.neighbour(at, -1)
	if indentOf(d[before])%2 == 1 {
		return append(list, before, at)
	}
	return append(list, at, before, d.neighbour(before, -1))
}

// closers returns the brackets that a line leaves open.
func closers(line string) string {
	var open []byte
	for _, c := range []byte(line) {
		switch {
		case c == '[' || c == '{':
			open = append(open, c+']'-'[')
		case (c == ']' || c == '}') && len(open) > 0:
			open = open[:len(open)-1]
		}
	}
	slices.Reverse(open)
	return string(open)
}

var (
	keyAndValue  = regexp.MustCompile(`^([\s-]*[\w./-]+):\s+(\S.*)$`)
	missingColon = regexp.MustCompile(`^([\s-]*[\w./-]+)(?:\s*=\s*|:|\s+|$)([^:]*|.*://.*)$`)
	lastWord     = regexp.MustCompile(`([\s\]},]*)$`)
)

// corrections lists what a line may have been meant to be, the likeliest first.
func (d attempt) corrections(i int) []string {
	line := d[i]
	if strings.HasPrefix(line, ":") { // a command of vi, typed into the text
		return []string{""}
	}
	var list []string
	if m := missingColon.FindStringSubmatch(line); m != nil && !keyAndValue.MatchString(line) && !opensBlock(line) {
		list = append(list, m[1]+": "+m[2])
	}
	indent := indentOf(line)
	for _, other := range []int{d.likelyIndent(i), indent + 1, indent - 1, indent - 2, indent + 2} {
		list = append(list, indented(line, other))
	}
	list = append(list, line+closers(line), line+",", lastWord.ReplaceAllString(line, `"$1`), lastWord.ReplaceAllString(line, `'$1`))
	if m := keyAndValue.FindStringSubmatch(line); m != nil {
		list = append(list, m[1]+": "+strconv.Quote(strings.Trim(m[2], `"' `)))
	}
	if !strings.Contains(line, ":") {
		list = append(list, "")
	}
	return list
}
