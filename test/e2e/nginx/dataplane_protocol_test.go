package nginx_test

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/fcgi"
	"strconv"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
	"headgate/test/kit/httpclient"
)

// serveGRPCEcho echoes each message of a gRPC stream, and ends with trailers. The header X-Saw summarizes the request.
func serveGRPCEcho(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("X-Saw",
		strings.Join([]string{r.Proto, r.Host, r.Header.Get("X-Metadata"), r.Header.Get("X-Forwarded-For"), r.Header.Get("Te")}, "|"))
	w.Header().Set("Trailer", "Grpc-Status, Grpc-Message")
	flush := http.NewResponseController(w).Flush
	for {
		message, err := readGRPCMessage(r.Body)
		if err != nil {
			break
		}
		_, _ = w.Write(encodeGRPCMessage(message))
		_ = flush()
	}
	w.Header().Set("Grpc-Status", "7") // an arbitrary status, which must reach the client unchanged
	w.Header().Set("Grpc-Message", "done")
}

// encodeGRPCMessage adds gRPC's five-byte prefix: a compression flag and the message's length.
func encodeGRPCMessage(message string) []byte {
	b := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))
	return append(b, message...)
}

func readGRPCMessage(r io.Reader) (string, error) {
	var head [5]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return "", err
	}
	b := make([]byte, binary.BigEndian.Uint32(head[1:]))
	_, err := io.ReadFull(r, b)
	return string(b), err
}

// callGRPCEcho sends messages over one stream and checks each echo. It returns the fully read response, so its trailers are available.
func callGRPCEcho(t *testing.T, p *testProxy, host, path string, messages ...string) *http.Response {
	t.Helper()
	client := p.httpClient(httpclient.HTTP2)
	transport := client.Transport()
	defer transport.CloseIdleConnections()
	body, bodyWriter := io.Pipe()
	go func() { _, _ = bodyWriter.Write(encodeGRPCMessage(messages[0])) }()
	res := client.Open(t, httpclient.Request{
		Method: http.MethodPost, URL: "https://" + host + path, BodyReader: body, Via: transport,
		Header: []string{"Content-Type: application/grpc", "TE: trailers", "X-Metadata: mine", "X-Forwarded-For: 6.6.6.6"},
	})
	defer res.Body.Close()
	if res.StatusCode == http.StatusOK {
		for i, m := range messages {
			if i > 0 { // each message waits for the previous echo, so a proxy that buffers would block here
				if _, err := bodyWriter.Write(encodeGRPCMessage(m)); err != nil {
					t.Fatal(err)
				}
			}
			if got, err := readGRPCMessage(res.Body); err != nil || got != m {
				t.Fatalf("message %d: %q, %v; want %q", i, got, err, m)
			}
		}
	}
	_ = bodyWriter.Close()
	if _, err := io.Copy(io.Discard, res.Body); err != nil {
		t.Fatal(err)
	}
	return res
}

