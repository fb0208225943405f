package filter

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Encode returns the JSON in which a value, such as a Filter, is pushed to the proxy. It supports the struct tag "json" with the options
// omitzero and string. It differs from encoding/json in three ways:
//   - Fields without the tag are omitted.
//   - A nil slice becomes [], because a decoded null is truthy in Lua.
//   - Invalid UTF-8 is passed through, because the proxy compares paths byte by byte.
func Encode(value any) []byte { return Append(nil, value) }

// Append appends the result of Encode to buf.
func Append(buf []byte, value any) []byte { return appendValue(buf, reflect.ValueOf(value)) }

// Map is a map that Encode can write. It writes itself, in the order of its keys, because reflection would allocate for every entry.
type Map interface {
	AppendJSON(buf []byte) []byte
}

func appendValue(buf []byte, v reflect.Value) []byte {
	switch kind := v.Kind(); {
	case kind == reflect.String:
		return AppendText(buf, v.String())
	case kind == reflect.Bool:
		return strconv.AppendBool(buf, v.Bool())
	case v.CanInt():
		return strconv.AppendInt(buf, v.Int(), 10)
	case v.CanUint():
		return strconv.AppendUint(buf, v.Uint(), 10)
	case kind == reflect.Pointer, kind == reflect.Interface:
		return appendValue(buf, v.Elem())
	case kind == reflect.Struct:
		return appendStruct(buf, v)
	case kind == reflect.Map:
		return v.Interface().(Map).AppendJSON(buf)
	case v.Type() == reflect.TypeFor[json.RawMessage]():
		return append(buf, v.Bytes()...)
	}
	// Everything else must be a slice or an array. Floats are not supported.
	buf = append(buf, '[')
	for i := range v.Len() {
		if i > 0 {
			buf = append(buf, ',')
		}
		buf = appendValue(buf, v.Index(i))
	}
	return append(buf, ']')
}

func appendStruct(buf []byte, v reflect.Value) []byte {
	buf = append(buf, '{')
	// A stored entry becomes a reference such as {"stored":"NAME","policy":"shop/login"}.
	stored := storedName(v)
	isReference := stored != ""
	if isReference {
		buf = append(buf, `"stored":`...)
		buf = AppendText(buf, stored)
	}
	fields := Fields(v.Type())
	parent := v // Looking up an embedded struct once for all its fields saves much of the time for a route.
	for i := range fields {
		f := &fields[i]
		depth := len(f.index) - 1
		if f.hasNewParent {
			parent = reflect.Indirect(v.FieldByIndex(f.index[:depth]))
		}
		if isReference && !f.inReference {
			continue
		}
		value := parent.Field(f.index[depth])
		if f.omitZero && isEmpty(value) {
			continue
		}
		if buf[len(buf)-1] != '{' {
			buf = append(buf, ',')
		}
		buf = append(buf, f.label...)
		if f.quoted {
			buf = append(buf, '"')
			buf = appendValue(buf, value)
			buf = append(buf, '"')
		} else {
			buf = appendValue(buf, value)
		}
	}
	return append(buf, '}')
}

func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.String, reflect.Slice, reflect.Map:
		return v.Len() == 0
	case reflect.Bool:
		return !v.Bool()
	case reflect.Pointer:
		return v.IsNil()
	default:
		return v.IsZero()
	}
}

// Field describes a struct field that Encode writes.
type Field struct {
	// Name is from the tag "json". Show is from the tag "show", which says how the value may be displayed to users, such as "plain".
	Name, Show string
	Type       reflect.Type

	tag              reflect.StructTag
	label            string // Name as JSON, with the colon
	index            []int
	rank             int  // orders the settings of DescribeFields
	hasNewParent     bool // is declared in another struct than the previous field
	omitZero, quoted bool
	inReference      bool // has the tag stored:"no", so it is also written in a reference to a large entry
}

var fieldCache sync.Map //nolint:gochecknoglobals // caches immutable results on a hot path

// Fields lists the fields of a struct that Encode writes, including the fields of embedded structs.
func Fields(t reflect.Type) []Field {
	if known, found := fieldCache.Load(t); found {
		return known.([]Field)
	}
	var fields []Field
	var previousParent []int
	for _, f := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name != "" && name != "-" {
			parent := f.Index[:len(f.Index)-1]
			fields = append(fields, Field{
				Name: name, Show: f.Tag.Get("show"), Type: f.Type, index: f.Index, inReference: f.Tag.Get("stored") == "no",
				tag: f.Tag, label: string(AppendText(nil, name)) + ":", hasNewParent: !slices.Equal(parent, previousParent),
				omitZero: strings.Contains(options, "omitzero"), quoted: strings.Contains(options, "string"), rank: rankOf(f.Tag),
			})
			previousParent = parent
		}
	}
	fieldCache.Store(t, fields)
	return fields
}

// AppendText appends s as a JSON string (RFC 8259 section 7).
func AppendText(buf []byte, s string) []byte {
	const hexDigits = "0123456789abcdef"
	buf = append(buf, '"')
	written := 0
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"' || c == '\\':
			buf = append(buf, s[written:i]...)
			buf = append(buf, '\\', c)
			written = i + 1
		case c < 0x20 || c == 0x7f:
			buf = append(buf, s[written:i]...)
			buf = append(buf, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&0xf])
			written = i + 1
		}
	}
	buf = append(buf, s[written:]...)
	return append(buf, '"')
}

// Hash returns an identifier for content: the first 128 bits of its SHA-256, as 32 hex digits.
func Hash(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:16])
}

// Secret is a text that only Encode writes. Printing it in any other way gives "[redacted]".
type Secret string

func (Secret) String() string { return "[redacted]" }

func (s Secret) GoString() string { return s.String() }

func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }
