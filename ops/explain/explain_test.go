package explain

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/sync/nginx/luapush"
)

var update = flag.Bool("update", false, "rewrite the expected texts")

type fakeProxy struct {
	result luapush.ProbeResult
	peers  string
	err    error
	probe  luapush.Probe
}

func (f *fakeProxy) Explain(_ context.Context, p luapush.Probe) (luapush.ProbeResult, error) {
	f.probe = p
	return f.result, f.err
}

func (f *fakeProxy) Peers(context.Context, string) (json.RawMessage, error) {
	return json.RawMessage(f.peers), nil
}

func noon() time.Time { return time.Date(2026, 11, 29, 12, 0, 0, 0, time.UTC) }

func testListeners() []model.Listener {
	return []model.Listener{
		{Address: netip.MustParseAddrPort("0.0.0.0:80"), Scheme: model.HTTP},
		{Address: netip.MustParseAddrPort("[::]:80"), Scheme: model.HTTP},
		{Address: netip.MustParseAddrPort("10.1.1.1:8443"), Scheme: model.HTTPS, HTTP2: true},
		{Address: netip.MustParseAddrPort("0.0.0.0:443"), Scheme: model.HTTPS, HTTP2: true},
	}
}

// testDaemonState returns the fixture for all tests. The host shop.test has a working route (/cart), a route whose Service is missing
// (/broken) and a route without usable endpoints (/empty). The Ingress "late" conflicts with "web". The Ingresses "foreign" and
// "plain" are not served, because they have another class or no class.
func testDaemonState() DaemonState {
	source := func(service string) model.Source {
		return model.Source{Kind: "Ingress", Namespace: "shop", Name: "web", Service: service, Port: "80"}
	}
	path := func(p string) model.Match {
		return model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: p}}
	}
	rule := func(host string) networkingv1.IngressRule { return networkingv1.IngressRule{Host: host} }
	class := "nginx"
	meta := func(namespace, name, origin string) snapshot.Meta {
		return snapshot.Meta{Namespace: namespace, Name: name, Origin: origin}
	}
	// A problem's message is "mend NAME", so that the golden files show which problems were selected.
	errorFor := func(kind, name string, reason problem.Reason) problem.Problem {
		return problem.Problem{
			Object: problem.Object{Kind: kind, Namespace: "shop", Name: name}, Reason: reason, Message: "mend " + name,
		}
	}
	warningFor := func(kind, name string, reason problem.Reason) problem.Problem {
		p := errorFor(kind, name, reason)
		p.Warning = true
		return p
	}
	return DaemonState{
		Listeners: testListeners(), Now: noon(),
		Result: &compose.Result{
			Model: &model.Model{
				Hosts: []*model.Host{
					{Name: "*.wild.test"},
					{Name: "shop.test", TLS: true, Certificate: "shop/tls", Routes: []*model.Route{
						{Match: path("/cart"), Source: source("cart"), MaxBodyBytes: 5 << 20},
						{Match: path("/broken"), Source: source("nobody"), Unavailable: "there is no Service shop/nobody"},
						{Match: path("/empty"), Source: source("empty"), MaxBodyBytes: 1 << 20},
					}},
				},
				// Keep marks a certificate whose Secret has become invalid. It has no chain, because the proxy keeps its previous version.
				Certificates: []*model.Certificate{{ID: "shop/kept", Keep: true}, {ID: "shop/tls", Chain: [][]byte{[]byte("leaf")}}},
			},
			Problems: []problem.Problem{
				errorFor("EndpointSlice", "empty-1", problem.AddressRefused),
				errorFor("File", "", problem.UnreadableInput),
				warningFor("Ingress", "late", problem.PathConflict),
				warningFor("Ingress", "late", problem.Unsupported),
				warningFor("Ingress", "web", problem.UnknownAnnotation),
				errorFor("Ingress", "web", problem.BackendNotFound),
				warningFor("Secret", "tls", problem.CertificateExpired),
				errorFor("Service", "other", problem.PortNotFound),
			},
			ServedObjects: map[string][]snapshot.Key{"Ingress": {{Namespace: "shop", Name: "late"}, {Namespace: "shop", Name: "web"}}},
		},
		Snapshot: &snapshot.Snapshot{
			Ingresses: []*snapshot.Ingress{
				{
					Meta: meta("shop", "foreign", ""),
					Spec: networkingv1.IngressSpec{IngressClassName: &class, Rules: []networkingv1.IngressRule{rule("foreign.test")}},
				},
				{Meta: meta("shop", "late", ""), Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{rule("shop.test")}}},
				{Meta: meta("shop", "plain", ""), Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{rule("*.foreign.test")}}},
				{Meta: meta("shop", "web", "web.yaml:1"), Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{rule("shop.test")}}},
			},
			EndpointSlices: sorted.Of(&snapshot.EndpointSlice{
				Meta: meta("shop", "empty-1", ""), Service: snapshot.Key{Namespace: "shop", Name: "empty"},
				Endpoints: []snapshot.Endpoint{{Ready: true}, {}},
			}),
		},
	}
}

