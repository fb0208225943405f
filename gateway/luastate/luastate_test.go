package luastate

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/seed"
)

func newTestRoute(kind model.PathType, path string) *model.Route {
	return &model.Route{
		Match:    model.Match{Path: model.PathMatch{Type: kind, Value: path}},
		Backends: []model.Backend{{Upstream: "d/a/80", Weight: 1}}, MaxBodyBytes: 1 << 20,
		Source: model.Source{Kind: "Ingress", Namespace: "d", Name: "a", Service: "a", Port: "80"},
	}
}

func newTestPeer(address string, weight uint16) model.Peer {
	return model.Peer{Address: netip.MustParseAddrPort(address), Weight: weight}
}

// This test pins the exact JSON that nginx's Lua code receives for an Ingress host. The JSON has these fields:
//   - "exact", "prefix" and "regex" map each path to an index into "routes", starting at 1. Paths with equal routes share one entry.
//     A prefix loses its trailing slash, so "/" becomes "".
//   - "lengths" lists the lengths of the prefixes, longest first.
//   - In a route, "policy" holds the timeouts and retries, and has nothing to do with an EdgePolicy. For example,
//     "1000,60000,90000,2,1500,1" has the connect, send and read timeouts in milliseconds, then 2 tries within 1500 ms. The final 1
//     forbids the proxy to shorten the connect timeout. It is set for an HTTPS backend, where that timeout also covers the TLS handshake.
func TestEncodedJSON(t *testing.T) {
	const source = `"source":["Ingress","d","a","a","80"]`
	tuned := newTestRoute(model.PathExact, "/x")
	// The third backend has the weight 0, so the JSON must leave it out.
	tuned.Backends = []model.Backend{{Upstream: "d/a/80", Weight: 1}, {Upstream: "d/b/80", Weight: 3}, {Upstream: "d/none/80"}}
	tuned.Inline = []model.Inline{
		model.RedirectHTTPS{Status: 308, KeepTrailingSlash: true},
		model.RewritePath{Parts: []model.RewritePart{{Literal: "/new/"}, {Group: 2}}},
	}
	tuned.Timeouts = model.Timeouts{Connect: time.Second, Read: 90 * time.Second}
	tuned.Retry = model.Retry{Tries: 2, Total: 1500 * time.Millisecond}
	tuned.CookiePath = "/x"
	tuned.NoAccessLog = true
	tuned.MaxBodyBytes = 5 << 20
	tuned.Profile = model.Profile{BodyClass: model.Body16M, Protocol: model.ProtocolHTTPS, Identity: "0123456789ab"}
	broken := newTestRoute(model.PathExact, "/x")
	broken.Unavailable = "its service is gone"
	for name, c := range map[string]struct {
		host *model.Host
		want string
	}{
		"paths": {
			&model.Host{Name: "a.test", Routes: []*model.Route{
				newTestRoute(model.PathExact, "/foo"), newTestRoute(model.PathPrefix, "/foo/bar/"), newTestRoute(model.PathPrefix, "/foo/bar"),
				newTestRoute(model.PathPrefix, "/"),
			}},
			`{"name":"a.test","exact":{"/foo":1},"prefix":{"":1,"/foo/bar":1},"lengths":[8,0],"routes":[` +
				`{"backends":["d/a/80"],` + source + `}]}`,
		},
		"regexes": {
			&model.Host{Name: "a.test", Regex: true, Routes: []*model.Route{newTestRoute(model.PathRegex, `/a(/|$)"\`)}},
			`{"name":"a.test","regex":[["/a(/|$)\"\\",1]],"routes":[{"backends":["d/a/80"],` + source + `}]}`,
		},
		"route with custom settings": {
			&model.Host{Name: "", Routes: []*model.Route{tuned}},
			`{"name":"","exact":{"/x":1},"routes":[{"backends":["d/a/80","d/b/80"],"weights":[1,3],"redirect":{"status":308,"keepSlash":true},` +
				`"rewrite":["/new/",2],"policy":"1000,60000,90000,2,1500,1","profile":"` + tuned.Profile.Name() +
				`","pool":"headgate_https_0123456789ab",` +
				`"maxBody":5242880,"cookiePath":"/x","noLog":true,` + source + `}]}`,
		},
		"unavailable": {
			// A route is unavailable if it gives a reason, or if it has no backends, like the second route here.
			&model.Host{Name: "", Routes: []*model.Route{broken, {Match: broken.Match}}},
			`{"name":"","exact":{"/x":1},"routes":[{"unavailable":true,` + source + `},{"unavailable":true,"source":["","","","",""]}]}`,
		},
		"no routes": {&model.Host{Name: "a.test"}, `{"name":"a.test","routes":[]}`},
	} {
		t.Run(name, func(t *testing.T) {
			got := string(encodeIngressHost(c.host, newRouteEncoder(model.Profile{})))
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Errorf("-want +got\n%s", diff)
			}
			if !json.Valid([]byte(got)) {
				t.Errorf("invalid JSON: %s", got)
			}
		})
	}
}

func TestEncodedJSONOfUpstreams(t *testing.T) {
	upstreams := map[string]*model.Upstream{
		`{"peers":["10.0.0.1:80","[2001:db8::1]:80"]}`: {
			Algorithm: model.Adaptive, Peers: []model.Peer{newTestPeer("10.0.0.1:80", 1), newTestPeer("[2001:db8::1]:80", 1)},
		},
		// An IPv4-mapped IPv6 address is written as plain IPv4.
		`{"peers":["10.0.0.1:80"],"weights":[5]}`: {Peers: []model.Peer{newTestPeer("[::ffff:10.0.0.1]:80", 5)}},
		// The weight of a draining peer is left out.
		`{"peers":[],"draining":["10.0.0.1:80"]}`: {
			Peers: []model.Peer{{Address: netip.MustParseAddrPort("10.0.0.1:80"), Weight: 2, Draining: true}},
		},
		`{"algorithm":"round_robin","peers":[]}`: {Algorithm: model.RoundRobin},
		`{"algorithm":"ewma","peers":[]}`:        {Algorithm: "ewma"},
		`{"algorithm":"chash","hash":[["variable","request_uri"],["literal","-"],["header","x-user"]],"subset":3,"peers":[]}`: {
			Algorithm: model.ConsistentHash, Subset: 3,
			Hash: []model.HashPart{
				{Kind: model.HashVariable, Name: "request_uri"}, {Kind: model.HashLiteral, Name: "-"}, {Kind: model.HashHeader, Name: "x-user"},
			},
		},
		`{"cookie":{},"clientIP":10800,"peers":[]}`: {Cookie: &model.Cookie{}, ClientIP: 3 * time.Hour},
		`{"cookie":{"name":"c","persistent":true,"key":"k","path":"/p","domain":"a.test","expires":172800,"maxAge":60,"sameSite":"None",` +
			`"conditionalNone":true,"secure":false,"changeOnFailure":true},"peers":[]}`: {Cookie: &model.Cookie{
			Name: "c", Persistent: true, Key: "k", Path: "/p", Domain: "a.test", Expires: 48 * time.Hour, MaxAge: time.Minute,
			SameSite: model.SameSiteNone, ConditionalSameSiteNone: true, Secure: new(false), ChangeOnFailure: true,
		}},
		`{"limits":{"peer":5,"queue":7,"queueMs":250,"requests":9},"slowStartMs":30000,"peers":[]}`: {
			Limits:          model.Limits{PeerRequests: 5, Queue: 7, QueueTimeout: 250 * time.Millisecond, Requests: 9},
			UpstreamOptions: model.UpstreamOptions{SlowStart: 30 * time.Second},
		},
		// If the ejection of failing endpoints is off, or the retry budget is unlimited, the other fields of that setting are left out.
		`{"ejection":{"off":true},"budget":{"unlimited":true},"peers":[]}`: {
			Ejection: model.Ejection{Off: true, Failures: 9}, Budget: model.RetryBudget{Unlimited: true, Percent: 9},
		},
		`{"ejection":{"failures":2,"baseMs":1000,"maxMs":60000,"statuses":[502,504]},"budget":{"percent":50,"min":1},"peers":[]}`: {
			Ejection: model.Ejection{Failures: 2, Base: time.Second, Max: time.Minute, Statuses: []uint16{502, 504}},
			Budget:   model.RetryBudget{Percent: 50, MinPerSecond: 1},
		},
		`{"peers":["10.0.0.1:80"],"draining":["10.0.0.2:80"],"down":["10.0.0.1:80","10.0.0.2:80"]}`: {Peers: []model.Peer{
			{Address: netip.MustParseAddrPort("10.0.0.1:80"), Weight: 1, Down: true},
			{Address: netip.MustParseAddrPort("10.0.0.2:80"), Weight: 1, Down: true, Draining: true},
		}},
		// A duration below the field's unit is rounded up to 1, because 0 would mean the default.
		`{"clientIP":1,"slowStartMs":1,"peers":[]}`: {
			ClientIP: time.Millisecond, UpstreamOptions: model.UpstreamOptions{SlowStart: time.Microsecond},
		},
	}
	for want, u := range upstreams {
		if got := string(encodeUpstream(u)); got != want || !json.Valid([]byte(got)) {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestEncodedJSONOfGlobalSettings(t *testing.T) {
	settings := model.Settings{RedirectPort: 8443, NoTLSRedirectPrefixes: []string{"/x"}, DefaultCertificate: "d/c"}
	if got := string(encodeSettings(settings, nil)); got != `{"redirectPort":8443,"noTLSRedirect":["/x"],"defaultCertificate":"d/c"}` {
		t.Errorf("got %s, want all three settings", got)
	}
	if got := string(encodeSettings(model.Settings{RedirectPort: 443}, nil)); got != `{}` {
		t.Errorf("got %s, want {} for the default port", got)
	}
}

func TestJSONWriterEscapesControlsAndKeepsInvalidUTF8(t *testing.T) {
	for in, want := range map[string]string{
		"a\"\\/\n\x00\x7f": `"a\"\\/\u000a\u0000\u007f"`,
		"\xff\xfeé":        "\"\xff\xfeé\"",
	} {
		var j jsonWriter
		j.text(in)
		if string(j.buf) != want {
			t.Errorf("%q: %q, want %q", in, j.buf, want)
		}
	}
}

// The certificate d/kept has no content: Keep tells nginx to keep the version that it already has.
func testModel(hosts int) *model.Model {
	m := &model.Model{Settings: model.Settings{RedirectPort: 443}}
	for i := range hosts {
		h := &model.Host{
			Name: model.HostName(fmt.Sprintf("h%d.test", i)), TLS: true, Certificate: "d/c",
			Routes: []*model.Route{newTestRoute(model.PathPrefix, "/")},
		}
		m.Hosts = append(m.Hosts, h)
	}
	m.Upstreams = sorted.Of(&model.Upstream{ID: "d/a/80", Peers: []model.Peer{newTestPeer("10.0.0.1:80", 1)}})
	m.Certificates = []*model.Certificate{
		{ID: "d/c", Chain: [][]byte{[]byte("leaf"), []byte("ca")}, Key: model.Secret("very secret")}, {ID: "d/kept", Keep: true},
	}
	return m
}

// A host without a certificate gets no "sni/" object.
func TestEncode(t *testing.T) {
	m := testModel(2)
	m.Hosts[1].Certificate = ""
	var got []string
	for _, o := range NewEncoder().Encode(m).Objects() {
		got = append(got, o.Key)
		wantKeep := o.Key == "cert/d/kept"
		if o.Keep != wantKeep {
			t.Errorf("%s: Keep is %t, want %t", o.Key, o.Keep, wantKeep)
		}
		if o.Keep {
			if o.Hash != "" {
				t.Errorf("%s: got the hash %q, want none", o.Key, o.Hash)
			}
		} else if o.Hash != Hash(o.Body) || len(o.Hash) != 32 {
			t.Errorf("%s: got the hash %q, want the body's hash as 32 hex digits", o.Key, o.Hash)
		}
	}
	want := []string{"cert/d/c", "cert/d/kept", "host/h0.test", "host/h1.test", "setting/global", "sni/h0.test", "upstream/d/a/80"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("-want +got\n%s", diff)
	}
}

func TestKindsOfPointers(t *testing.T) {
	for key, want := range map[string]struct{ hostOrSNI, entryPoint bool }{
		"host/a": {true, true}, "host/": {true, true}, "sni/a": {true, true}, "setting/plugin-tasks": {false, true},
		"upstream/host/sni": {}, "cert/a": {}, "setting/global": {},
	} {
		if IsHostOrSNI(key) != want.hostOrSNI || IsEntryPoint(key) != want.entryPoint {
			t.Errorf("%q: IsHostOrSNI is %t and IsEntryPoint is %t, want %+v", key, IsHostOrSNI(key), IsEntryPoint(key), want)
		}
	}
}

// An encoder caches the objects of the previous model. Here each model differs from the previous one by a single edit, and the encoder must
// give the same objects as a new encoder.
func TestIncrementalEqualsFromScratch(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := NewEncoder()
		m := testModel(rapid.IntRange(0, 8).Draw(t, "hosts"))
		for range rapid.IntRange(1, 8).Draw(t, "edits") {
			next := *m
			next.Hosts, next.Certificates = slices.Clone(m.Hosts), slices.Clone(m.Certificates)
			switch rapid.IntRange(0, 4).Draw(t, "edit") {
			case 0:
				next.Hosts = append(next.Hosts, &model.Host{Name: model.HostName(rapid.StringMatching(`[a-z]{1,3}`).Draw(t, "name"))})
			case 1:
				next.Hosts = next.Hosts[:len(next.Hosts)/2]
			case 2:
				next.Settings.DefaultProfile.Buffering = !next.Settings.DefaultProfile.Buffering
			case 3:
				peer := newTestPeer("10.0.0.2:80", rapid.Uint16Range(1, 3).Draw(t, "weight"))
				next.Upstreams = next.Upstreams.With(&model.Upstream{ID: "d/a/80", Peers: []model.Peer{peer}})
			case 4:
				next.Certificates[0] = &model.Certificate{ID: "d/c", Keep: rapid.Bool().Draw(t, "keep")}
			}
			m = &next
			if diff := cmp.Diff(NewEncoder().Encode(m).Objects(), e.Encode(m).Objects()); diff != "" {
				t.Fatalf("-from scratch +incremental\n%s", diff)
			}
		}
	})
}

func TestOrderOfListsDoesNotMatter(t *testing.T) {
	m := testModel(20)
	want := NewEncoder().Encode(m)
	seed.Rand(t).Shuffle(len(m.Hosts), func(i, j int) { m.Hosts[i], m.Hosts[j] = m.Hosts[j], m.Hosts[i] })
	slices.Reverse(m.Certificates)
	if diff := cmp.Diff(want.Objects(), NewEncoder().Encode(m).Objects()); diff != "" {
		t.Errorf("-want +got\n%s", diff)
	}
}

func TestRedacted(t *testing.T) {
	s := NewEncoder().Encode(testModel(1))
	got := string(Redacted(s))
	if !json.Valid([]byte(got)) {
		t.Fatalf("no JSON: %s", got)
	}
	// "very secret" is the private key in testModel, and the second text is the same in base64.
	for _, secret := range []string{"very secret", "dmVyeSBzZWNyZXQ=", "PRIVATE KEY"} {
		if strings.Contains(got, secret) {
			t.Errorf("holds %q", secret)
		}
	}
	for _, want := range []string{`"cert/d/c"`, `"key": "sha256:`, `"keep": true`, `"host/h0.test"`, `BEGIN CERTIFICATE`} {
		if !strings.Contains(got, want) {
			t.Errorf("does not hold %s:\n%s", want, got)
		}
	}
	// The cookie is itself named "key", and its secret has quotes and braces. Neither may confuse the redaction.
	sticky := &model.Model{Upstreams: sorted.Of(&model.Upstream{
		ID: "d/s/80", Cookie: &model.Cookie{Name: "key", Persistent: true, Key: `a "very" {secret} key`, Path: "/"},
	})}
	got = string(Redacted(NewEncoder().Encode(sticky)))
	if strings.Contains(got, "{secret}") || !strings.Contains(got, `"key": "sha256:`) {
		t.Errorf("the cookie's key must be replaced by its hash: %s", got)
	}
	if !strings.Contains(got, `"name": "key"`) {
		t.Errorf("the cookie's name must stay visible: %s", got)
	}

	// Neither truncated JSON nor unexpected whitespace may reveal the key.
	for _, body := range []string{`{"cookie":{"key":"very secret"`, `{"cookie": {"key": "very secret"}}`} {
		state := NewState(&Object{Key: "upstream/x", Body: []byte(body)})
		if got := string(Redacted(state)); strings.Contains(got, "secret") {
			t.Errorf("shows %s as %s", body, got)
		}
	}
	damaged := NewState(&Object{Key: "cert/x", Body: []byte("PRIVATE KEY")})
	if got := string(Redacted(damaged)); strings.Contains(got, "PRIVATE") {
		t.Errorf("shows a certificate that it cannot read: %s", got)
	}
}

func BenchmarkEncode(b *testing.B) {
	m := testModel(10000)
	b.Run("from scratch", func(b *testing.B) {
		for b.Loop() {
			NewEncoder().Encode(m)
		}
	})
	b.Run("unchanged", func(b *testing.B) {
		e := NewEncoder()
		for b.Loop() {
			e.Encode(m)
		}
	})
}

// Each round adds, changes and deletes several random hosts, upstreams and certificates at once, and sometimes shuffles their lists. The
// whole State, not just its objects, must equal that of a new encoder.
func TestCachedEncoderMatchesFreshEncoder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := NewEncoder()
		hosts, upstreams, certificates := map[int]*model.Host{}, map[int]*model.Upstream{}, map[int]*model.Certificate{}
		for range rapid.IntRange(1, 12).Draw(t, "models") {
			for range rapid.IntRange(0, 4).Draw(t, "changes") {
				n := rapid.IntRange(0, 90).Draw(t, "which")
				secure := rapid.Bool().Draw(t, "tls")
				hosts[n] = &model.Host{
					Name: model.HostName(fmt.Sprintf("h%d.test", n)), TLS: secure, Certificate: model.CertificateID(fmt.Sprintf("d/c%d", n)),
					Regex: rapid.Bool().Draw(t, "regex"), Routes: []*model.Route{{Unavailable: "x", MaxBodyBytes: rapid.Int64Range(0, 2).Draw(t, "body")}},
				}
				upstreams[n] = &model.Upstream{ID: model.UpstreamID(fmt.Sprintf("u%d", n)), Subset: rapid.IntRange(0, 2).Draw(t, "subset")}
				certificates[n] = &model.Certificate{
					ID: model.CertificateID(fmt.Sprintf("d/c%d", n)), Keep: rapid.Bool().Draw(t, "keep"), Key: model.Secret("key"),
				}
				gone := rapid.IntRange(0, 90).Draw(t, "gone")
				delete(hosts, gone)
				delete(upstreams, gone)
				delete(certificates, gone)
			}
			m := &model.Model{Settings: model.Settings{NoTLSRedirectPrefixes: rapid.SampledFrom([][]string{nil, {"/x"}}).Draw(t, "prefixes")}}
			shuffled := rapid.IntRange(0, 5).Draw(t, "shuffled") == 0
			m.Hosts = listOf(t, hosts, shuffled, func(h *model.Host) string { return string(h.Name) })
			m.Upstreams = sorted.Of(listOf(t, upstreams, shuffled, func(u *model.Upstream) string { return string(u.ID) })...)
			m.Certificates = listOf(t, certificates, shuffled, func(c *model.Certificate) string { return string(c.ID) })
			if rapid.IntRange(0, 4).Draw(t, "profile") == 0 {
				m.Settings.DefaultProfile.Buffering = true
			}
			got := e.Encode(m)
			if want := NewEncoder().Encode(m); !reflect.DeepEqual(got, want) { // cmp.Diff would take seconds here
				t.Fatalf("remembered (-fresh +remembered):\n%s", cmp.Diff(want.Objects(), got.Objects()))
			}
			if again := e.Encode(m); !slices.Equal(again.chunks, got.chunks) {
				t.Fatal("encoding the same model again did not reuse the chunks")
			}
		}
	})
}

func listOf[T any](t *rapid.T, itemsByNumber map[int]*T, shuffled bool, name func(*T) string) []*T {
	list := slices.SortedFunc(maps.Values(itemsByNumber), func(a, b *T) int { return strings.Compare(name(a), name(b)) })
	if shuffled {
		list = rapid.Permutation(list).Draw(t, "order")
	}
	return list
}

// The encoder remembers the lists of each model, to compare them with those of the next model. It must not modify those lists, because
// other goroutines may still be reading the earlier model.
func TestEncoderLeavesEarlierModelsAlone(t *testing.T) {
	a, b := &model.Host{Name: "a.test"}, &model.Host{Name: "b.test"}
	earlier := &model.Model{Hosts: []*model.Host{a, b}}
	e := NewEncoder()
	first := e.Encode(earlier)
	m := &model.Model{Hosts: []*model.Host{a, {Name: "c.test"}}}
	second := e.Encode(m)
	if earlier.Hosts[1] != b {
		t.Error("the earlier model was modified")
	}
	if diff := cmp.Diff(NewEncoder().Encode(m).Objects(), second.Objects()); diff != "" {
		t.Error(diff)
	}
	if cmp.Equal(first.Objects(), second.Objects()) {
		t.Error("the change is not seen")
	}
}

// During an upgrade, old nginx workers may not know IP allow-lists, and must fail closed. So at its top level, a restricted route must
// be marked "unavailable" and have no backend. The real route is nested under "guarded", which old workers ignore.
func TestOlderLuaKeepsRoutesClosed(t *testing.T) {
	clients := model.NewIPAllowList([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, nil)
	route := &model.Route{
		Match:    model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/"}},
		Backends: []model.Backend{{Upstream: "ns/s/80", Weight: 1}},
		Clients:  clients.ID, Profile: model.Profile{Buffering: true}, Source: model.Source{Kind: "Ingress", Namespace: "ns", Name: "i"},
	}
	state := NewEncoder().Encode(&model.Model{
		Hosts: []*model.Host{{Name: "h", Routes: []*model.Route{route}}}, Clients: []*model.IPAllowList{clients},
	})
	var keys []string
	for _, o := range state.Objects() {
		keys = append(keys, o.Key)
	}
	if want := []string{"host/h", "setting/clients-" + string(clients.ID), "setting/global"}; !slices.Equal(keys, want) {
		t.Fatalf("keys %q, want %q", keys, want)
	}
	var host struct{ Routes []map[string]any }
	if err := json.Unmarshal(state.Objects()[0].Body, &host); err != nil {
		t.Fatal(err)
	}
	got := slices.Sorted(maps.Keys(host.Routes[0]))
	if host.Routes[0]["unavailable"] != true || !slices.Equal(got, []string{"guarded", "source", "unavailable"}) {
		t.Errorf("an older worker reads %v", host.Routes[0])
	}
}
