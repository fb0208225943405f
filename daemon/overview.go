package daemon

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"time"

	"headgate/api"
	"headgate/api/vipclient"
	"headgate/component"
	"headgate/ops/overview"
	"headgate/sync/telemetry/traffic"
)

const (
	overviewInterval = 5 * time.Second
	defaultRoutes    = 10
	maxRoutes        = 200
)

type overviewQuery struct {
	Routes int    `query:"routes" doc:"Length of the lists of the busiest and the failing routes: 10 by default, at most 200."`
	Host   string `query:"host" doc:"Limits groupTraffic to this host of the group."`
}

func (d *daemon) overviewOperations() []api.Operation {
	const summary = "Hosts, VIPs, the traffic of the last hour, and what needs attention: as headgate top."
	return []api.Operation{
		api.Read("getOverview", "GET /overview", summary, d.overview),
		api.Poll("overview", summary, overviewInterval, func(ctx context.Context) (overview.Overview, error) {
			return d.overview(ctx, overviewQuery{})
		}),
		api.Read("getVIPOwners", "GET /vips/owners", "The owner and candidates of each VIP, and the last moves with their reasons.",
			func(ctx context.Context, _ api.None) (overview.VIPs, error) { return d.group(ctx).Owners(), nil }),
	}
}

func (d *daemon) overview(ctx context.Context, q overviewQuery) (overview.Overview, error) {
	if q.Routes < 0 || q.Routes > maxRoutes {
		return overview.Overview{}, api.Errorf(http.StatusBadRequest, "routes: %d is out of range: write 1 to %d", q.Routes, maxRoutes)
	}
	top := cmp.Or(q.Routes, defaultRoutes)
	groupTraffic, _ := component.Find[*traffic.Group](d.components) // this component is never off
	together, err := groupTraffic.Traffic(ctx, top, q.Host)
	if err != nil {
		return overview.Overview{}, api.Errorf(http.StatusBadRequest, "host: %v", err)
	}
	return overview.Of(overview.Facts{
		Host: d.hostName(), Status: d.status(ctx), Group: d.group(ctx), Traffic: d.traffic.Traffic(top),
		GroupTraffic: together, Closed: d.whyClosed, Upstreams: d.upstreams(), Leases: d.leases(),
	}), nil
}

func (d *daemon) hostName() string {
	name, _ := d.config.Gossip.Name() // only the VIP process cannot do without one
	return cmp.Or(name, "localhost")
}

func (d *daemon) group(ctx context.Context) overview.Group {
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	c := d.inForce.Load().config
	status, err := vipclient.Ask(ctx, vipclient.PathsOf(c))
	switch {
	case !c.SharesAddresses():
		err = nil
	case status.StartedWithoutVIPs(c):
		err = errors.New("the VIP process was started before VIPs were configured")
	}
	return overview.Group{Status: status, Err: err}
}

func (d *daemon) meterTraffic(ctx context.Context) error {
	return d.traffic.Run(ctx, traffic.Config{
		File: filepath.Join(d.config.RuntimeDir, "admin", "traffic.json"), Log: d.log.With("component", "traffic"),
		TakeFailures: d.control.TakeFailures,
		Take: func(ctx context.Context) ([]byte, error) {
			if !d.inForce.Load().options.Settings.RequestMetrics {
				return nil, errors.New("requests are not counted: set metrics.requests to true, and metrics.listen to an address")
			}
			return d.control.TakeTraffic(ctx)
		},
	})
}
