package speaker

import (
	"bytes"
	"net"
	"time"

	"headgate/vip/election"
)

// takeover is a backup's attempt to take a VIP that nobody has offered to it. A probe's token is in at most one of probe and early, so
// its result is used once.
type takeover struct {
	unownedSince      stopwatch
	ownerUnreadySince stopwatch // runs while this host could serve the VIP, and the owner cannot
	delaysOfDeafOwner handoverDelays
	probe             runningProbe
	early             earlyProbe
	nextProbeAt       time.Time
	backoff           time.Duration    // between probes while another machine responds
	occupantMAC       net.HardwareAddr // of that machine
}

type earlyProbe struct {
	owner     election.Host // "" if there is no early probe
	began     time.Time
	token     uint64 // identifies the probe while it runs
	foundFree bool   // no other machine has responded
}

// earlyProbeValidity is how long the result of an early probe may be used. It must be long enough to last from the first missed heartbeats
// until they time out. It must be too short for the owner to come back in the meantime.
const earlyProbeValidity = 500 * time.Millisecond

// noteLiveOwner ends the attempt. It keeps the early probe, which is made while the owner still counts as alive.
func (t *takeover) noteLiveOwner() {
	t.unownedSince.stop()
	t.forgetProbe()
	t.nextProbeAt = time.Time{}
	t.occupantMAC = nil
}

func (t *takeover) isProbing() bool { return t.probe.awaitsResult() }

func (t *takeover) forgetProbe() { t.probe = runningProbe{} }

func (t *takeover) probeIfDue(now time.Time, start func() runningProbe) {
	if !t.isProbing() && !now.Before(t.nextProbeAt) {
		t.probe = start()
	}
}

func (t *takeover) noteFailedProbe(now time.Time) { t.nextProbeAt = now.Add(probeRetry) }

// backOff delays the next probe, and reports whether the occupant differs from the previous one.
func (t *takeover) backOff(now time.Time, occupant net.HardwareAddr, limit time.Duration) (isNew bool) {
	t.backoff = min(max(minProbeBackoff, t.backoff*3/2), limit)
	t.nextProbeAt = now.Add(t.backoff)
	if bytes.Equal(t.occupantMAC, occupant) {
		return false
	}
	t.occupantMAC = occupant
	return true
}

func (t *takeover) noteLostTo(now time.Time, rival net.HardwareAddr) {
	t.occupantMAC = rival
	t.nextProbeAt = now.Add(minProbeBackoff)
}

// wantsEarlyProbe allows one probe for each gap in the owner's heartbeats, and only soon after the gap began.
func (t *takeover) wantsEarlyProbe(now time.Time, owner *member) bool {
	return owner.overdueSince.After(t.early.began) && now.Sub(owner.overdueSince) < earlyProbeValidity
}

func (t *takeover) beginEarlyProbe(now time.Time, owner *member, p runningProbe) {
	t.early = earlyProbe{owner: owner.host, began: now, token: p.token}
}

func (t *takeover) endEarlyProbe(foundFree bool) { t.early.token, t.early.foundFree = 0, foundFree }

// consumeEarlyProbe reports whether a recent probe, made during this owner's current gap, has found the VIP free. If that probe is still
// running, it becomes the regular probe.
func (t *takeover) consumeEarlyProbe(now time.Time, owner *member) bool {
	early := &t.early
	if owner.host != early.owner || early.began.Before(owner.overdueSince) || now.Sub(early.began) >= earlyProbeValidity {
		return false
	}
	early.owner = ""
	if early.token != 0 {
		t.probe = runningProbe{token: early.token}
		early.token = 0
	}
	return early.foundFree
}
