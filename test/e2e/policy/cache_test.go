package policy_test

import (
	"cmp"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// The cache is small, so that tests can reach its limits. With 16 MiB, a cacheable response may have 64 KiB, and a response of unknown
// length is aborted after 1 MiB, unless a client is reading it.
const (
	cacheSpace    = 16 << 20
	cacheSettings = "proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1, cacheSpace: 16MiB}"
)

// expiredHeaders make a response stale as soon as it arrives, so that tests need not wait for it to expire.
var expiredHeaders = []string{"Cache-Control: max-age=10", "Age: 20"}

// cacheSite is the fixture for tests of the response cache. It has its own daemon, because the tests fill the cache and kill nginx.
type cacheSite struct {
	*daemon
	origin *cacheOrigin
	ca     *tls.Certificate
}

func (s *cacheSite) client(t *testing.T, host string) cacheClient {
	return cacheClient{site: &site{daemon: s.daemon, t: t}, base: "http://" + host + ".test"}
}

// cachePolicy returns an EdgePolicy in the namespace "default", which the namespace "other" may use too.
func cachePolicy(name, spec string) string {
	return fmt.Sprintf("apiVersion: headgate.io/v1alpha1\nkind: EdgePolicy\nmetadata: {name: %s}\nspec: {shareWith: [other], %s}", name, spec)
}

func cacheIngress(name, service, policies string, annotations ...string) string {
	return cacheIngressSpec{name: name, service: service, policies: policies, annotations: annotations}.manifest()
}

type cacheIngressSpec struct {
	name        string
	namespace   string // "" means "default"
	host        string // "" means <name>.test
	service     string
	policies    string
	annotations []string // each is "name: value", without the ingress-nginx prefix
	hasTLS      bool
}

func (spec cacheIngressSpec) manifest() string {
	identityFields := "name: " + spec.name
	if spec.namespace != "" {
		identityFields += ", namespace: " + spec.namespace
	}
	annotationFields := fmt.Sprintf("headgate.io/policies: %q", spec.policies)
	for _, a := range spec.annotations {
		annotationFields += ", nginx.ingress.kubernetes.io/" + a
	}
	host := cmp.Or(spec.host, spec.name+".test")
	tlsHosts := ""
	if spec.hasTLS {
		tlsHosts = "{hosts: [" + host + "]}"
	}
	return fmt.Sprintf(`apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {%s, annotations: {%s}}
spec:
  ingressClassName: edge
  tls: [%s]
  rules: [{host: %s, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]`,
		identityFields, annotationFields, tlsHosts, host, spec.service)
}

// cacheRoutes serves rules.test through Gateway API, with the policy "stale" on the Gateway. Its format argument is the HTTP port.
const cacheRoutes = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, annotations: {headgate.io/policies: stale}}
spec: {gatewayClassName: headgate, listeners: [{name: http, protocol: HTTP, port: %s, hostname: rules.test}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: rules}
spec:
  parentRefs: [{name: edge}]
  rules:
    - {backendRefs: [{name: web, port: 80}], timeouts: {request: 60s}, retry: {codes: [502, 503], attempts: 1}}
    - {backendRefs: [{name: web, port: 80}], matches: [{headers: [{name: X-Version, value: "2"}]}]}
    - {backendRefs: [{name: web, port: 80}], matches: [{headers: [{name: X-Version, value: "3"}]}]}
    - backendRefs: [{name: web, port: 80}]
      matches: [{path: {value: /live}}]
      filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: disabled}}]`

func newCacheSite(t *testing.T) *cacheSite {
	s := &cacheSite{daemon: newDaemon(t, cacheSettings), origin: newCacheOrigin(t), ca: testcert.Issue(nil, "ca")}
	product.DependOnSources(t)
	originAddress := s.origin.address()
	httpPort := s.HTTP[strings.LastIndex(s.HTTP, ":")+1:]
	const password = "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=" // the hash of "password"
	s.Write("site.yaml", product.Class("edge"),
		// All Services lead to the same origin.
		product.Service{Name: "web"}.At(originAddress),
		product.Service{Name: "next"}.At(originAddress),
		product.Service{Name: "web", Namespace: "other"}.At(originAddress),
		product.Service{Name: "counted", Annotations: `headgate.io/max-requests: "50"`}.At(originAddress),

		// These policies differ only in their cache settings.
		cachePolicy("plain", "cache: {ttl: 1h}"),
		cachePolicy("short", "cache: {ttl: 1s}"),
		cachePolicy("disabled", "cache: {disabled: true}"),
		cachePolicy("stale", "cache: {ttl: 1h, staleIfError: 1h}"),
		cachePolicy("updating", "cache: {stale: 1h}"),

		// pages.test combines the cache with a 404 page that says "gone". breaker.test combines the cache with a circuit breaker.
		cachePolicy("pages", "cache: {ttl: 1h, stale: 1h}, pages: {configMap: pages}"), cacheIngress("pages", "web", "pages"),
		"apiVersion: v1\nkind: ConfigMap\nmetadata: {name: pages}\ndata: {404.html: gone}",
		cachePolicy("breaker", "cache: {staleIfError: 1h}, breaker: {failures: 50%, minRequests: 2, window: 1m, pause: 10m}"),
		cacheIngress("breaker", "web", "breaker"),

		// The users ann and bob have API keys and passwords. The CA verifies client certificates.
		cachePolicy("keys", "cache: {ttl: 1h}, authenticate: [{apiKey: {secret: keys, from: X-Badge}}]"),
		"apiVersion: v1\nkind: Secret\nmetadata: {name: keys}\nstringData: {ann: key-of-ann-0123456789, bob: key-of-bob-0123456789}",
		fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: users}\nstringData: {auth: \"ann:%s\\nbob:%[1]s\"}", password),
		fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: ca}\nstringData: {ca.crt: %q}", testcert.CertificatePEM(s.ca)),

		cacheIngress("plain", "web", "plain"),
		cacheIngress("short", "web", "short"),
		cacheIngress("stale", "scaled", "stale"),
		cacheIngress("updating", "counted", "updating"),
		cacheIngress("keys", "web", "keys"),
		cacheIngress("live", "web", "plain", "proxy-read-timeout: '3600'"),
		cacheIngressSpec{name: "other", namespace: "other", service: "web", policies: "default/plain"}.manifest(),
		cacheIngress("basic", "web", "plain", "auth-type: basic", "auth-secret: users"),
		cacheIngress("external", "web", "plain", "auth-url: 'http://web.default.svc/verify'"),
		cacheIngressSpec{
			name: "certificate", service: "web", policies: "plain", hasTLS: true, annotations: []string{"auth-tls-secret: default/ca"},
		}.manifest(),
		cacheIngress("cors", "web", "plain", "enable-cors: 'true'", "cors-allow-origin: 'https://a.test, https://b.test'"),
		cacheIngress("split", "web", "plain"),
		cacheIngressSpec{
			name: "split-canary", host: "split.test", service: "next", policies: "plain",
			annotations: []string{"canary: 'true'", "canary-by-header: X-Canary"},
		}.manifest(),
		fmt.Sprintf(cacheRoutes, httpPort))
	// The Service "scaled" has its own file, so that a test can remove its endpoints.
	s.Write("scaled.yaml", product.Service{Name: "scaled"}.At(originAddress))
	s.Start()
	s.Settle(t)
	// The cache space is divided among the namespaces that use it. Use both now, so that their shares do not change during the tests.
	s.client(t, "plain").fetch("/")
	s.client(t, "other").fetch("/")
	return s
}

func TestCache(t *testing.T) {
	t.Parallel()
	s := newCacheSite(t)
	t.Run("hits and purges", s.testHitsAndPurges)
	t.Run("lifetimes", s.testLifetimes)
	t.Run("what is not stored", s.testUncacheableResponses)
	t.Run("downloads", s.testDownloadsWithoutALengthComplete)
	t.Run("large downloads", s.testALargeDownloadLastsAsLongAsItsClient)
	t.Run("offers to upgrade", s.testADroppedUpgradeUsesTheCache)
	t.Run("renewed logins", s.testARenewedLoginIsNotCached)
	t.Run("a 304 that forbids storing", s.testRevalidationCanForbidStoring)
	t.Run("streams", s.testStreamsAreNotBuffered)
	t.Run("signed links", s.testSignedURLsBypassCache)
	t.Run("writes", s.testLocationHeaderInvalidatesEntry)
	t.Run("users", s.testSeparatesUsers)
	t.Run("variants", s.testSeparatesVariants)
	t.Run("updates", s.testBackgroundRefresh)
	t.Run("errors", s.testStaleIfError)
	t.Run("an open breaker", s.testOpenCircuitBreaker)
	t.Run("rules", s.testHTTPRouteRules)
	t.Run("disk", s.testDiskSpacePerNamespace)
	t.Run("a new master", s.testSurvivesNginxMasterCrash)
	t.Run("no cache any more", s.testFilesGoWithTheLastCache)
}

// The policy in cached-shop.yaml adds Accept-Language to the cache key, and ignores the analytics and theme cookies. Raising its version
// purges the cache without a reload, and a POST purges one URL.
func (s *cacheSite) testHitsAndPurges(t *testing.T) {
	manifests := product.Read(t, "testdata/cached-shop.yaml")
	generation := s.Status(t).Proxy.Generation // changes with each reload of nginx
	s.Write("cached-shop.yaml", manifests)
	s.Settle(t)
	c := s.client(t, "shop")
	first := c.expectMissThenHit("/")
	c.expectMissThenHit("/", "Accept-Language: de")
	// The ignored cookies do not matter, and a client's no-cache does not force a miss. Any other cookie, here cart, bypasses the cache.
	c.expectCacheStatus("HIT", "/", "Cookie: _ga_X1=1; theme=dark", "Cache-Control: no-cache")
	c.expectCacheStatus("BYPASS", "/", "Cookie: theme=dark", "Cookie: cart=1")
	if got := c.withMethod(http.MethodHead).fetch("/"); got.Header.Get(cacheStatusHeader) != "HIT" || got.Header.Get("Age") == "" {
		t.Errorf("HEAD: %+v", got)
	}
	if got := c.fetch("/", "Range: bytes=1-3"); got.Header.Get(cacheStatusHeader) != "HIT" || got.Body != first[1:4] {
		t.Errorf("a range: %+v", got)
	}
	// There were five hits: two in expectMissThenHit, one with the ignored cookies, the HEAD request and the range request.
	product.AwaitText(t, `headgate_proxy_cache_requests_total{policy="default/site",result="HIT"} 5`, func() string {
		return c.send(httpclient.Request{URL: "http://" + s.Metrics + "/metrics", Via: http.DefaultTransport}).Body
	})

	// Raise the policy's version. Both languages must miss again.
	s.Write("cached-shop.yaml", strings.Replace(manifests, "version: 1", "version: 2", 1))
	if s.Settle(t).Proxy.Generation != generation {
		t.Error("nginx was reloaded")
	}
	c.expectMissThenHit("/")
	c.expectMissThenHit("/", "Accept-Language: de")
	// A POST to / purges that URL in every language.
	c.withMethod(http.MethodPost).expectCacheStatus("BYPASS", "/")
	c.expectMissThenHit("/", "Accept-Language: de")
	if text := s.Output("explain", "http://shop.test/"); !strings.Contains(text, "may come from the cache (policy default/site)") {
		t.Error(text)
	}
}

// The policy's ttl applies only to responses that state no lifetime. Expired responses with an ETag are revalidated.
func (s *cacheSite) testLifetimes(t *testing.T) {
	short, c := s.client(t, "short"), s.client(t, "plain") // their policies have a ttl of 1 s and of 1 h
	short.expectCacheStatus("MISS", "/default")
	withMaxAge := withResponseHeaders("/stated", "Cache-Control: max-age=3600", "Age: 1000")
	short.expectMissThenHit(withMaxAge)
	product.Until(t, "the ttl ends", func() bool { return short.fetch("/default").Header.Get(cacheStatusHeader) == "EXPIRED" })
	// The Age must continue from the origin's 1000 seconds, so it has four digits.
	if got := short.fetch(withMaxAge); got.Header.Get(cacheStatusHeader) != "HIT" || len(got.Header.Get("Age")) != len("1000") {
		t.Errorf("%+v", got)
	}
	c.expectMissThenHit("/chunked?chunked&size=9000")
	c.expectMissThenHit("/missing?status=404")

	noCacheURL := withResponseHeaders("/checked", "Cache-Control: no-cache", `ETag: "1"`)
	first := c.expectCacheStatus("MISS", noCacheURL)
	second := c.expectCacheStatus("REVALIDATED", noCacheURL)
	if first != second {
		t.Errorf("revalidation changed the body from %q to %q", first, second)
	}
	c.expectCacheStatus("REVALIDATED", noCacheURL)
	// The cache is empty for this URL, and the client's conditional request gets a 304. The proxy must store the origin's full response
	// anyway. That response is already stale, so the proxy revalidates it for the next client.
	expiredURL := withResponseHeaders("/renewed", append(expiredHeaders, `ETag: "1"`)...)
	if got := c.fetch(expiredURL, `If-None-Match: "1"`); got.Status != http.StatusNotModified {
		t.Errorf("%+v", got)
	}
	c.expectCacheStatus("REVALIDATED", expiredURL)
}

func (s *cacheSite) testUncacheableResponses(t *testing.T) {
	c := s.client(t, "plain")
	for _, target := range []string{
		withResponseHeaders("/a", "Set-Cookie: a=b"), withResponseHeaders("/a", "Cache-Control: max-age=60", "Cache-Control: private"),
		withResponseHeaders("/a", "Cache-Control: no-store"),
		withResponseHeaders("/a", "Cache-Control: private", "X-Accel-Expires: 60"), withResponseHeaders("/a", "Vary: Accept", "Vary: *"),
		"/a?size=70000", // larger than the limit of 64 KiB
		withResponseHeaders("/a", "Content-Type: text/event-stream") + "&chunked&size=9000",
	} {
		// The proxy remembers that the URL is not cacheable, so later requests bypass the cache instead of waiting for each other.
		firstBody := c.expectCacheStatus("MISS", target)
		secondBody := c.expectCacheStatus("BYPASS", target)
		if firstBody == secondBody {
			t.Errorf("%s was stored", target)
		}
	}
	// A server error is not stored, but the proxy does not remember its URL as uncacheable either.
	c.expectCacheStatus("MISS", "/failed?status=500")
	c.expectCacheStatus("MISS", "/failed?status=500")
	// Requests with credentials or a method override neither fill nor read the cache.
	for i, header := range []string{"Authorization: Bearer a", "Cookie: a=b", "X-Api-Key: a", "X-HTTP-Method-Override: PUT"} {
		target := withResponseHeaders(fmt.Sprint("/credentials", i), "Cache-Control: public, max-age=3600")
		c.expectCacheStatus("BYPASS", target, header)
		c.expectMissThenHit(target)
		c.expectCacheStatus("BYPASS", target, header)
	}
}

// Each download is larger than the size at which the cache aborts a response without a length, and lasts until the cache would notice.
func (s *cacheSite) testDownloadsWithoutALengthComplete(t *testing.T) {
	c := s.client(t, "plain")
	const size = cacheSpace / 8
	for _, headers := range [][]string{
		{"Content-Type: application/zip"}, {"Content-Type: text/csv"}, {"Content-Type: application/vnd.example"},
		{"Content-Type: application/json", `Content-Disposition: Attachment; filename="export.json"`},
	} {
		got := c.send(get(c.base + withResponseHeaders("/export", headers...) + fmt.Sprint("&chunked&pause&size=", size)))
		if got.Err != nil || len(got.Body) < size {
			t.Errorf("%s: %v after %d bytes", headers, got.Err, len(got.Body))
		}
	}
	for _, mediaType := range []string{
		"text/html; charset=utf-8", "application/javascript", "text/css", "image/png", "font/woff2", "application/ld+json", "text/xml",
	} {
		c.expectMissThenHit(withResponseHeaders("/asset", "Content-Type: "+mediaType, "Content-Disposition: inline") + "&chunked&size=9000")
	}
	c.expectMissThenHit(withResponseHeaders("/known", "Content-Type: application/zip", "Content-Disposition: attachment"))
	c.expectCacheStatus("MISS", "/empty?status=204")
	c.expectCacheStatus("HIT", "/empty?status=204")
}

func (s *cacheSite) testRevalidationCanForbidStoring(t *testing.T) {
	c := s.client(t, "plain")
	for _, control := range []string{"private", "max-age=60, No-Store"} {
		const expired = "Cache-Control: max-age=0, stale-if-error=3600"
		path := "/" + control[:3]
		target := withResponseHeaders(path, expired, `ETag: "1"`) + "&control304=" + url.QueryEscape(control)
		stored := c.expectCacheStatus("MISS", target)
		got := c.fetch(target)
		if got.Header.Get(cacheStatusHeader) != "REVALIDATED" || got.Body != stored || got.Header.Get("Cache-Control") != control {
			t.Errorf("%s: %+v", control, got)
		}
		if c.expectCacheStatus("BYPASS MISS", target) == stored {
			t.Errorf("%s: the entry is still served", control)
		}
		s.origin.failures.Store(path, hangUp)
		if got := c.send(get(c.base + target)); got.Body == stored {
			t.Errorf("%s: the entry replaces an error", control)
		}
	}
	// The 304 may also go to an update in the background, which no client sees.
	target := withResponseHeaders("/updated", "Cache-Control: max-age=0, stale-while-revalidate=3600", `ETag: "1"`) + "&control304=private"
	stored := c.expectCacheStatus("MISS", target)
	product.Until(t, "the entry is dropped", func() bool { return c.fetch(target).Body != stored })

	kept := withResponseHeaders("/public", "Cache-Control: no-cache", `ETag: "1"`) + "&control304=public"
	c.expectCacheStatus("MISS", kept)
	c.expectCacheStatus("REVALIDATED", kept)
	c.expectCacheStatus("REVALIDATED", kept)
}

// With every kind of authentication, each user has separate cache entries, and no credential is written to disk.
func (s *cacheSite) testSeparatesUsers(t *testing.T) {
	basic := func(userAndPassword string) string {
		return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(userAndPassword))
	}
	// These hosts authenticate with API keys, with passwords, and with an external server, which accepts any X-Badge.
	for host, users := range map[string][]string{
		"keys":     {"X-Badge: key-of-ann-0123456789", "X-Badge: key-of-bob-0123456789"},
		"basic":    {basic("ann:password"), basic("bob:password")},
		"external": {"X-Badge: ann", "X-Badge: bob"},
	} {
		c := s.client(t, host)
		ann, bob := users[0], users[1]
		first := c.expectMissThenHit("/me", ann)
		c.expectMissThenHit("/me", bob)
		c.expectMissThenHit("/me?token=key-of-ann", ann) // A credential in the URL must not reach the disk either.
		if again := c.expectCacheStatus("HIT", "/me", ann); again != first {
			t.Errorf("%s: %q, and then %q", host, first, again)
		}
		if got := c.fetch("/me", basic("ann:wrong")); got.Status != http.StatusUnauthorized {
			t.Errorf("%s without credentials: %+v", host, got)
		}
	}
	c := s.client(t, "certificate")
	for range 2 { // two different certificates with the same subject
		client := c.HTTPClient()
		client.TLS = &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{*testcert.Issue(s.ca, "client")}}
		transport := client.Transport()
		transport.DisableKeepAlives = true
		c.base, c.via = "https://certificate.test", transport
		c.expectMissThenHit("/me")
	}
	encodedPassword := base64.StdEncoding.EncodeToString([]byte("ann:password"))
	s.walkCache(t, func(path string, _ fs.FileInfo) {
		text, _ := os.ReadFile(path)
		if strings.Contains(string(text), "key-of-ann") || strings.Contains(string(text), encodedPassword) {
			t.Errorf("%s holds a credential", path)
		}
	})
}

// Requests get separate cache entries if they differ in the canary, the CORS origin, a header that Vary names, or only in the last
// character of a very long path.
func (s *cacheSite) testSeparatesVariants(t *testing.T) {
	split, cors, c := s.client(t, "split"), s.client(t, "cors"), s.client(t, "plain")
	split.expectMissThenHit("/", "X-Canary: always")
	split.expectMissThenHit("/")
	for _, origin := range []string{"https://a.test", "https://b.test"} {
		cors.expectMissThenHit("/", "Origin: "+origin)
		if got := cors.fetch("/", "Origin: "+origin); got.Header.Get("Access-Control-Allow-Origin") != origin {
			t.Errorf("%s: %+v", origin, got)
		}
	}
	varying := withResponseHeaders("/varying", "Vary: X-A", "Vary: X-B")
	for _, headers := range [][]string{{"X-A: 1", "X-B: 1"}, {"X-A: 2", "X-B: 1"}, {"X-A: 1", "X-B: 2"}} {
		c.expectMissThenHit(varying, headers...)
	}
	for _, last := range []string{"1", "2"} {
		c.expectMissThenHit("/" + strings.Repeat("long", 500) + last)
	}

	// The Ingress "moved" moves to the namespace "other", with the same host, policy and Service name. It must not get the entries of the
	// namespace "default".
	s.Write("moved.yaml", cacheIngress("moved", "web", "default/plain"))
	s.Settle(t)
	s.client(t, "moved").expectMissThenHit("/")
	s.Write("moved.yaml", cacheIngressSpec{name: "moved", namespace: "other", service: "web", policies: "default/plain"}.manifest())
	s.Settle(t)
	s.client(t, "moved").expectMissThenHit("/")
}

// A stale response is served while it is refreshed in the background. The Service of updating.test allows only 50 concurrent requests. The
// test causes 60 refreshes, so it would fail if a finished refresh still counted as a request in progress.
func (s *cacheSite) testBackgroundRefresh(t *testing.T) {
	c := s.client(t, "updating")
	target := withResponseHeaders("/updated", expiredHeaders...)
	lastBody := c.expectCacheStatus("MISS", target)
	for i := range 60 {
		if i == 30 {
			c.base = "https://updating.test" // the second half uses HTTP/2, and a new cache entry
			lastBody = ""
			c.expectCacheStatus("MISS", target)
		}
		// Each request gets the stale response and starts a refresh. A changed body shows that a refresh has finished.
		product.Until(t, "the cached response is replaced", func() bool {
			before := lastBody
			lastBody = c.expectCacheStatus("STALE UPDATING", target)
			return lastBody != before
		})
	}
	// A 503 leaves the stale entry in place, but a 403 or 404 removes it.
	s.origin.failures.Store("/updated", http.StatusServiceUnavailable)
	c.expectCacheStatus("STALE UPDATING", target)
	c.expectCacheStatus("STALE UPDATING", target)
	s.origin.failures.Store("/updated", http.StatusForbidden)
	product.Until(t, "the 403 replaces the cached response", func() bool { return c.fetch(target).Status == http.StatusForbidden })

	// The 404 must also remove the entry if the policy replaces the 404 with its own error page.
	paged := s.client(t, "pages")
	deleted := withResponseHeaders("/deleted", expiredHeaders...)
	paged.expectCacheStatus("MISS", deleted)
	s.origin.failures.Store("/deleted", http.StatusNotFound)
	product.Until(t, "the error page replaces it", func() bool { return paged.fetch(deleted).Body == "gone" })
}

// With staleIfError, a stale response hides backend errors, unless the response's own stale-if-error period has passed.
func (s *cacheSite) testStaleIfError(t *testing.T) {
	c := s.client(t, "stale")
	expiredURL := withResponseHeaders("/failing", expiredHeaders...)
	// This response may be served until it is 10 + 5 seconds old, but it is already 20 seconds old when it arrives.
	tooOldURL := withResponseHeaders("/failing", "Cache-Control: max-age=10, stale-if-error=5", "Age: 20", `ETag: "1"`)
	storedBody := c.expectCacheStatus("MISS", expiredURL)
	freshBody := c.expectMissThenHit("/fresh")
	c.expectCacheStatus("MISS", tooOldURL)
	for _, failure := range []int{http.StatusInternalServerError, http.StatusServiceUnavailable, hangUp} {
		s.origin.failures.Store("/failing", failure)
		if got := c.fetch(expiredURL); got.Status != http.StatusOK || got.Header.Get(cacheStatusHeader) != "STALE" || got.Body != storedBody {
			t.Errorf("failure %d: %+v", failure, got)
		}
		got := c.fetch(tooOldURL)
		if got.Status < http.StatusInternalServerError {
			t.Errorf("failure %d after the stale-if-error period: %+v, want a server error", failure, got)
		}
		if failure != hangUp && !strings.Contains(got.Body, "own page") {
			t.Errorf("failure %d after the stale-if-error period: %+v, want the origin's error page", failure, got)
		}
	}
	s.Write("scaled.yaml", product.Service{Name: "scaled"}.At()) // scales the Service to zero endpoints
	s.Settle(t)
	if c.expectCacheStatus("STALE", expiredURL) != storedBody || c.expectCacheStatus("HIT", "/fresh") != freshBody {
		t.Error("the cached responses changed when the Service lost its endpoints")
	}
	// A request that the cache cannot serve gets 503: the entry is too old, there is no entry, or a cookie bypasses the cache.
	for _, got := range []httpclient.Response{c.fetch(tooOldURL), c.fetch("/unknown"), c.fetch("/fresh", "Cookie: a=b")} {
		if got.Status != http.StatusServiceUnavailable {
			t.Errorf("without endpoints: %+v", got)
		}
	}
}

// Errors that the cache hides still open the circuit breaker. While it is open, only cached responses are served.
func (s *cacheSite) testOpenCircuitBreaker(t *testing.T) {
	c := s.client(t, "breaker")
	expiredURL := withResponseHeaders("/broken", expiredHeaders...)
	stored := c.expectCacheStatus("MISS", expiredURL)
	s.origin.failures.Store("/broken", http.StatusInternalServerError)
	for range 10 {
		c.expectCacheStatus("STALE", expiredURL)
	}
	// The origin has recovered, but the breaker stays open for 10 minutes, so the response is still the stale one.
	s.origin.failures.Delete("/broken")
	if got := c.expectCacheStatus("STALE", expiredURL); got != stored {
		t.Errorf("%q, and then %q", stored, got)
	}
	if got := c.fetch("/unknown"); got.Status != http.StatusServiceUnavailable || got.Header.Get("Retry-After") == "" {
		t.Errorf("%+v", got)
	}
}

// Each rule of an HTTPRoute has its own cache entries, and a rule can disable the cache of its Gateway.
func (s *cacheSite) testHTTPRouteRules(t *testing.T) {
	c := s.client(t, "rules")
	c.expectMissThenHit("/")
	c.expectMissThenHit("/", "X-Version: 2")
	c.expectMissThenHit("/", "X-Version: 3")
	if got := c.fetch("/live"); got.Status != http.StatusOK || got.Header.Get(cacheStatusHeader) != "" {
		t.Errorf("cache.disabled: %+v", got)
	}
	// Stale responses must also work for the first rule, which has a timeout and retries.
	revalidatedURL := withResponseHeaders("/rule", "Cache-Control: max-age=10, stale-while-revalidate=3600", "Age: 20")
	first := c.expectCacheStatus("MISS", revalidatedURL)
	product.Until(t, "the cached response is replaced", func() bool { return c.expectCacheStatus("STALE UPDATING", revalidatedURL) != first })
	expiredURL := withResponseHeaders("/rule", expiredHeaders...)
	c.expectCacheStatus("MISS", expiredURL)
	for _, failure := range []int{http.StatusServiceUnavailable, hangUp} {
		s.origin.failures.Store("/rule", failure)
		c.expectCacheStatus("STALE", expiredURL)
		c.expectCacheStatus("STALE UPDATING", revalidatedURL)
	}
}

func (s *cacheSite) walkCache(t *testing.T, visit func(string, fs.FileInfo)) {
	files, err := filepath.Glob(filepath.Join(s.StateDir, "bodies", "cache*", "*"))
	product.Must(t, err)
	if len(files) == 0 {
		t.Fatal("the cache has no files")
	}
	for _, file := range files {
		if info, err := os.Stat(file); err == nil { // the file may have been evicted meanwhile
			visit(file, info)
		}
	}
}

// A namespace that floods the cache is limited to its half of the disk space, and cannot evict the other namespace's entries. plain.test is
// in the namespace "default", and other.test is in the namespace "other".
func (s *cacheSite) testDiskSpacePerNamespace(t *testing.T) {
	quiet, greedy := s.client(t, "plain"), s.client(t, "other")
	const quietEntries, greedyBodySize = 20, 60_000
	for i := range quietEntries {
		quiet.expectMissThenHit(fmt.Sprint("/kept", i))
	}
	for i := range 3 * cacheSpace / 2 / greedyBodySize { // 1.5 times the whole cache space
		greedy.expectCacheStatus("MISS", fmt.Sprintf("/%d?size=%d", i, greedyBodySize))
	}
	product.Eventually(t, func() error {
		var used int64
		s.walkCache(t, func(_ string, info fs.FileInfo) {
			if info.Size() >= greedyBodySize { // Only the greedy namespace has files this large.
				used += info.Size()
			}
		})
		if used > cacheSpace/2 {
			return fmt.Errorf("one of two namespaces uses %d bytes", used)
		}
		return nil
	})
	for i := range quietEntries {
		quiet.expectCacheStatus("HIT", fmt.Sprint("/kept", i))
	}
}

// After nginx's master is killed, its children must end, including the cache manager. The new nginx has lost the
// invalidations, so it must not serve the old files.
func (s *cacheSite) testSurvivesNginxMasterCrash(t *testing.T) {
	c := s.client(t, "plain")
	master := s.Status(t).Proxy.MasterPID
	stored := c.expectMissThenHit("/lasting")
	c.withMethod("PUT").fetch("/lasting")
	processTitle := func(pid int) string {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // it is empty once the process has ended
		return string(text)
	}
	managesCache := func(pid int) bool { return strings.HasPrefix(processTitle(pid), "nginx: cache ") }
	children := product.Children(t, master)
	if !slices.ContainsFunc(children, managesCache) {
		t.Fatal("nginx has no cache manager")
	}
	s.SkipErrorLogCheck = true // the crash may leave alerts in nginx's error log
	product.Must(t, syscall.Kill(master, syscall.SIGKILL))
	s.Await(t, "another master runs", func(now admin.Status) bool { return now.Proxy.Reachable && now.Proxy.MasterPID != master })
	product.Until(t, "the old processes end", func() bool {
		return !slices.ContainsFunc(children, func(pid int) bool { return strings.HasPrefix(processTitle(pid), "nginx: ") })
	})
	s.Settle(t)
	s.client(t, "other").fetch("/") // both namespaces use the cache again, so each has the same share of the space as before the crash
	if got := c.expectMissThenHit("/lasting"); got == stored {
		t.Errorf("the response from before the write is back: %q", got)
	}
}
