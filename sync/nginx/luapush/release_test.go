package luapush

import (
	"encoding/json"
	"testing"

	"headgate/test/kit/samples"
)

// An upgrade leaves nginx running, so the new daemon talks to the Lua code of the earlier release until the next reload.
func TestResponsesOfThePreviousRelease(t *testing.T) {
	file := samples.Previous.Path("responses.txt")
	samples.DecodeMessages[State](t, file, "state")
	samples.DecodeMessages[Resources](t, file, "resources")
	samples.DecodeMessages[LoadedFiles](t, file, "files")
	samples.DecodeMessages[UpstreamPeers](t, file, "peers")
	// Overview ignores the field "queued", which samples.Decode would report as lost.
	var overview Overview
	if err := json.Unmarshal(samples.Messages(t, file, "overview")[0], &overview); err != nil || len(overview.Upstreams) == 0 {
		t.Errorf("the overview is %+v: %v", overview, err)
	}
}
