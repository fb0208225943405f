package ipam

import (
	"fmt"
	"net/netip"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// The virtual IPs (VIPs) from headgate.yaml serve the Ingresses. If a pool assigned a VIP automatically, a Service could take over the
// Ingress ports.
func TestAPoolDoesNotHandOutAVIP(t *testing.T) {
	for addresses, want := range map[string]string{
		"192.0.2.10-192.0.2.11": "[192.0.2.11]",
		"192.0.2.10":            "[]", // not even as the last free address
	} {
		poolRange, err := ParseRange(addresses)
		if err != nil {
			t.Fatal(err)
		}
		service := &claim.Claim{
			Kind:      "Service",
			Meta:      &snapshot.Meta{Namespace: "shop", Name: "db"},
			Addresses: &claim.Addresses{Families: []snapshot.Family{snapshot.FamilyOf(poolRange.First)}},
		}
		leases, _ := Allocate(Input{
			Config: Config{Pools: []Pool{{Name: "lan", Ranges: []Range{poolRange}}}},
			Claims: []*claim.Claim{service},
			VIPs:   []netip.Addr{netip.MustParseAddr("192.0.2.10")},
		})
		if got := fmt.Sprint(IPsOf(leases[0].Assigned)); got != want {
			t.Errorf("the pool %s assigned %s, want %s", addresses, got, want)
		}
	}
}

// During an upgrade, hosts with different releases work together, so every release must assign the same address to a Service.
func TestAssignedAddressesAreStable(t *testing.T) {
	for addresses, want := range map[string]string{
		"192.0.2.77/26":       "[192.0.2.64]",
		"10.0.0.250-10.0.3.5": "[10.0.0.250]",
		"2001:db8::/48":       "[2001:db8::]",
		"2001:db8::ffff:ffff:ffff:fffe-2001:db8:0:1::ff": "[2001:db8::ffff:ffff:ffff:fffe]",
	} {
		poolRange, err := ParseRange(addresses)
		if err != nil {
			t.Fatal(err)
		}
		service := &claim.Claim{
			Kind:      "Service",
			Meta:      &snapshot.Meta{Namespace: "shop", Name: "db"},
			Addresses: &claim.Addresses{Families: []snapshot.Family{snapshot.FamilyOf(poolRange.First)}},
		}
		leases, _ := Allocate(Input{
			Config: Config{Pools: []Pool{{Name: "lan", Ranges: []Range{poolRange}}}},
			Claims: []*claim.Claim{service},
		})
		if got := fmt.Sprint(IPsOf(leases[0].Assigned)); got != want {
			t.Errorf("pool %s: got %s, want %s", addresses, got, want)
		}
	}
}
