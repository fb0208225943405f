package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"headgate/internal/textfile"
)

// Limits for the contents of a TLS Secret. The longest real-world chains have four certificates of 2 KiB each.
const (
	maxChainBytes  = 128 << 10
	maxKeyBytes    = 12 << 10 // in DER; enough for an RSA key of 16384 bits, OpenSSL's maximum
	maxChainLength = 16
	minRSABits     = 2048 // the minimum at OpenSSL's usual security level 2
)

// ErrNoCertificate is wrapped by the error of ParsePair if tls.crt is missing or empty.
var ErrNoCertificate = errors.New("is missing")

var errUnsupportedKeyType = errors.New("holds a kind of key that cannot be served; write an RSA, ECDSA or Ed25519 key")

// Pair is a certificate chain with the private key of its leaf certificate.
type Pair struct {
	Leaf  *x509.Certificate
	Chain [][]byte // DER
	Key   []byte   // PKCS #8
	// Intermediates is nil unless one of them expires before the leaf.
	Intermediates []Intermediate
}

// ParsePair parses the entries tls.crt and tls.key of a Secret. It rejects certificates and keys that OpenSSL could not load.
// As with kubectl, one combined file may serve as both entries.
func ParsePair(data map[string][]byte) (Pair, error) {
	return ParseLabelledPair(data["tls.crt"], data["tls.key"], Labels{Chain: "tls.crt", Key: "tls.key"})
}

// Labels holds the names that error messages use for the chain and the key, such as their file names.
type Labels struct{ Chain, Key string }

// ParseLabelledPair is like ParsePair, for PEM data that does not come from a Secret.
func ParseLabelledPair(chainPEM, keyPEM []byte, labels Labels) (Pair, error) {
	chain, err := parseChain(chainPEM)
	if err != nil {
		return Pair{}, fmt.Errorf("%s %w", labels.Chain, err)
	}
	key, err := ParsePrivateKey(keyPEM)
	if err != nil {
		return Pair{}, fmt.Errorf("%s %w", labels.Key, err)
	}
	if err := checkKeyMatchesLeaf(chain, key, labels); err != nil {
		return Pair{}, err
	}
	return newPair(chain, certificatesDER(chain), key)
}

// ParseLenientPair reads tls.crt and tls.key as crypto/tls does. Unlike ParsePair, it accepts weak certificates.
func ParseLenientPair(data map[string][]byte) (Pair, error) {
	chain, chainErr := textfile.PEM(data["tls.crt"])
	key, keyErr := textfile.PEM(data["tls.key"])
	pair, err := tls.X509KeyPair(chain, key)
	if chainErr != nil || keyErr != nil || err != nil { // Do not return err, because it may quote the private key.
		return Pair{}, errors.New("write a certificate into tls.crt and its key into tls.key, both in PEM")
	}
	readable := []*x509.Certificate{pair.Leaf}
	for _, der := range pair.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			readable = append(readable, c)
		}
	}
	return newPair(readable, pair.Certificate, pair.PrivateKey)
}

func newPair(parsed []*x509.Certificate, chain [][]byte, key crypto.PrivateKey) (Pair, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Pair{}, fmt.Errorf("tls.key %w", errUnsupportedKeyType)
	}
	return Pair{Leaf: parsed[0], Chain: chain, Key: der, Intermediates: intermediatesOf(parsed)}, nil
}

func parseChain(data []byte) ([]*x509.Certificate, error) {
	const expectedContent = "the certificate chain in PEM, the leaf first"
	switch {
	case len(data) == 0:
		return nil, fmt.Errorf("%w; write %s", ErrNoCertificate, expectedContent)
	case len(data) > maxChainBytes:
		return nil, fmt.Errorf("has %d bytes; write at most %d", len(data), maxChainBytes)
	}
	rules := certListRules{
		maxCount: maxChainLength, skipOthers: true,
		adviceIfEmpty: expectedContent, adviceIfTooLong: "the leaf and its intermediates only",
	}
	chain, err := rules.parse(data)
	if err != nil {
		return nil, err
	}
	for i, c := range chain {
		if err := checkStrength(c); err != nil {
			return nil, fmt.Errorf("holds a certificate (number %d) that OpenSSL refuses: %w", i+1, err)
		}
	}
	return chain, nil
}

