package heartbeat

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/internal/tick"
)

const (
	// nonceLifetime is how long the response to a challenge is accepted as proof that the member is alive.
	nonceLifetime = time.Second
	// missesUntilChannelLost is the number of intervals without packets after which a single channel is reported as Lost. It allows enough
	// time for a TCP retransmission.
	missesUntilChannelLost = 10
	// keptIncarnations is how many earlier processes of a host are remembered. If one of them responds again, two processes are using the
	// same host name.
	keptIncarnations = 8
	// challengesPerInterval is how often a member is challenged while its heartbeats are overdue.
	challengesPerInterval = 4
	// largeGroupSize defines a large group: with at least this many other hosts, this host sends fewer heartbeats over TCP.
	largeGroupSize = 5
)

// monitor is the state machine that reaches the verdicts. It does no I/O: the caller passes in packets and the current time, and takes
// the queued events and challenges.
//
// The caller also calls tick at least once per interval. A tick that comes late reveals a "stall", a time in which this process did not
// run, and so could not receive heartbeats.
type monitor struct {
	monitorConfig
	channels         []ChannelName
	optionalChannels []ChannelName // the channels that members need not use, and that are never reported as Lost
	members          map[string]*memberState
	lastTick         time.Time
	nextTick         time.Time // the latest time for the next tick
	graceUntil       time.Time // after this process has started or was stalled, no member is declared Silent before this time
	stalls           uint64
	duplicateSelf    memberState // stands for another process that uses this host's name, so that it can be challenged like a member

	events      []Event // undelivered events, oldest first
	loggedCount int     // the caller has already logged this many events at the start of the queue
	challenges  []queuedChallenge
}

type monitorConfig struct {
	self                string
	incarnation         uint64
	interval            time.Duration
	misses              int
	crashConfirmTimeout time.Duration
}

func (c monitorConfig) memberTimeout() time.Duration { return time.Duration(c.misses) * c.interval }

// quietThreshold is the time without packets after which the early warning Quiet is reported. It leaves the caller time to probe the
// member before memberTimeout, but is long enough that late heartbeats rarely trigger it.
func (c monitorConfig) quietThreshold() time.Duration {
	return c.memberTimeout() - c.quietLeadTime()
}

// quietLeadTime is how long before the verdict Silent the warning Quiet is due.
func (c monitorConfig) quietLeadTime() time.Duration {
	return min(c.interval, c.memberTimeout()/3)
}

// stallThreshold is how late a tick must be to count as a stall.
//
// The threshold must not exceed quietLeadTime, the time in which an overdue member is challenged. Otherwise this process could miss all of
// that time without noticing a stall, and would declare the member Silent without having challenged it.
func (c monitorConfig) stallThreshold() time.Duration {
	return min(c.interval*3/4, c.quietLeadTime())
}

type queuedChallenge struct {
	host  string
	nonce [nonceBytes]byte
}

type memberState struct {
	Member
	incarnation       uint64 // the process whose packets are accepted; 0 if there is none yet
	pastIncarnations  []uint64
	dialedIncarnation uint64 // the process that last answered at Address
	contender         uint64 // another process that has answered while the accepted one seemed alive
	duplicate         uint64 // a contender that the accepted process has outlived, so that it was no restart
	verdict           Kind   // Up, Crashed, Silent or Left; 0 until the member has responded for the first time
	verdictTime       time.Time
	verdictReason     string
	channels          map[ChannelName]*channelState

	publishedState []byte
	stateSequence  uint64 // the sequence number of the packet that carried publishedState

	nonce         [nonceBytes]byte
	nonceCreated  time.Time // zero if no challenge is outstanding
	challengeSent time.Time

	sessionClosed   bool // the process closed a TCP session, and has not proved to be alive since
	crashSuspected  bool // the session was closed, and a new connection was then refused
	suspicionReason string
	crashDeadline   time.Time // when the suspected crash will be reported

	quietReported bool      // Quiet was reported, and no packet has arrived since
	lastClash     time.Time // when Clash was last reported

	crashes, silences, falseCrashes, falseSilences, disprovedSuspicions uint64
}