func routerResult(host string, route *luapush.RouteView, upstream *luapush.UpstreamView) *luapush.RouterView {
	return &luapush.RouterView{Revision: 41, Name: host, Host: &host, Path: "/cart", Route: route, Upstream: upstream}
}

func cartRoute() *luapush.RouteView {
	return &luapush.RouteView{
		Type: "prefix", Path: "/cart",
		Source:           [5]string{"Ingress", "shop", "web", "cart", "80"},
		Backends:         []string{"shop/cart/80"},
		TimeoutsAndTries: "1000,60000,60000,2", // the connect, send and read timeouts in milliseconds, and 2 tries
		Profile:          "headgate_profile_x",
		MaxBody:          5 << 20,
	}
}

func leafCertificate(notAfter time.Time, names ...string) *x509.Certificate {
	return &x509.Certificate{Raw: []byte("leaf"), Subject: pkix.Name{CommonName: "shop"}, DNSNames: names, NotAfter: notAfter}
}

// While the identity provider of a route is unavailable, real requests may fail although the probe succeeds. A hint must say so.
func TestUnavailableProviderIsShownWithTheResult(t *testing.T) {
	state := testDaemonState()
	state.Result.Problems = []problem.Problem{{
		Object: problem.Object{Kind: "Ingress", Namespace: "shop", Name: "web"}, Reason: problem.ProviderUnavailable, Warning: true,
	}}
	c := goldenCases()[0] // a request that reaches its backend
	got, err := Explain(t.Context(), c.query, &fakeProxy{result: c.probeResult, peers: c.peers}, state)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(strings.Join(got.Hints, "\n"), "may get 503") {
		t.Errorf("no hint about the provider in %q", got.Hints)
	}
}

func TestTheHostsOwnCopyOfACertificateIsNamed(t *testing.T) {
	state := testDaemonState()
	m := state.Result.Model
	m.Certificates = slices.Insert(m.Certificates, 0, &model.Certificate{ID: "blog/copy", Chain: [][]byte{[]byte("leaf")}})
	c := goldenCases()[0] // a request over HTTPS for a host with the Secret shop/tls
	got, err := Explain(t.Context(), c.query, &fakeProxy{result: c.probeResult, peers: c.peers}, state)
	if err != nil || got.Certificate.ID != "shop/tls" {
		t.Errorf("got %+v, %v, want the certificate shop/tls", got.Certificate, err)
	}
}

// goldenCase is a request together with the proxy's result for it. The expected explanation is in testdata/<name>.json.
type goldenCase struct {
	name        string
	query       Query
	probeResult luapush.ProbeResult
	peers       string // the upstream's endpoints as the proxy's JSON; Lua encodes an empty list as {}
	noObjects   bool   // the daemon has not read any Kubernetes objects yet
	wantOutcome Outcome
}

