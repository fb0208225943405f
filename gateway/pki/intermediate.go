package pki

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
)

// LacksIntermediate reports whether there is evidence that an intermediate CA has signed the leaf, and is not in the chain. caPEM is the
// Secret's ca.crt, if it has one. A leaf that stands alone is no evidence, because a private root may have signed it directly.
func (p Pair) LacksIntermediate(caPEM []byte) bool {
	issuerIn := func(list [][]byte) *x509.Certificate {
		for _, der := range list {
			if c, err := x509.ParseCertificate(der); err == nil && bytes.Equal(c.RawSubject, p.Leaf.RawIssuer) {
				return c
			}
		}
		return nil
	}
	if IsSelfSigned(p.Leaf) || issuerIn(p.Chain[1:]) != nil {
		return false
	}
	var authorities [][]byte
	for block, rest := pem.Decode(caPEM); block != nil; block, rest = pem.Decode(rest) {
		authorities = append(authorities, block.Bytes)
	}
	if issuer := issuerIn(authorities); issuer != nil {
		return !IsSelfSigned(issuer)
	}
	// The roots of public CAs must not sign leaves, and their leaves name a policy of the CA/Browser Forum.
	isPublic := slices.ContainsFunc(p.Leaf.Policies, func(policy x509.OID) bool { return strings.HasPrefix(policy.String(), "2.23.140.1.") })
	// ca.crt alone could be the CA of client certificates.
	hasOtherRoot := len(authorities) > 0 && len(p.Leaf.IssuingCertificateURL) > 0
	return isPublic || hasOtherRoot || strings.Contains(strings.ToLower(p.Leaf.Issuer.CommonName), "intermediate")
}

// IsSelfSigned compares only the names of the subject and the issuer.
func IsSelfSigned(c *x509.Certificate) bool { return bytes.Equal(c.RawIssuer, c.RawSubject) }