type channelState struct {
	DetectorStatus
	highestSequence uint64
}

func newMonitor(c monitorConfig, now time.Time) *monitor {
	return &monitor{
		monitorConfig: c, channels: []ChannelName{Session, UDP}, members: map[string]*memberState{}, lastTick: now, nextTick: now.Add(c.interval),
	}
}

// start resets the timers, so that the time since newMonitor is not mistaken for a stall.
func (m *monitor) start(now time.Time) {
	m.lastTick = now
	m.nextTick = now.Add(m.interval)
	m.graceUntil = now.Add(m.memberTimeout())
}

// Members that were already watched keep their state.
func (m *monitor) setMembers(members []Member) {
	wanted := map[string]bool{}
	for _, wantedMember := range members {
		wanted[wantedMember.Host] = true
		known := m.members[wantedMember.Host]
		if known == nil {
			known = &memberState{channels: map[ChannelName]*channelState{}}
			for _, name := range m.channels {
				known.channels[name] = &channelState{DetectorStatus: DetectorStatus{Channel: name}}
			}
			m.members[wantedMember.Host] = known
		}
		if known.Address != wantedMember.Address {
			known.dialedIncarnation, known.duplicate = 0, 0
		}
		known.Member = wantedMember
	}
	for host := range m.members {
		if !wanted[host] {
			delete(m.members, host)
		}
	}
}

func (m *monitor) addOptionalChannel(name ChannelName) {
	m.channels = append(m.channels, name)
	m.optionalChannels = append(m.optionalChannels, name)
	for _, peer := range m.members {
		peer.channels[name] = &channelState{DetectorStatus: DetectorStatus{Channel: name}}
	}
}

func (m *monitor) handlePacket(now time.Time, via ChannelName, p packet) {
	peer := m.members[p.from]
	if peer == nil || peer.channels[via] == nil {
		return
	}
	ch := peer.channels[via]
	if p.kind == kindResponse && m.isValidResponse(now, peer, p) {
		if m.markAlive(now, peer, p) {
			ch.recordPacket(now, p.sequence)
			m.updatePublishedState(now, peer, p)
		}
		return
	}
	// The packet comes from an unknown process, or from a process that was declared dead. It may be a replay.
	if p.incarnation != peer.incarnation || peer.verdict != Up {
		ch.Unproven++
		m.queueChallenge(now, peer)
		return
	}
	if p.sequence <= ch.highestSequence {
		ch.StalePackets++
		return
	}
	if p.kind == kindFarewell {
		m.handleFarewell(now, peer)
		return
	}
	ch.recordPacket(now, p.sequence)
	m.updatePublishedState(now, peer, p)
}

func (s *channelState) recordPacket(now time.Time, sequence uint64) {
	s.LastReceived = now
	s.Heartbeats++
	s.highestSequence = max(s.highestSequence, sequence)
}

func (m *monitor) isValidResponse(now time.Time, peer *memberState, p packet) bool {
	isOutstanding := !peer.nonceCreated.IsZero() && now.Sub(peer.nonceCreated) <= nonceLifetime
	return isOutstanding && p.to == m.self && p.nonce == peer.nonce
}

// A TCP handshake includes a challenge, so it proves that the member is alive.
func (m *monitor) handleHandshake(now time.Time, response packet) {
	if peer := m.members[response.from]; peer != nil && m.markAlive(now, peer, response) {
		peer.channels[Session].LastReceived = now
	}
}

func (m *monitor) handleDialed(host string, incarnation uint64) {
	if peer := m.members[host]; peer != nil {
		peer.dialedIncarnation = incarnation
	}
}

