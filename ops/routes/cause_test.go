package routes

import (
	"testing"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func TestClosingProblemBlamesNoOtherPath(t *testing.T) {
	ingress := problem.Object{Kind: "Ingress", Namespace: "shop", Name: "web"}
	var problems []problem.Problem
	for _, name := range []string{"a", "b"} {
		p := problem.New(ingress, "spec."+name, problem.BackendNotFound, "")
		problems = append(problems, p.WaitsFor("Service", snapshot.Key{Namespace: "shop", Name: name}))
	}
	for service, wantField := range map[string]string{"a": "spec.a", "b": "spec.b", "c": ""} {
		route := &model.Route{Unavailable: "closed", Source: model.Source{Kind: "Ingress", Namespace: "shop", Name: "web", Service: service}}
		if got, _ := ClosingProblem(problems, route); got.Field != wantField {
			t.Errorf("the route to %s is blamed on %q, want %q", service, got.Field, wantField)
		}
	}
}

func TestMatchesHost(t *testing.T) {
	for _, c := range []struct {
		route Route
		want  bool
	}{
		{Route{Host: "a.shop.test"}, true},
		{Route{Host: ""}, true},
		{Route{Host: "*.shop.test"}, true},
		{Route{Host: "shop.test"}, false},
		{Route{Host: "*.test"}, false},
		{Route{Host: "*.test", Listener: "shop/edge/http"}, true},
	} {
		if got := c.route.MatchesHost("A.shop.test."); got != c.want {
			t.Errorf("%q on the listener %q: got %t", c.route.Host, c.route.Listener, got)
		}
	}
}
