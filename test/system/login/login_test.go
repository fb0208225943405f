package login

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

const (
	first, second = "192.0.2.1", "192.0.2.2"
	shop          = "http://shop.example.com"
)

// TestLogin tests the OpenID Connect login on two edge hosts. The cases share the hosts and the identity provider, so they run in order.
//
// In the provider's settings, "seconds" is the lifetime of tokens, and "disabled" names a blocked user. A request with "Accept: */*"
// imitates a script: without a session, it gets 401 instead of a redirect to the provider.
func TestLogin(t *testing.T) {
	l := newLab(t)
	for _, c := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"only navigations are redirected", l.navigations}, {"cookies", l.cookies}, {"callbacks", l.callbacks}, {"routes", l.routes},
		{"a refused user", l.refusedUser},
		{"errors", l.errors}, {"a blocked user", l.blocked}, {"a copied cookie", l.copied}, {"on both hosts", l.shared},
		{"changed answers", l.changed}, {"the cache", l.cache}, {"behind a load balancer", l.balanced}, {"Chromium", l.chromium},
	} {
		l.provider(t, `{"down": false, "seconds": 3600, "disabled": ""}`)
		t.Run(c.name, c.run)
	}
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in %s", part, text)
		}
	}
}

func (l *lab) navigations(t *testing.T) {
	b := l.browser(first)
	for _, header := range []string{"Accept: application/json", "Sec-Fetch-Mode: cors", "Sec-Fetch-Mode: no-cors", "X-Requested-With: XMLHttpRequest"} {
		if got := b.get(t, wiki+"/app", http.StatusUnauthorized, header); len(got.Cookies()) > 0 {
			t.Errorf("%s starts a login: %v", header, got.Cookies())
		}
	}
	if got, err := b.send(http.MethodPost, wiki+"/app", "a=b"); err != nil || got.Status != http.StatusUnauthorized {
		t.Errorf("a form: %+v", got)
	}
	contains(t, locationOf(t, b.get(t, wiki+"/app", http.StatusSeeOther)).RawQuery,
		"code_challenge_method=S256", "nonce=", "scope=openid%20email%20profile%20offline_access")
}

// testSessionCookie checks that the cookie works on the other host, never reaches the backend, and is rejected if it was altered.
func (l *lab) cookies(t *testing.T) {
	cookie := sessionOf(l.browser(first).login(t, wiki+"/app", "staff"))
	if !strings.HasPrefix(cookie.Name, "__Host-") || !cookie.Secure || !cookie.HttpOnly || cookie.SameSite != http.SameSiteLaxMode {
		t.Errorf("the session cookie is %s", cookie.Raw)
	}
	b, sent := l.browser(second), cookie.Name+"="+cookie.Value
	for range 4 { // repeated, because nginx workers cache the result for a Cookie header
		for path, user := range map[string]string{"/app": "staff@example.test", "/app/healthz": ""} {
			if got := seenIn(b.get(t, wiki+path, http.StatusOK, "Cookie: a=1; "+sent+"; b=2", "X-User: root")); got.User != user ||
				got.Cookie != "a=1; b=2" {
				t.Errorf("%s: the backend sees %+v", path, got)
			}
		}
	}
	b.get(t, wiki+"/app", http.StatusOK, "Cookie: "+cookie.Name+"=other; "+sent)
	for _, wrong := range []string{sent + "A", sent[:len(sent)-4], "x" + sent, strings.ToLower(cookie.Name) + "=" + cookie.Value, strings.TrimPrefix(sent, "__Host-")} {
		b.get(t, wiki+"/app", http.StatusUnauthorized, "Cookie: "+wrong, "Accept: */*")
	}

	// A cookie must work neither for another hostname with the same policy, nor for another policy with the same Secret.
	cookie = sessionOf(l.browser(first).login(t, shop+"/admin", "staff"))
	other := sessionOf(l.browser(first).login(t, shop+"/groups", "guest"))
	for range 4 {
		b.get(t, shop+"/admin", http.StatusOK, "Cookie: "+cookie.Name+"="+cookie.Value)
		b.get(t, "http://a.teams.example.com/app", http.StatusUnauthorized, "Cookie: "+cookie.Name+"="+cookie.Value, "Accept: */*")
		b.get(t, shop+"/admin", http.StatusUnauthorized, "Cookie: "+cookie.Name+"="+other.Value, "Accept: */*")
	}
}

