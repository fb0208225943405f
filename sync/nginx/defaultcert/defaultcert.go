// Package defaultcert provides the self-signed certificate that the proxy serves for hostnames without a certificate of their own.
// The daemon generates it at its first start and stores it in the state directory, so that clients and monitoring see the same
// certificate after a restart. The package never replaces a valid certificate and key, and deletes no files.
package defaultcert

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"os"
	"path/filepath"
	"time"

	"headgate/internal/statefile"
)

// CommonName is the subject of the generated certificate. It distinguishes that certificate from an administrator's own.
const CommonName = "headgate default certificate"

const lifetimeYears = 10

// Files holds the paths of the certificate and its key, both in PEM format.
type Files struct {
	Certificate, Key string
	NotAfter         time.Time
	// Salt is a secret of this host that outlives the process. It is derived from the key, and does not reveal it.
	Salt string `json:"-"`
	// SetAsideErr is set if the existing files were unusable. It gives the reason, and the names under which they were kept.
	SetAsideErr error
}

// Ensure returns the certificate and key in stateDir. It generates them if they are missing, or if a generated certificate has expired.
//
// It also generates them if the files are damaged, mismatched or incomplete, because the proxy cannot start without a certificate. The
// old files may be the administrator's own, so they are kept with the suffix ".refused".
func Ensure(stateDir string, now time.Time) (Files, error) {
	files := Files{Certificate: filepath.Join(stateDir, "default.crt"), Key: filepath.Join(stateDir, "default.key")}
	pair, err := tls.LoadX509KeyPair(files.Certificate, files.Key)
	switch {
	case err != nil:
		cause := fmt.Errorf("read the default certificate: %w", err)
		for _, path := range []string{files.Certificate, files.Key} {
			if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
				continue
			}
			// Even on success, SetAside returns the error that it was given, extended by the file's new name. So passing in the result for
			// the first file yields one error that names both files.
			files.SetAsideErr = statefile.SetAside(path, cmp.Or(files.SetAsideErr, cause))
			if errors.Is(files.SetAsideErr, statefile.ErrStillThere) { // The file could not be renamed, and must not be overwritten.
				return Files{}, fmt.Errorf("%w: remove %s and %s to get a new pair", files.SetAsideErr, files.Certificate, files.Key)
			}
		}
		return generate(files, now)
	case now.After(pair.Leaf.NotAfter) && pair.Leaf.Subject.CommonName == CommonName:
		// An administrator's own certificate has another CommonName, and is kept even after it expires.
		return generate(files, now)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return Files{}, fmt.Errorf("encode the key of the default certificate: %w", err)
	}
	files.NotAfter, files.Salt = pair.Leaf.NotAfter, deriveSalt(keyDER)
	return files, nil
}

func deriveSalt(keyDER []byte) string {
	return fmt.Sprintf("%x", sha256.Sum256(append([]byte("headgate salt "), keyDER...)))
}

// generate writes the key first, so that a crash cannot leave a certificate without its key.
func generate(files Files, now time.Time) (Files, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Files{}, fmt.Errorf("make the key of the default certificate: %w", err)
	}
	serialLimit := new(big.Int).Lsh(big.NewInt(1), 127)
	serial, err := rand.Int(rand.Reader, serialLimit)
	if err != nil {
		return Files{}, fmt.Errorf("make the serial number of the default certificate: %w", err)
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: CommonName},
		// Backdate the certificate for clients whose clocks are slightly behind.
		NotBefore:   now.Add(-time.Hour),
		NotAfter:    now.AddDate(lifetimeYears, 0, 0),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		DNSNames:    []string{"headgate.invalid"},
		// Mark the certificate as "not a CA", so that it cannot sign other certificates.
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return Files{}, fmt.Errorf("make the default certificate: %w", err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Files{}, fmt.Errorf("encode the key of the default certificate: %w", err)
	}
	if err := writePEM(files.Key, "PRIVATE KEY", keyDER, 0o640); err != nil {
		return Files{}, err
	}
	if err := writePEM(files.Certificate, "CERTIFICATE", der, 0o644); err != nil {
		return Files{}, err
	}
	files.NotAfter, files.Salt = template.NotAfter, deriveSalt(keyDER)
	return files, nil
}

func writePEM(path, blockType string, der []byte, mode fs.FileMode) error {
	text := pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: der})
	if err := statefile.WriteExact(path, text, mode); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := os.Chmod(path, mode); err != nil {
		return fmt.Errorf("protect %s: %w", path, err)
	}
	return nil
}
