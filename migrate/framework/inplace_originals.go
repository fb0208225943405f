package framework

import (
	"slices"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// In an in-place migration, the old gateway's objects (the originals) stay in the cluster next to their converted copies, and users
// may keep editing them. For example, someone may add a login to a Traefik IngressRoute, but not to its HTTPRoute. Each copy therefore
// records fingerprints of the originals that control access to it, and the daemon makes the copy fail closed if they change.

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

func (c *Conversion) annotateOriginals(m *Manifest, r *Route) {
	// A route that redirects a whole port, for example from HTTP to HTTPS, comes from a setting of the old gateway, and has no original.
	if c.Adoption == nil || c.isPortRedirect(r) {
		return
	}
	objects := []claim.Key{keyOf(r.Source)}
	if c.originals().Fingerprints(objects) == "" { // The daemon does not read this kind of object.
		r.Source.Get("metadata.name").Note(
			"headgate does not watch this object, so it will not notice if the object changes or is deleted; convert again after each change")
	}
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
	objects = append(objects, objectsReadableByDaemon(fields)...)
	if fingerprints := c.originals().Fingerprints(objects); fingerprints != "" {
		m.Annotations[foreign.OriginalsAnnotation] = string(fingerprints)
	}
}

// confirmUncopied records in headgate.yaml the Traefik IngressRoutes that need no copy, such as the one for Traefik's dashboard. The daemon
// would otherwise assume that they were added after the migration, and would block their hosts.
func (c *Conversion) confirmUncopied() {
	for _, o := range c.Objects(snapshot.KindIngressRoute) {
		belongsToThisProduct := c.customResourceKindOf(o) != nil
		if belongsToThisProduct && len(c.routesOf(o)) == 0 {
			// Such an entry in headgate.yaml normally names the policy that replaces an original. Without a policy, it only marks the
			// original as reviewed.
			original := c.withFingerprint(o, claim.Replaced{Object: keyOf(o)})
			c.addEntry(config.DefaultPolicy{Replaces: []config.Replaced{original}})
		}
	}
}
