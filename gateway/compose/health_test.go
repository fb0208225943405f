package compose

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

func snapshotWithHealthCheck() *snapshot.Snapshot {
	class := "c"
	kind := networkingv1.PathTypePrefix
	backend := networkingv1.IngressBackend{
		Service: &networkingv1.IngressServiceBackend{Name: "s", Port: networkingv1.ServiceBackendPort{Number: 80}},
	}
	return &snapshot.Snapshot{
		IngressClasses: []*snapshot.IngressClass{{Name: "c", Controller: "us"}},
		Ingresses: []*snapshot.Ingress{{
			Namespace: "n", Name: "i",
			Spec: networkingv1.IngressSpec{IngressClassName: &class, Rules: []networkingv1.IngressRule{{
				Host: "a.example", IngressRuleValue: networkingv1.IngressRuleValue{HTTP: &networkingv1.HTTPIngressRuleValue{
					Paths: []networkingv1.HTTPIngressPath{{Path: "/", PathType: &kind, Backend: backend}},
				}},
			}}},
		}},
		Services: []*snapshot.Service{{
			Namespace: "n", Name: "s", Type: snapshot.ServiceClusterIP,
			Ports:       []snapshot.ServicePort{{Number: 80, Protocol: "TCP"}},
			Annotations: map[string]string{"headgate.io/health-check": "tcp"},
		}},
		EndpointSlices: sorted.Of(&snapshot.EndpointSlice{
			Namespace: "n", Name: "s-1",
			Service: snapshot.Key{Namespace: "n", Name: "s"},
			Ports:   []snapshot.EndpointPort{{Number: 8080, Protocol: "TCP"}},
			Endpoints: []snapshot.Endpoint{
				{Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Ready: true, Serving: true},
				{Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.2")}, Ready: true, Serving: true},
				{Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.3")}, Serving: true, Terminating: true},
			},
		}),
	}
}

func TestHealthCheckResultsMarkEndpointsDown(t *testing.T) {
	b := New(Options{Sources: ourIngresses()})
	s := snapshotWithHealthCheck()
	first := b.Build(s, testNow)
	if first.HealthChecks.Len() != 1 {
		t.Fatalf("health checks %+v, want one", first.HealthChecks.Slice())
	}
	target := first.HealthChecks.Slice()[0]
	if len(target.Peers) != 3 || target.Check.Protocol != model.ProtocolTCP {
		t.Fatalf("health check %+v, want a TCP check of all three pods", target)
	}
	id := string(target.Upstream)
	for _, c := range []struct {
		name        string
		verdicts    []snapshot.Verdict
		wantDown    string
		wantWarning bool
	}{
		{"one endpoint is down", downVerdicts(id, "10.0.0.2"), "10.0.0.2:8080", false},
		{"the endpoint has recovered", []snapshot.Verdict{{Upstream: id, Address: netip.MustParseAddrPort("10.0.0.2:8080")}}, "", false},
		{"the terminating endpoint is down", downVerdicts(id, "10.0.0.3"), "10.0.0.3:8080", false},
		{"all ready endpoints are down", downVerdicts(id, "10.0.0.2", "10.0.0.1"), "10.0.0.1:8080 10.0.0.2:8080", true},
		{"unknown endpoint and other upstream", append(downVerdicts(id, "10.0.0.9"), downVerdicts("n/t/80", "10.0.0.1")...), "", false},
		{"no verdicts", nil, "", false},
	} {
		before := b.Build(s, testNow).Model.Upstreams.Slice()[0] // Each case starts from a build without verdicts.
		next := *s
		next.HealthCheckResults = c.verdicts
		result := b.Build(&next, testNow)
		u := result.Model.Upstreams.Slice()[0]
		var down []string
		for _, p := range u.Peers {
			if p.Down {
				down = append(down, p.Address.String())
			}
		}
		if got := strings.Join(down, " "); got != c.wantDown {
			t.Errorf("%s: down %q, want %q", c.name, got, c.wantDown)
		}
		warned := slices.ContainsFunc(result.Problems, func(p problem.Problem) bool {
			isAboutService := p.Object.Kind == "Service" && p.Object.Name == "s"
			return isAboutService && p.Reason == problem.AllPeersDown && p.Warning
		})
		if warned != c.wantWarning {
			t.Errorf("%s: want the warning AllPeersDown exactly if all ready endpoints are down, got %+v", c.name, result.Problems)
		}
		if c.wantDown == "" && u != before {
			t.Errorf("%s: the unchanged upstream was rebuilt", c.name)
		}
	}
	// After the health check is removed, old verdicts must be ignored.
	unchecked := *s
	plain := *s.Services[0]
	plain.Annotations = nil
	unchecked.Services = []*snapshot.Service{&plain}
	unchecked.HealthCheckResults = downVerdicts(id, "10.0.0.1")
	result := b.Build(&unchecked, testNow)
	if result.HealthChecks.Len() != 0 {
		t.Errorf("health checks %+v, want none", result.HealthChecks.Slice())
	}
	endpoints := result.Model.Upstreams.Slice()[0].Peers
	if slices.ContainsFunc(endpoints, func(p model.Peer) bool { return p.Down }) {
		t.Errorf("an endpoint is still down after its health check was removed: %+v", endpoints)
	}
}

func downVerdicts(upstream string, addresses ...string) []snapshot.Verdict {
	var list []snapshot.Verdict
	for _, a := range addresses {
		list = append(list, snapshot.Verdict{Upstream: upstream, Address: netip.AddrPortFrom(netip.MustParseAddr(a), 8080), Down: true})
	}
	return list
}
