package diff

import (
	"cmp"
	"crypto/x509"
	"encoding/json"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/testcert"
)

// This file builds a model that uses every field, and changes these fields one at a time through reflection.

// newFilledValue returns a value of the same type as zero, with sample data in every pushed field.
func newFilledValue(zero any) any {
	value := reflect.New(reflect.TypeOf(zero)).Elem()
	fillWithSamples(value, "")
	return value.Interface()
}

// fillWithSamples recursively sets v to non-zero sample data. showTag is the field's struct tag "show", which says how much of the
// value may be displayed. Every part that must stay hidden contains the word "very", so that a test can detect a leak.
func fillWithSamples(v reflect.Value, showTag string) {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[json.RawMessage]():
		v.SetBytes([]byte(`"very secret"`))
	case kind == reflect.String:
		samplesByTag := map[string]string{"plain": "a", "url": "/a?key=very"}
		v.SetString(cmp.Or(samplesByTag[showTag], "very secret"))
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillWithSamples(v.Elem(), showTag)
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if tag := v.Type().Field(i).Tag; tag.Get("json") != "-" {
				fillWithSamples(v.Field(i), tag.Get("show"))
			}
		}
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillWithSamples(v.Index(0), showTag)
	case kind == reflect.Array:
		for i := range v.Len() {
			// A header, or an edit of a header, is an array that ends with the header's value, such as {name, value}. Only the value is secret.
			isHeader := showTag == "headers" || showTag == "edits"
			isName := isHeader && i < v.Len()-1
			fillWithSamples(v.Index(i), filter.IfElse(isName, "plain", showTag))
		}
	}
}

func sampleFilters() (filters []model.Filter, shared []*model.Shared) {
	for _, kind := range all.Kinds() {
		if kind.Module != "" {
			filters = append(filters, newFilledValue(kind.Prototype).(model.Filter))
		}
		for _, s := range kind.Shared {
			shared = append(shared, &model.Shared{Name: s.Prefix + "ab", Value: newFilledValue(s.Prototype)})
		}
	}
	return filters, shared
}

