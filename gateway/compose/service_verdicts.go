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
	for _, s := range r.Model.Streams {
		addresses := r.sharedAddresses(s, vips)
		for _, b := range s.AllBackends() {
			streamAddresses[b.Upstream] = append(streamAddresses[b.Upstream], addresses...)
		}
	}
	paths := make([]reach.ServicePath, 0, r.Backends.Len())
	for b := range r.Backends.All() {
		// Skip backends in other clusters, backends that TCP cannot probe, and upstreams that have standby endpoints in reserve.
		if b.Cluster != "" || !b.ProbesByTCP() || r.Model.UpstreamNamed(b.Upstream).Reserve {
			continue
		}
		addresses, usedByStream := streamAddresses[b.Upstream]
		// An upstream without a stream is used by nginx, which connects from the host's own address.
		if !usedByStream {
			paths = append(paths, reach.ServicePath{Backend: b})
		}
		slices.SortFunc(addresses, netip.Addr.Compare)
		for _, vip := range slices.Compact(addresses) {
			paths = append(paths, reach.ServicePath{Backend: b, VIP: vip})
		}
	}
	return paths
}

// forwardedAddresses returns the VIPs or service addresses whose connections the kernel forwards for a TCP or UDP stream. The zero
// address stands for connections from the host's own address. The result is empty with direct server return (r.Direct), where pods see
// the client IP. For example, a stream on 0.0.0.0:53 yields the zero address and every IPv4 VIP.
func (r *Result) sharedAddresses(s *model.Stream, vips []netip.Addr) []netip.Addr {
	if r.Direct.Serves(forward.KeyOf(s)) {
		return nil
	}
	address := s.Address.Addr()
	addresses := []netip.Addr{{}} // The zero address stands for the host's own address.
	// Find out whether the address was assigned from an address pool.
	_, isFromPool := slices.BinarySearchFunc(r.Model.ServiceAddresses, address, func(a model.ServiceAddress, b netip.Addr) int {
		return a.Address.Compare(b)
	})
	switch {
	case !s.InKernel(), r.Direct.Masquerades(forward.KeyOf(s)):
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
func (r *Result) WithServiceVerdicts(failing []reach.ServiceVerdict, s *snapshot.Snapshot) *Result {
	if len(failing) == 0 {
		return r
	}
	kind, _ := snapshot.KindNamed("Service")
	var problems []problem.Problem
	for _, v := range failing {
		backend := r.Backends.Find(reach.BackendKey(v.Upstream, "")) // "" is the primary cluster. Other clusters are not probed.
		if backend == nil {
			continue
		}
		service := kind.Find(s, backend.Service)
		if service == nil {
			continue
		}
		object := problem.ObjectOf(kind.Name, service.Metadata())
		if v.State == reach.ServiceBlocked {
			problems = append(problems, problem.New(object, "", problem.PodsBlocked, v.Advice))
		} else {
			problems = append(problems, problem.New(object, "", problem.PodsSilent, v.Advice).AsWarning())
		}
	}
	next := r.WithProblems(problems)
	next.FailingServices = failing
	return next
}

// AdviceIfBlocked returns advice for the operator if a NetworkPolicy or firewall blocks connections from the stream to the upstream.
// Otherwise it returns "".
func (r *Result) AdviceIfBlocked(s *model.Stream, upstream model.UpstreamID) string {
	// Each probe result names the VIP whose traffic it stands for. That is the stream's address if the kernel forwards from one specific
	// address without masquerading. Otherwise it is zero, which stands for the host's own address.
	var vip netip.Addr
	if s.InKernel() && !s.Address.Addr().IsUnspecified() && !r.Direct.Masquerades(forward.KeyOf(s)) {
		vip = s.Address.Addr()
	}
	for _, v := range r.FailingServices {
		if v.Upstream == upstream && v.VIP == vip && v.State == reach.ServiceBlocked {
			return v.Advice
		}
	}
	return ""
}
