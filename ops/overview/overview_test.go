package overview

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/api/admin"
	"headgate/gateway/bgpconfig"
	"headgate/internal/health"
	"headgate/ops/symptoms"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/speaker"
)

var (
	update = flag.Bool("update", false, "rewrite the golden files")
	now    = time.Date(2026, 1, 1, 3, 0, 0, 0, time.UTC)
)

func healthyFacts() Facts {
	return Facts{
		Host: "edge-1",
		Status: admin.Status{
			Time: now, Ready: true, Source: admin.Source{Kind: "cluster", Synced: true, Healthy: true}, Proxy: admin.Proxy{Reachable: true},
		},
	}
}

// The group has three hosts: edge-1 is draining, edge-2 owns the virtual IP, and edge-3 is down. In addition, the certificate shop/old
// expires soon, two Ingresses have problems, and 20% of a route's requests fail.
func TestUnhealthyGroupMatchesGoldenFile(t *testing.T) {
	facts := healthyFacts()
	facts.Status.Certificates = []admin.Certificate{
		{ID: "shop/new", NotBefore: now.AddDate(0, -1, 0), NotAfter: now.AddDate(0, 2, 0)},
		{ID: "shop/old", NotBefore: now.AddDate(0, 0, -87), NotAfter: now.AddDate(0, 0, 3)},
		// This certificate also expires in three days, but it still has half of its lifetime left.
		{ID: "shop/short-lived", NotBefore: now.AddDate(0, 0, -3), NotAfter: now.AddDate(0, 0, 3)},
	}
	facts.Status.Problems = []admin.Problem{
		// The name needs shell quoting, and the message has control characters.
		{Kind: "Ingress", Namespace: "shop", Name: "a;b", Message: "two\nlines\x1b[31m", Warning: true},
		{Kind: "Ingress", Namespace: "blog", Name: "web", Origin: "blog.yaml:12", Field: "spec.rules[0].host", Message: "write a DNS name"},
	}
	facts.Group.Status.Status = speaker.Status{
		Host: "edge-1", Ready: true, Draining: true,
		Members: []speaker.MemberStatus{{Host: "edge-2", Alive: true, Ready: true}, {Host: "edge-3", Reason: "silent"}},
		VIPs: []speaker.VIPStatus{{Name: "192.0.2.10", Owner: "edge-2", OwnerSince: now.Add(-time.Minute), Views: []speaker.View{
			{Host: "edge-1", Able: true, Priority: 150}, {Host: "edge-2", Able: true, Priority: 100}, {Host: "edge-3", Able: true, Priority: 200},
		}}},
	}
	facts.Status.Conditions = facts.Group.AllConditions()
	figures := traffic.Figures{Requests: 3000, Rate: 100, ErrorShare: 0.2, P50Ms: 3, P99Ms: 1800}
	routes := []traffic.RouteFigures{{RouteKey: traffic.ParseLabel("shop.test\nshop/web\ncart\n80"), Figures: figures}}
	facts.Traffic = traffic.Traffic{
		Now: figures, Busiest: routes, Failing: routes, Hour: traffic.Series{Rate: []*float64{nil, new(0.0), new(60.0), new(120.0)}},
	}
	neverClosed := func(traffic.RouteKey) (why, problemID string) { return "", "" }
	facts.Status.Conditions = symptoms.ShownConditions(facts.Status.Conditions, facts.Traffic, neverClosed)
	got, err := json.MarshalIndent(Of(facts), "", "  ")
	got = append(got, '\n')
	const file = "testdata/troubled.json"
	if err == nil && *update {
		err = os.WriteFile(file, got, 0o600)
	}
	want, readErr := os.ReadFile(file)
	if err := errors.Join(err, readErr); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), string(got)); diff != "" {
		t.Errorf("-want +got; -update rewrites:\n%s", diff)
	}
}

// Each fault must produce exactly one attention item, whose remedy is the command in the map's key.
func TestEachFaultHasARemedy(t *testing.T) {
	if o := Of(healthyFacts()); len(o.Attention) > 0 || o.Hosts[0].State != health.OK {
		t.Errorf("want a healthy host without attention items, got %+v", o)
	}
	// The "#" in the upstream's ID needs shell quoting.
	for wantRemedy, injectFault := range map[string]func(*Facts){
		"systemctl restart headgate-proxy": func(f *Facts) { f.Status.Proxy.Reachable = false },
		"systemctl restart headgate-vip":   func(f *Facts) { f.Status.VIPProcess = &admin.Process{Error: "no answer"} },
		"headgate accept":                  func(f *Facts) { f.Status.LossGuard.HeldDeletion = &admin.Held{} },
		"headgate reach":                   func(f *Facts) { f.Status.Reach.FreezeReason = "most nodes are lost" },
		"headgate doctor":                  func(f *Facts) { f.Status.Source.Healthy = false },
		"journalctl -u headgate -n 50":     func(f *Facts) { f.Status.Error = "no reload" },
		"headgate backends 'a/b/80#1'":     func(f *Facts) { f.Status.HealthChecks.AllDown = []string{"a/b/80#1"} },
	} {
		facts := healthyFacts()
		injectFault(&facts)
		if got := Of(facts).Attention; len(got) != 1 || got[0].Remedy != wantRemedy {
			t.Errorf("got %+v, want %q", got, wantRemedy)
		}
	}
}

