package framework

import "strings"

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

// CloseForOverridesBelow closes all routes if a release overrides single values whose names have this prefix. A live cluster is exempt,
// because it has the rendered objects.
func (c *Conversion) CloseForOverridesBelow(values Field, prefix string) {
	for _, o := range overridesOf(values) {
		if strings.HasPrefix(o.name, prefix) && !c.ReadsCluster() {
			c.closeForOverride(o)
		}
	}
}

func (c *Conversion) closeForOverride(o helmOverride) {
	c.CloseAll(o.field, "this value is not read, and may restrict access; write it into %s, and convert again", o.supportedField)
}
