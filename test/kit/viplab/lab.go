// Package viplab builds a small network for failover tests of virtual IP addresses (VIPs). Each host is a network namespace with a
// real nginx and headgate's real VIP process (`headgate vip run`), which decides with the other hosts who owns each VIP. The hosts share an
// Ethernet segment, and a client sends requests to the VIPs continuously.
//
// The package only injects faults and takes measurements. The tests in test/system/vip and the benchmark bench/vip evaluate them. It
// needs root, and touches only the networks that it has created.
package viplab

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/netns"
)

// Interface is the name of the only network interface of each host and of the client.
const Interface = "eth0"

// Config describes the hosts and the network of a lab.
type Config struct {
	Binary string
	Proxy  *Proxy   // the nginx files that each host copies; several labs may share them
	Hosts  []string // names of the hosts, at most 16
	VIPs   []VIP
	// Pool configures an address pool, so that the hosts accept addresses for LoadBalancer Services.
	Pool bool
	// Switch connects the machines through TAP interfaces, which can drop and delay frames, instead of through a bridge.
	Switch         bool
	NoIPv4, NoIPv6 bool
	// Router selects a routing daemon that runs between the client and the hosts as their BGP peer. Lab.Start starts the daemon.
	Router Software
	// Subnets gives each host a link and a subnet of its own to the router, instead of one Ethernet.
	Subnets bool
	// Advertisements is the value of bgp.advertisements in the hosts' configuration. If it is empty, all hosts announce all VIPs.
	Advertisements string
	// PeerSettings holds extra keys for the router's entry in bgp.peers. With "bfd: true", the router runs BFD too.
	PeerSettings string
}

// VIP is a named group of virtual IP addresses that move between hosts together.
type VIP struct {
	Name      string
	Addresses []string
	Settings  string // extra YAML keys, such as "nopreempt: true, preemptDelay: 0s"
}

func webAddresses() []string { return []string{"192.0.2.100", "2001:db8::100"} }

// Web returns a value for Config.VIPs with the dual-stack VIP "web", which most tests use.
func Web(settings string) []VIP {
	return []VIP{{Name: "web", Addresses: webAddresses(), Settings: settings}}
}

// ThousandAddresses returns a value for Config.VIPs with 40 VIPs of 25 addresses each, all in 10.64.0.0/16.
func ThousandAddresses() []VIP {
	var vips []VIP
	for g := range byte(40) {
		v := VIP{Name: fmt.Sprintf("g%d", g), Settings: "preemptDelay: 1s"}
		for n := range byte(25) {
			v.Addresses = append(v.Addresses, netip.AddrFrom4([4]byte{10, 64, g, n + 1}).String())
		}
		vips = append(vips, v)
	}
	return vips
}

// Web4 returns the IPv4 address of the VIP "web".
func Web4() netip.Addr { return netip.MustParseAddr(webAddresses()[0]) }

// Web6 returns the IPv6 address of the VIP "web".
func Web6() netip.Addr { return netip.MustParseAddr(webAddresses()[1]) }

// Lab is a test network with its hosts and its client.
type Lab struct {
	Hosts  []*Host
	Client *netns.Namespace
	LAN    *netns.LAN    // nil with Config.Switch
	Switch *netns.Switch // nil without Config.Switch
	Router *Router       // nil without Config.Router

	config  Config
	dir     string
	keyFile string
}

// New creates the network namespaces, but starts no process. Everything is removed when the test ends.
func New(t testing.TB, c Config) *Lab {
	t.Helper()
	netns.Require(t)
	dir := shortTempDir(t)
	l := &Lab{config: c, dir: dir, keyFile: filepath.Join(dir, "gossip.key")}
	l.WriteKey(t, l.keyFile)
	if c.Switch {
		const seed = 1 // makes the switch drop the same frames in each run
		l.Switch = netns.NewSwitch(t, seed)
	} else {
		l.LAN = netns.NewLAN(t)
	}
	l.Client = netns.New(t)
	if c.Router == "" {
		l.connect(t, l.Client, clientNumber)
	} else {
		l.addRouter(t)
	}
	for i, name := range c.Hosts {
		l.Hosts = append(l.Hosts, newHost(t, l, name, i+1))
	}
	return l
}