// markAlive handles a process's proof that it is alive, and reports whether that process now stands for the member. A running process
// gives way only to one at the member's own address, because any other may be on a clone of its machine.
func (m *monitor) markAlive(now time.Time, peer *memberState, proof packet) bool {
	incarnation := proof.incarnation
	seemsAlive := peer.verdict == Up && !peer.sessionClosed && now.Sub(peer.lastHeard()) <= m.quietThreshold()
	switch {
	case incarnation == peer.incarnation:
		m.confirmProcess(now, peer, proof)
	case incarnation == peer.dialedIncarnation:
		m.acceptNewProcess(now, peer, incarnation)
	case incarnation == peer.duplicate || slices.Contains(peer.pastIncarnations, incarnation):
		m.reportClash(now, peer, twoProcesses)
		return false
	case seemsAlive:
		peer.contender = incarnation
		return false
	default:
		m.acceptNewProcess(now, peer, incarnation)
	}
	peer.nonceCreated = time.Time{}
	peer.contender = 0
	return true
}

const twoProcesses = "two processes send heartbeats under this name: give each host a unique name"

func (m *monitor) confirmProcess(now time.Time, peer *memberState, proof packet) {
	peer.sessionClosed = false
	if peer.verdict == Up {
		m.clearSuspicion(peer)
	} else {
		peer.storeState(proof) // The member may have taken VIPs meanwhile, so it must not return with its earlier state.
		m.revokeVerdict(now, peer)
	}
	if peer.contender != 0 {
		peer.duplicate = peer.contender
		m.reportClash(now, peer, twoProcesses)
	}
}

func (m *monitor) acceptNewProcess(now time.Time, peer *memberState, incarnation uint64) {
	reason := "first heard"
	restarted := peer.incarnation != 0
	if restarted {
		reason = "its VIP process has restarted"
		peer.pastIncarnations = append(peer.pastIncarnations, peer.incarnation)
		if excess := len(peer.pastIncarnations) - keptIncarnations; excess > 0 {
			peer.pastIncarnations = peer.pastIncarnations[excess:]
		}
	}
	peer.incarnation = incarnation
	peer.sessionClosed = false
	peer.crashSuspected = false
	peer.publishedState = nil
	peer.stateSequence = 0
	for _, ch := range peer.channels {
		ch.highestSequence = 0
	}
	m.declareUp(now, peer, Event{Kind: Up, Reason: reason, Restarted: restarted})
}

func (m *monitor) clearSuspicion(peer *memberState) {
	if peer.crashSuspected {
		peer.crashSuspected = false
		peer.disprovedSuspicions++
	}
}

func (m *monitor) revokeVerdict(now time.Time, peer *memberState) {
	var reason string
	switch peer.verdict {
	case Crashed:
		peer.falseCrashes++
		reason = "it is alive, and was wrongly reported as crashed"
	case Silent:
		peer.falseSilences++
		reason = fmt.Sprintf("heard again after %v, so it was wrongly declared dead", now.Sub(peer.verdictTime).Round(time.Millisecond))
	default:
		reason = "it came back after it had left"
	}
	m.declareUp(now, peer, Event{Kind: Up, Reason: reason})
}

func (m *monitor) declareUp(now time.Time, peer *memberState, e Event) {
	peer.verdict = Up
	peer.verdictTime = now
	peer.verdictReason = e.Reason
	for _, ch := range peer.channels {
		ch.Lost = false
	}
	m.emit(now, peer, e)
}

func (m *monitor) updatePublishedState(now time.Time, peer *memberState, p packet) {
	isFromAcceptedProcess := peer.verdict == Up && p.incarnation == peer.incarnation
	if isFromAcceptedProcess && peer.storeState(p) {
		m.emit(now, peer, Event{Kind: State, Reason: "published"})
	}
}

func (peer *memberState) storeState(p packet) (hasChanged bool) {
	if p.sequence <= peer.stateSequence {
		return false
	}
	hasChanged = !bytes.Equal(p.state, peer.publishedState)
	peer.stateSequence, peer.publishedState = p.sequence, p.state
	return hasChanged
}

// handleSessionClosed records that the member's side has closed a TCP session, which is the first sign of a crash.
func (m *monitor) handleSessionClosed(host string, incarnation uint64) {
	if peer := m.members[host]; peer != nil && peer.incarnation == incarnation {
		peer.sessionClosed = true
	}
}

