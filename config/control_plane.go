package config

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// ControlPlaneVIP is the name of the virtual IP (VIP) for the Kubernetes API servers, as in `headgate vip move control-plane edge2`.
const ControlPlaneVIP = "control-plane"

// Every port of every node gets a health check. These limits keep the number of checks small.
const (
	maxControlPlaneNodes = 16
	maxExtraPorts        = 8
)

// ControlPlane is the vip.controlPlane section of headgate.yaml. It makes the edge hosts a load balancer for the cluster's API
// servers. Its JSON form is part of the join string, the token with which a new edge host joins the group.
type ControlPlane struct {
	// VIP for the [API servers of the cluster](../operations/control-plane.md), on vip.interface. It needs neither nginx nor the cluster, and
	// serves nothing else, so do not list it in vip.addresses.
	Address string `mapstructure:"address" json:"address" values:"address or address/prefix" example:"192.0.2.9" change:"restart of headgate-vip" show:"plain"`

	// IP addresses of the control-plane nodes, including those that are not installed yet. An edge host cannot be one of them.
	Nodes []string `mapstructure:"nodes" json:"nodes" values:"list of addresses" example:"[192.0.2.21, 192.0.2.22, 192.0.2.23]" change:"restart of headgate-vip" show:"plain"`

	// Port of the API server, on the VIP and on the nodes. A node gets new connections while /readyz succeeds there.
	Port int `mapstructure:"port" json:"port" default:"6443" range:"1–65535" change:"restart of headgate-vip"`

	// Further TCP ports to forward to the nodes, such as 9345 for RKE2. A node gets new connections while it accepts them on that port.
	ExtraPorts []int `mapstructure:"extraPorts" json:"extraPorts,omitempty" values:"list of ports" example:"[9345]" change:"restart of headgate-vip" show:"plain"`
}

func (c ControlPlane) Enabled() bool { return c.Address != "" }

func (c ControlPlane) VIP() netip.Addr {
	prefix, _ := ParseVIP(c.Address) // Load reports an invalid address
	return prefix.Addr()
}

func (c ControlPlane) Endpoints() (endpoints []netip.AddrPort) {
	for _, text := range c.Nodes {
		node, _ := netip.ParseAddr(text) // Load reports an invalid address
		for _, port := range append([]int{c.Port}, c.ExtraPorts...) {
			endpoints = append(endpoints, netip.AddrPortFrom(node, uint16(port)))
		}
	}
	slices.SortFunc(endpoints, netip.AddrPort.Compare)
	return endpoints
}

func (v VIP) WithoutControlPlane() VIP {
	v.ControlPlane.Address = ""
	return v
}

func (v VIP) IsControlPlane(g VIPGroup) bool {
	return v.ControlPlane.Enabled() && slices.Contains(g.Addresses, v.ControlPlane.Address)
}

// The address is validated together with the other VIPs.
func (v *checker) validateControlPlane(c *Config) {
	const section = "vip.controlPlane."
	plane := c.VIP.ControlPlane
	if !plane.Enabled() {
		if len(plane.Nodes)+len(plane.ExtraPorts) > 0 {
			v.fail(section+"address", "the control plane has nodes or ports, but no VIP: write an unused address, such as 192.0.2.9")
		}
		return
	}
	if len(plane.Nodes) == 0 || len(plane.Nodes) > maxControlPlaneNodes {
		v.fail(section+"nodes", "the list has %d nodes: write 1 to %d addresses, such as [192.0.2.21]",
			len(plane.Nodes), maxControlPlaneNodes)
	}
	var seen []netip.Addr
	for i, text := range plane.Nodes {
		key := fmt.Sprintf("%snodes[%d]", section, i)
		node, err := netip.ParseAddr(text)
		isPlainUnicast := node.IsGlobalUnicast() && !node.Is4In6() && node.Zone() == ""
		belongsToEdgeHosts := node == plane.VIP() || c.isOwnAddress(node) || c.Gossip.hasMember(node)
		switch {
		case err != nil || !isPlainUnicast:
			v.fail(key, "%q is not the IP address of a node: write one without a port, such as 192.0.2.21", text)
		case plane.VIP().IsValid() && node.Is4() != plane.VIP().Is4():
			v.fail(key, "%s and the VIP %s are of different IP families: write addresses of one family", node, plane.VIP())
		case belongsToEdgeHosts:
			v.fail(key, "%s is an address of the edge hosts, which cannot forward to themselves: write the address of another machine", node)
		case slices.Contains(seen, node):
			v.fail(key, "%s is listed twice: keep one", node)
		}
		seen = append(seen, node)
	}
	if len(plane.ExtraPorts) > maxExtraPorts {
		v.fail(section+"extraPorts", "the list has %d ports: write at most %d", len(plane.ExtraPorts), maxExtraPorts)
	}
	for i, port := range plane.ExtraPorts {
		key := fmt.Sprintf("%sextraPorts[%d]", section, i)
		requireInRange(v, key, port, 1, 65535)
		listedBefore := slices.Contains(plane.ExtraPorts[:i], port)
		if port == plane.Port || listedBefore {
			v.fail(key, "port %d is already forwarded: remove it", port)
		}
	}
}

func (g Gossip) hasMember(a netip.Addr) bool {
	return slices.ContainsFunc(g.Peers, func(member string) bool { return memberAddress(member) == a })
}

func memberAddress(member string) netip.Addr {
	host, _, err := net.SplitHostPort(member)
	if err != nil {
		host = strings.Trim(member, "[]") // The entry has no port. An IPv6 address may still be in brackets.
	}
	address, _ := netip.ParseAddr(host)
	return address
}
