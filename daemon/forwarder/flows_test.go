package forwarder

import (
	"errors"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/vip/conntrack"
	"headgate/vip/nat"
)

func TestWhichFlowsAreDeletedAfterAChangeOfServices(t *testing.T) {
	var (
		client        = netip.MustParseAddrPort("198.51.100.7:40000")
		hostAddress   = netip.MustParseAddrPort("192.0.2.2:40000")
		forwarded     = netip.MustParseAddrPort("192.0.2.10:53")
		local         = netip.MustParseAddrPort("192.0.2.10:443")
		formerGateway = netip.MustParseAddrPort("192.0.2.10:80")
		removedPort   = netip.MustParseAddrPort("192.0.2.10:25")
		removedVIP    = netip.MustParseAddrPort("192.0.2.11:53")
		pod           = netip.MustParseAddrPort("10.244.1.2:53")
		removedPod    = netip.MustParseAddrPort("10.244.2.2:53")
		lingeringPod  = netip.MustParseAddrPort("10.244.3.2:53")
	)
	state := serviceState{
		placement: &placement{edgeAddresses: map[netip.Addr]bool{forwarded.Addr(): true, hostAddress.Addr(): true}},
		services:  map[forward.Key]*forward.Service{{Address: local, Transport: model.UDP}: {Local: true}},
	}
	for _, transport := range []model.Transport{model.TCP, model.UDP} {
		state.services[forward.Key{Address: forwarded, Transport: transport}] = &forward.Service{
			Peers: []forward.Peer{{Address: pod}}, Lingering: []netip.AddrPort{lingeringPod},
		}
	}
	state.ingressPorts, state.network = []uint16{formerGateway.Port()}, &nat.Network{Pooled: []netip.Addr{formerGateway.Addr()}}
	state.services[forward.Key{Address: formerGateway, Transport: model.TCP}] = &forward.Service{Peers: []forward.Peer{{Address: pod}}}
	tcp := func(tcpState uint8, service, source, backend netip.AddrPort) conntrack.Flow {
		key := conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: client, Service: service}
		return conntrack.Flow{Key: key, State: tcpState, Source: source, Backend: backend, HasHeadgateMark: true}
	}
	udp := func(backend netip.AddrPort) conntrack.Flow {
		key := conntrack.Key{Protocol: unix.IPPROTO_UDP, Client: client, Service: forwarded}
		return conntrack.Flow{Key: key, Source: forwarded, Backend: backend, HasHeadgateMark: true}
	}
	unmarked := func(protocol uint8, from, service, backend netip.AddrPort) conntrack.Flow {
		return conntrack.Flow{Key: conntrack.Key{Protocol: protocol, Client: from, Service: service}, Source: from, Backend: backend}
	}
	ownsAll, ownsNone := func(netip.Addr) bool { return true }, func(netip.Addr) bool { return false }
	for name, c := range map[string]struct {
		flow        conntrack.Flow
		wantDeleted bool
	}{
		"established with a removed pod":             {tcp(conntrack.Established, forwarded, forwarded, removedPod), false},
		"connecting to a removed pod":                {tcp(conntrack.SynSent, forwarded, forwarded, removedPod), true},
		"connecting to a listed pod":                 {tcp(conntrack.SynSent, forwarded, forwarded, pod), false},
		"UDP to a removed pod":                       {udp(removedPod), true},
		"UDP to a listed pod":                        {udp(pod), false},
		"UDP to a terminating pod":                   {udp(lingeringPod), false},
		"to a removed port":                          {tcp(conntrack.Established, removedPort, hostAddress, pod), true},
		"to a removed VIP":                           {tcp(conntrack.Established, removedVIP, removedVIP, pod), true},
		"to an address that is not the edge's":       {tcp(conntrack.Established, removedVIP, hostAddress, pod), false},
		"UDP from before its service existed":        {unmarked(unix.IPPROTO_UDP, client, forwarded, forwarded), true},
		"TCP from before its service existed":        {unmarked(unix.IPPROTO_TCP, client, forwarded, forwarded), false},
		"to nginx, at a former address of a Gateway": {unmarked(unix.IPPROTO_TCP, client, formerGateway, formerGateway), true},
		"to a pod, at a former address of a Gateway": {tcp(conntrack.Established, formerGateway, formerGateway, pod), false},
		"UDP to a process on this host":              {unmarked(unix.IPPROTO_UDP, client, local, local), false},
		"UDP to a port without a service":            {unmarked(unix.IPPROTO_UDP, client, removedPort, removedPort), false},
		"UDP that another program has translated":    {unmarked(unix.IPPROTO_UDP, client, forwarded, pod), false},
		"UDP without NAT from one of the edge hosts": {unmarked(unix.IPPROTO_UDP, hostAddress, forwarded, forwarded), false},
	} {
		t.Run(name, func(t *testing.T) {
			if deleted := state.isStale(c.flow); deleted != c.wantDeleted {
				t.Errorf("the flow is deleted: %t, want %t", deleted, c.wantDeleted)
			}
			isBypass := name == "UDP from before its service existed" || name == "UDP without NAT from one of the edge hosts"
			if deleted := state.bypassesServiceHere(c.flow, ownsAll); deleted != isBypass {
				t.Errorf("a takeover deletes the flow: %t", deleted)
			}
			if state.bypassesServiceHere(c.flow, ownsNone) {
				t.Error("the takeover of another address deletes the flow")
			}
			afterFailedUpdate := state
			afterFailedUpdate.err = errors.New("the kernel has refused the rules")
			if afterFailedUpdate.isStale(c.flow) || afterFailedUpdate.bypassesServiceHere(c.flow, ownsAll) {
				t.Error("the flow is deleted although the services in the kernel are unknown")
			}
		})
	}
}

