package doctor

import (
	"testing"

	"headgate/config"
)

// headgate reads MetalLB's resources. The check warns about an address pool that is advertised both on layer 2 (ARP) and by BGP. Here, the
// BGPAdvertisement covers all pools, and the L2Advertisement covers the pool named "both". So the warnings name that pool.
func TestPoolAdvertisedByBothARPAndBGPIsReported(t *testing.T) {
	const pools = `---
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb, name: both}, spec: {addresses: [192.0.2.16/28]}}
---
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb, name: routed}, spec: {addresses: [198.51.100.0/28]}}
---
{apiVersion: metallb.io/v1beta1, kind: BGPAdvertisement, metadata: {namespace: metallb, name: all}}
`
	const layer2 = `---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {namespace: metallb, name: lan}, spec: {ipAddressPools: [both]}}
`
	const peer = `---
{apiVersion: metallb.io/v1beta2, kind: BGPPeer, metadata: {namespace: metallb, name: tor},
  spec: {myASN: 1, peerASN: 2, peerAddress: 192.0.2.1}}
`
	for manifests, want := range map[string][]string{
		pools + layer2 + peer: {"ok …are announced by both ARP and BGP: both"},
		pools + layer2:        {"warn …this host has no BGP peer: both -> create a BGPPeer"},
		pools + peer:          nil,
	} {
		checker := newTestChecker(t, t.TempDir())
		checker.Config.LoadBalancer.MetalLBNamespace = "metallb"
		checker.Config.Manifests = []string{writeFileTree(t, map[string]string{"metallb.yaml": manifests})}
		// checkProtection loads the manifests, which checkMetalLBPools needs. Its own findings are discarded.
		checker.checkProtection(t.Context())
		checker.lines = nil
		checker.checkMetalLBPools(t.Context())
		expectFindings(t, checker, want...)
	}
}

// VIPs that headgate announces by BGP are on the loopback interface. If FRR or BIRD runs on the same host and redistributes connected
// routes without a filter, it announces those VIPs as well, so the doctor warns.
func TestDoctorFindsRoutingDaemonThatAnnouncesLoopback(t *testing.T) {
	const frr, bird = "etc/frr/frr.conf", "etc/bird/bird.conf"
	for _, c := range []struct {
		process, file, text string // a running process (zebra is part of FRR), and the path and content of a configuration file
		want                []string
	}{
		{"zebra", frr, "router bgp 1\n  redistribute connected\n", []string{"warn FRR…/etc/frr/frr.conf…-> add a route-map"}},
		{"zebra", frr, "router ospf\n redistribute connected metric 5\n", []string{"warn FRR"}},
		{"zebra", frr, "router bgp 1\n  redistribute connected route-map own\n! redistribute connected\n", nil},
		{"sshd", frr, "redistribute connected\n", nil},
		{"bird", bird, "protocol direct {\n # disabled;\n ipv4 { import all; };\n}", []string{"warn BIRD…an import filter"}},
		{"bird", bird, "protocol direct { disabled; ipv4; }", nil},
		{"bird", bird, "protocol direct { ipv4 { import where net !~ [ 198.51.100.0/24+ ]; }; }", nil},
	} {
		checker := newTestChecker(t, writeFileTree(t, map[string]string{"proc/7/comm": c.process + "\n", c.file: c.text}))
		checker.checkRoutingDaemons(t.Context())
		expectFindings(t, checker) // no findings while headgate announces nothing by BGP
		checker.Config.BGP.Advertisements = []config.BGPAdvertisement{{}}
		checker.checkRoutingDaemons(t.Context())
		expectFindings(t, checker, c.want...)
	}
}
