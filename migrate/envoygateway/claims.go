package envoygateway

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

func (c conversion) tokenPolicy(spec framework.Field, r *framework.Route) framework.Map {
	var methods []framework.Map
	oidc := spec.Key("oidc")
	forwardedClaims := framework.Map{}
	if oidc.Exists() {
		methods = append(methods, c.oidcMethod(oidc))
	}
	if f := spec.Get("jwt.optional"); f.Exists() && f.Bool() {
		f.Differs("requests without a token are refused")
	}
	if f := spec.Get("jwt.failOpen"); f.Bool() {
		f.Differs("requests without a valid token are refused")
	}
	for i, provider := range spec.Get("jwt.providers").Items() {
		provider.Key("name").MarkConverted() // Only authorization rules refer to it.
		if oidc.Exists() {
			acceptIDToken(provider, oidc)
		} else {
			methods = append(methods, c.jwtMethods(provider)...)
		}
		providerClaims := framework.Map{}
		for _, pair := range provider.Key("claimToHeaders").Items() {
			providerClaims[pair.Key("header").Text()] = pair.Key("claim").Text()
		}
		// An EdgePolicy has one such mapping for all providers, so each provider must agree with the one before it.
		if i > 0 && !maps.Equal(providerClaims, forwardedClaims) {
			provider.FailClosed("headgate copies the claims of all providers to the same headers; give all providers the same claimToHeaders")
		}
		forwardedClaims = providerClaims
		c.checkRecomputeRoute(provider, r, slices.Collect(maps.Keys(providerClaims)))
	}
	if len(methods) == 0 {
		return nil
	}
	if len(forwardedClaims) == 0 {
		return framework.Map{"authenticate": methods}
	}
	return framework.Map{"authenticate": methods, "forward": forwardedClaims}
}

func (c conversion) oidcMethod(section framework.Field) framework.Map {
	// headgate reads the client ID and the client secret from one Secret, so generate that Secret.
	clientID := []framework.Value{{Text: section.Key("clientID").Text()}}
	if ref := section.Key("clientIDRef"); ref.Exists() {
		clientID = c.secretKey(ref, "client-id")
	}
	secret := c.generateSecret(section, "-oidc", map[string][]framework.Value{
		"clientID": clientID, "clientSecret": c.secretKey(section.Key("clientSecret"), "client-secret"),
	})
	section.Key("redirectURL").
		Differs("logins fail until you register https://HOST/.headgate/callback as the redirect URL at the provider; " +
			"headgate redirects browsers with status 303")
	logout := section.Key("logoutPath")
	logout.Differs("%s does not end the session; link to /.headgate/logout instead", cmp.Or(logout.Text(), "/logout"))
	for _, name := range []string{"passThroughAuthHeader", "disableTokenEncryption"} {
		acceptIfValue(section.Key(name), false)
	}
	acceptIfValue(section.Key("refreshToken"), true)
	for _, name := range []string{"cookieConfig", "csrfTokenTTL"} {
		if cookies := section.Key(name); cookies.Exists() {
			cookies.Differs("this setting is left out; headgate uses its own cookies")
		}
	}
	for _, name := range []string{"authorizationEndpoint", "tokenEndpoint", "endSessionEndpoint"} {
		if endpoint := section.Key("provider").Key(name); endpoint.Exists() {
			endpoint.Differs("this endpoint is left out; headgate gets it from the issuer by OIDC discovery")
		}
	}
	login := withoutEmpty(framework.Map{
		"issuer": section.Get("provider.issuer").Text(), "secret": secret, "scopes": section.Key("scopes").Texts(),
		"cookieDomain": section.Key("cookieDomain").Text(),
	})
	if section.Key("forwardAccessToken").Bool() {
		login["forwardTokens"] = framework.Map{"accessToken": "Authorization"}
	}
	return framework.Map{"oidc": login}
}

// A provider that only reads the login's ID token needs no conversion, because headgate's login provides these claims anyway. Any other
// provider fails closed.
func acceptIDToken(provider, login framework.Field) {
	provider.Key("remoteJWKS").MarkConverted() // The login verifies the token with the keys of the same issuer.
	if !providerReadsIDToken(provider, login) {
		provider.FailClosed("together with oidc, a JWT provider is converted only if it reads the ID token's cookie, has the same issuer, " +
			"and has clientID as its audience")
	}
}

func providerReadsIDToken(provider, login framework.Field) bool {
	cookies := provider.Get("extractFrom.cookies").Texts()
	audiences := provider.Key("audiences").Texts()
	idTokenCookie := login.Get("cookieNames.idToken").Text()
	if !slices.Equal(cookies, []string{idTokenCookie}) {
		return false
	}
	if provider.Key("issuer").Text() != login.Get("provider.issuer").Text() {
		return false
	}
	return len(audiences) == 0 || slices.Contains(audiences, login.Key("clientID").Text())
}

