package dashboard

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"headgate/api"
	"headgate/api/audit"
	"headgate/api/auth"
)

const (
	localOrigin  = "http://localhost:8080"
	publicOrigin = "https://edge.example.com"
)

type testSite struct {
	*Site
	token, session string
}

func newTestSite(t *testing.T) testSite {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	trail := audit.New(log, nil)
	succeed := func(context.Context, api.None) (api.None, error) { return api.None{}, nil }
	operations := []api.Operation{api.Read("read", "GET /setting", "", succeed), api.Write("write", "POST /setting", "", succeed)}
	site := &Site{
		API: api.NewServer(operations, api.NewEvents(), trail), Keyring: auth.Open(t.TempDir(), log), Trail: trail,
		PublicURL: func() string { return publicOrigin },
	}
	token, err := site.Keyring.CreateToken(auth.TokenRequest{Name: "ci", Grant: auth.Grant{Role: api.Admin}}, "root")
	if err != nil {
		t.Fatal(err)
	}
	session, ok := site.Keyring.LogIn(token.Secret, localOrigin)
	if !ok {
		t.Fatal("the token opens no session")
	}
	return testSite{Site: site, token: token.Secret, session: session.Secret}
}

func newAPIRequest(method, origin string, headers map[string]string) *http.Request {
	r := httptest.NewRequest(method, origin+api.Prefix+"/setting", nil)
	for name, value := range headers {
		r.Header.Set(name, value)
	}
	return r
}

func (s testSite) expectStatus(t *testing.T, r *http.Request, want int) {
	t.Helper()
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, r)
	if w.Code != want {
		t.Errorf("got the status %d with %s, want %d", w.Code, w.Body, want)
	}
}

func TestASessionWorksOnlyInItsHeaderAndUnderItsOrigin(t *testing.T) {
	site := newTestSite(t)
	for name, c := range map[string]struct {
		origin  string
		headers map[string]string
		want    int
	}{
		"its own page":           {localOrigin, map[string]string{sessionHeader: site.session, "Origin": localOrigin}, 200},
		"a page of another port": {localOrigin, map[string]string{sessionHeader: site.session, "Origin": "http://localhost:9090"}, 403},
		"under another port":     {"http://localhost:9090", map[string]string{sessionHeader: site.session}, 401},
		"under the public name":  {publicOrigin, map[string]string{sessionHeader: site.session}, 401},
		"as a cookie":            {localOrigin, map[string]string{"Cookie": "headgate8080=" + site.session, "Origin": localOrigin}, 401},
		"as a token":             {publicOrigin, map[string]string{"Authorization": "Bearer " + site.session}, 401},
	} {
		t.Run(name, func(t *testing.T) { site.expectStatus(t, newAPIRequest("POST", c.origin, c.headers), c.want) })
	}
}

func TestATokenWorksWithoutBrowserHeadersButOnlyUnderTheDashboardsNames(t *testing.T) {
	site := newTestSite(t)
	for name, c := range map[string]struct {
		origin  string
		headers map[string]string
		want    int
	}{
		"localhost":                       {localOrigin, nil, 200},
		"a loopback address":              {"http://[::1]:9090", nil, 200},
		"the public name":                 {publicOrigin, nil, 200},
		"the public name over plain HTTP": {publicOrigin, map[string]string{"X-Forwarded-Proto": "http"}, 403},
		"another name":                    {"http://rebound.example.net:8080", nil, 403},
		"another address":                 {"http://192.0.2.2:8080", nil, 403},
	} {
		t.Run(name, func(t *testing.T) {
			r := newAPIRequest("POST", c.origin, c.headers)
			r.Header.Set("Authorization", "Bearer "+site.token)
			site.expectStatus(t, r, c.want)
		})
	}
}
