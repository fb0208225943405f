package policy_test

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// Every JWT starts with "ey", by which the cases recognize an ID token.
func TestOIDCSessions(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, fmt.Sprintf("dns: {servers: [%q]}", startNXDomainDNS(t)))
	d.Start()
	for name, test := range map[string]func(*site, *fakeOIDCProvider){
		"a service worker":                  testPageLoadThroughServiceWorker,
		"abandoned logins":                  testAbandonedLogins,
		"a large session":                   testLargeSessionIsSplit,
		"tokens for the backend":            testForwardTokens,
		"one session for a domain":          testSessionSharedAcrossDomain,
		"a tenant in the domain":            testDomainCookieIsHiddenFromOtherNamespaces,
		"a provider behind the gateway":     testProviderBehindGateway,
		"a provider behind its own login":   testProviderBehindItsOwnLoginIsReported,
		"a provider that nobody can locate": testUnresolvableProviderIsReported,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := d.addSite(t)
			test(s, s.startOIDCProvider())
		})
	}
}

func testPageLoadThroughServiceWorker(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("login", oidcLoginSpec(""))
	app := s.subdomainIngress("app", "/", "login")
	// Firefox sends these headers when a service worker handles a page load with fetch(event.request).
	serviceWorkerHeaders := []string{"Sec-Fetch-Mode: same-origin", "Sec-Fetch-Dest: empty", "Upgrade-Insecure-Requests: 1"}
	user := s.newBrowser()
	user.load(app+"/", "303", serviceWorkerHeaders...)
	// A script's request has only some of these headers.
	s.expectResponse(get(app+"/", "Sec-Fetch-Mode: same-origin", "Accept: text/html"), "401")
	s.expectResponse(get(app+"/", "Sec-Fetch-Mode: cors", "Accept: text/html", "Upgrade-Insecure-Requests: 1"), "401")

	user.logIn(app, 0)
	user.load(app+"/.headgate/logout", "303", serviceWorkerHeaders...)
}

// The cookies of 200 unfinished logins must not pile up in the browser. Even so, 20 open tabs must each be able to finish their own login.
func testAbandonedLogins(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("login", oidcLoginSpec(""))
	app := s.subdomainIngress("app", "/", "login")
	user := s.newBrowser()
	for range 200 {
		user.beginLogin(app, 0)
	}
	var tabs []string
	for range 20 {
		tabs = append(tabs, user.beginLogin(app, 0))
	}
	for i, callback := range tabs {
		if got := user.load(callback, "303"); !strings.Contains(fmt.Sprint(got.Header["Set-Cookie"]), "headgate-session-") {
			s.t.Errorf("tab %d has not finished its own login", i)
		}
	}
}

// A session that exceeds the size of one cookie is split, and no part is valid on its own.
func testLargeSessionIsSplit(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("groups", oidcLoginSpec("")+", forward: {X-Groups: groups}")
	s.applyPolicy("staff", oidcLoginSpec("")+", allow: [{claims: {groups: [staff]}}]")
	app := s.subdomainIngress("app", "/", "groups")
	user := s.newBrowser()
	smallLogin := user.beginLogin(app, 0)
	s.expectBackendHeaders(user.logIn(app, 50), "X-Groups", strings.Join(groupIDs(50), ","), "Cookie", "")
	parts := user.jar.Cookies(user.parse(app))
	if len(parts) != 2 {
		s.t.Fatalf("the session has %d cookies, want 2", len(parts))
	}
	// Unlike user.load, get does not imitate a page load. So without a valid session, it gets 401 instead of a redirect to the login.
	for _, part := range parts {
		s.expectResponse(get(app+"/", "Cookie: "+part.String()), "401")
	}
	// Finishing the small login replaces the large session. The cookie with the second part must be deleted.
	user.load(smallLogin, "303")
	if left := user.jar.Cookies(user.parse(app)); len(left) != 1 {
		s.t.Errorf("after a smaller session, the browser has %d cookies, want 1", len(left))
	}

	// A session that would make the Cookie header too long is refused, because nginx would reject each later request with 400.
	user = s.newBrowser()
	if got := user.load(user.beginLogin(app, 100), "502"); !strings.Contains(got.Body, "http.largeHeaderBufferSize") {
		s.t.Errorf("the page does not say what to change: %s", got.Body)
	}

	// The gateway keeps the ID token in a cookie of its own, because some providers need it for the logout. With 50 groups, that cookie is
	// split too. The logout must pass the token to the provider, and delete all parts.
	staff := s.subdomainIngress("staff", "/", "staff")
	user.logIn(staff, 50)
	if to := user.load(staff+"/.headgate/logout", "303").Header.Get("Location"); !strings.Contains(to, "id_token_hint=ey") {
		s.t.Errorf("the logout leads to %s", to)
	}
	if left := user.cookieHeader(staff + "/.headgate/logout"); left != "Cookie: " {
		s.t.Errorf("after the logout, the browser sends %s", left)
	}
}