// testCallbacks sends valid, repeated and forged requests to the URL to which the provider redirects after a login.
func (l *lab) callbacks(t *testing.T) {
	b := l.browser(first)
	to := b.authorize(t, wiki+"/app/page?a=%2F&b=//other.example.com", "staff")
	contains(t, l.browser(first).get(t, to, http.StatusBadRequest).Body, "another browser")
	b.get(t, strings.Replace(to, "state=", "state=A", 1), http.StatusBadRequest)
	b.get(t, strings.Replace(to, wiki, shop, 1), http.StatusBadRequest)
	for range 2 { // the second request imitates the browser's Back button
		if got := b.get(t, to, http.StatusSeeOther).Header.Get("Location"); got != wiki+"/app/page?a=%2F&b=//other.example.com" {
			t.Errorf("the login leads to %s", got)
		}
	}

	// PKCE must reject an authorization code from one login together with the state of another login.
	b = l.browser(first)
	stolen, err := url.Parse(l.browser(first).authorize(t, wiki+"/app", "staff"))
	product.Must(t, err)
	state := func() string { return locationOf(t, b.get(t, wiki+"/app", http.StatusSeeOther)).Query().Get("state") }
	contains(t, b.get(t, wiki+callback+"?code="+stolen.Query().Get("code")+"&state="+state(), http.StatusBadGateway).Body, "invalid_grant",
		wiki+callback)
	contains(t, b.get(t, wiki+callback+"?code=1&iss=https://other.example.com&state="+state(), http.StatusBadRequest).Body, "another provider")
	contains(t, b.get(t, wiki+callback+"?error=access_denied&state="+state(), http.StatusForbidden).Body, "not assigned to the client edge")
	contains(t, b.get(t, wiki+callback+"?error=%3Cscript%3E&error_description=two%0Alines&state="+state(), http.StatusBadGateway).Body,
		"unknown_error")
	product.Mentions(t, `the provider says "two?lines"`, func() string { return product.ErrorLogs(l.hosts[0].Dir) })
	b.get(t, wiki+"/app", http.StatusUnauthorized, "Accept: */*")

	// A path that starts with "//other.example.com" must not become a redirect to that site.
	l.browser(first).login(t, shop+"//other.example.com/../admin", "staff")
}

// testLoginsPerRoute checks that two policies on one hostname have separate sessions, and that one logout ends both.
func (l *lab) routes(t *testing.T) {
	b := l.browser(first)
	b.login(t, shop+"/admin", "staff")
	b.login(t, shop+"/groups", "guest")
	for path, user := range map[string]string{"/admin": "staff@example.test", "/groups": "guest"} {
		if got := seenIn(b.get(t, shop+path, http.StatusOK)); got.User != user || got.Cookie != "" {
			t.Errorf("%s: the backend sees %+v", path, got)
		}
	}
	b.get(t, shop+logout, http.StatusSeeOther)
	b.get(t, shop+"/admin", http.StatusSeeOther)
	b.get(t, shop+"/groups", http.StatusSeeOther)

	b.login(t, shop+"/groups", "guest")
	contains(t, locationOf(t, b.get(t, shop+logout, http.StatusSeeOther)).RawQuery, "post_logout_redirect_uri="+url.QueryEscape(shop+"/bye"))

	// The login must work over plain HTTP, although this is the hostname's only path without TLS.
	b.login(t, "http://wiki.example.com/x", "staff")

	// Here the policy belongs to a wildcard hostname, while the exact hostname also has routes of its own.
	b.login(t, "http://a.teams.example.com/app", "guest")
	b.get(t, "http://a.teams.example.com/app", http.StatusForbidden)
}

