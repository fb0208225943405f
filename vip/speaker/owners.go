package speaker

import (
	"maps"
	"slices"
	"time"

	"headgate/vip/election"
)

// keptOwnerChanges is how many a Status reports.
const keptOwnerChanges = 200

// OwnerChange is a change of a VIP's owner as this host saw it. Unlike a Transition, it may be one between two other hosts.
type OwnerChange struct {
	At     time.Time     `json:"at"`
	VIP    string        `json:"vip"`
	From   election.Host `json:"from"` // From and To are "" for no owner
	To     election.Host `json:"to"`
	Reason Reason        `json:"reason"`
	Detail string        `json:"detail,omitempty"` // for people
}

// owners derives the history of ownership from successive Statuses.
type owners struct {
	byVIP   map[string]*ownership
	changes []OwnerChange // only appended to and cut at the front: readers share it
	round   uint64
}

type ownership struct {
	host    election.Host
	since   time.Time
	settled bool // the start-up wait is over
	round   uint64
}

// note fills in OwnerSince and OwnerChanges.
func (o *owners) note(s *Status) {
	if o.byVIP == nil {
		o.byVIP = map[string]*ownership{}
	}
	o.round++
	for i := range s.VIPs {
		v := &s.VIPs[i]
		if v.Mode == ByAll {
			v.OwnerSince = v.Since
			continue
		}
		known := o.byVIP[v.Name]
		if known == nil {
			known = &ownership{since: s.Time}
			o.byVIP[v.Name] = known
		}
		if known.host != v.Owner {
			o.changes = append(o.changes, known.change(s, v))
			known.host = v.Owner
			known.since = s.Time
		}
		known.settled = v.State != Init
		known.round = o.round
		v.OwnerSince = known.since
	}
	if len(o.byVIP) > len(s.VIPs) {
		maps.DeleteFunc(o.byVIP, func(_ string, known *ownership) bool { return known.round != o.round })
	}
	o.changes = o.changes[max(0, len(o.changes)-keptOwnerChanges):]
	s.OwnerChanges = slices.Clip(o.changes)
}

func (o *ownership) change(s *Status, v *VIPStatus) OwnerChange {
	c := OwnerChange{At: s.Time, VIP: v.Name, From: o.host, To: v.Owner, Reason: HandedOver}
	var from MemberStatus
	if c.From == s.Host {
		from = MemberStatus{Alive: true, Ready: s.Ready, Draining: s.Draining, Leaving: s.Stopping}
	} else if i := slices.IndexFunc(s.Members, func(m MemberStatus) bool { return m.Host == c.From }); i >= 0 {
		from = s.Members[i]
	}
	switch {
	case c.From == s.Host || c.To == s.Host:
		c.Reason = v.Reason
	case c.From == "" && !o.settled:
		c.Reason = Started
	case c.From == "":
		c.Reason = Vacant
	case from.Crashed:
		c.Reason = OwnerCrashed
	case !from.Alive:
		c.Reason = OwnerSilent
	case !from.Ready:
		c.Reason = OwnerUnready
	case c.To == "":
		c.Reason = OwnerReleased
	}
	switch {
	case v.Manual:
		c.Detail = "the administrator moved it"
	case !from.Alive:
		c.Detail = from.Reason
	case from.Leaving:
		c.Detail = string(c.From) + " is stopping"
	case from.Draining:
		c.Detail = string(c.From) + " is drained"
	case c.Reason == HandedOver && v.priorityOf(c.To) > v.priorityOf(c.From):
		c.Detail = string(c.To) + " has the higher priority"
	}
	return c
}

func (v *VIPStatus) priorityOf(host election.Host) uint8 {
	for _, view := range v.Views {
		if view.Host == host {
			return view.Priority
		}
	}
	return 0
}
