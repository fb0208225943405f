package resources

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"headgate/gateway/model"
	"headgate/internal/process"
	"headgate/internal/tick"
	"headgate/sync/nginx/luapush"
)

const (
	scanInterval = 20 * time.Second
	// scanPauseFactor limits scans to 1 % of a core, even on a host with a million sockets.
	scanPauseFactor = 100
	portRangeSysctl = "net/ipv4/ip_local_port_range" // it also applies to IPv6
)

// busiestEndpoint is the backend address to which this host has the most connections. Linux can reuse a source port for different
// destinations, so source ports run out first for this endpoint.
type busiestEndpoint struct {
	upstream model.UpstreamID
	ports    int64 // the number of source ports in use
}

func (s *sample) sourcePorts() map[string]luapush.Usage {
	portRange := readSysctl(s.proc, portRangeSysctl)
	firstPort, lastPort := portRange[0], portRange[1]
	if lastPort == 0 {
		return nil
	}
	usage := luapush.Usage{Used: s.busiest.ports, Limit: lastPort - firstPort + 1}
	upstream := string(s.busiest.upstream)
	if s.proxy.NoSourcePort != "" { // nginx has run out of ports for this upstream, even if the last scan missed the peak
		upstream = s.proxy.NoSourcePort
		usage.Used = usage.Limit
		usage.Refused = true
	}
	if upstream != "" {
		usage.Users = map[string]int64{serviceOf(model.UpstreamID(upstream)): usage.Used}
	}
	return map[string]luapush.Usage{"busiest-endpoint": usage}
}

func (m *monitor) scanSockets(ctx context.Context) error {
	var earliestNextScan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(scanInterval):
		}
		start := time.Now()
		lastBuild := m.host.LoopStatus().Result
		if lastBuild != nil && start.After(earliestNextScan) {
			busiest := findBusiestEndpoint(ctx, procDir, lastBuild.Model.Upstreams.Slice())
			m.busiest.Store(&busiest)
			conntrackUsers := m.scanConntrack(ctx, lastBuild.Model)
			m.conntrackUsers.Store(&conntrackUsers)
			earliestNextScan = start.Add(scanPauseFactor * time.Since(start))
		}
	}
}

func (m *monitor) scanConntrack(ctx context.Context, served *model.Model) map[string]int64 {
	if !isAtLeastHalfFull(conntrackUsage(procDir)) {
		return nil
	}
	requestCtx, cancel := context.WithTimeout(ctx, sampleInterval)
	defer cancel()
	forwarded, _ := m.host.ForwardingStats(requestCtx)
	return findConntrackUsers(ctx, procDir, served, forwarded)
}

func findBusiestEndpoint(ctx context.Context, proc string, upstreams []*model.Upstream) (busiest busiestEndpoint) {
	portRange := readSysctl(proc, portRangeSysctl)
	firstPort, lastPort := portRange[0], portRange[1]
	const reuseAlways, reuseOnLoopback = 1, 2 // values of tcp_tw_reuse, which lets the kernel reuse ports in TIME_WAIT
	reuseSetting := readSysctl(proc, "net/ipv4/tcp_tw_reuse")[0]
	portsByRemote := map[netip.AddrPort]int64{}
	countSocket := func(local, remote netip.AddrPort, state string) {
		if state == process.TCPTimeWait {
			reusedLocally := reuseSetting == reuseOnLoopback && remote.Addr().IsLoopback()
			if reuseSetting == reuseAlways || reusedLocally {
				return // the kernel can reuse this port, so it is not tied up
			}
		}
		if port := int64(local.Port()); port >= firstPort && port <= lastPort {
			portsByRemote[remote]++
		}
	}
	eachSocket(ctx, filepath.Join(proc, "net/tcp"), countSocket)
	eachSocket(ctx, filepath.Join(proc, "net/tcp6"), countSocket)
	for _, upstream := range upstreams {
		for _, peer := range upstream.Peers {
			if portsByRemote[peer.Address] > busiest.ports {
				busiest = busiestEndpoint{upstream: upstream.ID, ports: portsByRemote[peer.Address]}
			}
		}
	}
	return busiest
}

func eachSocket(ctx context.Context, path string, visit func(local, remote netip.AddrPort, state string)) {
	file, err := os.Open(path)
	if err != nil {
		return // for example, IPv6 is turned off
	}
	defer file.Close()
	unmap := func(a netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()) }
	for socket := range process.ScanSockets(file) {
		if ctx.Err() != nil {
			return
		}
		visit(unmap(socket.Local), unmap(socket.Remote), socket.State)
	}
}
