package compose

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// ingresses maps the name of each Ingress to its annotations, without their prefix.
func snapshotWithOneService(serviceAnnotations map[string]string, ingresses map[string]map[string]string) *snapshot.Snapshot {
	class := "us"
	s := &snapshot.Snapshot{
		IngressClasses: []*snapshot.IngressClass{{Name: class, Controller: "us"}},
		Services: []*snapshot.Service{{
			Namespace: "n", Name: "s", Type: snapshot.ServiceClusterIP,
			Ports: []snapshot.ServicePort{{Number: 80, Protocol: "TCP"}}, Annotations: serviceAnnotations,
		}},
	}
	for name, values := range ingresses {
		prefix := networkingv1.PathTypePrefix
		in := &snapshot.Ingress{Namespace: "n", Name: name, Annotations: map[string]string{}}
		in.Spec.IngressClassName = &class
		in.Spec.Rules = []networkingv1.IngressRule{{Host: "h.example"}}
		in.Spec.Rules[0].HTTP = &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{
			Path: "/" + name, PathType: &prefix, Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
				Name: "s", Port: networkingv1.ServiceBackendPort{Number: 80},
			}},
		}}}
		for k, v := range values {
			in.Annotations["nginx.ingress.kubernetes.io/"+k] = v
		}
		s.Ingresses = append(s.Ingresses, in)
	}
	return s
}

func routeAndUpstream(t *testing.T, m *model.Model, name string) (*model.Route, *model.Upstream) {
	t.Helper()
	for _, route := range m.Hosts[0].Routes {
		if route.Source.Name != name || len(route.Backends) == 0 {
			continue
		}
		for candidate := range m.Upstreams.All() {
			if candidate.ID == route.Backends[0].Upstream {
				return route, candidate
			}
		}
	}
	t.Fatalf("Ingress %s has no route with an upstream", name)
	return nil, nil
}

func TestConfiguredDefaultsApplyUnlessOverridden(t *testing.T) {
	options := Options{
		Sources: ourIngresses(),
		Defaults: Defaults{
			Algorithm: model.EWMA, RetryBudget: model.RetryBudget{Percent: 5}, Ejection: model.Ejection{Failures: 9, Base: time.Minute},
			Timeouts: model.Timeouts{Read: time.Hour}, Retry: model.Retry{Tries: 7, Total: time.Second},
		},
		Settings: model.Settings{DefaultProfile: model.Profile{RetryOn: model.RetryError, RetryNonIdempotent: true}},
	}
	serviceAnnotations := map[string]string{"headgate.io/eject-max-time": "30s"}
	objects := snapshotWithOneService(serviceAnnotations, map[string]map[string]string{
		"usual": nil,
		"own": {
			"load-balance": "round_robin", "proxy-next-upstream": "timeout", "proxy-next-upstream-timeout": "0", "proxy-connect-timeout": "1",
		},
	})
	m := New(options).Build(objects, testNow).Model

	route, gotUpstream := routeAndUpstream(t, m, "usual")
	wantUpstream := model.Upstream{
		ID: "n/s/80", Algorithm: model.EWMA, Budget: options.Defaults.RetryBudget, Peers: []model.Peer{},
		// The Service's annotation sets Max to 30 s, which also caps the configured Base of one minute.
		Ejection: model.Ejection{Failures: 9, Base: 30 * time.Second, Max: 30 * time.Second},
	}
	if diff := cmp.Diff(wantUpstream, *gotUpstream); diff != "" {
		t.Errorf("upstream (-want +got):\n%s", diff)
	}
	// The connect and send timeouts are the built-in defaults.
	want := model.Route{
		Timeouts: model.Timeouts{Connect: 5 * time.Second, Send: time.Minute, Read: time.Hour},
		Retry:    model.Retry{Tries: 7, Total: time.Second, NonIdempotent: true}, Profile: m.Settings.DefaultProfile,
	}
	if route.Timeouts != want.Timeouts || route.Retry != want.Retry || route.Profile != want.Profile {
		t.Errorf("route %+v, want %+v", route, want)
	}

	route, gotUpstream = routeAndUpstream(t, m, "own")
	// An Ingress with its own balancing settings gets a separate upstream, whose name has a suffix after "#".
	if gotUpstream.Algorithm != model.RoundRobin || !strings.HasPrefix(string(gotUpstream.ID), "n/s/80#") {
		t.Errorf("upstream %+v, want a separate one with round robin", gotUpstream)
	}
	if route.Timeouts.Connect != time.Second {
		t.Errorf("connect timeout %s, want 1s", route.Timeouts.Connect)
	}
	if route.Retry != (model.Retry{Tries: 7}) {
		t.Errorf("retry settings %+v, want only the configured 7 tries", route.Retry)
	}
	if route.Profile.RetryOn != model.RetryTimeout || route.Profile.RetryNonIdempotent {
		t.Errorf("profile %+v, want retries only for idempotent requests that time out", route.Profile)
	}
}

