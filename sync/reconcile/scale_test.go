package reconcile

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"math"
	"math/big"
	"net/netip"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
	"headgate/sync/nginx/luapush"
	"headgate/test/kit/testcert"
)

// This file measures the reconcile loop with a large cluster, called a site.

// These constants describe the cluster size to which the performance budgets in docs/performance.md apply.
const (
	scaleIngresses           = 10_000
	scalePaths               = 5 // per Ingress
	scaleIngressesPerService = 2
	scaleEndpointsPerService = 10
)

// discardingControl acknowledges each update (push) for nginx without storing it, so that the benchmarks measure only the daemon.
type discardingControl struct{ fakeControlClient }

func (c discardingControl) Push(_ context.Context, p luapush.Push) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dict.revision, c.pusher = p.Revision, c.name
	return p.Revision, nil
}

// BenchmarkOneIngress measures applying one changed Ingress out of 10,000, with the real builder, encoder, plan and state log.
// The budget is 20 ms of CPU, which must also cover reading the change from the cluster. cpu-ms/op includes garbage collection.
// live-MiB is the heap size after a collection.
func BenchmarkOneIngress(b *testing.B) {
	ctx := b.Context()
	env, loop := serveSite(b, bigSite(b, scaleIngresses))
	pushesBefore := loop.nextStatus.Pushes
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	b.ReportAllocs()
	cpuBefore := processCPU(b)
	changes := 0
	for ; b.Loop(); changes++ {
		next := *env.source.snap
		next.Ingresses = slices.Clone(next.Ingresses)
		i := changes * 7919 % scaleIngresses // a prime stride spreads the changes over the list
		next.Ingresses[i] = numberedIngress(i, fmt.Sprintf("/turn-%d", changes))
		env.source.snap = &next
		if err := loop.runPass(ctx, time.Now()); err != nil {
			b.Fatal(err)
		}
	}
	cpuMilliseconds := float64((processCPU(b) - cpuBefore).Microseconds()) / 1000
	b.ReportMetric(cpuMilliseconds/float64(changes), "cpu-ms/op")
	b.ReportMetric(float64(memory.HeapAlloc)/(1<<20), "live-MiB")
	if got := loop.nextStatus.Pushes - pushesBefore; got != uint64(changes) {
		b.Fatalf("%d pushes for %d changes", got, changes)
	}
}

// BenchmarkFullBuild builds 50,000 routes from scratch (budget: 700 ms).
func BenchmarkFullBuild(b *testing.B) {
	site := bigSite(b, scaleIngresses)
	b.ReportAllocs()
	before := processCPU(b)
	for b.Loop() {
		compose.New(bigOptions()).Build(site, time.Now())
	}
	b.ReportMetric(float64((processCPU(b)-before).Milliseconds())/float64(b.N), "cpu-ms/op")
}

// Pods change all day, and every edge host processes each change. Most of that cost is garbage collection, so the test counts allocations.
func TestAChangedEndpointAllocatesNoMoreInALargerSite(t *testing.T) {
	const (
		smallSite = 400 // Ingresses
		largeSite = 2400
		// A larger site allocates slightly more, because its sorted collections (internal/sorted) are deeper trees. Also, the race detector drops
		// objects from sync.Pool at random. The tolerances cover both, but still catch a copy of a list with one pointer per Service: the large
		// site has 1,000 more Services, so that copy would add 8,000 bytes.
		toleranceBytes   = 4000
		toleranceObjects = 50
	)
	small := allocatedForOneEndpoint(t, smallSite)
	large := allocatedForOneEndpoint(t, largeSite)
	t.Logf("small site: %+v, large site: %+v", small, large)
	if large.objects > small.objects+toleranceObjects {
		t.Errorf("the number of allocations grows with the site, from %d to %d", small.objects, large.objects)
	}
	if limit := small.bytes + toleranceBytes; large.bytes > limit {
		t.Errorf("the large site allocates %d bytes, want at most %d", large.bytes, limit)
	}
}

