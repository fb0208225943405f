package speaker

import (
	"log/slog"
	"slices"
	"time"

	"headgate/vip/election"
)

// State is the state of a virtual IP (VIP) on this host. The states correspond to those of VRRP.
type State int

// The states.
const (
	Init   State = iota // after a start or a stall, this host waits for the other hosts before it takes the VIP
	Backup              // this host does not own the VIP
	Active              // this host has configured and announced the VIP's addresses
)

func (s State) String() string {
	switch s {
	case Backup:
		return "backup"
	case Active:
		return "active"
	default:
		return "init"
	}
}

func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText yields Init for an unknown name.
func (s *State) UnmarshalText(text []byte) error {
	switch string(text) {
	case "backup":
		*s = Backup
	case "active":
		*s = Active
	default:
		*s = Init
	}
	return nil
}

// Reason is why a VIP changed its state on this host; logs and metrics carry it.
type Reason string

// These are the reasons for becoming Active.
const (
	Adopted       Reason = "adopted"        // the previous process had left the VIP in the kernel
	Vacant        Reason = "vacant"         // no owner was known, and a probe got no response
	OwnerReleased Reason = "owner-released" // the owner reported that it had given the VIP up
	OwnerCrashed  Reason = "owner-crashed"  // the owner's VIP process is known to have ended
	OwnerSilent   Reason = "owner-silent"   // the owner's heartbeats timed out, and a probe got no response
	OwnerUnready  Reason = "owner-unready"  // the owner's proxy cannot serve, or the owner receives nothing
	HandedOver    Reason = "handed-over"    // a planned move to or from this host
	Joined        Reason = "joined"         // this host has joined the hosts that announce the VIP for ECMP
)

// These reasons, and HandedOver, are the reasons for becoming Backup or Init. HigherTerm, LowerRank, DeafRival and RivalAnswers resolve a
// conflict between two owners.
const (
	Started       Reason = "started"         // the start-up wait has ended
	HigherTerm    Reason = "higher-term"     // the other owner has a higher term
	LowerRank     Reason = "lower-rank"      // the other owner has the same term, and ranks better
	DeafRival     Reason = "deaf-rival"      // the other owner should give way, but does not receive this host's heartbeats
	RivalAnswers  Reason = "rival-answers"   // the other owner sends no heartbeats, but responds to probes
	ProxyNotReady Reason = "proxy-not-ready" // the proxy is dead, hangs, or has no complete configuration
	LinkDown      Reason = "link-down"       // an interface of the VIP is down or gone, or no BGP session carries it
	KernelRefused Reason = "kernel-refused"  // the kernel rejected the addresses
	Released      Reason = "released"        // the administrator told this host to give the VIP up
	Stalled       Reason = "stalled"         // this process was paused for so long that the addresses expired
	Stopped       Reason = "stopped"         // this process is shutting down
)

// Transition is one change of state of one VIP.
type Transition struct {
	VIP      string        `json:"vip"`
	From     State         `json:"from"`
	To       State         `json:"to"`
	Term     uint32        `json:"term"`
	Reason   Reason        `json:"reason"`
	Member   election.Host `json:"peer,omitempty"` // the previous or next owner, if known
	Detail   string        `json:"detail,omitempty"`
	Priority uint8         `json:"priority"`
	At       time.Time     `json:"at"`
	// Drains is set if this host has given the VIP up, and keeps serving its open connections for Config.DrainTime.
	Drains bool `json:"-"`
	// ExtendsDrain is set if they are kept for longer while they are in use. The caller must report that with SetVIPsInUse.
	ExtendsDrain bool `json:"-"`
}

const maxRecentTransitions = 32

// stateChange describes a transition that has been decided but not made yet.
type stateChange struct {
	to     State
	reason Reason
	member election.Host
	detail string

	isCausedByFault bool
}

// The kernel is updated later in the same step.
func (m *machine) changeState(vip *vipState, now time.Time, c stateChange) {
	t := Transition{
		VIP: vip.Name, From: vip.state, To: c.to, Term: vip.highestTerm(), Reason: c.reason, Member: c.member, Detail: c.detail,
		Priority: vip.priority(), At: now,
	}
	if c.to == Active {
		t.Term = vip.term // an owner reports the term of its own ownership, instead of the highest term that it knows
	}
	vip.state = c.to
	vip.stateSince = now
	vip.reason = c.reason
	m.desiredAddressesCache = nil
	wasLeftByCrash := t.From == Init && c.to == Backup && vip.adoptable
	t.Drains = (t.From == Active || wasLeftByCrash) && m.keepsConnections(vip, c.reason)
	t.ExtendsDrain = t.Drains && c.isCausedByFault && !vip.Mode.BGP()
	if t.Drains {
		vip.drainUntil = now.Add(m.DrainTime)
		vip.drainExtension = drainExtension{}
	}
	if t.ExtendsDrain {
		vip.drainExtension.limit = now.Add(maxExtendedDrain)
	}
	// After a planned move, this host keeps announcing the VIP for convergenceTime, until the routers have learned the new owner's route.
	if t.From == Active && c.reason == HandedOver && vip.Mode == ByOwner {
		vip.bgp.lingerUntil = now.Add(convergenceTime)
	}
	m.recentTransitions = append(m.recentTransitions, t)
	// Keep only the newest transitions, in a new slice, because earlier Status snapshots share the old one.
	excess := max(0, len(m.recentTransitions)-maxRecentTransitions)
	m.recentTransitions = slices.Clone(m.recentTransitions[excess:])
	m.Log.Info("VIP "+t.To.String(), //nolint:sloglint // the state is one of three words
		slog.String("vip", t.VIP), slog.String("from", t.From.String()), slog.String("reason", string(t.Reason)),
		slog.Uint64("term", uint64(t.Term)), slog.String("peer", string(t.Member)), slog.String("detail", t.Detail))
	if m.Observe != nil {
		m.Observe(t)
	}
}
