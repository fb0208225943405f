package heartbeat

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// monitorFixture drives a monitor with a fake clock, and simulates the packets of two other hosts (members), alpha and beta.
//
// With the settings here, a member is "quiet" after 200 ms without a packet on any channel. That is only a warning. After 300 ms, it is
// "silent", which means dead.
type monitorFixture struct {
	t *testing.T
	*monitor
	now          time.Time
	lastSequence uint64
}

const step = 25 * time.Millisecond // a quarter of the heartbeat interval of 100 ms

const secondIncarnation = 99

// These are the positions of the members in the result of status(), and the position of UDP in a member's list of Channels.
const (
	alphaStatusIndex = 0
	betaStatusIndex  = 1
	udpChannelIndex  = 1
)

func newMonitorFixture(t *testing.T) *monitorFixture {
	start := time.Unix(1000, 0)
	// Heartbeats are due every 100 ms, and a member may miss three.
	m := newMonitor(monitorConfig{self: "self", incarnation: 1, interval: 4 * step, misses: 3, crashConfirmTimeout: 5 * time.Millisecond},
		start)
	m.channels = append(m.channels, linkChannelName("eth0"))
	m.setMembers([]Member{
		{Host: "alpha", Address: netip.MustParseAddrPort("192.0.2.1:1")}, {Host: "beta", Address: netip.MustParseAddrPort("192.0.2.2:1")},
	})
	m.start(start)
	return &monitorFixture{t: t, monitor: m, now: start}
}

// advance moves the clock forward by d, in steps. At each step, each of the hosts sends a heartbeat on each channel in via. The step
// ends with a call of tick, in which the monitor checks its timeouts.
func (f *monitorFixture) advance(d time.Duration, via []ChannelName, hosts ...string) {
	for end := f.now.Add(d); f.now.Before(end); {
		f.now = f.now.Add(step)
		for _, h := range hosts {
			for _, v := range via {
				f.sendFrom(h, v, kindHeartbeat)
			}
		}
		f.tick(f.now)
	}
}

func (f *monitorFixture) advanceInSilence(d time.Duration) { f.advance(d, nil) }

func (f *monitorFixture) sendFrom(host string, via ChannelName, k packetKind) {
	f.lastSequence++
	f.handlePacket(f.now, via, packet{kind: k, from: host, incarnation: f.incarnationOf(host), sequence: f.lastSequence})
}

func (f *monitorFixture) incarnationOf(host string) uint64 { return uint64(host[0]) }

// respond makes the host respond to the challenges that the monitor has queued for it, and then empties the queue.
func (f *monitorFixture) respond(host string, incarnation uint64) {
	for _, challenge := range f.challenges {
		if challenge.host == host {
			f.lastSequence++
			f.handlePacket(f.now, UDP, packet{
				kind: kindResponse, from: host, to: "self", incarnation: incarnation, sequence: f.lastSequence, nonce: challenge.nonce,
			})
		}
	}
	f.challenges = nil
}

// crash simulates the signs of a crash: the host's session closes, and a new connection is refused.
func (f *monitorFixture) crash(host string) {
	f.handleSessionClosed(host, f.incarnationOf(host))
	f.handleDialRefused(f.now, host, "refused")
}

// takeEvents empties the event queue and formats the events, for example as "alpha up, beta lost udp".
func (f *monitorFixture) takeEvents() string {
	var words []string
	for _, e := range f.events {
		word := e.Host + " " + e.Kind.String()
		if e.Restarted {
			word += " restarted"
		}
		if e.Channel != "" {
			word += " " + string(e.Channel)
		}
		words = append(words, word)
	}
	f.events = nil
	return strings.Join(words, ", ")
}

func (f *monitorFixture) wantEvents(situation, events string) {
	f.t.Helper()
	if got := f.takeEvents(); got != events {
		f.t.Fatalf("%s: got events %q, want %q", situation, got, events)
	}
}

