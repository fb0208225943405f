package snapshot_test

import (
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

func TestAReferenceGrantPermitsOnlyWhatItNames(t *testing.T) {
	grant := snapshot.ReferenceGrant{Spec: gatewayv1.ReferenceGrantSpec{
		From: []gatewayv1.ReferenceGrantFrom{{Group: gatewayv1.GroupName, Kind: "HTTPRoute", Namespace: "shop"}},
		To: []gatewayv1.ReferenceGrantTo{
			{Kind: "Service", Name: new(gatewayv1.ObjectName("web"))},
			{Kind: "ConfigMap"},
			{Group: "example.com", Kind: "Secret"},
		},
	}}
	// Every case refers to an object of the core API group. So the grant's entry for the Secrets of example.com never applies.
	for _, c := range []struct {
		name, fromNamespace, toKind, toName string
		want                                bool
	}{
		{"the named Service", "shop", "Service", "web", true},
		{"another Service", "shop", "Service", "admin", false},
		{"any object of a kind without a name", "shop", "ConfigMap", "admin", true},
		{"a kind of another API group", "shop", "Secret", "web", false},
		{"a route of another namespace", "blog", "Service", "web", false},
	} {
		route := snapshot.Referrer{Group: gatewayv1.GroupName, Kind: "HTTPRoute", Namespace: c.fromNamespace}
		if got := grant.Permits(route, c.toKind, c.toName); got != c.want {
			t.Errorf("%s: permitted is %t, want %t", c.name, got, c.want)
		}
	}
}
