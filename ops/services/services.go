// Package services lists the TCP and UDP services that headgate serves, with their state and their traffic counters. `headgate
// services` prints the list. `headgate explain`, `headgate diff` and the metrics reuse its descriptions.
//
// The input is a build (compose.Result): the routing model that was computed from the Kubernetes objects. In that model, a stream is
// one forwarded TCP or UDP port, an upstream is a set of backend endpoints, and a peer is one such endpoint.
package services

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/compose"
	"headgate/gateway/forward"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/sync/nginx/luapush"
)

// List is the output of `headgate services -o json`. To keep the format compatible, fields may be added but never removed.
type List struct {
	Services []Service `json:"services"`
	Pools    []Pool    `json:"pools"`
	// Notes tell the user which data could not be read.
	Notes []string `json:"notes"`
}

// Service is one port of one address, or a load balancer that has no address or port yet.
type Service struct {
	Kind       string `json:"kind"`
	Namespace  string `json:"namespace"`
	Name       string `json:"name"`
	Address    string `json:"address,omitempty"`
	Port       uint16 `json:"port,omitempty"`
	Protocol   string `json:"protocol,omitempty"`
	ServerName string `json:"serverName,omitempty"`
	Pool       string `json:"pool,omitempty"`
	Upstream   string `json:"upstream,omitempty"`
	Way        Way    `json:"way,omitempty"`
	State      State  `json:"state"`
	// Reason says why some or all connections are not served.
	Reason string `json:"reason,omitempty"`
	// Peers counts the endpoints. Ready counts the endpoints that neither drain nor fail their health check.
	Ready int `json:"ready"`
	Peers int `json:"peers"`
	// Listener and Backends are set only for a Gateway API route. Upstream then names the route's first usable backend.
	Listener string    `json:"listener,omitempty"`
	Backends []Backend `json:"backends,omitempty"`
	// Clusters is set if the endpoints of Upstream are in several clusters. Ready and Peers then count only the endpoints in clusters
	// that get new connections.
	Clusters []luapush.ClusterShare `json:"clusters,omitempty"`
	// MoreServerNames is the number of TLS server names in addition to ServerName.
	MoreServerNames int `json:"moreServerNames,omitempty"`
	// Nodes lists the nodes that get new connections if the port uses direct return. NotDirect says why a port that asks for direct
	// return is served without it.
	Nodes     []Node `json:"nodes,omitempty"`
	NotDirect string `json:"notDirect,omitempty"`
	// Traffic is nil if this host has no counters for the port.
	Traffic *Traffic `json:"traffic,omitempty"`
}

// Backend is one backend of a route. It gets a share of the connections according to its weight. If it has no endpoints, those
// connections are refused.
type Backend struct {
	// Upstream is "" for references that cannot be resolved.
	Upstream string `json:"upstream"`
	Weight   uint32 `json:"weight"`
	Peers    int    `json:"peers"`
}

// Node is a Kubernetes node that serves a port by direct return: it gets the packets unchanged, and sends responses straight to the
// clients.
type Node struct {
	Address string `json:"address"`
	Pods    uint16 `json:"pods"`
}

// Way names the mechanism that forwards the connections of a port.
type Way string

// The forwarding mechanisms.
const (
	Kernel  Way = "kernel"  // the kernel forwards the packets
	Process Way = "process" // headgate's stream process proxies the connections
	Direct  Way = "direct"  // the kernel forwards the packets, and responses bypass this host (direct return)
)

// State says whether a new connection to the service can succeed.
type State string

// The states of a service.
const (
	Serving  State = "serving"
	Refusing State = "refusing" // the service has no endpoint
	Pending  State = "pending"  // the load balancer has no address or port
	Failed   State = "failed"   // this host cannot serve the port
	Blocked  State = "blocked"  // a NetworkPolicy or a firewall keeps the connections from the pods
)

// Traffic holds one host's counters for a port. A UDP flow counts as a connection.
type Traffic struct {
	Active uint64 `json:"active"`
	// Unprotected counts the active connections that would end if the host died.
	Unprotected   uint64 `json:"unprotected"`
	Connections   uint64 `json:"connections"`
	ReceivedBytes uint64 `json:"receivedBytes"`
	SentBytes     uint64 `json:"sentBytes"`
	// Drops counts the attempts that reached no endpoint. It includes Denied, the attempts from outside the allowed source ranges.
	Drops  uint64 `json:"drops"`
	Denied uint64 `json:"denied"`
}

