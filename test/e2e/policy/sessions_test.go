package policy_test

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// This test covers OIDC logins, whose sessions the gateway stores in encrypted cookies. In the cases, the number passed to logIn and
// beginLogin is the user's number of extra groups, which controls the size of the session. The result "303" is a redirect of the login
// or logout flow, and "web" means that the backend responded.
func TestSessions(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, fmt.Sprintf("dns: {servers: [%q]}", missingNames(t)))
	d.Start()
	for name, test := range map[string]func(*site, *clusterProvider){
		"a service worker":                  serviceWorkerLoadsAPage,
		"abandoned logins":                  abandonedLoginsAreForgotten,
		"a large session":                   largeSessionsAreSplit,
		"tokens for the backend":            backendGetsTheTokens,
		"one session for a domain":          oneSessionServesADomain,
		"a tenant in the domain":            tenantGetsNoDomainCookie,
		"a provider behind the gateway":     gatewayServesTheProvider,
		"a provider behind its own login":   providerNeedsItsOwnLogin,
		"a provider that nobody can locate": providerIsNowhere,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := d.site(t)
			test(s, s.provider())
		})
	}
}

// Page loads are redirected to the login, even through a service worker. Requests from scripts get 401.
func serviceWorkerLoadsAPage(s *site, _ *clusterProvider) {
	s.policy("login", loginAtService(""))
	app := s.subdomainIngress("app", "/", "login")
	// Firefox sends these headers when a service worker handles a page load with fetch(event.request).
	worker := []string{"Sec-Fetch-Mode: same-origin", "Sec-Fetch-Dest: empty", "Upgrade-Insecure-Requests: 1"}
	v := s.visitor()
	v.load(app+"/", "303", worker...)
	s.expect(get(app+"/", "Sec-Fetch-Mode: same-origin", "Accept: text/html"), "401")
	s.expect(get(app+"/", "Sec-Fetch-Mode: cors", "Accept: text/html", "Upgrade-Insecure-Requests: 1"), "401")

	v.logIn(app, 0)
	v.load(app+"/.headgate/logout", "303", worker...)
}

// The cookies of unfinished logins must not pile up, while 20 tabs can still each finish their own login.
func abandonedLoginsAreForgotten(s *site, _ *clusterProvider) {
	s.policy("login", loginAtService(""))
	app := s.subdomainIngress("app", "/", "login")
	v := s.visitor()
	for range 200 {
		v.begin(app, 0)
	}
	var tabs []string
	for range 20 {
		tabs = append(tabs, v.begin(app, 0))
	}
	for i, callback := range tabs {
		if got := v.load(callback, "303"); !strings.Contains(fmt.Sprint(got.Header["Set-Cookie"]), "headgate-session-") {
			s.t.Errorf("tab %d has not finished its own login", i)
		}
	}
}

// A session that exceeds the size of one cookie is split, and no part is valid on its own.
func largeSessionsAreSplit(s *site, _ *clusterProvider) {
	s.policy("groups", loginAtService("")+", forward: {X-Groups: groups}")
	s.policy("staff", loginAtService("")+", allow: [{claims: {groups: [staff]}}]")
	app := s.subdomainIngress("app", "/", "groups")
	v := s.visitor()
	smallLogin := v.begin(app, 0)
	s.backendGot(v.logIn(app, 50), "X-Groups", strings.Join(groupIDs(50), ","), "Cookie", "")
	parts := v.jar.Cookies(v.parse(app))
	if len(parts) != 2 {
		s.t.Fatalf("the session has %d cookies, want 2", len(parts))
	}
	for _, part := range parts {
		s.expect(get(app+"/", "Cookie: "+part.String()), "401")
	}
	v.load(smallLogin, "303")
	if left := v.jar.Cookies(v.parse(app)); len(left) != 1 {
		s.t.Errorf("after a smaller session, the browser has %d cookies, want 1", len(left))
	}

	// A session that would make the Cookie header too long is refused, because each later request would get 400.
	v = s.visitor()
	if got := v.load(v.begin(app, 100), "502"); !strings.Contains(got.Body, "http.largeHeaderBufferSize") {
		s.t.Errorf("the page does not say what to change: %s", got.Body)
	}

	// The ID token, which some providers need for the logout, is split too.
	staff := s.subdomainIngress("staff", "/", "staff")
	v.logIn(staff, 50)
	if to := v.load(staff+"/.headgate/logout", "303").Header.Get("Location"); !strings.Contains(to, "id_token_hint=ey") {
		s.t.Errorf("the logout leads to %s", to)
	}
	if left := v.cookieHeader(staff + "/.headgate/logout"); left != "Cookie: " {
		s.t.Errorf("after the logout, the browser sends %s", left)
	}
}

