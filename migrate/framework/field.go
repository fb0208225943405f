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

	"sigs.k8s.io/yaml"

	"headgate/internal/textfile"
	"headgate/migrate/report"
)

// Field is a position in an input object, such as spec.rules[0].host.
//
// Reading the value (Text, Int, Bool) marks the field as converted. Navigating to it (Get, Key, Items) does not. The report lists all
// fields that no converter has read. A missing field yields zero values. So does a field of the wrong type, which is also reported.
type Field struct {
	object *Object
	path   string
	value  any
}

// Object returns the object that has the field.
func (f Field) Object() *Object { return f.object }

// Path is the place in the object, such as spec.rules[0].host.
func (f Field) Path() string { return f.path }

// Exists is false for null, too.
func (f Field) Exists() bool { return f.value != nil }

// Peek returns the value as JSON has it, and marks nothing.
func (f Field) Peek() any { return f.value }

// Get follows names that are separated by dots.
func (f Field) Get(dotted string) Field {
	for name := range strings.SplitSeq(dotted, ".") {
		f = f.Key(name)
	}
	return f
}

// Key returns an entry of a mapping.
func (f Field) Key(name string) Field {
	entries, _ := f.value.(Map)
	if strings.ContainsAny(name, "./[]") {
		return Field{f.object, f.path + "[" + name + "]", entries[name]}
	}
	return Field{f.object, strings.TrimPrefix(f.path+"."+name, "."), entries[name]}
}

// Keys returns the names in a mapping, sorted.
func (f Field) Keys() []string {
	entries, _ := f.value.(Map)
	return slices.Sorted(maps.Keys(entries))
}

// Items returns the entries of a list.
func (f Field) Items() (items []Field) {
	list, _ := f.value.([]any)
	for i, value := range list {
		items = append(items, Field{f.object, fmt.Sprintf("%s[%d]", f.path, i), value})
	}
	return items
}

// YAML returns the mapping that a text holds, as if it stood in its place. Any other value stays as it is.
func (f Field) YAML() Field {
	if text, is := f.value.(string); is {
		var parsed Map
		if yaml.Unmarshal([]byte(text), &parsed) != nil {
			f.Differs("it is not valid YAML, so the settings in it are not converted")
		}
		f.value = parsed
	}
	return f
}

// Use marks the field and all below it as converted.
func (f Field) Use() {
	if f.object == nil {
		return
	}
	f.object.used[f.path] = true
	f.object.entered[""] = true
	for i, r := range f.path {
		if r == '.' || r == '[' {
			f.object.entered[f.path[:i]] = true
		}
	}
}

// AcceptText marks a field as converted although the output does not depend on its value. Unlike Use, it still reports a value of the
// wrong type. For example, a switch for WebSockets needs no counterpart, because headgate always allows them.
func (f Field) AcceptText() { _ = f.Text() }

// AcceptTexts is AcceptText for a list.
func (f Field) AcceptTexts() { _ = f.Texts() }

// AcceptBool is AcceptText for a boolean.
func (f Field) AcceptBool() { _ = f.Bool() }

// AcceptInt is AcceptText for a whole number.
func (f Field) AcceptInt() { _ = f.Int() }

// Unread returns the settings below a mapping that nobody has read. It is for the objects whose fields the frame does not list itself.
func (f Field) Unread() (all []Field) {
	if f.object == nil || f.object.used[f.path] || f.value == nil || f.value == false || f.value == "" {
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

// text is Text without a mark.
func (f Field) text() string {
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

// Text also spells numbers and booleans.
func (f Field) Text() string {
	f.Use()
	switch f.value.(type) {
	case Map, []any:
		f.unfit("a text")
	}
	return f.text()
}

func parse[T any](f Field, what string, read func(string) (T, error)) (value T) {
	text := strings.TrimSpace(f.Text())
	if text == "" {
		return value
	}
	parsed, err := read(text)
	if err != nil {
		f.unfit(what)
		return value
	}
	return parsed
}

// Int also reads a number in a text.
func (f Field) Int() int { return parse(f, "a whole number", strconv.Atoi) }

// Bool also reads "true" and "false".
func (f Field) Bool() bool { return parse(f, "true or false", strconv.ParseBool) }

// Duration reads a time such as 1m30s, or a number of seconds.
func (f Field) Duration() time.Duration {
	return parse(f, "a time such as 30s", func(text string) (time.Duration, error) {
		if _, err := strconv.ParseFloat(text, 64); err == nil {
			text += "s"
		}
		return time.ParseDuration(text)
	})
}

// Texts reads a list.
func (f Field) Texts() (all []string) {
	f.Use()
	if _, is := f.value.([]any); !is && f.Exists() {
		f.unfit("a list")
	}
	for _, item := range f.Items() {
		all = append(all, item.Text())
	}
	return all
}

// TextMap reads a mapping. The result is never nil.
func (f Field) TextMap() map[string]string {
	f.Use()
	if _, is := f.value.(Map); !is && f.Exists() {
		f.unfit("a mapping")
	}
	all := map[string]string{}
	for _, name := range f.Keys() {
		all[name] = f.Key(name).Text()
	}
	return all
}

// Decode fills what into points to, and reports whether the field exists and fits. An unknown field below it does not fit.
func (f Field) Decode(into any) bool {
	if f.Use(); !f.Exists() {
		return false
	}
	decoder := json.NewDecoder(bytes.NewReader([]byte(report.Compact(f.value))))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(into)
	if err != nil {
		f.say(undecided, "it cannot be read: "+textfile.ValueError(err))
	}
	return err == nil
}

// Note says what needs no action. Its routes still count as served whole.
func (f Field) Note(format string, args ...any) { f.say(report.Alike, fmt.Sprintf(format, args...)) }

// Differs says that the routes of the field are served, but not as before.
func (f Field) Differs(format string, args ...any) {
	f.say(report.Different, fmt.Sprintf(format, args...))
}

// Close closes the rules that were made from the field.
func (f Field) Close(format string, args ...any) { f.say(report.Closed, fmt.Sprintf(format, args...)) }

func (f Field) unfit(what string) { f.say(undecided, "its value is not "+what) }

// undecided is the level of a finding that closes unless its field only tunes.
const undecided report.Level = ""

// finding is what was said of a field. listed is set once a route shows it.
type finding struct {
	at      Field
	level   report.Level
	message string
	listed  bool
	// acceptedAs is the ID with which the person who migrates has turned it into a note, or "".
	acceptedAs string
}

func (f Field) say(level report.Level, message string) {
	if f.Use(); f.object == nil {
		return
	}
	if !slices.ContainsFunc(f.object.findings, func(other *finding) bool { return other.at.path == f.path && other.message == message }) {
		said := &finding{at: f, level: level, message: message}
		said.noteIfAccepted()
		f.object.findings = append(f.object.findings, said)
	}
}

// contains reports whether another field is this one, or below it.
func (f Field) contains(other Field) bool {
	return f.object == other.object && below(other.path, f.path)
}

func below(path, outer string) bool {
	rest, found := strings.CutPrefix(path, outer)
	return found && (outer == "" || rest == "" || rest[0] == '.' || rest[0] == '[')
}

// origin names object and field.
func (f Field) origin() string {
	if f.object == nil {
		return "the defaults of the product"
	}
	return strings.TrimSuffix(f.object.String()+", "+f.path, ", ")
}
