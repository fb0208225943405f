package symptoms

import (
	"strings"
	"testing"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/sync/telemetry/traffic"
)

type fixedFailures []failure.Summary

func (f fixedFailures) Failures() []failure.Summary           { return f }
func (fixedFailures) LastError(string) *failure.EndpointError { return nil }
func (fixedFailures) WasUnrouted(string) bool                 { return false }

// shopFailures reports that failedRequests of totalRequests for the Ingress shop/web failed for the given reason. service is the
// backend: "web" is in the Ingress's namespace, and "private/web" is in another namespace, which no Event may mention.
func shopFailures(reason failure.Reason, service string, failedRequests, totalRequests uint64) fixedFailures {
	list := fixedFailures{{
		Host: "shop.test", Kind: "Ingress", Object: "shop/web", Service: service, Port: "80",
		Reason: reason, Failed: failedRequests, Recent: failedRequests, Requests: totalRequests,
		Last: time.Date(2027, 1, 5, 15, 3, 10, 0, time.FixedZone("CET", 3600)),
	}}
	failure.Rank(list)
	return list
}

// An Event needs at least three recent failures, which must be more than a small share of the requests. Routine failures, such as 401 and
// 404, cause no Event. An application's 400s cause one only if they make up at least 90% of the requests. That Event suggests checking the
// backend protocol.
func TestWhichFailuresBecomeEvents(t *testing.T) {
	web := &snapshot.Ingress{Namespace: "shop", Name: "web", UID: "1"}
	objects := &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{web}}
	built := &compose.Result{Model: &model.Model{}}
	for name, c := range map[string]struct {
		failures fixedFailures
		want     string
	}{
		"an outage":    {shopFailures("endpoint-timeout", "web", 9, 10), "(Service shop/web, port 80)"},
		"a rate limit": {shopFailures("rate-limited", "web", 9, 10), "9 of 10 requests failed in the half minute up to 14:03:10 UTC"},
		// For a Service in the same namespace, the message says "… in time (Service shop/web, port 80)". Here, it must stop after "in time".
		"another namespace": {shopFailures("endpoint-timeout", "private/web", 9, 10), "in time. "},
		"a single failure":  {shopFailures("endpoint-timeout", "web", 1, 1), ""},
		"a small share":     {shopFailures("endpoint-timeout", "web", 9, 1000), ""},
		"401":               {shopFailures("unauthenticated", "web", 100, 100), ""},
		"404":               {shopFailures("application-4xx", "web", 100, 100), ""},
		"some 400s":         {shopFailures("application-400", "web", 30, 100), ""},
		"only 400s":         {shopFailures("application-400", "web", 100, 100), "backend-protocol"},
	} {
		got := ""
		for _, e := range Events(c.failures, built, objects) {
			got += e.Message
		}
		if c.want == "" && got != "" {
			t.Errorf("%s: got %q, want no Event", name, got)
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if strings.Contains(got, "private") {
			t.Errorf("%s: the Event reveals another namespace: %q", name, got)
		}
	}
	// A shadowed Ingress is served by headgate but still owned by another controller, so it gets no Events.
	built.Shadowed = map[string][]snapshot.Key{"Ingress": {web.Key}}
	if events := Events(shopFailures("endpoint-timeout", "web", 9, 10), built, objects); len(events) > 0 {
		t.Errorf("shadow mode writes %+v", events)
	}
}

func TestAbortedResponsesMarkARouteAsFailing(t *testing.T) {
	// The failures alone must suffice, so pass neither request statistics nor a lookup for routes that fail closed.
	list := FailingRoutes(traffic.Traffic{Failures: shopFailures("response-aborted", "web", 9, 10)}, nil)
	if len(list) != 1 || !strings.Contains(list[0].Message, "response-aborted") || list[0].Remedy != "headgate backends shop/web/80" {
		t.Errorf("got %+v", list)
	}
}

func metaInShopNamespace(name string) snapshot.Meta {
	return snapshot.Meta{Namespace: "shop", Name: name, UID: "1"}
}

