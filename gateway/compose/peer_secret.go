package compose

import (
	"bytes"
	"errors"
	"maps"

	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

var errNoSecret = errors.New("there is no such Secret")

// readPeerSecret gives the newest good version of a Secret of proxy-ssl-secret, or nil, and what is wrong with the present one.
func (b *Builder) readPeerSecret(key snapshot.Key) (*KeptSecret, error) {
	src, last := b.inputs.secrets[key], b.memory.peers[key]
	if src == nil {
		delete(b.peerSecrets, key)
		return last, errNoSecret
	}
	parsed := b.peerSecrets.of(src, parsePeerSecret)
	if parsed.err != nil || last != nil && last.same(parsed.value) {
		return last, parsed.err
	}
	next := *parsed.value
	if len(next.CA) == 0 {
		next.Verified = last.withCA()
	}
	b.memory.peers[key] = &next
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
		out.Certificate, out.PrivateKey = pki.CertificatesPEM(pair.Chain), pki.KeyPEM(pair.Key)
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
	return sameOr(k, secret)
}

func (k *KeptSecret) same(o *KeptSecret) bool {
	return bytes.Equal(k.Certificate, o.Certificate) && bytes.Equal(k.CA, o.CA) && bytes.Equal(k.PrivateKey, o.PrivateKey)
}

// withCA gives the newest version that has authorities, or nil.
func (k *KeptSecret) withCA() *KeptSecret {
	if k == nil || len(k.CA) > 0 {
		return k
	}
	return k.Verified
}

// forgetPeers drops the last good versions of Secrets that no host names any more.
func (b *Builder) forgetPeers() {
	maps.DeleteFunc(b.memory.peers, func(key snapshot.Key, _ *KeptSecret) bool { return b.peerSecretUsers[key] == 0 })
	b.peerSecrets.forgetUnused(b.peerSecretUsers)
}
