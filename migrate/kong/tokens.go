package kong

import (
	"cmp"
	"slices"
	"strings"

	"headgate/gateway/jwk"
	"headgate/migrate/framework"
)

// This file converts Kong's jwt plugin into an EdgePolicy.
//
// In Kong, each consumer (an API client) has credentials, and a token's claim iss selects the credential whose key verifies it. The policy
// gets one authentication method for each credential and each header or cookie that may hold the token.

// signer is a consumer's JWT credential: an issuer, and the signing key that verifies the tokens of that issuer.
type signer struct {
	issuer string
	// entryName is the signing key's entry in the generated Secret: key.pem or key.hmac. The extension tells headgate the type of the key.
	entryName string
	keyRef    framework.Value // where the signing key is stored: the Secret, and its entry (Key)
}

func readSigner(data map[string]string, secretRef framework.Value) (signer, bool) {
	// Despite its name, the entry "key" of Kong's Secret holds the issuer, and not the signing key.
	s := signer{issuer: data["key"], keyRef: secretRef}
	var err error
	algorithm := cmp.Or(data["algorithm"], "HS256")
	if strings.HasPrefix(algorithm, "HS") { // HS256 and its relatives use a shared secret.
		s.entryName = "key.hmac"
		s.keyRef.Key = "secret"
		_, err = jwk.FromSecret([]byte(data["secret"]))
	} else {
		s.entryName = "key.pem"
		s.keyRef.Key = "rsa_public_key"
		_, err = jwk.FromPEM([]byte(data["rsa_public_key"]))
	}
	// The issuer is written into the EdgePolicy. If it were equal to the shared secret, the policy would reveal that secret.
	hasUsableIssuer := s.issuer != "" && s.issuer != data["secret"]
	return s, err == nil && hasUsableIssuer
}

// Each method pairs one issuer with its own key, so no consumer can sign tokens for another.
func (r *rule) convertJWT(config framework.Field) {
	sources := tokenSources(config)
	methods := []framework.Map{}
	issuerDiffersFromName := false
	users := r.consumersWith(func(user *consumer) bool { return len(user.signers) > 0 })
	users = slices.DeleteFunc(users, func(user *consumer) bool { return !r.aclAllows(user) })
	r.reportPreflightDifference(config)
	optionalClaims := []string{"aud", "sub"}
	if !slices.Contains(config.Key("claims_to_verify").Texts(), "exp") {
		optionalClaims = append(optionalClaims, "exp")
		config.Key("claims_to_verify").Differs("headgate rejects expired tokens, although claims_to_verify does not list exp")
	}
	if claim := config.Key("key_claim_name"); cmp.Or(claim.Text(), "iss") != "iss" {
		claim.FailClosed("headgate selects the key by the claim iss only; write an EdgePolicy with jwt instead")
	}
	if field := config.Key("maximum_expiration"); field.Int() > 0 {
		field.FailClosed("headgate cannot limit a token's lifetime; remove this setting if that is acceptable")
	}
	reportRealm(config)
	if !r.prepareAuthentication(len(users)) {
		return
	}
	for _, user := range users {
		for _, credential := range user.signers {
			// The issuer must be written into the policy, but it comes from a Secret. That reveals nothing if it equals the consumer's public name.
			// Otherwise the user must allow it with the flag --with-secrets, which r.Disclose checks.
			if credential.issuer != user.name && !r.Disclose(credential.issuer) {
				r.failClosed(r.reportField,
					"its EdgePolicy must contain the key of each jwt credential as the issuer, and those keys come from Secrets; pass --with-secrets")
				return
			}
			issuerDiffersFromName = issuerDiffersFromName || credential.issuer != user.name
			// A policy reads Secrets only from its own namespace, which will be that of the main Gateway. So copy the signing key into a new
			// Secret there.
			mainGateway := r.Gateway("")
			copyName := credential.keyRef.Namespace + "-" + credential.keyRef.Secret
			copyEntries := map[string][]framework.Value{credential.entryName: {credential.keyRef}}
			secret := r.RequestSecret(config, mainGateway.Namespace, copyName, copyEntries)
			for _, source := range sources {
				methods = append(methods, framework.Map{
					"jwt": framework.Map{"issuer": credential.issuer, "optionalClaims": optionalClaims, "secret": secret, "from": source},
				})
			}
		}
	}
	if len(methods) == 0 || len(methods) > maxMethods {
		r.failClosed(r.reportField,
			"its credentials, headers and cookies would need %d authentication methods, but a policy supports 1 to %d; "+
				"issue the tokens from one provider",
			len(methods), maxMethods)
		return
	}
	if aclPlugin := r.plugins[acl]; aclPlugin != nil {
		aclPlugin.Key("plugin").Differs("with jwt, consumers of other groups get 401 instead of 403")
	}
	// The claim iss can serve as the consumer's name only if all issuers equal their consumers' names.
	forward := framework.Map{"X-Credential-Identifier": "iss", usernameHeader: "iss"}
	if issuerDiffersFromName {
		delete(forward, usernameHeader)
		r.dropUsernameHeader(config)
	}
	r.spec["authenticate"] = methods
	r.spec["forward"] = forward
}

// maxMethods is the maximum number of methods in a policy's `authenticate` block.
const maxMethods = 16

func tokenSources(config framework.Field) []string {
	if field := config.Key("uri_param_names"); len(field.Texts()) > 0 || !field.Exists() { // Kong reads a query parameter by default
		field.Differs("a token in the query is not read, so such requests get 401")
	}
	field := config.Key("header_names")
	sources := field.Texts()
	if !field.Exists() {
		sources = []string{"Authorization"}
	}
	if slices.ContainsFunc(sources, func(name string) bool { return !strings.EqualFold(name, "Authorization") }) {
		field.Differs("in headers other than Authorization, clients must send the token without the prefix Bearer")
	}
	for _, name := range config.Key("cookie_names").Texts() {
		sources = append(sources, "cookie:"+name)
	}
	return sources
}
