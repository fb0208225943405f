package text

import (
	"strings"
	"testing"
	"time"

	"headgate/api/admin"
)

func TestStatusWarnsAboutAnExpiringCredential(t *testing.T) {
	expires := time.Date(2026, 12, 31, 0, 0, 0, 0, time.UTC)
	var s admin.Status
	s.Source.Credential = &admin.Credential{Kind: "token", Expires: expires, WarnFrom: expires.AddDate(0, 0, -30)}
	// The keys are days relative to the expiry. The warning starts 30 days before it, and "" means that no warning is expected.
	for days, want := range map[int]string{
		-31: "",
		-29: "needs a new kubeconfig: the token expires at 2026-12-31T00:00:00Z",
		1:   "needs a new kubeconfig: the token expired at 2026-12-31T00:00:00Z",
	} {
		s.Time = expires.AddDate(0, 0, days)
		got := printToString(t, Status, s)
		hasWarning := strings.Contains(got, "CredentialExpiring")
		wantWarning := want != ""
		if !strings.Contains(got, want) || hasWarning != wantWarning {
			t.Errorf("on day %d, want %q:\n%s", days, want, got)
		}
	}
}

func TestStatusNamesTheVIPsWhoseConnectionsAStandbyKeeps(t *testing.T) {
	got := printToString(t, Status, admin.Status{VIPProcess: &admin.Process{KeptVIPs: []string{"web", "mail"}}})
	if want := "still serves connections to web, mail from an earlier failover"; !strings.Contains(got, want) {
		t.Errorf("got:\n%s\nwant it to contain:\n%s", got, want)
	}
}

// The message already names the annotation, so the status must not print the field path as well.
func TestStatusNamesAnAnnotationOnce(t *testing.T) {
	got := printToString(t, Status, admin.Status{Problems: []admin.Problem{{
		Kind: "Ingress", Namespace: "shop", Name: "web", Field: "metadata.annotations[example.io/auth]",
		Reason: "InvalidAnnotation", Message: "annotation example.io/auth: the URL is invalid",
	}}})
	if want := "- Ingress shop/web: annotation example.io/auth: the URL is invalid\n"; !strings.Contains(got, want) {
		t.Errorf("got:\n%s\nwant it to contain:\n%s", got, want)
	}
}

func TestStatusIsPlainlyOKOnlyWithoutErrors(t *testing.T) {
	now := time.Date(2026, 12, 31, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		status admin.Status
		want   string
	}{
		{admin.Status{}, "ok"},
		{admin.Status{Problems: []admin.Problem{{Warning: true}}}, "ok"},
		{admin.Status{Problems: []admin.Problem{{Warning: true}, {}}}, "ok, but the objects have 1 error"},
		{admin.Status{Certificates: []admin.Certificate{{ID: "shop/tls", NotAfter: now.Add(-time.Hour)}}}, "ok, but the objects have 1 error"},
		{admin.Status{Problems: []admin.Problem{{}}, RefusedConfig: "unknown key"}, "DEGRADED"},
	} {
		s := c.status
		s.Time, s.Ready, s.Proxy.Reachable, s.Source.Synced, s.Source.Healthy = now, true, true, true, true
		if got := printToString(t, Status, s); !strings.HasPrefix(got, "headgate      "+c.want+"\n") {
			t.Errorf("want the headline %q:\n%s", c.want, got)
		}
	}
}
