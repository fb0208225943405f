package relay

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"

	"headgate/gateway/model"
)

// The connections of an event loop share one pipe and one buffer. Their data must not get mixed up, even when the receivers are slower
// than the senders.
func TestBytesArriveUnchanged(t *testing.T) {
	const clients, size = 6, 8 << 20
	l := startRelay(t, 100)
	s := l.stream(model.TCP, l.serve(func(c *net.TCPConn) {
		all, _ := io.ReadAll(c) // until the half-close
		_, _ = c.Write(all)
	}))
	l.load(s)
	var wg sync.WaitGroup
	for i := range clients {
		c := l.dial(s)
		wg.Go(func() {
			sent := make([]byte, size)
			_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(sent)
			_, _ = c.Write(sent)
			_ = c.Conn.(*net.TCPConn).CloseWrite()
			if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, sent) {
				t.Errorf("client %d got %d other bytes: %v", i, len(got), err)
			}
		})
	}
	wg.Wait()
	l.await("counters", func(got []StreamStatus) bool {
		return got[0] == StreamStatus{Key: s.Key, Connections: clients, BytesIn: clients * size, BytesOut: clients * size}
	})
}

// A TCP reset (close with linger 0) from the backend or from the client releases the connection. Data sent before the reset still
// arrives. In this file, an empty last argument of sendAndExpect means that the connection must be closed.
func TestResetsEndConnections(t *testing.T) {
	l := startRelay(t, 100)
	rude := l.stream(model.TCP, l.serve(func(c *net.TCPConn) {
		_, _ = io.WriteString(c, "busy")
		_ = c.SetLinger(0)
	}))
	deaf := l.stream(model.TCP, l.serve(func(c *net.TCPConn) {
		_, _ = io.WriteString(c, "hello")
		<-t.Context().Done()
	}))
	l.load(rude, deaf)
	for range 20 {
		c := l.dial(rude)
		l.expect(c, "", "busy")
		l.expect(c, "", "")
	}
	c := l.dial(deaf)
	l.expect(c, "", "hello")
	l.check(c.Conn.(*net.TCPConn).SetLinger(0))
	l.check(c.Close())
	l.await("all ended", func(got []StreamStatus) bool { return got[0].Active == 0 && got[1].Active == 0 })
}

// Open connections keep working when the stream's peers (endpoints) are replaced or removed, and when the stream itself is removed.
func TestChangesKeepConnections(t *testing.T) {
	l := startRelay(t, 200)
	s := l.stream(model.TCP, l.pod("a"))
	l.load(s)
	var old []client
	for range 40 { // enough to put connections on both event loops
		old = append(old, l.dial(s))
		l.expect(old[len(old)-1], "", "a\n")
	}
	s.Peers = peersAt(l.pod("b"))
	l.load(s)
	l.expect(l.dial(s), "", "b\n")
	s.Peers = nil
	l.load(s)
	l.expect(l.dial(s), "", "")
	l.load()
	l.expect(l.dial(s), "", "")
	for _, c := range old {
		l.expect(c, "still", "still")
	}
}

// The first peer is dead. Only the stream with Retry reaches the second peer, and its access log line lists both.
func TestRetryAndAccessLog(t *testing.T) {
	l := startRelay(t, 100)
	dead, alive := l.free(model.TCP), l.pod("a")
	plain, retrying := l.stream(model.TCP, dead, alive), l.stream(model.TCP, dead, alive)
	retrying.Retry, retrying.AccessLog = true, true
	l.load(plain, retrying)
	l.expect(l.dial(plain), "", "")
	c := l.dial(retrying)
	l.expect(c, "hi", "a\nhi")
	l.check(c.Close())
	line := fmt.Sprintf(`"client":"%s","peers":["%s","%s"],"result":"served","bytesIn":2,"bytesOut":4,`, c.LocalAddr(), dead, alive)
	l.await(line, func(got []StreamStatus) bool {
		log, _ := os.ReadFile(l.dir + "/stream.log")
		return got[0].Failed == 1 && got[1].Retries == 1 && bytes.Count(log, []byte("\n")) == 1 && bytes.Contains(log, []byte(line))
	})
}

// The pod echoes its input, so the client sees the PROXY header that the relay sent to the pod.
func TestProxyProtocol(t *testing.T) {
	l := startRelay(t, 100)
	s := l.stream(model.TCP, l.pod("a"))
	s.SendProxy = 1
	l.load(s)
	c := l.dial(s)
	from := netip.MustParseAddrPort(c.LocalAddr().String())
	l.expect(c, "", fmt.Sprintf("a\nPROXY TCP4 %s %s %d %d\r\n", from.Addr(), s.Address.Addr(), from.Port(), s.Address.Port()))

	// Each incoming version, written in two pieces, is converted to each outgoing version (0 means no header).
	s.AcceptProxy = true
	for version, want := range []string{"", headerV1, headerV2} {
		s.SendProxy = uint8(version)
		l.load(s)
		for _, header := range []string{headerV1, headerV2} {
			c := l.dial(s)
			_, _ = io.WriteString(c, header[:9])
			l.expect(c, header[9:]+"data", "a\n"+want+"data")
		}
	}
	l.expect(l.dial(s), "GET / HTTP/1.1\r\n", "")
}

