package symptoms

import (
	"fmt"
	"strings"
	"testing"

	"headgate/gateway/failure"
	"headgate/sync/telemetry/traffic"
)

// The proxy cannot distinguish a long poll that has nothing to send from a pod that hangs.
func TestALongPollIsListedWithoutBlamingItsPods(t *testing.T) {
	gaveUp := []failure.Summary{{Host: "a.test", Object: "shop/a", Service: "web", Reason: failure.ClientGaveUp, Failed: 3, Requests: 3}}
	failure.Rank(gaveUp)
	shown := ShownConditions(nil, traffic.Traffic{Unanswered: gaveUp}, nil)
	if len(shown) != 1 || !strings.Contains(shown[0].Message, "long poll") || strings.Contains(shown[0].Message, "is slow") {
		t.Errorf("got %q", shown.Messages())
	}
}

func TestRefusalsAreNoEvidenceEitherWay(t *testing.T) {
	neverClosed := func(traffic.RouteKey) (why, problemID string) { return "", "" }
	for _, c := range []struct {
		answered, gaveUp, refused uint64
		want                      string
	}{
		{answered: 100, gaveUp: 10},
		{answered: 0, gaveUp: 4},
		{answered: 10, gaveUp: 10, want: "RouteUnanswered warning;"},
		{answered: 10, refused: 1000, want: "RouteFailing warning;"},
		{answered: 10, gaveUp: 10, refused: 1000, want: "RouteFailing warning;RouteUnanswered warning;"},
	} {
		requests := c.answered + c.gaveUp + c.refused
		var site traffic.Traffic
		for reason, count := range map[failure.Reason]uint64{failure.ClientGaveUp: c.gaveUp, "backend-busy": c.refused} {
			site.Failures = append(site.Failures, failure.Summary{
				Host: "a.test", Kind: "Ingress", Object: "shop/a", Service: "web", Port: "80", Reason: reason, Failed: count, Requests: requests,
			})
		}
		failure.Rank(site.Failures)
		figures := traffic.Figures{Requests: requests, ErrorShare: float64(c.refused) / float64(requests)}
		site.Failing = []traffic.RouteFigures{{RouteKey: traffic.RouteOf(site.Failures[0]), Figures: figures}}
		got := ""
		for _, condition := range ShownConditions(nil, site, neverClosed) {
			got += fmt.Sprintf("%s %s;", condition.Code, condition.Severity)
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
