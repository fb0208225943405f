package policy_test

import (
	"crypto/tls"
	"encoding/base64"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"headgate/ops/echo"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func withPassword(credentials string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(credentials))
}

// A policy without its own authentication uses the claims of the nearest authenticating policy before it.
func TestStackedPoliciesInheritClaims(t *testing.T) {
	t.Parallel()
	// Use a separate daemon, so that no other route can have enabled nginx's thread pool for password hashing.
	s := newDaemon(t, "").addSite(t)
	s.applySecret("staff", "auth", "ann:$apr1$headgate$wp5x4iLWwCxvEEdshOjNV0\nbob:{PLAIN}other")
	s.applySecret("keys", "ann", apiKeyOf("app"), "robot", apiKeyOf("robot"))
	s.applyPolicy("above", "forward: {X-Above: sub}") // runs first, before any authentication, so it has no claims to forward
	s.applyPolicy("staff", "authenticate: [{basic: {secret: staff, realm: Staff}}], forward: {Remote-User: sub}, except: [{path: /ann/open}]")
	s.applyPolicy("ann", "allow: [{claims: {sub: [ann]}}, {clients: [127.0.0.9], methods: [POST]}]")
	s.applyPolicy("keys", "authenticate: [{apiKey: {secret: keys}}], forward: {X-Consumer: sub, X-Issuer: iss}")
	s.applyGateway("above, staff")
	s.applyHTTPRoute("all", "", ruleWithPolicies("/"), ruleWithPolicies("/ann", "ann"), ruleWithPolicies("/both", "keys"),
		ruleWithPolicies("/nearest", "keys", "ann"),
		ruleWithPolicies("/again", "keys", "staff", "ann"), ruleWithPolicies("/below", "keys", "above"))
	s.Start()
	baseURL, annsPassword, bobsPassword := "http://"+s.routeHost, withPassword("ann:secret"), withPassword("bob:other")

	s.expectBackendHeaders(s.awaitResponse(get(baseURL+"/", annsPassword, "X-Above: root"), "web"),
		"Remote-User", "ann", "Authorization", "", "X-Above", "")
	s.expectAuthChallenges(s.expectResponse(get(baseURL+"/", withPassword("ann:other")), "401"), `Basic realm="Staff"`)

	s.expectResponse(get(baseURL+"/ann", annsPassword), "web")
	s.expectResponse(get(baseURL+"/ann", bobsPassword), "403")
	s.expectResponse(get(baseURL+"/ann/open", annsPassword), "403")  // The path is exempt from authentication, so there is no claim to allow.
	s.expectResponse(get(baseURL+"/x/..;/ann", bobsPassword), "400") // A backend could read this path as /ann.
	postByBob := httpclient.Request{Method: http.MethodPost, URL: baseURL + "/ann", Header: []string{bobsPassword}, From: "127.0.0.9"}
	s.expectResponse(postByBob, "web")
	s.expectResponse(httpclient.Request{URL: baseURL + "/ann", Header: []string{bobsPassword}, From: "127.0.0.9"}, "403")

	s.expectResponse(get(baseURL+"/both", annsPassword), "401")
	s.expectResponse(get(baseURL+"/both", withAPIKey("robot")), "401")
	s.expectBackendHeaders(s.expectResponse(get(baseURL+"/both", annsPassword, withAPIKey("robot")), "web"),
		"Remote-User", "ann", "X-Consumer", "robot", "X-Issuer", s.namespace+"/keys")
	// On /nearest, the policy "ann" follows "keys". So it sees the user of the API key, and not the user of the password.
	s.expectResponse(get(baseURL+"/nearest", annsPassword, withAPIKey("robot")), "403")
	s.expectResponse(get(baseURL+"/nearest", bobsPassword, withAPIKey("app")), "web")

	// A policy that authenticates passes its claims on at each position where it is listed. On /again, the order is above, staff, keys, staff,
	// ann. The second "staff" is the nearest authentication before "ann", so "ann" sees the user of the password.
	s.expectResponse(get(baseURL+"/again", bobsPassword, withAPIKey("app")), "403")
	s.expectResponse(get(baseURL+"/again", annsPassword, withAPIKey("robot")), "web")
	// In contrast, a policy that only uses claims gets them at its first position alone. Otherwise a route could satisfy a Gateway's policy
	// with a login of its own. On /below, the order is above, staff, keys, above. "above" still has no claims, and forwards nothing.
	s.expectBackendHeaders(s.expectResponse(get(baseURL+"/below", annsPassword, withAPIKey("robot")), "web"), "X-Above", "")
}

