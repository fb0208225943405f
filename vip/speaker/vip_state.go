package speaker

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"headgate/vip/election"
)

// vipState is this host's state for one virtual IP (VIP). As in VRRP, the state is Init while this host waits to hear from the others,
// Active while it owns the VIP, and otherwise Backup.
//
// In a planned move, the owner offers the VIP to another host, which then takes it. In a failover, the owner's heartbeats time out, so it
// is silent. A backup then probes the VIP with an ARP or NDP query, and takes it only if no machine responds. In both cases the new owner
// announces the VIP with gratuitous ARP or NDP packets, which direct the traffic to it.
//
// A "member" is another host of the same group. A host "can serve" if its proxy is ready for the VIP's traffic.
type vipState struct {
	VIP                           // the configuration, such as Name, Addresses and Mode
	interfaces      []string      // the distinct interfaces of the addresses
	addressStrings  []string      // the addresses formatted for Status, which shares the slice
	onlyIPv4Slash32 bool          // all addresses are IPv4 /32, so they depend on other routes of the interface
	group           *addressGroup // set only if the VIP's addresses can change at run time
	bgp             bgpState

	id                uint32 // identifies the VIP in messages between hosts
	state             State
	stateSince        time.Time // when state last changed
	reason            Reason    // why state last changed
	term              uint32    // the term with which this host last took the VIP; as in Raft, each change of owner raises the term
	highestMemberTerm uint32    // the highest term that any other host has reported
	takeovers         uint64    // how often this host has taken the VIP
	adoptable         bool      // the previous process has left all addresses in the kernel; only used in Init

	impeded         bool // this host cannot fully serve the VIP
	priorityLowered bool // this host publishes the lowest priority, so that the owner does not offer it the VIP
	takenAlone      bool // this host took the VIP before it had heard from any other host

	// The owner hands the VIP to a healthier host after a delay. If that host serves traffic better, the delay is a few seconds. If its only
	// advantage is that it can still read configuration updates, the delay is two minutes. Each field holds when its delay began, or zero if
	// it is not running.
	shortDelayStart time.Time // runs only in the first case
	longDelayStart  time.Time // runs in both cases

	// These fields hold the administrator's orders.
	releasedByAdmin bool          // this host was told to give the VIP up
	pinned          bool          // the VIP was moved to this host
	pinnedLevel     int           // the best health level of this host since the move; the pin holds only while the host is that healthy
	moveTarget      election.Host // the host to which this owner was told to move the VIP
	moveRequestedAt time.Time

	proxyUnreadySince time.Time  // when the proxy became unable to serve; zero while it can
	evacuation        evacuation // the progress of the handover after the proxy has failed

	drainUntil      time.Time // the end of connection draining after a handover
	lastHolders     []Holder  // the other hosts with connections, as last passed to Config.OnHoldersChange
	holdersReported bool      // Config.OnHoldersChange has been called

	kernelBackoffUntil time.Time // the end of the backoff after the kernel has refused the addresses
	kernelRefusals     int       // consecutive refusals, which lengthen that backoff

	// These fields are used in the state Backup.
	lastRelease         releaseNotice    // the latest report that an owner has given the VIP up
	unownedSince        time.Time        // zero while somebody owns the VIP
	takeoverProbe       runningProbe     // checks that the VIP is free before this host takes it
	earlyProbe          earlyProbe       // makes the same check in advance, when the owner first misses heartbeats
	nextTakeoverProbeAt time.Time        // the earliest time for the next takeoverProbe
	probeBackoff        time.Duration    // the backoff between probes while another machine responds
	occupantMAC         net.HardwareAddr // the MAC address of that machine
	// ownerUnreadySince is when this host noticed that it could serve the VIP, while the owner cannot.
	ownerUnreadySince time.Time

	// These fields are used in the state Active.
	offer                  offer
	noOfferUntil           map[election.Host]time.Time // hosts that ignored an offer, and until when they are skipped
	scheduledAnnouncements []time.Time                 // the times of the scheduled announcements, in order
	contestedUntil         time.Time                   // until then, another kernel may respond too, so announcements are frequent
	lastAnnounced          time.Time
	defendAt               time.Time        // when to respond to a conflicting announcement; zero if there is none
	rivalProbe             runningProbe     // checks whether another machine responds for the VIP too
	rivalProbeAt           time.Time        // zero if no such probe is scheduled
	secondOwnerSince       time.Time        // when this host first saw that secondOwner owns the VIP too
	secondOwner            election.Host    // a member that also reports owning the VIP, and should give way
	conflicts              uint64           // how often another machine has announced the VIP or responded for it
	rivalMAC               net.HardwareAddr // the other machine in the last conflict
	foreignMAC             net.HardwareAddr // the last rival that was no member
	foreignAt              time.Time
	conflictLoggedAt       time.Time // when the last conflict was logged
}

