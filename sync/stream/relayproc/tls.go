package relayproc

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
	"headgate/sync/stream/relay"
	"headgate/sync/stream/relaytls"
)

// addTLS puts the certificates and identities of the streams into the table. In place of a broken Secret, the certificate of the
// previous table stays.
func addTLS(t *relay.Table, m *model.Model, previous relay.Table) {
	t.Certificates, t.Identities = map[model.CertificateID]relaytls.Certificate{}, map[model.BackendTLSID]*relaytls.Peer{}
	for _, s := range m.Streams {
		for _, id := range s.Certificates {
			at, found := slices.BinarySearchFunc(m.Certificates, id, func(c *model.Certificate, id model.CertificateID) int { return cmp.Compare(c.ID, id) })
			if found && !m.Certificates[at].Keep {
				t.Certificates[id] = relaytls.Certificate{Chain: m.Certificates[at].Chain, Key: m.Certificates[at].Key}
			} else if kept, had := previous.Certificates[id]; found && had {
				t.Certificates[id] = kept
			}
		}
		for _, b := range s.Backends {
			if p := b.TLS; p != nil {
				t.Identities[p.ID] = &relaytls.Peer{
					Name: string(p.ServerName), DNSNames: p.DNSNames, URIs: p.URIs, CA: p.CA, SystemCA: p.SystemCA, Certificate: p.Certificate, Key: p.Key,
				}
			}
		}
	}
	t.OnlyTLS13 = len(t.Certificates) > 0 && m.Settings.HTTP != nil && !slices.Contains(m.Settings.HTTP.TLS.Protocols, "TLSv1.2")
}
