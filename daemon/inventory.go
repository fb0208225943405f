package daemon

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"headgate/api"
	"headgate/gateway/model"
	"headgate/ops/backends"
	"headgate/ops/certificates"
	"headgate/ops/changes"
	"headgate/ops/routes"
	"headgate/sync/telemetry/traffic"
)

func (srv *apiServer) inventoryOperations() []api.Operation {
	return []api.Operation{
		api.Read("listRoutes", "GET /routes", "Hostnames and paths, with their sources, filters, Service ports, traffic, errors and warnings.",
			srv.listRoutes),
		api.Read("getRoute", "GET /route", "One route, with the settings that are not the default.", srv.getRoute),
		api.Read("listGateways", "GET /gateways", "Gateways with their addresses, listeners and routes, as `headgate gateways`.",
			srv.listGateways),
		api.Read("listUpstreams", "GET /upstreams", "The ports of Services that are served; those with unhealthy pods come first.",
			srv.listUpstreams),
		api.Read("listPods", "GET /pods", "The pods of one Service port, with their load, and why some get no requests.", srv.listPods),
		api.Read("listCertificates", "GET /certificates", "Certificates and their hosts; the next to expire comes first.", srv.listCertificates),
		api.Read("listChanges", "GET /changes", "The last pushes and reloads since the daemon started, newest first.", srv.listChanges),
		api.Read("getChange", "GET /changes/{id}", "One push or reload, with what it changed.", srv.getChange),
		api.Event[changes.Entry]("change", "A push or a reload. A push that needed a reload repeats the id of that reload."),
	}
}

type routesQuery struct {
	api.Paging
	Hostname string `query:"hostname" doc:"Only routes that can serve this hostname, including wildcards and rules for any host."`
	Troubled bool   `query:"troubled" doc:"Only routes that have errors or warnings, or whose requests fail."`
	Sort     string `query:"sort" doc:"rate, errors or p99, the highest first. By default, hosts are sorted by name."`
}

// Routes that were restored from disk lack their settings.
func (rp *reporter) routeTable() (t routes.Table, hasSettings bool) {
	result, hasSettings := rp.syncer.latestResult()
	return routes.Table{
		Model: result.Model, Problems: result.Problems, Traffic: rp.telemetry.traffic.Route, Salt: rp.env.machine.Certificate.Salt,
		IsAnswering: rp.telemetry.traffic.IsAnswering, Now: time.Now(),
	}, hasSettings
}

