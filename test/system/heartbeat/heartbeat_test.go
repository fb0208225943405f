package heartbeat

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mdlayher/packet"

	"headgate/test/kit/netns"
	"headgate/vip/heartbeat"
)

// Hosts send heartbeats over three channels, which are also called detectors: a TCP session, UDP, and raw Ethernet frames on the link.
//
// A host reports these events about another host:
//   - "up": it is alive.
//   - "crashed": its process is gone.
//   - "silent": no detector receives its heartbeats.
//   - "left": it has shut down gracefully.
//   - "lost" and "regained": a single detector has failed or recovered.
//   - "clash": two processes use the same host name.
//
// FalseCrashes and FalseSilences in the status count the reports that turned out to be false alarms.

const packetLossSeed = 1

// linkChannel is the index of the link detector in a member's list of Channels.
const linkChannel = 2

func (h *host) viewOfPeer(t *testing.T) heartbeat.MemberStatus {
	t.Helper()
	return h.status(t).Status[0]
}

func TestHealthyHostsUseAllThreeDetectors(t *testing.T) {
	_, hosts := newHostsOnLAN(t, "a", "b", "c")
	startAll(t, hosts...)
	for _, h := range hosts {
		for _, member := range h.status(t).Status {
			if len(member.Channels) != 3 || member.Channels[linkChannel].Channel != "link:eth0" {
				t.Errorf("%s watches %s by %+v", h.Host, member.Host, member.Channels)
			}
		}
		if unexpected := h.eventsOfKind("crashed", "silent", "lost", "clash"); len(unexpected) > 0 {
			t.Errorf("%s reported %+v", h.Host, unexpected)
		}
	}
}

func TestCrashRestartAndShutdownAreDetected(t *testing.T) {
	_, hosts := newHostsOnLAN(t, "a", "b")
	startAll(t, hosts...)
	a, b := hosts[0], hosts[1]
	b.signal(t, syscall.SIGKILL)
	crash := a.awaitEvent(t, "crashed", "b")
	if !strings.Contains(crash.Reason, "its session ended, and reconnecting failed") {
		t.Errorf("got the reason %q, want a closed TCP session and a failed reconnect", crash.Reason)
	}
	if crash.State != "of b" { // each test host publishes "of NAME" as its state
		t.Errorf("got the state %q, want the last state that b published", crash.State)
	}
	b.start(t)
	if event := a.awaitEvent(t, "up", "b"); !event.Restarted {
		t.Errorf("got the event %+v, want a restart", event)
	}
	if member := a.viewOfPeer(t); member.Crashes != 1 || member.FalseCrashes != 0 || member.Silences != 0 {
		t.Errorf("counted %+v, want one real crash and no silence", member)
	}
	b.signal(t, syscall.SIGTERM)
	a.awaitEvent(t, "left", "b")
}

func TestCutCableCausesSilenceUntilRepaired(t *testing.T) {
	network, hosts := newHostsOnLAN(t, "a", "b")
	startAll(t, hosts...)
	a, b := hosts[0], hosts[1]
	network.Cut(t, b.Namespace, "eth0")
	a.awaitEvent(t, "silent", "b")
	b.awaitEvent(t, "silent", "a")
	network.Heal(t, b.Namespace, "eth0")
	healed := time.Now()
	for _, h := range []*host{a, b} {
		event := h.awaitEvent(t, "up", "")
		// The reason must say that the earlier report of silence was a false alarm.
		if event.Restarted || !strings.Contains(event.Reason, "it was wrongly declared dead") {
			t.Errorf("%s reported %+v", h.Host, event)
		}
		t.Logf("%s: saw the other host again %v after the cable was healed", h.Host, event.At.Sub(healed).Round(time.Millisecond))
	}
	if member := a.viewOfPeer(t); member.Silences != 1 || member.FalseSilences != 1 || member.Crashes != 0 {
		t.Errorf("counted %+v, want no crash, and one silence that turned out to be a false alarm", member)
	}
}

