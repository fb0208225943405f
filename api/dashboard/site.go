// Package dashboard is the HTTP server for the web dashboard and the API. It checks the Host and Origin headers, authenticates the caller,
// and serves the static files.
package dashboard

import (
	"io/fs"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"headgate/api"
	"headgate/api/audit"
	"headgate/api/auth"
)

const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; " +
	"font-src 'self'; manifest-src 'self'; " +
	"img-src 'self' data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"

const transferTimeout = time.Minute

// sessionHeader carries the secret of a session. A cookie cannot, because browsers send it to every port of the host (RFC 6265, 8.5).
const sessionHeader = "X-Headgate-Session"

// Site holds the dependencies of the dashboard's HTTP handler. All fields are required.
type Site struct {
	Listener *Listener
	API      *api.Server
	Keyring  *auth.Keyring
	Trail    *audit.Trail
	Files    fs.FS
	// PublicURL returns the HTTPS origin under which a reverse proxy publishes the dashboard, or "" if it is not published.
	PublicURL func() string
}

func (s *Site) Handler() http.Handler {
	mux := http.NewServeMux()
	files := &staticFiles{source: s.Files}
	mux.HandleFunc("/api/", func(w http.ResponseWriter, r *http.Request) { s.API.Serve(w, r, s.authenticate(r)) })
	mux.HandleFunc("GET /login", serveLoginPage(files))
	mux.Handle("/", files)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		control := http.NewResponseController(w) // its calls fail only without a connection
		_ = control.SetWriteDeadline(time.Now().Add(transferTimeout))
		if r.ContentLength != 0 {
			_ = control.SetReadDeadline(time.Now().Add(transferTimeout))
		}
		ownOrigin := s.targetOrigin(r)
		requestOrigin := r.Header.Get("Origin")
		switch {
		case ownOrigin == "":
			api.WriteError(w,
				api.Errorf(http.StatusForbidden,
					"the dashboard is not served under this name: use localhost or 127.0.0.1, or https and the name in dashboard.url"))
		case requestOrigin != "" && requestOrigin != ownOrigin:
			api.WriteError(w, api.Errorf(http.StatusForbidden,
				"the request does not come from the dashboard's own page: a program must send a token, and must not send an Origin header"))
		default:
			mux.ServeHTTP(w, r)
		}
	})
}

// targetOrigin returns the origin to which a request was sent. To prevent DNS rebinding, it returns "" unless the Host header names
// loopback or the public URL. Any port is accepted on loopback, because `ssh -L` may use a different local port.
func (s *Site) targetOrigin(r *http.Request) string {
	host := strings.ToLower(r.Host)
	name := (&url.URL{Host: host}).Hostname()
	address, err := netip.ParseAddr(name)
	isLoopbackIP := err == nil && address.IsLoopback()
	if name == "localhost" || isLoopbackIP {
		return "http://" + host
	}
	// The public hostname counts only over HTTPS, so refuse it if the reverse proxy reports plain HTTP.
	if r.Header.Get("X-Forwarded-Proto") == "http" {
		return ""
	}
	public, err := url.Parse(s.PublicURL())
	if err == nil && public.Hostname() == name {
		return public.String()
	}
	return ""
}

func (s *Site) isViaPublicURL(r *http.Request) bool {
	return strings.HasPrefix(s.targetOrigin(r), "https:")
}

// An invalid Authorization header is no error, because it may be meant for a proxy in front of the dashboard.
func (s *Site) authenticate(r *http.Request) api.Caller {
	candidates := []struct {
		kind   auth.Kind
		secret string
	}{
		{auth.Token, r.Header.Get("X-Headgate-Token")},
		{auth.Token, auth.Bearer(r)},
		{auth.Session, r.Header.Get(sessionHeader)},
	}
	for _, presented := range candidates {
		c, ok := s.Keyring.Check(presented.kind, presented.secret)
		if ok && (c.Kind == auth.Token || c.Origin == s.targetOrigin(r)) {
			revoked := func() bool {
				_, valid := s.Keyring.Check(presented.kind, presented.secret)
				return !valid
			}
			return api.Caller{Name: s.auditName(r, c), Role: c.Role, Revoked: revoked}
		}
	}
	return api.Caller{}
}

func (s *Site) auditName(r *http.Request, c auth.Credential) string {
	if client, err := netip.ParseAddr(r.Header.Get("X-Real-Ip")); err == nil && s.isViaPublicURL(r) {
		return c.HolderName() + " from " + client.WithZone("").String()
	}
	return c.HolderName()
}
