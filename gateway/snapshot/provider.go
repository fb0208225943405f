package snapshot

import "headgate/gateway/jwk"

// Provider holds the discovered endpoints and the signing keys of an OIDC or JWT identity provider. If the latest fetch has failed,
// Err says why, and Endpoints and Keys keep their last good values. The JSON field names are part of the format of providers.json.
type Provider struct {
	// ID identifies the fetch job (provider.Fetch) that produced this result.
	ID        string            `json:"ID"`
	Endpoints ProviderEndpoints `json:"Endpoints"`
	Keys      []jwk.Key         `json:"Keys"`
	// KeysSince is when Keys last changed, in nanoseconds since 1970.
	KeysSince int64 `json:"KeysSince"`
	// ExcessKeys counts the published keys that are not in Keys because of jwk.MaxKeys.
	ExcessKeys int `json:"-"`
	// Origins lists the servers that the fetch must contact, each as scheme, host and port (see provider.URL.Origin). It is sorted.
	Origins []string `json:"Origins"`
	Err     string   `json:"Err"`
}

// ProviderEndpoints are the URLs from OpenID Connect Discovery (section 3). JWKS is the final URL, after following redirects.
type ProviderEndpoints struct {
	JWKS          string `json:"Keys"`
	Authorization string `json:"Authorization"`
	Token         string `json:"Token"`
	UserInfo      string `json:"UserInfo"`
	Revocation    string `json:"Revocation"`
	EndSession    string `json:"EndSession"`

	// AuthMethods lists the client authentication methods of the token endpoint.
	AuthMethods           []string `json:"AuthMethods"`
	SupportsOfflineAccess bool     `json:"Offline"`
}

func (p *Provider) Pending() bool {
	if p == nil {
		return true
	}
	return p.Keys == nil && p.Err == ""
}
