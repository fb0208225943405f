// Package pki parses certificates, private keys, CA bundles and revocation lists from the entries of Secrets and ConfigMaps.
// It re-encodes everything that it returns, so that no unparsed input reaches OpenSSL.
//
// An error message names the entry and says how to fix it, but never quotes the entry's content. Internal functions return messages
// without a subject, such as "is not PEM", and their callers put the entry's name in front.
package pki

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"

	"headgate/internal/lazyregexp"
	"headgate/internal/textfile"
)

const certificateLabel = "CERTIFICATE"

// CertificatesPEM converts DER certificates to PEM.
func CertificatesPEM(certificates [][]byte) []byte {
	var text []byte
	for _, der := range certificates {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: certificateLabel, Bytes: der})...)
	}
	return text
}

// KeyPEM converts a PKCS #8 private key from DER to PEM.
func KeyPEM(key []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
}

// FirstCertificate returns the first certificate in PEM data, which may also hold its key. It returns nil if there is no valid one.
func FirstCertificate(data []byte) *x509.Certificate {
	list, err := certListRules{skipOthers: true}.parse(data)
	if err != nil {
		return nil
	}
	return list[0]
}

func pemBlocks(data []byte) ([]*pem.Block, error) {
	blocks, err := textfile.Blocks(data)
	if err != nil {
		return nil, fmt.Errorf("is not PEM: %w", err)
	}
	return blocks, nil
}

type certListRules struct {
	// 0 means no limit.
	maxCount int
	anyLabel bool
	// skipOthers ignores blocks with another label, such as a private key or DH parameters.
	skipOthers bool
	// adviceIfEmpty and adviceIfTooLong complete the advice "write …" in the error messages.
	adviceIfEmpty, adviceIfTooLong string
}

func (r certListRules) parse(data []byte) ([]*x509.Certificate, error) {
	blocks, err := pemBlocks(data)
	if err != nil {
		return nil, err
	}
	var list []*x509.Certificate
	for _, block := range blocks {
		if r.skipOthers && block.Type != certificateLabel {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		acceptedDespiteLabel := r.anyLabel && err == nil
		switch {
		case block.Type != certificateLabel && !acceptedDespiteLabel:
			return nil, fmt.Errorf("holds a PEM block %s; write only certificates there", textfile.Label(block))
		case r.maxCount > 0 && len(list) == r.maxCount:
			return nil, fmt.Errorf("holds more than %d certificates; write %s", r.maxCount, r.adviceIfTooLong)
		case err != nil:
			return nil, fmt.Errorf("holds a certificate that cannot be read (number %d): %s", len(list)+1, ExplainParseError(err))
		}
		list = append(list, c)
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("holds no PEM block CERTIFICATE; write %s", r.adviceIfEmpty)
	}
	return list, nil
}

// parseErrorCause matches the fixed words of an error of crypto/x509, up to the first text that may come from the input.
var parseErrorCause = lazyregexp.New(`^x509: ([A-Za-z][A-Za-z0-9 -]*?)( ?[^A-Za-z0-9 -]|$)`)

// ExplainParseError returns the cause and the fix for an error of x509.ParseCertificate. It does not quote the input, which may be a key.
func ExplainParseError(err error) string {
	cause := "malformed certificate"
	if match := parseErrorCause.FindStringSubmatch(err.Error()); match != nil {
		cause = match[1]
	}
	return cause + "; remove it, or replace it with a valid one"
}

func certificatesDER(list []*x509.Certificate) (raw [][]byte) {
	for _, c := range list {
		raw = append(raw, c.Raw)
	}
	return raw
}