func newVIPState(v VIP) *vipState {
	s := &vipState{VIP: v, id: v.id(), onlyIPv4Slash32: true} // The loop resets the flag if it finds an address that is no IPv4 /32.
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

// offer is a planned handover that the other host has not completed yet.
type offer struct {
	to     election.Host // "" for none
	at     time.Time
	manual bool // the administrator has ordered the move
}

// earlyProbe is a probe that starts when the owner first misses heartbeats. If the owner becomes silent, the result is already known.
type earlyProbe struct {
	owner     election.Host // "" if there is no early probe
	began     time.Time
	token     uint64 // identifies the probe while it runs
	foundFree bool   // no other machine has responded
}

// earlyProbeValidity is how long the result of an early probe may be used. It must be long enough to last from the first missed heartbeats
// until they time out. It must be too short for the owner to come back in the meantime.
const earlyProbeValidity = 500 * time.Millisecond

// runningProbe identifies a probe in progress. The token 0 means that there is none.
type runningProbe struct {
	token uint64
}

// The timing of probes, announcements and handovers.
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
	// conflictTimeout is how long this host waits for a second owner with a lower term to give way. That host should do so as soon as it hears
	// from this one. If it does not, it probably gets no heartbeats from this host. So after this time, this host gives way instead, provided
	// that the second owner ranks better in the election.
	conflictTimeout = time.Second
	// maxConflictDuration is how long such a conflict may last before this host gives way even though it ranks better.
	maxConflictDuration = 3 * time.Second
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
	kernelMargin = 400 * time.Millisecond
	// minKernelBackoff is the first backoff after the kernel has refused an address. It doubles up to maxKernelBackoff.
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

// announceSchedule returns the delays of a new owner's announcements. They are repeated because a frame may be lost, and because a
// neighbor may ignore updates to an ARP entry that is less than 1 s old (the sysctl locktime).
func announceSchedule() []time.Duration {
	return []time.Duration{0, 20 * time.Millisecond, 100 * time.Millisecond, 500 * time.Millisecond}
}

// priority returns the election priority that this host publishes. If all hosts announce the VIP (ByAll), the configured one is ignored.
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

// scheduleAnnouncements restarts the series of announcements. contestFor is how long the old owner's kernel may still respond, or 0.
// Announcements repeat during that time, and a final announcement follows it.
func (vip *vipState) scheduleAnnouncements(now time.Time, contestFor time.Duration) {
	vip.scheduledAnnouncements = vip.scheduledAnnouncements[:0]
	for _, after := range announceSchedule() {
		vip.scheduledAnnouncements = append(vip.scheduledAnnouncements, now.Add(after))
	}
	if contestFor > 0 {
		vip.markContested(now, contestFor+kernelMargin)
		vip.scheduledAnnouncements = append(vip.scheduledAnnouncements, now.Add(contestFor+kernelMargin))
	}
}

// markContested records that another kernel may respond for the VIP for at least the duration d. During that time, this host repeats its
// announcements every contestedAnnounceInterval.
func (vip *vipState) markContested(now time.Time, d time.Duration) {
	if until := now.Add(d); until.After(vip.contestedUntil) {
		vip.contestedUntil = until
	}
}

// takeDueAnnouncement reports whether to announce now. If so, it updates the schedule as if the announcement had been sent.
func (vip *vipState) takeDueAnnouncement(now time.Time) bool {
	// An announcement is due in response to a conflict, as a periodic repeat, or as part of the scheduled series.
	defenseDue := !vip.defendAt.IsZero() && !now.Before(vip.defendAt)
	repeatDue := !now.Before(vip.nextPeriodicAnnouncement(now))
	due := defenseDue || repeatDue
	for len(vip.scheduledAnnouncements) > 0 && !now.Before(vip.scheduledAnnouncements[0]) {
		vip.scheduledAnnouncements = vip.scheduledAnnouncements[1:]
		due = true
	}
	if due {
		vip.defendAt = time.Time{}
		vip.lastAnnounced = now
	}
	return due
}

// nextPeriodicAnnouncement returns the time of the next periodic announcement.
func (vip *vipState) nextPeriodicAnnouncement(now time.Time) time.Time {
	if now.Before(vip.contestedUntil) {
		return vip.lastAnnounced.Add(contestedAnnounceInterval)
	}
	return vip.lastAnnounced.Add(routineAnnounceInterval)
}

// nextAnnouncement returns the time at which the next announcement is due. The result is only meaningful in the state Active.
func (vip *vipState) nextAnnouncement(now time.Time) time.Time {
	next := vip.nextPeriodicAnnouncement(now)
	if len(vip.scheduledAnnouncements) > 0 && vip.scheduledAnnouncements[0].Before(next) {
		next = vip.scheduledAnnouncements[0]
	}
	if !vip.defendAt.IsZero() && vip.defendAt.Before(next) {
		next = vip.defendAt
	}
	return next
}

// requestMove notes that the administrator wants the VIP moved.
func (vip *vipState) requestMove(to election.Host, now time.Time) {
	vip.moveTarget = to
	vip.moveRequestedAt = now
	delete(vip.noOfferUntil, to)
}

// reset clears the fields that belong to the state Active or Backup. It is called when this host takes or gives up the VIP.
func (vip *vipState) reset() {
	vip.pinned = false
	vip.shortDelayStart = time.Time{}
	vip.longDelayStart = time.Time{}
	vip.moveTarget = ""
	vip.offer = offer{}
	vip.scheduledAnnouncements = nil
	vip.contestedUntil = time.Time{}
	vip.defendAt = time.Time{}
	vip.rivalProbeAt = time.Time{}
	vip.secondOwnerSince = time.Time{}
	vip.proxyUnreadySince = time.Time{}
	vip.takeoverProbe = runningProbe{}
	vip.rivalProbe = runningProbe{}
	vip.earlyProbe = earlyProbe{}
	vip.noOfferUntil = nil
	vip.unownedSince = time.Time{}
	vip.nextTakeoverProbeAt = time.Time{}
	vip.probeBackoff = 0
	vip.occupantMAC = nil
	vip.ownerUnreadySince = time.Time{}
	vip.evacuation = evacuation{}
	vip.adoptable = false
}