func (l *lab) errors(t *testing.T) {
	b := l.browser(first)
	contains(t, b.get(t, b.authorize(t, "http://wrong.example.com/", "staff"), http.StatusBadGateway).Body, "invalid_client",
		"clientID and clientSecret in the Secret")
	contains(t, l.hosts[0].Output("explain", wiki+callback), "register "+wiki+callback+" as a redirect URI")
	for _, path := range []string{callback, logout} {
		contains(t, l.hosts[0].Output("explain", wiki+path), "exact "+path)
	}

	// The user "busy" is in 400 groups. The session stores only the group that the policy names, so the login works.
	// A policy that forwards all groups must show an error instead of causing a redirect loop.
	b.login(t, wiki+"/app", "busy")
	b.get(t, wiki+"/app", http.StatusOK)
	contains(t, b.get(t, b.authorize(t, shop+"/groups", "busy"), http.StatusBadGateway).Body, "forward fewer claims")
	// That error must not affect the other policy on the same hostname.
	b.login(t, shop+"/admin", "busy")
	b.get(t, shop+"/admin", http.StatusOK)
}

func (l *lab) blocked(t *testing.T) {
	l.provider(t, `{"seconds": 1, "disabled": "staff"}`)
	b := l.browser(first)
	b.login(t, wiki+"/app", "staff")
	product.Eventually(t, func() error { return b.expect(wiki+"/app", http.StatusUnauthorized, "Accept: */*") })
}

func (l *lab) copied(t *testing.T) {
	l.provider(t, `{"seconds": 1}`)
	b := l.browser(first)
	cookie := sessionOf(b.login(t, wiki+"/app", "staff"))
	contains(t, b.get(t, wiki+logout, http.StatusForbidden, "Sec-Fetch-Site: cross-site").Body, "still logged in")
	contains(t, locationOf(t, b.get(t, wiki+logout, http.StatusSeeOther)).RawQuery, "id_token_hint=")
	for _, host := range []string{first, second} {
		product.Eventually(t, func() error {
			return l.browser(host).expect(wiki+"/app", http.StatusUnauthorized, "Accept: */*", "Cookie: "+cookie.Name+"="+cookie.Value)
		})
	}
}

// testSessionEventsReachOtherHost checks that the second host learns of a token refresh and a logout on the first host.
// It must not repeat the refresh, because the provider ends a session whose refresh token is used twice.
func (l *lab) shared(t *testing.T) {
	sent := func(c *http.Cookie) []string { return []string{"Accept: */*", "Cookie: " + c.Name + "=" + c.Value} }
	product.Eventually(t, func() error { // a busy machine may lose a message
		l.provider(t, `{"seconds": 1}`)
		old := sent(sessionOf(l.browser(first).login(t, wiki+"/app", "staff")))
		before := l.provider(t, `{"seconds": 3600}`)
		product.Until(t, "the session is refreshed", func() bool {
			l.browser(first).get(t, wiki+"/app", http.StatusOK, old...)
			return l.provider(t, "{}").Refreshes > before.Refreshes
		})
		b := l.browser(first)
		ended := sent(sessionOf(b.login(t, wiki+"/app", "staff")))
		b.get(t, wiki+logout, http.StatusSeeOther)
		err := product.Poll(10*time.Second, func() error { return l.browser(second).expect(wiki+"/app", http.StatusUnauthorized, ended...) })
		for err == nil {
			var got httpclient.Response
			if got, err = l.browser(second).send(http.MethodGet, wiki+"/app", "", old...); err == nil && got.Status != http.StatusOK {
				err = fmt.Errorf("the old cookie gets %d", got.Status)
			} else if err == nil && len(got.Cookies()) > 0 {
				break // the second host has sent a refreshed cookie too
			}
			time.Sleep(100 * time.Millisecond) // limits the request rate while waiting for the refresh
		}
		if after := l.provider(t, "{}"); err == nil && after.Reuses != before.Reuses {
			err = errors.New("the second host has used the refresh token again")
		}
		return err
	})
}

