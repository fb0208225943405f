// Package oidc implements the EdgePolicy authentication method "oidc": browsers log in at an OpenID Connect provider, and keep
// their session in an encrypted cookie. This package only validates and resolves the settings, and does no I/O.
// The login flow itself runs in the proxy (docs/design/login.md).
package oidc

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/url"
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/problem"
	"headgate/internal/lazyregexp"
	"headgate/internal/units"
)

const (
	defaultLifetime = 12 * time.Hour
	maxLifetime     = 90 * 24 * time.Hour
	maxScopes       = 32
	maxTextBytes    = 1024
	// minKeySourceBytes is the minimum length of the text from which the cookies' encryption key is derived. That text is the Secret's entry
	// cookieKey, or else clientSecret. Every visitor gets an encrypted cookie, so an attacker could guess a short text offline.
	minKeySourceBytes = 32
)

var (
	// scopePattern matches a valid OAuth scope: printable ASCII without spaces, double quotes or backslashes (RFC 6749 section 3.3).
	scopePattern = lazyregexp.New(`^[!#-\[\]-~]{1,256}$`)
	printable    = lazyregexp.New(`^[ -~]*$`)
)

// Spec is the method as users write it.
type Spec struct {
	Issuer string `json:"issuer" required:"true" doc:"The URL of the OpenID provider, as in the claim iss. Register https://HOST/.headgate/callback there as a redirect URI."`
	Secret string `json:"secret" required:"true" doc:"A Secret with the keys clientID and clientSecret. If clientSecret is missing or shorter than 32 characters, the Secret also needs the key cookieKey with a random value."`

	InternalURL   string        `json:"internalURL" doc:"Where the edge hosts reach a provider whose public name they cannot resolve or connect to, such as http://keycloak.auth.svc:8080. Browsers still use the issuer."`
	CookieDomain  string        `json:"cookieDomain" doc:"Makes one session valid for this domain and all its subdomains, such as example.com. Browsers send it to every server in the domain, including those that are not behind headgate. By default, each hostname has its own session."`
	ForwardTokens *TokenHeaders `json:"forwardTokens" doc:"The request headers in which the pod receives the tokens of the user. By default, it receives none."`

	Scopes      []string `json:"scopes" doc:"The scopes to ask for, beside openid. The default is email and profile, and groups for providers that need it. The field offlineAccess adds offline_access."`
	Lifetime    string   `json:"lifetime" syntax:"duration" default:"12h" doc:"How long a login lasts at most, from 1m to 90d. It ends sooner if the provider refuses to refresh it."`
	AfterLogout string   `json:"afterLogout" doc:"The URL that browsers get to after /.headgate/logout. Register it at the provider as a post-logout redirect URI."`
	CA          string   `json:"ca" doc:"A ConfigMap whose key ca.crt holds the CA certificates for verifying the provider. By default, the edge host's CA certificates are used."`

	Provider        string            `json:"provider" enum:"generic,auth0,authelia,authentik,cognito,dex,entra,google,keycloak,okta,okta-custom,pocket-id,zitadel" doc:"The identity provider whose default settings headgate uses. If this field is not set, headgate detects the provider from its discovery document."`
	OfflineAccess   *bool             `json:"offlineAccess" doc:"Whether to request a refresh token, usually with the scope offline_access. The default depends on the provider."`
	Parameters      map[string]string `json:"parameters" doc:"Additional query parameters of the authorization request, such as audience or prompt. An empty value removes a default of the provider."`
	RecheckAfter    string            `json:"recheckAfter" syntax:"duration" doc:"Without a refresh token, the first page load after this time checks the session by a redirect to the provider. The default is 5m for most providers."`
	RecheckDeadline string            `json:"recheckDeadline" syntax:"duration" doc:"Without a refresh token, requests other than page loads get 401 if the session has not been checked for this long. By default they pass until lifetime ends."`
	LogoutURL       string            `json:"logoutURL" doc:"The URL that /.headgate/logout redirects to, in place of the provider's logout endpoint. It is used exactly as written."`
	TrustEmail      bool              `json:"trustEmail" doc:"Treats the claim email as verified, whatever email_verified says. Set it only if users cannot choose their own address at the provider."`
}

