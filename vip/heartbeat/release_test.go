package heartbeat

import (
	"bytes"
	"reflect"
	"testing"

	"headgate/test/kit/samples"
)

const sampleSecret = "this sample key protects nothing"

// samplePackets returns the packets that the previous release has encoded to produce packets.txt, by their label there.
func samplePackets() map[string]packet {
	// The values are arbitrary.
	sample := func(k packetKind, over channelCode) packet {
		return packet{
			kind: k, channel: over, incarnation: 1 << 40, sequence: 7, nonce: [nonceBytes]byte{1, 2, 3},
			from: "edge1", to: "edge2", state: []byte("state"),
		}
	}
	return map[string]packet{
		"heartbeat": sample(kindHeartbeat, overUDP),
		"challenge": sample(kindChallenge, overLink),
		"response":  sample(kindResponse, overSession),
		"farewell":  sample(kindFarewell, overSession),
	}
}

// Hosts with different releases exchange heartbeats during a rolling upgrade, so the wire format must not change.
func TestPacketsOfThePreviousRelease(t *testing.T) {
	ring := keyring{newKey([]byte(sampleSecret))}
	for label, want := range samplePackets() {
		sample := samples.Messages(t, samples.Previous.Path("packets.txt"), label)[0]
		if got, err := ring.open(sample, want.channel); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: decoded %+v, %v; want %+v", label, got, err, want)
		}
		if got := ring[0].seal(want); !bytes.Equal(got, sample) {
			t.Errorf("%s: encoded %q, but the previous release expects %q", label, got, sample)
		}
	}
}
