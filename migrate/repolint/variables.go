package repolint

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
	"headgate/ops/lint"
)

var numberAsText = lazyregexp.New(`"(number|port|nodePort|weight)":"\w+"`)

// A placeholder is text unless its variable is named like a port, and would make the whole object undecodable.
func (l *linter) fillInNumbers(manifest []byte) []byte {
	if !bytes.Contains(manifest, []byte(`"spec":`)) {
		return manifest
	}
	return numberAsText.ReplaceAllFunc(manifest, func(field []byte) []byte {
		if !l.hasVariable(string(field)) {
			return field
		}
		return numberAsText.ReplaceAll(field, []byte(`"$1":80`))
	})
}

func (l *linter) hasVariable(text string) bool { return l.restore.Replace(text) != text }

// excuseVariables turns an error into a warning if its field holds a made-up value, because the real one may be valid.
func (l *linter) excuseVariables(findings []lint.Finding, documents []gitops.Document) {
	manifestOf := map[[3]string][]byte{}
	for _, d := range slices.Backward(documents) { // The first of two definitions counts.
		manifestOf[[3]string{d.Kind, d.Key.Namespace, d.Key.Name}] = d.JSON
	}
	for i, f := range findings {
		text := manifestOf[[3]string{f.Kind, f.Namespace, f.Name}]
		var manifest framework.Map
		// Two objects with the same variable conflict whatever its value is.
		if f.Severity != lint.Error || strings.Contains(f.Reason, "Conflict") || json.Unmarshal(text, &manifest) != nil {
			continue
		}
		if l.blamesVariable(f, framework.NewObject("", manifest, "").Field) {
			findings[i].Severity = lint.Warning
			findings[i].Message += "; the field contains a variable without a value; set it with --var NAME=VALUE"
		}
	}
}

func (l *linter) blamesVariable(f lint.Finding, field framework.Field) bool {
	if text, isText := field.Peek().(string); isText {
		return l.hasVariable(text) && f.Field == field.Path()
	}
	children := field.Items()
	for _, key := range field.Keys() {
		children = append(children, field.Key(key))
	}
	return slices.ContainsFunc(children, func(child framework.Field) bool { return l.blamesVariable(f, child) })
}

func (l *linter) restoreVariables(r *lint.Report) {
	// Decoding into the same report keeps the fields that its JSON lacks. After an error, the placeholders stay.
	if text := report.CompactJSON(r); l.hasVariable(text) {
		_ = json.Unmarshal([]byte(l.restore.Replace(text)), r)
	}
}
