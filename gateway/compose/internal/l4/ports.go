package l4

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file decides where a stream (a forwarded TCP or UDP port) listens, whether that port is free, and whether it fits the quota of its
// namespace. Older objects come first, so they win conflicts.
//
// The kernel forwards most streams, without a socket. A stream with a feature such as the PROXY protocol is served by the "stream process",
// headgate's TCP proxy.
//
// The edge hosts share two kinds of virtual IP addresses. A "VIP" is listed in headgate.yaml, and a "pool address" is allocated from an
// address pool. A listener or stream on 0.0.0.0 also occupies its port on all VIPs, but not on pool addresses.

func (s *streamBuild) addressesOf(entry *core.Entry, requested *claim.Stream) []netip.AddrPort {
	var addresses []netip.Addr
	switch requested.On {
	case claim.OnHTTPS:
		return s.httpsListeners(requested.Class)
	case claim.OnAllocated:
		addresses = append(ipam.IPsOf(s.addressesByOwner[entry.Served.Key()]), s.placement.AddressesOnHosts[entry.Served.Key()]...)
	case claim.OnListeners:
		addresses = s.listenerAddresses(entry, requested)
	case claim.OnGateway: // Nothing to do: addRouteStreams gives a Gateway API route the addresses of its listener.
	}
	var all []netip.AddrPort
	for _, a := range addresses {
		all = append(all, netip.AddrPortFrom(a, requested.Port))
	}
	return all
}

// If class is "", the result has the listeners whose address is not dedicated to any class.
func (s *streamBuild) listenersOf(class model.ClassName) []model.Listener {
	classes := s.Options.Settings.Classes
	if class != "" {
		return core.SortedListeners(classes.Named(class).Listeners(s.Options.Listeners))
	}
	isDedicatedToAClass := func(l model.Listener) bool { return classes.At(l.Address.Addr()) != "" }
	return slices.DeleteFunc(slices.Clone(s.Options.Listeners), isDedicatedToAClass)
}

func (s *streamBuild) httpsListeners(class model.ClassName) []netip.AddrPort {
	var all []netip.AddrPort
	for _, l := range s.listenersOf(class) {
		if l.Scheme == model.HTTPS {
			all = append(all, l.Address)
		}
	}
	return all
}

// listenerAddresses returns the addresses for an entry of the tcp-services or udp-services ConfigMap. Normally these are the addresses of
// the proxy's listeners. If the edge hosts need the port themselves (Options.HostPorts), it returns only the VIPs. So forwarding port 22,
// for example, cannot lock the administrator out.
func (s *streamBuild) listenerAddresses(entry *core.Entry, requested *claim.Stream) []netip.Addr {
	var addresses []netip.Addr
	for _, l := range s.listenersOf(requested.Class) {
		addresses = collection.AppendUnlessLast(addresses, l.Address.Addr())
	}
	at := slices.IndexFunc(s.Options.HostPorts, func(p core.HostPort) bool { return p.Port == requested.Port })
	if at < 0 {
		return addresses
	}
	reservedPort := s.Options.HostPorts[at]
	var vips []netip.Addr
	isFreeOnVIPs := !reservedPort.OnVIPs
	if isFreeOnVIPs {
		for _, vip := range s.Options.VIPs {
			if slices.ContainsFunc(addresses, func(a netip.Addr) bool { return placement.Overlapping(a, vip) }) {
				vips = append(vips, vip)
			}
		}
	}
	if len(vips) == 0 {
		advice := "write another port"
		if isFreeOnVIPs {
			advice = "add one to vip.addresses, so that clients keep their port, or " + advice
		}
		s.report(entry, requested, problem.PortConflict, "the edge hosts need port %d themselves (%s), and there is no VIP to serve it on; %s",
			requested.Port, reservedPort.Setting, advice)
	}
	return vips
}

func (s *streamBuild) portIsFree(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	return (!s.isOnHosts(entry) || s.isFreeOfHostPorts(entry, requested, stream)) &&
		s.isFreeOfOlderStreams(entry, requested, stream) &&
		s.isFreeOfGatewayListeners(entry, requested, stream) &&
		s.isFreeOfHTTPListeners(entry, requested, stream)
}

func (s *streamBuild) isOnPoolAddress(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	return requested.On == claim.OnAllocated && !s.isOnHosts(entry) && !slices.Contains(s.Options.VIPs, stream.Address.Addr())
}

func (s *streamBuild) olderStreamOnPort(entry *core.Entry, requested *claim.Stream, stream *model.Stream) *model.Stream {
	key := keyOfStream(stream)
	if older := s.byKey[key]; older != nil {
		return older
	}
	key.address = wildcardOf(stream.Address)
	// An older Service on the hosts' addresses has the port even if this host cannot serve it. A Service does not conflict with itself
	// if the host has several addresses.
	if older := s.winnersOnHosts[key]; older != nil && (s.isOnHosts(entry) || stream.Address == key.address) {
		if older.Kind != stream.Kind || older.Namespace != stream.Namespace || older.Name != stream.Name {
			return older
		}
	}
	// A new stream on an address of the hosts also conflicts with an older stream on 0.0.0.0 or ::.
	isServiceOffPools := requested.On == claim.OnAllocated && !s.isOnPoolAddress(entry, requested, stream)
	isConfigMapEntryOnVIP := requested.On == claim.OnListeners && requested.Class != "" // A class's dedicated addresses are always VIPs.
	if !isServiceOffPools && !isConfigMapEntryOnVIP {
		return nil
	}
	return s.byKey[key]
}

