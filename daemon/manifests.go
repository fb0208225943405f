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

func appliedManifests(h *component.Host) component.Component {
	return component.Component{
		Name:      "applied-manifests",
		Layer:     h.Manifests,
		AfterSync: func(run component.Sync) { h.Manifests.MarkApplied(run.Result.Problems) },
	}
}

func (sy *syncer) dryRun(ctx context.Context, objects *snapshot.Snapshot) (diffreport.Report, *compose.Result, error) {
	servedState, err := sy.appliedState(ctx)
	if err != nil {
		return diffreport.Report{}, nil, withStatus(http.StatusServiceUnavailable, err)
	}
	// The argument objects already includes the layer of the applied manifests, so add only the layers above it, such as ACME certificates.
	allObjects := sy.objects.PreviewAbove(sy.inputs.manifests, objects)
	return sy.previewer.Compare(ctx, servedState, allObjects, sy.plane.control)
}

func newStandaloneSource() source {
	health := admin.Source{Kind: "standalone", Detail: "(headgate apply)", Healthy: true, Since: time.Now()}
	return source{
		kind: health.Kind, objects: &noObjects{}, run: blockUntilDone, runStatusWriter: blockUntilDone,
		health:                func() admin.Source { return health },
		afterReconcile:        func(kubestatus.Desired) {},
		setPublishedAddresses: func(config.Publish) error { return nil },
		apiServers:            func() []netip.Addr { return nil },
		healthForLossGuard:    func() lossguard.SourceHealth { return lossguard.SourceHealth{Healthy: true} },
	}
}

type noObjects struct{ empty snapshot.Snapshot }

func (*noObjects) Changed() <-chan struct{}               { return nil }
func (n *noObjects) Snapshot() (*snapshot.Snapshot, bool) { return &n.empty, true }
