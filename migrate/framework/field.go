package framework

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/internal/textfile"
	"headgate/internal/yamldoc"
	"headgate/migrate/report"
)

// Field is a position in an input object, such as spec.rules[0].host.
//
// The migration report lists all fields that no converter has read, so that no setting is lost silently. Reading the value (Text, Int,
// Bool) marks the field as converted. Navigating to it (Get, Key, Items) does not.
//
// A missing field yields zero values. A field of the wrong type does too, and gets a "finding", which is a message in the report.
type Field struct {
	object *Object // nil for a value that is in no input object, such as a default of the old gateway
	path   string
	value  any
}

func (f Field) Object() *Object { return f.object }

func (f Field) Path() string { return f.path }

func (f Field) Exists() bool { return f.value != nil }

// Peek returns the decoded JSON value, without marking the field as converted.
func (f Field) Peek() any { return f.value }

func (f Field) Get(dotted string) Field {
	for name := range strings.SplitSeq(dotted, ".") {
		f = f.Key(name)
	}
	return f
}

// Key returns an entry of a mapping. Unlike Get, it does not split the name at dots.
func (f Field) Key(name string) Field {
	entries, _ := f.value.(Map)
	if strings.ContainsAny(name, "./[]") { // as in metadata.annotations[example.com/name]
		return Field{f.object, f.path + "[" + name + "]", entries[name]}
	}
	return Field{f.object, strings.TrimPrefix(f.path+"."+name, "."), entries[name]}
}

func (f Field) Keys() []string {
	entries, _ := f.value.(Map)
	return slices.Sorted(maps.Keys(entries))
}

// Without returns a view of a mapping that lacks some keys.
func (f Field) Without(names []string) Field {
	if entries, isMap := f.value.(Map); isMap {
		entries = maps.Clone(entries)
		maps.DeleteFunc(entries, func(name string, _ any) bool { return slices.Contains(names, name) })
		f.value = entries
	}
	return f
}

func (f Field) Items() (items []Field) {
	list, _ := f.value.([]any)
	for i, value := range list {
		items = append(items, Field{f.object, fmt.Sprintf("%s[%d]", f.path, i), value})
	}
	return items
}

// YAML parses a string field that contains YAML, and returns it as a mapping with the same path. Other fields are returned unchanged.
func (f Field) YAML() Field {
	if text, ok := f.value.(string); ok {
		var parsed Map
		if yamldoc.UnmarshalValues([]byte(text), &parsed) != nil {
			f.Differs("it is not valid YAML, so the settings in it are not converted")
		}
		f.value = parsed
	}
	return f
}

// MarkConverted marks the field and all its children as converted, and its parents as partly read.
func (f Field) MarkConverted() {
	if f.object == nil {
		return
	}
	f.object.convertedPaths[f.path] = true
	f.object.visitedParents[""] = true
	for i, r := range f.path {
		if r == '.' || r == '[' {
			f.object.visitedParents[f.path[:i]] = true
		}
	}
}

// AcceptText marks a field as converted although the output does not depend on its value. Unlike MarkConverted, it still reports a value of
// the wrong type.
func (f Field) AcceptText() { _ = f.Text() }

func (f Field) AcceptTexts() { _ = f.Texts() }

func (f Field) AcceptBool() { _ = f.Bool() }

func (f Field) AcceptInt() { _ = f.Int() }

// Unread returns the non-empty values below a mapping that no converter has read. Use it for objects whose unread fields the framework
// does not report by itself, such as Helm values.
func (f Field) Unread() (all []Field) {
	if f.object == nil || f.object.convertedPaths[f.path] {
		return nil
	}
	isOffOrEmpty := f.value == nil || f.value == false || f.value == ""
	if isOffOrEmpty {
		return nil
	}
	if _, isMap := f.value.(Map); !isMap {
		return []Field{f}
	}
	for _, name := range f.Keys() {
		all = append(all, f.Key(name).Unread()...)
	}
	return all
}

func (f Field) peekText() string {
	switch value := f.value.(type) {
	case string:
		return value
	case float64:
		return strconv.FormatFloat(value, 'f', -1, 64)
	case bool:
		return strconv.FormatBool(value)
	}
	return ""
}

// Text reads a string. Numbers and booleans are converted to strings.
func (f Field) Text() string {
	f.MarkConverted()
	switch f.value.(type) {
	case Map, []any:
		f.reportWrongType("a text")
	}
	return f.peekText()
}