// Conf holds the method's settings as they are pushed to the proxy. It is filled in two steps: Read copies the values of the policy, and
// Resolve adds the values that depend on the Secret and on the provider.
type Conf struct {
	Issuer string `json:"issuer" show:"plain"`
	// Provider is the name under which the proxy finds the provider's signing keys and endpoints. It is unrelated to Spec.Provider.
	Provider string `json:"provider"`
	// ID is the suffix of the cookies' names. It differs between policies, providers and clients.
	ID           string        `json:"id" show:"plain"`
	ClientID     string        `json:"clientID" show:"plain"`
	ClientSecret filter.Secret `json:"clientSecret,omitzero"`
	// Key encrypts the cookies: 32 bytes as base64url. All edge hosts derive the same key.
	Key             filter.Secret `json:"key"`
	LifetimeSeconds int64         `json:"lifetime"`
	AfterLogout     string        `json:"afterLogout,omitzero" show:"url"`

	Flow
	TrustEmail bool `json:"trustEmail,omitzero"`
	// CookieDomain is "" if each host has its own session.
	CookieDomain  string        `json:"cookieDomain,omitzero" show:"plain"`
	ForwardTokens *TokenHeaders `json:"forwardTokens,omitzero"`

	Inputs ResolveInputs `json:"-"`
}

// ResolveInputs holds the references and overrides that Read has parsed and that Resolve needs. It is not pushed.
type ResolveInputs struct {
	policy      string // "namespace/name"
	provider    provider.Source
	secret      claim.Ref
	secretField claim.Setting

	overrides overrides
	// Discovered is set by Resolve once the provider's discovery document is known.
	Discovered bool
}

// Read validates the spec and returns the settings, which Resolve completes later.
func Read(b *filter.Block, spec *Spec) *Conf {
	if spec.Secret == "" {
		b.Refuse(".secret", "it is empty; write the name of a Secret with the keys clientID and clientSecret")
	}
	if spec.AfterLogout != "" && !isWebURL(spec.AfterLogout) {
		b.Refuse(".afterLogout", "%s is not a valid URL; write one such as https://example.com/goodbye", problem.Quote(spec.AfterLogout))
	}
	lifetime := b.Duration(".lifetime", spec.Lifetime, time.Minute, maxLifetime)
	if lifetime == 0 {
		lifetime = defaultLifetime
	}
	return &Conf{
		Issuer: spec.Issuer, TrustEmail: spec.TrustEmail, AfterLogout: spec.AfterLogout,
		LifetimeSeconds: int64(lifetime / time.Second),
		CookieDomain:    readCookieDomain(b, spec.CookieDomain),
		ForwardTokens:   readTokenHeaders(b.At(".forwardTokens"), spec.ForwardTokens),
		Inputs: ResolveInputs{
			policy:      b.Origin.Policy,
			provider:    provider.Read(b, provider.Spec{Issuer: spec.Issuer, InternalURL: spec.InternalURL, CA: spec.CA, Login: true}),
			secret:      b.Ref(spec.Secret),
			secretField: b.Setting(".secret"),
			overrides:   readOverrides(b, spec),
		},
	}
}

