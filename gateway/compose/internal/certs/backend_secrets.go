package certs

import (
	"errors"
	"maps"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// ErrNoSecret is returned by ReadBackendSecret if the Secret does not exist.
var ErrNoSecret = errors.New("there is no such Secret")

// ReadBackendSecret returns the last good version of a Secret for TLS to backends (the proxy-ssl-secret annotation), or nil. If the current
// version is missing or invalid, it also returns an error.
func (st *Stage) ReadBackendSecret(key snapshot.Key) (*LastGoodSecret, error) {
	secret := st.Inputs.Secrets[key]
	lastGood := st.lastGoodBackendSecrets[key]
	if secret == nil {
		delete(st.parsedBackendSecrets, key)
		return lastGood, ErrNoSecret
	}
	parsed := st.parsedBackendSecrets.GetOrParse(secret, parseBackendSecret)
	if parsed.Err != nil {
		return lastGood, parsed.Err
	}
	if lastGood != nil && lastGood.hasSameData(parsed.Value) {
		return lastGood, nil
	}
	next := *parsed.Value
	// If ca.crt was removed, remember the last version that had it, for routes that must verify their backend.
	if len(next.CA) == 0 {
		next.LastWithCA = lastGood.NewestWithCA()
	}
	st.lastGoodBackendSecrets[key] = &next
	return &next, nil
}

func parseBackendSecret(s *snapshot.Secret) (_ *LastGoodSecret, err error) {
	out := &LastGoodSecret{Key: s.Key}
	if len(s.Data["tls.crt"]) > 0 || len(s.Data["tls.key"]) > 0 {
		pair, err := pki.ParsePair(s.Data)
		if err != nil {
			return nil, err
		}
		out.Certificate = pki.CertificatesPEM(pair.Chain)
		out.PrivateKey = pki.KeyPEM(pair.Key)
		out.CertificateExpiry = dependencyIn(s.Key, model.BackendClientCertificate, pair.FirstToExpire())
		out.UsageWarning = pair.ClientUsageWarning()
	} else if len(s.Data["ca.crt"]) == 0 {
		return nil, errors.New("it holds neither tls.crt with tls.key nor ca.crt; write at least one of the two")
	}
	if len(s.Data["ca.crt"]) > 0 {
		out.CA, err = pki.ParseCABundle(s.Data["ca.crt"])
		out.CAExpiry = dependencyIn(s.Key, model.BackendCA, pki.LastCA(out.CA))
	}
	return out, err
}

func restoreBackendSecret(stored *LastGoodSecret) *LastGoodSecret {
	secret, err := parseBackendSecret(stored.toSecret())
	if err != nil {
		return nil
	}
	if stored.LastWithCA != nil && len(stored.CA) == 0 && len(stored.LastWithCA.CA) > 0 {
		secret.LastWithCA = restoreBackendSecret(stored.LastWithCA)
	}
	return collection.ReuseIfEqual(stored, secret)
}

func (st *Stage) ForgetUnused() {
	maps.DeleteFunc(st.lastGoodBackendSecrets, func(key snapshot.Key, _ *LastGoodSecret) bool { return st.NamedSecretUsers[key] == 0 })
	st.parsedBackendSecrets.ForgetUnused(st.NamedSecretUsers)
}