// With forwardTokens, the backend receives the session's current tokens. The backend for error pages does not.
func backendGetsTheTokens(s *site, provider *clusterProvider) {
	const public = ", except: [{path: /public}]"
	s.policy("login", loginAtService("")+public)
	s.policy("nobody", "allow: [{claims: {groups: [nobody]}}]")
	app := s.subdomainIngress("app", "/", "login")
	pages := s.recordingBackend("pages")
	s.subdomainIngress("app", "/refused", "login, nobody", "custom-http-errors", "403", "default-backend", "pages")
	v := s.visitor()
	s.backendGot(v.logIn(app, 0), "Authorization", "", "X-Id-Token", "")

	// The existing session does not contain the tokens, so the user has to log in again.
	s.policy("login", loginAtService("forwardTokens: {accessToken: Authorization, idToken: X-Id-Token}")+public)
	provider.seconds.Store(1)
	first := v.logIn(app, 0).Echo.Header
	if !strings.HasPrefix(first.Get("Authorization"), "Bearer access-") || !strings.HasPrefix(first.Get("X-Id-Token"), "ey") {
		s.t.Fatalf("the backend got %v", first)
	}
	provider.seconds.Store(3600)
	forged := []string{"Authorization: Bearer forged", "X-Id-Token: forged"}
	s.eventually(func() error {
		got := v.load(app+"/", "web", forged...)
		s.backendGot(got, "X-Id-Token", first.Get("X-Id-Token"))
		if got.Echo.Header.Get("Authorization") == first.Get("Authorization") {
			return errors.New("the access token is not refreshed")
		}
		s.backendGot(got, "Authorization", fmt.Sprint("Bearer access-", provider.issued.Load()))
		return nil
	})

	s.backendGot(v.load(app+"/public", "web", forged...), "Authorization", "Bearer forged", "X-Id-Token", "")
	v.load(app+"/refused", "pages")
	s.neverRecorded(pages, "access-")
}

// With cookieDomain, one login and one logout apply to all hosts in the domain that use the same policy.
func oneSessionServesADomain(s *site, provider *clusterProvider) {
	s.policy("login", loginAtService("cookieDomain: in.$HOST"))
	s.policy("staff", "allow: [{claims: {groups: [staff]}}]")
	s.policy("team", "allow: [{claims: {team: [blue]}}]")
	s.policy("nobody", "allow: [{claims: {groups: [nobody]}}]")
	s.policy("other", loginAtService("cookieDomain: in.$HOST"))
	wiki := s.subdomainIngress("wiki.in", "/", "login, staff")
	board := s.subdomainIngress("deep.board.in", "/", "login, team")
	apex := s.subdomainIngress("in", "/", "login")
	closed := s.subdomainIngress("closed.in", "/", "login, nobody")
	other := s.subdomainIngress("other.in", "/", "other")
	outside := s.subdomainIngress("login", "/", "login") // login.<host> ends with in.<host>, but is not in that domain

	// The session is so large that unused claims are dropped. The claim "team" must stay, although only the board needs it.
	provider.seconds.Store(1)
	v := s.visitor()
	v.logIn(wiki, 10)
	provider.seconds.Store(3600)
	s.eventually(func() error {
		if len(v.load(board+"/", "web").Header["Set-Cookie"]) == 0 {
			return errors.New("the session is not refreshed")
		}
		return nil
	})
	s.backendGot(v.load(apex+"/", "web"), "Cookie", "")
	v.load(wiki+"/", "web")
	v.load(closed+"/", "403")
	v.load(other+"/", "303")
	copied := v.cookieHeader(wiki)
	s.expect(get(outside+"/", copied), "401")
	v.logIn(outside, 0)

	if to := v.load(board+"/.headgate/logout", "303").Header.Get("Location"); !strings.Contains(to, "id_token_hint=ey") {
		s.t.Errorf("the logout leads to %s", to)
	}
	v.load(wiki+"/", "303")
	s.await(get(wiki+"/", copied), "401")

	// A user whose claims do not fit into the cookies gets a session for each host, with the claims that this host needs.
	v.logIn(wiki, 200)
	v.logIn(board, 200)
	v.load(wiki+"/", "web")
}