// If the key set certainly contains nothing but public keys, it goes into the field Text, which reports show. Otherwise it goes into
// Hidden, which reports redact.
func keySetValue(text string) framework.Value {
	var set map[string][]map[string]any
	if err := json.Unmarshal([]byte(text), &set); err != nil {
		return framework.Value{Hidden: text}
	}
	// These are the JSON members that a public key may have. Any other member, such as "d", may be a part of a private key.
	publicMembers := strings.Fields("kty kid use key_ops alg n e crv x y x5c x5t x5t#S256 x5u")
	keyLists := slices.Collect(maps.Values(set)) // A key set usually has only one list, named "keys".
	for _, key := range slices.Concat(keyLists...) {
		for member := range key {
			if !slices.Contains(publicMembers, member) {
				return framework.Value{Hidden: text}
			}
		}
	}
	return framework.Value{Text: text}
}

// As in Envoy, the claims exp and sub are optional, and so is aud if the provider lists no audiences.
func (c conversion) jwtMethods(provider framework.Field) (methods []framework.Map) {
	audiences := provider.Key("audiences").Texts()
	optional := []string{"exp", "sub"}
	if audiences == nil {
		optional = append([]string{"aud"}, optional...)
	}
	method := withoutEmpty(framework.Map{
		"issuer": provider.Key("issuer").Text(), "audiences": audiences, "optionalClaims": optional,
		"jwksURL": provider.Get("remoteJWKS.uri").Text(),
	})
	skipTuningFields(provider, "remoteJWKS.cacheDuration remoteJWKS.failedRefetchDuration")
	if keys := c.inlineOrConfigMap(provider.Key("localJWKS"), "jwks"); keys != "" {
		method["secret"] = c.generateSecret(provider, "-keys", map[string][]framework.Value{"jwks.json": {keySetValue(keys)}})
	}
	hasKeys := method["jwksURL"] != nil || method["secret"] != nil
	if method["issuer"] == nil || !hasKeys {
		provider.FailClosed("headgate needs issuer, and either remoteJWKS.uri or the keys of localJWKS")
		return nil
	}
	tokenSources := convertTokenSources(provider.Key("extractFrom"))
	if len(tokenSources) == 0 {
		return []framework.Map{{"jwt": method}} // The default source is the Authorization header.
	}
	for _, source := range tokenSources {
		method["from"] = source
		methods = append(methods, framework.Map{"jwt": maps.Clone(method)})
	}
	return methods
}

func convertTokenSources(extractFrom framework.Field) (tokenSources []string) {
	for _, header := range extractFrom.Key("headers").Items() {
		name := header.Key("name").Text()
		prefix := header.Key("valuePrefix").Text()
		tokenSources = append(tokenSources, name)
		usualPrefix := ""
		if strings.EqualFold(name, "Authorization") {
			usualPrefix = "Bearer "
		}
		if prefix != usualPrefix {
			header.Differs("headgate expects the prefix Bearer in the Authorization header, and no prefix in any other header")
		}
	}
	for _, name := range extractFrom.Key("cookies").Texts() {
		tokenSources = append(tokenSources, "cookie:"+name)
	}
	if extractFrom.Key("params").Exists() {
		extractFrom.Key("params").Differs("a token in the query is not read, so such requests get 401")
	}
	if !extractFrom.Exists() { // By default, Envoy also looks in the query.
		extractFrom.Differs("unlike Envoy, headgate does not read a token from the query parameter access_token")
	} else if len(tokenSources) == 0 {
		extractFrom.FailClosed("headgate reads tokens only from headers and cookies; name a header or a cookie")
	}
	return tokenSources
}

