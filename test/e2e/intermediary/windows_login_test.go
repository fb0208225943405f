package intermediary_test

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

const (
	ntlmFirst, ntlmLast = "NTLMSSP\x00\x01\x00\x00\x00", "NTLMSSP\x00\x03\x00\x00\x00"
	kerberosTicket      = "\x60ticket:"
	lostHandshake       = "ntlm-handshake-failed"
)

// loginPools returns the number of handshakes that a worker can have in progress.
func (g *gateway) loginPools() int { return strings.Count(g.NginxConf(), "upstream login") }

func token(scheme, message string) string {
	return "Authorization: " + scheme + " " + base64.StdEncoding.EncodeToString([]byte(message))
}

// serveWindowsLogin logs in the connection, as IIS does, and responds with the name of its user.
func serveWindowsLogin(w http.ResponseWriter, r *http.Request) {
	c, _ := r.Context().Value(connectionKey{}).(*connection)
	c.Lock()
	defer c.Unlock()
	_, encoded, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	message, _ := base64.StdEncoding.DecodeString(encoded)
	if _, user, found := strings.Cut(string(message), ntlmLast); found && c.isChallenged {
		c.user = user
	} else if _, user, found := strings.Cut(string(message), kerberosTicket); found {
		c.user = user
	}
	c.isChallenged = strings.Contains(string(message), ntlmFirst)
	status, body := http.StatusOK, c.user
	if c.user == "" {
		status = http.StatusUnauthorized
	}
	_, _ = io.Copy(io.Discard, r.Body)
	if r.ProtoMajor == 1 && r.Close { // This pod ignores "Connection: close", which net/http would obey.
		serveDespiteClose(w, status, body)
		return
	}
	w.WriteHeader(status)
	_, _ = io.WriteString(w, body)
}

// serveDespiteClose keeps the connection open, and gives the same response to all its further requests.
func serveDespiteClose(w http.ResponseWriter, status int, body string) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	go func() {
		defer conn.Close()
		for err == nil {
			_, _ = fmt.Fprintf(conn, "HTTP/1.1 %d X\r\nPersistent-Auth: true\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)
			_, err = http.ReadRequest(buffered.Reader)
		}
	}()
}

// user is a client with one connection.
type user struct {
	*site
	t          *testing.T
	name, url  string
	connection *httpclient.Connection
}

func (s *site) newUser(t *testing.T, name, scheme string) user {
	return user{site: s, t: t, name: name, url: scheme + "://" + s.host + "/a%2Fb", connection: s.HTTPClient().Connection(t)}
}

func (u user) send(authorization, body string) httpclient.Response {
	request := httpclient.Request{URL: u.url, Header: []string{authorization}, Body: body, Via: u.connection}
	if body != "" {
		request.Method = http.MethodPost
	}
	return u.HTTPClient().Do(u.t.Context(), request).Must(u.t)
}

func (u user) begin() {
	u.t.Helper()
	product.Must(u.t, u.send(token("NTLM", ntlmFirst), "").Expect(http.StatusUnauthorized))
}

func (u user) mustBeServed(got httpclient.Response) {
	u.t.Helper()
	if got.Status != http.StatusOK || got.Body != u.name {
		u.t.Fatalf("%s has got %d %q instead of their page", u.name, got.Status, got.Body)
	}
}

func (u user) finish(body string) {
	u.t.Helper()
	u.mustBeServed(u.send(token("NTLM", ntlmLast+u.name), body))
}

// mustRefuseStrangers sends enough requests to meet an idle connection to each pod, both in a shared pool and in a borrowed one.
func (s *site) mustRefuseStrangers(t *testing.T, scheme string) {
	t.Helper()
	for range 8 {
		stranger := s.newUser(t, "stranger", scheme)
		product.Must(t, stranger.send("Accept: */*", "").Expect(http.StatusUnauthorized))
		if s.speaksHTTP1ToPods() {
			stranger.begin()
			stranger.finish("")
		}
	}
}

func (s *site) speaksHTTP1ToPods() bool {
	return !strings.Contains(fmt.Sprint(s.annotations), "GRPC") && s.portFields == ""
}

