package explain

import (
	"context"
	"errors"
	"net/netip"
	"testing"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/ops/services"
)

func TestControlPlaneIsExplainedWithoutClusterOrProxy(t *testing.T) {
	node := netip.MustParseAddrPort("192.0.2.21:6443")
	up, down := []vipclient.ControlPlaneEndpoint{{Address: node}}, []vipclient.ControlPlaneEndpoint{{Address: node, Down: true}}
	for state, c := range map[services.State]struct {
		status vipclient.Status
		err    error
		want   Reason
	}{
		services.Serving:  {status: vipclient.Status{ControlPlane: up}},
		services.Refusing: {status: vipclient.Status{ControlPlane: down}, want: NoEndpoints},
		services.Blocked:  {vipclient.Status{ControlPlane: up, Services: &vipclient.Services{Firewalled: []string{"ufw"}}}, nil, NotForwarded},
		services.Failed:   {err: errors.New("no VIP process"), want: NotForwarded},
	} {
		plane := services.ControlPlane{
			ControlPlane: config.ControlPlane{Address: "192.0.2.9/24", Nodes: []string{"192.0.2.21"}, Port: 6443, ExtraPorts: []int{9345}},
			FetchStatus:  func(context.Context) (vipclient.Status, error) { return c.status, c.err },
		}
		for _, url := range []string{"tcp://192.0.2.9:6443", "https://192.0.2.9:6443/readyz"} {
			got, err := Explain(t.Context(), Query{URL: url}, nil, DaemonState{ControlPlane: plane})
			if err != nil || got.Stream == nil || got.Stream.State != state || got.Reason != c.want || len(got.Upstream.Peers) != 1 {
				t.Errorf("%s, %s: got %+v and %v", url, state, got, err)
			}
		}
	}
}
