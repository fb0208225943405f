package text

import (
	"bytes"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/ops/backends"
	"headgate/sync/nginx/luapush"
)

// An ejection resets the count of failures, so for an ejected endpoint, a count of 0 is printed as "-".
func TestUpstreamAndEndpointTables(t *testing.T) {
	var out bytes.Buffer
	recent := &luapush.PeerTraffic{ShareOfRequests: 0.052, ShareOfErrors: 1}
	if err := Upstreams(&out, backends.List{Revision: 5, Upstreams: []backends.Upstream{
		{Upstream: "a/b/80"}, {Upstream: "shop/web/80", Peers: 12, Ejected: 7, InFlight: 3, Panic: true},
		{Upstream: "shop/web/81", Peers: 2, Draining: 1, Down: 1}, {Upstream: "shop/web/82", Peers: 2, InFlightUnknown: true},
	}}); err != nil {
		t.Fatal(err)
	}
	if err := Endpoints(&out,
		luapush.UpstreamPeers{Upstream: "shop/web/80", Revision: 7, Algorithm: "p2c", Panic: true, Queued: 2, Peers: []luapush.PeerView{
			{Address: "10.0.0.1:80", Pod: "web-1", Weight: 1, Share: 1, InFlightUnknown: true, LatencyMs: new(2004.6), Recent: recent},
			{Address: "10.0.0.2:80", Weight: 100, EjectedMs: 4230, Ejections: 3, Failures: 5, InFlight: 12, Share: 1},
			{Address: "10.0.0.3:80", Weight: 1, Draining: true, Share: 1, LatencyMs: new(0.0)},
			{Address: "[2001:db8::1]:80", Weight: 1, Draining: true, Down: true, EjectedMs: 600_000, Ejections: 1, Share: 0.254},
		}}); err != nil {
		t.Fatal(err)
	}
	if err := Endpoints(&out, luapush.UpstreamPeers{Upstream: "a/b/80", Algorithm: "round_robin"}); err != nil {
		t.Fatal(err)
	}
	const want = `SERVICE PORT ENDPOINTS  DRAINING  DOWN  EJECTED  IN FLIGHT  NOTE
a/b/80       0      0         0     0        0          no endpoints: 503
shop/web/80  12     0         0     7        3          most endpoints are down or ejected, so all of them are tried
shop/web/81  2      1         1     0        0          all endpoints are down, so all of them are tried
shop/web/82  2      0         0     0        -          -
shop/web/80: p2c, 4 endpoints, revision 7; most endpoints are down or ejected, so all of them are tried; 2 requests wait for an endpoint
ADDRESS           POD    WEIGHT  STATE                                         IN FLIGHT  LATENCY  FAILURES  REQUESTS  ERRORS  LAST ERROR
10.0.0.1:80       web-1  1       up                                            -          2.004s   0         5.2%  100.0%  -
10.0.0.2:80       -      100     ejected for 4.2s (3 so far)                   12         -        5         -  -  -
10.0.0.3:80       -      1       draining                                      0          <1ms     0         -  -  -
[2001:db8::1]:80  -      1       draining, down, ejected for 10m0s (1 so far), slow start at 25%  0  -  -  -  -  -
a/b/80: round_robin, 0 endpoints, revision 0
`
	// Whitespace is collapsed, so that the widths of the columns do not matter.
	collapse := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	if d := cmp.Diff(collapse(want), collapse(out.String())); d != "" {
		t.Errorf("(-want +got):\n%s\n%s", d, out.String())
	}
}
