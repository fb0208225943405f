package webhook

import (
	"slices"
	"testing"

	"headgate/gateway/admission"
	"headgate/gateway/claim"
	"headgate/gateway/closure"
	"headgate/gateway/snapshot"
)

func TestWarningsOfClosedRoutesAreBounded(t *testing.T) {
	route := closure.Route{
		Object:  claim.Key{Kind: "TCPRoute", Key: snapshot.Key{Namespace: "db", Name: "main"}},
		Address: "tcp port 5432", Reason: "it refuses all connections",
	}
	got := describeClosedRoutes(admission.Verdict{Closed: slices.Repeat([]closure.Route{route}, maxLines+2), ClosedElsewhere: 3})
	want := append(slices.Repeat([]string{"this change closes tcp port 5432 of TCPRoute db/main: it refuses all connections"}, maxLines),
		"this change closes further routes: 2", "this change closes routes of other namespaces: 3")
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
