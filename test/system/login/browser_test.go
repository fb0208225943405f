package login

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// browser is an HTTP client with which tests go through an OpenID Connect login step by step. It stores cookies, but follows no redirects.
type browser struct{ httpclient.Client }

// newBrowser returns a browser that sends the requests for all hostnames to gateway, which is "IP" or "IP:port".
// URLs with an IP address, such as those of the identity provider, bypass the gateway.
func newBrowser(gateway string, dial func(ctx context.Context, network, address string) (net.Conn, error)) browser {
	jar, _ := cookiejar.New(nil) // it never fails
	gatewayIP, gatewayPort, _ := strings.Cut(gateway, ":")
	return browser{httpclient.Client{
		Jar:    jar,
		Header: []string{"Accept: text/html", "Content-Type: application/x-www-form-urlencoded"},
		Dial: func(ctx context.Context, network, to string) (net.Conn, error) {
			if host, port, _ := net.SplitHostPort(to); net.ParseIP(host) == nil {
				to = net.JoinHostPort(gatewayIP, cmp.Or(gatewayPort, port))
			}
			return dial(ctx, network, to)
		},
	}}
}

// newBrowser returns a browser without cookies, which runs in the client's network namespace and uses the gateway at address.
func (l *lab) browser(address string) browser { return newBrowser(address, l.client.Dial) }

// parseEcho decodes a response of the test backend, which describes the request that the backend received.
func seenIn(a httpclient.Response) (s seen) {
	_ = json.Unmarshal([]byte(a.Body), &s) // the result is empty if the gateway responded itself
	return s
}

// send sends one request. By default it looks like a page navigation. headers, in the form "Name: value", override the defaults.
func (b browser) send(method, to, form string, headers ...string) (httpclient.Response, error) {
	got := b.Do(context.Background(), httpclient.Request{Method: method, URL: to, Body: form, Header: headers})
	return got, got.Err
}

func (b browser) expect(page string, status int, headers ...string) error {
	got, err := b.send(http.MethodGet, page, "", headers...)
	if err == nil && got.Status != status {
		return fmt.Errorf("%s %q: %d, want %d: %s", page, headers, got.Status, status, got.Body)
	}
	return err
}

// get loads a page, and fails the test unless the response has wantStatus.
func (b browser) get(t *testing.T, page string, status int, headers ...string) httpclient.Response {
	t.Helper()
	var got httpclient.Response
	product.Eventually(t, func() (err error) {
		got, err = b.send(http.MethodGet, page, "", headers...)
		// Retry if the gateway thinks that the provider is down. Its probe can time out on a busy machine.
		if err == nil && got.Header.Get("Retry-After") != "" {
			return fmt.Errorf("%s: %d %s", page, got.Status, got.Body)
		}
		return err
	})
	if got.Status != status {
		t.Fatalf("%s %q: %d, want %d: %s", page, headers, got.Status, status, got.Body)
	}
	return got
}

func locationOf(t *testing.T, a httpclient.Response) *url.URL {
	t.Helper()
	location := a.Header.Get("Location")
	if location == "" {
		t.Fatalf("the response is not a redirect: %+v", a)
	}
	to, err := a.Request.URL.Parse(location)
	product.Must(t, err)
	return to
}

// authorize opens a protected page and logs in at the provider. It returns the gateway's callback URL without opening it.
func (b browser) authorize(t *testing.T, page, user string) string {
	t.Helper()
	return b.follow(t, b.get(t, page, http.StatusSeeOther), user)
}

// logInAtProvider follows the gateway's redirect to the provider, submits the login form, and returns the callback URL.
func (b browser) follow(t *testing.T, begun httpclient.Response, user string) string {
	t.Helper()
	form := locationOf(t, b.get(t, locationOf(t, begun).String(), http.StatusFound))
	done, err := b.send(http.MethodPost, issuer+form.Path, "password=secret&username="+user+"&id="+form.Query().Get("authRequestID"))
	product.Must(t, err)
	return locationOf(t, b.get(t, locationOf(t, done).String(), http.StatusFound)).String()
}

// login performs a complete login. It returns the response of the callback, which must redirect back to the page.
func (b browser) login(t *testing.T, page, user string) httpclient.Response {
	t.Helper()
	got := b.get(t, b.authorize(t, page, user), http.StatusSeeOther)
	if to := got.Header.Get("Location"); to != page {
		t.Fatalf("the login leads to %s, want %s", to, page)
	}
	return got
}

// sessionCookie returns the session cookie that a response sets, or nil.
func sessionOf(a httpclient.Response) *http.Cookie {
	for _, cookie := range a.Cookies() {
		if strings.Contains(cookie.Name, "headgate-session-") {
			return cookie
		}
	}
	return nil
}
