package framework

import (
	"cmp"
	"slices"

	"headgate/config"
	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/migrate/report"
)

// In an in-place migration, headgate serves the old gateway's objects unchanged, so they cannot reference an EdgePolicy themselves. This
// file attaches the policies through the "policies" list of headgate.yaml instead. For example, this entry of the list (a
// config.DefaultPolicy) applies the EdgePolicy shop/office to one Ingress, in place of the Traefik Middleware shop/vpn:
//
//	{use: shop/office, targets: [Ingress/shop/web], replaces: [{object: Middleware/shop/vpn, fingerprint: ...}]}
//
// The Middleware is a "foreign" object, because it belongs to the old gateway. To "map" a foreign object means to name it in the replaces
// of an entry. As long as the Middleware is not mapped, the daemon makes every route that uses it fail closed. The fingerprint is a hash
// of the Middleware's rules, by which the daemon notices later edits.
//
// An entry without a policy only marks the foreign object as reviewed, so that it does not block any route.

type attachment struct {
	// section is the name of a rule, or "" for the whole object.
	section  string
	policies []*Policy
	closed   bool // its access control could not be converted, so it must reject all requests
	// findings has one element for each foreign annotation, filter or policy that applies to the object. Each of them must be mapped.
	findings []foreign.Finding
}

// RecordEquivalent records that the policies fully replace a foreign filter, such as a Middleware, on any route that references it. An
// in-place migration then maps the filter once, which also covers routes that are added later.
func (c *Conversion) RecordEquivalent(filter *Object, policies []*Policy) {
	c.equivalents[keyOf(filter)] = policies
}

func keyOf(o *Object) claim.Key {
	return claim.Key{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name}
}

// The daemon uses foreign.Mapper too, so both come to the same result.
func (r *run) mapper() foreign.Mapper {
	return foreign.Mapper{Objects: r.originals().Objects}
}

func (c *Conversion) needsOnlyFilterEquivalents(a attachment) bool {
	var expected []*Policy
	for _, f := range a.findings {
		for _, toReplace := range c.mapper().RequiredMappings(&f) {
			policies, known := c.equivalents[toReplace.Object]
			if !known {
				return false
			}
			expected = appendUnique(expected, policies...)
		}
	}
	return !a.closed && slices.Equal(expected, a.policies)
}

func targetList(o *Object, section string) []string {
	return []string{claim.Target{Object: keyOf(o), Section: section}.String()}
}

func (c *Conversion) attachTo(o *Object, a attachment) {
	a.findings = c.markEntryPointsReviewed(o, a.findings)
	switch {
	case a.closed:
		// ClosedPolicy deliberately does not exist, so the object rejects all requests. The unconverted foreign objects stay unmapped.
		c.addEntry(config.DefaultPolicy{Use: o.Namespace + "/" + ClosedPolicy, Targets: targetList(o, a.section)})
		for _, policy := range a.policies {
			c.addEntry(c.entryFor(policy, o, targetList(o, a.section)))
		}
	case c.needsOnlyFilterEquivalents(a):
		// The policies follow from the filters alone. So map each filter once, for all objects that reference it, instead of naming this object.
		for _, f := range a.findings {
			for _, toReplace := range c.mapper().RequiredMappings(&f) {
				c.mapEverywhere(o, toReplace.Object)
			}
		}
	default:
		c.attachIndividually(o, a)
	}
}

// markEntryPointsReviewed marks as reviewed the annotations that select a Traefik entry point with an unusual name, and returns the
// remaining findings. The daemon sees only the name, so it would assume a private port, and block the Ingress. The converter knows the
// entry point's real port, and has already checked it.
func (c *Conversion) markEntryPointsReviewed(o *Object, findings []foreign.Finding) (others []foreign.Finding) {
	const wholeObject = ""
	for _, f := range findings {
		if f.Effect != foreign.MayExpose {
			others = append(others, f)
			continue
		}
		annotation := c.mapper().RequiredMappings(&f)[0] // The only mapping that such a finding needs is the annotation itself.
		c.markReviewed(targetList(o, wholeObject), c.withFingerprint(o, annotation))
	}
	return others
}

// Foreign objects and annotations that no policy replaces are marked as reviewed, because the converter has found that they need no policy.
func (c *Conversion) attachIndividually(o *Object, a attachment) {
	var mapped []config.Replaced
	for _, policy := range a.policies {
		entry := c.entryFor(policy, o, targetList(o, a.section))
		mapped = append(mapped, entry.Replaces...)
		c.addEntry(entry)
	}
	for _, f := range a.findings {
		for _, toReplace := range c.mapper().RequiredMappings(&f) {
			if replaced := c.withFingerprint(o, toReplace); !slices.Contains(mapped, replaced) {
				c.markReviewed(targetList(o, cmp.Or(f.Section, a.section)), replaced)
			}
		}
	}
}

func (c *Conversion) markReviewed(targets []string, replaced config.Replaced) {
	c.addEntry(config.DefaultPolicy{Targets: targets, Replaces: []config.Replaced{replaced}})
}

