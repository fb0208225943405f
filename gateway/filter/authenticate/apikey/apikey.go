// Package apikey implements the EdgePolicy authentication method "apiKey". A Secret lists the consumers (named clients)
// and their API keys. The proxy receives only the SHA-256 digests of the keys. The package does no I/O.
package apikey

import (
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/claims"
	"headgate/gateway/problem"
)

// Spec is the method as users write it.
type Spec struct {
	Secret string            `json:"secret" required:"true" doc:"The Secret that holds the API keys. Each key of the Secret is the name of a consumer. Each line of its value is either an API key, or sha256: followed by the 64 hex digits of an API key's SHA-256 hash."`
	From   string            `json:"from" default:"X-Api-Key" doc:"The header with the API key. The pod does not get it. In Authorization, the key follows the word Bearer."`
	Claims map[string]string `json:"claims" doc:"Further claims that all consumers of the Secret have, such as plan: free."`
}

// Conf holds the method's settings as they are pushed to the proxy.
type Conf struct {
	From string `json:"from" show:"plain"`
	// Issuer is the Secret as "namespace/name".
	Issuer string      `json:"issuer" show:"plain"`
	Claims [][2]string `json:"claims,omitzero" show:"plain"` // pairs of name and value
	// The table of API keys is split into "pages", which are sent to the proxy separately. Pages holds their names. To find the page of an API
	// key, take the first byte of the key's SHA-256 digest, modulo the number of pages.
	Pages []string `json:"pages"`

	Secret  claim.Ref     `json:"-"`
	Setting claim.Setting `json:"-"`
}

// Read validates the spec, reports its problems to b, and returns the settings, which Resolve later completes from the Secret.
func Read(b *filter.Block, spec *Spec) *Conf {
	c := &Conf{From: spec.From, Secret: b.Ref(spec.Secret), Setting: b.Setting(".secret")}
	b.CheckToken(".from", spec.From)
	if name := strings.ToLower(spec.From); strings.Contains(name, "_") {
		b.Refuse(".from", `nginx drops headers with "_" in their names; write %s`, problem.Quote(strings.ReplaceAll(spec.From, "_", "-")))
	} else if slices.Contains([]string{"host", "cookie", "connection", "content-length", "transfer-encoding"}, name) {
		b.Refuse(".from", "header %s cannot hold a key; write one such as X-Api-Key or Authorization", spec.From)
	}
	for _, name := range claims.Names(b, ".claims", spec.Claims) {
		if name == "sub" || name == "iss" {
			b.Refuse(".claims."+name, "sub is always the consumer, and iss the Secret; write another name")
		} else if err := claims.CheckValue(spec.Claims[name]); err != nil {
			b.Refuse(".claims."+name, "%v", err)
		}
		c.Claims = append(c.Claims, [2]string{name, spec.Claims[name]})
	}
	return c
}

// Resolve reads the consumers from the Secret. If the Secret is unusable, it fails closed instead of using the last good
// version, which could admit a revoked key.
func (c Conf) Resolve(env *filter.Env) (*Conf, error) {
	secret, err := env.Secret(c.Secret, c.Setting, "a key for each consumer")
	if err != nil {
		return nil, err
	}
	// Other filters may parse the same Secret differently, so the cache needs a label that none of them uses.
	const cacheLabel = pagePrefix
	consumers, err := filter.ParseOnce(env, secret, cacheLabel, func() (parsedSecret, error) { return readConsumers(secret.Data) })
	if err != nil {
		return nil, env.Refuse(c.Setting, problem.InvalidSecret, fmt.Sprintf("Secret %s: %v", secret.Key, err))
	}
	for _, warning := range consumers.warnings {
		env.Warn(c.Setting, problem.InvalidSecret, fmt.Sprintf("Secret %s: %s", secret.Key, warning))
	}
	for i, name := range consumers.pageNames {
		env.Share(name, func() any { return consumers.pages[i] })
	}
	c.Issuer = secret.String()
	c.Pages = consumers.pageNames
	return &c, nil
}

// The page names stand in for the consumers, because each name contains a hash of the page's content.
func (c Conf) Describe() filter.Settings {
	var extraClaims []string
	for _, pair := range c.Claims {
		extraClaims = append(extraClaims, pair[0]+": "+pair[1])
	}
	return filter.Settings{}.
		Add("secret", c.Issuer).
		AddWithDefault("from", c.From, "X-Api-Key").
		Add("claims", strings.Join(extraClaims, ", ")).
		AddSecret("consumers", filter.HashPrefix+strings.Join(c.Pages, " "))
}
