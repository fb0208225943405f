package snapshot

import "headgate/gateway/jwk"

// Provider is what the daemon knows of an identity provider. Endpoints and Keys are the last good ones, also when Err reports that the
// newest fetch has failed. The field names are part of the format of providers.json.
type Provider struct {
	// ID is that of a provider.Fetch.
	ID        string            `json:"ID"`
	Endpoints ProviderEndpoints `json:"Endpoints"`
	Keys      []jwk.Key         `json:"Keys"`
	// KeysSince is when Keys last changed, in nanoseconds since 1970.
	KeysSince int64 `json:"KeysSince"`
	// Origins are the servers that fetches need, as provider.URL.Origin writes them; sorted. The next build finds their upstreams.
	Origins []string `json:"Origins"`
	Err     string   `json:"Err"`
}

// ProviderEndpoints come from discovery (OpenID Connect Discovery section 3). Keys is the URL at which redirects have ended.
type ProviderEndpoints struct {
	Keys          string `json:"Keys"`
	Authorization string `json:"Authorization"`
	Token         string `json:"Token"`
	UserInfo      string `json:"UserInfo"`
	Revocation    string `json:"Revocation"`
	EndSession    string `json:"EndSession"`

	// AuthMethods are those of the token endpoint. Offline is set if the provider has the scope offline_access.
	AuthMethods []string `json:"AuthMethods"`
	Offline     bool     `json:"Offline"`
}

// Pending reports whether the first fetch has not ended yet. p may be nil.
func (p *Provider) Pending() bool { return p == nil || p.Keys == nil && p.Err == "" }
