package daemon

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"sync"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/audit"
	"headgate/api/dashboard"
	"headgate/api/spec"
	"headgate/ops/apply"
	"headgate/ops/diff"
)

// apiServer serves the REST API on the admin socket and on the dashboard's port. No other part of the daemon depends on it.
type apiServer struct {
	env        *environment
	inputs     *buildInputs
	plane      *dataPlane
	telemetry  *telemetry
	translator *configTranslator
	components *components
	syncer     *syncer
	reloader   *reloader
	reporter   *reporter
	socket     *admin.Socket
	site       *dashboard.Site
	events     *api.Events

	// buildHandlers sets the following fields.
	api     *api.Server
	trail   *audit.Trail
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

// Operations calls this on an almost empty apiServer, so only the handlers may use the other parts of the daemon.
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

func (srv *apiServer) metaOperations() []api.Operation {
	document := sync.OnceValues(func() ([]byte, error) { return spec.OpenAPI(srv.operations()) })
	return []api.Operation{
		api.Read("getOpenAPI", "GET /openapi.json", "The OpenAPI document.", func(context.Context, api.None) (json.RawMessage, error) {
			return document()
		}).WithRole(api.Anonymous), // It is public, and a browser's address bar sends no session.
		api.Read("listAudit", "GET /audit", "The audit log of changes made through this daemon since it started, newest first.",
			func(_ context.Context, in api.Paging) (api.Page[audit.Entry], error) {
				searchText := func(e audit.Entry) string { return e.Who + " " + e.Action + " " + e.Detail }
				return api.Paginate(in, srv.trail.Latest(), searchText), nil
			}),
		api.Event[audit.Entry]("audit", "A user made or attempted a change through this daemon."),
	}
}

func (srv *apiServer) adminRoutes() map[string]http.Handler {
	routes := map[string]http.Handler{
		"/api/": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			srv.api.Serve(w, r, api.LocalCaller(r))
		}),
		"GET /v1/applied":              diff.Handler(srv.syncer.appliedState),
		"POST /v1/applied":             diff.PreviewSettings(srv.translator.previewConfigMaps),
		"POST " + admin.ProgrammedPath: srv.inputs.source.programmed,
		"POST " + admin.GradePath:      http.HandlerFunc(srv.reporter.serveGrade),
	}
	if srv.reloader.loadDraft != nil { // A temporary gateway has no configuration file.
		routes["POST "+admin.DraftPath] = http.HandlerFunc(srv.reloader.serveDraft)
	}
	maps.Copy(routes, srv.components.all.Routes())
	return routes
}

func (srv *apiServer) serveAdmin(ctx context.Context) error {
	// End the event streams and the long polls for the host's health, so that they do not delay the shutdown.
	context.AfterFunc(ctx, srv.events.Close)
	context.AfterFunc(ctx, func() { close(srv.reporter.grading.stopped) })
	return srv.socket.Serve(ctx, admin.Handlers{
		Status: func() admin.Status { return srv.reporter.withFailures(ctx, srv.reporter.status) },
		Await: func(ctx context.Context) admin.Status {
			return srv.reporter.withFailures(ctx, srv.reporter.awaitStatus)
		},
		Routes: srv.adminRoutes(),
	})
}
