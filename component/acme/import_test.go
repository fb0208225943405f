package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"headgate/component/acme/replica"
	"headgate/config"
	"headgate/gateway/claim"
	"headgate/test/kit/testcert"
)

// These tests import certificates that another program has obtained into the ACME store, from which they are served and later renewed.
// The dates in the expectations count from issuedAt, which is 2027-01-01.

// signer is a test CA that signs certificates directly, without ACME.
type signer struct{ root *tls.Certificate }

func newSigner(name string) signer {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: issuedAt, NotAfter: issuedAt.Add(999 * day), IsCA: true}
	return signer{testcert.Sign(nil, nil, template)}
}

// sign signs the template with a new key pair, and returns the certificate and its private key in PEM.
func (s signer) sign(template x509.Certificate) ImportRequest {
	c := testcert.Sign(s.root, nil, &template)
	return ImportRequest{Chain: string(testcert.CertificatePEM(c)), Key: string(testcert.KeyPEM(c))}
}

// issue returns a certificate for the names that is valid from the given time on.
func (s signer) issue(from time.Time, lifetime time.Duration, names ...string) ImportRequest {
	return s.sign(x509.Certificate{DNSNames: names, NotBefore: from, NotAfter: from.Add(lifetime)})
}

// newSingleHostScheduler returns the scheduler of a single gateway host, without starting it. The test controls its clock through now.
//
// ca is either theCA, the URL of an ordinary CA, or "staging" for Let's Encrypt's staging CA, whose certificates clients do not trust.
func newSingleHostScheduler(dir, ca string, now *time.Time) *scheduler {
	m := New(Config{
		ACME: config.ACME{CA: ca}, Host: "a", Dir: dir, Now: func() time.Time { return *now }, Log: slog.New(slog.DiscardHandler),
	})
	return &scheduler{Manager: m, seenLocks: map[string]seenLock{}}
}

// finishOrder stores the result of an ACME order without contacting a CA. An empty certificate simulates a failed order.
func (s *scheduler) finishOrder(ctx context.Context, name string, certificate ImportRequest) {
	// Mark the order as started by this host.
	r, _ := s.store.Edit(name, func(r *replica.Record) error {
		r.State.LockHolder = s.cfg.Host
		r.State.Started = s.ca.now()
		return nil
	})
	if certificate.Chain == "" {
		s.storeOutcome(ctx, name, replica.Issued{}, orderOutcome{err: errors.New("the validation has failed")})
		return
	}
	// Number must grow with each certificate of a name, and must be at least the Unix time of the order. An empty outcome means success.
	s.storeOutcome(ctx, name, replica.Issued{
		Number: max(r.Issued.Number+1, s.ca.now().Unix()), By: s.cfg.Host, CA: s.cfg.Directory(),
		Chain: []byte(certificate.Chain), Key: replica.Key(certificate.Key),
	}, orderOutcome{})
}