func (f *monitorFixture) shakeHands(host string, incarnation uint64) {
	f.handleHandshake(f.now, packet{kind: kindResponse, from: host, incarnation: incarnation})
}

// connect brings each host up, and discards the resulting events. It completes the handshake of a TCP session, which includes a challenge.
func (f *monitorFixture) connect(hosts ...string) {
	for _, h := range hosts {
		f.shakeHands(h, f.incarnationOf(h))
	}
	f.takeEvents()
}

func allChannels() []ChannelName { return []ChannelName{Session, UDP, linkChannelName("eth0")} }

// A heartbeat could be a replay, so it cannot bring a member up. Until the member responds to a challenge, its heartbeats are only counted,
// as Unproven.
func TestMemberIsUpOnlyAfterRespondingToAChallenge(t *testing.T) {
	f := newMonitorFixture(t)
	f.advance(time.Second, allChannels(), "alpha")
	f.wantEvents("heartbeats alone", "")
	if got := f.status()[alphaStatusIndex]; got.Channels[udpChannelIndex].Unproven == 0 || got.VerdictName != "unknown" {
		t.Errorf("status %+v: want heartbeats counted as unproven", got)
	}
	f.respond("alpha", f.incarnationOf("alpha"))
	f.wantEvents("after the response", "alpha up")
}

// A member stays alive for as long as one channel receives its heartbeats. In the names of these tests, "detector" means a channel.
func TestMemberIsSilentOnlyIfAllDetectorsTimeOut(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("alpha", "beta")
	f.advance(time.Second, allChannels(), "alpha", "beta")
	f.wantEvents("both heard", "")
	// From here on, beta sends nothing, and alpha sends only on the Ethernet link.
	f.advance(300*time.Millisecond, []ChannelName{linkChannelName("eth0")}, "alpha")
	f.wantEvents("beta quiet for three intervals", "beta quiet") // at exactly 300 ms, the timeout is not exceeded yet
	f.advance(step, []ChannelName{linkChannelName("eth0")}, "alpha")
	f.wantEvents("beta quiet for longer", "beta silent")
	// A single channel is "lost" after ten intervals without a packet from a live member, and "regained" with the next packet.
	f.advance(time.Second, []ChannelName{linkChannelName("eth0")}, "alpha")
	f.wantEvents("alpha heard on the link alone", "alpha lost session, alpha lost udp")
	f.advance(step, allChannels(), "alpha")
	f.wantEvents("alpha heard on all channels again", "alpha regained session, alpha regained udp")
	if s := f.status()[alphaStatusIndex].Channels[udpChannelIndex]; s.Losses != 1 || s.Regains != 1 || s.Lost {
		t.Errorf("counted %+v, want one loss and one regain", s)
	}
}

func TestNextDeadlineMatchesTheTimeouts(t *testing.T) {
	f := newMonitorFixture(t)
	if at, ok := f.nextDeadline(); ok {
		t.Errorf("due at %v before anybody is known", at)
	}
	f.connect("alpha")
	f.advance(time.Second, allChannels(), "alpha")
	heard := f.now
	for _, c := range []struct {
		after time.Duration
		want  string
	}{{after: 200 * time.Millisecond, want: "alpha quiet"}, {after: 300 * time.Millisecond, want: "alpha silent"}} {
		at, ok := f.nextDeadline()
		if !ok {
			t.Fatalf("there is no deadline for %q", c.want)
		}
		timeoutEnd := heard.Add(c.after)
		if late := at.Sub(timeoutEnd); late <= 0 || late > time.Millisecond {
			t.Errorf("the deadline is %v after the timeout of %s, want it within 1 ms after", late, c.after)
		}
		f.advanceInSilence(timeoutEnd.Sub(f.now))
		f.tick(at)
		f.wantEvents("at that time", c.want)
	}
}

