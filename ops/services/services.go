// Package services lists the TCP and UDP services that headgate serves, with their state and their traffic counters.
package services

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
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
	Notes    []string  `json:"notes"`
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
	Reason     string `json:"reason,omitempty"`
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
	// Nodes lists the nodes that get new connections if the port uses direct return. NoDirectReturnReason says why a port that asks for direct
	// return is served without it.
	Nodes                []Node `json:"nodes,omitempty"`
	NoDirectReturnReason string `json:"notDirect,omitempty"`
	// Traffic is nil if this host has no counters for the port.
	Traffic *Traffic `json:"traffic,omitempty"`
}

func (s Service) FullName() string { return strings.TrimPrefix(s.Namespace+"/"+s.Name, "/") }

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
func FromBuild(build *compose.Result, observe Observer) List {
	list := List{Services: []Service{}, Pools: describePools(build), Notes: []string{}}
	listed := map[problem.Object]bool{}
	for _, stream := range slices.Concat(build.Model.Streams, build.StreamsWithoutEndpoints) {
		list.Services = append(list.Services, Describe(build, stream, observe))
		listed[problem.Object{Kind: stream.Kind, Namespace: stream.Namespace, Name: stream.Name}] = true
	}
	// A load balancer with a lease but without a stream is pending. That does not hold for a Gateway, which may have only HTTP listeners,
	// and those are not streams.
	for _, lease := range build.Leases {
		owner := problem.Object{Kind: lease.Owner.Kind, Namespace: lease.Owner.Namespace, Name: lease.Owner.Name}
		if owner.Kind != "Gateway" && !listed[owner] {
			list.Services = append(list.Services, describePending(build, lease))
		}
	}
	for _, service := range build.ServicesOnHosts {
		if !listed[problem.Object{Kind: "Service", Namespace: service.Key.Namespace, Name: service.Key.Name}] {
			list.Services = append(list.Services, describePending(build, ipam.Lease{Owner: claim.Key{Kind: "Service", Key: service.Key}}))
		}
	}
	slices.SortStableFunc(list.Services, func(a, b Service) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Port, b.Port))
	})
	return list
}

// Describe returns the list entry for one stream. observe may be nil.
func Describe(build *compose.Result, stream *model.Stream, observe Observer) Service {
	service := Service{
		Kind:            stream.Kind,
		Namespace:       stream.Namespace,
		Name:            stream.Name,
		Address:         stream.Address.Addr().String(),
		Port:            stream.Address.Port(),
		Protocol:        string(stream.Transport),
		ServerName:      string(stream.ServerName),
		MoreServerNames: max(0, len(stream.ServerNames)-1),
		Listener:        string(stream.Listener),
		Pool:            poolNameOf(build, stream.Address.Addr()),
		Way:             ForwardingMethodOf(stream),
		State:           Serving,
	}
	addDirectReturn(&service, build, stream)
	refusedWeight, blockedReason := addBackends(&service, build, stream)
	service.Clusters = luapush.ClusterSharesOf(build.Model.UpstreamNamed(model.UpstreamID(service.Upstream)))
	hostFailure := ""
	if observe != nil {
		service.Traffic, hostFailure = observe(stream)
	}
	switch {
	case service.Upstream == "":
		service.State = Refusing
		service.Reason = "its Service port cannot be used: see headgate status"
	case service.Peers == 0:
		service.State = Refusing
		service.Reason = "its Service has no ready endpoint for this port and address family"
	case hostFailure != "":
		service.State = Failed
		service.Reason = hostFailure
	case blockedReason != "":
		service.State = Blocked
		service.Reason = blockedReason
	case refusedWeight > 0:
		service.Reason = formatShare(stream, refusedWeight) +
			" of the connections are refused, because a Service port is invalid or has no ready endpoint"
	default:
		service.Reason = build.DirectReturn.Note(forward.KeyOf(stream))
	}
	return service
}

func poolNameOf(build *compose.Result, address netip.Addr) string {
	byAddress := func(a model.ServiceAddress, b netip.Addr) int { return a.Address.Compare(b) }
	if at, found := slices.BinarySearchFunc(build.Model.ServiceAddresses, address, byAddress); found {
		return build.Model.ServiceAddresses[at].Pool
	}
	return ""
}

func addDirectReturn(service *Service, build *compose.Result, stream *model.Stream) {
	key := forward.KeyOf(stream)
	if build.DirectReturn.Serves(key) {
		service.Way = Direct
		for _, n := range build.DirectReturn.Nodes(key) { // A node's weight is its number of pods.
			service.Nodes = append(service.Nodes, Node{Address: n.Address.Addr().String(), Pods: n.Weight})
		}
	}
	service.NoDirectReturnReason = build.DirectReturn.Obstacles[key]
}

// refusedWeight is the total weight of the backends that have no endpoint.
func addBackends(service *Service, build *compose.Result, stream *model.Stream) (refusedWeight uint32, blockedReason string) {
	for _, backend := range stream.AllBackends() {
		peers := build.Model.UpstreamNamed(backend.Upstream).PeersInUse()
		for _, p := range peers {
			service.Peers++
			if !p.Draining && !p.Down {
				service.Ready++
			}
		}
		blockedReason = cmp.Or(blockedReason, build.AdviceIfBlocked(stream, backend.Upstream))
		if len(peers) == 0 {
			refusedWeight += backend.Weight
		}
		service.Upstream = cmp.Or(service.Upstream, string(backend.Upstream))
		if stream.Listener != "" {
			service.Backends = append(service.Backends, Backend{Upstream: string(backend.Upstream), Weight: backend.Weight, Peers: len(peers)})
		}
	}
	return refusedWeight, blockedReason
}

