package config

import (
	"fmt"
	"math"
	"slices"

	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// LoadBalancer says which Services of type LoadBalancer are served, and at which addresses.
type LoadBalancer struct {
	// A Service of type LoadBalancer is served if its spec.loadBalancerClass has this value.
	Class string `mapstructure:"class" default:"headgate.io/load-balancer" values:"name" show:"plain"`

	// Also serve Services of type LoadBalancer that name no class. Those that have an address from another controller are left alone,
	// unless it is in a pool.
	WithoutClass bool `mapstructure:"withoutClass"`

	// Serve Services of type LoadBalancer
	// [on the hosts' own addresses](../applications/load-balancer-services.md#use-the-hosts-own-addresses), unless they ask for a pool or
	// an address, or may be private. Whoever may create a Service can then open a port to the clients.
	OnHosts bool `mapstructure:"onHosts"`

	// Preserve the client IP for Services with externalTrafficPolicy: Local. The nodes must be on the same link as all edge hosts. Use the
	// same value on all hosts. `headgate init` turns it on.
	DirectReturn bool `mapstructure:"directReturn"`

	// Address pools for Services of type LoadBalancer, as CIDRs or ranges. Use the same pools on all hosts. Without a pool or
	// onHosts, no such Service is served. To stop serving Services that already have an address, set [] explicitly. Optional fields are
	// interface, autoAssign, avoidBuggyIPs, priority, namespaces, namespaceSelectors and serviceSelectors. When you first use
	// namespaceSelectors, restart the daemon. With minimal roles, run headgate bootstrap with this file then, and when you add the first
	// pool.
	Pools []Pool `mapstructure:"pools" values:"list of {name, addresses, …}" example:"[{name: lan, addresses: [192.0.2.20-192.0.2.29]}]" show:"plain"` // nil if the key is not written

	// Also use the IPAddressPools of MetalLB in this namespace that an L2Advertisement or a
	// [BGPAdvertisement](../operations/bgp.md#use-metallbs-bgppeer-and-bgpadvertisement) selects.
	MetalLBNamespace string `mapstructure:"metallbNamespace" values:"namespace" example:"metallb-system" change:"restart" show:"plain"`

	// Maximum number of Services per namespace that get addresses. If you lower it, Services keep the addresses that they have.
	PerNamespace int `mapstructure:"perNamespace" default:"1000" range:"1–65536"`
}

// Pool is a pool of IP addresses for Services, as it is written in the configuration file.
//
// If AutoAssign is false, the pool is used only by Services that ask for it or for one of its addresses. AvoidBuggyIPs leaves out addresses
// that end in .0 or .255. Pools are tried in ascending order of Priority, except that 0 comes last. The last three fields restrict which
// Services may use the pool.
type Pool struct {
	Name               string   `mapstructure:"name" yaml:"name" json:"Name"`
	Addresses          []string `mapstructure:"addresses" yaml:"addresses,flow" json:"Addresses"`
	Interface          string   `mapstructure:"interface" yaml:"interface,omitempty" json:"Interface"`
	AutoAssign         *bool    `mapstructure:"autoAssign" yaml:"autoAssign,omitempty" json:"AutoAssign"` // nil means true
	AvoidBuggyIPs      bool     `mapstructure:"avoidBuggyIPs" yaml:"avoidBuggyIPs,omitempty" json:"AvoidBuggyIPs"`
	Priority           int      `mapstructure:"priority" yaml:"priority,omitempty" json:"Priority"`
	Namespaces         []string `mapstructure:"namespaces" yaml:"namespaces,flow,omitempty" json:"Namespaces"`
	NamespaceSelectors []string `mapstructure:"namespaceSelectors" yaml:"namespaceSelectors,flow,omitempty" json:"NamespaceSelectors"`
	ServiceSelectors   []string `mapstructure:"serviceSelectors" yaml:"serviceSelectors,flow,omitempty" json:"ServiceSelectors"`
}

func (l LoadBalancer) HasPools() bool { return len(l.Pools) > 0 || l.MetalLBNamespace != "" }

// Enabled reports whether Services of type LoadBalancer are served at all.
func (l LoadBalancer) Enabled() bool { return l.HasPools() || l.OnHosts }

func (l LoadBalancer) features() []snapshot.Feature {
	switch {
	case l.MetalLBNamespace != "":
		return []snapshot.Feature{snapshot.NamespaceLabels, snapshot.MetalLBPools, snapshot.MetalLBBGP}
	case slices.ContainsFunc(l.Pools, func(p Pool) bool { return len(p.NamespaceSelectors) > 0 }):
		return []snapshot.Feature{snapshot.NamespaceLabels}
	}
	return nil
}

func (p Pool) Parsed() ipam.Pool {
	autoAssign := p.AutoAssign == nil || *p.AutoAssign
	pool := ipam.Pool{
		Name: p.Name, Interface: p.Interface, Manual: !autoAssign, AvoidBuggyIPs: p.AvoidBuggyIPs, Priority: p.Priority,
		Namespaces: p.Namespaces, NamespaceSelectors: ipam.Selectors(p.NamespaceSelectors), Selectors: ipam.Selectors(p.ServiceSelectors),
	}
	for _, text := range p.Addresses {
		if r, err := ipam.ParseRange(text); err == nil {
			pool.Ranges = append(pool.Ranges, r)
		}
	}
	return pool
}

var loadBalancerClass = lazyregexp.New(`^([a-z0-9.-]+/)?[A-Za-z0-9][\w.-]*$`)

func (v *checker) validateLoadBalancer(c *Config) {
	lb := &c.LoadBalancer
	v.requireMatch("loadBalancer.class", lb.Class, loadBalancerClass, "a class: write one such as headgate.io/load-balancer")
	if name := lb.MetalLBNamespace; name != "" {
		v.requireMatch("loadBalancer.metallbNamespace", name, dnsLabel, "a namespace: write one such as metallb-system")
		if len(c.Namespaces) > 0 && !slices.Contains(c.Namespaces, name) {
			v.fail("loadBalancer.metallbNamespace", "namespace %s is not read: add it to namespaces", name)
		}
	}
	if lb.OnHosts && len(c.Publish.IPs()) == 0 {
		v.fail("loadBalancer.onHosts", "no IP address is published: write the hosts' public addresses into publish.addresses or publish.hosts")
	}
	for i, port := range c.ReservedPorts {
		requireInRange(v, fmt.Sprintf("reservedPorts[%d]", i), port, 1, 65535)
	}
	// Check that no two address ranges overlap. The package ipam can only compare whole pools. So wrap each range in a pool of its own, whose
	// name is the range's configuration key, such as "loadBalancer.pools[0].addresses[1]".
	var earlierRanges []ipam.Pool
	for i, p := range lb.Pools {
		key := fmt.Sprintf("loadBalancer.pools[%d]", i)
		v.validatePool(key, p)
		if slices.ContainsFunc(lb.Pools[:i], func(o Pool) bool { return o.Name == p.Name }) {
			v.fail(key+".name", "two pools are named %q: rename one", p.Name)
		}
		for j, text := range p.Addresses {
			r, err := ipam.ParseRange(text)
			current := ipam.Pool{Name: fmt.Sprintf("%s.addresses[%d]", key, j), Ranges: []ipam.Range{r}}
			overlapsCurrent := func(earlier ipam.Pool) bool { return earlier.Overlaps(&current) }
			if err != nil {
				v.fail(current.Name, "%v", err)
			} else if overlapping := slices.IndexFunc(earlierRanges, overlapsCurrent); overlapping >= 0 {
				v.fail(current.Name, "%q overlaps %s: write each address once", text, earlierRanges[overlapping].Name)
			}
			earlierRanges = append(earlierRanges, current)
		}
	}
}

func (v *checker) validatePool(key string, p Pool) {
	v.requireMatch(key+".name", p.Name, dnsName, "a name for a pool: write lower-case letters, digits, '-' and '.'")
	if len(p.Addresses) == 0 {
		v.fail(key, "the pool has no addresses: write some, such as addresses: [192.0.2.20-192.0.2.29]")
	}
	if p.Interface != "" {
		v.requireMatch(key+".interface", p.Interface, interfaceName, "an interface: write one that 'ip link' shows, such as eth0")
	}
	requireInRange(v, key+".priority", p.Priority, 0, math.MaxInt32)
	v.requireEachMatches(key+".namespaces", p.Namespaces, dnsLabel, "a namespace: write lower-case letters, digits and '-'")
	v.validateSelectors(key+".namespaceSelectors", p.NamespaceSelectors)
	v.validateSelectors(key+".serviceSelectors", p.ServiceSelectors)
}

func (v *checker) validateSelectors(key string, texts []string) {
	for i, selector := range ipam.Selectors(texts) {
		if err := selector.Validate(); err != nil {
			v.fail(fmt.Sprintf("%s[%d]", key, i), "%v", err)
		}
	}
}
