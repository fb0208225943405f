package framework

import (
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/report"
)

var listIndexes = lazyregexp.New(`\[\d+\]`)

// An unknown field might restrict access, so its routes fail closed, unless the field is known to be harmless.
func (c *Conversion) reportUnreadFields(o *Object) {
	harmless := c.harmlessPaths(o)
	if c.convertsWhole(o) && !o.convertedPaths[""] { // The path "" stands for the whole object.
		for _, name := range o.Keys() {
			if !slices.Contains([]string{"apiVersion", "kind", "metadata", "status"}, name) {
				reportUnread(o.Key(name), harmless)
			}
		}
	}
	for _, name := range o.Annotations("") {
		if hasAnyPrefix(name, c.product.Annotations) {
			reportUnread(o.Annotation(name), harmless)
		} else if c.convertsWhole(o) && o.Kind != "Gateway" {
			reportForeignAnnotation(o, name)
		}
	}
	for _, f := range o.findings {
		if f.level == undecided {
			f.decideLevel(harmless)
			f.downgradeIfAccepted()
		}
	}
}

// convertsWhole reports whether all fields of an object are converted. That is true for the product's custom resources, and for the
// Ingresses, Gateways and routes that the product serves (c.owners). Of any other object, such as a Service, only the annotations are
// converted.
func (c *Conversion) convertsWhole(o *Object) bool {
	return c.owners[o] == c || c.customResourceKindOf(o) != nil
}

// harmlessPaths returns the fields and annotations of an object that are known not to restrict access.
func (c *Conversion) harmlessPaths(o *Object) (paths []string) {
	if k := c.customResourceKindOf(o); k != nil {
		paths = slices.Clone(k.Harmless)
	}
	for _, name := range o.Annotations("") {
		matches := func(pattern string) bool {
			if prefix, isWildcard := strings.CutSuffix(pattern, "*"); isWildcard {
				return strings.HasPrefix(name, prefix)
			}
			return name == pattern
		}
		if slices.ContainsFunc(c.product.Harmless, matches) {
			paths = append(paths, o.Annotation(name).path)
		}
	}
	return paths
}

func reportUnread(f Field, harmless []string) {
	children := f.Items()
	for _, name := range f.Keys() {
		children = append(children, f.Key(name))
	}
	_, isMap := f.value.(Map)
	_, isList := f.value.([]any)
	isEmptyList := isList && len(children) == 0
	isEmpty := f.value == nil || f.value == "" || isEmptyList
	if isEmpty || f.object.convertedPaths[f.path] {
		return
	}
	// The harmless paths have no list indexes: they say spec.routes.priority rather than spec.routes[0].priority.
	pathWithoutIndexes := listIndexes.ReplaceAllString(f.path, "")
	// Report the children one by one if f also contains a field that was read or that is harmless. Always do so for "spec", because a finding
	// about the whole spec would say too little.
	partlyHarmless := slices.ContainsFunc(harmless, func(h string) bool { return h != pathWithoutIndexes && isWithin(h, pathWithoutIndexes) })
	partlyRead := f.object.visitedParents[f.path]
	isContainer := isMap || isList
	needsDetail := partlyRead || partlyHarmless || f.path == "spec"
	if isContainer && needsDetail {
		for _, child := range children {
			reportUnread(child, harmless)
		}
		return
	}
	f.addFinding(undecided, "it is not converted")
}

func reportForeignAnnotation(o *Object, name string) {
	f := o.Annotation(name)
	otherProduct := productOf(name)
	if otherProduct == nil || o.convertedPaths[f.path] || f.peekText() == "" {
		return
	}
	if otherProduct.ListsAnnotation(otherProduct.Annotations, name) || otherProduct.ListsAnnotation(otherProduct.SnippetAnnotations, name) {
		f.FailClosed("this annotation is meant for %s and may restrict access, but is not converted", otherProduct.Name)
	} else {
		f.Note("this annotation is for %s, and is left out", otherProduct.Name)
	}
}

func (f *finding) decideLevel(harmless []string) {
	path := listIndexes.ReplaceAllString(f.field.path, "")
	if slices.ContainsFunc(harmless, func(h string) bool { return isWithin(path, h) }) {
		f.level = report.Different
		return
	}
	f.level = report.Closed
	f.message += ", and may restrict access"
}