func (m *monitor) handleDialRefused(now time.Time, host, why string) {
	peer := m.members[host]
	if peer == nil || peer.verdict != Up {
		return
	}
	if !peer.sessionClosed || peer.crashSuspected {
		return
	}
	peer.crashSuspected = true
	peer.suspicionReason = "its session ended, and reconnecting failed: " + why
	peer.crashDeadline = now.Add(m.crashConfirmTimeout)
	peer.nonceCreated = time.Time{} // Force a new nonce, because a response to the old one may have been sent before the crash.
	m.queueChallenge(now, peer)
}

// nextDeadline returns the earliest time at which a member may become Quiet, Silent or Crashed, or false if no member is Up. The
// periodic ticks alone would notice that up to an interval late.
func (m *monitor) nextDeadline() (time.Time, bool) {
	var next time.Time
	for _, peer := range m.members {
		if peer.verdict != Up {
			continue
		}
		timeoutExceededAt := peer.lastHeard().Add(m.memberTimeout() + time.Nanosecond) // checkTimeouts compares with ">", not ">="
		silentAt := tick.Later(timeoutExceededAt, m.graceUntil)
		deadline := silentAt
		if !peer.quietReported {
			deadline = silentAt.Add(-m.quietLeadTime()) // Quiet is due before Silent
		}
		if peer.crashSuspected && peer.crashDeadline.Before(deadline) {
			deadline = peer.crashDeadline
		}
		if next.IsZero() || deadline.Before(next) {
			next = deadline
		}
	}
	return next, !next.IsZero()
}

func (m *monitor) scheduleEarlierTick(now time.Time) bool {
	deadline, ok := m.nextDeadline()
	if !ok {
		return false
	}
	// A member whose heartbeats are overdue is challenged several times per interval, which needs extra ticks.
	nextChallenge := m.lastTick.Add(m.interval / challengesPerInterval)
	for _, peer := range m.members {
		isOverdue := peer.verdict == Up && now.Sub(peer.lastHeard()) > m.quietThreshold()
		if isOverdue && nextChallenge.Before(deadline) {
			deadline = nextChallenge
		}
	}
	deadline = tick.Later(deadline, now)
	if !deadline.Before(m.nextTick) {
		return false
	}
	m.nextTick = deadline
	return true
}

// If this process is itself more than an interval late, confirmCrashes extends the deadline, because the member's response may be waiting
// unread in a socket buffer.
func (m *monitor) confirmCrashes(now time.Time) {
	for _, peer := range m.sortedMembers() {
		if !peer.crashSuspected || now.Before(peer.crashDeadline) {
			continue
		}
		if now.Sub(peer.crashDeadline) > m.interval {
			peer.crashDeadline = now.Add(m.crashConfirmTimeout)
			m.queueChallenge(now, peer)
			continue
		}
		peer.crashSuspected = false
		peer.crashes++
		m.declareDown(now, peer, Event{Kind: Crashed, Reason: peer.suspicionReason + ", and no detector answered"})
	}
}

func (m *monitor) handleFarewell(now time.Time, peer *memberState) {
	peer.crashSuspected = false
	m.declareDown(now, peer, Event{Kind: Left, Reason: "it announced that it is stopping"})
}

func (m *monitor) declareDown(now time.Time, peer *memberState, e Event) {
	peer.verdict = e.Kind
	peer.verdictTime = now
	peer.verdictReason = e.Reason
	peer.nonceCreated = time.Time{}
	peer.quietReported = false
	m.emit(now, peer, e)
}

// tick checks for crashes and timeouts. It must be called once per interval, and sooner if scheduleEarlierTick says so. A late call means
// that this process was stalled and could not receive packets, so the timeouts of all members restart.
func (m *monitor) tick(now time.Time) {
	if now.Sub(m.nextTick) > m.stallThreshold() {
		m.stalls++
		m.graceUntil = now.Add(m.memberTimeout())
	}
	m.lastTick = now
	m.nextTick = now.Add(m.interval)
	m.confirmCrashes(now)
	for _, peer := range m.sortedMembers() {
		if peer.verdict == Up {
			m.checkTimeouts(now, peer)
		}
	}
}

