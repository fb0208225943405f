package heartbeat

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/test/kit/netns"
	"headgate/test/kit/testlog"
)

const waitTimeout = 20 * time.Second

func secret(letter string) []byte { return []byte(strings.Repeat(letter, 32)) }

type runningDetector struct {
	*Detector
	stop func()
	log  *testlog.Buffer
}

func startDetector(t *testing.T, cfg Config) *runningDetector {
	t.Helper()
	if !cfg.Listen.IsValid() {
		cfg.Listen = netip.MustParseAddrPort("127.0.0.1:0")
	}
	if cfg.Keys == nil {
		cfg.Keys = [][]byte{secret("k")}
	}
	log := &testlog.Buffer{}
	cfg.Log = slog.New(slog.NewTextHandler(log, nil))
	d, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- d.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	return &runningDetector{Detector: d, stop: stop, log: log}
}

// connectAll makes the detectors members of each other and waits until all are up.
func connectAll(t *testing.T, all ...*runningDetector) {
	t.Helper()
	var members []Member
	for _, d := range all {
		members = append(members, Member{Host: d.cfg.Host, Address: d.Address()})
	}
	for _, d := range all {
		if err := d.SetMembers(members); err != nil {
			t.Fatal(err)
		}
	}
	for _, d := range all {
		for range len(all) - 1 {
			d.waitForEvent(t, Up)
		}
	}
}

// waitForEvent returns the next event of the given kind, and discards other events.
func (r *runningDetector) waitForEvent(t *testing.T, k Kind) Event {
	t.Helper()
	timeout := time.After(waitTimeout)
	var seen []string
	for {
		select {
		case e := <-r.Events():
			if e.Kind == k {
				return e
			}
			seen = append(seen, e.Host+" "+e.Kind.String())
		case <-timeout:
			t.Fatalf("no event %s in %v; seen %q, status %+v", k, waitTimeout, seen, r.Status())
		}
	}
}

func TestHostsConnectAndExchangeState(t *testing.T) {
	for name, at := range map[string]string{"IPv4": "127.0.0.1:0", "IPv6": "[::1]:0"} {
		t.Run(name, func(t *testing.T) {
			listen := netip.MustParseAddrPort(at)
			a := startDetector(t, Config{Host: "a", Listen: listen})
			b := startDetector(t, Config{Host: "b", Listen: listen})
			c := startDetector(t, Config{Host: "c", Listen: listen})
			connectAll(t, a, b, c)
			buffer := []byte("ready")
			if err := b.Publish(buffer); err != nil {
				t.Fatal(err)
			}
			copy(buffer, "XXXXX") // must have no effect, because Publish copies its argument
			for _, d := range []*runningDetector{a, c} {
				for {
					if e := d.waitForEvent(t, State); e.Host == "b" && string(e.State) == "ready" {
						break
					}
				}
			}
			netns.Eventually(t, waitTimeout, "every detector of every peer is heard", func() bool {
				for _, memberStatus := range a.Status() {
					for _, channelStatus := range memberStatus.Channels {
						if channelStatus.Heartbeats < 2 {
							return false
						}
					}
				}
				return true
			})
			b.stop()
			if e := a.waitForEvent(t, Left); e.Host != "b" {
				t.Errorf("left: %s, want b", e.Host)
			}
		})
	}
}

func TestPublishRejectsOversizedState(t *testing.T) {
	d := startDetector(t, Config{Host: "a"})
	if err := d.Publish(make([]byte, MaxState)); err != nil {
		t.Errorf("%d bytes: %v", MaxState, err)
	}
	if err := d.Publish(make([]byte, MaxState+1)); err == nil {
		t.Errorf("%d bytes: accepted", MaxState+1)
	}
}

