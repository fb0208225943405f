package compose

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// An EdgePolicy applies to the objects that reference it. The policies of other products work the other way round, with a field
// such as targetRefs. An EdgePolicy with such a field is invalid, and its targets are treated as if they referenced it, so they
// fail closed. A policy can target only objects of its own namespace.

// setTargets records the targets of a policy, which is nil if it was deleted.
func (b *Builder) setTargets(key snapshot.Key, p *resolvedPolicy) {
	var targets []snapshot.PolicyTarget
	if p != nil {
		targets = p.newest.Closes
	}
	ofNamespace := b.policies.targets[key.Namespace]
	if slices.Equal(ofNamespace[key.Name], targets) {
		return
	}
	if len(targets) > 0 {
		store(&ofNamespace, key.Name, targets)
		store(&b.policies.targets, key.Namespace, ofNamespace)
	} else if delete(ofNamespace, key.Name); len(ofNamespace) == 0 {
		delete(b.policies.targets, key.Namespace)
	}
	b.unsettleTargets(key.Namespace)
}

// takeTargetedParents looks at targets again if a Gateway or ListenerSet has changed: a selector may now match its labels.
func (b *Builder) takeTargetedParents(s *snapshot.Snapshot) {
	for namespace := range b.policies.targets {
		if last := b.inputs.last; !slices.Equal(last.Gateways, s.Gateways) || !slices.Equal(last.ListenerSets, s.ListenerSets) {
			b.unsettleTargets(namespace)
		}
	}
}

// unsettleTargets marks the objects of a namespace, and all routes, since they may attach to one of its Gateways.
func (b *Builder) unsettleTargets(namespace string) {
	for key, e := range b.inputs.entries {
		if key.Namespace == namespace || e.parsed.Derived {
			b.inputs.unsettled[e] = struct{}{}
		}
	}
}

// withTargetingPolicies returns a version that also references the policies that target it, its backends or its listeners.
func (b *Builder) withTargetingPolicies(v *version) *version {
	if len(b.policies.targets) == 0 || len(v.Hosts) == 0 && !v.Derived {
		return v
	}
	c := *v.Claim
	c.Policies = slices.Concat(c.Policies, b.policiesTargeting(v.Key(), ""))
	for _, service := range backendServices(v.Claim) {
		c.Policies = append(c.Policies, b.policiesTargeting(claim.Key{Kind: "Service", Key: service}, "")...)
	}
	byListener := map[model.ListenerID][]claim.PolicyRef{} // hosts share their paths only if they share this list
	onListener := func(id model.ListenerID, referenced []claim.PolicyRef) []claim.PolicyRef {
		if _, known := byListener[id]; !known && id != "" {
			byListener[id] = append(slices.Clip(referenced), b.policiesTargetingListener(id)...)
		}
		return byListener[id]
	}
	c.Hosts = slices.Clone(c.Hosts)
	for i, host := range c.Hosts {
		c.Hosts[i].Policies = onListener(host.Listener, host.Policies)
	}
	c.Streams = slices.Clone(c.Streams)
	for i, stream := range c.Streams {
		c.Streams[i].Policies = onListener(stream.Listener, stream.Policies)
	}
	targeted := *v
	targeted.Claim = &c
	return &targeted
}

// backendServices lists the Services that the paths of a claim send requests to.
func backendServices(c *claim.Claim) (services []snapshot.Key) {
	add := func(backend claim.Backend) {
		services = appendChanged(services, snapshot.Key{Namespace: cmp.Or(backend.Namespace, c.Meta.Namespace), Name: backend.Service})
	}
	for _, host := range c.Hosts {
		for i := range host.Paths {
			add(host.Paths[i].Backend)
		}
		if host.Fallback != nil {
			add(host.Fallback.Backend)
		}
	}
	return sortedUnique(services, snapshot.Key.Compare)
}

// policiesTargetingListener also looks at the Gateway of a ListenerSet.
func (b *Builder) policiesTargetingListener(id model.ListenerID) []claim.PolicyRef {
	source, listener := id.Owner()
	owner := keyOfSource(source)
	refs := b.policiesTargeting(owner, listener)
	sets := b.inputs.last.ListenerSets
	if at, found := slices.BinarySearchFunc(sets, owner.Key, (*snapshot.ListenerSet).Compare); found && owner.Kind == "ListenerSet" {
		parent := sets[at].Spec.ParentRef
		gateway := snapshot.Key{Namespace: owner.Namespace, Name: string(parent.Name)}
		if parent.Namespace != nil {
			gateway.Namespace = string(*parent.Namespace)
		}
		refs = append(refs, b.policiesTargeting(claim.Key{Kind: "Gateway", Key: gateway}, listener)...)
	}
	return refs
}

// policiesTargeting returns a reference to each policy that targets an object. If listener is set, the policies for the object's
// other listeners are left out.
func (b *Builder) policiesTargeting(object claim.Key, listener string) (refs []claim.PolicyRef) {
	matches := func(t snapshot.PolicyTarget) bool {
		switch {
		case t.Kind != object.Kind && (t.Kind != "" || object.Kind == "Service"),
			t.Namespace != "" && t.Namespace != object.Namespace,
			t.Section != "" && listener != "" && t.Section != listener:
			return false
		case t.Name != "":
			return t.Name == object.Name
		}
		return b.selects(t, object)
	}
	for name, targets := range b.policies.targets[object.Namespace] {
		if slices.ContainsFunc(targets, matches) {
			key := snapshot.Key{Namespace: object.Namespace, Name: name}
			refs = append(refs, claim.PolicyRef{Key: key, By: claim.Key{Kind: snapshot.KindEdgePolicy, Key: key}})
		}
	}
	slices.SortFunc(refs, func(x, y claim.PolicyRef) int { return x.Compare(y.Key) })
	return refs
}

// selects applies a label selector. The snapshot has no labels of Ingresses and Services, so all of those count as selected.
func (b *Builder) selects(selector snapshot.PolicyTarget, object claim.Key) bool {
	kind, _ := snapshot.KindNamed(object.Kind)
	switch o := kind.Find(b.inputs.last, object.Key).(type) {
	case *snapshot.Gateway:
		return selector.Selects(o.Labels)
	case interface{ Marked() *snapshot.Marks }:
		return selector.Selects(o.Marked().Labels)
	}
	return true
}
