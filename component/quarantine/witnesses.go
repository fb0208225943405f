package quarantine

import (
	"context"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"

	"headgate/gateway/reach"
	"headgate/group/gossip"
	"headgate/sync/backend/hostnet"
	"headgate/sync/backend/nodeprobe"
)

const discardPort, httpsPort = 9, 443

// witnesses returns ports of other machines, whose response shows that this host's own network works. Besides the routers and the
// partners, they include the API servers in use, for a single host without a default route.
func (g *Guard) witnesses(ctx context.Context) (list []netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, router := range hostnet.Routers() {
		list = append(list, netip.AddrPortFrom(router, discardPort))
	}
	group := g.host.CurrentConfig().Gossip
	for _, member := range group.Peers {
		list = append(list, resolve(ctx, member, group.Listen.Port())...)
	}
	clusters, _ := g.daemon.Clusters()
	for _, cluster := range clusters {
		if server, err := url.Parse(cluster.Watch.Health().Server); err == nil {
			list = append(list, resolve(ctx, server.Host, httpsPort)...)
		}
	}
	return slices.DeleteFunc(list, func(a netip.AddrPort) bool { return hostnet.IsLocal(a.Addr()) })
}

func resolve(ctx context.Context, address string, defaultPort uint16) (list []netip.AddrPort) {
	host, port, err := gossip.PeerAddress(address, defaultPort)
	if err != nil {
		return nil
	}
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // A name without an address is no witness.
	for _, ip := range ips {
		list = append(list, netip.AddrPortFrom(ip.Unmap(), port))
	}
	return list
}

// anyResponds counts only TCP segments as responses, because an ICMP error may come from this host's own kernel.
func anyResponds(ctx context.Context, targets []netip.AddrPort) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var responded atomic.Bool
	var probes sync.WaitGroup
	for _, target := range targets {
		probes.Go(func() {
			if outcome, _ := nodeprobe.Probe(ctx, target, probeTimeout); outcome == reach.ProbeConnected || outcome == reach.ProbeReset {
				responded.Store(true)
				cancel()
			}
		})
	}
	probes.Wait()
	return responded.Load()
}
