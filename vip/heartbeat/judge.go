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
	// nonceLife bounds the age of a challenge whose answer counts as proof of life.
	nonceLife = time.Second
	// lostMisses is how many intervals one detector must be quiet to be reported; more than a TCP retransmission needs.
	lostMisses = 10
	// keptIncarnations is how many earlier processes of a host are remembered: one that comes back is a clash.
	keptIncarnations = 8
	// challengesPerInterval is how often a member that is in doubt is challenged.
	challengesPerInterval = 4
	// manyMembers is the number of other hosts from which on heartbeats are saved.
	manyMembers = 5
)

// judge holds what is known of the members and decides the verdicts. It uses no sockets, and gets the time as an argument.
type judge struct {
	rules
	detectors []Via
	optional  []Via // those of them that a member need not use
	members   map[string]*member
	ticked    time.Time
	expected  time.Time // the latest time for the next tick
	grace     time.Time // no silence is judged before
	stalls    uint64
	mirror    member // another process with this host's name, to be challenged

	out    []Event // for the caller, oldest first
	logged int     // how many of out have been logged
	asks   []ask   // challenges to send
}

type rules struct {
	self        string
	incarnation uint64
	interval    time.Duration
	misses      int
	confirm     time.Duration
}

func (r rules) silence() time.Duration { return time.Duration(r.misses) * r.interval }

// doubt is the silence after which Quiet is reported. That leaves the caller time for a probe, and late heartbeats rarely reach it.
func (r rules) doubt() time.Duration { return r.silence() - min(r.interval, r.silence()/3) }

// late is the delay of a tick that counts as a stall. A shorter one cannot take a member from no doubt to silence.
func (r rules) late() time.Duration { return min(r.interval*3/4, r.silence()-r.doubt()) }

type ask struct {
	host  string
	nonce [nonceBytes]byte
}

type member struct {
	Member
	incarnation uint64 // of the process that is believed; 0: none
	earlier     []uint64
	verdict     Kind
	since       time.Time
	reason      string
	ears        map[Via]*detectorState

	state        []byte
	stateCounter uint64

	nonce [nonceBytes]byte // of the challenge that is open
	asked time.Time        // when nonce was drawn; zero: none is open
	sent  time.Time        // when it was last sent

	ended     bool // the process closed a session, and has proven nothing since
	suspected bool // and the redial was refused
	suspicion string
	until     time.Time

	doubted bool      // Quiet was reported, and nothing was heard since
	clashed time.Time // when a clash was reported last

	crashes, silences, falseCrashes, falseSilences, doubts uint64
}

// detectorState is the state of one detector for a member.
type detectorState struct {
	DetectorStatus
	counter uint64 // of the newest packet
}

func newJudge(r rules, now time.Time) *judge {
	return &judge{rules: r, detectors: []Via{Session, UDP}, members: map[string]*member{}, ticked: now, expected: now.Add(r.interval)}
}

// resume begins to judge: what happened between newJudge and now was not a stall.
func (j *judge) resume(now time.Time) {
	j.ticked, j.expected = now, now.Add(j.interval)
	j.grace = now.Add(j.silence())
}

// watch replaces the members.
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

// hear handles an authentic packet of a member. It believes only a process that has proven itself, and only packets newer than the last on the
// same detector. Anything else causes a challenge.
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

func (j *judge) proves(now time.Time, from *member, p packet) bool {
	return !from.asked.IsZero() && p.to == j.self && p.nonce == from.nonce && now.Sub(from.asked) <= nonceLife
}

// greeted notes a completed handshake, which is a proof of life.
func (j *judge) greeted(now time.Time, host string, incarnation uint64) {
	if from := j.members[host]; from != nil {
		j.prove(now, from, incarnation)
		from.ears[Session].Heard = now
	}
}

// prove notes that the process is alive now.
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

// ended notes that the other side's kernel closed a session with the process.
func (j *judge) ended(host string, incarnation uint64) {
	if from := j.members[host]; from != nil && from.incarnation == incarnation {
		from.ended = true
	}
}

// refused notes that nothing serves the host's port: a dial was refused, or ended before the greeting. After a closed session that means a
// crash, unless the process answers a last challenge.
func (j *judge) refused(now time.Time, host, why string) {
	from := j.members[host]
	if from == nil || from.verdict != Up || !from.ended || from.suspected {
		return
	}
	from.suspected, from.suspicion, from.until = true, "its session ended, and the redial: "+why, now.Add(j.confirm)
	from.asked = time.Time{} // an answer that is under way already proves nothing
	j.challenge(now, from)
}

// due is when a verdict may be due: a suspected crash, or the end of a host's silence. Ticks alone would be late by
// part of an interval.
func (j *judge) due() (time.Time, bool) {
	var next time.Time
	for _, p := range j.members {
		at := later(p.heard().Add(j.silence()+1), j.grace)
		if !p.doubted {
			at = at.Add(j.doubt() - j.silence())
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

// confirmed reports the suspected crashes that were not refuted in time. If the judge itself is late, it waits once more, because the answer
// may be queued.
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

// tick checks for crashes and silence. It must be called once in an interval, and sooner if hurry says so. A late call means that this process
// was stalled, so the members get the full time again.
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

// compare reports a detector that is quiet while another one hears the member.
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

// datagramsSuffice reports that the sessions with a member need not carry every heartbeat, which is most of the work in a large group. If only our
// datagrams are lost, the member challenges this host over the sessions before it judges.
func (j *judge) datagramsSuffice(now time.Time, host string) bool {
	p := j.members[host]
	return len(j.members) >= manyMembers && p != nil && now.Sub(p.ears[UDP].Heard) < j.doubt()
}

// heard is when the member was last heard at all; its proof counts.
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

// challenge asks for a proof of life, at most challengesPerInterval times in an interval. The nonce of an open challenge
// is used again while it is young, so that a slow answer counts.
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

// hearSelf handles an authentic packet of another process with our name. It may be a replay from an earlier boot, so it is reported only after
// it has answered a challenge.
func (j *judge) hearSelf(now time.Time, p packet) {
	j.mirror.Host = j.self
	if p.kind == answer && j.proves(now, &j.mirror, p) {
		j.selfClash(now)
		return
	}
	j.challenge(now, &j.mirror)
}

// selfClash reports that another process has proven to bear our name.
func (j *judge) selfClash(now time.Time) {
	j.mirror.Host = j.self
	j.mirror.incarnation = j.incarnation
	j.mirror.asked = time.Time{}
	j.clash(now, &j.mirror, "another process bears the name of this host: give each host a name of its own")
}

// clash reports at most once a minute.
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

// queue appends an event. It replaces an undelivered state of the same host, in place if no other event of that host came after it.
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

// taken drops the first of out: the caller has it.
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
