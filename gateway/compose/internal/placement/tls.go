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

// maxClientCABytes limits the client CAs of a listener, so that they fit into one record of the proxy's state.
const maxClientCABytes = 256 << 10

func (g *gatewayBuild) readCertificates(l *Listener, faults *claim.ListenerFaults) {
	l.certificateSecrets = g.chooseOffered(l)
	for _, key := range l.certificateSecrets {
		g.loadCertificate(l, key, faults)
		if key.Namespace != claim.IssuedNamespace {
			user := certs.User{Object: l.Owner, Field: l.Field + ".tls.certificateRefs"}
			if g.isSuperseded(l, key) {
				l.problems = append(l.problems, g.certs.ReplacementWarnings(user, key)...)
			} else {
				l.problems = append(l.problems, g.certs.ServedWarnings(user, key)...)
			}
		}
	}
	if len(l.usableCertificates) == 0 {
		l.handleMissingCertificate(faults)
	}
}

func (g *gatewayBuild) loadCertificate(l *Listener, key snapshot.Key, faults *claim.ListenerFaults) {
	l.examinedSecrets = append(l.examinedSecrets, key)
	cert, err := g.certs.Read(key)
	if secretIsMissing := cert == nil && err == nil; secretIsMissing {
		faults.MissingSecret = certs.RefIfMissing(key, err)
		faults.Certificate = fmt.Sprintf("there is no Secret %s; create it with type %s", key, core.TLSSecretType)
		return
	}
	if err != nil { // The Secret is invalid, and cert is its last good certificate or nil.
		// A Secret that has no tls.crt yet also counts as missing.
		faults.MissingSecret = certs.RefIfMissing(key, err)
		faults.Certificate = fmt.Sprintf("Secret %s cannot be used: %v; until then its last good certificate is served", key, err)
		if cert == nil {
			faults.Certificate += ", if there is one"
		} else {
			g.saveLastGoodCertificate(key, cert)
		}
	}
	modelEntry := model.NamedCertificate{ID: certs.ID(key)}
	if cert != nil {
		l.usableCertificates = append(l.usableCertificates, cert.Model)
		if len(l.certificateSecrets) > 1 { // The proxy needs hostnames and key types only to choose between certificates.
			modelEntry = g.describeOffered(l.certificateSecrets, cert)
		}
	}
	// List the ID even if cert is nil. After a restart, the daemon knows no last good certificate of an invalid Secret, but the running proxy
	// may still have one under this ID.
	l.ModelListener.Certificates = append(l.ModelListener.Certificates, modelEntry)
}

func (l *Listener) handleMissingCertificate(faults *claim.ListenerFaults) {
	isHTTPS := l.Protocol == claim.ListenHTTPS
	if isHTTPS && l.ACMEOrderName != "" { // The ACME order is still pending.
		l.ModelListener.Waiting = []model.HostName{l.Host} // Until it completes, clients get a self-signed certificate.
		return
	}
	if l.HasCertificatePerRoute { // A wildcard listener gets an ACME certificate for the hostname of each of its routes instead.
		return
	}
	// Only a listener that terminates TLS needs a certificate. A listener with the protocol TLS and no certificates passes TLS through.
	hasCertificateRefs := len(l.Certificates) > 0
	hasEarlierACMECertificates := len(l.StoredCertificates) > 0
	terminatesTLS := isHTTPS || hasCertificateRefs || hasEarlierACMECertificates
	if !terminatesTLS {
		return
	}
	// The status reports the listener as closed. The proxy still keeps it open if it may have a certificate from before a Secret became
	// invalid.
	faults.Closed = true
	proxyMayHaveCertificate := len(l.ModelListener.Certificates) > 0
	if !proxyMayHaveCertificate {
		l.ModelListener.Closed = true
	}
}

// There is no fallback to a last good version, because that could admit a client that is no longer trusted.
func (g *gatewayBuild) readClientCAs(l *Listener, faults *claim.ListenerFaults) {
	if l.ClientCAs == nil {
		return
	}
	var pemTexts, hashes []string
	var lastCA model.TLSDependency
	size := 0
	for _, bundle := range l.ClientCAs.Bundles {
		switch parsed := g.readBundle(bundle.PEM); {
		case parsed.err != nil:
			faults.ClientCA = fmt.Sprintf("%s cannot verify clients: %v", bundle.From, parsed.err)
		case size+len(parsed.pem) > maxClientCABytes:
			faults.ClientCA = fmt.Sprintf("%s cannot verify clients: the authorities of a port may have %d KiB; remove some",
				bundle.From, maxClientCABytes/1024)
		default:
			pemTexts = append(pemTexts, parsed.pem)
			hashes = append(hashes, parsed.hash)
			size += len(parsed.pem)
			lastCA = lastCA.OrLaterCA(model.TLSDependency{Kind: model.ClientCA, Object: bundle.From, Validity: parsed.lastCA})
		}
	}
	if len(pemTexts) == 0 {
		faults.NoUsableClientCA = true
		faults.Closed = true
		l.ModelListener.Closed = true
		return
	}
	id := core.HashOfTexts(hashes...)
	if g.clientCAs[id] == "" {
		g.clientCAs[id] = strings.Join(pemTexts, "")
	}
	l.ModelListener.Clients = &model.ClientAuthorities{ID: id, PEM: g.clientCAs[id], Optional: l.ClientCAs.Optional, LastCA: lastCA}
}

type parsedCABundle struct {
	pem, hash string
	lastCA    pki.Validity
	err       error
}

func (g *gatewayBuild) readBundle(text string) *parsedCABundle {
	previousBuild := &g.Gateways // This field keeps the results of the previous build until the current build is complete.
	parsed := cmp.Or(g.clientCAsByPEM[text], previousBuild.clientCAsByPEM[text])
	if parsed == nil {
		ca, err := pki.ParseCABundle([]byte(text))
		parsed = &parsedCABundle{pem: string(ca), hash: core.HashOfTexts(string(ca)), lastCA: pki.LastCA(ca), err: err}
	}
	g.clientCAsByPEM[text] = parsed
	return parsed
}

func (g *gatewayBuild) saveLastGoodCertificate(key snapshot.Key, c *certs.Certificate) {
	previousBuild := &g.Gateways
	kept := previousBuild.LastGoodSecrets[key]
	if kept == nil {
		kept = &certs.LastGoodSecret{Key: key, Certificate: pki.CertificatesPEM(c.Model.Chain), PrivateKey: pki.KeyPEM(c.Model.Key)}
	}
	g.LastGoodSecrets[key] = kept
}