// checkStrength rejects certificates that are too weak for OpenSSL's security level 2 (see SSL_CTX_set_security_level).
// If such a certificate reached nginx, the handshake would fail instead of falling back to the default certificate.
func checkStrength(c *x509.Certificate) error {
	if key, ok := c.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() < minRSABits {
		return fmt.Errorf("its RSA key has %d bits; use at least %d", key.N.BitLen(), minRSABits)
	}
	if bytes.Equal(c.RawSubject, c.RawIssuer) {
		return nil // The signature of a self-signed root is never verified.
	}
	//nolint:exhaustive // Only weak algorithms are listed. All others are accepted.
	switch c.SignatureAlgorithm {
	case x509.MD2WithRSA, x509.MD5WithRSA, x509.SHA1WithRSA, x509.DSAWithSHA1, x509.ECDSAWithSHA1:
		return fmt.Errorf("it is signed with %s; use SHA-256 or better", c.SignatureAlgorithm)
	}
	return nil
}

// FromStaging reports whether a certificate was issued by the staging environment of Let's Encrypt.
func FromStaging(c *x509.Certificate) bool {
	return strings.HasPrefix(c.Issuer.CommonName, "(STAGING)")
}

// ParsePrivateKey parses the first private key in PEM data. The caller must put the name of the input in front of an error message,
// as in "tls.key is missing".
func ParsePrivateKey(data []byte) (crypto.Signer, error) {
	switch {
	case len(data) == 0:
		return nil, errors.New("is missing; write the private key in PEM")
	case len(data) > maxChainBytes: // The data may hold the chain too.
		return nil, fmt.Errorf("has %d bytes; write at most %d", len(data), maxChainBytes)
	}
	blocks, err := pemBlocks(data)
	if err != nil {
		return nil, err
	}
	for _, block := range blocks {
		isEncryptedPKCS8 := block.Type == "ENCRYPTED PRIVATE KEY"
		isEncryptedLegacyPEM := strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED")
		if isEncryptedPKCS8 || isEncryptedLegacyPEM {
			return nil, errors.New("is encrypted; write it without a pass phrase")
		}
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			return parseKeyBlock(block)
		}
	}
	return nil, errors.New("holds no PEM block of a private key; write the private key in PEM")
}

func parseKeyBlock(block *pem.Block) (crypto.Signer, error) {
	if len(block.Bytes) > maxKeyBytes {
		return nil, errors.New("holds a key that is too long; write one of at most 16384 bits")
	}
	var key any
	var err error
	switch block.Type {
	case "RSA PRIVATE KEY":
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	case "EC PRIVATE KEY":
		key, err = x509.ParseECPrivateKey(block.Bytes)
	default:
		key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
	}
	if err != nil {
		// Do not include err, because it may quote the private key.
		return nil, fmt.Errorf("holds a PEM block %s that cannot be read; write the key as openssl wrote it", textfile.Label(block))
	}
	switch key := key.(type) {
	case *rsa.PrivateKey:
		return key, nil
	case *ecdsa.PrivateKey:
		return key, nil
	case ed25519.PrivateKey:
		return key, nil
	}
	return nil, errUnsupportedKeyType
}

func checkKeyMatchesLeaf(chain []*x509.Certificate, key crypto.Signer, labels Labels) error {
	// crypto.PublicKey declares no methods, but the RSA, ECDSA and Ed25519 keys all have Equal.
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	if !ok {
		return fmt.Errorf("%s %w", labels.Key, errUnsupportedKeyType)
	}
	leaf, intermediates := chain[0], chain[1:]
	if public.Equal(leaf.PublicKey) {
		return nil
	}
	for _, c := range intermediates {
		if public.Equal(c.PublicKey) {
			return fmt.Errorf("%s holds the certificate of %s, but not at its beginning; write the leaf first, then its intermediates",
				labels.Chain, labels.Key)
		}
	}
	return fmt.Errorf("%s does not belong to the certificate in %s; write the key that the certificate was made for", labels.Key, labels.Chain)
}

// ClientUsageWarning says why a server would refuse the leaf as a client certificate, or returns "". A certificate without extended key
// usages is good for all of them.
func (p Pair) ClientUsageWarning() string {
	// anyExtendedKeyUsage does not count. Go accepts it, but OpenSSL, and with it nginx, reports an "unsuitable certificate purpose".
	usages := p.Leaf.ExtKeyUsage
	if len(usages) == 0 || slices.Contains(usages, x509.ExtKeyUsageClientAuth) {
		return ""
	}
	return "its certificate lacks the extended key usage clientAuth, so a backend that verifies clients refuses it; " +
		"get one from a private CA, because public CAs no longer issue that usage"
}
