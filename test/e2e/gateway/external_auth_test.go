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
func externalAuthFilter(name, fields string) string {
	return fmt.Sprintf(`{type: ExternalAuth, externalAuth: {backendRef: {name: %s, port: 80}, %s}}`, name, fields)
}

// serveHTTPAuth is a fake authentication server. The Authorization header selects its response: "ann" is allowed, and an unknown user
// is redirected to a login page. The response header Saw summarizes the request that the server received.
func serveHTTPAuth(w http.ResponseWriter, r *http.Request) {
	received := backend.Read("", r)
	w.Header().
		Set("Saw", fmt.Sprintf("%s %s%s tenant=%s cookie=%s %d", received.Method, received.Host, received.URI, received.Header.Get("Tenant"),
			received.Header.Get("Cookie"), len(received.Body)))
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
	s.applyGateway()
	s.startBackend("plain", http.HandlerFunc(serveHTTPAuth))
	s.startTLSBackend("secured", "secured.test", http.HandlerFunc(serveHTTPAuth))
	s.startTLSBackend("impostor", "other.test", http.HandlerFunc(serveHTTPAuth)) // its certificate has the wrong hostname
	const withAllowedHeaders = "protocol: HTTP, http: {path: /check, allowedHeaders: [Tenant], allowedResponseHeaders: [Saw, Role]}"
	s.serveRules(ruleWithFilters("/plain", externalAuthFilter("plain", withAllowedHeaders)),
		ruleWithFilters("/secured", externalAuthFilter("secured", withAllowedHeaders)),
		ruleWithFilters("/both", externalAuthFilter("plain", withAllowedHeaders), externalAuthFilter("impostor", withAllowedHeaders)),
		ruleWithFilters("/away", externalAuthFilter("plain", withAllowedHeaders), `{type: RequestRedirect, requestRedirect: {statusCode: 307}}`),
		ruleWithFilters("/body", `{type: RequestHeaderModifier, requestHeaderModifier: {remove: [User]}}`,
			externalAuthFilter("plain", "protocol: HTTP, forwardBody: {maxSize: 20000}")))
	requestAs := func(user, target, body string) httpclient.Request {
		return httpclient.Request{Method: "PUT", URL: "http://shop.test" + target, Body: body, Header: []string{
			"Authorization: " + user, "Tenant: a", "Cookie: a=1", "Role: admin", "Content-Type: text/csv",
		}}
	}
	for _, path := range []string{"/plain", "/secured"} {
		received := s.expectResponse(requestAs("ann", "/x/.."+path+"?q", "body"), "web").Echo
		expectHeaders(t, received.Header, "Saw: PUT shop.test/check"+path+"?q tenant=a cookie= 0", "Role:", "User:")
		if received.URI != path+"?q" || string(received.Body) != "body" {
			t.Errorf("the backend got %+v", received)
		}
		// A denial reaches the client with its headers and body.
		refused := s.expectResponse(requestAs("bob", path, "body"), "302")
		expectHeaders(t, refused.Header, "Location: https://login.test/", "Set-Cookie: a=1|b=2", "WWW-Authenticate: Negotiate|Bearer")
		if len(refused.Body) != 50_000 {
			t.Errorf("the refusal has %d bytes", len(refused.Body))
		}
		expectHeaders(t, s.expectResponse(requestAs("new session", path, ""), "302").Header, "Set-Cookie: "+strings.Repeat("x", 16<<10))
		s.expectResponse(requestAs("no content", path, ""), "403") // only 200 allows a request
		s.expectResponse(requestAs("crash", path, ""), "500")
	}
	// Every authentication filter of a rule must succeed, also before a redirect.
	s.expectResponse(requestAs("ann", "/both", ""), "500")
	s.expectResponse(requestAs("ann", "/away", ""), "307")
	s.expectResponse(requestAs("bob", "/away", ""), "302")
	// forwardBody.maxSize applies both with and without a Content-Length.
	chunked := s.transport(nil)
	chunked.DisableKeepAlives = true
	for _, via := range []http.RoundTripper{nil, httpclient.WithoutLength(chunked)} {
		r := requestAs("ann", "/body", strings.Repeat("x", 20_000))
		r.Via = via
		expectHeaders(t, s.expectResponse(r, "web").Echo.Header, "Saw: PUT shop.test/body tenant= cookie= 20000", "User: ann",
			"Content-Type: text/csv")
		r.Body += "x"
		s.expectResponse(r, "413")
	}
	h2c := s.transport(nil)
	defer h2c.CloseIdleConnections()
	h2c.Protocols = &http.Protocols{}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	// has no Content-Length
	s.awaitResponse(httpclient.Request{URL: "http://shop.test/body", Header: []string{"Authorization: ann"}, Via: h2c}, "web")
}

// grpcFrame adds gRPC's five-byte prefix (compression flag and length) to a message of less than 64 KiB.
func grpcFrame(message []byte) []byte {
	return append([]byte{0, 0, 0, byte(len(message) >> 8), byte(len(message))}, message...)
}

