package daemon

import (
	"context"
	"slices"
	"time"

	"headgate/api/vipclient"
	"headgate/internal/tick"
	"headgate/vip/speaker"
)

const (
	handoverInterval = 250 * time.Millisecond
	// faultBeforeReload outlasts a short loss of the link, and the time in which the host finds its nodes again afterwards.
	faultBeforeReload = 5 * time.Second
)

// closeIdleConnectionsAfterHandover reloads nginx once after this host has handed all of its VIPs to a healthier host.
// It runs until ctx ends.
//
// A planned VIP move keeps existing connections on the old host. So a keep-alive client could go on getting errors such as 502 from
// the faulty host for minutes. A reload makes these clients reconnect, but lets requests in progress and WebSockets finish.
func (rp *reporter) closeIdleConnectionsAfterHandover(ctx context.Context) error {
	var watch handoverWatch
	var nextPoll <-chan time.Time // nil, and so never ready, unless a handover is in progress
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-rp.grading.faulty:
		case <-nextPoll:
		}
		nextPoll = nil
		requestCtx, cancel := context.WithTimeout(ctx, processTimeout)
		status, err := vipclient.FetchStatus(requestCtx, vipclient.PathsOf(rp.env.config))
		cancel()
		if err != nil {
			watch.faultySince = time.Time{}
			continue
		}
		if watch.isReloadDue(status, time.Now()) {
			rp.env.log.Info("reloading the proxy, so that clients with keep-alive connections move to a healthier host")
			if err := rp.plane.proxy.Reload(ctx); err != nil {
				rp.env.log.Warn("keep-alive connections stay on this host", "err", err)
			}
		}
		if !watch.faultySince.IsZero() {
			nextPoll = tick.After(handoverInterval)
		}
	}
}

type handoverWatch struct {
	handled ownershipEpoch
	// faultySince is when a healthier host was first seen. It is zero unless a reload may become due.
	faultySince time.Time
}

func (w *handoverWatch) isReloadDue(status vipclient.Status, now time.Time) bool {
	current, hasVIP := epochOf(status)
	mayHaveClients := hasVIP || current.activations > 0 && current != w.handled
	if !mayHaveClients || !hasHealthierPartner(status.Status) {
		w.faultySince = time.Time{}
		return false
	}
	if w.faultySince.IsZero() {
		w.faultySince = now
	}
	if hasVIP || now.Sub(w.faultySince) < faultBeforeReload {
		return false
	}
	*w = handoverWatch{handled: current}
	return true
}

func hasHealthierPartner(s speaker.Status) bool {
	return s.Grade.IsFault() && slices.ContainsFunc(s.Members, func(m speaker.MemberStatus) bool {
		// ServesBetter means that the member has another advantage, such as a newer configuration.
		return m.ServesBetter || m.Grade.Grade.Level() < s.Grade.Grade.Level()
	})
}

// ownershipEpoch changes whenever this host takes a VIP, and so may get new connections. One reload per epoch is enough.
type ownershipEpoch struct {
	pid         int // of the VIP process, whose counters restart with it
	activations uint64
}

func epochOf(s vipclient.Status) (epoch ownershipEpoch, active bool) {
	epoch.pid = s.PID
	for _, vip := range s.VIPs {
		epoch.activations += vip.Takeovers
		active = active || vip.State == speaker.Active
	}
	return epoch, active
}
