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
)

// Why a host does not try. Others may come from other releases.
const (
	unknownPort vipclient.Outcome = "it does not know the port"
	hasAddress  vipclient.Outcome = "it has the address itself, as after a planned move"
	notAdmitted vipclient.Outcome = "it is outside the source ranges of the service"
	noPods      vipclient.Outcome = "the service refuses connections for lack of pods"
	noRoute     vipclient.Outcome = "it has no route to the address"
	behindRoute vipclient.Outcome = "it has no address in that network, and got no answer through a router"
	noSocket    vipclient.Outcome = "it could not open a socket"
)

const (
	// connectTimeout lets the kernel repeat a lost SYN once, and is below the deadline of the host that asks.
	connectTimeout = 1500 * time.Millisecond
	// batchSize keeps a question and its answer below 3 KiB.
	batchSize = 40
)

// answerConnect tries the ports that another host asks for, as far as they are targets of this host.
func (p *Process) answerConnect(ctx context.Context, question []byte) ([]byte, error) {
	var addresses []netip.AddrPort
	if json.Unmarshal(question, &addresses) != nil || len(addresses) > batchSize {
		return nil, errors.New("it does not understand the question")
	}
	return json.Marshal(connectAll(ctx, addresses, p.targets(ctx), p.throttle.yield))
}

// connectAll connects to all at once, sends nothing, and closes the connections.
func connectAll(ctx context.Context, addresses []netip.AddrPort, known map[netip.AddrPort]target, throttle func()) []vipclient.Outcome {
	var networks []netip.Prefix
	own, _ := net.InterfaceAddrs() // without them, no shared address counts as closed
	for _, a := range own {
		if network, err := netip.ParsePrefix(a.String()); err == nil {
			networks = append(networks, network)
		}
	}
	outcomes := make([]vipclient.Outcome, len(addresses))
	var running sync.WaitGroup
	for i, at := range addresses {
		running.Go(func() {
			throttle()
			if target, is := known[at]; is {
				outcomes[i] = target.connect(ctx, networks)
			} else {
				outcomes[i] = unknownPort
			}
		})
	}
	running.Wait()
	return outcomes
}

func (t target) connect(ctx context.Context, networks []netip.Prefix) vipclient.Outcome {
	if slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Addr() == t.Address.Addr() }) {
		return hasAddress
	}
	route, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(t.Address)) // it sends nothing
	if err != nil {
		return noRoute
	}
	source, _ := netip.ParseAddrPort(route.LocalAddr().String())
	_ = route.Close() // nothing was written
	if s := t.service; s != nil {
		if s.Restricted && !anyContains(s.Sources, source.Addr()) {
			return notAdmitted
		}
		if !s.Local && (len(s.Peers) == 0 || slices.ContainsFunc(s.Shares, func(share forward.Share) bool { return len(share.Peers) == 0 })) {
			return noPods
		}
	}
	outcome := dial(ctx, t.Address)
	// Routers often do not lead back into the network that a packet came from, which says nothing about clients.
	if outcome.Closed() && (t.Use == vipclient.InProcess || t.Use == vipclient.InKernel) && !anyContains(networks, t.Address.Addr()) {
		return behindRoute
	}
	return outcome
}

func anyContains(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(a) })
}

func dial(ctx context.Context, to netip.AddrPort) vipclient.Outcome {
	dialer := net.Dialer{Timeout: connectTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", to.String())
	var timeout net.Error
	switch {
	case err == nil:
		_ = conn.Close() // nothing was written
		return vipclient.Open
	case errors.Is(err, unix.ECONNRESET): // accepted, and ended at once
		return vipclient.Open
	case errors.Is(err, unix.ECONNREFUSED):
		return vipclient.Refused
	case errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.EACCES):
		return vipclient.Rejected
	case errors.As(err, &timeout) && timeout.Timeout():
		return vipclient.Silent
	}
	return noSocket
}