func TestWindowsLoginsShareNoConnection(t *testing.T) {
	const weighted = "{name: web, port: 80, weight: 1}, {name: other, port: 80, weight: 1}"
	const mirror = "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 80}}}]"
	verified := []string{"proxy-ssl-secret: NAMESPACE/ca", `proxy-ssl-verify: "on"`, "proxy-ssl-name: pod.test"}
	kinds := map[string]options{
		"Ingress":              {},
		"rewrite":              {path: "/(.*)", annotations: []string{"rewrite-target: /app/$1"}},
		"filters":              {annotations: []string{`enable-cors: "true"`, "connection-proxy-header: close"}},
		"buffers":              {annotations: []string{`proxy-buffering: "on"`, "proxy-body-size: 8m"}},
		"sticky":               {annotations: []string{"affinity: cookie"}},
		"random":               {annotations: []string{"load-balance: ewma"}},
		"canary":               {canaryWeight: 50},
		"limits":               {serviceAnnotations: `headgate.io/max-requests-per-peer: "20"`},
		"cache":                {policy: "cache: {ttl: 1m}"},
		"TLS":                  {pods: tlsPods, annotations: []string{"backend-protocol: HTTPS"}},
		"verified TLS":         {pods: tlsPods, annotations: append([]string{"backend-protocol: HTTPS"}, verified...)},
		"gRPC":                 {annotations: []string{"backend-protocol: GRPC"}},
		"gRPC with TLS":        {pods: tlsPods, annotations: append([]string{"backend-protocol: GRPCS"}, verified...)},
		"route":                {isRoute: true},
		"route with retries":   {isRoute: true, rule: "retry: {attempts: 2, codes: [503]}, timeouts: {request: 1m}"},
		"route with a mirror":  {isRoute: true, rule: mirror},
		"route with weights":   {isRoute: true, backendRefs: weighted},
		"route with h2c":       {isRoute: true, portFields: "appProtocol: kubernetes.io/h2c"},
		"route with TLS":       {isRoute: true, pods: tlsPods, verifiesPods: true, backendRefs: weighted},
		"route with TLS, copy": {isRoute: true, pods: tlsPods, verifiesPods: true, rule: mirror},
	}
	onBothGateways(t, func(t *testing.T, g *gateway) {
		g.forEachSite(t, kinds, func(t *testing.T, s *site) { checkLogins(t, s, "https") })
	})
	auto := map[string]options{"AUTO_HTTP": {annotations: []string{"backend-protocol: AUTO_HTTP"}}}
	withDefaults.Get(t).forEachSite(t, auto, func(t *testing.T, s *site) { checkLogins(t, s, "http") })
}

func checkLogins(t *testing.T, s *site, scheme string) {
	var sharedUses atomic.Int32 // also counts those by a mirror, whose responses no client sees
	s.serve(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connectionKey{}).(*connection)
		c.Lock()
		if c.user != "" {
			sharedUses.Add(1)
		}
		c.Unlock()
		serveWindowsLogin(w, r)
	})
	s.mustRefuseStrangers(t, scheme) // leaves idle connections, which a login must not take
	for _, name := range []string{"Negotiate", "negotiate", "Kerberos"} {
		ann := s.newUser(t, "ann", scheme)
		got := ann.send(token(name, kerberosTicket+ann.name), "")
		ann.mustBeServed(got)
		if s.speaksHTTP1ToPods() && got.Header.Get("Persistent-Auth") != "" {
			t.Error("the client got Persistent-Auth, and will send its next request without a ticket")
		}
	}
	if s.speaksHTTP1ToPods() {
		var overlapping []user
		for i := range 8 {
			overlapping = append(overlapping, s.newUser(t, fmt.Sprint("user", i), scheme))
			overlapping[i].begin()
		}
		for i, u := range overlapping {
			u.finish(strings.Repeat("x", i*20_000)) // Clients send the body only with the last step.
		}
		wrapped := s.newUser(t, "bob", scheme)
		wrapped.send(token("Negotiate", "\x60\x48 SPNEGO "+ntlmFirst), "")
		wrapped.mustBeServed(wrapped.send(token("Negotiate", "\xa1\x82 SPNEGO "+ntlmLast+wrapped.name), ""))
	}
	s.mustRefuseStrangers(t, scheme)
	if n := sharedUses.Load(); n > 0 {
		t.Errorf("%d requests have arrived on a connection that was logged in", n)
	}
}