// shortTempDir creates a temporary directory that is removed when the test ends. Unlike t.TempDir, its path is short enough for Unix
// sockets, and nginx's workers, which run as another user, can enter it.
func shortTempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "lab-") //nolint:usetesting // the paths of t.TempDir are too long
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// clientNumber is the last part of the client's addresses.
const clientNumber = 200

// Address4 returns the IPv4 address of host number n. Hosts are numbered from 1.
func Address4(n int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}) }

// Address6 returns the IPv6 address of host number n.
func Address6(n int) netip.Addr { return netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", n)) }

func (l *Lab) connect(t testing.TB, n *netns.Namespace, number int) {
	t.Helper()
	l.addHostInterface(t, n, number)
	if l.Router != nil {
		l.routeThroughRouter(t, n, number)
	}
}

func (l *Lab) addHostInterface(t testing.TB, n *netns.Namespace, number int) {
	t.Helper()
	if l.config.Subnets {
		l.Router.Connect(t, n, number)
		return
	}
	var addresses []netip.Prefix
	if !l.config.NoIPv4 {
		addresses = append(addresses, netip.PrefixFrom(Address4(number), 24))
	}
	if !l.config.NoIPv6 {
		addresses = append(addresses, netip.PrefixFrom(Address6(number), 64))
	}
	if l.Switch != nil {
		l.Switch.Join(t, n, Interface, addresses...)
		return
	}
	l.LAN.Join(t, n, Interface, addresses...)
}

// Join puts one more machine on the Ethernet; number is the last part of its addresses.
func (l *Lab) Join(t testing.TB, number int) *netns.Namespace {
	t.Helper()
	n := netns.New(t)
	l.connect(t, n, number)
	return n
}

func (l *Lab) WriteKey(t testing.TB, path string) {
	t.Helper()
	var secret [32]byte
	_, _ = rand.Read(secret[:]) // documented never to fail
	if err := os.WriteFile(path, []byte(base64.StdEncoding.EncodeToString(secret[:])+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (l *Lab) hostAddress(number int) netip.Addr {
	if l.config.Subnets {
		return SubnetOf(number).Host4
	}
	if l.config.NoIPv4 {
		return Address6(number)
	}
	return Address4(number)
}

// gossipPort and heartbeatPort are the product's defaults.
const (
	gossipPort    = 7946
	heartbeatPort = 7947
)

func (h *Host) configYAML() []byte {
	pool := ""
	if h.lab.config.Pool {
		pool = "loadBalancer: {pools: [{name: lab, addresses: [192.0.2.120-192.0.2.199, '2001:db8::120-2001:db8::199']}]}"
	}
	sections := []string{
		h.gossipYAML(),
		h.vipYAML(),
		fmt.Sprintf("stateDir: %q", filepath.Join(h.dir, "state")),
		fmt.Sprintf("runtimeDir: %q", filepath.Join(h.dir, "run")),
		"log: {level: debug}",
		listenersYAML,
		pool,
		h.bgpYAML(),
	}
	return []byte(strings.Join(sections, "\n") + "\n")
}

func (h *Host) gossipYAML() string {
	var peers []string
	for _, other := range h.lab.Hosts {
		if (other == h) == h.Passive {
			peers = append(peers, fmt.Sprintf("%q", netip.AddrPortFrom(h.lab.hostAddress(other.Number), gossipPort)))
		}
	}
	listen := netip.AddrPortFrom(h.lab.hostAddress(h.Number), gossipPort)
	return fmt.Sprintf("gossip: {cluster: lab, host: %q, listen: %q, keyFile: %q, peers: [%s]}",
		h.GossipName, listen, h.KeyFile, strings.Join(peers, ", "))
}

func (h *Host) vipYAML() string {
	var groups []string
	for _, v := range h.lab.config.VIPs {
		group := fmt.Sprintf("{name: %q, addresses: [%s]", v.Name, joinQuoted(v.Addresses))
		if v.Settings != "" {
			group += ", " + v.Settings
		}
		groups = append(groups, group+"}")
	}
	vip := []string{
		fmt.Sprintf("interface: %q", Interface), "metricsListen: \"\"", fmt.Sprintf("groups: [%s]", strings.Join(groups, ", ")),
	}
	return fmt.Sprintf("vip: {%s}", strings.Join(append(vip, h.Settings...), ", "))
}

func joinQuoted(list []string) string {
	var b bytes.Buffer
	for i, s := range list {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%q", s)
	}
	return b.String()
}

// Start starts the router, if there is one, and nginx and the VIP process on every host. It then waits until the hosts agree on the
// owners of the VIPs.
func (l *Lab) Start(t testing.TB) {
	t.Helper()
	if l.Router != nil && !l.Router.Running() {
		l.Router.Start(t)
		// Give the router the highest CPU priority. A real router has its own CPU, and a stopping host waits only 300 ms for it to react.
		for _, p := range l.Router.processes {
			_ = syscall.Setpriority(syscall.PRIO_PGRP, p.PID(), -20) // best effort: needs CAP_SYS_NICE
		}
	}
	for _, h := range l.Hosts {
		h.StartProxy(t)
	}
	for _, h := range l.Hosts {
		h.StartVIP(t)
	}
	l.AwaitSettled(t)
}

// WaitTimeout limits every wait in the lab. It is generous, so that tests also pass on a busy machine.
const WaitTimeout = time.Minute

// AwaitSettled waits until all hosts with a running VIP process see each other, are ready, and agree on the owner of each VIP. It
// returns the owner of the first VIP.
func (l *Lab) AwaitSettled(t testing.TB) *Host {
	t.Helper()
	deadline := time.Now().Add(WaitTimeout)
	for {
		owner, reason := l.checkSettled()
		if reason == "" {
			return owner
		}
		if time.Now().After(deadline) {
			for _, h := range l.Hosts {
				t.Logf("%s:\n%s", h.Name, h.Tail())
			}
			t.Fatalf("not settled within %s: %s", WaitTimeout, reason)
		}
		sleepPollInterval()
	}
}

const pollInterval = 10 * time.Millisecond

func sleepPollInterval() {
	time.Sleep(pollInterval) // the observed processes and the kernel do not signal changes
}

// checkSettled returns the owner of the first VIP, or the reason why the hosts have not settled yet. If several hosts announce that VIP by
// BGP, the first of them counts as the owner. In a lab without VIPs, the first host does.
func (l *Lab) checkSettled() (owner *Host, reason string) {
	ownersByVIP := map[string][]string{}
	runningHosts := 0
	for _, h := range l.Hosts {
		if h.Running() {
			runningHosts++
		}
	}
	for _, h := range l.Hosts {
		if !h.Running() {
			continue
		}
		status, err := h.pollStatus()
		if err != nil {
			return nil, err.Error()
		}
		hostsSeenAlive := 1 // the host itself
		for _, p := range status.Members {
			if p.Alive {
				hostsSeenAlive++
			}
		}
		if hostsSeenAlive != runningHosts || !status.Ready {
			return nil, fmt.Sprintf("%s hears %d of %d hosts; ready: %t (%s)", h.Name, hostsSeenAlive, runningHosts, status.Ready, status.Health)
		}
		for _, v := range status.VIPs {
			servingHosts := v.ServingHosts() // the VIP's owner or, with ECMP, all hosts that announce it
			earlierReport, hasEarlierReport := ownersByVIP[v.Name]
			isMoving := v.Successor != ""
			hostsDisagree := hasEarlierReport && !slices.Equal(earlierReport, servingHosts)
			if len(servingHosts) == 0 || isMoving || hostsDisagree {
				return nil, fmt.Sprintf("%s says that %s is at %q (going to %q), another one %q",
					h.Name, v.Name, servingHosts, v.Successor, earlierReport)
			}
			ownersByVIP[v.Name] = servingHosts
		}
	}
	for _, h := range l.Hosts {
		if len(l.config.VIPs) == 0 || slices.Contains(ownersByVIP[l.config.VIPs[0].Name], h.GossipName) {
			return h, ""
		}
	}
	return nil, "nobody owns the first VIP"
}

func (l *Lab) Other(h *Host) *Host {
	for _, other := range l.Hosts {
		if other != h {
			return other
		}
	}
	return nil
}
