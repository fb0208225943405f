package heartbeat

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// nonceLifetime is how long the response to a challenge is accepted as proof that the member is alive.
	nonceLife = time.Second
	// lostMisses is the number of intervals without packets after which a single detector is reported as Lost. It allows enough time for
	// a TCP retransmission.
	lostMisses = 10
	// keptIncarnations is how many earlier processes of a host are remembered. If one of them responds again, two processes are using the
	// same host name.
	keptIncarnations = 8
	// challengesPerInterval is how often a member is challenged while its heartbeats are overdue.
	challengesPerInterval = 4
	// largeGroupSize is the number of members at which this host starts to send fewer heartbeats over TCP.
	manyMembers = 5
)

// monitor is the state machine that decides whether the other hosts of the group (the members) are alive. It does no I/O: the caller
// passes in packets and the current time, and takes the queued events and challenges. It uses these terms:
//
//   - A detector is one path for heartbeats: the TCP session, UDP, or an Ethernet interface.
//   - An incarnation is the random ID that a member's process picks when it starts.
//   - A challenge is a fresh nonce that a member must echo. Unlike a heartbeat, the response cannot be a replay.
//   - The verdict on a member is Up, Crashed, Silent (timed out) or Left (shut down).
type judge struct {
	rules
	detectors []Via
	optional  []Via // the detectors that members need not use, and that are never reported as Lost
	members   map[string]*member
	ticked    time.Time
	expected  time.Time // the latest time for the next tick
	grace     time.Time // no member is declared Silent before this time
	stalls    uint64    // how often this process was stalled
	mirror    member    // holds the challenge for another process that uses this host's name

	out    []Event // undelivered events, oldest first
	logged int     // how many of the undelivered events have been logged
	asks   []ask   // challenges to send
}

type rules struct {
	self        string // the name of this host
	incarnation uint64
	interval    time.Duration // the time between two heartbeats
	misses      int           // the number of missed heartbeats after which a member is Silent
	confirm     time.Duration // how long a member has to disprove a suspected crash
}

func (r rules) silence() time.Duration { return time.Duration(r.misses) * r.interval }

// quietThreshold is the time without packets after which the early warning Quiet is reported. It leaves the caller time to probe the
// member before memberTimeout, but is long enough that late heartbeats rarely trigger it.
func (r rules) doubt() time.Duration { return r.silence() - min(r.interval, r.silence()/3) }

// stallThreshold is how late a tick must be to count as a stall of this process. It is at most the gap between quietThreshold and
// memberTimeout, so an unnoticed stall cannot make a member time out without being challenged first.
func (r rules) late() time.Duration { return min(r.interval*3/4, r.silence()-r.doubt()) }

type ask struct {
	host  string
	nonce [nonceBytes]byte
}

type member struct {
	Member
	incarnation uint64 // the process whose packets are accepted; 0 if there is none yet
	earlier     []uint64
	verdict     Kind
	since       time.Time // when the verdict was reached
	reason      string
	ears        map[Via]*detectorState

	state        []byte // the payload that the member has published
	stateCounter uint64 // the sequence number of the packet that carried state

	nonce [nonceBytes]byte // the nonce of the outstanding challenge
	asked time.Time        // zero if no challenge is outstanding
	sent  time.Time

	ended     bool      // the process closed a TCP session, and has not proved to be alive since
	suspected bool      // a crash is suspected, because reconnecting has failed too
	suspicion string    // the reason for the suspicion
	until     time.Time // when the suspected crash will be reported

	doubted bool      // Quiet was reported, and no packet has arrived since
	clashed time.Time // when Clash was last reported

	// These counters are described in MemberStatus.
	crashes, silences, falseCrashes, falseSilences, doubts uint64
}

// detectorState is the state of one detector for a member.
type detectorState struct {
	DetectorStatus
	counter uint64 // the highest sequence number received
}