func TestTheEventSaysWhyAServiceHasNoEndpoints(t *testing.T) {
	// The Event falls back to this text if no specific cause is found.
	const genericMessage = "no ready pod that the gateway can use"
	ports := []snapshot.EndpointPort{{Name: "http", Number: 8080}}
	ready := []snapshot.Endpoint{{Ready: true}}
	service := &snapshot.Service{
		Meta: metaInShopNamespace("web"), HasSelector: true,
		Ports: []snapshot.ServicePort{{Name: "http", Number: 80, Protocol: "TCP", TargetName: "app"}},
	}
	for name, c := range map[string]struct {
		backend string
		ports   []snapshot.EndpointPort
		pods    []snapshot.Endpoint
		want    string
	}{
		"a wrong selector":   {"web", nil, nil, "the selector of Service shop/web matches no running pod"},
		"a wrong port name":  {"web", nil, ready, `has a container port named "app"`},
		"a failing probe":    {"web", ports, []snapshot.Endpoint{{Ready: false}}, "none of them is ready"},
		"pods that are back": {"web", ports, ready, genericMessage},
		"an ExternalName":    {"outside", nil, nil, `"nowhere.test" of Service shop/outside`},
		"a deleted Service":  {"gone", nil, nil, genericMessage},
		"another namespace":  {"private/web", nil, nil, genericMessage},
	} {
		objects := &snapshot.Snapshot{
			Ingresses: []*snapshot.Ingress{{Meta: metaInShopNamespace("web")}},
			Services: []*snapshot.Service{
				{Meta: metaInShopNamespace("outside"), Type: snapshot.ServiceExternalName, ExternalName: "nowhere.test"}, service,
			},
			EndpointSlices: sorted.Of(&snapshot.EndpointSlice{
				Meta: metaInShopNamespace("web-1"), Service: service.Key, Ports: c.ports, Endpoints: c.pods,
			}),
		}
		events := Events(shopFailures("no-endpoints", c.backend, 9, 9), &compose.Result{Model: &model.Model{}}, objects)
		if len(events) != 1 || !strings.Contains(events[0].Message, c.want) {
			t.Errorf("%s: got %+v, want %q", name, events, c.want)
		}
	}
}

// unroutedShop is a fake Observations in which requests for shop.test matched no route.
type unroutedShop struct{ fixedFailures }

func (unroutedShop) WasUnrouted(host string) bool { return host == "shop.test" }

// A route gets an Event only if clients have requested its host, and all its parents are missing Gateways. In each
// case, only the Gateway "edge" exists, and clients have requested only the host shop.test.
func TestARouteWhoseGatewayIsMissingGetsAnEvent(t *testing.T) {
	type parents = []gatewayv1.ParentReference
	for name, c := range map[string]struct {
		host      gatewayv1.Hostname
		parents   parents
		wantEvent bool
	}{
		"a typo":              {"shop.test", parents{{Name: "typo"}}, true},
		"no requests":         {"quiet.test", parents{{Name: "typo"}}, false},
		"no parents":          {"shop.test", nil, false},
		"one existing parent": {"shop.test", parents{{Name: "typo"}, {Name: "edge"}}, false},
		"another namespace":   {"shop.test", parents{{Name: "typo", Namespace: new(gatewayv1.Namespace("infra"))}}, true},
		"a route of a mesh":   {"shop.test", parents{{Name: "web", Kind: new(gatewayv1.Kind("Service"))}}, false},
	} {
		route := &snapshot.HTTPRoute{Meta: metaInShopNamespace("web")}
		route.Spec.ParentRefs = c.parents
		route.Spec.Hostnames = []gatewayv1.Hostname{c.host}
		objects := &snapshot.Snapshot{
			Gateways: []*snapshot.Gateway{{Meta: metaInShopNamespace("edge")}}, HTTPRoutes: []*snapshot.HTTPRoute{route},
		}
		// Events looks for missing Gateways only if some request has failed. A single failure is too few to cause an Event of its own.
		oneFailure := shopFailures("unknown-host", "", 1, 1)
		events := Events(unroutedShop{oneFailure}, &compose.Result{Model: &model.Model{}}, objects)
		if gotEvent := len(events) > 0; gotEvent != c.wantEvent {
			t.Errorf("%s: got %+v, want an Event: %t", name, events, c.wantEvent)
		} else if gotEvent && !strings.Contains(events[0].Message, "no Gateway "+keyOfParent("shop", c.parents[0]).String()) {
			t.Errorf("%s: the Event does not name the missing Gateway: %+v", name, events)
		}
	}
}
