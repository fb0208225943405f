package vipd

import "time"

// muteGrace is how long an interface may lack an address of the host before that counts. systemd-networkd removes the address for a moment when
// it reconfigures the interface, and a VIP that moved for that would move back at once.
const muteGrace = 2 * time.Second

// silence tracks how long the VIPs on an interface have been unable to answer.
type silence struct {
	answered bool      // they could answer before
	since    time.Time // zero: they answer
	passing  bool      // it is too short to count yet
}

// next returns the state after another check of the interface.
func (s silence) next(mute bool, now time.Time) silence { //nolint:revive // flag-parameter: what was seen
	if !mute {
		return silence{answered: true}
	}
	if s.since.IsZero() {
		s.since = now
	}
	s.passing = s.answered && now.Sub(s.since) < muteGrace
	return s
}
