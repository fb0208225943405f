package provider

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/call"
	"headgate/gateway/jwk"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const maxIssuerBytes = 512

// Spec holds the policy fields that the methods jwt and oidc have in common: issuer, jwksURL (here KeysURL), secret and ca.
type Spec struct {
	Issuer, KeysURL, Secret, CA string
	// InternalURL, if set, is the server to connect to instead of the issuer's public host, such as the Service of a provider that runs
	// in the cluster.
	InternalURL string
	// Login is set for oidc, which needs the provider's authorization and token endpoints as well as its keys.
	Login bool
}

// Source says where an issuer's keys come from: a Secret, a JWKS URL, or OpenID discovery.
//
// This package does no I/O, so downloading the keys takes three steps:
//  1. Source.Resolve describes the necessary requests in a Fetch.
//  2. The daemon runs the Fetch in the background. It stores the result as a snapshot.Provider, which this file calls "fetched".
//  3. Resolve is called again. It copies the fetched keys and endpoints into this package's Provider, which is pushed to the proxy.
type Source struct {
	spec      Spec
	namespace string
	// These are the policy fields about which problems are reported. keysField is the one that provides the keys: secret, jwksURL or issuer.
	keysField, caField, internalURLField claim.Setting
}

// Read validates the spec.
func Read(b *filter.Block, spec Spec) Source {
	keysField := ".issuer"
	hasUnprintable := strings.ContainsFunc(spec.Issuer, func(r rune) bool { return !unicode.IsPrint(r) })
	switch {
	case spec.Issuer == "" || len(spec.Issuer) > maxIssuerBytes || hasUnprintable:
		b.Refuse(".issuer", "it is empty, too long or not printable; write the claim iss of the tokens, such as https://id.example.com")
	case spec.Secret != "":
		keysField = ".secret"
		if spec.KeysURL != "" || spec.CA != "" {
			b.Refuse(keysField, "keys from a Secret are not fetched; remove either secret, or jwksURL and ca")
		}
	case spec.KeysURL != "":
		keysField = ".jwksURL"
		if _, err := ParseURL(spec.KeysURL); err != nil {
			b.Refuse(keysField, "%v", err)
		}
	default:
		checkDiscoveryIssuer(b, spec)
	}
	checkInternalURL(b, spec)
	return Source{
		spec: spec, namespace: b.Policy.Namespace, keysField: b.Setting(keysField), caField: b.Setting(".ca"),
		internalURLField: b.Setting(".internalURL"),
	}
}

func checkDiscoveryIssuer(b *filter.Block, spec Spec) {
	if _, err := ParseURL(spec.Issuer); err != nil {
		advice := ""
		if !spec.Login {
			advice = "; an issuer without discovery needs jwksURL or secret"
		}
		b.Refuse(".issuer", "%v%s", err, advice)
		return
	}
	if strings.Contains(spec.Issuer, "?") || strings.Contains(spec.Issuer, "/.well-known/") {
		b.Refuse(".issuer", "write the claim iss of the tokens, without a query and without /.well-known/openid-configuration")
	}
}

// Resolve pushes the Provider to the proxy, and returns its name. An unreachable provider is not an error,
// because its known keys stay in use.
func (s Source) Resolve(env *filter.Env) (string, error) {
	p := Provider{Issuer: s.spec.Issuer}
	var err error
	if s.spec.Secret != "" {
		p.Keys, err = s.keysFromSecret(env)
		p.KeysID = filter.Hash(filter.Encode(p.Keys))
	} else {
		err = s.fillFromFetch(env, &p)
	}
	if err != nil {
		return "", err
	}
	return p.share(env), nil
}

// Endpoints returns the endpoints from the provider's discovery document. They are empty until the first fetch has succeeded.
func (s Source) Endpoints(env *filter.Env) snapshot.ProviderEndpoints {
	fetched := filter.ValueOr(env.Provider(s.fetchID()), snapshot.Provider{})
	return fetched.Endpoints
}

// fetchID depends on the name of the CA's ConfigMap and not on its content, so adding a CA keeps the known keys.
func (s Source) fetchID() string {
	text := fmt.Appendf(nil, "%q %q %q %q %t", s.namespace, s.spec.Issuer, s.spec.KeysURL, s.spec.CA, s.spec.Login)
	// Earlier releases have stored keys under IDs without InternalURL. So add it only if it is set, or an upgrade would lose those keys.
	if s.spec.InternalURL != "" {
		text = fmt.Appendf(text, " %q", s.spec.InternalURL)
	}
	return filter.Hash(text)
}