func goldenCases() []goldenCase {
	upstreamWith := func(endpointCount int) *luapush.UpstreamView {
		return &luapush.UpstreamView{ID: "shop/cart/80", Known: true, EndpointCount: endpointCount, Algorithm: "round_robin"}
	}
	url := func(u string) Query { return Query{URL: u} }
	catchAllHost := ""
	weighted := cartRoute()
	weighted.Backends = []string{"shop/cart/80", "shop/new/80"}
	rewrites := cartRoute()
	rewrites.Rewrites = true
	rewrites.TimeoutsAndTries = ""
	rewrites.Profile = ""
	rewrites.MaxBody = 0
	const serviceIndex = 3
	broken := *cartRoute()
	broken.Path = "/broken"
	broken.Unavailable = true
	broken.Source[serviceIndex] = "nobody"
	empty := *cartRoute()
	empty.Path = "/empty"
	empty.Source[serviceIndex] = "empty"
	empty.MaxBody = 0
	backendRequest := &luapush.BackendRequest{Method: "GET", URI: "/cart?a=b", Host: "shop.test"}
	return []goldenCase{
		{
			name: "backend", query: url("https://shop.test/cart?a=b"), wantOutcome: Backend,
			probeResult: luapush.ProbeResult{
				Status: 200, Router: routerResult("shop.test", cartRoute(), upstreamWith(2)), Sent: backendRequest,
				Certificate: leafCertificate(noon().Add(time.Hour), "shop.test"),
			},
			peers: `{"peers":[{"address":"10.0.0.1:80","weight":1},{"address":"10.0.0.2:80","weight":3,"draining":true}]}`,
		},
		{
			name: "weighted", query: url("http://shop.test/cart"), wantOutcome: Backend, peers: `{"peers":{}}`,
			probeResult: luapush.ProbeResult{Status: 200, Router: routerResult("shop.test", weighted, upstreamWith(1)), Sent: backendRequest},
		},
		{
			name: "rewritten", query: url("http://shop.test/cart"), wantOutcome: Backend, peers: twelveEndpointsJSON(), noObjects: true,
			probeResult: luapush.ProbeResult{Status: 200, Router: routerResult("", rewrites, upstreamWith(12)), Sent: backendRequest},
		},
		{
			name: "redirect", query: url("http://shop.test/cart"), wantOutcome: Redirect,
			probeResult: luapush.ProbeResult{Status: 308, Location: "https://shop.test/cart", Router: routerResult("shop.test", cartRoute(), nil)},
		},
		{
			// The proxy presents an expired certificate for another hostname.
			name: "certificate", query: url("https://other.test/cart"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{
				Status: 404, Router: &luapush.RouterView{Name: "other.test"}, Certificate: leafCertificate(noon().Add(-time.Hour), "shop.test"),
			},
		},
		{name: "no-listener", query: url("http://shop.test:81/"), wantOutcome: Failure},
		{name: "refused", query: url("http://shop.test/%zz"), probeResult: luapush.ProbeResult{Status: 400}, wantOutcome: Failure},
		{
			name: "method", query: Query{URL: "http://shop.test/", Method: "TRACE"}, probeResult: luapush.ProbeResult{Status: 405},
			wantOutcome: Failure,
		},
		{
			name: "no-host", query: url("http://foreign.test/"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 404, Router: &luapush.RouterView{Name: "foreign.test"}},
		},
		{
			// The host *.wild.test covers only one label, so it does not match this name.
			name: "deep-wildcard", query: url("http://a.b.wild.test/"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 404, Router: &luapush.RouterView{Name: "a.b.wild.test"}},
		},
		{
			name: "host-unusable", query: url("http://shop.test/"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 503, Router: &luapush.RouterView{Name: "shop.test", HostUndecodable: true}},
		},
		{
			name: "no-path", query: url("http://shop.test/cart"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 404, Router: routerResult("shop.test", nil, nil)},
		},
		{
			name: "no-path-any-host", query: url("http://shop.test/cart"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 404, Router: &luapush.RouterView{Name: "shop.test", Host: &catchAllHost, Path: "/cart"}},
		},
		{
			name: "regex", query: url("http://shop.test/cart"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{
				Status: 503, Router: &luapush.RouterView{Name: "shop.test", Host: &catchAllHost, Path: "/", Error: "pcre_exec() failed: -8"},
			},
		},
		{
			name: "broken", query: url("http://shop.test/broken"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 503, Router: routerResult("shop.test", &broken, nil)},
		},
		{
			name: "too-large", query: Query{URL: "http://shop.test/cart", Method: "PUT", Header: []string{"Content-Length: 99999999"}},
			wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 413, Router: routerResult("shop.test", cartRoute(), nil)},
		},
		{
			name: "no-endpoints", query: url("http://shop.test/empty"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 503, Router: routerResult("shop.test", &empty, upstreamWith(0))},
		},
		{
			// The route has an endpoint, but the proxy responds with 502 for no known reason.
			name: "unexplained", query: url("http://shop.test/cart"), wantOutcome: Failure, peers: `{"peers":{}}`,
			probeResult: luapush.ProbeResult{Status: 502, Router: routerResult("shop.test", cartRoute(), upstreamWith(1))},
		},
		{
			name: "control-bytes", query: url("http://shop.test/\x1b[31m"), wantOutcome: Failure,
			probeResult: luapush.ProbeResult{Status: 404, Router: &luapush.RouterView{Name: "shop.test\n"}},
		},
	}
}

func twelveEndpointsJSON() string {
	var list []string
	for i := range 12 {
		list = append(list, fmt.Sprintf(`{"address":"10.0.0.%d:80","weight":1}`, i))
	}
	return `{"peers":[` + strings.Join(list, ",") + `]}`
}

// Run this test with -update to rewrite the golden files. The tests of cmd/headgate/text read the same files, and render them as text.
func TestExplanationsMatchGoldenFiles(t *testing.T) {
	for _, c := range goldenCases() {
		t.Run(c.name, func(t *testing.T) {
			state := testDaemonState()
			if c.noObjects {
				state = DaemonState{Listeners: testListeners(), Now: noon()}
			}
			e, err := Explain(t.Context(), c.query, &fakeProxy{result: c.probeResult, peers: c.peers}, state)
			if err != nil {
				t.Fatal(err)
			}
			hasReason := e.Reason != ""
			wantReason := c.wantOutcome == Failure
			if e.Outcome != c.wantOutcome || hasReason != wantReason {
				t.Errorf("outcome %s (%s), want %s", e.Outcome, e.Reason, c.wantOutcome)
			}
			out, err := json.MarshalIndent(e, "", "  ")
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, '\n')
			file := filepath.Join("testdata", c.name+".json")
			if *update {
				if err := os.WriteFile(file, out, 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(want), string(out)); diff != "" {
				t.Errorf("-want +got (rewrite with -update):\n%s", diff)
			}
		})
	}
}

// The daemon sends an explanation to the command as JSON. Nothing may get lost, and empty lists must be [] instead of null.
func TestExplanationSurvivesJSON(t *testing.T) {
	for _, c := range goldenCases() {
		e, err := Explain(t.Context(), c.query, &fakeProxy{result: c.probeResult, peers: c.peers}, testDaemonState())
		if err != nil {
			t.Fatal(err)
		}
		body, err := json.Marshal(e)
		if err != nil {
			t.Fatal(err)
		}
		var decoded Explanation
		if err := json.Unmarshal(body, &decoded); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(e, decoded); diff != "" {
			t.Errorf("%s (-before +after):\n%s", c.name, diff)
		}
		for _, list := range []string{`"problems":null`, `"hints":null`, `"peers":null`, `"names":null`} {
			if strings.Contains(string(body), list) {
				t.Errorf("%s: %s in %s", c.name, list, body)
			}
		}
	}
}

// In the probe, 192.0.2.1 and 2001:db8::1 are the placeholders for an unknown client or listener address. The client port is always 50000.
func TestProbeIsBuiltFromQuery(t *testing.T) {
	for _, c := range []struct {
		name string
		q    Query
		want luapush.Probe
	}{
		{"plain", Query{URL: "http://shop.test"}, luapush.Probe{
			Client: netip.MustParseAddrPort("192.0.2.1:50000"), Listener: netip.MustParseAddrPort("192.0.2.1:80"),
			Method: "GET", Target: "/", Header: []string{"Host: shop.test"},
		}},
		{"tls, with port and fragment", Query{URL: "HTTPS://Shop.test:8443/a%2Fb?c#d", Method: "PUT", Client: "10.0.0.9"}, luapush.Probe{
			TLS: true, ServerName: "Shop.test", Client: netip.MustParseAddrPort("10.0.0.9:50000"),
			Listener: netip.MustParseAddrPort("10.1.1.1:8443"),
			Method:   "PUT", Target: "/a%2Fb?c", Header: []string{"Host: Shop.test:8443"},
		}},
		{"default port is left out", Query{URL: "https://shop.test:443?x", Header: []string{"A: b"}}, luapush.Probe{
			TLS: true, ServerName: "shop.test", Client: netip.MustParseAddrPort("192.0.2.1:50000"),
			Listener: netip.MustParseAddrPort("192.0.2.1:443"),
			Method:   "GET", Target: "/?x", Header: []string{"Host: shop.test", "A: b"},
		}},
		{
			"an address has no SNI", Query{URL: "https://[2001:db8::7]/", Client: "2001:db8::9", Header: []string{"host: a", "HOST: b"}},
			luapush.Probe{
				TLS: true, Client: netip.MustParseAddrPort("[2001:db8::9]:50000"), Listener: netip.MustParseAddrPort("[2001:db8::1]:443"),
				Method: "GET", Target: "/", Header: []string{"host: a", "HOST: b"},
			},
		},
		{"another target", Query{URL: "http://shop.test/x", Target: "*"}, luapush.Probe{
			Client: netip.MustParseAddrPort("192.0.2.1:50000"), Listener: netip.MustParseAddrPort("192.0.2.1:80"),
			Method: "GET", Target: "*", Header: []string{"Host: shop.test"},
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			proxy := &fakeProxy{result: luapush.ProbeResult{Status: 400}}
			if _, err := Explain(t.Context(), c.q, proxy, DaemonState{Listeners: testListeners()}); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.want, proxy.probe, cmp.Comparer(func(a, b netip.AddrPort) bool { return a == b })); diff != "" {
				t.Errorf("-want +got:\n%s", diff)
			}
		})
	}
}

