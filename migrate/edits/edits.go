// Package edits preserves the user's manual edits of objects.yaml when `headgate migrate` runs again. It is a three-way merge of the
// file that the last run generated ("base"), the edited file ("theirs"), and the file that this run has generated ("ours").
//
// If the user and this run have changed the same field, this run wins. The old gateway may have gained an access check, which must not
// be lost.
package edits

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"

	k8syaml "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/yaml"

	"headgate/internal/textfile"
	"headgate/migrate/framework"
)

// Result is the outcome of Merge.
type Result struct {
	// Text is the new content of the file.
	Text []byte
	// Kept names the objects that the user has changed, added or removed, such as "HTTPRoute shop/web".
	Kept []string
	// Lost names the objects whose edits were dropped, because this run has changed the same fields.
	Lost []string
	// ClosedAgain names the routes that failed closed until the user edited them. Their edits were dropped, because there is a new reason
	// to fail closed.
	ClosedAgain []string
}

// Merge merges the three versions of a file. It fails if one of them is not a list of Kubernetes objects.
//
// withNewCause names the objects of the input, such as "IngressRoute shop/web", that fail closed for a cause that the last run did not
// have. A converted route fails closed (rejects all requests) if its access control could not be converted. The files do not record
// the cause. For example, the user may have replaced an unconverted login and reopened the route, which has since gained a second check.
func Merge(lastGenerated, edited, generated []byte, withNewCause []string) (Result, error) {
	baseDocuments, err := parseDocuments(lastGenerated)
	if err != nil {
		return Result{}, err
	}
	theirDocuments, err := parseDocuments(edited)
	if err != nil {
		return Result{}, err
	}
	ourDocuments, err := parseDocuments(generated)
	if err != nil {
		return Result{}, err
	}
	base, theirs, ours := byName(baseDocuments), byName(theirDocuments), byName(ourDocuments)
	var r Result
	for _, name := range namesInOrder(theirDocuments, ourDocuments) {
		// The user has reopened a route that now has a new reason to fail closed. Discard the edit.
		if slices.Contains(withNewCause, ours[name].source()) && theirs[name].hasFewerClosedRulesThan(base[name]) {
			r.ClosedAgain = append(r.ClosedAgain, name)
			theirs[name] = base[name]
		}
		if err := r.merge(name, base[name], theirs[name], ours[name]); err != nil {
			return Result{}, err
		}
	}
	return r, nil
}

// merge appends the merged version of one object to r.Text. If a file lacks the object, its document is the zero value.
func (r *Result) merge(name string, base, theirs, ours document) error {
	var text []byte
	merged, clean := mergeValues(base.value, theirs.value, ours.value)
	switch {
	case reflect.DeepEqual(theirs.value, ours.value):
		text = theirs.text // it may have comments
	case reflect.DeepEqual(theirs.value, base.value): // not edited
		text = ours.text
	case !clean: // a conflict, so this run's version wins
		r.Lost = append(r.Lost, name)
		text = ours.text
	case reflect.DeepEqual(merged, theirs.value): // this run adds nothing to the edits
		r.Kept = append(r.Kept, name)
		text = theirs.text
	default: // both have changed different fields
		r.Kept = append(r.Kept, name)
		var err error
		if text, err = yaml.Marshal(merged); err != nil {
			return fmt.Errorf("write %s: %w", name, err)
		}
	}
	if len(text) > 0 {
		r.Text = fmt.Appendf(r.Text, "---\n%s\n", bytes.TrimRight(text, "\n"))
	}
	return nil
}

// mergeValues merges mappings key by key, and treats a list as one value. nil stands for a missing value.
// clean is false if both sides have changed the same value differently.
func mergeValues(base, theirs, ours any) (merged any, clean bool) {
	switch {
	case reflect.DeepEqual(theirs, base), reflect.DeepEqual(theirs, ours):
		return ours, true
	case reflect.DeepEqual(ours, base):
		return theirs, true
	}
	baseMap, _ := base.(map[string]any)
	theirMap, theirsIsMap := theirs.(map[string]any)
	ourMap, oursIsMap := ours.(map[string]any)
	if !theirsIsMap || !oursIsMap {
		return ours, false
	}
	result := map[string]any{}
	for _, key := range slices.Concat(slices.Collect(maps.Keys(theirMap)), slices.Collect(maps.Keys(ourMap))) {
		value, clean := mergeValues(baseMap[key], theirMap[key], ourMap[key])
		if !clean {
			return ours, false
		}
		if value != nil {
			result[key] = value
		}
	}
	return result, true
}

// document is one object of a file.
type document struct {
	name  string
	text  []byte
	value any
}

// source names the object of the input from which a generated object was made.
func (d document) source() string {
	object, _ := d.value.(map[string]any)
	metadata, _ := object["metadata"].(map[string]any)
	annotations, _ := metadata["annotations"].(map[string]any)
	name, _ := annotations[framework.FromAnnotation].(string)
	return name
}

// hasFewerClosedRulesThan reports whether an edited object has fewer rules that fail closed than the generated object.
// It ignores YAML comments.
func (d document) hasFewerClosedRulesThan(generated document) bool {
	// A rule fails closed by referencing the policy with the name ClosedPolicy.
	closedRules := func(value any) int { return strings.Count(fmt.Sprint(value), framework.ClosedPolicy) }
	return d.value != nil && closedRules(d.value) < closedRules(generated.value)
}

func parseDocuments(file []byte) (all []document, err error) {
	if file, err = textfile.Decode(file); err != nil {
		return nil, err
	}
	reader := k8syaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(file)))
	seen := map[string]bool{}
	for number := 1; ; number++ {
		text, err := reader.Read()
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		d := document{text: bytes.TrimPrefix(text, []byte("---\n"))}
		if err == nil {
			err = yaml.UnmarshalStrict(text, &d.value)
		}
		if err != nil { // the parser's error is dropped, because it may quote secrets
			return nil, fmt.Errorf("document %d is not valid YAML", number)
		}
		if d.value == nil { // an empty document, or only comments
			continue
		}
		d.name = nameOf(d.value)
		if d.name == "" || seen[d.name] {
			return nil, fmt.Errorf("document %d lacks its kind or name, or repeats an earlier object", number)
		}
		seen[d.name] = true
		all = append(all, d)
	}
}

// nameOf returns a name such as "HTTPRoute shop/web" or "GatewayClass headgate", or "" if the object lacks its kind or name.
func nameOf(value any) string {
	object, _ := value.(map[string]any)
	metadata, _ := object["metadata"].(map[string]any)
	kind, _ := object["kind"].(string)
	namespace, _ := metadata["namespace"].(string)
	name, _ := metadata["name"].(string)
	if kind == "" || name == "" {
		return ""
	}
	return kind + " " + strings.TrimPrefix(namespace+"/"+name, "/")
}

func byName(documents []document) map[string]document {
	all := map[string]document{}
	for _, d := range documents {
		all[d.name] = d
	}
	return all
}

// namesInOrder returns the output order. Objects that the user has added come first, because they are mostly policies that the routes
// refer to.
func namesInOrder(theirs, ours []document) (names []string) {
	generated := byName(ours)
	for _, d := range theirs {
		if _, isGenerated := generated[d.name]; !isGenerated {
			names = append(names, d.name)
		}
	}
	for _, d := range ours {
		names = append(names, d.name)
	}
	return names
}
