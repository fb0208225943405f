package conntracksync

import (
	"bytes"
	"crypto/tls"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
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
	}
)

// During a rolling upgrade, hosts of different releases exchange conntrack records. The encoding must therefore stay the same.
// Releases 0.5 and 0.6 encode the same bytes as 0.4, so they have no samples of their own.
func TestRecordsAreCompatibleWithEarlierReleases(t *testing.T) {
	for _, release := range []samples.Release{"0.4", "0.7"} {
		operations := maps.Clone(sampleOperations)
		if release != "0.4" {
			operations["assure"] = opAssure
		}
		for label, operation := range operations {
			sample := samples.Messages(t, release.Path("records.txt"), label)[0]
			if got := appendRecord(nil, operation, sampleFlow); !bytes.Equal(got, sample) {
				t.Fatalf("%s: encoded %q, but release %s expects %q", label, got, release, sample)
			}
			if got, flow := parseRecord((*[recordBytes]byte)(sample)); got != operation || flow != sampleFlow {
				t.Errorf("%s: decoded %c %+v", label, got, flow)
			}
		}
	}
}

func TestAnOldReleaseGetsEventsAsEntries(t *testing.T) {
	for label, op := range map[string]byte{"put": opOpened, "delete": opEnded, "fin": opFIN} {
		records := appendRecord(appendRecord(nil, op, sampleFlow), op, sampleFlow)
		convertToOldProtocol(records)
		if want := bytes.Repeat(samples.Messages(t, "testdata/0.7/records.txt", label)[0], 2); !bytes.Equal(records, want) {
			t.Errorf("%c becomes %q, want %q", op, records, want)
		}
	}
}

// With the old protocol, release 0.7 sends neither of its records "missedEnd" and "start".
func TestBothEndsRecognizeAnOldRelease(t *testing.T) {
	var ofRelease07 []string
	for _, name := range slices.Backward(samples.Messages(t, "testdata/0.7/records.txt", "protocol")) { // It prefers the higher number.
		ofRelease07 = append(ofRelease07, string(name))
	}
	ofRelease06, current := []string{"headgate-flows/1"}, []string(nil)
	for _, c := range []struct {
		client, server []string
		want           string
	}{
		{current, current, currentProtocol},
		{ofRelease06, current, oldProtocol},
		{current, ofRelease06, oldProtocol},
		{ofRelease07, current, oldProtocol},
		{current, ofRelease07, oldProtocol},
	} {
		var configs []*tls.Config
		for _, protocols := range [][]string{c.client, c.server} {
			config, err := newTLSConfig([][]byte{bytes.Repeat([]byte{1}, 32)})
			if err != nil {
				t.Fatal(err)
			}
			if protocols != nil {
				config.NextProtos = protocols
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
		if got := client.ConnectionState().NegotiatedProtocol; got != c.want {
			t.Errorf("%+v: the protocol is %q", c, got)
		}
	}
}
