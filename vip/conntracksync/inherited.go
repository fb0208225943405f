package conntracksync

import (
	"os"
	"strconv"
	"strings"
	"time"

	"headgate/vip/conntrack"
)

// inheritedFlows keeps the TCP connections that have survived a move from expiring early. The kernel cannot follow their windows, because
// it has missed their handshake or some of their data. So it ignores their acknowledgments, and each packet leaves the entry with
// unacknowledgedTimeout. Such an entry gets the usual timeout once the connection is idle.
//
// Other entries keep their short timeout, which removes the connections of clients that have vanished.
type inheritedFlows struct {
	idleTimeout func() time.Duration
	// takeoverUntil is the time of the last sweep that counts all flows as inherited, or zero once that sweep has run.
	takeoverUntil time.Time
	// expiries has, for each flow, when its long timeout ends, or zero. An entry that expires at that time has been idle throughout.
	expiries, visited map[conntrack.Key]time.Time
	toRenew           []conntrack.Flow
}

func (i *inheritedFlows) noteTakeover(until time.Time) { i.takeoverUntil = until }

// visit must be called for each open flow of a sweep. It returns the flow with the timeout that it will have after endSweep.
func (i *inheritedFlows) visit(f conntrack.Flow, now time.Time) conntrack.Flow {
	longExpiry, isInherited := i.expiries[f.Key]
	if f.State != conntrack.Established || (!isInherited && i.takeoverUntil.IsZero()) {
		return f
	}
	expiry := now.Add(timeoutOf(f))
	hasSeenPacket := expiry.Sub(longExpiry).Abs() > sweepInterval
	switch {
	case timeoutOf(f) > unacknowledgedTimeout:
		longExpiry = expiry
	case timeoutOf(f) <= idleForAMinute && hasSeenPacket:
		f = withTimeout(f, max(timeoutOf(f), i.idleTimeout()))
		longExpiry = now.Add(timeoutOf(f))
		i.toRenew = append(i.toRenew, f)
	}
	if i.visited == nil {
		i.visited = make(map[conntrack.Key]time.Time, len(i.expiries))
	}
	i.visited[f.Key] = longExpiry
	return f
}

// endSweep renews the entries, which is impossible during a listing, and forgets the flows that the sweep has not visited.
func (i *inheritedFlows) endSweep(table *conntrack.Table, now time.Time) {
	for _, f := range i.toRenew {
		if current, found := table.Find(f.Key); found && current.State == conntrack.Established {
			_ = table.Renew(f) // fails if the connection has just ended
		}
	}
	i.expiries, i.visited, i.toRenew = i.visited, nil, nil
	if !now.Before(i.takeoverUntil) {
		i.takeoverUntil = time.Time{}
	}
}

// establishedTimeout returns how long this host's kernel tracks an idle connection.
func establishedTimeout() time.Duration {
	const kernelDefault = 5 * 24 * time.Hour
	text, _ := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established")
	seconds, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return kernelDefault
	}
	return time.Duration(seconds) * time.Second
}
