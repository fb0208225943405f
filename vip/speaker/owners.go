package speaker

import (
	"maps"
	"slices"
	"time"

	"headgate/vip/election"
)

// maxOwnerChanges limits the history in Status.OwnerChanges.
const keptOwnerChanges = 200

// OwnerChange records that this host has seen a virtual IP (VIP) get another owner. It may be a move between two other hosts, whereas
// a Transition is always about this host.
type OwnerChange struct {
	At     time.Time     `json:"at"`
	VIP    string        `json:"vip"`
	From   election.Host `json:"from"` // From and To are "" for no owner
	To     election.Host `json:"to"`
	Reason Reason        `json:"reason"`
	Detail string        `json:"detail,omitempty"` // a human-readable explanation
}

// ownerHistory derives the changes of owner by comparing successive Status snapshots.
type owners struct {
	byVIP   map[string]*ownership
	changes []OwnerChange // shared with readers of Status, so existing elements must not be modified
	round   uint64        // counts the calls of update
}

// ownership is the last known owner of one VIP.
type ownership struct {
	host    election.Host
	since   time.Time
	settled bool   // this host has finished waiting for the other hosts at start-up
	round   uint64 // the last round in which the VIP existed
}

// update records the changes since the previous snapshot, and fills in the fields OwnerSince and OwnerChanges of this snapshot.
func (o *owners) note(s *Status) {
	if o.byVIP == nil {
		o.byVIP = map[string]*ownership{}
	}
	o.round++
	for i := range s.VIPs {
		v := &s.VIPs[i]
		if v.Mode == ByAll { // all healthy hosts announce such a VIP, so it has no owner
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

// describeChange builds the record for a VIP whose owner has just changed. If this host was not involved, the reason is inferred from
// the state of the previous owner.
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