// If a Service annotation sets one of the two and contradicts the configured value of the other, the annotation wins.
func TestEjectTimes(t *testing.T) {
	const configuredBase, configuredMax = 5 * time.Second, 300 * time.Second
	for name, c := range map[string]struct {
		service   map[string]string
		base, max time.Duration
	}{
		"no annotations":                {nil, configuredBase, configuredMax},
		"Max below the configured Base": {map[string]string{"headgate.io/eject-max-time": "2s"}, 2 * time.Second, 2 * time.Second},
		"Base above the configured Max": {map[string]string{"headgate.io/eject-time": "10m"}, 10 * time.Minute, 10 * time.Minute},
		"both": {
			map[string]string{"headgate.io/eject-time": "1s", "headgate.io/eject-max-time": "1s"}, time.Second, time.Second,
		},
	} {
		options := Options{Sources: ourIngresses(), Defaults: Defaults{Ejection: model.Ejection{Base: configuredBase, Max: configuredMax}}}
		objects := snapshotWithOneService(c.service, map[string]map[string]string{"one": nil})
		m := New(options).Build(objects, testNow).Model
		_, gotUpstream := routeAndUpstream(t, m, "one")
		if gotUpstream.Ejection.Base != c.base || gotUpstream.Ejection.Max != c.max {
			t.Errorf("%s: %s, at most %s; want %s, at most %s", name, gotUpstream.Ejection.Base, gotUpstream.Ejection.Max, c.base, c.max)
		}
	}
}

// The proxy stores the state of endpoints under the name of their upstream. The name must therefore stay the same when the balancing
// settings of the Service or the defaults change. Ingresses with equal balancing settings, here "one" and "two", share an upstream.
func TestUpstreamKeepsItsName(t *testing.T) {
	ingresses := map[string]map[string]string{
		"usual": nil, "one": {"affinity": "cookie"}, "two": {"affinity": "cookie", "proxy-read-timeout": "9"},
		"three": {"affinity": "cookie", "session-cookie-name": "x"},
	}
	buildUpstreamIDs := func(service map[string]string, d Defaults) []model.UpstreamID {
		m := New(Options{Sources: ourIngresses(), Defaults: d}).Build(snapshotWithOneService(service, ingresses), testNow).Model
		var ids []model.UpstreamID
		for _, name := range []string{"usual", "one", "two", "three"} {
			_, gotUpstream := routeAndUpstream(t, m, name)
			ids = append(ids, gotUpstream.ID)
		}
		return ids
	}
	first := buildUpstreamIDs(nil, Defaults{})
	usual, one, two, three := first[0], first[1], first[2], first[3]
	if usual != "n/s/80" {
		t.Errorf("the upstream without annotations is named %q, want n/s/80", usual)
	}
	if one != two {
		t.Errorf("equal balancing settings got the different upstreams %q and %q", one, two)
	}
	if one == three || one == usual {
		t.Errorf("different balancing settings share an upstream: %q", first)
	}
	for _, other := range [][]model.UpstreamID{
		buildUpstreamIDs(map[string]string{"headgate.io/load-balance": "p2c"}, Defaults{}),
		buildUpstreamIDs(nil, Defaults{Algorithm: model.Random}),
	} {
		if !slices.Equal(first, other) {
			t.Errorf("names %q, and %q after a change of the Service or the defaults", first, other)
		}
	}
}

// A snapshot keeps only the Service annotations that begin with snapshot.ServicePrefix. The annotation parser must use the same prefix.
func TestServicePrefix(t *testing.T) {
	if snapshot.ServicePrefix != annotations.ServicePrefix+"/" {
		t.Errorf("sources keep %q, annotations are read under %q", snapshot.ServicePrefix, annotations.ServicePrefix+"/")
	}
}

// The name of an upstream is derived from the JSON form of its balancing policy. If JSON omitted a field, two different policies could
// share an upstream.
func TestBalancingJSONIncludesEveryField(t *testing.T) {
	on := true
	full := claim.Balancing{
		Algorithm: "x", Hash: []model.HashPart{{}}, HashSubset: true, HashSubsetSize: 1, Affinity: true, Cookie: model.Cookie{Name: "x"},
		ServiceUpstream: &on, Limits: model.Limits{Queue: 1}, Eject: &on, EjectFailures: 1, EjectStatuses: []uint16{500}, EjectTime: 1,
		EjectMaxTime: 1, RetryBudget: model.RetryBudget{Percent: 1},
		UpstreamOptions: model.UpstreamOptions{SlowStart: 1}, Check: &model.HealthCheck{},
	}
	text, err := json.Marshal(full)
	if err != nil {
		t.Fatal(err)
	}
	var fields map[string]any
	if err := json.Unmarshal(text, &fields); err != nil {
		t.Fatal(err)
	}
	if got, want := len(fields), 16; got != want {
		t.Errorf("%d fields in %s, want %d: a new field needs a value here", got, text, want)
	}
}
