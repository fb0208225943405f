package bgp

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"headgate/gateway/bgpconfig"
)

// A BGP OPEN has two formats for its optional parameters. Both must parse, even with a capability that the gobgp library cannot decode,
// here the software version. Every truncated OPEN must fail.
func TestParseOpenSkipsUnusedCapabilities(t *testing.T) {
	fixed := []byte{4, 0x5b, 0xa0, 0, 90, 192, 0, 2, 1} // version, AS_TRANS, hold time of 90 s, router ID
	// Each capability consists of a code, a length and a value.
	capabilities := slices.Concat(
		[]byte{75, 10}, []byte("Router/1.2"), // software version, in the format without an inner length byte
		[]byte{1, 4, 0, 2, 0, 1},  // IPv6 unicast
		[]byte{65, 4, 0, 1, 0, 0}, // AS 65536
	)
	size := byte(len(capabilities))
	// A header precedes the capabilities. It has the total length of all parameters, the parameter's type, and the parameter's length. In the
	// usual format, each length has one byte. The extended format of RFC 9072 starts with 255, 255, and each length has two bytes.
	const capabilitiesType = 2
	usualHeader := []byte{size + 2, capabilitiesType, size}
	extendedHeader := []byte{255, 255, 0, size + 3, capabilitiesType, 0, size}
	for name, body := range map[string][]byte{
		"usual format":    slices.Concat(fixed, usualHeader, capabilities),
		"extended format": slices.Concat(fixed, extendedHeader, capabilities),
	} {
		open, err := parseOpen(body)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		const anyPeerASN, localASN = 0, 64512
		asn, err := packet.ValidateOpenMsg(open, anyPeerASN, localASN, netip.MustParseAddr("192.0.2.2"))
		if err != nil || asn != 65536 || open.HoldTime != 90 {
			t.Errorf("%s: AS %d, hold time %d, error %v; want AS 65536 and hold time 90", name, asn, open.HoldTime, err)
		}
		families, _ := new(session).readCapabilities(open)
		if !slices.Equal(families, []packet.Family{packet.RF_IPv6_UC}) {
			t.Errorf("%s: families %v, want only IPv6 unicast", name, families)
		}
		for length := range body {
			if _, err := parseOpen(body[:length]); err == nil {
				t.Errorf("%s: the first %d bytes are accepted as a whole message", name, length)
			}
		}
	}
}

// scriptedRouter is a fake router to which a real Speaker connects. The test decides how to respond to each connection.
type scriptedRouter struct {
	t        *testing.T
	listener *net.TCPListener
	speaker  *Speaker
}

func newScriptedRouter(t *testing.T, peer bgpconfig.Peer) *scriptedRouter {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	listener.SetDeadline(time.Now().Add(time.Minute))
	peer.Address = netip.MustParseAddrPort(listener.Addr().String())
	peer.ASN = 64500
	peer.LocalASN = 64512
	s := New("edge1", slog.New(slog.DiscardHandler))
	s.Configure(bgpconfig.Plan{Peers: []bgpconfig.Peer{peer}})
	stop := startGoroutine(context.WithoutCancel(t.Context()), func(ctx context.Context) { _ = s.Run(ctx) })
	t.Cleanup(stop)
	return &scriptedRouter{t: t, listener: listener, speaker: s}
}

// accept returns the speaker's next connection, and the hold time in seconds from its OPEN. When it returns, the speaker's status
// already shows the result of the previous connection.
func (fake *scriptedRouter) accept() (routerConn, uint16) {
	fake.t.Helper()
	conn, err := fake.listener.Accept()
	if err != nil {
		fake.t.Fatal(err)
	}
	fake.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	r := routerConn{conn, fake.t}
	open := r.expect(packet.BGP_MSG_OPEN)
	const holdTimeOffset = 3 // after the version and the AS
	return r, binary.BigEndian.Uint16(open[holdTimeOffset:])
}

