package config

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// The keys gossip.group and gossip.members also have the older names gossip.cluster and gossip.peers. Both spellings set the Go fields
// Gossip.Cluster and Gossip.Peers.
func TestGoodVIPs(t *testing.T) {
	for _, c := range []struct {
		yaml string
		set  func(*Config)
	}{
		{
			`gossip: {cluster: edge, host: edge1.example.com, listen: "10.0.0.1:7946", peers: [10.0.0.2, "10.0.0.3:7000", "[2001:db8::3]:7946", ` +
				`"2001:db8::4", edge5.example.com], keyFile: /k, mtu: 1280}`, func(c *Config) {
				c.Gossip = Gossip{
					Cluster: "edge", Host: "edge1.example.com", Listen: netip.MustParseAddrPort("10.0.0.1:7946"),
					Peers: []string{"10.0.0.2", "10.0.0.3:7000", "[2001:db8::3]:7946", "2001:db8::4", "edge5.example.com"}, KeyFile: "/k", MTU: 1280,
				}
			},
		},
		{`gossip: {group: edge, members: [a, b]}`, func(c *Config) {
			c.Gossip.Cluster = "edge"
			c.Gossip.Peers = []string{"a", "b"}
		}},
		// Both names of a key may be written if they have the same value.
		{`gossip: {members: [a, b], peers: [a, b]}`, func(c *Config) { c.Gossip.Peers = []string{"a", "b"} }},
		{
			`vip: {interface: eth0, addresses: [192.0.2.10, 192.0.2.11/24, "2001:db8::10", 192.0.2.0/31, "2001:db8::/127", "2001:db8::ffff/112"]}`,
			func(c *Config) {
				c.VIP.Interface = "eth0"
				c.VIP.Addresses = []string{
					"192.0.2.10", "192.0.2.11/24", "2001:db8::10", "192.0.2.0/31", "2001:db8::/127", "2001:db8::ffff/112",
				}
			},
		},
		{
			`vip: {priority: 254, nopreempt: true, preemptDelay: 0s, listen: "10.0.0.1:7000", heartbeat: 10ms, misses: 2, linkHeartbeat: false, ` +
				`realtime: false, proxyTimeout: 1s, keepFlows: 0s, flowPort: 0, snat: host, notify: [/n, a], metricsListen: ""}`, func(c *Config) {
				// This replaces the whole struct. So the keys that the YAML sets to zero or false are left out here, and the defaults that remain
				// (HookTimeout, MoveByGrade and ControlPlane) are repeated.
				c.VIP = VIP{
					Priority: 254, NoPreempt: true, Listen: netip.MustParseAddrPort("10.0.0.1:7000"), Heartbeat: Duration(10 * time.Millisecond),
					Misses:       2,
					ProxyTimeout: Duration(time.Second), SNAT: SNATHost, Notify: []string{"/n", "a"}, HookTimeout: c.VIP.HookTimeout,
					MoveByGrade: true, ControlPlane: c.VIP.ControlPlane,
				}
			},
		},
		{
			`vip: {groups: [{name: web, addresses: [192.0.2.10], interface: eth0.100, priority: 1, nopreempt: true, preemptDelay: 1s}]}`,
			func(c *Config) {
				c.VIP.Groups = []VIPGroup{
					{
						Name: "web", Addresses: []string{"192.0.2.10"}, Interface: "eth0.100", Priority: 1, NoPreempt: true,
						PreemptDelay: Duration(time.Second),
					},
				}
			},
		},
	} {
		t.Run(c.yaml, func(t *testing.T) {
			want := Default()
			c.set(&want)
			got, err := Load(writeConfigFile(t, c.yaml), nil, SourceOptional)
			want.MembersLackKey = got.MembersLackKey // That depends on the files of this machine.
			if err != nil {
				t.Fatal(err)
			}
			expectConfig(t, want, got)
		})
	}
}

