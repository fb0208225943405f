package pki

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
)

// maxAuthorities bounds ca.crt: a bundle of a whole operating system holds about 150.
const maxAuthorities = 300

// Authorities reads ca.crt, and returns PEM. Unlike in a chain, the strength of the certificates is not checked.
func Authorities(data []byte) ([]byte, error) {
	return authorities(data, listRules{most: maxAuthorities, ifLong: "only those that the backend's certificates come from"})
}

// LenientAuthorities is Authorities for any number of certificates, under any label. The caller bounds the size.
func LenientAuthorities(data []byte) ([]byte, error) {
	return authorities(data, listRules{anyLabel: true})
}

func authorities(data []byte, rules listRules) ([]byte, error) {
	rules.ifEmpty = "the authorities in PEM"
	list, err := rules.parse(data)
	if err != nil {
		return nil, fmt.Errorf("ca.crt %w", err)
	}
	return CertificatesPEM(rawOf(list)), nil
}

// RevocationLists reads ca.crl, which has lists in PEM or a single one in DER, and returns PEM.
func RevocationLists(data []byte) (string, error) {
	const sequence = 0x30 // the first byte of DER
	blocks, err := pemBlocks(data)
	if err != nil && data[0] != sequence {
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
