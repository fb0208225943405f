package heartbeat

import (
	"bytes"
	"reflect"
	"testing"

	"headgate/test/kit/samples"
)

const secretOfSamples = "this sample key protects nothing"

// packetsOfRelease04 returns what release 0.4 has encoded for the samples, by label.
func packetsOfRelease04() map[string]packet {
	sample := func(k kind, over channel) packet {
		return packet{
			kind: k, channel: over, incarnation: 1 << 40, counter: 7, nonce: [nonceBytes]byte{1, 2, 3},
			from: "edge1", to: "edge2", state: []byte("state"),
		}
	}
	return map[string]packet{
		"heartbeat": sample(beat, overUDP),
		"challenge": sample(challenge, overLink),
		"response":  sample(answer, overSession),
		"farewell":  sample(farewell, overSession),
	}
}

func TestPacketsOfRelease04(t *testing.T) {
	ring := keyring{newKey([]byte(secretOfSamples))}
	for label, want := range packetsOfRelease04() {
		sample := samples.Messages(t, "testdata/0.4/packets.txt", label)[0]
		if got, err := ring.open(sample, want.channel); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: decoded %+v, %v; want %+v", label, got, err, want)
		}
		if got := ring[0].seal(want); !bytes.Equal(got, sample) {
			t.Errorf("%s: encoded %q, but release 0.4 expects %q", label, got, sample)
		}
	}
}
