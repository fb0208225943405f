package forwarding

import (
	"bytes"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/forward"
	"headgate/internal/statefile"
)

// ReadStored returns the services that a Server has saved, or nil if there are none. It does not change the file.
func ReadStored(file string) (*forward.Desired, error) {
	return statefile.Read(file, func(text []byte) (*forward.Desired, error) { return parseStored(text, func() {}) })
}

func parseStored(text []byte, rest func()) (*forward.Desired, error) {
	lines, err := readLines(bytes.NewReader(text), rest)
	if err != nil {
		return nil, err
	}
	return new(patched(forward.Desired{}, lines)), nil
}

// WithoutPeers returns a copy of the services that sends no new connections to the excluded addresses.
func WithoutPeers(d forward.Desired, excluded map[netip.AddrPort]bool) forward.Desired {
	d.Services = maps.Clone(d.Services)
	for key, service := range d.Services {
		smaller := *service // its shares count only the peers that stay
		smaller.Peers = slices.DeleteFunc(slices.Clone(service.Peers), func(p forward.Peer) bool { return excluded[p.Address] })
		d.Services[key] = &smaller
	}
	return d
}
