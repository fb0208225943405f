package claim

import (
	"cmp"
	"iter"
	"slices"

	"headgate/gateway/model"
)

// Listener holds the TLS settings that an Ingress requests for its hosts. They apply on all listeners of headgate.yaml,
// because each of those listeners serves all hosts.
type Listener struct {
	// TLS has the entries of spec.tls in their original order. Set it with SetTLS.
	TLS []TLS
	// UnmatchedTLS has the entries of spec.tls that name none of the hosts in the Ingress's rules. Their certificates are still candidates,
	// because they may be valid for those hosts anyway.
	UnmatchedTLS []TLS
	// ClientCertificates is nil if clients are not asked for a certificate.
	ClientCertificates *ClientCertificates
	Ciphers            model.Ciphers
	// Passthrough forwards TLS connections undecrypted to the backend of each host's path "/".
	Passthrough bool
	ACME        ACMEPreference

	entriesByHost []hostEntry // lets TLSForHost use a binary search; sorted by host, then by index
}

// TLS is one entry of an Ingress's spec.tls.
type TLS struct {
	Index  int              // position in the object, for messages
	Hosts  []model.HostName // empty means all hosts of the Ingress
	Secret string           // in the namespace of the Ingress; "" means the default certificate
}

type hostEntry struct {
	host  model.HostName
	index int
}

func (l *Listener) SetTLS(entries []TLS) {
	l.TLS = entries
	l.entriesByHost = nil
	for i := range entries {
		for _, host := range entries[i].Hosts {
			l.entriesByHost = append(l.entriesByHost, hostEntry{host, i})
		}
	}
	slices.SortStableFunc(l.entriesByHost, func(a, b hostEntry) int { return cmp.Compare(a.host, b.host) })
}

func (l *Listener) TLSForHost(host model.HostName) *TLS {
	for first := range l.AllTLSForHost(host) {
		return first
	}
	return nil
}

// AllTLSForHost yields the entries that list the host, in their original order.
func (l *Listener) AllTLSForHost(host model.HostName) iter.Seq[*TLS] {
	return func(yield func(*TLS) bool) {
		at, _ := slices.BinarySearchFunc(l.entriesByHost, host, func(t hostEntry, h model.HostName) int { return cmp.Compare(t.host, h) })
		for _, entry := range l.entriesByHost[at:] {
			if entry.host != host || !yield(&l.TLS[entry.index]) {
				return
			}
		}
	}
}

// ClientCertificates asks the clients of a host for a certificate. See package clientcertificate.
type ClientCertificates struct {
	// Secret holds the CA certificates. Its name is empty if the settings are invalid.
	Secret           Ref
	Verify           model.ClientVerification
	Depth            int    // the maximum length of the certificate chain
	Subject          string // a pattern that the certificate's subject must match
	ErrorPage        string // where rejected clients are redirected
	ForwardToBackend bool   // forward the certificate to the backend
}

func (c *ClientCertificates) Required() bool {
	return c.Verify == model.VerifyAlways || c.Subject != ""
}
