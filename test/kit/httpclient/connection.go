package httpclient

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"testing"
)

// Connection sends HTTP/1.1 requests one after the other. It reconnects only after "Connection: close" or after a request that has
// failed. Put it into Request.Via if the result depends on the connection. A Transport gives no such promise: on a busy machine, it drops
// a connection whose writing goroutine has not reported back within 50 ms of the response.
//
// A request is written whole before its response is read. It obeys the deadline of its context, but no earlier cancellation.
type Connection struct {
	Dials int

	client     Client
	conn       net.Conn
	reader     *bufio.Reader
	isReusable bool
}

// Connection returns a Connection with the client's addresses and TLS settings, but without Gzip. It is closed when the test ends.
func (c Client) Connection(tb testing.TB) *Connection {
	c.Protocol = HTTP1
	connection := &Connection{client: c}
	tb.Cleanup(connection.close)
	return connection
}

func (c *Connection) RoundTrip(r *http.Request) (*http.Response, error) {
	if !c.isReusable {
		if err := c.open(r.Context(), r.URL.Scheme, r.URL.Hostname(), r.URL.Port()); err != nil {
			return nil, err
		}
	}
	c.isReusable = false
	deadline, _ := r.Context().Deadline() // Without one, the zero time removes that of the previous request.
	if err := c.conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	if err := r.Write(c.conn); err != nil {
		return nil, fmt.Errorf("writing to connection %d: %w", c.Dials, err)
	}
	response, err := http.ReadResponse(c.reader, r)
	if err != nil {
		return nil, fmt.Errorf("reading from connection %d: %w", c.Dials, err)
	}
	c.isReusable = !response.Close
	return response, nil
}

func (c *Connection) open(ctx context.Context, scheme, host, port string) error {
	c.close()
	dial, defaultPort := c.client.dialPlain, "80"
	if scheme == "https" {
		dial, defaultPort = c.client.dialTLS, "443"
	}
	conn, err := dial(ctx, "tcp", net.JoinHostPort(host, cmp.Or(port, defaultPort)))
	if err != nil {
		return err
	}
	c.conn, c.reader = conn, bufio.NewReader(conn)
	c.Dials++
	return nil
}

func (c *Connection) close() {
	if c.conn != nil {
		_ = c.conn.Close()
	}
}
