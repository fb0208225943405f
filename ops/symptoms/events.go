package symptoms

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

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
	Failures() []failure.Summary
	LastError(address string) *failure.EndpointError
	WasUnrouted(host string) bool
}

// Events returns the Kubernetes Events that tell application teams why their requests fail. There is an Event for each route that keeps
// failing, and for each Ingress or route that headgate ignores although clients request its host name. The messages contain no text from
// clients, and nothing about another namespace.
func Events(observations Observations, built *compose.Result, objects *snapshot.Snapshot) (events []kubestatus.TrafficEvent) {
	failures := observations.Failures()
	for _, summary := range failures {
		if !deservesEvent(summary) {
			continue
		}
		object := findObject(objects, summary)
		// During a migration, another controller still owns a shadowed object and writes its Events.
		if object.UID == "" || built.IsShadowed(object) {
			continue
		}
		diagnosis := summary.Explanation + ". " + summary.Advice
		if len(events) < maxDetailedEvents {
			noEndpointsCause := whyNoEndpoints(summary, model.TCP, objects)
			generalCause := describeCause(summary, observations, built.Model) + ". " + summary.Advice
			diagnosis = cmp.Or(noEndpointsCause, generalCause)
		}
		// Only faults get the normal priority, so that other failures cannot use up the whole rate limit for writing Events.
		isMinor := summary.Class != failure.Fault
		// Cause identifies the Event. Message cannot, because its numbers keep changing.
		events = append(events, kubestatus.TrafficEvent{
			Object: object, Reason: "RequestsFailing", Cause: string(summary.Reason) + " " + summary.Service, LowPriority: isMinor,
			// The message states its time, because it is not rewritten for ten minutes.
			Message: fmt.Sprintf("%d of %d requests failed in the half minute up to %s UTC (%s): %s",
				summary.Failed, summary.Requests, summary.Last.UTC().Format(time.TimeOnly), summary.Reason, diagnosis),
		})
	}
	// Ignored objects need no report in two cases:
	//   - No request has failed. A request for an ignored object would have got 404, which counts as a failure.
	//   - Some objects are shadowed, so another controller is running. The objects that headgate ignores are that controller's job.
	runsNextToOtherController := len(built.Shadowed) > 0
	if len(failures) == 0 || runsNextToOtherController {
		return events
	}
	for _, ignored := range IgnoredIngresses(built, objects) {
		if ignored.Object.UID != "" && slices.ContainsFunc(ignored.Hosts, observations.WasUnrouted) {
			events = append(events, kubestatus.TrafficEvent{
				Object: ignored.Object, Reason: "NotServed", Cause: ignored.Why, LowPriority: true,
				Message: "Requests for this hostname get 404 from headgate, which ignores the Ingress: " + ignored.Why + ".",
			})
		}
	}
	return append(events, missingGatewayEvents(observations, objects)...)
}

func deservesEvent(summary failure.Summary) bool {
	if summary.Reason == failure.Application400 && summary.Share() < minBadRequestShare {
		return false
	}
	if summary.Class == failure.Routine { // such as 401 and 404, which happen on every healthy site
		return false
	}
	return summary.Recent >= minRecentFailures && summary.Share() >= MinErrorShare
}

// The UID is empty if the object has been deleted, or does not come from a cluster.
func findObject(objects *snapshot.Snapshot, summary failure.Summary) problem.Object {
	namespace, name, _ := strings.Cut(summary.Object, "/")
	object := problem.Object{Kind: summary.Kind, Namespace: namespace, Name: name}
	if kind, known := snapshot.KindNamed(summary.Kind); known {
		if found := kind.Find(objects, snapshot.Key{Namespace: namespace, Name: name}); found != nil {
			object.UID = found.Metadata().UID
		}
	}
	return object
}

func describeCause(summary failure.Summary, observations Observations, m *model.Model) string {
	inOtherNamespace := strings.Contains(summary.Service, "/") // such a Service is written as "namespace/name"
	if summary.Service == "" || inOtherNamespace || !failure.Describe(summary.Reason).AboutBackend {
		return summary.Explanation
	}
	if summary.Reason == failure.ConnectionRefused {
		for upstream := range m.Upstreams.All() {
			if !RouteUsesUpstream(summary, string(upstream.ID)) {
				continue
			}
			if pods, port := countRefusingPods(upstream, observations); pods > 0 {
				return fmt.Sprintf("%d of %d pods of Service %s refuse connections on port %d", pods, len(upstream.Peers), summary.Backend(), port)
			}
		}
	}
	return fmt.Sprintf("%s (Service %s, port %s)", summary.Explanation, summary.Backend(), summary.Port)
}

func countRefusingPods(upstream *model.Upstream, observations Observations) (pods int, port uint16) {
	for _, endpoint := range upstream.Peers {
		if last := observations.LastError(endpoint.Address.String()); last != nil && last.Reason == failure.ConnectionRefused {
			pods++
			port = endpoint.Address.Port()
		}
	}
	return pods, port
}

// RouteUsesUpstream reports whether the failing route sends its requests to the upstream.
func RouteUsesUpstream(summary failure.Summary, upstreamID string) bool {
	return model.UpstreamID(upstreamID).BelongsTo(upstreamPrefix(summary))
}

// upstreamPrefix omits a named port, because upstream IDs contain the port number.
func upstreamPrefix(summary failure.Summary) string {
	if _, err := strconv.Atoi(summary.Port); err != nil {
		return summary.Backend()
	}
	return summary.Backend() + "/" + summary.Port
}
