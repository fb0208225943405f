// Package forwarding brings the TCP and UDP services from the daemon to the VIP process, as differences, keeps them on disk there, and
// brings the kernel's counters back. It decides nothing and touches no kernel. The daemon runs the Client, the VIP process the Server.
package forwarding

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/forward"
)

const (
	// Path is where the socket of the VIP process serves a Server.
	Path = "/v1/services"
	// versionHeader names a desired state: in an answer the present one, in a PATCH the one that it changes.
	versionHeader = "X-Headgate-Version"

	maxEntries   = 1 << 16
	maxLineBytes = 1 << 20
)

// line is one line of JSON. A real-time process can rest between lines, but not within one large value.
type line struct {
	Service   *forward.Service `json:"service,omitempty"`
	Address   netip.Addr       `json:"address,omitzero"`
	Interface string           `json:"interface,omitempty"`
	Peering   *bgpconfig.Plan  `json:"peering,omitempty"`
	// Remove takes Service or Address away.
	Remove  bool            `json:"remove,omitempty"`
	Figures forward.Figures `json:"figures,omitzero"` // of Service, in answers
	// Verdict is that of Service. In the answer to a change, Verdicts marks a line after which all of them follow.
	Verdict  forward.Verdict `json:"verdict,omitzero"`
	Verdicts bool            `json:"verdicts,omitempty"`
	// End marks the last line. Without it, a document that was cut off would remove services.
	End bool `json:"end,omitempty"`
}

func difference(from, to forward.Desired) []line {
	var lines []line
	if !from.Peering.Equal(to.Peering) {
		lines = append(lines, line{Peering: new(to.Peering)})
	}
	for key := range from.Services {
		if to.Services[key] == nil {
			lines = append(lines, line{Service: &forward.Service{Key: key}, Remove: true})
		}
	}
	for a := range from.Addresses {
		if _, stays := to.Addresses[a]; !stays {
			lines = append(lines, line{Address: a, Remove: true})
		}
	}
	for key, s := range to.Services {
		if !s.Equal(from.Services[key]) {
			lines = append(lines, line{Service: s})
		}
	}
	for a, iface := range to.Addresses {
		if old, known := from.Addresses[a]; !known || old != iface {
			lines = append(lines, line{Address: a, Interface: iface})
		}
	}
	return lines
}

// patched leaves base as it is.
func patched(base forward.Desired, lines []line) forward.Desired {
	d := forward.Desired{Services: map[forward.Key]*forward.Service{}, Addresses: map[netip.Addr]string{}}
	if !base.Empty() {
		d = forward.Desired{Services: maps.Clone(base.Services), Addresses: maps.Clone(base.Addresses)}
	}
	d.Peering = base.Peering
	for _, l := range lines {
		switch {
		case l.Peering != nil:
			d.Peering = *l.Peering
		case l.Service != nil && l.Remove:
			delete(d.Services, l.Service.Key)
		case l.Service != nil:
			d.Services[l.Service.Key] = l.Service
		case l.Remove:
			delete(d.Addresses, l.Address)
		case l.Address.IsValid():
			d.Addresses[l.Address] = l.Interface
		}
	}
	return d
}

func writeLines(w io.Writer, lines []line, rest func()) error {
	buffer := bufio.NewWriter(w)
	encoder := json.NewEncoder(buffer)
	for _, l := range append(lines, line{End: true}) {
		rest()
		if err := encoder.Encode(l); err != nil {
			return err
		}
	}
	return buffer.Flush()
}

func readLines(r io.Reader, rest func()) ([]line, error) {
	scanner := bufio.NewScanner(r)
	scanner.Buffer(nil, maxLineBytes)
	var lines []line
	for scanner.Scan() {
		rest()
		var l line
		switch err := json.Unmarshal(scanner.Bytes(), &l); {
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", len(lines)+1, err)
		case l.End:
			return lines, nil
		case len(lines) == 2*maxEntries:
			return nil, fmt.Errorf("more than %d lines", len(lines))
		}
		lines = append(lines, l)
	}
	return nil, cmp.Or(scanner.Err(), errors.New("the last line is missing"))
}
