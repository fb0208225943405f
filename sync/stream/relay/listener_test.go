package relay

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"testing"

	"headgate/gateway/model"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
)

// In this test, several streams listen on port 53. A stream with a specific address must take precedence over the stream with the wildcard
// address. A stream must also be able to listen on an address that this host does not have, such as 192.0.2.1. UDP replies must come from
// the address that the client sent to.
func TestSpecificAndWildcardAddressesShareAPort(t *testing.T) {
	needs.OrSkip(t, needs.IPv6())
	env, namespace := testEnv{T: t}, netns.New(t)
	var table Table
	for _, transport := range []model.Transport{model.TCP, model.UDP} {
		for _, address := range []string{"0.0.0.0:53", "127.0.0.3:53", "[::]:53", "192.0.2.1:53", "[2001:db8::1]:53"} {
			table.Streams = append(table.Streams, Stream{
				Key: Key{Address: netip.MustParseAddrPort(address), Transport: transport}, Peers: peersAt(netip.MustParseAddrPort("[::1]:5353")),
			})
		}
	}
	encoded, err := json.Marshal(table)
	env.must(err)
	// The relay is assembled by hand, because its event loop must run inside the network namespace.
	r, err := newRelay(Config{Loops: 1, MaxConnections: 100, Log: slog.New(slog.DiscardHandler)})
	env.must(err)
	r.files = runtimeFiles{Lock: noFD, Control: noFD, Intake: noFD} // the test needs neither a lock file nor Unix sockets
	env.must(namespace.Do(func() error { return r.loadTable(encoded) }))
	ended := make(chan error, 1)
	go func() { ended <- namespace.Do(r.loops[0].run) }()
	defer func() {
		r.stopLoops()
		env.must(<-ended)
		r.close()
	}()

	var pod net.PacketConn
	env.must(namespace.Do(func() (err error) {
		pod, err = net.ListenPacket("udp", "[::1]:5353")
		return err
	}))
	env.echoDatagrams(pod, "pod ")
	// The three addresses must reach the streams on 0.0.0.0, 127.0.0.3 and [::]. The pod listens only on UDP, so the relay counts each TCP
	// connection and then closes it.
	for _, address := range []string{"127.0.0.2:53", "127.0.0.3:53", "[::1]:53"} {
		for transport, want := range map[model.Transport]string{model.TCP: "", model.UDP: "pod hi"} {
			var c testClient
			env.must(namespace.Do(func() error {
				c = env.dial(Stream{Key: Key{Address: netip.MustParseAddrPort(address), Transport: transport}})
				return nil
			}))
			env.sendAndExpect(c, "hi", want)
		}
	}
	// got has one digit per stream, its connection count: five TCP streams, then five UDP streams. Only the first three of each were dialed.
	got := ""
	for _, s := range r.status().Streams {
		got += fmt.Sprint(s.Connections) + s.Error
	}
	if got != "11100"+"11100" {
		t.Errorf("connections and errors of the streams: %s", got)
	}
}
