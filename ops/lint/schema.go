package lint

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// The API server validates an object against its schema before the admission webhook sees it, so gateway/admission does not check for
// values such as port 99999. Manifest files have not been through an API server, so lint applies the schema rules itself.

type schemaCheck struct {
	rules    map[string]valueRule // keyed by the last two elements of a field's path, such as "rules[].name"
	object   problem.Object
	problems []problem.Problem
}

func checkSchemas(s *snapshot.Snapshot) (problems []problem.Problem) {
	for _, kindName := range admission.Kinds() {
		kind, _ := snapshot.KindNamed(kindName)
		rules := rulesFor(kindName)
		for o := range kind.All(s) {
			// The conversion cannot fail, because the object was decoded from JSON.
			text, err := json.Marshal(o)
			if err != nil {
				continue
			}
			var parsed struct{ Spec any }
			if err := json.Unmarshal(text, &parsed); err != nil {
				continue
			}
			c := schemaCheck{rules: rules, object: problem.ObjectOf(kindName, o.Metadata())}
			// The top level has no parent field, so the kind takes its place. The rule for the whole spec thus has a key such as "Ingress.spec".
			c.walk("spec", kindName, "spec", parsed.Spec)
			problems = append(problems, c.problems...)
		}
	}
	return problems
}

// parent and name are the last two elements of fullPath, which select the rule. For the field spec.rules[0].name, parent is "rules[]" and
// name is "name".
func (c *schemaCheck) walk(fullPath, parent, name string, value any) {
	if rule := c.rules[parent+"."+name]; rule != nil && value != nil {
		if advice := rule(value); advice != "" {
			c.problems = append(c.problems, problem.New(c.object, fullPath, problem.UnreadableInput, "the API server refuses this value; "+advice))
		}
	}
	switch value := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			c.walk(fullPath+"."+key, name, key, value[key])
		}
	case []any:
		for i, item := range value {
			c.walk(fmt.Sprintf("%s[%d]", fullPath, i), parent, name+"[]", item)
		}
	}
}

func addSchemaProblems(problems, violations []problem.Problem, built *compose.Result) []problem.Problem {
	errorsByObject := map[problem.Object][]problem.Problem{} // It lacks the violations, so that one cannot suppress another.
	for _, p := range problems {
		if !p.Warning {
			errorsByObject[p.Object] = append(errorsByObject[p.Object], p)
		}
	}
	for _, p := range violations {
		key := snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name}
		_, isServed := slices.BinarySearchFunc(built.ServedObjects[p.Object.Kind], key, snapshot.Key.Compare)
		// An error counts as the same if it is about this field, or about a field that contains it or lies within it.
		reported := slices.ContainsFunc(errorsByObject[p.Object], func(other problem.Problem) bool {
			return strings.HasPrefix(p.Field, other.Field) || strings.HasPrefix(other.Field, p.Field)
		})
		if isServed && !reported {
			problems = append(problems, p)
		}
	}
	return problems
}