func TestAHostIgnoresCopiesOfItsOwnUDPFlows(t *testing.T) {
	own, partner := netip.MustParseAddrPort("192.0.2.2:40000"), netip.MustParseAddrPort("192.0.2.1:40000")
	address, pod := netip.MustParseAddrPort("192.0.2.10:53"), netip.MustParseAddrPort("10.244.1.2:53")
	host := hostNetwork{Host: reach.Host{Addresses: []netip.Addr{own.Addr()}}, edgeHosts: []netip.Addr{partner.Addr()}}
	state := serviceState{
		placement: newPlacement(config.Config{}, bgpconfig.Plan{}, host, nil),
		services:  map[forward.Key]*forward.Service{{Address: address, Transport: model.UDP}: {Peers: []forward.Peer{{Address: pod}}}},
	}
	for client, want := range map[netip.AddrPort]bool{own: true, partner: false, netip.MustParseAddrPort("198.51.100.7:40000"): false} {
		f := conntrack.Flow{Key: conntrack.Key{Protocol: unix.IPPROTO_UDP, Client: client, Service: address}, Source: address, Backend: pod}
		if got := state.ignoresCopy(f); got != want {
			t.Errorf("the copy of a flow from %s is ignored: %t, want %t", client, got, want)
		}
	}
}

func TestFlowsAreScannedWhenATerminatingPodGoes(t *testing.T) {
	old, next := netip.MustParseAddrPort("10.244.1.2:53"), netip.MustParseAddrPort("10.244.2.2:53")
	before := &forward.Service{Peers: []forward.Peer{{Address: old}}}
	during := &forward.Service{Peers: []forward.Peer{{Address: next}}, Lingering: []netip.AddrPort{old}}
	after := &forward.Service{Peers: during.Peers}
	if losesEndpoints(before, during) || !losesEndpoints(during, after) || !losesEndpoints(before, after) {
		t.Error("want a scan when the pod stops serving, and none when it begins to terminate")
	}
}
