package pki

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"slices"
	"time"
)

// Validity is the period in which a certificate or a revocation list is accepted. The zero value stands for one that does not expire.
type Validity struct {
	// Subject names the certificate, or the issuer of the list.
	Subject             string
	NotBefore, NotAfter time.Time
}

func validityOf(c *x509.Certificate) Validity {
	return Validity{Subject: c.Subject.String(), NotBefore: c.NotBefore, NotAfter: c.NotAfter}
}

// LastCA returns the CA of a valid bundle that expires last. The others do not count, because an old CA stays beside its successor.
func LastCA(bundle []byte) Validity {
	list, err := certListRules{}.parse(bundle)
	if err != nil {
		return Validity{}
	}
	return validityOf(slices.MaxFunc(list, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }))
}

// RevocationLists takes the result of ParseRevocationLists, and returns the newest list of each issuer. OpenSSL refuses all clients of a
// CA whose list has expired. A list that outlasts its CA in the bundle is left out, because those clients are refused earlier anyway.
func RevocationLists(lists string, bundle []byte) []Validity {
	blocks, _ := pemBlocks([]byte(lists))
	var newest []Validity
	for _, block := range blocks {
		list, err := x509.ParseDERCRL(block.Bytes) //nolint:staticcheck // ParseRevocationList refuses version 1
		if err != nil {
			continue
		}
		var issuer pkix.Name
		issuer.FillFromRDNSequence(&list.TBSCertList.Issuer)
		v := Validity{Subject: issuer.String(), NotBefore: list.TBSCertList.ThisUpdate, NotAfter: list.TBSCertList.NextUpdate}
		switch at := slices.IndexFunc(newest, func(other Validity) bool { return other.Subject == v.Subject }); {
		case at < 0:
			newest = append(newest, v)
		case v.NotBefore.After(newest[at].NotBefore):
			newest[at] = v
		}
	}
	authorities, _ := certListRules{}.parse(bundle)
	caEnds := map[string]time.Time{}
	for _, ca := range authorities {
		if subject := ca.Subject.String(); ca.NotAfter.After(caEnds[subject]) {
			caEnds[subject] = ca.NotAfter
		}
	}
	return slices.DeleteFunc(newest, func(v Validity) bool {
		caEnd, isInBundle := caEnds[v.Subject]
		return v.NotAfter.IsZero() || isInBundle && v.NotAfter.After(caEnd)
	})
}

// Intermediate is a CA on the path from a leaf to its root.
type Intermediate struct {
	Validity
	RawSubject []byte // DER
}

// intermediatesOf follows the issuers from the leaf, and so skips spare certificates. It stops before a root, because a client uses its own
// copy of that. It returns nil if the leaf expires first, as it nearly always does.
func intermediatesOf(chain []*x509.Certificate) []Intermediate {
	var path []Intermediate
	endsBeforeLeaf := false
	for child := chain[0]; len(path) < len(chain)-1; {
		issuers := slices.DeleteFunc(slices.Clone(chain[1:]), func(c *x509.Certificate) bool { return !mayHaveIssued(c, child) })
		if len(issuers) == 0 || IsSelfSigned(child) || slices.ContainsFunc(issuers, IsSelfSigned) {
			break
		}
		child = slices.MaxFunc(issuers, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		path = append(path, Intermediate{Validity: validityOf(child), RawSubject: child.RawSubject})
		endsBeforeLeaf = endsBeforeLeaf || child.NotAfter.Before(chain[0].NotAfter)
	}
	if !endsBeforeLeaf {
		return nil
	}
	return path
}

func mayHaveIssued(issuer, child *x509.Certificate) bool {
	hasKeyIDs := len(issuer.SubjectKeyId) > 0 && len(child.AuthorityKeyId) > 0
	return bytes.Equal(issuer.RawSubject, child.RawIssuer) && (!hasKeyIDs || bytes.Equal(issuer.SubjectKeyId, child.AuthorityKeyId))
}

// FirstToExpire returns the leaf, or one of its intermediates if that expires earlier.
func (p Pair) FirstToExpire() Validity {
	first := validityOf(p.Leaf)
	for _, ca := range p.Intermediates {
		if ca.NotAfter.Before(first.NotAfter) {
			first = ca.Validity
		}
	}
	return first
}