// gRPC streams must work in both directions, with metadata and trailers. Each route connects to its backend in another way:
//   - /clear.Service uses cleartext HTTP/2.
//   - /secure.Service uses TLS, and verifies the backend's certificate.
//   - /blind.Service uses TLS without verification.
func TestGRPC(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t, "grpc")
	cleartext := startRecordingBackend(t, nil, serveGRPCEcho)
	secure := startRecordingBackend(t, &tls.Config{Certificates: []tls.Certificate{ca.keyPair("grpc.internal")}}, serveGRPCEcho)
	identity := &model.Identity{ID: "0123456789ab", CA: ca.pem, Verify: true, Name: "grpc.internal", ServerName: true}
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Identities: []*model.Identity{identity},
		Upstreams:  sorted.Of(upstreamAt("d/clear/80", cleartext.address), upstreamAt("d/secure/80", secure.address), upstreamAt("d/none/80")),
		Hosts: []*model.Host{newHost("g.test",
			routeWithProfile("/clear.Service", "d/clear/80", model.Profile{Protocol: model.ProtocolGRPC}),
			routeWithProfile("/secure.Service", "d/secure/80", model.Profile{Protocol: model.ProtocolGRPCS, Identity: identity.ID}),
			routeWithProfile("/blind.Service", "d/secure/80", model.Profile{Protocol: model.ProtocolGRPCS}),
			routeWithProfile("/none.Service", "d/none/80", model.Profile{Protocol: model.ProtocolGRPC}),
		)},
	})
	for range 3 { // later rounds reuse the backend connections
		for _, path := range []string{"/clear.Service/Talk", "/secure.Service/Talk", "/blind.Service/Talk"} {
			res := callGRPCEcho(t, p, "g.test", path, "one", "two", strings.Repeat("three", 10000))
			if res.StatusCode != 200 || res.Trailer.Get("Grpc-Status") != "7" || res.Trailer.Get("Grpc-Message") != "done" {
				t.Fatalf("%s: %d, trailers %v", path, res.StatusCode, res.Trailer)
			}
			// X-Saw has the protocol, the host, and the headers X-Metadata, X-Forwarded-For and TE.
			// The backend must see the real client IP, not the forged X-Forwarded-For that callGRPCEcho sends.
			if got, want := res.Header.Get("X-Saw"), "HTTP/2.0|g.test|mine|127.0.0.1|trailers"; got != want {
				t.Errorf("%s: the peer saw %q, want %q", path, got, want)
			}
		}
	}
	if res := callGRPCEcho(t, p, "g.test", "/none.Service/Talk", "one"); res.StatusCode != 503 { // this upstream has no endpoints
		t.Errorf("without peers: %d", res.StatusCode)
	}
	sni := map[string]string{"/secure.Service/Talk": "grpc.internal", "/blind.Service/Talk": ""}
	for _, c := range secure.recorded() {
		if c.sni != sni[c.path] {
			t.Errorf("%s sent the SNI name %q, want %q", c.path, c.sni, sni[c.path])
		}
	}
}

