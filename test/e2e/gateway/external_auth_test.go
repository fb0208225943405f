package gateway_test

import (
	"encoding/binary"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
)

func externalAuthFilter(name, fields string) string {
	return fmt.Sprintf(`{type: ExternalAuth, externalAuth: {backendRef: {name: %s, port: 80}, %s}}`, name, fields)
}

// serveHTTPAuth is a fake authentication server. The Authorization header selects its response: "ann" is allowed, and an unknown user is
// redirected to a login page. The response header Saw summarizes the request that the server received.
func serveHTTPAuth(w http.ResponseWriter, r *http.Request) {
	received := backend.Read("", r)
	summary := fmt.Sprintf("%s %s%s tenant=%s cookie=%s %d",
		received.Method, received.Host, received.URI, received.Header.Get("Tenant"), received.Header.Get("Cookie"), len(received.Body))
	w.Header().Set("Saw", summary)
	switch r.Header.Get("Authorization") {
	case "ann":
		w.Header().Set("User", "ann")
		w.Header().Set("Connection", "keep-alive, Hop")
		w.Header().Set("Hop", "only for the gateway")
		_, _ = w.Write([]byte("welcome"))
	case "no content":
		w.WriteHeader(http.StatusNoContent)
	case "new session": // a redirect with a very large cookie of 16 KiB
		w.Header().Set("Set-Cookie", strings.Repeat("x", 16<<10))
		w.WriteHeader(http.StatusFound)
	case "crash":
		panic(http.ErrAbortHandler)
	default:
		w.Header().Set("Connection", "Hop")
		w.Header().Set("Hop", "only for the gateway")
		w.Header()["Set-Cookie"] = []string{"a=1", "b=2"}
		w.Header()["Location"] = []string{"https://login.test/"}
		w.Header()["Www-Authenticate"] = []string{"Negotiate", "Bearer"}
		w.WriteHeader(http.StatusFound)
		_, _ = w.Write(make([]byte, 50_000)) // large enough to be sent in chunks
	}
}

