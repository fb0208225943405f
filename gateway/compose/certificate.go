package compose

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/pki"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const tlsSecretType, opaqueSecretType = "kubernetes.io/tls", "Opaque"

// ReadsSecretType reports whether Secrets of a type are read from a cluster.
func ReadsSecretType(name string) bool { return name == tlsSecretType || name == opaqueSecretType }

// certificate is what a TLS Secret holds. Of the parsed leaf only this is kept: at 5,000 certificates the rest takes 8 MB.
type certificate struct {
	model *model.Certificate
	names []string // whom it is made for, as it says it
	// unnamed reports that it is made for IP addresses alone; names is the common name then, which does not count.
	unnamed    bool
	begin, end time.Time
}

// parseCertificate reads a TLS Secret. The error names the key of the Secret and what to write, and never
// holds any of its bytes.
func parseCertificate(s *snapshot.Secret) (*certificate, error) {
	if !ReadsSecretType(s.Type) {
		return nil, fmt.Errorf("the Secret has type %q; write type %s", s.Type, tlsSecretType)
	}
	pair, err := pki.ParsePair(s.Data)
	if err != nil {
		return nil, err
	}
	leaf := pair.Leaf
	out := &certificate{names: leaf.DNSNames, begin: leaf.NotBefore, end: leaf.NotAfter, model: &model.Certificate{
		ID: certificateID(s.Key), Chain: pair.Chain, Key: pair.Key, NotAfter: leaf.NotAfter,
	}}
	if len(out.names) == 0 {
		out.names, out.unnamed = []string{leaf.Subject.CommonName}, len(leaf.IPAddresses) > 0
	}
	return out, nil
}

func certificateID(key snapshot.Key) model.CertificateID { return model.CertificateID(key.String()) }

// covers reports whether the certificate is made for a host. The common name counts only where there are no
// alternative names, as in ingress-nginx.
func (c *certificate) covers(name model.HostName) bool {
	if name == model.AnyHost || c.unnamed {
		return false
	}
	for _, n := range c.names {
		san, err := model.ParseHostName(n)
		if err != nil || san == model.AnyHost {
			continue
		}
		if san == name || (!name.Wildcard() && san.Covers(string(name))) {
			return true
		}
	}
	return false
}

// shownNames says for whom the certificate is made, for a message.
func (c *certificate) shownNames() string {
	const most = 5
	text := strings.Join(c.names[:min(most, len(c.names))], ", ")
	if len(c.names) > most {
		text += ", …"
	}
	return problem.Quote(text)
}

// missingCertificate returns problem.Problem.Missing for a Secret without a usable certificate. parseErr is nil if the Secret does
// not exist. One without tls.crt also counts as missing, because cert-manager may be about to fill it.
func missingCertificate(key snapshot.Key, parseErr error) problem.Ref {
	if parseErr == nil || errors.Is(parseErr, pki.ErrNoCertificate) {
		return problem.Ref{Kind: "Secret", Key: key}
	}
	return problem.Ref{}
}
