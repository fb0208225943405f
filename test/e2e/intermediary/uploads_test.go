package intermediary_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// The kernel's buffers cannot hold this body, so nginx is still writing when a pod closes the connection.
var largeBody = strings.Repeat("x", 12<<20)

func uploadSites() map[string]options {
	const unlimited = `proxy-body-size: "0"`
	return map[string]options{
		"buffered": {annotations: []string{unlimited, `proxy-request-buffering: "on"`}},
		"streamed": {annotations: []string{unlimited, `proxy-request-buffering: "off"`}},
		"route":    {isRoute: true, pods: tlsPods, verifiesPods: true},
	}
}

// upload ignores the outcome, because a client that is still sending may miss the response too.
func (s *site) upload(t *testing.T, method, body string, header ...string) {
	s.HTTPClient().Do(t.Context(), httpclient.Request{Method: method, URL: "http://" + s.host + "/upload", Header: header, Body: body})
}

func (s *site) hasEjected(pod int) bool {
	line := fmt.Sprintf("endpoint %s of %s/web/80 failed", s.podServers[pod].Listener.Addr(), s.namespace)
	return strings.Contains(product.ErrorLogs(s.Dir), line)
}

func (s *site) awaitReason(t *testing.T, reason string) {
	product.Until(t, "the access log has the reason "+reason, func() bool {
		for line := range strings.Lines(product.Read(t, s.accessLog)) {
			if strings.Contains(line, s.host) && strings.Contains(line, reason) {
				return true
			}
		}
		return false
	})
}

func TestAPodThatRefusesUploadsStaysInRotation(t *testing.T) {
	withDefaults.Get(t).forEachSite(t, uploadSites(), func(t *testing.T, s *site) {
		var probes atomic.Int32
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/upload" {
				sendRaw(w, "") // as if the reset always overtook the response
			} else if r.UserAgent() == "headgate-probe" {
				probes.Add(1)
			}
		})
		// Three failures in a row would eject a pod, and each of the two gets at least four.
		for _, method := range []string{"POST", "PUT", "POST", "POST", "POST", "POST", "POST", "POST"} {
			before := probes.Load()
			s.upload(t, method, largeBody)
			product.Until(t, "the pod is probed", func() bool { return probes.Load() > before })
		}
		before := probes.Load()
		s.upload(t, http.MethodPost, largeBody, token("NTLM", ntlmFirst))
		product.Until(t, "the probe after a login has the pod's protocol", func() bool { return probes.Load() > before })
		s.awaitReason(t, "upload-refused")
		if s.hasEjected(0) || s.hasEjected(1) {
			t.Error("a healthy pod was ejected")
		}
	})
}

func TestAPodThatFailsAllUploadsLeavesTheRotation(t *testing.T) {
	check := func(t *testing.T, s *site, body string, fail http.HandlerFunc) {
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			if fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)) == s.podServers[0].Listener.Addr().String() {
				fail(w, r)
			} else {
				_, _ = io.Copy(io.Discard, r.Body)
			}
		})
		product.Until(t, "the pod is ejected", func() bool {
			s.upload(t, http.MethodPost, body)
			return s.hasEjected(0)
		})
		if s.hasEjected(1) {
			t.Error("the healthy pod was ejected")
		}
	}
	withDefaults.Get(t).forEachSite(t, uploadSites(), func(t *testing.T, s *site) {
		check(t, s, largeBody, func(w http.ResponseWriter, _ *http.Request) { sendRaw(w, "") })
	})
	// This pod would pass a probe, but it cannot have refused an upload that it has read.
	withDefaults.Get(t).forEachSite(t, map[string]options{"after reading": {}}, func(t *testing.T, s *site) {
		check(t, s, largeBody[:500_000], func(w http.ResponseWriter, r *http.Request) {
			if n, _ := io.Copy(io.Discard, r.Body); n > 0 {
				sendRaw(w, "")
			}
		})
		s.awaitReason(t, "endpoint-closed")
	})
}
