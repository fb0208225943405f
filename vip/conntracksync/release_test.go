package conntracksync

import (
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"testing"

	"headgate/test/kit/samples"
	"headgate/vip/conntrack"
)

// testdata/0.4/records.txt holds sampleFlow as release 0.4 encoded it, once for each operation. The keys of sampleOperations are the
// labels in that file.
var (
	sampleFlow = conntrack.Flow{
		Key: conntrack.Key{
			Protocol: 6, // TCP
			Client:   netip.MustParseAddrPort("198.51.100.7:40000"),
			Service:  netip.MustParseAddrPort("192.0.2.24:5432"),
		},
		Backend:        netip.MustParseAddrPort("10.244.1.5:5433"),
		Source:         netip.MustParseAddrPort("192.0.2.1:50000"),
		TimeoutSeconds: 86400,
	}
	sampleOperations = map[string]byte{
		"put": opPut, "delete": opDelete, "fin": opFIN, "closed": opClosed, "bind": opBind, "cover": opCover, "end": opEnd, "ping": opPing,
	}
)

// During a rolling upgrade, hosts of different releases exchange conntrack records. The encoding must therefore stay the same.
// Release 0.5 encodes the same bytes as 0.4, so it has no samples of its own.
func TestRecordsAreCompatibleWithRelease04(t *testing.T) {
	for label, operation := range sampleOperations {
		sample := samples.Messages(t, "testdata/0.4/records.txt", label)[0]
		if got := appendRecord(nil, operation, sampleFlow); !bytes.Equal(got, sample) {
			t.Fatalf("%s: encoded %q, but release 0.4 expects %q", label, got, sample)
		}
		if got, flow := parseRecord((*[recordBytes]byte)(sample)); got != operation || flow != sampleFlow {
			t.Errorf("%s: decoded %c %+v", label, got, flow)
		}
	}
}

func TestBothEndsRecognizeAnOldRelease(t *testing.T) {
	for _, c := range []struct{ clientIsOld, serverIsOld bool }{{false, false}, {true, false}, {false, true}} {
		var configs []*tls.Config
		for _, isOld := range []bool{c.clientIsOld, c.serverIsOld} {
			config, err := newTLSConfig([][]byte{bytes.Repeat([]byte{1}, 32)})
			if err != nil {
				t.Fatal(err)
			}
			if isOld {
				config.NextProtos = []string{"headgate-flows/1"}
			}
			configs = append(configs, config)
		}
		clientEnd, serverEnd := net.Pipe()
		client, server := tls.Client(clientEnd, configs[0]), tls.Server(serverEnd, configs[1])
		accepted := make(chan error, 1)
		go func() { accepted <- server.HandshakeContext(t.Context()) }()
		if err := errors.Join(client.HandshakeContext(t.Context()), <-accepted, clientEnd.Close(), serverEnd.Close()); err != nil {
			t.Fatalf("%+v: %v", c, err)
		}
		if want := c.clientIsOld || c.serverIsOld; isToOldRelease(client) != want || isToOldRelease(server) != want {
			t.Errorf("%+v: the protocol is %q", c, client.ConnectionState().NegotiatedProtocol)
		}
	}
}
