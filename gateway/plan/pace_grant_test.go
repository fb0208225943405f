package plan_test

import (
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/plan"
)

// A route switches to a gRPC Service, which needs a reload. While that reload is postponed, a route normally keeps its old backend.
// Here the old backend is in another namespace, whose ReferenceGrant may have been withdrawn, so the route must drop it.
func TestAWaitingRouteKeepsNoBackendOfAnotherNamespace(t *testing.T) {
	routeTo := func(service string, profile model.Profile) *model.Model {
		return &model.Model{Profiles: []model.Profile{profile}, Hosts: []*model.Host{{Routes: []*model.Route{{
			Source:  model.Source{Kind: "HTTPRoute", Namespace: "a", Name: "shop", Service: service},
			Profile: profile, Backends: []model.Backend{{Upstream: model.UpstreamID(service), Weight: 1}},
		}}}}}
	}
	grpc := model.Profile{Protocol: model.ProtocolGRPC}
	// The arguments are the new model, the old model, and a function that says which profiles nginx lacks.
	// A profile is a set of proxy settings, such as the backend protocol, that must be written into nginx.conf.
	next, _ := plan.Postpone(routeTo("own", grpc), routeTo("b/granted", model.Profile{}), func(p model.Profile) bool { return p == grpc })
	if r := next.Hosts[0].Routes[0]; len(r.Backends) > 0 {
		t.Errorf("the route still sends requests to %v", r.Backends)
	}
}
