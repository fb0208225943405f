package daemon

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"sync/atomic"

	"headgate/api"
	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/ops/backends"
	"headgate/ops/certificates"
	"headgate/ops/changes"
	"headgate/ops/routes"
)

// inventory is what the lists of the API need beside the last build.
type inventory struct {
	history *changes.History
	// outline reads the state log when it is first asked. It is dropped once a build has been applied.
	outline atomic.Pointer[func() *compose.Result]
}

func newInventory(d *daemon) *inventory {
	i := &inventory{history: changes.New(d.defaultBody, func(e changes.Entry) { d.events.Publish("change", e) })}
	i.outline.Store(new(sync.OnceValue(func() *compose.Result {
		pointers, _ := d.stateLog.Held()
		return &compose.Result{Model: luastate.Outline(pointers, d.stateLog.Body)}
	})))
	return i
}

func (d *daemon) defaultBody() int64 { return d.inForce.Load().options.DefaultMaxBodyBytes }

// listed is the last build. A daemon that started while its source was away has none, and lists an outline of the last known good state.
func (d *daemon) listed() (r *compose.Result, built bool) {
	outline := d.inventory.outline.Load() // first: when it is dropped, there is a result
	if r := d.loop.Status().Result; r != nil {
		return r, true
	}
	return (*outline)(), false
}

func (d *daemon) inventoryOperations() []api.Operation {
	return []api.Operation{
		api.Read("listRoutes", "GET /routes", "Hosts and paths, with their sources, filters, backends, traffic and problems.", d.listRoutes),
		api.Read("getRoute", "GET /route", "One route, with the settings that are not the default.", d.getRoute),
		api.Read("listGateways", "GET /gateways", "Gateways with their addresses, listeners and routes, as `headgate gateways`.", d.listGateways),
		api.Read("listUpstreams", "GET /upstreams", "The ports of Services that are served; those with unhealthy pods come first.", d.listUpstreams),
		api.Read("listPods", "GET /pods", "The pods of one upstream, with their load, and why some get no requests.", d.listPods),
		api.Read("listCertificates", "GET /certificates", "Certificates and their hosts; the next to expire comes first.", d.listCertificates),
		api.Read("listChanges", "GET /changes", "The last pushes and reloads since the daemon started, newest first.", d.listChanges),
		api.Read("getChange", "GET /changes/{id}", "One push or reload, with what it changed.", d.getChange),
		api.Event[changes.Entry]("change", "A push or a reload. A push that needed a reload repeats the id of that reload."),
	}
}

type routesQuery struct {
	api.Paging
	Troubled bool   `query:"troubled" doc:"Only routes that have problems or answer 503."`
	Sort     string `query:"sort" doc:"rate, errors or p99, the highest first. By default, hosts are sorted by name."`
}

func (d *daemon) routeTable() (t routes.Table, built bool) {
	r, built := d.listed()
	return routes.Table{Model: r.Model, Problems: r.Problems, Traffic: d.traffic.Route}, built
}

func (d *daemon) listRoutes(_ context.Context, in routesQuery) (api.Page[routes.Route], error) {
	table, _ := d.routeTable()
	first, total, err := table.Search(routes.Query{Words: in.Q, Troubled: in.Troubled, Sort: in.Sort}, in.End()+1) // one more shows that there is a next page
	if err != nil {
		return api.Page[routes.Route]{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	page := api.Paginate(in.Paging, first, nil)
	page.Total = total
	return api.Described(page, table.Describe), nil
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

func (d *daemon) getRoute(_ context.Context, in routeQuery) (routes.Detail, error) {
	table, built := d.routeTable()
	kind := cmp.Or(model.PathType(in.Type), model.PathPrefix)
	hit, found := table.Find(routes.Route{
		Host: model.HostName(in.Host), Listener: model.ListenerID(in.Listener), Type: kind, Path: in.Path, When: in.When, Object: in.Object,
		Class: model.ClassName(in.Class),
	})
	if !found {
		return routes.Detail{}, api.Errorf(http.StatusNotFound, "host %q has no route with the %s path %q", in.Host, kind, in.Path)
	}
	detail := table.Detail(hit)
	if built {
		detail.Settings = table.Settings(hit, d.defaultBody())
	}
	return detail, nil
}

func (d *daemon) listUpstreams(ctx context.Context, in api.Paging) (api.Page[backends.Upstream], error) {
	r, _ := d.listed()
	upstreams := backends.Troubled(ctx, d.endpointViews(), r.Model.Upstreams.Slice())
	return api.Paginate(in, upstreams, func(u backends.Upstream) string { return u.Upstream }), nil
}

type podsQuery struct {
	api.Paging
	Upstream string `query:"upstream" doc:"namespace/service/port, or a beginning that only one upstream has."`
}

// Pods is an upstream and a page of its pods.
type Pods struct {
	Service backends.Service       `json:"service"`
	Pods    api.Page[backends.Pod] `json:"pods"`
}

func (d *daemon) listPods(ctx context.Context, in podsQuery) (Pods, error) {
	r, _ := d.listed()
	service, pods, err := backends.Pods(ctx, d.endpointViews(), r, d.loop.Status().Objects, in.Upstream)
	if err != nil {
		return Pods{}, api.Errorf(http.StatusNotFound, "%v", err)
	}
	return Pods{service, api.Paginate(in.Paging, pods, backends.Pod.Text)}, nil
}

func (d *daemon) listCertificates(_ context.Context, in api.Paging) (api.Page[certificates.Certificate], error) {
	r, _ := d.listed()
	all := certificates.WithManaged(certificates.List(r.Model, d.machine.Certificate.NotAfter), d.managedCertificates())
	page := api.Paginate(in, all, certificates.Use.Text)
	return api.Described(page, func(u certificates.Use) certificates.Certificate { return u.Describe(r.Problems) }), nil
}

type changesQuery struct {
	api.Paging
	Only string `query:"only" doc:"reloads, or routing: all but the pushes that changed only upstreams."`
}

func (d *daemon) listChanges(_ context.Context, in changesQuery) (api.Page[changes.Entry], error) {
	switch s := changes.Selection(in.Only); s {
	case changes.All, changes.Reloads, changes.Routing:
		return api.Paginate(in.Paging, d.inventory.history.List(s), changes.Entry.Text), nil
	default:
		return api.Page[changes.Entry]{}, api.Errorf(http.StatusBadRequest, "only: %q is not known; write reloads or routing", in.Only)
	}
}

type changeQuery struct {
	ID uint64 `path:"id" doc:"As in the list of changes."`
}

func (d *daemon) getChange(_ context.Context, in changeQuery) (changes.Entry, error) {
	e, found := d.inventory.history.Entry(in.ID)
	if !found {
		return e, api.Errorf(http.StatusNotFound, "change %d is not in the history, which has the last changes since the daemon started", in.ID)
	}
	return e, nil
}
