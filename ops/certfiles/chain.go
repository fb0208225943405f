package certfiles

import (
	"crypto/x509"
	"slices"

	"headgate/gateway/pki"
)

// caBundle is a PEM file with only CA certificates. Commercial CAs deliver their intermediates in such a file, for example ca_bundle.crt.
type caBundle struct {
	source       string
	certificates []*x509.Certificate
	// explicitlyNamed is true if the user named the file on the command line, rather than a folder that contains it.
	explicitlyNamed bool
}

// issuerOf returns the certificate that signed c, or nil. Among several, it picks the one that expires last.
func issuerOf(c *x509.Certificate, candidates []*x509.Certificate) *x509.Certificate {
	var issuer *x509.Certificate
	for _, candidate := range candidates {
		expiresLater := issuer == nil || candidate.NotAfter.After(issuer.NotAfter)
		if !candidate.Equal(c) && expiresLater && c.CheckSignatureFrom(candidate) == nil {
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

// completeChain returns the chain to import for one PEM file. file.Chain has the file's certificates in PEM, file.certificates has the same
// certificates in parsed form, and file.leaf is the host's own certificate among them.
func (s *search) completeChain(file Found) []byte {
	// If the file itself has the leaf's issuer, it only may need to be put in order.
	if issuerOf(file.leaf, file.certificates) != nil {
		if file.certificates[0] == file.leaf {
			return file.Chain
		}
		return chainFrom(file.leaf, file.certificates)
	}
	// Otherwise, look for the issuer in the CA bundles among the user's other files.
	var intermediates []*x509.Certificate
	for _, b := range s.bundles {
		intermediates = append(intermediates, b.certificates...)
	}
	if issuerOf(file.leaf, intermediates) == nil {
		return file.Chain // The daemon decides later whether the incomplete chain is acceptable.
	}
	return chainFrom(file.leaf, intermediates)
}

// reportUselessBundles reports an error for each explicitly named CA bundle, if no PEM file had a host certificate (s.chains is empty).
func (s *search) reportUselessBundles() {
	for _, b := range s.bundles {
		if b.explicitlyNamed && len(s.chains) == 0 {
			s.fail(b.source, errOnlyCACertificates)
		}
	}
}
