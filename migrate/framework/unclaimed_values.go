package framework

import (
	"regexp"
	"slices"
	"strings"
)

// UnclaimedValuesMessage is the format of the finding about Helm values that resemble a product's. Its argument is the product's name.
const UnclaimedValuesMessage = "these Helm values look like those of %[1]s, but belong to no installation that is recognized, " +
	"so their access control is not converted; if they install %[1]s, give the output of 'helm template' in their place"

// ResemblesValues reports whether Helm values have a setting that is typical of the product's chart, also below the key of a subchart.
func (p Product) ResemblesValues(values any) bool {
	if p.TypicalValues == nil {
		return false
	}
	return slices.ContainsFunc(flattenValues("", Field{value: values}), func(line string) bool {
		_, ofSubchart, _ := strings.Cut(line, ".")
		return p.TypicalValues.MatchString(line) || p.TypicalValues.MatchString(ofSubchart)
	})
}

// flattenValues returns lines such as "ports.web.port=80". The items of a list get the path of the list.
func flattenValues(path string, f Field) (lines []string) {
	for _, key := range f.Keys() {
		lines = append(lines, flattenValues(strings.TrimPrefix(path+"."+key, "."), f.Key(key))...)
	}
	for _, item := range f.Items() {
		lines = append(lines, flattenValues(path, item)...)
	}
	if text := f.peekText(); text != "" {
		lines = append(lines, path+"="+text)
	}
	return lines
}

// UnclaimedValues returns the values of the releases that seem to install a product, although their charts have other names.
func (in *Input) UnclaimedValues(p Product) (all []Field) {
	c := &Conversion{run: &run{in: in}, product: p}
	for _, source := range c.chartSources() {
		values := source.values
		if text, isText := values.value.(string); isText {
			values.value = parseValues(text)
		}
		if (p.ResemblesValues(values.value) || c.limitsClientsUnderSimilarName(chartName(source.chart), values)) && !c.isClaimed(source, values) {
			all = append(all, values)
		}
	}
	return all
}

// Every chart with a Service may restrict it. That counts only if the name of the chart, or the key of a subchart, is like the product's.
func (c *Conversion) limitsClientsUnderSimilarName(chart string, values Field) bool {
	limits := func(f Field) bool { return RestrictionsOf([]Field{f}).exist() }
	limitsAs := func(name string) bool {
		return limits(values.Key(name)) || regexp.MustCompile(`\b`+name+`$`).MatchString(chart) && limits(values)
	}
	return limits(values.Key(c.product.ValuesKeyByParentChart[chart])) || slices.ContainsFunc(c.product.Charts, limitsAs)
}

func (c *Conversion) isClaimed(source chartSource, values Field) bool {
	release := values.object
	name := releaseName(release)
	isSameRelease := func(known Field) bool {
		// An Application that deploys a wrapper chart from Git appears a second time in the input, as a release of the product's chart.
		standsForIt := source.chart == "" && targetNamespace(known.object) == targetNamespace(release) &&
			strings.HasPrefix(known.object.Name, name)
		return standsForIt || values.contains(known)
	}
	isRenderedFromIt := func(workload *Object) bool {
		return workload.Namespace == targetNamespace(release) && (workload.Name == name ||
			slices.Contains([]string{name, name + "-" + workload.Namespace}, workload.Labels["app.kubernetes.io/instance"]))
	}
	return slices.ContainsFunc(c.Values(), isSameRelease) || slices.ContainsFunc(c.Workloads(), isRenderedFromIt)
}