func TestExternalAuthOverHTTP(t *testing.T) {
	s := newSite(t)
	s.applyGateway()
	s.startBackend("plain", http.HandlerFunc(serveHTTPAuth))
	s.startTLSBackend("secured", "secured.test", http.HandlerFunc(serveHTTPAuth))
	s.startTLSBackend("impostor", "other.test", http.HandlerFunc(serveHTTPAuth)) // its certificate has the wrong hostname
	const withAllowedHeaders = "protocol: HTTP, http: {path: /check, allowedHeaders: [Tenant], allowedResponseHeaders: [Saw, Role, Hop]}"
	s.serveRules(ruleWithFilters("/plain", externalAuthFilter("plain", withAllowedHeaders)),
		ruleWithFilters("/secured", externalAuthFilter("secured", withAllowedHeaders)),
		ruleWithFilters("/both", externalAuthFilter("plain", withAllowedHeaders), externalAuthFilter("impostor", withAllowedHeaders)),
		ruleWithFilters("/away", externalAuthFilter("plain", withAllowedHeaders), `{type: RequestRedirect, requestRedirect: {statusCode: 307}}`),
		ruleWithFilters("/empty", externalAuthFilter("plain", "protocol: HTTP, http: {}")),
		ruleWithFilters("/control", externalAuthFilter("plain", "protocol: HTTP, http: {allowedResponseHeaders: [User, proxy-Authorization]}")),
		ruleWithFilters("/body", `{type: RequestHeaderModifier, requestHeaderModifier: {remove: [User]}}`,
			externalAuthFilter("plain", "protocol: HTTP, http: {allowedResponseHeaders: [Saw, User]}, forwardBody: {maxSize: 20000}")))
	requestAs := func(user, target, body string) httpclient.Request {
		return httpclient.Request{Method: "PUT", URL: "http://shop.test" + target, Body: body, Header: []string{
			"Authorization: " + user, "Tenant: a", "Cookie: a=1", "Role: admin", "Content-Type: text/csv", "Hop: forged",
		}}
	}
	for _, path := range []string{"/plain", "/secured"} {
		// The authentication server and the backend must both get the normalized path, without "/x/..". The header Saw shows that the
		// authentication server got the Tenant header, but neither the cookie nor the body.
		//
		// Saw and Role are in allowedResponseHeaders, so only the authentication server may supply them, and the client's Role is removed. The
		// server's User header is not in that list, and is not copied. Hop is in the list, but the server's Connection names it.
		received := s.expectResponse(requestAs("ann", "/x/.."+path+"?q", "body"), "web").Echo
		expectHeaders(t, received.Header, "Saw: PUT shop.test/check"+path+"?q tenant=a cookie= 0", "Role:", "User:", "Hop:")
		if received.URI != path+"?q" || string(received.Body) != "body" {
			t.Errorf("the backend got %+v", received)
		}
		refused := s.expectResponse(requestAs("bob", path, "body"), "302")
		expectHeaders(t, refused.Header, "Location: https://login.test/", "Set-Cookie: a=1|b=2", "WWW-Authenticate: Negotiate|Bearer", "Hop:",
			"X-Headgate-Connection:")
		if len(refused.Body) != 50_000 {
			t.Errorf("the refusal has %d bytes", len(refused.Body))
		}
		expectHeaders(t, s.expectResponse(requestAs("new session", path, ""), "302").Header, "Set-Cookie: "+strings.Repeat("x", 16<<10))
		s.expectResponse(requestAs("no content", path, ""), "403") // only 200 allows a request
		s.expectResponse(requestAs("crash", path, ""), "500")
	}
	// An empty list copies nothing. The backend may still trust the server's User, so it must not get the client's.
	forged := requestAs("ann", "/empty", "")
	forged.Header = append(forged.Header, "User: root")
	expectHeaders(t, s.expectResponse(forged, "web").Echo.Header, "User:", "Saw:", "Role: admin", "Authorization: ann",
		"Content-Type: text/csv")
	s.expectResponse(requestAs("ann", "/control", ""), "500")
	s.awaitOutput("status", "allowedResponseHeaders", "the list is empty", `"proxy-Authorization" controls the connection`)
	// Every authentication filter of a rule must succeed, also before a redirect.
	s.expectResponse(requestAs("ann", "/both", ""), "500") // the call to "impostor" fails
	s.expectResponse(requestAs("ann", "/away", ""), "307")
	s.expectResponse(requestAs("bob", "/away", ""), "302")
	// forwardBody.maxSize applies both with a Content-Length (the default transport, nil) and without one.
	chunked := s.transport(nil)
	chunked.DisableKeepAlives = true
	for _, via := range []http.RoundTripper{nil, httpclient.WithoutLength(chunked)} {
		r := requestAs("ann", "/body", strings.Repeat("x", 20_000))
		r.Via = via
		// The filter that removes User runs before the authentication, so it does not remove the server's copy.
		expectHeaders(t, s.expectResponse(r, "web").Echo.Header, "Saw: PUT shop.test/body tenant= cookie= 20000", "User: ann",
			"Content-Type: text/csv")
		r.Body += "x"
		s.expectResponse(r, "413")
	}
	h2c := s.transport(nil)
	defer h2c.CloseIdleConnections()
	h2c.Protocols = &http.Protocols{}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	// An HTTP/2 request that has neither a body nor a Content-Length must pass too.
	s.awaitResponse(httpclient.Request{URL: "http://shop.test/body", Header: []string{"Authorization: ann"}, Via: h2c}, "web")
}

// grpcFrame adds gRPC's five-byte prefix (compression flag and length) to a message.
func grpcFrame(message []byte) []byte {
	const uncompressed = 0
	prefix := binary.BigEndian.AppendUint32([]byte{uncompressed}, uint32(len(message)))
	return append(prefix, message...)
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
		fieldNumber, _, size := protowire.ConsumeField(message)
		if fieldNumber == path[0] {
			afterTag := message[protowire.SizeTag(fieldNumber):]
			value, _ := protowire.ConsumeBytes(afterTag)
			values = append(values, protoFields(value, path[1:]...)...)
		}
		message = message[size:]
	}
	return values
}

// The protobuf field numbers of envoy.service.auth.v3, grouped by message.
const (
	// CheckRequest.attributes.request.http is the client's HTTP request.
	fieldAttributes = 1
	fieldRequest    = 4
	fieldHTTP       = 2

	// Fields of that HTTP request.
	fieldHTTPMethod  = 2
	fieldHTTPHeaders = 3
	fieldHTTPPath    = 4
	fieldHTTPHost    = 5
	fieldHTTPBody    = 11

	// Fields of CheckResponse.
	fieldDeniedResponse = 2
	fieldOKResponse     = 3

	// Fields of denied_response.
	fieldDeniedHeader = 2
	fieldDeniedBody   = 3

	// Fields of ok_response.
	fieldSetRequestHeader     = 2
	fieldRemoveRequestHeader  = 5
	fieldAddResponseHeader    = 6
	fieldSetQueryParameter    = 7
	fieldRemoveQueryParameter = 8

	// Fields of a header or a query parameter.
	fieldPairName  = 1
	fieldPairValue = 2
)

// protoPair encodes a field that holds a name and a value, such as a query parameter.
func protoPair(fieldNumber protowire.Number, name, value string) []byte {
	return protoBytes(fieldNumber, protoBytes(fieldPairName, []byte(name)), protoBytes(fieldPairValue, []byte(value)))
}

