package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/internal/lazyregexp"
)

// Gateway is an entry of the gateways list in headgate.yaml. It "adopts" a Gateway API Gateway that belongs to another controller:
// headgate serves the Gateway without anybody having to edit it, for example during a migration.
type Gateway struct {
	Name string `mapstructure:"name" yaml:"name" json:"Name"`
	// Addresses replace those that the Gateway asks for.
	Addresses []netip.Addr `mapstructure:"addresses" yaml:"addresses,flow" json:"Addresses"`
	// Exclusive keeps Ingresses and other Gateways off the addresses.
	Exclusive bool `mapstructure:"exclusive" yaml:"exclusive,omitempty" json:"Exclusive,omitempty"`
	// Shadow mode serves the Gateway while the other controller still does, and writes nothing about it to the cluster.
	Shadow bool `mapstructure:"shadow" yaml:"shadow,omitempty" json:"Shadow"`
}

// Replaced names an access rule of another gateway product, such as a Traefik Middleware, that a headgate policy replaces. Exactly one of
// Object and Annotation is set.
//
// Fingerprint is a hash of the rule as the administrator has confirmed it. If somebody changes the rule later, for example by narrowing its
// allow-list, the policy may admit too many clients. The fingerprint then differs, and the routes fail closed.
type Replaced struct {
	Object      string `mapstructure:"object" yaml:"object,omitempty" json:"Object"`
	Annotation  string `mapstructure:"annotation" yaml:"annotation,omitempty" json:"Annotation"`
	Fingerprint string `mapstructure:"fingerprint" yaml:"fingerprint,omitempty" json:"Fingerprint"`
}

func (c Config) Adopting() bool {
	return len(c.IngressClasses) > 0 || c.ReadsForeignFilters()
}

// ReadsForeignFilters reports whether headgate must watch the middlewares and plugins of other gateway products. It does so to compute
// their fingerprints, and thereby to notice when they change.
func (c Config) ReadsForeignFilters() bool {
	replaces := func(p DefaultPolicy) bool { return len(p.Replaces) > 0 }
	needsFingerprints := func(class IngressClass) bool { return class.Shadow || slices.ContainsFunc(class.Policies, replaces) }
	// With followOldGateway, headgate keeps watching the product that it was migrated from. If somebody changes an access rule of that
	// product in a way that headgate cannot follow, the migrated routes fail closed.
	if c.FollowOldGateway || len(c.Gateways) > 0 {
		return true
	}
	return slices.ContainsFunc(c.Policies, replaces) || slices.ContainsFunc(c.IngressClasses, needsFingerprints)
}

var (
	targetPattern = lazyregexp.New(`^(GatewayClass/[a-z0-9.-]+|(Ingress|Service)/[a-z0-9-]+/[a-z0-9.-]+|` +
		`(HTTPRoute|GRPCRoute|Gateway|ListenerSet)/[a-z0-9-]+/[a-z0-9.-]+(#[a-z0-9.-]+)?)$`)
	annotationName     = lazyregexp.New(`^([a-z0-9.-]+/)?[A-Za-z0-9._-]+$`)
	fingerprintPattern = lazyregexp.New(`^(|` + foreign.Unchecked + `|[0-9a-f]{16}(\.[0-9a-f]{16})*)$`)
)

func (v *checker) validateGateways(c *Config) {
	var names []string
	for i, g := range c.Gateways {
		key := fmt.Sprintf("gateways[%d]", i)
		v.requireMatch(key+".name", g.Name, objectKeyPattern, "the name of a Gateway: write namespace/name")
		if slices.Contains(names, g.Name) {
			v.fail(key+".name", "%q is listed twice: keep one entry", g.Name)
		}
		names = append(names, g.Name)
		if len(g.Addresses) == 0 {
			v.fail(key+".addresses", "the Gateway needs an address on the edge hosts: write one of vip.addresses, such as [192.0.2.20]")
		}
		// An address that the edge hosts do not have yet must come from a load balancer pool. That does not work in shadow mode: a pool
		// address is served only once it is in the Gateway's status, and shadow mode writes no status.
		mayUsePoolAddress := !g.Shadow && c.LoadBalancer.HasPools()
		for k, address := range g.Addresses {
			addressKey := fmt.Sprintf("%s.addresses[%d]", key, k)
			classHasAddress := func(class IngressClass) bool { return slices.Contains(class.Addresses, address) }
			hasAddressExclusively := func(other Gateway) bool { return other.Exclusive && slices.Contains(other.Addresses, address) }
			switch {
			case slices.ContainsFunc(c.IngressClasses, classHasAddress):
				v.fail(addressKey, "%s belongs to an entry of ingressClasses: give the Gateway another address", address)
			case g.Exclusive && c.Publishes(address):
				v.fail(addressKey, "%s is in publish.addresses, but an exclusive address serves no Ingress: give the Gateway another address",
					address)
			case !g.Exclusive && slices.ContainsFunc(c.Gateways, hasAddressExclusively):
				v.fail(addressKey, "%s is exclusive to another Gateway: write another address, or exclusive: true in both entries", address)
			case c.isOwnAddress(address):
			case !mayUsePoolAddress:
				v.fail(addressKey, "%s is not an address of the edge hosts: add it to vip.addresses, or to listeners.http and listeners.https",
					address)
			}
		}
	}
}