func newJudge(r rules, now time.Time) *judge {
	return &judge{rules: r, detectors: []Via{Session, UDP}, members: map[string]*member{}, ticked: now, expected: now.Add(r.interval)}
}

// start resets the timers, so that the time since newMonitor is not mistaken for a stall.
func (j *judge) resume(now time.Time) {
	j.ticked, j.expected = now, now.Add(j.interval)
	j.grace = now.Add(j.silence())
}

// setMembers replaces the watched members. Members that were already watched keep their state.
func (j *judge) watch(members []Member) {
	wanted := map[string]bool{}
	for _, p := range members {
		wanted[p.Host] = true
		known := j.members[p.Host]
		if known == nil {
			known = &member{ears: map[Via]*detectorState{}}
			for _, d := range j.detectors {
				known.ears[d] = &detectorState{DetectorStatus: DetectorStatus{Detector: d}}
			}
			j.members[p.Host] = known
		}
		known.Member = p
	}
	for host := range j.members {
		if !wanted[host] {
			delete(j.members, host)
		}
	}
}

func (j *judge) addOptional(d Via) {
	j.detectors = append(j.detectors, d)
	j.optional = append(j.optional, d)
	for _, p := range j.members {
		p.ears[d] = &detectorState{DetectorStatus: DetectorStatus{Detector: d}}
	}
}

// handlePacket processes an authenticated packet. If the sending process has not proved to be alive, the packet only triggers a
// challenge. A packet that is not newer than the last packet on the same detector is counted and dropped.
func (j *judge) hear(now time.Time, via Via, p packet) {
	from := j.members[p.from]
	if from == nil || from.ears[via] == nil {
		return
	}
	e := from.ears[via]
	if p.kind == answer && j.proves(now, from, p) {
		j.prove(now, from, p.incarnation)
		e.listen(now, p.counter)
		j.hearState(now, from, p)
		return
	}
	if p.incarnation != from.incarnation || from.verdict != Up {
		e.Unproven++
		j.challenge(now, from)
		return
	}
	if p.counter <= e.counter {
		e.Old++
		return
	}
	if p.kind == farewell {
		j.leave(now, from)
		return
	}
	e.listen(now, p.counter)
	j.hearState(now, from, p)
}

func (e *detectorState) listen(now time.Time, counter uint64) {
	e.Heard = now
	e.Heartbeats++
	e.counter = max(e.counter, counter)
}

// isValidResponse reports whether the packet responds to the outstanding challenge in time.
func (j *judge) proves(now time.Time, from *member, p packet) bool {
	return !from.asked.IsZero() && p.to == j.self && p.nonce == from.nonce && now.Sub(from.asked) <= nonceLife
}

// handleHandshake records a completed TCP handshake with a member. It includes a challenge, so it proves that the member is alive.
func (j *judge) greeted(now time.Time, host string, incarnation uint64) {
	if from := j.members[host]; from != nil {
		j.prove(now, from, incarnation)
		from.ears[Session].Heard = now
	}
}

// markAlive records that the given process of a member has just proved to be alive.
func (j *judge) prove(now time.Time, from *member, incarnation uint64) {
	from.asked = time.Time{}
	if incarnation == from.incarnation {
		from.ended = false
	}
	switch {
	case incarnation == from.incarnation && from.verdict == Up:
		j.refute(from)
		return
	case incarnation == from.incarnation:
		j.takeBack(now, from)
		return
	case slices.Contains(from.earlier, incarnation):
		j.clash(now, from, "two processes answer to this name by turns: give each host a name of its own")
		return
	}
	reason := "first heard"
	restarted := from.incarnation != 0
	if restarted {
		reason = "a new process of this host"
		from.earlier = append(from.earlier, from.incarnation)
		from.earlier = from.earlier[max(0, len(from.earlier)-keptIncarnations):]
	}
	from.incarnation = incarnation
	from.ended = false
	from.suspected = false
	from.state = nil
	from.stateCounter = 0
	for _, e := range from.ears {
		e.counter = 0
	}
	j.revive(now, from, Event{Kind: Up, Reason: reason, Restarted: restarted})
}

