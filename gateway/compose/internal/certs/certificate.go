package certs

import (
	"errors"
	"fmt"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Certificate is a parsed TLS Secret. It keeps only a few fields of the x509 leaf, which saves 8 MB with 5,000 certificates.
type Certificate struct {
	Model *model.Certificate // the chain and the key, as they are sent to the proxy
	Names []string           // the DNS names of the certificate, or its common name if it has none
	// IPOnly is set if all alternative names are IP addresses. Names then holds the common name, which must not match any host.
	IPOnly bool
	// Algorithm is the type of its key: "RSA", "ECDSA" or "Ed25519".
	Algorithm string
	// staging is set if it comes from the staging environment of a CA.
	staging bool
	// missingIssuer is the name of the intermediate CA that the chain lacks, or "".
	missingIssuer string
}

// Parse parses a TLS Secret. An error says which entry is wrong and how to fix it, and never quotes the Secret's contents.
func Parse(s *snapshot.Secret) (*Certificate, error) {
	if !core.ReadsSecretType(s.Type) {
		return nil, fmt.Errorf("the Secret has type %q; write type %s", s.Type, core.TLSSecretType)
	}
	pair, err := pki.ParsePair(s.Data)
	if err != nil {
		return nil, err
	}
	leaf := pair.Leaf
	out := &Certificate{Names: leaf.DNSNames, Algorithm: leaf.PublicKeyAlgorithm.String(), Model: &model.Certificate{
		ID: ID(s.Key), Chain: pair.Chain, Key: pair.Key, NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter, Intermediates: pair.Intermediates,
	}}
	// headgate's ACME client stores its certificates under the pseudo-namespace IssuedNamespace, and marks those from a staging CA. Other
	// staging certificates are recognized from the certificate itself.
	_, marked := s.Data[claim.StagingMark]
	markedByHeadgate := marked && s.Namespace == claim.IssuedNamespace
	out.staging = markedByHeadgate || pki.FromStaging(leaf)
	if pair.LacksIntermediate(s.Data["ca.crt"]) {
		out.missingIssuer = leaf.Issuer.String()
	}
	if len(out.Names) == 0 {
		out.Names = []string{leaf.Subject.CommonName}
		out.IPOnly = len(leaf.IPAddresses) > 0
	}
	return out, nil
}

// ID returns the name that the certificate of a Secret has in the model.
func ID(key snapshot.Key) model.CertificateID { return model.CertificateID(key.String()) }

// Covers reports whether the certificate is valid for a hostname. As in ingress-nginx, the common name counts only if there are no
// subject alternative names.
func (c *Certificate) Covers(name model.HostName) bool {
	if name == model.AnyHost || c.IPOnly {
		return false
	}
	for _, n := range c.Names {
		san, err := model.ParseHostName(n)
		if err != nil || san == model.AnyHost {
			continue
		}
		// A wildcard host needs exactly the same wildcard in the certificate. Other hosts can also be covered by a wildcard.
		if san == name {
			return true
		}
		if !name.Wildcard() && san.Covers(string(name)) {
			return true
		}
	}
	return false
}

func (c *Certificate) FormatNames() string {
	const maxNames = 5
	text := strings.Join(c.Names[:min(maxNames, len(c.Names))], ", ")
	if len(c.Names) > maxNames {
		text += ", …"
	}
	return problem.Quote(text)
}

// RefIfMissing tells a missing Secret from a broken one, so that a problem can say which object it waits for. It returns a reference to a
// missing Secret, and the zero value for a broken one. A Secret without tls.crt counts as missing, because cert-manager may fill it soon.
//
// Call it only for a Secret that gave no certificate. parseErr is the error of Parse, or nil if there was no Secret to parse.
func RefIfMissing(key snapshot.Key, parseErr error) problem.Ref {
	if parseErr == nil || errors.Is(parseErr, pki.ErrNoCertificate) {
		return problem.Ref{Kind: "Secret", Key: key}
	}
	return problem.Ref{}
}

// KeyOf is the inverse of ID.
func KeyOf(id model.CertificateID) snapshot.Key {
	namespace, name, found := strings.Cut(string(id), "/")
	if !found {
		// Secrets from an API server always have a namespace, but tolerate an ID without one.
		namespace = ""
		name = string(id)
	}
	return snapshot.Key{Namespace: namespace, Name: name}
}

// maxNamesBytes limits the total size of a certificate's names, so that a listener fits into one record of the proxy's state.
const maxNamesBytes = 8 << 10

// Named returns the data that the proxy needs to choose between several certificates: the hostnames and the key type.
func (c *Certificate) Named() model.NamedCertificate {
	named := model.NamedCertificate{ID: c.Model.ID, Key: c.Algorithm}
	size := 0
	for _, text := range c.Names {
		size += len(text) + len(`"",`) // the size as an element of a JSON array
		name, err := model.ParseHostName(text)
		if err == nil && name != model.AnyHost && size <= maxNamesBytes {
			named.Names = append(named.Names, name)
		}
	}
	return named
}
