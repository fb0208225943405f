package daemon

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/audit"
	"headgate/api/dashboard"
	"headgate/api/spec"
	"headgate/ops/apply"
	"headgate/ops/backends"
	"headgate/ops/diff"
)

// apiServer serves the REST API on the admin socket and on the dashboard's port. No other part of the daemon depends on it.
type apiServer struct {
	env        *environment
	inputs     *buildInputs // the Kubernetes objects and the state of the backends
	plane      *dataPlane   // nginx and the other processes that carry traffic
	telemetry  *telemetry
	translator *configTranslator
	components *components // optional features, such as ACME
	syncer     *syncer     // the reconcile loop
	reloader   *reloader
	reporter   *reporter // the host's status and health
	socket     *admin.Socket
	site       *dashboard.Site
	events     *api.Events

	// buildHandlers sets the following fields.
	api     *api.Server
	trail   *audit.Trail // the audit log
	apply   apply.Service
	explain *explainService
}

func (srv *apiServer) buildHandlers() {
	srv.apply = apply.New(apply.Config{
		Manifests: srv.inputs.manifests,
		Compare:   srv.syncer.dryRun,
		Proxy:     srv.plane.control,
		Allowed:   func() bool { return srv.env.active.Load().config.AllowApply },
	})
	srv.explain = newExplainService(srv.env, srv.plane, srv.syncer.loop, &srv.telemetry.traffic)
	srv.trail = audit.New(srv.env.log.With("component", "audit"), func(e audit.Entry) { srv.events.Publish("audit", e) })
	srv.api = api.NewServer(srv.operations(), srv.events, srv.trail)
	srv.site.API = srv.api
	srv.site.Trail = srv.trail
}

// Operations lists the API's operations for the OpenAPI document. Their handlers must not be called, because there is no daemon.
func Operations() []api.Operation {
	return (&apiServer{components: componentsForDocs(), site: &dashboard.Site{}}).operations()
}

// operations lists all API operations. The function Operations calls it on an almost empty apiServer. So the methods that it calls may use
// the other parts of the daemon only inside the handlers that they return.
func (srv *apiServer) operations() []api.Operation {
	return slices.Concat(
		srv.queryOperations(),
		srv.changeOperations(),
		srv.components.all.Operations(),
		srv.apply.Operations(),
		srv.site.Operations(),
		srv.serviceOperations(),
		srv.metaOperations(),
		srv.overviewOperations(),
		srv.inventoryOperations(),
	)
}

// metaOperations returns the operations that describe the API itself: its OpenAPI document and its audit log.
func (srv *apiServer) metaOperations() []api.Operation {
	return []api.Operation{
		api.Read("getOpenAPI", "GET /openapi.json", "The OpenAPI document.", func(context.Context, api.None) (json.RawMessage, error) {
			return spec.OpenAPI(srv.operations())
		}),
		api.Read("listAudit", "GET /audit", "Who changed what through this daemon since its start, newest first.",
			func(_ context.Context, in api.Paging) (api.Page[audit.Entry], error) {
				searchText := func(e audit.Entry) string { return e.Who + " " + e.Action + " " + e.Detail }
				return api.Paginate(in, srv.trail.Latest(), searchText), nil
			}),
		api.Event[audit.Entry]("audit", "Somebody changed something, or tried to."),
	}
}

// adminRoutes returns the handlers of the admin socket, except for the status.
func (srv *apiServer) adminRoutes() map[string]http.Handler {
	routes := map[string]http.Handler{
		"/api/": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			srv.api.Serve(w, r, api.LocalCaller(r))
		}),
		// `headgate diff` fetches the served state, and previews the effect of changed ConfigMaps.
		"GET /v1/applied":  diff.Handler(srv.syncer.appliedState),
		"POST /v1/applied": diff.PreviewSettings(srv.translator.previewConfigMaps),
		// The VIP process, which manages the virtual IPs, asks whether a Gateway is applied here, and how healthy this host is.
		"POST " + admin.ProgrammedPath: srv.inputs.source.programmed,
		"POST " + admin.GradePath:      http.HandlerFunc(srv.reporter.serveGrade),
		// This lists the endpoints like the API's /peers, but without pagination.
		"GET /v1/peers": backends.Handler(srv.telemetry.endpointViews(), srv.syncer.upstreams),
	}
	maps.Copy(routes, srv.components.all.Routes())
	// Also serve these API operations under /v1, the paths that release 0.1 used.
	for _, o := range srv.operations() {
		if slices.Contains([]string{"/explain", "/reach", "/accept", "/reload", "/log-level"}, o.Path) {
			routes[o.Method+" /v1"+o.Path] = srv.api.LegacyHandler(o)
		}
	}
	return routes
}

func (srv *apiServer) serveAdmin(ctx context.Context) error {
	// End the event streams and the long polls for the host's health, so that they do not delay the shutdown.
	context.AfterFunc(ctx, srv.events.Close)
	context.AfterFunc(ctx, func() { close(srv.reporter.grading.stopped) }) // the host's health level is called its grade
	return srv.socket.Serve(ctx, admin.Handlers{
		// withFailures adds the recently failed requests to a status.
		Status: func() admin.Status { return srv.reporter.withFailures(ctx, srv.reporter.status) },
		Await: func(ctx context.Context) admin.Status {
			return srv.reporter.withFailures(ctx, srv.reporter.awaitStatus)
		},
		Routes: srv.adminRoutes(),
	})
}
