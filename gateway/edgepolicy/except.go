package edgepolicy

import (
	"path"
	"slices"
	"strings"
	"unicode"

	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// Each check of each route carries the exceptions of its policy.
const (
	maxExceptions    = 32
	maxPrefix        = 256
	maxExceptMethods = 16
)

// readException checks an entry, and spells it as the proxy compares it.
func readException(b *filter.Block, e *filter.Exception) {
	e.Host = readHost(b, e.Host)
	if e.Path != "" {
		e.Path = readPrefix(b, ".path", e.Path)
	}
	b.AtMost(".methods", len(e.Methods), maxExceptMethods)
	for i, method := range e.Methods {
		b.At(".methods[%d]", i).Token("", method)
		e.Methods[i] = strings.ToUpper(method)
	}
	switch {
	case b.Invalid:
	case e.Methods != nil && len(e.Methods) == 0:
		b.Refuse(".methods", "the list is empty; write methods such as [GET], or remove the field")
	case e.Host == "" && e.Path == "" && e.Methods == nil:
		b.Refuse("", `the entry would let every request through; write a host, methods, or a path other than "/", which covers all paths`)
	}
}

func readHost(b *filter.Block, text string) string {
	name, err := model.ParseHostName(strings.ToLower(text))
	if err != nil {
		b.Refuse(".host", `%s is not a host name; write one such as "shop.example.com" or "*.example.com", without a port`, problem.Quote(text))
	}
	return string(name)
}

// readPrefix returns a path without its last slash, so "" for the root.
func readPrefix(b *filter.Block, field, text string) string {
	b.AtMost(field, len(text), maxPrefix)
	clean := strings.TrimSuffix(text, "/")
	if !strings.HasPrefix(text, "/") || clean == "/" || clean != "" && path.Clean(clean) != clean ||
		strings.ContainsAny(clean, `*?#%;\`) || strings.ContainsFunc(clean, unicode.IsControl) {
		b.Refuse(field, `%s is not a plain path; write one such as "/healthz", without wildcards, escapes or a query: it covers all paths below it`, problem.Quote(text))
	}
	return clean
}

// refuseEmptyTexts finds what a template leaves of a value that is not set. Read as absent, it would widen the exception.
func refuseEmptyTexts(b *filter.Block, written any) {
	entries, _ := written.([]any)
	for i, entry := range entries {
		fields, _ := entry.(map[string]any)
		for _, name := range []string{"host", "path"} {
			if fields[name] == "" {
				b.At(".except[%d]", i).Refuse("."+name, "the text is empty; write a %s, or remove the field to let the entry cover every %[1]s", name)
			}
		}
	}
}

// Exempts reports whether an exception covers a path, for some host and method.
func (p *Policy) Exempts(target string) bool {
	return slices.ContainsFunc(p.Except, func(e filter.Exception) bool { return strings.HasPrefix(target+"/", e.Path+"/") })
}