// Each key is a part of the expected error.
func TestInvalidConfigIsRejected(t *testing.T) {
	good := Config{Host: "a", Keys: [][]byte{secret("k")}, Listen: netip.MustParseAddrPort("127.0.0.1:0")}
	for want, breakConfig := range map[string]func(*Config){
		`host "": write 1 to 63 letters`:      func(c *Config) { c.Host = "" },
		`host "a b"`:                          func(c *Config) { c.Host = "a b" },
		"listen: write an address and":        func(c *Config) { c.Listen = netip.AddrPort{} },
		"interval 1ms: write 10ms to 10s":     func(c *Config) { c.Interval = time.Millisecond },
		"misses 1: write 2 to 100":            func(c *Config) { c.Misses = 1 },
		"confirm 1m0s: write 1ms to 1s":       func(c *Config) { c.CrashConfirmTimeout = time.Minute },
		"no key":                              func(c *Config) { c.Keys = nil },
		"this host does not have the address": func(c *Config) { c.Listen = netip.MustParseAddrPort("192.0.2.77:0") },
	} {
		cfg := good
		breakConfig(&cfg)
		d, err := New(cfg)
		if err == nil {
			_ = d.Close()
			t.Errorf("accepted, want an error with %q", want)
			continue
		}
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error %q, want it to say %q", err, want)
		}
	}
}

func TestErrorNamesThePortInUse(t *testing.T) {
	// A running detector occupies a TCP port, and a plain socket occupies a UDP port.
	running := startDetector(t, Config{Host: "a"})
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	for name, at := range map[string]netip.AddrPort{"TCP": running.Address(), "UDP": udp.LocalAddr().(*net.UDPAddr).AddrPort()} {
		d, err := New(Config{Host: "b", Keys: [][]byte{secret("k")}, Listen: at})
		if err == nil {
			_ = d.Close()
			t.Fatalf("%s: %s taken, and no error", name, at)
		}
		for _, want := range []string{at.String(), "another process has the port"} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: error %q does not say %q", name, err, want)
			}
		}
	}
}

func TestInvalidMembersAreRejected(t *testing.T) {
	d := startDetector(t, Config{Host: "a"})
	for _, invalid := range []Member{
		{Host: "", Address: d.Address()},
		{Host: "b"},
		{Host: "b", Address: netip.MustParseAddrPort("192.0.2.1:0")},
	} {
		if err := d.SetMembers([]Member{invalid}); err == nil {
			t.Errorf("%+v: accepted", invalid)
		}
	}
}

func TestKeyMismatchIsReportedOnBothSides(t *testing.T) {
	a, b := startDetector(t, Config{Host: "a"}), startDetector(t, Config{Host: "b", Keys: [][]byte{secret("x")}})
	members := []Member{{Host: "a", Address: a.Address()}, {Host: "b", Address: b.Address()}}
	for _, d := range []*runningDetector{a, b} {
		if err := d.SetMembers(members); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		receiver *runningDetector
		member   string
	}{{receiver: a, member: "b"}, {receiver: b, member: "a"}} {
		for _, via := range []ChannelName{Session, UDP} {
			netns.Eventually(t, waitTimeout, "a rejected sender on "+string(via), func() bool {
				return slices.ContainsFunc(c.receiver.RejectedSenders(), func(s RejectedSender) bool {
					fromMember := s.Channel == via && s.From == "127.0.0.1" && s.ClaimedHost == c.member
					return fromMember && s.Reason == errUnknownKey.Error() && s.Count > 0
				})
			})
		}
		if got := c.receiver.Status()[0]; got.VerdictName != "unknown" {
			t.Errorf("%s is %s, although it uses another key", c.member, got.VerdictName)
		}
		// However many packets are rejected, a sender is logged only once for each channel and reason. The test allows two reasons on each of the
		// two channels.
		if lines := strings.Count(c.receiver.log.String(), "packet rejected"); lines < 1 || lines > 4 {
			t.Errorf("%d log lines, want one per channel and reason:\n%s", lines, c.receiver.log)
		}
		if strings.Contains(c.receiver.log.String(), string(secret("k"))) || strings.Contains(c.receiver.log.String(), string(secret("x"))) {
			t.Error("the log contains a key")
		}
	}
}