// Pool is a set of addresses from which load balancers get their addresses.
type Pool struct {
	Name      string   `json:"name"`
	Addresses []string `json:"addresses"`
	Size      uint64   `json:"size"`
	Used      int      `json:"used"`
}

// Observer reports the live state of a stream on this host. traffic is nil if there are no counters. failure says why the host cannot
// serve the stream, and is empty if it can.
type Observer func(*model.Stream) (traffic *Traffic, failure string)

// FromBuild lists the services of a build, sorted by namespace, name and port. observe may be nil.
func Of(r *compose.Result, observe Observer) List {
	l := List{Services: []Service{}, Pools: poolsOf(r), Notes: []string{}}
	listed := map[problem.Object]bool{}
	for _, s := range slices.Concat(r.Model.Streams, r.ClosedStreams) {
		l.Services = append(l.Services, Describe(r, s, observe))
		listed[problem.Object{Kind: s.Kind, Namespace: s.Namespace, Name: s.Name}] = true
	}
	// A lease records the addresses that an object got from the pools. A load balancer with a lease but without a stream is pending.
	for _, lease := range r.Leases {
		if o := lease.Owner; o.Kind != "Gateway" && !listed[problem.Object{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name}] {
			l.Services = append(l.Services, pending(r, lease))
		}
	}
	slices.SortStableFunc(l.Services, func(a, b Service) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Port, b.Port))
	})
	return l
}

// Describe returns the list entry for one stream. observe may be nil.
func Describe(r *compose.Result, s *model.Stream, observe Observer) Service {
	out := Service{
		Kind: s.Kind, Namespace: s.Namespace, Name: s.Name, Address: s.Address.Addr().String(), Port: s.Address.Port(), Protocol: string(s.Transport),
		ServerName: string(s.ServerName), MoreServerNames: max(0, len(s.ServerNames)-1), Listener: string(s.Listener), Way: WayOf(s), State: Serving,
	}
	byAddress := func(a model.ServiceAddress, b netip.Addr) int { return a.Address.Compare(b) }
	if at, found := slices.BinarySearchFunc(r.Model.ServiceAddresses, s.Address.Addr(), byAddress); found {
		out.Pool = r.Model.ServiceAddresses[at].Pool
	}
	if r.Direct.Serves(forward.KeyOf(s)) {
		out.Way = Direct
		for _, n := range r.Direct.Nodes(forward.KeyOf(s)) {
			out.Nodes = append(out.Nodes, Node{n.Address.Addr().String(), n.Weight})
		}
	}
	out.NotDirect = r.Direct.Obstacles[forward.KeyOf(s)]
	var refused uint32
	blocked := ""
	for _, b := range s.AllBackends() {
		peers := r.Model.UpstreamNamed(b.Upstream).PeersInUse()
		for _, p := range peers {
			out.Peers++
			if !p.Draining && !p.Down {
				out.Ready++
			}
		}
		blocked = cmp.Or(blocked, r.Blocked(s, b.Upstream))
		if len(peers) == 0 {
			refused += b.Weight
		}
		out.Upstream = cmp.Or(out.Upstream, string(b.Upstream))
		if s.Listener != "" {
			out.Backends = append(out.Backends, Backend{string(b.Upstream), b.Weight, len(peers)})
		}
	}
	out.Clusters = luapush.ClusterSharesOf(r.Model.UpstreamNamed(model.UpstreamID(out.Upstream)))
	if observe != nil {
		out.Traffic, out.Reason = observe(s)
	}
	switch {
	case out.Upstream == "":
		out.State = Refusing
		out.Reason = "its backend cannot be used: see headgate status"
	case out.Peers == 0:
		out.State = Refusing
		out.Reason = "its Service has no ready endpoint for this port and address family"
	case out.Reason != "": // observe reported a failure
		out.State = Failed
	case blocked != "":
		out.State = Blocked
		out.Reason = blocked
	case refused > 0:
		out.Reason = percent(s, refused) + " of the connections are refused, because a backend is invalid or has no ready endpoint"
	default:
		out.Reason = r.Direct.Note(forward.KeyOf(s))
	}
	return out
}

// WayOf says whether the kernel or the stream process forwards the connections of a stream.
func WayOf(s *model.Stream) Way {
	if s.InKernel() {
		return Kernel
	}
	return Process
}

