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
	env := startRelay(t, 100)
	s := env.newStream(model.TCP, env.startTCPServer(func(c *net.TCPConn) {
		all, _ := io.ReadAll(c) // until the half-close
		_, _ = c.Write(all)
	}))
	env.load(s)
	var wg sync.WaitGroup
	for i := range clients {
		c := env.dial(s)
		wg.Go(func() {
			sent := make([]byte, size)
			_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(sent) // each client has its own seed, and so its own data
			_, _ = c.Write(sent)
			_ = c.Conn.(*net.TCPConn).CloseWrite()
			if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, sent) {
				t.Errorf("client %d got %d other bytes: %v", i, len(got), err)
			}
		})
	}
	wg.Wait()
	env.waitForStatus("counters", func(got []StreamStatus) bool {
		return got[0] == StreamStatus{Key: s.Key, Connections: clients, BytesIn: clients * size, BytesOut: clients * size}
	})
}

// A TCP reset (close with linger 0) from the backend or from the client releases the connection. Data sent before the reset still
// arrives.
func TestResetsEndConnections(t *testing.T) {
	env := startRelay(t, 100)
	resetting := env.newStream(model.TCP, env.startTCPServer(func(c *net.TCPConn) {
		_, _ = io.WriteString(c, "busy")
		_ = c.SetLinger(0)
	}))
	neverReading := env.newStream(model.TCP, env.startTCPServer(func(c *net.TCPConn) {
		_, _ = io.WriteString(c, "hello")
		<-t.Context().Done()
	}))
	env.load(resetting, neverReading)
	for range 20 {
		c := env.dial(resetting)

		env.sendAndExpect(c, "", "busy")
		env.sendAndExpect(c, "", "")
	}
	c := env.dial(neverReading)
	env.sendAndExpect(c, "", "hello")
	env.must(c.Conn.(*net.TCPConn).SetLinger(0))
	env.must(c.Close())
	env.waitForStatus("all ended", func(got []StreamStatus) bool { return got[0].Active == 0 && got[1].Active == 0 })
}

// Open connections keep working when the stream's peers (endpoints) are replaced or removed, and when the stream itself is removed.
func TestChangesKeepConnections(t *testing.T) {
	env := startRelay(t, 200)
	s := env.newStream(model.TCP, env.startPod("a"))
	env.load(s)
	var old []testClient
	for range 40 { // enough to put connections on both event loops
		c := env.dial(s)
		env.sendAndExpect(c, "", "a\n")
		old = append(old, c)
	}
	s.Peers = peersAt(env.startPod("b"))
	env.load(s)
	env.sendAndExpect(env.dial(s), "", "b\n")
	s.Peers = nil
	env.load(s)
	env.sendAndExpect(env.dial(s), "", "") // a new connection is closed, because there are no peers
	env.load()
	env.sendAndExpect(env.dial(s), "", "")
	for _, c := range old {
		env.sendAndExpect(c, "still", "still")
	}
}

// The first peer is dead. Only the stream with Retry goes on to the second peer. Its line in the access log must list both peers.
func TestRetryAndAccessLog(t *testing.T) {
	env := startRelay(t, 100)
	dead, alive := env.unusedAddr(model.TCP), env.startPod("a")
	plain, retrying := env.newStream(model.TCP, dead, alive), env.newStream(model.TCP, dead, alive)
	retrying.Retry, retrying.AccessLog = true, true
	env.load(plain, retrying)
	env.sendAndExpect(env.dial(plain), "", "")
	c := env.dial(retrying)
	env.sendAndExpect(c, "hi", "a\nhi")
	env.must(c.Close())
	line := fmt.Sprintf(`"client":"%s","peers":["%s","%s"],"result":"served","bytesIn":2,"bytesOut":4,`, c.LocalAddr(), dead, alive)
	env.waitForStatus(line, func(got []StreamStatus) bool {
		log, _ := os.ReadFile(env.dir + "/stream.log")
		counted := got[0].Failed == 1 && got[1].Retries == 1
		loggedOnce := bytes.Count(log, []byte("\n")) == 1 && bytes.Contains(log, []byte(line))
		return counted && loggedOnce
	})
}

// The pod echoes its input, so the client sees the PROXY header that the relay sent to the pod.
func TestProxyProtocol(t *testing.T) {
	env := startRelay(t, 100)
	s := env.newStream(model.TCP, env.startPod("a"))
	s.SendProxy = 1 // the version of the PROXY protocol
	env.load(s)
	c := env.dial(s)
	from := netip.MustParseAddrPort(c.LocalAddr().String())
	env.sendAndExpect(c, "", fmt.Sprintf("a\nPROXY TCP4 %s %s %d %d\r\n", from.Addr(), s.Address.Addr(), from.Port(), s.Address.Port()))

	// With AcceptProxy, the client sends a header too, here in two pieces. Whichever the client uses, the pod must get the version that
	// SendProxy names.
	s.AcceptProxy = true
	for version, want := range []string{"", headerV1, headerV2} { // the index is the version, and 0 means no header
		s.SendProxy = uint8(version)
		env.load(s)
		for _, header := range []string{headerV1, headerV2} {
			c := env.dial(s)
			_, _ = io.WriteString(c, header[:9])
			env.sendAndExpect(c, header[9:]+"data", "a\n"+want+"data")
		}
	}
	env.sendAndExpect(env.dial(s), "GET / HTTP/1.1\r\n", "") // a connection without the header is closed
}

