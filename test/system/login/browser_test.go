package login

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// browser keeps cookies, and follows no redirect by itself.
type browser struct{ *http.Client }

type answer struct {
	*http.Response
	body string
}

func (l *lab) browser(address string) browser {
	jar, _ := cookiejar.New(nil) // it never fails
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return browser{&http.Client{Transport: l.transport(address), Jar: jar, CheckRedirect: stay, Timeout: product.WaitTimeout}}
}

func (a answer) seen() (s seen) {
	_ = json.Unmarshal([]byte(a.body), &s) // it stays empty for an answer of the gateway
	return s
}

// send loads a page, unless headers ("Name: value") say otherwise.
func (b browser) send(method, to, form string, headers ...string) (answer, error) {
	request, err := http.NewRequest(method, to, strings.NewReader(form))
	if err != nil {
		return answer{}, err
	}
	request.Header.Set("Accept", "text/html")
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Set(name, value)
	}
	response, err := b.Do(request)
	if err != nil {
		return answer{}, err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	return answer{response, string(body)}, err
}

func (b browser) expect(page string, status int, headers ...string) error {
	got, err := b.send(http.MethodGet, page, "", headers...)
	if err == nil && got.StatusCode != status {
		return fmt.Errorf("%s %q: %d, want %d: %s", page, headers, got.StatusCode, status, got.body)
	}
	return err
}

func (b browser) get(t *testing.T, page string, status int, headers ...string) answer {
	t.Helper()
	var got answer
	product.Eventually(t, func() (err error) {
		got, err = b.send(http.MethodGet, page, "", headers...)
		if err == nil && got.Header.Get("Retry-After") != "" { // on a busy machine the probe of the provider may time out
			return fmt.Errorf("%s: %d %s", page, got.StatusCode, got.body)
		}
		return err
	})
	if got.StatusCode != status {
		t.Fatalf("%s %q: %d, want %d: %s", page, headers, got.StatusCode, status, got.body)
	}
	return got
}

func (a answer) location(t *testing.T) *url.URL {
	t.Helper()
	to, err := a.Location()
	product.Must(t, err)
	return to
}

// authorize opens a page and logs in at the provider. It returns the URL of the callback, and does not open it.
func (b browser) authorize(t *testing.T, page, user string) string {
	t.Helper()
	return b.follow(t, b.get(t, page, http.StatusSeeOther), user)
}

// follow is authorize for a login that has begun.
func (b browser) follow(t *testing.T, begun answer, user string) string {
	t.Helper()
	form := b.get(t, begun.location(t).String(), http.StatusFound).location(t)
	done, err := b.send(http.MethodPost, issuer+form.Path, "password=secret&username="+user+"&id="+form.Query().Get("authRequestID"))
	product.Must(t, err)
	return b.get(t, done.location(t).String(), http.StatusFound).location(t).String()
}

// login returns the answer of the callback, which must lead back to the page.
func (b browser) login(t *testing.T, page, user string) answer {
	t.Helper()
	got := b.get(t, b.authorize(t, page, user), http.StatusSeeOther)
	if to := got.Header.Get("Location"); to != page {
		t.Fatalf("the login leads to %s, want %s", to, page)
	}
	return got
}

// session returns the session cookie that an answer sets, or nil.
func (a answer) session() *http.Cookie {
	for _, cookie := range a.Cookies() {
		if strings.Contains(cookie.Name, "headgate-session-") {
			return cookie
		}
	}
	return nil
}
