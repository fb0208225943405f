package provider

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/call"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	maxIssuerBytes = 512
)

// Spec holds the policy fields that the methods jwt and oidc have in common: issuer, jwksURL, secret and ca.
type Spec struct {
	Issuer, KeysURL, Secret, CA string
	// InternalURL names the server that gets the requests for the issuer's origin. It is "" if DNS is to find that server.
	InternalURL string
	// Login asks for the endpoints of a login.
	Login bool
}

// Source says where an issuer's keys come from: a Secret, a JWKS URL, or OpenID discovery.
type Source struct {
	spec      Spec
	namespace string
	// These are the policy fields about which problems are reported. keysField is secret, jwksURL or issuer.
	from, ca, internal claim.Setting
}

// Read validates the spec, and reports its problems to b.
func Read(b *filter.Block, spec Spec) Source {
	from := ".issuer"
	switch {
	case spec.Issuer == "" || len(spec.Issuer) > maxIssuerBytes || strings.ContainsFunc(spec.Issuer, func(r rune) bool { return !unicode.IsPrint(r) }):
		b.Refuse(".issuer", "it is empty, too long or not printable; write the claim iss of the tokens, such as https://id.example.com")
	case spec.Secret != "":
		if from = ".secret"; spec.KeysURL != "" || spec.CA != "" {
			b.Refuse(from, "keys from a Secret are not fetched; remove either secret, or jwksURL and ca")
		}
	case spec.KeysURL != "":
		from = ".jwksURL"
		if _, err := ParseURL(spec.KeysURL); err != nil {
			b.Refuse(from, "%v", err)
		}
	default:
		if _, err := ParseURL(spec.Issuer); err != nil {
			b.Refuse(from, "%v%s", err, filter.Either(spec.Login, "", "; an issuer without discovery needs jwksURL or secret"))
		} else if strings.Contains(spec.Issuer, "?") || strings.Contains(spec.Issuer, "/.well-known/") {
			b.Refuse(from, "write the claim iss of the tokens, without a query and without /.well-known/openid-configuration")
		}
	}
	checkInternalURL(b, spec)
	return Source{spec: spec, namespace: b.Policy.Namespace, from: b.Setting(from), ca: b.Setting(".ca"), internal: b.Setting(".internalURL")}
}

// Resolve pushes the Provider to the proxy, and returns its name. An unreachable provider is not an error,
// because its known keys stay in use.
func (s Source) Resolve(env *filter.Env) (string, error) {
	p := Provider{Issuer: s.spec.Issuer}
	var err error
	if s.spec.Secret != "" {
		p.Keys, err = s.storedKeys(env)
		p.KeysID = filter.Hash(filter.Encode(p.Keys))
	} else {
		err = s.fetched(env, &p)
	}
	if err != nil {
		return "", err
	}
	return p.share(env), nil
}

// Endpoints returns what discovery has found. They are empty until the first fetch has succeeded.
func (s Source) Endpoints(env *filter.Env) snapshot.ProviderEndpoints {
	return filter.Or(env.Provider(s.id()), snapshot.Provider{}).Endpoints
}

// id returns Fetch.ID. It depends on the name of the CA's ConfigMap and not on its content, so adding a CA keeps the known keys.
func (s Source) id() string {
	text := fmt.Appendf(nil, "%q %q %q %q %t", s.namespace, s.spec.Issuer, s.spec.KeysURL, s.spec.CA, s.spec.Login)
	if s.spec.InternalURL != "" { // without it, the ID stays the one under which earlier releases have stored the keys
		text = fmt.Appendf(text, " %q", s.spec.InternalURL)
	}
	return filter.Hash(text)
}

// fetched fills p with the keys and endpoints that the daemon has fetched so far, and with the Fetch that keeps them current.
func (s Source) fetched(env *filter.Env, p *Provider) error {
	ca, err := call.Authorities(env, claim.Ref{Namespace: s.namespace, Name: s.spec.CA}, s.ca)
	if err != nil {
		return err
	}
	id := s.id()
	p.Fetch = &Fetch{ID: id, Issuer: s.spec.Issuer, KeysURL: s.spec.KeysURL, Login: s.spec.Login, CA: ca, Servers: map[string]Server{}}
	p.Fetch.InternalURL = s.spec.InternalURL
	known := filter.Or(env.Provider(id), snapshot.Provider{})
	r := resolver{env: env, fetch: p.Fetch, setting: s.from}

	first, _ := ParseURL(cmp.Or(s.spec.KeysURL, s.spec.Issuer)) // Read has checked it
	for _, found := range s.addFirst(r, first, known) {
		found.Warning = found.Warning || known.Keys != nil
		env.Report(found)
	}
	for _, origin := range known.Origins {
		if u, err := ParseURL(origin); err == nil {
			r.add(u) // if the server is refused, the daemon's fetch reports that
		}
	}
	at := known.Endpoints
	p.Pending = known.Pending()
	p.Keys, p.JWKS = known.Keys, r.endpoint(cmp.Or(at.Keys, s.spec.KeysURL))
	p.KeysID = filter.Hash(filter.Append(fmt.Append(nil, id, known.KeysSince), p.Keys))
	p.AuthorizationURL = at.Authorization
	p.EndSessionURL = at.EndSession
	p.AuthMethods = at.AuthMethods
	p.Offline = at.Offline
	p.Token, p.UserInfo, p.Revocation = r.endpoint(at.Token), r.endpoint(at.UserInfo), r.endpoint(at.Revocation)

	why := known.Err
	if token, err := ParseURL(at.Token); why == "" && err == nil && p.Token == nil {
		why = "its token_endpoint cannot be used: " + p.Fetch.Servers[token.Origin()].Refused
	}
	if why != "" {
		meanwhile := filter.Either(known.Keys == nil, "requests that depend on it get 503", "its last good keys stay in use")
		env.Warn(s.from, problem.ProviderUnavailable, fmt.Sprintf("provider %s is unavailable: %s; meanwhile %s", s.spec.Issuer, why, meanwhile))
	}
	return nil
}

// resolver finds the upstreams of a provider.
type resolver struct {
	env     *filter.Env
	fetch   *Fetch
	setting claim.Setting
}

// add resolves the server of a URL, and records the result in Fetch.Servers.
func (r resolver) add(u URL) []problem.Problem {
	if _, known := r.fetch.Servers[u.Origin()]; known {
		return nil
	}
	id, found := r.env.Server(new(r.fetch.ServerOf(u)), r.setting)
	server := Server{Upstream: id}
	for _, p := range found {
		if !p.Warning {
			server = Server{Refused: p.Message}
		}
	}
	r.fetch.Servers[u.Origin()] = server
	return found
}

// endpoint returns nil for "", and for a URL that may not be called.
func (r resolver) endpoint(text string) *Endpoint {
	u, err := ParseURL(text)
	if err != nil {
		return nil
	}
	r.add(u)
	id := r.fetch.Servers[u.Origin()].Upstream
	if id == "" {
		return nil
	}
	to := call.Target{Upstream: id}
	if server := r.fetch.ServerOf(u); server.TLS {
		to = call.Verified(r.env, id, server.Host, r.fetch.CA)
	}
	return &Endpoint{To: to, Host: u.Authority, Target: u.Target, Internal: r.fetch.IsInternal(u)}
}