// convertAuthorization converts authorization rules into the blocks `clients` and `allow` of the policy `out`. `clients` allows or
// denies networks, while an entry of `allow` can also require methods and claims.
//
// Envoy applies the first matching rule, but headgate applies all deny rules first. That can only be stricter: with "allow 10.0.0.1,
// deny 10.0.0.0/8", Envoy admits 10.0.0.1, and headgate does not.
func (c conversion) convertAuthorization(authorization framework.Field, r *framework.Route, out framework.Map) {
	var deniedNetworks, allowedNetworks []string
	var allowEntries []framework.Map
	// onlyNetworks stays true if all Allow rules consist only of networks. The simpler `clients` block can then express them.
	onlyNetworks := true
	for _, rule := range authorization.Key("rules").Items() {
		rule.Key("name").MarkConverted() // It appears only in logs.
		cidrs := rule.Get("principal.clientCIDRs").Texts()
		if len(cidrs) > 0 && slices.ContainsFunc(r.Gateways, c.clientIPMayDiffer) {
			rule.FailClosed("headgate may determine a different client IP than Envoy does; " +
				"give all Gateways the same trustedCIDRs in a ClientTrafficPolicy, and remove other kinds of client IP detection")
		}
		if rule.Key("action").Text() == "Allow" {
			entry := convertAllowRule(rule, cidrs)
			allowEntries = append(allowEntries, entry)
			allowedNetworks = append(allowedNetworks, cidrs...)
			hasOnlyCIDRs := len(cidrs) > 0 && len(entry) == 1
			onlyNetworks = onlyNetworks && hasOnlyCIDRs
			continue
		}
		// Any condition of a Deny rule other than its networks stays unread, which makes the routes fail closed.
		deniedNetworks = append(deniedNetworks, cidrs...)
		if len(cidrs) == 0 {
			rule.FailClosed("a Deny rule is converted only if clientCIDRs is its only condition")
		} else if len(allowEntries) > 0 {
			rule.Key("action").Differs("in headgate, this Deny rule also applies to clients that an earlier rule allows")
		}
	}
	switch {
	case authorization.Key("defaultAction").Text() == "Allow":
		allowedNetworks = nil // everybody who is not denied is allowed, so the Allow rules are unnecessary
	case len(allowEntries) == 0:
		deniedNetworks = []string{"0.0.0.0/0", "::/0"} // the default is Deny, and no rule allows anybody
	case !onlyNetworks:
		out["allow"] = allowEntries
		allowedNetworks = nil // the entries of the `allow` block contain the networks
	}
	if clients := withoutEmpty(framework.Map{"allow": allowedNetworks, "deny": deniedNetworks}); len(clients) > 0 {
		out["clients"] = clients
	}
}

func convertAllowRule(rule framework.Field, networks []string) framework.Map {
	methods := rule.Get("operation.methods").Texts()
	if slices.Contains(methods, "GET") && !slices.Contains(methods, "HEAD") {
		rule.Get("operation.methods").Differs("in headgate, a rule for GET also matches HEAD")
	}
	entry := withoutEmpty(framework.Map{"clients": networks, "methods": methods})
	if f := rule.Get("principal.jwt"); f.Exists() {
		entry["claims"] = requiredClaims(f)
	} else if len(entry) == 0 {
		rule.FailClosed("only rules with methods, clientCIDRs or jwt are converted")
	}
	return entry
}

// The principal admits only the tokens of one named provider, but headgate's `allow` block cannot name a provider. So the result requires
// that provider's issuer instead. If another provider has the same issuer, it also requires the audiences.
func requiredClaims(principal framework.Field) map[string][]string {
	claims := map[string][]string{}
	providers := principal.Object().Get("spec.jwt.providers").Items()
	providerIndex := slices.IndexFunc(providers, func(provider framework.Field) bool {
		return provider.Key("name").Text() == principal.Key("provider").Text()
	})
	if providerIndex < 0 {
		principal.FailClosed("this provider is not defined in the policy's jwt.providers")
		return claims
	}
	issuer := providers[providerIndex].Key("issuer").Text()
	audiences := providers[providerIndex].Key("audiences").Texts()
	claims["iss"] = []string{issuer}
	for i, other := range providers {
		if i == providerIndex || other.Key("issuer").Text() != issuer {
			continue
		}
		otherAudiences := other.Key("audiences").Texts()
		// Another provider has the same issuer, so "iss" alone would admit its tokens too. Requiring "aud" keeps them out, but only if both
		// providers list audiences and have none in common.
		sharesAudience := slices.ContainsFunc(otherAudiences, func(a string) bool { return slices.Contains(audiences, a) })
		if len(audiences) > 0 && len(otherAudiences) > 0 && !sharesAudience {
			claims["aud"] = audiences
		} else {
			principal.FailClosed("headgate distinguishes providers by issuer and audiences; give providers with the same issuer different audiences")
			delete(claims, "aud")
		}
	}
	if scopes := principal.Key("scopes").Texts(); len(scopes) > 1 {
		principal.Key("scopes").FailClosed("an allow rule in headgate cannot require several scopes at once")
	} else if len(scopes) == 1 {
		claims["scope"] = scopes
	}
	for _, claim := range principal.Key("claims").Items() {
		claim.Key("valueType").MarkConverted() // headgate compares both a string and the items of a list.
		name := claim.Key("name").Text()
		values := claim.Key("values").Texts()
		// In these three cases, the converted claim would admit more clients than the original.
		isRequiredTwice := claims[name] != nil
		isScope := name == "scope" || name == "scp"
		isEmailWithWildcard := name == "email" && strings.Contains(strings.Join(values, ""), "*")
		if isRequiredTwice || isScope || isEmailWithWildcard {
			claim.FailClosed(
				"headgate would admit more clients than Envoy does: it accepts any listed value of a claim, splits scopes at spaces, " +
					"and treats * in email as a wildcard")
		} else if name == "email" {
			claim.Differs("the email address matches only if the token has email_verified, and it is compared case-insensitively")
		}
		claims[name] = values
	}
	return claims
}
