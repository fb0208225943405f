package speaker

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/election"
)

// vipState is this host's state for one virtual IP (VIP).
//
// A host "can serve" if its proxy is ready for the VIP's traffic.
type vipState struct {
	VIP
	interfaces      []string      // the distinct interfaces of the addresses
	addressStrings  []string      // the addresses formatted for Status, which shares the slice
	withheld        []string      // the configured addresses that are left out of Addresses
	onlyIPv4Slash32 bool          // all addresses are IPv4 /32, so they depend on other routes of the interface
	group           *addressGroup // set only if the VIP's addresses can change at run time
	bgp             bgpState

	id                uint32 // identifies the VIP in messages between hosts
	state             State
	stateSince        time.Time
	reason            Reason
	term              uint32 // the term with which this host last took the VIP; as in Raft, each change of owner raises the term
	highestMemberTerm uint32 // the highest term that any other host has reported
	takeovers         uint64

	impeded         bool // this host cannot fully serve the VIP
	priorityLowered bool // this host publishes the lowest priority, so that the owner does not offer it the VIP
	takenAlone      bool // this host took the VIP before it had heard from any other host

	releasedByAdmin bool
	lastRelease     releaseNotice // the latest report that an owner has given the VIP up
	drainUntil      time.Time     // the end of connection draining after this host has lost the VIP
	drainExtension  drainExtension
	unusableSince   stopwatch // runs while this host's connections cannot make progress
	holders         reportedHolders
	kernelBackoff   kernelBackoff
	conflicts       conflictHistory

	tenure
}

// tenure is the state that lasts only until this host next takes the VIP or gives it up. It is then replaced as a whole, so no timer,
// offer or probe result can reach into the next tenure.
type tenure struct {
	adoptable bool // In the state Init, the previous process has left all addresses in the kernel.

	takeover takeover // for the state Backup

	// These are for the state Active.
	tookOverAfterFault bool
	announcements      announcements
	rivals             rivalWatch
	handover           handover
	handoverDelays     handoverDelays
	pin                pin
}

func newVIPState(v VIP) *vipState {
	s := &vipState{VIP: v, id: v.id(), onlyIPv4Slash32: true}
	for _, a := range v.Addresses {
		if v.Mode.BGP() { // such addresses are on the loopback of every host, and depend on no other interface
			s.addressStrings = append(s.addressStrings, fmt.Sprintf("%s/%d lo", a.IP, a.IP.BitLen()))
			continue
		}
		if !a.IP.Is4() || a.Bits != a.IP.BitLen() {
			s.onlyIPv4Slash32 = false
		}
		s.addressStrings = append(s.addressStrings, fmt.Sprintf("%s/%d %s", a.IP, a.Bits, a.Interface))
		if !slices.Contains(s.interfaces, a.Interface) {
			s.interfaces = append(s.interfaces, a.Interface)
		}
	}
	return s
}

// releaseNotice is a host's report that it gave the VIP up.
type releaseNotice struct {
	term uint32
	at   time.Time
	host election.Host
}

// runningProbe identifies a probe in progress. The token 0 means that there is none.
type runningProbe struct {
	token uint64
}

const (
	// takeoverStagger staggers takeovers: each candidate for an unowned VIP waits this much longer than the next better candidate.
	takeoverStagger = 200 * time.Millisecond
	// claimTimeout is how long this host defers to another host that is about to take the VIP.
	claimTimeout = time.Second
	// releaseValidFor is how long an owner's report that it gave a VIP up makes a probe unnecessary.
	releaseValidFor = 2 * time.Second
	// minProbeBackoff and maxProbeBackoff bound the time between probes while a silent host's kernel still responds for a VIP.
	minProbeBackoff = 100 * time.Millisecond
	maxProbeBackoff = 200 * time.Millisecond
	// maxForeignProbeBackoff replaces maxProbeBackoff if the responding machine is not part of the group.
	maxForeignProbeBackoff = 5 * time.Second
	// probeRetry is the delay after a probe that could not be sent.
	probeRetry = 300 * time.Millisecond
	// defenseGap is the minimum time between two responses to conflicting announcements.
	defenseGap = 100 * time.Millisecond
	// contestedAnnounceInterval is the interval of announcements while an old owner's kernel may still respond.
	contestedAnnounceInterval = time.Second
	// conflictAnnounceFor is how long an owner repeats its announcements after a silent host announced the VIP, too.
	conflictAnnounceFor = 5 * time.Second
	// rivalProbeDelay is the minimum time from an announcement to the probe that a conflict triggers.
	rivalProbeDelay = 500 * time.Millisecond
	// evacuationTimeout is how long an owner whose proxy has failed waits for a successor to take the VIP.
	evacuationTimeout = 100 * time.Millisecond
	// commonStallGrace applies if the proxies of all hosts were unresponsive at the same time, and another host's proxy has recovered
	// first. The owner then gives its own proxy this long to recover before it hands the VIP over.
	commonStallGrace = 200 * time.Millisecond
	// ownerOfferTimeout is how long a host that can serve waits for an offer from an owner that cannot. It covers commonStallGrace and the
	// delay of a message.
	ownerOfferTimeout = 600 * time.Millisecond
	// routineAnnounceInterval is the interval of routine announcements, which keep the tables of switches from expiring.
	routineAnnounceInterval = 30 * time.Second
	// kernelMargin allows for the kernel keeping an address beyond its lifetime (measured: up to 0.3 s).
	kernelMargin     = 400 * time.Millisecond
	minKernelBackoff = time.Second
	maxKernelBackoff = 30 * time.Second
	// ignoredOfferBackoff is how long a host gets no further offer after it has ignored one.
	ignoredOfferBackoff = 10 * time.Second
	// moveRequestLifetime is how long a request for a move is published.
	moveRequestLifetime = 2 * time.Second
	// foreignClaimRetention is how long the status shows a claim by a machine outside the group. keepalived, for example, announces an
	// address only when it takes it.
	foreignClaimRetention = 15 * time.Minute
	// conflictLogGap is the shortest time between two log lines about conflicts of one VIP.
	conflictLogGap = 10 * time.Second
	// healthTimeout is how long the start waits for the proxy's first health report.
	healthTimeout = 2 * time.Second
)

func (vip *vipState) priority() uint8 {
	if vip.priorityLowered {
		return election.MinPriority
	}
	if vip.Priority == 0 || vip.Mode == ByAll {
		return election.DefaultPriority
	}
	return vip.Priority
}

func (vip *vipState) highestTerm() uint32 { return max(vip.term, vip.highestMemberTerm) }

// isActiveOnLink reports whether this host responds to ARP and NDP for the VIP.
func (vip *vipState) isActiveOnLink() bool { return vip.state == Active && !vip.Mode.BGP() }

func (vip *vipState) hasIP(ip netip.Addr) bool {
	return slices.ContainsFunc(vip.Addresses, func(a Address) bool { return a.IP == ip })
}
