package config

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/gateway/bgpconfig"
)

// bgpAddresses configures the virtual IPs and the address pools that the advertisements in these tests select.
const bgpAddresses = `
vip: {interface: eth0, addresses: [192.0.2.10, "2001:db8::10"], groups: [{name: web, addresses: [192.0.2.11, 192.0.2.12]}]}
loadBalancer: {pools: [{name: public, addresses: [198.51.100.0/24]}, {name: lan, addresses: [192.0.2.20-192.0.2.29]}]}
`

func TestBGPPlan(t *testing.T) {
	c, err := Load(writeConfigFile(t, bgpAddresses+`
bgp:
  asn: 4200000000
  peers:
    - {name: tor, address: 10.0.1.1, asn: 64501, hosts: [edge1], bfd: true}
    - {name: tor, address: "fe80::1%eth0", asn: 64502, localASN: 64513, hosts: [edge2]}
  advertisements:
    - {vips: ["2001:DB8::10", web], from: owner, med: 0, communities: [no-export]}
    - {pools: [public], aggregationLength: 24}
`), nil, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	plan := c.BGPPlan()
	for text, want := range map[string]bgpconfig.Mode{
		"192.0.2.10": bgpconfig.ARP, "2001:db8::10": bgpconfig.Owner, "192.0.2.12": bgpconfig.Owner, "198.51.100.7": bgpconfig.All,
		"192.0.2.20": bgpconfig.ARP,
	} {
		if got := plan.SharingMode(netip.MustParseAddr(text)); got != want {
			t.Errorf("%s: mode %q, want %q", text, got, want)
		}
	}
	edge1Peers, edge2Peers := plan.PeersOf("edge1"), plan.PeersOf("edge2")
	if len(edge1Peers) != 1 || len(edge2Peers) != 1 {
		t.Fatalf("want one peer for each host, got %+v and %+v", edge1Peers, edge2Peers)
	}
	defaultBFD := bgpconfig.BFD{Transmit: 50 * time.Millisecond, Receive: 50 * time.Millisecond, Multiplier: 3}
	if peer := edge1Peers[0]; peer.LocalASN != 4200000000 || peer.BFD != defaultBFD {
		t.Errorf("edge1: want the ASN of the section and the default BFD timers, got %+v", peer)
	}
	if peer := edge2Peers[0]; peer.LocalASN != 64513 || peer.Address.String() != "[fe80::1%eth0]:179" {
		t.Errorf("edge2: want the peer's localASN and the default port, got %+v", peer)
	}
	if got := plan.Advertisements[0].String(); got != "65535:65281 med=0" { // 65535:65281 is the community no-export
		t.Errorf("attributes: %s", got)
	}
	if !Default().BGPPlan().Empty() {
		t.Error("the default has a plan")
	}
}

func TestUnnumberedPeerAndARPOwner(t *testing.T) {
	c, err := Load(writeConfigFile(t, bgpAddresses+`
bgp:
  asn: 64512
  peers: [{interface: eth1, asn: 64500}, {interface: eth2, asn: 64500, holdTime: 9s}]
  advertisements: [{pools: [public], from: arp-owner, peers: [eth1]}]
`), nil, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	plan := c.BGPPlan()
	if first := plan.Peers[0]; first.Name != "eth1" || !first.Unnumbered() {
		t.Errorf("want an unnumbered peer that is named after its interface, got %+v", first)
	}
	if !plan.Peers[0].HoldTimeIsDefault || plan.Peers[1].HoldTimeIsDefault {
		t.Errorf("want the default hold time only for the first peer, got %+v", plan.Peers)
	}
	if !plan.UsesARPAndBGP(netip.MustParseAddr("198.51.100.7")) {
		t.Errorf("advertisements: %+v", plan.Advertisements)
	}
}

// "hidden" stands for a password, which no error may reveal.
func TestBGPMistakes(t *testing.T) {
	// peer returns a valid section, and adds extraFields to its only peer.
	peer := func(extraFields string) string {
		return "asn: 1, advertisements: [{}], peers: [{address: 10.0.0.1, asn: 2, " + extraFields + "}]"
	}
	// advertisement returns a section with one valid peer, in which text is the content of the list of advertisements.
	advertisement := func(text string) string {
		return "asn: 1, peers: [{address: 10.0.0.1, asn: 2}], advertisements: [" + text + "]"
	}
	const twoPeersWithOneAddress = "asn: 1, advertisements: [{}], peers: [{address: 10.0.0.1, asn: 2}, {address: 10.0.0.1, asn: 3}]"
	for text, want := range map[string]string{
		"peers: [{address: 10.0.0.1, asn: 2}]":                "this host has no ASN",
		"asn: 1, peers: [{address: tor}]":                     "bgp.peers[0].address",
		"asn: 1, peers: [{address: 'fe80::1'}]":               "needs an interface",
		"asn: 4294967296":                                     "bgp.asn",
		"routerID: '::1'":                                     "bgp.routerID",
		"advertisements: [{}]":                                "but no peers",
		twoPeersWithOneAddress:                                "same name or address",
		peer("source: '::1'"):                                 "bgp.peers[0].source",
		peer("interface: eth0"):                               "both an address and an interface",
		"asn: 1, peers: [{interface: 'eth 0'}]":               "bgp.peers[0].interface",
		"peers: [{interface: eth0, multihop: true}]":          "remove multihop",
		peer("holdTime: 2s"):                                  "bgp.peers[0].holdTime",
		peer("bfdInterval: 100ms"):                            "write bfd: true",
		peer("families: [v4]"):                                "write ipv4 or ipv6",
		peer("passwordFile: hidden"):                          "bgp.peers[0].passwordFile",
		peer("password: hidden"):                              "unknown key",
		peer("tcpAO: {algorithm: hmac-sha-1-96}"):             "TCP-AO needs a key",
		advertisement(""):                                     "nothing is announced",
		advertisement("{vips: [192.0.2.11]}"):                 "is not a VIP", // an address of a group must be selected by the group's name
		advertisement("{pools: [x]}"):                         "is not a pool",
		advertisement("{peers: [x]}"):                         "is not a peer",
		advertisement("{from: some}"):                         "write all or owner or arp-owner",
		advertisement("{}, {vips: [web], from: owner}"):       "same value of from in both",
		advertisement("{from: owner, aggregationLength: 24}"): "owned by different hosts",
		advertisement("{communities: ['70000:1']}"):           "is not a community",
		advertisement("{med: -1}"):                            "bgp.advertisements[0].med",
	} {
		_, err := Load(writeConfigFile(t, bgpAddresses+"bgp: {"+text+"}"), nil, SourceOptional)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
