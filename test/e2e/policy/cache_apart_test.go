package policy_test

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"headgate/test/kit/product"
)

// The response cache must never give one user's response to another. This test covers identities that come from a trusted proxy, a
// plugin, an nginx snippet or a token. A cache miss for the second user proves that the two users have separate entries.
func TestCacheBehindAProxy(t *testing.T) {
	t.Parallel()
	plugins := product.PublicDir(t)
	product.Replace(t, filepath.Join(plugins, "org.lua"), `return { access = function(r) r:set_header("X-Org", r:header("X-Badge")) end }`)
	s, origin := newDaemon(t, cacheSettings+"\ntrustedProxies: [127.0.0.0/8]\nuseForwardedHeaders: true\npluginDir: "+plugins).site(t), newCacheOrigin(t)
	secure := httptest.NewTLSServer(origin)
	t.Cleanup(secure.Close)
	key := strings.Repeat("k", 32)
	s.backend("web", origin)
	s.apply("service-secure", product.Service{Name: "secure"}.At(secure.Listener.Addr().String()))
	s.secret("keys", "a.hmac", key)
	s.policy("cache", "cache: {ttl: 1h, staleIfError: 1h}")
	s.policy("org", "plugins: [{name: org}]")
	s.policy("tokens", "authenticate: [{jwt: {issuer: app, audiences: [shop], secret: keys, from: X-Badge}}], except: [{path: /tokens/open}]")
	// The arguments are the name, the path prefix, the policies, and optionally an annotation with its value.
	s.ingress("plain", "/", "cache")
	s.ingress("plugin", "/plugin", "cache, org")
	s.ingress("tokens", "/tokens", "cache, tokens")
	s.ingress("sent", "/sent", "cache", "configuration-snippet", "proxy_set_header X-Org $http_x_org; proxy_set_header Authorization $http_authorization;")
	s.ingress("input", "/input", "cache", "configuration-snippet", `more_set_input_headers "X-Org: $http_x_org";`)
	s.ingress("moved", "/moved", "", "configuration-snippet", "rewrite ^ /files/$http_x_org last;")
	s.apply("ingress-tls", cacheIngress("tls", "secure", "cache", "backend-protocol: HTTPS"))
	s.write("class", product.Class("edge"))
	s.Start()
	client := func(t *testing.T, host string) cacheClient {
		own := *s
		own.t = t
		return cacheClient{site: &own, base: "http://" + host}
	}

	t.Run("what the proxy says", func(t *testing.T) { client(t, s.host).keepsForwardedApart() })
	// A header that a plugin or snippet sets is part of the cache key, even if the client already sent the same value.
	t.Run("a header that keeps its value", func(t *testing.T) {
		c := client(t, s.host)
		for _, path := range []string{"/plugin", "/sent", "/input"} {
			c.stores(path, "X-Badge: ann", "X-Org: ann")
			c.stores(path, "X-Badge: bob", "X-Org: bob")
		}
		c.gets("BYPASS", "/sent", "Authorization: Bearer a")
	})
	t.Run("a rewrite into another route", func(t *testing.T) {
		c := client(t, s.host)
		if c.ask("/moved", "X-Org: ann").Body == c.ask("/moved", "X-Org: bob").Body {
			t.Error("two rewritten paths share a cached response")
		}
	})
	t.Run("a token in any header", func(t *testing.T) {
		c := client(t, s.host)
		for _, org := range []string{"a", "b"} { // both tokens have the same subject
			token := "X-Badge: " + signJWT(t, jose.HS256, []byte(key), jwtClaims{"org": org}, nil)
			c.stores("/tokens", token)
			c.gets("BYPASS", "/tokens/open", token)
		}
	})
	t.Run("TLS to the backend", func(t *testing.T) { client(t, "tls.test").coversATLSBackend(origin) })
	if strings.Contains(product.ErrorLogs(s.Dir), "uninitialized") {
		t.Error("requests have written warnings into the error log")
	}
}

// checkForwardedHeadersInKey checks that a trusted proxy's identity, host and scheme headers separate cache entries. The client IP and
// the request ID do not, unless the response asks for that with Vary.
func (c cacheClient) keepsForwardedApart() {
	for _, name := range []string{"X-Forwarded-Email", "Tailscale-User-Login", "X-Consumer-ID", "X-SSL-Cert", "X-Forwarded-Prefix", "X-Forwarded-Host"} {
		c.stores("/me", name+": ann")
		c.stores("/me", name+": bob")
	}
	c.stores("/me")
	c.stores("/me", "X-Forwarded-Proto: https")
	c.gets("HIT", "/me", "X-Forwarded-For: 192.0.2.1", "X-Real-IP: 192.0.2.1", "CF-Connecting-IP: 192.0.2.1", "X-Request-ID: 1")
	for _, vary := range []string{"X-Original-Forwarded-For", "Accept,\tX-Org"} {
		target := sending("/varying", "Vary: "+vary)
		if c.ask(target, "X-Forwarded-For: 192.0.2.1", "X-Org: ann").Body == c.ask(target, "X-Forwarded-For: 192.0.2.2", "X-Org: bob").Body {
			c.t.Errorf("Vary: %q has no effect", vary)
		}
	}
}

// checkStaleResponsesOverTLS checks that the cache serves stale responses of an HTTPS backend while it revalidates them, while the
// backend fails, and while the Service has no endpoints.
func (c cacheClient) coversATLSBackend(origin *cacheOrigin) {
	fresh := c.stores("/fresh?chunked&size=9000")
	updated := sending("/updated", "Cache-Control: max-age=10, stale-while-revalidate=3600", "Age: 20")
	first := c.gets("MISS", updated)
	product.Until(c.t, "the cached response is replaced", func() bool { return c.gets("STALE UPDATING", updated) != first })
	covered := sending("/failing", expired...)
	c.gets("MISS", covered)
	for _, failure := range []int{http.StatusServiceUnavailable, hangUp} {
		origin.failures.Store("/failing", failure)
		c.gets("STALE", covered)
	}
	c.apply("service-secure", product.Service{Name: "secure"}.At())
	c.gets("STALE", covered)
	if got := c.ask("/unknown"); got.Status != http.StatusServiceUnavailable || c.gets("HIT", "/fresh?chunked&size=9000") != fresh {
		c.t.Errorf("without endpoints: %+v", got)
	}
}
