package remotemetrics

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"headgate/config"
	"headgate/internal/textfile"
)

// CheckFiles returns an error if the certificate, key or client CA file of the remote metrics listener cannot be used.
func CheckFiles(r config.RemoteMetrics) (err error) {
	if r.CertificateFile != "" {
		_, err = loadKeyPair(r)
	}
	if err == nil && r.ClientCAFile != "" {
		_, err = loadClientCAs(r.ClientCAFile)
	}
	return err
}

func readPEM(setting, file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read metrics.remote.%s: %w", setting, err)
	}
	if text, err = textfile.PEM(text); err != nil {
		return nil, fmt.Errorf("metrics.remote.%s: %s: %w", setting, file, err)
	}
	return text, nil
}

func loadKeyPair(r config.RemoteMetrics) (*tls.Certificate, error) {
	chain, err := readPEM("certificateFile", r.CertificateFile)
	if err != nil {
		return nil, err
	}
	key, err := readPEM("keyFile", r.KeyFile)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, fmt.Errorf("read %s and %s for metrics.remote: %w", r.CertificateFile, r.KeyFile, err)
	}
	return &pair, nil
}

func loadClientCAs(file string) (*x509.CertPool, error) {
	text, err := readPEM("clientCAFile", file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("metrics.remote.clientCAFile: %s has no certificate: put the CA certificates into it, in PEM format", file)
	}
	return pool, nil
}
