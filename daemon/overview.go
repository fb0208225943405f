package daemon

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"headgate/api"
	"headgate/api/vipclient"
	"headgate/ops/connections"
	"headgate/ops/overview"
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

func (srv *apiServer) overviewOperations() []api.Operation {
	const summary = "Hosts, VIPs, the traffic of the last hour, and what needs attention: as headgate top."
	return []api.Operation{
		api.Read("getOverview", "GET /overview", summary, srv.overview),
		api.Poll("overview", summary, overviewInterval, func(ctx context.Context) (overview.Overview, error) {
			return srv.overview(ctx, overviewQuery{})
		}),
		api.Read("getVIPOwners", "GET /vips/owners", "The owner and candidates of each VIP, and the last moves with their reasons.",
			func(ctx context.Context, _ api.None) (overview.VIPs, error) {
				return srv.plane.groupStatus(ctx).Owners(), nil
			}),
	}
}

func (srv *apiServer) overview(ctx context.Context, q overviewQuery) (overview.Overview, error) {
	if q.Routes < 0 || q.Routes > maxRoutes {
		return overview.Overview{}, api.Errorf(http.StatusBadRequest, "routes: %d is out of range: write 1 to %d", q.Routes, maxRoutes)
	}
	routeCount := cmp.Or(q.Routes, defaultRoutes)
	groupTraffic, err := srv.components.groupTraffic.Traffic(ctx, routeCount, q.Host)
	if err != nil {
		return overview.Overview{}, api.Errorf(http.StatusBadRequest, "host: %v", err)
	}
	group := srv.plane.groupStatus(ctx)
	var openConnections *int
	if group.Draining {
		if counts, err := connections.Count(srv.env.active.Load().config); err == nil {
			openConnections = &counts.Open
		}
	}
	return overview.Of(overview.Facts{
		Host: srv.env.hostName(), Status: srv.reporter.status(ctx), Group: group, OpenConnections: openConnections,
		Traffic:         srv.telemetry.traffic.Traffic(routeCount), // of this host only
		GroupTraffic:    groupTraffic,
		RejectionReason: srv.reporter.whyClosed,
		Upstreams:       srv.syncer.upstreams(),
		Leases:          srv.syncer.leases(),
	}), nil
}

func (dp *dataPlane) groupStatus(ctx context.Context) overview.Group {
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	c := dp.env.active.Load().config
	status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(c))
	switch {
	case !c.UsesVIPs(): // Without VIPs, it does not matter whether the process responds.
		err = nil
	case status.StartedWithoutVIPs(c):
		err = errors.New("the VIP process was started before VIPs were configured")
	}
	return overview.Group{Status: status, Err: err}
}
