package claim

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
)

// Listener is what a claim asks of the listeners that serve its hosts. All configured listeners serve all hosts.
type Listener struct {
	// TLS is in the order of the object. SetTLS sets it.
	TLS []TLS
	// Spare are the entries that name only other hosts. The certificate of one may still be valid for a host of the claim.
	Spare []TLS
	// ClientCertificates is nil if clients are not asked for a certificate.
	ClientCertificates *ClientCertificates
	Ciphers            model.Ciphers
	// Passthrough leaves TLS to the backend of the path "/" of each host.
	Passthrough bool
	ACME        ACMEWish

	names []tlsName // sorted by host, then by index
}

// TLS asks for a certificate.
type TLS struct {
	Index  int              // position in the object, for messages
	Hosts  []model.HostName // empty means all hosts of the claim
	Secret string           // in the namespace of the claim; "" means the default certificate
}

// tlsName leads from a host to an entry of Listener.TLS that names it.
type tlsName struct {
	host  model.HostName
	index int
}

// SetTLS sets the entries and indexes them by host.
func (l *Listener) SetTLS(entries []TLS) {
	l.TLS = entries
	l.names = nil
	for i := range entries {
		for _, host := range entries[i].Hosts {
			l.names = append(l.names, tlsName{host, i})
		}
	}
	slices.SortStableFunc(l.names, func(a, b tlsName) int { return cmp.Compare(a.host, b.host) })
}

// TLSNaming returns the first entry that names the host, or nil.
func (l *Listener) TLSNaming(host model.HostName) *TLS {
	at, found := slices.BinarySearchFunc(l.names, host, func(t tlsName, h model.HostName) int { return cmp.Compare(t.host, h) })
	if !found {
		return nil
	}
	return &l.TLS[l.names[at].index]
}

// ClientCertificates asks the clients of a host for a certificate. See package clientcertificate.
type ClientCertificates struct {
	// Secret holds the authorities. It has no name if the settings cannot be read.
	Secret    Ref
	Verify    model.ClientVerification
	Depth     int
	Subject   string
	ErrorPage string
	Pass      bool
}

// Required reports whether clients without a certificate are refused.
func (c *ClientCertificates) Required() bool {
	return c.Verify == model.VerifyAlways || c.Subject != ""
}
