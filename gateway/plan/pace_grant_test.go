package plan_test

import (
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/plan"
)

// The grant for the former backend may be gone by now, and the route no longer depends on it.
func TestAWaitingRouteKeepsNoBackendOfAnotherNamespace(t *testing.T) {
	routeTo := func(service string, profile model.Profile) *model.Model {
		return &model.Model{Profiles: []model.Profile{profile}, Hosts: []*model.Host{{Routes: []*model.Route{{
			Source:  model.Source{Kind: "HTTPRoute", Namespace: "a", Name: "shop", Service: service},
			Profile: profile, Backends: []model.Backend{{Upstream: model.UpstreamID(service), Weight: 1}},
		}}}}}
	}
	grpc := model.Profile{Protocol: model.ProtocolGRPC}
	next, _ := plan.Postpone(routeTo("own", grpc), routeTo("b/granted", model.Profile{}), func(p model.Profile) bool { return p == grpc })
	if r := next.Hosts[0].Routes[0]; len(r.Backends) > 0 {
		t.Errorf("it sends to %v", r.Backends)
	}
}