// The first key signs outgoing packets, and all keys are accepted on incoming ones. So a rotation has three steps: append the new key, move
// it to the front, and remove the old key. No packet may be rejected and no host may be declared dead during these steps.
func TestKeysRotateWithoutAGap(t *testing.T) {
	a := startDetector(t, Config{Host: "a", Interval: 20 * time.Millisecond, Misses: 20})
	b := startDetector(t, Config{Host: "b", Interval: 20 * time.Millisecond, Misses: 20})
	connectAll(t, a, b)
	oldKey, nextKey := secret("k"), secret("n")
	heartbeatCount := func(d *runningDetector) uint64 { return d.Status()[0].Channels[0].Heartbeats }
	for _, keys := range [][][]byte{{oldKey, nextKey}, {nextKey, oldKey}, {nextKey}} {
		for _, d := range []*runningDetector{a, b} {
			if err := d.SetKeys(keys); err != nil {
				t.Fatal(err)
			}
			// Let a few heartbeats pass in both directions before the next host changes its keys.
			atA, atB := heartbeatCount(a), heartbeatCount(b)
			netns.Eventually(t, waitTimeout, "heartbeats go on", func() bool { return heartbeatCount(a) > atA+3 && heartbeatCount(b) > atB+3 })
		}
	}
	for _, s := range slices.Concat(a.RejectedSenders(), b.RejectedSenders()) {
		if s.Reason != reasonNotAMember { // this reason is expected for packets that arrived before SetMembers
			t.Errorf("rejected during the rotation: %+v", s)
		}
	}
	for _, d := range []*runningDetector{a, b} {
		if s := d.Status()[0]; s.Crashes+s.Silences > 0 || s.Verdict != Up {
			t.Errorf("declared dead during the rotation: %+v", s)
		}
	}
	if err := a.SetKeys(nil); err == nil {
		t.Error("no keys: accepted")
	}
}

// fakeMember lets a test act as a member, by sending individual packets. Its incarnation is the ID of the simulated process, so changing
// the incarnation simulates a restart.
type fakeMember struct {
	t            *testing.T
	host         string
	ring         keyring
	incarnation  uint64
	lastSequence uint64
	listener     *net.TCPListener
	udp          *net.UDPConn
}

func newFakeMember(t *testing.T, host string, incarnation uint64) *fakeMember {
	t.Helper()
	fake := &fakeMember{t: t, host: host, ring: defaultKeyring(t), incarnation: incarnation}
	tcp, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	fake.listener = tcp
	if fake.udp, err = net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: tcp.Addr().(*net.TCPAddr).Port}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tcp.Close(); _ = fake.udp.Close() })
	return fake
}

func defaultKeyring(t *testing.T) keyring {
	ring, err := newKeyring([][]byte{secret("k")})
	if err != nil {
		t.Fatal(err)
	}
	return ring
}

func (m *fakeMember) member() Member {
	return Member{Host: m.host, Address: m.listener.Addr().(*net.TCPAddr).AddrPort()}
}

// seal returns the member's next packet, encoded and authenticated with the first key. to is the recipient's host name, or "" for any
// member.
func (m *fakeMember) seal(k packetKind, over channelCode, nonce [nonceBytes]byte, to string) []byte {
	m.lastSequence++
	return m.ring[0].seal(packet{
		kind: k, channel: over, incarnation: m.incarnation, sequence: m.lastSequence, nonce: nonce, from: m.host, to: to,
	})
}

func (m *fakeMember) sendUDP(to *runningDetector, b []byte) {
	m.t.Helper()
	if _, err := m.udp.WriteToUDPAddrPort(b, to.Address()); err != nil {
		m.t.Fatal(err)
	}
}

// writeFrames writes packets to a TCP session, each preceded by its length.
func (m *fakeMember) writeFrames(conn net.Conn, packets ...[]byte) {
	m.t.Helper()
	for _, p := range packets {
		frame := binary.BigEndian.AppendUint16(nil, uint16(len(p)))
		frame = append(frame, p...)
		if _, err := conn.Write(frame); err != nil {
			m.t.Fatal(err)
		}
	}
}

