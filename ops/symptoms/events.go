package symptoms

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/status/kubestatus"
)

const (
	// minRecentFailures is how many requests of a route must fail within five minutes before the route gets a Kubernetes Event.
	minRecentFailures = 3
	// minBadRequestShare is the share of requests that the application must answer with 400 before the route gets an Event. It is high,
	// because some 400s are normal for any application.
	minBadRequestShare = 0.9
	// maxDetailedEvents limits how many Events get a detailed diagnosis. A diagnosis may search all upstreams, which would be too slow
	// while thousands of routes fail.
	maxDetailedEvents = 50
)

// Observations provides the data that this host has collected about failed requests. *traffic.Meter implements it.
type Observations interface {
	// Failures summarizes the recent failures of the routes.
	Failures() []failure.Summary
	// LastError returns the latest error of the backend endpoint at address, or nil.
	LastError(address string) *failure.EndpointError
	// WasUnrouted reports whether a request for the host name matched no route.
	WasUnrouted(host string) bool
}

// Events returns a Kubernetes Event for each route that keeps failing, and for each Ingress or route that headgate ignores although
// clients request its host name. Application teams read the Events, so the messages contain no text from clients, and nothing about
// another namespace.
func Events(seen Observations, built *compose.Result, objects *snapshot.Snapshot) (events []kubestatus.TrafficEvent) {
	failures := seen.Failures()
	for _, s := range failures {
		if !deservesEvent(s) {
			continue
		}
		// A shadowed object is served by headgate but still owned by another controller, so headgate writes no Events for it.
		if object := findObject(objects, s); object.UID != "" && !built.IsShadowed(object) {
			diagnosis := s.Explanation + ". " + s.Advice
			if len(events) < maxDetailedEvents {
				diagnosis = cmp.Or(whyNoEndpoints(s, objects), describeCause(s, seen, built.Model)+". "+s.Advice)
			}
			events = append(events, kubestatus.TrafficEvent{
				Object: object, Reason: "RequestsFailing", Cause: string(s.Reason) + " " + s.Service, Minor: s.Class != failure.Fault,
				Message: fmt.Sprintf("%d of %d requests failed in the last half minute (%s): %s", s.Failed, s.Requests, s.Reason, diagnosis),
			})
		}
	}
	// While any object is shadowed, the other controller is responsible for the Ingresses that headgate ignores.
	if len(failures) == 0 || len(built.Shadowed) > 0 {
		return events
	}
	for _, ignored := range IgnoredIngresses(built, objects) {
		if ignored.Object.UID != "" && slices.ContainsFunc(ignored.Hosts, seen.WasUnrouted) {
			events = append(events, kubestatus.TrafficEvent{
				Object: ignored.Object, Reason: "NotServed", Cause: ignored.Why, Minor: true,
				Message: "Requests for this host name get 404 from headgate, which ignores the Ingress: " + ignored.Why + ".",
			})
		}
	}
	return append(events, missingGatewayEvents(seen, objects)...)
}

// deservesEvent reports whether the failures are unusual and frequent enough to tell the owner of the route.
func deservesEvent(s failure.Summary) bool {
	if s.Reason == failure.Application400 && s.Share() < minBadRequestShare {
		return false
	}
	return s.Class != failure.Routine && s.Recent >= minRecentFailures && s.Share() >= minErrorShare
}

// findObject returns the Kubernetes object that defines the failing route. The UID is empty if the object has been deleted, or does
// not come from a cluster.
func findObject(objects *snapshot.Snapshot, s failure.Summary) problem.Object {
	namespace, name, _ := strings.Cut(s.Object, "/")
	object := problem.Object{Kind: s.Kind, Namespace: namespace, Name: name}
	if kind, known := snapshot.KindNamed(s.Kind); known {
		if found := kind.Find(objects, snapshot.Key{Namespace: namespace, Name: name}); found != nil {
			object.UID = found.Metadata().UID
		}
	}
	return object
}

// describeCause adds the Service and its pods to the explanation, if they are at fault and belong to the route's namespace.
func describeCause(s failure.Summary, seen Observations, m *model.Model) string {
	inOtherNamespace := strings.Contains(s.Service, "/")
	if s.Service == "" || inOtherNamespace || !failure.Describe(s.Reason).AboutBackend {
		return s.Explanation
	}
	if s.Reason == failure.ConnectionRefused {
		for upstream := range m.Upstreams.All() {
			if !LeadsTo(s, string(upstream.ID)) {
				continue
			}
			if pods, port := refusingPods(upstream, seen); pods > 0 {
				return fmt.Sprintf("%d of %d pods of Service %s refuse connections on port %d", pods, len(upstream.Peers), s.Backend(), port)
			}
		}
	}
	return fmt.Sprintf("%s (Service %s, port %s)", s.Explanation, s.Backend(), s.Port)
}

// countRefusingPods counts the endpoints whose latest error is "connection refused", and returns the port of the last such endpoint.
func refusingPods(upstream *model.Upstream, seen Observations) (pods int, port uint16) {
	for _, peer := range upstream.Peers {
		if last := seen.LastError(peer.Address.String()); last != nil && last.Reason == failure.ConnectionRefused {
			pods++
			port = peer.Address.Port()
		}
	}
	return pods, port
}

// RouteUsesUpstream reports whether the failing route sends its requests to the upstream. An upstream ID has the form
// "namespace/service/port" with an optional "#variant", such as "shop/web/80#0a1b2c3d".
func LeadsTo(s failure.Summary, upstream string) bool {
	withoutVariant, _, _ := strings.Cut(upstream, "#")
	return strings.HasPrefix(withoutVariant+"/", upstreamPrefix(s)+"/")
}

// upstreamPrefix returns the start of the route's upstream ID, such as "shop/web/80". If the route refers to its port by name, the
// result is only "shop/web", because upstream IDs contain the port number.
func upstreamPrefix(s failure.Summary) string {
	if _, err := strconv.Atoi(s.Port); err != nil {
		return s.Backend()
	}
	return s.Backend() + "/" + s.Port
}