// fullModel returns a model that uses every pushed field at least once.
func fullModel(certificate []byte) *model.Model {
	clients := model.NewIPAllowList([]netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("2001:db8::/32")}, nil)
	identity := &model.Identity{
		ID: "0123456789abcdef0123456789abcdef", Certificate: []byte("certificate"), Key: model.Secret("key"),
		CA: []byte("authority"), Verify: true,
		Depth: 2, Name: "peers.test", ServerName: true, Protocols: []string{"TLSv1.3"}, Ciphers: "HIGH",
	}
	fastCGI := &model.FastCGI{
		ID: "f123456789abcdef0123456789abcdef", Index: "index.php", Params: []model.FastCGIParam{{Name: "A", Value: "b"}},
	}
	newRoute := func(kind model.PathType, path string) *model.Route {
		return &model.Route{
			Match:        model.Match{Path: model.PathMatch{Type: kind, Value: path}},
			Backends:     []model.Backend{{Upstream: "shop/web/80", Weight: 1}, {Upstream: "shop/new/80", Weight: 3}},
			Inline:       []model.Inline{model.RedirectHTTPS{Status: 308, KeepTrailingSlash: true}},
			Timeouts:     model.Timeouts{Connect: 2 * time.Second, Send: 3 * time.Second, Read: 4 * time.Second},
			Retry:        model.Retry{Tries: 2, Total: 9 * time.Second},
			MaxBodyBytes: 5 << 20, CookiePath: "/shop", NoAccessLog: true, MustBuffer: true, FixedTimeout: true,
			Profile: model.Profile{
				Protocol: model.ProtocolHTTPS, HTTP10: true, Buffering: true, RequestUnbuffered: true, RetryNonIdempotent: true,
				BodyClass:  model.Body16M,
				BodyBuffer: 16, RetryOn: model.RetryError, BufferSize: 64, Buffers: 8, BusyBuffers: 192, MaxTempFile: 5,
				Identity: identity.ID, BodyMinutes: 10,
			},
			Source: model.Source{Kind: "Ingress", Namespace: "shop", Name: "web", Service: "web", Port: "80"},
		}
	}
	restricted := newRoute(model.PathPrefix, "/guarded")
	restricted.Clients = clients.ID
	restricted.PeerHost = "$host.internal"
	restricted.Profile.PeerHost = true
	restricted.Profile.Protocol = model.ProtocolFastCGI
	restricted.Profile.Identity = ""
	restricted.Profile.FastCGI = fastCGI.ID
	restricted.Closings = []model.Closing{{
		Host: "a.example", Port: 80, For: model.Source{Kind: "HTTPRoute", Namespace: "shop", Name: "admin"},
		Match:  model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/guarded/admin"}, When: &model.Conditions{Method: "POST"}},
		Except: []model.Match{{Path: model.PathMatch{Type: model.PathExact, Value: "/guarded/admin/health"}}},
	}}
	hostOverride := newRoute(model.PathPrefix, "/renamed")
	hostOverride.Trace = &model.RouteTrace{On: true, Trust: true, Name: "checkout"}
	hostOverride.PeerHost = "shop.internal"
	hostOverride.Profile.PeerHost = true
	regexRewrite := newRoute(model.PathRegex, "/new(/|$)(.*)")
	regexRewrite.Trace = &model.RouteTrace{Off: true}
	regexRewrite.Match.Path.Under = "/new/"
	regexRewrite.Inline = append(regexRewrite.Inline, model.RewritePath{Parts: []model.RewritePart{{Literal: "/old/"}, {Group: 2}}})
	externalRewrite := newRoute(model.PathRegex, "/away(.*)")
	externalRewrite.Backends = nil
	externalRewrite.Inline = []model.Inline{
		model.RewritePath{Origin: "https://shop.example", Parts: []model.RewritePart{{Literal: "/"}, {Group: 1}}},
	}
	withFilters := newRoute(model.PathExact, "/stepped")
	filters, shared := sampleFilters()
	withFilters.Filters = filters
	withFilters.Profile.Steps = true
	broken := newRoute(model.PathExact, "/broken")
	broken.Unavailable = "its Service is missing"
	broken.Backends = nil
	secure := true
	peers := []model.Peer{
		{Address: netip.MustParseAddrPort("192.0.2.1:80"), Weight: 2}, {Address: netip.MustParseAddrPort("192.0.2.2:80"), Weight: 1, Down: true},
		{Address: netip.MustParseAddrPort("192.0.2.3:80"), Weight: 1, Draining: true},
	}
	return &model.Model{
		Settings: model.Settings{RedirectPort: 8443, NoTLSRedirectPrefixes: []string{"/.well-known/"}, DefaultCertificate: "shop/default"},
		Hosts: []*model.Host{
			{Name: "a.test", TLS: true, HSTS: true, Passthrough: true, Certificate: "shop/tls", Routes: []*model.Route{
				newRoute(model.PathExact, "/exact"), newRoute(model.PathPrefix, "/new"), restricted, hostOverride, regexRewrite, externalRewrite,
				broken, withFilters,
			}, Rest: &model.Route{Inline: []model.Inline{model.RedirectHTTPS{Status: 308}}, Source: broken.Source}},
		},
		Upstreams: sorted.Of(
			&model.Upstream{
				ID: "shop/new/80", Algorithm: model.ConsistentHash, Subset: 3, SameEndpoints: true, ClientIP: time.Hour,
				Hash: []model.HashPart{
					{Kind: model.HashVariable, Name: "uri"}, {Kind: model.HashHeader, Name: "x-user"}, {Kind: model.HashLiteral, Name: "-"},
				},
				Cookie: &model.Cookie{
					Name: "route", Persistent: true, Key: "very secret", Path: "/shop", Domain: "a.test", Expires: time.Hour, MaxAge: time.Minute,
					SameSite: model.SameSiteNone, ConditionalSameSiteNone: true, Secure: &secure, ChangeOnFailure: true, Port: "http",
				},
				Limits: model.Limits{
					PeerRequests: 10, Queue: 20, QueueTimeout: 2 * time.Second, Requests: 30, CancelAbandoned: true, FairQueue: true,
				},
				Ejection:        model.Ejection{Failures: 5, Base: 6 * time.Second, Max: 70 * time.Second, Statuses: []uint16{502, 503}},
				Budget:          model.RetryBudget{Percent: 10, MinPerSecond: 5},
				UpstreamOptions: model.UpstreamOptions{SlowStart: 30 * time.Second}, Peers: peers, Reserve: true, Outside: true,
				Pods: map[netip.AddrPort]netip.AddrPort{peers[0].Address: netip.MustParseAddrPort("10.244.1.2:80")},
				Clusters: &model.Clusters{
					Shares: []model.ClusterShare{{Name: "blue", Weight: 90}, {Name: "green", Standby: true}},
					First:  "blue", TestNetworks: []netip.Prefix{netip.MustParsePrefix("10.0.5.0/24")},
				},
			},
			&model.Upstream{ID: "shop/web/80", Ejection: model.Ejection{Off: true}, Budget: model.RetryBudget{Unlimited: true}},
		),
		Certificates: []*model.Certificate{{ID: "shop/tls", Chain: [][]byte{certificate, certificate}, Key: model.Secret("very secret")}},
		Clients:      []*model.IPAllowList{clients},
		Shared:       shared,
		Identities:   []*model.Identity{identity}, FastCGI: []*model.FastCGI{fastCGI},
	}
}

func selfSignedCertificate(t *testing.T) []byte {
	t.Helper()
	return testcert.Sign(nil, nil, &x509.Certificate{DNSNames: []string{"a.test"}, NotBefore: now, NotAfter: now.Add(time.Hour)}).Leaf.Raw
}

// encodedModel is a model together with the objects that the daemon would push for it. Tests share it, and must not change it.
type encodedModel struct {
	model *model.Model
	state luastate.State
}

