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
	"headgate/ops/apply"
	"headgate/sync/source/lossguard"
	"headgate/sync/source/manifeststore"
	"headgate/sync/status/kubestatus"
)

// openManifests reads the manifests of `headgate apply`. An error stops the daemon: continuing without them would remove their routes.
func (d *daemon) openManifests() error {
	store, err := manifeststore.Open(d.config.StateDir)
	if err != nil {
		return err
	}
	d.apply = apply.New(apply.Config{
		Manifests: manifeststore.NewOverlay(store),
		Compare:   d.tryOut,
		Proxy:     d.control,
		Allowed:   func() bool { return d.inForce.Load().config.AllowApply },
	})
	return nil
}

// appliedManifests is the component that adds the manifests of `headgate apply` to every snapshot.
func appliedManifests(h *component.Host) component.Component {
	return component.Component{
		Name:      "applied-manifests",
		Layer:     h.Manifests,
		AfterSync: func(run component.Sync) { h.Manifests.Applied(run.Result.Problems) },
	}
}

// tryOut builds objects beside the loop, and compares the result with what is served.
func (d *daemon) tryOut(ctx context.Context, objects *snapshot.Snapshot) (diffreport.Report, *compose.Result, error) {
	moment, err := d.applied(ctx)
	if err != nil {
		return diffreport.Report{}, nil, withStatus(http.StatusServiceUnavailable, err)
	}
	return moment.Compare(ctx, d.objects.PreviewAbove(d.apply.Manifests, objects), d.control)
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