// With forwardTokens, the backend receives the session's current tokens. The backend "pages", which serves the error page when the policy
// "nobody" rejects a user, must not receive them.
func testForwardTokens(s *site, provider *fakeOIDCProvider) {
	const exceptPublic = ", except: [{path: /public}]"
	s.applyPolicy("login", oidcLoginSpec("")+exceptPublic)
	s.applyPolicy("nobody", "allow: [{claims: {groups: [nobody]}}]")
	app := s.subdomainIngress("app", "/", "login")
	pages := s.startRecordingBackend("pages")
	s.subdomainIngress("app", "/refused", "login, nobody", "custom-http-errors", "403", "default-backend", "pages")
	user := s.newBrowser()
	s.expectBackendHeaders(user.logIn(app, 0), "Authorization", "", "X-Id-Token", "")

	// The existing session does not contain the tokens, so the user has to log in again.
	s.applyPolicy("login", oidcLoginSpec("forwardTokens: {accessToken: Authorization, idToken: X-Id-Token}")+exceptPublic)
	provider.lifetimeSeconds.Store(1) // The first tokens expire quickly, which forces a refresh.
	headersAfterLogin := user.logIn(app, 0).Echo.Header
	hasAccessToken := strings.HasPrefix(headersAfterLogin.Get("Authorization"), "Bearer access-")
	hasIDToken := strings.HasPrefix(headersAfterLogin.Get("X-Id-Token"), "ey")
	if !hasAccessToken || !hasIDToken {
		s.t.Fatalf("the backend got %v", headersAfterLogin)
	}
	provider.lifetimeSeconds.Store(3600)
	forged := []string{"Authorization: Bearer forged", "X-Id-Token: forged"}
	// After the refresh, the backend must get the new access token and the same ID token, and never the client's own values.
	s.eventually(func() error {
		got := user.load(app+"/", "web", forged...)
		s.expectBackendHeaders(got, "X-Id-Token", headersAfterLogin.Get("X-Id-Token"))
		if got.Echo.Header.Get("Authorization") == headersAfterLogin.Get("Authorization") {
			return errors.New("the access token is not refreshed")
		}
		s.expectBackendHeaders(got, "Authorization", fmt.Sprint("Bearer access-", provider.issued.Load())) // the provider's newest token
		return nil
	})

	// On the exempt path, the client's own Authorization header passes, but a forged X-Id-Token is still removed.
	s.expectBackendHeaders(user.load(app+"/public", "web", forged...), "Authorization", "Bearer forged", "X-Id-Token", "")
	user.load(app+"/refused", "pages")
	s.expectNotRecorded(pages, "access-")
}

