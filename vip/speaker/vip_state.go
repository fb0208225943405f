package speaker

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/election"
)

// vipState is the state of one VIP on this host.
type vipState struct {
	VIP
	interfaces []string // of its addresses, each once
	texts      []string // its addresses, for people; never changed
	bare       bool     // all addresses are IPv4 without a prefix: see Link.Mute
	group      *group   // nil for a VIP of the configuration
	bgp        bgpState

	id     uint32
	state  State
	since  time.Time
	reason Reason
	term   uint32 // of the own claim while Active, else of the last one
	heard  uint32 // highest term that any other host reported
	moves  uint64
	held   bool // the kernel holds all its addresses from the run before; only while Init

	impeded    bool          // see Config.Impeded
	lowered    bool          // this host publishes the lowest priority: see lowersPriority
	outranked  time.Time     // since when a healthier host could serve it; only while Active
	unsteady   time.Time     // like outranked, but a host that only reads its source more reliably counts too
	takenAlone bool          // it was taken before any member was heard; only while Active
	pinnedAt   int           // the level that the administrator accepted by moving it here; only while sticky
	released   bool          // the administrator does not want it here
	sticky     bool          // the administrator moved it here; only while Active
	wanted     election.Host // the target of a move that the administrator ordered; only while Active
	wantedAt   time.Time
	unready    time.Time // since when the proxy cannot serve this VIP; zero if it can
	evacuation evacuation

	drainUntil time.Time // the end of connection draining after a handover
	sharing    []Holder  // the holders that were last passed to Share
	shared     bool      // Share has been called

	blocked  time.Time // the kernel refused the addresses, so it is not able until then
	refusals int

	// Backup
	freed     freed
	freeSince time.Time // zero while somebody owns the VIP
	probe     probing
	early     early
	nextProbe time.Time
	pause     time.Duration // between probes that were answered
	occupant  net.HardwareAddr
	// ownerUnready is since when the owner cannot serve it, and this host could.
	ownerUnready time.Time

	// Active
	offer          offer
	skipped        map[election.Host]time.Time // hosts that ignored an offer, and until when they are skipped
	announces      []time.Time                 // due ones, in order
	contested      time.Time                   // announcements repeat until then, because an old owner's kernel may still answer
	announced      time.Time
	defend         time.Time // when to answer a conflict; zero if there is none
	check          probing   // the probe for other machines that answer for our VIP
	checkAt        time.Time // zero: nothing to check
	conflictSince  time.Time // since when another host has a weaker claim to it; zero if none has
	conflictHost   election.Host
	conflicts      uint64
	rival          net.HardwareAddr
	conflictLogged time.Time // when the last conflict was logged
}

func newVIPState(v VIP) *vipState {
	u := &vipState{VIP: v, id: v.id(), bare: true}
	for _, a := range v.Addresses {
		if v.Mode.BGP() {
			u.texts = append(u.texts, fmt.Sprintf("%s/%d lo", a.IP, a.IP.BitLen()))
			continue
		}
		u.bare = u.bare && a.IP.Is4() && a.Bits == a.IP.BitLen()
		u.texts = append(u.texts, fmt.Sprintf("%s/%d %s", a.IP, a.Bits, a.Interface))
		if !slices.Contains(u.interfaces, a.Interface) {
			u.interfaces = append(u.interfaces, a.Interface)
		}
	}
	return u
}

// freed is a host's report that it gave the VIP up.
type freed struct {
	term uint32
	at   time.Time
	host election.Host
}

// offer is an unfinished planned move.
type offer struct {
	to     election.Host // "" for none
	at     time.Time
	manual bool
}

// early is a probe for a VIP whose owner has missed heartbeats. If the owner is then judged silent, the result is already there.
type early struct {
	owner election.Host // "": none
	began time.Time
	token uint64 // of the probe while it is under way
	free  bool   // nobody answered
}

// earlyLasts is how long an early probe is valid: longer than from quiet to silent, and shorter than the owner needs to return.
const earlyLasts = 500 * time.Millisecond

type probing struct {
	token uint64
}

