package gitops

import (
	"cmp"
	"encoding/json"
	"maps"
	"path"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/internal/yamldoc"
	"headgate/migrate/framework"
)

var embeddedYAMLKey = lazyregexp.New(`\.(values|valuesContent|ya?ml)$`)

// Setting is one string in the configuration of an application.
type Setting struct {
	Source string // the object or values file
	Path   string // each key has a leading dot, and lists add nothing
	Value  string
}

// Settings returns the strings in Helm values, ConfigMaps and DNSEndpoints. Call it after InlineValues.
// They may be confidential, so a report must not quote them.
func (f *Files) Settings() (all []Setting) {
	for _, o := range f.releases {
		all = appendSettings(all, o.String(), "", o.Key("spec").Peek())
	}
	for _, d := range f.documents {
		var o struct{ Spec, Data any }
		if (d.Kind == "ConfigMap" || d.Kind == "DNSEndpoint") && json.Unmarshal(d.JSON, &o) == nil {
			d.Key.Name = cmp.Or(d.generator, d.Key.Name)
			all = appendSettings(all, d.Kind+" "+d.Key.String(), "", []any{o.Spec, o.Data})
		}
	}
	for _, file := range slices.Sorted(maps.Keys(f.content)) {
		if !f.referenced[file] && strings.Contains(path.Base(file), "values") {
			all = appendSettings(all, f.displayName(file), ".values", string(f.content[file]))
		}
	}
	return all
}

func appendSettings(all []Setting, source, at string, value any) []Setting {
	switch value := value.(type) {
	case string:
		var nested framework.Map
		if embeddedYAMLKey.MatchString(at) && yamldoc.UnmarshalValues([]byte(value), &nested) == nil {
			return appendSettings(all, source, at, nested)
		}
		return append(all, Setting{source, at, value})
	case []any:
		for _, item := range value {
			all = appendSettings(all, source, at, item)
		}
	case framework.Map:
		if isOff(value["enabled"]) {
			break
		}
		if parameter, isText := value["name"].(string); isText && value["value"] != nil {
			return appendSettings(all, source, at+"."+parameter, value["value"])
		}
		for _, key := range slices.Sorted(maps.Keys(value)) {
			all = appendSettings(all, source, at+"."+key, value[key])
		}
	}
	return all
}
