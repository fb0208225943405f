package relay

import (
	"testing"

	"headgate/test/kit/samples"
)

// During an upgrade, the old relay process passes a JSON description of its open sockets to the new binary. This binary must be able
// to read a sample that release 0.4 wrote. samples.Decode fails the test if the type would lose any value of the sample.
func TestHandoverOfRelease04(t *testing.T) {
	handover := samples.Decode[state](t, samples.File(t, "testdata/0.4/handover.json"))
	if handover.Format != StateFormat {
		t.Errorf("release 0.4 writes the format %q, but this binary reads %q", handover.Format, StateFormat)
	}
	samples.Decode[Table](t, handover.Table) // the relay's configuration, which is nested JSON
}

// A line of release 0.4's access log must still match the current format.
func TestAccessLogOfRelease04(t *testing.T) {
	samples.Decode[accessLogEntry](t, samples.File(t, "../../../test/e2e/upgrade/testdata/0.4/log/stream.log"))
}
