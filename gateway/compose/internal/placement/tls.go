package placement

import (
	"cmp"
	"fmt"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/snapshot"
)

// maxAuthorityBytes limits the client CAs of a listener, so that they fit into one record of the proxy's state.
const maxAuthorityBytes = 256 << 10

// readCertificates loads the certificates of a Gateway listener. If it needs one and none is usable, the listener is closed.
func (g *gatewayBuild) readCertificates(l *Listener, f *claim.ListenerFaults) {
	l.offered = g.chooseOffered(l)
	for _, key := range l.offered {
		g.seenSecrets[key] = struct{}{}
		cert, err := g.certs.Read(key)
		if cert == nil || err != nil {
			f.MissingSecret = certs.Missing(key, err)
		}
		switch {
		case cert == nil && err == nil:
			f.Certificate = fmt.Sprintf("there is no Secret %s; create it with type %s", key, core.TLSSecretType)
			continue
		case err != nil && cert != nil:
			f.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served", key, err)
			g.keepCertificate(key, cert)
		case err != nil:
			f.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served, if there is one", key, err)
		}
		named := model.NamedCertificate{ID: certs.ID(key)}
		if cert != nil {
			l.certificates = append(l.certificates, cert.Model)
			if len(l.offered) > 1 {
				named = g.namedAmong(l.offered, cert)
			}
		}
		// List the certificate even if it cannot be read. If its Secret broke while the daemon was down, the proxy and the stream process
		// still have the last good certificate.
		l.Served.Certificates = append(l.Served.Certificates, named)
	}
	switch {
	case len(l.certificates) > 0:
	case l.Protocol == claim.ListenHTTPS && l.Order != "": // The ACME order is still pending.
		l.Served.Waiting = []model.HostName{l.Host}
	case !l.OrdersForRoutes && (l.Protocol == claim.ListenHTTPS || len(l.Certificates)+len(l.Stored) > 0):
		f.Closed = true
		l.Served.Closed = l.Served.Closed || len(l.Served.Certificates) == 0
	}
}

// readClientCAs loads the CAs that verify client certificates, and closes the listener if none is usable. There is no fallback to a
// last good version, because that could admit a client that is no longer trusted.
func (g *gatewayBuild) readAuthorities(l *Listener, f *claim.ListenerFaults) {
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
			f.Authority = fmt.Sprintf("%s cannot verify clients: the authorities of a port may have %d KiB; remove some",
				bundle.From, maxAuthorityBytes>>10)
		default:
			texts = append(texts, a.ca)
			hashes = append(hashes, a.hash)
			size = size + len(a.ca)
		}
	}
	if len(texts) == 0 {
		f.NoAuthority = true
		f.Closed = true
		l.Served.Closed = true
		return
	}
	id := core.HashOfTexts(hashes...)
	if g.joined[id] == "" {
		g.joined[id] = strings.Join(texts, "")
	}
	l.Served.Clients = &model.ClientAuthorities{ID: id, PEM: g.joined[id], Optional: l.Clients.Optional}
}

// clientBundle is the result of parsing one ca.crt.
type clientBundle struct {
	ca, hash string
	err      error
}

// readBundle parses a CA bundle, or reuses the result from this build or the previous one.
func (g *gatewayBuild) readBundle(text string) *clientBundle {
	a := cmp.Or(g.bundles[text], g.Gateways.bundles[text])
	if a == nil {
		ca, err := pki.Authorities([]byte(text))
		a = &clientBundle{ca: string(ca), hash: core.HashOfTexts(string(ca)), err: err}
	}
	g.bundles[text] = a
	return a
}

// portName is a name in a certificate that is served on a port.
type portName struct {
	port uint16
	name string
}

// overlappingCertificates finds the listeners that share a port and have certificates that are valid for the same hostname.
func (g *gatewayBuild) overlappingCertificates(listeners []claim.PortListener) map[model.ListenerID]bool {
	holders := g.certifiedNames(listeners)
	overlapping := map[model.ListenerID]bool{}
	// markOverlap marks each listener in candidates for which others contains a different listener.
	meet := func(some, others map[model.ListenerID]bool) {
		for id := range some {
			if len(others) > 1 || len(others) == 1 && !others[id] {
				overlapping[id] = true
			}
		}
	}
	for at, ids := range holders {
		meet(ids, ids)
		_, parent, _ := strings.Cut(at.name, ".")
		wide := holders[portName{at.port, "*." + parent}]
		meet(ids, wide)
		if len(wide) == 1 { // Several holders of one wildcard already overlap with each other.
			meet(wide, ids)
		}
	}
	if len(overlapping) == 0 {
		return nil
	}
	return overlapping
}

func (g *gatewayBuild) certifiedNames(listeners []claim.PortListener) map[portName]map[model.ListenerID]bool {
	const mostNames = 100 // per certificate; the same limit as Let's Encrypt's
	holders := map[portName]map[model.ListenerID]bool{}
	for i := range listeners {
		l := g.Placed[listeners[i].ID]
		if l == nil {
			continue
		}
		for _, key := range l.offered {
			c := g.certs.LastGoodCertificate(key)
			if c == nil || c.Unnamed {
				continue
			}
			for _, name := range c.Names[:min(len(c.Names), mostNames)] {
				at := portName{l.Port, model.Lower(name)}
				if holders[at] == nil {
					holders[at] = map[model.ListenerID]bool{}
				}
				holders[at][l.ID] = true
			}
		}
	}
	return holders
}

// keepCertificate stores the last good certificate of an invalid Secret, so that it survives a restart. An existing entry is reused.
func (g *gatewayBuild) keepCertificate(key snapshot.Key, c *certs.Certificate) {
	kept := g.Gateways.Kept[key]
	if kept == nil {
		kept = &certs.KeptSecret{Key: key, Certificate: pki.CertificatesPEM(c.Model.Chain), PrivateKey: pki.KeyPEM(c.Model.Key)}
	}
	g.Kept[key] = kept
}
