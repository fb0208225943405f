package longrequests_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// The cases take turns in one namespace, because the entries of the cache move when a further namespace begins to use it.
func TestTheCacheBesideAQueue(t *testing.T) {
	t.Parallel()
	first := newSite(t, startGateway(t, oneWorker))
	for i, c := range []struct {
		name, cache string
		check       func(*site, *pod)
	}{
		{"a hit does not wait", "ttl: 1h", checkHitsPassTheQueue},
		{"a slow reader of a hit keeps no pod idle", "ttl: 1h", checkSlowReader},
		{"a revalidation waits", "ttl: 1s, staleIfError: 1h", checkRevalidationsWait},
		{"only one request waits to refresh a stale entry", "ttl: 1s, stale: 1h", checkOneRefreshWaits},
		{"the request timeout ends the wait of a miss", "ttl: 1h", checkTimeoutOfAMiss},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &site{Gateway: first.Gateway, t: t, name: first.name, ingressAnnotations: "headgate.io/policies: cache"}
			s.Write(s.name+"-policy.yaml", keysSecret(s.name), fmt.Sprintf(`{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy,
 metadata: {name: cache, namespace: %s},
 spec: {authenticate: [{apiKey: {secret: keys, from: Authorization}}], cache: {%s, version: %d}}}`, s.name, c.cache, i+1))
			p := s.startPod("busy")
			s.apply(shortQueue(2), p)
			c.check(s, p)
		})
	}
}

func (s *site) expectCacheStatus(want, path string, header ...string) {
	s.t.Helper()
	got := s.expect(http.StatusOK, s.ingressURL()+path, append(header, keyOf("ann"))...)
	if status := got.Header.Get("X-Cache-Status"); status != want {
		s.t.Errorf("%s: the cache's status is %s, want %s", path, status, want)
	}
}

func (s *site) fillPod(p *pod) {
	s.begin(1, s.ingressURL()+"/hold", keyOf("ann"))
	s.awaitHeld(p, 1)
}

func checkHitsPassTheQueue(s *site, p *pod) {
	const english = "Accept-Language: en"
	s.expectCacheStatus("MISS", "/page")
	s.expectCacheStatus("MISS", "/varies", english)
	s.fillPod(p)
	otherLanguage := s.begin(1, s.ingressURL()+"/varies", keyOf("ann"), "Accept-Language: fr")
	s.awaitQueued(1)
	s.expectCacheStatus("HIT", "/page")
	s.expectCacheStatus("HIT", "/varies", english)
	s.expectAll(s.begin(30, s.ingressURL()+"/page", keyOf("ann")), http.StatusOK)
	s.expect(http.StatusUnauthorized, s.ingressURL()+"/page")

	otherUser := s.begin(1, s.ingressURL()+"/page", keyOf("bob"))
	s.awaitQueued(2)
	s.expect(http.StatusServiceUnavailable, s.ingressURL()+"/missing", keyOf("ann"))
	s.expectCacheStatus("HIT", "/page")
	if got := strings.Join(p.paths(), " "); got != "/page /varies /hold" {
		s.t.Errorf("the full pod got %s", got)
	}
	p.release()
	s.expectAll(otherLanguage, http.StatusOK)
	s.expectAll(otherUser, http.StatusOK)
	s.awaitCount("refusals", 1, func() int { return s.failures("backend-busy") })
}

func checkSlowReader(s *site, _ *pod) {
	s.expectCacheStatus("MISS", "/large")
	s.expectCacheStatus("MISS", "/page") // It gets its place only after the first request has ended.
	unread := s.HTTPClient().Open(s.t, httpclient.Request{URL: s.ingressURL() + "/large", Header: []string{keyOf("ann")}})
	s.expectCacheStatus("MISS", "/other")
	if got := httpclient.Read(unread).Must(s.t); got.Header.Get("X-Cache-Status") != "HIT" {
		s.t.Errorf("the large response has the headers %v", got.Header)
	}
}

// expire stores /page, which must have a lifetime of a second, and waits until that has passed.
func (s *site) expire() {
	s.expectCacheStatus("MISS", "/page")
	s.expectCacheStatus("MISS", "/later")
	product.Eventually(s.t, func() error {
		if s.get(s.ingressURL()+"/later", keyOf("ann")).Header.Get("X-Cache-Status") == "HIT" {
			return errors.New("the entry is still fresh")
		}
		return nil
	})
}

func checkRevalidationsWait(s *site, p *pod) {
	s.expire()
	s.fillPod(p)
	waiting := s.begin(2, s.ingressURL()+"/page", keyOf("ann"))
	s.awaitQueued(2)
	p.release()
	s.expectAll(waiting, http.StatusOK)
}

func checkOneRefreshWaits(s *site, p *pod) {
	s.expire()
	s.fillPod(p)
	refresh := s.begin(1, s.ingressURL()+"/page", keyOf("ann"))
	s.awaitQueued(1)
	s.expectAll(s.begin(5, s.ingressURL()+"/page", keyOf("ann")), http.StatusOK)
	s.awaitQueued(1)
	p.Reset()
	p.release()
	s.expectAll(refresh, http.StatusOK)
	s.awaitCount("refreshes", 1, func() int { return len(p.paths()) })
}

func checkTimeoutOfAMiss(s *site, p *pod) {
	s.fillPod(p)
	s.Write(s.name+"-route.yaml", `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute,
 metadata: {name: timed, namespace: `+s.name+`, annotations: {headgate.io/policies: cache}},
 spec: {parentRefs: [{name: edge, namespace: edge}], hostnames: [timed-`+s.name+`.route.test],
 rules: [{backendRefs: [{name: web, port: 80}], timeouts: {request: 200ms}}]}}`)
	s.Settle(s.t)
	s.expect(http.StatusServiceUnavailable, "http://timed-"+s.name+".route.test", keyOf("ann"))
}
