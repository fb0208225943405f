package login

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
	"headgate/test/kit/testlog"
)

// npmLab is a gateway on loopback whose OpenID Connect login uses the npm package oidc-provider (web/tests/oidc-provider.mjs).
//
// The provider's tokens expire after one second, so headgate soon has to check each session again. The provider issues a refresh token only
// for a request with prompt=consent, and marks every email address as unverified. The gateway serves two sites:
//   - plain.test has the default settings. It gets no refresh token, and does not pass the email address on to the backend.
//   - consent.test sends prompt=consent and sets trustEmail, so it gets a refresh token, and passes the address on. It also uses signed
//     userinfo and client_secret_post.
type npmLab struct {
	gateway *product.Gateway
	issuer  string
}

const npmClients = `[
  {"client_id": "plain", "client_secret": %[1]q, "redirect_uris": ["http://plain.test/.headgate/callback"],
   "grant_types": ["authorization_code", "refresh_token"]},
  {"client_id": "consent", "client_secret": %[1]q, "redirect_uris": ["http://consent.test/.headgate/callback"],
   "grant_types": ["authorization_code", "refresh_token"], "post_logout_redirect_uris": ["http://consent.test/bye"],
   "token_endpoint_auth_method": "client_secret_post", "userinfo_signed_response_alg": "RS256"}]`

// In npmSite, NAME stands for the site's name. The EdgePolicy requires a login, and passes the user's email address to the backend in
// X-User.
const npmSite = `{apiVersion: v1, kind: Secret, metadata: {name: NAME}, stringData: {clientID: NAME, clientSecret: %q}}
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: NAME}
spec:
  authenticate: [{oidc: {issuer: %q, secret: NAME, ca: provider, %s}}]
  allow: [{claims: {groups: [staff]}}]
  forward: {X-User: email}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME, annotations: {headgate.io/policies: NAME}}
spec:
  ingressClassName: edge
  rules: [{host: NAME.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]`

func newNPMLab(t *testing.T) *npmLab {
	product.DependOnSources(t, "web/tests", "web/package-lock.json")
	needs.OrSkip(t, needs.File("../../../web/node_modules/oidc-provider", "make deps"), needs.Programs("node"))
	l := &npmLab{gateway: product.NewGateway(t, ""), issuer: "https://" + product.FreeAddress(t)}
	ca := l.startProvider(t)
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = fmt.Fprintf(w, "user=%s", r.Header.Get("X-User"))
	}))
	t.Cleanup(backend.Close)
	site := func(name, fields string) string {
		return fmt.Sprintf(strings.ReplaceAll(npmSite, "NAME", name), clientSecret, l.issuer, fields)
	}
	l.gateway.Write("all.yaml", product.Class("edge"), product.Service{Name: "web"}.At(backend.Listener.Addr().String()),
		fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: provider}, data: {ca.crt: %q}}", ca),
		site("plain", ""),
		site("consent", `parameters: {prompt: consent}, trustEmail: true, afterLogout: "http://consent.test/bye"`))
	l.gateway.Start()
	for _, page := range []string{"http://plain.test/", "http://consent.test/"} {
		product.Eventually(t, func() error { return l.newBrowser().checkStatus(page, http.StatusSeeOther) })
	}
	return l
}

// startProvider starts the provider, and returns its self-signed certificate. Closing its stdin stops it.
func (l *npmLab) startProvider(t *testing.T) []byte {
	issuer, err := url.Parse(l.issuer)
	product.Must(t, err)
	certificate := testcert.Sign(nil, nil, &x509.Certificate{IsCA: true, IPAddresses: []net.IP{net.ParseIP(issuer.Hostname())}})
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	product.Must(t, err)
	ca, dir := testcert.PEM("CERTIFICATE", certificate.Certificate[0]), t.TempDir()
	product.Must(t, os.WriteFile(dir+"/tls.crt", ca, 0o600))
	product.Must(t, os.WriteFile(dir+"/tls.key", testcert.PEM("PRIVATE KEY", key), 0o600))

	cmd := exec.Command("node", "../../../web/tests/oidc-provider.mjs", l.issuer, dir+"/tls.crt", dir+"/tls.key",
		fmt.Sprintf(npmClients, clientSecret))
	var log testlog.Buffer
	cmd.Stdout, cmd.Stderr = &log, &log
	input, err := cmd.StdinPipe()
	product.Must(t, err)
	product.Must(t, cmd.Start())
	t.Cleanup(func() {
		_ = input.Close()
		if err := cmd.Wait(); err != nil || t.Failed() {
			t.Logf("oidc-provider: %v\n%s", err, &log)
		}
	})
	product.Eventually(t, func() error { return l.newBrowser().checkStatus(l.issuer+"/jwks", http.StatusOK) })
	return ca
}

func (l *npmLab) newBrowser() browser { return newBrowser(l.gateway.HTTP, new(net.Dialer).DialContext) }

func (b browser) followRedirects(t *testing.T, got httpclient.Response) httpclient.Response {
	t.Helper()
	for range 20 {
		isRedirect := got.Status >= 300 && got.Status < 400
		if !isRedirect {
			return got
		}
		var err error
		got, err = b.send(http.MethodGet, redirectTarget(t, got).String(), "")
		product.Must(t, err)
	}
	t.Fatalf("the redirects do not end: %s", got.Request.URL)
	return got
}

var npmPrompt = regexp.MustCompile(`name="prompt" value="(\w+)"`)

