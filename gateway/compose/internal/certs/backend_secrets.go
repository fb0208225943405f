package certs

import (
	"errors"
	"maps"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// ErrNoSecret is the error of ReadPeerSecret for a Secret that does not exist.
var ErrNoSecret = errors.New("there is no such Secret")

// ReadPeerSecret gives the newest good version of a Secret of proxy-ssl-secret, or nil, and what is wrong with the present one.
func (st *Stage) ReadPeerSecret(key snapshot.Key) (*KeptSecret, error) {
	src := st.Inputs.Secrets[key]
	last := st.lastPeerSecrets[key]
	if src == nil {
		delete(st.peerSecrets, key)
		return last, ErrNoSecret
	}
	parsed := st.peerSecrets.Of(src, parsePeerSecret)
	if parsed.Err != nil || last != nil && last.same(parsed.Value) {
		return last, parsed.Err
	}
	next := *parsed.Value
	if len(next.CA) == 0 {
		next.Verified = last.WithCA()
	}
	st.lastPeerSecrets[key] = &next
	return &next, nil
}

// parsePeerSecret reads tls.crt with tls.key, ca.crt, or all three.
func parsePeerSecret(s *snapshot.Secret) (_ *KeptSecret, err error) {
	out := &KeptSecret{Key: s.Key}
	if len(s.Data["tls.crt"]) > 0 || len(s.Data["tls.key"]) > 0 {
		pair, err := pki.ParsePair(s.Data)
		if err != nil {
			return nil, err
		}
		out.Certificate = pki.CertificatesPEM(pair.Chain)
		out.PrivateKey = pki.KeyPEM(pair.Key)
	} else if len(s.Data["ca.crt"]) == 0 {
		return nil, errors.New("it holds neither tls.crt with tls.key nor ca.crt; write at least one of the two")
	}
	if len(s.Data["ca.crt"]) > 0 {
		out.CA, err = pki.Authorities(s.Data["ca.crt"])
	}
	return out, err
}

// restorePeerSecret reads a stored version again, and returns nil if it is invalid. One that comes out the same keeps its pointer.
func restorePeerSecret(k *KeptSecret) *KeptSecret {
	secret, err := parsePeerSecret(k.secret())
	if err != nil {
		return nil
	}
	if k.Verified != nil && len(k.CA) == 0 && len(k.Verified.CA) > 0 {
		secret.Verified = restorePeerSecret(k.Verified)
	}
	return collection.ReuseIfEqual(k, secret)
}

// ForgetUnused drops the last good versions of Secrets that no host names any more.
func (st *Stage) ForgetUnused() {
	maps.DeleteFunc(st.lastPeerSecrets, func(key snapshot.Key, _ *KeptSecret) bool { return st.PeerSecretUsers[key] == 0 })
	st.peerSecrets.ForgetUnused(st.PeerSecretUsers)
}
