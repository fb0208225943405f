package forwarding

import (
	"bytes"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/forward"
	"headgate/internal/statefile"
)

// ReadStored returns the TCP and UDP services that a Server has saved in file, or nil if there are none. Unlike Server.Stored, it
// never moves a damaged file aside.
func ReadStored(file string) (*forward.Desired, error) {
	return statefile.Read(file, func(text []byte) (*forward.Desired, error) { return parseStored(text) })
}

// parseStored decodes the file. Each line is a change, such as an added service, and applying all lines to an empty state gives the saved
// state.
func parseStored(text []byte) (*forward.Desired, error) {
	lines, err := readLines(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	return new(applyLines(forward.Desired{}, lines)), nil
}

// WithoutPeers returns a copy of d in which no service has the excluded endpoints, so they get no new connections.
func WithoutPeers(d forward.Desired, excluded map[netip.AddrPort]bool) forward.Desired {
	d.Services = maps.Clone(d.Services)
	for key, service := range d.Services {
		filtered := *service // service.Shares, the weighted backends, can stay as they are: they apply only to endpoints that are in Peers.
		filtered.Peers = slices.DeleteFunc(slices.Clone(service.Peers), func(p forward.Peer) bool { return excluded[p.Address] })
		filtered.Lingering = slices.DeleteFunc(slices.Clone(service.Lingering), func(a netip.AddrPort) bool { return excluded[a] })
		d.Services[key] = &filtered
	}
	return d
}

// WithEndpointsFrom returns a copy of stored with the endpoints of current. A service that current lacks, or in which more than the
// endpoints differ, stays as it is.
func WithEndpointsFrom(stored, current forward.Desired) forward.Desired {
	stored.Services = maps.Clone(stored.Services)
	for key, service := range stored.Services {
		now := current.Services[key]
		if now == nil || now.Local != service.Local || now.Restricted != service.Restricted || !slices.Equal(now.Sources, service.Sources) {
			continue
		}
		refreshed := *service
		refreshed.Peers, refreshed.Shares, refreshed.Lingering = now.Peers, now.Shares, now.Lingering
		if service.Direct != nil && now.Direct != nil {
			refreshed.Direct = new(*service.Direct)
			refreshed.Direct.Nodes, refreshed.Direct.Lingering = now.Direct.Nodes, now.Direct.Lingering
			refreshed.Direct.Controls = now.Direct.Controls
		}
		stored.Services[key] = &refreshed
	}
	return stored
}