// The proxy verifies an HTTPS backend's CA and name, and presents a client certificate if one is configured. Any TLS failure gives 502.
func TestHTTPSBackends(t *testing.T) {
	t.Parallel()
	backendCA, otherCA := newTestCA(t, "good"), newTestCA(t, "other")
	ordinary := startRecordingBackend(t, &tls.Config{Certificates: []tls.Certificate{backendCA.keyPair("api.internal")}}, nil)
	needsClientCert := startRecordingBackend(t, &tls.Config{
		Certificates: []tls.Certificate{backendCA.keyPair("api.internal")}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: otherCA.pool(),
		MaxVersion: tls.VersionTLS12, // TLS 1.3 rejects a client after the handshake, which nginx logs as critical
	}, nil)
	tls13Only := startRecordingBackend(t,
		&tls.Config{Certificates: []tls.Certificate{backendCA.keyPair("api.internal")}, MinVersion: tls.VersionTLS13}, nil)
	certificate, key := otherCA.issuePEM("client")
	const (
		noIdentity     = ""
		verified       = "00000000000a"
		wrongCA        = "00000000000b"
		wrongName      = "00000000000c"
		withClientCert = "00000000000d"
		unverified     = "00000000000e"
		tls12Only      = "00000000000f"
	)
	identities := []*model.Identity{
		{ID: verified, CA: backendCA.pem, Verify: true, Name: "api.internal"},
		{ID: wrongCA, CA: otherCA.pem, Verify: true, Name: "api.internal"},
		{ID: wrongName, CA: backendCA.pem, Verify: true, Name: "wrong.internal"},
		{ID: withClientCert, CA: backendCA.pem, Verify: true, Name: "api.internal", ServerName: true, Certificate: certificate, Key: key},
		{ID: unverified, CA: otherCA.pem, Name: "wrong.internal", ServerName: true},
		{ID: tls12Only, CA: backendCA.pem, Verify: true, Name: "api.internal", Protocols: []string{"TLSv1.2"}, Ciphers: "ECDHE+AESGCM"},
	}
	const toOrdinary, toNeedsClientCert, toTLS13Only = "d/plain/443", "d/strict/443", "d/only13/443"
	cases := []struct {
		path     string
		upstream model.UpstreamID
		identity model.IdentityID
		status   int
	}{
		{"/verified", toOrdinary, verified, 200},
		{"/ca", toOrdinary, wrongCA, 502},
		{"/name", toOrdinary, wrongName, 502},
		{"/blind", toOrdinary, noIdentity, 200}, // without an identity, nothing is verified
		{"/sni", toOrdinary, unverified, 200},   // the CA and the name are wrong, but Verify is off
		{"/old", toOrdinary, tls12Only, 200},
		{"/client", toNeedsClientCert, withClientCert, 200},
		{"/nobody", toNeedsClientCert, verified, 502}, // this identity has no client certificate
		{"/new", toTLS13Only, noIdentity, 200},
		{"/mismatch", toTLS13Only, tls12Only, 502}, // no common TLS version
	}
	var routes []*model.Route
	for _, c := range cases {
		routes = append(routes, routeWithProfile(c.path, c.upstream, model.Profile{Protocol: model.ProtocolHTTPS, Identity: c.identity}))
	}
	h := newHost("t.test", routes...)
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Identities: identities, Hosts: []*model.Host{h},
		Upstreams: sorted.Of(
			upstreamAt(toTLS13Only, tls13Only.address), upstreamAt(toOrdinary, ordinary.address),
			upstreamAt(toNeedsClientCert, needsClientCert.address),
		),
	})
	for _, c := range cases {
		got := p.get("t.test", c.path)
		if got.Status != c.status {
			t.Errorf("%s: %d, want %d", c.path, got.Status, c.status)
		}
		if c.status != 200 {
			continue
		}
		if !got.Echoed() || got.Echo.Host != "t.test" || got.Echo.URI != c.path {
			t.Errorf("%s: the backend received %+v, want the original host and path", c.path, got.Echo)
		}
	}
	for _, c := range needsClientCert.recorded() {
		if c.path != "/client" || c.clientName != "client" || c.sni != "api.internal" {
			t.Errorf("the strict peer was asked for %s by %q", c.path, c.clientName)
		}
	}
}