// The timing of probes, announcements and handovers.
const (
	// claimStep is how much longer each next rank waits before it takes a free VIP.
	claimStep = 200 * time.Millisecond
	// claimTimeout is how long another host's probing is waited for.
	claimTimeout = time.Second
	// releaseValidFor is how long an owner's report that it gave a VIP up makes a probe unnecessary.
	releaseValidFor = 2 * time.Second
	// probePause and maxProbePause bound the time between probes while a silent host's kernel still answers for a VIP.
	probePause    = 100 * time.Millisecond
	maxProbePause = 200 * time.Millisecond
	// maxForeignPause is the same for a machine that is not one of our hosts.
	maxForeignPause = 5 * time.Second
	// probeRetry follows a probe that could not be sent.
	probeRetry = 300 * time.Millisecond
	// defenceGap is the shortest time between two answers to conflicting announcements.
	defenceGap = 100 * time.Millisecond
	// contestedEvery is how often the winner announces while an old owner's kernel may still answer.
	contestedEvery = time.Second
	// conflictAnnounceFor is how long an owner repeats its announcements after a silent host announced the VIP, too.
	conflictAnnounceFor = 5 * time.Second
	// checkGap is the shortest time between two probes for other machines that answer.
	checkGap = 500 * time.Millisecond
	// conflictTimeout is how long an owner waits for one with a weaker claim to give way. After that it assumes that it is not heard, and rank
	// decides.
	conflictTimeout = time.Second
	// unheardTimeout is the same if we have the better rank, and our announcements have not made the other owner give way.
	unheardTimeout = 3 * time.Second
	// evacuationTimeout is how long a VIP whose proxy cannot serve waits for a host that can.
	evacuationTimeout = 100 * time.Millisecond
	// commonStallGrace is added to that if all proxies were silent and another one is back first.
	commonStallGrace = 200 * time.Millisecond
	// ownerOfferTimeout is how long a host that can serve waits for an offer from an owner that cannot. It covers commonStallGrace and the delay of a
	// message.
	ownerOfferTimeout = 600 * time.Millisecond
	// refreshAnnounce is how often an owner announces for switches that forget.
	refreshAnnounce = 30 * time.Second
	// kernelMargin is how much longer than asked for the kernel keeps an address (measured: up to 0.3 s).
	kernelMargin = 400 * time.Millisecond
	// refusalPause follows a refusal of the kernel, doubling with each up to maxRefusalPause.
	refusalPause    = time.Second
	maxRefusalPause = 30 * time.Second
	// skipPause is how long a successor that did not take over is passed over.
	skipPause = 10 * time.Second
	// requestLasts is how long a request for a move is published.
	requestLasts = 2 * time.Second
	// conflictLogGap is the shortest time between two log lines about conflicts of one VIP.
	conflictLogGap = 10 * time.Second
	// healthTimeout is how long the start waits for the proxy's first health report.
	healthTimeout = 2 * time.Second
)

// announceAfter is the schedule of a new owner's announcements. They repeat, because a frame may be lost, or a neighbour may be within its
// locktime of 1 s.
func announceAfter() []time.Duration {
	return []time.Duration{0, 20 * time.Millisecond, 100 * time.Millisecond, 500 * time.Millisecond}
}

func (u *vipState) priority() uint8 {
	if u.lowered {
		return election.MinPriority
	}
	if u.Priority == 0 || u.Mode == ByAll {
		return election.DefaultPriority
	}
	return u.Priority
}

// highestTerm is the highest term that is known.
func (u *vipState) highestTerm() uint32 { return max(u.term, u.heard) }

// onLink reports that this host answers ARP and NDP for the VIP.
func (u *vipState) onLink() bool { return u.state == Active && !u.Mode.BGP() }

func (u *vipState) has(ip netip.Addr) bool {
	return slices.ContainsFunc(u.Addresses, func(a Address) bool { return a.IP == ip })
}

// scheduleAnnounces restarts the series of announcements. contest is how long the old owner's kernel may still answer, or 0; the series lasts
// beyond that.
func (u *vipState) scheduleAnnounces(now time.Time, contest time.Duration) {
	u.announces = u.announces[:0]
	for _, after := range announceAfter() {
		u.announces = append(u.announces, now.Add(after))
	}
	if contest > 0 {
		u.contest(now, contest+kernelMargin)
		u.announces = append(u.announces, now.Add(contest+kernelMargin))
	}
}

func (u *vipState) contest(now time.Time, d time.Duration) {
	if until := now.Add(d); until.After(u.contested) {
		u.contested = until
	}
}

// announceDue reports whether to announce now, and takes what was due off the list.
func (u *vipState) announceDue(now time.Time) bool {
	due := !u.defend.IsZero() && !now.Before(u.defend) || !now.Before(u.nextRepeat(now))
	for len(u.announces) > 0 && !now.Before(u.announces[0]) {
		u.announces = u.announces[1:]
		due = true
	}
	if due {
		u.defend = time.Time{}
		u.announced = now
	}
	return due
}

func (u *vipState) nextRepeat(now time.Time) time.Time {
	if now.Before(u.contested) {
		return u.announced.Add(contestedEvery)
	}
	return u.announced.Add(refreshAnnounce)
}

// nextAnnounce is when announceDue will be true; only while Active.
func (u *vipState) nextAnnounce(now time.Time) time.Time {
	next := u.nextRepeat(now)
	if len(u.announces) > 0 && u.announces[0].Before(next) {
		next = u.announces[0]
	}
	if !u.defend.IsZero() && u.defend.Before(next) {
		next = u.defend
	}
	return next
}

// want notes that the administrator wants the VIP moved.
func (u *vipState) want(to election.Host, now time.Time) {
	u.wanted = to
	u.wantedAt = now
	delete(u.skipped, to)
}

// reset resets the state of owning and claiming.
func (u *vipState) reset() {
	u.sticky = false
	u.outranked = time.Time{}
	u.unsteady = time.Time{}
	u.wanted = ""
	u.offer = offer{}
	u.announces = nil
	u.contested = time.Time{}
	u.defend = time.Time{}
	u.checkAt = time.Time{}
	u.conflictSince = time.Time{}
	u.unready = time.Time{}
	u.probe = probing{}
	u.check = probing{}
	u.early = early{}
	u.skipped = nil
	u.freeSince = time.Time{}
	u.nextProbe = time.Time{}
	u.pause = 0
	u.occupant = nil
	u.ownerUnready = time.Time{}
	u.evacuation = evacuation{}
	u.held = false
}
