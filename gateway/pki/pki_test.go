package pki

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net/url"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/testcert"
)

func selfSigned(t *testing.T) (certificate, key []byte) {
	t.Helper()
	c := testcert.Issue(nil, "", "shop.test")
	return testcert.CertificatePEM(c), testcert.KeyPEM(c)
}

// nil means an error. Only the lenient parser accepts other PEM labels and any number of certificates.
func TestParseCABundle(t *testing.T) {
	cert, key := selfSigned(t)
	atLimit := bytes.Repeat(cert, maxAuthorities)
	tooMany := bytes.Repeat(cert, maxAuthorities+1)
	relabeled := bytes.ReplaceAll(cert, []byte("CERTIFICATE"), []byte("TRUSTED CERTIFICATE"))
	invalidDER := []byte{1}
	for name, c := range map[string]struct{ text, strict, lenient []byte }{
		"with a comment": {text: append([]byte("# ours\n"), cert...), strict: cert, lenient: cert},
		"at the limit":   {text: atLimit, strict: atLimit, lenient: atLimit},
		"too many":       {text: tooMany, strict: nil, lenient: tooMany},
		"another label":  {text: relabeled, strict: nil, lenient: cert},
		"with a key":     {text: append(key, cert...), strict: nil, lenient: nil},
		"damaged":        {text: CertificatesPEM([][]byte{invalidDER}), strict: nil, lenient: nil},
		"empty":          {text: nil, strict: nil, lenient: nil},
	} {
		check := func(parser string, parse func([]byte) ([]byte, error), want []byte) {
			got, err := parse(c.text)
			if !bytes.Equal(got, want) {
				t.Errorf("%s: the %s parser returns %d bytes and %v, want %d bytes", name, parser, len(got), err, len(want))
			}
			if hasResult, hasError := got != nil, err != nil; hasResult == hasError {
				t.Errorf("%s: the %s parser returns %d bytes and %v, want either a result or an error", name, parser, len(got), err)
			}
		}
		check("strict", ParseCABundle, c.strict)
		check("lenient", ParseLenientCABundle, c.lenient)
	}
}

func TestACombinedFileServesAsBothEntries(t *testing.T) {
	certificate, key := selfSigned(t)
	parameters := pem.EncodeToMemory(&pem.Block{Type: "DH PARAMETERS", Bytes: make([]byte, 20<<10)})
	for name, file := range map[string][]byte{
		"key first":     slices.Concat(key, certificate),
		"key last":      slices.Concat(certificate, key),
		"DH parameters": slices.Concat(certificate, key, parameters),
	} {
		for _, parse := range []func(map[string][]byte) (Pair, error){ParsePair, ParseLenientPair} {
			pair, err := parse(map[string][]byte{"tls.crt": file, "tls.key": file})
			if err != nil || !bytes.Equal(CertificatesPEM(pair.Chain), certificate) || !bytes.Equal(KeyPEM(pair.Key), key) {
				t.Errorf("%s: got %d certificates and %v, want the certificate alone, and its key", name, len(pair.Chain), err)
			}
		}
		if first := FirstCertificate(file); first == nil || !bytes.Equal(CertificatesPEM([][]byte{first.Raw}), certificate) {
			t.Errorf("%s: FirstCertificate does not find the certificate", name)
		}
	}
}

func TestOtherBlocksDoNotHideAMistake(t *testing.T) {
	certificate, key := selfSigned(t)
	for want, entries := range map[string][2][]byte{
		"holds no PEM block CERTIFICATE": {key, key},
		"cannot be read (number 2)":      {slices.Concat(key, certificate, CertificatesPEM([][]byte{{1}})), key},
		"more than 16 certificates":      {slices.Concat(key, bytes.Repeat(certificate, maxChainLength+1)), key},
		"a key that is too long":         {certificate, KeyPEM(make([]byte, maxKeyBytes+1))},
	} {
		_, err := ParsePair(map[string][]byte{"tls.crt": entries[0], "tls.key": entries[1]})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// editedCertificate returns a certificate in which the DER bytes old are replaced, and its key. No parser checks the signature.
func editedCertificate(template *x509.Certificate, old, replacement string) (certificate, key []byte) {
	issued := testcert.Sign(nil, nil, template)
	der := bytes.Replace(issued.Certificate[0], []byte(old), []byte(replacement), 1)
	return CertificatesPEM([][]byte{der}), testcert.KeyPEM(issued)
}

func TestANegativeSerialNumberIsAccepted(t *testing.T) {
	template := &x509.Certificate{SerialNumber: big.NewInt(0x7f0102), DNSNames: []string{"a.test"}}
	certificate, key := editedCertificate(template, "\x02\x03\x7f\x01\x02", "\x02\x03\x80\x01\x02")
	if _, err := ParseCABundle(certificate); err != nil {
		t.Errorf("as a CA: %v", err)
	}
	if pair, err := ParsePair(map[string][]byte{"tls.crt": certificate, "tls.key": key}); err != nil || pair.Leaf.SerialNumber.Sign() >= 0 {
		t.Errorf("as a server certificate: got %v, want a negative serial number", err)
	}
}

func TestAParseErrorNamesItsCauseButNoInput(t *testing.T) {
	template := &x509.Certificate{URIs: []*url.URL{{Scheme: "https", Host: "hunter2.test"}}}
	certificate, _ := editedCertificate(template, "hunter2.test", "hunter2 test")
	const want = "ca.crt holds a certificate that cannot be read (number 1): cannot parse URI; remove it, or replace it with a valid one"
	if _, err := ParseCABundle(certificate); err == nil || err.Error() != want {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestDamagedRevocationListsAreRejected(t *testing.T) {
	const (
		notPEM         = "x"
		truncatedPEM   = "-----BEGIN X509 CRL-----\n!\n"
		invalidContent = "-----BEGIN X509 CRL-----\neA==\n-----END X509 CRL-----\n"
	)
	for _, text := range []string{notPEM, truncatedPEM, invalidContent} {
		if _, err := ParseRevocationLists([]byte(text)); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}
