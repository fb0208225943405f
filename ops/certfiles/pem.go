package certfiles

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/pki"
	"headgate/internal/textfile"
)

type keyFile struct {
	source string
	pem    []byte
	public crypto.PublicKey
}

func (k keyFile) belongsTo(c *x509.Certificate) bool {
	// crypto.PublicKey declares no methods, but the RSA, ECDSA and Ed25519 keys all have Equal.
	public, ok := k.public.(interface{ Equal(crypto.PublicKey) bool })
	return ok && public.Equal(c.PublicKey)
}

var errOnlyCACertificates = errors.New("it holds only certificates of CAs; also name the file with the certificate of your host")

func (s *search) readPEM(source string, text []byte) error {
	blocks, err := textfile.Blocks(text)
	if err != nil {
		return err
	}
	file := Found{Source: source}
	hasKey := false
	for _, block := range blocks {
		encoded := pem.EncodeToMemory(block)
		switch {
		case block.Type == "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return errors.New("it holds a certificate that cannot be read: " + pki.ExplainParseError(err))
			}
			file.Chain = append(file.Chain, encoded...)
			file.certificates = append(file.certificates, c)
			isHostCertificate := !c.IsCA || len(c.DNSNames) > 0 // A self-signed host certificate may be marked as a CA.
			if file.leaf == nil && isHostCertificate {
				file.leaf = c
			}
		case strings.HasSuffix(block.Type, "PRIVATE KEY"):
			key, err := pki.ParsePrivateKey(encoded)
			if err != nil {
				return fmt.Errorf("the key %w", err)
			}
			s.keys = append(s.keys, keyFile{source: source, pem: encoded, public: key.Public()})
			hasKey = true
		}
	}
	switch {
	case file.leaf != nil:
		s.addChain(file)
	case hasKey:
	case file.Chain != nil:
		s.bundles = append(s.bundles, caBundle{source: source, certificates: file.certificates})
		return errOnlyCACertificates
	default:
		return errUnknownFormat
	}
	return nil
}

// addChain keeps only the longest chain for each leaf certificate. certbot, for example, writes the leaf to both cert.pem and
// fullchain.pem.
func (s *search) addChain(candidate Found) {
	at := slices.IndexFunc(s.chains, func(known Found) bool { return known.leaf.Equal(candidate.leaf) })
	switch {
	case at < 0:
		s.chains = append(s.chains, candidate)
	case len(candidate.Chain) > len(s.chains[at].Chain):
		s.chains[at] = candidate
	}
}

func (s *search) pairChainsWithKeys() {
	s.reportUselessBundles()
	for _, result := range s.chains {
		if at := slices.IndexFunc(s.keys, func(k keyFile) bool { return k.belongsTo(result.leaf) }); at >= 0 {
			result.Key = s.keys[at].pem
			result.Chain = s.completeChain(result)
			s.complete = append(s.complete, result)
		} else {
			s.fail(result.Source, s.missingKeyError(result))
		}
	}
	foundNothingElse := len(s.chains) == 0 && len(s.complete) == 0 && len(s.failed) == 0
	if len(s.keys) > 0 && foundNothingElse {
		s.fail(s.keys[0].source, errors.New("it holds a private key, but no certificate was found; also name the file with the certificate"))
	}
}

func (s *search) missingKeyError(chain Found) error {
	for _, key := range s.keys {
		isUnused := !slices.ContainsFunc(s.chains, func(other Found) bool { return key.belongsTo(other.leaf) })
		probablyForChain := len(s.keys) == 1 || filepath.Dir(key.source) == filepath.Dir(chain.Source)
		if isUnused && probablyForChain {
			return fmt.Errorf("the key in %s does not belong to this certificate; name the file with the certificate's own key", key.source)
		}
	}
	return errors.New("no private key was found for this certificate; also name the file with its key")
}
