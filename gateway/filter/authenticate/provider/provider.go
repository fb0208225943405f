// Package provider holds what the methods jwt and oidc share: an identity provider with its keys and endpoints. It does no I/O.
// sync/backend/idp fetches what a Provider asks for, and the answers come back in the next snapshot.
package provider

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/call"
	"headgate/gateway/jwk"
	"headgate/gateway/model"
)

const prefix = "provider-"

// Shared describes the Provider. Its name is hidden, because a secret for HMAC could be guessed from it.
func Shared() filter.Shared { return filter.Shared{Prefix: prefix, Zero: Provider{}} }

// Provider is pushed once for all routes that accept its tokens.
type Provider struct {
	Issuer string `json:"issuer" show:"plain"`
	// Keys is empty until the first fetch has succeeded. KeysID names what workers fetch themselves. It changes with the keys,
	// and never returns to an earlier value: workers would take what they fetched back then for newer.
	Keys   []jwk.Key `json:"keys"`
	KeysID string    `json:"keysID"`
	// JWKS is nil for keys from a Secret.
	JWKS *Endpoint `json:"jwks,omitzero"`

	// These are set only for logins.
	AuthorizationURL string    `json:"authorizationURL,omitzero" show:"url"`
	EndSessionURL    string    `json:"endSessionURL,omitzero" show:"url"`
	Token            *Endpoint `json:"token,omitzero"`
	UserInfo         *Endpoint `json:"userinfo,omitzero"`
	Revocation       *Endpoint `json:"revocation,omitzero"`
	AuthMethods      []string  `json:"authMethods,omitzero" show:"plain"`
	Offline          bool      `json:"offline,omitzero"`

	// Fetch is nil for keys from a Secret.
	Fetch *Fetch `json:"-"`
	// Pending is set until its first fetch has ended.
	Pending bool `json:"-"`
}

// Endpoint is a URL that workers call.
type Endpoint struct {
	To     call.Target `json:"to"`
	Host   string      `json:"host" show:"plain"`
	Target string      `json:"target" show:"url"`
	// Internal is set if To is the server of internalURL. Calls then carry X-Forwarded-Proto, as if they had come through a proxy.
	Internal bool `json:"internal,omitzero"`
}

// Fetch is what the daemon is asked to keep current.
type Fetch struct {
	// ID stays the same while known keys may be kept.
	ID     string
	Issuer string
	// KeysURL is "" if discovery is to find it.
	KeysURL string
	// InternalURL is as in Spec. Use ServerOf and IsInternal to apply it.
	InternalURL string
	// Login asks for the endpoints of a login.
	Login bool
	// CA (PEM) is empty for the authorities of the host.
	CA []byte
	// Servers are the only ones that may be contacted, by URL.Origin.
	Servers map[string]Server
}

// Server has an upstream, whose peers have passed the deny-list, or says why it has none.
type Server struct {
	Upstream model.UpstreamID
	Refused  string
}

// Pending reports whether the first fetch of one of these providers had not ended when they were resolved.
func Pending(providers []*model.Shared) bool {
	return slices.ContainsFunc(providers, func(s *model.Shared) bool { return s.Value.(Provider).Pending })
}

// share has the provider pushed, and returns its name.
func (p Provider) share(env *filter.Env) string {
	name := prefix + filter.Hash(fmt.Append(filter.Encode(p), filter.Or(p.Fetch, Fetch{}), p.Pending))
	env.Share(name, func() any { return p })
	return name
}

func (p Provider) Describe() filter.Settings {
	var keys []string
	for _, k := range p.Keys {
		keys = append(keys, strings.Join(strings.Fields(k.ID+" "+k.Type+" "+k.Curve+" "+k.Algorithm), " "))
	}
	s := filter.Settings{}.
		Add("issuer", p.Issuer, "").
		Add("keys", cmp.Or(strings.Join(keys, ", "), "none yet"), "").
		Secret("content of the keys", filter.HashPrefix+filter.Hash(filter.Append([]byte(p.KeysID), p.Keys))).
		Add("authorization_endpoint", p.AuthorizationURL, "").
		Add("end_session_endpoint", p.EndSessionURL, "").
		Add("token_endpoint_auth_methods_supported", strings.Join(p.AuthMethods, ", "), "").
		Add("scope offline_access", filter.OnOff(p.Offline), "off")
	return slices.Concat(s, p.JWKS.describe("jwks_uri"), p.Token.describe("token_endpoint"), p.UserInfo.describe("userinfo_endpoint"),
		p.Revocation.describe("revocation_endpoint"))
}

func (e *Endpoint) describe(name string) filter.Settings {
	if e == nil {
		return nil
	}
	return filter.Settings{}.
		Add(name, filter.Either(e.To.TLS == "", "http://", "https://")+e.Host+e.Target+filter.Either(e.Internal, " at internalURL", ""), "").
		Derived(name+" is reached by", strings.TrimSpace(fmt.Sprint(e.To.Upstream, " ", e.To.Profile, " ", e.To.TLS))+filter.Either(filter.Or(e.To.HTTP2, false), " HTTP/2", ""))
}
