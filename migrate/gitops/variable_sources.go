package gitops

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// sourceRef is an entry of postBuild.substituteFrom: a ConfigMap or Secret in the namespace of the Flux Kustomization.
type sourceRef struct{ Kind, Namespace, Name string }

func (r sourceRef) String() string { return r.Kind + " " + r.Namespace + "/" + r.Name }

// variableSource is what the input reveals of a ConfigMap or Secret. Its fields are exported because buildAll compares its JSON form.
type variableSource struct {
	// Absent is set if the input lacks the object, which may then set any variable.
	Absent bool
	Values map[string]string
	// Hidden has the variables that the object may set, but whose values are secret, encrypted, or differ between its definitions.
	Hidden map[string]bool
}

// readVariableSources finds the objects that the deployments take variables from, by sourceRef.String.
func readVariableSources(documents []Document, deployments []deployment) map[string]variableSource {
	sources := map[string]variableSource{}
	for _, d := range deployments {
		for _, ref := range d.Sources {
			if _, known := sources[ref.String()]; !known {
				sources[ref.String()] = readVariableSource(definitionsOf(ref, documents))
			}
		}
	}
	return sources
}

// An object without a namespace counts too, because it may get one from a kustomization outside the input.
func definitionsOf(ref sourceRef, documents []Document) []Document {
	byNamespace := map[string][]Document{}
	for _, d := range documents {
		if d.Kind == ref.Kind && d.Key.Name == ref.Name {
			byNamespace[d.Key.Namespace] = append(byNamespace[d.Key.Namespace], d)
		}
	}
	if inNamespace := byNamespace[ref.Namespace]; len(inNamespace) > 0 {
		return inNamespace
	}
	return byNamespace[""]
}

// An object has several definitions if the input holds several clusters.
func readVariableSource(definitions []Document) variableSource {
	source := variableSource{Absent: len(definitions) == 0, Values: map[string]string{}, Hidden: map[string]bool{}}
	agreeing := map[string]int{}
	for _, d := range definitions {
		var object struct{ Data, StringData map[string]any }
		if json.Unmarshal(d.JSON, &object) != nil {
			return variableSource{Absent: true}
		}
		for name := range object.StringData {
			source.Hidden[name] = true
		}
		isReadable := d.Kind == "ConfigMap" && !d.IsEncrypted() // The values of a Secret must not reach the output.
		for name, value := range object.Data {
			text, isText := value.(string)
			if earlier, seen := source.Values[name]; !isReadable || !isText || seen && earlier != text {
				source.Hidden[name] = true
				continue
			}
			source.Values[name] = text
			agreeing[name]++
		}
	}
	for name, count := range agreeing {
		if count < len(definitions) {
			source.Hidden[name] = true
		}
	}
	maps.DeleteFunc(source.Values, func(name, _ string) bool { return source.Hidden[name] })
	return source
}

type certainty int

const (
	// unknownValue means that something outside the input may set the variable.
	unknownValue certainty = iota
	// unset means that no source can set it, so that its default applies.
	unset
	knownValue
	// overridableValue is a value from a ConfigMap, which a source outside the input may override.
	overridableValue
)

func (f *Files) lookUp(name string, d *deployment) (string, certainty) {
	value, state := f.lookUpInSources(name, d)
	for _, values := range []map[string]string{d.Variables, f.Variables} {
		if given, found := values[name]; found {
			value, state = given, knownValue
		}
	}
	return strings.ReplaceAll(value, "\n", ""), state // Flux removes line breaks.
}

// As in Flux, the last source wins.
func (f *Files) lookUpInSources(name string, d *deployment) (string, certainty) {
	if !d.Substitutes {
		return f.lookUpInAllSources(name)
	}
	ifFound, ifMissing := knownValue, unset
	for _, ref := range slices.Backward(d.Sources) {
		source := f.variableSources[ref.String()]
		value, found := source.Values[name]
		switch {
		case source.Absent:
			ifFound, ifMissing = overridableValue, unknownValue
		case source.Hidden[name]:
			return "", unknownValue
		case found:
			return value, ifFound
		}
	}
	return "", ifMissing
}

// lookUpInAllSources serves files for which the input does not show what fills in their variables. It needs the sources to agree.
func (f *Files) lookUpInAllSources(name string) (string, certainty) {
	var values []string
	state := knownValue
	for _, source := range f.variableSources {
		switch value, found := source.Values[name]; {
		case source.Absent:
			state = overridableValue
		case source.Hidden[name]:
			return "", unknownValue
		case found && !slices.Contains(values, value):
			values = append(values, value)
		}
	}
	if len(values) != 1 {
		return "", unknownValue
	}
	return values[0], state
}
