package config

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/internal/lazyregexp"
)

// Gossip is the "gossip" section of headgate.yaml. It defines the group of edge hosts, which share certificates, limits and any VIPs.
type Gossip struct {
	// Name of the group of hosts; the same on all edge hosts. Hosts of another group are refused.
	// The former name of this key, gossip.cluster, still works.
	Cluster string `mapstructure:"group" default:"headgate" values:"name" change:"restart of headgate-vip" show:"plain"`

	// Name of this host, unique in the group; empty: the hostname, up to its first dot.
	Host string `mapstructure:"host" values:"name" example:"edge1" change:"restart of headgate-vip" show:"plain"`

	// Address for gossip, over TCP and UDP. With 0.0.0.0 or [::], this host advertises the local address from which it reaches the first
	// entry of gossip.members that is not on loopback.
	Listen netip.AddrPort `mapstructure:"listen" default:"0.0.0.0:7946" values:"address:port" example:"10.0.0.11:7946" change:"restart of headgate-vip" show:"plain"`

	// The hosts of the group. The list may include this host, so that all hosts can have the same list. Empty: there are no other hosts.
	// The former name of this key, gossip.peers, still works.
	Peers []string `mapstructure:"members" values:"list of address or DNS name, with or without :port" example:"[10.0.0.11, 10.0.0.12]" change:"restart of headgate-vip" show:"plain"`

	// File with the secret that all hosts share, mode 0600 or 0640 ('headgate gossip genkey' writes one). It encrypts gossip and
	// authenticates heartbeats. Required with gossip.members.
	KeyFile string `mapstructure:"keyFile" default:"/etc/headgate/gossip.key" values:"absolute path" change:"restart of headgate-vip" show:"plain" path:"input"`

	// Smallest MTU between the hosts, in bytes; lower it for overlay networks.
	MTU int `mapstructure:"mtu" default:"1500" range:"1280–9216" change:"restart of headgate-vip"`

	// These fields accept the former names of two keys. Load moves their values to Cluster and Peers.
	FormerGroup   string   `mapstructure:"cluster"`
	FormerMembers []string `mapstructure:"peers"`
}

