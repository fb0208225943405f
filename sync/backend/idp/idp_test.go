package idp

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"go.uber.org/goleak"

	"headgate/gateway/filter"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/filter/blocktest"
	"headgate/gateway/jwk"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeProvider is an OpenID provider. Its TLS certificate is valid for 127.0.0.1 and example.com.
type fakeProvider struct {
	*httptest.Server
	down atomic.Bool
}

// startProvider serves a key set at /keys, and the discovery document at every other path. handlers overrides single paths.
func startProvider(t *testing.T, handlers map[string]http.HandlerFunc) *fakeProvider {
	t.Helper()
	public, _, _ := ed25519.GenerateKey(nil)
	s := &fakeProvider{}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch origin := "https://" + r.Host; {
		case s.down.Load():
			w.WriteHeader(http.StatusBadGateway)
		case handlers[r.URL.Path] != nil:
			handlers[r.URL.Path](w, r)
		case r.URL.Path == "/keys":
			_ = json.NewEncoder(w).Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{KeyID: "one", Key: public}}})
		default:
			_ = json.NewEncoder(w).Encode(metadata{
				Issuer: origin, JWKSURI: origin + "/keys", Authorization: origin + "/login", Token: origin + "/token",
				UserInfo:    "http://elsewhere.test/",
				AuthMethods: []string{"client_secret_post", "future"}, Scopes: []string{"offline_access"},
			})
		}
	}))
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

func (p *fakeProvider) ca() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.Certificate().Raw}))
}

// buildModel imitates the daemon, which tells the Cache what to fetch by giving it a routing model. Every hostname resolves to 127.0.0.1,
// except for refused.test, which gets no address.
//
// ca is the PEM content of the ConfigMap "ca", and known lists what the Cache has fetched so far.
func buildModel(t *testing.T, specs []provider.Spec, ca string, known []*snapshot.Provider) *model.Model {
	m := &model.Model{}
	upstreams := map[model.UpstreamID]*model.Upstream{}
	for _, spec := range specs {
		world := &blocktest.World{ConfigMaps: map[string]map[string]string{"ca": {"ca.crt": ca}}}
		source := provider.Read(filter.NewBlock(world.Env().Claim.Meta, "spec"), spec)
		resolve := func() (string, provider.Provider) {
			name, err := source.Resolve(world.Env())
			if err != nil {
				t.Error(err)
			}
			return name, world.Shared[name].(provider.Provider)
		}
		// Give the fake cluster what the Cache has already fetched for this provider. Only resolving the spec reveals the provider's ID.
		_, withoutFetchedData := resolve()
		providerID := withoutFetchedData.Fetch.ID
		if at := slices.IndexFunc(known, func(k *snapshot.Provider) bool { return k.ID == providerID }); at >= 0 {
			world.Fetched = known[at]
		}
		// Resolve again, with the fetched data. If that data has the URL of the keys, the provider's servers include the server of that URL.
		name, p := resolve()
		m.Shared = append(m.Shared, &model.Shared{Name: name, Value: p})
		for _, s := range p.Fetch.Servers {
			// The fake cluster names an upstream "HOST:PORT". The name is empty for refused.test, which is therefore skipped.
			if _, port, found := strings.Cut(string(s.Upstream), ":"); found {
				upstreams[s.Upstream] = &model.Upstream{ID: s.Upstream, Peers: []model.Peer{{Address: netip.MustParseAddrPort("127.0.0.1:" + port)}}}
			}
		}
	}
	m.Upstreams = sorted.Of(slices.Collect(maps.Values(upstreams))...)
	return m
}

// runCacheUntil runs a Cache for the providers in specs, and returns the first provider that satisfies the condition. After each change,
// runCacheUntil rebuilds the model, as the daemon does.
func runCacheUntil(t *testing.T, file, ca string, condition func(*snapshot.Provider) bool, specs ...provider.Spec) *snapshot.Provider {
	t.Helper()
	cache := New(file, slog.New(slog.DiscardHandler))
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = cache.Run(ctx) })
	for {
		known := cache.Known()
		if at := slices.IndexFunc(known, condition); at >= 0 {
			return known[at]
		}
		m := buildModel(t, specs, ca, known)
		cache.Want(m.Shared, m.Upstreams)
		select {
		case <-cache.Changed():
		case <-ctx.Done():
			text, _ := json.Marshal(known)
			t.Fatalf("no provider is as wanted: %s", text)
		}
	}
}

