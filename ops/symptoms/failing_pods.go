package symptoms

import (
	"context"
	"fmt"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
	"headgate/sync/status/kubestatus"
)

// minEjections leaves out a pod that stops a moment before its endpoint is removed.
const minEjections = 2

// Ejections is the proxy's view of the endpoints.
type Ejections interface {
	Ejecting(ctx context.Context) (luapush.Overview, error)
	View(ctx context.Context, upstream string) (luapush.UpstreamPeers, error)
}

// FailingPodEvents reports the Services of which some endpoints keep failing. Retries hide that from the failed requests. The Events go to
// the Service, and to the Ingresses and routes of its namespace that use it.
func FailingPodEvents(
	ctx context.Context, proxy Ejections, built *compose.Result, objects *snapshot.Snapshot,
) (events []kubestatus.TrafficEvent) {
	messages := describeFailingPods(ctx, proxy)
	if len(messages) == 0 {
		return nil
	}
	add := func(object problem.Object, upstream model.UpstreamID) {
		event := kubestatus.TrafficEvent{Object: object, Reason: "EndpointsFailing", Cause: string(upstream), Message: messages[upstream]}
		if object.UID != "" && !slices.Contains(events, event) {
			events = append(events, event)
		}
	}
	for _, host := range built.Model.Hosts {
		for _, route := range host.Routes {
			for _, backend := range route.Backends {
				if messages[backend.Upstream] == "" || len(events) >= maxDetailedEvents {
					continue
				}
				source := route.Source
				user := findObject(objects, failure.Summary{Kind: source.Kind, Object: source.Namespace + "/" + source.Name})
				if built.IsShadowed(user) {
					continue
				}
				service := findObject(objects, failure.Summary{Kind: "Service", Object: backend.Upstream.Service()})
				add(service, backend.Upstream)
				if service.Namespace == user.Namespace {
					add(user, backend.Upstream)
				}
			}
		}
	}
	return events
}

// describeFailingPods ignores errors, because an unreachable proxy has its own condition.
func describeFailingPods(ctx context.Context, proxy Ejections) map[model.UpstreamID]string {
	messages := map[model.UpstreamID]string{}
	overview, _ := proxy.Ejecting(ctx)
	for _, summary := range overview.Upstreams {
		if summary.Ejected == 0 || summary.Ejected == summary.Peers {
			continue
		}
		view, _ := proxy.View(ctx, summary.Upstream)
		failing := slices.DeleteFunc(view.Peers, func(p luapush.PeerView) bool {
			return p.Draining || p.EjectedMs == 0 || p.Ejections < minEjections
		})
		if len(failing) > 0 {
			messages[model.UpstreamID(summary.Upstream)] = fmt.Sprintf(
				"%d of %d ready endpoints of Service %s keep refusing connections or failing, such as %s. "+
					"Check that the selector matches only pods that listen on this port, and that they have a readiness probe.",
				len(failing), summary.Peers, model.UpstreamID(summary.Upstream).Service(), failing[0].Address)
		}
	}
	return messages
}
