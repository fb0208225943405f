package conntracksync

import (
	"context"
	"net/netip"
	"time"

	"headgate/internal/retry"
	"headgate/vip/conntrack"
)

const (
	// Bindings are read every bindInterval, or less often where that would take more than one part in bindShare of the time.
	bindInterval, bindShare = time.Second, 20
	// maxArrived bounds the bindings of other hosts that wait for the kernel.
	maxArrived = 1 << 18
)

// sentBinding is what the other hosts have been told about a client.
type sentBinding struct {
	peer    netip.AddrPort
	expires time.Time
}

// copyBindings copies session affinity in both directions. The kernel reports no changes of it, so it is read again and again.
func (c *Copier) copyBindings(ctx context.Context) {
	var sent map[conntrack.Key]sentBinding
	var took [2]time.Duration // one slow round may have waited for the CPU
	for retry.Sleep(ctx, max(bindInterval, bindShare*min(took[0], took[1]))) {
		if c.resend.Swap(false) {
			sent = nil
		}
		c.mu.Lock()
		arrived := c.arrived
		c.arrived = nil
		c.mu.Unlock()
		if err := c.Edge.Bind(arrived); err != nil && c.refused.Add(1) == 1 {
			c.Log.Warn("the kernel refused copies of session affinity; further ones are only counted", "err", err)
		}
		began := time.Now()
		bindings, err := c.Edge.Bindings()
		if err != nil {
			c.Log.Debug("session affinity is not copied completely", "err", err)
		}
		var records []byte
		if records, sent = c.newsOf(bindings, arrived, sent, began); len(records) > 0 {
			c.eachLink(func(l *link) { l.send(records) })
		}
		took = [2]time.Duration{took[1], time.Since(began)}
	}
}

// newsOf returns the records of the bindings that are new, or that their clients have prolonged by more than a tenth. Those that have just
// arrived for an address that all hosts serve are not sent back, or they would never end.
func (c *Copier) newsOf(bindings []conntrack.Flow, arrived map[conntrack.Key]netip.AddrPort, old map[conntrack.Key]sentBinding, now time.Time,
) (records []byte, sent map[conntrack.Key]sentBinding) {
	sent = make(map[conntrack.Key]sentBinding, len(bindings))
	for _, b := range bindings {
		told := old[b.Key]
		left := time.Duration(b.TimeoutSeconds) * time.Second
		if peer, copied := arrived[b.Key]; copied && peer == b.Peer && c.Spread(b.Service.Addr()) {
			told = sentBinding{b.Peer, now.Add(left)}
		} else if told.peer != b.Peer || told.expires.Sub(now) < left-left/10-2*time.Second { // seconds are rounded
			told, records = sentBinding{b.Peer, now.Add(left)}, appendRecord(records, opBind, b)
		}
		sent[b.Key] = told
	}
	return records, sent
}

// bind notes a binding from the owner of its address, or from any host if all serve it. A host that has just started may not know the owner yet.
func (r *receiver) bind(b conntrack.Flow) {
	if owner, _ := r.Edge.Owner(b.Service.Addr()); owner != r.host && owner != "" && !r.Spread(b.Service.Addr()) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.arrived == nil {
		r.arrived = map[conntrack.Key]netip.AddrPort{}
	}
	if len(r.arrived) < maxArrived {
		r.arrived[b.Key] = b.Peer
	} else {
		r.refused.Add(1)
	}
}