func TestInvalidQueriesAreRejected(t *testing.T) {
	for _, c := range []struct {
		q    Query
		want string
	}{
		{Query{URL: "shop.test/cart"}, "write a URL such as"},
		{Query{URL: "ftp://shop.test/"}, "write a URL such as"},
		{Query{URL: "http:///cart"}, "has no host"},
		{Query{URL: "http://:80/cart"}, "has no host"},
		{Query{URL: "http://a:b@shop.test/"}, "credentials"},
		{Query{URL: "http://shop.test:0/"}, "port from 1 to 65535"},
		{Query{URL: "http://shop.test:70000/"}, "port from 1 to 65535"},
		{Query{URL: "http://shop.test:http/"}, "port from 1 to 65535"},
		{Query{URL: "http://shop.test/", Header: []string{"x"}}, "write 'Name: value'"},
		{Query{URL: "http://shop.test/", Header: []string{"x: y\r\nz: a"}}, "line break"},
		{Query{URL: "http://shop.test/a\nb"}, "line break"},
		{Query{URL: "http://shop.test\n/"}, "line break"},
		{Query{URL: "http://shop.test/", Method: "GET\r"}, "line break"},
		{Query{URL: "http://shop.test/", Client: "shop.test"}, "IP address"},
		{Query{URL: "http://shop.test/", Client: "fe80::1%eth0"}, "IP address"},
	} {
		err := c.q.Check()
		if !errors.Is(err, ErrInvalidQuery) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v, want %q", c.q, err, c.want)
		}
	}
}