// ExposesIngresses reports whether clients can also reach the Ingresses at an address of the Gateway, although the status of the Ingresses
// does not list that address.
func (c Config) ExposesIngresses(g Gateway) bool {
	return !g.Exclusive && slices.ContainsFunc(g.Addresses, func(a netip.Addr) bool { return c.isOwnAddress(a) && !c.Publishes(a) })
}

func (c Config) isOwnAddress(a netip.Addr) bool {
	if slices.Contains(c.VIP.WithoutControlPlane().IPs(), a) { // the API server's VIP serves no routes
		return true
	}
	listeners := slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS)
	return !a.IsUnspecified() && slices.ContainsFunc(listeners, func(l netip.AddrPort) bool { return l.Addr() == a })
}

func (v *checker) validatePolicyAttachments(c *Config, listKey string, list []DefaultPolicy) {
	for i, p := range list {
		key := fmt.Sprintf("%s[%d]", listKey, i)
		switch {
		case p.Targets == nil:
		case listKey != "policies":
			v.fail(key+".targets", "a policy under ingressClasses cannot have targets, because it applies to the whole class: "+
				"move the entry to the top-level key policies")
		case len(p.Targets) == 0:
			v.fail(key+".targets", "the list is empty: name an object, or remove the entry")
		case len(p.Namespaces) > 0:
			v.fail(key+".targets", "targets and namespaces cannot be combined: write two entries")
		}
		v.requireEachMatches(key+".targets", p.Targets, targetPattern,
			"a target: write Kind/namespace/name for an Ingress, Service, HTTPRoute, GRPCRoute, "+
				"Gateway or ListenerSet (the last four may end in #section), or GatewayClass/name; for an Ingress class, use ingressClasses")
		for k, r := range p.Replaces {
			v.validateReplaced(c, fmt.Sprintf("%s.replaces[%d]", key, k), r)
		}
	}
}

func (v *checker) validateReplaced(c *Config, key string, r Replaced) {
	v.requireMatch(key+".fingerprint", r.Fingerprint, fingerprintPattern,
		"a fingerprint: copy it from 'headgate status', or write "+foreign.Unchecked)
	switch {
	case (r.Object == "") == (r.Annotation == ""):
		v.fail(key, "write either object, such as Middleware/shop/auth, or annotation, such as haproxy.org/allow-list")
	case r.Object != "":
		v.validateReplacedObject(c, key, r)
	case foreign.ReferredKind(r.Annotation) != "": // the annotation lists objects, such as Traefik Middlewares
		v.fail(key+".annotation",
			"the annotation %s only refers to other objects: add an entry for each of those objects instead, with object: %s/NAMESPACE/NAME",
			r.Annotation, foreign.ReferredKind(r.Annotation))
	default:
		v.requireMatch(key+".annotation", r.Annotation, annotationName,
			"the name of an annotation: write one such as haproxy.org/allow-list")
	}
}

// An object that headgate cannot read would always look deleted, and a deleted object passes the fingerprint check. So headgate would never
// notice that the object has changed.
func (v *checker) validateReplacedObject(c *Config, key string, r Replaced) {
	object := claim.ParseTarget(r.Object).Object
	// All objects have a namespace, except for Kong's cluster-wide plugins and for names with "@", such as auth@file, which come from a
	// Traefik provider.
	needsNamespace := object.Kind != "KongClusterPlugin" && !strings.Contains(object.Name, "@")
	hasNamespace := object.Namespace != ""
	isWatched := len(c.Namespaces) == 0 || slices.Contains(c.Namespaces, object.Namespace) // an empty list means all namespaces
	switch {
	case !foreign.ValidObject(r.Object) || needsNamespace != hasNamespace:
		v.fail(key+".object", "%q does not name an object: write Kind/namespace/name, KongClusterPlugin/name, or Middleware/name@file",
			r.Object)
	case r.Fingerprint == foreign.Unchecked:
	case !foreign.Readable(object):
		v.fail(key+".object", "headgate cannot read %s, so it would not notice a change: correct the kind, or write fingerprint: %s",
			r.Object, foreign.Unchecked)
	case needsNamespace && !isWatched:
		v.fail(key+".object", "the namespace of %s is not watched, so headgate would not notice a change: add it to namespaces, "+
			"or write fingerprint: %s", r.Object, foreign.Unchecked)
	}
}
