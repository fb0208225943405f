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

// A search looks for certificates to import in the files that the user names. A certificate, its key and its intermediates may be in
// different files. So readPEM first collects them in s.chains, s.keys and s.bundles. pairChainsWithKeys then combines them, and puts
// the complete results into s.complete and the errors into s.failed.

// keyFile is a private key from a PEM file.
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

// readPEM collects the certificate chain and the private keys of a PEM file. For a file with only CA certificates, it records them as
// possible intermediates and returns errOnlyCACertificates.
func (s *search) readPEM(source string, text []byte) error {
	blocks, err := textfile.Blocks(text)
	if err != nil {
		return err
	}
	file := Found{Source: source} // collects the file's certificates, in PEM (Chain) and parsed (certificates)
	hasKey := false
	for _, block := range blocks {
		encoded := pem.EncodeToMemory(block)
		switch {
		case block.Type == "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil { // Do not pass the error on, because it may quote the file.
				return errors.New("it holds a certificate that cannot be read; check it with openssl x509")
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
	case hasKey: // The file has a key, but no host certificate. The key is already in s.keys.
	case file.Chain != nil: // The file has only CA certificates.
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

// pairChainsWithKeys matches each chain with its private key and its intermediates, and reports the chains without a key.
func (s *search) pairChainsWithKeys() {
	s.reportUselessBundles() // an error if the user has named a file of CA certificates, but no PEM file has a host certificate
	for _, result := range s.chains {
		if at := slices.IndexFunc(s.keys, func(k keyFile) bool { return k.belongsTo(result.leaf) }); at >= 0 {
			result.Key = s.keys[at].pem
			result.Chain = s.completeChain(result) // puts the certificates in order, and adds the intermediates from s.bundles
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

// missingKeyError returns the error for a chain without a key. If an unused key was probably meant for it, the error names that file.
func (s *search) missingKeyError(chain Found) error {
	for _, key := range s.keys {
		isUnused := !slices.ContainsFunc(s.chains, func(other Found) bool { return key.belongsTo(other.leaf) })
		probablyForChain := len(s.keys) == 1 || filepath.Dir(key.source) == filepath.Dir(chain.Source)
		if isUnused && probablyForChain {
			return fmt.Errorf("the key in %s does not belong to this certificate; name the key that it was made for", key.source)
		}
	}
	return errors.New("no private key was found for this certificate; also name the file with its key")
}