func fetchFinished(p *snapshot.Provider) bool { return !p.Pending() }
func hasError(p *snapshot.Provider) bool      { return p.Err != "" }
func newCacheFile(t *testing.T) string        { return filepath.Join(t.TempDir(), "providers.json") }

func redirect(to string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, to, http.StatusFound) }
}

// respondWith returns a handler that sends body, with "HOST" replaced by the request's host.
func respondWith(body string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, strings.ReplaceAll(body, "HOST", r.Host))
	}
}

// The provider redirects the request for its keys to another server. The Cache must follow the redirect, and record the final URL of the
// keys. It must drop two entries of the discovery document: the unknown authentication method "future", and the plain HTTP URL for
// UserInfo.
func TestDiscoveryAndARedirectToAnotherServer(t *testing.T) {
	t.Parallel()
	other := startProvider(t, nil)
	moved := strings.Replace(other.URL, "127.0.0.1", "example.com", 1) + "/keys"
	issuer := startProvider(t, map[string]http.HandlerFunc{"/keys": redirect(moved)})
	fetched := runCacheUntil(t, newCacheFile(t), issuer.ca(), fetchFinished, provider.Spec{Issuer: issuer.URL, CA: "ca", Login: true})
	want := snapshot.ProviderEndpoints{
		JWKS: moved, Authorization: issuer.URL + "/login", Token: issuer.URL + "/token", AuthMethods: []string{"client_secret_post"},
		SupportsOfflineAccess: true,
	}
	if fmt.Sprint(fetched.Endpoints) != fmt.Sprint(want) || len(fetched.Keys) != 1 || fetched.Err != "" {
		t.Errorf("got %+v, want one key and %+v", fetched, want)
	}
}

func TestKeysBeyondTheLimitAreCounted(t *testing.T) {
	t.Parallel()
	public, _, _ := ed25519.GenerateKey(nil)
	keys, _ := json.Marshal(jose.JSONWebKeySet{Keys: slices.Repeat([]jose.JSONWebKey{{Key: public}}, jwk.MaxKeys+3)})
	s := startProvider(t, map[string]http.HandlerFunc{"/keys": respondWith(string(keys))})
	p := runCacheUntil(t, newCacheFile(t), s.ca(), fetchFinished, provider.Spec{Issuer: s.URL, CA: "ca"})
	if len(p.Keys) != jwk.MaxKeys || p.ExcessKeys != 3 {
		t.Errorf("got %d keys and %d in excess, want %d and 3", len(p.Keys), p.ExcessKeys, jwk.MaxKeys)
	}
}

func TestFailures(t *testing.T) {
	t.Parallel()
	const discovery = "/.well-known/openid-configuration"
	for want, c := range map[string]struct {
		path    string
		handler http.HandlerFunc
	}{
		`the provider reports its issuer as "https://other.test"`: {discovery, respondWith(`{"issuer": "https://other.test"}`)},
		"not the metadata of an OpenID provider":                  {discovery, respondWith(`<html>`)},
		"its jwks_uri cannot be used: it is missing":              {discovery, respondWith(`{"issuer": "https://HOST"}`)},
		"https://refused.test/: the host has no address": {
			discovery, respondWith(`{"issuer": "https://HOST", "jwks_uri": "https://refused.test/?token"}`),
		},
		"https://refused.test: the host has no address": {"/keys", redirect("https://refused.test")},
		"it leads from https to http":                   {"/keys", redirect("http://keys.shop.svc/")},
		"redirected more than 3 times":                  {"/keys", redirect("/keys")},
		"larger than 256 KiB":                           {"/keys", respondWith(strings.Repeat(" ", 300<<10))},
		"it has no keys":                                {"/keys", respondWith(`{"keys": []}`)},
		"status 404":                                    {"/keys", http.NotFound},
		"it closes the connection":                      {"/keys", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }},
	} {
		s := startProvider(t, map[string]http.HandlerFunc{c.path: c.handler})
		p := runCacheUntil(t, newCacheFile(t), s.ca(), fetchFinished, provider.Spec{Issuer: s.URL, CA: "ca"})
		if !strings.Contains(p.Err, want) || p.Keys != nil {
			t.Errorf("got %+v, want %q", p, want)
		}
	}
}

