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

// LastCA returns the CA at whose expiry a valid bundle stops verifying. An old CA that stays beside its successor does not
// count. A root does not succeed its own intermediate, so the two end with the earlier one.
func LastCA(bundle []byte) Validity {
	list, _ := certListRules{}.parse(bundle)
	var last Validity
	for _, ca := range list {
		if hasIntermediateIn(list, ca) {
			continue
		}
		if end := firstToExpireUpToRoot(list, ca); end.NotAfter.After(last.NotAfter) {
			last = validityOf(end)
		}
	}
	return last
}

func hasIntermediateIn(bundle []*x509.Certificate, ca *x509.Certificate) bool {
	return slices.ContainsFunc(bundle, func(child *x509.Certificate) bool {
		isCopyOfRoot := func(c *x509.Certificate) bool { return IsSelfSigned(c) && bytes.Equal(c.RawSubject, child.RawSubject) }
		return mayHaveIssued(ca, child) && !slices.ContainsFunc(bundle, isCopyOfRoot)
	})
}

func firstToExpireUpToRoot(bundle []*x509.Certificate, ca *x509.Certificate) *x509.Certificate {
	first := ca
	for range min(len(bundle), maxChainLength) { // Two CAs may have signed each other.
		issuers := issuersIn(bundle, ca)
		if len(issuers) == 0 || IsSelfSigned(ca) {
			break
		}
		if ca = slices.MaxFunc(issuers, byExpiry); ca.NotAfter.Before(first.NotAfter) {
			first = ca
		}
	}
	return first
}

func issuersIn(list []*x509.Certificate, child *x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(list), func(c *x509.Certificate) bool { return !mayHaveIssued(c, child) })
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// RevocationLists takes the result of ParseRevocationLists, and returns the newest list of each issuer. OpenSSL refuses all clients of a
// CA whose list has expired. A list that outlasts its CA in the bundle is left out, because those clients are refused earlier anyway.
func RevocationLists(lists string, bundle []byte) []Validity {
	blocks, _ := pemBlocks([]byte(lists))
	var newest []Validity
	indexByIssuer := map[string]int{}
	for _, block := range blocks {
		list, err := x509.ParseDERCRL(block.Bytes) //nolint:staticcheck // ParseRevocationList refuses version 1
		if err != nil {
			continue
		}
		var issuer pkix.Name
		issuer.FillFromRDNSequence(&list.TBSCertList.Issuer)
		v := Validity{Subject: issuer.String(), NotBefore: list.TBSCertList.ThisUpdate, NotAfter: list.TBSCertList.NextUpdate}
		key := v.Subject + authorityKeyOf(list) // A CA with a new key often keeps its name.
		switch at, isKnown := indexByIssuer[key]; {
		case !isKnown:
			indexByIssuer[key] = len(newest)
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

func authorityKeyOf(list *pkix.CertificateList) string {
	for _, extension := range list.TBSCertList.Extensions {
		if extension.Id.String() == "2.5.29.35" { // RFC 5280, section 5.2.1
			return string(extension.Value)
		}
	}
	return ""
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
		issuers := issuersIn(chain[1:], child)
		if len(issuers) == 0 || IsSelfSigned(child) || slices.ContainsFunc(issuers, IsSelfSigned) {
			break
		}
		child = slices.MaxFunc(issuers, byExpiry)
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