func (fake *scriptedRouter) expectStatus(fault bgpconfig.Fault, text string) {
	fake.t.Helper()
	if session := fake.speaker.Status().Sessions[0]; session.Fault != fault || !strings.Contains(session.Message, text) {
		fake.t.Errorf("the status is %q %q, want %q %q", session.Fault, session.Message, fault, text)
	}
}

func notification(code, subcode uint8, data ...byte) []byte {
	return encode(packet.NewBGPNotificationMessage(code, subcode, data))
}

// If the router refuses the default hold time of 9 s, the speaker tries 90 s and 180 s before it reports a fault. A hold time that the
// user has configured is never changed.
func TestRefusedHoldTime(t *testing.T) {
	t.Parallel()
	refusal := notification(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_UNACCEPTABLE_HOLD_TIME)
	for _, isDefault := range []bool{true, false} {
		wantHoldTimes := []uint16{9}
		if isDefault {
			wantHoldTimes = []uint16{9, 90, 180}
		}
		fake := newScriptedRouter(t, bgpconfig.Peer{HoldTime: bgpconfig.DefaultHoldTime, HoldTimeIsDefault: isDefault})
		for _, want := range wantHoldTimes {
			conn, offered := fake.accept()
			if offered != want {
				t.Errorf("default: %t; the speaker offers %d s, want %d s", isDefault, offered, want)
			}
			fake.expectStatus("", "") // no fault yet
			conn.send(refusal)
		}
		if _, offered := fake.accept(); offered != wantHoldTimes[len(wantHoldTimes)-1] {
			t.Errorf("default: %t; the speaker goes on with %d s", isDefault, offered)
		}
		fake.expectStatus(bgpconfig.WrongHoldTime, "write a longer holdTime")
	}
}

// The router ends a session with a Cease notification, and then closes the next connection without a message. After a prefix limit or a
// shutdown, the status must still show the original reason. Each case has a part of the expected status message for each of the two steps.
func TestStatusKeepsTheReasonOfTheRouter(t *testing.T) {
	t.Parallel()
	const routerASN, holdTimeSeconds = 64500, 600
	open, _ := packet.NewBGPOpenMessage(routerASN, holdTimeSeconds, netip.MustParseAddr("192.0.2.1"), nil)
	cease := func(subcode uint8, data ...byte) []byte {
		return notification(packet.BGP_ERROR_CEASE, subcode, data...)
	}
	for _, c := range []struct {
		notification                       []byte
		wantAfterCease, wantAfterRejection string
	}{
		// The data is the family IPv4 (0, 1), unicast (1), and a limit of 2 in four bytes.
		{cease(packet.BGP_ERROR_SUB_MAXIMUM_NUMBER_OF_PREFIXES_REACHED, 0, 1, 1, 0, 0, 0, 2), "the limit is 2", "the limit is 2): raise"},
		// The data is a length byte and the administrator's message.
		{cease(packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN, []byte("\x08ticket\n7")...), `"ticket\n7"`, `"ticket\n7"): enable`},
		// This message is invalid, because it announces nine bytes and has only one.
		{cease(packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN, 9, 'x'), "administrative shutdown", "(administrative shutdown)"},
		// This reason is not kept, so the rejection gets the general advice to configure this host as a neighbor.
		{cease(packet.BGP_ERROR_SUB_PEER_DECONFIGURED), "peer deconfigured", "as a neighbor"},
	} {
		fake := newScriptedRouter(t, bgpconfig.Peer{HoldTime: 10 * time.Minute})
		conn, _ := fake.accept()
		conn.send(encode(open), encode(packet.NewBGPKeepAliveMessage()), c.notification)
		conn, _ = fake.accept()
		fake.expectStatus(bgpconfig.Lost, c.wantAfterCease)
		conn.Close()
		fake.accept()
		fake.expectStatus(bgpconfig.Rejected, c.wantAfterRejection)
	}
}
