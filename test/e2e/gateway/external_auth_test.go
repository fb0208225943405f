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

func authBy(name, fields string) string {
	return fmt.Sprintf(`{type: ExternalAuth, externalAuth: {backendRef: {name: %s, port: 80}, %s}}`, name, fields)
}

// httpAuthz does what Authorization says, and tells in Saw what it was asked.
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
		_, _ = w.Write(make([]byte, 50_000)) // chunked
	}
}

func TestExternalAuthOverHTTP(t *testing.T) {
	s := newSite(t)
	s.gateway()
	s.backend("plain", http.HandlerFunc(httpAuthz))
	s.securedBackend("secured", "secured.test", http.HandlerFunc(httpAuthz))
	s.securedBackend("impostor", "other.test", http.HandlerFunc(httpAuthz))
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
		refused := s.expect(as("bob", path, "body"), "302")
		if hasHeaders(t, refused.Header, "Location: https://login.test/", "Set-Cookie: a=1|b=2",
			"WWW-Authenticate: Negotiate|Bearer"); len(refused.Body) != 50_000 {
			t.Errorf("the refusal has %d bytes", len(refused.Body))
		}
		hasHeaders(t, s.expect(as("new session", path, ""), "302").Header, "Set-Cookie: "+strings.Repeat("x", 16<<10))
		s.expect(as("no content", path, ""), "403")
		s.expect(as("crash", path, ""), "500")
	}
	s.expect(as("ann", "/both", ""), "500")
	s.expect(as("ann", "/away", ""), "307")
	s.expect(as("bob", "/away", ""), "302")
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

func grpcFrameOf(message []byte) []byte {
	return append([]byte{0, 0, 0, byte(len(message) >> 8), byte(len(message))}, message...)
}

func protoBytes(n protowire.Number, parts ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), slices.Concat(parts...))
}

// protoFields gives the values at a path of field numbers.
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

// grpcAuthz is httpAuthz for envoy.service.auth.v3.
func grpcAuthz(w http.ResponseWriter, r *http.Request) {
	check := backend.Read("", r).Body[5:]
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
	answer, status := protoBytes(3, protoBytes(2, pair(1, "saw", saw)), protoBytes(2, pair(1, "content-length", "1")), protoBytes(5, []byte("authorization")),
		protoBytes(6, pair(1, "left", "9")), pair(7, "user", "a&b"), protoBytes(8, []byte("token"))), "0"
	switch headers["authorization"] {
	case "ann":
	case "error":
		status = "13"
	case "broken":
		answer = answer[:len(answer)-1]
	case "two lines":
		answer = protoBytes(3, protoBytes(2, pair(1, "x-real-ip", "192.0.2.1\r\nRole: admin")))
	case "endless":
		answer = protoBytes(3, slices.Repeat(protoBytes(2, pair(1, "a", "b")), 300))
	case "terse":
		answer = code(7)
	default:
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
	for path, rest := range map[string]string{"/plain": "[]a!", "/secured": "[bödy]"} {
		as := func(user string) httpclient.Request {
			return httpclient.Request{
				Method: "PUT", URL: "http://shop.test" + path + "?token=1&q", Body: "bödy", Header: []string{"Authorization: " + user, "Tenant: a\xff"},
			}
		}
		got := s.expect(as("ann"), "web")
		a := got.Echo
		hasHeaders(t, a.Header, "Saw: /envoy.service.auth.v3.Authorization/Check[PUT] [shop.test] ["+path+"?token=1&q] "+rest, "Authorization:")
		if hasHeaders(t, got.Header, "Left: 9"); a.URI != path+"?q&user=a%26b" || string(a.Body) != "bödy" {
			t.Errorf("the backend got %+v", a)
		}
		got = s.expect(as("bob"), "401")
		if hasHeaders(t, got.Header, "WWW-Authenticate: Bearer"); got.Body != "sign in" {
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

// nginx takes 103 for the final status, and passes on all that follows as its body. That must not answer later checks.
func TestAServerAnswersOnlyItsOwnChecks(t *testing.T) {
	s := newSite(t)
	s.gateway()
	s.securedBackend("strict", "strict.test", http.HandlerFunc(httpAuthz))
	s.securedBackend("chatty", "chatty.test", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
	}))
	s.serveFiltered(filtered("/strict", authBy("strict", "protocol: HTTP")), filtered("/chatty", authBy("chatty", "protocol: HTTP")))
	oneWorker := s.transport(nil)
	defer oneWorker.CloseIdleConnections()
	for range 2 {
		s.expect(httpclient.Request{URL: "http://shop.test/chatty", Via: oneWorker}, "web")
		s.expect(httpclient.Request{URL: "http://shop.test/strict", Via: oneWorker}, "302")
	}
}
