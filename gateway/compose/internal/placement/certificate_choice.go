package placement

import (
	"cmp"
	"slices"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// A Gateway listener gets certificates from two sources: the Secrets in its certificateRefs, and the "stored" certificates, which headgate
// has obtained through ACME.
//
// To "order" a certificate is to have headgate obtain it and keep renewing it. A hostname is in one of three situations:
//
//   - ACME is on for the listener, and orders a certificate for the hostname. The stored certificates are preferred.
//   - ACME is on, but orders none for this hostname. For example, headgate.yaml limits ACME to example.com, and a route on the listener
//     has the hostname shop.test. The Secrets are preferred, because nothing renews a certificate from an earlier order.
//   - ACME is off, for example because the Gateway's ACME annotation was removed. The Secrets are preferred here too, and a stored
//     certificate is used only while clients still accept it.
//
// Candidates are compared by certs.Rank. Valid is the best rank, and Expiring (valid, but in its last minutes) is the lowest that
// clients accept. A preference only breaks ties: a valid Secret wins over a preferred ACME certificate that has expired.

func (g *gatewayBuild) chooseCertificate(l *Listener, host model.HostName, preferred, others []snapshot.Key) certs.Choice {
	choice := g.certs.Choose(host, slices.Concat(preferred, others))
	l.examinedSecrets = append(l.examinedSecrets, choice.ExaminedCandidates...)
	return choice
}

func (g *gatewayBuild) chooseWithoutOrder(l *Listener, host model.HostName, stored []snapshot.Key) certs.Choice {
	choice := g.chooseCertificate(l, host, l.Certificates, stored)
	acmeIsOn := l.asksForACME()
	clientsAcceptIt := choice.Rank >= certs.Expiring
	mayUseStored := acmeIsOn || clientsAcceptIt
	if choice.IsFromACME() && !mayUseStored {
		return g.chooseCertificate(l, host, l.Certificates, nil)
	}
	return choice
}

func (g *gatewayBuild) chooseOffered(l *Listener) []snapshot.Key {
	if len(l.StoredCertificates) == 0 {
		return g.sortBestFirst(l.Certificates)
	}
	hasOrder := l.ACMEOrderName != ""
	var choice certs.Choice
	if hasOrder {
		choice = g.chooseCertificate(l, l.Host, l.StoredCertificates, l.Certificates)
	} else {
		choice = g.chooseWithoutOrder(l, l.Host, l.StoredCertificates)
	}
	if !choice.IsFromACME() {
		return g.sortBestFirst(l.Certificates)
	}
	if !hasOrder {
		l.problems = append(l.problems, problem.New(l.Owner, l.Field+".tls", problem.CertificateNotRenewed,
			choice.NotRenewedWarning(l.Host)+"; have ACME order it, or name a Secret with a valid certificate").AsWarning())
	}
	return []snapshot.Key{choice.Key}
}

// The order matters, because the proxy and the stream process both take the first certificate that fits a client.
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

// isSuperseded reports whether each hostname of a Secret's certificate gets a better one of the listener's certificates.
func (g *gatewayBuild) isSuperseded(l *Listener, key snapshot.Key) bool {
	cert, _ := g.certs.Read(key) // A broken Secret has its own problem.
	if cert == nil || len(l.certificateSecrets) < 2 {
		return false
	}
	if hasOneName := l.Host != model.AnyHost && !l.Host.Wildcard(); hasOneName {
		best := g.certs.Choose(l.Host, l.certificateSecrets)
		return best.Certificate != nil && best.Rank > g.certs.RankOf(cert)
	}
	return len(cert.Names) > 0 && len(g.describeOffered(l.certificateSecrets, cert).Names) == 0
}

// describeOffered returns one of a listener's certificates, with the hostnames for which the proxy may serve it. offered lists all the
// listener's certificates. A hostname is left out if another of them has a better rank for it. Otherwise a client that prefers ECDSA would
// get an expired ECDSA certificate instead of a valid RSA certificate.
func (g *gatewayBuild) describeOffered(offered []snapshot.Key, cert *certs.Certificate) model.NamedCertificate {
	named := cert.Named()
	if rank := g.certs.RankOf(cert); rank != certs.Valid {
		named.Names = slices.DeleteFunc(named.Names, func(name model.HostName) bool {
			best := g.certs.Choose(name, offered)
			return best.Certificate != nil && best.Rank > rank
		})
	}
	return named
}