// protoHeader encodes a field of Envoy's type HeaderValueOption, which wraps the name and the value in a further message.
func protoHeader(fieldNumber protowire.Number, name, value string) []byte {
	const fieldHeader = 1
	return protoBytes(fieldNumber, protoPair(fieldHeader, name, value))
}

// protoStatus encodes the field status.code. It holds a gRPC status in a CheckResponse, and an HTTP status in a denied_response.
func protoStatus(code uint64) []byte {
	const fieldStatus, fieldCode = 1, 1
	return protoBytes(fieldStatus, protowire.AppendVarint(protowire.AppendTag(nil, fieldCode, protowire.VarintType), code))
}

// serveGRPCAuth is a fake authentication server for Envoy's gRPC protocol, envoy.service.auth.v3. The Authorization header of the client's
// request selects its response. If the server allows the request, it adds the request header Saw, which summarizes the call.
func serveGRPCAuth(w http.ResponseWriter, r *http.Request) {
	checkRequest := backend.Read("", r).Body[5:] // skips the gRPC prefix
	requestField := func(path ...protowire.Number) []string {
		return protoFields(checkRequest, append([]protowire.Number{fieldAttributes, fieldRequest, fieldHTTP}, path...)...)
	}
	headers := map[string]string{}
	for i, name := range requestField(fieldHTTPHeaders, fieldPairName) {
		headers[name] = requestField(fieldHTTPHeaders, fieldPairValue)[i]
	}
	summary := fmt.Sprint(r.URL.Path, requestField(fieldHTTPMethod), requestField(fieldHTTPHost), requestField(fieldHTTPPath),
		requestField(fieldHTTPBody), headers["tenant"])
	response := protoBytes(fieldOKResponse,
		protoHeader(fieldSetRequestHeader, "saw", summary),
		protoHeader(fieldSetRequestHeader, "content-length", "1"), // must not truncate the request body
		protoBytes(fieldRemoveRequestHeader, []byte("authorization")),
		protoHeader(fieldAddResponseHeader, "left", "9"),
		protoPair(fieldSetQueryParameter, "user", "a&b"),
		protoBytes(fieldRemoveQueryParameter, []byte("token")))
	grpcStatus := "0"
	switch headers["authorization"] {
	case "ann":
	case "error":
		grpcStatus = "13" // INTERNAL
	case "broken": // a truncated message
		response = response[:len(response)-1]
	case "two lines": // a header value with a line break
		response = protoBytes(fieldOKResponse, protoHeader(fieldSetRequestHeader, "x-real-ip", "192.0.2.1\r\nRole: admin"))
	case "endless": // too many headers
		response = protoBytes(fieldOKResponse, slices.Repeat(protoHeader(fieldSetRequestHeader, "a", "b"), 300))
	case "terse": // a denial that does not specify an HTTP response
		const permissionDenied = 7
		response = protoStatus(permissionDenied)
	default:
		const unauthenticated = 16
		denial := protoBytes(fieldDeniedResponse,
			protoStatus(http.StatusUnauthorized),
			protoHeader(fieldDeniedHeader, "www-authenticate", "Bearer"),
			protoBytes(fieldDeniedBody, []byte("sign in")))
		response = append(protoStatus(unauthenticated), denial...)
	}
	w.Header().Set("Content-Type", "application/grpc")
	_, _ = w.Write(grpcFrame(response))
	_ = http.NewResponseController(w).Flush()
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", grpcStatus)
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
	for path, wantBodyAndTenant := range map[string]string{
		"/plain":   "[]a!",   // the server gets no body; in the Tenant header, "!" replaces the invalid UTF-8 byte
		"/secured": "[bödy]", // the server gets the body, but Tenant is not among the allowedHeaders
	} {
		requestAs := func(user string) httpclient.Request {
			return httpclient.Request{
				Method: "PUT", URL: "http://shop.test" + path + "?token=1&q", Body: "bödy", Header: []string{"Authorization: " + user, "Tenant: a\xff"},
			}
		}
		got := s.expectResponse(requestAs("ann"), "web")
		received := got.Echo
		// The server has added the header Saw, removed Authorization, and added the response header Left. In the query, it has removed "token"
		// and added "user".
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
	s.expectResponse(httpclient.Request{URL: "http://shop.test/not-grpc"}, "500") // this rule's server does not speak the protocol
}

// The authentication server "chatty" sends two responses: 103 Early Hints, and then the implicit 200 of its handler. nginx treats the 103
// as the final response, and passes the 200 on to the gateway's Lua code as the body.
//
// The Lua code must read that 200, and allow the request. If the 200 stayed unread, the next call could take it for its own response. Here
// the next call goes to the server "strict", whose denial must still count.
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
