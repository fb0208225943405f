package compose

import (
	"net/netip"
	"slices"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// ServicePaths lists the network paths that the daemon probes to find Services that a NetworkPolicy or firewall blocks. A Service can
// have several paths with different source addresses, for example one from nginx and one from a load balancer that the kernel
// forwards. vips are the configured virtual IP addresses.
func (r *Result) ServicePaths(vips []netip.Addr) []reach.ServicePath {
	// Collect, for each upstream, the addresses through which TCP and UDP streams reach it.
	streamAddresses := map[model.UpstreamID][]netip.Addr{}
	for _, stream := range r.Model.Streams {
		addresses := r.forwardedAddresses(stream, vips)
		for _, b := range stream.AllBackends() {
			streamAddresses[b.Upstream] = append(streamAddresses[b.Upstream], addresses...)
		}
	}
	paths := make([]reach.ServicePath, 0, r.Backends.Len())
	for backend := range r.Backends.All() {
		// Skip backends in other clusters, backends that TCP cannot probe, and upstreams that have standby endpoints in reserve.
		if backend.Cluster != "" || !backend.ProbesByTCP() || r.Model.UpstreamNamed(backend.Upstream).Reserve {
			continue
		}
		addresses, usedByStream := streamAddresses[backend.Upstream]
		// An upstream without a stream is used by nginx, which connects from the host's own address.
		if !usedByStream {
			paths = append(paths, reach.ServicePath{Backend: backend})
		}
		slices.SortFunc(addresses, netip.Addr.Compare)
		for _, vip := range slices.Compact(addresses) {
			paths = append(paths, reach.ServicePath{Backend: backend, VIP: vip})
		}
	}
	return paths
}

// forwardedAddresses returns the VIPs or service addresses whose connections the kernel forwards for a TCP or UDP stream. The zero
// address stands for connections from the host's own address. The result is empty with direct server return (r.Direct), where pods see
// the client IP. For example, a stream on 0.0.0.0:53 yields the zero address and every IPv4 VIP.
func (r *Result) forwardedAddresses(stream *model.Stream, vips []netip.Addr) []netip.Addr {
	if r.Direct.Serves(forward.KeyOf(stream)) {
		return nil
	}
	address := stream.Address.Addr()
	var hostsOwnAddress netip.Addr
	addresses := []netip.Addr{hostsOwnAddress}
	// Find out whether the address was assigned from an address pool.
	_, isFromPool := slices.BinarySearchFunc(r.Model.ServiceAddresses, address, func(a model.ServiceAddress, b netip.Addr) int {
		return a.Address.Compare(b)
	})
	switch {
	case !stream.InKernel(), r.Direct.Masquerades(forward.KeyOf(stream)):
		return addresses // A process proxies the stream, or the kernel rewrites its source to the host's own address.
	case isFromPool || slices.Contains(vips, address):
		return []netip.Addr{address}
	case address.IsUnspecified(): // The stream listens on all addresses, including each VIP of its IP family.
		for _, vip := range vips {
			if vip.Is4() == address.Is4() {
				addresses = append(addresses, vip)
			}
		}
	}
	return addresses
}

// WithServiceVerdicts returns a copy of the result with a problem for each Service whose probes fail. The problem is only a warning if
// the pods do not respond but are not known to be blocked.
func (r *Result) WithServiceVerdicts(failing []reach.ServiceVerdict, objects *snapshot.Snapshot) *Result {
	if len(failing) == 0 {
		return r
	}
	kind, _ := snapshot.KindNamed("Service")
	const noField = "" // The problems are about the Service as a whole.
	var problems []problem.Problem
	for _, verdict := range failing {
		backend := r.Backends.Find(reach.BackendKey(verdict.Upstream, "")) // "" is the primary cluster. Other clusters are not probed.
		if backend == nil {
			continue
		}
		service := kind.Find(objects, backend.Service)
		if service == nil {
			continue
		}
		object := problem.ObjectOf(kind.Name, service.Metadata())
		if verdict.State == reach.ServiceBlocked {
			problems = append(problems, problem.New(object, noField, problem.PodsBlocked, verdict.Advice))
		} else {
			problems = append(problems, problem.New(object, noField, problem.PodsSilent, verdict.Advice).AsWarning())
		}
	}
	next := r.WithProblems(problems)
	next.FailingServices = failing
	return next
}

// AdviceIfBlocked returns advice for the operator if a NetworkPolicy or firewall blocks connections from the stream to the upstream.
// Otherwise it returns "".
func (r *Result) AdviceIfBlocked(stream *model.Stream, upstream model.UpstreamID) string {
	// Each probe result names the VIP whose traffic it stands for. That is the stream's address if the kernel forwards from one specific
	// address without masquerading. Otherwise it is zero, which stands for the host's own address.
	var vip netip.Addr
	if stream.InKernel() && !stream.Address.Addr().IsUnspecified() && !r.Direct.Masquerades(forward.KeyOf(stream)) {
		vip = stream.Address.Addr()
	}
	for _, verdict := range r.FailingServices {
		if verdict.Upstream == upstream && verdict.VIP == vip && verdict.State == reach.ServiceBlocked {
			return verdict.Advice
		}
	}
	return ""
}
