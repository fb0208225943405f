package text

import (
	"strings"
	"testing"

	"headgate/ops/overview"
	"headgate/sync/telemetry/clients"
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

func TestTopListsClientsInASmallTerminal(t *testing.T) {
	report := clients.Report{
		Route: "shop.test", Minutes: 1, By: clients.ByRequests, WindowSeconds: 65, Requests: 3120, PodSeconds: 187.2,
		Hosts:      []clients.Host{{Name: "edge1"}, {Name: "edge2", Unavailable: "it does not answer"}},
		Networks:   []clients.Entry{{Name: "203.0.113.0/24", RequestShare: 0.91, TimeShare: 0.95}, {Name: "192.0.2.0/24"}},
		UserAgents: []clients.Entry{{Name: "Mozilla/5.0 " + strings.Repeat("x", 100) + " (compatible; Googlebot/2.1)", RequestShare: 1}},
		Paths:      []clients.Entry{{Name: "shop.test/\x1b[2J", RequestShare: 0.05}},
	}
	const want = `The requests of edge2 are missing: it does not answer
Clients of shop.test in the last minute, by requests: about 3120 finished requests, 187s at th…

No address stands out.

REQUESTS  TIME  NETWORK (1 more with --once)
91%       95%   203.0.113.0/24

REQUESTS  TIME  USER AGENT
100%      0%    Mozilla/5.0 xxxxxxx…xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx (compatible; Googlebot/2.1)

REQUESTS  TIME  PATH
5%        0%    shop.test/ [2J
`
	var page strings.Builder
	if err := (TopView{Width: 95, Height: 15}).Clients(&page, report); err != nil || page.String() != want {
		t.Errorf("got (error: %v):\n%s", err, &page)
	}
}
