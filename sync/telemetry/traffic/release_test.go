package traffic

import (
	"bytes"
	"slices"
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// Hosts exchange traffic statistics, also during a rolling upgrade. Messages recorded from releases must therefore still decode.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	file := samples.Previous.Path("traffic.txt")
	samples.DecodeExchanges[group.Message[statsRequest], group.Message[statsHeader]](t, file)
	sample := samples.Messages(t, file, "response")[0]
	response := samples.Decode[group.Message[statsHeader]](t, sample)
	_, response.Body, _ = bytes.Cut(sample, []byte("\n"))
	var got hostStats
	if err := got.applyResponse(response); err != nil {
		t.Fatal(err)
	}
	// The body has the individual steps of ten seconds, and the header has the sum of the newest ones. The two must agree.
	if sum := ring(got.hour[:]).sumWindow(got.newestStep); sum != got.Window || sum.Requests == 0 {
		t.Errorf("the steps add up to %+v, want %+v", sum, got.Window)
	}
}

func TestFileOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.Decode[[]step](t, release.HostFile(t, "run/admin/traffic.json"))
	})
}

// An upgrade leaves nginx running, so the new daemon fetches reports that the Lua code of the earlier release has queued.
func TestProxyReportsOfThePreviousRelease(t *testing.T) {
	file := samples.Previous.Path("reports.txt")
	var labels []string
	err := decodeReport(samples.Messages(t, file, "traffic")[0], func(_ uint32, label []byte, _ *counts, _ bool) {
		labels = append(labels, string(label))
	})
	if err != nil || !slices.Contains(labels, "jwt.example.com\ndefault/jwt\nplain\n80") {
		t.Errorf("the report has the routes %q: %v", labels, err)
	}
	failures := samples.Messages(t, file, "failures")[0]
	if got, want := len(decodeFailures(failures)), bytes.Count(failures, []byte("\n")); got != want {
		t.Errorf("decoded %d groups of failures, want %d", got, want)
	}
}
