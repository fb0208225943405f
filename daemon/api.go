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
	"headgate/api/spec"
	"headgate/ops/backends"
	"headgate/ops/diff"
)

// Operations returns the table of the API, to be described. Its handlers have no daemon and cannot be called.
func Operations() []api.Operation { return (&daemon{components: componentsForDocs()}).operations() }

// operations is the table of the API. Whatever makes a part of it may use d inside handlers only: see Operations.
func (d *daemon) operations() []api.Operation {
	return slices.Concat(
		d.answerOperations(),
		d.changeOperations(),
		d.components.Operations(),
		d.apply.Operations(),
		d.site.Operations(),
		d.serviceOperations(),
		d.ownOperations(),
		d.overviewOperations(),
		d.inventoryOperations(),
	)
}

// ownOperations are about the API itself.
func (d *daemon) ownOperations() []api.Operation {
	return []api.Operation{
		api.Read("getOpenAPI", "GET /openapi.json", "The OpenAPI document.", func(context.Context, api.None) (json.RawMessage, error) {
			return spec.OpenAPI(d.operations())
		}),
		api.Read("listAudit", "GET /audit", "Who changed what through this daemon since its start, newest first.",
			func(_ context.Context, in api.Paging) (api.Page[audit.Entry], error) {
				return api.Paginate(in, d.trail.Latest(), func(e audit.Entry) string { return e.Who + " " + e.Action + " " + e.Detail }), nil
			}),
		api.Event[audit.Entry]("audit", "Somebody changed something, or tried to."),
	}
}

func (d *daemon) buildAPI() {
	d.trail = audit.New(d.log.With("component", "audit"), func(e audit.Entry) { d.events.Publish("audit", e) })
	d.api = api.NewServer(d.operations(), d.events, d.trail)
	d.site.API = d.api
	d.site.Trail = d.trail
}

// adminRoutes are what the admin socket serves beside the status.
func (d *daemon) adminRoutes() map[string]http.Handler {
	routes := map[string]http.Handler{
		"/api/":                        http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { d.api.Serve(w, r, api.LocalCaller(r)) }),
		"GET /v1/applied":              diff.Handler(d.applied),
		"POST /v1/applied":             diff.Foresee(d.effective),
		"POST " + admin.ProgrammedPath: d.programmed,
		"POST " + admin.GradePath:      http.HandlerFunc(d.serveGrade),
		"GET /v1/peers":                backends.Handler(d.endpointViews(), d.upstreams), // an alias, but without pages
	}
	maps.Copy(routes, d.components.Routes())
	for _, o := range d.operations() {
		if slices.Contains([]string{"/explain", "/reach", "/accept", "/reload", "/log-level"}, o.Path) {
			routes[o.Method+" /v1"+o.Path] = d.api.Alias(o)
		}
	}
	return routes
}
