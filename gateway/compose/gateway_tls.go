package compose

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/pki"
)

// These keep a listener and its authorities within one pushed object each.
const (
	maxChoiceBytes    = 8 << 10 // of the names of one certificate
	maxAuthorityBytes = 256 << 10
)

// readCertificates closes a listener none of whose certificates can be used.
func (g *gatewayBuild) readCertificates(l *placedListener, f *claim.ListenerFaults) {
	for _, key := range l.Certificates {
		g.seenSecrets[key] = struct{}{}
		cert, err := g.readSecret(key)
		if cert == nil || err != nil {
			f.MissingSecret = missingCertificate(key, err)
		}
		switch {
		case cert == nil && err == nil:
			f.Certificate = fmt.Sprintf("there is no Secret %s; create it with type %s", key, tlsSecretType)
			continue
		case err != nil && cert != nil:
			f.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served", key, err)
			g.keepCertificate(key, cert)
		case err != nil:
			f.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served, if there is one", key, err)
		}
		named := model.NamedCertificate{ID: certificateID(key)}
		if cert != nil {
			l.certificates = append(l.certificates, cert.model)
			if len(l.Certificates) > 1 {
				named = cert.named()
			}
		}
		// If a Secret broke while the daemon was down, only the proxy and the stream process have its last good certificate.
		l.served.Certificates = append(l.served.Certificates, named)
	}
	if len(l.certificates) == 0 && !l.OrdersForRoutes && (l.Protocol == claim.ListenHTTPS || len(l.Certificates) > 0) {
		f.Closed, l.served.Closed = true, l.served.Closed || len(l.served.Certificates) == 0
	}
}

func (c *certificate) named() model.NamedCertificate {
	named, size := model.NamedCertificate{ID: c.model.ID}, 0
	if leaf, err := x509.ParseCertificate(c.model.Chain[0]); err == nil {
		named.Key = leaf.PublicKeyAlgorithm.String()
	}
	for _, text := range c.names {
		size += len(text) + len(`"",`)
		if name, err := model.ParseHostName(text); err == nil && name != model.AnyHost && size <= maxChoiceBytes {
			named.Names = append(named.Names, name)
		}
	}
	return named
}

// readAuthorities closes a listener none of whose bundles can be used. They have no last good version: see authority.
func (g *gatewayBuild) readAuthorities(l *placedListener, f *claim.ListenerFaults) {
	if l.Clients == nil {
		return
	}
	var texts, hashes []string
	size := 0
	for _, bundle := range l.Clients.Bundles {
		switch a := g.readBundle(bundle.PEM); {
		case a.err != nil:
			f.Authority = fmt.Sprintf("%s cannot verify clients: %v", bundle.From, a.err)
		case size+len(a.ca) > maxAuthorityBytes:
			f.Authority = fmt.Sprintf("%s cannot verify clients: the authorities of a port may have %d KiB; remove some", bundle.From, maxAuthorityBytes>>10)
		default:
			texts, hashes, size = append(texts, a.ca), append(hashes, a.hash), size+len(a.ca)
		}
	}
	if len(texts) == 0 {
		f.NoAuthority, f.Closed, l.served.Closed = true, true, true
		return
	}
	id := hashOfTexts(hashes...)
	if g.joined[id] == "" {
		g.joined[id] = strings.Join(texts, "")
	}
	l.served.Clients = &model.ClientAuthorities{ID: id, PEM: g.joined[id], Optional: l.Clients.Optional}
}

// clientBundle is what one ca.crt of a listener comes to.
type clientBundle struct {
	ca, hash string
	err      error
}

// readBundle parses a text once.
func (g *gatewayBuild) readBundle(text string) *clientBundle {
	a := cmp.Or(g.bundles[text], g.gateways.bundles[text])
	if a == nil {
		ca, err := pki.Authorities([]byte(text))
		a = &clientBundle{ca: string(ca), hash: hashOfTexts(string(ca)), err: err}
	}
	g.bundles[text] = a
	return a
}
