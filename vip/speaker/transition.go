package speaker

import (
	"log/slog"
	"slices"
	"time"

	"headgate/vip/election"
)

// State is this host's state for a VIP. The names are those of VRRP.
type State int

// The states.
const (
	Init   State = iota // just started or resumed after a stall; it waits and claims nothing
	Backup              // another host owns the VIP, or nobody can
	Active              // the addresses are on and announced
)

// String gives "init", "backup" or "active".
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

// MarshalText implements encoding.TextMarshaler.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler; what it does not know is Init.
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

// The reasons of becoming Active.
const (
	Adopted       Reason = "adopted"        // the kernel still held it from the run before
	Vacant        Reason = "vacant"         // no owner was known, and nobody answered a probe
	OwnerReleased Reason = "owner-released" // the owner said that it let go
	OwnerCrashed  Reason = "owner-crashed"  // the owner's speaker is proven to have ended
	OwnerSilent   Reason = "owner-silent"   // nothing was heard of the owner, and nobody answered a probe
	OwnerUnready  Reason = "owner-unready"  // the owner offered it, because its proxy cannot serve
	HandedOver    Reason = "handed-over"    // taken from, or given to, another host as planned
	Joined        Reason = "joined"         // all healthy hosts announce it, and this is one of them
)

// The reasons of becoming Backup or Init; HandedOver is one, too.
const (
	Started       Reason = "started"         // the start-up wait has ended
	HigherTerm    Reason = "higher-term"     // another host owns the VIP with a higher term
	LowerRank     Reason = "lower-rank"      // another host owns it with the same term, or does not listen, and has the better rank
	DeafRival     Reason = "deaf-rival"      // another owner with a weaker claim does not hear this host, and did not give way
	RivalAnswers  Reason = "rival-answers"   // a silent host answers for the VIP, and has the better rank
	ProxyNotReady Reason = "proxy-not-ready" // the proxy died, hangs, or has no complete revision
	LinkDown      Reason = "link-down"       // an interface of the VIP is down or gone, or no BGP session carries it
	KernelRefused Reason = "kernel-refused"  // the kernel did not take the addresses
	Released      Reason = "released"        // the administrator asked for it
	Stalled       Reason = "stalled"         // this process did not run for longer than the kernel keeps an address
	Stopped       Reason = "stopped"         // the speaker ends
)

// Reasons lists all reasons, for the series of a metric.
func Reasons() []Reason {
	return []Reason{
		Adopted, Vacant, OwnerReleased, OwnerCrashed, OwnerSilent, OwnerUnready, HandedOver, Joined, Started, HigherTerm, LowerRank, DeafRival, RivalAnswers,
		ProxyNotReady, LinkDown, KernelRefused, Released, Stalled, Stopped,
	}
}

// Transition is one change of state of one VIP.
type Transition struct {
	VIP      string        `json:"vip"`
	From     State         `json:"from"`
	To       State         `json:"to"`
	Term     uint32        `json:"term"`
	Reason   Reason        `json:"reason"`
	Member   election.Host `json:"peer,omitempty"`   // who it was taken from or left to, when that is known
	Detail   string        `json:"detail,omitempty"` // for people
	Priority uint8         `json:"priority"`
	At       time.Time     `json:"at"`
}

// recentTransitions is how many a Status reports.
const recentTransitions = 32

// change is a transition to be made.
type change struct {
	to     State
	reason Reason
	member election.Host
	detail string
}

// change notes and reports a transition; the kernel follows in reconcile.
func (m *machine) change(u *vipState, now time.Time, c change) {
	t := Transition{
		VIP: u.Name, From: u.state, To: c.to, Term: u.highestTerm(), Reason: c.reason, Member: c.member, Detail: c.detail,
		Priority: u.priority(), At: now,
	}
	if c.to == Active {
		t.Term = u.term
	}
	u.state = c.to
	u.since = now
	u.reason = c.reason
	m.wanted = nil
	if t.From == Active && (c.reason == HandedOver || u.Mode.BGP()) {
		u.drainUntil = now.Add(m.KeepFlows)
	}
	if t.From == Active && c.reason == HandedOver && u.Mode == ByOwner {
		u.bgp.lingers = now.Add(overlap)
	}
	m.recent = append(m.recent, t)
	m.recent = slices.Clone(m.recent[max(0, len(m.recent)-recentTransitions):])
	m.Log.Info("VIP "+t.To.String(), //nolint:sloglint // the state is one of three words
		slog.String("vip", t.VIP), slog.String("from", t.From.String()), slog.String("reason", string(t.Reason)),
		slog.Uint64("term", uint64(t.Term)), slog.String("peer", string(t.Member)), slog.String("detail", t.Detail))
	if m.Observe != nil {
		m.Observe(t)
	}
}