// No host announces the first VIP, and the owner of the second has lost its BGP session. Both VIPs are unreachable, which is critical.
// The lost session itself is only a warning. Each expected string is "<is critical> <remedy>".
func TestUnannouncedVIPIsCritical(t *testing.T) {
	facts := healthyFacts()
	facts.Group.Status.Status = speaker.Status{Host: "edge-1", Ready: true, VIPs: []speaker.VIPStatus{
		{Name: "192.0.2.10", Mode: speaker.ByAll, State: speaker.Backup},
		{Name: "192.0.2.11", Mode: speaker.ByOwner, State: speaker.Active, Owner: "edge-1", LacksBGPSession: true},
	}}
	facts.Group.BGP = []bgpconfig.Session{{Peer: "tor", Fault: bgpconfig.Lost, Message: "the port is closed"}}
	facts.Status.Conditions = facts.Group.AllConditions()
	var got []string
	for _, a := range Of(facts).Attention {
		got = append(got, fmt.Sprint(a.Severity == Critical, " ", a.Remedy))
	}
	if want := []string{"true headgate vip status", "true headgate bgp status", "false headgate bgp status"}; !slices.Equal(got, want) {
		t.Errorf("got %q of %q", got, facts.Status.Conditions.Messages())
	}
}

// The gateway "closes" a path, rejecting all its requests, if the path's access check is invalid. The attention item must give that
// reason for the errors instead of pointing to the Service.
func TestAClosedPathDoesNotBlameItsService(t *testing.T) {
	facts := healthyFacts()
	facts.Traffic.Failing = []traffic.RouteFigures{{
		RouteKey: traffic.ParseLabel("shop.test\nshop/web\ncart\n80"), Figures: traffic.Figures{Requests: 100, ErrorShare: 1},
	}}
	facts.Status.Conditions = symptoms.FailingRoutes(facts.Traffic, func(traffic.RouteKey) (why, problemID string) {
		return "/cart fails closed: its allow-list is invalid", ""
	})
	want := []Attention{{
		Severity: Critical, Topic: "route", Subject: "shop.test", Remedy: "headgate routes", Code: health.RouteFailing, Cause: "RouteFailing",
		Sentence: "100% of the requests for shop.test to Ingress shop/web end with a status of 500 or above, and /cart fails closed: " +
			"its allow-list is invalid",
	}}
	if diff := cmp.Diff(want, Of(facts).Attention); diff != "" {
		t.Error(diff)
	}
}

// The list shows only a few of the 1000 object problems, so that the one tracing error still appears.
func TestManyProblemsHideNothingElse(t *testing.T) {
	facts := healthyFacts()
	const problems = 1000
	facts.Status.Problems = slices.Repeat([]admin.Problem{{Name: "a"}}, problems)
	facts.Status.Tracing.Error = "refused"
	got := Of(facts)
	if len(got.Attention) != maxItemsPerCategory+1 {
		t.Errorf("got %d items, want %d problems and the tracing error", len(got.Attention), maxItemsPerCategory)
	}
	if want := problems - maxItemsPerCategory; got.MoreAttention != want {
		t.Errorf("%d items were omitted, want %d", got.MoreAttention, want)
	}
}

// Host b takes over one second after host a fails, which counts as one move. After b fails, the VIP has no owner for almost an hour,
// which counts as two moves. The moves are listed newest first.
func TestAFailoverIsOneMoveAndAnOutageTwo(t *testing.T) {
	var got []string
	for _, m := range summarizeMoves([]speaker.OwnerChange{
		{At: now, From: "a", Reason: speaker.OwnerSilent}, {At: now.Add(time.Second), To: "b", Reason: speaker.Vacant},
		{At: now.Add(time.Minute), From: "b", Reason: speaker.LinkDown}, {At: now.Add(time.Hour), To: "a", Reason: speaker.Vacant},
	}) {
		got = append(got, fmt.Sprintf("from [%s] to [%s]: %s", m.From, m.To, m.Sentence))
	}
	want := []string{
		"from [] to [a]: it had no owner",
		"from [b] to []: the link of b went down",
		"from [a] to [b]: a stopped sending heartbeats",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAnExpiredCertificateIsOneCause(t *testing.T) {
	facts := healthyFacts()
	facts.Status.Certificates = []admin.Certificate{{ID: "shop/tls", NotBefore: now.AddDate(0, -3, 0), NotAfter: now.Add(-time.Hour)}}
	facts.Status.Problems = []admin.Problem{{Kind: "Ingress", Namespace: "shop", Name: "web", Reason: "CertificateExpired", Warning: true}}
	if got := Of(facts).Attention; len(got) != 1 || got[0].Remedy != howToRenew("shop/tls", facts.Status.Source) {
		t.Errorf("got %+v", got)
	}
}
