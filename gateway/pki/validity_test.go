package pki

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"slices"
	"testing"
	"time"

	"headgate/test/kit/testcert"
)

func inYear(year int) time.Time { return time.Date(year, time.January, 1, 0, 0, 0, 0, time.UTC) }

// A nil key means a new one.
func caUntil(year int, issuer *tls.Certificate, name string, key crypto.Signer) *tls.Certificate {
	return testcert.Sign(issuer, key, &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, NotAfter: inYear(year)})
}

func TestABundleEndsWithItsLastUsableCA(t *testing.T) {
	old, root := caUntil(2030, nil, "old", nil), caUntil(2040, nil, "root", nil)
	issuing, successor := caUntil(2031, root, "issuing", nil), caUntil(2035, root, "successor", nil)
	crossSigned := caUntil(2030, root, "old", old.PrivateKey.(crypto.Signer))
	for name, c := range map[string]struct {
		bundle []*tls.Certificate
		want   string
	}{
		"an old root beside a new one":           {[]*tls.Certificate{old, root}, "CN=root"},
		"an intermediate with its root":          {[]*tls.Certificate{issuing, root}, "CN=issuing"},
		"two intermediates with their root":      {[]*tls.Certificate{issuing, root, successor}, "CN=successor"},
		"an intermediate that outlasts its root": {[]*tls.Certificate{caUntil(2035, old, "late", nil), old}, "CN=old"},
		"a cross-signed copy of the old root":    {[]*tls.Certificate{old, crossSigned, root}, "CN=root"},
	} {
		if got := LastCA(testcert.CertificatePEM(c.bundle...)); got.Subject != c.want {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestTheNewestListOfEachKeyCounts(t *testing.T) {
	old, rekeyed, retired := caUntil(2040, nil, "clients", nil), caUntil(2040, nil, "clients", nil), caUntil(2030, nil, "retired", nil)
	list := func(ca *tls.Certificate, until int) []byte {
		template := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: inYear(until - 1), NextUpdate: inYear(until)}
		der, err := x509.CreateRevocationList(rand.Reader, template, ca.Leaf, ca.PrivateKey.(crypto.Signer))
		if err != nil {
			t.Fatal(err)
		}
		return testcert.PEM("X509 CRL", der)
	}
	lists := slices.Concat(list(old, 2031), list(old, 2032), list(rekeyed, 2033), list(retired, 2034))
	var years []int
	for _, v := range RevocationLists(string(lists), testcert.CertificatePEM(old, rekeyed, retired)) {
		years = append(years, v.NotAfter.Year())
	}
	if want := []int{2032, 2033}; !slices.Equal(years, want) {
		t.Errorf("the lists end in %v, want %v", years, want)
	}
}
