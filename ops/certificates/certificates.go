// Package certificates builds the API's list of the certificates that are served to clients: when they expire, and which hosts use
// them. It never reads private keys.
package certificates

import (
	"cmp"
	"crypto/x509"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/component/acme"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/health"
	"headgate/sync/assemble"
)

// GeneratedID is the ID of the self-signed default certificate that headgate generates.
const GeneratedID = "default"

const maxNames = 20

// Certificate describes a served certificate.
type Certificate struct {
	// ID is the Secret, "namespace/name", or "default" for the generated certificate.
	ID string `json:"id"`
	// NotAfter is omitted if no certificate is served: the Secret has never been valid, or ACME has not issued one yet.
	NotAfter time.Time `json:"notAfter,omitzero"`
	// ExpiresSoon is true in the last sixth of the lifetime, and at most 30 days ahead, like the alert HeadgateCertificateExpiresSoon.
	ExpiresSoon bool   `json:"expiresSoon,omitempty"`
	Issuer      string `json:"issuer,omitempty"`
	// Verdict is the state to show.
	Verdict health.Verdict `json:"verdict"`
	// Names lists the first 20 DNS names in the certificate, and Hosts the first 20 hosts that use it. The counts are the totals.
	Names     []string         `json:"names,omitempty"`
	NameCount int              `json:"nameCount"`
	Hosts     []model.HostName `json:"hosts,omitempty"`
	HostCount int              `json:"hostCount"`
	// Listeners lists the first 20 Gateway listeners that use the certificate, and ListenerCount is the total.
	Listeners     []model.ListenerID `json:"listeners,omitempty"`
	ListenerCount int                `json:"listenerCount,omitempty"`
	// Default is true if the certificate is used for hosts that have none of their own.
	Default  bool            `json:"default"`
	Problems []admin.Problem `json:"problems,omitempty"`
	// ACME is set if headgate orders the certificate itself. The ID is then "@acme/" followed by the hostname.
	ACME *acme.Managed `json:"acme,omitempty"`
}

// Use is a certificate together with the hosts and listeners that use it. That is enough for sorting. The certificate is parsed
// only for a search, and for the entries that are shown.
type Use struct {
	certificate *model.Certificate
	hosts       []model.HostName
	listeners   []model.ListenerID
	isDefault   bool
	managed     *acme.Managed // nil unless headgate orders the certificate itself
}

// List returns all certificates, with the earliest expiry first. generatedExpiry is the expiry of the generated default certificate.
func List(m *model.Model, generatedExpiry time.Time) []Use {
	all := m.Certificates
	// There is a global default certificate, and each Ingress class with its own settings has one too.
	defaults := []model.CertificateID{cmp.Or(m.Settings.DefaultCertificate, GeneratedID)}
	for _, class := range m.Settings.Classes {
		defaults = append(defaults, cmp.Or(class.DefaultCertificate, GeneratedID))
	}
	if slices.Contains(defaults, GeneratedID) {
		all = append(slices.Clip(all), &model.Certificate{ID: GeneratedID, NotAfter: generatedExpiry})
	}
	hostsByCertificate := make(map[model.CertificateID][]model.HostName, len(all))
	for _, h := range m.Hosts {
		if servesHTTPS := h.TLS || h.Certificate != ""; servesHTTPS {
			id := cmp.Or(h.Certificate, m.Settings.DefaultCertificateOf(h.Class), GeneratedID)
			hostsByCertificate[id] = append(hostsByCertificate[id], h.Name)
		}
	}
	listeners := listenersByCertificate(m)
	uses := make([]Use, len(all))
	for i, c := range all {
		uses[i] = Use{certificate: c, hosts: hostsByCertificate[c.ID], listeners: listeners[c.ID], isDefault: slices.Contains(defaults, c.ID)}
	}
	slices.SortFunc(uses, func(a, b Use) int {
		return cmp.Or(a.certificate.NotAfter.Compare(b.certificate.NotAfter), cmp.Compare(a.certificate.ID, b.certificate.ID))
	})
	return uses
}

