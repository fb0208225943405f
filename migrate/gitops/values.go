package gitops

import (
	"cmp"
	"encoding/json"
	"path"
	"strings"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"sigs.k8s.io/yaml"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// InlineValues moves the Helm values that releases take from files and ConfigMaps into their manifests. References that it cannot follow
// stay. Call it when the input is whole, also that of a cluster.
func (f *Files) InlineValues(in *framework.Input) {
	for _, o := range in.Objects("HelmRelease") {
		spec, _ := o.Key("spec").Peek().(framework.Map)
		inline(spec, "valuesFrom", "values", func(ref any) []byte { return f.valuesInConfigMap(in, o, ref) })
	}
	for _, o := range in.Objects("Application") {
		spec, _ := o.Key("spec").Peek().(framework.Map)
		sources, _ := spec["sources"].([]any)
		for _, source := range sources {
			fields, _ := source.(framework.Map)
			helm, _ := fields["helm"].(framework.Map)
			inline(helm, "valueFiles", "valuesObject", func(ref any) []byte { return f.valueFile(f.sources[o].file, ref) })
		}
	}
}

// inline merges the texts behind the list holder[from] into holder[to], as Helm does. Later ones win, and the holder's own over all.
func inline(holder framework.Map, from, to string, find func(ref any) []byte) {
	refs, _ := holder[from].([]any)
	if len(refs) == 0 {
		return
	}
	merged := []byte("{}")
	missing := []any{}
	merge := func(text []byte) bool {
		layer, err := yaml.YAMLToJSON(text)
		if err != nil || layer[0] != '{' {
			return false
		}
		if layer, err = jsonpatch.MergePatch(merged, layer); err == nil {
			merged = layer
		}
		return err == nil
	}
	for _, ref := range refs {
		if !merge(find(ref)) {
			missing = append(missing, ref)
		}
	}
	own := report.Compact(holder[to])
	if text, is := holder["values"].(string); is && holder[to] == nil {
		own = text
	}
	if merge([]byte(own)) || own == "null" || own == "" {
		holder[from], holder[to] = missing, framework.Plain(json.RawMessage(merged))
	}
}

// valueFile finds Argo CD's $SOURCE/PATH, which begins at the root of the repository. Other paths are within the chart.
func (f *Files) valueFile(file string, ref any) []byte {
	text, _ := ref.(string)
	_, wanted, _ := strings.Cut(text, "/")
	for above := file; strings.HasPrefix(text, "$") && above != path.Dir(above); above = path.Dir(above) {
		if content, found := f.load(path.Join(path.Dir(above), wanted)); found {
			return content
		}
	}
	return nil
}

// valuesInConfigMap finds an entry of Flux's valuesFrom beside its release, or else anywhere in the input.
func (f *Files) valuesInConfigMap(in *framework.Input, release *framework.Object, entry any) []byte {
	var ref struct{ Kind, Name, ValuesKey, TargetPath string }
	if json.Unmarshal([]byte(report.Compact(entry)), &ref) != nil || ref.Kind != "ConfigMap" || ref.TargetPath != "" {
		return nil
	}
	key := cmp.Or(ref.ValuesKey, "values.yaml")
	if source, isFile := f.sources[release]; isFile {
		for _, d := range f.documents {
			var o struct{ Data map[string]string }
			beside := d.Kind == "ConfigMap" && d.scope == source.scope && d.Key.Namespace == release.Namespace
			if beside && (d.Key.Name == ref.Name || d.generator == ref.Name) && json.Unmarshal(d.JSON, &o) == nil {
				return []byte(o.Data[key])
			}
		}
	}
	for _, o := range in.Objects("ConfigMap") {
		if o.Namespace == release.Namespace && o.Name == ref.Name && f.sources[o].Unreliable == "" {
			text, _ := o.Key("data").Key(key).Peek().(string)
			return []byte(text)
		}
	}
	return nil
}
