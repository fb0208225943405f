package lossguard

import (
	"net/netip"
	"testing"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// snapshotWithOnePod returns a snapshot with a single endpoint. The endpoint is ready only if the Service is named "web". The filter counts
// only usable endpoints, so replacing "web" with another Service counts as losing all endpoints.
func snapshotWithOnePod(namespace, service, pod, address string) *snapshot.Snapshot {
	key := snapshot.Key{Namespace: namespace, Name: service}
	addrPort := netip.MustParseAddrPort(address)
	return &snapshot.Snapshot{EndpointSlices: sorted.Of(&snapshot.EndpointSlice{
		Key: key, Service: key, Ports: []snapshot.EndpointPort{{Number: addrPort.Port()}},
		Endpoints: []snapshot.Endpoint{{Addresses: []netip.Addr{addrPort.Addr()}, Pod: pod, Ready: service == "web"}},
	})}
}

// The endpoint of shop/web vanishes while the connection is unhealthy, so the filter would normally hold it, that is, keep serving it.
// It must not do so if the endpoint's IP address and port now belong to a different pod.
func TestAnEndpointOfAnotherPodIsNotHeld(t *testing.T) {
	shop := snapshotWithOnePod("shop", "web", "web-0", "10.244.1.2:8080")
	for name, c := range map[string]struct {
		listing  *snapshot.Snapshot // what the cluster lists after shop/web has vanished
		wantHeld int
	}{
		"a pod of another namespace":      {listing: snapshotWithOnePod("payroll", "api", "web-0", "10.244.1.2:8080"), wantHeld: 0},
		"another pod of the namespace":    {listing: snapshotWithOnePod("shop", "api", "api-0", "10.244.1.2:8080"), wantHeld: 0},
		"the same pod in another Service": {listing: snapshotWithOnePod("shop", "api", "web-0", "10.244.1.2:8080"), wantHeld: 1},
		"another port in a host network":  {listing: snapshotWithOnePod("payroll", "api", "api-0", "10.244.1.2:9090"), wantHeld: 1},
	} {
		now := time.Unix(1e9, 0)
		filter := NewFilter(Limits{Minimum: 1}, Sizes{})
		filter.Pass(now, shop, SourceHealth{Healthy: true})
		// The second listing is empty. That the other pod disappears too must not change the result.
		for step, listing := range []*snapshot.Snapshot{c.listing, {}} {
			served := filter.Pass(now, listing, SourceHealth{Healthy: false})
			slice := served.EndpointSlices.Find(snapshot.Key{Namespace: "shop", Name: "web"}.SortKey())
			if got := countEndpoints(slice); got != c.wantHeld {
				t.Errorf("%s, step %d: %d endpoints are held, want %d", name, step, got, c.wantHeld)
			}
		}
	}
}