// formatShare formats weight as a share of the total weight of the stream's backends, such as "25%".
func percent(s *model.Stream, weight uint32) string {
	total := 0.0
	for _, b := range s.AllBackends() {
		total += float64(b.Weight)
	}
	return fmt.Sprintf("%.3g%%", 100*float64(weight)/total)
}

// Targets says where the connections of a stream go, with a line for each backend.
func Targets(s *model.Stream) []string {
	var lines []string
	for _, b := range s.AllBackends() {
		line := "to " + cmp.Or(string(b.Upstream), "nobody: connections are refused")
		if len(s.Backends) > 1 {
			line = percent(s, b.Weight) + " " + line
		}
		if b.SendProxy != s.SendProxy {
			line += fmt.Sprintf(" with the PROXY protocol v%d", b.SendProxy)
		}
		if b.Identity != "" {
			line += fmt.Sprintf(" over TLS (BackendTLSPolicy, hash %.8s)", b.Identity)
		}
		lines = append(lines, line)
	}
	return lines
}

// Features describes the options that are enabled for a stream, such as "passes TLS through".
func Features(s *model.Stream) []string {
	var list []string
	for _, f := range []struct {
		on   bool
		text string
	}{
		{s.Sources != nil, fmt.Sprintf("only clients in %v", s.Sources)},
		{s.Listener != "", "on the listener " + string(s.Listener)},
		{s.ServerName != "" && len(s.Certificates) == 0, "passes TLS through"},
		{len(s.Certificates) > 0, fmt.Sprintf("terminates TLS with the Secrets %v", s.Certificates)},
		{s.AcceptProxy, "expects the PROXY protocol"},
		{s.SendProxy != 0, fmt.Sprintf("sends the PROXY protocol v%d", s.SendProxy)},
		{s.Retry, "tries another endpoint if connecting fails"},
		{s.AccessLog, "logs connections"},
	} {
		if f.on {
			list = append(list, f.text)
		}
	}
	return list
}

// URL names a stream: "tcp://192.0.2.20:5432", and its server name if it has one.
func URL(s *model.Stream) string {
	return strings.TrimSpace(fmt.Sprintf("%s://%s %s", s.Transport, s.Address, string(s.ServerName)))
}

// describePending returns the list entry for a load balancer that serves no port, with the most specific reason that is known.
func pending(r *compose.Result, lease ipam.Lease) Service {
	s := Service{Kind: lease.Owner.Kind, Namespace: lease.Owner.Namespace, Name: lease.Owner.Name, State: Pending, Reason: "it has no ports"}
	if len(lease.Served) == 0 && len(lease.Assigned) > 0 {
		s.Reason = fmt.Sprintf("%s is not in its status yet; that needs status.enabled and the roles of `headgate rbac`; "+
			"if another controller removes the address, the Service has the Event StatusConflict", lease.Assigned[0].Address)
		for _, p := range r.Problems {
			if p.Reason == problem.StatusConflict && p.Object.Namespace == s.Namespace && p.Object.Name == s.Name {
				s.Reason = p.Message
			}
		}
		return s
	}
	for _, p := range r.Problems {
		if o := p.Object; !p.Warning && o.Name == s.Name && o.Namespace == s.Namespace && o.Kind == s.Kind {
			s.Reason = p.Message
			if p.Reason == problem.AllocationFailed {
				break
			}
		}
	}
	return s
}

// describePools lists the address pools with their usage. An address that several load balancers share counts once.
func poolsOf(r *compose.Result) []Pool {
	used := map[string]int{}
	counted := map[netip.Addr]bool{}
	for _, lease := range r.Leases {
		for _, a := range lease.Assigned {
			if !counted[a.Address] {
				counted[a.Address] = true
				used[a.Pool]++
			}
		}
	}
	pools := []Pool{}
	for _, p := range r.Pools {
		pool := Pool{Name: p.Name, Size: p.Size(), Used: used[p.Name]}
		for _, addresses := range p.Ranges {
			pool.Addresses = append(pool.Addresses, addresses.String())
		}
		pools = append(pools, pool)
	}
	return pools
}

// FilterByName returns a copy of the list with only the services that match name, which is "namespace" or "namespace/name".
func (l List) Only(name string) List {
	l.Services = slices.DeleteFunc(slices.Clone(l.Services), func(s Service) bool { return name != s.Namespace && name != s.Namespace+"/"+s.Name })
	return l
}