func (s *streamBuild) isFreeOfOlderStreams(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	owner := s.olderStreamOnPort(entry, requested, stream)
	if owner == nil {
		return true
	}
	reason := problem.PortConflict
	subject := fmt.Sprintf("%s://%s", stream.Transport, stream.Address)
	if stream.ServerName != "" { // TLS streams share a port, and conflict only if they have the same server name.
		reason = problem.HostConflict
		subject = fmt.Sprintf("TLS for host %q", stream.ServerName)
	}
	s.report(entry, requested, reason, "%s belongs to %s", subject,
		s.metaOf(owner).DescribeAsOwner(owner.Kind, ", the oldest that names it; write another, or remove one of the two"))
	return false
}

func (s *streamBuild) metaOf(stream *model.Stream) *snapshot.Meta {
	key := snapshot.Key{Namespace: stream.Namespace, Name: stream.Name}
	if entry := s.Inputs.Entries[claim.Key{Kind: stream.Kind, Key: key}]; entry != nil && entry.Parsed != nil {
		return entry.Parsed.Meta
	}
	return &snapshot.Meta{Key: key}
}

func (s *streamBuild) isFreeOfGatewayListeners(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	isServiceOrConfigMapEntry := requested.On == claim.OnAllocated || requested.On == claim.OnListeners
	if !isServiceOrConfigMapEntry {
		return true
	}
	// Listeners on 0.0.0.0 and :: do not cover pool addresses, so the search must know whether the stream is on a pool address.
	owner := s.placement.Gateways.Slots.DescribeListenerAt(stream, s.isOnPoolAddress(entry, requested, stream))
	if owner == "" {
		return true
	}
	s.report(entry, requested, problem.PortConflict, "port %d/%s belongs to %s; write another port",
		requested.Port, requested.Transport, owner)
	return false
}

func (s *streamBuild) isFreeOfHTTPListeners(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	if requested.On == claim.OnHTTPS {
		return true // TLS passthrough shares the HTTPS port by design.
	}
	onPoolAddress := s.isOnPoolAddress(entry, requested, stream)
	if onPoolAddress && stream.KernelCanForward() {
		return true // The kernel takes these packets before any listener sees them.
	}
	for _, l := range s.Options.Listeners {
		if l.Address.Port() != requested.Port || !placement.Overlapping(l.Address.Addr(), stream.Address.Addr()) {
			continue
		}
		if requested.Transport == model.UDP && !l.HTTP3 { // A listener uses UDP only for HTTP/3.
			continue
		}
		advice := "write another port"
		// On a pool address, the conflict exists only because the stream needs the stream process, so there are more ways to resolve it.
		if onPoolAddress {
			advice += ", do without PROXY protocol, retries and access log, or have the administrator name single addresses in " +
				"listeners." + string(l.Scheme)
		}
		s.report(entry, requested, problem.PortConflict, "the gateway serves %s on port %d/%s; %s",
			l.Scheme, requested.Port, requested.Transport, advice)
		return false
	}
	return true
}

// These are the quotas of one namespace.
const (
	maxStreams      = 8192  // A port that listens on two addresses counts as two streams.
	maxSockets      = 256   // the listening sockets of the stream process
	maxSourceRanges = 65536 // the allowed ranges of client IPs, summed over all streams
	maxServerNames  = 65536 // the hostnames of TLSRoutes, summed over all streams
	// The kernel needs more table slots to split a stream among several backends, so such a stream counts as this many streams.
	multiBackendCost = 8
)

type streamUsage struct{ streams, sockets, sourceRanges, serverNames int }

func (s *streamBuild) chargeQuota(entry *core.Entry, stream *model.Stream) bool {
	usageWithStream := s.usageByNamespace[stream.Namespace]
	if len(stream.Backends) > 1 {
		usageWithStream.streams += multiBackendCost
	} else {
		usageWithStream.streams++
	}
	usageWithStream.serverNames += len(stream.ServerNames)
	usageWithStream.sourceRanges += len(stream.Sources)
	// The stream process opens a listening socket for each stream that the kernel cannot forward. TLS streams need none of their own, because
	// they share a port, and are told apart by SNI.
	isTLSStream := stream.ServerName != ""
	if !stream.KernelCanForward() && !isTLSStream {
		usageWithStream.sockets++
	}
	portsFit := usageWithStream.streams <= maxStreams && usageWithStream.sockets <= maxSockets
	listsFit := usageWithStream.sourceRanges <= maxSourceRanges && usageWithStream.serverNames <= maxServerNames
	if portsFit && listsFit {
		s.usageByNamespace[stream.Namespace] = usageWithStream
		return true
	}
	s.entryOverQuota = entry // The callers check this field, and skip the object's remaining ports.
	routeLimits := ""
	if stream.Listener != "" {
		routeLimits = fmt.Sprintf(", and %d hostnames of TLSRoutes; a port with several backends counts as %d", maxServerNames, multiBackendCost)
	}
	s.problems = append(s.problems, entry.Served.Problem(entry.Served.Object.RulesField(), problem.TooManyPorts, fmt.Sprintf(
		"not all ports are served: a namespace may have %d ports, %d of them with PROXY protocol, retries or access log, and %d source ranges "+
			"over all ports%s; write fewer", maxStreams, maxSockets, maxSourceRanges, routeLimits)))
	return false
}
