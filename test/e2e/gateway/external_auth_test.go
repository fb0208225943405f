package gateway_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
)

// externalAuthFilter returns an ExternalAuth filter that calls the named Service. fields holds further YAML fields of the filter.
func authBy(name, fields string) string {
	return fmt.Sprintf(`{type: ExternalAuth, externalAuth: {backendRef: {name: %s, port: 80}, %s}}`, name, fields)
}

// serveHTTPAuth is a fake authentication server. The Authorization header selects its response: "ann" is allowed, and an unknown user
// is redirected to a login page. The response header Saw summarizes the request that the server received.
func httpAuthz(w http.ResponseWriter, r *http.Request) {
	a := backend.Read("", r)
	w.Header().Set("Saw", fmt.Sprintf("%s %s%s tenant=%s cookie=%s %d", a.Method, a.Host, a.URI, a.Header.Get("Tenant"),
		a.Header.Get("Cookie"), len(a.Body)))
	switch r.Header.Get("Authorization") {
	case "ann":
		w.Header().Set("User", "ann")
		_, _ = w.Write([]byte("welcome"))
	case "no content":
		w.WriteHeader(http.StatusNoContent)
	case "new session":
		w.Header().Set("Set-Cookie", strings.Repeat("x", 16<<10))
		w.WriteHeader(http.StatusFound)
	case "crash":
		panic(http.ErrAbortHandler)
	default:
		w.Header()["Set-Cookie"], w.Header()["Location"] = []string{"a=1", "b=2"}, []string{"https://login.test/"}
		w.Header()["Www-Authenticate"] = []string{"Negotiate", "Bearer"}
		w.WriteHeader(http.StatusFound)
		_, _ = w.Write(make([]byte, 50_000)) // large enough to be sent in chunks
	}
}

// This test checks which parts of a request reach the authentication server, and how its response affects the request. The expected
// result "web" means that the request reached the backend. An expected header without a value must be absent.
func TestExternalAuthOverHTTP(t *testing.T) {
	s := newSite(t)
	s.gateway()
	s.backend("plain", http.HandlerFunc(httpAuthz))
	s.securedBackend("secured", "secured.test", http.HandlerFunc(httpAuthz))
	s.securedBackend("impostor", "other.test", http.HandlerFunc(httpAuthz)) // its certificate has the wrong hostname
	const listed = "protocol: HTTP, http: {path: /check, allowedHeaders: [Tenant], allowedResponseHeaders: [Saw, Role]}"
	s.serveFiltered(filtered("/plain", authBy("plain", listed)), filtered("/secured", authBy("secured", listed)),
		filtered("/both", authBy("plain", listed), authBy("impostor", listed)),
		filtered("/away", authBy("plain", listed), `{type: RequestRedirect, requestRedirect: {statusCode: 307}}`),
		filtered("/body", `{type: RequestHeaderModifier, requestHeaderModifier: {remove: [User]}}`, authBy("plain", "protocol: HTTP, forwardBody: {maxSize: 20000}")))
	as := func(user, target, body string) httpclient.Request {
		return httpclient.Request{Method: "PUT", URL: "http://shop.test" + target, Body: body, Header: []string{
			"Authorization: " + user, "Tenant: a", "Cookie: a=1", "Role: admin", "Content-Type: text/csv",
		}}
	}
	for _, path := range []string{"/plain", "/secured"} {
		a := s.expect(as("ann", "/x/.."+path+"?q", "body"), "web").Echo
		hasHeaders(t, a.Header, "Saw: PUT shop.test/check"+path+"?q tenant=a cookie= 0", "Role:", "User:")
		if a.URI != path+"?q" || string(a.Body) != "body" {
			t.Errorf("the backend got %+v", a)
		}
		// A denial reaches the client with its headers and body.
		refused := s.expect(as("bob", path, "body"), "302")
		hasHeaders(t, refused.Header, "Location: https://login.test/", "Set-Cookie: a=1|b=2", "WWW-Authenticate: Negotiate|Bearer")
		if len(refused.Body) != 50_000 {
			t.Errorf("the refusal has %d bytes", len(refused.Body))
		}
		hasHeaders(t, s.expect(as("new session", path, ""), "302").Header, "Set-Cookie: "+strings.Repeat("x", 16<<10))
		s.expect(as("no content", path, ""), "403") // only 200 allows a request
		s.expect(as("crash", path, ""), "500")
	}
	// Every authentication filter of a rule must succeed, also before a redirect.
	s.expect(as("ann", "/both", ""), "500")
	s.expect(as("ann", "/away", ""), "307")
	s.expect(as("bob", "/away", ""), "302")
	// forwardBody.maxSize applies both with and without a Content-Length.
	chunked := s.transport(nil)
	chunked.DisableKeepAlives = true
	for _, via := range []http.RoundTripper{nil, httpclient.WithoutLength(chunked)} {
		r := as("ann", "/body", strings.Repeat("x", 20_000))
		r.Via = via
		hasHeaders(t, s.expect(r, "web").Echo.Header, "Saw: PUT shop.test/body tenant= cookie= 20000", "User: ann", "Content-Type: text/csv")
		r.Body += "x"
		s.expect(r, "413")
	}
	h2c := s.transport(nil)
	defer h2c.CloseIdleConnections()
	h2c.Protocols = &http.Protocols{}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	s.await(httpclient.Request{URL: "http://shop.test/body", Header: []string{"Authorization: ann"}, Via: h2c}, "web") // has no Content-Length
}