// testRouteFiltersSkipLoginCookies uses routes that modify the headers of responses.
// Those changes must neither alter the login's cookies, nor allow a shared cache to store them.
func (l *lab) changed(t *testing.T) {
	l.provider(t, `{"seconds": 1}`)
	for _, page := range []string{wiki + "/x", shop + "/static"} {
		b := l.browser(first)
		if got := b.get(t, page, http.StatusSeeOther).Header.Get("Cache-Control"); got != "no-store" {
			t.Errorf("%s: the redirect to the provider has Cache-Control %q", page, got)
		}
		b.login(t, page, "staff")
		var got httpclient.Response
		product.Eventually(t, func() error {
			if got = b.get(t, page, http.StatusOK); sessionOf(got) == nil {
				return fmt.Errorf("%s sets no refreshed cookie", page)
			}
			return nil
		})
		if sessionOf(got).Path != "/" {
			t.Errorf("%s: the refreshed cookie has the path %s", page, sessionOf(got).Path)
		}
		contains(t, strings.Join(got.Header.Values("Cache-Control"), ", "), "private")
	}
}

func (l *lab) cache(t *testing.T) {
	for _, user := range []string{"staff", "busy"} {
		b := l.browser(first)
		b.login(t, shop+"/static/page", user)
		product.Eventually(t, func() error {
			got := b.get(t, shop+"/static/page", http.StatusOK)
			if seenIn(got).User != user+"@example.test" {
				t.Fatalf("%s gets %s", user, got.Body)
			}
			if status := got.Header.Get("X-Cache-Status"); status != "HIT" {
				return fmt.Errorf("the status of the cache is %q", status)
			}
			return nil
		})
	}
	l.browser(first).get(t, shop+"/static/page", http.StatusUnauthorized, "Accept: */*")
}

// testBehindLoadBalancer imitates a load balancer that terminates TLS and sets X-Forwarded-Proto. Only the second host trusts that header.
func (l *lab) balanced(t *testing.T) {
	const secure, overTLS = "https://shop.example.com", "X-Forwarded-Proto: https"
	got := locationOf(t, l.browser(first).get(t, shop+"/admin", http.StatusSeeOther, overTLS)).Query().Get("redirect_uri")
	if got != shop+callback {
		t.Errorf("the first host names the callback %s", got)
	}
	b := l.browser(second)
	sent := func(c *http.Cookie) string { return "Cookie: " + c.Name + "=" + c.Value }
	begun := b.get(t, shop+"/admin", http.StatusSeeOther, overTLS, "X-Forwarded-Host: other.example.com")
	done := b.get(t, strings.Replace(b.follow(t, begun, "staff"), secure, shop, 1), http.StatusSeeOther, overTLS, sent(begun.Cookies()[0]))
	if to := done.Header.Get("Location"); to != secure+"/admin" || !sessionOf(done).Secure {
		t.Fatalf("the login leads to %s, with %s", to, sessionOf(done).Raw)
	}
	b.get(t, shop+"/admin", http.StatusOK, overTLS, sent(sessionOf(done)))
	b.get(t, shop+"/admin", http.StatusUnauthorized, "Accept: */*", sent(sessionOf(done)))
}

// testWithChromium runs the Playwright tests, which trigger a failover with a request to port 7001.
// It must be the last case, because it leaves the first host stopped.
func (l *lab) chromium(t *testing.T) {
	product.LookAt(t, "web/tests", "web/playwright.config.ts", "web/package-lock.json")
	needs.OrSkip(t, needs.File("../../../web/node_modules", "make deps"), needs.Programs("chromium"))
	l.listen(t, "127.0.0.1:7001", func(w http.ResponseWriter, _ *http.Request) {
		if err := l.retireFirst(); err != nil {
			http.Error(w, fmt.Sprint(err), http.StatusInternalServerError)
		}
	})
	cmd := exec.Command("node_modules/.bin/playwright", "test", "--project=login", "--output", t.TempDir())
	cmd.Dir, cmd.Stdout, cmd.Stderr = "../../../web", t.Output(), t.Output()
	product.Must(t, l.client.Start(cmd))
	product.Must(t, cmd.Wait())
}