// ForwardingMethodOf says whether the kernel or the stream process forwards the connections of a stream.
func ForwardingMethodOf(stream *model.Stream) Way {
	if stream.KernelCanForward() {
		return Kernel
	}
	return Process
}

func formatShare(stream *model.Stream, weight uint32) string {
	total := 0.0
	for _, b := range stream.AllBackends() {
		total += float64(b.Weight)
	}
	return fmt.Sprintf("%.3g%%", 100*float64(weight)/total)
}

// Targets says where the connections of a stream go, with a line for each backend.
func Targets(stream *model.Stream) []string {
	var lines []string
	for _, b := range stream.AllBackends() {
		line := "to " + cmp.Or(string(b.Upstream), "nobody: connections are refused")
		if len(stream.Backends) > 1 { // a single backend gets all connections, so its share is not worth mentioning
			line = formatShare(stream, b.Weight) + " " + line
		}
		// The function Features already lists the version of the stream as a whole, so mention only a backend that differs from it.
		if b.SendProxy != stream.SendProxy {
			line += fmt.Sprintf(" with the PROXY protocol v%d", b.SendProxy)
		}
		if b.Identity != "" {
			line += fmt.Sprintf(" over TLS (BackendTLSPolicy, hash %.8s)", b.Identity)
		}
		lines = append(lines, line)
	}
	return lines
}

// describeClients names the denied ranges if they are fewer, because one denied address leaves 32 ranges to admit.
func describeClients(admitted []netip.Prefix) string {
	if denied := model.NewIPAllowList(nil, admitted).Prefixes(); len(denied) > 0 && len(denied) < len(admitted) {
		return fmt.Sprintf("all clients except %v", denied)
	}
	return fmt.Sprintf("only clients in %v", admitted)
}

// Features describes the options that are enabled for a stream, such as "passes TLS through".
func Features(stream *model.Stream) []string {
	var list []string
	for _, f := range []struct {
		on   bool
		text string
	}{
		{stream.Sources != nil, describeClients(stream.Sources)},
		{stream.Listener != "", "on the listener " + string(stream.Listener)},
		{stream.ServerName != "" && len(stream.Certificates) == 0, "passes TLS through"},
		{len(stream.Certificates) > 0, fmt.Sprintf("terminates TLS with the Secrets %v", stream.Certificates)},
		{stream.AcceptProxy, "expects the PROXY protocol"},
		{stream.SendProxy != 0, fmt.Sprintf("sends the PROXY protocol v%d", stream.SendProxy)},
		{stream.Retry, "tries another endpoint if connecting fails"},
		{stream.AccessLog, "logs connections"},
	} {
		if f.on {
			list = append(list, f.text)
		}
	}
	return list
}

// URL names a stream: "tcp://192.0.2.20:5432", and its server name if it has one.
func URL(stream *model.Stream) string {
	return strings.TrimSpace(fmt.Sprintf("%s://%s %s", stream.Transport, stream.Address, string(stream.ServerName)))
}

func describePending(build *compose.Result, lease ipam.Lease) Service {
	service := Service{
		Kind: lease.Owner.Kind, Namespace: lease.Owner.Namespace, Name: lease.Owner.Name, State: Pending, Reason: "it has no ports",
	}
	// An assigned address is served only once it appears in the object's status.
	waitsForStatus := len(lease.Served) == 0 && len(lease.Assigned) > 0
	if waitsForStatus {
		service.Reason = fmt.Sprintf("%s is not in its status yet; that needs status.enabled and the roles of `headgate bootstrap`; "+
			"if another controller removes the address, the Service has the Event StatusConflict", lease.Assigned[0].Address)
		for _, p := range build.Problems {
			if p.Reason == problem.StatusConflict && p.Object.Namespace == service.Namespace && p.Object.Name == service.Name {
				service.Reason = p.Message
			}
		}
		return service
	}
	for _, p := range build.Problems {
		isAboutService := p.Object.Name == service.Name && p.Object.Namespace == service.Namespace && p.Object.Kind == service.Kind
		if isAboutService && !p.Warning {
			service.Reason = p.Message
			if p.Reason == problem.AllocationFailed {
				break
			}
		}
	}
	return service
}

// An address that several load balancers share counts once.
func describePools(build *compose.Result) []Pool {
	usedByPool := map[string]int{}
	counted := map[netip.Addr]bool{}
	for _, lease := range build.Leases {
		for _, a := range lease.Assigned {
			if !counted[a.Address] {
				counted[a.Address] = true
				usedByPool[a.Pool]++
			}
		}
	}
	pools := []Pool{}
	for _, p := range build.Pools {
		pool := Pool{Name: p.Name, Size: p.Size(), Used: usedByPool[p.Name]}
		for _, addresses := range p.Ranges {
			pool.Addresses = append(pool.Addresses, addresses.String())
		}
		pools = append(pools, pool)
	}
	return pools
}

func (l List) FilterByName(name string) List {
	l.Services = slices.DeleteFunc(slices.Clone(l.Services), func(s Service) bool {
		return name != s.Namespace && name != s.FullName()
	})
	return l
}
