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
	// minRecentFailures is the number of failures in five minutes from which a route can get an Event.
	minRecentFailures = 3
	// minBadRequestShare is high, because some 400s are normal for any application.
	minBadRequestShare = 0.9
	// maxDetailedEvents bounds the search through all upstreams while thousands of routes fail.
	maxDetailedEvents = 50
)

// Observations is what a host knows about its failed requests. *traffic.Meter implements it.
type Observations interface {
	Failures() []failure.Summary
	LastError(address string) *failure.EndpointError
	WasUnrouted(host string) bool
}

// Events returns an Event for each route that keeps failing, and for each ignored Ingress or route that clients ask for. Application
// teams read these, so the messages contain no text from clients, and nothing about another namespace.
func Events(seen Observations, built *compose.Result, objects *snapshot.Snapshot) (events []kubestatus.TrafficEvent) {
	failures := seen.Failures()
	for _, s := range failures {
		if !deservesEvent(s) {
			continue
		}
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
	if len(failures) == 0 || len(built.Shadowed) > 0 { // in shadow mode, the other controller answers for the remaining Ingresses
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

func deservesEvent(s failure.Summary) bool {
	if s.Reason == failure.Application400 && s.Share() < minBadRequestShare {
		return false
	}
	return s.Class != failure.Routine && s.Recent >= minRecentFailures && s.Share() >= minErrorShare
}

// findObject returns the object behind a route. Its UID is empty if it has been deleted, or does not come from a cluster.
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

func refusingPods(upstream *model.Upstream, seen Observations) (pods int, port uint16) {
	for _, peer := range upstream.Peers {
		if last := seen.LastError(peer.Address.String()); last != nil && last.Reason == failure.ConnectionRefused {
			pods++
			port = peer.Address.Port()
		}
	}
	return pods, port
}

// LeadsTo reports whether the route of a summary uses an upstream, such as "shop/web/80#0a1b2c3d".
func LeadsTo(s failure.Summary, upstream string) bool {
	withoutVariant, _, _ := strings.Cut(upstream, "#")
	return strings.HasPrefix(withoutVariant+"/", upstreamPrefix(s)+"/")
}

// upstreamPrefix returns "shop/web/80", or only "shop/web" if the route gives its port by name, because upstreams have the port's number.
func upstreamPrefix(s failure.Summary) string {
	if _, err := strconv.Atoi(s.Port); err != nil {
		return s.Backend()
	}
	return s.Backend() + "/" + s.Port
}
