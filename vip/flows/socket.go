package flows

import (
	"fmt"

	"github.com/google/nftables"
)

// socket is a connection to nftables that stays open between changes of elements. Closing one after a deletion waits for an RCU
// grace period, 10 to 30 ms: with a socket for each change, taking over 40 VIPs would last a second. The zero value is ready.
type socket struct{ conn *nftables.Conn }

func (s *socket) open() (*nftables.Conn, error) {
	if s.conn == nil {
		conn, err := nftables.New(nftables.AsLasting())
		if err != nil {
			return nil, fmt.Errorf("nftables: %w", err)
		}
		s.conn = conn
	}
	return s.conn, nil
}

func (s *socket) close() {
	if s.conn != nil {
		_ = s.conn.CloseLasting() // nothing is left to be written
		s.conn = nil
	}
}
