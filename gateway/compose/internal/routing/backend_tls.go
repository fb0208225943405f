package routing

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// setBackendTLS gives a route with an HTTPS or GRPCS backend its "identity": the client certificate, CA and other TLS settings from
// the proxy-ssl-* annotations. It returns a reason if the route must return 503, and otherwise "".
// c is the Ingress path from which route r is built, c.Version is the served version of its Ingress, and ref is its backend Service.
// The identity's ID goes into r.Profile, the route's set of nginx proxy settings.
func (b *Builder) setBackendTLS(c *ClaimedPath, r *model.Route, ref upstream.Ref) string {
	settings := c.Path.Settings.PeerTLS
	speaksTLS := r.Profile.Protocol == model.ProtocolHTTPS || r.Profile.Protocol == model.ProtocolGRPCS
	if settings == nil || !speaksTLS {
		return ""
	}
	// The settings apply only together with a Secret, unless they are marked as valid without one.
	if settings.Secret == "" && !settings.WithoutSecret {
		return ""
	}
	if settings.Secret == "" { // Without a Secret there is no CA to verify the backend with.
		unverified := *settings
		unverified.Verify = false
		r.Profile.Identity = b.buildIdentity(&unverified, &certs.LastGoodSecret{}, ref).ID
		return ""
	}
	key := snapshot.Key{Namespace: c.Version.Meta.Namespace, Name: settings.Secret}
	// Rebuild the route when the Secret changes, and have the daemon fetch the Secret by name.
	b.SeenSecrets = append(b.SeenSecrets, key)
	b.BackendSecretKeys = append(b.BackendSecretKeys, key)
	// If the Secret has become unusable, this returns both an error and the last good version, if there was one.
	secret, err := b.certs.ReadBackendSecret(key)
	// Verification needs a CA. If the Secret has lost its ca.crt, fall back to the last version that had one.
	lacksCA := secret != nil && len(secret.CA) == 0
	if settings.Verify && lacksCA {
		secret = secret.NewestWithCA() // nil if no version had a CA
		if err == nil {
			err = fmt.Errorf("it has no ca.crt, which %s needs; write the authorities in PEM there",
				c.Version.Object.Setting("proxy-ssl-verify").Name)
		}
	}
	if err != nil {
		b.reportBackendSecret(c, key, secret, err)
	}
	if secret == nil {
		return fmt.Sprintf("Secret %s of %s cannot be used", problem.SecretName(key), c.Version.Object.Setting("proxy-ssl-secret").Name)
	}
	identity := b.buildIdentity(settings, secret, ref)
	r.Profile.Identity = identity.ID
	return ""
}

// reportBackendSecret reports a missing or invalid Secret. That is only a warning if a last good version can be used instead.
func (b *Builder) reportBackendSecret(c *ClaimedPath, key snapshot.Key, lastGood *certs.LastGoodSecret, err error) {
	field := c.Version.Object.Setting("proxy-ssl-secret").Field
	p := c.Version.Problem(field, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, err))
	p.Missing = certs.RefIfMissing(key, err) // set if the Secret has yet to be filled, as opposed to being broken
	if errors.Is(err, certs.ErrNoSecret) {
		p = c.Version.Problem(field, problem.SecretNotFound, fmt.Sprintf(
			"there is no Secret %s of type %s or Opaque; create it with tls.crt and tls.key, with ca.crt, or with all three",
			problem.SecretName(key), core.TLSSecretType)).WaitsFor("Secret", key)
	}
	// UntilThen records the problem's effect, and appends to its message what happens until the problem is fixed.
	if lastGood != nil {
		b.Problems = append(b.Problems, p.AsWarning().UntilThen(problem.LastGood, "its last good version is used"))
		return
	}
	b.Problems = append(b.Problems, p.UntilThen(problem.Refused, "the paths that need it answer 503"))
}

// buildIdentity returns the identity for the given settings. Routes of a host with equal settings share one value.
func (b *Builder) buildIdentity(settings *claim.PeerTLS, secret *certs.LastGoodSecret, ref upstream.Ref) *model.Identity {
	const defaultVerifyDepth = 1
	identity := &model.Identity{
		Certificate: secret.Certificate, Key: model.Secret(secret.PrivateKey),
		Verify: settings.Verify, Depth: zeroIfDefault(settings.Depth, defaultVerifyDepth),
		Name: settings.Name, ServerName: settings.ServerName, Protocols: settings.Protocols, Ciphers: settings.Ciphers,
	}
	if settings.Verify {
		identity.CA = secret.CA
	} else {
		identity.Depth = 0
	}
	switch {
	case !settings.Verify && !settings.ServerName:
		identity.Name = "" // The name is used only for verification and SNI.
	case settings.NameOfHost: // Expect the hostname of the Ingress rule.
		identity.Name = b.Name
	case identity.Name == "":
		// Default to the Service's DNS name. nginx would use the name of its upstream block, which no certificate contains. That remains the
		// fallback for a Service from a manifest file whose name is not a valid DNS label.
		if name, err := model.ParseHostName(ref.Service.Name + "." + ref.Service.Namespace + ".svc"); err == nil {
			identity.Name = name
		}
	}
	identity.ID = identityID(identity)
	if known := b.identities[identity.ID]; known != nil {
		return known
	}
	collection.Store(&b.identities, identity.ID, identity)
	return identity
}

// identityID hashes an identity. The private key is appended separately, because JSON redacts it.
func identityID(identity *model.Identity) model.IdentityID {
	text, err := json.Marshal(identity)
	if err != nil {
		panic("compose: an identity cannot be written: " + err.Error()) // All its fields can be marshalled.
	}
	return model.IdentityID(filter.Hash(append(text, identity.Key...)))
}

// dropUnused removes the identities and FastCGI settings that none of the final routes uses.
func (b *Builder) dropUnused(profiles []model.Profile) {
	if len(b.identities)+len(b.fastcgis) == 0 {
		return
	}
	identities := map[model.IdentityID]struct{}{}
	fastcgis := map[model.FastCGIID]struct{}{}
	for _, p := range profiles {
		identities[p.Identity] = struct{}{}
		fastcgis[p.FastCGI] = struct{}{}
	}
	maps.DeleteFunc(b.identities, func(id model.IdentityID, _ *model.Identity) bool {
		_, used := identities[id]
		return !used
	})
	maps.DeleteFunc(b.fastcgis, func(id model.FastCGIID, _ *model.FastCGI) bool {
		_, used := fastcgis[id]
		return !used
	})
}
