package relaytls

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"headgate/internal/certchain"
	"headgate/internal/hostca"
)

// Settings configures one TLS connection. If Peer is set, this process is the TLS client of a backend. Otherwise it is the TLS server.
type Settings struct {
	// Certificates are the server certificates. The first certificate that suits the ClientHello is presented.
	Certificates []Certificate `json:"certificates,omitempty"`
	OnlyTLS13    bool          `json:"onlyTLS13,omitempty"`
	Peer         *Peer         `json:"peer,omitempty"`
}

// Certificate is a chain and its PKCS #8 key, in DER.
type Certificate struct {
	Chain [][]byte `json:"chain"`
	Key   []byte   `json:"key"`
}

// Peer says how to verify a backend's certificate, and which client certificate to present to it. CA, Certificate and Key are PEM.
type Peer struct {
	// Name is sent as SNI, and the backend's certificate must be valid for it. If DNSNames or URIs are set, the certificate must match
	// one of those instead. A DNS name such as "*.example.com" matches subdomains of any depth.
	Name     string   `json:"name"`
	DNSNames []string `json:"dnsNames,omitempty"`
	URIs     []string `json:"uris,omitempty"`
	CA       []byte   `json:"ca,omitempty"`
	// SystemCA selects the host's trusted root certificates instead of CA.
	SystemCA    bool   `json:"systemCA,omitempty"`
	Certificate []byte `json:"certificate,omitempty"`
	Key         []byte `json:"key,omitempty"`
}

func (s *Settings) tlsConfig() (*tls.Config, error) {
	if s.Peer != nil {
		return s.Peer.tlsConfig()
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, CipherSuites: []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}}
	if s.OnlyTLS13 {
		c.MinVersion = tls.VersionTLS13
	}
	for _, cert := range s.Certificates {
		key, err := x509.ParsePKCS8PrivateKey(cert.Key)
		if err != nil || len(cert.Chain) == 0 {
			return nil, errors.New("a certificate or its key cannot be read")
		}
		leaf, err := x509.ParseCertificate(cert.Chain[0])
		if err != nil {
			return nil, err
		}
		c.Certificates = append(c.Certificates, tls.Certificate{Certificate: cert.Chain, PrivateKey: key, Leaf: leaf})
	}
	return c, nil
}

func (p *Peer) tlsConfig() (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: p.Name}
	if !p.SystemCA {
		c.RootCAs = x509.NewCertPool()
		c.RootCAs.AppendCertsFromPEM(p.CA) // an empty pool trusts nobody
	}
	if len(p.Certificate) > 0 {
		clientCert, err := tls.X509KeyPair(p.Certificate, p.Key)
		if err != nil {
			return nil, fmt.Errorf("read the client certificate: %w", err)
		}
		// Always present this certificate, even if its CA is not among those that the backend lists as acceptable.
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &clientCert, nil }
	}
	if len(p.DNSNames)+len(p.URIs) > 0 || p.SystemCA {
		// The built-in verification can only check the name that was sent as SNI, and only against CAs that never change.
		c.InsecureSkipVerify = true
		c.VerifyConnection = func(s tls.ConnectionState) error { return p.verify(s.PeerCertificates, c.RootCAs) }
	}
	return c, nil
}

// On the client side, crypto/tls guarantees that the chain is not empty.
func (p *Peer) verify(chain []*x509.Certificate, roots *x509.CertPool) error {
	if p.SystemCA {
		roots = hostca.Pool()
	}
	if err := certchain.Verify(chain, x509.VerifyOptions{Roots: roots}); err != nil {
		return err
	}
	leaf := chain[0]
	if len(p.DNSNames)+len(p.URIs) == 0 {
		return leaf.VerifyHostname(p.Name)
	}
	hasDNSName := slices.ContainsFunc(p.DNSNames, func(name string) bool { return matchesDNSName(leaf, name) })
	hasURI := slices.ContainsFunc(leaf.URIs, func(u *url.URL) bool { return slices.Contains(p.URIs, u.String()) })
	if hasDNSName || hasURI {
		return nil
	}
	return fmt.Errorf("the certificate has none of the subjectAltNames; it has the DNS names %v and the URIs %v", leaf.DNSNames, leaf.URIs)
}

func matchesDNSName(leaf *x509.Certificate, name string) bool {
	if suffix, wildcard := strings.CutPrefix(name, "*"); wildcard {
		return slices.ContainsFunc(leaf.DNSNames, func(certName string) bool { return strings.HasSuffix(strings.ToLower(certName), suffix) })
	}
	return leaf.VerifyHostname(name) == nil
}
