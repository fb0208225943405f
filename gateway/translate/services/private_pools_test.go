package services_test

import (
	"fmt"
	"testing"

	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
)

const (
	preferBothFamilies  = "ipFamilyPolicy: PreferDualStack, ipFamilies: [IPv4, IPv6]"
	requireBothFamilies = "ipFamilyPolicy: RequireDualStack, ipFamilies: [IPv4, IPv6]"
	asksForInternal     = "headgate.io/loadBalancerIPs: 192.0.2.1"
)

func publicPool() ipam.Pool { return pool("public", "192.0.2.100", "2001:db8::100") }

func TestAnOpenPoolDoesNotCompleteAPrivateAddress(t *testing.T) {
	manual := func(ranges ...string) ipam.Pool {
		p := pool("internal", ranges...)
		p.Manual = true
		return p
	}
	restricted := func(ranges ...string) ipam.Pool {
		p := pool("internal", ranges...)
		p.Namespaces = []string{"a"}
		return p
	}
	for name, tc := range map[string]struct {
		internal          ipam.Pool
		annotations, spec string
		want              string
		problems          int
	}{
		"two manual families":        {manual("192.0.2.1", "2001:db8::1"), asksForInternal, preferBothFamilies, "[192.0.2.1 2001:db8::1]", 0},
		"one manual family":          {manual("192.0.2.1"), asksForInternal, preferBothFamilies, "[192.0.2.1]", 0},
		"a restricted pool":          {restricted("192.0.2.1"), "", preferBothFamilies, "[192.0.2.1]", 0},
		"only the second family":     {restricted("2001:db8::1"), "", preferBothFamilies, "[2001:db8::1]", 0},
		"both families are required": {restricted("192.0.2.1"), "", requireBothFamilies, "[]", 1},
		"not in the manual pool":     {manual("192.0.2.1"), "", preferBothFamilies, "[192.0.2.100 2001:db8::100]", 0},
		"it asks for the open pool": {
			restricted("192.0.2.1"), "headgate.io/address-pool: public", preferBothFamilies, "[192.0.2.100 2001:db8::100]", 0,
		},
		"it asks for both addresses": {
			manual("192.0.2.1"), "headgate.io/loadBalancerIPs: '192.0.2.1,2001:db8::100'", requireBothFamilies, "[192.0.2.1 2001:db8::100]", 0,
		},
	} {
		c := newCluster(t, tc.internal, publicPool())
		c.applyLoadBalancer("db", tc.annotations, tc.spec)
		result := c.settle()
		if got := fmt.Sprint(ipam.IPsOf(result.Leases[0].Served)); got != tc.want || len(result.Problems) != tc.problems {
			t.Errorf("%s: got %s with %v, want %s with %d problems", name, got, result.Problems, tc.want, tc.problems)
		}
	}
}

func TestAnOpenAddressBesideAPrivateOneStaysWithAWarning(t *testing.T) {
	internal := pool("internal", "192.0.2.1")
	internal.Manual = true
	c := newCluster(t, internal, publicPool())
	c.applyLoadBalancer("db", asksForInternal, preferBothFamilies)
	c.writeStatus("db", snapshot.AddressStatus{Addresses: addresses("192.0.2.1", "2001:db8::100")})
	c.expect("db .1:25, db [2001:db8::100]:25", "2001:db8::100 of the open pool public stays in use")
	c.applyLoadBalancer("db", asksForInternal+", headgate.io/address-pool: internal", preferBothFamilies)
	c.expect("db .1:25")
}

func TestAPrivatePoolThatDisappearsOpensNoPublicAddress(t *testing.T) {
	internal := pool("internal", "192.0.2.1")
	internal.Namespaces = []string{"a"}
	c := newCluster(t, internal, publicPool())
	c.applyLoadBalancer("db", "", preferBothFamilies)
	c.expect("db .1:25")
	c.options.Addresses.Pools = []ipam.Pool{publicPool()}
	c.restart()
	c.expect("db .1:25", "in no pool any more")
}

func TestAnAddressStaysWithAWarningIfItsPoolNoLongerAdmitsTheService(t *testing.T) {
	c := newCluster(t)
	c.apply("IPAddressPool", "metallb/p", "", "spec: {addresses: [192.0.2.1/32]}")
	c.apply("L2Advertisement", "metallb/l2", "", "spec: {serviceSelectors: [{matchLabels: {expose: 'true'}}]}")
	const spec = "spec: {type: LoadBalancer, ports: [{port: 25}]}"
	c.apply("Service", "db", "labels: {expose: 'true'}", spec)
	c.expect("db .1:25")
	c.apply("Service", "db", "labels: {expose: 'false'}", spec)
	c.expect("db .1:25", "192.0.2.1 stays in use, although pool p is for the labels")
}
