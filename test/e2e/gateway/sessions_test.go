package gateway_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"headgate/ops/echo"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/testcert"
)

// addEchoPod adds an endpoint to a Service. The endpoint responds with its name, which the tests use as the expected result.
func (s *site) addEchoPod(service, name string) *httptest.Server {
	return s.addPod(service, name, echo.Handler{Name: name})
}

// addPod starts a server, and adds it to a Service as a further endpoint in an EndpointSlice of its own.
func (s *site) addPod(service, name string, handler http.Handler) *httptest.Server {
	server := httptest.NewServer(handler)
	s.t.Cleanup(server.Close)
	s.apply("pod-"+name, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice,
 metadata: {name: %s, labels: {kubernetes.io/service-name: %s}},
 addressType: IPv4, ports: [{name: main, port: %d}], endpoints: [{addresses: [127.0.0.1]}]}`,
		name, service, server.Listener.Addr().(*net.TCPAddr).Port))
	return server
}

// A session must stay on its pod until the session expires or the pod goes away. The route splits its traffic between two Services:
//   - The Service "old" has the pods "old" and "second".
//   - The Service "new" has the pod "new".
func TestSessionPersistence(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applyGateway()
	s.startEchoBackends("old", "new")
	secondPod := s.addEchoPod("old", "second")
	// setOldWeight applies the route with the given weight for the Service "old". The Service "new" has the default weight 1. The route has
	// three rules with sessions: by a permanent cookie, by a header, and by a cookie that lasts only 100 ms. The extra path /weight-<n> only
	// shows when this version of the route is being served.
	setOldWeight := func(weight int) {
		backendRefs := fmt.Sprintf("backendRefs: [{name: old, port: 80, weight: %d}, {name: new, port: 80}]", weight)
		markerPath := fmt.Sprint("/weight-", weight)
		s.apply("route", fmt.Sprintf(`{kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}], rules: [
 {%[1]s, matches: [{path: {value: /cookie}}],
     sessionPersistence: {sessionName: cart, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}},
 {%[1]s, matches: [{path: {value: /header}}], sessionPersistence: {type: Header, sessionName: X-Session}, retry: {attempts: 1}},
 {%[1]s, matches: [{path: {value: /short}}, {path: {value: %[2]s}}], sessionPersistence: {absoluteTimeout: 100ms}}]}}`,
			backendRefs, markerPath))
		s.awaitResponse(httpclient.Request{URL: "http://a.test" + markerPath}, "new")
	}
	// sessionHeader returns the request header that continues the session which a response starts, or "" if it starts none.
	sessionHeader := func(got httpclient.Response) string {
		if cookie, err := http.ParseSetCookie(got.Header.Get("Set-Cookie")); err == nil {
			return "Cookie: other=1; " + cookie.Name + "=" + cookie.Value
		}
		if value := got.Header.Get("X-Session"); value != "" {
			return "X-Session: " + value
		}
		return ""
	}
	setOldWeight(2)
	// Start a cookie session and a header session on each pod.
	// awaitResponse repeats its request until the load balancer has picked that pod.
	sessions := map[string][]httpclient.Request{}
	for _, pod := range []string{"old", "second", "new"} {
		for _, url := range []string{"http://a.test/cookie", "http://a.test/header"} {
			firstResponse := s.awaitResponse(httpclient.Request{URL: url}, pod)
			sessions[pod] = append(sessions[pod], httpclient.Request{URL: url, Header: []string{sessionHeader(firstResponse)}})
		}
	}
	shortSession := s.awaitResponse(httpclient.Request{URL: "http://a.test/short"}, "old")
	// Only the permanent cookie may have a Max-Age.
	permanent := s.send(httpclient.Request{URL: "http://a.test/cookie"}).Header.Get("Set-Cookie")
	short := shortSession.Header.Get("Set-Cookie")
	if !strings.HasSuffix(permanent, "; Path=/; Max-Age=3600; HttpOnly") || strings.Contains(short, "Max-Age") {
		t.Errorf("cookies: %q and %q", permanent, short)
	}

	setOldWeight(0) // New clients can only reach the pod "new" from here on, but existing sessions must stay on their pods.
	for pod, requests := range sessions {
		for i := range 20 { // alternates between the cookie session and the header session
			if got := sessionHeader(s.expectResponse(requests[i%2], pod)); got != "" {
				t.Errorf("a running session got %s", got)
			}
		}
	}
	// After its 100 ms, the short session expires and moves to "new".
	s.awaitResponse(httpclient.Request{URL: "http://a.test/short", Header: []string{sessionHeader(shortSession)}}, "new")
	// A cookie with a tampered timestamp must be ignored, so the request goes to "new". The cookie's value has a dot and then a Unix time,
	// which begins with the digit 1. Change that digit to 2.
	cookieSessionOnOld := sessions["old"][0]
	tamperedCookie := strings.Replace(cookieSessionOnOld.Header[0], ".1", ".2", 1)
	s.expectResponse(httpclient.Request{URL: "http://a.test/cookie", Header: []string{tamperedCookie}}, "new")

	// When a pod dies, its sessions must move to another pod, and get a new cookie or header.
	secondPod.Close()
	for _, r := range sessions["second"] {
		if got := s.send(r); got.Status != http.StatusOK || sessionHeader(got) == "" {
			t.Errorf("the session of a dead pod has not moved: %s, %v", got, got.Header)
		}
	}
	// Renaming the port leaves the Service "old" without endpoints, so its sessions move to the other Service.
	s.apply("service-old", "{apiVersion: v1, kind: Service, metadata: {name: old}, spec: {ports: [{name: other, port: 80}]}}")
	s.awaitResponse(cookieSessionOnOld, "new")
}

// A pod that has closed an idle keepalive connection is still healthy. The proxy must retry on that same pod, so that the session stays.
func TestSessionPersistsAfterADroppedConnection(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applyGateway()
	s.startEchoBackends("shop")
	var usedConnections sync.Map
	var dropped atomic.Int32
	// This pod responds to the first request on each connection, and drops the connection at the second.
	s.addPod("shop", "dropping", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, used := usedConnections.LoadAndDelete(r.RemoteAddr); used {
			dropped.Add(1)
			panic(http.ErrAbortHandler)
		}
		usedConnections.Store(r.RemoteAddr, true)
		echo.Handler{Name: "dropping"}.ServeHTTP(w, r)
	}))
	const backendAndSession = "backendRefs: [{name: shop, port: 80}], sessionPersistence: {type: Header, sessionName: X-Session}"
	s.apply("route", fmt.Sprintf(`{kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}], rules: [
 {%[1]s, matches: [{path: {value: /plain}}]},
 {%[1]s, matches: [{path: {value: /retry}}], retry: {attempts: 1}}]}}`, backendAndSession))

	for _, url := range []string{"http://a.test/plain", "http://a.test/retry"} {
		token := s.awaitResponse(httpclient.Request{URL: url}, "dropping").Header.Get("X-Session")
		dropped.Store(0)
		for range 10 {
			s.expectResponse(httpclient.Request{URL: url, Header: []string{"X-Session: " + token}}, "dropping")
		}
		if dropped.Load() == 0 {
			t.Errorf("%s: the proxy has reused no connection", url)
		}
	}
}

// A browser sends a form of another site without the cookie, unless that has SameSite=None. The response would then start a new session.
func TestASessionCookieComesWithRequestsOfOtherSites(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applyTLSSecret("site", testcert.Issue(nil, "site", "a.test"))
	s.applyGateway("{name: https, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: site}]}}")
	s.startEchoBackends("web")
	s.apply("route", `{kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}],
 rules: [{backendRefs: [{name: web, port: 80}], sessionPersistence: {type: Cookie}}]}}`)
	line := s.awaitResponse(httpclient.Request{URL: "https://a.test/"}, "web").Header.Get("Set-Cookie")
	if cookie, err := http.ParseSetCookie(line); err != nil || cookie.SameSite != http.SameSiteNoneMode || !cookie.Secure || !cookie.HttpOnly {
		t.Errorf("the cookie is %q (%v)", line, err)
	}
}
