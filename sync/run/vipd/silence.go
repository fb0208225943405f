package vipd

import "time"

// passes is how long an interface from which VIPs answered may have no address of the host: systemd-networkd takes it off for a
// moment when it configures the interface again, and a VIP that moved for that would move back at once.
const passes = 2 * time.Second

// silence is for how long the VIPs on an interface have answered nobody.
type silence struct {
	answered bool      // before it
	since    time.Time // zero: they answer
	passing  bool      // it may be over at once, and does not count yet
}

// next is the silence after another look at the interface.
func (s silence) next(mute bool, now time.Time) silence { //nolint:revive // flag-parameter: what was seen
	if !mute {
		return silence{answered: true}
	}
	if s.since.IsZero() {
		s.since = now
	}
	s.passing = s.answered && now.Sub(s.since) < passes
	return s
}
