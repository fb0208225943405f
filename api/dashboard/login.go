package dashboard

import (
	"context"
	"net/http"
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
		Token string `json:"token,omitempty"`
		// Code is that of a login link, and takes the place of a token.
		Code string `json:"code,omitempty"`
	}
}

// Login is a new session. The browser sends Secret in the header X-Headgate-Session.
type Login struct {
	api.Caller
	Secret string `json:"secret"`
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
		api.Read("logIn", "POST /session", "Log a browser in with a token or a link's code.", s.logIn).WithRole(api.Anonymous),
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

// serveLoginPage serves the dashboard's page, whose script redeems the code.
func serveLoginPage(files http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// A link works only once, and a browser that prerenders it would run the script.
		if r.Header.Get("Sec-Purpose") != "" {
			w.Header().Set("Cache-Control", "no-store")
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		page := r.Clone(r.Context())
		page.URL.Path = "/"
		files.ServeHTTP(w, page)
	}
}

func (s *Site) logIn(ctx context.Context, in loginInput) (Login, error) {
	r := api.ExchangeOf(ctx).Request
	open, secret := s.Keyring.LogIn, in.Body.Token
	refusal := "the token is not valid on this host, or is valid only for metrics: see `headgate token list`"
	if in.Body.Code != "" {
		open, secret = s.Keyring.Redeem, in.Body.Code
		refusal = "the link has been used, or has expired: `headgate dashboard` prints a new one"
	}
	session, ok := open(secret, s.targetOrigin(r))
	if !ok {
		return Login{}, api.Errorf(http.StatusUnauthorized, "%s", refusal)
	}
	caller := api.Caller{Name: s.auditName(r, session.Credential), Role: session.Role}
	s.Trail.Record(ctx, audit.Entry{Who: caller.Name, Action: "logIn", Detail: "role=" + string(caller.Role)})
	return Login{Caller: caller, Secret: session.Secret}, nil
}

func (s *Site) logOut(ctx context.Context, _ api.None) (_ api.None, err error) {
	exchange := api.ExchangeOf(ctx)
	if session, ok := s.Keyring.Check(auth.Session, exchange.Request.Header.Get(sessionHeader)); ok {
		entry := audit.Entry{Who: exchange.Caller.Name, Action: "logOut"}
		if _, err = s.Keyring.Revoke(session.Name); err != nil {
			entry.Error = err.Error()
		}
		s.Trail.Record(ctx, entry)
	}
	return api.None{}, err
}
