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

	"headgate/test/kit/netns"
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

// fixedOwner reports the host named "owner" as the owner of every address. The embedded interface is nil, because the test needs no other
// method.
type fixedOwner struct{ Edge }

func (fixedOwner) Owner(netip.Addr) (host string, forwardedByThisHost bool) { return "owner", false }

// Edge hosts copy their conntrack entries (flows) to each other, so that connections survive a failover. A receiver writes the records of
// one sending host into this host's kernel.
//
// In this test, two hosts send records for one service address. Both may add flows, but only the address's owner may replace or delete
// them.
func TestOnlyTheOwnerReplacesCopies(t *testing.T) {
	netns.Require(t)
	var table *conntrack.Table
	err := netns.New(t).Do(func() (err error) {
		neverYield := func() {}
		table, err = conntrack.Open(neverYield)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer table.Close()
	replicator := New(Config{Edge: fixedOwner{}})
	owner := &receiver{Replicator: replicator, host: "owner", table: table}
	other := &receiver{Replicator: replicator, host: "other", table: table}
	address := func(host byte, port uint16) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), port)
	}
	// Each step sends one record for each letter in ops. P puts the flow, and D deletes it. C begins a snapshot of all flows, and E ends it.
	// "?" is an unknown operation, which must be ignored.
	//
	// A flow is written as two digits, so 15 means client 192.0.2.1 and backend 192.0.2.5. want lists the flows in the kernel afterwards.
	for i, step := range []struct {
		from *receiver
		ops  string
		flow byte
		want []byte
	}{
		{other, "P", 15, []byte{15}},
		{other, "PDCE", 16, []byte{15}}, // another host can neither replace nor delete the flow of client 1
		{owner, "PP", 16, []byte{16}},
		{owner, "P", 26, []byte{26}}, // replaces 16, which has the same addresses on the backend's side
		{owner, "P", 37, []byte{26, 37}},
		{owner, "CPE", 37, []byte{37}}, // a snapshot removes the flows that it does not list
		{owner, "DD?", 37, nil},
	} {
		clientNumber, backendNumber := step.flow/10, step.flow%10
		// The service has the address 192.0.2.100, which is also the source address towards the backend.
		f := conntrack.Flow{
			Key:     conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: address(clientNumber, 20000), Service: address(100, 80)},
			Backend: address(backendNumber, 8080), Source: address(100, 20000), TimeoutSeconds: 3600,
		}
		for _, op := range []byte(step.ops) {
			record := [recordBytes]byte(appendRecord(nil, op, f))
			parsedOp, parsedFlow := parseRecord(&record)
			if err := step.from.applyRecord(parsedOp, parsedFlow); err != nil {
				t.Fatalf("step %d: %v", i, err)
			}
		}
		var got []byte
		// conntrack.Mark selects the flows of the services that headgate forwards.
		err := table.List(conntrack.Mark, func(f conntrack.Flow) {
			client := f.Client.Addr().As4()[3]
			backend := f.Backend.Addr().As4()[3]
			got = append(got, 10*client+backend)
		})
		slices.Sort(got)
		if err != nil || !slices.Equal(got, step.want) {
			t.Fatalf("step %d: got %v (%v), want %v", i, got, err, step.want)
		}
	}
}
