package replication

import (
	"bytes"
	"slices"
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// Hosts of different releases replicate to each other during an upgrade. Messages recorded from releases must therefore decode, and
// their records must encode back to the same bytes. A message is a line of JSON, followed by binary records.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	file := samples.Previous.Path("records.txt")
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, file)
	found := map[recordKind]bool{}
	for _, sample := range slices.Concat(samples.Messages(t, file, "request"), samples.Messages(t, file, "response")) {
		_, body, _ := bytes.Cut(sample, []byte("\n"))
		var encoded []byte
		for _, r := range parseRecords(body) {
			found[r.kind] = true
			encoded = r.appendTo(encoded)
		}
		if !bytes.Equal(encoded, body) {
			t.Errorf("the records %q became %q", body, encoded)
		}
	}
	if !found[kindQuota] || !found[kindRate] || !found[kindLogin] {
		t.Errorf("found the kinds %v, want a quota, a rate and a login", found)
	}
	if !found[kindTicketKey] || !found[kindBinding] {
		t.Errorf("found the kinds %v, want a ticket key and a binding", found)
	}
}
