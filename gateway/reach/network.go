package reach

import (
	"net/netip"
	"slices"
)

// Desired is the desired state of this host's kernel. The daemon sends it to the VIP process, which stores it on disk.
type Desired struct {
	// Routes has at most one entry for each destination.
	Routes []Route `json:"routes,omitempty"`
	// WatchedNodes lists the node addresses on connected networks whose ARP or NDP state must be monitored, even if no route uses them.
	WatchedNodes []netip.Addr `json:"watch,omitempty"`
	// Abandoned are endpoints that the cluster has removed, and whose node is dead. All TCP connections to them are reset.
	Abandoned []netip.AddrPort `json:"abandoned,omitempty"`
	// LowerPriorityReason says why other hosts should be preferred as owners of the VIPs, or is "".
	LowerPriorityReason string `json:"lowerPriority,omitempty"`
}

// Route leads to pods of one node. All its addresses are of one family. It is comparable.
type Route struct {
	// To is a block of pod addresses, or a single one.
	To netip.Prefix `json:"to"`
	// Via is the address of the node: the next hop, or the far end of the tunnel.
	Via netip.Addr `json:"via"`
	// Interface is the link through which Via is reached. With a tunnel, it is the link that carries the tunnel's packets.
	Interface string `json:"interface"`
	// Source is the source address for packets on this route. It is an address of this host, but never a VIP.
	Source netip.Addr `json:"source"`
	// Tunnel is zero if the node is on a connected network.
	Tunnel Tunnel `json:"tunnel,omitzero"`
}

// Tunnel is a node's end of flannel's VXLAN.
type Tunnel struct {
	VNI  uint32 `json:"vni"`
	Port uint16 `json:"port"` // UDP
	MAC  string `json:"mac"`  // flannel's VtepMAC, such as "a6:5e:01:02:03:04"
}

// Observed is the kernel state that the VIP process has found. It may lag behind the newest Desired. Its maps are immutable.
type Observed struct {
	// UnavailableReason says why the VIP process does not respond, or is "" if it does. While it does not, Neighbours is empty. Routes is
	// still filled, directly from the kernel, because routes outlive the process.
	UnavailableReason string
	// Routes has an entry, by destination, for each desired route that the VIP process has tried to install.
	Routes map[netip.Prefix]RouteState
	// Neighbours has an entry for each watched address whose state is known.
	Neighbours map[netip.Addr]Neighbour
}

// RouteState is the outcome for one desired route.
type RouteState struct {
	Route Route  `json:"route"`
	Error string `json:"error,omitempty"`
}

func (o Observed) Installed(r Route) bool {
	state, known := o.Routes[r.To]
	return known && state == RouteState{Route: r, Error: ""}
}

// Neighbour says whether a node answers ARP or neighbor solicitations.
type Neighbour string

// The neighbour states. The state is unknown before the first reply, for an address outside the connected networks, and while the link
// is down.
const (
	NeighbourUnknown Neighbour = ""
	NeighbourAlive   Neighbour = "alive"
	NeighbourDead    Neighbour = "dead"
)

// Host is the network as this host sees it. All lists are sorted. It does not change when a VIP moves or headgate adds a route.
type Host struct {
	// Networks are the connected networks in which the host has an address that is not a VIP.
	Networks []Network `json:"networks,omitempty"`
	// Routes are the routes that headgate did not add, except for default routes and the routes of connected networks.
	Routes []ForeignRoute `json:"routes,omitempty"`
	// DefaultRoutes are the default routes, the preferred one of each family first.
	DefaultRoutes []ForeignRoute `json:"defaults,omitempty"`
	// Addresses are the host's addresses, except for VIPs, loopback and link-local addresses.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Tunnels are the names of the interfaces without a link layer, such as those of WireGuard and Tailscale.
	Tunnels []string `json:"tunnels,omitempty"`
	// Resolvers are the host's name servers. A route to pods must not cover any of them.
	Resolvers []netip.Addr `json:"resolvers,omitempty"`
}

func (h *Host) isTunnel(iface string) bool { return slices.Contains(h.Tunnels, iface) }

// Network is a connected network.
type Network struct {
	Prefix    netip.Prefix `json:"prefix"`
	Interface string       `json:"interface"`
	// Source is the host's address there.
	Source netip.Addr `json:"source"`
	// Down is set while the link is down or has no carrier.
	Down bool `json:"down,omitempty"`
}

// ForeignRoute is a route that headgate did not add. A multipath route appears once for each next hop.
type ForeignRoute struct {
	To netip.Prefix `json:"to"`
	// Via is zero for a route without a gateway.
	Via       netip.Addr `json:"via,omitzero"`
	Interface string     `json:"interface,omitempty"`
	// Source is an address of the host for this route that is not a VIP; zero if there is none.
	Source netip.Addr `json:"source,omitzero"`
	// Protocol names the program or mechanism that added the route, as `ip route` does: "static", "bird", "dhcp", or a number.
	Protocol string `json:"protocol,omitempty"`
	Metric   int    `json:"metric,omitempty"`
	// Table is 0 for the main table. The kernel consults any other table first, so its routes hide even more specific ones of headgate.
	Table int `json:"table,omitempty"`
	// Discards is set for blackhole, unreachable and prohibit routes.
	Discards bool `json:"discards,omitempty"`
}

// ProbeKey identifies a probe, which is the recurring TCP test of one way to reach one node, in one IP family.
type ProbeKey struct {
	Node string
	IPv6 bool
	// Path describes the way, as in "nodeport 192.0.2.11". The prober only compares this text, and does not parse it. A new key has no
	// result and is probed at once, so the text should change whenever older results become meaningless.
	Path string
}

// MaxProbeTargets is how many addresses one probe tries in each round.
const MaxProbeTargets = 3

// Probe is the current result of a probe. The probe runs in rounds, each of which tries to connect to its targets. A round succeeds if
// any target accepts the connection or resets it, because both prove that packets travel in both directions.
type Probe struct {
	// Up says whether the probe succeeds. The result of the first round sets it. After that, it changes only if several consecutive rounds
	// agree.
	Up       bool      `json:"up"`
	Attempts []Attempt `json:"attempts"`
	// IsDistant is set if the last round trips were those of a WAN.
	IsDistant bool `json:"distant,omitempty"`
}

// Attempt is one TCP connection of a probe.
type Attempt struct {
	Target  netip.AddrPort `json:"target"`
	Outcome Outcome        `json:"outcome"`
}

// Outcome is how an attempt ended.
type Outcome string

// The outcomes.
const (
	ProbeConnected    Outcome = "connected"
	ProbeReset        Outcome = "refused"     // a reset came back
	ProbeTimedOut     Outcome = "timeout"     // also what most NetworkPolicies look like
	ProbeICMPRejected Outcome = "rejected"    // ICMP "port unreachable" came back, as from the NetworkPolicies of k3s and kube-router
	ProbeUnreachable  Outcome = "unreachable" // no route, no neighbour, or another ICMP error
)
