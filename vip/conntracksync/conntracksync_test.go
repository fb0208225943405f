package conntracksync

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

// Each side of a TLS connection authenticates with its first key, and accepts all of its keys. Each letter stands for a key.
func TestBothEndsNeedTheKey(t *testing.T) {
	configWithKeys := func(letters string) *tls.Config {
		var keys [][]byte
		for _, b := range []byte(letters) {
			keys = append(keys, bytes.Repeat([]byte{b}, 32))
		}
		c, err := newTLSConfig(keys)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	for _, c := range []struct {
		clientKeys, serverKeys string
		wantErr                error
	}{
		{"a", "a", nil},
		{"ab", "ba", nil},
		{"ba", "a", errKeyMismatch}, // The server does not know the client's key b.
		{"a", "ba", errKeyMismatch}, // The client does not know the server's key b.
	} {
		client := configWithKeys(c.clientKeys)
		dialed := make(chan error, 1)
		go func() {
			conn, err := tls.Dial("tcp", listener.Addr().String(), client)
			if err == nil {
				_, _ = io.Copy(io.Discard, conn)
				_ = conn.Close()
			}
			dialed <- err
		}()
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		err = tls.Server(conn, configWithKeys(c.serverKeys)).Handshake()
		_ = conn.Close()
		err = errors.Join(err, <-dialed)
		if !errors.Is(err, c.wantErr) {
			t.Errorf("client keys %q, server keys %q: got %v, want %v", c.clientKeys, c.serverKeys, err, c.wantErr)
		}
	}
}

// fixedOwner reports the host named "owner" as the owner of every address. The embedded interface is nil, because the tests need no other
// method.
type fixedOwner struct {
	Edge
	removedBackend netip.AddrPort
}

func (e fixedOwner) IgnoresCopy(f conntrack.Flow) bool { return f.Backend == e.removedBackend }

func (fixedOwner) Owner(netip.Addr) (host string, forwardedByThisHost bool) { return "owner", false }

// In this test, two hosts send records for one service address. Both may add flows, but only the address's owner may replace or delete
// them without an event.
func TestOnlyTheOwnerReplacesCopies(t *testing.T) {
	l := newSweepLab(t)
	l.sender.Edge = fixedOwner{}
	table, owner, other := l.sender.table, l.receiverFrom("owner"), l.receiverFrom("other")
	address := func(host byte, port uint16) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), port)
	}
	// A testFlow holds the last octets of a flow's client and backend, so {1, 5} leads from 192.0.2.1 to 192.0.2.5.
	type testFlow struct{ client, backend byte }
	// Each step sends one record about its flow for each operation in ops. opCover begins a snapshot of all flows, and opEnd ends it.
	const unknownOp = '?' // must be ignored
	for i, step := range []struct {
		from *receiver
		ops  []byte
		flow testFlow
		want []testFlow // the flows in the kernel after the step
	}{
		{from: other, ops: []byte{opPut}, flow: testFlow{1, 5}, want: []testFlow{{1, 5}}},
		// Another host can neither replace nor delete the flow of client 1. The owner can replace it, and a repeated record does no harm.
		{from: other, ops: []byte{opPut, opDelete, opCover, opEnd}, flow: testFlow{1, 6}, want: []testFlow{{1, 5}}},
		{from: owner, ops: []byte{opPut, opPut}, flow: testFlow{1, 6}, want: []testFlow{{1, 6}}},
		// All flows use the same source address and port towards their backend. So a second flow to backend 6 must replace the first.
		{from: owner, ops: []byte{opPut}, flow: testFlow{2, 6}, want: []testFlow{{2, 6}}},
		{from: owner, ops: []byte{opPut}, flow: testFlow{3, 7}, want: []testFlow{{2, 6}, {3, 7}}},
		// A snapshot removes the flows that it does not list.
		{from: owner, ops: []byte{opCover, opPut, opEnd}, flow: testFlow{3, 7}, want: []testFlow{{3, 7}}},
		{from: owner, ops: []byte{opDelete, opDelete, unknownOp}, flow: testFlow{3, 7}, want: nil},
		// An event is valid from any host, and an end applies to its own connection only.
		{from: other, ops: []byte{opOpened}, flow: testFlow{1, 5}, want: []testFlow{{1, 5}}},
		{from: other, ops: []byte{opOpened}, flow: testFlow{2, 5}, want: []testFlow{{2, 5}}},
		{from: owner, ops: []byte{opEnded, opDelete}, flow: testFlow{2, 6}, want: []testFlow{{2, 5}}},
		{from: other, ops: []byte{opEnded}, flow: testFlow{2, 5}, want: nil},
	} {
		// The service has the address 192.0.2.100, which is also the source address towards the backend.
		f := conntrack.Flow{
			Key:     conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: address(step.flow.client, 20000), Service: address(100, 80)},
			Backend: address(step.flow.backend, 8080), Source: address(100, 20000), TimeoutSeconds: 3600,
		}
		for _, op := range step.ops {
			l.deliver(step.from, appendRecord(nil, op, f))
		}
		var got []testFlow
		err := table.List(conntrack.Mark, func(f conntrack.Flow) {
			got = append(got, testFlow{client: f.Client.Addr().As4()[3], backend: f.Backend.Addr().As4()[3]})
		})
		slices.SortFunc(got, func(a, b testFlow) int { return int(a.client) - int(b.client) })
		if err != nil || !slices.Equal(got, step.want) {
			t.Fatalf("step %d: got %v (%v), want %v", i, got, err, step.want)
		}
	}
}

// Copies that arrive without events must get past the owner's entries in TIME_WAIT too.
func TestAnyHostReplacesAnotherClosedConnection(t *testing.T) {
	l := newSweepLab(t)
	table, closed, rival := l.sender.table, flowFrom(1), flowFrom(2)
	rival.Source = closed.Source
	l.must(errors.Join(table.Add(closed), table.RecordClose(closed)))
	r := l.receiverFrom("other")
	l.deliver(r, appendRecord(nil, opPut, closed))
	if local, _ := table.Find(closed.Key); !local.IsClosed() {
		t.Errorf("a stale copy has reopened the connection: %+v", local)
	}
	l.deliver(r, appendRecord(nil, opPut, rival))
	if _, found := findConnection(table, rival); !found {
		t.Error("the closed connection has kept the copy out")
	}
}