// A healthy member needs only one tick per interval. Once its heartbeats are overdue, the monitor must ask for extra ticks, so that it
// challenges the member repeatedly and detects the timeout on time.
func TestExtraTicksAreRequestedOnlyForOverdueMembers(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("alpha")
	for range 10 {
		f.now = f.now.Add(f.interval / 2)
		for _, via := range allChannels() {
			f.sendFrom("alpha", via, kindHeartbeat)
		}
		f.now = f.now.Add(f.interval / 2)
		f.tick(f.now)
		wantsExtraTick := f.scheduleEarlierTick(f.now)
		if wantsExtraTick {
			t.Fatal("a healthy member caused an extra tick")
		}
	}
	f.takeEvents()
	// alpha stops sending. Tick exactly when the monitor asks for it, until it gives alpha up.
	heard := f.members["alpha"].lastHeard()
	for f.members["alpha"].verdict == Up {
		f.now = f.nextTick
		f.tick(f.now)
		f.scheduleEarlierTick(f.now)
	}
	f.wantEvents("silence", "alpha quiet, alpha silent")
	if took := f.now.Sub(heard); took > f.memberTimeout()+time.Millisecond {
		t.Errorf("silent after %v, want %v", took, f.memberTimeout())
	}
	// The monitor has challenged alpha for one interval, from "quiet" at 200 ms to "silent" at 300 ms.
	if len(f.challenges) != challengesPerInterval {
		t.Errorf("%d challenges were sent, want %d", len(f.challenges), challengesPerInterval)
	}
	if f.stalls != 0 {
		t.Errorf("%d stalls counted, want none", f.stalls)
	}
}

// A stall is a time in which this process does not run, for example on an overloaded machine. Meanwhile, heartbeats wait unread in its
// sockets. So the first tick after a stall must never declare a member silent.
func TestOwnStallIsNotMistakenForSilence(t *testing.T) {
	for _, misses := range []int{2, 3, 10} {
		const interval, resolution = 4 * step, step / 5
		for sinceHeartbeat := time.Duration(0); sinceHeartbeat < interval; sinceHeartbeat += resolution {
			for stall := time.Duration(0); stall < 3*interval; stall += resolution {
				f := newMonitorFixture(t)
				f.misses = misses
				f.connect("alpha")
				f.advance(2*time.Second, allChannels(), "alpha")
				f.now = f.now.Add(sinceHeartbeat)
				f.tick(f.now)
				f.scheduleEarlierTick(f.now)
				f.tick(f.nextTick.Add(stall))
				if f.members["alpha"].verdict != Up {
					t.Fatalf("%d misses: silent at a tick that is %v late, %v after a heartbeat", misses, stall, sinceHeartbeat)
				}
			}
		}
	}
}

func TestDetectorThatNeverReceivesIsReportedLost(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("alpha")
	f.advance(2*time.Second, []ChannelName{Session, UDP}, "alpha")
	f.wantEvents("a link that carries nothing", "alpha lost link:eth0")
}

// Heartbeats must not revive a member that was declared dead, because they could be replays.
func TestOnlyAChallengeResponseRevivesAMember(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	f.advance(time.Second, allChannels(), "beta")
	f.advanceInSilence(500 * time.Millisecond)
	f.wantEvents("silence", "beta quiet, beta silent")
	f.challenges = nil // drop the challenges from before the timeout, so that beta responds only to new ones
	f.advance(500*time.Millisecond, allChannels(), "beta")
	f.wantEvents("newer heartbeats of the same process", "")
	f.respond("beta", f.incarnationOf("beta"))
	f.wantEvents("after the response", "beta up")
	if s := f.status()[betaStatusIndex]; s.Silences != 1 || s.FalseSilences != 1 {
		t.Errorf("counted %+v, want one false silence", s)
	}
}

