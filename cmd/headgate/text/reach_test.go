package text_test

import (
	"encoding/json"
	"strings"
	"testing"

	"headgate/cmd/headgate/text"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/ops/backends"
)

// When the report is limited to the Service shop/web, the output must leave out shop/web2 and the node n3, which only shop/web2 uses.
func TestReachOfOneService(t *testing.T) {
	const reportJSON = `{"mode": "auto", "nodes": [
		{"node": "n1", "family": "IPv4", "way": "route", "state": "up", "why": "pods answer",
		 "routes": [{"route": {"to": "10.244.1.0/24", "via": "10.0.0.11", "interface": "eth0", "source": "10.0.0.2"}}],
		 "probes": [{"target": "10.244.1.2:80", "outcome": "connected"}]},
		{"node": "n2", "family": "IPv4", "way": "default", "state": "down", "why": "pods do not answer"}, {"node": "n3"}],
	"services": [{"upstream": "shop/web/80", "mode": "auto", "unreached": ["n2"], "peers": [
		{"address": "10.244.1.2:80", "node": "n1", "way": "route", "state": "up"}, {"address": "10.9.0.1:80", "way": "direct", "state": "up"}]},
		{"upstream": "shop/web2/80", "peers": [{"node": "n3"}]}]}`
	const want = `mode: auto

NODE  FAMILY  METHOD   STATE  WHY
n1    IPv4    route    up     pods answer
                              route: 10.244.1.0/24 via 10.0.0.11 dev eth0 src 10.0.0.2
                              probes: 10.244.1.2:80 connected
n2    IPv4    default  down   pods do not answer

SERVICE      MODE  ENDPOINT       NODE  METHOD  STATE
shop/web/80  auto  10.244.1.2:80  n1    route   node reachable
shop/web/80  auto  10.9.0.1:80    -     direct  not probed
shop/web/80  auto  -              n2    none    its pods are left out
`
	var r reach.Report
	if err := json.Unmarshal([]byte(reportJSON), &r); err != nil {
		t.Fatal(err)
	}
	var got strings.Builder
	if err := text.Reach(&got, r.FilterByName("shop/web")); err != nil || got.String() != want {
		t.Errorf("error: %v; output:\n%s", err, &got)
	}
}

func TestMissingEndpointsHaveAStatusCodeOnlyForHTTP(t *testing.T) {
	for upstream, want := range map[model.UpstreamID]string{
		"shop/web/80": "no endpoints: 503\n", "shop/web/80#1f3a": "no endpoints: 503\n",
		"shop/web/80#udp6": "no endpoints\n", "shop/web/80#tcp": "no endpoints\n",
	} {
		var got strings.Builder
		err := text.Reach(&got, reach.Report{Services: []reach.ServiceReport{{Upstream: upstream}}})
		if err != nil || !strings.HasSuffix(got.String(), want) {
			t.Errorf("%s: got %q, %v, want the state %q", upstream, got.String(), err, want)
		}
		got.Reset()
		err = text.Upstreams(&got, backends.List{Upstreams: []backends.Upstream{{Upstream: string(upstream)}}})
		if err != nil || !strings.HasSuffix(got.String(), want) {
			t.Errorf("%s: got %q, %v, want the note %q", upstream, got.String(), err, want)
		}
	}
}
