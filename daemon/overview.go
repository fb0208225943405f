package daemon

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"headgate/api"
	"headgate/api/vipclient"
	"headgate/internal/health"
	"headgate/ops/connections"
	"headgate/ops/overview"
	"headgate/sync/telemetry/clients"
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

func (srv *apiServer) overviewOperations() []api.Operation {
	const summary = "Hosts, VIPs, the traffic of the last hour, and what needs attention: as headgate top."
	return []api.Operation{
		api.Read("getOverview", "GET /overview", summary, srv.overview),
		api.Poll("overview", summary, overviewInterval, func(ctx context.Context) (overview.Overview, error) {
			return srv.overview(ctx, overviewQuery{})
		}),
		api.Read("getClients", "GET /clients", "The busiest addresses, networks, user agents and paths, as `headgate top --clients`. "+
			"A viewer gets only the first segment of each path.", srv.busiestClients),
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
	var queues []traffic.Queue
	var fetching sync.WaitGroup // A hung host delays each call, so they run side by side.
	var reports map[string]health.HostReport
	fetching.Go(func() { reports = srv.components.statistics.Reports.OfOthers(ctx) })
	fetching.Go(func() { queues = srv.components.statistics.Queues.Longest(ctx, q.Host) })
	wholeGroup, groupTraffic, err := srv.components.statistics.Traffic.TrafficAndPart(ctx, routeCount, q.Host)
	fetching.Wait()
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
	status := srv.reporter.withShownConditions(srv.reporter.status(ctx), wholeGroup)
	return overview.Of(overview.Facts{
		Host: srv.env.hostName(), Status: status, Group: group, OpenConnections: openConnections,
		Traffic:      srv.telemetry.traffic.Traffic(routeCount), // of this host only
		GroupTraffic: groupTraffic,
		WholeGroup:   wholeGroup,
		Reports:      reports,
		Queues:       queues,
		Upstreams:    srv.syncer.upstreams(),
		Leases:       srv.syncer.leases(),
	}), nil
}

type clientsQuery struct {
	Route   string `query:"route" doc:"A hostname, or namespace/name of an Ingress, a route or a Service. Several words must all fit."`
	Service string `query:"service" doc:"Only the requests for this Service, as namespace/name."`
	Minutes int    `query:"minutes" doc:"1 (the default) or 10."`
	By      string `query:"by" doc:"requests (the default), or time for the time at the pods."`
	Host    string `query:"host" doc:"Only the requests of this host of the group."`
}

func (srv *apiServer) busiestClients(ctx context.Context, in clientsQuery) (clients.Report, error) {
	query := clients.Query{
		Route: in.Route, Service: in.Service, Minutes: cmp.Or(in.Minutes, 1), By: cmp.Or(clients.Measure(in.By), clients.ByRequests),
		WholePaths: api.ExchangeOf(ctx).Caller.Role.Includes(api.Admin), // The path of a webhook can be its secret.
	}
	if err := query.Validate(); err != nil {
		return clients.Report{}, withStatus(http.StatusBadRequest, err)
	}
	report, err := srv.components.statistics.Clients.Report(ctx, query, in.Host)
	if err != nil {
		return report, api.Errorf(http.StatusBadRequest, "host: %v", err)
	}
	return report, nil
}

func (dp *dataPlane) groupStatus(ctx context.Context) overview.Group {
	ctx, cancel := context.WithTimeout(ctx, processTimeout)
	defer cancel()
	c := dp.env.active.Load().config
	status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(c))
	switch {
	case !c.NeedsSpeaker(): // Without VIPs or a group, it does not matter whether the process responds.
		err = nil
	case status.NeedsRestartFor(c):
		err = errors.New("the VIP process was started before VIPs or members were configured")
	}
	return overview.Group{Status: status, Err: err}
}