// With cookieDomain, one login and one logout apply to all hosts in the domain that use the same policy.
func testSessionSharedAcrossDomain(s *site, provider *fakeOIDCProvider) {
	s.applyPolicy("login", oidcLoginSpec("cookieDomain: in.$HOST"))
	s.applyPolicy("staff", "allow: [{claims: {groups: [staff]}}]")
	s.applyPolicy("team", "allow: [{claims: {team: [blue]}}]")
	s.applyPolicy("nobody", "allow: [{claims: {groups: [nobody]}}]")
	s.applyPolicy("other", oidcLoginSpec("cookieDomain: in.$HOST"))
	wiki := s.subdomainIngress("wiki.in", "/", "login, staff")
	board := s.subdomainIngress("deep.board.in", "/", "login, team")
	apex := s.subdomainIngress("in", "/", "login")
	closed := s.subdomainIngress("closed.in", "/", "login, nobody")
	other := s.subdomainIngress("other.in", "/", "other")
	outside := s.subdomainIngress("login", "/", "login") // the text login.<host> ends with "in.<host>", but is not in that domain

	// With 10 extra groups, the session is so large that the gateway keeps only the claims that policies use. The user logs in at the wiki,
	// which does not use the claim "team". That claim must still be kept, because the board shares the session and needs it.
	provider.lifetimeSeconds.Store(1)
	user := s.newBrowser()
	user.logIn(wiki, 10)
	provider.lifetimeSeconds.Store(3600)
	// The token from the wiki's login expires after a second, and the board refreshes it.
	s.eventually(func() error {
		if len(user.load(board+"/", "web").Header["Set-Cookie"]) == 0 {
			return errors.New("the session is not refreshed")
		}
		return nil
	})
	s.expectBackendHeaders(user.load(apex+"/", "web"), "Cookie", "")
	user.load(wiki+"/", "web")
	user.load(closed+"/", "403")
	user.load(other+"/", "303") // Another policy needs its own login.
	// Outside the domain, a copy of the session cookie must be invalid, and a separate login must work.
	copiedCookies := user.cookieHeader(wiki)
	s.expectResponse(get(outside+"/", copiedCookies), "401")
	user.logIn(outside, 0)

	if to := user.load(board+"/.headgate/logout", "303").Header.Get("Location"); !strings.Contains(to, "id_token_hint=ey") {
		s.t.Errorf("the logout leads to %s", to)
	}
	user.load(wiki+"/", "303")
	s.awaitResponse(get(wiki+"/", copiedCookies), "401") // The logout also invalidates a copy of the cookie.

	// With 200 groups, the claims for the whole domain do not fit into the cookies. The user then gets a separate session for each host, with
	// only the claims that this host needs. The login at the board must not end the session at the wiki.
	user.logIn(wiki, 200)
	user.logIn(board, 200)
	user.load(wiki+"/", "web")
}

// Browsers send the domain's session cookie to another namespace's hosts in that domain too. The gateway must remove it there.
func testDomainCookieIsHiddenFromOtherNamespaces(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("login", oidcLoginSpec("cookieDomain: $HOST"))
	app := s.subdomainIngress("app", "/", "login")
	tenant := s.addSite(s.t)
	unrelated := tenant.subdomainIngress("unrelated", "/", "")
	tenant.host = s.host // The tenant's next two Ingresses lie within the cookie's domain.
	plain := tenant.subdomainIngress("a.b", "/", "")
	filtered := tenant.subdomainIngress("c", "/", "", "configuration-snippet", "proxy_set_header X-Copy $http_cookie;")
	user := s.newBrowser()
	user.logIn(app, 50)
	// These two cookies must reach the backend. The second has a name like a login cookie, but belongs to Gateway API's sessionPersistence.
	const keptCookies = "a=1; headgate-session-0123abcd=pod"
	// All other cookies must be removed: the browser's own, and one made-up session cookie. Use the logout path, because only there does the
	// browser also send the cookie with the ID token.
	cookies := user.cookieHeader(plain+"/.headgate/logout") + "; __Secure-headgate-session-a=b; " + keptCookies
	expectSessionCookiesRemoved := func() {
		s.expectBackendHeaders(s.awaitResponse(get(plain+"/.headgate/logout", cookies), "web"), "Cookie", keptCookies)
		s.expectBackendHeaders(s.awaitResponse(get(filtered+"/", cookies), "web"), "Cookie", keptCookies, "X-Copy", keptCookies)
	}
	expectSessionCookiesRemoved()
	// Outside the cookie's domain, the gateway leaves such a cookie alone.
	s.expectBackendHeaders(s.expectResponse(get(unrelated+"/", "Cookie: headgate-session-a=b"), "web"), "Cookie", "headgate-session-a=b")

	// The cookie must still be removed while the policy is invalid, even if the typo is in cookieDomain itself.
	s.applyPolicy("login", oidcLoginSpec("cookieDomian: $HOST"))
	s.expectResponse(get(app+"/"), "503")
	expectSessionCookiesRemoved()
}