// An error starts with the file and the line, as in "F:1", where "F" stands for the file's path.
func TestBadVIPs(t *testing.T) {
	for _, c := range []struct{ yaml, want string }{
		{"gossip: {cluster: \"a b\"}", `F:1: gossip.cluster: "a b" is not a name: write letters, digits, '.', '-' and '_', such as headgate`},
		{"gossip: {host: -x}", `F:1: gossip.host: "-x" is not a hostname: write letters, digits, '.', '-' and '_', such as edge1`},
		{"gossip: {listen: 10.0.0.1}", "F:1: gossip.listen: 10.0.0.1 lacks a port from 1 to 65535: write 10.0.0.1:7946"},
		{
			"gossip: {peers: [Edge2]}",
			`F:1: gossip.peers[0]: "Edge2" is neither an address nor a DNS name in lower case: ` +
				`write one such as 10.0.0.12 or edge2.example.com:7946`,
		},
		{
			"gossip: {peers: [\"edge2:0\"]}", `F:1: gossip.peers[0]: "edge2:0" has no port from 1 to 65535: write edge2:7946, or leave the port out`,
		},
		{"gossip: {peers: [a, a]}", `F:1: gossip.peers[1]: "a" is listed twice: keep one`},
		{
			"gossip: {keyFile: k}",
			`F:1: gossip.keyFile: "k" is not an absolute path of letters, digits and ._+-: write one such as /etc/headgate/gossip.key`,
		},
		{"gossip: {mtu: 1000}", "F:1: gossip.mtu: 1000 is out of range: write a value from 1280 to 9216"},
		{"gossip: {members: [a, a]}", `F:1: gossip.members[1]: "a" is listed twice: keep one`},
		{
			"gossip:\n  members: [a]\n  peers: [b]",
			"F:3: gossip.peers: this is the former name of gossip.members, which has another value (F:2): keep only one of the two keys",
		},
		{
			"gossip: {group: headgate, cluster: b}",
			"F:1: gossip.cluster: this is the former name of gossip.group, which has another value (F:1): keep only one of the two keys",
		},
		{"gossip: {peer: [a]}", "F:1: gossip.peer: unknown key: did you mean gossip.peers?"},
		{
			"vip: {addresses: [192.0.2.10]}",
			"F:1: vip.interface: no interface is set for vip.addresses[0]: write the interface on which clients reach this host, such as eth0",
		},
		{
			"vip: {interface: a/b, addresses: [192.0.2.10]}",
			`F:1: vip.interface: "a/b" is not an interface: write one that 'ip link' shows, such as eth0`,
		},
		{
			"vip: {interface: eth0, addresses: [x]}",
			`F:1: vip.addresses[0]: "x" is not an address: write one such as 192.0.2.10, 192.0.2.10/24 or 2001:db8::10`,
		},
		{
			`vip: {interface: eth0, addresses: ["2001:db8::10%eth9"]}`,
			`F:1: vip.addresses[0]: "2001:db8::10%eth9" is not an address: write one such as 192.0.2.10, 192.0.2.10/24 or 2001:db8::10`,
		},
		{
			"vip: {interface: eth0, addresses: [127.0.0.1]}",
			`F:1: vip.addresses[0]: "127.0.0.1" cannot be a VIP: write a unicast address that clients reach, such as 192.0.2.10`,
		},
		{
			"vip: {interface: eth0, addresses: [\"::ffff:192.0.2.1\"]}",
			`F:1: vip.addresses[0]: "::ffff:192.0.2.1" mixes IPv4 and IPv6: write 192.0.2.1`,
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.1, 192.0.2.1/24]}",
			`F:1: vip.addresses[1]: the VIP "192.0.2.1" is already in vip.addresses[0]: keep one`,
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.0/24]}",
			`F:1: vip.addresses[0]: "192.0.2.0/24" is the address of the network itself: write a host address in that network, such as 192.0.2.1/24`,
		},
		{
			"vip: {interface: eth0, addresses: [\"2001:db8::/64\"]}",
			`F:1: vip.addresses[0]: "2001:db8::/64" is the address of the network itself: ` +
				`write a host address in that network, such as 2001:db8::1/64`,
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.255/24]}",
			`F:1: vip.addresses[0]: "192.0.2.255/24" is the broadcast address of its network: ` +
				`write a host address in that network, such as 192.0.2.254/24`,
		},
		{
			"{gossip: {peers: [192.0.2.9, \"192.0.2.10:7946\"]}, vip: {interface: eth0, addresses: [192.0.2.10/24]}}",
			`F:1: gossip.peers[1]: 192.0.2.10 is a VIP: write the permanent address of a host`,
		},
		{
			"{gossip: {listen: \"192.0.2.10:7946\"}, vip: {interface: eth0, addresses: [192.0.2.10]}}",
			`F:1: gossip.listen: 192.0.2.10 is a VIP: write the permanent address of a host`,
		},
		{
			"vip: {interface: eth0, listen: \"[2001:db8::1]:7947\", addresses: [\"2001:DB8:0::1\"]}",
			`F:1: vip.listen: 2001:db8::1 is a VIP: write the permanent address of a host`,
		},
		{
			"vip: {routed: [{to: 198.51.100.1, via: 192.0.2.10}]}",
			`F:1: vip.routed[0].to: "198.51.100.1" is not a network: write one such as 198.51.100.0/28`,
		},
		{
			"vip: {routed: [{to: 198.51.100.0/28, via: 192.0.2.10}]}",
			`F:1: vip.routed[0].via: "192.0.2.10" is not a VIP: write the address from vip.addresses or vip.groups to which the ` +
				`router sends 198.51.100.0/28`,
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.10/24], routed: [{to: 198.51.100.1/28, via: 192.0.2.10}]}",
			"F:1: vip.routed[0].to: 198.51.100.1/28 is not the first address of its network: write 198.51.100.0/28",
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.10], routed: [{to: \"2001:db8::/64\", via: 192.0.2.10}]}",
			"F:1: vip.routed[0].via: 192.0.2.10 and 2001:db8::/64 are of different IP families: write a VIP of the same family",
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.10], routed: [{to: 10.0.0.0/8, via: 192.0.2.10}, {to: 10.1.0.0/16, via: 192.0.2.10}]}",
			"F:1: vip.routed[1].to: 10.1.0.0/16 overlaps an earlier block: list each address once",
		},
		{"vip: {priority: 255}", "F:1: vip.priority: 255 is out of range: write a value from 1 to 254"},
		// 0.0.0.0:7946 is the default of gossip.listen.
		{"vip: {listen: \"0.0.0.0:7946\"}", "F:1: vip.listen: gossip.listen already uses 0.0.0.0:7946: write another port"},
		{"vip: {heartbeat: 1ms}", "F:1: vip.heartbeat: 1ms is out of range: write a value from 10ms to 10s"},
		{"vip: {hook: [run.sh]}", `F:1: vip.hook[0]: "run.sh" is not an absolute path of letters, digits and ._+-: ` +
			`write the program first, such as /etc/headgate/assign-ip`},
		{"vip: {hook: [/h], keepFlows: 0s}", `F:1: vip.keepFlows: 0s is too short with vip.hook, because the old owner must serve ` +
			`until the provider has moved the address: write 10s or more`},
		{
			"vip: {notify: [run.sh]}",
			`F:1: vip.notify[0]: "run.sh" is not an absolute path of letters, digits and ._+-: write the program first, ` +
				`such as /usr/local/bin/vip-changed`,
		},
		{
			"vip: {metricsListen: \"0.0.0.0:9791\"}",
			"F:1: vip.metricsListen: 0.0.0.0:9791 is not a loopback address: write 127.0.0.1:9791; to scrape from elsewhere, " +
				"set metrics.remote.listen",
		},
		{
			"vip: {interface: eth0, groups: [{name: \"a b\", addresses: [192.0.2.1]}]}",
			`F:1: vip.groups[0].name: "a b" is not a name: write letters, digits, '.', ':', '-' and '_', the same on all hosts, such as web`,
		},
		{
			"vip: {interface: eth0, groups: [{name: a}]}",
			"F:1: vip.groups[0].addresses: the list is empty: write the addresses that move together, such as [192.0.2.11]",
		},
		{
			"vip: {interface: eth0, groups: [{name: a, addreses: [192.0.2.1]}]}",
			"F:1: vip.groups[0].addreses: unknown key: did you mean vip.groups[0].addresses?",
		},
		{
			"vip: {interface: eth0, addresses: [192.0.2.1], groups: [{name: a, addresses: [192.0.2.2, 192.0.2.1]}]}",
			"F:1: vip.groups[0].addresses[1]: 192.0.2.1 is already in vip.addresses[0]: keep one",
		},
	} {
		t.Run(c.yaml, func(t *testing.T) {
			file := writeConfigFile(t, c.yaml)
			_, err := Load(file, nil, SourceOptional)
			if err == nil {
				t.Fatal("accepted")
			}
			message := strings.ReplaceAll(err.Error(), file, "F")
			got, _, _ := strings.Cut(message, "\n")
			if got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
		})
	}
}

