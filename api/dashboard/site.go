// Package dashboard is the TCP listener of the dashboard and the API. It checks Host and Origin, finds out who is calling, and
// serves the static files. It has no answers about the gateway: those come from the table of api. daemon runs it.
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

// policy allows the page its own files and its own API, and nothing inline.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; font-src 'self'; manifest-src 'self'; " +
	"img-src 'self' data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"

// transferTime bounds the reading of a body and the writing of a file.
const transferTime = time.Minute

// Site is what the listener serves. All fields are required.
type Site struct {
	Listener *Listener
	API      *api.Server
	Keyring  *auth.Keyring
	Trail    *audit.Trail
	Files    fs.FS
	// PublicURL returns the origin under which a proxy publishes the site, or "".
	PublicURL func() string
}

// Handler serves the site.
func (s *Site) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/api/", s.serveAPI)
	mux.HandleFunc("GET /login", s.followLink)
	mux.Handle("/", &files{from: s.Files})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", policy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		control := http.NewResponseController(w) // its calls fail only without a connection
		_ = control.SetWriteDeadline(time.Now().Add(transferTime))
		if r.ContentLength != 0 {
			_ = control.SetReadDeadline(time.Now().Add(transferTime))
		}
		switch own, from := s.originOf(r), r.Header.Get("Origin"); {
		case own == "":
			api.WriteError(w, api.Errorf(http.StatusForbidden, "the dashboard is not served under this name: use localhost or 127.0.0.1, or https and the name in dashboard.url"))
		case from != "" && from != own:
			api.WriteError(w, crossOrigin())
		default:
			mux.ServeHTTP(w, r)
		}
	})
}

func crossOrigin() error {
	return api.Errorf(http.StatusForbidden, "the request does not come from the dashboard's own page: a program sends a token, and no Origin header")
}

// originOf returns the origin that a request was sent to, or "" if that is not ours, as after DNS rebinding. Any port is
// accepted on loopback, because ssh -L may choose another.
func (s *Site) originOf(r *http.Request) string {
	host := strings.ToLower(r.Host)
	name := (&url.URL{Host: host}).Hostname()
	if a, err := netip.ParseAddr(name); name == "localhost" || err == nil && a.IsLoopback() {
		return "http://" + host
	}
	if public, err := url.Parse(s.PublicURL()); err == nil && public.Hostname() == name && r.Header.Get("X-Forwarded-Proto") != "http" {
		return public.String()
	}
	return ""
}

func (s *Site) published(r *http.Request) bool { return strings.HasPrefix(s.originOf(r), "https:") }

func (s *Site) serveAPI(w http.ResponseWriter, r *http.Request) {
	caller, kind := s.identify(r)
	if kind == auth.Session && !fromOwnPage(r) {
		api.WriteError(w, crossOrigin())
		return
	}
	s.API.Serve(w, r, caller)
}

// fromOwnPage is asked once a wrong Origin is ruled out. SameSite is not enough: it ignores ports and subdomains.
func fromOwnPage(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" {
		return site == "same-origin" || site == "none"
	}
	return r.Method == http.MethodGet || r.Method == http.MethodHead || r.Header.Get("Origin") != ""
}

// identify takes the first valid credential: Authorization may be meant for a proxy in front.
func (s *Site) identify(r *http.Request) (api.Caller, auth.Kind) {
	for _, shown := range []struct {
		kind   auth.Kind
		secret string
	}{{auth.Token, r.Header.Get("X-Headgate-Token")}, {auth.Token, auth.Bearer(r)}, {auth.Session, s.sessionOf(r)}} {
		if c, ok := s.Keyring.Check(shown.kind, shown.secret); ok {
			revoked := func() bool {
				_, valid := s.Keyring.Check(shown.kind, shown.secret)
				return !valid
			}
			return api.Caller{Name: s.who(r, c), Role: c.Role, Revoked: revoked}, shown.kind
		}
	}
	return api.Caller{}, ""
}

// who adds the client's address, where a proxy names one.
func (s *Site) who(r *http.Request, c auth.Credential) string {
	if client, err := netip.ParseAddr(r.Header.Get("X-Real-Ip")); err == nil && s.published(r) {
		return c.Who() + " from " + client.WithZone("").String()
	}
	return c.Who()
}
