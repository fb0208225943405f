package gitops

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/migrate/frame"
	"headgate/migrate/report"
)

// chart is an entry of helmCharts in a kustomization, or of the older helmChartInflationGenerator.
type chart struct {
	Name, ChartName, ReleaseName, Namespace, ReleaseNamespace string
	ValuesFile, Values                                        string
	AdditionalValuesFiles                                     []string
	ValuesInline, ValuesLocal                                 frame.Map
}

// addCharts reads the charts of a kustomization as releases.
func (f *Files) addCharts(folder string, k kustomization, u use) {
	for _, c := range slices.Concat(k.HelmCharts, k.HelmChartInflationGenerator) {
		var files []string
		for _, name := range append([]string{cmp.Or(c.ValuesFile, c.Values)}, c.AdditionalValuesFiles...) {
			if name != "" {
				files = append(files, path.Join(folder, name))
			}
		}
		if c.ValuesInline == nil {
			c.ValuesInline = c.ValuesLocal
		}
		name := cmp.Or(c.Name, c.ChartName)
		r := release{chart: name, name: cmp.Or(c.ReleaseName, name), namespace: cmp.Or(u.namespace, c.Namespace, c.ReleaseNamespace, u.fallback), files: files, values: c.ValuesInline}
		f.addRelease(f.kustomizationIn(folder), r, func(file string) []byte { return f.substitute(f.content[file], u.variables) })
	}
}

// release is a chart with its values, of which those in the manifest win over the files.
type release struct {
	chart, name, namespace string
	files                  []string
	values                 frame.Map
}

// addRelease adds it in the form of Flux. A file that cannot be read stays in valuesFrom.
func (f *Files) addRelease(origin string, r release, read func(file string) []byte) {
	spec := frame.Plain(frame.Map{"chart": frame.Map{"spec": frame.Map{"chart": r.chart}}, "valuesFrom": r.files, "values": r.values})
	inline(spec, "valuesFrom", "values", func(ref any) []byte {
		file, _ := ref.(string)
		return read(file)
	})
	manifest := frame.Map{"apiVersion": "helm.toolkit.fluxcd.io/v2", "kind": "HelmRelease", "metadata": frame.Map{"name": r.name}, "spec": spec}
	f.in.Add(frame.NewObject(origin, manifest, cmp.Or(r.namespace, f.Namespace)))
}

// AddLoneValues reads files such as traefik/values.yaml or kong-values.yaml, which are given to Helm by hand or belong to a chart that
// wraps the product's. It does so for the products that the input has in no other form, since the values may restrict all routes.
func (f *Files) AddLoneValues(in *frame.Input, products []frame.Product) {
	for _, p := range products {
		if len(p.Charts) == 0 || in.Installs(p) {
			continue
		}
		name := p.Charts[0]
		word := regexp.QuoteMeta(name)
		named := regexp.MustCompile(`(^|/)(` + word + `/(helm/)?[^/]*values[^/]*|([^/]*[-_.])?` + word + `[-_.][^/]*values[^/]*|[^/]*values[-_.]` + word + `|values/` + word + `)\.ya?ml$`)
		files := slices.DeleteFunc(slices.Clone(f.order), func(file string) bool { return !named.MatchString(file) || len(kindsIn(f.content[file])) > 0 })
		if len(files) == 0 {
			continue
		}
		slices.SortStableFunc(files, func(a, b string) int { return len(a) - len(b) }) // values-prod.yaml wins over values.yaml
		level := report.Alike
		if len(files) > 1 {
			level = report.Different
		}
		f.say(level, strings.Join(files, ", "), "nothing names these values, so they are taken for those of %s; leave out a file that is not in use", p.Name)
		f.addRelease(files[0], release{chart: name, name: name, namespace: name, files: files}, func(file string) []byte {
			var values frame.Map
			text := f.substitute(f.content[file], nil)
			if yaml.Unmarshal(text, &values) == nil && (values[name] != nil || values == nil) {
				return []byte(report.Compact(frame.Plain(values[name])))
			}
			return text
		})
	}
}