// BenchmarkOneEndpoint measures applying one changed endpoint, in a small and a large site. It should report the same cost for both.
func BenchmarkOneEndpoint(b *testing.B) {
	for _, ingresses := range []int{scaleIngresses / 50, scaleIngresses} {
		b.Run(fmt.Sprint(ingresses*scalePaths, "-routes"), func(b *testing.B) {
			env, loop := serveSite(b, withFeatures(bigSite(b, ingresses)))
			b.ReportAllocs()
			for n := 0; b.Loop(); n++ {
				env.toggleEndpoint(n % (ingresses / scaleIngressesPerService))
				if err := loop.runPass(b.Context(), time.Now()); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func (e *loopTestEnv) toggleEndpoint(service int) {
	next := *e.source.snap
	key := numberedKey("s", service)
	key.Name += "-1" // the name of the Service's EndpointSlice
	changed := *next.EndpointSlices.Find(key.SortKey())
	changed.Endpoints = slices.Clone(changed.Endpoints)
	first := &changed.Endpoints[0]
	first.Ready = !first.Ready
	first.Serving = first.Ready
	next.EndpointSlices = next.EndpointSlices.With(&changed)
	e.source.snap = &next
}

// withFeatures adds health checks, password Secrets and warnings to a site. The loop keeps lists of those too, and these lists then grow
// with the size of the site.
func withFeatures(site *snapshot.Snapshot) *snapshot.Snapshot {
	const prefix = "nginx.ingress.kubernetes.io/"
	for _, service := range site.Services {
		service.Annotations = map[string]string{"headgate.io/health-check": "tcp"}
	}
	for i, in := range site.Ingresses {
		switch i % 10 {
		case 0: // causes a warning
			in.Annotations[prefix+"no-such-annotation"] = "true"
		case 1:
			key := numberedKey("users", i)
			in.Annotations[prefix+"auth-type"] = "basic"
			in.Annotations[prefix+"auth-secret"] = key.Name
			users := snapshot.SecretData{"auth": []byte(key.Name + ":{PLAIN}example")}
			site.Secrets = append(site.Secrets, &snapshot.Secret{Key: key, Type: "Opaque", Data: users})
		}
	}
	return site
}

type allocated struct{ objects, bytes uint64 }

// allocatedForOneEndpoint returns what one pass allocates for a changed endpoint. It takes the minimum of 20 passes, because the runtime's
// counters include the allocations of all other goroutines.
func allocatedForOneEndpoint(t *testing.T, ingresses int) allocated {
	t.Helper()
	env, loop := serveSite(t, withFeatures(bigSite(t, ingresses)))
	least := allocated{objects: math.MaxUint64, bytes: math.MaxUint64}
	for i := range 20 {
		env.toggleEndpoint(i)
		pushes := loop.nextStatus.Pushes
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := loop.runPass(t.Context(), time.Now())
		runtime.ReadMemStats(&after)
		if err != nil || loop.nextStatus.Pushes != pushes+1 {
			t.Fatalf("the change was not pushed: %v", err)
		}
		least.objects = min(least.objects, after.Mallocs-before.Mallocs)
		least.bytes = min(least.bytes, after.TotalAlloc-before.TotalAlloc)
	}
	return least
}

func bigOptions() compose.Options {
	return compose.Options{
		Sources:             []claim.Source{ingress.Source{IngressClass: "headgate"}},
		Settings:            model.Settings{WorkerConnections: 512, StateMemoryBytes: 1 << 30},
		DefaultMaxBodyBytes: 1 << 20,
		ProfileName:         nginxconf.ProfileName,
	}
}

// serveSite returns a loop that has applied the site, with the real builder, encoder, plan and state log.
func serveSite(tb testing.TB, site *snapshot.Snapshot) (*loopTestEnv, *Loop) {
	tb.Helper()
	env := newLoopTestEnv(tb)
	tb.Cleanup(func() {
		if err := env.log.Close(); err != nil {
			tb.Error(err)
		}
	})
	env.nginx.dictCapacity = 1 << 30
	options := bigOptions()
	options.Listeners = env.cfg.Listeners
	env.cfg.Builder = compose.New(options)
	env.cfg.Settings = options.Settings
	env.cfg.Control = discardingControl{fakeControlClient{env.nginx, "me"}}
	env.cfg.Log = nil
	env.cfg.OnApplied = nil
	env.source.snap = site
	env.source.complete = true
	loop := New(env.cfg)
	loop.adoptOrStartProxy(tb.Context())
	if err := loop.runPass(tb.Context(), time.Now()); err != nil {
		tb.Fatal(err)
	}
	// Every second Ingress has a certificate. Check that the builder has accepted them.
	if got := len(loop.lastBuild.Model.Certificates); got != len(site.Ingresses)/2 {
		tb.Fatalf("%d certificates, problems %v", got, loop.lastBuild.Problems[:min(3, len(loop.lastBuild.Problems))])
	}
	return env, loop
}

func processCPU(b *testing.B) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// bigSite returns the objects of a large cluster. Each Ingress has five paths. Every two Ingresses share a Service with ten endpoints,
// and every second Ingress has a certificate.
func bigSite(b testing.TB, ingresses int) *snapshot.Snapshot {
	b.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		b.Fatal(err)
	}
	s := &snapshot.Snapshot{}
	for i := range ingresses {
		s.Ingresses = append(s.Ingresses, numberedIngress(i, "/"))
		if i%2 == 0 {
			s.Secrets = append(s.Secrets, numberedTLSSecret(b, i, key))
		}
		if i%scaleIngressesPerService == 0 {
			name := numberedKey("s", i/scaleIngressesPerService)
			s.Services = append(s.Services, &snapshot.Service{
				Key: name, Type: snapshot.ServiceClusterIP,
				Ports: []snapshot.ServicePort{{Name: "http", Number: 80, Protocol: "TCP"}},
			})
			s.EndpointSlices = s.EndpointSlices.With(numberedEndpointSlice(name, i))
		}
	}
	return s
}

func numberedKey(prefix string, i int) snapshot.Key {
	return snapshot.Key{Namespace: "site", Name: fmt.Sprintf("%s%05d", prefix, i)}
}

func numberedIngress(i int, lastPath string) *snapshot.Ingress {
	key := numberedKey("h", i)
	host := key.Name + ".test"
	prefix := networkingv1.PathTypePrefix
	http := &networkingv1.HTTPIngressRuleValue{}
	for p := range scalePaths {
		path := fmt.Sprintf("/path-%d", p)
		if p == scalePaths-1 {
			path = lastPath
		}
		http.Paths = append(http.Paths, networkingv1.HTTPIngressPath{
			Path: path, PathType: &prefix,
			Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
				Name: numberedKey("s", i/scaleIngressesPerService).Name, Port: networkingv1.ServiceBackendPort{Number: 80},
			}},
		})
	}
	created := time.Unix(int64(i%977), 0) // The arbitrary modulus makes the order by age differ from the order by name.
	in := &snapshot.Ingress{
		Key: key, UID: "u-" + key.Name, Created: created,
		Annotations: map[string]string{
			"kubernetes.io/ingress.class": "headgate", "nginx.ingress.kubernetes.io/ssl-redirect": "false",
		},
		Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{{
			Host: host, IngressRuleValue: networkingv1.IngressRuleValue{HTTP: http},
		}}},
	}
	if i%2 == 0 {
		in.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{host}, SecretName: key.Name}}
	}
	return in
}

func numberedEndpointSlice(service snapshot.Key, i int) *snapshot.EndpointSlice {
	s := &snapshot.EndpointSlice{
		Namespace: service.Namespace, Name: service.Name + "-1", Service: service,
		Ports: []snapshot.EndpointPort{{Name: "http", Number: 8080, Protocol: "TCP"}},
	}
	for e := range scaleEndpointsPerService {
		address := netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), byte(e + 1)}) // the two middle bytes are i, so no address repeats
		s.Endpoints = append(s.Endpoints, snapshot.Endpoint{Addresses: []netip.Addr{address}, Ready: true, Serving: true})
	}
	return s
}

func numberedTLSSecret(b testing.TB, i int, key *ecdsa.PrivateKey) *snapshot.Secret {
	b.Helper()
	name := numberedKey("h", i)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(int64(i + 1)), DNSNames: []string{name.Name + ".test"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	c := testcert.Sign(nil, key, template)
	return &snapshot.Secret{Key: name, Type: "kubernetes.io/tls", Data: snapshot.SecretData{
		"tls.crt": testcert.CertificatePEM(c), "tls.key": testcert.KeyPEM(c),
	}}
}
