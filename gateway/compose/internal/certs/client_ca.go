package certs

import (
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// Authority is what one version of a Secret holds to verify clients. There is no last good version: it could admit a client
// that has been revoked since.
type Authority struct {
	Secret  *snapshot.Secret
	CA, CRL string // PEM, written again
	Hash    string // of both
}

// ParseAuthority reads ca.crt and ca.crl of a Secret.
func ParseAuthority(s *snapshot.Secret) (*Authority, error) {
	ca, err := pki.Authorities(s.Data["ca.crt"])
	if err != nil {
		return nil, err
	}
	crl, err := pki.RevocationLists(s.Data["ca.crl"])
	return &Authority{Secret: s, CA: string(ca), CRL: crl, Hash: core.HashOfTexts(string(ca), crl)}, err
}
