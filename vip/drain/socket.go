package drain

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
)

// socket is a netlink connection to nftables that is opened on first use and then stays open. Closing a connection after a deletion
// blocks for an RCU grace period of 10 to 30 ms. With a new connection for each change, taking over 40 virtual IP addresses would take
// about a second. The zero value is ready to use.
type socket struct{ conn *nftables.Conn }

func (s *socket) open() (*nftables.Conn, error) {
	if s.conn == nil {
		conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(enlargeBuffers))
		if err != nil {
			return nil, fmt.Errorf("nftables: %w", err)
		}
		s.conn = conn
	}
	return s.conn, nil
}

// enlargeBuffers makes the socket buffers large enough for a transaction with the rules for many hosts, and for its acknowledgements.
func enlargeBuffers(c *netlink.Conn) error {
	const size = 4 << 20
	return errors.Join(c.SetWriteBuffer(size), c.SetReadBuffer(size))
}

func (s *socket) close() {
	if s.conn != nil {
		_ = s.conn.CloseLasting() // nothing is left to be written
		s.conn = nil
	}
}
