package symptoms

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/status/kubestatus"
)

// settlingTime lets the rest of a deployment arrive, and another controller claim a new object.
const settlingTime = 20 * time.Second

// UnservedEvents reports the faults that cause no failed HTTP request: Gateways without a class, Services without an address, and TCP or
// UDP ports without endpoints. unclaimed has the reason for each such Service.
func UnservedEvents(
	now time.Time, built *compose.Result, objects *snapshot.Snapshot, unclaimed map[snapshot.Key]string,
) (events []kubestatus.TrafficEvent) {
	if len(built.Shadowed) > 0 { // Another controller still writes the Events.
		return nil
	}
	add := func(kindName string, key snapshot.Key, message string) {
		kind, known := snapshot.KindNamed(kindName)
		if !known || message == "" {
			return
		}
		if found := kind.Find(objects, key); found != nil && found.Metadata().UID != "" && now.Sub(found.Metadata().Created) > settlingTime {
			events = append(events, kubestatus.TrafficEvent{
				Object: problem.ObjectOf(kindName, found.Metadata()), Reason: "NotServed", Cause: message, Message: message, LowPriority: true,
			})
		}
	}
	for key, reason := range unclaimed {
		add("Service", key, "headgate gives the Service no address, because "+reason+".")
	}
	for _, gateway := range objects.Gateways {
		add("Gateway", gateway.Key, describeMissingClass(gateway, objects.GatewayClasses))
	}
	diagnoses := 0
	for _, stream := range slices.Concat(built.Model.Streams, built.StreamsWithoutEndpoints) {
		for _, backend := range append([]model.StreamBackend{{Upstream: stream.Upstream}}, stream.Backends...) {
			if backend.Upstream != "" && len(built.Model.UpstreamNamed(backend.Upstream).PeersInUse()) == 0 && diagnoses < maxDetailedEvents {
				diagnoses++
				add(stream.Kind, snapshot.Key{Namespace: stream.Namespace, Name: stream.Name}, describeEmptyPort(stream, backend.Upstream, objects))
			}
		}
	}
	return events
}

// describeMissingClass says nothing without any class, because headgate may then lack the permission to read them.
func describeMissingClass(gateway *snapshot.Gateway, classes []*snapshot.GatewayClass) string {
	name := string(gateway.Spec.GatewayClassName)
	if len(classes) == 0 || slices.ContainsFunc(classes, func(c *snapshot.GatewayClass) bool { return c.Name == name }) {
		return ""
	}
	return fmt.Sprintf("There is no GatewayClass %q. Set spec.gatewayClassName to one that `kubectl get gatewayclasses` shows.", name)
}

func describeEmptyPort(stream *model.Stream, upstream model.UpstreamID, objects *snapshot.Snapshot) string {
	id, _, _ := strings.Cut(string(upstream), "#")
	why := whyNoEndpoints(failure.Summary{
		Reason: failure.NoEndpoints, Object: stream.Namespace + "/" + stream.Name,
		Service: strings.TrimPrefix(serviceOf(id), stream.Namespace+"/"), Port: path.Base(id),
	}, stream.Transport, objects)
	if why == "" {
		return ""
	}
	return "Connections fail, because " + why
}
