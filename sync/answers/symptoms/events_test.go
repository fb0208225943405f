package symptoms

import (
	"strings"
	"testing"

	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

type fixedFailures []failure.Summary

func (f fixedFailures) Failures() []failure.Summary           { return f }
func (fixedFailures) LastError(string) *failure.EndpointError { return nil }
func (fixedFailures) WasUnrouted(string) bool                 { return false }

func failed(reason failure.Reason, service string, count, requests uint64) fixedFailures {
	list := fixedFailures{{
		Host: "shop.test", Kind: "Ingress", Object: "shop/web", Service: service, Port: "80",
		Reason: reason, Failed: count, Recent: count, Requests: requests,
	}}
	failure.Rank(list)
	return list
}

func TestWhichFailuresBecomeEvents(t *testing.T) {
	web := &snapshot.Ingress{Meta: snapshot.Meta{Key: snapshot.Key{Namespace: "shop", Name: "web"}, UID: "1"}}
	objects := &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{web}}
	built := &compose.Result{Model: &model.Model{}}
	for name, c := range map[string]struct {
		seen fixedFailures
		want string // part of the message; empty for no Event
	}{
		"an outage":         {failed("endpoint-timeout", "web", 9, 10), "(Service shop/web, port 80)"},
		"a rate limit":      {failed("rate-limited", "web", 9, 10), "9 of 10 requests"},
		"another namespace": {failed("endpoint-timeout", "private/web", 9, 10), "in time. "},
		"a single failure":  {failed("endpoint-timeout", "web", 1, 1), ""},
		"a small share":     {failed("endpoint-timeout", "web", 9, 1000), ""},
		"401":               {failed("unauthenticated", "web", 100, 100), ""},
		"404":               {failed("application-4xx", "web", 100, 100), ""},
		"some 400s":         {failed("application-400", "web", 30, 100), ""},
		"only 400s":         {failed("application-400", "web", 100, 100), "backend-protocol"},
	} {
		got := ""
		for _, e := range Events(c.seen, built, objects) {
			got += e.Message
		}
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) || strings.Contains(got, "private") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
	built.Shadowed = map[string][]snapshot.Key{"Ingress": {web.Key}}
	if events := Events(failed("endpoint-timeout", "web", 9, 10), built, objects); len(events) > 0 {
		t.Errorf("shadow mode writes %+v", events)
	}
}

func TestResponsesThatBreakOffMakeARouteFail(t *testing.T) {
	list := FailingRoutes(nil, failed("response-aborted", "web", 9, 10), nil)
	if len(list) != 1 || !strings.Contains(list[0].Message, "response-aborted") || list[0].Remedy != "headgate backends shop/web/80" {
		t.Errorf("got %+v", list)
	}
}
