package conntracksync

import (
	"bytes"
	"crypto/tls"
	"net"
	"net/netip"
	"testing"

	"headgate/test/kit/samples"
	"headgate/vip/conntrack"
)

// The samples hold sampleFlow, once for each operation. The keys of sampleOperations are their labels.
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
		"assure": opAssure, "opened": opOpened, "ended": opEnded,
	}
)

// During a rolling upgrade, hosts of different releases exchange conntrack records. The encoding must therefore stay the same.
func TestRecordsOfThePreviousRelease(t *testing.T) {
	for label, operation := range sampleOperations {
		sample := samples.Messages(t, samples.Previous.Path("records.txt"), label)[0]
		if got := appendRecord(nil, operation, sampleFlow); !bytes.Equal(got, sample) {
			t.Fatalf("%s: encoded %q, but the previous release expects %q", label, got, sample)
		}
		if got, flow := parseRecord((*[recordBytes]byte)(sample)); got != operation || flow != sampleFlow {
			t.Errorf("%s: decoded %c %+v", label, got, flow)
		}
	}
}

func TestOnlyAHostWithTheSameProtocolIsAccepted(t *testing.T) {
	var ofPreviousRelease []string
	for _, name := range samples.Messages(t, samples.Previous.Path("records.txt"), "protocol") {
		ofPreviousRelease = append(ofPreviousRelease, string(name))
	}
	current, other := []string{protocol}, []string{"headgate-flows/2", "headgate-flows/1"}
	for _, c := range []struct {
		client, server []string
		want           bool
	}{
		{ofPreviousRelease, current, true}, {current, ofPreviousRelease, true}, {other, current, false}, {current, other, false},
	} {
		if got := canShakeHands(t, c.client, c.server); got != c.want {
			t.Errorf("%+v: the handshake has succeeded: %t", c, got)
		}
	}
}

func canShakeHands(t *testing.T, clientProtocols, serverProtocols []string) bool {
	t.Helper()
	clientConfig, err := newTLSConfig([][]byte{bytes.Repeat([]byte{1}, 32)})
	if err != nil {
		t.Fatal(err)
	}
	serverConfig := clientConfig.Clone()
	clientConfig.NextProtos, serverConfig.NextProtos = clientProtocols, serverProtocols
	clientEnd, serverEnd := net.Pipe()
	defer clientEnd.Close()
	defer serverEnd.Close()
	accepted := make(chan error, 1)
	go func() { accepted <- tls.Server(serverEnd, serverConfig).HandshakeContext(t.Context()) }()
	clientErr := tls.Client(clientEnd, clientConfig).HandshakeContext(t.Context())
	return <-accepted == nil && clientErr == nil
}
