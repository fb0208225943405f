package daemon

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/component"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/sync/source/lossguard"
	"headgate/sync/status/kubestatus"
)

// appliedManifests is the component that adds the manifests of `headgate apply` to every snapshot.
func appliedManifests(h *component.Host) component.Component {
	return component.Component{
		Name:      "applied-manifests",
		Layer:     h.Manifests,
		AfterSync: func(run component.Sync) { h.Manifests.Applied(run.Result.Problems) },
	}
}

// tryOut builds objects beside the loop, and compares the result with what is served.
func (sy *syncer) tryOut(ctx context.Context, objects *snapshot.Snapshot) (diffreport.Report, *compose.Result, error) {
	moment, err := sy.applied(ctx)
	if err != nil {
		return diffreport.Report{}, nil, withStatus(http.StatusServiceUnavailable, err)
	}
	return moment.Compare(ctx, sy.objects.PreviewAbove(sy.inputs.manifests, objects), sy.plane.control)
}

// newStandalone is the source of a host that serves applied manifests only.
func newStandalone() source {
	health := admin.Source{Kind: "standalone", Detail: "(headgate apply)", Healthy: true, Since: time.Now()}
	return source{
		kind: health.Kind, objects: &noObjects{}, run: idle, writer: idle,
		health:     func() admin.Source { return health },
		afterPass:  func(kubestatus.Desired) {},
		publish:    func(config.Publish) error { return nil },
		apiServers: func() []netip.Addr { return nil },
		signs:      func() lossguard.Signs { return lossguard.Signs{Healthy: true} },
	}
}

type noObjects struct{ empty snapshot.Snapshot }

func (*noObjects) Changed() <-chan struct{}               { return nil }
func (n *noObjects) Snapshot() (*snapshot.Snapshot, bool) { return &n.empty, true }
