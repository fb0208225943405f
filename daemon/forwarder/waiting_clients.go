package forwarder

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/vip/conntrack"
)

const (
	// renewalSeconds exceeds the kernel's default timeout for a half-closed connection, 60 s, by more than surveyInterval and expiryNoise.
	// So a packet after a renewal always brings the expiry noticeably forward, which is the only trace that it leaves in the entry.
	renewalSeconds = 90
	// expiryNoise allows for the duration of a survey.
	expiryNoise = 8 * time.Second
	maxWait     = time.Hour // without a packet
	// maxWaitingPerPort keeps a pod that never closes its connections from using up the source ports.
	maxWaitingPerPort = 4096
)

// waitingClients keeps the entries of the clients that have sent their FIN, and may wait for an answer. It renews them again and again,
// because a long timeout would also keep the entries that nobody needs, until they have taken all source ports.
//
// There can be as many clients as conntrack entries. Their records have no pointers and are updated in place, because the garbage
// collector's work on them would delay the heartbeats.
type waitingClients struct {
	ports map[netip.AddrPort]*waitingPort
	epoch time.Time // The times in a wait count from here.
}

type waitingPort struct {
	name    string
	clients map[flatAddress]wait
}

// flatAddress is a netip.AddrPort without the pointer to its zone.
type flatAddress struct {
	ip   [16]byte
	port uint16
}

func flatten(a netip.AddrPort) flatAddress { return flatAddress{a.Addr().As16(), a.Port()} }

func (a flatAddress) addrPort() netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16(a.ip).Unmap(), a.port)
}

type wait struct {
	standing
	expires  time.Duration // of the entry, unless a packet passes
	backend  flatAddress
	isListed bool // by the current survey
}

// standing decides which clients of a crowded port are renewed.
type standing struct {
	since time.Duration // the first survey after the last packet
	// hasPlace breaks ties. Without it, the same clients would take turns, and all of their entries would live on.
	hasPlace bool
}

func (s standing) compare(other standing) int {
	switch {
	case s == other:
		return 0
	case s.since > other.since, s.since == other.since && s.hasPlace:
		return -1
	}
	return 1
}

func isWaiting(f conntrack.Flow) bool { return f.IsHalfClosed() && f.ClientClosedFirst }

func (w *waitingClients) visit(state *serviceState, f conntrack.Flow, now time.Time) {
	if !isWaiting(f) {
		return
	}
	// The entry of a pod that is gone would only block the client's port.
	service := state.serviceOf(f)
	if service == nil || !service.KeepsFlowsTo(f.Backend) {
		return
	}
	if w.ports == nil {
		w.ports, w.epoch = map[netip.AddrPort]*waitingPort{}, now
	}
	port := w.ports[f.Service]
	if port == nil {
		port = &waitingPort{name: describeService(service), clients: map[flatAddress]wait{}}
		w.ports[f.Service] = port
	}
	elapsed, client := now.Sub(w.epoch), flatten(f.Client)
	current := wait{
		standing: standing{since: elapsed}, expires: elapsed + time.Duration(f.TimeoutSeconds)*time.Second,
		backend: flatten(f.Backend), isListed: true,
	}
	if previous, found := port.clients[client]; found && (current.expires-previous.expires).Abs() < expiryNoise {
		current.standing = previous.standing
	}
	port.clients[client] = current
}

// conclude ends the survey, and calls renew for each entry to renew. It returns a warning for each port that has too many clients.
func (w *waitingClients) conclude(now time.Time, renew func(k conntrack.Key, backend netip.AddrPort)) (crowded []string) {
	elapsed := now.Sub(w.epoch)
	for address, port := range w.ports {
		places := port.allotPlaces()
		if len(port.clients) == 0 {
			delete(w.ports, address)
		}
		if len(port.clients) > maxWaitingPerPort {
			crowded = append(crowded, fmt.Sprintf("more than %d clients of %s have closed their side, so the oldest lose answers that "+
				"come after a minute; check that the pods close their connections", maxWaitingPerPort, port.name))
		}
		for client, c := range port.clients {
			places[c.standing]--
			c.hasPlace, c.isListed = places[c.standing] >= 0, false
			if c.hasPlace && c.expires-elapsed < renewalSeconds*time.Second && elapsed-c.since < maxWait {
				renew(conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: client.addrPort(), Service: address}, c.backend.addrPort())
				c.expires = elapsed + renewalSeconds*time.Second
			}
			port.clients[client] = c // also if it has no place, or the next survey would take it for new
		}
		realtime.Yield()
	}
	slices.Sort(crowded)
	return crowded[:min(len(crowded), maxShortages)]
}

// allotPlaces forgets the clients that the survey has not listed, and returns how many clients of each standing get a place. Those that
// have waited longest lose. A client that has closed for good looks like a waiting one if its pod never closes, and such entries would
// otherwise hold their places for an hour.
func (p *waitingPort) allotPlaces() map[standing]int {
	places := map[standing]int{}
	for client, c := range p.clients {
		if c.isListed {
			places[c.standing]++
		} else {
			delete(p.clients, client)
		}
	}
	free := maxWaitingPerPort
	for _, s := range slices.SortedFunc(maps.Keys(places), standing.compare) {
		places[s] = min(places[s], free)
		free -= places[s]
	}
	return places
}

func renewWaiting(table *conntrack.Table, k conntrack.Key, backend netip.AddrPort) error {
	// A listing takes long enough for the client to reuse its port.
	f, found := table.Find(k)
	if !found || !isWaiting(f) || f.Backend != backend {
		return nil
	}
	f.TimeoutSeconds = renewalSeconds
	if err := table.Renew(f); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}