func (j *judge) refute(from *member) {
	if from.suspected {
		from.suspected = false
		from.doubts++
	}
}

// revokeVerdict marks a process as Up after it was declared Crashed, Silent or Left.
func (j *judge) takeBack(now time.Time, from *member) {
	reason := "it came back after it had left"
	switch from.verdict {
	case Crashed:
		from.falseCrashes++
		reason = "it lives: its crash is taken back"
	case Silent:
		from.falseSilences++
		reason = fmt.Sprintf("heard again after %v: its death is taken back", now.Sub(from.since).Round(time.Millisecond))
	default:
	}
	j.revive(now, from, Event{Kind: Up, Reason: reason})
}

func (j *judge) revive(now time.Time, from *member, e Event) {
	from.verdict = Up
	from.since = now
	from.reason = e.Reason
	for _, detectorState := range from.ears {
		detectorState.Lost = false
	}
	j.emit(now, from, e)
}

// updateState stores the payload of a packet, unless a newer packet has already arrived through another detector.
func (j *judge) hearState(now time.Time, from *member, p packet) {
	if from.verdict != Up || p.incarnation != from.incarnation || p.counter <= from.stateCounter {
		return
	}
	from.stateCounter = p.counter
	if !bytes.Equal(p.state, from.state) {
		from.state = p.state
		j.emit(now, from, Event{Kind: State, Reason: "published"})
	}
}

// handleSessionClosed records that the member's side has closed a TCP session, which is the first sign of a crash.
func (j *judge) ended(host string, incarnation uint64) {
	if from := j.members[host]; from != nil && from.incarnation == incarnation {
		from.ended = true
	}
}

// handleDialRefused records that a new connection to the member was refused, or closed before the handshake. If the member has also
// closed its session, it has probably crashed, and gets a final challenge.
func (j *judge) refused(now time.Time, host, why string) {
	from := j.members[host]
	if from == nil || from.verdict != Up || !from.ended || from.suspected {
		return
	}
	from.suspected, from.suspicion, from.until = true, "its session ended, and the redial: "+why, now.Add(j.confirm)
	from.asked = time.Time{} // forces a new nonce, because a response in flight may predate the crash
	j.challenge(now, from)
}

// nextDeadline returns the earliest time at which a member may become Quiet, Silent or Crashed, or false if no member is Up. The
// periodic ticks alone would notice that up to an interval late.
func (j *judge) due() (time.Time, bool) {
	var next time.Time
	for _, p := range j.members {
		at := later(p.heard().Add(j.silence()+1), j.grace) // +1 ns, because the timeout must be exceeded
		if !p.doubted {
			at = at.Add(j.doubt() - j.silence()) // Quiet is due before Silent
		}
		if p.suspected && p.until.Before(at) {
			at = p.until
		}
		if p.verdict == Up && (next.IsZero() || at.Before(next)) {
			next = at
		}
	}
	return next, !next.IsZero()
}

// hurry brings the next tick forward if a verdict or another challenge is due before it, and reports whether it did.
func (j *judge) hurry(now time.Time) bool {
	at, ok := j.due()
	if !ok {
		return false
	}
	again := j.ticked.Add(j.interval / challengesPerInterval)
	for _, p := range j.members {
		if p.verdict == Up && now.Sub(p.heard()) > j.doubt() && again.Before(at) {
			at = again
		}
	}
	if at = later(at, now); !at.Before(j.expected) {
		return false
	}
	j.expected = at
	return true
}

// confirmCrashes reports the suspected crashes whose deadline has passed. If this process is itself late, it extends the deadline,
// because the member's response may be waiting in a socket buffer.
func (j *judge) confirmed(now time.Time) {
	for _, p := range j.sorted() {
		switch {
		case !p.suspected || now.Before(p.until):
		case now.Sub(p.until) > j.interval:
			p.until = now.Add(j.confirm)
			j.challenge(now, p)
		default:
			p.suspected = false
			p.crashes++
			j.bury(now, p, Event{Kind: Crashed, Reason: p.suspicion + ", and no detector answered"})
		}
	}
}