func TestInvalidChallengeResponsesAreIgnored(t *testing.T) {
	// The first heartbeat of beta makes the monitor queue a challenge. In the response, the incarnation and the sequence number are arbitrary.
	validResponse := func(f *monitorFixture) packet {
		return packet{kind: kindResponse, from: "beta", to: "self", incarnation: 77, sequence: 1e6, nonce: f.challenges[0].nonce}
	}
	for name, invalidate := range map[string]func(*monitorFixture, *packet){
		"another nonce":    func(_ *monitorFixture, p *packet) { p.nonce[0]++ },
		"for another host": func(_ *monitorFixture, p *packet) { p.to = "alpha" },
		"of another host":  func(_ *monitorFixture, p *packet) { p.from = "alpha" },
		"not a response":   func(_ *monitorFixture, p *packet) { p.kind = kindHeartbeat },
		"too late":         func(f *monitorFixture, _ *packet) { f.now = f.now.Add(nonceLifetime + 1) },
		"not a member":     func(_ *monitorFixture, p *packet) { p.from = "gamma" },
		"a nonce that another process has used": func(f *monitorFixture, p *packet) {
			// The valid response uses up the nonce. A second response with it, from another process, must be ignored.
			f.handlePacket(f.now, UDP, *p)
			f.takeEvents()
			p.incarnation++
		},
		"an older challenge": func(f *monitorFixture, p *packet) {
			f.members["beta"].nonceCreated = time.Time{} // makes the next challenge use a new nonce, so p responds to an outdated one
			f.queueChallenge(f.now, f.members["beta"])
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMonitorFixture(t)
			f.sendFrom("beta", UDP, kindHeartbeat)
			p := validResponse(f)
			invalidate(f, &p)
			f.handlePacket(f.now, UDP, p)
			f.wantEvents(name, "")
		})
	}
	f := newMonitorFixture(t)
	f.sendFrom("beta", UDP, kindHeartbeat)
	f.handlePacket(f.now, UDP, validResponse(f))
	f.wantEvents("a valid response", "beta up")
}

// After the signs of a crash, beta has 5 ms to prove that it is alive. Each case acts 2 ms into that time. A heartbeat is no proof.
func TestCrashIsReportedUnlessTheMemberProvesToBeAlive(t *testing.T) {
	for name, c := range map[string]struct {
		action func(*monitorFixture)
		want   string
	}{
		"no response":    {func(*monitorFixture) {}, "beta crashed"},
		"a response":     {func(f *monitorFixture) { f.respond("beta", f.incarnationOf("beta")) }, ""},
		"a new session":  {func(f *monitorFixture) { f.shakeHands("beta", f.incarnationOf("beta")) }, ""},
		"a new process":  {func(f *monitorFixture) { f.shakeHands("beta", secondIncarnation) }, "beta up restarted"},
		"late heartbeat": {func(f *monitorFixture) { f.sendFrom("beta", UDP, kindHeartbeat) }, "beta crashed"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMonitorFixture(t)
			f.connect("beta")
			f.crash("beta")
			if at, ok := f.nextDeadline(); !ok || at.Sub(f.now) != 5*time.Millisecond {
				t.Fatalf("due at %v, %t", at, ok)
			}
			f.now = f.now.Add(2 * time.Millisecond)
			c.action(f)
			f.now = f.now.Add(3 * time.Millisecond)
			f.confirmCrashes(f.now)
			f.wantEvents(name, c.want)
		})
	}
}

func TestRefusedDialIsNoCrashUnlessTheCurrentSessionClosed(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	f.handleDialRefused(f.now, "beta", "refused") // no session has closed
	f.handleSessionClosed("beta", 12345)          // The closed session has another incarnation than beta's current process.
	f.handleDialRefused(f.now, "beta", "refused")
	f.handleSessionClosed("gamma", 1) // gamma is not a member
	f.handleDialRefused(f.now, "gamma", "refused")
	if f.members["beta"].crashSuspected {
		t.Error("beta is suspected")
	}
	f.confirmCrashes(f.now.Add(time.Second))
	f.wantEvents("after the refused dials", "")
}

