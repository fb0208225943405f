package speaker

import (
	"bytes"
	"net"
	"reflect"
	"testing"
	"time"

	"headgate/test/kit/samples"
	"headgate/vip/served"
)

// sampleStates returns the messages that the previous release has encoded to produce states.txt, by their label there. Together, they
// set every field of that release.
func sampleStates() map[string]*message {
	vip := vipID("192.0.2.10")
	return map[string]*message{
		"owner": {
			BootID: 1 << 40, Sequence: 300, Ready: true, LongLifetime: true, RingEnabled: true,
			MACAddresses: []net.HardwareAddr{{2, 0, 0, 0, 0, 1}},
			Entries:      []entry{{ID: vip, Claim: claimActive, CanServe: true, Priority: 150, Term: 4, OfferedTo: hostID("edge2"), Manual: true}},
		},
		"degraded": {
			BootID: 2, Sequence: 1, Ready: true, Draining: true, Level: 2, GradeCauses: 0b101, Impeded: true,
			AllowsTakeover: true,
			Entries:        []entry{{ID: vip, Claim: claimProbing, CanServe: true, Priority: 1, Term: 4}},
			Requests:       []moveRequest{{Nonce: 9, VIP: vip, To: hostID("edge1")}},
		},
		"leaving": {
			BootID: 3, Sequence: 2, Leaving: true, LongLifetime: true, HoldsBack: true,
			Entries: []entry{{ID: vip, Claim: claimAdopting, Priority: 100}},
		},
		"serving": {
			BootID: 4, Sequence: 5, Ready: true, Level: 1, GradeCauses: 0b10,
			Entries:  []entry{{ID: vip, Claim: claimActive, CanServe: true, Priority: 100, Term: 2}},
			Requests: []moveRequest{{Nonce: 9, VIP: vip, To: hostID("edge1")}},
			LoadedConfig: served.Summary{
				Scope: 11, Cluster: 12, Digest: 13, AsOf: 14 * time.Hour, Routes: 15, Shares: 16, SharesRevision: 17 << 36,
				FailingSources: served.MainSourceBit, Flags: served.Unchecked,
			},
		},
	}
}

// Hosts with different releases exchange these messages during a rolling upgrade, so the encoding must not change.
func TestStatesOfThePreviousRelease(t *testing.T) {
	for label, want := range sampleStates() {
		sample := samples.Messages(t, samples.Previous.Path("states.txt"), label)[0]
		if got, err := decode(sample); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: decoded %+v, %v; want %+v", label, got, err, want)
		}
		if got := want.encode(); !bytes.Equal(got, sample) {
			t.Errorf("%s: encoded %q, but the previous release expects %q", label, got, sample)
		}
	}
}
