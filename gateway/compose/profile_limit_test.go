package compose

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func annotatedIngress(namespace, name string, year int, annotations ...string) *snapshot.Ingress {
	class := "us"
	prefix := networkingv1.PathTypePrefix
	in := &snapshot.Ingress{
		Namespace: namespace, Name: name, Created: time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC),
		Annotations: map[string]string{},
	}
	for i := 0; i < len(annotations); i += 2 {
		in.Annotations["nginx.ingress.kubernetes.io/"+annotations[i]] = annotations[i+1]
	}
	in.Spec.IngressClassName = &class
	in.Spec.Rules = []networkingv1.IngressRule{{Host: name + ".example"}}
	in.Spec.Rules[0].HTTP = &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{
		Path: "/", PathType: &prefix, Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
			Name: "s", Port: networkingv1.ServiceBackendPort{Number: 80},
		}},
	}}}
	return in
}

func snapshotWithIngresses(ingresses ...*snapshot.Ingress) *snapshot.Snapshot {
	s := &snapshot.Snapshot{IngressClasses: []*snapshot.IngressClass{{Name: "us", Controller: "us"}}}
	for _, namespace := range []string{"m", "n"} {
		s.Services = append(s.Services, &snapshot.Service{
			Namespace: namespace, Name: "s", Type: snapshot.ServiceClusterIP,
			Ports: []snapshot.ServicePort{{Number: 80, Protocol: "TCP"}},
		})
	}
	s.Ingresses = ingresses
	slices.SortFunc(s.Ingresses, func(a, b *snapshot.Ingress) int { return a.Compare(b.Key) })
	return s
}

func servedAndRejected(r *Result) (served, rejected string) {
	var servedNames, rejectedNames []string
	for _, h := range r.Model.Hosts {
		for _, route := range h.Routes {
			if len(route.Backends) > 0 {
				servedNames = append(servedNames, route.Source.Name)
			}
		}
	}
	for _, found := range r.Problems {
		if found.Reason == problem.TooManySettings && strings.Contains(found.Message, "of namespace "+found.Object.Namespace+" ") {
			rejectedNames = append(rejectedNames, found.Object.Name)
		}
	}
	return strings.Join(servedNames, " "), strings.Join(rejectedNames, " ")
}

// A namespace may have two profiles here. Its oldest Ingresses get them, other namespaces are not affected, and a rejected Ingress is
// served once a profile becomes free.
func TestProfilesOfANamespaceAreLimited(t *testing.T) {
	const size = "proxy-buffer-size"
	a := annotatedIngress("n", "a", 2020, size, "64k")
	b := annotatedIngress("n", "b", 2021, size, "96k")
	c := annotatedIngress("n", "c", 2022, size, "128k")
	dSameAsA := annotatedIngress("n", "d", 2023, size, "64k")
	eOtherNamespace := annotatedIngress("m", "e", 2023, size, "128k")
	// f does not count towards the limit, because all namespaces share the profile for a common body size.
	fBodySizeOnly := annotatedIngress("n", "f", 2023, "proxy-body-size", "8m")
	// g does not count either: a timeout is not part of a profile, and a buffer size of 16k is raised to the default of 32k.
	gDefaultProfile := annotatedIngress("n", "g", 2023, "proxy-read-timeout", "9", size, "16k")
	zOldest := annotatedIngress("n", "z", 2010, size, "256k")
	builder := New(Options{Sources: ourIngresses(), DefaultMaxBodyBytes: 1 << 20})
	builder.state.MaxProfilesPerNamespace = 2
	for _, step := range []struct {
		name             string
		ingresses        []*snapshot.Ingress
		served, rejected string
	}{
		{"at the limit", []*snapshot.Ingress{a, b, dSameAsA, eOtherNamespace, fBodySizeOnly, gDefaultProfile}, "a b d e f g", ""},
		{"one more", []*snapshot.Ingress{a, b, c, dSameAsA, eOtherNamespace, fBodySizeOnly, gDefaultProfile}, "a b d e f g", "c"},
		{"an older one comes", []*snapshot.Ingress{a, b, c, dSameAsA, zOldest, eOtherNamespace}, "a d e z", "b c"},
		{"it has gone", []*snapshot.Ingress{a, b, c, dSameAsA, eOtherNamespace}, "a b d e", "c"},
		{"there is room", []*snapshot.Ingress{b, c, eOtherNamespace}, "b c e", ""},
	} {
		r := builder.Build(snapshotWithIngresses(step.ingresses...), testNow)
		if served, rejected := servedAndRejected(r); served != step.served || rejected != step.rejected {
			t.Errorf("%s: served %q and rejected %q, want %q and %q", step.name, served, rejected, step.served, step.rejected)
		}
	}
}

// If all namespaces together exceed the total limit, the namespace m, which needs only one profile, must keep it.
func TestTotalProfileLimitIsSharedFairly(t *testing.T) {
	builder := New(Options{Sources: ourIngresses()})
	builder.state.MaxTotalProfiles = 4
	all := []*snapshot.Ingress{annotatedIngress("m", "shop", 2026, "proxy-buffer-size", "64k")}
	for i := range 5 {
		all = append(all, annotatedIngress("n", fmt.Sprint("i", i), 2001+i, "proxy-buffer-size", fmt.Sprintf("%dk", 96+i)))
	}
	r := builder.Build(snapshotWithIngresses(all...), testNow)
	if served, rejected := servedAndRejected(r); served != "i0 i1 i2 shop" || rejected != "i3 i4" {
		t.Errorf("served %q, rejected %q; want shop and the three oldest others to be served", served, rejected)
	}
	r = builder.Build(snapshotWithIngresses(all[1:]...), testNow)
	if served, rejected := servedAndRejected(r); served != "i0 i1 i2 i3" || rejected != "i4" {
		t.Errorf("without shop: served %q, rejected %q; want the four oldest to be served", served, rejected)
	}
}

