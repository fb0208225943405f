package cnilab

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"headgate/test/kit/labhost"
	"headgate/test/kit/netns"
)

// Network is an Ethernet segment of the lab. For example, network 50 has the subnets 10.50.0.0/24 and fd00:50::/64. The router has the
// first address of each subnet.
type Network struct {
	lab    *Lab
	lan    *netns.LAN
	number int
}

func (l *Lab) newNetwork(number int) *Network {
	n := &Network{lab: l, lan: netns.NewLAN(l.t), number: number}
	n.lan.Join(l.t, l.Router.Namespace, fmt.Sprint("eth", number), netip.PrefixFrom(n.IPv4(1), 24), netip.PrefixFrom(n.ipv6(1), 64))
	return n
}

func (n *Network) IPv4(host int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(n.number), 0, byte(host)})
}

func (n *Network) ipv6(host int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf("fd00:%d::%d", n.number, host))
}

func (n *Network) addHost(name string, hostNumber int) *Host {
	return n.connect(n.lab.newHost(name), hostNumber)
}

// AddWorkstation adds a machine without headgate's sysctl settings. As with kind, the administrator's kubeconfig works there on loopback.
// It can be called once.
func (n *Network) AddWorkstation() *Host {
	h := n.addHost("workstation", 200)
	n.lab.API.Relay(n.lab.t, h.Listen(n.lab.loopbackAPI()))
	return h
}

func (n *Network) connect(h *Host, hostNumber int) *Host {
	h.network, h.IPv4, h.IPv6 = n, n.IPv4(hostNumber), n.ipv6(hostNumber)
	h.Namespace.Sysctl(n.lab.t, "net/ipv4/conf/default/rp_filter", "2") // loose mode, as systemd sets it on real hosts
	n.lan.Join(n.lab.t, h.Namespace, "eth0")
	h.LinkUp()
	return h
}

// Host is a simulated machine: a network namespace with the interface eth0.
type Host struct {
	*labhost.Host
	IPv4, IPv6 netip.Addr

	lab     *Lab
	network *Network
}

// newHost creates a host that does not run headgate: a node, a pod, the router or the client. The host ignores ICMP redirects, which would
// silently repair a wrong route. Its reverse path filter starts turned off, because a new namespace would otherwise inherit the setting of
// the computer that runs the tests.
func (l *Lab) newHost(name string) *Host {
	h := &Host{Host: labhost.New(l.t, name), lab: l}
	for _, scope := range []string{"all", "default"} {
		h.Namespace.Sysctl(l.t, "net/ipv4/conf/"+scope+"/accept_redirects", "0")
		h.Namespace.Sysctl(l.t, "net/ipv6/conf/"+scope+"/accept_redirects", "0")
		h.Namespace.Sysctl(l.t, "net/ipv4/conf/"+scope+"/rp_filter", "0")
	}
	return h
}

func (h *Host) enableForwarding() {
	h.Namespace.Sysctl(h.lab.t, "net/ipv4/ip_forward", "1")
	h.Namespace.Sysctl(h.lab.t, "net/ipv6/conf/all/forwarding", "1")
}

// LinkUp sets eth0 up with its addresses and default routes, as a network manager does.
func (h *Host) LinkUp() {
	h.Shell("ip link set eth0 up; ip addr replace %s/24 dev eth0; ip route replace default via %s", h.IPv4, h.network.IPv4(1))
	if h.lab.config.DualStack {
		h.Shell("ip addr replace %s/64 dev eth0 nodad; ip route replace default via %s", h.IPv6, h.network.ipv6(1))
	}
}

// Cut drops all frames from and to the host, so that it looks to other hosts as if it had lost power.
func (h *Host) Cut() { h.network.lan.Cut(h.lab.t, h.Namespace, "eth0") }

func (h *Host) Heal() { h.network.lan.Heal(h.lab.t, h.Namespace, "eth0") }

// Unplug removes the carrier from eth0, like pulling the cable.
func (h *Host) Unplug() { h.network.lan.Unplug(h.lab.t, h.Namespace, "eth0") }

func (h *Host) Plug() { h.network.lan.Plug(h.lab.t, h.Namespace, "eth0") }

// Drop discards the incoming packets that match an nftables expression, such as "ip saddr 10.50.0.7". The priority -300 makes the rule run
// before NAT.
func (h *Host) Drop(format string, args ...any) {
	h.lab.t.Helper()
	h.Shell(
		`nft 'add table inet fault; add chain inet fault in { type filter hook prerouting priority -300; }; add rule inet fault in %s drop'`,
		fmt.Sprintf(format, args...))
}

// Ignore discards everything that another host sends, ARP included.
func (h *Host) Ignore(other *Host) {
	h.lab.t.Helper()
	h.Drop("ip saddr %s", other.IPv4)
	h.Shell(`nft 'add table arp fault; add chain arp fault in { type filter hook input priority 0; }; `+
		`add rule arp fault in arp saddr ip %s drop'`, other.IPv4)
}

// Accept undoes every Drop and Ignore.
func (h *Host) Accept() {
	h.lab.t.Helper()
	// The ARP table exists only after Ignore. Adding it first keeps its deletion from failing.
	h.Shell("nft 'delete table inet fault; add table arp fault; delete table arp fault'")
}

func (h *Host) Shell(format string, args ...any) string {
	h.lab.t.Helper()
	out, err := h.Exec("sh", "-ec", fmt.Sprintf(format, args...))
	h.lab.must(err)
	return out
}

func (h *Host) Listen(address string) (listener net.Listener) {
	h.lab.must(h.Namespace.Do(func() (err error) {
		listener, err = new(net.ListenConfig).Listen(h.lab.t.Context(), "tcp", address)
		return err
	}))
	h.lab.t.Cleanup(func() { _ = listener.Close() })
	return listener
}

// MonitorRoutes starts a process whose log lists every change of the host's IPv4 routes from now on.
func (h *Host) MonitorRoutes() *Process {
	monitor := h.start("ip monitor", "ip", "-4", "monitor", "route")
	// Add and delete a dummy route until the monitor reports it, which proves that the monitor is running.
	h.lab.Await(func() error {
		if monitor.Log() != "" {
			return nil
		}
		h.Shell("ip route add blackhole 192.0.2.0/24; ip route del blackhole 192.0.2.0/24")
		return errors.New("ip monitor reports nothing")
	})
	return monitor
}