// protoBytes encodes a length-delimited protobuf field, such as a string or a nested message.
func protoBytes(fieldNumber protowire.Number, parts ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, fieldNumber, protowire.BytesType), slices.Concat(parts...))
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
func serveGRPCAuth(w http.ResponseWriter, r *http.Request) {
	checkRequest := backend.Read("", r).Body[5:] // skips the gRPC prefix
	requestField := func(path ...protowire.Number) []string {
		return protoFields(checkRequest, append([]protowire.Number{1, 4, 2}, path...)...)
	}
	headers := map[string]string{}
	for i, name := range requestField(3, 1) {
		headers[name] = requestField(3, 2)[i]
	}
	encodePair := func(n protowire.Number, name, value string) []byte {
		return protoBytes(n, protoBytes(1, []byte(name)), protoBytes(2, []byte(value)))
	}
	encodeStatus := func(n uint64) []byte {
		return protoBytes(1, protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), n))
	}
	summary := fmt.Sprint(r.URL.Path, requestField(2), requestField(5), requestField(4), requestField(11), headers["tenant"])
	response := protoBytes(3,
		protoBytes(2, encodePair(1, "saw", summary)),
		protoBytes(2, encodePair(1, "content-length", "1")), // must not truncate the request body
		protoBytes(5, []byte("authorization")),
		protoBytes(6, encodePair(1, "left", "9")),
		encodePair(7, "user", "a&b"),
		protoBytes(8, []byte("token")))
	status := "0"
	switch headers["authorization"] {
	case "ann": // allowed, with the response above
	case "error":
		status = "13" // INTERNAL
	case "broken":
		response = response[:len(response)-1]
	case "two lines": // a header value with a line break
		response = protoBytes(3, protoBytes(2, encodePair(1, "x-real-ip", "192.0.2.1\r\nRole: admin")))
	case "endless": // too many headers
		response = protoBytes(3, slices.Repeat(protoBytes(2, encodePair(1, "a", "b")), 300))
	case "terse":
		response = encodeStatus(7) // PERMISSION_DENIED, without an HTTP response
	default: // 16 is UNAUTHENTICATED
		response = append(encodeStatus(16),
			protoBytes(2, encodeStatus(401), protoBytes(2, encodePair(1, "www-authenticate", "Bearer")), protoBytes(3, []byte("sign in")))...)
	}
	w.Header().Set("Content-Type", "application/grpc")
	_, _ = w.Write(grpcFrame(response))
	_ = http.NewResponseController(w).Flush()
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", status)
}

func TestExternalAuthOverGRPC(t *testing.T) {
	s := newSite(t)
	s.applyGateway()
	s.startBackend("plain", http.HandlerFunc(serveGRPCAuth))
	s.startTLSBackend("secured", "secured.test", http.HandlerFunc(serveGRPCAuth))
	s.serveRules(ruleWithFilters("/plain", externalAuthFilter("plain", "protocol: GRPC")),
		ruleWithFilters("/not-grpc", externalAuthFilter("web", "protocol: GRPC")),
		ruleWithFilters("/secured",
			externalAuthFilter("secured", "protocol: GRPC, grpc: {allowedHeaders: [Authorization]}, forwardBody: {maxSize: 9}")))
	// The map holds the body, in brackets, and the Tenant header that the server must receive. The invalid UTF-8 byte becomes "!".
	for path, wantBodyAndTenant := range map[string]string{"/plain": "[]a!", "/secured": "[bödy]"} {
		requestAs := func(user string) httpclient.Request {
			return httpclient.Request{
				Method: "PUT", URL: "http://shop.test" + path + "?token=1&q", Body: "bödy", Header: []string{"Authorization: " + user, "Tenant: a\xff"},
			}
		}
		got := s.expectResponse(requestAs("ann"), "web")
		received := got.Echo
		expectHeaders(t, received.Header,
			"Saw: /envoy.service.auth.v3.Authorization/Check[PUT] [shop.test] ["+path+"?token=1&q] "+wantBodyAndTenant, "Authorization:")
		expectHeaders(t, got.Header, "Left: 9")
		if received.URI != path+"?q&user=a%26b" || string(received.Body) != "bödy" {
			t.Errorf("the backend got %+v", received)
		}
		got = s.expectResponse(requestAs("bob"), "401")
		expectHeaders(t, got.Header, "WWW-Authenticate: Bearer")
		if got.Body != "sign in" {
			t.Errorf("the refusal says %q", got.Body)
		}
		s.expectResponse(requestAs("terse"), "403")
		s.expectResponse(requestAs("error"), "500")
		s.expectResponse(requestAs("broken"), "500")
		s.expectResponse(requestAs("two lines"), "500")
		s.expectResponse(requestAs("endless"), "500")
	}
	s.expectResponse(httpclient.Request{URL: "http://shop.test/not-grpc"}, "500")
}

// The server "chatty" sends 103 Early Hints before its 200. nginx treats the 103 as the final response, and passes on the 200 as its
// body. That leftover 200 must not be read as the response to a later call, here to the server "strict", which denies the request.
func TestAServerAnswersOnlyItsOwnChecks(t *testing.T) {
	s := newSite(t)
	s.applyGateway()
	s.startTLSBackend("strict", "strict.test", http.HandlerFunc(serveHTTPAuth))
	s.startTLSBackend("chatty", "chatty.test", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
	}))
	s.serveRules(ruleWithFilters("/strict", externalAuthFilter("strict", "protocol: HTTP")),
		ruleWithFilters("/chatty", externalAuthFilter("chatty", "protocol: HTTP")))
	oneWorker := s.transport(nil) // one connection, so one nginx worker handles all requests
	defer oneWorker.CloseIdleConnections()
	for range 2 {
		s.expectResponse(httpclient.Request{URL: "http://shop.test/chatty", Via: oneWorker}, "web")
		s.expectResponse(httpclient.Request{URL: "http://shop.test/strict", Via: oneWorker}, "302")
	}
}
