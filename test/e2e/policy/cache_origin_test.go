package policy_test

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
)

// cacheOrigin is the backend for tests of the response cache. Every response body has a new serial number, so two equal bodies prove a
// cache hit. These query parameters control the response:
//   - h: a header line to send; it may be repeated.
//   - control304: the Cache-Control of a 304.
//   - status, size: the status code, and the number of padding bytes.
//   - chunked: omit Content-Length.
//   - pause: wait before ending the body.
//   - endless: repeat the body forever.
//   - live: send one line, and then keep the response open.
//
// Tests inject errors through the field failures instead, because a different URL would have a different cache key.
type cacheOrigin struct {
	*httptest.Server
	serial   atomic.Int64
	live     atomic.Int64 // the number of open "live" and "endless" responses
	failures sync.Map     // maps a path to an error status, or to hangUp
}

// hangUp is the failure that closes the connection without a response.
const hangUp = -1

func newCacheOrigin(t *testing.T) *cacheOrigin {
	o := &cacheOrigin{}
	o.Server = httptest.NewServer(o)
	t.Cleanup(o.Close)
	return o
}

func (o *cacheOrigin) address() string { return o.Listener.Addr().String() }

func (o *cacheOrigin) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/verify" { // acts as an authentication server that returns no user name
		if r.Header.Get("X-Badge") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		} else if r.Header.Get("X-Badge") == "renewing" {
			w.Header().Set("Set-Cookie", fmt.Sprint("session=", o.serial.Add(1)))
		}
		return
	}
	if failure, fails := o.failures.Load(r.URL.Path); fails {
		if failure == hangUp {
			panic(http.ErrAbortHandler)
		}
		http.Error(w, "the backend's own page", failure.(int))
		return
	}
	query := r.URL.Query()
	for _, line := range query["h"] {
		name, value, _ := strings.Cut(line, ": ")
		w.Header().Add(name, value)
	}
	if tag := w.Header().Get("ETag"); tag != "" && tag == r.Header.Get("If-None-Match") {
		if control := query.Get("control304"); control != "" {
			w.Header().Set("Cache-Control", control)
		}
		w.WriteHeader(http.StatusNotModified)
		return
	}
	if query.Has("live") {
		o.live.Add(1)
		defer o.live.Add(-1)
		_, _ = io.WriteString(w, "first event\n")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
		return
	}
	size, _ := strconv.Atoi(query.Get("size"))
	status, _ := strconv.Atoi(cmp.Or(query.Get("status"), "200"))
	body := fmt.Sprintf("answer %d;%s", o.serial.Add(1), strings.Repeat(".", size))
	if !query.Has("chunked") {
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	}
	w.Header().Set("Accept-Ranges", "bytes")
	w.WriteHeader(status)
	_, err := io.WriteString(w, body)
	if query.Has("pause") {
		time.Sleep(500 * time.Millisecond) // the cache measures its downloads every 200 ms
	}
	endless := query.Has("endless") && r.Method == http.MethodGet
	if endless {
		o.live.Add(1)
		defer o.live.Add(-1)
	}
	for endless && err == nil {
		time.Sleep(time.Millisecond) // limits the rate, and so the size of nginx's file
		_, err = io.WriteString(w, body)
	}
}

// withResponseHeaders returns path with a query that makes cacheOrigin respond with the given headers.
func withResponseHeaders(path string, headers ...string) string {
	return path + "?" + url.Values{"h": headers}.Encode()
}

// cacheClient sends requests to one base URL, such as http://plain.test, and checks how the cache handles them.
type cacheClient struct {
	*site
	base, method string
	via          http.RoundTripper // nil opens a new connection for each request
}

const cacheStatusHeader = "X-Cache-Status"

func (c cacheClient) fetch(target string, headers ...string) httpclient.Response {
	c.t.Helper()
	return c.send(httpclient.Request{Method: c.method, URL: c.base + target, Header: headers, Via: c.via}).Must(c.t)
}

func (c cacheClient) withMethod(method string) cacheClient {
	c.method = method
	return c
}

// expectCacheStatus sends a request and returns the response body. The cache status must be one of the words in allowed, such as "HIT"
// or "STALE UPDATING".
func (c cacheClient) expectCacheStatus(allowed, target string, headers ...string) string {
	c.t.Helper()
	got := c.fetch(target, headers...)
	if result := got.Header.Get(cacheStatusHeader); result == "" || !strings.Contains(allowed, result) {
		c.t.Fatalf("%s%s with %q: %d %s %.40q, want %s", c.base, target, headers, got.Status, result, got.Body, allowed)
	}
	return got.Body
}

// expectMissThenHit sends a request twice, checks that the second response is a cached copy of the first, and returns the body.
func (c cacheClient) expectMissThenHit(target string, headers ...string) string {
	c.t.Helper()
	first := c.expectCacheStatus("MISS", target, headers...)
	if second := c.expectCacheStatus("HIT", target, headers...); second != first {
		c.t.Fatalf("%s%s with %q: %.40q, and then %.40q", c.base, target, headers, first, second)
	}
	return first
}