// VIP is the "vip" section of headgate.yaml.
type VIP struct {
	// Interface for the VIPs.
	Interface string `mapstructure:"interface" values:"interface" example:"eth0" change:"restart of headgate-vip" show:"plain" perHost:"true"`

	// Virtual IP addresses (VIPs). Each is held by one host, its owner, and they are spread over hosts of equal priority. With a prefix
	// length, such as 203.0.113.10/29, the VIP also adds the route to its network. Without a prefix length, the host needs another address
	// in that network. Use vip.groups for addresses that should move together.
	Addresses []string `mapstructure:"addresses" values:"list of address or address/prefix" example:"[192.0.2.10, \"2001:db8::10\"]" change:"restart of headgate-vip" show:"plain"`

	// Groups of addresses that move together, or that need their own settings. Omitted fields are inherited from the vip section. A group
	// must have the same name on all hosts.
	Groups []VIPGroup `mapstructure:"groups" values:"list of {name, addresses, interface, priority, nopreempt, preemptDelay}" example:"[{name: web, addresses: [192.0.2.11, \"2001:db8::11\"], priority: 150}]" change:"restart of headgate-vip" show:"plain" perHost:"true"`

	// Blocks of service addresses that the router sends to a VIP. Their addresses move with that VIP, and are not announced. The same on
	// all hosts.
	Routed []RoutedBlock `mapstructure:"routed" values:"list of {to, via}" example:"[{to: 198.51.100.0/28, via: 192.0.2.10}]" change:"restart of headgate-vip"`

	ControlPlane ControlPlane `mapstructure:"controlPlane"`

	// Among the healthiest hosts, the one with the highest priority owns a VIP.
	Priority int `mapstructure:"priority" default:"100" range:"1–254" change:"restart of headgate-vip" perHost:"true"`

	// Leave a VIP where it is when a host with a higher priority comes back.
	NoPreempt bool `mapstructure:"nopreempt" change:"restart of headgate-vip" perHost:"true"`

	// How long a preferred host must be ready before it takes the VIP back. No connection is refused during the move.
	PreemptDelay Duration `mapstructure:"preemptDelay" default:"10s" range:"0s–1h" change:"restart of headgate-vip" perHost:"true"`

	// Address for heartbeats of the other hosts, TCP and UDP. With 0.0.0.0 or [::], the address that gossip announces is used.
	Listen netip.AddrPort `mapstructure:"listen" default:"0.0.0.0:7947" values:"address:port" change:"restart of headgate-vip" show:"plain" perHost:"true"`

	// Time between two heartbeats. 0s: 50ms under a real-time scheduler, else 100ms, and 1s in a group without VIPs and pools.
	Heartbeat Duration `mapstructure:"heartbeat" values:"0s, or 10ms–10s" change:"restart of headgate-vip"`

	// Number of missed heartbeats after which a host counts as silent.
	Misses int `mapstructure:"misses" default:"3" range:"2–100" change:"restart of headgate-vip"`

	// Also send heartbeats as Ethernet broadcasts on the VIPs' interfaces (EtherType 0x88B5). Firewalls and lost IP addresses do not
	// stop them.
	LinkHeartbeat bool `mapstructure:"linkHeartbeat" default:"true" change:"restart of headgate-vip"`

	// Run the VIP process under SCHED_RR, so that a busy host is not taken for a dead one. If that is not permitted, the process logs it
	// and runs without.
	Realtime bool `mapstructure:"realtime" default:"true" change:"restart of headgate-vip" perHost:"true"`

	// How long the proxy may be unresponsive before it counts as hung and the VIPs fail over. A pause that is 25ms shorter than this is
	// always tolerated. The timeout is ten times as long while the nginx workers get no CPU time. Without VIPs and pools, it is at
	// least 1s.
	ProxyTimeout Duration `mapstructure:"proxyTimeout" default:"100ms" range:"20ms–10s" change:"restart of headgate-vip"`

	// Move this host's VIPs to a host with a better [health grade](../operations/failover.md#health-grades), for example because its
	// routing state is newer. If false, VIPs move only when a host or proxy dies, by priority, or on your command.
	MoveByGrade bool `mapstructure:"moveByGrade" default:"true" change:"restart of headgate-vip"`

	// How long open connections continue through the old owner after a move, if the kernel supports it; 0s: they are cut.
	// [After a fault](../operations/failover.md#what-a-pause-a-partition-or-a-death-costs), they may continue for longer.
	KeepFlows Duration `mapstructure:"keepFlows" default:"300s" range:"0s–24h" change:"restart of headgate-vip"`

	// Port on which the hosts replicate the connection state of TCP and UDP services (over TCP) and, with BGP, tunnel packets to each
	// other (over UDP). Use the same port on all hosts. 0 turns both off, so a failover breaks some connections. A group without VIPs and
	// pools does not use it.
	FlowPort int `mapstructure:"flowPort" default:"7948" range:"0–65535" change:"restart of headgate-vip"`

	// Source IP that pods see on connections that the kernel forwards. With `vip`, it is the address that the client connected to:
	// connections survive a failover, but the nodes must route that address to its owner. With `host`, it is an address of this host, and
	// a failover breaks the connections. `auto` chooses `vip` if the VIP is in a network of the interface that leads to the pod, and
	// `host` otherwise.
	SNAT string `mapstructure:"snat" default:"auto" values:"auto, vip or host" change:"restart of headgate-vip" show:"plain"`

	// Program to run, without a shell, whenever a VIP changes state. As in keepalived, four arguments are appended: the word INSTANCE, the
	// VIP's name, the state (MASTER, BACKUP, FAULT or STOP), and the priority.
	Notify []string `mapstructure:"notify" values:"list: program and arguments" example:"[/usr/local/bin/vip-changed]" change:"restart of headgate-vip" perHost:"true" path:"command"`

	// Program that asks a hosting provider to route a [floating IP](../operations/floating-ips.md) to this host. The owner of a VIP runs it
	// without a shell, with the VIP's addresses as further arguments, and retries it until it exits with 0.
	Hook []string `mapstructure:"hook" values:"list: program and arguments" example:"[/etc/headgate/assign-ip]" change:"restart of headgate-vip" perHost:"true" path:"command"`

	// Longest time for one run of vip.hook, and for which 'headgate drain' waits for the hook of the new owner.
	HookTimeout Duration `mapstructure:"hookTimeout" default:"60s" range:"1s–10m" change:"restart of headgate-vip" perHost:"true"`

	// Address that serves the Prometheus metrics of the VIP process at /metrics. Set "" to turn the listener off.
	MetricsListen string `mapstructure:"metricsListen" default:"127.0.0.1:9791" values:"loopback address:port" change:"restart of headgate-vip" show:"plain" perHost:"true"`
}

