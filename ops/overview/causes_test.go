package overview

import (
	"testing"

	"headgate/api/admin"
	"headgate/internal/health"
)

func TestABrokenSecretOrServiceIsOneCause(t *testing.T) {
	failing := health.New(health.RouteFailing, "requests fail").WithRemedy("headgate backends shop/outside/80")
	failing.FailureReason = "no-endpoints"
	causes := Causes(admin.Status{Problems: []admin.Problem{
		{Kind: "Ingress", Namespace: "shop", Name: "web", Warning: true, Reason: "InvalidCertificate"},
		{Kind: "Secret", Namespace: "shop", Name: "tls", Reason: "InvalidCertificate"},
		{Kind: "Service", Namespace: "shop", Name: "outside", Field: "spec.externalName", Message: "no such host"},
	}}, health.List{failing})
	if len(causes) != 2 || len(causes[0].Effects) != 1 || len(causes[1].Effects) != 1 {
		t.Errorf("got %+v, want two causes with one effect each", causes)
	}
}
