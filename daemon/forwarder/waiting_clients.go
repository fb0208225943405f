package forwarder

import (
	"cmp"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

const (
	renewalSeconds = 60 // the kernel's default timeout for a half-closed connection
	maxWait        = time.Hour
	// maxWaitingPerPort keeps a pod that never closes its connections from using up the source ports.
	maxWaitingPerPort = 4096
)

// waitingClients keeps the entries of the clients that have sent their FIN, and may wait for an answer. It renews them a minute at a time,
// because a long timeout would also keep the entries that nobody needs, until they have taken all source ports.
type waitingClients struct {
	since map[conntrack.Key]time.Time // when a survey first found each client waiting

	// These fields collect the current survey.
	found       map[conntrack.Key]time.Time
	countByPort map[netip.AddrPort]int
	due         []conntrack.Flow
}

func isWaiting(f conntrack.Flow) bool { return f.IsHalfClosed() && f.ClientClosedFirst }

func (w *waitingClients) visit(state *serviceState, f conntrack.Flow, now time.Time) {
	if !isWaiting(f) || w.countByPort[f.Service] >= maxWaitingPerPort {
		return
	}
	// The entry of a pod that is gone would only block the client's port.
	if service := state.serviceOf(f); service == nil || !service.KeepsFlowsTo(f.Backend) {
		return
	}
	if w.found == nil {
		w.found, w.countByPort = map[conntrack.Key]time.Time{}, map[netip.AddrPort]int{}
	}
	since := cmp.Or(w.since[f.Key], now)
	w.found[f.Key] = since
	w.countByPort[f.Service]++
	if f.TimeoutSeconds < renewalSeconds && now.Sub(since) < maxWait {
		w.due = append(w.due, f)
	}
}

// renew ends the survey.
func (w *waitingClients) renew(table *conntrack.Table) error {
	due := w.due
	*w = waitingClients{since: w.found}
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