// Browsers send the domain's session cookie to another namespace's hosts in that domain too. The gateway must remove it there.
func tenantGetsNoDomainCookie(s *site, _ *clusterProvider) {
	s.policy("login", loginAtService("cookieDomain: $HOST"))
	app := s.subdomainIngress("app", "/", "login")
	tenant := s.site(s.t)
	unrelated := tenant.subdomainIngress("unrelated", "/", "")
	tenant.host = s.host
	plain := tenant.subdomainIngress("a.b", "/", "")
	filtered := tenant.subdomainIngress("c", "/", "", "configuration-snippet", "proxy_set_header X-Copy $http_cookie;")
	v := s.visitor()
	v.logIn(app, 50)
	// The similarly named cookie of Gateway API's sessionPersistence must be kept.
	const others = "a=1; headgate-session-0123abcd=pod"
	cookies := v.cookieHeader(plain+"/.headgate/logout") + "; __Secure-headgate-session-a=b; " + others
	check := func() {
		s.backendGot(s.await(get(plain+"/.headgate/logout", cookies), "web"), "Cookie", others)
		s.backendGot(s.await(get(filtered+"/", cookies), "web"), "Cookie", others, "X-Copy", others)
	}
	check()
	s.backendGot(s.expect(get(unrelated+"/", "Cookie: headgate-session-a=b"), "web"), "Cookie", "headgate-session-a=b")

	// The cookie must still be removed while the policy is invalid, even if the typo is in cookieDomain itself.
	s.policy("login", loginAtService("cookieDomian: $HOST"))
	s.expect(get(app+"/"), "503")
	check()
}

// publishProvider serves the provider through an Ingress of the gateway, under a name that does not resolve. The Ingress references
// the given policies. The result is the policy YAML for a login at that provider.
func (s *site) publishProvider(policies string) string {
	_, port, _ := net.SplitHostPort(s.HTTPS)
	authority := product.Issue(s.t, nil, "authority")
	s.configMap("ca", "ca.crt", string(product.CertificatePEM(authority)))
	s.apply("id", product.TLSSecret("id", product.Issue(s.t, authority, "id", "id."+s.host))+`
---
{kind: Ingress, metadata: {name: id, annotations: {headgate.io/policies: "`+policies+`"}}, spec: {ingressClassName: headgate,
 tls: [{hosts: [id.$HOST], secretName: id}],
 rules: [{host: id.$HOST, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: id, port: {number: 80}}}}]}}]}}`)
	return `authenticate: [{oidc: {issuer: "https://id.$HOST:` + port + `", secret: sso, ca: ca}}]`
}

func gatewayServesTheProvider(s *site, _ *clusterProvider) {
	s.policy("login", s.publishProvider(""))
	s.visitor().logIn(s.subdomainIngress("app", "/", "login"), 0)
	for _, p := range s.Status(s.t).Problems {
		if p.Namespace == s.namespace {
			s.t.Errorf("%s has the problem %s", p.Name, p.Message)
		}
	}
}

func providerNeedsItsOwnLogin(s *site, _ *clusterProvider) {
	s.policy("login", s.publishProvider("login"))
	s.reports("id", "requires a login there too")
}

func providerIsNowhere(s *site, _ *clusterProvider) {
	s.policy("login", `authenticate: [{oidc: {issuer: "https://nowhere.$HOST", secret: sso}}]`)
	s.reports("login", "keep the issuer and set internalURL")
}

func TestListedNetworksNeedNoLogin(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.secret("keys", "ann", "key-of-ann-0123456789")
	s.policy("guard", `authenticate: [{apiKey: {secret: keys}}], forward: {X-User: sub},
 except: [{clients: [127.0.1.0/24, "2001:db8::/32"]}, {clients: [127.0.2.7], path: /metrics, methods: [GET]}]`)
	s.ingress("app", "/", "guard")
	s.backendGot(s.await(httpclient.Request{URL: "/", From: "127.0.1.9", Header: []string{"X-User: root"}}, "web"), "X-User", "")
	s.expect(httpclient.Request{URL: "/", From: "127.0.2.7", Header: []string{"X-Forwarded-For: 127.0.1.9"}}, "401")
	s.expect(httpclient.Request{URL: "/metrics", From: "127.0.2.7"}, "web")
	s.expect(httpclient.Request{URL: "/metrics", From: "127.0.2.7", Method: "POST"}, "401")
	s.expect(httpclient.Request{URL: "/metrics", From: "127.0.2.8"}, "401")
}

func TestTheBackendGetsThePasswordOnlyIfAllPoliciesAgree(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.secret("staff", "auth", "ann:{PLAIN}pw")
	s.policy("forwards", "authenticate: [{basic: {secret: staff, forwardPassword: true}}]")
	s.policy("withholds", "authenticate: [{basic: {secret: staff}}]")
	s.ingress("git", "/git", "forwards")
	s.ingress("both", "/both", "withholds, forwards")
	const password = "Basic YW5uOnB3" // ann:pw
	s.backendGot(s.await(get("/git", "Authorization: "+password), "web"), "Authorization", password)
	s.backendGot(s.await(get("/both", "Authorization: "+password), "web"), "Authorization", "")
	s.expect(get("/git", "Authorization: Basic YW5uOm5v"), "401") // ann:no
}