// Source ranges are checked against the real client IP, not the IP in the PROXY header. An empty list denies everyone.
func TestSourceRanges(t *testing.T) {
	l := startRelay(t, 100)
	s := l.stream(model.TCP, l.pod("a"))
	s.AcceptProxy = true
	for _, c := range []struct {
		sources []netip.Prefix
		want    string
	}{
		{[]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, "a\n"},
		{[]netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}, ""}, // contains the client IP in the PROXY header
		{[]netip.Prefix{}, ""},
	} {
		s.Sources = c.sources
		l.load(s)
		l.expect(l.dial(s), headerV1, c.want)
	}
	l.await("denied", func(got []StreamStatus) bool { return got[0].Denied == 2 })
}

// A port that is in use affects only its own stream, and the relay binds the port as soon as it is free.
func TestPortInUse(t *testing.T) {
	l := startRelay(t, 100)
	taken, other := l.stream(model.TCP, l.pod("a")), l.stream(model.TCP, l.pod("b"))
	holder, err := net.Listen("tcp", taken.Address.String())
	l.check(err)
	if got := l.load(taken, other).Streams; !strings.Contains(got[0].Error, "another process uses the port") || got[1].Error != "" {
		t.Errorf("status: %+v", got)
	}
	l.expect(l.dial(other), "", "b\n")
	l.check(holder.Close())
	l.await("the port is taken over", func(got []StreamStatus) bool { return got[0].Error == "" })
	l.expect(l.dial(taken), "", "a\n")
}

// One namespace gets only 4 of the relay's 8 connections, which leaves room for other namespaces.
func TestShareOfANamespace(t *testing.T) {
	l := startRelay(t, 8)
	greedy, other := l.stream(model.TCP, l.pod("a")), l.stream(model.TCP, l.pod("b"))
	other.Namespace = "other"
	l.load(greedy, other)
	for range 4 {
		l.expect(l.dial(greedy), "", "a\n")
	}
	l.expect(l.dial(greedy), "", "")
	l.expect(l.dial(other), "", "b\n")
}

// clientHello returns the bytes of a TLS ClientHello with the given server name (SNI).
func clientHello(name string) string {
	near, far := net.Pipe()
	defer func() { _ = far.Close() }()
	go func() { _ = tls.Client(near, &tls.Config{ServerName: name}).Handshake() }()
	b := make([]byte, 4096)
	n, _ := far.Read(b)
	return string(b[:n])
}

// Streams on one address are selected by SNI, ignoring case. The wildcard matches a single label.
func TestServerNames(t *testing.T) {
	l := startRelay(t, 100)
	exact, wild := l.stream(model.TCP, l.pod("exact")), l.stream(model.TCP, l.pod("wild"))
	exact.ServerName, wild.ServerName, wild.Address = "a.example.com", "*.example.com", exact.Address
	l.load(wild, exact)
	for name, pod := range map[string]string{"A.example.com": "exact\n", "b.example.com": "wild\n"} {
		c, hello := l.dial(exact), clientHello(name)
		_, _ = io.WriteString(c, hello[:50])
		l.expect(c, hello[50:], pod+hello)
	}
	l.expect(l.dial(exact), clientHello("a.b.example.com"), "")
	l.expect(l.dial(exact), "GET / HTTP/1.1\r\n", "")
}

// When a stream switches from a NodePort to direct pod addresses, an open UDP session stays with the NodePort for as long as that is
// listed in BypassedNodePorts.
func TestUDPSessionStaysWithABypassedNodePort(t *testing.T) {
	l := startRelay(t, 100)
	nodePort, pod := l.udpPod("node"), l.udpPod("pod")
	s := l.stream(model.UDP, nodePort)
	l.load(s)
	c := l.dial(s)
	l.expect(c, "1", "node1")

	s.Peers = peersAt(pod)
	s.BypassedNodePorts = []netip.AddrPort{nodePort}
	l.load(s)
	l.expect(c, "2", "node2")
	l.expect(l.dial(s), "3", "pod3")

	s.BypassedNodePorts = nil
	l.load(s)
	l.expect(c, "4", "pod4")
}

// A UDP session skips a dead peer, and then stays with its peer until that is removed. The test also covers PROXY headers and source
// ranges.
func TestUDP(t *testing.T) {
	l := startRelay(t, 100)
	a, b := l.udpPod("a"), l.udpPod("b")
	s := l.stream(model.UDP, l.free(model.UDP), a)
	s.Retry = true
	l.load(s)
	c := l.dial(s)
	l.expect(c, "1", "a1")
	s.Peers = peersAt(b, a)
	l.load(s)
	l.expect(c, "2", "a2")
	s.Peers = peersAt(b)
	l.load(s)
	l.expect(c, "3", "b3")

	s.AcceptProxy, s.SendProxy = true, 2
	l.load(s)
	header := strings.Replace(headerV2, "\x21\x11", "\x21\x12", 1) // changes the transport from TCP to UDP
	l.expect(l.dial(s), header+"4", "b"+header+"4")
	s.Sources = []netip.Prefix{}
	l.load(s)
	_, _ = io.WriteString(c, "5")
	l.await("counters", func(got []StreamStatus) bool {
		return got[0].Denied == 1 && got[0].Connections == 3 && got[0].BytesIn == 4
	})
}