func isWebURL(text string) bool {
	if len(text) > maxTextBytes || !printable.MatchString(text) || strings.Contains(text, " ") {
		return false
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil {
		return false
	}
	return u.Scheme == "https" || u.Scheme == "http"
}

// ReadsKey reports whether this authentication method reads the entry of a Secret that has the given name.
func ReadsKey(entryName string) bool {
	return entryName == "clientID" || entryName == "clientSecret" || entryName == "cookieKey"
}

func (c Conf) Resolve(env *filter.Env) (*Conf, error) {
	secret, err := env.Secret(c.Inputs.secret, c.Inputs.secretField, "the keys clientID and clientSecret")
	if err != nil {
		return nil, err
	}
	// A value from a file often ends with a line break.
	secretValue := func(entryName string) string { return strings.TrimSpace(string(secret.Data[entryName])) }
	clientID := secretValue("clientID")
	clientSecret := secretValue("clientSecret")
	cookieKey := secretValue("cookieKey")
	if reason := credentialsProblem(clientID, clientSecret, cookieKey); reason != "" {
		return nil, env.Refuse(c.Inputs.secretField, problem.InvalidSecret, fmt.Sprintf("Secret %s %s", secret.Key, reason))
	}
	mac := hmac.New(sha256.New, []byte(cmp.Or(cookieKey, clientSecret)))
	mac.Write([]byte("headgate login cookies"))
	c.Key = filter.Secret(base64.RawURLEncoding.EncodeToString(mac.Sum(nil)))

	id := sha256.Sum256([]byte(c.Inputs.policy + "\n" + c.Issuer + "\n" + clientID))
	c.ID = fmt.Sprintf("%x", id[:6]) // 12 hex digits keep the cookies' names short.
	c.ClientID = clientID
	c.ClientSecret = filter.Secret(clientSecret)
	c.Provider, err = c.Inputs.provider.Resolve(env)
	if err != nil {
		return nil, err
	}
	endpoints := c.Inputs.provider.Endpoints(env)
	c.Flow = c.Inputs.overrides.buildFlow(c.Issuer, endpoints)
	c.Inputs.Discovered = endpoints.Token != "" // every discovery document for a login has a token endpoint
	return &c, nil
}

// credentialsProblem describes what is wrong with the Secret's entries, without quoting their values.
func credentialsProblem(clientID, clientSecret, cookieKey string) string {
	const keyAdvice = "such as the output of `openssl rand -base64 32`"
	switch {
	case clientID == "":
		return "has no key clientID; write the ID that the provider has given the client"
	case len(clientID) > maxTextBytes || len(clientSecret) > maxTextBytes || !printable.MatchString(clientID+clientSecret):
		return fmt.Sprintf("has a clientID or clientSecret that is not one line of at most %d ASCII characters; copy them from the provider",
			maxTextBytes)
	case cookieKey != "" && len(cookieKey) < minKeySourceBytes:
		return fmt.Sprintf("has a cookieKey of fewer than %d characters; write a random one, %s", minKeySourceBytes, keyAdvice)
	case cookieKey == "" && clientSecret == "":
		return "has no key clientSecret; write the secret of the client, or for a public client a random cookieKey, " + keyAdvice
	case cookieKey == "" && len(clientSecret) < minKeySourceBytes:
		return fmt.Sprintf("has a clientSecret of fewer than %d characters, which cannot protect cookies; add a random cookieKey, %s",
			minKeySourceBytes, keyAdvice)
	}
	return ""
}

func (c Conf) Describe() filter.Settings {
	comparableSecret := func(value string) string { return filter.HashPrefix + value }
	settings := filter.Settings{}.
		Add("issuer", c.Issuer).
		Add("clientID", c.ClientID).
		AddWithDefault("trustEmail", filter.OnOff(c.TrustEmail), "off").
		Add("cookieDomain", c.CookieDomain).
		Add("forwardTokens.accessToken", filter.ValueOr(c.ForwardTokens, TokenHeaders{}).AccessToken).
		Add("forwardTokens.idToken", filter.ValueOr(c.ForwardTokens, TokenHeaders{}).IDToken).
		AddWithDefault("lifetime", units.FormatDuration(time.Duration(c.LifetimeSeconds)*time.Second), units.FormatDuration(defaultLifetime)).
		Add("afterLogout", c.AfterLogout).
		AddComputed("cookie", "headgate-session-"+c.ID).
		AddSecret("clientSecret", comparableSecret(string(c.ClientSecret))).
		AddSecret("cookieKey", comparableSecret(string(c.Key))).
		AddSecret("provider", comparableSecret(c.Provider))
	flowSettings := c.describe()
	return append(settings, flowSettings...)
}
