package framework

import (
	"slices"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// During an in-place migration, users may keep editing the old gateway's objects (the originals). Each converted copy therefore
// records fingerprints of the originals that control access to it, and the daemon makes the copy fail closed if they change.
//
// originals parses the input in the same way as the daemon will parse the cluster, so that both compute the same fingerprints.
func (r *run) originals() *foreign.Originals {
	if r.knownOriginals == nil {
		var manifests []Map
		for _, o := range r.in.all() {
			manifests = append(manifests, o.Copy())
		}
		s := foreign.ReadSnapshot(manifests)
		r.knownOriginals = foreign.NewOriginals(s, foreign.NewObjects(s))
	}
	return r.knownOriginals
}

// annotateOriginals adds to a copied route the fingerprints of all objects that control access to it.
func (c *Conversion) annotateOriginals(m *Manifest, r *Route) {
	// Adoption is nil unless the migration is in place. The redirect of a whole port comes from a setting, and has no original route.
	if c.Adoption == nil || c.isPortRedirect(r) {
		return
	}
	objects := []claim.Key{keyOf(r.Source)}
	if c.originals().Fingerprints(objects) == "" {
		r.Source.Get("metadata.name").Note("headgate does not read this object, so its copy will not notice if it changes or is deleted")
	}
	// Collect the input fields behind the route, its installation's defaults, and the policies of its rules and Gateways.
	fields := slices.Clone(r.From)
	if r.Installation != nil {
		fields = append(fields, r.Installation.Defaults...)
	}
	for _, rule := range r.Rules {
		fields = append(fields, fieldsOf(r.policiesOf(rule))...)
	}
	for _, g := range r.Gateways {
		fields = append(fields, fieldsOf(g.Policies)...)
		if g.Source != nil {
			objects = append(objects, keyOf(g.Source))
		}
	}
	if fingerprints := c.originals().Fingerprints(append(objects, readableObjects(fields)...)); fingerprints != "" {
		m.Annotations[foreign.OriginalsAnnotation] = string(fingerprints)
	}
}

// confirmUncopied records in the configuration the IngressRoutes that need no copy, such as the one for Traefik's dashboard. The
// daemon would otherwise treat them as added after the migration, and block their hosts.
func (c *Conversion) confirmUncopied() {
	for _, o := range c.Objects(snapshot.KindIngressRoute) {
		// kindOf is nil if the object belongs to another product. An entry that replaces an object but names no policy only marks that
		// object as reviewed.
		if c.kindOf(o) != nil && len(c.routesOf(o)) == 0 {
			c.addEntry(config.DefaultPolicy{Replaces: []config.Replaced{c.withFingerprint(o, claim.Replaced{Object: keyOf(o)})}})
		}
	}
}
