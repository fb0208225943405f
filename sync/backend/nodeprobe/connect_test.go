package nodeprobe

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"headgate/gateway/reach"
)

func TestTheServerAcceptsNoProbe(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	const delayedACK = 200 * time.Millisecond
	stalled := 0
	for range 20 {
		began := time.Now()
		if outcome, _ := Probe(t.Context(), netip.MustParseAddrPort(listener.Addr().String()), time.Minute); outcome != reach.ProbeConnected {
			t.Fatalf("the outcome is %q", outcome)
		}
		if time.Since(began) > delayedACK/2 {
			stalled++
		}
	}
	// The accept queue is ordered, so any visible probe comes before this client.
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for range stalled + 1 {
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
		if conn.RemoteAddr().String() == client.LocalAddr().String() {
			return
		}
	}
	t.Error("the server has accepted a probe")
}
