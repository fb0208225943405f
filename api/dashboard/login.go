package dashboard

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"headgate/api"
	"headgate/api/audit"
	"headgate/api/auth"
)

// Link is a one-time login link for the dashboard. URL uses the local address, and PublicURL the published one, if there is one.
// Both contain the same code, so only one of them can be used.
type Link struct {
	URL       string    `json:"url"`
	PublicURL string    `json:"publicUrl,omitempty"`
	Expires   time.Time `json:"expires"`
}

type loginInput struct {
	Body struct {
		Token string `json:"token"`
	}
}

type nameInput struct {
	Name string `path:"name" doc:"Name of the token or session."`
}

// Operations returns the API operations for sessions, login links and tokens.
// It may be called before the fields of s are set, because only the handlers use them.
func (s *Site) Operations() []api.Operation {
	return []api.Operation{
		api.Read("getSession", "GET /session", "Who is calling, and with which role.", func(ctx context.Context, _ api.None) (api.Caller, error) {
			return api.ExchangeOf(ctx).Caller, nil
		}),
		// logIn and logOut are declared as reads, because the audit trail records the body of a write, which here would be the token.
		api.Read("logIn", "POST /session", "Log a browser in with a token.", s.logIn).WithRole(api.Anonymous),
		api.Read("logOut", "DELETE /session", "End the session of this browser.", s.logOut),
		api.Write("createLink", "POST /links", "Make a one-time link to the dashboard.", s.createLink).WithRole(api.Local),
		api.Write("createToken", "POST /tokens", "Make a token.",
			func(ctx context.Context, in struct{ Body auth.TokenRequest }) (auth.Issued, error) {
				return s.Keyring.CreateToken(in.Body, api.ExchangeOf(ctx).Caller.Name)
			}).WithRole(api.Local),
		api.Read("listTokens", "GET /tokens", "Tokens and sessions, without their secrets.",
			func(_ context.Context, in api.Paging) (api.Page[auth.Credential], error) {
				searchText := auth.Credential.HolderName
				return api.Paginate(in, s.Keyring.List(), searchText), nil
			}).WithRole(api.Local),
		api.Write("revokeToken", "DELETE /tokens/{name}", "End a token or a session.",
			func(_ context.Context, in nameInput) (auth.Credential, error) {
				return s.Keyring.Revoke(in.Name)
			}).WithRole(api.Local),
	}
}

func (s *Site) createLink(ctx context.Context, in struct{ Body auth.Grant }) (Link, error) {
	address, err := s.Listener.Address()
	if err != nil {
		return Link{}, api.Errorf(http.StatusConflict, "the dashboard is not served: %v", err)
	}
	code, err := s.Keyring.CreateLink(in.Body, api.ExchangeOf(ctx).Caller.Name)
	if err != nil {
		return Link{}, err
	}
	path := "/login?code=" + code.Secret
	link := Link{URL: "http://" + address.String() + path, Expires: code.Expires}
	if public := s.PublicURL(); public != "" {
		link.PublicURL = public + path
	}
	return link, nil
}

func (s *Site) serveLoginLink(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	// A link works only once, so a link preview (HEAD) or a browser's prefetch (Sec-Purpose) must not redeem it.
	if r.Method == http.MethodHead || r.Header.Get("Sec-Purpose") != "" {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	session, ok := s.Keyring.Redeem(r.URL.Query().Get("code"))
	if !ok {
		http.Redirect(w, r, "/?login=expired", http.StatusSeeOther)
		return
	}
	s.startBrowserSession(r.Context(), w.Header(), r, session)
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

func (s *Site) logIn(ctx context.Context, in loginInput) (api.Caller, error) {
	session, ok := s.Keyring.LogIn(in.Body.Token)
	if !ok {
		return api.Caller{}, api.Errorf(http.StatusUnauthorized,
			"the token is not valid on this host, or is valid only for metrics: see `headgate token list`")
	}
	exchange := api.ExchangeOf(ctx)
	return s.startBrowserSession(ctx, exchange.Header, exchange.Request, session), nil
}

func (s *Site) startBrowserSession(ctx context.Context, responseHeader http.Header, r *http.Request, session auth.Issued) api.Caller {
	cookie := s.sessionCookie(r)
	cookie.Value = session.Secret
	cookie.MaxAge = int(session.Expires.Sub(session.Created).Seconds())
	responseHeader.Add("Set-Cookie", cookie.String())
	caller := api.Caller{Name: s.auditName(r, session.Credential), Role: session.Role}
	s.Trail.Record(ctx, audit.Entry{Who: caller.Name, Action: "logIn", Detail: "role=" + string(caller.Role)})
	return caller
}

func (s *Site) logOut(ctx context.Context, _ api.None) (_ api.None, err error) {
	exchange := api.ExchangeOf(ctx)
	cookie := s.sessionCookie(exchange.Request)
	cookie.MaxAge = -1
	exchange.Header.Add("Set-Cookie", cookie.String())
	if session, ok := s.Keyring.Check(auth.Session, s.sessionSecret(exchange.Request)); ok {
		entry := audit.Entry{Who: exchange.Caller.Name, Action: "logOut"}
		if _, err = s.Keyring.Revoke(session.Name); err != nil {
			entry.Error = err.Error()
		}
		s.Trail.Record(ctx, entry)
	}
	return api.None{}, err
}

// The cookie's name includes the port, because browsers share cookies between ports, and administrators often have SSH tunnels to several
// hosts on different ports of localhost.
func (s *Site) sessionCookie(r *http.Request) *http.Cookie {
	port := (&url.URL{Host: r.Host}).Port()
	c := &http.Cookie{Name: "headgate" + port, Path: api.Prefix, HttpOnly: true, SameSite: http.SameSiteStrictMode}
	if s.isViaPublicURL(r) { // the __Host- prefix keeps sibling domains from setting the cookie
		c.Name = "__Host-" + c.Name
		c.Path = "/"
		c.Secure = true
	}
	return c
}

func (s *Site) sessionSecret(r *http.Request) string {
	if c, err := r.Cookie(s.sessionCookie(r).Name); err == nil {
		return c.Value
	}
	return ""
}
