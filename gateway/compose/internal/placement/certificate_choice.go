package placement

import (
	"cmp"
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// A Gateway listener gets certificates from two sources. l.Certificates lists the Secrets in its certificateRefs. l.StoredCertificates
// lists the "stored" certificates, which headgate has obtained through ACME.
// l.ACMEOrderName is set if the listener currently orders such a certificate.
//
// Candidates are compared by certs.Rank. Valid is the best rank, and Expiring (valid, but in its last minutes) is the lowest that
// clients accept. A preference only breaks ties: a valid Secret wins over a preferred ACME certificate that has expired.

// chooseCertificate picks the best certificate for a hostname, and records the Secrets on which the choice depends.
func (g *gatewayBuild) chooseCertificate(host model.HostName, preferred, others []snapshot.Key) certs.Choice {
	choice := g.certs.Choose(host, slices.Concat(preferred, others))
	for _, key := range choice.ExaminedCandidates {
		g.lookedUpSecrets[key] = struct{}{}
	}
	return choice
}

// chooseWithoutOrder picks the certificate for a hostname that has no ACME order. It prefers the listener's Secrets to the
// certificates stored from earlier orders. A listener that does not request ACME at all gets a stored certificate only if clients
// would accept it.
func (g *gatewayBuild) chooseWithoutOrder(l *Listener, host model.HostName, stored []snapshot.Key) certs.Choice {
	choice := g.chooseCertificate(host, l.Certificates, stored)
	requestsACME := !l.FallsBackToStored // FallsBackToStored marks a listener that orders no certificates, not even for its routes.
	clientsAcceptIt := choice.Rank >= certs.Expiring
	if choice.IsFromACME() && !requestsACME && !clientsAcceptIt {
		return g.chooseCertificate(host, l.Certificates, nil) // choose again, without the stored certificates
	}
	return choice
}

// chooseOffered returns the certificates that a Gateway listener offers: either one stored ACME certificate, or all its
// certificateRefs. A listener that orders a certificate prefers the stored one.
func (g *gatewayBuild) chooseOffered(l *Listener) []snapshot.Key {
	if len(l.StoredCertificates) == 0 { // There are no candidates from ACME.
		return g.sortBestFirst(l.Certificates)
	}
	ordersCertificate := l.ACMEOrderName != ""
	var choice certs.Choice
	if ordersCertificate {
		choice = g.chooseCertificate(l.Host, l.StoredCertificates, l.Certificates)
	} else {
		choice = g.chooseWithoutOrder(l, l.Host, l.StoredCertificates)
	}
	if !choice.IsFromACME() {
		return g.sortBestFirst(l.Certificates)
	}
	// The listener serves a stored certificate, but nothing renews that certificate.
	if !ordersCertificate {
		g.problems = append(g.problems, problem.New(l.Owner, l.Field+".tls", problem.CertificateNotRenewed,
			choice.NotRenewedWarning(l.Host)+"; have ACME order it, or name a Secret with a valid certificate").AsWarning())
	}
	return []snapshot.Key{choice.Key}
}

// sortBestFirst moves the Secrets whose certificates clients would reject to the end. The proxy and the stream process both take the first
// certificate that fits a client.
func (g *gatewayBuild) sortBestFirst(keys []snapshot.Key) []snapshot.Key {
	if len(keys) < 2 {
		return keys
	}
	rank := func(key snapshot.Key) certs.Rank {
		if cert, _ := g.certs.Read(key); cert != nil {
			return g.certs.RankOf(cert)
		}
		return certs.Valid // a broken Secret keeps its place, and readCertificates reports it
	}
	return slices.SortedStableFunc(slices.Values(keys), func(a, b snapshot.Key) int { return cmp.Compare(rank(b), rank(a)) })
}

// describeOffered returns the model's entry for one of a listener's certificates. It omits the hostnames for which another offered
// certificate has a better rank. Otherwise a client that prefers ECDSA would get an expired ECDSA certificate instead of a valid RSA
// certificate.
func (g *gatewayBuild) describeOffered(offered []snapshot.Key, cert *certs.Certificate) model.NamedCertificate {
	named := cert.Named() // the certificate with the hostnames that it covers
	if rank := g.certs.RankOf(cert); rank != certs.Valid {
		named.Names = slices.DeleteFunc(named.Names, func(name model.HostName) bool {
			best := g.certs.Choose(name, offered)
			return best.Certificate != nil && best.Rank > rank
		})
	}
	return named
}
