package lossguard

import (
	"net/netip"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// headgate itself creates companion Services, and may remove them again. So the loss guard must leave them out of the counts by which it
// detects a mass deletion.
func TestCompanionsAreNotCounted(t *testing.T) {
	web := snapshot.Meta{Namespace: "shop", Name: "web"}
	companion := snapshot.Meta{Key: snapshot.CompanionKey(web.Key)}
	pods := []snapshot.Endpoint{{Ready: true, Addresses: []netip.Addr{netip.MustParseAddr("10.244.0.1")}}}
	got := new(counter).measure(&snapshot.Snapshot{
		Services: []*snapshot.Service{{Meta: companion, CompanionOf: web.Name}, {Meta: web}},
		EndpointSlices: sorted.Of(
			&snapshot.EndpointSlice{Meta: companion, Service: companion.Key, Endpoints: pods},
			&snapshot.EndpointSlice{Meta: web, Service: web.Key, Endpoints: pods},
		),
	})
	if want := (Sizes{Services: 1, Endpoints: 1}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}
