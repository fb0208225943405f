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

// This file loads the server certificates and the client CAs of Gateway listeners. Each listener has two results: l.ModelListener is what
// the proxy gets, and faults holds the messages for the listener's Kubernetes status. A "closed" listener serves nothing.
// g is the build in progress, and g.Gateways is the result of the previous build.

// maxAuthorityBytes limits the client CAs of a listener, so that they fit into one record of the proxy's state.
const maxAuthorityBytes = 256 << 10

// readCertificates loads the certificates of a Gateway listener. If it needs one and none is usable, the listener is closed.
func (g *gatewayBuild) readCertificates(l *Listener, faults *claim.ListenerFaults) {
	l.offered = g.chooseOffered(l) // the Secrets in certificateRefs, or one certificate from ACME
	for _, key := range l.offered {
		g.seenSecrets[key] = struct{}{} // Build again when this Secret changes.
		// Read returns nil, nil for a missing Secret. For an invalid Secret, it returns the error with the last good certificate, if any.
		cert, err := g.certs.Read(key)
		if cert == nil || err != nil {
			faults.MissingSecret = certs.RefIfMissing(key, err)
		}
		switch {
		case cert == nil && err == nil:
			faults.Certificate = fmt.Sprintf("there is no Secret %s; create it with type %s", key, core.TLSSecretType)
			continue
		case err != nil && cert != nil:
			faults.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served", key, err)
			g.keepCertificate(key, cert)
		case err != nil:
			faults.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served, if there is one",
				key, err)
		}
		named := model.NamedCertificate{ID: certs.ID(key)}
		if cert != nil {
			l.usableCertificates = append(l.usableCertificates, cert.Model)
			if len(l.offered) > 1 { // The proxy needs hostnames and key types only to choose between certificates.
				named = g.describeOffered(l.offered, cert)
			}
		}
		// List the certificate even if it cannot be read. If its Secret broke while the daemon was down, the proxy and the stream process
		// still have the last good certificate.
		l.ModelListener.Certificates = append(l.ModelListener.Certificates, named)
	}
	if len(l.usableCertificates) > 0 {
		return
	}
	// The listener has no usable certificate.
	hasCertificateSource := len(l.Certificates) > 0 || len(l.Stored) > 0 // certificateRefs, or earlier ACME orders
	terminatesTLS := l.Protocol == claim.ListenHTTPS || hasCertificateSource
	switch {
	case l.Protocol == claim.ListenHTTPS && l.ACMEOrderName != "": // The ACME order is still pending.
		l.ModelListener.Waiting = []model.HostName{l.Host} // Until it completes, clients get a self-signed certificate.
	// The listener terminates TLS, and cannot expect ACME certificates for its routes. Its status says that it is closed. It stays in
	// service only if a broken Secret is listed, because the proxy may still have that certificate.
	case terminatesTLS && !l.OrdersForRoutes:
		faults.Closed = true
		l.ModelListener.Closed = l.ModelListener.Closed || len(l.ModelListener.Certificates) == 0
	}
}

// readClientCAs loads the CAs that verify client certificates, and closes the listener if none is usable. There is no fallback to a
// last good version, because that could admit a client that is no longer trusted.
func (g *gatewayBuild) readClientCAs(l *Listener, faults *claim.ListenerFaults) {
	if l.ClientCAs == nil {
		return
	}
	var texts, hashes []string
	size := 0
	for _, bundle := range l.ClientCAs.Bundles {
		switch parsed := g.readBundle(bundle.PEM); {
		case parsed.err != nil:
			faults.Authority = fmt.Sprintf("%s cannot verify clients: %v", bundle.From, parsed.err)
		case size+len(parsed.ca) > maxAuthorityBytes:
			faults.Authority = fmt.Sprintf("%s cannot verify clients: the authorities of a port may have %d KiB; remove some",
				bundle.From, maxAuthorityBytes/1024)
		default:
			texts = append(texts, parsed.ca)
			hashes = append(hashes, parsed.hash)
			size += len(parsed.ca)
		}
	}
	if len(texts) == 0 {
		faults.NoAuthority = true
		faults.Closed = true
		l.ModelListener.Closed = true
		return
	}
	// Listeners with the same CAs share one copy of the PEM text.
	id := core.HashOfTexts(hashes...)
	if g.clientCAs[id] == "" {
		g.clientCAs[id] = strings.Join(texts, "")
	}
	l.ModelListener.Clients = &model.ClientAuthorities{ID: id, PEM: g.clientCAs[id], Optional: l.ClientCAs.Optional}
}