// Several routes use the same backend address, with different SNI names, client certificates and protocols. Each route must reuse its
// own connections, but never a connection of another route.
func TestIdentitiesShareNoConnection(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t, "ca")
	peer := startRecordingBackend(t,
		&tls.Config{Certificates: []tls.Certificate{ca.keyPair("a.internal")}, ClientAuth: tls.RequestClientCert}, discardBody)
	cleartext := startRecordingBackend(t, nil, discardBody)
	m := model.Model{Upstreams: sorted.Of(upstreamAt("d/clear/80", cleartext.address), upstreamAt("d/peer/443", peer.address))}
	h := newHost("k.test")
	type connectionDetails struct{ protocol, sni, clientName string }
	want := map[string]connectionDetails{} // the connection that the backend must see for each path
	addRoute := func(path string, upstream model.UpstreamID, protocol model.Protocol, identity *model.Identity) {
		profile := model.Profile{Protocol: protocol}
		expected := connectionDetails{protocol: "HTTP/1.1"}
		if protocol == model.ProtocolGRPC || protocol == model.ProtocolGRPCS {
			expected.protocol = "HTTP/2.0"
		}
		if identity != nil {
			identity.ID = model.IdentityID(fmt.Sprintf("%012x", len(m.Identities)+1))
			m.Identities = append(m.Identities, identity)
			profile.Identity = identity.ID
			if identity.ServerName {
				expected.sni = string(identity.Name)
			}
			if len(identity.Certificate) > 0 {
				expected.clientName = string(identity.Name)
			}
		}
		want[path] = expected
		h.Routes = append(h.Routes, routeWithProfile(path, upstream, profile))
	}
	withClientCert := func(name string) *model.Identity {
		certificate, key := ca.issuePEM(name)
		return &model.Identity{Name: model.HostName(name), Certificate: certificate, Key: key}
	}
	addRoute("/name-a", "d/peer/443", model.ProtocolHTTPS, &model.Identity{Name: "a.internal", ServerName: true})
	addRoute("/name-b", "d/peer/443", model.ProtocolHTTPS, &model.Identity{Name: "b.internal", ServerName: true})
	addRoute("/shown-a", "d/peer/443", model.ProtocolHTTPS, withClientCert("a.client"))
	addRoute("/shown-b", "d/peer/443", model.ProtocolHTTPS, withClientCert("b.client"))
	addRoute("/nothing", "d/peer/443", model.ProtocolHTTPS, nil)
	addRoute("/grpcs", "d/peer/443", model.ProtocolGRPCS, nil)
	addRoute("/grpcs-a", "d/peer/443", model.ProtocolGRPCS, &model.Identity{Name: "a.internal", ServerName: true})
	addRoute("/http", "d/clear/80", model.ProtocolHTTP, nil)
	addRoute("/grpc", "d/clear/80", model.ProtocolGRPC, nil)
	m.Hosts = []*model.Host{h}
	settings := defaultSettings()
	settings.WorkerProcesses = 1 // connections can only be shared within a worker
	p := startProxyWithModel(t, settings, m)

	const rounds = 10
	for range rounds {
		for path := range want {
			if got := p.get("k.test", path); got.Status != 200 {
				t.Fatalf("%s: %d %s", path, got.Status, got.Body)
			}
		}
	}
	pathByConn := map[net.Conn]string{}
	connsByPath := map[string]map[net.Conn]bool{}
	for _, c := range append(peer.recorded(), cleartext.recorded()...) {
		got := connectionDetails{protocol: c.proto, sni: c.sni, clientName: c.clientName}
		if got != want[c.path] {
			t.Errorf("%s came as %v, want %v", c.path, got, want[c.path])
		}
		if before, ok := pathByConn[c.conn]; ok && before != c.path {
			t.Errorf("%s and %s shared a connection", before, c.path)
		}
		pathByConn[c.conn] = c.path
		if connsByPath[c.path] == nil {
			connsByPath[c.path] = map[net.Conn]bool{}
		}
		connsByPath[c.path][c.conn] = true
	}
	// Each route must have reused its connections. Two connections for its ten requests are tolerated.
	for path := range want {
		if n := len(connsByPath[path]); n == 0 || n > 2 {
			t.Errorf("%s: %d connections for %d requests", path, n, rounds)
		}
	}
}

func discardBody(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	_, _ = io.WriteString(w, "fine")
}

// If nginx.conf does not have a route's profile yet, the default profile serves the route. That profile uses cleartext HTTP, so a
// route that needs another protocol must return 503 instead.
func TestMissingProfileNeverDowngradesToCleartext(t *testing.T) {
	t.Parallel()
	cleartext := startRecordingBackend(t, nil, nil)
	p := startProxy(t, defaultSettings())
	p.model.Upstreams = sorted.Of(upstreamAt("d/a/80", cleartext.address))
	p.model.Hosts = []*model.Host{newHost("m.test",
		routeWithProfile("/tls", "d/a/80", model.Profile{Protocol: model.ProtocolHTTPS}),
		routeWithProfile("/buffered", "d/a/80", model.Profile{Buffering: true}),
	)}
	p.push() // sends the routes to the running nginx, without rewriting nginx.conf
	if got := p.get("m.test", "/tls"); got.Status != 503 {
		t.Errorf("another protocol: %d", got.Status)
	}
	if got := p.get("m.test", "/buffered"); got.Status != 200 {
		t.Errorf("the same protocol: %d", got.Status)
	}
	if n := len(cleartext.recorded()); n != 1 {
		t.Errorf("the peer saw %d requests, want 1", n)
	}
}

