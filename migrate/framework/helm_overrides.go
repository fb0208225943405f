package framework

import (
	"strings"

	"headgate/migrate/report"
)

// helmOverride is a single value that a release sets beside its values, as with Helm's --set. The migration does not apply it.
type helmOverride struct {
	field       Field
	name, value string
	// supportedField names the field of the release that the migration does read, and to which the user should move the value.
	supportedField string
}

// overridesOf returns those of spec.set in k3s, and the Helm parameters of a source in Argo CD.
func overridesOf(values Field) (all []helmOverride) {
	release := values.object
	for _, name := range release.Get("spec.set").Keys() {
		f := release.Get("spec.set").Key(name)
		all = append(all, helmOverride{f, name, f.peekText(), "valuesContent"})
	}
	for _, source := range append(release.Get("spec.sources").Items(), release.Get("spec.source")) {
		if !source.contains(values) { // An Application can have several sources, and values belongs to only one of them.
			continue
		}
		for _, f := range append(source.Get("helm.parameters").Items(), source.Get("helm.fileParameters").Items()...) {
			all = append(all, helmOverride{f, f.Key("name").peekText(), f.Key("value").peekText(), "helm.valuesObject"})
		}
	}
	return all
}

func chartValueMayHideService(name, value string) bool {
	isClusterOnly := strings.HasSuffix(name, ".type") && value == "ClusterIP"
	isDisabled := containsAny(name, []string{"service.enabled", "service.create"}) && value == "false"
	return isClusterOnly || isDisabled || strings.HasSuffix(name, ".loadBalancerClass")
}

// If an unread Helm override may restrict access, all routes fail closed.
func (c *Conversion) reportUnreadHelmOverrides() {
	if c.RunsInCluster() { // A live cluster has the rendered objects.
		return
	}
	for _, values := range c.Values() {
		// Flux: search the text of the post-render patches for words that suggest an access restriction.
		patches := values.object.Get("spec.postRenderers")
		accessWords := strings.Fields("ClusterIP SourceRanges source-ranges loadBalancerClass middlewares")
		if text := report.CompactJSON(patches.value); containsAny(text, accessWords) || mentionsBalancerRestriction(text) {
			c.CloseAll(patches, "these patches are not applied, and may restrict access; write them as values, or read the cluster")
		}
		for _, o := range overridesOf(values) {
			c.reportUnreadChartValue(o)
		}
	}
}

const (
	unreadOverride    = "this value is not read; write it into %s, and convert again"
	unreadRestriction = "this value is not read, and may restrict access; write it into %s, and convert again"
)

func (c *Conversion) mayRestrictAccess(o helmOverride) bool {
	return hasAnyPrefix(o.name, c.product.AccessControlValues) || isSourceRanges(o.name) || chartValueMayHideService(o.name, o.value) ||
		mentionsBalancerRestriction(o.name)
}

func (c *Conversion) reportUnreadChartValue(o helmOverride) {
	switch {
	case c.mayRestrictAccess(o):
		c.CloseAll(o.field, unreadRestriction, o.supportedField)
	case !strings.HasPrefix(o.name, "global."): // k3s itself sets its image registry there, which is not worth a finding.
		o.field.Differs(unreadOverride, o.supportedField)
	}
}

// ReportOverridesBelow is for a product without Charts, whose values below prefix concern all routes. mayRestrict adds the product's own
// reasons to fail closed, and gets a name without the prefix.
func (c *Conversion) ReportOverridesBelow(values Field, prefix string, mayRestrict func(name, value string) bool) {
	if c.ReadsCluster() { // A live cluster has the rendered objects.
		return
	}
	for _, o := range overridesOf(values) {
		switch name, isBelow := strings.CutPrefix(o.name, prefix); {
		case !isBelow:
		case mayRestrict(name, o.value) || c.mayRestrictAccess(o):
			c.CloseAll(o.field, unreadRestriction, o.supportedField)
		default:
			c.DifferAll(o.field, unreadOverride, o.supportedField)
		}
	}
}
