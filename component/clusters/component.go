package clusters

import (
	"context"
	"net/http"

	"headgate/api"
	"headgate/api/admin"
	"headgate/component"
	"headgate/group/gossip"
)

// Component returns the daemon's component that spreads traffic over several Kubernetes clusters. It runs even if no clusters are
// configured, because a reload can add some. Some commands start a temporary gateway (Host.IsTemporary). There, the component does nothing,
// and the returned Manager is nil.
func Component(h *component.Host) (component.Component, *Manager) {
	// The "record" holds each cluster's share of the traffic. The gateway hosts exchange it under the gossip topic recordTopic.
	m := newManager(h, h.Channel(recordTopic))
	c := component.Component{Name: "clusters", Operations: m.operations(), MetricDocs: metricTable().Docs()}
	if h.IsTemporary {
		return c, nil
	}
	c.Tasks = []component.Task{
		{Start: m.start, Run: m.run}, // watches the configured clusters
		{Run: m.followGroup},         // exchanges the record with the other hosts periodically
	}
	c.ShutdownStage = component.StopWithSources // at shutdown, stop together with the other sources of objects, while the proxy still runs
	c.Layer = m                                 // adds the objects of the other clusters to the daemon's input
	c.Reconfigure = m.configure                 // runs after each reload of headgate.yaml
	c.AfterSync = m.afterSync                   // runs when the proxy has accepted a new configuration
	c.CatchUp = m.catchUp                       // lets `headgate status --wait` wait until every cluster has been read or has failed
	c.Status = func(s *admin.Status) { s.Clusters = m.clusterStatuses() }
	// Other gateway hosts call these handlers, to exchange the record and to ask whether a cluster still has traffic.
	c.Topics = map[gossip.Topic]http.Handler{recordTopic: m.groupHandler(), drainTopic: m.drainHandler()}
	c.Metrics = metricTable().Collector(m.Details)
	return c, m
}

type shiftInput struct {
	Body Shift
}

func (m *Manager) operations() []api.Operation {
	return []api.Operation{
		m.drainOperation(),
		api.Read("listClusters", "GET /clusters", "The clusters behind the gateway, with their health, shares and missing Services.",
			func(ctx context.Context, _ api.None) (Overview, error) { return m.Overview(ctx), nil }),
		api.Write("shiftClusters", "POST /clusters/shift", "Change the clusters' shares of the traffic on all hosts of the group.",
			func(ctx context.Context, in shiftInput) (Overview, error) { return m.Shift(ctx, in.Body) }),
	}
}
