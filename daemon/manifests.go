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

// appliedManifests returns the component that adds the objects stored by `headgate apply` to those from the cluster.
func appliedManifests(h *component.Host) component.Component {
	return component.Component{
		Name:  "applied-manifests",
		Layer: h.Manifests, // The stored objects are laid over the cluster's objects.
		// Tell the store that the proxy now serves its objects, and which problems they have.
		AfterSync: func(run component.Sync) { h.Manifests.MarkApplied(run.Result.Problems) },
	}
}

// dryRun builds the configuration for a set of objects without applying it, and compares the result with the served configuration.
func (sy *syncer) dryRun(ctx context.Context, objects *snapshot.Snapshot) (diffreport.Report, *compose.Result, error) {
	servedState, err := sy.appliedState(ctx)
	if err != nil {
		return diffreport.Report{}, nil, withStatus(http.StatusServiceUnavailable, err)
	}
	// Components add their objects to a snapshot in layers, and sy.objects is the stack of these layers. The argument objects already includes
	// the layer of the applied manifests, so add only the layers above it, such as ACME certificates.
	allObjects := sy.objects.PreviewAbove(sy.inputs.manifests, objects)
	proxyClient := sy.plane.control
	return servedState.Compare(ctx, allObjects, proxyClient)
}

// newStandaloneSource returns an always empty, always healthy source. It is for a host that gets all objects from `headgate apply`.
func newStandaloneSource() source {
	health := admin.Source{Kind: "standalone", Detail: "(headgate apply)", Healthy: true, Since: time.Now()}
	// There is nothing to watch and no status to write, so the callbacks do nothing.
	return source{
		kind: health.Kind, objects: &noObjects{}, run: blockUntilDone, runStatusWriter: blockUntilDone,
		health:                func() admin.Source { return health },
		afterReconcile:        func(kubestatus.Desired) {},
		setPublishedAddresses: func(config.Publish) error { return nil },
		apiServers:            func() []netip.Addr { return nil },
		healthForLossGuard:    func() lossguard.SourceHealth { return lossguard.SourceHealth{Healthy: true} },
	}
}

// noObjects is a reconcile.Source whose snapshot is empty and never changes. Changed returns a nil channel, which never fires. The second
// result of Snapshot says that the snapshot is complete.
type noObjects struct{ empty snapshot.Snapshot }

func (*noObjects) Changed() <-chan struct{}               { return nil }
func (n *noObjects) Snapshot() (*snapshot.Snapshot, bool) { return &n.empty, true }
