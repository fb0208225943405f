package gossip

import (
	"bytes"
	"crypto/tls"
	"io"
	"net"
	"net/http/httptrace"
	"net/netip"
	"testing"

	"github.com/hashicorp/memberlist"
)

// These tests cover the TLS channel, over which the hosts of a group send each other queries and key rotation requests.

func echo(_ Topic, question []byte) ([]byte, error) { return question, nil }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startEchoPair returns two hosts with the same secret, which do not know each other yet. Host b responds to each query with its body.
func startEchoPair(t *testing.T) (a, b *testHost) {
	s := NewSecret()
	a = startHost(t, hostSpec{name: "a", secret: s})
	b = startHost(t, hostSpec{name: "b", secret: s})
	b.HandleQueries(echo)
	return a, b
}

// memberMeta is the metadata that a member publishes by gossip. Its first nine bytes stand in for the header.
const memberMeta = "\x01instancevip=7947 policies"

func (h *testHost) setMember(name string, address netip.AddrPort) {
	node := &memberlist.Node{Name: name, Addr: address.Addr().AsSlice(), Port: address.Port(), Meta: []byte(memberMeta)}
	events := &delegate{h.Gossip}
	events.NotifyUpdate(node)
}

func startMockServer(t *testing.T, serve func(net.Conn)) netip.AddrPort {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serve(conn)
			_ = conn.Close()
		}
	}()
	return listener.Addr().(*net.TCPAddr).AddrPort()
}

// The test sends 20 queries before a key rotation and 20 after it. Connections must be reused, but not across the rotation. Each connection
// must have a full key exchange (CurveID is set) and no session resumption. That keeps recorded traffic confidential if the gossip key
// leaks later.
func TestQueriesReuseConnectionsAndHaveForwardSecrecy(t *testing.T) {
	a, b := startEchoPair(t)
	a.join(t.Context(), b.Address())
	connections := map[net.Conn]int{}
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) { connections[c.Conn]++ }})
	largest := bytes.Repeat([]byte{0xff}, MaxQueryBytes)
	const queries = 20
	for range 2 {
		for range queries {
			if got, err := a.Query(ctx, "b", "example", largest); err != nil || !bytes.Equal(got, largest) {
				t.Fatalf("%d bytes, %v", len(got), err)
			}
		}
		if r, err := a.RotateKey(t.Context()); err != nil || !r.Finished {
			t.Fatalf("%+v, %v", r, err)
		}
	}
	for conn := range connections {
		state := conn.(*tls.Conn).ConnectionState()
		if state.Version != tls.VersionTLS13 || state.CurveID == 0 || state.DidResume {
			t.Errorf("version %x, key exchange %s, resumed %t", state.Version, state.CurveID, state.DidResume)
		}
	}
	// Usually there are two connections, one for each key. On a busy machine, net/http sometimes discards one and opens another.
	if len(connections) < 2 || len(connections) > queries {
		t.Errorf("%d connections for %d queries", len(connections), 2*queries)
	}
}

func TestBadQueriesAreRejected(t *testing.T) {
	a, b := startEchoPair(t)
	a.setMember("b", b.Address())
	a.setMember("c", b.Address())                               // Host a wrongly believes that there is a host c at b's address.
	for _, topic := range []Topic{"", "a/b", Topic(opRetire)} { // empty, with a slash, and reserved for key rotation
		if _, err := a.Query(t.Context(), "b", topic, nil); err == nil || topic.ForDaemon() {
			t.Errorf("the topic %q is accepted", topic)
		}
	}
	if _, err := a.Query(t.Context(), "b", "example", make([]byte, MaxQueryBytes+1)); err == nil {
		t.Error("a query above the size limit is accepted")
	}
	if _, err := a.Query(t.Context(), "c", "example", nil); err == nil {
		t.Error("b answers a query for c")
	}
}

func TestOpenConnectionIsRejectedAfterItsKeyIsRetired(t *testing.T) {
	a, b := startEchoPair(t)
	a.setMember("b", b.Address())
	_, err := a.Query(t.Context(), "b", "example", nil)
	must(t, err)
	// Host b does not know host a, so it rotates its key alone. Host a keeps the old key, and the connection that it has opened with it.
	_, err = b.RotateKey(t.Context())
	must(t, err)
	if _, err := a.Query(t.Context(), "b", "example", nil); err == nil {
		t.Error("b accepts a retired key")
	}
}

// Group names and key IDs are public. Host c presents the correct values but has another secret. It must receive no data, first as a
// client of b, then as a server that a queries.
func TestHostWithWrongSecretGetsNoData(t *testing.T) {
	a, b := startEchoPair(t)
	config, err := channelConfig(NewSecret(), greeting{Cluster: "test", Host: "c", KeyID: a.Secrets()[0].ID()})
	must(t, err)
	config.ServerName = a.Secrets()[0].ID() // the TLS server name selects the key

	client, err := tls.Dial("tcp", b.Address().String(), config)
	must(t, err)
	defer client.Close()
	_, _ = io.WriteString(client, "POST "+topicPath+"example HTTP/1.0\r\n\r\n")
	if got, _ := io.ReadAll(client); len(got) > 0 {
		t.Errorf("the client with the wrong secret gets %q", got)
	}
	if !b.hasCondition(WrongKey, `host "c"`) {
		t.Errorf("b does not report the wrong key of c: %v", b.Status().Conditions)
	}

	// Now c is the server. It reports all bytes that it gets after the handshake.
	received := make(chan []byte, 1)
	a.setMember("c", startMockServer(t, func(conn net.Conn) {
		got, _ := io.ReadAll(tls.Server(conn, config))
		received <- got
	}))
	_, err = a.Query(t.Context(), "c", "example", []byte("private"))
	if got := <-received; err == nil || len(got) > 0 {
		t.Errorf("the server gets %q; error: %v", got, err)
	}
}
