package clusters

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"headgate/component"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/sync/backend/connections"
	"headgate/sync/nginx/luapush"
)

func (m *Manager) localDrainStatus(ctx context.Context, name string) HostDrain {
	status := HostDrain{Name: m.host.Name}
	applied, cluster := m.servedCluster(name)
	if cluster == nil {
		status.Error = fmt.Sprintf("it has not applied a configuration with cluster %s: see `headgate status` on that host", name)
		return status
	}
	// Counting is pointless while the cluster still gets new traffic, or is the only one that can serve some Service.
	status.Error = cmp.Or(whyNeverDrains(applied.Result, cluster), whyStillNeeded(applied, cluster))
	if status.Error != "" {
		return status
	}
	addresses := backendAddresses(applied, cluster)
	err := m.countSockets(ctx, &status, applied.Result.Model, name, addresses)
	// Some TCP and UDP Services are forwarded by the kernel. Their connections have no sockets, so read the kernel's counters.
	if err == nil && slices.ContainsFunc(applied.Result.Model.Streams, (*model.Stream).KernelCanForward) {
		var counters map[forward.Key]forward.Stats
		counters, err = m.host.ForwardingStats(ctx)
		if err == nil {
			status.countKernelFlows(applied.Result.Model, counters, addresses)
		}
	}
	if err != nil {
		status.Error = err.Error()
	}
	return status
}

// Pods that are no longer ready are included, because they keep their connections.
func backendAddresses(applied *component.Sync, cluster *snapshot.Cluster) map[netip.AddrPort]bool {
	addresses := map[netip.AddrPort]bool{}
	add := func(ips []netip.Addr, port uint16) {
		for _, ip := range ips {
			addresses[netip.AddrPortFrom(ip.Unmap(), port)] = true
		}
	}
	usedServices := map[snapshot.Key]bool{}
	// Port 0 is no real NodePort. The kernel's counters report flows with direct server return under the node's IP and port 0.
	nodePorts := map[uint16]bool{0: true}
	for b := range applied.Result.Backends.All() {
		if b.Cluster == cluster.Qualifier() {
			usedServices[b.Service] = true
			nodePorts[b.NodePort] = true
		}
	}
	objects := cmp.Or(cluster.Objects, applied.Objects) // cluster.Objects is nil for the home cluster, whose objects are applied.Objects
	for slice := range objects.EndpointSlices.All() {
		if !usedServices[slice.Service] {
			continue
		}
		for _, endpoint := range slice.Endpoints {
			for _, port := range slice.Ports {
				add(endpoint.Addresses, port.Number)
			}
		}
	}
	for _, node := range objects.Nodes {
		for port := range nodePorts {
			add(node.InternalIPs, port)
			add(node.ExternalIPs, port)
		}
	}
	// Finally, correct the result for overlapping pod networks. If two clusters have a pod at 10.244.1.7:8080, connections to that address
	// reach only one of them. A peer counts for this cluster if any upstream assigns it to this cluster.
	inThisCluster := map[netip.AddrPort]bool{}
	for u := range applied.Result.Model.Upstreams.All() {
		for _, p := range u.Peers {
			inThisCluster[p.Address] = inThisCluster[p.Address] || u.ClusterOf(p) == cluster.Name
			addresses[p.Address] = inThisCluster[p.Address]
		}
	}
	return addresses
}

// The sockets belong to nginx and to the TCP and UDP proxy.
func (m *Manager) countSockets(
	ctx context.Context, status *HostDrain, served *model.Model, clusterName string, addresses map[netip.AddrPort]bool,
) error {
	activity, err := m.host.Proxy.ClusterActivity(ctx, clusterName)
	if err != nil {
		return fmt.Errorf("ask the proxy: %w", err)
	}
	status.LastRequest = activity.LastRequest
	status.LastSession = activity.LastSession
	transports := []model.Transport{model.TCP}
	// UDP sockets matter only if the proxy process, and not the kernel, forwards some UDP port.
	if slices.ContainsFunc(served.Streams, func(s *model.Stream) bool { return s.Transport == model.UDP && !s.KernelCanForward() }) {
		transports = append(transports, model.UDP)
	}
	// A socket is busy unless nginx reports it as an idle keepalive connection.
	for _, transport := range transports {
		open, err := connections.OfOtherProcesses(transport, func(remote netip.AddrPort) bool { return addresses[remote] })
		if err != nil {
			return err
		}
		for _, c := range open {
			isIdle := transport != model.UDP && activity.Idle[luapush.Connection{LocalPort: c.LocalPort, Remote: c.Remote}]
			if isIdle {
				status.IdleConnections++
			} else {
				status.Connections++
			}
		}
	}
	return nil
}

func (h *HostDrain) countKernelFlows(served *model.Model, counters map[forward.Key]forward.Stats, addresses map[netip.AddrPort]bool) {
	for _, s := range served.Streams {
		stats := counters[forward.KeyOf(s)]
		for peer, active := range stats.ActiveByPeer {
			if addresses[peer] {
				h.KernelConnections += active
				h.KernelServices = append(h.KernelServices, fmt.Sprintf("%s/%s (%s)", s.Namespace, s.Name, s.Transport))
			}
		}
	}
	slices.Sort(h.KernelServices)
	h.KernelServices = slices.Compact(h.KernelServices)
}
