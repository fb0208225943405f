package speaker

import (
	"maps"
	"slices"
	"time"

	"headgate/vip/election"
)

// maxOwnerChanges limits the history in Status.OwnerChanges.
const maxOwnerChanges = 200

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
type ownerHistory struct {
	byVIP   map[string]*ownership
	changes []OwnerChange // shared with readers of Status, so existing elements must not be modified
	round   uint64        // counts the calls of update
}

// ownership is the last known owner of one VIP.
type ownership struct {
	host            election.Host
	since           time.Time
	startupWaitOver bool   // at the previous update, this host had finished its start-up wait for the other hosts
	round           uint64 // the last round in which the VIP existed
}

// update records the changes since the previous snapshot, and fills in the fields OwnerSince and OwnerChanges of this snapshot.
func (o *ownerHistory) update(status *Status) {
	if o.byVIP == nil {
		o.byVIP = map[string]*ownership{}
	}
	o.round++
	for i := range status.VIPs {
		vip := &status.VIPs[i]
		if vip.Mode == ByAll { // all healthy hosts announce such a VIP, so it has no owner
			vip.OwnerSince = vip.Since
			continue
		}
		known := o.byVIP[vip.Name]
		if known == nil {
			known = &ownership{since: status.Time}
			o.byVIP[vip.Name] = known
		}
		if known.host != vip.Owner {
			o.changes = append(o.changes, known.describeChange(status, vip))
			known.host = vip.Owner
			known.since = status.Time
		}
		known.startupWaitOver = vip.State != Init
		known.round = o.round
		vip.OwnerSince = known.since
	}
	// Forget the VIPs that no longer exist.
	if len(o.byVIP) > len(status.VIPs) {
		maps.DeleteFunc(o.byVIP, func(_ string, known *ownership) bool { return known.round != o.round })
	}
	o.changes = o.changes[max(0, len(o.changes)-maxOwnerChanges):]
	status.OwnerChanges = slices.Clip(o.changes)
}

// describeChange builds the record for a VIP whose owner has just changed. If this host was not involved, the reason is inferred from
// the state of the previous owner. status.Host is this host, and status.Members are the other hosts.
func (o *ownership) describeChange(status *Status, vip *VIPStatus) OwnerChange {
	// HandedOver, a planned move, remains the reason unless a case of the first switch below applies.
	c := OwnerChange{At: status.Time, VIP: vip.Name, From: o.host, To: vip.Owner, Reason: HandedOver}
	var previousOwner MemberStatus // stays empty, and so counts as not alive, if the previous owner is unknown
	if c.From == status.Host {
		previousOwner = MemberStatus{Alive: true, Ready: status.Ready, Draining: status.Draining, Leaving: status.Stopping}
	} else if i := slices.IndexFunc(status.Members, func(m MemberStatus) bool { return m.Host == c.From }); i >= 0 {
		previousOwner = status.Members[i]
	}
	switch {
	case c.From == status.Host || c.To == status.Host:
		c.Reason = vip.Reason // the reason for this host's own change of state
	case c.From == "" && !o.startupWaitOver: // this host has only now learned who the owner is
		c.Reason = Started
	case c.From == "":
		c.Reason = Vacant
	case previousOwner.Crashed:
		c.Reason = OwnerCrashed
	case !previousOwner.Alive:
		c.Reason = OwnerSilent
	case !previousOwner.Ready:
		c.Reason = OwnerUnready
	case c.To == "":
		c.Reason = OwnerReleased
	}
	// Add an explanation, if one is known.
	switch {
	case vip.Pinned:
		c.Detail = "the administrator moved it"
	case !previousOwner.Alive:
		c.Detail = previousOwner.Reason
	case previousOwner.Leaving:
		c.Detail = string(c.From) + " is stopping"
	case previousOwner.Draining:
		c.Detail = string(c.From) + " is drained"
	case c.Reason == HandedOver && vip.priorityOf(c.To) > vip.priorityOf(c.From):
		c.Detail = string(c.To) + " has the higher priority"
	}
	return c
}

// priorityOf returns the priority that a host has published for the VIP, or 0 if it has published none.
func (v *VIPStatus) priorityOf(host election.Host) uint8 {
	for _, view := range v.Views { // A view is what one host says about the VIP.
		if view.Host == host {
			return view.Priority
		}
	}
	return 0
}
