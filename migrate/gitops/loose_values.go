package gitops

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/internal/lazyregexp"
	"headgate/internal/yamldoc"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// AssumedLabel marks a HelmRelease that stands for values files. Its name and namespace may be guesses.
const AssumedLabel = "headgate-assumed"

var valuesFileName = lazyregexp.New(`values[^/]*\.ya?ml$`)

// looseRelease is a release of a product's chart that no object describes. Its valuesFiles are absolute paths.
type looseRelease struct {
	release
	// valuesKey is the key under which a wrapper chart has the product's values, and condition the dotted path that turns the product off.
	valuesKey, condition string
	isWrapped            bool
	// filesAreNamed is set if an Application lists the files, so that their choice and order are no guess.
	filesAreNamed bool
}

// AddUnreferencedValues adds releases for the products that nothing else installs. It finds them in wrapper charts, and in files such as
// traefik/values.yaml, which users pass to Helm by hand. Such values may configure access control for all routes.
func (f *Files) AddUnreferencedValues(in *framework.Input, products []framework.Product) {
	for _, p := range products {
		if len(p.Charts) > 0 && !in.Installs(p) {
			wrappers := f.findWrappers(p)
			f.addLooseReleases(p, append(wrappers, f.findValuesByName(p.Charts[0], wrappers)...))
		}
	}
}

// ReportUnclaimedValues adds a finding for each file that no release uses, although it resembles the values of a product's chart. Call it
// after AddUnreferencedValues.
func (f *Files) ReportUnclaimedValues(in *framework.Input, products []framework.Product) {
	if f.WithCluster { // The cluster has what these values have installed.
		return
	}
	for _, file := range f.addedFiles {
		var values framework.Map
		isUnused := !f.referenced[file] && !f.isAssumedValues[file] && !apiVersionLine.Match(f.content[file])
		if !isUnused || yamldoc.UnmarshalValues(f.content[file], &values) != nil {
			continue
		}
		for _, p := range products {
			if p.ResemblesValues(values) && !f.isRendered(in, p, file) {
				f.addFinding(report.Different, f.displayName(file), framework.UnclaimedValuesMessage, p.Name)
			}
		}
	}
}

// isRendered reports whether a file has the usual name for the values of a product whose workload is in the input.
func (f *Files) isRendered(in *framework.Input, p framework.Product, file string) bool {
	hasFile := func(r looseRelease) bool { return slices.Contains(r.valuesFiles, file) }
	return in.Installs(p) && len(in.Releases(p)) == 0 && slices.ContainsFunc(f.findValuesByName(p.Charts[0], nil), hasFile)
}

// AddWrapperCharts adds a release for each chart that has the product's chart as a dependency.
func (f *Files) AddWrapperCharts(p framework.Product) { f.addLooseReleases(p, f.findWrappers(p)) }

func (f *Files) findValuesByName(chart string, wrappers []looseRelease) []looseRelease {
	chartPattern := regexp.QuoteMeta(chart)
	fileName := regexp.MustCompile(`(^|/)(` +
		chartPattern + `/(helm/)?[^/]*values[^/]*|` + // kong/values.yaml, kong/helm/values.yaml
		`([^/]*[-_.])?` + chartPattern + `[-_.][^/]*values[^/]*|` + // kong-values.yaml, prod-kong-values.yaml
		`[^/]*values[-_.]` + chartPattern + `|` + // values-kong.yaml
		`values/` + chartPattern + // values/kong.yaml
		`)\.ya?ml$`)
	r := looseRelease{release: release{chart: chart, name: chart, namespace: chart}, valuesKey: chart}
	for _, file := range f.addedFiles {
		isBeside := func(other string) bool { return path.Dir(other) == path.Dir(file) }
		isOfWrapper := slices.ContainsFunc(wrappers, func(w looseRelease) bool { return slices.ContainsFunc(w.valuesFiles, isBeside) })
		if fileName.MatchString(f.displayName(file)) && len(kindsIn(f.content[file])) == 0 && !isOfWrapper {
			r.valuesFiles = append(r.valuesFiles, file)
		}
	}
	if len(r.valuesFiles) == 0 {
		return nil
	}
	return []looseRelease{r}
}

func (f *Files) findWrappers(p framework.Product) (all []looseRelease) {
	for _, file := range slices.Sorted(maps.Keys(f.content)) {
		var chart struct {
			Name         string
			Dependencies []struct{ Name, Alias, Version, Condition string }
		}
		if path.Base(file) != "Chart.yaml" || yaml.Unmarshal(f.content[file], &chart) != nil {
			continue
		}
		for _, dependency := range chart.Dependencies {
			if !slices.Contains(p.Charts, dependency.Name) {
				continue
			}
			for _, r := range f.releasesOfChart(file, chart.Name, dependency.Name) {
				r.chart, r.version, r.isWrapped = dependency.Name, dependency.Version, true
				r.valuesKey, r.condition = cmp.Or(dependency.Alias, dependency.Name), dependency.Condition
				all = append(all, r)
			}
		}
	}
	return all
}

