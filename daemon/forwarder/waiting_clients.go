package forwarder

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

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
type waitingClients struct {
	known map[conntrack.Key]wait             // from the previous survey
	found map[netip.AddrPort][]waitingClient // by the current survey, for each Service port
}

type wait struct {
	since   time.Time // the first survey after the last packet
	expires time.Time // of the entry, unless a packet passes
}

type waitingClient struct {
	conntrack.Flow
	wait
}

func isWaiting(f conntrack.Flow) bool { return f.IsHalfClosed() && f.ClientClosedFirst }

func (w *waitingClients) visit(state *serviceState, f conntrack.Flow, now time.Time) {
	if !isWaiting(f) {
		return
	}
	// The entry of a pod that is gone would only block the client's port.
	if service := state.serviceOf(f); service == nil || !service.KeepsFlowsTo(f.Backend) {
		return
	}
	current := wait{since: now, expires: now.Add(time.Duration(f.TimeoutSeconds) * time.Second)}
	if previous, found := w.known[f.Key]; found && current.expires.Sub(previous.expires).Abs() < expiryNoise {
		current.since = previous.since
	}
	if w.found == nil {
		w.found = map[netip.AddrPort][]waitingClient{}
	}
	w.found[f.Service] = append(w.found[f.Service], waitingClient{f, current})
}

// conclude ends the survey, and returns the entries to renew. On a crowded port, those that have waited longest lose. A client that has
// closed for good looks like a waiting one if its pod never closes, and such entries would otherwise hold their places for an hour.
func (w *waitingClients) conclude(now time.Time) (due []conntrack.Flow) {
	found := w.found
	*w = waitingClients{known: map[conntrack.Key]wait{}}
	for _, clients := range found {
		slices.SortFunc(clients, func(a, b waitingClient) int { return b.since.Compare(a.since) })
		for i, c := range clients {
			if i < maxWaitingPerPort && c.TimeoutSeconds < renewalSeconds && now.Sub(c.since) < maxWait {
				due = append(due, c.Flow)
				c.expires = now.Add(renewalSeconds * time.Second)
			}
			w.known[c.Key] = c.wait // also of those that lose, or the next survey would take them for new
		}
	}
	return due
}

func renewWaiting(table *conntrack.Table, due []conntrack.Flow) error {
	for _, listed := range due {
		// A listing takes long enough for the client to reuse its port.
		f, found := table.Find(listed.Key)
		if !found || !isWaiting(f) || f.Backend != listed.Backend {
			continue
		}
		f.TimeoutSeconds = renewalSeconds
		if err := table.Renew(f); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}
