package resources

import (
	"context"
	"net/netip"
	"path/filepath"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/sync/nginx/luapush"
)

// isAtLeastHalfFull reports whether a resource is full enough to justify the costly search for its largest users, such as a Service or a
// client IP.
func isAtLeastHalfFull(usage luapush.Usage) bool {
	return usage.Limit > 0 && usage.Used >= usage.Limit/2
}

func largest(amounts map[string]int64) (name string, amount int64) {
	for candidate, n := range amounts {
		winsTie := n == amount && candidate < name
		if n > amount || winsTie {
			name = candidate
			amount = n
		}
	}
	return name, amount
}

func serviceOf(upstream model.UpstreamID) string { return "Service " + upstream.Service() }

// findConntrackUsers estimates which Service and which client IP have the most conntrack entries. The daemon has no permission to read the
// conntrack table. So it counts the host's TCP sockets, including those in TIME_WAIT, and adds the connections that the kernel forwards,
// which have no socket.
func findConntrackUsers(ctx context.Context, proc string, m *model.Model, forwarded map[forward.Key]forward.Stats) map[string]int64 {
	serviceByAddress := map[netip.AddrPort]string{}
	for upstream := range m.Upstreams.All() {
		for _, peer := range upstream.Peers {
			serviceByAddress[peer.Address] = serviceOf(upstream.ID)
		}
	}
	entriesByService := map[string]int64{}
	entriesByClient := map[string]int64{}
	portRange := readSysctl(proc, portRangeSysctl)
	firstEphemeral, lastEphemeral := portRange[0], portRange[1]
	countSocket := func(local, remote netip.AddrPort, _ string) {
		outgoing := int64(local.Port()) >= firstEphemeral && int64(local.Port()) <= lastEphemeral
		if service, found := serviceByAddress[remote]; found {
			entriesByService[service]++
		} else if !outgoing && remote.Port() != 0 { // an incoming connection; a listening socket has the remote port 0
			entriesByClient["client "+remote.Addr().String()]++
		}
	}
	eachSocket(ctx, filepath.Join(proc, "net/tcp"), countSocket)
	eachSocket(ctx, filepath.Join(proc, "net/tcp6"), countSocket)
	for _, stream := range m.Streams {
		if stream.KernelCanForward() {
			name := stream.Kind + " " + stream.Namespace + "/" + stream.Name
			entriesByService[name] += int64(forwarded[forward.KeyOf(stream)].Active)
		}
	}

	users := map[string]int64{}
	negligible := conntrackUsage(proc).Used / 20
	for _, amounts := range []map[string]int64{entriesByService, entriesByClient} {
		if name, amount := largest(amounts); amount > negligible {
			users[name] = amount
		}
	}
	return users
}

// The user's amount is given as 0, because its size in bytes is not known.
func (s *sample) sharedDicts() map[string]luapush.Usage {
	usages := map[string]luapush.Usage{}
	type namespaceCounter func(*model.Model) map[string]int64
	counterByDict := map[string]namespaceCounter{"peers": endpointsByNamespace, "metrics": routesByNamespace}
	for dict, count := range counterByDict {
		usage := s.proxy.Usage["shared-dict"][dict]
		if s.model == nil || !isAtLeastHalfFull(usage) {
			continue
		}
		if namespace, _ := largest(count(s.model)); namespace != "" {
			usage.Users = map[string]int64{"namespace " + namespace: 0}
			usages[dict] = usage
		}
	}
	return usages
}

func endpointsByNamespace(m *model.Model) map[string]int64 {
	counts := map[string]int64{}
	for upstream := range m.Upstreams.All() {
		counts[upstream.ID.Namespace()] += int64(len(upstream.Peers))
	}
	return counts
}

func routesByNamespace(m *model.Model) map[string]int64 {
	counts := map[string]int64{}
	for _, host := range m.Hosts {
		for _, route := range host.Routes {
			counts[route.Source.Namespace]++
		}
	}
	return counts
}
