package relayproc

import (
	"cmp"
	"slices"

	"headgate/gateway/model"
	"headgate/sync/stream/relay"
	"headgate/sync/stream/relaytls"
)

// addTLS completes table, the configuration of the process that proxies TCP and TLS routes (streams).
// It copies the TLS material that the streams need from the routing model: the server certificates,
// and the settings for TLS to backends (identities). A certificate is marked Keep if its Secret is broken. In that case the
// certificate from the previous table stays in use.
func addTLS(table *relay.Table, m *model.Model, previous relay.Table) {
	table.Certificates = map[model.CertificateID]relaytls.Certificate{}
	table.Identities = map[model.BackendTLSID]*relaytls.Peer{}
	for _, s := range m.Streams {
		for _, id := range s.Certificates {
			index, found := slices.BinarySearchFunc(m.Certificates, id, func(c *model.Certificate, id model.CertificateID) int {
				return cmp.Compare(c.ID, id)
			})
			if !found {
				continue
			}
			if certificate := m.Certificates[index]; !certificate.Keep {
				table.Certificates[id] = relaytls.Certificate{Chain: certificate.Chain, Key: certificate.Key}
			} else if kept, had := previous.Certificates[id]; had {
				table.Certificates[id] = kept
			}
		}
		for _, b := range s.Backends {
			if backendTLS := b.TLS; backendTLS != nil {
				table.Identities[backendTLS.ID] = &relaytls.Peer{
					Name: string(backendTLS.ServerName), DNSNames: backendTLS.DNSNames, URIs: backendTLS.URIs, CA: backendTLS.CA,
					SystemCA: backendTLS.SystemCA, Certificate: backendTLS.Certificate, Key: backendTLS.Key,
				}
			}
		}
	}
	// Streams that terminate TLS follow the minimum TLS version of the HTTPS listeners.
	terminatesTLS := len(table.Certificates) > 0
	table.OnlyTLS13 = terminatesTLS && m.Settings.HTTP != nil && !slices.Contains(m.Settings.HTTP.TLS.Protocols, "TLSv1.2")
}