// The network drops 20 % of the frames, duplicates 20 %, and delays all of them. No host may be declared dead.
func TestLossDuplicatesAndDelayAreTolerated(t *testing.T) {
	faultySwitch := netns.NewSwitch(t, packetLossSeed)
	hosts := newHosts(t, faultySwitch, "a", "b")
	startAll(t, hosts...)
	a, b := hosts[0], hosts[1]
	fault := netns.Fault{Loss: 0.2, Duplicate: 0.2, Delay: 5 * time.Millisecond}
	portA, portB := netns.End{Namespace: a.Namespace, Interface: "eth0"}, netns.End{Namespace: b.Namespace, Interface: "eth0"}
	faultySwitch.Set(portA, portB, fault)
	faultySwitch.Set(portB, portA, fault)
	begun := time.Now()
	netns.Eventually(t, waitTimeout, "three seconds pass, and duplicates are seen", func() bool {
		return a.viewOfPeer(t).Channels[linkChannel].StalePackets > 3 && time.Since(begun) > 3*time.Second
	})
	for _, h := range hosts {
		if unexpected := h.eventsOfKind("silent", "crashed", "left", "clash"); len(unexpected) > 0 {
			t.Errorf("%s reported %+v", h.Host, unexpected)
		}
	}
}

func TestOneWayCutIsSilenceOnlyForTheReceiver(t *testing.T) {
	faultySwitch := netns.NewSwitch(t, packetLossSeed)
	hosts := newHosts(t, faultySwitch, "a", "b")
	startAll(t, hosts...)
	a, b := hosts[0], hosts[1]
	portA, portB := netns.End{Namespace: a.Namespace, Interface: "eth0"}, netns.End{Namespace: b.Namespace, Interface: "eth0"}
	faultySwitch.Set(portA, portB, netns.Fault{Cut: true})
	b.awaitEvent(t, "silent", "a")
	a.awaitEvent(t, "lost", "b") // a's TCP session fails, because it needs both directions
	if unexpected := a.eventsOfKind("silent", "crashed"); len(unexpected) > 0 {
		t.Errorf("a, which hears b, reported %+v", unexpected)
	}
	faultySwitch.Set(portA, portB, netns.Fault{})
	if event := b.awaitEvent(t, "up", "a"); event.Restarted {
		t.Errorf("got the event %+v", event)
	}
}

// Host b is frozen for some seconds. When it resumes, neither its expired timers nor the old packets in its queues may make it declare
// the other hosts dead.
func TestFrozenProcessDeclaresNoHostDead(t *testing.T) {
	_, hosts := newHostsOnLAN(t, "a", "b", "c")
	startAll(t, hosts...)
	a, b, c := hosts[0], hosts[1], hosts[2]
	for range 2 {
		b.signal(t, syscall.SIGSTOP)
		a.awaitEvent(t, "silent", "b")
		c.awaitEvent(t, "silent", "b")
		begun := time.Now()
		netns.Eventually(t, waitTimeout, "three seconds pass", func() bool { return time.Since(begun) > 3*time.Second })
		b.signal(t, syscall.SIGCONT)
		a.awaitEvent(t, "up", "b")
		c.awaitEvent(t, "up", "b")
		netns.Eventually(t, waitTimeout, "the stall is counted, and a second passes", func() bool {
			return b.status(t).Stalls > 0 && time.Since(begun) > 4*time.Second
		})
	}
	if unexpected := b.eventsOfKind("crashed", "silent", "left", "clash"); len(unexpected) > 0 {
		t.Errorf("the stopped host accused others: %+v", unexpected)
	}
	for _, h := range []*host{a, c} {
		if unexpected := h.eventsOfKind("crashed", "left", "clash"); len(unexpected) > 0 {
			t.Errorf("%s reported %+v", h.Host, unexpected)
		}
	}
}