func TestTooManyVIPs(t *testing.T) {
	var many []string
	for i := range maxVIPs + 1 {
		many = append(many, fmt.Sprintf("192.0.2.%d", i+1))
	}
	_, err := Load(writeConfigFile(t, "vip: {interface: eth0, addresses: ["+strings.Join(many, ", ")+"]}"), nil, SourceOptional)
	if err == nil || !strings.Contains(err.Error(), "65 independent VIPs are too many, because the limit is 64: put addresses") {
		t.Errorf("got %v, want an error about too many VIPs", err)
	}
}

func TestFormerKeysAsVariablesAndFlags(t *testing.T) {
	t.Setenv("HEADGATE_GOSSIP_CLUSTER", "edge")
	got, err := Load(writeConfigFile(t, ""), []Override{{Flag: "--set", Key: "gossip.peers", Value: "a,b"}}, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.Gossip.Cluster = "edge"
	want.Gossip.Peers = []string{"a", "b"}
	want.MembersLackKey = got.MembersLackKey // That depends on whether this machine has the default key file.
	expectConfig(t, want, got)
}

// VIP.All must turn each entry of vip.addresses into a group that is named after the normalised address.
// Each group inherits its unset fields from the vip section.
func TestAllVIPsAsGroups(t *testing.T) {
	c, err := Load(writeConfigFile(t, `vip:
  interface: eth1
  addresses: [192.0.2.10/24, "2001:DB8:0::10"]
  priority: 120
  groups:
    - {name: web, addresses: [192.0.2.11, 192.0.2.12], priority: 50, interface: eth0}
`), nil, SourceOptional)
	if err != nil {
		t.Fatal(err)
	}
	delay := Duration(10 * time.Second) // the default
	want := []VIPGroup{
		{Name: "192.0.2.10", Addresses: []string{"192.0.2.10/24"}, Interface: "eth1", Priority: 120, PreemptDelay: delay},
		{Name: "2001:db8::10", Addresses: []string{"2001:DB8:0::10"}, Interface: "eth1", Priority: 120, PreemptDelay: delay},
		{Name: "web", Addresses: []string{"192.0.2.11", "192.0.2.12"}, Interface: "eth0", Priority: 50, PreemptDelay: delay},
	}
	if diff := cmp.Diff(want, c.VIP.All()); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"eth0", "eth1"}, c.VIP.Interfaces()); diff != "" {
		t.Error(diff)
	}
}
