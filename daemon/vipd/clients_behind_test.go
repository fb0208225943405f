package vipd

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

func answeredUDPFlow(client netip.Addr, port uint16) conntrack.Flow {
	return conntrack.Flow{Key: conntrack.Key{Protocol: unix.IPPROTO_UDP, Client: netip.AddrPortFrom(client, port)}, HasSeenReply: true}
}

func TestOnlyAnAnsweredUntranslatedFlowShowsAClientBehindTheHost(t *testing.T) {
	client := netip.MustParseAddr("198.51.100.2")
	for name, test := range map[string]struct {
		change func(*conntrack.Flow)
		want   bool
	}{
		"routed":               {func(*conntrack.Flow) {}, true},
		"in transit at a move": {func(f *conntrack.Flow) { f.HasSeenReply = false }, false},
		"translated":           {func(f *conntrack.Flow) { f.HasHeadgateMark = true }, false},
		"TCP":                  {func(f *conntrack.Flow) { f.Protocol = unix.IPPROTO_TCP }, false},
	} {
		var clients clientsBehind
		deleted := answeredUDPFlow(client, 4000)
		test.change(&deleted)
		clients.learnFrom(deleted)

		fromAnotherSocket := answeredUDPFlow(client, 4001)
		if got := clients.includesClientOf(fromAnotherSocket); got != test.want {
			t.Errorf("%s: the client is behind the host: %t, want %t", name, got, test.want)
		}
		connection := fromAnotherSocket
		connection.Protocol = unix.IPPROTO_TCP
		if clients.includesClientOf(connection) || clients.includesClientOf(answeredUDPFlow(client.Next(), 4000)) {
			t.Errorf("%s: the host would ignore the copy of a TCP connection, or of another client's flow", name)
		}
	}
}

func TestTheClientsBehindAHostAreBounded(t *testing.T) {
	var clients clientsBehind
	client := netip.MustParseAddr("2001:db8::")
	for range maxClientsBehind + 10 {
		client = client.Next()
		clients.learnFrom(answeredUDPFlow(client, 4000))
	}
	if n, hasNewest := len(clients.addresses), clients.includesClientOf(answeredUDPFlow(client, 4000)); n != maxClientsBehind || !hasNewest {
		t.Errorf("the host knows %d clients, and the newest: %t; want %d and true", n, hasNewest, maxClientsBehind)
	}
}