func TestAFalseCrashIsCounted(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	f.crash("beta")
	f.now = f.now.Add(6 * time.Millisecond) // beta misses the 5 ms in which it could have proved that it is alive
	f.confirmCrashes(f.now)
	f.shakeHands("beta", f.incarnationOf("beta"))
	f.wantEvents("dead and back", "beta crashed, beta up")
	if s := f.status()[betaStatusIndex]; s.Crashes != 1 || s.FalseCrashes != 1 {
		t.Errorf("counted %+v, want one false crash", s)
	}
}

// After a stall of its own, the monitor must restart the timeouts, because heartbeats may be waiting unread in its sockets.
func TestTimeoutsRestartAfterOwnStall(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("alpha", "beta")
	f.advance(time.Second, allChannels(), "alpha", "beta")
	f.now = f.now.Add(10 * time.Second)
	f.tick(f.now)
	f.wantEvents("the first tick after the stall", "")
	f.advanceInSilence(250 * time.Millisecond)
	f.wantEvents("within the restarted timeout", "alpha quiet, beta quiet")
	if f.stalls != 1 {
		t.Errorf("%d stalls counted, want 1", f.stalls)
	}
	f.advance(time.Second, allChannels(), "alpha")
	f.wantEvents("beta is really gone", "beta silent")
}

// The monitor stalls for 5 s just after the signs of a crash. beta's proof may be waiting unread, so beta must get another chance.
func TestCrashDeadlineIsExtendedAfterOwnStall(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	f.crash("beta")
	f.now = f.now.Add(5 * time.Second)
	f.tick(f.now)
	f.wantEvents("the first tick after the stall", "")
	f.respond("beta", f.incarnationOf("beta"))
	f.now = f.now.Add(10 * time.Millisecond)
	f.tick(f.now)
	f.wantEvents("answered after all", "")
}

func TestReplaysAndOldPacketsChangeNothing(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	newest := packet{kind: kindHeartbeat, from: "beta", incarnation: f.incarnationOf("beta"), sequence: 10, state: []byte("ten")}
	f.handlePacket(f.now, UDP, newest)
	f.wantEvents("a new state", "beta state")
	old := newest
	old.sequence = 9
	old.state = []byte("nine")
	for _, p := range []packet{newest, old} {
		f.handlePacket(f.now.Add(time.Second), UDP, p)
	}
	// Each channel tracks its own sequence numbers, so the old packet is no duplicate on the TCP session. Its state must be ignored anyway.
	f.handlePacket(f.now, Session, old)
	f.wantEvents("a duplicate, a reordered packet, a slower channel", "")
	udp := f.status()[betaStatusIndex].Channels[udpChannelIndex]
	if udp.StalePackets != 2 {
		t.Errorf("%d stale packets counted, want 2", udp.StalePackets)
	}
	if !udp.LastReceived.Equal(f.now) {
		t.Errorf("a stale packet has moved LastReceived to %v", udp.LastReceived)
	}

	// beta falls silent and restarts. Packets of its earlier process must then be ignored, however high their sequence number is.
	f.advanceInSilence(time.Second)
	f.takeEvents()
	f.shakeHands("beta", secondIncarnation)
	f.wantEvents("a new process", "beta up restarted")
	newest.sequence = 1e9
	f.handlePacket(f.now, UDP, newest)
	f.wantEvents("a replay from the earlier process", "")
	if got := f.members["beta"].publishedState; bytes.Equal(got, []byte("ten")) {
		t.Error("the state of the earlier process was accepted")
	}
}

func TestAnnouncedShutdownIsNotACrash(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	f.sendFrom("beta", UDP, kindFarewell)
	f.crash("beta")
	f.now = f.now.Add(time.Second)
	f.tick(f.now)
	f.wantEvents("farewell, then the end of the session", "beta left")
}

