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
	chart  string // a name, a path or a URL; "" for a folder in Git that an Application deploys
	values Field  // those that are written in the release
}

func (c *Conversion) chartSources() (all []chartSource) {
	add := func(chart string, places ...Field) {
		all = append(all, chartSource{chart, places[max(0, slices.IndexFunc(places, Field.Exists))]})
	}
	for _, o := range c.Objects("HelmRelease") { // Flux
		add(c.chartOf(o), o.Get("spec.values"))
	}
	for _, o := range append(c.Objects("HelmChart"), c.Objects("HelmChartConfig")...) { // k3s
		chart := o.Get("spec.chart").peekText()
		// A chart that ships with k3s has a URL with a version in the file name, so use the object's name as the chart's name instead.
		if chart == "" || strings.Contains(chart, "/static/charts/") {
			chart = o.Name
		}
		add(chart, o.Get("spec.valuesContent"), o.Get("spec.values"))
	}
	for _, o := range c.Objects("Application") { // Argo CD
		for _, source := range append(o.Get("spec.sources").Items(), o.Get("spec.source")) {
			chart := source.Key("chart").peekText()
			add(chart, source.Get("helm.valuesObject"), source.Get("helm.values"))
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

func (c *Conversion) addReleaseValues(source chartSource) {
	chart, release := chartName(source.chart), source.values.object // A Field knows its object even if the field itself is missing.
	// A release can install the product through one of the product's own charts, or through a parent chart that includes one. For example,
	// Kong's parent chart "ingress" includes the chart "kong", and keeps the values for it under the key "gateway".
	subchartKey, hasParentChartName := c.product.ValuesKeyByParentChart[chart]
	// Any vendor may have a chart named "ingress". So the release's manifest must also mention the product's chart, such as "kong".
	isParentChart := hasParentChartName && containsAny(report.CompactJSON(release.value), c.product.Charts)
	if !isParentChart && !slices.Contains(c.product.Charts, chart) {
		return
	}
	productValues := source.values.YAML()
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