// grpcFrame adds gRPC's five-byte prefix (compression flag and length) to a message of less than 64 KiB.
func grpcFrameOf(message []byte) []byte {
	return append([]byte{0, 0, 0, byte(len(message) >> 8), byte(len(message))}, message...)
}

// protoBytes encodes a length-delimited protobuf field, such as a string or a nested message.
func protoBytes(n protowire.Number, parts ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), slices.Concat(parts...))
}

// protoFields returns all values of a nested protobuf field. The path 1, 4 selects field 4 of the message in field 1.
func protoFields(message []byte, path ...protowire.Number) (values []string) {
	if len(path) == 0 {
		return []string{string(message)}
	}
	for len(message) > 0 {
		n, _, size := protowire.ConsumeField(message)
		if n == path[0] {
			value, _ := protowire.ConsumeBytes(message[protowire.SizeTag(n):])
			values = append(values, protoFields(value, path[1:]...)...)
		}
		message = message[size:]
	}
	return values
}

// serveGRPCAuth is a fake authentication server for Envoy's gRPC protocol, envoy.service.auth.v3. The Authorization header of the
// checked request selects its response. It works on raw protobuf, with these field numbers:
//
//   - CheckRequest: the path 1, 4, 2 leads to the HTTP request, with 2 method, 3 headers, 4 path, 5 host and 11 body.
//   - CheckResponse: 1 status, 2 denied_response, 3 ok_response.
//   - denied_response: 1 HTTP status, 2 headers, 3 body.
//   - ok_response: 2 and 5 set and remove request headers, 6 adds response headers, 7 and 8 set and remove query parameters.
func grpcAuthz(w http.ResponseWriter, r *http.Request) {
	check := backend.Read("", r).Body[5:] // skips the gRPC prefix
	field := func(path ...protowire.Number) []string {
		return protoFields(check, append([]protowire.Number{1, 4, 2}, path...)...)
	}
	headers := map[string]string{}
	for i, name := range field(3, 1) {
		headers[name] = field(3, 2)[i]
	}
	pair := func(n protowire.Number, name, value string) []byte {
		return protoBytes(n, protoBytes(1, []byte(name)), protoBytes(2, []byte(value)))
	}
	code := func(n uint64) []byte {
		return protoBytes(1, protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), n))
	}
	saw := fmt.Sprint(r.URL.Path, field(2), field(5), field(4), field(11), headers["tenant"])
	answer := protoBytes(3,
		protoBytes(2, pair(1, "saw", saw)),
		protoBytes(2, pair(1, "content-length", "1")), // must not truncate the request body
		protoBytes(5, []byte("authorization")),
		protoBytes(6, pair(1, "left", "9")),
		pair(7, "user", "a&b"),
		protoBytes(8, []byte("token")))
	status := "0"
	switch headers["authorization"] {
	case "ann": // allowed, with the response above
	case "error":
		status = "13" // INTERNAL
	case "broken":
		answer = answer[:len(answer)-1]
	case "two lines": // a header value with a line break
		answer = protoBytes(3, protoBytes(2, pair(1, "x-real-ip", "192.0.2.1\r\nRole: admin")))
	case "endless": // too many headers
		answer = protoBytes(3, slices.Repeat(protoBytes(2, pair(1, "a", "b")), 300))
	case "terse":
		answer = code(7) // PERMISSION_DENIED, without an HTTP response
	default: // 16 is UNAUTHENTICATED
		answer = append(code(16), protoBytes(2, code(401), protoBytes(2, pair(1, "www-authenticate", "Bearer")), protoBytes(3, []byte("sign in")))...)
	}
	w.Header().Set("Content-Type", "application/grpc")
	_, _ = w.Write(grpcFrameOf(answer))
	_ = http.NewResponseController(w).Flush()
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", status)
}