// The proxy's own requests carry the client's token too.
func TestWindowsLoginsAtOtherServersShareNoConnection(t *testing.T) {
	kinds := map[string]options{
		"auth-url": {annotations: []string{"auth-url: http://other.NAMESPACE.svc.cluster.local/check", `auth-keepalive: "8"`}},
		"ExternalAuth": {isRoute: true, rule: `filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: other, port: 80},
 http: {path: /check}}}]`},
		"ExternalAuth with TLS": {isRoute: true, pods: tlsPods, verifiesPods: true, rule: `filters: [{type: ExternalAuth,
 externalAuth: {protocol: HTTP, backendRef: {name: other, port: 80}, http: {path: /check}}}]`},
		"error page": {annotations: []string{`custom-http-errors: "404"`, "default-backend: other"}},
		"filter": {isRoute: true, rule: fmt.Sprintf(`filters: [{type: RequestHeaderModifier,
 requestHeaderModifier: {set: [{name: Authorization, value: %q}]}}]`, token("Negotiate", kerberosTicket+"ann")[len("Authorization: "):])},
	}
	withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		var logins, sharedUses atomic.Int32
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			c, _ := r.Context().Value(connectionKey{}).(*connection)
			c.Lock()
			defer c.Unlock()
			if c.user != "" {
				sharedUses.Add(1)
			}
			if r.Header.Get("Authorization") != "" {
				c.user = "ann"
				logins.Add(1)
			}
			if r.URL.Path == "/missing" {
				w.WriteHeader(http.StatusNotFound)
			}
		})
		for range 4 {
			s.HTTPClient().Get(t.Context(), s.url("/missing"), token("Negotiate", kerberosTicket+"ann")).Must(t)
			s.HTTPClient().Get(t.Context(), s.url("/missing")).Must(t)
		}
		if logins.Load() < 8 || sharedUses.Load() > 0 {
			t.Errorf("%d logins, want 8; %d requests on a connection that was logged in", logins.Load(), sharedUses.Load())
		}
	})
}

func TestWindowsLoginsFailWithoutAPrivateConnection(t *testing.T) {
	neighbour := withDefaults.Get(t).addSite(t, options{})
	neighbour.serve(serveWindowsLogin)
	withDefaults.Get(t).forEachSite(t, map[string]options{"Ingress": {}}, func(t *testing.T, s *site) {
		s.serve(serveWindowsLogin)
		ann := s.newUser(t, "ann", "https")
		for range 3 * s.loginPools() { // A finished login frees its pool at once.
			ann.begin()
			ann.finish("")
		}

		// A pool returns after some seconds, so a slow machine may need more handshakes to occupy them all.
		product.Until(t, "a login fails", func() bool {
			for range s.loginPools() {
				s.newUser(t, "quitter", "http").begin()
			}
			ann.begin()
			return ann.send(token("NTLM", ntlmLast+ann.name), "").Status == http.StatusUnauthorized
		})
		var others []user // another namespace still has pools
		for i := range 4 {
			others = append(others, neighbour.newUser(t, fmt.Sprint("user", i), "https"))
			others[i].begin()
		}
		for _, u := range others {
			u.finish("")
		}
		s.awaitReason(t, lostHandshake)
		product.AwaitText(t, "an NTLM login at "+s.namespace+"/web/80 will fail", func() string { return product.ErrorLogs(s.Dir) })
		ann.mustBeServed(ann.send(token("Negotiate", kerberosTicket+ann.name), ""))
		product.Must(t, s.HTTPClient().Get(t.Context(), s.url("/")).Expect(http.StatusUnauthorized))

		product.Until(t, "logins work again", func() bool {
			ann.begin()
			return ann.send(token("NTLM", ntlmLast+ann.name), "").Body == ann.name
		})
	})
}

// The connection of the first step is kept for only 5 s, so the last step must reach the pod before a slow upload has ended.
func TestWindowsLoginsStreamTheirUploads(t *testing.T) {
	kinds := map[string]options{"Ingress": {}, "filters": {annotations: []string{`enable-cors: "true"`}}}
	withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		var hasArrived atomic.Bool
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			hasArrived.Store(r.Method == http.MethodPost)
			serveWindowsLogin(w, r)
		})
		ann := s.newUser(t, "ann", "https")
		half := strings.Repeat("x", 100_000)
		body, sender := io.Pipe()
		defer sender.Close()
		upload, err := http.NewRequestWithContext(t.Context(), http.MethodPost, ann.url, body)
		product.Must(t, err)
		upload.ContentLength = int64(2 * len(half))
		upload.Header.Set("Authorization", strings.TrimPrefix(token("NTLM", ntlmLast+ann.name), "Authorization: "))

		ann.begin()
		page := make(chan string, 1)
		go func() {
			defer close(page)
			if response, err := ann.connection.RoundTrip(upload); err == nil {
				defer response.Body.Close()
				text, _ := io.ReadAll(response.Body) // A cut page fails the comparison below.
				page <- string(text)
			}
		}()
		_, err = io.WriteString(sender, half)
		product.Must(t, err)
		product.Until(t, "the pod gets the beginning of the upload", hasArrived.Load)
		_, err = io.WriteString(sender, half)
		product.Must(t, err)
		product.Must(t, sender.Close())
		if got := <-page; got != ann.name {
			t.Errorf("ann has got %q instead of their page", got)
		}

		ann.begin()
		tooLarge := ann.send(token("NTLM", ntlmLast+ann.name), strings.Repeat("x", 1<<20+1))
		product.Must(t, tooLarge.Expect(http.StatusRequestEntityTooLarge))
		s.mustRefuseStrangers(t, "https")
	})
}