func TestTheCertificateIsVerified(t *testing.T) {
	t.Parallel()
	s := startProvider(t, nil)
	for want, spec := range map[string]provider.Spec{
		"from an unknown authority": {Issuer: s.URL},
		"is not for other.test":     {Issuer: strings.Replace(s.URL, "127.0.0.1", "other.test", 1), CA: "ca"},
	} {
		if p := runCacheUntil(t, newCacheFile(t), s.ca(), fetchFinished, spec); !strings.Contains(p.Err, want) {
			t.Errorf("got %+v, want %q", p, want)
		}
	}
}

func TestStoredKeysSurviveRestartDuringProviderOutage(t *testing.T) {
	t.Parallel()
	s := startProvider(t, nil)
	file := newCacheFile(t)
	spec := provider.Spec{Issuer: s.URL, CA: "ca"}
	first := runCacheUntil(t, file, s.ca(), fetchFinished, spec)
	s.down.Store(true)
	p := runCacheUntil(t, file, s.ca(), hasError, spec)
	if len(p.Keys) != 1 || !slices.Equal(p.Keys, first.Keys) || p.KeysSince != first.KeysSince {
		t.Errorf("after a restart: %+v, want the key and timestamp of %+v", p, first)
	}
	if p.Endpoints.JWKS != s.URL+"/keys" {
		t.Errorf("after a restart, the URL of the keys is %q", p.Endpoints.JWKS)
	}
}

// The Cache starts with a corrupt file and a provider that is down. It must rename the file to *.refused, and retry until it has keys.
func TestAFailureIsTriedAgainAndADamagedFileSetAside(t *testing.T) {
	t.Parallel()
	s := startProvider(t, nil)
	file := newCacheFile(t)
	if err := os.WriteFile(file, []byte("[{"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.down.Store(true)
	runCacheUntil(t, file, s.ca(), func(p *snapshot.Provider) bool {
		if hasError(p) {
			s.down.Store(false) // the provider recovers after the first failed fetch
		}
		return p.Keys != nil && p.Err == ""
	}, provider.Spec{Issuer: s.URL, CA: "ca"})
	if _, err := os.Stat(file + ".refused"); err != nil {
		t.Error(err)
	}
}

// Twenty providers, at the paths /0 to /19, never respond. The provider at /late responds only once all twenty requests are in flight. Its
// keys must still be fetched.
func TestSlowProvidersDelayNoOther(t *testing.T) {
	t.Parallel()
	const slowProviders = 20
	var slowRequestsArrived sync.WaitGroup
	slowRequestsArrived.Add(slowProviders)
	var once [slowProviders]sync.Once
	handlers := map[string]http.HandlerFunc{"/late": func(w http.ResponseWriter, r *http.Request) {
		slowRequestsArrived.Wait()
		redirect("/keys")(w, r)
	}}
	for i := range slowProviders {
		handlers[fmt.Sprint("/", i)] = func(_ http.ResponseWriter, r *http.Request) {
			once[i].Do(slowRequestsArrived.Done) // counts each provider once, even if its request is repeated
			<-r.Context().Done()
		}
	}
	s := startProvider(t, handlers)
	var specs []provider.Spec
	for path := range handlers {
		specs = append(specs, provider.Spec{Issuer: "app", KeysURL: s.URL + path, CA: "ca"})
	}
	if p := runCacheUntil(t, newCacheFile(t), s.ca(), fetchFinished, specs...); p.Keys == nil {
		t.Errorf("the first fetch that ended: %+v", p)
	}
}

func TestLifetime(t *testing.T) {
	for header, want := range map[string]time.Duration{
		"": maxLifetime, "public, max-age=60": time.Minute, "max-age=0": minLifetime, "max-age=86400": maxLifetime, "s-max-age=1": maxLifetime,
	} {
		if got := cacheLifetime(http.Header{"Cache-Control": {header}}); got != want {
			t.Errorf("%q: %s, want %s", header, got, want)
		}
	}
}