// These are the values of VIP.SNAT, which selects the source IP that pods see for TCP and UDP connections.
const (
	SNATAuto = "auto"
	SNATVIP  = "vip"
	SNATHost = "host"
)

// VIPGroup is a set of addresses that move between hosts together. It is unrelated to the group of hosts that Gossip defines. An unset
// field inherits its value from the VIP section.
type VIPGroup struct {
	Name         string   `mapstructure:"name" json:"Name"`
	Addresses    []string `mapstructure:"addresses" json:"Addresses"`
	Interface    string   `mapstructure:"interface" json:"Interface"`
	Priority     int      `mapstructure:"priority" json:"Priority"`
	NoPreempt    bool     `mapstructure:"nopreempt" json:"NoPreempt"`
	PreemptDelay Duration `mapstructure:"preemptDelay" json:"PreemptDelay"`
}

func (g Gossip) Name() (string, error) {
	if g.Host != "" {
		return g.Host, nil
	}
	name, err := os.Hostname()
	if err != nil {
		return "", fmt.Errorf("the hostname is unknown (%w): write gossip.host", err)
	}
	name, _, _ = strings.Cut(name, ".")
	if !hostName.MatchString(name) {
		return "", fmt.Errorf("the hostname %q cannot be used: write gossip.host, such as edge1", name)
	}
	return name, nil
}

// All returns all VIPs as groups, with inherited fields filled in. First comes one group per entry of vip.addresses, named after the
// address. Then come vip.groups, and last the VIP of the Kubernetes control plane.
func (v VIP) All() []VIPGroup {
	var all []VIPGroup
	for _, a := range v.Addresses {
		name, _, _ := strings.Cut(a, "/")
		if ip, err := netip.ParseAddr(name); err == nil {
			name = ip.Unmap().String() // normalise the notation, so that all hosts use the same name
		}
		all = append(all, VIPGroup{Name: name, Addresses: []string{a}})
	}
	all = append(all, v.Groups...)
	if v.ControlPlane.Enabled() {
		all = append(all, VIPGroup{Name: ControlPlaneVIP, Addresses: []string{v.ControlPlane.Address}})
	}
	for i := range all {
		g := &all[i]
		if g.Interface == "" {
			g.Interface = v.Interface
		}
		if g.Priority == 0 {
			g.Priority = v.Priority
		}
		if g.PreemptDelay == 0 {
			g.PreemptDelay = v.PreemptDelay
		}
		g.NoPreempt = g.NoPreempt || v.NoPreempt
	}
	return all
}

// IPs returns the addresses of all groups, in their order. It leaves out those that are invalid, which the validation reports.
func (v VIP) IPs() []netip.Addr {
	var ips []netip.Addr
	for _, g := range v.All() {
		for _, text := range g.Addresses {
			if p, err := ParseVIP(text); err == nil {
				ips = append(ips, p.Addr())
			}
		}
	}
	return ips
}

// Mode returns whether the group is announced by ARP or by BGP. In a valid configuration, all its addresses have the same mode, so the
// first valid address decides.
func (g VIPGroup) Mode(plan bgpconfig.Plan) bgpconfig.Mode {
	for _, text := range g.Addresses {
		if p, err := ParseVIP(text); err == nil {
			return plan.SharingMode(p.Addr())
		}
	}
	return bgpconfig.ARP
}