func TestACloneDoesNotReplaceARunningProcess(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	cloneSends := func() {
		f.handlePacket(f.now, UDP, packet{kind: kindHeartbeat, from: "beta", incarnation: secondIncarnation, sequence: 1e9})
		f.handlePacket(f.now, UDP, packet{
			kind: kindResponse, from: "beta", to: "self", incarnation: secondIncarnation, sequence: 1e9, nonce: f.members["beta"].nonce,
		})
	}
	cloneSends()
	f.respond("beta", f.incarnationOf("beta"))
	f.advance(2*time.Second, allChannels(), "beta")
	f.wantEvents("both run", "beta clash")
	for range 20 {
		f.advanceInSilence(step)
		cloneSends()
	}
	f.wantEvents("the clone does not hide the original's death", "beta quiet, beta silent")
	f.setMembers([]Member{{Host: "beta", Address: netip.MustParseAddrPort("192.0.2.3:1")}})
	cloneSends()
	f.wantEvents("gossip has given the name to the clone", "beta up restarted")
}

func TestTheProcessAtTheMembersAddressReplacesACloneThatWasHeardFirst(t *testing.T) {
	f := newMonitorFixture(t)
	f.shakeHands("beta", secondIncarnation)
	f.handleDialed("beta", f.incarnationOf("beta"))
	f.shakeHands("beta", f.incarnationOf("beta"))
	f.shakeHands("beta", secondIncarnation)
	f.wantEvents("the clone, the original, the clone", "beta up, beta up restarted, beta clash")
}

func TestDuplicateHostNameIsReported(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("beta")
	f.shakeHands("beta", secondIncarnation)
	f.shakeHands("beta", f.incarnationOf("beta"))
	f.wantEvents("a peer's name twice", "beta clash")
	f.shakeHands("beta", f.incarnationOf("beta"))
	f.wantEvents("the clash is reported only once", "")

	// Another process uses this host's own name. Its heartbeat could be a replay, so the monitor only sends a challenge. A response with the
	// nonce of that challenge, f.duplicateSelf.nonce, proves the clash.
	heartbeatWithOwnName := packet{kind: kindHeartbeat, from: "self", incarnation: 2, sequence: 5}
	f.handleOwnName(f.now, heartbeatWithOwnName)
	f.wantEvents("this host's name in a heartbeat, which may be a replay", "")
	f.handleOwnName(f.now, packet{kind: kindResponse, from: "self", to: "self", incarnation: 2, nonce: f.duplicateSelf.nonce})
	f.wantEvents("this host's name in a challenge response", "self clash")
}

func TestRemovedMemberCausesNoEvents(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("alpha", "beta")
	f.setMembers([]Member{{Host: "alpha"}})
	f.advance(time.Second, allChannels(), "alpha")
	f.wantEvents("beta forgotten", "")
	if len(f.status()) != 1 {
		t.Errorf("%d peers, want 1", len(f.status()))
	}
}

// While events wait unread, a member's newer state replaces its queued state. Events such as "left" and "up" are never dropped.
func TestASlowReaderGetsTheNewestStateAndEveryVerdict(t *testing.T) {
	f := newMonitorFixture(t)
	f.connect("alpha", "beta")
	publish := func(host, text string) {
		f.lastSequence++
		f.handlePacket(f.now, UDP, packet{
			kind: kindHeartbeat, from: host, incarnation: f.incarnationOf(host), sequence: f.lastSequence, state: []byte(text),
		})
	}
	publish("beta", "1")
	publish("alpha", "a")
	publish("beta", "2")
	f.sendFrom("beta", UDP, kindFarewell)
	f.shakeHands("beta", f.incarnationOf("beta"))
	publish("beta", "3")
	// beta's state "2" has replaced "1" in the queue.
	if got := string(f.events[0].State); got != "2" {
		t.Errorf("the first state is %q, want 2", got)
	}
	f.wantEvents("in order", "beta state, alpha state, beta left, beta up, beta state")
}