func encodeModel(m *model.Model) encodedModel {
	return encodedModel{m, luastate.NewEncoder().Encode(m)}
}

type fieldMutator struct {
	targetIndex, visited int    // the index of the value to change, and the number of values visited so far
	path                 string // the path of the changed value, such as "Hosts[0].TLS"; empty if targetIndex is past the last value
}

func (m *fieldMutator) visit(v reflect.Value, path string) {
	if m.path != "" {
		return
	}
	// These types count as one value, although they are structs or slices.
	switch v.Interface().(type) {
	case netip.Addr, netip.AddrPort, netip.Prefix, time.Time, []byte, model.Secret, json.RawMessage:
		m.mutateIfTarget(v, path)
		return
	case sorted.List[*model.Upstream]: // the list is immutable, so visit a slice of its elements, and then rebuild it
		upstreams := v.Interface().(sorted.List[*model.Upstream]).Slice()
		m.visit(reflect.ValueOf(&upstreams).Elem(), path)
		v.Set(reflect.ValueOf(sorted.Of(upstreams...)))
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.Tag.Get("json") != "-" { // fields that are excluded from JSON are never pushed
				m.visit(v.Field(i), strings.TrimPrefix(path+"."+f.Name, "."))
			}
		}
	case reflect.Array:
		for i := range v.Len() {
			m.visit(v.Index(i), path+"["+strconv.Itoa(i)+"]")
		}
	case reflect.Slice:
		for i := range v.Len() {
			m.visit(v.Index(i), path+"["+strconv.Itoa(i)+"]")
		}
		if v.Len() > 0 {
			m.mutateIfTarget(v, path)
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			settableCopy := reflect.New(v.Type().Elem()).Elem()
			settableCopy.Set(v.MapIndex(key))
			m.visit(settableCopy, path)
			v.SetMapIndex(key, settableCopy)
		}
	case reflect.Pointer:
		if !v.IsNil() {
			m.visit(v.Elem(), path)
		}
	case reflect.Interface:
		settableCopy := reflect.New(v.Elem().Type()).Elem()
		settableCopy.Set(v.Elem())
		m.visit(settableCopy, path)
		v.Set(settableCopy)
	default:
		m.mutateIfTarget(v, path)
	}
}

func (m *fieldMutator) mutateIfTarget(v reflect.Value, path string) {
	index := m.visited
	m.visited++
	if index != m.targetIndex {
		return
	}
	m.path = path
	switch old := v.Interface().(type) {
	case netip.Addr:
		v.Set(reflect.ValueOf(old.Next()))
	case netip.AddrPort:
		v.Set(reflect.ValueOf(netip.AddrPortFrom(old.Addr(), old.Port()+1)))
	case netip.Prefix:
		v.Set(reflect.ValueOf(netip.PrefixFrom(old.Addr(), old.Bits()+1)))
	case time.Time:
		v.Set(reflect.ValueOf(old.Add(time.Hour)))
	case time.Duration:
		v.Set(reflect.ValueOf(old + 2*time.Second))
	case []byte, model.Secret:
		changed := slices.Clone(v.Bytes())
		changed[len(changed)-1] ^= 1
		v.SetBytes(changed)
	case json.RawMessage:
		v.SetBytes([]byte(`"other"`))
	case model.PathType:
		otherValidType := map[model.PathType]string{model.PathExact: "prefix", model.PathPrefix: "exact", model.PathRegex: "prefix"}
		v.SetString(otherValidType[old])
	default:
		switch {
		case v.Kind() == reflect.Slice:
			v.Set(v.Slice(0, v.Len()-1))
		case v.Kind() == reflect.Bool:
			v.SetBool(!v.Bool())
		case v.Kind() == reflect.String:
			v.SetString(v.String() + "x")
		case v.CanInt():
			v.SetInt(v.Int() + 1)
		default:
			v.SetUint(v.Uint() + 1)
		}
	}
}

// A mutation is a copy of fullModel in which only the value at path differs.
type mutation struct {
	path string
	encodedModel
}

// encodedMutations is filled by the first test that needs it, because encoding is the most expensive step of these tests.
var encodedMutations struct {
	once     sync.Once
	original encodedModel
	all      []mutation
}

func forEachMutation(t *testing.T, check func(path string, before, after encodedModel)) {
	t.Helper()
	certificate := selfSignedCertificate(t)
	encodedMutations.once.Do(func() {
		encodedMutations.original = encodeModel(fullModel(certificate))
		for n := 0; ; n++ {
			mutator, mutated := fieldMutator{targetIndex: n}, fullModel(certificate)
			mutator.visit(reflect.ValueOf(mutated), "")
			if mutator.path == "" {
				return
			}
			encodedMutations.all = append(encodedMutations.all, mutation{mutator.path, encodeModel(mutated)})
		}
	})
	for _, m := range encodedMutations.all {
		check(m.path, encodedMutations.original, m.encodedModel)
	}
}
