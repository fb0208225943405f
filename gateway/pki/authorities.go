package pki

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
)

// maxAuthorities limits the certificates in ca.crt. For comparison, an operating system's CA bundle has about 150.
const maxAuthorities = 300

// ParseCABundle validates the CA certificates in the ca.crt entry of a Secret or ConfigMap, and returns them re-encoded as PEM.
// It accepts weak keys and signatures, which would be rejected in a server's certificate chain.
func ParseCABundle(data []byte) ([]byte, error) {
	return parseCABundle(data, certListRules{
		maxCount: maxAuthorities, adviceIfTooLong: "only those that the pod's certificates come from",
	})
}

// ParseLenientCABundle is like ParseCABundle, but accepts any number of certificates, and other PEM labels such as "TRUSTED
// CERTIFICATE". The caller must limit the size of data.
func ParseLenientCABundle(data []byte) ([]byte, error) {
	return parseCABundle(data, certListRules{anyLabel: true})
}

func parseCABundle(data []byte, rules certListRules) ([]byte, error) {
	rules.adviceIfEmpty = "the authorities in PEM"
	list, err := rules.parse(data)
	if err != nil {
		return nil, fmt.Errorf("ca.crt %w", err)
	}
	return CertificatesPEM(certificatesDER(list)), nil
}

// ParseRevocationLists validates ca.crl, which holds either CRLs in PEM or a single CRL in DER. It returns them re-encoded as PEM.
func ParseRevocationLists(data []byte) (string, error) {
	const derSequenceTag = 0x30 // the ASN.1 SEQUENCE tag, with which a CRL in DER begins
	blocks, err := pemBlocks(data)
	// Data that is not PEM is accepted if it looks like DER. pemBlocks never fails on empty data, so data[0] exists here.
	if err != nil && data[0] != derSequenceTag {
		return "", fmt.Errorf("ca.crl %w", err)
	}
	if len(blocks) == 0 && len(data) > 0 {
		blocks = []*pem.Block{{Bytes: data}}
	}
	var out []byte
	for i, block := range blocks {
		//nolint:staticcheck // ParseRevocationList refuses version 1, which "openssl ca -gencrl" writes without a crlnumber
		if _, err := x509.ParseDERCRL(block.Bytes); err != nil {
			return "", fmt.Errorf("list %d in ca.crl cannot be read; write revocation lists in PEM", i+1)
		}
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: block.Bytes})...)
	}
	return string(out), nil
}
