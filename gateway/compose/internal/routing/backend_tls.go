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
func (h *Builder) setBackendTLS(c *ClaimedPath, r *model.Route, ref upstream.Ref) string {
	t := c.Path.Settings.PeerTLS
	speaksTLS := r.Profile.Protocol == model.ProtocolHTTPS || r.Profile.Protocol == model.ProtocolGRPCS
	if t == nil || t.Secret == "" && !t.WithoutSecret || !speaksTLS {
		return ""
	}
	if t.Secret == "" {
		unverified := *t
		unverified.Verify = false
		r.Profile.Identity = h.identity(&unverified, &certs.KeptSecret{}, ref).ID
		return ""
	}
	key := snapshot.Key{Namespace: c.Version.Meta.Namespace, Name: t.Secret}
	h.SeenSecrets = append(h.SeenSecrets, key)
	h.PeerSecretKeys = append(h.PeerSecretKeys, key)
	secret, err := h.certs.ReadPeerSecret(key)
	// Verification needs a CA. If the Secret has lost its ca.crt, fall back to the last version that had one.
	if t.Verify && secret != secret.WithCA() {
		secret = secret.WithCA()
		if err == nil {
			err = fmt.Errorf("it has no ca.crt, which %s needs; write the authorities in PEM there",
				c.Version.Object.Setting("proxy-ssl-verify").Name)
		}
	}
	if err != nil {
		h.notePeerSecret(c, key, secret, err)
	}
	if secret == nil {
		return fmt.Sprintf("Secret %s of %s cannot be used", problem.SecretName(key), c.Version.Object.Setting("proxy-ssl-secret").Name)
	}
	identity := h.identity(t, secret, ref)
	r.Profile.Identity = identity.ID
	return ""
}

func (h *Builder) notePeerSecret(c *ClaimedPath, key snapshot.Key, last *certs.KeptSecret, err error) {
	field := c.Version.Object.Setting("proxy-ssl-secret").Field
	p := c.Version.Problem(field, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, err))
	p.Missing = certs.Missing(key, err)
	if errors.Is(err, certs.ErrNoSecret) {
		p = c.Version.Problem(field, problem.SecretNotFound, fmt.Sprintf(
			"there is no Secret %s of type %s or Opaque; create it with tls.crt and tls.key, with ca.crt, or with all three",
			problem.SecretName(key), core.TLSSecretType)).WaitsFor("Secret", key)
	}
	if last != nil {
		h.Problems = append(h.Problems, p.AsWarning().UntilThen(problem.LastGood, "its last good version is used"))
		return
	}
	h.Problems = append(h.Problems, p.UntilThen(problem.Refused, "the paths that need it answer 503"))
}

// buildIdentity returns the identity for the given settings. Routes of a host with equal settings share one value.
func (h *Builder) identity(t *claim.PeerTLS, secret *certs.KeptSecret, ref upstream.Ref) *model.Identity {
	i := &model.Identity{
		Certificate: secret.Certificate, Key: model.Secret(secret.PrivateKey), Verify: t.Verify, Depth: usualAsZero(t.Depth, 1),
		Name: t.Name, ServerName: t.ServerName, Protocols: t.Protocols, Ciphers: t.Ciphers,
	}
	if t.Verify {
		i.CA = secret.CA
	} else {
		i.Depth = 0
	}
	switch {
	case !t.Verify && !t.ServerName:
		i.Name = "" // The name is used only for verification and SNI.
	case t.NameOfHost:
		i.Name = h.Name
	case i.Name == "":
		// Default to the Service's DNS name. nginx would use the name of its upstream block, which no certificate contains. That remains the
		// fallback for a Service from a manifest file whose name is not a valid DNS label.
		if name, err := model.ParseHostName(ref.Service.Name + "." + ref.Service.Namespace + ".svc"); err == nil {
			i.Name = name
		}
	}
	i.ID = identityID(i)
	if known := h.identities[i.ID]; known != nil {
		return known
	}
	collection.Store(&h.identities, i.ID, i)
	return i
}

// identityID hashes an identity. The private key is appended separately, because JSON redacts it.
func identityID(i *model.Identity) model.IdentityID {
	text, err := json.Marshal(i)
	if err != nil {
		panic("compose: an identity cannot be written: " + err.Error()) // All its fields can be marshalled.
	}
	return model.IdentityID(filter.Hash(append(text, i.Key...)))
}

// dropUnused removes the identities and FastCGI settings that none of the final routes uses.
func (h *Builder) dropUnused(profiles []model.Profile) {
	if len(h.identities)+len(h.fastcgis) == 0 {
		return
	}
	identities := map[model.IdentityID]struct{}{}
	fastcgis := map[model.FastCGIID]struct{}{}
	for _, p := range profiles {
		identities[p.Identity] = struct{}{}
		fastcgis[p.FastCGI] = struct{}{}
	}
	maps.DeleteFunc(h.identities, func(id model.IdentityID, _ *model.Identity) bool { _, used := identities[id]; return !used })
	maps.DeleteFunc(h.fastcgis, func(id model.FastCGIID, _ *model.FastCGI) bool { _, used := fastcgis[id]; return !used })
}