// authenticateByCookie is a fake authentication server. It turns each cookie into a response header: user=ann gives X-Auth-Request-User:
// ann.
func authenticateByCookie(w http.ResponseWriter, r *http.Request) {
	switch cookies := r.Header.Get("Cookie"); cookies {
	case "":
		w.Header().Set("WWW-Authenticate", "Session")
		w.WriteHeader(http.StatusUnauthorized)
	case "banned":
		w.WriteHeader(http.StatusForbidden)
	default:
		for pair := range strings.SplitSeq(cookies, "; ") {
			name, value, _ := strings.Cut(pair, "=")
			w.Header().Set("X-Auth-Request-"+name, value)
		}
		w.Header().Set("Set-Cookie", "renewed=1")
	}
}

// In the forward-auth style, the server learns the real request from X-Forwarded-* headers, and its redirect reaches the client.
func TestForwardAuthStyle(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startBackend("auth", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("Cookie") {
		case "":
			w.Header().Set("Set-Cookie", "state=1")
			w.Header().Set("Location",
				"https://id.test/?"+r.Header.Get("X-Forwarded-Method")+","+r.Header.Get("X-Forwarded-Proto")+","+r.Header.Get("X-Forwarded-Uri"))
			w.WriteHeader(http.StatusSeeOther)
		case "down":
			w.WriteHeader(http.StatusBadGateway)
		default:
			authenticateByCookie(w, r)
		}
	}))
	s.applyPolicy("login",
		`authenticate: [{external: {url: "http://auth.$NAMESPACE.svc/check", style: forward-auth}}], forward: {X-User: sub}`)
	s.applyIngress("login", "/", "login")

	s.expectBackendHeaders(s.awaitResponse(get("/", "Cookie: user=zoe"), "web"), "X-User", "zoe")
	// The client's forged X-Forwarded-* headers must not reach the server.
	got := s.expectResponse(get("/a?b", "X-Forwarded-Uri: /public", "X-Forwarded-Method: OPTIONS"), "303").Header
	if got.Get("Location") != "https://id.test/?GET,http,/a?b" || len(got.Values("Set-Cookie")) != 1 {
		t.Errorf("the client gets %v", got)
	}
	s.expectResponse(get("/", "Cookie: banned"), "403")
	s.expectResponse(get("/", "Cookie: down"), "500")
	s.expectResponse(get("/public/../a", "Cookie: user=zoe"), "400") // The server and the backend could read this path differently.
}