func TestExternalAuthOverGRPC(t *testing.T) {
	s := newSite(t)
	s.gateway()
	s.backend("plain", http.HandlerFunc(grpcAuthz))
	s.securedBackend("secured", "secured.test", http.HandlerFunc(grpcAuthz))
	s.serveFiltered(filtered("/plain", authBy("plain", "protocol: GRPC")), filtered("/not-grpc", authBy("web", "protocol: GRPC")),
		filtered("/secured", authBy("secured", "protocol: GRPC, grpc: {allowedHeaders: [Authorization]}, forwardBody: {maxSize: 9}")))
	// The map holds the body, in brackets, and the Tenant header that the server must receive. The invalid UTF-8 byte becomes "!".
	for path, rest := range map[string]string{"/plain": "[]a!", "/secured": "[bödy]"} {
		as := func(user string) httpclient.Request {
			return httpclient.Request{
				Method: "PUT", URL: "http://shop.test" + path + "?token=1&q", Body: "bödy", Header: []string{"Authorization: " + user, "Tenant: a\xff"},
			}
		}
		got := s.expect(as("ann"), "web")
		a := got.Echo
		hasHeaders(t, a.Header, "Saw: /envoy.service.auth.v3.Authorization/Check[PUT] [shop.test] ["+path+"?token=1&q] "+rest, "Authorization:")
		hasHeaders(t, got.Header, "Left: 9")
		if a.URI != path+"?q&user=a%26b" || string(a.Body) != "bödy" {
			t.Errorf("the backend got %+v", a)
		}
		got = s.expect(as("bob"), "401")
		hasHeaders(t, got.Header, "WWW-Authenticate: Bearer")
		if got.Body != "sign in" {
			t.Errorf("the refusal says %q", got.Body)
		}
		s.expect(as("terse"), "403")
		s.expect(as("error"), "500")
		s.expect(as("broken"), "500")
		s.expect(as("two lines"), "500")
		s.expect(as("endless"), "500")
	}
	s.expect(httpclient.Request{URL: "http://shop.test/not-grpc"}, "500")
}

// The server "chatty" sends 103 Early Hints before its 200. nginx treats the 103 as the final response, and passes on the 200 as its
// body. That leftover 200 must not be read as the response to a later call, here to the server "strict", which denies the request.
func TestAServerAnswersOnlyItsOwnChecks(t *testing.T) {
	s := newSite(t)
	s.gateway()
	s.securedBackend("strict", "strict.test", http.HandlerFunc(httpAuthz))
	s.securedBackend("chatty", "chatty.test", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
	}))
	s.serveFiltered(filtered("/strict", authBy("strict", "protocol: HTTP")), filtered("/chatty", authBy("chatty", "protocol: HTTP")))
	oneWorker := s.transport(nil) // one connection, so one nginx worker handles all requests
	defer oneWorker.CloseIdleConnections()
	for range 2 {
		s.expect(httpclient.Request{URL: "http://shop.test/chatty", Via: oneWorker}, "web")
		s.expect(httpclient.Request{URL: "http://shop.test/strict", Via: oneWorker}, "302")
	}
}