func (m *monitor) checkTimeouts(now time.Time, peer *memberState) {
	heard := peer.lastHeard()
	memberIdle := now.Sub(heard)
	graceIsOver := !now.Before(m.graceUntil)
	switch {
	case memberIdle > m.memberTimeout() && graceIsOver:
		peer.silences++
		peer.crashSuspected = false
		m.declareDown(now, peer, Event{
			Kind: Silent, Reason: fmt.Sprintf("all detectors (%s) quiet for %v", m.channelNames(), memberIdle.Round(time.Millisecond)),
		})
		return
	case memberIdle > m.quietThreshold():
		m.queueChallenge(now, peer) // its heartbeats may only be late
		// After a start or a stall, Silent is held back until graceUntil. Quiet is an early warning, so it may come quietLeadTime sooner.
		quietGraceUntil := m.graceUntil.Add(-m.quietLeadTime())
		quietGraceIsOver := !now.Before(quietGraceUntil)
		if !peer.quietReported && quietGraceIsOver {
			peer.quietReported = true
			m.emit(now, peer, Event{Kind: Quiet, Reason: fmt.Sprintf("no heartbeat for %v", memberIdle.Round(time.Millisecond))})
		}
	default:
		peer.quietReported = false
	}
	if !graceIsOver {
		return
	}
	for _, name := range m.channels {
		if !slices.Contains(m.optionalChannels, name) {
			m.checkChannel(now, peer, peer.channels[name], memberIdle)
		}
	}
}

func (m *monitor) checkChannel(now time.Time, peer *memberState, ch *channelState, memberIdle time.Duration) {
	channelIdle := now.Sub(tick.Later(ch.LastReceived, peer.verdictTime)) // The time before the member became Up does not count.
	channelTimedOut := channelIdle > missesUntilChannelLost*m.interval
	memberIsAlive := memberIdle <= m.memberTimeout()
	receivedRecently := !ch.LastReceived.IsZero() && now.Sub(ch.LastReceived) <= m.memberTimeout()
	switch {
	case !ch.Lost && channelTimedOut && memberIsAlive:
		ch.Lost = true
		ch.Losses++
		reason := "quiet for " + channelIdle.Round(time.Millisecond).String()
		if ch.LastReceived.IsZero() {
			reason = "no heartbeat has ever arrived on this channel"
		}
		m.emit(now, peer, Event{Kind: Lost, Channel: ch.Channel, Reason: reason})
	case ch.Lost && receivedRecently:
		ch.Lost = false
		ch.Regains++
		m.emit(now, peer, Event{Kind: Regained, Channel: ch.Channel, Reason: "heard again"})
	}
}

// udpSuffices reports whether most TCP heartbeats to a member can be skipped, because the group is large and the member's UDP
// heartbeats arrive. TCP heartbeats are most of the work in a large group.
//
// It is possible that UDP works only from the member to this host, so that the member misses this host's heartbeats. That is safe: before
// the member declares this host Silent, it sends a challenge over TCP too, and this host responds there.
func (m *monitor) udpSuffices(now time.Time, host string) bool {
	peer := m.members[host]
	if len(m.members) < largeGroupSize || peer == nil {
		return false
	}
	return now.Sub(peer.channels[UDP].LastReceived) < m.quietThreshold()
}

func (peer *memberState) lastHeard() time.Time {
	last := peer.verdictTime
	for _, ch := range peer.channels {
		last = tick.Later(last, ch.LastReceived)
	}
	return last
}

