package text

import (
	"strings"
	"testing"

	"headgate/sync/api/admin"
)

func TestStatusNamesAnAnnotationOnce(t *testing.T) {
	got := printed(t, Status, admin.Status{Problems: []admin.Problem{{
		Kind: "Ingress", Namespace: "shop", Name: "web", Field: "metadata.annotations[example.io/auth]",
		Reason: "InvalidAnnotation", Message: "annotation example.io/auth: the URL is invalid",
	}}})
	if want := "problem Ingress shop/web: InvalidAnnotation: annotation example.io/auth: the URL is invalid\n"; !strings.HasSuffix(got, want) {
		t.Errorf("got:\n%s\nwant it to end with:\n%s", got, want)
	}
}
