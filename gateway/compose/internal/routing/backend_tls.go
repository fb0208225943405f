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

// setBackendTLS returns a reason if the route must return 503, and otherwise "".
func (b *Builder) setBackendTLS(ingressPath *ClaimedPath, route *model.Route, backend upstream.Ref) string {
	settings := ingressPath.Path.Settings.PeerTLS
	speaksTLS := route.Profile.Protocol == model.ProtocolHTTPS || route.Profile.Protocol == model.ProtocolGRPCS
	if settings == nil || !speaksTLS {
		return ""
	}
	if settings.Secret == "" {
		// The other proxy-ssl-* annotations take effect only together with proxy-ssl-secret. The equivalent directives in an nginx snippet, such
		// as proxy_ssl_name, also work without it, and set WithoutSecret.
		if !settings.WithoutSecret {
			return ""
		}
		// Without a Secret there is no CA to verify the backend with. Use the other settings, with an empty Secret.
		unverified := *settings
		unverified.Verify = false
		route.Profile.Identity = b.buildIdentity(&unverified, &certs.LastGoodSecret{}, backend).ID
		return ""
	}
	key := snapshot.Key{Namespace: ingressPath.Version.Meta.Namespace, Name: settings.Secret}
	b.SeenSecrets = append(b.SeenSecrets, key)
	b.BackendSecretKeys = append(b.BackendSecretKeys, key)
	secret, err := b.certs.ReadBackendSecret(key)
	// Verification needs a CA. If the Secret has lost its ca.crt, fall back to the last version that had one.
	lacksCA := secret != nil && len(secret.CA) == 0
	if settings.Verify && lacksCA {
		secret = secret.NewestWithCA()
		if err == nil {
			err = fmt.Errorf("it has no ca.crt, which %s needs; write the authorities in PEM there",
				ingressPath.Version.Object.Setting("proxy-ssl-verify").Name)
		}
	}
	if err != nil {
		b.reportBackendSecret(ingressPath, key, secret, err)
	}
	if secret == nil {
		return fmt.Sprintf("Secret %s of %s cannot be used", problem.SecretName(key), ingressPath.Version.Object.Setting("proxy-ssl-secret").Name)
	}
	if secret.UsageWarning != "" {
		message := fmt.Sprintf("Secret %s: %s, or keep only ca.crt if the backend asks for no certificate", key, secret.UsageWarning)
		field := ingressPath.Version.Object.Setting("proxy-ssl-secret").Field
		b.Problems = append(b.Problems, ingressPath.Version.Problem(field, problem.DoubtfulInput, message).AsWarning())
	}
	identity := b.buildIdentity(settings, secret, backend)
	route.Profile.Identity = identity.ID
	return ""
}

func (b *Builder) reportBackendSecret(ingressPath *ClaimedPath, key snapshot.Key, lastGood *certs.LastGoodSecret, err error) {
	field := ingressPath.Version.Object.Setting("proxy-ssl-secret").Field
	var p problem.Problem
	if errors.Is(err, certs.ErrNoSecret) {
		message := fmt.Sprintf("there is no Secret %s of type %s or Opaque; create it with tls.crt and tls.key, with ca.crt, or with all three",
			problem.SecretName(key), core.TLSSecretType)
		p = ingressPath.Version.Problem(field, problem.SecretNotFound, message).WaitsFor("Secret", key)
	} else {
		p = ingressPath.Version.Problem(field, problem.InvalidCertificate, fmt.Sprintf("Secret %s cannot be used: %v", key, err))
		p.Missing = certs.RefIfMissing(key, err)
	}
	if lastGood != nil {
		b.Problems = append(b.Problems, p.AsWarning().UntilThen(problem.LastGood, "its last good version is used"))
		return
	}
	b.Problems = append(b.Problems, p.UntilThen(problem.Refused, "the paths that need it answer 503"))
}

// Routes of a host with equal settings share one value.
func (b *Builder) buildIdentity(settings *claim.PeerTLS, secret *certs.LastGoodSecret, backend upstream.Ref) *model.Identity {
	const defaultVerifyDepth = 1
	identity := &model.Identity{
		Certificate: secret.Certificate,
		Key:         model.Secret(secret.PrivateKey),
		Verify:      settings.Verify,
		Name:        b.backendTLSName(settings, backend),
		ServerName:  settings.ServerName,
		Protocols:   settings.Protocols,
		Ciphers:     settings.Ciphers,
	}
	b.DependOn(secret.CertificateExpiry)
	if settings.Verify {
		b.DependOn(secret.CAExpiry)
		identity.CA = secret.CA
		identity.Depth = zeroIfDefault(settings.Depth, defaultVerifyDepth) // The default is stored as 0, so that equal settings get one ID.
	}
	identity.ID = identityID(identity)
	if known := b.backendTLS[identity.ID]; known != nil {
		return known
	}
	collection.InitAndPut(&b.backendTLS, identity.ID, identity)
	return identity
}

func (b *Builder) backendTLSName(settings *claim.PeerTLS, backend upstream.Ref) model.HostName {
	sendsSNI := settings.ServerName
	if !settings.Verify && !sendsSNI {
		return ""
	}
	if settings.NameOfHost {
		return b.Name
	}
	if settings.Name != "" {
		return settings.Name
	}
	// Default to the Service's DNS name. Without a name, nginx would use the name of its upstream block, which no certificate contains.
	name, err := model.ParseHostName(backend.Service.Name + "." + backend.Service.Namespace + ".svc")
	if err != nil { // A Service from a manifest file may have a name that is not a valid DNS label.
		return ""
	}
	return name
}

// The private key is appended separately, because JSON redacts it.
func identityID(identity *model.Identity) model.IdentityID {
	text, err := json.Marshal(identity)
	if err != nil {
		panic("compose: an identity cannot be written: " + err.Error()) // All its fields can be marshalled.
	}
	return model.IdentityID(filter.Hash(append(text, identity.Key...)))
}

func (b *Builder) dropUnusedBackendSettings(profiles []model.Profile) {
	if len(b.backendTLS) == 0 && len(b.fastcgis) == 0 {
		return
	}
	usedIdentities := map[model.IdentityID]struct{}{}
	usedFastCGIs := map[model.FastCGIID]struct{}{}
	for _, p := range profiles {
		usedIdentities[p.Identity] = struct{}{}
		usedFastCGIs[p.FastCGI] = struct{}{}
	}
	maps.DeleteFunc(b.backendTLS, func(id model.IdentityID, _ *model.Identity) bool {
		_, used := usedIdentities[id]
		return !used
	})
	maps.DeleteFunc(b.fastcgis, func(id model.FastCGIID, _ *model.FastCGI) bool {
		_, used := usedFastCGIs[id]
		return !used
	})
}