// A repeated challenge reuses the nonce for half of nonceLifetime, so that a slow response to an earlier attempt still counts.
func (m *monitor) queueChallenge(now time.Time, peer *memberState) {
	if peer.nonceCreated.IsZero() || now.Sub(peer.nonceCreated) > nonceLifetime/2 {
		_, _ = rand.Read(peer.nonce[:]) // never fails (crypto/rand)
		peer.nonceCreated = now
		peer.challengeSent = time.Time{}
	}
	if now.Sub(peer.challengeSent) < m.interval/challengesPerInterval {
		return
	}
	peer.challengeSent = now
	m.challenges = append(m.challenges, queuedChallenge{host: peer.Host, nonce: peer.nonce})
}

// handleOwnName processes an authenticated packet from another process that uses this host's name. The packet may be a replay from
// before a restart, so a clash is reported only after the sender has responded to a challenge.
func (m *monitor) handleOwnName(now time.Time, p packet) {
	m.duplicateSelf.Host = m.self
	if p.kind == kindResponse && m.isValidResponse(now, &m.duplicateSelf, p) {
		m.reportOwnNameClash(now)
		return
	}
	m.queueChallenge(now, &m.duplicateSelf)
}

func (m *monitor) reportOwnNameClash(now time.Time) {
	m.duplicateSelf.Host = m.self
	m.duplicateSelf.incarnation = m.incarnation // emit copies this into the event, which is about this host
	m.duplicateSelf.nonceCreated = time.Time{}  // ends the outstanding challenge, so that a replayed response does not count
	m.reportClash(now, &m.duplicateSelf, "another process uses the name of this host: give each host a unique name")
}

func (m *monitor) reportClash(now time.Time, peer *memberState, reason string) {
	if peer.lastClash.IsZero() || now.Sub(peer.lastClash) >= time.Minute {
		peer.lastClash = now
		m.emit(now, peer, Event{Kind: Clash, Reason: reason})
	}
}

func (m *monitor) emit(now time.Time, peer *memberState, e Event) {
	e.Host = peer.Host
	e.At = now
	e.Incarnation = peer.incarnation
	e.State = peer.publishedState
	m.enqueue(e)
}

func (m *monitor) enqueue(e Event) {
	if e.Kind == State {
		if i := m.indexOfLastEvent(e.Host); i >= 0 && m.events[i].Kind == State {
			m.events[i] = e
			return
		}
	}
	m.events = append(m.events, e)
}

func (m *monitor) indexOfLastEvent(host string) int {
	for i := len(m.events) - 1; i >= 0; i-- {
		if m.events[i].Host == host {
			return i
		}
	}
	return -1
}

func (m *monitor) popEvent() {
	m.events = slices.Delete(m.events, 0, 1)
	m.loggedCount = max(m.loggedCount-1, 0)
}

func (m *monitor) sortedMembers() []*memberState {
	list := make([]*memberState, 0, len(m.members))
	for _, peer := range m.members {
		list = append(list, peer)
	}
	slices.SortFunc(list, func(a, b *memberState) int { return strings.Compare(a.Host, b.Host) })
	return list
}

func (m *monitor) channelNames() string {
	words := make([]string, 0, len(m.channels))
	for _, name := range m.channels {
		words = append(words, string(name))
	}
	return strings.Join(words, ", ")
}

func (m *monitor) status() []MemberStatus {
	list := make([]MemberStatus, 0, len(m.members))
	for _, peer := range m.sortedMembers() {
		s := MemberStatus{
			Host: peer.Host, Address: peer.Address, Verdict: peer.verdict, VerdictName: "unknown", Since: peer.verdictTime,
			Reason: peer.verdictReason, Incarnation: peer.incarnation,
			Crashes: peer.crashes, Silences: peer.silences, FalseCrashes: peer.falseCrashes,
			FalseSilences: peer.falseSilences, DisprovedSuspicions: peer.disprovedSuspicions,
		}
		if peer.verdict != 0 {
			s.VerdictName = peer.verdict.String()
		}
		for _, name := range m.channels {
			s.Channels = append(s.Channels, peer.channels[name].DetectorStatus)
		}
		list = append(list, s)
	}
	return list
}
