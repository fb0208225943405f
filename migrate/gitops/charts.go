package gitops

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/yaml"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// replaceHelmCharts replaces the helmCharts of a kustomization by Flux HelmReleases with the same values. The migration never runs Helm.
// But the chart may install a gateway product, such as Traefik, and the migration can read that product's settings from the values of a
// HelmRelease.
//
// Kustomize runs on an in-memory copy of the input, and a stager builds that copy. folder is the in-memory folder of the kustomization.
func (s *stager) replaceHelmCharts(folder *stagedFolder, kustomization *types.Kustomization) {
	for _, chart := range kustomization.HelmCharts {
		r := release{
			chart: chart.Name, name: cmp.Or(chart.ReleaseName, chart.Name), namespace: chart.Namespace,
			version: chart.Version, values: chart.ValuesInline,
		}
		// ValuesFile is optional, so its name may be empty.
		r.valuesFiles = append([]string{chart.ValuesFile}, chart.AdditionalValuesFiles...)
		r.valuesFiles = slices.DeleteFunc(r.valuesFiles, func(name string) bool { return name == "" })
		manifest := r.manifest(func(name string) []byte {
			content, _ := s.readFile(resolvePath(folder.sourceDir, name)) // nil for an unreadable file, which then stays in valuesFrom
			return content
		})
		// Write the HelmRelease into the in-memory folder on which Kustomize runs, and list it as a resource.
		document := s.stageObject(folder, folder.kustomizationPath, s.displayName(folder.kustomizationPath), manifest)
		kustomization.Resources = append(kustomization.Resources, s.write(folder, document))
		s.hasMissingResources = true // the objects that the chart would generate are missing
	}
	kustomization.HelmCharts = nil
	kustomization.HelmGlobals = nil
}

// release is a Helm chart with its values. The inline values override those from the files.
type release struct {
	chart, version, name, namespace string
	valuesFiles                     []string
	values                          framework.Map
}

// manifest returns the release as a Flux HelmRelease, with the values of its files inlined. readFile returns nil for a file that is not
// available. The name of such a file stays in valuesFrom, which tells the migration that the values are incomplete.
func (r release) manifest(readFile func(file string) []byte) framework.Map {
	chart := framework.Map{"spec": framework.Map{"chart": r.chart, "version": r.version}}
	// ToMap converts the typed values, such as []string, to the generic JSON types that mergeReferencedValues expects. That function then
	// merges the content of each file in valuesFrom into values.
	spec := framework.ToMap(framework.Map{"chart": chart, "releaseName": r.name, "valuesFrom": r.valuesFiles, "values": r.values})
	mergeReferencedValues(spec, "valuesFrom", "values", func(ref any) []byte {
		file, _ := ref.(string)
		return readFile(file)
	})
	metadata := framework.Map{"name": r.name}
	if r.namespace != "" {
		metadata["namespace"] = r.namespace
	}
	return framework.Map{"apiVersion": "helm.toolkit.fluxcd.io/v2", "kind": "HelmRelease", "metadata": metadata, "spec": spec}
}

// AddUnreferencedValues reads Helm values files that no object references, such as a traefik/values.yaml that users pass to Helm by hand.
// Such a file matters because it may configure access control for all routes.
//
// For each product (a gateway such as Traefik or Kong), the function finds the files by their names, and adds one HelmRelease with their
// values to the input.
func (f *Files) AddUnreferencedValues(in *framework.Input, products []framework.Product) {
	for _, p := range products {
		// in.Installs is true if the input is a whole cluster, or has a workload or a release of the product. No guess is needed then.
		if len(p.Charts) == 0 || in.Installs(p) {
			continue
		}
		chartName := p.Charts[0]
		chartPattern := regexp.QuoteMeta(chartName)
		valuesFileName := regexp.MustCompile(`(^|/)(` +
			chartPattern + `/(helm/)?[^/]*values[^/]*|` + // kong/values.yaml, kong/helm/values.yaml
			`([^/]*[-_.])?` + chartPattern + `[-_.][^/]*values[^/]*|` + // kong-values.yaml, prod-kong-values.yaml
			`[^/]*values[-_.]` + chartPattern + `|` + // values-kong.yaml
			`values/` + chartPattern + // values/kong.yaml
			`)\.ya?ml$`)
		var files []string
		content := map[string][]byte{}
		for _, file := range f.addedFiles {
			// A values file has a matching name, and contains no Kubernetes objects.
			if shown := f.displayName(file); valuesFileName.MatchString(shown) && len(kindsIn(f.content[file])) == 0 {
				files = append(files, shown)
				content[shown] = f.content[file]
			}
		}
		if len(files) == 0 {
			continue
		}
		// Later files override earlier ones. Put longer names last, so that values-prod.yaml overrides values.yaml.
		slices.SortStableFunc(files, func(a, b string) int { return len(a) - len(b) })
		// One file gets a mere note in the report (level Alike). With several files, the user must review the guess (level Different).
		level := report.Alike
		if len(files) > 1 {
			level = report.Different
		}
		f.addFinding(level, strings.Join(files, ", "),
			"nothing names these values, so they are taken for those of %s; leave out a file that is not in use", p.Name)
		readValues := func(file string) []byte {
			var values framework.Map
			text := f.substitute(content[file], nil) // replaces variables such as ${DOMAIN}; nil: no deployment supplies values
			if err := yaml.Unmarshal(text, &values); err != nil {
				return text
			}
			if values == nil {
				// The file is empty. Return the JSON text "null", because an empty text would count as an unreadable file.
				return []byte(report.CompactJSON(framework.ToMap(nil)))
			}
			// The file may belong to a wrapper chart, which has the product's chart as a dependency. The product's values are then nested under
			// the name of its chart, as in "kong: {…}". Return only that part.
			if nested := values[chartName]; nested != nil {
				return []byte(report.CompactJSON(framework.ToMap(nested)))
			}
			return text
		}
		assumed := release{chart: chartName, name: chartName, namespace: chartName, valuesFiles: files}
		in.Add(framework.NewObject(files[0], assumed.manifest(readValues), assumed.namespace))
	}
}