// This test checks the parameters that a FastCGI backend receives. A client must not be able to forge its IP address or set Proxy.
func TestFastCGI(t *testing.T) {
	t.Parallel()
	address := startFastCGIBackend(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		clientIP, _, _ := strings.Cut(r.RemoteAddr, ":")
		seen := map[string]string{
			"METHOD": r.Method, "HOST": r.Host, "URI": r.URL.RequestURI(), "BODY": fmt.Sprint(len(body)), "REMOTE": clientIP,
		}
		maps.Copy(seen, fcgi.ProcessEnv(r))
		for name := range r.Header {
			seen["Header "+name] = r.Header.Get(name)
		}
		w.Header().Set("X-From", "fastcgi")
		if r.URL.Path == "/app/fail" {
			w.WriteHeader(http.StatusTeapot)
		}
		_ = json.NewEncoder(w).Encode(seen)
	}))
	specialCharacters := `a"b\c';{}#`
	params := &model.FastCGI{ID: "0123456789ab", Index: "start.php", Params: []model.FastCGIParam{
		{Name: "APP_EVIL", Value: specialCharacters}, {Name: "APP_HOST", Variable: "host"},
		{Name: "APP_SCRIPT", Variable: "fastcgi_script_name"}, {Name: "SCRIPT_FILENAME", Value: "/var/www/index.php"},
		{Name: "SERVER_NAME", Value: "own.name"},
	}}
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		FastCGI: []*model.FastCGI{params}, Upstreams: sorted.Of(upstreamAt("d/php/9000", address)),
		Hosts: []*model.Host{newHost("f.test",
			routeWithProfile("/app", "d/php/9000", model.Profile{Protocol: model.ProtocolFastCGI, FastCGI: params.ID}),
			routeWithProfile("/bare", "d/php/9000", model.Profile{Protocol: model.ProtocolFastCGI, Buffering: true}),
		)},
	})
	sendAndDecode := func(r testRequest) (httpclient.Response, map[string]string) {
		t.Helper()
		got := p.send(r)
		seen := map[string]string{}
		if err := json.Unmarshal([]byte(got.Body), &seen); err != nil {
			t.Fatalf("%d %q: %v", got.Status, got.Body, err)
		}
		return got, seen
	}
	got, seen := sendAndDecode(testRequest{
		method: http.MethodPost, host: "f.test", path: "/app/?q=1", body: bytes.NewReader(make([]byte, 100_000)),
		header: map[string]string{"Proxy": "http://evil", "X-Forwarded-For": "6.6.6.6", "X-Real-IP": "6.6.6.6", "X-Own": "mine"},
	})
	if got.Status != 200 || got.Header.Get("X-From") != "fastcgi" {
		t.Fatalf("%d %v", got.Status, got.Header)
	}
	for name, want := range map[string]string{
		"METHOD": "POST", "HOST": "f.test", "URI": "/app/?q=1", "BODY": "100000", "REMOTE": "127.0.0.1",
		// The route's custom parameters. The script's name is the requested folder, followed by the route's Index.
		"APP_EVIL": specialCharacters, "APP_HOST": "f.test", "APP_SCRIPT": "/app/start.php",
		"SCRIPT_FILENAME": "/var/www/index.php", "SERVER_NAME": "own.name",
		"DOCUMENT_URI": "/app/", "GATEWAY_INTERFACE": "CGI/1.1", "REDIRECT_STATUS": "200", "REQUEST_SCHEME": "http", "HTTPS": "",
		// The proxy replaces the forged client IP, and drops the header Proxy. Other headers arrive as they were sent.
		"Header X-Forwarded-For": "127.0.0.1", "Header X-Real-Ip": "127.0.0.1", "Header X-Original-Forwarded-For": "6.6.6.6",
		"Header X-Forwarded-Proto": "http", "Header Proxy": "", "Header X-Own": "mine",
	} {
		if seen[name] != want {
			t.Errorf("%s: %q, want %q", name, seen[name], want)
		}
	}
	got, seen = sendAndDecode(testRequest{host: "f.test", path: "/app/fail", tls: true, http2: true})
	if got.Status != http.StatusTeapot || seen["REQUEST_SCHEME"] != "https" {
		t.Errorf("status %d, parameters %v; want the backend's 418 and the scheme https", got.Status, seen)
	}
	_, seen = sendAndDecode(testRequest{host: "f.test", path: "/bare/x.php"})
	if seen["URI"] != "/bare/x.php" || seen["SERVER_NAME"] != "f.test" {
		t.Errorf("without parameters: %v", seen)
	}
	// FastCGI needs the body's length, so nginx must buffer a chunked request. MultiReader hides the length from the client.
	_, seen = sendAndDecode(testRequest{
		method: http.MethodPut, host: "f.test", path: "/app/x", body: io.MultiReader(bytes.NewReader(make([]byte, 70_000))),
	})
	if seen["BODY"] != "70000" {
		t.Errorf("chunks: %v", seen)
	}
}

