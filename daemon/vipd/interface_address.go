package vipd

import "time"

// An interface is "mute" if it lacks an IP address of the host, so that replies from its virtual IPs (VIPs) cannot reach the clients.
// muteGrace is how long that is tolerated before the VIPs move away. systemd-networkd briefly removes the address when it reconfigures
// an interface, which should not cause a failover.
const muteGrace = 2 * time.Second

// muteState tracks how long an interface has been mute.
type muteState struct {
	hasWorked     bool      // there is no grace period for an interface that has never worked
	since         time.Time // zero while the interface works
	inGracePeriod bool      // mute for less than muteGrace
}

// next returns the state after another check of the interface.
func (s muteState) next(mute bool, now time.Time) muteState { //nolint:revive // flag-parameter: it is the result of the check
	if !mute {
		return muteState{hasWorked: true}
	}
	if s.since.IsZero() {
		s.since = now
	}
	s.inGracePeriod = s.hasWorked && now.Sub(s.since) < muteGrace
	return s
}
