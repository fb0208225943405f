package forwarder

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/vip/conntrack"
)

var (
	databaseAddress = netip.MustParseAddrPort("192.0.2.10:5432")
	readyPod        = netip.MustParseAddrPort("10.244.1.2:5432")
	terminatingPod  = netip.MustParseAddrPort("10.244.1.3:5432")
)

func stateWithDatabase() *serviceState {
	key := forward.Key{Address: databaseAddress, Transport: model.TCP}
	return &serviceState{placement: &placement{}, services: map[forward.Key]*forward.Service{
		key: {Key: key, Object: "Service shop/db", Peers: []forward.Peer{{Address: readyPod}}, Lingering: []netip.AddrPort{terminatingPod}},
	}}
}

func flowToDatabase(port int, tcpState uint8) conntrack.Flow {
	client := netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), uint16(port))
	return conntrack.Flow{
		Key:     conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: client, Service: databaseAddress},
		Backend: readyPod, Source: netip.AddrPortFrom(databaseAddress.Addr(), client.Port()), State: tcpState, TimeoutSeconds: 30,
	}
}

func TestWhichHalfClosedConnectionsAreRenewed(t *testing.T) {
	const closeWait = 5
	for name, c := range map[string]struct {
		change      func(*conntrack.Flow)
		waited      time.Duration
		count, want int
	}{
		"a waiting client":     {waited: maxWait - time.Minute, count: 1, want: 1},
		"after an hour":        {waited: maxWait, count: 1},
		"too many":             {count: maxWaitingPerPort + 5, want: maxWaitingPerPort},
		"a terminating pod":    {change: func(f *conntrack.Flow) { f.Backend = terminatingPod }, count: 1, want: 1},
		"a removed pod":        {change: func(f *conntrack.Flow) { f.Backend = netip.MustParseAddrPort("10.244.1.4:5432") }, count: 1},
		"the pod closed first": {change: func(f *conntrack.Flow) { f.ClientClosedFirst = false }, count: 1},
		"both have closed":     {change: func(f *conntrack.Flow) { f.State = conntrack.TimeWait }, count: 1},
		"a raised sysctl":      {change: func(f *conntrack.Flow) { f.TimeoutSeconds = 600 }, count: 1},
	} {
		t.Run(name, func(t *testing.T) {
			state, now, waiting := stateWithDatabase(), time.Now(), waitingClients{}
			for _, at := range []time.Time{now, now.Add(c.waited)} {
				waiting = waitingClients{since: waiting.found}
				for i := range c.count {
					f := flowToDatabase(20000+i, closeWait)
					if f.ClientClosedFirst = true; c.change != nil {
						c.change(&f)
					}
					waiting.visit(state, f, at)
				}
			}
			if len(waiting.due) != c.want {
				t.Errorf("%d entries are renewed, want %d", len(waiting.due), c.want)
			}
		})
	}
}
