package webhook

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"headgate/internal/lazyregexp"
)

const (
	caLifetimeYears = 20
	// servingLifetime is the lifetime of the TLS certificate that a host issues to itself. It is renewed after half of that time.
	servingLifetime = 30 * 24 * time.Hour
	// clockSkew is how far the clock of an API server may be behind.
	clockSkew = 24 * time.Hour
)

// Keys are the credentials of the admission webhook. All edge hosts share them. The webhook's registration, which tells the API server how
// to call the webhook, is derived from them.
//
// There are three generations of credentials. The hosts and the API server each present their Current generation, but accept all three. So
// a rotation needs no coordination. For example, a host that has already rotated presents a certificate from what the API server still
// knows as the Next CA, and is trusted.
type Keys struct {
	Address  string     `json:"Address"`
	Previous Generation `json:"Previous"`
	Current  Generation `json:"Current"`
	Next     Generation `json:"Next"`
}

// Generation is a CA and a secret URL path. The API server trusts a host whose certificate the CA has signed. A host trusts a caller that
// requests the secret path.
type Generation struct {
	Certificate []byte `json:"Certificate"` // DER
	Key         []byte `json:"Key"`         // DER
	Path        string `json:"Path"`
}

// String hides the key and the secret path from logs.
func (Generation) String() string { return "[redacted]" }

// GoString hides the key and the secret path from the format %#v.
func (Generation) GoString() string { return "[redacted]" }

var hostName = lazyregexp.New(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`)

// CheckAddress returns an error unless address is a host:port that the API server could call.
func CheckAddress(address string) error {
	host, port, err := net.SplitHostPort(address)
	number, portErr := strconv.ParseUint(port, 10, 16)
	validPort := portErr == nil && number != 0
	validHost := hostName.MatchString(host)
	if ip := net.ParseIP(host); ip != nil {
		validHost = !ip.IsUnspecified()
	}
	if err != nil || !validPort || !validHost {
		return fmt.Errorf("%q is not an address that the API server can call: write a VIP or its DNS name with the port, such as 192.0.2.10:9443",
			address)
	}
	return nil
}

// NewKeys generates three fresh generations for a new registration.
func NewKeys(address string, now time.Time) (*Keys, error) {
	k := &Keys{Address: address}
	for range k.generations() { // three rotations fill all three generations
		if err := k.Rotate(now); err != nil {
			return nil, err
		}
	}
	return k, nil
}

// ParseKeys decodes and validates the JSON in the webhook's Kubernetes Secret. Its errors never quote a key or a path.
func ParseKeys(text []byte) (*Keys, error) {
	k := &Keys{}
	if json.Unmarshal(text, k) != nil {
		return nil, errors.New("it is not the JSON that headgate webhook install writes")
	}
	minPathLength := len("/" + rand.Text()) // a path that is shorter than a generated one could be guessed
	for _, g := range k.generations() {
		if _, _, err := g.parseCA(); err != nil || len(g.Path) < minPathLength {
			return nil, errors.New("one of its CAs or paths is damaged")
		}
	}
	return k, CheckAddress(k.Address)
}

func (k *Keys) generations() []Generation { return []Generation{k.Previous, k.Current, k.Next} }

func (k *Keys) Rotate(now time.Time) error {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "headgate webhook CA " + rand.Text()[:8]}, NotBefore: now.Add(-clockSkew),
		NotAfter: now.AddDate(caLifetimeYears, 0, 0),
		IsCA:     true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return fmt.Errorf("make the key of a CA: %w", err)
	}
	g := Generation{Path: "/" + rand.Text()}
	if g.Certificate, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key); err != nil {
		return fmt.Errorf("make a CA: %w", err)
	}
	if g.Key, err = x509.MarshalECPrivateKey(key); err != nil {
		return fmt.Errorf("encode the key of a CA: %w", err)
	}
	k.Previous = k.Current
	k.Current = k.Next
	k.Next = g
	return nil
}

func (g Generation) parseCA() (*x509.Certificate, *ecdsa.PrivateKey, error) {
	certificate, err := x509.ParseCertificate(g.Certificate)
	key, keyErr := x509.ParseECPrivateKey(g.Key)
	return certificate, key, errors.Join(err, keyErr)
}

func (k *Keys) Expiry() time.Time {
	ca, _, _ := k.Current.parseCA() // cannot fail for keys from NewKeys or ParseKeys
	return ca.NotAfter
}

func (k *Keys) caBundle() []byte {
	var text []byte
	for _, g := range k.generations() {
		text = append(text, g.certificatePEM()...)
	}
	return text
}

func (g Generation) certificatePEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: g.Certificate})
}

func (k *Keys) isSecretPath(path string) bool {
	matches := 0
	for _, g := range k.generations() {
		matches += subtle.ConstantTimeCompare([]byte(path), []byte(g.Path))
	}
	return matches > 0
}

// The serving certificate's key never leaves the process.
func (k *Keys) issueServingCertificate(now time.Time) (*tls.Certificate, error) {
	ca, caKey, err := k.Current.parseCA()
	if err != nil {
		return nil, fmt.Errorf("read the CA: %w", err)
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "headgate webhook"}, NotBefore: now.Add(-clockSkew), NotAfter: now.Add(servingLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	host, _, _ := net.SplitHostPort(k.Address) // CheckAddress has passed
	if ip := net.ParseIP(host); ip != nil {
		template.IPAddresses = []net.IP{ip}
	} else {
		template.DNSNames = []string{host}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make a key: %w", err)
	}
	leaf, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
	if err != nil {
		return nil, fmt.Errorf("issue a certificate: %w", err)
	}
	return &tls.Certificate{Certificate: [][]byte{leaf}, PrivateKey: key}, nil
}

// Redact hides the secret paths in a text, such as an error message from the API server.
func (k *Keys) Redact(text string) string {
	for _, g := range k.generations() {
		text = strings.ReplaceAll(text, g.Path, "/[redacted]")
	}
	return text
}
