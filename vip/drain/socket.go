package drain

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
)

// socket is a connection to nftables that stays open between changes of elements. Closing one after a deletion waits for an RCU
// grace period, 10 to 30 ms: with a socket for each change, taking over 40 VIPs would last a second. The zero value is ready.
type socket struct{ conn *nftables.Conn }

func (s *socket) open() (*nftables.Conn, error) {
	if s.conn == nil {
		conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(enlarge))
		if err != nil {
			return nil, fmt.Errorf("nftables: %w", err)
		}
		s.conn = conn
	}
	return s.conn, nil
}

// enlarge makes room for the rules of a large ring, and their acknowledgements.
func enlarge(c *netlink.Conn) error {
	const size = 4 << 20
	return errors.Join(c.SetWriteBuffer(size), c.SetReadBuffer(size))
}

func (s *socket) close() {
	if s.conn != nil {
		_ = s.conn.CloseLasting() // nothing is left to be written
		s.conn = nil
	}
}
