package certfiles

import (
	"crypto/x509"
	"slices"

	"headgate/gateway/pki"
)

// bundle is a file that has only certificates of CAs. Commercial CAs deliver the intermediates in such a file, as ca_bundle.crt.
type bundle struct {
	source       string
	certificates []*x509.Certificate
	// named is set if the user has named the file, and so expects it to be of use.
	named bool
}

// issuerOf returns the certificate that has signed c, or nil. If there are several, it takes the one that lasts longest.
func issuerOf(c *x509.Certificate, candidates []*x509.Certificate) *x509.Certificate {
	var issuer *x509.Certificate
	for _, candidate := range candidates {
		if !candidate.Equal(c) && (issuer == nil || candidate.NotAfter.After(issuer.NotAfter)) && c.CheckSignatureFrom(candidate) == nil {
			issuer = candidate
		}
	}
	return issuer
}

// chainFrom returns the leaf followed by its issuer, the issuer of that one, and so on, in PEM.
func chainFrom(leaf *x509.Certificate, candidates []*x509.Certificate) []byte {
	var chain [][]byte
	candidates = slices.Clone(candidates)
	for c := leaf; c != nil; c = issuerOf(c, candidates) {
		chain = append(chain, c.Raw)
		candidates = slices.DeleteFunc(candidates, c.Equal) // CAs can sign each other, which would make a loop
	}
	return pki.CertificatesPEM(chain)
}

// completeChain returns the chain to import. A file that starts with the leaf and has its issuer is taken as it is. Otherwise the chain
// is put in order, with the intermediates from the file itself or from a bundle.
func (s *search) completeChain(chain Found) []byte {
	if issuerOf(chain.leaf, chain.certificates) != nil {
		if chain.certificates[0] == chain.leaf {
			return chain.Chain
		}
		return chainFrom(chain.leaf, chain.certificates)
	}
	var intermediates []*x509.Certificate
	for _, b := range s.bundles {
		intermediates = append(intermediates, b.certificates...)
	}
	if issuerOf(chain.leaf, intermediates) == nil {
		return chain.Chain // the daemon decides whether it will do
	}
	return chainFrom(chain.leaf, intermediates)
}

// reportUselessBundles tells the user about a bundle that was named without any certificate that it could belong to.
func (s *search) reportUselessBundles() {
	for _, b := range s.bundles {
		if b.named && len(s.chains) == 0 {
			s.fail(b.source, errOnlyAuthorities)
		}
	}
}
