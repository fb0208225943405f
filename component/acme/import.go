package acme

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"headgate/api"
	"headgate/component/acme/replica"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/group/gossip"
)

const (
	// maxImportedNames limits the names of an imported certificate, because each name gets its own stored record. Let's Encrypt allows at
	// most 100 names.
	maxImportedNames = 250
	// maxImportedBytes limits the size of the PEM chain and key together, so that their record fits into one message to the other gateway
	// hosts. The record holds them in base64, which turns 5/8 of a message into 5/6. The rest is left for the record's other fields.
	maxImportedBytes = gossip.MaxQueryBytes * 5 / 8
)

// ImportRequest holds a certificate that another program, such as certbot, has obtained. headgate serves it, and renews it with ACME.
type ImportRequest struct {
	// Chain is the certificate followed by its intermediates, in PEM.
	Chain string `json:"chain"`
	// Key is its private key, in PEM.
	Key string `json:"key"`
}

func (ImportRequest) Confidential() {}

// ImportResult reports the outcome of an import for each of the certificate's names.
type ImportResult struct {
	NotAfter time.Time      `json:"notAfter"`
	Names    []ImportedName `json:"names"`
	// Warnings say why the certificate has not reached the disk, or all hosts, yet.
	Warnings []string `json:"warnings,omitempty"`
}

// ImportedName is one of the host names of an imported certificate.
type ImportedName struct {
	Name string `json:"name"`
	// Imported is false if the name keeps the certificate that it had.
	Imported bool   `json:"imported"`
	Note     string `json:"note"`
}

func (r ImportResult) Outcome() string {
	var names []string
	for _, n := range r.Names {
		if n.Imported {
			names = append(names, n.Name)
		}
	}
	return "imported=[" + strings.Join(names, " ") + "]"
}

type importInput struct {
	Body ImportRequest
}

// m is nil if ACME is turned off.
func (m *Manager) handleImport(ctx context.Context, in importInput) (ImportResult, error) {
	if m == nil {
		return ImportResult{}, api.Errorf(http.StatusConflict,
			"ACME is off, so nothing would renew the certificate; set acme.email in headgate.yaml, and restart the daemon")
	}
	if err := m.loadErr.Load(); err != nil {
		return ImportResult{}, api.Errorf(http.StatusConflict, "%v", *err)
	}
	if m.overlay.isRestoring() {
		return ImportResult{}, api.Errorf(http.StatusConflict,
			"the daemon is still fetching the certificates of the group; try again in ten seconds")
	}
	result, err := m.Import(ctx, in.Body)
	if err != nil {
		return ImportResult{}, api.Errorf(http.StatusUnprocessableEntity, "%v", err)
	}
	return result, nil
}

// Import stores a certificate under each of its host names, as if it had been ordered, and sends it to the other hosts. From then on,
// each name is renewed separately. A name is skipped if it already has a trusted certificate that is valid at least as long.
func (m *Manager) Import(ctx context.Context, request ImportRequest) (ImportResult, error) {
	now := m.ca.now()
	pair, err := pki.ParseLabelledPair([]byte(request.Chain), []byte(request.Key), pki.Labels{Chain: "the chain", Key: "the key"})
	if err == nil {
		err = checkImport(pair, now)
	}
	if err != nil {
		return ImportResult{}, err
	}
	issued := replica.Issued{By: m.cfg.Host, CA: replica.Imported, Chain: pki.CertificatesPEM(pair.Chain), Key: pki.KeyPEM(pair.Key)}
	if len(issued.Chain)+len(issued.Key) > maxImportedBytes {
		return ImportResult{}, fmt.Errorf("the chain and the key have more than %d KiB; leave out the root certificate", maxImportedBytes/1024)
	}

	result := ImportResult{NotAfter: pair.Leaf.NotAfter}
	var pushErr error
	for _, name := range slices.Compact(slices.Sorted(slices.Values(pair.Leaf.DNSNames))) {
		r, err := m.importName(name, issued, pair.Leaf, now)
		if err != nil {
			result.Names = append(result.Names, ImportedName{Name: name, Note: err.Error()})
			continue
		}
		result.Names = append(result.Names, ImportedName{Name: name, Imported: true, Note: m.renewalNote(r)})
		if pushErr == nil { // stop pushing after a failure, to avoid one timeout per name; hosts fetch missed records later
			pushErr = m.group.push(ctx, r)
		}
	}
	if pushErr != nil {
		result.Warnings = append(result.Warnings,
			"not every edge host has confirmed the certificate; each fetches it once it can be reached; see headgate status")
	}
	if err := m.store.RetryFailedWrites(); err != nil {
		result.Warnings = append(result.Warnings, err.Error())
	}
	m.cfg.Log.Info("a certificate was imported", "outcome", result.Outcome(), "notAfter", result.NotAfter)
	return result, nil
}