// acceptSession accepts the detector's TCP connection, and performs the handshake:
//  1. The fake member sends a challenge. This first packet is called the greeting.
//  2. The detector responds to it, and sends its own challenge.
//  3. The fake member responds to that challenge.
func (m *fakeMember) acceptSession() net.Conn {
	m.t.Helper()
	conn, err := m.listener.Accept()
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(waitTimeout)); err != nil {
		m.t.Fatal(err)
	}
	nonce := [nonceBytes]byte{5} // any value will do
	m.writeFrames(conn, m.seal(kindChallenge, overSession, nonce, ""))
	answered := false
	for {
		b, err := readFrame(conn)
		if err != nil {
			m.t.Fatal(err)
		}
		p, err := m.ring.open(b, overSession)
		if err != nil {
			m.t.Fatal(err)
		}
		if p.kind == kindResponse && p.nonce == nonce {
			answered = true
		}
		if p.kind == kindChallenge && answered {
			m.writeFrames(conn, m.seal(kindResponse, overSession, p.nonce, p.from))
			return conn
		}
	}
}

// The member closes its session and its listener, as the kernel does when a process dies.
func TestClosedSessionAndRefusedRedialIsACrash(t *testing.T) {
	// With 50 misses, the member does not become Silent before the crash is detected.
	a := startDetector(t, Config{Host: "a", Interval: 100 * time.Millisecond, Misses: 50})
	fake := newFakeMember(t, "w", 7)
	if err := a.SetMembers([]Member{fake.member()}); err != nil {
		t.Fatal(err)
	}
	conn := fake.acceptSession()
	a.waitForEvent(t, Up)
	waitOneInterval(t, a)
	_ = fake.listener.Close()
	_ = conn.Close()
	e := a.waitForEvent(t, Crashed)
	if e.Host != "w" || e.Incarnation != 7 || !strings.Contains(e.Reason, "refused") {
		t.Errorf("unexpected event %+v", e)
	}
}

// waitOneInterval lets the session grow older than a heartbeat interval. The detector would not redial a younger session at once.
func waitOneInterval(t *testing.T, a *runningDetector) {
	t.Helper()
	begun := time.Now()
	netns.Eventually(t, waitTimeout, "an interval passes", func() bool { return time.Since(begun) > a.Interval() })
}

// The kernel may still accept connections for a dying process. A connection that closes without a greeting must count as refused.
func TestRedialClosedBeforeGreetingIsACrash(t *testing.T) {
	a := startDetector(t, Config{Host: "a", Misses: 50})
	fake := newFakeMember(t, "w", 7)
	if err := a.SetMembers([]Member{fake.member()}); err != nil {
		t.Fatal(err)
	}
	conn := fake.acceptSession()
	a.waitForEvent(t, Up)
	waitOneInterval(t, a)
	_ = conn.Close()
	conn, err := fake.listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
	if e := a.waitForEvent(t, Crashed); !strings.Contains(e.Reason, "closed before the greeting") {
		t.Errorf("reason %q", e.Reason)
	}
}

func TestSuccessfulRedialIsNotACrash(t *testing.T) {
	a := startDetector(t, Config{Host: "a", Misses: 50})
	fake := newFakeMember(t, "w", 7)
	if err := a.SetMembers([]Member{fake.member()}); err != nil {
		t.Fatal(err)
	}
	conn := fake.acceptSession()
	a.waitForEvent(t, Up)
	waitOneInterval(t, a)
	_ = conn.Close()
	conn = fake.acceptSession()
	if s := a.Status()[0]; s.Crashes != 0 || s.Verdict != Up {
		t.Errorf("status %+v: want no crash", s)
	}
	// Close the session again, and accept the next one as a restarted process.
	waitOneInterval(t, a)
	_ = conn.Close()
	fake.incarnation = 8
	fake.acceptSession()
	e := a.waitForEvent(t, Up)
	if !e.Restarted || e.Incarnation != 8 || a.Status()[0].Crashes != 0 {
		t.Errorf("got %+v: want a restart and no crash", e)
	}
}

// The member sends nothing after the handshake. The detector must close the session, which ends io.Copy, and connect again.
func TestIdleSessionIsRedialed(t *testing.T) {
	t.Parallel()
	a := startDetector(t, Config{Host: "a"})
	fake := newFakeMember(t, "w", 7)
	if err := a.SetMembers([]Member{fake.member()}); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, fake.acceptSession()); err != nil {
		t.Fatalf("the session is not closed: %v", err)
	}
	fake.acceptSession()
}

