// Package floating moves virtual IP addresses (VIPs) in networks where ARP has no effect. In such networks, the hosting provider
// routes an address to a server only after a call to its API. The administrator supplies a hook (the setting vip.hook) that makes this
// call.
//
// The host that owns a VIP runs the hook until it succeeds; see Assigner. Until then, the provider may still send the traffic to another
// host, so the other hosts accept that traffic and poll the owner for its progress; see Watcher.
package floating

import "fmt"

// State is the progress of the hook for one VIP. Hosts exchange these values, so they must not change.
type State string

// These are the possible states.
const (
	Assigning State = "assigning" // the first run since the host took the VIP has not ended
	Assigned  State = "assigned"  // the last run succeeded
	Failing   State = "failing"   // the last run failed, and will be retried
	Unknown   State = "unknown"   // the owner is another host, and did not respond
	NoHook    State = "no-hook"   // the owner is another host that has no hook
)

// Assignment says whether the provider routes a VIP to its owner.
type Assignment struct {
	VIP   string `json:"vip"`
	Owner string `json:"owner"`
	State State  `json:"state"`
	// Confirmed is set once the hook has succeeded since the owner took the VIP. It stays set if a later run fails.
	Confirmed bool `json:"confirmed"`
	Failures  int  `json:"failures,omitempty"`
	// Error is the reason for the states Failing and Unknown.
	Error string `json:"error,omitempty"`
}

// Pending reports whether the owner's hook has yet to succeed for the first time. Until then, the provider may still route the VIP to
// another host. An owner without a hook is never pending, because there is nothing to wait for.
func (a Assignment) Pending() bool { return !a.Confirmed && a.State != NoHook }

func (a Assignment) String() string {
	switch a.State {
	case Assigned:
		return fmt.Sprintf("vip.hook has assigned %s to %s", a.VIP, a.Owner)
	case Failing:
		return fmt.Sprintf("vip.hook fails for %s on %s, and is retried (attempt %d: %s)", a.VIP, a.Owner, a.Failures, a.Error)
	case Unknown:
		return fmt.Sprintf("%s cannot be asked whether its vip.hook has assigned %s: %s", a.Owner, a.VIP, a.Error)
	case NoHook:
		return fmt.Sprintf("%s owns %s but has no vip.hook, so check yourself that the provider routes it there", a.Owner, a.VIP)
	default:
		return fmt.Sprintf("vip.hook is still assigning %s to %s", a.VIP, a.Owner)
	}
}