func mustImport(t *testing.T, s *scheduler, request ImportRequest) ImportResult {
	t.Helper()
	result, err := s.Import(t.Context(), request)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestAnImportedCertificateIsReplacedWhenItIsDue(t *testing.T) {
	now := issuedAt.Add(10 * day)
	s := newSingleHostScheduler(t.TempDir(), theCA, &now)
	s.Want([]claim.Order{{Name: "a.test"}})
	s.finishOrder(t.Context(), "a.test", ImportRequest{}) // this order fails, as if DNS still pointed at the previous gateway
	result := mustImport(t, s, newSigner("old").issue(issuedAt, 90*day, "a.test", "*.a.test", "b.test"))
	if got := result.Outcome(); got != "imported=[*.a.test a.test b.test]" {
		t.Errorf("the outcome is %s", got)
	}
	// Each name gets a note on its renewal:
	//   - *.a.test can be renewed only with the setting acme.wildcards.
	//   - a.test is renewed after 60 days.
	//   - b.test is renewed only once a Kubernetes object asks for it.
	for i, want := range []string{"acme.wildcards", "on or after 2027-03-02", "once an object asks"} {
		if note := result.Names[i].Note; !strings.Contains(note, want) {
			t.Errorf("the note of %s is %q, want %q in it", result.Names[i].Name, note, want)
		}
	}
	if got := s.List()[0]; got.State != Valid || !got.Imported || got.Error != "" {
		t.Errorf("the name is listed as %+v, want it valid, imported and without an error", got)
	}
	r := s.store.Get("a.test")
	if s.isDue(r, issuedAt.Add(59*day)) || !s.isDue(r, issuedAt.Add(60*day)) {
		t.Error("want the renewal to become due after 60 days, which is two thirds of the lifetime")
	}
	const unspecifiedReason = 0
	if err := s.Revoke(t.Context(), "a.test", unspecifiedReason); err == nil || !strings.Contains(err.Error(), "was imported") {
		t.Errorf("revoking an imported certificate gives %v, want an error", err)
	}
	now = issuedAt.Add(60 * day)
	s.finishOrder(t.Context(), "a.test", newSigner("new").issue(now, 90*day, "a.test"))
	if got := s.List()[0]; got.Imported || got.Issuer != "CN=new" {
		t.Errorf("after the order, the name is listed as %+v", got)
	}
}

func TestAnImportReachesTheOtherHosts(t *testing.T) {
	a, b := newHostPair(t, theCA, theCA)
	ca := newSigner("old")
	result := mustImport(t, b, ca.issue(time.Now(), 90*day, "a.test"))
	if result.Warnings != nil {
		t.Errorf("the import gives the warnings %q, want none", result.Warnings)
	}
	if a.store.Get("a.test").Leaf() == nil {
		t.Error("the other host does not have the certificate at once")
	}

	b.cfg.Group.(*fakeChannel).err = errors.New("no route to host") // b can no longer reach a
	result = mustImport(t, b, ca.issue(time.Now(), 90*day, "b.test"))
	if len(result.Warnings) != 1 {
		t.Errorf("a host that is cut off gives the warnings %q, want one", result.Warnings)
	}

	a.syncRecords(t.Context())
	if a.store.Get("b.test").Leaf() == nil {
		t.Error("the other host does not fetch what it has missed")
	}
}

func TestAnImportReplacesOnlyAWorseCertificate(t *testing.T) {
	now := issuedAt
	ca := newSigner("old")
	first := ca.issue(now, 60*day, "a.test")
	// This certificate counts as self-signed, because its subject equals its issuer.
	selfSigned := ca.sign(x509.Certificate{
		Subject: ca.root.Leaf.Subject, DNSNames: []string{"a.test"}, NotBefore: now, NotAfter: now.Add(999 * day),
	})
	s := newSingleHostScheduler(t.TempDir(), "staging", &now)
	s.finishOrder(t.Context(), "a.test", newSigner("untrusted").issue(now, 90*day, "a.test"))
	// The cases run in order against the same store, so each is compared with what the earlier ones have left there.
	for _, c := range []struct {
		request    ImportRequest
		skipReason string // a part of the reason for skipping the import; "" if it must succeed
	}{
		{first, ""}, // replaces the staging certificate, although that lasts longer
		{first, "this certificate already"},
		{ca.issue(now, 30*day, "a.test"), "lasts until 2027-03-02"}, // the stored certificate lasts longer
		{selfSigned, "self-signed"},
		{ca.issue(now, 61*day, "a.test"), ""},
	} {
		got := mustImport(t, s, c.request).Names[0]
		wantImported := c.skipReason == ""
		if got.Imported != wantImported || !strings.Contains(got.Note, c.skipReason) {
			t.Errorf("got %+v, want it skipped for the reason %q", got, c.skipReason)
		}
	}
}

// Cloudflare's origin certificates last 15 years, but only Cloudflare trusts them.
func TestAnImportFromAPrivateCADoesNotReplaceAPublicCertificate(t *testing.T) {
	now := issuedAt
	public := newSigner("public")
	s := newSingleHostScheduler(t.TempDir(), theCA, &now)
	s.publicRoots = x509.NewCertPool()
	s.publicRoots.AddCert(public.root.Leaf)
	s.finishOrder(t.Context(), "a.test", public.issue(now, 60*day, "a.test"))

	if got := mustImport(t, s, newSigner("private").issue(now, 900*day, "a.test")).Names[0]; got.Imported {
		t.Errorf("the certificate of the private CA is imported: %+v", got)
	}
	if got := mustImport(t, s, public.issue(now, 90*day, "a.test")).Names[0]; !got.Imported {
		t.Errorf("a newer certificate of the public CA is skipped: %+v", got)
	}
}

func TestUnusableCertificatesAreNotImported(t *testing.T) {
	now := issuedAt
	ca := newSigner("old")
	good := ca.issue(now, day, "a.test")
	issueWith := func(change func(*x509.Certificate)) ImportRequest {
		template := x509.Certificate{DNSNames: []string{"a.test"}, NotBefore: now, NotAfter: now.Add(day)}
		change(&template)
		return ca.sign(template)
	}
	s := newSingleHostScheduler(t.TempDir(), theCA, &now)
	// Each key is a part of the expected error.
	for want, request := range map[string]ImportRequest{
		"the key does not belong to the certificate": {Chain: good.Chain, Key: ca.issue(now, day, "a.test").Key},
		"the key is missing":                         {Chain: good.Chain},
		"the chain holds no PEM block":               {Chain: good.Key, Key: good.Key},
		"expired at 2026-12-31T00:00:00Z":            ca.issue(now.Add(-2*day), day, "a.test"),
		"not valid before 2027-01-02T00:00:00Z":      ca.issue(now.Add(day), day, "a.test"),
		"staging environment":                        newSigner("(STAGING) Some Name").issue(now, day, "a.test"),
		"no hostname":                                ca.issue(now, day, "account https://ca.test"), // its only name is not a valid hostname
		// The certificate points to its issuer's certificate, which the chain lacks.
		"fullchain.pem": issueWith(func(c *x509.Certificate) {
			c.IssuingCertificateURL = []string{"http://ca.test/"}
		}),
		"serverAuth": issueWith(func(c *x509.Certificate) {
			c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		}),
		"more than 20 KiB": issueWith(func(c *x509.Certificate) {
			c.ExtraExtensions = []pkix.Extension{{Id: []int{1, 2, 3}, Value: make([]byte, 16<<10)}} // 16 KiB take over 21 KiB in PEM
		}),
	} {
		if _, err := s.Import(t.Context(), request); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
	if stored := s.store.All(); len(stored) > 0 {
		t.Errorf("%s was stored", stored[0].Name)
	}
}

func TestAStagingCertificateDoesNotReplaceATrustedOne(t *testing.T) {
	now := issuedAt
	production := newSingleHostScheduler(t.TempDir(), theCA, &now)
	production.finishOrder(t.Context(), "a.test", newSigner("trusted").issue(now, 90*day, "a.test"))

	// The administrator switches to the staging CA, and the stored record is taken over.
	now = now.Add(day)
	staging := newSingleHostScheduler(t.TempDir(), "staging", &now)
	staging.Want([]claim.Order{{Name: "a.test"}})
	merged := staging.store.Merge(production.store.Get("a.test"))
	if !staging.isDue(merged, now) {
		t.Fatal("the staging CA is not tried")
	}
	staging.finishOrder(t.Context(), "a.test", newSigner("untrusted").issue(now, 90*day, "a.test"))
	// The order has succeeded, but the trusted certificate must stay in use, with a note that explains why.
	r := staging.store.Get("a.test")
	if got := staging.List()[0]; got.Issuer != "CN=trusted" || got.State != Valid || got.Note != stagingNote {
		t.Errorf("after the order, the name is listed as %+v", got)
	}
	// Further staging orders are pointless until the trusted certificate expires, after 90 days.
	if staging.isDue(r, issuedAt.Add(89*day)) || !staging.isDue(r, issuedAt.Add(90*day)) {
		t.Error("want the next order at the staging CA to become due after 90 days")
	}
	// The trusted certificate is now overdue for renewal, which the staging CA cannot provide.
	now = issuedAt.Add(61 * day)
	if got := staging.List()[0]; got.State != Failing {
		t.Errorf("got %+v, want the state Failing for the overdue certificate", got)
	}
	// After a switch back to the ordinary CA, the usual renewal time applies again.
	if production.isDue(r, issuedAt.Add(59*day)) || !production.isDue(r, issuedAt.Add(60*day)) {
		t.Error("want the renewal at the ordinary CA to become due after 60 days")
	}
}

// A chain has the wrong issuer if the root, or last year's intermediate, was appended by mistake. Clients would reject such a chain.
func TestAChainWithTheWrongIssuerIsRefused(t *testing.T) {
	now := issuedAt
	s := newSingleHostScheduler(t.TempDir(), theCA, &now)
	request := newSigner("the issuer").issue(now, 90*day, "a.test")
	request.Chain += newSigner("another CA").issue(now, 900*day).Chain
	if _, err := s.Import(t.Context(), request); err == nil || !strings.Contains(err.Error(), "lacks the certificate of its issuer") {
		t.Errorf("the import gives %v", err)
	}
}
