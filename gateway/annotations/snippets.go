package annotations

import (
	"strings"

	"headgate/gateway/snippet"
)

// Set reads a value as if it were that of an annotation, which must exist and is named without its prefix.
func (r *Reader) Set(name, value string, into *Values) error { return r.known[name].Parse(value, into) }

// isTyped reports whether gateway/snippet reads the annotation.
func (r *Reader) isTyped(full string) bool {
	name, ours := strings.CutPrefix(full, snippet.TypedPrefix)
	return ours && r.typed != nil && r.typed.known[name].Name != ""
}

func newTypedReader(without string) *Reader {
	r := newReader(ServicePrefix, nil)
	r.without = without
	for _, a := range snippet.Typed() {
		r.known[a.Name] = Annotation{Name: a.Name, Guards: a.Guards}
	}
	return r
}