// publishProvider serves the provider through an Ingress of the gateway, under a name that does not resolve.
func (s *site) publishProvider(policies string) string {
	_, port, _ := net.SplitHostPort(s.HTTPS)
	authority := testcert.Issue(nil, "authority")
	s.applyConfigMap("ca", "ca.crt", string(testcert.CertificatePEM(authority)))
	s.apply("id", product.TLSSecret("id", testcert.Issue(authority, "id", "id."+s.host))+`
---
{kind: Ingress, metadata: {name: id, annotations: {headgate.io/policies: "`+policies+`"}}, spec: {ingressClassName: headgate,
 tls: [{hosts: [id.$HOST], secretName: id}],
 rules: [{host: id.$HOST, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: id, port: {number: 80}}}}]}}]}}`)
	return `authenticate: [{oidc: {issuer: "https://id.$HOST:` + port + `", secret: sso, ca: ca}}]`
}

// The login must work although DNS does not know the provider's name, because the gateway serves that name itself.
func testProviderBehindGateway(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("login", s.publishProvider(""))
	s.newBrowser().logIn(s.subdomainIngress("app", "/", "login"), 0)
	for _, p := range s.Status(s.t).Problems {
		if p.Namespace == s.namespace {
			s.t.Errorf("%s has the problem %s", p.Name, p.Message)
		}
	}
}

// The provider's own Ingress references the policy "login". A user would have to be logged in already to reach the login page.
func testProviderBehindItsOwnLoginIsReported(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("login", s.publishProvider("login"))
	s.awaitProblem("id", "requires a login there too")
}

func testUnresolvableProviderIsReported(s *site, _ *fakeOIDCProvider) {
	s.applyPolicy("login", `authenticate: [{oidc: {issuer: "https://nowhere.$HOST", secret: sso}}]`)
	s.awaitProblem("login", "keep the issuer and set internalURL")
}

// The policy exempts clients in two networks from the API key. It exempts the client 127.0.2.7 only for GET /metrics. An exempt client must
// not be able to send its own X-User, and X-Forwarded-For must not make a client exempt.
func TestListedNetworksNeedNoLogin(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applySecret("keys", "ann", "key-of-ann-0123456789")
	s.applyPolicy("guard", `authenticate: [{apiKey: {secret: keys}}], forward: {X-User: sub},
 except: [{clients: [127.0.1.0/24, "2001:db8::/32"]}, {clients: [127.0.2.7], path: /metrics, methods: [GET]}]`)
	s.applyIngress("app", "/", "guard")
	s.expectBackendHeaders(s.awaitResponse(httpclient.Request{URL: "/", From: "127.0.1.9", Header: []string{"X-User: root"}}, "web"),
		"X-User", "")
	s.expectResponse(httpclient.Request{URL: "/", From: "127.0.2.7", Header: []string{"X-Forwarded-For: 127.0.1.9"}}, "401")
	s.expectResponse(httpclient.Request{URL: "/metrics", From: "127.0.2.7"}, "web")
	s.expectResponse(httpclient.Request{URL: "/metrics", From: "127.0.2.7", Method: "POST"}, "401")
	s.expectResponse(httpclient.Request{URL: "/metrics", From: "127.0.2.8"}, "401")
}

func TestTheBackendGetsThePasswordOnlyIfAllPoliciesAgree(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.applySecret("staff", "auth", "ann:{PLAIN}pw")
	s.applyPolicy("forwards", "authenticate: [{basic: {secret: staff, forwardPassword: true}}]")
	s.applyPolicy("withholds", "authenticate: [{basic: {secret: staff}}]")
	s.applyIngress("git", "/git", "forwards")
	s.applyIngress("both", "/both", "withholds, forwards")
	const password = "Basic YW5uOnB3" // ann:pw
	s.expectBackendHeaders(s.awaitResponse(get("/git", "Authorization: "+password), "web"), "Authorization", password)
	s.expectBackendHeaders(s.awaitResponse(get("/both", "Authorization: "+password), "web"), "Authorization", "")
	s.expectResponse(get("/git", "Authorization: Basic YW5uOm5v"), "401") // ann:no
}