func TestLostDetectorIsReportedButHostStaysUp(t *testing.T) {
	_, hosts := newHostsOnLAN(t, "a", "b")
	a, b := hosts[0], hosts[1]
	b.Interfaces = []string{"eth9"} // this interface does not exist, so b has no link detector
	a.start(t)
	b.start(t)
	if event := a.awaitEvent(t, "lost", "b"); event.Detector != "link:eth0" ||
		event.Reason != "no heartbeat has ever arrived on this channel" {
		t.Errorf("got the event %+v", event)
	}
	if unexpected := a.eventsOfKind("silent", "crashed"); len(unexpected) > 0 {
		t.Errorf("b was declared dead: %+v", unexpected)
	}
	// Now the reverse: restart b with a link detector, and remove a's IP address. Ethernet frames alone must keep b "up" in a's view.
	b.signal(t, syscall.SIGKILL)
	a.awaitEvent(t, "crashed", "b")
	b.Interfaces = []string{"eth0"}
	b.start(t)
	a.awaitEvent(t, "up", "b")
	netns.Eventually(t, waitTimeout, "the link is heard", func() bool { return a.viewOfPeer(t).Channels[linkChannel].Heartbeats > 3 })
	addresses := a.Addresses(t, "eth0")
	a.RemoveAddress(t, "eth0", addresses[0])
	lost := []heartbeat.ChannelName{a.awaitEvent(t, "lost", "b").Detector, a.awaitEvent(t, "lost", "b").Detector}
	slices.Sort(lost)
	if !slices.Equal(lost, []heartbeat.ChannelName{heartbeat.Session, heartbeat.UDP}) {
		t.Errorf("lost %v, want session and udp", lost)
	}
	if member := a.viewOfPeer(t); member.VerdictName != "up" || member.Silences != 0 {
		t.Errorf("b was declared dead: %+v", member)
	}
	a.AddAddress(t, "eth0", addresses[0])
	// The TCP and UDP detectors each report their recovery.
	a.awaitEvent(t, "regained", "b")
	a.awaitEvent(t, "regained", "b")
}

// The test takes a's interface down, renames it, and deletes it. Each time, link heartbeats must resume once eth0 is back.
func TestLinkDetectorRecoversFromInterfaceChanges(t *testing.T) {
	network, hosts := newHostsOnLAN(t, "a", "b")
	startAll(t, hosts...)
	a := hosts[0]
	linkHeartbeats := func() uint64 { return a.viewOfPeer(t).Channels[linkChannel].Heartbeats }
	awaitLinkHeartbeats := func(change string) {
		t.Helper()
		before := linkHeartbeats()
		netns.Eventually(t, waitTimeout, "the link is heard after it was "+change, func() bool { return linkHeartbeats() > before+3 })
	}
	a.Down(t, "eth0")
	a.awaitEvent(t, "silent", "b")
	a.Up(t, "eth0")
	awaitLinkHeartbeats("down")

	rename := func(from, to string) {
		t.Helper()
		link := a.Link(t, from)
		if err := a.Netlink().LinkSetDown(link); err != nil {
			t.Fatal(err)
		}
		if err := a.Netlink().LinkSetName(link, to); err != nil {
			t.Fatal(err)
		}
		a.Up(t, to)
	}
	rename("eth0", "other0")
	// Wait for a period of 300 ms, which is three heartbeat intervals, without any link heartbeat.
	netns.Eventually(t, waitTimeout, "nothing is heard on a name that is gone", func() bool {
		before := linkHeartbeats()
		begun := time.Now()
		for time.Since(begun) < 300*time.Millisecond {
			if linkHeartbeats() != before {
				return false
			}
		}
		return true
	})
	rename("other0", "eth0")
	awaitLinkHeartbeats("renamed")

	addresses := a.Addresses(t, "eth0")
	if err := a.Netlink().LinkDel(a.Link(t, "eth0")); err != nil {
		t.Fatal(err)
	}
	network.Join(t, a.Namespace, "eth0", addresses[0])
	awaitLinkHeartbeats("recreated")
}