func (j *judge) leave(now time.Time, from *member) {
	from.suspected = false
	j.bury(now, from, Event{Kind: Left, Reason: "it said that it stops"})
}

func (j *judge) bury(now time.Time, p *member, e Event) {
	p.verdict = e.Kind
	p.since = now
	p.reason = e.Reason
	p.asked = time.Time{}
	p.doubted = false
	j.emit(now, p, e)
}

// tick checks for crashes and timeouts. It must be called once per interval, and sooner if advanceNextTick says so. A late call means
// that this process was stalled and could not receive packets, so the timeouts of all members restart.
func (j *judge) tick(now time.Time) {
	if now.Sub(j.expected) > j.late() {
		j.stalls++
		j.grace = now.Add(j.silence())
	}
	j.ticked, j.expected = now, now.Add(j.interval)
	j.confirmed(now)
	for _, p := range j.sorted() {
		if p.verdict == Up {
			j.listenFor(now, p)
		}
	}
}

// checkTimeouts reports a member as Quiet or Silent if its heartbeats are overdue, and then checks each of its detectors.
func (j *judge) listenFor(now time.Time, p *member) {
	heard := p.heard()
	quiet := now.Sub(heard)
	switch {
	case quiet > j.silence() && !now.Before(j.grace):
		p.silences++
		p.suspected = false
		j.bury(now, p, Event{Kind: Silent, Reason: fmt.Sprintf("all detectors (%s) quiet for %v", j.names(), quiet.Round(time.Millisecond))})
		return
	case quiet > j.doubt():
		j.challenge(now, p) // its heartbeats may only be late
		if !p.doubted && !now.Before(j.grace.Add(j.doubt()-j.silence())) {
			p.doubted = true
			j.emit(now, p, Event{Kind: Quiet, Reason: fmt.Sprintf("nothing for %v", quiet.Round(time.Millisecond))})
		}
	default:
		p.doubted = false
	}
	if now.Before(j.grace) {
		return
	}
	for _, d := range j.detectors {
		if !slices.Contains(j.optional, d) {
			j.compare(now, p, p.ears[d], quiet)
		}
	}
}

// checkDetector reports Lost if one detector receives nothing while the member is otherwise alive, and Regained when it recovers.
// memberIdle is the time since the last packet on any detector.
func (j *judge) compare(now time.Time, p *member, e *detectorState, quiet time.Duration) {
	mine := now.Sub(later(e.Heard, p.since))
	switch {
	case !e.Lost && mine > lostMisses*j.interval && quiet <= j.silence():
		e.Lost = true
		e.Losses++
		reason := "quiet for " + mine.Round(time.Millisecond).String()
		if e.Heard.IsZero() {
			reason = "never heard there"
		}
		j.emit(now, p, Event{Kind: Lost, Detector: e.Detector, Reason: reason})
	case e.Lost && !e.Heard.IsZero() && now.Sub(e.Heard) <= j.silence():
		e.Lost = false
		e.Regains++
		j.emit(now, p, Event{Kind: Regained, Detector: e.Detector, Reason: "heard again"})
	}
}

// udpSuffices reports whether most TCP heartbeats to a member can be skipped, because the group is large and the member's UDP
// heartbeats arrive. TCP heartbeats are most of the work in a large group. Skipping them is safe even if this host's UDP packets are
// lost, because the member sends a challenge over TCP before it declares this host Silent.
func (j *judge) datagramsSuffice(now time.Time, host string) bool {
	p := j.members[host]
	return len(j.members) >= manyMembers && p != nil && now.Sub(p.ears[UDP].Heard) < j.doubt()
}

