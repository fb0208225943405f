package symptoms

import (
	"fmt"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/status/kubestatus"
)

// settlingTime lets the rest of a deployment arrive, and another controller claim a new object.
const settlingTime = 20 * time.Second

// Unserved finds the faults that are neither a problem nor a failing route: routes without a Gateway, Gateways without a class, Services
// without an address, and TCP or UDP ports that no pod serves.
type Unserved struct {
	Built   *compose.Result
	Objects *snapshot.Snapshot
	// Unclaimed has the reason for each Service without an address.
	Unclaimed map[snapshot.Key]string
	Probes    func() []reach.ServiceVerdict
}

func (u Unserved) Lines(observations Observations) (lines []string) {
	for _, event := range missingGatewayEvents(observations, u.Objects) {
		lines = append(lines, fmt.Sprintf("%s %s/%s: %s", event.Object.Kind, event.Object.Namespace, event.Object.Name, event.Message))
	}
	u.find(func(kind string, key snapshot.Key, message string) {
		if message != "" {
			lines = append(lines, fmt.Sprintf("%s %s: %s", kind, key, message))
		}
	})
	slices.Sort(lines)
	return slices.Compact(lines)
}

// Events leaves out new objects, and the routes without a Gateway, which are reported with the failed requests.
func (u Unserved) Events(now time.Time) (events []kubestatus.TrafficEvent) {
	if len(u.Built.Shadowed) > 0 { // Another controller still writes the Events.
		return nil
	}
	u.find(func(kindName string, key snapshot.Key, message string) {
		kind, known := snapshot.KindNamed(kindName)
		if !known || message == "" {
			return
		}
		if found := kind.Find(u.Objects, key); found != nil && found.Metadata().UID != "" && now.Sub(found.Metadata().Created) > settlingTime {
			events = append(events, kubestatus.TrafficEvent{
				Object: problem.ObjectOf(kindName, found.Metadata()), Reason: "NotServed", Cause: message, Message: message, LowPriority: true,
			})
		}
	})
	return events
}

// find passes an empty message for an object in which it finds no fault.
func (u Unserved) find(add func(kind string, key snapshot.Key, message string)) {
	for key, reason := range u.Unclaimed {
		add("Service", key, "headgate gives it no address, because "+reason+".")
	}
	for _, gateway := range u.Objects.Gateways {
		add("Gateway", gateway.Key, describeMissingClass(gateway, u.Objects.GatewayClasses))
	}
	streams := slices.Concat(u.Built.Model.Streams, u.Built.StreamsWithoutEndpoints)
	if len(streams) == 0 {
		return
	}
	refusing := map[model.UpstreamID]bool{}
	for _, verdict := range u.Probes() {
		if verdict.State == reach.ServiceRefusing {
			refusing[verdict.Upstream] = true
		}
	}
	diagnoses := 0
	for _, stream := range streams {
		owner := snapshot.Key{Namespace: stream.Namespace, Name: stream.Name}
		for _, backend := range stream.AllBackends() {
			service := backend.Upstream.Service()
			switch peers := u.Built.Model.UpstreamNamed(backend.Upstream).PeersInUse(); {
			case backend.Upstream.Namespace() != stream.Namespace: // An Event reveals nothing about another namespace.
			case len(peers) == 0 && diagnoses < maxDetailedEvents:
				diagnoses++
				add(stream.Kind, owner, describeEmptyPort(stream, backend.Upstream, u.Objects))
			case len(peers) > 0 && refusing[backend.Upstream] && stream.Transport == model.TCP:
				add(stream.Kind, owner, fmt.Sprintf("An endpoint of Service %s refuses connections on port %d. "+
					"Set targetPort to the port of the application, which must not listen only on localhost.", service, peers[0].Address.Port()))
			}
		}
	}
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
	why := whyNoEndpoints(failure.Summary{
		Reason: failure.NoEndpoints, Object: stream.Namespace + "/" + stream.Name,
		Service: upstream.ServiceName(), Port: upstream.Port(),
	}, stream.Transport, objects)
	if why == "" {
		return ""
	}
	return "Connections fail, because " + why
}