// clientBundle is the result of parsing one ca.crt.
type clientBundle struct {
	ca, hash string
	err      error
}

// readBundle parses a CA bundle, or reuses the result from this build or the previous one.
func (g *gatewayBuild) readBundle(text string) *clientBundle {
	parsed := cmp.Or(g.clientCAsByPEM[text], g.Gateways.clientCAsByPEM[text])
	if parsed == nil {
		ca, err := pki.ParseCABundle([]byte(text))
		parsed = &clientBundle{ca: string(ca), hash: core.HashOfTexts(string(ca)), err: err}
	}
	g.clientCAsByPEM[text] = parsed
	return parsed
}

// portName is a name in a certificate that is served on a port.
type portName struct {
	port uint16
	name string
}

// overlappingCertificates finds the listeners that share a port and have certificates that are valid for the same hostname.
// For example, two listeners on port 443 overlap if one has a certificate for shop.example.com, and the other for *.example.com.
func (g *gatewayBuild) overlappingCertificates(listeners []claim.PortListener) map[model.ListenerID]bool {
	listenersByName := g.listenersByCertificateName(listeners)
	overlapping := map[model.ListenerID]bool{}
	// markOverlap marks each listener in candidates for which others contains a different listener.
	markOverlap := func(candidates, others map[model.ListenerID]bool) {
		for id := range candidates {
			hasSingleDifferent := len(others) == 1 && !others[id]
			if len(others) > 1 || hasSingleDifferent {
				overlapping[id] = true
			}
		}
	}
	// Listeners overlap if they have the same name, or if one has a wildcard that covers the name of another.
	for certName, ids := range listenersByName {
		markOverlap(ids, ids)
		_, parent, _ := strings.Cut(certName.name, ".")
		wildcardListeners := listenersByName[portName{certName.port, "*." + parent}]
		markOverlap(ids, wildcardListeners)
		if len(wildcardListeners) == 1 { // Several listeners with the same wildcard already overlap with each other.
			markOverlap(wildcardListeners, ids)
		}
	}
	if len(overlapping) == 0 {
		return nil
	}
	return overlapping
}

// listenersByCertificateName maps each port and DNS name to the served listeners that have a certificate for that name.
func (g *gatewayBuild) listenersByCertificateName(listeners []claim.PortListener) map[portName]map[model.ListenerID]bool {
	const maxNames = 100 // per certificate; the same limit as Let's Encrypt's
	listenersByName := map[portName]map[model.ListenerID]bool{}
	for i := range listeners {
		l := g.OpenListeners[listeners[i].ID]
		if l == nil {
			continue
		}
		for _, key := range l.offered {
			c := g.certs.LastGoodCertificate(key)
			if c == nil || c.IPOnly {
				continue
			}
			for _, name := range c.Names[:min(len(c.Names), maxNames)] {
				portAndName := portName{l.Port, model.Lower(name)}
				if listenersByName[portAndName] == nil {
					listenersByName[portAndName] = map[model.ListenerID]bool{}
				}
				listenersByName[portAndName][l.ID] = true
			}
		}
	}
	return listenersByName
}

// keepCertificate stores the last good certificate of an invalid Secret, so that it survives a restart. An existing entry is reused.
func (g *gatewayBuild) keepCertificate(key snapshot.Key, c *certs.Certificate) {
	kept := g.Gateways.LastGoodSecrets[key]
	if kept == nil {
		kept = &certs.LastGoodSecret{Key: key, Certificate: pki.CertificatesPEM(c.Model.Chain), PrivateKey: pki.KeyPEM(c.Model.Key)}
	}
	g.LastGoodSecrets[key] = kept
}