func (l *npmLab) logIn(t *testing.T, b browser, page, user string) string {
	t.Helper()
	got := b.followRedirects(t, b.get(t, page, http.StatusSeeOther))
	for _, form := range []string{"login", "consent"} {
		if prompt := npmPrompt.FindStringSubmatch(got.Body); prompt == nil || prompt[1] != form {
			t.Fatalf("%s is not the form for the %s: %d %s", got.Request.URL, form, got.Status, got.Body)
		}
		sent, err := b.send(http.MethodPost, got.Request.URL.String(), "prompt="+form+"&password=any&login="+user)
		product.Must(t, err)
		got = b.followRedirects(t, sent)
	}
	if got.Status != http.StatusOK || got.Request.URL.String() != page {
		t.Fatalf("the login ends at %s: %d %s", got.Request.URL, got.Status, got.Body)
	}
	return got.Body
}

func (l *npmLab) deleteUser(t *testing.T, user string) {
	_, err := l.newBrowser().send(http.MethodDelete, l.issuer+"/users/"+user, "")
	product.Must(t, err)
}

// awaitRecheck requests a page until headgate starts a "recheck", follows the redirects, and returns the final response. A recheck is how
// headgate verifies a session that has no refresh token: it redirects the browser to the provider with prompt=none.
func (l *npmLab) awaitRecheck(t *testing.T, b browser, page string) httpclient.Response {
	t.Helper()
	var got httpclient.Response
	product.Eventually(t, func() (err error) {
		got, err = b.send(http.MethodGet, page, "")
		if err == nil && got.Status != http.StatusSeeOther {
			return fmt.Errorf("the page still gets %d", got.Status)
		}
		return err
	})
	assertContains(t, redirectTarget(t, got).RawQuery, "prompt=none")
	return b.followRedirects(t, got)
}

// fromScript is a header that makes a request look like a script's. Without a session, it gets 401 instead of a redirect.
const fromScript = "Accept: */*"

func TestWithOIDCProviderOfNPM(t *testing.T) {
	t.Parallel()
	l := newNPMLab(t)
	assertContains(t, l.gateway.Output("explain", "http://consent.test/"), "the provider generic, and checks sessions by refresh token")

	t.Run("a session without a refresh token is rechecked without a form", func(t *testing.T) {
		t.Parallel()
		b, page := l.newBrowser(), "http://plain.test/page?a=b"
		if got := l.logIn(t, b, page, "ann"); got != "user=" {
			t.Errorf("with an unverified address, the backend says %q", got)
		}
		for _, warning := range []string{"has issued no refresh token", "email address is not verified"} {
			product.AwaitText(t, warning, func() string { return product.ErrorLogs(l.gateway.Dir) })
		}
		if got := l.awaitRecheck(t, b, page); got.Status != http.StatusOK || got.Request.URL.String() != page {
			t.Errorf("the recheck ends at %s: %d %s", got.Request.URL, got.Status, got.Body)
		}
	})

	t.Run("a recheck ends a session that the provider no longer has", func(t *testing.T) {
		t.Parallel()
		b, page := l.newBrowser(), "http://plain.test/"
		l.logIn(t, b, page, "tom")
		provider, err := url.Parse(l.issuer)
		product.Must(t, err)
		for _, cookie := range b.Jar.Cookies(provider) {
			b.Jar.SetCookies(provider, []*http.Cookie{{Name: cookie.Name, Path: "/", MaxAge: -1}})
		}
		assertContains(t, l.awaitRecheck(t, b, page).Body, `name="prompt" value="login"`)
		b.get(t, page, http.StatusUnauthorized, fromScript)
	})

	// The provider never redirects a deleted user back to the gateway, so the recheck never completes, and the user gets no page. The user's
	// scripts get 401 only a minute later, which the Lua specs test with a fake clock.
	t.Run("a deleted user gets no page after a recheck", func(t *testing.T) {
		t.Parallel()
		b, page := l.newBrowser(), "http://plain.test/"
		l.logIn(t, b, page, "bob")
		l.deleteUser(t, "bob")
		if got := l.awaitRecheck(t, b, page); strings.HasPrefix(got.Body, "user=") {
			t.Error("the user gets the page")
		}
	})

	t.Run("a refresh ends the session of a deleted user", func(t *testing.T) {
		t.Parallel()
		b, page := l.newBrowser(), "http://consent.test/"
		if got := l.logIn(t, b, page, "eve"); got != "user=eve@example.test" {
			t.Errorf("the backend says %q", got)
		}
		// A response that sets the session cookie again shows that a refresh has happened.
		product.Until(t, "the session is refreshed", func() bool { return sessionCookie(b.get(t, page, http.StatusOK, fromScript)) != nil })
		l.deleteUser(t, "eve")
		product.Eventually(t, func() error { return b.checkStatus(page, http.StatusUnauthorized, fromScript) })
	})

	t.Run("the provider accepts the logout", func(t *testing.T) {
		t.Parallel()
		b := l.newBrowser()
		l.logIn(t, b, "http://consent.test/", "joe")
		to := redirectTarget(t, b.get(t, "http://consent.test"+logoutPath, http.StatusSeeOther))
		assertContains(t, to.RawQuery, "id_token_hint=", "post_logout_redirect_uri=")
		assertContains(t, b.get(t, to.String(), http.StatusOK).Body, "op.logoutForm") // the ID of the provider's form to confirm a logout
	})
}