func checkImport(pair pki.Pair, now time.Time) error {
	leaf := pair.Leaf
	forServers := func(u x509.ExtKeyUsage) bool { return u == x509.ExtKeyUsageServerAuth || u == x509.ExtKeyUsageAny }
	switch {
	case !now.Before(leaf.NotAfter):
		return fmt.Errorf("the certificate expired at %s; import a newer one, or let ACME order the name", formatTime(leaf.NotAfter))
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("the certificate is not valid before %s; import it then, or check this host's clock", formatTime(leaf.NotBefore))
	case pki.FromStaging(leaf):
		return errors.New("the certificate is from the staging environment of Let's Encrypt, which clients do not trust; " +
			"let ACME order the name instead")
	case len(leaf.ExtKeyUsage) > 0 && !slices.ContainsFunc(leaf.ExtKeyUsage, forServers):
		return errors.New("the certificate is not made for a TLS server; import one with the extended key usage serverAuth")
	case !slices.ContainsFunc(leaf.DNSNames, isStorableName):
		return errors.New("the certificate has no hostname in lower case among its subject alternative names; " +
			"import a certificate that has one, or serve this one from a Secret")
	case len(leaf.DNSNames) > maxImportedNames:
		return fmt.Errorf("the certificate has %d names, and at most %d can be imported; serve it from a Secret",
			len(leaf.DNSNames), maxImportedNames)
	case lacksIssuer(pair):
		return errors.New("the chain lacks the certificate of its issuer, so many clients would reject it; " +
			"import the full chain, such as fullchain.pem, or also name the file with the intermediates")
	}
	return nil
}

func lacksIssuer(pair pki.Pair) bool {
	if pki.IsSelfSigned(pair.Leaf) {
		return false
	}
	if len(pair.Chain) == 1 {
		// A chain with only the leaf is fine if a root has signed the leaf directly, as private CAs often do. We guess that from
		// IssuingCertificateURL, the URL at which the issuer's certificate can be downloaded. A leaf from a public CA's intermediate always has
		// that URL, and a leaf from a private root rarely has it.
		return len(pair.Leaf.IssuingCertificateURL) > 0
	}
	return !slices.ContainsFunc(pair.Chain[1:], func(der []byte) bool {
		c, err := x509.ParseCertificate(der)
		return err == nil && c.CheckSignature(pair.Leaf.SignatureAlgorithm, pair.Leaf.RawTBSCertificate, pair.Leaf.Signature) == nil
	})
}

func isStorableName(name string) bool {
	host, err := model.ParseHostName(name)
	return err == nil && host != model.AnyHost && string(host) == name
}

func (m *Manager) importName(name string, issued replica.Issued, leaf *x509.Certificate, now time.Time) (*replica.Record, error) {
	if !isStorableName(name) {
		return nil, errors.New("it is not a hostname in lower case")
	}
	return m.store.Edit(name, func(r *replica.Record) error {
		if err := m.whyKeepCurrent(r, issued, leaf, now); err != nil {
			return err
		}
		// When hosts merge their records, the certificate with the highest number wins. Using the time also beats older certificates that
		// this host has not seen yet.
		issued.Number = max(r.Issued.Number+1, now.Unix())
		r.Issued = issued
		// Clear the failures of earlier orders, and any order in progress, because the name has a certificate. Keep only the three fields from
		// which the namespace's order quota is computed.
		r.State = replica.State{Namespace: r.State.Namespace, Started: r.State.Started, IsRenewal: r.State.IsRenewal}
		return nil
	})
}

func (m *Manager) whyKeepCurrent(r *replica.Record, imported replica.Issued, importedLeaf *x509.Certificate, now time.Time) error {
	if !hasTrustedCertificate(r, now) {
		return nil // any import is an improvement
	}
	current := r.Leaf()
	switch {
	case current.Equal(importedLeaf):
		return errors.New("it has this certificate already")
	case !importedLeaf.NotAfter.After(current.NotAfter):
		return fmt.Errorf("it has a certificate that lasts until %s", formatTime(current.NotAfter))
	case pki.IsSelfSigned(importedLeaf) && !pki.IsSelfSigned(current):
		return errors.New("it has a valid certificate from a CA, and this one is self-signed")
	case m.isPubliclyTrusted(r.Issued.Chain, now) && !m.isPubliclyTrusted(imported.Chain, now):
		return errors.New("it has a valid certificate from a public CA, and this one is from a private CA")
	}
	return nil
}

func (m *Manager) renewalNote(r *replica.Record) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	isWanted := slices.ContainsFunc(m.wanted, func(o claim.Order) bool { return string(o.Name) == r.Name })
	switch {
	case isWanted:
		return "ACME will replace it on or after " + renewalTime(r).UTC().Format(time.DateOnly)
	case model.HostName(r.Name).Wildcard() && !slices.Contains(m.cfg.Wildcards, r.Name):
		return "it is not renewed, because acme.wildcards does not list it"
	}
	return "it is renewed once an object asks ACME for this name"
}
