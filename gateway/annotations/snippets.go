package annotations

import (
	"strings"

	"headgate/gateway/snippet"
)

// Set parses value with the parser of the named annotation, and stores the result. The name has no prefix, and must be known.
func (r *Reader) Set(name, value string, into *Values) error {
	return r.annotationsByName[name].Parse(value, into)
}

// isSnippetReplacement reports whether an annotation is one of the "typed" annotations, such as headgate.io/deny-paths. They replace
// common uses of raw nginx snippets, and gateway/snippet parses them instead of this package.
func (r *Reader) isSnippetReplacement(fullName string) bool {
	name, hasPrefix := strings.CutPrefix(fullName, snippet.TypedPrefix)
	// r.headgateReader knows the names of the typed annotations. It is nil unless r reads Ingresses.
	if !hasPrefix || r.headgateReader == nil {
		return false
	}
	declaration := r.headgateReader.annotationsByName[name] // the zero value for an unknown name
	return declaration.Name != ""
}

// newHeadgateReader returns a Reader that knows only the names of the typed annotations, so that misspellings can be reported.
// unknownConsequence is the end of the message about an unknown annotation.
func newHeadgateReader(unknownConsequence string) *Reader {
	r := newReader(ServicePrefix, nil) // The prefix is headgate.io, as on Services. The loop adds the annotations.
	r.unknownConsequence = unknownConsequence
	for _, a := range snippet.Typed() {
		r.annotationsByName[a.Name] = Annotation{Name: a.Name, RestrictsAccess: a.RestrictsAccess}
	}
	return r
}