func (s Source) fillFromFetch(env *filter.Env, p *Provider) error {
	ca, err := call.ReadCABundle(env, claim.Ref{Namespace: s.namespace, Name: s.spec.CA}, s.caField)
	if err != nil {
		return err
	}
	id := s.fetchID()
	p.Fetch = &Fetch{ID: id, Issuer: s.spec.Issuer, KeysURL: s.spec.KeysURL, Login: s.spec.Login, CA: ca, Servers: map[string]Server{}}
	p.Fetch.InternalURL = s.spec.InternalURL
	fetched := filter.ValueOr(env.Provider(id), snapshot.Provider{})
	r := resolver{env: env, fetch: p.Fetch, setting: s.keysField}
	s.resolveServers(r, fetched)
	r.copyFetchResult(fetched, p)
	s.warnIfUnavailable(env, fetched, p)
	if fetched.ExcessKeys > 0 {
		env.Warn(s.keysField, problem.DoubtfulInput, fmt.Sprintf("provider %s publishes %d keys, and only the first %d are used, "+
			"so tokens that another one has signed get 401; remove unused keys there",
			s.spec.Issuer, jwk.MaxKeys+fetched.ExcessKeys, jwk.MaxKeys))
	}
	return nil
}

func (s Source) resolveServers(r resolver, fetched snapshot.Provider) {
	initialURL, _ := ParseURL(cmp.Or(s.spec.KeysURL, s.spec.Issuer)) // Read has checked it
	serverProblems := s.addInitialServer(r, initialURL, fetched)
	for _, serverProblem := range serverProblems {
		hasEarlierKeys := fetched.Keys != nil // Tokens can still be verified, so the problem is only a warning.
		serverProblem.Warning = serverProblem.Warning || hasEarlierKeys
		r.env.Report(serverProblem)
	}
	// Resolve further servers that the last fetch needed. For example, the discovery document may name another host for the keys.
	for _, origin := range fetched.Origins {
		if u, err := ParseURL(origin); err == nil {
			r.addServer(u) // if the server is refused, the daemon's fetch reports that
		}
	}
}

func (r resolver) copyFetchResult(fetched snapshot.Provider, p *Provider) {
	endpoints := fetched.Endpoints
	p.Pending = fetched.Pending()
	p.Keys = fetched.Keys
	p.JWKS = r.resolveEndpoint(cmp.Or(endpoints.JWKS, r.fetch.KeysURL))
	// An nginx worker can also download the keys itself, and then caches them under KeysID. An ID must therefore never be used twice, even
	// if the provider returns to earlier keys, so the hash includes KeysSince.
	hashInput := fmt.Append(nil, r.fetch.ID, fetched.KeysSince)
	hashInput = filter.Append(hashInput, p.Keys)
	p.KeysID = filter.Hash(hashInput)
	p.AuthorizationURL = endpoints.Authorization
	p.EndSessionURL = endpoints.EndSession
	p.AuthMethods = endpoints.AuthMethods
	p.Offline = endpoints.SupportsOfflineAccess
	p.Token = r.resolveEndpoint(endpoints.Token)
	p.UserInfo = r.resolveEndpoint(endpoints.UserInfo)
	p.Revocation = r.resolveEndpoint(endpoints.Revocation)
}

func (s Source) warnIfUnavailable(env *filter.Env, fetched snapshot.Provider, p *Provider) {
	reason := fetched.Err
	tokenURL, parseErr := ParseURL(fetched.Endpoints.Token)
	tokenServerRefused := parseErr == nil && p.Token == nil // The URL is valid, but resolveEndpoint has not accepted it.
	if reason == "" && tokenServerRefused {
		reason = "its token_endpoint cannot be used: " + p.Fetch.Servers[tokenURL.Origin()].RefusalReason
	}
	if reason != "" {
		meanwhile := "its last good keys stay in use"
		if fetched.Keys == nil {
			meanwhile = "requests that depend on it get 503"
		}
		env.Warn(s.keysField, problem.ProviderUnavailable,
			fmt.Sprintf("provider %s is unavailable: %s; meanwhile %s", s.spec.Issuer, reason, meanwhile))
	}
}

type resolver struct {
	env     *filter.Env
	fetch   *Fetch
	setting claim.Setting
}

func (r resolver) addServer(u URL) []problem.Problem {
	if _, known := r.fetch.Servers[u.Origin()]; known {
		return nil
	}
	serverURL := r.fetch.ServerOf(u)
	id, problems := r.env.IdentityProviderUpstream(&serverURL, r.setting)
	server := Server{Upstream: id}
	for _, p := range problems {
		if !p.Warning {
			server = Server{RefusalReason: p.Message}
		}
	}
	r.fetch.Servers[u.Origin()] = server
	return problems
}

func (r resolver) resolveEndpoint(text string) *Endpoint {
	u, err := ParseURL(text)
	if err != nil {
		return nil
	}
	r.addServer(u)
	id := r.fetch.Servers[u.Origin()].Upstream
	if id == "" {
		return nil
	}
	destination := call.Target{Upstream: id}
	if server := r.fetch.ServerOf(u); server.TLS {
		destination = call.VerifiedTLSTarget(r.env, id, server.Host, r.fetch.CA)
	}
	return &Endpoint{
		To:       destination,
		Host:     u.Authority,
		Target:   u.Target,
		Internal: r.fetch.IsInternal(u),
	}
}
