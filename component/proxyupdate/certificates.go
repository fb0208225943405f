package proxyupdate

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/internal/socket"
	"headgate/sync/nginx/statelog"
)

// baselineTimeout limits all handshakes with the running nginx together.
const baselineTimeout = 10 * time.Second

// handshake is a combination that works with the running nginx, and so must work with the new one.
type handshake struct {
	certificate *servedCertificate
	version     uint16
}

type servedCertificate struct {
	model.Certificate
	// kind has what a crypto policy judges: the type and size of the key and the signature algorithm, for the whole chain.
	kind string
	// serverName selects the certificate on the running nginx's socket for `headgate explain`.
	serverName string
}

func workingHandshakes(ctx context.Context, stateLog, explainSocket string) ([]handshake, error) {
	bodies, err := statelog.ReadObjects(stateLog, "cert/")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the served certificates: %w", err)
	}
	byKind := map[string][]*servedCertificate{}
	for _, id := range slices.Sorted(maps.Keys(bodies)) {
		if c := parseCertificate(id, bodies[id]); c != nil {
			byKind[c.kind] = append(byKind[c.kind], c)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, baselineTimeout)
	defer cancel()
	var working []handshake
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		const maxCandidates = 8 // If a version of TLS is disabled, all of some thousand certificates would fail.
		for _, version := range []uint16{tls.VersionTLS13, tls.VersionTLS12} {
			for _, c := range byKind[kind][:min(maxCandidates, len(byKind[kind]))] {
				if h := (handshake{c, version}); !h.failsAt(ctx, explainSocket) {
					working = append(working, h)
					break
				}
			}
		}
	}
	return working, nil
}

func parseCertificate(id string, body []byte) *servedCertificate {
	var stored struct {
		Chain string `json:"chain"`
		Key   string `json:"key"`
	}
	_ = json.Unmarshal(body, &stored) // A malformed body has no key.
	key, _ := pem.Decode([]byte(stored.Key))
	if key == nil {
		return nil
	}
	c := &servedCertificate{
		Certificate: model.Certificate{ID: model.CertificateID(id), Key: key.Bytes},
		serverName:  luastate.Hash(body) + ".certificate.invalid",
	}
	var kinds []string
	for block, rest := pem.Decode([]byte(stored.Chain)); block != nil; block, rest = pem.Decode(rest) {
		parsed, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil
		}
		if len(c.Chain) == 0 {
			c.NotAfter = parsed.NotAfter
		}
		c.Chain = append(c.Chain, block.Bytes)
		kinds = append(kinds, kindOf(parsed))
	}
	if time.Now().After(c.NotAfter) {
		return nil
	}
	c.kind = strings.Join(kinds, ", ")
	return c
}

func kindOf(c *x509.Certificate) string {
	key := c.PublicKeyAlgorithm.String()
	switch public := c.PublicKey.(type) {
	case *rsa.PublicKey:
		key += fmt.Sprint(" ", public.N.BitLen())
	case *ecdsa.PublicKey:
		key += " " + public.Params().Name
	}
	return key + " signed with " + c.SignatureAlgorithm.String()
}

// failsAt reports whether the running nginx is known not to serve the handshake. Silence proves nothing, because nginx may be stalled.
func (h handshake) failsAt(ctx context.Context, explainSocket string) bool {
	conn, err := socket.Dial(ctx, explainSocket)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) // The socket exists only if there is an HTTPS listener.
	}
	defer conn.Close()
	if _, err = io.WriteString(conn, "PROXY TCP4 127.0.0.1 127.0.0.1 1 1\r\n"); err == nil {
		err = tls.Client(conn, h.clientConfig(h.certificate.serverName)).HandshakeContext(ctx)
	}
	return err != nil && ctx.Err() == nil
}

// clientConfig pins the certificate. nginx falls back to its default certificate if it cannot parse one, which must count as a failure.
func (h handshake) clientConfig(serverName string) *tls.Config {
	return &tls.Config{
		ServerName: serverName, MinVersion: h.version, MaxVersion: h.version, InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			if !bytes.Equal(s.PeerCertificates[0].Raw, h.certificate.Chain[0]) {
				return errors.New("nginx does not present the expected certificate")
			}
			return nil
		},
	}
}