func (srv *apiServer) listRoutes(_ context.Context, in routesQuery) (api.Page[routes.Route], error) {
	table, _ := srv.reporter.routeTable()
	table = table.WithFailures(srv.telemetry.traffic.Failures(), srv.telemetry.traffic.Unanswered())
	query := routes.Query{Words: in.Q, Hostname: in.Hostname, Troubled: in.Troubled, Sort: in.Sort}
	hits, total, err := table.Search(query, in.Offset, in.End())
	if err != nil {
		return api.Page[routes.Route]{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	page := api.Page[routes.Hit]{Items: hits, Total: total}
	if in.End() < total {
		page.Next = in.End()
	}
	return api.MapPage(page, table.Describe), nil
}

type routeQuery struct {
	Host     string `query:"host" doc:"Empty for the routes that serve any host."`
	Type     string `query:"type" doc:"exact, prefix (the default) or regex."`
	Path     string `query:"path" doc:"As in the list of routes."`
	Class    string `query:"class" doc:"For a route of an Ingress class with addresses of its own, as in the list of routes."`
	Listener string `query:"listener" doc:"For a route of a Gateway, as in the list of routes."`
	When     string `query:"when" doc:"Likewise."`
	Object   string `query:"object" doc:"namespace/name, where several objects have the same match."`
}

func (srv *apiServer) getRoute(ctx context.Context, in routeQuery) (routes.Detail, error) {
	table, hasSettings := srv.reporter.routeTable()
	pathType := cmp.Or(model.PathType(in.Type), model.PathPrefix)
	hit, found := table.Find(routes.Route{
		Host: model.HostName(in.Host), Listener: model.ListenerID(in.Listener), Type: pathType, Path: in.Path, When: in.When, Object: in.Object,
		Class: model.ClassName(in.Class),
	})
	if !found {
		wanted := fmt.Sprintf("the %s path %q", pathType, in.Path)
		if in.When != "" {
			wanted += " and " + in.When
		}
		return routes.Detail{}, api.Errorf(http.StatusNotFound, "host %q has no route with %s", in.Host, wanted)
	}
	detail := table.WithFailures(srv.telemetry.traffic.Failures(), srv.telemetry.traffic.Unanswered()).Detail(hit)
	if hasSettings {
		detail.Settings = table.Settings(hit, srv.env.defaultMaxBodyBytes())
	}
	detail.Queues = slices.DeleteFunc(srv.components.statistics.Queues.Local(ctx), func(q traffic.Queue) bool {
		return !slices.ContainsFunc(detail.Route.Backends, func(b routes.Backend) bool { return b.Upstream == q.Upstream })
	})
	return detail, nil
}

func (srv *apiServer) listUpstreams(ctx context.Context, in api.Paging) (api.Page[backends.Upstream], error) {
	result, _ := srv.syncer.latestResult()
	upstreams := backends.ListWorstFirst(ctx, srv.telemetry.endpointViews(), result.Model.Upstreams.Slice())
	page := api.Paginate(in, upstreams, func(u backends.Upstream) string { return u.Upstream })
	backends.CountUnready(page.Items, srv.syncer.loop.Status().Objects)
	return page, nil
}

type podsQuery struct {
	api.Paging
	Upstream string `query:"upstream" doc:"namespace/service/port, or a prefix that matches only one Service port."`
}

// Pods is the response of listPods: a Service port, and one page of its pods.
type Pods struct {
	Service backends.Service       `json:"service"`
	Pods    api.Page[backends.Pod] `json:"pods"`
}

func (srv *apiServer) listPods(ctx context.Context, in podsQuery) (Pods, error) {
	result, _ := srv.syncer.latestResult()
	passing, objects := srv.syncer.inputs.checker.Passing, srv.syncer.loop.Status().Objects
	service, pods, err := backends.Pods(ctx, srv.telemetry.endpointViews(), passing, result, objects, in.Upstream)
	if err != nil {
		return Pods{}, api.Errorf(http.StatusNotFound, "%v", err)
	}
	return Pods{service, api.Paginate(in.Paging, pods, backends.Pod.Text)}, nil
}

func (srv *apiServer) listCertificates(_ context.Context, in api.Paging) (api.Page[certificates.Certificate], error) {
	result, _ := srv.syncer.latestResult()
	served := certificates.List(srv.reporter.withKeptCertificates(result).Model, srv.env.machine.Certificate.NotAfter)
	all := certificates.WithACMEState(served, srv.components.managedCertificates())
	page := api.Paginate(in, all, certificates.Use.Text)
	return api.MapPage(page, func(u certificates.Use) certificates.Certificate { return u.Describe(result.Problems, time.Now()) }), nil
}

type changesQuery struct {
	api.Paging
	Only string `query:"only" doc:"Write reloads to list only reloads, or routing to hide pushes that changed only Service ports."`
}

func (srv *apiServer) listChanges(_ context.Context, in changesQuery) (api.Page[changes.Entry], error) {
	switch s := changes.Selection(in.Only); s {
	case changes.All, changes.Reloads, changes.Routing:
		return api.Paginate(in.Paging, srv.syncer.history.List(s), changes.Entry.Text), nil
	default:
		return api.Page[changes.Entry]{}, api.Errorf(http.StatusBadRequest, "only: %q is not known; write reloads or routing", in.Only)
	}
}

type changeQuery struct {
	ID uint64 `path:"id" doc:"As in the list of changes."`
}

func (srv *apiServer) getChange(_ context.Context, in changeQuery) (changes.Entry, error) {
	e, found := srv.syncer.history.Entry(in.ID)
	if !found {
		return e, api.Errorf(http.StatusNotFound,
			"change %d is not in the history, which keeps only the most recent changes since the daemon started", in.ID)
	}
	return e, nil
}