// An identity is a set of TLS settings for a backend, including the backend's server name. Each identity needs its own profile, so one
// Ingress with five Services needs five. The limit here is three, and the other two identities must be left out of the model.
func TestIdentitiesOfANamespaceAreLimited(t *testing.T) {
	in := annotatedIngress("n", "a", 2020, "backend-protocol", "HTTPS", "proxy-ssl-secret", "peers", "proxy-ssl-server-name", "on")
	s := snapshotWithIngresses(in)
	for i := range 4 {
		name := fmt.Sprintf("s%d", i)
		service := *s.Services[1]
		service.Name = name
		s.Services = append(s.Services, &service)
		path := in.Spec.Rules[0].HTTP.Paths[0]
		path.Path = "/" + name
		path.Backend.Service = &networkingv1.IngressServiceBackend{Name: name, Port: networkingv1.ServiceBackendPort{Number: 80}}
		in.Spec.Rules[0].HTTP.Paths = append(in.Spec.Rules[0].HTTP.Paths, path)
	}
	secret := *testCertificates()[0]
	secret.Key = snapshot.Key{Namespace: "n", Name: "peers"}
	s.Secrets = []*snapshot.Secret{&secret}
	builder := New(Options{Sources: ourIngresses()})
	builder.state.MaxProfilesPerNamespace = 3
	r := builder.Build(s, testNow)
	served, rejected := servedAndRejected(r)
	if len(strings.Fields(served)) != 3 || len(strings.Fields(rejected)) != 2 {
		t.Errorf("served %q, rejected %q, want three served and two rejected paths; problems %v", served, rejected, r.Problems)
	}
	if len(r.Model.Identities) != 3 || len(r.Model.Profiles) != 3 {
		t.Errorf("%d identities and %d profiles, want three of each", len(r.Model.Identities), len(r.Model.Profiles))
	}
}

// Thousands of different settings must not make builds slow. The number of allocations must grow linearly with the Ingresses, and
// changing one Ingress must cost a small fraction of a full build.
func TestManyProfilesCostLittle(t *testing.T) {
	var all []*snapshot.Ingress
	for i := range 3000 {
		// Combine 900 buffer sizes with several buffer counts, so that every Ingress has its own profile.
		size := fmt.Sprintf("%dk", 33+i%900)
		count := fmt.Sprint(2 + i/900)
		all = append(all, annotatedIngress("n", fmt.Sprintf("i%04d", i), 2020+i%3, "proxy-buffer-size", size, "proxy-buffers-number", count))
	}
	good := annotatedIngress("m", "good", 2026, "proxy-buffering", "on")
	builder := New(Options{Sources: ourIngresses()})
	r := builder.Build(snapshotWithIngresses(append(all, good)...), testNow)
	served, rejected := servedAndRejected(r)
	// The namespace n gets core.MaxProfiles Ingresses served, which is the limit for one namespace. The Ingress of m adds one.
	if got, want := len(strings.Fields(served)), core.MaxProfiles+1; got != want {
		t.Errorf("%d Ingresses are served, want %d", got, want)
	}
	if got, want := len(strings.Fields(rejected)), len(all)-core.MaxProfiles; got != want {
		t.Errorf("%d Ingresses are rejected, want %d", got, want)
	}
	if !strings.Contains(served, "good") {
		t.Error("the Ingress of the other namespace is not served")
	}
	if n := len(r.Model.Profiles); n != core.MaxProfiles+1 {
		t.Errorf("the model has %d profiles, want one for each served Ingress", n)
	}
	if slices.Contains(r.Model.Profiles, model.Profile{}) {
		t.Error("the model lists the default profile, which is the zero value")
	}

	countAllocations := func(ingresses []*snapshot.Ingress) (fullBuild, change float64) {
		edited := annotatedIngress("m", "good", 2026)
		current := snapshotWithIngresses(append(slices.Clone(ingresses), good)...)
		other := snapshotWithIngresses(append(slices.Clone(ingresses), edited)...)
		// The builder detects changes by comparing pointers, so both snapshots must share their unchanged objects.
		other.Services = current.Services
		other.IngressClasses = current.IngressClasses
		fullBuild = testing.AllocsPerRun(1, func() { New(builder.state.Options).Build(current, testNow) })
		incremental := New(builder.state.Options)
		incremental.Build(current, testNow)
		change = testing.AllocsPerRun(4, func() {
			current, other = other, current
			incremental.Build(current, testNow)
		})
		return fullBuild, change
	}
	allocationsFor600, _ := countAllocations(all[:600])
	allocationsFor2400, change := countAllocations(all[:2400])
	// Four times as many Ingresses may cost four times as much, plus a margin of 25%.
	if limit := 4 * 1.25 * allocationsFor600; allocationsFor2400 > limit {
		t.Errorf("%.0f allocations for 2400 profiles, %.0f for 600: want at most %.0f", allocationsFor2400, allocationsFor600, limit)
	}
	if limit := allocationsFor2400 / 20; change > limit {
		t.Errorf("%.0f allocations for one change, want at most %.0f", change, limit)
	}
}