func (c *Conversion) mapEverywhere(referrer *Object, filter claim.Key) {
	replaces := []config.Replaced{c.withFingerprint(referrer, claim.Replaced{Object: filter})}
	if len(c.equivalents[filter]) == 0 {
		c.addEntry(config.DefaultPolicy{Replaces: replaces})
	}
	for _, policy := range c.equivalents[filter] {
		c.addEntry(config.DefaultPolicy{Use: c.usePolicyFor(policy, referrer), Replaces: replaces})
	}
}

// classPolicies returns the policies that all Ingresses of a class need: the access checks that the old gateway applies to all its routes.
// It reads them from p.gateway, the Gateway that would serve the Ingresses if they were converted to HTTPRoutes.
func (p *classPlan) classPolicies() []*Policy {
	// On the Gateway, the policy of a check may have been replaced by a copy that exempts some hosts. The class needs no such exemption, so
	// drop these copies, and let the loop add the original policies. The Gateway exempts a host in two cases:
	//   - The host's redirect to HTTPS must work without the check. An Ingress needs no exemption for that, because it redirects first.
	//   - One of the host's rules must skip the check. Such an Ingress is converted to an HTTPRoute, and so is not served by the class.
	policies := slices.DeleteFunc(slices.Clone(p.gateway.Policies), func(policy *Policy) bool { return policy.exemptsHosts })
	for _, check := range p.gateway.checks {
		if check.Policy != nil && !check.failedToConvert() {
			policies = appendUnique(policies, check.Policy)
		}
	}
	return policies
}

func (p *classPlan) classEntries() (entries []config.DefaultPolicy) {
	if p.gateway.Closed { // A setting that may restrict all routes could not be converted, so the whole class fails closed.
		entries = append(entries, config.DefaultPolicy{Use: p.gateway.Namespace + "/" + ClosedPolicy})
	}
	for _, policy := range p.classPolicies() {
		// One entry without targets covers the whole class. The policy must also be shared with the namespace of each Ingress.
		entries = append(entries, p.entryFor(policy, p.ingresses[0], nil))
		for _, o := range p.ingresses[1:] {
			p.usePolicyFor(policy, o)
		}
	}
	// Record the fingerprints of default settings, such as Traefik's default TLSOption, so that the daemon notices if they change.
	for _, object := range objectsReadableByDaemon(p.installation.Defaults) {
		replaced := p.withFingerprint(p.ingresses[0], claim.Replaced{Object: object})
		entries = append(entries, config.DefaultPolicy{Replaces: []config.Replaced{replaced}})
	}
	return entries
}

// entryFor returns an entry that attaches a policy to the targets, in place of the foreign objects that the policy was made from. It also
// makes the policy available in the namespace of referrer, the object that needs it.
func (c *Conversion) entryFor(policy *Policy, referrer *Object, targets []string) config.DefaultPolicy {
	entry := config.DefaultPolicy{Use: c.usePolicyFor(policy, referrer), Targets: targets}
	for _, object := range foreignSources([]*Policy{policy}) {
		entry.Replaces = append(entry.Replaces, c.withFingerprint(referrer, claim.Replaced{Object: object}))
	}
	return entry
}

func (c *Conversion) usePolicyFor(policy *Policy, referrer *Object) string {
	var dependents []*Object // the routes that the report lists as users of the policy
	isRouteInReport := c.Verdicts[referrer] != nil
	if isRouteInReport {
		dependents = append(dependents, referrer)
	}
	c.usePolicy(policy, referrer.Namespace, dependents)
	return policy.Namespace + "/" + policy.manifest.Name
}

func foreignSources(policies []*Policy) []claim.Key {
	return objectsReadableByDaemon(fieldsOf(policies))
}

// The daemon cannot read every foreign object from the cluster, such as a Middleware that is defined in one of Traefik's own files.
func objectsReadableByDaemon(fields []Field) (objects []claim.Key) {
	for _, f := range fields {
		if f.object != nil && foreign.Readable(keyOf(f.object)) {
			objects = appendUnique(objects, keyOf(f.object))
		}
	}
	return objects
}

// withFingerprint describes a replaced object or annotation with a hash of its current rules, so that the daemon notices later edits.
func (c *Conversion) withFingerprint(referrer *Object, toReplace claim.Replaced) config.Replaced {
	if toReplace.Annotation != "" {
		return config.Replaced{Annotation: toReplace.Annotation, Fingerprint: toReplace.Fingerprint}
	}
	name := claim.Target{Object: toReplace.Object}.String()
	fingerprint := c.mapper().Objects.Fingerprint(name)
	if fingerprint == foreign.Unchecked {
		referrer.Get("metadata.name").Note("headgate cannot read %s, so it will not notice changes to that object", name)
	}
	return config.Replaced{Object: name, Fingerprint: fingerprint}
}

func (c *Conversion) addEntry(entry config.DefaultPolicy) {
	c.Adoption.policies.Add(report.CompactJSON(entry), entry)
}

func appendUnique[T comparable](list []T, more ...T) []T {
	for _, item := range more {
		if !slices.Contains(list, item) {
			list = append(list, item)
		}
	}
	return list
}
