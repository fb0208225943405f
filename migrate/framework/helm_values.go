package framework

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/internal/yamldoc"
	"headgate/migrate/report"
)

// chartSource is a chart that a release installs. An Application of Argo CD may have several.
type chartSource struct {
	chart string // a name, a path or a URL; "" for a folder in Git that an Application deploys
	// external is the field that references further values in files or ConfigMaps.
	external Field
	// inline lists the fields that may hold the values themselves.
	inline []Field
}

func (s chartSource) values() Field {
	return s.inline[max(0, slices.IndexFunc(s.inline, Field.Exists))]
}

func (c *Conversion) chartSources() (all []chartSource) {
	add := func(chart string, external Field, inline ...Field) {
		all = append(all, chartSource{chart, external, inline})
	}
	for _, o := range c.Objects("HelmRelease") { // Flux
		add(c.chartOf(o), o.Get("spec.valuesFrom"), o.Get("spec.values"))
	}
	for _, o := range append(c.Objects("HelmChart"), c.Objects("HelmChartConfig")...) { // k3s
		chart := o.Get("spec.chart").peekText()
		// A chart that ships with k3s has a URL with a version in the file name, so use the object's name as the chart's name instead.
		if chart == "" || strings.Contains(chart, "/static/charts/") {
			chart = o.Name
		}
		add(chart, o.Get("spec.valuesSecrets"), o.Get("spec.valuesContent"), o.Get("spec.values"))
	}
	for _, o := range c.Objects("Application") { // Argo CD
		for _, source := range append(o.Get("spec.sources").Items(), o.Get("spec.source")) {
			chart := source.Key("chart").peekText()
			add(chart, source.Get("helm.valueFiles"), source.Get("helm.valuesObject"), source.Get("helm.values"))
		}
	}
	return all
}

func chartName(reference string) string {
	name, _, _ := strings.Cut(reference[strings.LastIndexByte(reference, '/')+1:], ".tgz")
	return name
}

// The result is nil if the text is not valid YAML.
func parseValues(text string) (values Map) {
	if yamldoc.UnmarshalValues([]byte(text), &values) != nil {
		return nil
	}
	return values
}

// Values returns the Helm values of each release that installs the product. As with workloads, the report does not list unread values.
func (c *Conversion) Values() []Field {
	if c.helmValues != nil {
		return c.helmValues
	}
	c.helmValues = []Field{} // not nil, so that an empty result is cached too
	for _, source := range c.chartSources() {
		c.addReleaseValues(source)
	}
	return c.helmValues
}

// ValuesOfChart returns the inline values of each release of a chart. It is for a product without Charts.
func (c *Conversion) ValuesOfChart(name string) (all []Field) {
	for _, source := range c.chartSources() {
		if chartName(source.chart) == name {
			all = append(all, source.values().YAML())
		}
	}
	return all
}

func (c *Conversion) addReleaseValues(source chartSource) {
	chart, externalValues := chartName(source.chart), source.external
	release := externalValues.object // A Field knows its object even if the field itself is missing.
	// A release can install the product through one of the product's own charts, or through a parent chart that includes one. For example,
	// Kong's parent chart "ingress" includes the chart "kong", and keeps the values for it under the key "gateway".
	subchartKey, hasParentChartName := c.product.ValuesKeyByParentChart[chart]
	// Any vendor may have a chart named "ingress". So the release's manifest must also mention the product's chart, such as "kong".
	isParentChart := hasParentChartName && containsAny(report.CompactJSON(release.value), c.product.Charts)
	if !isParentChart && !slices.Contains(c.product.Charts, chart) {
		return
	}
	// The migration cannot read external values. They may restrict access, so all routes are closed, except in two harmless cases:
	//   - The input is a live cluster (RunsInCluster). It has the objects that the chart has generated from those values.
	//   - The product is configured only through custom resources, and its chart merely installs it. The sign of such a product is that it
	//     defines no annotations.
	hasExternalValues := len(externalValues.Items()) > 0
	chartOnlyInstalls := len(c.product.Annotations) == 0
	if hasExternalValues && !c.RunsInCluster() && !chartOnlyInstalls {
		c.CloseAll(externalValues,
			"these values of the chart are not read, and may restrict access; add their files or ConfigMaps to the input, "+
				"or give the output of 'helm template' in place of the release")
	}
	productValues := source.values().YAML()
	if isParentChart {
		productValues = productValues.Key(subchartKey)
	}
	// A HelmChartConfig is read after its HelmChart, and decides which of the defaults remain.
	isConfiguredLater := release.Kind == "HelmChart" && c.Find("HelmChartConfig", release.Namespace, release.Name) != nil
	if c.product.ChartDefaults != nil && !isConfiguredLater {
		if defaults := c.product.ChartDefaults(chart, productValues); defaults != nil {
			given, _ := productValues.value.(Map)
			productValues.value = withDefaults(given, defaults)
		}
	}
	c.helmValues = append(c.helmValues, productValues)
}

// As in Helm, null removes a default.
func withDefaults(values, defaults Map) Map {
	merged := maps.Clone(defaults)
	for key, value := range values {
		inner, isMap := value.(Map)
		if innerDefaults, hasDefaults := defaults[key].(Map); isMap && hasDefaults {
			value = withDefaults(inner, innerDefaults)
		}
		merged[key] = value
	}
	return merged
}

func (c *Conversion) chartOf(release *Object) string {
	ref := release.Get("spec.chartRef")
	name := ref.Key("name").peekText()
	// A release names its chart either directly in spec.chart, or through a chartRef to an OCIRepository. That object can have any name. If it
	// is not named like one of the product's charts, its URL shows which chart it holds.
	source := c.Find("OCIRepository", cmp.Or(ref.Key("namespace").peekText(), release.Namespace), name)
	if source != nil && !slices.Contains(c.product.Charts, name) {
		return source.Get("spec.url").peekText()
	}
	// If the input lacks the OCIRepository, guess: a release that is named like the product's chart probably installs it.
	if ref.Exists() && slices.Contains(c.product.Charts, release.Name) {
		return release.Name
	}
	return cmp.Or(release.Get("spec.chart.spec.chart").peekText(), name)
}