func TestExternalAuthCombinedWithOtherMethods(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startBackend("auth", http.HandlerFunc(authenticateByCookie))
	s.startBackend("pages", echo.Handler{Name: "pages"})
	s.applySecret("keys", "robot", apiKeyOf("robot"))
	s.applySecret("staff", "ann", "{PLAIN}secret")
	const serverURLField = `url: "http://auth.$NAMESPACE.svc/check"`
	// The policy "any" lists no claims for the server, so its claim "sub" comes from the default header, X-Auth-Request-User.
	s.applyPolicy("any", `authenticate: [{apiKey: {secret: keys, from: Authorization}}, {basic: {secret: staff}}, `+
		`{external: {`+serverURLField+`}}], forward: {X-User: sub}`)
	s.applyPolicy("login", `authenticate: [{apiKey: {secret: keys}}, {external: {`+serverURLField+`, signIn: /start,
 claims: {sub: X-Auth-Request-User, groups: X-Auth-Request-Groups, email: X-Auth-Request-Email}}}],
 allow: [{claims: {groups: [staff]}}, {claims: {email: ["*@a.test"]}}], forward: {X-Forwarded-Groups: groups}`)
	s.applyIngress("any", "/", "any")
	s.applyIngress("login", "/login", "login")
	s.applyIngress("pages", "/pages", "any", "custom-http-errors", "401", "default-backend", "pages")

	// An Authorization header that is no API key goes on to the backend.
	got := s.awaitResponse(get("/", "Cookie: user=zoe", "Authorization: Bearer for-the-backend"), "web")
	s.expectBackendHeaders(got, "X-User", "zoe", "Authorization", "Bearer for-the-backend")
	if cookie := got.Header.Get("Set-Cookie"); cookie != "renewed=1" {
		t.Errorf("the client gets the cookie %q", cookie)
	}
	// The server accepts this request without naming a user, so the backend must get no X-User at all.
	s.expectBackendHeaders(s.expectResponse(get("/", "Cookie: name=nobody", "X-User: root"), "web"), "X-User", "")
	s.expectBackendHeaders(s.expectResponse(get("/", "Authorization: Bearer "+apiKeyOf("robot")), "web"),
		"X-User", "robot", "Authorization", "")
	for range 3 { // repeat, to also hit a worker's cache of verified passwords
		s.expectBackendHeaders(s.expectResponse(get("/", withPassword("ann:secret")), "web"), "X-User", "ann")
	}
	s.expectAuthChallenges(s.expectResponse(get("/"), "401"), "Bearer", `Basic realm="Restricted"`, "Session")
	s.expectAuthChallenges(s.expectResponse(get("/", "Cookie: banned"), "403"))

	if to := s.expectResponse(get("/login"), "302").Header.Get("Location"); !strings.Contains(to, "/start?rd=http://"+s.host) {
		t.Errorf("the client is sent to %q", to)
	}
	s.expectResponse(get("/login", withAPIKey("nobody")), "401")
	s.expectResponse(get("/login", withAPIKey("robot")), "403")
	s.expectBackendHeaders(s.expectResponse(get("/login", "Cookie: user=zoe; groups=guests, staff"), "web"),
		"X-Forwarded-Groups", "guests,staff")
	s.expectResponse(get("/login", "Cookie: user=zoe; groups=staffs; email=zoe@b.test"), "403")
	s.expectResponse(get("/login", "Cookie: user=zoe; email=Zoe@A.test"), "web")

	// A forged identity header must not reach the backend for error pages either.
	s.expectBackendHeaders(s.awaitResponse(get("/pages", "X-User: root"), "pages"), "X-User", "")

	// While the server is broken, requests that need it fail closed, but passwords still work.
	s.startBackend("auth", http.NotFoundHandler())
	s.awaitResponse(get("/", "Cookie: user=zoe"), "500")
	s.expectResponse(get("/login"), "500")
	s.expectResponse(get("/", withPassword("ann:secret")), "web")
}

// An HTTPS authentication server needs a trusted certificate with the right name. Its URL may also name one of the gateway's own routes.
func TestExternalAuthServerURLs(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ca := testcert.Issue(nil, "authority")
	server := httptest.NewUnstartedServer(http.HandlerFunc(authenticateByCookie))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{*testcert.Issue(ca, "auth", "auth."+s.namespace+".svc")}}
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // handshakes fail on purpose
	server.StartTLS()
	t.Cleanup(server.Close)
	s.applyConfigMap("ca", "ca.crt", string(testcert.PEM("CERTIFICATE", ca.Certificate[0])))
	// Both Services lead to the server, but its certificate names only "auth".
	for _, name := range []string{"auth", "other"} {
		s.apply("service-"+name, product.Service{Name: name}.At(server.Listener.Addr().String()))
	}
	s.applyIngress("server", "/check", "")
	for name, fields := range map[string]string{
		"verified":  `url: "https://auth.$NAMESPACE.svc:80/", ca: ca`,
		"untrusted": `url: "https://auth.$NAMESPACE.svc:80/"`,
		"misnamed":  `url: "https://other.$NAMESPACE.svc:80/", ca: ca`,
		// With the hostname $host, the gateway calls one of its own routes.
		"own":      `url: "https://$host/check", claims: {sub: X-Echo-Name}`,
		"circle":   `url: "https://$host/circle"`, // calls its own path, which must fail instead of looping
		"nameless": `url: "https://auth.$host/"`,  // invalid, because $host must be the whole hostname
	} {
		s.applyPolicy(name, "authenticate: [{external: {"+fields+"}}], forward: {X-User: sub}")
		s.applyIngress(name, "/"+name, name)
	}
	// The proxy uses X-Headgate-Call internally to direct its own calls. A client's value must have no effect.
	s.expectBackendHeaders(s.awaitResponse(get("/verified", "Cookie: user=zoe", "X-Headgate-Call: a,,,b"), "web"), "X-User", "zoe")
	s.expectAuthChallenges(s.expectResponse(get("/verified"), "401"), "Session")
	s.expectBackendHeaders(s.expectResponse(get("/own"), "web"), "X-User", "web") // The echo backend at /check returns its name as the user.
	for _, path := range []string{"/untrusted", "/misnamed", "/circle"} {
		s.expectResponse(get(path, "Cookie: user=zoe"), "500")
	}
	s.expectResponse(get("/nameless"), "503")
	s.awaitProblem("nameless", "write the name of the server")
}
