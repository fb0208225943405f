package forwarder

import (
	"net/netip"
	"strings"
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

// fakeEntries stands for the kernel's table of half-closed connections.
type fakeEntries struct {
	now     time.Time
	flows   []conntrack.Flow
	expires map[conntrack.Key]time.Time
	waiting waitingClients
	crowded []string // the warnings of the last survey
}

func (e *fakeEntries) add(count int, change func(*conntrack.Flow)) conntrack.Flow {
	const closeWait, firstPort = 5, 20000
	if e.expires == nil {
		e.now, e.expires = time.Now(), map[conntrack.Key]time.Time{}
	}
	for range count {
		f := flowToDatabase(firstPort+len(e.flows), closeWait)
		if f.ClientClosedFirst, f.TimeoutSeconds = true, 60; change != nil {
			change(&f)
		}
		e.flows = append(e.flows, f)
		e.passPacket(f)
	}
	return e.flows[len(e.flows)-1]
}

func (e *fakeEntries) passPacket(f conntrack.Flow) {
	e.expires[f.Key] = e.now.Add(time.Duration(f.TimeoutSeconds) * time.Second)
}

func (e *fakeEntries) isAlive(f conntrack.Flow) bool { return e.expires[f.Key].After(e.now) }

// survey runs the surveys of a period, and returns how many entries the last one has renewed.
func (e *fakeEntries) survey(period time.Duration) (renewed int) {
	state := stateWithDatabase()
	for range period / surveyInterval {
		e.now = e.now.Add(surveyInterval)
		for _, f := range e.flows {
			if f.TimeoutSeconds = uint32(e.expires[f.Key].Sub(e.now) / time.Second); e.isAlive(f) {
				e.waiting.visit(state, f, e.now)
			}
		}
		renewed = 0
		e.crowded = e.waiting.conclude(e.now, func(k conntrack.Key, _ netip.AddrPort) {
			e.expires[k] = e.now.Add(renewalSeconds * time.Second)
			renewed++
		})
	}
	return renewed
}

func TestWhichHalfClosedConnectionsAreRenewed(t *testing.T) {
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
			var entries fakeEntries
			entries.add(c.count, c.change)
			if renewed := entries.survey(surveyInterval + c.waited); renewed != c.want {
				t.Errorf("%d entries are renewed, want %d", renewed, c.want)
			}
		})
	}
}

func TestTheHourOfAWaitingClientCountsFromItsLastPacket(t *testing.T) {
	for _, afterSurvey := range []time.Duration{0, surveyInterval / 2, surveyInterval - time.Second} {
		var entries fakeEntries
		silent, answered := entries.add(1, nil), entries.add(1, nil)
		entries.survey(maxWait / 2)
		entries.passPacket(answered)
		entries.expires[answered.Key] = entries.expires[answered.Key].Add(afterSurvey)
		if entries.survey(maxWait); entries.isAlive(silent) || !entries.isAlive(answered) {
			t.Errorf("a packet %s after a survey: the silent connection lives: %t, and the other: %t",
				afterSurvey, entries.isAlive(silent), entries.isAlive(answered))
		}
		if entries.survey(3 * time.Minute); entries.isAlive(answered) {
			t.Error("the connection outlives its last packet by more than an hour")
		}
	}
}

// If a pod never closes its connections, their entries fill the port's places.
func TestANewWaitingClientDisplacesAnOldOne(t *testing.T) {
	var entries fakeEntries
	entries.add(2*maxWaitingPerPort, nil)
	entries.survey(surveyInterval)
	late := entries.add(1, nil)
	if renewed := entries.survey(3 * time.Minute); renewed != maxWaitingPerPort || !entries.isAlive(late) {
		t.Errorf("%d entries are renewed, and that of the new client lives: %t", renewed, entries.isAlive(late))
	}
}

func TestACrowdedPortIsReportedUntilItsSurplusHasExpired(t *testing.T) {
	var entries fakeEntries
	entries.add(2*maxWaitingPerPort, nil)
	if entries.survey(surveyInterval); len(entries.crowded) != 1 || !strings.Contains(entries.crowded[0], "Service shop/db") {
		t.Errorf("the warnings are %q, want one that names the Service", entries.crowded)
	}
	if renewed := entries.survey(time.Minute); renewed != maxWaitingPerPort || len(entries.crowded) > 0 {
		t.Errorf("%d entries are renewed, with the warnings %q", renewed, entries.crowded)
	}
}

// Garbage makes the collector run, which delays heartbeats.
func TestASurveyOfKnownClientsAllocatesNextToNothing(t *testing.T) {
	var entries fakeEntries
	entries.add(2*maxWaitingPerPort, nil)
	state := stateWithDatabase()
	allocations := testing.AllocsPerRun(1, func() {
		for _, f := range entries.flows {
			entries.waiting.visit(state, f, entries.now)
		}
		entries.waiting.conclude(entries.now, func(conntrack.Key, netip.AddrPort) {})
	})
	if allocations > 20 {
		t.Errorf("a survey allocates %.0f times", allocations)
	}
}