func parseField[T any](f Field, expected string, parse func(string) (T, error)) (value T) {
	text := strings.TrimSpace(f.Text())
	if text == "" {
		return value
	}
	parsed, err := parse(text)
	if err != nil {
		f.reportWrongType(expected)
		return value
	}
	return parsed
}

// Int reads an integer, which may be written as a string.
func (f Field) Int() int { return parseField(f, "a whole number", strconv.Atoi) }

// Bool reads a boolean, which may be written as a string.
func (f Field) Bool() bool { return parseField(f, "true or false", strconv.ParseBool) }

// Duration reads a time such as 1m30s, or a number of seconds.
func (f Field) Duration() time.Duration {
	return parseField(f, "a time such as 30s", func(text string) (time.Duration, error) {
		if _, err := strconv.ParseFloat(text, 64); err == nil {
			text += "s"
		}
		return time.ParseDuration(text)
	})
}

func (f Field) Texts() (all []string) {
	f.MarkConverted()
	if _, ok := f.value.([]any); !ok && f.Exists() {
		f.reportWrongType("a list")
	}
	for _, item := range f.Items() {
		all = append(all, item.Text())
	}
	return all
}

// The result is never nil.
func (f Field) TextMap() map[string]string {
	f.MarkConverted()
	if _, ok := f.value.(Map); !ok && f.Exists() {
		f.reportWrongType("a mapping")
	}
	all := map[string]string{}
	for _, name := range f.Keys() {
		all[name] = f.Key(name).Text()
	}
	return all
}

// Decode unmarshals the field into a pointer, and reports whether the field exists and is valid. Unknown keys make it invalid.
func (f Field) Decode(into any) bool {
	f.MarkConverted()
	if !f.Exists() {
		return false
	}
	asJSON := []byte(report.CompactJSON(f.value))
	decoder := json.NewDecoder(bytes.NewReader(asJSON))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(into)
	if err != nil {
		f.addFinding(undecided, "it cannot be read: "+textfile.ValueError(err))
	}
	return err == nil
}

// Note adds an informational finding to the migration report. The field's routes still count as fully converted, so use Differs if a
// request that worked gets another result, a pod gets other data, or a CA gets other names.
func (f Field) Note(format string, args ...any) {
	f.addFinding(report.Alike, fmt.Sprintf(format, args...))
}

// Differs adds a finding that the field's routes are served, but behave differently than before.
func (f Field) Differs(format string, args ...any) {
	f.addFinding(report.Different, fmt.Sprintf(format, args...))
}

// FailClosed adds a finding that makes the rules converted from the field fail closed: they reject all requests.
func (f Field) FailClosed(format string, args ...any) {
	f.addFinding(report.Closed, fmt.Sprintf(format, args...))
}

func (f Field) reportWrongType(expected string) {
	f.addFinding(undecided, "its value is not "+expected)
}

// undecided is the provisional level of a finding about an invalid value. The framework sets the real level later: the field's routes fail
// closed, unless the field is known never to restrict access, as with a timeout.
const undecided report.Level = ""

type finding struct {
	field   Field
	level   report.Level
	message string
	listed  bool // the report already shows it under a route
	// acceptedAs is the ID with which the user has accepted the finding (--accept), or "".
	acceptedAs string
}

func (f Field) addFinding(level report.Level, message string) {
	f.MarkConverted()
	if f.object == nil {
		return
	}
	isSameFinding := func(other *finding) bool { return other.field.path == f.path && other.message == message }
	if !slices.ContainsFunc(f.object.findings, isSameFinding) {
		added := &finding{field: f, level: level, message: message}
		added.downgradeIfAccepted()
		f.object.findings = append(f.object.findings, added)
	}
}

func (f Field) contains(other Field) bool {
	return f.object == other.object && isWithin(other.path, f.path)
}

func isWithin(path, outer string) bool {
	if outer == "" || outer == path { // "" is the whole object
		return true
	}
	rest, found := strings.CutPrefix(path, outer)
	if !found {
		return false
	}
	return rest[0] == '.' || rest[0] == '['
}

func (f Field) origin() string {
	if f.object == nil {
		return "the defaults of the product"
	}
	return strings.TrimSuffix(f.object.String()+", "+f.path, ", ")
}
