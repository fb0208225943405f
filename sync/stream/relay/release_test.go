package relay

import (
	"testing"

	"headgate/sync/stream/relaytls"
	"headgate/test/kit/samples"
)

// During an upgrade, the old relay process passes a JSON description of its open sockets to the new binary. This binary must be able to
// read a sample that a release wrote.
func TestHandoverOfThePreviousRelease(t *testing.T) {
	handover := samples.Decode[state](t, samples.File(t, samples.Previous.Path("handover.json")))
	if handover.Format != StateFormat {
		t.Errorf("the release writes the format %q, but this binary reads %q", handover.Format, StateFormat)
	}
	samples.Decode[Table](t, handover.Table)
}

// A line of a release's access log must still match the current format.
func TestAccessLogOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.DecodeLines[accessLogEntry](t, release.HostFile(t, "log/stream.log"))
	})
}

// The TLS child processes of the old binary outlive an upgrade, together with their connections.
func TestHandoverWithTLSOfThePreviousRelease(t *testing.T) {
	handover := samples.Decode[state](t, samples.File(t, samples.Previous.Path("handover-with-tls.json")))
	if len(handover.Children) == 0 {
		t.Error("the handover has lost its child process")
	}
	samples.Decode[Table](t, handover.Table)
	samples.Decode[relaytls.Settings](t, samples.File(t, samples.Previous.Path("tls-settings.json")))
}

// The new daemon sends its first table to the stream process of the earlier release.
func TestControlMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[Table, Status](t, samples.Previous.Path("table.txt"))
}
