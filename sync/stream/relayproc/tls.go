package relayproc

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
	"headgate/sync/stream/relay"
	"headgate/sync/stream/relaytls"
)

// addTLS copies the TLS material that the streams need from the model into the table of the stream process: the server certificates,
// and the settings for TLS to backends (identities). A certificate is marked Keep if its Secret is broken. In that case the
// certificate from the previous table stays in use.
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
