// Package pki reads certificates, private keys, authorities and revocation lists from the keys of Secrets and ConfigMaps, and writes
// them in PEM. What it returns is encoded again, so no other text reaches OpenSSL. An error names the key and what to write, and never
// holds any of its bytes.
package pki

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"

	"headgate/internal/textfile"
)

const certificateLabel = "CERTIFICATE"

// CertificatesPEM encodes certificates that are in DER.
func CertificatesPEM(certificates [][]byte) []byte {
	var text []byte
	for _, der := range certificates {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: certificateLabel, Bytes: der})...)
	}
	return text
}

// KeyPEM encodes a private key that is in PKCS #8.
func KeyPEM(key []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
}

// pemBlocks gives an error that follows the name of a key of a Secret.
func pemBlocks(data []byte) ([]*pem.Block, error) {
	blocks, err := textfile.Blocks(data)
	if err != nil {
		return nil, fmt.Errorf("is not PEM: %w", err)
	}
	return blocks, nil
}

// listRules say which lists of certificates are valid.
type listRules struct {
	// most bounds the number of certificates; 0 sets no bound.
	most int
	// anyLabel accepts a certificate whatever its PEM block is called.
	anyLabel bool
	// ifEmpty and ifLong say what to write.
	ifEmpty, ifLong string
}

// parse returns at least one certificate, or an error that follows the name of a key.
func (r listRules) parse(data []byte) ([]*x509.Certificate, error) {
	blocks, err := pemBlocks(data)
	if err != nil {
		return nil, err
	}
	var list []*x509.Certificate
	for _, block := range blocks {
		c, err := x509.ParseCertificate(block.Bytes)
		switch {
		case block.Type != certificateLabel && (!r.anyLabel || err != nil):
			return nil, fmt.Errorf("holds a PEM block %s; write only certificates there", textfile.Label(block))
		case r.most > 0 && len(list) == r.most:
			return nil, fmt.Errorf("holds more than %d certificates; write %s", r.most, r.ifLong)
		case err != nil: // it may quote what was taken for a certificate
			return nil, fmt.Errorf("holds a certificate that cannot be read (number %d); check it with openssl x509", len(list)+1)
		}
		list = append(list, c)
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("holds no PEM block CERTIFICATE; write %s", r.ifEmpty)
	}
	return list, nil
}

func rawOf(list []*x509.Certificate) (raw [][]byte) {
	for _, c := range list {
		raw = append(raw, c.Raw)
	}
	return raw
}
