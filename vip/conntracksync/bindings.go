package conntracksync

import (
	"context"
	"net/netip"
	"time"

	"headgate/internal/retry"
	"headgate/vip/conntrack"
)

const (
	// Bindings are polled every bindingPollInterval. If a poll is slow, the pause grows to pollPauseFactor times its duration, to limit the
	// CPU load.
	bindingPollInterval = time.Second
	pollPauseFactor     = 20
	// maxPendingBindings limits the bindings from other hosts that are waiting to be written to the kernel.
	maxPendingBindings = 1 << 18
)

// sentBinding is the state of a binding as the other hosts know it.
type sentBinding struct {
	backend netip.AddrPort
	expires time.Time
}

// copyBindings polls, because the kernel has no events for bindings.
func (rep *Replicator) copyBindings(ctx context.Context) {
	var sent map[conntrack.Key]sentBinding
	var previousDuration time.Duration
	pause := bindingPollInterval
	for retry.Sleep(ctx, pause) {
		if rep.resendBindings.Swap(false) {
			sent = nil
		}
		rep.mu.Lock()
		received := rep.pendingBindings
		rep.pendingBindings = nil
		rep.mu.Unlock()
		if err := rep.Edge.Bind(received); err != nil {
			failures := rep.refused.Add(1)
			if failures == 1 {
				rep.Log.Warn("the kernel refused copies of session affinity; further ones are only counted", "err", err)
			}
		}
		began := time.Now()
		bindings, err := rep.Edge.Bindings()
		if err != nil {
			rep.Log.Debug("session affinity is not copied completely", "err", err)
		}
		var changed []conntrack.Flow
		changed, sent = rep.changedBindings(bindings, received, sent, began)
		for _, b := range changed {
			rep.broadcast(opBind, b)
		}

		// Base the pause on the shorter of the last two rounds, because a single round may have been slow only for lack of CPU time.
		duration := time.Since(began)
		pause = max(bindingPollInterval, pollPauseFactor*min(previousDuration, duration))
		previousDuration = duration
	}
}

// changedBindings compares the kernel's bindings with previouslySent, which is what the other hosts know. It returns the bindings to send,
// and what the other hosts will know afterwards. received holds the bindings that other hosts have sent in this round.
func (rep *Replicator) changedBindings(inKernel []conntrack.Flow, received map[conntrack.Key]netip.AddrPort,
	previouslySent map[conntrack.Key]sentBinding, now time.Time,
) (changed []conntrack.Flow, nowSent map[conntrack.Key]sentBinding) {
	nowSent = make(map[conntrack.Key]sentBinding, len(inKernel))
	for _, b := range inKernel {
		known := previouslySent[b.Key]
		remaining := time.Duration(b.TimeoutSeconds) * time.Second
		current := sentBinding{backend: b.Backend, expires: now.Add(remaining)}
		tolerance := remaining/10 + 2*time.Second // the 2 s allow for rounding
		wasExtended := known.expires.Sub(now) < remaining-tolerance
		receivedBackend, wasReceived := received[b.Key]
		switch {
		case wasReceived && receivedBackend == b.Backend && rep.IsSpread(b.Service.Addr()):
			// All hosts serve this address, and another one has just sent the binding. Do not send it back, or the hosts would keep renewing each
			// other's copies, and the binding would never expire.
			known = current
		case known.backend != b.Backend || wasExtended:
			known = current
			changed = append(changed, b)
		}
		nowSent[b.Key] = known
	}
	return changed, nowSent
}

// A binding is accepted only from the owner of the service's address, unless the address is spread or its owner is not known yet, as right
// after a start.
func (r *receiver) queueBinding(b conntrack.Flow) {
	sender := r.from.host
	owner, _ := r.Edge.Owner(b.Service.Addr())
	senderIsNotOwner := owner != sender && owner != ""
	if senderIsNotOwner && !r.IsSpread(b.Service.Addr()) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.pendingBindings == nil {
		r.pendingBindings = map[conntrack.Key]netip.AddrPort{}
	}
	if len(r.pendingBindings) < maxPendingBindings {
		r.pendingBindings[b.Key] = b.Backend
	} else {
		r.refused.Add(1)
	}
}