// lastHeard returns the time of the member's last packet on any detector, or the time of its verdict if that is later.
func (p *member) heard() time.Time {
	last := p.since
	for _, e := range p.ears {
		last = later(last, e.Heard)
	}
	return last
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// challenge queues a challenge, at most challengesPerInterval times per interval. A repeated challenge reuses the nonce for half of
// nonceLifetime, so that a slow response to an earlier attempt still counts.
func (j *judge) challenge(now time.Time, p *member) {
	if p.asked.IsZero() || now.Sub(p.asked) > nonceLife/2 {
		_, _ = rand.Read(p.nonce[:]) // never fails (crypto/rand)
		p.asked = now
		p.sent = time.Time{}
	}
	if now.Sub(p.sent) < j.interval/challengesPerInterval {
		return
	}
	p.sent = now
	j.asks = append(j.asks, ask{host: p.Host, nonce: p.nonce})
}

// handleOwnName processes an authenticated packet from another process that uses this host's name. The packet may be a replay from
// before a restart, so a clash is reported only after the sender has responded to a challenge.
func (j *judge) hearSelf(now time.Time, p packet) {
	j.mirror.Host = j.self
	if p.kind == answer && j.proves(now, &j.mirror, p) {
		j.selfClash(now)
		return
	}
	j.challenge(now, &j.mirror)
}

// reportOwnNameClash reports that another live process uses this host's name.
func (j *judge) selfClash(now time.Time) {
	j.mirror.Host = j.self
	j.mirror.incarnation = j.incarnation
	j.mirror.asked = time.Time{}
	j.clash(now, &j.mirror, "another process bears the name of this host: give each host a name of its own")
}

// reportClash emits a Clash event, at most once a minute per member.
func (j *judge) clash(now time.Time, p *member, reason string) {
	if p.clashed.IsZero() || now.Sub(p.clashed) >= time.Minute {
		p.clashed = now
		j.emit(now, p, Event{Kind: Clash, Reason: reason})
	}
}

func (j *judge) emit(now time.Time, p *member, e Event) {
	e.Host = p.Host
	e.At = now
	e.Incarnation = p.incarnation
	e.State = p.state
	j.queue(e)
}

// enqueue adds an event to the queue. If both the event and the last queued event of the same host are State events, the new event
// replaces the old one.
func (j *judge) queue(e Event) {
	if e.Kind == State {
		for i := len(j.out) - 1; i >= 0; i-- {
			if j.out[i].Host != e.Host {
				continue
			}
			if j.out[i].Kind == State {
				j.out[i] = e
				return
			}
			break
		}
	}
	j.out = append(j.out, e)
}

// popEvent removes the oldest event after the caller has taken it.
func (j *judge) taken() {
	j.out = slices.Delete(j.out, 0, 1)
	j.logged = max(j.logged-1, 0)
}

func (j *judge) sorted() []*member {
	list := make([]*member, 0, len(j.members))
	for _, p := range j.members {
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b *member) int { return strings.Compare(a.Host, b.Host) })
	return list
}

func (j *judge) names() string {
	words := make([]string, 0, len(j.detectors))
	for _, d := range j.detectors {
		words = append(words, string(d))
	}
	return strings.Join(words, ", ")
}

func (j *judge) status() []MemberStatus {
	list := make([]MemberStatus, 0, len(j.members))
	for _, p := range j.sorted() {
		s := MemberStatus{
			Host: p.Host, Address: p.Address, Verdict: p.verdict, Word: "unknown", Since: p.since, Reason: p.reason, Incarnation: p.incarnation,
			Crashes: p.crashes, Silences: p.silences, FalseCrashes: p.falseCrashes, FalseSilences: p.falseSilences, Doubts: p.doubts,
		}
		if p.verdict != 0 {
			s.Word = p.verdict.String()
		}
		for _, d := range j.detectors {
			s.Detectors = append(s.Detectors, p.ears[d].DetectorStatus)
		}
		list = append(list, s)
	}
	return list
}