// Packets are randomly lost, duplicated and reordered, but a new packet always arrives before the timeout. The member must stay up,
// and its reported state must never go back to an older version.
func TestMemberSurvivesLossAndReordering(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := newMonitorFixture(nil) // only wantEvents needs a *testing.T, and this test does not call it
		f.connect("beta")
		seed := rapid.Uint64().Draw(t, "seed")
		random := rand.New(rand.NewPCG(seed, 1))
		var sent []packet
		sinceLastDelivery := time.Duration(0)
		lastState := byte(0)
		for i := range 400 {
			f.now = f.now.Add(step)
			stateVersion := byte(i / 100)
			p := packet{
				kind: kindHeartbeat, from: "beta", incarnation: f.incarnationOf("beta"), sequence: uint64(i + 1), state: []byte{stateVersion},
			}
			sent = append(sent, p)
			sinceLastDelivery += step
			// Lose one packet in three, unless the timeout is near.
			isLost := random.IntN(3) == 0 && sinceLastDelivery <= 200*time.Millisecond
			if !isLost {
				f.handlePacket(f.now, allChannels()[random.IntN(3)], p)
				sinceLastDelivery = 0
			}
			for range random.IntN(3) { // replay earlier packets on random channels
				f.handlePacket(f.now, allChannels()[random.IntN(3)], sent[random.IntN(len(sent))])
			}
			f.tick(f.now)
			for _, e := range f.events {
				if slices.Contains([]Kind{Crashed, Silent, Left, Clash}, e.Kind) {
					t.Fatalf("step %d: %s: %s", i, e.Kind, e.Reason)
				}
				if e.Kind == State {
					if e.State[0] < lastState {
						t.Fatalf("step %d: state %d after %d", i, e.State[0], lastState)
					}
					lastState = e.State[0]
				}
			}
			f.events = nil
		}
	})
}

// To save work in a group of five or more members, a host skips most TCP heartbeats to a member whose UDP heartbeats arrive. udpSuffices
// makes that decision.
func TestUDPSufficesOnlyInALargeGroup(t *testing.T) {
	f := newMonitorFixture(t)
	f.sendFrom("alpha", UDP, kindHeartbeat)
	f.respond("alpha", f.incarnationOf("alpha"))
	if f.udpSuffices(f.now, "alpha") {
		t.Error("a small group skips TCP heartbeats")
	}
	f.setMembers([]Member{{Host: "alpha"}, {Host: "b"}, {Host: "c"}, {Host: "d"}, {Host: "e"}})
	if !f.udpSuffices(f.now, "alpha") {
		t.Error("a large group does not skip TCP heartbeats")
	}
	f.advance(f.quietThreshold(), []ChannelName{Session}, "alpha")
	if f.udpSuffices(f.now, "alpha") {
		t.Error("TCP heartbeats are skipped although no UDP packet arrives")
	}
}

// The speaker acts on each event. With the state from before the silence, it would take a second owner of its VIP for a standby.
func TestAMemberReturnsWithItsCurrentState(t *testing.T) {
	for name, prove := range map[string]func(f *monitorFixture, response packet){
		"a response":  func(f *monitorFixture, response packet) { f.handlePacket(f.now, UDP, response) },
		"a handshake": func(f *monitorFixture, response packet) { f.handleHandshake(f.now, response) },
	} {
		f := newMonitorFixture(t)
		f.connect("beta")
		heartbeat := packet{kind: kindHeartbeat, from: "beta", incarnation: f.incarnationOf("beta"), sequence: 1, state: []byte("standby")}
		f.handlePacket(f.now, UDP, heartbeat)
		f.advanceInSilence(time.Second)
		f.events, f.challenges = nil, nil
		heartbeat.sequence, heartbeat.state = 2, []byte("owner")
		f.handlePacket(f.now, UDP, heartbeat)

		response := heartbeat
		response.kind, response.to, response.sequence, response.nonce = kindResponse, "self", 3, f.challenges[0].nonce
		prove(f, response)

		if len(f.events) != 1 || f.events[0].Kind != Up || string(f.events[0].State) != "owner" {
			t.Errorf("%s has caused the events %+v, want one Up with the state \"owner\"", name, f.events)
		}
	}
}