func TestUnreachableProxyIsAnError(t *testing.T) {
	_, err := Explain(t.Context(), Query{URL: "http://shop.test/"}, &fakeProxy{err: luapush.ErrUnreachable}, testDaemonState())
	if !errors.Is(err, luapush.ErrUnreachable) {
		t.Error(err)
	}
}

// FuzzQuestion checks that no input can inject a line break, and thus a second request, into the probe. The probe's client and
// listener must also have the same IP family.
func FuzzQuestion(f *testing.F) {
	for _, s := range []string{
		"http://shop.test/cart?a=b", "https://[::1]:443/", "http://a/%zz\r\nHost: b", "http://é.test", "https://a:65535#x",
	} {
		f.Add(s, "GET", "A: b")
	}
	f.Add("http://a/", "GET / HTTP/1.1\r\n", "A: b\n\nGET /")
	f.Fuzz(func(t *testing.T, url, method, header string) {
		q := Query{URL: url, Method: method, Header: []string{header}}
		parsed, err := q.parse()
		if err != nil {
			if !errors.Is(err, ErrInvalidQuery) {
				t.Errorf("%q: %v", url, err)
			}
			return
		}
		listener, ok := parsed.chooseListener(testListeners())
		if !ok {
			return
		}
		probe := parsed.buildProbe(listener)
		for _, line := range slices.Concat([]string{probe.Method, probe.Target}, probe.Header) {
			if strings.ContainsAny(line, "\r\n") {
				t.Errorf("%q of %q holds a line end", line, url)
			}
		}
		if probe.Client.Addr().Is4() != probe.Listener.Addr().Is4() {
			t.Errorf("client %s and listener %s have different IP families", probe.Client, probe.Listener)
		}
	})
}