// WithACMEState adds the ACME state to the list, including hostnames that have no certificate yet. Failing orders come first, and then
// pending ones.
func WithACMEState(uses []Use, managed []acme.Managed) []Use {
	indexByID := make(map[model.CertificateID]int, len(uses))
	for i, u := range uses {
		indexByID[u.certificate.ID] = i
	}
	for i := range managed {
		id := model.CertificateID(claim.IssuedKey(model.HostName(managed[i].Name)).String())
		if index, served := indexByID[id]; served {
			uses[index].managed = &managed[i]
		} else {
			uses = append(uses, Use{certificate: &model.Certificate{ID: id}, managed: &managed[i]})
		}
	}
	rank := func(u Use) int {
		switch {
		case u.managed != nil && u.managed.State == acme.Failing:
			return 0
		case u.managed != nil && u.managed.State == acme.Pending:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(uses, func(a, b Use) int { return rank(a) - rank(b) })
	return uses
}

func listenersByCertificate(m *model.Model) map[model.CertificateID][]model.ListenerID {
	if m.Gateways == nil {
		return nil
	}
	listeners := map[model.CertificateID][]model.ListenerID{}
	for _, l := range m.Gateways.Listeners {
		for _, c := range l.Certificates {
			listeners[c.ID] = append(listeners[c.ID], l.ID)
		}
	}
	for _, s := range m.Streams { // TCP listeners that terminate TLS
		for _, id := range s.Certificates {
			if !slices.Contains(listeners[id], s.Listener) {
				listeners[id] = append(listeners[id], s.Listener)
			}
		}
	}
	return listeners
}

func (u Use) Text() string {
	words := []string{string(u.certificate.ID)}
	for _, host := range u.hosts {
		words = append(words, string(host))
	}
	for _, id := range u.listeners {
		words = append(words, string(id))
	}
	if leaf := u.leaf(); leaf != nil {
		words = append(words, leaf.DNSNames...)
	}
	return strings.Join(words, " ")
}

// leaf returns nil if the certificate has no readable content.
func (u Use) leaf() *x509.Certificate {
	if len(u.certificate.Chain) == 0 {
		return nil
	}
	leaf, _ := x509.ParseCertificate(u.certificate.Chain[0])
	return leaf
}

func (u Use) Describe(problems []problem.Problem, now time.Time) Certificate {
	c := Certificate{
		ID: string(u.certificate.ID), NotAfter: u.certificate.NotAfter, Default: u.isDefault, ACME: u.managed,
		Hosts: u.hosts[:min(len(u.hosts), maxNames)], HostCount: len(u.hosts),
		Listeners: u.listeners[:min(len(u.listeners), maxNames)], ListenerCount: len(u.listeners),
	}
	c.ExpiresSoon = !c.NotAfter.IsZero() && admin.ExpiresSoon(u.certificate.NotBefore, c.NotAfter, now)
	namespace, name, _ := strings.Cut(c.ID, "/")
	c.Problems = assemble.ProblemsOf(problems, "Secret", namespace, name)
	if leaf := u.leaf(); leaf != nil {
		c.Issuer = leaf.Issuer.String()
		c.Names = leaf.DNSNames[:min(len(leaf.DNSNames), maxNames)]
		c.NameCount = len(leaf.DNSNames)
	}
	c.Verdict = judge(c, u.certificate.NotBefore, now)
	return c
}

func judge(c Certificate, notBefore, now time.Time) health.Verdict {
	evidence := health.Evidence{Success: "valid"}
	switch {
	case c.NotAfter.IsZero() && c.ACME != nil:
		evidence.Warning = "not issued"
	case c.NotAfter.IsZero():
		evidence.Warning = "not known"
	case c.NotAfter.Before(now):
		evidence.Fault = "expired"
	case notBefore.After(now):
		evidence.Warning = "not valid yet"
	case c.ExpiresSoon:
		evidence.Warning = "expires soon"
	case c.ACME != nil && c.ACME.State == acme.Failing:
		evidence.Warning = "renewal fails"
	case len(c.Problems) > 0:
		evidence.Warning = c.Problems[0].Reason
	}
	return health.Judge(evidence)
}
