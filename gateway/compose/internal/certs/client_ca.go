package certs

import (
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// Authority holds the CAs and revocation lists that verify client certificates. Unlike a server certificate, it never falls back to
// the last good version of its Secret, because that could admit a client that has since been revoked.
type Authority struct {
	Secret       *snapshot.Secret
	CA, CRL      string // normalized PEM
	Hash         string // a hash of CA and CRL
	Dependencies []model.TLSDependency
}

// ParseAuthority reads ca.crt and ca.crl of a Secret.
func ParseAuthority(s *snapshot.Secret) (*Authority, error) {
	ca, err := pki.ParseCABundle(s.Data["ca.crt"])
	if err != nil {
		return nil, err
	}
	crl, err := pki.ParseRevocationLists(s.Data["ca.crl"])
	dependencies := []model.TLSDependency{dependencyIn(s.Key, model.ClientCA, pki.LastCA(ca))}
	for _, list := range pki.RevocationLists(crl, ca) {
		dependencies = append(dependencies, dependencyIn(s.Key, model.RevocationList, list))
	}
	return &Authority{Secret: s, CA: string(ca), CRL: crl, Hash: core.HashOfTexts(string(ca), crl), Dependencies: dependencies}, err
}

func dependencyIn(secret snapshot.Key, kind model.TLSDependencyKind, validity pki.Validity) model.TLSDependency {
	return model.TLSDependency{Kind: kind, Object: "Secret " + secret.String(), Validity: validity}
}
