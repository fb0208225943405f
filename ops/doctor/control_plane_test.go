package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/api/vipclient"
)

func TestControlPlaneWithoutAPIServerIsOnlyAWarning(t *testing.T) {
	failures := attempts{
		{Target: vipclient.Target{Address: netip.MustParseAddrPort("192.0.2.9:6443")}, From: "edge2"},
		{Target: vipclient.Target{Address: netip.MustParseAddrPort("192.0.2.40:5432")}, From: "edge2"},
	}
	for down, want := range map[bool]Verdict{true: Warn, false: Fail} {
		r := &checker{}
		r.Config.VIP.ControlPlane.Address = "192.0.2.9"
		servers := []vipclient.ControlPlaneEndpoint{{Address: netip.MustParseAddrPort("192.0.2.21:6443"), Down: down}}
		if others := r.reportControlPlaneFailures(failures, servers); len(others) != 1 || others[0] != failures[1] {
			t.Errorf("the failures of Services are %v", others)
		}
		if len(r.lines) != 1 || r.lines[0].Verdict != want || !strings.Contains(r.lines[0].Message, "control plane's VIP") {
			t.Errorf("with down=%t: got %v, want one line with %v", down, r.lines, want)
		}
	}
}

func TestPartnerOfAControlPlaneWithoutAPIServerOnlyWarns(t *testing.T) {
	r := &checker{}
	r.Config.RuntimeDir = t.TempDir()
	r.Config.VIP.ControlPlane.Address = "192.0.2.9"
	vip := vipclient.Target{Address: netip.MustParseAddrPort("192.0.2.9:6443"), Use: vipclient.InKernel, Host: "edge1"}
	r.reportOutbound(t.Context(), attempts{{Target: vip, From: "edge2", Outcome: vipclient.Refused}})
	expectFindings(t, r, "warn no API server is up")
}
