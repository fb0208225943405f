package speaker

import (
	"errors"
	"math"
	"net"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"headgate/vip/served"
)

func drawMessage(t *rapid.T) *message {
	m := &message{
		BootID: rapid.Uint64().Draw(t, "boot"), Sequence: rapid.Uint64Max(math.MaxInt64).Draw(t, "sequence"),
		Ready: rapid.Bool().Draw(t, "ready"), Draining: rapid.Bool().Draw(t, "draining"),
		Leaving: rapid.Bool().Draw(t, "leaving"), LongLifetime: rapid.Bool().Draw(t, "longLifetime"),
		RingEnabled: rapid.Bool().Draw(t, "ringEnabled"),
	}
	for range rapid.IntRange(0, maxMACAddresses).Draw(t, "macAddresses") {
		m.MACAddresses = append(m.MACAddresses, rapid.SliceOfN(rapid.Byte(), 6, 6).Draw(t, "address"))
	}
	// An entry may offer its VIP to another host, the successor. OfferedTo is one of these host IDs, or 0 for no offer.
	hosts := rapid.SliceOfNDistinct(rapid.Uint32Min(1), 1, maxSuccessors, rapid.ID[uint32]).Draw(t, "hosts")
	const highestClaim = 3 // Claim, the host's relation to the VIP, has four values.
	for range rapid.IntRange(0, MaxVIPs).Draw(t, "vips") {
		m.Entries = append(m.Entries, entry{
			ID: rapid.Uint32().Draw(t, "id"), Claim: claimState(rapid.IntRange(0, highestClaim).Draw(t, "claim")),
			CanServe: rapid.Bool().Draw(t, "canServe"), Priority: rapid.Byte().Draw(t, "priority"), Term: rapid.Uint32().Draw(t, "term"),
			OfferedTo: rapid.SampledFrom(append(hosts, 0)).Draw(t, "offered"), Manual: rapid.Bool().Draw(t, "manual"),
		})
	}
	for range rapid.IntRange(0, maxRequests).Draw(t, "requests") {
		vip := rapid.Uint32Min(1).Draw(t, "vip")
		m.Requests = append(m.Requests, moveRequest{Nonce: rapid.Uint32().Draw(t, "nonce"), VIP: vip, To: rapid.Uint32().Draw(t, "to")})
	}
	m.Level = rapid.IntRange(0, gradeLevelMask).Draw(t, "level")
	m.GradeCauses = rapid.Uint32().Draw(t, "gradeCauses")
	m.HoldsBack = rapid.Bool().Draw(t, "holdsBack")
	m.Impeded = rapid.Bool().Draw(t, "impeded")
	return m
}

func TestMessageRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := drawMessage(t)
		encoded := m.encode()
		if len(encoded) > MaxMessageBytes {
			t.Fatalf("%d bytes", len(encoded))
		}
		got, err := decode(encoded)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(m, got, cmp.AllowUnexported(entry{})); diff != "" {
			t.Fatal(diff)
		}
		for n := range encoded {
			if _, err := decode(encoded[:n]); !errors.Is(err, errInvalidMessage) {
				t.Fatalf("%d of %d bytes: %v", n, len(encoded), err)
			}
		}
	})
}

// The largest possible message has full lists, and the maximum value in every variable-length number.
func TestLargestMessageFits(t *testing.T) {
	m := &message{BootID: math.MaxUint64, Sequence: math.MaxInt64}
	m.LoadedConfig.Scope = 1 // LoadedConfig summarizes the host's routes, and is encoded only if it is not zero.
	for range maxMACAddresses {
		m.MACAddresses = append(m.MACAddresses, net.HardwareAddr{1, 2, 3, 4, 5, 6})
	}
	for i := range MaxVIPs {
		m.Entries = append(m.Entries, entry{ID: uint32(i), Term: math.MaxUint32, OfferedTo: uint32(1 + i%maxSuccessors)})
	}
	for range maxRequests {
		m.Requests = append(m.Requests, moveRequest{Nonce: math.MaxUint32, VIP: math.MaxUint32, To: math.MaxUint32})
	}
	if n := len(m.encode()); n > MaxMessageBytes {
		t.Errorf("%d bytes, at most %d are published", n, MaxMessageBytes)
	}
}

// The first byte of a message is the version of its format, currently 1.
func TestOtherVersion(t *testing.T) {
	_, err := decode([]byte{version + 1, 0, 0})
	const want = "the state of another host cannot be read: version 2, this host speaks 1: let all hosts run the same version of headgate"
	if !errors.Is(err, errInvalidMessage) || err.Error() != want {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

// A message can offer VIPs to at most maxSuccessors different hosts. Further offers must be dropped, and not decoded as offers to the
// wrong host.
func TestTooManySuccessors(t *testing.T) {
	m := &message{}
	for i := range maxSuccessors + 3 {
		m.Entries = append(m.Entries, entry{ID: uint32(i), OfferedTo: uint32(100 + i)})
	}
	got, err := decode(m.encode())
	if err != nil {
		t.Fatal(err)
	}
	for i, e := range got.Entries {
		want := m.Entries[i].OfferedTo
		if i >= maxSuccessors {
			want = 0 // no offer
		}
		if e.OfferedTo != want {
			t.Errorf("entry %d is offered to %d, want %d", i, e.OfferedTo, want)
		}
	}
}

// A decoded message must survive another round trip, unless it has more requests than a host ever sends.
func FuzzDecode(f *testing.F) {
	seed := &message{
		BootID:   1,
		Entries:  []entry{{ID: 7, Claim: claimActive, Term: 300, OfferedTo: 9}},
		Requests: []moveRequest{{Nonce: 1, VIP: 2, To: 3}},
	}
	f.Add(seed.encode())
	f.Add([]byte{version})
	f.Fuzz(func(t *testing.T, encoded []byte) {
		m, err := decode(encoded)
		if err != nil {
			return
		}
		again, err := decode(m.encode())
		if len(m.Requests) <= maxRequests && err != nil {
			t.Fatal(err)
		}
		if err == nil && len(again.Entries) != len(m.Entries) {
			t.Fatalf("%d entries, %d after a round trip", len(m.Entries), len(again.Entries))
		}
	})
}

func TestSummaryAndGradeRoundTrip(t *testing.T) {
	sent := &message{Level: 2, GradeCauses: 8}
	// The values are arbitrary. AsOf and SharesRevision use both halves of their 64 bits.
	sent.LoadedConfig = served.Summary{
		Scope: 1, Cluster: 2, Digest: 3, AsOf: 4<<40 + 5, Routes: 6, Shares: 7, SharesRevision: 8<<40 + 9, FailingSources: 1, Flags: 2,
	}
	if got, err := decode(sent.encode()); err != nil || !cmp.Equal(sent, got) {
		t.Errorf("decoded as %+v, %v", got, err)
	}
}
