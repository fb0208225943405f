package diff

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"io/fs"
	"maps"
	"math/big"
	"net/netip"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/api/diffreport"
	"headgate/gateway/annotations"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/internal/sorted"
	"headgate/test/kit/search"
)

// The daemon encodes its routing model as JSON and pushes it to the Lua code in nginx. The tests in this file use reflection to change
// the model's fields one at a time. They check that `headgate diff` describes each change, and that Lua reads each pushed field.
//
// A pushed object has a key, such as "upstream/shop/web/80", and a JSON body. The key points to the hash of the body, under which the body
// is stored.
// A route's profile holds the proxy settings that must be written into nginx.conf.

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

// sampleFilters returns one filter of each kind that has a Lua module, and one value of each type that filters share.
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

// fullModel returns a model that uses every pushed field at least once. certificate is in DER form.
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
	restricted.PeerHost = "$host.internal" // the Host header for the backend
	restricted.Profile.PeerHost = true
	restricted.Profile.Protocol = model.ProtocolFastCGI
	restricted.Profile.Identity = ""
	restricted.Profile.FastCGI = fastCGI.ID
	// Closings lists the requests that this route must reject, because they belong to another rule that has an access check.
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
	regexRewrite.Match.Path.Under = "/new/" // the literal text with which the regex begins
	regexRewrite.Inline = append(regexRewrite.Inline, model.RewritePath{Parts: []model.RewritePart{{Literal: "/old/"}, {Group: 2}}})
	externalRewrite := newRoute(model.PathRegex, "/away(.*)")
	externalRewrite.Backends = nil
	externalRewrite.Inline = []model.Inline{
		model.RewritePath{Origin: "https://shop.example", Parts: []model.RewritePart{{Literal: "/"}, {Group: 1}}},
	}
	withFilters := newRoute(model.PathExact, "/stepped") // the pushed JSON calls a route's filters "steps"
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
			}, Rest: &model.Route{Inline: []model.Inline{model.RedirectHTTPS{Status: 308}}, Source: broken.Source}}, // Rest is the fallback route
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
				Limits:   model.Limits{PeerRequests: 10, Queue: 20, QueueTimeout: 2 * time.Second, Requests: 30},
				Ejection: model.Ejection{Failures: 5, Base: 6 * time.Second, Max: 70 * time.Second, Statuses: []uint16{502, 503}},
				Budget:   model.RetryBudget{Percent: 10, MinPerSecond: 5}, SlowStart: 30 * time.Second, Peers: peers, Reserve: true, Outside: true,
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
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	// now is the fixed time that all tests of this package use.
	template := &x509.Certificate{SerialNumber: big.NewInt(7), DNSNames: []string{"a.test"}, NotBefore: now, NotAfter: now.Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// encodedModel is a model together with the objects that the daemon would push for it. Tests share it, and must not change it.
type encodedModel struct {
	model *model.Model
	state luastate.State
}

func encodeModel(m *model.Model) encodedModel {
	return encodedModel{m, luastate.NewEncoder().Encode(m)}
}

// diffModels returns the changes of pushed objects that `headgate diff` reports. before is the model that the daemon serves, and after is
// the model that the edited manifests give.
func diffModels(t *testing.T, before, after encodedModel) []diffreport.Change {
	t.Helper()
	daemonState := Applied{
		Known: true, Pointers: map[string]string{}, BodySizesByHash: map[string]int{}, Config: minimalNginxConfig(before.model),
		Identities: Identities(before.model.Identities),
	}
	for _, o := range before.state.Objects() {
		daemonState.Pointers[o.Key] = o.Hash
		daemonState.BodySizesByHash[o.Hash] = len(o.Body)
	}
	var report diffreport.Report
	// `headgate diff` builds a model from the manifests, finds the objects that differ, and describes them. Run only the last two steps.
	c := comparison{current: daemonState, daemon: &fakeDaemon{t: t, state: DaemonState{State: before.state}}, report: &report}
	desired := plan.Desired{Config: minimalNginxConfig(after.model), State: after.state}
	delta := plan.Diff(c.appliedState(), desired).Delta
	references := c.references(t.Context(), desired, after.model.Settings.DefaultProfile) // turns IDs in the bodies into readable settings
	c.reportPushes(t.Context(), delta, desired.State, references)
	return report.Pushes
}

// minimalNginxConfig returns only the parts of the nginx configuration that are needed to describe the pushed objects of m.
func minimalNginxConfig(m *model.Model) nginxconf.Config {
	c := nginxconf.Config{Identities: m.Identities, FastCGI: m.FastCGI}
	for _, h := range m.Hosts {
		for _, r := range h.Routes {
			c.ProfileList = append(c.ProfileList, r.Profile)
		}
	}
	return c
}

// fieldMutator walks through all values of a model and changes exactly one of them.
type fieldMutator struct {
	targetIndex, visited int    // the index of the value to change, and the number of values visited so far
	path                 string // the path of the changed value, such as "Hosts[0].TLS"; empty if targetIndex is past the last value
}

// visit calls mutateIfTarget for every leaf value and every non-empty slice in v.
func (m *fieldMutator) visit(v reflect.Value, path string) {
	if m.path != "" {
		return // The target has been changed.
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

// mutateIfTarget counts v as visited. If v is the target, it gets a small change: for example, a number grows by 1, and a slice loses
// its last element.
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
		changed[len(changed)-1] ^= 1 // Flip the last bit.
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

// forEachMutation calls check once per value of fullModel, with the original model and a copy in which only that value differs.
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

// unpushedFields lists the fields that can change without a push, because nginx workers do not need them. Each key is a regular
// expression for paths in fullModel, such as "Hosts[0].Routes[6].Clients". Its value only documents the reason.
func unpushedFields() map[string]string {
	return map[string]string{
		`Settings\..*`:                  "settings that Lua does not need are only in nginx.conf",
		`Identities.*|FastCGI.*`:        "these are in nginx.conf, and a real change also changes their ID",
		`.*\.Retry\.NonIdempotent`:      "part of the profile",
		`.*\.Regex`:                     "follows from the types of the paths",
		`.*\.(Vague|Invalid|Yields)`:    "pushed only for Gateway API hosts, and fullModel has only an Ingress host",
		`.*\.Variant\..*`:               "pushed only for Gateway API hosts, and fullModel has only an Ingress host",
		`.*\.Under`:                     "only matters for a regex that competes with other paths",
		`.*\.Literal`:                   "unused if the rewrite part is a capture group",
		`.*Routes[^.]*\.Rule`:           "the rule number is only displayed",
		`.*\.Policies.*`:                "each check names its policy",
		`.*\.Unavailable`:               "the reason is only displayed; clients always get 503",
		`.*Routes\[6\]\.Clients`:        "route 6 is /broken, which rejects all clients anyway",
		`.*\.Rest\..*`:                  "a host's fallback route has no match, no backend and no checks",
		`.*Peers\[2\]\.Weight`:          "peer 2 is draining, and a draining peer has no weight",
		`Upstreams\[1\]\..*`:            "this upstream has turned off ejection and the retry budget",
		`.*\.(NotBefore|NotAfter|Keep)`: "the dates are part of the certificate, and a kept certificate is not pushed",
	}
}

// derivedFields lists the fields that need no description of their own, because in practice they only change together with something
// else. Each key is a regular expression for field paths. Its value names the annotation or field that the diff describes instead.
func derivedFields() map[string]string {
	return map[string]string{
		`.*\.Profile\.BodyClass`:   "proxy-body-size",
		`.*\.Profile\.Calls`:       "the backend of a filter",
		`.*\.Profile\.BodyFilter`:  "the filter of package plugins",
		`.*\.Profile\.Supervised`:  "the filter of package delivery",
		`.*\.To\.Profile`:          "the backend of a filter",
		`.*\.Edits\.List.*`:        "the summary and the ID of the edits",
		`.*\.Origin\.Except`:       "the other checks of the same policy",
		`.*\.Origin\.Owner`:        "the other checks of the same policy",
		`.*\.Program`:              "the ID of the program",
		`.*\.From\[[34]\]`:         "the name of the upstream", // elements 3 and 4 are a canary's Service and port
		`.*\.Profile\.Cache`:       "the cache filter",
		`.*\.Profile\.Steps`:       "the filters",
		`.*\.Profile\.Filters`:     "the filters of a rule",
		`.*\.Profile\.Tuning.*`:    "the summary of the rules",
		`.*\.Rest\.Invalid`:        "the backend, which a host's fallback route lacks",
		`.*\.Trace\.On`:            "enable-opentelemetry",
		`.*\.Profile\.ErrorPages`:  "custom-http-errors",
		`.*\.Profile\.PeerHost`:    "upstream-vhost",
		`.*\.Profile\.BodyMinutes`: "proxy-read-timeout and proxy-send-timeout",
		`.*\.Source\.Service`:      "the name of the upstream",
		`.*\.For\.(Service|Port)`:  "the object that a closed path belongs to",
		`.*\.Source\.Port`:         "the name of the upstream",
	}
}

// compileKeys returns a regular expression that matches a whole path if any key of patterns does.
func compileKeys(patterns map[string]string) *regexp.Regexp {
	return regexp.MustCompile("^(" + strings.Join(slices.Sorted(maps.Keys(patterns)), "|") + ")$")
}

// Every change of a pushed field must get a description in `headgate diff`. No description may reveal a secret or the hash of a secret.
// The test recognizes a secret by the word "very", which all secrets in fullModel contain.
func TestEveryFieldChangeIsDescribed(t *testing.T) {
	secretHash := sha256.Sum256([]byte("very secret"))
	unpushed, derived := compileKeys(unpushedFields()), compileKeys(derivedFields())
	forEachMutation(t, func(path string, before, after encodedModel) {
		changes := diffModels(t, before, after)
		if len(changes) == 0 && !unpushed.MatchString(path) {
			t.Errorf("%s is not pushed: encode it in gateway/luastate, or say here why not", path)
		}
		for _, change := range changes {
			text := strings.Join(change.Details, "\n")
			// unknownFields is the generic line that the diff prints if it cannot say what has changed.
			describedOnlyAsUnknown := text == unknownFields && !derived.MatchString(path)
			lacksDescription := text == "" || describedOnlyAsUnknown
			if change.Action == diffreport.Edit && lacksDescription {
				t.Errorf("%s: no description of the %s %s: add it to Describe of its filter, or of gateway/luastate", path, change.Kind, change.Name)
			}
			if strings.Contains(text, "secret\n") || strings.Contains(text, "very") || strings.Contains(text, hex.EncodeToString(secretHash[:4])) {
				t.Errorf("%s: reveals a secret: %s", path, text)
			}
		}
	})
}

// TestDescriptionsNameOnlyRealAnnotations checks the setting names in a diff. If a name looks like an annotation, such as
// "proxy-body-size", that annotation must exist.
func TestDescriptionsNameOnlyRealAnnotations(t *testing.T) {
	known := map[string]bool{}
	for _, a := range all.Annotations() {
		known[a.Name] = true
	}
	for _, a := range annotations.ServiceAnnotations() {
		known[annotations.ServicePrefix+"/"+a.Name] = true
	}
	annotationLike := regexp.MustCompile(`^(headgate\.io/.*|[a-z]+(-[a-z]+)+)$`)
	forEachMutation(t, func(path string, _, after encodedModel) {
		// The setting names of a filter depend on its values, so try each mutation of a filter. Skip the mutations of other fields.
		if !strings.Contains(path, ".Filters[") {
			return
		}
		desired := plan.Desired{State: after.state, Config: minimalNginxConfig(after.model)}
		references := (&comparison{}).references(t.Context(), desired, model.Profile{})
		for _, o := range desired.State.Objects() {
			for _, part := range luastate.Describe(o.Key, o.Body, references) {
				for _, s := range part.Settings {
					if annotationLike.MatchString(s.Name) && !known[s.Name] {
						t.Errorf("%s: there is no annotation %s", o.Key, s.Name)
					}
				}
			}
		}
	})
}

// fieldsUnreadByLua lists the exceptions to TestLuaReadsEveryField, each with the reason why it is pushed. There are none at present.
func fieldsUnreadByLua() map[string]string { return map[string]string{} }

// luaReaders maps each JSON object that the daemon pushes to the modules in lua/headgate that read it. Short lists keep the test strict,
// because it cannot tell a field from one of the same name in another table of these modules.
//
// A JSON object is named by its path: the kind of the pushed body, followed by the JSON keys that lead to the object. In the upstream
// {"cookie": {"name": "route"}}, the inner object has the path "upstream cookie".
//
// These JSON keys of a host need an explanation:
//   - "guarded" holds the fields of a route that has an IP allow-list.
//   - "closings" lists the requests that a route must reject.
//   - "elder" holds the path prefixes over which a more specific regex may win, as /api/v[12] does over /api.
func luaReaders() map[string]string {
	const routeReaders = "route/router route/request route/backend route/guarded route/dispatch route/uploads telemetry/tracing"
	return map[string]string{
		"host":                         "route/router route/matching/hosts",
		"host elder":                   "route/router",
		"host rules":                   "route/matching/hosts",
		"host routes":                  routeReaders,
		"host routes guarded":          routeReaders,
		"host routes redirect":         "route/router",
		"host routes guarded redirect": "route/router",
		"host routes closings":         "route/protection/deny_prefixes route/matching/conditions",
		"host routes closings except":  "route/protection/deny_prefixes",

		"upstream":                      "upstream/balancer upstream/runtime/members",
		"upstream cookie":               "upstream/affinity upstream/affinity/cookie upstream/affinity/persistent",
		"upstream limits":               "upstream/admission",
		"upstream ejection":             "upstream/runtime/members",
		"upstream budget":               "upstream/budget",
		"upstream clusters":             "upstream/clusters upstream/clusters/sticky upstream/runtime/clusters",
		"upstream clusters shares":      "upstream/runtime/clusters",
		"upstream clusters testClients": "http/address_list",

		"cert":    "listener/certificate",
		"sni":     "listener/certificate",
		"setting": "route/responses listener/certificate http/address_list",
	}
}

// TestLuaReadsEveryField finds fields that the daemon pushes, but that nginx never uses. It collects the keys of all pushed JSON, and
// searches the modules in luaReaders for a read of each key, through a variable of any name.
func TestLuaReadsEveryField(t *testing.T) {
	fieldsByPath := map[string]map[string]bool{} // the field names that occur, by the path of their JSON object
	seen := map[[2]string]bool{}                 // the kind and the hash of each body that has been decoded
	forEachMutation(t, func(_ string, _, after encodedModel) {
		for _, o := range after.state.Objects() {
			if o.Keep { // nginx keeps its current version, so nothing is pushed.
				continue
			}
			kind, name, _ := strings.Cut(o.Key, "/")
			// Treat the values that filters share as one kind of object.
			if slices.ContainsFunc(after.model.Shared, func(s *model.Shared) bool { return s.Name == name }) {
				kind = "shared"
			}
			if seen[[2]string{kind, o.Hash}] {
				continue
			}
			seen[[2]string{kind, o.Hash}] = true
			var body any
			if err := json.Unmarshal(o.Body, &body); err != nil {
				t.Fatal(err)
			}
			collectFieldNames(fieldsByPath, kind, body)
		}
	})
	for objectPath := range luaReaders() {
		if len(fieldsByPath[objectPath]) == 0 {
			t.Errorf("%q is never pushed: add it to fullModel, or remove it from luaReaders", objectPath)
		}
	}
	modules := luaModules(t)
	// Filters ("steps") and their shared values are read by many modules, and also through names in strings.
	mentioned := map[string]bool{}
	mention := search.Compile(t, `[."](\w+)`)
	for _, source := range modules {
		for _, match := range mention.FindAll(source) {
			mentioned[match[1]] = true
		}
	}
	for objectPath, names := range fieldsByPath {
		// Two JSON keys have no entries of their own in luaReaders:
		//   - "stepped" holds the fields of a route that has filters. Lua reads it like "guarded".
		//   - "rest" is a host's fallback route. Lua reads it like an element of "routes".
		objectPath = strings.NewReplacer("stepped", "guarded", "host rest", "host routes").Replace(objectPath)
		readers, isRead := luaReaders()[objectPath], mentioned
		if !strings.HasPrefix(objectPath, "host routes guarded steps") && !strings.HasPrefix(objectPath, "shared") {
			if readers == "" {
				t.Errorf("%q is pushed, but has no entry in luaReaders", objectPath)
				continue
			}
			isRead = map[string]bool{}
			for module := range strings.FieldsSeq(readers) {
				if modules[module] == "" {
					t.Errorf("luaReaders names %s, which does not exist", module)
				}
				maps.Copy(isRead, fieldsReadIn(modules[module]))
			}
		}
		for name := range names {
			_, listedAsUnread := fieldsUnreadByLua()[objectPath+" "+name]
			switch {
			case !isRead[name] && !listedAsUnread:
				t.Errorf("%s in %q is not read by Lua (searched: %s)", name, objectPath, cmp.Or(readers, "all modules"))
			case isRead[name] && listedAsUnread:
				t.Errorf("%s in %q is read by Lua, so remove it from fieldsUnreadByLua", name, objectPath)
			}
		}
	}
}

// fieldsReadIn returns the names of the fields that Lua source reads. A name in a string does not count, because the router copies fields
// by name whether or not anything uses them. Assignments, calls, and the fields of self and math do not count either.
func fieldsReadIn(source string) map[string]bool {
	names := map[string]bool{}
	ignored := `"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|\.\.|\b(?:self|math)\.\w+|\.\w+(?:\(| = )`
	for _, match := range regexp.MustCompile(ignored+`|\.(\w+)`).FindAllStringSubmatch(source, -1) {
		if match[1] != "" {
			names[match[1]] = true
		}
	}
	return names
}

func TestFieldsReadIn(t *testing.T) {
	got := fieldsReadIn(`x.set = any.a.b == self.own.c; f("y.quoted", y[1].d ..text, math.min, y.call())`)
	if want := []string{"a", "b", "c", "d"}; !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
		t.Errorf("got %v, want %q", got, want)
	}
}

// collectFieldNames adds the keys of every JSON object in value to found, under the object's path. It skips the contents of "exact"
// and "prefix", whose keys are URL paths and not field names.
func collectFieldNames(found map[string]map[string]bool, objectPath string, value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			collectFieldNames(found, objectPath, element)
		}
	case map[string]any:
		if found[objectPath] == nil {
			found[objectPath] = map[string]bool{}
		}
		for name, inner := range value {
			found[objectPath][name] = true
			if name != "exact" && name != "prefix" {
				collectFieldNames(found, objectPath+" "+name, inner)
			}
		}
	}
}

// luaModules returns the source of each module in lua/headgate without its comments, by a name such as "route/router".
func luaModules(t *testing.T) map[string]string {
	t.Helper()
	modules := map[string]string{}
	root := os.DirFS("../../lua/headgate")
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		name, isLua := strings.CutSuffix(path, ".lua")
		if err != nil || !isLua || entry.Name() == "_spec.lua" {
			return err
		}
		text, err := fs.ReadFile(root, path)
		modules[name] = search.StripLuaComments(string(text))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return modules
}