// Source ranges are checked against the real client IP, not the IP in the PROXY header. An empty list denies everyone.
func TestSourceRanges(t *testing.T) {
	env := startRelay(t, 100)
	s := env.newStream(model.TCP, env.startPod("a"))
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
		env.load(s)
		env.sendAndExpect(env.dial(s), headerV1, c.want)
	}
	env.waitForStatus("denied", func(got []StreamStatus) bool { return got[0].Denied == 2 })
}

// A port that is in use affects only its own stream, and the relay binds the port as soon as it is free.
func TestPortInUse(t *testing.T) {
	env := startRelay(t, 100)
	taken, other := env.newStream(model.TCP, env.startPod("a")), env.newStream(model.TCP, env.startPod("b"))
	holder, err := net.Listen("tcp", taken.Address.String())
	env.must(err)
	streams := env.load(taken, other).Streams
	if !strings.Contains(streams[0].Error, "another process uses the port") || streams[1].Error != "" {
		t.Errorf("want an error only for the stream whose port is in use, got %+v", streams)
	}
	env.sendAndExpect(env.dial(other), "", "b\n")
	env.must(holder.Close())
	env.waitForStatus("the port is taken over", func(got []StreamStatus) bool { return got[0].Error == "" })
	env.sendAndExpect(env.dial(taken), "", "a\n")
}

// A namespace may use at most half of the connections that the other namespaces leave free. So a single namespace gets 4 of the relay's 8
// connections, and a second namespace can still connect.
func TestOneNamespaceCannotUseAllConnections(t *testing.T) {
	env := startRelay(t, 8)
	greedy, other := env.newStream(model.TCP, env.startPod("a")), env.newStream(model.TCP, env.startPod("b"))
	other.Namespace = "other"
	env.load(greedy, other)
	for range 4 {
		env.sendAndExpect(env.dial(greedy), "", "a\n")
	}
	env.sendAndExpect(env.dial(greedy), "", "")
	env.sendAndExpect(env.dial(other), "", "b\n")
}

func clientHello(name string) string {
	clientEnd, serverEnd := net.Pipe()
	defer func() { _ = serverEnd.Close() }()
	go func() { _ = tls.Client(clientEnd, &tls.Config{ServerName: name}).Handshake() }()
	b := make([]byte, 4096)
	n, _ := serverEnd.Read(b)
	return string(b[:n])
}

// Streams on one address are selected by SNI, ignoring case. The wildcard matches a single label.
func TestServerNames(t *testing.T) {
	env := startRelay(t, 100)
	exact, wild := env.newStream(model.TCP, env.startPod("exact")), env.newStream(model.TCP, env.startPod("wild"))
	exact.ServerName = "a.example.com"
	wild.ServerName = "*.example.com"
	wild.Address = exact.Address
	env.load(wild, exact)
	for name, pod := range map[string]string{"A.example.com": "exact\n", "b.example.com": "wild\n"} {
		c, hello := env.dial(exact), clientHello(name)
		_, _ = io.WriteString(c, hello[:50]) // the ClientHello is written in two pieces
		env.sendAndExpect(c, hello[50:], pod+hello)
	}
	env.sendAndExpect(env.dial(exact), clientHello("a.b.example.com"), "")
	env.sendAndExpect(env.dial(exact), "GET / HTTP/1.1\r\n", "")
}

// A stream switches from a NodePort to the pod's own address. New UDP sessions must go to the pod. An open session must stay with the
// NodePort for as long as Lingering lists it.
func TestUDPSessionStaysWithALingeringPeer(t *testing.T) {
	env := startRelay(t, 100)
	nodePort, pod := env.startUDPPod("node"), env.startUDPPod("pod")
	s := env.newStream(model.UDP, nodePort)
	env.load(s)
	c := env.dial(s)
	env.sendAndExpect(c, "1", "node1")

	s.Peers = peersAt(pod)
	s.Lingering = []netip.AddrPort{nodePort}
	env.load(s)
	env.sendAndExpect(c, "2", "node2")
	env.sendAndExpect(env.dial(s), "3", "pod3")

	s.Lingering = nil
	env.load(s)
	env.sendAndExpect(c, "4", "pod4")
}

// A UDP session skips a dead peer, and then stays with its peer until that peer is removed. The test also covers PROXY headers and source
// ranges.
func TestUDP(t *testing.T) {
	env := startRelay(t, 100)
	a, b := env.startUDPPod("a"), env.startUDPPod("b")
	s := env.newStream(model.UDP, env.unusedAddr(model.UDP), a)
	s.Retry = true
	env.load(s)
	c := env.dial(s)
	env.sendAndExpect(c, "1", "a1")
	s.Peers = peersAt(b, a)
	env.load(s)
	env.sendAndExpect(c, "2", "a2")
	s.Peers = peersAt(b)
	env.load(s)
	env.sendAndExpect(c, "3", "b3")

	s.AcceptProxy = true
	s.SendProxy = 2
	env.load(s)
	header := strings.Replace(headerV2, "\x21\x11", "\x21\x12", 1) // changes the transport from TCP to UDP
	env.sendAndExpect(env.dial(s), header+"4", "b"+header+"4")
	s.Sources = []netip.Prefix{}
	env.load(s)
	_, _ = io.WriteString(c, "5")
	// Connections counts UDP sessions. The datagram "1" began one, "3" began another because its peer was gone, and "4" came from a new
	// client. BytesIn counts the one byte of each of the datagrams "1" to "4". The datagram "5" was denied.
	env.waitForStatus("counters", func(got []StreamStatus) bool {
		return got[0].Denied == 1 && got[0].Connections == 3 && got[0].BytesIn == 4
	})
}
