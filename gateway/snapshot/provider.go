package snapshot

import "headgate/gateway/webkey"

// Provider is what the daemon knows of an identity provider. Endpoints and Keys are the last good ones, also when Err reports that the
// newest fetch has failed. The field names are part of the format of providers.json.
type Provider struct {
	// ID is that of a provider.Fetch.
	ID        string
	Endpoints ProviderEndpoints
	Keys      []webkey.Key
	// KeysSince is when Keys last changed, in nanoseconds since 1970.
	KeysSince int64
	// Origins are the servers that fetches need, as provider.URL.Origin writes them; sorted. The next build finds their upstreams.
	Origins []string
	Err     string
}

// ProviderEndpoints come from discovery (OpenID Connect Discovery section 3). Keys is the URL at which redirects have ended.
type ProviderEndpoints struct {
	Keys, Authorization, Token, UserInfo, Revocation, EndSession string

	// AuthMethods are those of the token endpoint. Offline is set if the provider has the scope offline_access.
	AuthMethods []string
	Offline     bool
}

// Pending reports whether the first fetch has not ended yet. p may be nil.
func (p *Provider) Pending() bool { return p == nil || p.Keys == nil && p.Err == "" }
