package drain

import "math"

// LowestPort is the lowest source port that pods see of TCP, and of UDP on a spread address. Their replies thus avoid the ports on which the
// host listens.
const LowestPort = 16384

// Shares are the hosts of the tunnel's ring, in its order. They divide the source ports of spread addresses equally, so that no two of them
// choose the same one. A host whose name is not known yet has an empty one.
type Shares []string

// Ports returns the range of the host at a position.
func (s Shares) Ports(at int) (lowest, highest uint16) {
	const all = math.MaxUint16 + 1 - LowestPort
	return uint16(LowestPort + all*at/len(s)), uint16(LowestPort + all*(at+1)/len(s) - 1) //nolint:gosec // at most MaxUint16
}

// Home names the host whose range has a source port. It is "" for a port below all ranges.
func (s Shares) Home(port uint16) string {
	for at, host := range s {
		if lowest, highest := s.Ports(at); port >= lowest && port <= highest {
			return host
		}
	}
	return ""
}
