package overview

import (
	"fmt"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/internal/health"
	"headgate/test/kit/growth"
)

func TestABrokenSecretOrServiceIsOneCause(t *testing.T) {
	failing := health.New(health.RouteFailing, "requests fail")
	failing.FailureReason, failing.Service = "no-endpoints", "shop/outside"
	causes := Causes(admin.Status{Problems: []admin.Problem{
		{Kind: "Ingress", Namespace: "shop", Name: "web", Warning: true, Reason: "InvalidCertificate"},
		{Kind: "Secret", Namespace: "shop", Name: "tls", Reason: "InvalidCertificate"},
		{Kind: "Service", Namespace: "shop", Name: "outside", Field: "spec.externalName", Message: "no such host"},
	}}, health.List{failing})
	if len(causes) != 2 || len(causes[0].Effects) != 1 || len(causes[1].Effects) != 1 {
		t.Errorf("got %+v, want two causes with one effect each", causes)
	}
}

func TestEachBrokenSecretGetsItsOwnUsers(t *testing.T) {
	causes := Causes(admin.Status{Problems: []admin.Problem{
		{Kind: "Ingress", Namespace: "shop", Name: "web", Warning: true, Reason: "InvalidCertificate", Secret: "shop/second"},
		{Kind: "Secret", Namespace: "shop", Name: "first", Reason: "InvalidCertificate"},
		{Kind: "Secret", Namespace: "shop", Name: "second", Reason: "InvalidCertificate"},
	}}, nil)
	if len(causes) != 2 || len(causes[0].Effects) != 0 || len(causes[1].Effects) != 1 {
		t.Errorf("got %+v, want the Ingress as an effect of the second Secret", causes)
	}
}

func TestFailingRoutesAreOneCauseOnlyIfTheyNameTheSameService(t *testing.T) {
	for service, want := range map[string]int{"shop/web": 1, "": 2} {
		failing := health.New(health.RouteFailing, "requests fail")
		failing.FailureReason, failing.Service = "connection-refused", service
		if causes := Causes(admin.Status{}, health.List{failing.About("a.example"), failing.About("b.example")}); len(causes) != want {
			t.Errorf("Service %q: got %+v, want %d causes", service, causes, want)
		}
	}
}

func TestManyExpiredAndInvalidCertificatesTakeLinearTime(t *testing.T) {
	growth.ExpectLinear(t, 3200, func(size int) func() {
		status := admin.Status{Time: time.Now()}
		for i := range size {
			name := fmt.Sprint("app", i)
			status.Certificates = append(status.Certificates, admin.Certificate{ID: "shop/" + name, NotAfter: status.Time.Add(-time.Hour)})
			status.Problems = append(status.Problems,
				admin.Problem{Kind: "Ingress", Namespace: "shop", Name: name, Reason: "CertificateExpired", Secret: "shop/" + name},
				admin.Problem{Kind: "Ingress", Namespace: "blog", Name: name, Reason: "InvalidCertificate", Secret: "blog/" + name, Warning: true},
				admin.Problem{Kind: "Secret", Namespace: "blog", Name: name, Reason: "InvalidCertificate"})
		}
		return func() {
			if causes := Causes(status, nil); len(causes) != 2*size {
				t.Errorf("got %d causes, want one for each of the %d Secrets", len(causes), 2*size)
			}
		}
	})
}