// A request is retried only for the conditions in Profile.RetryOn. Each upstream has one failing and one healthy backend.
func TestRetryConditions(t *testing.T) {
	t.Parallel()
	backendWithStatus := func(status int) *recordingBackend {
		return startRecordingBackend(t, nil, func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.WriteHeader(status)
		})
	}
	healthy, failing502, failing404 := backendWithStatus(200), backendWithStatus(502), backendWithStatus(404)
	pairWithHealthy := func(id model.UpstreamID, failing *recordingBackend) *model.Upstream {
		u := upstreamAt(id, failing.address, healthy.address)
		u.Ejection.Off = true     // keep sending requests to the failing backend
		u.Budget.Unlimited = true // do not limit the share of requests that are retried
		return u
	}
	route := func(path string, upstream model.UpstreamID, on model.RetryOn) *model.Route {
		return routeWithProfile(path, upstream, model.Profile{RetryOn: on})
	}
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Upstreams: sorted.Of(pairWithHealthy("d/bad/80", failing502), pairWithHealthy("d/gone/80", failing404)),
		Hosts: []*model.Host{newHost("r.test",
			route("/502", "d/bad/80", model.RetryError|model.Retry502),
			route("/default", "d/bad/80", 0), // by default, only connection errors and timeouts are retried
			route("/404", "d/gone/80", model.Retry404), route("/never", "d/gone/80", model.RetryNever),
		)},
	})
	// want is the set of statuses that the client sees. If the failure is retried, the client only ever sees 200.
	for path, want := range map[string]map[int]bool{
		"/502": {200: true}, "/404": {200: true}, "/default": {200: true, 502: true}, "/never": {200: true, 404: true},
	} {
		got := map[int]bool{}
		for range 12 {
			got[p.get("r.test", path).Status] = true
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: statuses %v, want %v", path, got, want)
		}
	}
}

func TestProfileSelectsHTTP10ForBackends(t *testing.T) {
	t.Parallel()
	peer := startRecordingBackend(t, nil, nil)
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Upstreams: sorted.Of(upstreamAt("d/a/80", peer.address)),
		Hosts: []*model.Host{newHost("v.test",
			routeWithProfile("/old", "d/a/80", model.Profile{HTTP10: true}), routeWithProfile("/new", "d/a/80", model.Profile{}))},
	})
	for range 2 {
		p.get("v.test", "/old")
		p.get("v.test", "/new")
	}
	protocolByPath := map[string]string{"/old": "HTTP/1.0", "/new": "HTTP/1.1"}
	for _, c := range peer.recorded() {
		if want := protocolByPath[c.path]; c.proto != want {
			t.Errorf("%s came as %s, want %s", c.path, c.proto, want)
		}
	}
}

