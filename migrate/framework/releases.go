package framework

import (
	"cmp"
	"slices"
	"strings"
)

// Release is a Helm release of a product, as Flux, Argo CD or k3s describes it.
type Release struct {
	// Name and Namespace identify the release in Helm. Version is the chart's version, and may be "" or a range.
	Name, Namespace, Version string
	// Values holds the chart values that are written in the release object.
	Values Field
	Unread []UnreadPart
}

// Kinds returns the Kubernetes kinds that the migration reads from its input, not counting Secrets.
func (in *Input) Kinds() []Kind { return slices.Clone(in.kinds) }

func (in *Input) Releases(p Product) (all []Release) {
	c := &Conversion{run: &run{in: in}, product: p}
	for _, values := range c.Values() {
		o := values.object
		r := Release{Name: releaseName(o), Namespace: targetNamespace(o), Values: values, Unread: unreadPartsOf(values)}
		switch o.Kind {
		case "HelmRelease": // Flux
			r.Version = o.Get("spec.chart.spec.version").peekText()
			// The chart may come from an OCIRepository instead. Its tag is then the version.
			ref := o.Get("spec.chartRef")
			namespace := cmp.Or(ref.Key("namespace").peekText(), o.Namespace)
			if source := c.Find("OCIRepository", namespace, ref.Key("name").peekText()); source != nil {
				r.Version = source.Get("spec.ref.tag").peekText()
			}
		case "Application": // Argo CD
			for _, source := range append(o.Get("spec.sources").Items(), o.Get("spec.source")) {
				if strings.HasPrefix(values.path, source.path+".") {
					r.Name = cmp.Or(source.Get("helm.releaseName").peekText(), o.Name)
					r.Version = source.Key("targetRevision").peekText()
				}
			}
		default: // a HelmChart or HelmChartConfig of k3s
			r.Version = o.Get("spec.version").peekText()
		}
		all = append(all, r)
	}
	return all
}
