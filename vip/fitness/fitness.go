// Package fitness decides to which hosts of a group DNS should send clients, if each host has an address of its own. It uses no clock
// and no network. docs/design/group.md has the reasons.
package fitness

import (
	"slices"
	"time"

	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// SettleTime is how long a verdict must last before it is acted on. That outlasts the restart of any unit.
const SettleTime = 10 * time.Second

// Host is one host as the local VIP process sees it.
type Host struct {
	Name string
	// Heard is false for a host that is dead, or only cut off from this one.
	Heard bool
	// Serves is false if the host is unheard, or reports that most requests fail.
	Serves  bool
	Drained bool
	Level   int // of its grade; 0 is the best
}

// Group lists this host first.
type Group []Host

// GroupOf reads the status of the local VIP process.
func GroupOf(s speaker.Status) Group {
	serves := func(ready bool, a grade.Assessment) bool { return ready && a.Grade != grade.Down }
	group := Group{{Name: string(s.Host), Heard: true, Serves: serves(s.Ready, s.Grade), Drained: s.Draining, Level: s.Grade.Grade.Level()}}
	for _, m := range s.Members {
		group = append(group, Host{
			Name: string(m.Host), Heard: m.Alive, Serves: m.Alive && serves(m.Ready, m.Grade), Drained: m.Alive && m.Draining,
			Level: m.Grade.Grade.Level(),
		})
	}
	return group
}

// IsFit reports whether a host serves, is not drained, and has no worse grade than another.
func (g Group) IsFit(h Host) bool {
	return h.Serves && !h.Drained && !slices.ContainsFunc(g, func(other Host) bool { return other.Serves && other.Level < h.Level })
}

// Wants reports whether clients should be sent to a host. It is true for at least one host of the group. Without a fit host, those that
// still serve are wanted. Without any of those, an unheard host is the only one that may.
func (g Group) Wants(h Host) bool {
	for _, qualifies := range []func(Host) bool{g.IsFit, func(h Host) bool { return h.Serves }, func(h Host) bool { return !h.Heard }} {
		if slices.ContainsFunc(g, qualifies) {
			return qualifies(h)
		}
	}
	return true
}