// The proxy must ignore X-Accel-Redirect. Otherwise, a backend could bypass the router and send the request into another tenant's
// profile, which may have that tenant's client certificate.
func TestXAccelRedirectIsIgnored(t *testing.T) {
	t.Parallel()
	targetProfile := model.Profile{Buffering: true}
	// The backend asks nginx to redirect to the target that the request names in X-Want.
	peer := startRecordingBackend(t, nil, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Accel-Redirect", r.Header.Get("X-Want"))
		_, _ = w.Write([]byte("the answer itself"))
	})
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Upstreams: sorted.Of(upstreamAt("d/a/80", peer.address)),
		Hosts: []*model.Host{
			newHost("x.test", routeWithProfile("/plain", "d/a/80", model.Profile{}), routeWithProfile("/named", "d/a/80", targetProfile)),
		},
	})
	for _, path := range []string{"/plain", "/named"} {
		// "@<name>" is the profile's named location in nginx.conf.
		for _, redirectTo := range []string{"@" + targetProfile.Name(), "/named", "/nowhere"} {
			got := p.send(testRequest{host: "x.test", path: path, header: map[string]string{"X-Want": redirectTo}})
			if got.Status != 200 || got.Body != "the answer itself" || got.Header.Get("X-Accel-Redirect") != "" {
				t.Errorf("%s to %s: %d %q", path, redirectTo, got.Status, got.Body)
			}
		}
	}
}

// The response headers must fit into one buffer, or the client gets 502. The backends respond with a given number of cookies of 4 KiB each.
func TestBuffersHoldLargeHeaders(t *testing.T) {
	t.Parallel()
	const cookieSize = 4 << 10
	cookies := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := strconv.Atoi(r.Header.Get("Cookies"))
		for i := range n {
			w.Header().Add("Set-Cookie", fmt.Sprintf("c%d=%s", i, strings.Repeat("X", cookieSize)))
		}
	})
	p := startProxyWithModel(t, defaultSettings(), model.Model{
		Upstreams: sorted.Of(upstreamAt("d/a/80", startRecordingBackend(t, nil, cookies).address),
			upstreamAt("d/php/80", startFastCGIBackend(t, cookies))),
		Hosts: []*model.Host{newHost("b.test",
			routeWithProfile("/default", "d/a/80", model.Profile{}), // the default buffer has 32 KiB
			// BufferSize is in KiB. ingress-nginx's default is 4, so a user who sets 8 wants a larger buffer than the default. headgate's default
			// is 32 already, so it uses 32 instead of shrinking the buffer to 8.
			routeWithProfile("/stored", "d/a/80", model.Profile{Buffering: true, BufferSize: 8, Buffers: 2, BusyBuffers: 8}),
			routeWithProfile("/grpc", "d/a/80", model.Profile{Protocol: model.ProtocolGRPC}),
			routeWithProfile("/fastcgi", "d/php/80", model.Profile{Protocol: model.ProtocolFastCGI}),
			routeWithProfile("/large", "d/a/80", model.Profile{BufferSize: 64}),
			routeWithProfile("/small", "d/a/80", model.Profile{BufferSize: 4}), // up to 4 KiB is not raised, so not even one cookie fits
		)},
	})
	for _, c := range []struct {
		path                string
		cookies, wantStatus int
	}{
		// Four cookies fit into 32 KiB. Ten cookies need the buffer of 64 KiB.
		{"/default", 4, 200}, {"/stored", 4, 200}, {"/grpc", 4, 200}, {"/fastcgi", 4, 200},
		{"/default", 10, 502}, {"/large", 10, 200},
		{"/small", 1, 502},
	} {
		for _, http2 := range []bool{false, true} {
			got := p.send(testRequest{
				host: "b.test", path: c.path, header: map[string]string{"Cookies": strconv.Itoa(c.cookies)}, tls: http2, http2: http2,
			})
			if got.Status != c.wantStatus {
				t.Errorf("%s with %d cookies, HTTP/2 %t: status %d, want %d", c.path, c.cookies, http2, got.Status, c.wantStatus)
			}
			received := len(got.Header.Values("Set-Cookie"))
			if c.wantStatus == 200 && received != c.cookies {
				t.Errorf("%s, HTTP/2 %t: received %d cookies, want %d", c.path, http2, received, c.cookies)
			}
		}
	}
}