// A firewall that rejects TCP looks like a crash. So before the detector reports one, it challenges the member over UDP, and waits for
// CrashConfirmTimeout. If the member responds, no crash may be reported.
func TestUDPResponseRefutesASuspectedCrash(t *testing.T) {
	a := startDetector(t, Config{Host: "a", Misses: 50, CrashConfirmTimeout: time.Second})
	fake := newFakeMember(t, "w", 7)
	if err := a.SetMembers([]Member{fake.member()}); err != nil {
		t.Fatal(err)
	}
	conn := fake.acceptSession()
	a.waitForEvent(t, Up)
	waitOneInterval(t, a)
	_ = fake.listener.Close()
	_ = conn.Close()
	fake.respondOverUDP(a)
	netns.Eventually(t, waitTimeout, "the suspected crash is refuted", func() bool { return a.Status()[0].DisprovedSuspicions == 1 })
	if s := a.Status()[0]; s.Crashes != 0 || s.Verdict != Up {
		t.Errorf("status %+v: want no crash", s)
	}
}

func (m *fakeMember) respondOverUDP(a *runningDetector) {
	m.t.Helper()
	if err := m.udp.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
		m.t.Fatal(err)
	}
	buffer := make([]byte, maxPacketBytes)
	for {
		n, err := m.udp.Read(buffer)
		if err != nil {
			m.t.Fatal(err)
		}
		p, err := m.ring.open(buffer[:n], overUDP)
		if err != nil {
			m.t.Fatal(err)
		}
		if p.kind == kindChallenge && p.to == m.host {
			m.sendUDP(a, m.seal(kindResponse, overUDP, p.nonce, p.from))
			return
		}
	}
}

func TestForgedAndReplayedPacketsAreCountedAndRejected(t *testing.T) {
	a := startDetector(t, Config{Host: "a"})
	fake := newFakeMember(t, "w", 7)
	_ = fake.listener.Close() // this member uses only UDP
	if err := a.SetMembers([]Member{fake.member()}); err != nil {
		t.Fatal(err)
	}
	// The member comes up with one heartbeat and a response to a challenge. The test replays that heartbeat later.
	recorded := fake.seal(kindHeartbeat, overUDP, [nonceBytes]byte{}, "")
	fake.sendUDP(a, recorded)
	fake.respondOverUDP(a)
	a.waitForEvent(t, Up)

	forged := fake.seal(kindHeartbeat, overUDP, [nonceBytes]byte{}, "")
	forged[len(forged)-1] ^= 1 // flip one bit, so that the packet fails authentication
	fake.sendUDP(a, forged)
	netns.Eventually(t, waitTimeout, "the forgery is counted", func() bool {
		return slices.ContainsFunc(a.RejectedSenders(), func(s RejectedSender) bool {
			return s.Reason == errForged.Error() && s.ClaimedHost == "w"
		})
	})
	udpStatus := func() DetectorStatus { return a.Status()[0].Channels[1] } // the UDP channel of the only member
	before := udpStatus()
	fake.sendUDP(a, recorded)
	netns.Eventually(t, waitTimeout, "the replay is counted", func() bool { return udpStatus().StalePackets == before.StalePackets+1 })
	if after := udpStatus(); !after.LastReceived.Equal(before.LastReceived) {
		t.Error("a replay counts as heard")
	}
	// The member now times out. Not even a heartbeat with a new sequence number may revive it, because someone could have recorded that
	// heartbeat and delayed it. It is only counted as Unproven.
	a.waitForEvent(t, Silent)
	fake.sendUDP(a, fake.seal(kindHeartbeat, overUDP, [nonceBytes]byte{}, ""))
	netns.Eventually(t, waitTimeout, "a newer heartbeat after the verdict is not enough", func() bool { return udpStatus().Unproven > 0 })
	if s := a.Status()[0]; s.Verdict != Silent {
		t.Errorf("%s: a heartbeat alone revived the member", s.VerdictName)
	}
	netns.Eventually(t, waitTimeout, "a response to a new challenge revives the member", func() bool {
		fake.sendUDP(a, fake.seal(kindHeartbeat, overUDP, [nonceBytes]byte{}, ""))
		fake.respondOverUDP(a) // may need several attempts, because challenges from before the timeout do not count
		return a.Status()[0].Verdict == Up
	})
	// The member was declared Silent although the same process was still running, which counts as a false silence.
	if e := a.waitForEvent(t, Up); e.Restarted || a.Status()[0].FalseSilences != 1 {
		t.Errorf("got %+v, status %+v: want one false silence and no restart", e, a.Status()[0])
	}
}