// releasesOfChart returns a release for each Application that deploys a chart, or else one that is named after the chart.
func (f *Files) releasesOfChart(chartFile, chartName, dependency string) (all []looseRelease) {
	folder := path.Dir(chartFile)
	files, _ := f.listFolder(folder)
	files = slices.DeleteFunc(files, func(file string) bool { return !valuesFileName.MatchString(file) })
	if len(files) == 0 {
		files = []string{chartFile} // has no values, but gives the release an origin
	}
	for _, b := range f.builds {
		if b.By != byArgo || b.Folder != folder {
			continue
		}
		r := release{name: b.Helm.ReleaseName, namespace: cmp.Or(b.Namespace, f.Namespace), valuesFiles: []string{chartFile}}
		if defaults := path.Join(folder, "values.yaml"); slices.Contains(files, defaults) {
			r.valuesFiles = []string{defaults}
		}
		for _, name := range b.Helm.ValueFiles {
			r.valuesFiles = append(r.valuesFiles, cmp.Or(f.findValueFile(chartFile, name), resolvePath(folder, name)))
		}
		r.values = b.Helm.ValuesObject
		if r.values == nil && yamldoc.UnmarshalValues([]byte(b.Helm.Values), &r.values) != nil || len(b.Helm.Parameters) > 0 {
			r.valuesFiles = append(r.valuesFiles, b.Origin) // is no file, so the values count as incomplete
		}
		all = append(all, looseRelease{release: r, filesAreNamed: true})
	}
	if len(all) > 0 {
		return all
	}
	name := cmp.Or(chartName, path.Base(folder))
	if path.Base(strings.TrimSuffix(folder, "/helm")) == dependency {
		name = dependency
	}
	return []looseRelease{{release: release{name: name, namespace: name, valuesFiles: files}}}
}

func (f *Files) addLooseReleases(p framework.Product, found []looseRelease) {
	var merged []looseRelease
	for _, r := range found {
		at := slices.IndexFunc(merged, func(other looseRelease) bool {
			return other.name == r.name && other.valuesKey == r.valuesKey && (!other.filesAreNamed || !r.filesAreNamed)
		})
		if at < 0 {
			merged = append(merged, r)
			continue
		}
		merged[at].valuesFiles = slices.Concat(merged[at].valuesFiles, r.valuesFiles)
		merged[at].isWrapped = merged[at].isWrapped && r.isWrapped
		merged[at].filesAreNamed = false
	}
	for _, r := range merged {
		f.addLooseRelease(p, r)
	}
}

func (f *Files) addLooseRelease(p framework.Product, r looseRelease) {
	var names []string
	layers := map[string]framework.Map{}
	for _, file := range r.valuesFiles {
		name := f.displayName(file)
		names = append(names, name)
		f.isAssumedValues[file] = true
		var values framework.Map
		if content, found := f.load(file); found && yamldoc.UnmarshalValues(f.substitute(content), &values) == nil {
			layers[name] = values
		}
	}
	if !r.filesAreNamed { // values-prod.yaml must override values.yaml.
		slices.SortStableFunc(names, func(a, b string) int { return len(a) - len(b) })
	}
	if r.isDisabled(layers) {
		return
	}
	if !r.filesAreNamed {
		level := report.Alike
		if len(names) > 1 {
			level = report.Different
		}
		f.addFinding(level, strings.Join(names, ", "),
			"no release refers to these Helm values, so they are assumed to belong to %s; if a file is not in use, remove it from the input", p.Name)
	}
	r.valuesFiles, r.values = names, r.productValues(r.values)
	o := framework.NewObject(names[0], r.manifest(func(name string) []byte {
		if values, found := layers[name]; found {
			return []byte(report.CompactJSON(r.productValues(values)))
		}
		return nil
	}), r.namespace)
	o.Labels[AssumedLabel] = "true"
	if values, _ := o.Get("spec.values").Peek().(framework.Map); values != nil && r.valuesKey != r.chart {
		// Helm renames an aliased chart, and one release can have the same chart under several aliases.
		o.Name += "-" + r.valuesKey
		if values["nameOverride"] == nil {
			values["nameOverride"] = r.valuesKey
		}
	}
	f.input.Add(o)
}

// If the files disagree, the product counts as enabled, so that its access control is not overlooked.
func (r looseRelease) isDisabled(layers map[string]framework.Map) bool {
	conditionIn := func(values framework.Map) any { return framework.NewObject("", values, "").Get(r.condition).Peek() }
	settings := []any{conditionIn(r.values)}
	for _, values := range layers {
		settings = append(settings, conditionIn(values))
	}
	return slices.Contains(settings, any(false)) && !slices.Contains(settings, any(true))
}

func (r looseRelease) productValues(values framework.Map) framework.Map {
	if nested, found := values[r.valuesKey].(framework.Map); found || r.isWrapped {
		return nested
	}
	return values
}
