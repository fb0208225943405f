package text

import (
	"strings"
	"testing"

	"headgate/ops/overview"
	"headgate/sync/telemetry/traffic"
)

func TestTop(t *testing.T) { checkGoldenOutputs(t, "ops/overview", "top", TopView{}.Top) }

func TestTopInASmallTerminal(t *testing.T) {
	checkGoldenOutputs(t, "ops/overview", "top-small", TopView{Width: 79, Height: 23}.Top)
}

func TestTopNamesAHostWhoseRequestsAreNotCounted(t *testing.T) {
	hosts := []traffic.HostTraffic{{Name: "edge1", Unavailable: "metrics are off"}, {Name: "edge2"}}
	var page strings.Builder
	err := TopView{}.Top(&page, overview.Overview{GroupTraffic: &traffic.GroupTraffic{Hosts: hosts}})
	const want = "No requests in the last half minute, but those of edge1 are not counted."
	if err != nil || !strings.Contains(page.String(), want) {
		t.Errorf("the page lacks %q (error: %v):\n%s", want, err, &page)
	}
}
