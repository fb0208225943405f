package nat

import (
	"net/netip"
	"time"
)

// dropMemory is how long a dropped packet says something about the firewall.
const dropMemory = time.Minute

// Drops are the first packets of one address family that another table has dropped in the forward hook within the last minute.
type Drops struct {
	// Family is its unspecified address.
	Family netip.Addr `json:"family"`
	Last   time.Time  `json:"last"`
	// InARow counts those since a packet has passed. It is 0 while some pass.
	InARow uint64 `json:"inARow"`
}

// String has no figures, so that it stays the same while the firewall does.
func (d Drops) String() string {
	family := "IPv4"
	if d.Family.Is6() {
		family = "IPv6"
	}
	return "a firewall of this host drops the connections to TCP and UDP services over " + family
}

// Drops is as new as the last call of Totals.
func (r *Rules) Drops() (list []Drops) {
	for _, t := range r.tables {
		if p := t.passage; time.Since(p.last) < dropMemory {
			list = append(list, Drops{t.unspecified, p.last, p.inARow})
		}
	}
	return list
}

// passage follows the counters before and after the firewalls, to detect drops.
type passage struct {
	begun                    bool
	offered, passed, blocked uint64
	inARow                   uint64
	last                     time.Time // of a drop
}

// note takes a reading. A packet between the readings of the two counters makes blocked too low, so only a new maximum is a drop.
func (p *passage) note(offered, passed uint64, now time.Time) {
	blocked := offered - min(offered, passed)
	if !p.begun || offered < p.offered { // the counters outlive the process, and a flush resets them
		*p = passage{begun: true, offered: offered, passed: passed, blocked: blocked}
		return
	}
	if now.Sub(p.last) >= dropMemory {
		p.inARow = 0
	}
	if blocked > p.blocked {
		p.inARow = p.inARow + blocked - p.blocked
		p.blocked = blocked
		p.last = now
	}
	if passed > p.passed {
		p.inARow = 0
	}
	p.offered = offered
	p.passed = passed
}