// A detector runs at most maxHandshakes handshakes at once. Even beyond that limit, a new connection must get a greeting. A member would
// take a connection that closes without one for a crash.
func TestAFloodOfConnectionsIsStillGreeted(t *testing.T) {
	a := startDetector(t, Config{Host: "a"})
	for i := range maxHandshakes + 8 {
		conn, err := net.Dial("tcp", a.Address().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := conn.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
			t.Fatal(err)
		}
		b, err := readFrame(conn)
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		if p, err := defaultKeyring(t).open(b, overSession); err != nil || p.kind != kindChallenge {
			t.Fatalf("connection %d: greeted with %+v, %v", i, p, err)
		}
	}
}

func TestNewMemberIsNoLongerListedAsRejected(t *testing.T) {
	a := startDetector(t, Config{Host: "a"})
	b := startDetector(t, Config{Host: "b"})
	for _, name := range []string{"b", "c"} {
		a.rejected.record(RejectedSender{Channel: UDP, From: "127.0.0.1", ClaimedHost: name, Reason: reasonNotAMember}, time.Now())
	}
	if err := a.SetMembers([]Member{{Host: "b", Address: b.Address()}}); err != nil {
		t.Fatal(err)
	}
	if got := a.RejectedSenders(); len(got) != 1 || got[0].ClaimedHost != "c" {
		t.Errorf("rejected senders %+v, want only c", got)
	}
}

// A host that has the right key but is not a member may have just joined the group. So it is logged only after unknownHostGrace.
func TestUnknownHostIsLoggedOnlyAfterGracePeriod(t *testing.T) {
	log := &testlog.Buffer{}
	rejections := newRejectionLog(slog.New(slog.NewTextHandler(log, nil)))
	now := time.Unix(1000, 0)
	unknownHost := RejectedSender{Channel: UDP, From: "10.0.0.2", ClaimedHost: "b", Reason: reasonNotAMember}
	rejections.record(unknownHost, now)
	rejections.record(unknownHost, now.Add(unknownHostGrace-1))
	if log.String() != "" {
		t.Errorf("logged during the grace period: %s", log)
	}
	rejections.record(unknownHost, now.Add(unknownHostGrace))
	rejections.record(unknownHost, now.Add(2*unknownHostGrace))
	if n := strings.Count(log.String(), "claims=b"); n != 1 { // "claims" is the log attribute for ClaimedHost
		t.Errorf("%d lines, want one", n)
	}
}

// Packets from 1,000 addresses must fill neither the list of rejected senders nor the log. The log gets at most rejectionLogBurst lines
// within one rejectionLogInterval.
func TestRejectedSendersAreBounded(t *testing.T) {
	log := &testlog.Buffer{}
	rejections := newRejectionLog(slog.New(slog.NewTextHandler(log, nil)))
	now := time.Unix(1000, 0)
	for i := range 1000 {
		now = now.Add(time.Millisecond)
		rejections.record(RejectedSender{Channel: UDP, From: netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}).String(), Reason: "x"}, now)
	}
	if n := len(rejections.list()); n != maxRejectedSenders {
		t.Errorf("%d are kept, want %d", n, maxRejectedSenders)
	}
	if n := strings.Count(log.String(), "\n"); n != rejectionLogBurst {
		t.Errorf("%d lines, want %d", n, rejectionLogBurst)
	}
	now = now.Add(rejectionLogInterval)
	// 10.0.3.231 is the last sender of the loop above.
	rejections.record(RejectedSender{Channel: UDP, From: "10.0.3.231", Reason: "x"}, now)
	if got := rejections.list(); got[len(got)-1].Count != 2 {
		t.Errorf("the newest is %+v, want the one that was noted twice", got[len(got)-1])
	}
	if n := strings.Count(log.String(), "\n"); n != rejectionLogBurst+1 {
		t.Errorf("%d lines after the pause, want one more", n)
	}
}