// A machine without the key replays a recorded heartbeat of the dead host b, and also sends a modified copy.
// Host a must count both as rejected, and must not consider b alive.
func TestForgedAndReplayedFramesOfAThirdMachine(t *testing.T) {
	network, hosts := newHostsOnLAN(t, "a", "b")
	attacker := netns.New(t)
	network.Join(t, attacker, "eth0")
	startAll(t, hosts...)
	a, b := hosts[0], hosts[1]

	var conn *packet.Conn
	if err := attacker.Do(func() error {
		iface, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		conn, err = packet.Listen(iface, packet.Raw, 0x88B5, nil) // the EtherType of link heartbeats
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	mac := b.HardwareAddr(t, "eth0")
	recorded := captureFrame(t, conn, mac)
	b.signal(t, syscall.SIGKILL)
	a.awaitEvent(t, "crashed", "b")
	unprovenBefore := a.viewOfPeer(t).Channels[linkChannel].Unproven
	send := func(frame []byte) {
		t.Helper()
		destinationMAC := frame[:6]
		if _, err := conn.WriteTo(frame, &packet.Addr{HardwareAddr: destinationMAC}); err != nil {
			t.Fatal(err)
		}
	}
	forged := slices.Clone(recorded)
	// Change the last byte of the heartbeat's sequence number, which invalidates the authentication code.
	const ethernetHeaderBytes, sequenceOffset, sequenceBytes = 14, 18, 8
	forged[ethernetHeaderBytes+sequenceOffset+sequenceBytes-1]++
	for range 20 {
		send(recorded)
		send(forged)
	}
	netns.Eventually(t, waitTimeout, "both are counted", func() bool {
		now := a.status(t)
		replaysCounted := now.Status[0].Channels[linkChannel].Unproven >= unprovenBefore+20
		forgeriesCounted := slices.ContainsFunc(now.Strangers, func(s heartbeat.RejectedSender) bool {
			return s.Channel == "link:eth0" && s.From == mac.String() && s.ClaimedHost == "b" && s.Count >= 20
		})
		return replaysCounted && forgeriesCounted
	})

	// The recorded frame must also have no effect after b has restarted.
	b.start(t)
	a.awaitEvent(t, "up", "b")
	afterRestart := a.viewOfPeer(t)
	netns.Eventually(t, waitTimeout, "b is heard on every detector", func() bool {
		for i, channel := range a.viewOfPeer(t).Channels {
			if channel.Heartbeats < afterRestart.Channels[i].Heartbeats+3 {
				return false
			}
		}
		return true
	})
	for range 20 {
		send(recorded) // a frame of b's previous process
	}
	// Kill b again. If host a had ever taken the recording for a sign of life, it would have counted a false alarm.
	b.signal(t, syscall.SIGKILL)
	a.awaitEvent(t, "crashed", "b")
	if member := a.viewOfPeer(t); member.FalseCrashes+member.FalseSilences > 0 {
		t.Errorf("a recording brought a dead host back: %+v", member)
	}
}

func captureFrame(t *testing.T, conn *packet.Conn, from net.HardwareAddr) []byte {
	t.Helper()
	if err := conn.SetReadDeadline(time.Now().Add(waitTimeout)); err != nil {
		t.Fatal(err)
	}
	buffer := make([]byte, 1500)
	for {
		n, _, err := conn.ReadFrom(buffer)
		if err != nil {
			t.Fatal(err)
		}
		sourceMAC := net.HardwareAddr(buffer[6:12])
		if sourceMAC.String() == from.String() {
			return slices.Clone(buffer[:n])
		}
	}
}

func TestTheLinkHeartbeatNeedsNoAddress(t *testing.T) {
	_, hosts := newHostsOnLAN(t, "a", "b")
	startAll(t, hosts...)
	a := hosts[0]
	for _, h := range hosts {
		for _, p := range h.Addresses(t, "eth0") {
			h.RemoveAddress(t, "eth0", p)
		}
	}
	// The TCP and UDP detectors each report their loss.
	a.awaitEvent(t, "lost", "b")
	a.awaitEvent(t, "lost", "b")
	if unexpected := a.eventsOfKind("silent", "crashed"); len(unexpected) > 0 {
		t.Errorf("b was declared dead: %+v", unexpected)
	}
}

// BenchmarkCrashProof measures the time from kill -9 of one host's process until the other host reports the crash.
func BenchmarkCrashProof(b *testing.B) {
	_, hosts := newHostsOnLAN(b, "a", "b")
	for _, h := range hosts {
		h.Interval = 50 * time.Millisecond // the interval that is used with real-time scheduling
	}
	startAll(b, hosts...)
	var latencies []time.Duration
	for b.Loop() {
		b.StopTimer()
		victim := hosts[1]
		killedAt := time.Now()
		victim.signal(b, syscall.SIGKILL)
		event := hosts[0].awaitEvent(b, "crashed", "b")
		latencies = append(latencies, event.At.Sub(killedAt))
		_ = victim.process.Wait()
		victim.start(b)
		hosts[0].awaitEvent(b, "up", "b")
		restartedAt := time.Now()
		netns.Eventually(b, waitTimeout, "the session is older than an interval",
			func() bool { return time.Since(restartedAt) > 300*time.Millisecond })
		b.StartTimer()
	}
	slices.Sort(latencies)
	b.ReportMetric(float64(latencies[0].Microseconds())/1000, "min-ms")
	b.ReportMetric(float64(latencies[len(latencies)/2].Microseconds())/1000, "median-ms")
	b.ReportMetric(float64(latencies[len(latencies)-1].Microseconds())/1000, "max-ms")
	b.Log(fmt.Sprint(latencies))
}
