package acme

import (
	"testing"

	"headgate/component/acme/replica"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts with different releases replicate their ACME certificates to each other. So the requests and
// responses that were recorded from releases must still decode, including the certificate records inside them.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	file := samples.Previous.Path(string(topic) + ".txt")
	samples.DecodeExchanges[request, groupResponse](t, file)
	// A response carries its record as encoded bytes, so the record needs a separate check.
	records := 0
	for _, sample := range samples.Messages(t, file, "response") {
		if record := samples.Decode[groupResponse](t, sample).Record; record != nil {
			samples.Decode[*replica.Record](t, record)
			records++
		}
	}
	if records == 0 {
		t.Error("no response has a record")
	}
}
