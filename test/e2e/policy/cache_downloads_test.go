package policy_test

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"testing"

	"headgate/test/kit/product"
)

// A response of unknown length that exceeds a sixteenth of the cache is downloaded only for a client.
func (s *cacheSite) testALargeDownloadLastsAsLongAsItsClient(t *testing.T) {
	c := s.client(t, "plain")
	const size = cacheSpace / 4
	export := withResponseHeaders("/large", "Content-Type: application/json") + fmt.Sprint("&chunked&pause&size=", size)
	if got := c.expectCacheStatus("MISS", export); len(got) < size {
		t.Errorf("the export ends after %d bytes", len(got))
	}

	awaitAbort := func(target string) {
		t.Helper()
		product.Until(t, "the download is aborted", func() bool { return s.origin.live.Load() == 0 })
		c.withMethod(http.MethodHead).expectCacheStatus("BYPASS", target)
	}
	const endless = "/stream?endless&chunked&size=10000"
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, c.base+endless, nil)
	product.Must(t, err)
	response, err := c.transport("").RoundTrip(request)
	product.Must(t, err)
	if n, err := io.CopyN(io.Discard, response.Body, 2*size); err != nil {
		t.Errorf("a stream is cut after %d bytes: %v", n, err)
	}
	product.Must(t, response.Body.Close())
	awaitAbort(endless)

	// nginx asks the backend for the body of a HEAD request too. The client keeps its connection, but will never read that body.
	c.via = c.transport("")
	c.withMethod(http.MethodHead).expectCacheStatus("MISS", endless+"&head")
	c.via = nil
	product.Until(t, "the URL is banned", func() bool {
		return c.withMethod(http.MethodHead).fetch(endless+"&head").Header.Get(cacheStatusHeader) == "BYPASS"
	})
	awaitAbort(endless + "&head")
}

func (s *cacheSite) testADroppedUpgradeUsesTheCache(t *testing.T) {
	c := s.client(t, "plain")
	c.expectMissThenHit("/offered")
	for offer, want := range map[string]string{"TLS/1.2": "HIT", "h2c": "HIT", "websocket": "BYPASS", "SPDY/3.1": "BYPASS"} {
		c.expectCacheStatus(want, "/offered", "Connection: Upgrade", "Upgrade: "+offer)
	}
}

// The authentication server renews the session with each request, so each response must have a cookie of its own.
func (s *cacheSite) testARenewedLoginIsNotCached(t *testing.T) {
	c := s.client(t, "external")
	target := withResponseHeaders("/renewed", "Cache-Control: public, max-age=3600")
	seen := map[string]bool{}
	for _, want := range []string{"MISS", "HIT", "HIT"} {
		got := c.fetch(target, "X-Badge: renewing").Header
		cookies := got.Values("Set-Cookie")
		if got.Get(cacheStatusHeader) != want || len(cookies) != 1 || seen[cookies[0]] || got.Get("Cache-Control") != "private, max-age=3600" {
			t.Fatalf("want a private %s with a new cookie, got %v", want, got)
		}
		seen[cookies[0]] = true
	}
}

// nginx expires the files while nginx.conf has the cache, which is until the next reload.
func (s *cacheSite) testFilesGoWithTheLastCache(t *testing.T) {
	s.client(t, "plain").expectMissThenHit("/last")
	manifests, err := filepath.Glob(filepath.Join(s.Manifests, "*.yaml"))
	product.Must(t, err)
	for _, path := range manifests {
		if name := filepath.Base(path); name != "site.yaml" {
			s.Remove(name)
		}
	}
	s.Write("site.yaml", product.Class("edge"), product.Service{Name: "web"}.At(s.origin.address()), cacheIngress("plain", "web", ""))
	s.Settle(t)
	s.Configure(cacheSettings + "\nclientBodyTimeout: 47s")
	product.Must(t, s.Command("reload").Run())
	product.Eventually(t, func() error {
		if files, _ := filepath.Glob(filepath.Join(s.StateDir, "bodies", "cache*", "*")); len(files) > 0 { // the pattern is valid
			return fmt.Errorf("%d files are left", len(files))
		}
		return nil
	})
}