func TestOnlyALostConnectionCountsAsAFailedHandshake(t *testing.T) {
	const allowUploads, beyondSocketBuffers = "proxy-body-size: 32m", 16 << 20
	kinds := map[string]options{
		"Ingress": {annotations: []string{allowUploads}},
		"filters": {annotations: []string{allowUploads, `enable-cors: "true"`}},
	}
	withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		s.serve(serveWindowsLogin)
		ann := s.newUser(t, "ann", "https")
		ann.begin()
		product.Must(t, ann.send(token("NTLM", ntlmLast), "").Expect(http.StatusUnauthorized)) // no user, as after a wrong password
		ann.mustBeServed(ann.send(token("Negotiate", kerberosTicket+ann.name), ""))
		s.awaitReason(t, `"status":200`) // the log is in order, so it now has the two earlier requests
		for line := range strings.Lines(product.Read(t, s.accessLog)) {
			if strings.Contains(line, s.host) && strings.Contains(line, lostHandshake) {
				t.Errorf("a wrong password is blamed on the proxy: %s", line)
			}
		}

		// Like Kestrel, this pod answers the first step before it has read the body. nginx then drops the connection.
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			if r.ContentLength == 0 {
				serveWindowsLogin(w, r)
			} else if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				defer conn.Close()
				_, _ = io.WriteString(conn, "HTTP/1.1 401 X\r\nContent-Length: 0\r\n\r\n")
				<-t.Context().Done()
			}
		})
		product.Must(t, ann.send(token("NTLM", ntlmFirst), strings.Repeat("x", beyondSocketBuffers)).Expect(http.StatusUnauthorized))
		product.Must(t, ann.send(token("NTLM", ntlmLast+ann.name), "").Expect(http.StatusUnauthorized))
		s.awaitReason(t, lostHandshake)
	})
}

func TestTheLimitOfRequestsCutsNoWindowsLogin(t *testing.T) {
	const limit = 4
	g := startGateway(t, 8280, 8643, fmt.Sprintf("http: {keepAliveRequests: %d}", limit))
	kinds := map[string]options{"Ingress": {}, "filters": {annotations: []string{`enable-cors: "true"`}}, "route": {isRoute: true}}
	g.forEachSite(t, kinds, func(t *testing.T, s *site) {
		s.serve(serveWindowsLogin)
		for earlierRequests := range limit {
			ann := s.newUser(t, "ann", "https")
			for range earlierRequests {
				ann.send("Accept: */*", "")
			}
			ann.begin()
			ann.finish("")
		}
		// The limit still ends the connection: with the last step, or with any other request.
		for _, isLogin := range []bool{true, false} {
			ann := s.newUser(t, "ann", "https")
			headers := slices.Repeat([]string{"Accept: */*"}, limit+1)
			if isLogin {
				headers = slices.Insert(headers[1:], limit-1, token("NTLM", ntlmFirst), token("NTLM", ntlmLast+ann.name))
			}
			for _, header := range headers {
				ann.send(header, "")
			}
			if ann.connection.Dials != 2 {
				t.Errorf("%d requests have used %d connections, want 2", len(headers), ann.connection.Dials)
			}
		}
	})
}

func TestOtherCredentialsKeepTheirConnection(t *testing.T) {
	withDefaults.Get(t).forEachSite(t, map[string]options{"Ingress": {}}, func(t *testing.T, s *site) {
		s.serve(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.RemoteAddr) })
		connections := map[string]bool{}
		for _, scheme := range []string{"Basic", "Bearer", "Digest", "Nonce", "Key", "Custom"} {
			connections[s.HTTPClient().Get(t.Context(), s.url("/"), token(scheme, ntlmFirst)).Must(t).Body] = true
		}
		if len(connections) > 2 {
			t.Errorf("two pods have seen %d connections", len(connections))
		}
	})
}