// OnLinkVIPs returns a copy of the VIP section with only the VIPs that ARP and NDP announce. The copy lists all of these VIPs in its
// field Groups, even those that were configured in vip.addresses.
func (c Config) OnLinkVIPs() VIP {
	plan := c.BGPPlan()
	v := c.VIP
	v.Groups = slices.DeleteFunc(v.All(), func(g VIPGroup) bool { return g.Mode(plan) != bgpconfig.ARP })
	v.Addresses = nil
	return v.WithoutControlPlane()
}

// Interfaces returns the sorted network interfaces of all VIPs. A VIP that is announced by BGP may have no interface.
func (v VIP) Interfaces() []string {
	var names []string
	for _, g := range v.All() {
		if g.Interface != "" {
			names = append(names, g.Interface)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// ParseVIP parses an address with an optional prefix length, which defaults to /32 or /128.
func ParseVIP(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if a, addrErr := netip.ParseAddr(text); addrErr == nil && a.Zone() == "" {
		p = netip.PrefixFrom(a, a.BitLen())
		err = nil
	}
	a := p.Addr()
	hasReservedAddresses := p.Bits() < a.BitLen()-1 // /31, /32, /127 and /128 reserve no address
	switch {
	case err != nil:
		return netip.Prefix{}, fmt.Errorf("%q is not an address: write one such as 192.0.2.10, 192.0.2.10/24 or 2001:db8::10", text)
	case a.Is4In6():
		return netip.Prefix{}, fmt.Errorf("%q mixes IPv4 and IPv6: write %s", text, a.Unmap())
	case !a.IsGlobalUnicast() || p.Bits() == 0:
		return netip.Prefix{}, fmt.Errorf("%q cannot be a VIP: write a unicast address that clients reach, such as 192.0.2.10", text)
	case a == p.Masked().Addr() && hasReservedAddresses:
		return netip.Prefix{}, fmt.Errorf("%q is the address of the network itself: write a host address in that network, such as %s/%d",
			text, a.Next(), p.Bits())
	case a.Is4() && hasReservedAddresses && !p.Contains(a.Next()):
		return netip.Prefix{}, fmt.Errorf("%q is the broadcast address of its network: write a host address in that network, such as %s/%d",
			text, a.Prev(), p.Bits())
	}
	return p, nil
}

var (
	hostName         = lazyregexp.New(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)
	groupNamePattern = lazyregexp.New(`^[A-Za-z0-9]([A-Za-z0-9._:-]{0,61}[A-Za-z0-9])?$`)
	interfaceName    = lazyregexp.New(`^[A-Za-z0-9._@-]{1,15}$`)
)

const (
	maxVIPs         = 64   // the most that vip/speaker can report to other hosts
	maxVIPAddresses = 2000 // total over all groups
)

func (v *checker) validateGossip(g *Gossip) {
	v.requireMatch("gossip.group", g.Cluster, hostName, "a name: write letters, digits, '.', '-' and '_', such as headgate")
	if g.Host != "" {
		v.requireMatch("gossip.host", g.Host, hostName, "a hostname: write letters, digits, '.', '-' and '_', such as edge1")
	}
	v.requirePort("gossip.listen", g.Listen, 7946)
	for i, member := range g.Peers { // the field Peers holds the key gossip.members
		key := fmt.Sprintf("gossip.members[%d]", i)
		host, port, err := net.SplitHostPort(member)
		if err != nil {
			host = member
		} else {
			number, parseErr := strconv.Atoi(port)
			if parseErr != nil || number < 1 || number > 65535 {
				v.fail(key, "%q has no port from 1 to 65535: write %s:7946, or leave the port out", member, host)
				continue
			}
		}
		_, addressErr := netip.ParseAddr(strings.Trim(host, "[]"))
		if addressErr != nil && !dnsName.MatchString(host) {
			v.fail(key, "%q is neither an address nor a DNS name in lower case: write one such as 10.0.0.12 or edge2.example.com:7946", member)
		}
		if slices.Contains(g.Peers[:i], member) {
			v.fail(key, "%q is listed twice: keep one", member)
		}
	}
	v.requireMatch("gossip.keyFile", g.KeyFile, safePath,
		"an absolute path of letters, digits and ._+-: write one such as /etc/headgate/gossip.key")
}

func (v *checker) requirePort(key string, a netip.AddrPort, suggestedPort uint16) {
	if a.Port() == 0 {
		v.fail(key, "%s lacks a port from 1 to 65535: write %s", a.Addr(), netip.AddrPortFrom(a.Addr(), suggestedPort))
	}
}

func (v *checker) validateVIP(c *Config) {
	section := &c.VIP
	v.requirePort("vip.listen", section.Listen, 7947)
	if section.Listen == c.Gossip.Listen {
		v.fail("vip.listen", "gossip.listen already uses %s: write another port", section.Listen)
	}
	if section.Heartbeat != 0 {
		requireInRange(v, "vip.heartbeat", section.Heartbeat, Duration(10*time.Millisecond), Duration(10*time.Second))
	}
	if !slices.Contains([]string{SNATAuto, SNATVIP, SNATHost}, section.SNAT) {
		v.fail("vip.snat", "%q is unknown: write auto, vip or host", section.SNAT)
	}
	if len(section.Notify) > 0 {
		v.requireMatch("vip.notify[0]", section.Notify[0], safePath,
			"an absolute path of letters, digits and ._+-: write the program first, such as /usr/local/bin/vip-changed")
	}
	v.validateVIPHook(c)
	v.requireLoopback("vip.metricsListen", section.MetricsListen, 9791)
	v.validateVIPGroups(section)
	v.validateAllVIPs(section, c.BGPPlan())
	v.validateRoutedBlocks(section)
	v.rejectVIPsAsHostAddresses(c)
	v.validateControlPlane(c)
}

// minKeepFlowsWithHook is the lowest vip.keepFlows that is allowed together with vip.hook. After a move, the hosting provider keeps sending
// requests to the old owner until the new owner's hook has succeeded. The old owner needs this much time to learn that the hook is still
// running, and that it must keep serving.
const minKeepFlowsWithHook = Duration(10 * time.Second)

func (v *checker) validateVIPHook(c *Config) {
	if len(c.VIP.Hook) == 0 {
		return
	}
	v.requireMatch("vip.hook[0]", c.VIP.Hook[0], safePath,
		"an absolute path of letters, digits and ._+-: write the program first, such as /etc/headgate/assign-ip")
	if c.VIP.KeepFlows < minKeepFlowsWithHook {
		v.fail("vip.keepFlows",
			"%s is too short with vip.hook, because the old owner must serve until the provider has moved the address: "+
				"write %s or more", c.VIP.KeepFlows, minKeepFlowsWithHook)
	}
}

// rejectVIPsAsHostAddresses checks the keys that must identify one specific host. A VIP would lead to whichever host owns it.
func (v *checker) rejectVIPsAsHostAddresses(c *Config) {
	vips := c.VIP.IPs()
	refuse := func(key string, a netip.Addr) {
		if slices.Contains(vips, a.Unmap()) {
			v.fail(key, "%s is a VIP: write the permanent address of a host", a)
		}
	}
	refuse("gossip.listen", c.Gossip.Listen.Addr())
	refuse("vip.listen", c.VIP.Listen.Addr())
	refuse("metrics.remote.listen", c.Metrics.Remote.Address().Addr())
	for i, p := range c.Gossip.Peers {
		refuse(fmt.Sprintf("gossip.members[%d]", i), memberAddress(p))
	}
}

// requireLoopback checks that a metrics listener is either off or on a loopback address, because it has no authentication.
func (v *checker) requireLoopback(key, listen string, suggestedPort int) {
	if listen == "" {
		return
	}
	a, err := netip.ParseAddrPort(listen)
	if err != nil || a.Port() == 0 {
		v.fail(key, "%q is not address:port: write 127.0.0.1:%d, or \"\" to turn metrics off", listen, suggestedPort)
	} else if !a.Addr().IsLoopback() {
		v.fail(key, "%s is not a loopback address: write 127.0.0.1:%d; to scrape from elsewhere, set metrics.remote.listen",
			listen, a.Port())
	}
}

func (v *checker) validateVIPGroups(section *VIP) {
	for i, g := range section.Groups {
		key := fmt.Sprintf("vip.groups[%d]", i)
		v.requireMatch(key+".name", g.Name, groupNamePattern,
			"a name: write letters, digits, '.', ':', '-' and '_', the same on all hosts, such as web")
		if g.Priority != 0 {
			requireInRange(v, key+".priority", g.Priority, 1, 254)
		}
		requireInRange(v, key+".preemptDelay", g.PreemptDelay, 0, Duration(time.Hour))
		if len(g.Addresses) == 0 {
			v.fail(key+".addresses", "the list is empty: write the addresses that move together, such as [192.0.2.11]")
		}
	}
}

func (v *checker) validateAllVIPs(section *VIP, plan bgpconfig.Plan) {
	all := section.All()
	if len(all) > maxVIPs {
		v.fail("vip.addresses",
			"%d independent VIPs are too many, because the limit is %d: put addresses that can move together into one entry of vip.groups",
			len(all), maxVIPs)
	}
	keyByName := map[string]string{}
	keyByAddress := map[netip.Addr]string{}
	for i, g := range all {
		key, isInGroups := configKeyOfVIP(section, i)
		interfaceKey := "vip.interface"
		addressKey := func(int) string { return key }
		if isInGroups {
			addressKey = func(j int) string { return fmt.Sprintf("%s.addresses[%d]", key, j) }
			interfaceKey = key + ".interface"
		}
		if g.Interface != "" {
			v.requireMatch(interfaceKey, g.Interface, interfaceName, "an interface: write one that 'ip link' shows, such as eth0")
		} else if g.Mode(plan) == bgpconfig.ARP {
			v.fail("vip.interface", "no interface is set for %s: write the interface on which clients reach this host, such as eth0", key)
		}
		if other, found := keyByName[g.Name]; found {
			v.fail(key, "the VIP %q is already in %s: keep one", g.Name, other)
		}
		keyByName[g.Name] = key
		v.validateVIPAddresses(g.Addresses, addressKey, keyByAddress)
	}
	if len(keyByAddress) > maxVIPAddresses {
		v.fail("vip.groups", "%d addresses are too many: the limit is %d", len(keyByAddress), maxVIPAddresses)
	}
}

func configKeyOfVIP(section *VIP, index int) (key string, isInGroups bool) {
	if index < len(section.Addresses) {
		return fmt.Sprintf("vip.addresses[%d]", index), false
	}
	if groupIndex := index - len(section.Addresses); groupIndex < len(section.Groups) {
		return fmt.Sprintf("vip.groups[%d]", groupIndex), true
	}
	return "vip.controlPlane.address", false
}

// keyByAddress has the addresses of all VIPs so far, and gains those of this VIP.
func (v *checker) validateVIPAddresses(list []string, addressKey func(int) string, keyByAddress map[netip.Addr]string) {
	for j, text := range list {
		prefix, err := ParseVIP(text)
		if err != nil {
			v.fail(addressKey(j), "%v", err)
			continue
		}
		if other, found := keyByAddress[prefix.Addr()]; found {
			v.fail(addressKey(j), "%s is already in %s: keep one", prefix.Addr(), other)
		}
		keyByAddress[prefix.Addr()] = addressKey(j)
	}
}

func (g Gossip) CountOtherMembers(ownName string) int {
	own := map[string]bool{ownName: true}
	if addresses, err := net.InterfaceAddrs(); err == nil {
		for _, a := range addresses {
			if ipNet, ok := a.(*net.IPNet); ok {
				own[ipNet.IP.String()] = true
			}
		}
	}
	others := 0
	for _, member := range g.Peers {
		host, _, err := net.SplitHostPort(member)
		if err != nil {
			host = member
		}
		// Compare a DNS name by its first label, and an address in its canonical notation.
		nameOrIP, _, _ := strings.Cut(host, ".")
		if ip, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
			nameOrIP = ip.String()
		}
		if !own[nameOrIP] {
			others++
		}
	}
	return others
}
