package traffic

import (
	"bytes"
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// Hosts exchange traffic statistics, also during a rolling upgrade. Messages recorded from release 0.4 must therefore still decode.
func TestMessagesOfRelease04(t *testing.T) {
	const file = "testdata/0.4/traffic.txt"
	samples.DecodeExchanges[group.Message[statsRequest], group.Message[statsHeader]](t, file)
	sample := samples.Messages(t, file, "response")[0]
	response := samples.Decode[group.Message[statsHeader]](t, sample)
	// A message is one line of JSON (the header), followed by a binary body.
	_, response.Body, _ = bytes.Cut(sample, []byte("\n"))
	var got hostStats
	if err := got.applyResponse(response); err != nil {
		t.Fatal(err)
	}
	// A step holds the counts of ten seconds. The body has the individual steps, which are decoded into the ring buffer got.hour. The header
	// has the sum of the newest steps (Window). Adding up those steps from the ring buffer must give the same sum.
	if sum := ring(got.hour[:]).sumWindow(got.newestStep); sum != got.Window || sum.Requests == 0 {
		t.Errorf("the steps add up to %+v, want %+v", sum, got.Window)
	}
}

// The history file that release 0.4 saved at shutdown must still load.
func TestFileOfRelease04(t *testing.T) {
	samples.Decode[[]step](t, samples.File(t, "../../../test/e2e/upgrade/testdata/0.4/run/admin/traffic.json"))
}
