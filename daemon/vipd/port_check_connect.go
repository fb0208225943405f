package vipd

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/api/vipclient"
	"headgate/gateway/forward"
	"headgate/internal/realtime"
	"headgate/internal/tcpprobe"
)

// These outcomes explain why a host could not test a port for "headgate doctor". In the texts, "it" is that host. Hosts that run
// another release may send other texts.
const (
	skippedUnknownPort      vipclient.Outcome = "it does not know the port"
	skippedOwnAddress       vipclient.Outcome = "it has the address itself, as after a planned move"
	skippedSourceNotAllowed vipclient.Outcome = "it is outside the source ranges of the service"
	skippedNoPods           vipclient.Outcome = "the service refuses connections for lack of pods"
	skippedNoRoute          vipclient.Outcome = "it has no route to the address"
	skippedBehindRouter     vipclient.Outcome = "it has no address in that network, and got no answer through a router"
	skippedNoSocket         vipclient.Outcome = "it could not open a socket"
)

const (
	// connectTimeout lets the kernel retransmit a lost SYN once, and is shorter than the deadline of the requesting host.
	connectTimeout = 1500 * time.Millisecond
	// batchSize is the maximum number of addresses in a query. It keeps the request and the response below 3 KiB.
	batchSize = 40
)

// handleConnectQuery tests ports on behalf of another host. That host cannot see by itself whether a firewall blocks its ports, so its
// `headgate doctor` asks this host to connect to them. The function connects only to the ports that portCheckTargets derives from this
// host's own configuration and state, so it cannot be used as a port scanner.
func (p *Process) handleConnectQuery(ctx context.Context, request []byte) ([]byte, error) {
	var addresses []netip.AddrPort
	if err := json.Unmarshal(request, &addresses); err != nil || len(addresses) > batchSize {
		return nil, errors.New("the request for a port check is invalid")
	}
	outcomes := connectAll(ctx, addresses, p.portCheckTargets(ctx))
	return json.Marshal(outcomes)
}

func connectAll(
	ctx context.Context, addresses []netip.AddrPort, targets map[netip.AddrPort]portTarget,
) []vipclient.Outcome {
	var localNetworks []netip.Prefix
	// The error is ignored. localNetworks then stays empty, so every virtual IP (VIP) seems to be behind a router, and a failed test of a VIP
	// is reported as skipped.
	own, _ := net.InterfaceAddrs()
	for _, a := range own {
		if network, err := netip.ParsePrefix(a.String()); err == nil {
			localNetworks = append(localNetworks, network)
		}
	}
	outcomes := make([]vipclient.Outcome, len(addresses))
	var running sync.WaitGroup
	for i, address := range addresses {
		running.Go(func() {
			realtime.Yield()
			if target, ok := targets[address]; ok {
				outcomes[i] = target.connect(ctx, localNetworks)
			} else {
				outcomes[i] = skippedUnknownPort
			}
		})
	}
	running.Wait()
	return outcomes
}

func (t portTarget) connect(ctx context.Context, localNetworks []netip.Prefix) vipclient.Outcome {
	if slices.ContainsFunc(localNetworks, func(n netip.Prefix) bool { return n.Addr() == t.Address.Addr() }) {
		return skippedOwnAddress
	}
	// Connecting a UDP socket sends no packet, but reveals whether there is a route and which source address it uses.
	udpSocket, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(t.Address))
	if err != nil {
		return skippedNoRoute
	}
	source, _ := netip.ParseAddrPort(udpSocket.LocalAddr().String())
	_ = udpSocket.Close()                     // nothing was written
	if service := t.service; service != nil { // The kernel has rules for this port, which may refuse the connection on purpose.
		if service.Restricted && !anyContains(service.Sources, source.Addr()) {
			return skippedSourceNotAllowed
		}
		// A forwarded service refuses connections if it has no endpoints (Peers), or if one of its weighted backends (Shares) has none. A Local
		// service is served by a process on the host, so its list of endpoints does not matter.
		hasEmptyBackend := slices.ContainsFunc(service.Shares, func(share forward.Share) bool { return len(share.Peers) == 0 })
		lacksEndpoints := len(service.Peers) == 0 || hasEmptyBackend
		if !service.Local && lacksEndpoints {
			return skippedNoPods
		}
	}
	outcome := dial(ctx, t.Address)
	// A failure to reach a VIP through a router proves nothing about real clients, because routers often do not forward a packet back
	// into the network that it came from.
	isOnVIP := t.Use == vipclient.InProcess || t.Use == vipclient.InKernel
	if outcome.Failed() && isOnVIP && !anyContains(localNetworks, t.Address.Addr()) {
		return skippedBehindRouter
	}
	return outcome
}

func anyContains(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(a) })
}

func dial(ctx context.Context, to netip.AddrPort) vipclient.Outcome {
	dialer := net.Dialer{Timeout: connectTimeout, Control: tcpprobe.Hide}
	conn, err := dialer.DialContext(ctx, "tcp", to.String())
	var timeout net.Error
	switch {
	case err == nil:
		_ = conn.Close() // nothing was written
		return vipclient.Open
	case errors.Is(err, unix.ECONNRESET): // the server accepted the connection and reset it at once
		return vipclient.Open
	case errors.Is(err, unix.ECONNREFUSED):
		return vipclient.Refused
	case errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.EACCES):
		return vipclient.Rejected
	case errors.As(err, &timeout) && timeout.Timeout():
		return vipclient.Silent
	}
	return skippedNoSocket
}
