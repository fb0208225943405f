package daemon

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"headgate/sync/answers/difference"
	"headgate/sync/answers/peers"
	"headgate/sync/api"
	"headgate/sync/api/admin"
	"headgate/sync/api/audit"
	"headgate/sync/api/spec"
	"headgate/sync/component/remotemetrics"
	"headgate/sync/gossip"
)

// Operations returns the table of the API, to be described. Its handlers have no daemon and cannot be called.
func Operations() []api.Operation { return new(daemon).operations() }

// operations is the table of the API. Whatever makes a part of it may use d inside handlers only: see Operations.
func (d *daemon) operations() []api.Operation {
	return slices.Concat(
		d.answerOperations(),
		d.changeOperations(),
		d.acmeOperations(),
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
	d.site.API, d.site.Trail = d.api, d.trail
}

// adminRoutes are what the admin socket serves beside the status.
func (d *daemon) adminRoutes() map[string]http.Handler {
	routes := map[string]http.Handler{
		"/api/":                        http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { d.api.Serve(w, r, api.LocalCaller(r)) }),
		"GET /v1/applied":              difference.Handler(d.applied),
		"POST /v1/applied":             difference.Foresee(d.effective),
		"POST " + admin.ProgrammedPath: d.programmed,
		"GET /v1/peers":                peers.Handler(d.control, d.upstreams), // an alias, but without pages
	}
	topics := map[gossip.Topic]http.Handler{
		gossip.Records: d.others.replicator.Handler(), gossip.Summary: d.others.comparer.Handler(), gossip.Traffic: d.others.traffic.Handler(),
	}
	if d.acme != nil {
		topics[gossip.ACME] = d.acme
	}
	for topic, handler := range topics {
		routes["POST "+admin.TopicPath+string(topic)] = handler
	}
	routes["GET "+remotemetrics.TargetPath] = http.HandlerFunc(d.describeTarget)
	for _, o := range d.operations() {
		if slices.Contains([]string{"/explain", "/reach", "/accept", "/reload", "/log-level"}, o.Path) {
			routes[o.Method+" /v1"+o.Path] = d.api.Alias(o)
		}
	}
	return routes
}
